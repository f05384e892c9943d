//! The HTTP client: one connection a request, over the agent's unix socket, mutual TLS, or a program such as ssh; made for short-lived
//! commands.
//!
//! Absent on purpose: a connection pool and redirects. A command makes one to three requests. They are repeated only while the agent of its
//! own host restarts.

mod answer_first;
pub mod blob;
pub mod fan_out;
mod legacy;
mod limit;
pub mod operation;
pub mod plane;
mod recovery;
pub mod request;
pub mod tls;
pub mod unenforced;
pub mod volume;
mod watchdog;

use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{Stream, StreamExt, TryStreamExt};
use http_body_util::{BodyExt, Full, StreamBody, combinators::BoxBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http1::SendRequest;
use hyper::header::{CONNECTION, CONTENT_ENCODING, CONTENT_TYPE, HOST, HeaderName, UPGRADE};
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};

use self::answer_first::AnswerFirst;
use self::limit::{Counted, Limit};
use self::recovery::{Attempts, Recovery};
pub use self::watchdog::{Frozen, Watchdog};
pub use crate::routes::route::escape;
use crate::routes::route::{self, Call, RawCall, Route, Rule};
use crate::wire::error::{ErrorBody, ErrorCode, ErrorDetail, Reason};
use crate::wire::stream::PROTOCOL;

/// Longest line of a newline-delimited stream that is accepted. A followed stack is one line, with about 1 kB for each task.
const MAX_LINE_BYTES: usize = 256 << 20;

/// Header of an answer from a state that may be outdated: the index of that state.
pub const STALE: &str = "orch-stale-index";

/// A name that the client gives its request, so that it can repeat it at any manager when it got no answer: the change is made once. It is
/// remembered for a minute, or until thousands of other requests have followed.
pub const REQUEST_HEADER: &str = "orch-request";

/// The last index that came with [`STALE`], and one more; 0 = none did. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct StaleIndex(Arc<AtomicU64>);

impl StaleIndex {
    /// The index of the state that an answer came from, if a manager marked it as possibly outdated.
    pub fn get(&self) -> Option<u64> {
        self.0.load(Ordering::Relaxed).checked_sub(1)
    }
}

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The agent cannot be reached.
    #[error("cannot reach the orch agent at {to}")]
    Connect {
        /// The socket or address.
        to: String,
        /// The connection error.
        #[source]
        source: std::io::Error,
    },
    /// The agent refused or failed.
    #[error(transparent)]
    Refused(#[from] ErrorDetail),
    /// The connection broke, or what came is no HTTP.
    #[error("the connection to the orch agent broke while {doing}")]
    Broken {
        /// The request.
        doing: String,
        /// The transport error.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The agent accepts connections, and answers nothing.
    #[error(transparent)]
    Frozen(#[from] Frozen),
    /// The answer cannot be decoded by this version.
    #[error("cannot parse the agent's answer to {doing}; check that agent and command have the same version")]
    Answer {
        /// The request.
        doing: String,
        /// The decoding error.
        #[source]
        source: serde_json::Error,
    },
}

impl ClientError {
    /// Whether the agent is unavailable, as during its restart: the same request may succeed later.
    pub fn is_unavailable(&self) -> bool {
        matches!(self, Self::Connect { .. } | Self::Broken { .. })
    }
}

/// The body of a request.
pub type Body = BoxBody<Bytes, std::io::Error>;

/// An upgraded connection, framed by [`crate::wire::stream`].
pub type Upgraded = TokioIo<hyper::upgrade::Upgraded>;

/// Where an agent is, and how it is reached.
#[derive(Debug, Clone)]
pub enum Endpoint {
    /// A unix socket of this host.
    Unix(PathBuf),
    /// Another host, by mutual TLS.
    Tls {
        /// `address:port`.
        address: String,
        /// The name that its certificate must have.
        name: String,
        /// Own certificate, and the trusted CA.
        config: Arc<rustls::ClientConfig>,
    },
    /// Any other way, such as ssh, or the first of several managers that answers.
    Other(Arc<dyn Connector>),
}

/// Makes the connections of an [`Endpoint::Other`], and names it in errors.
pub trait Connector: std::fmt::Debug + std::fmt::Display + Send + Sync {
    /// Connects.
    fn connect(&self) -> BoxFuture<'_, std::io::Result<Box<dyn Connection>>>;
}

impl std::fmt::Display for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Unix(path) => write!(f, "{}", path.display()),
            Self::Tls { address, .. } => f.write_str(address),
            Self::Other(connector) => write!(f, "{connector}"),
        }
    }
}

