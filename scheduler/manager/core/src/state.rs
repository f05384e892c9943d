//! Everything that managers agree on.

pub(crate) mod address;
mod authority;
mod auto_update;
mod backup;
mod cluster;
mod encryption;
mod event;
mod file_object;
mod folder;
mod grant;
mod hold;
mod host_names;
mod id_map;
pub(crate) mod identity;
mod ingress;
mod initiator;
mod job_run;
mod member;
mod network;
mod node;
mod notification;
mod places;
mod problem;
mod quieted;
mod release;
mod removal;
mod replica;
mod request;
mod revision;
mod rollout;
pub mod security;
mod stack;
mod stack_data;
mod task;
mod task_index;
mod tasks;
mod timer;
mod tracked;
mod unconfirmed;
mod unwritten;
mod version;
mod wait;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use orch_spec::id::{NetworkName, NodeId, TaskId};
use serde::{Deserialize, Serialize};

pub use authority::{AuthorityCommand, Predecessor};
pub use auto_update::{AutoUpdateCommand, AutoUpdateStep, AutoUpdates, TaggedImage};
pub use backup::{BackupCommand, BackupFailure, BackupSchedule, Backups, MadeBackup};
pub use encryption::{Encryption, EncryptionCommand, KeyStep};
pub use event::{Event, EventRing};
pub use file_object::{FileObject, ObjectKind};
pub use folder::{Finding, Folder, FolderWriter, PathContent, data_binds, is_system_path};
pub(crate) use folder::{paths_overlap, writing_mount};
pub use grant::{Authored, ChosenRepository, GivenPolicy, Grant, Grants, SecretId};
pub use hold::Hold;
pub(crate) use hold::RestoredFrom;
pub use host_names::HostNames;
pub use id_map::IdMap;
pub use ingress::{
    AcmeAccount, ExternalAccount, HostCertificate, Ingress, IngressCommand, IngressSettings, IssuedCertificate,
};
pub use initiator::Initiator;
pub use job_run::JobRun;
pub use member::{Member, MemberChange, MemberRefusal, MemberRole, Members};
pub use network::{
    CopiedFiles, Network, NetworkDefinition, NetworkPhase, Reservation, Vip, Volume, VolumeMove, VolumeMoveEnd,
};
pub(crate) use network::{leave_network, volume_driver};
pub use node::{AnonymousVolume, Availability, Node, NodeRole, NodeState, ReportOrder, Usage};
pub use notification::{Message, Notification, NotificationCommand, NotificationSettings};
pub use places::{Places, Successor};
pub use problem::{Problem, ProblemKind};
pub use quieted::Quieted;
pub use release::{MigratedFiles, Release, ReleaseOrigin, ReleaseResult, Releases, Series};
pub use removal::Removal;
pub use replica::{Failover, VolumeReplica};
pub use request::Requests;
pub use revision::{Revision, RevisionId};
pub(crate) use rollout::{DEFAULT_MONITOR_MS, DOUBTFUL_MONITOR_MS, PROGRESS_DEADLINE_MS};
pub use rollout::{PreviousVersion, Rollout, RolloutRules, RolloutState, SlotReplacement};
pub use security::{Security, SecurityCommand, SecurityFault};
pub use stack::{CopiedData, MeshPort, Removing, Service, ServiceRef, Stack};
pub use stack_data::{
    BackupRecord, Exchange, KnownBackup, KnownFolder, LastCopy, PausedSchedule, RestoreKind, RestoreSummary, Restoring,
    ScheduleHold, Sighting, SkipReason, SnapshotContent, SnapshotPart, SnapshotPhase, StackData, StackSnapshot,
};
pub(crate) use task::{AnonymousVolumes, Departure, Draining, HandOver, NewTask, Order, Phase, Presence, Start, Stop};
pub use task::{Crash, Serving, Task, state_word};
pub(crate) use task::{holder_of, reservation_holder, vip_holder};
pub use task_index::TaskIndex;
pub use tasks::Tasks;
pub use timer::Timer;
pub use tracked::{OpenRequest, Progress, TrackedRequest, Wish};
pub use unconfirmed::Unconfirmed;
pub use unwritten::MountedFiles;
pub use version::{ServiceSettings, ServiceVersion};
pub use wait::Wait;

