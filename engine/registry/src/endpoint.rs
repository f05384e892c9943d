//! One server for one repository.

use crate::tls::Trust;

/// The protocol of a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scheme {
    Https,
    Http,
    /// https when the server has it, http otherwise: hosts that the user declared insecure, and this one.
    Either,
}

/// The purpose of a request, for mirrors that serve only some.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Resolving a tag.
    Tag,
    /// Fetching by digest, which verifies a mirror's answer.
    Digest,
    /// Writing. Also login and search, which only the registry itself answers.
    Push,
}

/// A registry or one of its mirrors, with the name that it has for the repository.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Endpoint {
    /// `host[:port]`.
    pub(crate) host: String,
    pub(crate) scheme: Scheme,
    /// The path before the repository: `/v2`, or another one for gateways.
    pub(crate) prefix: String,
    pub(crate) repository: String,
    /// The registry that a mirror must answer for, as `?ns=`.
    pub(crate) namespace: Option<String>,
    pub(crate) mirror: bool,
    pub(crate) trust: Trust,
    /// Sent with each request to this host, and to no other.
    pub(crate) headers: Vec<(String, String)>,
    /// `host[:port]` of token servers that are asked at any address.
    pub(crate) token_servers: Vec<String>,
    /// It counts as insecure if its name leads to this host.
    pub(crate) may_be_local: bool,
}

impl Endpoint {
    /// The same server, when its name has led to this host.
    pub(crate) fn on_loopback(&self, name: &str) -> Self {
        let trust = Trust { unverified: true, loopback_name: Some(name.to_owned()), ..self.trust.clone() };
        Self { scheme: Scheme::Either, trust, ..self.clone() }
    }

    /// Whether the user allowed passwords without encryption.
    pub(crate) fn insecure(&self) -> bool {
        self.trust.unverified || self.scheme != Scheme::Https
    }
}
