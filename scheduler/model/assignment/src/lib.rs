//! What the control plane assigns to a node, and what the node reports: the interface between control plane and agents.
//!
//! The control plane derives an [`Assignment`] from its replicated state, and the agent gets it, whole, whenever it changed; it makes the
//! host match it and answers with [`TaskStatus`] deltas. Both sides are level-triggered: an assignment is complete, so a lost one does no
//! harm, and a status is absolute, so a repeated one changes nothing. The types live in this crate because `core` makes them and the
//! agent consumes them, and neither may depend on the other. Clients of the API do not see them.
#![forbid(unsafe_code)]

mod assembler;
mod cluster;
mod encryption;
mod ingress;
mod ingress_rows;
mod parts;
pub mod placeholder;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use orch_spec::Holder;
use orch_spec::id::{NetworkName, NodeId, TaskId};
use orch_spec::lan::Lan;
use orch_spec::model::{ContentBytes, EffectiveRestart, ServiceSpec};
use orch_spec::task::{DesiredTask, PortAssignment, StandaloneOptions, TaskStatus};
use orch_stamp::{Expected, LocalCopy, Phase};
use serde::{Deserialize, Serialize};

pub use assembler::Assembler;
pub use cluster::{
    Backend, MeshAssignment, MeshPeer, MeshPortAssignment, OverlayAssignment, OverlayPeer, OwnTarget, RemoteEndpoint,
    ServiceAssignment,
};
pub use encryption::{EncryptionAssignment, EncryptionReport, EncryptionStep, NodeKeys};
pub use ingress::{
    Comparison, IngressAssignment, IngressReport, KeyedChain, LoginAssignment, RouteAnswers, RouteAssignment,
    RouteBackend, RouteRelease,
};
pub use orch_shared_set::{SetChange, SharedSet};
pub use parts::{Parts, RouteKey, Row, Table, Topic};

/// The complete desired state of one node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Assignment {
    /// Index of the state it was derived from; grows within one connection. The first one after a connect always counts.
    pub version: u64,
    /// The cluster of the manager. A container with another cluster's id is never touched, even when no task of this assignment
    /// matches it: a manager that lost its log comes back with a new id, and must not kill containers that it does not know.
    #[serde(default)]
    pub cluster: String,
    /// Networks that must exist here (those with a task here, and those created manually).
    pub networks: Vec<NetworkAssignment>,
    /// Networks to delete here; the agent answers [`NodeReport::NetworksRemoved`] for each, also for one it never had.
    #[serde(default)]
    pub removed_networks: Vec<NetworkName>,
    /// Named volumes that must exist here.
    pub volumes: Vec<VolumeAssignment>,
    /// Volumes to delete here once no task uses them; answered by [`NodeReport::VolumesRemoved`], also for one it never had.
    pub removed_volumes: Vec<String>,
    /// Copies of volumes that another node continues, with the phase that they take.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub retired_volumes: BTreeMap<String, Phase>,
    /// Copies of volumes that belong to deployed stacks but are not assigned here: a prune keeps them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub kept_volumes: BTreeSet<String>,
    /// Volumes that work in progress needs: nothing removes them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub held_volumes: BTreeMap<String, Holder>,
    /// The anonymous volumes that have a record. The agent answers [`NodeReport::VolumesRemoved`] for those that are gone.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub anonymous_volumes: BTreeSet<String>,
    /// The volumes whose data is recorded to be on this node. No standalone container gets an empty one in their place.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub volumes_with_data: BTreeSet<String>,
    /// The [`NodeReport::Volumes`] that the control plane wants.
    #[serde(default)]
    pub volume_reports: VolumeReports,
    /// Encryption between nodes; `None` = it is off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption: Option<EncryptionAssignment>,
    /// Tasks, in the order in which they were made. An unchanged one is shared with the assignment before, so neither is it copied nor compared.
    pub tasks: Vec<Arc<TaskAssignment>>,
    /// Name → addresses for the embedded DNS, per network.
    pub names: SharedSet<NameAssignment>,
    /// Services on this node's networks, for load balancing. Empty on a host that is alone.
    #[serde(default)]
    pub services: Vec<Arc<ServiceAssignment>>,
    /// Ports that every node publishes. Empty on a host that is alone.
    #[serde(default)]
    pub mesh_ports: Vec<Arc<MeshPortAssignment>>,
    /// How such ports reach other nodes; `None` on a host that is alone.
    #[serde(default)]
    pub mesh: Option<MeshAssignment>,
    /// The routes that it serves; `None` = nothing listens.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ingress: Option<Arc<IngressAssignment>>,
    /// The rules for pulls while no manager answers.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub trust: Arc<BTreeSet<orch_spec::trust::TrustRule>>,
    /// Index of the last change of `names`, `services`, `mesh_ports` and of the networks' remote endpoints on this node; 0 on a host that
    /// is alone. The agent answers [`NodeReport::Applied`] with it as soon as name server, load balancer and forwarding have it: a task is
    /// stopped only after every node has removed it from load balancing.
    #[serde(default)]
    pub endpoints_version: u64,
    /// Index of the last entry that stopped or removed a task with a lease here: it may run elsewhere since. The node ignores renewals of its
    /// leases that need a newer assignment.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub lease_removed_at: u64,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "as serde calls it")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// One network on a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NetworkAssignment {
    /// Full name; the key.
    pub name: NetworkName,
    /// The stack it belongs to; empty if created manually.
    pub stack: String,
    /// The key in the file (`default`, `front`), which is its name in DNS.
    pub key: String,
    /// IPv4 subnet in CIDR form, when the network has IPv4.
    pub subnet4: Option<String>,
    /// The bridge's address in that subnet.
    pub gateway4: Option<Ipv4Addr>,
    /// IPv6 subnet in CIDR form, when the network has IPv6.
    pub subnet6: Option<String>,
    /// The bridge's address in that subnet.
    pub gateway6: Option<Ipv6Addr>,
    /// No route out of the network.
    pub internal: bool,
    /// Containers on it reach each other (Docker's enable_icc).
    pub icc: bool,
    /// Link MTU in bytes; 0 = the egress link's, at most 1500.
    pub mtu: u32,
    /// The LAN of the host that its containers are on; `None` = it is a bridge.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lan: Option<Lan>,
    /// Driver options as the file gives them.
    #[serde(default)]
    pub driver_opts: BTreeMap<String, String>,
    /// Labels.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// How it extends to other nodes; `None` = this host only.
    #[serde(default)]
    pub overlay: Option<OverlayAssignment>,
}

