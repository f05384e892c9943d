//! Rolling updates: a limited number of slots at a time, monitored, and with a guaranteed end.
//!
//! Each step derives what is due from the state. The record in the state is the only memory, and all times are log times, so any leader can
//! continue.

use std::collections::{BTreeMap, BTreeSet};

use orch_spec::id::TaskId;
use orch_spec::model::FailureAction;
use orch_spec::task::{DesiredTask, Health, TaskState};

use crate::error::Refusal;
use crate::guards::admit::{Admitted, Origin, admit, admit_continuation};
use crate::guards::rights::Bound;
use crate::operation::{Changes, Moment};
use crate::plan::{self, WayBack, completes};
use crate::rules;
use crate::settle::pre_update;
use crate::state::{Former, NodeState, Rollout, RolloutState, SlotReplacement, State, Task, Timer};
use crate::task::availability;

/// An update of so many slots at a time starts further ones in groups: each start plans and places with a look at all
/// tasks of the service, and at all nodes.
const MIN_GROUPED_PARALLELISM: usize = 50;
/// A group is at least this part of the parallelism.
const MAX_GROUPS: usize = 10;

/// Advances the update of one service. Returns whether anything was done.
pub(crate) fn step(state: &mut State, moment: Moment, stack: &str, name: &str, changes: &mut Changes) -> bool {
    let Some(service) = state.stacks.get(stack).and_then(|stack| stack.services.get(name)) else { return false };
    let Some(mut rollout) = service.rollout.clone().filter(|rollout| rollout.state.is_active()) else { return false };
    let before = rollout.clone();
    check_replacements(state, stack, name, &mut rollout);
    check_monitored(state, &mut rollout);
    let (mut acted, mut check_at) = (false, None);
    if let Some((why, container)) = too_many_failures(state, &rollout) {
        rollout.failed_container = container.filter(|_| state.follows(rules::TYPED_REASONS));
        acted = apply_failure_action(state, moment, stack, name, &mut rollout, &why, changes);
    }
    let steps = pre_update::advance(state, moment, stack, name, &mut rollout, changes);
    match &steps {
        pre_update::Progress::Running { started } => acted |= started,
        // `continue` means other replicas, and none has been replaced.
        pre_update::Progress::Failed(why) if rollout.rules.failure_action == FailureAction::Continue => {
            rollout.pause(moment.now_ms, why);
        }
        pre_update::Progress::Failed(why) => {
            acted |= apply_failure_action(state, moment, stack, name, &mut rollout, why, changes);
        }
        pre_update::Progress::Done => {}
    }
    if rollout.state.is_active() && !matches!(steps, pre_update::Progress::Running { .. }) {
        let service = state.stacks.get(stack).and_then(|stack| stack.services.get(name));
        let is_job = service.is_some_and(|service| state.revision(service.revision).spec.deploy.mode.is_job());
        if is_job && state.follows(rules::JOB_ROLLBACKS) {
            acted |= replace_job(state, moment, stack, name, &mut rollout, changes);
        } else {
            let slots = select_slots(state, stack, name, &mut rollout, &mut check_at);
            acted |= start_slots(state, moment, stack, name, &mut rollout, &slots, changes);
        }
        finish(state, moment, stack, name, &mut rollout);
    }
    let next_check =
        rollout.replacements.values().map(|replacement| replacement.deadline).chain(rollout.pauses.iter().copied());
    let next_check = next_check.chain(rollout.monitored.values().copied()).chain(check_at).min();
    if let Some(at) = next_check.filter(|_| rollout.state.is_active()) {
        state.set_timer(at, Timer::Rollout { stack: stack.to_owned(), service: name.to_owned() });
    }
    if rollout != before {
        // The gate asks which failures an update tolerates.
        acted |= state.has_releases()
            && !rollout.failed.is_empty()
            && (&rollout.failed, rollout.state) != (&before.failed, before.state);
        let has_turned_back = before.former.is_some() && rollout.former.is_none();
        let has_paused =
            matches!(rollout.state, RolloutState::Paused | RolloutState::RollbackPaused) && state.has_releases();
        enter(state, moment, stack, name, rollout, changes);
        if has_paused
            && let Some(planned) = plan::plan_after_pause(state, stack, name, moment)
            && let Ok(admitted) = admit_continuation(state, planned)
        {
            state.copy_records(moment, admitted, None, changes);
            acted = true;
        }
        if has_turned_back && state.follows(rules::ADMISSION) {
            state.drop_revisions();
        }
    }
    acted
}

