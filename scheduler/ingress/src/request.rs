//! One request, from its head to the end of its answer: checks, route, restrictions, and the proxy's own answers.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::header::{
    ACCEPT, AUTHORIZATION, CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, HOST, HeaderValue, LOCATION, TRANSFER_ENCODING,
    UPGRADE, WWW_AUTHENTICATE,
};
use hyper::upgrade::OnUpgrade;
use hyper::{Method, Request, Response, StatusCode, Version};
use hyper_util::rt::TokioIo;
use orch_spec::ingress::{Tls, host};

use crate::backend::Claim;
use crate::body::Upload;
use crate::clients::{Connection, Open};
use crate::forward::{self, Refusal};
use crate::headers::{self, Origin};
use crate::history::{Counter, Record};
use crate::server::Server;
use crate::table::{Entry, Table};
use crate::target;

const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";
/// nginx's status for a request whose client has left before the answer.
const CLIENT_LEFT: u16 = 499;
/// What the history keeps of a path.
const LOGGED_PATH_BYTES: usize = 256;
/// Longer than every registered method.
const MAX_METHOD_BYTES: usize = 32;
const NOT_FOUND: Refusal = (StatusCode::NOT_FOUND, "no route has this host and path");

/// A request in progress, and the body of its answer. Dropping it records the request.
pub(crate) struct Exchange {
    server: &'static Server,
    open: Open,
    began: Instant,
    record: Record,
    counter: Arc<Counter>,
    content: Content,
    is_http1: bool,
}

