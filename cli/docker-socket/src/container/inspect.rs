//! `GET /containers/{id}/json`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::HeaderMap;
use axum::http::header::USER_AGENT;
use axum::response::IntoResponse;
use orch_api::control::NetworkView;
use orch_api::inspect::{ContainerDetails, HealthDetails};
use orch_api::node::ContainerView;
use orch_spec::model::{EffectiveRestart, RestartCondition};
use orch_spec::task::Health;
use serde_json::{Map, Value, json};

use super::endpoint;
use super::list::{health, is_alive, published, state};
use super::record::{Connections, Details, own_labels};
use crate::Docker;
use crate::body::Query;
use crate::refusal::Answer;
use crate::version::Version;
use crate::wording::in_dockers_words;

/// Docker's value for a time that has not come.
const NEVER: &str = "0001-01-01T00:00:00Z";
/// Docker's size of /dev/shm.
const DEFAULT_SHM_BYTES: u64 = 64 << 20;
/// Docker's exit code of a probe that could not run, or not end in time.
const NO_EXIT_CODE: i32 = -1;
/// Compose handles events one by one: time for those of a large project on a busy host.
const EXIT_KEPT_FOR_COMPOSE: Duration = Duration::from_secs(30);

/// `GET /containers/{id}/json`.
pub(crate) async fn inspect(
    State(docker): State<Arc<Docker>>,
    Path(reference): Path<String>,
    version: Version,
    query: Query,
    headers: HeaderMap,
) -> Answer {
    let is_compose = headers.get(USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"compose/"));
    match existing(&docker, &reference, version, &query).await {
        // An attached Compose inspects each container that has exited, and crashes if that is gone. orch often removes it sooner.
        Err(refusal) if refusal.is_not_found() && is_compose => {
            let exit = docker.events.recent_exit(&reference, EXIT_KEPT_FOR_COMPOSE).ok_or(refusal)?;
            Ok(Json(removed(&reference, &exit)).into_response())
        }
        Err(refusal) if refusal.is_not_found() => {
            let id = docker.container_with_host_name(&reference).await.ok_or(refusal)?;
            existing(&docker, &id, version, &query).await
        }
        answer => answer,
    }
}

/// What the event of its exit says about a container that is gone.
fn removed(id: &str, exit: &BTreeMap<String, String>) -> Value {
    let attribute = |name: &str| exit.get(name).map(String::as_str).unwrap_or_default();
    json!({
        "Id": id,
        "Name": format!("/{}", attribute("name")),
        "State": { "Status": "exited", "Running": false, "ExitCode": attribute("exitCode").parse().unwrap_or(0) },
        "Config": { "Image": attribute("image") },
        "HostConfig": {},
        "NetworkSettings": {},
    })
}

async fn existing(docker: &Docker, reference: &str, version: Version, query: &Query) -> Answer {
    let view = docker.container(reference).await?;
    let details = docker.details(&view.id).await?;
    let networks = docker.networks().await?;
    let live = docker.inspected(&view.id).await?;
    let connections = docker.connections(&view, &live).await;
    let mut document = document(&view, &details, &connections, &networks, &live);
    if version < Version(45) {
        add_short_id(&mut document, view.id.get(..12).unwrap_or_default());
    }
    if query.flag("size") {
        let (own, image) = docker.sizes().await?.of(&view);
        document["SizeRw"] = json!(own);
        document["SizeRootFs"] = json!(own + image);
    }
    Ok(Json(document).into_response())
}

/// Former versions of the API list the short ID among the aliases of each network that has names.
fn add_short_id(document: &mut Value, id: &str) {
    let endpoints = document["NetworkSettings"]["Networks"].as_object_mut().into_iter().flat_map(Map::values_mut);
    for endpoint in endpoints.filter(|it| it["DNSNames"].is_array()) {
        let aliases = endpoint["Aliases"].as_array().into_iter().flatten().filter(|it| **it != id).cloned();
        endpoint["Aliases"] = aliases.chain([json!(id)]).collect();
    }
}

/// `GET /containers/{id}/{alias}/json`: the container behind a link.
pub(crate) async fn inspect_link(
    State(docker): State<Arc<Docker>>,
    Path((owner, alias)): Path<(String, String)>,
    version: Version,
    query: Query,
) -> Answer {
    existing(&docker, &format!("{owner}/{alias}"), version, &query).await
}

