//! Parses the host's `resolv.conf` and renders those of containers. Pure: the callers read and write the files.
//!
//! Options stay text, because containers must get all of them. The crate resolv-conf keeps only those that it knows.

use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6};

/// Maximum number of bytes to parse. glibc has no limit, but no real file is larger.
const MAX_PARSED_BYTES: usize = 64 << 10;
/// Maximum number of servers, as in glibc (`MAXNS`).
const MAX_SERVERS: usize = 3;
/// The address of the embedded DNS in every sandbox.
pub const EMBEDDED_SERVER: &str = "127.0.0.11";

/// The content of a `resolv.conf`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResolvConf {
    /// Server addresses in order; link-local ones with their interface: `fe80::1%eth0`.
    pub nameservers: Vec<String>,
    /// Search domains.
    pub search: Vec<String>,
    /// Options, as written.
    pub options: Vec<String>,
}

/// The DNS settings of a container's stack file. Empty lists are unset.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResolvOverrides {
    /// `dns:`
    pub dns: Vec<IpAddr>,
    /// `dns_search:`; a single `.` means no search domain.
    pub dns_search: Vec<String>,
    /// `dns_opt:`
    pub dns_opt: Vec<String>,
}

impl ResolvConf {
    /// Parses the text as glibc does: the last `search` or `domain` line counts, `options` lines accumulate, unknown text is ignored. Only
    /// the first 64 KiB are parsed.
    pub fn parse(text: &str) -> ResolvConf {
        let mut end = text.len().min(MAX_PARSED_BYTES);
        while !text.is_char_boundary(end) {
            end -= 1;
        }
        let mut conf = ResolvConf::default();
        for line in text[..end].lines() {
            let line = line.split(['#', ';']).next().unwrap_or("");
            let mut words = line.split_whitespace();
            match words.next() {
                Some("nameserver") => {
                    conf.nameservers.extend(words.next().filter(|w| server(w).is_some()).map(str::to_owned))
                }
                Some("search") => conf.search = words.map(str::to_owned).collect(),
                Some("domain") => conf.search = words.next().map(str::to_owned).into_iter().collect(),
                Some("options") => conf.options.extend(words.map(str::to_owned)),
                _ => {}
            }
        }
        conf
    }

    /// The addresses of at most three servers, as in glibc. A server on a missing interface is left out. A file without servers means
    /// 127.0.0.1 (resolv.conf(5)).
    pub fn servers(&self) -> Vec<SocketAddr> {
        if self.nameservers.is_empty() {
            return vec![SocketAddr::from((Ipv4Addr::LOCALHOST, 53))];
        }
        self.nameservers
            .iter()
            .filter_map(|text| {
                let (address, zone) = server(text)?;
                Some(match (address, zone) {
                    (IpAddr::V6(v6), Some(zone)) => {
                        let index = zone.parse().ok().or_else(|| nix::net::if_::if_nametoindex(zone).ok())?;
                        SocketAddr::V6(SocketAddrV6::new(v6, 53, 0, index))
                    }
                    (address, _) => SocketAddr::new(address, 53),
                })
            })
            .take(MAX_SERVERS)
            .collect()
    }
}

/// The value of the option `ndots`. The last one counts.
pub fn ndots(options: &[String]) -> Option<u32> {
    options.iter().rev().find_map(|option| option.strip_prefix("ndots:")?.parse().ok())
}

/// Address and interface of a `nameserver` line.
fn server(word: &str) -> Option<(IpAddr, Option<&str>)> {
    match word.split_once('%') {
        Some((address, zone)) => Some((IpAddr::V6(address.parse().ok()?), Some(zone))),
        None => Some((word.parse().ok()?, None)),
    }
}

/// The file for a container with the embedded DNS. It does not contain the host's servers: netd forwards to them, and follows changes of
/// the host's file. `ndots:0` unless configured otherwise, so that a name without a dot, such as a service's, is queried before any search
/// domain is appended.
pub fn embedded(host: &ResolvConf, overrides: &ResolvOverrides) -> String {
    let mut options = options(host, overrides);
    if !options.iter().any(|option| option.starts_with("ndots:")) {
        options.push("ndots:0".to_owned());
    }
    render(&[EMBEDDED_SERVER.to_owned()], &search(host, overrides), &options)
}

/// The file for a container on the host's own network (or on one without embedded DNS): the host's, with the overrides.
pub fn host(host: &ResolvConf, overrides: &ResolvOverrides) -> String {
    let servers: Vec<String> = match overrides.dns.is_empty() {
        true => host.nameservers.clone(),
        false => overrides.dns.iter().map(IpAddr::to_string).collect(),
    };
    render(&servers, &search(host, overrides), &options(host, overrides))
}

fn search(host: &ResolvConf, overrides: &ResolvOverrides) -> Vec<String> {
    match overrides.dns_search.as_slice() {
        [] => host.search.iter().filter(|domain| *domain != ".").cloned().collect(),
        given => given.iter().filter(|domain| *domain != ".").cloned().collect(),
    }
}

