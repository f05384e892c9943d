//! Decides which bind mounts a client must send, because only its machine has their files.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State as Inject};
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::fan_out::fan_out;
use orch_api::host_paths::{LocalBind, PathsQuery};
use orch_api::routes;
use orch_core::{Availability, Initiator, NodeState, State};
use orch_spec::id::NodeId;
use orch_spec::model::MountSource;
use orch_spec::role::Role;

use super::preflight::Plannable;
use super::{Body, Injected, Reply, legacy};
use crate::control::request;
use crate::peer::volumes::Nodes;

/// A node that takes longer is about to count as down, and has no say.
const NODE_TIMEOUT: Duration = Duration::from_secs(5);
/// Paths in one question: a URL has at most 64 KiB.
const PATHS_PER_CALL: usize = 5;
/// Far more than a stack has. Each costs every node a look at its disk.
const MAX_BINDS: usize = 5000;

/// What decides about one mount.
#[derive(Debug, PartialEq, Eq)]
enum Rule {
    Send,
    SendAgain,
    Keep,
    /// It is sent if one of these nodes lacks the path.
    AllMustHave(BTreeSet<NodeId>),
    /// It is sent if all of these nodes lack it.
    OneMustHave(BTreeSet<NodeId>),
}

/// Whether the service of a mount runs where the files of that mount are.
fn follows_files(state: &State, bind: &LocalBind) -> bool {
    if legacy::services_ignore_folders(state) {
        return false;
    }

    bind.is_written
}

/// `sees_hosts`: the client may learn which paths the hosts have.
fn rule(state: &State, stack: &str, bind: &LocalBind, sees_hosts: bool) -> Rule {
    let service = state.stacks.get(stack).and_then(|stack| stack.services.get(&bind.service));
    let mut mounts = service.into_iter().flat_map(|service| &state.revision(service.revision).spec.volumes);
    let deployed = mounts.find(|mount| mount.target == bind.target).map(|mount| &mount.source);
    let is_bind = matches!(deployed, Some(MountSource::Bind { path, .. }) if *path == bind.path);

    // A stopped task follows a folder that has moved.
    let follows_files = follows_files(state, bind);
    let tasks = state.service_tasks(stack, &bind.service).filter(|task| !(follows_files && task.is_kept_stopped()));
    let running: BTreeSet<NodeId> = tasks.filter_map(|task| task.node.clone()).collect();

    // The files that containers have written into an empty folder are no version of the client's files.
    let folder = state.folder(stack, &bind.path);
    let was_empty = folder.is_some_and(|folder| folder.had_files == Some(false) && folder.is_mounted_for_writing());

    match deployed {
        // Otherwise a file that appears on a host would silently replace the one that was sent.
        Some(MountSource::Image { image, .. }) if orch_spec::sent_files::is_image(image) => Rule::SendAgain,
        _ if was_empty && bind.is_remote && !bind.is_written => Rule::Send,
        _ if !sees_hosts && is_bind => Rule::Keep,
        _ if !sees_hosts => Rule::Send,
        _ if is_bind && !running.is_empty() => Rule::AllMustHave(running),
        _ if is_bind || bind.is_constrained || follows_files => Rule::OneMustHave(active_nodes(state)),
        _ => Rule::AllMustHave(active_nodes(state)),
    }
}

fn active_nodes(state: &State) -> BTreeSet<NodeId> {
    let active = state
        .nodes
        .iter()
        .filter(|(_, node)| node.state == NodeState::Ready && node.availability == Availability::Active);
    active.map(|(id, _)| id.clone()).collect()
}

/// Whether the client of the request may learn which paths the hosts have.
fn sees_hosts(state: &State) -> bool {
    let Some(Initiator::Client(name)) = request::initiator() else { return true };
    state.security.clients.get(&name).is_some_and(|client| client.stacks.is_empty() && client.role != Role::Read)
}

/// `lacking`: the paths that each node lacks. A node that has not answered has no say.
fn is_sent(bind: &LocalBind, rule: &Rule, lacking: &BTreeMap<NodeId, BTreeSet<String>>) -> bool {
    let nodes = match rule {
        Rule::Send | Rule::SendAgain => return true,
        Rule::Keep => return false,
        Rule::AllMustHave(nodes) | Rule::OneMustHave(nodes) => nodes,
    };

    let answers: Vec<_> = nodes.iter().filter_map(|node| lacking.get(node)).collect();
    let without_path = answers.iter().filter(|paths| paths.contains(&bind.path)).count();
    without_path > 0 && (matches!(rule, Rule::AllMustHave(_)) || without_path == answers.len())
}

/// The paths that a node lacks; `None` if it does not answer, or runs an older version.
pub(super) async fn lacking(nodes: &Nodes, node: &NodeId, paths: &[String]) -> Option<BTreeSet<String>> {
    let mut all = BTreeSet::new();
    for some in paths.chunks(PATHS_PER_CALL) {
        let call = routes::EMPTY_PATHS.with([], &PathsQuery { path: some.to_vec(), skips_hidden: false }).into_raw();
        let answer = tokio::time::timeout(NODE_TIMEOUT, nodes.ask(node.as_str(), call)).await.ok()?.ok()?;
        all.extend(serde_json::from_value::<Vec<String>>(answer).ok()?);
    }
    Some(all)
}

pub(super) async fn plan(
    Inject(server): Injected,
    Path(stack): Path<String>,
    body: Body<Vec<LocalBind>>,
) -> Reply<Vec<LocalBind>> {
    let Json(binds) = body?;
    if binds.len() > MAX_BINDS {
        return Err(ErrorDetail::new(ErrorCode::Invalid, format!("a stack has at most {MAX_BINDS} bind mounts")).into());
    }

    Plannable::wait(&server, &stack).await;
    let rules: Vec<Rule> = server.control.read(|state| {
        let sees_hosts = sees_hosts(state);
        binds.iter().map(|bind| rule(state, &stack, bind, sees_hosts)).collect()
    });

    let mut questions: BTreeMap<&NodeId, BTreeSet<String>> = BTreeMap::new();
    for (bind, rule) in binds.iter().zip(&rules) {
        if let Rule::AllMustHave(nodes) | Rule::OneMustHave(nodes) = rule {
            for node in nodes {
                questions.entry(node).or_default().insert(bind.path.clone());
            }
        }
    }
    let nodes = server.nodes.as_ref();
    let answers = fan_out(questions, |(node, paths)| async move {
        let paths: Vec<String> = paths.into_iter().collect();
        Some((node.clone(), lacking(nodes?, node, &paths).await?))
    });
    let answers: BTreeMap<NodeId, BTreeSet<String>> = answers.await.into_iter().flatten().collect();

    let mut sent = Vec::new();
    for (bind, rule) in binds.into_iter().zip(&rules) {
        if is_sent(&bind, rule, &answers) {
            sent.push(LocalBind { was_sent: *rule == Rule::SendAgain, ..bind });
        }
    }
    Ok(Json(sent))
}
