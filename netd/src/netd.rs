//! The entry point: one [`Netd`] for one instance in one network namespace.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::egress::Guard;
use crate::error::{NetdError, NetdErrors};
use crate::fabric::cluster::{ClusterReport, DesiredCluster};
use crate::fabric::probe::UnderlayVerdict;
use crate::fabric::wireguard::EncryptionStatus;
use crate::host::watch::{Changes, Watch};
use crate::host::{Host, Outside};
use crate::kernel::namespace::Namespace;
use crate::kernel::port::{self, UsedPort};
use crate::model::address::Prefix;
use crate::model::config::{
    DesiredNetworking, DnsRules, Endpoint, EndpointConfig, NetdConfig, NetworkConfig, NetworkId, OnBound, PortRequest,
    PublishedPort, Sandbox, SandboxConfig, SandboxId,
};
use crate::paths::{PathReport, ProbeTargets, Prober, Round};
use crate::ports::rootless::client::RelayClient;
use crate::ports::rootless::{self, RelayConfig};
use crate::sandboxes::Sandboxes;
use crate::sandboxes::repair::Repairer;
use crate::sandboxes::sync::SyncReport;

/// How long [`Netd::teardown`] waits for the interfaces of removed sandboxes.
const TEARDOWN_SETTLE_TIMEOUT: Duration = Duration::from_secs(5);

/// The networks of one host. All methods are thread-safe and block for as long as the kernel takes, a few milliseconds at most: call them
/// from async code through `spawn_blocking`.
///
/// Dropping it changes nothing in the kernel: traffic continues, and the next [`Netd::open`] takes over.
#[derive(Debug)]
pub struct Netd {
    /// Dropped first, as its thread uses the sandboxes.
    _watch: Watch,
    /// The same.
    repairer: Mutex<Option<Repairer>>,
    prober: Mutex<Prober>,
    sandboxes: Arc<Sandboxes>,
}

impl Drop for Netd {
    fn drop(&mut self) {
        if let Some(outside) = &self.sandboxes.host.outside {
            outside.relay.leave();
        }
    }
}

impl Netd {
    /// Opens the instance in the calling thread's network namespace, which becomes its host, and takes over the networks, sandboxes and
    /// ports of an earlier netd without interrupting traffic.
    ///
    /// # Errors
    /// Without `CAP_NET_ADMIN` and `CAP_SYS_ADMIN`; when the run directory is not writable; when a running process owns the instance's
    /// nftables table.
    pub fn open(config: NetdConfig) -> Result<Netd, NetdError> {
        Netd::open_with(&config, true, None)
    }

    /// Like [`Netd::open`], but other programs can change the nftables table, as on kernels before 6.9. It is rewritten when they do.
    pub fn open_unowned(config: NetdConfig) -> Result<Netd, NetdError> {
        Netd::open_with(&config, false, None)
    }

    /// Like [`Netd::open`] for root of a user namespace that does not own the host's network: see [`crate::ports::rootless`].
    pub fn open_rootless(config: NetdConfig, relay: RelayConfig) -> Result<Netd, NetdError> {
        if !rootless::network_exists(&relay.folder) {
            // The records describe a namespace that has ended. There are none at the first start.
            let _ = std::fs::remove_dir_all(&config.run_dir);
        }
        let private = rootless::open_network(&relay.folder)?;
        let outside = Outside {
            namespace: Namespace::current().map_err(NetdError::system("open the host's network namespace"))?,
            relay: RelayClient::open(relay).map_err(NetdError::system("start the relay"))?,
        };
        Netd::open_with(&config, true, Some((private, outside)))
    }

    fn open_with(config: &NetdConfig, own: bool, rootless: Option<(Namespace, Outside)>) -> Result<Netd, NetdError> {
        crate::sandboxes::check::instance(&config.instance)?;
        let open = |outside| {
            let (host, notifications) = Host::open(config, own, outside)?;
            Ok::<_, NetdError>((Arc::new(Sandboxes::new(host)?), notifications))
        };
        let (sandboxes, notifications) = match rootless {
            None => open(None)?,
            Some((private, outside)) => private
                .run(|| open(Some(outside)))
                .map_err(NetdError::system("enter the private network namespace"))??,
        };
        sandboxes.adopt()?;
        if let Some(outside) = &sandboxes.host.outside {
            outside.relay.withdraw_unknown().map_err(NetdError::system("reach the relay of published ports"))?;
        }
        let host = &sandboxes.host;
        let own_port = host.table().socket().port();
        let tables = vec![host.names.table(), host.names.wireguard_table(), host.names.egress_table()];
        let watched = Arc::clone(&sandboxes);
        let changed = move |changes: Changes| {
            if changes.own_table {
                // First those that restrict: the main table lets containers out.
                watched.guards.restore();
                watched.fabric.wireguard().restore_table();
                watched.host.restore_table();
            }
            if changes.other_tables {
                watched.refresh_foreign();
            }
        };
        let watch = Watch::start(Arc::clone(&host.notifications), notifications, own_port, tables, changed)?;
        Ok(Netd { _watch: watch, repairer: Mutex::default(), prober: Mutex::new(Prober::new()), sandboxes })
    }

