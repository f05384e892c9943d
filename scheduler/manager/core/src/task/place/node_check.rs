//! Whether a node can run a task, and for how many tasks it has room.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use orch_spec::copy::is_copy_address;
use orch_spec::id::NodeId;
use orch_spec::task::PortAssignment;

use super::{MountedFolder, Obstacle, demand, folders, legacy, local_volumes, obstacle};
use crate::state::{Availability, Node, NodeState, Revision, State, Task, Usage};
use crate::task::job;
use crate::volume::home::Home;

/// Checks nodes for the tasks of one service and specification.
pub(crate) struct NodeCheck<'s> {
    pub(super) state: &'s State,
    pub(super) stack: &'s str,
    pub(super) revision: &'s Revision,
    pub(super) demand: Usage,
    pub(super) ports: Vec<PortAssignment>,
    /// The only possible node.
    pub(super) bound: Option<&'s NodeId>,
    /// The platform of its image, if known.
    pub(super) image_platform: Option<&'s String>,
    /// The nodes that hold its volumes (`None` = a person has to choose one), and the first of these volumes.
    pub(super) volume_nodes: BTreeSet<Option<&'s NodeId>>,
    pub(super) first_volume: Option<&'s String>,
    /// A volume of it that is being moved.
    pub(super) moving_volume: Option<&'s String>,
    /// A volume of it that a node may have and has not reported yet.
    pub(super) unreported_volume: Option<&'s String>,
    /// The folders that it mounts.
    pub(super) folders: Vec<MountedFolder<'s>>,
    /// The services of `volumes_from` must be on the node.
    pub(super) needs_sources: bool,
    /// Number of tasks of the service per node, including those placed in this pass.
    pub(super) present: BTreeMap<&'s NodeId, u32>,
    /// Resources reserved in this pass.
    pub(super) reserved: BTreeMap<&'s NodeId, Usage>,
}

impl<'s> NodeCheck<'s> {
    pub(crate) fn new(state: &'s State, task: &'s Task) -> Self {
        Self::with(state, task, state.revision(task.revision))
    }

    /// As `new`, with a specification other than the task's own.
    pub(crate) fn with(state: &'s State, task: &'s Task, revision: &'s Revision) -> Self {
        let mut present: BTreeMap<&NodeId, u32> = BTreeMap::new();
        for other in state.service_tasks(&task.stack, &task.service) {
            if other.is_replica()
                && !job::has_ended(state, other)
                && let Some(node) = &other.node
            {
                *present.entry(node).or_default() += 1;
            }
        }

        let mut volume_nodes = BTreeSet::new();
        let mut first_volume = None;
        let mut unreported_volume = None;
        for name in local_volumes(state, revision) {
            let node = match state.home(&state.volumes[name]) {
                Home::Anywhere => continue,
                Home::Unreported => {
                    unreported_volume.get_or_insert(name);
                    continue;
                }
                Home::Node(node) => Some(node),
                Home::Undecided => None,
            };
            first_volume.get_or_insert(name);
            volume_nodes.insert(node);
        }

        let mut folders = state.mounted_folders(&task.stack, &task.service, revision);
        // A restore binds a task to the node on which it fills the folder.
        folders.retain(|folder| folder.is_included || task.bound.is_none());
        folders::keep_readers(state, task, &mut folders);

        Self {
            state,
            stack: &task.stack,
            revision,
            demand: demand(&revision.spec),
            image_platform: state.platforms.get(&task.image_id),
            bound: task.bound.as_ref(),
            ports: task.ports().iter().filter(|port| port.host_ports != (0, 0)).cloned().collect(),
            first_volume,
            volume_nodes,
            moving_volume: local_volumes(state, revision).find(|name| state.is_moving(name)),
            unreported_volume,
            folders,
            needs_sources: true,
            present,
            reserved: BTreeMap::new(),
        }
    }

    /// This check, as if the volumes were on every node.
    pub(crate) fn without_volumes(self) -> Self {
        Self { first_volume: None, moving_volume: None, unreported_volume: None, needs_sources: false, ..self }
    }

    /// Number of tasks of the service on a node.
    pub(crate) fn present_on(&self, id: &NodeId) -> usize {
        self.present.get(id).copied().unwrap_or(0) as usize
    }

    /// Why a node cannot run the task, if it cannot. `replaced` is the task that it replaces. Obstacles that users can do least about come
    /// first.
    pub(crate) fn obstacle(&self, id: &NodeId, node: &Node, replaced: Option<&Task>) -> Option<Obstacle> {
        if self.bound.is_none_or(|bound| bound == id) && node.state != NodeState::Ready {
            return Some(Obstacle::State(node.state));
        }
        self.obstacle_if_up(id, node, replaced)
    }

