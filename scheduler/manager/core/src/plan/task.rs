//! New tasks: their nodes, names, networks and namespaces.

pub(super) mod legacy;
mod main_address;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use orch_assignment::{EndpointAssignment, TaskNetwork};
use orch_spec::id::{NetworkName, NodeId, TaskId};
use orch_spec::model::{
    MountSource, NamespaceMode, NetworkAttachment, NetworkMode, PortSpec, PublishMode, ServiceSpec,
};
use orch_spec::task::{DesiredTask, PortAssignment, TaskState};

use super::allocate::{self, Claim, Held};
use super::draft::Draft;
use super::objects::is_name;
use crate::error::{Clash, Missing, PortRival, Refusal, SpecFault};
use crate::state::{
    AnonymousVolumes, Availability, Departure, HandOver, NewTask, Revision, RevisionId, ServiceRef, State, Task,
    holder_of,
};
use crate::volume::twins::Writer;

/// Digits of the task id that are added to a container name that is in use.
const NAME_SUFFIX_DIGITS: usize = 5;

/// The properties of a new task.
pub(crate) struct Blueprint<'a> {
    pub(crate) service: &'a str,
    pub(crate) slot: u32,
    pub(crate) one_off: bool,
    pub(crate) revision: RevisionId,
    pub(crate) image_id: &'a str,
    /// The service's generation that it belongs to.
    pub(crate) generation: u64,
    /// The old task of its slot.
    pub(crate) replaces: Option<TaskId>,
    pub(crate) succession: Succession,
    /// The only node that it may run on.
    pub(crate) bound: Option<NodeId>,
    pub(crate) container_name: Option<String>,
    pub(crate) desired: DesiredTask,
    pub(crate) ungated: bool,
    pub(crate) renew_anonymous_volumes: bool,
}

/// How a new task replaces the old one of its slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Succession {
    /// Created after the removal of the old one.
    After,
    /// Created while the old one runs, started after its removal.
    TakesOver,
    /// Created and started while the old one runs.
    Beside,
}

/// Adds a task to the draft.
pub(crate) fn add(draft: &mut Draft<'_>, blueprint: Blueprint<'_>) -> Result<TaskId, Refusal> {
    let revision = draft.revision(blueprint.revision).clone();
    let spec = &revision.spec;
    check_supported(draft.state, blueprint.service, spec)?;
    check_volumes(draft, blueprint.service, &revision)?;

    let (id, sequence) = draft.next_task();
    let container_name = container_name(draft, &blueprint, spec, &id)?;

    // A task that runs beside the old one can have neither its addresses nor its resources.
    let replaced = if blueprint.succession == Succession::Beside { None } else { blueprint.replaces.clone() };
    let leftovers = slot_leftovers(draft, blueprint.service, blueprint.slot, blueprint.one_off);
    fit_hand_overs(draft, &leftovers, blueprint.succession);
    let mut predecessors: BTreeSet<TaskId> = replaced.iter().cloned().chain(leftovers).collect();
    predecessors.extend(name_holder(draft, &container_name, blueprint.service)?);
    predecessors.extend(former_twins(draft, &revision));

    let joiner = Joiner {
        id: &id,
        container_name: &container_name,
        service: blueprint.service,
        slot: blueprint.slot,
        replaces: replaced.as_ref(),
    };
    let network = network(draft, &joiner, &revision, &mut predecessors)?;
    let pid_of = namespace(draft, blueprint.service, "pid", &spec.pid, blueprint.slot)?;
    let ipc_of = namespace(draft, blueprint.service, "ipc", &spec.ipc, blueprint.slot)?;
    let network_of = if let TaskNetwork::Task(owner) = &network { Some(owner) } else { None };
    let node = first_node(draft, pid_of.as_ref().or(ipc_of.as_ref()).or(network_of), blueprint.replaces.as_ref());

    let old = blueprint.replaces.as_ref().and_then(|id| draft.task(id));
    let task = NewTask {
        id: id.clone(),
        sequence,
        stack: draft.stack.name.clone(),
        service: blueprint.service.to_owned(),
        slot: blueprint.slot,
        one_off: blueprint.one_off,
        container_name,
        revision: blueprint.revision,
        image_id: blueprint.image_id.to_owned(),
        generation: blueprint.generation,
        node,
        network,
        pid_of,
        ipc_of,
        desired: blueprint.desired,
        ignores_dependencies: blueprint.ungated,
        predecessors,
        takes_over: if blueprint.succession == Succession::TakesOver { replaced } else { None },
        anonymous_volumes: anonymous_volumes(draft.state, &blueprint, old),
        // The new task continues the time without an available task in its slot. A new slot holds no other replica back.
        unavailable_since: old.map_or(0, |old| old.unavailable_since().unwrap_or(draft.state.time)),
        created_at: draft.moment.now_ms,
        bound: blueprint.bound,
    };

    let mut task = Task::from(task);
    task.host_name = draft.state.kept_host_name(&task, &revision);
    register(draft, task, &revision.volumes);
    Ok(id)
}