/// How long connecting to another host, with all of TLS, may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Delay before a parallel connection attempt: longer than the round trip of most networks.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// Parallel connection attempts.
const MAX_ATTEMPTS: usize = 20;

/// Both directions of a connection.
pub trait Connection: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Connection for T {}

impl Endpoint {
    /// Connects.
    ///
    /// # Errors
    /// The system's, or what TLS has against it.
    pub async fn connect(&self) -> std::io::Result<Box<dyn Connection>> {
        match self {
            Self::Unix(path) => Ok(Box::new(UnixStream::connect(path).await?)),
            Self::Tls { address, name, config } => {
                let connecting = connect_tls(address, name, config.clone());
                let elapsed = |_| std::io::Error::new(std::io::ErrorKind::TimedOut, "it does not answer");
                Ok(Box::new(tokio::time::timeout(CONNECT_TIMEOUT, connecting).await.map_err(elapsed)??))
            }
            Self::Other(connector) => connector.connect().await,
        }
    }
}

/// Connects by TLS; the server must have a certificate of this name.
///
/// # Errors
/// The system's, or what TLS has against it.
pub async fn connect_tls(
    address: &str,
    name: &str,
    config: Arc<rustls::ClientConfig>,
) -> std::io::Result<tokio_rustls::client::TlsStream<TcpStream>> {
    let stream = connect_tcp(address).await?;
    stream.set_nodelay(true)?;
    let name = rustls::pki_types::ServerName::try_from(name.to_owned()).map_err(std::io::Error::other)?;
    tokio_rustls::TlsConnector::from(config).connect(name, stream).await
}

/// Connects with parallel attempts: the kernel repeats a lost first packet only after one, two and four seconds, so a single attempt
/// would notice late that a link is back.
async fn connect_tcp(address: &str) -> std::io::Result<TcpStream> {
    let mut tries = FuturesUnordered::new();
    loop {
        tries.push(TcpStream::connect(address));
        tokio::select! {
            Some(result) = tries.next() => return result,
            () = tokio::time::sleep(ATTEMPT_DELAY), if tries.len() < MAX_ATTEMPTS => {}
        }
    }
}

/// Starts HTTP/1 on a connection, for callers that build their own requests. Each further type of stream or body would copy hyper's code.
pub fn handshake(stream: Box<dyn Connection>) -> BoxFuture<'static, hyper::Result<SendRequest<axum::body::Body>>> {
    Box::pin(async {
        let (sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection.with_upgrades());
        Ok(sender)
    })
}

/// A client of one agent.
#[derive(Debug, Clone)]
pub struct Client {
    endpoint: Endpoint,
    recovery: Option<Recovery>,
    limit: Option<Limit>,
    stale_index: Option<StaleIndex>,
    watchdog: Option<Watchdog>,
}

impl Client {
    /// A client of the agent that listens at this unix socket.
    pub fn unix(socket: impl Into<PathBuf>) -> Self {
        Self::new(Endpoint::Unix(socket.into()))
    }

    /// A client of the agent there.
    pub fn new(endpoint: Endpoint) -> Self {
        Self { endpoint, recovery: None, limit: None, stale_index: None, watchdog: None }
    }

    /// Repeats requests while the agent restarts. `reconnect` starts one if none returns, and blocks until it answers.
    #[must_use]
    pub fn recovering(self, reconnect: impl Fn() + Send + Sync + 'static) -> Self {
        Self { recovery: Some(Recovery(Arc::new(reconnect))), ..self }
    }

    /// Has at most so many connections at once. Further requests wait, and fail if none ends soon.
    #[must_use]
    pub fn limited_to(self, connections: usize) -> Self {
        Self { limit: Some(Limit::new(connections)), ..self }
    }

    /// Notes answers that may be outdated.
    #[must_use]
    pub fn noting(self, stale_index: &StaleIndex) -> Self {
        Self { stale_index: Some(stale_index.clone()), ..self }
    }

