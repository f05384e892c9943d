//! What netd knows of the networks and sandboxes of this host.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;

use crate::host::record::{NetworkRecord, SandboxRecord};
use crate::model::address::Mac;
use crate::model::config::{NetworkId, SandboxId};
use crate::ports::held_port::HeldPort;

/// A network.
#[derive(Debug, Clone)]
pub(crate) struct NetworkState {
    pub(crate) record: NetworkRecord,
    /// Index of the bridge; 0 = unknown.
    pub(crate) index: u32,
}

/// The networks of this host.
pub(crate) type Networks = BTreeMap<NetworkId, NetworkState>;

/// A sandbox.
#[derive(Debug)]
pub(crate) struct SandboxState {
    pub(crate) record: SandboxRecord,
    /// The sockets that reserve its published ports.
    pub(crate) ports: Vec<HeldPort>,
}

/// All networks and sandboxes. While it is locked, only file system calls are made.
#[derive(Debug, Default)]
pub(crate) struct State {
    pub(crate) networks: Networks,
    pub(crate) sandboxes: BTreeMap<SandboxId, SandboxState>,
    /// Sandboxes that a call is changing.
    pub(crate) busy: BTreeSet<SandboxId>,
    /// Owner of each address.
    pub(crate) addresses: BTreeMap<(NetworkId, IpAddr), SandboxId>,
    /// Host ends of veth pairs that the kernel is removing.
    pub(crate) removed_links: BTreeSet<String>,
    /// The TCP ports of the ingress.
    pub(crate) proxy_ports: BTreeSet<u16>,
}

/// The addresses of removed sandboxes that are refused; see `vacated`.
#[derive(Debug, Default)]
pub(crate) struct Vacated {
    /// Oldest first.
    pub(crate) addresses: VecDeque<Refusal>,
    /// The table that diverts frames to the host exists.
    pub(crate) has_table: bool,
}

/// One of them.
#[derive(Debug, Clone)]
pub(crate) struct Refusal {
    pub(crate) network: NetworkId,
    pub(crate) address: IpAddr,
    pub(crate) bridge: Mac,
}
