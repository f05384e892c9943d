//! Compares the tasks of a request with its goal.

use std::collections::BTreeSet;

use orch_spec::id::TaskId;
use orch_spec::model::DependencyCondition;
use orch_spec::request::{Fault, Goal, RequestResult};
use orch_spec::task::{DesiredTask, Health, TaskState};

use super::{Subject, legacy};
use crate::state::{NodeState, PROGRESS_DEADLINE_MS, Phase, Rollout, RolloutState, Start, State, Task, Volume, Wait};
use crate::task::prospect::{Awaited, Cause, Prospect};

/// How long a container without a health check must be running to count as ready. Most programs that cannot work exit within this time.
const READY_UPTIME_MS: u64 = 300;
/// The same for a container that was restarted by its policy: many fail a second after each start.
const READY_UPTIME_AFTER_RESTART_MS: u64 = 3_000;
/// Restarts from which on a container is in a crash loop: three seconds of a container that exits at once. With fewer, it may still be
/// waiting for another service, as many programs do by exiting and being restarted.
const CRASH_LOOP_RESTARTS: u32 = 5;
/// Docker's measure of a run that has succeeded, after which restarts are quick again.
const GOOD_RUN_MS: u64 = 10_000;
/// How long the other containers may need before they answer one that keeps crashing, as a database without a health check does.
const OTHERS_START_MS: u64 = 30_000;
/// Faults in one result. Results are part of the state, and the first faults tell the reason.
const MAX_FAULTS: usize = 100;

/// How far a request is.
pub(super) enum Verdict {
    /// Something is missing, such as this task.
    Waiting {
        awaited: Option<TaskId>,
        /// Time alone can make a task overdue.
        has_limit: bool,
    },
    /// Only uptime is missing, or the time in which the answers of a release are compared.
    Steadying {
        ms: u64,
    },
    /// The request's exit code is known, and containers are still starting.
    Decided(i32),
    Ended(RequestResult),
}

/// How far one task is.
enum Judgement {
    Good,
    Steadying {
        ms: u64,
    },
    Waiting,
    /// A failure once all other tasks are done. One that keeps crashing may need those.
    BadAtLast(Fault),
    Bad(Fault),
}

pub(super) fn judge(subject: Subject<'_>, now_ms: u64) -> Verdict {
    let (updating, mut faults) = judge_updates(subject);
    let stack = &subject.open.targets.stack;
    let trial = subject.open.targets.trial.filter(|_| *subject.goal == Goal::Ready);
    faults.extend(trial.and_then(|release| subject.state.answers_fault(stack, release)));
    if !faults.is_empty() {
        return result(faults);
    }

    let mut awaited = Vec::new();
    let mut uptime_ms = 0;
    let mut last_faults = Vec::new();
    // In an update only a task that is stuck counts, and that is not settled.
    for task in subject.tasks_but_settled(|name| updating.contains(name)) {
        let judgement = if updating.contains(task.service.as_str()) {
            judge_in_update(subject, task)
        } else {
            judge_task(subject, task, now_ms)
        };
        match judgement {
            Judgement::Good => {}
            Judgement::Steadying { ms } => uptime_ms = uptime_ms.max(ms),
            Judgement::Waiting if let Some(fault) = overdue(subject, task, now_ms) => faults.push(fault),
            Judgement::Waiting => awaited.push(task),
            Judgement::BadAtLast(fault) => last_faults.push(fault),
            Judgement::Bad(fault) => faults.push(fault),
        }
    }
    if faults.is_empty() && updating.is_empty() {
        faults = crashing_dependencies(subject, &awaited);
    }
    if !faults.is_empty() {
        return result(faults);
    }

    if !awaited.is_empty() || !updating.is_empty() || is_removing(subject) {
        let has_limit = awaited.iter().any(|task| limit_begins_at(subject, task).is_some());
        return Verdict::Waiting { awaited: awaited.last().map(|task| task.id.clone()), has_limit };
    }
    if uptime_ms > 0 {
        return Verdict::Steadying { ms: uptime_ms };
    }

    if *subject.goal == Goal::Ready {
        last_faults.extend(late_jobs(subject));
        last_faults.extend(lost_services(subject));
    }
    last_faults.extend(kept_volumes(subject));

    let steady_ms = subject.open.steady_since.map_or(0, |since| now_ms.saturating_sub(since));
    let trial_ms = trial.map_or(0, |release| subject.state.trial_ms(stack, release)).saturating_sub(steady_ms);
    if trial_ms > 0 && last_faults.is_empty() {
        return Verdict::Steadying { ms: trial_ms };
    }
    result(last_faults)
}

