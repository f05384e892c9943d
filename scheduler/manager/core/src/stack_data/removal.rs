//! The removals of volumes as steps for `undo`.
//!
//! The nodes keep a removed volume in their trash, whatever has removed it. The state remembers only what belongs to that data: the version
//! of the stack, and where each volume was. To take a removal back is a restore whose files come from the trash.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use orch_spec::id::NodeId;

use super::legacy;
use super::saved_removal::Taken;
use crate::admission::bound::Bound;
use crate::error::{DataFault, Refusal};
use crate::log::command::Command;
use crate::moment::Moment;
use crate::plan::Records;
use crate::state::{
    Initiator, LastCopy, NodeState, Removal, SnapshotPart, Stack, StackSnapshot, State, Task, VolumeReplica,
};

/// No trash keeps a volume longer, milliseconds. The record has the stack's secrets, and goes then.
const KEPT_MS: u64 = 7 * 24 * 3_600_000;
/// Stacks that keep their last removal. Jobs of CI may use a new name each time.
const KEPT_REMOVALS: usize = 100;

impl StackSnapshot {
    /// Whether its files are those of removed volumes.
    pub fn is_of_removed_volumes(&self) -> bool {
        self.name.is_empty() && self.parts.iter().any(|part| part.removed.is_some())
    }
}

/// Recording.
impl State {
    /// Records the volumes that a plan takes from its stack. The plan is not in the state yet.
    pub(crate) fn note_removal_by_plan(&mut self, moment: Moment, command: &Command, records: &Records) {
        let Some(planned) = &records.stack else { return };
        let was_removing = self.stacks.get(&planned.name).and_then(|stack| stack.removing);
        let takes_all = planned.removing.is_some_and(|removing| removing.volumes)
            && !was_removing.is_some_and(|removing| removing.volumes);

        let renews = matches!(command, Command::ApplyStack(up) if up.options.renew_anonymous_volumes);
        let mut taken = self.taken_anonymous_volumes(&planned.name, records, renews);
        taken.volumes.extend(records.removed_volumes.iter().cloned());
        if takes_all {
            let own = self.volumes.values().filter(|volume| volume.stack == planned.name);
            let free = own.filter(|volume| self.foreign_holders(volume).is_empty());
            taken.volumes.extend(free.map(|volume| volume.name.clone()));
        }

        self.note_removed_data(&planned.name, &taken.volumes);
        let is_protected = self.protected_stack(command).is_some() && !self.copies_before_down(&planned.name);
        if is_protected && self.list_snapshot_of_removal(moment, &planned.name, &taken) {
            self.removals.remove(&planned.name);
        } else {
            self.note_removal_of(moment, &planned.name, &taken.volumes, planned.removing.is_some());
        }
        self.keep_replicas_of_lost(moment, &taken.volumes);
    }

    /// `renews`: the plan is that of an `up -V`.
    fn taken_anonymous_volumes(&self, stack: &str, records: &Records, renews: bool) -> Taken {
        let mut taken = Taken::default();
        taken.volumes.extend(records.removed_anonymous_volumes.iter().map(|(_, name)| name.clone()));

        let is_staying_heir =
            |task: &Task| self.inherits_volumes(task) && !records.tasks.get(&task.id).unwrap_or(task).is_retiring();
        for task in records.tasks.values().filter(|task| !task.one_off) {
            let giving_up = match self.tasks.get(&task.id) {
                Some(present) if task.removes_volumes() && !present.removes_volumes() => Some(present),
                None if renews && task.has_new_volumes() => {
                    self.slot_tasks(stack, &task.service, task.slot).rfind(|other| other.is_replica())
                }
                _ => continue,
            };

            let Some(owner) = giving_up else {
                // The slot has no container, as after a `down`.
                let left = self.anonymous_volumes(stack);
                let of_slot = left.filter(|(.., volume)| volume.service == task.service && volume.slot == task.slot);
                taken.volumes.extend(of_slot.map(|(_, name, _)| name.clone()));
                continue;
            };
            let names = owner.status.anonymous_volumes.iter().map(|path| owner.anonymous_volume(path));
            if self.stack_tasks(stack).any(|other| other.node == owner.node && is_staying_heir(other)) {
                taken.inherited.extend(names.clone());
            }
            taken.volumes.extend(names);
        }

        // A rolling update makes its tasks after the plan.
        for (name, service) in records.stack.iter().flat_map(|planned| &planned.services).filter(|_| renews) {
            let is_new = service.rollout.as_ref().is_some_and(|rollout| rollout.begun == self.index);
            if !is_new || service.renewing_generation != service.generation {
                continue;
            }
            for task in self.service_tasks(stack, name).filter(|task| task.is_replica()) {
                taken.volumes.extend(task.status.anonymous_volumes.iter().map(|path| task.anonymous_volume(path)));
            }
        }
        taken
    }

