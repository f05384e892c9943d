//! The nftables table of an instance. Its rules are constant; everything that varies (bridges, subnets, published ports) is an element of a
//! set or map, so that a change never touches a rule and costs the same with one port and with ten thousand.
//!
//! As `nft list` would show it, for IPv4 (the IPv6 rules are analogous):
//!
//! ```text
//! chain raw-pre  { type filter hook prerouting priority raw
//!   udp dport @tunnel iifname @br drop            # containers cannot send to any tunnel
//!   udp dport @tunnel fib daddr type local ip saddr != @peers4 drop
//!   udp dport @tunnel notrack
//!   udp dport @wireguard iifname @br drop
//!   iifname "lo" accept
//!   ip daddr 127.0.0.0/8 drop                     # ports published on loopback are not reachable from outside
//!   iifname @mesh ct original zone set ether saddr map @zones    # see `mesh`
//!   iifname @mesh accept                          # from another node's published port
//!   ip daddr @sub4 iifname != @br drop            # nor are container addresses
//!   ip daddr @vacated4 reject }                   # see `vacated`
//! chain raw-out  { type filter hook output priority raw; udp dport @tunnel notrack; ip daddr @vacated4 reject
//!   oifname @br ip daddr @remote4 drop }          # the host reaches other nodes' containers only through the mesh, which guards them
//! chain do-dnat  {
//!   ip6 daddr ::1 return                          # the kernel cannot route ::1 to a container: the relay serves it
//!   dnat ip to ip daddr . meta l4proto . th dport map @pub4
//!   ip daddr 127.128.0.0/9 return                 # the address of a copy never reaches the original
//!   dnat ip to meta l4proto . th dport map @pub4any
//!   dnat ip to meta l4proto . th dport . numgen random mod 1 map @mesh1 }    # cluster-wide ports; also 12, 60, 840; preceded
//!                                                                                # by the same with ip daddr: @meshat
//! chain nat-pre  { type nat hook prerouting priority -100; fib daddr type local jump do-dnat }
//! chain nat-out  { type nat hook output     priority -100; fib daddr type local jump do-dnat }
//! chain mark-in  { type filter hook prerouting priority mangle + 1    # see `mesh`
//!   iifname @mesh ct state new ct mark set ether saddr map @ingress
//!   iifname @mesh meta mark set meta mark & ~MASK
//!   iifname @br ct direction reply ct mark & MASK @marks meta mark set ct mark & MASK
//!   iifname @br ct direction reply meta mark set ct mark map @formermarks }     # empty but for a moment of an upgrade
//! chain mark-out { type filter hook postrouting priority mangle; oifname @mesh meta mark set 0 }
//! chain refuse   { type filter hook input priority 0
//!   iifname . tcp dport @proxyports reject                            # see `proxy_ports`
//!   ip meta l4proto . th dport @meshports reject }                    # the port has no backend: it was not rewritten
//! chain nat-post { type nat hook postrouting priority 100
//!   oifname @mesh ct status dnat fib saddr type local snat ip to oifname map @meshsrc
//!   oifname @mesh ip saddr . ip daddr @hair4 snat ip to oifname map @meshsrc       # otherwise replies would take a shorter
//!   oifname @mesh ip saddr . ip daddr @meshown snat ip to oifname map @meshsrc     # way, past the node that must undo the dnat
//!   oifname @mesh accept
//!   oifname @br oifname != @internal ct mark & MASK . ip saddr @nodesrc masquerade    # another node's own connection looks like one of this host
//!   oifname @br ct status dnat fib saddr type local masquerade   # from the host itself, also from 127.0.0.1
//!   ct status dnat ip saddr . ip daddr @hair4 masquerade         # from a container to a published port of its own network
//!   iifname @masq4 oifname != @br masquerade }                   # outgoing traffic
//! chain forward  { type filter hook forward priority 0
//!   iifname @internal iifname . oifname != @same ct state new drop
//!   ct status dnat ip daddr @hostonly drop        # the published ports of internal networks
//!   oifname @mesh jump mesh-out
//!   oifname @br goto fwd-in
//!   iifname @br goto fwd-out
//!   ip iifname @closed4 oifname @closed4 iifname . oifname != @same drop }   # the host forwards for containers only: see `forwarding`
//! chain fwd-in   { ct state established,related accept; ct status dnat accept; iifname . oifname @same accept;
//!                  iifname @mesh jump mesh-in; counter drop }
//! chain mesh-out { ct status dnat return; ct direction reply return; counter drop }    # only published ports and answers
//! chain mesh-in  {
//!   iifname @unchecked accept                                    # until the first openings after an upgrade
//!   ip daddr . meta l4proto . th dport @openall accept
//!   ct mark & MASK . ip saddr != @nodesrc return                 # the rest is for the programs of nodes
//!   ip daddr . meta l4proto . th dport @opennodes accept
//!   udp dport 28530 accept }                                     # probes of containers that may sleep
//! chain fwd-out  { iifname @internal drop; ct state invalid drop; accept }
//! ```
//!
//! Hairpin traffic is matched by the pair of subnets and not by interface, because with br_netfilter on, `iifname` is empty in postrouting
//! for a frame that is bridged after its destination was rewritten. The `internal` rule comes first, as otherwise a container of an
//! internal network could reach other networks' published ports through the host.
//!
//! A container also answers directly if it shares any other network with the client. So `hair4` pairs its other subnets with the address of
//! its ports. `meshhair` does that for the ports of the cluster, and has the same rules.
//!
//! Both ends guard the mesh. Only the sender knows whether a client came through a published port. The receiver does not rely on it, because
//! nodes up to 0.4.0 forward anything, and because a sender's own programs pass no `forward` chain.
//!
//! Packets into the mesh lose their mark: the tunnel's outer packet inherits it and would be routed into the tunnel again. Packets from
//! the mesh lose it too, after the chains of other programs: wg-quick and many routers copy a connection's mark to the packets of both
//! directions, which would send a client's packets back.

