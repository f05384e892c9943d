//! A stack's `x-snapshots`: its schedule, its repository and the secrets of that.

use orch_notice as notice;
use orch_spec::model::StackSpec;
use orch_spec::snapshot::{self, Policy, When};

use super::hold::{announce_end_of_hold, is_held_since_restore, lift_hold};
use super::legacy;
use crate::error::{Missing, Refusal};
use crate::log::command::UpOptions;
use crate::plan::draft::Draft;
use crate::state::{RestoredFrom, StackData, State};

/// No checkout is older than so many changes of the passphrase.
const REMEMBERED_PASSPHRASES: usize = 8;

/// Gives the stack the `x-snapshots` of its file, and lifts its hold.
pub(super) fn record_policy_of_file(
    draft: &mut Draft<'_>,
    spec: &StackSpec,
    options: &UpOptions,
) -> Result<(), Refusal> {
    let exists = draft.state.stacks.contains_key(&spec.name);

    // An `up` of some services, from a file without `x-snapshots`, does not end the snapshots of the whole stack.
    let is_partial = !options.services.is_empty() && !sets_snapshots(draft.state, spec);
    if exists && is_partial {
        return Ok(());
    }

    // A stack that was restored on another host stays on hold until a real `up`. `orch run` plans an `up` too, and must not lift the hold.
    if exists && options.incidental && is_held_since_restore(draft) {
        return Ok(());
    }

    replace_policy(draft, spec)
}

fn sets_snapshots(state: &State, spec: &StackSpec) -> bool {
    if legacy::only_users_write_snapshot_key(state) {
        return spec.extensions.contains_key(snapshot::KEY);
    }
    spec.sets_snapshots()
}

/// A way back leaves `x-snapshots` as it is. A stack that is down gets its last one, and not that of the version that it returns to: an
/// older `keep` would remove newer backups, and an older passphrase would fail.
pub(super) fn record_policy_of_way_back(draft: &mut Draft<'_>, spec: &StackSpec) -> Result<(), Refusal> {
    let state = draft.state;
    if state.stacks.contains_key(&spec.name) {
        return Ok(());
    }

    let last = state.last_of_stack(&spec.name);
    replace_policy(draft, last.as_ref().map_or(spec, |last| &last.content.spec))?;
    draft.stack.data.has_bound_repo |= last.is_some_and(|last| last.has_bound_repo);

    renew_backup_keys(draft);
    state.hold_restored_schedule(&mut draft.stack, RestoredFrom::ThisCluster);
    Ok(())
}

fn renew_backup_keys(draft: &mut Draft<'_>) {
    if legacy::restores_backup_keys(draft.state) {
        return;
    }

    draft.state.renew_backup_keys(&mut draft.stack.data);
}

/// Replaces the stack's `x-snapshots` by that of `spec`. That confirms the schedule, and so lifts a hold.
fn replace_policy(draft: &mut Draft<'_>, spec: &StackSpec) -> Result<(), Refusal> {
    let exists = draft.state.stacks.contains_key(&draft.stack.name);
    let new = spec.snapshot_policy();
    let old = draft.stack.data.policy.as_deref().cloned().unwrap_or_default();

    record_progress_of_schedule(draft, spec, &old, &new);
    let was_held = lift_hold(draft);
    draft.stack.data.policy = spec.stored_policy().cloned();
    record_secrets_of_policy(&mut draft.stack.data, spec, &new)?;
    remember_passphrase(draft);

    warn_of_idle_schedule(draft, spec, &old, &new);

    if exists && old != new {
        draft.plan.settings.push(format!("change {}", snapshot::KEY));
    } else if was_held {
        announce_end_of_hold(draft, &new);
    }
    Ok(())
}

/// A passphrase is mostly changed because it has leaked, and an older checkout may still have it.
fn remember_passphrase(draft: &mut Draft<'_>) {
    if legacy::forgets_passphrases(draft.state) {
        return;
    }
    let Some(last) = draft.state.settings_of(&draft.stack.name) else { return };

    let present = draft.stack.data.passphrase_digest(&draft.stack.name);
    let mut former = last.former_passphrases.clone();
    former.extend(last.passphrase_digest(&draft.stack.name).filter(|_| present.is_some()));
    former.retain(|digest| Some(digest) != present.as_ref());
    draft.stack.data.former_passphrases = former.split_off(former.len().saturating_sub(REMEMBERED_PASSPHRASES));
}

/// Restarts the clock and forgets the last result where the policy changes. A stack that was down resumes from its `down`.
fn record_progress_of_schedule(draft: &mut Draft<'_>, spec: &StackSpec, old: &Policy, new: &Policy) {
    let state = draft.state;
    let exists = state.stacks.contains_key(&draft.stack.name);
    // The clock that the same schedule had at the last `down`.
    let paused = state.paused_schedules.get(&spec.name).filter(|paused| paused.policy.schedule == new.schedule);

    if old.schedule != new.schedule {
        // An interval begins with a snapshot. Times of a cron expression before the change are not made up for.
        let start = if matches!(new.schedule, Some(When::At(_))) { draft.moment.now_ms } else { 0 };
        draft.stack.data.scheduled_until = paused.map_or(start, |paused| paused.until);
    }
    if old.schedule != new.schedule || old.repo != new.repo {
        record_time_of_change(draft, new);
    }

    let data = &mut draft.stack.data;
    if old.repo != new.repo || new.schedule.is_none() {
        data.repository = None;
        data.snapshot_error = None;
    }
    if !exists && new.schedule.is_some() {
        let newest = state.newest_snapshot(&spec.name);
        let newest = newest.filter(|snapshot| snapshot.content.spec.snapshot_policy().repo == new.repo);
        data.repository = newest.and_then(|snapshot| snapshot.repository.clone());
        // The clock says that the last run has happened, so its failure must stay visible.
        data.snapshot_error = paused.and_then(|paused| paused.error.clone());
    }
}

/// Warns of a schedule that has no effect, or that ends.
fn warn_of_idle_schedule(draft: &mut Draft<'_>, spec: &StackSpec, old: &Policy, new: &Policy) {
    if new.schedule.is_some() && draft.stack.data.expires_at.is_some() {
        draft.warn(notice::schedule_in_expiring_stack());
    }
    if old.schedule.is_some() && new.schedule.is_none() && legacy::warns_only_of_schedule(draft.state) {
        draft.warn(notice::schedule_ends(&spec.name));
    }
}

/// Records since when backups are due, after a change of the schedule or the repository.
fn record_time_of_change(draft: &mut Draft<'_>, policy: &Policy) {
    if legacy::forgets_schedule_changes(draft.state) {
        return;
    }

    draft.stack.data.scheduled_since = if policy.schedule.is_some() { draft.moment.now_ms } else { 0 };
}

/// Stores the secrets of the repository. Refuses a schedule that would have to run without one of them.
fn record_secrets_of_policy(data: &mut StackData, spec: &StackSpec, policy: &Policy) -> Result<(), Missing> {
    data.secrets.clear();
    for (key, secret) in policy.secrets().filter_map(|key| spec.secrets.get_key_value(key)) {
        if secret.content.is_none() && policy.schedule.is_some() {
            let name = secret.name.clone();
            return Err(Missing::External { kind: "secret", name, key: key.clone(), stack: spec.name.clone() });
        }

        data.secrets.insert(key.clone(), secret.clone());
    }
    Ok(())
}
