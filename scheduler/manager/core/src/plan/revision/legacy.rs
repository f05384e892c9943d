//! The resolution of services under former rules.

use orch_spec::ingress::Route;
use orch_spec::model::{LIVE_KEYS, ServiceSpec, StackSpec};

use crate::rules::Level;
use crate::state::{Revision, State};

/// Before 0.1, requests for GPUs and CDI devices had no effect.
pub(super) fn ignores_devices(state: &State) -> bool {
    state.predates(Level::V0_1)
}

/// Before 0.2, `x-egress` had no effect.
pub(super) fn ignores_egress(state: &State) -> bool {
    state.predates(Level::V0_2)
}

/// Before 0.2, log drivers had no effect.
pub(super) fn ignores_log_drivers(state: &State) -> bool {
    state.predates(Level::V0_2)
}

/// Before 0.2, `x-ingress`, `x-idle` and `x-auto-update` had no effect.
pub(super) fn ignores_live_keys(state: &State) -> bool {
    state.predates(Level::V0_2)
}

/// Before 0.3, routes had none of the keys that came later, such as `forward_auth`. Before 0.5 they lacked those such as `deny`.
pub(super) fn lacks_keys_of_routes(state: &State, revision: &Revision) -> bool {
    state.predates(Level::V0_3) && revision.has_newer_routes()
        || state.predates(Level::V0_5) && revision.routes.iter().any(Route::has_keys_of_0_5)
}

/// Before 0.3, the digest included `deploy.labels`, and before 0.2 the live keys too.
pub(super) fn digest_with_labels(state: &State, spec: &ServiceSpec, stack: &StackSpec) -> Option<String> {
    if !state.predates(Level::V0_3) {
        return None;
    }
    Some(spec.digest_without(if ignores_live_keys(state) { &[] } else { &LIVE_KEYS }, stack).0)
}

/// Before 0.3, a service with a replicated volume had a lease only if its file asked for one.
pub(super) fn adds_no_lease(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.4, a replicated volume that came by `volumes_from` brought no lease.
pub(super) fn ignores_inherited_volumes(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, a new content of one secret or config also gave its services the present contents of all others, even one that had failed.
pub(super) fn renews_all_files(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, there were no `triggers`, and a `pre_start` step had only the keys of other hooks.
pub(super) fn lacks_keys_of_jobs(state: &State, spec: &ServiceSpec) -> bool {
    state.predates(Level::V0_4) && (spec.has_triggers() || spec.values_of_steps().next().is_some())
}