fn document(
    view: &ContainerView,
    details: &Details,
    connections: &Connections,
    networks: &[NetworkView],
    live: &ContainerDetails,
) -> Value {
    let time = |text: &String| if text.is_empty() { NEVER.to_owned() } else { text.clone() };
    let engine = &details.engine;
    let state = state(view);
    let mut status = json!({
        "Status": state,
        "Running": is_alive(view),
        "Paused": state == "paused",
        "Restarting": state == "restarting",
        "OOMKilled": view.oom_killed,
        "Dead": false,
        "Pid": if is_alive(view) { view.pid.unwrap_or(0) } else { 0 },
        "ExitCode": if is_alive(view) { 0 } else { view.exit_code.unwrap_or(0) },
        "Error": in_dockers_words(&view.error),
        "StartedAt": time(&view.started_at),
        "FinishedAt": time(&view.finished_at),
    });
    let has_started = !view.started_at.is_empty();
    if view.health != Health::None || (has_started && healthcheck(details).is_some_and(has_probe)) {
        status["Health"] = health_status(view, live);
    }
    let (path, arguments) = engine.process.args.split_first().map_or(("", &[][..]), |(path, rest)| (path, rest));
    json!({
        "Id": view.id,
        "Created": time(&view.created_at),
        "Path": path,
        "Args": arguments,
        "State": status,
        "Image": view.image_id,
        "ResolvConfPath": "",
        "HostnamePath": "",
        "HostsPath": "",
        "LogPath": "",
        "Name": format!("/{}", view.name),
        "RestartCount": view.restarts,
        "Driver": "overlay2",
        "Platform": "linux",
        "MountLabel": "",
        "ProcessLabel": "",
        "AppArmorProfile": "",
        "ExecIDs": null,
        "HostConfig": host_config(view, details, live),
        "GraphDriver": { "Name": "overlay2", "Data": null },
        "Mounts": details.mounts(),
        "Config": config(view, details, live),
        "NetworkSettings": network_settings(view, details, connections, networks),
    })
}

fn healthcheck(details: &Details) -> Option<&Value> {
    details.engine.caller.as_ref()?.healthcheck.as_ref()
}

fn has_probe(check: &Value) -> bool {
    let test = check.get("Test").or_else(|| check.get("test")).and_then(Value::as_array);
    test.is_some_and(|test| !test.is_empty() && test[0] != "NONE")
}

/// The health with the latest probes.
fn health_status(view: &ContainerView, live: &ContainerDetails) -> Value {
    let (failures, log) = match &live.health {
        HealthDetails::Probes { failures, log, .. } => (*failures, &log[..]),
        HealthDetails::Status(_) => (0, &[][..]),
    };
    let log = log.iter().map(|probe| {
        let code = probe.exit_code.unwrap_or(NO_EXIT_CODE);
        json!({ "Start": probe.start, "End": probe.end, "ExitCode": code, "Output": probe.output })
    });
    let status = if view.health == Health::None { "starting" } else { health(view) };
    json!({ "Status": status, "FailingStreak": failures, "Log": log.collect::<Vec<_>>() })
}

fn config(view: &ContainerView, details: &Details, live: &ContainerDetails) -> Value {
    let engine = &details.engine;
    let mut config = json!({
        "Hostname": engine.hostname,
        "Domainname": engine.domainname,
        "User": engine.process.user,
        "AttachStdin": false,
        "AttachStdout": true,
        "AttachStderr": true,
        "Tty": engine.process.tty,
        "OpenStdin": engine.process.stdin_open,
        "StdinOnce": false,
        "Env": engine.process.env,
        "Cmd": null,
        "Image": view.image,
        "Volumes": null,
        "WorkingDir": engine.process.cwd,
        "Entrypoint": null,
        "OnBuild": null,
        "Labels": own_labels(&view.labels),
    });
    if let Some(list) = live.spec.as_deref().and_then(orch_spec::model::ServiceSpec::egress_label) {
        config["Labels"][orch_spec::egress::LABEL] = list.into();
    }
    if let Some(check) = healthcheck(details) {
        config["Healthcheck"] = check.clone();
    }
    let requested = details.record.config.as_object();
    for (name, value) in requested.into_iter().flatten() {
        let is_shown = match name.as_str() {
            // The engine knows those of the image, too.
            "Labels" | "Hostname" | "Image" => false,
            "Volumes" | "ExposedPorts" => value.as_object().is_some_and(|fields| !fields.is_empty()),
            _ => true,
        };
        if is_shown {
            config[name] = value.clone();
        }
    }
    for name in ["Cmd", "Entrypoint"] {
        config[name] = details.record.config[name].clone();
    }
    config
}

