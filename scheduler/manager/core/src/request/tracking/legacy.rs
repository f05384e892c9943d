//! How requests were judged under former rules.

use crate::rules::Level;
use crate::state::State;

/// A rolling restart waited without a failure for a replica that stayed unavailable.
pub(super) fn restart_ignores_lasting_faults(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// A migration only had to start, if the services that wait for it ran already.
pub(super) fn started_migration_suffices(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// A request waited without end for the tasks behind a dependency in a crash loop.
pub(super) fn waits_for_crashing_dependencies(state: &State) -> bool {
    state.predates(Level::V0_5)
}

/// The fault of a crash loop had only the exit code.
pub(super) fn hides_memory_in_crash_loops(state: &State) -> bool {
    state.predates(Level::V0_5)
}

/// A restart waited without end for a node that is down.
pub(super) fn restart_waits_for_a_down_node(state: &State) -> bool {
    state.predates(Level::V0_5)
}
