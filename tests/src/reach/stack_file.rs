//! The stack files of a plan.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use serde_json::{Value, json};

use super::party::{ADDRESS_VARIABLE, LABEL_VARIABLE};
use super::plan::{Binding, Listed, PUBLISHED_TARGET, Plan, Port, Protocol, ROUTE_TARGET, SHARED, Service, addresses};

/// A container prints this at each start.
pub(super) const STARTED: &str = "container-has-started";
/// A container of an update is healthy once it has this file.
pub(super) const READY_FILE: &str = "tmp/ready";

/// The file of one stack, with a line for each service.
pub(super) fn text(plan: &Plan, stack: &str) -> String {
    let mut text = format!("name: {stack}\nservices:\n");
    let mut networks = BTreeMap::new();
    for service in plan.services.iter().filter(|service| service.stack == stack) {
        text += &format!("  {}: {}\n", service.name, keys(plan, service));
        for network in &service.networks {
            let own = json!({"internal": network.is_internal, "enable_ipv6": network.has_ipv6});
            networks.insert(network.key, if network.key == SHARED { json!({"external": true}) } else { own });
        }
    }
    text + &format!("networks: {}\n", json!(networks))
}

fn keys(plan: &Plan, service: &Service) -> Value {
    let networks = service.networks.iter().map(|network| (network.key, json!({"interface_name": network.key})));
    let mut keys = json!({
        "image": "busybox",
        "init": true,
        "command": ["sh", "-c", format!("echo {STARTED}; exec sleep infinity")],
        "environment": {
            LABEL_VARIABLE: format!("${{COMPOSE_PROJECT_NAME}}/{}/{}", service.name, service.version),
            ADDRESS_VARIABLE: "${ORCH_ADDRESS:-}",
        },
        // Without a check, a service with a route is healthy only while the prober listens.
        "healthcheck": {"test": "true", "start_period": "5m", "start_interval": "300ms"},
        "networks": BTreeMap::from_iter(networks),
    });

    match service.node {
        None => keys["deploy"]["mode"] = json!("global"),
        Some(_) if plan.nodes == 1 => {}
        Some(node) => keys["deploy"]["placement"]["constraints"] = json!([format!("node.hostname == host{node}")]),
    }
    if service.version > 1 {
        let order = if service.starts_first { "start-first" } else { "stop-first" };
        keys["deploy"]["update_config"] = json!({"order": order, "monitor": "200ms", "parallelism": 2});
        keys["healthcheck"]["test"] = json!(format!("test -e /{READY_FILE}"));
    }

    if let Some(port) = &service.port {
        keys["ports"] = port.protocols.iter().map(|protocol| port_keys(service, port, *protocol)).collect();
    }
    if service.has_route {
        keys["x-ingress"] = json!({"host": service.site(), "port": ROUTE_TARGET, "tls": "none"});
    }
    if let Some(list) = &service.egress {
        keys["x-egress"] = list.iter().map(egress_entry).collect();
    }
    if service.sleeps {
        keys["x-idle"] = json!("1s");
    }
    keys
}

fn port_keys(service: &Service, port: &Port, protocol: Protocol) -> Value {
    let protocol = if protocol == Protocol::Tcp { "tcp" } else { "udp" };
    let mut keys = json!({"published": service.published, "target": PUBLISHED_TARGET, "protocol": protocol});
    match port.binding {
        Binding::All => {}
        Binding::Loopback => keys["host_ip"] = json!("127.0.0.1"),
        Binding::Node(node) => keys["host_ip"] = json!(addresses(node)[0].to_string()),
        Binding::HostMode => keys["mode"] = json!("host"),
    }
    keys
}

fn egress_entry(listed: &Listed) -> String {
    match *listed {
        Listed::Everything => "*".to_owned(),
        Listed::Address(IpAddr::V4(address)) => address.to_string(),
        Listed::Address(IpAddr::V6(address)) => format!("[{address}]"),
        Listed::Port(address, port) => SocketAddr::new(address, port).to_string(),
    }
}