use std::net::{IpAddr, Ipv4Addr};

use super::expression::{Fib, Meta, Reject, Verdict, state};
use super::{Element, Family, Field, Hook, Rule, SetLayout, Transaction, hook};
use crate::model::address::{Mac, Prefix, octets};
use crate::model::config::Protocol;
use crate::model::mark::NodeMark;
use crate::model::slots;

/// The port of probes that need no server. Hardly a program uses it.
pub(crate) const CLOSED_PORT: u16 = 28_530;

/// The sets and maps of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Set {
    /// All our bridges.
    Bridges,
    /// Bridges of internal networks.
    Internal,
    /// Pairs of the same bridge, if its containers may reach each other; also the host's own bridges.
    Same,
    /// Bridges whose IPv4 traffic leaves with the host's address.
    Masquerade4,
    /// Bridges whose IPv6 traffic leaves with the host's address.
    Masquerade6,
    /// All our subnets.
    Subnets4,
    /// All our subnets.
    Subnets6,
    /// Pairs of the same subnet; and of a subnet and the address, on another network, of a container that is on it and has published ports.
    Hairpin4,
    /// See `Hairpin4`.
    Hairpin6,
    /// Ports published on one address of the host.
    Published4,
    /// Ports published on one address of the host.
    Published6,
    /// Ports published on every address of the host.
    PublishedAny4,
    /// Ports published on every address of the host.
    PublishedAny6,
    /// The mesh's tunnel.
    MeshLinks,
    /// The mesh's tunnel → this node's address, for clients on this node.
    MeshSource,
    /// MAC of a node on the mesh's tunnel → its mark.
    Ingress,
    /// The marks of the other nodes.
    Marks,
    /// A node's mark up to 0.3.0 → its present one.
    FormerMarks,
    /// MAC of a node on the mesh's tunnel → the conntrack zone of its packets.
    Zones,
    /// Ports that every node publishes.
    MeshPorts,
    /// Pairs of a node and a container on it.
    MeshOwn,
    /// Pairs of a node's mark and the source of its own connections.
    NodeSources,
    /// Ports of this node's containers that admit any client from the mesh.
    OpenToAll,
    /// Those that admit only the programs of other nodes.
    OpenToNodes,
    /// The mesh's tunnel, while those ports are unknown.
    Unchecked,
    /// Cluster-wide port and slot → container, for each number of slots.
    Mesh1,
    /// See `Mesh1`.
    Mesh12,
    /// See `Mesh1`.
    Mesh60,
    /// See `Mesh1`.
    Mesh840,
    /// The same for ports on one address of the host.
    MeshAt1,
    /// See `MeshAt1`.
    MeshAt12,
    /// See `MeshAt1`.
    MeshAt60,
    /// See `MeshAt1`.
    MeshAt840,
    /// Ports that every node publishes, on one address.
    MeshPortsAt,
    /// UDP ports of tunnels between nodes.
    TunnelPorts,
    /// The UDP port of WireGuard between nodes.
    WireguardPorts,
    /// The other nodes.
    Peers4,
    /// The other nodes.
    Peers6,
    /// Host interfaces between which no IPv4 is forwarded.
    Closed4,
    /// Host interfaces between which no IPv6 is forwarded.
    Closed6,
    /// Addresses of sandboxes that are gone.
    Vacated4,
    /// Addresses of sandboxes that are gone.
    Vacated6,
    /// Containers of our networks on other nodes.
    Remote4,
    /// Containers of our networks on other nodes.
    Remote6,
    /// Containers whose published ports answer only the programs of this host.
    HostOnly,
    /// Pairs of a subnet and the address, on another network, of a container that is on it and behind a port of the cluster.
    MeshHairpin,
    /// Pairs of an internal network's bridge and a TCP port of the ingress.
    ProxyPorts,
}

