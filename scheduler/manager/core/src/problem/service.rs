//! The problems of services and jobs: which trouble has lasted for long enough to need a person.

use std::collections::BTreeSet;

use orch_notice::{self as notice, Notice};
use orch_spec::schedule::Overlap;
use orch_spec::task::DesiredTask;

use super::cause::{Cause, Origin, Symptom, recent_crashes};
use super::{Now, Problem, ProblemKind};
use crate::state::{JobRun, Service, Stack, State, Task};
use crate::task::prospect::{self, Awaited, Prospect};

/// How long a replica may be missing, milliseconds: restarts and moves to another node take less.
const GRACE_MS: u64 = 60_000;
/// How long a replica may be missing in a release, or while it waits for other containers: as long as an update gives it.
const LONG_GRACE_MS: u64 = 600_000;
/// How long a run may keep its job's schedule from starting others, milliseconds. Frequent jobs often take longer than their interval.
const SKIPPING_GRACE_MS: u64 = 3_600_000;

/// The problem of a service, with its cause if a container has one.
pub(super) struct Trouble {
    pub(super) problem: Problem,
    pub(super) cause: Option<Cause>,
}

/// One for each first cause. `failed`: the services by which the last release has failed. They have had their time.
pub(super) fn troubles(state: &State, stack: &Stack, failed: &[String], now: Now) -> Vec<Trouble> {
    let mut all = Vec::new();
    for (name, service) in stack.services.iter().filter(|(name, service)| service.job(name).is_none()) {
        if state.revision(service.revision).spec.deploy.mode.is_job() {
            let problem = stuck_run(state, stack, name, now).or_else(|| failed_run(stack, name));
            all.extend(problem.map(|problem| Trouble { problem, cause: None }));
        } else {
            all.extend(trouble_of_service(state, stack, name, failed.contains(name), now));
        }
    }
    without_effects(all)
}

/// Leaves out the trouble that follows from the problem of another service. That problem then names both services.
fn without_effects(all: Vec<Trouble>) -> Vec<Trouble> {
    let first_of = |trouble: &Trouble| trouble.cause.as_ref().map(|cause| cause.first_service().to_owned());
    let is_first = |trouble: &Trouble| first_of(trouble).is_none_or(|first| first == trouble.problem.object);
    let (mut firsts, effects): (Vec<_>, Vec<_>) = all.into_iter().partition(is_first);

    for effect in effects {
        let first = first_of(&effect);
        match firsts.iter_mut().find(|trouble| Some(&trouble.problem.object) == first.as_ref()) {
            Some(trouble) => trouble.problem.services.push(effect.problem.object),
            None => firsts.push(effect),
        }
    }
    firsts
}

/// The most urgent trouble of a service.
fn trouble_of_service(state: &State, stack: &Stack, name: &str, has_failed: bool, now: Now) -> Option<Trouble> {
    let mut tasks: Vec<&Task> = state.service_tasks(&stack.name, name).collect();
    tasks.retain(|task| !task.one_off);

    failed_one_shot(state, &tasks, now)
        .or_else(|| crashes(state, &tasks, now))
        .or_else(|| missing(state, stack, &tasks, has_failed, now))
        .or_else(|| closed_port(state, &tasks, now))
}

fn trouble(kind: ProblemKind, task: &Task, notice: Notice, cause: Cause, since: u64) -> Trouble {
    let mut problem = Problem { since: Some(since), ..Problem::of_service(kind, &task.stack, &task.service, notice) };

    let first = match &cause.origin {
        Some(Origin::Service { symptom, .. }) => symptom,
        Some(Origin::BrokenPath { .. }) | None => &cause.symptom,
    };
    problem.note_node(first);
    Trouble { problem, cause: Some(cause) }
}

impl Problem {
    /// Notes the node that is down or drained, if that is the first symptom.
    pub(super) fn note_node(&mut self, first: &Symptom) {
        match first {
            Symptom::NodeDown(node) => self.lost_node = Some(node.clone()),
            Symptom::NodeDrained(node) => {
                self.is_planned = true;
                self.hint = format!("orch node update --availability active {node}");
            }
            _ => {}
        }
    }
}

fn is_wanted(task: &Task) -> bool {
    task.desired() == DesiredTask::Running
}