/// Stores the record, and reports a new state as an event.
fn enter(state: &mut State, moment: Moment, stack: &str, name: &str, rollout: Rollout, changes: &mut Changes) {
    let index = state.index;
    let Some(record) = state.stacks.get_mut(stack) else { return };
    let Some(service) = record.services.get_mut(name) else { return };
    let (former, revision) = (service.rollout.as_ref().map(|rollout| rollout.state), service.revision);
    let (now, message) = (rollout.state, rollout.message.clone());
    service.rollout = Some(rollout);
    record.changed = index;
    changes.stacks.insert(stack.to_owned());
    if former != Some(now) {
        let attributes = [("state", now.as_str().to_owned()), ("message", message)];
        state.service_event(moment, "update", (stack, name), revision, &attributes);
    }
}

/// Finishes slots whose new task is ready or has failed.
fn check_replacements(state: &State, stack: &str, name: &str, rollout: &mut Rollout) {
    let now = state.time;
    for (slot, replacement) in std::mem::take(&mut rollout.replacements) {
        let pause_ends = now.saturating_add(rollout.rules.delay);
        let Some(task) = state.tasks.get(&replacement.task).filter(|task| !task.is_retiring()) else {
            // Scaled down, or replaced by another change: no longer part of this update.
            rollout.done += 1;
            continue;
        };
        if is_interrupted(state, task) {
            let deadline = if replacement.deadline <= now {
                now.saturating_add(rollout.rules.deadline)
            } else {
                replacement.deadline
            };
            rollout.replacements.insert(slot, SlotReplacement { deadline, ..replacement });
            continue;
        } else if is_left_stopped(state, task) {
            rollout.done += 1;
            continue;
        } else if failure(state, task).is_some() || replacement.deadline <= now {
            rollout.failed.insert(replacement.task);
        } else if task.is_ready() && !has_older_task(state, stack, name, task) {
            rollout.monitored.insert(replacement.task, now.saturating_add(rollout.rules.monitor));
        } else {
            rollout.replacements.insert(slot, replacement);
            continue;
        }
        rollout.done += 1;
        if pause_ends > now {
            rollout.pauses.push(pause_ends);
        }
    }
    rollout.pauses.retain(|at| *at > now);
}

/// Whether an older task of the slot may still be running on a ready node.
fn has_older_task(state: &State, stack: &str, name: &str, task: &Task) -> bool {
    state.slot_tasks(stack, name, task.slot).any(|other| {
        let known = other.node.as_ref().is_some_and(|node| state.node_state(node) == NodeState::Ready);
        other.id != task.id && !other.one_off && other.may_live() && known
    })
}

/// Checks the new tasks that are being monitored.
fn check_monitored(state: &State, rollout: &mut Rollout) {
    let has_outcome = |id: &TaskId| state.tasks.get(id).is_none_or(|it| it.is_ready() || failure(state, it).is_some());
    let until = state.time.saturating_add(rollout.rules.monitor);
    rollout.monitored.extend(rollout.recreated.extract_if(.., has_outcome).map(|id| (id, until)));
    for (id, until) in std::mem::take(&mut rollout.monitored) {
        let Some(task) = state.tasks.get(&id).filter(|task| !task.is_retiring()) else { continue };
        if failure(state, task).is_some() && !is_interrupted(state, task) && !is_left_stopped(state, task) {
            rollout.failed.insert(id);
        } else if until > state.time {
            rollout.monitored.insert(id, until);
        }
    }
}

