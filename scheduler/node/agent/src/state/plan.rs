//! Plans the next operations on this node: a pure function of the desired and the observed state.
//!
//! Level-triggered: the only history it uses is in [`TaskRecord`](crate::state::task::TaskRecord), so it returns the same plan after a crash at
//! any point, and an empty plan once the desired state is reached. Executing an operation never decides anything.

mod boot_order;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use orch_api::lease::Lease;
use orch_assignment::{Assignment, NetworkAssignment, TaskAssignment, TaskNetwork, VolumeAssignment};
use orch_netd::Prefix;
use orch_spec::id::{NetworkName, TaskId};
use orch_spec::task::{DesiredTask, TaskState};
use orch_stamp::LocalCopy;

use crate::state::copy_reports::Copies;
use crate::state::task::{
    ContainerState, ObservedContainer, ObservedTask, ObservedTasks, Restart, Sleep, TaskRecord, after_exit,
    restarts_for_health, retry, sleep_of,
};

/// One operation on this host.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    /// Create a bridge.
    CreateNetwork(NetworkName),
    /// Remove a bridge that nothing is attached to.
    RemoveNetwork(NetworkName),
    /// Create a named volume, or check that an external one exists.
    CreateVolume(String),
    /// Give the copy of a volume the stamp that the assignment asks for; a first one is created.
    StampVolume(String),
    /// Delete a volume and its data.
    RemoveVolume(String),
    /// Fetch an image, given by its id, from another node.
    FetchImage(String),
    /// Create the container from its image.
    CreateContainer(TaskId),
    /// Create the network namespace if it is missing, and start the container.
    StartContainer {
        /// Its task.
        task: TaskId,
        /// Why it is started, which decides whether it counts as a restart.
        cause: StartCause,
    },
    /// Stop the container, with its grace period.
    StopContainer {
        /// Its task.
        task: TaskId,
        /// The stop was requested, so the restart policy is suspended.
        by_request: bool,
    },
    /// Pause the container.
    PauseContainer(TaskId),
    /// Unpause the container.
    UnpauseContainer(TaskId),
    /// Connect the network namespace of a running container to another network.
    Connect(TaskId, NetworkName),
    /// Disconnect it from a network.
    Disconnect(TaskId, NetworkName),
    /// Remove the network namespace of a container that is not running.
    RemoveSandbox(TaskId),
    /// Remove the container and its network namespace.
    RemoveContainer(TaskId),
}

/// Why a container is started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StartCause {
    /// Its desired state is running.
    Desired,
    /// A restart was requested.
    Requested,
    /// Its restart policy.
    Policy,
    /// It sleeps, and is needed.
    Wake,
}

impl Operation {
    /// The task that it changes.
    pub(crate) fn task(&self) -> Option<&TaskId> {
        match self {
            Self::CreateNetwork(_) | Self::RemoveNetwork(_) => None,
            Self::CreateVolume(_) | Self::StampVolume(_) | Self::RemoveVolume(_) | Self::FetchImage(_) => None,
            Self::StartContainer { task, .. } | Self::StopContainer { task, .. } => Some(task),
            Self::CreateContainer(task) | Self::PauseContainer(task) | Self::UnpauseContainer(task) => Some(task),
            Self::Connect(task, _) | Self::Disconnect(task, _) => Some(task),
            Self::RemoveSandbox(task) | Self::RemoveContainer(task) => Some(task),
        }
    }

