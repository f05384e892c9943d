//! `orch agent`: control plane and node in one process, with their API on a unix socket and, for other hosts, on a TCP port.
//!
//! Start: directories, the namespaces of an ordinary user and node identity, then the [`composition`] (the control plane's log, and the agent, which adopts running
//! containers), then the socket. The agent exits on SIGTERM or SIGINT, or when idle if it was auto-started; its containers keep running.

mod address_pools;
mod admission;
mod boot;
mod clients;
mod composition;
mod control_plane;
mod docker_socket;
mod instance;
mod local_user;
mod log_file;
mod metrics;
mod node_id;
mod port;
mod socket;
mod supervisor;

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use orch_launch::{AgentOptions, LOCKED_LINE, READY_LINE, data_lock};
use orch_notice::Notice;
use orch_scheduler::Control;
use orch_scheduler::peer::{entry, restore};
use tokio::signal::unix::{SignalKind, signal};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::prelude::*;

use crate::{node_holder, rootless, unix_socket};
use clients::Activity;
use composition::Composition;
use node_id::OtherNode;
use supervisor::Supervisor;

/// Time for the last response to reach a client on this host before the process restarts.
const RESPONSE_DELIVERY_TIME: Duration = Duration::from_millis(100);
/// How long the agent waits for open requests of this host before it exits. Before a restart, one of them may have caused it.
const OPEN_REQUESTS_TIMEOUT: Duration = Duration::from_secs(3);
/// One per worker thread. Blocking threads allocate little, and only briefly.
const MALLOC_ARENAS: u8 = 2;
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the agent until it exits.
///
/// # Errors
/// When it cannot start or restart.
pub fn run(args: &AgentOptions) -> Result<()> {
    orch_engine::memory::limit_arenas(MALLOC_ARENAS);
    orch_engine::open_files::raise_limit();
    start_log();
    // Commands start the agent by /proc/self/exe, so tools such as `ps` and `ss` would show it as "exe".
    let _ = nix::sys::prctl::set_name(c"orch");
    // A session of its own, independent of the terminal. Fails for a session leader, which is fine.
    let _ = nix::unistd::setsid();
    let mut args = admission::with_own_folders(args)?;
    let is_rootless = rootless::is_rootless(&args.run_dir);
    admission::check_owner(&args.data_dir, is_rootless)?;
    admission::create_folders(&args, is_rootless)?;
    node_id::check_data_dir(&args.data_dir)?;
    // Taking the lock replaces that agent, which may be too old to hold its node itself.
    if data_lock::is_outdated(&args.data_dir) {
        node_holder::start(&args.data_dir, &args.run_dir);
    }
    let lock = data_lock::acquire(&args.data_dir, args.idle_exit == 0).inspect_err(|error| {
        if error.is::<data_lock::Held>() {
            tell_command(LOCKED_LINE);
        }
    })?;
    args.instance = instance::name(&args.data_dir, &args.instance)?;
    // Only a process with one thread can change its user namespace.
    let warnings = rootless::enter(&args.data_dir, &args.run_dir, &args.instance)?;
    admission::check_host(is_rootless)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        // Threads for blocking calls: the limit is well above the number of concurrent operations and streams, and idle threads exit.
        .max_blocking_threads(512)
        .thread_keep_alive(Duration::from_secs(2))
        .thread_stack_size(orch_engine::depth::STACK_BYTES)
        .enable_all()
        .build()?;
    let result = runtime.block_on(serve(&args, lock, warnings));
    runtime.shutdown_timeout(Duration::from_secs(2));
    match result? {
        End::Exit => Ok(()),
        End::Restart => Err(restart(&args)),
    }
}