    /// Creates a network, or repairs an existing one. Idempotent.
    ///
    /// # Errors
    /// When the gateway is not in the subnet, the subnet overlaps another network's, or the network is in use with other settings.
    pub fn ensure_network(&self, config: &NetworkConfig) -> Result<(), NetdError> {
        let needs_root = match config.lan {
            Some(_) => Some("macvlan and ipvlan need root"),
            None => (!config.masquerade && !config.internal).then_some("a network without masquerading needs root"),
        };
        if let Some(why) = needs_root.filter(|_| self.sandboxes.host.outside.is_some()) {
            return Err(NetdError::invalid(format_args!("network {}", config.id), why));
        }
        if config.subnet6.is_some()
            && let Some(why) = self.sandboxes.host.why_bridges_forward_alone()
        {
            let why = format_args!("IPv6 is not possible here, because {why}; remove `enable_ipv6`");
            return Err(NetdError::invalid(format_args!("network {}", config.id), why));
        }
        self.sandboxes.ensure_network(config)
    }

    /// Removes networks. Unknown ones are ignored. One that still has endpoints stays, and is among the errors.
    pub fn remove_networks(&self, ids: &[NetworkId]) -> Result<(), NetdErrors> {
        self.sandboxes.remove_networks(ids)
    }

    /// Creates a sandbox with all its endpoints and ports, ready for traffic. After a failure nothing of it is left.
    pub fn create_sandbox(&self, config: &SandboxConfig) -> Result<Sandbox, NetdError> {
        self.sandboxes.create_sandbox(config, &|_| {}).map(|(sandbox, _)| sandbox)
    }

    /// The same, and calls `bound` with the file of the namespace as soon as that exists.
    pub fn create_sandbox_with(
        &self,
        config: &SandboxConfig,
        bound: OnBound<'_>,
    ) -> Result<(Sandbox, DnsRules), NetdError> {
        self.sandboxes.create_sandbox(config, bound)
    }

    /// Creates the namespace of a later sandbox, if one is due and there is a network. Returns whether it did. Call it when nothing waits.
    pub fn prepare_sandbox(&self) -> bool {
        self.has_networks() && self.sandboxes.spares.add_one(&self.sandboxes.host.namespace)
    }

    /// Drops prepared namespaces that no sandbox has needed. One stays while there is a network.
    pub fn expire_prepared_sandboxes(&self) {
        self.sandboxes.spares.expire(self.has_networks().into());
    }

    fn has_networks(&self) -> bool {
        !self.sandboxes.state().networks.is_empty()
    }

    /// Adds an endpoint to an existing sandbox.
    pub fn connect(&self, id: &SandboxId, endpoint: &EndpointConfig) -> Result<Endpoint, NetdError> {
        self.sandboxes.connect(id, endpoint)
    }

    /// Removes an endpoint from an existing sandbox. A missing one is ignored.
    pub fn disconnect(&self, id: &SandboxId, network: &NetworkId) -> Result<(), NetdError> {
        self.sandboxes.disconnect(id, network)
    }

    /// Publishes further ports of an existing sandbox.
    pub fn publish(&self, id: &SandboxId, ports: &[PortRequest]) -> Result<Vec<PublishedPort>, NetdError> {
        self.sandboxes.publish(id, ports)
    }

    /// Stops publishing ports of an existing sandbox. Unknown ports are ignored.
    pub fn unpublish(&self, id: &SandboxId, ports: &[PublishedPort]) -> Result<(), NetdError> {
        self.sandboxes.unpublish(id, ports)
    }

    /// Removes sandboxes. When this returns, their ports, addresses and files are free and no packet reaches them; the kernel deletes their
    /// interfaces within some 50 ms ([`Netd::settle`] waits for that). Unknown ones are ignored.
    pub fn remove_sandboxes(&self, ids: &[SandboxId]) -> Result<(), NetdErrors> {
        self.sandboxes.remove_sandboxes(ids)
    }

    /// Waits until the kernel has deleted all interfaces of removed sandboxes; false after `timeout`.
    pub fn settle(&self, timeout: Duration) -> Result<bool, NetdError> {
        self.sandboxes.settle(timeout)
    }

