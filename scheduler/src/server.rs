//! The control plane's part of the HTTP API; see [`orch_api::routes`] for the table. Handlers translate; the state machine decides.

pub mod authority;
mod backup;
mod before_up;
mod binds;
mod change;
pub mod cluster;
mod definition;
mod encryption;
mod image;
mod ingress;
mod node;
mod object;
mod placement;
mod release;
mod rules;
mod service;
pub mod snapshot;
mod stack_data;
mod status;
mod stream;
pub mod tail;
mod trust;
pub(crate) mod view;
mod volume;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::Router;
use axum::extract::rejection::JsonRejection;
use axum::extract::rejection::QueryRejection;
use axum::extract::{DefaultBodyLimit, Path, Query, State as Inject};
use orch_api::control::{
    ActRequest, AddressRequest, AddressResponse, ApplyRequest, ApplyResponse, DesiredRequest, DownRequest, Goal,
    ImageResolver, IndexResponse, NetworkConnect, NetworkCreate, NetworkView, NodeView, Reachability, RunRequest,
    RunResponse, ScaleRequest, StackSummary, StackView, TakeoverRequest, TaskView, UpOptions, VolumeCreate, VolumeView,
};
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::query::{HolderQuery, TaskQuery};
use orch_api::router::Serve;
use orch_api::routes;
use orch_core::plan;
use orch_core::{
    Act, Action, Answer, ApplyStack, AttachTask, Command, DetachTask, Down, NetworkDefinition, NewNetwork, NewVolume,
    ReserveAddress, RunOneOff, Scale, SetTaskDesired, State, Task,
};
use orch_spec::id::{NetworkName, NodeId, TaskId};
use orch_spec::model::{IpamPool, ServiceSpec, StackSpec};

use self::image::{MissingImage, Resolved};
pub use crate::arrival;
use crate::control::Control;
use crate::peer::volumes::Nodes;
use crate::plan_view::response;
use crate::refused::{MAX_JSON_BYTES, Refused, Reply};
use crate::request;
use crate::stack_snapshots::Data;

/// How long a change waits for the first node after the agent's start.
const FIRST_NODE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a change waits for a `down` to finish: the usual grace period of containers, and some time for slow ones.
const DOWN_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a removal waits for the nodes.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait until the nodes have applied the service routes: as long as a task that is to be stopped waits for its drain.
const ROUTES_TIMEOUT: Duration = Duration::from_secs(3);
/// How long `start` waits for the processes of sleeping containers.
const WAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The default network, created for the first standalone container that needs it.
const DEFAULT_NETWORK: &str = "bridge";

/// The state of the handlers.
struct Server {
    control: Control,
    images: Arc<dyn ImageResolver>,
    /// `None` for a control plane without a node.
    data: Option<Data>,
    /// Likewise.
    nodes: Option<Nodes>,
}

type Injected = Inject<Arc<Server>>;
type Body<T> = Result<Json<T>, JsonRejection>;
type Asked<T> = Result<Query<T>, QueryRejection>;

fn not_found(kind: &str, name: &str) -> Refused {
    let detail = ErrorDetail::new(ErrorCode::NotFound, format!("no such {kind}: {name}"));
    let lister = match kind {
        "stack" => "`orch ls` lists the stacks that exist",
        "network" => "`orch network ls` lists the networks that exist",
        "volume" => "`orch volume ls` lists the volumes that exist",
        "task" => "`orch task ls` lists the tasks that exist",
        "node" => "`orch node ls` lists the nodes",
        "notification" => "`orch notify ls` lists the notifications",
        _ => return detail.into(),
    };
    detail.with_hint(lister).into()
}