    /// As `obstacle`, ignoring whether the node is up.
    pub(crate) fn obstacle_if_up(&self, id: &NodeId, node: &Node, replaced: Option<&Task>) -> Option<Obstacle> {
        let replaced = replaced.filter(|replaced| replaced.node.as_ref() == Some(id));
        if self.bound.is_some_and(|bound| bound != id) {
            return Some(Obstacle::OtherNode);
        }
        if node.availability != Availability::Active {
            return Some(Obstacle::Availability(node.availability));
        }
        // Placement settings have no effect on a single host, as with Compose.
        if !self.state.places_tasks() {
            return None;
        }

        if let Some(volume) = self.moving_volume {
            return Some(Obstacle::Moving(volume.clone()));
        }
        if let Some(volume) = self.unreported_volume {
            return Some(Obstacle::Unreported(volume.clone()));
        }
        if self.needs_sources
            && let Some(source) = self.state.missing_source(self.stack, &self.revision.spec, id)
        {
            return Some(Obstacle::Source(source.clone()));
        }

        if let Some(kind) = self.missing_resource(id, node, replaced) {
            return Some(Obstacle::Resource(kind));
        }
        let placement = &self.revision.spec.deploy.placement;
        if let Some(unmet) = placement.constraints.iter().find(|constraint| !obstacle::holds(constraint, id, node)) {
            return Some(Obstacle::Constraint(unmet.to_string()));
        }
        if let Some(obstacle) = self.missing_ability(node) {
            return Some(obstacle);
        }

        if let Some(folder) = self.folders.iter().find(|folder| !folder.allows(id)) {
            return Some(Obstacle::Folder { path: folder.path.clone(), is_included: folder.is_included });
        }
        if let Some(port) = self.ports.first()
            && self.reserved.contains_key(id)
        {
            // Another task of this pass uses a port of this node. Which one is known only after the assignment.
            return Some(Obstacle::Port(port.host_ports.0));
        }
        if let Some(port) = self.taken_port(node, replaced) {
            return Some(Obstacle::Port(port));
        }

        let most = placement.max_replicas_per_node;
        if most > 0 && self.present.get(id).copied().unwrap_or(0) >= most {
            return Some(Obstacle::MaxReplicas(most));
        }
        if let Some(volume) = self.first_volume
            && (self.volume_nodes.len() > 1 || !self.volume_nodes.contains(&Some(id)))
        {
            return Some(Obstacle::Volume(volume.clone()));
        }
        None
    }

    /// What the version, the hardware or the kernel of a node lacks for the task.
    fn missing_ability(&self, node: &Node) -> Option<Obstacle> {
        let revision = self.revision;
        let spec = &revision.spec;
        if self.state.is_cut_off(node) {
            return Some(Obstacle::Version("encryption"));
        }
        if revision.needs_devices && spec.cdi_devices(&node.facts.cdi_devices()).is_err() {
            return Some(Obstacle::Devices);
        }

        let keys = [
            (orch_spec::egress::KEY, revision.limits_egress),
            (orch_spec::log_driver::ABILITY, revision.sends_logs),
            (orch_spec::ingress::KEY, !revision.routes.is_empty()),
            (orch_assignment::NodeFacts::ROUTE_KEYS, revision.is_on_host() && !revision.routes.is_empty()),
            (orch_assignment::NodeFacts::KEEP_ID, spec.userns_mode == orch_spec::model::NamespaceMode::KeepId),
            (orch_spec::idle::KEY, revision.idle_ms.is_some()),
        ];
        if let Some((key, _)) = keys.into_iter().find(|(key, is_used)| *is_used && !node.has_ability(key)) {
            return Some(Obstacle::Version(key));
        }

        if let Some(controller) = obstacle::missing_controller(self.state, spec, node) {
            return Some(Obstacle::Controller(controller));
        }

        if let Some(wanted) = &spec.platform
            && !obstacle::runs_for(self.state, spec, wanted, node)
        {
            return Some(Obstacle::Platform(wanted.clone()));
        }
        if let Some(of_image) = self.image_platform
            && !obstacle::runs_for(self.state, spec, of_image, node)
        {
            return Some(Obstacle::Image(of_image.clone()));
        }
        None
    }

    /// The reserved resources of a node, without those that the task takes over from the one that it replaces.
    fn used(&self, id: &NodeId, node: &Node, replaced: Option<&Task>) -> Usage {
        let mut used = node.usage.clone();
        if let Some(replaced) = replaced.filter(|replaced| !job::has_ended(self.state, replaced)) {
            used.subtract(&demand(&self.state.revision(replaced.revision).spec).least(&self.demand));
        }
        if let Some(reserved) = self.reserved.get(id) {
            used.add(reserved);
        }
        used
    }

