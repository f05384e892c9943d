//! The life of nodes: joining, settings, health, removal; and the change from a single host to a cluster.

pub mod drain;
pub(crate) mod encryption;
mod legacy;
pub mod rebalance;
pub(crate) mod report;

use std::collections::{BTreeMap, BTreeSet};

use orch_assignment::NodeFacts;
use orch_spec::id::{NetworkName, NodeId, TaskId};
use orch_spec::role::Role;

use crate::answer::Changes;
use crate::error::{Missing, Refusal, Unmet};
use crate::log::command::UpdateNode;
use crate::moment::Moment;
use crate::settle::Settling;
use crate::state::SecurityCommand;
use crate::state::{ClusterSettings, NetworkPhase, NodeRole, NodeState, State, Timer};
use crate::task::job;

impl State {
    /// Records the facts reported by a node; the first report registers it.
    pub(crate) fn record_facts(&mut self, moment: Moment, id: &NodeId, facts: &NodeFacts, changes: &mut Changes) {
        if self.removed_nodes.contains(id) {
            return;
        }

        let is_new = !self.nodes.contains_key(id);
        let number = self.free_number();
        let role = self.first_role(id);
        let index = self.index;
        let node = self.nodes.get_or_insert_with(id, Default::default);
        if node.facts == *facts && !is_new {
            return;
        }

        let moved = node.facts.address != facts.address || node.facts.mtu != facts.mtu;
        node.facts = facts.clone();
        node.changed = index;
        if is_new {
            node.number = number;
            node.role = role;
            node.joined_at = moment.now_ms;
            node.since = moment.now_ms;
        }

        changes.objects = true;
        if is_new {
            self.event(moment, "node", "join", &id.0, &facts.hostname, "", &[]);
            self.assign_manual_objects(id);
        }
        if moved || is_new {
            self.touch_node_networks(id);
        }
        self.settle_node(moment, id, changes);
    }

    /// Records to which nodes the overlay traffic of a node fails. Placement ignores it: a temporary link failure must not move tasks.
    pub(crate) fn record_underlay(
        &mut self,
        moment: Moment,
        id: &NodeId,
        failures: &BTreeMap<NodeId, String>,
        changes: &mut Changes,
    ) {
        let index = self.index;
        let Some(node) = self.nodes.get_mut(id).filter(|node| node.underlay != *failures) else { return };
        let before = std::mem::replace(&mut node.underlay, failures.clone());
        node.changed = index;
        changes.objects = true;
        let name = node.facts.hostname.clone();

        for peer in before.keys().chain(failures.keys().filter(|peer| !before.contains_key(*peer))) {
            if before.get(peer) == failures.get(peer) {
                continue;
            }
            let to = self.nodes.get(peer).map(|node| node.facts.hostname.clone()).unwrap_or_default();
            let (action, why) = match failures.get(peer) {
                Some(why) => ("underlay_fails", why.clone()),
                None => ("underlay_works", String::new()),
            };
            self.event(moment, "node", action, &id.0, &name, "", &[("to", to), ("why", why)]);
        }
    }

    /// The role of a new node, from its membership record. Without one, the first node is a manager.
    fn first_role(&self, id: &NodeId) -> NodeRole {
        match self.security.members.get(id) {
            Some(member) if member.role == Role::Manager => NodeRole::Manager,
            None if self.nodes.is_empty() => NodeRole::Manager,
            _ => NodeRole::Worker,
        }
    }

    /// Assigns all manually created networks and volumes to a new node: standalone containers may use them at any time.
    fn assign_manual_objects(&mut self, id: &NodeId) {
        for network in self.networks.values_mut().filter(|network| network.stack.is_empty() && network.is_active()) {
            network.nodes.insert(id.clone());
        }
        for volume in self.volumes.values_mut().filter(|volume| volume.stack.is_empty() && !volume.removing) {
            volume.nodes.insert(id.clone());
        }
    }

