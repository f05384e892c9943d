//! Requests and answers about the cluster itself, and between its nodes.

pub mod backup;
pub mod encryption;
pub mod lease;
pub mod placement;
pub mod quorum;
pub mod trust;

use std::collections::BTreeSet;

use orch_notice::Notice;
use orch_spec::role::Role;
use serde::{Deserialize, Serialize};

use crate::stack::control::{NodeRole, NodeState};

use self::backup::BackupsView;
use self::quorum::Quorum;

/// Default port of a cluster.
pub const PORT: u16 = 7373;

/// The newest rule of the state machine that version 0.2.0 knows.
pub const RULES_OF_0_2: u32 = 26;
/// The newest rule that version 0.3 knows.
pub const RULES_OF_0_3: u32 = 27;

/// The cluster as one of its nodes sees it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ClusterView {
    /// Its id.
    pub id: String,
    /// Whether others can join.
    pub open: bool,
    /// The containers' traffic between nodes is encrypted; `None` on a worker, and from versions without encryption.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encrypted: Option<bool>,
    /// The node that answers.
    pub node: String,
    /// What that node is: `manager` or `worker`.
    #[cfg_attr(test, schemars(with = "String"))]
    pub role: NodeRole,
    /// Where it is reached; empty when it is alone.
    pub address: String,
    /// The leader's node; empty when there is none, or when a worker answers.
    pub leader: String,
    /// How many elections there were before this one, and tries of them; 0 where it is not known.
    #[serde(default)]
    pub term: u64,
    /// The managers.
    pub managers: Vec<PeerView>,
    /// Nodes of the managers whose votes count, when a manager answers: more than half of them must reach each other. An odd number;
    /// a manager that has just joined votes once it has caught up and the number stays odd.
    #[serde(default)]
    pub voters: Vec<String>,
    /// Which managers answer, and how many more may fail; when a manager answers.
    #[serde(default)]
    pub quorum: Option<Quorum>,
    /// All members, when a manager answers.
    pub members: Vec<PeerView>,
    /// SHA-256 of the CA's certificate, hexadecimal.
    pub authority: String,
    /// When the certificate of the node that answers ends, milliseconds since the epoch.
    pub certificate_until: Option<u64>,
    /// Whether that node is connected to a manager. Always true on a manager.
    pub connected: bool,
    /// Whether this node was removed from the cluster: its containers keep running until it leaves.
    #[serde(default)]
    pub removed: bool,
    /// The newest rule in force, when a manager answers: behaviour that changes once all managers know it.
    #[serde(default)]
    pub rules: u32,
    /// What each node runs, when a manager answers.
    #[serde(default)]
    pub versions: Vec<VersionView>,
    /// The former CA, while its certificates are accepted, too; when a manager answers.
    #[serde(default)]
    pub former_authority: Option<FormerAuthority>,
    /// Host names of the nodes that must join again, because the CA of their certificates was dropped by force.
    #[serde(default)]
    pub excluded: Vec<String>,
    /// The backups at an interval.
    #[serde(default)]
    pub backups: Option<BackupsView>,
}

impl ClusterView {
    /// Whether the node that answers is in a cluster, and was not removed from it.
    #[must_use]
    pub fn is_member(&self) -> bool {
        self.open && !self.removed
    }

    /// Whether containers may run on another node than the one that answers.
    #[must_use]
    pub fn has_other_nodes(&self) -> bool {
        self.role == NodeRole::Worker || self.members.len() > 1
    }
}

/// The version of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct VersionView {
    /// The node.
    pub node: String,
    /// Its host name.
    pub hostname: String,
    /// `manager` or `worker`.
    #[cfg_attr(test, schemars(with = "String"))]
    pub role: NodeRole,
    /// Version of its orch.
    pub version: String,
    /// The newest rule that it knows.
    pub rules: u32,
}

/// A replaced certificate authority that nodes or clients still depend on.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct FormerAuthority {
    /// SHA-256 of its certificate, hexadecimal.
    pub authority: String,
    /// When it was replaced, milliseconds since the epoch.
    pub replaced_at: u64,
    /// The nodes without a certificate of the present CA.
    pub nodes: Vec<OutdatedNode>,
    /// The client certificates that the present CA has not renewed.
    pub clients: Vec<String>,
}

