//! `exec`, `attach` and `run`: sessions with one process of a service.

mod dependencies;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal;
use std::sync::Arc;

use anyhow::Result;
use orch_api::client::{Client, ClientError};
use orch_api::control::{ApplyResponse, DesiredRequest, RunRequest, RunResponse, TaskView, UpOptions};
use orch_api::error::ErrorCode;
use orch_api::node::{AttachRequest, ExecRequest};
use orch_api::request::Expectation;
use orch_api::routes;
use orch_console::args::{Attach, Exec, ExecOptions, Run, name_and_command};
use orch_console::connect::connect;
use orch_console::exit::{Exit, Failure};
use orch_console::settings::Settings;
use orch_console::{mac_ports, notation, printer};
use orch_notice as notice;
use orch_spec::model::ServiceSpec;
use orch_spec::request::{ActOptions, Action, Goal, Services};
use orch_spec::task::DesiredTask;
use serde_json::json;

use tokio::signal::unix::{SignalKind, signal};

use super::session::{self, Ended, SessionOptions};
use crate::compose::differences;
use crate::follow;
use crate::image::build::StackBuilds;
use crate::image::transfer::provision::Images;
use crate::project::stack_file::{self, Loaded};
use crate::project::{missing_stack, names};

const REMOVAL_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);
/// The exit code with which a node refuses a command that it has not found.
pub(crate) const COMMAND_NOT_FOUND: i32 = 127;

pub async fn replica(
    settings: &Settings,
    client: &Client,
    stack: &str,
    service: &str,
    index: Option<u32>,
) -> Result<TaskView> {
    let named = [service.to_owned()];
    let not_running = || Failure::new(Exit::Failed, settings.dialect.not_running(service, index));
    let running = match names::running(settings, client, stack, &named).await {
        Err(error) if missing_stack::not_started(&error, settings, &named).is_some() => {
            crate::compose::compose_project::refuse(client, stack).await?;
            return Err(not_running().hint(format!("`orch up -d {service}` starts it")).into());
        }
        running => running?,
    };
    // Without a number, the first replica that runs, else the newest container of `run`.
    let found = running
        .into_iter()
        .filter(|task| index.is_none_or(|index| task.slot == index && !task.one_off))
        .min_by_key(|task| (task.one_off, task.slot, Reverse(task.status.created_at.filter(|_| task.one_off))));
    if let Some(task) = found {
        return Ok(task);
    }
    let existing = names::with_container(client, stack, service).await.unwrap_or_default();
    // `up` would start one that waits for its disk on an empty folder.
    let mut hint = if existing.iter().any(|task| !task.status.error.is_empty()) {
        format!("`orch why {service}` says why it cannot start")
    } else {
        format!("`orch ps -a` lists all containers; `orch up -d {service}` starts them")
    };
    if existing.iter().any(|task| !names::has_process(task)) {
        hint += &format!("; `orch debug {service}` opens a shell in one that has stopped");
    }
    Err(not_running().hint(hint).into())
}

/// The request of `exec`.
pub fn exec_request(options: &ExecOptions, command: &[String], tty: bool, stdin: bool) -> ExecRequest {
    let env = options.process.env.iter().filter_map(|entry| variable(entry)).collect();
    ExecRequest {
        command: command.to_vec(),
        env,
        user: options.process.user.clone().unwrap_or_default(),
        workdir: options.process.workdir.clone().unwrap_or_default(),
        tty,
        stdin,
        privileged: options.process.privileged,
        detach: options.detach,
        size: if tty { session::window() } else { None },
    }
}

/// `KEY=VALUE`, or `KEY` with the value of this process's environment.
pub fn variable(entry: &str) -> Option<String> {
    if entry.contains('=') {
        return Some(entry.to_owned());
    }
    std::env::var(entry).ok().map(|value| format!("{entry}={value}"))
}

/// Variables of env files in Docker's format: every line is used literally.
pub fn variables(files: &[String]) -> Result<Vec<String>> {
    if files.is_empty() {
        return Ok(Vec::new());
    }
    let files: Vec<_> = files.iter().map(|path| json!({"path": path, "format": "raw"})).collect();
    let read = stack_file::service(&json!({"image": "x", "env_file": files}))?.environment;
    Ok(read.into_iter().filter_map(|(key, value)| Some(format!("{key}={}", value?))).collect())
}

/// Runs a command in a container and returns its exit code.
pub async fn exec_in(client: &Client, container: &str, request: &ExecRequest) -> Result<Exit> {
    let connection = client.call(&routes::EXEC, [container], request).await?;
    let options =
        SessionOptions { stdin: request.stdin, tty: request.tty, signals: true, detach_keys: "", hidden: &[] };
    Ok(session::run(connection, &options).await?.exit())
}

