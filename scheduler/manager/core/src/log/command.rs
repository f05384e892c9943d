//! The entries of the log: commands, and the outcome of applying one.

mod data;
mod name;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use orch_assignment::NodeReport;
use orch_spec::id::{NetworkName, NodeId, TaskId};
use orch_spec::model::{ContentBytes, ServiceSpec, StackSpec, VolumeSpec};
pub use orch_spec::request::{Action, UpOptions};
use orch_spec::request::{Change, Goal};
use orch_spec::task::{DesiredTask, TaskStatus};
use orch_spec::trust::TrustRule;
use serde::{Deserialize, Serialize};

pub use self::data::{DataCommand, Naming, Reset, RestoreStack, RestoreTarget, Spared};
use crate::answer::{Answer, Changes};
use crate::error::Refusal;
use crate::log::review::Review;
use crate::moment::Moment;
use crate::state::{
    Availability, BackupCommand, ClusterSettings, CopiedFiles, Finding, Initiator, MemberChange, NodeState, ObjectKind,
    ReportOrder, SecurityCommand,
};

/// A log entry.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Entry {
    /// The proposer's clock, milliseconds since the epoch: for timestamps and for the expiry of tokens.
    pub now_ms: u64,
    /// The log's time, for timers: it advances with the leader's monotonic clock. `None` = `now_ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_ms: Option<u64>,
    /// Random number of the proposer, from which the ids of new tasks follow. The state machine has no other randomness.
    pub nonce: u64,
    /// Id of the request, which may be proposed again; `None` for commands of the control plane itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<u64>,
    /// Who asked for it; `None` for commands of the control plane itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub initiator: Option<Initiator>,
    /// What its client waits for; with it, the request gets a record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub goal: Option<Goal>,
    /// What the leader has decided about it; `None` for an entry that needs no review.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub review: Option<Review>,
    pub command: Command,
}

impl Entry {
    /// An entry of the control plane itself, without a nonce and a review.
    pub fn new(now_ms: u64, command: Command) -> Self {
        Self { now_ms, time_ms: None, nonce: 0, request: None, initiator: None, goal: None, review: None, command }
    }

    pub(crate) fn moment(&self) -> Moment {
        Moment { now_ms: self.now_ms, nonce: self.nonce }
    }
}

/// A change of the state.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Command {
    /// Apply a stack file.
    ApplyStack(ApplyStack),
    /// Remove, start, stop, … what a user has selected.
    Change { stack: String, change: Box<Change> },
    /// Remove a stack, or services that are named already.
    RemoveStack(Down),
    /// Start, stop, restart, … containers of services that are named already.
    Act(Act),
    /// Change the number of replicas.
    Scale(Scale),
    /// Create a one-off task.
    RunOneOff(RunOneOff),
    /// Set the desired state of one task.
    SetTaskDesired(SetTaskDesired),
    /// A report of a node. Repeating it changes nothing.
    Report {
        node: NodeId,
        /// The report's place in the order of the node's reports.
        #[serde(default)]
        turn: ReportOrder,
        report: NodeReport,
    },
    /// Reports of several nodes, whose effects are settled once. They are refused together if one is outdated.
    Reports(Vec<Report>),
    /// Create a network manually.
    CreateNetwork(NewNetwork),
    /// Remove an unused network.
    RemoveNetwork {
        /// The full name.
        name: NetworkName,
    },
    /// Create a volume manually.
    CreateVolume(NewVolume),
    /// Remove an unused volume.
    RemoveVolume {
        /// The full name.
        name: String,
    },
    /// Move a volume to another node, step by step.
    PlaceVolume(PlaceVolume),
    /// Create a secret or config.
    CreateObject(NewObject),
    /// Change the content of a secret or config; services that use it are updated.
    ChangeObject(ChangeObject),
    /// Replace the labels of a secret or config.
    LabelObject(LabelObject),
    /// Remove an unused secret or config.
    RemoveObject {
        /// Secret or config.
        kind: ObjectKind,
        name: String,
    },
    /// Reserve an address for a standalone container.
    ReserveAddress(ReserveAddress),
    /// Connect a task to another network.
    AttachTask(AttachTask),
    /// Disconnect a task from a network.
    DetachTask(DetachTask),
    /// Release all addresses of a holder on a network.
    ReleaseAddress { network: NetworkName, holder: String },
    /// Change the managers.
    Member(MemberChange),
    /// Change the members of the cluster, its tokens or its clients.
    Security(SecurityCommand),
    /// Turn a single host into a cluster, or change the cluster's settings.
    FormCluster(ClusterSettings),
    /// Change the encryption between nodes.
    Encryption(crate::state::EncryptionCommand),
    /// The leader observes the state of a node.
    ObserveNode {
        node: NodeId,
        /// The observed state.
        state: NodeState,
    },
    /// The leader observes the states of several nodes, whose effects are settled once. Unknown nodes are left out.
    ObserveNodes(BTreeMap<NodeId, NodeState>),
    /// The leader has measured how long the last contact to a node that is down is ago.
    ObserveSilence {
        node: NodeId,
        /// The node's [`Node::down_since`](crate::Node::down_since) then.
        down_since: u64,
        /// At least this long, milliseconds.
        silent_ms: u64,
    },
    /// Platforms of images, by image id: `linux/arm64`.
    #[serde(rename = "note_platforms")]
    RecordPlatforms(BTreeMap<String, String>),
    /// What the nodes have at the sources of a stack's bind mounts.
    RecordFolders(FolderSurvey),
    /// Change the availability or labels of a node.
    UpdateNode(UpdateNode),
    /// Remove a node and, in the same entry, its tasks.
    RemoveNode {
        node: NodeId,
        /// Also when it is still up.
        force: bool,
    },
    /// Start a run of a job.
    StartRun(StartRun),
    /// Replace a task on another node.
    MoveTask(MoveTask),
    /// Change one service of an applied stack.
    UpdateService(UpdateService),
    /// Create or replace one service, with its networks, volumes, secrets and configs.
    PutService(PutService),
    /// Roll a service back to its previous version.
    RollbackService { stack: String, service: String },
    /// Return all services of a stack to a former release.
    RollbackStack {
        stack: String,
        /// The number of the release; `None` = the last ready one before the present one.
        release: Option<u64>,
    },
    /// Change the settings or certificates of the ingress.
    Ingress(crate::state::IngressCommand),
    /// Records a check of `x-auto-update`, and starts the update that it calls for.
    AutoUpdate(crate::state::AutoUpdateCommand),
    /// Changes the rules for signatures.
    Trust(TrustCommand),
    /// Change a notification.
    Notification {
        name: String,
        /// The change.
        command: crate::NotificationCommand,
    },
    /// A person has seen the consequences that were problems of a stack.
    Confirm {
        stack: String,
        /// The objects of those problems; empty = all.
        objects: Vec<String>,
    },
    /// Change the scheduled backups.
    Backups(BackupCommand),
    /// Change the snapshots, the replicas or the time to live of a stack.
    Data(DataCommand),
    /// Time has passed: handle the timers that [`State::next_timer`](crate::State::next_timer) reports as due.
    Tick,
}

