//! Shows the progress of a request, and turns its result into the outcome of the command.

pub(crate) mod causes;
pub mod change;
pub(crate) mod exits;
pub(crate) mod hidden_files;
mod last_lines;
pub(crate) mod last_run;
pub(crate) mod way_back;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use orch_api::change::{RequestEnd, RequestLine};
use orch_api::client::Client;
use orch_api::control::{ApplyResponse, Reachability, StackChange, TaskView};
use orch_api::excerpt;
use orch_api::request::Expectation;
use orch_api::routes;
use orch_console::dialect::Dialect;
use orch_console::exit::{Exit, Failure};
use orch_console::printer;
use orch_console::settings::Settings;
use orch_notice as notice;
use orch_spec::request::{Fault, Goal, RequestResult, Services};
use orch_spec::task::{Health, StatusReason, TaskState};
use tokio::time::Instant;

use self::hidden_files::HiddenFilesWarnings;
use self::last_lines::LastLines;
use crate::client::reconnect::Request;
use crate::network::ingress;
use crate::progress::{ObservedStack, ProgressWriter, WaitKind, task_step};

/// After so long a wait, a command asks whether something holds it up. Most starts are over by then.
const CAUSE_DELAY: Duration = Duration::from_secs(10);

/// What to wait for.
#[derive(Clone)]
pub struct Follow {
    pub expected: Expectation,
    /// Maximum time to wait.
    pub timeout: Option<Duration>,
    /// Print the steps of the request's plan that are over before the stack is watched.
    pub shows_plan: bool,
}

impl Follow {
    /// Waits for these services (`None` = all) without a limit. `applied` is the answer to the request that had this goal.
    pub fn new(stack: &str, services: Option<BTreeSet<String>>, goal: Goal, applied: ApplyResponse) -> Self {
        let stack = stack.to_owned();
        let services = services.map_or(Services::All, Services::Named);
        Self { expected: Expectation { stack, services, goal, applied }, timeout: None, shows_plan: false }
    }

    /// Waits for services that another request has changed at this log index; 0 = unknown.
    pub fn since(stack: &str, services: BTreeSet<String>, index: u64) -> Self {
        Self::new(stack, Some(services), Goal::Ready, ApplyResponse { index, ..ApplyResponse::default() })
    }

    /// With a limit in seconds.
    pub fn within(self, seconds: Option<u64>) -> Self {
        Self { timeout: seconds.map(Duration::from_secs), ..self }
    }

    /// See [`Self::shows_plan`].
    pub(crate) fn showing_plan(self) -> Self {
        Self { shows_plan: true, ..self }
    }

    fn includes(&self, service: &str) -> bool {
        match &self.expected.services {
            Services::Named(names) | Services::Present(names) => names.contains(service),
            Services::All | Services::Orphans | Services::Tasks(_) => true,
        }
    }

    /// Whether the command acts on a task. Those of `run` belong to their user.
    fn touches(&self, task: &TaskView) -> bool {
        !task.one_off && self.includes(&task.service)
    }
}