    /// Records a named volume that is about to be removed by itself.
    pub(crate) fn note_removal_of_volume(&mut self, moment: Moment, name: &str) {
        let Some(stack) = self.volumes.get(name).map(|volume| volume.stack.clone()) else { return };
        let taken = Taken { volumes: BTreeSet::from([name.to_owned()]), ..Taken::default() };
        self.note_removed_data(&stack, &taken.volumes);
        if !self.continue_series_of_removals(moment, &stack, &taken) {
            self.note_removal_of(moment, &stack, &taken.volumes, false);
        }
        self.keep_replicas_of_lost(moment, &taken.volumes);
    }

    /// Records that a node is about to leave the cluster, and will never hand the volumes that wait for it to its trash.
    pub(crate) fn note_unfinished_removals(&mut self, moment: Moment, node: &NodeId) {
        let mut unfinished = Vec::new();
        for volume in self.volumes.values().filter(|volume| volume.pinned.as_ref() == Some(node)) {
            let stack_removal = self.stacks.get(&volume.stack).and_then(|stack| stack.removing);
            if volume.removing || stack_removal.is_some_and(|removing| removing.volumes) {
                unfinished.push(volume.name.clone());
            }
        }

        for name in unfinished {
            self.keep_replica(moment, &name);
        }
    }

    /// Keeps the replicas of those of these volumes whose data is not on their node. A node that is down may still return with it.
    fn keep_replicas_of_lost(&mut self, moment: Moment, names: &BTreeSet<String>) {
        for name in names {
            let Some(volume) = self.volumes.get(name).filter(|volume| volume.replica.is_some()) else { continue };
            let may_return = volume.pinned.as_ref().is_some_and(|node| self.node_state(node) == NodeState::Down);
            if !may_return && self.volume_problem(volume).is_some() {
                self.keep_replica(moment, name);
            }
        }
    }

    /// Sends the replica of a removed volume to the trash in place of the volume.
    fn keep_replica(&mut self, moment: Moment, name: &str) {
        if legacy::has_no_trash(self) {
            return;
        }
        let Some(volume) = self.volumes.get(name) else { return };
        let Some(VolumeReplica { id, node, .. }) = volume.replica.clone() else { return };

        let stack = volume.stack.clone();
        let age_ms = self.age_of_data(volume.created_at, moment.now_ms);
        if let Some(replica) = self.snapshots.get_mut(&id) {
            replica.last_copies.insert(name.to_owned(), LastCopy { node: node.clone(), age_ms });
        }

        let hostname = self.hostname(&node).to_owned();
        let parts = self.removals.get_mut(&stack).into_iter().flat_map(|removal| &mut removal.before.parts);
        for part in parts.filter(|part| part.name == name) {
            part.node = node.clone();
            part.hostname.clone_from(&hostname);
        }
    }

