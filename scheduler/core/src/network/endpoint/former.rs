//! How former rules drained tasks.

use crate::rules;
use crate::state::State;

/// A drain that the ready nodes had confirmed ended in time, even if a node with stale backends had become ready since.
pub(super) fn drains_ignore_returned_nodes(state: &State) -> bool {
    !state.follows(rules::RETURNED_NODES)
}
