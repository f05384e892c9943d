//! The state that all connections share.

use std::sync::{Arc, LazyLock};
use std::time::SystemTime;

use orch_assignment::{IngressAssignment, RouteAnswers};
use orch_certificate::{Certificate, local};
use orch_spec::id::NodeId;
use orch_spec::ingress::Tls;
use rustls::ServerConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

use crate::backend::Backends;
use crate::clients::Clients;
use crate::container_change::ContainerChange;
use crate::history::{self, History};
use crate::protocol::Statistics;
use crate::rates::Rates;
use crate::table::{Pool, Table};
use crate::workers::Workers;

pub(crate) struct Server {
    pub(crate) table: watch::Sender<Arc<Table>>,
    pub(crate) tls: TlsAcceptor,
    pub(crate) backends: Backends,
    pub(crate) clients: Clients,
    pub(crate) rates: Rates,
    pub(crate) history: History,
    pub(crate) workers: Workers,
}

/// For a client that names no host, and for a host that has no certificate yet: the challenge of its first order may come by HTTPS.
static STAND_IN: LazyLock<Option<Certificate>> =
    LazyLock::new(|| Certificate::read(&local::stand_in(SystemTime::now()).ok()?).ok());

#[derive(Debug)]
struct Certificates(watch::Receiver<Arc<Table>>);

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let table = self.0.borrow();
        let own = match hello.server_name() {
            Some(name) => &table.host(name).filter(|it| it.entries[0].route.tls != Tls::None)?.certificate,
            None => &None,
        };
        own.as_ref().map(|(_, it)| it).or_else(|| STAND_IN.as_ref()).map(|it| Arc::clone(&it.key))
    }
}

