//! Reconciliation: observe, plan, execute. It also takes over what an earlier netd left behind.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use nix::sys::statfs::{FsType, statfs};

use crate::error::{NetdError, NetdErrors};
use crate::fabric::cluster::ClusterReport;
use crate::fabric::cluster_record::ClusterRecord;
use crate::host::record::{self, NetworkRecord, SandboxRecord};
use crate::host::state::{NetworkState, SandboxState};
use crate::kernel::link::{LinkBatch, ObservedLink};
use crate::kernel::netlink::MODULE_LOAD_TIMEOUT;
use crate::kernel::nft::ruleset::Set;
use crate::kernel::nft::table::{Change, TableError};
use crate::kernel::nft::{self, Element, Family};
use crate::model::config::{
    DesiredNetworking, EndpointConfig, NetworkConfig, NetworkId, PortRequest, PublishedPort, SandboxConfig, SandboxId,
};
use crate::sandboxes::Sandboxes;
use crate::sandboxes::publish::{self, all_elements};

/// `NSFS_MAGIC`: the file system type of a bound namespace file.
const NSFS: FsType = FsType(0x6e73_6673);

/// How long to wait for the table's owner to exit: an agent that was just killed, or a child between fork and exec that shares its socket
/// for a moment.
const TABLE_OWNER_TIMEOUT: Duration = Duration::from_secs(1);
/// How often to try again meanwhile.
const TABLE_OWNER_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// One change towards the desired state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NetOp {
    /// The sandbox is not in the desired state.
    RemoveSandbox(SandboxId),
    /// The network is not in the desired state.
    RemoveNetwork(NetworkId),
    /// An interface with one of our names that belongs to no network or sandbox.
    DeleteLink(String),
    /// A bound namespace that belongs to no sandbox.
    DeleteNamespace(String),
    /// The network does not exist.
    CreateNetwork(NetworkId),
    /// The bridge was deleted or taken down, or lacks its address.
    RepairNetwork(NetworkId),
    /// The table is missing.
    WriteTable,
    /// An endpoint that is not in the desired state of its sandbox.
    Disconnect(SandboxId, NetworkId),
    /// An endpoint that its sandbox lacks.
    Connect(SandboxId, NetworkId),
    /// The host's end of an endpoint is missing.
    RepairEndpoint(SandboxId, NetworkId),
    /// The host's end of an endpoint is not on its bridge.
    ReattachEndpoint(SandboxId, NetworkId),
    /// A port that is not in the desired state of its sandbox.
    Unpublish(SandboxId, PublishedPort),
    /// A port that its sandbox lacks.
    Publish(SandboxId, PortRequest),
}

impl fmt::Display for NetOp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NetOp::RemoveSandbox(id) => write!(f, "remove sandbox {id}: not wanted"),
            NetOp::RemoveNetwork(id) => write!(f, "remove network {id}: not wanted"),
            NetOp::DeleteLink(name) => write!(f, "delete link {name}: left over"),
            NetOp::DeleteNamespace(name) => write!(f, "delete network namespace {name}: left over"),
            NetOp::CreateNetwork(id) => write!(f, "create network {id}: missing"),
            NetOp::RepairNetwork(id) => write!(f, "repair network {id}: its bridge is missing or was changed"),
            NetOp::WriteTable => write!(f, "write the nftables table: missing"),
            NetOp::Disconnect(id, network) => write!(f, "disconnect sandbox {id} from network {network}: not wanted"),
            NetOp::Connect(id, network) => write!(f, "connect sandbox {id} to network {network}: missing"),
            NetOp::RepairEndpoint(id, network) => {
                write!(f, "repair the endpoint of sandbox {id} on network {network}: its link is missing")
            }
            NetOp::ReattachEndpoint(id, network) => {
                write!(f, "reattach the endpoint of sandbox {id} on network {network}: its link is not on the bridge")
            }
            NetOp::Unpublish(id, port) => write!(f, "unpublish port {} of sandbox {id}: not wanted", port.host_port),
            NetOp::Publish(id, port) => write!(f, "publish port {} of sandbox {id}: missing", port.target),
        }
    }
}

