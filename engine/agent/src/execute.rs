//! Executes one operation with the engine and netd. Decides nothing: it stores the outcome in the state, and the loop plans again.

mod connection;
mod pre_start;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use orch_engine::config::{ContainerConfig, ContainerId, Mount, NetworkNs};
use orch_engine::container::merge::parse_signal;
use orch_engine::engine::EngineError;
use orch_engine::image::{Image, ImageError};
use orch_engine::volume::{FileSystem, VolumeError};
use orch_netd::dns::resolv_conf::{self, ResolvOverrides};
use orch_netd::{EndpointConfig, NetdError, NetworkConfig, NetworkId, PortRequest, Protocol, SandboxConfig, SandboxId};
use orch_spec::assignment::{
    DesiredTask, EndpointAssignment, Health, NetworkAssignment, NetworkName, PortAssignment, PublishedPort,
    TaskAssignment, TaskId, TaskNetwork, VolumeAssignment,
};
use orch_spec::model::MountSource;

use crate::lower::{HostNames, LowerContext, has_own_dns, lower};
use crate::observe::{observed, refresh};
use crate::plan::{Operation, Resource, StartCause, resources};
use crate::random::random_id;
use crate::record::save_task;
use crate::state::State;
use crate::task::{ContainerState, TaskError};
use crate::{DEFAULT_NETWORK, Shared, chain, cluster, hooks, names, now_ms};

/// Why an operation on a task failed, with Docker's exit code for it.
#[derive(Debug)]
struct TaskFailure {
    message: String,
    code: i32,
}

impl TaskFailure {
    fn new(error: &dyn std::error::Error) -> Self {
        Self { message: chain(error), code: 125 }
    }
}

impl From<EngineError> for TaskFailure {
    fn from(error: EngineError) -> Self {
        match error {
            EngineError::NotStarted { code, message } => Self { message, code },
            other => Self::new(&other),
        }
    }
}

impl From<NetdError> for TaskFailure {
    fn from(error: NetdError) -> Self {
        Self::new(&error)
    }
}

/// Executes an operation and stores its outcome in the state. Returns whether it has succeeded.
pub(crate) fn execute(shared: &Arc<Shared>, operation: &Operation) -> bool {
    match operation {
        Operation::CreateNetwork(name) => create_network(shared, name),
        Operation::RemoveNetwork(name) => remove_network(shared, name),
        Operation::CreateVolume(name) => create_volume(shared, name),
        Operation::RemoveVolume(name) => remove_volume(shared, name),
        // Waits for other nodes, so it runs as an async task: see `fetch`.
        Operation::FetchImage(_) => true,
        Operation::CreateContainer(id) => on_task(shared, id, create_container),
        Operation::StartContainer { task, cause } => {
            let cause = *cause;
            // A requested start is attempted once, and the next request need not wait.
            on_task(shared, task, |shared, task| start_container(shared, task, cause)) || cause == StartCause::Requested
        }
        Operation::StopContainer { task, by_request } => stop_container(shared, task, *by_request),
        Operation::PauseContainer(id) => on_container(shared, id, |shared, container| shared.engine.pause(container)),
        Operation::UnpauseContainer(id) => {
            on_container(shared, id, |shared, container| shared.engine.unpause(container))
        }
        Operation::Connect(id, network) => connection::connect(shared, id, network),
        Operation::Disconnect(id, network) => connection::disconnect(shared, id, network),
        Operation::RemoveSandbox(id) => {
            let removed = remove_sandbox(shared, id);
            finish(shared, id);
            removed
        }
        Operation::RemoveContainer(id) => remove_container(shared, id),
    }
}

/// Marks the operation on a task as finished.
fn finish(shared: &Arc<Shared>, id: &TaskId) {
    if let Some(seen) = shared.lock().observed.tasks.get_mut(id) {
        seen.activity = None;
    }
    // The task may have been the last user of a volume's file system.
    shared.engine.release_volumes();
}