/// Follows a request until it has reached its goal.
///
/// # Errors
/// A [`Failure`] with all faults; [`Exit::Deadline`] after the timeout.
pub async fn follow(client: &Client, settings: &Settings, what: &Follow) -> Result<ObservedStack> {
    let Expectation { stack, goal, applied, .. } = &what.expected;
    let shows_logs = matches!(goal, Goal::Started | Goal::Ready);
    let since = Some(applied.index).filter(|index| *index > 0 && shows_logs);
    let began = Instant::now();
    let deadline = what.timeout.map(|timeout| began + timeout);
    let mut observed = ObservedStack::since(since);
    let mut last_lines = LastLines::new(client);
    let mut progress = ProgressWriter::of(settings).reporting_work(&applied.plan);
    if what.shows_plan {
        progress = progress.of_plan(&applied.plan);
        progress.show_begun(&applied.plan);
    }
    if *goal == Goal::Stopped {
        progress.begin_stop();
    }
    let mut request = Request::new(settings, client, what.expected.clone());
    let mut asks_at = shows_logs.then(|| began + CAUSE_DELAY);
    let RequestEnd { result, reachability } = loop {
        let line = tokio::select! {
            biased;
            line = request.next() => line?,
            () = tokio::time::sleep_until(asks_at.unwrap_or(began)), if asks_at.is_some() => {
                let hidden = wrong_sockets(client, what).await;
                for cause in &hidden {
                    progress.message(&printer::inert(&notice::start_held_up(cause).line()));
                }
                asks_at = hidden.is_empty().then(|| Instant::now() + CAUSE_DELAY);
                continue;
            }
            () = tokio::time::sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() && observed.is_known() => {
                progress.finish();
                HiddenFilesWarnings::default().print(&applied.plan, observed.tasks.values());
                return Err(explained(client, what, timed_out(what, &observed)).await.into());
            }
        };
        let change = match line {
            RequestLine::Progress(change) => change,
            RequestLine::End(end) => break end,
        };
        let is_whole = matches!(change, StackChange::Stack { .. });
        let steps = observed.fold(change);
        let mut untouched = BTreeSet::new();
        if is_whole {
            progress.show_removed(&applied.plan, |operation| observed.lacks_task(operation));
            let others = observed.tasks.values().filter(|task| !what.touches(task) || is_of_ended_run(&observed, task));
            untouched.extend(others.map(|task| format!("container {}", task.container_name)));
        }
        for step in steps.iter().filter(|step| !(step.settled && untouched.contains(&step.resource))) {
            progress.show(step);
        }
        // `last_lines` looks at every task, so it takes all changes that have arrived together at once.
        if shows_logs && (!request.has_next() || steps.iter().any(|step| step.failed)) {
            last_lines.update(&observed);
        }
    };
    if matches!(result, RequestResult::Reached { .. }) {
        progress.show_removed(&applied.plan, |operation| observed.lacks(operation));
    }
    progress.finish();
    if shows_logs {
        HiddenFilesWarnings::default().print(&applied.plan, observed.tasks.values());
    }
    if applied.index > 0 && began.elapsed() >= exits::MIN_GRACE_PERIOD {
        exits::warn_of_kills(client, stack, applied.index, |service| what.includes(service)).await;
    }
    let Some(faults) = faults(result) else {
        report_routes(client, what, reachability).await?;
        return Ok(observed);
    };
    if shows_logs {
        last_lines.update(&observed);
        last_lines.print(&observed, stack, since).await;
    }
    print_failed_tasks(client, &observed, &faults, shows_logs).await;
    let lacks_port =
        observed.tasks.values().any(|task| what.touches(task) && task.status.reason == Some(StatusReason::PortInUse));
    let failure = failure_in(&observed, faults, settings.dialect);
    if lacks_port {
        return Err(failure.hint("free the port, or publish another one; then repeat the command").into());
    }
    Err(explained(client, what, failure).await.into())
}

/// Prints the output of the tasks that have faults, after that of the failed tasks that they may wait for.
pub(crate) async fn print_failed_tasks(client: &Client, observed: &ObservedStack, faults: &[Fault], shows_logs: bool) {
    let failed: BTreeSet<&String> = faults.iter().filter_map(|fault| fault.task.as_ref()).collect();
    // The fault of a task that waits does not name the task that it waits for.
    let is_blocked = failed.iter().any(|id| observed.tasks.get(*id).is_some_and(|task| !task.blocked.is_empty()));
    // A tool is no longer blocked once its request has failed.
    let needed = observed.with_dependencies(faults.iter().filter_map(|fault| fault.service.as_ref()).collect());
    let is_cause = |task: &&TaskView| {
        let has_failed = task.status.state == TaskState::Exited && task.status.exit_code != Some(0);
        let is_needed = needed.contains(&task.service);
        ((is_blocked || is_needed) && task.status.health == Health::Unhealthy
            || is_needed && has_failed && !task.one_off)
            && !failed.contains(&task.id)
    };
    for task in observed.tasks.values().filter(is_cause).chain(failed.iter().filter_map(|id| observed.tasks.get(*id))) {
        print_output(client, task, shows_logs).await;
    }
}

