//! The API socket in the run directory. It is recreated if it is removed, as cleaners of `/run` and `/tmp` sometimes do.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use axum::Router;
use tokio::net::UnixListener;

use super::clients::{Activity, CLIENT_LIMITS, accept};
use crate::unix_socket::listen;

/// Until the socket is recreated, commands cannot connect.
const SOCKET_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Serves clients at a socket, and recreates it when it is removed.
pub(super) async fn serve(path: &Path, mut listener: UnixListener, router: &Router, activity: &Arc<Activity>) {
    loop {
        tokio::select! {
            () = accept(&listener, router, activity, CLIENT_LIMITS) => return,
            () = removed(path) => tracing::warn!(socket = %path.display(), "the API socket was removed, recreating it"),
        }
        listener = loop {
            match recreate(path) {
                Ok(listener) => break listener,
                Err(error) => tracing::warn!(error = format!("{error:#}"), "cannot recreate the API socket"),
            }
            tokio::time::sleep(SOCKET_CHECK_INTERVAL).await;
        };
    }
}

/// Waits until a socket is removed or replaced.
async fn removed(path: &Path) {
    let inode = || std::fs::symlink_metadata(path).map(|file| file.ino()).ok();
    let ours = inode();
    while ours.is_some() && inode() == ours {
        tokio::time::sleep(SOCKET_CHECK_INTERVAL).await;
    }
}

fn recreate(path: &Path) -> Result<UnixListener> {
    if let Some(folder) = path.parent() {
        std::fs::create_dir_all(folder).with_context(|| format!("create {}", folder.display()))?;
    }
    listen(path)
}
