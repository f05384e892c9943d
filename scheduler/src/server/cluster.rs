//! The routes of the cluster itself; see [`orch_api::cluster`] for the table.

mod clients;
mod recover;

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{DefaultBodyLimit, Path, Query, Request, State as Inject};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post};
use axum::{Extension, Json, Router};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use orch_api::clock;
use orch_api::cluster::{
    Admission, AdmissionRequest, CertificateAnswer, CertificateRequest, ClusterView, InitRequest, JoinRequest, Joined,
    KnownManagers, LeaveRequest, PeerView, Readmission, ReadmissionRequest, TokenRequest, TokenText, TokenView,
    VersionView,
};
use orch_api::control::{AddressRequest, AddressResponse, IndexResponse};
use orch_api::error::{ErrorDetail, REMOVED, chain};
use orch_api::session::{HEARTBEAT, RAFT, SESSION};
use orch_api::tls::digest;
use orch_core::security::{Candidate, Token};
use orch_core::{Command, MemberRole, Refusal, SecurityCommand, State};
use orch_identity::authority::Request as CertificateSigning;
use orch_identity::certificate::Subject;
use orch_identity::token::{JoinToken, secret_digest};
use orch_identity::{Membership, hex};
use orch_spec::assignment::NodeId;
use orch_spec::role::Role;
use serde::Deserialize;

use super::{Asked, Body, Refused, Reply};
use crate::lock::read;
use crate::node_name::hostname;
use crate::peer::address::{exchange, reconnect};
use crate::peer::authority::phase;
use crate::peer::entry::{self, Host};
use crate::peer::forward::{Leader, managers, to_leader};
use crate::peer::guard::Admitted;
use crate::peer::heartbeat::{self, LastHeartbeats};
use crate::peer::leader::backups;
use crate::peer::link::ClusterInfo;
use crate::peer::renewal::{self, Issuer, issuer, millis};
use crate::peer::session::{self, switching, upgrade};
use crate::peer::{CallError, recovery, transport};
use crate::refused::MAX_JSON_BYTES;
use crate::replica::Standing;
use crate::version;

/// Default life of a join token: long enough to set up some hosts, and short enough that a leaked one soon expires.
const DEFAULT_TOKEN_LIFE: Duration = Duration::from_secs(24 * 3600);
/// Longest life of a token: long enough for a cloud image, but not unlimited by mistake.
const MAX_TOKEN_LIFE: Duration = Duration::from_secs(20 * 365 * 24 * 3600);
/// How long a node that leaves waits for its containers to stop.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// The state of a manager's handlers.
#[derive(Clone)]
pub struct Manager {
    /// The leader, this manager's control plane and its connections.
    pub leader: Leader,
    /// This manager's process.
    pub host: Host,
    /// The nodes' last heartbeats.
    pub pulse: LastHeartbeats,
}

type Injected = Inject<Arc<Manager>>;

fn failed(doing: &str, error: &dyn std::error::Error) -> Refused {
    ErrorDetail::new("failed", format!("{doing}: {}", chain(error))).into()
}

/// Routes that every manager answers itself.
pub fn own_routes(manager: Manager) -> Router {
    let backups = super::backup::Server {
        leader: manager.leader.clone(),
        host: manager.host.clone(),
        pulse: manager.pulse.clone(),
    };
    Router::new()
        .route("/v1/cluster", get(view))
        .route("/v1/cluster/init", post(init))
        .route("/v1/cluster/join", post(join))
        .route("/v1/cluster/leave", post(leave))
        .route("/v1/peer/certificate", post(certificate))
        .route("/v1/peer/managers", post(exchange_addresses))
        .route("/v1/peer/departure", post(departure))
        .route("/v1/peer/readmission", post(readmission))
        .route("/v1/peer/session", post(open_session))
        .route("/v1/peer/proposal", post(proposal))
        .with_state(Arc::new(manager.clone()))
        .merge(recover::routes(manager.clone()))
        .merge(super::backup::routes(backups))
        .merge(urgent_routes(manager))
}

