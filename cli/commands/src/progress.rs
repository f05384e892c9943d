//! Follows a stack until it reaches the desired state: applies the changes of the control plane, evaluates them (purely), and prints them.

pub(crate) mod build;
pub(crate) mod interruption;
pub(crate) mod transfer;
mod writer;

use std::collections::{BTreeMap, BTreeSet};

use orch_api::control::{
    NetworkView, ServiceView, StackChange, StackView, TaskView, UpdateState, VolumeView, WaitView,
};
use orch_api::service::UpdateView;
use orch_spec::assignment::{DesiredTask, Health, TaskState};

use writer::Phase;
pub(crate) use writer::{ProgressWriter, Step};

/// The observed state of a stack: the sum of all changes of its watch stream.
#[derive(Debug, Default)]
pub(crate) struct ObservedStack {
    /// Services by name.
    pub services: BTreeMap<String, ServiceView>,
    /// Tasks by id.
    pub tasks: BTreeMap<String, TaskView>,
    /// Networks by name.
    pub networks: BTreeMap<String, NetworkView>,
    /// Volumes by name.
    pub volumes: BTreeMap<String, VolumeView>,
    /// The stack has been removed.
    pub gone: bool,
    /// Rolling updates that began at this log index or later are waited for. `None` = none.
    pub since: Option<u64>,
    /// Whether the first message, which holds the whole stack, has arrived.
    known: bool,
    /// Restarts of each task by its restart policy when it was first observed.
    restarts: BTreeMap<String, u32>,
    first_desired: interruption::FirstDesired,
    /// Services that must keep a task that is to run.
    expected: BTreeSet<String>,
}

impl ObservedStack {
    /// An empty state that waits for updates from this log index on.
    pub(crate) fn since(since: Option<u64>) -> Self {
        Self { since, ..Self::default() }
    }

    /// The rolling update of a service, if it is waited for.
    pub(crate) fn update(&self, service: &str) -> Option<&UpdateView> {
        let update = self.services.get(service)?.update.as_ref()?;
        self.since.is_some_and(|since| update.begun >= since).then_some(update)
    }

    /// Whether an update of a service is in progress, whichever command has begun it.
    fn is_rolling(&self, service: &str) -> bool {
        let update = self.services.get(service).and_then(|service| service.update.as_ref());
        update.is_some_and(|update| matches!(update.state, UpdateState::Updating | UpdateState::RollingBack))
    }

    /// Tasks that have failed during the update of their service; they may be gone when it completes.
    pub(crate) fn failed_in_update(&self) -> impl Iterator<Item = &TaskView> {
        self.tasks.values().filter(|task| {
            let bad = match task.status.state {
                TaskState::Failed | TaskState::Restarting => true,
                TaskState::Exited => code(task) != 0,
                _ => task.status.health == Health::Unhealthy,
            };
            // The failure that starts a rollback makes its task out of date in the same step.
            bad && (self.is_updated_to(task) || self.is_blamed(task))
        })
    }

    /// Whether the failure of a task's container has stopped an update.
    pub(crate) fn is_blamed(&self, task: &TaskView) -> bool {
        self.update(&task.service).is_some_and(|update| update.failed_container.as_ref() == Some(&task.container_name))
    }

    /// Whether a task was created by an update that is waited for.
    pub(crate) fn is_updated_to(&self, task: &TaskView) -> bool {
        let service = self.services.get(&task.service);
        // Its `pre_start` steps run in services of their own.
        let job = service.and_then(|service| service.job.as_ref()?.run.as_ref()).map(|run| &run.job);
        task.up_to_date && self.update(job.unwrap_or(&task.service)).is_some()
    }

    /// Restarts of a task by its restart policy since it was first observed.
    fn restarts(&self, task: &TaskView) -> u32 {
        let before = self.restarts.get(&task.id).copied().unwrap_or(task.status.restarts);
        task.status.restarts.saturating_sub(before)
    }

    /// Whether the state of the stack is known.
    pub(crate) fn is_known(&self) -> bool {
        self.known
    }

