//! Ports that every node publishes, wherever the containers are (an ingress mesh), with the client's source address preserved.
//!
//! The node that a client connects to chooses a container. If the container is on another node, the packet goes there through the mesh's
//! tunnel, which is routed and not bridged, so that both nodes track the connection. The other node recognises the first one by the MAC of
//! the sender and stores that as the connection's mark; the container's replies are routed back by this mark, and the first node rewrites
//! their source.
//!
//! ```text
//! client → node A: port 8080 → dnat to 10.1.0.5:80 → mesh route table: via B on the tunnel
//!          node B: from A's MAC → ct mark A; → 10.1.0.5, which sees the client
//!          10.1.0.5 → B: a reply with ct mark A → packet mark A → rule → table A: via A on the tunnel
//!          node A: undoes the dnat → client
//! ```
//!
//! A client may connect through several nodes from the same source port; at the container's node these connections look identical. So each
//! node's connections begin in a conntrack zone of their own. Replies share one zone, where the kernel gives the later connection another
//! source port.
//!
//! The tunnel carries only published ports and the nodes' own connections, and each node admits them only to its [`Opening`]s.
//!
//! Nodes have no reachable addresses on the tunnel: next hops are their underlay addresses, with static neighbour entries.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use nix::errno::Errno;

use crate::error::NetdError;
use crate::fabric::cluster::{ClusterReport, DesiredCluster, Mesh, MeshBackend, MeshPort, Opening};
use crate::host::Host;
use crate::host::record::NodeNumbers;
use crate::kernel::conntrack::PortForward;
use crate::kernel::link::LinkBatch;
use crate::kernel::nft::Element;
use crate::kernel::nft::ruleset::{self, Set};
use crate::kernel::port::PortError;
use crate::kernel::sysctl::{self, SysctlError};
use crate::model::address::{Mac, octets};
use crate::model::config::{PortRequest, Protocol};
use crate::model::mark::NodeMark;
use crate::model::name::Names;
use crate::model::slots;
use crate::model::tunnel::{Route, RouteAction, RouteRule, Tunnel, TunnelSetup};
use crate::ports::held_port::{HeldPort, TargetAddresses};

/// Our first routing table, with the routes to containers; the following ones have a default route through one node each. A number that is
/// unlikely to be in use ("or" in ASCII, times 65 536).
const FIRST_ROUTE_TABLE: u32 = 0x6f72_0000;
/// Preference of our first routing rule: after the kernel's `local` table (0), before `main` (32 766).
const FIRST_RULE_PREFERENCE: u32 = 14_000;
/// Preference of our last routing rule, after one for each node.
const LAST_RULE_PREFERENCE: u32 = FIRST_RULE_PREFERENCE + MAX_PEERS as u32 + 1;
/// systemd-networkd removes all routing rules but its own and the kernel's.
const RULE_PROTOCOL: u8 = libc::RTPROT_KERNEL;
/// The number of nodes that a mark can distinguish, and so the maximum number of other nodes in a cluster.
pub(crate) const MAX_PEERS: u16 = NodeMark::MAX_NUMBER;
/// The source of a node's own connections through the mesh when nodes reach each other by IPv6: the IPv4 dummy address (RFC 7600). All
/// nodes can share it, because marks route the replies.
const DUMMY_SOURCE: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 8);
/// On an interface without an address, even the kernel's loose reverse path filter is strict. A loopback address is never chosen as a source.
const LINK_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 8);

/// Identifies a port that every node publishes.
pub(crate) type PortKey = (Option<IpAddr>, Protocol, u16);

fn key(port: &MeshPort) -> PortKey {
    (port.host_ip, port.protocol, port.port)
}

fn ports(desired: &DesiredCluster) -> impl Iterator<Item = &MeshPort> {
    desired.mesh.iter().flat_map(|mesh| &mesh.ports).map(|port| &**port)
}

/// All routing tables that this crate may use.
pub(crate) fn route_tables() -> std::ops::Range<u32> {
    FIRST_ROUTE_TABLE..FIRST_ROUTE_TABLE + u32::from(MAX_PEERS) + 1
}

/// All preferences of routing rules that this crate may use.
pub(crate) fn rule_preferences() -> std::ops::Range<u32> {
    FIRST_RULE_PREFERENCE..LAST_RULE_PREFERENCE + 1
}

