//! The proxies of the process's environment: `HTTP_PROXY`, `HTTPS_PROXY`, `ALL_PROXY`, `NO_PROXY`, in either case.

use hyper_util::client::proxy::matcher::Matcher;
use reqwest::Url;

use crate::address::Zone;

/// The proxy settings of the environment.
pub(crate) struct Proxies {
    matcher: Matcher,
    http: String,
    https: String,
}

impl Proxies {
    /// Reads the variables by a function, so that tests need not change the process's own.
    pub(crate) fn new(variable: impl Fn(&str) -> Option<String>) -> Self {
        // Lower case first, as curl and Go do it.
        let read = |name: &str| {
            variable(&name.to_ascii_lowercase()).or_else(|| variable(name)).map(|value| value.trim().to_owned())
        };
        let all = read("ALL_PROXY").unwrap_or_default();
        let of = |name: &str| {
            let value = read(name).filter(|value| !value.is_empty()).unwrap_or_else(|| all.clone());
            if value.is_empty() || value.contains("://") { value } else { format!("http://{value}") }
        };
        let (http, https) = (of("HTTP_PROXY"), of("HTTPS_PROXY"));
        let no = read("NO_PROXY").unwrap_or_default();
        let matcher = Matcher::builder().http(http.clone()).https(https.clone()).no(no).build();
        Self { matcher, http, https }
    }

    /// The proxy for a request, with its user and password. This host itself is never asked by a proxy.
    pub(crate) fn for_url(&self, url: &Url) -> Option<String> {
        let host = url.host_str()?;
        let address = host.trim_start_matches('[').trim_end_matches(']').parse();
        if host == "localhost" || address.is_ok_and(|address| Zone::classify(address) == Zone::Loopback) {
            return None;
        }
        let uri = url.as_str().parse().ok()?;
        self.matcher.intercept(&uri)?;
        Some(if url.scheme() == "https" { self.https.clone() } else { self.http.clone() })
    }
}

/// A proxy as messages name it: without user and password.
pub(crate) fn shown(proxy: &str) -> String {
    match Url::parse(proxy) {
        Ok(url) => match (url.host_str(), url.port()) {
            (Some(host), Some(port)) => format!("{}://{host}:{port}", url.scheme()),
            (Some(host), None) => format!("{}://{host}", url.scheme()),
            _ => "of the environment".to_owned(),
        },
        Err(_) => "of the environment".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proxies(variables: &[(&str, &str)]) -> Proxies {
        Proxies::new(|name| variables.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned()))
    }

    #[test]
    fn the_environment_decides_by_scheme_and_exceptions() {
        let some = proxies(&[
            ("HTTP_PROXY", "plain.test:3128"),
            ("https_proxy", "http://user:secret@secure.test:8080"),
            ("HTTPS_PROXY", "http://ignored.test"),
            ("NO_PROXY", ".corp.test,10.0.0.0/8"),
        ]);
        for (url, proxy) in [
            ("https://registry.test/v2/", Some("http://user:secret@secure.test:8080")),
            ("http://registry.test/v2/", Some("http://plain.test:3128")),
            ("https://hub.corp.test/v2/", None),
            ("https://10.1.2.3/v2/", None),
            ("http://127.0.0.1:5000/v2/", None),
            ("http://localhost:5000/v2/", None),
        ] {
            assert_eq!(some.for_url(&Url::parse(url).unwrap()).as_deref(), proxy, "{url}");
        }
        assert_eq!(proxies(&[]).for_url(&Url::parse("https://registry.test/").unwrap()), None);
        let all = proxies(&[("ALL_PROXY", "http://all.test")]);
        assert_eq!(all.for_url(&Url::parse("https://registry.test/").unwrap()).as_deref(), Some("http://all.test"));
    }

    #[test]
    fn a_proxy_is_named_without_its_password() {
        assert_eq!(shown("http://user:secret@secure.test:8080"), "http://secure.test:8080");
    }
}