fn on_task(
    shared: &Arc<Shared>,
    id: &TaskId,
    act: impl FnOnce(&Arc<Shared>, &TaskAssignment) -> Result<(), TaskFailure>,
) -> bool {
    let task = shared.lock().task(id).cloned();
    let mut succeeded = true;
    if let Some(task) = task {
        let outcome = act(shared, &task);
        succeeded = outcome.is_ok();
        if let Err(failure) = &outcome {
            tracing::info!(task = %id, container = task.container_name, error = failure.message, "operation on a task failed");
        }
        let error = outcome.err().map(|t| TaskError { message: t.message, code: t.code, at: now_ms() });
        let mut state = shared.lock();
        if let Some(error) = error.clone().filter(|_| state.locals.contains_key(id)) {
            state.keep_error(id, error);
        }
        if let Some(seen) = state.observed.tasks.get_mut(id) {
            let record = &mut seen.record;
            if error.is_some() && seen.container.is_none() {
                // This was the restart that was requested. If there is a container, its start counts instead.
                record.restart_generation = task.restart_generation;
                if record.error.is_some() {
                    record.note_attempt(now_ms());
                }
            }
            if error.is_some() && seen.container.as_ref().is_none_or(|c| c.state == ContainerState::Created) {
                record.short_runs = record.short_runs.saturating_add(1);
            }
            seen.record.error = error;
        }
        drop(state);
        save_task(shared, id);
    }
    finish(shared, id);
    succeeded
}

fn on_container(
    shared: &Arc<Shared>,
    id: &TaskId,
    act: impl FnOnce(&Arc<Shared>, &ContainerId) -> Result<(), EngineError>,
) -> bool {
    let mut succeeded = true;
    if let Some(container) = container_of(shared, id) {
        if let Err(e) = act(shared, &container) {
            tracing::warn!(task = %id, error = chain(&e), "failed to pause or unpause a container");
            succeeded = false;
        }
        refresh(shared, &container);
    }
    finish(shared, id);
    succeeded
}

fn container_of(shared: &Arc<Shared>, id: &TaskId) -> Option<ContainerId> {
    shared.lock().observed.tasks.get(id)?.container.as_ref().map(|c| c.id.clone())
}

/// Translates a network for netd.
///
/// # Errors
/// When a subnet is invalid.
pub(crate) fn lower_network(network: &NetworkAssignment) -> Result<NetworkConfig, String> {
    let prefix = |text: &Option<String>| {
        text.as_deref()
            .map(|t| t.parse().map_err(|_| format!("network {}: invalid subnet `{t}`", network.name)))
            .transpose()
    };
    let option = |key: &str| network.driver_opts.get(key).map(String::as_str);
    let mtu = option("com.docker.network.driver.mtu").and_then(|t| t.parse().ok()).unwrap_or(network.mtu);
    Ok(NetworkConfig {
        id: NetworkId(network.name.0.clone()),
        subnet4: prefix(&network.subnet4)?,
        gateway4: network.gateway4,
        subnet6: prefix(&network.subnet6)?,
        gateway6: network.gateway6,
        internal: network.internal,
        icc: network.icc,
        masquerade: option("com.docker.network.bridge.enable_ip_masquerade") != Some("false"),
        mtu,
        bridge_name: option("com.docker.network.bridge.name").filter(|_| network.lan.is_none()).map(str::to_owned),
        lan: network.lan.as_ref().map(crate::lan::lower),
    })
}

