//! A removal of volumes whose files go into a listed snapshot, in place of the trash.
//!
//! A snapshot has all of a stack's data, so the leader first copies the stores that stay. The entry of the removal adds the others as
//! awaited parts. Each of them holds its volume, so the node that removes it moves it there. The leader then asks what has arrived.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use orch_spec::snapshot::Cause;
use orch_spec::stay_of_removed;

use crate::error::Refusal;
use crate::log::command::Naming;
use crate::moment::Moment;
use crate::state::{SkipReason, SnapshotPart, Stack, StackSnapshot, State, Task};

/// Removals within this time of the first share its snapshot, and so are one step for `undo`, milliseconds.
const SERIES_MS: u64 = 3_600_000;

/// The names of the volumes that a command takes from a stack.
#[derive(Default)]
pub(super) struct Taken {
    pub(super) volumes: BTreeSet<String>,
    /// Those of them that stay on their node if a container has them by `volumes_from`.
    pub(super) inherited: BTreeSet<String>,
}

impl StackSnapshot {
    /// Whether a removal has moved its volumes into it. Earlier versions have made copies, and so does this one of the stores that stay.
    pub(crate) fn has_moved_volumes(&self) -> bool {
        self.kept_until.is_some()
    }

    /// Notes a store that its removal has left in place.
    pub(super) fn note_unremoved(&mut self, part: &SnapshotPart, has_copy: bool) {
        self.unremoved.get_or_insert_default().insert(part.key.clone());
        if !has_copy {
            Arc::make_mut(&mut self.content).skipped.insert(part.place(), SkipReason::Unreachable);
        }
    }

    /// The volume takes the place of a copy that it has.
    fn await_volume(&mut self, part: SnapshotPart) {
        self.parts.retain(|copy| copy.key != part.key);
        self.unremoved.get_or_insert_default().remove(&part.key);
        Arc::make_mut(&mut self.content).skipped.remove(&part.place());
        self.nodes.insert(part.node.clone());
        self.awaited.push(part);
    }

    fn has_part(&self, key: &str) -> bool {
        self.parts.iter().any(|part| part.key == key)
    }

    /// Whether its removal has taken the store with this key.
    fn has_taken(&self, key: &str) -> bool {
        let is_moved = self.has_part(key) && self.unremoved.as_ref().is_some_and(|keys| !keys.contains(key));
        is_moved || self.awaited.iter().any(|part| part.key == key)
    }
}

impl State {
    /// Lists the snapshot of a stack that is about to lose these volumes. Returns whether a snapshot can have any of them.
    pub(super) fn list_snapshot_of_removal(&mut self, moment: Moment, stack: &str, taken: &Taken) -> bool {
        let down = self.stack_before_down(stack);
        let Some(record) = down.as_ref().or(self.stacks.get(stack)) else { return false };

        let mut stores = self.parts_of(record);
        stores.retain(|part| self.nodes.contains_key(&part.node) && self.is_part_in_place(part));
        if !stores.iter().any(|part| taken.volumes.contains(&part.name)) {
            return false;
        }

        let series = self.series_of_removals(stack, &stores, moment.now_ms);
        let is_series = series.is_some();
        let mut snapshot = match series.or(self.copy_of_unremoved(stack)) {
            Some(begun) => begun.clone(),
            None => self.new_snapshot_of_removal(moment, record),
        };
        if !is_series && let Some(with_all) = self.stack_with_volumes(stack, moment.now_ms) {
            // A stack that is down has no task that shows what has completed.
            let content = Arc::make_mut(&mut snapshot.content);
            content.completed_services.extend(with_all.content.completed_services.iter().cloned());
        }

        let (leaving, staying): (Vec<_>, Vec<_>) = stores
            .into_iter()
            .partition(|part| taken.volumes.contains(&part.name) && !taken.inherited.contains(&part.name));
        let stay_ms = self.stay_of_parts(stack, &leaving, moment.now_ms);
        snapshot.kept_until = snapshot.kept_until.max(Some(moment.now_ms.saturating_add(stay_ms)));
        snapshot.named = self.index;
        for part in &staying {
            snapshot.note_unremoved(part, snapshot.has_part(&part.key));
        }
        for part in leaving {
            snapshot.await_volume(part);
        }

        let id = snapshot.id.clone();
        if !self.snapshots.contains_key(&id) {
            return self.list_snapshot(moment, snapshot, false).is_ok();
        }
        self.snapshots.insert(id.clone(), snapshot);
        self.note_fresh_snapshot(&id, stack);

        // Its copies are as old as the first removal, so the next release needs a snapshot of its own.
        if is_series
            && !staying.is_empty()
            && let Some(releases) = self.releases.get_mut(stack)
        {
            releases.fresh_snapshot = None;
        }
        true
    }