/// Which copies of volumes a node reports.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VolumeReports {
    /// None: a manager could not read the report.
    #[default]
    None,
    /// All: the control plane knows none.
    All,
    /// Those that have changed.
    Changes,
}

/// One named volume on a node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct VolumeAssignment {
    /// Full name; the key.
    pub name: String,
    /// The stack it belongs to; empty if created manually.
    pub stack: String,
    /// Must exist already; never made or deleted.
    pub external: bool,
    /// `local` only for now.
    pub driver: String,
    /// `type`, `o`, `device` of the local driver.
    #[serde(default)]
    pub driver_opts: BTreeMap<String, String>,
    /// Labels.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// The copy that tasks may start on; `None` = any, and a missing one is created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<Expected>,
    /// Why its tasks wait for a person; else empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub problem: String,
    /// The move that copies it to another node: nothing may write to it. Else empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub held_for: String,
}

/// One task on a node: everything the agent needs, all names resolved.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskAssignment {
    /// Identity.
    pub id: TaskId,
    /// Stack and service it belongs to.
    pub stack: String,
    /// See `stack`.
    pub service: String,
    /// Replica number from 1; 0 for a one-off (`orch run`).
    pub slot: u32,
    /// The container's name: `<stack>-<service>-<slot>`, or the file's `container_name`.
    pub container_name: String,
    /// The host name of an earlier container of its replica, which takes the place of its short ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_name: Option<String>,
    /// The service's specification.
    pub spec: Arc<ServiceSpec>,
    /// Digest of what would force a new container.
    pub spec_hash: String,
    /// Image id it was planned with (`sha256:…`); empty when it was not known.
    pub image_id: String,
    /// Its digest in the registry, where the tag is expected to move on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image_digest: Option<String>,
    /// Its desired state.
    pub desired: DesiredTask,
    /// Grows by one for every `restart`: an agent that ran an older generation stops and starts the container once.
    pub restart_generation: u64,
    /// Overrides of the grace period (seconds, negative = no limit) and stop signal for this stop.
    pub stop_timeout: Option<i64>,
    /// See `stop_timeout`.
    pub stop_signal: Option<String>,
    /// Remove its anonymous volumes with it.
    pub remove_volumes: bool,
    /// Where its network comes from.
    pub network: TaskNetwork,
    /// Task whose PID namespace it joins (`pid: service:x`), when not private or host.
    pub pid_of: Option<TaskId>,
    /// Task whose IPC namespace it joins.
    pub ipc_of: Option<TaskId>,
    /// Named volumes by the key in the file → full name.
    pub volumes: BTreeMap<String, String>,
    /// Secrets and configs as files.
    pub files: Vec<FileAssignment>,
    /// Anonymous volumes start empty instead of being taken over from the slot's former container (`-V`).
    pub renew_anonymous_volumes: bool,
    /// The earlier task whose new anonymous volumes it continues.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub anonymous_volumes_of: Option<TaskId>,
    /// It is removed without a replacement, and has anonymous volumes other than its slot's first ones. A later task of the slot starts
    /// with the slot's, so they take their place.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub bequeaths_volumes: bool,
    /// Its log goes to the history although its volumes are removed, as those of a step and of a replaced run always are.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_log: bool,
    /// Started by `orch run`: no service name in DNS, no restart.
    pub one_off: bool,
    /// Its standard input stays open when an attached client closes it or goes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_stdin: bool,
    /// Start it again when its host or shim went down, regardless of its restart policy.
    #[serde(default)]
    pub comes_back: bool,
    /// The restart policy if the file has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_restart: Option<EffectiveRestart>,
    /// Fail if the requested GPUs and CDI devices are not available. Without this such requests have no effect.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_devices: bool,
    /// How long its container runs without contact to the leader, milliseconds; `None` = it is not stopped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_ms: Option<u64>,
    /// Its log driver takes effect.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sends_logs: bool,
    /// The ports on which it gets requests of the ingress; `None` = that of its image.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub route_ports: BTreeSet<Option<u16>>,
    /// How long it is unused before it sleeps, milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle_ms: Option<u64>,
    /// Grows with each `start` that finds it asleep.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub wakes: u64,
    /// The number of a stop that may have crossed a start. The node repeats it in the task's status.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unconfirmed_stop: Option<u64>,
    /// The init containers that run before its first start.
    #[serde(default, skip_serializing_if = "PreStart::is_none")]
    pub pre_start: PreStart,
    /// The files of its stack, for the labels that Compose's tools read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stack_files: Arc<Vec<String>>,
    /// Further settings of a standalone container.
    #[serde(default, skip_serializing_if = "StandaloneOptions::is_empty")]
    pub options: StandaloneOptions,
    /// Swarm's rules hold: placeholders are filled, and a container that turns unhealthy is restarted by its policy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_cluster: bool,
}

