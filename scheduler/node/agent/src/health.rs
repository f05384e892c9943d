//! Health checks: one async task per container that has a health probe.
//!
//! The rules are Docker's: a probe every `interval` (or `start_interval` within the start period), `timeout` for each, `retries` failures
//! in a row make the container unhealthy, failures within the start period do not count, one success makes it healthy. A probe that exceeds
//! its timeout is killed with all its children. Until the first success, [`startup`] adds to these rules.
//!
//! The folder also holds what else accompanies a running container: `ready` waits for its `x-ready`, `hooks` runs its `post_start` and
//! `pre_stop`, `sleep` watches it for `x-idle`, and `sockets` reads where it listens.

pub(crate) mod hooks;
mod look;
pub(crate) mod probe;
mod process;
pub(crate) mod ready;
pub(crate) mod sleep;
pub(crate) mod sockets;
mod stage;
mod startup;
mod startup_pace;

use std::sync::Arc;
use std::time::Duration;

use orch_engine::config::{ContainerId, ProcessConfig};
use orch_engine::container::Phase;
use orch_engine::engine::EngineError;
use orch_engine::image::Healthcheck;
use orch_spec::id::TaskId;
use orch_spec::task::Health;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

use self::startup::Startup;
use crate::Shared;
use crate::history::journal::now_ns;
use crate::state::task::{KnownHealth, ProbeResult};

/// How long the shim may take to report an exit: milliseconds, and more on a busy host.
const EXIT_REPORT_DELAY: Duration = Duration::from_secs(1);
/// Docker's defaults.
const DEFAULT_PROBE_INTERVAL: Duration = Duration::from_secs(30);
const DEFAULT_PROBE_TIMEOUT: Duration = Duration::from_secs(30);
const DEFAULT_START_INTERVAL: Duration = Duration::from_secs(5);
const DEFAULT_PROBE_RETRIES: u64 = 3;
/// Docker's number of probes that `inspect` shows.
const MAX_LOGGED_PROBES: usize = 5;
/// Concurrent probes on this node: hundreds that are due together must not starve the containers that they probe.
pub const MAX_CONCURRENT_PROBES: usize = 8;

/// A health probe with defaults applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Probe {
    command: Vec<String>,
    interval: Duration,
    timeout: Duration,
    start_period: Duration,
    start_interval: Duration,
    retries: u64,
}

impl Probe {
    /// The probe of a health check; `None` if it has no command.
    pub fn new(check: &Healthcheck) -> Option<Self> {
        let (kind, rest) = check.test.split_first()?;
        let command = match kind.as_str() {
            "CMD" => rest.to_vec(),
            "CMD-SHELL" => ["/bin/sh", "-c"].into_iter().map(str::to_owned).chain(rest.iter().cloned()).collect(),
            _ => return None,
        };

        let or = |nanos: u64, default: Duration| if nanos == 0 { default } else { Duration::from_nanos(nanos) };
        let start_period = Duration::from_nanos(check.start_period);
        let interval = or(check.interval, DEFAULT_PROBE_INTERVAL);
        Some(Self {
            command,
            interval,
            timeout: or(check.timeout, DEFAULT_PROBE_TIMEOUT),
            start_period,
            start_interval: or(check.start_interval, DEFAULT_START_INTERVAL),
            retries: if check.retries == 0 { DEFAULT_PROBE_RETRIES } else { check.retries },
        })
    }

    /// The time until the next regular check of a container of this age.
    fn pause(&self, course: Course, age: Duration) -> Duration {
        let is_starting = course.health == Health::Starting && age < self.start_period;
        if is_starting { self.start_interval.min(self.interval) } else { self.interval }
    }
}

/// The health of a container so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Course {
    /// The health to report.
    pub health: Health,
    /// Failures in a row that count.
    pub failures: u64,
}

impl Course {
    /// The state before the first probe.
    pub const START: Self = Self { health: Health::Starting, failures: 0 };

    /// The state after another probe. Pure.
    pub fn step(self, success: bool, within_start_period: bool, retries: u64) -> Self {
        if success {
            return Self { health: Health::Healthy, failures: 0 };
        }
        // Docker's rule: the start period ends with the first success.
        if within_start_period && self.health == Health::Starting {
            return self;
        }
        let failures = self.failures + 1;
        let health = if failures >= retries { Health::Unhealthy } else { self.health };
        Self { health, failures }
    }
}

