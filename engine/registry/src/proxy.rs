//! Proxies: those of the process's environment or of Docker's `daemon.json`, read as Go's programs read them.

use std::net::IpAddr;

use hyper_util::client::proxy::matcher::Matcher;
use ipnet::IpNet;
use reqwest::Url;
use serde::Deserialize;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::address::Zone;
use crate::names::Names;

/// The kinds of proxies that the HTTP client speaks.
const SCHEMES: [&str; 6] = ["http", "https", "socks4", "socks4a", "socks5", "socks5h"];

/// A status line has some dozen bytes.
const MAX_STATUS_LINE_BYTES: u64 = 1024;

/// The settings of one source; an empty one is not set. The names are those of `proxies` in `daemon.json`.
#[derive(Clone, Default, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub(crate) struct ProxySettings {
    http_proxy: String,
    https_proxy: String,
    no_proxy: String,
}

impl std::fmt::Debug for ProxySettings {
    /// The addresses may contain passwords.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ProxySettings").finish_non_exhaustive()
    }
}

impl ProxySettings {
    /// Reads the variables by a function, so that tests need not change the process's own.
    pub(crate) fn from_variables(variable: impl Fn(&str) -> Option<String>) -> Self {
        let set = |name: &str| variable(name).filter(|value| !value.trim().is_empty());
        let read = |name: &str| set(name).or_else(|| set(&name.to_ascii_lowercase()));
        // Desktops set this variable for other programs, also to kinds of proxies that only those know.
        let all = read("ALL_PROXY").filter(|all| is_supported(&with_scheme(all)));
        let proxy = |name: &str| read(name).or_else(|| all.clone()).unwrap_or_default();
        let no_proxy = read("NO_PROXY").unwrap_or_default();
        Self { http_proxy: proxy("HTTP_PROXY"), https_proxy: proxy("HTTPS_PROXY"), no_proxy }
    }

    /// These settings if they name a proxy; otherwise the other ones, with the exceptions of both.
    pub(crate) fn or(&self, other: &Self) -> Self {
        if !self.http_proxy.is_empty() || !self.https_proxy.is_empty() {
            return self.clone();
        }
        Self { no_proxy: format!("{},{}", self.no_proxy, other.no_proxy), ..other.clone() }
    }

    /// The proxy for a request, with its user and password. This host itself is never asked by a proxy.
    pub(crate) fn for_url(&self, url: &Url) -> Option<String> {
        let proxy = if url.scheme() == "https" { &self.https_proxy } else { &self.http_proxy };
        let (host, port) = (url.host_str()?.trim_matches(['[', ']']), url.port_or_known_default()?);
        let is_direct = proxy.trim().is_empty()
            || is_in_domain(host, "localhost")
            || host.parse().is_ok_and(|address| Zone::classify(address) == Zone::Loopback)
            || self.no_proxy.split(',').any(|entry| is_exception(&entry.trim().to_ascii_lowercase(), host, port));
        (!is_direct).then(|| with_scheme(proxy))
    }
}

fn with_scheme(proxy: &str) -> String {
    let proxy = proxy.trim();
    if proxy.contains("://") { proxy.to_owned() } else { format!("http://{proxy}") }
}

fn is_supported(proxy: &str) -> bool {
    proxy.split_once("://").is_some_and(|(scheme, _)| SCHEMES.contains(&scheme))
}

/// Whether an entry of `NO_PROXY` matches: `*`, a network, or an address or domain with an optional port.
fn is_exception(entry: &str, host: &str, port: u16) -> bool {
    let address = host.parse::<IpAddr>().ok();
    if let Ok(network) = entry.parse::<IpNet>() {
        return address.is_some_and(|address| network.contains(&address));
    }
    let name = match entry.rsplit_once(':') {
        Some((name, wanted)) if entry.parse::<IpAddr>().is_err() && !entry.ends_with(']') => {
            if wanted.parse() != Ok(port) {
                return false;
            }
            name
        }
        _ => entry,
    };
    match (address, name.strip_prefix("*.")) {
        _ if name == "*" => true,
        (Some(address), _) => name.trim_matches(['[', ']']).parse() == Ok(address),
        (None, Some(domain)) => host != domain && is_in_domain(host, domain),
        (None, None) => !name.is_empty() && is_in_domain(host, name.trim_start_matches('.')),
    }
}

