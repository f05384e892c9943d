//! `service …` and `task …`.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use orch_api::client::Client;
use orch_api::control::{ApplyResponse, Goal, ScaleRequest, ServiceView, TaskView};
use orch_api::job::JobView;
use orch_api::query::{ServiceQuery, TaskQuery};
use orch_api::routes;
use orch_api::service::{ServiceDetail, ServiceUpdate, TaskExplanation};
use orch_console::args::{Logs, ServiceCommand, ServiceUpdateArgs, ServiceWait, TaskCommand};
use orch_console::cells::{ago, shown_state};
use orch_console::connect::connect;
use orch_console::exit::{Exit, Failure};
use orch_console::printer::{self, Format};
use orch_console::settings::Settings;
use orch_notice as notice;
use orch_stack::client::each;
use orch_stack::follow::{Follow, change, follow};
use orch_stack::image::transfer::provision::Images;
use orch_stack::inspect::status;
use orch_stack::lifecycle::edits;
use orch_stack::logs;
use serde::Serialize;

use crate::volume::copies;

/// Runs a `service` command.
pub(crate) async fn run(settings: &Settings, mut command: ServiceCommand) -> Result<Exit> {
    use ServiceCommand::{Explain, Inspect, Ls, Ps, Rm, Rollback, Scale, Update};
    let names = match &mut command {
        Ls(_) => &mut [],
        Ps { services, .. } | Inspect { services, .. } | Scale { services, .. } | Rm { services } => &mut services[..],
        ServiceCommand::Logs { service, .. } | Rollback { service, .. } | Explain { service, .. } => {
            std::slice::from_mut(service)
        }
        Update(args) => std::slice::from_mut(&mut args.service),
    };
    orch_stack::deploy::copy::qualify(settings, names).await?;
    let client = connect(settings)?;
    match command {
        ServiceCommand::Ls(list) => ls(settings, &client, &list.format).await?,
        ServiceCommand::Ps { list, services } => {
            let mut tasks = Vec::new();
            let found = each::each(settings, &services, async |name| {
                tasks.extend(get(&client, name).await?.tasks);
                Ok(())
            })
            .await;
            if found.is_ok() || services.len() > 1 {
                print_tasks(settings, &client, &list.format, &tasks).await?;
            }
            return found;
        }
        ServiceCommand::Inspect { format, services } => {
            return each::inspect(settings, &format, &services, async |name| get(&client, name).await).await;
        }
        ServiceCommand::Logs { selection, style, service } => {
            let found = get(&client, &service).await?.service;
            let args = Logs {
                select: selection,
                timestamps: style.timestamps,
                no_log_prefix: style.no_log_prefix,
                no_color: style.no_color,
                index: None,
                services: vec![found.name],
            };
            return logs::print_stack_logs(settings, &found.stack, args).await;
        }
        ServiceCommand::Scale { wait, services } => return scale(settings, &client, wait, &services).await,
        ServiceCommand::Update(args) => update(settings, &client, *args).await?,
        ServiceCommand::Rollback { wait, service } => rollback(settings, &client, wait, &service).await?,
        ServiceCommand::Explain { format, service } => explain(&client, &format, &service).await?,
        ServiceCommand::Rm { services } => {
            return each::each(settings, &services, async |name| {
                let found = get(&client, name).await?.service;
                change::remove_services(settings, &client, &found.stack, [found.name].into(), false).await?;
                printer::line(name);
                Ok(())
            })
            .await;
        }
    }
    Ok(Exit::Done)
}

/// Runs a `task` command.
pub(crate) async fn task(settings: &Settings, command: TaskCommand) -> Result<Exit> {
    let client = connect(settings)?;
    match command {
        TaskCommand::Ls(list) => {
            let tasks = client.call(&routes::TASKS, [], &TaskQuery::default()).await?;
            print_tasks(settings, &client, &list.format, &tasks).await?;
        }
        TaskCommand::Why { format, task } => {
            let why = client.call(&routes::EXPLAIN_TASK, [&task], &()).await?;
            match format.as_str() {
                "json" => printer::json(&why)?,
                _ => print_why(&why),
            }
        }
    }
    Ok(Exit::Done)
}