fn create_network(shared: &Arc<Shared>, name: &NetworkName) -> bool {
    let network = shared.lock().assignment.networks.iter().find(|n| n.name == *name).cloned();
    let spans_nodes = network.as_ref().is_some_and(|network| network.overlay.is_some());
    let created = match network {
        Some(network) => lower_network(&network)
            .and_then(|config| check_subnet_is_free(shared, &config).map(|()| config))
            .and_then(|config| shared.netd.ensure_network(&config).map_err(|e| chain(&e))),
        None => Ok(()),
    };
    let mut state = shared.lock();
    match created {
        Ok(()) => {
            state.observed.busy_networks.remove(name);
            state.observed.networks.insert(name.clone());
            state.resource_exists(&Resource::Network(name.clone()));
            return true;
        }
        Err(why) if spans_nodes && cluster::waits_for_address(shared) => {
            tracing::debug!(network = %name, error = why, "cannot create a network yet");
        }
        Err(why) => state.resource_failed(Resource::Network(name.clone()), why),
    }
    state.end_failed_creation(name);
    false
}

/// Refuses a subnet that overlaps a route of the host: the host would lose access to those addresses.
fn check_subnet_is_free(shared: &Arc<Shared>, config: &NetworkConfig) -> Result<(), String> {
    // The subnet of a LAN network is the host's own.
    if config.lan.is_some() || shared.netd.networks().iter().any(|known| known.id == config.id) {
        return Ok(());
    }
    let routes = shared.netd.host_routes().map_err(|e| chain(&e))?;
    for subnet in [config.subnet4, config.subnet6].into_iter().flatten() {
        if let Some(route) = routes.iter().find(|route| route.overlaps(&subnet)) {
            let device = device_of(route).unwrap_or_else(|| "another interface".to_owned());
            let owner = if device.starts_with(orch_netd::BRIDGE_PREFIX) { " of another orch instance" } else { "" };
            let remedy = if config.id.0 == DEFAULT_NETWORK {
                "run `orch network rm bridge` to choose another subnet"
            } else {
                "set another subnet under `ipam`, or run `orch down` and `orch up` to choose one"
            };
            return Err(format!(
                "network {}: subnet {subnet} overlaps the host's route to {route} through {device}{owner}; {remedy}",
                config.id
            ));
        }
    }
    Ok(())
}

/// The interface of a host route, from /proc/net/route (proc(5): hexadecimal, in the machine's byte order).
fn device_of(route: &orch_netd::Prefix) -> Option<String> {
    let IpAddr::V4(first) = route.first() else { return None };
    let wanted = format!("{:08X}", u32::from_ne_bytes(first.octets()));
    let text = std::fs::read_to_string("/proc/net/route").ok()?;
    let line = text.lines().skip(1).find(|line| line.split_whitespace().nth(1) == Some(wanted.as_str()))?;
    line.split_whitespace().next().map(str::to_owned)
}

fn remove_network(shared: &Arc<Shared>, name: &NetworkName) -> bool {
    let removed = shared.netd.remove_networks(&[NetworkId(name.0.clone())]);
    let mut state = shared.lock();
    state.observed.busy_networks.remove(name);
    match removed {
        Ok(()) => {
            state.observed.networks.remove(name);
            state.networks_removed.push(name.clone());
            true
        }
        Err(e) => {
            tracing::warn!(network = %name, error = chain(&e), "failed to remove a network");
            false
        }
    }
}

fn create_volume(shared: &Arc<Shared>, name: &str) -> bool {
    let volume = shared.lock().assignment.volumes.iter().find(|v| v.name == *name).cloned();
    let created = match volume {
        Some(volume) if volume.external => match shared.engine.volumes().inspect(name) {
            Ok(_) => Ok(()),
            Err(_) => Err(format!(
                "volume {name} is declared external and does not exist; create it with `orch volume create {name}`"
            )),
        },
        Some(volume) if !matches!(volume.driver.as_str(), "" | "local") => {
            Err(format!("volume {name}: volume driver `{}` is not supported, only `local`", volume.driver))
        }
        Some(volume) if bound_path(&volume).is_some() => Ok(()),
        Some(volume) => create_local_volume(shared, volume),
        None => Ok(()),
    };
    let mut state = shared.lock();
    state.observed.busy_volumes.remove(name);
    match created {
        Ok(()) => {
            state.observed.volumes.insert(name.to_owned());
            state.resource_exists(&Resource::Volume(name.to_owned()));
            true
        }
        Err(why) => {
            state.resource_failed(Resource::Volume(name.to_owned()), why);
            false
        }
    }
}

