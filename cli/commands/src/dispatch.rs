//! Dispatches commands to the module of their group, which returns an [`Exit`] or an error with its own exit code. No module imports
//! this one.

mod deletion;

use std::ffi::OsString;
use std::process::ExitCode;
use std::sync::atomic::Ordering;

use anyhow::Result;
use orch_console::args::{
    Cli, ClusterCommand, Command, Config, Create, Global, ImageCommand, NodeCommand, SnapshotCommand, SystemCommand, Up,
};
use orch_console::connect::connect;
use orch_console::contexts::Contexts;
use orch_console::dialect::Dialect;
use orch_console::docker_target::Target;
use orch_console::exit::{Exit, Failure};
use orch_console::settings::{Reach, Settings};
use orch_console::{grammar, printer, unsupported};
use orch_docker_command::docker;
use orch_launch::Daemon;
use orch_notice as notice;
use orch_stack::compose::compose_project;
use orch_stack::deploy::{self, plan};
use orch_stack::image::transfer::{lock, outdated, pull, push};
use orch_stack::inspect::{config, environment, events, graph, list, report, statistics, status, why};
use orch_stack::lifecycle::{act, ci, create, down, edits, release, scale, up};
use orch_stack::network::{egress, ingress, port_forward};
use orch_stack::process::{copy, debug, one_off};
use orch_stack::project::place::KnownStacks;
use orch_stack::project::{missing_stack, place, stack_file, wrong_folder};
use orch_stack::{logs, snapshot, watch};

use crate::cluster::authority;
use crate::container::container_files;
use crate::image::{login, stack_build};
use crate::{
    cluster, container, context, image, job, manual, network, node, notify, object, servers, service, system, ui,
    volume,
};

/// Parses the command line and runs the command.
pub fn main(daemon: Daemon) -> ExitCode {
    match Dialect::of_executable() {
        Dialect::Docker => {
            docker::main(|arguments, dialect| run_arguments(arguments, dialect, daemon), edits::warn_of_containers)
        }
        dialect => run_arguments(std::env::args_os().collect(), dialect, daemon),
    }
}

/// Answers `--help`; as Compose, also no argument at all and `--version`, by which scripts look for it.
fn answer_without_command(arguments: &[OsString], dialect: Dialect) -> Option<Exit> {
    // The link puts the agent's address first.
    let is_own = |word: &&OsString| {
        !word.to_str().is_some_and(|word| word.starts_with("--host=") || word.starts_with("--context="))
    };
    let words: Vec<&str> =
        arguments.iter().skip(1).filter(is_own).take(2).map(|word| word.to_str().unwrap_or_default()).collect();
    match (&words[..], dialect.is_compose()) {
        (["-h" | "--help"], _) | ([], true) => printer::out(&grammar::overview::text()),
        (["-v" | "--version"], true) => printer::line(&dialect.version(false, false)),
        _ => return None,
    }
    Some(Exit::Done)
}

/// Runs a command line, whose first argument is the executable.
fn run_arguments(arguments: Vec<OsString>, dialect: Dialect, daemon: Daemon) -> ExitCode {
    let report = |error: anyhow::Error| printer::failure(&error, false, dialect);
    if let Some(exit) = answer_without_command(&arguments, dialect) {
        return exit.into();
    }
    let mut cli = match grammar::parse(&arguments) {
        Ok(cli) => cli,
        Err(e) => {
            let arguments: Vec<String> = arguments.iter().map(|a| a.to_string_lossy().into_owned()).collect();
            let guess = || if dialect == Dialect::Orch { grammar::guess(&e, &arguments) } else { None };
            if let Some(failure) = unsupported::explain(&e, &arguments).or_else(guess) {
                return report(failure.into()).into();
            }
            let is_usage = e.use_stderr();
            // clap knows that help goes to stdout and errors to stderr.
            if e.print().is_err() && !is_usage {
                return Exit::Failed.into();
            }
            return if is_usage { dialect.usage_exit().into() } else { Exit::Done.into() };
        }
    };
    if cli.global.dry_run
        && let Err(failure) = grammar::check_dry_run(&cli.name)
    {
        return report(Failure { exit: dialect.usage_exit(), ..failure }.into()).into();
    }
    if dialect == Dialect::Compose
        && let Err(failure) = follow_dockers_target(&mut cli)
    {
        return report(failure.into()).into();
    }
    // Run before the settings are resolved, because a broken context would make that fail.
    if let Command::Context(command) = cli.command {
        let of_project = context_of_project(&cli.global, dialect).ok().flatten();
        return context::run(&cli.global, dialect, of_project.as_deref(), command).unwrap_or_else(report).into();
    }
    let settings = match settings(&mut cli, dialect) {
        Ok(settings) => settings,
        Err(failure) => return report(failure.into()).into(),
    };
    let is_merged = dialect.merged_exits(&cli.command);
    match run(cli, &settings, daemon).map_err(|error| settings.report(&error)) {
        Err(exit) if is_merged(exit) => Exit::Failed.into(),
        Ok(exit) | Err(exit) => exit.into(),
    }
}

