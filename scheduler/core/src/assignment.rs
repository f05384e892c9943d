//! What each node must run, derived from the state.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use orch_spec::assignment::{
    Assignment, DesiredTask, Health, NetworkAssignment, NetworkName, NodeId, Parts, Row, TaskAssignment, TaskNetwork,
    TaskState, Topic, VolumeAssignment, VolumeReports,
};
use orch_spec::model::EndpointMode;
use orch_spec::network_option;

use crate::address::Pool;
use crate::operation::Changes;
use crate::settle::is_leaving;
use crate::state::{Network, Serving, State, Task, Volume};
use crate::tables::{Rows, Source, Tables};
use crate::{endpoint, ingress, pre_start, restart};

/// The assignments of all nodes, cached by stack: a change in one stack costs nothing in the others. What nodes share is derived once.
#[derive(Debug, Clone, Default)]
pub struct Assignments {
    /// By stack and node, with their creation numbers.
    tasks: BTreeMap<String, BTreeMap<NodeId, Vec<(u64, TaskAssignment)>>>,
    /// By stack.
    routes: BTreeMap<String, ingress::Part>,
    tables: Tables,
}

impl Assignments {
    /// Derives all assignments.
    pub fn new(state: &State) -> Self {
        let mut made = Self::default();
        let changes = Changes { stacks: state.stacks.keys().cloned().collect(), objects: true };
        made.refresh(state, &changes);
        made
    }

    /// Updates the changed parts.
    pub fn refresh(&mut self, state: &State, changes: &Changes) {
        for name in &changes.stacks {
            let mut rows = Rows::default();
            if state.stacks.contains_key(name) {
                self.tasks.insert(name.clone(), tasks(state, name));
                self.routes.insert(name.clone(), ingress::of_stack(state, name));
                add_names(state, name, &mut rows);
                endpoint::add_stack(state, name, &mut rows);
            } else {
                self.tasks.remove(name);
                self.routes.remove(name);
            }
            self.tables.set(Source::Stack(name.clone()), rows);
        }
        let mut rows = Rows::default();
        endpoint::add_nodes(state, &mut rows);
        rows.of(Topic::Nodes).extend(state.encryption_rows());
        add_reserved_names(state, &mut rows);
        if let Some(ingress) = ingress::assignment(state, self.routes.values()) {
            rows.of(Topic::Ingress).extend(ingress.into_rows());
        }
        self.tables.set(Source::Cluster, rows);
    }

    /// The assignment of one node.
    pub fn of(&self, state: &State, node: &NodeId) -> Assignment {
        self.parts_of(state, node).whole()
    }

