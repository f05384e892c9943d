//! The routes of nodes; see [`orch_api::service`] for the table.

use axum::Json;
use axum::extract::{Path, Query, State as Inject};
use orch_api::control::{IndexResponse, NodeView};
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::query::ForceQuery;
use orch_api::service::NodeUpdate;
use orch_core::security::SecurityCommand;
use orch_core::{Availability, Command, NodeState, Refusal, State, UpdateNode};
use orch_spec::id::NodeId;
use orch_spec::role::Role;

use super::{Asked, Body, Injected, Refused, Reply, Server, legacy, not_found, propose, view};
use crate::view::node_name;

fn view_of(state: &State, id: &NodeId) -> Option<NodeView> {
    state.nodes.get(id).map(|node| view::node(state, id, node))
}

pub(super) async fn node(Inject(server): Injected, Path(name): Path<String>) -> Reply<NodeView> {
    let view = server.control.read(|state| {
        let id = node_name::find(state, &name)?;
        view_of(state, &id).ok_or_else(|| not_found("node", &name))
    })?;
    Ok(Json(view::with_present(view, &server.control)))
}

pub(super) async fn update(
    Inject(server): Injected,
    Path(name): Path<String>,
    body: Body<NodeUpdate>,
) -> Reply<NodeView> {
    let Json(request) = body?;
    let id = server.control.read(|state| node_name::find(state, &name))?;
    let (update, role) = parse_update(id.clone(), request)?;

    if update.version.is_some() {
        legacy::require_versions(&server.control).await?;
    }
    if update != (UpdateNode { node: id.clone(), ..UpdateNode::default() }) {
        propose(&server, Command::UpdateNode(update)).await?;
    }
    if let Some(role) = role {
        set_role(&server, &id, role).await?;
    }
    node(Inject(server), Path(id.0)).await
}

/// The command for a node's availability and labels, and its new role.
pub(super) fn parse_update(node: NodeId, request: NodeUpdate) -> Result<(UpdateNode, Option<Role>), Refused> {
    let availability = match request.availability.as_deref() {
        None => None,
        Some("active") => Some(Availability::Active),
        Some("pause") => Some(Availability::Pause),
        Some("drain") => Some(Availability::Drain),
        Some(word) => {
            let message = format!("`{word}` is not an availability; use active, pause or drain");
            return Err(ErrorDetail::new(ErrorCode::Invalid, message).into());
        }
    };

    let role = match request.role.as_deref() {
        None => None,
        Some("manager") => Some(Role::Manager),
        Some("worker") => Some(Role::Worker),
        Some(word) => {
            let message = format!("`{word}` is not a role of a node; use manager or worker");
            return Err(ErrorDetail::new(ErrorCode::Invalid, message).into());
        }
    };

    let NodeUpdate { labels, remove_labels, version, .. } = request;
    Ok((UpdateNode { node, availability, labels, remove_labels, version }, role))
}

/// Changes a node's role. A worker never votes, so a node leaves the log before it becomes a worker, and joins it before it becomes a
/// manager. A leader hands the leadership over first, and the next leader must be asked again.
async fn set_role(server: &Server, id: &NodeId, role: Role) -> Result<(), Refused> {
    let (number, member, last) = server.control.read(|state| {
        let last = state.security.managers().count() == 1;
        (state.members.id_of(id), state.security.members.get(id).cloned(), last)
    });
    let Some(member) = member else {
        let hint = "`orch cluster init` creates a cluster on this host";
        return Err(ErrorDetail::new(ErrorCode::Invalid, "this host is not in a cluster").with_hint(hint).into());
    };
    // A manager without a place in the log was only half promoted or demoted.
    if member.role == role && (role == Role::Worker || number.is_some()) {
        return Ok(());
    }

    match role {
        Role::Manager if number.is_none() => {
            server.log.add_manager(id.clone(), member.address).await?;
        }
        Role::Worker if number.is_some() && !last => server.log.remove_manager(id).await?,
        _ => {}
    }
    propose(server, Command::Security(SecurityCommand::SetRole { node: id.clone(), role })).await?;
    Ok(())
}

pub(super) async fn remove(
    Inject(server): Injected,
    Path(name): Path<String>,
    query: Asked<ForceQuery>,
) -> Reply<IndexResponse> {
    let Query(query) = query?;
    let (node, votes, stays, refusal) = server.control.read(|state| {
        let node = node_name::find(state, &name)?;
        let record = state.nodes.get(&node);
        let answers = record.is_some_and(|record| record.state == NodeState::Ready) && !query.force;
        let last = state.security.managers().count() <= 1;
        let volumes = if query.force { Vec::new() } else { state.only_copies(&node) };
        let hostname = record.map(|record| record.facts.hostname.clone()).unwrap_or_default();
        // Also for a node that answers: `--force` would give these volumes up.
        let only = (!volumes.is_empty()).then(|| match record.map(|record| record.state) {
            Some(NodeState::Down) => Refusal::LostCopy { node: name.clone(), volumes },
            _ => Refusal::OnlyCopy { node: hostname, volumes },
        });
        let votes = state.members.managers.len() > 1 && state.members.id_of(&node).is_some();
        Ok::<_, Refused>((node, votes, answers || last, only))
    })?;

    // Only for requests of users: replaying a former log must lead to the same decisions.
    if let Some(refusal) = refusal {
        return Err(refusal.into());
    }
    if !query.force {
        server.control.read(|state| state.check_has_no_folders(&node))?;
        server.control.read(|state| state.check_has_no_snapshots(&node, orch_api::clock::now_ms()))?;
    }

    if votes && !stays {
        server.log.remove_manager(&node).await?;
    }
    let (index, _) = propose(&server, Command::RemoveNode { node, force: query.force }).await?;
    Ok(Json(IndexResponse { index }))
}
