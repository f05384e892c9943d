//! The problems of releases.

use orch_spec::task::{DesiredTask, StatusReason};

use super::{Now, Problem, ProblemKind, node, service, why};
use crate::state::{Release, ReleaseResult, RolloutState, Stack, State, Task};
use crate::task::prospect::{Cause, Prospect};

/// How long a failed release gets a message after its rollback began, milliseconds: longer than a change of leaders and the notifier's
/// own delay.
const ROLLBACK_SPAN_MS: u64 = 15_000;
/// How long a replica of a failed release must have run without a crash until it counts as recovered, milliseconds.
const RECOVERY_MS: u64 = 60_000;
/// How long after a release's beginning a replica's failure is put down to it, milliseconds: as long as an update gives a replica.
const RELEASE_SPAN_MS: u64 = 600_000;
/// A problem that begins within this time after a release names it, milliseconds.
const RECENT_RELEASE_MS: u64 = 1_800_000;
/// By so much a problem may seem older than the release that has caused it, milliseconds: nodes have their own clocks.
const CLOCK_TOLERANCE_MS: u64 = 1_000;

/// Adds to the problems of a stack's services that they began soon after a release, and the way back, unless another cause is known. Each
/// comes with the index of its release; `None` = the present one. A release that has failed is a problem of its own.
pub(super) fn name_recent(state: &State, stack: &Stack, problems: Vec<(Problem, Option<u64>)>) -> Vec<Problem> {
    let lacks_node = !problems.is_empty() && state.stack_tasks(&stack.name).any(|task| lacks_node(state, task));

    let mut named = Vec::new();
    for (mut problem, index) in problems {
        let has_other_cause =
            lacks_node || problem.lost_node.is_some() || state.is_working_copy(&stack.name, &problem.object);
        if !has_other_cause && let Some(addition) = recent_release(state, &problem, index) {
            problem.message += &addition;
        }
        named.push(problem);
    }
    named
}

/// Whether a replica does not run because its node is down or drained.
fn lacks_node(state: &State, task: &Task) -> bool {
    let is_wanted = task.is_replica() && task.desired() == DesiredTask::Running && task.bound.is_none();
    let prospect = state.prospect(task);
    is_wanted
        && (prospect == Prospect::Never(Cause::ClosedNode)
            || !prospect.has_ended() && node::cause(state, task).is_some())
}

fn recent_release(state: &State, problem: &Problem, index: Option<u64>) -> Option<String> {
    let releases = state.releases.get(&problem.stack)?;
    let present = releases.present()?;
    let release = releases.kept.iter().find(|release| release.index == index.unwrap_or(present.index))?;
    if index.is_none() && !release.unproved.contains(&problem.object) {
        return None;
    }

    let delay = (problem.since? + CLOCK_TOLERANCE_MS).checked_sub(release.created_at)?;
    if delay > RECENT_RELEASE_MS || release.origin.is_way_back() || matches!(release.result, ReleaseResult::Failed(_)) {
        return None;
    }

    let (target, _) = releases.ready_steps().find(|(ready, _)| ready.number < release.number)?;
    let target = if release.number == present.number { String::new() } else { format!(" {}", target.number) };
    let when = match delay / 60_000 {
        0 | 1 => "right".to_owned(),
        minutes => format!("{minutes} minutes"),
    };
    let number = release.number;
    let stack = &problem.stack;
    Some(format!("; this began {when} after release {number}, which `orch -p {stack} rollback{target}` takes back"))
}

/// `of_services`: the problems that the services of the stack have.
pub(super) fn problems(state: &State, stack: &Stack, of_services: &[Problem], now: Now) -> Vec<Problem> {
    let mut problems = Vec::new();
    problems.extend(failed(state, stack, of_services, now));
    for (name, record) in stack.services.iter().filter(|(_, service)| state.revision(service.revision).updates_itself) {
        if let Some(why) = record.auto_update_failure() {
            let what = format!("could not be updated automatically: {why}");
            problems.push(Problem::of_service(ProblemKind::ReleaseFailed, &stack.name, name, &what));
        }
    }
    problems
}

