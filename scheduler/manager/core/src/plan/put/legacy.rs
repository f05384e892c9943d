//! The warnings of a write under former rules.

use orch_notice::Notice;

use crate::plan::draft::Draft;
use crate::rules::Level;
use crate::state::{Revision, State};

/// Before 0.4, the planner itself warned, in an answer that Docker's client drops.
pub(super) fn planner_warns(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, the warning of a new service also named the `x-egress` of a removed one.
pub(super) fn lost_keys(name: &str, removed: &Revision, new: &Revision) -> Option<Notice> {
    if removed.routes.is_empty() && (!removed.limits_egress || new.limits_egress) {
        return None;
    }
    Some(Notice::relayed(format!(
        "service {name} had `x-ingress` or `x-egress` before its removal; `orch up` sets them again"
    )))
}

/// Before 0.4, the planner warned of a local volume that several replicas share.
pub(super) fn warn_of_shared_volume(draft: &mut Draft<'_>, name: &str, replicas: u32) {
    if planner_warns(draft.state)
        && replicas > 1
        && draft.volume(name).is_some_and(|volume| volume.driver_opts.is_empty())
    {
        draft.warn_once(Notice::relayed(format!(
            "all replicas run on the node of volume {name}; in Swarm each node has a volume of its own"
        )));
    }
}

/// Before 0.3, services had no versions, and no client of Swarm could write one.
pub(super) fn takes_no_single_services(state: &State) -> bool {
    state.predates(Level::V0_3)
}