/// The containers that a command waits for in vain, because they listen in the wrong place.
async fn wrong_sockets(client: &Client, what: &Follow) -> Vec<String> {
    let causes = causes::of_stack(client, &what.expected.stack).await.into_iter();
    causes.filter(|cause| cause.is_of_socket && what.includes(&cause.service)).map(|cause| cause.text).collect()
}

/// Adds to the failure of a start the causes that its faults do not show, and the way back if that can help.
async fn explained(client: &Client, what: &Follow, mut failure: Failure) -> Failure {
    if !matches!(what.expected.goal, Goal::Started | Goal::Ready) {
        return failure;
    }

    let mut causes = causes::of_stack(client, &what.expected.stack).await;
    causes.retain(|cause| what.includes(&cause.service));
    failure.details.extend(causes.iter().filter(|cause| cause.is_hidden).map(|cause| cause.text.clone()));

    if !causes.is_empty() && causes.iter().all(|cause| cause.is_beyond_release) {
        return failure;
    }
    match way_back::hint(client, &what.expected.stack, what.expected.applied.index, &failure).await {
        Some(hint) => failure.hint(hint),
        None => failure,
    }
}

/// Waits for the result of a request without showing its progress. Says only why a task that `is_own` has no node or no data.
pub async fn quietly(
    client: &Client,
    settings: &Settings,
    expected: Expectation,
    is_own: impl Fn(&TaskView) -> bool,
) -> Result<(RequestResult, ObservedStack)> {
    let mut request = Request::new(settings, client, expected);
    let mut observed = ObservedStack::default();
    let mut said = BTreeSet::new();
    loop {
        let change = match request.next().await? {
            RequestLine::Progress(change) => change,
            RequestLine::End(end) => return Ok((end.result, observed)),
        };
        let changed: &[TaskView] = match &change {
            StackChange::Stack { stack } => &stack.tasks,
            StackChange::Task { task, .. } => std::slice::from_ref(&**task),
            _ => &[],
        };
        for task in changed.iter().filter(|task| is_own(task)) {
            let waits =
                task.waiting_on.iter().filter(|wait| task.node.is_empty() && WaitKind::of(wait) != WaitKind::Turn);
            let note =
                if task.status.reason == Some(StatusReason::AwaitsVolume) { Some(&task.status.note) } else { None };
            if let Some(why) = waits.map(|wait| &wait.text).chain(note).next()
                && said.insert(why.clone())
            {
                printer::message(&format!("container {} waits: {why}", task.container_name));
            }
        }
        observed.fold(change);
    }
}

/// Whether a task belongs to a past run of a job that starts by its schedule or manually.
fn is_of_ended_run(observed: &ObservedStack, task: &TaskView) -> bool {
    let run = observed.services.get(&task.service).and_then(|service| service.job.as_ref()?.run.as_ref());
    run.is_some_and(|run| run.job != task.service && run.finished_at.is_some())
}

/// Why a request has not reached its goal; `None` = it has.
pub fn faults(result: RequestResult) -> Option<Vec<Fault>> {
    match result {
        RequestResult::Reached { .. } => None,
        RequestResult::Failed(faults) => Some(faults),
        RequestResult::Superseded { initiator, fault, .. } => {
            let mut faults = vec![fault];
            if !initiator.is_empty() {
                faults.push(Fault::new(format!("that command came from {initiator}")));
            }
            Some(faults)
        }
    }
}

/// The outcome of a command that only waits for this result.
pub fn outcome(result: RequestResult) -> Result<()> {
    match faults(result) {
        Some(faults) => Err(failure(faults).into()),
        None => Ok(()),
    }
}

