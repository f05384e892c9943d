//! The node's part of the API; see [`orch_api::routes`] for the table. Handlers are thin; blocking work runs on threads.

mod build;
mod changes;
mod container;
mod debug;
pub(crate) mod details;
mod egress;
mod event;
mod folder;
mod forward;
mod history;
mod image;
mod ingress;
mod log;
pub(crate) mod metrics;
mod network;
mod paths;
mod prune;
mod registry;
mod session;
mod snapshot;
mod standard;
mod system;
mod transfer;
mod trash;
mod usage;
pub(crate) mod view;
mod volume;

use std::sync::Arc;

use axum::Json;
use axum::Router;
use axum::extract::DefaultBodyLimit;
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::router::Serve;
use orch_api::routes;
use orch_engine::config::ContainerId;

use crate::Shared;
use crate::host::refusal::{Refusal, detail, image_detail};

type Answer<T> = Result<Json<T>, Refusal>;

/// Runs blocking work on a thread.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T, Refusal> + Send + 'static) -> Result<T, Refusal> {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(e) => Err(ErrorDetail::new(ErrorCode::Failed, format!("the request handler panicked: {e}")).into()),
    }
}

/// Finds a container by id, prefix or name.
fn find(shared: &Shared, reference: &str) -> Result<ContainerId, Refusal> {
    Ok(shared.engine.find(reference)?)
}

/// All routes.
pub fn routes(shared: Arc<Shared>) -> Router {
    let offers = Router::new()
        .serve(&routes::IMAGE_OFFER, transfer::offer)
        .serve(&routes::OFFER_IMAGE, transfer::take_offer)
        .layer(DefaultBodyLimit::max(transfer::MAX_OFFER_BYTES));

    Router::new()
        .serve(&routes::OPENAPI, system::description)
        .serve(&routes::INFO, system::info)
        .serve(&routes::UNENFORCED, system::unenforced_limits)
        .serve(&routes::PORTS_PAST_FIREWALL, system::ports_past_firewall)
        .serve(&routes::MISSING_PATHS, system::missing_paths)
        .serve(&routes::EMPTY_PATHS, system::empty_paths)
        .serve(&routes::INSPECT_PATHS, paths::inspect)
        .serve(&routes::FILE_DIGESTS, paths::digests)
        .serve(&routes::REPLACED_BINDS, paths::replaced_binds)
        .serve(&routes::PROBE_TUNNEL, system::probe_tunnel)
        .serve(&routes::DISK_USE, system::disk_use)
        .serve(&routes::PRUNE, prune::all)
        .serve(&routes::PRUNE_CONTAINERS, prune::containers)
        .serve(&routes::PRUNE_VOLUMES, prune::volumes)
        .serve(&routes::REMOVE_IMAGES, prune::images)
        .serve(&routes::CONTAINERS, container::list)
        .serve(&routes::CREATE_CONTAINER, container::create)
        .serve(&routes::RUN_CONTAINER, container::run)
        .serve(&routes::CONTAINER, container::show)
        .serve(&routes::REMOVE_CONTAINER, container::remove)
        .serve(&routes::INSPECT_CONTAINER, container::inspect)
        .serve(&routes::CONNECT_CONTAINER, network::connect)
        .serve(&routes::DISCONNECT_CONTAINER, network::disconnect)
        .serve(&routes::START_CONTAINER, container::start)
        .serve(&routes::STOP_CONTAINER, container::stop)
        .serve(&routes::RESTART_CONTAINER, container::restart)
        .serve(&routes::KILL_CONTAINER, container::kill)
        .serve(&routes::PAUSE_CONTAINER, container::pause)
        .serve(&routes::UNPAUSE_CONTAINER, container::unpause)
        .serve(&routes::WAIT_FOR_CONTAINER, container::wait)
        .serve(&routes::ATTACH, container::attach)
        .serve(&routes::EXEC, session::exec)
        .serve(&routes::DEBUG, debug::debug)
        .serve(&routes::FORWARD_PORT, forward::forward)
        .serve(&routes::CONTAINER_CHANGES, changes::changes)
        .serve(&routes::EXPORT_CONTAINER, changes::export)
        .serve(&routes::COMMIT_CONTAINER, changes::commit)
        .serve(&routes::UPDATE_CONTAINER, changes::update)
        .serve(&routes::CONTAINER_LOGS, log::logs)
        .serve(&routes::CONTAINER_STATS, usage::stats)
        .serve(&routes::CONTAINER_TOP, usage::top)
        .serve(&routes::CONTAINER_EGRESS, egress::list)
        .serve(&routes::READ_ARCHIVE, container::archive_out)
        .serve(&routes::WRITE_ARCHIVE, container::archive_in)
        .serve(&routes::IS_DIRECTORY, container::is_directory)
        .serve(&routes::CONTAINER_USER, container::user)
        .serve(&routes::STAT_PATH, container::stat)
        .serve(&routes::IMAGES, image::list)
        .serve(&routes::INSPECT_IMAGE, image::inspect)
        .serve(&routes::IMAGE_HELD_BY, image::holders)
        .serve(&routes::REMOVE_IMAGE, image::remove)
        .serve(&routes::PLAN_IMAGE_REMOVAL, image::plan_removal)
        .serve(&routes::IMAGE_FILES, image::files)
        .serve(&routes::TAG_IMAGE, image::tag)
        .serve(&routes::IMAGE_HISTORY, image::history)
        .serve(&routes::RESOLVE_IMAGES, transfer::resolve)
        .merge(offers)
        .serve(&routes::IMAGE_BLOB, transfer::blob)
        .serve(&routes::PEER_IMAGE_TICKET, transfer::issue_ticket)
        .serve(&routes::PEER_TICKET_BLOB, transfer::ticket_blob)
        .serve(&routes::SEND_BLOB, transfer::import_blob)
        .merge(registry::routes())
        .merge(build::routes())
        .merge(history::routes())
        .merge(snapshot::routes(shared.clone()))
        .serve(&routes::IMPORT_IMAGE, image::import)
        .serve(&routes::LOAD_IMAGES, image::load)
        .serve(&routes::SAVE_IMAGES, image::save)
        .serve(&routes::NODE_EVENTS, event::events)
        .serve(&routes::INGRESS_REQUESTS, ingress::requests)
        .serve(&routes::ERASE_INGRESS_REQUESTS, ingress::erase_requests)
        .serve(&routes::NODE_TRASH, trash::list)
        .serve(&routes::ERASE_FROM_TRASH, trash::erase)
        .serve(&routes::BRING_BACK_VOLUME, trash::bring_back)
        .serve(&routes::NODE_VOLUMES, volume::list)
        .serve(&routes::CREATE_NODE_VOLUME, volume::create)
        .serve(&routes::NODE_VOLUME, volume::inspect)
        .serve(&routes::REMOVE_NODE_VOLUME, volume::remove)
        .serve(&routes::EXPORT_VOLUME, volume::export)
        .serve(&routes::FOLDER_SIZES, folder::sizes)
        .serve(&routes::EXPORT_FOLDER, folder::export)
        .serve(&routes::RECEIVE_FOLDER, folder::receive)
        .serve(&routes::FOLDER_SUMMARY, folder::summary)
        .serve(&routes::SET_FOLDER_ASIDE, folder::set_aside)
        .serve(&routes::IMPORT_VOLUME, volume::import)
        .serve(&routes::VOLUME_SUMMARY, volume::summary)
        // Archives are streamed, and the store limits their size; everything else is small.
        .layer(DefaultBodyLimit::disable())
        .layer(axum::middleware::map_response(crate::host::refusal::rejection_as_json))
        .with_state(shared)
}
