//! The name servers of `/etc/resolv.conf`, asked as the C library asks them: one at a time, in the order of the file.
//!
//! A company's server often stands before a public one, which answers sooner and does not know the company's names.

use std::net::IpAddr;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hickory_resolver::config::{ResolveHosts, ResolverConfig};
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::{Name, RecordType};
use hickory_resolver::system_conf::parse_resolv_conf;
use hickory_resolver::{Resolver, TokioResolver};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use crate::wait::Wait;

/// The wait for IPv6 addresses after the answer for IPv4. Some routers drop those questions.
const IPV6_TIMEOUT: Duration = Duration::from_millis(500);

/// The wait for IPv4 addresses after those of IPv6. It is longer, because many hosts have no route for IPv6.
const IPV4_TIMEOUT: Duration = Duration::from_secs(2);

/// The wait for a server that was silent before, if another one follows. A pull looks up several names.
const SILENT_SERVER_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a server counts as silent: about one pull.
const SILENT_SERVER_PERIOD: Duration = Duration::from_secs(60);

/// The settings of one `resolv.conf`.
pub(crate) struct NameServers {
    servers: Vec<NameServer>,
    search: Vec<Name>,
    ndots: usize,
    timeout: Duration,
}

struct NameServer {
    address: IpAddr,
    resolver: TokioResolver,
    silent_since: Mutex<Option<Instant>>,
}

/// A server's answer for one name.
enum Answer {
    /// None if the name does not exist.
    Addresses(Vec<IpAddr>),
    Failed(String),
    Silent,
}

impl NameServers {
    /// Parses the text of a `resolv.conf`.
    pub(crate) fn parse(text: &[u8]) -> Result<Self, NetError> {
        // resolv.conf(5): without a server in the file, the one on this host is asked.
        let with_local_server = |_| parse_resolv_conf([text, b"\nnameserver 127.0.0.1\n"].concat());
        let (config, mut options) = parse_resolv_conf(text).or_else(with_local_server)?;
        options.use_hosts_file = ResolveHosts::Never;
        // The resolver repeats lost packets within the timeout, and the callers repeat whole requests.
        options.attempts = 0;
        options.timeout = options.timeout.max(Duration::from_secs(1));
        let mut servers = Vec::new();
        for server in config.name_servers() {
            let alone = ResolverConfig::from_parts(None, Vec::new(), vec![server.clone()]);
            let builder = Resolver::builder_with_config(alone, TokioRuntimeProvider::default());
            let resolver = builder.with_options(options.clone()).build()?;
            servers.push(NameServer { address: server.ip, resolver, silent_since: Mutex::default() });
        }
        let search = config.search().iter().chain(config.domain()).cloned().collect();
        Ok(Self { servers, search, ndots: options.ndots, timeout: options.timeout })
    }

    /// The addresses of a name, none if it does not exist; or why that is unknown.
    pub(crate) async fn addresses(&self, name: &Name) -> Result<Vec<IpAddr>, String> {
        let mut failure = None;
        for name in self.full_names(name) {
            match self.ask(&name).await {
                Answer::Addresses(addresses) if addresses.is_empty() => {}
                Answer::Addresses(addresses) => return Ok(addresses),
                Answer::Failed(reason) => failure = Some(reason),
                Answer::Silent => return Err(silence(&self.servers)),
            }
        }
        failure.map_or(Ok(Vec::new()), Err)
    }

    /// The name with each search domain and without one, in the order of resolv.conf(5).
    fn full_names(&self, name: &Name) -> Vec<Name> {
        let mut alone = name.clone();
        alone.set_fqdn(true);
        let mut names = Vec::new();
        if name.is_fqdn() || usize::from(name.num_labels()) > self.ndots {
            names.push(alone.clone());
        }
        let domains = self.search.iter().filter(|_| !name.is_fqdn());
        for full in domains.filter_map(|domain| name.clone().append_domain(domain).ok()).chain([alone]) {
            if !names.contains(&full) {
                names.push(full);
            }
        }
        names
    }