    /// The address or MTU of a node has changed, which affects its networks and published ports.
    fn touch_node_networks(&mut self, id: &NodeId) {
        let index = self.index;
        for network in self.networks.values_mut().filter(|network| network.nodes.contains(id)) {
            network.endpoints_changed = index;
        }
        self.mesh_changed = index;
    }

    /// Settles everything that depends on a node.
    pub(crate) fn settle_node(&mut self, moment: Moment, id: &NodeId, changes: &mut Changes) {
        self.settle_nodes(moment, &[id], changes);
    }

    fn settle_nodes(&mut self, moment: Moment, ids: &[&NodeId], changes: &mut Changes) {
        let mut stacks: BTreeSet<String> = BTreeSet::new();
        let mut services: BTreeSet<(String, String)> = BTreeSet::new();
        let nodes = ids.iter().filter_map(|id| self.nodes.get(*id));
        let tasks: Vec<TaskId> = nodes.flat_map(|node| &node.tasks).cloned().collect();
        for task in &tasks {
            self.refresh_availability(task);
        }

        for task in tasks.iter().filter_map(|id| self.tasks.get(id)) {
            if !stacks.contains(&task.stack) {
                stacks.insert(task.stack.clone());
            }
            services.insert((task.stack.clone(), task.service.clone()));
        }

        // Global services.
        for (name, stack) in &self.stacks {
            if stack.services.values().any(|service| self.revision(service.revision).spec.deploy.mode.is_global()) {
                stacks.insert(name.clone());
            }
        }

        let mut settling = Settling::new(self, moment, changes);
        for stack in stacks {
            settling.mark_changed(&stack);
            settling.mark_relocation(&stack);
        }
        for task in &tasks {
            settling.mark_one(task);
        }
        // The tasks of a node that is down no longer delay restarts of their services.
        for (stack, service) in &services {
            settling.mark_service(stack, service);
        }
        settling.mark_removals();
        settling.mark_draining();
        settling.mark_placement();
        settling.run();
    }

    /// Records the node state observed by the leader.
    pub(crate) fn observe_node(
        &mut self,
        moment: Moment,
        id: &NodeId,
        observed: NodeState,
        changes: &mut Changes,
    ) -> Result<(), Refusal> {
        if !self.nodes.contains_key(id) {
            return Err(Missing::Node(id.0.clone()).into());
        }
        self.observe_nodes(moment, &[(id.clone(), observed)].into(), changes);
        Ok(())
    }

    /// Records the observed states of several nodes. Settling looks at all tasks of their stacks, so it happens once.
    pub(crate) fn observe_nodes(
        &mut self,
        moment: Moment,
        observed: &BTreeMap<NodeId, NodeState>,
        changes: &mut Changes,
    ) {
        let mut affected = Vec::new();
        for (id, state) in observed {
            if self.record_observation(moment, id, *state, changes) {
                affected.push(id);
            }
        }
        if !affected.is_empty() {
            self.settle_nodes(moment, &affected, changes);
        }
    }

    /// Returns whether the node must be settled.
    fn record_observation(&mut self, moment: Moment, id: &NodeId, observed: NodeState, changes: &mut Changes) -> bool {
        let now = self.time;
        let index = self.index;
        let Some(was_silent) = self.nodes.get(id).map(|node| node.silent_ms > 0) else { return false };
        self.record_contact(id, observed);

        let Some(node) = self.nodes.get_mut(id) else { return false };
        let changed = node.observe(observed, now);
        let state = node.state;
        let ready_at = node.ready_at;
        let name = node.facts.hostname.clone();
        if changed {
            node.changed = index;
            node.since = moment.now_ms;
        }

        if let Some(at) = ready_at {
            self.set_timer(at, Timer::Node(id.clone()));
        }
        if changed {
            changes.objects = true;
            self.event(moment, "node", state.as_str(), &id.0, &name, "", &[]);
        }
        if changed && state == NodeState::Ready {
            self.await_returned_node();
        }
        if changed && state == NodeState::Down {
            self.give_up_moves(moment, id, &name, changes);
        }

        // Tasks may be running on a node that is back before it counts as ready.
        changed || was_silent && observed != NodeState::Down
    }

