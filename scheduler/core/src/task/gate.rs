//! The gate: which part of its desired state is assigned to a task's node now, and what the task waits for.
//!
//! A task is assigned only after the removal of the old holder of its slot, name, ports and addresses. It is created at once, so that its
//! image and mounts are ready, and started when its dependencies allow it; that permission holds until a user stops it. It is stopped only
//! after its dependents that are also stopping.

use std::collections::{BTreeMap, BTreeSet};

use orch_assignment::NodeFacts;
use orch_spec::model::DependencyCondition;
use orch_spec::ready;
use orch_spec::task::{DesiredTask, Health, TaskState};

use crate::network::endpoint;
use crate::rules;
use crate::state::{HandOver, NodeState, RolloutState, Stack, State, Task, Wait, state_word};
use crate::task::availability::{self, DoubtfulSlots, Unavailable};
use crate::task::{dependency, job, place, pre_start};

/// The gate's decision about a task.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Gate {
    pub(crate) assigned: Option<DesiredTask>,
    pub(crate) assigned_generation: u64,
    pub(crate) released: bool,
    pub(crate) unconfirmed_stop: Option<u64>,
    pub(crate) waiting: Vec<Wait>,
    pub(crate) blocked: String,
    /// It is gone: it is being removed, and was either never assigned or its node is down.
    pub(crate) gone: bool,
    /// Start draining it.
    pub(crate) drain: bool,
    /// When it must be evaluated again at the latest, by the log's time.
    pub(crate) check_at: Option<u64>,
}

/// The readiness of a service for its dependents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Readiness {
    Ready,
    /// Not ready yet, with the reason.
    Waiting(String),
    /// It will not become ready without a change, with the reason.
    Failed(String),
}

/// Results of one pass that many tasks ask for.
#[derive(Debug, Default)]
pub(crate) struct Cache {
    readiness: BTreeMap<(String, String, DependencyCondition), Readiness>,
    siblings: BTreeMap<(String, String), Siblings>,
    dependents: BTreeMap<(String, String), Vec<String>>,
    /// Tasks of jobs with `max_concurrent`.
    active: BTreeMap<(String, String), job::Active>,
    doubtful: BTreeMap<(String, String), DoubtfulSlots>,
}

impl Cache {
    /// Notes a task that has been settled, and may have become unavailable by that.
    pub(crate) fn note_settled(&mut self, state: &State, task: &Task) {
        if !self.doubtful.is_empty()
            && !availability::is_available(state, task)
            && let Some(slots) = self.doubtful.get_mut(&(task.stack.clone(), task.service.clone()))
        {
            slots.add(task.slot);
        }
    }

    /// Drops the counts of a job's turns.
    pub(crate) fn forget_turns(&mut self, task: &Task) {
        if !self.active.is_empty() {
            self.active.remove(&(task.stack.clone(), task.service.clone()));
        }
    }

    /// Drops the other results of a service, one of whose tasks has changed.
    pub(crate) fn forget(&mut self, stack: &str, service: &str) {
        if self.readiness.is_empty() && self.siblings.is_empty() && self.dependents.is_empty() {
            return;
        }
        let conditions =
            [DependencyCondition::Started, DependencyCondition::Healthy, DependencyCondition::CompletedSuccessfully];
        for condition in conditions {
            self.readiness.remove(&(stack.to_owned(), service.to_owned(), condition));
        }
        self.siblings.remove(&(stack.to_owned(), service.to_owned()));
        // These depend on the tasks of other services; it is cheap to compute them again.
        self.dependents.clear();
    }
}

/// Whether the stop order passes through a task, because it has run and exited.
pub(crate) fn has_exited(task: &Task) -> bool {
    task.assigned.is_some() && task.status.state == TaskState::Exited
}

/// Decides what is assigned to the task's node now.
pub(crate) fn evaluate(state: &State, task: &Task, cache: &mut Cache) -> Gate {
    match task.desired {
        DesiredTask::Removed | DesiredTask::Stopped => evaluate_stop(state, task, cache),
        DesiredTask::Created | DesiredTask::Running | DesiredTask::Paused => evaluate_start(state, task, cache),
    }
}

