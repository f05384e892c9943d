//! Whether a token server that a registry names gets credentials.
//!
//! The registry chooses the realm of a challenge, and may be untrusted. Docker Hub's tokens come from another host, so other hosts must be
//! possible; encryption and addresses decide.

use reqwest::Url;

use crate::address::{Reach, Zone};

/// The registry that asks for credentials to be sent to a token server.
#[derive(Debug, Clone)]
pub(crate) struct Asker<'a> {
    pub(crate) url: &'a Url,
    pub(crate) zone: Zone,
    /// The user allowed passwords without encryption for this registry.
    pub(crate) insecure: bool,
}

/// The decision whether a realm may be asked for a token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// With credentials, as far as its name resolves to an address within this reach.
    Credentials(Reach),
    /// Without them, for this reason.
    Anonymous(Reach, String),
    /// Not at all, for this reason.
    Refused(String),
}

/// Judges a realm by its address. Names are resolved when connecting, by the reach in the verdict.
pub(crate) fn judge(realm: &Url, asker: &Asker<'_>) -> Verdict {
    let host = realm.host_str().unwrap_or_default();
    if !matches!(realm.scheme(), "http" | "https") || host.is_empty() {
        return Verdict::Refused(format!(
            "it names no server for tokens: {}",
            crate::answer::printable(realm.as_str())
        ));
    }
    let literal = host.trim_start_matches('[').trim_end_matches(']').parse().ok().map(Zone::classify);
    let same_host = asker.url.host_str() == Some(host);
    let (trusted, redirected) = (Reach::Trusted(asker.zone), Reach::Redirected(asker.zone));
    // A registry that the user configured at a link-local address may be its own token server.
    let own = same_host && asker.zone == Zone::LinkLocal;
    let (trusted, redirected) = if own { (Reach::Configured, Reach::Configured) } else { (trusted, redirected) };
    if literal.is_some_and(|zone| !redirected.allows(zone)) {
        return Verdict::Refused(format!(
            "it wants tokens fetched from {host}, where a registry must not send its clients"
        ));
    }
    if literal.is_some_and(|zone| !trusted.allows(zone)) {
        return Verdict::Anonymous(redirected, format!("{host}, which issues its tokens, is at a private address"));
    }
    if realm.scheme() == "http" && !asker.insecure {
        return Verdict::Anonymous(redirected, format!("{host}, which issues its tokens, has no encryption"));
    }
    Verdict::Credentials(trusted)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(registry: &str, zone: Zone, insecure: bool, realm: &str) -> Verdict {
        let url = Url::parse(registry).unwrap();
        judge(&Url::parse(realm).unwrap(), &Asker { url: &url, zone, insecure })
    }

    #[test]
    fn credentials_are_not_sent_where_others_can_read_them() {
        let public = |realm: &str| verdict("https://registry.test", Zone::Public, false, realm);
        assert_eq!(public("https://auth.test/token"), Verdict::Credentials(Reach::Trusted(Zone::Public)));
        assert_eq!(public("https://registry.test/token"), Verdict::Credentials(Reach::Trusted(Zone::Public)));
        for anonymous in ["http://auth.test/token", "http://registry.test/token", "https://10.0.0.1/token"] {
            assert!(matches!(public(anonymous), Verdict::Anonymous(..)), "{anonymous}");
        }
        for refused in [
            "https://169.254.169.254/latest",
            "http://[fd00:ec2::254]/latest",
            "https://127.0.0.1:2376/",
            "file:///etc/passwd",
            "data:text/plain,x",
        ] {
            assert!(matches!(public(refused), Verdict::Refused(_)), "{refused}");
        }
    }

    #[test]
    fn a_registry_in_a_private_network_may_have_its_token_server_there() {
        let private = verdict("https://10.0.0.2", Zone::Private, false, "https://10.0.0.1/token");
        assert_eq!(private, Verdict::Credentials(Reach::Trusted(Zone::Private)));
        let insecure = verdict("http://127.0.0.1:5000", Zone::Loopback, true, "http://127.0.0.1:5001/token");
        assert_eq!(insecure, Verdict::Credentials(Reach::Trusted(Zone::Loopback)));
        let metadata = verdict("http://127.0.0.1:5000", Zone::Loopback, true, "http://169.254.169.254/token");
        assert!(matches!(metadata, Verdict::Refused(_)));
    }
}
