//! What the leader asks the nodes about the folders of a request.

use std::collections::{BTreeMap, BTreeSet};

use orch_api::error::{ErrorCode, ErrorDetail, Reason};
use orch_core::plan::Verb;
use orch_core::stack_data::FolderChange;
use orch_core::{
    ApplyStack, Command, ConsequenceFault, Finding, Initiator, NewMounts, PathContent, Refusal, RunOneOff, State,
    data_binds,
};
use orch_notice::Notice;
use orch_spec::id::NodeId;
use orch_spec::model::ServiceSpec;
use orch_spec::request::{Action, Effect};

use super::Server;
use crate::control::request;
use crate::stack_data::Data;
use crate::view::node_name::hostname;

/// By path and node.
type Findings = BTreeMap<String, BTreeMap<NodeId, Finding>>;

/// Refuses an `up` that would leave the files of a folder behind, or take them into a stack that expires.
pub(super) async fn check(server: &Server, data: &Data, up: &ApplyStack) -> Result<(), ErrorDetail> {
    let stack = &up.spec.name;
    if up.options.refuse_consequences {
        let binds = up.spec.services.values().flat_map(data_binds);
        let gone = data.gone_folders(stack, binds.map(|(path, _)| path.clone()).collect()).await;
        if !gone.is_empty() {
            return Err(crate::stack_data::refused(Refusal::from(ConsequenceFault::Unwanted(gone))));
        }
    }

    let changes = server.control.read(|state| planned_changes(state, up));
    let left = match up.options.ttl_ms {
        Some(_) => server.control.read(|state| state.left_folders(&up.spec)),
        None => BTreeSet::new(),
    };
    let paths: BTreeSet<String> =
        changes.iter().flat_map(|change| [&change.old, &change.new]).chain(&left).cloned().collect();
    if paths.is_empty() {
        return Ok(());
    }

    let found = data.inspect_paths(paths).await;
    for change in &changes {
        server.control.read(|state| check_change(state, stack, change, &found))?;
    }
    let has_data = |path: &&String| {
        let is_written = found[*path].values().any(|finding| !finding.is_unwritten);
        !nodes_with_data(&found, path).is_empty()
            && (is_written || server.control.read(|state| state.is_data_folder(stack, path)))
    };
    if let Some(path) = left.iter().find(has_data) {
        let text =
            format!("stack {stack} has files in {path}, and `ci` and `--ttl` are only for data that may be lost");
        let hint = "move the files away, or list the folder in `x-snapshots.include` and use `--copy NAME`; \
                    if they are no data, `orch down -v` makes the stack forget them";
        return Err(ErrorDetail::new(ErrorCode::Conflict, text).with_hint(hint).with_reason(Some(Reason::LastingData)));
    }
    Ok(())
}

/// The unasked changes of folders, without those of services that the `up` leaves alone.
fn planned_changes(state: &State, up: &ApplyStack) -> Vec<FolderChange> {
    let mut changes = state.unasked_folder_changes(up);
    if changes.iter().all(|change| change.service.is_none()) {
        return changes;
    }

    let plan = state.plan_up(request::initiator().as_ref(), up).unwrap_or_default().plan;
    let creations = plan.unordered().filter(|operation| matches!(operation.verb, Verb::Create | Verb::Recreate));
    let created: BTreeSet<_> = creations.map(|operation| &operation.service).collect();

    changes.retain(|change| {
        let Some(service) = &change.service else { return true };
        // A scheduled job has no container to replace.
        let is_job = up.spec.services.get(service).is_some_and(ServiceSpec::is_scheduled);
        created.contains(service) || up.options.services.is_empty() && is_job
    });
    changes
}

fn nodes_with_data<'f>(found: &'f Findings, path: &str) -> BTreeSet<&'f NodeId> {
    let findings = found.get(path).into_iter().flatten();
    findings.filter(|(_, finding)| finding.content == PathContent::Data).map(|(node, _)| node).collect()
}

/// Refuses a change if a node has files at the old path and none at the new one.
fn check_change(state: &State, stack: &str, change: &FolderChange, found: &Findings) -> Result<(), ErrorDetail> {
    let FolderChange { old, new, .. } = change;
    let Some(node) = stranded_on(state, change, found) else { return Ok(()) };

    let place = if state.is_cluster() { format!(" on {}", hostname(state, node)) } else { String::new() };
    let text =
        format!("the files of stack {stack} are in {old}{place}, and this stack file would mount the empty {new}");
    let hint = format!(
        "write {old} in the stack file, or stop the stack and move the files to {new}; to start empty, rename {old}"
    );
    Err(ErrorDetail::new(ErrorCode::Conflict, text).with_hint(hint))
}