/// All routes.
pub fn routes(control: Control, images: Arc<dyn ImageResolver>, host: Option<(Data, Nodes)>) -> Router {
    let (data, nodes) = host.unzip();
    let server = Server { control, images, data, nodes };
    Router::new()
        .serve(&routes::STACKS, stacks)
        .serve(&routes::STACK, stack)
        .serve(&routes::WATCH_STACK, stream::watch)
        .serve(&routes::STACK_REACHABILITY, reachable)
        .serve(&routes::PLAN_STACK, plan_up)
        .serve(&routes::PLAN_TAKEOVER, plan_takeover)
        .serve(&routes::PLAN_BINDS, binds::plan)
        .serve(&routes::APPLY_STACK, apply)
        .serve(&routes::CHANGE_STACK, change::change)
        .serve(&routes::PLAN_CHANGE, change::plan)
        .serve(&routes::REQUEST, change::result)
        .serve(&routes::RELEASES, release::list)
        .serve(&routes::RELEASE, release::inspect)
        .serve(&routes::ROLL_BACK_STACK, release::rollback)
        .serve(&routes::REMOVE_STACK, down)
        .serve(&routes::ACT_ON_STACK, act)
        .serve(&routes::SCALE_STACK, scale)
        .serve(&routes::RUN_ONE_OFF, run)
        .serve(&routes::TASKS, tasks)
        .serve(&routes::TASK, task)
        .serve(&routes::SET_TASK_DESIRED, desired)
        .serve(&routes::CONNECT_TASK, connect)
        .serve(&routes::DISCONNECT_TASK, disconnect)
        .serve(&routes::EVENTS, stream::events)
        .serve(&routes::NETWORKS, networks)
        .serve(&routes::CREATE_NETWORK, create_network)
        .serve(&routes::NETWORK, network)
        .serve(&routes::REMOVE_NETWORK, remove_network)
        .serve(&routes::RESERVE_ADDRESS, reserve)
        .serve(&routes::RELEASE_ADDRESS, release)
        .serve(&routes::VOLUMES, volumes)
        .serve(&routes::CREATE_VOLUME, create_volume)
        .serve(&routes::VOLUME, volume)
        .serve(&routes::REMOVE_VOLUME, volume::remove_recorded)
        .serve(&routes::REMOVE_VOLUME_COPIES, volume::remove)
        .serve(&routes::EXPLAIN_TASK, service::why)
        .serve(&routes::ENCRYPTION, encryption::show)
        .serve(&routes::CHANGE_ENCRYPTION, encryption::change)
        .serve(&routes::NODES, self::nodes)
        .serve(&routes::NODE, node::node)
        .serve(&routes::UPDATE_NODE, node::update)
        .serve(&routes::REMOVE_NODE, node::remove)
        .serve(&routes::SERVICES, service::services)
        .serve(&routes::SERVICE, service::service)
        .serve(&routes::SERVICE_DEFINITION, definition::show)
        .serve(&routes::PUT_SERVICE, definition::put)
        .serve(&routes::REMOVE_SERVICE, service::remove)
        .serve(&routes::UPDATE_SERVICE, service::update)
        .serve(&routes::ROLL_BACK_SERVICE, service::rollback)
        .serve(&routes::RUN_JOB, service::start_run)
        .serve(&routes::TRUST_RULES, trust::list)
        .serve(&routes::ADD_TRUST_RULE, trust::add)
        .serve(&routes::REMOVE_TRUST_RULES, trust::remove)
        .merge(ingress::routes())
        .merge(status::routes())
        .merge(object::routes())
        .merge(placement::routes())
        .layer(DefaultBodyLimit::max(MAX_JSON_BYTES))
        .with_state(Arc::new(server))
}

async fn propose(server: &Server, command: Command) -> Result<(u64, Answer), Refused> {
    propose_with(server, command, None).await
}

async fn propose_with(server: &Server, command: Command, goal: Option<Goal>) -> Result<(u64, Answer), Refused> {
    encryption::check_managers(&server.control, &command).await?;
    before_up::check_service_rollback(server, &command).await?;
    let warnings = before_up::take_snapshots(server, &command).await?;
    let starts = matches!(goal, Some(Goal::Started | Goal::Ready));
    let (index, mut answer) = server.control.propose_with(command, goal).await?;
    answer.warnings.extend(warnings);
    if let Some(targets) = answer.targets.as_ref().filter(|_| starts) {
        let now_ms = orch_api::clock::now_ms();
        let lost =
            server.control.read(|state| state.lost_data(&targets.stack, |it| targets.services.contains(it), now_ms));
        answer.warnings.extend(lost);
    }
    Ok((index, answer))
}

