//! Releases and the ways back under former rules.

mod copy_before_down;

use orch_spec::snapshot::Cause;

pub(super) use self::copy_before_down::likely_real_data;
use super::surplus::surplus_ids;
use crate::log::command::Command;
use crate::rules::Level;
use crate::state::{StackSnapshot, State};

/// Before 0.3, stacks had no releases.
pub(super) fn has_no_releases(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, services had no versions.
pub(super) fn has_no_versions(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.4, each way back went one entry back in its own record, even if that entry was only a recreation or a new password.
pub(super) fn stops_at_every_entry(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, `undo` passed over the removal of a stack or a service, and took back the step before it.
pub(super) fn undo_ignores_removals(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.3, the leader took a snapshot before each automatic update.
pub(super) fn is_update_without_release(state: &State, command: &Command) -> bool {
    has_no_releases(state) && matches!(command, Command::AutoUpdate(_))
}

/// Before 0.3, the newest snapshot of a stack counted from its end, if the stack had not changed since.
pub(super) fn end_of_unused_snapshot(state: &State, stack: &str, newest: &StackSnapshot) -> Option<u64> {
    if newest.named <= state.stacks.get(stack)?.changed {
        return None;
    }
    state.events.since(newest.named).find(|event| event.id == newest.id).map(|event| event.time)
}

/// Before 0.3, only its place in `all` (the first to go first) kept the version before a failed upgrade from being pushed out by retries.
fn spare_version_before_retries(all: &mut [&StackSnapshot]) {
    if let [oldest, next, later @ ..] = &all[..]
        && !oldest.content.is_same_version(&next.content)
        && later
            .iter()
            .chain([next])
            .all(|retry| retry.cause == Cause::Up && retry.content.is_same_version(&next.content))
    {
        all.swap(0, 1);
    }
}

/// Before 0.4, after `down -v`, a restore knew nothing of the restrictions that the stack had last.
pub(super) fn forgets_restrictions_with_volumes(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, the snapshots of later releases pushed out the data that a restore had replaced.
pub(super) fn lets_releases_push_out_restores(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, a new snapshot pushed out older ones even if they had the only copy of some data.
pub(super) fn list_for_undo(state: &mut State, id: &str, stack: &str) -> Vec<String> {
    if has_no_releases(state) {
        let mut all = state.undo_snapshots(stack);
        spare_version_before_retries(&mut all);
        return surplus_ids(&all);
    }

    state.note_fresh_snapshot(id, stack);
    surplus_ids(&state.undo_snapshots_by_need(stack))
}

/// Before 0.4, the statuses of answers did not count for a release.
pub(super) fn ignores_answers(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, a snapshot during a release recorded the new version of every service.
pub(super) fn records_unproved_versions(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, `down -v` took no snapshot.
pub(super) fn has_no_snapshots_of_down(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, a restore of data alone made a release without the services that were down.
pub(super) fn data_restore_drops_down_services(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, a `run` had a snapshot only if it made a release.
pub(super) fn run_takes_no_snapshot(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.5, a release that was ready stayed so, whatever it answered later.
pub(super) fn keeps_first_verdict(state: &State) -> bool {
    state.predates(Level::V0_5)
}

/// Before 0.5, a release without a timeout waited indefinitely for a container that did not get ready.
pub(super) fn waits_without_limit(state: &State) -> bool {
    state.predates(Level::V0_5)
}

/// Before 0.5, the snapshot of the included folders that a `down -v` had left hid the snapshot of that `down -v` from `undo`.
pub(super) fn stops_at_left_folders(state: &State) -> bool {
    state.predates(Level::V0_5)
}

/// Before 0.5, the snapshot of a restore that had replaced nothing could push out one with data.
pub(super) fn counts_restores_without_data(state: &State) -> bool {
    state.predates(Level::V0_5)
}

/// Before 0.5, the age of its data did not decide how long a snapshot of `down -v` stayed.
pub(super) fn guesses_real_data(state: &State) -> bool {
    state.predates(Level::V0_5)
}
