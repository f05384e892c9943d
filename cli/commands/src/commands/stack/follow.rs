//! Follows a stack until it reaches the desired state, and reports what prevents it.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use orch_api::client::{Client, Lines};
use orch_api::control::{PlanView, Reachability, StackChange};
use orch_api::node::LogQuery;
use orch_api::routes;
use orch_spec::assignment::{Health, TaskState};
use tokio::time::Instant;

use super::last_lines::{self, LAST_LINES_MAX, LastLines};
use crate::commands::ingress;
use crate::connect::connect;
use crate::exit::{Exit, Failure};
use crate::printer;
use crate::progress::{DesiredState, FailedResource, ObservedStack, ProgressWriter, Verdict, verdict};
use crate::settings::Settings;

/// A container without a health check becomes ready after some uptime, without a change in the stack.
const STACK_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A verdict checks every task. Larger stacks therefore get one for all changes that arrive together.
const SMALL_STACK_TASKS: usize = 32;

/// How long to wait for a lost agent: its supervisor restarts it within this time.
pub(crate) const AGENT_RESTART_TIMEOUT: Duration = Duration::from_secs(30);
pub(crate) const AGENT_POLL_INTERVAL: Duration = Duration::from_millis(50);

fn now_ms() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    now.map_or(0, |d| u64::try_from(d.as_millis()).unwrap_or(u64::MAX))
}

/// What to wait for.
pub(crate) struct Follow<'a> {
    /// The stack.
    pub stack: &'a str,
    /// Only these services; `None` = all.
    pub services: Option<BTreeSet<String>>,
    /// The state to wait for.
    pub desired: DesiredState,
    /// Maximum time to wait.
    pub timeout: Option<Duration>,
    /// Print the last log lines of failed containers.
    pub show_logs: bool,
    /// Wait for rolling updates that began at this log index or later; `None` = for none.
    pub since: Option<u64>,
    /// What the command changes: steps that were over before the stack was watched are printed first.
    pub plan: Option<&'a PlanView>,
}

/// Follows a stack until it reaches the desired state.
///
/// # Errors
/// A [`Failure`] with all failed resources; [`Exit::Deadline`] after the timeout.
pub(crate) async fn follow(client: &Client, settings: &Settings, what: &Follow<'_>) -> Result<ObservedStack> {
    let mut progress = ProgressWriter::of(settings);
    let deadline = what.timeout.map(|t| Instant::now() + t);
    let mut observed = ObservedStack::since(what.since);
    let mut last_lines = LastLines::new(client);
    if let Some(plan) = what.plan {
        progress.show_begun(plan);
        progress = progress.of_plan(plan);
    }
    let mut watch = Watch::open(settings, client, what.stack).await?;
    let mut missing = Vec::new();
    loop {
        let change = {
            let mut next = std::pin::pin!(watch.next());
            loop {
                // A stack can become ready without a change: a container without a health check needs only some uptime.
                let check = Instant::now() + STACK_CHECK_INTERVAL;
                let until = deadline.map_or(check, |d| d.min(check));
                if let Ok(change) = tokio::time::timeout_at(until, &mut next).await {
                    break change?;
                }
                if deadline.is_some_and(|d| d <= Instant::now()) {
                    progress.finish();
                    return Err(timed_out(what, missing).into());
                }
                if observed.is_known()
                    && verdict(&observed, what.services.as_ref(), what.desired, now_ms()) == Verdict::Reached
                {
                    return reached(client, what, observed, progress).await;
                }
            }
        };
        let is_first = !observed.is_known();
        let steps = observed.fold(change);
        if is_first && let Some(plan) = what.plan {
            observed.expect_services(plan);
        }
        let untouched = if is_first { untouched(&observed, what) } else { BTreeSet::new() };
        for step in steps.iter().filter(|step| !(step.settled && untouched.contains(&step.resource))) {
            progress.show(step);
        }
        let may_wait = observed.tasks.len() > SMALL_STACK_TASKS && !steps.iter().any(|step| step.failed);
        if may_wait && watch.has_next() {
            continue;
        }
        if what.show_logs {
            last_lines.update(&observed);
        }
        match verdict(&observed, what.services.as_ref(), what.desired, now_ms()) {
            Verdict::Waiting(list) => missing = list,
            Verdict::Reached => return reached(client, what, observed, progress).await,
            Verdict::Failed(failures) => {
                progress.finish();
                last_lines.print(&observed, what.stack, what.since.filter(|_| what.show_logs)).await;
                return Err(report_failures(client, &observed, failures, what.show_logs).await.into());
            }
        }
    }
}

/// The containers that a command does not act on: those of other services, and those of `run`.
fn untouched(observed: &ObservedStack, what: &Follow<'_>) -> BTreeSet<String> {
    let is_other = |service: &String| what.services.as_ref().is_some_and(|services| !services.contains(service));
    let others = observed.tasks.values().filter(|task| task.one_off || is_other(&task.service));
    others.map(|task| format!("container {}", task.container_name)).collect()
}