/// A node without a certificate of the present CA.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct OutdatedNode {
    /// Its host name.
    pub hostname: String,
    /// `ready`, `suspect`, `down`.
    pub state: NodeState,
}

/// A node by its name and place.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PeerView {
    /// The node.
    pub node: String,
    /// `manager` or `worker`.
    #[cfg_attr(test, schemars(with = "String"))]
    pub role: NodeRole,
    /// `address:port`.
    pub address: String,
}

/// The managers as a node knows them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KnownManagers {
    /// The node that knows them.
    pub node: String,
    /// The managers with their addresses. A manager's own address is always right, those of others may be former ones.
    pub managers: Vec<PeerView>,
    /// Index of the state that lists them; 0 from a worker.
    pub index: u64,
}

/// Open a single host to further nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct InitRequest {
    /// Where others reach this node, an address or an interface, with or without `:port`; neither = the address of the default route.
    pub advertise: String,
    /// Where it listens, `address:port`; empty = the port of `advertise` at all addresses.
    pub listen: String,
    /// Life of node certificates in seconds; 0 = a week.
    pub certificate_life: u64,
    /// Encrypt the containers' traffic between nodes; `None` = if this host's kernel has WireGuard.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encryption: Option<bool>,
}

/// Join another host's cluster. A node of that cluster only learns where the managers are.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct JoinRequest {
    /// The token; a node of the cluster needs none.
    pub token: String,
    /// A manager: `address` or `address:port`.
    pub manager: String,
    /// Further managers.
    pub others: Vec<String>,
    /// See [`InitRequest::advertise`]; empty = the address that the connection to the manager has.
    pub advertise: String,
    /// See [`InitRequest::listen`].
    pub listen: String,
}

/// The node was admitted, and its agent restarts as a member; or it was a member already.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Joined {
    /// The cluster.
    pub cluster: String,
    /// The node.
    pub node: String,
    /// Its role.
    #[cfg_attr(test, schemars(with = "String"))]
    pub role: NodeRole,
    /// Warnings, such as a wrong clock.
    #[cfg_attr(test, schemars(with = "Vec<String>"))]
    pub warnings: Vec<Notice>,
    /// It was a member already, and has learned where the managers are.
    pub was_member: bool,
}

/// Leave the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct LeaveRequest {
    /// Also when no manager is reachable, when it is the last manager, or when it has the only copy of some data.
    pub force: bool,
}

/// A new token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TokenRequest {
    /// The role that it gives.
    #[cfg_attr(test, schemars(with = "crate::wire::schema::Role"))]
    pub role: Role,
    /// Revoke the earlier ones of this role.
    #[serde(default)]
    pub rotate: bool,
    /// Validity in seconds; 0 = unlimited; `None` = a day.
    #[serde(default)]
    pub life: Option<u64>,
    /// For one node only.
    #[serde(default)]
    pub once: bool,
}

/// A new token; its secret is returned only here.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TokenText {
    /// The whole token.
    pub token: String,
    /// Managers to join at.
    pub managers: Vec<String>,
    /// Expiry in milliseconds since the epoch; 0 = never.
    pub expires_at: u64,
}

/// A token as the cluster stores it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TokenView {
    /// Its public half.
    pub id: String,
    /// The role that it gives.
    #[cfg_attr(test, schemars(with = "crate::wire::schema::Role"))]
    pub role: Role,
    /// Expiry in milliseconds since the epoch; 0 = never.
    pub expires_at: u64,
    /// For one node only.
    pub once: bool,
    /// Milliseconds since the epoch.
    pub created_at: u64,
}

/// A certificate for a person or program.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ClientRequest {
    /// Its name.
    pub name: String,
    /// Its role: `read`, `deploy`, `admin`.
    #[cfg_attr(test, schemars(with = "crate::wire::schema::Role"))]
    pub role: Role,
    /// Validity in seconds; `None` = 90 days.
    #[serde(default)]
    pub life: Option<u64>,
    /// The only stacks that it may see and change, without access to the hosts; empty = all, without limits.
    #[serde(default)]
    pub stacks: BTreeSet<String>,
}