/// Whether an evaluated task is settled: its whole desired state is assigned and it waits for nothing. Only reports of its node and user
/// commands can change it then, not other tasks.
pub(crate) fn is_settled(task: &Task) -> bool {
    let is_stopping = matches!(task.desired, DesiredTask::Removed | DesiredTask::Stopped);
    task.assigned == Some(task.desired)
        && task.waiting.is_empty()
        && (is_stopping || task.desired_generation == task.assigned_generation)
}

impl State {
    /// Tasks that the gate would evaluate differently now. Always empty, unless settling has missed one; for tests.
    pub fn unsettled(&self) -> Vec<&Task> {
        let mut cache = Cache::default();
        let differs = |task: &&Task| {
            let gate = evaluate(self, task, &mut cache);
            let same = (gate.assigned, gate.released, &gate.waiting) == (task.assigned, task.released, &task.waiting);
            gate.gone || !same
        };
        self.tasks.values().filter(differs).collect()
    }
}

fn unchanged(task: &Task) -> Gate {
    Gate {
        assigned: task.assigned,
        assigned_generation: task.assigned_generation,
        released: task.released,
        ..Gate::default()
    }
}

fn evaluate_stop(state: &State, task: &Task, cache: &mut Cache) -> Gate {
    let mut gate = Gate { unconfirmed_stop: task.unconfirmed_stop, ..unchanged(task) };
    if task.assigned.is_none() || task.cleared && task.desired == DesiredTask::Removed {
        // A migration without a container still keeps its database until the services behind it have stopped.
        if task.cleared && !task.unordered && task.assigned.is_some() && state.has_releases() {
            gate.waiting = stopping_dependents(state, task, cache).iter().map(|name| Wait::dependent(name)).collect();
        }
        gate.gone = task.desired == DesiredTask::Removed && gate.waiting.is_empty();
        return gate;
    }
    let is_node_down = task.desired == DesiredTask::Removed && (task.node.is_none() || state.is_lost(task));
    if task.assigned == Some(task.desired) {
        gate.gone = is_node_down;
        return gate;
    }
    if let Some(wait) = missing_replacement(state, task).or_else(|| closed_gate(state, task, cache)) {
        gate.waiting.push(wait);
        // A task that moves has left its pause to its replacement, which `unpause` selects.
        let is_unpaused = |next: &Task| next.desired == DesiredTask::Running && next.generation == task.generation;
        if task.assigned == Some(DesiredTask::Paused)
            && state.slot_replica(task).is_some_and(is_unpaused)
            && state.has_releases()
        {
            gate.assigned = Some(DesiredTask::Running);
        }
        return gate;
    }
    if is_node_down {
        // Its node removes what is no longer assigned to it.
        gate.gone = true;
        return gate;
    }
    if task.hand_over == Some(HandOver::Prepared) && must_wait_for_replicas(state, task, cache, &mut gate) {
        return gate;
    }
    // A stopped task has already waited for its dependents.
    let dependents =
        if task.unordered || task.hand_over.is_some() { Vec::new() } else { stopping_dependents(state, task, cache) };
    if dependents.is_empty() {
        if endpoint::must_drain(state, task) && !endpoint::is_drained(state, task) {
            gate.drain = true;
            gate.waiting.push(Wait::drained(&task.container_name));
        } else {
            gate.assigned = Some(task.desired);
            if needs_confirmation(state, task) {
                gate.unconfirmed_stop = Some(state.index);
            }
        }
    } else {
        gate.waiting = dependents.iter().map(|name| Wait::dependent(name)).collect();
    }
    gate
}

/// Whether a stop may cross the task's start, and its node can confirm the stop.
fn needs_confirmation(state: &State, task: &Task) -> bool {
    let node = task.node.as_ref().and_then(|node| state.nodes.get(node));
    state.follows(rules::CONFIRMED_STOPS)
        && matches!(task.assigned, Some(DesiredTask::Running | DesiredTask::Paused))
        && (task.may_live() || task.assigned_generation > task.status.restart_generation)
        && !task.has_process()
        && node.is_some_and(|node| node.state == NodeState::Ready && node.has_ability(NodeFacts::CONFIRMED_STOPS))
}

/// How a dependent delays the stop of a task.
#[derive(PartialEq)]
enum StopDelay {
    /// It is stopping too, and its process may still be running.
    Stopping,
    /// It has exited: its own dependents delay the stop instead.
    Exited,
}

