//! How former rules resolved a selection.

use orch_notice::Notice;
use orch_spec::request::{DownOptions, Effect, Selected, SelectionFault};

use crate::rules::Level;
use crate::state::State;

/// Before 0.4, a `down` that spared the stack of another project selected nothing, and succeeded with a warning.
pub(super) fn warning_of_other_project(state: &State, fault: &SelectionFault) -> Option<Selected> {
    if !state.predates(Level::V0_4) || !matches!(fault, SelectionFault::OtherProject { .. }) {
        return None;
    }
    Some(Selected { warnings: vec![Notice::relayed(format!("{fault}; {}", fault.hint()))], ..Selected::default() })
}

/// Before 0.3, the client resolved a selection, and sent `down` or an action.
pub(super) fn knows_no_selections(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.4, `down` kept a service of a profile that is off, with its networks and volumes, also if it had no container.
pub(super) fn profiles_spare_vacant_services(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, a `start` or `restart` without a stack file ran the tools again that had ended.
pub(super) fn starts_tools_without_file(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, `down -v` with names kept all named volumes.
pub(super) fn without_named_volumes(state: &State, effect: &Effect) -> Effect {
    match effect {
        Effect::Down(options) if state.predates(Level::V0_4) => {
            Effect::Down(DownOptions { named_volumes: false, ..options.clone() })
        }
        _ => effect.clone(),
    }
}
