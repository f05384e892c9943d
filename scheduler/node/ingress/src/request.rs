//! One request, up to the head of its answer: checks, route, restrictions, and the proxy's own answers.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use hyper::header::{
    AUTHORIZATION, CONNECTION, CONTENT_LENGTH, HOST, HeaderValue, LOCATION, RETRY_AFTER, SET_COOKIE, VARY,
    WWW_AUTHENTICATE,
};
use hyper::{Method, Request, Response, StatusCode, Version};
use orch_spec::ingress::{Tls, host};

use crate::body::Upload;
use crate::clients::Connection;
use crate::exchange::{Content, Exchange};
use crate::headers::{self, Origin};
use crate::history::Record;
use crate::interim::Interims;
use crate::limits::MAX_HEAD_BYTES;
use crate::preflight;
use crate::refusal::{AMBIGUOUS_LENGTH, HEAD_TOO_LARGE, Refusal, bad};
use crate::relay::Relay;
use crate::server::Server;
use crate::table::{Entry, Host, Table};
use crate::target;

const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";
/// For a balancer, which knows no host of a route.
const HEALTH_PATH: &str = "/.well-known/orch-health";
/// nginx's status for a request whose client has left before the answer.
const CLIENT_LEFT: u16 = 499;
/// What the history keeps of a path.
const LOGGED_PATH_BYTES: usize = 256;
/// Longer than every registered method.
const MAX_METHOD_BYTES: usize = 32;
const NOT_FOUND: Refusal = (StatusCode::NOT_FOUND, "no route has this host and path");
const AMBIGUOUS_PATH: Refusal =
    bad("a server might take this path for that of another route, or of other restrictions");

