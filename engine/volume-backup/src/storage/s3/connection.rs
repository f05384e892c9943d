//! Blocking requests to one S3 server, with timeouts and retries. A URL holds a signature, so no error shows one.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use reqwest::{Body, Client, Method, StatusCode, Url};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tokio::runtime::Runtime;
use tokio::time::{timeout, timeout_at};

use crate::cipher::random;
use crate::location::Timeouts;

/// With delays that double, the attempts span about 10 s: enough for a server's restart.
const MAX_ATTEMPTS: u32 = 8;
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(100);
/// During an outage, and whatever `Retry-After` asks for.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);

/// The wait for a server that has just failed a request. Releasing a lock must not double the time to the error.
const FAILED_SERVER_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a server counts as failed: about as long as one operation takes to wind down.
const FAILED_SERVER_PERIOD: Duration = Duration::from_secs(3);

/// An upload counts as alive while the connection takes such pieces. Even a slow link takes one in a second.
const UPLOAD_PIECE_BYTES: usize = 32 << 10;

/// More than any error document of S3.
const MAX_ERROR_BYTES: usize = 64 << 10;

pub(super) struct Request<'a> {
    method: Method,
    sign: &'a dyn Fn() -> Url,
    pub(super) headers: Vec<(&'static str, String)>,
    pub(super) body: Bytes,
    /// The most bytes of the answer.
    limit: usize,
}

impl<'a> Request<'a> {
    pub(super) fn new(method: Method, sign: &'a dyn Fn() -> Url, limit: usize) -> Self {
        Self { method, sign, headers: Vec::new(), body: Bytes::new(), limit }
    }
}

/// A failed attempt.
enum Failure {
    Final(io::Error),
    /// With the time of `Retry-After`, or zero.
    Transient(io::Error, Duration),
    Silent,
}

pub(super) struct Connection {
    client: Client,
    runtime: Runtime,
    timeouts: Timeouts,
    failed_at: Mutex<Option<Instant>>,
    /// A request has succeeded, so address and keys are right, and a failure is an outage.
    has_answered: AtomicBool,
    /// The region of the bucket, if a refusal has named it.
    region: Mutex<Option<String>>,
}

impl Connection {
    pub(super) fn new(endpoint: &Url, certificates: Option<&str>, timeouts: Timeouts) -> io::Result<Self> {
        let trusted: Result<Vec<_>, _> =
            CertificateDer::pem_slice_iter(certificates.unwrap_or_default().as_bytes()).collect();
        let trusted = trusted.ok().filter(|all| all.is_empty() == certificates.is_none());
        let trusted = trusted.ok_or_else(|| io::Error::other("the trusted certificates are not valid PEM"))?;
        let builder = orch_https::client_trusting(endpoint, trusted);
        // One thread moves the bytes of all connections; the callers' threads hash and encrypt.
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let client = builder.build().map_err(|error| io::Error::other(deepest(error)))?;
        let (failed_at, has_answered, region) = Default::default();
        Ok(Self { client, runtime, timeouts, failed_at, has_answered, region })
    }

    /// The region that the server has named for the bucket.
    pub(super) fn named_region(&self) -> Option<String> {
        self.region.lock().clone()
    }

    /// The body of a successful answer. All requests of a repository can be repeated.
    pub(super) fn send(&self, request: &Request<'_>) -> io::Result<Vec<u8>> {
        let failed_at = || self.failed_at.lock();
        let (began, mut attempts, mut silences) = (Instant::now(), 0, 0);
        loop {
            let has_failed = failed_at().is_some_and(|at| at.elapsed() < FAILED_SERVER_PERIOD);
            let silence =
                if has_failed { FAILED_SERVER_TIMEOUT.min(self.timeouts.silence) } else { self.timeouts.silence };
            let (error, asked) = match self.runtime.block_on(self.attempt(request, silence)) {
                Ok(answer) => {
                    self.has_answered.store(true, Ordering::Relaxed);
                    return Ok(answer);
                }
                Err(Failure::Final(error)) => return Err(error),
                Err(Failure::Transient(error, asked)) => (error, asked),
                Err(Failure::Silent) => {
                    silences += 1;
                    (io::Error::new(ErrorKind::TimedOut, "the server does not answer"), Duration::ZERO)
                }
            };
            attempts += 1;
            if has_failed {
                return Err(error);
            }
            let may_return = self.has_answered.load(Ordering::Relaxed) && began.elapsed() < self.timeouts.outage;
            if (attempts >= MAX_ATTEMPTS || silences >= 2) && !may_return {
                *failed_at() = Some(Instant::now());
                return Err(error);
            }
            // Parallel transfers that failed together must not return together.
            let share = 0.5 + f64::from(random::<1>()[0]) / 512.0;
            let delay = (FIRST_RETRY_DELAY * (1 << (attempts - 1).min(MAX_ATTEMPTS))).mul_f64(share);
            std::thread::sleep(delay.max(asked).min(MAX_RETRY_DELAY));
        }
    }