impl TaskAssignment {
    /// The `hostname` of its service, else the host name that its replica keeps.
    pub fn given_host_name(&self) -> Option<&str> {
        self.spec.hostname.as_deref().or(self.host_name.as_deref())
    }

    /// What happens when its container exits.
    pub fn restart_policy(&self) -> Option<EffectiveRestart> {
        self.spec.restart_policy().or(self.default_restart)
    }
}

/// Which of a service's `pre_start` steps run before a replica's first start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PreStart {
    /// None.
    #[default]
    None,
    /// Those with `per_replica`: another replica has run the rest.
    PerReplica,
    /// All.
    All,
}

impl PreStart {
    fn is_none(&self) -> bool {
        *self == Self::None
    }
}

/// Where a task's network comes from.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TaskNetwork {
    /// Only `lo`.
    #[default]
    None,
    /// The host's.
    Host,
    /// That of another task (`network_mode: service:x`).
    Task(TaskId),
    /// Its own, with these endpoints and published ports.
    Endpoints {
        /// The first has the main address. Interfaces without a name are numbered in this order.
        endpoints: Vec<EndpointAssignment>,
        /// Ports published on this node.
        ports: Vec<PortAssignment>,
    },
}

/// One attachment of a task to a network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointAssignment {
    /// The network.
    pub network: NetworkName,
    /// Address, allocated by the control plane.
    pub ipv4: Option<Ipv4Addr>,
    /// Address, where the network has IPv6.
    pub ipv6: Option<Ipv6Addr>,
    /// MAC the file asks for; else derived from the address.
    pub mac: Option<String>,
    /// Interface name the file asks for; else `ethN`.
    pub interface_name: Option<String>,
    /// The highest one gives the default route; ties go to the first name.
    pub gw_priority: i32,
    /// Names that only this container sees (`links`): alias → service.
    #[serde(default)]
    pub links: BTreeMap<String, String>,
    /// Further addresses of the interface, which no pool manages.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub link_local: Vec<IpAddr>,
}

