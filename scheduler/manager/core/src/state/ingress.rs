//! The settings and certificates of the ingress. Its routes are part of the services.

use std::collections::{BTreeMap, BTreeSet};

use orch_assignment::KeyedChain;
use orch_spec::StoredTime;
use orch_spec::ingress::{IpNet, host};
use orch_spec::model::ContentBytes;
use serde::{Deserialize, Serialize};

/// Minutes between failed orders. Let's Encrypt allows five failures an hour for each name.
const RETRY_MINUTES: [u64; 9] = [1, 5, 15, 30, 60, 120, 240, 480, 1440];
/// The longest pause that a CA asks for, milliseconds: the limits of Let's Encrypt count a week.
const LONGEST_PAUSE_MS: u64 = 7 * 24 * 3_600_000;

/// The settings and certificates of the ingress.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ingress {
    /// What `ingress update` sets.
    pub settings: IngressSettings,
    /// The ACME account, whose key serves at every CA.
    pub account: Option<AcmeAccount>,
    /// The local CA.
    pub authority: Option<KeyedChain>,
    /// By host. They outlive their routes until they expire: CAs limit repeated orders.
    pub certificates: BTreeMap<String, HostCertificate>,
    /// By stack, the services that `forward_auth` names. Their tasks are drained like those with routes: a proxy must not ask the next
    /// container that gets the address.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub login_services: BTreeMap<String, BTreeSet<String>>,
}

/// The settings of all nodes' proxies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct IngressSettings {
    /// The port of HTTP.
    pub http_port: u16,
    /// The port of HTTPS.
    pub https_port: u16,
    /// Clients whose forwarding headers count.
    pub trusted_proxies: Vec<IpNet>,
    /// The URL of the ACME CA.
    pub acme_directory: String,
    /// The roots for its HTTPS, PEM; empty = those of the host.
    pub acme_ca: String,
    /// The contact of the account; may be empty.
    pub acme_email: String,
    /// The account at the CA's operator, for a CA that demands one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub acme_binding: Option<ExternalAccount>,
}

/// The credentials of an external account binding (EAB).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExternalAccount {
    /// The key ID.
    pub id: String,
    /// The HMAC key.
    pub key: ContentBytes,
}

impl IngressSettings {
    /// Whether the proxies listen on this port.
    pub(crate) fn has_port(&self, port: u16) -> bool {
        [self.http_port, self.https_port].contains(&port)
    }
}

impl Default for IngressSettings {
    fn default() -> Self {
        Self {
            http_port: 80,
            https_port: 443,
            trusted_proxies: Vec::new(),
            acme_directory: "https://acme-v02.api.letsencrypt.org/directory".to_owned(),
            acme_ca: String::new(),
            acme_email: String::new(),
            acme_binding: None,
        }
    }
}

/// The key of an account at an ACME CA.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct AcmeAccount {
    /// PKCS #8.
    pub key: ContentBytes,
    /// Of its public half, as in RFC 7638.
    pub thumbprint: String,
    /// The key ID of the external account to which it is bound; empty if there is none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub binding: String,
}

/// The certificate of a host, and the orders for the next one.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostCertificate {
    /// The latest one.
    pub issued: Option<IssuedCertificate>,
    /// Why the last order has failed.
    pub error: String,
    /// Failed orders in a row.
    pub failures: usize,
    /// The time of the next order after a failure, milliseconds since the epoch.
    pub retry_at: u64,
    /// A person has asked for an order.
    pub is_requested: bool,
    /// The token of the order in progress; empty if there is none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub token: String,
    /// When the CA wants the certificate to be renewed, milliseconds since the epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub renew_at: Option<u64>,
}

/// A certificate. Times are milliseconds since the epoch.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct IssuedCertificate {
    /// Chain and key.
    pub pair: KeyedChain,
    /// When it arrived. CAs backdate their own time.
    pub issued_at: u64,
    /// The end of its validity.
    pub not_after: u64,
    /// The ACME directory at that time.
    pub directory: String,
}

