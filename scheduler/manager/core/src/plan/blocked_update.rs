//! Takes back the failed replacement of a task that still serves, when a command or a relocation concerns their slot. The task then is an
//! ordinary replica of the former version, which can be stopped, started and moved.

pub(super) mod legacy;

use std::collections::BTreeMap;

use orch_notice as notice;
use orch_spec::id::TaskId;
use orch_spec::task::{DesiredTask, TaskState};

use super::draft::Draft;
use super::{Moment, Planned};
use crate::state::{Departure, HandOver, RolloutState, State, Task};
use crate::task::gate;

/// The task that an update has created in the place of one that still serves, or is paused.
fn successor<'s>(state: &'s State, task: &Task) -> Option<&'s Task> {
    let is_updated = task.departure() == Departure::Planned && task.hand_over().is_some();
    let is_paused = task.has_process() && task.assigned() == Some(DesiredTask::Paused);
    if !is_updated || !task.still_serves() && !is_paused {
        return None;
    }
    state.slot_replica(task).filter(|next| task.generation < next.generation)
}

fn successor_of_serving<'s>(state: &'s State, task: &Task) -> Option<&'s Task> {
    if task.still_serves() { successor(state, task) } else { None }
}

/// The successor that a task waits for: it has started beside the task and is not ready, or cannot be created.
fn awaited_successor<'s>(state: &'s State, task: &Task) -> Option<&'s Task> {
    match task.hand_over()? {
        HandOver::Ready => successor_of_serving(state, task).filter(|next| !next.is_ready()),
        HandOver::Prepared => successor(state, task).filter(|next| next.status.state == TaskState::Failed),
    }
}

/// The successor that a task waits for in vain, and the reason.
fn failed_successor<'s>(state: &'s State, task: &Task) -> Option<(&'s Task, String)> {
    if !task.is_retiring() || legacy::takes_no_update_back(state) {
        return None;
    }
    if let Some(blocked) = gate::blocked_successor(state, task) {
        return Some(blocked);
    }

    let next = awaited_successor(state, task)?;
    match task.hand_over()? {
        HandOver::Prepared => Some((next, format!("{} could not be created", next.container_name))),
        // The successor may still get ready, unless its update is paused.
        HandOver::Ready => {
            let update = state.stacks.get(&task.stack)?.services.get(&task.service)?.rollout.as_ref()?;
            if update.state == RolloutState::Paused { Some((next, update.message.clone())) } else { None }
        }
    }
}

/// By the ID of a successor: the task that serves in its place, and why.
type Pairs = BTreeMap<TaskId, (TaskId, String)>;

fn pairs<'s>(state: &'s State, stack: &'s str, find: impl Fn(&Task) -> Option<(&'s Task, String)>) -> Pairs {
    let mut pairs = Pairs::new();
    for old in state.stack_tasks(stack) {
        if let Some((next, why)) = find(old) {
            pairs.insert(next.id.clone(), (old.id.clone(), why));
        }
    }
    pairs
}

/// Takes back the failed successors of the serving tasks that must leave their nodes, and those that would wait for a move which
/// waits for the serving task.
pub(crate) fn plan_before_relocation(state: &State, stack: &str, moment: Moment) -> Option<Planned> {
    let failed = pairs(state, stack, |old| {
        if let Some(failed) = failed_successor(state, old)
            && (state.is_on_down_node(old) || state.is_on_drained_node(old) || state.must_follow_volume(old))
        {
            return Some(failed);
        }
        let next = successor_of_serving(state, old).filter(|next| !next.is_released())?;
        Some((next, format!("a move of volume {} has interrupted it", state.volume_to_copy(old)?.name)))
    });
    plan_unattended(state, stack, failed, moment)
}

/// Takes back the successors of a paused update that have not started, and lack nothing. They would stop healthy replicas.
pub(crate) fn plan_after_pause(state: &State, stack: &str, service: &str, moment: Moment) -> Option<Planned> {
    let failed = &state.stacks.get(stack)?.services.get(service)?.rollout.as_ref()?.failed;
    let unstarted = pairs(state, stack, |old| {
        let next = successor_of_serving(state, old)?;
        if next.service != service || next.is_released() || next.is_kept_stopped() {
            return None;
        }

        let is_held = failed.contains(&next.id)
            || !next.ignores_dependencies() && gate::lacks_dependency(state, next, &mut gate::Cache::default());
        if is_held { None } else { Some((next, String::new())) }
    });
    plan_unattended(state, stack, unstarted, moment)
}

