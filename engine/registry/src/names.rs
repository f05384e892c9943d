//! Name resolution by `/etc/hosts` and `/etc/resolv.conf`, never by the C library, which a static program does not have whole.
//!
//! [`Names`] reads both files again when one of them changed: a laptop changes its network while the agent runs.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use hickory_resolver::config::{LookupIpStrategy, ResolveHosts};
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::op::Query;
use hickory_resolver::proto::rr::{Name, RecordType};
use hickory_resolver::{Hosts, Resolver, TokioResolver};
use reqwest::dns::{Addrs, Resolve, Resolving};

use crate::address::{Reach, Zone};
use crate::stamp::Stamp;

/// Why a host has no usable address.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum NameError {
    /// The name does not exist.
    #[error("there is no host {0}: check the name")]
    Unknown(String),
    /// The name servers did not answer, or there are none.
    #[error("cannot look up {host}: {reason}")]
    Lookup { host: String, reason: String },
    /// All addresses are in zones that the request may not reach.
    #[error("{host} is at {address}, where a registry must not send its clients")]
    Refused { host: String, address: IpAddr },
}

/// The resolver of host names.
pub(crate) struct Names {
    hosts_file: PathBuf,
    resolv_conf: PathBuf,
    read: Mutex<Option<Arc<Read>>>,
}

/// The content of the two files.
struct Read {
    stamp: Stamp,
    hosts: Hosts,
    resolver: Result<TokioResolver, String>,
}

impl Names {
    /// Names from the files below `root`.
    pub(crate) fn new(root: &Path) -> Self {
        Self { hosts_file: root.join("etc/hosts"), resolv_conf: root.join("etc/resolv.conf"), read: Mutex::new(None) }
    }

    fn read(&self) -> Arc<Read> {
        let stamp = Stamp::read([&self.hosts_file, &self.resolv_conf]);
        let mut read = self.read.lock().unwrap_or_else(PoisonError::into_inner);
        match &*read {
            Some(read) if read.stamp == stamp => Arc::clone(read),
            _ => {
                let mut hosts = Hosts::default();
                if let Ok(text) = std::fs::read(&self.hosts_file)
                    && let Err(error) = hosts.read_hosts_conf(text.as_slice())
                {
                    tracing::warn!(file = %self.hosts_file.display(), %error, "cannot read the host names");
                }
                let fresh = Arc::new(Read { stamp, hosts, resolver: resolver(&self.resolv_conf) });
                *read = Some(Arc::clone(&fresh));
                fresh
            }
        }
    }

    /// All addresses of a host; an IP address resolves to itself.
    pub(crate) async fn addresses(&self, host: &str) -> Result<Vec<IpAddr>, NameError> {
        let host = host.trim_start_matches('[').trim_end_matches(']');
        if let Ok(address) = host.parse() {
            return Ok(vec![address]);
        }
        let failed = |reason: String| NameError::Lookup { host: host.to_owned(), reason };
        let name = Name::from_str_relaxed(host).map_err(|error| failed(error.to_string()))?;
        let read = self.read();
        let listed: Vec<IpAddr> = [RecordType::A, RecordType::AAAA]
            .into_iter()
            .filter_map(|kind| read.hosts.lookup_static_host(&Query::query(name.clone(), kind)))
            .flat_map(|lookup| lookup.answers().iter().filter_map(|record| record.data.ip_addr()).collect::<Vec<_>>())
            .collect();
        if !listed.is_empty() {
            return Ok(listed);
        }
        // RFC 6761: these names are the host itself, and name servers are not asked for them.
        if host == "localhost" || host.ends_with(".localhost") {
            return Ok(vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()]);
        }
        let resolver = read.resolver.as_ref().map_err(|reason| failed(reason.clone()))?;
        match resolver.lookup_ip(name).await {
            Ok(lookup) => Ok(lookup.iter().collect()),
            Err(error) if error.is_nx_domain() || error.is_no_records_found() => {
                Err(NameError::Unknown(host.to_owned()))
            }
            Err(error) => Err(failed(error.to_string())),
        }
    }

    /// The zone of a host: the most public one when it has addresses in several.
    pub(crate) async fn zone(&self, host: &str) -> Zone {
        let addresses = self.addresses(host).await.unwrap_or_default();
        addresses.into_iter().map(Zone::classify).min().unwrap_or(Zone::Public)
    }
}

fn resolver(file: &Path) -> Result<TokioResolver, String> {
    let failed = |reason: String| format!("{}: {reason}", file.display());
    let text = std::fs::read(file).map_err(|error| failed(error.to_string()))?;
    let (config, mut options) =
        hickory_resolver::system_conf::parse_resolv_conf(text).map_err(|error| failed(error.to_string()))?;
    options.use_hosts_file = ResolveHosts::Never;
    options.ip_strategy = LookupIpStrategy::Ipv4AndIpv6;
    Resolver::builder_with_config(config, TokioRuntimeProvider::default())
        .with_options(options)
        .build()
        .map_err(|error| failed(error.to_string()))
}

