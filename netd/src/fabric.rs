//! What a cluster adds to this host: tunnels to the other nodes, services, and the ports that every node publishes. It works on [`Host`];
//! the networks of this host are handed in by the caller, which also serialises changes.
//!
//! The desired state is stored. The state in the kernel is cached, and read again after a failure, at start and with every
//! [`crate::Netd::sync`].

pub mod cluster;
pub(crate) mod cluster_record;
pub(crate) mod container_change;
mod install;
mod legacy;
pub(crate) mod mesh;
pub mod probe;
mod remotes;
pub(crate) mod sandbox_flows;
pub(crate) mod service;
pub mod wireguard;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use self::cluster::{Clear, ClusterReport, DesiredCluster, Mesh, Overlay, RemoteEndpoint, Underlay};
use self::cluster_record::{ChangeFile, ClusterRecord};
use self::container_change::ContainerChange;
use self::mesh::MeshPorts;
use self::probe::UnderlayVerdict;
use self::service::Balancer;
use self::wireguard::Wireguard;
use crate::error::NetdError;
use crate::host::Host;
use crate::host::record::NodeNumbers;
use crate::host::state::Networks;
use crate::kernel::link::tunnel::Ours;
use crate::kernel::nft::Element;
use crate::kernel::nft::ruleset::{self, Set};
use crate::kernel::nft::table::Change;
use crate::kernel::offload::{INNER_CHECKSUMS, Offloads};
use crate::model::config::NetworkId;
use crate::model::tunnel::{self, Route, Tunnel, TunnelSetup, overhead};
use install::Installed;
use remotes::Remotes;

/// Tunnels, services and cluster-wide ports. Its locks are taken before the host's.
#[derive(Debug)]
pub(crate) struct Fabric {
    host: Arc<Host>,
    cluster: Mutex<ClusterState>,
    ports: Mutex<MeshPorts>,
    wireguard: Mutex<Wireguard>,
    pub(crate) services: Balancer,
}

/// The cluster as this node knows it.
#[derive(Debug, Default)]
struct ClusterState {
    desired: Arc<DesiredCluster>,
    numbers: NodeNumbers,
    /// The mesh that is being replaced. Its containers stay reachable until no rule sends packets to them.
    previous_mesh: Option<Mesh>,
    /// MTU of the interface with an address of this node, as last read.
    mtu: Option<(IpAddr, u32)>,
    /// What the kernel has; `None` when it must be read again.
    installed: Option<Installed>,
    /// The containers of `installed`, if there is that.
    remotes: Remotes,
    /// Leads from the record to `desired`.
    change_file: Option<ChangeFile>,
    /// All tunnels and ports of `desired` were applied without a failure. A port that is not reserved is none.
    is_applied: bool,
}

impl ClusterState {
    fn overlay(&self, network: &NetworkId) -> Option<&Overlay> {
        self.desired.overlays.iter().find(|overlay| overlay.network == *network)
    }
}

/// The elements of the nftables table that protect the tunnels.
fn tunnel_elements(desired: &DesiredCluster) -> Vec<(Set, Element)> {
    let Some(underlay) = desired.underlay else { return Vec::new() };
    let encryption = desired.encryption.as_ref();
    let clear = desired.peers.iter().copied().filter(|_| encryption.is_none_or(|it| it.clear != Clear::Dropped));
    let inner = encryption.into_iter().flat_map(|it| it.peers.keys().map(|peer| it.inner_of(*peer)));
    let peers = clear.chain(inner).map(|peer| {
        let set = if peer.is_ipv4() { Set::Peers4 } else { Set::Peers6 };
        (set, ruleset::address(peer))
    });
    let wireguard = encryption.map(|it| (Set::WireguardPorts, ruleset::port(it.port)));
    peers.chain([(Set::TunnelPorts, ruleset::port(underlay.port))]).chain(wireguard).collect()
}

/// The elements that keep this host's own packets from these containers of other nodes.
fn remote_elements<'r>(remotes: impl IntoIterator<Item = &'r RemoteEndpoint>) -> Vec<(Set, Element)> {
    let set = |address: IpAddr| if address.is_ipv4() { Set::Remote4 } else { Set::Remote6 };
    let addresses = remotes.into_iter().flat_map(RemoteEndpoint::addresses);
    addresses.map(|address| (set(address), ruleset::address(address))).collect()
}

