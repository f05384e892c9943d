//! The agent's state: what is desired, what is observed, what has been reported. It has one lock, which is held for microseconds and never
//! across a system call that can block.
//!
//! The modules below decide from it ([`plan`](mod@plan), [`task`], [`backoff`]), translate a task for the engine ([`lower`]), and keep
//! what must survive a restart of the agent ([`record`], [`boot`]).

pub mod backoff;
pub mod boot;
pub mod copy_reports;
pub mod lower;
pub mod plan;
pub mod record;
pub(crate) mod retry_delay;
pub mod task;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use orch_assignment::{Assignment, NetworkAssignment, OverlayAssignment, TaskAssignment};
use orch_engine::config::ContainerId;
use orch_spec::id::{NetworkName, TaskId};
use orch_spec::task::{DesiredTask, TaskState, TaskStatus};

use self::backoff::Backoff;
use self::plan::{NodePlan, Observed, Operation, Resource, awaited_by, plan, resources};
use self::record::LocalTask;
use self::task::{Activity, ContainerState, ObservedContainer, TaskError, status};

/// Exit codes and errors that are kept for requests that wait for a container, which may be removed on exit.
const MAX_KEPT_EXITS: usize = 4096;
/// Without a control plane, reports wait. Further starts and exits then get no events.
const MAX_UNREPORTED_STATUSES: usize = 2048;

/// The agent's state.
#[derive(Debug, Default)]
pub struct State {
    /// What the control plane has assigned.
    pub assignment: Arc<Assignment>,
    /// Whether an assignment has been received; until then, nothing is removed.
    pub assigned: bool,
    /// The host is shutting down: no further operations are planned.
    pub host_is_shutting_down: bool,
    /// Standalone containers.
    pub locals: BTreeMap<TaskId, LocalTask>,
    /// What exists on this node.
    pub observed: Observed,
    /// Operations in progress, and those that are to be tried again.
    pub backoff: Backoff,
    /// Statuses as last reported.
    pub reported: BTreeMap<TaskId, TaskStatus>,
    /// Starts and exits that were over before a report could show them. The control plane derives its events from statuses.
    pub unreported: Vec<TaskStatus>,
    /// [`Assignment::endpoints_version`] that is in effect in netd and the name server.
    pub endpoints_applied: u64,
    /// The same as last reported.
    pub endpoints_reported: u64,
    /// Removed networks that have not been reported yet.
    pub networks_removed: Vec<NetworkName>,
    /// Volumes that were removed, or could not be removed for the given reason, and that have not been reported yet.
    pub volumes_removed: Vec<(String, Option<String>)>,
    /// Copies of volumes as last reported.
    pub copies_reported: crate::state::copy_reports::Reported,
    /// Exit codes of the containers that exited last.
    pub exits: VecDeque<(ContainerId, i32)>,
    /// Exits so far, those that are no longer in `exits` included.
    pub exit_count: u64,
    /// Why standalone containers could not be created or started. Kept until the request reads it, possibly after the container is gone.
    pub errors: BTreeMap<TaskId, TaskError>,
    /// Names of containers that are being created, so that two requests cannot take the same name.
    pub names: BTreeSet<String>,
}

/// Whether two networks are created alike: their containers on other nodes do not count.
fn is_same(one: &NetworkAssignment, other: &NetworkAssignment) -> bool {
    one.name == other.name && without_members(one) == without_members(other)
}

fn without_members(network: &NetworkAssignment) -> NetworkAssignment {
    let overlay = network.overlay.as_ref().map(|overlay| OverlayAssignment {
        vni: overlay.vni,
        udp_port: overlay.udp_port,
        underlay: overlay.underlay,
        underlay_mtu: overlay.underlay_mtu,
        ..OverlayAssignment::default()
    });
    NetworkAssignment { overlay, ..network.clone() }
}

impl State {
    /// All tasks of this node: those of the assignment, then those of standalone containers.
    pub fn desired(&self) -> Vec<&TaskAssignment> {
        self.assignment.tasks.iter().map(Arc::as_ref).chain(self.locals.values().map(|l| &l.task)).collect()
    }

    /// A task by id.
    pub fn task(&self, id: &TaskId) -> Option<&TaskAssignment> {
        self.locals
            .get(id)
            .map(|l| &l.task)
            .or_else(|| self.assignment.tasks.iter().map(Arc::as_ref).find(|t| t.id == *id))
    }

