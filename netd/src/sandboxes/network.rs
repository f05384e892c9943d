//! Networks: a bridge each, with the gateway's address, and their elements of the nftables table.

use std::net::IpAddr;

use crate::error::{NetdError, NetdErrors};
use crate::host::ETHERNET_MTU;
use crate::host::record::{self, NetworkRecord};
use crate::host::state::NetworkState;
use crate::kernel::link::{LinkBatch, LinkSocket, ObservedLink};
use crate::kernel::nft::Element;
use crate::kernel::nft::ruleset::{self, Set};
use crate::kernel::nft::table::Change;
use crate::kernel::sysctl::{self, SysctlError};
use crate::model::address::Mac;
use crate::model::config::{NetworkConfig, NetworkId};
use crate::sandboxes::{Sandboxes, proxy_ports};

/// A network's elements of the nftables table.
pub(crate) fn elements(record: &NetworkRecord) -> Vec<(Set, Element)> {
    let NetworkRecord { config, bridge, .. } = record;
    if config.lan.is_some() {
        return Vec::new();
    }
    let mut elements = vec![(Set::Bridges, ruleset::interface(bridge))];
    if config.internal {
        elements.push((Set::Internal, ruleset::interface(bridge)));
    }
    if config.icc {
        elements.push((Set::Same, ruleset::interface_pair(bridge)));
    }
    let families = [
        (config.subnet4, Set::Masquerade4, Set::Subnets4, Set::Hairpin4),
        (config.subnet6, Set::Masquerade6, Set::Subnets6, Set::Hairpin6),
    ];
    for (subnet, masquerade, subnets, hairpin) in families {
        let Some(subnet) = subnet else { continue };
        elements.push((subnets, ruleset::subnet(&subnet)));
        elements.push((hairpin, ruleset::subnet_pair(&subnet)));
        if config.masquerade && !config.internal {
            elements.push((masquerade, ruleset::interface(bridge)));
        }
    }
    elements
}

/// The bridge's MAC is derived from its address, so that a repaired bridge keeps it and the containers' ARP caches stay valid.
pub(crate) fn bridge_mac(config: &NetworkConfig) -> Mac {
    let address = config.gateway4.map(IpAddr::V4).or(config.gateway6.map(IpAddr::V6));
    let subnet = config.subnet4.or(config.subnet6).map(|subnet| subnet.first());
    address.or(subnet).map_or(Mac([0x02, 0x42, 0, 0, 0, 1]), Mac::from_address)
}

/// The kernel gives an interface with a smaller one no IPv6 address.
pub(crate) const IPV6_MIN_MTU: u32 = 1280;

/// A configured MTU is reduced to what `fits` through a tunnel, as larger packets would be lost there.
pub(crate) fn overlay_mtu(config: &NetworkConfig, fits: u32) -> u32 {
    if config.mtu > 0 { fits.min(config.mtu) } else { fits }
}

impl Sandboxes {
    pub(crate) fn ensure_network(&self, config: &NetworkConfig) -> Result<(), NetdError> {
        let _serialised = self.lock_networks();
        let present = {
            let state = self.state();
            crate::sandboxes::check::network(config, &state)?;
            state.networks.get(&config.id).map(|network| network.record.clone())
        };
        if let Some(record) = &present {
            if record.config == *config {
                return self.install_network(record, &Change::default());
            }
            self.refuse_when_used(record, config)?;
            self.uninstall_networks(std::slice::from_ref(record))
                .into_result()
                .map_err(|mut errors| errors.0.swap_remove(0))?;
        }
        let (mtu, outward_mtu) = self.network_mtu(config)?;
        if config.subnet6.is_some() && (1..IPV6_MIN_MTU).contains(&mtu) {
            let why = format!(
                "IPv6 needs an MTU of {IPV6_MIN_MTU}, and it gets only {mtu}; raise the MTU, or remove `enable_ipv6`"
            );
            return Err(NetdError::invalid(format_args!("network {}", config.id), why));
        }
        let bridge = config.bridge_name.clone().unwrap_or_else(|| self.host.names.bridge(&config.id));
        self.refuse_foreign_bridge(config, &bridge)?;
        let made_parent = config.lan.as_ref().map_or(Ok(false), |lan| self.creates_parent(config, lan))?;
        let record = NetworkRecord { config: config.clone(), bridge, mtu, outward_mtu, made_parent };
        self.host.run_dir.create()?;
        record::write(&self.host.run_dir.network(&record.bridge), &record)?;
        let change = Change { remove: Vec::new(), add: self.elements_with_proxy_ports(&record) };
        let outcome = self.install_network(&record, &change);
        if outcome.is_err() {
            let _ = self.uninstall_networks(&[record]);
        }
        outcome
    }

