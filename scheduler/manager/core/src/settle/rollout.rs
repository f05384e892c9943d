//! Rolling updates: a limited number of slots at a time, monitored, and with a guaranteed end.
//!
//! Each step derives what is due from the state. The record in the state is the only memory, and all times are log times, so any leader can
//! continue. A step judges the new tasks (`progress`), runs shared `pre_start` steps, and creates the tasks of the next slots (`slots`).
//! When the old task of a slot stops is the gate's decision.

mod progress;
mod slots;

use std::collections::BTreeMap;

use orch_notice::Notice;
use orch_spec::id::TaskId;
use orch_spec::model::FailureAction;
use orch_spec::task::DesiredTask;

use self::slots::outdated_slots;
use super::{legacy, pre_update};
use crate::admission::admit::{Admitted, admit, admit_continuation};
use crate::admission::bound::Bound;
use crate::admission::origin::Origin;
use crate::answer::Changes;
use crate::error::Refusal;
use crate::moment::Moment;
use crate::plan::{self, RollbackScope};
use crate::state::{
    DOUBTFUL_MONITOR_MS, Departure, PreviousVersion, Rollout, RolloutState, ServiceRef, SlotReplacement, State, Task,
    Timer,
};

/// One step of the update of a service.
struct Step<'s> {
    state: &'s mut State,
    moment: Moment,
    stack: &'s str,
    service: &'s str,
    changes: &'s mut Changes,
    /// A copy of the record, which the step stores at its end.
    rollout: Rollout,
    /// The step has changed something that the gate must see.
    has_acted: bool,
    /// When an unavailable replica stops holding the update back.
    check_at: Option<u64>,
}

/// Advances the update of one service. Returns whether its tasks must be evaluated again.
pub(crate) fn step(state: &mut State, moment: Moment, stack: &str, service: &str, changes: &mut Changes) -> bool {
    let record = state.stacks.get(stack).and_then(|stack| stack.services.get(service));
    let Some(before) = record.and_then(|record| record.rollout.clone()) else { return false };
    if !before.state.is_active() {
        return false;
    }

    let rollout = before.clone();
    let mut step = Step { state, moment, stack, service, changes, rollout, has_acted: false, check_at: None };
    step.check_new_tasks();
    let awaits_shared_step = step.run_shared_steps();
    if step.rollout.state.is_active() && !awaits_shared_step {
        step.replace_next_slots();
        step.finish_if_done();
    }

    step.set_timer();
    step.store(&before)
}

