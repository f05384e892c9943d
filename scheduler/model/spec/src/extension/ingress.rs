//! `x-ingress`: the host names and paths by which requests reach a service.

mod forward_auth;
mod headers;
pub mod host;
mod rate_limit;
mod users;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

pub use ipnet::IpNet;
use serde::{Deserialize, Serialize};

pub use self::forward_auth::ForwardAuth;
pub use self::rate_limit::RateLimit;
pub use self::users::{Password, User, users};
use crate::syntax::suggest::suggest;
use crate::syntax::value::Data;

/// The key of a service.
pub const KEY: &str = "x-ingress";
/// The port of a route if neither the file nor the image names one.
const DEFAULT_PORT: u16 = 80;
/// Routes of one service. Every node gets all routes and their certificates with each assignment.
pub(crate) const MAX_ROUTES: usize = 1000;
/// Far more than the prefix of an application needs.
const MAX_PATH_BYTES: usize = 1024;
/// The key of a route that names a file.
pub(crate) const PAGE_KEY: &str = "unavailable_page";
/// Enough for a notice with its styles and a small logo.
pub(crate) const MAX_PAGE_BYTES: usize = 64 << 10;
/// The pages of all routes of a service. Each is a part of its route, which every node gets.
pub(crate) const MAX_PAGES_BYTES: usize = 512 << 10;
pub(crate) const KEYS: [&str; 17] = [
    "host",
    "path",
    "strip_path",
    "port",
    "protocol",
    "tls",
    "redirect",
    "allow",
    "basic_auth",
    "forward_auth",
    "sticky",
    "compress",
    "headers",
    "deny",
    "rate_limit",
    "preflight",
    PAGE_KEY,
];

/// One route.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Route {
    /// A name in lower case, or `*.` and one.
    pub host: String,
    /// A prefix of whole segments: `/`, or a path without a final slash.
    pub path: String,
    /// The service gets the path without this prefix.
    pub strip_path: bool,
    /// The port of the containers; `None` = see [`image_port`].
    pub port: Option<u16>,
    /// The containers speak HTTP/2 without TLS.
    pub h2c: bool,
    /// The source of the host's certificate.
    pub tls: Tls,
    /// The host to which clients are sent instead.
    pub redirect: Option<String>,
    /// The only clients that are served; `None` = all.
    pub allow: Option<Vec<IpNet>>,
    /// The key of the secret with its users.
    pub basic_auth: Option<String>,
    /// The service that decides about each request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub forward_auth: Option<ForwardAuth>,
    /// The containers speak HTTP/1.1 with TLS.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub https: bool,
    /// A cookie keeps each client at one container.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub sticky: bool,
    /// The proxy compresses answers.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub compress: bool,
    /// Headers of its answers, by their names in lower case. An empty value removes one.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, String>,
    /// Clients that are not served, whatever `allow` says.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub deny: Vec<IpNet>,
    /// How many requests each client may send to one node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate_limit: Option<RateLimit>,
    /// A browser's preflight (CORS) needs no login.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub preflight: bool,
    /// The HTML that clients get while no container is ready.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unavailable_page: Option<Arc<str>>,
}

/// What keeps strangers from a route. Whatever compares or carries over restrictions uses this, so that it misses none.
///
/// `deny` and `rate_limit` are none: a route with only those is open to the public, and must not pass for a protected one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Restrictions<'r> {
    allow: Option<&'r [IpNet]>,
    basic_auth: Option<&'r String>,
    forward_auth: Option<&'r ForwardAuth>,
    /// Only with a login.
    preflight: bool,
}

/// The source of a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Tls {
    /// The local CA for local names, ACME for all others.
    #[default]
    Auto,
    /// The host is served by HTTP only.
    None,
    /// Two secrets, by their keys.
    Own {
        /// The chain, PEM.
        certificate: String,
        /// Its private key, PEM.
        key: String,
    },
}

/// A mistake in a route.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{KEY}`: {text}")]
pub struct Mistake {
    /// The route's key with the mistake; empty for the whole route.
    pub(crate) key: String,
    pub(crate) text: String,
}

pub(crate) fn mistake(key: &str, text: impl Into<String>) -> Mistake {
    Mistake { key: key.to_owned(), text: text.into() }
}

/// Reads a subnet, or an address as the subnet of itself.
///
/// # Errors
/// Names the text.
pub fn subnet(text: &str) -> Result<IpNet, String> {
    let parsed = text.parse::<IpNet>().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from));
    parsed.map(|it| it.trunc()).ok_or_else(|| format!("{text:?} is no address and no subnet such as 10.0.0.0/8"))
}