/// The last release with a result, if it has failed and its services have neither recovered nor been stopped.
fn failed(state: &State, stack: &Stack, of_services: &[Problem], now: Now) -> Option<Problem> {
    let releases = state.releases.get(&stack.name)?;
    let present = releases.present()?;
    // What failed before a `down` is over.
    let newest_first = releases.kept.iter().rev();
    let mut since_down =
        newest_first.take_while(|release| release.number == present.number || release.created_at >= stack.created_at);
    let release =
        since_down.find(|release| matches!(release.result, ReleaseResult::Ready | ReleaseResult::Failed(_)))?;
    if release.is_ready() {
        return None;
    }

    let services: Vec<String> =
        release.unproved.iter().filter(|name| is_behind(state, stack, release, name, now)).cloned().collect();
    // A developer has released nothing, and the problem of her service says it all.
    let is_said = |name: &String| {
        state.is_working_copy(&stack.name, name) && of_services.iter().any(|problem| problem.object == *name)
    };
    if services.iter().all(is_said) {
        return None;
    }

    // The remedy for a port that another program has is on the host.
    let lacks_port = |name: &String| {
        state.service_tasks(&stack.name, name).any(|task| task.status.reason == Some(StatusReason::PortInUse))
    };
    if let Some(name) = services.iter().find(|name| lacks_port(name)) {
        let hint = why(&stack.name, name);
        return Some(Problem { services, ..problem(stack, release, hint)? });
    }

    let has_working_copy = services.iter().any(|name| state.is_working_copy(&stack.name, name));
    let can_go_back = releases.last_ready().is_some() && !present.is_deploying() && !has_working_copy;
    let hint = match &services[..] {
        _ if can_go_back => format!("orch -p {} rollback", stack.name),
        [only] => why(&stack.name, only),
        _ => format!("orch -p {} ps -a", stack.name),
    };
    Some(Problem { services, ..problem(stack, release, hint)? })
}

/// Whether a service lacks what a release wanted: its update has stopped, or a replica that is to run does not run steadily.
fn is_behind(state: &State, stack: &Stack, release: &Release, name: &str, now: Now) -> bool {
    let Some(record) = stack.services.get(name) else { return false };
    if state.revision(record.revision).spec.deploy.mode.is_job() && stack.runs(name).any(|(_, run)| !run.is_active()) {
        return service::failed_run(stack, name).is_some();
    }

    let update = record.rollout.as_ref().map(|rollout| rollout.state);
    let is_paused = matches!(update, Some(RolloutState::Paused | RolloutState::RollbackPaused));
    let mut wanted = state
        .service_tasks(&stack.name, name)
        .filter(|task| task.is_replica() && task.desired() == DesiredTask::Running);
    wanted.any(|task| is_paused || is_unsteady(state, task, release, now))
}

/// Whether a replica is missing or has just crashed, and that trouble began with a release. Later trouble is a problem of the service.
fn is_unsteady(state: &State, task: &Task, release: &Release, now: Now) -> bool {
    let release_end = release.created_at.saturating_add(RELEASE_SPAN_MS);
    if !service::is_up(state, task) && task.missed_since().is_none_or(|since| now.wall_of(since) <= release_end) {
        return true;
    }

    let mut recent = task.crashes_of_this_start().filter(|crash| crash.time.saturating_add(RECOVERY_MS) > now.log);
    recent.any(|crash| now.wall_of(crash.first_time) <= release_end)
}

pub(super) fn just_rolled_back(state: &State, stack: &Stack, now: Now) -> Option<Problem> {
    let [.., failed, back] = &state.releases.get(&stack.name)?.kept[..] else { return None };
    let is_fresh = failed.is_taken_back && back.created_at.saturating_add(ROLLBACK_SPAN_MS) > now.wall;
    if !is_fresh {
        return None;
    }
    let problem = problem(stack, failed, format!("orch -p {} release ls", stack.name))?;
    Some(Problem { message: format!("{}; it is rolled back", problem.message), ..problem })
}

fn problem(stack: &Stack, release: &Release, hint: String) -> Option<Problem> {
    let ReleaseResult::Failed(why) = &release.result else { return None };
    let message = format!("release {} of stack {} has failed: {why}", release.number, stack.name);
    let problem = Problem::new(ProblemKind::ReleaseFailed, &stack.name, &stack.name, message, hint);
    Some(Problem { since: Some(release.created_at), ..problem })
}
