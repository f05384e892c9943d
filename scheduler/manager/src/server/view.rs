//! Converts the state into the views of the API.

mod job;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use orch_api::cluster::{FormerAuthority, OutdatedNode};
use orch_api::control::{
    EndpointView, NetworkView, NodeView, ServiceView, StackSummary, StackView, TaskView, VolumeMoveView, VolumeView,
    WaitView,
};
use orch_api::service::UpdateView;
use orch_api::tls::digest;
use orch_core::{Network, NetworkPhase, Node, NodeState, RevisionId, Rollout, Service, State, Task, Volume};
use orch_spec::id::NodeId;
use orch_spec::model::{DependencyCondition, DeployMode, HealthTest, RestartPolicy, ServiceSpec};
use orch_spec::task::{DesiredTask, Health, PortAssignment, TaskState, TaskStatus};

use crate::control::Reader;
use crate::view::node_name::hostname;
use crate::view::{self, unpublished, version};

/// `running(4)`, `exited(1), running(3)`: by state, in alphabetical order, as Compose prints it.
fn status(state: &State, name: &str) -> String {
    let stack = state.stacks.get(name);
    let mut counts: BTreeMap<TaskState, usize> = BTreeMap::new();
    for task in state.stack_tasks(name) {
        let service = stack.and_then(|stack| stack.services.get(&task.service));
        if task.one_off || service.is_some_and(|service| service.is_former_run(&task.service)) {
            continue;
        }
        *counts.entry(task.status.state).or_default() += 1;
    }

    let mut parts: Vec<String> =
        counts.into_iter().map(|(state, count)| format!("{}({count})", state_word(state))).collect();
    parts.sort();
    parts.join(", ")
}

/// A stack in a list.
pub(crate) fn summary(state: &State, name: &str) -> Option<StackSummary> {
    let stack = state.stacks.get(name)?;
    Some(StackSummary {
        name: stack.name.clone(),
        status: status(state, name),
        services: stack.services.iter().filter(|(name, service)| service.job(name).is_none()).count(),
        files: stack.files.clone(),
        removing: stack.removing.is_some(),
        copy: stack.data.copy.as_ref().map(|copy| copy.name.clone()),
        address: stack.data.copy.as_ref().map(|copy| copy.address()),
        expires_at: stack.data.expires_at.map(view::snapshot::time),
        snapshot_error: stack.data.snapshot_error.clone(),
        backup: view::snapshot::backup(state, stack),
        warnings: orch_core::rebalance::warnings(state, stack),
    })
}

/// The networks and volumes that a stack has created or uses.
pub(crate) fn objects<'s>(state: &'s State, name: &str) -> (Vec<&'s Network>, Vec<&'s Volume>) {
    let services =
        state.stacks.get(name).into_iter().flat_map(|stack| stack.services.values().map(|service| service.revision));
    let revisions: BTreeSet<RevisionId> = services.chain(state.stack_tasks(name).map(|task| task.revision)).collect();
    let revisions: Vec<_> = revisions.into_iter().map(|id| state.revision(id)).collect();

    let networks: BTreeSet<&str> =
        revisions.iter().flat_map(|revision| revision.networks.values().map(|name| name.as_str())).collect();
    let volumes: BTreeSet<&String> = revisions.iter().flat_map(|revision| revision.volumes.values()).collect();

    let used =
        state.networks.values().filter(|network| network.stack == name || networks.contains(network.name.as_str()));
    let mounted = state.volumes.values().filter(|volume| volume.stack == name || volumes.contains(&volume.name));
    (used.collect(), mounted.collect())
}

/// The services of a stack for whose completion others wait.
pub(crate) fn awaited<'s>(state: &'s State, stack: &str) -> impl Iterator<Item = &'s String> + use<'s> {
    let services = state.stacks.get(stack).into_iter().flat_map(|stack| stack.services.values());
    let needed = services.flat_map(|service| &state.revision(service.revision).spec.depends_on);
    needed
        .filter(|(_, dependency)| dependency.condition == DependencyCondition::CompletedSuccessfully)
        .map(|(name, _)| name)
}