impl Step<'_> {
    fn check_new_tasks(&mut self) {
        progress::check_replacements(self.state, &mut self.rollout);
        progress::check_monitored(self.state, &mut self.rollout);
        if let Some((why, container)) = progress::too_many_failures(self.state, &self.rollout) {
            self.rollout.failed_container =
                if legacy::update_names_no_container(self.state) { None } else { container };
            self.apply_failure_action(&why);
        }
    }

    /// Returns whether the update waits for a shared `pre_start` step.
    fn run_shared_steps(&mut self) -> bool {
        match pre_update::advance(self.state, self.moment, self.stack, self.service, &mut self.rollout, self.changes) {
            pre_update::Progress::Running { started } => {
                self.has_acted |= started;
                return true;
            }
            // `continue` means other replicas, and none has been replaced.
            pre_update::Progress::Failed(why) if self.rollout.rules.failure_action == FailureAction::Continue => {
                self.rollout.pause(self.moment.now_ms, &why);
            }
            pre_update::Progress::Failed(why) => self.apply_failure_action(&why),
            pre_update::Progress::Done => {}
        }
        false
    }

    fn apply_failure_action(&mut self, why: &str) {
        match (self.rollout.rules.failure_action, self.rollout.previous.clone()) {
            (FailureAction::Continue, _) => {}
            (FailureAction::Rollback, Some(target)) if self.rollout.state == RolloutState::Updating => {
                self.roll_back(&target, why);
            }
            (FailureAction::Rollback | FailureAction::Pause, _) => self.rollout.pause(self.moment.now_ms, why),
        }
    }

    fn roll_back(&mut self, target: &PreviousVersion, why: &str) {
        let Self { moment, stack, service, .. } = *self;
        let planned = plan::plan_rollback(self.state, stack, service, target, moment);
        let verdicts = &mut self.changes.verdicts;
        let Ok((admitted, answer)) = admit(self.state, Origin::AutomaticRollback, None, verdicts, planned) else {
            return self.rollout.pause(moment.now_ms, why);
        };
        self.report_warnings(answer.warnings);

        self.rollout = Rollout {
            message: format!("rolling back because {why}"),
            initiator: std::mem::take(&mut self.rollout.initiator),
            failed_container: self.rollout.failed_container.take(),
            ..start_rollback(self.state, moment, ServiceRef { stack, name: service }, target, admitted, self.changes)
        };
        self.has_acted = true;
    }

    /// No command prints the warnings of an automatic rollback, so they become events.
    fn report_warnings(&mut self, warnings: Vec<Notice>) {
        if legacy::rollback_drops_warnings(self.state) {
            return;
        }

        let Self { moment, stack, service, .. } = *self;
        let id = format!("{stack}_{service}");
        for text in warnings {
            self.state.event(moment, "service", "warning", &id, service, stack, &[("message", text.into())]);
        }
    }

    fn replace_next_slots(&mut self) {
        if self.replaces_all_at_once() {
            return self.replace_job();
        }

        let selection = slots::select(self.state, self.stack, self.service, &self.rollout);
        self.check_at = selection.check_at;
        if self.rollout.state == RolloutState::Updating {
            self.rollout.message = match selection.held_by {
                Some(other) => format!("waiting for other replicas to become healthy: {other}"),
                None => String::new(),
            };
        }
        self.start_slots(&selection.slots);
    }

    fn replaces_all_at_once(&self) -> bool {
        if legacy::job_rolls_back_by_slots(self.state) {
            return false;
        }

        let record = self.state.stacks.get(self.stack).and_then(|stack| stack.services.get(self.service));
        record.is_some_and(|record| self.state.revision(record.revision).spec.deploy.mode.is_job())
    }

    /// Replaces all tasks of a job at once. With `max_concurrent` the new tasks wait for the old ones, so these must not wait for them.
    fn replace_job(&mut self) {
        self.start_slots(&outdated_slots(self.state, self.stack, self.service));
        if !self.rollout.state.is_active() {
            return;
        }

        self.rollout.replacements.clear();
        self.rollout.done = self.rollout.total;

        let now = self.state.time;
        let tasks = self.state.service_tasks(self.stack, self.service);
        let waiting = tasks.filter(|task| task.hand_over().is_some() && !task.is_overdue(now));
        for id in waiting.map(|task| task.id.clone()).collect::<Vec<TaskId>>() {
            if let Some(task) = self.state.tasks.get_mut(&id) {
                task.expire_hand_over(now);
            }
            self.state.mark_unsettled(&id);
            self.has_acted = true;
        }
    }

    /// Creates the new tasks of these slots. A refusal pauses the update.
    fn start_slots(&mut self, slots: &[u32]) {
        if slots.is_empty() {
            return;
        }

        match plan::plan_slots(self.state, self.stack, self.service, slots, self.rollout.rules.order, self.moment) {
            Ok((planned, tasks)) => {
                self.state.copy_records(self.moment, admit_continuation(planned), None, self.changes);
                let deadline = self.state.time.saturating_add(self.rollout.rules.deadline);
                for (slot, task) in tasks {
                    self.rollout.replacements.insert(slot, SlotReplacement { task, deadline });
                }
                self.has_acted = true;
            }
            Err(refusal) => {
                let is_going_back = self.rollout.state == RolloutState::RollingBack;
                self.rollout.state = if is_going_back { RolloutState::RollbackPaused } else { RolloutState::Paused };
                self.rollout.message = refusal.to_string();
                self.rollout.finished_at = Some(self.moment.now_ms);
            }
        }
    }

    fn finish_if_done(&mut self) {
        let rollout = &mut self.rollout;
        let is_busy = !rollout.replacements.is_empty() || !rollout.monitored.is_empty();
        if !rollout.state.is_active() || is_busy || !outdated_slots(self.state, self.stack, self.service).is_empty() {
            return;
        }

        rollout.finished_at = Some(self.moment.now_ms);
        rollout.pauses.clear();
        if rollout.state == RolloutState::RollingBack {
            rollout.state = RolloutState::RolledBack;
            return;
        }
        rollout.state = RolloutState::Completed;
        rollout.message = match rollout.failed.len() {
            0 => String::new(),
            failed => format!("{failed} of {} tasks failed", rollout.total),
        };
    }

    /// Asks for the next step at the first deadline, or at the first end of a pause or of a monitoring.
    fn set_timer(&mut self) {
        let rollout = &self.rollout;
        if !rollout.state.is_active() {
            return;
        }

        let deadlines = rollout.replacements.values().map(|replacement| replacement.deadline);
        let pauses = rollout.pauses.iter().copied();
        let monitorings = rollout.monitored.values().map(|until| self.end_of_monitoring(*until));
        let Some(at) = deadlines.chain(pauses).chain(monitorings).chain(self.check_at).min() else { return };

        let timer = Timer::Rollout { stack: self.stack.to_owned(), service: self.service.to_owned() };
        self.state.set_timer(at, timer);
    }

    /// A task is monitored beyond its time only while the answers of its release are doubtful.
    fn end_of_monitoring(&self, until: u64) -> u64 {
        let is_extended = until <= self.state.time && self.state.has_doubtful_answers(self.stack);
        if is_extended { until.saturating_add(DOUBTFUL_MONITOR_MS) } else { until }
    }

    /// Stores the record if it has changed. Returns whether the tasks must be evaluated again.
    fn store(self, before: &Rollout) -> bool {
        let Self { state, moment, stack, service, changes, rollout, mut has_acted, check_at: _ } = self;
        if rollout == *before {
            return has_acted;
        }

        if legacy::update_ends_with_its_record(state) {
            enter(state, moment, stack, service, rollout, changes);
            return has_acted;
        }

        // The gate asks which failures an update tolerates.
        let has_other_failures = rollout.failed != before.failed || rollout.state != before.state;
        has_acted |= has_other_failures && !rollout.failed.is_empty();

        let has_turned_back = before.previous.is_some() && rollout.previous.is_none();
        let has_paused = matches!(rollout.state, RolloutState::Paused | RolloutState::RollbackPaused);
        enter(state, moment, stack, service, rollout, changes);

        if has_paused && let Some(planned) = plan::plan_after_pause(state, stack, service, moment) {
            state.copy_records(moment, admit_continuation(planned), None, changes);
            has_acted = true;
        }
        if has_turned_back {
            state.drop_revisions();
        }
        has_acted
    }
}