/// Packets without a node's mark, which are nearly all, skip the rules for single nodes. Packets with a former mark do not: 0.3.0
/// cannot delete rules of this protocol, so they must not disturb it after a downgrade.
pub(crate) fn skip_rule() -> RouteRule {
    RouteRule {
        preference: FIRST_RULE_PREFERENCE,
        mark: Some((0, NodeMark::FLAG | NodeMark::FORMER_MASK)),
        action: RouteAction::Goto(LAST_RULE_PREFERENCE),
        protocol: RULE_PROTOCOL,
    }
}

/// Packets with the mark of the node with this number go to that node.
pub(crate) fn node_rule(number: u16) -> RouteRule {
    RouteRule {
        preference: FIRST_RULE_PREFERENCE + u32::from(number),
        mark: Some((NodeMark::of(number).bits(), NodeMark::MASK)),
        action: RouteAction::Table(FIRST_ROUTE_TABLE + u32::from(number)),
        protocol: RULE_PROTOCOL,
    }
}

/// Packets to containers on other nodes go to their nodes.
pub(crate) fn containers_rule() -> RouteRule {
    RouteRule {
        preference: LAST_RULE_PREFERENCE,
        mark: None,
        action: RouteAction::Table(FIRST_ROUTE_TABLE),
        protocol: RULE_PROTOCOL,
    }
}

/// Numbers these peers: known ones keep their number, new ones get the lowest free ones.
pub(crate) fn assign_numbers(peers: &[IpAddr], before: &NodeNumbers) -> NodeNumbers {
    let mut numbers: NodeNumbers = peers.iter().filter_map(|peer| Some((*peer, *before.get(peer)?))).collect();
    let used: BTreeSet<u16> = numbers.values().copied().collect();
    let mut free = (1..=MAX_PEERS).filter(|number| !used.contains(number));
    for peer in peers {
        if !numbers.contains_key(peer) {
            numbers.extend(free.next().map(|number| (*peer, number)));
        }
    }
    numbers
}

/// A node's next-hop address on the tunnel. It is used on this host only.
fn next_hop(node: IpAddr, number: u16) -> Ipv4Addr {
    match node {
        IpAddr::V4(v4) => v4,
        // IPv4 routes need an IPv4 next hop: a link-local one, which no other host sees.
        IpAddr::V6(_) => Ipv4Addr::from_bits(Ipv4Addr::new(169, 254, 0, 0).to_bits() + u32::from(number)),
    }
}

/// A node's MAC on the tunnel. All nodes must derive the same one.
pub(crate) fn tunnel_mac(node: IpAddr) -> Mac {
    match node {
        IpAddr::V4(_) => Mac::from_address(node),
        IpAddr::V6(_) => {
            let [a, b, c, d, ..] = crate::model::hash::hash(&[&node.to_string()]).to_be_bytes();
            Mac([0x02, 0x4f, a, b, c, d])
        }
    }
}

/// The backends of a port that can be reached: those on this node and on peers.
fn reachable<'a>(
    port: &'a MeshPort,
    desired: &'a DesiredCluster,
    numbers: &'a NodeNumbers,
) -> impl Iterator<Item = &'a MeshBackend> {
    port.backends.iter().filter(|backend| match remote_node(backend, desired) {
        Some(node) => numbers.contains_key(&node),
        None => true,
    })
}

/// The node of a backend, if it is not this one.
fn remote_node(backend: &MeshBackend, desired: &DesiredCluster) -> Option<IpAddr> {
    backend.node.filter(|node| desired.underlay.is_none_or(|underlay| underlay.address != *node))
}

/// Adds the mesh's tunnel with its routes and rules. `previous`: a mesh that is being replaced; its containers keep their routes until no
/// rule sends packets to them.
pub(crate) fn add_tunnel(
    setup: &mut TunnelSetup,
    desired: &DesiredCluster,
    previous: Option<&Mesh>,
    numbers: &NodeNumbers,
    names: &Names,
    mtu: u32,
) {
    let (Some(mesh), Some(underlay)) = (&desired.mesh, desired.underlay) else { return };
    let link = names.mesh();
    let tunnel = Tunnel {
        vni: mesh.vni,
        local: underlay.local(),
        port: underlay.port,
        mtu,
        bridge: None,
        mac: Some(tunnel_mac(underlay.address)),
        up: true,
    };
    setup.tunnels.insert(link.clone(), tunnel);
    for (peer, number) in numbers {
        let (address, mac) = (next_hop(*peer, *number), tunnel_mac(*peer));
        setup.fdb.insert((link.clone(), mac), *peer);
        setup.neighbours.insert((link.clone(), address.into()), mac);
        let table = FIRST_ROUTE_TABLE + u32::from(*number);
        setup.routes.insert(Route { table, to: None, node: address, link: link.clone() });
        setup.rules.insert(node_rule(*number));
    }
    if let Some((peer @ IpAddr::V6(_), number)) = numbers.iter().next() {
        // Only for the reverse path filter of a host without an IPv4 default route.
        let node = next_hop(*peer, *number);
        setup.routes.insert(Route { table: FIRST_ROUTE_TABLE, to: Some(DUMMY_SOURCE), node, link: link.clone() });
    }
    setup.rules.extend([skip_rule(), containers_rule()]);
    setup.routes.extend(container_routes(desired, previous, numbers, &link));
}

