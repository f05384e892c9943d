//! Snapshots, backups and volume replicas under former rules.

use crate::error::Refusal;
use crate::moment::Moment;
use crate::rules::Level;
use crate::state::{Folder, ScheduleHold, StackData, StackSnapshot, State};

/// Before 0.2, stacks had no snapshots, times to live or volume replicas.
pub(super) fn knows_no_snapshots(state: &State) -> bool {
    state.predates(Level::V0_2)
}

/// Before 0.3, every pulled snapshot was listed, also one without a name.
pub(super) fn lists_every_import(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, a pull neither recorded that its client was bound, nor replaced the same snapshot on a node that is down.
pub(super) fn import_snapshot(state: &mut State, moment: Moment, pulled: &StackSnapshot) -> Result<(), Refusal> {
    let nodes = state.filling(&pulled.id)?.nodes.clone();
    let pulled = without_unknown_fields(state, pulled);
    let snapshot = StackSnapshot { nodes, named: state.index, is_imported: true, has_bound_repo: false, ..pulled };
    state.list_snapshot(moment, snapshot, false)
}

/// Before 0.3, a stack copy could write to the folders of an original that is down.
pub(super) fn forgets_binds_at_down(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, `x-snapshots.include` had no effect.
pub(super) fn includes_no_folders(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.4, a failover did not wait for the containers that have a volume by `volumes_from`.
pub(super) fn overlooks_inherited_volumes(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.3, a person could not choose the replica from before a restore.
pub(super) fn offers_only_current_replicas(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, no volume could be pinned while a restore of it waited for a node that is down.
pub(super) fn lets_restores_block_failovers(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, the snapshot of a failover lacked the volumes that the former node had not reported.
pub(super) fn saves_only_reported_copies(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, the schedule of a stack also ran after its last service was removed.
pub(super) fn schedules_empty_stacks(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, the failed runs of a schedule were not counted.
pub(super) fn counts_no_failures(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, a schedule that a restore had brought back ran at once.
pub(super) fn runs_restored_schedules(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, a schedule began again after `down` and `up`.
pub(super) fn forgets_clock_at_down(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.4, a scheduled snapshot that ended after the `down` of its stack did not advance the clock.
pub(super) fn ignores_late_runs(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, a cluster of one node did not save an included folder that no container wrote to.
pub(super) fn cluster_saves_no_unwritten_folder(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, the writes that a failover had lost were no problem: only the volume's record had them.
pub(super) fn reports_no_lost_writes(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, a restore from another cluster held only the schedule of backups.
pub(super) fn holds_only_backups(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, a restore held only a stack with a schedule, and held it wholly only if it sent backups from another cluster.
pub(super) fn hold_of_schedule(data: &StackData, is_elsewhere: bool) -> Option<ScheduleHold> {
    let sends = data.scheduled()?.repo.is_some();
    Some(if is_elsewhere && sends { ScheduleHold::Everything } else { ScheduleHold::Removals })
}

/// Before 0.4, `--force` replaced the snapshots of a stack's original and of its copies, too.
pub(super) fn replaces_any_snapshot(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, the snapshot of a restore was listed only when all its nodes had answered.
pub(super) fn lists_only_whole_snapshots(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, only the folders of `x-snapshots.include` had homes.
pub(super) fn has_no_folder_records(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, the reason of a task that waited for an included folder ended with these words.
pub(super) const WAY_FROM_INCLUDED_FOLDER: &str =
    "an `orch up` without it in `x-snapshots.include` lets the service move";

/// Before 0.4, a snapshot had only the names of mounted images and of those of `pre_start` steps.
pub(super) fn knows_further_images_by_name(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.5, no node saw the writes of containers. Every folder counted as written, and one that had files before as source code.
pub(super) fn sees_no_writes(state: &State) -> bool {
    state.predates(Level::V0_5)
}

/// Before 0.5, a checkout could replace a folder that had files before its first writer.
pub(super) fn was_filled_by_person(state: &State, folder: &Folder) -> bool {
    sees_no_writes(state) && folder.had_files == Some(true)
}

/// Before 0.5, a snapshot did not say whose `pre_start` steps its data had seen, and a restore left them as they were.
pub(super) fn ignores_steps(state: &State) -> bool {
    state.predates(Level::V0_5)
}

/// Before 0.5, snapshots had neither host names nor prepared services, so a pull drops those that a newer version has written into the backup.
pub(super) fn without_unknown_fields(state: &State, pulled: &StackSnapshot) -> StackSnapshot {
    let mut known = pulled.clone();
    if state.predates(Level::V0_5) {
        let content = std::sync::Arc::make_mut(&mut known.content);
        content.host_names.clear();
        content.prepared_services.clear();
        known.kept_until = None;
        known.repos.clear();
        known.is_of_erased_stack = false;
    }
    known
}

/// Before 0.5, no snapshot had the data that a stack had yet to take over.
pub(super) fn saves_no_adopted_data(state: &State) -> bool {
    state.predates(Level::V0_5)
}

/// Before 0.5, nodes deleted removed volumes at once.
pub(super) fn has_no_trash(state: &State) -> bool {
    state.predates(Level::V0_5)
}

/// Before 0.5, `snapshot create` refused a stack that was down.
pub(super) fn takes_no_snapshot_after_down(state: &State) -> bool {
    state.predates(Level::V0_5)
}

/// Before 0.5, the version in a snapshot lacked the volumes that had been removed.
pub(super) fn leaves_removed_volumes_undefined(state: &State) -> bool {
    state.predates(Level::V0_5)
}

/// Before 0.5, a manager took every secret in a request for one that its client had sent, and may read.
pub(super) fn needs_secrets_of_policy(state: &State) -> bool {
    state.predates(Level::V0_5)
}

/// Before 0.5, a stack knew only the files of its last `up`, and forgot its folders at `down -v`.
pub(super) fn records_no_places(state: &State) -> bool {
    state.predates(Level::V0_5)
}

/// A time that a wrong clock had stored held its schedule back until it came.
pub(super) fn trusts_future_times(state: &State) -> bool {
    state.predates(Level::V0_5)
}
