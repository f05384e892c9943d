//! Allowed targets of redirects, by their address. The addresses of names are checked when connecting.

use reqwest::Url;

use crate::address::{Reach, Zone};

/// As many as browsers follow at most; real registries need one or two.
pub(crate) const MAX_REDIRECTS: usize = 10;

/// The next place of a redirect from `from`, or why it is not followed. `allows_http` lets it lead from https to http.
pub(crate) fn target(from: &Url, location: &str, reach: Reach, allows_http: bool) -> Result<Url, String> {
    let url = from.join(location).map_err(|_| "to something that is no address".to_owned())?;
    let host = url.host_str().unwrap_or_default().to_owned();
    match url.scheme() {
        "https" => {}
        "http" if allows_http || from.scheme() == "http" => {}
        "http" => return Err(format!("from https to unencrypted http on {host}")),
        scheme => return Err(format!("to {host} by {scheme:?}")),
    }
    if let Ok(address) = host.trim_start_matches('[').trim_end_matches(']').parse()
        && !same_host(from, &url)
        && !reach.allows(Zone::classify(address))
    {
        return Err(format!("to {address}, where a registry must not send its clients"));
    }
    Ok(url)
}

/// The next address of an upload. Registries behind a proxy with TLS often do not know of it, and name themselves by http.
pub(crate) fn upload_target(from: &Url, location: &str, reach: Reach, allows_http: bool) -> Result<Url, String> {
    let mut named = from.join(location).map_err(|_| "at something that is no address".to_owned())?;
    if from.scheme() == "https" && named.scheme() == "http" && named.host_str() == from.host_str() {
        // Port 80 was left out of the address, so there is none that could be wrong.
        if named.port().is_none() {
            let _ = named.set_port(from.port());
        }
        let _ = named.set_scheme("https");
    }
    target(from, named.as_str(), reach, allows_http)
}

/// Whether `to` may receive what is intended for `from`: credentials, private headers.
pub(crate) fn same_origin(from: &Url, to: &Url) -> bool {
    same_host(from, to) && from.scheme() == to.scheme()
        // From port 80 to 443 of the same host: the usual way to https.
        || from.host_str() == to.host_str()
            && (from.scheme(), to.scheme()) == ("http", "https")
            && (from.port(), to.port()) == (None, None)
}

fn same_host(from: &Url, to: &Url) -> bool {
    from.host_str() == to.host_str() && from.port_or_known_default() == to.port_or_known_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn follow(from: &str, location: &str, zone: Zone) -> Result<String, String> {
        target(&Url::parse(from).unwrap(), location, Reach::Redirected(zone), false).map(String::from)
    }

    #[test]
    fn redirects_are_followed_to_places_that_are_as_safe() {
        let blob = "https://registry.test/v2/a/blobs/x";
        assert_eq!(follow(blob, "/cdn/x?sig=1", Zone::Public).unwrap(), "https://registry.test/cdn/x?sig=1");
        assert_eq!(follow(blob, "https://cdn.test/x", Zone::Public).unwrap(), "https://cdn.test/x");
        assert_eq!(follow("http://r.test/x", "https://r.test/x", Zone::Public).unwrap(), "https://r.test/x");
        for (location, reason) in [
            ("http://registry.test/x", "unencrypted"),
            ("http://cdn.test/x", "unencrypted"),
            ("https://169.254.169.254/latest/meta-data", "169.254.169.254"),
            ("https://[::ffff:a9fe:a9fe]/", "must not send"),
            ("https://[fe80::1]/", "fe80::1"),
            ("https://127.0.0.1:2375/", "127.0.0.1"),
            ("https://2130706433/", "127.0.0.1"),
            ("file:///etc/shadow", "file"),
            ("https://", "no address"),
        ] {
            let error = follow(blob, location, Zone::Public).unwrap_err();
            assert!(error.contains(reason), "{location}: {error}");
        }
    }

    #[test]
    fn upload_stays_encrypted_behind_a_tls_proxy() {
        let go_on = |location: &str| {
            let from = Url::parse("https://registry.test:8443/v2/a/blobs/uploads/").unwrap();
            upload_target(&from, location, Reach::Redirected(Zone::Public), false).map(String::from)
        };
        assert_eq!(go_on("/v2/a/blobs/uploads/1?s=x").unwrap(), "https://registry.test:8443/v2/a/blobs/uploads/1?s=x");
        assert_eq!(go_on("1").unwrap(), "https://registry.test:8443/v2/a/blobs/uploads/1");
        assert_eq!(go_on("http://registry.test/u/1").unwrap(), "https://registry.test:8443/u/1");
        assert_eq!(go_on("http://registry.test:8443/u/1").unwrap(), "https://registry.test:8443/u/1");
        assert_eq!(go_on("https://storage.test/u/1").unwrap(), "https://storage.test/u/1");
        assert!(go_on("http://storage.test/u/1").unwrap_err().contains("unencrypted"));
        assert!(go_on("https://169.254.169.254/u/1").unwrap_err().contains("must not send"));
    }

    #[test]
    fn credentials_stay_with_their_host_and_port() {
        let same = |a: &str, b: &str| same_origin(&Url::parse(a).unwrap(), &Url::parse(b).unwrap());
        assert!(same("https://r.test/a", "https://r.test:443/b"));
        assert!(same("http://r.test/a", "https://r.test/a"));
        for (from, to) in [
            ("https://r.test/", "https://cdn.r.test/"),
            ("https://r.test/", "https://r.test:8443/"),
            ("https://r.test/", "http://r.test/"),
            ("http://r.test:5000/", "https://r.test/"),
        ] {
            assert!(!same(from, to), "{from} {to}");
        }
    }
}