/// A stack with everything that belongs to it.
pub(crate) fn stack(state: &State, name: &str) -> Option<StackView> {
    stack_with(state, name, |_| true, network)
}

/// The same with the causes of its troubles.
pub(crate) fn stack_with_causes(state: &State, name: &str, now: orch_core::Now) -> Option<StackView> {
    let causes = state.causes(name, now).into_iter().map(|cause| orch_api::control::CauseView {
        first_service: cause.first_service().to_owned(),
        text: cause.to_string(),
        is_hidden: cause.is_hidden(),
        is_of_socket: cause.is_of_socket(),
        is_beyond_release: state.is_beyond_release(name, &cause),
        service: cause.service,
    });
    Some(StackView { causes: causes.collect(), ..stack(state, name)? })
}

/// The same with only some of its tasks, and this view of its networks.
pub(super) fn stack_with(
    state: &State,
    name: &str,
    is_shown: impl Fn(&Task) -> bool,
    network: fn(&State, &Network) -> NetworkView,
) -> Option<StackView> {
    let stack = state.stacks.get(name)?;

    let mut tasks: Vec<&Task> = state.stack_tasks(name).filter(|task| is_shown(task)).collect();
    tasks.sort_by(|a, b| a.order().cmp(&b.order()));
    let (networks, volumes) = objects(state, name);
    let awaited: BTreeSet<&String> = awaited(state, name).collect();
    let services =
        stack.services.keys().filter_map(|service| self::service(state, name, service, awaited.contains(service)));

    Some(StackView {
        index: state.index,
        name: stack.name.clone(),
        status: status(state, name),
        files: stack.files.clone(),
        services: services.collect(),
        networks: networks.into_iter().map(|used| network(state, used)).collect(),
        volumes: volumes.into_iter().map(|mounted| volume(state, mounted)).collect(),
        tasks: tasks.into_iter().map(|shown| task(state, shown)).collect(),
        removing: stack.removing.is_some(),
        causes: Vec::new(),
    })
}

fn restart(spec: &ServiceSpec) -> String {
    match spec.restart {
        None | Some(RestartPolicy::No) => "no".to_owned(),
        Some(RestartPolicy::Always) => "always".to_owned(),
        Some(RestartPolicy::UnlessStopped) => "unless-stopped".to_owned(),
        Some(RestartPolicy::OnFailure { max_attempts: None }) => "on-failure".to_owned(),
        Some(RestartPolicy::OnFailure { max_attempts: Some(most) }) => format!("on-failure:{most}"),
    }
}

/// The number of replicas of each global service of a stack: one for each node that can run it.
pub(crate) fn replicas_of_global(state: &State, stack: &str) -> BTreeMap<String, u32> {
    let services = state.stacks.get(stack).into_iter().flat_map(|stack| &stack.services);
    let global = services.filter(|(_, service)| state.revision(service.revision).spec.deploy.mode.is_global());
    let replicas = |name: &String| count(state.service_tasks(stack, name).filter(|task| task.is_replica()).count());
    global.map(|(name, _)| (name.clone(), replicas(name))).collect()
}

/// The mount point and the image of a mount of sent files.
fn sent_files(mount: &orch_spec::model::MountSpec) -> Option<(String, String)> {
    let orch_spec::model::MountSource::Image { image, .. } = &mount.source else { return None };
    orch_spec::sent_files::is_image(image).then(|| (mount.target.clone(), image.clone()))
}

