//! The versions that a request kept under former rules.

use orch_notice::Notice;

use crate::rules::Level;
use crate::state::State;

/// Before 0.4, `run` gave its dependencies the versions of the stack file.
pub(super) fn run_replaces_dependencies(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, the warning of an image that was taken back had other words.
pub(super) fn repetition_warning(state: &State, name: &str, number: u64) -> Option<Notice> {
    if !state.predates(Level::V0_4) {
        return None;
    }
    Some(Notice::relayed(format!(
        "service {name} repeats release {number}, which was taken back: it gets that image again"
    )))
}