    /// Applies a change and returns the progress that it causes.
    pub(crate) fn fold(&mut self, change: StackChange) -> Vec<Step> {
        self.known = true;
        match change {
            StackChange::Stack { stack } => self.replace(*stack),
            StackChange::Task { task, .. } => {
                let step = traced_step(&task);
                self.restarts.entry(task.id.clone()).or_insert(task.status.restarts);
                self.first_desired.note(&task);
                self.tasks.insert(task.id.clone(), *task);
                vec![step]
            }
            StackChange::TaskRemoved { id, container_name, .. } => {
                self.tasks.remove(&id);
                vec![done(format!("container {container_name}"), "Removed")]
            }
            StackChange::Network { network, .. } => {
                let known = self.networks.get(&network.name).is_some_and(|old| old.removing == network.removing);
                if known {
                    // Only its endpoints changed.
                    self.networks.insert(network.name.clone(), *network);
                    return Vec::new();
                }
                let word = if network.removing { "Removing" } else { "Created" };
                let step = Step { settled: !network.removing, ..done(format!("network {}", network.name), word) };
                self.networks.insert(network.name.clone(), *network);
                vec![step]
            }
            StackChange::NetworkRemoved { name, kept, .. } => {
                self.networks.remove(&name);
                if kept { Vec::new() } else { vec![done(format!("network {name}"), "Removed")] }
            }
            StackChange::Volume { volume, .. } => {
                let same = |old: &VolumeView| old.removing == volume.removing && old.error == volume.error;
                if self.volumes.get(&volume.name).is_some_and(same) {
                    // Only its users changed.
                    self.volumes.insert(volume.name.clone(), *volume);
                    return Vec::new();
                }
                let word = if volume.removing { "Removing" } else { "Created" };
                let failed = !volume.error.is_empty();
                let word = if failed { format!("Error: {}", volume.error) } else { word.to_owned() };
                let resource = format!("volume {}", volume.name);
                let step = Step { resource, word, settled: !volume.removing || failed, failed, ..Step::default() };
                self.volumes.insert(volume.name.clone(), *volume);
                vec![step]
            }
            StackChange::VolumeRemoved { name, kept, .. } => {
                self.volumes.remove(&name);
                if kept { Vec::new() } else { vec![done(format!("volume {name}"), "Removed")] }
            }
            StackChange::Removed { .. } => {
                self.gone = true;
                Vec::new()
            }
        }
    }

    fn replace(&mut self, stack: StackView) -> Vec<Step> {
        self.services = stack.services.into_iter().map(|s| (s.name.clone(), s)).collect();
        // An update that is already in progress is waited for as well.
        let active = self
            .services
            .values()
            .filter_map(|s| s.update.as_ref())
            .filter(|u| matches!(u.state, UpdateState::Updating | UpdateState::RollingBack))
            .map(|u| u.begun)
            .min();
        self.since = self.since.map(|since| active.map_or(since, |begun| begun.min(since)));
        self.networks = stack.networks.into_iter().map(|n| (n.name.clone(), n)).collect();
        self.volumes = stack.volumes.into_iter().map(|v| (v.name.clone(), v)).collect();
        stack.tasks.iter().for_each(|task| self.first_desired.note(task));
        self.tasks = stack.tasks.into_iter().map(|t| (t.id.clone(), t)).collect();
        self.tasks.values().map(traced_step).collect()
    }
}

/// The step of a task, which also extends the span of its service.
fn traced_step(task: &TaskView) -> Step {
    let step = task_step(task);
    if task.desired == DesiredTask::Running {
        crate::trace::note("service", &task.service, step.failed);
    }
    step
}

/// [`WaitView::kind`]: what a task waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WaitKind {
    /// A node: its own, which is down, or one to run on.
    Node,
    /// Other replicas of its service.
    Sibling,
    /// Other tasks of its job.
    Turn,
    /// All others, also those of a newer agent.
    Other,
}

impl WaitKind {
    fn of(wait: &WaitView) -> Self {
        match wait.kind.as_str() {
            "node" => Self::Node,
            "sibling" => Self::Sibling,
            "turn" => Self::Turn,
            _ => Self::Other,
        }
    }
}

