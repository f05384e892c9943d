//! What the leader does before an `up` or a rollback replaces containers, whichever client has sent it.

use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::host_paths;
use orch_core::plan::Verb;
use orch_core::{ApplyStack, Command, PutService};
use orch_spec::model::{MountSource, StackSpec};

use super::Server;
use crate::request;
use crate::stack_snapshots::Creation;

/// The services whose containers a request would replace. None if it is refused, which its entry then says.
fn replaced(server: &Server, command: &ApplyStack) -> Vec<String> {
    let initiator = request::initiator();
    let plan = server.control.read(|state| state.plan_up(initiator.as_ref(), command)).unwrap_or_default().plan;
    let replacements = plan.operations().into_iter().filter(|(_, operation, _)| operation.verb == Verb::Recreate);
    replacements.map(|(_, operation, _)| operation.service.clone()).collect()
}

/// Refuses to replace containers by ones that lack a path of the host. In a cluster the paths may be on other nodes, and a rolling update
/// stops at its first failure.
pub(super) async fn check_paths(server: &Server, command: &ApplyStack) -> Result<(), ErrorDetail> {
    let paths = host_paths::required(&command.spec);
    let is_alone = || !server.control.read(|state| state.security.is_open());
    if is_alone() {
        check_included_folders(server, command)?;
        check_automatic_rollback(server, command).await?;
    }
    let Some(data) = server.data.as_ref().filter(|_| !paths.is_empty() && is_alone()) else { return Ok(()) };
    let missing = data.missing_paths(paths).await;
    if missing.is_empty() { Ok(()) } else { host_paths::check(&command.spec, &missing, &replaced(server, command)) }
}

/// Refuses `up --rollback` if its way back lacks a path of the host. The state machine begins that rollback, and sees no paths.
async fn check_automatic_rollback(server: &Server, command: &ApplyStack) -> Result<(), ErrorDetail> {
    let former = server.control.read(|state| {
        let releases = state.releases.get(&command.spec.name).filter(|_| command.options.rollback)?;
        let ready = releases.kept.iter().rfind(|it| it.is_ready() && !it.is_taken_back)?;
        Some(state.content_of_release(&command.spec.name, ready).spec)
    });
    let Some(former) = former else { return Ok(()) };
    let checked = check_former_paths(server, &former, replaced(server, command).iter().collect()).await;
    checked.map_err(|error| error.with_hint("a rollback would need it: bring it back, or leave out --rollback"))
}

/// Refuses the rollback of a service whose former version lacks a path of the host.
pub(super) async fn check_service_rollback(server: &Server, command: &Command) -> Result<(), ErrorDetail> {
    let former = server.control.read(|state| {
        let (stack, service, revision) = match command {
            Command::RollbackService { stack, service } => {
                (stack, service, state.service_rollback_target(stack, service).ok()?.revision)
            }
            Command::PutService(PutService { stack, service, is_rollback: true, .. }) => {
                (stack, service, state.previous_settings(stack, service).ok()?.revision)
            }
            _ => return None,
        };
        let services = [(service.clone(), (*state.revision(revision).spec).clone())].into();
        let mut spec = StackSpec { services, ..StackSpec::default() };
        spec.move_mounts(&state.folder_moves(stack));
        Some(spec)
    });
    let Some(spec) = former else { return Ok(()) };
    check_former_paths(server, &spec, spec.services.keys().collect()).await
}

/// Refuses a rollback if the `created` services lack a path of the host. The release had each, so its files are elsewhere now.
pub(super) async fn check_former_paths(
    server: &Server,
    spec: &StackSpec,
    created: Vec<&String>,
) -> Result<(), ErrorDetail> {
    let Some(data) = server.data.as_ref().filter(|_| !server.control.read(|state| state.security.is_open())) else {
        return Ok(());
    };
    let mut spec = spec.clone();
    for mount in spec.services.values_mut().flat_map(|service| &mut service.volumes) {
        if let MountSource::Bind { create_host_path, .. } = &mut mount.source {
            *create_host_path = false;
        }
    }
    let missing = data.missing_paths(host_paths::required(&spec)).await;
    host_paths::check(&spec, &missing, created)
        .map_err(|error| error.with_hint("bring it back, or deploy that version with `orch up`"))
}

/// Refuses to exchange an included folder for an empty one, as a checkout at another path would after a restore.
fn check_included_folders(server: &Server, command: &ApplyStack) -> Result<(), ErrorDetail> {
    let included = command.spec.snapshot_policy().include;
    let former = |state: &orch_core::State| Some(state.settings_of(&command.spec.name)?.policy?.include.clone());
    let former = if included.is_empty() { None } else { server.control.read(former) }.unwrap_or_default();
    // A checkout has files such as `.gitkeep`.
    let has_data = |path: &str| {
        let mut entries = std::fs::read_dir(path).into_iter().flatten().flatten();
        entries.any(|it| !it.file_name().as_encoded_bytes().starts_with(b"."))
    };
    let mut moved = included.iter().filter_map(|(key, new)| Some((former.get(key)?, new)));
    let Some((old, new)) = moved.find(|(old, new)| has_data(old) && !has_data(new)) else { return Ok(()) };
    let text = format!(
        "the files of stack {} are in {old}, and this stack file would mount the empty {new}",
        command.spec.name
    );
    Err(ErrorDetail::new(ErrorCode::Conflict, text).with_hint(format!("stop the stack, and move them to {new}")))
}

/// Refuses to give a schedule a repository that it could not use.
pub(super) async fn try_repository(server: &Server, command: &ApplyStack) -> Result<Creation, ErrorDetail> {
    let initiator = request::initiator();
    // The entry says why a request is refused. One that lacks the rights must not reach the repository.
    let new = |state: &orch_core::State| {
        state.new_repository(command).filter(|_| state.plan_up(initiator.as_ref(), command).is_ok())
    };
    match (&server.data, server.control.read(new)) {
        (Some(data), Some((settings, nodes))) => data.try_repository(&command.spec.name, &settings, &nodes).await,
        _ => Ok(Creation::default()),
    }
}

/// Takes the snapshots that a command needs, unless its client has just done so. Returns warnings.
pub(super) async fn take_snapshots(server: &Server, command: &Command) -> Result<Vec<String>, ErrorDetail> {
    let Some(data) = &server.data else { return Ok(Vec::new()) };
    match data.snapshots_before(command).await {
        // It leaves the data alone, and is needed most when something is broken.
        Err(error)
            if matches!(
                command,
                Command::RollbackStack { .. }
                    | Command::RollbackService { .. }
                    | Command::PutService(PutService { is_rollback: true, .. })
            ) =>
        {
            Ok(vec![format!("the rollback has no snapshot: {}", error.message)])
        }
        taken => taken.map(|()| Vec::new()),
    }
}
