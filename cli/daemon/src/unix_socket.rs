//! Unix sockets with the rights of orch's API: root and the group `orch`.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Context, Result};
use tokio::net::UnixListener;

/// Listens at a path with the rights of orch's own socket.
pub(crate) fn listen(socket: &Path) -> Result<UnixListener> {
    // A killed agent leaves its socket. The lock of the data directory ensures that no agent uses it.
    let _ = std::fs::remove_file(socket);
    let listener = UnixListener::bind(socket).with_context(|| format!("listen at {}", socket.display()))?;
    std::fs::set_permissions(socket, std::fs::Permissions::from_mode(0o660))?;
    if let Some(group) = group_id("orch") {
        nix::unistd::chown(socket, None, Some(group))
            .with_context(|| format!("change the group of {} to orch", socket.display()))?;
    }
    Ok(listener)
}

/// ID of a group from /etc/group: a static binary cannot use the name services of the C library.
fn group_id(name: &str) -> Option<nix::unistd::Gid> {
    let text = std::fs::read_to_string("/etc/group").ok()?;
    let line = text.lines().find(|line| line.split(':').next() == Some(name))?;
    line.split(':').nth(2)?.parse().ok().map(nix::unistd::Gid::from_raw)
}
