//! `node …`.

mod drain;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use orch_api::client::{Client, ClientError};
use orch_api::control::{NodeRole, NodeView};
use orch_api::error::ErrorCode;
use orch_api::query::{ForceQuery, TaskQuery};
use orch_api::routes;
use orch_api::service::NodeUpdate;
use orch_console::args::{AvailabilityArg, NodeCommand, NodeUpdateArgs, RoleArg};
use orch_console::connect::connect;
use orch_console::exit::{Exit, Failure};
use orch_console::printer::{self, Format};
use orch_console::settings::Settings;
use orch_notice as notice;
use orch_stack::client::{each, versions};
use serde::Serialize;

use crate::service;

const NODE_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Time for the managers to elect another leader.
const LEADER_CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs a `node` command.
pub(crate) async fn run(settings: &Settings, command: NodeCommand) -> Result<Exit> {
    let client = connect(settings)?;
    match command {
        NodeCommand::Add(_) => unreachable!("it needs no agent, and is dispatched apart"),
        NodeCommand::Ls(list) => ls(settings, &client, &list.format).await?,
        NodeCommand::Ps { list, nodes } => {
            let mut tasks = Vec::new();
            let found = each::each(settings, &nodes, async |name| {
                let node = get(&client, name).await?;
                let query = TaskQuery { node: Some(node.id), ..TaskQuery::default() };
                tasks.extend(client.call(&routes::TASKS, [], &query).await?);
                Ok(())
            })
            .await;
            if found.is_ok() || nodes.len() > 1 {
                service::print_tasks(settings, &client, &list.format, &tasks).await?;
            }
            return found;
        }
        NodeCommand::Inspect { format, nodes } => {
            return each::inspect(settings, &format, &nodes, async |name| get(&client, name).await).await;
        }
        NodeCommand::Update(args) => {
            let node = args.node.clone();
            let request = request(args)?;
            warn_of_anonymous_volumes(&client, &node, &request).await;
            let made = post(&client, &node, &request).await?;
            printer::line(&made.hostname);
        }
        NodeCommand::Drain { detach, wait_timeout, nodes } => {
            let timeout = wait_timeout.map(Duration::from_secs);
            return drain::run(settings, &client, &nodes, detach, timeout).await;
        }
        NodeCommand::Promote { nodes } => return set_role(settings, &client, &nodes, "manager").await,
        NodeCommand::Demote { nodes } => return set_role(settings, &client, &nodes, "worker").await,
        NodeCommand::Rm { force, nodes } => {
            return each::each(settings, &nodes, async |name| {
                let given_up = if force { volumes_in_use(&client, name).await } else { Vec::new() };
                client.call(&routes::REMOVE_NODE, [name], &ForceQuery { force }).await?;
                for volume in given_up {
                    printer::say(notice::volume_lost_with_node(&volume, &name));
                }
                printer::line(name);
                Ok(())
            })
            .await;
        }
    }
    Ok(Exit::Done)
}

/// The volumes on a node that containers use. If they cannot be read, the removal reports the error.
async fn volumes_in_use(client: &Client, name: &str) -> Vec<String> {
    let node = get(client, name).await;
    let volumes = client.call(&routes::VOLUMES, [], &()).await;
    let (Ok(node), Ok(volumes)) = (node, volumes) else {
        return Vec::new();
    };
    let used = volumes.into_iter().filter(|volume| volume.node == node.id && !volume.users.is_empty());
    used.map(|volume| volume.name).collect()
}

/// One row of `node ls`. Its JSON fields are part of the interface.
#[derive(Debug, Serialize)]
struct Row {
    id: String,
    hostname: String,
    address: String,
    role: NodeRole,
    leader: bool,
    state: String,
    availability: String,
    version: String,
    /// The newest rule that the node knows.
    rules: u32,
    platform: String,
    tasks: u32,
    labels: BTreeMap<String, String>,
    /// Nodes that this node's overlay traffic does not reach properly, by host name, with the reason.
    underlay: BTreeMap<String, String>,
    /// Services whose tasks keep failing on this node.
    faulty: Vec<String>,
    /// `current`, `outdated` (of the former CA) or `rejected`.
    certificate: String,
    /// Ports that the node does not publish, and why.
    unpublished: Vec<String>,
}

