//! Name resolution by `/etc/hosts` and `/etc/resolv.conf`, never by the C library, which a static executable does not have whole.
//!
//! [`Names`] reads both files again when one of them changed: a laptop changes its network while the agent runs.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use hickory_resolver::Hosts;
use hickory_resolver::proto::op::Query;
use hickory_resolver::proto::rr::{Name, RecordType};
use parking_lot::Mutex;
use reqwest::dns::{Addrs, Resolve, Resolving};

use crate::address::{Reach, Zone};
use crate::name_server::NameServers;
use crate::stamp::Stamp;

/// How long addresses are used without a new lookup. Each request needs them several times, and a slow server must delay it once.
const ADDRESS_LIFETIME: Duration = Duration::from_secs(10);

/// Why a host has no usable address.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum NameError {
    /// The name does not exist.
    #[error("there is no host {0}: check the name")]
    Unknown(String),
    /// The name servers did not answer, or failed.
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
    servers: Result<NameServers, String>,
    recent: Mutex<BTreeMap<String, (Instant, Vec<IpAddr>)>>,
}

impl Names {
    /// Names from the files below `root`.
    pub(crate) fn new(root: &Path) -> Self {
        Self { hosts_file: root.join("etc/hosts"), resolv_conf: root.join("etc/resolv.conf"), read: Mutex::new(None) }
    }

    fn read(&self) -> Arc<Read> {
        let stamp = Stamp::read([&self.hosts_file, &self.resolv_conf]);
        let mut read = self.read.lock();
        match &*read {
            Some(read) if read.stamp == stamp => Arc::clone(read),
            _ => {
                let mut hosts = Hosts::default();
                if let Ok(text) = std::fs::read(&self.hosts_file)
                    && let Err(error) = hosts.read_hosts_conf(text.as_slice())
                {
                    tracing::warn!(file = %self.hosts_file.display(), %error, "cannot read the host names");
                }
                let fresh =
                    Arc::new(Read { stamp, hosts, servers: name_servers(&self.resolv_conf), recent: Mutex::default() });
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
        let recent = || read.recent.lock();
        recent().retain(|_, (since, _)| since.elapsed() < ADDRESS_LIFETIME);
        if let Some((_, addresses)) = recent().get(host) {
            return Ok(addresses.clone());
        }
        let servers = read.servers.as_ref().map_err(|reason| failed(reason.clone()))?;
        let addresses = servers.addresses(&name).await.map_err(failed)?;
        if addresses.is_empty() {
            return Err(NameError::Unknown(host.to_owned()));
        }
        recent().insert(host.to_owned(), (Instant::now(), addresses.clone()));
        Ok(addresses)
    }

    /// The zone of a host: the most public one when it has addresses in several.
    pub(crate) async fn zone(&self, host: &str) -> Zone {
        let addresses = self.addresses(host).await.unwrap_or_default();
        addresses.into_iter().map(Zone::classify).min().unwrap_or(Zone::Public)
    }
}

fn name_servers(file: &Path) -> Result<NameServers, String> {
    let failed = |reason: String| format!("{}: {reason}", file.display());
    let text = match std::fs::read(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        read => read.map_err(|error| failed(error.to_string()))?,
    };
    NameServers::parse(&text).map_err(|error| failed(error.to_string()))
}

/// [`Names`] for one HTTP client, which connects only where its [`Reach`] allows.
pub(crate) struct ReachableNames {
    pub(crate) names: Arc<Names>,
    pub(crate) reach: Reach,
    /// A name of which only loopback addresses are used.
    pub(crate) loopback_name: Option<String>,
}

impl Resolve for ReachableNames {
    fn resolve(&self, name: reqwest::dns::Name) -> Resolving {
        let (names, reach) = (Arc::clone(&self.names), self.reach);
        let is_loopback = self.loopback_name.as_deref() == Some(name.as_str());
        Box::pin(async move {
            let mut all = names.addresses(name.as_str()).await?;
            all.retain(|address| !is_loopback || address.is_loopback());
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
        assert_eq!(names.addresses("localhost").await.unwrap().len(), 2);
        assert_eq!(names.zone("registry.test").await, Zone::Loopback);
        assert!(names.read().servers.is_ok(), "a missing resolv.conf is an empty one");
    }

    #[tokio::test]
    async fn name_that_was_on_this_host_never_leads_elsewhere() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir(root.path().join("etc")).unwrap();
        std::fs::write(root.path().join("etc/hosts"), "192.0.2.1 registry.test storage.test\n").unwrap();
        let names = Arc::new(Names::new(root.path()));
        let names = ReachableNames { names, reach: Reach::Configured, loopback_name: Some("registry.test".into()) };
        assert_eq!(names.resolve("registry.test".parse().unwrap()).await.unwrap().count(), 0);
        assert_eq!(names.resolve("storage.test".parse().unwrap()).await.unwrap().count(), 1);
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