enum Content {
    Own(Option<Bytes>),
    /// The container has the request until its answer has passed.
    Relayed(Incoming, #[expect(dead_code, reason = "it counts until it is dropped")] Option<Claim>),
}

pub(crate) async fn answer(
    server: &'static Server,
    connection: Arc<Connection>,
    request: Box<Request<Incoming>>,
) -> Result<Response<Box<Exchange>>, Infallible> {
    let table = server.table();
    let origin = Origin::new(connection.peer, connection.is_tls, request.headers(), &table.trusted_proxies);
    let (path, is_http1) = (request.uri().path(), request.version() != Version::HTTP_2);
    let path = path[..path.floor_char_boundary(LOGGED_PATH_BYTES)].to_owned();
    let mut exchange = Box::new(Exchange {
        server,
        open: connection.open(origin.is_trusted),
        began: Instant::now(),
        record: Record { client: origin.client, path, status: CLIENT_LEFT, ..Record::default() },
        counter: Arc::clone(&table.unrouted),
        content: Content::Own(None),
        is_http1,
    });
    let mut response = match exchange.serve(&table, origin, request).await {
        Ok(response) => response,
        Err((status, why)) => exchange.text(status, format!("{status}: {why}\n")),
    };
    let status = response.status();
    let is_malformed = status == StatusCode::BAD_REQUEST && matches!(exchange.content, Content::Own(_));
    if is_http1 && status != StatusCode::SWITCHING_PROTOCOLS && (is_malformed || server.clients.is_retired()) {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    (exchange.record.status, exchange.open.is_answered) = (status.as_u16(), true);
    exchange.open.set_sending(!is_http1);
    Ok(response.map(|()| exchange))
}

fn bad(why: &'static str) -> Refusal {
    (StatusCode::BAD_REQUEST, why)
}

/// The host of a request as its client has written it.
fn host_header(request: &Request<Incoming>) -> Option<HeaderValue> {
    let mut headers = request.headers().get_all(HOST).iter();
    match (request.uri().authority(), headers.next(), headers.next()) {
        (None, header, None) => header.cloned(),
        (Some(authority), header, None)
            if header.is_none_or(|it| it.as_bytes().eq_ignore_ascii_case(authority.as_str().as_bytes())) =>
        {
            HeaderValue::from_str(authority.as_str()).ok()
        }
        _ => None,
    }
}

/// The answer to a challenge of ACME. It needs no state, so every node has it.
fn challenge(table: &Table, path: &str) -> Option<String> {
    let token = path.strip_prefix(CHALLENGE_PATH)?;
    let is_token = !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    table.thumbprint.as_ref().filter(|_| is_token).map(|thumbprint| format!("{token}.{thumbprint}"))
}

impl Exchange {
    /// Refuses what a container might read in another way. Returns the `Host` header.
    fn check(&mut self, request: &Request<Incoming>) -> Result<HeaderValue, Refusal> {
        if request.method().as_str().len() > MAX_METHOD_BYTES {
            return Err(bad("the method is too long"));
        }
        self.record.method = request.method().clone();
        let header = host_header(request).ok_or(bad("a request names exactly one host"))?;
        self.record.host = header.to_str().ok().and_then(target::host).ok_or(bad("the host is not valid"))?;
        let mut encodings = request.headers().get_all(TRANSFER_ENCODING).iter();
        let is_plain =
            encodings.next().is_none_or(|it| it.as_bytes().eq_ignore_ascii_case(b"chunked") && !self.open.had_length);
        if !is_plain || encodings.next().is_some() || request.headers().get_all(CONTENT_LENGTH).iter().nth(1).is_some()
        {
            return Err(bad("the length of the body is ambiguous"));
        }
        if request.method() == Method::CONNECT {
            return Err((StatusCode::METHOD_NOT_ALLOWED, "this is no forward proxy"));
        }
        if !target::is_unambiguous(request.uri().path()) {
            return Err(bad("the path has `.`, `..`, a backslash, an encoded slash or a broken escape"));
        }
        Ok(header)
    }

    async fn serve(
        &mut self,
        table: &Table,
        origin: Origin,
        mut request: Box<Request<Incoming>>,
    ) -> Result<Response<()>, Refusal> {
        let header = self.check(&request)?;
        let (name, uri) = (&self.record.host, request.uri());
        // Without root, containers come from the other addresses of the host.
        let is_own = self.open.connection.peer.is_loopback() && origin.client.is_some_and(|it| it.is_loopback());
        let is_localhost = host::is_localhost(name);
        let host = table.host(name).filter(|_| !is_localhost || is_own).ok_or(NOT_FOUND)?;
        let tls = &host.entries[0].route.tls;
        if let Some(answer) = challenge(table, uri.path()).filter(|_| *tls == Tls::Auto && !host::is_local(name)) {
            return Ok(self.text(StatusCode::OK, answer));
        }
        let (entry, rest) = host.entry(uri.path()).ok_or(NOT_FOUND)?;
        let (route, target) = (&entry.route, uri.path_and_query().map_or("/", |it| it.as_str()));
        self.counter = Arc::clone(&entry.counter);
        if route
            .allow
            .as_ref()
            .is_some_and(|all| !all.iter().any(|subnet| origin.client.is_some_and(|it| subnet.contains(&it))))
        {
            return Err((StatusCode::FORBIDDEN, "this address is not allowed"));
        }
        if *tls != Tls::None && !origin.is_https && !is_localhost {
            // A client that has used the usual port comes through a router or a balancer, which has the other one, too.
            let is_direct = table.https_port != 443
                && (table.http_port == 80 && !origin.is_trusted || header.as_bytes().contains(&b':'));
            let port = if is_direct { format!(":{}", table.https_port) } else { String::new() };
            return self.redirect(format!("https://{name}{port}{target}"));
        }
        let authorization = || request.headers().get(AUTHORIZATION)?.to_str().ok();
        if route.basic_auth.is_some() && !authorization().is_some_and(|it| entry.knows(it)) {
            let mut response = self.text(StatusCode::UNAUTHORIZED, format!("{}\n", StatusCode::UNAUTHORIZED));
            response
                .headers_mut()
                .insert(WWW_AUTHENTICATE, HeaderValue::from_static(r#"Basic realm="restricted", charset="UTF-8""#));
            return Ok(response);
        }
        if let Some(other) = &route.redirect {
            let written = header.to_str().unwrap_or_default();
            let port = written.find(':').filter(|_| table.host(other).is_some()).map_or("", |at| &written[at..]);
            return self
                .redirect(format!("{}://{other}{port}{target}", if origin.is_https { "https" } else { "http" }));
        }
        if self.open.is_surplus {
            return Err((StatusCode::SERVICE_UNAVAILABLE, "too many open requests"));
        }
        if route.strip_path {
            let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
            *request.uri_mut() = format!("/{}{query}", rest.trim_start_matches('/'))
                .parse()
                .map_err(|_| bad("the path is not valid"))?;
        }
        self.relay(entry, origin, &header, request).await
    }

    async fn relay(
        &mut self,
        entry: &Entry,
        origin: Origin,
        host: &HeaderValue,
        mut request: Box<Request<Incoming>>,
    ) -> Result<Response<()>, Refusal> {
        let (route, protocol) = (&entry.route, headers::upgrade(request.headers()));
        headers::forward(request.headers_mut(), origin, &self.open.connection.peer_header, host);
        if route.strip_path
            && let Ok(prefix) = HeaderValue::from_str(&route.path)
        {
            request.headers_mut().insert(headers::FORWARDED_PREFIX, prefix);
        }
        let upgrade = protocol.map(|protocol| {
            headers::announce_upgrade(request.headers_mut(), protocol);
            hyper::upgrade::on(&mut *request)
        });
        let is_subscription =
            request.method() == Method::GET && headers::is_event_stream(request.headers().get(ACCEPT));
        let request = Box::new(request.map(|body| Upload::new(body, route.h2c)));
        let (mut response, claim) =
            forward::send(self.server, entry, host, request, &mut self.record.container).await?;
        let switch =
            (response.status() == StatusCode::SWITCHING_PROTOCOLS).then(|| response.headers_mut().remove(UPGRADE));
        if response.headers().contains_key(TRANSFER_ENCODING) {
            response.headers_mut().remove(CONTENT_LENGTH);
        }
        headers::remove_own(response.headers_mut(), |_| false);
        *response.version_mut() = Version::HTTP_11;
        if let Some(protocol) = switch {
            let (client, protocol) = upgrade
                .zip(protocol)
                .ok_or((StatusCode::BAD_GATEWAY, "the container has switched protocols unasked"))?;
            headers::announce_upgrade(response.headers_mut(), protocol);
            let open = Arc::clone(&self.open.connection).open(origin.is_trusted);
            self.open.connection.spawn(tunnel(open, client, hyper::upgrade::on(&mut response)));
        }
        // As a WebSocket, it has no end that a stop could wait for, and its client connects again.
        let is_endless = is_subscription && headers::is_event_stream(response.headers().get(CONTENT_TYPE));
        Ok(response.map(|body| self.content = Content::Relayed(body, (!is_endless).then_some(claim))))
    }

    fn text(&mut self, status: StatusCode, text: String) -> Response<()> {
        self.content = Content::Own((self.record.method != Method::HEAD).then(|| text.into()));
        let mut response = Response::new(());
        *response.status_mut() = status;
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
        response
    }

    fn redirect(&self, url: String) -> Result<Response<()>, Refusal> {
        Response::builder()
            .status(StatusCode::PERMANENT_REDIRECT)
            .header(LOCATION, url)
            .body(())
            .map_err(|_| bad("the path is not valid"))
    }
}

/// Copies the bytes of a WebSocket. It delays no stop of its container.
async fn tunnel(_open: Open, client: OnUpgrade, container: OnUpgrade) -> Option<(u64, u64)> {
    let (mut client, mut container) = (TokioIo::new(client.await.ok()?), TokioIo::new(container.await.ok()?));
    tokio::io::copy_bidirectional(&mut client, &mut container).await.ok()
}

impl Body for Exchange {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let frame = match &mut self.content {
            Content::Own(text) => Poll::Ready(text.take().map(Frame::data)),
            Content::Relayed(body, _) => Pin::new(body).poll_frame(context)?,
        };
        if !self.is_http1 {
            self.open.set_sending(frame.is_ready());
        }
        let frame = ready!(frame);
        self.record.bytes += frame.as_ref().and_then(Frame::data_ref).map_or(0, |data| data.len() as u64);
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        match &self.content {
            Content::Own(text) => text.is_none(),
            Content::Relayed(body, _) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.content {
            Content::Own(text) => SizeHint::with_exact(text.as_ref().map_or(0, |text| text.len() as u64)),
            Content::Relayed(body, _) => body.size_hint(),
        }
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        self.record.duration = self.began.elapsed();
        self.server.history.add(std::mem::take(&mut self.record), &self.counter);
    }
}
