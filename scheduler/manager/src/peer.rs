//! Communication between nodes over mutual TLS.
//!
//! [`Peers`] holds a node's certificate and opens connections to other nodes. [`listener`] accepts connections and [`guard`] authorises
//! their requests. [`session`] and [`link`] are the manager's and the node's side of a session, which carries [`assignments`].
//! [`heartbeat`] reports that a node is alive, [`reach`] probes the host of a silent one, and the work of the [`leader`] acts on both.
//! [`transport`] carries raft's messages, [`forward`] forwards requests to the leader and [`relay`] those about a container to its node.
//! [`images`] and [`volumes`] transfer their content between nodes. [`renewal`] renews the certificate, and [`authority`] replaces what
//! issues it. [`address`] reconnects nodes whose addresses have changed.
//!
//! What changes a node's membership is here, too: [`entry`] creates, joins and leaves a cluster, [`recovery`] makes one manager the only
//! voter, and [`restore`] starts a cluster from the [`backup_content`].

pub mod address;
pub mod addresses;
pub mod assignments;
pub mod authority;
pub mod backup_content;
mod confine;
pub(crate) mod cutoff;
pub mod entry;
pub mod forward;
pub mod guard;
pub mod heartbeat;
pub mod images;
mod interface;
mod kept_connections;
pub mod leader;
mod legacy;
pub mod link;
pub mod listener;
pub mod reach;
pub mod recovery;
pub mod relay;
pub mod renewal;
mod report_queue;
pub mod restore;
mod round_queue;
pub mod session;
mod slots;
pub mod transport;
pub mod volumes;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::client::conn::http1::SendRequest;
use hyper::header::{CONNECTION, CONTENT_TYPE, HOST, UPGRADE};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use nix::sys::socket::{setsockopt, sockopt};
use orch_api::client::{Endpoint, connect_tls};
use orch_api::cluster::{AuthorityPhase, PeerView};
use orch_api::error::{ErrorBody, ErrorCode};
use orch_api::lease::LeaseRenewal;
use orch_api::route::{Call, Frames, RawCall};
use orch_api::tls::{self, Credentials, TlsError, Trust};
use orch_identity::certificate::{Certificate, Unreadable};
use orch_identity::{Identity, IdentityError, Membership};
use orch_spec::id::NodeId;
use parking_lot::Mutex;
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use serde::de::DeserializeOwned;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, mpsc, watch};
use tokio_rustls::client::TlsStream;

use crate::control::lease::boot_time_ms;

/// An idle connection is probed this often, seconds: the kernel's minimum.
const KEEPALIVE_SECONDS: u32 = 1;
/// A connection ends when data stays unacknowledged for this long, milliseconds: longer than stalls of a loaded network, and shorter than
/// the time after which its host is marked down.
const UNACKNOWLEDGED_TIMEOUT_MS: u32 = 3000;

/// How often a removed node asks the managers whether it is still removed.
const REMOVED_POLL_INTERVAL: Duration = Duration::from_secs(60);
/// Timeout of a connection: a host that is down refuses nothing, and the kernel would retry for two minutes.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Which thread of the other node serves a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lane {
    /// The threads of all ordinary requests.
    Ordinary,
    /// The thread of urgent messages ([`thread_priority`](crate::raft::thread_priority)), which must be short.
    Urgent,
}

/// What a node needs from its process to join or leave a cluster. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Host {
    /// Its connections and identity.
    pub peers: Peers,
    /// The data directory.
    pub data_dir: PathBuf,
    /// Version of orch.
    pub version: String,
    /// Finds the WireGuard that this host would use, or why it has none.
    pub wireguard: fn() -> Result<orch_api::encryption::Implementation, String>,
    /// Receives the sockets on which other nodes connect.
    pub listeners: mpsc::Sender<TcpListener>,
    /// Wakes the supervisor, which restarts the process.
    pub restart: Arc<Notify>,
}

/// An upgraded connection to another node.
pub type Upgraded = TokioIo<hyper::upgrade::Upgraded>;

