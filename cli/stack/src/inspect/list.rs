//! Listings of a stack: `ps`, `ls`, `images`, `volumes`, `port`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal;

use anyhow::Result;
use orch_api::control::{EndpointView, StackSummary, StackView, TaskView};
use orch_api::error::ErrorCode;
use orch_api::node::ContainerView;
use orch_api::query::{ContainerListQuery, ImageListQuery, ImageQuery};
use orch_api::routes;
use orch_console::args::{CONTAINER_STATES, Images, Ls, Port, Ps};
use orch_console::cells::{ago, milliseconds, short, shown_state, state_name, timestamp};
use orch_console::connect::{self, connect};
use orch_console::exit::{Exit, Failure};
use orch_console::printer::{self, Format};
use orch_console::settings::Settings;
use orch_console::units::size;
use orch_docker_command::docker;
use orch_docker_command::docker_names::{self, PublishedPort};
use orch_notice as notice;
use orch_spec::task::{Health, TaskState};
use serde::Serialize;

use super::{planned_command, remains, status};
use crate::project::names::{self, Takes};
use crate::project::stack_file;

/// One row of `ps`. Its JSON fields are part of the interface.
#[derive(Debug, Serialize)]
struct PsRow {
    id: String,
    name: String,
    stack: String,
    service: String,
    task: String,
    slot: u32,
    image: String,
    node: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    hostname: String,
    state: String,
    health: String,
    exit_code: Option<i32>,
    pid: Option<i32>,
    created_at: String,
    started_at: String,
    finished_at: String,
    ports: Vec<PublishedPort>,
    networks: BTreeMap<String, PsAddress>,
    restarts: u32,
    error: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    waiting_on: String,
    /// After orch's own fields: a parser that ignores case takes the last one of a name.
    #[serde(flatten)]
    docker: docker_names::Container,
    #[serde(skip)]
    created: Option<u64>,
    /// `state` is only the last one that its node has reported.
    #[serde(skip)]
    is_unreachable: bool,
}

#[derive(Debug, Serialize)]
struct PsAddress {
    ipv4: String,
    ipv6: String,
}

impl PsAddress {
    fn of(endpoint: &EndpointView) -> Self {
        Self {
            ipv4: endpoint.ipv4.map(|address| address.to_string()).unwrap_or_default(),
            ipv6: endpoint.ipv6.map(|address| address.to_string()).unwrap_or_default(),
        }
    }
}

fn health(health: Health) -> &'static str {
    match health {
        Health::None => "",
        Health::Starting => "starting",
        Health::Healthy => "healthy",
        Health::Unhealthy => "unhealthy",
    }
}

/// Published ports of a task: its own on its node, and those of its service on every node.
pub(crate) fn published_ports(view: &StackView, task: &TaskView) -> Vec<PublishedPort> {
    let own = task.status.ports.iter().map(|port| PublishedPort {
        host_ip: port.host_ip.clone(),
        published: port.published,
        target: port.target,
        protocol: port.protocol.clone(),
    });
    let mut ports: Vec<PublishedPort> = own.collect();
    if task.one_off || !matches!(task.status.state, TaskState::Running | TaskState::Paused) {
        return ports;
    }
    let Some(service) = view.services.iter().find(|service| service.name == task.service) else { return ports };
    for port in &service.ports {
        // Without the ports that tasks publish themselves.
        if view.tasks.iter().any(|other| other.service == task.service && other.ports.contains(port)) {
            continue;
        }
        ports.push(PublishedPort {
            host_ip: port.host_ip.map_or_else(|| "0.0.0.0".to_owned(), |address| address.to_string()),
            published: port.host_ports.0,
            target: port.target,
            protocol: port.protocol.clone(),
        });
    }
    ports
}

/// All containers of a stack, as `ps -a --format json` prints them, but without the arguments of their commands, which may have passwords.
pub(crate) async fn json_lines(client: &orch_api::client::Client, view: &StackView) -> Result<String> {
    let containers = client.call(&routes::CONTAINERS, [], &ContainerListQuery { all: true }).await.unwrap_or_default();
    let line = |task| {
        let mut row = row(view, task, &containers);
        row.docker.command = row.docker.command.trim_matches('"').split(' ').next().unwrap_or_default().to_owned();
        Ok(serde_json::to_string(&row)? + "\n")
    };
    view.tasks.iter().map(line).collect()
}