/// The services that a request changes: the selected ones and their dependencies.
fn affected_services<'a>(
    server: &Server,
    spec: &'a StackSpec,
    chosen: &[String],
    no_deps: bool,
) -> Result<Vec<(&'a str, &'a ServiceSpec)>, Refused> {
    let selected = server.control.read(|state| plan::selected_services(state, spec, chosen, no_deps))?;
    let found = spec.services.iter().filter(|(name, _)| selected.contains(*name));
    Ok(found.map(|(name, service)| (name.as_str(), service)).collect())
}

/// Waits until a change can be planned: a node must have reported its routes, which decide which addresses are free, and a `down` of the
/// same stack must be finished, even when its client has disconnected.
async fn wait_until_plannable(control: &Control, stack: &str) {
    control.wait_until(FIRST_NODE_TIMEOUT, |state| !state.nodes.is_empty()).await;
    let is_removed = |state: &State| state.stacks.get(stack).is_some_and(|stack| stack.removing.is_some());
    control.wait_until(DOWN_TIMEOUT, |state| !is_removed(state) && state.check_not_restoring(stack).is_ok()).await;
}

/// The command of an `up`, the images that no node has, and the volumes that nodes have without a record.
async fn up_command(
    server: &Server,
    name: &str,
    request: ApplyRequest,
) -> Result<(ApplyStack, Vec<MissingImage>, Vec<String>), Refused> {
    if request.spec.name != name {
        let message = format!("the stack in the path is {name}, that of the body {}", request.spec.name);
        return Err(ErrorDetail::new(ErrorCode::Invalid, message).into());
    }
    wait_until_plannable(&server.control, name).await;
    let options = request.options;
    if options.rollback {
        server.control.read(release::require_support)?;
    }
    stack_data::check(&server.control, &request.spec, options.ttl_ms.is_some(), options.share_binds).await?;
    ingress::check(&server.control, &request.spec).await?;
    let existing = volume::check(server, &request.spec, &options).await?;
    let mut services = affected_services(server, &request.spec, &options.services, options.no_deps)?;
    services.retain(|(service, _)| options.scale.get(*service) != Some(&0));
    let Resolved { images, missing } = image::resolve(server, services.into_iter()).await;
    let command = ApplyStack { spec: request.spec, files: request.files, options, images };
    Ok((command, missing, existing))
}

async fn plan_up(Inject(server): Injected, Path(name): Path<String>, body: Body<ApplyRequest>) -> Reply<ApplyResponse> {
    let Json(request) = body?;
    let (mut command, missing, _) = up_command(&server, &name, request).await?;
    let initiator = request::initiator();
    // An image that has yet to be pulled has no id.
    command.images.extend(missing.iter().map(|image| (image.reference.clone(), String::new())));
    before_up::check_paths(&server, &command).await?;
    let (index, answer) = server.control.read(|state| (state.index, state.plan_up(initiator.as_ref(), &command)));
    let mut response = response(index, answer?);
    image::plan_pulls(&mut response.plan, &missing);
    // A fresh snapshot does not count: another command has taken it, and it may lack writes.
    let needs_snapshot = || !server.control.snapshots_before(&Command::ApplyStack(command)).is_empty();
    response.needs_snapshot = server.control.read(State::has_releases).then(needs_snapshot);
    Ok(Json(response))
}

async fn plan_takeover(
    Inject(server): Injected,
    Path(name): Path<String>,
    body: Body<TakeoverRequest>,
) -> Reply<ApplyResponse> {
    let Json(TakeoverRequest { apply, networks }) = body?;
    let (mut command, missing, _) = up_command(&server, &name, apply).await?;
    command.images.extend(missing.iter().map(|image| (image.reference.clone(), String::new())));
    let state = server.control.read(|state| state.without_networks(&networks));
    let mut response = response(state.index, state.plan_up(request::initiator().as_ref(), &command)?);
    image::plan_pulls(&mut response.plan, &missing);
    Ok(Json(response))
}

