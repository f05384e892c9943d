//! `ci`: a stack that lives as long as one command.
//!
//! The stack has a short time to live, which this process renews. So the stack goes even if this process is killed.

use std::io::IsTerminal;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::Result;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use orch_api::client::{Client, ClientError};
use orch_api::control::{OperationAction, UpOptions};
use orch_api::error::{ErrorCode, Reason};
use orch_api::routes;
use orch_api::snapshot::RenewRequest;
use orch_console::args::{Ci, UpData};
use orch_console::exit::{Exit, Failure};
use orch_console::printer;
use orch_console::settings::Settings;
use orch_notice as notice;
use orch_spec::request::{Change, DownOptions, Effect, Goal, Orphans, Selection, Services};
use tokio::process::Child;
use tokio::signal::unix::{self, SignalKind};
use tokio::time::{Instant, sleep};

use crate::deploy::apply::{apply_request, apply_with_data, images, options};
use crate::deploy::{host_check, outcome, plan};
use crate::follow::{Follow, change, exits, follow};
use crate::inspect::{environment, report};
use crate::project::stack_file::Loaded;

/// The time to live, milliseconds: several renewals may fail while managers elect a leader.
const TTL_MS: u64 = 15_000;
const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);
/// How long to wait for the stack of a killed `ci` to go.
const PREDECESSOR_TIMEOUT: Duration = Duration::from_secs(20);
const PREDECESSOR_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The default of `stop_grace_period`.
const MIN_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// Docker's code for a container that did not start.
const SERVICE_FAILED: Exit = Exit::Code(125);

/// The signals by which a runner ends a job.
struct Signals([unix::Signal; 3]);

impl Signals {
    fn new() -> Result<Self> {
        Ok(Self([
            unix::signal(SignalKind::interrupt())?,
            unix::signal(SignalKind::terminate())?,
            unix::signal(SignalKind::hangup())?,
        ]))
    }

    async fn next(&mut self) -> Signal {
        let [interrupt, terminate, hangup] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => Signal::SIGINT,
            _ = terminate.recv() => Signal::SIGTERM,
            _ = hangup.recv() => Signal::SIGHUP,
        }
    }
}

/// `ci`.
pub async fn run(settings: &Settings, mut args: Ci) -> Result<Exit> {
    let settings = &settings.reporting_to_github();
    args.common.building.is_ci = true;
    let (loaded, client) =
        crate::deploy::local_files::load_with_data(settings, &args.services, args.from.is_some()).await?;
    let stack = &loaded.spec.name;
    let options = UpOptions { ttl_ms: Some(TTL_MS), ..options(&loaded, &args.common, &args.services)? };
    let request = apply_request(&loaded, options, Goal::Ready)?;
    let images = images(&loaded, &args.common, &args.services)?;
    let services = loaded.chosen(&args.services, !args.common.no_deps)?;
    host_check::check(settings, &client, &loaded, services.as_ref()).await?;
    host_check::check_ports(settings, &loaded, services.as_ref(), &request.options.scale)?;
    wait_for_predecessor(&client, stack).await?;
    let data = UpData { from: args.from.clone(), ..UpData::default() };
    if settings.dry_run {
        if data.from.is_some() {
            return plan::print_with_data(settings, &client, &request, &images, &data).await;
        }
        plan::print_plan(&plan::planned(settings, &client, &request, &images).await?, false)?;
        return Ok(Exit::Done);
    }
    let response = apply_with_data(settings, &client, &request, &images, &data).await?;
    if !response.plan.operations.iter().any(|operation| operation.action == OperationAction::Create)
        && !response.lacks_plan
        && !loaded.spec.services.is_empty()
    {
        // Another `ci` was faster.
        return Err(exists(stack).into());
    }
    let mut signals = Signals::new()?;
    let renewal = RenewRequest { ttl_ms: TTL_MS, since: Some(response.index).filter(|index| *index > 0) };
    let renewing = tokio::spawn(renew(client.clone(), stack.clone(), renewal.clone()));
    let what = Follow::new(stack, services, Goal::Ready, response).within(args.wait_timeout).showing_plan();
    let started = tokio::select! {
        followed = outcome::follow_and_report(&client, settings, &loaded, &what) => followed.map(drop),
        signal = signals.next() => Err(Failure::reported(Exit::Code(128 + signal as i32)).into()),
    };
    let mut began_at = None;
    let exit = match started {
        Ok(()) => {
            // Programs may crash until their database answers. Only later crashes count.
            began_at = client.call(&routes::STACK, [stack], &()).await.ok().map(|view| view.index);
            let ran = run_command(settings, &client, &loaded, &args, &mut signals).await;
            ran.unwrap_or_else(|error| settings.report(&error))
        }
        Err(error) => match settings.report(&error) {
            exit @ (Exit::Deadline | Exit::Code(129..)) => exit,
            _ => SERVICE_FAILED,
        },
    };
    let end = async {
        let has_crashed = match began_at {
            Some(index) => exits::warn_of_crashes(&client, stack, index).await,
            None => false,
        };
        if exit.code() != 0 && began_at.is_some() {
            for cause in crate::follow::causes::of_stack(&client, stack).await.iter().filter(|cause| cause.is_hidden) {
                printer::say(notice::trouble_during_command(&cause.text));
            }
        }
        if (exit.code() != 0 || has_crashed)
            && let Some(folder) = &args.report
            && let Err(error) = report::write(&client, stack, folder).await
        {
            printer::say(notice::report_not_written(&error));
        }
        renewing.abort();
        remove(settings, &client, (stack, renewal.since), args.common.timeout).await
    };
    let removed = tokio::select! {
        removed = end => removed,
        _ = signals.next() => Err(Failure::new(Exit::Failed, "interrupted").into()),
    };
    if let Err(error) = removed {
        printer::say(notice::stack_left_behind(&stack, &error));
    }
    Ok(exit)
}