fn row(view: &StackView, task: &TaskView, containers: &[ContainerView]) -> PsRow {
    let status = &task.status;
    let ports = published_ports(view, task);
    let container = containers.iter().find(|container| container.id == status.container);
    let waiting = task.waiting_on.iter().map(|wait| wait.text.as_str()).collect::<Vec<_>>().join(", ");
    let mut docker = docker_names::Container::new(task, health(status.health), &ports, container);
    if task.is_unreachable {
        docker.status = "Unknown (its node is down)".to_owned();
    }
    PsRow {
        id: status.container.clone(),
        name: task.container_name.clone(),
        stack: task.stack.clone(),
        service: task.service.clone(),
        task: task.id.clone(),
        slot: task.slot,
        image: task.image.clone(),
        node: task.node.clone(),
        hostname: task.hostname.clone(),
        state: shown_state(status.state, status.sleeping),
        health: health(status.health).to_owned(),
        exit_code: status.exit_code,
        pid: status.pid,
        created_at: timestamp(status.created_at.or(Some(task.created_at))),
        started_at: timestamp(status.started_at),
        finished_at: timestamp(status.finished_at),
        docker,
        ports,
        networks: task.networks.iter().map(|(key, endpoint)| (key.clone(), PsAddress::of(endpoint))).collect(),
        restarts: status.restarts,
        error: if task.blocked.is_empty() { status.error.clone() } else { task.blocked.clone() },
        waiting_on: if status.note.is_empty() { waiting } else { status.note.clone() },
        created: status.created_at.or(Some(task.created_at)),
        is_unreachable: task.is_unreachable,
    }
}

/// `STATE` is orch's state, `STATUS` Docker's text: `Up 3 minutes (healthy)`.
const PS_TITLES: [&str; 7] = ["NAME", "IMAGE", "SERVICE", "CREATED", "STATE", "STATUS", "PORTS"];

const COMPOSE_PS_TITLES: [&str; 7] = ["NAME", "IMAGE", "COMMAND", "SERVICE", "CREATED", "STATUS", "PORTS"];

/// `ps`.
pub async fn ps(settings: &Settings, args: Ps) -> Result<Exit> {
    let format = Format::parse(&args.list.format)?;
    let stack = stack_file::name(settings)?;
    let is_compose = settings.dialect.is_compose();
    let titles = if is_compose { COMPOSE_PS_TITLES } else { PS_TITLES };
    let Some(client) = connect::connect_existing(settings)? else {
        return print_empty(&format, settings.quiet, &titles);
    };
    let view = view_or_empty(&client, &stack).await?;
    let tasks = chosen_tasks(settings, &view, &args)?;
    // Commands and labels must be requested from the nodes; only Compose's table shows a command.
    let shows_commands = format != Format::Table || is_compose && !settings.quiet;
    let mut containers: Vec<ContainerView> = Vec::new();
    let mut planned = BTreeMap::new();
    if shows_commands {
        containers = client.call(&routes::CONTAINERS, [], &ContainerListQuery { all: true }).await.unwrap_or_default();
        planned = planned_command::by_task(&client, &tasks).await;
    }
    let mut rows: Vec<PsRow> = tasks.into_iter().map(|task| row(&view, task, &containers)).collect();
    for row in &mut rows {
        if let Some(command) = planned.get(&row.task) {
            row.docker.command = format!("{command:?}");
        }
        if is_compose && let Some(created) = row.created {
            row.docker.set_created_at(created);
        }
    }
    if args.only_services && !(is_compose && settings.quiet) {
        let mut names: Vec<&str> = rows.iter().map(|row| row.service.as_str()).collect();
        names.dedup();
        for name in names {
            printer::line(name);
        }
        return Ok(Exit::Done);
    }
    if is_compose && !settings.quiet {
        // Only the node of a container knows what its image exposes.
        let listed = docker::get(&client, "/containers/json").await.unwrap_or_default();
        let listed = listed.as_array().into_iter().flatten();
        let listed: BTreeMap<_, _> =
            listed.filter_map(|container| Some((container["Id"].as_str()?, container))).collect();
        for row in &mut rows {
            if let Some(container) = listed.get(row.id.as_str()) {
                row.docker.add_exposed_ports(&container["Ports"]);
            }
        }
    }
    print_rows(settings, &format, &titles, &rows)?;
    // Scripts that call Compose may read its standard error.
    if format == Format::Table && !settings.quiet && (!is_compose || std::io::stderr().is_terminal()) {
        let problems = status::problems(&client).await;
        let is_asked = |service: &String| args.services.contains(service);
        let of_stack = problems.iter().filter(|problem| status::concerns(problem, &view));
        status::warn(of_stack.filter(|problem| args.services.is_empty() || problem.services.iter().any(is_asked)));
    }
    if format == Format::Table {
        explain_waits(&client, &view, &rows).await;
    }
    Ok(Exit::Done)
}

