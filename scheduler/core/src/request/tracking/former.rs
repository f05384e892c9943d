//! How requests were judged under former rules.
//!
//! Each function says whether the log is still under the rules before a change; see [`crate::rules`].

use crate::rules;
use crate::state::State;

/// A rolling restart waited without a failure for a replica that stayed unavailable.
pub(super) fn restart_ignores_lasting_faults(state: &State) -> bool {
    !state.follows(rules::RELEASES)
}