pub(crate) fn service(state: &State, stack: &str, name: &str, one_shot: bool) -> Option<ServiceView> {
    let service = state.stacks.get(stack)?.services.get(name)?;
    let revision = state.revision(service.revision);
    let spec = &revision.spec;
    let tasks: Vec<&Task> = state.service_tasks(stack, name).filter(|task| task.is_replica()).collect();

    let mut running = 0;
    let mut ready = 0;
    for task in tasks.iter().filter(|task| down_node(state, task).is_none()) {
        if matches!(task.status.state, TaskState::Running | TaskState::Paused) {
            running += 1;
        }
        if task.status.state == TaskState::Running && matches!(task.status.health, Health::None | Health::Healthy) {
            ready += 1;
        }
    }

    Some(ServiceView {
        id: format!("{stack}_{name}"),
        name: name.to_owned(),
        stack: stack.to_owned(),
        mode: match spec.deploy.mode {
            DeployMode::Replicated => "replicated",
            DeployMode::Global => "global",
            DeployMode::ReplicatedJob => "replicated-job",
            DeployMode::GlobalJob => "global-job",
        }
        .to_owned(),
        // The service has a task for each node that can run one; some nodes have joined or left since the last `up`.
        desired: if state.places_tasks() && spec.deploy.mode.is_global() {
            count(tasks.len())
        } else {
            service.replicas
        },
        running: count(running),
        ready: count(ready),
        image: spec.image.clone(),
        ports: ports(state, service, tasks.first().copied()),
        unpublished: unpublished::of_service(state, service),
        update_status: service.rollout.as_ref().map(|rollout| rollout.state.as_str().into()).unwrap_or_default(),
        update: service.rollout.as_ref().map(update),
        orphan: service.orphan,
        profiles: spec.profiles.clone(),
        lacks_restart_policy: tasks.iter().any(|task| state.lacks_restart_policy(task)),
        sent_files: spec.volumes.iter().filter_map(sent_files).collect(),
        auto_update: revision.updates_itself,
        auto_update_error: if revision.updates_itself { service.auto_update_failure() } else { None },
        health_check: spec
            .healthcheck
            .as_ref()
            .is_some_and(|check| matches!(check.test, HealthTest::Command(_) | HealthTest::Shell(_))),
        one_shot,
        job: spec.deploy.mode.is_job().then(|| job::view(state, &state.stacks[stack], name, service, spec, &tasks)),
        restart: restart(spec),
        hash: revision.public_hash(),
        depends_on: spec.depends_on.keys().cloned().collect(),
    })
}

/// The services of a stack whose ports some node does not publish.
pub(crate) fn unpublished_ports(state: &State, stack: &str) -> Vec<String> {
    let services = state.stacks.get(stack).into_iter().flat_map(|stack| &stack.services);
    let mut sentences = Vec::new();
    for (name, service) in services {
        for why in unpublished::of_service(state, service) {
            sentences.push(format!("service {name}: {why}"));
        }
    }
    sentences
}

/// The ports that every node publishes, and those that tasks publish on their own node.
fn ports(state: &State, service: &Service, task: Option<&Task>) -> Vec<PortAssignment> {
    // Such a port answers only on the host itself.
    let is_internal = state.has_only_internal_networks(state.revision(service.revision));
    let loopback = is_internal.then_some(Ipv4Addr::LOCALHOST.into());

    let everywhere = service.mesh_ports.iter().map(|port| PortAssignment {
        host_ip: if port.host_ip.is_none_or(|address| address.is_unspecified()) {
            loopback.or(port.host_ip)
        } else {
            port.host_ip
        },
        host_ports: (port.published, port.published),
        target: port.target,
        protocol: port.protocol.clone(),
    });
    everywhere.chain(task.into_iter().flat_map(|task| task.ports().iter().cloned())).collect()
}

pub(super) fn update(rollout: &Rollout) -> UpdateView {
    UpdateView {
        state: rollout.state.as_str().into(),
        message: rollout.message.clone(),
        total: rollout.total,
        done: rollout.done,
        failed: rollout.failed.len(),
        failed_container: rollout.failed_container.clone(),
        asked: rollout.asked,
        begun: rollout.begun,
        started_at: rollout.started_at,
        finished_at: rollout.finished_at,
        initiator: rollout.initiator.clone(),
    }
}

/// The name of a state.
pub(crate) fn state_word(state: TaskState) -> String {
    serde_json::to_value(state).ok().and_then(|word| word.as_str().map(str::to_owned)).unwrap_or_default()
}

fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

/// A task's present status: the result of an earlier run no longer counts once the task is to be restarted.
fn present(task: &Task) -> TaskStatus {
    let mut status = TaskStatus { task: task.id.clone(), ..task.status.clone() };
    if status.state == TaskState::Pending && task.assigned().is_some() {
        status.state = TaskState::Assigned;
    }
    if task.awaits_restart() && matches!(status.state, TaskState::Exited | TaskState::Failed | TaskState::Created) {
        status.state = if task.waits().is_empty() { TaskState::Assigned } else { TaskState::Pending };
        status.error.clear();
        status.error_code = None;
        status.exit_code = None;
    }
    if task.has_unconfirmed_stop() {
        status.state = TaskState::Stopping;
    }
    status
}

