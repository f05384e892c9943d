//! Which probes a node can send, and which of them are due. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};

use super::hop::Hop;
use crate::fabric::cluster::DesiredCluster;
use crate::host::record::SandboxRecord;
use crate::kernel::nft::ruleset::CLOSED_PORT;
use crate::model::config::{NetworkConfig, NetworkId, Protocol, SandboxId};

/// The probes of each hop in one turn, whatever the size of the cluster. With three nodes, each turn has both peers.
const PROBES_PER_HOP: u64 = 2;
/// Addresses for documentation (RFC 5737), which no host on the internet has. The second is for a network that has taken the first.
pub(super) const OUTSIDE: [Ipv4Addr; 2] = [Ipv4Addr::new(203, 0, 113, 254), Ipv4Addr::new(198, 51, 100, 254)];
/// A firewall that limits the way out most likely admits HTTPS.
const OUTSIDE_PORT: u16 = 443;

/// What the caller knows of containers and routes.
#[derive(Debug, Clone, Default)]
pub struct ProbeTargets {
    /// The sandboxes of running containers that never sleep and cannot change their network. Probes start there.
    pub sandboxes: BTreeSet<SandboxId>,
    /// Further sandboxes, which neither send nor get probes. The rules of the host still say whether clients reach their ports.
    pub passive: BTreeSet<SandboxId>,
    /// The containers, also on other nodes, that are known never to sleep. Only they get a SYN.
    pub awake: BTreeSet<Ipv4Addr>,
    /// The ports on which the proxy of every node listens.
    pub ingress_ports: BTreeSet<u16>,
    /// Those of them that clients outside must reach directly.
    pub public_ingress_ports: BTreeSet<u16>,
    /// The ports of the cluster whose services have only internal networks. They answer no other machine.
    pub internal_ports: BTreeSet<u16>,
    /// The containers of routes.
    pub route_backends: BTreeSet<SocketAddrV4>,
}

/// One path to try.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Probe {
    pub(super) hop: Hop,
    /// `None`: from the host.
    pub(super) from: Option<SandboxId>,
    pub(super) to: SocketAddrV4,
    /// The other node that it passes.
    pub(super) peer: Option<IpAddr>,
    pub(super) check: Check,
}

/// When a probe has passed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Check {
    /// It reaches the last hook of the host; with the flag, under the host's address.
    Leaves(bool),
    /// A SYN gets any answer.
    Answered,
    /// A datagram gets any answer.
    Datagram,
    /// A SYN finds a server.
    Served,
    /// The same, unless the port of this sandbox has no server either.
    ServedLike(SandboxId, u16),
}

/// A port at which clients outside arrive.
#[derive(Debug, Clone, Copy)]
pub(super) struct Entrance {
    pub(super) hop: Hop,
    pub(super) port: u16,
    /// Where a published port leads.
    pub(super) container: Option<SocketAddrV4>,
}

/// The networks of a node.
#[derive(Debug)]
pub(super) struct Node<'a> {
    pub(super) networks: &'a BTreeMap<NetworkId, NetworkConfig>,
    /// Those of [`ProbeTargets::sandboxes`].
    pub(super) sandboxes: &'a [SandboxRecord],
    /// Those of [`ProbeTargets::passive`].
    pub(super) passive: &'a [SandboxRecord],
    /// The addresses of all its sandboxes on bridges.
    pub(super) containers: &'a BTreeSet<Ipv4Addr>,
    /// The present addresses of the host.
    pub(super) addresses: &'a BTreeSet<IpAddr>,
    pub(super) cluster: &'a DesiredCluster,
}

/// All probes of a node.
#[derive(Debug, Default)]
pub(super) struct Plan {
    direct: Vec<Probe>,
    /// Probes for the address of any peer.
    entries: Vec<Probe>,
    peers: Vec<Ipv4Addr>,
    /// The place of this node among all. Each node begins after itself, so that one turn reaches all nodes.
    rank: u64,
    entrances: Vec<Entrance>,
}