    /// Lets requests fail when the agent is frozen.
    #[must_use]
    pub fn watched_by(self, watchdog: &Watchdog) -> Self {
        Self { watchdog: Some(watchdog.clone()), ..self }
    }

    /// Where the agent is.
    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Calls a route, with the parameters of its path.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub fn call<'a, In: route::Request, Out: Answer, const N: usize>(
        &'a self,
        route: &Route<In, Out, N>,
        parameters: [&str; N],
        request: &In::Value,
    ) -> Reply<'a, Out::Value> {
        const { assert!(!In::TAKES_BYTES, "this route needs `upload`") };
        self.send(route.with(parameters, request))
    }

    /// Sends a prepared call.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub fn send<Out: Answer>(&self, call: Call<Out>) -> Reply<'_, Out::Value> {
        Out::receive(self, call.into_raw())
    }

    /// Sends a call whose body is a stream of bytes, such as a tar.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn upload<Out, S>(&self, call: Call<Out>, content: S) -> Result<Out, ClientError>
    where
        Out: DeserializeOwned,
        S: Stream<Item = std::io::Result<Bytes>> + Send + Sync + 'static,
    {
        self.upload_encoded(call, None, content).await
    }

    /// The same for encoded bytes.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn upload_encoded<Out, S>(
        &self,
        call: Call<Out>,
        encoding: Option<&'static str>,
        content: S,
    ) -> Result<Out, ClientError>
    where
        Out: DeserializeOwned,
        S: Stream<Item = std::io::Result<Bytes>> + Send + Sync + 'static,
    {
        self.send_stream(call.into_raw(), encoding, Box::pin(content)).await?.decode()
    }

    // The following functions box their futures, so that their code is generated once, in this crate.

    fn send_stream(&self, call: RawCall, encoding: Option<&'static str>, content: Content) -> Reply<'_, Received> {
        Box::pin(async move {
            let (rule, path, _) = parts(call)?;
            let body = BodyExt::boxed(StreamBody::new(content.map_ok(Frame::data)));
            let header = encoding.map(|encoding| (CONTENT_ENCODING, encoding.to_owned()));
            Received::read(self.request(rule, &path, body, header.into_iter().collect()).await?, &path).await
        })
    }

    fn download(&self, call: RawCall) -> Reply<'_, ByteStream> {
        Box::pin(async move {
            let (rule, path, body) = parts(call)?;
            Ok(ByteStream::new(self.request(rule, &path, whole(body), Vec::new()).await?, &path))
        })
    }

    fn upgrade(&self, call: RawCall) -> Reply<'_, Upgraded> {
        Box::pin(async move {
            let (rule, path, body) = parts(call)?;
            let headers = vec![(CONNECTION, "Upgrade".to_owned()), (UPGRADE, PROTOCOL.to_owned())];
            let response = self.request(rule, &path, whole(body), headers).await?;
            if response.status() != StatusCode::SWITCHING_PROTOCOLS {
                let detail =
                    ErrorDetail::new(ErrorCode::Failed, format!("the agent did not upgrade the connection for {path}"));
                return Err(ClientError::Refused(detail));
            }
            let upgraded = hyper::upgrade::on(response).await.map_err(|e| broken(&path, e))?;
            Ok(TokioIo::new(upgraded))
        })
    }

    fn exchange(&self, call: RawCall) -> Reply<'_, Received> {
        Box::pin(async move {
            let (rule, path, body) = parts(call)?;
            let Some(recovery) = &self.recovery else {
                return Received::read(self.request(rule, &path, whole(body), Vec::new()).await?, &path).await;
            };
            let mut attempts = Attempts::new();
            loop {
                let name = (HeaderName::from_static(REQUEST_HEADER), attempts.name.clone());
                let answer = match self.request(rule, &path, whole(body.clone()), vec![name]).await {
                    Ok(response) => Received::read(response, &path).await,
                    Err(error) => Err(error),
                };
                match answer {
                    Err(error) if error.is_unavailable() || agent_exits(&error) => {
                        let was_sent = !matches!(error, ClientError::Connect { .. });
                        if was_sent && !rule.may_be_sent_twice() || !attempts.repeat(recovery).await {
                            return Err(error);
                        }
                    }
                    answer => return answer,
                }
            }
        })
    }

    async fn request(
        &self,
        rule: &Rule,
        path: &str,
        body: Body,
        headers: Vec<(HeaderName, String)>,
    ) -> Result<Response<Incoming>, ClientError> {
        let connect = |source| ClientError::Connect { to: self.endpoint.to_string(), source };
        let turn = match &self.limit {
            Some(limit) => Some(limit.turn().await.map_err(connect)?),
            None => None,
        };
        let mut stream = self.endpoint.connect().await.map_err(connect)?;
        if let Some(watchdog) = &self.watchdog {
            watchdog.check(&self.endpoint)?;
            stream = watchdog.watch(stream, &self.endpoint);
        }
        let stream = Counted { stream, _turn: turn };
        // After an upgrade, a failed write is news.
        let is_upgrade = headers.iter().any(|(name, _)| name == UPGRADE);
        let stream: Box<dyn Connection> =
            if is_upgrade { Box::new(stream) } else { Box::new(AnswerFirst::new(stream)) };
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(|e| broken(path, e))?;
        tokio::spawn(connection.with_upgrades());
        let mut request = Request::builder()
            .method(&rule.method)
            .uri(path)
            .header(HOST, "orch")
            .header(CONTENT_TYPE, "application/json");
        for (name, value) in headers {
            request = request.header(name, value);
        }
        let request = request.body(body).map_err(|e| broken(path, e))?;
        let response = sender.send_request(request).await.map_err(|e| broken(path, e))?;
        let stale = response.headers().get(STALE).and_then(|index| index.to_str().ok()?.parse::<u64>().ok());
        if let (Some(index), Some(StaleIndex(noted))) = (stale, &self.stale_index) {
            noted.store(index.saturating_add(1), Ordering::Relaxed);
        }
        let status = response.status();
        if status.is_success() || status == StatusCode::SWITCHING_PROTOCOLS {
            return Ok(response);
        }
        let bytes = response.into_body().collect().await.map_err(|e| broken(path, e))?.to_bytes();
        let detail = serde_json::from_slice::<ErrorBody>(&bytes).map(|b| b.error).unwrap_or_else(|_| {
            let text = String::from_utf8_lossy(&bytes);
            ErrorDetail::new(ErrorCode::Failed, format!("{path}: {status} {}", text.trim()))
                .with_reason((status == StatusCode::NOT_FOUND).then_some(Reason::UnknownRoute))
        });
        Err(ClientError::Refused(legacy::with_reason(detail)))
    }
}

