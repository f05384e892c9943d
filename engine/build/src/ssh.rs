//! Passes an SSH agent's socket to a command: connections are made with the rights of the user who asked for the build.

use std::fs::Permissions as Bits;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use orch_dockerfile::plan::Permissions;
use orch_engine::rights::Rights;

/// A socket that leads to an agent until this is dropped.
pub(crate) struct AgentSocket {
    path: PathBuf,
    is_closed: Arc<AtomicBool>,
}

impl AgentSocket {
    pub(crate) fn open(path: &Path, agent: &str, rights: &Rights, permissions: Permissions) -> io::Result<Self> {
        // A wrong path is reported before the command runs.
        connect(agent, rights).map_err(|error| {
            io::Error::new(error.kind(), format!("cannot connect to the SSH agent {agent}: {error}"))
        })?;
        let listener = UnixListener::bind(path)?;
        std::fs::set_permissions(path, Bits::from_mode(permissions.mode))?;
        let ids = orch_engine::privilege::Privilege::current();
        std::os::unix::fs::chown(path, Some(ids.owner(permissions.uid)), Some(ids.owner(permissions.gid)))?;
        let is_closed = Arc::new(AtomicBool::new(false));
        let (agent, rights, closed) = (agent.to_owned(), rights.clone(), Arc::clone(&is_closed));
        std::thread::Builder::new().name("ssh-agent".into()).spawn(move || {
            for client in listener.incoming() {
                if closed.load(Ordering::Relaxed) {
                    return;
                }
                let Ok(client) = client else { continue };
                match connect(&agent, &rights) {
                    Ok(server) => pass(client, server),
                    Err(error) => tracing::warn!(agent, %error, "cannot connect to an SSH agent"),
                }
            }
        })?;
        Ok(Self { path: path.to_owned(), is_closed })
    }
}

fn connect(agent: &str, rights: &Rights) -> io::Result<UnixStream> {
    let _rights = rights.assume()?;
    UnixStream::connect(agent)
}

/// Copies both directions until one side closes.
fn pass(client: UnixStream, server: UnixStream) {
    for (from, to) in [(client.try_clone(), server.try_clone()), (Ok(server), Ok(client))] {
        let (Ok(mut from), Ok(mut to)) = (from, to) else { return };
        std::thread::spawn(move || {
            // Either side may close at any time.
            let _ = io::copy(&mut from, &mut to);
            let _ = to.shutdown(std::net::Shutdown::Both);
        });
    }
}

impl Drop for AgentSocket {
    fn drop(&mut self) {
        self.is_closed.store(true, Ordering::Relaxed);
        // Wakes the thread.
        let _ = UnixStream::connect(&self.path);
    }
}
