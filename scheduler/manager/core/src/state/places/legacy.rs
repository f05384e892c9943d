//! The places of stacks under former rules.

use crate::rules::Level;
use crate::state::State;

/// Before 0.5, a stack knew only the files of its last `up`, and forgot its folders at `down -v`.
pub(super) fn records_no_places(state: &State) -> bool {
    state.predates(Level::V0_5)
}