    /// Records an anonymous volume that its node has removed, as by a prune. It still has its record.
    pub(crate) fn note_removal_on_node(&mut self, moment: Moment, node: &NodeId, name: &str) {
        let record = self.nodes.get(node).and_then(|node| node.anonymous_volumes.get(name));
        let Some(stack) = record.filter(|volume| !volume.removing).map(|volume| volume.stack.clone()) else { return };
        self.note_removal_of(moment, &stack, &BTreeSet::from([name.to_owned()]), false);
    }

    fn note_removal_of(&mut self, moment: Moment, name: &str, volumes: &BTreeSet<String>, ends_stack: bool) {
        if legacy::has_no_trash(self) || volumes.is_empty() {
            return;
        }
        let Some(mut before) = self.stack_with_volumes(name, moment.now_ms) else { return };

        let present: BTreeSet<String> = before.parts.iter().map(|part| part.key.clone()).collect();
        before.parts.retain(|part| volumes.contains(&part.name));
        if before.parts.is_empty() {
            return;
        }

        // The data of `ci` was meant to go. It must not hide the removal of the stack that has had the name before.
        let is_disposable = self.stacks.get(name).is_some_and(|stack| stack.data.expires_at.is_some());
        if is_disposable && self.removals.get(name).is_some_and(|earlier| !earlier.is_disposable) {
            return;
        }

        // The snapshot that the command has taken has all the data, and is the step for `undo`.
        if self.has_fresh_copy(name) {
            self.removals.remove(name);
            return;
        }

        let ends_stack = ends_stack || self.is_stack_down(name);
        let stack_age = self.age_of_stack(name, moment.now_ms);
        let mut removal = Removal { before, ends_stack, is_disposable, stack_age, time: self.time };

        // Removals in a row are one step, as those of a prune. The first one has seen the whole stack.
        if let Some(earlier) = self.removals.get(name)
            && self.releases_since(name, earlier) == 0
            && earlier.before.parts.iter().all(|part| !present.contains(&part.key))
        {
            removal.before.parts.extend_from_slice(&earlier.before.parts);
            removal.before.content = earlier.before.content.clone();
            removal.before.created_at = earlier.before.created_at;
        }

        removal.before.id = format!("removal-{}-{name}", self.index);
        self.removals.remove(name);
        self.make_room_for_removal();
        self.removals.insert(name.to_owned(), removal);
    }

    /// The milliseconds since a stack has last begun on empty volumes, as far as its releases tell.
    pub(super) fn age_of_stack(&self, name: &str, now_ms: u64) -> u64 {
        let last_removal = self.undo_snapshots(name).into_iter().rfind(|snapshot| snapshot.is_of_down());
        let whole_removal = last_removal.filter(|snapshot| snapshot.unremoved.as_ref().is_some_and(BTreeSet::is_empty));
        let since = whole_removal.map_or(0, |snapshot| snapshot.named);

        let mut releases = self.releases.get(name).into_iter().flat_map(|releases| &releases.kept);
        releases.find(|release| release.index > since).map_or(0, |release| self.age_of_data(release.created_at, now_ms))
    }

    /// The milliseconds by which the stay of removed data is chosen. Data of a wrong clock counts as old, and stays longest.
    pub(super) fn age_of_data(&self, created_at: u64, now_ms: u64) -> u64 {
        if legacy::trusts_future_times(self) {
            return now_ms.saturating_sub(created_at);
        }

        orch_spec::StoredTime::of(created_at).age_ms(now_ms).unwrap_or(KEPT_MS)
    }

    /// Forgets the removal of the stack with the shortest life: the trash has kept its volumes for the shortest time.
    fn make_room_for_removal(&mut self) {
        if self.removals.len() < KEPT_REMOVALS {
            return;
        }

        let by_worth =
            self.removals.iter().max_by_key(|(_, removal)| Reverse((removal.stack_age, removal.before.named)));
        if let Some(name) = by_worth.map(|(name, _)| name.clone()) {
            self.removals.remove(&name);
        }
    }