    /// The same in parts. That copies nothing of the node's tables.
    pub fn parts_of(&self, state: &State, node: &NodeId) -> Parts {
        let of_stacks = self.tasks.values().filter_map(|by_node| by_node.get(node));
        let mut tasks = Vec::from_iter(of_stacks.flatten());
        tasks.sort_by_key(|(sequence, _)| *sequence);
        let here = state.networks.values().filter(|network| network.nodes.contains(node));
        let (leaving, staying): (Vec<&Network>, Vec<&Network>) = here.partition(|network| is_leaving(network));
        let volumes = state.volumes.values().filter(|volume| volume.nodes.contains(node));
        let (removed, kept): (Vec<&Volume>, Vec<&Volume>) =
            volumes.partition(|volume| volume.removing && volume.users.is_empty());
        let copies = state.nodes.get(node).and_then(|node| node.volumes.as_ref());
        let is_kept = |volume: &&Volume| {
            !volume.nodes.contains(node) && (!volume.users.is_empty() || state.stacks.contains_key(&volume.stack))
        };
        let unassigned = copies.into_iter().flatten().filter_map(|(name, _)| state.volumes.get(name).filter(is_kept));
        let retired = |volume: &Volume| Some((volume.name.clone(), volume.retired.get(node)?.clone()));
        let has_data = |volume: &&Volume| {
            let is_confirmed = volume.data.as_ref().is_some_and(|data| data.claim == orch_stamp::Claim::Confirmed);
            is_confirmed && !volume.removing && volume.pinned.as_ref() == Some(node)
        };
        let has_tunnels = !state.nodes.get(node).is_some_and(|node| state.is_cut_off(node));
        let networks = staying.iter().map(|network| Topic::Network(network.name.clone()));
        let topics = [Topic::Nodes, Topic::Ports, Topic::Ingress].into_iter().chain(networks);
        let tables = topics.filter_map(|topic| self.tables.get(&topic).map(|table| (topic, table.clone()))).collect();
        let endpoints_version = endpoint::version(state, &staying);
        let own = Assignment {
            kept_volumes: unassigned.map(|volume| volume.name.clone()).collect(),
            held_volumes: state.held_volumes(node),
            anonymous_volumes: state
                .nodes
                .get(node)
                .into_iter()
                .flat_map(|it| it.anonymous_volumes.keys().cloned())
                .collect(),
            volumes_with_data: state.volumes.values().filter(has_data).map(|volume| volume.name.clone()).collect(),
            encryption: state.encryption_of(node),
            retired_volumes: state.volumes.values().filter_map(retired).collect(),
            volume_reports: match copies {
                _ if !state.follows_stamps() => VolumeReports::None,
                None => VolumeReports::All,
                Some(_) => VolumeReports::Changes,
            },
            cluster: state.cluster.clone(),
            mesh: endpoint::mesh(state, node).filter(|_| has_tunnels),
            trust: state.trust.clone(),
            networks: staying
                .into_iter()
                .map(|one| NetworkAssignment {
                    overlay: endpoint::overlay(state, one, node).filter(|_| has_tunnels),
                    ..network(one)
                })
                .collect(),
            removed_networks: leaving.into_iter().map(|network| network.name.clone()).collect(),
            volumes: kept.into_iter().map(|one| volume(state, one, node)).collect(),
            removed_volumes: removed
                .into_iter()
                .map(|volume| &volume.name)
                .chain(state.unwanted_anonymous_volumes(node))
                .cloned()
                .collect(),
            tasks: tasks.into_iter().map(|(_, task)| task.clone()).collect(),
            lease_removed_at: state.nodes.get(node).map_or(0, |node| node.lease_removed_at),
            ..Assignment::default()
        };
        let address = state.nodes.get(node).and_then(|node| node.facts.address);
        Parts { version: state.index, endpoints_version, address, own, tables }
    }
}

/// The rows of a name and its addresses.
fn name_rows(name: String, addresses: impl IntoIterator<Item = IpAddr>) -> impl Iterator<Item = Row> {
    let addresses = [None].into_iter().chain(addresses.into_iter().map(Some));
    addresses.map(move |address| Row::Name(name.clone(), address))
}

/// Adds the names of standalone containers.
fn add_reserved_names(state: &State, rows: &mut Rows) {
    for network in state.networks.values() {
        for reservation in network.reservations.values() {
            let addresses = [reservation.ipv4.map(IpAddr::V4), reservation.ipv6.map(IpAddr::V6)];
            for name in reservation.aliases.iter().chain([&reservation.name]).filter(|name| !name.is_empty()) {
                let name = name.to_ascii_lowercase();
                rows.of_network(&network.name).extend(name_rows(name, addresses.into_iter().flatten()));
            }
        }
    }
}

/// The tasks of a stack by node, with their creation numbers.
fn tasks(state: &State, stack: &str) -> BTreeMap<NodeId, Vec<(u64, TaskAssignment)>> {
    let mut made: BTreeMap<NodeId, Vec<_>> = BTreeMap::new();
    let awaited = restart::awaited(state, stack);
    let files = std::sync::Arc::new(state.stacks.get(stack).map(|stack| stack.files.clone()).unwrap_or_default());
    for task in state.stack_tasks(stack).filter(|task| !task.cleared) {
        let (Some(node), Some(assigned)) = (&task.node, task.assigned) else { continue };
        let default_restart = restart::default_policy(state, task, &awaited);
        let assignment =
            TaskAssignment { default_restart, stack_files: files.clone(), ..task_assignment(state, task, assigned) };
        made.entry(node.clone()).or_default().push((task.sequence, assignment));
    }
    made
}

