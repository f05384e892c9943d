//! Requests and answers of the control plane.
//!
//! Everything here is JSON under `/v1` (the routes are in [`crate::routes`]).
//!
//! An error is an [`ErrorBody`](crate::wire::error::ErrorBody) whose `code` decides the status.

mod network;
mod operation;
mod state;
mod volume;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use orch_notice::Notice;
use orch_spec::model::{ServiceSpec, StackSpec};
use orch_spec::task::{DesiredTask, PortAssignment, TaskState, TaskStatus};
use serde::{Deserialize, Serialize};

use crate::stack::job::JobView;
use crate::stack::snapshot_view::SnapshotView;
pub use network::{AddressRequest, AddressResponse, NetworkConnect, NetworkCreate, NetworkView};
pub use operation::OperationAction;
pub use orch_spec::request::{Action, Goal, UpOptions};
pub use state::{EventAction, NodeRole, NodeState, UpdateState};
pub use volume::{FailoverView, ReplicaView, VolumeCreate, VolumeMoveView, VolumeView};

/// Finds out which images a host holds, so that the control plane plans with image ids and never with tags.
pub trait ImageResolver: Send + Sync + 'static {
    /// Each reference with the id (`sha256:…`) of the image it names now, or `None` when there is none. Every reference that was
    /// asked for is a key of the answer.
    fn resolve<'a>(&'a self, references: &'a [String]) -> BoxFuture<'a, BTreeMap<String, Option<String>>>;

    /// Whether a reference names an image that has not got this name from a registry.
    fn is_local<'a>(&'a self, _reference: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(std::future::ready(false))
    }
}

/// `up`, `create` and `plan`: apply a stack file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ApplyRequest {
    /// The stack; its name must be the one in the path.
    #[cfg_attr(test, schemars(with = "crate::wire::schema::Model"))]
    #[serde(serialize_with = "orch_spec::model::sparse::stack")]
    pub spec: Arc<StackSpec>,
    /// Absolute paths of the files it was read from, for `ls`.
    #[serde(default)]
    pub files: Vec<String>,
    /// Options.
    #[serde(default)]
    #[cfg_attr(test, schemars(with = "crate::wire::schema::ApplyOptions"))]
    pub options: UpOptions,
    /// What the caller waits for. With it, the answer names a record that gets the result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "Option<crate::wire::schema::Goal>"))]
    pub goal: Option<Goal>,
    /// If the change needs a snapshot, take a new one. Otherwise one that the caller has just taken serves.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub new_snapshot: bool,
    /// Give the repository of the stack's schedule the passphrase of this file, in place of the deployed one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub change_passphrase: bool,
}

/// An `up` that follows the removal of a project that Docker Compose has made.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TakeoverRequest {
    /// The `up`.
    pub apply: ApplyRequest,
    /// The networks that are removed before it.
    pub networks: Vec<String>,
}

/// The plan of a change, applied or not.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[must_use = "a change has succeeded only when its result says so"]
pub struct ApplyResponse {
    /// Index of the state that has the change in it (for `plan`: that it was planned against).
    pub index: u64,
    /// The operations.
    pub plan: PlanView,
    /// Warnings: orphans, optional dependencies that are missing.
    #[cfg_attr(test, schemars(with = "Vec<String>"))]
    pub warnings: Vec<Notice>,
    /// The ID of its record, if it has a goal: `GET /v1/stacks/{name}/requests/{id}` waits for the result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<u64>,
    /// An earlier request with the same `orch-request` header has made the change, and this is its answer.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub repeated: bool,
    /// The plan of a repeated request is not known any more, so an empty `plan` does not mean that nothing has changed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_plan: bool,
    /// For `plan`: whether a snapshot is taken first. Absent if the managers are of a version without releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub needs_snapshot: Option<bool>,
    /// For `plan`: whether it has consequences. Absent if a manager is of a version that does not look for them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub has_consequences: Option<bool>,
    /// The snapshots that were taken for `undo` before the change.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub snapshots: Vec<SnapshotView>,
    /// The repository of backups that it has created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_repository: Option<String>,
}

