//! The cluster as Docker's Swarm shows it, read-only: for Traefik, Dozzle and others that look for services.

pub(crate) mod log;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::{Method, StatusCode, Uri};
use axum::response::IntoResponse;
use jiff::Timestamp;
use orch_api::cluster::ClusterView;
use orch_api::control::{NetworkView, NodeState, NodeView, TaskView};
use orch_api::object::ObjectView;
use orch_api::query::ServiceQuery;
use orch_api::route::Route;
use orch_api::routes;
use orch_api::service::ServiceDetail;
use orch_spec::assignment::{DesiredTask, Health, TaskState};
use orch_spec::model::{EndpointMode, PortSpec, ServiceSpec};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::Docker;
use crate::body::Query;
use crate::container::endpoint;
use crate::container::record::keys;
use crate::filter::{Filters, has_label, name_matches};
use crate::refusal::{Answer, Refusal};

const FILTERS: &[&str] =
    &["desired-state", "id", "label", "membership", "mode", "name", "node", "node.label", "role", "service"];

const STACK_LABEL: &str = "com.docker.stack.namespace";

fn time(millis: u64) -> String {
    Timestamp::from_millisecond(i64::try_from(millis).unwrap_or(0)).unwrap_or_default().to_string()
}

fn version() -> Value {
    json!({ "Index": 1 })
}

/// An address with the length of its network's prefix.
fn in_network(address: IpAddr, network: &NetworkView) -> Option<String> {
    let subnet = if address.is_ipv4() { &network.subnet4 } else { &network.subnet6 };
    Some(format!("{address}/{}", subnet.as_ref()?.split_once('/')?.1))
}

fn container_spec(spec: &ServiceSpec, image: &str, stack: &str) -> Value {
    let mut labels = spec.labels.clone();
    labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
    let env: Vec<String> =
        spec.environment.iter().filter_map(|(name, value)| Some(format!("{name}={}", value.as_ref()?))).collect();
    json!({ "Image": image, "Labels": labels, "Command": spec.entrypoint, "Args": spec.command, "Env": env })
}

fn service(detail: &ServiceDetail, networks: &[NetworkView]) -> Value {
    let ServiceDetail { service, spec, .. } = detail;
    let mode = match service.mode.as_str() {
        "global" => json!({ "Global": {} }),
        "replicated-job" => json!({ "ReplicatedJob": { "TotalCompletions": service.desired } }),
        "global-job" => json!({ "GlobalJob": {} }),
        _ => json!({ "Replicated": { "Replicas": service.desired } }),
    };
    let ports = service.ports.iter().map(|port| {
        let is_it = |written: &&PortSpec| written.target == port.target && written.published.map_or(0, |it| it.start) == port.host_ports.0;
        let mode = spec.ports.iter().find(is_it).map(|written| written.mode).unwrap_or_default();
        json!({
            "Protocol": port.protocol, "TargetPort": port.target, "PublishedPort": port.host_ports.0, "PublishMode": mode,
        })
    });
    let ports: Vec<Value> = ports.collect();
    let mut labels = spec.deploy.labels.clone();
    labels.insert(STACK_LABEL.to_owned(), service.stack.clone());
    labels.insert("com.docker.stack.image".to_owned(), service.image.clone());
    let vips = networks.iter().flat_map(|network| {
        let addresses = detail.vips.get(&network.name).into_iter().flatten();
        addresses.map(|address| json!({ "NetworkID": endpoint::id(network), "Addr": in_network(*address, network) }))
    });
    let is_dnsrr = spec.deploy.endpoint_mode == Some(EndpointMode::Dnsrr);
    let endpoint = json!({ "Mode": if is_dnsrr { "dnsrr" } else { "vip" }, "Ports": ports });
    // orch records no times of a service but those of its tasks.
    let times = || detail.tasks.iter().map(|task| task.created_at);
    let completed = service.job.as_ref().map_or(0, |job| job.completed);
    json!({
        "ID": service.id,
        "Version": version(),
        "CreatedAt": time(times().min().unwrap_or(0)),
        "UpdatedAt": time(times().max().unwrap_or(0)),
        "Spec": {
            "Name": service.id,
            "Labels": labels,
            "TaskTemplate": { "ContainerSpec": container_spec(spec, &service.image, &service.stack), "Runtime": "container" },
            "Mode": mode,
            "EndpointSpec": endpoint,
        },
        "Endpoint": { "Spec": endpoint, "Ports": ports, "VirtualIPs": vips.collect::<Vec<_>>() },
        "ServiceStatus": { "RunningTasks": service.running, "DesiredTasks": service.desired, "CompletedTasks": completed },
    })
}

