//! Tasks.

use std::collections::{BTreeMap, BTreeSet};

use orch_assignment::TaskNetwork;
use orch_spec::id::{NetworkName, NodeId, TaskId};
use orch_spec::task::{DesiredTask, Health, TaskState, TaskStatus};
use serde::{Deserialize, Serialize};

use super::revision::RevisionId;
use super::wait::Wait;

/// One container in a slot of a service.
///
/// `desired` is its desired state, `assigned` the part of it that is assigned to its node. The gate decides when `assigned` follows `desired`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Task {
    /// Identity.
    pub id: TaskId,
    /// Number in the order of creation.
    pub sequence: u64,
    /// Its stack.
    pub stack: String,
    /// Its service.
    pub service: String,
    /// Replica number from 1; 0 = one-off.
    pub slot: u32,
    /// Created by `run`.
    pub one_off: bool,
    /// A one-off that is reachable by the service's names.
    pub use_aliases: bool,
    /// A one-off that is removed when it has exited.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub remove_ended: bool,
    /// Name of its container.
    pub container_name: String,
    /// Its specification.
    pub revision: RevisionId,
    /// Image id at its creation; empty = unknown.
    pub image_id: String,
    /// Its node; `None` = not placed yet.
    pub node: Option<NodeId>,
    /// The only node that it may run on, for tasks of global services.
    #[serde(default)]
    pub bound: Option<NodeId>,

    /// Desired state.
    #[serde(rename = "goal")]
    pub desired: DesiredTask,
    /// Grows with every requested start or restart.
    #[serde(rename = "goal_generation")]
    pub desired_generation: u64,
    /// The state assigned to its node; `None` = not assigned yet. Stays `Some` until the task is gone.
    #[serde(rename = "told")]
    pub assigned: Option<DesiredTask>,
    /// The `desired_generation` assigned to its node.
    #[serde(rename = "told_generation")]
    pub assigned_generation: u64,
    /// Grows with each `start` that finds it asleep.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wakes: Option<u64>,
    /// The log index at which its start was cancelled, until its node confirms that. The node may have started it since its last report.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unconfirmed_stop: Option<u64>,
    /// Its dependencies have allowed its start. Holds until a user stops it.
    pub released: bool,
    /// It does not wait for its dependencies (`--no-deps`).
    pub ungated: bool,
    /// It stops without waiting for its dependents (`kill`).
    pub unordered: bool,
    /// Old tasks that hold its slot, name, port or address: it waits for their removal.
    pub after: BTreeSet<TaskId>,
    /// Grace period of this stop, seconds.
    pub stop_timeout: Option<i64>,
    /// Signal of this stop.
    pub stop_signal: Option<String>,
    /// Its anonymous volumes are removed with it.
    pub remove_volumes: bool,
    /// Its anonymous volumes start empty.
    pub renew_anonymous_volumes: bool,
    /// The earlier task of its slot whose new anonymous volumes it continues; `None` = it has those of the slot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub anonymous_volumes_of: Option<TaskId>,
    /// It was started beside the former task of its slot, and removed before it took over. The slot keeps the anonymous volumes of that one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_passed_over: bool,

    /// Its network.
    pub network: Option<TaskNetwork>,
    /// Networks that users connected it to, with its additional names there.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub attached: BTreeMap<NetworkName, Vec<String>>,
    /// Task whose PID namespace it joins.
    pub pid_of: Option<TaskId>,
    /// Task whose IPC namespace it joins.
    pub ipc_of: Option<TaskId>,

    /// Its status as reported by its node.
    pub status: TaskStatus,
    /// What it is waiting for.
    pub waiting: Vec<Wait>,
    /// Why it cannot start; cleared when the cause is gone.
    pub blocked: String,
    /// The service's generation that it belongs to.
    #[serde(default)]
    pub generation: u64,
    /// The old task of its slot that it replaces: it may be created beside that one, but starts only after its removal.
    #[serde(default)]
    pub takes_over: Option<TaskId>,
    /// An update has created it. The former task of its slot serves until its dependencies let it start.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub spares_former: bool,
    /// It is being replaced: it is removed only when the next task of its slot has reached this point.
    #[serde(default)]
    pub hand_over: Option<HandOver>,
    /// When it is removed even without a replacement, milliseconds since the epoch; `None` = never.
    #[serde(default)]
    pub hand_over_by: Option<u64>,
    /// It is being replaced because its node is down. It stays if the node returns before the replacement exists.
    #[serde(default)]
    pub lost: bool,
    /// It has run to its end, and its container was removed so that a volume could leave its node. It keeps its result; only a
    /// replacement can start.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cleared: bool,
    /// Why it has no node.
    #[serde(default)]
    pub unplaced: String,
    /// Whether it may receive connections.
    #[serde(default)]
    pub serving: Serving,
    /// It is being drained: removed from load balancing before it is stopped.
    #[serde(rename = "withdrawn", default)]
    pub draining: Option<Draining>,
    /// Since when its slot has been unavailable, by the log's time: available means running, healthy, and on a ready node. `None` =
    /// available, 0 = new slot.
    #[serde(rename = "missing_since", default, skip_serializing_if = "Option::is_none")]
    pub unavailable_since: Option<u64>,
    /// Since when it is to run and is not available, by the log's time. Unlike `unavailable_since`, a stop ends that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missed_since: Option<u64>,
    /// Its latest crashes, the oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub crashes: Vec<Crash>,
    /// Times of its latest failures on its node, by the log's time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failures: Vec<u64>,
    /// The generation in which it had ended before its service got the default restart policy: that end is final.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_before_default: Option<u64>,
    /// Milliseconds since the epoch.
    pub created_at: u64,
    /// Index of the last entry that changed it.
    pub changed: u64,
}

