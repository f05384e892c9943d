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
    // An ordinary user's run directory is closed to all others.
    if let Some(group) =
        orch_launch::folders::orch_group().filter(|_| !socket.parent().is_some_and(crate::rootless::is_rootless))
    {
        nix::unistd::chown(socket, None, Some(group))
            .with_context(|| format!("change the group of {} to orch", socket.display()))?;
    }
    Ok(listener)
}
