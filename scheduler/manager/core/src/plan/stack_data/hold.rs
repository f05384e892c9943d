//! Holds: a stack copy, or a stack that was restored from another cluster, does no unattended work.

use orch_notice as notice;
use orch_spec::snapshot::{self, Policy};

use super::legacy;
use crate::plan::draft::Draft;
use crate::state::Hold;

/// Whether the stack came from the backup of another cluster, and its unattended work waits for an `up`.
pub(super) fn is_held_since_restore(draft: &Draft<'_>) -> bool {
    if legacy::holds_only_backups(draft.state) {
        return false;
    }

    draft.stack.data.held_as() == Some(Hold::Restored)
}

/// Says what a stack copy does not do, when it is created or gets such work.
pub(super) fn announce_hold_of_copy(draft: &mut Draft<'_>) {
    let state = draft.state;
    if legacy::holds_only_backups(state) {
        return;
    }
    let Some(copy) = draft.stack.data.copy.clone() else { return };

    let present = state.stacks.get(&draft.stack.name);
    let mut work = draft.stack.held_work(|service| draft.revision(service.revision));
    if let Some(present) = present {
        let announced = present.held_work(|service| state.revision(service.revision));
        work.retain(|item| !announced.contains(item));
    }

    let mut hints = String::new();
    if draft.stack.services.values().any(|service| draft.revision(service.revision).spec.is_scheduled()) {
        hints = format!("; `orch --copy {} job run JOB` runs a job once", copy.name);
    }

    if !work.is_empty() {
        draft.warn(notice::copy_holds_work(&copy.stack(), &work.join(", and "), &hints));
    }
}

/// Ends the stack's hold. Returns whether it had one.
pub(super) fn lift_hold(draft: &mut Draft<'_>) -> bool {
    // First, because it asks which hold the stack has.
    skip_held_runs(draft);
    draft.stack.data.hold.take().is_some()
}

/// At the end of a hold: the original may have had the runs up to now, so none of them is made up for.
fn skip_held_runs(draft: &mut Draft<'_>) {
    if !is_held_since_restore(draft) {
        return;
    }

    let now_ms = draft.moment.now_ms;
    for service in draft.stack.services.values_mut().filter(|service| service.scheduled_until > 0) {
        service.scheduled_until = service.scheduled_until.max(now_ms);
    }
}

pub(super) fn announce_end_of_hold(draft: &mut Draft<'_>, policy: &Policy) {
    if legacy::holds_only_backups(draft.state) || policy.schedule.is_some() {
        draft.plan.settings.push(format!("confirm the schedule of {}", snapshot::KEY));
        return;
    }

    if !draft.stack.held_work(|service| draft.revision(service.revision)).is_empty() {
        draft.plan.settings.push("confirm scheduled jobs and automatic updates".to_owned());
    }
}