    /// The answer of the first server that has one.
    async fn ask(&self, name: &Name) -> Answer {
        let mut last = Answer::Silent;
        for (at, server) in self.servers.iter().enumerate() {
            let silent_since = || server.silent_since.lock();
            let was_silent = silent_since().is_some_and(|since| since.elapsed() < SILENT_SERVER_PERIOD);
            let is_brief = was_silent && at + 1 < self.servers.len();
            match server.ask(name, if is_brief { SILENT_SERVER_TIMEOUT } else { self.timeout }).await {
                Answer::Silent if is_brief => {}
                Answer::Silent => *silent_since() = Some(Instant::now()),
                failed @ Answer::Failed(_) => last = failed,
                addresses @ Answer::Addresses(_) => {
                    *silent_since() = None;
                    return addresses;
                }
            }
        }
        last
    }
}

impl NameServer {
    /// Asks for both families. Without addresses the answer for IPv4 counts: servers that mishandle a question do so for IPv6.
    async fn ask(&self, name: &Name, timeout: Duration) -> Answer {
        let _wait = Wait::begin(silence(std::slice::from_ref(self)));
        let mut questions = FuturesUnordered::new();
        for kind in [RecordType::A, RecordType::AAAA] {
            questions.push(async move { (kind == RecordType::A, self.resolver.lookup(name.clone(), kind).await) });
        }
        let (mut deadline, mut addresses, mut otherwise) = (Instant::now() + timeout, Vec::new(), Answer::Silent);
        while let Ok(Some((is_ipv4, result))) = timeout_at(deadline, questions.next()).await {
            addresses
                .extend(result.iter().flat_map(|found| found.answers()).filter_map(|record| record.data.ip_addr()));
            if !addresses.is_empty() || (is_ipv4 && result.as_ref().is_err_and(NetError::is_nx_domain)) {
                deadline = deadline.min(Instant::now() + if is_ipv4 { IPV6_TIMEOUT } else { IPV4_TIMEOUT });
            }
            if is_ipv4 {
                otherwise = match result {
                    Err(NetError::Timeout) => Answer::Silent,
                    Err(error) if !error.is_no_records_found() => {
                        Answer::Failed(format!("the name server {} fails: {error}", self.address))
                    }
                    _ => Answer::Addresses(Vec::new()),
                };
            }
        }
        addresses.sort_by_key(IpAddr::is_ipv6);
        if addresses.is_empty() { otherwise } else { Answer::Addresses(addresses) }
    }
}

fn silence(servers: &[NameServer]) -> String {
    let addresses: Vec<String> = servers.iter().map(|server| server.address.to_string()).collect();
    match &addresses[..] {
        [address] => format!("the name server {address} does not answer"),
        _ => format!("the name servers {} do not answer", addresses.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn file_without_a_server_means_the_local_one() {
        for (text, expected) in
            [("", "127.0.0.1"), ("search corp.test", "127.0.0.1"), ("nameserver 192.0.2.1\n", "192.0.2.1")]
        {
            let parsed = NameServers::parse(text.as_bytes()).unwrap();
            let servers: Vec<String> = parsed.servers.iter().map(|server| server.address.to_string()).collect();
            assert_eq!(servers, [expected], "{text}");
        }
    }

    #[tokio::test]
    async fn search_domains_come_first_for_names_with_few_dots() {
        let servers = NameServers::parse(b"domain a.test\nsearch a.test b.test\nnameserver 192.0.2.1\n").unwrap();
        let full = |name: &str| {
            let names = servers.full_names(&Name::from_str_relaxed(name).unwrap());
            names.iter().map(Name::to_ascii).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(full("hub"), "hub.a.test. hub.b.test. hub.");
        assert_eq!(full("hub.corp"), "hub.corp. hub.corp.a.test. hub.corp.b.test.");
        assert_eq!(full("hub."), "hub.");
    }
}
