//! Published ports of sandboxes: reserved by a socket, forwarded by the nftables table, and by the relay where the table cannot.

use std::cmp::Reverse;

use crate::error::NetdError;
use crate::host::record::{self, SandboxRecord};
use crate::host::state::{Networks, State};
use crate::kernel::conntrack::PortForward;
use crate::kernel::nft::Element;
use crate::kernel::nft::ruleset::{self, Set};
use crate::kernel::nft::table::Change;
use crate::kernel::port::{PortError, PortOwner};
use crate::model::config::{EndpointConfig, PortRequest, Protocol, PublishedPort, SandboxConfig, SandboxId};
use crate::ports::held_port::{HeldPort, TargetAddresses};
use crate::sandboxes::{Sandboxes, proxy_ports};

/// The addresses to which a sandbox's ports are forwarded. For each family, the endpoint with the highest gateway priority gets them;
/// internal networks and LANs have no published ports.
pub(crate) fn targets(config: &SandboxConfig, networks: &Networks) -> TargetAddresses {
    let is_open = |endpoint: &&EndpointConfig| {
        let network = networks.get(&endpoint.network).map(|network| &network.record.config);
        network.is_some_and(|network| !network.internal && network.lan.is_none())
    };
    let best = |has: fn(&EndpointConfig) -> bool| {
        let candidates = config.endpoints.iter().filter(is_open).filter(|endpoint| has(endpoint));
        // The same order as for the default route, so that replies take the same way as requests.
        candidates.max_by_key(|endpoint| (endpoint.gateway_priority, Reverse(&endpoint.network)))
    };
    TargetAddresses {
        ipv4: best(|e| e.ipv4.is_some()).and_then(|e| e.ipv4),
        ipv6: best(|e| e.ipv6.is_some()).and_then(|e| e.ipv6),
    }
}

/// The elements of the nftables table for one port.
fn elements(port: &PublishedPort, targets: &TargetAddresses) -> Vec<(Set, Element)> {
    let host = port.host_ip.filter(|address| !address.is_unspecified());
    let includes = |ipv4: bool| port.host_ip.is_none_or(|address| address.is_ipv4() == ipv4);
    targets
        .all()
        .into_iter()
        .filter(|target| includes(target.is_ipv4()))
        .map(|target| ruleset::published(host, port.host_port, port.protocol, (target, port.target)))
        .collect()
}

/// The port forwards for these ports.
pub(crate) fn forwards(ports: &[PublishedPort], targets: &TargetAddresses) -> Vec<PortForward> {
    let targets = targets.all();
    let of_port = |port: &PublishedPort| {
        let (protocol, host_port) = (port.protocol.number(), port.host_port);
        targets.iter().map(move |target| PortForward { target: *target, protocol, host_port }).collect::<Vec<_>>()
    };
    ports.iter().flat_map(of_port).collect()
}

/// The elements of the nftables table for all ports of a sandbox.
pub(crate) fn sandbox_elements(record: &SandboxRecord, networks: &Networks) -> Vec<(Set, Element)> {
    let targets = targets(&record.config, networks);
    let mut all: Vec<(Set, Element)> = record.ports.iter().flat_map(|port| elements(port, &targets)).collect();
    if !record.ports.is_empty() {
        all.extend(hairpin_elements(&record.config, &targets, networks));
    }
    all
}

/// The sandbox would answer clients on its other networks directly, past the host that must undo the rewrite.
fn hairpin_elements(config: &SandboxConfig, targets: &TargetAddresses, networks: &Networks) -> Vec<(Set, Element)> {
    let joined = config.endpoints.iter().filter_map(|endpoint| networks.get(&endpoint.network));
    let open =
        joined.map(|network| &network.record.config).filter(|network| !network.internal && network.lan.is_none());

    let mut elements = Vec::new();
    for network in open {
        for target in targets.all() {
            let (set, subnet) =
                if target.is_ipv4() { (Set::Hairpin4, network.subnet4) } else { (Set::Hairpin6, network.subnet6) };
            let other = subnet.filter(|subnet| !subnet.contains(target));
            elements.extend(other.map(|subnet| (set, ruleset::subnet_and_address(&subnet, target))));
        }
    }
    elements
}

/// The elements of the nftables table for all networks and sandboxes.
pub(crate) fn all_elements(state: &State) -> Vec<(Set, Element)> {
    let networks = state.networks.values().flat_map(|network| crate::sandboxes::network::elements(&network.record));
    let ports = state.sandboxes.values().flat_map(|sandbox| sandbox_elements(&sandbox.record, &state.networks));
    networks.chain(ports).chain(proxy_ports::all_elements(state, &state.proxy_ports)).collect()
}