/// Routes of urgent connections.
pub fn urgent_routes(manager: Manager) -> Router {
    Router::new()
        .route("/v1/peer/heartbeat", post(open_heartbeat))
        .route("/v1/peer/raft", post(open_raft))
        .with_state(Arc::new(manager))
}

/// Routes that only the leader answers.
pub fn leader_routes(manager: Manager) -> Router {
    let leader = manager.leader.clone();
    let router = Router::new()
        .route("/v1/cluster/tokens", get(tokens).post(make_token).delete(revoke_tokens))
        .route("/v1/cluster/clients", get(clients::list).post(clients::create))
        .route("/v1/cluster/clients/{name}", delete(clients::revoke))
        .route("/v1/peer/admission", post(admission))
        .route("/v1/peer/managers/{name}", delete(remove_manager))
        .route("/v1/peer/addresses/{name}", post(reserve).delete(release))
        .layer(DefaultBodyLimit::max(MAX_JSON_BYTES))
        .with_state(Arc::new(manager));
    to_leader(router, leader)
}

async fn propose(manager: &Manager, command: SecurityCommand) -> Result<(), Refused> {
    manager.leader.control.propose(Command::Security(command)).await?;
    Ok(())
}

/// `GET /v1/cluster`.
async fn view(Inject(manager): Injected) -> Json<ClusterView> {
    let leadership = manager.leader.control.leadership().borrow().clone();
    let peers = &manager.leader.peers;
    let address = peers.membership().borrow().as_ref().map(|m| m.advertise.clone()).unwrap_or_default();
    let managers = manager.leader.managers();
    Json(manager.leader.control.read(|state| {
        let members = state.security.members.iter().map(|(node, member)| PeerView {
            node: node.0.clone(),
            role: member.role.to_string(),
            address: member.address.clone(),
        });
        let voters = state.members.managers.values().filter(|member| member.role == MemberRole::Voter);
        ClusterView {
            id: state.cluster.clone(),
            open: state.security.is_open(),
            node: peers.node().0.clone(),
            role: Role::Manager.to_string(),
            address,
            leader: leadership.leader.map_or_else(String::new, |leader| leader.0),
            term: leadership.term,
            managers,
            voters: voters.map(|member| member.node.0.clone()).collect(),
            quorum: state.security.is_open().then(|| recovery::quorum(state, peers.node(), &manager.pulse)),
            members: members.collect(),
            authority: if state.security.is_open() { hex(&digest(&state.security.authority)) } else { String::new() },
            certificate_until: peers.certificate().map(|certificate| millis(certificate.not_after)),
            connected: true,
            removed: peers.is_removed(),
            former_authority: super::view::former_authority(state, clock::now_ms()),
            excluded: state.security.excluded.iter().map(|node| hostname(state, node)).collect(),
            rules: state.members.rules,
            versions: versions(state),
            backups: backups::view(state),
        }
    }))
}

fn versions(state: &State) -> Vec<VersionView> {
    let view = |(id, node): (&NodeId, &orch_core::Node)| {
        let (version, rules) = version::parse(&node.facts.version);
        VersionView {
            node: id.0.clone(),
            hostname: node.facts.hostname.clone(),
            role: node.role.as_str().to_owned(),
            version: version.to_owned(),
            rules,
        }
    };
    state.nodes.iter().map(view).collect()
}

/// `POST /v1/cluster/init`.
async fn init(Inject(manager): Injected, body: Body<InitRequest>) -> Reply<ClusterView> {
    let Json(request) = body?;
    entry::init(&manager.host, &manager.leader.control, &request).await?;
    Ok(view(Inject(manager)).await)
}

/// `POST /v1/cluster/join`.
async fn join(Inject(manager): Injected, body: Body<JoinRequest>) -> Reply<Joined> {
    let Json(request) = body?;
    if reconnect::is_for_own_cluster(&manager.host.peers, &request) {
        return Ok(Json(reconnect::as_manager(&manager.host, &manager.leader, &request).await?));
    }
    let joined = entry::join(&manager.host, Some(&manager.leader.control), &request).await?;
    manager.host.restart.notify_one();
    Ok(Json(joined))
}

