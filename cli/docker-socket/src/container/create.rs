//! `POST /containers/create`: completes the request by the image's settings and keeps it, then asks the agent for the container.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::IntoResponse;
use orch_api::node::ContainerRequest;
use orch_api::{routes, unenforced};
use orch_dockerfile::Reference;
use orch_spec::model::{LinkSpec, MountSource, NetworkAttachment, NetworkMode, ServiceSpec};
use serde_json::{Value, json};

use super::image_defaults::completed;
use super::record::{ANNOTATION, Record};
use super::request::{CreateRequest, EndpointSettings};
use super::{endpoint, support};
use crate::body::{self, Query};
use crate::refusal::{Answer, Refusal};
use crate::version::Version;
use crate::{Docker, any_case, platform};

pub(crate) mod service;

/// `POST /containers/create`.
pub(crate) async fn create(
    State(docker): State<Arc<Docker>>,
    version: Version,
    query: Query,
    body: body::Json<Value>,
) -> Answer {
    let body::Json(mut raw) = body;
    let (request, unknown): (CreateRequest, _) = any_case::read_naming_unknown(&mut raw)
        .map_err(|e| Refusal::invalid(format!("invalid container configuration: {e}")))?;
    if request.image.is_empty() {
        return Err(Refusal::invalid("config cannot be empty in order to create a container"));
    }
    let name = query.get("name").unwrap_or_default();
    let name = name.strip_prefix('/').unwrap_or(name).to_owned();
    if !name.is_empty() {
        check_name(&name)?;
    }
    let warnings = support::judge(&request)?;
    let mut spec = service::spec(&request)?;
    let image = image(&docker, &request.image).await?;
    platform::check(&request.image, &image, query.get("platform"))?;
    let mut host_config = raw["HostConfig"].clone();
    if let Some(fields) = host_config.as_object_mut() {
        fields.retain(|name, _| !unknown.contains(name) && !warnings.iter().any(|it| it.discards == Some(name)));
    }
    if let Some(logging) = spec.logging.as_ref().filter(|logging| logging.sends()) {
        host_config["LogConfig"]["Config"] = json!(logging.without_credentials().options);
    }
    with_older_defaults(version, &request, &mut spec, &mut host_config)?;
    let (endpoints, awaited) = endpoints(&docker, &request, &mut spec).await.map_err(not_the_image)?;
    links(&docker, &name, &request, &mut spec).await?;
    docker.resolve_host_names(&mut spec).await;
    for name in ["NetworkMode", "PidMode", "IpcMode"] {
        // Clients look the other container up by its id.
        if let Some(other) = host_config[name].as_str().and_then(|mode| mode.strip_prefix("container:")) {
            host_config[name] =
                json!(format!("container:{}", docker.container(other).await.map_err(not_the_image)?.id));
        }
    }
    let absent: Vec<String> =
        awaited.iter().map(|name| format!("network {name} not found: create it before the container starts")).collect();
    let with_settings = |name: String| {
        let settings = raw["NetworkingConfig"]["EndpointsConfig"][&name].clone();
        (name, settings)
    };
    let awaited: BTreeMap<_, _> = awaited.into_iter().map(with_settings).collect();
    let record = Record { config: completed(&raw, &image["Config"]), host_config, endpoints, awaited };
    check_volume_driver(&request.host_config.volume_driver, &spec, &record.config)?;
    spec.annotations.insert(ANNOTATION.to_owned(), serde_json::to_string(&record).unwrap_or_default());
    let wanted = ContainerRequest {
        name: name.clone(),
        spec,
        auto_remove: request.host_config.auto_remove,
        start: false,
        size: None,
        attach_stdin: false,
        keep_stdin: !request.stdin_once,
        options: service::options(&request.host_config)?,
        publish_all: request.host_config.publish_all_ports,
        keep_failed: false,
    };
    let created = match docker.orch.call(&routes::CREATE_CONTAINER, [], &wanted).await {
        Ok(created) => created,
        Err(error) => {
            let refusal = Refusal::from(error);
            return Err(match refusal.status {
                StatusCode::CONFLICT => name_taken(&docker, &name).await.unwrap_or(refusal),
                _ => not_the_image(refusal),
            });
        }
    };
    let mut warnings: Vec<String> =
        warnings.into_iter().map(|it| it.text).chain(support::unknown(&unknown)).chain(absent).collect();
    warnings.extend(
        unenforced::warnings(&docker.orch, unenforced::limits_of(&wanted.spec)).await.into_iter().map(String::from),
    );
    Ok((StatusCode::CREATED, Json(json!({ "Id": created.id, "Warnings": warnings }))).into_response())
}