/// A node whose files a change would leave behind. A home that does not answer counts as having files.
fn stranded_on<'a>(state: &State, change: &'a FolderChange, found: &'a Findings) -> Option<&'a NodeId> {
    let homes: Vec<_> = change.homes.iter().filter(|node| state.nodes.contains_key(*node)).collect();
    let with_new = nodes_with_data(found, &change.new);
    for node in nodes_with_data(found, &change.old) {
        if (homes.is_empty() || homes.contains(&node)) && !with_new.contains(node) {
            return Some(node);
        }
    }

    if !with_new.is_empty() {
        return None;
    }
    let answers = found.get(&change.old);
    homes.into_iter().find(|home| answers.is_none_or(|answers| !answers.contains_key(*home)))
}

/// Records what the nodes have at the folders of a command, so that its tasks are placed by that. Returns warnings.
/// In a cluster, an ordinary release keeps its nodes and folders, and asks no node.
pub(super) async fn survey(server: &Server, command: &Command) -> Vec<Notice> {
    let Some(data) = &server.data else { return Vec::new() };

    let mut included = BTreeMap::new();
    let mut is_scaled = false;
    let (stack, services): (&String, Vec<(&String, &ServiceSpec)>) = match command {
        Command::ApplyStack(up) => {
            included = up.spec.snapshot_policy().include;
            is_scaled = !up.options.scale.is_empty();
            (&up.spec.name, up.spec.services.iter().collect())
        }
        Command::RunOneOff(run) => {
            let of_file = run.spec.iter().flat_map(|spec| &spec.services);
            (&run.stack, of_file.chain([(&run.service, &*run.one_off)]).collect())
        }
        Command::UpdateService(update) => (&update.stack, vec![(&update.service, &*update.spec)]),
        Command::PutService(put) => (&put.stack, vec![(&put.service, &*put.spec)]),
        _ => {
            let Some(stack) = started_stack(command) else { return Vec::new() };
            if is_forbidden(server, command) {
                return Vec::new();
            }
            return data.survey_before_start(stack).await;
        }
    };

    let binds = services.iter().flat_map(|(_, spec)| data_binds(spec));
    let mut paths: BTreeSet<String> = binds.map(|(path, _)| path.clone()).collect();
    if paths.is_empty() {
        return Vec::new();
    }
    paths.extend(included.into_values());

    let is_ordinary = server.control.read(|state| {
        state.has_several_nodes()
            && services.iter().all(|(name, spec)| state.keeps_folders(stack, name, spec))
            && !state.lacks_findings(stack)
    });
    if is_ordinary && !is_scaled || is_forbidden(server, command) {
        return Vec::new();
    }
    data.survey_folders(stack, paths, !matches!(command, Command::RunOneOff(_))).await
}

/// Asks the nodes about the writes to the mounts that a command may take from their services. A container may have written to one since
/// the last survey, and the review of a dry run must know that, too.
pub(super) async fn survey_writes(server: &Server, command: &Command) {
    let Some(data) = &server.data else { return };
    let (stack, new) = match command {
        Command::ApplyStack(up) => (&up.spec.name, NewMounts::File(&up.spec)),
        Command::RunOneOff(RunOneOff { stack, spec: Some(spec), .. }) => (stack, NewMounts::File(spec)),
        Command::UpdateService(update) => (&update.stack, NewMounts::Service(&update.service, &update.spec)),
        Command::PutService(put) => (&put.stack, NewMounts::Service(&put.service, &put.spec)),
        Command::RollbackStack { stack, .. } | Command::RollbackService { stack, .. } => (stack, NewMounts::Unknown),
        _ => return,
    };

    let may_drop_one = server.control.read(|state| !state.files_at_stake(stack, new, 0).is_empty());
    if !may_drop_one || is_forbidden(server, command) {
        return;
    }
    if !server.control.read(|state| state.unwritten_folders(stack)).is_empty() {
        data.survey_folders(stack, BTreeSet::new(), false).await;
    }
    data.survey_mounts(stack, new).await;
}

/// The stack whose containers a `start` or `restart` acts on.
fn started_stack(command: &Command) -> Option<&str> {
    let (stack, action) = match command {
        Command::Act(act) => (&act.stack, act.action),
        Command::Change { stack, change } if let Effect::Act(action, _) = &change.effect => (stack, *action),
        _ => return None,
    };
    if matches!(action, Action::Start | Action::Restart) { Some(stack) } else { None }
}

/// Whether the state machine will refuse the command of a bound client. Such a request must change no record.
fn is_forbidden(server: &Server, command: &Command) -> bool {
    let Some(Initiator::Client(name)) = request::initiator() else { return false };
    let is_bound =
        server.control.read(|state| state.security.clients.get(&name).is_none_or(|client| !client.stacks.is_empty()));
    // The rights are checked before the consequences, and those depend on the records.
    is_bound && !matches!(server.control.result_of(command), Ok(_) | Err(Refusal::Consequence(_)))
}
