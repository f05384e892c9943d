//! Chooses the host that a command talks to: the first one of its context that answers as a manager with a leader.
//!
//! It asks before the first request, so that no request needs to be repeated, and keeps that connection open. Each answer tells the
//! context the present managers.

use std::error::Error;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use futures_util::future::BoxFuture;
use hyper::client::conn::http1::SendRequest;
use orch_api::client::{Connection, Connector, Endpoint, handshake};
use orch_api::cluster::ClusterView;
use orch_api::control::NodeRole;
use orch_api::routes;
use orch_notice as notice;
use tokio::sync::Mutex;

use crate::contexts::{Context, Contexts};
use crate::printer;
use crate::ssh::Ssh;

/// How long a host may take to answer by TLS while there are others to ask. ssh has its own limit, since it may wait for a password.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(4);
/// The view of a cluster of thousands of nodes is smaller.
const MAX_VIEW_BYTES: usize = 16 << 20;

/// The hosts of one context.
#[derive(Debug)]
pub struct Remote {
    /// Each with its URL, in the order in which they are asked.
    hosts: Vec<(String, Endpoint)>,
    /// The name of the context that learns from the answers, and its content when the command began.
    context: Option<(String, Context)>,
    chosen: Mutex<Option<Chosen>>,
}

#[derive(Debug)]
struct Chosen {
    /// In `hosts`.
    place: usize,
    /// Its first connection. When that ends, the host is chosen again.
    connection: SendRequest<Body>,
    /// `None` if it has refused the question; it will also refuse the request, and say why.
    view: Option<ClusterView>,
}

impl Remote {
    pub fn new(hosts: Vec<(String, Endpoint)>, context: Option<(String, Context)>) -> Arc<Self> {
        Arc::new(Self { hosts, context, chosen: Mutex::default() })
    }

    /// Only this host.
    pub fn by_ssh(ssh: Ssh) -> Arc<Self> {
        Self::new(vec![(ssh.to_string(), Endpoint::Other(Arc::new(ssh)))], None)
    }

    /// Whether it reaches a host by ssh, which starts the agent there if none runs.
    pub fn uses_ssh(&self) -> bool {
        self.hosts.iter().any(|(_, endpoint)| matches!(endpoint, Endpoint::Other(_)))
    }

    /// The host that was used last.
    pub async fn endpoint(&self) -> Option<&Endpoint> {
        self.hosts.get(self.chosen.lock().await.as_ref()?.place).map(|(_, endpoint)| endpoint)
    }

    async fn choose(&self) -> io::Result<Chosen> {
        let (mut second_best, mut first_error) = (None, None);
        for (place, (url, endpoint)) in self.hosts.iter().enumerate() {
            let is_limited = self.hosts.len() > 1 && matches!(endpoint, Endpoint::Tls { .. });
            let limit = if is_limited { ANSWER_TIMEOUT } else { Duration::MAX };
            let silent = |_| Err(io::Error::new(io::ErrorKind::TimedOut, "it does not answer"));
            match tokio::time::timeout(limit, ask(place, endpoint)).await.unwrap_or_else(silent) {
                Ok(found) if self.is_foreign(&found) => {
                    let text = format!("{url} has left the cluster of this context; `--host {url}` uses that host");
                    first_error.get_or_insert(io::Error::other(text));
                }
                Ok(found) if self.is_fit(&found, url) => return Ok(self.learn(found)),
                // An address that the context has learned may belong to another cluster by now.
                Ok(found) if self.is_of_cluster(&found) || self.is_named_by_user(url) => {
                    let is_better = |known: &Chosen| !self.is_of_cluster(known) && self.is_of_cluster(&found);
                    second_best = second_best.filter(|known| !is_better(known)).or(Some(found));
                }
                Ok(_) => {}
                // That a manager refuses the client says more than that another one is away.
                Err(error) if first_error.as_ref().is_none_or(|first| is_absence(first) && !is_absence(&error)) => {
                    first_error = Some(error);
                }
                Err(_) => {}
            }
        }
        second_best.map(|found| self.learn(found)).ok_or_else(|| {
            let error = first_error.unwrap_or_else(|| io::Error::other("no manager answers"));
            let mut known = self.context.iter().flat_map(|(_, context)| &context.managers);
            match known.find(|url| self.hosts.iter().all(|(asked, _)| asked != *url)) {
                Some(url) => io::Error::new(
                    error.kind(),
                    format!("{error}; this command is about one host, and `--host {url}` names another"),
                ),
                None => error,
            }
        })
    }