/// A plan as data; [`OperationView`]'s `Display` is its line for people.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PlanView {
    /// The operations; each comes after all that it waits for.
    pub operations: Vec<OperationView>,
    /// How many there are; 0 = nothing to do.
    pub changes: usize,
    /// Changed settings of services that need no new container, such as `update_config`: a sentence each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub settings: Vec<String>,
    /// What gets worse for data, access, runs or protection. Their messages are also the first warnings of the answer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub consequences: Vec<ConsequenceView>,
}

/// Something that a change makes worse.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ConsequenceView {
    /// `other-data`, `other-checkout`, `lost-mount`, `removed-service`, `shared-data`, `former-secret`, `open-port`, `open-path`, `unguarded-port`,
    /// `unpublished-port`, `way-out`, `shared-network`, `host-right`, `runs-again`, `starts`, `unattended` or `less-protection`. Later
    /// versions may have more.
    pub kind: String,
    /// Empty if it concerns a volume or the whole stack.
    pub service: String,
    /// One sentence.
    pub message: String,
}

/// One act on one resource.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct OperationView {
    /// Number within the plan, from 1.
    pub id: u32,
    /// What happens to the resource.
    pub action: OperationAction,
    /// Kind and name: `container web-app-1`, `network web_default`, `volume web_data`.
    pub resource: String,
    /// The reason; empty if the action is clear without.
    pub cause: String,
    /// The service it is part of, for containers.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub service: String,
    /// The task it makes or changes, for containers.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub task: String,
    /// Operations that come first.
    pub depends_on: Vec<u32>,
}

impl std::fmt::Display for OperationView {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.action, self.resource)?;
        if self.cause.is_empty() { Ok(()) } else { write!(f, ": {}", self.cause) }
    }
}

/// `down`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct DownRequest {
    /// Named volumes that the stack made, and anonymous ones, go too.
    pub volumes: bool,
    /// Only these services (networks and volumes stay); empty = everything.
    pub services: Vec<String>,
    /// Stop timeout in seconds; negative = no limit; `None` = the service's.
    pub timeout: Option<i64>,
    /// Also tasks of services that the file did not have any more. Without it they stay, and so do the networks they use.
    pub remove_orphans: bool,
}

/// `start`, `stop`, `restart`, `pause`, `unpause`, `kill`, `rm`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ActRequest {
    /// Services; empty = all of the stack.
    #[serde(default)]
    pub services: Vec<String>,
    /// Single tasks instead of services, by id.
    #[serde(default)]
    pub tasks: Vec<String>,
    /// The action.
    #[cfg_attr(test, schemars(with = "crate::wire::schema::Action"))]
    pub action: Action,
    /// Stop timeout in seconds; negative = no limit.
    #[serde(default)]
    pub timeout: Option<i64>,
    /// Signal instead of the service's stop signal.
    #[serde(default)]
    pub signal: Option<String>,
    /// `restart`, `start`: leave dependents and dependencies alone.
    #[serde(default)]
    pub no_deps: bool,
    /// `remove`: anonymous volumes too.
    #[serde(default)]
    pub remove_volumes: bool,
    /// `remove`: stop running tasks first (`rm -s`); otherwise they are skipped.
    #[serde(default)]
    pub stop: bool,
    /// `start`: the services follow from the stack file, and the user has named none. Completed jobs do not run again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub implicit: bool,
}

/// `scale`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ScaleRequest {
    /// Service → number of replicas.
    pub services: BTreeMap<String, u32>,
    /// Do not start what they depend on.
    #[serde(default)]
    pub no_deps: bool,
    /// Stop timeout in seconds for removed replicas.
    #[serde(default)]
    pub timeout: Option<i64>,
    /// See [`ApplyRequest::goal`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "Option<crate::wire::schema::Goal>"))]
    pub goal: Option<Goal>,
}