/// A secret or config as a file in a container.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileAssignment {
    /// Absolute path inside.
    pub target: String,
    /// The bytes.
    pub content: Arc<ContentBytes>,
    /// sha256 of them in hex.
    pub digest: String,
    /// Owner, group and permission bits.
    pub uid: u32,
    /// See `uid`.
    pub gid: u32,
    /// See `uid`.
    pub mode: u32,
    /// Secret (content is never shown) or config.
    pub secret: bool,
    /// Its name outside of the stack.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// It does not belong to the stack: it was created manually, and services that use it follow its changes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub external: bool,
}

/// CDI devices of a node as labels, `vendor.com/class` → `device,device`: for constraints (`engine.labels.vendor.com/class exists`).
pub fn device_labels(names: &[String]) -> BTreeMap<String, String> {
    let mut labels: BTreeMap<String, String> = BTreeMap::new();
    for (class, device) in names.iter().filter_map(|name| name.split_once('=')) {
        let devices = labels.entry(class.to_owned()).or_default();
        if !devices.is_empty() {
            devices.push(',');
        }
        devices.push_str(device);
    }
    labels
}

impl NodeFacts {
    /// The label that lists the architectures which the node emulates, separated by commas.
    pub const EMULATED: &str = "orch.emulated";
    /// The label that lists the host's [pools of addresses](orch_spec::address_pool), separated by commas.
    pub const ADDRESS_POOLS: &str = "orch.address-pools";
    /// The label that names the node's data directory, unless it is the usual one.
    pub const DATA_DIR: &str = "orch.data-dir";
    /// The label that names the node's data directory while its disk is nearly full.
    pub const DISK_LOW: &str = "orch.disk-low";
    /// Beside that label: what is left of the disk, for people.
    pub const DISK_REST: &str = "orch.disk-rest";
    /// Beside that label: the node needs all its images, so a prune does not help.
    pub const DISK_NEEDED: &str = "orch.disk-needed";
    /// The label that says, for people, which packets the node loses and why.
    pub const BROKEN_PATHS: &str = "orch.broken-paths";
    /// Beside that label, if each of those paths leads to a known other node: the addresses of these nodes, with commas between them.
    pub const BROKEN_PATH_PEERS: &str = "orch.broken-path-peers";
    /// The label that lists the keys of services which the node carries out, and an older one would ignore.
    pub const ABILITIES: &str = "orch.abilities";
    /// In that list: the node can encrypt its tunnels.
    pub const ENCRYPTION: &str = "encryption";
    /// In that list: the node reports [`TaskStatus::confirmed_stop`].
    pub const CONFIRMED_STOPS: &str = "confirmed-stops";
    /// In that list: the node answers [`Assignment::anonymous_volumes`].
    pub const ANONYMOUS_VOLUMES: &str = "anonymous-volumes";
    /// In that list: the node's proxy knows the keys of [`Route::has_newer_keys`](orch_spec::ingress::Route::has_newer_keys), hashed
    /// passwords and containers on the network of their host.
    pub const ROUTE_KEYS: &str = "route-keys";
    /// In that list: the node's proxy knows the keys of [`Route::has_keys_of_0_5`](orch_spec::ingress::Route::has_keys_of_0_5).
    pub const CLIENT_LIMITS: &str = "client-limits";
    /// In that list: the node knows `userns_mode: keep-id`.
    pub const KEEP_ID: &str = "keep-id";
    /// In that list: the node knows the links `#.SERVICE` and `STACK-SERVICE-#`, which stand for one link for each replica.
    pub const REPLICA_LINKS: &str = "replica-links";
    /// In that list: the node changes the MTU of running networks.
    pub const CHANGING_MTU: &str = "changing-mtu";
    /// In that list: the node prefers `NAME.STACK` to `NAME`, whatever the order of a container's networks.
    pub const STACK_NAMES: &str = "stack-names";
    /// In that list: the node moves a removed volume into the snapshot that holds it.
    pub const SAVED_REMOVALS: &str = "saved-removals";
    /// The label that lists the cgroup controllers which the node lacks.
    pub const MISSING_CONTROLLERS: &str = "orch.missing-controllers";

    /// Whether the list in this label has the item.
    pub fn lists(&self, label: &str, item: &str) -> bool {
        self.labels.get(label).is_some_and(|list| list.split(',').any(|listed| listed == item))
    }

    /// CDI names of the devices that the node has: the reverse of [`device_labels`]. No other label has a slash.
    pub fn cdi_devices(&self) -> Vec<String> {
        let classes = self.labels.iter().filter(|(class, _)| class.contains('/'));
        classes.flat_map(|(class, devices)| devices.split(',').map(move |device| format!("{class}={device}"))).collect()
    }
}

