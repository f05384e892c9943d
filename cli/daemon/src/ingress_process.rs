//! `orch ingress-proxy`: the process that serves the routes. The agent starts it, and it outlives the agent.

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

/// The command word.
pub const COMMAND: &str = orch_ingress::Proxy::COMMAND;

/// Runs the process. Its argument is its folder.
pub fn main(arguments: &[OsString]) -> ExitCode {
    orch_engine::open_files::raise_limit();
    let _ = nix::sys::prctl::set_name(c"orch-ingress");
    let _ = nix::unistd::setsid();
    let folder = arguments.first().map_or(Path::new(""), Path::new);
    let Err(error) = orch_ingress::serve(|| crate::confine::confine(folder), orch_engine::memory::release_free_memory)
    else {
        return ExitCode::SUCCESS;
    };
    // Only now: no stranger can make the libraries fill the agent's log.
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(false).init();
    tracing::error!(%error, "the proxy of the ingress has failed; only an agent can start it");
    ExitCode::FAILURE
}
