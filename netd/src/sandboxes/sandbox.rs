//! Sandboxes: a network namespace each, bound to a file so that it outlives every process, with its endpoints.
//!
//! The thread that creates a sandbox moves between the two namespaces. From the host's side it creates all veth pairs in one
//! system call, with their far ends already in the new namespace; another call configures everything inside.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

use nix::errno::Errno;
use nix::mount::{MntFlags, umount2};

use crate::error::{NetdError, NetdErrors};
use crate::host::record::{self, SandboxRecord};
use crate::host::state::{NetworkState, Networks, SandboxState};
use crate::kernel::link::{LOOPBACK_INDEX, LinkBatch, LinkSocket, VethPair};
use crate::kernel::namespace::{Namespace, excursion};
use crate::kernel::nft::table::Change;
use crate::kernel::sysctl::{self, SysctlError};
use crate::model::address::Mac;
use crate::model::config::{DnsRules, Endpoint, EndpointConfig, NetworkId, OnBound, Sandbox, SandboxConfig, SandboxId};
use crate::model::name::Names;
use crate::ports::held_port::HeldPort;
use crate::sandboxes::Sandboxes;
use crate::sandboxes::lan::on_lans;
use crate::sandboxes::publish::{self, sandbox_elements};
use crate::sandboxes::spare::NO_IPV6_SETTING;

/// Threads that unmount, nearly always idle: as many as an agent runs operations at once.
const MAX_UNMOUNT_THREADS: usize = 16;

/// The endpoints with names, MACs and host interfaces. `taken`: interface names in use.
fn plan_endpoints(
    names: &Names,
    id: &SandboxId,
    configs: &[EndpointConfig],
    taken: &mut BTreeSet<String>,
) -> Vec<Endpoint> {
    taken.extend(configs.iter().filter_map(|config| config.interface.clone()));
    let mut endpoints = Vec::with_capacity(configs.len());
    for config in configs {
        let interface = config.interface.clone().unwrap_or_else(|| {
            let free = (0..).map(|n| format!("eth{n}")).find(|name| !taken.contains(name));
            let name = free.expect("there are more numbers than interfaces");
            taken.insert(name.clone());
            name
        });
        let address = config.ipv4.map(IpAddr::V4).or(config.ipv6.map(IpAddr::V6));
        // Without any address, the host's name for the interface serves as the seed.
        let host_interface = names.veth(id, &config.network);
        let mac = config.mac.or(address.map(Mac::from_address)).unwrap_or_else(|| seeded_mac(&host_interface));
        endpoints.push(Endpoint {
            network: config.network.clone(),
            interface,
            host_interface,
            mac,
            ipv4: config.ipv4,
            ipv6: config.ipv6,
            link_local: config.link_local.clone(),
        });
    }
    endpoints
}

fn seeded_mac(seed: &str) -> Mac {
    let bytes = seed.as_bytes();
    let at = |from_end: usize| bytes[bytes.len() - from_end];
    Mac([0x02, 0x42, at(4), at(3), at(2), at(1)])
}

/// A default route of a sandbox.
struct DefaultRoute<'a> {
    config: &'a EndpointConfig,
    gateway: IpAddr,
    /// The MTU of the way out, if it is smaller than the interface's.
    mtu: Option<u32>,
}

/// The default routes of a sandbox. For each family, the endpoint with the highest priority that has a gateway gives it; among equal ones,
/// the endpoint on the network whose name comes first (Docker's rule). The order of the endpoints does not matter.
fn default_routes<'a>(configs: &'a [EndpointConfig], networks: &Networks) -> Vec<DefaultRoute<'a>> {
    let route = |config: &'a EndpointConfig, ipv4: bool| {
        let record = &networks.get(&config.network)?.record;
        if record.config.internal || crate::kernel::unfiltered::is_on() {
            return None;
        }
        let gateway = if ipv4 {
            config.ipv4.and(record.config.gateway4).map(IpAddr::V4)
        } else {
            config.ipv6.and(record.config.gateway6).map(IpAddr::V6)
        };
        Some(DefaultRoute { config, gateway: gateway?, mtu: record.outward_mtu })
    };
    let best = |ipv4: bool| {
        let candidates = configs.iter().filter_map(|config| route(config, ipv4));
        candidates.max_by_key(|route| (route.config.gateway_priority, Reverse(&route.config.network)))
    };
    [best(true), best(false)].into_iter().flatten().collect()
}