/// One run of a container.
#[derive(Debug, Clone)]
pub struct Run {
    /// Its task.
    pub task: TaskId,
    /// The container.
    pub container: ContainerId,
    /// Start time, in milliseconds since the epoch.
    pub started_at: Option<u64>,
    /// Time since the start.
    pub age: Duration,
    /// The health that was known when the checks started, for example from the previous agent.
    pub known: Health,
}

impl Run {
    /// The container's first process; `None` once this run has ended.
    pub(crate) fn first_process(&self, shared: &Shared) -> Option<i32> {
        let state = shared.lock();
        let container = state.observed.tasks.get(&self.task)?.container.as_ref()?;
        if container.id == self.container && container.started_at == self.started_at { container.pid } else { None }
    }

    /// Puts into the task's status why it is not ready; empty = it is, or there is nothing to say.
    pub(crate) fn explain(&self, shared: &Shared, text: String) {
        let mut state = shared.lock();
        let Some(seen) = state.observed.tasks.get_mut(&self.task).filter(|seen| seen.not_ready != text) else { return };
        seen.not_ready = text;
        drop(state);
        shared.touch();
    }
}

/// Probes a container until it exits or the task is aborted.
pub async fn watch(shared: Arc<Shared>, probes: Arc<Semaphore>, run: Run, probe: Probe) {
    let started = Instant::now().checked_sub(run.age).unwrap_or_else(Instant::now);
    let mut course = Course { health: run.known, failures: 0 };
    let mut startup = None;
    if shared.config.checks_early && run.known == Health::Starting {
        startup = Some(Startup::new(&shared, &run, started).await);
    }

    // An adopted container is probed at once, since its known health is old.
    let is_adopted = run.age > probe.interval || run.known != Health::Starting;
    let mut due = Instant::now() + if is_adopted { Duration::ZERO } else { probe.pause(course, run.age) };

    loop {
        let early = match &mut startup {
            Some(startup) if course.health == Health::Starting => startup.check_early(&probes, &probe, due).await,
            _ => None,
        };
        let outcome = if let Some(result) = early {
            Outcome::Counts { result, age: started.elapsed() }
        } else {
            tokio::time::sleep_until(due).await;
            let Ok(turn) = probes.acquire().await else { return };
            if !shared.lock().runs(&run.container) {
                return;
            }
            check(&shared, &run, &probe, started.elapsed(), startup.as_mut(), turn).await
        };

        let result = match outcome {
            Outcome::Counts { result, age } => {
                course = course.step(result.success(), age < probe.start_period, probe.retries);
                Some(result)
            }
            Outcome::Temporary { result, why } => {
                // Docker forgets the failures so far at this point, too.
                course = Course::START;
                run.explain(&shared, why);
                Some(result)
            }
            Outcome::Unstarted(error) => {
                note_unstarted(&shared, &run, course, error).await;
                None
            }
            Outcome::Void => None,
        };

        if let Some(result) = result
            && !report(&shared, &run, course, result).await
        {
            return;
        }
        if course.health == Health::Healthy {
            startup = None;
        }
        due = Instant::now() + probe.pause(course, started.elapsed());
    }
}

/// What a check says about a container.
enum Outcome {
    /// `age`: that of the container when the check began.
    Counts { result: ProbeResult, age: Duration },
    /// A temporary server has answered.
    Temporary { result: ProbeResult, why: String },
    /// orch could not start the check, which says nothing about the application.
    Unstarted(String),
    /// The container was paused.
    Void,
}

/// Keeps the reason why a check could not be started. The health stays as it is.
async fn note_unstarted(shared: &Shared, run: &Run, course: Course, error: String) {
    // A check also fails to start if the container has just exited. That is no fault, but the engine learns of the exit a moment later.
    tokio::time::sleep(EXIT_REPORT_DELAY).await;
    if shared.engine.inspect(&run.container).map_or(true, |info| info.state.phase != Phase::Running) {
        return;
    }

    if course.health == Health::Starting {
        run.explain(shared, format!("orch cannot start the health check: {error}"));
    }
    let mut state = shared.lock();
    if let Some(seen) = state.observed.tasks.get_mut(&run.task)
        && seen.check_error != error
    {
        tracing::warn!(task = %run.task, error, "failed to start a health check, which does not count");
        seen.check_error = error;
    }
}

