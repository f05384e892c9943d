//! Passes a request that its route admits on to a container, and the answer back.

use std::sync::Arc;
use std::time::Duration;

use hyper::body::{Body, Incoming};
use hyper::header::{
    ACCEPT, CONTENT_LENGTH, CONTENT_TYPE, EXPECT, HeaderValue, SET_COOKIE, TRANSFER_ENCODING, UPGRADE,
};
use hyper::upgrade::OnUpgrade;
use hyper::{Method, Request, Response, StatusCode, Version};
use hyper_util::rt::TokioIo;
use orch_spec::ingress::ForwardAuth;

use crate::answers::Visit;
use crate::backend::Claim;
use crate::body::Upload;
use crate::clients::Open;
use crate::compress::{Accepted, Compressed, Encoder};
use crate::exchange::{Content, Exchange};
use crate::forward::Destination;
use crate::forward_auth;
use crate::headers::{self, Origin};
use crate::interim::{Client, Interims};
use crate::preflight;
use crate::refusal::{Refusal, bad};
use crate::table::Entry;

/// How long the service of `forward_auth` may take, with the wait for its container.
const AUTH_TIMEOUT: Duration = Duration::from_secs(35);

pub(crate) struct Relay<'r, 'c> {
    pub(crate) exchange: &'r mut Exchange,
    pub(crate) entry: &'r Entry,
    pub(crate) origin: Origin,
    /// As the client has written it.
    pub(crate) host: &'r HeaderValue,
    pub(crate) interims: Interims<'c>,
}

/// Removes what concerns the container's connection.
fn detach(response: &mut Response<Incoming>) -> Result<(), Refusal> {
    if !headers::is_plain_encoding(response.headers()) {
        return Err((StatusCode::BAD_GATEWAY, "the container has used another transfer encoding than `chunked`"));
    }
    // A client of HTTP/2 takes no repeated length, and none without a body.
    let length = response.headers_mut().remove(CONTENT_LENGTH);
    let has_length = !response.headers().contains_key(TRANSFER_ENCODING) && response.status() != StatusCode::NO_CONTENT;
    if let Some(length) = length.filter(|_| has_length) {
        let first = length.to_str().ok().and_then(|it| HeaderValue::from_str(it.split_once(',')?.0).ok());
        response.headers_mut().insert(CONTENT_LENGTH, first.unwrap_or(length));
    }
    headers::remove_own(response.headers_mut(), |_| false);
    *response.version_mut() = Version::HTTP_11;
    Ok(())
}

impl Relay<'_, '_> {
    /// `prefix_bytes` of the path have matched the route.
    pub(crate) async fn run(
        mut self,
        mut request: Box<Request<Upload>>,
        prefix_bytes: usize,
    ) -> Result<Response<()>, Refusal> {
        let (entry, protocol) = (self.entry, headers::upgrade(request.headers()));
        let is_preflight = preflight::passes_login(&entry.route, &request);
        headers::forward(request.headers_mut(), self.origin, &self.exchange.open.connection.peer_header, self.host);
        let mut admission = None;
        if let Some(auth) = entry.route.forward_auth.as_ref().filter(|_| !is_preflight) {
            let (mut answer, claim) = Box::pin(self.ask(auth, &request)).await?;
            detach(&mut answer)?;
            if !answer.status().is_success() {
                (self.exchange.record.reason, self.exchange.claim) =
                    ("`forward_auth` has not admitted it", Some(claim));
                let has_body = request.method() != Method::HEAD;
                return Ok(answer.map(|body| {
                    self.exchange.content = if has_body { Content::Relayed(body) } else { Content::Own(None) }
                }));
            }
            admission = Some((auth, Box::new(answer.into_parts().0.headers)));
        }
        if let Some(identity) = &entry.identity {
            headers::remove(request.headers_mut(), |name| identity.has(name));
            request.body_mut().identity = Some(Arc::clone(identity));
        }
        admission.iter().for_each(|(auth, answer)| forward_auth::add_identity(auth, answer, request.headers_mut()));
        if entry.route.strip_path {
            strip_path(&mut request, &entry.route.path, prefix_bytes).ok_or(bad("the path is not valid"))?;
        }
        let mut response = match (self.send(request, protocol).await, &entry.route.unavailable_page) {
            (Err((status @ StatusCode::SERVICE_UNAVAILABLE, why)), Some(page)) => {
                self.exchange.page((status, why), page)
            }
            (answer, _) => answer?,
        };
        if is_preflight {
            preflight::strip_answer(response.headers_mut());
            self.exchange.content = Content::Own(None);
        }
        // The service may have renewed the session.
        for cookie in admission.iter().flat_map(|(_, answer)| answer.get_all(SET_COOKIE)) {
            response.headers_mut().append(SET_COOKIE, cookie.clone());
        }
        Ok(response)
    }