fn stop_delay(state: &State, other: &Task, needed: &str) -> Option<StopDelay> {
    // The dependents of a task that is only being replaced keep running.
    let is_stopping = matches!(other.desired, DesiredTask::Stopped | DesiredTask::Removed)
        && other.hand_over.is_none()
        && sparing_successor(state, other).is_none();
    let delay = if is_stopping && (other.may_live() || other.assigned.is_some_and(|assigned| assigned != other.desired))
    {
        StopDelay::Stopping
    } else if has_exited(other) {
        StopDelay::Exited
    } else {
        return None;
    };
    dependency::needs(&state.revision(other.revision).spec).any(|name| name == needed).then_some(delay)
}

/// Dependents of the task's service that are stopping too and whose processes may still be running. The order passes through exited
/// containers: the dependents of a finished migration also depend on its database.
fn stopping_dependents(state: &State, task: &Task, cache: &mut Cache) -> Vec<String> {
    let key = (task.stack.clone(), task.service.clone());
    if let Some(known) = cache.dependents.get(&key) {
        return known.clone();
    }
    let Some(stack) = state.stacks.get(&task.stack) else { return Vec::new() };
    let dependents = |of: &String| stack.dependents.get(of).into_iter().flatten();
    let mut names = Vec::new();
    let mut seen = BTreeSet::from([&task.service]);
    let mut passed = vec![&task.service];
    while let Some(needed) = passed.pop() {
        for service in dependents(needed).filter(|service| seen.insert(service)) {
            let mut passes_on = false;
            for other in state.service_tasks(&task.stack, service) {
                match stop_delay(state, other, needed) {
                    Some(StopDelay::Stopping) => names.push(other.container_name.clone()),
                    Some(StopDelay::Exited) => passes_on = true,
                    None => {}
                }
            }
            if passes_on {
                passed.push(service);
            }
        }
    }
    if !names.is_empty() && has_stop_cycle(state, stack, &task.service) {
        names.clear();
    }
    cache.dependents.insert(key, names.clone());
    names
}

/// Whether the stop order has a cycle. No stack file has one, but tasks of several versions of a file may; they stop in no order.
fn has_stop_cycle(state: &State, stack: &Stack, service: &String) -> bool {
    let mut seen = BTreeSet::new();
    let mut reached = vec![service];
    while let Some(needed) = reached.pop() {
        for dependent in stack.dependents.get(needed).into_iter().flatten() {
            let mut tasks = state.service_tasks(&stack.name, dependent);
            if !seen.contains(dependent) && tasks.any(|other| stop_delay(state, other, needed).is_some()) {
                if dependent == service {
                    return true;
                }
                seen.insert(dependent);
                reached.push(dependent);
            }
        }
    }
    false
}

/// What a replaced task waits for before it stops, so that the only replica of a slot is never removed.
fn missing_replacement(state: &State, task: &Task) -> Option<Wait> {
    let hand_over = task.hand_over?;
    if !task.may_live() || task.hand_over_by.is_some_and(|deadline| deadline <= state.time) {
        return None;
    }
    // A task that serves moves with its volume instead: its update is taken back.
    if !task.still_serves() && state.volume_to_copy(task).is_some() {
        return None;
    }
    // Without a next task, the slot is no longer wanted.
    let next = state.slot_replica(task)?;
    // Its node has returned, and a user does not want it to serve.
    let is_unwanted = next.is_kept_stopped() || task.assigned == Some(DesiredTask::Paused) && is_prepared(next);
    if task.lost && is_unwanted && !state.is_on_down_node(task) && state.has_releases() {
        return None;
    }
    let (is_done, event) = match hand_over {
        HandOver::Prepared => (is_prepared(next), "be created"),
        HandOver::Ready => (next.is_ready(), "be ready"),
    };
    (!is_done).then(|| Wait::successor(&next.container_name, event))
}

/// The task that an update has created in the place of a serving one, until that may start.
fn waiting_successor<'s>(state: &'s State, task: &Task) -> Option<&'s Task> {
    let next = state.slot_replica(task).filter(|_| task.still_serves());
    next.filter(|next| next.spares_former && next.desired == DesiredTask::Running && !next.released && !next.ungated)
}