impl Sandboxes {
    /// Records the owner of the endpoints' addresses, or removes it.
    fn set_address_owner(&self, id: &SandboxId, endpoints: &[Endpoint], owned: bool) {
        let mut state = self.state();
        for endpoint in endpoints {
            for address in endpoint.addresses() {
                let key = (endpoint.network.clone(), address);
                if owned {
                    state.addresses.insert(key, id.clone());
                } else {
                    state.addresses.remove(&key);
                }
            }
        }
    }

    pub(crate) fn create_sandbox(
        &self,
        config: &SandboxConfig,
        bound: OnBound<'_>,
    ) -> Result<(Sandbox, DnsRules), NetdError> {
        let id = &config.id;
        let _busy = self.claim(id, true)?;
        let endpoints = plan_endpoints(&self.host.names, id, &config.endpoints, &mut BTreeSet::new());
        let networks = {
            let mut state = self.state();
            crate::sandboxes::check::sandbox(config, &state)?;
            for endpoint in &endpoints {
                // The interface of an earlier sandbox with this name is replaced, so its removal is no longer waited for.
                state.removed_links.remove(&endpoint.host_interface);
            }
            state.networks.clone()
        };
        self.set_address_owner(id, &endpoints, true);
        self.occupy(&endpoints);
        let outcome = self.install_sandbox(config, &endpoints, &networks, bound);
        if outcome.is_err() {
            self.set_address_owner(id, &endpoints, false);
        }
        outcome
    }

    fn install_sandbox(
        &self,
        config: &SandboxConfig,
        endpoints: &[Endpoint],
        networks: &Networks,
        bound: OnBound<'_>,
    ) -> Result<(Sandbox, DnsRules), NetdError> {
        let id = &config.id;
        // Ports come first: they are the most likely to fail, and releasing them is cheap.
        let targets = publish::targets(config, networks);
        let held = self.reserve_ports(id, &config.ports, &targets, false)?;
        let ports = held.iter().map(|held| held.port).collect();
        let mut record =
            SandboxRecord { config: config.clone(), endpoints: endpoints.to_vec(), ports, complete: false };
        self.host.prepare_namespace_dir()?;
        record::write(&self.host.run_dir.sandbox(&id.0), &record)?;
        let add = sandbox_elements(&record, networks);
        let mut dns_rules = DnsRules::Unknown;
        let created = self
            .guards
            .set(&record, networks)
            .and_then(|()| self.create_namespace(&record, networks, bound))
            .map(|rules| dns_rules = rules)
            .and_then(|()| {
                // Pending deletions of flows to an earlier owner of the address must not hit new flows.
                self.host.flows.wait_for(&publish::forwards(&record.ports, &targets));
                Ok(self.host.table().apply(Change { remove: Vec::new(), add })?)
            })
            .and_then(|()| self.fabric.services.update_sandbox(&record, false))
            .and_then(|()| {
                record.complete = true;
                record::write(&self.host.run_dir.sandbox(&id.0), &record)
            });
        if let Err(error) = created {
            let mut ignored = NetdErrors::default();
            self.uninstall_sandboxes(&[&record], &mut ignored);
            HeldPort::close(held);
            return Err(error);
        }
        self.delete_flows_to_ports(&record.ports);
        let sandbox = self.describe(&record);
        self.state().sandboxes.insert(id.clone(), SandboxState { record, ports: held });
        Ok((sandbox, dns_rules))
    }

