//! A task on this node: its observed container, its record, its status, and its restart policy.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use orch_api::error::{ErrorCode, ErrorDetail, Reason};
use orch_api::history::LastExit;
use orch_assignment::TaskAssignment;
use orch_engine::config::ContainerId;
use orch_spec::id::{NetworkName, TaskId};
use orch_spec::model::{Duration, EffectiveRestart, RestartCondition};
use orch_spec::task::{DesiredTask, Health, HiddenFiles, PublishedPort, TaskState, TaskStatus};
use serde::{Deserialize, Serialize};

use crate::state::retry_delay::retry_delay;

/// The state of a container in the engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContainerState {
    /// Created, never started.
    Created,
    /// Running.
    Running,
    /// Paused.
    Paused,
    /// Exited.
    Exited,
}

/// A task's container as observed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObservedContainer {
    /// Its id.
    pub id: ContainerId,
    /// Its name, unique among existing containers.
    pub name: String,
    /// Its state.
    pub state: ContainerState,
    /// Init process on the host while it runs.
    pub pid: Option<i32>,
    /// Code of the last run.
    pub exit_code: Option<i32>,
    /// Killed by the kernel because of lack of memory.
    pub oom_killed: bool,
    /// It did not exit by itself: its shim or host went down.
    pub lost: bool,
    /// Milliseconds since the epoch.
    pub created_at: u64,
    /// See `created_at`; of the last start.
    pub started_at: Option<u64>,
    /// See `created_at`; of the last exit.
    pub finished_at: Option<u64>,
    /// Image of the container.
    pub image_id: String,
    /// Where it mounts anonymous volumes.
    pub anonymous_volumes: Vec<String>,
}

/// Why a task failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskError {
    /// For people.
    pub message: String,
    /// Docker's code: 125, 126, 127.
    pub code: i32,
    /// For the request that waits for the start. Not stored: no request outlives the agent.
    #[serde(skip)]
    pub reason: Option<Reason>,
    /// When, in milliseconds since the epoch.
    pub at: u64,
}

impl From<TaskError> for ErrorDetail {
    fn from(error: TaskError) -> Self {
        Self::new(ErrorCode::Failed, error.message).with_reason(error.reason).with_exit_code(error.code)
    }
}

/// What is stored about a task in addition to the engine's data: one small file per task. Losing it in a power failure does no harm, since
/// no container runs then.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TaskRecord {
    /// The last restart generation that was executed.
    pub restart_generation: u64,
    /// It was stopped on request; its restart policy is suspended until the next requested start.
    pub stopped_by_request: bool,
    /// This run was sent its stop signal: as in Docker, its exit is then final.
    pub got_stop_signal: bool,
    /// A run of it has been healthy.
    pub was_healthy: bool,
    /// Runs in a row that have become unhealthy without having been healthy.
    pub unready_runs: u32,
    /// Restarts by policy so far.
    pub restarts: u32,
    /// Times of the restarts by policy since the last requested start, milliseconds since the epoch. [`counted_attempts`] selects those
    /// that count for `max_attempts`.
    pub attempts: Vec<u64>,
    /// End of the last good run, milliseconds since the epoch.
    pub good_run_ended_at: u64,
    /// Failed or short runs in a row: the exponent of the back-off.
    pub short_runs: u32,
    /// Ports as published by the running sandbox.
    pub ports: Vec<PublishedPort>,
    /// Why it could not be created or started.
    pub error: Option<TaskError>,
    /// Its `pre_start` steps have succeeded.
    pub pre_started: bool,
    /// The last probe result. The next agent starts with it, so that an agent restart does not make the task unavailable.
    pub health: Option<KnownHealth>,
    /// Set from the decision to stop it for `x-idle` until its next run takes connections.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sleep: Option<Sleep>,
    /// How often it has fallen asleep.
    pub sleeps: u64,
    /// Set while an exited container is being started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub begun_start: Option<BegunStart>,
    /// The exit before the last start by its restart policy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_exit: Option<LastExit>,
}

/// What a start has overwritten in the record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BegunStart {
    /// The run before it; see [`ObservedContainer::started_at`].
    pub former_run: Option<u64>,
    /// See [`TaskRecord::restart_generation`].
    pub restart_generation: u64,
    /// See [`TaskRecord::stopped_by_request`].
    pub stopped_by_request: bool,
}

