//! A container's place on a network as Docker shows it.

use std::collections::BTreeMap;
use std::net::IpAddr;

use orch_api::control::{NetworkConnect, NetworkView};
use orch_api::node::{Addresses, ContainerView};
use orch_spec::model::ServiceSpec;
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};

use super::record::{Connections, Details};
use super::request::{EndpointAddresses, EndpointSettings};
use super::state::is_alive;
use super::support::INTERFACE_NAME;
use crate::Docker;

/// The id of a network, which orch does not have: derived from name and creation time.
pub(crate) fn id(network: &NetworkView) -> String {
    hash(&[&network.name, &network.created_at.to_string()])
}

/// An id of 64 hex digits, derived from these parts.
pub(crate) fn hash(parts: &[&str]) -> String {
    let mut hasher = Sha256::new();
    for part in parts {
        hasher.update(part.as_bytes());
        hasher.update([0]);
    }
    hex::encode(hasher.finalize())
}

/// Whether a client means this network: by name, id, or the beginning of the id.
pub(crate) fn is_named(network: &NetworkView, reference: &str) -> bool {
    network.name == reference || (!reference.is_empty() && id(network).starts_with(reference))
}

/// A network by name, id, or the beginning of the id. A whole id counts more than a name, which any client can choose.
pub(crate) fn find_network<'n>(networks: &'n [NetworkView], reference: &str) -> Option<&'n NetworkView> {
    let by_id = networks.iter().find(|network| id(network) == reference);
    let by_name = || networks.iter().find(|network| network.name == reference);
    by_id.or_else(by_name).or_else(|| networks.iter().find(|network| is_named(network, reference)))
}

/// Links as orch has them: alias → name. Also for a container that does not exist yet.
pub(crate) async fn links(docker: &Docker, links: &[String]) -> BTreeMap<String, String> {
    let mut named = BTreeMap::new();
    for link in links {
        let (target, alias) = link.split_once(':').unwrap_or((link, link));
        let name = docker.container(target).await.map_or_else(|_| target.to_owned(), |view| view.name);
        named.insert(alias.to_owned(), name);
    }
    named
}

/// The settings of an endpoint as `inspect` shows them.
pub(crate) fn shown_settings(settings: &EndpointSettings) -> Value {
    let addresses = &settings.ipam_config;
    let mut ipam = Map::new();
    for (name, address) in [("IPv4Address", &addresses.ipv4), ("IPv6Address", &addresses.ipv6)] {
        if !address.is_empty() {
            ipam.insert(name.to_owned(), json!(address));
        }
    }
    if !addresses.link_local.is_empty() {
        ipam.insert("LinkLocalIPs".to_owned(), json!(addresses.link_local));
    }
    let list = |items: &Vec<String>| if items.is_empty() { Value::Null } else { json!(items) };
    json!({
        "IPAMConfig": if ipam.is_empty() { Value::Null } else { ipam.into() },
        "Links": list(&settings.links),
        "Aliases": list(&settings.aliases),
        "DriverOpts": if settings.driver_opts.is_empty() { Value::Null } else { json!(settings.driver_opts) },
        "MacAddress": settings.mac_address,
        "GwPriority": settings.gw_priority,
    })
}

fn text(address: Option<impl ToString>) -> String {
    address.map(|address| address.to_string()).unwrap_or_default()
}

/// A link as clients write it.
fn link_text(target: &str, alias: &str) -> String {
    if target == alias { target.to_owned() } else { format!("{target}:{alias}") }
}

fn of_connection(connection: &NetworkConnect) -> EndpointSettings {
    EndpointSettings {
        ipam_config: EndpointAddresses {
            ipv4: text(connection.ipv4),
            ipv6: text(connection.ipv6),
            link_local: connection.link_local.iter().map(IpAddr::to_string).collect(),
        },
        links: connection.links.iter().map(|(alias, target)| link_text(target, alias)).collect(),
        aliases: connection.aliases.clone(),
        mac_address: connection.mac.clone().unwrap_or_default(),
        driver_opts: BTreeMap::new(),
        gw_priority: connection.gw_priority,
    }
}