/// The waiting successor, while the task is to stay for it.
fn sparing_successor<'s>(state: &'s State, task: &Task) -> Option<&'s Task> {
    let is_due = task.hand_over_by.is_some_and(|deadline| deadline <= state.time) || state.is_on_down_node(task);
    waiting_successor(state, task).filter(|_| !is_due).or_else(|| Some(blocked_successor(state, task)?.0))
}

/// The waiting successor, if a rolling update has created it.
pub(crate) fn updating_successor<'s>(state: &'s State, task: &Task) -> Option<&'s Task> {
    let is_updated = task.is_retiring() && !task.lost && task.hand_over_by.is_none();
    is_updated.then(|| waiting_successor(state, task))?.filter(|next| task.generation < next.generation)
}

/// That successor while a migration has not completed for it, with the reason.
pub(crate) fn migrating_successor<'s>(state: &'s State, task: &Task) -> Option<(&'s Task, String)> {
    let (next, completed) = (updating_successor(state, task)?, DependencyCondition::CompletedSuccessfully);
    let mut dependencies = state.revision(next.revision).spec.depends_on.iter();
    let (name, _) = dependencies.find(|(name, it)| {
        it.condition == completed
            && matches!(readiness(state, &next.stack, name, completed, &mut Cache::default()), Readiness::Waiting(_))
    })?;
    Some((next, format!("it was interrupted before service {name} had completed")))
}

/// That successor with the failure of its dependency, if there is one.
pub(crate) fn blocked_successor<'s>(state: &'s State, task: &Task) -> Option<(&'s Task, String)> {
    let next = updating_successor(state, task)?;
    let mut gate = Gate::default();
    check_conditions(state, next, &mut Cache::default(), &mut gate);
    (!gate.blocked.is_empty()).then_some((next, gate.blocked))
}

/// The dependency that holds back the replacement of a serving task. A migration that fails then leaves the site up.
fn closed_gate(state: &State, task: &Task, cache: &mut Cache) -> Option<Wait> {
    let next = sparing_successor(state, task)?;
    lacks_dependency(state, next, cache).then(|| Wait::successor(&next.container_name, "get its dependencies"))
}

/// Whether a condition of its `depends_on` does not hold.
pub(crate) fn lacks_dependency(state: &State, task: &Task, cache: &mut Cache) -> bool {
    let mut gate = Gate::default();
    check_conditions(state, task, cache, &mut gate);
    !gate.waiting.is_empty()
}

/// Whether a task's container is created and can be started at once.
fn is_prepared(task: &Task) -> bool {
    task.assigned.is_some()
        && !matches!(
            task.status.state,
            TaskState::Pending | TaskState::Assigned | TaskState::Preparing | TaskState::Failed | TaskState::Removed
        )
}