/// The containers of removed services that still have the data of a service, as after a rename.
fn former_twins(draft: &Draft<'_>, revision: &Revision) -> Vec<TaskId> {
    let state = draft.state;
    if legacy::starts_beside_renamed(state) {
        return Vec::new();
    }
    let Some(present) = state.stacks.get(&draft.stack.name) else { return Vec::new() };
    let writer = |revision| Writer::deployed(state, &present.name, revision);

    let mut twins = Vec::new();
    for name in present.tasks.keys().filter(|name| !draft.stack.services.contains_key(*name)) {
        for task in state.service_tasks(&present.name, name).filter(|task| task.is_replica() && task.has_process()) {
            let is_leaving = draft.task(&task.id).is_some_and(Task::is_retiring);
            if is_leaving && writer(revision).has_common_store(&writer(state.revision(task.revision))) {
                twins.push(task.id.clone());
            }
        }
    }
    twins
}

/// A person can remove the volume of a service while it has no tasks.
fn check_volumes(draft: &Draft<'_>, service: &str, revision: &Revision) -> Result<(), Missing> {
    for name in revision.volumes.values() {
        if is_volume_gone(draft, name) {
            return Err(Missing::RemovedVolume { name: name.clone(), service: service.to_owned() });
        }
    }
    Ok(())
}

fn is_volume_gone(draft: &Draft<'_>, name: &str) -> bool {
    let Some(volume) = draft.volume(name) else { return true };
    if legacy::takes_removed_volumes(draft.state) {
        return false;
    }

    volume.removing && volume.users.is_empty()
}

fn container_name(
    draft: &Draft<'_>,
    blueprint: &Blueprint<'_>,
    spec: &ServiceSpec,
    id: &TaskId,
) -> Result<String, SpecFault> {
    let name = match (&blueprint.container_name, &spec.container_name) {
        (Some(name), _) | (None, Some(name)) => name.clone(),
        (None, None) => {
            let overlaps = blueprint.succession != Succession::After;
            default_name(draft, blueprint.service, blueprint.slot, overlaps.then_some(id))
        }
    };
    if is_name(&name) { Ok(name) } else { Err(SpecFault::Name { kind: "container", name }) }
}

/// Lets the old tasks of a slot wait for what its new task can reach.
fn fit_hand_overs(draft: &mut Draft<'_>, leftovers: &[TaskId], succession: Succession) {
    let state = draft.state;
    for id in leftovers {
        let Some(old) = draft.task(id) else { continue };
        match (succession, old.hand_over()) {
            // The old task would wait for the new one, and the new one for it. But a lost task may be the only replica, and the new one
            // does not wait for it.
            (Succession::After, Some(_)) => {
                let has_failed_over = old.departure() == Departure::Lost || legacy::any_lost_leftover_waits(state);
                if old.node.is_some() && !(has_failed_over && state.is_lost(old)) {
                    draft.task_mut(id).end_hand_over();
                }
            }
            // An update with `stop-first` has left the old task. The new one does not wait for its end, so it serves until that is ready.
            (Succession::Beside, Some(HandOver::Prepared)) => {
                if legacy::leftovers_keep_hand_over(state) {
                    continue;
                }
                if old.assigned() == Some(DesiredTask::Running) {
                    draft.task_mut(id).hand_over_when(Some(HandOver::Ready));
                }
            }
            (Succession::TakesOver, _) | (Succession::Beside, Some(HandOver::Ready)) | (_, None) => {}
        }
    }
}