    /// Creates the namespace with its interfaces and settings.
    fn create_namespace(
        &self,
        record: &SandboxRecord,
        networks: &Networks,
        bound: OnBound<'_>,
    ) -> Result<DnsRules, NetdError> {
        let path = self.host.run_dir.namespace(&record.config.id.0);
        let work = || {
            let is_spare = self
                .host
                .namespace
                .enter()
                .and_then(|()| self.spares.enter_new())
                .map_err(NetdError::system("create a network namespace"))?;
            let namespace = Namespace::bind_current(&path)
                .map_err(NetdError::system(format!("bind a network namespace to {}", path.display())))?;
            bound(&path);
            set_interface_defaults(record.config.endpoints.iter().any(|endpoint| endpoint.ipv6.is_some()), is_spare)?;
            self.host.namespace.enter().map_err(NetdError::system("enter the host's network namespace"))?;
            let mut outside = LinkSocket::open().map_err(NetdError::system("open an rtnetlink socket"))?;
            self.create_pairs(&mut outside, &namespace, record, &record.endpoints, networks)?;
            namespace.enter().map_err(NetdError::system("enter a sandbox's network namespace"))?;
            let mut inside = LinkSocket::open().map_err(NetdError::system("open an rtnetlink socket"))?;
            let indices = record.endpoints.iter().map(|endpoint| index_of(&endpoint.interface));
            let indices = indices.collect::<Result<Vec<u32>, _>>()?;
            let mut batch = LinkBatch::new();
            batch.set_up(LOOPBACK_INDEX, None);
            for (endpoint, index) in record.endpoints.iter().zip(&indices) {
                configure_endpoint(&mut batch, endpoint, *index, networks)?;
            }
            for DefaultRoute { config, gateway, mtu } in default_routes(&record.config.endpoints, networks) {
                let at = record.endpoints.iter().position(|endpoint| endpoint.network == config.network);
                batch.add_default_route(gateway, indices[at.expect("every configured endpoint is planned")], mtu);
            }
            let action = format!("configure the interfaces of sandbox {}", record.config.id);
            inside.send(batch).map_err(NetdError::first_link(action))?;
            refresh_carriers(&mut outside, &record.endpoints, networks);
            for (name, value) in &record.config.sysctls {
                sysctl::write(name, value)?;
            }
            Ok(if is_spare { DnsRules::Installed } else { DnsRules::Unknown })
        };
        excursion(work).map_err(NetdError::system("leave the network namespace"))?
    }