impl Server {
    /// `limit`: of connections, and of open requests.
    pub(crate) fn new(limit: usize, workers: Workers) -> Self {
        let (table, tables) = watch::channel(Arc::default());
        let mut tls = ServerConfig::builder_with_provider(orch_api::client::tls::provider())
            .with_safe_default_protocol_versions()
            .expect("ring has the cipher suites of TLS 1.2 and 1.3")
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(Certificates(tables)));
        tls.alpn_protocols = ["h2", "http/1.1", "http/1.0"].map(Vec::from).into();
        if let Ok(tickets) = rustls::crypto::ring::Ticketer::new() {
            tls.ticketer = tickets;
        }
        Self {
            table,
            tls: Arc::new(tls).into(),
            backends: Backends::default(),
            clients: Clients::new(limit),
            rates: Rates::new(),
            history: History::default(),
            workers,
        }
    }

    pub(crate) fn table(&self) -> Arc<Table> {
        Arc::clone(&self.table.borrow())
    }

    pub(crate) fn configure(&self, node: &NodeId, assigned: &IngressAssignment) {
        let table = Table::new(assigned, &self.table(), |backend| self.backends.list(backend, node));
        let former = self.table.send_replace(Arc::new(table));
        self.unlist(former.hosts.values().flat_map(|host| &host.entries).flat_map(|it| [&it.containers, &it.login]));
    }

    pub(crate) fn change(&self, node: &NodeId, change: &ContainerChange) {
        let pools = change.routes.iter().map(|(_, it)| Pool::of_route(it, |backend| self.backends.list(backend, node)));
        let mut pools = Vec::from_iter(pools);
        self.table.send_modify(|table| Arc::make_mut(table).change(change, &mut pools));
        self.unlist(pools.iter().flatten());
    }

    fn unlist<'p>(&self, pools: impl Iterator<Item = &'p Arc<Pool>>) {
        pools.flat_map(|pool| &pool.backends).for_each(|backend| self.backends.unlist(&backend.assigned));
    }

    /// Ends what has been unused for too long.
    pub(crate) fn sweep(&self) {
        self.clients.sweep(std::time::Instant::now());
        self.backends.sweep();
    }

    pub(crate) fn answers(&self) -> Vec<RouteAnswers> {
        let (table, now) = (self.table(), history::now());
        table.counters.iter().filter_map(|((host, _), counter)| counter.answers.lock().report(host, now)).collect()
    }

    pub(crate) fn statistics(&self) -> Statistics {
        let table = self.table();
        let expiries =
            table.hosts.iter().filter_map(|(name, host)| Some((name.clone(), host.certificate.as_ref()?.1.not_after)));
        Statistics {
            requests: table
                .counters
                .iter()
                .flat_map(|((host, service), counter)| {
                    counter.read().map(|(status, count)| (host.clone(), service.clone(), status, count))
                })
                .collect(),
            durations: Arc::clone(&self.history.durations),
            expiries: expiries.collect(),
            connections: self.clients.count(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use orch_assignment::{Backend, LoginAssignment, RouteAssignment, RouteBackend};
    use orch_spec::ingress::Route;

    use super::*;

    /// Two routes of one host and their login service. Each has two bits, one for each of the same two containers.
    fn with_containers(bits: u8) -> IngressAssignment {
        let backend = |number: u8| RouteBackend {
            task: number.to_string().into(),
            container: String::new(),
            address: ([10, 0, 0, number], 80).into(),
            node: "n".into(),
            h2c: false,
            sleeps: false,
            https: false,
            is_on_host: false,
            version: 0,
        };
        let backends = |first: u8| Vec::from_iter((0..2).filter(|it| bits >> (first + it) & 1 == 1).map(backend));
        let route = |(path, first): (&str, u8)| RouteAssignment {
            route: Route { host: "a.test".to_owned(), path: path.to_owned(), ..Route::default() },
            backends: backends(first),
            waits: bits > 40,
            login: Some(LoginAssignment { backends: backends(4), ..LoginAssignment::default() }),
            ..RouteAssignment::default()
        };
        let container = |it: RouteBackend| Backend::new(it.address.ip(), it.node, bits > 20);
        IngressAssignment {
            routes: [("/", 0), ("/api", 2)].map(route).map(Arc::new).into(),
            containers: backends(0).into_iter().map(container).collect(),
            hosts: backends(2).into_iter().map(container).collect(),
            ..IngressAssignment::default()
        }
    }

    fn pools(server: &Server) -> Vec<Arc<Pool>> {
        server.table().hosts["a.test"].entries.iter().flat_map(|it| [it.containers.clone(), it.login.clone()]).collect()
    }

    fn served(server: &Server) -> impl Eq + std::fmt::Debug + use<> {
        let tasks =
            |pool: Arc<Pool>| (pool.waits, Vec::from_iter(pool.backends.iter().map(|it| it.assigned.task.clone())));
        (Vec::from_iter(pools(server).into_iter().map(tasks)), BTreeMap::from_iter(server.table().containers.clone()))
    }

    #[test]
    fn change_of_containers_serves_and_drains_what_the_whole_assignment_would() {
        let (server, node) = (Server::new(1, Workers::start(1).unwrap()), NodeId::from("n"));
        let all = Vec::from_iter((0..64).map(with_containers));
        let backends = || pools(&server).into_iter().flat_map(|it| it.backends.clone());
        for (before, after) in all.iter().flat_map(|before| all.iter().map(move |after| (before, after))) {
            server.configure(&node, before);
            let requests = Vec::from_iter(backends().map(|it| (it.assigned.task.clone(), it.claim().unwrap())));
            server.change(&node, &ContainerChange::between(before, after).unwrap());
            let left =
                requests.iter().map(|it| it.0.clone()).filter(|task| backends().all(|it| it.assigned.task != *task));
            assert_eq!(server.backends.busy(), left.collect());
            let changed = served(&server);
            server.configure(&node, after);
            assert_eq!(changed, served(&server));
        }
        let mut restricted = with_containers(1);
        Arc::make_mut(&mut restricted.routes[0]).route.allow = Some(Vec::new());
        assert!(ContainerChange::between(&all[0], &restricted).is_none());
    }
}
