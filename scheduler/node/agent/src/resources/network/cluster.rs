//! Configures netd for a cluster: tunnels to the containers of other nodes, load-balanced services, ports published on every node.
//!
//! [`lower`] is pure. [`apply`] blocks briefly; afterwards the node reports the version that is in effect. The control plane stops a task
//! only after every node has removed it from load balancing.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use orch_assignment::{
    Assignment, MeshAssignment, MeshPortAssignment, OverlayAssignment, ServiceAssignment, SharedSet, TaskAssignment,
};
use orch_netd::{
    Backend, DesiredCluster, Mesh, MeshBackend, MeshPort, NetworkId, Overlay, Prefix, RemoteEndpoint, Service, Underlay,
};
use orch_spec::id::NodeId;

use super::{encryption, openings, starting_backends, underlay};
use crate::shared::Lowered;
use crate::{Shared, chain};

/// Longest pause after applying, during which changes are collected.
const MAX_APPLY_PAUSE: Duration = Duration::from_millis(100);
/// Pause after applying, as a multiple of its duration. While many tasks start, each changes the configuration of every sandbox, and
/// applying every change separately would take longer than starting the tasks.
const APPLY_PAUSE_FACTOR: u32 = 3;
/// First pause after a failure, doubled with each further one.
const FIRST_APPLY_RETRY_DELAY: Duration = Duration::from_millis(250);
/// Longest pause after a failure.
const MAX_APPLY_RETRY_DELAY: Duration = Duration::from_secs(8);
/// How long networks wait for this host's address, before containers fail for lack of them: a host that boots may get its address late, and
/// the node needs some seconds to notice a new one.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(30);

/// Whether networks between nodes cannot be created yet, because this host lacks the address at which other nodes reach it.
pub(crate) fn waits_for_address(shared: &Shared) -> bool {
    let address = shared.netd.cluster().underlay.map(|underlay| underlay.local());
    let mut since = shared.network.applying.address_missing_since.lock();
    if address.is_none_or(|address| shared.netd.underlay_mtu(address).is_ok()) {
        *since = None;
        return false;
    }

    since.get_or_insert_with(Instant::now).elapsed() < ADDRESS_TIMEOUT
}

/// Translates the cluster part of an assignment for netd; empty on a single host. `address` is this node's present one: after a change, the
/// assignment still has the former one. `software_checksums` is the address of a network card that computes wrong checksums inside tunnels.
pub(crate) fn lower(
    assignment: &Assignment,
    previous: &Lowered,
    own: &NodeId,
    address: Option<IpAddr>,
    software_checksums: Option<IpAddr>,
) -> DesiredCluster {
    let overlays: Vec<(NetworkId, &OverlayAssignment)> = assignment
        .networks
        .iter()
        .filter_map(|network| Some((NetworkId(network.name.0.clone()), network.overlay.as_ref()?)))
        .collect();
    let underlay = underlay(assignment, &overlays, address, software_checksums);
    if underlay.is_none() && assignment.services.is_empty() {
        return DesiredCluster::default();
    }

    DesiredCluster {
        version: assignment.endpoints_version,
        underlay,
        peers: lower_peers(assignment, previous, own),
        encryption: None,
        openings: None,
        overlays: overlays.iter().map(|(network, overlay)| lower_overlay(network, overlay, previous)).collect(),
        services: lower_services(assignment, previous),
        // Without an address of its own, this node has no tunnels and publishes no ports for other nodes.
        mesh: underlay.and(assignment.mesh.as_ref()).map(|mesh| lower_mesh(assignment, mesh, previous, own)),
    }
}