/// Whether a new task can neither become ready nor fail.
fn is_left_stopped(state: &State, task: &Task) -> bool {
    state.follows(rules::STOPPED_IN_UPDATES) && task.is_kept_stopped()
}

/// Whether a user stops or restarts a task with `x-auto-update`. That says nothing about its image, which a failure would ban.
fn is_interrupted(state: &State, task: &Task) -> bool {
    let restarts = task.desired_generation > task.status.restart_generation;
    state.revision(task.revision).updates_itself
        && (task.desired != DesiredTask::Running
            || restarts && task.status.state != TaskState::Failed && task.status.started_at.is_some())
}

/// Why a new task counts as failed, if it does. Waiting for a failed dependency is no failure: that service may recover, or be fixed by
/// this very update. The deadline ends it otherwise.
fn failure(state: &State, task: &Task) -> Option<String> {
    let status = &task.status;
    let code = status.exit_code.map_or_else(String::new, |code| format!(" ({code})"));
    let revision = state.revision(task.revision);
    let completes_by_exit = completes(&revision.spec) && !revision.updates_itself;
    match status.state {
        TaskState::Failed if status.error.is_empty() => Some("failed to start".to_owned()),
        TaskState::Failed => Some(format!("failed to start: {}", status.error)),
        // A user has stopped it, and starts it again.
        TaskState::Exited if state.has_releases() && task.awaits_restart() => None,
        TaskState::Exited if completes_by_exit && status.exit_code == Some(0) => None,
        TaskState::Exited => Some(format!("exited{code}")),
        TaskState::Restarting => Some(format!("exited{code} and is restarting")),
        _ if status.restarts > 0 => Some("was restarted by its restart policy".to_owned()),
        _ if status.health == Health::Unhealthy && status.health_output.is_empty() => Some("is unhealthy".to_owned()),
        _ if status.health == Health::Unhealthy => Some(format!("is unhealthy: {}", status.health_output.trim())),
        _ => None,
    }
}

/// Why the update stops, if too many tasks failed, and the container that this names.
fn too_many_failures(state: &State, rollout: &Rollout) -> Option<(String, Option<String>)> {
    let failed = rollout.failed.len() as u64;
    if failed * 1_000_000 <= rollout.rules.max_failures * u64::from(rollout.total) {
        return None;
    }
    let task = rollout.failed.iter().filter_map(|id| state.tasks.get(id)).max_by_key(|task| task.changed);
    let why = task.map(|task| {
        let waits = task.waiting.first().map(|wait| format!(": it is waiting for {}", wait.text)).unwrap_or_default();
        let why = failure(state, task).unwrap_or_else(|| format!("was not ready in time{waits}"));
        format!("{} {why}", task.container_name)
    });
    let why = why.unwrap_or_else(|| format!("{failed} of {} tasks failed", rollout.total));
    Some((why, task.map(|task| task.container_name.clone())))
}

/// Applies the failure action. Returns whether the service has changed.
fn apply_failure_action(
    state: &mut State,
    moment: Moment,
    stack: &str,
    name: &str,
    rollout: &mut Rollout,
    why: &str,
    changes: &mut Changes,
) -> bool {
    let follows_admission = state.follows(rules::ADMISSION);
    let back = rollout.former.clone().filter(|_| rollout.state == RolloutState::Updating);
    match (rollout.rules.failure_action, back) {
        (FailureAction::Continue, _) => false,
        (FailureAction::Rollback, Some(former)) => {
            let planned = plan::plan_rollback(state, stack, name, &former, moment);
            let Ok((admitted, answer)) = admit(state, Origin::AutomaticRollback, None, planned) else {
                rollout.pause(moment.now_ms, why);
                return false;
            };
            // No command prints them.
            for text in answer.warnings.into_iter().filter(|_| follows_admission) {
                state.event(
                    moment,
                    "service",
                    "warning",
                    &format!("{stack}_{name}"),
                    name,
                    stack,
                    &[("message", text)],
                );
            }
            *rollout = Rollout {
                message: format!("rolling back because {why}"),
                initiator: std::mem::take(&mut rollout.initiator),
                failed_container: rollout.failed_container.take(),
                ..start_rollback(state, moment, (stack, name), &former, admitted, changes)
            };
            true
        }
        _ => {
            rollout.pause(moment.now_ms, why);
            false
        }
    }
}

