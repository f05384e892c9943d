//! Standalone containers (`orch container run`). Each is stored as a local assignment that the same reconcile loop executes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use orch_api::control::{AddressRequest, NetworkConnect};
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::node::{ContainerRequest, Created};
use orch_assignment::{EndpointAssignment, NameAssignment, TaskAssignment, TaskNetwork};
use orch_engine::config::ContainerId;
use orch_engine::holds::{Hold, Holder};
use orch_engine::image::{Image, ImageError};
use orch_engine::volume::FileSystem;
use orch_spec::id::{NetworkName, TaskId};
use orch_spec::model::{ExposeSpec, MountSource, NamespaceMode, NetworkMode, PortSpec, ServiceSpec};
use orch_spec::task::{DesiredTask, PortAssignment};

use crate::host::random::random_id;
use crate::resources::image::fetch::fetch_named;
use crate::resources::lease;
use crate::state::record::{LocalTask, RecordError};
use crate::{DEFAULT_NETWORK, Shared, chain};

/// Registers a standalone container; the reconcile loop creates it. With `at_once` it starts immediately, so the containers whose
/// namespaces it joins must be running. The holds keep its image and volumes until it exists.
///
/// # Errors
/// When the name is taken, the image or a network does not exist, or the request is invalid.
pub(crate) async fn create(
    shared: &Arc<Shared>,
    mut request: ContainerRequest,
    desired: DesiredTask,
    at_once: bool,
) -> Result<(Created, Vec<Hold>), ErrorDetail> {
    let id = random_id().map_err(|e| failed(&e))?;
    request.spec.take_egress_label();
    let invalid = |why: String| ErrorDetail::new(ErrorCode::Invalid, why).with_exit_code(125);
    request.spec.egress().map_err(invalid)?;
    request.spec.check_runtime().map_err(|runtime| invalid(runtime.to_string()))?;

    let image = image(shared, &request.spec.image).await?;
    let publish_all = request.publish_all.then(|| publish_all(&mut request.spec, image.config.exposed_ports.keys()));

    for from in &mut request.spec.volumes_from {
        let found = find(shared, &from.source)?;
        from.source.clone_from(&shared.engine.inspect(&found).map_err(|e| failed(&e))?.config.name);
        from.container = true;
    }

    let pid_of = joined_task(shared, &request.spec.pid, at_once)?;
    let ipc_of = joined_task(shared, &request.spec.ipc, at_once)?;

    let name = if request.name.is_empty() { generated_name(&id) } else { request.name.clone() };
    let volumes = volumes(&request.spec);
    let holder = Holder::NewContainer(name.clone());
    let holds = vec![
        shared.engine.volumes().hold(volumes.keys().map(String::as_str), holder.clone()),
        shared.engine.images().hold(&image.id.to_string(), holder).map_err(|e| failed(&e))?,
    ];
    claim_name(shared, &name)?;

    let assembled = assemble(shared, &request, &id, &name, at_once).await;
    let (network, reserved) = match assembled {
        Ok(assembled) => assembled,
        Err(e) => {
            shared.lock().names.remove(&name);
            return Err(e);
        }
    };

    let task = TaskAssignment {
        lease_ms: lease::of_shared_volumes(&shared.lock().assignment, &request.spec),
        id: TaskId::from(id.as_str()),
        container_name: name.clone(),
        spec: Arc::new(request.spec),
        image_id: image.id.to_string(),
        desired,
        remove_volumes: request.auto_remove,
        keeps_stdin: request.keep_stdin,
        network,
        pid_of,
        ipc_of,
        volumes,
        needs_devices: true,
        options: request.options,
        ..TaskAssignment::default()
    };
    let mut local =
        LocalTask { task, auto_remove: request.auto_remove, reserved, connections: BTreeMap::new(), publish_all };

    let inner = shared.clone();
    let created = Created { id, name };
    // All on one thread, so that it completes even if the client disconnects.
    let adding = tokio::task::spawn_blocking(move || {
        // Only this request would start it, once its client is attached. After a crash until then, the next agent removes it.
        if at_once && local.auto_remove && desired == DesiredTask::Created {
            local.task.desired = DesiredTask::Removed;
        }
        let written = inner.records.write_local(&local);
        local.task.desired = desired;

        let mut state = inner.lock();
        state.names.remove(&created.name);
        written?;
        state.retry_resources(&crate::state::plan::resources(&local.task).collect::<BTreeSet<_>>());
        state.locals.insert(local.task.id.clone(), local);
        drop(state);
        inner.touch();
        Ok::<_, RecordError>((created, holds))
    });

    adding.await.map_err(|e| failed(&e))?.map_err(|e| failed(&e))
}

