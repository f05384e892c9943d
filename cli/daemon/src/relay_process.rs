//! `orch relay`: the process that connects an ordinary user's networks to the host's. The agent starts it, and it outlives the agent.

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

/// The command word.
pub const COMMAND: &str = "relay";

/// Runs the process. Its argument is the run directory.
pub fn main(arguments: &[OsString]) -> ExitCode {
    orch_engine::memory::limit_arenas(1);
    orch_engine::open_files::raise_limit();
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(false).init();
    let _ = nix::sys::prctl::set_name(c"orch-relay");
    let _ = nix::unistd::setsid();
    let folder = arguments.first().map_or(Path::new(""), Path::new);
    match orch_netd::rootless::serve(folder) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!(%error, "the relay has failed; only an agent can start it");
            ExitCode::FAILURE
        }
    }
}