fn plan_unattended(state: &State, stack: &str, pairs: Pairs, moment: Moment) -> Option<Planned> {
    if pairs.is_empty() {
        return None;
    }
    let mut draft = Draft::new(state, stack, moment);
    draft.take_back(pairs);
    Some(draft.finish_unattended())
}

impl Draft<'_> {
    /// `is_meant` gets a successor, and the task that serves in its place. A migration that hangs counts as failed for a user who acts.
    pub(super) fn take_back_failed_updates(&mut self, is_meant: impl Fn(&Task, &Task) -> bool) {
        let state = self.state;
        let failed = pairs(state, &self.stack.name, |old| {
            let found = failed_successor(state, old).or_else(|| gate::migrating_successor(state, old));
            found.filter(|(next, _)| is_meant(next, old))
        });
        self.take_back(failed);
    }

    /// The `held` tasks do not start, so those that they were to replace go on serving.
    pub(super) fn take_back_held_updates(&mut self, held: &[TaskId]) {
        let state = self.state;
        let waiting = pairs(state, &self.stack.name, |old| {
            let updating = || Some((gate::updating_successor(state, old)?, "a dependency was removed".to_owned()));
            failed_successor(state, old).or_else(updating).filter(|(next, _)| held.contains(&next.id))
        });
        self.take_back(waiting);
    }

    /// Before a stop of the `is_meant` tasks. A stopped successor never gets ready, so no task may keep waiting for it: an update is
    /// taken back, and any other task that is meant goes.
    pub(super) fn end_hand_overs(&mut self, is_meant: impl Fn(&Task) -> bool) {
        let state = self.state;
        if legacy::takes_no_update_back(state) {
            return;
        }

        let stack = self.stack.name.clone();
        self.take_back(pairs(state, &stack, |old| {
            let next = awaited_successor(state, old).filter(|next| is_meant(old) || is_meant(next))?;
            Some((next, format!("it was stopped before {} was ready", next.container_name)))
        }));

        for old in state.stack_tasks(&stack) {
            let is_leaving = old.is_retiring() && self.task(&old.id).is_some_and(Task::is_retiring);
            // A task on a down node would start again with its node.
            let is_out_of_reach = state.is_on_down_node(old) && legacy::stop_skips_down_nodes(state);
            if !is_leaving || is_out_of_reach || !is_meant(old) {
                continue;
            }

            self.task_mut(&old.id).end_hand_over();
            if let Some(next) = state.slot_replica(old).filter(|next| next.spares_former()) {
                self.task_mut(&next.id).spare_replaced(false);
            }
        }
    }

    fn take_back(&mut self, pairs: Pairs) {
        for (next, (old, why)) in pairs {
            self.retire(&next);
            let task = self.task_mut(&old);
            task.stay(task.assigned().unwrap_or(DesiredTask::Running));
            let service = task.service.clone();

            // An active update would replace the task again.
            if let Some(update) = self.stack.services.get_mut(&service).and_then(|service| service.rollout.as_mut())
                && update.state.is_active()
            {
                update.pause(self.moment.now_ms, &why);
            }
        }
    }

    /// Warns of the services whose tasks the plan starts in a former version.
    pub(super) fn warn_of_former_versions(&mut self) {
        if legacy::takes_no_update_back(self.state) {
            return;
        }

        let mut outdated = Vec::new();
        for task in self.task_operations.keys().filter_map(|id| self.task(id)) {
            let Some(service) = self.stack.services.get(&task.service) else { continue };
            // A rollback keeps the containers that have its version.
            let has_other_version = task.revision != service.revision || task.image_id != service.image_id;
            if task.is_replica() && !service.is_rolling() && task.generation < service.generation && has_other_version {
                outdated.push(task.service.clone());
            }
        }

        for name in outdated {
            self.warn_once(notice::former_version_runs(&name));
        }
    }
}