fn task_assignment(state: &State, task: &Task, assigned: DesiredTask) -> TaskAssignment {
    let revision = state.revision(task.revision);
    TaskAssignment {
        id: task.id.clone(),
        stack: task.stack.clone(),
        service: task.service.clone(),
        slot: task.slot,
        container_name: task.container_name.clone(),
        spec: Arc::clone(&revision.spec),
        spec_hash: revision.public_hash(),
        image_id: task.image_id.clone(),
        image_digest: state.stacks.get(&task.stack).and_then(|stack| {
            Some(stack.services.get(&task.service)?.auto_updates.as_ref()?.image(&task.image_id)?.digest.clone())
        }),
        // Until it is replaced, it must not start on whatever its node has under the volume's name.
        desired: if assigned != DesiredTask::Removed && (state.has_data_elsewhere(task) || is_unguarded(state, task)) {
            DesiredTask::Stopped
        } else {
            assigned
        },
        restart_generation: task.assigned_generation,
        stop_timeout: task.stop_timeout,
        stop_signal: task.stop_signal.clone(),
        remove_volumes: task.remove_volumes,
        network: task_network(state, task),
        pid_of: task.pid_of.clone(),
        ipc_of: task.ipc_of.clone(),
        volumes: revision.volumes.clone(),
        files: revision.files.clone(),
        renew_anonymous_volumes: task.renew_anonymous_volumes,
        anonymous_volumes_of: task.anonymous_volumes_of.clone(),
        bequeaths_volumes: assigned == DesiredTask::Removed && state.bequeaths_volumes(task),
        one_off: task.one_off,
        // A single host restarts containers as Docker does.
        comes_back: state.is_cluster() && !task.one_off,
        in_cluster: state.is_cluster(),
        needs_devices: revision.needs_devices,
        sends_logs: revision.sends_logs,
        lease_ms: revision.lease_ms.filter(|_| !task.one_off),
        route_ports: state.route_ports(task),
        idle_ms: revision.idle_ms.filter(|_| !task.one_off && !revision.spec.deploy.mode.is_job()),
        unconfirmed_stop: task.unconfirmed_stop,
        wakes: task.wakes.unwrap_or(0),
        pre_start: pre_start::steps(state, task),
        ..TaskAssignment::default()
    }
}

/// Whether the node of a task with `x-egress` has returned to a version that ignores the key.
fn is_unguarded(state: &State, task: &Task) -> bool {
    let node = || state.nodes.get(task.node.as_ref()?);
    state.revision(task.revision).limits_egress && node().is_some_and(|node| !node.has_ability(orch_spec::egress::KEY))
}

/// Whether a task belongs to a copy, and this network does not.
fn is_shared_with_original(state: &State, task: &Task, network: &NetworkName) -> bool {
    state.stacks.get(&task.stack).is_some_and(|stack| stack.data.copy.is_some())
        && state.networks.get(network).is_some_and(|network| network.stack != task.stack)
}

/// On a network that a copy shares with its original, the names of services mean the copy's own.
fn task_network(state: &State, task: &Task) -> TaskNetwork {
    let mut network = task.network.clone().unwrap_or(TaskNetwork::None);
    let TaskNetwork::Endpoints { endpoints, .. } = &mut network else { return network };
    let Some(endpoint) = endpoints.iter_mut().rfind(|it| is_shared_with_original(state, task, &it.network)) else {
        return network;
    };
    let mut own = BTreeMap::new();
    // Also those of services that only the original runs.
    let (copy, original) = (task.stack.as_str(), state.original_of(&task.stack));
    for (name, service) in
        [original, copy].iter().filter_map(|it| state.stacks.get(*it)).flat_map(|stack| &stack.services)
    {
        let spec = &state.revision(service.revision).spec;
        let aliases = spec.networks.values().flat_map(|attachment| &attachment.aliases).chain(&spec.hostname);
        let aliases = aliases.chain(&spec.container_name).chain([name]).cloned().chain([format!("{name}.{original}")]);
        own.extend(aliases.map(|alias| (alias, format!("{name}.{copy}"))));
        own.insert(format!("{original}-{name}-1"), format!("{name}.{copy}"));
        own.insert(format!("tasks.{name}"), format!("tasks.{name}.{copy}"));
        own.extend((1..=service.replicas).map(|slot| (format!("{slot}.{name}"), format!("{slot}.{name}.{copy}"))));
    }
    let links = endpoint.links.iter().filter_map(|(alias, target)| Some((alias.clone(), own.get(target)?.clone())));
    let links: Vec<_> = links.collect();
    endpoints.iter_mut().for_each(|endpoint| endpoint.links.extend(own.clone().into_iter().chain(links.clone())));
    network
}