    /// Creates veth pairs into `namespace`. Two obstacles are removed once: the interface of an earlier sandbox with the same name that the
    /// kernel has not deleted yet, and a missing bridge.
    fn create_pairs(
        &self,
        outside: &mut LinkSocket,
        namespace: &Namespace,
        record: &SandboxRecord,
        endpoints: &[Endpoint],
        networks: &Networks,
    ) -> Result<(), NetdError> {
        let mut bridges: BTreeMap<&NetworkId, u32> = networks.iter().map(|(id, network)| (id, network.index)).collect();
        self.create_lan_interfaces(outside, namespace, endpoints, networks)?;
        let is_bridged = |at: &usize| on_lans(&endpoints[*at..=*at], networks).next().is_none();
        let mut left: Vec<usize> = (0..endpoints.len()).filter(is_bridged).collect();
        for is_retry in [false, true] {
            let mut batch = LinkBatch::new();
            for at in &left {
                let endpoint = &endpoints[*at];
                let network = network_of(endpoint, networks)?;
                batch.add_veth(&VethPair {
                    host_name: &endpoint.host_interface,
                    bridge: bridges.get(&endpoint.network).copied().unwrap_or(0),
                    namespace,
                    name: &endpoint.interface,
                    mac: endpoint.mac,
                    mtu: network.record.mtu,
                    isolated: !network.record.config.icc,
                    alias: format!("orch sandbox {} network {}", record.config.id, endpoint.network),
                });
            }
            let Err(errors) = outside.send(batch) else { break };
            // Each pair takes two requests, so the index of a failed request identifies the pair.
            let failed: BTreeSet<usize> = errors.iter().map(|error| left[error.request / 2]).collect();
            let can_retry = errors
                .iter()
                .filter(|error| error.request % 2 == 0)
                .all(|error| matches!(error.errno, Errno::EEXIST | Errno::ENODEV | Errno::EINVAL));
            if is_retry || !can_retry {
                let names: Vec<&str> = failed.iter().map(|at| endpoints[*at].interface.as_str()).collect();
                let action = format!("create {} of sandbox {}", names.join(", "), record.config.id);
                return Err(NetdError::first_link(action)(errors));
            }
            let stale: Vec<String> = failed.iter().map(|at| endpoints[*at].host_interface.clone()).collect();
            self.host.delete_links(&stale)?;
            for at in &failed {
                let network = network_of(&endpoints[*at], networks)?;
                let index = self.ensure_bridge(&network.record)?;
                if let Some(state) = self.state().networks.get_mut(&network.record.config.id) {
                    state.index = index;
                }
                bridges.insert(&endpoints[*at].network, index);
            }
            left = failed.into_iter().collect();
        }
        let mut batch = LinkBatch::new();
        for name in (0..endpoints.len()).filter(is_bridged).map(|at| &endpoints[at].host_interface) {
            // A bridge port needs no address. It would get two routes, and the kernel walks all routes at each change of any interface.
            let _ = self.host.run(|| sysctl::write(&format!("net.ipv6.conf.{name}.disable_ipv6"), "1"));
            batch.set_up_by_name(name);
        }
        outside
            .send(batch)
            .map_err(NetdError::first_link(format!("bring up the interfaces of sandbox {}", record.config.id)))
    }

    pub(crate) fn connect(&self, id: &SandboxId, config: &EndpointConfig) -> Result<Endpoint, NetdError> {
        let _busy = self.claim(id, false)?;
        let (mut record, networks) = self.sandbox_and_networks(id)?;
        let what = format!("sandbox {id}");
        crate::sandboxes::check::endpoint(&what, config, &self.state())?;
        if record.endpoints.iter().any(|endpoint| endpoint.network == config.network) {
            return Err(NetdError::invalid(what, format_args!("already on network {}", config.network)));
        }
        let mut taken: BTreeSet<String> = record.endpoints.iter().map(|endpoint| endpoint.interface.clone()).collect();
        if let Some(name) = config.interface.as_ref().filter(|name| taken.contains(*name)) {
            return Err(NetdError::invalid(what, format_args!("already has an interface called `{name}`")));
        }
        let endpoint = plan_endpoints(&self.host.names, id, std::slice::from_ref(config), &mut taken).swap_remove(0);
        let before = record.clone();
        record.config.endpoints.push(config.clone());
        record.endpoints.push(endpoint.clone());
        record::write(&self.host.run_dir.sandbox(&id.0), &record)?;
        self.set_address_owner(id, std::slice::from_ref(&endpoint), true);
        self.occupy(std::slice::from_ref(&endpoint));
        let outcome =
            self.guards.set(&record, &networks).and_then(|()| self.attach(&before, &record, &endpoint, &networks));
        let outcome = outcome.and_then(|()| self.move_ports(&before, &record, &networks));
        if let Err(error) = outcome {
            let _ = self.host.delete_links(std::slice::from_ref(&endpoint.host_interface));
            self.delete_lan_interfaces(id, std::slice::from_ref(&endpoint), &networks);
            let _ = self.guards.set(&before, &networks);
            self.set_address_owner(id, std::slice::from_ref(&endpoint), false);
            let _ = record::write(&self.host.run_dir.sandbox(&id.0), &before);
            return Err(error);
        }
        self.fabric.services.update_sandbox(&record, false)?;
        self.change_sandbox(id, |sandbox| sandbox.record = record);
        Ok(endpoint)
    }