/// The host name of the task's node when that is down, which makes the task's state unknown.
pub(crate) fn down_node<'s>(state: &'s State, task: &Task) -> Option<&'s str> {
    let node = state.nodes.get(task.node.as_ref()?)?;
    let ended = matches!(task.status.state, TaskState::Exited | TaskState::Failed | TaskState::Removed);
    (node.state == NodeState::Down && !ended).then_some(node.facts.hostname.as_str())
}

/// The reason why a task waits for its node that is down: its data is there, or only one task may have it. Tasks of global services do not
/// wait, since every node has its own.
fn waits_for_node(state: &State, task: &Task, spec: &ServiceSpec) -> Option<WaitView> {
    let host = down_node(state, task)?;
    if spec.deploy.mode.is_global() || task.desired() == DesiredTask::Removed {
        return None;
    }

    let has_volumes = !state.revision(task.revision).volumes.is_empty();
    let of_volumes = has_volumes.then(|| "`orch volume ls` names the ways out".to_owned());
    let ways = state.folder_trouble(task).or(of_volumes).map(|ways| format!(" ({ways})")).unwrap_or_default();
    let text = format!("its node {host}, which is down{ways}");
    Some(WaitView { kind: "node".to_owned(), on: host.to_owned(), text })
}

pub(crate) fn task(state: &State, task: &Task) -> TaskView {
    let revision = state.revision(task.revision);
    let service = state.stacks.get(&task.stack).and_then(|stack| stack.services.get(&task.service));
    let current = service.map(|service| service.revision);

    let mut networks = BTreeMap::new();
    for endpoint in task.endpoints() {
        let named = revision.networks.iter().find(|(_, name)| **name == endpoint.network);
        let key = named.map_or(&endpoint.network.0, |(key, _)| key);
        let view = EndpointView {
            network: endpoint.network.0.clone(),
            ipv4: endpoint.ipv4,
            ipv6: endpoint.ipv6,
            holder: String::new(),
        };
        networks.insert(key.clone(), view);
    }

    let is_unreachable = down_node(state, task).is_some();
    TaskView {
        id: task.id.to_string(),
        stack: task.stack.clone(),
        service: task.service.clone(),
        slot: task.slot,
        one_off: task.one_off,
        node: task.node.as_ref().map(|node| node.0.clone()).unwrap_or_default(),
        hostname: match &task.node {
            Some(node) if state.is_cluster() => hostname(state, node),
            _ => String::new(),
        },
        is_unreachable,
        last_crash: task.crashes_of_this_start().next_back().map(|crash| orch_api::status::CrashView {
            exit_code: crash.exit_code,
            out_of_memory: crash.is_out_of_memory,
        }),
        container_name: task.container_name.clone(),
        image: revision.spec.image.clone(),
        image_id: task.image_id.clone(),
        spec_hash: revision.public_hash(),
        up_to_date: current == Some(task.revision),
        desired: task.desired(),
        again: task.awaits_restart(),
        status: TaskStatus { health: if is_unreachable { Health::None } else { task.status.health }, ..present(task) },
        waiting_on: task
            .waits()
            .iter()
            .map(|wait| WaitView { kind: wait.kind.clone(), on: wait.on.clone(), text: wait.text.clone() })
            .chain(waits_for_node(state, task, &revision.spec))
            .collect(),
        blocked: task.blocked().to_owned(),
        networks,
        connections: task.attached.iter().map(|(network, aliases)| (network.0.clone(), aliases.clone())).collect(),
        ports: task.ports().to_vec(),
        created_at: task.created_at,
    }
}