/// The stack, or an empty one if it has not been started.
async fn view_or_empty(client: &orch_api::client::Client, stack: &str) -> Result<StackView> {
    match client.call(&routes::STACK, [stack], &()).await {
        Ok(view) => crate::compose::compose_project::refuse_while_served(client, stack).await.map(|()| view),
        Err(orch_api::client::ClientError::Refused(e)) if e.code == ErrorCode::NotFound => {
            crate::compose::compose_project::refuse(client, stack).await?;
            Ok(StackView { name: stack.to_owned(), ..StackView::default() })
        }
        Err(e) => Err(e.into()),
    }
}

/// The stack of `images` and `volumes`. Programs that call Compose read a listing also if there is no stack.
async fn view_to_list(settings: &Settings, client: &orch_api::client::Client, stack: &str) -> Result<StackView> {
    if settings.dialect.is_compose() {
        return view_or_empty(client, stack).await;
    }
    Ok(client.call(&routes::STACK, [stack], &()).await?)
}

/// Names the ways out for containers that wait for their data or their node.
async fn explain_waits(client: &orch_api::client::Client, view: &StackView, rows: &[PsRow]) {
    if !rows.iter().any(|row| matches!(&*row.state, "pending" | "preparing") || !row.waiting_on.is_empty()) {
        return;
    }
    let volumes = client.call(&routes::VOLUMES, [], &()).await.unwrap_or_default();
    let troubled = || volumes.iter().filter(|volume| !volume.problem.is_empty());
    for volume in troubled().filter(|volume| rows.iter().any(|row| volume.users.contains(&row.name))) {
        printer::say(notice::volume_unusable(&volume.problem));
    }
    let is_shown = |task: &&TaskView| !task.node.is_empty() && rows.iter().any(|row| row.task == task.id);
    for task in view.tasks.iter().filter(is_shown) {
        let is_explained = troubled().any(|volume| volume.users.contains(&task.container_name));
        if let Some(wait) = task.waiting_on.iter().find(|wait| wait.kind == "node" && !is_explained) {
            printer::say(notice::container_waits(&task.container_name, &wait.text));
        }
    }
}

/// The tasks that the options of `ps` select. Compose lists the containers of `run` only with `--all` or a state.
fn chosen_tasks<'v>(settings: &Settings, view: &'v StackView, args: &Ps) -> Result<Vec<&'v TaskView>> {
    let named = names::resolve(view, &args.services, Takes::ServicesOfFile(settings))?;
    let is_compose = settings.dialect.is_compose();
    let mut states = args.status.clone();
    for filter in &args.filter {
        match filter.split_once('=') {
            Some(("status", state)) if CONTAINER_STATES.contains(&state) => states.push(state.to_owned()),
            _ => {
                return Err(Failure::usage(format!("--filter {filter}: use status=STATE"))
                    .hint(format!("states: {}", CONTAINER_STATES.join(", ")))
                    .into());
            }
        }
    }
    let orphans: Vec<&str> = view
        .services
        .iter()
        .filter(|service| service.orphan && !args.orphans)
        .map(|service| service.name.as_str())
        .collect();
    let alive = |state: TaskState| {
        !matches!(state, TaskState::Exited | TaskState::Created | TaskState::Removed | TaskState::Failed)
    };
    Ok(named
        .into_iter()
        .filter(|task| !orphans.contains(&task.service.as_str()))
        .filter(|task| {
            args.all
                || !states.is_empty()
                || (alive(task.status.state) && !task.one_off)
                || (task.status.state == TaskState::Running
                    && (!is_compose || args.services.contains(&task.container_name)))
        })
        .filter(|task| states.is_empty() || states.contains(&shown_state(task.status.state, task.status.sleeping)))
        .collect())
}

