//! The owner of this host's networks and sandboxes. It works on [`Fabric`] and [`Host`], never the other way round, and its locks are
//! taken before theirs.

pub(crate) mod check;
pub(crate) mod lan;
pub(crate) mod mtu;
pub(crate) mod network;
pub(crate) mod proxy_ports;
pub(crate) mod publish;
pub(crate) mod repair;
pub(crate) mod sandbox;
pub(crate) mod spare;
pub mod sync;
pub(crate) mod vacated;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

use self::spare::Spares;
use crate::egress::Guards;
use crate::error::{NetdError, NetdErrors};
use crate::fabric::Fabric;
use crate::fabric::cluster::{ClusterReport, DesiredCluster};
use crate::fabric::cluster_record::ClusterRecord;
use crate::host::record::SandboxRecord;
use crate::host::state::{Networks, SandboxState, State, Vacated};
use crate::host::{Host, Outside};
use crate::kernel::link::LinkSocket;
use crate::model::address::Prefix;
use crate::model::config::{Sandbox, SandboxId};
use crate::model::name::{BRIDGE_PREFIX, TUNNEL_PREFIX};

/// How often to check whether the kernel has removed an interface.
const LINK_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// After this long, an interface that should have gone with its namespace is deleted explicitly: something keeps the namespace alive. The
/// kernel's own cleanup takes 50 ms for one and 90 ms for four hundred.
const LINK_CLEANUP_TIMEOUT: Duration = Duration::from_millis(400);

/// Networks and sandboxes.
#[derive(Debug)]
pub(crate) struct Sandboxes {
    pub(crate) host: Arc<Host>,
    pub(crate) fabric: Fabric,
    pub(crate) guards: Guards,
    pub(crate) spares: Spares,
    state: Mutex<State>,
    /// Serialises changes of networks and of the cluster. It is locked before `state`.
    network_changes: Mutex<()>,
    /// It is locked after `network_changes` and before `state`.
    pub(crate) vacated: Mutex<Vacated>,
}

/// Marks a sandbox as being changed for as long as this value lives.
pub(crate) struct Claim<'a> {
    sandboxes: &'a Sandboxes,
    id: SandboxId,
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.sandboxes.state().busy.remove(&self.id);
    }
}

impl Sandboxes {
    pub(crate) fn new(host: Host) -> Result<Sandboxes, NetdError> {
        let host = Arc::new(host);
        let fabric = Fabric::new(Arc::clone(&host))?;
        Ok(Sandboxes {
            guards: Guards::new(Arc::clone(&host)),
            host,
            fabric,
            spares: Spares::default(),
            state: Mutex::default(),
            network_changes: Mutex::default(),
            vacated: Mutex::default(),
        })
    }