/// Evaluates the rolling update of a service.
fn judge_update(service: &str, update: &UpdateView) -> Judgement {
    let why = if update.message.is_empty() { String::new() } else { format!(": {}", update.message) };
    match update.state {
        UpdateState::Paused => Judgement::Bad(format!("the update of service {service} is paused{why}")),
        UpdateState::RollbackPaused => Judgement::Bad(format!("the rollback of service {service} is paused{why}")),
        UpdateState::RolledBack if !update.asked => {
            Judgement::Bad(format!("the update of service {service} was rolled back{why}"))
        }
        UpdateState::Updating | UpdateState::RollingBack => Judgement::Waiting,
        UpdateState::Completed | UpdateState::RolledBack | UpdateState::Other(_) => Judgement::Good,
    }
}

fn done(resource: String, word: &str) -> Step {
    Step { resource, word: word.to_owned(), settled: true, failed: false, ..Step::default() }
}

/// State of a task in a word or short phrase.
pub(crate) fn task_step(task: &TaskView) -> Step {
    let status = &task.status;
    let removing = task.desired == DesiredTask::Removed;
    let mut phase = Phase::Other;
    let mut in_phase = |its: Phase, word: String| {
        phase = its;
        word
    };
    let (word, settled, failed) = match status.state {
        _ if !task.blocked.is_empty() => (format!("Error: {}", task.blocked), true, true),
        // Its health no longer matters; it may still wait for services that depend on it.
        TaskState::Starting | TaskState::Running | TaskState::Paused | TaskState::Restarting | TaskState::Failed
            if removing =>
        {
            ("Removing".to_owned(), false, false)
        }
        _ if !removing && is_on_lost_node(task) => {
            (in_phase(Phase::Delayed, format!("Waiting for {}", wait_reasons(task))), false, false)
        }
        TaskState::Running | TaskState::Paused if task.desired == DesiredTask::Stopped => {
            ("Stopping".to_owned(), false, false)
        }
        TaskState::Pending => match task.waiting_on.first() {
            Some(wait) => (in_phase(Phase::Delayed, format!("Waiting for {}", wait.text)), false, false),
            None => ("Waiting".to_owned(), false, false),
        },
        TaskState::Preparing if !status.note.is_empty() => (sentence(&status.note), false, false),
        TaskState::Assigned | TaskState::Preparing => ("Creating".to_owned(), false, false),
        TaskState::Created => {
            (in_phase(Phase::Created, "Created".to_owned()), task.desired == DesiredTask::Created, false)
        }
        TaskState::Starting => (in_phase(Phase::Started, "Starting".to_owned()), false, false),
        TaskState::Running | TaskState::Paused if task.again => {
            // It keeps running until other replicas of its service are available.
            let held = task.waiting_on.iter().find(|wait| WaitKind::of(wait) == WaitKind::Sibling);
            (
                held.map_or("Restarting".to_owned(), |wait| {
                    in_phase(Phase::Delayed, format!("Waiting for {}", wait.text))
                }),
                false,
                false,
            )
        }
        TaskState::Running => match status.health {
            // An update has not replaced it yet.
            Health::None if !task.up_to_date => (writer::RUNNING.to_owned(), true, false),
            Health::None => (in_phase(Phase::Started, writer::STARTED.to_owned()), true, false),
            Health::Starting => (in_phase(Phase::Started, "Started, not healthy yet".to_owned()), false, false),
            Health::Healthy => ("Healthy".to_owned(), true, false),
            Health::Unhealthy => ("Unhealthy".to_owned(), true, true),
        },
        TaskState::Paused => ("Paused".to_owned(), true, false),
        TaskState::Restarting => (in_phase(Phase::Delayed, format!("Restarting ({})", code(task))), false, false),
        TaskState::Stopping => (if removing { "Removing" } else { "Stopping" }.to_owned(), false, false),
        TaskState::Exited if task.desired == DesiredTask::Stopped => ("Stopped".to_owned(), true, false),
        TaskState::Exited if removing => ("Removing".to_owned(), false, false),
        TaskState::Exited => (format!("Exited ({})", code(task)), true, code(task) != 0),
        TaskState::Failed => (format!("Error: {}", status.error), true, true),
        TaskState::Removed => ("Removed".to_owned(), true, false),
    };
    Step { resource: format!("container {}", task.container_name), word, settled, failed, phase }
}

/// Capitalizes the first letter, as in the other states.
fn sentence(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().map_or_else(String::new, |first| first.to_uppercase().chain(letters).collect())
}

/// Whether the task's node is down, so that the state of the task is unknown.
fn is_on_lost_node(task: &TaskView) -> bool {
    !task.node.is_empty() && task.waiting_on.iter().any(|wait| WaitKind::of(wait) == WaitKind::Node)
}