    /// The resource that it creates.
    pub(crate) fn created_resource(&self) -> Option<Resource> {
        match self {
            Self::CreateNetwork(name) => Some(Resource::Network(name.clone())),
            Self::CreateVolume(name) | Self::StampVolume(name) => Some(Resource::Volume(name.clone())),
            _ => None,
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CreateNetwork(name) => write!(f, "create network {name}"),
            Self::RemoveNetwork(name) => write!(f, "remove network {name}: no longer assigned"),
            Self::CreateVolume(name) => write!(f, "create volume {name}"),
            Self::StampVolume(name) => write!(f, "stamp volume {name}"),
            Self::RemoveVolume(name) => write!(f, "remove volume {name}"),
            Self::FetchImage(image) => write!(f, "fetch image {image}"),
            Self::CreateContainer(task) => write!(f, "create container of {task}"),
            Self::StartContainer { task, cause } => {
                let why = match cause {
                    StartCause::Desired => "desired",
                    StartCause::Requested => "restart requested",
                    StartCause::Policy => "restart policy",
                    StartCause::Wake => "wake",
                };
                write!(f, "start container of {task}: {why}")
            }
            Self::StopContainer { task, by_request: true } => write!(f, "stop container of {task}: requested"),
            Self::StopContainer { task, by_request: false } => write!(f, "stop container of {task}: restart"),
            Self::PauseContainer(task) => write!(f, "pause container of {task}"),
            Self::UnpauseContainer(task) => write!(f, "unpause container of {task}"),
            Self::Connect(task, network) => write!(f, "connect {task} to network {network}"),
            Self::Disconnect(task, network) => write!(f, "disconnect {task} from network {network}"),
            Self::RemoveSandbox(task) => write!(f, "remove network namespace of {task}: not running"),
            Self::RemoveContainer(task) => write!(f, "remove container of {task}"),
        }
    }
}

/// What a task needs on its node. A network and a volume can have the same name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resource {
    /// A network.
    Network(NetworkName),
    /// A volume, by name.
    Volume(String),
    /// An image, by id.
    Image(String),
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Network(name) => write!(f, "network {name}"),
            Self::Volume(name) => write!(f, "volume {name}"),
            Self::Image(id) => write!(f, "image {id}"),
        }
    }
}

/// The resources that a task needs.
pub(crate) fn resources(task: &TaskAssignment) -> impl Iterator<Item = Resource> {
    let networks = networks_of(task).cloned().map(Resource::Network);
    let volumes = task.volumes.values().cloned().map(Resource::Volume);
    networks.chain(volumes).chain([Resource::Image(task.image_id.clone())])
}

/// An image that this node lacks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MissingImage {
    /// A fetch is in progress.
    pub busy: bool,
    /// Time of the next attempt, milliseconds since the epoch.
    pub again_at: u64,
    /// Failed attempts so far.
    pub tries: u32,
    /// Progress or failure of the fetch, shown to users.
    pub note: String,
}

/// The observed state of this node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Observed {
    /// Tasks that have a container or a network namespace here, or had one.
    pub tasks: ObservedTasks,
    /// The agent's bridges that exist.
    pub networks: BTreeSet<NetworkName>,
    /// Their subnets.
    pub subnets: BTreeMap<NetworkName, Vec<Prefix>>,
    /// Bridges that are being created or removed.
    pub busy_networks: BTreeSet<NetworkName>,
    /// Volumes that exist.
    pub volumes: BTreeSet<String>,
    /// Those of them that take a stamp.
    pub copies: Copies,
    /// Volumes that are being created or removed.
    pub busy_volumes: BTreeSet<String>,
    /// Images that a task needs and this node lacks, by id.
    pub images: BTreeMap<String, MissingImage>,
    /// Resources that could not be created or fetched, with the reason: tasks that need them fail with it.
    pub failures: BTreeMap<Resource, String>,
    /// The node's leases.
    pub lease: Lease,
    /// The clock by which they are measured.
    pub boot_time: u64,
    /// This is the first agent since the host has booted, or containers were lost in another way while none ran.
    pub has_booted: bool,
    /// When this agent has first planned, by the clock of `boot_time`.
    pub first_plan_at: Option<u64>,
}

impl Observed {
    pub(crate) fn add_network(&mut self, network: &orch_netd::NetworkConfig) {
        let name = NetworkName(network.id.0.clone());
        self.subnets.insert(name.clone(), network.subnet4.into_iter().chain(network.subnet6).collect());
        self.networks.insert(name);
    }

    fn copy(&self, name: &str) -> &LocalCopy {
        self.copies.get(name).unwrap_or(&LocalCopy::Missing)
    }

    /// The volumes on which no task may start, because their copy is not the expected one, or is being copied.
    pub(crate) fn awaited_volumes<'a>(&self, assignment: &'a Assignment) -> Vec<&'a VolumeAssignment> {
        let waits = |volume: &&VolumeAssignment| {
            let is_unexpected = volume.data.as_ref().is_some_and(|data| !data.allows_start(self.copy(&volume.name)));
            is_unexpected || !volume.held_for.is_empty()
        };
        assignment.volumes.iter().filter(waits).collect()
    }
}