    /// Deletes the interfaces of removed sandboxes that still exist because something keeps their namespaces alive. It checks once and does not
    /// wait, so that it can run while other sandboxes start.
    ///
    /// # Errors
    /// When interfaces cannot be listed. Interfaces that cannot be deleted are tried again with the next call.
    pub fn delete_lingering_links(&self) -> Result<(), NetdError> {
        let links = self.sandboxes.lingering_links()?;
        if !links.is_empty() {
            self.sandboxes.delete_lingering_links(&links);
        }
        Ok(())
    }

    /// Deletes those of these interfaces whose sandbox is removed. [`Self::delete_lingering_links`] makes up for a failure.
    pub fn delete_removed_links(&self, mut links: Vec<String>) {
        links.retain(|name| self.sandboxes.state().removed_links.contains(name));
        let _ = self.sandboxes.host.delete_links(&links);
    }

    /// All networks.
    pub fn networks(&self) -> Vec<NetworkConfig> {
        self.sandboxes.state().networks.values().map(|network| network.record.config.clone()).collect()
    }

    /// The host's interfaces that can be the parent of a LAN.
    ///
    /// # Errors
    /// When the kernel does not list them.
    pub fn parents(&self) -> Result<Vec<String>, NetdError> {
        self.sandboxes.parents()
    }

    /// Name of a network's bridge.
    pub fn bridge(&self, id: &NetworkId) -> Option<String> {
        self.sandboxes.state().networks.get(id).map(|network| network.record.bridge.clone())
    }

    /// All sandboxes.
    pub fn sandboxes(&self) -> Vec<Sandbox> {
        let state = self.sandboxes.state();
        state.sandboxes.values().map(|sandbox| self.sandboxes.describe(&sandbox.record)).collect()
    }

    /// One sandbox.
    pub fn sandbox(&self, id: &SandboxId) -> Option<Sandbox> {
        self.sandboxes.state().sandboxes.get(id).map(|sandbox| self.sandboxes.describe(&sandbox.record))
    }

    /// Reconciles the kernel with the desired state: removes everything else (also what a killed agent left incomplete), repairs what was
    /// deleted, adds and removes endpoints and ports of existing sandboxes. It creates no sandbox: a container whose namespace is missing
    /// must be restarted ([`SyncReport::missing`]).
    pub fn sync(&self, desired: &DesiredNetworking) -> Result<SyncReport, NetdError> {
        self.sandboxes.sync(desired)
    }

    /// Applies the cluster's desired state for this node: tunnels with the containers behind them, services, ports of every node. When this
    /// returns without failures, the version can be acknowledged: removed backends get no new connections from here. Idempotent; after a
    /// failure or a kill, the next call continues.
    ///
    /// Call it before the networks of the cluster are created, so that they get the right MTU.
    ///
    /// # Errors
    /// When the desired state is invalid or cannot be recorded; then nothing has changed. Refusals of the kernel are in the report, and
    /// everything else is applied nevertheless.
    pub fn apply_cluster(&self, desired: &DesiredCluster) -> Result<ClusterReport, NetdError> {
        self.sandboxes.apply_cluster(desired)
    }

    /// Whether this node belongs to a cluster.
    pub fn is_clustered(&self) -> bool {
        !self.sandboxes.fabric.is_standalone()
    }

    /// MTU of the interface that has this address, which a node reports to its cluster.
    ///
    /// # Errors
    /// When no interface has the address.
    pub fn underlay_mtu(&self, address: IpAddr) -> Result<u32, NetdError> {
        self.sandboxes.host.mtu_at(address)
    }

    /// Tests whether the network under the tunnels carries them to a peer, with packets as large as the interface here allows. Call it when a
    /// node joins, once the mesh is up on both. It tests one direction: the other node tests its own. It takes a few seconds if there is
    /// a problem or a firewall. `open_port` is a TCP port that the peer's firewall should let pass; if none does, wrong checksums go unnoticed.
    ///
    /// # Errors
    /// When there is no tunnel to the peer from here.
    pub fn probe_underlay(&self, peer: IpAddr, open_port: u16) -> Result<UnderlayVerdict, NetdError> {
        self.sandboxes.fabric.probe_underlay(peer, open_port)
    }

    /// Runs one round of probes: see [`crate::paths`]. Call it every [`crate::paths::ROUND_INTERVAL`]. It takes seconds if probes fail.
    /// An ordinary user's networks are in a namespace that no other program changes, and are not probed.
    ///
    /// # Errors
    /// When the kernel lacks a part of nftables that probes need.
    pub fn probe_paths(&self, targets: &ProbeTargets, round: Round) -> Result<PathReport, NetdError> {
        let host = &self.sandboxes.host;
        if host.outside.is_some() {
            return Ok(PathReport::default());
        }
        host.run(|| self.prober.lock().run(&self.sandboxes, targets, round))?
    }

