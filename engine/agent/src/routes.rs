//! The node's part of the API; see [`orch_api::node`] for the table. Handlers are thin; blocking work runs on threads.

mod build;
mod changes;
mod container;
mod event;
mod image;
mod log;
mod network;
mod registry;
mod session;
mod standard;
mod system;
mod transfer;
mod usage;
mod volume;

use std::sync::Arc;

use axum::Json;
use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::routing::{delete, get, post};
use orch_api::error::ErrorDetail;
use orch_engine::config::ContainerId;

use crate::Shared;
use crate::refusal::{Refusal, detail, image_detail};

type Answer<T> = Result<Json<T>, Refusal>;

/// Runs blocking work on a thread.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T, Refusal> + Send + 'static) -> Result<T, Refusal> {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(e) => Err(ErrorDetail::new("failed", format!("the request handler panicked: {e}")).into()),
    }
}

/// Finds a container by id, prefix or name.
fn find(shared: &Shared, reference: &str) -> Result<ContainerId, Refusal> {
    Ok(shared.engine.find(reference)?)
}

/// All routes.
pub fn routes(shared: Arc<Shared>) -> Router {
    Router::new()
        .route("/v1/openapi.json", get(system::description))
        .route("/v1/info", get(system::info))
        .route("/v1/df", get(system::disk_use))
        .route("/v1/prune", post(system::prune))
        .route("/v1/containers", get(container::list).post(container::create))
        .route("/v1/containers/run", post(container::run))
        .route("/v1/containers/{id}", get(container::show).delete(container::remove))
        .route("/v1/containers/{id}/inspect", get(container::inspect))
        .route("/v1/containers/{id}/networks", post(network::connect))
        .route("/v1/containers/{id}/networks/{name}", delete(network::disconnect))
        .route("/v1/containers/{id}/start", post(container::start))
        .route("/v1/containers/{id}/stop", post(container::stop))
        .route("/v1/containers/{id}/restart", post(container::restart))
        .route("/v1/containers/{id}/kill", post(container::kill))
        .route("/v1/containers/{id}/pause", post(container::pause))
        .route("/v1/containers/{id}/unpause", post(container::unpause))
        .route("/v1/containers/{id}/wait", post(container::wait))
        .route("/v1/containers/{id}/attach", post(container::attach))
        .route("/v1/containers/{id}/exec", post(session::exec))
        .route("/v1/containers/{id}/changes", get(changes::changes))
        .route("/v1/containers/{id}/export", get(changes::export))
        .route("/v1/containers/{id}/commit", post(changes::commit))
        .route("/v1/containers/{id}/update", post(changes::update))
        .route("/v1/containers/{id}/logs", get(log::logs))
        .route("/v1/containers/{id}/stats", get(usage::stats))
        .route("/v1/containers/{id}/top", get(usage::top))
        .route("/v1/containers/{id}/archive", get(container::archive_out).put(container::archive_in))
        .route("/v1/containers/{id}/archive/directory", get(container::is_directory))
        .route("/v1/containers/{id}/archive/stat", get(container::stat))
        .route("/v1/images", get(image::list))
        .route("/v1/image", get(image::inspect).delete(image::remove))
        .route("/v1/image/files", get(image::files))
        .route("/v1/image/tag", post(image::tag))
        .route("/v1/image/history", get(image::history))
        .route("/v1/images/resolve", get(transfer::resolve))
        .route(
            "/v1/images/offer",
            get(transfer::offer).post(transfer::take_offer).layer(DefaultBodyLimit::max(transfer::MAX_OFFER_BYTES)),
        )
        .route("/v1/images/blobs/{digest}", get(transfer::blob).put(transfer::import_blob))
        .merge(registry::routes())
        .merge(build::routes())
        .route("/v1/images/import", post(image::import))
        .route("/v1/images/load", post(image::load))
        .route("/v1/images/save", get(image::save))
        .route("/v1/node/events", get(event::events))
        .route("/v1/node/volumes", get(volume::list).post(volume::create))
        .route("/v1/node/volumes/{name}", get(volume::inspect).delete(volume::remove))
        .route("/v1/node/volumes/{name}/archive", get(volume::export).put(volume::import))
        .route("/v1/node/volumes/{name}/summary", get(volume::summary))
        // Archives are streamed, and the store limits their size; everything else is small.
        .layer(DefaultBodyLimit::disable())
        .with_state(shared)
}