fn exists(stack: &str) -> Failure {
    Failure::new(Exit::Failed, format!("stack {stack} exists, and `ci` would remove it with its volumes"))
        .hint("`--copy NAME` or `--copy auto` runs a second stack with volumes of its own")
}

/// Waits until the stack of a killed `ci` is gone, and refuses any other of this name.
async fn wait_for_predecessor(client: &Client, stack: &str) -> Result<()> {
    let until = Instant::now() + PREDECESSOR_TIMEOUT;
    let mut has_said = false;
    while let Some(present) = client.call(&routes::STACKS, [], &()).await?.into_iter().find(|other| other.name == stack)
    {
        let left = |at: &String| at.parse::<jiff::Timestamp>().ok().map(|at| at.duration_since(jiff::Timestamp::now()));
        let ends_soon = present
            .expires_at
            .as_ref()
            .and_then(left)
            .is_some_and(|left| left.as_secs_f64() <= PREDECESSOR_TIMEOUT.as_secs_f64());
        if !(ends_soon || present.removing) || Instant::now() > until {
            return Err(exists(stack).into());
        }
        if !has_said {
            has_said = true;
            printer::message(&format!("waiting for stack {stack} of an earlier job to go"));
        }
        sleep(PREDECESSOR_POLL_INTERVAL).await;
    }
    Ok(())
}

/// Renews a time to live until it is aborted.
pub(crate) async fn renew(client: Client, stack: String, renewal: RenewRequest) {
    loop {
        // The next attempt may succeed; a stack that is gone shows in the command's own failure.
        let _ = tokio::time::timeout(RENEWAL_INTERVAL * 2, client.call(&routes::RENEW_STACK, [&stack], &renewal)).await;
        sleep(RENEWAL_INTERVAL).await;
    }
}