fn print_rows(settings: &Settings, format: &Format, titles: &[&str], rows: &[PsRow]) -> Result<()> {
    // People get what fits 80 columns, and see a container that keeps crashing.
    let is_terminal = std::io::stdout().is_terminal();
    let has_restarts = rows.iter().any(|row| row.restarts > 0);
    let titles: &[&str] = match (is_terminal, has_restarts) {
        (true, true) => &["NAME", "IMAGE", "SERVICE", "STATUS", "RESTARTS", "PORTS"],
        (true, false) => &["NAME", "IMAGE", "SERVICE", "STATUS", "PORTS"],
        (false, _) => titles,
    };
    let has_nodes = !settings.dialect.is_compose() && rows.iter().any(|row| !row.hostname.is_empty());
    let mut titles = titles.to_vec();
    if has_nodes {
        titles.push("NODE");
    }
    let cells = |row: &PsRow| {
        let status = row.docker.status.clone();
        let mut cells = vec![row.name.clone(), row.image.clone()];
        if is_terminal {
            cells.extend([row.service.clone(), status]);
            if has_restarts {
                cells.push(row.restarts.to_string());
            }
        } else if settings.dialect.is_compose() {
            cells.extend([printer::inert(&row.docker.command), row.service.clone(), ago(row.created), status]);
        } else {
            let state = if row.is_unreachable { "unknown" } else { &row.state };
            cells.extend([row.service.clone(), ago(row.created), state.to_owned(), status]);
        }
        cells.push(row.docker.ports.clone());
        if has_nodes {
            cells.push(row.hostname.clone());
        }
        cells
    };
    printer::listing(format, settings.quiet, rows, &titles, cells, |row| row.id.clone())
}

fn print_empty(format: &Format, quiet: bool, titles: &[&str]) -> Result<Exit> {
    printer::listing::<()>(format, quiet, &[], titles, |()| Vec::new(), |()| String::new())?;
    Ok(Exit::Done)
}

/// One row of `ls`.
#[derive(Debug, Serialize)]
struct StackRow {
    #[serde(flatten)]
    stack: StackSummary,
    #[serde(flatten)]
    docker: docker_names::Stack,
}

fn backup_age(backup: &orch_api::control::BackupView) -> String {
    let Some(seconds) = backup.age_seconds else { return "none".to_owned() };
    let age = ago(Some(orch_api::clock::now_ms().saturating_sub(seconds.saturating_mul(1000))));
    if backup.repo.is_some() { age } else { format!("{age} (snapshot only)") }
}

/// `ls`.
pub async fn ls(settings: &Settings, args: Ls) -> Result<Exit> {
    let format = Format::parse(&args.list.format)?;
    let is_compose = settings.dialect.is_compose();
    let titles: &[&str] =
        if is_compose { &["NAME", "STATUS", "CONFIG FILES"] } else { &["NAME", "STATUS", "SERVICES", "FILES"] };
    let Some(client) = connect::connect_existing(settings)? else {
        printer::array_for_compose::<()>(
            settings.dialect,
            &format,
            settings.quiet,
            &[],
            titles,
            |()| Vec::new(),
            |()| String::new(),
        )?;
        return Ok(Exit::Done);
    };
    let mut stacks = client.call(&routes::STACKS, [], &()).await?;
    let is_for_people = format == Format::Table && !settings.quiet;
    let problems = if is_for_people { status::problems(&client).await } else { Vec::new() };
    let deployed: Vec<String> = stacks.iter().map(|stack| stack.name.clone()).collect();
    let is_wanted = name_filter(&args.filter, is_compose)?;
    stacks.retain(|stack| is_wanted(&stack.name));
    if is_compose {
        for stack in &mut stacks {
            stack.status = compose_status(&client, &stack.name, args.all).await?;
        }
        stacks.retain(|stack| !stack.status.is_empty());
    } else if !args.all {
        let has_problem = |name: &str| problems.iter().any(|problem| problem.stack == name);
        let runs = |stack: &StackSummary| stack.status.contains("running") || stack.status.contains("paused");
        stacks.retain(|stack| runs(stack) || stack.removing || has_problem(&stack.name));
    }
    let rows: Vec<StackRow> =
        stacks.into_iter().map(|stack| StackRow { docker: docker_names::Stack::new(&stack), stack }).collect();
    let has_backups = !is_compose && rows.iter().any(|row| row.stack.backup.is_some());
    let mut titles = titles.to_vec();
    if has_backups {
        titles.push("BACKUP");
    }
    let cells = |row: &StackRow| {
        let stack = &row.stack;
        let mut cells = vec![stack.name.clone(), stack.status.clone()];
        if !is_compose {
            cells.push(stack.services.to_string());
        }
        cells.push(stack.files.join(","));
        if has_backups {
            cells.push(stack.backup.as_ref().map(backup_age).unwrap_or_default());
        }
        cells
    };
    printer::array_for_compose(settings.dialect, &format, settings.quiet, &rows, &titles, cells, |row| {
        row.stack.name.clone()
    })?;
    // Scripts take every name of `-q` and of the JSON for a deployed stack.
    if args.all && is_for_people && !is_compose {
        remains::print(&client, &deployed, is_wanted).await?;
    }

    let is_listed = |name: &str| rows.iter().any(|row| row.stack.name == name);
    status::warn(problems.iter().filter(|problem| problem.stack.is_empty() || is_listed(&problem.stack)));
    // An agent of 0.2.0 has no list of problems.
    for stack in rows.iter().map(|row| &row.stack).filter(|stack| is_for_people && stack.backup.is_none()) {
        if let Some(error) = &stack.snapshot_error {
            printer::say(notice::scheduled_snapshot_failed(&stack.name, &error));
        }
    }
    Ok(Exit::Done)
}

