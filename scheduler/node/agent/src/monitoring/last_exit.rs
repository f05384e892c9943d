//! Describes the exit of a container. The next start erases its code and its health checks, so the task's record keeps the description.

use orch_api::excerpt::Excerpt;
use orch_api::history::{ExitCause, LastExit};
use orch_engine::confinement::UNMASK_PROC;
use orch_engine::container::{ContainerState as EngineState, Phase};
use orch_engine::logs::reader::LogQuery;
use orch_engine::probe::Probe;
use orch_spec::id::TaskId;

use crate::state::task::{TaskRecord, restarts_for_health};
use crate::{Shared, now_ms};

/// The end of a stack trace, on one screen.
const LOG_LINES: usize = 10;

/// The exit of a task's container; `None` unless it has exited. Blocks.
pub(crate) fn describe(shared: &Shared, id: &TaskId) -> Option<LastExit> {
    let state = shared.lock();
    let seen = state.observed.tasks.get(id).filter(|seen| !seen.is_asleep())?;
    let container = seen.container.clone()?;
    let record = seen.record.clone();
    let is_unhealthy = state.task(id).is_some_and(|task| restarts_for_health(task, &container, &record, now_ms()));
    let health_output = seen.failed_probe().map(|probe| probe.output.clone()).unwrap_or_default();
    drop(state);

    let ended = shared.engine.inspect(&container.id).ok()?.state;
    if ended.phase != Phase::Exited {
        return None;
    }

    let query = LogQuery { tail: Some(LOG_LINES as u64), ..LogQuery::default() };
    let entries = shared.engine.logs(&container.id, query).into_iter().flatten().map_while(Result::ok);
    let log = entries.map(|entry| entry.text).collect::<Excerpt>().lines();

    Some(LastExit {
        cause: cause(&ended, &record, is_unhealthy),
        exit_code: ended.exit_code,
        finished_at: container.finished_at,
        error: ended.error,
        health_output,
        hint: hint(&log),
        log,
    })
}

/// A masked `/proc` keeps orch from opening the low ports to all users of a container.
fn hint(log: &[String]) -> String {
    if !log.iter().any(|line| tells_of_refused_port(line)) || !Probe::current().has_masked_procfs {
        return String::new();
    }
    format!(
        "/proc is masked here, so only root can listen on ports below 1024: use a higher port, or unmask it ({UNMASK_PROC})"
    )
}

fn tells_of_refused_port(line: &str) -> bool {
    let line = line.to_lowercase();
    line.contains("permission denied") && (line.contains("bind") || line.contains("listen"))
}

fn cause(ended: &EngineState, record: &TaskRecord, is_unhealthy: bool) -> ExitCause {
    if ended.ended_with_host() {
        ExitCause::HostRestart
    } else if ended.lost {
        ExitCause::Lost
    } else if record.stopped_by_request {
        ExitCause::Stopped
    } else if ended.oom_killed {
        ExitCause::OutOfMemory
    } else if is_unhealthy {
        ExitCause::Unhealthy
    } else {
        ExitCause::Program
    }
}