use Field::{Interface, Ipv4, Ipv6, Service};

/// The key of a cluster-wide port.
const MESH_KEY: &[Field] = &[Field::Protocol, Service, Field::Slot];
/// The key of a cluster-wide port on one address.
const MESH_KEY_AT: &[Field] = &[Ipv4, Field::Protocol, Service, Field::Slot];

impl Set {
    /// All sets, in the order of their creation.
    pub(crate) const ALL: [Set; 47] = [
        Set::Bridges,
        Set::Internal,
        Set::Same,
        Set::Masquerade4,
        Set::Masquerade6,
        Set::Subnets4,
        Set::Subnets6,
        Set::Hairpin4,
        Set::Hairpin6,
        Set::Published4,
        Set::Published6,
        Set::PublishedAny4,
        Set::PublishedAny6,
        Set::MeshLinks,
        Set::MeshSource,
        Set::Ingress,
        Set::Marks,
        Set::FormerMarks,
        Set::Zones,
        Set::MeshPorts,
        Set::MeshOwn,
        Set::NodeSources,
        Set::OpenToAll,
        Set::OpenToNodes,
        Set::Unchecked,
        Set::Mesh1,
        Set::Mesh12,
        Set::Mesh60,
        Set::Mesh840,
        Set::MeshAt1,
        Set::MeshAt12,
        Set::MeshAt60,
        Set::MeshAt840,
        Set::MeshPortsAt,
        Set::TunnelPorts,
        Set::WireguardPorts,
        Set::Peers4,
        Set::Peers6,
        Set::Closed4,
        Set::Closed6,
        Set::Vacated4,
        Set::Vacated6,
        Set::Remote4,
        Set::Remote6,
        Set::HostOnly,
        Set::MeshHairpin,
        Set::ProxyPorts,
    ];

    /// The map for this number of slots, for ports on every address or (`at`) on one.
    pub(crate) fn mesh(slots: usize, at: bool) -> Set {
        match (slots, at) {
            (0 | 1, false) => Set::Mesh1,
            (2..=12, false) => Set::Mesh12,
            (13..=60, false) => Set::Mesh60,
            (_, false) => Set::Mesh840,
            (0 | 1, true) => Set::MeshAt1,
            (2..=12, true) => Set::MeshAt12,
            (13..=60, true) => Set::MeshAt60,
            (_, true) => Set::MeshAt840,
        }
    }