/// A run of a job that will not end by itself: it gets no node, its container fails again and again, or it hangs.
fn stuck_run(state: &State, stack: &Stack, job: &str, now: Now) -> Option<Problem> {
    let record = stack.services.get(job)?;
    for (service, run) in stack.runs(job).filter(|(_, run)| run.is_active()) {
        let tasks: Vec<&Task> = state.service_tasks(&stack.name, service).filter(|task| is_wanted(task)).collect();
        if let Some(why) = why_stuck(state, record, run, &tasks, now) {
            let notice = notice::run_stuck(&run.number, &job, &stack.name, &why);
            let problem = Problem::of_service(ProblemKind::JobFailed, &stack.name, job, notice);
            return Some(Problem { since: Some(run.started_at), ..problem });
        }
    }
    None
}

fn why_stuck(state: &State, job: &Service, run: &JobRun, tasks: &[&Task], now: Now) -> Option<String> {
    if run.started_at.saturating_add(LONG_GRACE_MS) <= now.wall
        && let Some(task) = tasks.iter().find(|task| task.node.is_none() && !task.unplaced().is_empty())
        && tasks.iter().all(|task| !task.has_process())
    {
        return Some(state.cause(task, now)?.to_string());
    }
    if crashes(state, tasks, now).is_some() {
        return Some("its container fails again and again".to_owned());
    }
    let skips = state.revision(job.revision).spec.overlap() == Overlap::Skip;
    if skips
        && state.job_time(job.scheduled_until).or_epoch(now.wall) >= run.started_at.saturating_add(SKIPPING_GRACE_MS)
    {
        return Some("the later runs of its schedule are skipped".to_owned());
    }
    None
}

/// The last run of a job that has ended, if it has failed.
pub(super) fn failed_run(stack: &Stack, job: &str) -> Option<Problem> {
    let ended = stack.runs(job).map(|(_, run)| run).filter(|run| !run.is_active() && !run.is_cancelled());
    let run = ended.max_by_key(|run| run.number)?;
    let why = match run.exit_code {
        _ if !run.error.is_empty() => run.error.clone(),
        Some(0) => return None,
        Some(code) => format!("exit code {code}"),
        None => "it did not start".to_owned(),
    };

    let notice = notice::run_failed(&run.number, &job, &stack.name, &why);
    Some(Problem { since: run.finished_at, ..Problem::of_service(ProblemKind::JobFailed, &stack.name, job, notice) })
}

/// A container whose completion others wait for has failed.
fn failed_one_shot(state: &State, tasks: &[&Task], now: Now) -> Option<Trouble> {
    let task = tasks.iter().find(|task| is_wanted(task) && state.is_failed_migration(task))?;
    let cause = state.cause(task, now)?;

    let notice = notice::one_shot_failed(&task.service, &task.stack, &cause);
    Some(trouble(ProblemKind::JobFailed, task, notice, cause, task.status.finished_at.unwrap_or(task.created_at)))
}

/// A replica that the kernel has killed for lack of memory, or else one in a crash loop.
fn crashes(state: &State, tasks: &[&Task], now: Now) -> Option<Trouble> {
    let mut looping = None;
    for task in tasks.iter().filter(|task| is_wanted(task)) {
        let crashes = recent_crashes(task, now);
        let Some(last) = crashes.iter().rfind(|crash| crash.is_out_of_memory).or(crashes.last()) else { continue };
        let Some(cause) = state.cause(task, now) else { continue };
        let since = now.wall_of(last.first_time);

        match cause.symptom {
            Symptom::OutOfMemory => {
                let notice = notice::out_of_memory(&task.service, &task.stack, &task.container_name);
                return Some(trouble(ProblemKind::OutOfMemory, task, notice, cause, since));
            }
            Symptom::CrashLoop(_) if looping.is_none() => {
                let notice = notice::crash_loop(&task.service, &task.stack, &cause);
                looping = Some(trouble(ProblemKind::CrashLoop, task, notice, cause, since));
            }
            _ => {}
        }
    }
    looping
}