/// The result of [`crate::Netd::sync`].
#[derive(Debug, Default)]
pub struct SyncReport {
    /// The changes that were made, in order.
    pub done: Vec<NetOp>,
    /// The changes that failed.
    pub failed: Vec<(NetOp, NetdError)>,
    /// The repairs of tunnels to other nodes, and their failures.
    pub tunnels: ClusterReport,
    /// Sandboxes of the desired state that do not exist: [`crate::Netd::create_sandbox`] creates them.
    pub missing: Vec<SandboxId>,
}

/// The observed state.
#[derive(Debug, Default)]
struct Observed {
    links: BTreeMap<String, ObservedLink>,
    addresses: BTreeSet<(u32, IpAddr)>,
    /// Files in the directory of namespace files.
    namespaces: BTreeSet<String>,
    has_table: bool,
    /// The interfaces inside each sandbox on a LAN, without those that could not be entered.
    interfaces: BTreeMap<SandboxId, Vec<String>>,
}

/// The recorded state.
#[derive(Debug, Default)]
struct Recorded {
    networks: BTreeMap<NetworkId, NetworkRecord>,
    sandboxes: BTreeMap<SandboxId, SandboxRecord>,
    /// Sandboxes that another call is changing. They are skipped.
    busy: BTreeSet<SandboxId>,
    removed_links: BTreeSet<String>,
    bridge_prefix: String,
    veth_prefix: String,
}

fn plan(desired: &DesiredNetworking, recorded: &Recorded, observed: &Observed) -> Vec<NetOp> {
    let wanted: BTreeMap<&SandboxId, &SandboxConfig> = desired.sandboxes.iter().map(|s| (&s.id, s)).collect();
    let wanted_networks: BTreeMap<&NetworkId, &NetworkConfig> = desired.networks.iter().map(|n| (&n.id, n)).collect();
    let mut plan = Vec::new();
    let idle = |id: &&SandboxId| !recorded.busy.contains(*id);
    plan.extend(
        recorded.sandboxes.keys().filter(idle).filter(|id| !wanted.contains_key(id)).cloned().map(NetOp::RemoveSandbox),
    );
    let unwanted = recorded.networks.keys().filter(|id| !wanted_networks.contains_key(id));
    plan.extend(unwanted.cloned().map(NetOp::RemoveNetwork));
    plan.extend(leftovers(recorded, observed));
    for (id, config) in &wanted_networks {
        match recorded.networks.get(id) {
            Some(record) if record.config == **config => {
                if !is_intact(record, observed) {
                    plan.push(NetOp::RepairNetwork((*id).clone()));
                }
            }
            _ => plan.push(NetOp::CreateNetwork((*id).clone())),
        }
    }
    let bridged = recorded.networks.iter().filter(|(_, record)| record.config.lan.is_none());
    let needs_table = bridged.map(|(id, _)| id).any(|id| wanted_networks.contains_key(id));
    if needs_table && !observed.has_table {
        plan.push(NetOp::WriteTable);
    }
    for (id, record) in recorded.sandboxes.iter().filter(|(id, _)| idle(id)) {
        if let Some(config) = wanted.get(id) {
            plan.extend(plan_sandbox(config, record, recorded, observed));
        }
    }
    plan
}

/// Interfaces and namespaces with our names that belong to no recorded network or sandbox.
fn leftovers(recorded: &Recorded, observed: &Observed) -> Vec<NetOp> {
    let bridges: BTreeSet<&str> = recorded.networks.values().map(|network| &*network.bridge).collect();
    let ends: BTreeSet<&str> = recorded
        .sandboxes
        .values()
        .flat_map(|sandbox| &sandbox.endpoints)
        .map(|endpoint| &*endpoint.host_interface)
        .collect();
    // The interfaces of a sandbox that is being created are not recorded yet.
    let all_recorded = recorded.busy.is_empty();
    let links = observed.links.keys().filter(|name| {
        let is_bridge = name.starts_with(&recorded.bridge_prefix) && !bridges.contains(&***name);
        let is_veth = name.starts_with(&recorded.veth_prefix)
            && !ends.contains(&***name)
            && !recorded.removed_links.contains(&***name);
        is_bridge || is_veth && all_recorded
    });
    let namespaces = observed.namespaces.iter().filter(|name| {
        let id = SandboxId((*name).clone());
        !recorded.sandboxes.contains_key(&id) && !recorded.busy.contains(&id)
    });
    links.cloned().map(NetOp::DeleteLink).chain(namespaces.cloned().map(NetOp::DeleteNamespace)).collect()
}

