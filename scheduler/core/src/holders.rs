//! Who needs a volume. Derived from the records, and never stored.
//!
//! The absence of holders permits a removal, and never causes one. Containers hold their volumes on their node; the state adds what a node
//! cannot see, and sends that with the assignment.

use std::collections::BTreeMap;

use orch_spec::assignment::{Holder, NodeFacts, NodeId, TaskId};

use crate::rules;
use crate::state::{AnonymousVolume, SnapshotPhase, State, Task};

impl State {
    /// The anonymous volumes that containers of a stack have left on the nodes, with their names.
    pub(crate) fn anonymous_volumes<'s>(
        &'s self,
        stack: &'s str,
    ) -> impl Iterator<Item = (&'s NodeId, &'s String, &'s AnonymousVolume)> {
        let all = self
            .nodes
            .iter()
            .flat_map(|(id, node)| node.anonymous_volumes.iter().map(move |(name, it)| (id, name, it)));
        all.filter(move |(.., it)| it.stack == stack)
    }

    /// By slot of a service, the node on which its anonymous volumes were used last.
    pub(crate) fn slot_homes<'s>(&'s self, stack: &'s str, service: &str) -> BTreeMap<u32, &'s NodeId> {
        let mut own: Vec<_> = self.anonymous_volumes(stack).filter(|(.., it)| it.service == service).collect();
        own.sort_by_key(|(.., it)| it.left_at);
        own.into_iter().map(|(node, _, it)| (it.slot, node)).collect()
    }

    /// Whether a task that is removed without a replacement has anonymous volumes other than its slot's. They then take the place of those.
    pub(crate) fn bequeaths_volumes(&self, task: &Task) -> bool {
        let mut slot = self.slot_tasks(&task.stack, &task.service, task.slot);
        !task.one_off
            && (task.renew_anonymous_volumes || task.anonymous_volumes_of.is_some())
            && slot.all(|other| !other.is_replica() && other.sequence <= task.sequence)
    }

    /// Records the anonymous volumes of a task whose container goes. The node reports when one is gone.
    pub(crate) fn record_anonymous_volumes(&mut self, id: &TaskId, paths: &[String]) {
        let Some(task) = self.tasks.get(id).filter(|task| !task.one_off && self.follows(rules::ANONYMOUS_VOLUMES))
        else {
            return;
        };
        let record = |path: &String| {
            let (stack, service) = (task.stack.clone(), task.service.clone());
            let record = AnonymousVolume { stack, service, slot: task.slot, path: path.clone(), left_at: self.index };
            (if self.bequeaths_volumes(task) { record.name_of_slot() } else { task.anonymous_volume(path) }, record)
        };
        let (records, is_kept): (Vec<_>, _) = (paths.iter().map(record).collect(), !task.remove_volumes);
        let node = task.node.as_ref().and_then(|node| self.nodes.get_mut(node));
        if let Some(node) = node.filter(|node| node.has_ability(NodeFacts::ANONYMOUS_VOLUMES)) {
            for (name, record) in records {
                drop(if is_kept {
                    node.anonymous_volumes.insert(name, record)
                } else {
                    node.anonymous_volumes.remove(&name)
                });
            }
        }
    }

    /// Drops the records of a stack whose user has given up its data. What is left of it goes with the next prune.
    pub(crate) fn forget_anonymous_volumes(&mut self, stack: &str) {
        self.nodes.values_mut().for_each(|node| node.anonymous_volumes.retain(|_, volume| volume.stack != stack));
    }

    /// The volumes of a node that work in progress needs, although no container may have them.
    pub(crate) fn held_volumes(&self, node: &NodeId) -> BTreeMap<String, Holder> {
        let mut held = BTreeMap::new();
        for (name, volume) in self.nodes.get(node).into_iter().flat_map(|node| &node.anonymous_volumes) {
            let continues = |task: &&Task| {
                task.is_replica()
                    && task.node.as_ref().is_none_or(|own| own == node)
                    && task.anonymous_volume(&volume.path) == *name
            };
            let mut next = self.slot_tasks(&volume.stack, &volume.service, volume.slot).filter(continues);
            // Once it has a container, that holds the volume, if it still mounts it.
            let next = next.find(|task| task.status.container.is_empty());
            held.extend(next.map(|task| (name.clone(), Holder::Container(task.container_name.clone()))));
        }
        for snapshot in self.snapshots.values().filter(|it| it.nodes.contains(node)) {
            let holder = match snapshot.phase {
                SnapshotPhase::Filling => Holder::Snapshot(snapshot.taker()),
                SnapshotPhase::Exchanging | SnapshotPhase::Collecting => Holder::Restore(snapshot.taker()),
                SnapshotPhase::Ready | SnapshotPhase::Replica | SnapshotPhase::Removing => continue,
            };
            let unsaved = snapshot.parts.iter().filter(|part| part.node == *node && part.size.is_none());
            held.extend(unsaved.map(|part| (part.name.clone(), holder.clone())));
        }
        for restoring in self.restores.values() {
            let here = restoring.exchanges.iter().filter(|exchange| exchange.node == *node);
            held.extend(here.map(|exchange| (exchange.volume.clone(), Holder::Restore(restoring.stack.clone()))));
        }
        held
    }
}