/// The node of a task on a single host. In a cluster, placement selects the node when the plan is executed.
fn first_node(draft: &mut Draft<'_>, owner: Option<&TaskId>, old: Option<&TaskId>) -> Option<NodeId> {
    if draft.state.places_tasks() {
        return None;
    }
    let known = [owner, old].into_iter().flatten().find_map(|id| draft.task(id)?.node.clone());
    known.or_else(|| choose_node(draft))
}

fn anonymous_volumes(state: &State, blueprint: &Blueprint<'_>, old: Option<&Task>) -> AnonymousVolumes {
    if blueprint.renew_anonymous_volumes {
        return AnonymousVolumes::New;
    }
    let Some(old) = old else { return AnonymousVolumes::OfSlot };
    if legacy::anonymous_volumes_belong_to_slot(state) {
        return AnonymousVolumes::OfSlot;
    }
    match blueprint.succession {
        // The old task may never have taken over. The data is then with the one that still serves.
        Succession::After => state.serving_predecessor(old).unwrap_or(old).continued_volumes(),
        // A task that is created beside the serving one must not share its volumes.
        Succession::TakesOver | Succession::Beside => old.continued_volumes(),
    }
}

/// Refuses unsupported settings before anything is created.
fn check_supported(state: &State, service: &str, spec: &ServiceSpec) -> Result<(), Refusal> {
    if legacy::refuses_newer_settings(state) {
        return legacy::check_supported(state, service, spec);
    }

    for mount in &spec.volumes {
        if let MountSource::Other { kind, .. } = &mount.source {
            return Err(unsupported_mount(service, kind, &mount.target));
        }
    }
    Ok(())
}

fn unsupported_mount(service: &str, kind: &str, target: &str) -> Refusal {
    let what = format!("mount type `{kind}` at {target}");
    unsupported(service, what, "supported types are `bind`, `volume`, `tmpfs` and `image`")
}

fn unsupported(service: &str, what: String, hint: &'static str) -> Refusal {
    SpecFault::Unsupported { of: format!("service {service}"), what, hint }.into()
}

/// The default container name. If it is in use, digits of the task id are added.
fn default_name(draft: &Draft<'_>, service: &str, slot: u32, beside: Option<&TaskId>) -> String {
    let name = format!("{}-{service}-{slot}", draft.stack.name);
    let Some(id) = beside else { return name };
    if draft.task_named(&name).is_none() {
        return name;
    }
    format!("{name}.{}", id.as_str().get(..NAME_SUFFIX_DIGITS).unwrap_or_default())
}

/// Adds the task to all indexes.
fn register(draft: &mut Draft<'_>, task: Task, volumes: &BTreeMap<String, String>) {
    let networks: Vec<NetworkName> = task.networks().cloned().collect();
    for network in networks {
        draft.network_mut(&network).planned_mut().users.insert(task.id.clone());
    }
    for volume in volumes.values() {
        draft.volume_mut(volume).users.insert(task.id.clone());
    }
    draft.stack.tasks.entry(task.service.clone()).or_default().insert(&task);
    draft.names.insert(task.container_name.clone(), task.id.clone());
    draft.records.tasks.insert(task.id.clone(), task);
}

/// Tasks of the same slot that are being removed.
fn slot_leftovers(draft: &Draft<'_>, service: &str, slot: u32, one_off: bool) -> Vec<TaskId> {
    if one_off {
        return Vec::new();
    }
    draft.slot_tasks(service, slot).filter(|task| task.is_retiring()).map(|task| task.id.clone()).collect()
}

/// The retiring task that has this container name. It is a conflict if the task is not retiring.
fn name_holder(draft: &Draft<'_>, name: &str, service: &str) -> Result<Option<TaskId>, Refusal> {
    let Some(holder) = draft.task_named(name) else { return Ok(None) };
    if holder.is_retiring() {
        return Ok(Some(holder.id.clone()));
    }

    let wants = format!("service {service} of stack {}", draft.stack.name);
    let has = format!("service {} of stack {}", holder.service, holder.stack);
    let is_sibling = holder.stack == draft.stack.name && holder.service != service;
    Err(Clash::ContainerName { name: name.to_owned(), wants, has, is_sibling }.into())
}