async fn apply(Inject(server): Injected, Path(name): Path<String>, body: Body<ApplyRequest>) -> Reply<ApplyResponse> {
    let Json(request) = body?;
    let goal = request.goal.clone();
    let (command, missing, existing) = up_command(&server, &name, request).await?;
    image::refuse_missing(&missing)?;
    before_up::check_paths(&server, &command).await?;
    let creation = before_up::try_repository(&server, &command).await?;
    let shared =
        crate::shared_binds::shared_path(&server.control, &command.spec, true).filter(|_| !command.options.share_binds);
    let (index, mut answer) = propose_with(&server, Command::ApplyStack(command), goal).await?;
    answer.warnings.extend(shared.map(|(path, other)| format!("stack {other} can write to {path}, too")));
    answer.warnings.extend(server.control.read(|state| crate::snapshot_view::backup_problems(state, &name)));
    let mut response = response(index, answer);
    creation.add_to(&mut response);
    volume::mark_existing(&mut response, &existing);
    Ok(Json(response))
}

async fn down(Inject(server): Injected, Path(name): Path<String>, body: Body<DownRequest>) -> Reply<ApplyResponse> {
    let Json(request) = body?;
    server.control.wait_until(DOWN_TIMEOUT, |state| state.check_not_restoring(&name).is_ok()).await;
    let command = Down {
        stack: name,
        volumes: request.volumes,
        services: request.services,
        timeout: request.timeout,
        remove_orphans: request.remove_orphans,
    };
    let (index, answer) = propose(&server, Command::RemoveStack(command)).await?;
    Ok(Json(response(index, answer)))
}

async fn act(Inject(server): Injected, Path(name): Path<String>, body: Body<ActRequest>) -> Reply<ApplyResponse> {
    let Json(request) = body?;
    let command = Act {
        stack: name.clone(),
        services: request.services,
        tasks: request.tasks.into_iter().map(TaskId::from).collect(),
        action: request.action,
        timeout: request.timeout,
        signal: request.signal,
        no_deps: request.no_deps,
        remove_volumes: request.remove_volumes,
        stop: request.stop,
        implicit: request.implicit,
    };
    let (index, answer) = propose(&server, Command::Act(command)).await?;
    if request.action == Action::Start {
        await_wakes(&server.control, &name, index).await;
    }
    Ok(Json(response(index, answer)))
}

/// Waits for the processes of the tasks that an entry has woken. A sleeping task counts as running, so no result tells that.
async fn await_wakes(control: &Control, stack: &str, index: u64) {
    let is_waking = |task: &Task| task.status.sleeping && task.changed == index;
    control.wait_until(WAKE_TIMEOUT, |state| !state.stack_tasks(stack).any(is_waking)).await;
}

async fn scale(Inject(server): Injected, Path(name): Path<String>, body: Body<ScaleRequest>) -> Reply<ApplyResponse> {
    let Json(request) = body?;
    let command = Scale { stack: name, services: request.services, no_deps: request.no_deps, timeout: request.timeout };
    let (index, answer) = propose_with(&server, Command::Scale(command), request.goal).await?;
    Ok(Json(response(index, answer)))
}

async fn run(Inject(server): Injected, Path(name): Path<String>, body: Body<RunRequest>) -> Reply<RunResponse> {
    let Json(request) = body?;
    wait_until_plannable(&server.control, &name).await;
    let copy = request.stack.as_ref().and_then(|spec| spec.copy.clone());
    crate::shared_binds::check_service(&server.control, &name, copy, &request.spec)?;
    let mut services = vec![(request.service.as_str(), &*request.spec)];
    if let Some(spec) = &request.stack {
        stack_data::check(&server.control, spec, false, false).await?;
        ingress::check(&server.control, spec).await?;
        volume::check(&server, spec, &UpOptions::default()).await?;
        let others = affected_services(&server, spec, std::slice::from_ref(&request.service), request.no_deps)?;
        services.extend(others.into_iter().filter(|(service, _)| *service != request.service));
    }
    let images = image::ids(&server, services.into_iter()).await?;
    let command = RunOneOff {
        spec: request.stack.clone(),
        stack: name,
        files: request.files,
        service: request.service,
        one_off: request.spec,
        container_name: request.container_name,
        start: request.start,
        no_deps: request.no_deps,
        use_aliases: request.use_aliases,
        remove_orphans: request.remove_orphans,
        ignore_orphans: request.ignore_orphans,
        remove_ended: request.remove_ended,
        images,
    };
    let (index, answer) = propose_with(&server, Command::RunOneOff(command), request.goal).await?;
    let Some(task) = answer.task else { return Err(ErrorDetail::new(ErrorCode::Failed, "no task was created").into()) };
    let container_name = server.control.read(|state| state.tasks.get(&task).map(|t| t.container_name.clone()));
    Ok(Json(RunResponse {
        index,
        task: task.to_string(),
        container_name: container_name.unwrap_or_default(),
        plan: crate::plan_view::plan(&answer.plan),
        warnings: answer.warnings,
        request: answer.tracked,
    }))
}

