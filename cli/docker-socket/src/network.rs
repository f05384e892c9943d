//! Networks. Docker names them by an id too, which orch does not have: it is derived from name and creation time.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::IntoResponse;
use jiff::Timestamp;
use orch_api::control::{NetworkConnect, NetworkCreate, NetworkView, NodeRole};
use orch_api::node::ContainerView;
use orch_api::query::{ContainerListQuery, TaskQuery};
use orch_api::routes;
use orch_notice as notice;
use orch_spec::swarm;
use orch_spec::task::DesiredTask;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::body::{self, Query};
use crate::container::endpoint::{endpoints, find_network, hash, id, links, mac};
use crate::container::list::is_alive;
use crate::container::record::{own_labels, project_labels};
use crate::container::request::EndpointSettings;
use crate::container::support;
use crate::filter::{Filters, name_matches};
use crate::refusal::{Answer, Refusal};
use crate::{Docker, any_case};

/// Networks that always exist.
const BUILT_IN: &[(&str, &str)] = &[("bridge", "bridge"), ("host", "host"), ("none", "null")];
/// The addresses of a removed container are released shortly after the answer to its removal.
const ADDRESS_RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
/// `docker stack rm` removes the networks straight after the services, whose containers have their grace period yet.
const STOP_TIMEOUT: Duration = Duration::from_secs(120);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// An interface is created within milliseconds.
const INTERFACE_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// On a busy host, the kernel's network lock is held for seconds.
const INTERFACE_TIMEOUT: Duration = Duration::from_secs(30);
/// The label of a network with its subnets as its client gave them, which `inspect` must show again.
const IPAM_LABEL: &str = "orch.docker.ipam";
/// The label of a network that its client has called attachable. All are, but clients compare the setting.
pub const ATTACHABLE_LABEL: &str = "orch.docker.attachable";
const FILTERS: &[&str] = &["dangling", "driver", "id", "label", "name", "scope", "type"];

impl Docker {
    /// The network of containers that name none.
    pub(crate) const DEFAULT_NETWORK: &str = "bridge";

    /// All networks. Those that always exist come first.
    pub(crate) async fn networks(&self) -> Answer<Vec<NetworkView>> {
        let mut networks = match self.of_managers(&routes::NETWORKS).await? {
            Some(networks) => networks,
            None => self.networks_in_use().await?,
        };
        for (name, driver) in BUILT_IN.iter().rev() {
            if !networks.iter().any(|network| network.name == *name) {
                let network = NetworkView { name: (*name).into(), driver: (*driver).into(), ..NetworkView::default() };
                networks.insert(0, network);
            }
        }
        Ok(networks)
    }

    /// The networks of this node's containers, of which a worker knows only the names.
    async fn networks_in_use(&self) -> Answer<Vec<NetworkView>> {
        let containers = self.container_views().await?;
        let names: BTreeSet<String> = containers.into_iter().flat_map(|view| view.networks.into_keys()).collect();
        let others = names.into_iter().filter(|name| name != Self::DEFAULT_NETWORK);
        Ok(others.map(|name| NetworkView { name, driver: "overlay".to_owned(), ..NetworkView::default() }).collect())
    }

    /// A network by name, id, or the beginning of the id.
    pub(crate) async fn network(&self, reference: &str) -> Answer<NetworkView> {
        let found = find_network(&self.networks().await?, reference).cloned();
        found.ok_or_else(|| Refusal::not_found(format!("network {reference} not found")))
    }

    fn network_event(&self, action: &str, network: &NetworkView, container: Option<&str>) {
        let mut attributes =
            BTreeMap::from([("name".to_owned(), network.name.clone()), ("type".to_owned(), network.driver.clone())]);
        attributes.extend(container.map(|id| ("container".to_owned(), id.to_owned())));
        self.events.record("network", action, &id(network), attributes);
    }
}

/// The subnets of a network.
fn pools(network: &NetworkView) -> Vec<Value> {
    let gateways = [network.gateway4.map(IpAddr::from), network.gateway6.map(IpAddr::from)];
    let subnets = [&network.subnet4, &network.subnet6].into_iter().zip(gateways);
    let pool = |(subnet, gateway): (&Option<String>, Option<IpAddr>)| {
        let mut pool = json!({ "Subnet": subnet.as_ref()? });
        if let Some(gateway) = gateway {
            pool["Gateway"] = json!(gateway);
        }
        Some(pool)
    };
    subnets.filter_map(pool).collect()
}

