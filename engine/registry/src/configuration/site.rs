//! Servers and rules, as the configuration files describe them.

use std::path::PathBuf;

use reqwest::Url;

use crate::endpoint::{Purpose, Scheme};
use crate::tls::Trust;

/// A server that has repositories of some registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Site {
    /// `host[:port]`.
    pub(crate) host: String,
    pub(crate) scheme: Scheme,
    pub(crate) prefix: String,
    /// The path that replaces the rule's path at this server.
    pub(crate) path: Option<String>,
    /// The server needs the name of the registry in each request.
    pub(crate) namespace: bool,
    pub(crate) uses: Uses,
    pub(crate) trust: Trust,
    pub(crate) headers: Vec<(String, String)>,
}

/// The requests that a server may receive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Uses {
    pub(crate) tags: bool,
    pub(crate) digests: bool,
    pub(crate) push: bool,
}

impl Uses {
    pub(crate) const ALL: Self = Self { tags: true, digests: true, push: true };
    pub(crate) const PULL: Self = Self { tags: true, digests: true, push: false };

    pub(crate) fn allow(self, purpose: Purpose) -> bool {
        match purpose {
            Purpose::Tag => self.tags,
            Purpose::Digest => self.digests,
            Purpose::Push => self.push,
        }
    }
}

impl Site {
    /// A server with the protocol's usual paths.
    pub(crate) fn new(host: &str, scheme: Scheme, uses: Uses) -> Self {
        Self {
            host: host.to_ascii_lowercase(),
            scheme,
            prefix: "/v2".to_owned(),
            path: None,
            namespace: false,
            uses,
            trust: Trust::default(),
            headers: Vec::new(),
        }
    }

    /// From `[scheme://]host[:port][/path]`; the path comes before `/v2`, as some gateways want it.
    pub(crate) fn parse(text: &str, uses: Uses) -> Result<Self, String> {
        let full = if text.contains("://") { text.to_owned() } else { format!("https://{text}") };
        let url = Url::parse(&full).map_err(|error| format!("{text:?} is no address of a server: {error}"))?;
        let scheme = match url.scheme() {
            "https" => Scheme::Https,
            "http" => Scheme::Http,
            other => return Err(format!("{text:?} begins with {other}://; http:// and https:// are possible")),
        };
        let Some(host) = url.host_str().filter(|host| !host.is_empty()) else {
            return Err(format!("{text:?} names no host"));
        };
        if !url.username().is_empty() || url.password().is_some() {
            return Err(format!("the address of {host} has a password in it; use `orch login {host}`"));
        }
        let host = url.port().map_or_else(|| host.to_owned(), |port| format!("{host}:{port}"));
        let mut site = Self::new(&host, scheme, uses);
        site.prefix = format!("{}/v2", url.path().trim_end_matches('/').trim_end_matches("/v2"));
        Ok(site)
    }
}

/// The repositories that a rule applies to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Pattern {
    /// `host[:port]`, or the end of host names with its first dot when `any_host_below`.
    host: String,
    any_host_below: bool,
    path: String,
}

impl Pattern {
    /// `host[:port][/path]`, `*.domain`, or `*` for all.
    pub(crate) fn new(text: &str) -> Self {
        let (host, path) = text.trim_end_matches('/').split_once('/').unwrap_or((text.trim_end_matches('/'), ""));
        let below = host.strip_prefix('*');
        Self {
            host: crate::login::canonical_host(below.unwrap_or(host)),
            any_host_below: below.is_some(),
            path: path.to_owned(),
        }
    }

    /// The rest of the repository's path below the rule's path.
    pub(crate) fn rest<'a>(&self, registry: &str, repository: &'a str) -> Option<&'a str> {
        let host = if self.any_host_below { registry.ends_with(&self.host) } else { registry == self.host };
        let rest = repository.strip_prefix(self.path.as_str()).filter(|_| host)?;
        if self.path.is_empty() || rest.is_empty() { Some(rest) } else { rest.strip_prefix('/') }
    }

    /// More specific rules precede less specific ones.
    pub(crate) fn precision(&self) -> (bool, usize) {
        (!self.any_host_below, self.host.len() + self.path.len())
    }

    /// Whether it matches this host.
    pub(crate) fn is_host(&self, host: &str) -> bool {
        !self.any_host_below && self.path.is_empty() && self.host == crate::login::canonical_host(host)
    }
}

/// One file's rule for some repositories.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Rule {
    pub(crate) pattern: Pattern,
    /// Asked before the registry, in this order.
    pub(crate) mirrors: Vec<Site>,
    /// The registry itself, when it is elsewhere than its name says.
    pub(crate) server: Option<Site>,
    pub(crate) insecure: bool,
    pub(crate) blocked: bool,
    /// The file that contains the rule.
    pub(crate) file: PathBuf,
}

impl Rule {
    pub(crate) fn new(pattern: &str, file: PathBuf) -> Self {
        Self {
            pattern: Pattern::new(pattern),
            mirrors: Vec::new(),
            server: None,
            insecure: false,
            blocked: false,
            file,
        }
    }
}