fn wait_reasons(task: &TaskView) -> String {
    task.waiting_on.iter().map(|wait| wait.text.as_str()).collect::<Vec<_>>().join(" and ")
}

fn code(task: &TaskView) -> i32 {
    task.status.exit_code.unwrap_or(0)
}

/// The state that a command waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DesiredState {
    /// Containers are created (`create`).
    Created,
    /// Containers are started, and the conditions of `depends_on` are met.
    Started,
    /// Containers are running and healthy, or have exited with code 0 (`--wait`).
    Ready,
    /// Containers are not running.
    Stopped,
    /// Containers are removed.
    Removed,
    /// The whole stack is removed.
    StackRemoved,
}

/// A failed resource.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct FailedResource {
    /// Name of the container; empty for other resources.
    pub container: String,
    /// Task ID.
    pub task: String,
    /// The service, for a failure of its update or its removal by another command.
    pub service: Option<String>,
    /// One sentence.
    pub text: String,
    /// Docker's exit code for the failure, if there is one (125, 126, 127).
    pub exit_code: Option<i32>,
}

/// How long a container without a health check must be running to count as ready. Most programs that cannot work exit within this time.
pub(crate) const READY_UPTIME_MS: u64 = 300;
/// The same for a container that was restarted by its policy: many fail a second after each start.
const READY_UPTIME_AFTER_RESTART_MS: u64 = 3_000;
/// Restarts during one wait from which on a container is in a crash loop: three seconds of a container that exits at once. With fewer, it
/// may still be waiting for another service, as many programs do by exiting and being restarted.
const CRASH_LOOP_RESTARTS: u32 = 5;

/// Result of comparing the observed with the desired state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Not reached yet; what is missing.
    Waiting(Vec<String>),
    /// Reached.
    Reached,
    /// Cannot be reached.
    Failed(Vec<FailedResource>),
}