    /// The resource that the node does not have enough of.
    pub(super) fn missing_resource(&self, id: &NodeId, node: &Node, replaced: Option<&Task>) -> Option<&'static str> {
        let used = self.used(id, node, replaced);
        let capacity = node.capacity();

        if is_short(self.demand.cpus, used.cpus, capacity.cpus) {
            return Some("CPU time");
        }
        if is_short(self.demand.memory, used.memory, capacity.memory) {
            return Some("memory");
        }
        if is_short(self.demand.pids, used.pids, capacity.pids) {
            return Some("processes");
        }

        for (kind, wanted) in &self.demand.generic {
            if generic_amount(&used, kind).saturating_add(*wanted) > generic_amount(&capacity, kind) {
                return Some("generic resources");
            }
        }
        None
    }

    /// How many tasks a suitable node can take, at most `wanted`.
    pub(super) fn room(&self, id: &NodeId, node: &Node, wanted: usize) -> usize {
        if !self.state.places_tasks() {
            return wanted;
        }

        let used = self.used(id, node, None);
        let capacity = node.capacity();
        let mut room = wanted
            .min(times_fitting(self.demand.cpus, used.cpus, capacity.cpus))
            .min(times_fitting(self.demand.memory, used.memory, capacity.memory))
            .min(times_fitting(self.demand.pids, used.pids, capacity.pids));
        for (kind, wanted) in self.demand.generic.iter().filter(|(_, wanted)| **wanted > 0) {
            let left = generic_amount(&capacity, kind).saturating_sub(generic_amount(&used, kind)) / wanted;
            room = room.min(usize::try_from(left).unwrap_or(usize::MAX));
        }

        let most = self.revision.spec.deploy.placement.max_replicas_per_node;
        if most > 0 {
            let present = self.present.get(id).copied().unwrap_or(0);
            room = room.min(most.saturating_sub(present) as usize);
        }

        if self.ports.is_empty() { room } else { room.min(1) }
    }

    /// A required port that another task publishes on the node.
    fn taken_port(&self, node: &Node, replaced: Option<&Task>) -> Option<u16> {
        if self.ports.is_empty() {
            return None;
        }

        let mut claims: Vec<&PortAssignment> = Vec::new();
        for other in node.tasks.iter().filter_map(|id| self.state.tasks.get(id)) {
            if replaced.is_some_and(|replaced| replaced.id == other.id) || job::has_ended(self.state, other) {
                continue;
            }
            claims.extend(other.ports().iter().filter(|port| port.host_ports != (0, 0)));
        }
        claims.extend(&self.ports);

        // The range that ends first chooses first: if that fails, no other order works.
        claims.sort_by_key(|port| (port.host_ports.1, port.host_ports.0));
        let mut taken: BTreeSet<(Option<IpAddr>, &str, u16)> = BTreeSet::new();
        for port in claims {
            let copy = self.copy_address(port);
            let free =
                (port.host_ports.0..=port.host_ports.1).find(|number| taken.insert((copy, &port.protocol, *number)));
            if free.is_none() {
                return Some(port.host_ports.0);
            }
        }
        None
    }

    /// The address of a copy's port. A copy has the numbers of its original there.
    fn copy_address(&self, port: &PortAssignment) -> Option<IpAddr> {
        if legacy::copies_share_ports(self.state) {
            return None;
        }

        port.host_ip.filter(|address| is_copy_address(*address))
    }

    /// Counts a task that is placed on a node, possibly in place of the one that it replaces.
    pub(super) fn reserve(&mut self, id: &'s NodeId, replaced: Option<&Task>) {
        *self.present.entry(id).or_default() += 1;

        let mut needed = self.demand.clone();
        if let Some(replaced) = replaced
            && replaced.node.as_ref() == Some(id)
            && !job::has_ended(self.state, replaced)
        {
            needed.subtract(&demand(&self.state.revision(replaced.revision).spec).least(&self.demand));
        }
        self.reserved.entry(id).or_default().add(&needed);
    }
}

/// Whether a node lacks a resource. A capacity of 0 is unknown, and limits nothing.
fn is_short(wanted: u64, used: u64, capacity: u64) -> bool {
    wanted > 0 && capacity > 0 && used.saturating_add(wanted) > capacity
}

/// How many tasks that each want so much of a resource fit on a node.
fn times_fitting(wanted: u64, used: u64, capacity: u64) -> usize {
    if wanted == 0 || capacity == 0 {
        return usize::MAX;
    }

    usize::try_from(capacity.saturating_sub(used) / wanted).unwrap_or(usize::MAX)
}

fn generic_amount(usage: &Usage, kind: &str) -> u64 {
    usage.generic.get(kind).copied().unwrap_or(0)
}
