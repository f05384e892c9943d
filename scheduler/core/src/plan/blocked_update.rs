//! Takes back the failed replacement of a task that still serves, when a command or a relocation concerns their slot. The task then is an
//! ordinary replica of the former version, which can be stopped, started and moved.

use std::collections::BTreeMap;

use orch_spec::id::TaskId;
use orch_spec::task::{DesiredTask, TaskState};

use super::draft::Draft;
use super::{Moment, Planned};
use crate::state::{HandOver, RolloutState, State, Task};
use crate::task::gate;

/// The task that an update has created in the place of one that still has its process.
fn replacement<'s>(state: &'s State, task: &Task) -> Option<&'s Task> {
    let is_paused = task.is_retiring() && task.has_process() && task.assigned == Some(DesiredTask::Paused);
    let is_updated = task.hand_over.is_some() && !task.lost && task.hand_over_by.is_none();
    let next = (is_updated && (task.still_serves() || is_paused)).then(|| state.slot_replica(task))?;
    next.filter(|next| task.generation < next.generation)
}

/// The same in the place of a serving task.
fn successor<'s>(state: &'s State, task: &Task) -> Option<&'s Task> {
    replacement(state, task).filter(|_| task.still_serves())
}

/// The replacement of an update that a task waits for: it has started beside the task and is not ready, or cannot be created.
fn awaited_successor<'s>(state: &'s State, task: &Task) -> Option<&'s Task> {
    match task.hand_over? {
        HandOver::Ready => successor(state, task).filter(|next| !next.is_ready()),
        HandOver::Prepared => replacement(state, task).filter(|next| next.status.state == TaskState::Failed),
    }
}

/// The replacement that a task waits for in vain, and the reason.
fn failed_successor<'s>(state: &'s State, task: &Task) -> Option<(&'s Task, String)> {
    let own_failure = || {
        let next = awaited_successor(state, task)?;
        if task.hand_over == Some(HandOver::Prepared) {
            return Some((next, format!("{} could not be created", next.container_name)));
        }
        // With `start-first` it may still get ready, unless its update is paused.
        let update = state.stacks.get(&task.stack)?.services.get(&task.service)?.rollout.as_ref()?;
        (update.state == RolloutState::Paused).then(|| (next, update.message.clone()))
    };
    (task.is_retiring() && state.has_releases()).then(|| gate::blocked_successor(state, task).or_else(own_failure))?
}

/// By the ID of a replacement: the task that serves in its place, and why.
type Pairs = BTreeMap<TaskId, (TaskId, String)>;

fn pairs<'s>(state: &'s State, stack: &'s str, find: impl Fn(&Task) -> Option<(&'s Task, String)>) -> Pairs {
    let pair = |former: &Task| find(former).map(|(next, why)| (next.id.clone(), (former.id.clone(), why)));
    state.stack_tasks(stack).filter_map(pair).collect()
}

/// Takes back the failed replacements of the serving tasks that must leave their nodes, and those that would wait for a move which
/// waits for the serving task.
pub(crate) fn plan_before_relocation(state: &State, stack: &str, moment: Moment) -> Option<Planned> {
    let leaves = |former: &Task| {
        state.is_on_down_node(former) || state.is_on_drained_node(former) || state.must_follow_volume(former)
    };
    let behind_move = |former: &Task| {
        let next = successor(state, former).filter(|next| !next.released)?;
        Some((next, format!("a move of volume {} has interrupted it", state.volume_to_copy(former)?.name)))
    };
    let failed = pairs(state, stack, |former| {
        failed_successor(state, former).filter(|_| leaves(former)).or_else(|| behind_move(former))
    });
    plan_unattended(state, stack, failed, moment)
}