/// Logs to standard error, by the levels of `ORCH_LOG`.
fn start_log() {
    let text = std::env::var("ORCH_LOG").unwrap_or_else(|_| "info".to_owned());
    let parts: Vec<&str> = text.split(',').map(str::trim).filter(|part| !part.is_empty()).collect();
    // A word that is no level selects a crate, so a mistyped level would end all output.
    let is_valid = |part: &&str| part.contains('=') || part.starts_with("orch") || part.parse::<LevelFilter>().is_ok();
    let levels = parts.join(",").parse::<Targets>().ok().filter(|_| parts.iter().any(is_valid) && !text.contains('['));
    let filter = levels.clone().unwrap_or_else(|| Targets::new().with_default(tracing::Level::INFO));
    let output = tracing_subscriber::fmt::layer().with_writer(std::io::stderr).with_ansi(false);
    tracing_subscriber::registry().with(output).with(filter).init();
    if levels.is_none() {
        tracing::warn!("ORCH_LOG={text:?} is ignored: write levels such as `info,orch_netd=debug`");
    }
}

/// Why the agent has stopped.
enum End {
    /// The process exits.
    Exit,
    /// The process restarts, because the node has joined or left a cluster or its role has changed.
    Restart,
}

async fn serve(args: &AgentOptions, lock: nix::fcntl::Flock<std::fs::File>, mut warnings: Vec<Notice>) -> Result<End> {
    let has_left = entry::has_left(&args.data_dir);
    if has_left {
        entry::finish_leaving(&args.data_dir).context("remove the state of the previous cluster")?;
    }
    restore::finish(&args.data_dir).context("put the restored state in place")?;
    let _instance = instance::reserve(&args.instance)?;
    let composition = compose(args).await?;
    if has_left {
        composition.adopt_addresses().await;
    }
    let docker = docker_socket::Switch::open(args)?;
    let router = composition.router.clone().merge(docker.routes());
    let router = if rootless::is_rootless(&args.run_dir) { admission::without_clusters(router) } else { router };
    warnings.extend(admission::warnings(composition.agent.engine(), &args.data_dir));
    warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    let socket = args.run_dir.join("orch.sock");
    let listener = unix_socket::listen(&socket)?;
    tracing::info!(socket = %socket.display(), pid = std::process::id(), "ready");
    tell_command(&format!("{READY_LINE}{}", warnings.join("\n")));
    let supervisor = Supervisor::from_environment();
    supervisor.ready();
    let activity = Arc::new(Activity::default());
    let end = tokio::select! {
        () = socket::serve(&socket, listener, &router, &activity) => End::Exit,
        () = docker.keep_running() => End::Exit,
        () = rootless::network_is_lost(&args.run_dir) => End::Exit,
        never = supervisor.watch(&composition.router, &composition.agent) => match never {},
        reason = exit_reason(args.idle_exit, &args.run_dir, &composition, &activity) => {
            tracing::info!(reason, "exiting");
            supervisor.stopping();
            let _ = tokio::time::timeout(OPEN_REQUESTS_TIMEOUT, activity.answered()).await;
            let agent = composition.agent.clone();
            let _ = tokio::task::spawn_blocking(move || {
                if supervisor::host_is_shutting_down() {
                    tracing::info!("the host is shutting down: stopping containers");
                    agent.stop_for_host_shutdown();
                }
            })
            .await;
            End::Exit
        }
        () = composition.restart.notified() => {
            // The response to the request that caused the restart may still be in transfer.
            let _ = tokio::time::timeout(OPEN_REQUESTS_TIMEOUT, activity.answered()).await;
            tokio::time::sleep(RESPONSE_DELIVERY_TIME).await;
            End::Restart
        }
    };
    // Accept no new clients. Their earlier requests are already in the log.
    let _ = std::fs::remove_file(&socket);
    if entry::has_left(&args.data_dir) || restore::replaces_cluster(&args.data_dir) {
        composition.evict().await;
    } else if composition.peers.membership().borrow().is_some() {
        hold_node_if_planned(args, &end).await;
    }
    composition.agent.log_drivers().finish().await;
    let releasing = composition.agent.clone();
    let run_dir = args.run_dir.clone();
    let release = move || {
        releasing.release();
        let has_clients = releasing.serves_dns() && !releasing.is_idle() && !supervisor::host_is_shutting_down();
        if has_clients && let Err(error) = crate::dns_holder::start(&run_dir) {
            tracing::warn!(%error, "DNS queries of containers are lost until the next agent runs");
        }
    };
    let _ = tokio::task::spawn_blocking(release).await;
    if let Some(control) = &composition.control {
        control.shutdown().await;
    }
    drop(lock);
    Ok(end)
}

