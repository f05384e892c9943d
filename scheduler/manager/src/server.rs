//! The control plane's part of the HTTP API; see [`orch_api::routes`] for the table. Handlers translate; the state machine decides.

mod address;
pub mod authority;
mod backup;
mod backup_keys;
mod before_content;
mod before_up;
mod binds;
mod change;
pub mod cluster;
mod definition;
mod encryption;
mod folders;
mod history;
mod image;
mod ingress;
mod legacy;
pub mod metrics;
mod network_prune;
mod node;
mod object;
mod old_managers;
mod placement;
mod preflight;
mod release;
mod remains;
mod service;
pub mod snapshot;
mod sources;
mod stack_data;
mod status;
mod stream;
pub mod tail;
mod trust;
mod up;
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
    ActRequest, ApplyResponse, DesiredRequest, DownRequest, Goal, ImageResolver, IndexResponse, NetworkCreate,
    NetworkView, NodeView, Reachability, ScaleRequest, StackSummary, StackView, TaskView, VolumeCreate, VolumeView,
};
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::query::TaskQuery;
use orch_api::router::Serve;
use orch_api::routes;
use orch_core::{
    Act, Action, Answer, Command, Down, NetworkDefinition, NewNetwork, NewVolume, Scale, SetTaskDesired, Task,
};
use orch_spec::id::{NetworkName, TaskId};
use orch_spec::model::IpamPool;

pub use self::address::{release_address, reserve_address};
use crate::control::{Control, Reader};
use crate::http::refused::{MAX_JSON_BYTES, Refused, Reply};
pub use crate::http::request_limits;
use crate::peer::volumes::Nodes;
use crate::stack_data::Data;
use crate::view::plan::response;

/// How long a removal waits for the nodes.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait until the nodes have applied the service routes: as long as a task that is to be stopped waits for its drain.
const ROUTES_TIMEOUT: Duration = Duration::from_secs(3);
/// How long `start` waits for the processes of sleeping containers.
const WAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The state of the handlers.
struct Server {
    /// Handlers only read. Their commands reach the `log` through [`preflight`].
    control: Reader,
    log: preflight::Log,
    images: Arc<dyn ImageResolver>,
    /// `None` for a control plane without a node.
    data: Option<Data>,
    /// `None` for a control plane without a node.
    nodes: Option<Nodes>,
}

impl Server {
    fn new(control: Control, images: Arc<dyn ImageResolver>, host: Option<(Data, Nodes)>) -> Self {
        let (data, nodes) = host.unzip();
        Self { control: Reader::clone(&control), log: preflight::Log::new(control), images, data, nodes }
    }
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
    let server = Server::new(control.clone(), images, host);
    Router::new()
        .serve(&routes::STACKS, stacks)
        .serve(&routes::STACK_SOURCES, sources::list)
        .serve(&routes::STACK_REMAINS, remains::list)
        .serve(&routes::STACK, stack)
        .serve(&routes::WATCH_STACK, stream::watch)
        .serve(&routes::STACK_REACHABILITY, reachable)
        .serve(&routes::PLAN_STACK, up::plan)
        .serve(&routes::PLAN_TAKEOVER, up::plan_takeover)
        .serve(&routes::PLAN_BINDS, binds::plan)
        .serve(&routes::PLAN_EDITS, up::edits)
        .serve(&routes::APPLY_STACK, up::apply)
        .serve(&routes::CHANGE_STACK, change::change)
        .serve(&routes::PLAN_CHANGE, change::plan)
        .serve(&routes::REQUEST, change::result)
        .serve(&routes::RELEASES, release::list)
        .serve(&routes::RELEASE, release::inspect)
        .serve(&routes::ROLL_BACK_STACK, release::rollback)
        .serve(&routes::REMOVE_STACK, down)
        .serve(&routes::ACT_ON_STACK, act)
        .serve(&routes::SCALE_STACK, scale)
        .serve(&routes::RUN_ONE_OFF, up::run)
        .serve(&routes::TASKS, tasks)
        .serve(&routes::TASK, task)
        .serve(&routes::SET_TASK_DESIRED, desired)
        .serve(&routes::EVENTS, stream::events)
        .serve(&routes::NETWORKS, networks)
        .serve(&routes::CREATE_NETWORK, create_network)
        .serve(&routes::NETWORK, network)
        .serve(&routes::REMOVE_NETWORK, remove_network)
        .serve(&routes::PRUNE_NETWORKS, network_prune::prune)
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
        .merge(history::routes())
        .merge(ingress::routes())
        .merge(status::routes())
        .merge(object::routes())
        .merge(placement::routes())
        .with_state(Arc::new(server))
        .merge(address::routes(control))
        .layer(DefaultBodyLimit::max(MAX_JSON_BYTES))
}

async fn propose(server: &Server, command: Command) -> Result<(u64, Answer), Refused> {
    propose_with(server, command, None).await
}

async fn propose_with(server: &Server, command: Command, goal: Option<Goal>) -> Result<(u64, Answer), Refused> {
    let proposed = preflight::check(server, command).await?.propose(goal).await?;
    Ok((proposed.index, proposed.answer))
}