/// When the time of a task began to run, milliseconds since the epoch; `None` = it has no limit now. Migrations take as long as they need,
/// and the time of the containers behind them begins with their start.
fn limit_begins_at(subject: Subject<'_>, task: &Task) -> Option<u64> {
    let state = subject.state;
    if !subject.open.targets.has_ready_limit || *subject.goal != Goal::Ready || task.missed_since().is_none() {
        return None;
    }
    if state.is_awaited(task) || state.revision(task.revision).spec.deploy.mode.is_job() {
        return None;
    }

    let check = state.revision(task.revision).spec.healthcheck.as_ref();
    let start_period = check.and_then(|check| check.start_period).unwrap_or_default();
    match state.prospect(task) {
        // The file says that the start may take so long.
        Prospect::Runs => Some(task.status.started_at?.saturating_add(u64::try_from(start_period.as_millis()).ok()?)),
        Prospect::Waits(Awaited::Node) => Some(task.created_at),
        _ => None,
    }
}

/// The fault of a task that has had as much time as an update gives it.
fn overdue(subject: Subject<'_>, task: &Task, now_ms: u64) -> Option<Fault> {
    let since = limit_begins_at(subject, task)?;
    // A node with a slow clock must not fail the release.
    let has_waited = task.missed_since()?.saturating_add(PROGRESS_DEADLINE_MS) <= subject.state.time;
    if !has_waited || now_ms < since.saturating_add(PROGRESS_DEADLINE_MS) {
        return None;
    }

    let minutes = PROGRESS_DEADLINE_MS / 60_000;
    let text = format!("container {} was not ready within {minutes} minutes", task.container_name);
    Some(Fault { is_overdue: true, ..fault(task, text) })
}

fn result(mut faults: Vec<Fault>) -> Verdict {
    faults.truncate(MAX_FAULTS);
    Verdict::Ended(if faults.is_empty() { RequestResult::REACHED } else { RequestResult::Failed(faults) })
}

fn judge_task(subject: Subject<'_>, task: &Task, now_ms: u64) -> Judgement {
    let state = subject.state;
    let prospect = state.prospect(task);
    match subject.goal {
        // The replacement of a task is judged in its place.
        Goal::Created | Goal::Started | Goal::Ready if task.is_retiring() && !task.remove_ended => {
            good_if(task.waits_for_successor())
        }
        Goal::Created => judge_creation(state, task, prospect),
        Goal::Started | Goal::Ready if task.is_kept_stopped() => Judgement::Good,
        Goal::Started | Goal::Ready if let Some(fault) = blocking_fault(subject, task, prospect) => {
            Judgement::Bad(fault)
        }
        Goal::Started | Goal::Ready if is_restart_out_of_reach(state, task) => out_of_reach(state, task),
        Goal::Started if let Some(is_required) = awaited_by_started(subject, task) => {
            judge_migration(subject, task, prospect, is_required)
        }
        Goal::Started => judge_start(task, prospect),
        Goal::Ready if state.revision(task.revision).spec.deploy.mode.is_job() => judge_job(task, prospect),
        Goal::Ready => judge_readiness(subject, task, prospect, now_ms),
        Goal::Stopped | Goal::Paused | Goal::Unpaused if state.is_on_down_node(task) && !prospect.has_ended() => {
            out_of_reach(state, task)
        }
        Goal::Paused => good_if(task.status.state == TaskState::Paused || prospect.has_ended()),
        Goal::Unpaused => good_if(task.status.state != TaskState::Paused),
        Goal::Stopped | Goal::Exited(_) => good_if(prospect.has_ended()),
        // A task that has a replacement belongs to a later update.
        Goal::Removed => good_if(!task.is_retiring() || task.waits_for_successor()),
    }
}