impl Plan {
    pub(super) fn new(node: &Node<'_>, targets: &ProbeTargets) -> Plan {
        let mut plan = Plan::default();
        let own = node.cluster.underlay.map(|underlay| underlay.address);
        for peer in &node.cluster.peers {
            if let IpAddr::V4(address) = peer {
                plan.peers.push(*address);
            }
            plan.rank += u64::from(Some(*peer) < own);
        }
        for network in node.networks.values().filter(|network| network.lan.is_none()) {
            plan.add_network(network, node, targets);
        }
        plan.add_own_ports(node);
        plan.add_mesh_ports(node, targets);
        plan.add_passive_ports(node, targets);
        plan.add_routes(node, targets);
        plan
    }

    fn add_network(&mut self, network: &NetworkConfig, node: &Node<'_>, targets: &ProbeTargets) {
        let members = Vec::from_iter(node.sandboxes.iter().filter_map(|it| Some((it, address_on(it, &network.id)?))));
        // A guard would record a probe as a refused connection.
        let Some((sender, _)) = members.iter().find(|(it, _)| it.config.egress.is_none()) else { return };
        let from = Some(sender.config.id.clone());
        self.direct.extend(way_out(sender, network, node));
        if !network.icc {
            return;
        }
        if let Some((_, address)) = members.iter().find(|(it, _)| it.config.id != sender.config.id) {
            let to = SocketAddrV4::new(*address, CLOSED_PORT);
            self.direct.push(Probe { hop: Hop::Bridge, from: from.clone(), to, peer: None, check: Check::Answered });
        }
        let overlay = node.cluster.overlays.iter().find(|overlay| overlay.network == network.id);
        let mut by_node = BTreeMap::new();
        for remote in overlay.iter().flat_map(|overlay| overlay.remote.iter()) {
            let Some(address) = remote.ipv4 else { continue };
            if targets.awake.contains(&address) || !by_node.contains_key(&remote.node) {
                by_node.insert(remote.node, address);
            }
        }
        for (peer, address) in by_node {
            let probe = to_container(Hop::Overlay, SocketAddrV4::new(address, CLOSED_PORT), Some(peer), targets);
            self.direct.push(Probe { from: from.clone(), ..probe });
        }
    }

    /// The ports that only this host publishes. A container is the nearest thing to a client outside: its packets are forwarded.
    fn add_own_ports(&mut self, node: &Node<'_>) {
        for sandbox in node.sandboxes {
            let id = &sandbox.config.id;
            let gateway = hairpin_gateway(sandbox, node);
            // The relay would accept the connection for a sandbox without IPv4.
            let Some(target) = routed_address(sandbox, node) else { continue };
            for port in sandbox.ports.iter().filter(|port| port.protocol == Protocol::Tcp) {
                let probe = |from, address| Probe {
                    hop: Hop::Port,
                    from,
                    to: SocketAddrV4::new(address, port.host_port),
                    peer: None,
                    check: Check::ServedLike(id.clone(), port.target),
                };
                match port.host_ip.unwrap_or(Ipv4Addr::UNSPECIFIED.into()) {
                    IpAddr::V6(_) => {}
                    IpAddr::V4(address) if address.is_unspecified() => {
                        self.direct.push(probe(None, Ipv4Addr::LOCALHOST));
                        self.direct.extend(gateway.map(|gateway| probe(Some(id.clone()), gateway)));
                        self.add_entrance(port.host_port, SocketAddrV4::new(target, port.target));
                    }
                    // The probe would follow a floating address to another machine.
                    address if !address.is_loopback() && !node.addresses.contains(&address) => {}
                    IpAddr::V4(address) => self.direct.push(probe(None, address)),
                }
            }
        }
    }

    fn add_entrance(&mut self, port: u16, container: SocketAddrV4) {
        self.entrances.push(Entrance { hop: Hop::Port, port, container: Some(container) });
    }

