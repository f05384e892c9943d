//! What former rules admitted without a check or a warning.

use crate::rules;
use crate::state::State;

/// Before [`rules::ADMISSION`], guards judged only the specifications that a user stated, and not the effects of every plan.
pub(super) fn ignores_effects(state: &State) -> bool {
    !state.follows(rules::ADMISSION)
}

/// Before [`rules::RELEASES`], a rollback did not warn of routes that lose their restrictions.
pub(super) fn rolls_back_routes_silently(state: &State) -> bool {
    !state.follows(rules::RELEASES)
}

/// Before [`rules::ENCRYPTION`], a network with the option `encrypted` did not need the cluster's encryption.
pub(super) fn allows_unencrypted_networks(state: &State) -> bool {
    !state.follows(rules::ENCRYPTION)
}