/// A change of the [`Ingress`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IngressCommand {
    /// Replaces the settings.
    Configure(IngressSettings),
    /// Records the account, unless there is one.
    Account(AcmeAccount),
    /// Replaces the account.
    NewAccount(AcmeAccount),
    /// Records the token that the proxies answer for this host.
    Token(String, String),
    /// Sets the time of the next order for this host, milliseconds since the epoch.
    Schedule(String, u64),
    /// Records the local CA, unless there is one.
    Authority(KeyedChain),
    /// Asks for an order for this host.
    Renew(String),
    /// Records the outcome of an order for this host.
    Ordered(String, Result<IssuedCertificate, String>),
}

impl HostCertificate {
    pub(crate) fn record(&mut self, outcome: &Result<IssuedCertificate, String>, now: u64, longest_pause_minutes: u64) {
        let pause = RETRY_MINUTES[self.failures.min(RETRY_MINUTES.len() - 1)].min(longest_pause_minutes);
        *self = match outcome {
            Ok(issued) => Self { issued: Some(issued.clone()), ..Self::default() },
            Err(error) => Self {
                issued: self.issued.take(),
                error: error.clone(),
                failures: self.failures + 1,
                retry_at: now + pause * 60_000,
                ..Self::default()
            },
        };
    }

    pub(crate) fn schedule(&mut self, at: u64) {
        if self.failures > 0 { self.retry_at = at } else { self.renew_at = Some(at) }
    }
}

impl Ingress {
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// The tokens of the orders in progress, by host.
    pub(crate) fn tokens(&self) -> BTreeMap<String, String> {
        let open = self.certificates.iter().filter(|(_, certificate)| !certificate.token.is_empty());
        open.map(|(host, certificate)| (host.clone(), certificate.token.clone())).collect()
    }

    /// The time of the next order for a host, milliseconds since the epoch: the one that its CA has named, else when a third of its
    /// certificate's life is left. One that a clock has dated in the future is replaced at once.
    pub fn next_order(&self, name: &str, now_ms: u64) -> u64 {
        let Some(known) = self.certificates.get(name).filter(|known| !known.is_requested) else { return 0 };
        let usable = known
            .issued
            .as_ref()
            .filter(|issued| host::is_local(name) || issued.directory == self.settings.acme_directory);
        // No pause is longer, so a later time comes from a wrong clock.
        let failed_at = known.retry_at.saturating_sub(LONGEST_PAUSE_MS);
        match usable {
            Some(it) if known.failures == 0 && StoredTime::of(it.issued_at).read(now_ms).is_none() => 0,
            Some(it) if known.failures == 0 => {
                known.renew_at.unwrap_or(it.not_after - it.not_after.saturating_sub(it.issued_at) / 3)
            }
            _ => StoredTime::of(failed_at).read(now_ms).map_or(0, |_| known.retry_at),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn orders_back_off_and_renew_with_a_third_left() {
        const HOST: &str = "shop.example.com";
        let mut ingress = Ingress::default();
        let directory = ingress.settings.acme_directory.clone();
        let mut after = |outcome| {
            ingress.certificates.entry(HOST.to_owned()).or_default().record(&outcome, 0, 1440);
            ingress.next_order(HOST, 100)
        };
        assert_eq!(
            [(); 10].map(|()| after(Err("no".to_owned())) / 60_000),
            [1, 5, 15, 30, 60, 120, 240, 480, 1440, 1440]
        );
        let empty = Arc::new(ContentBytes(Vec::new()));
        let pair = KeyedChain { chain: empty.clone(), key: empty };
        assert_eq!(after(Ok(IssuedCertificate { pair, issued_at: 100, not_after: 1000, directory })), 700);
        ingress.certificates.get_mut(HOST).unwrap().schedule(300);
        assert_eq!(ingress.next_order(HOST, 100), 300);
        ingress.settings.acme_directory.push('2');
        assert_eq!(ingress.next_order(HOST, 100), 0, "a certificate of a staging authority is replaced");
    }
}
