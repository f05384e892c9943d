//! One request and its answer: connections, proxies, redirects, time limits.
//!
//! *Invariants: [`Request::private`] never leaves the origin it was made for. No redirect leads to addresses that [`Reach`] forbids, or
//! from https to http without [`Request::allows_http`]. Nothing is decompressed, because digests are those of the bytes as they came.*

use std::collections::BTreeMap;
use std::error::Error;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use reqwest::header::{ACCEPT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, HeaderMap, HeaderValue, LOCATION};
use reqwest::{Body, Client, Method, Response, StatusCode, Url, redirect};

use crate::address::{Reach, Zone};
use crate::endpoint::{Endpoint, Scheme};
use crate::failure::{Failure, via};
use crate::limits::Limits;
use crate::names::{NameError, Names, ReachableNames};
use crate::proxy::{self, ProxySettings};
use crate::redirect::{MAX_REDIRECTS, same_origin, target};
use crate::tls::{self, Trust};
use crate::wait::Wait;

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
    /// A redirect may lead from https to http: the answer is checked by its digest, or the user does not require TLS.
    pub(crate) allows_http: bool,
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
        Self {
            method,
            url,
            headers,
            private,
            body: Payload::Empty,
            reach: Reach::Configured,
            allows_http: false,
            wait: None,
        }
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
    /// The proxies of the environment.
    variables: ProxySettings,
    /// The proxies in use.
    proxies: Mutex<ProxySettings>,
    clients: Mutex<BTreeMap<ClientKey, Client>>,
}

impl Transport {
    pub(crate) fn new(names: Arc<Names>, variables: ProxySettings, limits: Limits) -> Self {
        Self { limits, names, proxies: Mutex::new(variables.clone()), variables, clients: Mutex::default() }
    }

    /// Forgets all connections, because certificates or addresses may have changed, and takes the proxies of the configuration files.
    pub(crate) fn reset(&self, configured: &ProxySettings) {
        *self.proxies.lock() = self.variables.or(configured);
        self.clients.lock().clear();
    }

    fn proxy(&self, url: &Url) -> Option<String> {
        self.proxies.lock().for_url(url)
    }

    /// The addresses that a request connects to: those of its host, or of the proxy.
    async fn first_hop(&self, url: &Url, proxy: Option<&str>) -> Result<Vec<IpAddr>, Failure> {
        let parsed = proxy.and_then(|proxy| Url::parse(proxy).ok());
        let addresses = self.names.addresses(parsed.as_ref().unwrap_or(url).host_str().unwrap_or_default()).await;
        addresses.map_err(|error| without_address(shown(url), proxy.map(proxy::shown), &error))
    }

    /// An endpoint as its addresses make it: a registry on this host needs no TLS, by whichever name.
    pub(crate) async fn locate(&self, endpoint: &Endpoint) -> Result<Endpoint, Failure> {
        let url = root(endpoint, "https")?;
        if endpoint.may_be_local
            && endpoint.scheme == Scheme::Https
            && self.proxy(&url).is_none()
            && self.first_hop(&url, None).await?.iter().all(IpAddr::is_loopback)
        {
            return Ok(endpoint.on_loopback(url.host_str().unwrap_or_default()));
        }
        Ok(endpoint.clone())
    }

