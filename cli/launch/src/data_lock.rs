//! The lock of the data directory: only one agent uses it.
//!
//! An agent that a command has started is replaced by the service, and by the next command after an upgrade of the executable: it is asked to
//! exit, and its successor waits for that. Containers keep running. Two services refuse each other, because ending the other one would only
//! make its supervisor start it again.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Time for the previous agent to exit after it was killed.
const OLD_AGENT_EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for an agent to exit after SIGTERM: it answers its clients and hands its leadership over, which takes a few seconds. Killing it
/// stops no container.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Another agent keeps the data directory.
#[derive(Debug, thiserror::Error)]
#[error("another agent (pid {pid}) has the data directory {}", data_dir.display())]
pub struct Held {
    pid: String,
    data_dir: PathBuf,
}

/// Locks the data directory. `is_service`: the agent was not started by a command.
///
/// # Errors
/// [`Held`], or when the lock file cannot be used.
pub fn acquire(data_dir: &Path, is_service: bool) -> Result<Flock<File>> {
    let path = data_dir.join("agent.lock");
    let file = std::fs::OpenOptions::new().create(true).truncate(false).read(true).write(true).open(&path);
    let mut file = file.with_context(|| format!("open {}", path.display()))?;
    let mut deadline = Instant::now() + OLD_AGENT_EXIT_TIMEOUT;
    loop {
        match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(mut lock) => {
                let former = std::fs::read_to_string(&path).unwrap_or_default();
                lock.set_len(0)?;
                lock.write_all(std::process::id().to_string().as_bytes())?;
                wait_for_exit(data_dir, former.trim());
                return Ok(lock);
            }
            Err((back, Errno::EWOULDBLOCK)) => file = back,
            Err((_, e)) => return Err(anyhow::Error::new(e).context(format!("lock {}", path.display()))),
        }
        let text = std::fs::read_to_string(&path).unwrap_or_default();
        let holder = text.trim();
        if (is_service || runs_replaced_program(holder)) && was_started_by_command(holder) && has_open(holder, &file) {
            replace(holder)?;
            deadline = Instant::now() + OLD_AGENT_EXIT_TIMEOUT;
        } else if is_running(holder) || Instant::now() > deadline {
            return Err(Held { pid: holder.to_owned(), data_dir: data_dir.to_owned() }.into());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Waits for the former holder of the lock. An exiting agent releases it first, and its engine, ports and sockets only with its last thread.
fn wait_for_exit(data_dir: &Path, former: &str) {
    let engine_lock = data_dir.join("engine/lock");
    let Ok(file) = File::open(&engine_lock) else { return };
    // After a restart by execve(2) the former holder is this process.
    let is_exiting = former != std::process::id().to_string() && has_open(former, &file);
    let is_free =
        || File::open(&engine_lock).is_ok_and(|file| Flock::lock(file, FlockArg::LockExclusiveNonblock).is_ok());
    let deadline = Instant::now() + OLD_AGENT_EXIT_TIMEOUT;
    while ((is_exiting && is_running(former)) || !is_free()) && Instant::now() < deadline {
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Whether an agent has locked the data directory.
pub fn is_held(data_dir: &Path) -> bool {
    File::open(data_dir.join("agent.lock")).is_ok_and(|file| file.try_lock_shared().is_err())
}

/// Whether a command has started the running agent, and the executable has been upgraded since.
pub fn is_outdated(data_dir: &Path) -> bool {
    let text = std::fs::read_to_string(data_dir.join("agent.lock")).unwrap_or_default();
    let holder = text.trim();
    runs_replaced_program(holder) && was_started_by_command(holder)
}

/// Whether the executable of a process was removed or replaced, as proc(5) shows it. Only root can see that.
pub fn runs_replaced_program(pid: &str) -> bool {
    let program = std::fs::read_link(format!("/proc/{pid}/exe"));
    program.is_ok_and(|program| program.as_os_str().as_encoded_bytes().ends_with(b" (deleted)"))
}

/// Ends an agent, and returns when its process has exited: until then it may hold ports and sockets.
fn replace(pid: &str) -> Result<()> {
    let process = Pid::from_raw(pid.parse().context("read the PID of the agent that holds the data directory")?);
    tracing::info!(pid, "replacing the agent that a command has started");
    // An error means that it has exited.
    let _ = kill(process, Signal::SIGTERM);
    let deadline = Instant::now() + TAKEOVER_TIMEOUT;
    while is_running(pid) {
        if Instant::now() > deadline {
            tracing::warn!(pid, "the agent does not exit, killing it");
            let _ = kill(process, Signal::SIGKILL);
            return Ok(());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Whether a process has this file open. The PID in the lock file may be outdated, or belong to another PID namespace.
fn has_open(pid: &str, file: &File) -> bool {
    let identity = |metadata: std::fs::Metadata| (metadata.dev(), metadata.ino());
    let Ok(ours) = file.metadata().map(identity) else { return false };
    let Ok(descriptors) = std::fs::read_dir(format!("/proc/{pid}/fd")) else { return false };
    descriptors.flatten().any(|entry| std::fs::metadata(entry.path()).map(identity).is_ok_and(|theirs| theirs == ours))
}

/// Whether an agent exits when idle, as only those do that commands start.
fn was_started_by_command(pid: &str) -> bool {
    let arguments = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    exits_when_idle(&arguments)
}

/// Reads the command line of an agent, as in proc(5): each argument ends with a zero byte.
fn exits_when_idle(arguments: &[u8]) -> bool {
    let mut arguments = arguments.split(|byte| *byte == 0);
    let value = loop {
        match arguments.next() {
            None => return false,
            Some(b"--idle-exit") => break arguments.next(),
            Some(argument) => {
                if let Some(value) = argument.strip_prefix(b"--idle-exit=") {
                    break Some(value);
                }
            }
        }
    };
    value.is_some_and(|value| value != b"0")
}

/// Whether a process is running. A killed process holds its locks until its last thread has exited.
fn is_running(pid: &str) -> bool {
    let Ok(stat) = std::fs::read_to_string(format!("/proc/{pid}/stat")) else { return false };
    // proc(5): the state follows the name, which may contain any character and ends at the last parenthesis.
    let state = stat.rsplit_once(") ").and_then(|(_, rest)| rest.chars().next());
    !matches!(state, None | Some('Z' | 'X'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_agents_with_an_idle_time_were_started_by_a_command() {
        assert!(exits_when_idle(b"orch\0agent\0--idle-exit\x0060\0--data-dir\0/var/lib/orch\0"));
        assert!(exits_when_idle(b"orch\0agent\0--idle-exit=60\0"));
        assert!(!exits_when_idle(b"orch\0agent\0"));
        assert!(!exits_when_idle(b"/usr/bin/orch\0agent\0--idle-exit\x000\0"));
        assert!(!exits_when_idle(b""));
    }
}