fn task(task: &TaskView, spec: &ServiceSpec, networks: &[NetworkView]) -> Value {
    let state = match task.status.state {
        TaskState::Pending => "pending",
        TaskState::Assigned => "assigned",
        TaskState::Preparing | TaskState::Created => "preparing",
        TaskState::Starting => "starting",
        // As in Swarm, so that routers wait for the health check.
        TaskState::Running if matches!(task.status.health, Health::Starting | Health::Unhealthy) => "starting",
        TaskState::Running | TaskState::Paused | TaskState::Stopping => "running",
        TaskState::Restarting | TaskState::Failed => "failed",
        TaskState::Exited if task.status.exit_code == Some(0) => "complete",
        TaskState::Exited => "failed",
        TaskState::Removed => "remove",
    };
    let networks = task.networks.values().filter_map(|own| {
        let network = networks.iter().find(|network| network.name == own.network)?;
        let address = own.ipv4.map(IpAddr::from).or(own.ipv6.map(IpAddr::from))?;
        let shown = json!({ "ID": endpoint::id(network), "Spec": { "Name": network.name } });
        Some(json!({ "Network": shown, "Addresses": [in_network(address, network)?] }))
    });
    json!({
        "ID": task.id,
        "Version": version(),
        "CreatedAt": time(task.created_at),
        "UpdatedAt": time(task.created_at),
        "Name": task.container_name,
        "Labels": {},
        "Spec": { "ContainerSpec": container_spec(spec, &task.image, &task.stack) },
        "ServiceID": format!("{}_{}", task.stack, task.service),
        "Slot": task.slot,
        "NodeID": task.node,
        "Status": {
            "Timestamp": time(task.created_at),
            "State": state,
            "Err": task.status.error,
            "ContainerStatus": {
                "ContainerID": task.status.container, "PID": task.status.pid.unwrap_or(0), "ExitCode": task.status.exit_code.unwrap_or(0),
            },
        },
        "DesiredState": if task.desired == DesiredTask::Running { "running" } else { "shutdown" },
        "NetworksAttachments": networks.collect::<Vec<_>>(),
    })
}

fn node(node: &NodeView) -> Value {
    let (os, architecture) = node.platform.split_once('/').unwrap_or(("linux", ""));
    let state = if node.state == NodeState::Down { "down" } else { "ready" };
    let mut shown = json!({
        "ID": node.id,
        "Version": version(),
        "CreatedAt": time(node.since),
        "UpdatedAt": time(node.since),
        "Spec": { "Labels": node.labels, "Role": node.role, "Availability": node.availability },
        "Description": {
            "Hostname": node.hostname,
            "Platform": { "Architecture": architecture, "OS": os },
            "Resources": { "NanoCPUs": u64::from(node.cpus) * 1_000_000_000, "MemoryBytes": node.memory },
            "Engine": { "EngineVersion": node.version, "Labels": node.engine_labels },
        },
        "Status": { "State": state, "Addr": host_of(&node.address) },
    });
    if node.role == "manager" {
        let reachability = if state == "ready" { "reachable" } else { "unreachable" };
        shown["ManagerStatus"] = json!({ "Leader": node.leader, "Reachability": reachability, "Addr": node.address });
    }
    shown
}