/// Whether these services (`None` = all) have reached the desired state.
///
/// `now` is in milliseconds since the epoch: without a health check, a container is ready once it has been running for [`READY_UPTIME_MS`].
pub(crate) fn verdict(
    observed: &ObservedStack,
    services: Option<&BTreeSet<String>>,
    desired: DesiredState,
    now: u64,
) -> Verdict {
    if desired == DesiredState::StackRemoved {
        let stuck: Vec<FailedResource> = observed
            .volumes
            .values()
            .filter(|v| !v.error.is_empty())
            .map(|v| failure_of_stack(&format!("volume {}: {}", v.name, v.error)))
            .collect();
        if !observed.gone && !stuck.is_empty() && observed.tasks.is_empty() {
            return Verdict::Failed(stuck);
        }
        return if observed.gone {
            Verdict::Reached
        } else {
            Verdict::Waiting(observed.tasks.values().map(waiting).collect())
        };
    }
    if let Some((service, text)) = interruption::find(observed, services, desired) {
        return Verdict::Failed(vec![FailedResource { service: Some(service), ..failure_of_stack(&text) }]);
    }
    let mut missing = Vec::new();
    let mut failures = Vec::new();
    let up = matches!(desired, DesiredState::Created | DesiredState::Started | DesiredState::Ready);
    let mut updating = BTreeSet::new();
    for name in observed.services.keys().filter(|name| up && services.is_none_or(|s| s.contains(*name))) {
        let Some(update) = observed.update(name) else { continue };
        match judge_update(name, update) {
            Judgement::Good => {}
            Judgement::Waiting => {
                updating.insert(name.as_str());
                missing.push(format!("service {name}: {} of {} updated", update.done.min(update.total), update.total));
            }
            Judgement::Bad(text) => {
                failures.push(FailedResource { service: Some(name.clone()), ..failure_of_stack(&text) })
            }
        }
    }
    // Other runs of jobs than that of the stack do not count.
    let run = |name: &str| observed.services.get(name)?.job.as_ref()?.run.as_ref();
    let is_other_run = |name: &str| services.is_none() && run(name).is_some_and(|run| run.job != name);
    let is_orphan = |name: &str| observed.services.get(name).is_some_and(|service| service.orphan);
    // Failures of tasks during an update are handled by the update.
    let counts = |t: &&TaskView| {
        services.map_or_else(|| !up || !is_other_run(&t.service) && !is_orphan(&t.service), |s| s.contains(&t.service))
            && !updating.contains(t.service.as_str())
    };
    if !failures.is_empty() {
        return Verdict::Failed(failures);
    }
    let failure = |task: &TaskView, text| FailedResource {
        container: task.container_name.clone(),
        task: task.id.clone(),
        service: None,
        text,
        exit_code: task.status.error_code,
    };
    // An update waits for a failed dependency until its deadline. Only an update of that dependency would end that sooner.
    let is_stuck = |task: &&TaskView| {
        let mut needed = observed.services.get(&task.service).into_iter().flat_map(|service| &service.depends_on);
        let is_new =
            updating.contains(task.service.as_str()) && task.up_to_date && task.desired == DesiredTask::Running;
        is_new && !task.blocked.is_empty() && !needed.any(|name| observed.is_rolling(name))
    };
    let stuck = observed.tasks.values().filter(is_stuck);
    failures.extend(
        stuck.map(|task| failure(task, format!("container {} cannot start: {}", task.container_name, task.blocked))),
    );
    let mut loops = Vec::new();
    for task in observed.tasks.values().filter(counts) {
        let restarts = observed.restarts(task);
        let is_job = observed.services.get(&task.service).is_some_and(|service| service.job.is_some());
        let judgement = if is_job && desired == DesiredState::Ready && !task.one_off {
            judge_job(task)
        } else {
            judge(task, desired, now, restarts)
        };
        match judgement {
            Judgement::Good => {}
            Judgement::Waiting => {
                missing.push(waiting(task));
                // The restart policy of a job says how often it is tried.
                if desired == DesiredState::Ready
                    && !is_job
                    && task.status.state == TaskState::Restarting
                    && let Some(restarts) = crash_loop(task, restarts)
                {
                    let (name, code) = (&task.container_name, code(task));
                    let text =
                        format!("container {name} is in a crash loop: exited ({code}), restarted {restarts} times");
                    loops.push(failure(task, text));
                }
            }
            Judgement::Bad(text) => failures.push(failure(task, text)),
        }
    }
    // A container in a crash loop may need others that are still starting.
    if !loops.is_empty() && loops.len() == missing.len() {
        failures.append(&mut loops);
    }
    if failures.is_empty() && missing.is_empty() && desired == DesiredState::Ready {
        // A job that took too long has stopped tasks, which are no failures by themselves.
        let runs = observed.services.keys().filter(|name| services.is_none_or(|s| s.contains(*name)));
        let late = runs.filter_map(|name| run(name)).filter(|run| !run.error.is_empty() && !is_other_run(&run.job));
        failures.extend(late.map(|run| failure_of_stack(&format!("job {} {}", run.job, run.error))));
    }
    if !failures.is_empty() {
        Verdict::Failed(failures)
    } else if missing.is_empty() {
        Verdict::Reached
    } else {
        Verdict::Waiting(missing)
    }
}

fn failure_of_stack(text: &str) -> FailedResource {
    FailedResource { text: text.to_owned(), ..FailedResource::default() }
}

fn waiting(task: &TaskView) -> String {
    let step = task_step(task);
    format!("{}: {}", task.container_name, step.word)
}

enum Judgement {
    Good,
    Waiting,
    Bad(String),
}

/// Evaluates a task of a job, which is ready when it has completed.
/// How often a task in a crash loop has restarted. The loop may have begun before this command, which has seen `seen` of them.
fn crash_loop(task: &TaskView, seen: u32) -> Option<u32> {
    /// Docker's measure of a run that has succeeded, after which restarts are quick again.
    const GOOD_RUN_MS: u64 = 10_000;
    let status = &task.status;
    let is_short =
        status.finished_at.zip(status.started_at).is_some_and(|(end, start)| end.saturating_sub(start) < GOOD_RUN_MS);
    let restarts = if is_short && !task.again && seen < CRASH_LOOP_RESTARTS { status.restarts } else { seen };
    (restarts >= CRASH_LOOP_RESTARTS).then_some(restarts)
}

