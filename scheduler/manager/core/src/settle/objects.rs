//! Removes networks, volumes and stacks after their last user.

use std::collections::BTreeSet;

use orch_spec::id::{NetworkName, NodeId};

use super::{Settling, legacy};
use crate::state::{Network, NetworkPhase, NodeState, State};

/// Whether a network that is being removed has no users left, so that nodes may remove it.
pub(crate) fn is_leaving(network: &Network) -> bool {
    !network.is_active() && network.users.is_empty() && network.reservations.is_empty()
}

impl Settling<'_> {
    pub(super) fn settle_network(&mut self, name: &NetworkName) {
        let Some(network) = self.state.networks.get(name) else { return };
        // A node that is down removes what is no longer assigned to it when it returns.
        if !is_leaving(network) || network.nodes.iter().any(|node| self.state.node_state(node) != NodeState::Down) {
            return;
        }

        let stack = network.stack.clone();
        let phase = network.phase.clone();
        self.changes.objects = true;
        self.marks.stacks.insert(stack.clone());
        self.state.note_stale_subnets(name);

        if let NetworkPhase::Replacing(successor) = phase {
            let mut successor = *successor;
            successor.changed = self.state.index;
            for task in successor.users.iter().filter_map(|id| self.state.tasks.get(id)) {
                self.marks.services.insert((task.stack.clone(), task.service.clone()));
            }
            self.state.networks.insert(name.clone(), successor);
            self.state.event(self.moment, "network", "recreate", &name.0, &name.0, &stack, &[]);
        } else {
            self.state.networks.remove(name);
            self.state.event(self.moment, "network", "destroy", &name.0, &name.0, &stack, &[]);
        }
        self.changes.stacks.insert(stack);
    }

    pub(super) fn settle_volume(&mut self, name: &str) {
        let Some(volume) = self.state.volumes.get(name) else { return };
        if !volume.removing || !volume.users.is_empty() || !volume.nodes.is_empty() {
            return;
        }

        let stack = volume.stack.clone();
        self.state.volumes.remove(name);
        self.state.event(self.moment, "volume", "destroy", name, name, &stack, &[]);
        self.changes.objects = true;
        self.changes.stacks.insert(stack.clone());
        self.marks.stacks.insert(stack);
    }

    /// Removes the networks and volumes of a stack after its last task, then the stack itself.
    pub(super) fn settle_stack(&mut self, name: &str) {
        // On a single host the plan places the tasks, and an `up` can change `x-snapshots.include` without a new task.
        self.state.pin_folders(name);

        let Some(stack) = self.state.stacks.get(name) else { return };
        let Some(removing) = stack.removing else { return };
        let is_orphan = |service: &String| stack.services.get(service).is_some_and(|service| service.orphan);
        // Orphans that are kept do not delay this; all other tasks must be gone.
        if self.state.stack_tasks(name).any(|task| task.is_retiring() || !is_orphan(&task.service)) {
            return;
        }

        let awaits_networks = self.remove_networks_of(name);
        let awaits_volumes = removing.volumes && self.remove_volumes_of(name);
        if awaits_networks || awaits_volumes {
            return;
        }

        let keeps_data = !removing.volumes || has_failed_volume(self.state, name);
        if !keeps_data {
            self.state.remove_undo_snapshots(self.moment, name);
        }
        self.state.leave_releases(name, keeps_data);
        self.state.keep_binds(name, keeps_data);
        if !keeps_data {
            self.state.note_left_folders(name);
            self.state.release_folders(name);
            self.state.leave_host_names(name);
        }

        self.finish_stack(name);
    }

    /// Begins the removal of the stack's unused networks. Returns whether one is left.
    fn remove_networks_of(&mut self, stack: &str) -> bool {
        let index = self.state.index;
        let mut unused = Vec::new();
        for network in self.state.networks.values().filter(|network| network.stack == stack) {
            if network.all_users().is_empty() && self.state.network_holders(network, stack).is_empty() {
                unused.push(network.name.clone());
            }
        }

        for name in &unused {
            if let Some(network) = self.state.networks.get_mut(name)
                && network.phase != NetworkPhase::Removing
            {
                network.phase = NetworkPhase::Removing;
                network.changed = index;
                self.changes.objects = true;
                self.marks.networks.insert(name.clone());
            }
        }
        !unused.is_empty()
    }

    /// Begins the removal of the stack's unused volumes. Returns whether the stack must wait for one.
    fn remove_volumes_of(&mut self, stack: &str) -> bool {
        let nodes = self.state.nodes.iter().filter(|(_, node)| node.state != NodeState::Down);
        let answering: BTreeSet<&NodeId> = nodes.map(|(id, _)| id).collect();

        let mut must_wait = false;
        let mut unwanted = Vec::new();
        for volume in self.state.volumes.values().filter(|volume| volume.stack == stack) {
            // A volume that a node could not remove is kept with its error; the removal of the stack continues.
            if !volume.users.is_empty() || !volume.error.is_empty() {
                continue;
            }
            if !volume.removing && !self.state.foreign_holders(volume).is_empty() {
                continue;
            }

            // Data on a node that is down is removed when the node returns; the stack does not wait for it.
            must_wait |= volume.nodes.is_empty() || volume.nodes.iter().any(|node| answering.contains(node));
            if !volume.removing {
                unwanted.push(volume.name.clone());
            }
        }

        for volume in unwanted {
            self.state.begin_volume_removal(&volume);
            self.changes.objects = true;
            self.marks.volumes.insert(volume);
        }
        must_wait
    }

    fn finish_stack(&mut self, name: &str) {
        let index = self.state.index;
        let Some(stack) = self.state.stacks.get_mut(name) else { return };
        let had_ports = stack.services.values().any(|service| !service.mesh_ports.is_empty());
        stack.services.retain(|_, service| service.orphan);
        let service_keys = crate::plan::service_keys(stack);
        if had_ports {
            self.note_freed_ports();
        }
        self.state.release_vips(name, &service_keys);

        let Some(stack) = self.state.stacks.get_mut(name) else { return };
        if stack.tasks.is_empty() {
            self.state.pause_schedule(name);
            self.state.stacks.remove(name);
            self.state.event(self.moment, "stack", "remove", name, name, name, &[]);
        } else {
            stack.removing = None;
            stack.changed = index;
        }
        self.changes.stacks.insert(name.to_owned());
        self.state.drop_revisions();
    }

    /// Has the nodes confirm that they no longer publish the ports of a removed stack.
    fn note_freed_ports(&mut self) {
        if legacy::freed_ports_are_not_confirmed(self.state) {
            return;
        }

        self.state.mesh_changed = self.state.index;
    }
}

/// Whether a node could not remove a volume of the stack, so that its data is still there.
fn has_failed_volume(state: &State, stack: &str) -> bool {
    if legacy::failed_removal_keeps_no_history(state) {
        return false;
    }

    state.volumes.values().any(|volume| volume.stack == stack && !volume.error.is_empty())
}