/// The task whose PID or IPC namespace a new container joins.
fn joined_task(shared: &Arc<Shared>, mode: &NamespaceMode, at_once: bool) -> Result<Option<TaskId>, ErrorDetail> {
    match mode {
        NamespaceMode::Container(other) => namespace_owner(shared, other, at_once).map(Some),
        _ => Ok(None),
    }
}

/// The image with this name, fetched from another node if this one lacks it.
async fn image(shared: &Arc<Shared>, name: &str) -> Result<Image, ErrorDetail> {
    let images = shared.engine.images();
    let mut found = images.resolve(name);
    if matches!(found, Err(ImageError::NotFound(_))) {
        let text = |why| format!("image {name} could not be fetched from another node: {why}");
        let fetched = fetch_named(shared, name).await;
        if fetched.map_err(|why| ErrorDetail::new(ErrorCode::Failed, text(why)).with_exit_code(125))? {
            found = images.resolve(name);
        }
    }

    found.map_err(|e| {
        let detail = ErrorDetail::new(ErrorCode::ImageMissing, chain(&e));
        ErrorDetail { subjects: [name.to_owned()].into(), ..detail }
            .with_exit_code(125)
            .with_hint("`orch image ls` lists the images here; `orch image load` and `orch image import` add images")
    })
}

fn failed(error: &dyn std::error::Error) -> ErrorDetail {
    ErrorDetail::new(ErrorCode::Failed, chain(error)).with_exit_code(125)
}

/// Publishes the ports that the image and `expose` declare (`80/tcp`, `8000-8010/udp`), except those that are published already.
/// Returns the added ports.
fn publish_all<'i>(spec: &mut ServiceSpec, exposed: impl Iterator<Item = &'i String>) -> Vec<PortSpec> {
    let requested = spec.ports.len();
    // An image can declare invalid ports.
    let mut wanted: Vec<ExposeSpec> = exposed.filter_map(|text| text.parse().ok()).collect();
    wanted.extend(spec.expose.iter().cloned());

    for ExposeSpec { start, end, protocol } in wanted {
        for target in start..=end {
            if !spec.ports.iter().any(|port| port.target == target && port.protocol == protocol) {
                spec.ports.push(PortSpec { target, protocol, ..PortSpec::default() });
            }
        }
    }

    spec.ports[requested..].to_vec()
}

/// Reserves the name of a new container.
fn claim_name(shared: &Arc<Shared>, name: &str) -> Result<(), ErrorDetail> {
    if !orch_spec::name::is_plain(name) {
        let message = format!(
            "invalid container name `{name}`: use letters, digits, `_`, `.` and `-`, starting with a letter or digit"
        );
        return Err(ErrorDetail::new(ErrorCode::Invalid, message).with_exit_code(125));
    }

    let taken = shared.engine.list().iter().any(|i| i.config.name == name);
    let mut state = shared.lock();
    // A container that is being removed keeps its name until it is gone, which is also when the removal request returns.
    let exists = |id: &TaskId| state.observed.tasks.get(id).is_some_and(|seen| seen.container.is_some());
    let desired = state
        .desired()
        .iter()
        .any(|task| task.container_name == name && (task.desired != DesiredTask::Removed || exists(&task.id)));

    if taken || desired || !state.names.insert(name.to_owned()) {
        return Err(ErrorDetail::new(ErrorCode::Conflict, format!("a container named {name} already exists"))
            .with_exit_code(125)
            .with_hint(format!("choose another --name, or remove it with `orch container rm {name}`")));
    }
    Ok(())
}