    fn add_passive_ports(&mut self, node: &Node<'_>, targets: &ProbeTargets) {
        let of_cluster = node.cluster.mesh.iter().flat_map(|mesh| &mesh.ports);
        let of_cluster = Vec::from_iter(of_cluster.filter(|port| {
            port.protocol == Protocol::Tcp && port.host_ip.is_none() && !targets.internal_ports.contains(&port.port)
        }));

        for sandbox in node.passive {
            let Some(address) = routed_address(sandbox, node) else { continue };
            for port in sandbox.ports.iter().filter(|port| port.protocol == Protocol::Tcp) {
                if port.host_ip.is_none_or(|host_ip| host_ip == Ipv4Addr::UNSPECIFIED) {
                    self.add_entrance(port.host_port, SocketAddrV4::new(address, port.target));
                }
            }
            for port in &of_cluster {
                let mut backends = port.backends.iter();
                if let Some(own) = backends.find(|backend| sandbox.addresses().any(|own| own == backend.address)) {
                    self.add_entrance(port.port, SocketAddrV4::new(own.address, own.target));
                }
            }
        }
    }

    pub(super) fn entrances(&self) -> &[Entrance] {
        &self.entrances
    }

    /// The ports that no other node probes from outside.
    pub(super) fn unprobed_entrances(&self) -> &[Entrance] {
        if self.peers.is_empty() { &self.entrances } else { &[] }
    }

    fn add_mesh_ports(&mut self, node: &Node<'_>, targets: &ProbeTargets) {
        let mut by_node = BTreeMap::new();
        for port in node.cluster.mesh.iter().flat_map(|mesh| &mesh.ports).filter(|it| it.protocol == Protocol::Tcp) {
            if targets.internal_ports.contains(&port.port) {
                continue;
            }
            let mut own = None;
            for backend in port.backends.iter().filter(|backend| backend.weight > 0) {
                let to = SocketAddrV4::new(backend.address, backend.target);
                match backend.node {
                    Some(peer) if targets.awake.contains(to.ip()) => _ = by_node.insert(peer, to),
                    Some(peer) => _ = by_node.entry(peer).or_insert(to),
                    None => own = own.or(Some(to)),
                }
            }
            // Any container of the port may get the probe.
            let is_awake = port.backends.iter().all(|backend| targets.awake.contains(&backend.address));
            let Some(own) = own.filter(|_| is_awake && port.host_ip.is_none()) else { continue };
            let has_address = |sandbox: &&SandboxRecord| sandbox.addresses().any(|address| address == *own.ip());
            let Some(sandbox) = node.sandboxes.iter().find(has_address) else { continue };
            self.add_entrance(port.port, own);
            let check = Check::ServedLike(sandbox.config.id.clone(), own.port());
            let to = SocketAddrV4::new(Ipv4Addr::LOCALHOST, port.port);
            let probe = Probe { hop: Hop::Port, from: None, to, peer: None, check };
            if self.peers.is_empty() { self.direct.push(probe) } else { self.entries.push(probe) }
        }
        for (peer, to) in by_node {
            if node.cluster.peers.contains(&peer) {
                self.direct.push(to_container(Hop::Mesh, to, Some(peer), targets));
            }
        }
    }

    fn add_routes(&mut self, node: &Node<'_>, targets: &ProbeTargets) {
        for port in &targets.public_ingress_ports {
            self.entrances.push(Entrance { hop: Hop::Ingress, port: *port, container: None });
        }
        for port in &targets.ingress_ports {
            let to = SocketAddrV4::new(Ipv4Addr::LOCALHOST, *port);
            self.entries.push(Probe { hop: Hop::Ingress, from: None, to, peer: None, check: Check::Served });
        }
        for to in &targets.route_backends {
            let mut remote = node.cluster.mesh.iter().flat_map(|it| it.containers.range(|it| it.0.cmp(to.ip())));
            let peer = remote.next().map(|(_, peer)| *peer).filter(|peer| node.cluster.peers.contains(peer));
            if peer.is_none() && !node.containers.contains(to.ip()) {
                continue;
            }
            let mut probe = to_container(Hop::Route, *to, peer, targets);
            if probe.check == Check::Answered {
                probe.check = Check::Served;
            }
            self.direct.push(probe);
        }
    }

