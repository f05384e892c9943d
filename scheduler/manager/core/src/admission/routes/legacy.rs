//! The checks of routes under former rules.

use crate::rules::Level;
use crate::state::State;

/// Before 0.5, a stack copy had only host names below `.localhost`.
pub(super) fn copies_have_only_local_names(state: &State) -> bool {
    state.predates(Level::V0_5)
}