/// The routes to containers on other nodes. See [`add_tunnel`] for `previous`.
pub(crate) fn container_routes(
    desired: &DesiredCluster,
    previous: Option<&Mesh>,
    numbers: &NodeNumbers,
    link: &str,
) -> BTreeSet<Route> {
    let (Some(mesh), Some(_)) = (&desired.mesh, desired.underlay) else { return BTreeSet::new() };
    let ports = previous.into_iter().chain([mesh]).flat_map(|mesh| &mesh.ports);
    let of_ports = ports.flat_map(|port| &port.backends).filter_map(|it| Some((it.address, remote_node(it, desired)?)));
    let hop = |(container, node)| Some((container, next_hop(node, *numbers.get(&node)?)));
    // If two backends have the same address, the later one counts.
    let hops = BTreeMap::from_iter(of_ports.chain(mesh.containers.iter().copied()).filter_map(hop));
    hops.into_iter()
        .map(|(to, node)| Route { table: FIRST_ROUTE_TABLE, to: Some(to), node, link: link.to_owned() })
        .collect()
}

/// The mesh's elements of the nftables table, with those ports that are `reserved` on this host.
pub(crate) fn elements(
    desired: &DesiredCluster,
    numbers: &NodeNumbers,
    reserved: &BTreeSet<PortKey>,
    names: &Names,
) -> Vec<(Set, Element)> {
    let (Some(_), Some(underlay)) = (&desired.mesh, desired.underlay) else { return Vec::new() };
    let link = names.mesh();
    let mut elements = vec![(Set::MeshLinks, ruleset::interface(&link))];
    let source = |node| match node {
        IpAddr::V4(address) => address,
        IpAddr::V6(_) => DUMMY_SOURCE,
    };
    elements.push((Set::MeshSource, ruleset::interface_source(&link, source(underlay.address))));
    for (peer, number) in numbers {
        let mark = NodeMark::of(*number);
        elements.push((Set::Marks, ruleset::mark(mark)));
        elements.push((Set::Ingress, ruleset::ingress(tunnel_mac(*peer), mark)));
        elements.push((Set::NodeSources, ruleset::marked_source(mark, source(*peer))));
        elements.push((Set::Zones, ruleset::zone(tunnel_mac(*peer), *number)));
    }
    elements.extend(port_elements(desired, numbers, |port| reserved.contains(port)));
    match &desired.openings {
        Some(openings) => elements.extend(openings.iter().map(opening_element)),
        None => elements.push((Set::Unchecked, ruleset::interface(&link))),
    }
    elements
}

/// The one of [`elements`] that belongs to an opening.
pub(crate) fn opening_element(opening: &Opening) -> (Set, Element) {
    let set = if opening.is_public { Set::OpenToAll } else { Set::OpenToNodes };
    (set, ruleset::protocol_port(Some(opening.address), opening.protocol, opening.port))
}

