//! Who needs a volume or an image. Derived from the records, and never stored.
//!
//! The absence of holders permits a removal, and never causes one. Containers hold their volumes on their node; the state adds what a node
//! cannot see, and sends that with the assignment.

mod of_down;
mod of_images;

use std::collections::BTreeMap;

use orch_spec::Holder;
use orch_spec::id::{NodeId, TaskId};

use super::{legacy, service_of};
use crate::state::{Network, NodeState, Revision, ServiceRef, SnapshotPhase, Stack, State, Volume};

impl State {
    /// The volumes that services of deployed stacks mount, with or without tasks, each with these services.
    pub fn declared_volumes(&self) -> BTreeMap<&String, Vec<Holder>> {
        let mut declared: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (stack, record) in &self.stacks {
            for (name, service) in &record.services {
                for volume in self.revision(service.revision).volumes.values() {
                    declared.entry(volume).or_default().push(Holder::Service(format!("{stack}_{name}")));
                }
            }
        }
        declared
    }

    /// The services of all stacks but one and those that go, each with its stack.
    fn staying_services<'s>(
        &'s self,
        but_stack: &'s str,
    ) -> impl Iterator<Item = (&'s Stack, &'s String, &'s Revision)> {
        let stacks = self.stacks.values().filter(move |stack| stack.name != but_stack && self.holds_by_services(stack));
        stacks.flat_map(move |stack| {
            stack.services.iter().map(move |(name, service)| (stack, name, &**self.revision(service.revision)))
        })
    }

    /// Whether the services of a stack hold their volumes and networks, also without tasks.
    fn holds_by_services(&self, stack: &Stack) -> bool {
        if legacy::lets_only_tasks_hold(self) {
            return false;
        }

        stack.removing.is_none()
    }

    /// The services of other stacks that keep a volume through the `down -v` of its own, also without tasks.
    pub(crate) fn foreign_holders(&self, volume: &Volume) -> Vec<String> {
        let others = self.staying_services(&volume.stack);
        let holders = others.filter(|(.., revision)| revision.volumes.values().any(|name| *name == volume.name));
        holders.map(|(stack, name, _)| format!("service {}_{name}", stack.name)).collect()
    }

    /// The scheduled jobs that need a volume or network for their next run. They have no container that holds it.
    pub(crate) fn scheduled_holders(&self, but_stack: &str, needs: impl Fn(&Revision) -> bool) -> Vec<String> {
        let services = self.staying_services(but_stack);
        let holders = services.filter(|(stack, name, revision)| {
            stack.is_of_file(name) && revision.spec.is_scheduled() && needs(revision)
        });
        holders.map(|(stack, name, _)| format!("job {}_{name}", stack.name)).collect()
    }

    /// What needs a network beside tasks: standalone containers, and the scheduled jobs of all stacks but one.
    pub(crate) fn network_holders(&self, network: &Network, but_stack: &str) -> Vec<String> {
        let jobs =
            self.scheduled_holders(but_stack, |revision| revision.networks.values().any(|name| *name == network.name));
        network.reservations.values().map(|container| container.name.clone()).chain(jobs).collect()
    }

    /// The volumes that are only a record, because no container has mounted them. A prune finds them on no disk.
    pub fn uncreated_volumes(&self) -> Vec<String> {
        let unassigned = self.volumes.values().filter(|volume| volume.nodes.is_empty() && volume.data.is_none());
        let uncreated = unassigned.filter(|volume| self.stamps(&volume.name).next().is_none());
        uncreated.map(|volume| volume.name.clone()).collect()
    }

    /// What keeps a prune on one node from removing a volume with its record, and so on all nodes.
    pub fn prune_holders(&self, name: &String, node: &NodeId) -> Vec<Holder> {
        let Some(volume) = self.volumes.get(name) else { return Vec::new() };
        let mut holders = self.declared_volumes().remove(name).unwrap_or_default();
        let users = volume.users.iter().filter_map(|id| self.tasks.get(id));
        holders.extend(users.map(|task| Holder::Container(task.container_name.clone())));
        if volume.moving.is_some() {
            holders.push(Holder::Move);
        }

        let home = volume.pinned.as_ref();
        // Beside the data, other copies are outdated. Without it, one of them may be the last.
        let has_data = home == Some(node) && self.stamps(name).any(|(id, stamp)| id == node && stamp.is_live());
        if has_data {
            return holders;
        }

        for (id, other) in self.nodes.iter().filter(|(id, _)| *id != node) {
            if home == Some(id) || self.local_copy(id, name).is_some_and(|copy| copy.stamp().is_some()) {
                holders.push(Holder::Node(other.facts.hostname.clone()));
            } else if home.is_none() && (other.state != NodeState::Ready || other.owes_volumes) {
                holders.push(Holder::SilentNode(other.facts.hostname.clone()));
            }
        }
        holders
    }

    /// The task that is to mount the anonymous volume of a slot and path next, until it has a container. That then holds the volume, if
    /// it still mounts it.
    fn next_user(&self, node: &NodeId, name: &str, service: ServiceRef<'_>, slot: u32, path: &str) -> Option<Holder> {
        for task in self.slot_tasks(service.stack, service.name, slot) {
            let is_elsewhere = task.node.as_ref().is_some_and(|other| other != node);
            if !task.is_replica() || is_elsewhere || !task.status.container.is_empty() {
                continue;
            }

            if task.anonymous_volume(path) == name {
                return Some(Holder::NewContainer(task.container_name.clone()));
            }
        }
        None
    }

    /// The volumes of a node that work in progress needs, although no container may have them.
    ///
    /// `leaving` are the tasks that the node is to remove. Their volumes get records only after it has reported that.
    pub(crate) fn held_volumes(&self, node: &NodeId, leaving: &[&TaskId]) -> BTreeMap<String, Holder> {
        let mut held = BTreeMap::new();
        for (name, volume) in self.nodes.get(node).into_iter().flat_map(|node| &node.anonymous_volumes) {
            let service = ServiceRef { stack: &volume.stack, name: &volume.service };
            if let Some(holder) = self.next_user(node, name, service, volume.slot, &volume.path) {
                held.insert(name.clone(), holder);
            }
        }

        for task in leaving.iter().filter_map(|id| self.tasks.get(id)) {
            for path in &task.status.anonymous_volumes {
                let name = task.anonymous_volume(path);
                if let Some(holder) = self.next_user(node, &name, service_of(task), task.slot, path) {
                    held.insert(name, holder);
                }
            }
        }

        let mut snapshots: Vec<_> = self.snapshots.values().filter(|snapshot| snapshot.nodes.contains(node)).collect();
        // A name may have had several volumes, and the last removal is that of the present one.
        snapshots.sort_by_key(|snapshot| snapshot.kept_until.map(|_| snapshot.named));
        for snapshot in snapshots {
            if snapshot.is_of_down() && snapshot.is_listed() {
                for part in snapshot.awaited.iter().filter(|part| part.node == *node) {
                    let holder = Holder::Removal { snapshot: snapshot.id.clone(), key: part.key.clone() };
                    held.insert(part.name.clone(), holder);
                }
                continue;
            }

            let holder = match snapshot.phase {
                SnapshotPhase::Filling => Holder::Snapshot(snapshot.taker()),
                SnapshotPhase::Exchanging | SnapshotPhase::Collecting => Holder::Restore(snapshot.taker()),
                SnapshotPhase::Ready if !snapshot.awaited.is_empty() => Holder::Restore(snapshot.taker()),
                SnapshotPhase::Ready | SnapshotPhase::Replica | SnapshotPhase::Removing => continue,
            };
            let unsaved = snapshot.uncollected().filter(|part| part.node == *node);
            held.extend(unsaved.map(|part| (part.name.clone(), holder.clone())));
        }

        for restoring in self.restores.values() {
            let here = restoring.exchanges.iter().filter(|exchange| exchange.node == *node);
            held.extend(here.map(|exchange| (exchange.volume.clone(), Holder::Restore(restoring.stack.clone()))));
        }
        held
    }
}