/// `POST /v1/peer/managers`: another node tells where the managers are, and learns it.
async fn exchange_addresses(Inject(manager): Injected, body: Body<KnownManagers>) -> Reply<KnownManagers> {
    let Json(given) = body?;
    let known = exchange::known(&manager.leader);
    // The caller needs the answer soon, and addresses of hosts that are down take seconds to check.
    let leader = manager.leader.clone();
    tokio::spawn(async move { exchange::learn(&leader, given.managers).await });
    Ok(Json(known))
}

/// `POST /v1/cluster/leave`.
async fn leave(Inject(manager): Injected, body: Body<LeaveRequest>) -> Reply<()> {
    let Json(LeaveRequest { force }) = body?;
    let host = &manager.host;
    let node = host.peers.node().clone();
    if host.peers.membership().borrow().is_none() {
        return Err(ErrorDetail::new("conflict", "this host is not in a cluster").into());
    }
    let (others, only, hostname) = manager.leader.control.read(|state| {
        let others = state.security.members.keys().filter(|id| **id != node).count();
        let hostname = hostname(state, &node);
        (others, state.only_copies(&node), hostname)
    });
    if !force && others > 0 && !only.is_empty() && !host.peers.is_removed() {
        return Err(Refusal::OnlyCopy { node: hostname, volumes: only }.into());
    }
    // A manager that has just joined and received nothing yet knows the others from its admission.
    let is_unheard = others == 0 && host.peers.membership().borrow().as_ref().is_some_and(Membership::has_others);
    // A removed node need not notify the managers, and may learn of its removal only now.
    let farewell = async {
        tokio::select! {
            biased;
            () = host.peers.removed() => Ok(()),
            said = leave_cluster(&manager, &node) => said,
        }
    };
    let left = match others {
        0 if is_unheard => depart(host, force).await,
        0 => Ok(()),
        _ => farewell.await,
    };
    match left {
        Err(detail) if !force && !detail.hint.is_empty() => return Err(detail.into()),
        Err(detail) if !force => {
            return Err(detail.with_hint("`--force` leaves without notifying the managers").into());
        }
        Err(detail) => tracing::warn!(error = %detail, "cannot notify the managers that this node leaves"),
        Ok(()) if others == 0 && !is_unheard && !force => {
            let text = "this is the last node: leaving deletes the state of the cluster";
            return Err(ErrorDetail::new("conflict", text).with_hint("use --force to leave anyway").into());
        }
        Ok(()) => {}
    }
    entry::mark_left(host)?;
    host.restart.notify_one();
    Ok(Json(()))
}