/// An exit that no user has asked for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Crash {
    /// By the log's time.
    pub time: u64,
    /// The time of the first one of its series.
    pub first_time: u64,
    /// The task's `desired_generation` then.
    pub generation: u64,
    /// `None` if its node has restarted it before it reported the exit.
    pub exit_code: Option<i32>,
    /// The kernel has killed it.
    pub is_out_of_memory: bool,
}

/// What the replacement in a slot must reach before the old task is removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HandOver {
    /// Its container is created: image, volumes and networks are ready.
    Prepared,
    /// It is running and healthy, or has completed.
    Ready,
}

/// Whether a task may receive connections.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Serving {
    /// It is not running.
    #[default]
    No,
    /// It is being drained: no new connections, existing ones continue until it exits.
    Leaving,
    /// It runs but is not healthy, or its health is unknown, or its node is suspect.
    Unready,
    /// It receives new connections.
    Ready,
}

/// A task that is being drained.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Draining {
    /// Index of the entry that removed it from load balancing: nodes that have applied this index send it no new connections.
    pub index: u64,
    /// It is stopped at this time even if nodes have not confirmed, milliseconds since the epoch.
    pub deadline: u64,
}

impl Task {
    /// Whether it is being removed.
    pub fn is_retiring(&self) -> bool {
        self.desired == DesiredTask::Removed
    }

    /// A replica that is not being removed.
    pub fn is_replica(&self) -> bool {
        !self.one_off && !self.is_retiring()
    }

    /// Whether its process may be running, or about to start.
    pub fn may_live(&self) -> bool {
        match self.assigned {
            None => false,
            Some(DesiredTask::Running | DesiredTask::Paused) => {
                self.status.again
                    || !matches!(self.status.state, TaskState::Exited | TaskState::Failed | TaskState::Removed)
            }
            // Not started yet, or stopping: only the reported status tells whether a process exists or is about to be started.
            Some(DesiredTask::Created | DesiredTask::Stopped | DesiredTask::Removed) => {
                self.has_process() || self.status.again || self.unconfirmed_stop.is_some()
            }
        }
    }

    /// Whether its node reports a process, or will restart one by policy.
    pub fn has_process(&self) -> bool {
        matches!(
            self.status.state,
            TaskState::Starting | TaskState::Running | TaskState::Paused | TaskState::Restarting | TaskState::Stopping
        )
    }

    /// Whether it is to be removed, and its container still runs and gets connections.
    pub(crate) fn still_serves(&self) -> bool {
        self.is_retiring()
            && self.has_process()
            && self.assigned == Some(DesiredTask::Running)
            && self.draining.is_none()
    }

    /// Whether a user has stopped it, or only created it.
    pub(crate) fn is_kept_stopped(&self) -> bool {
        matches!(self.desired, DesiredTask::Created | DesiredTask::Stopped)
    }

    /// Whether it was ever started.
    pub fn was_started(&self) -> bool {
        self.status.started_at.is_some() || self.has_process() || self.status.state == TaskState::Exited
    }

    /// Its endpoints, if it has a network namespace of its own.
    pub fn endpoints(&self) -> &[orch_assignment::EndpointAssignment] {
        match &self.network {
            Some(TaskNetwork::Endpoints { endpoints, .. }) => endpoints,
            _ => &[],
        }
    }

    /// Ports it publishes.
    pub fn ports(&self) -> &[orch_spec::task::PortAssignment] {
        match &self.network {
            Some(TaskNetwork::Endpoints { ports, .. }) => ports,
            _ => &[],
        }
    }

    /// The networks it is on.
    pub fn networks(&self) -> impl Iterator<Item = &NetworkName> {
        self.endpoints().iter().map(|endpoint| &endpoint.network)
    }

    /// Whether it is running and healthy, or has completed: the condition for replacing another task.
    pub fn is_ready(&self) -> bool {
        match self.status.state {
            TaskState::Running | TaskState::Paused => matches!(self.status.health, Health::None | Health::Healthy),
            TaskState::Exited => self.status.exit_code == Some(0),
            _ => false,
        }
    }

    /// Tasks whose namespaces it joins: network, PID, IPC; each once.
    pub fn namespace_parents(&self) -> impl Iterator<Item = &TaskId> {
        let network = match &self.network {
            Some(TaskNetwork::Task(id)) => Some(id),
            _ => None,
        };
        let all: BTreeSet<&TaskId> = network.into_iter().chain(&self.pid_of).chain(&self.ipc_of).collect();
        all.into_iter()
    }

    /// The sort key for display: replicas by number, then one-offs.
    pub fn order(&self) -> (&str, bool, u32, u64) {
        (&self.service, self.one_off, self.slot, self.sequence)
    }
}

/// The state as a word for messages.
pub fn state_word(state: TaskState) -> &'static str {
    match state {
        TaskState::Pending => "pending",
        TaskState::Assigned => "assigned",
        TaskState::Preparing => "preparing",
        TaskState::Created => "created",
        TaskState::Starting => "starting",
        TaskState::Running => "running",
        TaskState::Paused => "paused",
        TaskState::Restarting => "restarting",
        TaskState::Stopping => "stopping",
        TaskState::Exited => "exited",
        TaskState::Failed => "failed",
        TaskState::Removed => "removed",
    }
}

/// The name under which a task holds its addresses in pools.
pub(crate) fn holder_of(task: &TaskId) -> String {
    format!("task:{task}")
}

/// The name under which a standalone container holds its addresses in pools.
pub(crate) fn reservation_holder(holder: &str) -> String {
    format!("container:{holder}")
}

/// The name under which a service holds its virtual addresses in pools.
pub(crate) fn vip_holder(service: &str) -> String {
    format!("vip:{service}")
}