    /// Its definition.
    pub(crate) fn layout(self) -> SetLayout {
        let set = |name, key, interval| SetLayout { name, key, value: &[], interval };
        let map = |name, key, value| SetLayout { name, key, value, interval: false };
        match self {
            Set::Bridges => set("br", &[Interface], false),
            Set::Internal => set("internal", &[Interface], false),
            Set::Same => set("same", &[Interface, Interface], false),
            Set::Masquerade4 => set("masq4", &[Interface], false),
            Set::Masquerade6 => set("masq6", &[Interface], false),
            Set::Subnets4 => set("sub4", &[Ipv4], true),
            Set::Subnets6 => set("sub6", &[Ipv6], true),
            Set::Hairpin4 => set("hair4", &[Ipv4, Ipv4], true),
            Set::Hairpin6 => set("hair6", &[Ipv6, Ipv6], true),
            Set::MeshLinks => set("mesh", &[Interface], false),
            Set::MeshSource => map("meshsrc", &[Interface], &[Ipv4]),
            Set::Ingress => map("ingress", &[Field::Ether], &[Field::Slot]),
            Set::Marks => set("marks", &[Field::Slot], false),
            Set::FormerMarks => map("formermarks", &[Field::Slot], &[Field::Slot]),
            Set::Zones => map("zones", &[Field::Ether], &[Field::Slot]),
            Set::MeshPorts => set("meshports", &[Field::Protocol, Service], false),
            Set::MeshOwn => set("meshown", &[Ipv4, Ipv4], false),
            Set::NodeSources => set("nodesrc", &[Field::Slot, Ipv4], false),
            Set::OpenToAll => set("openall", &[Ipv4, Field::Protocol, Service], false),
            Set::OpenToNodes => set("opennodes", &[Ipv4, Field::Protocol, Service], false),
            Set::Unchecked => set("unchecked", &[Interface], false),
            Set::Mesh1 => map("mesh1", MESH_KEY, &[Ipv4, Service]),
            Set::Mesh12 => map("mesh12", MESH_KEY, &[Ipv4, Service]),
            Set::Mesh60 => map("mesh60", MESH_KEY, &[Ipv4, Service]),
            Set::Mesh840 => map("mesh840", MESH_KEY, &[Ipv4, Service]),
            Set::MeshAt1 => map("meshat1", MESH_KEY_AT, &[Ipv4, Service]),
            Set::MeshAt12 => map("meshat12", MESH_KEY_AT, &[Ipv4, Service]),
            Set::MeshAt60 => map("meshat60", MESH_KEY_AT, &[Ipv4, Service]),
            Set::MeshAt840 => map("meshat840", MESH_KEY_AT, &[Ipv4, Service]),
            Set::MeshPortsAt => set("meshportsat", &[Ipv4, Field::Protocol, Service], false),
            Set::TunnelPorts => set("tunnel", &[Service], false),
            Set::WireguardPorts => set("wireguard", &[Service], false),
            Set::Peers4 => set("peers4", &[Ipv4], false),
            Set::Peers6 => set("peers6", &[Ipv6], false),
            Set::Closed4 => set("closed4", &[Interface], false),
            Set::Closed6 => set("closed6", &[Interface], false),
            Set::Vacated4 => set("vacated4", &[Ipv4], false),
            Set::Vacated6 => set("vacated6", &[Ipv6], false),
            Set::Remote4 => set("remote4", &[Ipv4], false),
            Set::Remote6 => set("remote6", &[Ipv6], false),
            Set::HostOnly => set("hostonly", &[Ipv4], false),
            Set::MeshHairpin => set("meshhair", &[Ipv4, Ipv4], true),
            Set::ProxyPorts => set("proxyports", &[Interface, Service], false),
            Set::Published4 => map("pub4", &[Ipv4, Field::Protocol, Service], &[Ipv4, Service]),
            Set::Published6 => map("pub6", &[Ipv6, Field::Protocol, Service], &[Ipv6, Service]),
            Set::PublishedAny4 => map("pub4any", &[Field::Protocol, Service], &[Ipv4, Service]),
            Set::PublishedAny6 => map("pub6any", &[Field::Protocol, Service], &[Ipv6, Service]),
        }
    }
}

/// An interface name in the kernel's binary form.
pub(super) fn interface_key(name: &str) -> [u8; 16] {
    let mut key = [0; 16];
    let length = name.len().min(15);
    key[..length].copy_from_slice(&name.as_bytes()[..length]);
    key
}

/// The element for one interface.
pub(crate) fn interface(name: &str) -> Element {
    Element { key: interface_key(name).to_vec(), last: None, value: None }
}

/// The element for a pair of the same interface.
pub(crate) fn interface_pair(name: &str) -> Element {
    Element { key: [interface_key(name), interface_key(name)].concat(), last: None, value: None }
}

/// The element for an interface and a port.
pub(crate) fn interface_port(name: &str, port: u16) -> Element {
    Element { key: [&interface_key(name)[..], &padded(port)].concat(), last: None, value: None }
}

/// The element for one address.
pub(crate) fn address(address: IpAddr) -> Element {
    Element { key: octets(address), last: None, value: None }
}

/// The element that maps an interface to an address.
pub(crate) fn interface_source(name: &str, source: Ipv4Addr) -> Element {
    Element { key: interface_key(name).to_vec(), last: None, value: Some(source.octets().to_vec()) }
}

/// The element that maps a MAC to a mark.
pub(crate) fn ingress(mac: Mac, mark: NodeMark) -> Element {
    Element { key: mac.0.to_vec(), last: None, value: Some(mark.bits().to_ne_bytes().to_vec()) }
}

/// The element for a mark.
pub(crate) fn mark(mark: NodeMark) -> Element {
    Element { key: mark.bits().to_ne_bytes().to_vec(), last: None, value: None }
}

/// The element that maps a node's former mark to its present one.
pub(crate) fn former_mark(mark: NodeMark) -> Element {
    let present = mark.bits().to_ne_bytes().to_vec();
    Element { key: mark.former_bits().to_ne_bytes().to_vec(), last: None, value: Some(present) }
}

