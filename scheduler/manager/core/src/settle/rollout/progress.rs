//! Judges the new tasks of an update: which are ready, which have failed, and whether the failures stop the update.

use orch_spec::id::TaskId;
use orch_spec::task::{DesiredTask, Health, TaskState};

use crate::plan::completes;
use crate::settle::legacy;
use crate::state::{DOUBTFUL_MONITOR_MS, NodeState, Rollout, SlotReplacement, State, Task};

/// What a new task means for its update.
enum Trial<'s> {
    /// The task was scaled down or replaced by another change, and is no longer part of this update.
    Gone,
    /// A user stops or restarts a task with `x-auto-update`. That says nothing about its image, which a failure would ban.
    Interrupted,
    /// A user has stopped the task, so it can neither become ready nor fail.
    LeftStopped,
    Failed,
    /// The task has not failed so far.
    Open(&'s Task),
}

fn trial<'s>(state: &'s State, id: &TaskId) -> Trial<'s> {
    let Some(task) = state.tasks.get(id).filter(|task| !task.is_retiring()) else { return Trial::Gone };
    let is_restarted =
        task.has_unreported_start() && task.status.state != TaskState::Failed && task.status.started_at.is_some();
    if state.revision(task.revision).updates_itself && (task.desired() != DesiredTask::Running || is_restarted) {
        Trial::Interrupted
    } else if is_left_stopped(state, task) {
        Trial::LeftStopped
    } else if failure(state, task).is_some() {
        Trial::Failed
    } else {
        Trial::Open(task)
    }
}

fn is_left_stopped(state: &State, task: &Task) -> bool {
    if legacy::update_waits_for_stopped_task(state) {
        return false;
    }

    task.is_kept_stopped()
}

/// Finishes the slots whose new task is ready or has failed.
pub(super) fn check_replacements(state: &State, rollout: &mut Rollout) {
    let now = state.time;
    for (slot, replacement) in std::mem::take(&mut rollout.replacements) {
        let is_late = replacement.deadline <= now;
        match trial(state, &replacement.task) {
            Trial::Gone | Trial::LeftStopped => rollout.done += 1,
            Trial::Interrupted => {
                let deadline = if is_late { now.saturating_add(rollout.rules.deadline) } else { replacement.deadline };
                rollout.replacements.insert(slot, SlotReplacement { deadline, ..replacement });
            }
            Trial::Open(task) if !is_late && task.is_ready() && !has_older_task(state, task) => {
                rollout.monitored.insert(replacement.task, now.saturating_add(rollout.rules.monitor));
                finish_slot(rollout, now);
            }
            Trial::Open(_) if !is_late => {
                rollout.replacements.insert(slot, replacement);
            }
            Trial::Open(_) | Trial::Failed => {
                rollout.failed.insert(replacement.task);
                finish_slot(rollout, now);
            }
        }
    }
    rollout.pauses.retain(|at| *at > now);
}

fn finish_slot(rollout: &mut Rollout, now: u64) {
    rollout.done += 1;
    rollout.pauses.push(now.saturating_add(rollout.rules.delay));
}

/// Whether an older task of the slot may still be running on a ready node.
fn has_older_task(state: &State, task: &Task) -> bool {
    state.slot_tasks(&task.stack, &task.service, task.slot).any(|other| {
        let is_known = other.node.as_ref().is_some_and(|node| state.node_state(node) == NodeState::Ready);
        other.id != task.id && !other.one_off && other.may_live() && is_known
    })
}

/// Checks the new tasks that are being monitored.
pub(super) fn check_monitored(state: &State, rollout: &mut Rollout) {
    let until = state.time.saturating_add(rollout.rules.monitor);
    for id in rollout.recreated.extract_if(.., |id| has_outcome(state, id)) {
        rollout.monitored.insert(id, until);
    }

    for (id, until) in std::mem::take(&mut rollout.monitored) {
        match trial(state, &id) {
            Trial::Gone => {}
            Trial::Failed => {
                rollout.failed.insert(id);
            }
            Trial::Interrupted | Trial::LeftStopped | Trial::Open(_) => {
                let is_doubtful = state.tasks.get(&id).is_some_and(|task| state.has_doubtful_answers(&task.stack));
                if until > state.time || is_doubtful && until.saturating_add(DOUBTFUL_MONITOR_MS) > state.time {
                    rollout.monitored.insert(id, until);
                }
            }
        }
    }
}

/// Whether a task is ready, has failed, or is gone.
fn has_outcome(state: &State, id: &TaskId) -> bool {
    state.tasks.get(id).is_none_or(|task| task.is_ready() || failure(state, task).is_some())
}

/// Why a new task counts as failed, if it does. Waiting for a failed dependency is no failure: that service may recover, or be fixed by
/// this very update. The deadline ends the wait otherwise.
pub(super) fn failure(state: &State, task: &Task) -> Option<String> {
    let status = &task.status;
    let is_plain = !status.oom_killed || legacy::hides_memory_in_updates(state);
    let why = if is_plain { "" } else { ", out of memory" };
    let code = status.exit_code.map_or_else(String::new, |code| format!(" ({code}{why})"));
    let revision = state.revision(task.revision);
    let completes_by_exit = completes(&revision.spec) && !revision.updates_itself;

    match status.state {
        TaskState::Failed if status.error.is_empty() => Some("failed to start".to_owned()),
        TaskState::Failed => Some(format!("failed to start: {}", status.error)),
        TaskState::Exited if is_started_again(state, task) => None,
        TaskState::Exited if completes_by_exit && status.exit_code == Some(0) => None,
        TaskState::Exited => Some(format!("exited{code}")),
        TaskState::Restarting => Some(format!("exited{code} and is restarting")),
        _ if status.restarts > 0 => Some("was restarted by its restart policy".to_owned()),
        _ if status.health == Health::Unhealthy && status.health_output.is_empty() => Some("is unhealthy".to_owned()),
        _ if status.health == Health::Unhealthy => Some(format!("is unhealthy: {}", status.health_output.trim())),
        _ if task.is_ready() => {
            state.present_answers_fault(&task.stack).map(|fault| format!("has failed: {}", fault.text))
        }
        _ => None,
    }
}

/// Whether a user has stopped the task, and starts it again. Its exit then says nothing about the update.
fn is_started_again(state: &State, task: &Task) -> bool {
    if legacy::stop_and_start_fail_update(state) {
        return false;
    }

    task.awaits_restart()
}

/// Why the update stops, if too many tasks failed, and the container that this names.
pub(super) fn too_many_failures(state: &State, rollout: &Rollout) -> Option<(String, Option<String>)> {
    let failed = rollout.failed.len() as u64;
    if failed * 1_000_000 <= rollout.rules.max_failures * u64::from(rollout.total) {
        return None;
    }

    let Some(task) = rollout.failed.iter().filter_map(|id| state.tasks.get(id)).max_by_key(|task| task.changed) else {
        return Some((format!("{failed} of {} tasks failed", rollout.total), None));
    };
    let why = failure(state, task).unwrap_or_else(|| match task.waits().first() {
        Some(wait) => format!("was not ready in time: it is waiting for {}", wait.text),
        None => "was not ready in time".to_owned(),
    });
    Some((format!("{} {why}", task.container_name), Some(task.container_name.clone())))
}
