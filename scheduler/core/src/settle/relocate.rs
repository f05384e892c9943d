//! Relocation of tasks: away from nodes that are down, drained, no longer meet a constraint, keep failing them, or do not have their volume; and one task per node
//! for global services.
//!
//! A task never moves. Its slot gets a new task, and the old one is removed when the new one is ready. If the node is down, the old task
//! may still be running, and may be the only replica.

use std::collections::{BTreeMap, BTreeSet};

use orch_spec::id::{NodeId, TaskId};
use orch_spec::task::{DesiredTask, TaskState};

use crate::guards::admit::admit_continuation;
use crate::operation::{Changes, Moment};
use crate::plan::{self, Relocation};
use crate::rules;
use crate::state::{Availability, Node, NodeState, State, Task};
use crate::task::dependency::namespace_services;
use crate::task::faulty;
use crate::task::job;
use crate::task::place::{self, NodeCheck, Obstacle};

/// How long a task on a drained node waits for its replacement, milliseconds.
const REPLACEMENT_LIMIT_MS: u64 = 600_000;

/// Relocates the tasks of one stack. Returns whether anything changed.
pub(crate) fn step(state: &mut State, moment: Moment, stack: &str, changes: &mut Changes) -> bool {
    if !state.is_cluster() || state.stacks.get(stack).is_none_or(|stack| stack.removing.is_some()) {
        return false;
    }
    let restored = keep_returned_tasks(state, stack)
        | clear_finished_tasks(state, stack, changes)
        | take_back_blocked_updates(state, moment, stack, changes);
    let moves: Vec<Relocation> = state.stack_tasks(stack).filter_map(|task| relocation(state, task)).collect();
    let (missing, surplus) = check_global_services(state, stack);
    if moves.is_empty() && missing.is_empty() && surplus.is_empty() {
        return restored;
    }
    match plan::plan_relocations(state, stack, &moves, &missing, &surplus, moment)
        .and_then(|it| admit_continuation(state, it))
    {
        Ok(admitted) => {
            for one in &moves {
                if let Some(by) = one.by {
                    state.set_timer(by, crate::state::Timer::Task(one.task.clone()));
                }
            }
            state.copy_records(moment, admitted, None, changes);
            // Those that inherit mounts from the replaced tasks follow.
            let follows = |task: &Task| {
                let spec = &state.revision(task.revision).spec;
                task.is_replica() && !task.cleared && !spec.volumes_from.is_empty() && state.must_follow_volume(task)
            };
            if !moves.is_empty() && state.stack_tasks(stack).any(follows) {
                step(state, moment, stack, changes);
            }
            true
        }
        // Nothing has changed. The cause, for example no free address, is checked again with the next change.
        Err(_) => restored,
    }
}

fn take_back_blocked_updates(state: &mut State, moment: Moment, stack: &str, changes: &mut Changes) -> bool {
    let admitted = plan::plan_before_relocation(state, stack, moment).and_then(|it| admit_continuation(state, it).ok());
    admitted.map(|admitted| state.copy_records(moment, admitted, None, changes)).is_some()
}