/// See [`Command::UpdateNode`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UpdateNode {
    pub node: NodeId,
    /// `None` = unchanged.
    pub availability: Option<Availability>,
    /// Labels to set.
    pub labels: BTreeMap<String, String>,
    /// Labels to remove.
    pub remove_labels: BTreeSet<String>,
    /// The [version](crate::Node::version) that the node must have.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
}

/// See [`Command::RecordFolders`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FolderSurvey {
    pub stack: String,
    /// By path, the answers of the nodes.
    pub found: BTreeMap<String, BTreeMap<NodeId, Finding>>,
    /// A user deploys the stack, and `found` has all its paths. Only then do services follow files that the user has copied or moved.
    pub is_requested: bool,
    /// That request only starts containers which exist. None of them starts without a written folder.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_start: bool,
    /// The leader has copied a folder to another node, which becomes its home.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub moved: Option<MovedFolder>,
    /// The mounts that have no writes, of those that a change may drop.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unwritten: Vec<crate::state::MountedFiles>,
    /// The mounts that leave that list.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub settled: Vec<crate::state::MountedFiles>,
    /// What a change has cost after all, because a container has written to one of those before its end.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub late: Vec<crate::consequence::Consequence>,
}

/// See [`FolderSurvey::moved`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovedFolder {
    pub path: String,
    pub to: NodeId,
    /// The ID of the copy, if snapshots can have one.
    pub data_id: Option<String>,
}

/// See [`Command::StartRun`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartRun {
    pub stack: String,
    /// The service that is the job.
    pub job: String,
    /// The scheduled time, milliseconds since the epoch: each is accepted once. `None` = a user starts it.
    pub scheduled_at: Option<u64>,
}

/// See [`Command::MoveTask`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveTask {
    pub task: TaskId,
    /// The node that gets its replacement.
    pub to: NodeId,
}

/// See [`Command::PlaceVolume`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlaceVolume {
    /// Full name of the volume. The step applies also to the volumes that its services mount together with it.
    pub volume: String,
    /// What happens to it.
    pub step: VolumeStep,
}