async fn run_command(
    settings: &Settings,
    client: &Client,
    loaded: &Loaded,
    args: &Ci,
    signals: &mut Signals,
) -> Result<Exit> {
    let Some((program, arguments)) = args.command.split_first() else { return Ok(Exit::Done) };
    let mut command = tokio::process::Command::new(program);
    command.args(arguments).env(orch_spec::copy::VARIABLE, "").env_remove(orch_spec::copy::ADDRESS_VARIABLE);
    command.envs(environment::variables(settings, client, &loaded.spec.name).await?);
    command.env(crate::image::build::CI_VARIABLE, (!args.common.building.no_build).to_string());
    // So that `orch` in the command means this stack, from any folder.
    command.env("COMPOSE_PROJECT_NAME", loaded.spec.copy.as_ref().map_or(&loaded.spec.name, |copy| &copy.original));
    if !loaded.files.iter().any(|file| file == "-") {
        let separator = std::env::var("COMPOSE_PATH_SEPARATOR").unwrap_or_else(|_| ":".to_owned());
        command.env("COMPOSE_FILE", loaded.files.join(&separator));
    }
    let env_files: Vec<String> = settings
        .env_files
        .iter()
        .map(|file| std::path::absolute(file).map_or(file.clone(), |path| path.display().to_string()))
        .collect();
    for (name, values) in [("COMPOSE_PROFILES", &settings.profiles), ("COMPOSE_ENV_FILES", &env_files)] {
        if !values.is_empty() {
            command.env(name, values.join(","));
        }
    }
    if let Some(folder) = &settings.project_directory {
        command.env("ORCH_PROJECT_DIRECTORY", std::path::absolute(folder)?);
    }
    if let Some((name, value)) = &settings.target_variable {
        command.env_remove("ORCH_HOST").env_remove("ORCH_CONTEXT").env(name, value);
    }
    let mut child = command.spawn().map_err(|error| {
        let code = if error.kind() == std::io::ErrorKind::NotFound { 127 } else { 126 };
        Failure::new(Exit::Code(code), format!("cannot run {}: {error}", program.display()))
    })?;
    wait_for(&mut child, signals, grace_period(loaded, args)).await
}

/// How long a command may take to end after a signal: as long as the slowest service, unless `--timeout` says otherwise.
fn grace_period(loaded: &Loaded, args: &Ci) -> Duration {
    match args.common.timeout {
        Some(seconds) => u64::try_from(seconds).map_or(Duration::MAX, Duration::from_secs),
        None => {
            let of_services = loaded.spec.services.values().map(|service| service.stop_timeout().to_std());
            of_services.fold(MIN_GRACE_PERIOD, Duration::max)
        }
    }
}

/// Waits for the command, and passes signals on to it. Kills it after the grace period, or at a second signal: the first process of a
/// container ignores a signal that it does not handle.
async fn wait_for(child: &mut Child, signals: &mut Signals, grace_period: Duration) -> Result<Exit> {
    let first = loop {
        let signal = tokio::select! {
            status = child.wait() => return Ok(exit_of(status?)),
            signal = signals.next() => signal,
        };
        if let Some(pid) = child.id().and_then(|pid| i32::try_from(pid).ok()) {
            let _ = kill(Pid::from_raw(pid), signal);
        }
        // A debugger or a client of a database goes on after Ctrl-C.
        if signal != Signal::SIGINT || !std::io::stdin().is_terminal() {
            break signal;
        }
    };
    if grace_period == Duration::MAX {
        printer::message(&format!("stopping after {first}; a second signal kills the command"));
    } else {
        printer::message(&format!("stopping after {first}; the command has {} s to end", grace_period.as_secs()));
    }
    tokio::select! {
        status = child.wait() => return Ok(exit_of(status?)),
        () = sleep(grace_period) => {}
        _ = signals.next() => {}
    }
    printer::message("the command has not ended: killing it");
    child.kill().await?;
    Ok(Exit::Code(128 + first as i32))
}

fn exit_of(status: ExitStatus) -> Exit {
    Exit::Code(status.code().or(status.signal().map(|signal| 128 + signal)).unwrap_or(1))
}

/// Removes the stack that this command has made at a log index. The data is removed too, so the containers get no time to write it.
async fn remove(
    settings: &Settings,
    client: &Client,
    (stack, since): (&str, Option<u64>),
    timeout: Option<i64>,
) -> Result<()> {
    let effect = Effect::Down(DownOptions { volumes: true, timeout: timeout.or(Some(0)), ..DownOptions::default() });
    let mut change = Change::new(Selection { orphans: Orphans::Remove, ..Services::All.into() }, effect);
    change.precondition.expiring_since = since.or(Some(u64::MAX));
    match change::make(client, stack, change, Goal::Removed).await {
        Ok((Some(what), images)) => {
            follow(client, settings, &what).await?;
            super::down::remove_images(settings, client, &images).await;
            Ok(())
        }
        Err(ClientError::Refused(refusal))
            if refusal.code == ErrorCode::NotFound || refusal.reason == Some(Reason::OtherStack) =>
        {
            printer::say(notice::stack_removed_meanwhile(&stack));
            Ok(())
        }
        answer => Ok(answer.map(drop)?),
    }
}
