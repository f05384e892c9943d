//! Which guards a plan must pass, by its origin, and the warnings that follow from the nodes. The first refusal counts.

use std::collections::BTreeSet;

use orch_notice::{self as notice, Notice};

use super::{copy_hosts, data, ports, protection, second_instance};
use crate::admission::bound::Bound;
use crate::admission::effects::Effects;
use crate::admission::origin::Origin;
use crate::error::Refusal;

pub(super) fn check(effects: Effects<'_>, origin: Origin, bound: Option<&Bound>) -> Result<(), Refusal> {
    if let Some(bound) = bound {
        bound.check_planned(effects.state, effects.records)?;
        if origin == Origin::Request {
            bound.check_touched_tasks(effects.state, effects.records)?;
        }
    }
    // The rollback of a failed update must not get stuck.
    if origin == Origin::AutomaticRollback {
        return Ok(());
    }

    // Whole stacks are checked when a user states them. Otherwise what an older version has deployed would block `stop` and `down`.
    let is_stated = origin.states_specification();
    if is_stated || effects.changed_services().next().is_some() {
        protection::check_networks(effects)?;
    }
    if is_stated {
        ports::check_rolling_updates(effects)?;
    }
    if is_stated || origin == Origin::Connection || effects.new_tasks().next().is_some() {
        protection::check_egress(effects)?;
    }

    if !matches!(origin, Origin::StackFile | Origin::Restore) {
        data::check_awaited_folders(effects)?;
    }
    data::check_expiry(effects)?;
    protection::check_runtimes(effects)?;
    data::check_hidden_files(effects)?;
    data::check_copy(effects)?;
    copy_hosts::check(effects)?;
    second_instance::check(effects)?;
    data::check_reset(effects)?;
    Ok(())
}

/// The warnings about a plan that has passed.
pub(super) fn warnings(effects: Effects<'_>, origin: Origin) -> Vec<Notice> {
    match origin {
        Origin::Specification => data::lost_failovers(effects).collect(),
        Origin::Request | Origin::NewContent => unreachable_nodes(effects).into_iter().collect(),
        Origin::Restore => data::restored_data_of_others(effects),
        _ => Vec::new(),
    }
}

/// Warns of each node that is down, and has running containers that the plan stops, restarts or removes.
fn unreachable_nodes(Effects { state, records }: Effects<'_>) -> BTreeSet<Notice> {
    let mut warnings = BTreeSet::new();
    for task in records.tasks.values() {
        if let Some(present) = state.tasks.get(&task.id)
            && present.has_process()
            && state.is_on_down_node(present)
            && (present.desired(), present.desired_generation()) != (task.desired(), task.desired_generation())
            && let Some(node) = &present.node
        {
            let host = state.hostname(node);
            warnings.insert(notice::containers_on_down_node(&host));
        }
    }
    warnings
}