    /// The published TCP ports that clients outside reach, although the host's firewall refuses them to programs of the host. Published
    /// ports are forwarded, so they pass no rule for input.
    ///
    /// # Errors
    /// When the rules or the addresses of the host cannot be read.
    pub fn ports_past_firewall(&self) -> Result<std::collections::BTreeSet<u16>, NetdError> {
        let host = &self.sandboxes.host;
        if host.outside.is_some() {
            return Ok(Default::default());
        }
        host.run(|| self.prober.lock().ports_past_firewall(&self.sandboxes))?
    }

    /// From now on, restores forwarding, settings, routes, routing rules and tunnels as soon as another program undoes them. For damaged
    /// bridges and endpoints it calls `request_sync`, after which the caller runs [`Netd::sync`].
    ///
    /// # Errors
    /// When the kernel's events cannot be received.
    pub fn repair_on_events(&self, request_sync: impl Fn() + Send + 'static) -> Result<(), NetdError> {
        if self.sandboxes.host.outside.is_none() {
            *self.repairer.lock() = Some(Repairer::start(Arc::clone(&self.sandboxes), request_sync)?);
        }
        Ok(())
    }

    /// The state of the encryption; `None` if the cluster has none. It repairs the WireGuard interface, starts missing handshakes and sends
    /// the packets of a test, so call it about every second.
    pub fn check_encryption(&self) -> Option<EncryptionStatus> {
        self.sandboxes.fabric.wireguard().check()
    }

    /// The guard of a sandbox that has a list of destinations.
    pub fn guard(&self, id: &SandboxId) -> Option<Arc<Guard>> {
        self.sandboxes.guards.get(id)
    }

    /// Whether this is the state that [`Netd::apply_cluster`] last got.
    pub fn is_wanted(&self, desired: &DesiredCluster) -> bool {
        *self.sandboxes.fabric.desired() == *desired
    }

    /// The state that [`Netd::apply_cluster`] last got, also in an earlier netd.
    pub fn cluster(&self) -> Arc<DesiredCluster> {
        self.sandboxes.fabric.desired()
    }

    /// Prefixes that the host routes or has addresses in, outside our own bridges. Address pools must avoid them.
    pub fn host_routes(&self) -> Result<Vec<Prefix>, NetdError> {
        self.sandboxes.host_routes()
    }

    /// Ports on which the host receives, our own reservations included.
    pub fn used_ports(&self) -> Result<Vec<UsedPort>, NetdError> {
        let host = &self.sandboxes.host;
        let namespace = host.outside.as_ref().map_or(&*host.namespace, |outside| &outside.namespace);
        namespace.run(port::used).map_err(NetdError::system("enter the host's network namespace"))
    }

    /// Whether the kernel keeps other programs from changing our nftables table (6.9 and later).
    pub fn table_is_owned(&self) -> bool {
        self.sandboxes.host.table().is_owned()
    }

    /// The namespace that this netd manages.
    pub fn host(&self) -> Arc<Namespace> {
        Arc::clone(&self.sandboxes.host.namespace)
    }

    /// Names the TCP ports on which the ingress listens, and closes them to internal networks. Idempotent.
    ///
    /// # Errors
    /// When the record or the nftables table cannot be written.
    pub fn set_proxy_ports(&self, ports: &std::collections::BTreeSet<u16>) -> Result<(), NetdError> {
        self.sandboxes.set_proxy_ports(ports)
    }

    /// Removes everything of this instance: sandboxes, networks, table, files.
    pub fn teardown(&self) -> Result<(), NetdErrors> {
        let (sandboxes, networks): (Vec<_>, Vec<_>) = {
            let state = self.sandboxes.state();
            (state.sandboxes.keys().cloned().collect(), state.networks.keys().cloned().collect())
        };
        let mut errors = NetdErrors::default();
        match self.apply_cluster(&DesiredCluster::default()) {
            Ok(report) => errors.0.extend(report.failed),
            Err(error) => errors.0.push(error),
        }
        if let Err(more) = self.remove_sandboxes(&sandboxes) {
            errors.0.extend(more.0);
        }
        errors.record(self.settle(TEARDOWN_SETTLE_TIMEOUT));
        if let Err(more) = self.remove_networks(&networks) {
            errors.0.extend(more.0);
        }
        errors.record(self.set_proxy_ports(&[].into()));
        // Removes leftovers without a record.
        errors.record(self.sync(&DesiredNetworking::default()));
        errors.record(self.settle(TEARDOWN_SETTLE_TIMEOUT));
        errors.into_result()
    }
}