/// The settings of a command. The context of `.env` counts as an option from here on, so that hints work in other folders, too.
fn settings(cli: &mut Cli, dialect: Dialect) -> Result<Settings, Failure> {
    let reach = reach(&cli.command);
    let reads_only_files = matches!(cli.command, Command::Config(Config { command: None, .. }));
    let has_host = reach != Reach::Local && !reads_only_files && grammar::takes_option("context", &cli.name);
    let Some(name) = (if has_host { context_of_project(&cli.global, dialect)? } else { None }) else {
        return Settings::new(&cli.global, dialect, reach);
    };

    let hint = "ORCH_CONTEXT in the project's .env names it; `orch context ls` lists all contexts";
    Contexts::read()?.find(&name).map_err(|failure| failure.hint(hint))?;
    cli.global.context = Some(name);
    Ok(Settings { is_context_implied: true, ..Settings::new(&cli.global, dialect, reach)? })
}

/// The context that the project's `.env` names, unless an option or a variable chooses the host. Docker's commands have no project.
fn context_of_project(global: &Global, dialect: Dialect) -> Result<Option<String>, Failure> {
    if dialect == Dialect::Docker || is_host_chosen(global) { Ok(None) } else { stack_file::context(global) }
}

fn is_host_chosen(global: &Global) -> bool {
    let is_set = |name: &&str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    global.host.is_some() || global.context.is_some() || ["ORCH_HOST", "ORCH_CONTEXT"].iter().any(is_set)
}

/// A command about one machine must not go to another manager when that machine is lost.
fn reach(command: &Command) -> Reach {
    use ClusterCommand::{Init, Join, Leave, Recover, Restore};
    match command {
        Command::Agent(_) | Command::System(SystemCommand::DialStdio) => Reach::Local,
        Command::Container(_) | Command::System(_) => Reach::Host,
        Command::Cluster(Leave { .. } | Recover(_)) => Reach::Host,
        Command::Cluster(Init(_) | Join(_) | Restore(_)) => Reach::AnyCluster,
        _ => Reach::Cluster,
    }
}

/// Takes the engine that is chosen for Docker's commands, unless one is chosen for orch or the command needs none.
fn follow_dockers_target(cli: &mut Cli) -> Result<(), Failure> {
    let global = &mut cli.global;
    if is_host_chosen(global)
        || matches!(cli.command, Command::Version { .. } | Command::Config(Config { command: None, .. }))
    {
        return Ok(());
    }
    match Target::find(None, None)? {
        Target::Default => {}
        Target::Host(host) => global.host = Some(host),
        Target::Context(name) => global.context = Some(name),
    }
    Ok(())
}

fn run(cli: Cli, settings: &Settings, daemon: Daemon) -> Result<Exit> {
    warn_of_idle_options(&cli);
    if let Command::Up(up) = &cli.command
        && settings.dialect.is_compose()
        && up.detach
        && (up.attach_dependencies || !up.attach.is_empty())
    {
        return Err(Failure::usage("--detach cannot be combined with --attach or --attach-dependencies").into());
    }
    // Commands that need neither an agent nor the async runtime.
    let command = match cli.command {
        Command::Agent(_) if settings.remote.is_some() => {
            return Err(Failure::usage("`orch agent` runs on this machine, and takes no --host or --context")
                .hint("`orch node add` installs and starts an agent on another host")
                .into());
        }
        Command::Agent(args) => return (daemon.run_agent)(&args).map(|()| Exit::Done),
        Command::System(SystemCommand::Doctor { format }) if settings.remote.is_none() => {
            return system::doctor(settings, (daemon.check_host)(&settings.data_dir), &format);
        }
        Command::Version { short, format } => {
            printer::line(&settings.dialect.version(short, format.as_deref() == Some("json")));
            return Ok(Exit::Done);
        }
        Command::Explain { code } => return system::explain(&code),
        Command::Completion { shell, words } => return manual::completion(settings.dialect, shell, &words),
        Command::Man { dir, words } => return manual::man(dir.as_deref(), &words),
        Command::Config(args) if args.command.is_none() && !config::may_ask_agent(&args) => {
            return config::run(settings, &args);
        }
        Command::Graph(args) => return graph::run(settings, &args),
        other => other,
    };
    run_async(command, &cli.name, settings, daemon)
}