/// A container as it was when it fell asleep.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sleep {
    /// The run that ends; see [`ObservedContainer::started_at`].
    pub run: Option<u64>,
    /// Its health, which it keeps.
    pub health: Health,
    /// The ports on which it listened.
    pub ports: BTreeSet<u16>,
    /// [`TaskAssignment::wakes`].
    pub wakes: u64,
}

/// The last probe result of one run of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownHealth {
    /// The result.
    pub health: Health,
    /// When that run began; see [`ObservedContainer::started_at`].
    pub started_at: Option<u64>,
}

/// The operation in progress on a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Activity {
    /// Creating its container.
    Creating,
    /// Creating its network namespace and starting it.
    Starting,
    /// Stopping it.
    Stopping,
    /// Pausing or unpausing it, or changing its networks.
    Pausing,
    /// Removing it.
    Removing,
}

/// Everything that this node knows about one task.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ObservedTask {
    /// Its container, if there is one.
    pub container: Option<ObservedContainer>,
    /// Its network namespace exists.
    pub sandbox: bool,
    /// The networks that its namespace is connected to.
    pub attached: BTreeSet<NetworkName>,
    /// Networks that its namespace could not be connected to, and why.
    pub unattached: BTreeMap<NetworkName, String>,
    /// Duration of the network setup before its last start, in ns: creating the namespace and attaching the name server.
    pub network_time: u64,
    /// The operation in progress; no other one is planned meanwhile.
    pub activity: Option<Activity>,
    /// Its health by the last probe.
    pub health: Health,
    /// The latest probes of this run, oldest first.
    pub health_log: VecDeque<ProbeResult>,
    /// Failed probes in a row.
    pub health_failures: u64,
    /// Why orch could not start the last probe; empty if it could.
    pub check_error: String,
    /// The latest output of its hooks, oldest first, each with the time of the hook's end in ns since 1970.
    pub hook_output: VecDeque<(i64, String)>,
    /// Why a `post_start` hook of this run has failed. It is known before the container stops, unlike the error of the record.
    pub hook_failure: Option<String>,
    /// The control plane that had it created; empty for a standalone container.
    pub cluster: String,
    /// The TCP ports that its image exposes, once a route needs them.
    pub image_ports: Option<Vec<u16>>,
    /// The volumes that hide newer files of its image, since its last requested start.
    pub hidden_files: Vec<HiddenFiles>,
    /// A watcher of `x-idle` runs for it.
    pub is_watched: bool,
    /// A connection or a session has come since that watcher last looked.
    pub must_wake: bool,
    /// A stop waits for its grace period to end.
    pub is_in_grace_period: bool,
    /// Open sessions of `exec` and `attach`.
    pub sessions: usize,
    /// Stand-ins of `debug`, which use its network namespace while its container does not run.
    pub stand_ins: usize,
    /// When the kernel last killed one of its processes for lack of memory while it kept running, in milliseconds since the epoch.
    pub memory_kill_at: Option<u64>,
    /// When it was last killed at the end of its `stop_grace_period`, in milliseconds since the epoch.
    pub stop_timeout_at: Option<u64>,
    /// Why its readiness condition is not met yet.
    pub not_ready: String,
    /// See `TaskStatus::sockets`; with the start of that run.
    pub sockets: Option<(Option<u64>, orch_spec::task::Sockets)>,
    /// Why it cannot sleep.
    pub sleep_problem: String,
    /// Its current record.
    pub record: TaskRecord,
    /// The record as last written to its file; the default if there is no file.
    pub saved: TaskRecord,
}

/// One run of a health probe.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProbeResult {
    /// When it began, ns since the epoch.
    pub start: i64,
    /// When it ended, ns since the epoch.
    pub end: i64,
    /// Its exit code; `None` if it could not run, or not end in time.
    pub exit_code: Option<i32>,
    /// The beginning of its output, or why it has no exit code.
    pub output: String,
}

impl ProbeResult {
    /// Whether the container is well.
    pub fn success(&self) -> bool {
        self.exit_code == Some(0)
    }
}