fn missing(state: &State, stack: &Stack, tasks: &[&Task], has_failed: bool, now: Now) -> Option<Trouble> {
    // The former container of a slot serves until its replacement starts.
    let served: BTreeSet<u32> = tasks.iter().filter(|task| state.is_up(task)).map(|task| task.slot).collect();

    let mut wanted = BTreeSet::new();
    let mut overdue = Vec::new();
    for &task in tasks {
        // A global service needs no task on a node that is down.
        if !is_wanted(task) || task.bound.is_some() && state.is_on_down_node(task) {
            continue;
        }

        wanted.insert(task.slot);
        if served.contains(&task.slot) {
            continue;
        }

        let since = task.missed_since().or(task.unavailable_since()).unwrap_or(now.log);
        let grace =
            if has_failed && has_broken(state, task) { 0 } else { grace(state, stack, task, served.is_empty()) };
        if since.saturating_add(grace) <= now.log {
            overdue.push((task, since));
        }
    }
    let (task, since) = overdue.into_iter().min_by_key(|(_, since)| *since)?;
    let cause = state.cause(task, now)?;

    let ready = wanted.intersection(&served).count();
    let notice = notice::replicas_missing(&task.service, &task.stack, &ready, &wanted.len(), &cause);
    Some(trouble(ProblemKind::ServiceUnavailable, task, notice, cause, now.wall_of(since)))
}

/// Whether a task is past its start, or has no start ahead. One that is only starting may still get well.
fn has_broken(state: &State, task: &Task) -> bool {
    let prospect = state.prospect(task);
    prospect.has_ended() || matches!(prospect, Prospect::Retries | Prospect::Runs)
}

/// How long a task may be missing, milliseconds. `is_down`: no replica of its service is ready.
fn grace(state: &State, stack: &Stack, task: &Task, is_down: bool) -> u64 {
    let releases = state.releases.get(&stack.name);
    let release = releases.and_then(|releases| releases.present());
    let last_ready = releases.filter(|releases| !releases.is_reset).and_then(|releases| releases.last_ready());
    let has_served = last_ready.is_some_and(|(ready, _)| ready.services.contains_key(&task.service));
    let is_outage = is_down && has_served && state.revision(task.revision).is_reachable();
    let is_in_release = release
        .is_some_and(|release| release.is_deploying() && release.unproved.contains(&task.service))
        || stack.services.get(&task.service).is_some_and(|service| service.is_rolling());

    match state.prospect(task) {
        // No wait would help.
        Prospect::Finished(_) | Prospect::Never(prospect::Cause::Failed | prospect::Cause::ClosedNode) => 0,
        Prospect::Waits(Awaited::Node) | Prospect::Never(_) => GRACE_MS,
        Prospect::Waits(Awaited::Others | Awaited::Turn) => LONG_GRACE_MS,
        Prospect::Runs if state.waits_for_socket(task) => GRACE_MS,
        Prospect::Runs | Prospect::MayRun | Prospect::Retries if is_in_release && !is_outage => LONG_GRACE_MS,
        Prospect::Runs | Prospect::MayRun | Prospect::Retries => GRACE_MS,
    }
}

/// A replica whose routes or published ports find no server. The temporary server of a database listens on loopback for a while.
fn closed_port(state: &State, tasks: &[&Task], now: Now) -> Option<Trouble> {
    let task = tasks.iter().find(|task| {
        let has_closed_port = task.status.sockets.as_ref().is_some_and(|sockets| sockets.unserved.is_some());
        is_wanted(task) && has_closed_port && !serves_other_port(state, task)
    })?;
    let since = task.status.started_at.filter(|started| started.saturating_add(GRACE_MS) <= now.wall)?;
    let cause = state.cause(task, now).filter(Cause::is_of_socket)?;

    let notice = notice::service_unreachable(&task.service, &task.stack, &cause);
    Some(trouble(ProblemKind::ServiceUnavailable, task, notice, cause, since))
}

/// Whether a container without routes answers at one of its published ports. Another one may be for a debugger that is off.
fn serves_other_port(state: &State, task: &Task) -> bool {
    let revision = state.revision(task.revision);
    let addresses = task.status.sockets.iter().flat_map(|sockets| &sockets.addresses);
    let mut open = addresses.filter(|address| !address.ip().is_loopback());
    revision.routes.is_empty()
        && open.any(|address| revision.spec.ports.iter().any(|port| port.target == address.port()))
}
