//! The network namespaces that send and receive. Containers are found by a variable of their processes, so orch is not asked where
//! they are.

use std::fs::File;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::sched::{CloneFlags, setns};

use super::lookup;
use super::plan::{STACKS, Service};
use crate::machine::Machine;

/// Has the label of a container's service.
pub(super) const LABEL_VARIABLE: &str = "REACH_LABEL";
/// Has the address of a container's copy.
pub(super) const ADDRESS_VARIABLE: &str = "REACH_ADDRESS";
/// Is set for the command of `debug`.
pub(super) const DEBUG_VARIABLE: &str = "REACH_DEBUG";

#[derive(Debug)]
pub(super) enum Role {
    /// With the version of the service that it was made from.
    Container(Service),
    Host,
    Outside,
}

/// An address of an interface.
#[derive(Debug, Clone)]
pub(super) struct Endpoint {
    pub(super) interface: String,
    pub(super) address: IpAddr,
    /// The first address of its subnet.
    pub(super) gateway: IpAddr,
}

#[derive(Debug)]
pub(super) struct Party {
    pub(super) name: String,
    pub(super) role: Role,
    /// Its host. For a machine outside, its router.
    pub(super) node: u8,
    pub(super) endpoints: Vec<Endpoint>,
    /// False if it shares the namespace of an earlier party.
    pub(super) listens: bool,
    pub(super) copy_address: Option<IpAddr>,
    /// Those of the services on its networks.
    pub(super) virtual_addresses: Vec<(Service, IpAddr)>,
    /// The folder of one of its processes in procfs.
    pub(super) process: PathBuf,
    namespace: File,
    inode: u64,
}

impl Party {
    /// `None` if the process has exited.
    fn of_process(name: String, role: Role, node: u8, process: &Path) -> Option<Self> {
        let namespace = File::open(process.join("ns/net")).ok()?;
        let inode = namespace.metadata().ok()?.ino();
        let process = process.to_owned();
        let mut party = Self {
            name,
            role,
            node,
            endpoints: Vec::new(),
            listens: true,
            copy_address: None,
            virtual_addresses: Vec::new(),
            process,
            namespace,
            inode,
        };

        party.endpoints =
            party.inside(|| getifaddrs().expect("addresses can be listed").filter_map(endpoint).collect());
        Some(party)
    }

    pub(super) fn of_machine(name: String, role: Role, node: u8, machine: &Machine) -> Self {
        Self::of_process(name, role, node, &machine.processes().path(1)).expect("the machine runs")
    }

    /// Moves the calling thread into its network namespace.
    pub(super) fn enter(&self) {
        setns(&self.namespace, CloneFlags::CLONE_NEWNET).expect("a network namespace can be entered");
    }

    fn inside<T: Send>(&self, act: impl FnOnce() -> T + Send) -> T {
        let entered = || {
            self.enter();
            act()
        };
        std::thread::scope(|scope| scope.spawn(entered).join()).expect("the thread does not panic")
    }

    /// Looks up the names of the services that share a network with it.
    pub(super) fn find_virtual_addresses(&mut self, services: &[Service]) {
        let Some(own) = self.service() else { return };
        let is_near = |service: &&Service| {
            // In a copy, the names of the original mean the copy's own services.
            let is_hidden = own.is_copy && service.stack == STACKS[0];
            !is_hidden && service.networks.iter().any(|network| own.is_on(&service.network_name(network.key)))
        };
        let addresses = |service: &Service| {
            let all = lookup::addresses(&format!("{}.{}", service.name, service.stack));
            all.into_iter().map(|address| (service.clone(), address)).collect::<Vec<_>>()
        };
        self.virtual_addresses = self.inside(|| services.iter().filter(is_near).flat_map(addresses).collect());
    }

    pub(super) fn service(&self) -> Option<&Service> {
        match &self.role {
            Role::Container(service) => Some(service),
            Role::Host | Role::Outside => None,
        }
    }

    /// Its endpoints without those of the loopback interface.
    pub(super) fn outer_endpoints(&self) -> impl Iterator<Item = &Endpoint> {
        self.endpoints.iter().filter(|endpoint| endpoint.interface != "lo")
    }
}

fn endpoint(listed: InterfaceAddress) -> Option<Endpoint> {
    let (address, mask) = (listed.address?, listed.netmask?);
    let interface = listed.interface_name;
    if let (Some(address), Some(mask)) = (address.as_sockaddr_in(), mask.as_sockaddr_in()) {
        let gateway = Ipv4Addr::from_bits((address.ip() & mask.ip()).to_bits() + 1);
        return Some(Endpoint { interface, address: address.ip().into(), gateway: gateway.into() });
    }

    let (address, mask) = (address.as_sockaddr_in6()?.ip(), mask.as_sockaddr_in6()?.ip());
    let gateway = Ipv6Addr::from_bits((address & mask).to_bits() + 1);
    (!address.is_unicast_link_local()).then(|| Endpoint { interface, address: address.into(), gateway: gateway.into() })
}

/// Adds the containers of these services that run on a node, and the commands of `debug` after them.
pub(super) fn add_containers(parties: &mut Vec<Party>, machine: &Machine, node: u8, services: &[Service]) {
    let processes = machine.processes();
    let mut found: Vec<Party> =
        processes.all().into_iter().filter_map(|pid| container(&processes.path(pid), node, services)).collect();
    found.sort_by_key(|party| (party.name.starts_with("debug"), party.name.clone(), party.inode));
    found.dedup_by_key(|party| (party.name.clone(), party.inode));

    for mut party in found {
        party.listens = parties.iter().all(|earlier| earlier.inode != party.inode);
        parties.push(party);
    }
}

fn container(process: &Path, node: u8, services: &[Service]) -> Option<Party> {
    let environment = std::fs::read_to_string(process.join("environ")).ok()?;
    let variable = |name: &str| environment.split('\0').find_map(|entry| entry.strip_prefix(name)?.strip_prefix('='));
    let label = variable(LABEL_VARIABLE)?;
    let service = services.iter().find(|service| service.label() == label)?;

    let prefix = if variable(DEBUG_VARIABLE).is_some() { "debug of " } else { "" };
    let party = Party::of_process(format!("{prefix}{label}@{node}"), Role::Container(service.clone()), node, process)?;
    Some(Party { copy_address: variable(ADDRESS_VARIABLE).and_then(|address| address.parse().ok()), ..party })
}