fn is_restart_out_of_reach(state: &State, task: &Task) -> bool {
    if legacy::restart_waits_for_a_down_node(state) {
        return false;
    }

    task.awaits_restart() && state.is_on_down_node(task)
}

fn out_of_reach(state: &State, task: &Task) -> Judgement {
    let name = &task.container_name;
    let node = task.node.as_ref().map_or("", |node| state.hostname(node));
    Judgement::BadAtLast(fault(
        task,
        format!("container {name} is on {node}, which is down; the node does this when it returns"),
    ))
}

fn good_if(is_good: bool) -> Judgement {
    if is_good { Judgement::Good } else { Judgement::Waiting }
}

/// The services whose updates are in progress, and the updates that have failed.
fn judge_updates<'s>(subject: Subject<'s>) -> (BTreeSet<&'s str>, Vec<Fault>) {
    let mut updating = BTreeSet::new();
    let mut faults = Vec::new();
    if !matches!(subject.goal, Goal::Created | Goal::Started | Goal::Ready) {
        return (updating, faults);
    }

    let targets = &subject.open.targets;
    for name in &targets.services {
        let Some(rollout) = subject.service(name).and_then(|service| service.rollout.as_ref()) else { continue };
        let is_older = rollout.begun < targets.since.unwrap_or(subject.id);
        if is_older && !subject.open.updates.contains(name) {
            continue;
        }

        let why = if rollout.message.is_empty() { String::new() } else { format!(": {}", rollout.message) };
        // The rollback is the work that the request waits for, or a request for the previous version has found it in progress.
        let is_wanted = targets.since == Some(rollout.begun) || targets.sets_versions && is_older;
        let text = match rollout.state {
            RolloutState::Paused => format!("the update of service {name} is paused{why}"),
            RolloutState::RollbackPaused => format!("the rollback of service {name} is paused{why}"),
            RolloutState::RolledBack if !rollout.asked && !is_wanted => {
                format!("the update of service {name} was rolled back{why}")
            }
            RolloutState::Completed | RolloutState::RolledBack => continue,
            RolloutState::Updating | RolloutState::RollingBack => {
                updating.insert(name.as_str());
                faults.extend(holding_faults(subject, name, rollout));
                continue;
            }
        };
        faults.push(Fault::of_service(name, text));
    }
    (updating, faults)
}

/// The faults of the replicas that hold an update up without failing it: paused ones, and failed ones that it has not created itself.
fn holding_faults(subject: Subject<'_>, name: &str, rollout: &Rollout) -> Vec<Fault> {
    let state = subject.state;
    let mut new_tasks = rollout.replacements.values().filter_map(|replacement| state.tasks.get(&replacement.task));
    let paused_tasks = new_tasks.clone().filter(|task| task.desired() == DesiredTask::Paused && !task.is_ready());
    let mut faults: Vec<Fault> = paused_tasks.map(paused).collect();

    let only_waits_for_replicas = rollout.monitored.is_empty()
        && rollout.pauses.is_empty()
        && new_tasks.all(|task| state.waits_for_replicas(task));
    if !only_waits_for_replicas {
        return faults;
    }

    let generation = subject.service(name).map_or(0, |service| service.generation);
    for task in subject.service_tasks(name) {
        let is_wanted = task.is_replica() && task.desired() == DesiredTask::Running;
        let is_tolerated = task.generation < generation || rollout.failed.contains(&task.id);
        if is_wanted && !is_tolerated {
            faults.extend(lasting_fault(subject, task, state.prospect(task)));
        }
    }
    faults
}

/// An update handles the failures of its tasks. But it waits for a failed dependency until its deadline, and only an update of that
/// dependency would end this sooner.
fn judge_in_update(subject: Subject<'_>, task: &Task) -> Judgement {
    match start_fault(task, subject.state.prospect(task)) {
        Some(fault) if is_stuck(subject, task) && !needs_advancing_update(subject, task) => Judgement::Bad(fault),
        Some(_) | None => Judgement::Good,
    }
}