/// The active node with the fewest tasks.
fn choose_node(draft: &mut Draft<'_>) -> Option<NodeId> {
    draft.load_node_counts();
    let (node, _) = draft.node_counts.iter().min_by_key(|(id, count)| (**count, (*id).clone()))?;
    let node = node.clone();
    *draft.node_counts.entry(node.clone()).or_default() += 1;
    Some(node)
}

impl Draft<'_> {
    fn load_node_counts(&mut self) {
        if !self.node_counts.is_empty() {
            return;
        }
        let active = self.state.nodes.iter().filter(|(_, node)| node.availability == Availability::Active);
        self.node_counts = active.map(|(id, _)| (id.clone(), 0)).collect();
        for node in self.state.tasks.values().filter_map(|task| task.node.as_ref()) {
            if let Some(count) = self.node_counts.get_mut(node) {
                *count += 1;
            }
        }
    }
}

/// The container whose namespace is joined.
fn namespace(
    draft: &Draft<'_>,
    service: &str,
    kind: &'static str,
    mode: &NamespaceMode,
    slot: u32,
) -> Result<Option<TaskId>, Refusal> {
    match mode {
        NamespaceMode::Service(parent) => parent_task(draft, service, kind, parent, slot).map(Some),
        NamespaceMode::Container(name) if may_be_standalone(draft, name) => Ok(None),
        NamespaceMode::Container(name) => container(draft, service, kind, name).map(Some),
        _ => Ok(None),
    }
}

/// Whether only the node can know this container. The node looks for it when it creates the task's container.
fn may_be_standalone(draft: &Draft<'_>, name: &str) -> bool {
    if legacy::joins_only_tasks(draft.state) {
        return false;
    }

    !draft.state.places_tasks() && container(draft, "", "", name).is_err()
}

/// The replica with the same number, or the first.
fn parent_task(
    draft: &Draft<'_>,
    service: &str,
    kind: &'static str,
    parent: &str,
    slot: u32,
) -> Result<TaskId, Refusal> {
    let same = draft.slot_tasks(parent, slot).find(|task| task.is_replica());
    let found = same.or_else(|| draft.tasks_of(parent).into_iter().find(|task| task.is_replica()));
    found.map(|task| task.id.clone()).ok_or_else(|| {
        Missing::Namespace { service: service.to_owned(), namespace: kind, with: format!("service {parent}") }.into()
    })
}

fn container(draft: &Draft<'_>, service: &str, kind: &'static str, name: &str) -> Result<TaskId, Refusal> {
    let found = draft.state.task_named(name).filter(|task| !task.is_retiring());
    found.map(|task| task.id.clone()).ok_or_else(|| {
        Missing::Namespace { service: service.to_owned(), namespace: kind, with: format!("container {name}") }.into()
    })
}

/// The new task for which a network is planned.
struct Joiner<'a> {
    id: &'a TaskId,
    container_name: &'a str,
    service: &'a str,
    slot: u32,
    /// The old task whose addresses it may take.
    replaces: Option<&'a TaskId>,
}