fn is_intact(record: &NetworkRecord, observed: &Observed) -> bool {
    if let Some(lan) = &record.config.lan {
        // A parent that netd did not create can only be restored by the host.
        return !record.made_parent || observed.links.contains_key(&lan.parent);
    }
    let Some(link) = observed.links.get(&record.bridge) else { return false };
    let gateways = [record.config.gateway4.map(IpAddr::V4), record.config.gateway6.map(IpAddr::V6)];
    link.up && gateways.into_iter().flatten().all(|address| observed.addresses.contains(&(link.index, address)))
}

fn plan_sandbox(
    config: &SandboxConfig,
    record: &SandboxRecord,
    recorded: &Recorded,
    observed: &Observed,
) -> Vec<NetOp> {
    let id = &config.id;
    let mut plan = Vec::new();
    let is: BTreeSet<&NetworkId> = record.endpoints.iter().map(|endpoint| &endpoint.network).collect();
    let wanted: BTreeSet<&NetworkId> = config.endpoints.iter().map(|endpoint| &endpoint.network).collect();
    plan.extend(is.difference(&wanted).map(|network| NetOp::Disconnect(id.clone(), (*network).clone())));
    plan.extend(wanted.difference(&is).map(|network| NetOp::Connect(id.clone(), (*network).clone())));
    for endpoint in record.endpoints.iter().filter(|endpoint| wanted.contains(&endpoint.network)) {
        if let Some(lan) = recorded.networks.get(&endpoint.network).and_then(|network| network.config.lan.as_ref()) {
            // The interface is deleted with its parent, and can be created again once the parent exists.
            let is_missing = observed.interfaces.get(id).is_some_and(|names| !names.contains(&endpoint.interface));
            if is_missing && observed.links.contains_key(&lan.parent) {
                plan.push(NetOp::RepairEndpoint(id.clone(), endpoint.network.clone()));
            }
            continue;
        }
        let bridge = recorded.networks.get(&endpoint.network).and_then(|network| observed.links.get(&network.bridge));
        match observed.links.get(&endpoint.host_interface) {
            None => plan.push(NetOp::RepairEndpoint(id.clone(), endpoint.network.clone())),
            Some(link) if !link.up || link.master.is_none() || link.master != bridge.map(|bridge| bridge.index) => {
                plan.push(NetOp::ReattachEndpoint(id.clone(), endpoint.network.clone()));
            }
            Some(_) => {}
        }
    }
    for request in record.config.ports.iter().filter(|request| !config.ports.contains(request)) {
        let port = record.ports.iter().find(|port| request.matches(port));
        plan.extend(port.map(|port| NetOp::Unpublish(id.clone(), *port)));
    }
    let lacking = config.ports.iter().filter(|request| !record.config.ports.contains(request));
    plan.extend(lacking.map(|request| NetOp::Publish(id.clone(), *request)));
    plan
}