fn create_local_volume(shared: &Arc<Shared>, volume: VolumeAssignment) -> Result<(), String> {
    let name = &volume.name;
    let file_system = FileSystem::of(&volume.driver_opts).map_err(|why| format!("volume {name}: {why}"))?;
    match shared.engine.volumes().inspect(name) {
        Ok(existing) if existing.file_system == file_system => Ok(()),
        Ok(_) => Err(format!(
            "volume {name} already exists with other driver options; `orch volume rm {name}` removes it with its data"
        )),
        Err(_) => match shared.engine.volumes().create_with(name, volume.labels, file_system) {
            // Created by another request in the meantime.
            Ok(_) | Err(VolumeError::Exists { .. }) => Ok(()),
            Err(e) => Err(chain(&e)),
        },
    }
}

/// The host path that a volume of the local driver binds, if it has one.
fn bound_path(volume: &VolumeAssignment) -> Option<PathBuf> {
    let bind = volume.driver_opts.get("o").is_some_and(|o| o.split(',').any(|o| matches!(o, "bind" | "rbind")));
    volume.driver_opts.get("device").filter(|device| bind && device.starts_with('/')).map(PathBuf::from)
}

/// The volume stays in the assignment until the control plane has the report. Until then the removal does not count as successful, so that
/// it is repeated with a back-off.
fn remove_volume(shared: &Arc<Shared>, name: &str) -> bool {
    let removed = match shared.engine.remove_volume(name) {
        Ok(()) | Err(EngineError::NotFound { .. }) => None,
        Err(e) => Some(chain(&e)),
    };
    let mut state = shared.lock();
    state.observed.busy_volumes.remove(name);
    state.observed.volumes.remove(name);
    state.volumes_removed.push((name.to_owned(), removed));
    false
}

/// Fails when a resource that the task needs is not available.
fn require_resources(shared: &Arc<Shared>, task: &TaskAssignment) -> Result<(), TaskFailure> {
    let mut state = shared.lock();
    let Some(why) = resources(task).find_map(|resource| state.observed.failures.get(&resource).cloned()) else {
        return Ok(());
    };
    // The next attempt fetches the image again.
    state.observed.failures.remove(&Resource::Image(task.image_id.clone()));
    Err(TaskFailure { message: why, code: 125 })
}

fn create_container(shared: &Arc<Shared>, task: &TaskAssignment) -> Result<(), TaskFailure> {
    require_resources(shared, task)?;
    let reference = if task.image_id.is_empty() { &task.spec.image } else { &task.image_id };
    let image = match shared.engine.images().resolve(reference) {
        // The loop fetches the image from another node, once for all tasks that need it.
        Err(ImageError::NotFound(_)) if !task.image_id.is_empty() && !task.stack.is_empty() => {
            shared.lock().observed.images.entry(task.image_id.clone()).or_default();
            return Ok(());
        }
        found => found.map_err(|e| TaskFailure::new(&e))?,
    };
    crate::fetch::fetch_further(shared, task);
    let id = if task.stack.is_empty() { task.id.to_string() } else { random_id().map_err(|e| TaskFailure::new(&e))? };
    let id = ContainerId(id);
    let config = configuration(shared, task, &id, &image, Vec::new())?;
    shared.engine.create(config)?;
    refresh(shared, &id);
    Ok(())
}