pub(crate) async fn get(client: &Client, name: &str) -> Result<ServiceDetail> {
    Ok(client.call(&routes::SERVICE, [name], &()).await?)
}

/// One row of `service ls`. Its JSON fields are part of the interface.
#[derive(Debug, Serialize)]
struct Row {
    id: String,
    name: String,
    stack: String,
    mode: String,
    desired: u32,
    running: u32,
    ready: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    job: Option<JobView>,
    image: String,
    ports: Vec<String>,
    /// Nodes that do not publish one of the ports, and why.
    unpublished: Vec<String>,
    update_status: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    auto_update_error: Option<String>,
}

async fn ls(settings: &Settings, client: &Client, format: &str) -> Result<()> {
    let services = client.call(&routes::SERVICES, [], &ServiceQuery::default()).await?;
    let is_run = |service: &ServiceView| {
        service.job.as_ref().and_then(|job| job.run.as_ref()).is_some_and(|run| run.job != service.name)
    };
    let stopped: Vec<String> =
        services.iter().filter(|service| service.lacks_restart_policy).map(|service| service.id.clone()).collect();
    let rows: Vec<Row> = services
        .into_iter()
        .filter(|service| !is_run(service))
        .map(|service| Row {
            ports: ports(&service),
            id: service.id,
            name: service.name,
            stack: service.stack,
            mode: service.mode,
            desired: service.desired,
            running: service.running,
            ready: service.ready,
            job: service.job,
            image: service.image,
            unpublished: service.unpublished,
            auto_update_error: service.auto_update_error,
            update_status: service.update_status.to_string(),
        })
        .collect();
    let cells = |row: &Row| {
        let replicas = match &row.job {
            None => format!("{}/{}", row.ready, row.desired),
            Some(job) => {
                format!("{}/{} ({}/{} completed)", row.running, job.max_concurrent, job.completed, row.desired)
            }
        };
        let ports = row.ports.join(", ");
        let update = row.update_status.clone();
        vec![row.id.clone(), row.mode.clone(), replicas, row.image.clone(), ports, update]
    };
    let titles = ["NAME", "MODE", "REPLICAS", "IMAGE", "PORTS", "UPDATE"];
    printer::listing(&Format::parse(format)?, settings.quiet, &rows, &titles, cells, |row| row.id.clone())?;
    if !settings.quiet {
        status::warn(status::problems(client).await.iter().filter(|problem| !problem.services.is_empty()));
    }
    for id in stopped {
        printer::say(notice::exit_without_restart_policy(&id));
    }
    Ok(())
}

/// `*:80->8080/tcp` for ports that all nodes publish, as in Swarm.
fn ports(service: &ServiceView) -> Vec<String> {
    let text = |port: &orch_spec::task::PortAssignment| {
        let host = port.host_ip.map_or_else(|| "*".to_owned(), |address| address.to_string());
        let published = match port.host_ports {
            (0, 0) => String::new(),
            (first, last) if first == last => format!("{host}:{first}->"),
            (first, last) => format!("{host}:{first}-{last}->"),
        };
        format!("{published}{}/{}", port.target, port.protocol)
    };
    service.ports.iter().map(text).collect()
}

/// One row of a task list.
#[derive(Debug, Serialize)]
struct TaskRow {
    id: String,
    name: String,
    stack: String,
    service: String,
    slot: u32,
    image: String,
    node: String,
    desired: String,
    state: String,
    since: Option<u64>,
    error: String,
    waiting_on: String,
}

/// Prints tasks with the host names of their nodes.
pub(crate) async fn print_tasks(settings: &Settings, client: &Client, format: &str, tasks: &[TaskView]) -> Result<()> {
    let nodes = client.call(&routes::NODES, [], &()).await?;
    let hosts: BTreeMap<&str, &str> = nodes.iter().map(|node| (node.id.as_str(), node.hostname.as_str())).collect();
    let rows: Vec<TaskRow> = tasks.iter().map(|task| task_row(task, &hosts)).collect();
    let cells = |row: &TaskRow| {
        let id = row.id.get(..12).unwrap_or(&row.id).to_owned();
        let state = format!("{} {}", row.state, ago(row.since));
        let why = if row.error.is_empty() { row.waiting_on.clone() } else { row.error.clone() };
        vec![id, row.name.clone(), row.image.clone(), row.node.clone(), row.desired.clone(), state, why]
    };
    let titles = ["ID", "NAME", "IMAGE", "NODE", "DESIRED", "STATE", "WHY"];
    printer::listing(&Format::parse(format)?, settings.quiet, &rows, &titles, cells, |row| row.id.clone())
}