/// Plans the network of a new task. Adds the tasks that still hold its addresses to `after`.
fn network(
    draft: &mut Draft<'_>,
    joiner: &Joiner<'_>,
    revision: &Revision,
    after: &mut BTreeSet<TaskId>,
) -> Result<TaskNetwork, Refusal> {
    let Joiner { service, slot, .. } = *joiner;
    let Revision { spec, networks, .. } = revision;
    match &spec.network_mode {
        NetworkMode::None => return Ok(TaskNetwork::None),
        NetworkMode::Host => return Ok(TaskNetwork::Host),
        NetworkMode::Service(parent) => {
            return parent_task(draft, service, "network", parent, slot).map(TaskNetwork::Task);
        }
        NetworkMode::Container(name) if may_be_standalone(draft, name) => return Ok(TaskNetwork::None),
        NetworkMode::Container(name) => return container(draft, service, "network", name).map(TaskNetwork::Task),
        NetworkMode::Stack | NetworkMode::Bridge | NetworkMode::Network(_) => {}
    }

    let mut attachments: Vec<(&String, &NetworkName, NetworkAttachment)> =
        networks.iter().map(|(key, name)| (key, name, spec.networks.get(key).cloned().unwrap_or_default())).collect();
    attachments.sort_by_key(|(key, _, attachment)| (std::cmp::Reverse(attachment.priority), *key));
    let links: BTreeMap<String, String> =
        spec.links.iter().map(|link| (link.alias.clone(), link.target.clone())).collect();

    let mut endpoints = Vec::with_capacity(attachments.len());
    for (order, (_, network, attachment)) in attachments.into_iter().enumerate() {
        let replaces = joiner.replaces.and_then(|old| addresses_of(draft, old, network));
        let fixed = [attachment.ipv4_address, attachment.ipv6_address];
        let claim = Claim { holder: holder_of(joiner.id), name: joiner.container_name, fixed, replaces };
        let grant = allocate::addresses(draft, network, &claim)?;
        after.extend(grant.retiring_holders);

        endpoints.push(EndpointAssignment {
            network: network.clone(),
            ipv4: grant.ipv4,
            ipv6: grant.ipv6,
            mac: if order == 0 { attachment.mac_address.or(spec.mac_address.clone()) } else { attachment.mac_address },
            interface_name: attachment.interface_name,
            gw_priority: attachment.gw_priority,
            links: links.clone(),
            link_local: Vec::new(),
        });
    }

    main_address::put_first(draft, &mut endpoints);
    let ports = if publishes(draft, revision) { own_ports(draft.state.has_overlay(), spec) } else { Vec::new() };
    Ok(TaskNetwork::Endpoints { endpoints, ports })
}

/// The addresses that a task has on a network.
fn addresses_of(draft: &Draft<'_>, id: &TaskId, network: &NetworkName) -> Option<Held> {
    let task = draft.task(id)?;
    let endpoint = task.endpoints().iter().find(|endpoint| endpoint.network == *network)?;
    let addresses = [endpoint.ipv4.map(IpAddr::V4), endpoint.ipv6.map(IpAddr::V6)];
    Some(Held { holder: holder_of(&task.id), addresses })
}

/// Whether the host can publish ports of the service: the kernel isolates the host from containers on its LAN.
pub(crate) fn publishes(draft: &Draft<'_>, revision: &Revision) -> bool {
    let is_lan = |name| draft.network(name).is_some_and(|network| network.planned().lan.is_some());
    revision.networks.is_empty() || !revision.networks.values().all(is_lan)
}

/// The ports that a task publishes on its own node: in a cluster only those in host mode.
pub(crate) fn own_ports(cluster: bool, spec: &orch_spec::model::ServiceSpec) -> Vec<PortAssignment> {
    let own = spec.ports.iter().filter(|port| !cluster || port.mode == PublishMode::Host);
    own.map(port).collect()
}

fn port(spec: &PortSpec) -> PortAssignment {
    PortAssignment {
        host_ip: spec.host_ip,
        host_ports: spec.published.map_or((0, 0), |range| (range.start, range.end)),
        target: spec.target,
        protocol: spec.protocol.to_string(),
    }
}

/// Port claims on one node for one protocol.
type Claims<'t> = Vec<(&'t PortAssignment, &'t Task)>;