/// The element for a mark and an address.
pub(crate) fn marked_source(mark: NodeMark, source: Ipv4Addr) -> Element {
    Element { key: [mark.bits().to_ne_bytes(), source.octets()].concat(), last: None, value: None }
}

/// The element that maps a MAC to a zone.
pub(crate) fn zone(mac: Mac, zone: u16) -> Element {
    let [one, other] = zone.to_ne_bytes();
    Element { key: mac.0.to_vec(), last: None, value: Some(vec![one, other, 0, 0]) }
}

/// The element for a port of a protocol, on one address or on all.
pub(crate) fn protocol_port(host: Option<Ipv4Addr>, protocol: Protocol, port: u16) -> Element {
    let mut key = host.map(|host| host.octets().to_vec()).unwrap_or_default();
    key.extend_from_slice(&[protocol.number(), 0, 0, 0]);
    key.extend_from_slice(&padded(port));
    Element { key, last: None, value: None }
}

/// The element for two addresses.
pub(crate) fn address_pair(one: Ipv4Addr, other: Ipv4Addr) -> Element {
    Element { key: [one.octets(), other.octets()].concat(), last: None, value: None }
}

/// The element for one slot of a cluster-wide port, made from the port's element.
pub(crate) fn mesh_slot(mut element: Element, slot: u32, target: (Ipv4Addr, u16)) -> Element {
    element.key.extend_from_slice(&slot.to_ne_bytes());
    element.value = Some([&target.0.octets()[..], &padded(target.1)].concat());
    element
}

/// The element for a port.
pub(crate) fn port(port: u16) -> Element {
    Element { key: port.to_be_bytes().to_vec(), last: None, value: None }
}

/// Fields that are smaller than a register are padded at the end.
pub(super) fn padded(port: u16) -> Vec<u8> {
    [port.to_be_bytes(), [0, 0]].concat()
}

/// The element for a subnet.
pub(crate) fn subnet(prefix: &Prefix) -> Element {
    Element { key: octets(prefix.first()), last: Some(octets(prefix.last())), value: None }
}

/// The element for a pair of the same subnet.
pub(crate) fn subnet_pair(prefix: &Prefix) -> Element {
    let (first, last) = (octets(prefix.first()), octets(prefix.last()));
    Element { key: [first.clone(), first].concat(), last: Some([last.clone(), last].concat()), value: None }
}

/// The element for the clients in a subnet and an address of the same family.
pub(crate) fn subnet_and_address(clients: &Prefix, address: IpAddr) -> Element {
    let with_address = |client| [octets(client), octets(address)].concat();
    Element { key: with_address(clients.first()), last: Some(with_address(clients.last())), value: None }
}

/// Map and element for a published port: `host` (`None`: every address) is forwarded to `target`.
pub(crate) fn published(host: Option<IpAddr>, port: u16, protocol: Protocol, target: (IpAddr, u16)) -> (Set, Element) {
    let set = match (host.is_some(), target.0.is_ipv4()) {
        (true, true) => Set::Published4,
        (true, false) => Set::Published6,
        (false, true) => Set::PublishedAny4,
        (false, false) => Set::PublishedAny6,
    };
    let mut key = host.map(octets).unwrap_or_default();
    key.extend_from_slice(&[protocol.number(), 0, 0, 0]);
    key.extend_from_slice(&padded(port));
    let mut value = octets(target.0);
    value.extend_from_slice(&padded(target.1));
    (set, Element { key, last: None, value: Some(value) })
}

/// Writes the chains, sets and rules of the table, which must exist and be empty.
///
/// `zoned`: the kernel supports conntrack zones (`CONFIG_NF_CONNTRACK_ZONES`).
pub(crate) fn write(transaction: &mut Transaction, table: &str, zoned: bool) {
    let on = |kind, number, priority| Some(Hook { kind, number, priority });
    for (id, set) in Set::ALL.iter().enumerate() {
        transaction.set(Family::Inet, table, &set.layout(), id as u32 + 1);
    }
    let chains = [
        ("raw-pre", on("filter", hook::PREROUTING, -300), raw_prerouting(zoned)),
        ("raw-out", on("filter", hook::OUTPUT, -300), raw_output()),
        ("mark-in", on("filter", hook::PREROUTING, -149), marks()),
        ("mark-out", on("filter", hook::POSTROUTING, -150), vec![into_mesh().load(0, &[0; 4]).set_mark()]),
        ("refuse", on("filter", hook::INPUT, 0), refusals()),
        ("do-dnat", None, destinations()),
        ("nat-pre", on("nat", hook::PREROUTING, -100), local_destinations()),
        ("nat-out", on("nat", hook::OUTPUT, -100), local_destinations()),
        ("nat-post", on("nat", hook::POSTROUTING, 100), sources()),
        ("mesh-in", None, from_other_nodes()),
        ("mesh-out", None, to_other_nodes()),
        ("fwd-in", None, into_bridges()),
        ("fwd-out", None, out_of_bridges()),
        ("forward", on("filter", hook::FORWARD, 0), forward()),
    ];
    // All chains come before any rule, since rules jump to chains.
    for (name, hook, _) in &chains {
        transaction.chain(Family::Inet, table, name, *hook);
    }
    for (name, _, rules) in &chains {
        for rule in rules {
            transaction.rule(Family::Inet, table, name, rule);
        }
    }
}