    /// Adds one endpoint to an existing namespace.
    pub(crate) fn attach(
        &self,
        before: &SandboxRecord,
        record: &SandboxRecord,
        endpoint: &Endpoint,
        networks: &Networks,
    ) -> Result<(), NetdError> {
        let namespace = self.open_namespace(record)?;
        let mut outside = self.host.run(LinkSocket::open)?.map_err(NetdError::system("open an rtnetlink socket"))?;
        self.create_pairs(&mut outside, &namespace, record, std::slice::from_ref(endpoint), networks)?;
        let work = || {
            let name = sysctl::interface(&endpoint.interface);
            if endpoint.ipv6.is_some() {
                enable_ipv6(&name)?;
            }
            let mut inside = LinkSocket::open().map_err(NetdError::system("open an rtnetlink socket"))?;
            let index = index_of(&endpoint.interface)?;
            let mut batch = LinkBatch::new();
            configure_endpoint(&mut batch, endpoint, index, networks)?;
            let action = format!("configure {} of sandbox {}", endpoint.interface, record.config.id);
            inside.send(batch).map_err(NetdError::first_link(action))?;
            refresh_carriers(&mut outside, std::slice::from_ref(endpoint), networks);
            update_default_routes(&mut inside, before, record, networks)
        };
        namespace.run(work).map_err(NetdError::system("enter a sandbox's network namespace"))?
    }

    fn open_namespace(&self, record: &SandboxRecord) -> Result<Namespace, NetdError> {
        let path = self.host.run_dir.namespace(&record.config.id.0);
        Namespace::open(&path).map_err(NetdError::system(format!("open the network namespace {}", path.display())))
    }

    pub(crate) fn disconnect(&self, id: &SandboxId, network: &NetworkId) -> Result<(), NetdError> {
        let _busy = self.claim(id, false)?;
        let (mut record, networks) = self.sandbox_and_networks(id)?;
        let Some(at) = record.endpoints.iter().position(|endpoint| endpoint.network == *network) else { return Ok(()) };
        let before = record.clone();
        let endpoint = record.endpoints.remove(at);
        record.config.endpoints.retain(|config| config.network != *network);
        self.move_ports(&before, &record, &networks)?;
        // The kernel removes routes through the interface; another endpoint may have to give the default route instead.
        self.host.delete_links(std::slice::from_ref(&endpoint.host_interface))?;
        self.delete_lan_interfaces(id, std::slice::from_ref(&endpoint), &networks);
        self.guards.set(&record, &networks)?;
        record::write(&self.host.run_dir.sandbox(&id.0), &record)?;
        self.change_sandbox(id, |sandbox| sandbox.record = record.clone());
        self.vacate(std::iter::once(&endpoint));
        self.set_address_owner(id, std::slice::from_ref(&endpoint), false);
        let namespace = self.open_namespace(&record)?;
        let work = || {
            let mut inside = LinkSocket::open().map_err(NetdError::system("open an rtnetlink socket"))?;
            update_default_routes(&mut inside, &before, &record, &networks)
        };
        namespace.run(work).map_err(NetdError::system("enter a sandbox's network namespace"))??;
        self.fabric.services.update_sandbox(&record, false)
    }

    /// Forwards the ports to the sandbox's current addresses.
    fn move_ports(&self, before: &SandboxRecord, record: &SandboxRecord, networks: &Networks) -> Result<(), NetdError> {
        let (remove, add) = (sandbox_elements(before, networks), sandbox_elements(record, networks));
        if remove == add {
            return Ok(());
        }
        let (old, targets) = (publish::targets(&before.config, networks), publish::targets(&record.config, networks));
        self.host.flows.wait_for(&publish::forwards(&record.ports, &targets));
        self.host.table().apply(Change { remove, add })?;
        if old == targets {
            return Ok(());
        }

        // Connections to an address that is still a target continue.
        let removed =
            publish::forwards(&before.ports, &old).into_iter().filter(|way| !targets.all().contains(&way.target));
        self.host.flows.delete_forwarded(removed);
        let id = &record.config.id;
        let mut old = Vec::new();
        self.change_sandbox(id, |sandbox| old = std::mem::take(&mut sandbox.ports));
        HeldPort::close(old);
        let held = self.reserve_recorded_ports(record, &targets);
        self.change_sandbox(id, |sandbox| sandbox.ports = held);
        Ok(())
    }