/// Gives a client of an older version of the API the behaviour of that version.
fn with_older_defaults(
    version: Version,
    request: &CreateRequest,
    spec: &mut ServiceSpec,
    host: &mut Value,
) -> Answer<()> {
    if version < Version(40) && request.host_config.ipc_mode.is_empty() {
        host["IpcMode"] = json!("shareable");
    }
    if version >= Version(44) {
        return Ok(());
    }
    let networks: Vec<&str> = request.networking_config.endpoints_config.keys().map(String::as_str).collect();
    if networks.len() > 1 {
        let networks = networks.join(", ");
        return Err(Refusal::invalid(format!(
            "Container cannot be created with multiple network endpoints: {networks}"
        )));
    }
    for mount in spec.volumes.iter_mut().filter(|mount| mount.read_only) {
        if let MountSource::Bind { recursive, .. } = &mut mount.source {
            recursive.get_or_insert_with(|| "writable".to_owned());
        }
    }
    Ok(())
}

/// The image of a request. A client that gets 404 for a malformed name would try to pull it.
async fn image(docker: &Docker, name: &str) -> Answer<Value> {
    let is_id = name.bytes().all(|byte| byte.is_ascii_hexdigit());
    docker.image(name).await.map_err(|refusal| match Reference::parse(name) {
        Err(_) if refusal.is_not_found() && !is_id => Refusal::invalid("invalid reference format"),
        _ => refusal,
    })
}

/// Refuses a driver of a plug-in for a container that has volumes.
fn check_volume_driver(driver: &str, spec: &ServiceSpec, config: &Value) -> Answer<()> {
    let has_volumes =
        !spec.volumes.is_empty() || config["Volumes"].as_object().is_some_and(|volumes| !volumes.is_empty());
    if has_volumes { support::of_volume_driver(driver) } else { Ok(()) }
}

/// Something other than the image is missing. Clients pull the image when the status is 404, so this has another one.
fn not_the_image(refusal: Refusal) -> Refusal {
    match refusal.is_not_found() {
        true => Refusal { status: StatusCode::BAD_REQUEST, ..refusal },
        false => refusal,
    }
}

/// Refuses a name that Docker would not accept.
pub(super) fn check_name(name: &str) -> Answer<()> {
    if orch_spec::name::is_docker_container(name) {
        return Ok(());
    }
    let message = format!("Invalid container name ({name}), only [a-zA-Z0-9][a-zA-Z0-9_.-] are allowed");
    Err(Refusal::invalid(message))
}

/// The refusal of a name that another container has.
pub(super) async fn name_taken(docker: &Docker, name: &str) -> Option<Refusal> {
    let other = docker.container(name).await.ok().filter(|other| other.name == name)?;
    Some(Refusal::conflict(format!(
        "Conflict. The container name \"/{name}\" is already in use by container \"{}\". You have to remove (or rename) that container to \
         be able to reuse that name.",
        other.id
    )))
}

