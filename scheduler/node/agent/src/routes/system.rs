//! The host: information and disk usage.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::node::{DiskSize, DiskUse, Info, SpaceUse};
use orch_api::{routes, unenforced};
use orch_engine::holds::Holder;
use orch_engine::privilege::Privilege;
use orch_notice::{self as notice, Notice};
use orch_spec::id::NodeId;

use super::{Answer, blocking};
use crate::Shared;
use crate::resources::facts::facts;
use crate::resources::image::needs;
use crate::resources::network::underlay;
use crate::routes::view;

pub(super) async fn description() -> Response {
    ([(CONTENT_TYPE, "application/json")], routes::openapi_document()).into_response()
}

pub(super) async fn info(State(shared): State<Arc<Shared>>) -> Answer<Info> {
    blocking(move || {
        let facts = facts(&shared);
        let mut containers = BTreeMap::new();
        for view in view::all(&shared) {
            let word = serde_json::to_value(view.state).ok().and_then(|v| v.as_str().map(str::to_owned));
            *containers.entry(word.unwrap_or_default()).or_insert(0) += 1;
        }

        let devices = shared.engine.cdi_devices();
        let awaits_assignment = !shared.lock().assigned;
        let kernel = nix::sys::utsname::uname().map(|u| u.release().to_string_lossy().into_owned());

        Ok(Json(Info {
            version: facts.version,
            node: facts.id.0,
            hostname: facts.hostname,
            kernel: kernel.unwrap_or_default(),
            platform: facts.platform,
            cgroup: shared.engine.layout().kind().to_owned(),
            storage: shared.engine.storage().kind.name().to_owned(),
            rootless: shared.config.relay.is_some(),
            user_ids: Some(Privilege::current()).filter(|ids| ids.is_in_user_namespace).map(Privilege::user_count),
            cpus: facts.cpus,
            memory: facts.memory,
            agent_pid: std::process::id(),
            data_dir: shared.config.data_dir.display().to_string(),
            containers,
            awaits_assignment,
            runs_installed_executable: std::env::current_exe().is_ok_and(|path| path.exists()),
            images: u32::try_from(shared.engine.images().list()?.len()).unwrap_or(u32::MAX),
            warnings: obstacles(&shared).into_iter().chain(devices.warnings()).collect(),
            cdi_devices: Some(devices.names()),
            parents: if shared.config.relay.is_none() { shared.netd.parents().ok() } else { None },
            unenforced: unenforced(&shared),
            log_driver: shared.config.logging.driver.clone(),
        }))
    })
    .await
}

/// A bind mount creates empty folders for a missing source, so a folder without any file counts as missing.
fn lacks_files(path: &std::path::Path, budget: &mut usize) -> bool {
    let Ok(entries) = std::fs::read_dir(path) else { return matches!(std::fs::exists(path), Ok(false)) };
    for entry in entries {
        *budget = budget.saturating_sub(1);
        let Ok(entry) = entry else { return false };
        let is_folder = *budget > 0 && entry.file_type().is_ok_and(|kind| kind.is_dir());
        if !is_folder || !lacks_files(&entry.path(), budget) {
            return false;
        }
    }
    true
}

/// A checkout has files such as `.gitkeep` in a folder whose data is elsewhere.
fn lacks_visible_entries(path: &str) -> bool {
    let mut entries = std::fs::read_dir(path).into_iter().flatten().flatten();
    entries.all(|entry| entry.file_name().as_encoded_bytes().starts_with(b"."))
}

pub(super) async fn empty_paths(axum::extract::RawQuery(query): axum::extract::RawQuery) -> Answer<Vec<String>> {
    /// No stack file has made more.
    const MAX_FOLDERS: usize = 100;
    let skips_hidden = super::image::repeated(query.as_deref(), "skips_hidden") == ["true"];
    let is_empty = move |path: &String| {
        if skips_hidden { lacks_visible_entries(path) } else { lacks_files(path.as_ref(), &mut { MAX_FOLDERS }) }
    };
    let paths = super::image::repeated(query.as_deref(), "path");
    blocking(move || Ok(Json(paths.into_iter().filter(is_empty).collect()))).await
}

pub(super) async fn probe_tunnel(
    State(shared): State<Arc<Shared>>,
    Path(node): Path<String>,
) -> Answer<Option<String>> {
    let fault = underlay::fault(&shared, &NodeId(node)).await;
    Ok(Json(fault.map_err(|why| ErrorDetail::new(ErrorCode::Unavailable, why))?))
}

pub(super) async fn missing_paths(
    State(shared): State<Arc<Shared>>,
    Json(mut paths): Json<Vec<String>>,
) -> Answer<Vec<String>> {
    blocking(move || {
        paths.retain(|path| !crate::reconcile::execute::has_source(path, &shared.config.run_dir));
        Ok(Json(paths))
    })
    .await
}

