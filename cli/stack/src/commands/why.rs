//! `why`: all that is known about what is wrong with one service.

use std::time::Duration;

use anyhow::Result;
use orch_api::client::Client;
use orch_api::control::{ServiceView, StackView, TaskView};
use orch_api::node::LogQuery;
use orch_api::routes;
use orch_api::status::{CrashView, ProblemView};
use orch_console::args::Why;
use orch_console::cells::{ago, shown_state, timestamp};
use orch_console::connect::connect;
use orch_console::exit::Exit;
use orch_console::printer;
use orch_console::settings::Settings;
use orch_spec::task::{DesiredTask, Health, TaskState};
use serde::Serialize;

use super::{named_service, status};

/// Containers that are explained. Replicas usually fail for the same reason.
const MAX_CONTAINERS: usize = 3;
/// Log lines of each: the end of a stack trace, on one screen.
const LOG_LINES: u64 = 10;
/// A node that is about to count as down must not hold up the answer.
const LOG_TIMEOUT: Duration = Duration::from_secs(5);

/// The answer. Its JSON fields are part of the interface.
#[derive(Debug, Serialize)]
struct Explanation {
    stack: String,
    service: String,
    ready: u32,
    desired: u32,
    problems: Vec<ProblemView>,
    containers: Vec<Container>,
}

#[derive(Debug, Default, Serialize)]
struct Container {
    name: String,
    node: String,
    state: String,
    restarts: u32,
    /// The cause of the last exit.
    last_exit: String,
    exited_at: String,
    error: String,
    health_output: String,
    waiting_on: Vec<String>,
    /// For a container without a node: why each node refuses it.
    nodes: Vec<String>,
    log: Vec<String>,
    #[serde(skip)]
    finished_at: Option<u64>,
}