/// Two words and the beginning of the id: easy to remember, and unique enough to be free at the first attempt.
fn generated_name(id: &str) -> String {
    const FIRST: [&str; 16] = [
        "brisk", "calm", "clear", "deft", "eager", "fair", "fleet", "glad", "keen", "light", "neat", "prompt", "quick",
        "sharp", "spry", "swift",
    ];
    const SECOND: [&str; 16] = [
        "badger", "crane", "dolphin", "falcon", "finch", "gecko", "heron", "ibis", "lynx", "marten", "otter", "plover",
        "raven", "seal", "swan", "wren",
    ];
    let digit = |at: usize| id.as_bytes().get(at).and_then(|b| char::from(*b).to_digit(16)).unwrap_or(0) as usize;
    format!("{}-{}-{}", FIRST[digit(0)], SECOND[digit(1)], &id[2..8])
}

/// The named volumes of a request. They are global, so the key equals the name.
fn volumes(spec: &ServiceSpec) -> BTreeMap<String, String> {
    spec.volumes
        .iter()
        .filter_map(|mount| match &mount.source {
            MountSource::Volume { name: Some(name), .. } => Some((name.clone(), name.clone())),
            _ => None,
        })
        .collect()
}

/// Creates the named volumes that a new container mounts, and claims those that it writes to.
fn prepare_volumes(shared: &Arc<Shared>, request: &ContainerRequest) -> Result<(), ErrorDetail> {
    for mount in &request.spec.volumes {
        let MountSource::Volume { name, labels, .. } = &mount.source else { continue };
        let file_system = request.options.volume_options.get(&mount.target).map_or(Ok(None), FileSystem::of);
        let file_system = file_system.map_err(|why| ErrorDetail::new(ErrorCode::Invalid, why).with_exit_code(125))?;
        let Some(name) = name else { continue };

        ensure_volume(shared, name, labels, file_system)?;
        if !mount.read_only {
            crate::resources::copies::claim_for_writer(shared, name)
                .map_err(|e| ErrorDetail::new(ErrorCode::Failed, chain(&e)).with_exit_code(125))?;
        }
    }
    Ok(())
}

/// Prepares the volumes of a new container and reserves its addresses. Returns its network, and the networks on which it has a reservation.
async fn assemble(
    shared: &Arc<Shared>,
    request: &ContainerRequest,
    id: &str,
    name: &str,
    at_once: bool,
) -> Result<(TaskNetwork, Vec<String>), ErrorDetail> {
    prepare_volumes(shared, request)?;

    let spec = &request.spec;
    let names: Vec<String> = match &spec.network_mode {
        NetworkMode::None => return Ok((TaskNetwork::None, Vec::new())),
        NetworkMode::Host => {
            if !spec.ports.is_empty() {
                let message = "a container on the host's network cannot publish ports";
                return Err(ErrorDetail::new(ErrorCode::Invalid, message)
                    .with_exit_code(125)
                    .with_hint("its ports are the host's ports"));
            }
            return Ok((TaskNetwork::Host, Vec::new()));
        }
        NetworkMode::Container(other) | NetworkMode::Service(other) => {
            return Ok((TaskNetwork::Task(namespace_owner(shared, other, at_once)?), Vec::new()));
        }
        NetworkMode::Bridge => vec![DEFAULT_NETWORK.to_owned()],
        NetworkMode::Network(network) => vec![network.clone()],
        NetworkMode::Stack => spec.networks.keys().cloned().collect(),
    };

    let mut endpoints = Vec::new();
    let mut reserved = Vec::new();
    for (order, network) in names.into_iter().enumerate() {
        let attachment = spec.networks.get(&network);
        let v4 = |a: std::net::IpAddr| if let std::net::IpAddr::V4(a) = a { Some(a) } else { None };
        let v6 = |a: std::net::IpAddr| if let std::net::IpAddr::V6(a) = a { Some(a) } else { None };
        let mac = attachment.and_then(|a| a.mac_address.clone());
        let mac = if order == 0 { mac.or_else(|| spec.mac_address.clone()) } else { mac };
        let request = AddressRequest {
            holder: id.to_owned(),
            name: name.to_owned(),
            aliases: with_host_name(attachment.map(|a| a.aliases.clone()).unwrap_or_default(), spec),
            ipv4: attachment.and_then(|a| a.ipv4_address).and_then(v4),
            ipv6: attachment.and_then(|a| a.ipv6_address).and_then(v6),
            mac: mac.clone(),
        };

        let address = shared.control.reserve_address(network.clone(), request).await.map_err(|e| e.with_exit_code(125));
        let address = match address {
            Ok(address) => address,
            Err(e) => {
                release_addresses(shared.clone(), id.to_owned(), reserved);
                return Err(e);
            }
        };

        reserved.push(network.clone());
        endpoints.push(EndpointAssignment {
            network: NetworkName(network),
            ipv4: address.ipv4,
            ipv6: address.ipv6,
            mac,
            interface_name: attachment.and_then(|a| a.interface_name.clone()),
            gw_priority: attachment.map_or(0, |a| a.gw_priority),
            links: spec.links.iter().map(|link| (link.alias.clone(), link.target.clone())).collect(),
            link_local: attachment.map(|a| a.link_local_ips.clone()).unwrap_or_default(),
        });
    }

    let ports = spec
        .ports
        .iter()
        .map(|port| PortAssignment {
            host_ip: port.host_ip,
            host_ports: port.published.map_or((0, 0), |p| (p.start, p.end)),
            target: port.target,
            protocol: port.protocol.to_string(),
        })
        .collect();
    Ok((TaskNetwork::Endpoints { endpoints, ports }, reserved))
}