    /// The probes of a turn.
    pub(super) fn due(&self, turn: u64) -> Vec<Probe> {
        let mut due = Vec::new();
        for hop in Hop::ALL {
            let direct = Vec::from_iter(self.direct.iter().filter(|probe| probe.hop == hop));
            let entries = Vec::from_iter(self.entries.iter().filter(|probe| probe.hop == hop));
            for step in turn * PROBES_PER_HOP..(turn + 1) * PROBES_PER_HOP {
                let mut chosen = Vec::from_iter(cyclic(&direct, step + self.rank).map(|probe| (*probe).clone()));
                if let Some(peer) = cyclic(&self.peers, step + self.rank) {
                    // The port changes with each step, and each peer gets all ports in time.
                    let peers = self.peers.len() as u64;
                    chosen.extend(cyclic(&entries, step % peers + step / peers).map(|probe| through(probe, *peer)));
                }
                for probe in chosen {
                    if !due.contains(&probe) {
                        due.push(probe);
                    }
                }
            }
        }
        due
    }

    /// Whether the path of an earlier probe still exists.
    pub(super) fn has(&self, probe: &Probe) -> bool {
        let peer = probe.to.ip();
        self.direct.contains(probe)
            || self.peers.contains(peer) && self.entries.iter().any(|entry| through(entry, *peer) == *probe)
    }
}

fn cyclic<T>(items: &[T], step: u64) -> Option<&T> {
    items.get(step.checked_rem(items.len() as u64)? as usize)
}

fn through(entry: &Probe, peer: Ipv4Addr) -> Probe {
    Probe { to: SocketAddrV4::new(peer, entry.to.port()), peer: Some(peer.into()), ..entry.clone() }
}

fn address_on(sandbox: &SandboxRecord, network: &NetworkId) -> Option<Ipv4Addr> {
    sandbox.endpoints.iter().find(|endpoint| endpoint.network == *network)?.ipv4
}

/// A probe from the host. A SYN would wake a container that sleeps.
fn to_container(hop: Hop, to: SocketAddrV4, peer: Option<IpAddr>, targets: &ProbeTargets) -> Probe {
    if targets.awake.contains(to.ip()) {
        return Probe { hop, from: None, to, peer, check: Check::Answered };
    }
    Probe { hop, from: None, to: SocketAddrV4::new(*to.ip(), CLOSED_PORT), peer, check: Check::Datagram }
}

fn networks_of<'a>(sandbox: &SandboxRecord, node: &Node<'a>) -> Vec<&'a NetworkConfig> {
    sandbox.endpoints.iter().filter_map(|endpoint| node.networks.get(&endpoint.network)).collect()
}

/// An address of a sandbox to which the host forwards packets from outside.
fn routed_address(sandbox: &SandboxRecord, node: &Node<'_>) -> Option<Ipv4Addr> {
    let mut routed = networks_of(sandbox, node).into_iter().filter(|network| network.is_routed());
    routed.find_map(|network| address_on(sandbox, &network.id))
}

fn way_out(sender: &SandboxRecord, network: &NetworkConfig, node: &Node<'_>) -> Option<Probe> {
    let networks = networks_of(sender, node);
    // On a LAN, a packet leaves without passing the rule that drops it.
    if network.internal || network.gateway4.is_none() || networks.iter().any(|it| it.lan.is_some()) {
        return None;
    }
    let mut subnets = node.networks.values().filter_map(|network| network.subnet4);
    let is_taken = subnets.any(|subnet| subnet.contains(OUTSIDE[0].into()));
    let to = SocketAddrV4::new(OUTSIDE[usize::from(is_taken)], OUTSIDE_PORT);
    if node.networks.values().filter_map(|it| it.subnet4).any(|subnet| subnet.contains((*to.ip()).into())) {
        return None;
    }
    let check = Check::Leaves(networks.iter().all(|it| it.masquerade || it.internal));
    Some(Probe { hop: Hop::WayOut, from: Some(sender.config.id.clone()), to, peer: None, check })
}