/// Gives a service its former specification, and returns the rolling update to it. Its tasks that still run are kept.
fn start_rollback(
    state: &mut State,
    moment: Moment,
    (stack, name): (&str, &str),
    former: &Former,
    admitted: Admitted,
    changes: &mut Changes,
) -> Rollout {
    if !state.revision(former.revision).routes.is_empty() {
        state.mesh_changed = state.index;
    }
    state.copy_records(moment, admitted, None, changes);
    state.rebuild_needs(stack);
    let service = &state.stacks[stack].services[name];
    let (generation, revision) = (service.generation, state.revision(service.revision).clone());
    let rules = plan::rollback_rules(state, (stack, name), &revision.spec);
    // The present policy may need other containers than they are.
    if revision.hash == state.revision(former.revision).hash {
        keep_former_tasks(state, stack, name, former, generation);
    }
    let total = u32::try_from(outdated_slots(state, stack, name).len()).unwrap_or(u32::MAX);
    let (begun, started_at) = (state.index, moment.now_ms);
    Rollout { state: RolloutState::RollingBack, begun, started_at, rules, total, ..Rollout::default() }
}

/// Keeps tasks of the former specification: those not replaced yet, and those whose replacement failed.
fn keep_former_tasks(state: &mut State, stack: &str, name: &str, former: &Former, generation: u64) {
    let (index, revision) = (state.index, state.stacks[stack].services[name].revision);
    let same = state
        .service_tasks(stack, name)
        .filter(|task| task.is_replica() && task.revision == former.revision && task.image_id == former.image_id);
    let same: Vec<TaskId> = same.map(|task| task.id.clone()).collect();
    for id in same {
        if let Some(task) = state.tasks.get_mut(&id) {
            (task.generation, task.revision, task.changed) = (generation, revision, index);
        }
    }
    let alive = state.service_tasks(stack, name).filter(|task| {
        task.is_retiring()
            && task.hand_over.is_some()
            && task.draining.is_none()
            && task.has_process()
            && task.revision == former.revision
            && task.image_id == former.image_id
    });
    // Of several old tasks in one slot, keep the best; it then replaces the others.
    let mut best: BTreeMap<u32, &Task> = BTreeMap::new();
    for task in alive {
        let worth = |task: &Task| (!task.lost, task.is_ready(), task.sequence);
        let present = best.entry(task.slot).or_insert(task);
        if worth(present) < worth(task) {
            *present = task;
        }
    }
    let alive: Vec<(TaskId, u32)> = best.into_iter().map(|(slot, task)| (task.id.clone(), slot)).collect();
    let failed = state.service_tasks(stack, name).filter(|task| task.is_replica());
    let failed: Vec<(TaskId, u32)> = failed.map(|task| (task.id.clone(), task.slot)).collect();
    for (id, slot) in alive {
        for (next, _) in failed.iter().filter(|(_, other)| *other == slot) {
            if let Some(next) = state.tasks.get_mut(next) {
                next.desired = DesiredTask::Removed;
                next.changed = index;
            }
            state.mark_unsettled(next);
        }
        if let Some(task) = state.tasks.get_mut(&id) {
            (task.desired, task.hand_over, task.hand_over_by) = (DesiredTask::Running, None, None);
            (task.generation, task.revision, task.lost, task.changed) = (generation, revision, false, index);
        }
        state.mark_unsettled(&id);
    }
}