/// Whether and how a task must be replaced on another node.
fn relocation(state: &State, task: &Task) -> Option<Relocation> {
    let is_active = matches!(task.desired, DesiredTask::Running | DesiredTask::Paused)
        && (task.status.again || !matches!(task.status.state, TaskState::Exited | TaskState::Failed));
    let spec = &state.revision(task.revision).spec;
    let is_start_requested = task.desired_generation > task.status.restart_generation;
    if task.cleared && !is_start_requested {
        return None;
    }
    // Also a stopped one: it would start without its data.
    if task.is_replica() && (task.cleared || state.must_follow_volume(task)) {
        return Some(Relocation { task: task.id.clone(), lost: false, beside: false, by: None });
    }
    if !task.is_replica() || !is_active || spec.deploy.mode.is_global() {
        return None;
    }
    // A joined container whose network owner was removed follows the new owner, as soon as there is one.
    let has_lost_owner = task.namespace_parents().any(|parent| !state.tasks.contains_key(parent));
    let mut hosts = namespace_services(spec).peekable();
    if has_lost_owner
        && hosts.peek().is_some()
        && hosts.all(|host| state.service_tasks(&task.stack, host).any(Task::is_replica))
    {
        return Some(Relocation { task: task.id.clone(), lost: false, beside: false, by: None });
    }
    let id = task.node.as_ref()?;
    let (task_id, node) = (task.id.clone(), state.nodes.get(id));
    let never_twice = state.revision(task.revision).lease_ms.is_some();
    let fixed = never_twice
        || spec.networks.values().any(|attachment| attachment.ipv4_address.or(attachment.ipv6_address).is_some());
    let (lost, beside, by) = match node {
        None => (true, !never_twice, None),
        Some(node) if node.state == NodeState::Down => {
            // The only copy of its data is on this node: the task waits for it.
            let pinned = place::local_volumes(state, state.revision(task.revision))
                .any(|name| state.volumes.get(name).is_some_and(|volume| volume.pinned.as_ref() == Some(id)));
            if pinned || state.is_held_by_folder(task) || !state.is_lost(task) {
                return None;
            }
            (true, !never_twice, None)
        }
        Some(node) if node.availability == Availability::Drain && node.state == NodeState::Ready => {
            // Other nodes may be down only briefly. Until they return, a task that would fit there is the only replica.
            let beside = !fixed && fits_elsewhere(state, task, |check, id, node| check.obstacle_if_up(id, node, None));
            (false, beside, Some(state.time.saturating_add(REPLACEMENT_LIMIT_MS)))
        }
        Some(node)
            if !place::meets(state, spec, id, node)
                && fits_elsewhere(state, task, |check, id, node| check.obstacle(id, node, None)) =>
        {
            (false, !fixed, None)
        }
        Some(node) if place::stops_on_unsuitable_node(state, spec) && !place::meets(state, spec, id, node) => {
            (false, false, None)
        }
        Some(_)
            if faulty::must_leave_node(state, task)
                && fits_elsewhere(state, task, |check, id, node| {
                    check.obstacle(id, node, None).or(state.is_faulty_for(id, task).then_some(Obstacle::OtherNode))
                }) =>
        {
            (false, !fixed, Some(state.time.saturating_add(REPLACEMENT_LIMIT_MS)))
        }
        Some(_) => return None,
    };
    // Two tasks of a job in one slot would both do its work.
    let beside = beside && (lost || !job::is_job(state, spec));
    Some(Relocation { task: task_id, lost, beside, by })
}

/// Removes the containers of tasks that have run to their end from a node that their volume leaves. A replacement would do their work again.
fn clear_finished_tasks(state: &mut State, stack: &str, changes: &mut Changes) -> bool {
    let is_finished = |task: &Task| {
        let has_exited =
            task.status.state == TaskState::Exited && task.desired_generation <= task.status.restart_generation;
        // Others need a container of it for their mounts. It runs again, as with each `up`.
        let inherits = |other: &Task| {
            state.revision(other.revision).spec.volumes_from.iter().any(|from| from.source == task.service)
        };
        let is_source = || state.stack_tasks(stack).any(inherits);
        has_exited
            && !task.status.again
            && (job::is_task(state, task) || task.desired == DesiredTask::Running && !is_source())
    };
    let leaves =
        |task: &&Task| task.is_replica() && !task.cleared && state.must_follow_volume(task) && is_finished(task);
    let tasks = state.stack_tasks(stack).filter(|_| state.follows_stamps()).filter(leaves);
    let (ids, index): (Vec<TaskId>, _) = (tasks.map(|task| task.id.clone()).collect(), state.index);
    for id in &ids {
        if let Some(task) = state.tasks.get_mut(id) {
            (task.cleared, task.changed) = (true, index);
            task.status.container.clear();
            changes.stacks.insert(stack.to_owned());
        }
    }
    !ids.is_empty()
}

