//! The removal of volumes, and the checks of those that only nodes know. [`orch_api::volume`] decides.

use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State as Inject};
use futures_util::future::BoxFuture;
use orch_api::control::{ApplyResponse, IndexResponse, OperationAction, UpOptions};
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::placement::{VolumeRemoval, VolumeRemoved};
use orch_api::route::RawCall;
use orch_api::volume::{self, Cluster, Node};
use orch_core::{Command, ConsequenceFault, Refusal, Volume};
use orch_notice::{self as notice, Notice};
use orch_spec::model::{MountSource, StackSpec};
use serde_json::Value;

use super::{Body, Injected, REMOVAL_TIMEOUT, Refused, Reply, Server, propose};
use crate::control::request;

/// How long `volume rm` waits for the nodes: a large volume takes as long as a rename, so only a busy node needs it.
const NODES_TIMEOUT: Duration = Duration::from_secs(30);

impl Cluster for Server {
    fn nodes(&self) -> Vec<Node> {
        if self.nodes.is_none() {
            return Vec::new();
        }
        self.control.read(|state| {
            state
                .nodes
                .iter()
                .map(|(id, node)| Node {
                    id: id.0.clone(),
                    hostname: node.facts.hostname.clone(),
                    is_down: self.control.is_unreachable(state, id),
                })
                .collect()
        })
    }

    fn ask<'a>(&'a self, node: &'a Node, call: RawCall) -> BoxFuture<'a, Result<Value, ErrorDetail>> {
        Box::pin(async move {
            let none = || ErrorDetail::new(ErrorCode::Unavailable, "this control plane has no node");
            self.nodes.as_ref().ok_or_else(none)?.ask(&node.id, call).await
        })
    }

    fn remove_record<'a>(
        &'a self,
        name: &'a str,
        only_unused: bool,
        silent: &'a [Node],
    ) -> BoxFuture<'a, Result<bool, ErrorDetail>> {
        Box::pin(async move {
            if only_unused && self.control.read(|state| state.declared_volumes().contains_key(&name.to_owned())) {
                return Err(ErrorDetail::new(ErrorCode::InUse, format!("a service mounts volume {name}")));
            }
            remove_record(self, name, silent, NODES_TIMEOUT).await?;
            Ok(self.control.read(|state| !state.volumes.contains_key(name)))
        })
    }
}

/// Returns the index of its entry.
async fn remove_record(server: &Server, name: &str, silent: &[Node], limit: Duration) -> Result<u64, ErrorDetail> {
    let command = Command::RemoveVolume { name: name.to_owned() };
    let (index, _) = propose(server, command).await.map_err(Refused::into_detail)?;

    let is_awaited =
        |volume: &Volume| volume.removing && volume.nodes.iter().any(|id| silent.iter().all(|node| node.id != id.0));
    server.control.wait_until(limit, |state| !state.volumes.get(name).is_some_and(is_awaited)).await;
    match server.control.read(|state| state.volumes.get(name).map(|volume| volume.error.clone())) {
        Some(error) if !error.is_empty() => {
            Err(ErrorDetail::new(ErrorCode::Failed, format!("volume {name} could not be removed: {error}")))
        }
        _ => Ok(index),
    }
}

fn is_bound(server: &Server) -> bool {
    let initiator = request::initiator();
    server.control.read(|state| state.is_bound(initiator.as_ref())).unwrap_or(true)
}

pub(super) async fn remove(
    Inject(server): Injected,
    Path(name): Path<String>,
    body: Body<VolumeRemoval>,
) -> Reply<VolumeRemoved> {
    let Json(what) = body?;
    if matches!(what, VolumeRemoval::OnNode(_)) && is_bound(&server) {
        let text = "a client that is bound to stacks may not remove single copies of a volume";
        return Err(ErrorDetail::new(ErrorCode::Forbidden, text).into());
    }
    Ok(Json(volume::remove(&*server, &name, &what).await?))
}

pub(super) async fn remove_recorded(Inject(server): Injected, Path(name): Path<String>) -> Reply<IndexResponse> {
    if server.control.read(|state| state.volumes.contains_key(&name)) {
        volume::check_unused(&*server, &name).await?;
    }
    Ok(Json(IndexResponse { index: remove_record(&server, &name, &[], REMOVAL_TIMEOUT).await? }))
}

/// Checks a stack file against the volumes that have no record. Returns those that its stack would take over.
pub(super) async fn check(server: &Server, spec: &StackSpec, options: &UpOptions) -> Result<Vec<String>, ErrorDetail> {
    let has_record = |name: &str| server.control.read(|state| state.volumes.contains_key(name));
    let existing = volume::check_options(server, spec, has_record).await.map_err(|refusal| {
        // Options may have a password.
        let message = "a volume of the stack file exists with other `driver_opts`".to_owned();
        if is_bound(server) { ErrorDetail { message, ..refusal } } else { refusal }
    })?;

    if options.ttl_ms.is_some() && !server.control.read(|state| state.stacks.contains_key(&spec.name)) {
        let named = server.control.read(|state| {
            state
                .volumes
                .values()
                .filter(|volume| volume.stack == spec.name)
                .map(|volume| volume.name.clone())
                .collect()
        });
        volume::check_expiry(server, spec, &options.scale, named).await?;
    }
    Ok(existing)
}

/// Warns of the containers that run with the volumes which an `up` takes over: two databases would share their files.
pub(super) async fn check_other_writers(
    server: &Server,
    command: &Command,
    taken: &[String],
) -> Result<Vec<Notice>, ErrorDetail> {
    let Command::ApplyStack(up) = command else { return Ok(Vec::new()) };
    let services = up.spec.services.values().flat_map(|service| &service.volumes).filter(|mount| !mount.read_only);
    let keys = services.filter_map(|mount| match &mount.source {
        MountSource::Volume { name, .. } => name.as_ref(),
        _ => None,
    });
    let mut written: Vec<String> = keys.filter_map(|key| up.spec.volumes.get(key)).map(|it| it.name.clone()).collect();
    written.retain(|name| taken.contains(name));
    if written.is_empty() {
        return Ok(Vec::new());
    }

    let mut warnings = volume::running_users(server, &written).await;
    warnings.dedup();
    if up.options.refuse_consequences && !warnings.is_empty() {
        return Err(crate::stack_data::refused(Refusal::from(ConsequenceFault::Unwanted(warnings))));
    }
    Ok(warnings.iter().map(|why| notice::volume_has_other_writer(why)).collect())
}

/// Says in an applied plan that only the records of these volumes are new.
pub(super) fn mark_existing(response: &mut ApplyResponse, existing: &[String]) {
    for operation in &mut response.plan.operations {
        let Some(volume) = operation.resource.strip_prefix("volume ") else { continue };
        if operation.action == OperationAction::Create && existing.iter().any(|name| name == volume) {
            operation.action = OperationAction::Keep;
        }
    }
}
