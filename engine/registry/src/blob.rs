//! A layer's bytes, resumed after failures of connections, tokens and mirrors.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use orch_oci::{Descriptor, Digest};
use parking_lot::Mutex;
use reqwest::header::{CONTENT_LENGTH, CONTENT_RANGE, HeaderMap, HeaderValue, RANGE};
use reqwest::{Method, Response, StatusCode};

use crate::failure::{Failure, PullError};
use crate::retry::combined;
use crate::source::Source;
use crate::transport::{Request, unreachable};
use crate::wait::Waits;

/// A connection that delivers this much resets the count of attempts. A server that always breaks off after a few bytes ends the pull.
const PROGRESS_BYTES: u64 = 64 << 10;

/// Pauses after which the user is informed.
const SILENCE_REPORT_DELAY: Duration = Duration::from_secs(3);

/// The download of a layer. Call [`BlobStream::next`] until it returns `None`.
pub struct BlobStream {
    source: Arc<Source>,
    image: String,
    digest: Digest,
    size: u64,
    /// The next byte that the caller gets.
    offset: u64,
    connection: Option<Connection>,
    servers: Vec<Server>,
    /// The server to try next.
    at: usize,
    /// Consecutive attempts without progress.
    failures: u32,
    status: BlobStatus,
}

/// The record of one server in this download.
#[derive(Default, Clone)]
struct Server {
    /// Its last failure; a final one ends its use.
    failure: Option<Failure>,
    /// It does not answer `Range` as it should.
    without_range: bool,
}

struct Connection {
    response: Response,
    /// Bytes to drop, because the server ignored `Range` and began at the start.
    skip: u64,
    came: u64,
}

/// Status of a [`BlobStream`]. Clones show the same stream, so that another task can check it while it is read.
#[derive(Clone, Debug, Default)]
pub struct BlobStatus(Arc<Mutex<Standing>>);

#[derive(Debug, Default)]
struct Standing {
    host: String,
    state: State,
    waits: Waits,
}

#[derive(Debug, Default)]
enum State {
    /// The reader does not wait for bytes.
    #[default]
    Idle,
    Waiting(Instant),
    Retrying {
        reason: String,
        at: Instant,
    },
}

impl BlobStatus {
    /// The present server, `host[:port]`.
    pub fn host(&self) -> String {
        self.0.lock().host.clone()
    }

    /// The reason of a long wait: `no data from registry.example for 12 s`.
    pub fn note(&self) -> Option<String> {
        let standing = self.0.lock();
        if let Some(note) = standing.waits.note() {
            return Some(note);
        }
        match &standing.state {
            State::Waiting(since) if since.elapsed() >= SILENCE_REPORT_DELAY => {
                Some(format!("no data from {} for {} s", standing.host, since.elapsed().as_secs()))
            }
            State::Retrying { reason, at } => {
                let seconds = at.saturating_duration_since(Instant::now()).as_secs();
                Some(format!("{reason}; next try in {seconds} s"))
            }
            _ => None,
        }
    }

    fn set(&self, state: State) {
        self.0.lock().state = state;
    }
}

impl BlobStream {
    pub(crate) fn new(source: Arc<Source>, image: String, layer: &Descriptor, offset: u64) -> Self {
        let servers = vec![Server::default(); source.endpoints.len()];
        let (digest, size) = (layer.digest, layer.size);
        let status = BlobStatus::default();
        Self { source, image, digest, size, offset, connection: None, servers, at: 0, failures: 0, status }
    }

    /// Its status; the handle stays valid while the stream is read.
    pub fn status(&self) -> BlobStatus {
        self.status.clone()
    }

    /// The next bytes; `None` at the end. An error is final: all servers and retries have failed.
    pub async fn next(&mut self) -> Result<Option<Bytes>, PullError> {
        let next = self.advance().await;
        self.status.set(State::Idle);
        next.map_err(|failure| PullError { image: self.image.clone(), failure })
    }

    async fn advance(&mut self) -> Result<Option<Bytes>, Failure> {
        while self.offset < self.size {
            let Some(connection) = &mut self.connection else {
                let waits = self.status.0.lock().waits.clone();
                match waits.record(self.connect()).await {
                    Ok(connection) => self.connection = Some(connection),
                    Err(failure) => self.recover(failure).await?,
                }
                continue;
            };
            self.status.set(State::Waiting(Instant::now()));
            let wait = self.source.shared.transport.limits.stall_timeout;
            let host = &self.source.endpoints[self.at].host;
            let failure = match tokio::time::timeout(wait, connection.response.chunk()).await {
                Ok(Ok(Some(mut piece))) => {
                    let skipped = connection.skip.min(piece.len() as u64);
                    connection.skip -= skipped;
                    connection.came += piece.len() as u64 - skipped;
                    if connection.came >= PROGRESS_BYTES {
                        self.failures = 0;
                    }
                    let piece = piece.split_off(skipped as usize);
                    if piece.is_empty() {
                        continue;
                    }
                    if self.offset + piece.len() as u64 <= self.size {
                        self.offset += piece.len() as u64;
                        return Ok(Some(piece));
                    }
                    self.wrong_length("more bytes than")
                }
                Ok(Ok(None)) => Failure::Unreachable {
                    host: host.clone(),
                    proxy: None,
                    reason: format!("it ended the layer {} after {} of {} bytes", self.digest, self.offset, self.size),
                    transient: true,
                },
                Ok(Err(error)) => unreachable(host.clone(), None, &error),
                Err(_) => Failure::Silent { host: host.clone(), proxy: None, waited: wait },
            };
            self.connection = None;
            self.recover(failure).await?;
        }
        Ok(None)
    }