fn document(network: &NetworkView, containers: &[ContainerView], in_cluster: bool) -> Value {
    // In a cluster, the networks of stacks span its nodes.
    let spans_nodes =
        network.driver == "overlay" || in_cluster && network.driver == "bridge" && !network.stack.is_empty();
    let requested = network.labels.get(IPAM_LABEL).and_then(|text| serde_json::from_str(text).ok());
    // Subnets that the client did not choose are shown as well.
    let mut pools = pools(network);
    if let Some(requested) = requested {
        let is_of = |pool: &Value, ipv6: bool| pool["Subnet"].as_str().is_some_and(|s| s.contains(':') == ipv6);
        let requested: Vec<Value> = requested;
        pools.retain(|pool| !requested.iter().any(|known| is_of(known, is_of(pool, true))));
        pools.splice(0..0, requested);
    }
    let attached: Map<String, Value> = containers
        .iter()
        .filter(|view| is_alive(view))
        .filter_map(|view| {
            let addresses = view.networks.get(&network.name)?;
            let with_prefix =
                |address: &str, subnet: &Option<String>| match subnet.as_ref().and_then(|s| s.split_once('/')) {
                    Some((_, prefix)) if !address.is_empty() => format!("{address}/{prefix}"),
                    _ => String::new(),
                };
            let endpoint = json!({
                "Name": view.name,
                "EndpointID": hash(&[&view.id, &network.name]),
                "MacAddress": mac(&addresses.ipv4),
                "IPv4Address": with_prefix(&addresses.ipv4, &network.subnet4),
                "IPv6Address": with_prefix(&addresses.ipv6, &network.subnet6),
            });
            Some((view.id.clone(), endpoint))
        })
        .collect();
    let mut labels = own_labels(&network.labels);
    if !network.stack.is_empty() {
        labels.extend(project_labels(&network.stack, "network", &network.key));
    }
    // `docker stack deploy` and `rm` find the networks of a stack by it. That of a single service goes with its stack.
    if in_cluster && !network.stack.is_empty() && !swarm::is_own_network_key(&network.key) {
        labels.insert(swarm::NAMESPACE.to_owned(), network.stack.clone());
    }
    let created = Timestamp::from_millisecond(i64::try_from(network.created_at).unwrap_or(0)).unwrap_or_default();
    json!({
        "Name": network.name,
        "Id": id(network),
        "Created": created.to_string(),
        "Scope": if spans_nodes { "swarm" } else { "local" },
        "Driver": if spans_nodes { "overlay" } else { &network.driver },
        "EnableIPv4": true,
        "EnableIPv6": network.subnet6.is_some(),
        "IPAM": { "Driver": "default", "Options": null, "Config": pools },
        "Internal": network.internal,
        "Attachable": network.labels.contains_key(ATTACHABLE_LABEL),
        "Ingress": false,
        "ConfigFrom": { "Network": "" },
        "ConfigOnly": false,
        "Containers": attached,
        "Options": network.driver_opts,
        "Labels": labels,
    })
}

/// Whether a container prevents the removal of its networks. In Docker, one that has stopped does not.
fn keeps_network(view: &ContainerView) -> bool {
    is_alive(view) || !view.stack.is_empty()
}

fn is_built_in(network: &NetworkView) -> bool {
    BUILT_IN.iter().any(|(name, _)| *name == network.name)
}

fn matches(network: &NetworkView, shown: &Value, filters: &Filters) -> Answer<bool> {
    let labels: BTreeMap<String, String> = serde_json::from_value(shown["Labels"].clone()).unwrap_or_default();
    let is_used = shown["Containers"].as_object().is_some_and(|containers| !containers.is_empty());
    let dangling = filters.flag("dangling")?;
    Ok(filters.any("name", |name| name_matches(&network.name, name))
        && filters.any("id", |wanted| id(network).starts_with(wanted))
        && filters.any("driver", |driver| shown["Driver"] == *driver)
        && filters.any("scope", |scope| shown["Scope"] == *scope)
        && filters.any("type", |kind| kind == if is_built_in(network) { "builtin" } else { "custom" })
        && dangling.is_none_or(|dangling| dangling != (is_used || network.declared || is_built_in(network)))
        && filters.labels(&labels))
}