/// The container for a task, with further mounts.
fn configuration(
    shared: &Arc<Shared>,
    task: &TaskAssignment,
    id: &ContainerId,
    image: &Image,
    mut lent: Vec<Mount>,
) -> Result<ContainerConfig, TaskFailure> {
    let (containers, bound_volumes, cluster, owner, lenders, ephemeral) = {
        let state = shared.lock();
        let bound = |v: &VolumeAssignment| Some((v.name.clone(), bound_path(v)?));
        let lenders: Vec<_> = crate::plan::lenders(task, state.desired().into_iter())
            .map(|(lender, read_only)| (lender.id.clone(), read_only))
            .collect();
        let owner = network_owner(&state, task);
        let joined = [task.pid_of.as_ref(), task.ipc_of.as_ref(), owner.as_ref().map(|owner| &owner.id)];
        (
            state.containers_of(joined.into_iter().flatten().chain(lenders.iter().map(|(lender, _)| lender))),
            state.assignment.volumes.iter().filter_map(bound).collect(),
            state.assignment.cluster.clone(),
            owner,
            lenders,
            state.locals.get(&task.id).is_some_and(|local| local.auto_remove),
        )
    };
    for (lender, read_only) in lenders {
        let Some(container) = containers.get(&lender) else { continue };
        let config = shared.engine.inspect(container)?.config;
        lent.extend(crate::lower::lent(&config.mounts, read_only));
    }
    let gateway = gateway(shared, owner.as_ref().unwrap_or(task));
    let resolv_conf = resolv_conf(shared, task, owner.as_ref());
    let image_id = image.id.to_string();
    let mounted_images = mounted_images(shared, task);
    let cdi_devices = if task.needs_devices { shared.engine.cdi_devices().names() } else { Vec::new() };
    let context = LowerContext {
        id: id.clone(),
        image_id: &image_id,
        image: &image.config,
        containers: &containers,
        host: host_names(),
        lent,
        network_owner: owner.as_ref().and_then(|owner| Some((owner, containers.get(&owner.id)?.clone()))),
        host_gateway: gateway,
        resolv_conf,
        bound_volumes: &bound_volumes,
        mounted_images: &mounted_images,
        cluster: &cluster,
        now: i64::try_from(now_ms().saturating_mul(1_000_000)).unwrap_or(i64::MAX),
        ephemeral,
        cdi_devices: &cdi_devices,
        pids_limit: crate::process_limit::default_limit(shared.config.pids_limit)
            .filter(|_| shared.engine.limits_processes()),
    };
    lower(task, &context).map_err(|e| TaskFailure::new(&e))
}

/// The images whose files a task mounts: name in the stack file → id.
fn mounted_images(shared: &Arc<Shared>, task: &TaskAssignment) -> BTreeMap<String, String> {
    let names = task.spec.volumes.iter().filter_map(|mount| match &mount.source {
        MountSource::Image { image, .. } => Some(image),
        _ => None,
    });
    names.filter_map(|name| Some((name.clone(), shared.engine.images().find(name).ok()?.id.to_string()))).collect()
}

/// Longest chain of tasks that each join the network of the next one. The control plane and `container run` only let a task join an
/// existing one, so chains have no loops.
const MAX_NETWORK_OWNERS: usize = 64;

/// The task that owns the network namespace which this one joins, at the end of the chain.
fn network_owner(state: &State, task: &TaskAssignment) -> Option<TaskAssignment> {
    let owner = |task: &TaskAssignment| match &task.network {
        TaskNetwork::Task(owner) => state.task(owner),
        _ => None,
    };
    std::iter::successors(owner(task), |task| owner(task)).take(MAX_NETWORK_OWNERS).last().cloned()
}

/// The address for `host-gateway`: that of the bridge on the network with the default route.
fn gateway(shared: &Arc<Shared>, task: &TaskAssignment) -> Option<IpAddr> {
    let TaskNetwork::Endpoints { endpoints, .. } = &task.network else { return Some(IpAddr::from([127, 0, 0, 1])) };
    let best = endpoints.iter().max_by(|a, b| a.gw_priority.cmp(&b.gw_priority).then(b.network.cmp(&a.network)))?;
    let state = shared.lock();
    state.assignment.networks.iter().find(|n| n.name == best.network)?.gateway4.map(IpAddr::V4)
}

