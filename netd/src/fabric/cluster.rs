//! The desired state of a cluster for one node: tunnels to the other nodes, services, and ports that every node publishes. The caller
//! passes it as a whole, with a version; [`crate::Netd::apply_cluster`] returns when the kernel matches it, so that the version can be
//! acknowledged.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::sync::Arc;

use orch_shared_set::SharedSet;
use serde::{Deserialize, Serialize};

use crate::error::NetdError;
use crate::kernel::port::PortError;
use crate::model::address::{Mac, Prefix};
use crate::model::config::{NetworkId, Protocol};
use crate::model::key::Key;

/// The cluster as one node needs it. The default value: no cluster. What a value shares with the one before is neither read nor copied.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DesiredCluster {
    /// Increases with every change, and is returned in the report.
    pub version: u64,
    /// How the other nodes reach this one. `None`: no tunnels.
    pub underlay: Option<Underlay>,
    /// Addresses of the other nodes. Packets to the tunnels' port from any other address are dropped.
    pub peers: Vec<IpAddr>,
    /// Networks that span nodes. Those that this node does not have are ignored until it does.
    pub overlays: Vec<Overlay>,
    /// Services with their backends.
    pub services: Vec<Arc<Service>>,
    /// Ports that every node publishes.
    pub mesh: Option<Mesh>,
    /// The ports of this node's containers that admit connections from the mesh. `None`: all do. A record of 0.4.0 lacks them, and its
    /// routes must keep working until the caller knows better.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub openings: Option<SharedSet<Opening>>,
    /// WireGuard below the tunnels.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encryption: Option<Encryption>,
}

/// The network below the tunnels, as seen from this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Underlay {
    /// This node's address.
    pub address: IpAddr,
    /// UDP port of the tunnels, the same on every node.
    pub port: u16,
    /// This host computes inner checksums instead of the network card, which was found to compute wrong ones
    /// ([`UnderlayVerdict::Checksums`](crate::UnderlayVerdict)). This costs most of the throughput.
    #[serde(default)]
    pub own_checksums: bool,
    /// The address of this host's interface, if a router translates it to `address`.
    #[serde(default)]
    pub translated: Option<IpAddr>,
}

impl Underlay {
    /// The address from which the tunnels send.
    pub fn local(&self) -> IpAddr {
        self.translated.unwrap_or(self.address)
    }
}

/// WireGuard below the tunnels. They accept its packets at every step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Encryption {
    /// Which packets are still clear.
    pub clear: Clear,
    /// The nodes test the way that they do not send on.
    pub is_testing: bool,
    /// UDP port of WireGuard, the same on every node.
    pub port: u16,
    /// This node's number in the cluster, which gives its inner address.
    pub number: u16,
    /// The folder of this node's [`KeyFiles`](crate::model::key::KeyFiles).
    pub key_folder: PathBuf,
    /// The public key of the private one there, so that a new key is a change.
    pub key: Option<Key>,
    /// Some node runs WireGuard in user space, which takes no jumbo frames.
    pub has_user_space: bool,
    /// The other nodes, by their addresses.
    pub peers: Arc<BTreeMap<IpAddr, EncryptedPeer>>,
}

/// The use of tunnels in clear beside WireGuard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Clear {
    /// This node sends in clear.
    Sent,
    /// It only accepts clear packets.
    Accepted,
    /// It drops them.
    Dropped,
}

/// Another node of a cluster that encrypts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncryptedPeer {
    /// See [`Encryption::number`].
    pub number: u16,
    /// Its public key. Without one, packets to it are dropped.
    pub key: Option<Key>,
    /// It is changing to that key, and begins the handshake.
    pub is_changing: bool,
    /// The key that it is about to change to.
    pub next_key: Option<Key>,
}

/// A network that spans nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Overlay {
    /// The network.
    pub network: NetworkId,
    /// VXLAN network identifier, 24 bits, the same in the whole cluster.
    pub vni: u32,
    /// The smallest MTU below the tunnels among all nodes with this network; 0 = unknown: this node's own is used.
    pub underlay_mtu: u32,
    /// Without it, the network keeps the MTU that it was created with.
    #[serde(default)]
    pub changes_mtu: bool,
    /// Its containers on other nodes.
    pub remote: SharedSet<RemoteEndpoint>,
}

