//! One request and its answer: connections, proxies, redirects, time limits.
//!
//! *Invariants: [`Request::private`] never leaves the origin it was made for. No redirect leads from https to http, or to addresses
//! that [`Reach`] forbids. Nothing is decompressed, because digests are those of the bytes as they came.*

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use reqwest::header::{ACCEPT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, HeaderMap, HeaderValue, LOCATION};
use reqwest::{Body, Client, Method, Proxy, Response, StatusCode, Url, redirect};

use crate::address::{Reach, Zone};
use crate::endpoint::{Endpoint, Scheme};
use crate::failure::Failure;
use crate::limits::Limits;
use crate::names::{NameError, Names, ReachableNames};
use crate::proxy::{self, Proxies};
use crate::redirect::{MAX_REDIRECTS, same_origin, target};
use crate::tls::Trust;

/// A request that can be repeated elsewhere.
#[derive(Clone)]
pub(crate) struct Request {
    pub(crate) method: Method,
    pub(crate) url: Url,
    pub(crate) headers: HeaderMap,
    /// Credentials and the endpoint's own headers: only for the origin of `url`.
    pub(crate) private: HeaderMap,
    pub(crate) body: Payload,
    pub(crate) reach: Reach,
    /// From the beginning of the request to the head of its answer, when it is not the usual time.
    pub(crate) wait: Option<Duration>,
}

/// A body that can be sent more than once.
#[derive(Clone)]
pub(crate) enum Payload {
    Empty,
    Bytes(Bytes),
    /// Opened again for each attempt, with its length.
    Stream(Arc<dyn Fn() -> Body + Send + Sync>, u64),
}

impl Payload {
    fn body(&self) -> Option<Body> {
        match self {
            Self::Empty => None,
            Self::Bytes(bytes) => Some(Body::from(bytes.clone())),
            Self::Stream(open, _) => Some(open()),
        }
    }

    /// Some servers answer 411 to a request that could have a body and does not say how long it is.
    fn length(&self, method: &Method) -> Option<u64> {
        match self {
            Self::Stream(_, length) => Some(*length),
            Self::Empty if matches!(*method, Method::POST | Method::PUT | Method::PATCH) => Some(0),
            _ => None,
        }
    }
}

impl Request {
    pub(crate) fn new(method: Method, url: Url) -> Self {
        let (headers, private) = (HeaderMap::new(), HeaderMap::new());
        Self { method, url, headers, private, body: Payload::Empty, reach: Reach::Configured, wait: None }
    }
}

/// A body that could not be read on this host, on its way through the HTTP client.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct LocalError(pub(crate) String);

/// The settings that need a separate HTTP client. There are few: one for most registries, one more for their redirects.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ClientKey {
    trust: Trust,
    reach: Reach,
    proxy: Option<String>,
}

/// The HTTP clients for all registries.
pub(crate) struct Transport {
    pub(crate) limits: Limits,
    pub(crate) names: Arc<Names>,
    proxies: Proxies,
    clients: Mutex<BTreeMap<ClientKey, Client>>,
}

impl Transport {
    pub(crate) fn new(names: Arc<Names>, proxies: Proxies, limits: Limits) -> Self {
        Self { limits, names, proxies, clients: Mutex::default() }
    }

    /// Forgets all connections, because certificates or addresses may have changed.
    pub(crate) fn reset(&self) {
        self.clients.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }

    /// The address of an endpoint's host, with the scheme that it speaks. Where it may be either, the host is asked each time: people
    /// start their local registries now with TLS and now without.
    pub(crate) async fn origin(&self, endpoint: &Endpoint) -> Result<Url, Failure> {
        let url = |scheme: &str| {
            Url::parse(&format!("{scheme}://{}/", endpoint.host))
                .map_err(|error| Failure::Configuration(format!("{:?} is no host: {error}", endpoint.host)))
        };
        match endpoint.scheme {
            Scheme::Https => return url("https"),
            Scheme::Http => return url("http"),
            Scheme::Either => {}
        }
        // No credentials are in these requests, so a server without encryption learns nothing.
        let probe = |url: Url| self.once(&endpoint.trust, Request::new(Method::GET, url.join("/v2/").unwrap_or(url)));
        match probe(url("https")?).await {
            Ok(_) => url("https"),
            Err(secure @ Failure::Unreachable { .. }) => match probe(url("http")?).await {
                Ok(_) => url("http"),
                Err(_) => Err(secure),
            },
            Err(other) => Err(other),
        }
    }

    /// The zone of a registry's host, which decides where it may send us.
    pub(crate) async fn zone(&self, url: &Url) -> Zone {
        // Behind a proxy names are the proxy's business, and often unknown here.
        if self.proxies.for_url(url).is_some() {
            Zone::Public
        } else {
            self.names.zone(url.host_str().unwrap_or_default()).await
        }
    }

    /// Sends a request and follows redirects.
    pub(crate) async fn send(&self, trust: &Trust, mut request: Request) -> Result<Response, Failure> {
        let home = request.url.clone();
        let mut elsewhere = None;
        for _ in 0..=MAX_REDIRECTS {
            let mut hop = request.clone();
            let response = if same_origin(&home, &request.url) {
                hop.headers.extend(request.private.clone());
                self.once(trust, hop).await?
            } else {
                hop.reach = elsewhere.unwrap_or(request.reach);
                self.once(&trust.without_identity(), hop).await?
            };
            let Some(location) = redirected(&response) else { return Ok(response) };
            let reach = match elsewhere {
                Some(reach) => reach,
                None => *elsewhere.insert(Reach::Redirected(self.zone(&home).await)),
            };
            let refused = |reason: &str| {
                Failure::unusable(&shown(&home), "a redirect", format!("leads {}", crate::answer::printable(reason)))
            };
            request.url = target(&request.url, &location, reach).map_err(|reason| refused(&reason))?;
            let keeps_body =
                matches!(response.status(), StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT);
            if !keeps_body && request.method != Method::HEAD {
                request.method = Method::GET;
                request.body = Payload::Empty;
                request.headers.remove(CONTENT_TYPE);
            }
            // A body may be an identity token.
            if !matches!(request.body, Payload::Empty) && !same_origin(&home, &request.url) {
                return Err(refused(&format!("to {}, which would receive data for this host", shown(&request.url))));
            }
        }
        Err(Failure::unusable(&shown(&home), "a chain of redirects", format!("does not end after {MAX_REDIRECTS}")))
    }