/// Certificate and key as text (PEM); the key is returned only here.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ClientCertificate {
    /// The name in it.
    pub name: String,
    /// The CA.
    pub ca: String,
    /// The certificate.
    pub cert: String,
    /// The key.
    pub key: String,
    /// Milliseconds since the epoch.
    pub expires_at: u64,
    /// Managers to connect to.
    pub managers: Vec<String>,
}

impl std::fmt::Debug for ClientCertificate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClientCertificate").field("name", &self.name).finish_non_exhaustive()
    }
}

/// A client certificate as the cluster stores it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ClientView {
    /// The name in it.
    pub name: String,
    /// Its role.
    #[cfg_attr(test, schemars(with = "crate::wire::schema::Role"))]
    pub role: Role,
    /// Milliseconds since the epoch.
    pub expires_at: u64,
    /// Milliseconds since the epoch.
    pub created_at: u64,
    /// The only stacks that it may see and change; empty = all.
    #[serde(default)]
    pub stacks: BTreeSet<String>,
}

/// Request of a new node to join.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdmissionRequest {
    /// Public half of its token.
    pub token: String,
    /// Secret half.
    pub secret: String,
    /// Its id.
    pub node: String,
    /// Its request for a certificate (PKCS #10, base 64).
    pub request: String,
    /// Where it is reached.
    pub address: String,
    /// Version of its orch.
    pub version: String,
    /// The newest rule of the replicated state that it knows; the first release knows none.
    #[serde(default)]
    pub rules: u32,
    /// Why it has no WireGuard.
    #[serde(default)]
    pub cannot_encrypt: Option<String>,
    /// Its clock, milliseconds since the epoch.
    pub now_ms: u64,
}

impl std::fmt::Debug for AdmissionRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AdmissionRequest").field("token", &self.token).field("node", &self.node).finish_non_exhaustive()
    }
}

/// Answer to an accepted [`AdmissionRequest`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Admission {
    /// The cluster's id.
    pub cluster: String,
    /// Its role.
    pub role: String,
    /// Its certificate (base 64).
    pub certificate: String,
    /// The CA's (base 64).
    pub authority: String,
    /// All trusted CAs; empty from an older manager.
    pub authorities: AuthorityCertificates,
    /// The managers.
    pub managers: Vec<PeerView>,
    /// Its number among the managers, when it is one.
    pub manager_number: Option<u64>,
    /// The cluster's clock, milliseconds since the epoch.
    pub now_ms: u64,
}

/// Request to renew a certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct CertificateRequest {
    /// Request (PKCS #10, base 64), signed by the key that the cluster knows.
    pub request: String,
    /// The generation of the CA of the sender's present certificate; see [`AuthorityPhase`].
    #[serde(default)]
    pub generation: Option<u32>,
}

/// The CAs' certificates that a node or client stores (base 64).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct AuthorityCertificates {
    /// The trusted ones; the first has issued the certificate.
    pub trusted: Vec<String>,
    /// Those to send with the certificate to peers that only know the former CA.
    pub links: Vec<String>,
}

/// The renewed certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct CertificateAnswer {
    /// It (base 64).
    pub certificate: String,
    /// The node's role.
    pub role: String,
    /// Its number among the managers, when it has become one.
    pub manager_number: Option<u64>,
    /// The CAs; empty from an older manager.
    pub authorities: AuthorityCertificates,
}

/// Request of a manager with a damaged raft log to rejoin under a new id.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadmissionRequest {
    /// Its former raft id, which is never reused.
    pub former: u64,
}

/// Answer to an accepted [`ReadmissionRequest`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Readmission {
    /// The node that sent the request.
    pub node: String,
    /// Its new raft id.
    pub manager_number: u64,
    /// The cluster's id.
    pub cluster: String,
}

/// The phase of the certificate authority's replacement, as a node's certificates show it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthorityPhase {
    /// How often the CA was replaced.
    pub generation: u32,
    /// Whether the former CA is trusted, too.
    pub trusts_former: bool,
    /// Whether the managers wait for the node to confirm its new certificate.
    #[serde(default)]
    pub pending: bool,
}