fn judge_job(task: &TaskView) -> Judgement {
    let (name, status) = (&task.container_name, &task.status);
    match (task.desired, status.state) {
        (DesiredTask::Stopped | DesiredTask::Created, _) => Judgement::Good,
        (DesiredTask::Removed, _) => Judgement::Waiting,
        _ if !task.blocked.is_empty() => Judgement::Bad(format!("container {name} cannot start: {}", task.blocked)),
        _ if task.again || status.again => Judgement::Waiting,
        (_, TaskState::Failed) => Judgement::Bad(format!("container {name}: {}", status.error)),
        (_, TaskState::Exited) if code(task) == 0 => Judgement::Good,
        (_, TaskState::Exited) => {
            let why = if status.oom_killed { ", out of memory" } else { "" };
            let attempts =
                if status.restarts == 0 { String::new() } else { format!(" in attempt {}", status.restarts + 1) };
            Judgement::Bad(format!("container {name} exited ({}{why}){attempts}", code(task)))
        }
        _ => Judgement::Waiting,
    }
}

/// Evaluates one task. `restarts` is the number of restarts by its policy since it was first observed.
fn judge(task: &TaskView, desired: DesiredState, now: u64, restarts: u32) -> Judgement {
    // `create` wants a container, whatever became of an earlier start.
    if desired == DesiredState::Created && !task.status.container.is_empty() && task.desired != DesiredTask::Removed {
        return Judgement::Good;
    }
    use Judgement::{Bad, Good, Waiting};
    let steady = if restarts == 0 { READY_UPTIME_MS } else { READY_UPTIME_AFTER_RESTART_MS };
    let name = &task.container_name;
    let state = task.status.state;
    if task.one_off && desired != DesiredState::Removed {
        return Good;
    }
    let up = matches!(desired, DesiredState::Created | DesiredState::Started | DesiredState::Ready);
    if up && task.desired == DesiredTask::Removed {
        return Waiting;
    }
    if up && !task.blocked.is_empty() {
        return Bad(format!("container {name} cannot start: {}", task.blocked));
    }
    // The others may take hours.
    let waits_for_turn = task.waiting_on.iter().any(|wait| WaitKind::of(wait) == WaitKind::Turn);
    if waits_for_turn && matches!(desired, DesiredState::Created | DesiredState::Started) {
        return Good;
    }
    if matches!(desired, DesiredState::Started | DesiredState::Ready) && (task.again || is_on_lost_node(task)) {
        return Waiting;
    }
    if up && state == TaskState::Failed {
        return Bad(format!("container {name}: {}", task.status.error));
    }
    match desired {
        DesiredState::Created => match state {
            TaskState::Pending | TaskState::Assigned | TaskState::Preparing => Waiting,
            _ => Good,
        },
        DesiredState::Started => match (task.desired, state) {
            (DesiredTask::Stopped | DesiredTask::Created, _) => Good,
            (_, TaskState::Running | TaskState::Paused | TaskState::Exited | TaskState::Restarting) => Good,
            _ => Waiting,
        },
        DesiredState::Ready => match (task.desired, state) {
            (DesiredTask::Stopped | DesiredTask::Created, _) => Good,
            (_, TaskState::Running) => match task.status.health {
                Health::None if now.saturating_sub(task.status.started_at.unwrap_or(0)) < steady => Waiting,
                Health::None | Health::Healthy => Good,
                Health::Starting => Waiting,
                Health::Unhealthy => Bad(format!("container {name} is unhealthy")),
            },
            (_, TaskState::Paused) => Good,
            (_, TaskState::Exited) if code(task) == 0 => Good,
            (_, TaskState::Exited) => {
                let why = if task.status.oom_killed { ", out of memory" } else { "" };
                Bad(format!("container {name} exited ({}{why})", code(task)))
            }
            _ => Waiting,
        },
        DesiredState::Stopped => match state {
            TaskState::Exited | TaskState::Created | TaskState::Failed | TaskState::Removed => Good,
            TaskState::Pending | TaskState::Assigned | TaskState::Preparing
                if matches!(task.desired, DesiredTask::Stopped | DesiredTask::Created) =>
            {
                Good
            }
            _ => Waiting,
        },
        DesiredState::Removed | DesiredState::StackRemoved => {
            if task.desired == DesiredTask::Removed {
                Waiting
            } else {
                Good
            }
        }
    }
}