    /// Plans, and marks the planned operations as in progress, so that they are not planned twice.
    pub fn plan(&mut self, now: u64) -> NodePlan {
        if !self.assigned || self.host_is_shutting_down {
            return NodePlan::default();
        }

        self.observed.first_plan_at.get_or_insert(self.observed.boot_time);
        self.auto_remove(now);
        let needed: BTreeSet<&String> = self.assignment.tasks.iter().map(|task| &task.image_id).collect();
        self.observed.images.retain(|image, missing| missing.busy || needed.contains(image));
        if !self.observed.failures.is_empty() {
            // Drops failures of resources that are no longer assigned: a later one with the same name may work.
            let assignment = self.assignment.clone();
            self.observed.failures.retain(|resource, _| match resource {
                Resource::Network(name) => assignment.networks.iter().any(|network| network.name == *name),
                Resource::Volume(name) => assignment.volumes.iter().any(|volume| volume.name == *name),
                Resource::Image(id) => assignment.tasks.iter().any(|task| task.image_id == *id),
            });
        }

        let mut plan = plan(&self.assignment, &self.desired(), &self.observed, now);
        self.backoff.keep_needed(&plan.operations);
        let next_attempt = self.backoff.hold_back(&mut plan.operations, now);
        plan.wake_at = [plan.wake_at, next_attempt].into_iter().flatten().min();

        for operation in &plan.operations {
            self.begin(operation);
        }
        plan
    }

    /// Stores a new assignment. What has failed and is assigned differently now is due at once.
    pub fn assign(&mut self, assignment: Arc<Assignment>) {
        let previous = std::mem::replace(&mut self.assignment, assignment);
        self.assigned = true;
        if self.observed.failures.is_empty() && !self.backoff.has_waiting() {
            return;
        }

        let assignment = self.assignment.clone();
        let known: BTreeMap<&TaskId, &Arc<TaskAssignment>> =
            previous.tasks.iter().map(|task| (&task.id, task)).collect();
        let tasks: Vec<&Arc<TaskAssignment>> =
            assignment.tasks.iter().filter(|task| known.get(&task.id) != Some(task)).collect();

        let mut changed: BTreeSet<Resource> = tasks.iter().flat_map(|task| resources(task)).collect();
        let is_new = |network: &&NetworkAssignment| !previous.networks.iter().any(|other| is_same(other, network));
        let networks = assignment.networks.iter().filter(is_new).map(|network| Resource::Network(network.name.clone()));
        changed.extend(networks);
        let volumes = assignment.volumes.iter().filter(|volume| !previous.volumes.contains(volume));
        changed.extend(volumes.map(|volume| Resource::Volume(volume.name.clone())));

        self.retry_resources(&changed);
        self.backoff.retry_now(|operation| tasks.iter().any(|task| operation.task() == Some(&task.id)));
    }

    /// Makes the creation of resources due at once. Tasks that need them wait for the outcome instead of failing with the former one.
    pub fn retry_resources(&mut self, changed: &BTreeSet<Resource>) {
        self.observed.failures.retain(|resource, _| !changed.contains(resource));
        self.backoff.retry_now(|operation| operation.created_resource().is_some_and(|made| changed.contains(&made)));
    }

    /// A resource could not be created: tasks that need it fail with this reason until it exists.
    pub fn resource_failed(&mut self, resource: Resource, why: String) {
        if self.observed.failures.get(&resource) != Some(&why) {
            tracing::warn!(%resource, error = why, "failed to create a resource of containers, will retry");
        }
        self.observed.failures.insert(resource, why);
    }

    /// A resource exists. Tasks that have failed for lack of it are due at once.
    pub fn resource_exists(&mut self, resource: &Resource) {
        if self.observed.failures.remove(resource).is_none() {
            return;
        }

        let needs = |task: &&TaskAssignment| resources(task).any(|needed| needed == *resource);
        let tasks: BTreeSet<TaskId> = self.desired().into_iter().filter(needs).map(|task| task.id.clone()).collect();
        for (_, seen) in self.observed.tasks.iter_mut().filter(|(task, _)| tasks.contains(task)) {
            if seen.record.error.is_some() {
                seen.record.short_runs = 0;
            }
        }

        self.backoff.retry_now(|operation| operation.task().is_some_and(|task| tasks.contains(task)));
    }

