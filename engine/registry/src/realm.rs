//! Whether a token server that a registry names gets credentials.
//!
//! The registry chooses the realm of a challenge, and may be untrusted. Docker Hub's tokens come from another host, so other hosts must be
//! possible; encryption and addresses decide.

use reqwest::Url;

use crate::address::{Reach, Zone};
use crate::transport::shown;

/// The registry that asks for credentials to be sent to a token server.
#[derive(Debug, Clone)]
pub(crate) struct Asker<'a> {
    pub(crate) url: &'a Url,
    pub(crate) zone: Zone,
    /// The user allowed passwords without encryption for this registry.
    pub(crate) insecure: bool,
    /// `host[:port]` of the token servers that the user allowed for it.
    pub(crate) token_servers: &'a [String],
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

/// Judges a realm by its address, or by `zone`, to which its name has led. The reach in the verdict holds when it is looked up again.
pub(crate) fn judge(realm: &Url, zone: Zone, asker: &Asker<'_>) -> Verdict {
    let host = realm.host_str().unwrap_or_default();
    if !matches!(realm.scheme(), "http" | "https") || host.is_empty() {
        return Verdict::Refused(format!("names no server: {}", crate::answer::printable(realm.as_str())));
    }
    let zone = host.trim_matches(['[', ']']).parse().map_or(zone, Zone::classify);
    let with_port = format!("{host}:{}", realm.port_or_known_default().unwrap_or_default());
    let is_allowed = asker.token_servers.iter().any(|server| server.eq_ignore_ascii_case(host) || server.eq_ignore_ascii_case(&with_port))
        // A registry that the user configured at a link-local address may be its own token server.
        || (asker.url.host_str() == Some(host) && asker.zone == Zone::LinkLocal);
    let (trusted, redirected) = if is_allowed {
        (Reach::Configured, Reach::Configured)
    } else {
        (Reach::Trusted(asker.zone), Reach::Redirected(asker.zone))
    };
    let remedy = format!(
        "to allow that, set `token_servers = [\"{}\"]` for {} in /etc/orch/registries.toml",
        shown(realm),
        crate::login::canonical_host(&shown(asker.url))
    );
    if !redirected.allows(zone) {
        return Verdict::Refused(format!("names {host}, where a registry must not send its clients; {remedy}"));
    }
    if !trusted.allows(zone) {
        let reason = format!("{host}, which issues its tokens, is at a private address; {remedy}");
        return Verdict::Anonymous(redirected, reason);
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
        judge(&Url::parse(realm).unwrap(), Zone::Public, &Asker { url: &url, zone, insecure, token_servers: &[] })
    }

    #[test]
    fn private_token_server_of_a_public_registry_gets_a_login_only_when_allowed() {
        let (url, realm) = (Url::parse("https://registry.test").unwrap(), Url::parse("https://git.test/jwt").unwrap());
        let verdict = |zone, allowed: &str| {
            let token_servers = &[allowed.to_owned()];
            judge(&realm, zone, &Asker { url: &url, zone: Zone::Public, insecure: false, token_servers })
        };
        let Verdict::Anonymous(reach, reason) = verdict(Zone::Private, "git.test:8443") else { panic!() };
        assert!(reach.allows(Zone::Private));
        assert!(reason.contains(r#"`token_servers = ["git.test"]` for registry.test"#), "{reason}");
        assert!(matches!(verdict(Zone::Loopback, "other.test"), Verdict::Refused(_)));
        for (zone, allowed) in [(Zone::Private, "git.test"), (Zone::Loopback, "git.test:443")] {
            assert_eq!(verdict(zone, allowed), Verdict::Credentials(Reach::Configured));
        }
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