/// Whether a new task of an update neither gets ready nor fails by itself.
fn is_stuck(subject: Subject<'_>, task: &Task) -> bool {
    let is_new = task.is_replica()
        && subject.service(&task.service).is_some_and(|service| service.generation <= task.generation);
    let prospect = subject.state.prospect(task);
    let is_blocked = matches!(prospect, Prospect::Never(Cause::Blocked | Cause::BlockedRestart | Cause::ClosedNode));
    is_new && (is_blocked || task.desired() == DesiredTask::Paused && !task.is_ready())
}

/// Whether a task depends, also by way of others, on a service whose update is not stuck.
fn needs_advancing_update(subject: Subject<'_>, task: &Task) -> bool {
    let mut unseen = vec![task.revision];
    let mut seen = BTreeSet::new();
    while let Some(revision) = unseen.pop() {
        for name in subject.state.revision(revision).spec.depends_on.keys().filter(|name| seen.insert(*name)) {
            let Some(service) = subject.service(name) else { continue };
            if service.is_rolling() && !subject.service_tasks(name).any(|task| is_stuck(subject, task)) {
                return true;
            }
            unseen.push(service.revision);
        }
    }
    false
}

/// `create` wants a container, whatever became of an earlier start.
fn judge_creation(state: &State, task: &Task, prospect: Prospect) -> Judgement {
    if !task.status.container.is_empty() {
        return Judgement::Good;
    }

    let prospect = if state.needs_closed_node(task) {
        Prospect::Never(Cause::ClosedNode)
    } else if task.waits().iter().any(Wait::is_turn) {
        Prospect::Waits(Awaited::Turn)
    } else if task.phase() == Phase::Start(Start::Pending) && task.is_blocked() {
        Prospect::Never(Cause::Blocked)
    } else {
        prospect
    };

    match prospect {
        Prospect::Finished(_) | Prospect::Waits(Awaited::Turn) => Judgement::Good,
        Prospect::Never(Cause::Unwanted) if task.desired() == DesiredTask::Stopped => {
            Judgement::Bad(fault(task, format!("container {} was stopped before it was created", task.container_name)))
        }
        Prospect::Runs | Prospect::MayRun | Prospect::Retries | Prospect::Waits(_) | Prospect::Never(_) => {
            start_fault(task, prospect).map_or(Judgement::Waiting, Judgement::Bad)
        }
    }
}

fn judge_start(task: &Task, prospect: Prospect) -> Judgement {
    if let Some(fault) = start_fault(task, prospect) {
        return Judgement::Bad(fault);
    }
    match prospect {
        Prospect::Runs | Prospect::Retries | Prospect::Finished(_) | Prospect::Waits(Awaited::Turn) => Judgement::Good,
        Prospect::MayRun | Prospect::Waits(Awaited::Node | Awaited::Others) | Prospect::Never(_) => Judgement::Waiting,
    }
}

/// Whether a service of the request requires the task's completion. `None` = no service that is past the gate has that condition.
fn awaited_by_started(subject: Subject<'_>, task: &Task) -> Option<bool> {
    let state = subject.state;
    if legacy::started_migration_suffices(state) || !state.is_awaited(task) {
        return None;
    }

    let mut is_required = None;
    for name in state.stacks.get(&task.stack)?.dependents.get(&task.service)? {
        if !subject.open.targets.services.contains(name) {
            continue;
        }
        let Some(dependent) = subject.service_tasks(name).find(|task| has_passed_gate(task)) else { continue };
        if state.is_past_migration(dependent, &task.service) {
            continue;
        }

        if let Some(dependency) = state.revision(dependent.revision).spec.depends_on.get(&task.service)
            && dependency.condition == DependencyCondition::CompletedSuccessfully
        {
            is_required = Some(dependency.required || is_required == Some(true));
        }
    }
    is_required
}

fn has_passed_gate(task: &Task) -> bool {
    task.is_replica() && task.is_released() && !task.awaits_restart() && task.was_started()
}