    fn elements_with_proxy_ports(&self, record: &NetworkRecord) -> Vec<(Set, Element)> {
        [elements(record), proxy_ports::elements(record, &self.state().proxy_ports)].concat()
    }

    /// MTU of a network (on a LAN, 0 stands for its parent's), and the smaller MTU towards the outside, if it is smaller.
    fn network_mtu(&self, config: &NetworkConfig) -> Result<(u32, Option<u32>), NetdError> {
        if config.lan.is_some() {
            return Ok((config.mtu, None));
        }
        let Some((smallest, underlay)) = self.fabric.overlay_underlay(&config.id) else {
            if config.mtu > 0 {
                return Ok((config.mtu, None));
            }
            let outward = self.host.egress_mtu()?;
            return Ok((ETHERNET_MTU, Some(outward).filter(|mtu| *mtu < ETHERNET_MTU)));
        };
        let own = self.host.mtu_at(underlay.local())?;
        Ok((overlay_mtu(config, self.fabric.tunnel_mtu(underlay.local(), own, smallest)), None))
    }

    /// Refuses a configured bridge name that another program's interface already has.
    fn refuse_foreign_bridge(&self, config: &NetworkConfig, bridge: &str) -> Result<(), NetdError> {
        if config.bridge_name.is_none() {
            return Ok(());
        }
        match self.host.links().link(bridge).map_err(NetdError::link(format!("find interface {bridge}")))? {
            Some(_) => Err(NetdError::invalid(
                format_args!("network {}", config.id),
                format_args!("link {bridge} already exists and was not created by orch"),
            )),
            None => Ok(()),
        }
    }

    fn refuse_when_used(&self, record: &NetworkRecord, wanted: &NetworkConfig) -> Result<(), NetdError> {
        let state = self.state();
        let user = state.addresses.keys().find(|(network, _)| *network == record.config.id);
        if user.is_none() {
            return Ok(());
        }
        let why =
            format!("its settings cannot change while containers are on it: {}", difference(&record.config, wanted));
        Err(NetdError::invalid(format_args!("network {}", record.config.id), why))
    }

    /// Creates or repairs bridge, addresses and settings, then changes the table.
    fn install_network(&self, record: &NetworkRecord, change: &Change) -> Result<(), NetdError> {
        let index = match &record.config.lan {
            Some(lan) => self.ensure_parent(record, lan)?.index,
            None => self.ensure_bridge(record)?,
        };
        let mut networks = self.networks();
        let new = NetworkState { record: record.clone(), index };
        networks.insert(record.config.id.clone(), new.clone());
        self.fabric.enable_forwarding(&networks)?;
        self.host.table().apply(change.clone())?;
        self.state().networks.insert(record.config.id.clone(), new);
        self.refresh_foreign();
        self.fabric.connect_network(&record.config.id, &networks)
    }