    /// Marks containers that were run with `--rm` and have exited for good as to be removed.
    fn auto_remove(&mut self, now: u64) {
        for local in self.locals.values_mut().filter(|l| l.auto_remove && l.task.desired != DesiredTask::Removed) {
            let seen = self.observed.tasks.get(&local.task.id);
            let over = matches!(status(&local.task, seen, now).state, TaskState::Exited | TaskState::Failed);
            if over && matches!(local.task.desired, DesiredTask::Running | DesiredTask::Stopped) {
                local.task.desired = DesiredTask::Removed;
                local.task.remove_volumes = true;
            }
        }
    }

    fn begin(&mut self, operation: &Operation) {
        // The fetch of an image has a back-off of its own.
        if !matches!(operation, Operation::FetchImage(_)) {
            self.backoff.begin(operation);
        }

        let mut activity = |id: &TaskId, activity| {
            self.observed.tasks.entry(id.clone()).or_default().activity = Some(activity);
        };
        match operation {
            Operation::CreateNetwork(name) | Operation::RemoveNetwork(name) => {
                self.observed.busy_networks.insert(name.clone());
            }
            Operation::CreateVolume(name) | Operation::StampVolume(name) | Operation::RemoveVolume(name) => {
                self.observed.busy_volumes.insert(name.clone());
            }
            Operation::FetchImage(image) => {
                if let Some(missing) = self.observed.images.get_mut(image) {
                    missing.busy = true;
                }
            }
            Operation::CreateContainer(id) => activity(id, Activity::Creating),
            Operation::StartContainer { task, .. } => activity(task, Activity::Starting),
            Operation::StopContainer { task, .. } => activity(task, Activity::Stopping),
            Operation::PauseContainer(id) | Operation::UnpauseContainer(id) => activity(id, Activity::Pausing),
            Operation::RemoveSandbox(id) => activity(id, Activity::Pausing),
            Operation::Connect(id, _) | Operation::Disconnect(id, _) => activity(id, Activity::Pausing),
            Operation::RemoveContainer(id) => activity(id, Activity::Removing),
        }
    }

    /// Reports networks that are to be removed but were never created as removed: a request waits for that report.
    pub fn report_networks_never_created(&mut self) {
        let assignment = self.assignment.clone();
        for name in &assignment.removed_networks {
            if !self.observed.networks.contains(name) && !self.observed.busy_networks.contains(name) {
                self.observed.failures.remove(&Resource::Network(name.clone()));
                self.networks_removed.push(name.clone());
            }
        }
    }

    /// A network was not created. It may have to be removed by now.
    pub fn end_failed_creation(&mut self, network: &NetworkName) {
        self.observed.busy_networks.remove(network);
        self.report_networks_never_created();
    }

    /// Containers that are stopping and are now to be killed: by a second Ctrl-C, `kill`, or a timeout of 0.
    pub fn stops_to_kill(&self) -> Vec<ContainerId> {
        let mut containers = Vec::new();
        for task in self.desired() {
            let Some(seen) = self.observed.tasks.get(&task.id) else { continue };
            if seen.activity != Some(Activity::Stopping) {
                continue;
            }

            let stays_down = matches!(task.desired, DesiredTask::Stopped | DesiredTask::Removed);
            let is_killed = stays_down && task.stop_signal.as_deref().is_some_and(orch_spec::signal::is_kill);
            let has_lost_grace = task.stop_timeout == Some(0) && seen.is_in_grace_period;
            if (is_killed || has_lost_grace)
                && let Some(container) = &seen.container
            {
                containers.push(container.id.clone());
            }
        }
        containers
    }