impl std::fmt::Debug for FileAssignment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // A short secret could be guessed from its digest.
        let digest = (!self.secret).then_some(&self.digest);
        f.debug_struct("FileAssignment").field("target", &self.target).field("digest", &digest).finish_non_exhaustive()
    }
}

/// Addresses of one name on one network.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NameAssignment {
    /// The network.
    pub network: NetworkName,
    /// Lower-case name without the network's suffix: service, `<service>.<stack>`, alias, container name, `<slot>.<service>`.
    pub name: String,
    /// Addresses of the tasks that answer to it now; empty for a name that is declared but has nothing running.
    pub addresses: Vec<IpAddr>,
}

impl NameAssignment {
    /// Marks a container's host name or short ID, which resolves only if nothing else has that name. With the dot, agents before 0.4.0
    /// serve it as a name that no client asks for, and never take it for a reverse name.
    pub const HOST_MARK: &str = "._host";

    /// Marks the reverse name of a container's addresses. Without such an entry, that is the longest name without a dot that only they have.
    pub const REVERSE_MARK: &str = "._reverse";

    /// The entry that makes a container's name the reverse name of its addresses.
    pub fn of_reverse(name: &str) -> String {
        format!("{}{}", name.to_ascii_lowercase(), Self::REVERSE_MARK)
    }

    /// A host name or short ID, as it is assigned.
    pub fn of_host(name: &str) -> String {
        format!("{}{}", name.trim_end_matches('.').to_ascii_lowercase(), Self::HOST_MARK)
    }

    /// Selects the entries of one name on one network, for [`SharedSet::range`].
    pub fn named(network: &NetworkName, name: &str) -> impl Fn(&Self) -> std::cmp::Ordering {
        move |it| (&it.network, it.name.as_str()).cmp(&(network, name))
    }
}

/// What a node reports about itself.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeFacts {
    /// Identity, made once and kept in the data dir.
    pub id: NodeId,
    /// Its host name.
    pub hostname: String,
    /// Subnets that the host routes or holds, its addresses and its gateways, in CIDR form: new networks keep out of them.
    pub routes: Vec<String>,
    /// Usable CPUs.
    pub cpus: u32,
    /// Memory in bytes.
    pub memory: u64,
    /// `linux/amd64` and the like.
    pub platform: String,
    /// Version of its orch.
    pub version: String,
    /// Where other nodes reach its containers; `None` on a host that is alone.
    #[serde(default)]
    pub address: Option<IpAddr>,
    /// MTU of the link with that address in bytes; 0 = not known.
    #[serde(default)]
    pub mtu: u32,
    /// Labels that the node gives itself (`engine.labels.x` in constraints), beside those that people give in the cluster: its devices, see
    /// [`device_labels`].
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// Processes that may exist at once; 0 = not known, and then not counted.
    #[serde(default)]
    pub pids: u64,
    /// Countable resources from its configuration, by kind.
    #[serde(default)]
    pub generic_resources: BTreeMap<String, i64>,
}

/// One message from a node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeReport {
    /// Facts; the first message after a connect.
    Facts(NodeFacts),
    /// Statuses that changed, coalesced.
    Tasks(Vec<TaskStatus>),
    /// Networks of an earlier assignment that are gone from the node.
    NetworksRemoved(Vec<NetworkName>),
    /// Volumes that are gone from the node, or could not be removed (with the reason).
    VolumesRemoved(Vec<(String, Option<String>)>),
    /// The node's copies of named volumes.
    Volumes {
        /// The node has no others; else these have changed.
        all: bool,
        /// By name.
        copies: BTreeMap<String, LocalCopy>,
    },
    /// Name server, load balancer and forwarding have applied the assignment with this [`Assignment::endpoints_version`].
    Applied {
        /// The version.
        version: u64,
    },
    /// The state of its proxy, while it has routes.
    Ingress(IngressReport),
    /// The state of its encryption. Sent only for an [`Assignment::encryption`], so older managers never get it.
    Encryption(EncryptionReport),
    /// A log driver has dropped lines. Sent only to managers that ask for reports of volumes: older ones cannot read it.
    LogsDropped(orch_spec::log_driver::DroppedLines),
    /// Nodes that packets of containers do not reach properly, and why; always the complete list. The entry of the reporting node itself
    /// names the ports that it does not publish because another program uses them, separated by [`UNPUBLISHED_SEPARATOR`]: managers of the
    /// first release know no other report for it.
    Underlay(BTreeMap<NodeId, String>),
}

/// Separates the ports that a node does not publish, each with its reason.
pub const UNPUBLISHED_SEPARATOR: &str = "; ";
