//! Jobs, their schedules and runs.

use orch_api::clock::now_ms;
use orch_api::job::{JobRunView, JobView, ScheduleView};
use orch_core::{JobRun, Service, Stack, State, Task};
use orch_spec::model::ServiceSpec;
use orch_spec::task::TaskState;

use super::count;

/// The progress of a job.
pub(super) fn view(
    state: &State,
    stack: &Stack,
    name: &str,
    service: &Service,
    spec: &ServiceSpec,
    tasks: &[&Task],
) -> JobView {
    let mut completed = 0;
    let mut failed = 0;
    for task in tasks.iter().filter(|task| !task.status.again && !task.awaits_restart()) {
        match task.status.state {
            TaskState::Exited if task.status.exit_code == Some(0) => completed += 1,
            TaskState::Exited | TaskState::Failed => failed += 1,
            _ => {}
        }
    }

    let limit = spec.job_settings().max_concurrent.unwrap_or(u32::MAX);
    JobView {
        completed: count(completed),
        failed: count(failed),
        max_concurrent: limit.min(service.replicas),
        // A run has the specification of its job, but not its schedule.
        schedule: if service.job(name).is_none() { schedule(state, stack, service, spec) } else { None },
        run: service.run.as_ref().map(run),
    }
}

fn schedule(state: &State, stack: &Stack, service: &Service, spec: &ServiceSpec) -> Option<ScheduleView> {
    let schedule = spec.schedule()?;
    let now = now_ms();
    let from = now.max(state.job_time(service.scheduled_until).or_epoch(now));
    Some(ScheduleView {
        next: if stack.data.held_as().is_none() { schedule.next(from) } else { None },
        cron: schedule.expressions(),
        time_zone: schedule.time_zone,
        overlap: schedule.overlap.as_str().to_owned(),
    })
}

fn run(run: &JobRun) -> JobRunView {
    JobRunView {
        job: run.job.clone(),
        number: run.number,
        scheduled_at: run.scheduled_at,
        started_at: run.started_at,
        finished_at: run.finished_at,
        exit_code: run.exit_code,
        error: run.error.clone(),
    }
}