/// The desired state is reached. Before this returns, every reachable node routes traffic to the started containers, so that they can be
/// used by name and published port at once.
async fn reached(
    client: &Client,
    what: &Follow<'_>,
    observed: ObservedStack,
    mut progress: ProgressWriter,
) -> Result<ObservedStack> {
    if matches!(what.desired, DesiredState::Started | DesiredState::Ready) {
        // The desired state is reached even if the agent is lost now.
        let answer = client.call(&routes::STACK_REACHABILITY, [what.stack], &()).await;
        progress.finish();
        let Reachability { behind, unpublished, mut routes, is_unserved } = answer.unwrap_or_default();
        for hostname in behind {
            printer::message(&format!("warning: node {hostname} has not applied the new service routes yet"));
        }
        unpublished.iter().for_each(|why| printer::message(&format!("warning: {why}")));
        routes.retain(|route| what.services.as_ref().is_none_or(|services| services.contains(&route.service)));
        if is_unserved && !routes.is_empty() {
            let hint =
                "the containers run; `orch ingress update --http-port 8080 --https-port 8443` chooses other ports";
            return Err(Failure::new(Exit::Failed, ingress::problems(&routes).join("; ")).hint(hint).into());
        }
        ingress::report(client, what.stack, routes, what.desired == DesiredState::Ready).await;
    } else {
        progress.finish();
    }
    Ok(observed)
}

/// Changes of a stack, also across a restart of the agent, which continues the requested changes from its log.
pub(crate) struct Watch<'a> {
    settings: &'a Settings,
    client: &'a Client,
    stack: String,
    changes: Option<Lines<StackChange>>,
    /// When the connection to the agent was lost, until it is back.
    lost: Option<Instant>,
}

impl<'a> Watch<'a> {
    /// Watches a stack.
    pub(crate) async fn open(settings: &'a Settings, client: &'a Client, stack: &str) -> Result<Self> {
        let changes = Some(client.call(&routes::WATCH_STACK, [stack], &()).await?);
        Ok(Self { settings, client, stack: stack.to_owned(), changes, lost: None })
    }

    /// Whether a further change has arrived already.
    pub(crate) fn has_next(&self) -> bool {
        self.changes.as_ref().is_some_and(Lines::has_next)
    }

    /// The next change; after a restart of the agent, the whole stack comes first. Cancellation loses nothing.
    ///
    /// # Errors
    /// When no agent is back within [`AGENT_RESTART_TIMEOUT`], or it refuses the request.
    pub(crate) async fn next(&mut self) -> Result<StackChange> {
        loop {
            let lost = match &mut self.changes {
                Some(changes) => match changes.next().await {
                    Ok(Some(change)) => {
                        self.lost = None;
                        return Ok(change);
                    }
                    Ok(None) => None,
                    Err(e) => Some(e),
                },
                None => match self.client.call(&routes::WATCH_STACK, [&self.stack], &()).await {
                    Ok(changes) => {
                        self.changes = Some(changes);
                        continue;
                    }
                    Err(e) => Some(e),
                },
            };
            self.changes = None;
            let since = *self.lost.get_or_insert_with(Instant::now);
            if let Some(e) = lost
                && (!e.is_unavailable() || since.elapsed() > AGENT_RESTART_TIMEOUT)
            {
                return Err(e.into());
            }
            tokio::time::sleep(AGENT_POLL_INTERVAL).await;
            // Only a command restarts an auto-started agent. Errors may be temporary.
            let _ = connect(self.settings);
        }
    }
}

fn timed_out(what: &Follow<'_>, missing: Vec<String>) -> Failure {
    let seconds = what.timeout.map(|t| t.as_secs()).unwrap_or(0);
    Failure::new(Exit::Deadline, format!("timed out after {seconds} s waiting for stack {}", what.stack))
        .details(missing)
}

async fn report_failures(
    client: &Client,
    observed: &ObservedStack,
    failures: Vec<FailedResource>,
    show_logs: bool,
) -> Failure {
    let exit = failures.iter().find_map(|t| t.exit_code).map_or(Exit::Failed, Exit::Code);
    for failure in &failures {
        let Some(task) = observed.tasks.get(&failure.task) else { continue };
        let probe = task.status.health_output.trim();
        if !probe.is_empty() && (task.status.state, task.status.health) == (TaskState::Running, Health::Unhealthy) {
            printer::message(&format!("--- last health check of {}", failure.container));
            probe.lines().for_each(|line| printer::message(&printer::inert_line(line)));
        }
        if show_logs && !task.status.container.is_empty() {
            let query = LogQuery { tail: Some(LAST_LINES_MAX as u64), ..LogQuery::default() };
            let mut lines: Vec<String> = Vec::new();
            if let Ok(mut log) = client.call(&routes::CONTAINER_LOGS, [&task.status.container], &query).await {
                while let Ok(Some(line)) = log.next().await {
                    lines.push(line.log);
                }
            }
            last_lines::print(&failure.container, lines.iter());
        }
    }
    let service =
        |failure: &FailedResource| Some((observed.tasks.get(&failure.task)?.service.clone(), failure.text.clone()));
    let services = failures.iter().filter_map(service).collect();
    let service = failures.first().and_then(|failure| failure.service.clone());
    let mut texts = failures.into_iter().map(|t| t.text);
    let first = texts.next().unwrap_or_default();
    Failure { services, service, ..Failure::new(exit, first).details(texts.collect()) }
}