impl Sandboxes {
    /// Takes over what an earlier netd recorded.
    pub(crate) fn adopt(&self) -> Result<(), NetdError> {
        let networks: Vec<NetworkRecord> = record::read_all(&self.host.run_dir.networks());
        let sandboxes: Vec<SandboxRecord> = record::read_all(&self.host.run_dir.sandboxes());
        let links: BTreeMap<String, u32> = {
            let links = self.host.list_links()?;
            links.into_iter().map(|link| (link.name, link.index)).collect()
        };
        let clustered = ClusterRecord::read(&self.host.run_dir);
        if let Some(record) = &clustered {
            self.fabric.adopt(record);
        }
        let mut broken = Vec::new();
        {
            let mut state = self.state();
            state.proxy_ports = record::read(&self.host.run_dir.proxy_ports()).unwrap_or_default();
            for record in networks {
                let index = links.get(&record.bridge).copied().unwrap_or(0);
                state.networks.insert(record.config.id.clone(), NetworkState { record, index });
            }
            for record in sandboxes {
                let file = self.host.run_dir.namespace(&record.config.id.0);
                let lives = statfs(&file).is_ok_and(|found| found.filesystem_type() == NSFS);
                if !(record.complete && lives) {
                    broken.push(record);
                    continue;
                }
                let id = record.config.id.clone();
                for endpoint in &record.endpoints {
                    for address in endpoint.addresses() {
                        state.addresses.insert((endpoint.network.clone(), address), id.clone());
                    }
                }
                state.sandboxes.insert(id, SandboxState { record, ports: Vec::new() });
            }
        }
        let mut content = all_elements(&self.state());
        content.extend(self.fabric.elements());
        let forwarding = self.host.load_forwarding();
        if !content.is_empty() {
            content.extend(forwarding);
        }
        let former_marks = self.fabric.route_former_marks()?;
        content.extend(former_marks.elements());
        self.adopt_table(content)?;
        if let Err(error) = self.fabric.replace_former_marks(&former_marks) {
            tracing::warn!(%error, "failed to change the marks of older connections: they end when the agent restarts");
        }
        let guarded: Vec<SandboxRecord> = self
            .state()
            .sandboxes
            .values()
            .map(|it| &it.record)
            .chain(&broken)
            .filter(|it| it.config.egress.is_some())
            .cloned()
            .collect();
        self.guards.adopt(&guarded, &self.networks());
        let mut errors = NetdErrors::default();
        self.uninstall_sandboxes(&broken.iter().collect::<Vec<_>>(), &mut errors);
        for error in errors.0 {
            tracing::warn!(%error, "failed to remove an incomplete sandbox of an earlier agent");
        }
        let records: Vec<SandboxRecord> =
            self.state().sandboxes.values().map(|sandbox| sandbox.record.clone()).collect();
        self.reserve_all_ports(&records);
        self.create_missing_bridges();
        self.repair_tunnels();
        match &clustered {
            Some(cluster) => self.fabric.services.adopt(&cluster.desired.services, &records),
            None => self.fabric.services.adopt_without_services(&records),
        }
        self.refresh_foreign();
        Ok(())
    }

    /// An agent may have been killed between the record of a network and its bridge. Every change of tunnels would fail without it.
    fn create_missing_bridges(&self) {
        for network in self.networks().values().filter(|it| it.index == 0 && it.record.config.lan.is_none()) {
            if let Err(error) = self.ensure_network(&network.record.config) {
                tracing::warn!(%error, "failed to complete a network of an earlier agent");
            }
        }
    }

    /// Takes over the nftables table, with this content.
    fn adopt_table(&self, content: Vec<(Set, Element)>) -> Result<(), TableError> {
        let start = Instant::now();
        loop {
            let mut table = self.host.table();
            let outcome = if content.is_empty() {
                // An agent was killed before it could delete the table.
                table.delete()
            } else {
                table.apply(Change { remove: Vec::new(), add: content.clone() })
            };
            drop(table);
            match outcome {
                Err(TableError::Owned { .. }) if start.elapsed() < TABLE_OWNER_TIMEOUT => {
                    std::thread::sleep(TABLE_OWNER_POLL_INTERVAL);
                }
                // The kernel may still be loading nf_tables.
                Err(TableError::Refused { source, .. })
                    if source.errno == nix::errno::Errno::EOPNOTSUPP && start.elapsed() < MODULE_LOAD_TIMEOUT =>
                {
                    std::thread::sleep(TABLE_OWNER_POLL_INTERVAL);
                }
                outcome => return outcome,
            }
        }
    }

    fn reserve_all_ports(&self, records: &[SandboxRecord]) {
        let networks = self.networks();
        for record in records.iter().filter(|record| !record.ports.is_empty()) {
            let held = self.reserve_recorded_ports(record, &publish::targets(&record.config, &networks));
            self.change_sandbox(&record.config.id, |sandbox| sandbox.ports = held);
        }
    }

