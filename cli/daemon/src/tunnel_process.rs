//! `orch tunnel`: WireGuard in user space. The agent starts it, and it outlives the agent.

use std::ffi::OsString;
use std::io;
use std::os::fd::AsFd;
use std::process::ExitCode;

use nix::sys::prctl;
use orch_api::encryption::Implementation;
pub use orch_netd::wireguard::process::COMMAND;
use orch_netd::wireguard::{self, process};

/// The process needs no files, and this folder has none but its own.
const ROOT: &str = "/proc/self/fdinfo";

/// Runs the process. Its argument is the name of the interface.
pub fn main(arguments: &[OsString]) -> ExitCode {
    tracing_subscriber::fmt().with_max_level(tracing::Level::ERROR).with_writer(io::stderr).with_ansi(false).init();
    match serve(&arguments.first().map(|name| name.to_string_lossy()).unwrap_or_default()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!(%error, "the tunnel has failed; only an agent can start it");
            ExitCode::FAILURE
        }
    }
}

fn serve(name: &str) -> io::Result<()> {
    let listener = std::os::unix::net::UnixListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    // Fails for a person's terminal, before an interface is created.
    listener.local_addr()?;
    let _ = prctl::set_name(c"orch-tunnel");
    let _ = nix::unistd::setsid();
    let program = process::program();
    let link = orch_engine::open_tun(name).and_then(|link| crate::confine::confine(ROOT.as_ref()).map(|()| link));
    orch_tunnel::serve(listener, link, program)
}

/// The WireGuard that this host would use, or why it has none.
pub(crate) fn implementation() -> Result<Implementation, String> {
    Ok(match wireguard::implementation()? {
        wireguard::Implementation::Kernel => Implementation::Kernel,
        wireguard::Implementation::User => Implementation::User,
    })
}