/// The answer to a request that is under way.
pub type Reply<'a, T> = Pin<Box<dyn Future<Output = Result<T, ClientError>> + Send + 'a>>;

type Content = Pin<Box<dyn Stream<Item = std::io::Result<Bytes>> + Send + Sync>>;

/// The shape of an answer.
pub trait Answer {
    /// The value that the caller gets.
    type Value;

    /// Sends the request, and reads the answer as far as this shape needs.
    fn receive(client: &Client, call: RawCall) -> Reply<'_, Self::Value>;
}

impl<T: DeserializeOwned> Answer for T {
    type Value = T;

    fn receive(client: &Client, call: RawCall) -> Reply<'_, T> {
        let exchange = client.exchange(call);
        Box::pin(async move { exchange.await?.decode() })
    }
}

impl<T: DeserializeOwned> Answer for route::Lines<T> {
    type Value = Lines<T>;

    fn receive(client: &Client, call: RawCall) -> Reply<'_, Lines<T>> {
        let download = client.download(call);
        Box::pin(async move { Ok(Lines::new(download.await?)) })
    }
}

impl Answer for route::Tar {
    type Value = ByteStream;

    fn receive(client: &Client, call: RawCall) -> Reply<'_, ByteStream> {
        client.download(call)
    }
}

impl Answer for route::Blob {
    type Value = ByteStream;

    fn receive(client: &Client, call: RawCall) -> Reply<'_, ByteStream> {
        client.download(call)
    }
}

impl Answer for route::Frames {
    type Value = Upgraded;

    fn receive(client: &Client, call: RawCall) -> Reply<'_, Upgraded> {
        client.upgrade(call)
    }
}

/// A whole answer that is not decoded yet.
struct Received {
    bytes: Bytes,
    doing: String,
}

