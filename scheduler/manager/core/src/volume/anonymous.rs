//! The records of the anonymous volumes that containers of stacks have left on their nodes.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use orch_assignment::NodeFacts;
use orch_spec::Holder;
use orch_spec::id::{NodeId, TaskId};

use super::{legacy, service_of};
use crate::consequence::Consequence;
use crate::state::{AnonymousVolume, Departure, Exchange, HandOver, ServiceRef, State, Task};

impl State {
    /// The anonymous volumes that containers of a stack have left on the nodes, with their names.
    pub(crate) fn anonymous_volumes<'s>(
        &'s self,
        stack: &'s str,
    ) -> impl Iterator<Item = (&'s NodeId, &'s String, &'s AnonymousVolume)> {
        self.nodes.iter().flat_map(move |(id, node)| {
            let of_stack = node.anonymous_volumes.iter().filter(move |(_, volume)| volume.stack == stack);
            of_stack.map(move |(name, volume)| (id, name, volume))
        })
    }

    /// By slot of a service, the node on which its anonymous volumes were used last.
    pub(crate) fn slot_homes<'s>(&'s self, stack: &'s str, service: &str) -> BTreeMap<u32, &'s NodeId> {
        let all = self.anonymous_volumes(stack);
        let mut kept: Vec<_> = all.filter(|(.., volume)| volume.service == service && !volume.removing).collect();
        kept.sort_by_key(|(.., volume)| volume.left_at);
        let mut homes: BTreeMap<_, _> = kept.into_iter().map(|(node, _, volume)| (volume.slot, node)).collect();
        if legacy::ignores_anonymous_volumes(self) {
            return homes;
        }

        // A volume gets its record only when its container is gone.
        for task in self.service_tasks(stack, service) {
            let leaves_none =
                task.removes_volumes() || task.is_passed_over() || task.status.anonymous_volumes.is_empty();
            if task.one_off || leaves_none {
                continue;
            }
            if let Some(node) = &task.node {
                homes.insert(task.slot, node);
            }
        }
        homes
    }

    /// The old task of a slot that still serves, because this one was started beside it and is not ready.
    pub(crate) fn serving_predecessor(&self, task: &Task) -> Option<&Task> {
        if task.one_off || task.is_ready() || legacy::ignores_anonymous_volumes(self) {
            return None;
        }

        let mut older =
            self.slot_tasks(&task.stack, &task.service, task.slot).filter(|other| other.sequence < task.sequence);
        older.find(|old| {
            old.hand_over() == Some(HandOver::Ready) && old.departure() != Departure::Lost && old.has_process()
        })
    }

    /// Whether a task that is removed without a replacement has anonymous volumes other than its slot's. They then take the place of those.
    pub(crate) fn bequeaths_volumes(&self, task: &Task) -> bool {
        let mut slot = self.slot_tasks(&task.stack, &task.service, task.slot).filter(|other| !other.is_passed_over());
        !task.one_off
            && !task.is_passed_over()
            && task.anonymous_volumes_owner().is_some()
            && slot.all(|other| !other.is_replica() && other.sequence <= task.sequence)
    }

    /// The records of a node's anonymous volumes. Only a node that reports when one is gone has them.
    fn volume_records(&mut self, node: &NodeId) -> Option<&mut BTreeMap<String, AnonymousVolume>> {
        if legacy::ignores_anonymous_volumes(self) {
            return None;
        }
        let node = self.nodes.get_mut(node).filter(|node| node.has_ability(NodeFacts::ANONYMOUS_VOLUMES))?;
        Some(&mut node.anonymous_volumes)
    }

    fn new_volume_record(&self, service: ServiceRef<'_>, slot: u32, path: &str) -> AnonymousVolume {
        AnonymousVolume {
            stack: service.stack.to_owned(),
            service: service.name.to_owned(),
            slot,
            path: path.to_owned(),
            left_at: self.index,
            removing: false,
        }
    }

    /// Records the anonymous volumes of a task whose container its node has removed.
    pub(crate) fn record_anonymous_volumes(&mut self, id: &TaskId, paths: &[String]) {
        let Some(task) = self.tasks.get(id).filter(|task| !task.one_off) else { return };
        let is_kept = !task.removes_volumes();
        let is_bequeathed = is_kept && self.bequeaths_volumes(task);

        let mut left = Vec::new();
        for path in paths {
            let record = self.new_volume_record(service_of(task), task.slot, path);
            let name = if is_bequeathed { record.name_of_slot() } else { task.anonymous_volume(path) };
            left.push((name, record));
        }

        let Some(records) = task.node.clone().and_then(|node| self.volume_records(&node)) else { return };
        for (name, record) in left {
            if is_kept {
                records.insert(name, record);
            } else {
                records.remove(&name);
            }
        }
    }

    /// Records the anonymous volumes of a task that goes without a report of its node, which may be down. That node will remove the
    /// container and keep its volumes. Returns whether there are any.
    pub(crate) fn record_unreported_volumes(&mut self, id: &TaskId) -> bool {
        let Some(task) = self.tasks.get(id).filter(|task| !task.one_off) else { return false };

        let mut left = Vec::new();
        for path in &task.status.anonymous_volumes {
            let mut record = self.new_volume_record(service_of(task), task.slot, path);
            record.removing = task.removes_volumes() && !self.has_replica_for(&record);
            left.push((task.anonymous_volume(path), record));
        }
        if left.is_empty() {
            return false;
        }
        let Some(records) = task.node.clone().and_then(|node| self.volume_records(&node)) else { return false };
        records.extend(left);
        true
    }

    /// Makes it a problem if the new container of a slot has its anonymous volume at another path than the last one had. Only the node
    /// knows which volumes an image declares.
    pub(crate) fn note_moved_image_volumes(&mut self, id: &TaskId) {
        let Some(task) = self.tasks.get(id).filter(|task| task.is_replica()) else { return };
        if legacy::ignores_volumes_of_images(self) || task.status.anonymous_volumes.is_empty() {
            return;
        }

        let (former, present) = (self.former_anonymous_paths(task), &task.status.anonymous_volumes);
        let mounts = &self.revision(task.revision).spec.volumes;
        let is_of_image = |path: &&String| mounts.iter().all(|mount| mount.target.trim_end_matches('/') != *path);
        let Some(new) = present.iter().filter(is_of_image).find(|path| !former.contains(path)) else { return };
        let Some(&path) = former.iter().find(|path| is_of_image(path) && !present.contains(path)) else { return };

        let service = task.service.clone();
        let way_back = Consequence::MovedImageVolume { service: service.clone(), path: new.clone(), new: path.clone() };
        if self.unconfirmed.get(&task.stack).into_iter().flatten().all(|known| known.consequence != way_back) {
            let consequence = Consequence::MovedImageVolume { service, path: path.clone(), new: new.clone() };
            self.await_confirmation(&task.stack.clone(), consequence, self.changed_at());
        }
    }

    /// The paths of the anonymous volumes that the last container of a task's slot had.
    fn former_anonymous_paths<'s>(&'s self, task: &'s Task) -> Vec<&'s String> {
        let slot = self.slot_tasks(&task.stack, &task.service, task.slot);
        let mut older = slot.filter(|other| other.sequence < task.sequence && other.was_started());
        if let Some(old) = older.rfind(|old| !old.status.anonymous_volumes.is_empty()) {
            return old.status.anonymous_volumes.iter().collect();
        }

        let records = self.anonymous_volumes(&task.stack).map(|(.., volume)| volume);
        let left: Vec<_> =
            records.filter(|it| it.service == task.service && it.slot == task.slot && !it.removing).collect();
        let last = left.iter().map(|volume| volume.left_at).max();
        left.into_iter().filter(|volume| Some(volume.left_at) == last).map(|volume| &volume.path).collect()
    }

    /// Records an anonymous volume that a restore has filled, and that has no container yet. A pending removal was meant for its former files.
    pub(crate) fn record_restored_volume(&mut self, stack: &str, exchange: &Exchange) {
        let Some((name, slot, path)) = exchange.anonymous() else { return };
        let record = self.new_volume_record(ServiceRef { stack, name }, slot, path);
        if let Some(records) = self.volume_records(&exchange.node) {
            records.insert(exchange.volume.clone(), record);
        }
    }

    fn has_replica_for(&self, volume: &AnonymousVolume) -> bool {
        self.slot_tasks(&volume.stack, &volume.service, volume.slot).any(Task::is_replica)
    }

    /// Marks the anonymous volumes that a plan of a stack removes. A new task ends an earlier removal in its slot that is still pending: its
    /// container may write to the volume. Returns whether anything has changed.
    pub(crate) fn mark_anonymous_volumes(&mut self, stack: &str, removed: &BTreeSet<(NodeId, String)>) -> bool {
        let mut changed = Vec::new();
        for (node, name, volume) in self.anonymous_volumes(stack) {
            let key = (node.clone(), name.clone());
            let removing = removed.contains(&key) || volume.removing && !self.has_replica_for(volume);
            if removing != volume.removing {
                changed.push((key, removing));
            }
        }

        for ((node, name), removing) in &changed {
            if let Some(volume) = self.nodes.get_mut(node).and_then(|node| node.anonymous_volumes.get_mut(name)) {
                volume.removing = *removing;
            }
        }
        !changed.is_empty()
    }

    /// The anonymous volumes that a node is to remove now.
    pub(crate) fn unwanted_anonymous_volumes<'s>(&'s self, node: &'s NodeId) -> impl Iterator<Item = &'s String> {
        let on_node = self.nodes.get(node).into_iter().flat_map(|node| &node.anonymous_volumes);
        let removing = on_node.filter(|(_, volume)| volume.removing);
        let free = removing
            .filter(|(_, volume)| self.slot_tasks(&volume.stack, &volume.service, volume.slot).next().is_none());

        let held = LazyCell::new(move || self.held_volumes(node, &[]));
        free.map(|(name, _)| name).filter(move |name| matches!(held.get(*name), None | Some(Holder::Removal { .. })))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::Node;

    #[test]
    fn restore_ends_the_pending_removal_of_an_anonymous_volume() {
        let (mut state, mut node, id) = (State::default(), Node::default(), NodeId::from("n"));
        state.members.rules = crate::rules::Level::V0_3.number();
        node.facts.labels.insert(NodeFacts::ABILITIES.to_owned(), NodeFacts::ANONYMOUS_VOLUMES.to_owned());
        let service = ServiceRef { stack: "shop", name: "db" };
        let record = AnonymousVolume { removing: true, ..state.new_volume_record(service, 1, "/data") };
        let volume = record.name_of_slot();
        node.anonymous_volumes.insert(volume.clone(), record);
        state.nodes.insert(id.clone(), node);
        assert_eq!(state.unwanted_anonymous_volumes(&id).count(), 1);
        state.record_restored_volume(
            "shop",
            &Exchange { key: "db.1:/data".to_owned(), volume, node: id.clone(), origin: None, removed: None },
        );
        assert_eq!(state.unwanted_anonymous_volumes(&id).count(), 0);
    }
}
