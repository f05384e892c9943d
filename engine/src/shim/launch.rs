//! The shim's interface to the runtime: turns a compiled plan into a process with its streams, and removes its cgroup.

use std::io;
use std::os::fd::OwnedFd;

use crate::cgroup::Cgroup;
use crate::chain;
use crate::runtime::{ExecPlan, LaunchError, LaunchPlan, LaunchTimes, Launched, Launcher, Launching, PipeEnds, Stdio};

/// A fatal error of the shim.
#[derive(Debug, thiserror::Error)]
#[error("{doing}")]
pub struct ShimError {
    pub doing: &'static str,
    #[source]
    pub source: io::Error,
}

/// The standard streams of a new process.
#[derive(Debug, Clone, Copy)]
pub(super) enum Streams {
    /// A terminal of this many lines and columns.
    Terminal(u16, u16),
    /// Pipes; without `stdin` it reads /dev/null.
    Pipes { stdin: bool },
    /// /dev/null.
    Null,
}

/// A process that has not executed yet, and our ends of its pipes.
#[derive(Debug)]
pub(super) struct Launch {
    pub(super) launching: Launching,
    ends: Option<PipeEnds>,
}

/// A process whose execve has succeeded.
#[derive(Debug)]
pub(super) struct Process {
    pub(super) pid: i32,
    pub(super) start_time: u64,
    pub(super) pidfd: OwnedFd,
    pub(super) group: Cgroup,
    pub(super) times: LaunchTimes,
    /// Our ends.
    pub(super) stdin: Option<OwnedFd>,
    pub(super) stdout: Option<OwnedFd>,
    pub(super) stderr: Option<OwnedFd>,
    pub(super) terminal: Option<OwnedFd>,
}

/// A process that did not start.
#[derive(Debug)]
pub(super) struct NotStarted {
    /// 125, 126 or 127.
    pub(super) code: i32,
    pub(super) message: String,
}

impl NotStarted {
    pub(super) fn new(doing: &str, e: &dyn std::error::Error) -> Self {
        Self { code: 125, message: format!("{doing}: {}", chain(e)) }
    }
}

impl From<LaunchError> for NotStarted {
    fn from(e: LaunchError) -> Self {
        Self { code: e.exit_code(), message: chain(&e) }
    }
}

/// Reads the start plan of a container.
pub(super) fn read_plan(plan: &[u8]) -> Result<LaunchPlan, NotStarted> {
    postcard::from_bytes(plan).map_err(|e| NotStarted::new("read the start plan", &e))
}

/// Starts the first process of a container.
pub(super) fn container(
    launcher: &mut Launcher,
    plan: &LaunchPlan,
    streams: Streams,
    network_ready: Option<OwnedFd>,
) -> Result<Launch, NotStarted> {
    with_streams(streams, |stdio| launcher.begin(plan, stdio, network_ready))
}

/// Starts an exec.
pub(super) fn exec(launcher: &mut Launcher, plan: &[u8], streams: Streams) -> Result<Launch, NotStarted> {
    let plan: ExecPlan = postcard::from_bytes(plan).map_err(|e| NotStarted::new("read the plan", &e))?;
    with_streams(streams, |stdio| launcher.begin_exec(&plan, stdio))
}

fn with_streams(
    streams: Streams,
    launch: impl FnOnce(Stdio) -> Result<Launching, LaunchError>,
) -> Result<Launch, NotStarted> {
    let (stdio, ends) = match streams {
        Streams::Null => (Stdio::null(), None),
        Streams::Terminal(rows, columns) => (Stdio::terminal(rows, columns), None),
        Streams::Pipes { stdin } => {
            let (stdio, ends) = Stdio::pipes(stdin).map_err(|e| NotStarted::new("create its pipes", &e))?;
            (stdio, Some(ends))
        }
    };
    let launching = launch(stdio)?;
    Ok(Launch { launching, ends })
}

impl Launch {
    /// The process, once its launch has succeeded.
    pub(super) fn executing(self) -> Process {
        let Launched { pid, pidfd, start_time, terminal, cgroup, times } = self.launching.executing();
        let (stdin, stdout, stderr) =
            self.ends.map_or((None, None, None), |ends| (ends.stdin, Some(ends.stdout), Some(ends.stderr)));
        Process { pid, start_time, pidfd, group: cgroup, times, stdin, stdout, stderr, terminal }
    }
}

/// Removes a container's group if it is empty; never blocks. The parents stay until the shim exits.
pub(super) fn remove_if_empty(group: &Cgroup) -> bool {
    // The common case: the group is empty already.
    if group.remove_at_once() {
        return true;
    }
    match group.procs() {
        Ok(processes) if !processes.is_empty() => false,
        // Unreadable: the group is gone already, which the removal confirms.
        _ => group.remove_itself().is_ok(),
    }
}