fn network(network: &Network) -> NetworkAssignment {
    let subnet = |pool: &Option<Pool>| pool.as_ref().map(|pool| pool.subnet.to_string());
    let gateway = |pool: &Option<Pool>| pool.as_ref().map(|pool| pool.gateway);
    let option = |key: &str| network.definition.driver_opts.get(key).map(String::as_str);
    NetworkAssignment {
        name: network.name.clone(),
        stack: network.stack.clone(),
        key: network.key.clone(),
        subnet4: subnet(&network.pool4),
        gateway4: gateway(&network.pool4)
            .and_then(|address| if let IpAddr::V4(four) = address { Some(four) } else { None }),
        subnet6: subnet(&network.pool6),
        gateway6: gateway(&network.pool6)
            .and_then(|address| if let IpAddr::V6(six) = address { Some(six) } else { None }),
        internal: network.definition.internal,
        icc: option(network_option::ICC).is_none_or(|value| value != "false"),
        mtu: option(network_option::MTU).and_then(|value| value.parse().ok()).unwrap_or(0),
        lan: network.lan.clone(),
        driver_opts: network.definition.driver_opts.clone(),
        labels: network.definition.labels.clone(),
        overlay: None,
    }
}

fn volume(state: &State, volume: &Volume, node: &NodeId) -> VolumeAssignment {
    let is_home = volume.pinned.as_ref() == Some(node);
    VolumeAssignment {
        data: volume.data.clone().filter(|_| is_home),
        problem: is_home.then(|| state.volume_problem(volume)).flatten().unwrap_or_default(),
        held_for: volume.moving.as_ref().filter(|_| is_home).map(|it| state.move_id(it.since)).unwrap_or_default(),
        name: volume.name.clone(),
        stack: volume.stack.clone(),
        external: false,
        driver: volume.driver.clone(),
        driver_opts: volume.driver_opts.clone(),
        labels: volume.labels.clone(),
    }
}

/// The tasks behind one name on one network: the healthy ones or, if there are none, all that run.
#[derive(Default)]
struct Candidates {
    well: BTreeSet<IpAddr>,
    all: BTreeSet<IpAddr>,
    /// Virtual addresses of the service.
    vips: BTreeSet<IpAddr>,
}

impl Candidates {
    fn add(&mut self, standing: Standing, addresses: &[Option<IpAddr>]) {
        if standing != Standing::Away {
            self.all.extend(addresses.iter().flatten());
        }
        if standing == Standing::Well {
            self.well.extend(addresses.iter().flatten());
        }
    }

    fn chosen(self) -> BTreeSet<IpAddr> {
        match (self.vips.is_empty(), self.well.is_empty()) {
            (false, _) => self.vips,
            (true, true) => self.all,
            (true, false) => self.well,
        }
    }
}

/// Whether a task is reachable by its names.
#[derive(Clone, Copy, PartialEq)]
enum Standing {
    Away,
    Runs,
    Well,
}

fn standing(state: &State, task: &Task) -> Standing {
    if state.is_cluster() {
        return match task.serving {
            Serving::No | Serving::Leaving => Standing::Away,
            Serving::Unready => Standing::Runs,
            Serving::Ready => Standing::Well,
        };
    }
    let runs = matches!(task.status.state, TaskState::Running | TaskState::Paused)
        && matches!(task.assigned, Some(DesiredTask::Running | DesiredTask::Paused));
    match (runs, task.status.health) {
        (false, _) => Standing::Away,
        (true, Health::Unhealthy) => Standing::Runs,
        (true, _) => Standing::Well,
    }
}