/// Runs a regular check on a container of this age.
async fn check(
    shared: &Arc<Shared>,
    run: &Run,
    probe: &Probe,
    age: Duration,
    startup: Option<&mut Startup>,
    turn: SemaphorePermit<'_>,
) -> Outcome {
    let container = &run.container;
    // A paused container cannot answer, and in a cluster it would be restarted for that.
    let is_paused = || shared.engine.inspect(container).is_ok_and(|info| info.state.phase == Phase::Paused);
    if is_paused() {
        return Outcome::Void;
    }

    let before = match &startup {
        Some(startup) => startup.local_server().await,
        None => None,
    };
    let pauses = shared.engine.pauses(container);
    let result = run_probe(shared, container, probe, probe.timeout).await;
    drop(turn);

    let result = match result {
        Ok(result) => result,
        Err(error) => return Outcome::Unstarted(error),
    };
    if !result.success() {
        let was_paused = is_paused() || shared.engine.pauses(container) != pauses;
        return if was_paused { Outcome::Void } else { Outcome::Counts { result, age } };
    }

    if let Some(startup) = startup
        && startup.has_met_temporary_server(before).await
    {
        return Outcome::Temporary { result, why: startup.explanation() };
    }
    Outcome::Counts { result, age }
}

/// Stores the result of a probe and wakes the reconcile loop; `false` if the container is gone.
pub(crate) async fn report(shared: &Arc<Shared>, run: &Run, course: Course, result: ProbeResult) -> bool {
    let Some(has_changed) = store(shared, run, course, result) else { return false };
    shared.touch();
    if has_changed {
        shared.journal.record_health(&run.container, course.health);
        let shared = shared.clone();
        let task = run.task.clone();
        // A failed write is logged; probing continues.
        let _ = tokio::task::spawn_blocking(move || shared.save_task(&task)).await;
    }
    true
}

/// Stores the result of a probe in the state. Returns whether the record has changed; `None` if the container is gone.
fn store(shared: &Shared, run: &Run, course: Course, result: ProbeResult) -> Option<bool> {
    let mut state = shared.lock();
    let seen = state.observed.tasks.get_mut(&run.task)?;
    if seen.container.as_ref().is_none_or(|c| c.id != run.container) {
        return None;
    }

    seen.health = course.health;
    seen.check_error.clear();
    if course.health != Health::Starting {
        seen.not_ready.clear();
    }

    seen.health_failures = if result.success() { 0 } else { seen.health_failures + 1 };
    if seen.health_log.len() == MAX_LOGGED_PROBES {
        seen.health_log.pop_front();
    }
    seen.health_log.push_back(result);

    let known = (course.health != Health::Starting)
        .then_some(KnownHealth { health: course.health, started_at: run.started_at });
    let has_changed = seen.record.health != known;
    let had_result = seen.record.health.is_some_and(|former| former.started_at == run.started_at);
    match course.health {
        Health::Healthy => (seen.record.was_healthy, seen.record.unready_runs) = (true, 0),
        Health::Unhealthy if !had_result => seen.record.unready_runs = seen.record.unready_runs.saturating_add(1),
        _ => {}
    }
    seen.record.health = known;
    Some(has_changed)
}

/// Runs one probe. Fails if orch could not start it; a command that is missing or not executable is a failed probe.
async fn run_probe(
    shared: &Arc<Shared>,
    container: &ContainerId,
    probe: &Probe,
    timeout: Duration,
) -> Result<ProbeResult, String> {
    let start = now_ns();
    let process = ProcessConfig { args: probe.command.clone(), ..ProcessConfig::default() };
    let engine = shared.engine.clone();
    let container = container.clone();
    let result =
        tokio::task::spawn_blocking(move || crate::health::probe::run(&engine, &container, process, timeout)).await;

    let (exit_code, output) = match result {
        Ok(Ok(outcome)) => outcome,
        Ok(Err(EngineError::NotStarted { code: 126 | 127, message })) => (None, message),
        Ok(Err(e)) => return Err(crate::chain(&e)),
        Err(e) => return Err(crate::chain(&e)),
    };
    Ok(ProbeResult { start, end: now_ns(), exit_code, output })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_failures_mean_unhealthy_and_one_success_healthy() {
        let mut course = Course::START;
        course = course.step(false, false, 2);
        assert_eq!(course.health, Health::Starting);
        course = course.step(false, false, 2);
        assert_eq!(course.health, Health::Unhealthy);
        course = course.step(true, false, 2);
        assert_eq!(course, Course { health: Health::Healthy, failures: 0 });
    }

    #[test]
    fn failures_in_the_start_period_count_only_after_a_success() {
        let course = Course::START.step(false, true, 1);
        assert_eq!(course, Course::START);
        let course = course.step(true, true, 1).step(false, true, 1);
        assert_eq!(course.health, Health::Unhealthy);
    }
}