    /// While it is locked, only file system calls are made.
    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Serialises changes of networks and of the cluster.
    pub(crate) fn lock_networks(&self) -> MutexGuard<'_, ()> {
        self.network_changes.lock()
    }

    /// Claims a sandbox for a change. `new`: it must not exist yet; otherwise it must.
    pub(crate) fn claim(&self, id: &SandboxId, new: bool) -> Result<Claim<'_>, NetdError> {
        let mut state = self.state();
        if state.busy.contains(id) || new && state.sandboxes.contains_key(id) {
            return Err(NetdError::Exists(id.clone()));
        }
        if !new && !state.sandboxes.contains_key(id) {
            return Err(NetdError::UnknownSandbox(id.clone()));
        }
        state.busy.insert(id.clone());
        Ok(Claim { sandboxes: self, id: id.clone() })
    }

    /// All networks.
    pub(crate) fn networks(&self) -> Networks {
        self.state().networks.clone()
    }

    /// A sandbox and all networks.
    pub(crate) fn sandbox_and_networks(&self, id: &SandboxId) -> Result<(SandboxRecord, Networks), NetdError> {
        let state = self.state();
        let sandbox = state.sandboxes.get(id).ok_or_else(|| NetdError::UnknownSandbox(id.clone()))?;
        Ok((sandbox.record.clone(), state.networks.clone()))
    }

    pub(crate) fn change_sandbox(&self, id: &SandboxId, change: impl FnOnce(&mut SandboxState)) {
        if let Some(sandbox) = self.state().sandboxes.get_mut(id) {
            change(sandbox);
        }
    }

    /// Adapts other firewalls to the networks that exist.
    pub(crate) fn refresh_foreign(&self) {
        let mut patterns: BTreeSet<String> = {
            let state = self.state();
            let bridged = state.networks.values().filter(|network| network.record.config.lan.is_none());
            let bridges = bridged.map(|network| &network.record.bridge);
            let pattern = |bridge: &String| {
                if bridge.starts_with(BRIDGE_PREFIX) { format!("{BRIDGE_PREFIX}+") } else { bridge.clone() }
            };
            bridges.map(pattern).collect()
        };
        // Packets that enter or leave through the mesh's tunnel are forwarded too.
        patterns.extend(self.fabric.desired().mesh.is_some().then(|| format!("{TUNNEL_PREFIX}+")));
        self.host.refresh_foreign(&patterns);
    }

    /// Cleans up the host when no network, sandbox or cluster is left. The caller holds the lock of [`Sandboxes::lock_networks`]; no
    /// sandbox can be created while the state is locked.
    pub(crate) fn clean_up_if_unused(&self, errors: &mut NetdErrors) {
        self.refresh_foreign();
        let standalone = self.fabric.is_standalone();
        let links = self.host.links_for_forwarding();
        let state = self.state();
        if standalone && state.networks.is_empty() && state.sandboxes.is_empty() && state.busy.is_empty() {
            self.host.clean_up(links, errors);
        }
    }

    /// A sandbox as callers see it.
    pub(crate) fn describe(&self, record: &SandboxRecord) -> Sandbox {
        Sandbox {
            netns: self.host.run_dir.namespace(&record.config.id.0),
            config: record.config.clone(),
            endpoints: record.endpoints.clone(),
            ports: record.ports.clone(),
        }
    }

    pub(crate) fn apply_cluster(&self, desired: &DesiredCluster) -> Result<ClusterReport, NetdError> {
        let _serialised = self.lock_networks();
        crate::sandboxes::check::cluster(desired)?;
        let mut report = ClusterReport { version: desired.version, ..ClusterReport::default() };
        let before = self.fabric.apply_tunnels_and_ports(desired, &self.networks(), &mut report)?;
        report.refused = std::mem::take(&mut report.refused).into_iter().map(|error| self.name_owner(error)).collect();
        if *desired != DesiredCluster::default() {
            self.end_refusals();
        }
        if before.mesh.is_some() != desired.mesh.is_some() {
            self.refresh_foreign();
        }
        let [former_mtus, mtus] =
            [&*before, desired].map(|it| it.overlays.iter().map(|it| (it.underlay_mtu, it.changes_mtu)));
        if before.encryption != desired.encryption || !former_mtus.eq(mtus) {
            self.fit_networks(&mut report);
        }
        self.fabric.apply_services(&before, desired, &mut report);
        if *desired == DesiredCluster::default() && report.is_applied() {
            ClusterRecord::remove(&self.host.run_dir)?;
            let mut errors = NetdErrors::default();
            self.clean_up_if_unused(&mut errors);
            report.failed.append(&mut errors.0);
        }
        Ok(report)
    }

    /// Waits until the interfaces of removed sandboxes are gone; false after `timeout`.
    pub(crate) fn settle(&self, timeout: Duration) -> Result<bool, NetdError> {
        let start = Instant::now();
        let mut deleted = false;
        loop {
            let links = self.lingering_links()?;
            if links.is_empty() {
                return Ok(true);
            }
            if start.elapsed() >= timeout {
                return Ok(false);
            }
            if !deleted && start.elapsed() >= LINK_CLEANUP_TIMEOUT {
                deleted = true;
                self.delete_lingering_links(&links);
            }
            std::thread::sleep(LINK_POLL_INTERVAL);
        }
    }

    /// Interfaces of removed sandboxes that still exist.
    pub(crate) fn lingering_links(&self) -> Result<Vec<String>, NetdError> {
        let removed: Vec<String> = self.state().removed_links.iter().cloned().collect();
        if removed.is_empty() {
            return Ok(removed);
        }
        let present: BTreeSet<String> = self.host.list_links()?.into_iter().map(|link| link.name).collect();
        let (left, gone): (Vec<String>, Vec<String>) = removed.into_iter().partition(|name| present.contains(name));
        let mut state = self.state();
        for name in gone {
            state.removed_links.remove(&name);
        }
        Ok(left)
    }

    pub(crate) fn delete_lingering_links(&self, links: &[String]) {
        // Not a warning: a busy kernel takes this long, and so does a program that looks into a namespace from outside.
        tracing::debug!(links = links.len(), "deleting links of removed sandboxes whose namespaces still exist");
        let _ = self.host.delete_links(links);
    }

    /// Prefixes that the host routes or has addresses in, outside our own interfaces.
    pub(crate) fn host_routes(&self) -> Result<Vec<Prefix>, NetdError> {
        let bridges: BTreeSet<String> =
            self.state().networks.values().map(|network| network.record.bridge.clone()).collect();
        let is_own = |name: &str| self.host.names.is_own_link(name) || bridges.contains(name);
        let opened = |outside: &Outside| outside.namespace.run(LinkSocket::open)?.map(Mutex::new);
        let outside = self.host.outside.as_ref().map(opened).transpose();
        let outside = outside.map_err(NetdError::system("open an rtnetlink socket"))?;
        let mut links = outside.as_ref().map_or_else(|| self.host.links(), Mutex::lock);
        let own: BTreeSet<u32> = links
            .links()
            .map_err(NetdError::link("list links"))?
            .into_iter()
            .filter(|link| is_own(&link.name))
            .map(|link| link.index)
            .collect();
        let routes = links.routes().map_err(NetdError::link("list routes"))?;
        let addresses = links.addresses().map_err(NetdError::link("list addresses"))?;
        drop(links);
        let mut used = BTreeSet::new();
        for route in routes.into_iter().filter(|route| route.link.is_none_or(|index| !own.contains(&index))) {
            // Two /1 routes are how VPNs replace the default route: no address pool could avoid them.
            used.extend(route.destination.filter(|prefix| prefix.length > 1));
            used.extend(route.gateway.map(|address| Prefix::new(address, 32)));
        }
        for (_, prefix) in addresses.into_iter().filter(|(index, _)| !own.contains(index)) {
            used.insert(prefix.network());
            // Those of IPv6 change by themselves, and are too sparse to be hit.
            used.extend(prefix.address.is_ipv4().then(|| Prefix::new(prefix.address, 32)));
        }
        Ok(used.into_iter().collect())
    }
}