/// Sets the networks of a service to those of the request, by their full names. Returns the settings of each for `inspect`, and the
/// further networks that do not exist yet.
async fn endpoints(
    docker: &Docker,
    request: &CreateRequest,
    spec: &mut ServiceSpec,
) -> Answer<(BTreeMap<String, Value>, Vec<String>)> {
    let mode = request.host_config.network_mode.as_str();
    spec.network_mode = match mode {
        _ if request.network_disabled => NetworkMode::None,
        "none" => NetworkMode::None,
        "host" => NetworkMode::Host,
        _ => match mode.strip_prefix("container:") {
            Some(other) => NetworkMode::Container(other.to_owned()),
            None => NetworkMode::Stack,
        },
    };
    if spec.network_mode != NetworkMode::Stack {
        return Ok(Default::default());
    }
    let wanted = &request.networking_config.endpoints_config;
    let own = if matches!(mode, "" | "default") { Docker::DEFAULT_NETWORK } else { mode };
    let own = docker.network(own).await?.name;
    let mut settings = BTreeMap::from([(own.clone(), EndpointSettings::default())]);
    let mut awaited = Vec::new();
    for (name, endpoint) in wanted {
        match docker.network(if name == "default" { &own } else { name }).await {
            // A later connection has no options of its interface.
            Err(refusal) if refusal.is_not_found() && endpoint.driver_opts.is_empty() => awaited.push(name.clone()),
            found => drop(settings.insert(found?.name, endpoint.clone())),
        }
    }
    let mut shown = BTreeMap::new();
    for (name, mut endpoint) in settings {
        if name == own && endpoint.mac_address.is_empty() {
            endpoint.mac_address.clone_from(&request.mac_address);
        }
        shown.insert(name.clone(), endpoint::shown_settings(&endpoint));
        let mut attachment = attachment(&endpoint)?;
        if let Some(sysctls) = endpoint.driver_opts.get(support::INTERFACE_SYSCTLS) {
            // The interface gets the name now that the parameters have in them.
            let interface = attachment.interface_name.get_or_insert_with(|| format!("eth{}", spec.networks.len()));
            for setting in sysctls.split(',') {
                let invalid = || Refusal::invalid(format!("invalid sysctl '{setting}': write net.X.Y.IFNAME.Z=VALUE"));
                let (key, value) = setting.split_once('=').ok_or_else(invalid)?;
                let parts: Vec<&str> = key.split('.').collect();
                match parts[..] {
                    ["net", family, kind, name, last] if name.eq_ignore_ascii_case("ifname") => {
                        spec.sysctls.insert(format!("net.{family}.{kind}.{interface}.{last}"), value.to_owned())
                    }
                    _ => return Err(invalid()),
                };
            }
        }
        spec.networks.insert(name, attachment);
    }
    Ok((shown, awaited))
}

/// The settings of an endpoint in the model of a service.
pub(crate) fn attachment(endpoint: &EndpointSettings) -> Answer<NetworkAttachment> {
    let address = |text: &str| -> Answer<Option<IpAddr>> {
        let parsed = (!text.is_empty()).then(|| text.parse()).transpose();
        parsed.map_err(|_| Refusal::invalid(format!("invalid address '{text}'")))
    };
    Ok(NetworkAttachment {
        aliases: endpoint.aliases.clone(),
        ipv4_address: address(&endpoint.ipam_config.ipv4)?,
        ipv6_address: address(&endpoint.ipam_config.ipv6)?,
        mac_address: Some(endpoint.mac_address.clone()).filter(|mac| !mac.is_empty()),
        interface_name: endpoint.driver_opts.get(support::INTERFACE_NAME).cloned(),
        gw_priority: endpoint.gw_priority,
        link_local_ips: endpoint.ipam_config.link_local.iter().map(|text| link_local(text)).collect::<Answer<_>>()?,
        ..NetworkAttachment::default()
    })
}

fn link_local(text: &str) -> Answer<IpAddr> {
    let is_link_local = |address: &IpAddr| match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    text.parse()
        .ok()
        .filter(is_link_local)
        .ok_or_else(|| Refusal::invalid(format!("invalid link-local IP address: {text}")))
}

/// Links name other containers by a second name. On networks of their own, the name server answers for it.
async fn links(docker: &Docker, name: &str, request: &CreateRequest, spec: &mut ServiceSpec) -> Answer<()> {
    for endpoint in request.networking_config.endpoints_config.values() {
        let links = endpoint::links(docker, &endpoint.links).await;
        spec.links.extend(links.into_iter().map(|(alias, target)| LinkSpec { target, alias }));
    }
    super::link::add_all(docker, name, &request.host_config.links, spec).await
}
