//! The containers that get requests: their open requests, and the unused connections to them.

mod stream;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsFd;
use std::pin::pin;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use nix::sys::socket::{setsockopt, sockopt};
use orch_assignment::RouteBackend;
use orch_spec::id::{NodeId, TaskId};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::mpsc;

use self::stream::{ReadFirst, TLS};
use crate::body::Upload;
use crate::interim::{Interims, MAX_INTERIM_ANSWERS};
use crate::limits::{BUFFER_BYTES, MAX_FIELDS};
use crate::sticky;
use crate::workers::{self, MAX_THREADS};

/// After this the next container is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Java's first handshake takes seconds.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a container has for its `100 Continue`. Many servers send none, and curl waits as long.
const CONTINUE_TIMEOUT: Duration = Duration::from_secs(1);
/// A sleeping container has a minute to listen.
const WAKE_TIMEOUT: Duration = Duration::from_secs(62);
/// gunicorn closes an unused connection after 2 s. A request that is sent at that moment fails.
const REUSE_LIMIT: Duration = Duration::from_secs(1);
/// How long other containers are preferred after a failure: until the control plane has noticed a lost node.
const FAILURE_MEMORY: Duration = Duration::from_secs(3);
/// Between probes of a silent connection, seconds. Three lost ones end it.
const KEEPALIVE_SECONDS: u32 = 15;

/// Sets the options of all of the proxy's TCP sockets.
pub(crate) fn tune(socket: &impl AsFd) -> nix::Result<()> {
    setsockopt(socket, sockopt::TcpNoDelay, &true)?;
    setsockopt(socket, sockopt::TcpKeepIdle, &KEEPALIVE_SECONDS)?;
    setsockopt(socket, sockopt::TcpKeepInterval, &KEEPALIVE_SECONDS)?;
    setsockopt(socket, sockopt::TcpKeepCount, &3)?;
    setsockopt(socket, sockopt::KeepAlive, &true)
}

/// A connection. Also with HTTP/2 it has one request at a time, so no client's stream delays another's.
#[derive(Debug)]
enum Sender {
    Http1(Http1),
    Http2(http2::SendRequest<Upload>),
}

type InterimHead = Box<Response<()>>;

#[derive(Debug)]
struct Http1 {
    requests: http1::SendRequest<Upload>,
    /// hyper reports interim answers in the connection's task.
    interims: (mpsc::Sender<InterimHead>, mpsc::Receiver<InterimHead>),
}

type Answer = Result<Response<Incoming>, TrySendError<Request<Upload>>>;

impl Sender {
    fn is_ready(&self) -> bool {
        match self {
            Self::Http1(sender) => sender.requests.is_ready(),
            Self::Http2(sender) => sender.is_ready(),
        }
    }
}

impl Http1 {
    async fn open(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) -> io::Result<Self> {
        let mut http = http1::Builder::new();
        http.max_buf_size(BUFFER_BYTES).max_headers(MAX_FIELDS).preserve_header_case(true).title_case_headers(true);
        let (requests, connection) =
            http.handshake(TokioIo::new(ReadFirst::new(stream))).await.map_err(io::Error::other)?;
        tokio::spawn(connection.with_upgrades());
        Ok(Self { requests, interims: mpsc::channel(MAX_INTERIM_ANSWERS) })
    }

    #[expect(clippy::result_large_err, reason = "hyper gives the request back in its error")]
    async fn send(&mut self, mut request: Box<Request<Upload>>, interims: &mut Interims<'_>) -> Answer {
        let (sender, heads) = (self.interims.0.clone(), &mut self.interims.1);
        hyper::ext::on_informational(&mut request, move |answer| {
            let mut head = Box::new(Response::new(()));
            (*head.status_mut(), *head.headers_mut()) = (answer.status(), answer.headers().clone());
            // Surplus ones are dropped.
            let _ = sender.try_send(head);
        });
        let mut answer = pin!(self.requests.try_send_request(*request));
        let mut deadline = interims.is_holding().then(|| Box::pin(tokio::time::sleep(CONTINUE_TIMEOUT)));
        loop {
            tokio::select! {
                biased;
                Some(head) = heads.recv() => interims.relay(*head),
                answer = &mut answer => return answer,
                Some(()) = async { deadline.as_mut()?.await; Some(()) }, if interims.is_holding() => interims.ask_for_body(),
            }
        }
    }
}