/// Runs a command that needs the async runtime. `name`: its words, such as `node drain`.
fn run_async(command: Command, name: &str, settings: &Settings, daemon: Daemon) -> Result<Exit> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let services = missing_stack::services(&command, settings);
    match &command {
        Command::Up(_) => orch_stack::trace::begin("up"),
        Command::Build(_) | Command::Image(ImageCommand::Build(_)) => orch_stack::trace::begin("build"),
        _ => {}
    }
    let mut result = runtime.block_on(dispatch(command, name, settings, daemon));
    runtime.block_on(orch_stack::trace::send(!matches!(result, Ok(Exit::Done | Exit::Code(0)))));
    if let Err(error) = &result
        && let Some(services) = services
        && let Some(stack) = missing_stack::not_started(error, settings, &services)
    {
        let checked = runtime.block_on(async { compose_project::refuse(&connect(settings)?, &stack).await });
        result = checked.map(|()| {
            printer::message(&format!("stack {stack} has no containers: nothing to do"));
            Exit::Done
        });
    }
    note_stale_state(settings);
    runtime.block_on(renew_outdated_certificate(settings));
    // A pending read of the terminal must not delay the exit.
    runtime.shutdown_background();
    result
}

fn note_stale_state(settings: &Settings) {
    if let Some(index) = settings.stale_index.get() {
        printer::say(notice::leader_unreachable(&index));
    }
}

/// Renews this client's certificate if the cluster has shown a new CA.
async fn renew_outdated_certificate(settings: &Settings) {
    let used = match &settings.hosts {
        Some(hosts) => hosts.endpoint().await,
        None => settings.remote.as_ref(),
    };
    if settings.has_new_ca.load(Ordering::Relaxed)
        && let Some(folder) = &settings.certificates
        && let Some(endpoint) = used
        && let Err(error) = authority::renew_certificate(folder, endpoint).await
    {
        printer::say(notice::client_certificate_not_renewed(&folder.display(), &error));
    }
}

/// Names the global options that have no effect on this command.
fn warn_of_idle_options(cli: &Cli) {
    if cli.global.verbose
        && !matches!(
            &cli.command,
            Command::Watch(_) | Command::Up(Up { watch: true, .. }) | Command::System(SystemCommand::Df { .. })
        )
    {
        printer::say(notice::verbose_without_effect());
    }
    if cli.global.compatibility {
        printer::say(notice::compatibility_without_effect());
    }
    if cli.global.parallel.is_some() {
        printer::say(notice::parallel_without_effect());
    }
}

/// Whether a command changes a stack that it knows only by name.
fn changes_existing_stack(command: &Command) -> bool {
    use Command::{Cp, Down, Exec, Kill, Pause, Restart, Rm, Scale, Snapshot, Start, Stop, Undo, Unpause, Wait};
    matches!(
        command,
        Down(_)
            | Start(_)
            | Stop(_)
            | Restart(_)
            | Kill(_)
            | Pause(_)
            | Unpause(_)
            | Rm(_)
            | Scale(_)
            | Wait(_)
            | Exec(_)
            | Cp(_)
            | Undo(_)
            | Command::Rollback(_)
            | Command::Reset(_)
            | Snapshot { .. }
    )
}

/// Checks `--copy` against the command. Returns other settings if the stack's name selects a copy.
async fn select_copy(command: &Command, settings: &Settings) -> Result<Option<Settings>> {
    let is_of_volumes = matches!(command, Command::Undo(args) if !args.volumes.is_empty());
    if changes_existing_stack(command) && !is_of_volumes {
        deploy::copy::check_copy(settings).await?;
    }
    let is_of_host = matches!(
        command,
        Command::Container(_)
            | Command::Image(_)
            | Command::Volume(_)
            | Command::Network(_)
            | Command::Secret(_)
            | Command::System(_)
            | Command::Node(_)
            | Command::Cluster(_)
    );
    if is_of_host && settings.copy.as_ref().is_some_and(|copy| !copy.is_empty()) {
        printer::say(notice::copy_without_effect());
    }
    let starts = matches!(command, Command::Up(_) | Command::Create(_) | Command::Run(_) | Command::Ci(_));
    let reads_file = matches!(
        command,
        Command::Build(_) | Command::Watch(_) | Command::Pull(_) | Command::Push(_) | Command::Down(_)
    );
    if starts || reads_file { deploy::copy::selected_by_name(settings, starts).await } else { Ok(None) }
}