/// The gate holds only dependents that have yet to start. For those that run, the request itself must wait for the migration.
fn judge_migration(subject: Subject<'_>, task: &Task, prospect: Prospect, is_required: bool) -> Judgement {
    let judgement = match prospect {
        Prospect::Runs if task.desired() == DesiredTask::Running => Judgement::Waiting,
        Prospect::Waits(Awaited::Turn) => Judgement::Waiting,
        Prospect::Retries if task.status.state != TaskState::Failed && task.status.exit_code != Some(0) => {
            crash_loop(subject, task).map_or(Judgement::Waiting, Judgement::Bad)
        }
        Prospect::Finished(code) => judge_exit(task, code, ""),
        _ => return judge_start(task, prospect),
    };
    match judgement {
        Judgement::Bad(_) if !is_required => Judgement::Good,
        judgement => judgement,
    }
}

/// A job is ready when it has completed. Its restart policy says how often it is tried.
fn judge_job(task: &Task, prospect: Prospect) -> Judgement {
    match prospect {
        Prospect::Finished(code) => {
            let attempt = task.status.restarts + 1;
            judge_exit(task, code, &if attempt == 1 { String::new() } else { format!(" in attempt {attempt}") })
        }
        Prospect::Never(_) => start_fault(task, prospect).map_or(Judgement::Waiting, Judgement::Bad),
        Prospect::Runs | Prospect::MayRun | Prospect::Retries | Prospect::Waits(_) => Judgement::Waiting,
    }
}

fn judge_exit(task: &Task, code: Option<i32>, when: &str) -> Judgement {
    let Some(code) = code.filter(|code| *code != 0) else { return Judgement::Good };
    let why = if task.status.oom_killed { ", out of memory" } else { "" };
    Judgement::Bad(fault(task, format!("container {} exited ({code}{why}){when}", task.container_name)))
}

fn judge_readiness(subject: Subject<'_>, task: &Task, prospect: Prospect, now_ms: u64) -> Judgement {
    if let Some(fault) = start_fault(task, prospect) {
        return Judgement::Bad(fault);
    }

    let status = &task.status;
    match (prospect, status.health) {
        (Prospect::Runs | Prospect::MayRun, _) if task.desired() == DesiredTask::Paused => Judgement::Bad(paused(task)),
        (Prospect::Runs, _) if status.state == TaskState::Paused => Judgement::Good,
        (Prospect::Runs, Health::Unhealthy) => Judgement::Bad(unhealthy(task)),
        // A migration may still fail, also when the services behind it run already.
        (Prospect::Runs, _) if subject.state.is_awaited(task) => Judgement::Waiting,
        (Prospect::Runs, Health::Healthy) => Judgement::Good,
        (Prospect::Runs, Health::None) => {
            let needed = if restarts_since_request(subject, task) == 0 {
                READY_UPTIME_MS
            } else {
                READY_UPTIME_AFTER_RESTART_MS
            };
            let since = status.started_at.unwrap_or(0).min(subject.open.steady_since.unwrap_or(now_ms));
            match needed.saturating_sub(now_ms.saturating_sub(since)) {
                0 => Judgement::Good,
                ms => Judgement::Steadying { ms },
            }
        }
        (Prospect::Finished(code), _) => judge_exit(task, code, ""),
        (Prospect::Retries, _) => crash_loop(subject, task).map_or(Judgement::Waiting, Judgement::BadAtLast),
        (Prospect::Runs, Health::Starting) | (Prospect::MayRun | Prospect::Waits(_) | Prospect::Never(_), _) => {
            Judgement::Waiting
        }
    }
}

fn restarts_since_request(subject: Subject<'_>, task: &Task) -> u32 {
    task.status.restarts.saturating_sub(subject.open.restarts.get(&task.id).copied().unwrap_or(0))
}

