//! What a change makes worse for a stack's data, access, runs or protection.

mod sentence;

use std::net::IpAddr;

use orch_spec::id::NodeId;
use orch_spec::model::PortSpec;
use serde::{Deserialize, Serialize};

/// One difference for the worse. Its `Display` is the sentence for people.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Consequence {
    /// A path that a service has written to shows other data. It may lie within a former mount.
    OtherData { service: String, path: String, before: Store, after: Store },
    /// Such a path has no mount any more. `moved_to`: where the service finds that data now.
    LostMount { service: String, path: String, store: Store, moved_to: Option<String> },
    /// Only in the records of 0.4: a folder that had files before its first writer has given way to that of another checkout, or to none.
    OtherCheckout { service: String, path: String, before: Store, after: Option<Store> },
    /// A new tmpfs hides a part of the data that is mounted above it.
    CoveredByMemory { service: String, path: String, store: Store },
    /// A new image declares its volume at the path `new`, so the anonymous volume at `path` stays behind.
    MovedImageVolume { service: String, path: String, new: String },
    /// A service takes the place of a `former` one, whose anonymous volumes belong to that name.
    RenamedVolume { service: String, former: String, path: String },
    /// A service leaves the node of its folder for one that has other files at that path.
    OtherNode { service: String, folder: String, hostname: String, node: NodeId },
    /// A folder that a service has written to is gone from its node.
    GoneFolder { service: String, folder: String },
    /// A service can write to a path of the host that it could not before.
    WritablePath { service: String, folder: String },
    /// A service with data is removed.
    RemovedService { service: String, store: Store },
    /// A service begins to write to data that another stack writes to. `is_its_own`: that stack has filled this very folder.
    SharedData { service: String, store: Store, other_stack: String, is_its_own: bool },
    /// The replicas of a service of Swarm write to one volume. Its file may count on a volume for each node.
    SharedByReplicas { service: String, volume: String },
    /// A replica has left the node that has its anonymous volumes.
    LeftVolume { service: String, slot: u32, paths: Vec<String>, node: NodeId, hostname: String },
    /// A service may get another node than the one that has its anonymous volumes.
    StayingVolume { service: String, paths: String },
    /// New containers do not get the anonymous volumes of their predecessors.
    EmptyVolume { service: String, paths: String },
    /// A service begins to run on every node, and only one has its data.
    BecomesGlobal { service: String, store: Store, hostname: String },
    /// A service inherits the volumes of a global one, so no node has its data for good.
    InheritsFromGlobal { service: String, source: String },
    /// A service has left a node on which it has written to a folder.
    LeftFolder { service: String, folder: String, hostname: String, node: NodeId },
    /// A single replica gets `order: start-first`, so two containers write to its data during each update.
    TwoWriters { service: String, store: Store },
    /// A failover has brought back an older state of a volume. `at`: milliseconds since the epoch.
    LostWrites { volume: String, hostname: String, seconds: u64, at: u64 },
    /// A service gets a content of a secret that is not the newest one.
    FormerSecret { service: String, secret: String, digest: String },
    /// A published port is reachable from more machines. `before`: the addresses that it had.
    WiderPort { service: String, port: OpenPort, before: Vec<IpAddr> },
    /// Other machines reach a port that was not published.
    NewPort { service: String, port: OpenPort },
    /// Requests that a route has refused reach a service, which may belong to another stack.
    OpenPath { stack: String, service: String, host: String, path: String, lifted: Lifted },
    /// A service gets requests without restrictions that no route has had.
    NewRoute { service: String, host: String, path: String },
    /// A service stays, and no route serves its host name any more.
    LostHost { service: String, host: String },
    /// A published port leads to what a route guards.
    UnguardedPort { service: String, port: OpenPort, route: String },
    /// A new route leads to what only restricted routes of its service have led to.
    UnguardedRoute { service: String, host: String, path: String, route: String },
    /// A port of the file is not published, because all networks of its service are internal.
    UnpublishedPort { service: String, port: OpenPort },
    /// A service can connect to more destinations.
    WayOut { service: String, opening: Opening },
    /// A service joins a network that other stacks use.
    SharedNetwork { service: String, network: String },
    /// A service gets a right on its host. `is_new`: the stack has not had the service.
    HostRight { service: String, right: String, is_new: bool },
    /// A service that has completed runs again. `is_tool`: not every `up` runs it.
    RunsAgain { service: String, is_tool: bool },
    /// A stopped service starts.
    Starts { service: String },
    /// A service begins to act without a request, because of this key.
    Unattended { service: String, key: String },
    /// Data has less protection.
    LessProtection(Protection),
    /// What a leader of a later version has found. It is stored as it came, so a new kind needs no level.
    #[serde(untagged)]
    Unknown(serde_json::Value),
}

/// Which data a mount shows.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Store {
    Volume {
        name: String,
        subpath: Option<String>,
    },
    /// A folder or file of the host.
    Path(String),
    /// The anonymous volume of each replica.
    Anonymous,
}

/// A published port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenPort {
    /// The address of the host; `None` = all.
    pub address: Option<IpAddr>,
    /// The port or range of the host; `None` = any free one.
    pub published: Option<String>,
    /// The port of the container.
    pub target: u16,
    pub protocol: String,
}

impl OpenPort {
    pub(crate) fn of(port: &PortSpec) -> Self {
        // Without `..`, so that a new key must be judged here.
        let PortSpec { host_ip, published, target, protocol, mode: _, name: _, app_protocol: _ } = port;
        Self {
            address: host_ip.filter(|address| !address.is_unspecified()),
            published: published.map(|range| range.to_string()),
            target: *target,
            protocol: protocol.to_string(),
        }
    }

