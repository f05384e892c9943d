//! What a task must become, and what its node reports of it: the types that clients of the API share with managers and agents.

mod anonymous;
mod options;

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

pub use anonymous::anonymous_volume;
pub use options::StandaloneOptions;

use crate::model::id::TaskId;

/// The desired state of a task.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum DesiredTask {
    /// Created, not started (`create`, or waiting for an attach before the start).
    Created,
    /// Running; restarted by its policy.
    #[default]
    Running,
    /// Running, frozen.
    Paused,
    /// Stopped by request; its restart policy is suspended.
    Stopped,
    /// Removed, after a graceful stop. Answered by the state [`TaskState::Removed`], also for a task the node never had.
    Removed,
}

/// One published port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PortAssignment {
    /// Address of the host, `None` = all.
    pub host_ip: Option<IpAddr>,
    /// First and last port of the host to choose from; (0, 0) = any free one.
    pub host_ports: (u16, u16),
    /// Port inside.
    pub target: u16,
    /// `tcp`, `udp` or `sctp`.
    pub protocol: String,
}

/// How far a task has come. Only moves forward until the container exits; a restart by policy goes back to `Starting`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum TaskState {
    /// Waits in the control plane for its dependencies, or for the removal of the slot's former task.
    #[default]
    Pending,
    /// Assigned to a node, not yet accepted.
    Assigned,
    /// The node prepares its image, volumes and networks.
    Preparing,
    /// The container exists.
    Created,
    /// Being started.
    Starting,
    /// Runs.
    Running,
    /// Runs, frozen.
    Paused,
    /// Ended, waits for its next start by policy.
    Restarting,
    /// Being stopped.
    Stopping,
    /// Ended for good; see the exit code.
    Exited,
    /// Could not be prepared or started; see the error.
    Failed,
    /// Gone from the node.
    Removed,
}

/// Health as the probe of the container sees it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Health {
    /// No probe.
    #[default]
    None,
    /// Not yet decided.
    Starting,
    /// The last probe succeeded.
    Healthy,
    /// `retries` probes in a row failed.
    Unhealthy,
}

/// The complete status of one task, sent whenever it changes and after every reconnect.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TaskStatus {
    /// The task.
    pub task: TaskId,
    /// How far it is.
    pub state: TaskState,
    /// The container, once it exists (64 hex digits).
    pub container: String,
    /// Its init process on the host, while it runs.
    pub pid: Option<i32>,
    /// Image it was made from.
    pub image_id: String,
    /// Exit code of the last run.
    pub exit_code: Option<i32>,
    /// The kernel's OOM killer ended the last run.
    pub oom_killed: bool,
    /// When it last killed a process while the container kept running, in milliseconds since the epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_kill_at: Option<u64>,
    /// When its node last killed it at the end of its `stop_grace_period`, in milliseconds since the epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop_timeout_at: Option<u64>,
    /// See [`Health`].
    pub health: Health,
    /// Output of the last failed probe, cut.
    pub health_output: String,
    /// Starts by policy so far.
    pub restarts: u32,
    /// The generation of `restart` that has been carried out.
    pub restart_generation: u64,
    /// Why it failed, for people.
    pub error: String,
    /// Docker's code for that failure: 125, 126, 127.
    pub error_code: Option<i32>,
    /// The cause of its `error` or `note`, as far as clients distinguish it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<StatusReason>,
    /// It failed, and its node tries it again by its restart policy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub again: bool,
    /// The present step while it is being prepared, for people. Changes with the step, not with its progress.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub note: String,
    /// Milliseconds since the epoch.
    pub created_at: Option<u64>,
    /// See `created_at`.
    pub started_at: Option<u64>,
    /// See `created_at`.
    pub finished_at: Option<u64>,
    /// Ports as they are published.
    pub ports: Vec<PublishedPort>,
    /// Where its container mounts anonymous volumes, also those that only its image declares.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub anonymous_volumes: Vec<String>,
    /// The volumes that hide newer files of its image, as found at its last requested start.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hidden_files: Vec<HiddenFiles>,
    /// Where its program listens, if others may miss it there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sockets: Option<Sockets>,
    /// The TCP ports that its image exposes, if a route needs them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image_ports: Option<Vec<u16>>,
    /// It counts as running, but has had no process since `finished_at`: the next connection starts it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sleeping: bool,
    /// How often it has fallen asleep.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub sleeps: u64,
    /// Only in a node's report: this status is newer than that `TaskAssignment::unconfirmed_stop`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(skip))]
    pub confirmed_stop: Option<u64>,
}

/// See [`TaskStatus::sockets`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Sockets {
    /// The first few TCP sockets, with those on `unserved` first.
    pub addresses: Vec<std::net::SocketAddr>,
    /// A port of a route or a published one that no client reaches. Without one, all sockets are on loopback.
    pub unserved: Option<u16>,
    /// All sockets are on loopback.
    pub are_local: bool,
}

/// See [`TaskStatus::hidden_files`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct HiddenFiles {
    /// Where the container mounts the volume.
    pub target: String,
    /// Why the volume keeps its files.
    pub cause: HidingCause,
    /// What the cause names.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
}

/// See [`HiddenFiles::cause`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum HidingCause {
    /// The volume has a name, which is the detail.
    Named,
    /// A container has changed, removed or added the path in the detail.
    Written,
    /// The user in the detail has the volume in use.
    InUse,
    /// The replacement has failed with the error in the detail.
    Failed,
    /// The node does not know which files came from an image. Also any cause of a later version.
    #[serde(other)]
    Unknown,
}

/// Whether a container meets a condition of `depends_on`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConditionState {
    /// The dependents may start.
    Met,
    /// It may still be met.
    Open,
    /// It never will be. The reason follows the container's name: `is unhealthy`.
    Failed(String),
}

impl TaskStatus {
    /// The condition `service_healthy`. The managers replay their logs by this rule, so its answers must stay.
    pub fn healthy_condition(&self) -> ConditionState {
        match (self.state, self.health) {
            (TaskState::Exited, _) => ConditionState::Failed(self.exit_text()),
            (_, Health::Unhealthy) => ConditionState::Failed("is unhealthy".to_owned()),
            (TaskState::Running | TaskState::Paused, Health::Healthy) => ConditionState::Met,
            (TaskState::Running, Health::None) => ConditionState::Failed("has no health check".to_owned()),
            _ => ConditionState::Open,
        }
    }

    /// `exited (1)`, or `exited` if the code is not known.
    pub fn exit_text(&self) -> String {
        match self.exit_code {
            Some(code) => format!("exited ({code})"),
            None => "exited".to_owned(),
        }
    }
}

/// See [`TaskStatus::reason`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum StatusReason {
    /// A port of the host is in use.
    PortInUse,
    /// It waits for the data of a volume.
    AwaitsVolume,
    /// Any reason of a later version.
    #[serde(other)]
    Other,
}

/// A port as it is published.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PublishedPort {
    /// Address of the host; `0.0.0.0` or `::` for all.
    pub host_ip: String,
    /// Port of the host.
    pub published: u16,
    /// Port inside.
    pub target: u16,
    /// `tcp`, `udp` or `sctp`.
    pub protocol: String,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "as serde calls it")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}
