//! A manager's answers to its members: sessions, heartbeats, raft, proposals, addresses and departures.

use axum::Extension;
use axum::Json;
use axum::extract::{Path, Query, Request, State as Inject};
use axum::response::{IntoResponse, Response};
use orch_api::cluster::KnownManagers;
use orch_api::control::{AddressRequest, AddressResponse, IndexResponse};
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::query::{ForceQuery, HolderQuery, SessionQuery};
use orch_core::{Command, Refusal, SecurityCommand};
use orch_session::{HEARTBEAT, RAFT, SESSION};
use orch_spec::id::NodeId;
use serde_json::value::RawValue;

use super::Injected;
use crate::peer::address::exchange;
use crate::peer::forward::Leader;
use crate::peer::guard::Admitted;
use crate::peer::session::{self, switching, upgrade};
use crate::peer::{heartbeat, transport};
use crate::server::{Asked, Body, Refused, Reply};
use crate::view::node_name::hostname;

/// Another node tells where the managers are, and learns it.
pub(super) async fn exchange_addresses(Inject(manager): Injected, body: Body<KnownManagers>) -> Reply<KnownManagers> {
    let Json(given) = body?;
    let known = exchange::known(&manager.leader);
    // The caller needs the answer soon, and addresses of hosts that are down take seconds to check.
    let leader = manager.leader.clone();
    tokio::spawn(async move { exchange::learn(&leader, given.managers).await });
    Ok(Json(known))
}

pub(super) async fn remove_manager(Inject(manager): Injected, Path(name): Path<String>) -> Reply<()> {
    manager.leader.control.remove_manager(&NodeId(name)).await?;
    Ok(Json(()))
}

/// The calling node leaves permanently.
pub(super) async fn departure(
    Inject(manager): Injected,
    Extension(admitted): Extension<Admitted>,
    query: Asked<ForceQuery>,
) -> Reply<()> {
    let Query(ForceQuery { force }) = query?;
    let node = NodeId(admitted.name);

    let (volumes, hostname) = manager.leader.control.read(|state| {
        let hostname = hostname(state, &node);
        (state.only_copies(&node), hostname)
    });
    if !force && !volumes.is_empty() {
        return Err(Refusal::OnlyCopy { node: hostname, volumes }.into());
    }
    if !force {
        manager.leader.control.read(|state| state.check_has_no_folders(&node))?;
        manager.leader.control.read(|state| state.check_has_no_snapshots(&node, orch_api::clock::now_ms()))?;
    }

    manager.leader.propose(Command::Security(SecurityCommand::Remove { node })).await?;
    Ok(Json(()))
}

pub(super) async fn open_session(
    Inject(manager): Injected,
    Extension(admitted): Extension<Admitted>,
    query: Asked<SessionQuery>,
    mut request: Request,
) -> Result<Response, Refused> {
    let Query(query) = query?;
    let last = manager.leader.control.read(|state| session::last_report(state, &NodeId(admitted.name.clone())).session);
    if (1..=last).contains(&query.number) {
        let mut detail = ErrorDetail::new(ErrorCode::Superseded, "this node has opened a later session");
        detail.subjects = Box::new([last.to_string()]);
        return Err(detail.into());
    }

    let upgraded = upgrade(&mut request, SESSION)?;
    tokio::spawn(async move {
        if let Ok(upgraded) = upgraded.await {
            let connection = hyper_util::rt::TokioIo::new(upgraded);
            session::serve(manager.leader.clone(), admitted, manager.sessions.clone(), query, connection).await;
        }
    });
    Ok(switching(SESSION).into_response())
}

pub(super) async fn open_heartbeat(
    Inject(manager): Injected,
    Extension(admitted): Extension<Admitted>,
    mut request: Request,
) -> Result<Response, Refused> {
    let upgraded = upgrade(&mut request, HEARTBEAT)?;
    tokio::spawn(async move {
        if let Ok(upgraded) = upgraded.await {
            let connection = hyper_util::rt::TokioIo::new(upgraded);
            heartbeat::answer(manager.leader.clone(), manager.pulse.clone(), NodeId(admitted.name), connection).await;
        }
    });
    Ok(switching(HEARTBEAT).into_response())
}

pub(super) async fn open_raft(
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

pub(super) async fn proposal(Inject(manager): Injected, body: Body<Box<RawValue>>) -> Reply<IndexResponse> {
    // As the log reads it: `Json<Command>` would add a second reader of all commands to the program.
    let command: Command =
        serde_json::from_slice(body?.0.get().as_bytes()).map_err(|error| Refused::unreadable(&error))?;
    let (index, _) = manager.leader.control.propose(command).await?;
    Ok(Json(IndexResponse { index }))
}

pub(super) async fn reserve(
    Inject(manager): Injected,
    Extension(admitted): Extension<Admitted>,
    Path(name): Path<String>,
    body: Body<AddressRequest>,
) -> Reply<AddressResponse> {
    let Json(request) = body?;
    let node = Some(NodeId(admitted.name));
    Ok(Json(crate::server::reserve_address(&manager.leader.control, name, node, request).await?))
}

pub(super) async fn release(
    Inject(manager): Injected,
    Path(name): Path<String>,
    query: Asked<HolderQuery>,
) -> Reply<()> {
    let Query(HolderQuery { holder }) = query?;
    crate::server::release_address(&manager.leader.control, name, holder).await?;
    Ok(Json(()))
}