fn is_in_domain(host: &str, domain: &str) -> bool {
    host.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

/// A proxy for the HTTP client; `None` if its address is invalid.
pub(crate) fn for_client(proxy: &str) -> Option<reqwest::Proxy> {
    // As in Go, a SOCKS5 proxy resolves the names: the network before it often cannot.
    let remote = proxy.strip_prefix("socks5://").map(|rest| format!("socks5h://{rest}"));
    reqwest::Proxy::all(remote.as_deref().unwrap_or(proxy)).ok().filter(|_| is_supported(proxy))
}

/// Asks an HTTP proxy again for a tunnel that it has refused, and returns its status and reason. The HTTP client drops them.
pub(crate) async fn refusal(names: &Names, proxy: &str, target: &Url) -> Option<(u16, String)> {
    let url = Url::parse(proxy).ok().filter(|url| url.scheme() == "http")?;
    let port = url.port_or_known_default()?;
    let addresses = names.addresses(url.host_str()?).await.ok()?;
    let addresses: Vec<std::net::SocketAddr> = addresses.into_iter().map(|address| (address, port).into()).collect();
    let authority = format!("{}:{}", target.host_str()?, target.port_or_known_default()?);
    let mut request = format!("CONNECT {authority} HTTP/1.1\r\nHost: {authority}\r\n");
    let parsed = Matcher::builder().all(proxy.to_owned()).build_lossy().intercept(&target.as_str().parse().ok()?)?;
    if let Some(login) = parsed.basic_auth() {
        request.push_str(&format!("Proxy-Authorization: {}\r\n", login.to_str().ok()?));
    }
    request.push_str("\r\n");
    let mut connection = TcpStream::connect(&addresses[..]).await.ok()?;
    connection.write_all(request.as_bytes()).await.ok()?;
    let mut line = String::new();
    BufReader::new(connection.take(MAX_STATUS_LINE_BYTES)).read_line(&mut line).await.ok()?;
    let (_version, said) = line.split_once(' ')?;
    let status = said.get(..3)?.parse().ok().filter(|status| *status != 200)?;
    Some((status, crate::answer::printable(said)))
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

    fn settings(variables: &[(&str, &str)]) -> ProxySettings {
        let variable =
            |name: &str| variables.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned());
        ProxySettings::from_variables(variable)
    }

    fn proxy(settings: &ProxySettings, url: &str) -> String {
        settings.for_url(&Url::parse(url).unwrap()).unwrap_or_default()
    }

    #[test]
    fn capitals_win_and_empty_variables_are_skipped() {
        for (variables, expected) in [
            (&[][..], ""),
            (&[("HTTP_PROXY", "plain.test")], ""),
            (&[("https_proxy", "lower.test:3128")], "http://lower.test:3128"),
            (&[("https_proxy", "http://lower.test"), ("HTTPS_PROXY", "http://upper.test")], "http://upper.test"),
            (&[("https_proxy", ""), ("HTTPS_PROXY", "http://upper.test")], "http://upper.test"),
            (&[("https_proxy", "http://lower.test"), ("HTTPS_PROXY", "")], "http://lower.test"),
            (&[("ALL_PROXY", "socks5://all.test"), ("https_proxy", "http://lower.test")], "http://lower.test"),
            (&[("ALL_PROXY", "socks5://all.test")], "socks5://all.test"),
            (&[("ALL_PROXY", "socks://all.test")], ""),
        ] {
            assert_eq!(proxy(&settings(variables), "https://registry.test/"), expected, "{variables:?}");
        }
    }

    #[test]
    fn exceptions_are_domains_addresses_and_networks_with_optional_ports() {
        for (entry, host, is_direct) in [
            ("", "registry.test", false),
            ("", "localhost:5000", true),
            ("", "k3d.localhost:5000", true),
            ("", "127.0.0.1:5000", true),
            ("*", "registry.test", true),
            ("*", "10.1.2.3", true),
            ("other.test, CORP.test", "hub.corp.test", true),
            ("corp.test", "corp.test", true),
            ("corp.test", "mycorp.test", false),
            (".corp.test", "hub.corp.test", true),
            (".corp.test", "corp.test", true),
            ("*.corp.test", "hub.corp.test", true),
            ("*.corp.test", "corp.test", false),
            ("hub.test:5000", "hub.test:5000", true),
            ("hub.test:5000", "hub.test", false),
            ("*.corp.test:443", "hub.corp.test", true),
            ("10.0.0.0/8", "10.1.2.3", true),
            ("10.0.0.0/8", "11.1.2.3", false),
            ("10.1.2.3:5000", "10.1.2.3:5000", true),
            ("10.1.2.3:5000", "10.1.2.3", false),
            ("2.3", "10.1.2.3", false),
            ("fd00::1", "[fd00::1]:5000", true),
            ("[fd00::1]:5000", "[fd00::1]:5000", true),
            ("[fd00::1]:5000", "[fd00::1]", false),
        ] {
            let settings = settings(&[("HTTPS_PROXY", "proxy.test"), ("NO_PROXY", entry)]);
            assert_eq!(proxy(&settings, &format!("https://{host}/")).is_empty(), is_direct, "{entry} {host}");
        }
    }

    #[test]
    fn environment_goes_before_the_file() {
        let file = serde_json::from_str(r#"{"https-proxy":"http://file.test","no-proxy":"a.test"}"#).unwrap();
        let both = settings(&[("HTTPS_PROXY", "http://variable.test")]).or(&file);
        assert_eq!(proxy(&both, "https://a.test/"), "http://variable.test");
        let both = settings(&[("NO_PROXY", "b.test")]).or(&file);
        let proxies = ["a", "b", "c"].map(|name| proxy(&both, &format!("https://{name}.test/")));
        assert_eq!(proxies, ["", "", "http://file.test"]);
    }

    #[test]
    fn a_proxy_is_named_without_its_password() {
        assert_eq!(shown("http://user:secret@secure.test:8080"), "http://secure.test:8080");
    }
}
