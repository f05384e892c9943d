//! `why`: all that is known about what is wrong with one service. This module asks, [`story`] draws the conclusions, and [`text`] words
//! the answer for the command and the web UI.

mod story;
mod text;

use std::cmp::Reverse;
use std::time::Duration;

use anyhow::Result;
use futures_util::future::join_all;
use orch_api::client::{Client, ClientError};
use orch_api::control::{CauseView, ServiceView, StackView, TaskView};
use orch_api::history::{Diagnosis, ExitCause, LastExit};
use orch_api::node::LogQuery;
use orch_api::routes;
use orch_api::status::{CrashView, ProblemView};
use orch_console::args::Why;
use orch_console::cells::{shown_state, timestamp};
use orch_console::connect::connect;
use orch_console::exit::Exit;
use orch_console::printer::{self, Format};
use orch_console::settings::Settings;
use orch_spec::task::{DesiredTask, Health, TaskState};
use serde::Serialize;

use super::status;
use crate::client::legacy;
use crate::follow::last_run;
use crate::project::{named_service, stack_file};

/// Containers that are explained. Replicas usually fail for the same reason.
const MAX_CONTAINERS: usize = 3;
/// Log lines of each: the end of a stack trace, on one screen.
const LOG_LINES: u64 = 10;
/// A node that is about to count as down must not hold up the answer.
const NODE_TIMEOUT: Duration = Duration::from_secs(5);

/// The answer. Its JSON fields are part of the interface.
#[derive(Debug, Default, Serialize)]
pub struct Explanation {
    stack: String,
    service: String,
    ready: u32,
    desired: u32,
    problems: Vec<ProblemView>,
    /// Why a container does not do its work at this moment; empty if all do.
    cause: String,
    containers: Vec<Container>,
    /// The keys of its networks.
    networks: Vec<String>,
    /// The services of the stack with which it shares no network.
    unreachable: Vec<String>,
    /// The last release that has changed the service, before the last exit if there is one.
    release: Option<story::Release>,
    /// The next command to type for this service; empty if there is none.
    next: String,
    /// It is meant to complete, so it has no ready replicas.
    #[serde(skip)]
    completes: bool,
    /// The whole of `cause`.
    #[serde(skip)]
    cause_view: CauseView,
    /// Its code is mounted from the project.
    #[serde(skip)]
    is_working_copy: bool,
    /// Containers that are not well and not explained.
    #[serde(skip)]
    further: usize,
}

#[derive(Debug, Default, Serialize)]
struct Container {
    name: String,
    node: String,
    state: String,
    restarts: u32,
    /// The cause of the last exit, as a sentence.
    last_exit: String,
    /// The same as a word.
    exit_cause: ExitCause,
    exited_at: String,
    error: String,
    /// Of a check that fails now, or else of the one before the last exit.
    health_output: String,
    /// Why orch could not start the last health check.
    check_error: String,
    /// It was healthy and is unhealthy now, and a `deploy.restart_policy` would restart it.
    lacks_restart_policy: bool,
    /// Why published ports do not answer.
    ports: Vec<String>,
    waiting_on: Vec<String>,
    /// For a container without a node: why each node refuses it.
    nodes: Vec<String>,
    /// The last lines before the exit, if it was restarted since.
    log_before_exit: Vec<String>,
    /// The newest lines.
    log: Vec<String>,
    #[serde(skip)]
    finished_at: Option<u64>,
    /// Its program has ended by a fault of its own.
    #[serde(skip)]
    has_failed: bool,
}

/// `why`.
pub async fn run(settings: &Settings, args: &Why) -> Result<Exit> {
    let Some(name) = &args.service else {
        let format = if args.format == "json" { Format::Json } else { Format::Table };
        // As for a service, an answer is a success.
        return status::report(settings, &format, stack_file::name_if_any(settings)?, false).await.map(|_| Exit::Done);
    };
    let client = connect(settings)?;
    let (view, service) = named_service::find(settings, &client, name).await?;
    let explanation = explain(&client, &view, &service).await.map_err(legacy::needs_newer_agent)?;
    if args.format == "json" {
        printer::json(&explanation)?;
    } else {
        for line in explanation.lines() {
            printer::line(&line);
        }
        printer::warnings(&status::warnings_of_stacks(&client, Some(&view.name)).await);
    }
    Ok(Exit::Done)
}

/// Explains a service of a stack.
///
/// # Errors
/// When the manager does not list the problems. What a node does not answer is left out.
pub async fn explain(client: &Client, view: &StackView, service: &ServiceView) -> Result<Explanation, ClientError> {
    let mut problems = client.call(&routes::PROBLEMS, [], &()).await?;
    let releases = client.call(&routes::RELEASES, [&view.name], &()).await.unwrap_or_default();
    let mut tasks = tasks_of(view, service);
    problems.retain(|problem| story::concerns(problem, service, &tasks));
    for problem in &mut problems {
        story::narrow(problem, &service.name);
    }
    let (networks, unreachable) = story::networks(view, &service.name);
    let restarted_at = |task: &TaskView| if task.status.restarts > 0 { task.status.started_at } else { None };
    tasks.sort_by_key(|task| (is_well(task), Reverse(restarted_at(task))));
    let troubled = tasks.iter().filter(|task| !is_well(task)).count();
    tasks.truncate(troubled.clamp(1, MAX_CONTAINERS));
    let containers = join_all(tasks.iter().map(|task| explain_task(client, task))).await;
    let cause = view.causes.iter().find(|cause| cause.service == service.name).cloned().unwrap_or_default();
    let mut explanation = Explanation {
        stack: service.stack.clone(),
        service: service.name.clone(),
        ready: service.ready,
        desired: service.desired,
        problems,
        cause: cause.text.clone(),
        cause_view: cause,
        is_working_copy: releases.working_copies.contains(&service.name),
        containers,
        networks,
        unreachable,
        completes: service.job.is_some() || service.one_shot,
        further: troubled.saturating_sub(MAX_CONTAINERS),
        ..Explanation::default()
    };
    let now = jiff::Timestamp::now().as_millisecond().unsigned_abs();
    explanation.release = story::release(&explanation, &releases, now);
    explanation.next = story::next_step(&explanation, view, &tasks, now).unwrap_or_default();
    Ok(explanation)
}

