//! `orch hold-dns PID RUN_DIR`: keeps the DNS sockets of an agent open until its successor takes them; see [`handover`].
//!
//! Its standard output ends when the agent may exit.

use std::ffi::OsString;
use std::io::Read;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};

use orch_netd::dns::handover;

/// Its first argument.
pub const COMMAND: &str = "hold-dns";

/// Runs the process.
pub fn main(arguments: &[OsString]) -> ExitCode {
    let [pid, run_dir] = arguments else { return ExitCode::FAILURE };
    let Some(pid) = pid.to_str().and_then(|pid| pid.parse().ok()) else { return ExitCode::FAILURE };
    orch_engine::open_files::raise_limit();
    // It must outlive the terminal or the ssh session that has started it.
    let _ = nix::unistd::setsid();
    let ready = || drop(std::fs::File::options().write(true).open("/dev/null").map(nix::unistd::dup2_stdout));
    if handover::hold(pid, Path::new(run_dir), ready).is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Starts the process for this agent, and waits until it has the sockets.
pub(crate) fn start(run_dir: &Path) -> std::io::Result<()> {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("orch").arg(COMMAND).arg(std::process::id().to_string()).arg(run_dir);
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    child.stdout.take().map_or(Ok(0), |mut output| output.read_to_end(&mut Vec::new())).map(drop)
}