/// The failure of a command whose request has these faults.
pub fn failure(faults: Vec<Fault>) -> Failure {
    failure_in(&ObservedStack::default(), faults, Dialect::Orch)
}

/// As [`failure`], and names a cause only once, however many containers of the stack wait for it.
pub(crate) fn failure_in(observed: &ObservedStack, faults: Vec<Fault>, dialect: Dialect) -> Failure {
    let exit = faults.iter().find_map(|fault| fault.exit_code).map_or(Exit::Failed, Exit::Code);
    let of_tasks = faults.iter().filter(|fault| fault.task.is_some());
    let services = of_tasks.filter_map(|fault| Some((fault.service.clone()?, fault.text.clone()))).collect();
    let mut texts = causes::lines(&faults, &observed.tasks, dialect).into_iter();
    let service = faults.into_iter().next().and_then(|fault| fault.service);
    let first = texts.next().unwrap_or_default();
    Failure { services, service, ..Failure::new(exit, first).details(texts.collect()) }
}

/// Says where started services answer, and which nodes do not route traffic to them.
async fn report_routes(client: &Client, what: &Follow, reachability: Reachability) -> Result<(), Failure> {
    let Reachability { behind, unpublished, outdated_proxies, mut routes, is_unserved } = reachability;
    for hostname in behind {
        printer::say(notice::routes_not_applied(&hostname));
    }
    for hostname in outdated_proxies {
        printer::say(notice::proxy_outdated(&hostname));
    }
    for why in &unpublished {
        printer::say(notice::port_not_published(why));
    }
    routes.retain(|route| what.includes(&route.service));
    if is_unserved && !routes.is_empty() {
        let hint = "the containers run; `orch ingress update --http-port 8080 --https-port 8443` chooses other ports";
        return Err(Failure::new(Exit::Failed, ingress::problems(&routes).join("; ")).hint(hint));
    }
    ingress::report(client, &what.expected.stack, routes, what.expected.goal == Goal::Ready).await;
    Ok(())
}

/// Lists what is still in progress.
fn timed_out(what: &Follow, observed: &ObservedStack) -> Failure {
    let mut missing = Vec::new();
    for name in observed.services.keys().filter(|name| what.includes(name)) {
        if let Some(update) = observed.rolling_update(name) {
            missing.push(format!("service {name}: {} of {} updated", update.done.min(update.total), update.total));
        }
    }
    let is_job = |task: &TaskView| observed.services.get(&task.service).is_some_and(|service| service.job.is_some());
    for task in observed.tasks.values() {
        if !what.touches(task) || observed.rolling_update(&task.service).is_some() {
            continue;
        }
        let step = task_step(task);
        if !step.settled || is_job(task) && !task.has_finished() {
            missing.push(format!("{}: {}", task.container_name, step.word));
        }
    }
    let seconds = what.timeout.unwrap_or_default().as_secs();
    let stack = &what.expected.stack;
    Failure::new(Exit::Deadline, format!("timed out after {seconds} s waiting for stack {stack}")).details(missing)
}

/// Prints the last health check and the last log lines of a failed task.
async fn print_output(client: &Client, task: &TaskView, shows_logs: bool) {
    let probe = task.status.health_output.trim();
    if !probe.is_empty() && (task.status.state, task.status.health) == (TaskState::Running, Health::Unhealthy) {
        printer::message(&format!("--- last health check of {}", task.container_name));
        for line in probe.lines() {
            printer::message(&printer::inert_line(&excerpt::line(line)));
        }
    }
    if shows_logs && !task.status.container.is_empty() {
        last_lines::print(&task.container_name, &last_run::read(client, task, &last_run::query(task)).await);
        let diagnosis = client.call(&routes::CONTAINER_DIAGNOSIS, [&task.status.container], &()).await;
        let hint = diagnosis.unwrap_or_default().last_exit.unwrap_or_default().hint;
        if !hint.is_empty() {
            printer::say(notice::exit_explained(&printer::inert_line(&hint)));
        }
    }
}
