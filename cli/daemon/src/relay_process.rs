//! `orch relay`: the process that connects an ordinary user's networks to the host's. The agent starts it, and it outlives the agent.
//! As `orch hold-ports` it holds the sockets of many published ports for root's agent.

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

pub use orch_netd::rootless::PORTS_COMMAND;

/// The command word.
pub const COMMAND: &str = "relay";

/// Runs the process. Its argument is the run directory.
pub fn main(arguments: &[OsString]) -> ExitCode {
    run(arguments, orch_netd::rootless::serve)
}

/// Runs the process for [`PORTS_COMMAND`].
pub fn hold_ports(arguments: &[OsString]) -> ExitCode {
    run(arguments, orch_netd::rootless::hold_ports)
}

fn run(arguments: &[OsString], serve: fn(&Path) -> std::io::Result<()>) -> ExitCode {
    orch_engine::memory::limit_arenas(1);
    orch_engine::open_files::raise_limit();
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(false).init();
    let _ = nix::sys::prctl::set_name(c"orch-relay");
    let _ = nix::unistd::setsid();
    let folder = arguments.first().map_or(Path::new(""), Path::new);
    match serve(folder) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!(%error, "the relay has failed; only an agent can start it");
            ExitCode::FAILURE
        }
    }
}