/// The sleep of a task that counts as running because of it: it is being stopped, sleeps, or wakes.
pub(crate) fn sleep_of<'s>(task: &TaskAssignment, seen: &'s ObservedTask) -> Option<&'s Sleep> {
    let sleep = seen.record.sleep.as_ref()?;

    let is_wanted = matches!(task.desired, DesiredTask::Running | DesiredTask::Paused);
    let is_restart_requested = seen.record.restart_generation < task.restart_generation;
    if !is_wanted || is_restart_requested || seen.record.error.is_some() {
        return None;
    }

    let is_running = seen.container.as_ref().is_some_and(|container| container.state == ContainerState::Running);
    (seen.is_asleep() || is_running).then_some(sleep)
}

impl ObservedContainer {
    /// Whether it has processes: it is running or paused.
    pub(crate) fn is_alive(&self) -> bool {
        matches!(self.state, ContainerState::Running | ContainerState::Paused)
    }
}

impl ObservedTask {
    /// Whether it has a container that is running or paused.
    pub(crate) fn is_alive(&self) -> bool {
        self.container.as_ref().is_some_and(ObservedContainer::is_alive)
    }

    /// Its record, if that differs from its file.
    pub(crate) fn unsaved_record(&self) -> Option<TaskRecord> {
        (self.record != self.saved).then(|| self.record.clone())
    }

    /// Whether its last run is the one that has fallen asleep.
    pub(crate) fn is_asleep(&self) -> bool {
        self.record
            .sleep
            .as_ref()
            .zip(self.container.as_ref())
            .is_some_and(|(sleep, container)| sleep.run == container.started_at)
    }

    /// Whether it may fall asleep. It counts as ready then, so it must be.
    pub(crate) fn may_sleep(&self) -> bool {
        self.sessions == 0 && self.activity.is_none() && matches!(self.health, Health::None | Health::Healthy)
    }

    /// The last probe, if it failed.
    pub fn failed_probe(&self) -> Option<&ProbeResult> {
        self.health_log.back().filter(|probe| !probe.success())
    }
}

/// Tasks by id.
pub type ObservedTasks = BTreeMap<TaskId, ObservedTask>;

/// First delay before a restart, milliseconds: Docker's, so that services tuned to it behave the same.
pub const BACKOFF_FIRST_MS: u64 = 100;
/// Longest delay, milliseconds: Docker's.
pub const BACKOFF_LAST_MS: u64 = 60_000;
/// Between two tries of a restart that lacks something, such as its disk.
const FAILED_START_DELAY_MS: u64 = 2_000;
/// How long an unhealthy run may take to get healthy for the first time, milliseconds. It doubles with each such run in a row.
const START_TIMEOUT_FIRST_MS: u64 = 120_000;
const START_TIMEOUT_LAST_MS: u64 = 86_400_000;
/// A run that lasted this long counts as good and resets the back-off, milliseconds: Docker's.
pub const GOOD_RUN_MS: u64 = 10_000;

/// Attempts kept in a record, so that it stays small. A policy that allows more of them allows any number.
const MAX_KEPT_ATTEMPTS: usize = 10_000;

impl TaskRecord {
    /// Takes back a start that the former agent has counted and not carried out, so that it is planned again.
    pub(crate) fn settle_begun_start(&mut self, last_run: Option<u64>) {
        if let Some(begun) = self.begun_start.take().filter(|begun| begun.former_run == last_run) {
            self.restart_generation = begun.restart_generation;
            self.stopped_by_request = begun.stopped_by_request;
        }
    }

    /// Counts a start by the restart policy.
    pub fn note_attempt(&mut self, now: u64) {
        self.restarts = self.restarts.saturating_add(1);
        self.attempts.push(now);
        let surplus = self.attempts.len().saturating_sub(MAX_KEPT_ATTEMPTS);
        self.attempts.drain(..surplus);
    }

    /// Counts an exit of its container.
    pub fn note_exit(&mut self, started_at: u64, finished_at: u64) {
        if finished_at.saturating_sub(started_at) >= GOOD_RUN_MS {
            self.short_runs = 0;
            self.good_run_ended_at = finished_at;
        } else {
            self.short_runs = self.short_runs.saturating_add(1);
        }
    }