/// A container's interface on another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RemoteEndpoint {
    /// Its IPv4 address.
    pub ipv4: Option<Ipv4Addr>,
    /// Its IPv6 address.
    pub ipv6: Option<Ipv6Addr>,
    /// Its MAC. `None`: derived from the address, as on its node.
    pub mac: Option<Mac>,
    /// Address of that node.
    pub node: IpAddr,
}

impl RemoteEndpoint {
    /// One with an IPv4 address.
    pub fn new(ipv4: Ipv4Addr, node: IpAddr) -> RemoteEndpoint {
        RemoteEndpoint { ipv4: Some(ipv4), ipv6: None, mac: None, node }
    }

    /// Its addresses.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.ipv4.map(IpAddr::V4).into_iter().chain(self.ipv6.map(IpAddr::V6))
    }

    /// The destination MAC of frames to it.
    pub(crate) fn mac(&self) -> Option<Mac> {
        self.mac.or_else(|| self.addresses().next().map(Mac::from_address))
    }
}

/// A virtual address of a service: connections to it, on any port, go to one of the backends.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    /// The address. No container may have it. It should be in the network's subnet, which every sandbox can reach, also one without a
    /// default route.
    pub vip: IpAddr,
    /// Sandboxes on any of these networks can use it.
    pub networks: Vec<NetworkId>,
    /// The containers. Those of another address family are ignored. Without any, connections are refused at once.
    pub backends: Vec<Backend>,
}

/// A container behind a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Backend {
    /// Its address.
    pub address: IpAddr,
    /// Its share of new connections relative to the others. 0: it is draining, and keeps only established connections. Connections to a
    /// container that is not in the list are reset.
    pub weight: u16,
}

/// Ports that every node publishes, wherever the containers are, and the tunnel for their packets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mesh {
    /// VXLAN network identifier of that tunnel, different from those of all overlays.
    pub vni: u32,
    /// The ports.
    pub ports: Vec<Arc<MeshPort>>,
    /// Further containers to which programs of this host connect, each with the address of its node.
    #[serde(default, skip_serializing_if = "SharedSet::is_empty")]
    pub containers: SharedSet<(Ipv4Addr, IpAddr)>,
}

/// A port that every node publishes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MeshPort {
    /// Protocol.
    pub protocol: Protocol,
    /// Address of the host; `None`: all addresses. Nodes without this address do not publish the port.
    pub host_ip: Option<IpAddr>,
    /// Port of the host.
    pub port: u16,
    /// The containers. Without any, connections are refused at once.
    pub backends: Vec<MeshBackend>,
    /// Its containers have only internal networks, so it answers only the programs of this host.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_internal: bool,
    /// The IPv4 subnets that this host shares with its containers. They would answer clients from there directly.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub subnets: Vec<Prefix>,
}

/// A container behind a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MeshBackend {
    /// Its address.
    pub address: Ipv4Addr,
    /// Its port.
    pub target: u16,
    /// As [`Backend::weight`].
    pub weight: u16,
    /// Its node; `None`: this one.
    pub node: Option<IpAddr>,
}

/// A port of a container on this node that admits connections from the mesh.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Opening {
    /// The container's address.
    pub address: Ipv4Addr,
    /// Protocol.
    pub protocol: Protocol,
    /// The container's port.
    pub port: u16,
    /// It also admits the clients that other nodes forward. Otherwise only their own programs, such as their proxies.
    pub is_public: bool,
}

/// The result of [`crate::Netd::apply_cluster`].
#[derive(Debug, Default)]
pub struct ClusterReport {
    /// The applied version.
    pub version: u64,
    /// The changes that were made, one line each, in order.
    pub done: Vec<String>,
    /// Ports that are not published here because they are in use. They are tried again with the next call.
    pub refused: Vec<PortError>,
    /// The failures. The version is in effect only if there are none.
    pub failed: Vec<NetdError>,
}

impl ClusterReport {
    /// Whether the version is in effect.
    pub fn is_applied(&self) -> bool {
        self.failed.is_empty()
    }
}