/// Whether a command in a folder without options means the copy that this folder has started. `ci` makes a copy of its own.
fn follows_folder(command: &Command, name: &str) -> bool {
    let is_of_stack = grammar::takes_option("file", name) || matches!(command, Command::Reset(_));
    is_of_stack && !matches!(command, Command::Ci(_))
}

/// Keeps a command from changing the stack of another project with the same name, or from running that project's images.
async fn spare_other_project(
    command: &mut Command,
    name: &str,
    settings: &Settings,
    stacks: &KnownStacks,
) -> Result<()> {
    // Compose goes by the name alone, and so do the programs that call it.
    if settings.dialect.is_compose() {
        return Ok(());
    }
    if let Command::Up(Up { yes, common, .. }) | Command::Create(Create { yes, common, .. }) = command {
        let follows_other_project = wrong_folder::check_takeover(settings, stacks, *yes).await?;
        common.building.build |= follows_other_project && !common.building.no_build;
        return Ok(());
    }

    match &*command {
        // The next `up` of the other project would take the images of a build for its own.
        Command::Build(_) | Command::Plan(_) | Command::Run(_) | Command::Watch(_) => {
            return wrong_folder::check_takeover(settings, stacks, false).await.map(drop);
        }
        Command::Undo(args) if !args.volumes.is_empty() => return Ok(()),
        Command::Exec(_) | Command::Cp(_) => {}
        command if grammar::is_change(name) && follows_folder(command, name) => {}
        _ => return Ok(()),
    }

    wrong_folder::refuse_change(settings, stacks, matches!(command, Command::Down(args) if args.erase)).await?;
    if takes_away(command) { wrong_folder::refuse_unmeant_original(settings, stacks).await } else { Ok(()) }
}

/// Whether a command stops a stack, or takes its data.
fn takes_away(command: &Command) -> bool {
    use Command::{Down, Kill, Reset, Rm, Snapshot, Stop, Undo};
    matches!(
        command,
        Down(_)
            | Kill(_)
            | Reset(_)
            | Rm(_)
            | Stop(_)
            | Undo(_)
            | Snapshot { command: SnapshotCommand::Restore { .. } }
    )
}

/// Whether a command applies the routes of a stack file. The copy of `ci` gets no public name: its jobs run side by side.
fn deploys_routes(command: &Command) -> bool {
    use Command::{Create, Plan, Run, Scale, Up, Watch};
    matches!(command, Up(_) | Create(_) | Plan(_) | Run(_) | Scale(_) | Watch(_))
}