    /// Adds a volume that is removed by itself to the snapshot of the removals just before. Returns whether there is one.
    pub(super) fn continue_series_of_removals(&mut self, moment: Moment, stack: &str, taken: &Taken) -> bool {
        let present = self.stack_with_volumes(stack, moment.now_ms).map(|snapshot| snapshot.parts).unwrap_or_default();
        self.series_of_removals(stack, &present, moment.now_ms).is_some()
            && !self.copies_before_down(stack)
            && self.list_snapshot_of_removal(moment, stack, taken)
    }

    fn new_snapshot_of_removal(&self, moment: Moment, stack: &Stack) -> StackSnapshot {
        StackSnapshot {
            id: format!("{:016x}", moment.nonce ^ self.index),
            name: self.name_for_removal(&stack.name, moment.now_ms),
            unremoved: Some(BTreeSet::new()),
            ..self.snapshot_of(Some(stack), &stack.name, Some(Cause::Up), moment.now_ms)
        }
    }

    /// The snapshot that the leader has just filled for a removal.
    fn copy_of_unremoved(&self, stack: &str) -> Option<&StackSnapshot> {
        let fresh = self.snapshots.get(&self.fresh_snapshot_of_down(stack)?)?;
        (!fresh.has_moved_volumes() && fresh.unremoved.is_some()).then_some(fresh)
    }

    /// The snapshot of a stack's last removal, if nothing has followed that. `present`: the stores that the stack has now.
    fn series_of_removals(&self, stack: &str, present: &[SnapshotPart], now_ms: u64) -> Option<&StackSnapshot> {
        let last = self.undo_snapshots(stack).pop().filter(|snapshot| snapshot.has_moved_volumes())?;
        let mut releases = self.releases.get(stack).into_iter().flat_map(|releases| &releases.kept);

        let is_over = orch_spec::StoredTime::of(last.created_at).age_ms(now_ms).is_none_or(|age| age > SERIES_MS)
            || releases.any(|release| release.index > last.named)
            || present.iter().any(|part| last.has_taken(&part.key));
        if is_over { None } else { Some(last) }
    }

    /// How long the trash would keep these volumes, milliseconds.
    fn stay_of_parts(&self, stack: &str, parts: &[SnapshotPart], now_ms: u64) -> u64 {
        let created = parts.iter().filter_map(|part| self.volumes.get(&part.name)).map(|volume| volume.created_at);
        let oldest_ms = created.map(|at| self.age_of_data(at, now_ms)).max().unwrap_or(0);
        let age = Duration::from_millis(oldest_ms.max(self.age_of_stack(stack, now_ms)));
        u64::try_from(stay_of_removed(age).as_millis()).unwrap_or(u64::MAX)
    }