/// Matches packets to the tunnels' port.
fn to_tunnel() -> Rule {
    Rule::new()
        .meta(Meta::Transport, 0)
        .equal(0, &[Protocol::Udp.number()])
        .destination_port(0)
        .lookup("tunnel", 0, false)
}

/// A tunnelled frame names its network itself, without any proof, so only the other nodes may send any. A container could pose as its node,
/// since its packets leave with the node's address, so containers may not send to any tunnel.
fn tunnels() -> Vec<Rule> {
    let local = || to_tunnel().when_local(Fib::Destination);
    vec![
        to_tunnel().meta(Meta::InputName, 0).lookup("br", 0, false).verdict(Verdict::Drop),
        local().family(Family::Ipv4).source4(0).lookup("peers4", 0, true).verdict(Verdict::Drop),
        local().family(Family::Ipv6).source6(0).lookup("peers6", 0, true).verdict(Verdict::Drop),
        // Tracking would only cost: each inner connection has an outer source port of its own.
        to_tunnel().notrack(),
        Rule::new()
            .transport(Protocol::Udp.number())
            .destination_port(0)
            .lookup("wireguard", 0, false)
            .meta(Meta::InputName, 0)
            .lookup("br", 0, false)
            .verdict(Verdict::Drop),
    ]
}

fn raw_prerouting(zoned: bool) -> Vec<Rule> {
    let from_outside = |rule: Rule| rule.meta(Meta::InputName, 0).lookup("br", 0, true).verdict(Verdict::Drop);
    let mut rules = tunnels();
    rules.extend([
        Rule::new().meta(Meta::InputName, 0).equal(0, &interface_key("lo")).verdict(Verdict::Accept),
        // 127.0.0.0/8 is identified by the first byte.
        Rule::new().family(Family::Ipv4).destination4(0).first_byte(0, 127).verdict(Verdict::Drop),
    ]);
    rules.extend(zoned.then(|| from_mesh().ether_source(0).map("zones", 0, 0).set_zone_of_origin()));
    rules.extend([
        from_mesh().verdict(Verdict::Accept),
        from_outside(Rule::new().family(Family::Ipv4).destination4(0).lookup("sub4", 0, false)),
        from_outside(Rule::new().family(Family::Ipv6).destination6(0).lookup("sub6", 0, false)),
    ]);
    rules.extend(to_vacated());
    rules
}

/// A bridge also leads to the containers of other nodes, whose rules do not see bridged packets.
fn raw_output() -> Vec<Rule> {
    let to_bridge = || Rule::new().meta(Meta::OutputName, 0).lookup("br", 0, false);
    let mut rules = vec![to_tunnel().notrack()];
    rules.extend(to_vacated());
    rules.extend([
        to_bridge().family(Family::Ipv4).destination4(0).lookup("remote4", 0, false).verdict(Verdict::Drop),
        to_bridge().family(Family::Ipv6).destination6(0).lookup("remote6", 0, false).verdict(Verdict::Drop),
    ]);
    rules
}

fn to_vacated() -> Vec<Rule> {
    let matches = [
        Rule::new().family(Family::Ipv4).destination4(0).lookup("vacated4", 0, false),
        Rule::new().family(Family::Ipv6).destination6(0).lookup("vacated6", 0, false),
    ];
    matches.into_iter().flat_map(refused).collect()
}

/// Answers the packets that a rule matches like a closed port.
pub(super) fn refused(matches: Rule) -> [Rule; 2] {
    let tcp = matches.clone().meta(Meta::Transport, 0).equal(0, &[Protocol::Tcp.number()]);
    [tcp.reject(Reject::TcpReset), matches.reject(Reject::PortUnreachable)]
}

fn from_mesh() -> Rule {
    Rule::new().meta(Meta::InputName, 0).lookup("mesh", 0, false)
}

fn into_mesh() -> Rule {
    Rule::new().meta(Meta::OutputName, 0).lookup("mesh", 0, false)
}