/// The settings of the request, and the limits that hold now: an update may have changed them.
fn host_config(view: &ContainerView, details: &Details, live: &ContainerDetails) -> Value {
    let engine = &details.engine;
    let mut config: Value = serde_json::from_str(HOST_CONFIG).unwrap_or_default();
    let requested = details.record.host_config.as_object();
    for (name, value) in requested.into_iter().flatten() {
        // What the docker command sends for "not set".
        let is_default = match name.as_str() {
            "PidsLimit" => *value == 0,
            "MemorySwappiness" => *value == -1,
            _ => value.as_str().is_some_and(str::is_empty),
        };
        if !is_default {
            config[name] = value.clone();
        }
    }
    // It may be the host's default.
    if let Some(log) = engine.caller.as_ref().and_then(|caller| caller.other.get("log_driver")) {
        config["LogConfig"] = json!({ "Type": log["driver"], "Config": log["options"] });
    }
    if config["LogConfig"]["Type"].as_str().is_none_or(str::is_empty) {
        config["LogConfig"]["Type"] = json!("json-file");
    }
    if let Some(links) = config["Links"].as_array_mut() {
        *links =
            details.links().iter().map(|(target, alias)| json!(format!("/{target}:/{}/{alias}", view.name))).collect();
    }
    // Not from the cached details: orch's own commands change limits, too.
    let resources = &live.config.resources;
    let limits = [
        ("PidsLimit", json!(resources.pids)),
        ("BlkioWeight", json!(resources.blkio_weight)),
        ("Memory", json!(resources.memory)),
        ("MemorySwap", json!(resources.memory_swap)),
        ("MemoryReservation", json!(resources.memory_reservation)),
        ("NanoCpus", json!(resources.nano_cpus)),
        ("CpuShares", json!(resources.cpu_shares)),
        ("CpuPeriod", json!(resources.cpu_period)),
        ("CpuQuota", json!(resources.cpu_quota)),
        ("CpusetCpus", json!(resources.cpuset)),
        ("CpusetMems", json!(resources.cpuset_mems)),
    ];
    for (name, limit) in limits.into_iter().filter(|(_, limit)| !limit.is_null()) {
        config[name] = limit;
    }
    let mut set = |name: &str, value: Value| config[name] = value;
    set("Privileged", json!(engine.privileged));
    set("ReadonlyRootfs", json!(engine.read_only));
    set("ShmSize", json!(if engine.shm_size == 0 { DEFAULT_SHM_BYTES } else { engine.shm_size }));
    set("RestartPolicy", restart_policy(live.restart_policy));
    set("NetworkMode", details.network_mode(view).into());
    for (name, paths) in [("MaskedPaths", &engine.masked_paths), ("ReadonlyPaths", &engine.read_only_paths)] {
        set(name, json!(if engine.privileged { None } else { Some(paths) }));
    }
    config
}

/// The policy that orch applies, in Docker's form.
fn restart_policy(policy: Option<EffectiveRestart>) -> Value {
    let attempts = policy.and_then(|policy| policy.max_attempts).unwrap_or(0);
    let name = match policy.map(|policy| (policy.condition, policy.unless_stopped)) {
        Some((RestartCondition::OnFailure, _)) => "on-failure",
        Some((RestartCondition::Any, true)) => "unless-stopped",
        Some((RestartCondition::Any, false)) => "always",
        Some((RestartCondition::None, _)) | None => "no",
    };
    json!({ "Name": name, "MaximumRetryCount": attempts })
}