    /// Starts the silence of a node again when the leader observes another state.
    fn record_contact(&mut self, id: &NodeId, observed: NodeState) {
        if legacy::ignores_contact(self) {
            return;
        }

        if let Some(node) = self.nodes.get_mut(id)
            && node.observed != observed
        {
            node.note_contact(observed, self.index);
        }
    }

    /// Checks a flapping node again when its delay has passed.
    pub(crate) fn recheck_node(&mut self, moment: Moment, id: &NodeId, changes: &mut Changes) {
        let observed = self.nodes.get(id).map(|node| node.observed);
        if let Some(observed) = observed {
            // A removed node needs no check.
            let _ = self.observe_node(moment, id, observed, changes);
        }
    }

    /// Changes the availability and labels of a node.
    pub(crate) fn update_node(
        &mut self,
        moment: Moment,
        request: &UpdateNode,
        changes: &mut Changes,
    ) -> Result<(), Refusal> {
        let index = self.index;
        let next_version = self.next_node_version();
        let Some(node) = self.nodes.get_mut(&request.node) else {
            return Err(Missing::Node(request.node.0.clone()).into());
        };
        if request.version.is_some_and(|version| version != node.version) {
            return Err(Unmet::OtherVersion(format!("node {}", node.facts.hostname)).into());
        }

        let before = node.clone();
        node.availability = request.availability.unwrap_or(node.availability);
        node.labels.retain(|label, _| !request.remove_labels.contains(label));
        node.labels.extend(request.labels.clone());
        // Also without a change: a new role follows in an entry of its own, and only one of two writers may get there.
        if let Some(version) = next_version
            && (*node != before || request.version.is_some())
        {
            node.version = version;
        }
        if *node == before {
            return Ok(());
        }

        node.changed = index;
        let name = node.facts.hostname.clone();
        let availability = node.availability;
        let attributes = [("availability", availability.as_str().to_owned())];
        self.event(moment, "node", "update", &request.node.0, &name, "", &attributes);
        changes.objects = true;
        self.settle_node(moment, &request.node, changes);
        Ok(())
    }

    /// The version of a node that this entry changes.
    fn next_node_version(&self) -> Option<u64> {
        if legacy::has_no_node_versions(self) {
            return None;
        }

        Some(self.index)
    }

    /// Applies membership changes to nodes: the first initialisation turns the host into a cluster, roles follow the membership records,
    /// and a removed member is removed as a node.
    pub(crate) fn apply_membership(&mut self, moment: Moment, request: &SecurityCommand, changes: &mut Changes) {
        let mut roles = Vec::new();
        for (id, member) in &self.security.members {
            let role = if member.role == Role::Manager { NodeRole::Manager } else { NodeRole::Worker };
            if self.nodes.get(id).is_some_and(|node| node.role != role) {
                roles.push((id.clone(), role));
            }
        }

        let version = self.next_node_version().unwrap_or(0);
        for (id, role) in roles {
            if let Some(node) = self.nodes.get_mut(&id) {
                node.role = role;
                node.changed = self.index;
                node.version = version;
            }
            self.settle_node(moment, &id, changes);
        }

        match request {
            SecurityCommand::Open { .. } if !self.is_cluster() => {
                self.form_cluster(moment, &ClusterSettings::default(), changes);
            }
            SecurityCommand::Remove { node } if self.nodes.contains_key(node) => self.drop_node(moment, node, changes),
            _ => {}
        }
    }