/// This node's certificate cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    /// The files of the identity.
    #[error("read this node's identity")]
    Identity(#[from] IdentityError),
    /// The client side of TLS.
    #[error("use this node's certificate")]
    Tls(#[from] TlsError),
    /// The server side of TLS.
    #[error("use this node's certificate")]
    Server(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The certificate.
    #[error("read this node's certificate")]
    Certificate(#[from] Unreadable),
}

/// The TLS configurations of the present certificate.
#[derive(Debug)]
struct TlsConfigs {
    client: Arc<ClientConfig>,
    /// The same for urgent connections.
    urgent: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
    certificate: Certificate,
    phase: AuthorityPhase,
    kept: kept_connections::KeptConnections,
}

#[derive(Debug)]
struct Inner {
    node: NodeId,
    identity: Identity,
    present: Mutex<Option<Arc<TlsConfigs>>>,
    membership: watch::Sender<Option<Membership>>,
    /// Held from reading the membership until its successor is saved.
    changing: Mutex<()>,
    /// Whether a manager has reported that this node was removed.
    removed: watch::Sender<bool>,
    /// Wakes when another manager refuses this node as a manager.
    doubted: Notify,
    leases: watch::Sender<Option<LeaseRenewal>>,
    /// The managers in another manager's state, and its index.
    later_managers: Mutex<(u64, Vec<NodeId>)>,
    image_queries: images::QueryQueue,
    /// The addresses whose last handshake has failed for a certificate, each with the reason.
    refused_handshakes: Mutex<BTreeMap<String, String>>,
}

/// See the module. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Peers(Arc<Inner>);

impl Peers {
    /// Opens the identity. A standalone host has no certificate yet.
    ///
    /// # Errors
    /// See [`PeerError`].
    pub fn open(node: NodeId, identity: Identity) -> Result<Self, PeerError> {
        let membership = identity.membership()?;
        let alone = membership.is_none().then_some(LeaseRenewal::ALONE);
        let inner = Inner {
            node,
            identity,
            present: Mutex::default(),
            membership: watch::Sender::new(membership),
            changing: Mutex::default(),
            removed: watch::Sender::new(false),
            doubted: Notify::new(),
            leases: watch::Sender::new(alone),
            later_managers: Mutex::default(),
            image_queries: images::QueryQueue::default(),
            refused_handshakes: Mutex::default(),
        };
        let peers = Self(Arc::new(inner));
        peers.reload()?;
        Ok(peers)
    }

    /// The managers of a later state than that of this index; none if no such state is known.
    fn later_managers(&self, index: u64) -> Vec<NodeId> {
        let (later, managers) = &*self.0.later_managers.lock();
        if index < *later { managers.clone() } else { Vec::new() }
    }

    fn set_later_managers(&self, index: u64, managers: Vec<NodeId>) {
        let mut known = self.0.later_managers.lock();
        if known.0 < index {
            *known = (index, managers);
        }
    }

    /// Loads the stored certificate. Open connections keep the former one.
    ///
    /// # Errors
    /// See [`PeerError`].
    pub fn reload(&self) -> Result<(), PeerError> {
        let Some(credentials) = self.0.identity.credentials()? else { return Ok(()) };
        let trust = Trust::Authorities(credentials.authorities.clone());
        let client = tls::client_config(trust, Some(&credentials))?;
        let mut urgent = client.clone();
        Arc::make_mut(&mut urgent).alpn_protocols = vec![listener::URGENT_PROTOCOL.to_vec()];
        let present = TlsConfigs {
            client,
            urgent,
            server: server_config(&credentials)?,
            certificate: Certificate::read(credentials.chain.first().map_or(&[], |first| first.as_ref()))?,
            phase: orch_identity::phase(&credentials),
            kept: Default::default(),
        };
        *self.0.present.lock() = Some(Arc::new(present));
        Ok(())
    }

    fn present(&self) -> Option<Arc<TlsConfigs>> {
        self.0.present.lock().clone()
    }

    /// The node.
    pub fn node(&self) -> &NodeId {
        &self.0.node
    }

    /// The node's stored identity.
    pub fn identity(&self) -> &Identity {
        &self.0.identity
    }

    /// The node's certificate; `None` for a standalone host.
    pub fn certificate(&self) -> Option<Certificate> {
        self.present().map(|present| present.certificate.clone())
    }

    /// The phase of the CA's replacement that the node's certificates belong to; `None` for a standalone host.
    pub fn authority_phase(&self) -> Option<AuthorityPhase> {
        self.present().map(|present| present.phase)
    }

    /// The TLS configuration for accepted connections; `None` for a standalone host.
    pub fn server_config(&self) -> Option<Arc<ServerConfig>> {
        self.present().map(|present| present.server.clone())
    }

    /// The cluster membership, and every change of it.
    pub fn membership(&self) -> watch::Receiver<Option<Membership>> {
        self.0.membership.subscribe()
    }

    /// Saves the membership of a cluster that this host enters.
    fn begin_membership(&self, membership: Membership) -> Result<(), IdentityError> {
        self.save_membership(|present| *present = Some(membership))
    }

    /// Changes the membership and saves it. Does nothing on a standalone host.
    ///
    /// # Errors
    /// See [`IdentityError`].
    pub fn change_membership(&self, change: impl FnOnce(&mut Membership)) -> Result<(), IdentityError> {
        self.save_membership(|present| _ = present.as_mut().map(change))
    }

    /// The only writer of the membership. Changes take turns, so that none undoes another.
    fn save_membership(&self, change: impl FnOnce(&mut Option<Membership>)) -> Result<(), IdentityError> {
        let _changing = self.0.changing.lock();
        let mut changed = self.0.membership.borrow().clone();
        change(&mut changed);
        let Some(membership) = changed.filter(|changed| self.0.membership.borrow().as_ref() != Some(changed)) else {
            return Ok(());
        };
        self.0.identity.keep_membership(&membership)?;
        if self.0.membership.send_replace(Some(membership)).is_none() {
            // The leases of a single host never run out. From now on, the leader renews them.
            self.0.leases.send_replace(Some(LeaseRenewal { renewed_at: boot_time_ms(), removed_at: 0 }));
        }
        Ok(())
    }

    /// Replaces the recorded addresses of managers by those that this node knows to be newer: its own, and those of moved managers.
    pub fn correct(&self, managers: Vec<PeerView>) -> Vec<PeerView> {
        match self.0.membership.borrow().as_ref() {
            Some(known) => addresses::correct(&self.0.node, known, managers),
            None => managers,
        }
    }

    /// The last renewal of this node's leases.
    pub fn leases(&self) -> watch::Receiver<Option<LeaseRenewal>> {
        self.0.leases.subscribe()
    }

    /// The leader has renewed this node's leases.
    pub(crate) fn renew_leases(&self, renewal: LeaseRenewal) {
        self.0.leases.send_if_modified(|last| {
            let is_newer = last.is_none_or(|last| last.renewed_at < renewal.renewed_at);
            if is_newer {
                *last = Some(renewal);
            }
            is_newer
        });
    }

    /// Whether a manager has reported that this node was removed from the cluster.
    pub fn is_removed(&self) -> bool {
        *self.0.removed.borrow()
    }

    /// Waits until a manager reports that this node was removed from the cluster.
    pub(crate) async fn removed(&self) {
        // The sender lives as long as `self`.
        let _ = self.0.removed.subscribe().wait_for(|removed| *removed).await;
    }

    /// Another manager has refused a request that only managers may make.
    pub(crate) fn doubt(&self) {
        self.0.doubted.notify_one();
    }

    /// Waits until another manager refuses a request that only managers may make.
    pub(crate) async fn doubted(&self) {
        self.0.doubted.notified().await;
    }

    /// Pauses before the next request to the managers: for the `usual` time, or for long once they have reported that this node was
    /// removed. A removed node's number is never used again, so asking only helps after a mistake of the managers.
    pub(crate) async fn pause(&self, usual: Duration) {
        let time = if self.is_removed() { REMOVED_POLL_INTERVAL } else { usual };
        let mut removed = self.0.removed.subscribe();
        removed.mark_unchanged();
        tokio::select! {
            () = tokio::time::sleep(time) => {}
            // Another request has been accepted meanwhile.
            _ = removed.wait_for(|removed| !removed), if self.is_removed() => {}
        }
    }

    /// Detects from a response whether this node is still a member, and logs a change once.
    fn check_membership<T>(&self, answer: Result<T, CallError>) -> Result<T, CallError> {
        let removed = match &answer {
            Ok(_) => false,
            Err(CallError::Refused(detail)) if detail.code == ErrorCode::Removed => true,
            Err(_) => return answer,
        };
        match (self.0.removed.send_replace(removed), removed) {
            (false, true) => tracing::warn!(
                "this node was removed from its cluster; its containers keep running unmanaged until `orch cluster leave`"
            ),
            (true, false) => tracing::warn!("the managers accept this node as a member again"),
            _ => {}
        }
        answer
    }

    /// The endpoint of the node with a certificate of this name; `None` for a standalone host.
    pub fn endpoint(&self, address: &str, name: &str) -> Option<Endpoint> {
        let config = self.present()?.client.clone();
        Some(Endpoint::Tls { address: address.to_owned(), name: name.to_owned(), config })
    }

    /// Connects to the node with a certificate of this name.
    ///
    /// # Errors
    /// The system's error, a TLS error, or [`io::ErrorKind::NotConnected`] for a standalone host.
    pub async fn connect(&self, address: &str, name: &str) -> io::Result<TlsStream<TcpStream>> {
        self.connect_in(Lane::Ordinary, address, name).await
    }

    async fn connect_in(&self, lane: Lane, address: &str, name: &str) -> io::Result<TlsStream<TcpStream>> {
        let present = self.present().ok_or(io::ErrorKind::NotConnected)?;
        let config = match lane {
            Lane::Ordinary => present.client.clone(),
            Lane::Urgent => present.urgent.clone(),
        };
        let timed_out = |_| Err(io::Error::new(io::ErrorKind::TimedOut, "timed out"));
        let connected =
            tokio::time::timeout(CONNECT_TIMEOUT, connect_tls(address, name, config)).await.unwrap_or_else(timed_out);

        let mut refused = self.0.refused_handshakes.lock();
        match &connected {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                refused.insert(address.to_owned(), error.to_string())
            }
            _ => refused.remove(address),
        };
        connected
    }

    /// Why this node refuses the certificate of a manager, as a wrong clock makes it do.
    pub(crate) fn refused_handshake(&self) -> Option<String> {
        let managers = self.0.membership.borrow().as_ref()?.managers.clone();
        let refused = self.0.refused_handshakes.lock();
        managers.iter().find_map(|it| Some(format!("manager {}: {}", it.address, refused.get(&it.address)?)))
    }

    /// Sends one request over its own connection.
    ///
    /// # Errors
    /// A connection error, or the other node's refusal.
    pub async fn call<Out: DeserializeOwned>(
        &self,
        address: &str,
        name: &str,
        call: Call<Out>,
    ) -> Result<Out, CallError> {
        let stream = self.connect(address, name).await?;
        decode(&self.check_membership(send(stream, call.into_raw()).await)?)
    }

    /// Connects and upgrades the connection to a protocol.
    ///
    /// # Errors
    /// A connection error, or the other node's refusal.
    pub async fn upgrade(
        &self,
        lane: Lane,
        address: &str,
        name: &str,
        call: Call<Frames>,
        protocol: &'static str,
    ) -> Result<Upgraded, CallError> {
        let stream = self.connect_in(lane, address, name).await?;
        self.check_membership(upgrade(stream, call.into_raw(), protocol).await)
    }
}

async fn upgrade(stream: TlsStream<TcpStream>, call: RawCall, protocol: &'static str) -> Result<Upgraded, CallError> {
    detect_dead_peer(stream.get_ref().0)?;
    let mut sender = orch_api::client::handshake(Box::new(stream)).await?;
    let request = Request::builder().method(&call.rule.method).uri(call.uri).header(HOST, "orch");
    let request = request.header(CONNECTION, "Upgrade").header(UPGRADE, protocol).body(axum::body::Body::empty());
    let response = sender.send_request(request.map_err(io::Error::other)?).await?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Err(refused(response).await);
    }
    Ok(TokioIo::new(hyper::upgrade::on(response).await?))
}

/// Has the kernel close a connection whose data is not acknowledged. By default it retransmits ever more slowly and reports a host that is
/// down only after a quarter of an hour. For connections that are always read: a reader that pauses would look like a host that is down.
fn detect_dead_peer(stream: &TcpStream) -> io::Result<()> {
    setsockopt(stream, sockopt::KeepAlive, &true)?;
    setsockopt(stream, sockopt::TcpKeepIdle, &KEEPALIVE_SECONDS)?;
    setsockopt(stream, sockopt::TcpKeepInterval, &KEEPALIVE_SECONDS)?;
    // tcp(7): the user timeout replaces the number of probes.
    setsockopt(stream, sockopt::TcpUserTimeout, &UNACKNOWLEDGED_TIMEOUT_MS)?;
    Ok(())
}

/// A request to another node failed.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The other node refused it.
    #[error(transparent)]
    Refused(#[from] orch_api::error::ErrorDetail),
    /// The connection.
    #[error("connect")]
    Connect(#[from] io::Error),
    /// HTTP.
    #[error("the connection broke")]
    Http(#[from] hyper::Error),
    /// The request cannot be encoded, or the answer cannot be decoded.
    #[error("invalid JSON")]
    Json(#[source] serde_json::Error),
}

async fn refused(response: hyper::Response<hyper::body::Incoming>) -> CallError {
    let status = response.status();
    let bytes = match response.into_body().collect().await {
        Ok(body) => body.to_bytes(),
        Err(error) => return error.into(),
    };
    match serde_json::from_slice::<ErrorBody>(&bytes) {
        Ok(body) => body.error.into(),
        Err(_) => io::Error::other(format!("{status} {}", String::from_utf8_lossy(&bytes).trim())).into(),
    }
}

/// Sends one request over this connection.
///
/// # Errors
/// A connection error, or the other node's refusal.
pub async fn call<Out: DeserializeOwned>(stream: TlsStream<TcpStream>, call: Call<Out>) -> Result<Out, CallError> {
    decode(&send(stream, call.into_raw()).await?)
}

fn decode<Out: DeserializeOwned>(answer: &[u8]) -> Result<Out, CallError> {
    serde_json::from_slice(answer).map_err(CallError::Json)
}

async fn send(stream: TlsStream<TcpStream>, call: RawCall) -> Result<Bytes, CallError> {
    exchange(&mut orch_api::client::handshake(Box::new(stream)).await?, call).await
}

async fn exchange(sender: &mut SendRequest<axum::body::Body>, call: RawCall) -> Result<Bytes, CallError> {
    let body = call.body.map_err(CallError::Json)?;
    sender.ready().await?;
    let request = Request::builder().method(&call.rule.method).uri(call.uri).header(HOST, "orch");
    let request = request.header(CONTENT_TYPE, "application/json").body(body.into());
    let response = sender.send_request(request.map_err(io::Error::other)?).await?;
    if !response.status().is_success() {
        return Err(refused(response).await);
    }
    Ok(response.into_body().collect().await?.to_bytes())
}

fn server_config(own: &Credentials) -> Result<Arc<ServerConfig>, PeerError> {
    let wrong = |e: Box<dyn std::error::Error + Send + Sync>| PeerError::Server(e);
    let mut roots = RootCertStore::empty();
    for authority in &own.authorities {
        roots.add(authority.clone()).map_err(|e| wrong(e.into()))?;
    }
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), tls::provider())
        // A new node has no certificate yet; the guard decides what it may request.
        .allow_unauthenticated()
        .build()
        .map_err(|e| wrong(e.into()))?;
    let config = ServerConfig::builder_with_provider(tls::provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(|e| wrong(e.into()))?
        .with_client_cert_verifier(Arc::new(guard::WheneverValid(verifier)))
        .with_single_cert(own.chain.clone(), own.key.clone_key())
        .map_err(|e| wrong(e.into()))?;
    Ok(Arc::new(config))
}
