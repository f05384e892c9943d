//! The routes and certificates of one assignment, prepared for look-ups.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use hyper::header::{HeaderName, HeaderValue};
use orch_assignment::{IngressAssignment, KeyedChain, RouteAssignment, RouteBackend};
use orch_certificate::Certificate;
use orch_spec::ingress::{IpNet, Route, host};
use orch_spec::model::ContentBytes;

use crate::backend::Backend;
use crate::container_change::ContainerChange;
use crate::headers::Identity;
use crate::history::{self, Counter};
use crate::sticky::Cookie;
use crate::target;
use crate::users::Users;

#[derive(Debug, Clone, Default)]
pub(crate) struct Table {
    pub(crate) hosts: HashMap<String, Arc<Host>>,
    pub(crate) http_port: u16,
    pub(crate) https_port: u16,
    pub(crate) trusted_proxies: Vec<IpNet>,
    pub(crate) thumbprint: Option<String>,
    /// See [`IngressAssignment::tokens`].
    pub(crate) tokens: Option<BTreeMap<String, String>>,
    /// By their secrets. They outlive a table, with the passwords that they have checked.
    users: BTreeMap<Arc<ContentBytes>, Arc<Users>>,
    /// The addresses of all containers, and whether their node answers.
    pub(crate) containers: HashMap<IpAddr, bool>,
    /// By host and service; both are empty for `unrouted`.
    pub(crate) counters: BTreeMap<(String, String), Arc<Counter>>,
    pub(crate) unrouted: Arc<Counter>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Host {
    /// In the order of [`target::precedence`]; never empty.
    pub(crate) entries: Vec<Entry>,
    /// One of them has `deny` or `rate_limit`.
    pub(crate) limits_clients: bool,
    pub(crate) certificate: Option<(KeyedChain, Certificate)>,
}

#[derive(Debug, Clone)]
pub(crate) struct Entry {
    /// Among the routes of the assignment.
    position: usize,
    pub(crate) route: Route,
    pub(crate) containers: Arc<Pool>,
    /// Those of `forward_auth`.
    pub(crate) login: Arc<Pool>,
    /// Present if its service relies on `forward_auth`.
    pub(crate) identity: Option<Arc<Identity>>,
    pub(crate) users: Arc<Users>,
    /// That of `sticky`.
    pub(crate) cookie: Option<Cookie>,
    /// See [`Route::headers`].
    pub(crate) headers: Vec<(HeaderName, HeaderValue)>,
    pub(crate) counter: Arc<Counter>,
}

/// The containers that get new requests.
#[derive(Debug, Default)]
pub(crate) struct Pool {
    /// A container is expected, so requests wait for one.
    pub(crate) waits: bool,
    pub(crate) backends: Vec<Arc<Backend>>,
    /// Where the next choice among equal containers begins.
    pub(crate) turn: AtomicUsize,
}

impl Pool {
    /// That of a route's service, and that of its `forward_auth`.
    pub(crate) fn of_route(route: &RouteAssignment, backend: impl Fn(&RouteBackend) -> Arc<Backend>) -> [Arc<Self>; 2] {
        let login = route.login.as_ref().map(|it| (it.waits, &it.backends[..])).unwrap_or_default();
        [(route.waits, &route.backends[..]), login].map(|(waits, backends)| {
            Arc::new(Self { waits, backends: backends.iter().map(&backend).collect(), ..Self::default() })
        })
    }
}

fn counter_name(route: &RouteAssignment) -> String {
    format!("{}_{}", route.stack, route.service)
}

impl Table {
    /// The counter of a route in the next table. A renamed service inherits the answers of its host: the visitors are the same.
    fn counter_for(
        &self,
        key: &(String, String),
        route: &RouteAssignment,
        all: &[Arc<RouteAssignment>],
    ) -> Arc<Counter> {
        if let Some(known) = self.counters.get(key) {
            return Arc::clone(known);
        }

        let counter = Arc::new(Counter::of_stack(&route.stack));
        for ((host, service), former) in self.counters.iter().filter(|((host, _), _)| *host == key.0) {
            let stays = all.iter().any(|other| other.route.host == *host && *service == counter_name(other));
            let mut answers = former.answers.lock();
            if !stays && answers.is_of_stack(&route.stack) {
                *counter.answers.lock() = std::mem::take(&mut *answers);
                break;
            }
        }
        counter
    }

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
            tokens: assigned.tokens.clone(),
            users: BTreeMap::new(),
            containers: assigned
                .containers
                .iter()
                .chain(assigned.hosts.iter())
                .map(|it| (it.address, it.ready))
                .collect(),
            counters: [(Default::default(), Arc::clone(&former.unrouted))].into(),
            unrouted: Arc::clone(&former.unrouted),
            hosts: HashMap::new(),
        };
        let mut hosts: HashMap<&String, Host> = HashMap::new();
        for (position, it) in assigned.routes.iter().enumerate() {
            let counter = table.counters.entry((it.route.host.clone(), counter_name(it)));
            let counter = counter.or_insert_with_key(|key| former.counter_for(key, it, &assigned.routes));
            counter.answers.lock().follow(it, history::now());
            let users = table.users.entry(it.users.clone().unwrap_or_default());
            let users = users.or_insert_with_key(|secret| {
                former.users.get(secret).cloned().unwrap_or_else(|| Arc::new(Users::new(&secret.0)))
            });
            let [containers, login_containers] = Pool::of_route(it, &backend);
            let header = |(name, value): (&String, &String)| {
                Some((name.parse().ok()?, HeaderValue::from_bytes(value.as_bytes()).ok()?))
            };
            let (route, login) = (&it.route, it.login.as_ref());
            hosts.entry(&route.host).or_default().entries.push(Entry {
                position,
                route: Route { allow: login.map_or(&route.allow, |login| &login.allow).clone(), ..route.clone() },
                containers,
                login: login_containers,
                identity: login.map(|login| Arc::new(Identity::new(&login.headers, route.forward_auth.is_some()))),
                users: Arc::clone(users),
                cookie: route.sticky.then(|| Cookie::new(&it.stack, &it.service)),
                headers: route.headers.iter().filter_map(header).collect(),
                counter: Arc::clone(counter),
            });
        }
        for (&name, host) in &mut hosts {
            host.entries.sort_by_key(|entry| target::precedence(&entry.route));
            host.limits_clients = host.entries.iter().any(|entry| entry.route.limits_clients());
            let Some(pair) = assigned.certificates.get(name) else { continue };
            let known = former.hosts.get(name).and_then(|host| host.certificate.as_ref());
            // Certificate and key are two secrets, which do not fit between their updates.
            let new = known.is_none_or(|(same, _)| same != pair).then(|| Certificate::read(pair).ok()).flatten();
            host.certificate = new.map(|new| (pair.clone(), new)).or_else(|| known.cloned());
        }
        Self { hosts: hosts.into_iter().map(|(name, host)| (name.clone(), Arc::new(host))).collect(), ..table }
    }

    /// `pools`: those of the changed routes. They are exchanged for the former ones.
    pub(crate) fn change(&mut self, change: &ContainerChange, pools: &mut [[Arc<Pool>; 2]]) {
        for ((position, changed), [containers, login]) in change.routes.iter().zip(pools) {
            let mut entries =
                self.hosts.get_mut(&changed.route.host).into_iter().flat_map(|it| &mut Arc::make_mut(it).entries);
            if let Some(entry) = entries.find(|entry| entry.position == *position) {
                entry.counter.answers.lock().follow(changed, history::now());
                std::mem::swap(&mut entry.containers, containers);
                std::mem::swap(&mut entry.login, login);
            }
        }
        for &(address, answers) in &change.addresses {
            self.containers.remove(&address);
            self.containers.extend(answers.map(|answers| (address, answers)));
        }
    }

    /// The routes of a name in lower case, else those of its wildcard.
    pub(crate) fn host(&self, name: &str) -> Option<&Host> {
        self.hosts.get(name).or_else(|| self.hosts.get(&host::wildcard(name)?)).map(Arc::as_ref)
    }

    pub(crate) fn trusts(&self, peer: IpAddr) -> bool {
        self.trusted_proxies.iter().any(|subnet| subnet.contains(&peer))
    }

    /// A route of an earlier table, if this one has the same restrictions for it.
    pub(crate) fn successor(&self, route: &Route) -> Option<&Entry> {
        let same = self.hosts.get(&route.host)?.entries.iter().find(|entry| entry.route.path == route.path);
        same.filter(|entry| entry.route.restrictions() == route.restrictions())
    }
}