/// The first of these volumes that a task of a stack mounts.
pub(crate) fn awaited_by<'a>(task: &TaskAssignment, awaited: &[&'a VolumeAssignment]) -> Option<&'a VolumeAssignment> {
    if task.stack.is_empty() {
        return None;
    }

    awaited.iter().copied().find(|volume| task.volumes.values().any(|name| *name == volume.name))
}

/// The operations to start now, and when to plan again without an event.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodePlan {
    /// Independent operations. Operations that depend on them are planned once these have finished.
    pub operations: Vec<Operation>,
    /// Milliseconds since the epoch.
    pub wake_at: Option<u64>,
}

/// Plans. `desired` are all tasks of this node: those of the assignment and those of standalone containers.
pub fn plan(assignment: &Assignment, desired: &[&TaskAssignment], observed: &Observed, now: u64) -> NodePlan {
    let mut out = NodePlan::default();
    let by_id: BTreeMap<&TaskId, &TaskAssignment> = desired.iter().map(|task| (&task.id, *task)).collect();
    let strays: Vec<_> =
        observed.tasks.iter().filter(|(id, seen)| !by_id.contains_key(id) && is_ours(seen, assignment)).collect();

    let outdated = networks(assignment, &by_id, &strays, observed, &mut out);
    volumes(assignment, observed, &mut out);
    images(desired, observed, now, &mut out);

    // If a stack is removed and created again while this node is down, the assignment does not list the old containers, whose names the new
    // ones use.
    let leaving = strays.iter().filter_map(|(_, seen)| Some(seen.container.as_ref()?.name.as_str()));
    let leaving: BTreeSet<&str> = leaving.collect();
    if !leaving.is_empty() {
        // They may also mount a volume that was removed meanwhile.
        out.operations.retain(|operation| !matches!(operation, Operation::RemoveVolume(_)));
    }

    for task in desired {
        let none = ObservedTask::default();
        let seen = observed.tasks.get(&task.id).unwrap_or(&none);
        let needs_name = seen.container.is_none() && task.desired != DesiredTask::Removed;
        let waits = needs_name && leaving.contains(task.container_name.as_str());
        if seen.activity.is_none() && !waits {
            TaskPlanner { task, seen, assignment, by_id: &by_id, observed, now }.plan(&mut out);
        }
    }

    let awaited = observed.awaited_volumes(assignment);
    out.operations.retain(|operation| match operation {
        Operation::CreateContainer(id) | Operation::StartContainer { task: id, .. } => {
            by_id.get(id).is_none_or(|task| {
                awaited_by(task, &awaited).is_none() && !networks_of(task).any(|name| outdated.contains(name))
            })
        }
        _ => true,
    });

    for (id, seen) in strays {
        if seen.activity.is_none() {
            removal(id, seen, &mut out);
        }
    }

    out
}

/// Containers of another control plane are kept: one that has lost its log comes back with a new identity.
fn is_ours(seen: &ObservedTask, assignment: &Assignment) -> bool {
    seen.cluster.is_empty() || assignment.cluster.is_empty() || seen.cluster == assignment.cluster
}

fn subnets(network: &NetworkAssignment) -> Vec<Prefix> {
    network.subnet4.iter().chain(&network.subnet6).filter_map(|text| text.parse().ok()).collect()
}