/// orch keeps the stacks whose names contain all parts. Compose keeps those that match any of the regular expressions.
fn name_filter(filters: &[String], is_compose: bool) -> Result<impl Fn(&str) -> bool, Failure> {
    let mut parts = Vec::new();
    for filter in filters {
        let invalid = || Failure::usage(format!("--filter {filter}: use name=PART"));
        parts.push(filter.strip_prefix("name=").ok_or_else(invalid)?);
    }

    Ok(move |name: &str| {
        if is_compose && !parts.is_empty() {
            parts.iter().any(|part| docker::name_matches(name, part))
        } else {
            parts.iter().all(|part| name.contains(part))
        }
    })
}

/// `exited(1), running(2)` as Compose counts: with the containers of `run`, and without `all` only those that have not stopped.
async fn compose_status(client: &orch_api::client::Client, stack: &str, all: bool) -> Result<String> {
    let tasks = match client.call(&routes::STACK, [stack], &()).await {
        // The stack was removed after the listing.
        Err(orch_api::client::ClientError::Refused(e)) if e.code == ErrorCode::NotFound => Vec::new(),
        view => view?.tasks,
    };
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for task in &tasks {
        if all || names::has_process(task) || task.status.state == TaskState::Restarting {
            *counts.entry(state_name(task.status.state)).or_default() += 1;
        }
    }
    Ok(Vec::from_iter(counts.iter().map(|(state, count)| format!("{state}({count})"))).join(", "))
}

/// One row of `images`.
#[derive(Debug, Serialize)]
struct ImageRow {
    container: String,
    image: String,
    id: String,
    size: u64,
    #[serde(flatten)]
    docker: docker_names::Image,
}

/// `images`.
pub async fn images(settings: &Settings, args: Images) -> Result<Exit> {
    let format = Format::parse(&args.list.format)?;
    let stack = stack_file::name(settings)?;
    let client = connect(settings)?;
    let view = view_to_list(settings, &client, &stack).await?;
    let tasks = names::resolve(&view, &args.services, Takes::ServicesOfFile(settings))?;
    let known = client.call(&routes::IMAGES, [], &ImageListQuery::default()).await?;
    let mut inspected = BTreeMap::new();
    let mut rows = Vec::new();
    for task in tasks {
        let id = if task.status.image_id.is_empty() { task.image_id.clone() } else { task.status.image_id.clone() };
        if !inspected.contains_key(&id) {
            // In a cluster, the connected node may lack the image.
            let details = client.call(&routes::INSPECT_IMAGE, [], &ImageQuery::new(&id)).await.unwrap_or_default();
            inspected.insert(id.clone(), details);
        }
        let image = known.iter().find(|image| image.id == id);
        let docker = docker_names::Image::new(task, &id, image, &inspected[&id]);
        let size = image.map_or(0, |image| image.size);
        rows.push(ImageRow { container: task.container_name.clone(), image: task.image.clone(), id, size, docker });
    }
    if settings.quiet {
        let mut seen = BTreeSet::new();
        rows.retain(|row| seen.insert(row.id.clone()));
    }
    let is_compose = settings.dialect.is_compose();
    let cells = |row: &ImageRow| {
        let ImageRow { container, image, docker, .. } = row;
        let id = short(&row.id, args.list.no_trunc);
        if is_compose {
            let names = [container, &docker.repository, &docker.tag, &docker.platform].map(String::clone);
            [&names[..], &[id, size(row.size), ago(milliseconds(&docker.created))]].concat()
        } else {
            vec![container.clone(), image.clone(), id, size(row.size)]
        }
    };
    let titles: &[&str] = if is_compose {
        &["CONTAINER", "REPOSITORY", "TAG", "PLATFORM", "IMAGE ID", "SIZE", "CREATED"]
    } else {
        &["CONTAINER", "IMAGE", "IMAGE ID", "SIZE"]
    };
    let id = |row: &ImageRow| match row.id.strip_prefix("sha256:") {
        Some(digits) if is_compose => digits.to_owned(),
        _ => row.id.clone(),
    };
    printer::array_for_compose(settings.dialect, &format, settings.quiet, &rows, titles, cells, id)?;
    Ok(Exit::Done)
}