/// Stores the record, and reports a new state as an event.
fn enter(state: &mut State, moment: Moment, stack: &str, name: &str, rollout: Rollout, changes: &mut Changes) {
    let index = state.index;
    let Some(record) = state.stacks.get_mut(stack) else { return };
    let Some(service) = record.services.get_mut(name) else { return };
    let is_new_state = service.rollout.as_ref().is_none_or(|stored| stored.state != rollout.state);
    let attributes = [("state", rollout.state.as_str().to_owned()), ("message", rollout.message.clone())];
    let revision = service.revision;
    service.rollout = Some(rollout);
    record.changed = index;
    changes.stacks.insert(stack.to_owned());
    if is_new_state {
        state.service_event(moment, "update", ServiceRef { stack, name }, revision, &attributes);
    }
}

/// Gives a service its previous specification, and returns the rolling update to it. Its tasks that still run are kept.
fn start_rollback(
    state: &mut State,
    moment: Moment,
    service: ServiceRef<'_>,
    target: &PreviousVersion,
    admitted: Admitted,
    changes: &mut Changes,
) -> Rollout {
    let ServiceRef { stack, name } = service;
    if !state.revision(target.revision).routes.is_empty() {
        state.mesh_changed = state.index;
    }
    state.copy_records(moment, admitted, None, changes);
    state.rebuild_needs(stack);

    let service = &state.stacks[stack].services[name];
    let generation = service.generation;
    let revision = state.revision(service.revision).clone();
    let rules = plan::rollback_rules(state, ServiceRef { stack, name }, &revision.spec);
    // The present policy may need other containers than they are.
    if revision.hash == state.revision(target.revision).hash {
        keep_tasks_of_target(state, stack, name, target, generation);
    }

    let total = u32::try_from(outdated_slots(state, stack, name).len()).unwrap_or(u32::MAX);
    Rollout {
        state: RolloutState::RollingBack,
        begun: state.index,
        started_at: moment.now_ms,
        rules,
        total,
        ..Rollout::default()
    }
}