/// `exec`.
pub async fn exec(settings: &Settings, args: Exec) -> Result<Exit> {
    let stack = stack_file::name(settings)?;
    let client = connect(settings)?;
    let task = replica(settings, &client, &stack, &args.service, args.index).await?;
    let tty = !args.no_tty && !args.options.detach && std::io::stdin().is_terminal() && std::io::stdout().is_terminal();
    let request = exec_request(&args.options, &args.command, tty, args.interactive && !args.options.detach);
    let ended = exec_in(&client, &task.status.container, &request).await;
    ended.map_err(|error| hint_at_debug(error, &args.service))
}

fn hint_at_debug(mut error: anyhow::Error, service: &str) -> anyhow::Error {
    if let Some(ClientError::Refused(refusal)) = error.downcast_mut()
        && refusal.exit_code == Some(COMMAND_NOT_FOUND)
    {
        refusal.hint = format!("`orch debug {service}` opens a shell with tools beside the container");
    }
    error
}

/// `attach`.
pub async fn attach(settings: &Settings, args: Attach) -> Result<Exit> {
    let stack = stack_file::name(settings)?;
    let client = connect(settings)?;
    let task = replica(settings, &client, &stack, &args.service, args.index).await?;
    attach_to(&client, &task.status.container, &args.options, false).await
}

/// Attaches to a container and returns its exit code.
pub async fn attach_to(
    client: &Client,
    container: &str,
    options: &orch_console::args::AttachOptions,
    start: bool,
) -> Result<Exit> {
    let tty = crate::client::lookup::container_view(client, container).await?.tty;
    let stdin = !options.no_stdin;
    let request = AttachRequest { stdin, size: session::window(), start };
    let connection = client.call(&routes::ATTACH, [container], &request).await?;
    let options =
        SessionOptions { stdin, tty, signals: options.sig_proxy, detach_keys: &options.detach_keys, hidden: &[] };
    Ok(session::run(connection, &options).await?.exit())
}

/// `run`: starts a one-off container in addition to the replicas.
pub async fn run(settings: &Settings, args: Run) -> Result<Exit> {
    if settings.dialect.is_compose() && args.label.iter().any(|label| !label.contains('=')) {
        return Err(Failure::usage("label must be set as KEY=VALUE").into());
    }
    let (name, _) = name_and_command(&args.words);
    let chosen = [name.to_owned()];
    let as_image = notice::run_takes_service(&name);
    let loaded = crate::deploy::local_files::load(settings, &chosen).await;
    if loaded.is_err()
        && !stack_file::outline::exists(settings)
        && settings.project_name.is_none()
        && !settings.dialect.is_compose()
    {
        printer::say(as_image.clone());
    }
    let (loaded, client) = loaded?;
    let Some(service) = loaded.spec.services.get(name) else {
        return Err(no_such_service(settings, &loaded, name, &as_image).into());
    };
    if args.no_deps && !service.pre_start.is_empty() {
        printer::say(notice::steps_skipped(&name));
    }
    let stack = loaded.spec.name.clone();
    let mounts = crate::deploy::local_files::mounts(settings, &client, &loaded, (name, &args.volume)).await?;
    let services = loaded.chosen(&chosen, !args.no_deps)?;
    check_ports(settings, &loaded, (name, services.as_ref()), &args)?;
    let images = Images::of(loaded.spec.selected(services.as_ref()), args.pull.as_deref(), args.quiet_pull);
    let images = images.with_builds(StackBuilds::new(&loaded, services, &args.building), args.pull.as_deref());
    crate::compose::compose_project::refuse_while_served(&client, &stack).await?;
    client.check_volumes_for_released_agent(&loaded.spec, &UpOptions::default()).await?;
    crate::deploy::apply::record_external_volumes(&client, &loaded.spec).await;
    crate::client::legacy::require_agent_for(&client, &loaded.spec).await?;
    differences::note_run(settings, &client, &loaded.spec, name, &args).await;
    let remove_orphans = args.remove_orphans || loaded.is_set("COMPOSE_REMOVE_ORPHANS");
    // The planner refuses a job that may not run, and nothing is to start for it.
    let printed = if args.no_deps || service.forbids_manual_runs() {
        Vec::new()
    } else {
        dependencies::start(settings, &client, &loaded, service, &images, remove_orphans).await?
    };
    let terminal = std::io::stdin().is_terminal() && std::io::stdout().is_terminal();
    let tty = !args.no_tty && !args.detach && terminal;
    let stdin = !args.detach && args.interactive;
    // Compose keeps the input of a detached container open.
    let stdin_open = stdin || args.interactive && settings.dialect.is_compose();
    let spec = overridden(service, (&args, mounts), loaded.environment(), tty, stdin_open)?;
    let spec = crate::deploy::copy::confine(spec, &loaded.spec)?;
    let goal = if args.detach { Goal::Started } else { Goal::Created };
    let request = RunRequest {
        service: name.to_owned(),
        spec: Arc::new(spec),
        stack: Some(loaded.spec.clone()),
        files: loaded.files.clone(),
        no_deps: args.no_deps,
        remove_orphans,
        container_name: args.name.clone(),
        start: args.detach,
        use_aliases: args.use_aliases,
        ignore_orphans: loaded.is_set("COMPOSE_IGNORE_ORPHANS"),
        remove_ended: args.rm,
        goal: Some(goal.clone()),
    };
    let made: RunResponse =
        images.provide(settings, &client, async || client.call(&routes::RUN_ONE_OFF, [&stack], &request).await).await?;
    let mut warnings = made.warnings.clone();
    warnings.retain(|warning| !printed.contains(warning));
    printer::warnings(&warnings);
    images.report_stale(settings, &client, Some(name)).await;
    OneOff { settings, client: &client, stack: &stack, made: &made }.run(&args, goal, tty, stdin).await
}