    /// Creates or repairs the bridge and returns its index.
    pub(crate) fn ensure_bridge(&self, record: &NetworkRecord) -> Result<u32, NetdError> {
        let NetworkRecord { config, bridge, mtu, .. } = record;
        let mut links = self.host.links();
        let find =
            |links: &mut LinkSocket| links.link(bridge).map_err(NetdError::link(format!("find bridge {bridge}")));
        let mut found = find(&mut links)?;
        let is_new = found.is_none();
        if is_new {
            let mut batch = LinkBatch::new();
            batch.add_bridge(bridge, bridge_mac(config), *mtu);
            batch.set_alias(bridge, &format!("orch network {}", config.id));
            let created = links.send(batch);
            created.map_err(NetdError::first_link(format!("create bridge {bridge} of network {}", config.id)))?;
            found = find(&mut links)?;
        }
        let Some(ObservedLink { index, up, mtu: has, .. }) = found else {
            return Err(NetdError::invalid(
                format_args!("network {}", config.id),
                format_args!("bridge {bridge} was deleted while it was being created"),
            ));
        };
        // Before the addresses: a bridge without IPv6 must not get a link-local one.
        let mut batch = LinkBatch::new();
        if self.host.why_bridges_forward_alone().is_some() {
            // Only rules keep forwarded networks apart.
            batch.configure_bridge(index, !crate::kernel::unfiltered::is_on());
        } else {
            self.host.run(|| configure_bridge(bridge, config.subnet6.is_some()))??;
        }
        if !up || has != *mtu {
            batch.set_up(index, Some(*mtu));
        }
        let present: Vec<IpAddr> = if is_new {
            Vec::new()
        } else {
            let all = links.addresses().map_err(NetdError::link("list addresses"))?;
            all.into_iter().filter(|(link, _)| *link == index).map(|(_, prefix)| prefix.address).collect()
        };
        let wanted =
            [(config.gateway4.map(IpAddr::V4), config.subnet4), (config.gateway6.map(IpAddr::V6), config.subnet6)];
        for (address, subnet) in wanted {
            if let (Some(address), Some(subnet)) = (address, subnet)
                && !present.contains(&address)
            {
                batch.add_address(index, address, subnet.length);
            }
        }
        links.send(batch).map_err(NetdError::first_link(format!("add the addresses of bridge {bridge}")))?;
        Ok(index)
    }

    /// Restores the settings and the route of a bridge that has its address. Returns what it has changed.
    pub(crate) fn restore_bridge(&self, network: &NetworkState) -> Result<Vec<String>, NetdError> {
        let NetworkRecord { config, bridge, .. } = &network.record;
        let mut done = Vec::new();
        let Some((subnet, gateway)) = config.subnet4.zip(config.gateway4).filter(|_| config.lan.is_none()) else {
            return Ok(done);
        };
        let mut settings = vec![("route_localnet", "0", "1"), ("rp_filter", "1", "2")];
        if config.is_routed() {
            settings.push(("forwarding", "0", "1"));
        }
        for (key, harmful, wanted) in settings {
            let name = format!("net.ipv4.conf.{}.{key}", sysctl::interface(bridge));
            if self.host.run(|| sysctl::read(&name))?.as_deref() == Some(harmful) {
                self.host.run(|| sysctl::write(&name, wanted))??;
                done.push(format!("set {name} to {wanted}"));
            }
        }
        let mut batch = LinkBatch::new();
        batch.add_subnet_route(subnet, gateway, network.index);
        // Usually the route exists. A bridge that is down or lacks its address gets it with its own repair.
        if subnet.length < 32 && self.host.links().send(batch).is_ok() {
            done.push(format!("add route {subnet} dev {bridge}"));
        }
        Ok(done)
    }

    pub(crate) fn remove_networks(&self, ids: &[NetworkId]) -> Result<(), NetdErrors> {
        let _serialised = self.lock_networks();
        let mut errors = NetdErrors::default();
        let mut records = Vec::new();
        {
            let state = self.state();
            for id in ids {
                let Some(network) = state.networks.get(id) else { continue };
                match state.addresses.iter().find(|((network, _), _)| network == id) {
                    Some((_, sandbox)) => errors.0.push(NetdError::invalid(
                        format_args!("network {id}"),
                        format_args!("in use by sandbox {sandbox}"),
                    )),
                    None => records.push(network.record.clone()),
                }
            }
        }
        errors.0.extend(self.uninstall_networks(&records).0);
        self.clean_up_if_unused(&mut errors);
        errors.into_result()
    }