/// Refuses host ports that two tasks need. New tasks wait for retiring ones that still use their ports.
pub(crate) fn check_ports(draft: &mut Draft<'_>) -> Result<(), Refusal> {
    // In a cluster, placement checks the ports: a task waits until some node has them free.
    if draft.state.places_tasks() {
        return Ok(());
    }
    if !draft.records.tasks.values().any(needs_ports) {
        return Ok(());
    }

    let others = draft.state.tasks.values().filter(|task| !draft.records.tasks.contains_key(&task.id));
    let all: Vec<&Task> = others.chain(draft.records.tasks.values()).filter(|task| !task.ports().is_empty()).collect();
    let mut claims: BTreeMap<(Option<&NodeId>, &str), Claims<'_>> = BTreeMap::new();
    let mut retiring: BTreeMap<(Option<&NodeId>, &str, u16), Vec<&Task>> = BTreeMap::new();
    for task in &all {
        let holds = task.desired() == DesiredTask::Running && task.status.state != TaskState::Exited;
        for port in task.ports().iter().filter(|port| port.host_ports != (0, 0)) {
            if task.is_retiring() {
                for number in port.host_ports.0..=port.host_ports.1 {
                    retiring.entry((task.node.as_ref(), &port.protocol, number)).or_default().push(task);
                }
            } else if holds || task.desired() == DesiredTask::Paused {
                claims.entry((task.node.as_ref(), &port.protocol)).or_default().push((port, task));
            }
        }
    }

    for list in claims.values_mut() {
        settle_claims(list)?;
    }

    let mut waits: Vec<(TaskId, TaskId)> = Vec::new();
    for task in draft.records.tasks.values().filter(|task| task.assigned().is_none() && needs_ports(task)) {
        for port in task.ports().iter().filter(|port| port.host_ports != (0, 0)) {
            for number in port.host_ports.0..=port.host_ports.1 {
                let holders = retiring.get(&(task.node.as_ref(), port.protocol.as_str(), number));
                waits.extend(holders.into_iter().flatten().map(|holder| (task.id.clone(), holder.id.clone())));
            }
        }
    }
    for (task, holder) in waits {
        draft.task_mut(&task).add_predecessor(holder);
    }
    Ok(())
}

fn needs_ports(task: &Task) -> bool {
    task.is_wanted() && !task.ports().is_empty()
}

/// Assigns each claim a port of its range. The range that ends first chooses first: if that fails, no other order works.
fn settle_claims(claims: &mut Claims<'_>) -> Result<(), Refusal> {
    claims.sort_by_key(|(port, task)| (port.host_ports.1, port.host_ports.0, task.sequence));

    let mut taken = TakenPorts::new();
    for (port, task) in claims.iter() {
        let (first, last) = port.host_ports;
        let address = port.host_ip.filter(|address| !address.is_unspecified());
        let Some(number) = (first..=last).find(|number| port_holder(&taken, *number, address).is_none()) else {
            return Err(port_clash(port, task, port_holder(&taken, first, address)).into());
        };

        taken.entry(number).or_default().push((address, task));
    }
    Ok(())
}

/// By the number of a port: the tasks that have got it, each on its address.
type TakenPorts<'t> = BTreeMap<u16, Vec<(Option<IpAddr>, &'t Task)>>;

fn port_holder<'t>(taken: &TakenPorts<'t>, number: u16, address: Option<IpAddr>) -> Option<&'t Task> {
    taken.get(&number)?.iter().find(|(other, _)| overlaps(address, *other)).map(|(_, task)| *task)
}

/// The refusal of a task for which no port of its range is free. `holder` has the first one.
fn port_clash(port: &PortAssignment, task: &Task, holder: Option<&Task>) -> Clash {
    let (first, last) = port.host_ports;
    let protocol = port.protocol.clone();
    let wants = task.container_name.clone();

    match holder {
        Some(holder) if first == last => {
            let rival = if task.one_off {
                PortRival::Other
            } else {
                PortRival::of(
                    ServiceRef { stack: &task.stack, name: &task.service },
                    ServiceRef { stack: &holder.stack, name: &holder.service },
                )
            };
            Clash::Port { port: first, protocol, wants, has: holder.container_name.clone(), rival }
        }
        _ => Clash::PortRange { first, last, protocol, wants },
    }
}

/// Whether two host addresses cannot publish the same port; `None` = all addresses.
pub(crate) fn overlaps(a: Option<IpAddr>, b: Option<IpAddr>) -> bool {
    match (a, b) {
        (Some(a), Some(b)) => canonical(a) == canonical(b),
        (Some(one), None) | (None, Some(one)) => !orch_spec::copy::is_copy_address(one),
        (None, None) => true,
    }
}

fn canonical(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V6(six) => six.to_ipv4_mapped().map_or(address, |four: Ipv4Addr| IpAddr::V4(four)),
        IpAddr::V4(_) => address,
    }
}