/// A node's address without the port.
fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host.trim_matches(['[', ']']))
}

fn object(object: &ObjectView) -> Value {
    json!({
        "ID": object.name,
        "Version": { "Index": object.version },
        "CreatedAt": time(object.created_at),
        "UpdatedAt": time(object.updated_at),
        "Spec": { "Name": object.name, "Labels": object.labels },
    })
}

impl Docker {
    /// The cluster of this host; `None` on a single host.
    pub(crate) async fn cluster(&self) -> Option<ClusterView> {
        self.orch.call(&routes::CLUSTER, [], &()).await.ok().filter(|cluster| cluster.open && !cluster.removed)
    }

    /// What only managers and single hosts know; `None` on a worker.
    pub(crate) async fn of_managers<T: DeserializeOwned>(&self, route: &Route<(), T, 0>) -> Answer<Option<T>> {
        match self.orch.call(route, [], &()).await.map_err(Refusal::from) {
            Err(refusal) if refusal.status == StatusCode::FORBIDDEN => Ok(None),
            known => known.map(Some),
        }
    }

    /// The cluster as `GET /info` shows it.
    pub(crate) async fn swarm_info(&self) -> Value {
        let Some(cluster) = self.cluster().await else {
            return json!({
                "NodeID": "", "NodeAddr": "", "LocalNodeState": "inactive", "ControlAvailable": false, "Error": "",
                "RemoteManagers": null,
            });
        };
        let managers: Vec<Value> =
            cluster.managers.iter().map(|peer| json!({ "NodeID": peer.node, "Addr": peer.address })).collect();
        json!({
            "NodeID": cluster.node, "NodeAddr": host_of(&cluster.address), "LocalNodeState": "active",
            "ControlAvailable": cluster.role == "manager", "Error": "", "RemoteManagers": managers,
            "Nodes": cluster.members.len(), "Managers": managers.len(),
        })
    }

    /// The services that the filter `service` names, or all.
    async fn services(&self, filters: &Filters) -> Answer<Vec<ServiceDetail>> {
        let services = self.orch.call(&routes::SERVICES, [], &ServiceQuery::default()).await?;
        let mut details = Vec::new();
        for service in services.iter().filter(|service| filters.any("service", |wanted| wanted == service.id)) {
            match self.orch.call(&routes::SERVICE, [&service.id], &()).await.map_err(Refusal::from) {
                // Removed meanwhile.
                Err(refusal) if refusal.is_not_found() => {}
                detail => details.push(detail?),
            }
        }
        Ok(details)
    }

    /// The objects of a kind in Docker's form.
    async fn swarm_objects(&self, kind: &str, filters: &Filters) -> Answer<Vec<Value>> {
        Ok(match kind {
            "services" => {
                let networks = self.networks().await?;
                self.services(filters).await?.iter().map(|one| service(one, &networks)).collect()
            }
            "tasks" => {
                let (networks, services) = (self.networks().await?, self.services(filters).await?);
                services.iter().flat_map(|of| of.tasks.iter().map(|one| task(one, &of.spec, &networks))).collect()
            }
            "nodes" => self.orch.call(&routes::NODES, [], &()).await?.iter().map(node).collect(),
            "secrets" => self.orch.call(&routes::SECRETS, [], &()).await?.iter().map(object).collect(),
            _ => self.orch.call(&routes::CONFIGS, [], &()).await?.iter().map(object).collect(),
        })
    }
}