/// The host's name and its /etc/hosts; empty if they cannot be read.
fn host_names() -> HostNames {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    HostNames { hostname: read("/proc/sys/kernel/hostname").trim().to_owned(), hosts: read("/etc/hosts") }
}

/// The content of /etc/resolv.conf. A task that joins another one's network uses that one's name servers unless it sets its own.
fn resolv_conf(shared: &Arc<Shared>, task: &TaskAssignment, owner: Option<&TaskAssignment>) -> String {
    let host = shared.dns.host_resolv_conf();
    let spec = &[Some(task), owner].into_iter().flatten().find(|task| has_own_dns(task)).unwrap_or(task).spec;
    let overrides = ResolvOverrides {
        dns: spec.dns.iter().filter_map(|text| text.parse().ok()).collect(),
        dns_search: spec.dns_search.clone(),
        dns_opt: spec.dns_opt.clone(),
    };
    match &owner.unwrap_or(task).network {
        TaskNetwork::Endpoints { .. } | TaskNetwork::Task(_) => resolv_conf::embedded(&host, &overrides),
        TaskNetwork::None | TaskNetwork::Host => resolv_conf::host(&host, &overrides),
    }
}

fn start_container(shared: &Arc<Shared>, task: &TaskAssignment, cause: StartCause) -> Result<(), TaskFailure> {
    let Some(container) = container_of(shared, &task.id) else { return Ok(()) };
    // If the lease runs out before the start, the task may run elsewhere by then.
    let epoch = shared.lock().observed.lease.epoch;
    if task.lease_ms.is_some() && shared.lock().task(&task.id).is_none_or(|now| now.desired != task.desired) {
        return Ok(());
    }
    count_start(shared, task, cause);
    require_resources(shared, task)?;
    let begun = Instant::now();
    let network = match &task.network {
        TaskNetwork::None => NetworkNs::None,
        TaskNetwork::Host => NetworkNs::Host,
        TaskNetwork::Task(owner) => {
            let path = owner_namespace(shared, owner).ok_or_else(|| TaskFailure {
                message: format!("the network namespace of task {owner}, which this one joins, does not exist"),
                code: 125,
            })?;
            NetworkNs::Path(path)
        }
        TaskNetwork::Endpoints { endpoints, ports } => NetworkNs::Path(sandbox(shared, task, endpoints, ports)?),
    };
    if let Some(seen) = shared.lock().observed.tasks.get_mut(&task.id) {
        seen.network_time = u64::try_from(begun.elapsed().as_nanos()).unwrap_or(u64::MAX);
    }
    if !task.files.is_empty() {
        shared.engine.supply_files(&container, &crate::lower::files(task))?;
    }
    pre_start::run(shared, task, &container, &network, epoch)?;
    let started = shared.engine.start_in_epoch(&container, Some(network), epoch);
    refresh(shared, &container);
    started?;
    if let Err(message) = hooks::post_start(shared, task, &container) {
        let stopped = shared.engine.stop(&container, None, None);
        refresh(shared, &container);
        stopped?;
        return Err(TaskFailure { message, code: 125 });
    }
    Ok(())
}

/// The network namespace of a task, for containers that join it; on the host's network that is the host's.
fn owner_namespace(shared: &Arc<Shared>, owner: &TaskId) -> Option<PathBuf> {
    if let Some(sandbox) = shared.netd.sandbox(&SandboxId(owner.to_string())) {
        return Some(sandbox.netns);
    }
    let pid = shared.lock().observed.tasks.get(owner)?.container.as_ref()?.pid?;
    Some(PathBuf::from(format!("/proc/{pid}/ns/net")))
}