/// The state of the cluster after a number of log entries.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct State {
    /// Index of the last applied entry.
    pub index: u64,
    /// The cluster's id.
    pub cluster: String,
    /// Number of tasks created so far.
    pub task_sequence: u64,
    /// Number of revisions created so far.
    pub revision_sequence: u64,
    /// Stacks by name.
    pub stacks: BTreeMap<String, Stack>,
    /// Specifications, each stored once and shared by its tasks.
    pub revisions: BTreeMap<RevisionId, Arc<Revision>>,
    /// All tasks that still exist.
    pub tasks: Tasks,
    /// Container name → the tasks that have it, by age. All but the youngest are being removed.
    #[serde(default)]
    pub names: BTreeMap<String, BTreeSet<(u64, TaskId)>>,
    /// Task that is being removed → tasks that wait for its removal.
    pub successors: BTreeMap<TaskId, BTreeSet<TaskId>>,
    /// Networks by full name.
    pub networks: BTreeMap<NetworkName, Network>,
    /// Named volumes by full name.
    pub volumes: BTreeMap<String, Volume>,
    /// Secrets created by users, by name.
    #[serde(default)]
    pub secrets: BTreeMap<String, FileObject>,
    /// Configs created by users, by name.
    #[serde(default)]
    pub configs: BTreeMap<String, FileObject>,
    /// Platforms of images, by image id, for placement. An image that is not listed may run anywhere.
    #[serde(default)]
    pub platforms: BTreeMap<String, String>,
    pub nodes: IdMap<NodeId, Node>,
    /// Managers and their raft ids.
    #[serde(default)]
    pub members: Members,
    /// Certificate authority, join tokens, members and clients.
    #[serde(default)]
    pub security: Security,
    /// Removed nodes; their reports are ignored.
    #[serde(default)]
    pub removed_nodes: BTreeSet<NodeId>,
    /// Settings shared by all nodes; `None` = a single host, which is not a cluster.
    #[serde(default)]
    pub cluster_settings: Option<ClusterSettings>,
    /// Encryption between nodes.
    #[serde(default, skip_serializing_if = "Encryption::is_unused")]
    pub encryption: Encryption,
    /// Tasks without a node, except those that are being removed.
    #[serde(default)]
    pub unplaced: BTreeSet<TaskId>,
    /// Tasks that are being drained: nodes have yet to confirm their removal from load balancing.
    #[serde(rename = "withdrawing", default)]
    pub draining_tasks: BTreeSet<TaskId>,
    /// The network number (VNI) assigned last. Numbers are assigned in turn, so that one is reused as late as possible.
    #[serde(default)]
    pub vni_cursor: u32,
    /// Index of the last change of the backends of published ports, or of the ingress.
    #[serde(default)]
    pub mesh_changed: u64,
    /// The highest time of any entry, in milliseconds since the epoch. Clocks of leaders differ, but this time never goes backwards.
    #[serde(default)]
    pub time: u64,
    /// Times at which something must be checked again. A superfluous timer is harmless.
    #[serde(default)]
    pub timers: BTreeSet<(u64, Timer)>,
    /// Scheduled backups of this state; `None` = there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backups: Option<Backups>,
    /// Snapshots of stacks and replicas of volumes, by id.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub snapshots: BTreeMap<String, StackSnapshot>,
    /// The restores in progress, by the id of the snapshot whose folders they use.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub restores: BTreeMap<String, Restoring>,
    /// The schedules of stacks that were removed, by stack, until they run again.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub paused_schedules: BTreeMap<String, PausedSchedule>,
    /// What is known of the backups of stacks, by stack.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub stack_backups: BTreeMap<String, BackupRecord>,
    /// The folders of the host that stacks have written to which are down, by stack.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub kept_binds: BTreeMap<String, BTreeSet<String>>,
    /// The sources of bind mounts, by stack and path. They outlive their stack.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub folders: BTreeMap<String, BTreeMap<String, Folder>>,
    /// The mounts that had no writes just before a change, by stack. They stay until the containers of that time have stopped.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unwritten: BTreeMap<String, Vec<MountedFiles>>,
    /// The folders of each stack's projects, and those that it has left.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub places: BTreeMap<String, Places>,
    /// The host names that replicas keep, by stack.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub host_names: BTreeMap<String, HostNames>,
    /// What each stack has been given, and by which author.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub grants: BTreeMap<String, Grants>,
    /// Settings and certificates of the ingress.
    #[serde(default, skip_serializing_if = "Ingress::is_default")]
    pub ingress: Ingress,
    /// Who must have signed which images.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub trust: Arc<BTreeSet<orch_spec::trust::TrustRule>>,
    /// Where messages about problems go, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub notifications: BTreeMap<String, Notification>,
    /// The consequences that wait for a person, by stack.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unconfirmed: BTreeMap<String, Vec<Unconfirmed>>,
    /// Recent requests, for deduplication.
    #[serde(default)]
    pub requests: Requests,
    /// Requests that clients wait for, and recent results, by log index.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tracked: BTreeMap<u64, TrackedRequest>,
    /// The releases of each stack.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub releases: BTreeMap<String, Releases>,
    /// The containers that are stopped for a snapshot, by the ID of that work.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub quieted: BTreeMap<String, Quieted>,
    /// The last removal of volumes from each stack.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub removals: BTreeMap<String, Removal>,
    /// In a cluster, the version of each service, by stack and name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub versions: BTreeMap<String, BTreeMap<String, ServiceVersion>>,
    /// Recent events.
    pub events: EventRing,
}