async fn desired(Inject(server): Injected, Path(id): Path<String>, body: Body<DesiredRequest>) -> Reply<IndexResponse> {
    let Json(request) = body?;
    let command = SetTaskDesired {
        task: id.into(),
        desired: request.desired,
        timeout: request.timeout,
        signal: request.signal,
        remove_volumes: request.remove_volumes,
    };
    let (index, _) = propose(&server, Command::SetTaskDesired(command)).await?;
    Ok(Json(IndexResponse { index }))
}

async fn connect(
    Inject(server): Injected,
    Path(id): Path<String>,
    body: Body<NetworkConnect>,
) -> Reply<AddressResponse> {
    let Json(request) = body?;
    if request.mac.is_some() || request.gw_priority != 0 || !request.links.is_empty() {
        let message = "a container of a stack cannot be connected with a MAC address, a priority or links";
        return Err(ErrorDetail::new(ErrorCode::Invalid, message).with_hint("set them in the stack file").into());
    }
    let network = NetworkName(request.network);
    ensure_default_network(&server.control, &network).await?;
    let (aliases, ipv4, ipv6) = (request.aliases, request.ipv4, request.ipv6);
    let command = Command::AttachTask(AttachTask { task: id.into(), network, aliases, ipv4, ipv6 });
    let (index, answer) = propose(&server, command).await?;
    Ok(Json(AddressResponse { index, ipv4: answer.addresses.0, ipv6: answer.addresses.1 }))
}

async fn disconnect(Inject(server): Injected, Path((id, network)): Path<(String, String)>) -> Reply<IndexResponse> {
    let command = Command::DetachTask(DetachTask { task: id.into(), network: NetworkName(network) });
    let (index, _) = propose(&server, command).await?;
    Ok(Json(IndexResponse { index }))
}

async fn stacks(Inject(server): Injected) -> Json<Vec<StackSummary>> {
    Json(server.control.read(|state| state.stacks.keys().filter_map(|name| view::summary(state, name)).collect()))
}

async fn stack(Inject(server): Injected, Path(name): Path<String>) -> Reply<StackView> {
    server.control.read(|state| view::stack(state, &name)).map(Json).ok_or_else(|| not_found("stack", &name))
}

async fn reachable(Inject(server): Injected, Path(name): Path<String>) -> Reply<Reachability> {
    if !server.control.read(|state| state.stacks.contains_key(&name)) {
        return Err(not_found("stack", &name));
    }
    Ok(Json(reachability(&server.control, &name).await))
}

/// Waits, for seconds at most, until every node routes traffic to the present tasks of a stack.
async fn reachability(control: &Control, stack: &str) -> Reachability {
    let wanted = control.read(|state| state.leading(stack));
    control.wait_until(ROUTES_TIMEOUT, |state| state.behind(&wanted).next().is_none()).await;
    let hostname = |node: &orch_core::Node| node.facts.hostname.clone();
    let mut answer = control.read(|state| Reachability {
        behind: state.behind(&wanted).map(hostname).collect(),
        unpublished: view::unpublished_ports(state, stack),
        ..Reachability::default()
    });
    ingress::complete(control, stack, &mut answer).await;
    answer
}

