//! Copies the files of a volume between two nodes. A manager connects to both and passes the archive on as it arrives; the nodes compare
//! their files afterwards.

use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::{Path, State as Inject};
use axum::http::{Request, Response, StatusCode};
use axum::{Json, Router};
use futures_util::{StreamExt, stream};
use orch_api::error::{ErrorBody, ErrorCode, ErrorDetail, chain};
use orch_api::node::{VolumeSummary, VolumeView};
use orch_api::placement::VolumeCopy;
use orch_api::query::VolumeImportQuery;
use orch_api::route::{Call, RawCall};
use orch_api::router::Serve;
use orch_api::{routes, tls};
use serde::de::DeserializeOwned;

use super::forward::Leader;
use super::relay::relay;
use crate::node_name;
use crate::refused::Reply;

/// How long a node may send no data before the copy fails: longer than a disk stalls, and far shorter than TCP waits for a host that is gone.
const COPY_STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Largest answer of a node, bytes: a summary or an error.
const MAX_ANSWER_BYTES: usize = 64 << 10;

/// The route, on every manager.
pub fn routes(leader: Leader) -> Router {
    Router::new().serve(&routes::COPY_VOLUME, copy).with_state(leader)
}

/// A node by its name for users.
pub(super) struct Place {
    id: String,
    pub(super) hostname: String,
    address: String,
}

impl Place {
    pub(super) fn find(leader: &Leader, name: &str) -> Result<Self, ErrorDetail> {
        leader.control.read(|state| {
            let id = node_name::find(state, name)?;
            let hostname = state.nodes.get(&id).map(|node| node.facts.hostname.clone()).unwrap_or_default();
            let member = state.security.members.get(&id);
            let alone = || ErrorDetail::new(ErrorCode::Invalid, "this host is not in a cluster");
            Ok(Self { address: member.ok_or_else(alone)?.address.clone(), hostname, id: id.0 })
        })
    }

    /// Sends a request to the node. Its refusal is an error, too.
    async fn ask(&self, leader: &Leader, call: RawCall, body: Body) -> Result<Response<Body>, ErrorDetail> {
        let failed = |error: &dyn std::error::Error| {
            let text = format!("the connection to node {} failed: {}", self.hostname, chain(error));
            ErrorDetail::new(ErrorCode::Unavailable, text).with_hint("`orch node ls` shows its state")
        };
        let stream = leader.peers.connect(&self.address, &tls::node_name(&self.id)).await;
        let request =
            Request::builder().method(&call.rule.method).uri(call.uri).body(body).map_err(|error| failed(&error))?;
        let response = relay(stream.map_err(|error| failed(&error))?, request).await.map_err(|error| failed(&error))?;
        if response.status() == StatusCode::OK {
            return Ok(response);
        }
        let bytes = to_bytes(response.into_body(), MAX_ANSWER_BYTES).await.unwrap_or_default();
        let refusal = serde_json::from_slice(&bytes).map(|ErrorBody { error }| error);
        let mut detail =
            refusal.unwrap_or_else(|_| ErrorDetail::new(ErrorCode::Failed, String::from_utf8_lossy(&bytes)));
        detail.message = format!("{}: {}", self.hostname, detail.message);
        Err(detail)
    }

    async fn get<T: DeserializeOwned>(&self, leader: &Leader, call: Call<T>) -> Result<T, ErrorDetail> {
        let response = self.ask(leader, call.into_raw(), Body::empty()).await?;
        let bytes = to_bytes(response.into_body(), MAX_ANSWER_BYTES).await.unwrap_or_default();
        let broken =
            |error| ErrorDetail::new(ErrorCode::Unavailable, format!("{}: incomplete answer: {error}", self.hostname));
        serde_json::from_slice(&bytes).map_err(broken)
    }

    async fn summary(&self, leader: &Leader, name: &str) -> Result<VolumeSummary, ErrorDetail> {
        self.get(leader, routes::VOLUME_SUMMARY.with([name], &())).await
    }

    /// The node's copy of a volume; `None` when it has none.
    pub(super) async fn copy(&self, leader: &Leader, name: &str) -> Result<Option<VolumeView>, ErrorDetail> {
        match self.get(leader, routes::NODE_VOLUME.with([name], &())).await {
            Err(detail) if detail.code == ErrorCode::NotFound => Ok(None),
            copy => copy.map(Some),
        }
    }

    /// Removes the node's copy of a volume, if it has one.
    pub(super) async fn remove(&self, leader: &Leader, name: &str) -> Result<(), ErrorDetail> {
        match self.ask(leader, routes::REMOVE_NODE_VOLUME.with([name], &()).into_raw(), Body::empty()).await {
            Err(detail) if detail.code != ErrorCode::NotFound => Err(detail),
            _ => Ok(()),
        }
    }
}

/// Ends a body with an error when no data comes for too long.
fn not_stalled(body: Body) -> Body {
    let chunks = stream::unfold(body.into_data_stream(), |mut chunks| async move {
        match tokio::time::timeout(COPY_STALL_TIMEOUT, chunks.next()).await {
            Ok(chunk) => Some((chunk?.map_err(std::io::Error::other), chunks)),
            Err(_) => Some((Err(std::io::ErrorKind::TimedOut.into()), chunks)),
        }
    });
    Body::from_stream(chunks)
}

async fn copy(
    Inject(leader): Inject<Leader>,
    Path(name): Path<String>,
    Json(request): Json<VolumeCopy>,
) -> Reply<VolumeSummary> {
    let (from, to) = (Place::find(&leader, &request.from)?, Place::find(&leader, &request.to)?);
    Ok(Json(copy_files(&leader, &name, &from, &to, &request.copy_of).await?))
}

/// Copies the files of a volume and compares both copies. `copy_of` names the move.
pub(super) async fn copy_files(
    leader: &Leader,
    name: &str,
    from: &Place,
    to: &Place,
    copy_of: &str,
) -> Result<VolumeSummary, ErrorDetail> {
    let archive = routes::EXPORT_VOLUME.with([name], &());
    let files = from.ask(leader, archive.into_raw(), Body::empty()).await?.into_body();
    let query = VolumeImportQuery { replace: false, copy_of: Some(copy_of.to_owned()) };
    to.ask(leader, routes::IMPORT_VOLUME.with([name], &query).into_raw(), not_stalled(files)).await?;
    let (source, copy) = tokio::try_join!(from.summary(leader, name), to.summary(leader, name))?;
    if source != copy {
        let (from, to) = (&from.hostname, &to.hostname);
        let text = format!(
            "the copy of volume {name} on {to} differs from {from}: {} files with {} bytes there, {} with {} here",
            copy.files, copy.bytes, source.files, source.bytes
        );
        let hint = "a process may have changed the files meanwhile, or a file system does not support their attributes";
        return Err(ErrorDetail::new(ErrorCode::Failed, text).with_hint(hint));
    }
    Ok(copy)
}