fn count_start(shared: &Arc<Shared>, task: &TaskAssignment, cause: StartCause) {
    let mut state = shared.lock();
    let Some(seen) = state.observed.tasks.get_mut(&task.id) else { return };
    let record = &mut seen.record;
    record.stopped_by_request = false;
    record.error = None;
    match cause {
        StartCause::Policy => record.note_attempt(now_ms()),
        StartCause::Requested | StartCause::Desired => record.note_request(),
    }
    record.restart_generation = task.restart_generation;
    seen.health = Health::None;
    seen.health_log.clear();
    seen.health_failures = 0;
    drop(state);
    save_task(shared, &task.id);
}

/// Returns the task's network namespace, and creates it if missing, with published ports and a listening name server.
fn sandbox(
    shared: &Arc<Shared>,
    task: &TaskAssignment,
    endpoints: &[EndpointAssignment],
    ports: &[PortAssignment],
) -> Result<PathBuf, TaskFailure> {
    let id = SandboxId(task.id.to_string());
    let sandbox = match shared.netd.sandbox(&id) {
        Some(sandbox) => sandbox,
        None => shared.netd.create_sandbox(&SandboxConfig {
            id: id.clone(),
            endpoints: endpoints.iter().map(lower_endpoint).collect::<Result<_, _>>()?,
            ports: ports.iter().map(lower_port).collect::<Result<_, _>>()?,
            // Docker's defaults for a private namespace: low ports and ping need no capability.
            sysctls: vec![
                ("net.ipv4.ip_unprivileged_port_start".to_owned(), "0".to_owned()),
                ("net.ipv4.ping_group_range".to_owned(), "0 2147483647".to_owned()),
            ],
        })?,
    };
    let published = sandbox
        .ports
        .iter()
        .map(|p| PublishedPort {
            host_ip: p.host_ip.map_or_else(|| "0.0.0.0".to_owned(), |ip| ip.to_string()),
            published: p.host_port,
            target: p.target,
            protocol: p.protocol.to_string(),
        })
        .collect();
    if let Some(seen) = shared.lock().observed.tasks.get_mut(&task.id) {
        seen.sandbox = true;
        seen.attached = sandbox.endpoints.iter().map(|endpoint| NetworkName(endpoint.network.0.clone())).collect();
        seen.unattached.clear();
        seen.record.ports = published;
    }
    shared.dns.set_sandbox(id.clone(), names::sandbox(task));
    shared.dns.attach(id, &sandbox.netns).map_err(|e| TaskFailure::new(&e))?;
    names::add_starting(shared, task);
    Ok(sandbox.netns)
}

fn lower_endpoint(endpoint: &EndpointAssignment) -> Result<EndpointConfig, TaskFailure> {
    let mac = endpoint.mac.as_deref().map(|text| {
        text.parse().map_err(|_| TaskFailure { message: format!("invalid MAC address `{text}`"), code: 125 })
    });
    Ok(EndpointConfig {
        network: NetworkId(endpoint.network.0.clone()),
        ipv4: endpoint.ipv4,
        ipv6: endpoint.ipv6,
        mac: mac.transpose()?,
        interface: endpoint.interface_name.clone(),
        gateway_priority: endpoint.gw_priority,
    })
}

fn lower_port(port: &PortAssignment) -> Result<PortRequest, TaskFailure> {
    let protocol = match port.protocol.as_str() {
        "tcp" => Protocol::Tcp,
        "udp" => Protocol::Udp,
        "sctp" => Protocol::Sctp,
        other => {
            return Err(TaskFailure { message: format!("cannot publish ports of protocol `{other}`"), code: 125 });
        }
    };
    Ok(PortRequest { host_ip: port.host_ip, host_ports: port.host_ports, target: port.target, protocol })
}