/// `GET /networks`.
pub(crate) async fn list(State(docker): State<Arc<Docker>>, query: Query) -> Answer {
    let filters = Filters::parse(query.get("filters"), FILTERS)?;
    filters.one_of("type", &["builtin", "custom"])?;
    let containers = docker.orch.call(&routes::CONTAINERS, [], &ContainerListQuery::default()).await?;
    let (mut listed, in_cluster) = (Vec::new(), docker.cluster().await.is_some());
    for network in docker.networks().await? {
        let mut shown = document(&network, &containers, in_cluster);
        if matches(&network, &shown, &filters)? {
            // As in Docker, only `inspect` lists the containers.
            shown["Containers"] = json!({});
            listed.push(shown);
        }
    }
    Ok(Json(listed).into_response())
}

/// `GET /networks/{id}`.
pub(crate) async fn inspect(State(docker): State<Arc<Docker>>, Path(reference): Path<String>) -> Answer {
    let network = docker.network(&reference).await?;
    let containers = docker.orch.call(&routes::CONTAINERS, [], &ContainerListQuery::default()).await?;
    Ok(Json(document(&network, &containers, docker.cluster().await.is_some())).into_response())
}

/// The body of `POST /networks/create`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct CreateRequest {
    name: String,
    driver: String,
    internal: bool,
    #[serde(rename = "EnableIPv6")]
    enable_ipv6: bool,
    #[serde(rename = "IPAM")]
    ipam: Ipam,
    options: BTreeMap<String, String>,
    labels: BTreeMap<String, String>,
    scope: String,
    config_only: bool,
    config_from: Value,
    attachable: bool,
    ingress: bool,
    #[serde(rename = "EnableIPv4")]
    enable_ipv4: Option<bool>,
    /// Names are always unique, as in Docker since version 1.44.
    check_duplicate: bool,
}

/// See [`CreateRequest`].
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Ipam {
    driver: String,
    config: Vec<Pool>,
    options: BTreeMap<String, String>,
}

/// See [`CreateRequest`].
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Pool {
    subnet: String,
    #[serde(rename = "IPRange")]
    ip_range: String,
    gateway: String,
    #[serde(alias = "AuxAddress")]
    auxiliary_addresses: BTreeMap<String, IpAddr>,
}