/// Removes this node from the cluster; a manager is demoted first.
async fn leave_cluster(manager: &Manager, node: &NodeId) -> Result<(), ErrorDetail> {
    let is_last = manager.leader.control.read(|state| state.security.managers().all(|(id, _)| id == node));
    if is_last {
        return Err(ErrorDetail::new("conflict", "this is the last manager: the other nodes need one"));
    }
    let until = tokio::time::Instant::now() + DRAIN_TIMEOUT;
    loop {
        let removed = match manager.leader.place() {
            crate::peer::forward::Place::Here => match manager.leader.control.remove_manager(node).await {
                Ok(()) => Ok(()),
                Err(error) => Err(Refused::from(error).into_detail()),
            },
            crate::peer::forward::Place::There(leader) => {
                let path = format!("/v1/peer/managers/{node}");
                manager.leader.peers.delete(&leader.address, &orch_api::tls::node_name(&leader.node), &path).await
            }
            crate::peer::forward::Place::Nowhere => Err(ErrorDetail::new("unavailable", "the cluster has no leader")),
        };
        match removed {
            Ok(()) => break,
            // A leader that is to be removed hands the leadership over first.
            Err(detail) if detail.code == "unavailable" && tokio::time::Instant::now() < until => {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            Err(detail) if detail.code == "not_found" => break,
            Err(detail) => return Err(detail),
        }
    }
    // This replica no longer leads, and knows the new leader.
    manager.leader.propose_elsewhere(Command::Security(SecurityCommand::Remove { node: node.clone() })).await
}

/// `DELETE /v1/peer/managers/{name}`.
async fn remove_manager(Inject(manager): Injected, Path(name): Path<String>) -> Reply<()> {
    manager.leader.control.remove_manager(&NodeId(name)).await?;
    Ok(Json(()))
}

/// `GET /v1/cluster/tokens`.
async fn tokens(Inject(manager): Injected) -> Json<Vec<TokenView>> {
    Json(manager.leader.control.read(|state| {
        let view = |(id, token): (&String, &Token)| TokenView {
            id: id.clone(),
            role: token.role,
            expires_at: token.expires_at,
            once: token.once,
            created_at: token.created_at,
        };
        state.security.tokens.iter().map(view).collect()
    }))
}

/// `POST /v1/cluster/tokens`.
async fn make_token(Inject(manager): Injected, body: Body<TokenRequest>) -> Reply<TokenText> {
    let Json(request) = body?;
    let life = match request.life {
        Some(0) => None,
        Some(seconds) => Some(Duration::from_secs(seconds).min(MAX_TOKEN_LIFE)),
        None => Some(DEFAULT_TOKEN_LIFE),
    };
    let now = clock::now();
    let (authority, managers) = manager.leader.control.read(|state| {
        let addresses = managers(state).into_iter().map(|manager| manager.address);
        (state.security.authority.clone(), addresses.collect())
    });
    let made = JoinToken::make(request.role, digest(&authority), life, now);
    let token = Token {
        role: request.role,
        digest: made.digest(),
        expires_at: made.expires_at,
        once: request.once,
        created_at: millis(now),
    };
    propose(&manager, SecurityCommand::AddToken { id: made.id.clone(), token, rotate: request.rotate }).await?;
    Ok(Json(TokenText { token: made.to_string(), managers, expires_at: made.expires_at }))
}

/// `?role=`.
#[derive(Debug, Deserialize)]
struct RoleQuery {
    role: Role,
}

/// `DELETE /v1/cluster/tokens`.
async fn revoke_tokens(Inject(manager): Injected, query: Asked<RoleQuery>) -> Reply<()> {
    let Query(RoleQuery { role }) = query?;
    propose(&manager, SecurityCommand::RevokeTokens { role }).await?;
    Ok(Json(()))
}

/// The first two numbers of a version: nodes are compatible when these are equal.
fn generation(version: &str) -> Option<(&str, &str)> {
    let mut parts = version.split('.');
    Some((parts.next()?, parts.next()?))
}

/// `POST /v1/peer/admission`.
async fn admission(Inject(manager): Injected, body: Body<AdmissionRequest>) -> Reply<Admission> {
    let Json(request) = body?;
    let own = &manager.host.version;
    if generation(&request.version) != generation(own) {
        let text = format!("the node runs orch {}, the cluster runs {own}", request.version);
        let hint = "install the cluster's version on the node, or upgrade the cluster first";
        return Err(ErrorDetail::new("conflict", text).with_hint(hint).into());
    }
    let is_id =
        |id: &str| !id.is_empty() && id.len() <= 63 && id.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    if !is_id(&request.node) {
        return Err(ErrorDetail::new("invalid", format!("`{}` is not a node id", request.node)).into());
    }
    entry::check_clock(request.now_ms, clock::now_ms())?;
    let address = entry::place(&request.address, "the node's address")?.to_string();
    let asked = BASE64.decode(&request.request).map_err(|e| failed("read the certificate request", &e))?;
    let asked = CertificateSigning::read(&asked).map_err(|e| failed("read the certificate request", &e))?;
    let node = NodeId(request.node);
    let candidate = Candidate { node: node.clone(), key: asked.key_digest(), address: address.clone() };
    let digest = secret_digest(&request.secret);
    let refused = manager.leader.control.read(|state| {
        let role = state.security.tokens.get(&request.token).filter(|token| token.digest == digest)?.role;
        (role == Role::Manager)
            .then(|| address_conflict(state, &candidate).or_else(|| outdated(state, request.rules)))
            .flatten()
    });
    if let Some(refused) = refused {
        return Err(refused.into());
    }
    let join = SecurityCommand::Join { token: request.token, digest, candidate };
    propose(&manager, join).await?;
    let control = &manager.leader.control;
    let (cluster, role, managers) = control.read(|state| {
        let role = state.security.members.get(&node).map(|member| member.role);
        (state.cluster.clone(), role, managers(state))
    });
    let role = role.ok_or_else(|| ErrorDetail::new("unavailable", "the node was removed during its join"))?;
    let manager_number = if role == Role::Manager { Some(number(&manager, &node, address).await?) } else { None };
    let subject = Subject { name: node.0.clone(), role, cluster: cluster.clone() };
    let Issuer { authority, authorities, life } = issuer(control).map_err(|e| failed("issue a certificate", &e))?;
    let now = clock::now();
    let certificate = authority.issue(&subject, &asked, now, life).map_err(|e| failed("issue a certificate", &e))?;
    tracing::info!(%node, %role, "node joined");
    Ok(Json(Admission {
        cluster,
        role: role.to_string(),
        certificate: BASE64.encode(certificate),
        authority: BASE64.encode(authority.certificate()),
        authorities: authorities.encode(),
        managers,
        manager_number,
        now_ms: millis(now),
    }))
}

/// The error when another manager already has the candidate's address. Checked before the token is used up.
fn address_conflict(state: &State, candidate: &Candidate) -> Option<ErrorDetail> {
    let mut managers = state.members.managers.values();
    let has = managers.find(|other| other.address == candidate.address && other.node != candidate.node)?;
    let name = state.nodes.get(&has.node).map_or(has.node.as_str(), |node| node.facts.hostname.as_str());
    let text = format!("manager {name} ({}) has the address {} already", has.node, candidate.address);
    let hint =
        format!("if this host was {name} before it was reinstalled, run `orch node rm {name}` on a manager first");
    Some(ErrorDetail::new("conflict", text).with_hint(hint))
}

/// The error when a new manager runs a version that would compute another state than the others.
fn outdated(state: &State, rules: u32) -> Option<ErrorDetail> {
    (rules < state.members.rules).then(|| {
        ErrorDetail::new("conflict", "the node runs an older orch than the cluster's managers")
            .with_hint("install the managers' version on the node, or let it join as a worker")
    })
}

/// The manager's raft id; assigned when it has none.
async fn number(manager: &Manager, node: &NodeId, address: String) -> Result<u64, Refused> {
    let control = &manager.leader.control;
    if let Some(known) = control.read(|state| state.members.id_of(node)) {
        return Ok(known);
    }
    Ok(control.add_manager(node.clone(), address).await?.id)
}

/// `POST /v1/peer/readmission`: a manager has lost its log and with it its promises. Its raft id is removed, which needs a majority of the
/// remaining voters, and it gets a new one. When it repeats the request because the answer was lost, it gets the same id, which no replica
/// has used yet. Only the leader answers, and the request is not forwarded: a forwarded one would carry the certificate of the manager that
/// forwards it.
async fn readmission(
    Inject(manager): Injected,
    Extension(admitted): Extension<Admitted>,
    body: Body<ReadmissionRequest>,
) -> Reply<Readmission> {
    let Json(ReadmissionRequest { former }) = body?;
    let node = NodeId(admitted.name);
    let control = &manager.leader.control;
    if !control.leadership().borrow().is_leader {
        return Err(ErrorDetail::new("unavailable", "this manager does not lead").into());
    }
    control.read_index().await?;
    let (cluster, address, present) = control.read(|state| {
        let member = state.security.members.get(&node).filter(|member| member.role == Role::Manager);
        (state.cluster.clone(), member.map(|member| member.address.clone()), state.members.id_of(&node))
    });
    let Some(address) = address else {
        return Err(ErrorDetail::new("conflict", format!("node {node} is not a manager of this cluster")).into());
    };
    if present == Some(former) {
        control.remove_manager(&node).await?;
        tracing::warn!(%node, former, "a manager has lost its control log and rejoins under a new id");
    }
    let manager_number = number(&manager, &node, address).await?;
    Ok(Json(Readmission { node: node.0, manager_number, cluster }))
}

/// `POST /v1/peer/certificate`: issues a certificate to the calling node, for its recorded key.
async fn certificate(
    Inject(manager): Injected,
    Extension(admitted): Extension<Admitted>,
    body: Body<CertificateRequest>,
) -> Reply<CertificateAnswer> {
    let Json(request) = body?;
    let asked = BASE64.decode(&request.request).map_err(|e| failed("read the certificate request", &e))?;
    let asked = CertificateSigning::read(&asked).map_err(|e| failed("read the certificate request", &e))?;
    if asked.key_digest() != admitted.key {
        let text = format!("node {} asks for a certificate for another key", admitted.name);
        return Err(ErrorDetail::new("forbidden", text).into());
    }
    let node = NodeId(admitted.name.clone());
    let control = &manager.leader.control;
    if control.leadership().borrow().standing == Standing::Removed {
        return Err(ErrorDetail::new("unavailable", "this manager was removed from the log: ask another one").into());
    }
    let found = control.read(|state| {
        let member = state.security.members.get(&node)?;
        Some((state.cluster.clone(), member.role, state.members.id_of(&node)))
    });
    let (cluster, role, number) =
        found.ok_or_else(|| ErrorDetail::new("forbidden", format!("node {node} is not a member")))?;
    let Issuer { authority, authorities, life } = issuer(control).map_err(|e| failed("issue a certificate", &e))?;
    let wanted = control.read(|state| phase(state, &node));
    if wanted.pending && request.generation == Some(wanted.generation) {
        manager.leader.propose(renewal::renewed(node.0, wanted.generation)).await?;
    }
    let subject = Subject { name: admitted.name, role, cluster };
    let issued = authority.issue(&subject, &asked, clock::now(), life);
    let issued = issued.map_err(|e| failed("issue a certificate", &e))?;
    let manager_number = number.filter(|_| role == Role::Manager);
    let (certificate, role, authorities) = (BASE64.encode(issued), role.to_string(), authorities.encode());
    Ok(Json(CertificateAnswer { certificate, role, manager_number, authorities }))
}

/// `?force=`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct DepartureQuery {
    force: bool,
}

