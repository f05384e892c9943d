//! The state that all connections share.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};
use std::time::SystemTime;

use orch_certificate::{Certificate, local};
use orch_spec::assignment::{IngressAssignment, NodeId};
use orch_spec::ingress::Tls;
use rustls::ServerConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

use crate::backend::Backends;
use crate::clients::Clients;
use crate::history::History;
use crate::protocol::Statistics;
use crate::table::Table;
use crate::workers::Workers;

pub(crate) struct Server {
    pub(crate) table: watch::Sender<Arc<Table>>,
    pub(crate) tls: TlsAcceptor,
    pub(crate) backends: Backends,
    pub(crate) clients: Clients,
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
        let mut tls = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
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
            history: History::default(),
            workers,
        }
    }

    pub(crate) fn table(&self) -> Arc<Table> {
        Arc::clone(&self.table.borrow())
    }

    pub(crate) fn configure(&self, node: &NodeId, assigned: &IngressAssignment) {
        let table = Table::new(assigned, &self.table(), |backend| self.backends.get(backend, node));
        self.table.send_replace(Arc::new(table));
        let logins = assigned.routes.iter().flat_map(|route| &route.login).flat_map(|login| &login.backends);
        self.backends.keep_only(
            &assigned.routes.iter().flat_map(|route| &route.backends).chain(logins).collect::<BTreeSet<_>>(),
        );
    }

    /// Ends what has been unused for too long.
    pub(crate) fn sweep(&self) {
        self.clients.sweep(std::time::Instant::now());
        self.backends.sweep();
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