/// Plans the networks. Returns those that are replaced: after a restore, a name may stand for other addresses than before.
fn networks<'a>(
    assignment: &'a Assignment,
    by_id: &BTreeMap<&TaskId, &TaskAssignment>,
    strays: &[(&TaskId, &ObservedTask)],
    observed: &Observed,
    out: &mut NodePlan,
) -> BTreeSet<&'a NetworkName> {
    let mut outdated = BTreeSet::new();
    for network in &assignment.networks {
        let has_other_subnets = observed.subnets.get(&network.name).is_some_and(|present| *present != subnets(network));
        if has_other_subnets && !is_held(&network.name, strays, observed) {
            outdated.insert(&network.name);
        }
    }
    let wanted: BTreeSet<&NetworkName> =
        assignment.networks.iter().map(|network| &network.name).filter(|name| !outdated.contains(name)).collect();

    for network in &assignment.networks {
        let name = &network.name;
        if observed.networks.contains(name) || observed.busy_networks.contains(name) {
            continue;
        }

        // A network that is about to go must first give up its addresses.
        let mut leaving = observed.subnets.iter().filter(|(other, _)| !wanted.contains(other));
        let is_taken = leaving.any(|(other, taken)| overlaps(network, taken) && !is_held(other, strays, observed));
        if !is_taken {
            out.operations.push(Operation::CreateNetwork(name.clone()));
        }
    }

    // A bridge is removed only after the last namespace on it.
    let in_use: BTreeSet<&NetworkName> = by_id
        .values()
        .filter(|task| observed.tasks.get(&task.id).is_some_and(|seen| seen.sandbox || seen.activity.is_some()))
        .flat_map(|task| networks_of(task))
        .chain(observed.tasks.values().flat_map(|seen| &seen.attached))
        .collect();
    let has_stray_sandbox = observed.tasks.iter().any(|(id, seen)| seen.sandbox && !by_id.contains_key(id));
    for name in &observed.networks {
        let is_unused = !wanted.contains(name) && !in_use.contains(name) && !has_stray_sandbox;
        if is_unused && !observed.busy_networks.contains(name) {
            out.operations.push(Operation::RemoveNetwork(name.clone()));
        }
    }

    outdated
}

/// Whether a container that stays is attached to a network, which then stays as it is.
fn is_held(name: &NetworkName, strays: &[(&TaskId, &ObservedTask)], observed: &Observed) -> bool {
    let mut attached = observed.tasks.iter().filter(|(_, seen)| seen.attached.contains(name));
    attached.any(|(id, _)| !strays.iter().any(|(stray, _)| *stray == id))
}

fn overlaps(network: &NetworkAssignment, others: &[Prefix]) -> bool {
    others.iter().any(|other| subnets(network).iter().any(|subnet| subnet.overlaps(other)))
}

fn volumes(assignment: &Assignment, observed: &Observed, out: &mut NodePlan) {
    let is_idle = |name: &String| !observed.busy_volumes.contains(name);
    for VolumeAssignment { name, data, .. } in assignment.volumes.iter().filter(|volume| is_idle(&volume.name)) {
        match data {
            Some(data) if data.take(observed.copy(name)).is_some() => {
                out.operations.push(Operation::StampVolume(name.clone()));
            }
            None if !observed.volumes.contains(name) => out.operations.push(Operation::CreateVolume(name.clone())),
            _ => {}
        }
    }

    for (name, phase) in &assignment.retired_volumes {
        if is_idle(name) && phase.retire(observed.copy(name)).is_some() && !assignment.removed_volumes.contains(name) {
            out.operations.push(Operation::StampVolume(name.clone()));
        }
    }

    for name in &assignment.removed_volumes {
        if !observed.busy_volumes.contains(name) {
            out.operations.push(Operation::RemoveVolume(name.clone()));
        }
    }
}

fn images(desired: &[&TaskAssignment], observed: &Observed, now: u64, out: &mut NodePlan) {
    for (id, missing) in observed.images.iter().filter(|(_, missing)| !missing.busy) {
        let needed = desired.iter().any(|task| task.image_id == *id && needs_image(task, observed, now));
        if needed && is_due(Restart::At(missing.again_at), now, out) {
            out.operations.push(Operation::FetchImage(id.clone()));
        }
    }
}

/// Whether the container of a task is still to be created.
fn needs_image(task: &TaskAssignment, observed: &Observed, now: u64) -> bool {
    if matches!(task.desired, DesiredTask::Removed | DesiredTask::Stopped) {
        return false;
    }

    let Some(seen) = observed.tasks.get(&task.id) else { return true };
    seen.container.is_none() && next_attempt(task, &seen.record, now) != Restart::Never
}

/// The networks that a task is attached to.
pub fn networks_of(task: &TaskAssignment) -> impl Iterator<Item = &NetworkName> {
    match &task.network {
        TaskNetwork::Endpoints { endpoints, .. } => endpoints.iter(),
        _ => [].iter(),
    }
    .map(|e| &e.network)
}

/// Plans the next operation of one task that has none in progress.
struct TaskPlanner<'a> {
    task: &'a TaskAssignment,
    seen: &'a ObservedTask,
    assignment: &'a Assignment,
    /// All tasks of this node.
    by_id: &'a BTreeMap<&'a TaskId, &'a TaskAssignment>,
    observed: &'a Observed,
    now: u64,
}