#[derive(Debug)]
pub(crate) struct Backend {
    pub(crate) assigned: RouteBackend,
    pub(crate) name: Arc<str>,
    /// Its value in the cookie of `sticky`.
    pub(crate) mark: u64,
    pub(crate) is_remote: bool,
    is_listed: AtomicBool,
    requests: AtomicUsize,
    failed_at: Mutex<Option<Instant>>,
    /// That failure was one to connect.
    is_unreachable: AtomicBool,
    /// Of each thread; the latest last.
    unused: [Mutex<Vec<(Instant, Sender)>>; MAX_THREADS],
    is_queued: AtomicBool,
    queue: SweepQueue,
}

/// The containers that may have unused connections or a failure. In a large cluster, most have neither.
type SweepQueue = Arc<Mutex<Vec<Weak<Backend>>>>;

/// All containers that get requests or have some.
#[derive(Default)]
pub(crate) struct Backends(Mutex<KnownBackends>);

#[derive(Default)]
struct KnownBackends {
    /// Each with the number of pools that have it.
    listed: BTreeMap<RouteBackend, (usize, Arc<Backend>)>,
    /// They get no new requests.
    leaving: BTreeMap<RouteBackend, Arc<Backend>>,
    queue: SweepQueue,
}

impl Backends {
    /// Lists a container for one more pool.
    pub(crate) fn list(&self, assigned: &RouteBackend, own: &NodeId) -> Arc<Backend> {
        let KnownBackends { listed, leaving, queue } = &mut *self.0.lock();
        let unlisted =
            || (0, leaving.remove(assigned).unwrap_or_else(|| Arc::new(Backend::new(assigned, own, queue.clone()))));
        let (pools, backend) = listed.entry(assigned.clone()).or_insert_with(unlisted);
        *pools += 1;
        backend.is_listed.store(true, SeqCst);
        Arc::clone(backend)
    }

    /// The reverse. After its last pool, the container gets no request.
    pub(crate) fn unlist(&self, assigned: &RouteBackend) {
        let KnownBackends { listed, leaving, .. } = &mut *self.0.lock();
        if let Some((pools @ 2.., _)) = listed.get_mut(assigned) {
            *pools -= 1;
        } else if let Some((assigned, (_, backend))) = listed.remove_entry(assigned) {
            backend.is_listed.store(false, SeqCst);
            leaving.insert(assigned, backend);
        }
    }

    /// The tasks that get no new requests, and still have some.
    pub(crate) fn busy(&self) -> BTreeSet<TaskId> {
        let mut known = self.0.lock();
        known.sweep_leaving();
        known.leaving.keys().map(|it| it.task.clone()).collect()
    }

    pub(crate) fn sweep(&self) {
        let mut known = self.0.lock();
        let queued = std::mem::take(&mut *known.queue.lock());
        for backend in queued.iter().filter_map(Weak::upgrade) {
            backend.is_queued.store(false, SeqCst);
            backend.sweep();
        }
        known.sweep_leaving();
    }
}

impl KnownBackends {
    fn sweep_leaving(&mut self) {
        self.leaving.values().for_each(|backend| backend.sweep());
        self.leaving.retain(|_, backend| backend.requests.load(SeqCst) > 0);
    }
}

impl Backend {
    fn new(assigned: &RouteBackend, own: &NodeId, queue: SweepQueue) -> Self {
        Self {
            assigned: assigned.clone(),
            name: assigned.container.as_str().into(),
            mark: sticky::mark(&assigned.task.to_string()),
            is_remote: assigned.node != *own,
            is_unreachable: AtomicBool::default(),
            is_listed: AtomicBool::default(),
            requests: AtomicUsize::default(),
            failed_at: Mutex::default(),
            unused: Default::default(),
            is_queued: AtomicBool::default(),
            queue,
        }
    }

    /// Ends unused connections, and forgets an old failure.
    fn sweep(self: &Arc<Self>) {
        let is_listed = self.is_listed.load(SeqCst);
        for unused in &self.unused {
            unused.lock().retain(|(since, _)| is_listed && since.elapsed() < REUSE_LIMIT);
        }
        if self.failed_at.lock().take_if(|at| at.elapsed() > FAILURE_MEMORY).is_some() {
            self.is_unreachable.store(false, SeqCst);
        }
        let has_failed = self.failed_at.lock().is_some();
        if has_failed || self.unused.iter().any(|unused| !unused.lock().is_empty()) {
            self.queue_sweep();
        }
    }

    fn queue_sweep(self: &Arc<Self>) {
        if !self.is_queued.swap(true, SeqCst) {
            self.queue.lock().push(Arc::downgrade(self));
        }
    }

    /// The least is chosen: no recent failure, the fewest open requests, this node. Sessions outlast their requests, so they take turns.
    pub(crate) fn rank(&self, is_for_session: bool) -> impl Ord + use<> {
        (*self.failed_at.lock(), (!is_for_session).then(|| (self.requests.load(SeqCst), self.is_remote)))
    }

