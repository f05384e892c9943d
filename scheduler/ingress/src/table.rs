//! The routes and certificates of one assignment, prepared for look-ups.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use base64::prelude::{BASE64_STANDARD, Engine};
use orch_certificate::Certificate;
use orch_spec::assignment::{IngressAssignment, KeyedChain, RouteBackend};
use orch_spec::ingress::{self, IpNet, Route, host};
use sha2::{Digest, Sha256};

use crate::backend::Backend;
use crate::history::Counter;
use crate::target;

#[derive(Debug, Default)]
pub(crate) struct Table {
    pub(crate) hosts: HashMap<String, Host>,
    pub(crate) http_port: u16,
    pub(crate) https_port: u16,
    pub(crate) trusted_proxies: Vec<IpNet>,
    pub(crate) thumbprint: Option<String>,
    /// The addresses of all containers, and whether their node answers.
    pub(crate) containers: HashMap<IpAddr, bool>,
    /// By host and service; both are empty for `unrouted`.
    pub(crate) counters: BTreeMap<(String, String), Arc<Counter>>,
    pub(crate) unrouted: Arc<Counter>,
}

#[derive(Debug, Default)]
pub(crate) struct Host {
    /// The longest path first; never empty.
    pub(crate) entries: Vec<Entry>,
    pub(crate) certificate: Option<(KeyedChain, Certificate)>,
}

#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) route: Route,
    pub(crate) waits: bool,
    pub(crate) backends: Vec<Arc<Backend>>,
    /// Where the next choice among equal containers begins.
    pub(crate) turn: AtomicUsize,
    pub(crate) counter: Arc<Counter>,
    /// Digests of `user:password`, so that the time of a comparison says nothing.
    users: BTreeSet<[u8; 32]>,
}

impl Table {
    pub(crate) fn new(
        assigned: &IngressAssignment,
        former: &Self,
        backend: impl Fn(&RouteBackend) -> Arc<Backend>,
    ) -> Self {
        let mut table = Self {
            http_port: assigned.http_port,
            https_port: assigned.https_port,
            trusted_proxies: assigned.trusted_proxies.clone(),
            thumbprint: assigned.thumbprint.clone(),
            containers: assigned.containers.iter().map(|it| (it.address, it.ready)).collect(),
            counters: [(Default::default(), Arc::clone(&former.unrouted))].into(),
            unrouted: Arc::clone(&former.unrouted),
            hosts: HashMap::new(),
        };
        for it in &assigned.routes {
            let counter = table.counters.entry((it.route.host.clone(), format!("{}_{}", it.stack, it.service)));
            let users = it.users.iter().flat_map(|secret| ingress::users(&secret.0).unwrap_or_default());
            table.hosts.entry(it.route.host.clone()).or_default().entries.push(Entry {
                route: it.route.clone(),
                waits: it.waits,
                backends: it.backends.iter().map(&backend).collect(),
                turn: AtomicUsize::new(0),
                counter: Arc::clone(
                    counter.or_insert_with_key(|key| former.counters.get(key).cloned().unwrap_or_default()),
                ),
                users: users.map(|line| Sha256::digest(line).into()).collect(),
            });
        }
        for (name, host) in &mut table.hosts {
            host.entries.sort_by_key(|entry| std::cmp::Reverse((entry.route.path.len(), entry.route.is_restricted())));
            let Some(pair) = assigned.certificates.get(name) else { continue };
            let known = former.hosts.get(name).and_then(|host| host.certificate.as_ref());
            // Certificate and key are two secrets, which do not fit between their updates.
            let new = known.is_none_or(|(same, _)| same != pair).then(|| Certificate::read(pair).ok()).flatten();
            host.certificate = new.map(|new| (pair.clone(), new)).or_else(|| known.cloned());
        }
        table
    }

    /// The routes of a name in lower case, else those of its wildcard.
    pub(crate) fn host(&self, name: &str) -> Option<&Host> {
        self.hosts.get(name).or_else(|| self.hosts.get(&host::wildcard(name)?))
    }

    /// A route of an earlier table, if this one has the same restrictions for it.
    pub(crate) fn successor(&self, route: &Route) -> Option<&Entry> {
        let same = self.hosts.get(&route.host)?.entries.iter().find(|entry| entry.route.path == route.path);
        same.filter(|entry| (&entry.route.allow, &entry.route.basic_auth) == (&route.allow, &route.basic_auth))
    }
}

impl Host {
    /// The route of a path, and the rest of the path.
    pub(crate) fn entry<'p>(&self, path: &'p str) -> Option<(&Entry, &'p str)> {
        // Many frameworks take `/ADMIN` for `/admin`.
        let mut matching = self.entries.iter().filter_map(|entry| {
            Some((entry, target::strip_prefix(path, &entry.route.path, entry.route.is_restricted())?))
        });
        let (longest, rest) = matching.next()?;
        if longest.route.is_restricted() || path.strip_suffix(rest) == Some(longest.route.path.as_str()) {
            return Some((longest, rest));
        }
        // A strict server does not take `/api/;x/public` for `/api/public`, so the restriction of `/api` holds.
        matching.find(|(entry, _)| entry.route.is_restricted()).or(Some((longest, rest)))
    }
}

impl Entry {
    /// Whether the value of `Authorization` names one of its users.
    pub(crate) fn knows(&self, authorization: &str) -> bool {
        let encoded = authorization.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"));
        let line = encoded.and_then(|(_, text)| BASE64_STANDARD.decode(text.trim()).ok());
        line.is_some_and(|line| self.users.contains(&<[u8; 32]>::from(Sha256::digest(line))))
    }
}