async fn ls(settings: &Settings, client: &Client, format: &str) -> Result<()> {
    let nodes = client.call(&routes::NODES, [], &()).await?;
    let rows: Vec<Row> = nodes
        .into_iter()
        .map(|node| Row {
            id: node.id,
            hostname: node.hostname,
            address: node.address,
            role: node.role,
            leader: node.leader,
            state: node.state.to_string(),
            availability: node.availability,
            version: node.version,
            rules: node.rules,
            platform: node.platform,
            tasks: node.tasks,
            labels: node.labels,
            underlay: node.underlay,
            faulty: node.faulty,
            certificate: node.certificate,
            unpublished: node.unpublished,
        })
        .collect();
    let cells = |row: &Row| {
        let role = if row.leader { "leader".to_owned() } else { row.role.to_string() };
        let id = row.id.get(..12).unwrap_or(&row.id).to_owned();
        let state = row.state.clone();
        let availability = row.availability.clone();
        let address = row.address.clone();
        let tasks = row.tasks.to_string();
        vec![id, row.hostname.clone(), state, availability, role, address, tasks, row.version.clone()]
    };
    let titles = ["ID", "HOSTNAME", "STATE", "AVAILABILITY", "ROLE", "ADDRESS", "TASKS", "VERSION"];
    printer::listing(&Format::parse(format)?, settings.quiet, &rows, &titles, cells, |row| row.id.clone())?;
    warn_of_problems(&rows);
    Ok(())
}

fn warn_of_problems(rows: &[Row]) {
    let outdated = versions::outdated(rows.iter().map(|row| (row.hostname.as_str(), row.rules)));
    if !outdated.is_empty() {
        printer::say(notice::nodes_outdated(&outdated.join(", ")));
    }
    for row in rows {
        for (to, why) in &row.underlay {
            printer::say(notice::overlay_fault(&row.hostname, &to, &why));
        }
        for why in &row.unpublished {
            printer::say(notice::port_not_published_on_node(&row.hostname, &why));
        }
        for service in &row.faulty {
            printer::say(notice::tasks_fail_on_node(&service, &row.hostname));
        }
    }
}

async fn get(client: &Client, name: &str) -> Result<NodeView> {
    Ok(client.call(&routes::NODE, [name], &()).await?)
}

async fn post(client: &Client, name: &str, request: &NodeUpdate) -> Result<NodeView> {
    Ok(client.call(&routes::UPDATE_NODE, [name], request).await?)
}

/// Names the anonymous volumes that a change of a node leaves behind. The change itself reports errors.
async fn warn_of_anonymous_volumes(client: &Client, name: &str, request: &NodeUpdate) {
    let moves = client.call(&routes::PLAN_NODE_UPDATE, [name], request).await.unwrap_or_default();
    crate::volume::anonymous::warn_of_moves(client, &moves).await;
}

async fn set_role(settings: &Settings, client: &Client, nodes: &[String], role: &str) -> Result<Exit> {
    let request = NodeUpdate { role: Some(role.to_owned()), ..NodeUpdate::default() };
    each::each(settings, nodes, async |name| {
        warn_of_anonymous_volumes(client, name, &request).await;
        let begun = tokio::time::Instant::now();
        let made = loop {
            match client.call(&routes::UPDATE_NODE, [name], &request).await {
                Ok(made) => break made,
                // A leader that is demoted hands over first; the next leader answers.
                Err(error) if begun.elapsed() < LEADER_CHANGE_TIMEOUT && unavailable(&error) => {
                    tokio::time::sleep(NODE_POLL_INTERVAL).await
                }
                Err(error) => return Err(error.into()),
            }
        };
        printer::line(&made.hostname);
        Ok(())
    })
    .await
}

fn unavailable(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused(detail) if detail.code == ErrorCode::Unavailable)
}

fn request(args: NodeUpdateArgs) -> Result<NodeUpdate, Failure> {
    let mut labels = BTreeMap::new();
    for text in &args.label_add {
        let (key, value) = text
            .split_once('=')
            .filter(|(key, _)| !key.is_empty())
            .ok_or_else(|| Failure::usage(format!("--label-add {text}: use KEY=VALUE")))?;
        labels.insert(key.to_owned(), value.to_owned());
    }
    let availability = args.availability.map(|word| match word {
        AvailabilityArg::Active => "active",
        AvailabilityArg::Pause => "pause",
        AvailabilityArg::Drain => "drain",
    });
    let role = args.role.map(|word| match word {
        RoleArg::Manager => "manager",
        RoleArg::Worker => "worker",
    });
    let remove_labels: BTreeSet<String> = args.label_rm.into_iter().collect();
    let availability = availability.map(str::to_owned);
    let role = role.map(str::to_owned);
    Ok(NodeUpdate { version: None, availability, role, labels, remove_labels })
}
