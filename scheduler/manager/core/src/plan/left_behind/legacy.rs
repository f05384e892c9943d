//! Anonymous volumes under former rules.

use crate::rules::Level;
use crate::state::State;

/// Before 0.3, an update kept to `start-first` also if that cost the service its anonymous volumes.
pub(super) fn starts_first_without_volumes(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.5, what a service left behind was a plain warning.
pub(super) fn only_warns(state: &State) -> bool {
    state.predates(Level::V0_5)
}
