//! The problems of releases.

use orch_notice as notice;
use orch_spec::task::{DesiredTask, StatusReason};

use super::service::{self, Trouble};
use super::{Now, Problem, ProblemKind};
use crate::release::verdict::RECENT_RELEASE_MS;
use crate::state::{Release, ReleaseResult, RolloutState, Stack, State, Task};

/// How long a failed release gets a message after its rollback began, milliseconds: longer than a change of leaders and the notifier's
/// own delay.
const ROLLBACK_SPAN_MS: u64 = 15_000;
/// How long a replica of a failed release must have run without a crash until it counts as recovered, milliseconds.
const RECOVERY_MS: u64 = 60_000;
/// How long after a release's beginning a replica's failure is put down to it, milliseconds: as long as an update gives a replica.
const RELEASE_SPAN_MS: u64 = 600_000;
/// By so much a problem may seem older than the release that has caused it, milliseconds: nodes have their own clocks.
const CLOCK_TOLERANCE_MS: u64 = 1_000;

/// The last release with a result, which has failed.
struct Failed<'s> {
    release: &'s Release,
    why: &'s str,
    /// Its services that have neither recovered nor been stopped.
    services: Vec<String>,
}

/// The problems of a stack's services and releases. A failure is one of them, never both: that of the release if a rollback can help.
pub(super) fn problems_with_services(state: &State, stack: &Stack, now: Now) -> Vec<Problem> {
    let failed = failed(state, stack, now);
    let behind = failed.as_ref().map_or(&[][..], |failed| &failed.services);
    let mut troubles = service::troubles(state, stack, behind, now);

    let mut problems = Vec::new();
    if let Some(failed) = &failed {
        problems.extend(problem_of_failed(state, stack, failed, &mut troubles, now));
    }
    for Trouble { mut problem, cause } in troubles {
        if !cause.is_some_and(|cause| cause.is_elsewhere()) {
            name_recent(state, &mut problem, None);
        }
        problems.push(problem);
    }

    for (name, record) in stack.services.iter().filter(|(_, service)| state.revision(service.revision).updates_itself) {
        if let Some(why) = record.auto_update_failure() {
            let notice = notice::auto_update_failed(&name, &stack.name, &why);
            problems.push(Problem::of_service(ProblemKind::ReleaseFailed, &stack.name, name, notice));
        }
    }
    problems
}

/// Adds to the problem of a service that it began soon after a release, and the way back. `index`: that of the release; `None` = the
/// present one, if it has changed the service. The caller knows no other cause.
pub(super) fn name_recent(state: &State, problem: &mut Problem, index: Option<u64>) {
    if !state.is_working_copy(&problem.stack, &problem.object)
        && let Some(addition) = recent_release(state, problem, index)
    {
        problem.message += &addition;
    }
}

fn recent_release(state: &State, problem: &Problem, index: Option<u64>) -> Option<String> {
    let releases = state.releases.get(&problem.stack)?;
    let present = releases.present()?;
    let release = releases.kept.iter().find(|release| release.index == index.unwrap_or(present.index))?;
    if index.is_none() && !release.unproved.contains(&problem.object) {
        return None;
    }

    let delay = (problem.since? + CLOCK_TOLERANCE_MS).checked_sub(release.created_at)?;
    // One that has failed before it was ready is a problem of its own.
    let was_never_ready = matches!(release.result, ReleaseResult::Failed(_)) && release.revised_at.is_none();
    if delay > RECENT_RELEASE_MS || release.origin.is_way_back() || was_never_ready {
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

fn failed<'s>(state: &'s State, stack: &Stack, now: Now) -> Option<Failed<'s>> {
    let releases = state.releases.get(&stack.name)?;
    let present = releases.present()?;
    // What failed before a `down` is over.
    let newest_first = releases.kept.iter().rev();
    let mut since_down =
        newest_first.take_while(|release| release.number == present.number || release.created_at >= stack.created_at);
    let release =
        since_down.find(|release| matches!(release.result, ReleaseResult::Ready | ReleaseResult::Failed(_)))?;
    // The server errors that have revised a verdict are the problem.
    let (ReleaseResult::Failed(why), None) = (&release.result, release.revised_at) else { return None };

    let behind = release.unproved.iter().filter(|name| is_behind(state, stack, release, name, now));
    Some(Failed { release, why, services: behind.cloned().collect() })
}

