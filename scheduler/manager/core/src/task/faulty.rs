//! Nodes on which the tasks of a service keep failing although they run well on others, for example with a full disk or a broken runtime.
//!
//! Such a task is replaced on another node, and for a while its node gets tasks of that service only when no other node accepts them. A
//! service that fails everywhere must not move from node to node. So a task moves only if a replica of the same specification is healthy on
//! another node, or if the node fails several services that fail nowhere else; and not as long as a second node counts as faulty for the
//! service. All times are log times, and all lists are bounded.

use orch_spec::id::{NodeId, TaskId};
use orch_spec::task::{TaskState, TaskStatus};

use crate::moment::Moment;
use crate::network::endpoint;
use crate::state::{Node, State, Task};
use crate::task::{availability, legacy};

/// Failures of one task within the window that make its node faulty for its service: as in Swarm.
pub(crate) const FAILURES_UNTIL_FAULTY: usize = 5;
/// As in Swarm, milliseconds.
const FAILURE_WINDOW_MS: u64 = 300_000;
/// How long a node counts as faulty for a service after the last failure, milliseconds. Longer than a replaced task may stay, so that a
/// slot never has more than two tasks.
const FAULTY_DURATION_MS: u64 = 900_000;
/// How long a task that has failed on a node must be healthy there until the node no longer counts as faulty for its service, milliseconds.
const RECOVERY_MS: u64 = 60_000;
/// Maximum number of services for which a node is recorded as faulty.
const MAX_FAULTY_SERVICES: usize = 64;

/// Whether a new status reports a failure: the task could not be created or started, or it exited and is restarting.
fn has_failed(old: &TaskStatus, new: &TaskStatus) -> bool {
    let fails = matches!(new.state, TaskState::Failed | TaskState::Restarting) && new.state != old.state;
    fails || new.restarts > old.restarts
}

/// Whether a node counts as faulty for a service.
fn is_faulty(state: &State, node: &Node, service: &str) -> bool {
    node.faulty.get(service).is_some_and(|until| *until > state.time) && !has_recovered(state, node, service)
}

/// Whether a task of the service that has failed on the node is healthy there now, and all others are, too.
fn has_recovered(state: &State, node: &Node, service: &str) -> bool {
    if legacy::faulty_node_never_recovers(state) {
        return false;
    }

    let mut has_failed = false;
    for task in tasks_on(state, node, service) {
        let is_calm = task.failures().last().is_none_or(|at| at.saturating_add(RECOVERY_MS) <= state.time);
        if !is_calm || !availability::is_available(state, task) {
            return false;
        }
        has_failed |= !task.failures().is_empty();
    }
    has_failed
}

/// Whether only tasks that have never failed run the service on the node, as after a rollback or a fix.
fn has_other_tasks_now(state: &State, node: &Node, service: &str) -> bool {
    let mut tasks = tasks_on(state, node, service).peekable();
    tasks.peek().is_some() && tasks.all(|task| task.failures().is_empty() && availability::is_available(state, task))
}

/// The tasks on a node of the service with this key.
fn tasks_on<'s>(state: &'s State, node: &'s Node, service: &'s str) -> impl Iterator<Item = &'s Task> {
    let tasks = node.tasks.iter().filter_map(|id| state.tasks.get(id));
    tasks.filter(move |task| endpoint::service_key(&task.stack, &task.service) == service)
}

/// Whether no other node is faulty for the service.
fn fails_only_here(state: &State, id: &NodeId, service: &str) -> bool {
    !state.nodes.iter().any(|(other, node)| other != id && is_faulty(state, node, service))
}

/// Whether the node fails several services that fail nowhere else.
fn fails_several(state: &State, id: &NodeId, node: &Node) -> bool {
    let services = node.faulty.keys().filter(|service| is_faulty(state, node, service));
    services.filter(|service| fails_only_here(state, id, service)).count() > 1
}