/// `run`: a one-off task beside a service's replicas. What it depends on is brought up in the same change.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RunRequest {
    /// The stack from its file; `None` = as it was applied last.
    #[serde(default)]
    #[cfg_attr(test, schemars(with = "Option<crate::wire::schema::Model>"))]
    pub stack: Option<Arc<StackSpec>>,
    /// Absolute paths of the files it was read from.
    #[serde(default)]
    pub files: Vec<String>,
    /// The service it is made from.
    pub service: String,
    /// The service with the overrides of the command line in it (no ports unless asked for).
    #[cfg_attr(test, schemars(with = "crate::wire::schema::Model"))]
    pub spec: Arc<ServiceSpec>,
    /// Name of the container; `None` = `<stack>-<service>-run-<digits>`.
    #[serde(default)]
    pub container_name: Option<String>,
    /// Start as soon as what it depends on allows; `false` = create only, so that the caller can attach and then ask for `running`.
    #[serde(default)]
    pub start: bool,
    /// Neither bring up nor wait for what it depends on.
    #[serde(default)]
    pub no_deps: bool,
    /// Do not warn of orphans.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ignore_orphans: bool,
    /// It answers to the service's names in DNS.
    #[serde(default)]
    pub use_aliases: bool,
    /// Remove tasks of services that the file does not have any more.
    #[serde(default)]
    pub remove_orphans: bool,
    /// Remove it after its exit, with its anonymous volumes, also when the client is gone.
    #[serde(default)]
    pub remove_ended: bool,
    /// See [`ApplyRequest::goal`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "Option<crate::wire::schema::Goal>"))]
    pub goal: Option<Goal>,
}

/// The task that `run` made.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RunResponse {
    /// Index of the state that has it.
    pub index: u64,
    /// The task.
    pub task: String,
    /// Its container's name.
    pub container_name: String,
    /// What else was done for it.
    pub plan: PlanView,
    /// See [`ApplyResponse::warnings`].
    #[cfg_attr(test, schemars(with = "Vec<String>"))]
    pub warnings: Vec<Notice>,
    /// See [`ApplyResponse::request`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<u64>,
}

/// Sets the desired state of one task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct DesiredRequest {
    /// The desired state.
    #[cfg_attr(test, schemars(with = "crate::wire::schema::DesiredTask"))]
    pub desired: DesiredTask,
    /// Stop timeout in seconds.
    #[serde(default)]
    pub timeout: Option<i64>,
    /// Signal for a stop.
    #[serde(default)]
    pub signal: Option<String>,
    /// With `removed`: its anonymous volumes too.
    #[serde(default)]
    pub remove_volumes: bool,
}

/// The answer to a change without further results.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct IndexResponse {
    /// Index of the state that has it.
    pub index: u64,
}

/// A stack in a list.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct StackSummary {
    /// Its name.
    pub name: String,
    /// `running(4)`, `exited(1), running(3)`.
    pub status: String,
    /// Number of its services.
    pub services: usize,
    /// Absolute paths of its files.
    pub files: Vec<String>,
    /// It is being removed.
    pub removing: bool,
    /// Its name as a copy; its own name is that of the original, `-`, and this.
    pub copy: Option<String>,
    /// The address of a copy's ports.
    pub address: Option<Ipv4Addr>,
    /// When it is removed with its volumes; RFC 3339.
    pub expires_at: Option<String>,
    /// Why its last scheduled snapshot has failed.
    pub snapshot_error: Option<String>,
    /// Whether its data is in a backup; only for a stack with a schedule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupView>,
    /// What is worth knowing about the stack, and is no problem yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(test, schemars(with = "Vec<String>"))]
    pub warnings: Vec<Notice>,
}