    /// Compares the tunnels in the kernel with the desired ones, repairs and logs the differences.
    fn repair_tunnels(&self) -> ClusterReport {
        let report = self.restore_tunnels();
        for operation in &report.done {
            tracing::info!(%operation, "repaired a tunnel to other nodes");
        }
        report
    }

    /// The same, but it logs only failures.
    fn restore_tunnels(&self) -> ClusterReport {
        let _serialised = self.lock_networks();
        let mut report = ClusterReport::default();
        let desired = self.fabric.desired();
        report.failed.extend(self.fabric.wireguard().apply(&desired, true).err());
        self.fabric.update_tunnels(&self.networks(), true, &mut report);
        self.fit_networks(&mut report);
        if report.is_applied() {
            report.failed.extend(self.fabric.wireguard().remove_if_unused().err());
        }
        report.failed.extend(self.fabric.complete_record().err());
        for error in &report.failed {
            tracing::warn!(%error, "failed to repair a tunnel to other nodes");
        }
        report
    }

    fn recorded(&self) -> Recorded {
        let state = self.state();
        Recorded {
            networks: state.networks.iter().map(|(id, network)| (id.clone(), network.record.clone())).collect(),
            sandboxes: state.sandboxes.iter().map(|(id, sandbox)| (id.clone(), sandbox.record.clone())).collect(),
            busy: state.busy.clone(),
            removed_links: state.removed_links.clone(),
            bridge_prefix: self.host.names.bridge_prefix(),
            veth_prefix: self.host.names.veth_prefix(),
        }
    }

    fn has_table(&self) -> Result<bool, NetdError> {
        let table = self.host.names.table();
        let chains =
            nft::chains(self.host.table().socket(), Family::Inet).map_err(NetdError::link("list nftables chains"))?;
        Ok(chains.iter().any(|chain| chain.table == table))
    }

    fn observe(&self) -> Result<Observed, NetdError> {
        let mut links = self.host.links();
        let all = links.links().map_err(NetdError::link("list links"))?;
        let addresses = links.addresses().map_err(NetdError::link("list addresses"))?;
        drop(links);
        let interfaces = self.interfaces_on_lans();
        let has_table = crate::kernel::unfiltered::is_on() || self.has_table()?;
        let namespaces = std::fs::read_dir(self.host.run_dir.namespaces()).into_iter().flatten().flatten();
        Ok(Observed {
            links: all.into_iter().map(|link| (link.name.clone(), link)).collect(),
            addresses: addresses.into_iter().map(|(link, prefix)| (link, prefix.address)).collect(),
            namespaces: namespaces.filter_map(|entry| entry.file_name().into_string().ok()).collect(),
            has_table,
            interfaces,
        })
    }

    pub(crate) fn sync(&self, desired: &DesiredNetworking) -> Result<SyncReport, NetdError> {
        let observed = self.observe()?;
        if let Err(error) = self.host.refresh_forwarding(observed.links.values()) {
            tracing::warn!(%error, "failed to update the host's forwarding rules");
        }
        for operation in self.restore_settings() {
            tracing::info!(operation, "repaired the network state");
        }
        let operations = plan(desired, &self.recorded(), &observed);
        let mut report = SyncReport::default();
        for operation in operations {
            match self.execute(&operation, desired) {
                Ok(()) => {
                    tracing::info!(%operation, "repaired the network state");
                    report.done.push(operation);
                }
                Err(error) => report.failed.push((operation, error)),
            }
        }
        report.tunnels = self.repair_tunnels();
        let state = self.state();
        let exists = |id: &SandboxId| state.sandboxes.contains_key(id) || state.busy.contains(id);
        report.missing =
            desired.sandboxes.iter().map(|sandbox| &sandbox.id).filter(|id| !exists(id)).cloned().collect();
        Ok(report)
    }

    /// Restores forwarding, which `sysctl --system` turns off on Google's images, and the settings and routes of bridges. Returns what it
    /// has changed.
    fn restore_settings(&self) -> Vec<String> {
        let _serialised = self.lock_networks();
        let networks = self.networks();
        let mut errors = NetdErrors::default();
        let turned_on = errors.record(self.fabric.enable_forwarding(&networks)).unwrap_or_default();
        let mut done = Vec::from_iter(turned_on.iter().map(|name| format!("turn on {name}")));
        for network in networks.values() {
            done.extend(errors.record(self.restore_bridge(network)).unwrap_or_default());
        }
        for error in errors.0 {
            tracing::warn!(%error, "failed to restore a network setting of the host");
        }
        done
    }