fn evaluate_start(state: &State, task: &Task, cache: &mut Cache) -> Gate {
    let mut gate = unchanged(task);
    if let Some((wait, obstacle)) = check_turn(state, task, cache) {
        return Gate { waiting: vec![wait], blocked: obstacle.unwrap_or_default(), ..gate };
    }
    if task.assigned.is_none() {
        gate.waiting = check_creation(state, task);
        if !gate.waiting.is_empty() {
            let mut owners = dependency::namespace_services(&state.revision(task.revision).spec);
            if state.tracks_requests() && owners.any(|name| state.service_tasks(&task.stack, name).next().is_none()) {
                gate.blocked = lost_owner(None).unwrap_or_default();
            }
            return gate;
        }
    }
    if task.desired == DesiredTask::Created {
        gate.assigned = Some(task.assigned.unwrap_or(DesiredTask::Created));
        return gate;
    }
    if task.released {
        gate.assigned = Some(task.desired);
        if task.desired_generation == task.assigned_generation {
            return gate;
        }
    }
    check_dependencies(state, task, cache, &mut gate);
    // An owner is a dependency, too. That it is stopped matters more for its namespace.
    let owners = || task.namespace_parents().map(|owner| state.tasks.get(owner));
    let has_stopped_owner = state.follows(rules::REQUEST_RESULTS) && owners().flatten().any(Task::is_kept_stopped);
    if (gate.blocked.is_empty() || has_stopped_owner) && state.follows(rules::EXITED_OWNERS) {
        gate.blocked = owners().find_map(lost_owner).unwrap_or_default();
    }
    if gate.waiting.is_empty() {
        check_shared_steps(state, task, &mut gate);
    }
    // A start that overtakes a stop restarts the container, too.
    let restarts = task.released || task.has_process() && state.follows(rules::REQUEST_RESULTS);
    if gate.waiting.is_empty() && restarts {
        check_restart(state, task, cache, &mut gate);
    }
    if gate.waiting.is_empty() {
        gate.released = true;
        gate.assigned = Some(task.desired);
        gate.assigned_generation = task.desired_generation;
    } else if !task.released
        && matches!(task.assigned, Some(DesiredTask::Running | DesiredTask::Paused))
        && state.tracks_requests()
    {
        // This start has overtaken a stop. The former process follows `pause` and `unpause` while it waits.
        gate.assigned = Some(task.desired);
    } else if !task.released {
        gate.assigned = Some(task.assigned.unwrap_or(DesiredTask::Created));
        // The task that it replaces stays until it has a container. So a failed creation is tried again before the start is due.
        if task.status.state == TaskState::Failed && place::replaced(state, task).is_some() && state.tracks_requests() {
            gate.assigned_generation = task.desired_generation;
        }
    }
    gate
}

/// What must hold before a running container is restarted. No more replicas may be unavailable than an update may replace at a time, and in
/// a cluster the task must be drained. An unavailable task waits only for replicas that are restarting. On a single host this applies only
/// to services with an `update_config`, as for updates.
fn check_restart(state: &State, task: &Task, cache: &mut Cache, gate: &mut Gate) {
    let update = state.revision(task.revision).spec.deploy.update_config;
    let drains = endpoint::must_drain(state, task) && !endpoint::is_drained(state, task);
    let rolls = !state.is_cluster()
        && state.follows(rules::ROLL_RESTARTS)
        && update.is_some()
        && !task.unordered
        && task.has_process();
    if !drains && !rolls {
        return;
    }
    let width = update.unwrap_or_default().parallelism.unwrap_or(1) as usize;
    if task.draining.is_none() && width > 0 {
        let others = siblings(state, task, cache);
        let too_many =
            others.restarting + others.unavailable.slots.len() >= width && availability::is_available(state, task);
        if too_many || others.restarting >= width {
            let other = others.first_restarting.as_ref().or_else(|| others.unavailable.slots.values().next());
            gate.waiting.push(Wait::siblings(&task.container_name, other.map_or("", String::as_str)));
            gate.check_at = others.unavailable.until;
            return;
        }
    }
    if drains {
        gate.waiting.push(Wait::drained(&task.container_name));
        gate.drain = true;
    }
}

/// Whether a stop-first update must wait before it stops this task, because too many other replicas have become unavailable since the slot
/// was selected.
fn must_wait_for_replicas(state: &State, task: &Task, cache: &mut Cache, gate: &mut Gate) -> bool {
    let service = state.stacks.get(&task.stack).and_then(|stack| stack.services.get(&task.service));
    let Some(rollout) = service.and_then(|service| service.rollout.as_ref()) else { return false };
    let width = rollout.rules.parallelism as usize;
    let mut others = state.slot_tasks(&task.stack, &task.service, task.slot).filter(|other| other.id != task.id);
    // The stop of a paused or unavailable task, or of one whose slot has another available task, takes no replica away.
    if width == 0
        || task.assigned == Some(DesiredTask::Paused) && state.has_releases()
        || !availability::is_available(state, task)
        || others.any(|other| availability::is_available(state, other))
    {
        return false;
    }
    let (stack, service) = (&task.stack, &task.service);
    let doubtful = cache.doubtful.entry((stack.clone(), service.clone()));
    let doubtful = doubtful.or_insert_with(|| DoubtfulSlots::new(state, stack, service));
    debug_assert_eq!(doubtful.unavailable(state, stack, service), availability::unavailable(state, stack, service));
    if doubtful.count_beside(task.slot) < width {
        return false;
    }
    let mut unavailable = doubtful.unavailable(state, stack, service);
    if rollout.state.is_active() || !state.has_releases() {
        unavailable.tolerate(state, &rollout.failed);
    }
    let Some(other) = unavailable.slots.values().next().filter(|_| unavailable.slots.len() >= width) else {
        return false;
    };
    gate.waiting.push(Wait::siblings(&task.container_name, other));
    gate.check_at = unavailable.until;
    true
}