/// Checks the ports of a one-off container, and of the other chosen services, which start for it.
fn check_ports(
    settings: &Settings,
    loaded: &Loaded,
    (name, chosen): (&str, Option<&BTreeSet<String>>),
    args: &Run,
) -> Result<()> {
    let publishing_containers = BTreeMap::from([(name.to_owned(), u32::from(args.service_ports))]);
    crate::deploy::host_check::check_ports(settings, loaded, chosen, &publishing_containers)?;

    // A copy publishes on its own address.
    if loaded.spec.copy.is_none() {
        mac_ports::check_published(settings, &stack_file::ports(&args.publish)?)?;
    }
    Ok(())
}

fn no_such_service(settings: &Settings, loaded: &Loaded, name: &str, as_image: &str) -> Failure {
    let known: Vec<&str> = loaded.spec.services.keys().map(String::as_str).collect();
    let hint = format!("services of the file: {}", known.join(", "));
    let hint = if settings.dialect.is_compose() { hint } else { format!("{hint}. {as_image}") };
    Failure::new(Exit::Failed, format!("no such service: {name}")).hint(hint)
}

fn is_not_found(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(ClientError::Refused(detail)) if detail.code == ErrorCode::NotFound)
}

/// The task that `run` has made.
struct OneOff<'a> {
    settings: &'a Settings,
    client: &'a Client,
    stack: &'a str,
    made: &'a RunResponse,
}