/// A step of a move.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VolumeStep {
    /// The volume's tasks stop, and start again when its data is on another node.
    Hold {
        /// That node.
        to: NodeId,
    },
    /// The volume's data is on this node: its tasks run there.
    Pin { node: NodeId },
    /// A person gives its data up: it starts empty on this node. All copies stay.
    Empty { node: NodeId },
    /// The move has ended or is given up: its tasks run where its data is, and the former copy is forgotten.
    Release,
    /// Like `Hold`, and the managers do the rest.
    Move {
        /// The node that gets its data.
        to: NodeId,
    },
    /// The managers have copied its data: its tasks run on the new node.
    Arrive {
        /// The move: [`VolumeMove::since`](crate::VolumeMove::since).
        since: u64,
        /// What was copied, by volume.
        copies: BTreeMap<String, CopiedFiles>,
    },
    /// The managers have given the move up: its tasks run where its data is.
    GiveUp {
        /// The move: [`VolumeMove::since`](crate::VolumeMove::since).
        since: u64,
        why: String,
    },
    /// The former copy is gone.
    Forget {
        /// The node that had it.
        from: NodeId,
    },
}

/// See [`Command::CreateObject`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NewObject {
    /// Secret or config.
    pub kind: ObjectKind,
    pub name: String,
    pub content: Arc<ContentBytes>,
    pub labels: BTreeMap<String, String>,
}

/// See [`Command::ChangeObject`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ChangeObject {
    /// Secret or config.
    pub kind: ObjectKind,
    pub name: String,
    pub content: Arc<ContentBytes>,
}

/// See [`Command::LabelObject`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LabelObject {
    /// Secret or config.
    pub kind: ObjectKind,
    pub name: String,
    /// All its labels.
    pub labels: BTreeMap<String, String>,
    /// The version that it must have.
    pub version: u64,
}

/// See [`Command::PutService`].
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PutService {
    /// The stack, which is created if it is missing.
    pub stack: String,
    pub service: String,
    /// The service's [definition](crate::State::definition).
    #[serde(serialize_with = "orch_spec::model::sparse::service")]
    pub spec: Arc<ServiceSpec>,
    /// How to create the volumes that are missing, by name. An external one belongs to no stack.
    pub volumes: BTreeMap<String, VolumeSpec>,
    /// Image ID; empty = unchanged.
    pub image_id: String,
    /// The [version](crate::ServiceVersion) that the service must have; `None` = it must not exist.
    pub version: Option<u64>,
    /// Recreate containers even if nothing changed.
    pub force: bool,
    /// The service returns to the previous settings: with their image, and by the rules of a rollback.
    pub is_rollback: bool,
    /// How long its request has waited for the pull of the image, milliseconds.
    pub pull_ms: u64,
    /// A random number of its client's connection. Close writes of different services on one connection are one release.
    pub connection: u32,
}

/// See [`Command::UpdateService`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct UpdateService {
    pub stack: String,
    pub service: String,
    /// The new specification. Networks, volumes, secrets and configs stay as applied.
    pub spec: Arc<ServiceSpec>,
    /// Image id; empty = unknown.
    pub image_id: String,
    /// Number of replicas; `None` = unchanged.
    pub replicas: Option<u32>,
    /// Recreate containers even if nothing changed.
    pub force: bool,
}

/// See [`Command::ApplyStack`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ApplyStack {
    /// The stack.
    #[serde(serialize_with = "orch_spec::model::sparse::stack")]
    pub spec: Arc<StackSpec>,
    /// Paths of its files.
    pub files: Vec<String>,
    /// Flags.
    pub options: UpOptions,
    /// Image reference → image id. A missing reference has an unknown id, which never counts as changed.
    pub images: BTreeMap<String, String>,
}

/// See [`Command::RemoveStack`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Down {
    pub stack: String,
    /// Remove volumes too.
    pub volumes: bool,
    /// Only these services; empty = the whole stack.
    pub services: Vec<String>,
    /// Grace period, seconds.
    pub timeout: Option<i64>,
    /// Remove orphaned services too.
    pub remove_orphans: bool,
}

/// See [`Command::Act`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Act {
    pub stack: String,
    /// Services; empty = all, unless `tasks` names some.
    #[serde(default)]
    pub services: Vec<String>,
    /// Individual tasks.
    #[serde(default)]
    pub tasks: Vec<TaskId>,
    /// What to do.
    pub action: Action,
    /// Grace period of stops, seconds.
    #[serde(default)]
    pub timeout: Option<i64>,
    /// Signal for stops.
    #[serde(default)]
    pub signal: Option<String>,
    /// Ignore dependencies and dependents.
    #[serde(default)]
    pub no_deps: bool,
    /// `Remove`: anonymous volumes too.
    #[serde(default)]
    pub remove_volumes: bool,
    /// `Remove`: stop running containers first.
    #[serde(default)]
    pub stop: bool,
    /// `start`: the services follow from the stack file, and the user has named none. Completed jobs do not run again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub implicit: bool,
    /// `Stop`: the ID of the work that stops these `tasks` for a snapshot, and after which they run again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub for_snapshot: Option<String>,
}