/// The host's options, then the user's. An option of the user replaces the same one of the host.
fn options(host: &ResolvConf, overrides: &ResolvOverrides) -> Vec<String> {
    let key = |option: &str| option.split(':').next().unwrap_or("").to_owned();
    let overridden: Vec<String> = overrides.dns_opt.iter().map(|option| key(option)).collect();
    let kept = host.options.iter().filter(|option| !overridden.contains(&key(option)));
    kept.chain(&overrides.dns_opt).cloned().collect()
}

fn render(servers: &[String], search: &[String], options: &[String]) -> String {
    let mut text = String::from("# Written by orch. Changes made here are lost when the container is recreated.\n");
    for server in servers {
        let _ = writeln!(text, "nameserver {server}");
    }
    if !search.is_empty() {
        let _ = writeln!(text, "search {}", search.join(" "));
    }
    if !options.is_empty() {
        let _ = writeln!(text, "options {}", options.join(" "));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOST: &str = "# written manually\nnameserver 10.0.0.2 # first\nnameserver fe80::1%lo\nnameserver nonsense\n\
                        domain old.example\nsearch corp.example lab.example\noptions timeout:2 edns0\noptions ndots:2\n";

    fn overrides(dns: &[&str], search: &[&str], opt: &[&str]) -> ResolvOverrides {
        ResolvOverrides {
            dns: dns.iter().map(|text| text.parse().unwrap()).collect(),
            dns_search: search.iter().map(|&text| text.to_owned()).collect(),
            dns_opt: opt.iter().map(|&text| text.to_owned()).collect(),
        }
    }

    fn body(text: &str) -> Vec<&str> {
        text.lines().filter(|line| !line.starts_with('#')).collect()
    }

    #[test]
    fn last_search_line_counts_and_option_lines_accumulate() {
        let conf = ResolvConf::parse(HOST);
        assert_eq!(conf.nameservers, ["10.0.0.2", "fe80::1%lo"]);
        assert_eq!(conf.search, ["corp.example", "lab.example"]);
        assert_eq!(conf.options, ["timeout:2", "edns0", "ndots:2"]);
    }

    #[test]
    fn link_local_server_has_the_scope_of_its_interface() {
        let servers =
            ResolvConf::parse("nameserver fe80::1%lo\nnameserver fe80::2%7\nnameserver fe80::3%gone0\n").servers();
        assert_eq!(servers.iter().map(ToString::to_string).collect::<Vec<_>>(), ["[fe80::1%1]:53", "[fe80::2%7]:53"]);
    }

    #[test]
    fn file_without_servers_means_localhost() {
        for text in ["", "search corp.example\n", "nameserver nonsense\n"] {
            assert_eq!(ResolvConf::parse(text).servers(), ["127.0.0.1:53".parse().unwrap()], "{text:?}");
        }
        assert_eq!(ResolvConf::parse("nameserver fe80::3%gone0\n").servers(), []);
    }

    #[test]
    fn container_uses_only_the_embedded_server() {
        let host = ResolvConf::parse("nameserver 10.0.0.2\nsearch corp.example\n");
        let text = embedded(&host, &ResolvOverrides::default());
        assert_eq!(body(&text), ["nameserver 127.0.0.11", "search corp.example", "options ndots:0"]);
    }

    #[test]
    fn ndots_of_the_host_is_kept_unless_the_user_sets_it() {
        let host = ResolvConf::parse(HOST);
        assert!(embedded(&host, &ResolvOverrides::default()).contains("options timeout:2 edns0 ndots:2\n"));
        let text = embedded(&host, &overrides(&[], &[], &["ndots:5", "rotate"]));
        assert!(text.contains("options timeout:2 edns0 ndots:5 rotate\n"), "{text}");
    }

    #[test]
    fn user_search_list_replaces_the_hosts_and_a_dot_empties_it() {
        let host = ResolvConf::parse(HOST);
        assert!(embedded(&host, &overrides(&[], &["a.example"], &[])).contains("\nsearch a.example\n"));
        assert!(!embedded(&host, &overrides(&[], &["."], &[])).contains("search"));
    }

    #[test]
    fn host_network_keeps_the_hosts_servers_unless_overridden() {
        let conf = ResolvConf::parse(HOST);
        let text = host(&conf, &ResolvOverrides::default());
        assert_eq!(body(&text)[..2], ["nameserver 10.0.0.2", "nameserver fe80::1%lo"]);
        assert!(!text.contains("ndots:0"));
        let text = host(&conf, &overrides(&["1.1.1.1", "2606:4700::1111"], &[], &[]));
        assert_eq!(body(&text)[..2], ["nameserver 1.1.1.1", "nameserver 2606:4700::1111"]);
    }

    #[test]
    fn dns_override_does_not_replace_the_embedded_server() {
        let text = embedded(&ResolvConf::default(), &overrides(&["1.1.1.1"], &[], &[]));
        assert_eq!(body(&text), ["nameserver 127.0.0.11", "options ndots:0"]);
    }

    #[test]
    fn oversized_or_malformed_file_is_parsed_partially() {
        let long = "é".repeat(MAX_PARSED_BYTES);
        assert_eq!(ResolvConf::parse(&long), ResolvConf::default());
        assert_eq!(ResolvConf::parse("nameserver\nsearch\noptions\n\0\n"), ResolvConf::default());
    }
}