/// [`Names`] for one HTTP client, which connects only where its [`Reach`] allows.
pub(crate) struct ReachableNames {
    pub(crate) names: Arc<Names>,
    pub(crate) reach: Reach,
}

impl Resolve for ReachableNames {
    fn resolve(&self, name: reqwest::dns::Name) -> Resolving {
        let (names, reach) = (Arc::clone(&self.names), self.reach);
        Box::pin(async move {
            let all = names.addresses(name.as_str()).await?;
            let allowed = reachable(name.as_str(), all, reach)?;
            Ok(Box::new(allowed.into_iter().map(|address| SocketAddr::new(address, 0))) as Addrs)
        })
    }
}

/// Those of a host's addresses that may be connected to.
pub(crate) fn reachable(host: &str, addresses: Vec<IpAddr>, reach: Reach) -> Result<Vec<IpAddr>, NameError> {
    let refused = addresses.iter().copied().find(|address| !reach.allows(Zone::classify(*address)));
    let allowed: Vec<IpAddr> = addresses.into_iter().filter(|address| reach.allows(Zone::classify(*address))).collect();
    match refused {
        Some(address) if allowed.is_empty() => Err(NameError::Refused { host: host.to_owned(), address }),
        _ => Ok(allowed),
    }
}

#[cfg(test)]
mod tests {
    use hickory_resolver::proto::op::{Message, OpCode, ResponseCode};
    use hickory_resolver::proto::rr::{RData, Record};

    use super::*;

    #[tokio::test]
    async fn names_come_from_the_hosts_file_and_changes_are_seen() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir(root.path().join("etc")).unwrap();
        let file = root.path().join("etc/hosts");
        std::fs::write(&file, "127.0.0.9 registry.test\n").unwrap();
        let names = Names::new(root.path());
        assert_eq!(names.addresses("registry.test").await.unwrap(), ["127.0.0.9".parse::<IpAddr>().unwrap()]);
        std::fs::write(&file, "127.0.0.10 registry.test other.test\n").unwrap();
        assert_eq!(names.addresses("registry.test").await.unwrap(), ["127.0.0.10".parse::<IpAddr>().unwrap()]);
        let error = names.addresses("unknown.test").await.unwrap_err().to_string();
        assert!(error.contains("etc/resolv.conf"), "{error}");
    }

    /// Answers questions for `registry.test` with an address, and that there is no other name.
    async fn serve_names(socket: tokio::net::UdpSocket) {
        let mut buffer = [0; 512];
        while let Ok((length, from)) = socket.recv_from(&mut buffer).await {
            let question = Message::from_vec(&buffer[..length]).unwrap();
            let query = question.queries[0].clone();
            let mut answer = Message::response(question.metadata.id, OpCode::Query);
            answer.metadata.recursion_desired = true;
            answer.metadata.recursion_available = true;
            match (query.name().to_ascii().as_str(), query.query_type()) {
                ("registry.test.", RecordType::A) => {
                    let address = RData::A(Ipv4Addr::new(127, 0, 0, 9).into());
                    answer.answers.push(Record::from_rdata(query.name().clone(), 60, address));
                }
                ("registry.test.", _) => {}
                _ => answer.metadata.response_code = ResponseCode::NXDomain,
            }
            answer.queries.push(query);
            socket.send_to(&answer.to_vec().unwrap(), from).await.unwrap();
        }
    }

    #[tokio::test]
    async fn other_names_come_from_the_name_server_of_resolv_conf() {
        // Name servers have no other port in that file.
        orch_test_needs::root();
        let socket = tokio::net::UdpSocket::bind("127.0.0.77:53").await.unwrap();
        tokio::spawn(serve_names(socket));
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir(root.path().join("etc")).unwrap();
        std::fs::write(root.path().join("etc/resolv.conf"), "nameserver 127.0.0.77\noptions ndots:1\n").unwrap();
        let names = Names::new(root.path());
        assert_eq!(names.addresses("registry.test").await.unwrap(), ["127.0.0.9".parse::<IpAddr>().unwrap()]);
        let error = names.addresses("registri.test").await.unwrap_err();
        assert!(matches!(error, NameError::Unknown(_)), "{error}");
        assert_eq!(names.addresses("localhost").await.unwrap().len(), 2);
        assert_eq!(names.zone("registry.test").await, Zone::Loopback);
    }

    #[test]
    fn forbidden_addresses_are_skipped_and_reported_if_there_is_no_other() {
        let (metadata, private): (IpAddr, IpAddr) = ("169.254.169.254".parse().unwrap(), "10.0.0.1".parse().unwrap());
        let reach = Reach::Redirected(Zone::Public);
        assert_eq!(reachable("a", vec![metadata, private], reach).unwrap(), [private]);
        let error = reachable("a.test", vec![metadata], reach).unwrap_err().to_string();
        assert!(error.contains("a.test is at 169.254.169.254"), "{error}");
    }
}