    /// The interfaces of removed sandboxes that are still on the bridges of these networks.
    fn lingering_ports(&self, records: &[NetworkRecord]) -> Vec<String> {
        let networks = self.networks();
        let bridges: Vec<u32> =
            records.iter().filter_map(|record| Some(networks.get(&record.config.id)?.index)).collect();
        let removed = self.state().removed_links.clone();
        let bridge_of = |name: &str| self.host.links().link(name).ok()??.master;
        removed.into_iter().filter(|name| bridge_of(name).is_some_and(|bridge| bridges.contains(&bridge))).collect()
    }

    fn uninstall_networks(&self, records: &[NetworkRecord]) -> NetdErrors {
        let mut errors = NetdErrors::default();
        let remove = records.iter().flat_map(|record| self.elements_with_proxy_ports(record)).collect();
        errors.record(self.host.table().apply(Change { remove, add: Vec::new() }));
        let mut links: Vec<String> = records.iter().map(|record| record.bridge.clone()).collect();
        links.extend(self.lingering_ports(records));
        links.extend(self.unused_parents(records));
        links.extend(self.fabric.disconnect_networks(records.iter().map(|record| &record.config.id)));
        errors.record(self.host.delete_links(&links));
        for record in records {
            self.state().networks.remove(&record.config.id);
            errors.record(record::remove(&self.host.run_dir.network(&record.bridge)));
        }
        errors
    }
}

/// The settings of a bridge, in the calling thread's namespace.
fn configure_bridge(bridge: &str, ipv6: bool) -> Result<(), SysctlError> {
    let bridge = sysctl::interface(bridge);
    // Packets to a port published on 127.0.0.1 reach the bridge with that source address until it is rewritten. The table drops packets to
    // 127.0.0.0/8 from outside.
    sysctl::write(&format!("net.ipv4.conf.{bridge}.route_localnet"), "1")?;
    // Loose: replies of a container with two networks may arrive through the other one.
    sysctl::write(&format!("net.ipv4.conf.{bridge}.rp_filter"), "2")?;
    // A container must not be able to add routes to the host.
    sysctl::write_if_there(&format!("net.ipv6.conf.{bridge}.accept_ra"), "0")?;
    // To resolve a container's MAC for a forwarded packet, the kernel sends from the bridge's link-local address, but not before duplicate
    // address detection has ended. That may take longer than the sender waits.
    sysctl::write_if_there(&format!("net.ipv6.conf.{bridge}.accept_dad"), "0")?;
    sysctl::write_if_there(&format!("net.ipv6.conf.{bridge}.disable_ipv6"), if ipv6 { "0" } else { "1" })
}

/// The settings that differ, for an error message.
fn difference(is: &NetworkConfig, wanted: &NetworkConfig) -> String {
    let describe =
        |prefix: Option<crate::model::address::Prefix>| prefix.map_or("none".to_owned(), |prefix| prefix.to_string());
    let mut parts = Vec::new();
    let mut add = |name: &str, is: String, wanted: String| {
        if is != wanted {
            parts.push(format!("{name} is {is}, wanted {wanted}"));
        }
    };
    add("IPv4 subnet", describe(is.subnet4), describe(wanted.subnet4));
    add("IPv6 subnet", describe(is.subnet6), describe(wanted.subnet6));
    add("IPv4 gateway", format!("{:?}", is.gateway4), format!("{:?}", wanted.gateway4));
    add("IPv6 gateway", format!("{:?}", is.gateway6), format!("{:?}", wanted.gateway6));
    add("internal", is.internal.to_string(), wanted.internal.to_string());
    add("icc", is.icc.to_string(), wanted.icc.to_string());
    add("masquerade", is.masquerade.to_string(), wanted.masquerade.to_string());
    add("mtu", is.mtu.to_string(), wanted.mtu.to_string());
    add("bridge name", format!("{:?}", is.bridge_name), format!("{:?}", wanted.bridge_name));
    let parent = |config: &NetworkConfig| config.lan.as_ref().map_or("none".to_owned(), |lan| format!("{lan:?}"));
    add("LAN", parent(is), parent(wanted));
    parts.join(", ")
}