/// `hosts` has the host name of each node by its ID.
fn task_row(task: &TaskView, hosts: &BTreeMap<&str, &str>) -> TaskRow {
    let status = &task.status;
    let desired = serde_json::to_value(task.desired).ok().and_then(|word| word.as_str().map(str::to_owned));
    let exit = status.exit_code.filter(|code| *code != 0).map(|code| format!("exit code {code}"));
    let error = if status.error.is_empty() { exit.unwrap_or_default() } else { status.error.clone() };
    TaskRow {
        id: task.id.clone(),
        name: task.container_name.clone(),
        stack: task.stack.clone(),
        service: task.service.clone(),
        slot: task.slot,
        image: task.image.clone(),
        node: hosts.get(task.node.as_str()).map_or(task.node.as_str(), |host| host).to_owned(),
        desired: desired.unwrap_or_default(),
        state: shown_state(status.state, status.sleeping),
        since: status.finished_at.or(status.started_at).or(status.created_at).or(Some(task.created_at)),
        error,
        waiting_on: if status.note.is_empty() {
            task.waiting_on.iter().map(|wait| wait.text.as_str()).collect::<Vec<_>>().join(", ")
        } else {
            status.note.clone()
        },
    }
}

async fn scale(settings: &Settings, client: &Client, wait: ServiceWait, services: &[String]) -> Result<Exit> {
    let mut stacks: BTreeMap<String, ScaleRequest> = BTreeMap::new();
    let parsed = |text: &str| {
        let (name, count) = text.split_once('=')?;
        Some((name.to_owned(), count.parse::<u32>().ok()?))
    };
    if let Some(text) = services.iter().find(|text| parsed(text).is_none()) {
        return Err(Failure::usage(format!("{text}: use SERVICE=N")).into());
    }
    let found = each::each(settings, services, async |text| {
        if let Some((name, count)) = parsed(text) {
            let found = get(client, &name).await?.service;
            stacks.entry(found.stack).or_default().services.insert(found.name, count);
        }
        Ok(())
    })
    .await;
    for (stack, mut request) in stacks {
        request.goal = if wait.detach { None } else { Some(Goal::Ready) };
        let names: BTreeSet<String> = request.services.keys().cloned().collect();
        let done = client.call(&routes::SCALE_STACK, [&stack], &request).await?;
        wait_for_update(settings, client, wait, &stack, names, done).await?;
    }
    found
}

async fn update(settings: &Settings, client: &Client, args: ServiceUpdateArgs) -> Result<()> {
    if settings.locked && args.image.is_some() {
        return Err(Failure::usage("--locked needs the image in the stack file: use `orch up`").into());
    }
    if args.rollback {
        return rollback(settings, client, args.wait, &args.service).await;
    }
    let mut env = BTreeMap::new();
    for text in &args.env_add {
        let (key, value) =
            text.split_once('=').ok_or_else(|| Failure::usage(format!("--env-add {text}: use KEY=VALUE")))?;
        env.insert(key.to_owned(), value.to_owned());
    }
    let found = get(client, &args.service).await?.service;
    if args.force {
        edits::warn(settings, client, &found.stack, std::slice::from_ref(&found.name)).await;
    }

    let request = ServiceUpdate {
        image: args.image,
        replicas: args.replicas,
        env,
        remove_env: args.env_rm.into_iter().collect(),
        constraints: args.constraint_add,
        remove_constraints: args.constraint_rm,
        update_parallelism: args.update_parallelism,
        update_delay: args.update_delay,
        update_order: args.update_order,
        update_failure_action: args.update_failure_action,
        force: args.force,
    };
    // Pulls the new image if no node has it.
    let images = Images::default();
    let done: ApplyResponse = images
        .provide(settings, client, async || client.call(&routes::UPDATE_SERVICE, [&found.id], &request).await)
        .await?;
    wait_for_update(settings, client, args.wait, &found.stack, BTreeSet::from([found.name]), done).await
}