    /// Counts a requested start, which resets the restart policy.
    pub fn note_request(&mut self) {
        self.short_runs = 0;
        self.attempts.clear();
    }
}

/// Restarts that count for `max_attempts`: those within `window` before the exit, as in Swarm; without a `window`, those since the last
/// good run. A service that fails rarely is therefore always restarted.
fn counted_attempts(policy: &EffectiveRestart, finished_at: u64, record: &TaskRecord) -> usize {
    let window = policy.window.map(|window| u64::try_from(window.as_millis()).unwrap_or(u64::MAX));
    let from = match window.filter(|window| *window > 0) {
        Some(window) => finished_at.saturating_sub(window),
        None => record.good_run_ended_at,
    };
    record.attempts.iter().filter(|at| **at > from).count()
}

/// The decision of a restart policy about an exited container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Restart {
    /// No restart.
    Never,
    /// Restart at this time, milliseconds since the epoch.
    At(u64),
}

impl Restart {
    /// The same, or at once if its wait begins at a time of the future: the clock has gone back since.
    pub(crate) fn counted_from(self, beginning: u64, now: u64) -> Self {
        match self {
            Self::At(_) if orch_spec::StoredTime::exact(beginning).read(now).is_none() => Self::At(0),
            restart => restart,
        }
    }
}

/// Applies a restart policy to an exited container.
///
/// The delay is Docker's: 100 ms after the first short run, doubled with each further one, at most a minute. A `delay` in the stack file
/// replaces it.
pub fn restart(policy: Option<EffectiveRestart>, exit_code: i32, finished_at: u64, record: &TaskRecord) -> Restart {
    let Some(policy) = policy else { return Restart::Never };
    let wanted = match policy.condition {
        RestartCondition::None => false,
        RestartCondition::OnFailure => exit_code != 0,
        RestartCondition::Any => true,
    };
    let is_used_up = |most: u32| counted_attempts(&policy, finished_at, record) >= most as usize;
    if !wanted || record.stopped_by_request || record.got_stop_signal || policy.max_attempts.is_some_and(is_used_up) {
        return Restart::Never;
    }

    let wait = match policy.delay {
        Some(delay) => u64::try_from(delay.as_millis()).unwrap_or(0),
        None => retry_delay(BACKOFF_FIRST_MS, record.short_runs.saturating_sub(1), BACKOFF_LAST_MS),
    };
    Restart::At(finished_at.saturating_add(wait))
}

/// The restart policy of a task. For a job, all attempts count, however long they took.
fn policy_of(task: &TaskAssignment) -> Option<EffectiveRestart> {
    let policy = task.restart_policy()?;
    let window = policy.window.or(task.spec.deploy.mode.is_job().then_some(Duration::from_nanos(i64::MAX)));
    Some(EffectiveRestart { window, ..policy })
}

/// Decides whether an exited container of a task is restarted. One that went down with its host or shim is restarted as with the policy
/// `always` if its service would lack a replica otherwise.
pub fn after_exit(task: &TaskAssignment, container: &ObservedContainer, record: &TaskRecord, now: u64) -> Restart {
    const ALWAYS: EffectiveRestart = EffectiveRestart {
        condition: RestartCondition::Any,
        delay: None,
        max_attempts: None,
        window: None,
        unless_stopped: false,
    };
    let policy = match task.one_off {
        true => None,
        false if container.lost && task.comes_back => Some(ALWAYS),
        false => policy_of(task),
    };
    // A program that is stopped for its health has failed, also if it then exits with 0.
    let code = if heals(task) && turned_unhealthy(container, record) { 1 } else { container.exit_code.unwrap_or(0) };
    let finished_at = container.finished_at.unwrap_or(now);

    // A start that has failed before the engine leaves the container's times as they were.
    match (restart(policy, code, finished_at, record).counted_from(finished_at, now), &record.error) {
        (Restart::At(at), Some(error)) if error.at > at => {
            Restart::At(error.at.saturating_add(FAILED_START_DELAY_MS)).counted_from(error.at, now)
        }
        (restart, _) => restart,
    }
}