    /// Removes a node and, in the same entry, its tasks. Their services get replacements on other nodes.
    pub(crate) fn remove_node(
        &mut self,
        moment: Moment,
        id: &NodeId,
        force: bool,
        changes: &mut Changes,
    ) -> Result<(), Refusal> {
        let Some(node) = self.nodes.get_mut(id) else { return Err(Missing::Node(id.0.clone()).into()) };
        if node.state == NodeState::Ready && !force {
            return Err(Refusal::Alive { node: node.facts.hostname.clone() });
        }
        let node = node.facts.hostname.clone();
        if !force && let Some(task) = self.leased_task(id) {
            return Err(Refusal::MayRun { node, container: task.container_name.clone() });
        }

        if force && legacy::gives_up_volumes_before_refusal(self) {
            self.give_up_only_copies(id);
        }
        // Also revokes its membership, unless it is the last manager.
        if self.security.members.contains_key(id) {
            self.change_security(moment, &SecurityCommand::Remove { node: id.clone() }, changes)?;
        }

        if force {
            self.give_up_only_copies(id);
            self.give_up_folders(id);
        }
        self.drop_node(moment, id, changes);
        Ok(())
    }

    /// Lets the volumes start empty whose only copy is on this node. The refusal without `force` has named them.
    fn give_up_only_copies(&mut self, id: &NodeId) {
        for name in self.only_copies(id) {
            // Between other copies and an empty one, a person has to choose.
            let has_replica = self.volumes.get(&name).is_some_and(|volume| volume.replica.is_some());
            let has_others = has_replica || self.stamps(&name).any(|(other, _)| other != id);
            if has_others || self.awaits_restored_data(&name) {
                continue;
            }

            if let Some(volume) = self.volumes.get_mut(&name) {
                volume.data = None;
            }
        }
    }

    /// The user of a restore has asked for data, not for an empty volume.
    fn awaits_restored_data(&self, volume: &str) -> bool {
        if legacy::gives_up_restored_volumes(self) {
            return false;
        }

        self.is_restoring(volume)
    }

    /// Volumes in use whose only copy is on this node.
    pub fn only_copies(&self, node: &NodeId) -> Vec<String> {
        let there = self.volumes.values().filter(|volume| volume.pinned.as_ref() == Some(node));
        there.filter(|volume| !volume.users.is_empty()).map(|volume| volume.name.clone()).collect()
    }

    fn drop_node(&mut self, moment: Moment, id: &NodeId, changes: &mut Changes) {
        let Some(node) = self.nodes.get_mut(id) else { return };
        // As if it were down, so that its tasks are replaced on other nodes first.
        node.state = NodeState::Down;
        node.silent_ms = u64::MAX;
        let name = node.facts.hostname.clone();
        self.note_unfinished_removals(moment, id);
        self.remove_from_volumes(id);
        self.removed_nodes.insert(id.clone());
        changes.objects = true;

        self.settle_node(moment, id, changes);
        self.remove_node_tasks(moment, id, changes);

        self.nodes.remove(id);
        let networks: Vec<NetworkName> = self.networks.keys().cloned().collect();
        let volumes: BTreeSet<String> = self.volumes.keys().cloned().collect();
        self.remove_from_networks(id);
        self.event(moment, "node", "remove", &id.0, &name, "", &[]);
        self.follow_remaining_copies(moment, &volumes, changes);

        let stacks: Vec<String> = self.stacks.keys().cloned().collect();
        let mut settling = Settling::new(self, moment, changes);
        for network in &networks {
            settling.mark_network(network);
        }
        for volume in &volumes {
            settling.mark_volume(volume);
        }
        for stack in &stacks {
            settling.mark_stack(stack);
        }
        settling.mark_draining();
        settling.mark_placement();
        settling.run();
    }

    /// After the removal of a node: the data of a volume may continue on another one.
    fn follow_remaining_copies(&mut self, moment: Moment, volumes: &BTreeSet<String>, changes: &mut Changes) {
        if legacy::ignores_copies(self) {
            return;
        }

        self.follow_copies(moment, volumes, changes);
    }

