//! The instance name: distinguishes the network interfaces, nftables tables and cgroups of several agents on one kernel.
//!
//! Every data directory has its own instance, stored in `<data>/instance`. Directories without that file but with a node ID belong to the
//! default instance, whose name is empty.

use std::io::ErrorKind;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::sys::socket::sockopt::PeerCredentials;
use nix::sys::socket::{UnixCredentials, getsockopt};
use orch_api::tls::digest;
use orch_launch::DEFAULT_DATA_DIR;

pub(super) const INSTANCE_FILE: &str = "instance";
/// Time for a killed agent to release its instance.
const INSTANCE_RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// The given name, else that of the data directory.
pub(super) fn name(data_dir: &Path, given: &str) -> Result<String> {
    let path = data_dir.join(INSTANCE_FILE);
    if !given.is_empty() {
        return Ok(given.to_owned());
    }
    match std::fs::read_to_string(&path) {
        Ok(name) => return Ok(name.trim().to_owned()),
        Err(e) if e.kind() == ErrorKind::NotFound => {}
        Err(e) => return Err(e).with_context(|| format!("read {}", path.display())),
    }
    if data_dir == Path::new(DEFAULT_DATA_DIR) || data_dir.join("node-id").exists() {
        return Ok(String::new());
    }
    let whole = data_dir.canonicalize().with_context(|| format!("find {}", data_dir.display()))?;
    let name = hex::encode(&digest(whole.as_os_str().as_encoded_bytes())[..4]);
    std::fs::write(&path, &name).with_context(|| format!("write {}", path.display()))?;
    Ok(name)
}

/// Reserves an instance while the result exists. The kernel releases it when the process exits. Network namespaces have separate names, as
/// they have separate interfaces and tables.
pub(super) fn reserve(name: &str) -> Result<Option<UnixListener>> {
    let shown = if name.is_empty() { "orch" } else { name };
    let address =
        SocketAddr::from_abstract_name(format!("orch-instance/{shown}")).context("create the instance name")?;
    let deadline = Instant::now() + INSTANCE_RELEASE_TIMEOUT;
    loop {
        match UnixListener::bind_addr(&address) {
            Ok(listener) => return Ok(Some(listener)),
            Err(e) if e.kind() == ErrorKind::AddrInUse => {}
            Err(e) => return Err(e).context("reserve the instance"),
        }
        let holder = UnixStream::connect_addr(&address).ok();
        let holder = holder.and_then(|socket| getsockopt(&socket, PeerCredentials).ok());
        if holder.is_some_and(|holder| !may_be_agent(&holder)) {
            tracing::warn!(
                instance = shown,
                "another program holds the name of this instance; a second agent would not be detected"
            );
            return Ok(None);
        }
        if Instant::now() > deadline {
            let pid = holder.map_or(0, |holder| holder.pid());
            anyhow::bail!(
                "another agent (pid {pid}) uses instance {shown} on this host: set another name with --instance or ORCH_INSTANCE"
            );
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Whether a process can be an agent: it runs as root outside of containers. Any process can take the name.
fn may_be_agent(holder: &UnixCredentials) -> bool {
    let namespace = |process: &str| std::fs::read_link(format!("/proc/{process}/ns/pid")).ok();
    // The agent of an ordinary user cannot read the namespace of that user's other agent.
    holder.uid() == 0 && namespace(&holder.pid().to_string()).is_none_or(|other| Some(other) == namespace("self"))
}