/// Takes the troubles that the problem stands for out of `troubles`.
fn problem_of_failed(
    state: &State,
    stack: &Stack,
    failed: &Failed<'_>,
    troubles: &mut Vec<Trouble>,
    now: Now,
) -> Option<Problem> {
    let Failed { release, why, services } = failed;
    let releases = state.releases.get(&stack.name)?;
    let mut named = services.clone();

    let is_to_blame = releases.last_ready().is_some() && !has_other_cause(state, stack, services, troubles, now);
    if is_to_blame {
        let effects = troubles.extract_if(.., |trouble| services.contains(&trouble.problem.object));
        let further: Vec<String> = effects.flat_map(|trouble| trouble.problem.services).collect();
        named.extend(further.into_iter().filter(|name| !services.contains(name)));
    } else {
        // A developer has released nothing, and the problem of a service says it all.
        named.retain(|name| {
            let has_problem = troubles.iter().any(|trouble| trouble.problem.services.contains(name));
            !has_problem && !state.is_working_copy(&stack.name, name) && (troubles.is_empty() || is_paused(stack, name))
        });
    }

    let first = named.first()?;
    let can_go_back = is_to_blame && !releases.present()?.is_deploying();
    let notice = if can_go_back && release.snapshot.is_some() {
        notice::release_failed_with_snapshot(&release.number, &stack.name, &why)
    } else if can_go_back {
        notice::release_failed(&release.number, &stack.name, &why)
    } else {
        notice::release_stuck(&release.number, &stack.name, &why, &first)
    };
    let problem = Problem::new(ProblemKind::ReleaseFailed, &stack.name, &stack.name, notice);
    Some(Problem { services: named, since: Some(release.created_at), ..problem })
}

/// Whether something keeps one of these services from running that no rollback takes back.
fn has_other_cause(state: &State, stack: &Stack, services: &[String], troubles: &[Trouble], now: Now) -> bool {
    for name in services {
        // The remedy for a port that another program has is on the host.
        let mut tasks = state.service_tasks(&stack.name, name);
        if state.is_working_copy(&stack.name, name)
            || tasks.any(|task| task.status.reason == Some(StatusReason::PortInUse))
        {
            return true;
        }
    }

    // A service has no trouble while its former container serves, and the new one waits for a node.
    let mut causes = state.causes(&stack.name, now).into_iter().filter(|cause| services.contains(&cause.service));
    if causes.any(|cause| cause.is_beyond(services)) {
        return true;
    }

    let mut own = troubles.iter().filter(|trouble| trouble.problem.services.iter().any(|name| services.contains(name)));
    own.any(|trouble| {
        !services.contains(&trouble.problem.object)
            || trouble.cause.as_ref().is_some_and(|cause| cause.is_beyond(services))
    })
}

fn is_paused(stack: &Stack, service: &str) -> bool {
    let update = stack.services.get(service).and_then(|record| record.rollout.as_ref()).map(|rollout| rollout.state);
    matches!(update, Some(RolloutState::Paused | RolloutState::RollbackPaused))
}

/// Whether a service lacks what a release wanted: its update has stopped, or a replica that is to run does not run steadily.
fn is_behind(state: &State, stack: &Stack, release: &Release, name: &str, now: Now) -> bool {
    let Some(record) = stack.services.get(name) else { return false };
    if state.revision(record.revision).spec.deploy.mode.is_job() && stack.runs(name).any(|(_, run)| !run.is_active()) {
        return service::failed_run(stack, name).is_some();
    }

    let mut wanted = state
        .service_tasks(&stack.name, name)
        .filter(|task| task.is_replica() && task.desired() == DesiredTask::Running);
    wanted.any(|task| is_paused(stack, name) || is_unsteady(state, task, release, now))
}

/// Whether a replica is missing or has just crashed, and that trouble began with a release. Later trouble is a problem of the service.
fn is_unsteady(state: &State, task: &Task, release: &Release, now: Now) -> bool {
    let release_end = release.created_at.saturating_add(RELEASE_SPAN_MS);
    if !state.is_up(task) && task.missed_since().is_none_or(|since| now.wall_of(since) <= release_end) {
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
    let ReleaseResult::Failed(why) = &failed.result else { return None };

    let notice = notice::release_rolled_back(&failed.number, &stack.name, &why);
    let problem = Problem::new(ProblemKind::ReleaseFailed, &stack.name, &stack.name, notice);
    Some(Problem { since: Some(failed.created_at), ..problem })
}