    pub(crate) fn remove_sandboxes(&self, ids: &[SandboxId]) -> Result<(), NetdErrors> {
        let mut errors = NetdErrors::default();
        let mut removed: Vec<SandboxState> = Vec::new();
        let mut busy = Vec::new();
        for id in ids {
            match self.claim(id, false) {
                Ok(guard) => busy.push(guard),
                Err(NetdError::UnknownSandbox(_)) => continue,
                Err(error) => {
                    errors.0.push(error);
                    continue;
                }
            }
            removed.extend(self.state().sandboxes.remove(id));
        }
        if removed.is_empty() {
            return errors.into_result();
        }
        let mut held = Vec::new();
        for sandbox in &mut removed {
            held.append(&mut sandbox.ports);
        }
        let records: Vec<&SandboxRecord> = removed.iter().map(|sandbox| &sandbox.record).collect();
        self.uninstall_sandboxes(&records, &mut errors);
        self.vacate(records.iter().flat_map(|record| &record.endpoints));
        HeldPort::close(held);
        for record in records {
            self.set_address_owner(&record.config.id, &record.endpoints, false);
        }
        drop(busy);
        if self.state().networks.is_empty() {
            let _serialised = self.lock_networks();
            self.clean_up_if_unused(&mut errors);
        }
        errors.into_result()
    }

    /// Removes sandboxes from the kernel, also incomplete ones. The kernel deletes their interfaces later.
    pub(crate) fn uninstall_sandboxes(&self, records: &[&SandboxRecord], errors: &mut NetdErrors) {
        let networks = self.networks();
        // First no new connections are forwarded, then no packets pass.
        let remove = records.iter().flat_map(|record| sandbox_elements(record, &networks)).collect();
        errors.record(self.host.table().apply(Change { remove, add: Vec::new() }));
        let mut batch = LinkBatch::new();
        let mut links = Vec::new();
        for endpoint in records.iter().flat_map(|record| &record.endpoints) {
            batch.stop_port(&endpoint.host_interface);
            links.push(endpoint.host_interface.clone());
        }
        // Fails for interfaces that do not exist, which is fine.
        let _ = self.host.links().send(batch);
        errors.record(self.guards.remove(records));
        self.fabric.services.remove_sandboxes(records.iter().map(|record| &record.config.id));
        self.state().removed_links.extend(links);
        self.remove_files(records, &networks, errors);
        // Last, because everything that waits for RCU, such as unmounting, also waits while the kernel walks its flows.
        let published = records.iter().filter(|record| !record.ports.is_empty());
        self.host.flows.delete_to(published.flat_map(|record| record.addresses()));
    }

    /// Removes namespace files and records. Each unmount waits for an RCU grace period; parallel ones share it.
    fn remove_files(&self, records: &[&SandboxRecord], networks: &Networks, errors: &mut NetdErrors) {
        let remove = |records: &[&SandboxRecord]| {
            let mut errors = NetdErrors::default();
            for record in records {
                self.delete_lan_interfaces(&record.config.id, &record.endpoints, networks);
                errors.record(self.remove_namespace_file(&record.config.id.0));
                errors.record(record::remove(&self.host.run_dir.sandbox(&record.config.id.0)));
            }
            errors
        };
        let mut shares = records.chunks(records.len().div_ceil(MAX_UNMOUNT_THREADS).max(1));
        let first = shares.next().unwrap_or_default();
        let failed = std::thread::scope(|scope| {
            let others: Vec<_> = shares.map(|share| scope.spawn(|| remove(share))).collect();
            let own = remove(first);
            let others = others.into_iter().filter_map(|thread| thread.join().ok());
            others.chain([own]).flat_map(|errors| errors.0).collect::<Vec<_>>()
        });
        errors.0.extend(failed);
    }