    fn remove_from_volumes(&mut self, id: &NodeId) {
        for volume in self.volumes.values_mut() {
            volume.nodes.remove(id);
            volume.retired.remove(id);
            volume.replica.take_if(|replica| replica.node == *id);
            if volume.pinned.as_ref() == Some(id) {
                volume.pinned = None;
                volume.moving = None;
            }
            volume.moving.take_if(|moving| moving.to == *id);
            volume.moved_from.take_if(|source| source == id);
        }
    }

    /// Removes the tasks of a node. Ended tasks of jobs stay: their work would be done again otherwise.
    fn remove_node_tasks(&mut self, moment: Moment, id: &NodeId, changes: &mut Changes) {
        let mut tasks: BTreeSet<TaskId> = self.nodes.get(id).map(|node| node.tasks.clone()).unwrap_or_default();
        tasks.retain(|id| {
            let task = self.tasks.get(id).filter(|task| task.is_replica() && task.bound.is_none());
            !task.is_some_and(|task| job::has_ended(self, task))
        });
        let mut settling = Settling::new(self, moment, changes);
        for task in &tasks {
            settling.remove_task(task);
        }
        settling.run();
    }

    fn remove_from_networks(&mut self, id: &NodeId) {
        let index = self.index;
        for network in self.networks.values_mut().filter(|network| network.nodes.contains(id)) {
            network.nodes.remove(id);
            network.endpoints_changed = index;
            // The node may keep running its standalone containers, but they receive no more traffic.
            let there = network.reservations.iter().filter(|(_, container)| container.node.as_ref() == Some(id));
            let there: Vec<String> = there.map(|(container, _)| container.clone()).collect();
            for container in &there {
                network.release(container);
            }
        }
        self.mesh_changed = index;
    }

    /// Turns a single host into a cluster: networks of stacks get a VXLAN number, and volumes are tied to the node that has their data.
    pub(crate) fn form_cluster(&mut self, moment: Moment, settings: &ClusterSettings, changes: &mut Changes) {
        let is_new = self.cluster_settings.is_none();
        self.cluster_settings = Some(settings.clone());
        changes.objects = true;
        self.mesh_changed = self.index;
        let index = self.index;
        for network in self.networks.values_mut() {
            network.endpoints_changed = index;
        }

        if is_new {
            self.begin_default_restarts();
            let names: Vec<NetworkName> = self.networks.keys().cloned().collect();
            self.assign_vnis(&names);
            for volume in self.volumes.values_mut().filter(|volume| !volume.stack.is_empty()) {
                if volume.nodes.len() == 1 {
                    volume.pinned = volume.nodes.first().cloned();
                }
            }
            self.event(moment, "cluster", "form", "", "", "", &[]);
        }

        let stacks: Vec<String> = self.stacks.keys().cloned().collect();
        let mut settling = Settling::new(self, moment, changes);
        for stack in &stacks {
            settling.mark_stack(stack);
        }
        settling.run();
    }

    /// A cluster restarts failed tasks without a restart policy, but not those that have ended on the single host.
    fn begin_default_restarts(&mut self) {
        if legacy::restarts_no_failed_tasks(self) {
            return;
        }

        self.keep_ended_tasks();
    }

    /// Assigns a VXLAN number to each of these networks that spans nodes and has none.
    pub(crate) fn assign_vnis(&mut self, names: &[NetworkName]) {
        if !self.has_overlay() {
            return;
        }

        for name in names {
            let Some(network) = self.networks.get(name) else { continue };
            if network.vni.is_none() && network.spans_nodes() {
                let vni = self.next_vni();
                if let Some(network) = self.networks.get_mut(name) {
                    network.vni = Some(vni);
                }
            }

            if let Some(network) = self.networks.get(name)
                && let NetworkPhase::Replacing(successor) = &network.phase
                && successor.vni.is_none()
                && successor.spans_nodes()
            {
                let vni = self.next_vni();
                if let Some(network) = self.networks.get_mut(name) {
                    network.planned_mut().vni = Some(vni);
                }
            }
        }
    }
}