/// Whether this task's container has exited or will never start, and will not be restarted by its policy.
pub(crate) fn has_finished(task: &TaskView) -> bool {
    matches!(task.status.state, TaskState::Exited | TaskState::Failed | TaskState::Removed)
        || !task.blocked.is_empty()
        || (matches!(task.desired, DesiredTask::Stopped | DesiredTask::Created)
            && task.status.state < TaskState::Starting)
}

#[cfg(test)]
mod tests {
    use super::*;
    use orch_api::control::{OperationView, PlanView};
    use orch_api::job::JobView;
    use orch_spec::assignment::TaskStatus;

    fn task(state: TaskState, health: Health, exit_code: Option<i32>) -> ObservedStack {
        let status = TaskStatus { state, health, exit_code, ..TaskStatus::default() };
        let view = TaskView {
            id: "t".into(),
            service: "web".into(),
            container_name: "s-web-1".into(),
            desired: DesiredTask::Running,
            status,
            ..TaskView::default()
        };
        ObservedStack { tasks: [("t".to_owned(), view)].into(), ..ObservedStack::default() }
    }

    #[test]
    fn task_that_is_about_to_restart_is_not_up() {
        let mut observed = task(TaskState::Running, Health::None, None);
        observed.tasks.values_mut().for_each(|t| t.again = true);
        for desired in [DesiredState::Started, DesiredState::Ready] {
            assert!(matches!(verdict(&observed, None, desired, 10_000), Verdict::Waiting(_)));
        }
    }

    #[test]
    fn stop_or_removal_before_the_first_observation_fails_the_wait() {
        let start = OperationView {
            action: "create".into(),
            service: "web".into(),
            task: "t".into(),
            ..OperationView::default()
        };
        let plan = PlanView { operations: vec![start], ..PlanView::default() };
        let mut stopped = task(TaskState::Created, Health::None, None);
        stopped.tasks.values_mut().for_each(|t| t.desired = DesiredTask::Stopped);
        for (mut observed, event) in [(stopped, "stopped"), (ObservedStack::default(), "removed")] {
            observed.tasks.values().for_each(|task| observed.first_desired.note(task));
            observed.expect_services(&plan);
            let text = format!("service web was {event} by another command");
            let failure = FailedResource { service: Some("web".into()), ..failure_of_stack(&text) };
            assert_eq!(verdict(&observed, None, DesiredState::Ready, 10_000), Verdict::Failed(vec![failure]));
        }
    }

    #[test]
    fn one_shot_task_that_exited_with_0_is_ready() {
        let observed = task(TaskState::Exited, Health::None, Some(0));
        assert_eq!(verdict(&observed, None, DesiredState::Ready, 10_000), Verdict::Reached);
    }

    #[test]
    fn task_that_exited_with_an_error_fails_the_wait() {
        let observed = task(TaskState::Exited, Health::None, Some(3));
        let Verdict::Failed(failures) = verdict(&observed, None, DesiredState::Ready, 10_000) else {
            panic!("not failed")
        };
        assert_eq!(failures[0].text, "container s-web-1 exited (3)");
    }

    #[test]
    fn started_task_is_ready_only_when_healthy() {
        let observed = task(TaskState::Running, Health::Starting, None);
        assert_eq!(verdict(&observed, None, DesiredState::Started, 10_000), Verdict::Reached);
        assert!(matches!(verdict(&observed, None, DesiredState::Ready, 10_000), Verdict::Waiting(_)));
        let observed = task(TaskState::Running, Health::Healthy, None);
        assert_eq!(verdict(&observed, None, DesiredState::Ready, 10_000), Verdict::Reached);
    }

    #[test]
    fn task_without_health_check_is_ready_after_a_minimum_uptime() {
        let mut observed = task(TaskState::Running, Health::None, None);
        observed.tasks.values_mut().for_each(|t| t.status.started_at = Some(9_900));
        assert!(matches!(verdict(&observed, None, DesiredState::Ready, 10_000), Verdict::Waiting(_)));
        assert_eq!(verdict(&observed, None, DesiredState::Ready, 10_200), Verdict::Reached);
    }

