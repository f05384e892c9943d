//! What the leader does before an `up` replaces containers, whichever client has sent it.

use orch_api::error::ErrorDetail;
use orch_api::host_paths;
use orch_core::plan::Verb;
use orch_core::{ApplyStack, State};
use orch_spec::snapshot::Cause;

use super::Server;
use crate::request;

/// How long after its end a client's own snapshot counts as that of its `up`, milliseconds.
const FRESH_SNAPSHOT_MS: u64 = 30_000;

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
    let Some(data) = server.data.as_ref().filter(|_| !paths.is_empty() && is_alone()) else { return Ok(()) };
    let missing = data.missing_paths(paths).await;
    if missing.is_empty() { Ok(()) } else { host_paths::check(&command.spec, &missing, &replaced(server, command)) }
}

/// Takes the snapshot of `x-snapshots.before_up`, unless the client has just done so.
pub(super) async fn take_snapshot(server: &Server, command: &ApplyStack) -> Result<(), ErrorDetail> {
    let (stack, policy) = (&command.spec.name, command.spec.snapshot_policy());
    let is_due = || {
        !server.control.read(|state| has_fresh_snapshot(state, stack, orch_api::clock::now_ms()))
            && !replaced(server, command).is_empty()
    };
    match server.data.as_ref().filter(|_| policy.before_up && is_due()) {
        Some(data) => data.snapshot_for_undo(stack, policy.max_pause_ms).await,
        None => Ok(()),
    }
}

fn has_fresh_snapshot(state: &State, stack: &str, now_ms: u64) -> bool {
    let changed = state.stacks.get(stack).map_or(0, |stack| stack.changed);
    let newest = state.undo_snapshots(stack).pop().filter(|it| it.cause == Cause::Up && it.named > changed);
    let listed = newest.and_then(|it| state.events.since(it.named).find(|event| event.id == it.id));
    listed.is_some_and(|event| now_ms < event.time.saturating_add(FRESH_SNAPSHOT_MS))
}
