//! The API beside managers of earlier versions: it refuses what they would drop or misread.

pub(super) mod copy_before_down;

use std::time::Duration;

use orch_api::error::{ErrorCode, ErrorDetail, Reason};
use orch_core::State;
use orch_core::rules::Level;

use super::Refused;
use crate::control::Reader;

/// How long a new agent may take to put its rules in force.
const RULES_TIMEOUT: Duration = Duration::from_secs(2);

/// Waits a moment for a level. Returns whether it is still not in force, as beside a manager of an older version.
pub(super) async fn lacks_level_after_wait(control: &Reader, level: Level) -> bool {
    !control.wait_until(RULES_TIMEOUT, |state| !state.predates(level)).await
}

/// Refuses a request until a level is in force. `unknown` continues "a manager of an older version knows".
pub(super) async fn require(control: &Reader, level: Level, unknown: &str) -> Result<(), ErrorDetail> {
    if lacks_level_after_wait(control, level).await {
        return Err(older_manager_knows(unknown));
    }
    Ok(())
}

/// Before 0.3, services, nodes, secrets and configs had no versions.
pub(super) async fn require_versions(control: &Reader) -> Result<(), ErrorDetail> {
    // A single host gets its refusal from the state machine.
    if control.wait_until(RULES_TIMEOUT, |state| !state.predates(Level::V0_3) || !state.is_cluster()).await {
        return Ok(());
    }
    Err(older_manager_knows("no versions of services, nodes, secrets and configs"))
}

fn older_manager_knows(unknown: &str) -> ErrorDetail {
    ErrorDetail::new(ErrorCode::Conflict, format!("a manager of an older version knows {unknown}"))
        .with_hint("upgrade all managers first; `orch node ls` shows their versions")
}

/// Refuses a route as an older agent does, until a level is in force. The client then takes the routes of that agent.
pub(super) fn require_route(control: &Reader, level: Level) -> Result<(), ErrorDetail> {
    if !control.read(|state| state.predates(level)) {
        return Ok(());
    }
    let detail = ErrorDetail::new(ErrorCode::Conflict, "a manager of an older version does not know this route");
    Err(detail.with_reason(Reason::UnknownRoute))
}

/// The refusal while a manager runs a version that does not know the command.
pub(super) fn unknown_to_a_manager(what: &str) -> Refused {
    let hint = "`orch node ls` shows the versions; upgrade all managers first";
    ErrorDetail::new(ErrorCode::Unavailable, format!("all managers must run a version that knows {what}"))
        .with_hint(hint)
        .into()
}

/// Before 0.1, volumes could not be moved to another node.
pub(super) fn cannot_place_volumes(state: &State) -> bool {
    state.predates(Level::V0_1)
}

/// Before 0.1, single tasks could not be moved to another node.
pub(super) fn cannot_move_tasks(state: &State) -> bool {
    state.predates(Level::V0_1)
}

/// Before 0.1, the cluster's certificate authority could not be replaced.
pub(super) fn cannot_replace_authority(state: &State) -> bool {
    state.predates(Level::V0_1)
}

/// Before 0.1, clients could not be bound to stacks.
pub(super) fn cannot_bind_clients(state: &State) -> bool {
    state.predates(Level::V0_1)
}

/// Before 0.1, jobs had no numbered runs that a user could start.
pub(super) fn jobs_have_no_runs(state: &State) -> bool {
    state.predates(Level::V0_1)
}

/// Before 0.2, the client carried out the move of a volume, and no volume could start empty on another node.
pub(super) fn client_moves_volumes(state: &State) -> bool {
    state.predates(Level::V0_2)
}

/// Before 0.3, stacks had no releases, and could not be rolled back.
pub(super) fn has_no_releases(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.4, no plan was compared with the present situation of its stack.
pub(super) fn plans_have_no_consequences(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, the sources of bind mounts had no records, so a service did not follow its files to a node.
pub(super) fn services_ignore_folders(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.5, `up` kept a container whose bind source was replaced.
pub(super) fn keeps_replaced_binds(state: &State) -> bool {
    state.predates(Level::V0_5)
}

/// Before 0.5, a stack copy had only host names below `.localhost`.
pub(super) fn copies_have_only_local_names(state: &State) -> bool {
    state.predates(Level::V0_5)
}

/// Before 0.5, the grants of a stack outlived its erasure.
pub(super) async fn require_end_of_grants(control: &Reader) -> Result<(), ErrorDetail> {
    require(control, Level::V0_5, "no erasure of a stack's grants").await
}