/// The node through which a connection came is stored as its mark, and routes its replies back.
fn marks() -> Vec<Rule> {
    let reply = || Rule::new().meta(Meta::InputName, 0).lookup("br", 0, false).when_reply();
    vec![
        from_mesh().state(state::NEW).ether_source(0).map("ingress", 0, 0).set_flow_mark(),
        from_mesh().clear_mark(NodeMark::MASK),
        reply().flow_mark(NodeMark::MASK).lookup("marks", 0, false).set_mark(),
        reply().flow_mark(NodeMark::FORMER_MASK).map("formermarks", 0, 0).set_mark(),
    ]
}

/// netd's own sockets listen on all published ports only to reserve them. Packets that reach them had no backend.
fn refusals() -> Vec<Rule> {
    let unbalanced = [
        Rule::new().for_copy().meta(Meta::Transport, 0).destination_port(1).map("pub4any", 0, 0),
        Rule::new().family(Family::Ipv4).meta(Meta::Transport, 0).destination_port(1).lookup("meshports", 0, false),
        Rule::new().family(Family::Ipv4).destination4(0).meta(Meta::Transport, 1).destination_port(2).lookup(
            "meshportsat",
            0,
            false,
        ),
    ];
    let to_proxy = Rule::new().transport(Protocol::Tcp.number()).meta(Meta::InputName, 0).destination_port(4);
    let to_proxy = to_proxy.lookup("proxyports", 0, false).reject(Reject::TcpReset);
    unbalanced.into_iter().flat_map(refused).chain([to_proxy]).collect()
}

/// Chooses one of the containers behind a cluster-wide port.
fn mesh_destination(slots: u32, at: bool) -> Rule {
    let rule = Rule::new().family(Family::Ipv4);
    let (rule, next) = if at { (rule.destination4(0), 1) } else { (rule, 0) };
    let rule = rule.meta(Meta::Transport, next).destination_port(next + 1).random(slots, next + 2);
    rule.map(Set::mesh(slots as usize, at).layout().name, 0, 0).dnat(Family::Ipv4, 0, 1)
}

fn destinations() -> Vec<Rule> {
    let loopback = std::net::Ipv6Addr::LOCALHOST.octets();
    let one = |family: Family, map: &str| {
        let rule = Rule::new().family(family);
        let (rule, next) = match family {
            Family::Ipv6 => (rule.destination6(0), 4),
            _ => (rule.destination4(0), 1),
        };
        let port = if family == Family::Ipv6 { 4 } else { 1 };
        rule.meta(Meta::Transport, next).destination_port(next + 1).map(map, 0, 0).dnat(family, 0, port)
    };
    let any = |family: Family, map: &str| {
        let port = if family == Family::Ipv6 { 4 } else { 1 };
        Rule::new().family(family).meta(Meta::Transport, 0).destination_port(1).map(map, 0, 0).dnat(family, 0, port)
    };
    let mut rules = vec![
        Rule::new().family(Family::Ipv6).destination6(0).equal(0, &loopback).verdict(Verdict::Return),
        one(Family::Ipv4, "pub4"),
        one(Family::Ipv6, "pub6"),
    ];
    rules.extend(slots::COUNTS.map(|slots| mesh_destination(slots, true)));
    rules.extend([
        Rule::new().for_copy().verdict(Verdict::Return),
        any(Family::Ipv4, "pub4any"),
        any(Family::Ipv6, "pub6any"),
    ]);
    rules.extend(slots::COUNTS.map(|slots| mesh_destination(slots, false)));
    rules
}

fn local_destinations() -> Vec<Rule> {
    vec![Rule::new().when_local(Fib::Destination).verdict(Verdict::Jump("do-dnat"))]
}