/// Warnings about other firewalls that block container traffic.
fn obstacles(shared: &Shared) -> Vec<Notice> {
    // The host's firewall sees only the relay's sockets.
    if shared.config.relay.is_some() {
        return Vec::new();
    }
    let found = orch_netd::foreign::obstacles().unwrap_or_else(|e| {
        tracing::warn!(error = crate::chain(&e), "failed to check for other firewalls");
        Vec::new()
    });
    found.into_iter().map(|obstacle| notice::other_firewall(&obstacle, &obstacle.remedy)).collect()
}

pub(super) async fn ports_past_firewall(State(shared): State<Arc<Shared>>) -> Answer<Vec<u16>> {
    blocking(move || {
        let ports = shared.netd.ports_past_firewall().unwrap_or_else(|e| {
            tracing::debug!(error = crate::chain(&e), "failed to read the rules of a firewall");
            Default::default()
        });
        Ok(Json(ports.into_iter().collect()))
    })
    .await
}

pub(super) async fn unenforced_limits(State(shared): State<Arc<Shared>>) -> Answer<BTreeMap<String, String>> {
    blocking(move || Ok(Json(unenforced(&shared)))).await
}

/// The limits that this host cannot enforce. Read for each request: the scheduler of a disk may change at any time.
fn unenforced(shared: &Shared) -> BTreeMap<String, String> {
    let has = |path: &std::path::Path, text: &str| std::fs::read_to_string(path).is_ok_and(|all| all.contains(text));
    let mut disks = std::fs::read_dir("/sys/block").into_iter().flatten().flatten();
    let has_weights = disks.any(|disk| has(&disk.path().join("queue/scheduler"), "[bfq]"))
        || has("/sys/fs/cgroup/io.cost.qos".as_ref(), "enable=1");

    let layout = shared.engine.layout();
    let missing = unenforced::CONTROLLERS.into_iter().filter(|(controller, _)| !layout.has(controller));
    let mut limits: BTreeMap<_, _> =
        missing.map(|(controller, limit)| (limit.to_owned(), layout.why_missing(controller))).collect();
    if layout.is_empty() {
        limits.insert(unenforced::PARENT_GROUP.to_owned(), layout.why_missing(""));
    }
    if !has_weights && layout.has("io") {
        limits
            .insert(unenforced::IO_WEIGHT.to_owned(), "no disk has the I/O scheduler BFQ, or a cost model".to_owned());
    }
    if Privilege::current().is_in_user_namespace {
        limits.insert(unenforced::OOM_PROTECTION.to_owned(), "it needs the host's root".to_owned());
    }
    limits
}

pub(super) async fn disk_use(State(shared): State<Arc<Shared>>) -> Answer<DiskUse> {
    let needs = needs::find(&shared, true).await?;
    blocking(move || {
        let usage = shared.engine.disk_usage(&needs)?;
        let disk = shared.engine.images().disk_space()?;
        let mut other_needs = needs;
        other_needs.retain(|_, holders| !holders.iter().all(|holder| matches!(holder, Holder::Snapshots(_))));
        let without_snapshots = shared.engine.images().disk_usage(&other_needs)?;
        let stopped = usage.containers.iter().filter(|c| !c.running);

        Ok(Json(DiskUse {
            images: SpaceUse { total: usage.images.blobs + usage.images.layers, reclaimable: usage.images.reclaimable },
            containers: SpaceUse {
                total: usage.containers.iter().map(|c| c.layer + c.log).sum(),
                reclaimable: stopped.map(|c| c.layer + c.log).sum(),
            },
            build_cache: {
                let folders = shared.builder().ok().and_then(|builder| builder.cache_mount_bytes().ok());
                let bytes = usage.images.build_cache + folders.unwrap_or(0);
                SpaceUse { total: bytes, reclaimable: bytes }
            },
            volumes: SpaceUse {
                total: usage.volumes.iter().map(|(_, bytes, _)| bytes).sum(),
                reclaimable: usage
                    .volumes
                    .iter()
                    .filter(|(_, _, users)| users.is_empty())
                    .map(|(_, bytes, _)| bytes)
                    .sum(),
            },
            snapshots: usage.snapshots,
            snapshot_images: without_snapshots.reclaimable.saturating_sub(usage.images.reclaimable),
            trash: usage.trash.iter().map(|(volume, bytes)| super::trash::measured(volume, *bytes)).collect(),
            history: shared.history.disk_bytes().into(),
            disk: Some(DiskSize { total: disk.bytes, free: disk.free_bytes }),
            free_inodes: (disk.files > 0).then_some(disk.free_files),
            container_sizes: usage.containers.iter().map(|c| (c.id.0.clone(), c.layer)).collect(),
            volume_sizes: usage.volumes.iter().map(|(volume, bytes, _)| (volume.name.clone(), *bytes)).collect(),
        }))
    })
    .await
}