/// The address of this host from which packets to another address leave. Nothing is sent.
pub(crate) fn source_towards(address: IpAddr) -> Option<IpAddr> {
    let any: IpAddr = if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    // The port of the discard service: connect(2) needs one.
    socket.connect((address, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// The address and port at which other nodes reach this one.
fn underlay(
    assignment: &Assignment,
    overlays: &[(NetworkId, &OverlayAssignment)],
    present: Option<IpAddr>,
    software_checksums: Option<IpAddr>,
) -> Option<Underlay> {
    let meshed = assignment.mesh.as_ref().and_then(|mesh| Some((mesh.own.as_ref()?.underlay, mesh.udp_port)));
    let (assigned, port) =
        meshed.or_else(|| overlays.iter().find_map(|(_, overlay)| Some((overlay.underlay?, overlay.udp_port))))?;
    let address = present.unwrap_or(assigned);
    Some(Underlay { address, port, own_checksums: software_checksums == Some(address), translated: None })
}

/// Addresses of the other nodes in the assignment.
fn lower_peers(assignment: &Assignment, previous: &Lowered, own: &NodeId) -> Vec<IpAddr> {
    if previous.desired.underlay.is_some()
        && previous.assignment.mesh == assignment.mesh
        && assigned_overlays(&previous.assignment)
            .map(|overlay| &overlay.peers)
            .eq(assigned_overlays(assignment).map(|overlay| &overlay.peers))
    {
        return previous.desired.peers.clone();
    }

    let meshed = assignment.mesh.iter().flat_map(|mesh| mesh.peers.iter()).map(|peer| (&peer.node, peer.underlay));
    let members =
        assigned_overlays(assignment).flat_map(|overlay| overlay.peers.iter()).map(|peer| (&peer.node, peer.underlay));
    let others = members.chain(meshed).filter(|(node, _)| *node != own);
    let addresses: BTreeSet<IpAddr> = others.map(|(_, address)| address).collect();
    addresses.into_iter().collect()
}

fn assigned_overlays(assignment: &Assignment) -> impl Iterator<Item = &OverlayAssignment> {
    assignment.networks.iter().filter_map(|network| network.overlay.as_ref())
}

fn lower_overlay(network: &NetworkId, overlay: &OverlayAssignment, previous: &Lowered) -> Overlay {
    let assigned = previous.assignment.networks.iter().find(|known| known.name.0 == network.0);
    let assigned = assigned.and_then(|known| known.overlay.as_ref());
    let lowered = previous.desired.overlays.iter().find(|known| known.network == *network);

    let remote = match (assigned, lowered) {
        // With the same peers, only the endpoints that have changed are translated again.
        (Some(assigned), Some(lowered)) if assigned.peers == overlay.peers => {
            let change = assigned.endpoints.change_to(&overlay.endpoints);
            let mut remote = lowered.remote.clone();
            for removed in change.removed.iter().filter_map(|endpoint| lower_endpoint(endpoint, overlay)) {
                remote.remove(&removed);
            }

            // Two endpoints with one address may have the same translation.
            let present =
                change.items().flat_map(|changed| overlay.endpoints.range(|endpoint| endpoint.ip.cmp(&changed.ip)));
            remote.extend(present.filter_map(|endpoint| lower_endpoint(endpoint, overlay)));
            remote
        }
        _ => overlay.endpoints.iter().filter_map(|endpoint| lower_endpoint(endpoint, overlay)).collect(),
    };

    Overlay {
        network: network.clone(),
        vni: overlay.vni,
        underlay_mtu: overlay.underlay_mtu,
        changes_mtu: overlay.changes_mtu,
        remote,
    }
}

/// `None` if the endpoint's node is not a peer of the overlay.
fn lower_endpoint(endpoint: &orch_assignment::RemoteEndpoint, overlay: &OverlayAssignment) -> Option<RemoteEndpoint> {
    let peer = overlay.peers.binary_search_by_key(&&endpoint.node, |peer| &peer.node).ok()?;

    let (ipv4, ipv6) = match endpoint.ip {
        IpAddr::V4(v4) => (Some(v4), None),
        IpAddr::V6(v6) => (None, Some(v6)),
    };
    // The control plane sends valid MAC addresses. Without one, netd derives it from the IP address.
    let mac = endpoint.mac.parse().ok();
    Some(RemoteEndpoint { ipv4, ipv6, mac, node: overlay.peers[peer].underlay })
}

/// One entry per virtual address of a service. Services with `endpoint_mode: dnsrr` have none.
fn lower_services(assignment: &Assignment, previous: &Lowered) -> Vec<Arc<Service>> {
    let translations = virtual_addresses(&previous.assignment).zip(&previous.desired.services);
    let known: BTreeMap<_, _> = translations.map(|((vip, from), to)| (vip, (from, to))).collect();

    let mut services = Vec::new();
    for (vip, service) in virtual_addresses(assignment) {
        services.push(match known.get(vip) {
            Some(&(from, to)) if from == service => Arc::clone(to),
            _ => Arc::new(lower_service(vip, service)),
        });
    }
    services
}

fn virtual_addresses(assignment: &Assignment) -> impl Iterator<Item = (&IpAddr, &Arc<ServiceAssignment>)> {
    assignment.services.iter().flat_map(|service| service.vips.iter().map(move |vip| (vip, service)))
}

fn lower_service(vip: &IpAddr, service: &ServiceAssignment) -> Service {
    let backends = service.backends.iter().filter(|backend| backend.address.is_ipv4() == vip.is_ipv4());
    Service {
        vip: *vip,
        networks: vec![NetworkId(service.network.0.clone())],
        backends: backends
            .map(|backend| Backend { address: backend.address, weight: u16::from(backend.ready) })
            .collect(),
    }
}

fn lower_mesh(assignment: &Assignment, mesh: &MeshAssignment, previous: &Lowered, own: &NodeId) -> Mesh {
    // The last translation is of use only while the mesh itself is the same.
    let lowered = if previous.assignment.mesh == assignment.mesh { previous.desired.mesh.as_ref() } else { None };

    let none = SharedSet::new();
    let containers = assignment.ingress.as_ref().map_or(&none, |ingress| &ingress.containers);
    let containers = match lowered {
        Some(lowered) => {
            let previous_containers = previous.assignment.ingress.as_ref().map_or(&none, |ingress| &ingress.containers);
            lower_containers(lowered.containers.clone(), previous_containers, containers, mesh)
        }
        None => lower_containers(SharedSet::new(), &none, containers, mesh),
    };

    // Ports are matched by their place, which works only if each of them had a translation.
    let previous_ports = &previous.assignment.mesh_ports;
    let lowered = lowered.filter(|lowered| lowered.ports.len() == previous_ports.len());
    let subnets = subnets_behind_ports(assignment);
    let mut ports = Vec::new();
    for (place, port) in assignment.mesh_ports.iter().enumerate() {
        let subnets = &subnets[&(port.stack.as_str(), port.service.as_str())];
        match lowered.and_then(|lowered| lowered.ports.get(place)) {
            Some(known) if previous_ports.get(place) == Some(port) && known.subnets == *subnets => {
                ports.push(known.clone())
            }
            _ => ports.extend(lower_port(port, subnets, own, mesh).map(Arc::new)),
        }
    }

    Mesh { vni: mesh.vni, containers, ports }
}

/// For each service with ports, by stack and name: its subnets on this node from which containers can connect to a port.
fn subnets_behind_ports(assignment: &Assignment) -> BTreeMap<(&str, &str), Vec<Prefix>> {
    let services = assignment.mesh_ports.iter().map(|port| ((port.stack.as_str(), port.service.as_str()), Vec::new()));
    let mut subnets: BTreeMap<_, _> = services.collect();

    for service in assignment.services.iter() {
        let Some(own) = subnets.get_mut(&(service.stack.as_str(), service.service.as_str())) else { continue };
        let network = assignment.networks.iter().find(|network| network.name == service.network);
        let open = network.filter(|network| network.overlay.is_some() && !network.internal);
        own.extend(open.and_then(|network| network.subnet4.as_ref()?.parse::<Prefix>().ok()));
    }
    subnets
}

/// The containers of the ingress on other nodes, from the translation of the former ones.
fn lower_containers(
    mut lowered: SharedSet<(Ipv4Addr, IpAddr)>,
    previous: &SharedSet<orch_assignment::Backend>,
    present: &SharedSet<orch_assignment::Backend>,
    mesh: &MeshAssignment,
) -> SharedSet<(Ipv4Addr, IpAddr)> {
    for changed in previous.change_to(present).items() {
        let IpAddr::V4(address) = changed.address else { continue };

        let outdated: Vec<_> = lowered.range(|(container, _)| container.cmp(&address)).copied().collect();
        for entry in &outdated {
            lowered.remove(entry);
        }

        let backends = present.range(|backend| backend.address.cmp(&changed.address));
        let nodes = backends.filter_map(|backend| address_of(&backend.node, mesh));
        lowered.extend(nodes.map(|node| (address, node)));
    }
    lowered
}

/// The address of another node.
fn address_of(node: &NodeId, mesh: &MeshAssignment) -> Option<IpAddr> {
    Some(mesh.peers[mesh.peers.binary_search_by_key(&node, |peer| &peer.node).ok()?].underlay)
}

fn lower_port(port: &MeshPortAssignment, subnets: &[Prefix], own: &NodeId, mesh: &MeshAssignment) -> Option<MeshPort> {
    let protocol = openings::protocol_of(port)?;
    let backends = port.backends.iter().filter_map(|backend| {
        let IpAddr::V4(address) = backend.address else { return None };
        let node = match backend.node == *own {
            true => None,
            // Its node admits no other one.
            false if port.is_internal => return None,
            false => Some(address_of(&backend.node, mesh)?),
        };
        Some(MeshBackend { address, target: backend.target(port), weight: u16::from(backend.ready), node })
    });

    Some(MeshPort {
        protocol,
        host_ip: port.host_ip.filter(|address| !address.is_unspecified()),
        port: port.published,
        backends: backends.collect(),
        is_internal: port.is_internal,
        subnets: subnets.to_vec(),
    })
}

/// Whether there is a cluster configuration to apply or to remove.
pub(crate) fn is_affected(shared: &Shared, assignment: &Assignment) -> bool {
    assignment.endpoints_version > 0
        || assignment.mesh.is_some()
        || assignment.networks.iter().any(|network| network.overlay.is_some())
        || shared.netd.is_clustered()
}

/// Handles a new assignment. netd must know an overlay network before the network is created, because its MTU depends on the underlay: if
/// there is a new one, this returns after applying. Other changes are applied soon, several at a time.
pub(crate) async fn update(shared: &Arc<Shared>, assignment: &Assignment) {
    let is_known = |(network, mtu): &(NetworkId, u32)| {
        let known = shared.network.applying.overlays.lock();
        known.iter().any(|(other, known)| other == network && known == mtu)
    };
    if overlay_networks(assignment).iter().all(is_known) {
        shared.network.applying.changed.notify_one();
    } else {
        apply_on_thread(shared).await;
    }
}

/// Runs before a container's first instruction, and blocks only if the container would miss a change: others are applied several at a time.
pub(crate) fn prepare_start(shared: &Arc<Shared>, task: &TaskAssignment) {
    let assignment = shared.lock().assignment.clone();
    if assignment.services.is_empty() {
        return;
    }

    if starting_backends::would_be_refused(task, &assignment, &shared.netd.cluster()) {
        apply(shared);
    }
    // That task opens the ports of the container's image, repeats what has failed, and reports the version.
    shared.network.applying.notify();
}

/// The overlay networks of an assignment, with the MTU of their underlay.
fn overlay_networks(assignment: &Assignment) -> Vec<(NetworkId, u32)> {
    let networks = assignment.networks.iter();
    networks.filter_map(|n| Some((NetworkId(n.name.0.clone()), n.overlay.as_ref()?.underlay_mtu))).collect()
}

/// Background task: applies changes of the cluster configuration.
pub(crate) async fn apply_changes(shared: Arc<Shared>) {
    let mut retry_delay = None;
    loop {
        tokio::select! {
            () = shared.network.applying.changed.notified() => {}
            () = tokio::time::sleep(retry_delay.unwrap_or_default()), if retry_delay.is_some() => {}
        }

        let began = Instant::now();
        retry_delay = match apply_on_thread(&shared).await {
            true => None,
            false => Some(retry_delay.map_or(FIRST_APPLY_RETRY_DELAY, |delay| MAX_APPLY_RETRY_DELAY.min(2 * delay))),
        };

        shared.touch();
        tokio::time::sleep((began.elapsed() * APPLY_PAUSE_FACTOR).min(MAX_APPLY_PAUSE)).await;
    }
}

async fn apply_on_thread(shared: &Arc<Shared>) -> bool {
    let inner = shared.clone();
    tokio::task::spawn_blocking(move || apply(&inner)).await.unwrap_or_else(|e| {
        tracing::error!(error = %e, "applying the cluster network configuration panicked");
        false
    })
}

/// Makes netd's cluster configuration match the assignment. Does nothing if it matches already, unless the last attempt was incomplete.
/// Returns whether the configuration is in effect.
pub(crate) fn apply(shared: &Arc<Shared>) -> bool {
    let mut complete = shared.network.applying.complete.lock();
    let (assignment, assigned, image_ports, starting) = {
        let state = shared.lock();
        (state.assignment.clone(), state.assigned, openings::image_ports(&state), starting_backends::find(&state))
    };
    if !assigned || !is_affected(shared, &assignment) {
        return true;
    }

    let own = &shared.config.node;
    let address = shared.config.address;
    let checksums = underlay::software_checksums(shared);
    let mut lowered = shared.network.applying.lowered.lock();
    let mut desired = lower(&assignment, &lowered, own, address, checksums);
    debug_assert_eq!(desired, lower(&assignment, &Lowered::default(), own, address, checksums));
    *lowered = Lowered { assignment: assignment.clone(), desired: desired.clone() };

    starting_backends::add(&starting, &mut desired);
    if desired.mesh.is_some() {
        desired.openings = Some(openings::of(&assignment, own, &image_ports));
    }
    if let Some(underlay) = &mut desired.underlay
        && shared.config.translated.load(Relaxed)
    {
        underlay.translated = source_towards(underlay.address);
    }

    let encrypting = encryption::add(shared, &assignment, &mut desired);
    let done = *complete == Some(desired.version) && shared.netd.is_wanted(&desired);
    let applied = (!done).then(|| shared.netd.apply_cluster(&desired));
    if !matches!(applied, Some(Err(_))) {
        encryption::note_applied(shared, encrypting);
    }

    if let Some(applied) = applied {
        *complete = None;
        let report = match applied {
            Ok(report) => report,
            Err(e) => {
                shared.network.applying.log(vec![chain(&e)]);
                return false;
            }
        };

        note_refused(shared, report.refused.iter().map(|error| chain(error)).collect());
        shared.network.applying.log(report.failed.iter().map(|error| chain(error)).collect());
        if !report.done.is_empty() {
            tracing::debug!(
                version = report.version,
                changes = report.done.len(),
                "applied the cluster network configuration"
            );
        }

        if !report.is_applied() {
            return false;
        }
        if report.refused.is_empty() {
            *complete = Some(desired.version);
        }
    }

    *shared.network.applying.overlays.lock() = overlay_networks(&assignment);
    shared.lock().endpoints_applied = assignment.endpoints_version;
    true
}

/// Records the ports that are in use, and logs each once while it lasts.
fn note_refused(shared: &Shared, refused: Vec<String>) {
    let previous = std::mem::replace(&mut *shared.network.applying.refused.lock(), refused.clone());
    if previous == refused {
        return;
    }

    for error in refused.iter().filter(|error| !previous.contains(error)) {
        tracing::warn!(error, "failed to publish a port on this node");
    }
    shared.touch();
}

#[cfg(test)]
mod tests {
    use orch_assignment::{MeshAssignment, MeshPeer, NetworkAssignment, OverlayPeer};
    use orch_spec::id::NetworkName;
    use orch_spec::model::EndpointMode;

    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    fn peer(node: &str, number: u16) -> MeshPeer {
        let underlay = ip(&format!("192.0.2.{number}"));
        MeshPeer { node: node.into(), underlay, number, address: [198, 19, 0, number as u8].into() }
    }

    fn network(overlay: Option<OverlayAssignment>) -> NetworkAssignment {
        NetworkAssignment {
            name: "shop_default".into(),
            stack: "shop".into(),
            key: "default".into(),
            subnet4: Some("10.1.0.0/24".into()),
            gateway4: Some([10, 1, 0, 1].into()),
            icc: true,
            overlay,
            ..NetworkAssignment::default()
        }
    }

    fn backend(address: &str, node: &str, ready: bool) -> orch_assignment::Backend {
        orch_assignment::Backend::new(ip(address), node.into(), ready)
    }

    #[test]
    fn single_host_has_no_cluster_configuration() {
        let alone = Assignment { version: 7, networks: vec![network(None)], ..Assignment::default() };
        assert_eq!(
            lower(&alone, &Lowered::default(), &"a".into(), Some(ip("192.0.2.1")), None),
            DesiredCluster::default()
        );
    }

    #[test]
    fn containers_of_the_ingress_are_the_same_whatever_was_translated_before() {
        let peer = |(node, last): (&str, u8)| orch_assignment::MeshPeer {
            node: node.into(),
            underlay: [192, 0, 2, last].into(),
            number: last.into(),
            address: Ipv4Addr::new(10, 1, 0, last),
        };
        let mesh =
            MeshAssignment { peers: Arc::new([("a", 1), ("b", 2)].map(peer).into()), ..MeshAssignment::default() };
        let containers = [(2, "a", true), (3, "a", false), (3, "b", true), (4, "own", true), (5, "b", true)]
            .map(|(last, node, ready)| orch_assignment::Backend::new([10, 0, 0, last].into(), node.into(), ready));
        let some = |bits: usize| {
            SharedSet::from_iter((0..5).filter(|it| bits >> it & 1 == 1).map(|it| containers[it].clone()))
        };
        let whole = |bits| lower_containers(SharedSet::new(), &some(0), &some(bits), &mesh);
        assert_eq!(whole(0b11000), SharedSet::from_iter([([10, 0, 0, 5].into(), ip("192.0.2.2"))]));
        for (before, after) in (0..32).flat_map(|before| (0..32).map(move |after| (before, after))) {
            assert_eq!(lower_containers(whole(before), &some(before), &some(after), &mesh), whole(after));
        }
    }

    #[test]
    fn overlay_is_the_same_whatever_was_translated_before() {
        let assignment = |(number, lasts): (u16, &[u8])| {
            let endpoint = |last: &u8| orch_assignment::RemoteEndpoint {
                ip: [10, 1, 0, *last].into(),
                mac: String::new(),
                node: "b".into(),
            };
            let overlay = OverlayAssignment {
                underlay: Some(ip("192.0.2.1")),
                peers: vec![OverlayPeer { node: "b".into(), underlay: peer("b", number).underlay }].into(),
                endpoints: lasts.iter().map(endpoint).collect(),
                ..OverlayAssignment::default()
            };
            Arc::new(Assignment { networks: vec![network(Some(overlay))], ..Assignment::default() })
        };
        let mut former = Lowered::default();
        for step in [(2, &[3, 5][..]), (2, &[2, 3, 4, 5]), (2, &[4, 6]), (9, &[4, 6]), (9, &[])] {
            let assignment = assignment(step);
            let [desired, fresh] =
                [former, Lowered::default()].map(|it| lower(&assignment, &it, &"a".into(), None, None));
            assert_eq!((&desired, desired.overlays[0].remote.len()), (&fresh, step.1.len()));
            former = Lowered { assignment, desired };
        }
    }

    #[test]
    fn unready_backends_get_no_traffic_on_a_cluster_node() {
        let overlay = OverlayAssignment {
            vni: 70_001,
            udp_port: 14_789,
            underlay: Some(ip("192.0.2.1")),
            underlay_mtu: 1400,
            changes_mtu: true,
            peers: vec![OverlayPeer { node: "b".into(), underlay: ip("192.0.2.2") }].into(),
            endpoints: [orch_assignment::RemoteEndpoint {
                ip: ip("10.1.0.3"),
                mac: "02:42:0a:01:00:03".into(),
                node: "b".into(),
            }]
            .into_iter()
            .collect(),
        };
        let backends = vec![backend("10.1.0.2", "a", true), backend("10.1.0.3", "b", false)];
        let assignment = Assignment {
            version: 9,
            endpoints_version: 8,
            networks: vec![network(Some(overlay))],
            services: vec![Arc::new(ServiceAssignment {
                network: NetworkName("shop_default".into()),
                stack: "shop".into(),
                service: "web".into(),
                endpoint_mode: EndpointMode::Vip,
                vips: vec![ip("10.1.0.9"), ip("fd00::9")],
                backends: backends.clone(),
            })],
            mesh_ports: vec![Arc::new(MeshPortAssignment {
                is_internal: false,
                stack: "shop".into(),
                service: "web".into(),
                host_ip: None,
                published: 8080,
                target: 80,
                protocol: "tcp".into(),
                backends,
            })],
            mesh: Some(MeshAssignment {
                vni: 70_000,
                udp_port: 14_789,
                own: Some(peer("a", 1)),
                peers: vec![peer("b", 2), peer("c", 3)].into(),
            }),
            ..Assignment::default()
        };
        let moved = lower(&assignment, &Lowered::default(), &"a".into(), Some(ip("192.0.2.22")), None);
        assert_eq!(moved.underlay.map(|underlay| underlay.address), Some(ip("192.0.2.22")), "the host has moved");
        let lowered = lower(&assignment, &Lowered::default(), &"a".into(), None, None);
        assert_eq!(lowered.version, 8);
        assert_eq!(
            lowered.underlay,
            Some(Underlay { address: ip("192.0.2.1"), port: 14_789, own_checksums: false, translated: None })
        );
        assert_eq!(lowered.peers, [ip("192.0.2.2"), ip("192.0.2.3")]);
        assert_eq!(lowered.overlays[0].remote.iter().next().unwrap().node, ip("192.0.2.2"));
        assert_eq!(lowered.overlays[0].underlay_mtu, 1400);
        let weights: Vec<(String, u16)> =
            lowered.services[0].backends.iter().map(|b| (b.address.to_string(), b.weight)).collect();
        assert_eq!(weights, [("10.1.0.2".to_owned(), 1), ("10.1.0.3".to_owned(), 0)]);
        assert_eq!(lowered.services[1].backends, [], "backends without an IPv6 address are left out");
        let nodes: Vec<Option<IpAddr>> = lowered.mesh.unwrap().ports[0].backends.iter().map(|b| b.node).collect();
        assert_eq!(nodes, [None, Some(ip("192.0.2.2"))]);
    }
}
