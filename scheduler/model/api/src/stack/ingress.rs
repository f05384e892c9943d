//! The ingress: its routes, settings and requests.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A route.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RouteView {
    /// A name, or `*.` and one.
    pub host: String,
    /// The prefix of its paths.
    pub path: String,
    /// Where it answers.
    pub url: String,
    /// Its stack.
    pub stack: String,
    /// Its service.
    pub service: String,
    /// The port of the containers; `None` for a redirect, and until a node has read it from the image.
    pub port: Option<u16>,
    /// The host to which it sends clients.
    pub redirect: Option<String>,
    /// Containers that get requests.
    pub ready: usize,
    /// Replicas of the service.
    pub total: usize,
    /// That of its host.
    pub certificate: CertificateView,
    /// Why it does not work, apart from its certificate.
    pub problems: Vec<String>,
}

/// The certificate of a host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct CertificateView {
    /// `acme`, `local`, `secret` or `none`.
    pub source: String,
    /// Whether it is served.
    pub state: CertificateState,
    /// The end of its validity, RFC 3339; empty if there is none.
    pub not_after: String,
    /// Why it cannot be used, or why the last order has failed, also that of a renewal.
    pub error: String,
    /// The time of the next order, RFC 3339; empty if there is none, or it is in progress.
    pub next_attempt: String,
}

/// Whether a host has a certificate.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum CertificateState {
    /// It has a valid one.
    Ready,
    /// It has none yet, and an order is in progress.
    Pending,
    /// It has no valid one.
    Failed,
    /// It needs none.
    #[default]
    None,
}

/// The settings of all nodes' proxies.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct IngressView {
    /// The port of HTTP.
    pub http_port: u16,
    /// The port of HTTPS.
    pub https_port: u16,
    /// The URL of the ACME CA.
    pub acme_directory: String,
    /// The roots for its HTTPS, PEM; empty = those of the host.
    pub acme_ca: String,
    /// The contact of the account.
    pub acme_email: String,
    /// The key ID of the external account; empty if there is none.
    #[serde(default)]
    pub acme_eab_kid: String,
    /// Subnets whose forwarding headers count.
    pub trusted_proxies: Vec<String>,
    /// The certificate of the local CA, PEM; empty until it is needed.
    pub local_authority: String,
    /// The nodes that do not serve a port, with the reason.
    pub problems: Vec<String>,
}

/// A change of the fields of an [`IngressView`]. Missing ones stay, and an empty text sets the default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct IngressUpdate {
    pub http_port: Option<u16>,
    pub https_port: Option<u16>,
    pub acme_directory: Option<String>,
    pub acme_ca: Option<String>,
    pub acme_email: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub acme_eab_kid: Option<String>,
    /// The HMAC key of that external account, Base64. No view shows it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub acme_eab_hmac_key: Option<String>,
    pub trusted_proxies: Option<Vec<String>>,
}

/// Selects the requests of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct RequestQuery {
    /// The `last` of an earlier answer.
    pub after: u64,
    /// Only those for this name or wildcard.
    pub host: Option<String>,
}

/// The latest requests of a node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Requests {
    /// Where the next query continues.
    pub last: u64,
    /// The oldest first.
    pub requests: Vec<RequestLine>,
}

/// A request that has ended.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RequestLine {
    /// Its end, RFC 3339 with six digits.
    pub time: String,
    /// The host name of the node that has received it.
    pub node: String,
    /// The address of the client.
    pub client: String,
    /// The name that it has asked for.
    pub host: String,
    /// Its method.
    pub method: String,
    /// The first 256 bytes of its path, without the query.
    pub path: String,
    /// The status of the answer; 499 = the client has left before it.
    pub status: u16,
    /// The size of the answer's body.
    pub bytes: u64,
    /// From its head to the end of the answer.
    pub duration_ms: f64,
    /// The container that was asked; empty if the proxy has answered.
    pub container: String,
    /// Why the proxy has refused it; empty otherwise.
    #[serde(default)]
    pub reason: String,
    /// The stack of its route; empty if it has none.
    #[serde(default)]
    pub stack: String,
}

/// Which requests of a stack are wanted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct StackRequestQuery {
    /// The `last` of an earlier answer, as `NODE:NUMBER,NODE:NUMBER`.
    pub after: String,
    /// Only those for this name or wildcard.
    pub host: Option<String>,
}

impl StackRequestQuery {
    /// The query that continues after the `last` of an earlier answer.
    pub fn continuing(last: &BTreeMap<String, u64>, host: Option<String>) -> Self {
        let cursors: Vec<String> = last.iter().map(|(node, number)| format!("{node}:{number}")).collect();
        Self { after: cursors.join(","), host }
    }

    /// The part for one node.
    pub fn for_node(&self, node: &str) -> RequestQuery {
        let after = self.after.split(',').find_map(|cursor| cursor.strip_prefix(node)?.strip_prefix(':')?.parse().ok());
        RequestQuery { after: after.unwrap_or(0), host: self.host.clone() }
    }
}

/// The latest requests of a stack on all nodes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct StackRequests {
    /// By the ID of each node that has answered, where the next query continues.
    pub last: BTreeMap<String, u64>,
    /// Node after node, the oldest first.
    pub requests: Vec<RequestLine>,
    /// By host name, why the requests of a node are missing.
    pub missing: BTreeMap<String, String>,
}