pub(crate) fn network(state: &State, network: &Network) -> NetworkView {
    let mut endpoints: BTreeMap<String, EndpointView> = BTreeMap::new();
    for task in network.users.iter().filter_map(|id| state.tasks.get(id)) {
        for endpoint in task.endpoints().iter().filter(|endpoint| endpoint.network == network.name) {
            let view = EndpointView {
                network: network.name.0.clone(),
                ipv4: endpoint.ipv4,
                ipv6: endpoint.ipv6,
                holder: String::new(),
            };
            endpoints.insert(task.container_name.clone(), view);
        }
    }

    for (holder, reservation) in &network.reservations {
        let view = EndpointView {
            network: network.name.0.clone(),
            ipv4: reservation.ipv4,
            ipv6: reservation.ipv6,
            holder: holder.clone(),
        };
        endpoints.insert(reservation.name.clone(), view);
    }

    NetworkView { endpoints, ..network_without_endpoints(state, network) }
}

pub(super) fn network_without_endpoints(state: &State, network: &Network) -> NetworkView {
    let driver = &network.definition.driver;
    // Without a parent interface, or when a former version created it, the network is a bridge.
    let is_bridge = network.lan.is_none() && orch_spec::lan::is_lan_driver(driver);
    let mut services = state.stacks.values().flat_map(|stack| stack.services.values());
    let is_on_it =
        |service: &Service| state.revision(service.revision).networks.values().any(|name| *name == network.name);

    NetworkView {
        // Prunes keep the networks of stacks anyway.
        declared: network.stack.is_empty() && services.any(is_on_it),
        name: network.name.0.clone(),
        stack: network.stack.clone(),
        key: network.key.clone(),
        driver: if is_bridge { "bridge".to_owned() } else { driver.clone() },
        subnet4: network.pool4.as_ref().map(|pool| pool.subnet.to_string()),
        gateway4: match network.pool4.as_ref().map(|pool| pool.gateway) {
            Some(IpAddr::V4(address)) => Some(address),
            _ => None,
        },
        subnet6: network.pool6.as_ref().map(|pool| pool.subnet.to_string()),
        gateway6: match network.pool6.as_ref().map(|pool| pool.gateway) {
            Some(IpAddr::V6(address)) => Some(address),
            _ => None,
        },
        internal: network.definition.internal,
        labels: network.definition.labels.clone(),
        driver_opts: network.definition.driver_opts.clone(),
        removing: network.phase == NetworkPhase::Removing,
        endpoints: BTreeMap::new(),
        created_at: network.created_at,
    }
}

pub(crate) fn volume(state: &State, volume: &Volume) -> VolumeView {
    let node = volume.pinned.as_ref().and_then(|node| state.nodes.get(node));
    VolumeView {
        name: volume.name.clone(),
        stack: volume.stack.clone(),
        key: volume.key.clone(),
        driver: volume.driver.clone(),
        driver_opts: volume.driver_opts.clone(),
        labels: volume.labels.clone(),
        removing: volume.removing,
        error: volume.error.clone(),
        users: volume
            .users
            .iter()
            .filter_map(|id| state.tasks.get(id))
            .map(|task| task.container_name.clone())
            .collect(),
        created_at: volume.created_at,
        node: volume.pinned.as_ref().map(|node| node.0.clone()).unwrap_or_default(),
        hostname: node.map(|node| node.facts.hostname.clone()).unwrap_or_default(),
        problem: state.volume_trouble(volume, Some(orch_api::clock::now_ms())).unwrap_or_default(),
        declared: false,
        held_by: Vec::new(),
        moving_to: volume.moving.as_ref().map(|moving| moving.to.0.clone()).unwrap_or_default(),
        move_id: volume.moving.as_ref().map(|moving| state.move_id(moving.since)).unwrap_or_default(),
        moved_from: volume.moved_from.as_ref().map(|node| node.0.clone()).unwrap_or_default(),
        last_move: volume.last_move.as_ref().map(|last| {
            let id = state.move_id(last.since);
            match &last.result {
                Ok(copied) => VolumeMoveView { id, files: copied.files, bytes: copied.bytes, ..Default::default() },
                Err(error) => VolumeMoveView { id, error: error.clone(), ..Default::default() },
            }
        }),
        joined: Vec::new(),
        replica_problem: state.replica_problem(volume, orch_api::clock::now_ms()),
        copy: volume.copy.as_ref().map(|copy| copy.name.clone()),
        replica: state.offered_replica(volume).map(|replica| view::snapshot::replica(state, replica)),
        last_failover: volume.last_failover.clone().map(view::snapshot::failover),
    }
}