/// One row of `volumes`.
#[derive(Debug, Serialize)]
struct VolumeRow {
    name: String,
    driver: String,
    stack: String,
    key: String,
    #[serde(flatten)]
    docker: docker_names::Volume,
}

/// `volumes`: the volumes of the stack.
pub async fn volumes(settings: &Settings, args: Images) -> Result<Exit> {
    let format = Format::parse(&args.list.format)?;
    let stack = stack_file::name(settings)?;
    let client = connect(settings)?;
    let view = view_to_list(settings, &client, &stack).await?;
    let here = client.call(&routes::NODE_VOLUMES, [], &()).await.unwrap_or_default();
    let tasks = names::resolve(&view, &args.services, Takes::ServicesOfFile(settings))?;
    let names: Vec<&str> = tasks.iter().map(|task| task.container_name.as_str()).collect();
    let used = |volume: &&orch_api::control::VolumeView| {
        args.services.is_empty() || volume.users.iter().any(|user| names.contains(&user.as_str()))
    };
    let row = |volume: &orch_api::control::VolumeView| {
        let mountpoint = here.iter().find(|known| known.name == volume.name).map_or("", |known| &known.mountpoint);
        VolumeRow {
            name: volume.name.clone(),
            driver: volume.driver.clone(),
            stack: volume.stack.clone(),
            key: volume.key.clone(),
            docker: docker_names::Volume::new(volume, mountpoint),
        }
    };
    let rows: Vec<VolumeRow> = view.volumes.iter().filter(used).map(row).collect();
    let cells = |row: &VolumeRow| vec![row.driver.clone(), row.name.clone()];
    printer::listing(&format, settings.quiet, &rows, &["DRIVER", "VOLUME NAME"], cells, |row| row.name.clone())?;
    Ok(Exit::Done)
}

/// `port`.
pub async fn port(settings: &Settings, args: Port) -> Result<Exit> {
    let (number, protocol) = args.port.split_once('/').unwrap_or((&args.port, &args.protocol));
    let number: u16 = number.parse().map_err(|_| {
        Failure::usage(format!("invalid port: {}", args.port)).hint("use the container port: 80, or 53/udp")
    })?;
    let stack = stack_file::name(settings)?;
    let client = connect(settings)?;
    let view = client.call(&routes::STACK, [&stack], &()).await?;
    let named = names::resolve(&view, std::slice::from_ref(&args.service), Takes::Containers)?;
    let mut tasks = named.into_iter().filter(|task| names::has_process(task));
    let ports = tasks
        .find(|task| task.slot == args.index || task.service != args.service)
        .map(|task| published_ports(&view, task))
        .unwrap_or_default();
    let Some(port) = ports.iter().find(|port| port.target == number && port.protocol == protocol) else {
        let index = args.index;
        let service = &args.service;
        let message = format!("container {index} of service {service} does not publish port {number}/{protocol}");
        return Err(Failure::new(Exit::Failed, message).into());
    };
    let host = if port.host_ip.contains(':') { format!("[{}]", port.host_ip) } else { port.host_ip.clone() };
    printer::line(&format!("{host}:{}", port.published));
    Ok(Exit::Done)
}
