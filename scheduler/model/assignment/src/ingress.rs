//! The routes that every node serves, and what it reports about them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Backend, NodeId, SharedSet, TaskId};
use orch_spec::ingress::{IpNet, Route};
use orch_spec::model::ContentBytes;

/// Everything that a node's proxy needs.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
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
    /// The thumbprint of the ACME account's key, with which the proxy answers challenges.
    pub thumbprint: Option<String>,
    /// By host, the token of the order in progress. `None`: the managers do not record tokens, so every one is answered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tokens: Option<BTreeMap<String, String>>,
    /// The routes, in the order of their stacks.
    pub routes: Vec<Arc<RouteAssignment>>,
    /// All containers that may have requests, also those that get no new ones. `ready`: their node answers.
    pub containers: SharedSet<Backend>,
    /// The same for containers on the network of their host. Their addresses are those of nodes, and need no tunnel.
    #[serde(skip_serializing_if = "SharedSet::is_empty")]
    pub hosts: SharedSet<Backend>,
    /// Certificates by host.
    pub certificates: Arc<BTreeMap<String, KeyedChain>>,
}

/// A route with its containers.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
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
    /// Present if a route of its service has `forward_auth`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub login: Option<LoginAssignment>,
    /// The release that its answers count for. `None`: the managers do not judge answers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub release: Option<RouteRelease>,
}

/// The present release of a route's stack.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteRelease {
    /// Its log index. Numbers of releases begin again after `down -v`.
    pub index: u64,
    /// The [`RouteBackend::version`] of the containers that belong to it. Others answer for the former release.
    pub version: u64,
    /// It brings an earlier version back.
    pub is_way_back: bool,
    /// The release before it was not good, so it is compared with the last one that was.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub follows_bad: bool,
    /// It is being deployed, and another service has no ready container. So errors say nothing about the release.
    pub is_incomplete: bool,
    /// While it is being deployed: the last start of another service's container, seconds since the epoch.
    pub others_started_at: u64,
}

/// The part of a route whose service believes the identity that `forward_auth` has found.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct LoginAssignment {
    /// The route's `allow`. That of [`RouteAssignment::route`] is empty, so a proxy that does not know this type refuses all clients.
    pub allow: Option<Vec<IpNet>>,
    /// The `headers` of every `forward_auth` of the service. No client may send them by any of its routes.
    pub headers: BTreeSet<String>,
    /// A container is expected for the route's own `forward_auth`.
    pub waits: bool,
    /// The containers that decide about its requests.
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
    /// It speaks TLS.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub https: bool,
    /// It is on the network of its host.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_on_host: bool,
    /// Stands for its specification and its image.
    #[serde(default)]
    pub version: u64,
}

/// A chain of certificates with its private key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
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
    /// The routes that have server errors, or whose release is new.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub answers: Vec<RouteAnswers>,
}

/// What a proxy has seen of the answers of one service for one host. It has no counts, because each change is an entry of the log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteAnswers {
    /// The stack.
    pub stack: String,
    /// The service.
    pub service: String,
    /// The host of the route.
    pub host: String,
    /// The [`RouteRelease::index`].
    pub release: u64,
    /// How that release compares with the former one.
    pub comparison: Comparison,
    /// The percentage of server errors, if it is high.
    pub error_percent: Option<u8>,
    /// When it became high or the release worse, milliseconds since the epoch.
    pub since: Option<u64>,
    /// The [`RouteRelease::index`] of the release that has brought these errors, if one has.
    pub culprit: Option<u64>,
}

/// How the answers of a release compare with those of the former one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Comparison {
    /// The former release has answered no request, or is long ago.
    #[default]
    Unknown,
    /// No request fails that the former release has answered.
    Equal,
    /// Some do, but too few to prove anything.
    Doubtful,
    /// Enough of them fail.
    Worse,
}