async fn tasks(Inject(server): Injected, query: Asked<TaskQuery>) -> Reply<Vec<TaskView>> {
    let Query(query) = query?;
    let fits = |wanted: &Option<String>, is: &str| wanted.as_deref().is_none_or(|w| w == is);
    Ok(Json(server.control.read(|state: &State| {
        let chosen = state
            .tasks
            .values()
            .filter(|t| fits(&query.stack, &t.stack) && fits(&query.service, &t.service))
            .filter(|t| fits(&query.node, t.node.as_ref().map_or("", |node| node.as_str())));
        let mut found: Vec<&Task> = chosen.collect();
        found.sort_by(|a, b| (&a.stack, a.order()).cmp(&(&b.stack, b.order())));
        found.into_iter().map(|t| view::task(state, t)).collect()
    })))
}

async fn task(Inject(server): Injected, Path(id): Path<String>) -> Reply<TaskView> {
    let found = server.control.read(|state| state.tasks.get(&TaskId::from(id.as_str())).map(|t| view::task(state, t)));
    found.map(Json).ok_or_else(|| not_found("task", &id))
}

async fn networks(Inject(server): Injected) -> Json<Vec<NetworkView>> {
    Json(server.control.read(|state| state.networks.values().map(|n| view::network(state, n)).collect()))
}

async fn network(Inject(server): Injected, Path(name): Path<String>) -> Reply<NetworkView> {
    let name = NetworkName(name);
    let found = server.control.read(|state| state.networks.get(&name).map(|n| view::network(state, n)));
    found.map(Json).ok_or_else(|| not_found("network", name.as_str()))
}

async fn create_network(Inject(server): Injected, body: Body<NetworkCreate>) -> Reply<NetworkView> {
    let Json(request) = body?;
    if !matches!(request.driver.as_str(), "" | "bridge" | "overlay" | "macvlan" | "ipvlan") {
        let message = format!("network driver `{}` is unknown", request.driver);
        let hint = "use `bridge` (the default), `overlay` for containers on several nodes, or `macvlan` or `ipvlan` for a LAN of the host";
        return Err(ErrorDetail::new(ErrorCode::Invalid, message).with_hint(hint).into());
    }
    let (aux4, aux6): (BTreeMap<_, _>, BTreeMap<_, _>) =
        request.aux_addresses.into_iter().partition(|(_, address)| address.is_ipv4());
    let lacks_subnet4 =
        request.subnet4.is_none() && (request.ip_range4.is_some() || request.gateway4.is_some() || !aux4.is_empty());
    if lacks_subnet4 || request.subnet6.is_none() && !aux6.is_empty() {
        let message = "an address range, a gateway or an auxiliary address needs a subnet";
        return Err(ErrorDetail::new(ErrorCode::Invalid, message).with_hint("add the subnet").into());
    }
    let name = NetworkName(request.name);
    let pool4 =
        (request.subnet4.is_some() || request.gateway4.is_some() || request.ip_range4.is_some()).then(|| IpamPool {
            subnet: request.subnet4,
            ip_range: request.ip_range4,
            gateway: request.gateway4.map(Into::into),
            aux_addresses: aux4,
        });
    let pool6 = (request.subnet6.is_some() || request.gateway6.is_some()).then(|| IpamPool {
        subnet: request.subnet6,
        ip_range: None,
        gateway: request.gateway6.map(Into::into),
        aux_addresses: aux6,
    });
    let definition = NetworkDefinition {
        driver: if request.driver.is_empty() { "bridge".to_owned() } else { request.driver },
        driver_opts: request.driver_opts,
        internal: request.internal,
        enable_ipv4: true,
        enable_ipv6: request.enable_ipv6 || pool6.is_some(),
        pools: pool4.into_iter().chain(pool6).collect(),
        labels: request.labels,
    };
    propose(&server, Command::CreateNetwork(NewNetwork { name: name.clone(), definition })).await?;
    network(Inject(server), Path(name.0)).await
}

async fn remove_network(Inject(server): Injected, Path(name): Path<String>) -> Reply<IndexResponse> {
    let name = NetworkName(name);
    let (index, _) = propose(&server, Command::RemoveNetwork { name: name.clone() }).await?;
    server.control.wait_until(REMOVAL_TIMEOUT, |state| !state.networks.contains_key(&name)).await;
    Ok(Json(IndexResponse { index }))
}

