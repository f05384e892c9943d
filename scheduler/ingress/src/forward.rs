//! Brings a request to a container: chooses one, waits for one, and tries another where that is safe.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use hyper::body::{Body, Incoming};
use hyper::header::{CONTENT_LENGTH, HOST, HeaderValue, TRANSFER_ENCODING};
use hyper::{Request, Response, StatusCode, Uri, Version};
use tokio::time::{Instant, timeout_at};

use crate::backend::{Backend, Claim};
use crate::body::Upload;
use crate::server::Server;
use crate::table::{Entry, Table};

/// How long a request waits for a container.
const WAIT_LIMIT: Duration = Duration::from_secs(30);
/// Between two rounds of connecting to containers that count as ready and refuse.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Unused connections that turn out to be closed before a byte of the request is sent.
const MAX_UNSENT_ATTEMPTS: usize = 8;

/// A status of the proxy's own, with its reason.
pub(crate) type Refusal = (StatusCode, &'static str);

const UNAVAILABLE: Refusal = (StatusCode::SERVICE_UNAVAILABLE, "the service has no container that is ready");
const BROKEN: Refusal = (StatusCode::BAD_GATEWAY, "the container has sent no valid answer");

/// Returns the head of the answer. `container` gets the name of the last one that was asked.
pub(crate) async fn send(
    server: &Server,
    entry: &Entry,
    host: &HeaderValue,
    mut request: Box<Request<Upload>>,
    container: &mut Option<Arc<str>>,
) -> Result<(Response<Incoming>, Claim), Refusal> {
    let is_repeatable = request.body().is_end_stream() && request.method().is_idempotent();
    let mut spare = is_repeatable.then(|| (request.method().clone(), request.uri().clone(), request.headers().clone()));
    for _ in 0..MAX_UNSENT_ATTEMPTS {
        let mut chosen = choose(entry);
        let mut claim = match chosen.take_if(Claim::reuse) {
            Some(claim) => claim,
            // Boxed, so that the usual request does not carry its state.
            None => Box::pin(connect(server, entry, chosen)).await?,
        };
        let backend = Arc::clone(&claim.backend);
        *container = Some(Arc::clone(&backend.name));
        address(&mut request, host, backend.assigned.h2c).ok_or((StatusCode::BAD_REQUEST, "the host is not valid"))?;
        let outcome = tokio::select! {
            biased;
            outcome = claim.send(request) => outcome.map_err(Some),
            () = lost(server, entry, &backend, spare.is_some()), if backend.is_remote => Err(None),
        };
        let unsent = match outcome {
            Ok(response) => return Ok((response, claim)),
            Err(Some(error)) if error.error().is_user() => {
                return Err((StatusCode::BAD_REQUEST, "the body is incomplete or malformed"));
            }
            Err(error) => error.and_then(|mut error| error.take_message()),
        };
        backend.note_failure();
        request = Box::new(match unsent {
            Some(request) => request,
            None => {
                let mut again = Request::default();
                (*again.method_mut(), *again.uri_mut(), *again.headers_mut()) = spare.take().ok_or(BROKEN)?;
                again
            }
        });
    }
    Err(BROKEN)
}

fn choose(entry: &Entry) -> Option<Claim> {
    let all = &entry.backends;
    if let [only] = &all[..] {
        return only.claim();
    }
    let (before, after) = all.split_at(entry.turn.fetch_add(1, Relaxed).checked_rem(all.len())?);
    after.iter().chain(before).min_by_key(|backend| backend.rank())?.claim()
}

/// Connects to the chosen container, or to any that the route has or gets in time.
async fn connect(server: &Server, entry: &Entry, mut chosen: Option<Claim>) -> Result<Claim, Refusal> {
    let (deadline, mut tables, mut failures) = (Instant::now() + WAIT_LIMIT, server.table.subscribe(), 0);
    let waiting = Arc::clone(&entry.counter.waiting);
    while Instant::now() < deadline && Arc::strong_count(&waiting) <= server.clients.max_waiting() {
        if let Some(mut claim) = chosen.take() {
            let backend = Arc::clone(&claim.backend);
            tokio::select! {
                result = claim.connect() => if result.is_ok() { return Ok(claim) },
                () = lost(server, entry, &backend, true) => {}
            }
            backend.note_failure();
            failures += 1;
        }
        let table = Arc::clone(&tables.borrow_and_update());
        let now =
            table.successor(&entry.route).filter(|now| now.waits || !now.backends.is_empty()).ok_or(UNAVAILABLE)?;
        if failures < now.backends.len() {
            chosen = choose(now);
        } else {
            let until = if now.backends.is_empty() { deadline } else { Instant::now() + RETRY_DELAY };
            let _ = timeout_at(until, tables.changed()).await;
            failures = 0;
        }
    }
    Err(UNAVAILABLE)
}

/// Returns when the node of a container is down. A request that `may_move` also leaves a suspect one, if the route has a better one.
async fn lost(server: &Server, entry: &Entry, backend: &Backend, may_move: bool) {
    let is_lost = |table: &Arc<Table>| {
        let Some(now) = table.successor(&entry.route) else { return false };
        let is_replaced =
            || !now.backends.is_empty() && now.backends.iter().all(|other| other.assigned != backend.assigned);
        table.containers.get(&backend.assigned.address.ip()).is_none_or(|answers| !answers && may_move && is_replaced())
    };
    // The sender lives as long as the process.
    let _ = server.table.subscribe().wait_for(is_lost).await;
}

/// Writes host and framing as the container's version of HTTP has them.
fn address(request: &mut Request<Upload>, host: &HeaderValue, is_http2: bool) -> Option<()> {
    let target = request.uri().path_and_query()?.clone();
    if is_http2 {
        *request.uri_mut() =
            Uri::builder().scheme("http").authority(host.as_bytes()).path_and_query(target).build().ok()?;
        *request.version_mut() = Version::HTTP_2;
        request.headers_mut().remove(HOST);
        return Some(());
    }
    (*request.uri_mut(), *request.version_mut()) = (target.into(), Version::HTTP_11);
    request.headers_mut().insert(HOST, host.clone());
    // hyper would send a GET of unknown length without its body.
    if !request.body().is_end_stream() && !request.headers().contains_key(CONTENT_LENGTH) {
        request.headers_mut().insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    }
    Some(())
}