/// The project that a stack was last applied from. The stack may be down.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct StackSource {
    /// The name of the stack.
    pub name: String,
    /// Absolute paths of its files.
    pub files: Vec<String>,
    /// Their git repository and the folder in it, such as `example.com/acme/shop#deploy`.
    pub repository: Option<String>,
    /// Its name as a copy.
    pub copy: Option<String>,
    /// It has a time to live.
    pub expires: bool,
    /// `down` has not removed it.
    pub is_deployed: bool,
    /// It has named volumes.
    pub has_volumes: bool,
    /// Its project has volumes, snapshots, backups, copies, clients or notifications under this name, and has not been erased.
    pub is_claimed: bool,
    /// It is deployed, or is an original that `down` has left with its data.
    pub may_return: bool,
    /// The folders from which a stack file was applied, also before a `down -v`. Not for a stack with a time to live.
    pub projects: Vec<String>,
    /// The log index of the last of those changes.
    pub applied: u64,
    /// The host names that it serves, or will when it returns. Null while a manager of an older version gives copies no public names.
    pub hosts: Option<BTreeSet<String>>,
    /// For a bound client: the paths of the host that an admin lets its services write to.
    pub given_folders: Vec<GivenFolder>,
    /// For a bound client: the folder that an admin has chosen for its backups.
    pub given_repository: Option<String>,
}

/// A bind mount that an admin has given a service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct GivenFolder {
    /// That service.
    pub service: String,
    /// The path on the host.
    pub path: String,
    /// The path in the container.
    pub target: String,
}

impl StackSource {
    /// Whether more is left of the stack than its history.
    pub fn exists(&self) -> bool {
        self.is_deployed || self.has_volumes
    }
}

/// Whether the data of a stack is in a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct BackupView {
    /// The repository of the schedule. Without one, the scheduled snapshots count in place of backups.
    pub repo: Option<String>,
    /// The name of the newest complete backup.
    pub name: Option<String>,
    /// Its age.
    pub age_seconds: Option<u64>,
    /// The writable mounts that are neither in it nor have `x-snapshot: false`: paths of the host, and names of volumes.
    pub missing: Vec<String>,
    /// When a backup has last passed a verification; RFC 3339.
    pub verified_at: Option<String>,
    /// Why the schedule does not protect the data now: it or its verification has failed, it is late, or it waits for an `up`.
    pub error: Option<String>,
    /// All that is wrong, a sentence each.
    pub problems: Vec<String>,
}

/// A stack with all that belongs to it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct StackView {
    /// Index of the state it was read from.
    pub index: u64,
    /// Its name.
    pub name: String,
    /// `running(4)`, `exited(1), running(3)`.
    pub status: String,
    /// Absolute paths of its files.
    pub files: Vec<String>,
    /// Its services by name, orphans among them.
    pub services: Vec<ServiceView>,
    /// Its tasks by service and slot, one-offs last.
    pub tasks: Vec<TaskView>,
    /// The networks that it uses.
    pub networks: Vec<NetworkView>,
    /// The named volumes that it uses.
    pub volumes: Vec<VolumeView>,
    /// `down` is under way.
    pub removing: bool,
    /// One for each service that has a container in trouble at this moment. Streams of changes leave them out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub causes: Vec<CauseView>,
}

/// Why a container does not do its work. Problems have the same sentences, once the trouble has lasted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct CauseView {
    /// The service of the container.
    pub service: String,
    /// The service that has the first trouble: that one, or one that it needs.
    pub first_service: String,
    /// One sentence.
    pub text: String,
    /// The state of the container does not show it.
    pub is_hidden: bool,
    /// The program does not listen where its routes or published ports lead.
    pub is_of_socket: bool,
    /// The present release has not brought it, so no rollback helps.
    pub is_beyond_release: bool,
}

