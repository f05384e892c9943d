//! How reports were recorded under former rules.

use orch_spec::task::TaskStatus;

use crate::rules::Level;
use crate::state::State;

/// Before 0.2, a container of `run --rm` that a user had stopped was not removed.
pub(super) fn keeps_stopped_one_off(state: &State) -> bool {
    state.predates(Level::V0_2)
}

/// Before 0.2, an exit that two reports showed had two `die` events.
pub(super) fn repeats_die_event(state: &State) -> bool {
    state.predates(Level::V0_2)
}

/// Before 0.5, a `die` event did not tell a crash from a stop.
pub(super) fn marks_no_crashes(state: &State) -> bool {
    state.predates(Level::V0_5)
}

/// Before 0.5, a manager dropped the fields of a status that it did not know.
pub(super) fn drop_unknown_fields(state: &State, status: &mut TaskStatus) {
    if state.predates(Level::V0_2) {
        status.anonymous_volumes.clear();
    }
    if state.predates(Level::V0_3) {
        status.reason = None;
        status.memory_kill_at = None;
    }
    if state.predates(Level::V0_5) {
        status.hidden_files.clear();
        status.stop_timeout_at = None;
        status.sockets = None;
    }
}
