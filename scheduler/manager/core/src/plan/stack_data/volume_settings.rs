//! Which volumes have a replica, and which the snapshots leave out.

use orch_notice as notice;
use orch_spec::model::StackSpec;

use super::legacy;
use crate::plan::draft::Draft;
use crate::state::State;

/// Records the `x-replicate` of the stack's volumes. That is policy, so a restore leaves it as it is.
pub(in crate::plan) fn record_replication(draft: &mut Draft<'_>, spec: &StackSpec) {
    let state = draft.state;
    if legacy::records_nothing(state) {
        return;
    }

    for volume in spec.volumes.values().filter(|volume| !volume.external) {
        if draft.is_way_back() && state.volumes.contains_key(&volume.name) {
            continue;
        }
        let Some(planned) = draft.volume(&volume.name) else { continue };
        let replication = volume.replication();
        if planned.stack != spec.name || planned.replication == replication {
            continue;
        }

        let record = draft.volume_mut(&volume.name);
        record.replication = replication;
        if replication.is_none() {
            record.replica = None;
        }
    }
}

pub(super) fn warn_of_few_managers(draft: &mut Draft<'_>, spec: &StackSpec) {
    let managers = draft.state.members.managers.len();
    if draft.state.is_cluster() && managers < 3 && spec.volumes.values().any(|volume| volume.replication().is_some()) {
        draft.warn(notice::replication_needs_managers(&managers));
    }
}

/// A volume whose `x-snapshot` a plan has recorded.
pub(super) struct RecordedExclusion<'s> {
    volume: &'s str,
    is_changed: bool,
}

/// Records which volumes the snapshots leave out. That is policy, so a way back leaves it as it is for the volumes that exist.
pub(super) fn record_exclusions<'s>(draft: &mut Draft<'_>, spec: &'s StackSpec) -> Vec<RecordedExclusion<'s>> {
    let is_way_back = draft.is_way_back();
    let state = draft.state;
    let exists = state.stacks.contains_key(&spec.name);
    let released = if is_way_back { state.released_stack(&spec.name) } else { None };
    let keeps_exclusions = is_way_back && way_back_keeps_exclusions(state, exists || released.is_some());
    if let Some(released) = released {
        draft.stack.data.excluded.extend(released.data.excluded);
    }

    let mut recorded = Vec::new();
    for volume in spec.volumes.values() {
        let name = &volume.name;
        if keeps_exclusions && state.volumes.contains_key(name) {
            continue;
        }

        let excluded = &mut draft.stack.data.excluded;
        let is_changed = if volume.is_excluded() { excluded.insert(name.clone()) } else { excluded.remove(name) };
        recorded.push(RecordedExclusion { volume: name, is_changed });
    }
    recorded
}

/// Lists in the plan of a deployed stack those of these volumes that exist, and get another exclusion or another replication.
pub(super) fn list_changed_volumes(draft: &mut Draft<'_>, exclusions: &[RecordedExclusion<'_>]) {
    let state = draft.state;
    if !state.stacks.contains_key(&draft.stack.name) {
        return;
    }

    for exclusion in exclusions {
        let name = exclusion.volume;
        let Some(present) = state.volumes.get(name) else { continue };
        if exclusion.is_changed || draft.volume(name).map(|planned| planned.replication) != Some(present.replication) {
            draft.plan.settings.push(format!("change snapshots or replication of volume {name}"));
        }
    }
}

/// `is_known`: the stack is deployed, or has a release.
fn way_back_keeps_exclusions(state: &State, is_known: bool) -> bool {
    if legacy::restores_exclusions(state) {
        return false;
    }

    is_known
}