impl OneOff<'_> {
    /// Waits for the container. Without `--detach`, attaches to the container, starts it and runs the session.
    async fn run(&self, args: &Run, goal: Goal, tty: bool, stdin: bool) -> Result<Exit> {
        let Self { client, made, .. } = *self;
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut wait = async |goal, request| {
            tokio::select! {
                container = self.wait(goal, request) => container.map(Ok),
                _ = interrupt.recv() => self.give_up(130).await.map(Err),
                _ = terminate.recv() => self.give_up(143).await.map(Err),
            }
        };
        let container = match wait(goal, made.request).await? {
            Ok(container) => container,
            Err(exit) => return Ok(exit),
        };
        if args.detach {
            printer::line(&made.container_name);
            return Ok(Exit::Done);
        }
        let attach = AttachRequest { stdin, size: session::window(), start: false };
        let connection = client.call(&routes::ATTACH, [&container], &attach).await?;
        // Start the container only now, so that no output is lost.
        let start =
            DesiredRequest { desired: DesiredTask::Running, timeout: None, signal: None, remove_volumes: false };
        client.call(&routes::SET_TASK_DESIRED, [&made.task], &start).await?;
        // With --rm, the task may already be removed.
        if let Ok(view) = client.call(&routes::TASK, [&made.task], &()).await
            && !(view.blocked.is_empty() && view.waiting_on.is_empty())
        {
            match wait(Goal::Started, None).await {
                Ok(Ok(_)) => {}
                Ok(Err(exit)) => return Ok(exit),
                Err(error) if is_not_found(&error) => {}
                Err(error) => return Err(error),
            }
        }
        let options = SessionOptions { stdin, tty, signals: true, detach_keys: "ctrl-p,ctrl-q", hidden: &[] };
        let ended = session::run(connection, &options).await;
        if args.rm
            && !matches!(ended, Ok(Ended::Detached))
            && let Err(error) = self.remove().await
        {
            // The exit code of the command takes precedence.
            printer::say(notice::container_left(&made.container_name, &error));
        }
        Ok(ended?.exit())
    }

    /// Waits for a goal, by the record of a request if there is one. Returns the ID of its container, if that still exists.
    async fn wait(&self, goal: Goal, request: Option<u64>) -> Result<String> {
        let RunResponse { index, task: id, .. } = self.made;
        let applied = ApplyResponse { index: *index, request, ..ApplyResponse::default() };
        let expected =
            Expectation { stack: self.stack.to_owned(), services: Services::Tasks([id.clone()].into()), goal, applied };
        let (result, mut observed) =
            follow::quietly(self.client, self.settings, expected, |task| task.id == *id).await?;
        match follow::faults(result) {
            None => Ok(observed.tasks.remove(id).map(|task| task.status.container).unwrap_or_default()),
            Some(faults) => match faults.first().filter(|fault| fault.task.is_some()) {
                Some(fault) => Err(self.not_started(&fault.cause, fault.exit_code).await?.into()),
                None => Err(follow::failure(faults).into()),
            },
        }
    }

    /// Removes the task while it still waits for its container, which would otherwise start without anyone to see it.
    async fn give_up(&self, code: i32) -> Result<Exit> {
        self.remove().await.map(|()| Exit::Code(code))
    }

    /// Removes the task because it cannot start, and returns the reason.
    async fn not_started(&self, why: &str, exit_code: Option<i32>) -> Result<Failure> {
        self.remove().await?;
        Ok(Failure::new(Exit::Code(exit_code.unwrap_or(125)), format!("container {}: {why}", self.made.container_name)))
    }

    /// Removes the task and waits until it is gone, so that later commands do not see it.
    async fn remove(&self) -> Result<()> {
        let options = ActOptions { remove_volumes: true, stop: true, ..ActOptions::default() };
        let removal = self.client.act_on_task((self.stack, &self.made.task), Action::Remove, options);
        let late = || Failure::new(Exit::Deadline, format!("timed out after {} s", REMOVAL_TIMEOUT.as_secs()));
        match tokio::time::timeout(REMOVAL_TIMEOUT, removal).await.map_err(|_| late())? {
            // The exit of its container has removed the task already.
            Err(ClientError::Refused(detail)) if detail.code == ErrorCode::NotFound => Ok(()),
            result => follow::outcome(result?),
        }
    }
}

/// The service with the overrides of the command line.
fn overridden(
    service: &ServiceSpec,
    (args, mounts): (&Run, Vec<orch_spec::model::MountSpec>),
    variables: &std::collections::BTreeMap<String, String>,
    tty: bool,
    stdin: bool,
) -> Result<ServiceSpec> {
    let mut spec = service.clone();
    let (_, command) = name_and_command(&args.words);
    if !command.is_empty() {
        spec.command = Some(command.to_vec());
    }
    if let Some(entrypoint) = &args.entrypoint {
        spec.entrypoint = Some(entrypoint.split_whitespace().map(str::to_owned).collect());
        if command.is_empty() {
            spec.command = None;
        }
    }
    let files: Vec<_> = args.env_from_file.iter().map(|path| json!({"path": path})).collect();
    let typed = json!({"image": "x", "cap_add": args.cap_add, "cap_drop": args.cap_drop, "env_file": files});
    let typed = stack_file::service(&typed)?;
    spec.cap_add.extend(typed.cap_add);
    spec.cap_drop.extend(typed.cap_drop);
    spec.environment.extend(typed.environment);
    // A name alone takes its value from the shell or from `.env`, and says nothing if neither has one.
    let typed = args.env.iter().map(|text| notation::variable(text, |name| variables.get(name).cloned()));
    spec.environment.extend(typed.filter(|(_, value)| value.is_some()));
    spec.labels.extend(notation::labels(&args.label));
    if let Some(user) = &args.user {
        spec.user = Some(user.clone());
    }
    if let Some(workdir) = &args.workdir {
        spec.working_dir = Some(workdir.clone());
    }
    let ports = stack_file::ports(&args.publish)?;
    if !args.service_ports {
        spec.ports.clear();
    }
    spec.ports.extend(ports);
    spec.volumes.extend(mounts);
    spec.tty = tty;
    spec.stdin_open = stdin;
    spec.container_name = None;
    // One-off containers have no health check and are not restarted.
    spec.healthcheck = None;
    spec.restart = None;
    spec.deploy.restart_policy = None;
    Ok(spec)
}