fn sources() -> Vec<Rule> {
    let outward = |family: Family, set: &str| {
        Rule::new()
            .family(family)
            .meta(Meta::InputName, 0)
            .lookup(set, 0, false)
            .meta(Meta::OutputName, 0)
            .lookup("br", 0, true)
            .masquerade()
    };
    let as_this_node = |rule: Rule| rule.meta(Meta::OutputName, 0).map("meshsrc", 0, 0).snat_address(Family::Ipv4, 0);
    let of_pair = |set: &str| into_mesh().family(Family::Ipv4).source4(0).destination4(1).lookup(set, 0, false);
    vec![
        as_this_node(into_mesh().family(Family::Ipv4).when_local(Fib::Source)),
        as_this_node(of_pair("hair4")),
        as_this_node(of_pair("meshhair")),
        as_this_node(of_pair("meshown")),
        into_mesh().verdict(Verdict::Accept),
        Rule::new()
            .meta(Meta::OutputName, 0)
            .lookup("br", 0, false)
            // An answer to the gateway of an internal network would be dropped. One to the node takes the container's default route.
            .lookup("internal", 0, true)
            .family(Family::Ipv4)
            .flow_mark(NodeMark::MASK)
            .source4(1)
            .lookup("nodesrc", 0, false)
            .masquerade(),
        Rule::new().meta(Meta::OutputName, 0).lookup("br", 0, false).when_dnat().when_local(Fib::Source).masquerade(),
        Rule::new().family(Family::Ipv4).when_dnat().source4(0).destination4(1).lookup("hair4", 0, false).masquerade(),
        Rule::new()
            .family(Family::Ipv4)
            .when_dnat()
            .source4(0)
            .destination4(1)
            .lookup("meshhair", 0, false)
            .masquerade(),
        Rule::new().family(Family::Ipv6).when_dnat().source6(0).destination6(4).lookup("hair6", 0, false).masquerade(),
        outward(Family::Ipv4, "masq4"),
        outward(Family::Ipv6, "masq6"),
    ]
}

fn forward() -> Vec<Rule> {
    let to = |meta, chain| Rule::new().meta(meta, 0).lookup("br", 0, false).verdict(Verdict::Goto(chain));
    let closed = |family, set| {
        let from = Rule::new().family(family).meta(Meta::InputName, 0).lookup(set, 0, false);
        from.meta(Meta::OutputName, 4).lookup(set, 4, false).lookup("same", 0, true).verdict(Verdict::Drop)
    };
    vec![
        Rule::new()
            .meta(Meta::InputName, 0)
            .lookup("internal", 0, false)
            .meta(Meta::OutputName, 4)
            .lookup("same", 0, true)
            .state(state::NEW)
            .verdict(Verdict::Drop),
        Rule::new()
            .when_dnat()
            .family(Family::Ipv4)
            .destination4(0)
            .lookup("hostonly", 0, false)
            .verdict(Verdict::Drop),
        into_mesh().verdict(Verdict::Jump("mesh-out")),
        to(Meta::OutputName, "fwd-in"),
        to(Meta::InputName, "fwd-out"),
        closed(Family::Ipv4, "closed4"),
        closed(Family::Ipv6, "closed6"),
    ]
}

fn into_bridges() -> Vec<Rule> {
    vec![
        Rule::new().state(state::ESTABLISHED | state::RELATED).verdict(Verdict::Accept),
        Rule::new().when_dnat().verdict(Verdict::Accept),
        Rule::new()
            .meta(Meta::InputName, 0)
            .meta(Meta::OutputName, 4)
            .lookup("same", 0, false)
            .verdict(Verdict::Accept),
        from_mesh().verdict(Verdict::Jump("mesh-in")),
        Rule::new().counter().verdict(Verdict::Drop),
    ]
}

/// The mesh's routes lead to whole containers, and apply to every packet that this host forwards.
fn to_other_nodes() -> Vec<Rule> {
    vec![
        Rule::new().when_dnat().verdict(Verdict::Return),
        Rule::new().when_reply().verdict(Verdict::Return),
        Rule::new().counter().verdict(Verdict::Drop),
    ]
}

/// Accepts the new connections from the mesh that an [`Opening`](crate::Opening) admits.
fn from_other_nodes() -> Vec<Rule> {
    let ipv4 = || Rule::new().family(Family::Ipv4);
    let to_port_in = |set| ipv4().destination4(0).meta(Meta::Transport, 1).destination_port(2).lookup(set, 0, false);
    let forwarded = ipv4().flow_mark(NodeMark::MASK).source4(1).lookup("nodesrc", 0, true);
    let probe = ipv4().transport(Protocol::Udp.number()).destination_port(0).equal(0, &CLOSED_PORT.to_be_bytes());

    vec![
        Rule::new().meta(Meta::InputName, 0).lookup("unchecked", 0, false).verdict(Verdict::Accept),
        to_port_in("openall").verdict(Verdict::Accept),
        forwarded.verdict(Verdict::Return),
        to_port_in("opennodes").verdict(Verdict::Accept),
        probe.verdict(Verdict::Accept),
    ]
}

fn out_of_bridges() -> Vec<Rule> {
    vec![
        Rule::new().meta(Meta::InputName, 0).lookup("internal", 0, false).verdict(Verdict::Drop),
        Rule::new().state(state::INVALID).verdict(Verdict::Drop),
        Rule::new().verdict(Verdict::Accept),
    ]
}
