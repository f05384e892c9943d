//! The agent's connection to a proxy. All calls block, and fail when the process is gone or does not answer.
#![allow(clippy::missing_errors_doc, reason = "see the module")]

use std::collections::BTreeSet;
use std::fs::Permissions;
use std::io;
use std::net::TcpListener;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use orch_api::ingress::RequestLine;
use orch_assignment::{IngressAssignment, RouteAnswers};
use orch_spec::id::{NodeId, TaskId};
use serde::de::DeserializeOwned;

use crate::container_change::ContainerChange;
use crate::protocol::{Call, SOCKET_FILE, Statistics, program, receive, send};

/// A thread of the proxy does nothing but answer, so one that is silent for this long is stopped or broken.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// Requests come and go in batches, for which the seven free blocks that a thread keeps of each size are too few.
const ALLOCATOR: &str = "glibc.malloc.tcache_count=128";

/// A running proxy.
#[derive(Debug)]
pub struct Proxy(UnixStream);

impl Proxy {
    /// The argument with which this executable calls [`serve`](crate::serve). The folder follows it.
    pub const COMMAND: &str = "ingress-proxy";

    /// Connects to the proxy of a folder.
    pub fn connect(folder: &Path) -> io::Result<Self> {
        let stream = UnixStream::connect(folder.join(SOCKET_FILE))?;
        stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
        stream.set_write_timeout(Some(ANSWER_TIMEOUT))?;
        Ok(Self(stream))
    }

    /// Starts one in the calling thread's network namespace. The former one retires by itself a moment later.
    pub fn start(folder: &Path) -> io::Result<Self> {
        Self::dismiss(folder);
        std::fs::create_dir_all(folder)?;
        // The proxy looks at its socket when it has given up its rights.
        std::fs::set_permissions(folder, Permissions::from_mode(0o700))?;
        let socket = UnixListener::bind(folder.join(SOCKET_FILE))?;
        std::fs::set_permissions(folder.join(SOCKET_FILE), Permissions::from_mode(0o600))?;
        std::fs::set_permissions(folder, Permissions::from_mode(0o711))?;
        let proxy = Self::connect(folder)?;
        let mut command = Command::new("/proc/self/exe");
        command.arg0("orch").arg(Self::COMMAND).arg(folder).env_clear().env("GLIBC_TUNABLES", ALLOCATOR);
        let mut process = command.stdin(OwnedFd::from(socket)).stdout(Stdio::null()).spawn()?;
        std::thread::Builder::new().name("ingress-proxy".into()).spawn(move || process.wait())?;
        Ok(proxy)
    }

    /// Removes the folder, on which its proxy retires.
    pub fn dismiss(folder: &Path) {
        // There may be none.
        let _ = std::fs::remove_dir_all(folder);
    }

    fn call<T: DeserializeOwned>(&self, call: &Call, listeners: &[TcpListener]) -> io::Result<T> {
        send(&self.0, call, listeners)?;
        Ok(receive(&self.0)?.0)
    }

    /// Whether it runs the same program as the caller, and its listening sockets.
    pub fn greet(&self) -> io::Result<(bool, Vec<TcpListener>)> {
        send(&self.0, &Call::Greet, &[])?;
        let (its, listeners) = receive(&self.0)?;
        Ok((program()? == its, listeners))
    }

    /// Replaces its routes and its listening sockets. `served`: what a proxy of the same program has got last, with the same sockets.
    pub fn configure(
        &self,
        node: &NodeId,
        served: Option<&IngressAssignment>,
        routes: &Arc<IngressAssignment>,
        listeners: &[TcpListener],
    ) -> io::Result<()> {
        match served.and_then(|served| ContainerChange::between(served, routes)) {
            Some(change) => self.call(&Call::Change(node.clone(), change), &[]),
            None => self.call(&Call::Configure(node.clone(), Arc::clone(routes)), listeners),
        }
    }

    /// The tasks that get no new requests, and still have some.
    pub fn busy(&self) -> io::Result<BTreeSet<TaskId>> {
        self.call(&Call::Busy, &[])
    }

    /// The routes that have server errors, or whose release is new.
    pub fn answers(&self) -> io::Result<Vec<RouteAnswers>> {
        self.call(&Call::Answers, &[])
    }

    /// Makes it close its listening sockets, and exit with its last connection.
    pub fn retire(&self) -> io::Result<()> {
        self.call(&Call::Retire, &[])
    }

    /// Its counters.
    pub fn statistics(&self) -> io::Result<Statistics> {
        self.call(&Call::Statistics, &[])
    }

    /// The number of its last request, and those that it remembers after this one.
    pub fn requests(&self, after: u64) -> io::Result<(u64, Vec<RequestLine>)> {
        self.call(&Call::Requests(after), &[])
    }

    /// Makes it forget the requests of a stack.
    pub fn erase_requests(&self, stack: &str) -> io::Result<()> {
        self.call(&Call::EraseRequests(stack.to_owned()), &[])
    }
}

/// Between calls, it is readable only when the process has ended.
impl AsFd for Proxy {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