impl Received {
    async fn read(response: Response<Incoming>, path: &str) -> Result<Self, ClientError> {
        let bytes = response.into_body().collect().await.map_err(|e| broken(path, e))?.to_bytes();
        Ok(Self { bytes, doing: path.to_owned() })
    }

    fn decode<T: DeserializeOwned>(self) -> Result<T, ClientError> {
        // An empty answer stands for "done": `()` and `Option` decode from null.
        let text: &[u8] = if self.bytes.is_empty() { b"null" } else { &self.bytes };
        serde_json::from_slice(text).map_err(|source| ClientError::Answer { doing: self.doing, source })
    }
}

fn parts(call: RawCall) -> Result<(&'static Rule, String, Bytes), ClientError> {
    match call.body {
        Ok(body) => Ok((call.rule, call.uri, body)),
        Err(source) => Err(ClientError::Answer { doing: call.uri, source }),
    }
}

/// Decodes `%XX`.
pub fn unescape(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned()
}

fn whole(body: Bytes) -> Body {
    Full::new(body).map_err(|never| match never {}).boxed()
}

pub(crate) fn broken(path: &str, source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> ClientError {
    let source = source.into();
    match Frozen::cause_of(&*source) {
        Some(frozen) => frozen.into(),
        None => ClientError::Broken { doing: path.to_owned(), source },
    }
}

/// A streamed answer.
#[derive(Debug)]
pub struct ByteStream {
    body: Incoming,
    doing: String,
    encoding: Option<String>,
}

impl ByteStream {
    fn new(response: Response<Incoming>, path: &str) -> Self {
        let encoding = response.headers().get(CONTENT_ENCODING).and_then(|value| value.to_str().ok());
        let encoding = encoding.map(str::to_owned);
        Self { body: response.into_body(), doing: path.to_owned(), encoding }
    }

    /// The encoding of the bytes, if any.
    pub fn encoding(&self) -> Option<&str> {
        self.encoding.as_deref()
    }

    /// The next bytes; `None` at the end.
    ///
    /// # Errors
    /// When the connection breaks before the end.
    pub async fn next(&mut self) -> Result<Option<Bytes>, ClientError> {
        loop {
            match self.body.frame().await {
                None => return Ok(None),
                Some(Ok(frame)) => {
                    if let Ok(data) = frame.into_data() {
                        return Ok(Some(data));
                    }
                }
                Some(Err(e)) => return Err(broken(&self.doing, e)),
            }
        }
    }
}

/// Newline-delimited JSON as it comes.
#[derive(Debug)]
pub struct Lines<T> {
    bytes: ByteStream,
    buffer: BytesMut,
    ended: bool,
    item: std::marker::PhantomData<fn() -> T>,
}

impl<T: DeserializeOwned> Lines<T> {
    fn new(bytes: ByteStream) -> Self {
        Self { bytes, buffer: BytesMut::new(), ended: false, item: std::marker::PhantomData }
    }

    /// The next object; `None` at the end.
    ///
    /// # Errors
    /// When the connection breaks, a line is no `T`, or a line is longer than 256 MiB.
    pub async fn next(&mut self) -> Result<Option<T>, ClientError> {
        let mut searched = 0;
        loop {
            if let Some(at) = self.buffer[searched..].iter().position(|b| *b == b'\n') {
                let line = self.buffer.split_to(searched + at + 1);
                searched = 0;
                if line.iter().all(u8::is_ascii_whitespace) {
                    continue;
                }
                return self.decode(&line).map(Some);
            }
            searched = self.buffer.len();
            if self.ended || searched > MAX_LINE_BYTES {
                let rest = std::mem::take(&mut self.buffer);
                return if rest.is_empty() { Ok(None) } else { self.decode(&rest).map(Some) };
            }
            match self.bytes.next().await? {
                Some(bytes) => self.buffer.extend_from_slice(&bytes),
                None => self.ended = true,
            }
        }
    }

    /// Whether a further object has begun to arrive.
    pub fn has_next(&self) -> bool {
        !self.buffer.trim_ascii_start().is_empty()
    }

    fn decode(&self, line: &[u8]) -> Result<T, ClientError> {
        serde_json::from_slice(line).map_err(|source| ClientError::Answer { doing: self.bytes.doing.clone(), source })
    }
}

fn agent_exits(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused(detail) if detail.reason == Some(Reason::AgentExits))
}
