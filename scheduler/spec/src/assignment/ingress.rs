//! The routes that every node serves, and what it reports about them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Backend, NodeId, TaskId};
use crate::ingress::{IpNet, Route};
use crate::model::ContentBytes;

/// Everything that a node's proxy needs.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct IngressAssignment {
    /// Index of the last change that the control plane may wait for.
    pub version: u64,
    /// The port of HTTP.
    pub http_port: u16,
    /// The port of HTTPS.
    pub https_port: u16,
    /// Clients whose forwarding headers count.
    pub trusted_proxies: Vec<IpNet>,
    /// The thumbprint of the ACME account's key, which answers all challenges.
    pub thumbprint: Option<String>,
    /// The routes.
    pub routes: Vec<RouteAssignment>,
    /// All containers that may have requests, also those that get no new ones. `ready`: their node answers.
    pub containers: Vec<Backend>,
    /// Certificates by host.
    pub certificates: BTreeMap<String, KeyedChain>,
}

/// A route with its containers.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteAssignment {
    /// The route.
    pub route: Route,
    /// Its stack.
    pub stack: String,
    /// Its service.
    pub service: String,
    /// The secret of `basic_auth`.
    pub users: Option<Arc<ContentBytes>>,
    /// A container is expected, so requests wait for one.
    pub waits: bool,
    /// The containers that get new requests.
    pub backends: Vec<RouteBackend>,
}

/// A container that gets requests.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RouteBackend {
    /// Its task.
    pub task: TaskId,
    /// Its name.
    pub container: String,
    /// Its address and port.
    pub address: SocketAddr,
    /// Its node.
    pub node: NodeId,
    /// It speaks HTTP/2.
    pub h2c: bool,
    /// It has `x-idle`, so a connection may have to wait for its start.
    pub sleeps: bool,
}

/// A chain of certificates with its private key.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct KeyedChain {
    /// PEM.
    pub chain: Arc<ContentBytes>,
    /// PEM.
    pub key: Arc<ContentBytes>,
}

/// The state of a node's proxy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct IngressReport {
    /// The [`IngressAssignment::version`] that it serves.
    pub version: u64,
    /// Tasks that get no new requests, and still have some.
    pub busy: BTreeSet<TaskId>,
    /// Why it does not serve a port.
    pub problems: Vec<String>,
}