    pub(crate) fn is_local(&self) -> bool {
        self.address.is_some_and(|address| address.is_loopback())
    }

    /// Whether a machine that reaches `other` reaches this port, too.
    pub(crate) fn is_as_open_as(&self, other: &Self) -> bool {
        other.is_local() || self.address.is_none() || self.address == other.address
    }

    /// Whether both are one port in two versions of a service.
    pub(crate) fn is_same_as(&self, other: &Self) -> bool {
        self.protocol == other.protocol
            && (self.target == other.target || self.published.is_some() && self.published == other.published)
    }
}

/// The restriction that requests lose.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Lifted {
    BasicAuth,
    ForwardAuth,
    Allow,
    /// `allow` has further addresses.
    PartOfAllow,
}

/// How the way out of a service opens.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Opening {
    /// The service had only internal networks, or none.
    NotInternal,
    NoEgress,
    WiderEgress,
}

/// The protection that ends.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Protection {
    Schedule {
        stack: String,
        has_backups: bool,
    },
    /// `is_moved`: the backups go to another repository.
    Repository {
        stack: String,
        is_moved: bool,
    },
    BeforeUp {
        stack: String,
    },
    Verification {
        stack: String,
    },
    /// The schedule has longer gaps.
    Frequency {
        stack: String,
    },
    /// `keep` is smaller.
    Retention {
        stack: String,
    },
    /// The backups get a passphrase again that was replaced.
    FormerPassphrase {
        stack: String,
    },
    /// Snapshots leave this data out.
    Snapshots(Store),
    Replica {
        volume: String,
    },
    ReplicaInterval {
        volume: String,
    },
    /// A volume keeps its replica, but its service also writes to `beside`, which has none.
    Failover {
        volume: String,
        beside: Store,
    },
}

impl Consequence {
    /// The name in JSON.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::OtherData { .. } | Self::OtherNode { .. } | Self::GoneFolder { .. } => "other-data",
            Self::OtherCheckout { .. } => "other-checkout",
            Self::LostMount { .. }
            | Self::RenamedVolume { .. }
            | Self::MovedImageVolume { .. }
            | Self::CoveredByMemory { .. } => "lost-mount",
            Self::RemovedService { .. } => "removed-service",
            Self::SharedData { .. } | Self::SharedByReplicas { .. } | Self::TwoWriters { .. } => "shared-data",
            Self::LeftVolume { .. }
            | Self::LeftFolder { .. }
            | Self::StayingVolume { .. }
            | Self::EmptyVolume { .. }
            | Self::BecomesGlobal { .. }
            | Self::InheritsFromGlobal { .. } => "left-volume",
            Self::LostWrites { .. } => "lost-writes",
            Self::FormerSecret { .. } => "former-secret",
            Self::WiderPort { .. } | Self::NewPort { .. } => "open-port",
            Self::OpenPath { .. } | Self::NewRoute { .. } | Self::UnguardedRoute { .. } => "open-path",
            Self::LostHost { .. } => "lost-host",
            Self::UnguardedPort { .. } => "unguarded-port",
            Self::UnpublishedPort { .. } => "unpublished-port",
            Self::WayOut { .. } => "way-out",
            Self::SharedNetwork { .. } => "shared-network",
            Self::HostRight { .. } | Self::WritablePath { .. } => "host-right",
            Self::RunsAgain { .. } => "runs-again",
            Self::Starts { .. } => "starts",
            Self::Unattended { .. } => "unattended",
            Self::LessProtection(_) => "less-protection",
            Self::Unknown(_) => "unknown",
        }
    }

    /// The service that it concerns; `None` for that of a volume or of the whole stack.
    pub fn service(&self) -> Option<&String> {
        match self {
            Self::OtherData { service, .. }
            | Self::LostMount { service, .. }
            | Self::OtherCheckout { service, .. }
            | Self::RenamedVolume { service, .. }
            | Self::CoveredByMemory { service, .. }
            | Self::OtherNode { service, .. }
            | Self::GoneFolder { service, .. }
            | Self::WritablePath { service, .. }
            | Self::NewRoute { service, .. }
            | Self::LostHost { service, .. }
            | Self::RemovedService { service, .. }
            | Self::SharedData { service, .. }
            | Self::SharedByReplicas { service, .. }
            | Self::LeftVolume { service, .. }
            | Self::LeftFolder { service, .. }
            | Self::StayingVolume { service, .. }
            | Self::EmptyVolume { service, .. }
            | Self::BecomesGlobal { service, .. }
            | Self::InheritsFromGlobal { service, .. }
            | Self::MovedImageVolume { service, .. }
            | Self::TwoWriters { service, .. }
            | Self::UnguardedRoute { service, .. }
            | Self::FormerSecret { service, .. }
            | Self::WiderPort { service, .. }
            | Self::NewPort { service, .. }
            | Self::OpenPath { service, .. }
            | Self::UnguardedPort { service, .. }
            | Self::UnpublishedPort { service, .. }
            | Self::WayOut { service, .. }
            | Self::SharedNetwork { service, .. }
            | Self::HostRight { service, .. }
            | Self::RunsAgain { service, .. }
            | Self::Starts { service }
            | Self::Unattended { service, .. } => Some(service),
            Self::LostWrites { .. } | Self::LessProtection(_) | Self::Unknown(_) => None,
        }
    }

    /// The object of its problem: a service, a volume, or else the stack.
    pub(crate) fn object<'s>(&'s self, stack: &'s str) -> &'s str {
        match self {
            Self::LostWrites { volume, .. } => volume,
            _ => self.service().map_or(stack, String::as_str),
        }
    }
}