    /// Sends one request without its private headers, and waits for the head of its answer.
    async fn once(&self, trust: &Trust, request: Request) -> Result<Response, Failure> {
        let host = shown(&request.url);
        let proxy = self.proxies.for_url(&request.url);
        // A proxy is where the user put it, and connects by its own rules.
        let reach = if proxy.is_some() { Reach::Configured } else { request.reach };
        let client = self.client(ClientKey { trust: trust.clone(), reach, proxy: proxy.clone() })?;
        let proxy = proxy.as_deref().map(proxy::shown);
        let mut headers = request.headers;
        headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        if let Some(length) = request.body.length(&request.method) {
            headers.insert(CONTENT_LENGTH, length.into());
        }
        let mut builder = client.request(request.method, request.url).headers(headers);
        if let Some(body) = request.body.body() {
            builder = builder.body(body);
        }
        let wait = request.wait.unwrap_or(self.limits.response_timeout);
        match tokio::time::timeout(wait, builder.send()).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) => Err(unreachable(host, proxy, &error)),
            Err(_) => Err(Failure::Silent { host, proxy, waited: wait }),
        }
    }

    fn client(&self, key: ClientKey) -> Result<Client, Failure> {
        let mut clients = self.clients.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(client) = clients.get(&key) {
            return Ok(client.clone());
        }
        let config = key.trust.config().map_err(|error| Failure::Configuration(error.to_string()))?;
        let names = ReachableNames { names: Arc::clone(&self.names), reach: key.reach };
        let mut builder = Client::builder()
            .tls_backend_preconfigured(config)
            .dns_resolver(Arc::new(names))
            .http1_only()
            .redirect(redirect::Policy::none())
            .retry(reqwest::retry::never())
            .referer(false)
            .no_proxy()
            .connect_timeout(self.limits.connect_timeout)
            .user_agent(concat!("orch/", env!("CARGO_PKG_VERSION")));
        if let Some(proxy) = &key.proxy {
            let unusable = || {
                Failure::Configuration(format!("the proxy {} is not of the form http://host:port", proxy::shown(proxy)))
            };
            if !proxy.starts_with("http://") && !proxy.starts_with("https://") {
                return Err(unusable());
            }
            builder = builder.proxy(Proxy::all(proxy).map_err(|_| unusable())?);
        }
        let client = builder.build().map_err(|error| Failure::Configuration(deepest(&error).to_string()))?;
        clients.insert(key, client.clone());
        Ok(client)
    }
}

/// `host[:port]` of an address.
pub(crate) fn shown(url: &Url) -> String {
    let host = url.host_str().unwrap_or_default();
    url.port().map_or_else(|| host.to_owned(), |port| format!("{host}:{port}"))
}

fn redirected(response: &Response) -> Option<String> {
    let moved = matches!(response.status().as_u16(), 301 | 302 | 303 | 307 | 308);
    let location = response.headers().get(LOCATION).filter(|_| moved)?;
    Some(String::from_utf8_lossy(location.as_bytes()).into_owned())
}

fn deepest<'a>(error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    let mut last = error;
    while let Some(source) = last.source() {
        last = source;
    }
    last
}

/// A failed connection in words. The address is left out: signed ones are secrets.
pub(crate) fn unreachable(host: String, proxy: Option<String>, error: &reqwest::Error) -> Failure {
    let chain = std::iter::successors(Some(error as &(dyn Error + 'static)), |error: &&(dyn Error + 'static)| {
        (*error).source()
    });
    for error in chain {
        if let Some(name) = error.downcast_ref::<NameError>() {
            let transient = matches!(name, NameError::Lookup { .. });
            return Failure::Unreachable { host, proxy, reason: name.to_string(), transient };
        }
        let error = unwrapped(error);
        if let Some(local) = error.downcast_ref::<LocalError>() {
            return Failure::Local(local.0.clone());
        }
        if let Some(tls) = error.downcast_ref() {
            return Failure::Unreachable { reason: tls_reason(&host, tls), host, proxy, transient: false };
        }
    }
    let reason =
        if error.is_timeout() { "no connection within the time limit".to_owned() } else { deepest(error).to_string() };
    Failure::Unreachable { host, proxy, reason, transient: true }
}

/// The error inside an `io::Error`, which `source` skips.
fn unwrapped<'a>(mut error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    while let Some(inner) = error.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref) {
        error = inner;
    }
    error
}

fn tls_reason(host: &str, error: &rustls::Error) -> String {
    match error {
        rustls::Error::InvalidCertificate(reason) => format!(
            "its certificate is not accepted ({reason}); if it has an authority of its own, put that certificate into \
             /etc/docker/certs.d/{host}/ca.crt"
        ),
        rustls::Error::InvalidMessage(_) => format!(
            "it does not speak TLS; to allow that, set `insecure = true` for it in /etc/orch/registries.toml ({error})"
        ),
        _ => error.to_string(),
    }
}