    #[test]
    fn crash_loop_fails_the_wait_unless_other_tasks_are_starting() {
        let mut observed = task(TaskState::Restarting, Health::None, Some(3));
        let crashed = |observed: &mut ObservedStack, times| {
            observed.tasks.values_mut().for_each(|t| t.status.restarts = 10 + times)
        };
        observed.restarts.insert("t".into(), 10);
        crashed(&mut observed, CRASH_LOOP_RESTARTS - 1);
        assert!(
            matches!(verdict(&observed, None, DesiredState::Ready, 10_000), Verdict::Waiting(_)),
            "it may still start"
        );
        crashed(&mut observed, CRASH_LOOP_RESTARTS);
        let Verdict::Failed(failures) = verdict(&observed, None, DesiredState::Ready, 10_000) else {
            panic!("not failed")
        };
        assert_eq!(failures[0].text, "container s-web-1 is in a crash loop: exited (3), restarted 5 times");
        assert_eq!(
            verdict(&observed, None, DesiredState::Started, 10_000),
            Verdict::Reached,
            "only --wait needs a ready task"
        );

        let mut other = observed.tasks["t"].clone();
        (other.id, other.status.state, other.status.health) = ("db".into(), TaskState::Running, Health::Starting);
        observed.tasks.insert("db".into(), other);
        assert!(
            matches!(verdict(&observed, None, DesiredState::Ready, 10_000), Verdict::Waiting(_)),
            "it may need the database"
        );
    }

    #[test]
    fn job_is_ready_when_its_tasks_have_completed() {
        let of_job = |state, exit_code| {
            let mut observed = task(state, Health::None, exit_code);
            let service = ServiceView { name: "web".into(), job: Some(JobView::default()), ..ServiceView::default() };
            observed.services.insert("web".into(), service);
            observed.restarts.insert("t".into(), 0);
            observed.tasks.values_mut().for_each(|t| t.status.restarts = CRASH_LOOP_RESTARTS);
            verdict(&observed, None, DesiredState::Ready, 10_000)
        };
        assert!(matches!(of_job(TaskState::Running, None), Verdict::Waiting(_)), "it has not ended");
        assert!(matches!(of_job(TaskState::Restarting, Some(4)), Verdict::Waiting(_)), "it is tried again");
        assert_eq!(of_job(TaskState::Exited, Some(0)), Verdict::Reached);
        let Verdict::Failed(failures) = of_job(TaskState::Exited, Some(4)) else { panic!("not failed") };
        assert_eq!(failures[0].text, "container s-web-1 exited (4) in attempt 6");
    }

    #[test]
    fn restarted_task_needs_a_longer_uptime_to_be_ready() {
        let mut observed = task(TaskState::Running, Health::None, None);
        observed.restarts.insert("t".into(), 0);
        observed.tasks.values_mut().for_each(|t| (t.status.started_at, t.status.restarts) = (Some(9_000), 1));
        assert!(matches!(verdict(&observed, None, DesiredState::Ready, 10_000), Verdict::Waiting(_)));
        assert_eq!(verdict(&observed, None, DesiredState::Ready, 12_000), Verdict::Reached);
    }

    #[test]
    fn rolling_update_is_judged_by_its_result_and_only_if_waited_for() {
        let mut observed = task(TaskState::Exited, Health::None, Some(1));
        let update = |state: &str| UpdateView {
            state: state.into(),
            message: "it broke".into(),
            begun: 7,
            ..UpdateView::default()
        };
        let service =
            |state: &str| ServiceView { name: "web".into(), update: Some(update(state)), ..ServiceView::default() };
        observed.services.insert("web".into(), service("updating"));
        observed.since = Some(7);
        assert!(
            matches!(verdict(&observed, None, DesiredState::Ready, 10_000), Verdict::Waiting(_)),
            "a failure during the update is not final"
        );
        observed.services.insert("web".into(), service("rollback_completed"));
        let Verdict::Failed(failures) = verdict(&observed, None, DesiredState::Ready, 10_000) else {
            panic!("not failed")
        };
        assert_eq!(failures[0].text, "the update of service web was rolled back: it broke");
        observed.tasks.clear();
        observed.since = Some(8);
        assert_eq!(verdict(&observed, None, DesiredState::Ready, 10_000), Verdict::Reached);
    }

    #[test]
    fn tasks_of_other_services_are_ignored() {
        let observed = task(TaskState::Pending, Health::None, None);
        let only = BTreeSet::from(["db".to_owned()]);
        assert_eq!(verdict(&observed, Some(&only), DesiredState::Ready, 10_000), Verdict::Reached);
    }
}