/// Slots with an outdated task: unavailable ones first, then those that are only tried again, then by number.
fn outdated_slots(state: &State, stack: &str, name: &str) -> Vec<u32> {
    let Some(service) = state.stacks.get(stack).and_then(|stack| stack.services.get(name)) else { return Vec::new() };
    let out_of_date =
        state.service_tasks(stack, name).filter(|task| task.is_replica() && task.generation < service.generation);
    let is_retried =
        |task: &Task| state.has_releases() && task.revision == service.revision && task.image_id == service.image_id;
    // A task that an earlier update has yet to replace may serve in its place.
    let is_served = |task: &Task| {
        let is_available = |it| availability::is_available(state, it);
        availability::is_available(state, task)
            || state.has_releases() && state.slot_tasks(stack, name, task.slot).any(is_available)
    };
    let mut slots: Vec<_> = out_of_date.map(|task| (is_served(task), !is_retried(task), task.slot)).collect();
    slots.sort();
    slots.into_iter().map(|(.., slot)| slot).collect()
}

/// Selects the slots that can be replaced now: at most `parallelism` at a time, and no available one while that many others are
/// unavailable. `check_at` is set to when to check again.
fn select_slots(state: &State, stack: &str, name: &str, rollout: &mut Rollout, check_at: &mut Option<u64>) -> Vec<u32> {
    if rollout.state == RolloutState::Updating {
        rollout.message.clear();
    }
    let width = rollout.rules.parallelism as usize;
    let free = width.saturating_sub(rollout.replacements.len() + rollout.pauses.len());
    if width > 0 && free == 0 && state.has_releases() {
        return blocking_slots(state, stack, name, rollout);
    }
    let is_wide = width >= MIN_GROUPED_PARALLELISM && state.has_batches();
    // Free slots wait for a larger number that are about to follow them.
    let new_tasks = rollout.replacements.values().filter_map(|it| state.tasks.get(&it.task));
    let starting = new_tasks.filter(|task| task.released && !task.was_started());
    if width > 0 && free == 0 || is_wide && (free < width / MAX_GROUPS || free < starting.count()) {
        return Vec::new();
    }
    let mut slots = outdated_slots(state, stack, name);
    slots.retain(|slot| !rollout.replacements.contains_key(slot));
    if width == 0 || slots.is_empty() {
        return slots;
    }
    if plan::replaces_beside(state, stack, name, rollout.rules.order) {
        slots.truncate(free);
        return slots;
    }
    let mut unavailable = availability::unavailable(state, stack, name);
    unavailable.tolerate(state, &rollout.failed);
    let mut unavailable_slots: BTreeSet<u32> =
        rollout.replacements.keys().chain(unavailable.slots.keys()).copied().collect();
    let mut chosen = Vec::new();
    for slot in slots {
        if chosen.len() == free {
            break;
        }
        let is_available = state.slot_tasks(stack, name, slot).any(|task| availability::is_available(state, task));
        if !is_available || unavailable_slots.len() < width {
            unavailable_slots.insert(slot);
            chosen.push(slot);
        } else if let Some(other) = unavailable.slots.values().next() {
            *check_at = unavailable.until;
            if rollout.state == RolloutState::Updating {
                rollout.message = format!("waiting for other replicas to become healthy: {other}");
            }
            break;
        }
    }
    chosen
}

/// The outdated slots whose replicas have failed, if all replacements in progress wait for them. Only this update can repair them.
fn blocking_slots(state: &State, stack: &str, name: &str, rollout: &Rollout) -> Vec<u32> {
    let is_held = |it: &SlotReplacement| state.tasks.get(&it.task).is_some_and(|task| state.waits_for_replicas(task));
    if rollout.replacements.is_empty() || !rollout.replacements.values().all(is_held) {
        return Vec::new();
    }
    let has_failed = |slot: &u32| {
        state.slot_tasks(stack, name, *slot).all(|task| !task.is_ready() && failure(state, task).is_some())
    };
    outdated_slots(state, stack, name).into_iter().filter(has_failed).take(rollout.rules.parallelism as usize).collect()
}