/// Creates the default network if it is the requested one and missing.
async fn ensure_default_network(control: &Control, name: &NetworkName) -> Result<(), ErrorDetail> {
    let there = || control.read(|state| state.networks.contains_key(name));
    if name.as_str() != DEFAULT_NETWORK || there() {
        return Ok(());
    }
    let new = NewNetwork { name: name.clone(), definition: NetworkDefinition::default() };
    match control.propose(Command::CreateNetwork(new)).await {
        Ok(_) => Ok(()),
        // A concurrent request has created it.
        Err(_) if there() => Ok(()),
        Err(e) => Err(Refused::from(e).into_detail()),
    }
}

/// Reserves an address for a standalone container on `node`; creates the default network for the first one.
///
/// # Errors
/// When the network does not exist or is full, or the address is taken.
pub async fn reserve_address(
    control: &Control,
    network: String,
    node: Option<NodeId>,
    request: AddressRequest,
) -> Result<AddressResponse, ErrorDetail> {
    let name = NetworkName(network);
    ensure_default_network(control, &name).await?;
    if request.holder.is_empty() {
        return Err(ErrorDetail::new(ErrorCode::Invalid, "an address needs a holder"));
    }
    let command = ReserveAddress {
        network: name,
        holder: request.holder,
        name: request.name,
        aliases: request.aliases,
        ipv4: request.ipv4,
        ipv6: request.ipv6,
        mac: request.mac,
        node,
    };
    let (index, answer) =
        control.propose(Command::ReserveAddress(command)).await.map_err(|e| Refused::from(e).into_detail())?;
    Ok(AddressResponse { index, ipv4: answer.addresses.0, ipv6: answer.addresses.1 })
}

/// Releases an address.
///
/// # Errors
/// When the control plane accepts no changes.
pub async fn release_address(control: &Control, network: String, holder: String) -> Result<(), ErrorDetail> {
    let command = Command::ReleaseAddress { network: NetworkName(network), holder };
    control.propose(command).await.map(drop).map_err(|e| Refused::from(e).into_detail())
}

async fn reserve(
    Inject(server): Injected,
    Path(name): Path<String>,
    body: Body<AddressRequest>,
) -> Reply<AddressResponse> {
    let Json(request) = body?;
    Ok(Json(reserve_address(&server.control, name, None, request).await?))
}

async fn release(
    Inject(server): Injected,
    Path(name): Path<String>,
    query: Asked<HolderQuery>,
) -> Reply<IndexResponse> {
    let Query(query) = query?;
    release_address(&server.control, name, query.holder).await?;
    Ok(Json(IndexResponse { index: server.control.read(|state| state.index) }))
}

async fn volumes(Inject(server): Injected) -> Json<Vec<VolumeView>> {
    Json(server.control.read(|state| {
        let declared = state.declared_volumes();
        let view = |one: &orch_core::Volume| {
            let held_by = declared.get(&one.name).cloned().unwrap_or_default();
            VolumeView { declared: !held_by.is_empty(), held_by, ..view::volume(state, one) }
        };
        state.volumes.values().map(view).collect()
    }))
}

async fn volume(Inject(server): Injected, Path(name): Path<String>) -> Reply<VolumeView> {
    let found = server.control.read(|state| state.volumes.get(&name).map(|v| view::volume_with_joined(state, v)));
    found.map(Json).ok_or_else(|| not_found("volume", &name))
}

async fn create_volume(Inject(server): Injected, body: Body<VolumeCreate>) -> Reply<VolumeView> {
    let Json(request) = body?;
    let name = request.name.clone();
    let new = NewVolume {
        name: request.name,
        driver: request.driver,
        driver_opts: request.driver_opts,
        labels: request.labels,
    };
    propose(&server, Command::CreateVolume(new)).await?;
    volume(Inject(server), Path(name)).await
}

async fn nodes(Inject(server): Injected) -> Json<Vec<NodeView>> {
    let views: Vec<NodeView> =
        server.control.read(|state| state.nodes.iter().map(|(id, n)| view::node(state, id, n)).collect());
    Json(views.into_iter().map(|view| view::with_leader(view, &server.control)).collect())
}