impl TaskPlanner<'_> {
    fn plan(&self, out: &mut NodePlan) {
        let Self { task, seen, by_id, observed, now, .. } = *self;
        if task.desired == DesiredTask::Removed {
            return removal(&task.id, seen, out);
        }
        let Some(container) = &seen.container else { return self.create(out) };
        if let Some(sleep) = sleep_of(task, seen)
            && seen.is_asleep()
        {
            return self.sleep_or_wake(container, sleep, out);
        }

        match (task.desired, container.state) {
            (DesiredTask::Stopped, ContainerState::Running | ContainerState::Paused) => {
                out.operations.push(Operation::StopContainer { task: task.id.clone(), by_request: true });
            }
            (DesiredTask::Created | DesiredTask::Stopped, _) => release(task, seen, by_id, observed, out),
            (DesiredTask::Running, ContainerState::Paused) => {
                out.operations.push(Operation::UnpauseContainer(task.id.clone()))
            }
            (DesiredTask::Paused, ContainerState::Running) => {
                out.operations.push(Operation::PauseContainer(task.id.clone()))
            }
            (_, ContainerState::Running | ContainerState::Paused) if is_restart_requested(task, &seen.record) => {
                self.stop_until_next_start(out);
            }
            (DesiredTask::Running, ContainerState::Running)
                if restarts_for_health(task, container, &seen.record, now) =>
            {
                self.stop_until_next_start(out);
            }
            (_, ContainerState::Running | ContainerState::Paused) => change_networks(task, seen, observed, out),
            (_, ContainerState::Created) => self.start_first(out),
            (_, ContainerState::Exited) => self.start_again(container, out),
        }
    }

    fn create(&self, out: &mut NodePlan) {
        let Self { task, seen, by_id, observed, now, .. } = *self;
        if task.desired == DesiredTask::Stopped || !is_due(next_attempt(task, &seen.record, now), now, out) {
            return;
        }

        let sources = source_containers(task, by_id.values().copied()).map(|(source, _)| &source.id);
        if has_resources(task, observed) && have_containers(owners(task).chain(sources), observed) {
            out.operations.push(Operation::CreateContainer(task.id.clone()));
        }
    }

    /// For a container that `x-idle` has put to sleep.
    fn sleep_or_wake(&self, container: &ObservedContainer, sleep: &Sleep, out: &mut NodePlan) {
        let Self { task, seen, observed, .. } = *self;
        if container.is_alive() {
            return self.stop_until_next_start(out);
        }

        // After a reboot no sandbox holds its connections.
        let can_sleep = seen.sandbox && task.idle_ms.is_some() && task.desired == DesiredTask::Running;
        if can_sleep && !seen.must_wake && task.wakes == sleep.wakes {
            change_networks(task, seen, observed, out);
        } else {
            self.start_if_possible(StartCause::Wake, out);
        }
    }

    /// For a container that has never run.
    fn start_first(&self, out: &mut NodePlan) {
        let Self { task, seen, now, .. } = *self;
        if !is_due(next_attempt(task, &seen.record, now), now, out) {
            return;
        }

        let cause = if is_restart_requested(task, &seen.record) {
            StartCause::Requested
        } else if seen.record.error.is_some() {
            StartCause::Policy
        } else {
            StartCause::Desired
        };
        self.start_if_possible(cause, out);
    }

    /// For a container that has exited.
    fn start_again(&self, container: &ObservedContainer, out: &mut NodePlan) {
        let Self { task, seen, by_id, observed, now, .. } = *self;
        let cause = if is_restart_requested(task, &seen.record) {
            StartCause::Requested
        } else if seen.record.stopped_by_request {
            StartCause::Desired
        } else {
            let restart = after_exit(task, container, &seen.record, now);
            if restart == Restart::Never {
                return release(task, seen, by_id, observed, out);
            }
            if !is_due(restart, now, out) {
                return;
            }
            StartCause::Policy
        };

        if seen.sandbox && needs_new_sandbox(task) && !is_joined(task, by_id, observed) {
            out.operations.push(Operation::RemoveSandbox(task.id.clone()));
        } else {
            self.start_if_possible(cause, out);
        }
    }

    fn start_if_possible(&self, cause: StartCause, out: &mut NodePlan) {
        let Self { task, observed, now, .. } = *self;
        if !has_lease(task, observed) || !has_resources(task, observed) {
            return;
        }
        if self.wait_after_boot(cause).is_some_and(|left_ms| !is_due(Restart::At(now + left_ms), now, out)) {
            return;
        }

        // A command waits for such a start. If a container whose namespace it joins stays down, the start is made
        // anyway, so that it fails and the command does not wait forever.
        let is_awaited = matches!(cause, StartCause::Desired | StartCause::Requested);
        if namespaces_run(task, observed) || is_awaited && self.has_lost_owner() {
            out.operations.push(Operation::StartContainer { task: task.id.clone(), cause });
        }
    }

    fn has_lost_owner(&self) -> bool {
        owners(self.task)
            .filter_map(|owner| self.by_id.get(owner))
            .any(|owner| stays_down(owner, self.observed, self.now))
    }

    fn stop_until_next_start(&self, out: &mut NodePlan) {
        out.operations.push(Operation::StopContainer { task: self.task.id.clone(), by_request: false });
    }
}

