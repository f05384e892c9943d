//! `node drain`: says what moves and what cannot, and waits until the node is empty.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use orch_api::client::Client;
use orch_api::control::{NodeView, TaskView};
use orch_api::placement::DrainedTaskView;
use orch_api::query::TaskQuery;
use orch_api::routes;
use orch_api::service::NodeUpdate;
use orch_console::exit::{Exit, Failure};
use orch_console::printer;
use orch_console::settings::Settings;
use orch_notice as notice;
use orch_stack::client::each;

use super::{NODE_POLL_INTERVAL, get, post};

/// A drain that takes longer says what it waits for, and looks again at this interval.
const QUIET_TIME: Duration = Duration::from_secs(3);

/// What a drain does to the tasks of a node.
async fn plan(client: &Client, node: &str) -> Result<Vec<DrainedTaskView>> {
    Ok(client.call(&routes::DRAIN_PLAN, [node], &()).await?)
}

/// The effect on one task, for users.
fn effect(node: &str, task: &DrainedTaskView) -> String {
    match task.outcome.as_str() {
        "moves" => format!("moves to {}", task.to),
        "waits" if !task.folders.is_empty() => format!(
            "stays on {node}: its folder {} is there, so it stops and waits for the node",
            task.folders.join(", ")
        ),
        "waits" => match task.volumes.as_slice() {
            [] => format!("stops and waits: {}", task.why),
            [first, ..] => format!(
                "stops and waits: only {node} has volume {}; `orch volume mv {first} NODE` lets it run on another node",
                task.volumes.join(", ")
            ),
        },
        "ends" => "is removed: its service has a task on every node".to_owned(),
        _ => "continues until it exits".to_owned(),
    }
}

async fn warn_of_anonymous_volumes(client: &Client, node: &str, tasks: &[DrainedTaskView]) {
    let moving = tasks.iter().filter(|task| task.outcome != "stays").map(|task| task.container_name.clone());
    crate::volume::anonymous::warn(client, node, &moving.collect()).await;
}

/// `node drain`.
pub(super) async fn run(
    settings: &Settings,
    client: &Client,
    nodes: &[String],
    detach: bool,
    timeout: Option<Duration>,
) -> Result<Exit> {
    if settings.dry_run {
        let mut rows = Vec::new();
        for name in nodes {
            let node: NodeView = get(client, name).await?;
            let tasks = plan(client, name).await?;
            warn_of_anonymous_volumes(client, name, &tasks).await;
            rows.extend(tasks.into_iter().map(|task| {
                let effect = effect(&node.hostname, &task);
                vec![node.hostname.clone(), task.container_name, effect]
            }));
        }
        printer::out(&printer::table(&["NODE", "CONTAINER", "EFFECT"], &rows));
        return Ok(Exit::Done);
    }
    for name in nodes {
        // An older manager does not know this route; the drain itself reports all other errors.
        let tasks = plan(client, name).await.unwrap_or_default();
        warn_of_anonymous_volumes(client, name, &tasks).await;
        for task in tasks.iter().filter(|task| task.outcome == "waits") {
            printer::say(notice::drain_leaves_container(&task.container_name, &effect(name, task)));
        }
    }
    // All at once, so that tasks of one node do not move to the next one to be drained.
    each::concurrently(settings, nodes, async |name| {
        let request = NodeUpdate { availability: Some("drain".to_owned()), ..NodeUpdate::default() };
        post(client, name, &request).await?;
        if detach { Ok(()) } else { wait_until_drained(client, name, timeout).await }
    })
    .await
}

/// Waits until a node has no tasks, and says what holds that up.
async fn wait_until_drained(client: &Client, name: &str, timeout: Option<Duration>) -> Result<()> {
    let begun = tokio::time::Instant::now();
    let mut said = BTreeSet::new();
    let mut next_look = QUIET_TIME;
    loop {
        let node = get(client, name).await?;
        if node.tasks == 0 {
            return Ok(());
        }
        if timeout.is_some_and(|timeout| begun.elapsed() >= timeout) {
            let message = format!("timed out: node {name} still has {} tasks", node.tasks);
            return Err(Failure::new(Exit::Deadline, message).details(waits(client, &node).await?).into());
        }
        if begun.elapsed() >= next_look {
            next_look += QUIET_TIME;
            // The drain goes on without its explanation.
            let lines = waits(client, &node).await.unwrap_or_default();
            for line in lines {
                if said.insert(line.clone()) {
                    printer::message(&line);
                }
            }
        }
        tokio::time::sleep(NODE_POLL_INTERVAL).await;
    }
}

/// A line for each task that is still on a node.
async fn waits(client: &Client, node: &NodeView) -> Result<Vec<String>> {
    let tasks = client.call(&routes::TASKS, [], &TaskQuery::default()).await?;
    Ok(tasks.iter().filter(|task| task.node == node.id).map(|task| why_it_stays(task, node, &tasks)).collect())
}

fn why_it_stays(task: &TaskView, node: &NodeView, tasks: &[TaskView]) -> String {
    let waits: Vec<&str> = task.waiting_on.iter().map(|wait| wait.text.as_str()).collect();
    let is_successor =
        |other: &&TaskView| (&other.stack, &other.service, other.slot) == (&task.stack, &task.service, task.slot);
    let blocked = tasks.iter().filter(is_successor).find(|other| other.id != task.id && !other.blocked.is_empty());
    let name = &task.container_name;
    match blocked {
        Some(next) => {
            format!("{name} stays for up to 10 minutes, because its replacement cannot start: {}", next.blocked)
        }
        None if waits.is_empty() => format!("{name} is still on {}", node.hostname),
        None => format!("{name} is waiting for {}", waits.join(" and ")),
    }
}
