//! The life of the process: it gives up its rights, answers agents, and retires.

use std::io;
use std::net::TcpListener;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::resource::{Resource, getrlimit};
use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::listener;
use crate::protocol::{Call, SOCKET_FILE, program, receive, send};
use crate::server::Server;
use crate::workers::Workers;

/// The host's memory for each connection that is allowed. One that fills all buffers takes about a quarter of it.
const MEMORY_PER_CONNECTION: u64 = 512 << 10;
/// Its own, that of a request, and an unused one to a container.
const DESCRIPTORS_PER_CONNECTION: u64 = 3;
const MAX_CONNECTIONS: u64 = 65_536;
/// The memory of so many connections is not worth returning.
const FEW_CONNECTIONS: usize = 16;
/// The resolution of the limits of clients.
const SWEEP_INTERVAL: Duration = Duration::from_millis(250);
/// How long a retired proxy waits for its last connection.
const RETIREMENT_LIMIT: Duration = Duration::from_secs(3600);

struct Process {
    server: &'static Server,
    program: (u64, u64),
    /// The listening sockets, and the tasks that accept on copies of them.
    listening: Mutex<(Vec<TcpListener>, JoinSet<()>)>,
}

/// Runs the proxy until it has retired. Standard input is the socket that listens in its folder.
/// `confine` enters that folder and gives up all rights, before there is a second thread.
/// `release_memory` returns free memory to the kernel, when many connections have ended.
///
/// # Errors
/// When it cannot give up its rights.
pub fn serve(confine: impl FnOnce() -> io::Result<()>, release_memory: fn()) -> io::Result<()> {
    let agents = UnixListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let by_memory = nix::sys::sysinfo::sysinfo()?.ram_total() / MEMORY_PER_CONNECTION;
    let limit = by_memory.min(getrlimit(Resource::RLIMIT_NOFILE)?.0 / DESCRIPTORS_PER_CONNECTION).min(MAX_CONNECTIONS);
    let program = program()?;
    confine()?;
    // It lives as long as the process, and a reference costs a request no shared counter.
    let server = &*Box::leak(Box::new(Server::new(limit as usize, Workers::start(threads)?)));
    let process = Arc::new(Process { server, program, listening: Mutex::default() });
    let inode = || Path::new(SOCKET_FILE).metadata().map(|file| file.ino()).ok();
    let (own, answering) = (inode(), Arc::clone(&process));
    std::thread::Builder::new().spawn(move || {
        for agent in agents.incoming().flatten() {
            let process = Arc::clone(&answering);
            // Without a thread, the agent sees the connection end.
            let _ = std::thread::Builder::new().spawn(move || while process.answer(&agent).is_ok() {});
        }
    })?;
    let (mut retired, mut peak) = (Duration::ZERO, 0);
    while retired.is_zero() || retired < RETIREMENT_LIMIT && server.clients.count() > 0 {
        std::thread::sleep(SWEEP_INTERVAL);
        server.sweep();
        // It halves in about three seconds, by which the unused connections to containers have ended, too.
        let connections = server.clients.count();
        if peak > 2 * connections + FEW_CONNECTIONS {
            release_memory();
        }
        peak = connections.max(peak * 15 / 16);
        if server.clients.is_retired() || own.is_none() || inode() != own {
            process.retire();
            retired += SWEEP_INTERVAL;
        }
    }
    Ok(())
}

impl Process {
    fn answer(&self, agent: &UnixStream) -> io::Result<()> {
        let (call, listeners) = receive(agent)?;
        match call {
            Call::Greet => return send(agent, &self.program, &self.listening.lock().0),
            Call::Busy => return send(agent, &self.server.backends.busy(), &[]),
            Call::Statistics => return send(agent, &self.server.statistics(), &[]),
            Call::Requests(after) => return send(agent, &self.server.history.after(after), &[]),
            Call::Answers => return send(agent, &self.server.answers(), &[]),
            Call::EraseRequests(stack) => self.server.history.erase(&stack),
            Call::Retire => self.retire(),
            Call::Change(node, change) => self.server.change(&node, &change),
            Call::Configure(node, routes) => {
                self.server.configure(&node, &routes);
                self.listen(listeners, routes.https_port)?;
            }
        }
        send(agent, &(), &[])
    }

    /// Replaces the listening sockets. Connections that wait in one that stays are not lost.
    fn listen(&self, mut listeners: Vec<TcpListener>, https_port: u16) -> io::Result<()> {
        let mut listening = self.listening.lock();
        listeners.retain(|_| !self.server.clients.is_retired());
        let runtime = self.server.workers.next();
        runtime.block_on(listening.1.shutdown());
        let _inside = runtime.enter();
        for socket in &listeners {
            let is_tls = socket.local_addr()?.port() == https_port;
            listening.1.spawn(listener::accept(self.server, listener::prepare(socket)?, is_tls));
        }
        listening.0 = listeners;
        Ok(())
    }

    fn retire(&self) {
        self.server.clients.retire();
        self.listen(Vec::new(), 0).expect("only a socket can fail");
    }
}