/// The address of the host at which a sandbox reaches its own published ports.
fn hairpin_gateway(sandbox: &SandboxRecord, node: &Node<'_>) -> Option<Ipv4Addr> {
    let [network] = networks_of(sandbox, node)[..] else { return None };
    if sandbox.config.egress.is_some() || !network.icc { None } else { network.gateway4 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fabric::cluster::{Mesh, MeshBackend, MeshPort, Overlay, RemoteEndpoint, Underlay};
    use crate::model::address::Mac;
    use crate::model::config::{Endpoint, SandboxConfig};

    fn container(node: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 1, 0, node + 1)
    }

    /// The plan of one node of a cluster in which each node has a container behind port 8080 and a route.
    fn plan(own: u8, nodes: u8, is_awake: bool) -> Plan {
        let address = |node: u8| IpAddr::from([192, 0, 2, node]);
        let others = Vec::from_iter((1..=nodes).filter(|node| *node != own));
        let backend = |node| MeshBackend {
            address: container(node),
            target: 80,
            weight: 1,
            node: (node != own).then(|| address(node)),
        };
        let backends = (1..=nodes).map(backend).collect();
        let port = MeshPort {
            protocol: Protocol::Tcp,
            host_ip: None,
            subnets: Vec::new(),
            is_internal: false,
            port: 8080,
            backends,
        };
        let remote = others.iter().map(|node| RemoteEndpoint::new(container(*node), address(*node))).collect();
        let containers = others.iter().map(|node| (container(*node), address(*node))).collect();
        let cluster = DesiredCluster {
            underlay: Some(Underlay { address: address(own), port: 1, own_checksums: false, translated: None }),
            peers: others.iter().map(|node| address(*node)).collect(),
            overlays: vec![Overlay { network: "a".into(), vni: 1, underlay_mtu: 0, changes_mtu: true, remote }],
            mesh: Some(Mesh { vni: 2, ports: vec![port.into()], containers }),
            ..DesiredCluster::default()
        };
        let endpoint = Endpoint {
            network: "a".into(),
            interface: "eth0".into(),
            host_interface: "v".into(),
            mac: Mac([2; 6]),
            ipv4: Some(container(own)),
            ipv6: None,
            link_local: Vec::new(),
        };
        let config =
            SandboxConfig { id: "web".into(), endpoints: vec![], ports: vec![], sysctls: vec![], egress: None };
        let sandbox = SandboxRecord { config, endpoints: vec![endpoint], ports: Vec::new(), complete: true };
        let network = NetworkConfig::new("a", "10.1.0.0/24".parse().unwrap(), [10, 1, 0, 1].into());
        let node = Node {
            passive: &[],
            networks: &[("a".into(), network)].into(),
            sandboxes: &[sandbox],
            containers: &[container(own)].into(),
            addresses: &[address(own)].into(),
            cluster: &cluster,
        };
        let targets = ProbeTargets {
            awake: (1..=nodes).filter(|node| is_awake || *node == own).map(container).collect(),
            ingress_ports: [80].into(),
            route_backends: (1..=nodes).map(|node| SocketAddrV4::new(container(node), 80)).collect(),
            ..ProbeTargets::default()
        };
        Plan::new(&node, &targets)
    }

    #[test]
    fn turn_has_as_many_probes_with_200_nodes_as_with_three() {
        assert_eq!([3, 32, 200].map(|nodes| plan(1, nodes, true).due(5).len()), [11, 11, 11]);
    }

    #[test]
    fn one_turn_of_all_nodes_reaches_every_node_on_every_hop() {
        let plans = Vec::from_iter((1..=32).map(|own| plan(own, 32, true)));
        for turn in 0..40 {
            let due = Vec::from_iter(plans.iter().flat_map(|plan| plan.due(turn)));
            for hop in [Hop::Overlay, Hop::Port, Hop::Mesh, Hop::Ingress] {
                let reached = BTreeSet::from_iter(due.iter().filter(|it| it.hop == hop).map(|it| it.peer));
                assert_eq!(reached.len(), 32, "{hop:?} in turn {turn}");
            }
        }
    }

    #[test]
    fn container_that_may_sleep_gets_no_syn() {
        let plan = plan(1, 3, false);
        let due = Vec::from_iter((0..6).flat_map(|turn| plan.due(turn)));
        assert!(due.iter().all(|probe| plan.has(probe) && probe.hop != Hop::Port));
        let remote = Vec::from_iter(due.iter().filter(|it| [container(2), container(3)].contains(it.to.ip())));
        assert!(!remote.is_empty() && remote.iter().all(|probe| probe.check == Check::Datagram), "{remote:?}");
    }
}