/// `POST /v1/peer/departure`: the calling node leaves permanently.
async fn departure(
    Inject(manager): Injected,
    Extension(admitted): Extension<Admitted>,
    query: Asked<DepartureQuery>,
) -> Reply<()> {
    let Query(DepartureQuery { force }) = query?;
    let node = NodeId(admitted.name);
    let (volumes, hostname) = manager.leader.control.read(|state| {
        let hostname = hostname(state, &node);
        (state.only_copies(&node), hostname)
    });
    if !force && !volumes.is_empty() {
        return Err(Refusal::OnlyCopy { node: hostname, volumes }.into());
    }
    manager.leader.propose(Command::Security(SecurityCommand::Remove { node })).await?;
    Ok(Json(()))
}

/// `?number=&since=`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct SessionQuery {
    number: u64,
    since: u64,
}

/// `POST /v1/peer/session`.
async fn open_session(
    Inject(manager): Injected,
    Extension(admitted): Extension<Admitted>,
    query: Asked<SessionQuery>,
    mut request: Request,
) -> Result<Response, Refused> {
    let Query(SessionQuery { number, since }) = query?;
    let last = manager.leader.control.read(|state| session::last_report(state, &NodeId(admitted.name.clone())).session);
    if number > 0 && number <= last {
        let mut detail = ErrorDetail::new("superseded", "this node has opened a later session");
        detail.subjects = Box::new([last.to_string()]);
        return Err(detail.into());
    }
    let upgraded = upgrade(&mut request, SESSION)?;
    tokio::spawn(async move {
        if let Ok(upgraded) = upgraded.await {
            let connection = hyper_util::rt::TokioIo::new(upgraded);
            session::serve(manager.leader.clone(), admitted, number, since, connection).await;
        }
    });
    Ok(switching(SESSION).into_response())
}