    /// Forgets the removals whose volumes no trash has any more.
    pub(crate) fn forget_old_removals(&mut self) {
        let now = self.time;
        self.removals.retain(|_, removal| now.saturating_sub(removal.time) < KEPT_MS);
    }
}

/// Questions.
impl State {
    /// A stack with all its volumes, as a snapshot without a name. One that is down has its last version.
    pub fn stack_with_volumes(&self, name: &str, now_ms: u64) -> Option<StackSnapshot> {
        if name.is_empty() {
            return None;
        }
        let down = self.stack_before_down(name);
        let stack = down.as_ref().or(self.stacks.get(name))?;

        // The trash also has the volumes that snapshots leave out.
        let mut with_all = Stack::clone(stack);
        with_all.data.excluded.clear();
        let mut parts = self.parts_of(&with_all);
        parts.retain(|part: &SnapshotPart| !part.is_folder());

        Some(StackSnapshot { parts, ..self.snapshot_of(Some(stack), name, None, now_ms) })
    }

    /// The last removal of a stack's volumes, if it is the next step of `undo`. The first `up` after a `down -v` does not hide it.
    pub fn removal_to_undo(&self, stack: &str) -> Option<&Removal> {
        let removal = self.removals.get(stack)?;
        let has_later_release = self.releases_since(stack, removal) > usize::from(removal.ends_stack);
        let has_later_snapshot =
            self.undo_snapshots(stack).last().is_some_and(|snapshot| snapshot.named > removal.before.named);
        if has_later_release || has_later_snapshot { None } else { Some(removal) }
    }

    /// After a second `down -v`, the last snapshot has only the data of a new database. This is the first of the week before it.
    pub fn earlier_removal(&self, stack: &str, last: &StackSnapshot) -> Option<&StackSnapshot> {
        if !last.is_of_down() {
            return None;
        }

        let mut earlier = self.undo_snapshots(stack).into_iter().filter(|snapshot| snapshot.named < last.named);
        earlier.find(|snapshot| snapshot.is_of_down() && last.created_at.saturating_sub(snapshot.created_at) < KEPT_MS)
    }

    fn releases_since(&self, stack: &str, removal: &Removal) -> usize {
        let kept = self.releases.get(stack).into_iter().flat_map(|releases| &releases.kept);
        kept.filter(|release| release.index > removal.before.named).count()
    }

    /// The time before which removed data is not a client's, milliseconds since the epoch. The name of her stack may have had another owner.
    ///
    /// # Errors
    /// When the client was revoked.
    pub fn owns_removed_data_since(&self, initiator: Option<&Initiator>) -> Result<u64, Refusal> {
        let Some(bound) = self.bound(initiator)? else { return Ok(0) };
        Ok(self.owner_since(&bound))
    }

    fn owner_since(&self, bound: &Bound) -> u64 {
        self.security.clients.get(&bound.client).map_or(u64::MAX, |grant| grant.created_at)
    }

    /// Refuses a client the snapshot of a removal from before her time, as the trash does, and all those of an erased stack.
    pub(crate) fn check_owns_snapshot(&self, bound: &Bound, snapshot: &StackSnapshot) -> Result<(), Refusal> {
        let is_earlier_removal =
            snapshot.is_of_down() && !snapshot.is_imported && snapshot.created_at < self.owner_since(bound);
        if is_earlier_removal || snapshot.is_of_erased_stack {
            return Err(DataFault::FormerOwner { name: snapshot.name.clone() }.into());
        }
        Ok(())
    }

    /// The same for whatever else reads a snapshot.
    ///
    /// # Errors
    /// Also when the client was revoked.
    pub fn check_may_read(&self, initiator: Option<&Initiator>, snapshot: &StackSnapshot) -> Result<(), Refusal> {
        self.bound(initiator)?.map_or(Ok(()), |bound| self.check_owns_snapshot(&bound, snapshot))
    }
}