/// Keeps tasks of the previous specification: those not replaced yet, and those whose replacement failed.
fn keep_tasks_of_target(state: &mut State, stack: &str, name: &str, target: &PreviousVersion, generation: u64) {
    let revision = state.stacks[stack].services[name].revision;

    let unreplaced = tasks_of_version(state, stack, name, target).filter(|task| task.is_replica());
    for id in unreplaced.map(|task| task.id.clone()).collect::<Vec<TaskId>>() {
        if let Some(task) = state.tasks.get_mut(&id) {
            task.generation = generation;
            task.revision = revision;
            task.changed = state.index;
        }
    }

    for (slot, id) in best_waiting_tasks(tasks_of_version(state, stack, name, target)) {
        let failed = state.slot_tasks(stack, name, slot).filter(|task| task.is_replica());
        for failed in failed.map(|task| task.id.clone()).collect::<Vec<TaskId>>() {
            state.change_task(&failed, Task::retire);
        }

        state.change_task(&id, |task| {
            task.stay(DesiredTask::Running);
            task.generation = generation;
            task.revision = revision;
        });
    }
}

fn tasks_of_version<'s>(
    state: &'s State,
    stack: &'s str,
    name: &'s str,
    version: &'s PreviousVersion,
) -> impl Iterator<Item = &'s Task> {
    state
        .service_tasks(stack, name)
        .filter(|task| task.revision == version.revision && task.image_id == version.image_id)
}

/// By slot, the best of the tasks that still run and wait for their replacement. It then replaces the others.
fn best_waiting_tasks<'s>(tasks: impl Iterator<Item = &'s Task>) -> BTreeMap<u32, TaskId> {
    let worth = |task: &Task| (task.departure() != Departure::Lost, task.is_ready(), task.sequence);
    let mut best: BTreeMap<u32, &Task> = BTreeMap::new();
    for task in tasks {
        if task.is_retiring() && task.hand_over().is_some() && task.draining().is_none() && task.has_process() {
            let present = best.entry(task.slot).or_insert(task);
            if worth(present) < worth(task) {
                *present = task;
            }
        }
    }
    best.into_iter().map(|(slot, task)| (slot, task.id.clone())).collect()
}

/// Starts a rollback requested by a user.
pub(crate) fn request_rollback(
    state: &mut State,
    moment: Moment,
    ServiceRef { stack, name }: ServiceRef<'_>,
    bound: Option<&Bound>,
    changes: &mut Changes,
) -> Result<Vec<Notice>, Refusal> {
    let target = state.service_rollback_target(stack, name)?.clone();
    let planned = plan::plan_way_back(state, RollbackScope::Service { stack, name, version: &target }, moment)?;
    let bound = if legacy::rollback_is_judged_by_command(state) { None } else { bound };
    let (admitted, answer) = admit(state, Origin::Rollback, bound, &mut changes.verdicts, planned)?;

    let rollout = start_rollback(state, moment, ServiceRef { stack, name }, &target, admitted, changes);
    enter(state, moment, stack, name, Rollout { message: "requested".to_owned(), asked: true, ..rollout }, changes);
    if legacy::rollback_keeps_revisions(state) {
        return Ok(answer.warnings);
    }

    state.drop_revisions();
    Ok(answer.warnings)
}