    /// Repairs what does not depend on sandboxes, so it can run while they change. Returns what it has changed.
    pub(crate) fn repair_routing(&self) -> Vec<String> {
        let mut done = self.restore_settings();
        if !self.fabric.is_standalone() {
            done.extend(self.restore_tunnels().done);
        }
        done
    }

    fn execute(&self, operation: &NetOp, desired: &DesiredNetworking) -> Result<(), NetdError> {
        let first = |mut errors: NetdErrors| errors.0.swap_remove(0);
        match operation {
            NetOp::RemoveSandbox(id) => self.remove_sandboxes(std::slice::from_ref(id)).map_err(first),
            NetOp::RemoveNetwork(id) => self.remove_networks(std::slice::from_ref(id)).map_err(first),
            NetOp::DeleteLink(name) => self.host.delete_links(std::slice::from_ref(name)),
            NetOp::DeleteNamespace(name) => self.remove_namespace_file(name),
            NetOp::CreateNetwork(id) | NetOp::RepairNetwork(id) => {
                let config = desired.networks.iter().find(|network| network.id == *id);
                config.map_or(Ok(()), |config| self.ensure_network(config))
            }
            NetOp::WriteTable => Ok(self.host.table().rewrite()?),
            NetOp::Disconnect(id, network) => self.disconnect(id, network),
            NetOp::Connect(id, network) => match endpoint_config(desired, id, network) {
                Some(config) => self.connect(id, config).map(|_| ()),
                None => Ok(()),
            },
            NetOp::RepairEndpoint(id, network) => self.repair_endpoint(id, network),
            NetOp::ReattachEndpoint(id, network) => self.reattach_endpoint(id, network),
            NetOp::Unpublish(id, port) => self.unpublish(id, std::slice::from_ref(port)),
            NetOp::Publish(id, port) => self.publish(id, std::slice::from_ref(port)).map(|_| ()),
        }
    }

    /// Recreates an endpoint's interfaces. The end inside the sandbox was deleted with the other one, and with it its routes.
    fn repair_endpoint(&self, id: &SandboxId, network: &NetworkId) -> Result<(), NetdError> {
        let _busy = self.claim(id, false)?;
        let (record, networks) = self.sandbox_and_networks(id)?;
        let Some(endpoint) = record.endpoints.iter().find(|endpoint| endpoint.network == *network) else {
            return Ok(());
        };
        let mut without = record.clone();
        without.endpoints.retain(|endpoint| endpoint.network != *network);
        without.config.endpoints.retain(|config| config.network != *network);
        self.attach(&without, &record, endpoint, &networks)
    }

    /// Returns the host's end to its bridge. The sandbox is not affected.
    fn reattach_endpoint(&self, id: &SandboxId, network: &NetworkId) -> Result<(), NetdError> {
        let _busy = self.claim(id, false)?;
        let (record, networks) = self.sandbox_and_networks(id)?;
        let endpoint = record.endpoints.iter().find(|endpoint| endpoint.network == *network);
        let (Some(endpoint), Some(network)) = (endpoint, networks.get(network)) else { return Ok(()) };
        let alias = format!("orch sandbox {id} network {}", endpoint.network);
        let mut batch = LinkBatch::new();
        batch.set_controller(&endpoint.host_interface, network.index);
        batch.set_port(&endpoint.host_interface, !network.record.config.icc, &alias);
        let action = format!("attach {} to its bridge", endpoint.host_interface);
        self.host.links().send(batch).map_err(NetdError::first_link(action))
    }
}

fn endpoint_config<'a>(
    desired: &'a DesiredNetworking,
    id: &SandboxId,
    network: &NetworkId,
) -> Option<&'a EndpointConfig> {
    let sandbox = desired.sandboxes.iter().find(|sandbox| sandbox.id == *id)?;
    sandbox.endpoints.iter().find(|endpoint| endpoint.network == *network)
}