fn all_remote_elements(desired: &DesiredCluster) -> Vec<(Set, Element)> {
    remote_elements(desired.overlays.iter().flat_map(|overlay| overlay.remote.iter()))
}

/// MTU inside tunnels over an interface with this address and MTU. It falls before the first packet is encrypted: the mesh's tunnel would lose
/// larger ones silently.
fn mtu_inside(desired: &DesiredCluster, underlay: IpAddr, mtu: u32) -> u32 {
    desired.encryption.as_ref().map_or(mtu, |it| it.link_mtu(underlay, mtu)).saturating_sub(overhead(underlay))
}

impl Fabric {
    pub(crate) fn new(host: Arc<Host>) -> Result<Fabric, NetdError> {
        let services = Balancer::start(Arc::clone(&host)).map_err(NetdError::system("start a thread"))?;
        let wireguard = Mutex::new(Wireguard::new(Arc::clone(&host)));
        Ok(Fabric { host, wireguard, cluster: Mutex::default(), ports: Mutex::default(), services })
    }

    fn cluster(&self) -> MutexGuard<'_, ClusterState> {
        self.cluster.lock()
    }

    pub(crate) fn wireguard(&self) -> MutexGuard<'_, Wireguard> {
        self.wireguard.lock()
    }

    /// The desired state that was last applied.
    pub(crate) fn desired(&self) -> Arc<DesiredCluster> {
        Arc::clone(&self.cluster().desired)
    }

    /// Whether this node belongs to no cluster.
    pub(crate) fn is_standalone(&self) -> bool {
        *self.cluster().desired == DesiredCluster::default()
    }

    /// Takes over what an earlier agent applied.
    pub(crate) fn adopt(&self, ClusterRecord { desired, numbers }: &ClusterRecord) {
        {
            let mut cluster = self.cluster();
            cluster.desired = Arc::new(desired.clone());
            cluster.numbers = mesh::assign_numbers(&desired.peers, numbers);
        }
        self.wireguard().adopt();
        self.ports.lock().adopt(&self.host, desired);
    }

    /// For a network that spans nodes, if the cluster has any underlay: the smallest underlay MTU of all its nodes (0 = unknown), and the
    /// underlay here.
    pub(crate) fn overlay_underlay(&self, network: &NetworkId) -> Option<(u32, Underlay)> {
        let cluster = self.cluster();
        cluster.overlay(network).map(|overlay| overlay.underlay_mtu).zip(cluster.desired.underlay)
    }

    /// MTU inside tunnels from the interface with this address and MTU. `limit`: the MTU of another node's interface; 0 = unknown.
    pub(crate) fn tunnel_mtu(&self, underlay: IpAddr, own: u32, limit: u32) -> u32 {
        mtu_inside(&self.desired(), underlay, if limit > 0 { own.min(limit) } else { own })
    }

    /// Applies tunnels and ports, and returns the previous desired state. [`Fabric::apply_services`] does the rest.
    pub(crate) fn apply_tunnels_and_ports(
        &self,
        desired: &DesiredCluster,
        networks: &Networks,
        report: &mut ClusterReport,
    ) -> Result<Arc<DesiredCluster>, NetdError> {
        let was_applied = std::mem::take(&mut self.cluster().is_applied);
        let before = self.desired();
        match ContainerChange::between(&before, desired).filter(|_| was_applied) {
            Some(change) => self.apply_change(&before, desired, &change, networks, report)?,
            None => self.apply_all(&before, desired, networks, report)?,
        }
        self.cluster().is_applied = report.is_applied();
        Ok(before)
    }

    /// The same as [`Fabric::apply_all`], at the cost of the changed containers and ports.
    fn apply_change(
        &self,
        before: &DesiredCluster,
        desired: &DesiredCluster,
        change: &ContainerChange,
        networks: &Networks,
        report: &mut ClusterReport,
    ) -> Result<(), NetdError> {
        self.save(desired, Some(change))?;
        let [closed, opened] = change.openings().map(|all| Vec::from_iter(all.iter().map(mesh::opening_element)));
        if desired.mesh.is_some() && !(closed.is_empty() && opened.is_empty()) {
            self.change_table(closed, opened, report);
        }

        // A container is in the table for as long as a tunnel leads to it.
        let [gone, arrived] = change.remotes(desired).map(remote_elements);
        if !arrived.is_empty() {
            self.change_table(Vec::new(), arrived, report);
        }

        let reserved = self.ports.lock().keys();
        let [before, after] = &change.mesh_parts(before, desired).unwrap_or_default();
        let ([old_routes, all_routes, new_routes], [old, new]) = {
            let (numbers, link) = (&self.cluster().numbers, self.host.names.mesh());
            let steps = [(before, None), (after, before.mesh.as_ref()), (after, None)];
            (
                steps.map(|(it, previous)| mesh::container_routes(it, previous, numbers, &link)),
                [before, after].map(|it| mesh::port_elements(it, numbers, |port| reserved.contains(port))),
            )
        };
        self.update_containers([&old_routes, &all_routes], networks, report);
        if !gone.is_empty() {
            self.change_table(gone, Vec::new(), report);
        }
        if self.cluster().previous_mesh.take().is_some() {
            self.replace_elements(&old, &new, report);
            self.update_containers([&all_routes, &new_routes], networks, report);
            self.host.flows.delete_forwarded(mesh::removed_forwards(before, after));
        }
        if !self.ports.lock().has_all(desired) {
            self.reserve_ports(desired, networks, report);
            let new = &self.ports.lock().keys() - &reserved;
            let elements = mesh::port_elements(desired, &self.cluster().numbers, |port| new.contains(port));
            self.replace_elements(&BTreeSet::new(), &elements, report);
        }
        Ok(())
    }

    /// Replaces some routes, and the entries of the changed containers. If the cached state does not allow that, it compares everything.
    fn update_containers(&self, [old, new]: [&BTreeSet<Route>; 2], networks: &Networks, report: &mut ClusterReport) {
        let mut cluster = self.cluster();
        if let Some(mut installed) = cluster.installed.take() {
            installed.cluster = Arc::clone(&cluster.desired);
            let (before, after) = cluster.remotes.advance(&installed.cluster.overlays);
            let [observed, desired] = [(before, old - new), (after, new - old)].map(|(overlays, routes)| {
                let setup = TunnelSetup { tunnels: installed.setup.tunnels.clone(), routes, ..TunnelSetup::default() };
                self.with_remotes(setup, &overlays, &installed.cluster)
            });
            let plan = tunnel::plan(&desired, &observed);
            if install::execute(&self.host, &plan, &mut installed.indices).is_empty() {
                report.done.extend(plan.iter().map(ToString::to_string));
                observed.routes.iter().for_each(|route| _ = installed.setup.routes.remove(route));
                installed.setup.routes.extend(desired.routes);
                cluster.installed = Some(installed);
                return;
            }
        }
        drop(cluster);
        self.update_tunnels(networks, true, report);
    }

    fn with_remotes(&self, setup: TunnelSetup, overlays: &[Overlay], cluster: &DesiredCluster) -> TunnelSetup {
        remotes::add(setup, overlays, cluster.encryption.as_ref(), |network| self.host.names.tunnel(network))
    }

    fn apply_all(
        &self,
        before: &DesiredCluster,
        desired: &DesiredCluster,
        networks: &Networks,
        report: &mut ClusterReport,
    ) -> Result<(), NetdError> {
        let old = self.elements().into_iter().collect();
        self.save(desired, None)?;
        // Inner addresses are confined to their interface before the filter admits them.
        report.failed.extend(self.wireguard().apply(desired, false).err());
        // The filter for tunnel packets exists before any tunnel does.
        self.change_table(Vec::new(), [tunnel_elements(desired), all_remote_elements(desired)].concat(), report);
        // Rules that send packets to a container are added after the route to it, and removed before that.
        self.update_tunnels(networks, false, report);
        // Unused ports are released first, as a port may have moved from one address to another. The table forwards it until it is changed.
        self.ports.lock().release_unused(desired);
        if before.mesh != desired.mesh || desired.mesh.is_some() && !self.ports.lock().has_all(desired) {
            self.reserve_ports(desired, networks, report);
        }
        self.replace_elements(&old, &self.elements().into_iter().collect(), report);
        if self.cluster().previous_mesh.take().is_some() {
            self.update_tunnels(networks, false, report);
        }
        if report.is_applied() {
            report.failed.extend(self.wireguard().remove_if_unused().err());
        }
        self.host.flows.delete_forwarded(mesh::removed_forwards(before, desired));
        Ok(())
    }

    fn reserve_ports(&self, desired: &DesiredCluster, networks: &Networks, report: &mut ClusterReport) {
        report.failed.extend(self.enable_forwarding(networks).err());
        self.ports.lock().reserve_missing(&self.host, desired, report);
    }

    /// Makes the host forward the families that these networks and the cluster's ports need. Returns the settings that were off.
    pub(crate) fn enable_forwarding(&self, networks: &Networks) -> Result<Vec<&'static str>, NetdError> {
        let routed = Vec::from_iter(networks.values().map(|it| &it.record.config).filter(|it| it.is_routed()));
        let has_mesh_ports = self.desired().mesh.as_ref().is_some_and(|mesh| !mesh.ports.is_empty());
        let ipv4 = has_mesh_ports || routed.iter().any(|network| network.subnet4.is_some());
        let ipv6 = routed.iter().any(|network| network.subnet6.is_some());
        self.host.enable_forwarding(ipv4, ipv6, &networks.values().map(|it| it.record.bridge.clone()).collect())
    }

    /// Writes the changes of the record into it, for an agent of 0.2.0.
    pub(crate) fn complete_record(&self) -> Result<(), NetdError> {
        let mut cluster = self.cluster();
        if cluster.desired.underlay.is_some() && ClusterRecord::has_changes(&self.host.run_dir) {
            cluster.change_file = None;
            let record = ClusterRecord { desired: (*cluster.desired).clone(), numbers: cluster.numbers.clone() };
            cluster.change_file = record.write(&self.host.run_dir)?;
        }
        Ok(())
    }

    /// Applies checksum settings and services.
    pub(crate) fn apply_services(&self, before: &DesiredCluster, desired: &DesiredCluster, report: &mut ClusterReport) {
        self.set_checksum_offload(before.underlay, report);
        self.services.apply(&desired.services, report);
    }

    /// Records the desired state before the kernel is changed, so that the next agent continues after a kill.
    fn save(&self, desired: &DesiredCluster, change: Option<&ContainerChange>) -> Result<(), NetdError> {
        let mut cluster = self.cluster();
        if *desired != *cluster.desired {
            let is_cluster = *desired != DesiredCluster::default();
            cluster.change_file =
                cluster.change_file.take().filter(|_| is_cluster).and_then(|file| file.append(change?));
            if cluster.change_file.is_none() {
                let numbers = mesh::assign_numbers(&desired.peers, &cluster.numbers);
                let record = ClusterRecord { desired: desired.clone(), numbers };
                if is_cluster {
                    cluster.change_file = record.write(&self.host.run_dir)?;
                }
                cluster.numbers = record.numbers;
            }
        }
        let before = std::mem::replace(&mut cluster.desired, Arc::new(desired.clone()));
        cluster.previous_mesh = before.mesh.as_ref().filter(|_| before.mesh != desired.mesh).cloned();
        Ok(())
    }

    /// All elements that the nftables table has for the cluster.
    pub(crate) fn elements(&self) -> Vec<(Set, Element)> {
        let reserved = self.ports.lock().keys();
        let cluster = self.cluster();
        let mut elements = tunnel_elements(&cluster.desired);
        elements.extend(all_remote_elements(&cluster.desired));
        elements.extend(mesh::elements(&cluster.desired, &cluster.numbers, &reserved, &self.host.names));
        elements
    }

    fn replace_elements(
        &self,
        old: &BTreeSet<(Set, Element)>,
        new: &BTreeSet<(Set, Element)>,
        report: &mut ClusterReport,
    ) {
        self.change_table(old.difference(new).cloned().collect(), new.difference(old).cloned().collect(), report);
    }

    fn change_table(&self, remove: Vec<(Set, Element)>, add: Vec<(Set, Element)>, report: &mut ClusterReport) {
        if let Err(error) = self.host.table().apply(Change { remove, add }) {
            report.failed.push(error.into());
        }
    }

    /// Connects a network that was just created or repaired to the other nodes.
    pub(crate) fn connect_network(&self, network: &NetworkId, networks: &Networks) -> Result<(), NetdError> {
        {
            let mut cluster = self.cluster();
            if cluster.overlay(network).is_none() {
                return Ok(());
            }
            cluster.installed = None;
        }
        let mut report = ClusterReport::default();
        self.update_tunnels(networks, true, &mut report);
        self.set_checksum_offload(None, &mut report);
        if report.failed.is_empty() { Ok(()) } else { Err(report.failed.swap_remove(0)) }
    }

    /// The tunnels of networks that are being removed. The caller deletes them.
    pub(crate) fn disconnect_networks<'a>(&self, networks: impl Iterator<Item = &'a NetworkId>) -> Vec<String> {
        let mut cluster = self.cluster();
        let overlays = networks.filter(|network| cluster.overlay(network).is_some());
        let tunnels: Vec<String> = overlays.map(|network| self.host.names.tunnel(network)).collect();
        if !tunnels.is_empty() {
            cluster.installed = None;
        }
        tunnels
    }

    /// The tunnels that must exist, without the entries of containers on overlay networks.
    fn desired_tunnels(&self, cluster: &mut ClusterState, networks: &Networks) -> Result<TunnelSetup, NetdError> {
        let mut setup = TunnelSetup::default();
        let desired = &Arc::clone(&cluster.desired);
        let Some(underlay) = desired.underlay else { return Ok(setup) };
        let names = &self.host.names;
        if desired.mesh.is_some() {
            let mtu = match cluster.mtu.filter(|(address, _)| *address == underlay.local()) {
                Some((_, mtu)) => mtu,
                None => self.host.mtu_at(underlay.local())?,
            };
            cluster.mtu = Some((underlay.local(), mtu));
            let mtu = mtu_inside(desired, underlay.address, mtu);
            mesh::add_tunnel(&mut setup, desired, cluster.previous_mesh.as_ref(), &cluster.numbers, names, mtu);
        }
        for overlay in &desired.overlays {
            let Some(network) = networks.get(&overlay.network) else { continue };
            let name = names.tunnel(&overlay.network);
            let bridge = &network.record.bridge;
            let tunnel = Tunnel {
                vni: overlay.vni,
                local: underlay.local(),
                port: underlay.port,
                mtu: network.record.mtu,
                bridge: Some(bridge.clone()),
                mac: None,
                up: true,
            };
            setup.tunnels.insert(name, tunnel);
        }
        if let Some(encryption) = &desired.encryption {
            encryption.divert(&mut setup);
        }
        Ok(setup)
    }

    /// All tunnels and entries in the kernel, and the indices of interfaces.
    fn observe_tunnels(&self, networks: &Networks) -> Result<(TunnelSetup, BTreeMap<String, u32>), NetdError> {
        let bridges: BTreeSet<String> = networks.values().map(|network| network.record.bridge.clone()).collect();
        let ours = Ours {
            tunnel_prefix: &self.host.names.tunnel_prefix(),
            bridges: &bridges,
            tables: mesh::route_tables(),
            preferences: mesh::rule_preferences(),
        };
        let observed = self.host.links().tunnel_setup(&ours);
        observed.map_err(NetdError::link("list tunnels and their entries"))
    }

    /// Makes the kernel's tunnels match the desired state. `read`: reads the kernel's state instead of using the cached one.
    pub(crate) fn update_tunnels(&self, networks: &Networks, read: bool, report: &mut ClusterReport) {
        let mut cluster = self.cluster();
        let mut cached = cluster.installed.take().filter(|_| !read);
        if read {
            cluster.mtu = None;
        }
        let desired = match self.desired_tunnels(&mut cluster, networks) {
            Ok(desired) => desired,
            Err(error) => return report.failed.push(error),
        };
        // A cached state may be wrong: then a second attempt reads the kernel's.
        let attempts = if cached.is_some() { 2 } else { 1 };
        let (mut failed, mesh_link) = (Vec::new(), self.host.names.mesh());
        let present = Arc::clone(&cluster.desired);
        let changed = cluster.remotes.advance(&present.overlays);
        for _ in 0..attempts {
            let configured = cached.as_ref().and_then(|cached| cached.indices.get(&mesh_link).copied());
            let has_same_tunnels =
                |it: &Installed| it.setup.tunnels == desired.tunnels && it.cluster.encryption == present.encryption;
            let changed = if cached.as_ref().is_some_and(has_same_tunnels) { Some(&changed) } else { None };
            let known = cached.take().map(|it| {
                let overlays = changed.map_or(&it.cluster.overlays, |(before, _)| before);
                (self.with_remotes(it.setup, overlays, &it.cluster), it.indices)
            });
            let (observed, mut indices) = match known.map_or_else(|| self.observe_tunnels(networks), Ok) {
                Ok(observed) => observed,
                Err(error) => return report.failed.push(error),
            };
            let overlays = changed.map_or(&present.overlays, |(_, after)| after);
            let plan = tunnel::plan(&self.with_remotes(desired.clone(), overlays, &present), &observed);
            failed = install::execute(&self.host, &plan, &mut indices);
            // An interface that is new or recreated has another index.
            if let Some(index) = indices.get(&mesh_link).filter(|index| configured != Some(**index)) {
                failed.extend(mesh::configure_link(&self.host, *index).err());
            }
            if failed.is_empty() {
                report.done.extend(plan.iter().map(ToString::to_string));
                cluster.installed = Some(Installed { setup: desired, cluster: present, indices });
                return;
            }
        }
        report.failed.append(&mut failed);
    }

    /// Configures for every tunnel whether the network card computes inner checksums, where that is not the default or was not before.
    fn set_checksum_offload(&self, before: Option<Underlay>, report: &mut ClusterReport) {
        let (own, tunnels) = {
            let cluster = self.cluster();
            let tunnels = cluster.installed.iter().flat_map(|installed| installed.setup.tunnels.keys().cloned());
            (cluster.desired.underlay.is_some_and(|underlay| underlay.own_checksums), tunnels.collect::<Vec<_>>())
        };
        if tunnels.is_empty() || !own && !before.is_some_and(|underlay| underlay.own_checksums) {
            return;
        }
        let set = || {
            let mut offloads = Offloads::open()?;
            tunnels.iter().try_for_each(|tunnel| offloads.set(tunnel, INNER_CHECKSUMS, !own))
        };
        let set =
            self.host.run(set).and_then(|set| set.map_err(NetdError::link("set the checksum offload of tunnels")));
        report.failed.extend(set.err());
    }

    /// Tests whether the underlay carries tunnels to a peer.
    pub(crate) fn probe_underlay(&self, peer: IpAddr, open_port: u16) -> Result<UnderlayVerdict, NetdError> {
        let (underlay, number) = {
            let cluster = self.cluster();
            let underlay = cluster.desired.mesh.as_ref().and(cluster.desired.underlay);
            (underlay, cluster.numbers.get(&peer).copied())
        };
        let (Some(underlay), Some(number)) = (underlay, number) else {
            let why = "there is no tunnel to it: it is not a peer, or the mesh is not up";
            return Err(NetdError::invalid(format_args!("node {peer}"), why));
        };
        let encrypted = self.desired().encryption.as_ref().filter(|it| it.clear != Clear::Sent).map(|it| it.port);
        // The tunnel follows a raised MTU only with the next sweep.
        let installed = self.cluster().mtu.map_or(0, |(_, mtu)| mtu);
        let mtu = self.tunnel_mtu(underlay.address, self.host.mtu_at(underlay.address)?, installed);
        let verdict = probe::run(&self.host, peer, open_port, underlay, number, mtu)?;
        Ok(match (verdict, encrypted) {
            (UnderlayVerdict::Filtered { port: inner }, Some(port)) => {
                UnderlayVerdict::FilteredEncrypted { port, inner }
            }
            _ => verdict,
        })
    }
}