impl State {
    /// Records a failure reported by a task's node. Returns whether the task has failed often enough to move to another node.
    pub(crate) fn note_failure(&mut self, moment: Moment, id: &TaskId, old: &TaskStatus) -> bool {
        if !self.places_tasks() || self.has_former_version(id) {
            return false;
        }

        let now = self.time;
        let Some(task) = self.tasks.get_mut(id).filter(|task| has_failed(old, &task.status)) else { return false };
        task.record_failure(now, FAILURE_WINDOW_MS, FAILURES_UNTIL_FAULTY);
        if task.failures().len() < FAILURES_UNTIL_FAULTY {
            return false;
        }

        let service = endpoint::service_key(&task.stack, &task.service);
        let Some(home) = task.node.clone() else { return false };
        let Some(node) = self.nodes.get_mut(&home) else { return false };
        node.faulty.retain(|_, until| *until > now);
        let is_new = node.faulty.insert(service.clone(), now.saturating_add(FAULTY_DURATION_MS)).is_none();
        if node.faulty.len() > MAX_FAULTY_SERVICES {
            let first = node.faulty.iter().min_by_key(|(_, until)| **until).map(|(service, _)| service.clone());
            if let Some(first) = first {
                node.faulty.remove(&first);
            }
        }

        if is_new {
            let name = node.facts.hostname.clone();
            self.event(moment, "node", "faulty", &home.0, &name, "", &[("service", service)]);
        }
        true
    }

    /// Whether the service of a task has another version now. A version that is taken back goes on failing until its tasks have stopped.
    fn has_former_version(&self, id: &TaskId) -> bool {
        if legacy::blames_nodes_for_former_versions(self) {
            return false;
        }

        let Some(task) = self.tasks.get(id).filter(|task| !task.one_off) else { return false };
        self.service_record(&task.stack, &task.service).is_ok_and(|service| task.generation < service.generation)
    }

    /// Clears the nodes on which these services have failed: their version is taken back.
    pub(crate) fn forget_faulty_nodes<'n>(&mut self, stack: &str, services: impl Iterator<Item = &'n String>) {
        if legacy::keeps_nodes_faulty(self) {
            return;
        }

        for key in services.map(|service| endpoint::service_key(stack, service)) {
            for node in self.nodes.values_mut() {
                node.faulty.remove(&key);
            }
        }
    }

    /// The services whose tasks keep failing on a node.
    pub fn faulty_services<'s>(&'s self, node: &'s Node) -> impl Iterator<Item = &'s String> {
        node.faulty.keys().filter(move |key| {
            self.has_service_of_key(key) && is_faulty(self, node, key) && !has_other_tasks_now(self, node, key)
        })
    }

    fn has_service_of_key(&self, key: &str) -> bool {
        let Some((stack, name)) = key.split_once('/') else { return false };
        self.stacks.get(stack).is_some_and(|stack| stack.services.contains_key(name))
    }

    /// Whether a node gets a task like this one only when no other node accepts it.
    pub fn is_faulty_for(&self, id: &NodeId, task: &Task) -> bool {
        let Some(node) = self.nodes.get(id).filter(|node| !node.faulty.is_empty()) else { return false };
        is_faulty(self, node, &endpoint::service_key(&task.stack, &task.service)) || fails_several(self, id, node)
    }
}

/// Whether a task must move because it keeps failing on its node. Tasks with `max_attempts` stay: a move would reset their count.
pub(crate) fn must_leave_node(state: &State, task: &Task) -> bool {
    let recent = task.failures().first().is_some_and(|first| first.saturating_add(FAILURE_WINDOW_MS) > state.time);
    if task.failures().len() < FAILURES_UNTIL_FAULTY || !recent || task.namespace_parents().next().is_some() {
        return false;
    }

    let Some((id, node)) = task.node.as_ref().and_then(|node| state.nodes.get_key_value(node)) else { return false };
    let service = endpoint::service_key(&task.stack, &task.service);
    let record = state.stacks.get(&task.stack).and_then(|stack| stack.services.get(&task.service));
    let policy = state.revision(task.revision).spec.restart_policy();
    if record.is_none_or(crate::state::Service::is_rolling)
        || policy.is_some_and(|policy| policy.max_attempts.is_some())
        || !is_faulty(state, node, &service)
        || !fails_only_here(state, id, &service)
    {
        return false;
    }

    let others = state.service_tasks(&task.stack, &task.service).filter(|other| !other.one_off);
    let mut of_same_version = others.filter(|other| other.revision == task.revision && other.image_id == task.image_id);
    let is_healthy_elsewhere =
        of_same_version.any(|other| other.node != task.node && availability::is_available(state, other));
    is_healthy_elsewhere || fails_several(state, id, node)
}