/// The other replicas of a service: those that are restarting, and slots that are unavailable for other reasons.
#[derive(Debug, Clone, Default)]
struct Siblings {
    restarting: usize,
    /// The first of them, with its state.
    first_restarting: Option<String>,
    unavailable: Unavailable,
}

fn siblings<'m>(state: &State, task: &Task, cache: &'m mut Cache) -> &'m Siblings {
    cache.siblings.entry((task.stack.clone(), task.service.clone())).or_insert_with(|| {
        let unavailable = availability::unavailable(state, &task.stack, &task.service);
        let mut found = Siblings { unavailable, ..Siblings::default() };
        for other in state.service_tasks(&task.stack, &task.service).filter(|other| is_restarting(state, other)) {
            found.restarting += 1;
            found.first_restarting.get_or_insert_with(|| availability::describe(state, other));
            if !other.one_off {
                found.unavailable.slots.remove(&other.slot);
            }
        }
        found
    })
}

/// Whether a task is restarting or not healthy yet. Failed tasks, and those on a node that is down, do not count.
fn is_restarting(state: &State, task: &Task) -> bool {
    let is_stopping = matches!(task.desired, DesiredTask::Stopped | DesiredTask::Removed);
    let is_here = task.node.as_ref().is_some_and(|node| state.node_state(node) != NodeState::Down);
    let is_behind = task.assigned.is_some() && task.assigned_generation > task.status.restart_generation;
    let comes_up = match task.status.state {
        TaskState::Starting => true,
        TaskState::Running => task.status.health == Health::Starting,
        _ => false,
    };
    let is_moving =
        task.draining.is_some() || is_behind || comes_up && task.desired_generation == task.assigned_generation;
    !is_stopping && is_here && is_moving
}

/// The other tasks of its job that a task waits for; see [`job::turn`].
fn check_turn(state: &State, task: &Task, cache: &mut Cache) -> Option<(Wait, Option<String>)> {
    // A task that is only created needs its turn to get a node.
    let needs_turn = task.desired != DesiredTask::Created || task.node.is_none() && state.tracks_requests();
    let limit = (needs_turn && !task.released).then(|| job::limit(state, task))??;
    let key = (task.stack.clone(), task.service.clone());
    let active = cache.active.entry(key).or_insert_with(|| job::Active::of(state, &task.stack, &task.service));
    job::turn(task, limit, active)
}

/// What must hold before the container is created.
fn check_creation(state: &State, task: &Task) -> Vec<Wait> {
    let mut waits = Vec::from_iter(state.awaits_restore(task).then(Wait::restore));
    // A task that hands over is removed after its replacement is ready, not before.
    for former in task.after.iter().filter_map(|id| state.tasks.get(id)).filter(|former| former.hand_over.is_none()) {
        waits.push(Wait::former(&former.container_name));
    }
    for network in task.networks() {
        if state.networks.get(network).is_none_or(|network| !network.is_active()) {
            waits.push(Wait::network(network.as_str()));
        }
    }
    for parent in task.namespace_parents() {
        match state.tasks.get(parent) {
            Some(parent) if parent.assigned.is_some() => {}
            Some(parent) => waits.push(Wait::namespace(&parent.container_name, "be created")),
            None => waits.push(Wait::namespace(parent.as_str(), "be created again")),
        }
    }
    // The node can mount the volumes only of containers that are assigned to it.
    for from in state.revision(task.revision).spec.volumes_from.iter().filter(|from| !from.container) {
        let comes =
            |other: &&Task| other.is_replica() && other.assigned.is_none() && other.desired != DesiredTask::Removed;
        if let Some(source) = state.service_tasks(&task.stack, &from.source).find(comes) {
            waits.push(Wait::mounts(&source.container_name));
        }
    }
    if task.node.is_none() {
        waits.push(Wait::node(&task.unplaced));
    }
    waits
}