/// `POST /v1/peer/heartbeat`.
async fn open_heartbeat(
    Inject(manager): Injected,
    Extension(admitted): Extension<Admitted>,
    mut request: Request,
) -> Result<Response, Refused> {
    let upgraded = upgrade(&mut request, HEARTBEAT)?;
    tokio::spawn(async move {
        if let Ok(upgraded) = upgraded.await {
            let connection = hyper_util::rt::TokioIo::new(upgraded);
            let (leader, pulse) = (manager.leader.clone(), manager.pulse.clone());
            heartbeat::answer(leader, pulse, NodeId(admitted.name), connection).await;
        }
    });
    Ok(switching(HEARTBEAT).into_response())
}

/// `POST /v1/peer/raft`.
async fn open_raft(
    Inject(manager): Injected,
    Extension(admitted): Extension<Admitted>,
    mut request: Request,
) -> Result<Response, Refused> {
    let upgraded = upgrade(&mut request, RAFT)?;
    tokio::spawn(async move {
        if let Ok(upgraded) = upgraded.await {
            let connection = hyper_util::rt::TokioIo::new(upgraded);
            let Leader { peers, control, .. } = manager.leader.clone();
            transport::receive(peers, control, NodeId(admitted.name), connection).await;
        }
    });
    Ok(switching(RAFT).into_response())
}

