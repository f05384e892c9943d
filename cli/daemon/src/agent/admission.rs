//! What must hold before an agent starts, and what it tells the user about a host that limits it.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Context, Result, bail};
use axum::Json;
use axum::Router;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use orch_api::error::{ErrorBody, ErrorCode, ErrorDetail};
use orch_api::routes;
use orch_engine::engine::Engine;
use orch_engine::probe::Probe;
use orch_engine::storage::StorageKind;
use orch_launch::{AgentOptions, DEFAULT_REGISTRIES, folders};
use orch_notice::{self as notice, Notice};

use crate::host_check::{
    FOREIGN_NETWORK, NO_MODES, NOEXEC, OTHER_FILE_SYSTEM, has_locked_noexec, ignores_modes, unfiltered,
};
use crate::rootless::RECORD_FILE;

/// The options with an ordinary user's own folders in place of root's.
pub(super) fn with_own_folders(args: &AgentOptions) -> Result<AgentOptions> {
    let mut args = args.clone();
    if nix::unistd::geteuid().is_root() {
        return Ok(args);
    }
    if folders::is_closed_default(&args.data_dir) {
        args.data_dir = folders::own_data_dir();
    }
    if folders::is_closed_default(&args.run_dir) {
        args.run_dir = folders::own_run_dir()?;
    }
    if let Some(own) = folders::own_registries().filter(|_| args.registries == Path::new(DEFAULT_REGISTRIES)) {
        args.registries = own;
    }
    Ok(args)
}

/// Keeps root from leaving files in a user's data directory that the user cannot change.
pub(super) fn check_owner(data_dir: &Path, is_rootless: bool) -> Result<()> {
    if !is_rootless && data_dir.join(RECORD_FILE).exists() {
        bail!("{} belongs to an ordinary user's agent; run the command as that user", data_dir.display());
    }
    Ok(())
}

pub(super) fn create_folders(args: &AgentOptions, is_rootless: bool) -> Result<()> {
    for (dir, mode) in [(&args.data_dir, 0o700), (&args.run_dir, if is_rootless { 0o700 } else { 0o755 })] {
        std::fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
        std::fs::set_permissions(dir, std::fs::Permissions::from_mode(mode))
            .with_context(|| format!("set the permissions of {}", dir.display()))?;
    }
    // A data directory that is in use stays usable; doctor reports it.
    if !args.data_dir.join("engine/format").exists() && ignores_modes(&args.data_dir) {
        bail!("{} {NO_MODES}: {OTHER_FILE_SYSTEM}", args.data_dir.display());
    }
    Ok(())
}

/// Refuses a host on which no container can run.
pub(super) fn check_host(is_rootless: bool) -> Result<()> {
    if let Some(obstacle) = Probe::current().obstacle() {
        bail!("{obstacle}");
    }
    if !is_rootless && !orch_netd::may_administer() {
        bail!("{FOREIGN_NETWORK}");
    }
    Ok(())
}

/// The warnings about this host that concern every stack. `system doctor` has the other limits, and a command names those that it meets.
pub(super) fn warnings(engine: &Engine, data_dir: &Path) -> Vec<Notice> {
    let folder = data_dir.display();
    let mut warnings = Vec::new();
    match (engine.storage().kind, engine.overlay_obstacle()) {
        (StorageKind::Copy, Some(why)) => warnings.push(notice::storage_by_copy(&folder, &why)),
        (StorageKind::Overlay, Some(why)) => warnings.push(notice::overlay_unusable(&folder, &why)),
        (_, None) => {}
    }
    if engine.storage().kind == StorageKind::Copy && has_locked_noexec(data_dir) {
        warnings.push(notice::data_directory_noexec(&folder, &NOEXEC));
    }
    if orch_netd::unfiltered::is_on() {
        warnings.push(unfiltered("nftables, or a part of it"));
    }
    warnings
}

/// Refuses the requests that would make an ordinary user's agent a node of a cluster.
pub(super) fn without_clusters(router: Router) -> Router {
    async fn refuse(request: Request, next: Next) -> Response {
        if ![routes::INIT_CLUSTER.rule.path, routes::JOIN_CLUSTER.rule.path].contains(&request.uri().path()) {
            return next.run(request).await;
        }
        let error =
            ErrorDetail::new(ErrorCode::Conflict, "clusters need root: their tunnels are part of the host's network")
                .with_hint("run the command with sudo");
        (StatusCode::CONFLICT, Json(ErrorBody { error })).into_response()
    }
    router.layer(axum::middleware::from_fn(refuse))
}