/// `why`.
pub async fn run(settings: &Settings, args: &Why) -> Result<Exit> {
    let client = connect(settings)?;
    let (view, service) = named_service::find(settings, &client, &args.service).await?;
    let mut problems = client.call(&routes::PROBLEMS, [], &()).await.map_err(status::needs_newer_agent)?;
    let mut tasks = tasks_of(&view, &service);
    // Without a leader, all else may be outdated.
    let is_of_cluster = |problem: &ProblemView| {
        problem.kind == "quorum-at-risk"
            || problem.kind == "node-down" && tasks.iter().any(|task| task.hostname == problem.object)
    };
    problems.retain(|problem| {
        is_of_cluster(problem) || problem.stack == view.name && problem.services.contains(&service.name)
    });
    tasks.sort_by_key(|task| is_well(task));
    let troubled = tasks.iter().filter(|task| !is_well(task)).count();
    let mut containers = Vec::new();
    for task in tasks.iter().take(troubled.clamp(1, MAX_CONTAINERS)) {
        containers.push(explain(&client, task).await);
    }
    let ServiceView { stack, name, ready, desired, .. } = service.clone();
    let explanation = Explanation { stack, service: name, ready, desired, problems, containers };
    if args.format == "json" {
        printer::json(&explanation)?;
    } else {
        print(&explanation, &service, troubled.saturating_sub(MAX_CONTAINERS));
    }
    Ok(Exit::Done)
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

async fn explain(client: &Client, task: &TaskView) -> Container {
    let status = &task.status;
    let health = match status.health {
        Health::Unhealthy => ", unhealthy",
        Health::Starting => ", not healthy yet",
        Health::None | Health::Healthy => "",
    };
    let state = if task.is_unreachable {
        "unknown: its node is down".to_owned()
    } else if task.desired == DesiredTask::Stopped && status.state == TaskState::Exited {
        "stopped by a user".to_owned()
    } else {
        shown_state(status.state, status.sleeping) + health
    };
    let own = status.exit_code.map(|code| CrashView { exit_code: Some(code), out_of_memory: status.oom_killed });
    let mut nodes = Vec::new();
    if task.node.is_empty() {
        let found = client.call(&routes::EXPLAIN_TASK, [&task.id], &()).await.map(|why| why.nodes).unwrap_or_default();
        nodes.extend(found.iter().filter(|node| !node.fits).map(|node| format!("{}: {}", node.hostname, node.text)));
    }
    let notes = Some(status.note.clone()).filter(|note| !note.is_empty());
    Container {
        name: task.container_name.clone(),
        node: task.hostname.clone(),
        state,
        restarts: status.restarts,
        last_exit: own.or(task.last_crash.clone()).map(|exit| cause(&exit)).unwrap_or_default(),
        exited_at: timestamp(status.finished_at),
        finished_at: status.finished_at,
        error: if task.blocked.is_empty() { status.error.clone() } else { task.blocked.clone() },
        health_output: if status.health == Health::Healthy { String::new() } else { status.health_output.clone() },
        waiting_on: task.waiting_on.iter().map(|wait| wait.text.clone()).chain(notes).collect(),
        nodes,
        log: tokio::time::timeout(LOG_TIMEOUT, last_lines(client, task)).await.ok().flatten().unwrap_or_default(),
    }
}

fn cause(exit: &CrashView) -> String {
    if exit.out_of_memory {
        return "killed for lack of memory; raise its memory limit, or give the host more".to_owned();
    }
    match exit.exit_code {
        None => "it was restarted before its exit code was reported".to_owned(),
        Some(code) => {
            let signal = nix::sys::signal::Signal::try_from(code.saturating_sub(128)).ok();
            format!("exit code {code}{}", signal.map(|signal| format!(" ({signal})")).unwrap_or_default())
        }
    }
}

async fn last_lines(client: &Client, task: &TaskView) -> Option<Vec<String>> {
    let container = &task.status.container;
    if container.is_empty() || task.is_unreachable {
        return None;
    }
    let query = LogQuery { tail: Some(LOG_LINES), hooks: true, ..LogQuery::default() };
    let mut log = client.call(&routes::CONTAINER_LOGS, [container], &query).await.ok()?;
    let mut lines = Vec::new();
    while let Ok(Some(line)) = log.next().await {
        lines.push(line.log.trim_end().to_owned());
    }
    Some(lines)
}

fn print(explanation: &Explanation, service: &ServiceView, further: usize) {
    let Explanation { stack, service: name, ready, desired, problems, containers } = explanation;
    let count = if service.job.is_some() || service.one_shot {
        String::new()
    } else {
        format!(": {ready} of {desired} replicas ready")
    };
    printer::line(&format!(
        "service {name} of stack {stack}{count}{}",
        if problems.is_empty() && (ready >= desired || count.is_empty()) { "; no problems" } else { "" }
    ));
    for problem in problems {
        printer::line(&format!("{}: {}", problem.kind, printer::inert(&problem.message)));
    }
    for container in containers {
        print_container(container);
    }
    if further > 0 {
        printer::line(&format!("\n{further} more containers are not well; `orch -p {stack} ps -a` lists them"));
    }
    // Most hints lead to this command, or to a listing that says less.
    let circular = [format!("orch -p {stack} why {name}"), format!("orch -p {stack} ps -a")];
    if let Some(problem) =
        problems.iter().find(|problem| problem.kind != "node-down" && !circular.contains(&problem.hint))
    {
        printer::line(&format!("\nnext: {}", problem.hint));
    }
}

fn print_container(container: &Container) {
    let node = if container.node.is_empty() { String::new() } else { format!(" on {}", container.node) };
    let restarts = match container.restarts {
        0 => String::new(),
        1 => ", restarted once".to_owned(),
        count => format!(", restarted {count} times"),
    };
    printer::line(&format!("\n{}{node}: {}{restarts}", container.name, container.state));
    let exit = container.finished_at.map_or("last exit".to_owned(), |time| format!("last exit, {}", ago(Some(time))));
    print_fact(&exit, &container.last_exit);
    print_fact("error", &container.error);
    for wait in &container.waiting_on {
        print_fact("waits for", wait);
    }
    for node in &container.nodes {
        print_fact("not on", node);
    }
    let health: Vec<String> = container.health_output.lines().map(str::to_owned).collect();
    for (title, lines) in [("output of the health check", &health), ("last log lines", &container.log)] {
        if !lines.is_empty() {
            printer::line(&format!("  {title}:"));
            for line in lines {
                printer::line(&format!("  | {}", printer::inert(line)));
            }
        }
    }
}

fn print_fact(title: &str, text: &str) {
    if !text.is_empty() {
        printer::line(&format!("  {title}: {}", printer::inert(text)));
    }
}