/// Whether the last run may have left addresses, links or rules that the next one would fail to add. A sleeper's sandbox must stay.
fn needs_new_sandbox(task: &TaskAssignment) -> bool {
    task.idle_ms.is_none() && may_change_network(task)
}

/// Whether a container may add addresses, links and rules to its network namespace.
pub(crate) fn may_change_network(task: &TaskAssignment) -> bool {
    let is_admin = |name: &String| matches!(name.to_ascii_uppercase().trim_start_matches("CAP_"), "NET_ADMIN" | "ALL");
    task.spec.privileged || task.spec.cap_add.iter().any(is_admin)
}

/// A container that must not run twice starts only with a lease.
fn has_lease(task: &TaskAssignment, observed: &Observed) -> bool {
    task.lease_ms.is_none_or(|length| !observed.lease.is_over(length, observed.boot_time))
}

/// Whether a task has exited or sleeps, and nothing is about to start it.
fn stays_down(task: &TaskAssignment, observed: &Observed, now: u64) -> bool {
    let Some(seen) = observed.tasks.get(&task.id).filter(|seen| seen.activity.is_none()) else { return false };
    if let Some(sleep) = sleep_of(task, seen) {
        return seen.is_asleep() && !seen.must_wake && task.wakes == sleep.wakes;
    }

    let is_wanted_again = task.desired == DesiredTask::Running && seen.record.stopped_by_request;
    !is_wanted_again && crate::state::task::state(task, seen, now) == TaskState::Exited
}

/// Whether a restart was requested that has not been executed yet.
fn is_restart_requested(task: &TaskAssignment, record: &TaskRecord) -> bool {
    record.restart_generation < task.restart_generation
}

/// When a container that has not run yet may be created or started: at once, but after a failure only on request or by its restart policy.
fn next_attempt(task: &TaskAssignment, record: &TaskRecord, now: u64) -> Restart {
    match &record.error {
        Some(error) if !is_restart_requested(task, record) => retry(task, record).counted_from(error.at, now),
        _ => Restart::At(0),
    }
}

/// Whether the time of a restart has come; otherwise the plan wakes up then.
fn is_due(restart: Restart, now: u64, out: &mut NodePlan) -> bool {
    match restart {
        Restart::Never => false,
        Restart::At(at) if at > now => {
            out.wake_at = Some(out.wake_at.map_or(at, |other| other.min(at)));
            false
        }
        Restart::At(_) => true,
    }
}

/// Plans one change towards the desired networks of a running task. Disconnecting comes first, since the old network may conflict with the
/// new one.
fn change_networks(task: &TaskAssignment, seen: &ObservedTask, observed: &Observed, out: &mut NodePlan) {
    if !seen.sandbox || !matches!(task.network, TaskNetwork::Endpoints { .. }) {
        return;
    }

    let wanted: BTreeSet<&NetworkName> = networks_of(task).collect();
    let is_available = |name: &NetworkName| observed.networks.contains(name) && !observed.busy_networks.contains(name);
    let left = seen.attached.iter().find(|name| !wanted.contains(name));
    let mut missing = wanted.into_iter().filter(|name| !seen.attached.contains(*name) && is_available(name));
    if let Some(network) = left {
        out.operations.push(Operation::Disconnect(task.id.clone(), network.clone()));
    } else if let Some(network) = missing.next() {
        out.operations.push(Operation::Connect(task.id.clone(), network.clone()));
    }
}