async fn dispatch(mut command: Command, name: &str, settings: &Settings, daemon: Daemon) -> Result<Exit> {
    let stacks = KnownStacks::default();
    let of_name = place::without_copy_of_folder(settings, &stacks).await;
    let settings = of_name.as_ref().unwrap_or(settings);
    let of_folder = if follows_folder(&command, name) { place::select_own_copy(settings, &stacks).await } else { None };
    let settings = of_folder.as_ref().unwrap_or(settings);
    let of_copy = select_copy(&command, settings).await?;
    let settings = of_copy.as_ref().unwrap_or(settings);

    orch_console::deletion::confirm(settings, grammar::is_change(name), || deletion::confirmation(&command, settings))?;
    spare_other_project(&mut command, name, settings, &stacks).await?;
    let with_hosts = if deploys_routes(&command) { place::with_known_hosts(settings, &stacks).await? } else { None };
    let settings = with_hosts.as_ref().unwrap_or(settings);

    match command {
        Command::Snapshot { command } => snapshot::run(settings, command).await,
        Command::Release { command } => release::run(settings, command).await,
        Command::Rollback(args) => release::rollback(settings, args).await,
        Command::Undo(args) => snapshot::undo(settings, &args).await,
        Command::Reset(args) => snapshot::reset::run(settings, args).await,
        Command::Ci(args) => ci::run(settings, args).await,
        Command::Env => environment::run(settings).await,
        Command::Report { dir } => report::run(settings, &dir).await,
        Command::Up(args) => up::run(settings, args).await,
        Command::Create(args) => create::run(settings, args).await,
        Command::Plan(args) => plan::run(settings, args).await,
        Command::Scale(args) => scale::run(settings, args).await,
        Command::Down(args) => down::run(settings, args).await,
        Command::Start(args) => act::start(settings, args).await,
        Command::Stop(args) => act::stop(settings, args).await,
        Command::Restart(args) => act::restart(settings, args).await,
        Command::Kill(args) => act::kill(settings, args).await,
        Command::Pause(args) => act::pause(settings, args, true).await,
        Command::Unpause(args) => act::pause(settings, args, false).await,
        Command::Rm(args) => act::remove(settings, args).await,
        Command::Wait(args) => act::wait(settings, args).await,
        Command::Ps(args) => list::ps(settings, args).await,
        Command::Status(args) => status::run(settings, &args).await,
        Command::Why(args) => why::run(settings, &args).await,
        Command::Notify(command) => notify::run(settings, command).await,
        Command::PortForward(args) => port_forward::run(settings, &args).await,
        Command::Ls(args) => list::ls(settings, args).await,
        Command::Images(args) => list::images(settings, args).await,
        Command::Volumes(args) => list::volumes(settings, args).await,
        // Compose exits with a code where orch dies of the signal.
        Command::Build(args) => tokio::select! {
            exit = stack_build::run(settings, args) => exit,
            _ = tokio::signal::ctrl_c(), if settings.dialect.is_compose() => Ok(Exit::Code(130)),
        },
        Command::Commit(args) => container_files::commit(settings, args).await,
        Command::Export(args) => container_files::export(settings, args).await,
        Command::Watch(args) => watch::run(settings, args).await,
        Command::Pull(args) => pull::stack(settings, args).await,
        Command::Push(args) => push::stack(settings, args).await,
        Command::Lock(args) => lock::run(settings, args).await,
        Command::Outdated(args) => outdated::run(settings, args).await,
        Command::Search(args) => outdated::search(settings, &connect(settings)?, args).await,
        Command::Login(args) => login::login(settings, args).await,
        Command::Logout(args) => login::logout(settings, args).await,
        Command::Port(args) => list::port(settings, args).await,
        Command::Events(args) => events::run(settings, args).await,
        Command::Ui(args) => ui::run(settings, args).await,
        Command::Logs(args) => logs::stack(settings, args).await,
        Command::Exec(args) => one_off::exec(settings, args).await,
        Command::Debug(args) => debug::run(settings, args).await,
        Command::Attach(args) => one_off::attach(settings, args).await,
        Command::Run(args) => one_off::run(settings, args).await,
        Command::Top(args) => statistics::top(settings, args).await,
        Command::Egress(command) => egress::run(settings, command).await,
        Command::Stats(args) => statistics::stack(settings, args).await,
        Command::Cp(args) => copy::stack(settings, args).await,
        Command::Container(command) => container::run(settings, *command).await,
        Command::Image(command) => image::run(settings, command).await,
        Command::Volume(command) => volume::run(settings, command).await,
        Command::Secret(command) => object::run(settings, "secret", command).await,
        Command::Config(Config { command: Some(command), .. }) => object::run(settings, "config", command).await,
        Command::Config(args) if config::kubernetes::is_wanted(&args) => config::kubernetes::run(settings, &args).await,
        Command::Config(args) => config::with_digests(settings, &args).await,
        Command::Network(command) => network::run(settings, command).await,
        Command::Cluster(ClusterCommand::Upgrade(args)) => servers::upgrade::run(settings, &args).await,
        Command::Node(NodeCommand::Add(args)) => servers::add::run(settings, &args).await,
        Command::Cluster(command) => cluster::run(settings, command, daemon).await,
        Command::Node(command) => node::run(settings, command).await,
        Command::Service(command) => service::run(settings, command).await,
        Command::Ingress(command) => ingress::run(settings, command).await,
        Command::Job(command) => job::run(settings, command).await,
        Command::Task(command) => service::task(settings, command).await,
        Command::System(command) => system::run(settings, command).await,
        Command::Agent(_)
        | Command::Context(_)
        | Command::Explain { .. }
        | Command::Version { .. }
        | Command::Completion { .. }
        | Command::Man { .. }
        | Command::Graph(_) => Ok(Exit::Done),
    }
}
