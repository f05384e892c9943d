//! `orch tunnel`: WireGuard in user space. The agent starts it, and it outlives the agent.

use std::ffi::OsString;
use std::io;
use std::os::fd::AsFd;
use std::process::ExitCode;

use nix::sys::prctl;
use nix::unistd::{Gid, Uid, setgid, setgroups, setuid};
use orch_api::encryption::Implementation;
use orch_engine::privilege::Privilege;
pub use orch_netd::wireguard::process::COMMAND;
use orch_netd::wireguard::{self, process};

/// The user and group that own nothing.
const UNPRIVILEGED_ID: u32 = 65_534;

/// Runs the process. Its argument is the name of the link.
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
    // Fails for a person's terminal, before a link is created.
    listener.local_addr()?;
    let _ = prctl::set_name(c"orch-tunnel");
    let _ = nix::unistd::setsid();
    let program = process::program();
    let link = orch_engine::open_tun(name).and_then(|link| drop_privileges().map(|()| link));
    orch_tunnel::serve(listener, link, program)
}

/// The process reads packets of strangers.
fn drop_privileges() -> io::Result<()> {
    let may_lack_id = Privilege::current().is_in_user_namespace;
    let dropped = setgroups(&[])
        .and_then(|()| setgid(Gid::from_raw(UNPRIVILEGED_ID)))
        .and_then(|()| setuid(Uid::from_raw(UNPRIVILEGED_ID)));
    if !may_lack_id {
        dropped?;
    }
    // Other processes of that user must not read the key.
    prctl::set_dumpable(false)?;
    Ok(prctl::set_no_new_privs()?)
}

/// The WireGuard that this host would use, or why it has none.
pub(crate) fn implementation() -> Result<Implementation, String> {
    Ok(match wireguard::implementation()? {
        wireguard::Implementation::Kernel => Implementation::Kernel,
        wireguard::Implementation::User => Implementation::User,
    })
}