    /// Statuses that differ from the last report; they count as reported from now on.
    pub fn changed_statuses(&mut self, now: u64) -> Vec<TaskStatus> {
        let mut changed = std::mem::take(&mut self.unreported);
        for earlier in &changed {
            self.reported.remove(&earlier.task);
        }

        let mut present = BTreeSet::new();
        let awaited = self.observed.awaited_volumes(&self.assignment);
        for task in &self.assignment.tasks {
            present.insert(task.id.clone());
            let mut status = status(task, self.observed.tasks.get(&task.id), now);
            if let Some(missing) = self.observed.images.get(&task.image_id)
                && matches!(status.state, TaskState::Assigned | TaskState::Preparing)
            {
                status.state = TaskState::Preparing;
                status.note = missing.note.clone();
            }

            let waits = matches!(status.state, TaskState::Assigned | TaskState::Created | TaskState::Restarting);
            let is_wanted = task.desired == DesiredTask::Running || status.state == TaskState::Assigned;
            if waits
                && is_wanted
                && let Some(volume) = awaited_by(task, &awaited)
            {
                let failure = self.observed.failures.get(&Resource::Volume(volume.name.clone()));
                let why = failure.unwrap_or(&volume.problem);
                if !why.is_empty() {
                    status.state = TaskState::Preparing;
                    status.note = why.clone();
                    status.reason = Some(orch_spec::task::StatusReason::AwaitsVolume);
                }
            }

            if self.reported.get(&task.id) != Some(&status) {
                self.reported.insert(task.id.clone(), status.clone());
                changed.push(status);
            }
        }

        self.reported.retain(|id, _| present.contains(id));
        changed.retain(|status| present.contains(&status.task));
        changed
    }

    /// Replaces the container of a task, and returns the former one.
    pub(crate) fn set_container(
        &mut self,
        id: &TaskId,
        next: Option<ObservedContainer>,
        now: u64,
    ) -> Option<ObservedContainer> {
        self.keep_unreported(id, next.as_ref(), now);
        std::mem::replace(&mut self.observed.tasks.get_mut(id)?.container, next)
    }

    /// Keeps the status of a task for the next report, if `next` replaces a start or an exit that no report has shown.
    fn keep_unreported(&mut self, id: &TaskId, next: Option<&ObservedContainer>, now: u64) {
        let seen = self.observed.tasks.get(id);
        let times = |container: &ObservedContainer| (container.started_at, container.finished_at);
        let Some(run @ (Some(_), _)) = seen.and_then(|seen| seen.container.as_ref()).map(times) else { return };
        let is_reported = self.reported.get(id).is_some_and(|status| (status.started_at, status.finished_at) == run);
        if is_reported || next.map(times) == Some(run) || self.unreported.len() >= MAX_UNREPORTED_STATUSES {
            return;
        }

        let task = self.assignment.tasks.iter().find(|task| task.id == *id);
        self.unreported.extend(task.map(|task| status(task, seen, now)));
    }

    /// Drops tasks that are no longer desired and have nothing left on this node. Returns them, so that their records are removed too.
    /// Drops none before the first assignment, when the desired tasks are not known yet.
    pub fn drop_gone_tasks(&mut self) -> Vec<TaskId> {
        if !self.assigned {
            return Vec::new();
        }

        let assigned: BTreeSet<&TaskId> = self.assignment.tasks.iter().map(|t| &t.id).collect();
        let mut gone = Vec::new();
        for (id, seen) in self.observed.tasks.iter() {
            let is_empty = seen.container.is_none() && !seen.sandbox && seen.activity.is_none();
            let is_local = self.locals.get(id).is_some_and(|local| local.task.desired != DesiredTask::Removed);
            if is_empty && !assigned.contains(id) && !is_local {
                gone.push(id.clone());
            }
        }

        for id in &gone {
            self.observed.tasks.remove(id);
        }
        gone
    }

    /// Keeps the exit code of a container.
    pub fn keep_exit(&mut self, container: &ContainerId, code: i32) {
        if self.exits.len() == MAX_KEPT_EXITS {
            self.exits.pop_front();
        }
        self.exits.push_back((container.clone(), code));
        self.exit_count += 1;
    }

    /// Keeps the error of a standalone container.
    pub fn keep_error(&mut self, id: &TaskId, error: TaskError) {
        if self.errors.len() == MAX_KEPT_EXITS {
            self.errors.pop_first();
        }
        self.errors.insert(id.clone(), error);
    }

    /// The exit code of a container that has exited, even if it has been removed.
    pub fn exit_code(&self, container: &ContainerId) -> Option<i32> {
        self.exits.iter().rev().find(|(id, _)| id == container).map(|(_, code)| *code)
    }