fn stop_container(shared: &Arc<Shared>, id: &TaskId, by_request: bool) -> bool {
    let task = shared.lock().task(id).cloned();
    let mut succeeded = true;
    if let Some(container) = container_of(shared, id) {
        if by_request {
            if let Some(seen) = shared.lock().observed.tasks.get_mut(id) {
                seen.record.stopped_by_request = true;
            }
            // A task that is being removed needs no record.
            if task.as_ref().is_some_and(|task| task.desired != DesiredTask::Removed) {
                save_task(shared, id);
            }
        }
        hooks::pre_stop(shared, id, &container);
        // Signal and timeout may have changed while the hooks ran, for example to a kill.
        let task = shared.lock().task(id).cloned().or(task);
        let signal = task.as_ref().and_then(|t| t.stop_signal.as_deref()).and_then(parse_signal);
        let timeout = task.as_ref().and_then(|t| t.stop_timeout);
        if let Err(e) = shared.engine.stop(&container, signal, timeout)
            && !matches!(e, EngineError::NotFound { .. })
        {
            tracing::warn!(task = %id, error = chain(&e), "failed to stop a container");
            succeeded = false;
        }
        refresh(shared, &container);
    }
    finish(shared, id);
    succeeded
}

fn remove_sandbox(shared: &Arc<Shared>, id: &TaskId) -> bool {
    let sandbox = SandboxId(id.to_string());
    shared.dns.detach(&sandbox);
    shared.dns.remove_sandbox(&sandbox);
    shared.removals.remove(&shared.netd, sandbox.clone());
    let remains = shared.netd.sandbox(&sandbox).is_some();
    if let Some(seen) = shared.lock().observed.tasks.get_mut(id) {
        seen.sandbox = remains;
        if !seen.sandbox {
            seen.attached.clear();
        }
        seen.unattached.clear();
        seen.record.ports.clear();
    }
    !remains
}

fn remove_container(shared: &Arc<Shared>, id: &TaskId) -> bool {
    let (container, volumes) = {
        let state = shared.lock();
        let volumes = state.task(id).is_some_and(|t| t.remove_volumes || t.one_off);
        (state.observed.tasks.get(id).and_then(|t| t.container.as_ref()).map(|c| c.id.clone()), volumes)
    };
    let mut succeeded = remove_sandbox(shared, id);
    if let Some(container) = container {
        shared.removed_logs.keep(&shared.engine, &container);
        match shared.engine.remove(&container, true, volumes) {
            Ok(()) | Err(EngineError::NotFound { .. }) => {
                if let Some(seen) = shared.lock().observed.tasks.get_mut(id) {
                    seen.container = None;
                }
            }
            Err(e) => {
                succeeded = false;
                tracing::warn!(task = %id, error = chain(&e), "failed to remove a container");
                let info = shared.engine.inspect(&container).ok();
                if let Some(seen) = shared.lock().observed.tasks.get_mut(id) {
                    seen.container = info.as_ref().and_then(observed);
                }
            }
        }
    }
    finish(shared, id);
    succeeded
}

/// Compares netd's networks with the desired ones, and repairs what other programs have changed.
pub(crate) fn repair_networks(shared: &Arc<Shared>) {
    let desired = {
        let state = shared.lock();
        if !state.assigned || !state.observed.busy_networks.is_empty() {
            return;
        }
        if state.observed.tasks.values().any(|t| t.activity.is_some()) {
            return;
        }
        let by_name: BTreeMap<&NetworkName, &NetworkAssignment> =
            state.assignment.networks.iter().map(|n| (&n.name, n)).collect();
        let networks = state.observed.networks.iter().filter_map(|n| lower_network(by_name.get(n)?).ok()).collect();
        let sandboxes = shared.netd.sandboxes().into_iter().map(|s| s.config).collect();
        orch_netd::config::DesiredNetworking { networks, sandboxes }
    };
    match shared.netd.sync(&desired) {
        Ok(report) if !report.done.is_empty() => {
            tracing::warn!(repaired = report.done.len(), "repaired networks that another program had changed");
        }
        Ok(_) => {}
        Err(e) => tracing::warn!(error = chain(&e), "failed to check the networks"),
    }
}