    /// The answer of the service that decides. Without one, the request is refused.
    async fn ask(
        &mut self,
        auth: &ForwardAuth,
        request: &Request<Upload>,
    ) -> Result<(Response<Incoming>, Claim), Refusal> {
        let written = self.host.to_str().unwrap_or_default();
        let host = format!("{}{}", self.exchange.record.host, written.find(':').map_or("", |at| &written[at..]));
        let question = forward_auth::question(auth, request, self.origin, &host).ok_or(bad("the path is not valid"))?;
        let header = HeaderValue::try_from(host).map_err(|_| bad("the host is not valid"))?;
        let destination = Destination {
            server: self.exchange.server,
            entry: self.entry,
            pool: |it| &it.login,
            host: &header,
            wanted: None,
        };
        let mut silent = Interims::new(Client::Http10);
        match tokio::time::timeout(
            AUTH_TIMEOUT,
            destination.send(question, &mut silent, &mut self.exchange.record.container),
        )
        .await
        {
            Ok(Ok(answered)) if !answered.0.status().is_informational() => Ok(answered),
            Ok(Err((status @ StatusCode::SERVICE_UNAVAILABLE, _))) => {
                Err((status, "the service of `forward_auth` has no container that is ready"))
            }
            Ok(_) => Err((StatusCode::BAD_GATEWAY, "the service of `forward_auth` has sent no valid answer")),
            Err(_) => Err((StatusCode::GATEWAY_TIMEOUT, "the service of `forward_auth` does not answer")),
        }
    }

    async fn send(
        &mut self,
        mut request: Box<Request<Upload>>,
        protocol: Option<HeaderValue>,
    ) -> Result<Response<()>, Refusal> {
        let (entry, exchange) = (self.entry, &mut *self.exchange);
        let upgrade = protocol.map(|protocol| {
            headers::announce_upgrade(request.headers_mut(), protocol);
            hyper::upgrade::on(&mut *request)
        });
        let is_subscription =
            request.method() == Method::GET && headers::is_event_stream(request.headers().get(ACCEPT));
        let accepted = entry.route.compress.then(|| Accepted::of(request.headers()));
        let wanted = entry.cookie.as_ref().and_then(|cookie| cookie.read(request.headers()));
        request.body_mut().may_pause = entry.route.h2c;
        if request.body().is_end_stream() || request.version() == Version::HTTP_10 {
            request.headers_mut().remove(EXPECT);
        } else if headers::has_word(request.headers(), EXPECT, "100-continue") {
            self.interims.hold(request.body_mut());
        }
        let target = request.uri().path_and_query().map_or("", |it| it.as_str());
        exchange.record.visit = Some(Visit::new(self.origin.client, request.method().as_str(), target));
        // That of `forward_auth` has done its part.
        exchange.record.container = None;
        let destination =
            Destination { server: exchange.server, entry, pool: |it| &it.containers, host: self.host, wanted };
        let (mut response, claim) =
            destination.send(request, &mut self.interims, &mut exchange.record.container).await?;
        let switch =
            (response.status() == StatusCode::SWITCHING_PROTOCOLS).then(|| response.headers_mut().remove(UPGRADE));
        detach(&mut response)?;
        if let Some(protocol) = switch {
            let (client, protocol) = upgrade
                .zip(protocol)
                .ok_or((StatusCode::BAD_GATEWAY, "the container has switched protocols unasked"))?;
            headers::announce_upgrade(response.headers_mut(), protocol);
            let open = Arc::clone(&exchange.open.connection).open(self.origin.is_trusted);
            exchange.open.connection.spawn(tunnel(open, client, hyper::upgrade::on(&mut response)));
        }
        if let Some(cookie) = entry.cookie.as_ref().filter(|_| wanted != Some(claim.backend.mark)) {
            response.headers_mut().append(SET_COOKIE, cookie.set(claim.backend.mark, self.origin.is_https));
        }
        // As a WebSocket, it has no end that a stop could wait for, and its client connects again.
        let is_endless = is_subscription && headers::is_event_stream(response.headers().get(CONTENT_TYPE));
        exchange.claim = (!is_endless).then_some(claim);
        let length = if response.body().is_end_stream() { Some(0) } else { response.body().size_hint().exact() };
        let encoder = accepted.and_then(|accepted| Encoder::choose(accepted, response.headers_mut(), length));
        Ok(response.map(|body| {
            exchange.content = match encoder {
                Some(encoder) => Content::Compressed(Box::new(Compressed::new(body, encoder))),
                None => Content::Relayed(body),
            }
        }))
    }
}

fn strip_path(request: &mut Request<Upload>, prefix: &str, prefix_bytes: usize) -> Option<()> {
    let rest = request.uri().path_and_query()?.as_str().get(prefix_bytes..)?;
    *request.uri_mut() = format!("/{}", rest.trim_start_matches('/')).parse().ok()?;
    request.headers_mut().insert(headers::FORWARDED_PREFIX, HeaderValue::from_bytes(prefix.as_bytes()).ok()?);
    Some(())
}

/// Copies the bytes of a WebSocket. It delays no stop of its container.
async fn tunnel(_open: Open, client: OnUpgrade, container: OnUpgrade) -> Option<(u64, u64)> {
    let (mut client, mut container) = (TokioIo::new(client.await.ok()?), TokioIo::new(container.await.ok()?));
    tokio::io::copy_bidirectional(&mut client, &mut container).await.ok()
}
