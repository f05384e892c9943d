//! The versions that a request kept under former rules.

use crate::rules;
use crate::state::State;

/// `run` gave its dependencies the versions of the stack file.
pub(super) fn run_replaces_dependencies(state: &State) -> bool {
    !state.follows(rules::UNNAMED_SERVICES)
}