/// The names for a reservation. Through it, other nodes learn the container's host name.
fn with_host_name(mut aliases: Vec<String>, spec: &ServiceSpec) -> Vec<String> {
    aliases.extend(spec.hostname.as_deref().filter(|name| !name.is_empty()).map(NameAssignment::of_host));
    aliases
}

/// Connects a standalone container to another network; the reconcile loop creates the interface.
///
/// # Errors
/// When the container or network does not exist, the container has no network of its own or is already connected to this one, or the
/// address is taken.
pub(crate) async fn connect(shared: &Arc<Shared>, id: &TaskId, request: NetworkConnect) -> Result<(), ErrorDetail> {
    let name = check_endpoints(shared, id, |endpoints, name| {
        let is_connected = endpoints.iter().any(|endpoint| endpoint.network.0 == request.network);
        let message = format!("container {name} is already connected to network {}", request.network);
        if is_connected { Err(ErrorDetail::new(ErrorCode::Conflict, message)) } else { Ok(name.to_owned()) }
    })?;

    let spec = shared.lock().locals.get(id).map(|local| local.task.spec.clone()).unwrap_or_default();
    let address_request = AddressRequest {
        holder: id.to_string(),
        name,
        aliases: with_host_name(request.aliases.clone(), &spec),
        ipv4: request.ipv4,
        ipv6: request.ipv6,
        mac: request.mac.clone(),
    };
    let network = request.network.clone();
    let address = shared.control.reserve_address(network.clone(), address_request).await?;

    let endpoint = EndpointAssignment {
        network: NetworkName(network.clone()),
        ipv4: address.ipv4,
        ipv6: address.ipv6,
        mac: request.mac.clone(),
        gw_priority: request.gw_priority,
        links: request.links.clone(),
        link_local: request.link_local.clone(),
        ..EndpointAssignment::default()
    };
    let added = change_endpoints(shared, id, |Places { endpoints, reserved, connections }| {
        endpoints.push(endpoint);
        connections.insert(network.clone(), request);
        if !reserved.contains(&network) {
            reserved.push(network.clone());
        }
    })
    .await;

    if added.is_err() {
        // The container was removed in the meantime.
        release_addresses(shared.clone(), id.to_string(), vec![network]);
    }
    added
}