/// What must hold before the container is started.
fn check_dependencies(state: &State, task: &Task, cache: &mut Cache, gate: &mut Gate) {
    if let Some(former) = place::replaced(state, task) {
        gate.waiting.push(Wait::former(&former.container_name));
    }
    for parent in task.namespace_parents() {
        let alive = state.tasks.get(parent).is_some_and(Task::has_process);
        if !alive {
            let name = state.tasks.get(parent).map_or(parent.as_str(), |parent| parent.container_name.as_str());
            gate.waiting.push(Wait::namespace(name, "run"));
        }
    }
    if !task.ungated {
        check_conditions(state, task, cache, gate);
    }
}

/// The conditions of `depends_on`.
fn check_conditions(state: &State, task: &Task, cache: &mut Cache, gate: &mut Gate) {
    let spec = &state.revision(task.revision).spec;
    for (service, dependency) in &spec.depends_on {
        if dependency.condition == DependencyCondition::CompletedSuccessfully && state.is_past_migration(task, service)
        {
            continue;
        }
        let verb = match dependency.condition {
            DependencyCondition::Started => "start",
            DependencyCondition::Healthy => "become healthy",
            DependencyCondition::CompletedSuccessfully => "complete",
        };
        let reason = match readiness(state, &task.stack, service, dependency.condition, cache) {
            Readiness::Ready => continue,
            Readiness::Failed(_) if !dependency.required => continue,
            Readiness::Failed(_) if wants_removed_check(state, task, service, dependency.condition) => continue,
            Readiness::Waiting(why) => why,
            Readiness::Failed(why) => {
                if gate.blocked.is_empty() {
                    gate.blocked.clone_from(&why);
                }
                why.trim_start_matches(DEPENDENCY_FAILURE).to_owned()
            }
        };
        gate.waiting.push(Wait::dependency(service, verb, &reason));
    }
}

/// Whether a rollback has brought back `service_healthy` for a dependency that now runs without a health check.
fn wants_removed_check(state: &State, task: &Task, dependency: &str, condition: DependencyCondition) -> bool {
    use RolloutState::{RollbackPaused, RolledBack, RollingBack};
    let update = state.stacks.get(&task.stack).and_then(|it| it.services.get(&task.service)?.rollout.as_ref());
    let mut replicas = state.service_tasks(&task.stack, dependency).filter(|it| it.is_replica());
    condition == DependencyCondition::Healthy
        && state.has_releases()
        && update.is_some_and(|it| matches!(it.state, RollingBack | RollbackPaused | RolledBack))
        && replicas.all(|it| it.status.state == TaskState::Running && it.status.health == Health::None)
}

/// Why a task's namespaces cannot be joined without a further command.
fn lost_owner(owner: Option<&Task>) -> Option<String> {
    let Some(owner) = owner else { return Some("the container whose namespace it joins was removed".to_owned()) };
    let has_ended = matches!(owner.status.state, TaskState::Exited | TaskState::Failed)
        && !owner.status.again
        && owner.desired_generation <= owner.status.restart_generation;
    let stays_down = !owner.has_process() && (has_ended || owner.is_kept_stopped());
    stays_down.then(|| format!("container {}, whose namespace it joins, is not running", owner.container_name))
}

/// One replica runs the shared `pre_start` steps before the others start.
fn check_shared_steps(state: &State, task: &Task, gate: &mut Gate) {
    let Some(runner) = pre_start::runner(state, task) else { return };
    if let Readiness::Failed(why) = task_readiness(runner, DependencyCondition::Started, false) {
        gate.blocked = why;
    }
    gate.waiting.push(Wait::pre_start(&runner.container_name, gate.blocked.trim_start_matches(DEPENDENCY_FAILURE)));
}

/// The prefix of every failure that is passed on to dependents, as in Compose.
const DEPENDENCY_FAILURE: &str = "dependency failed to start: ";