/// A service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ServiceView {
    /// `<stack>_<name>`.
    pub id: String,
    /// Its key in the file.
    pub name: String,
    /// Its stack.
    pub stack: String,
    /// `replicated`, `global`, `replicated-job` or `global-job`.
    pub mode: String,
    /// Desired number of replicas.
    pub desired: u32,
    /// Tasks that run, paused ones included.
    pub running: u32,
    /// Tasks that run and are healthy, or run and have no health check.
    pub ready: u32,
    /// Image reference of the file.
    pub image: String,
    /// Published ports as in the file.
    #[cfg_attr(test, schemars(with = "Vec<crate::wire::schema::PortAssignment>"))]
    pub ports: Vec<PortAssignment>,
    /// Nodes that do not publish one of them, because another program uses it there, and why: one sentence each.
    #[serde(default)]
    pub unpublished: Vec<String>,
    /// State of the rolling update, or result of the last one; empty when there was none.
    pub update_status: UpdateState,
    /// The same in full.
    #[serde(default)]
    pub update: Option<UpdateView>,
    /// The file no longer has it.
    pub orphan: bool,
    /// It has a health check of its own in the file.
    pub health_check: bool,
    /// Another service waits for it to complete: exit 0 is its success.
    pub one_shot: bool,
    /// The progress of a job; `None` for services that keep running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<JobView>,
    /// `restart` of the file: `no`, `always`, `on-failure:3`, `unless-stopped`.
    pub restart: String,
    /// Digest of the settings whose change recreates containers.
    pub hash: String,
    /// Services it depends on.
    pub depends_on: Vec<String>,
    /// Its profiles in the file.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub profiles: Vec<String>,
    /// Whether it has `x-auto-update`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub auto_update: bool,
    /// Why it does not run the image that its tag means.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub auto_update_error: Option<String>,
    /// A replica has exited with code 0, and stays stopped because the service has no restart policy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_restart_policy: bool,
    /// The images with files of the project that it mounts, by mount point.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sent_files: BTreeMap<String, String>,
}

/// A rolling update.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct UpdateView {
    /// `updating`, `paused`, `completed`, `rollback_started`, `rollback_paused`, `rollback_completed`.
    pub state: UpdateState,
    /// Why it is so.
    pub message: String,
    /// Slots that were out of date when it began.
    pub total: u32,
    /// Slots that are done.
    pub done: u32,
    /// New tasks that failed.
    pub failed: usize,
    /// The container whose failure has stopped it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_container: Option<String>,
    /// A rollback was requested.
    pub asked: bool,
    /// Index of the log entry that it began with.
    pub begun: u64,
    /// Milliseconds since the epoch.
    pub started_at: u64,
    /// Milliseconds since the epoch.
    pub finished_at: Option<u64>,
    /// Who asked for it, as in [`Event::initiator`].
    pub initiator: String,
}

/// A task.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TaskView {
    /// Its id.
    pub id: String,
    /// Its stack.
    pub stack: String,
    /// Its service.
    pub service: String,
    /// Replica number from 1; 0 = one-off.
    pub slot: u32,
    /// Made by `run`.
    pub one_off: bool,
    /// The node it is on; empty while it has none.
    pub node: String,
    /// The host name of that node, in a cluster.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub hostname: String,
    /// That node is down, so the status is only the last one that it has reported.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unreachable: bool,
    /// Its last exit that no user has asked for, also if it has been restarted since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_crash: Option<crate::stack::status::CrashView>,
    /// Name of its container.
    pub container_name: String,
    /// Image as the file names it.
    pub image: String,
    /// Image it was planned with.
    pub image_id: String,
    /// Digest of the specification it was made from.
    pub spec_hash: String,
    /// It was made from the service's present specification.
    pub up_to_date: bool,
    /// Its desired state.
    #[cfg_attr(test, schemars(with = "crate::wire::schema::DesiredTask"))]
    pub desired: DesiredTask,
    /// A restart was requested and is not done yet: its status is outdated.
    #[serde(default)]
    pub again: bool,
    /// The status that its node reported. While it waits: state `pending`.
    #[cfg_attr(test, schemars(with = "crate::wire::schema::TaskStatus"))]
    pub status: TaskStatus,
    /// Everything it waits for; empty when it waits for nothing.
    pub waiting_on: Vec<WaitView>,
    /// Why it will never start: a dependency that failed permanently. Empty otherwise.
    pub blocked: String,
    /// Its addresses by the network's key in the file.
    pub networks: BTreeMap<String, EndpointView>,
    /// The networks that `network connect` has added, by full name, each with the aliases of that request.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub connections: BTreeMap<String, Vec<String>>,
    /// Requested ports; the published ones are in `status.ports`.
    #[cfg_attr(test, schemars(with = "Vec<crate::wire::schema::PortAssignment>"))]
    pub ports: Vec<PortAssignment>,
    /// When it was made, in milliseconds since the epoch.
    pub created_at: u64,
}