/// Removes the network namespace, and so the published ports, of a task that is not running, unless a running container has joined it.
fn release(
    task: &TaskAssignment,
    seen: &ObservedTask,
    by_id: &BTreeMap<&TaskId, &TaskAssignment>,
    observed: &Observed,
    out: &mut NodePlan,
) {
    // The watcher of `x-idle` first refuses the connections that it holds.
    let is_used = seen.is_watched || seen.stand_ins > 0;
    if seen.sandbox && (!is_joined(task, by_id, observed) || task.idle_ms.is_some()) && !is_used {
        out.operations.push(Operation::RemoveSandbox(task.id.clone()));
    }
}

/// Whether a running container shares this task's network namespace.
fn is_joined(task: &TaskAssignment, by_id: &BTreeMap<&TaskId, &TaskAssignment>, observed: &Observed) -> bool {
    by_id.values().any(|other| {
        let has_joined = matches!(&other.network, TaskNetwork::Task(owner) if *owner == task.id);
        has_joined && observed.tasks.get(&other.id).is_some_and(ObservedTask::is_alive)
    })
}

fn removal(id: &TaskId, seen: &ObservedTask, out: &mut NodePlan) {
    match &seen.container {
        Some(container) if container.is_alive() => {
            out.operations.push(Operation::StopContainer { task: id.clone(), by_request: true });
        }
        Some(_) => out.operations.push(Operation::RemoveContainer(id.clone())),
        None if seen.sandbox => out.operations.push(Operation::RemoveSandbox(id.clone())),
        None => {}
    }
}

/// Whether the image, networks and volumes of a task are available as far as is known, or have failed; then creating its container fails
/// with that reason.
fn has_resources(task: &TaskAssignment, observed: &Observed) -> bool {
    resources(task).all(|resource| match &resource {
        Resource::Image(image) => !observed.images.contains_key(image),
        Resource::Network(name) if observed.networks.contains(name) && !observed.busy_networks.contains(name) => true,
        Resource::Volume(name) if observed.busy_volumes.contains(name) => observed.failures.contains_key(&resource),
        Resource::Volume(name) if observed.volumes.contains(name) || observed.copies.contains_key(name) => true,
        Resource::Network(_) | Resource::Volume(_) => observed.failures.contains_key(&resource),
    })
}

/// The tasks whose namespaces a task joins.
pub(crate) fn owners(task: &TaskAssignment) -> impl Iterator<Item = &TaskId> {
    let network = match &task.network {
        TaskNetwork::Task(owner) => Some(owner),
        _ => None,
    };
    [network, task.pid_of.as_ref(), task.ipc_of.as_ref()].into_iter().flatten()
}

/// The tasks whose mounts a task inherits (`volumes_from`), and whether read-only. Of a service, the replica with the same number, else
/// the first one.
pub fn source_containers<'t>(
    task: &'t TaskAssignment,
    all: impl Iterator<Item = &'t TaskAssignment> + Clone,
) -> impl Iterator<Item = (&'t TaskAssignment, bool)> {
    task.spec.volumes_from.iter().filter_map(move |from| {
        let candidates = all.clone().filter(|other| other.id != task.id && other.desired != DesiredTask::Removed);
        let source = if from.container {
            candidates.clone().find(|other| other.container_name == from.source)
        } else {
            let of_service =
                |other: &&TaskAssignment| other.stack == task.stack && other.service == from.source && !other.one_off;
            candidates.filter(of_service).min_by_key(|other| (other.slot != task.slot, other.slot))
        };
        Some((source?, from.read_only))
    })
}

/// Whether the tasks have containers, whose names and mounts are needed to create another one.
fn have_containers<'t>(mut tasks: impl Iterator<Item = &'t TaskId>, observed: &Observed) -> bool {
    tasks.all(|task| observed.tasks.get(task).is_some_and(|seen| seen.container.is_some()))
}

/// Whether the containers whose namespaces a task joins are running.
fn namespaces_run(task: &TaskAssignment, observed: &Observed) -> bool {
    owners(task).all(|owner| observed.tasks.get(owner).is_some_and(|seen| seen.activity.is_none() && seen.is_alive()))
}

#[cfg(test)]
mod tests;