pub(crate) async fn answer(
    server: &'static Server,
    connection: Arc<Connection>,
    request: Box<Request<Upload>>,
    interims: Interims<'_>,
) -> Response<Box<Exchange>> {
    let table = server.table();
    let origin = Origin::new(connection.peer, connection.is_tls, request.headers(), &table.trusted_proxies);
    let (is_http1, is_read) = (request.version() != Version::HTTP_2, request.body().is_read());
    let mut exchange = Box::new(Exchange {
        server,
        open: connection.open(origin.is_trusted),
        began: Instant::now(),
        record: Record { client: origin.client, status: CLIENT_LEFT, ..Record::default() },
        counter: Some(Arc::clone(&table.unrouted)),
        content: Content::Own(None),
        claim: None,
        is_http1,
    });
    let served = serve(&mut exchange, &table, origin, request, interims).await;
    let mut response = served.unwrap_or_else(|refusal| exchange.refuse(refusal));
    let status = response.status();
    if is_http1 && status != StatusCode::SWITCHING_PROTOCOLS {
        let is_malformed = matches!(status.as_u16(), 400 | 405 | 431) && !exchange.record.reason.is_empty();
        let has_unread_bytes = is_malformed || is_read.is_some_and(|it| !it.load(Relaxed));
        if has_unread_bytes {
            exchange.open.connection.watch.activity.lock().has_unread_bytes = true;
        }
        if has_unread_bytes || server.clients.is_retired() {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
    }
    // A maintenance page says when to come back (RFC 9110, 15.6.4). It proves nothing about a release.
    if status == StatusCode::SERVICE_UNAVAILABLE && response.headers().contains_key(RETRY_AFTER) {
        exchange.record.visit = None;
    }
    (exchange.record.status, exchange.open.is_answered) = (status.as_u16(), true);
    exchange.open.set_sending(!is_http1);
    response.map(|()| exchange)
}

/// The host of a request as its client has written it.
fn host_header(request: &Request<Upload>) -> Option<HeaderValue> {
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

/// The answer to a challenge of the leader's order. Other tokens are those of a service that orders its own certificate.
fn challenge(table: &Table, name: &str, path: &str) -> Option<String> {
    let token = path.strip_prefix(CHALLENGE_PATH)?;
    let is_token = !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    let is_own = table.tokens.as_ref().is_none_or(|tokens| tokens.get(name).is_some_and(|own| own == token));
    table.thumbprint.as_ref().filter(|_| is_token && is_own).map(|thumbprint| format!("{token}.{thumbprint}"))
}

fn note(record: &mut Record, method: &Method, path: &str) {
    record.method = if method.as_str().len() > MAX_METHOD_BYTES { Method::default() } else { method.clone() };
    record.path = path[..path.floor_char_boundary(LOGGED_PATH_BYTES)].to_owned();
}

/// Refuses what a container might read in another way. Returns the `Host` header.
fn check(exchange: &mut Exchange, request: &Request<Upload>) -> Result<HeaderValue, Refusal> {
    let Some(header) = host_header(request) else {
        let Some(malformed) = exchange.open.connection.watch.activity.lock().malformed.take() else {
            return Err(bad("a request names exactly one host"));
        };
        note(&mut exchange.record, &malformed.method, &malformed.path);
        exchange.record.host = malformed.host;
        return Err(malformed.refusal);
    };
    exchange.record.host = header.to_str().ok().and_then(target::host).ok_or(bad("the host is not valid"))?;
    // A head of HTTP/1 was checked before hyper has read it.
    if !exchange.is_http1 {
        let fields = request.headers().iter().map(|(name, value)| name.as_str().len() + value.len());
        if fields.sum::<usize>() + request.uri().path_and_query().map_or(0, |it| it.as_str().len()) > MAX_HEAD_BYTES {
            return Err(HEAD_TOO_LARGE);
        }
    }
    if request.headers().get_all(CONTENT_LENGTH).iter().nth(1).is_some()
        || !headers::is_plain_encoding(request.headers())
    {
        return Err(AMBIGUOUS_LENGTH);
    }
    match request.method() {
        &Method::CONNECT => Err((StatusCode::METHOD_NOT_ALLOWED, "this is no forward proxy")),
        method if method.as_str().len() > MAX_METHOD_BYTES => Err(bad("the method is too long")),
        _ if !request.uri().path().starts_with('/') => Err(bad("the path does not begin with a slash")),
        _ => Ok(header),
    }
}

async fn serve(
    exchange: &mut Exchange,
    table: &Table,
    origin: Origin,
    request: Box<Request<Upload>>,
    interims: Interims<'_>,
) -> Result<Response<()>, Refusal> {
    let path = request.uri().path();
    note(&mut exchange.record, request.method(), path);
    if path == HEALTH_PATH {
        // They would push all other requests out of the history.
        exchange.counter = None;
        return Ok(exchange.text(StatusCode::OK, "ok\n".to_owned()));
    }
    let header = check(exchange, &request)?;
    let name = &exchange.record.host;
    // Without root, containers come from the other addresses of the host.
    let is_own = exchange.open.connection.is_local && origin.client.is_some_and(|it| it.is_loopback());
    let host = table.host(name).filter(|_| !host::is_localhost(name) || is_own).ok_or(NOT_FOUND)?;
    let is_ordered = || host.entries[0].route.tls == Tls::Auto && !host::is_local(name);
    if let Some(answer) = challenge(table, name, path).filter(|_| is_ordered()) {
        return Ok(exchange.text(StatusCode::OK, answer));
    }
    let (entry, prefix_bytes) = match target::choose(&host.entries, |entry| &entry.route, path) {
        target::Choice::Route(entry, rest) => (entry, path.len() - rest.len()),
        target::Choice::None => return Err(NOT_FOUND),
        target::Choice::Ambiguous => return Err(AMBIGUOUS_PATH),
    };
    exchange.counter = Some(Arc::clone(&entry.counter));
    let limited = if host.limits_clients { limit_client(exchange, host, entry, origin, path) } else { None };
    let own_answer = match limited {
        Some(refusal) => Ok(Some(refusal)),
        None => intercept(exchange, table, entry, origin, &request, (&header, prefix_bytes)).await,
    };
    let served = match own_answer {
        Ok(None) => Relay { exchange, entry, origin, host: &header, interims }.run(request, prefix_bytes).await,
        Ok(Some(response)) => Ok(response),
        Err(refusal) => Err(refusal),
    };
    let mut response = served.unwrap_or_else(|refusal| exchange.refuse(refusal));
    for (name, value) in &entry.headers {
        // Sessions and caches depend on the other values of these.
        if value.is_empty() || ![SET_COOKIE, VARY].contains(name) {
            response.headers_mut().remove(name);
        }
        if !value.is_empty() {
            response.headers_mut().append(name, value.clone());
        }
    }
    Ok(response)
}

/// The refusal by `deny` or `rate_limit`. It comes before a login, so that a client cannot go on guessing passwords.
fn limit_client(
    exchange: &mut Exchange,
    host: &Host,
    chosen: &Entry,
    origin: Origin,
    path: &str,
) -> Option<Response<()>> {
    let routes = host.entries.iter().map(|entry| &entry.route);
    let meant = routes.filter(|route| route.limits_clients() && target::may_mean(path, &chosen.route, route));

    // A client that a trusted proxy has not named may be any.
    let mut denied = meant.clone().flat_map(|route| &route.deny);
    if denied.any(|subnet| origin.client.is_none_or(|client| subnet.contains(&client))) {
        return Some(exchange.refuse((StatusCode::FORBIDDEN, "this address is denied")));
    }

    let client = origin.client.unwrap_or(exchange.open.connection.peer);
    for route in meant {
        let Some(limit) = route.rate_limit else { continue };
        let Err(wait) = exchange.server.rates.take(route, limit, client, exchange.began) else { continue };

        let mut response = exchange.refuse((StatusCode::TOO_MANY_REQUESTS, "this client has sent too many requests"));
        response.headers_mut().insert(RETRY_AFTER, (wait.as_secs() + 1).into());
        return Some(response);
    }
    None
}

/// The proxy's own answer for a route, if it has one. `header` is the `Host`, and `prefix_bytes` of the path have matched the route.
async fn intercept(
    exchange: &mut Exchange,
    table: &Table,
    entry: &Entry,
    origin: Origin,
    request: &Request<Upload>,
    (header, prefix_bytes): (&HeaderValue, usize),
) -> Result<Option<Response<()>>, Refusal> {
    let (route, name, uri) = (&entry.route, &exchange.record.host, request.uri());
    let target = uri.path_and_query().map_or("/", |it| it.as_str());
    if route
        .allow
        .as_ref()
        .is_some_and(|all| !all.iter().any(|subnet| origin.client.is_some_and(|it| subnet.contains(&it))))
    {
        return Err((StatusCode::FORBIDDEN, "this address is not allowed"));
    }
    if route.tls != Tls::None && !origin.is_https && !host::is_localhost(name) {
        // A client that has used the usual port comes through a router or a balancer, which has the other one, too.
        let is_direct = table.https_port != 443
            && (table.http_port == 80 && !origin.is_trusted || header.as_bytes().contains(&b':'));
        let port = if is_direct { format!(":{}", table.https_port) } else { String::new() };
        return redirect(format!("https://{name}{port}{target}")).map(Some);
    }
    if route.basic_auth.is_some() && !preflight::passes_login(route, request) {
        let authorization = request.headers().get(AUTHORIZATION).and_then(|it| it.to_str().ok());
        if !Box::pin(entry.users.knows(authorization.unwrap_or_default())).await {
            let mut response =
                exchange.refuse((StatusCode::UNAUTHORIZED, "the user or the password is missing or wrong"));
            let challenge = HeaderValue::from_static(r#"Basic realm="restricted", charset="UTF-8""#);
            response.headers_mut().insert(WWW_AUTHENTICATE, challenge);
            return Ok(Some(response));
        }
    }
    if let Some(other) = &route.redirect {
        let written = header.to_str().unwrap_or_default();
        let port = written.find(':').filter(|_| table.host(other).is_some()).map_or("", |at| &written[at..]);
        return redirect(format!("{}://{other}{port}{target}", if origin.is_https { "https" } else { "http" }))
            .map(Some);
    }
    // A browser resolves the relative links of `/app` against `/`. Other requests have none, and their clients may follow no redirect.
    let is_page =
        [Method::GET, Method::HEAD].contains(request.method()) && headers::upgrade(request.headers()).is_none();
    if route.strip_path && prefix_bytes > 0 && prefix_bytes == uri.path().len() && is_page {
        return redirect(format!("{}/{}", route.path, &target[prefix_bytes..])).map(Some);
    }
    if exchange.open.is_surplus { Err((StatusCode::SERVICE_UNAVAILABLE, "too many open requests")) } else { Ok(None) }
}

fn redirect(url: String) -> Result<Response<()>, Refusal> {
    let location = HeaderValue::from_bytes(url.as_bytes()).map_err(|_| bad("the path is not valid"))?;
    let mut response = Response::new(());
    *response.status_mut() = StatusCode::PERMANENT_REDIRECT;
    response.headers_mut().insert(LOCATION, location);
    Ok(response)
}