/// Takes back the replacements of a paused update that have not started, and lack nothing. They would stop healthy replicas.
pub(crate) fn plan_after_pause(state: &State, stack: &str, service: &str, moment: Moment) -> Option<Planned> {
    let failed = &state.stacks.get(stack)?.services.get(service)?.rollout.as_ref()?.failed;
    let unstarted = pairs(state, stack, |former| {
        let next =
            successor(state, former).filter(|it| it.service == service && !it.released && !it.is_kept_stopped())?;
        let is_held = failed.contains(&next.id)
            || !next.ungated && gate::lacks_dependency(state, next, &mut gate::Cache::default());
        (!is_held).then(|| (next, String::new()))
    });
    plan_unattended(state, stack, unstarted, moment)
}

fn plan_unattended(state: &State, stack: &str, pairs: Pairs, moment: Moment) -> Option<Planned> {
    let mut draft = (!pairs.is_empty()).then(|| Draft::new(state, stack, moment))?;
    draft.take_back(pairs);
    Some(draft.finish_unattended())
}

impl Draft<'_> {
    /// `is_meant` gets a replacement, and the task that serves in its place. A migration that hangs counts as failed for a user who acts.
    pub(super) fn take_back_failed_updates(&mut self, is_meant: impl Fn(&Task, &Task) -> bool) {
        let (state, stack) = (self.state, self.stack.name.clone());
        self.take_back(pairs(state, &stack, |former| {
            let found = failed_successor(state, former).or_else(|| gate::migrating_successor(state, former));
            found.filter(|(next, _)| is_meant(next, former))
        }));
    }

    /// The `held` tasks do not start, so those that they were to replace go on serving.
    pub(super) fn take_back_held_updates(&mut self, held: &[TaskId]) {
        let (state, stack) = (self.state, self.stack.name.clone());
        self.take_back(pairs(state, &stack, |former| {
            let waiting = || Some((gate::updating_successor(state, former)?, "a dependency was removed".to_owned()));
            failed_successor(state, former).or_else(waiting).filter(|(next, _)| held.contains(&next.id))
        }));
    }

    /// Before a stop of the `is_meant` tasks. A stopped replacement never gets ready, so no task may keep waiting for it: an update is
    /// taken back, and any other task that is meant goes.
    pub(super) fn end_hand_overs(&mut self, is_meant: impl Fn(&Task) -> bool) {
        let (state, stack) = (self.state, self.stack.name.clone());
        if !state.has_releases() {
            return;
        }
        self.take_back(pairs(state, &stack, |former| {
            let next = awaited_successor(state, former)?;
            (is_meant(former) || is_meant(next))
                .then(|| (next, format!("it was stopped before {} was ready", next.container_name)))
        }));
        for former in
            state.stack_tasks(&stack).filter(|it| it.is_retiring() && !state.is_on_down_node(it) && is_meant(it))
        {
            if self.task(&former.id).is_some_and(Task::is_retiring) {
                self.task_mut(&former.id).hand_over = None;
                let next = state.slot_replica(former).filter(|it| it.spares_former);
                next.into_iter().for_each(|next| self.task_mut(&next.id).spares_former = false);
            }
        }
    }

    fn take_back(&mut self, pairs: Pairs) {
        for (next, (former, why)) in pairs {
            self.retire(&next);
            let task = self.task_mut(&former);
            (task.desired, task.hand_over) = (task.assigned.unwrap_or(DesiredTask::Running), None);
            let service = task.service.clone();
            // An active update would replace the task again.
            let update = self.stack.services.get_mut(&service).and_then(|it| it.rollout.as_mut());
            update.filter(|it| it.state.is_active()).into_iter().for_each(|it| it.pause(self.moment.now_ms, &why));
        }
    }

    /// Warns of the services whose tasks the plan starts in a former version.
    pub(super) fn warn_of_former_versions(&mut self) {
        let is_former = |task: &&Task| {
            let service = self.stack.services.get(&task.service).filter(|it| !it.is_rolling());
            task.is_replica() && service.is_some_and(|it| task.generation < it.generation)
        };
        let started = self.task_operations.keys().filter_map(|id| self.task(id)).filter(is_former);
        for name in Vec::from_iter(started.filter(|_| self.state.has_releases()).map(|task| task.service.clone())) {
            self.warn_once(format!(
                "service {name} runs its former version, because its update has failed; `orch up` tries that again"
            ));
        }
    }
}