    /// The address of an endpoint's host, with the scheme that it speaks. Where it may be either, the host is asked each time: people
    /// start their local registries now with TLS and now without.
    pub(crate) async fn origin(&self, endpoint: &Endpoint) -> Result<Url, Failure> {
        let url = |scheme: &str| root(endpoint, scheme);
        match endpoint.scheme {
            Scheme::Https => return url("https"),
            Scheme::Http => return url("http"),
            Scheme::Either => {}
        }
        // A silent name server is waited for once, not for each scheme.
        let secure = url("https")?;
        if self.proxy(&secure).is_none() {
            self.first_hop(&secure, None).await?;
        }
        // No credentials are in these requests, so a server without encryption learns nothing.
        let probe = |url: Url| self.once(&endpoint.trust, Request::new(Method::GET, url.join("/v2/").unwrap_or(url)));
        match probe(secure).await {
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
        if self.proxy(url).is_some() { Zone::Public } else { self.names.zone(url.host_str().unwrap_or_default()).await }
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
            request.url =
                target(&request.url, &location, reach, request.allows_http).map_err(|reason| refused(&reason))?;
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
        let proxy = self.proxy(&request.url);
        // A proxy is where the user put it, and connects by its own rules.
        let reach = if proxy.is_some() { Reach::Configured } else { request.reach };
        let client = self.client(ClientKey { trust: trust.clone(), reach, proxy: proxy.clone() })?;
        // The lookup has its own time and its own note. The client then finds the addresses in the cache.
        self.first_hop(&request.url, proxy.as_deref()).await?;
        let shown_proxy = proxy.as_deref().map(proxy::shown);
        let mut headers = request.headers;
        headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        if let Some(length) = request.body.length(&request.method) {
            headers.insert(CONTENT_LENGTH, length.into());
        }
        let mut builder = client.request(request.method, request.url.clone()).headers(headers);
        if let Some(body) = request.body.body() {
            builder = builder.body(body);
        }
        let wait = request.wait.unwrap_or(self.limits.response_timeout);
        // An upload has no answer before its end.
        let _wait = (!matches!(request.body, Payload::Stream(..)))
            .then(|| Wait::begin(format!("{host}{} does not answer", via(shown_proxy.as_deref()))));
        let error = match tokio::time::timeout(wait, builder.send()).await {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(error)) => error,
            Err(_) => return Err(Failure::Silent { host, proxy: shown_proxy, waited: wait }),
        };
        // The type of this error is private to the HTTP client.
        let is_refused_tunnel = deepest(&error).to_string().starts_with("tunnel error");
        if let Some(proxy) = proxy.filter(|_| is_refused_tunnel)
            && let Ok(Some((status, said))) =
                tokio::time::timeout(self.limits.connect_timeout, proxy::refusal(&self.names, &proxy, &request.url))
                    .await
        {
            let reason = format!("the proxy answers {said}; hosts in NO_PROXY are reached without it");
            return Err(Failure::Unreachable { host, proxy: shown_proxy, reason, transient: status >= 500 });
        }
        Err(unreachable(host, shown_proxy, &error))
    }

    fn client(&self, key: ClientKey) -> Result<Client, Failure> {
        let mut clients = self.clients.lock();
        if let Some(client) = clients.get(&key) {
            return Ok(client.clone());
        }
        let config = key.trust.config().map_err(|error| Failure::Configuration(error.to_string()))?;
        let names = ReachableNames {
            names: Arc::clone(&self.names),
            reach: key.reach,
            loopback_name: key.trust.loopback_name.clone(),
        };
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
                Failure::Configuration(format!(
                    "the proxy {} is not of the form http://host:port or socks5://host:port",
                    proxy::shown(proxy)
                ))
            };
            builder = builder.proxy(proxy::for_client(proxy).ok_or_else(unusable)?);
        }
        let client = builder.build().map_err(|error| Failure::Configuration(deepest(&error).to_string()))?;
        clients.insert(key, client.clone());
        Ok(client)
    }
}

fn root(endpoint: &Endpoint, scheme: &str) -> Result<Url, Failure> {
    Url::parse(&format!("{scheme}://{}/", endpoint.host))
        .map_err(|error| Failure::Configuration(format!("{:?} is no host: {error}", endpoint.host)))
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
            return without_address(host, proxy, name);
        }
        let error = unwrapped(error);
        if let Some(local) = error.downcast_ref::<LocalError>() {
            return Failure::Local(local.0.clone());
        }
        if let Some(tls) = error.downcast_ref() {
            return Failure::Unreachable { reason: tls::reason(&host, tls), host, proxy, transient: false };
        }
    }
    let reason =
        if error.is_timeout() { "no connection within the time limit".to_owned() } else { deepest(error).to_string() };
    Failure::Unreachable { host, proxy, reason, transient: true }
}

fn without_address(host: String, proxy: Option<String>, error: &NameError) -> Failure {
    if let NameError::Unknown(name) = error {
        return Failure::UnknownHost { host, proxy, name: name.clone() };
    }
    Failure::Unreachable {
        host,
        proxy,
        reason: error.to_string(),
        transient: matches!(error, NameError::Lookup { .. }),
    }
}

/// The error inside an `io::Error`, which `source` skips.
fn unwrapped<'a>(mut error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    while let Some(inner) = error.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref) {
        error = inner;
    }
    error
}