/// Adds the names of a stack's tasks and services.
fn add_names(state: &State, stack: &str, rows: &mut Rows) {
    let mut shared: BTreeMap<NetworkName, BTreeMap<String, Candidates>> = BTreeMap::new();
    for task in state.stack_tasks(stack) {
        let spec = &state.revision(task.revision).spec;
        let standing = standing(state, task);
        for endpoint in task.endpoints() {
            let mut own = vec![task.container_name.clone()];
            let mut common = Vec::new();
            let revision = state.revision(task.revision);
            let key = revision.networks.iter().find(|(_, name)| **name == endpoint.network).map(|(key, _)| key);
            // On a network that only users connected it to, a task has its own name and the given aliases, as in Docker.
            let attached = task.attached.get(&endpoint.network);
            common.extend(attached.into_iter().flatten().cloned());
            let of_service = key.is_some() || attached.is_none();
            if is_shared_with_original(state, task, &endpoint.network) {
                // The other names are the original's.
                common.extend((of_service && !task.one_off).then(|| format!("{}.{stack}", task.service)));
            } else if of_service && (!task.one_off || task.use_aliases) {
                common.push(task.service.clone());
                common.push(format!("{}.{stack}", task.service));
                // Swarm's name, which `service ls` shows.
                common.extend(state.is_cluster().then(|| format!("{stack}_{}", task.service)));
                let attachment = key.and_then(|key| spec.networks.get(key));
                common.extend(attachment.into_iter().flat_map(|attachment| attachment.aliases.iter().cloned()));
            }
            if of_service && !task.one_off && !is_shared_with_original(state, task, &endpoint.network) {
                own.push(format!("{}.{}", task.slot, task.service));
                if state.is_cluster() {
                    own.push(format!("{stack}-{}-{}", task.service, task.slot));
                    own.push(format!("tasks.{}", task.service));
                    own.push(format!("tasks.{}.{stack}", task.service));
                    own.push(format!("tasks.{stack}_{}", task.service));
                }
            }
            if of_service && !task.one_off && state.original_of(stack) != stack {
                own.push(format!("{}.{}.{stack}", task.slot, task.service));
                let all = format!("tasks.{}.{stack}", task.service);
                own.extend((!own.contains(&all)).then_some(all));
            }
            let addresses = [endpoint.ipv4.map(IpAddr::V4), endpoint.ipv6.map(IpAddr::V6)];
            let names = shared.entry(endpoint.network.clone()).or_default();
            for name in &own {
                names.entry(name.to_ascii_lowercase()).or_default().add(standing, &addresses);
            }
            let vips = vips(state, task, &endpoint.network);
            for name in common {
                let candidates = names.entry(name.to_ascii_lowercase()).or_default();
                candidates.add(standing, &addresses);
                candidates.vips.extend(&vips);
            }
        }
    }
    for (network, names) in shared {
        rows.of_network(&network).extend(names.into_iter().flat_map(|(name, found)| name_rows(name, found.chosen())));
    }
}

/// The virtual addresses of the task's service on a network, unless its file disables them.
fn vips(state: &State, task: &Task, network: &NetworkName) -> Vec<IpAddr> {
    let service = state.stacks.get(&task.stack).and_then(|stack| stack.services.get(&task.service));
    let mode = service.and_then(|service| state.revision(service.revision).spec.deploy.endpoint_mode);
    let vip = state
        .networks
        .get(network)
        .and_then(|network| network.vips.get(&endpoint::service_key(&task.stack, &task.service)));
    let vip = vip.filter(|_| mode != Some(EndpointMode::Dnsrr));
    vip.into_iter().flat_map(|vip| [vip.ipv4.map(IpAddr::V4), vip.ipv6.map(IpAddr::V6)]).flatten().collect()
}