    /// Removes a namespace's file. The namespace ends with its last process.
    pub(crate) fn remove_namespace_file(&self, name: &str) -> Result<(), NetdError> {
        let path = self.host.run_dir.namespace(name);
        let fail = |error| NetdError::system(format!("remove the network namespace {}", path.display()))(error);
        loop {
            match umount2(&path, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW) {
                // Repeated, since a netd that was killed may have bound it twice.
                Ok(()) => {}
                Err(Errno::EINVAL | Errno::ENOENT) => break,
                Err(errno) => return Err(fail(errno.into())),
            }
        }
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(fail(error)),
            _ => Ok(()),
        }
    }
}

fn network_of<'a>(endpoint: &Endpoint, networks: &'a Networks) -> Result<&'a NetworkState, NetdError> {
    networks.get(&endpoint.network).ok_or_else(|| NetdError::UnknownNetwork(endpoint.network.clone()))
}

/// Makes the kernel notice at once that both ends of the pairs are up. Otherwise it may take a second until a new bridge counts as
/// operational and IPv6 works there. A request for an interface triggers the check on newer kernels (seen on 6.18); for veth ends all kernels
/// check at once.
fn refresh_carriers(outside: &mut LinkSocket, endpoints: &[Endpoint], networks: &Networks) {
    for endpoint in endpoints {
        let bridge = networks.get(&endpoint.network).map(|network| &network.record.bridge);
        for name in [Some(&endpoint.host_interface), bridge].into_iter().flatten() {
            // Only the request matters, not its answer.
            outside.exists(name);
        }
    }
}

/// Defaults for interfaces that are created in this namespace.
fn set_interface_defaults(ipv6: bool, is_spare: bool) -> Result<(), SysctlError> {
    match (ipv6, is_spare) {
        (false, true) => return Ok(()),
        (false, false) => return sysctl::write_if_there(NO_IPV6_SETTING, "1"),
        (true, _) => sysctl::write_if_there(NO_IPV6_SETTING, "0")?,
    }
    // Addresses are assigned by the caller only, and are unique.
    sysctl::write_if_there("net.ipv6.conf.default.accept_ra", "0")?;
    sysctl::write_if_there("net.ipv6.conf.default.autoconf", "0")?;
    sysctl::write_if_there("net.ipv6.conf.default.accept_dad", "0")
}

fn enable_ipv6(interface: &str) -> Result<(), SysctlError> {
    sysctl::write(&format!("net.ipv6.conf.{interface}.accept_ra"), "0")?;
    sysctl::write(&format!("net.ipv6.conf.{interface}.accept_dad"), "0")?;
    sysctl::write(&format!("net.ipv6.conf.{interface}.disable_ipv6"), "0")
}

/// The index of an interface in the calling thread's namespace. The kernel chooses it: a requested index for a veth pair's far end
/// counts only if the near end has one too.
fn index_of(interface: &str) -> Result<u32, NetdError> {
    nix::net::if_::if_nametoindex(interface).map_err(|errno| match errno {
        Errno::ENODEV => NetdError::invalid(
            format_args!("interface {interface}"),
            "missing in its sandbox: another program removed it",
        ),
        errno => NetdError::system(format!("find interface {interface}"))(errno.into()),
    })
}

/// Adds the requests that bring an endpoint up with its addresses.
fn configure_endpoint(
    batch: &mut LinkBatch,
    endpoint: &Endpoint,
    index: u32,
    networks: &Networks,
) -> Result<(), NetdError> {
    let network = &network_of(endpoint, networks)?.record.config;
    if network.lan.is_none() {
        batch.set_up(index, None);
    }
    let addresses =
        [(endpoint.ipv4.map(IpAddr::V4), network.subnet4), (endpoint.ipv6.map(IpAddr::V6), network.subnet6)];
    for (address, subnet) in addresses {
        if let (Some(address), Some(subnet)) = (address, subnet) {
            batch.add_address(index, address, subnet.length);
        }
    }
    for address in &endpoint.link_local {
        batch.add_address(index, *address, if address.is_ipv4() { 16 } else { 64 });
    }
    if network.lan.is_some() {
        // Other hosts on the LAN may have cached another MAC for this address. The kernel announces the new one if the address exists when
        // the interface comes up.
        let interface = sysctl::interface(&endpoint.interface);
        sysctl::write(&format!("net.ipv4.conf.{interface}.arp_notify"), "1")?;
        batch.set_up(index, None);
    }
    Ok(())
}