    /// What the leader copies before the removal that leads to the state `next`; `None` = nothing.
    ///
    /// # Errors
    /// When a node with a volume is down. If it never returned, the snapshot would lack that volume, and its replica would be gone.
    pub fn copy_before_removal(&self, next: &Self, now_ms: u64) -> Result<Option<Naming>, Refusal> {
        let mut of_removals = next.snapshots.values().filter(|snapshot| snapshot.has_moved_volumes());
        let Some(listed) = of_removals.find(|snapshot| self.snapshots.get(&snapshot.id) != Some(snapshot)) else {
            return Ok(None);
        };
        for part in &listed.awaited {
            self.check_reachable(part)?;
        }

        let is_series = self.snapshots.get(&listed.id).is_some_and(|begun| begun.has_moved_volumes());
        if is_series || listed.unremoved.as_ref().is_none_or(BTreeSet::is_empty) {
            return Ok(None);
        }
        let name = Some(self.name_for_removal(&listed.stack, now_ms));
        Ok(Some(Naming { name, cause: Cause::Up, force: false, unremoved: listed.unremoved.clone() }))
    }

    /// Whether the snapshot of a removal lacks a store that its stack still has, as after a copy that has failed.
    pub(crate) fn lacks_present_store(&self, snapshot: &StackSnapshot) -> bool {
        if snapshot.unremoved.is_none() {
            return false;
        }

        let down = self.stack_before_down(&snapshot.stack);
        let Some(stack) = down.as_ref().or(self.stacks.get(&snapshot.stack)) else { return false };
        self.parts_of(stack).iter().any(|part| !snapshot.has_part(&part.key))
    }

    /// Whether a node may still move a volume of a stack into its snapshot. The last container that has the volume does that.
    pub(super) fn may_yet_arrive(&self, stack: &str, part: &SnapshotPart) -> bool {
        let is_leaving_heir =
            |task: &Task| task.is_retiring() && task.node.as_ref() == Some(&part.node) && self.inherits_volumes(task);
        self.is_being_removed(part) || part.anonymous().is_some() && self.stack_tasks(stack).any(is_leaving_heir)
    }

    pub(super) fn inherits_volumes(&self, task: &Task) -> bool {
        !self.revision(task.revision).spec.volumes_from.is_empty()
    }

    /// Whether the volume of a part has its data, and no earlier command has taken it.
    fn is_part_in_place(&self, part: &SnapshotPart) -> bool {
        if self.is_being_removed(part) {
            return false;
        }

        // The node may return with its data.
        self.is_known_as_down(&part.node)
            || self.volumes.get(&part.name).is_none_or(|volume| self.volume_problem(volume).is_none())
    }

    /// Whether a node has yet to report the removal of a part's volume.
    fn is_being_removed(&self, part: &SnapshotPart) -> bool {
        let Some(node) = self.nodes.get(&part.node) else { return false };

        if let Some((_, _, path)) = part.anonymous() {
            let mut leaving = self.tasks.values().filter(|task| task.removes_volumes());
            return node.anonymous_volumes.get(&part.name).is_some_and(|volume| volume.removing)
                || leaving
                    .any(|task| task.node.as_ref() == Some(&part.node) && task.anonymous_volume(path) == part.name);
        }

        let Some(volume) = self.volumes.get(&part.name).filter(|volume| volume.error.is_empty()) else { return false };
        if volume.removing {
            return volume.nodes.contains(&part.node);
        }
        self.stacks.get(&volume.stack).and_then(|stack| stack.removing).is_some_and(|removing| removing.volumes)
    }

    /// Whether a node that is up has yet to hand a volume to the snapshot of a stack's removal.
    pub fn is_saving_removal(&self, stack: &str) -> bool {
        let of_removals = self.snapshots.values().filter(|snapshot| snapshot.is_of_down() && snapshot.stack == stack);
        of_removals.flat_map(|snapshot| &snapshot.awaited).any(|part| !self.is_known_as_down(&part.node))
    }

    /// The snapshot that the entry with this index has listed for its removal.
    pub fn snapshot_of_removal(&self, index: u64) -> Option<&StackSnapshot> {
        self.snapshots.values().find(|snapshot| snapshot.has_moved_volumes() && snapshot.named == index)
    }
}