impl TaskView {
    /// Whether its container has exited or will never start, and will not be restarted by its policy.
    pub fn has_finished(&self) -> bool {
        let is_unwanted = matches!(self.desired, DesiredTask::Stopped | DesiredTask::Created);
        matches!(self.status.state, TaskState::Exited | TaskState::Failed | TaskState::Removed)
            || !self.blocked.is_empty()
            || is_unwanted && self.status.state < TaskState::Starting
    }
}

/// One thing that a task waits for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct WaitView {
    /// `dependency` (to start, become healthy, complete), `former` (the slot's old container to be gone), `dependent` (a dependent to
    /// be down first), `namespace` (the task whose namespace it joins), `network` (to be recreated), `node` (a node to run on).
    pub kind: String,
    /// The task, container, service or node it waits for.
    pub on: String,
    /// The sentence for people: `service db to become healthy (db-1 is starting)`.
    pub text: String,
}

/// A task's place on one network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct EndpointView {
    /// The network's full name.
    pub network: String,
    /// Its address.
    pub ipv4: Option<Ipv4Addr>,
    /// Its address, where the network has IPv6.
    pub ipv6: Option<Ipv6Addr>,
    /// For a container without a stack: the holder by which its address is released.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub holder: String,
}

/// Whether all nodes route traffic to a stack's tasks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Reachability {
    /// Hostnames of reachable nodes that have not applied the new service routes yet.
    pub behind: Vec<String>,
    /// Services whose port some node does not publish, because another program uses it there: one sentence each.
    #[serde(default)]
    pub unpublished: Vec<String>,
    /// Hostnames of silent nodes whose proxies have not got the present version of its restricted routes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub outdated_proxies: Vec<String>,
    /// Its routes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<crate::stack::ingress::RouteView>,
    /// The only host cannot serve a port of those routes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unserved: bool,
}

/// One line of `GET /v1/stacks/{name}/watch`. The first is always `stack`, whole, or `removed` when there is no such stack.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum StackChange {
    /// The stack as it is, whole. Also sent when its services or files changed.
    Stack {
        /// The stack.
        stack: Box<StackView>,
    },
    /// A rolling update has advanced. Only the lines of a request have it; `watch` sends `stack`.
    Update {
        /// Index of the state.
        index: u64,
        /// The name of its service.
        service: String,
        /// The update.
        update: Box<UpdateView>,
    },
    /// A task is new or has changed.
    Task {
        /// Index of the state.
        index: u64,
        /// The task.
        task: Box<TaskView>,
    },
    /// A task is gone.
    TaskRemoved {
        /// Index of the state.
        index: u64,
        /// The task's id.
        id: String,
        /// Its container's name.
        container_name: String,
    },
    /// A network is new or has changed.
    Network {
        /// Index of the state.
        index: u64,
        /// The network.
        network: Box<NetworkView>,
    },
    /// A network is gone.
    NetworkRemoved {
        /// Index of the state.
        index: u64,
        /// Its full name.
        name: String,
        /// Whether the network still exists, and only no longer belongs to the stack.
        #[serde(default)]
        kept: bool,
    },
    /// A volume is new or has changed.
    Volume {
        /// Index of the state.
        index: u64,
        /// The volume.
        volume: Box<VolumeView>,
    },
    /// A volume is gone.
    VolumeRemoved {
        /// Index of the state.
        index: u64,
        /// Its full name.
        name: String,
        /// Whether the volume still exists, and only no longer belongs to the stack.
        #[serde(default)]
        kept: bool,
    },
    /// The stack is gone; the stream ends here.
    Removed {
        /// Index of the state.
        index: u64,
    },
}