/// The port of a route that has none, from the TCP ports that the image exposes.
///
/// # Errors
/// When there are several.
pub fn image_port(exposed: &[u16]) -> Result<u16, Mistake> {
    match exposed {
        [] => Ok(DEFAULT_PORT),
        [port] => Ok(*port),
        [one, other, ..] => {
            Err(mistake("", format!("the image exposes ports {one} and {other}; choose one with `port`")))
        }
    }
}

fn port(text: &str) -> Result<u16, String> {
    text.parse().ok().filter(|it| *it > 0).ok_or_else(|| "`port` is a number from 1 to 65535".to_owned())
}

fn unknown_key(key: &str, keys: &[&'static str]) -> String {
    let help = suggest(key, keys.iter().copied()).unwrap_or_else(|| format!("the keys are {}", keys.join(", ")));
    format!("unknown key `{key}`; {help}")
}

fn path(text: &str) -> Result<String, String> {
    let segments: Vec<&str> = text.split('/').filter(|segment| !segment.is_empty()).collect();
    let is_plain = |letter: char| !letter.is_control() && !"?#%;*\\ ".contains(letter);
    if !text.starts_with('/') || !text.chars().all(is_plain) || segments.iter().any(|it| matches!(*it, "." | "..")) {
        return Err("`path` is a plain prefix such as `/api`, without patterns, escapes or a query".to_owned());
    }
    if text.len() > MAX_PATH_BYTES {
        return Err(format!("`path` has more than {MAX_PATH_BYTES} bytes"));
    }
    Ok(format!("/{}", segments.join("/")))
}

fn subnets(value: &Data) -> Result<Vec<IpNet>, String> {
    items(value).iter().map(|item| subnet(&text(item))).collect()
}

/// The loader has replaced the path of a file by its content.
fn page(value: &Data) -> Result<Arc<str>, String> {
    match (value, value.get("content")) {
        (Data::Map(map), Some(Data::Text(content))) if map.len() == 1 && content.len() <= MAX_PAGE_BYTES => {
            Ok(content.as_str().into())
        }
        _ => Err(format!(
            "`{PAGE_KEY}` is the path of a file or `{{content: HTML}}`, of up to {} KiB",
            MAX_PAGE_BYTES >> 10
        )),
    }
}

fn items(value: &Data) -> &[Data] {
    match value {
        Data::List(list) => list,
        one => std::slice::from_ref(one),
    }
}

/// A scalar as text: the value of a variable is one, too.
fn text(value: &Data) -> String {
    match value {
        Data::Text(text) => text.clone(),
        Data::Int(number) => number.to_string(),
        Data::Bool(flag) => flag.to_string(),
        _ => String::new(),
    }
}

/// Reads each route of the key's value, and one more than [`MAX_ROUTES`] at most.
pub(crate) fn parse(value: &Data) -> Vec<Result<Route, Mistake>> {
    items(value).iter().take(MAX_ROUTES + 1).map(Route::parse).collect()
}

impl Route {
    /// The route as it is written: without the port that [`Self::with_default_port`] adds.
    fn parse(value: &Data) -> Result<Self, Mistake> {
        let mut route = Self { path: "/".to_owned(), ..Self::default() };
        match value {
            Data::Text(name) => route.host = host::parse(name).map_err(|why| mistake("", why))?,
            Data::Map(map) => {
                for (key, value) in map {
                    route.set(key, value).map_err(|why| mistake(key, why))?;
                }
            }
            _ => {
                let forms = "write a host name, a route such as `{host: NAME, path: /api}`, or a list of both";
                return Err(mistake("", forms));
            }
        }
        route.check_host()?;
        route.check_redirect(value)?;
        if route.preflight && route.basic_auth.is_none() && route.forward_auth.is_none() {
            return Err(mistake("preflight", "`preflight` has no effect without `basic_auth` or `forward_auth`"));
        }
        Ok(route)
    }

    fn check_host(&self) -> Result<(), Mistake> {
        if self.host.is_empty() {
            return Err(mistake("", "`host` is missing"));
        }
        if self.tls == Tls::Auto && !host::is_local(&self.host) && !host::is_public(&self.host) {
            let text = format!(
                "{} gets no certificate by ACME; write `tls: {{certificate: SECRET, key: SECRET}}` or `tls: none`",
                self.host
            );
            return Err(mistake("host", text));
        }
        Ok(())
    }

    fn check_redirect(&self, written: &Data) -> Result<(), Mistake> {
        let Some(target) = &self.redirect else { return Ok(()) };
        if *target == self.host || target.starts_with('*') {
            return Err(mistake("redirect", "`redirect` names one other host"));
        }
        for key in ["port", "protocol", "strip_path", "sticky", "compress", "preflight", PAGE_KEY] {
            if written.get(key).is_some() {
                return Err(mistake(key, format!("`{key}` has no effect with `redirect`")));
            }
        }
        Ok(())
    }

    /// Gives a route that needs a port and names none the one TCP port that the service names elsewhere.
    pub(crate) fn with_default_port(self, ports: &BTreeSet<u16>) -> Result<Self, Mistake> {
        if self.redirect.is_some() || self.port.is_some() {
            return Ok(self);
        }
        if ports.len() > 1 {
            return Err(mistake("", "the service has several ports; choose one with `{host: NAME, port: PORT}`"));
        }
        Ok(Self { port: ports.first().copied(), ..self })
    }

    fn set(&mut self, key: &str, value: &Data) -> Result<(), String> {
        let word = text(value);
        let secret = |value: Option<&Data>| value.map(text).filter(|name| !name.is_empty());
        let flag = || word.parse().map_err(|_| format!("`{key}` is `true` or `false`"));
        match (key, word.as_str()) {
            ("host", name) => self.host = host::parse(name)?,
            ("redirect", name) => self.redirect = Some(host::parse(name)?),
            ("path", prefix) => self.path = path(prefix)?,
            ("strip_path", _) => self.strip_path = flag()?,
            ("sticky", _) => self.sticky = flag()?,
            ("compress", _) => self.compress = flag()?,
            ("port", number) => self.port = Some(port(number)?),
            ("protocol", "http" | "h2c" | "https") => {
                self.h2c = word == "h2c";
                self.https = word == "https";
            }
            ("protocol", _) => return Err("`protocol` is `http`, `https`, or `h2c` for gRPC".to_owned()),
            ("tls", "auto") => self.tls = Tls::Auto,
            ("tls", "none") => self.tls = Tls::None,
            ("tls", _) => match (value, secret(value.get("certificate")), secret(value.get("key"))) {
                (Data::Map(map), Some(certificate), Some(key)) if map.len() == 2 => {
                    self.tls = Tls::Own { certificate, key }
                }
                _ => return Err("`tls` is `auto`, `none` or `{certificate: SECRET, key: SECRET}`".to_owned()),
            },
            ("allow", _) => self.allow = Some(subnets(value)?),
            ("deny", _) => self.deny = subnets(value)?,
            ("rate_limit", limit) => self.rate_limit = Some(limit.parse()?),
            ("preflight", _) => self.preflight = flag()?,
            (PAGE_KEY, _) => self.unavailable_page = Some(page(value)?),
            ("basic_auth", _) => self.basic_auth = Some(secret(Some(value)).ok_or("`basic_auth` names a secret")?),
            ("forward_auth", _) => {
                self.forward_auth = Some(ForwardAuth::parse(value).map_err(|why| format!("`{key}`: {why}"))?)
            }
            ("headers", _) => self.headers = headers::parse(value).map_err(|why| format!("`{key}`: {why}"))?,
            _ => return Err(unknown_key(key, &KEYS)),
        }
        Ok(())
    }

    /// The keys of the secrets that the route needs.
    pub fn secrets(&self) -> impl Iterator<Item = &String> {
        let own = if let Tls::Own { certificate, key } = &self.tls { Some([certificate, key]) } else { None };
        own.into_iter().flatten().chain(&self.basic_auth)
    }

    /// Whether the route has `deny` or `rate_limit`.
    pub fn limits_clients(&self) -> bool {
        !self.deny.is_empty() || self.rate_limit.is_some()
    }

    /// Whether the route serves only some clients.
    pub fn is_restricted(&self) -> bool {
        self.restrictions() != Restrictions::default()
    }

    /// What keeps strangers from the route.
    pub fn restrictions(&self) -> Restrictions<'_> {
        // Without `..`, so that a new key must be judged here.
        let Self {
            allow,
            basic_auth,
            forward_auth,
            preflight,
            deny: _,
            rate_limit: _,
            unavailable_page: _,
            host: _,
            path: _,
            strip_path: _,
            port: _,
            h2c: _,
            https: _,
            tls: _,
            redirect: _,
            sticky: _,
            compress: _,
            headers: _,
        } = self;
        Restrictions {
            allow: allow.as_deref(),
            basic_auth: basic_auth.as_ref(),
            forward_auth: forward_auth.as_ref(),
            preflight: *preflight,
        }
    }

    /// Replaces the restrictions.
    pub fn restrict(&mut self, Restrictions { allow, basic_auth, forward_auth, preflight }: Restrictions<'_>) {
        self.allow = allow.map(Vec::from);
        self.basic_auth = basic_auth.cloned();
        self.forward_auth = forward_auth.cloned();
        self.preflight = preflight;
    }

    /// Whether its host and path, or its wildcard and prefix, match the requests of another route.
    pub fn covers(&self, other: &Self) -> bool {
        let rest = other.path.strip_prefix(self.path.trim_end_matches('/'));
        (self.host == other.host || host::wildcard(&other.host).as_ref() == Some(&self.host))
            && rest.is_some_and(|it| it.is_empty() || it.starts_with('/'))
    }

    /// Whether the route has a key that 0.2.0 lacks.
    pub fn has_newer_keys(&self) -> bool {
        self.forward_auth.is_some() || self.https || self.sticky || self.compress || !self.headers.is_empty()
    }

    /// Whether the route has a key that 0.4.0 lacks.
    pub fn has_keys_of_0_5(&self) -> bool {
        self.limits_clients() || self.preflight || self.unavailable_page.is_some()
    }

    /// The route as a file has it.
    pub(crate) fn to_data(&self) -> Data {
        let text = |value: &dyn ToString| Data::Text(value.to_string());
        let tls = match &self.tls {
            Tls::Auto => None,
            Tls::None => Some(text(&"none")),
            Tls::Own { certificate, key } => {
                Some(Data::Map([("certificate".into(), text(certificate)), ("key".into(), text(key))].into()))
            }
        };
        let values: [_; KEYS.len()] = [
            Some(text(&self.host)),
            Some(text(&self.path)),
            self.strip_path.then_some(Data::Bool(true)),
            self.port.map(|port| Data::Int(port.into())),
            self.h2c.then(|| text(&"h2c")).or(self.https.then(|| text(&"https"))),
            tls,
            self.redirect.clone().map(Data::Text),
            self.allow.as_ref().map(|all| Data::List(all.iter().map(|it| text(it)).collect())),
            self.basic_auth.clone().map(Data::Text),
            self.forward_auth.as_ref().map(ForwardAuth::to_data),
            self.sticky.then_some(Data::Bool(true)),
            self.compress.then_some(Data::Bool(true)),
            (!self.headers.is_empty())
                .then(|| Data::Map(self.headers.iter().map(|(name, it)| (name.clone(), text(it))).collect())),
            (!self.deny.is_empty()).then(|| Data::List(self.deny.iter().map(|subnet| text(subnet)).collect())),
            self.rate_limit.map(|limit| text(&limit)),
            self.preflight.then_some(Data::Bool(true)),
            self.unavailable_page.as_ref().map(|page| Data::Map([("content".into(), text(page))].into())),
        ];
        Data::Map(KEYS.into_iter().zip(values).filter_map(|(key, value)| Some((key.to_owned(), value?))).collect())
    }

    /// Host and path, which identify the route.
    pub fn place(&self) -> (&str, &str) {
        (&self.host, &self.path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::ServiceSpec;

    #[test]
    fn routes_are_read_as_they_were_set() {
        let plain = Route { host: "a.test".into(), path: "/a".into(), ..Route::default() };
        let tls = Tls::Own { certificate: "c".into(), key: "k".into() };
        let allow = Some(vec![subnet("::1").unwrap()]);
        let routes = [
            Route { redirect: Some("b.test".into()), tls: Tls::None, ..plain.clone() },
            Route {
                forward_auth: Some(ForwardAuth::parse(&Data::Text("auth:81/a".into())).unwrap()),
                headers: [("a".into(), "b".into()), ("server".into(), String::new())].into(),
                https: true,
                sticky: true,
                compress: true,
                deny: vec![subnet("10.0.0.0/8").unwrap()],
                rate_limit: "9/m".parse().ok(),
                preflight: true,
                unavailable_page: Some("<p>$5".into()),
                ..plain.clone()
            },
            Route { strip_path: true, port: Some(81), h2c: true, tls, allow, basic_auth: Some("u".into()), ..plain },
        ];
        let mut spec = ServiceSpec::default();
        spec.set_routes(&routes);
        assert_eq!(spec.routes().unwrap(), routes);
    }

    #[test]
    fn paths_have_one_form() {
        assert_eq!(["/", "/a/", "//a//b"].map(|it| path(it).unwrap()), ["/", "/a", "/a/b"]);
        assert!(["", "a", "/a/*", "/a?b", "/a/..", "/a%2f"].iter().all(|it| path(it).is_err()));
    }
}