/// Those of [`elements`] that belong to ports.
pub(crate) fn port_elements(
    desired: &DesiredCluster,
    numbers: &NodeNumbers,
    is_reserved: impl Fn(&PortKey) -> bool,
) -> BTreeSet<(Set, Element)> {
    let (Some(underlay), mut elements) = (desired.underlay, Vec::new()) else { return BTreeSet::new() };
    for port in ports(desired).filter(|port| is_reserved(&key(port))) {
        let host = match port.host_ip {
            Some(IpAddr::V4(host)) => Some(host),
            None => None,
            // IPv6 clients are served by the relay only, which connects to the same port of 127.0.0.1.
            Some(IpAddr::V6(_)) => Some(Ipv4Addr::LOCALHOST),
        };
        let element = ruleset::protocol_port(host, port.protocol, port.port);
        elements.push((if host.is_some() { Set::MeshPortsAt } else { Set::MeshPorts }, element.clone()));
        let mut backends: Vec<&MeshBackend> = reachable(port, desired, numbers).collect();
        backends.sort();
        if backends.len() > slots::MAX_COUNT as usize {
            // The last ones get no slot. They differ from node to node, so each gets connections.
            let own = octets(underlay.address);
            backends.sort_by_cached_key(|it| crate::model::hash::hash(&[&it.address.octets()[..], &own]));
        }
        let weights: Vec<(IpAddr, u16)> =
            backends.iter().map(|backend| (backend.address.into(), backend.weight)).collect();
        let assigned = slots::assign(&weights);
        let set = Set::mesh(assigned.len(), host.is_some());
        for (slot, place) in (0u32..).zip(assigned) {
            let target = (backends[place].address, backends[place].target);
            elements.push((set, ruleset::mesh_slot(element.clone(), slot, target)));
        }
        for backend in &backends {
            for subnet in port.subnets.iter().filter(|subnet| !subnet.contains(backend.address.into())) {
                elements.push((Set::MeshHairpin, ruleset::subnet_and_address(subnet, backend.address.into())));
            }
            if port.is_internal {
                elements.push((Set::HostOnly, ruleset::address(backend.address.into())));
            }
            if let Some(IpAddr::V4(node)) = remote_node(backend, desired) {
                elements.push((Set::MeshOwn, ruleset::address_pair(node, backend.address)));
            }
        }
    }
    BTreeSet::from_iter(elements)
}

/// Port forwards that no longer exist: to containers that were removed from a port.
pub(crate) fn removed_forwards(before: &DesiredCluster, after: &DesiredCluster) -> Vec<PortForward> {
    let all = |desired: &DesiredCluster| -> BTreeSet<PortForward> {
        let forwards = |port: &MeshPort| {
            let (protocol, host_port) = (port.protocol.number(), port.port);
            port.backends
                .iter()
                .map(move |backend| PortForward { target: backend.address.into(), protocol, host_port })
                .collect::<Vec<_>>()
        };
        ports(desired).flat_map(forwards).collect()
    };
    all(before).difference(&all(after)).copied().collect()
}

/// Lets the mesh's interface accept and forward the packets of clients.
pub(crate) fn configure_link(host: &Host, index: u32) -> Result<(), NetdError> {
    host.run(|| write_sysctls(&host.names.mesh()))??;
    let mut batch = LinkBatch::new();
    batch.add_address(index, LINK_ADDRESS.into(), 32);
    let errors = host.links().send(batch).err().unwrap_or_default();
    let error = errors.into_iter().find(|error| error.errno != Errno::EEXIST);
    error.map_or(Ok(()), |error| Err(NetdError::link("add the address of the mesh's tunnel")(error)))
}

/// Settings of the mesh's interface, in the calling thread's namespace.
fn write_sysctls(link: &str) -> Result<(), SysctlError> {
    let name = sysctl::interface(link);
    // Clients may have any source address. The higher of this and the setting for all interfaces counts, and 2 (loose) is laxer than 1 (strict).
    let all = sysctl::read("net.ipv4.conf.all.rp_filter");
    let filter = if all.as_deref() == Some("0") { "0" } else { "2" };
    sysctl::write(&format!("net.ipv4.conf.{name}.rp_filter"), filter)?;
    // For clients on this host that connect through another node, and for the host's own connections to 127.0.0.1, whose replies arrive
    // here.
    sysctl::write(&format!("net.ipv4.conf.{name}.accept_local"), "1")?;
    sysctl::write(&format!("net.ipv4.conf.{name}.route_localnet"), "1")?;
    sysctl::write(&format!("net.ipv4.conf.{name}.forwarding"), "1")?;
    sysctl::write_if_there(&format!("net.ipv6.conf.{name}.disable_ipv6"), "1")
}

/// The cluster-wide ports that are reserved on this host.
#[derive(Debug, Default)]
pub(crate) struct MeshPorts {
    held: BTreeMap<PortKey, Vec<HeldPort>>,
}