async fn down(Inject(server): Injected, Path(name): Path<String>, body: Body<DownRequest>) -> Reply<ApplyResponse> {
    let Json(request) = body?;
    let removes_logs = request.volumes && request.services.is_empty();
    let command = Down {
        stack: name.clone(),
        volumes: request.volumes,
        services: request.services,
        timeout: request.timeout,
        remove_orphans: request.remove_orphans,
    };
    let (index, answer) = propose(&server, Command::RemoveStack(command)).await?;
    if removes_logs {
        history::remove_logs(server, name);
    }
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
        for_snapshot: None,
    };

    let (index, answer) = propose(&server, Command::Act(command)).await?;
    if request.action == Action::Start {
        await_wakes(&server.control, &name, index).await;
    }
    Ok(Json(response(index, answer)))
}

/// Waits for the processes of the tasks that an entry has woken. A sleeping task counts as running, so no result tells that.
async fn await_wakes(control: &Reader, stack: &str, index: u64) {
    let is_waking = |task: &Task| task.status.sleeping && task.changed == index;
    control.wait_until(WAKE_TIMEOUT, |state| !state.stack_tasks(stack).any(is_waking)).await;
}

async fn scale(Inject(server): Injected, Path(name): Path<String>, body: Body<ScaleRequest>) -> Reply<ApplyResponse> {
    let Json(request) = body?;
    let command = Scale { stack: name, services: request.services, no_deps: request.no_deps, timeout: request.timeout };
    let (index, answer) = propose_with(&server, Command::Scale(command), request.goal).await?;
    Ok(Json(response(index, answer)))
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

async fn stacks(Inject(server): Injected) -> Json<Vec<StackSummary>> {
    Json(
        server
            .control
            .read_present(|state| state.stacks.keys().filter_map(|name| view::summary(state, name)).collect()),
    )
}

async fn stack(Inject(server): Injected, Path(name): Path<String>) -> Reply<StackView> {
    let now = server.control.now();
    let view = server.control.read_present(|state| view::stack_with_causes(state, &name, now));
    view.map(Json).ok_or_else(|| not_found("stack", &name))
}

async fn reachable(Inject(server): Injected, Path(name): Path<String>) -> Reply<Reachability> {
    if !server.control.read(|state| state.stacks.contains_key(&name)) {
        return Err(not_found("stack", &name));
    }
    Ok(Json(reachability(&server.control, &name).await))
}

/// Waits, for seconds at most, until every node routes traffic to the present tasks of a stack.
async fn reachability(control: &Reader, stack: &str) -> Reachability {
    let wanted = control.read(|state| state.leading(stack));
    control.wait_until(ROUTES_TIMEOUT, |state| state.behind(&wanted).next().is_none()).await;

    let mut answer = control.read(|state| Reachability {
        behind: state.behind(&wanted).map(|node| node.facts.hostname.clone()).collect(),
        unpublished: view::unpublished_ports(state, stack),
        ..Reachability::default()
    });
    ingress::complete(control, stack, &mut answer).await;
    answer
}

async fn tasks(Inject(server): Injected, query: Asked<TaskQuery>) -> Reply<Vec<TaskView>> {
    let Query(query) = query?;
    Ok(Json(server.control.read_present(|state| {
        let mut found: Vec<&Task> = state.tasks.values().filter(|task| is_selected(task, &query)).collect();
        found.sort_by(|a, b| (&a.stack, a.order()).cmp(&(&b.stack, b.order())));
        found.into_iter().map(|task| view::task(state, task)).collect()
    })))
}

fn is_selected(task: &Task, query: &TaskQuery) -> bool {
    let node = task.node.as_ref().map_or("", |node| node.as_str());
    query.stack.as_deref().is_none_or(|wanted| wanted == task.stack)
        && query.service.as_deref().is_none_or(|wanted| wanted == task.service)
        && query.node.as_deref().is_none_or(|wanted| wanted == node)
}

async fn task(Inject(server): Injected, Path(id): Path<String>) -> Reply<TaskView> {
    let found = server
        .control
        .read_present(|state| state.tasks.get(&TaskId::from(id.as_str())).map(|task| view::task(state, task)));
    found.map(Json).ok_or_else(|| not_found("task", &id))
}

async fn networks(Inject(server): Injected) -> Json<Vec<NetworkView>> {
    Json(server.control.read(|state| state.networks.values().map(|network| view::network(state, network)).collect()))
}

async fn network(Inject(server): Injected, Path(name): Path<String>) -> Reply<NetworkView> {
    let name = NetworkName(name);
    let found = server.control.read(|state| state.networks.get(&name).map(|network| view::network(state, network)));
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

async fn volumes(Inject(server): Injected) -> Json<Vec<VolumeView>> {
    Json(server.control.read(|state| {
        let declared = state.declared_volumes();
        let mut views = Vec::new();
        for volume in state.volumes.values() {
            let held_by = declared.get(&volume.name).cloned().unwrap_or_default();
            views.push(VolumeView { declared: !held_by.is_empty(), held_by, ..view::volume(state, volume) });
        }
        views
    }))
}

async fn volume(Inject(server): Injected, Path(name): Path<String>) -> Reply<VolumeView> {
    let found =
        server.control.read(|state| state.volumes.get(&name).map(|volume| view::volume_with_joined(state, volume)));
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
        server.control.read(|state| state.nodes.iter().map(|(id, node)| view::node(state, id, node)).collect());
    Json(views.into_iter().map(|view| view::with_present(view, &server.control)).collect())
}