/// Settings shared by all nodes of a cluster. A single host has none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterSettings {
    /// UDP port of the VXLAN tunnels between nodes.
    pub overlay_port: u16,
}

impl Default for ClusterSettings {
    /// Not 4789 or 8472: other software uses them, and firewalls of virtual networks filter them.
    fn default() -> Self {
        Self { overlay_port: 14_789 }
    }
}

impl State {
    /// When it has last changed, by the leader's clock. [`State::time`] falls behind that with each restore.
    pub fn changed_at(&self) -> u64 {
        self.events.since(0).last().map_or(self.time, |event| event.time.max(self.time))
    }

    /// The state of a new cluster.
    pub fn new(cluster: impl Into<String>) -> Self {
        Self { cluster: cluster.into(), ..Self::default() }
    }

    /// All tasks of a service by slot and age, including one-offs and those that are being removed.
    pub fn service_tasks<'s>(&'s self, stack: &str, service: &str) -> impl Iterator<Item = &'s Task> {
        let ids = self.stacks.get(stack).and_then(|stack| stack.tasks.get(service));
        ids.into_iter().flat_map(TaskIndex::iter).filter_map(|id| self.tasks.get(id))
    }

    /// The replica of a task's slot: its replacement, if it has one.
    pub(crate) fn slot_replica(&self, task: &Task) -> Option<&Task> {
        self.slot_tasks(&task.stack, &task.service, task.slot).rfind(|other| other.is_replica())
    }

    /// All tasks in one slot of a service, the oldest first, including those that are being removed.
    pub fn slot_tasks<'s>(
        &'s self,
        stack: &str,
        service: &str,
        slot: u32,
    ) -> impl DoubleEndedIterator<Item = &'s Task> + use<'s> {
        let ids = self.stacks.get(stack).and_then(|stack| stack.tasks.get(service));
        ids.into_iter().flat_map(move |task_index| task_index.of_slot(slot)).filter_map(|id| self.tasks.get(id))
    }

    /// The tasks of a stack.
    pub fn stack_tasks<'s>(&'s self, stack: &str) -> impl Iterator<Item = &'s Task> {
        let services = self.stacks.get(stack).map(|stack| &stack.tasks);
        services
            .into_iter()
            .flat_map(|services| services.values().flat_map(TaskIndex::iter))
            .filter_map(|id| self.tasks.get(id))
    }

    /// Whether a stack is deployed, or is down and has left its data. A stack copy does not return.
    pub fn may_return(&self, stack: &str) -> bool {
        self.stacks.contains_key(stack)
            || self.releases.get(stack).is_some_and(|it| !it.is_reset && it.data.copy.is_none())
    }

    /// The client that has chosen the repository of a stack, if it may no longer deploy that stack.
    pub(crate) fn former_repo_client(&self, stack: &Stack) -> Option<&str> {
        self.grants.get(&stack.name)?.former_repo_client(stack, &self.security.clients)
    }

    /// The youngest task with this container name.
    pub fn task_named(&self, name: &str) -> Option<&Task> {
        self.names.get(name).and_then(|tasks| tasks.last()).and_then(|(_, id)| self.tasks.get(id))
    }

    /// Rebuilds the indexes over tasks, which snapshots of older versions lack.
    pub fn rebuild_indexes(&mut self) {
        if self.tasks.is_empty() || !self.names.is_empty() {
            return;
        }
        for stack in self.stacks.values_mut() {
            stack.tasks.clear();
        }
        for task in self.tasks.values() {
            self.names.entry(task.container_name.clone()).or_default().insert((task.sequence, task.id.clone()));
            if let Some(stack) = self.stacks.get_mut(&task.stack) {
                stack.tasks.entry(task.service.clone()).or_default().insert(task);
                stack.note_settled(task, false);
            }
        }
        let stacks: Vec<String> = self.stacks.keys().cloned().collect();
        for stack in &stacks {
            self.rebuild_needs(stack);
        }
    }

    /// Marks a changed task, so that the gate evaluates it again with its service.
    pub(crate) fn mark_unsettled(&mut self, id: &TaskId) {
        let Some(task) = self.tasks.get(id) else { return };
        if let Some(stack) = self.stacks.get_mut(&task.stack) {
            stack.note_settled(task, false);
        }
    }

    /// Makes a transition of a task outside a plan. The caller has the task's stack settled.
    pub(crate) fn change_task(&mut self, id: &TaskId, transition: impl FnOnce(&mut Task)) {
        let Some(task) = self.tasks.get_mut(id) else { return };
        transition(task);
        task.changed = self.index;
        self.mark_unsettled(id);
    }

    /// The specification that a task was made from.
    ///
    /// # Panics
    /// When the state is broken: a revision exists as long as a task or service refers to it.
    pub fn revision(&self, id: RevisionId) -> &Arc<Revision> {
        self.revisions.get(&id).expect("a revision exists as long as something refers to it")
    }
}