    /// The exit code of a container's first exit since `exit_count` had this value.
    pub fn exit_code_since(&self, container: &ContainerId, exit_count: u64) -> Option<i32> {
        let new = usize::try_from(self.exit_count.saturating_sub(exit_count)).unwrap_or(usize::MAX);
        let known = self.exits.len().saturating_sub(new);
        self.exits.iter().skip(known).find(|(id, _)| id == container).map(|(_, code)| *code)
    }

    /// The task that a container belongs to.
    pub fn task_of(&self, container: &ContainerId) -> Option<&TaskId> {
        self.observed
            .tasks
            .iter()
            .find(|(_, t)| t.container.as_ref().is_some_and(|c| c.id == *container))
            .map(|(id, _)| id)
    }

    /// Whether a container is stopped by `x-idle`.
    pub fn sleeps(&self, container: &ContainerId) -> bool {
        let sleep = self
            .task_of(container)
            .and_then(|id| crate::state::task::sleep_of(self.task(id)?, self.observed.tasks.get(id)?));
        sleep.is_some() && !self.runs(container)
    }

    /// Whether this node has neither a container nor an assignment.
    pub fn is_idle(&self) -> bool {
        self.locals.is_empty() && self.is_free_of_stacks()
    }

    /// See [`Agent::is_at_rest`](crate::Agent::is_at_rest).
    pub(crate) fn is_at_rest(&self, now: u64) -> bool {
        let has_ended = |task: &&TaskAssignment| {
            let Some(seen) = self.observed.tasks.get(&task.id).filter(|seen| !seen.sandbox) else { return false };
            match task::state(task, seen, now) {
                TaskState::Exited => task.desired != DesiredTask::Removed,
                TaskState::Created => matches!(task.desired, DesiredTask::Created | DesiredTask::Stopped),
                _ => false,
            }
        };
        let has_only_ended = self.assigned && self.assignment.ingress.is_none() && self.desired().iter().all(has_ended);
        self.is_idle() || has_only_ended && self.backoff.in_progress() == 0 && !self.backoff.has_waiting()
    }

    /// Whether nothing is assigned to this node, not even the routes and ports of others, and only standalone containers are left.
    pub(crate) fn is_free_of_stacks(&self) -> bool {
        let mut of_stacks = self.observed.tasks.iter().filter(|(id, _)| !self.locals.contains_key(*id));
        self.assignment.tasks.is_empty()
            && self.assignment.ingress.is_none()
            && self.assignment.mesh_ports.is_empty()
            && of_stacks.all(|(_, t)| t.container.is_none() && t.activity.is_none())
            && self.assignment.networks.iter().all(|n| n.stack.is_empty())
    }

    /// Containers of tasks, for joining their namespaces.
    pub fn containers_of<'a>(&self, tasks: impl Iterator<Item = &'a TaskId>) -> BTreeMap<TaskId, ContainerId> {
        let of = |id: &TaskId| Some((id.clone(), self.observed.tasks.get(id)?.container.as_ref()?.id.clone()));
        tasks.filter_map(of).collect()
    }

    /// Whether the start of a standalone container is requested or in progress.
    pub fn is_starting(&self, id: &TaskId) -> bool {
        let Some((local, seen)) = self.locals.get(id).zip(self.observed.tasks.get(id)) else { return false };
        let is_new = seen.container.as_ref().is_none_or(|container| container.state == ContainerState::Created);
        local.task.desired == DesiredTask::Running
            && (local.task.restart_generation > seen.record.restart_generation
                || seen.activity == Some(Activity::Starting)
                || is_new && seen.record.error.is_none())
    }

    /// Whether a container is running, as last observed.
    pub fn runs(&self, container: &ContainerId) -> bool {
        self.observed
            .tasks
            .values()
            .filter_map(|t| t.container.as_ref())
            .any(|observed| observed.id == *container && observed.is_alive())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_that_is_removed_while_its_creation_fails_is_reported() {
        let network = NetworkName::from("shop_default");
        let mut state = State::default();
        state.begin(&Operation::CreateNetwork(network.clone()));
        state.assign(Arc::new(Assignment { removed_networks: vec![network.clone()], ..Assignment::default() }));
        state.report_networks_never_created();
        assert!(state.networks_removed.is_empty(), "it may still be created");
        state.end_failed_creation(&network);
        assert_eq!(state.networks_removed, [network]);
    }
}