/// Something that happened, for `events`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Event {
    /// Milliseconds since the epoch.
    pub time: u64,
    /// Position in the log; several events may share one.
    pub index: u64,
    /// `stack`, `service`, `container`, `network`, `volume`, `node`.
    #[serde(rename = "type")]
    pub kind: String,
    /// `create`, `start`, `stop`, `die`, `oom`, `health_status`, `destroy`, `apply` …
    #[cfg_attr(test, schemars(with = "String"))]
    pub action: EventAction,
    /// Task id, network name and the like.
    pub id: String,
    /// The name for people.
    pub name: String,
    /// Everything else: `stack`, `service`, `exit_code`, `health` …
    pub attributes: BTreeMap<String, String>,
    /// Who caused it: `user:alice@host1` at a host's socket, `client:alice.1f2e3d4c` by certificate, or `node:host1`; empty = the control
    /// plane by itself.
    #[serde(default)]
    pub initiator: String,
}

/// A node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct NodeView {
    /// Its id.
    pub id: String,
    /// Its host name.
    pub hostname: String,
    /// Where other nodes reach it; empty on one host.
    pub address: String,
    /// `manager` or `worker`.
    #[cfg_attr(test, schemars(with = "String"))]
    pub role: NodeRole,
    /// It is the leader.
    pub leader: bool,
    /// `ready`, `suspect`, `down`.
    pub state: NodeState,
    /// `active`, `pause`, `drain`.
    pub availability: String,
    /// Version of its orch.
    pub version: String,
    /// The newest rule of the control plane that it knows: behaviour that managers change together. 0 = the first release.
    #[serde(default)]
    pub rules: u32,
    /// `linux/amd64` and the like.
    pub platform: String,
    /// Usable CPUs.
    pub cpus: u32,
    /// Memory in bytes.
    pub memory: u64,
    /// Tasks placed on it that are not gone, without jobs and one-off containers that have ended.
    pub tasks: u32,
    /// Labels that people gave it.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// Labels that its own configuration gives it.
    #[serde(default)]
    pub engine_labels: BTreeMap<String, String>,
    /// CPU time that its tasks are promised, in billionths of a CPU.
    #[serde(default)]
    pub reserved_cpus: u64,
    /// Memory that its tasks are promised, bytes.
    #[serde(default)]
    pub reserved_memory: u64,
    /// When its state last changed, milliseconds since the epoch.
    #[serde(default)]
    pub since: u64,
    /// Nodes that packets of its containers do not reach properly, by host name, and why.
    #[serde(default)]
    pub underlay: BTreeMap<String, String>,
    /// Services whose tasks keep failing on it (`stack/service`): other nodes are preferred.
    #[serde(default)]
    pub faulty: Vec<String>,
    /// Its certificate: `current`, `outdated` (of the former CA, which is still trusted) or `rejected` (it must join again); empty on
    /// one host.
    #[serde(default)]
    pub certificate: String,
    /// Ports that it does not publish because another program uses them, each with the reason.
    #[serde(default)]
    pub unpublished: Vec<String>,
    /// The log index of the last change of its role, availability or labels; 0 = there was none.
    #[serde(default)]
    pub settings_version: u64,
    /// It says that it cannot store anything. In a cluster it then counts as down, but still answers.
    #[serde(default)]
    pub cannot_store: bool,
}

impl NodeView {
    /// Whether a request to it would get no answer.
    pub fn is_unreachable(&self) -> bool {
        self.state == NodeState::Down && !self.cannot_store
    }
}