impl MeshPorts {
    /// Reserves new ports. Ports that are in use are reported, and not forwarded.
    pub(crate) fn reserve_missing(&mut self, host: &Host, desired: &DesiredCluster, report: &mut ClusterReport) {
        let Some(mesh) = &desired.mesh else { return };
        for port in &mesh.ports {
            if self.held.contains_key(&key(port)) {
                continue;
            }
            match reserve(host, port) {
                Ok(held) => drop(self.held.insert(key(port), held)),
                // The address belongs to another node.
                Err(NetdError::Port(PortError::NoSuchAddress { .. })) => {}
                Err(NetdError::Port(error)) => report.refused.push(error),
                Err(error) => report.failed.push(error),
            }
        }
    }

    /// Reserves the ports that an earlier agent published. Those taken by other programs meanwhile are still forwarded.
    pub(crate) fn adopt(&mut self, host: &Host, desired: &DesiredCluster) {
        for port in ports(desired) {
            let held = reserve(host, port).unwrap_or_else(|error| {
                tracing::warn!(port = port.port, %error, "failed to reserve a published port again: it stays published");
                Vec::new()
            });
            self.held.insert(key(port), held);
        }
    }

    /// Releases ports that are no longer published.
    pub(crate) fn release_unused(&mut self, desired: &DesiredCluster) {
        let wanted: BTreeSet<PortKey> = ports(desired).map(key).collect();
        let unused: Vec<PortKey> = self.held.keys().filter(|key| !wanted.contains(key)).copied().collect();
        HeldPort::close(unused.iter().filter_map(|key| self.held.remove(key)).flatten().collect());
    }

    /// Whether all ports are reserved.
    pub(crate) fn has_all(&self, desired: &DesiredCluster) -> bool {
        ports(desired).all(|port| self.held.contains_key(&key(port)))
    }

    /// The ports that are reserved.
    pub(crate) fn keys(&self) -> BTreeSet<PortKey> {
        self.held.keys().copied().collect()
    }
}

fn reserve(host: &Host, port: &MeshPort) -> Result<Vec<HeldPort>, NetdError> {
    let request = PortRequest {
        host_ip: port.host_ip,
        host_ports: (port.port, port.port),
        target: port.port,
        protocol: port.protocol,
    };
    // The relay hands IPv6 connections to the same port of IPv4, where they are balanced.
    let targets = TargetAddresses { ipv4: Some(Ipv4Addr::LOCALHOST), ipv6: None };
    Ok(vec![host.run(|| host.ports.hold(&request, &targets))??])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peers(last: &[u8]) -> Vec<IpAddr> {
        last.iter().map(|last| Ipv4Addr::new(192, 0, 2, *last).into()).collect()
    }

    #[test]
    fn known_peer_keeps_its_number_and_new_one_gets_the_lowest_free() {
        let first = assign_numbers(&peers(&[1, 2, 3]), &NodeNumbers::new());
        let second = assign_numbers(&peers(&[3, 4, 1, 5]), &first);
        let text: Vec<String> = second.iter().map(|(peer, number)| format!("{peer}={number}")).collect();
        assert_eq!(text, ["192.0.2.1=1", "192.0.2.3=3", "192.0.2.4=2", "192.0.2.5=4"]);
    }

    #[test]
    fn backend_without_a_slot_on_one_node_has_one_on_another() {
        let backend = |it: u32| MeshBackend { address: it.into(), target: 80, weight: 1, node: None };
        let port = MeshPort {
            protocol: Protocol::Tcp,
            host_ip: None,
            port: 80,
            subnets: Vec::new(),
            is_internal: false,
            backends: (0..1000).map(backend).collect(),
        };
        let mesh = Some(Mesh { vni: 1, ports: vec![port.into()], containers: Default::default() });
        let targets = peers(&[1, 2, 3, 4, 5, 6, 7, 8]).into_iter().flat_map(|address| {
            let underlay = Some(crate::Underlay { address, port: 1, own_checksums: false, translated: None });
            let desired = DesiredCluster { underlay, mesh: mesh.clone(), ..DesiredCluster::default() };
            port_elements(&desired, &NodeNumbers::new(), |_| true).into_iter().filter_map(|(_, it)| it.value)
        });
        assert_eq!(BTreeSet::from_iter(targets).len(), 1000);
    }

    #[test]
    fn ipv6_nodes_with_equal_last_bytes_have_different_tunnel_macs() {
        let mac = |text: &str| tunnel_mac(text.parse().unwrap());
        assert_ne!(mac("fd00:1::1"), mac("fd00:2::1"));
        assert_eq!(mac("fd00:1::1"), mac("fd00:1:0::1"));
    }
}