    /// Requests the remaining bytes from the current server.
    async fn connect(&mut self) -> Result<Connection, Failure> {
        let host = self.source.endpoints[self.at].host.clone();
        self.status.0.lock().host.clone_from(&host);
        self.status.set(State::Waiting(Instant::now()));
        let session = self.source.session(self.at).await?;
        let mut request = Request::new(Method::GET, session.url(&format!("blobs/{}", self.digest)));
        let ranged = self.offset > 0 && !self.servers[self.at].without_range;
        if ranged {
            let range = HeaderValue::try_from(format!("bytes={}-", self.offset)).expect("digits are valid in headers");
            request.headers.insert(RANGE, range);
        }
        let response = session.send(request).await?;
        let skip = match response.status() {
            // Some caches ignore ranges and send everything.
            StatusCode::OK => match length(response.headers()) {
                Some(length) if length != self.size => return Err(self.wrong_length(&format!("{length} bytes, not"))),
                _ => self.offset,
            },
            StatusCode::PARTIAL_CONTENT if ranged && starts_at(response.headers(), self.offset, self.size) => 0,
            StatusCode::PARTIAL_CONTENT | StatusCode::RANGE_NOT_SATISFIABLE if ranged => {
                self.servers[self.at].without_range = true;
                let reason = "it does not go on in the middle of a layer as asked".to_owned();
                return Err(Failure::Unreachable { host, proxy: None, reason, transient: true });
            }
            status if status.is_success() => {
                let reason = format!("came with the unexpected status {status}");
                return Err(Failure::unusable(&host, format!("the layer {}", self.digest), reason));
            }
            _ => return Err(session.refusal(response, &format!("the layer {}", self.digest)).await),
        };
        Ok(Connection { response, skip, came: 0 })
    }

    fn wrong_length(&self, has: &str) -> Failure {
        let host = &self.source.endpoints[self.at].host;
        Failure::unusable(
            host,
            format!("the layer {}", self.digest),
            format!("has {has} the {} that its manifest says", self.size),
        )
    }

    /// Chooses the next server after a failure, and waits before trying the same servers again.
    async fn recover(&mut self, failure: Failure) -> Result<(), Failure> {
        let limits = self.source.shared.transport.limits.clone();
        tracing::debug!(layer = %self.digest, offset = self.offset, %failure, "a layer must go on elsewhere or later");
        let wait = failure.retry_after().unwrap_or_default();
        let reason = failure.to_string();
        self.failures += 1;
        self.servers[self.at].failure = Some(failure);
        let usable = |at: &usize| {
            let failure = self.servers[*at].failure.as_ref();
            !self.source.is_distrusted(*at)
                && failure.is_none_or(|failure| {
                    failure.is_transient() && failure.retry_after().is_none_or(|wait| wait <= limits.retry_after_max)
                })
        };
        let count = self.servers.len();
        let next = (1..=count).map(|step| (self.at + step) % count).find(usable);
        let Some(next) = next.filter(|_| self.failures < limits.blob_attempts) else {
            return Err(combined(self.servers.iter().filter_map(|server| server.failure.clone()).collect()));
        };
        // Another server that has not failed yet is tried at once.
        let fresh = self.servers[next].failure.is_none();
        self.at = next;
        if !fresh {
            let delay = limits.delay(self.failures).max(wait);
            self.status.set(State::Retrying { reason, at: Instant::now() + delay });
            tokio::time::sleep(delay).await;
        }
        Ok(())
    }
}

fn length(headers: &HeaderMap) -> Option<u64> {
    headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

/// Whether `Content-Range: bytes 10-99/100` starts at the offset. Simple servers may omit the end.
fn starts_at(headers: &HeaderMap, offset: u64, size: u64) -> bool {
    let Some(range) = headers.get(CONTENT_RANGE).and_then(|value| value.to_str().ok()) else { return false };
    let Some((range, total)) = range.trim().strip_prefix("bytes").unwrap_or_default().trim().split_once('/') else {
        return false;
    };
    let start = range.split('-').next().and_then(|start| start.trim().parse().ok());
    start == Some(offset) && (total == "*" || total.parse() == Ok(size))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_is_reported_after_a_moment() {
        let at = |state| {
            BlobStatus(Arc::new(Mutex::new(Standing { host: "r.test".into(), state, ..Standing::default() }))).note()
        };
        let (now, long) = (Instant::now(), Duration::from_secs(12));
        assert_eq!(at(State::Idle), None);
        assert_eq!(at(State::Waiting(now)), None);
        assert!(at(State::Waiting(now.checked_sub(long).unwrap())).unwrap().starts_with("no data from r.test for 1"));
        let note = at(State::Retrying { reason: "it is full".into(), at: now + long }).unwrap();
        assert!(note.starts_with("it is full; next try in 1"), "{note}");
    }

    #[test]
    fn only_the_wanted_range_is_taken() {
        for (value, good) in [
            ("bytes 10-99/100", true),
            ("bytes 10-99/*", true),
            ("bytes 0-99/100", false),
            ("bytes 10-98/99", false),
            ("bytes */100", false),
            ("10", false),
            ("", false),
        ] {
            let headers = HeaderMap::from_iter([(CONTENT_RANGE, HeaderValue::from_static(value))]);
            assert_eq!(starts_at(&headers, 10, 100), good, "{value}");
        }
    }
}