/// The settings that a service gives its containers on a network.
fn of_service(view: &ContainerView, spec: &ServiceSpec, name: &str, network: Option<&NetworkView>) -> EndpointSettings {
    let key = network
        .filter(|network| !view.stack.is_empty() && network.stack == view.stack)
        .map_or(name, |network| &network.key);
    // An external network has any key in the file.
    let only = || spec.networks.values().next().filter(|_| spec.networks.len() == 1 && view.networks.len() == 1);
    let attachment = spec.networks.get(key).or_else(only).cloned().unwrap_or_default();
    let links = if view.stack.is_empty() && name != Docker::DEFAULT_NETWORK { &spec.links[..] } else { &[] };
    let names = [view.name.clone(), view.service.clone()].into_iter().filter(|_| view.slot > 0);
    let is_first = view.networks.keys().next().is_some_and(|first| first == name);
    EndpointSettings {
        ipam_config: EndpointAddresses {
            ipv4: text(attachment.ipv4_address),
            ipv6: text(attachment.ipv6_address),
            link_local: attachment.link_local_ips.iter().map(IpAddr::to_string).collect(),
        },
        links: links.iter().map(|link| link_text(&link.target, &link.alias)).collect(),
        aliases: names.chain(attachment.aliases).collect(),
        mac_address: attachment
            .mac_address
            .or_else(|| spec.mac_address.clone().filter(|_| is_first))
            .unwrap_or_default(),
        driver_opts: attachment.interface_name.map(|name| (INTERFACE_NAME.to_owned(), name)).into_iter().collect(),
        gw_priority: attachment.gw_priority,
    }
}

/// A container's endpoints by network. As in Docker, `host` and `none` are among them.
pub(crate) fn endpoints(
    view: &ContainerView,
    details: &Details,
    connections: &Connections,
    networks: &[NetworkView],
) -> Map<String, Value> {
    let (mode, none) = (details.network_mode(view), Addresses::default());
    let is_built_in = view.networks.is_empty() && matches!(mode.as_str(), "host" | "none");
    let built_in = if is_built_in { Some((&mode, &none)) } else { None };
    let all = view.networks.iter().chain(built_in);
    all.map(|(name, addresses)| (name.clone(), endpoint(view, details, connections, networks, name, addresses)))
        .collect()
}

/// A container's endpoint on a network.
fn endpoint(
    view: &ContainerView,
    details: &Details,
    connections: &Connections,
    networks: &[NetworkView],
    name: &str,
    addresses: &Addresses,
) -> Value {
    let network = networks.iter().find(|network| network.name == name);
    let later = connections.get(name).map(|connection| shown_settings(&of_connection(connection)));
    let record = later.or_else(|| details.record.endpoints.get(name).cloned());
    let record = record.or_else(|| Some(shown_settings(&of_service(view, details.spec.as_ref()?, name, network))));
    let mut endpoint = record.unwrap_or_else(|| shown_settings(&EndpointSettings::default()));
    let prefix = |subnet: Option<&String>| -> u8 {
        subnet.and_then(|subnet| subnet.split_once('/')?.1.parse().ok()).unwrap_or(0)
    };
    let is_up = is_alive(view);
    let mut set = |name: &str, value: Value| endpoint[name] = value;
    set("NetworkID", json!(network.map(id).unwrap_or_default()));
    set("EndpointID", json!(if is_up { hash(&[&view.id, name]) } else { String::new() }));
    set("Gateway", json!(if is_up { text(network.and_then(|n| n.gateway4)) } else { String::new() }));
    set("IPAddress", json!(if is_up { addresses.ipv4.as_str() } else { "" }));
    set("IPPrefixLen", json!(if is_up { prefix(network.and_then(|n| n.subnet4.as_ref())) } else { 0 }));
    set("IPv6Gateway", json!(if is_up { text(network.and_then(|n| n.gateway6)) } else { String::new() }));
    set("GlobalIPv6Address", json!(if is_up { addresses.ipv6.as_str() } else { "" }));
    set(
        "GlobalIPv6PrefixLen",
        json!(if is_up && !addresses.ipv6.is_empty() { prefix(network.and_then(|n| n.subnet6.as_ref())) } else { 0 }),
    );
    let mut names = vec![view.name.clone()];
    let aliases = endpoint["Aliases"].as_array().into_iter().flatten().filter_map(Value::as_str);
    names.extend(aliases.filter(|alias| *alias != view.name).map(str::to_owned));
    names.push(view.id.get(..12).unwrap_or_default().to_owned());
    // The default network has no names in Docker.
    endpoint["DNSNames"] =
        if matches!(name, Docker::DEFAULT_NETWORK | "host" | "none") { Value::Null } else { json!(names) };
    if is_up && endpoint["MacAddress"].as_str().is_none_or(str::is_empty) {
        endpoint["MacAddress"] = json!(mac(&addresses.ipv4));
    }
    endpoint
}

/// The hardware address that orch derives from an address.
pub(crate) fn mac(ipv4: &str) -> String {
    let parts: Vec<u8> = ipv4.split('.').filter_map(|part| part.parse().ok()).collect();
    match parts[..] {
        [a, b, c, d] => format!("02:42:{a:02x}:{b:02x}:{c:02x}:{d:02x}"),
        _ => String::new(),
    }
}