async fn rollback(settings: &Settings, client: &Client, wait: ServiceWait, service: &str) -> Result<()> {
    let ServiceDetail { service: found, rollback, .. } = get(client, service).await?;
    let done = client.call(&routes::ROLL_BACK_SERVICE, [&found.id], &()).await?;
    let id = &found.id;
    let version = |release: Option<u64>| match release {
        Some(number) => format!("its version of release {number}"),
        None => "the version before".to_owned(),
    };
    printer::message(&format!("rolling service {id} back to {}; its data stays as it is", version(rollback)));
    if let Ok(after) = get(client, id).await
        && after.history > 0
    {
        printer::say(notice::further_service_rollback(&id, &version(after.rollback)));
    }
    wait_for_update(settings, client, wait, &found.stack, BTreeSet::from([found.name]), done).await
}

pub(crate) async fn wait_for_update(
    settings: &Settings,
    client: &Client,
    wait: ServiceWait,
    stack: &str,
    services: BTreeSet<String>,
    done: ApplyResponse,
) -> Result<()> {
    printer::warnings(&done.warnings);
    if wait.detach {
        return Ok(());
    }
    let what = Follow::new(stack, Some(services), Goal::Ready, done).within(wait.wait_timeout);
    follow(client, settings, &what).await.map(drop)
}

/// `service explain`: possible nodes for the tasks of a service, or for one of them.
async fn explain(client: &Client, format: &str, name: &str) -> Result<()> {
    let (service, slot) = match name.rsplit_once('.') {
        Some((service, slot)) if slot.parse::<u32>().is_ok() => (service, slot.parse::<u32>().ok()),
        _ => (name, None),
    };
    let detail = get(client, service).await?;
    let wanted = |task: &&TaskView| slot.is_none_or(|slot| slot == task.slot);
    let mut found: Vec<TaskExplanation> = Vec::new();
    for task in detail.tasks.iter().filter(wanted) {
        found.push(client.call(&routes::EXPLAIN_TASK, [&task.id], &()).await?);
    }
    if found.is_empty() {
        let what =
            slot.map_or_else(|| format!("service {service}"), |slot| format!("slot {slot} of service {service}"));
        return Err(Failure::new(Exit::Failed, format!("{what} has no tasks")).into());
    }
    if format == "json" {
        return printer::json(&found);
    }
    if let Some(update) = &detail.service.update {
        let why = if update.message.is_empty() { String::new() } else { format!(": {}", update.message) };
        let progress = format!("{} of {} replicas done", update.done.min(update.total), update.total);
        let by = if update.initiator.is_empty() { String::new() } else { format!(", by {}", update.initiator) };
        printer::line(&format!("last update {}, {progress}{why}{by}", update.state));
    }
    if let Some(job) = &detail.service.job {
        let failed = if job.failed == 0 { String::new() } else { format!(", {} failed", job.failed) };
        printer::line(&format!("job: {} of {} tasks completed{failed}", job.completed, detail.service.desired));
    }
    for why in &found {
        printer::line(&why.summary);
    }
    print_nodes(&found[0]);
    let containers: Vec<&str> = detail.tasks.iter().map(|task| task.container_name.as_str()).collect();
    copies::print_unused(client, &containers).await
}

fn print_nodes(why: &TaskExplanation) {
    let rows: Vec<Vec<String>> = why
        .nodes
        .iter()
        .map(|node| vec![node.hostname.clone(), if node.fits { "yes" } else { "no" }.to_owned(), node.text.clone()])
        .collect();
    printer::out(&printer::table(&["NODE", "FITS", "WHY"], &rows));
}

fn print_why(why: &TaskExplanation) {
    printer::line(&why.summary);
    print_nodes(why);
    for event in &why.events {
        let detail: Vec<String> = event
            .attributes
            .iter()
            .filter(|(key, _)| !matches!(key.as_str(), "stack" | "service" | "slot" | "node"))
            .map(|(key, value)| format!("{key}={value}"))
            .collect();
        printer::line(&format!(
            "{}  {} {}",
            orch_console::cells::timestamp(Some(event.time)),
            event.action,
            detail.join(" ")
        ));
    }
}
