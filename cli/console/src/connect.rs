//! Connects to the agent and starts one if none is running.
//!
//! The first command that needs an agent starts it in the background and waits until it is ready. Two commands that do so at once start two
//! agents; the lock of the data directory lets one live, and both commands connect to that one.

use std::io::{ErrorKind, Read};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use orch_api::client::{Client, Watchdog};
use orch_launch::{LOCKED_LINE, READY_LINE, data_lock, folders};
use orch_notice::Notice;

use crate::exit::{Exit, Failure};
use crate::settings::Settings;

/// Idle time after which an auto-started agent exits: long enough that the next command usually finds it running, short enough that the
/// host is soon left without one.
const IDLE_EXIT_SECONDS: u64 = 60;

/// How long to wait for the other agent when two start at once.
const STARTUP_RACE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the data directory must stay unlocked until a command starts another agent. A service that replaces an agent locks it sooner.
const HANDOVER_TIME: Duration = Duration::from_millis(200);

/// Variables that an auto-started agent inherits. All others belong to the user and may hold secrets of stack files, which anyone who can
/// read the environment of the agent's process would see as long as it runs.
const INHERITED_VARIABLES: [&str; 28] = [
    "PATH",
    "LANG",
    "LC_ALL",
    "TZ",
    "RUST_BACKTRACE",
    "ORCH_LOG",
    "ORCH_LOG_DRIVER",
    "ORCH_LOG_OPTIONS",
    "ORCH_CLOCK_OFFSET",
    "ORCH_SHORT_TIMERS",
    "ORCH_DEFAULT_PIDS_LIMIT",
    "ORCH_EARLY_CHECKS",
    "ORCH_PATH_PROBES",
    "ORCH_TRASH",
    "ORCH_ADDRESS_POOLS",
    "ORCH_BUILD_CONTEXT_LIMIT",
    "ORCH_CDI_SPEC_DIRS",
    "ORCH_METRICS_ADDR",
    "ORCH_STORAGE",
    // The agent pulls images, so it needs the proxy settings.
    "ORCH_REGISTRIES",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "ALL_PROXY",
    "NO_PROXY",
    "http_proxy",
    "https_proxy",
    "all_proxy",
    "no_proxy",
];

/// The agent of an ordinary user also inherits these, to find that user's configuration, subordinate ids and systemd.
const USER_VARIABLES: [&str; 4] = ["HOME", "XDG_CONFIG_HOME", "USER", "XDG_RUNTIME_DIR"];

/// Connects to the agent, starting it if none is running.
///
/// # Errors
/// When no agent is running and none could be started.
pub fn connect(settings: &Settings) -> Result<Client> {
    if let Some(endpoint) = &settings.remote {
        return Ok(Client::new(endpoint.clone()).noting(&settings.stale_index).watched_by(&settings.watchdog));
    }
    let again = settings.clone();
    let client = Client::unix(&settings.socket).noting(&settings.stale_index).watched_by(&settings.watchdog);
    let client = client.recovering(move || drop(connect(&again)));
    match probe(&settings.socket) {
        Ok(()) if settings.start_agent && data_lock::is_outdated(&settings.data_dir) => start(settings)?,
        Ok(()) => return Ok(client),
        Err(e) if e.kind() == ErrorKind::PermissionDenied => {
            let message = format!("permission denied for the agent's socket {}", settings.socket.display());
            let hint = "run the command as root, or add your user to the group `orch` and log in again";
            return Err(Failure::new(Exit::Failed, message).hint(hint).into());
        }
        Err(_) if settings.start_agent => start(settings)?,
        Err(e) => {
            let message = format!("cannot connect to the agent at {}: {e}", settings.socket.display());
            return Err(Failure::new(Exit::Failed, message).hint("start one with `orch agent`").into());
        }
    }
    Ok(client)
}

/// Connects to the agent, starting it only if this host has state of one; `None` if orch has never run here. For commands that have nothing
/// to show in that case.
///
/// # Errors
/// When an agent is needed and cannot be reached or started.
pub fn connect_existing(settings: &Settings) -> Result<Option<Client>> {
    // Without access to the socket, `connect` reports the missing permission.
    let absent = |e: std::io::Error| matches!(e.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused);
    let never_ran = settings.start_agent
        && probe(&settings.socket).is_err_and(absent)
        && matches!(settings.data_dir.join("control").try_exists(), Ok(false));
    if never_ran { Ok(None) } else { connect(settings).map(Some) }
}

