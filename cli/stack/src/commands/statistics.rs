//! `top` and `stats`, for stacks and single containers.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use orch_api::client::Client;
use orch_api::control::TaskView;
use orch_api::node::Stats as Sample;
use orch_api::query::DetailQuery;
use orch_api::routes;
use orch_console::args::{ListFormat, Services, Stats};
use orch_console::connect::connect;
use orch_console::exit::Exit;
use orch_console::printer::{self, Format};
use orch_console::settings::{Progress, Settings};
use orch_docker_cli::docker_names;
use serde::Serialize;

use super::stack::act;
use crate::stack_file;

/// Interval between samples, as with Docker.
const STATS_INTERVAL: Duration = Duration::from_secs(1);

/// `top`.
pub async fn top(settings: &Settings, args: Services) -> Result<Exit> {
    let stack = stack_file::name(settings)?;
    let client = connect(settings)?;
    let mut tasks = act::running(&client, &stack, &args.services).await?;
    tasks.retain(|task| !task.status.sleeping);
    if !settings.dialect.is_compose() {
        for task in tasks {
            show_top(&client, &task.status.container).await?;
        }
        return Ok(Exit::Done);
    }
    // One table, with the columns of `ps -ef`.
    let mut rows = Vec::new();
    for task in tasks {
        let top = client.call(&routes::CONTAINER_TOP, [&task.status.container], &DetailQuery { all: true }).await?;
        for process in &top.processes {
            let cell = |title: &str| process.get(top.titles.iter().position(|known| known == title)?).cloned();
            let cells = ["USER", "PID", "PPID", "C", "START", "TTY", "TIME", "CMD"]
                .map(|title| cell(title).unwrap_or_default());
            rows.push([task.service.clone(), task.slot.to_string()].into_iter().chain(cells).collect());
        }
    }
    printer::out(&printer::table(&["SERVICE", "#", "UID", "PID", "PPID", "C", "STIME", "TTY", "TIME", "CMD"], &rows));
    Ok(Exit::Done)
}

/// Prints the processes of one container.
pub async fn show_top(client: &Client, container: &str) -> Result<()> {
    let top = client.call(&routes::CONTAINER_TOP, [container], &DetailQuery::default()).await?;
    printer::line(&top.name);
    let titles: Vec<&str> = top.titles.iter().map(String::as_str).collect();
    printer::out(&printer::table(&titles, &top.processes));
    Ok(())
}

/// `stats`.
pub async fn stack(settings: &Settings, args: Stats) -> Result<Exit> {
    let stack = stack_file::name(settings)?;
    let client = connect(settings)?;
    if let Some(since) = &args.since {
        return super::usage_history::show(&client, &stack, since, &args).await;
    }
    let mut tasks = act::running(&client, &stack, &args.services).await?;
    tasks.retain(|task| !task.status.sleeping);
    let containers: Vec<String> = tasks.into_iter().map(|task| task.status.container).collect();
    let mut stopped = Vec::new();
    if args.all {
        let view = client.call(&routes::STACK, [&stack], &()).await?;
        let selected = |task: &TaskView| args.services.is_empty() || args.services.contains(&task.service);
        let others =
            view.tasks.into_iter().filter(|task| selected(task) && !containers.contains(&task.status.container));
        stopped.extend(others.map(|task| Sample {
            id: task.status.container,
            name: task.container_name,
            ..Sample::default()
        }));
    }
    show_all(settings, &client, &containers, &stopped, &args.list, !args.no_stream).await
}

/// One row of `stats`.
#[derive(Debug, Serialize)]
struct Row {
    id: String,
    name: String,
    cpu_percent: f64,
    memory: u64,
    memory_limit: u64,
    memory_percent: f64,
    net_rx: u64,
    net_tx: u64,
    block_read: u64,
    block_write: u64,
    pids: u64,
    #[serde(flatten)]
    docker: docker_names::Usage,
}

/// Prints the resource usage of these containers, once or continuously.
pub async fn show(
    settings: &Settings,
    client: &Client,
    containers: &[String],
    list: &ListFormat,
    stream: bool,
) -> Result<Exit> {
    show_all(settings, client, containers, &[], list, stream).await
}

/// The same, followed by containers that are not running.
async fn show_all(
    settings: &Settings,
    client: &Client,
    containers: &[String],
    stopped: &[Sample],
    list: &ListFormat,
    stream: bool,
) -> Result<Exit> {
    let format = Format::parse(&list.format)?;
    let mut before: BTreeMap<String, Sample> = BTreeMap::new();
    loop {
        let mut rows = Vec::new();
        let first = before.is_empty();
        for container in containers {
            // Skip containers that have exited.
            let Ok(sample) = client.call(&routes::CONTAINER_STATS, [container], &DetailQuery::default()).await else {
                continue;
            };
            rows.push(row(before.get(&sample.id), &sample));
            before.insert(sample.id.clone(), sample);
        }
        if first && !rows.is_empty() {
            // The CPU percentage needs two samples.
            tokio::time::sleep(if stream { STATS_INTERVAL } else { STATS_INTERVAL / 2 }).await;
            continue;
        }
        rows.extend(stopped.iter().map(|sample| row(None, sample)));
        if stream && settings.progress == Progress::Tty {
            printer::out("\x1b[H\x1b[J");
        }
        print_rows(&format, &rows)?;
        if !stream || rows.is_empty() {
            return Ok(Exit::Done);
        }
        tokio::select! {
            () = tokio::time::sleep(STATS_INTERVAL) => {}
            _ = tokio::signal::ctrl_c() => return Ok(Exit::Done),
        }
    }
}

#[expect(clippy::cast_precision_loss, reason = "percentages for people")]
fn row(before: Option<&Sample>, now: &Sample) -> Row {
    let cpu_percent = before.map_or(0.0, |old| {
        let time = now.time_ns.saturating_sub(old.time_ns);
        if time == 0 { 0.0 } else { now.cpu_ns.saturating_sub(old.cpu_ns) as f64 * 100.0 / time as f64 }
    });
    let memory_percent = if now.memory_limit == 0 { 0.0 } else { now.memory as f64 * 100.0 / now.memory_limit as f64 };
    Row {
        id: now.id.clone(),
        name: now.name.clone(),
        cpu_percent,
        memory: now.memory,
        memory_limit: now.memory_limit,
        memory_percent,
        net_rx: now.net_rx,
        net_tx: now.net_tx,
        block_read: now.block_read,
        block_write: now.block_write,
        pids: now.pids,
        docker: docker_names::Usage::new(now, cpu_percent, memory_percent),
    }
}

fn print_rows(format: &Format, rows: &[Row]) -> Result<()> {
    let titles = ["NAME", "CPU %", "MEM USAGE / LIMIT", "MEM %", "NET I/O", "BLOCK I/O", "PIDS"];
    printer::listing(format, false, rows, &titles, |row| row.docker.cells(), |row| row.id.clone())
}