/// See [`Command::Scale`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Scale {
    pub stack: String,
    /// Service → replicas.
    pub services: BTreeMap<String, u32>,
    /// Leave their dependencies alone.
    pub no_deps: bool,
    /// Grace period for containers that are removed, seconds.
    pub timeout: Option<i64>,
}

/// See [`Command::RunOneOff`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RunOneOff {
    /// The stack file. `None` = the stack as applied.
    pub spec: Option<Arc<StackSpec>>,
    /// The stack's name.
    pub stack: String,
    /// Paths of its files.
    pub files: Vec<String>,
    pub service: String,
    /// The service with the overrides of `run`.
    pub one_off: Arc<ServiceSpec>,
    /// Name of the container; `None` = generated.
    pub container_name: Option<String>,
    /// Start it when its dependencies allow; otherwise only create it.
    pub start: bool,
    /// Neither start its dependencies nor wait for them.
    pub no_deps: bool,
    /// The container is reachable by the service's names.
    pub use_aliases: bool,
    pub remove_orphans: bool,
    /// Do not warn of orphans.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ignore_orphans: bool,
    /// The container is removed when it has exited.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub remove_ended: bool,
    /// See [`UpOptions::unread_secrets`].
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unread_secrets: BTreeSet<String>,
    /// Image reference → image id.
    pub images: BTreeMap<String, String>,
}

/// See [`Command::SetTaskDesired`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetTaskDesired {
    pub task: TaskId,
    pub desired: DesiredTask,
    /// Grace period of a stop, seconds.
    pub timeout: Option<i64>,
    /// Signal for a stop.
    pub signal: Option<String>,
    /// With `Removed`: anonymous volumes too.
    pub remove_volumes: bool,
}

/// See [`Command::CreateNetwork`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NewNetwork {
    /// Full name.
    pub name: NetworkName,
    pub definition: crate::state::NetworkDefinition,
}

/// See [`Command::CreateVolume`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NewVolume {
    /// Full name.
    pub name: String,
    /// Driver; empty = local.
    pub driver: String,
    pub driver_opts: BTreeMap<String, String>,
    pub labels: BTreeMap<String, String>,
}

/// See [`Command::ReserveAddress`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReserveAddress {
    pub network: NetworkName,
    /// The holder. Repeating the request returns the same address.
    pub holder: String,
    /// Name for display.
    pub name: String,
    /// Names in DNS.
    pub aliases: Vec<String>,
    /// A fixed address.
    pub ipv4: Option<Ipv4Addr>,
    /// A fixed address.
    pub ipv6: Option<Ipv6Addr>,
    /// The container's MAC address, if it is not derived from the IP address.
    pub mac: Option<String>,
    /// The container's node, if that is a node of this cluster.
    pub node: Option<NodeId>,
}

/// See [`Command::AttachTask`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AttachTask {
    /// A replacement of this task will be connected only to the networks of its file.
    pub task: TaskId,
    /// Full name of the network.
    pub network: NetworkName,
    /// Additional names there.
    pub aliases: Vec<String>,
    /// A fixed address.
    pub ipv4: Option<Ipv4Addr>,
    /// A fixed address.
    pub ipv6: Option<Ipv6Addr>,
}

/// See [`Command::DetachTask`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DetachTask {
    pub task: TaskId,
    /// Full name of the network.
    pub network: NetworkName,
}

/// The outcome of applying an entry.
#[derive(Debug, Clone)]
pub struct Outcome {
    /// The answer, or why the command was refused.
    pub result: Result<Answer, Refusal>,
    /// The changed parts of the state.
    pub changes: Changes,
}

/// One of [`Command::Reports`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Report {
    pub node: NodeId,
    /// The report's place in the order of the node's reports.
    pub turn: ReportOrder,
    pub report: NodeReport,
}

impl Command {
    /// The reports of nodes that it has.
    pub fn reports(&self) -> impl Iterator<Item = &NodeReport> {
        let (one, several) = match self {
            Self::Report { report, .. } => (Some(report), &[][..]),
            Self::Reports(reports) => (None, &reports[..]),
            _ => (None, &[][..]),
        };
        one.into_iter().chain(several.iter().map(|sent| &sent.report))
    }

    /// The statuses of tasks in its reports.
    pub fn statuses(&self) -> impl Iterator<Item = &TaskStatus> {
        self.reports().flat_map(|report| if let NodeReport::Tasks(statuses) = report { &statuses[..] } else { &[] })
    }
}

/// A change of the rules for signatures.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TrustCommand {
    /// Adds a signer to those of its pattern.
    Add(TrustRule),
    /// Removes these rules.
    Remove(Vec<TrustRule>),
}