/// Whether a task has been healthy, and this run of it is unhealthy. One that never was healthy is left to `up` and to
/// rolling updates, which report its probe.
fn turned_unhealthy(container: &ObservedContainer, record: &TaskRecord) -> bool {
    let unhealthy = KnownHealth { health: Health::Unhealthy, started_at: container.started_at };
    record.was_healthy && record.health == Some(unhealthy)
}

/// Whether a task that hangs is restarted. `restart` alone does not ask for that on a single host, as in Compose.
fn heals(task: &TaskAssignment) -> bool {
    task.in_cluster || task.spec.deploy.restart_policy.is_some()
}

/// Whether a container of a stack hangs, and only the lack of a `deploy.restart_policy` keeps it from a restart.
pub(crate) fn lacks_policy_to_heal(task: &TaskAssignment, seen: &ObservedTask) -> bool {
    let running = seen.container.as_ref().filter(|container| container.is_alive());
    let hangs = running.is_some_and(|container| turned_unhealthy(container, &seen.record));
    hangs && !heals(task) && !task.one_off && !task.stack.is_empty()
}

/// Whether a running container is stopped because it is unhealthy. Only one that its policy restarts is.
pub fn restarts_for_health(
    task: &TaskAssignment,
    container: &ObservedContainer,
    record: &TaskRecord,
    now: u64,
) -> bool {
    let stopped = || ObservedContainer { finished_at: Some(now), lost: false, ..container.clone() };
    heals(task)
        && turned_unhealthy(container, record)
        && !may_still_start(container, record, now)
        && after_exit(task, &stopped(), record, now) != Restart::Never
}

/// Whether a run that has not been healthy yet gets more time. After a crash, a database may need far longer than its `start_period`.
fn may_still_start(container: &ObservedContainer, record: &TaskRecord, now: u64) -> bool {
    let age_ms = container.started_at.and_then(|at| orch_spec::StoredTime::exact(at).age_ms(now));
    age_ms.is_some_and(|age_ms| age_ms < start_timeout_ms(record.unready_runs))
}

/// `unready_runs` includes the present run.
fn start_timeout_ms(unready_runs: u32) -> u64 {
    let Some(earlier_runs) = unready_runs.checked_sub(1) else { return 0 };
    retry_delay(START_TIMEOUT_FIRST_MS, earlier_runs, START_TIMEOUT_LAST_MS)
}

/// Decides whether a failed creation or first start is retried: as if the container had exited then. Never for standalone containers and
/// one-offs, since a client waits for the outcome.
pub fn retry(task: &TaskAssignment, record: &TaskRecord) -> Restart {
    match &record.error {
        Some(error) if !task.one_off && !task.stack.is_empty() => {
            restart(policy_of(task), error.code, error.at, record)
        }
        _ => Restart::Never,
    }
}

/// The status to report for a task: a pure function of its desired and observed state.
pub fn status(desired: &TaskAssignment, seen: Option<&ObservedTask>, now: u64) -> TaskStatus {
    let none = ObservedTask::default();
    let seen = seen.unwrap_or(&none);
    let record = &seen.record;
    let container = seen.container.as_ref();
    let running = seen.is_alive();
    let error = record.error.as_ref();
    let state = state(desired, seen, now);
    let wanted = desired.desired == DesiredTask::Running;
    let sleep = sleep_of(desired, seen);

    TaskStatus {
        task: desired.id.clone(),
        state,
        container: container.map(|c| c.id.0.clone()).unwrap_or_default(),
        pid: if running { container.and_then(|c| c.pid) } else { None },
        image_id: container.map(|c| c.image_id.clone()).unwrap_or_default(),
        exit_code: if running || sleep.is_some() { None } else { container.and_then(|c| c.exit_code) },
        oom_killed: container.is_some_and(|c| c.oom_killed),
        memory_kill_at: seen.memory_kill_at,
        stop_timeout_at: seen.stop_timeout_at,
        health: sleep.map_or(if running { seen.health } else { Health::None }, |sleep| sleep.health),
        sleeping: sleep.is_some() && !running,
        sleeps: record.sleeps.saturating_sub((running && seen.is_asleep()).into()),
        confirmed_stop: desired.unconfirmed_stop,
        image_ports: seen.image_ports.clone(),
        hidden_files: seen.hidden_files.clone(),
        sockets: match (&seen.sockets, container) {
            (Some((run, found)), Some(container)) if running && *run == container.started_at => Some(found.clone()),
            _ => None,
        },
        health_output: seen.failed_probe().map_or(&seen.not_ready, |probe| &probe.output).clone(),
        restarts: record.restarts,
        restart_generation: record.restart_generation,
        error: error.map(|e| e.message.clone()).unwrap_or_default(),
        error_code: error.map(|e| e.code),
        reason: error
            .filter(|e| e.reason == Some(orch_api::error::Reason::PortInUse))
            .map(|_| orch_spec::task::StatusReason::PortInUse),
        again: wanted
            && state == TaskState::Failed
            && match container.filter(|container| container.state == ContainerState::Exited) {
                Some(exited) => after_exit(desired, exited, record, now) != Restart::Never,
                None => retry(desired, record) != Restart::Never,
            },
        note: seen.sleep_problem.clone(),
        created_at: container.map(|c| c.created_at),
        // It does not count as started while its `post_start` hooks run.
        started_at: if state == TaskState::Created { None } else { container.and_then(|c| c.started_at) },
        finished_at: container.and_then(|c| c.finished_at),
        ports: if running || sleep.is_some() { record.ports.clone() } else { Vec::new() },
        anonymous_volumes: container.map(|c| c.anonymous_volumes.clone()).unwrap_or_default(),
    }
}