/// Keeps the managers from moving this node's replicas if another agent is to follow. A signal does not say whether one does, so a
/// replaced executable counts as the sign of an upgrade.
async fn hold_node_if_planned(args: &AgentOptions, end: &End) {
    let is_planned = match end {
        End::Restart => true,
        End::Exit => data_lock::runs_replaced_program("self"),
    };
    let data_dir = args.data_dir.clone();
    let run_dir = args.run_dir.clone();
    let hold = move || {
        if is_planned && !supervisor::host_is_shutting_down() {
            node_holder::start(&data_dir, &run_dir);
        }
    };
    let _ = tokio::task::spawn_blocking(hold).await;
}

/// Starts all parts as the node that owns the data directory.
async fn compose(args: &AgentOptions) -> Result<Composition> {
    let node = node_id::find(&args.data_dir)?;
    let started = match Composition::start(args, node).await {
        Err(error) => match error.downcast::<OtherNode>()? {
            OtherNode(node) => Composition::start(args, node).await,
        },
        started => started,
    };
    let composition = started?;
    node_id::repair(&args.data_dir, composition.peers.node())?;
    Ok(composition)
}

/// Replaces this process with a new one, so that its PID does not change for the supervisor.
fn restart(args: &AgentOptions) -> anyhow::Error {
    let mut command = std::process::Command::new("/proc/self/exe");
    command.arg0("orch").args(std::env::args_os().skip(1));
    // An ordinary user is root by now, and would get root's defaults.
    command
        .env("ORCH_DATA_DIR", &args.data_dir)
        .env("ORCH_RUN_DIR", &args.run_dir)
        .env("ORCH_REGISTRIES", &args.registries);
    // The command that started the agent is notified only once.
    command.env_remove("ORCH_READY_STDOUT");
    anyhow::Error::new(command.exec()).context("restart the agent")
}

/// Notifies the command that started the agent.
fn tell_command(text: &str) {
    if std::env::var_os("ORCH_READY_STDOUT").is_some() {
        let mut stdout = std::io::stdout();
        let _ = stdout.write_all(text.as_bytes());
        let _ = stdout.flush();
        // The command closes the pipe, so nothing else may be written to it.
        if let Ok(null) = std::fs::OpenOptions::new().write(true).open("/dev/null") {
            let _ = nix::unistd::dup2_stdout(null);
        }
    }
}

/// Waits for a reason to exit.
async fn exit_reason(idle_exit: u64, run_dir: &Path, composition: &Composition, activity: &Activity) -> &'static str {
    let (Ok(mut terminate), Ok(mut interrupt)) = (signal(SignalKind::terminate()), signal(SignalKind::interrupt()))
    else {
        return std::future::pending().await;
    };
    let mut idle_since = Instant::now();
    let interval = IDLE_CHECK_INTERVAL.max(Duration::from_secs(idle_exit) / 20);
    loop {
        tokio::select! {
            _ = terminate.recv() => return "SIGTERM",
            _ = interrupt.recv() => return "SIGINT",
            () = tokio::time::sleep(interval), if idle_exit > 0 => {
                log_file::rotate(run_dir);
                // A member of a cluster never exits when idle, nor does an agent with schedules, notifications or work on data.
                let is_alone = composition.peers.membership().borrow().is_none();
                let has_work = |control: &Control| control.read(|state| state.backups.is_some() || state.has_data_work() || state.has_scheduled_jobs() || !state.notifications.is_empty());
                // Only a running agent empties the trash.
                let has_trash = !composition.agent.engine().volumes().trash().is_empty();
                let is_needed = has_trash || composition.control.as_ref().is_some_and(has_work);
                let is_idle = composition.agent.is_at_rest() && composition.agent.log_drivers().is_idle();
                if activity.take_had_clients() || !is_alone || is_needed || !is_idle {
                    idle_since = Instant::now();
                } else if idle_since.elapsed() >= Duration::from_secs(idle_exit) {
                    return "idle";
                }
            }
        }
    }
}