/// The fault of a task that its node starts again, once that has happened too often.
fn crash_loop(subject: Subject<'_>, task: &Task) -> Option<Fault> {
    let status = &task.status;
    let restarts = restarts_since_request(subject, task);
    // The loop may have begun before the request.
    let run_ms = status.finished_at.zip(status.started_at).map(|(end, start)| end.saturating_sub(start));
    let is_short = run_ms.is_some_and(|ms| ms < GOOD_RUN_MS);
    let restarts = if is_short && restarts < CRASH_LOOP_RESTARTS { status.restarts } else { restarts };
    if restarts < CRASH_LOOP_RESTARTS {
        return None;
    }

    let name = &task.container_name;
    let code = status.exit_code.unwrap_or(0);
    let is_plain = !status.oom_killed || legacy::hides_memory_in_crash_loops(subject.state);
    let why = if is_plain { "" } else { ", out of memory" };
    Some(fault(task, format!("container {name} is in a crash loop: exited ({code}{why}), restarted {restarts} times")))
}

/// The crash loops of required dependencies, if the request waits only for the tasks behind them.
fn crashing_dependencies(subject: Subject<'_>, awaited: &[&Task]) -> Vec<Fault> {
    let state = subject.state;
    let waits_for_others = |task: &&Task| matches!(state.prospect(task), Prospect::Waits(Awaited::Others));
    if legacy::waits_for_crashing_dependencies(state) || !awaited.iter().all(waits_for_others) {
        return Vec::new();
    }

    let mut required = BTreeSet::new();
    for task in awaited {
        let depends_on = &state.revision(task.revision).spec.depends_on;
        let services = task.waits().iter().filter_map(Wait::awaited_service);
        required.extend(services.filter(|name| depends_on.get(*name).is_some_and(|dependency| dependency.required)));
    }

    let mut faults = Vec::new();
    for task in required.into_iter().flat_map(|name| subject.service_tasks(name)) {
        if task.is_replica()
            && matches!(state.prospect(task), Prospect::Retries)
            && let Some(fault) = crash_loop(subject, task)
            && !may_need_others(subject, task)
        {
            faults.push(fault);
        }
    }
    faults
}

/// Whether the last crash of a task may have come from another service that was not ready.
fn may_need_others(subject: Subject<'_>, task: &Task) -> bool {
    let crashed_at = task.status.finished_at.unwrap_or(0);
    let has_just_started = |other: &Task| {
        other.status.started_at.is_some_and(|started_at| crashed_at < started_at.saturating_add(OTHERS_START_MS))
    };

    let others = subject.state.stack_tasks(&task.stack).filter(|other| other.service != task.service);
    let mut running = others.filter(|other| other.status.state == TaskState::Running && other.status.restarts == 0);
    running.any(|other| other.status.health == Health::Starting || has_just_started(other))
}

/// The fault of a task that has started, and stays unavailable.
fn lasting_fault(subject: Subject<'_>, task: &Task, prospect: Prospect) -> Option<Fault> {
    match prospect {
        Prospect::Retries => crash_loop(subject, task),
        Prospect::Runs if task.status.health == Health::Unhealthy => Some(unhealthy(task)),
        Prospect::Finished(code) if let Judgement::Bad(fault) = judge_exit(task, code, "") => Some(fault),
        Prospect::Runs | Prospect::MayRun | Prospect::Waits(_) | Prospect::Finished(_) | Prospect::Never(_) => None,
    }
}

/// The fault of a task that stays unavailable while other replicas wait for their turn in a restart.
fn blocking_fault(subject: Subject<'_>, task: &Task, prospect: Prospect) -> Option<Fault> {
    if legacy::restart_ignores_lasting_faults(subject.state) {
        return None;
    }
    let fault = lasting_fault(subject, task, prospect)?;
    let waits = |other: &Task| other.awaits_restart() && other.waits().iter().any(Wait::is_for_siblings);
    subject.service_tasks(&task.service).any(waits).then_some(fault)
}

fn paused(task: &Task) -> Fault {
    fault(task, format!("container {} is paused", task.container_name))
}

fn unhealthy(task: &Task) -> Fault {
    fault(task, format!("container {} is unhealthy", task.container_name))
}

