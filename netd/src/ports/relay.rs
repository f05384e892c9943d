//! A relay in user space, for traffic that the kernel cannot redirect: to `[::1]`, which it never routes off the loopback interface, and from
//! `localhost` to a sandbox that has only the other IP family. It serves on the sockets that reserve the ports.
//!
//! One thread serves all ports; it starts with the first one. Relayed connections lose the client's address, unlike those that the kernel
//! forwards. The relay process of an ordinary user serves all ports this way, and its [`Dialer`] keeps the address.

mod datagram;
mod dialer;
mod flows;
mod splice;

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::runtime::{Builder, Handle};
use tokio::sync::Semaphore;
use tokio::task::{AbortHandle, JoinSet};

pub(crate) use datagram::receive;
pub(crate) use dialer::{Dialer, plain, transparent_socket};
pub(crate) use flows::{Flow, Flows};
pub(crate) use splice::join;

use crate::kernel::namespace::Namespace;
use crate::kernel::port::HeldSocket;

/// Concurrent connections for one listener; further ones wait in its backlog. Each takes two descriptors, of the half
/// million that systemd allows.
const MAX_RELAYED_CONNECTIONS: usize = 16_384;
/// Timeout for connections to a sandbox, which is on this machine.
const SANDBOX_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Where the relay serves all clients, it has accepted them before the server can refuse. For this long after a port is published, it
/// waits for the server instead of resetting clients that would have retried a refusal.
const SERVER_START_TIME: Duration = Duration::from_secs(5);
/// Pause after a failed accept (no descriptors left), which would fail again at once.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// The longest wait until a listener is closed; it takes microseconds unless the machine hangs.
const LISTENER_CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The relay of one host.
#[derive(Debug)]
pub(crate) struct Relay {
    host: Arc<Namespace>,
    dialer: Dialer,
    runtime: Mutex<Option<Running>>,
}

#[derive(Debug)]
struct Running {
    handle: Handle,
    /// Dropping it stops the thread.
    _stop: tokio::sync::oneshot::Sender<()>,
}

/// A port that is served. Dropping it closes the port before it returns.
#[derive(Debug)]
pub(crate) struct Served {
    task: AbortHandle,
    closed: mpsc::Receiver<()>,
}

impl Served {
    /// Starts closing without waiting, so that many ports can be closed at once.
    pub(crate) fn stop(&self) {
        self.task.abort();
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        self.task.abort();
        // The task drops the sender after its sockets.
        let _ = self.closed.recv_timeout(LISTENER_CLOSE_TIMEOUT);
    }
}

impl Relay {
    pub(crate) fn new(host: Arc<Namespace>, dialer: Dialer) -> Relay {
        Relay { host, dialer, runtime: Mutex::new(None) }
    }

    /// Serves a socket: connections and datagrams go to `target`, an address of a sandbox.
    pub(crate) fn serve(&self, held: HeldSocket, target: SocketAddr) -> io::Result<Served> {
        let handle = self.handle()?;
        let _inside = handle.enter();
        let (alive, closed) = mpsc::channel();
        let task = match held {
            HeldSocket::Tcp(listener) => {
                let listener = TcpListener::from_std(listener)?;
                handle.spawn(serve_stream(listener, target, self.dialer.clone(), alive)).abort_handle()
            }
            HeldSocket::Udp(socket) => {
                let socket = UdpSocket::from_std(socket)?;
                handle.spawn(serve_datagrams(socket, target, self.dialer.clone(), alive)).abort_handle()
            }
            HeldSocket::Idle(_) => return Err(io::ErrorKind::InvalidInput.into()),
        };
        Ok(Served { task, closed })
    }

    /// The runtime of its thread.
    pub(crate) fn handle(&self) -> io::Result<Handle> {
        let mut runtime = self.runtime.lock();
        if let Some(running) = &*runtime {
            return Ok(running.handle.clone());
        }
        let new = Builder::new_current_thread().enable_io().enable_time().build()?;
        let handle = new.handle().clone();
        let (stop, stopped) = tokio::sync::oneshot::channel();
        let host = Arc::clone(&self.host);
        std::thread::Builder::new().name("netd-relay".into()).spawn(move || {
            // Its connections to sandboxes must start in the host's namespace.
            if let Err(error) = host.enter() {
                tracing::error!(%error, "failed to enter the host's network namespace: published ports are not relayed");
                return;
            }
            let _ = new.block_on(stopped);
        })?;
        *runtime = Some(Running { handle: handle.clone(), _stop: stop });
        Ok(handle)
    }
}

/// Dropping `alive` signals that the port is closed. It is declared before everything that holds a socket, so that it is dropped last.
async fn serve_stream(listener: TcpListener, target: SocketAddr, dialer: Dialer, alive: mpsc::Sender<()>) {
    let _alive = alive;
    let retry_until =
        Instant::now() + if matches!(dialer, Dialer::Direct) { Duration::ZERO } else { SERVER_START_TIME };
    let bound = listener.local_addr().ok();
    accept_all(listener, |client| {
        let is_refused = is_for_a_copy(bound, client.local_addr().ok().map(|asked| asked.ip()));
        let dialer = dialer.clone();
        async move {
            if is_refused {
                let _ = client.set_zero_linger();
            } else {
                relay_stream(client, target, dialer, retry_until).await;
            }
        }
    })
    .await;
}

/// Whether a socket on all addresses has received what was meant for a copy of a stack that does not run.
fn is_for_a_copy(bound: Option<SocketAddr>, asked: Option<std::net::IpAddr>) -> bool {
    bound.is_some_and(|bound| bound.ip().is_unspecified()) && asked.is_some_and(crate::kernel::port::is_copy_address)
}

/// Runs `serve` for each connection, a limited number at once.
pub(crate) async fn accept_all<F: Future<Output = ()> + Send + 'static>(
    listener: TcpListener,
    serve: impl Fn(TcpStream) -> F,
) {
    let room = Arc::new(Semaphore::new(MAX_RELAYED_CONNECTIONS));
    // Dropping it ends all connections.
    let mut connections = JoinSet::new();
    loop {
        let permit = Arc::clone(&room).acquire_owned().await;
        let client = match listener.accept().await {
            Ok((client, _)) => client,
            Err(error) => {
                tracing::warn!(%error, "failed to accept a connection to relay");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        while connections.try_join_next().is_some() {}
        let serving = serve(client);
        connections.spawn(async move {
            let _permit = permit;
            serving.await;
        });
    }
}

async fn relay_stream(client: TcpStream, target: SocketAddr, dialer: Dialer, retry_until: Instant) {
    let source = client.peer_addr().ok().map(|client| SocketAddr::new(client.ip(), 0));
    let server = loop {
        match tokio::time::timeout(SANDBOX_CONNECT_TIMEOUT, dialer.stream(source, target)).await {
            Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused && Instant::now() < retry_until => {
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
            server => break server.unwrap_or_else(|elapsed| Err(elapsed.into())),
        }
    };
    join(client, server).await;
}

async fn serve_datagrams(socket: UdpSocket, target: SocketAddr, dialer: Dialer, alive: mpsc::Sender<()>) {
    let _alive = alive;
    datagram::serve(socket, target, dialer).await;
}