/// Whether `post_start` hooks are part of its start.
pub(crate) fn has_start_hooks(task: &TaskAssignment) -> bool {
    !task.spec.post_start.is_empty()
}

pub(crate) fn state(desired: &TaskAssignment, seen: &ObservedTask, now: u64) -> TaskState {
    if sleep_of(desired, seen).is_some() {
        return TaskState::Running;
    }

    let is_wanted = matches!(desired.desired, DesiredTask::Running | DesiredTask::Paused);
    match (seen.activity, seen.container.as_ref().map(|container| container.state)) {
        // The container is the last thing that a creation makes, and `create` ends as soon as a status names it.
        (Some(Activity::Creating), Some(ContainerState::Created)) => return TaskState::Created,
        (Some(Activity::Creating), _) => return TaskState::Preparing,
        // Not `Starting`, which counts as started: dependent services would start before this one has a network and a name, or although it
        // fails.
        (Some(Activity::Starting), Some(ContainerState::Created)) if is_wanted => return TaskState::Created,
        (Some(Activity::Starting), Some(ContainerState::Running)) if is_wanted && has_start_hooks(desired) => {
            return TaskState::Created;
        }
        (Some(Activity::Starting), Some(ContainerState::Running | ContainerState::Paused)) => {}
        (Some(Activity::Starting), _) => return TaskState::Starting,
        (Some(Activity::Stopping | Activity::Removing), _) => return TaskState::Stopping,
        (Some(Activity::Pausing) | None, _) => {}
    }

    let Some(container) = &seen.container else {
        return match desired.desired {
            DesiredTask::Removed if !seen.sandbox => TaskState::Removed,
            DesiredTask::Removed => TaskState::Stopping,
            _ if seen.record.error.is_some() => TaskState::Failed,
            _ => TaskState::Assigned,
        };
    };

    match container.state {
        ContainerState::Running => TaskState::Running,
        ContainerState::Paused => TaskState::Paused,
        ContainerState::Created if seen.record.error.is_some() => TaskState::Failed,
        ContainerState::Created => TaskState::Created,
        // Its sandbox may still hold connections.
        ContainerState::Exited
            if desired.desired == DesiredTask::Stopped && desired.idle_ms.is_some() && seen.sandbox =>
        {
            TaskState::Stopping
        }
        ContainerState::Exited if desired.desired == DesiredTask::Running => {
            state_after_exit(desired, container, &seen.record, now)
        }
        ContainerState::Exited => TaskState::Exited,
    }
}