/// Disconnects a standalone container from a network. Its address is released once the reconcile loop has removed the interface.
///
/// # Errors
/// When the container does not exist, or is not connected to the network.
pub(crate) async fn disconnect(shared: &Arc<Shared>, id: &TaskId, network: &str) -> Result<(), ErrorDetail> {
    check_endpoints(shared, id, |endpoints, name| {
        let is_connected = endpoints.iter().any(|endpoint| endpoint.network.0 == network);
        let message = format!("container {name} is not connected to network {network}");
        if is_connected { Ok(()) } else { Err(ErrorDetail::new(ErrorCode::NotFound, message)) }
    })?;

    change_endpoints(shared, id, |places| {
        places.endpoints.retain(|endpoint| endpoint.network.0 != network);
        places.connections.remove(network);
    })
    .await?;

    let mut version = shared.version.subscribe();
    while is_attached(shared, id, network) && version.changed().await.is_ok() {}

    shared.control.release_address(network.to_owned(), id.to_string()).await?;
    // Last, so that an agent that crashes in between still knows that it must release the address.
    change_endpoints(shared, id, |places| places.reserved.retain(|reserved| reserved != network)).await
}

fn is_attached(shared: &Shared, id: &TaskId, network: &str) -> bool {
    let state = shared.lock();
    state.observed.tasks.get(id).is_some_and(|seen| seen.attached.iter().any(|name| name.0 == network))
}

/// Reserves a container's addresses again, under its present name.
///
/// # Errors
/// The control plane's.
pub(crate) async fn reserve_again(shared: &Arc<Shared>, id: &TaskId) -> Result<(), ErrorDetail> {
    let (name, endpoints) = named_endpoints(shared, id);
    let local = shared.lock().locals.get(id).cloned().unwrap_or_default();
    let spec = local.task.spec;

    for endpoint in endpoints {
        let aliases = match local.connections.get(&endpoint.network.0) {
            Some(connection) => Some(connection.aliases.clone()),
            None => spec.networks.get(&endpoint.network.0).map(|attachment| attachment.aliases.clone()),
        };
        let request = AddressRequest {
            holder: id.to_string(),
            name: name.clone(),
            aliases: with_host_name(aliases.unwrap_or_default(), &spec),
            ipv4: endpoint.ipv4,
            ipv6: endpoint.ipv6,
            mac: endpoint.mac.clone(),
        };
        shared.control.reserve_address(endpoint.network.0, request).await?;
    }
    Ok(())
}

/// The name and the endpoints of a standalone container.
fn named_endpoints(shared: &Arc<Shared>, id: &TaskId) -> (String, Vec<EndpointAssignment>) {
    let state = shared.lock();
    match state.locals.get(id).map(|local| &local.task) {
        Some(TaskAssignment { container_name, network: TaskNetwork::Endpoints { endpoints, .. }, .. }) => {
            (container_name.clone(), endpoints.clone())
        }
        _ => Default::default(),
    }
}

/// Calls `check` with the endpoints and the name of a standalone container that has a network of its own.
fn check_endpoints<T>(
    shared: &Arc<Shared>,
    id: &TaskId,
    check: impl FnOnce(&[EndpointAssignment], &str) -> Result<T, ErrorDetail>,
) -> Result<T, ErrorDetail> {
    let state = shared.lock();
    let Some(local) = state.locals.get(id) else {
        return Err(ErrorDetail::new(ErrorCode::Conflict, format!("container {id} belongs to a stack"))
            .with_hint("the control plane manages its networks: connect its task instead"));
    };

    let name = &local.task.container_name;
    let used = match &local.task.network {
        TaskNetwork::Endpoints { endpoints, .. } => return check(endpoints, name),
        TaskNetwork::Host => "the host's network",
        TaskNetwork::Task(_) => "the network of another container",
        TaskNetwork::None => "no network",
    };
    Err(ErrorDetail::new(
        ErrorCode::Conflict,
        format!("container {name} uses {used} and cannot be connected to other networks"),
    ))
}

/// What the record of a standalone container has about its networks.
struct Places<'a> {
    endpoints: &'a mut Vec<EndpointAssignment>,
    reserved: &'a mut Vec<String>,
    connections: &'a mut BTreeMap<String, NetworkConnect>,
}