/// Whether another node would accept the task, according to `obstacle`.
fn fits_elsewhere(
    state: &State,
    task: &Task,
    obstacle: impl Fn(&NodeCheck<'_>, &NodeId, &Node) -> Option<Obstacle>,
) -> bool {
    let check = NodeCheck::new(state, task);
    // A joined container follows its network owner.
    task.namespace_parents().next().is_some()
        || state.nodes.iter().any(|(id, node)| Some(id) != task.node.as_ref() && obstacle(&check, id, node).is_none())
}

/// Keeps the tasks of a node that returns before their replacements exist.
fn keep_returned_tasks(state: &mut State, stack: &str) -> bool {
    let returned = state.stack_tasks(stack).filter(|task| {
        task.lost
            && task.is_retiring()
            && task.hand_over.is_some()
            && task.node.as_ref().is_some_and(|node| state.node_state(node) == NodeState::Ready)
    });
    let mut restored: BTreeMap<TaskId, TaskId> = BTreeMap::new();
    for task in returned {
        let next = state.slot_replica(task);
        if let Some(next) = next.filter(|next| next.assigned.is_none() && next.revision == task.revision) {
            // Of several tasks in one slot, the latest stays: it is closest to the desired state.
            let later = |former: &TaskId| state.tasks.get(former).is_none_or(|former| former.sequence < task.sequence);
            if restored.get(&next.id).is_none_or(later) {
                restored.insert(next.id.clone(), task.id.clone());
            }
        }
    }
    let index = state.index;
    for (next, task) in &restored {
        let desired = state.tasks.get(next).map_or(DesiredTask::Running, |next| next.desired);
        if let Some(task) = state.tasks.get_mut(task) {
            (task.desired, task.hand_over, task.lost, task.changed) = (desired, None, false, index);
        }
        if let Some(next) = state.tasks.get_mut(next) {
            (next.desired, next.changed) = (DesiredTask::Removed, index);
        }
        state.mark_unsettled(task);
        state.mark_unsettled(next);
    }
    !restored.is_empty()
}

/// Global services: nodes without a task, and tasks that must be removed.
fn check_global_services(state: &State, stack: &str) -> (BTreeMap<String, Vec<NodeId>>, Vec<TaskId>) {
    let (mut missing, mut surplus) = (BTreeMap::new(), Vec::new());
    let Some(record) = state.stacks.get(stack) else { return (missing, surplus) };
    for (name, service) in record.services.iter().filter(|(_, service)| !service.orphan) {
        let spec = &state.revision(service.revision).spec;
        // A node that joins later takes no part in a former run.
        let has_no_tasks = service.job(name).is_none() && spec.is_scheduled() && state.follows(rules::JOB_RUNS);
        if !spec.deploy.mode.is_global() || has_no_tasks || service.is_former_run(name) {
            continue;
        }
        let present: Vec<&Task> = state.service_tasks(stack, name).filter(|task| task.is_replica()).collect();
        if (service.is_emptied || !present.is_empty())
            && present.iter().all(|task| task.desired != DesiredTask::Running)
        {
            continue;
        }
        let mut covered: BTreeSet<&NodeId> = BTreeSet::new();
        for task in present {
            let Some(home) = task.node.as_ref().or(task.bound.as_ref()) else { continue };
            let stays = state
                .nodes
                .get(home)
                .is_some_and(|node| node.availability != Availability::Drain && place::meets(state, spec, home, node));
            // The job does not run again when its node returns.
            if (stays || job::has_ended(state, task)) && covered.insert(home) {
                continue;
            }
            surplus.push(task.id.clone());
        }
        let lacking = place::global_nodes(state, spec).into_iter().filter(|id| !covered.contains(id)).cloned();
        let lacking: Vec<NodeId> = lacking.collect();
        if !lacking.is_empty() {
            missing.insert(name.clone(), lacking);
        }
    }
    (missing, surplus)
}