impl Sandboxes {
    /// Reserves all requested ports, or none. A sandbox without a network that can publish gets none. `is_known`: they are its own
    /// from before a restart.
    pub(crate) fn reserve_ports(
        &self,
        id: &SandboxId,
        requests: &[PortRequest],
        targets: &TargetAddresses,
        is_known: bool,
    ) -> Result<Vec<HeldPort>, NetdError> {
        if requests.is_empty() {
            return Ok(Vec::new());
        }
        if targets.is_empty() {
            tracing::warn!(sandbox = %id, "ports not published: the sandbox is on internal networks and LANs only");
            return Ok(Vec::new());
        }
        let held: Result<Vec<HeldPort>, NetdError> = match &self.host.outside {
            Some(outside) => {
                let published = requests.iter().map(|request| outside.relay.publish(*request, *targets, is_known));
                published.map(|relayed| relayed.map(|relayed| HeldPort::elsewhere(relayed.port, relayed))).collect()
            }
            None => {
                self.host.run(|| requests.iter().map(|request| self.host.ports.hold(request, targets)).collect())?
            }
        };
        held.map_err(|error| match error {
            NetdError::Port(error) => self.name_owner(error).into(),
            error => error,
        })
    }

    /// Names the sandbox that owns a port instead of this very process.
    pub(crate) fn name_owner(&self, mut error: PortError) -> PortError {
        let (port, protocol, owner) = match &mut error {
            PortError::Taken { port, protocol, owner, .. } => (*port, *protocol, owner),
            PortError::AllTaken { first, protocol, owner, .. } => (*first, *protocol, owner),
            _ => return error,
        };
        let is_own =
            matches!(owner, PortOwner::Process { pid, name } if *pid == std::process::id() || name == "orch-relay");
        if is_own || self.host.outside.is_some() {
            let state = self.state();
            let has = |ports: &[PublishedPort]| ports.iter().any(|p| p.host_port == port && p.protocol == protocol);
            if let Some((id, _)) = state.sandboxes.iter().find(|(_, sandbox)| has(&sandbox.record.ports)) {
                *owner = PortOwner::Sandbox(id.0.clone());
            }
        }
        error
    }

    /// Reserves the ports of a record again, after a restart. Those taken by other programs meanwhile are still forwarded.
    pub(crate) fn reserve_recorded_ports(&self, record: &SandboxRecord, targets: &TargetAddresses) -> Vec<HeldPort> {
        let mut held = Vec::new();
        for port in &record.ports {
            match self.reserve_ports(&record.config.id, &[port.request()], targets, true) {
                Ok(mut ports) => held.append(&mut ports),
                Err(error) => {
                    tracing::warn!(sandbox = %record.config.id, %error, "failed to reserve a published port again: it stays published");
                }
            }
        }
        held
    }

    /// Deletes UDP flows to these ports that began before the ports were forwarded: the kernel would never forward them.
    pub(crate) fn delete_flows_to_ports(&self, ports: &[PublishedPort]) {
        let udp: Vec<u16> =
            ports.iter().filter(|port| port.protocol == Protocol::Udp).map(|port| port.host_port).collect();
        if !udp.is_empty() {
            self.host.flows.delete_udp(udp);
        }
    }

    pub(crate) fn publish(&self, id: &SandboxId, ports: &[PortRequest]) -> Result<Vec<PublishedPort>, NetdError> {
        let _busy = self.claim(id, false)?;
        let (mut record, networks) = self.sandbox_and_networks(id)?;
        let targets = targets(&record.config, &networks);
        let held = self.reserve_ports(id, ports, &targets, false)?;
        let published: Vec<PublishedPort> = held.iter().map(|held| held.port).collect();
        record.ports.extend(&published);
        let add = sandbox_elements(&record, &networks);
        record.config.ports.extend(ports);
        record::write(&self.host.run_dir.sandbox(&id.0), &record)?;
        self.host.flows.wait_for(&forwards(&published, &targets));
        self.host.table().apply(Change { remove: Vec::new(), add })?;
        self.delete_flows_to_ports(&published);
        self.change_sandbox(id, |sandbox| {
            sandbox.record = record;
            sandbox.ports.extend(held);
        });
        Ok(published)
    }

    pub(crate) fn unpublish(&self, id: &SandboxId, ports: &[PublishedPort]) -> Result<(), NetdError> {
        let _busy = self.claim(id, false)?;
        let (mut record, networks) = self.sandbox_and_networks(id)?;
        let targets = targets(&record.config, &networks);
        let (removed, remaining): (Vec<_>, Vec<_>) = record.ports.iter().partition(|port| ports.contains(port));
        let mut remove: Vec<_> = removed.iter().flat_map(|port| elements(port, &targets)).collect();
        if remaining.is_empty() {
            remove.extend(hairpin_elements(&record.config, &targets, &networks));
        }
        record.ports = remaining;
        for port in &removed {
            if let Some(at) = record.config.ports.iter().position(|request| request.matches(port)) {
                record.config.ports.remove(at);
            }
        }
        self.host.table().apply(Change { remove, add: Vec::new() })?;
        record::write(&self.host.run_dir.sandbox(&id.0), &record)?;
        let mut closing = Vec::new();
        self.change_sandbox(id, |sandbox| {
            sandbox.record = record.clone();
            let ports = std::mem::take(&mut sandbox.ports);
            (closing, sandbox.ports) = ports.into_iter().partition(|held| removed.contains(&held.port));
        });
        HeldPort::close(closing);
        self.host.flows.delete_forwarded(forwards(&removed, &targets));
        Ok(())
    }
}