/// Whether a node's certificate is of the present CA.
fn certificate(state: &State, node: &NodeId) -> &'static str {
    let security = &state.security;
    if !security.members.contains_key(node) {
        ""
    } else if security.excluded.contains(node) {
        "rejected"
    } else if security.awaits(node) {
        "outdated"
    } else {
        "current"
    }
}

/// The former certificate authority, while it is trusted.
pub(crate) fn former_authority(state: &State, now_ms: u64) -> Option<FormerAuthority> {
    let security = &state.security;
    let replaced = security.predecessor.as_ref().filter(|replaced| replaced.trusted)?;
    let (clients, nodes): (Vec<&String>, Vec<&String>) =
        security.dependents(now_ms).partition(|name| security.clients.contains_key(*name));

    Some(FormerAuthority {
        authority: hex::encode(digest(&replaced.certificate)),
        replaced_at: replaced.replaced_at,
        nodes: nodes.into_iter().map(|name| outdated_node(state, &NodeId(name.clone()))).collect(),
        clients: clients.into_iter().cloned().collect(),
    })
}

fn outdated_node(state: &State, id: &NodeId) -> OutdatedNode {
    let known = state.nodes.get(id).map_or("", |node| node.state.as_str());
    OutdatedNode { hostname: hostname(state, id), state: known.into() }
}

/// A volume with those that move with it.
pub(crate) fn volume_with_joined(state: &State, volume: &Volume) -> VolumeView {
    let mut joined = state.joined_volumes(&volume.name);
    joined.remove(&volume.name);
    let held_by = state.declared_volumes().remove(&volume.name).unwrap_or_default();
    VolumeView {
        joined: joined.into_iter().collect(),
        declared: !held_by.is_empty(),
        held_by,
        ..self::volume(state, volume)
    }
}

/// A node. The state does not contain all of it: see [`with_present`].
pub(crate) fn node(state: &State, id: &NodeId, node: &Node) -> NodeView {
    let alone = !state.is_cluster();
    let (version, rules) = version::parse(&node.facts.version);
    let tasks = node.tasks.iter().filter_map(|id| state.tasks.get(id));

    NodeView {
        id: id.0.clone(),
        hostname: node.facts.hostname.clone(),
        address: node.facts.address.map(|address| address.to_string()).unwrap_or_default(),
        role: if alone { "manager" } else { node.role.as_str() }.into(),
        leader: alone,
        state: node.state.as_str().into(),
        availability: node.availability.as_str().to_owned(),
        version: version.to_owned(),
        rules,
        platform: node.facts.platform.clone(),
        cpus: node.facts.cpus,
        memory: node.facts.memory,
        tasks: count(tasks.filter(|task| !orch_core::drain::has_ended(state, task)).count()),
        labels: node.labels.clone(),
        engine_labels: node.facts.labels.clone(),
        reserved_cpus: node.usage.cpus,
        reserved_memory: node.usage.memory,
        since: node.since,
        underlay: node
            .underlay
            .iter()
            .filter(|(peer, _)| *peer != id)
            .filter_map(|(peer, why)| Some((state.nodes.get(peer)?.facts.hostname.clone(), why.clone())))
            .collect(),
        faulty: state.faulty_services(node).cloned().collect(),
        certificate: certificate(state, id).to_owned(),
        unpublished: unpublished::of_node(id, node).map(str::to_owned).collect(),
        settings_version: node.version,
        cannot_store: false,
    }
}

/// Adds what this manager has only in memory: the leader, and the nodes that cannot store.
pub(crate) fn with_present(view: NodeView, control: &Reader) -> NodeView {
    let leader = control.leadership().borrow().leader.as_ref().is_some_and(|leader| leader.0 == view.id);
    let cannot_store = control.has_stepped_back(&NodeId(view.id.clone()));
    NodeView { leader: view.leader || leader, cannot_store, ..view }
}
