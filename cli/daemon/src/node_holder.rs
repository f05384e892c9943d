//! `orch hold-node DATA_DIR RUN_DIR`: sends a node's heartbeats during a planned restart of its agent, so that no replica moves.
//!
//! An agent runs this before it restarts itself, and before it exits with a replaced executable. Installers run it too, because agents of
//! 0.3.0 and earlier do not. The command returns at once and leaves a process behind, which ends when the next agent has opened its
//! socket. A host that is lost meanwhile is detected as usual, because the process is lost with it.
//!
//! The process needs nothing from the next agent, which may be an older version. Two of them do no harm.

use std::ffi::{OsStr, OsString};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use orch_identity::Identity;
use orch_scheduler::peer::{Peers, heartbeat};
use orch_scheduler::raft::thread_priority;

/// Its first argument.
pub const COMMAND: &str = "hold-node";

/// After this time the restart has failed, the node counts as down and its replicas move. A restart on an emulated machine takes 11 s,
/// so this leaves room for any start, and for a person to repair one that fails.
const HOLD_TIME: Duration = Duration::from_secs(600);
/// Short enough to see the socket of an agent that is stopped again at once.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Runs the command, or with a third argument the process that it leaves behind.
pub fn main(arguments: &[OsString]) -> ExitCode {
    let result = match arguments {
        [data_dir, run_dir] => detach(Path::new(data_dir), Path::new(run_dir)),
        [data_dir, run_dir, former_socket] => hold(Path::new(data_dir), Path::new(run_dir), former_socket),
        _ => return ExitCode::FAILURE,
    };
    if result.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Holds this node until the next agent runs. A failure only means that the restart gets no more time than a crash.
pub(crate) fn start(data_dir: &Path, run_dir: &Path) {
    // By the command, so that the process is no child of the agent: after execve(2) nothing would reap it.
    let result = command(data_dir, run_dir).status();
    if !result.as_ref().is_ok_and(|status| status.success()) {
        tracing::warn!(?result, "cannot tell the managers of the restart: replicas move if it is slow");
    }
}

fn command(data_dir: &Path, run_dir: &Path) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("orch").arg(COMMAND).arg(data_dir).arg(run_dir);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command
}

/// Starts the process, unless the host is in no cluster. The socket is read here, before the caller lets the next agent start.
fn detach(data_dir: &Path, run_dir: &Path) -> Result<()> {
    if Identity::at(data_dir.join("identity")).membership()?.is_some() {
        command(data_dir, run_dir).arg(socket_id(run_dir).unwrap_or_default()).spawn()?;
    }
    Ok(())
}

fn hold(data_dir: &Path, run_dir: &Path, former_socket: &OsStr) -> Result<()> {
    // The process must outlive the terminal or the ssh session that has started it.
    let _ = nix::unistd::setsid();
    let _ = nix::sys::prctl::set_name(c"orch");
    let identity = Identity::at(data_dir.join("identity"));
    let node = crate::certified_node::read(data_dir)?.context("this node has no certificate")?;
    let peers = Peers::open(node, identity)?;
    thread_priority::runtime()?.spawn(heartbeat::beat(peers, heartbeat::Sender::Restart, std::sync::Arc::new(|| None)));
    wait_for_next_agent(run_dir, former_socket, HOLD_TIME);
    Ok(())
}

/// Returns whether an agent has opened a new socket in time. That agent sends its own heartbeats by then.
fn wait_for_next_agent(run_dir: &Path, former_socket: &OsStr, limit: Duration) -> bool {
    let deadline = Instant::now() + limit;
    while Instant::now() < deadline {
        if socket_id(run_dir).is_some_and(|socket| socket != former_socket) {
            return true;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    false
}

/// Tells the sockets of two agents apart. The inode alone does not: a file system may use it again at once.
fn socket_id(run_dir: &Path) -> Option<OsString> {
    let file = run_dir.join("orch.sock").symlink_metadata().ok()?;
    Some(format!("{}-{}-{}", file.ino(), file.mtime(), file.mtime_nsec()).into())
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn only_a_new_socket_or_the_limit_ends_the_wait() {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("orch.sock");
        UnixListener::bind(&socket).unwrap();
        let former = socket_id(folder.path()).unwrap();
        let is_back = || wait_for_next_agent(folder.path(), &former, 3 * POLL_INTERVAL);
        assert!(!is_back(), "the former agent still runs, or was killed");
        std::fs::remove_file(&socket).unwrap();
        assert!(!is_back(), "the former agent has exited");
        UnixListener::bind(&socket).unwrap();
        assert!(is_back());
    }
}