fn matches(object: &Value, filters: &Filters) -> bool {
    let text = |pointer: &str| object.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
    let name =
        [text("/Spec/Name"), text("/Name"), text("/Description/Hostname")].into_iter().find(|name| !name.is_empty());
    let labels =
        object.pointer("/Spec/Labels").or(object.pointer("/Spec/ContainerSpec/Labels")).cloned().unwrap_or_default();
    let labels: BTreeMap<String, String> = serde_json::from_value(labels).unwrap_or_default();
    filters.any("id", |id| text("/ID").starts_with(id))
        && filters.any("name", |wanted| name.is_some_and(|name| name_matches(name, wanted)))
        && filters.any("mode", |wanted| {
            keys(&object["Spec"]["Mode"]).iter().any(|mode| mode.eq_ignore_ascii_case(&wanted.replace('-', "")))
        })
        && filters.any("node.label", |wanted| has_label(&labels, wanted))
        && filters.any("node", |wanted| text("/NodeID") == wanted)
        && filters.any("role", |wanted| text("/Spec/Role") == wanted)
        && filters.any("desired-state", |wanted| text("/DesiredState") == wanted)
        && filters.labels(&labels)
}

/// `GET /services`, `/tasks`, `/nodes`, `/secrets`, `/configs`.
pub(crate) async fn list(State(docker): State<Arc<Docker>>, uri: Uri, query: Query) -> Answer {
    let filters = Filters::parse(query.get("filters"), FILTERS)?;
    let mut objects = docker.swarm_objects(uri.path().trim_matches('/'), &filters).await?;
    objects.retain(|object| matches(object, &filters));
    Ok(Json(objects).into_response())
}

/// One of them, by id, the beginning of an id, or name.
pub(crate) async fn inspect(State(docker): State<Arc<Docker>>, Path(id): Path<String>, uri: Uri) -> Answer {
    let kind = uri.path().trim_matches('/').split('/').next().unwrap_or_default().to_owned();
    let objects = docker.swarm_objects(&kind, &Filters::default()).await?;
    let is_it = |object: &&Value| {
        let has = |pointer: &str| object.pointer(pointer).is_some_and(|name| *name == *id);
        has("/ID") || has("/Spec/Name") || has("/Description/Hostname")
    };
    let begins = |object: &&Value| {
        matches!(kind.as_str(), "tasks" | "nodes") && object["ID"].as_str().is_some_and(|whole| whole.starts_with(&id))
    };
    let found = objects.iter().find(is_it).or_else(|| objects.iter().find(begins));
    let missing = || Refusal::not_found(format!("{} {id} not found", kind.trim_end_matches('s')));
    Ok(Json(found.ok_or_else(missing)?).into_response())
}

/// `GET /swarm`.
pub(crate) async fn swarm(State(docker): State<Arc<Docker>>) -> Answer {
    let Some(cluster) = docker.cluster().await.filter(|cluster| cluster.role == "manager") else {
        let message =
            "This node is not a swarm manager. `orch cluster init` makes this host the first manager of a cluster.";
        return Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, message));
    };
    let nodes = docker.orch.call(&routes::NODES, [], &()).await?;
    let since = nodes.iter().map(|node| node.since).min().unwrap_or(0);
    Ok(Json(json!({
        "ID": cluster.id, "Version": version(), "CreatedAt": time(since), "UpdatedAt": time(since),
        "Spec": { "Name": "default", "Labels": {} }, "RootRotationInProgress": false,
    }))
    .into_response())
}

/// `POST /swarm/leave`. Clients that clean up leave without asking whether there is a swarm.
pub(crate) async fn leave(State(docker): State<Arc<Docker>>, method: Method, uri: Uri) -> Answer {
    match swarm(State(docker)).await {
        Ok(_) => Err(change(method, uri).await),
        Err(_) => Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "This node is not part of a swarm")),
    }
}

/// Changes of the cluster.
pub(crate) async fn change(method: Method, uri: Uri) -> Refusal {
    let instead = match uri.path().trim_matches('/').split('/').next().unwrap_or_default() {
        "swarm" => "use `orch cluster init`, `orch cluster join` and `orch cluster leave`",
        "nodes" => "use `orch node update` and `orch node rm`",
        "secrets" => "use `orch secret create` and `orch secret rm`",
        "configs" => "use `orch config create` and `orch config rm`",
        _ => "write a stack file and run `orch up`",
    };
    Refusal::unsupported(&format!("{method} {}", uri.path()), instead)
}
