//! The routes of the cluster itself; see [`orch_api::routes`] for the table.

mod admission;
mod clients;
mod peer;
mod recover;
mod tokens;
mod worker;

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::Router;
use axum::extract::{DefaultBodyLimit, State as Inject};
use orch_api::cluster::{ClusterView, InitRequest, JoinRequest, Joined, LeaveRequest, PeerView, VersionView};
use orch_api::error::{ErrorCode, ErrorDetail, chain};
use orch_api::query::ForceQuery;
use orch_api::router::Serve;
use orch_api::tls::digest;
use orch_api::{clock, routes};
use orch_core::{Command, MemberRole, Refusal, SecurityCommand, State};
use orch_identity::Membership;
use orch_spec::id::NodeId;
use orch_spec::role::Role;

pub use self::worker::{Worker, worker_routes};
use super::{Body, Refused, Reply};
use crate::http::refused::MAX_JSON_BYTES;
use crate::peer::address::reconnect;
use crate::peer::entry::{self, Host};
use crate::peer::forward::{Leader, Place, to_leader};
use crate::peer::heartbeat::LastHeartbeats;
use crate::peer::leader::backups;
use crate::peer::renewal::millis;
use crate::peer::session::Sessions;
use crate::peer::{CallError, recovery};
use crate::view::node_name::hostname;
use crate::view::version;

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
    /// What the sessions of the nodes share.
    pub sessions: Sessions,
}

type Injected = Inject<Arc<Manager>>;

fn failed(doing: &str, error: &dyn std::error::Error) -> Refused {
    ErrorDetail::new(ErrorCode::Failed, format!("{doing}: {}", chain(error))).into()
}

/// Routes that every manager answers itself.
pub fn own_routes(manager: Manager) -> Router {
    let backups = super::backup::Server {
        leader: manager.leader.clone(),
        host: manager.host.clone(),
        pulse: manager.pulse.clone(),
    };
    Router::new()
        .serve(&routes::CLUSTER, view)
        .serve(&routes::INIT_CLUSTER, init)
        .serve(&routes::JOIN_CLUSTER, join)
        .serve(&routes::LEAVE_CLUSTER, leave)
        .serve(&routes::PEER_CERTIFICATE, admission::certificate)
        .serve(&routes::PEER_MANAGERS, peer::exchange_addresses)
        .serve(&routes::PEER_DEPARTURE, peer::departure)
        .serve(&routes::PEER_READMISSION, admission::readmit)
        .serve(&routes::PEER_SESSION, peer::open_session)
        .serve(&routes::PEER_PROPOSAL, peer::proposal)
        .with_state(Arc::new(manager.clone()))
        .merge(recover::routes(manager.clone()))
        .merge(super::backup::routes(backups))
        .merge(urgent_routes(manager))
}

/// Routes of urgent connections.
pub fn urgent_routes(manager: Manager) -> Router {
    Router::new()
        .serve(&routes::PEER_HEARTBEAT, peer::open_heartbeat)
        .serve(&routes::PEER_RAFT, peer::open_raft)
        .with_state(Arc::new(manager))
}

/// Routes that only the leader answers.
pub fn leader_routes(manager: Manager) -> Router {
    let leader = manager.leader.clone();
    let router = Router::new()
        .serve(&routes::TOKENS, tokens::list)
        .serve(&routes::CREATE_TOKEN, tokens::create)
        .serve(&routes::REVOKE_TOKENS, tokens::revoke)
        .serve(&routes::CLIENTS, clients::list)
        .serve(&routes::CREATE_CLIENT, clients::create)
        .serve(&routes::REVOKE_CLIENT, clients::revoke)
        .serve(&routes::PEER_ADMISSION, admission::admit)
        .serve(&routes::PEER_REMOVE_MANAGER, peer::remove_manager)
        .serve(&routes::PEER_RESERVE_ADDRESS, peer::reserve)
        .serve(&routes::PEER_RELEASE_ADDRESS, peer::release)
        .layer(DefaultBodyLimit::max(MAX_JSON_BYTES))
        .with_state(Arc::new(manager));
    to_leader(router, leader)
}

async fn propose(manager: &Manager, command: SecurityCommand) -> Result<(), Refused> {
    manager.leader.control.propose(Command::Security(command)).await?;
    Ok(())
}