fn port_bindings(view: &ContainerView, details: &Details) -> Value {
    let mut bindings: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    for port in published(view, details) {
        let bound = json!({ "HostIp": port.host_ip, "HostPort": port.published.to_string() });
        bindings.entry(format!("{}/{}", port.target, port.protocol)).or_default().push(bound);
    }
    json!(bindings)
}

/// Every field of `HostConfig` with its default, since clients of typed languages expect all of them.
const HOST_CONFIG: &str = r#"{
  "Binds": null, "ContainerIDFile": "", "LogConfig": { "Type": "json-file", "Config": {} }, "NetworkMode": "",
  "PortBindings": {}, "RestartPolicy": { "Name": "no", "MaximumRetryCount": 0 }, "AutoRemove": false,
  "VolumeDriver": "", "VolumesFrom": null, "ConsoleSize": [0, 0], "CapAdd": null, "CapDrop": null,
  "CgroupnsMode": "private", "Dns": [], "DnsOptions": [], "DnsSearch": [], "ExtraHosts": null, "GroupAdd": null,
  "IpcMode": "private", "Cgroup": "", "Links": null, "OomScoreAdj": 0, "PidMode": "", "Privileged": false,
  "PublishAllPorts": false, "ReadonlyRootfs": false, "SecurityOpt": null, "UTSMode": "", "UsernsMode": "",
  "ShmSize": 0, "Runtime": "runc", "Isolation": "", "CpuShares": 0, "Memory": 0, "NanoCpus": 0, "CgroupParent": "",
  "BlkioWeight": 0, "BlkioWeightDevice": [], "BlkioDeviceReadBps": [], "BlkioDeviceWriteBps": [],
  "BlkioDeviceReadIOps": [], "BlkioDeviceWriteIOps": [], "CpuPeriod": 0, "CpuQuota": 0, "CpuRealtimePeriod": 0,
  "CpuRealtimeRuntime": 0, "CpusetCpus": "", "CpusetMems": "", "Devices": [], "DeviceCgroupRules": null,
  "DeviceRequests": null, "MemoryReservation": 0, "MemorySwap": 0, "MemorySwappiness": null, "OomKillDisable": null,
  "PidsLimit": null, "Ulimits": [], "CpuCount": 0, "CpuPercent": 0, "IOMaximumIOps": 0, "IOMaximumBandwidth": 0
}"#;

fn network_settings(
    view: &ContainerView,
    details: &Details,
    connections: &Connections,
    networks: &[NetworkView],
) -> Value {
    let mut ports: Map<String, Value> = Map::new();
    if is_alive(view) {
        for port in details.exposed_ports() {
            ports.insert(port, Value::Null);
        }
        if let Value::Object(published) = port_bindings(view, details) {
            ports.extend(published);
        }
    }
    let attached = endpoint::endpoints(view, details, connections, networks);
    // Older clients read the address on the default network here.
    let default = attached.get(Docker::DEFAULT_NETWORK).cloned().unwrap_or_default();
    let old = |name: &str| default.get(name).cloned().unwrap_or_else(|| json!(""));
    // Programs enter the network by this path.
    let sandbox = view.pid.filter(|_| is_alive(view)).map(|pid| format!("/proc/{pid}/ns/net"));
    json!({
        "Bridge": "",
        "SandboxID": sandbox.as_ref().map(|_| endpoint::hash(&[&view.id, "sandbox"])).unwrap_or_default(),
        "SandboxKey": sandbox.unwrap_or_default(),
        "Ports": ports,
        "HairpinMode": false,
        "LinkLocalIPv6Address": "",
        "LinkLocalIPv6PrefixLen": 0,
        "SecondaryIPAddresses": null,
        "SecondaryIPv6Addresses": null,
        "EndpointID": old("EndpointID"),
        "Gateway": old("Gateway"),
        "GlobalIPv6Address": old("GlobalIPv6Address"),
        "GlobalIPv6PrefixLen": default.get("GlobalIPv6PrefixLen").cloned().unwrap_or_else(|| json!(0)),
        "IPAddress": old("IPAddress"),
        "IPPrefixLen": default.get("IPPrefixLen").cloned().unwrap_or_else(|| json!(0)),
        "IPv6Gateway": old("IPv6Gateway"),
        "MacAddress": old("MacAddress"),
        "Networks": attached,
    })
}