/// The state of a task that is to run, and whose container has exited.
fn state_after_exit(task: &TaskAssignment, container: &ObservedContainer, record: &TaskRecord, now: u64) -> TaskState {
    if record.restart_generation < task.restart_generation {
        return TaskState::Restarting;
    }

    // A container of a stack that cannot start again is no crash loop: its exit code is that of an earlier run.
    let cannot_start = record.error.is_some() && !task.one_off && !task.stack.is_empty();
    if !cannot_start && after_exit(task, container, record, now) != Restart::Never {
        return TaskState::Restarting;
    }

    if record.error.is_some() { TaskState::Failed } else { TaskState::Exited }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use orch_spec::model::{DeployMode, DeployRestartPolicy, ServiceSpec};

    use super::*;

    const MINUTE: u64 = 60_000;

    fn policy(condition: RestartCondition, max_attempts: Option<u32>, window: Option<Duration>) -> EffectiveRestart {
        EffectiveRestart { condition, delay: None, max_attempts, window, unless_stopped: false }
    }

    /// How often a container that fails after each run of this length is restarted; 50 stands for always.
    fn restarts(policy: EffectiveRestart, run: u64, record: &mut TaskRecord) -> usize {
        let mut now = 1_000_000_000;
        for done in 0..50 {
            record.note_exit(now, now + run);
            let Restart::At(at) = restart(Some(policy), 1, now + run, record) else { return done };
            record.note_attempt(at);
            now = at;
        }
        50
    }

    #[test]
    fn start_counts_after_a_crash_only_if_the_container_has_run() {
        let settled = |last_run| {
            let begun_start = Some(BegunStart { former_run: Some(1), restart_generation: 4, stopped_by_request: true });
            let mut record = TaskRecord { restart_generation: 5, begun_start, ..TaskRecord::default() };
            record.settle_begun_start(Some(last_run));
            (record.restart_generation, record.stopped_by_request, record.begun_start)
        };
        assert_eq!([settled(1), settled(2)], [(4, true, None), (5, false, None)]);
    }

    #[test]
    fn time_to_get_healthy_doubles_up_to_a_day() {
        let minutes = [0, 1, 2, 3, 11, u32::MAX].map(|runs| start_timeout_ms(runs) / MINUTE);
        assert_eq!(minutes, [0, 2, 4, 8, 1440, 1440]);
    }

    #[test]
    fn attempts_outside_the_window_do_not_count() {
        let policy = policy(RestartCondition::Any, Some(3), Some(Duration::from_secs(120)));
        assert_eq!(restarts(policy, 1_000, &mut TaskRecord::default()), 3);
        assert_eq!(restarts(policy, 30_000, &mut TaskRecord::default()), 3, "three within two minutes");
        assert_eq!(restarts(policy, 50 * MINUTE, &mut TaskRecord::default()), 50);
    }

    #[test]
    fn on_failure_attempts_reset_after_a_good_run_or_manual_start() {
        let policy = policy(RestartCondition::OnFailure, Some(2), None);
        let mut record = TaskRecord::default();
        assert_eq!(restarts(policy, 1_000, &mut record), 2);
        record.note_request();
        assert_eq!(restarts(policy, 1_000, &mut record), 2, "as often as the first time");
        assert_eq!(restarts(policy, MINUTE, &mut TaskRecord::default()), 50);
    }

    #[test]
    fn all_failed_attempts_of_a_job_count_and_success_ends_it() {
        let mut spec = ServiceSpec::default();
        spec.deploy.mode = DeployMode::ReplicatedJob;
        spec.deploy.restart_policy = Some(DeployRestartPolicy { max_attempts: Some(2), ..Default::default() });
        let task = TaskAssignment { spec: Arc::new(spec), ..TaskAssignment::default() };
        let policy = policy_of(&task).expect("the file has one");
        assert_eq!(restarts(policy, 50 * MINUTE, &mut TaskRecord::default()), 2);
        assert_eq!(restart(Some(policy), 0, MINUTE, &TaskRecord::default()), Restart::Never);
    }

    #[test]
    fn restart_delay_starts_at_100_ms_and_doubles() {
        let policy = Some(policy(RestartCondition::Any, None, None));
        let mut record = TaskRecord::default();
        let mut wait = |run| {
            record.note_exit(0, run);
            match restart(policy, 1, run, &record) {
                Restart::At(at) => at - run,
                Restart::Never => panic!("it is always restarted"),
            }
        };
        assert_eq!([wait(50), wait(50), wait(50)], [100, 200, 400]);
        assert_eq!([wait(GOOD_RUN_MS), wait(50)], [100, 100], "a good run resets it");
    }
}