    pub(crate) fn note_failure(self: &Arc<Self>) {
        *self.failed_at.lock() = Some(Instant::now());
        self.queue_sweep();
        self.unused.iter().for_each(|unused| unused.lock().clear());
    }

    pub(crate) fn note_unreachable(self: &Arc<Self>) {
        self.note_failure();
        self.is_unreachable.store(true, SeqCst);
    }

    pub(crate) fn is_unreachable(&self) -> bool {
        self.is_unreachable.load(SeqCst)
    }

    /// Counts a request; `None` if the container has just been removed.
    pub(crate) fn claim(self: &Arc<Self>) -> Option<Claim> {
        // In this order, either the request sees the removal or `busy` sees the request.
        self.requests.fetch_add(1, SeqCst);
        // Its drop takes the request back.
        let claim = Claim { backend: Arc::clone(self), sender: None };
        if self.is_listed.load(SeqCst) { Some(claim) } else { None }
    }

    fn keep(self: &Arc<Self>, sender: Sender) {
        if self.is_listed.load(SeqCst) && self.assigned.h2c == matches!(sender, Sender::Http2(_)) {
            self.unused[workers::index()].lock().push((Instant::now(), sender));
            self.queue_sweep();
        }
    }

    /// The error of a container that speaks no TLS has the kind `InvalidData`.
    async fn connect(&self, needs_http1: bool) -> io::Result<Sender> {
        let RouteBackend { mut address, sleeps, is_on_host, h2c, https, .. } = self.assigned;
        // Servers behind a proxy often listen only there.
        if is_on_host && !self.is_remote {
            address = SocketAddr::new(Ipv4Addr::LOCALHOST.into(), address.port());
        }
        let stream =
            tokio::time::timeout(if sleeps { WAKE_TIMEOUT } else { CONNECT_TIMEOUT }, TcpStream::connect(address))
                .await??;
        tune(&stream)?;
        if https {
            let stream = tokio::time::timeout(HANDSHAKE_TIMEOUT, TLS.connect(address.ip().into(), stream)).await??;
            return Http1::open(stream).await.map(Sender::Http1);
        }
        if !h2c || needs_http1 {
            return Http1::open(stream).await.map(Sender::Http1);
        }
        let mut http = http2::Builder::new(TokioExecutor::new());
        http.initial_stream_window_size(2 * BUFFER_BYTES as u32).max_send_buf_size(BUFFER_BYTES);
        let (sender, connection) = http.handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        tokio::spawn(connection);
        Ok(Sender::Http2(sender))
    }
}

/// An open request of a container.
pub(crate) struct Claim {
    pub(crate) backend: Arc<Backend>,
    sender: Option<Sender>,
}

impl Claim {
    /// Takes an unused connection, if there is one.
    pub(crate) fn reuse(&mut self, needs_http1: bool) -> bool {
        if needs_http1 && self.backend.assigned.h2c {
            return false;
        }
        let mut unused = self.backend.unused[workers::index()].lock();
        let found =
            std::iter::from_fn(|| unused.pop()).find(|(since, it)| it.is_ready() && since.elapsed() < REUSE_LIMIT);
        self.sender = found.map(|(_, sender)| sender);
        self.sender.is_some()
    }

    pub(crate) async fn connect(&mut self, needs_http1: bool) -> io::Result<()> {
        self.sender = Some(self.backend.connect(needs_http1).await?);
        Ok(())
    }

    #[expect(clippy::result_large_err, reason = "hyper gives the request back in its error")]
    pub(crate) async fn send(&mut self, request: Box<Request<Upload>>, interims: &mut Interims<'_>) -> Answer {
        // A connection is used again only after an answer.
        let mut sender = self.sender.take().expect("a request is sent after `reuse` or `connect`");
        let response = match &mut sender {
            Sender::Http1(sender) => sender.send(request, interims).await?,
            Sender::Http2(sender) => {
                interims.ask_for_body();
                sender.try_send_request(*request).await?
            }
        };
        self.sender = Some(sender);
        Ok(response)
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.backend.requests.fetch_sub(1, SeqCst);
        match self.sender.take() {
            Some(sender) if sender.is_ready() => self.backend.keep(sender),
            // Its task may not have seen the end of the answer yet.
            Some(Sender::Http1(mut sender)) if !sender.requests.is_closed() => {
                let backend = Arc::clone(&self.backend);
                tokio::spawn(
                    async move { sender.requests.ready().await.map(|()| backend.keep(Sender::Http1(sender))) },
                );
            }
            _ => {}
        }
    }
}
