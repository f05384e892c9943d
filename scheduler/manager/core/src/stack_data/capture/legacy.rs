//! The contents of snapshots under former rules.

use crate::rules::Level;
use crate::state::State;

/// Before 0.3, a snapshot had the services that shared the namespaces or volumes of a removed one.
pub(super) fn keeps_services_without_source(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, a snapshot did not record which jobs had completed.
pub(super) fn ignores_completed_jobs(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.4, a snapshot did not record the services that it lacked.
pub(super) fn forgets_left_out_services(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, a snapshot did not record the completed services that were no jobs.
pub(super) fn forgets_completed_services(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.5, the snapshot of a stack that was down recorded no completed service.
pub(super) fn forgets_what_completed_before_down(state: &State) -> bool {
    state.predates(Level::V0_5)
}