/// Changes the networks of a standalone container, and saves its record.
async fn change_endpoints(
    shared: &Arc<Shared>,
    id: &TaskId,
    change: impl FnOnce(Places<'_>),
) -> Result<(), ErrorDetail> {
    {
        let mut state = shared.lock();
        let gone = || ErrorDetail::new(ErrorCode::NotFound, format!("no such container: {id}"));
        let local = state.locals.get_mut(id).filter(|local| local.task.desired != DesiredTask::Removed);
        let LocalTask { task, reserved, connections, .. } = local.ok_or_else(gone)?;
        let TaskNetwork::Endpoints { endpoints, .. } = &mut task.network else { return Err(gone()) };

        change(Places { endpoints, reserved, connections });
        if let Some(seen) = state.observed.tasks.get_mut(id) {
            seen.unattached.clear();
        }
    }
    save(shared, id).await
}

/// Saves the record of a standalone container as it is now, then wakes the reconcile loop. The file is synced on a thread of its own
/// without the state's lock: on a busy disk that can take seconds. It completes even if the client disconnects.
async fn save(shared: &Arc<Shared>, id: &TaskId) -> Result<(), ErrorDetail> {
    let inner = shared.clone();
    let id = id.clone();
    let saving = tokio::task::spawn_blocking(move || {
        let saved = inner.records.save_local(|| inner.lock().locals.get(&id).cloned());
        inner.touch();
        inner.cut_stops_short();
        saved
    });
    let saved = saving.await.map_err(|e| ErrorDetail::new(ErrorCode::Failed, e.to_string()))?;
    saved.map_err(|e| ErrorDetail::new(ErrorCode::Failed, chain(&e)))
}

/// Creates a volume with these labels and this file system, unless it exists.
fn ensure_volume(
    shared: &Arc<Shared>,
    name: &str,
    labels: &BTreeMap<String, String>,
    file_system: Option<FileSystem>,
) -> Result<(), ErrorDetail> {
    let volumes = shared.engine.volumes();
    crate::resources::copies::check_writable(shared, name).map_err(|detail| detail.with_exit_code(125))?;

    let assignment = shared.lock().assignment.clone();
    let lost = assignment.volumes.iter().find(|volume| volume.name == name && !volume.problem.is_empty());
    let has_had_data = lost.is_some() || assignment.volumes_with_data.contains(name);
    if has_had_data && !volumes.inspect(name).is_ok_and(|volume| volume.stamp.is_some()) {
        let plain =
            || format!("volume {name} has had data, but it is missing: bring it back, or run `orch volume rm {name}`");
        let problem = lost.map_or_else(plain, |lost| lost.problem.clone());
        return Err(ErrorDetail::new(ErrorCode::Conflict, problem).with_exit_code(125));
    }

    if let Some(node) = shared.control.volume_elsewhere(name)
        && !volumes.inspect(name).is_ok_and(|volume| volume.stamp.is_some())
    {
        let text = format!(
            "the data of volume {name} is on {node}: run the container there, or use `orch volume export {name}`"
        );
        return Err(ErrorDetail::new(ErrorCode::Conflict, text).with_exit_code(125));
    }

    // Docker mounts the existing volume, and the data then goes to another place than the caller named.
    if file_system.is_some() && volumes.inspect(name).is_ok_and(|volume| volume.file_system != file_system) {
        let text = format!("volume {name} already exists with other driver options");
        return Err(ErrorDetail::new(ErrorCode::Invalid, text).with_exit_code(125));
    }

    if volumes.inspect(name).is_err()
        && let Err(e) =
            volumes.create_for(Some(crate::state::lower::STANDALONE_GROUP), name, labels.clone(), file_system)
        && volumes.inspect(name).is_err()
    {
        return Err(ErrorDetail::new(ErrorCode::Failed, chain(&e)).with_exit_code(125));
    }

    shared.lock().observed.volumes.insert(name.to_owned());
    Ok(())
}

fn find(shared: &Arc<Shared>, reference: &str) -> Result<ContainerId, ErrorDetail> {
    shared.engine.find(reference).map_err(|e| ErrorDetail::new(ErrorCode::NotFound, chain(&e)).with_exit_code(125))
}

/// The task of the container whose namespace is joined. It must be running if the new container is to start `at_once`.
fn namespace_owner(shared: &Arc<Shared>, reference: &str, at_once: bool) -> Result<TaskId, ErrorDetail> {
    let container = find(shared, reference)?;
    let state = shared.lock();
    if at_once && !state.runs(&container) {
        return Err(not_running(reference));
    }
    Ok(state.task_of(&container).cloned().unwrap_or_else(|| TaskId::from(container.0.as_str())))
}

fn not_running(name: &str) -> ErrorDetail {
    ErrorDetail::new(
        ErrorCode::Conflict,
        format!("container {name} is not running, so its namespaces cannot be shared"),
    )
    .with_exit_code(125)
    .with_hint("start it first, which also wakes a sleeping one")
}

/// Refuses a start that would wait for another container, possibly indefinitely.
///
/// # Errors
/// When a container whose namespaces this one shares is not running.
pub(crate) fn check_owners(shared: &Arc<Shared>, id: &TaskId) -> Result<(), ErrorDetail> {
    let state = shared.lock();
    match state.task(id).and_then(|task| crate::state::plan::owners(task).find(|owner| !task_runs(&state, owner))) {
        None => Ok(()),
        Some(owner) => Err(not_running(state.task(owner).map_or(owner.as_str(), |task| &task.container_name))),
    }
}

fn task_runs(state: &crate::state::State, id: &TaskId) -> bool {
    let container = state.observed.tasks.get(id).and_then(|seen| seen.container.as_ref());
    container.is_some_and(|container| state.runs(&container.id))
}

/// Removes the record of a standalone container that is gone, and releases its addresses.
pub(crate) fn remove_record(shared: &Arc<Shared>, id: &TaskId) {
    let local = shared.lock().locals.remove(id);
    let Some(local) = local else { return };

    // Requests that wait for the removal check again.
    shared.touch();
    release_addresses(shared.clone(), id.to_string(), local.reserved);

    // Nothing needs to wait for this: ids are never reused.
    let inner = shared.clone();
    let id = id.clone();
    tokio::task::spawn_blocking(move || inner.records.remove_local(&id));
}

fn release_addresses(shared: Arc<Shared>, holder: String, networks: Vec<String>) {
    if networks.is_empty() {
        return;
    }
    tokio::spawn(async move {
        for network in networks {
            if let Err(e) = shared.control.release_address(network, holder.clone()).await {
                tracing::warn!(container = holder, error = %e, "failed to release a container address");
            }
        }
    });
}

/// Changes the desired state of a standalone container and saves its record.
///
/// # Errors
/// When the container belongs to a stack, is to run during its removal, or its record cannot be written.
pub(crate) async fn change_task(
    shared: &Arc<Shared>,
    id: &TaskId,
    change: impl FnOnce(&mut TaskAssignment),
) -> Result<(), ErrorDetail> {
    change_task_if(shared, id, |_| Ok(()), change).await
}

/// Changes a standalone task if a check allows it. No other request comes between the two.
pub(crate) async fn change_task_if(
    shared: &Arc<Shared>,
    id: &TaskId,
    check: impl FnOnce(&crate::state::State) -> Result<(), ErrorDetail>,
    change: impl FnOnce(&mut TaskAssignment),
) -> Result<(), ErrorDetail> {
    {
        let mut state = shared.lock();
        check(&state)?;
        let Some(local) = state.locals.get_mut(id) else {
            return Err(ErrorDetail::new(ErrorCode::Conflict, format!("container {id} belongs to a stack"))
                .with_hint("use the stack commands: `orch stop`, `orch start`, `orch rm`"));
        };

        let mut task = local.task.clone();
        change(&mut task);
        // A removal is final: it may have begun, and its client waits for it.
        match (local.task.desired, task.desired) {
            (DesiredTask::Removed, DesiredTask::Running | DesiredTask::Paused) => {
                let text = format!("container {} is being removed", task.container_name);
                return Err(ErrorDetail::new(ErrorCode::Conflict, text));
            }
            (DesiredTask::Removed, DesiredTask::Created | DesiredTask::Stopped) => return Ok(()),
            _ => local.task = task,
        }

        // The new request supersedes an earlier failure.
        state.errors.remove(id);
    }
    save(shared, id).await
}