/// The replicas of a service, and the containers of its last run that has ended: that of a job, or of a step before an update.
fn tasks_of<'v>(view: &'v StackView, service: &ServiceView) -> Vec<&'v TaskView> {
    let runs = view.services.iter().filter_map(|other| Some((&other.name, other.job.as_ref()?.run.as_ref()?)));
    let last =
        runs.filter(|(_, run)| run.job == service.name).max_by_key(|(_, run)| (run.finished_at.is_some(), run.number));
    let has_own = service.job.is_none() || last.is_none();
    let is_meant = |task: &&TaskView| {
        has_own && task.service == service.name || last.is_some_and(|(name, _)| task.service == *name)
    };
    view.tasks.iter().filter(|task| !task.one_off).filter(is_meant).collect()
}

/// Whether there is nothing to explain about a container. That only chooses which ones are shown.
fn is_well(task: &TaskView) -> bool {
    let status = &task.status;
    let is_ready = status.state == TaskState::Running && matches!(status.health, Health::None | Health::Healthy);
    let has_completed = status.state == TaskState::Exited && status.exit_code == Some(0);
    (is_ready || has_completed) && task.last_crash.is_none() && !task.is_unreachable
}

async fn explain_task(client: &Client, task: &TaskView) -> Container {
    let status = &task.status;
    let mut nodes = Vec::new();
    if task.node.is_empty() {
        let found = client.call(&routes::EXPLAIN_TASK, [&task.id], &()).await.map(|why| why.nodes).unwrap_or_default();
        nodes.extend(found.iter().filter(|node| !node.fits).map(|node| format!("{}: {}", node.hostname, node.text)));
    }
    let (diagnosis, log) = tokio::time::timeout(NODE_TIMEOUT, ask_node(client, task)).await.unwrap_or_default();
    let exit = diagnosis.last_exit.or_else(|| exit_by_status(task));
    let notes = Some(status.note.clone()).filter(|note| !note.is_empty());
    let mut container = Container {
        name: task.container_name.clone(),
        node: task.hostname.clone(),
        state: state(task),
        restarts: status.restarts,
        error: if task.blocked.is_empty() { status.error.clone() } else { task.blocked.clone() },
        health_output: if status.health == Health::Healthy { String::new() } else { status.health_output.clone() },
        check_error: diagnosis.check_error,
        lacks_restart_policy: diagnosis.lacks_restart_policy,
        ports: diagnosis.listeners.map(|listeners| story::dead_ports(&task.ports, &listeners)).unwrap_or_default(),
        waiting_on: task.waiting_on.iter().map(|wait| wait.text.clone()).chain(notes).collect(),
        nodes,
        log,
        ..Container::default()
    };
    if let Some(exit) = exit {
        container.last_exit = story::cause(&exit);
        container.has_failed = story::is_failure(&exit);
        container.exit_cause = exit.cause;
        container.exited_at = timestamp(exit.finished_at);
        container.finished_at = exit.finished_at;
        if container.health_output.is_empty() {
            container.health_output = exit.health_output;
        }
        if status.finished_at != exit.finished_at {
            container.log_before_exit = exit.log;
        }
    }
    container
}

fn state(task: &TaskView) -> String {
    let status = &task.status;
    let health = match status.health {
        Health::Unhealthy => ", unhealthy",
        Health::Starting => ", not healthy yet",
        Health::None | Health::Healthy => "",
    };
    if task.is_unreachable {
        "unknown: its node is down".to_owned()
    } else if task.desired == DesiredTask::Stopped && status.state == TaskState::Exited {
        "stopped by a user".to_owned()
    } else {
        shown_state(status.state, status.sleeping) + health
    }
}

/// The last exit as the manager knows it. It serves for a node that is down or older, and for a killed worker process.
fn exit_by_status(task: &TaskView) -> Option<LastExit> {
    let status = &task.status;
    let own = status.exit_code.map(|code| CrashView { exit_code: Some(code), out_of_memory: status.oom_killed });
    let CrashView { exit_code, out_of_memory } = own.or(task.last_crash.clone())?;
    let cause = match task.desired {
        _ if out_of_memory => ExitCause::OutOfMemory,
        DesiredTask::Stopped => ExitCause::Stopped,
        _ => ExitCause::Program,
    };
    Some(LastExit { cause, exit_code, finished_at: status.finished_at, ..LastExit::default() })
}

/// What the node knows of a task's container, and the newest lines of its log.
async fn ask_node(client: &Client, task: &TaskView) -> (Diagnosis, Vec<String>) {
    let container = &task.status.container;
    if container.is_empty() || task.is_unreachable {
        return Default::default();
    }
    let diagnosis = client.call(&routes::CONTAINER_DIAGNOSIS, [container], &()).await.unwrap_or_default();

    let status = &task.status;
    let has_failed = matches!(status.state, TaskState::Exited | TaskState::Restarting)
        && task.desired == DesiredTask::Running
        && status.exit_code != Some(0);
    let query =
        if has_failed { last_run::query(task) } else { LogQuery { tail: Some(LOG_LINES), ..LogQuery::default() } };
    (diagnosis, last_run::read(client, task, &LogQuery { hooks: true, ..query }).await.lines())
}