/// `POST /v1/peer/proposal`.
async fn proposal(Inject(manager): Injected, body: Body<Command>) -> Reply<IndexResponse> {
    let Json(command) = body?;
    let (index, _) = manager.leader.control.propose(command).await?;
    Ok(Json(IndexResponse { index }))
}

/// `POST /v1/peer/addresses/{name}`.
async fn reserve(
    Inject(manager): Injected,
    Extension(admitted): Extension<Admitted>,
    Path(name): Path<String>,
    body: Body<AddressRequest>,
) -> Reply<AddressResponse> {
    let Json(request) = body?;
    let node = Some(NodeId(admitted.name));
    Ok(Json(super::reserve_address(&manager.leader.control, name, node, request).await?))
}

/// `?holder=`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct HolderQuery {
    holder: String,
}

/// `DELETE /v1/peer/addresses/{name}`.
async fn release(Inject(manager): Injected, Path(name): Path<String>, query: Asked<HolderQuery>) -> Reply<()> {
    let Query(HolderQuery { holder }) = query?;
    super::release_address(&manager.leader.control, name, holder).await?;
    Ok(Json(()))
}

/// The state of a worker's handlers.
#[derive(Clone)]
pub struct Worker {
    /// The worker's process.
    pub host: Host,
    /// What it has learned about the cluster from its session.
    pub knowledge: ClusterInfo,
}

/// Routes of a worker about itself; all others are refused with the addresses of the managers.
pub fn worker_routes(worker: Worker) -> Router {
    let elsewhere = [
        "/v1/stacks",
        "/v1/tasks",
        "/v1/services",
        "/v1/networks",
        "/v1/volumes",
        "/v1/secrets",
        "/v1/configs",
        "/v1/nodes",
        "/v1/events",
    ];
    let mut router = Router::new()
        .route("/v1/cluster", get(view_of_worker))
        .route("/v1/cluster/init", post(refuse))
        .route("/v1/cluster/join", post(join_of_worker))
        .route("/v1/peer/managers", post(exchange_addresses_of_worker))
        .route("/v1/cluster/leave", post(leave_of_worker))
        .route("/v1/cluster/recover", get(refuse).post(refuse))
        .route("/v1/cluster/backup", get(refuse))
        .route("/v1/cluster/restore", post(refuse))
        .route("/v1/cluster/backups", post(refuse).delete(refuse))
        .route("/v1/cluster/tokens", get(refuse).post(refuse).delete(refuse))
        .route("/v1/cluster/clients", get(refuse).post(refuse))
        .route("/v1/cluster/rebalance", get(refuse));
    for path in elsewhere {
        router = router.route(path, axum::routing::any(refuse));
        if path != "/v1/events" {
            router = router.route(&format!("{path}/{{*rest}}"), axum::routing::any(refuse));
        }
    }
    router.with_state(Arc::new(worker))
}