/// Replaces all tasks of a job at once. With `max_concurrent` the new tasks wait for the old ones, so these must not wait for them.
fn replace_job(
    state: &mut State,
    moment: Moment,
    stack: &str,
    name: &str,
    rollout: &mut Rollout,
    changes: &mut Changes,
) -> bool {
    let slots = outdated_slots(state, stack, name);
    start_slots(state, moment, stack, name, rollout, &slots, changes);
    if !rollout.state.is_active() {
        return false;
    }
    rollout.replacements.clear();
    rollout.done = rollout.total;
    let now = state.time;
    let waits = |task: &&Task| task.hand_over.is_some() && task.hand_over_by.is_none_or(|deadline| deadline > now);
    let waiting: Vec<TaskId> = state.service_tasks(stack, name).filter(waits).map(|task| task.id.clone()).collect();
    for id in &waiting {
        if let Some(task) = state.tasks.get_mut(id) {
            task.hand_over_by = Some(now);
        }
        state.mark_unsettled(id);
    }
    !slots.is_empty() || !waiting.is_empty()
}

/// Starts to replace slots.
fn start_slots(
    state: &mut State,
    moment: Moment,
    stack: &str,
    name: &str,
    rollout: &mut Rollout,
    slots: &[u32],
    changes: &mut Changes,
) -> bool {
    if slots.is_empty() {
        return false;
    }
    let deadline = state.time.saturating_add(rollout.rules.deadline);
    let planned = plan::plan_slots(state, stack, name, slots, rollout.rules.order, moment);
    match planned.and_then(|(planned, tasks)| Ok((admit_continuation(state, planned)?, tasks))) {
        Ok((admitted, tasks)) => {
            state.copy_records(moment, admitted, None, changes);
            rollout
                .replacements
                .extend(tasks.into_iter().map(|(slot, task)| (slot, SlotReplacement { task, deadline })));
            true
        }
        Err(refusal) => {
            rollout.state = match rollout.state {
                RolloutState::RollingBack => RolloutState::RollbackPaused,
                _ => RolloutState::Paused,
            };
            rollout.message = refusal.to_string();
            rollout.finished_at = Some(moment.now_ms);
            false
        }
    }
}

/// Completes the update if nothing is left to do.
fn finish(state: &State, moment: Moment, stack: &str, name: &str, rollout: &mut Rollout) {
    if !rollout.state.is_active() || !rollout.replacements.is_empty() || !rollout.monitored.is_empty() {
        return;
    }
    if !outdated_slots(state, stack, name).is_empty() {
        return;
    }
    rollout.state = match rollout.state {
        RolloutState::RollingBack => RolloutState::RolledBack,
        _ => RolloutState::Completed,
    };
    rollout.finished_at = Some(moment.now_ms);
    rollout.pauses.clear();
    if rollout.state == RolloutState::Completed {
        rollout.message = match rollout.failed.len() {
            0 => String::new(),
            failed => format!("{failed} of {} tasks failed", rollout.total),
        };
    }
}

/// Starts a rollback requested by a user.
pub(crate) fn request_rollback(
    state: &mut State,
    moment: Moment,
    (stack, name): (&str, &str),
    bound: Option<&Bound>,
    changes: &mut Changes,
) -> Result<Vec<String>, Refusal> {
    let former = state.service_rollback_target(stack, name)?.clone();
    let planned = plan::plan_way_back(state, WayBack::Service { stack, name, version: &former }, moment)?;
    // Under former rules, `check_rights` alone has judged the former specification.
    let (admitted, answer) =
        admit(state, Origin::Rollback, bound.filter(|_| state.follows(rules::ADMISSION)), planned)?;
    let rollout = start_rollback(state, moment, (stack, name), &former, admitted, changes);
    enter(state, moment, stack, name, Rollout { message: "requested".to_owned(), asked: true, ..rollout }, changes);
    if state.follows(rules::ADMISSION) {
        state.drop_revisions();
    }
    Ok(answer.warnings)
}