async fn view(Inject(manager): Injected) -> Json<ClusterView> {
    let leadership = manager.leader.control.leadership().borrow().clone();
    let peers = &manager.leader.peers;
    let address =
        peers.membership().borrow().as_ref().map(|membership| membership.advertise.clone()).unwrap_or_default();
    let managers = manager.leader.managers();

    Json(manager.leader.control.read(|state| {
        let members = state.security.members.iter().map(|(node, member)| PeerView {
            node: node.0.clone(),
            role: member.role.into(),
            address: member.address.clone(),
        });
        let voters = state.members.managers.values().filter(|member| member.role == MemberRole::Voter);
        ClusterView {
            id: state.cluster.clone(),
            open: state.security.is_open(),
            encrypted: Some(state.encryption.is_on()),
            node: peers.node().0.clone(),
            role: Role::Manager.into(),
            address,
            leader: leadership.leader.map_or_else(String::new, |leader| leader.0),
            term: leadership.term,
            managers,
            voters: voters.map(|member| member.node.0.clone()).collect(),
            quorum: state.security.is_open().then(|| recovery::quorum(state, peers.node(), &manager.pulse)),
            members: members.collect(),
            authority: if state.security.is_open() {
                hex::encode(digest(&state.security.authority))
            } else {
                String::new()
            },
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
            role: node.role.as_str().into(),
            version: version.to_owned(),
            rules,
        }
    };
    state.nodes.iter().map(view).collect()
}

async fn init(Inject(manager): Injected, body: Body<InitRequest>) -> Reply<ClusterView> {
    let Json(request) = body?;
    entry::init(&manager.host, &manager.leader.control, &request).await?;
    Ok(view(Inject(manager)).await)
}

async fn join(Inject(manager): Injected, body: Body<JoinRequest>) -> Reply<Joined> {
    let Json(request) = body?;
    if reconnect::is_for_own_cluster(&manager.host.peers, &request) {
        return Ok(Json(reconnect::as_manager(&manager.host, &manager.leader, &request).await?));
    }
    let joined = entry::join(&manager.host, Some(&manager.leader.control), &request).await?;
    manager.host.restart.notify_one();
    Ok(Json(joined))
}

async fn leave(Inject(manager): Injected, body: Body<LeaveRequest>) -> Reply<()> {
    let Json(LeaveRequest { force }) = body?;
    let host = &manager.host;
    let node = host.peers.node().clone();
    if host.peers.membership().borrow().is_none() {
        return Err(ErrorDetail::new(ErrorCode::Conflict, "this host is not in a cluster").into());
    }

    let (others, only, hostname) = manager.leader.control.read(|state| {
        let others = state.security.members.keys().filter(|id| **id != node).count();
        let hostname = hostname(state, &node);
        (others, state.only_copies(&node), hostname)
    });
    if !force && others > 0 && !only.is_empty() && !host.peers.is_removed() {
        return Err(Refusal::OnlyCopy { node: hostname, volumes: only }.into());
    }
    if !force && others > 0 && !host.peers.is_removed() {
        manager.leader.control.read(|state| state.check_has_no_folders(&node))?;
        manager.leader.control.read(|state| state.check_has_no_snapshots(&node, orch_api::clock::now_ms()))?;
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
            return Err(ErrorDetail::new(ErrorCode::Conflict, text).with_hint("use --force to leave anyway").into());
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
        return Err(ErrorDetail::new(ErrorCode::Conflict, "this is the last manager: the other nodes need one"));
    }

    let until = tokio::time::Instant::now() + DRAIN_TIMEOUT;
    loop {
        match remove_from_log(manager, node).await {
            Ok(()) => break,
            // A leader that is to be removed hands the leadership over first.
            Err(detail)
                if matches!(detail.code, ErrorCode::Unavailable | ErrorCode::LeaderChanged)
                    && tokio::time::Instant::now() < until =>
            {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            Err(detail) if detail.code == ErrorCode::NotFound => break,
            Err(detail) => return Err(detail),
        }
    }

    // This raft replica no longer leads, and knows the new leader.
    manager.leader.propose_elsewhere(Command::Security(SecurityCommand::Remove { node: node.clone() })).await
}

/// Asks the present leader, once, to take a manager out of the log.
async fn remove_from_log(manager: &Manager, node: &NodeId) -> Result<(), ErrorDetail> {
    match manager.leader.place() {
        Place::Here => {
            manager.leader.control.remove_manager(node).await.map_err(|error| Refused::from(error).into_detail())
        }
        Place::There(leader) => {
            let call = routes::PEER_REMOVE_MANAGER.with([node.as_str()], &());
            let answer =
                manager.leader.peers.call(&leader.address, &orch_api::tls::node_name(&leader.node), call).await;
            answer.map_err(|error| match error {
                CallError::Refused(detail) => detail,
                other => ErrorDetail::new(ErrorCode::Unavailable, format!("{}: {}", leader.address, chain(&other))),
            })
        }
        Place::Nowhere => Err(ErrorDetail::new(ErrorCode::Unavailable, "the cluster has no leader")),
    }
}

/// Notifies a manager that this node leaves.
async fn depart(host: &Host, force: bool) -> Result<(), ErrorDetail> {
    let peers = &host.peers;
    let managers =
        peers.membership().borrow().as_ref().map(|membership| membership.managers.clone()).unwrap_or_default();

    let mut why = ErrorDetail::new(ErrorCode::Unavailable, "cannot notify a manager: none is known");
    for manager in managers.into_iter().filter(|manager| manager.node != *peers.node()) {
        let name = orch_api::tls::node_name(&manager.node.0);
        let call = routes::PEER_DEPARTURE.with([], &ForceQuery { force });
        match peers.call(&manager.address, &name, call).await {
            Ok(()) => return Ok(()),
            // The node was already removed and did not know it.
            Err(CallError::Refused(detail)) if detail.code == ErrorCode::Removed => return Ok(()),
            Err(CallError::Refused(detail)) if matches!(detail.code, ErrorCode::InUse | ErrorCode::Conflict) => {
                return Err(detail);
            }
            Err(error) => {
                let text = format!("cannot notify a manager: {}: {}", manager.address, chain(&error));
                why = ErrorDetail::new(ErrorCode::Unavailable, text);
            }
        }
    }
    Err(why.with_hint("`--force` leaves anyway"))
}