fn readiness(
    state: &State,
    stack: &str,
    service: &str,
    condition: DependencyCondition,
    cache: &mut Cache,
) -> Readiness {
    let key = (stack.to_owned(), service.to_owned(), condition);
    if let Some(known) = cache.readiness.get(&key) {
        return known.clone();
    }
    let mut found = Readiness::Ready;
    for task in state.service_tasks(stack, service).filter(|task| task.is_replica()) {
        let shows_readiness =
            state.follows(rules::READY) && state.revision(task.revision).spec.extensions.contains_key(ready::KEY);
        let waits_for_user = task.is_kept_stopped() || task.desired == DesiredTask::Paused;
        // Its exit code is that of the former version.
        let is_outdated = condition == DependencyCondition::CompletedSuccessfully
            && state.has_releases()
            && state.stacks[stack]
                .services
                .get(service)
                .is_some_and(|it| it.is_rolling() && task.generation < it.generation);
        let own = || task_readiness(task, condition, shows_readiness);
        match if is_outdated { Readiness::Waiting(format!("{} is being updated", task.container_name)) } else { own() }
        {
            Readiness::Ready => {}
            // Waiting for a task that never runs never ends.
            Readiness::Waiting(why) if waits_for_user && state.follows(rules::REQUEST_RESULTS) => {
                found = Readiness::Failed(format!("{DEPENDENCY_FAILURE}container {why}"));
                break;
            }
            Readiness::Waiting(_)
                if !is_outdated && !task.blocked.is_empty() && state.follows(rules::REQUEST_RESULTS) =>
            {
                found = Readiness::Failed(task.blocked.clone());
                break;
            }
            Readiness::Waiting(_) if state.needs_closed_node(task) && state.follows(rules::REQUEST_RESULTS) => {
                found = Readiness::Failed(format!(
                    "{DEPENDENCY_FAILURE}container {} has {}",
                    task.container_name, task.unplaced
                ));
                break;
            }
            Readiness::Waiting(why) => {
                if found == Readiness::Ready {
                    found = Readiness::Waiting(why);
                }
            }
            failed @ Readiness::Failed(_) => {
                found = failed;
                break;
            }
        }
    }
    cache.readiness.insert(key, found.clone());
    found
}

fn task_readiness(task: &Task, condition: DependencyCondition, shows_readiness: bool) -> Readiness {
    let name = &task.container_name;
    let waiting = |what: &str| Readiness::Waiting(format!("{name} {what}"));
    let failed = |what: String| Readiness::Failed(format!("{DEPENDENCY_FAILURE}container {name} {what}"));
    if !task.blocked.is_empty() && !task.released {
        return Readiness::Failed(task.blocked.clone());
    }
    if task.cleared && !task.released && task.desired == DesiredTask::Running && task.status.started_at.is_none() {
        return waiting("waits for its dependencies");
    }
    if task.awaits_restart() {
        return waiting("is restarting");
    }
    let (state, code) = (task.status.state, task.status.exit_code);
    if state == TaskState::Exited && condition == DependencyCondition::CompletedSuccessfully {
        return match code {
            Some(0) => Readiness::Ready,
            Some(code) => failed(format!("exited ({code})")),
            None => failed("exited without an exit code".to_owned()),
        };
    }
    if task.desired == DesiredTask::Created {
        return waiting("is created but not started");
    }
    if task.desired == DesiredTask::Stopped {
        return waiting("is stopped");
    }
    if state == TaskState::Failed {
        let why = if task.status.error.is_empty() { "no error reported" } else { &task.status.error };
        return failed(format!("failed to start: {why}"));
    }
    match condition {
        DependencyCondition::Started
            if shows_readiness && state == TaskState::Running && task.status.health == Health::Starting =>
        {
            waiting("is not ready yet")
        }
        DependencyCondition::Started if task.was_started() => Readiness::Ready,
        DependencyCondition::Healthy => match (state, task.status.health) {
            (TaskState::Exited, _) => failed(code.map_or("exited".to_owned(), |code| format!("exited ({code})"))),
            (_, Health::Unhealthy) => failed("is unhealthy".to_owned()),
            (TaskState::Running | TaskState::Paused, Health::Healthy) => Readiness::Ready,
            (TaskState::Running, Health::None) => failed("has no health check".to_owned()),
            (TaskState::Running, Health::Starting) => waiting("is running but not yet healthy"),
            _ => waiting(&format!("is {}", state_word(state))),
        },
        DependencyCondition::Started | DependencyCondition::CompletedSuccessfully => {
            waiting(&format!("is {}", state_word(state)))
        }
    }
}
