//! Creates, removes and repairs networks.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use orch_assignment::NetworkAssignment;
use orch_netd::{NetworkConfig, NetworkId};
use orch_spec::address_pool::Overlap;
use orch_spec::id::NetworkName;
use orch_spec::ingress::IpNet;
use orch_spec::network_option;

use crate::resources::network::cluster;
use crate::state::plan::Resource;
use crate::{DEFAULT_NETWORK, Shared, chain};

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
    let mtu = option(network_option::MTU).and_then(|t| t.parse().ok()).unwrap_or(network.mtu);

    Ok(NetworkConfig {
        id: NetworkId(network.name.0.clone()),
        subnet4: prefix(&network.subnet4)?,
        gateway4: network.gateway4,
        subnet6: prefix(&network.subnet6)?,
        gateway6: network.gateway6,
        internal: network.internal,
        icc: network.icc,
        masquerade: option(network_option::MASQUERADE) != Some("false"),
        mtu,
        bridge_name: if network.lan.is_none() { option(network_option::BRIDGE_NAME).map(str::to_owned) } else { None },
        lan: network.lan.as_ref().map(crate::resources::network::lan::lower),
    })
}

pub(super) fn create_network(shared: &Arc<Shared>, name: &NetworkName) -> bool {
    let network = shared.lock().assignment.networks.iter().find(|n| n.name == *name).cloned();
    let spans_nodes = network.as_ref().is_some_and(|network| network.overlay.is_some());
    let created = match network {
        Some(network) => lower_network(&network)
            .and_then(|config| check_subnet_is_free(shared, &config).map(|()| config))
            .and_then(|config| shared.netd.ensure_network(&config).map(|()| Some(config)).map_err(|e| chain(&e))),
        None => Ok(None),
    };

    let mut state = shared.lock();
    match created {
        Ok(config) => {
            state.observed.busy_networks.remove(name);
            state.observed.networks.insert(name.clone());
            if let Some(config) = &config {
                state.observed.add_network(config);
            }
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

/// Refuses a subnet that covers a route of the host, or lies within a network of another instance.
fn check_subnet_is_free(shared: &Arc<Shared>, config: &NetworkConfig) -> Result<(), String> {
    // The subnet of a LAN network is the host's own.
    if config.lan.is_some() || shared.netd.networks().iter().any(|known| known.id == config.id) {
        return Ok(());
    }

    let routes = shared.netd.host_routes().map_err(|e| chain(&e))?;
    for subnet in [config.subnet4, config.subnet6].into_iter().flatten() {
        let clashing = routes.iter().filter(|route| clashes(&subnet, route));
        let Some(route) = clashing.min_by_key(|route| route.length) else { continue };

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
    Ok(())
}

/// Whether a route of the host rules out a subnet. A subnet may hide a part of a wider route, unless that leads to a bridge of orch.
fn clashes(subnet: &orch_netd::Prefix, route: &orch_netd::Prefix) -> bool {
    let Ok(subnet_net) = IpNet::new(subnet.first(), subnet.length) else { return false };
    let Ok(route_net) = IpNet::new(route.first(), route.length) else { return false };

    match Overlap::of(subnet_net, route_net) {
        Overlap::Hides => device_of(route).is_some_and(|device| device.starts_with(orch_netd::BRIDGE_PREFIX)),
        overlap => overlap == Overlap::Clashes,
    }
}

/// The interface of a host route, from /proc/net/route (proc(5): hexadecimal, in the machine's byte order).
fn device_of(route: &orch_netd::Prefix) -> Option<String> {
    let IpAddr::V4(first) = route.first() else { return None };
    let wanted = format!("{:08X}", u32::from_ne_bytes(first.octets()));
    let text = std::fs::read_to_string("/proc/net/route").ok()?;
    let line = text.lines().skip(1).find(|line| line.split_whitespace().nth(1) == Some(wanted.as_str()))?;
    line.split_whitespace().next().map(str::to_owned)
}

pub(super) fn remove_network(shared: &Arc<Shared>, name: &NetworkName) -> bool {
    let removed = shared.netd.remove_networks(&[NetworkId(name.0.clone())]);
    let mut state = shared.lock();
    state.observed.busy_networks.remove(name);
    match removed {
        Ok(()) => {
            state.observed.networks.remove(name);
            state.observed.subnets.remove(name);
            // Otherwise it is created again, with other addresses.
            if !state.assignment.networks.iter().any(|network| network.name == *name) {
                state.networks_removed.push(name.clone());
            }
            true
        }
        Err(e) => {
            tracing::warn!(network = %name, error = chain(&e), "failed to remove a network");
            false
        }
    }
}

/// Compares netd's networks with the desired ones, and repairs what other programs have changed. Returns false if it must wait for
/// operations on networks or containers.
pub(crate) fn repair_networks(shared: &Arc<Shared>) -> bool {
    let is_released = shared.network.is_released.lock();
    if *is_released {
        return true;
    }

    let desired = {
        let state = shared.lock();
        if !state.assigned || !state.observed.busy_networks.is_empty() {
            return false;
        }
        if state.observed.tasks.values().any(|t| t.activity.is_some()) {
            return false;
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
    true
}