/// Replaces the default routes that differ.
fn update_default_routes(
    inside: &mut LinkSocket,
    before: &SandboxRecord,
    record: &SandboxRecord,
    networks: &Networks,
) -> Result<(), NetdError> {
    let routes = |record: &SandboxRecord| -> Vec<(String, IpAddr, Option<u32>)> {
        let interface = |config: &EndpointConfig| {
            let endpoint = record.endpoints.iter().find(|endpoint| endpoint.network == config.network);
            endpoint.map(|endpoint| endpoint.interface.clone()).unwrap_or_default()
        };
        let routes = default_routes(&record.config.endpoints, networks).into_iter();
        routes.map(|route| (interface(route.config), route.gateway, route.mtu)).collect()
    };
    let (old, new) = (routes(before), routes(record));
    let mut removal = LinkBatch::new();
    for (interface, gateway, _) in old.iter().filter(|route| !new.contains(route)) {
        // The kernel has already removed the routes of an interface that is gone.
        if let Ok(index) = index_of(interface) {
            removal.delete_default_route(*gateway, index);
        }
    }
    let _ = inside.send(removal);
    let mut addition = LinkBatch::new();
    for (interface, gateway, mtu) in new.iter().filter(|route| !old.contains(route)) {
        addition.add_default_route(*gateway, index_of(interface)?, *mtu);
    }
    if addition.is_empty() {
        return Ok(());
    }
    inside
        .send(addition)
        .map_err(NetdError::first_link(format!("set the default route of sandbox {}", record.config.id)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::record::NetworkRecord;
    use crate::model::config::NetworkConfig;

    fn networks(configs: &[NetworkConfig]) -> Networks {
        let state = |config: &NetworkConfig| NetworkState {
            record: NetworkRecord {
                config: config.clone(),
                bridge: "b".into(),
                mtu: 1500,
                outward_mtu: None,
                made_parent: false,
            },
            index: 1,
        };
        configs.iter().map(|config| (config.id.clone(), state(config))).collect()
    }

    #[test]
    fn highest_priority_gives_the_gateway_and_internal_networks_give_none() {
        let net =
            |id: &str, n: u8| NetworkConfig::new(id, format!("10.0.{n}.0/24").parse().unwrap(), [10, 0, n, 1].into());
        let internal = NetworkConfig { internal: true, ..net("c", 3) };
        let networks = networks(&[net("a", 1), net("b", 2), internal]);
        let endpoint = |id: &str, n: u8, gateway_priority: i32| EndpointConfig {
            gateway_priority,
            ..EndpointConfig::new(id, [10, 0, n, 9].into())
        };
        let chosen = |configs: &[EndpointConfig]| {
            default_routes(configs, &networks).first().map(|route| route.gateway.to_string())
        };
        assert_eq!(chosen(&[endpoint("a", 1, 0), endpoint("b", 2, 0)]), Some("10.0.1.1".into()));
        assert_eq!(chosen(&[endpoint("b", 2, 0), endpoint("a", 1, 0)]), Some("10.0.1.1".into()));
        assert_eq!(chosen(&[endpoint("a", 1, 0), endpoint("b", 2, 5)]), Some("10.0.2.1".into()));
        assert_eq!(chosen(&[endpoint("c", 3, 9), endpoint("b", 2, -1)]), Some("10.0.2.1".into()));
        assert_eq!(chosen(&[endpoint("c", 3, 0)]), None);
    }
}