    async fn attempt(&self, request: &Request<'_>, silence: Duration) -> Result<Vec<u8>, Failure> {
        let mut builder = self.client.request(request.method.clone(), (request.sign)());
        for (name, value) in &request.headers {
            builder = builder.header(*name, value);
        }
        let has_moved = Arc::new(AtomicBool::new(false));
        if request.method == Method::PUT {
            let (body, has_moved) = (request.body.clone(), Arc::clone(&has_moved));
            let pieces = (0..body.len()).step_by(UPLOAD_PIECE_BYTES).map(move |start| {
                has_moved.store(true, Ordering::Relaxed);
                io::Result::Ok(body.slice(start..body.len().min(start + UPLOAD_PIECE_BYTES)))
            });
            builder = builder.header("content-length", request.body.len());
            builder = builder.body(Body::wrap_stream(futures_util::stream::iter(pieces)));
        }
        let mut sending = std::pin::pin!(builder.send());
        let mut alive_at = tokio::time::Instant::now();
        let mut response = loop {
            // Short steps, so that the silence is counted from about the last piece.
            let step = (tokio::time::Instant::now() + silence / 32).min(alive_at + silence);
            match timeout_at(step, &mut sending).await {
                Ok(response) => break response.map_err(broken)?,
                Err(_) if has_moved.swap(false, Ordering::Relaxed) => alive_at = tokio::time::Instant::now(),
                Err(_) if alive_at.elapsed() >= silence => return Err(Failure::Silent),
                Err(_) => {}
            }
        };
        let status = response.status();
        let limit = if status.is_success() { request.limit } else { MAX_ERROR_BYTES };
        let expected = response.content_length().and_then(|length| usize::try_from(length).ok());
        let mut body = Vec::with_capacity(expected.unwrap_or(0).min(limit));
        while let Some(piece) = timeout(silence, response.chunk()).await.or(Err(Failure::Silent))?.map_err(broken)? {
            match body.len() + piece.len() > limit {
                true if status.is_success() => return Err(Failure::Final(ErrorKind::FileTooLarge.into())),
                true => break,
                false => body.extend_from_slice(&piece),
            }
        }
        if status.is_success() {
            return Ok(body);
        }
        let header = |name| response.headers().get(name)?.to_str().ok();
        let document = str::from_utf8(&body).ok().and_then(|text| roxmltree::Document::parse(text).ok());
        let field = |name: &str| text_of(document.as_ref()?.root_element(), name);
        let is_name = |region: &&str| {
            region.len() <= 40 && region.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_.".contains(&it))
        };
        let region = header("x-amz-bucket-region").or(field("Region")).filter(is_name);
        let region = region.filter(|region| !region.is_empty() && matches!(status.as_u16(), 300..=400));
        if let Some(region) = region {
            *self.region.lock() = Some(region.to_owned());
        }
        let asked =
            header("retry-after").and_then(|seconds| seconds.parse().ok()).map_or(Duration::ZERO, Duration::from_secs);
        Err(refusal(status, (field("Code"), field("Message")), region, asked))
    }
}

/// The text of a child element.
pub(super) fn text_of<'a>(element: roxmltree::Node<'a, '_>, name: &str) -> Option<&'a str> {
    element.children().find(|child| child.has_tag_name(name))?.text()
}

fn refusal(
    status: StatusCode,
    (code, text): (Option<&str>, Option<&str>),
    region: Option<&str>,
    asked: Duration,
) -> Failure {
    let mut message = format!("the server answers {status}");
    for part in [code, text].into_iter().flatten() {
        message.push_str(": ");
        message.extend(part.chars().filter(|sign| !sign.is_control()).take(200));
    }
    if let Some(region) = region {
        message.push_str(&format!("; the bucket is in the region {region}"));
    }
    if status.is_redirection() {
        let region = region.unwrap_or("REGION");
        message.push_str(&format!(
            "; redirects are not followed. At Amazon, write s3:https://s3.{region}.amazonaws.com/BUCKET"
        ));
    }
    let error = |kind| io::Error::new(kind, message);
    match (status.as_u16(), code.unwrap_or_default()) {
        (507, _) | (_, "QuotaExceeded" | "XMinioStorageFull") => Failure::Final(error(ErrorKind::StorageFull)),
        (501, _) => Failure::Final(error(ErrorKind::Unsupported)),
        (408 | 429 | 500.., _) | (_, "RequestTimeout" | "IncompleteBody" | "ConditionalRequestConflict") => {
            Failure::Transient(error(ErrorKind::Other), asked)
        }
        (401 | 403, _) => Failure::Final(error(ErrorKind::PermissionDenied)),
        (404, _) => Failure::Final(error(ErrorKind::NotFound)),
        (412, _) => Failure::Final(error(ErrorKind::AlreadyExists)),
        (416, _) => Failure::Final(error(ErrorKind::UnexpectedEof)),
        _ => Failure::Final(error(ErrorKind::Other)),
    }
}

fn broken(error: reqwest::Error) -> Failure {
    let is_connect = error.is_connect();
    let reason = deepest(error);
    // rustls's error is boxed in several layers that hide its type.
    let hints = [
        (
            "certificate",
            "for a private CA, append its PEM text to the secret of `credentials`, or with --repo set AWS_CA_BUNDLE",
        ),
        ("corrupt message", "for a server without TLS, write s3:http://"),
    ];
    if let Some((_, hint)) = hints.into_iter().find(|(words, _)| reason.contains(words)) {
        return Failure::Final(io::Error::other(format!("TLS fails: {reason}; {hint}")));
    }
    let what = if is_connect { "no connection to the server" } else { "the connection broke" };
    Failure::Transient(io::Error::new(ErrorKind::NotConnected, format!("{what}: {reason}")), Duration::ZERO)
}

fn deepest(error: reqwest::Error) -> String {
    let error = error.without_url();
    let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |error| error.source());
    causes.last().map(ToString::to_string).unwrap_or_default()
}