async fn refuse(Inject(worker): Inject<Arc<Worker>>) -> Refused {
    let managers = worker.host.peers.membership().borrow().as_ref().map(|m| m.managers.clone()).unwrap_or_default();
    let addresses: Vec<String> = managers.into_iter().map(|manager| manager.address).collect();
    let text = "this host is a worker: only managers know the cluster's stacks";
    let hint = format!("run the command on a manager ({}), or with --host ssh://MANAGER", addresses.join(", "));
    ErrorDetail::new("forbidden", text).with_hint(hint).into()
}

async fn view_of_worker(Inject(worker): Inject<Arc<Worker>>) -> Json<ClusterView> {
    let peers = &worker.host.peers;
    let Some(membership) = peers.membership().borrow().clone() else { return Json(ClusterView::default()) };
    let view = |manager: &orch_identity::ManagerAddress| PeerView {
        node: manager.node.0.clone(),
        role: Role::Manager.to_string(),
        address: manager.address.clone(),
    };
    let authority =
        peers.identity().credentials().ok().flatten().and_then(|own| Some(hex(&digest(own.authorities.first()?))));
    let leader = read(&worker.knowledge.leader).clone();
    Json(ClusterView {
        id: membership.cluster,
        open: true,
        node: peers.node().0.clone(),
        role: membership.role.to_string(),
        address: membership.advertise,
        leader,
        term: 0,
        managers: membership.managers.iter().map(view).collect(),
        voters: Vec::new(),
        quorum: None,
        members: Vec::new(),
        authority: authority.unwrap_or_default(),
        rules: 0,
        versions: Vec::new(),
        certificate_until: peers.certificate().map(|certificate| millis(certificate.not_after)),
        connected: *worker.knowledge.connected.borrow(),
        removed: peers.is_removed(),
        former_authority: None,
        excluded: Vec::new(),
        backups: None,
    })
}

async fn join_of_worker(Inject(worker): Inject<Arc<Worker>>, body: Body<JoinRequest>) -> Reply<Joined> {
    let Json(request) = body?;
    if reconnect::is_for_own_cluster(&worker.host.peers, &request) {
        return Ok(Json(reconnect::as_worker(&worker.host, &request).await?));
    }
    Ok(Json(entry::join(&worker.host, None, &request).await?))
}

async fn exchange_addresses_of_worker(
    Inject(worker): Inject<Arc<Worker>>,
    body: Body<KnownManagers>,
) -> Reply<KnownManagers> {
    let Json(given) = body?;
    exchange::replace(&worker.host.peers, given);
    Ok(Json(exchange::known_by_worker(&worker.host.peers)))
}

async fn leave_of_worker(Inject(worker): Inject<Arc<Worker>>, body: Body<LeaveRequest>) -> Reply<()> {
    let Json(LeaveRequest { force }) = body?;
    match depart(&worker.host, force).await {
        Err(detail) if !force => return Err(detail.into()),
        _ => {}
    }
    entry::mark_left(&worker.host)?;
    worker.host.restart.notify_one();
    Ok(Json(()))
}

/// Notifies a manager that this node leaves.
async fn depart(host: &Host, force: bool) -> Result<(), ErrorDetail> {
    let peers = &host.peers;
    let managers = peers.membership().borrow().as_ref().map(|m| m.managers.clone()).unwrap_or_default();
    let mut why = ErrorDetail::new("unavailable", "cannot notify a manager: none is known");
    for manager in managers.into_iter().filter(|manager| manager.node != *peers.node()) {
        let name = orch_api::tls::node_name(&manager.node.0);
        let path = format!("/v1/peer/departure?force={force}");
        match peers.post(&manager.address, &name, &path, Vec::new()).await {
            Ok(_) => return Ok(()),
            // The node was already removed and did not know it.
            Err(CallError::Refused(detail)) if detail.code == REMOVED => return Ok(()),
            Err(CallError::Refused(detail)) if detail.code == "in_use" => return Err(detail),
            Err(error) => {
                let text = format!("cannot notify a manager: {}: {}", manager.address, chain(&error));
                why = ErrorDetail::new("unavailable", text);
            }
        }
    }
    Err(why.with_hint("`--force` leaves anyway"))
}