fn fault(task: &Task, text: String) -> Fault {
    Fault { task: Some(task.id.to_string()), ..Fault::of_service(&task.service, text) }
}

/// Why a task has not started, if that is a failure.
pub(super) fn start_fault(task: &Task, prospect: Prospect) -> Option<Fault> {
    let status = &task.status;
    let name = &task.container_name;
    let cannot_start = |cause: &str| Fault {
        cause: cause.to_owned(),
        ..fault(task, format!("container {name} cannot start: {cause}"))
    };
    match prospect {
        Prospect::Never(Cause::Blocked | Cause::BlockedRestart) => Some(cannot_start(task.blocked())),
        Prospect::Never(Cause::ClosedNode) => Some(cannot_start(task.unplaced())),
        Prospect::Never(Cause::Failed) | Prospect::Retries if status.state == TaskState::Failed => Some(Fault {
            cause: status.error.clone(),
            reason: status.reason,
            exit_code: status.error_code,
            ..fault(task, format!("container {name}: {}", status.error))
        }),
        Prospect::Runs
        | Prospect::MayRun
        | Prospect::Retries
        | Prospect::Waits(_)
        | Prospect::Finished(_)
        | Prospect::Never(Cause::Unwanted | Cause::Failed) => None,
    }
}

/// Nothing waits for the task of a global service on a lost node. But without any other task, that service is not ready.
fn lost_services(subject: Subject<'_>) -> Vec<Fault> {
    let mut faults = Vec::new();
    for name in &subject.open.targets.services {
        let mut replicas =
            subject.service_tasks(name).filter(|task| task.is_replica() && !task.is_kept_stopped()).peekable();
        if replicas.peek().is_some() && replicas.all(|task| task.has_process() && subject.state.is_on_down_node(task)) {
            faults.push(Fault::of_service(name, format!("service {name} has containers only on nodes that are down")));
        }
    }
    faults
}

/// A job that took too long has stopped tasks, which are no failures by themselves.
fn late_jobs(subject: Subject<'_>) -> Vec<Fault> {
    let mut faults = Vec::new();
    for name in &subject.open.targets.services {
        // A way back may have given it completed tasks since its last run.
        let mut replicas = subject.service_tasks(name).filter(|task| task.is_replica()).peekable();
        if replicas.peek().is_some() && replicas.all(|task| subject.state.has_completed(task)) {
            continue;
        }

        if let Some(run) = subject.service(name).and_then(|service| service.run.as_ref())
            && !run.error.is_empty()
        {
            faults.push(Fault::new(format!("job {} {}", run.job, run.error)));
        }
    }
    faults
}

fn volumes<'s>(subject: Subject<'s>) -> impl Iterator<Item = &'s Volume> {
    subject.open.targets.volumes.iter().filter_map(move |name| subject.state.volumes.get(name))
}

/// Whether the stack, a task or a volume of the request is still being removed. A node that is down removes its copy when it returns.
fn is_removing(subject: Subject<'_>) -> bool {
    let state = subject.state;
    let targets = &subject.open.targets;
    if targets.removes_stack && state.stacks.get(&targets.stack).is_some_and(|stack| stack.removing.is_some()) {
        return true;
    }
    if *subject.goal == Goal::Removed && state.is_saving_removal(&targets.stack) {
        return true;
    }
    if targets.removals.iter().filter_map(|id| state.tasks.get(id)).any(|task| !state.is_on_down_node(task)) {
        return true;
    }
    if targets.volumes.is_empty() {
        return false;
    }

    for volume in volumes(subject) {
        if volume.removing && volume.nodes.iter().any(|node| state.node_state(node) != NodeState::Down) {
            return true;
        }
    }
    state.anonymous_volumes(&targets.stack).any(|(node, name, volume)| {
        volume.removing && targets.volumes.contains(name) && state.node_state(node) != NodeState::Down
    })
}

fn kept_volumes(subject: Subject<'_>) -> impl Iterator<Item = Fault> {
    volumes(subject)
        .filter(|volume| !volume.error.is_empty())
        .map(|volume| Fault::new(format!("volume {}: {}", volume.name, volume.error)))
}