/// `POST /networks/create`.
pub(crate) async fn create(State(docker): State<Arc<Docker>>, body: body::Json<Value>) -> Answer {
    let body::Json(mut raw) = body;
    let (request, unknown): (CreateRequest, _) = any_case::read_naming_unknown(&mut raw)
        .map_err(|e| Refusal::invalid(format!("invalid network configuration: {e}")))?;
    // Without `..`, so that a new field must be judged here.
    let CreateRequest {
        name,
        driver,
        internal,
        enable_ipv6,
        ipam: Ipam { driver: ipam_driver, config, options: ipam_options },
        options,
        labels,
        scope,
        config_only,
        config_from,
        attachable,
        ingress,
        enable_ipv4,
        check_duplicate: _,
    } = request;
    if name.is_empty() {
        return Err(Refusal::invalid("invalid network name: name is empty"));
    }
    if matches!(driver.as_str(), "host" | "null") {
        return Err(Refusal::new(
            StatusCode::FORBIDDEN,
            format!("only one instance of \"{driver}\" network is allowed"),
        ));
    }
    if driver == "overlay" && enable_ipv4 == Some(false) {
        return Err(Refusal::invalid("IPv4 cannot be disabled in a Swarm scoped network"));
    }
    let subnets = |is_ipv6: bool| config.iter().filter(|pool| pool.subnet.contains(':') == is_ipv6).count();
    let unsupported = [
        (scope == "swarm" && driver != "overlay", "networks of this scope", "the driver `overlay` spans nodes"),
        (ingress, "ingress networks", "every node publishes the ports of services without one"),
        (
            config_only || any_case::is_set(&config_from),
            "networks that only hold a configuration",
            "give each network its own",
        ),
        (enable_ipv4 == Some(false), "networks without IPv4", "a stack file has `enable_ipv4: false`"),
        (subnets(false) > 1 || subnets(true) > 1, "several subnets of one family", "create a network for each"),
    ];
    if let Some((_, what, instead)) = unsupported.iter().find(|(applies, ..)| *applies) {
        return Err(Refusal::unsupported(what, instead));
    }
    if !matches!(ipam_driver.as_str(), "" | "default") {
        return Err(Refusal::invalid(format!("IPAM driver \"{ipam_driver}\" not found")));
    }
    if docker.networks().await?.iter().any(|network| network.name == name) {
        return Err(Refusal::conflict(format!("network with name {name} already exists")));
    }
    let mut warnings: Vec<String> =
        orch_spec::network_option::warnings(&driver, &options).into_iter().map(String::from).collect();
    warnings.extend(ipam_options.keys().map(|key| notice::ipam_option_without_effect(&key).into()));
    warnings.extend(support::unknown(&unknown));
    let mut wanted = NetworkCreate {
        name: name.clone(),
        driver,
        enable_ipv6,
        internal,
        driver_opts: options,
        labels,
        ..NetworkCreate::default()
    };
    if attachable {
        wanted.labels.insert(ATTACHABLE_LABEL.to_owned(), String::new());
    }
    let pools = &raw["IPAM"]["Config"];
    if pools.as_array().is_some_and(|pools| !pools.is_empty() && pools.iter().all(|pool| pool["Subnet"].is_string())) {
        wanted.labels.insert(IPAM_LABEL.to_owned(), pools.to_string());
    }
    for pool in config {
        let text = |text: String| Some(text).filter(|text| !text.is_empty());
        let gateway = text(pool.gateway).map(|text| {
            text.parse::<IpAddr>().map_err(|_| Refusal::invalid(format!("invalid gateway address {text}")))
        });
        let gateway = gateway.transpose()?;
        if pool.subnet.contains(':') {
            warnings.extend(text(pool.ip_range).map(|range| notice::ipv6_range_without_effect(&range).into()));
            wanted.subnet6 = text(pool.subnet);
            wanted.enable_ipv6 = true;
            wanted.gateway6 =
                gateway.and_then(|address| if let IpAddr::V6(address) = address { Some(address) } else { None });
        } else {
            wanted.subnet4 = text(pool.subnet);
            wanted.ip_range4 = text(pool.ip_range);
            wanted.gateway4 =
                gateway.and_then(|address| if let IpAddr::V4(address) = address { Some(address) } else { None });
        }
        wanted.aux_addresses.extend(pool.auxiliary_addresses);
    }
    docker.orch.call(&routes::CREATE_NETWORK, [], &wanted).await?;
    // Only by name: that may be the id of another network.
    let created = docker.networks().await?.into_iter().find(|network| network.name == name);
    let network = created.ok_or_else(|| Refusal::not_found(format!("network {name} not found")))?;
    docker.network_event("create", &network, None);
    Ok((StatusCode::CREATED, Json(json!({ "Id": id(&network), "Warning": warnings.join("; ") }))).into_response())
}

impl Docker {
    /// The containers on a network, running or not.
    async fn members(&self, network: &NetworkView) -> Answer<Vec<ContainerView>> {
        let mut containers = self.container_views().await?;
        containers.retain(|view| view.networks.contains_key(&network.name));
        Ok(containers)
    }

    async fn disconnect(&self, view: &ContainerView, network: &NetworkView) -> Answer<()> {
        if view.stack.is_empty() {
            self.orch.call(&routes::DISCONNECT_CONTAINER, [&view.id, &network.name], &()).await?;
        } else {
            self.orch.call(&routes::DISCONNECT_TASK, [&view.task, &network.name], &()).await?;
        }
        self.records.forget(&view.id);
        Ok(())
    }