    /// Whether a host is not in the cluster of a context that knows several managers. A context of one host follows that host.
    fn is_foreign(&self, found: &Chosen) -> bool {
        let known = self.context.as_ref().map(|(_, context)| context).filter(|context| context.managers.len() > 1);
        known.zip(found.view.as_ref()).is_some_and(|(context, view)| view.id != context.cluster)
    }

    fn is_named_by_user(&self, url: &str) -> bool {
        self.context.as_ref().is_none_or(|(_, context)| context.host == url)
    }

    fn is_of_cluster(&self, found: &Chosen) -> bool {
        let known = self.context.as_ref().map(|(_, context)| &context.cluster);
        found
            .view
            .as_ref()
            .is_some_and(|view| Some(&view.id) == known && view.role == NodeRole::Manager && !view.removed)
    }

    fn is_fit(&self, found: &Chosen, url: &str) -> bool {
        let has_leader = found.view.as_ref().is_some_and(|view| !view.leader.is_empty());
        self.hosts.len() == 1 && self.is_named_by_user(url) || self.is_of_cluster(found) && has_leader
    }

    /// Stores the managers in the context, and which of them has answered.
    fn learn(&self, found: Chosen) -> Chosen {
        let (Some((name, before)), Some(view)) = (&self.context, &found.view) else { return found };
        let (first, url) = (&self.hosts[0].0, &self.hosts[found.place].0);
        if url != first {
            printer::say(notice::other_manager_used(&first, &name, &url));
        }
        let learned = |context: &Context| context.with_managers(view, url);
        if learned(before) != *before {
            // A home folder may be read-only.
            let _ = Contexts::change(|all| all.contexts.get_mut(name).into_iter().for_each(|it| *it = learned(it)));
        }
        found
    }
}

/// Whether no program has answered at an address.
fn is_absence(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable, TimedOut};
    matches!(error.kind(), ConnectionRefused | HostUnreachable | NetworkUnreachable | TimedOut)
}

/// Asks a host for its cluster.
async fn ask(place: usize, endpoint: &Endpoint) -> io::Result<Chosen> {
    let broken = |error: hyper::Error| match endpoint {
        Endpoint::Other(_) => match error.source().and_then(|cause| cause.downcast_ref::<io::Error>()) {
            Some(cause) if cause.kind() == io::ErrorKind::InvalidData => io::Error::other(cause.to_string()),
            _ => io::Error::other("ssh has ended without an answer of orch"),
        },
        _ => io::Error::other(error),
    };
    let mut connection = handshake(endpoint.connect().await?).await.map_err(broken)?;
    let request =
        hyper::Request::get(routes::CLUSTER.rule.path).header(hyper::header::HOST, "orch").body(Body::empty());
    let (head, body) = connection.send_request(request.map_err(io::Error::other)?).await.map_err(broken)?.into_parts();
    let body = to_bytes(Body::new(body), MAX_VIEW_BYTES).await.map_err(io::Error::other)?;
    Ok(Chosen { place, connection, view: serde_json::from_slice(&body).ok().filter(|_| head.status.is_success()) })
}

impl Connector for Remote {
    fn connect(&self) -> BoxFuture<'_, io::Result<Box<dyn Connection>>> {
        Box::pin(async {
            let known = self.chosen.lock().await.as_ref().filter(|it| !it.connection.is_closed()).map(|it| it.place);
            if let Some(place) = known {
                match self.hosts[place].1.connect().await {
                    Err(_) if self.hosts.len() > 1 => *self.chosen.lock().await = None,
                    connected => return connected,
                }
            }
            let mut chosen = self.chosen.lock().await;
            // Another request may have chosen meanwhile.
            let place = match chosen.as_ref().filter(|it| !it.connection.is_closed()) {
                Some(known) => known.place,
                None => chosen.insert(self.choose().await?).place,
            };
            drop(chosen);
            self.hosts[place].1.connect().await
        })
    }
}

impl fmt::Display for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.hosts.iter().map(|(_, endpoint)| endpoint.to_string())).join(", "))
    }
}