/// Connects to the agent of this host while commands go to another host; `None` if this host has no images, or the user has no access.
pub fn connect_local(settings: &Settings) -> Option<Client> {
    let holds_images = settings.data_dir.join("engine/images/refs.json").exists();
    let socket = settings.run_dir.join("orch.sock");
    let local =
        Settings { remote: None, socket, start_agent: holds_images, watchdog: Watchdog::default(), ..settings.clone() };
    match connect(&local) {
        Ok(client) => Some(client),
        Err(error) => {
            tracing::debug!(error = format!("{error:#}"), "the images of this host are not used");
            None
        }
    }
}

pub fn probe(socket: &Path) -> std::io::Result<()> {
    std::os::unix::net::UnixStream::connect(socket).map(drop)
}

fn start(settings: &Settings) -> Result<()> {
    if folders::is_closed_default(&settings.run_dir) {
        let message = "no agent is running, and only root can start one";
        return Err(Failure::new(Exit::Failed, message)
            .hint("run the command as root, or start `orch agent` as root")
            .into());
    }
    folders::create_run_dir(&settings.run_dir)?;
    let mut deadline = None;
    loop {
        let Launch::Yielded(failure) = launch(settings)? else { return Ok(()) };
        let deadline = *deadline.get_or_insert_with(|| Instant::now() + STARTUP_RACE_TIMEOUT);
        // The other agent may be starting, exiting, or handing over to a third. Only its socket says that it stays.
        let mut last_held = Instant::now();
        while last_held.elapsed() < HANDOVER_TIME {
            if probe(&settings.socket).is_ok() {
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(failure.into());
            }
            if data_lock::is_held(&settings.data_dir) {
                last_held = Instant::now();
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

/// What became of an agent that has not failed by itself.
enum Launch {
    Ready,
    /// Another agent has the data directory, or has replaced this one. The failure applies if that one never answers.
    Yielded(Failure),
}

/// Starts an agent, and waits until it is ready or has exited.
fn launch(settings: &Settings) -> Result<Launch> {
    let log_path = settings.run_dir.join(orch_launch::LOG_FILE);
    let log = std::fs::OpenOptions::new()
        .create(true)
        .append(true)
        .open(&log_path)
        .with_context(|| format!("open the agent's log {}", log_path.display()))?;
    let log_start = log.metadata().map(|m| m.len()).unwrap_or(0);
    let of_user = USER_VARIABLES.iter().filter(|_| !nix::unistd::geteuid().is_root());
    let mut child = Command::new("/proc/self/exe")
        .arg0("orch")
        .arg("agent")
        .args(["--idle-exit", &IDLE_EXIT_SECONDS.to_string()])
        .arg("--data-dir")
        .arg(&settings.data_dir)
        .arg("--run-dir")
        .arg(&settings.run_dir)
        .args(["--instance", &settings.instance])
        .env_clear()
        .envs(INHERITED_VARIABLES.iter().chain(of_user).filter_map(|name| Some((*name, std::env::var_os(name)?))))
        .env("ORCH_READY_STDOUT", "1")
        // Its own process group, so that Ctrl-C does not reach the agent. The agent also creates its own session.
        .process_group(0)
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(log)
        .spawn()
        .context("start an agent")?;
    let mut output = String::new();
    if let Some(mut stdout) = child.stdout.take() {
        // The stream ends without the line of readiness if the agent exits before.
        let _ = stdout.read_to_string(&mut output);
    }
    if let Some(warnings) = output.strip_prefix(READY_LINE) {
        crate::printer::warnings(&Vec::from_iter(warnings.lines().map(Notice::relayed)));
        return Ok(Launch::Ready);
    }
    // An agent that was asked to exit is being replaced by the service, which is ready soon.
    let is_replaced = child.wait().is_ok_and(|status| status.success() || status.signal() == Some(nix::libc::SIGTERM));
    let tail = log_tail(&log_path, log_start);
    // The agent's own error is the reason; the lines before it are its log.
    let (errors, details): (Vec<String>, _) =
        tail.lines().map(str::to_owned).partition(|line| line.starts_with("error: "));
    let reason = errors.last().and_then(|line| line.strip_prefix("error")).unwrap_or_default();
    let failure = Failure::new(Exit::Failed, format!("the agent could not be started{reason}"))
        .details(details)
        .hint(format!("`orch system doctor` checks this host; the agent's log is {}", log_path.display()));
    if is_replaced || output == LOCKED_LINE { Ok(Launch::Yielded(failure)) } else { Err(failure.into()) }
}

/// Log entries since `from`, at most the last 4 KiB.
fn log_tail(path: &Path, from: u64) -> String {
    use std::io::{Seek, SeekFrom};
    let read = || -> std::io::Result<String> {
        let mut file = std::fs::File::open(path)?;
        let length = file.metadata()?.len();
        file.seek(SeekFrom::Start(from.max(length.saturating_sub(4096))))?;
        let mut bytes = Vec::new();
        file.take(4096).read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    };
    read().unwrap_or_default()
}