    /// Waits until the tasks on a network are gone, if all of them are being removed.
    async fn await_leaving_tasks(&self, network: &NetworkView) -> Answer<()> {
        let deadline = Instant::now() + STOP_TIMEOUT;
        while Instant::now() < deadline {
            let mut tasks = self.orch.call(&routes::TASKS, [], &TaskQuery::default()).await?;
            tasks.retain(|task| task.networks.values().any(|it| it.network == network.name));
            if tasks.is_empty() || tasks.iter().any(|task| task.desired != DesiredTask::Removed) {
                break;
            }
            tokio::time::sleep(STOP_POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn remove_network(&self, network: &NetworkView) -> Answer<()> {
        let deadline = Instant::now() + ADDRESS_RELEASE_TIMEOUT;
        let removed = loop {
            let removed = self.orch.call(&routes::REMOVE_NETWORK, [&network.name], &()).await.map_err(Refusal::from);
            let is_in_use = removed.as_ref().is_err_and(|refusal| refusal.status == StatusCode::CONFLICT);
            if !is_in_use || Instant::now() > deadline || self.members(network).await?.iter().any(keeps_network) {
                break removed;
            }
            tokio::time::sleep(INTERFACE_POLL_INTERVAL).await;
        };
        removed.map_err(|refusal| match refusal.status {
            StatusCode::CONFLICT => Refusal::new(
                StatusCode::FORBIDDEN,
                format!(
                    "error while removing network: network {} has active endpoints: {}",
                    network.name, refusal.message
                ),
            ),
            _ => refusal,
        })?;
        self.network_event("destroy", network, None);
        Ok(())
    }
}

/// `DELETE /networks/{id}`.
pub(crate) async fn remove(State(docker): State<Arc<Docker>>, Path(reference): Path<String>) -> Answer {
    let network = docker.network(&reference).await?;
    if is_built_in(&network) {
        let message = format!("{} is a pre-defined network and cannot be removed", network.name);
        return Err(Refusal::new(StatusCode::FORBIDDEN, message));
    }
    if docker.cluster().await.is_some() {
        // Also a service without tasks: it could not get any.
        if network.declared {
            return Err(Refusal::invalid(format!("network {} is in use by a service", network.name)));
        }
        docker.await_leaving_tasks(&network).await?;
    }
    let members = docker.members(&network).await?;
    if network.stack.is_empty() && !members.iter().any(keeps_network) {
        for view in &members {
            docker.disconnect(view, &network).await?;
        }
    }
    docker.remove_network(&network).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// `POST /networks/prune`.
pub(crate) async fn prune(State(docker): State<Arc<Docker>>, query: Query) -> Answer {
    let filters = Filters::parse(query.get("filters"), &["label", "label!", "until"])?;
    let mut filter = filters.for_prune()?;
    filter.except.extend(BUILT_IN.iter().map(|(name, _)| (*name).to_owned()));
    // A worker has only the networks that its containers use.
    let is_worker = docker.cluster().await.is_some_and(|cluster| cluster.role != NodeRole::Manager);
    let removed = if is_worker { Vec::new() } else { docker.orch.prune_networks(&filter).await? };
    let mut deleted = Vec::new();
    for network in removed {
        docker.network_event("destroy", &network, None);
        deleted.push(network.name);
    }
    Ok(Json(json!({ "NetworksDeleted": deleted })).into_response())
}

/// The body of `POST /networks/{id}/connect` and `disconnect`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct Connection {
    container: String,
    endpoint_config: EndpointSettings,
    force: bool,
}

/// `POST /networks/{id}/connect`.
pub(crate) async fn connect(
    State(docker): State<Arc<Docker>>,
    Path(reference): Path<String>,
    body: body::Json<Connection>,
) -> Answer {
    let body::Json(request) = body;
    let network = docker.network(&reference).await?;
    let view = docker.container(&request.container).await?;
    if view.networks.contains_key(&network.name) && !is_alive(&view) {
        join_again(&docker, &view, &network, &request.endpoint_config).await?;
    } else {
        join(&docker, &view, &network, &request.endpoint_config).await?;
    }
    Ok(StatusCode::OK.into_response())
}

/// Gives a container that does not run other settings on one of its networks. After a refusal, it has its former ones.
async fn join_again(
    docker: &Docker,
    view: &ContainerView,
    network: &NetworkView,
    settings: &EndpointSettings,
) -> Answer<()> {
    let connections = docker.connections(view, &docker.inspected(&view.id).await?).await;
    let mut shown = endpoints(view, &*docker.details(&view.id).await?, &connections, std::slice::from_ref(network));
    let former = &mut shown[&network.name];
    former.as_object_mut().into_iter().for_each(|fields| fields.retain(|_, value| !value.is_null()));
    let former = any_case::read(former).unwrap_or_default();
    docker.disconnect(view, network).await?;
    let joined = join(docker, view, network, settings).await;
    if joined.is_err() {
        join(docker, view, network, &EndpointSettings { driver_opts: BTreeMap::new(), ..former }).await?;
    }
    joined
}

impl Docker {
    /// Connects a container to the networks of its request that did not exist at its creation.
    pub(crate) async fn join_awaited_networks(&self, view: &ContainerView) -> Answer<()> {
        // After the first start, a network that the container lacks is one that it has left.
        if !view.started_at.is_empty() {
            return Ok(());
        }
        for (name, settings) in &self.details(&view.id).await?.record.awaited {
            let network = self.network(name).await?;
            if !view.networks.contains_key(&network.name) {
                join(self, view, &network, &any_case::read(&mut settings.clone()).unwrap_or_default()).await?;
            }
        }
        Ok(())
    }
}

/// Connects a container, and waits for its interface.
async fn join(docker: &Docker, view: &ContainerView, network: &NetworkView, settings: &EndpointSettings) -> Answer<()> {
    if matches!(network.driver.as_str(), "host" | "null") {
        let message = format!(
            "cannot connect container to {0} network - container must be created in {0} network mode",
            network.name
        );
        return Err(Refusal::invalid(message));
    }
    // The answer has no place for a warning.
    let of_interface = [support::INTERFACE_NAME, support::INTERFACE_SYSCTLS];
    if let Some(option) = of_interface.iter().find(|option| settings.driver_opts.contains_key(**option)) {
        return Err(Refusal::unsupported(
            &format!("{option} for a further network"),
            "name the network when you create the container",
        ));
    }
    support::of_endpoint(settings).for_each(|warning| tracing::warn!(container = view.name, "{warning}"));
    let address = |text: &String| (!text.is_empty()).then(|| text.clone());
    let wrong = |text: &str| Refusal::invalid(format!("invalid address '{text}'"));
    let wanted = NetworkConnect {
        network: network.name.clone(),
        aliases: settings.aliases.clone(),
        ipv4: address(&settings.ipam_config.ipv4).map(|a| a.parse().map_err(|_| wrong(&a))).transpose()?,
        ipv6: address(&settings.ipam_config.ipv6).map(|a| a.parse().map_err(|_| wrong(&a))).transpose()?,
        mac: address(&settings.mac_address),
        gw_priority: settings.gw_priority,
        link_local: crate::container::create::attachment(settings)?.link_local_ips,
        links: links(docker, &settings.links).await,
    };
    let connected = if view.stack.is_empty() {
        docker.orch.call(&routes::CONNECT_CONTAINER, [&view.id], &wanted).await
    } else {
        docker.orch.call(&routes::CONNECT_TASK, [&view.task], &wanted).await.map(drop)
    };
    let is_attached = view.networks.contains_key(&network.name) && is_alive(view);
    connected.map_err(Refusal::from).map_err(|refusal| match refusal.status {
        StatusCode::CONFLICT if is_attached && network.driver == "overlay" => {
            Refusal::conflict(format!("{} is already attached to network {}", view.name, network.name))
        }
        StatusCode::CONFLICT if is_attached => Refusal::new(
            StatusCode::FORBIDDEN,
            format!("endpoint with name {} already exists in network {}", view.name, network.name),
        ),
        _ => refusal,
    })?;
    docker.records.forget(&view.id);
    await_interface(docker, view, network).await?;
    docker.network_event("connect", network, Some(&view.id));
    Ok(())
}

/// Clients use the address at once, and orch creates the interface after its answer.
async fn await_interface(docker: &Docker, view: &ContainerView, network: &NetworkView) -> Answer<()> {
    let failed = |message| Err(Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, message));
    let deadline = Instant::now() + INTERFACE_TIMEOUT;
    while Instant::now() < deadline {
        let now = docker.container(&view.id).await?;
        if now.networks.contains_key(&network.name) {
            return Ok(());
        }
        if let Some(why) = now.network_errors.get(&network.name) {
            // The next start must not use the network.
            docker.disconnect(view, network).await?;
            return failed(format!("cannot connect container {} to network {}: {why}", view.name, network.name));
        }
        tokio::time::sleep(INTERFACE_POLL_INTERVAL).await;
    }
    failed(format!("container {} has no interface on network {} yet", view.name, network.name))
}

/// `POST /networks/{id}/disconnect`.
pub(crate) async fn disconnect(
    State(docker): State<Arc<Docker>>,
    Path(reference): Path<String>,
    body: body::Json<Connection>,
) -> Answer {
    let body::Json(request) = body;
    let network = docker.network(&reference).await?;
    let view = match docker.container(&request.container).await {
        Err(refusal) if refusal.is_not_found() && request.force => {
            return Err(Refusal::not_found(format!("endpoint {} not found", request.container)));
        }
        found => found?,
    };
    if !view.networks.contains_key(&network.name) {
        let message = format!("container {} is not connected to network {}", view.id, network.name);
        return Err(Refusal::new(StatusCode::FORBIDDEN, message));
    }
    docker.disconnect(&view, &network).await?;
    docker.network_event("disconnect", &network, Some(&view.id));
    Ok(StatusCode::OK.into_response())
}
