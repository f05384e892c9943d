//! What the host has at the sources of bind mounts.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use axum::Json;
use axum::extract::{self, State};
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::host_paths::{DigestQuery, DigestsView, PathKind, PathView};
use orch_engine::engine::{FileDigests, PathWrites};
use orch_engine::lasting_id;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::{Answer, blocking};
use crate::Shared;
use crate::state::lower::label;

/// A network share that hangs blocks each thread that looks at it. It must not get all threads of the agent.
static INSPECTIONS: Semaphore = Semaphore::const_new(32);
/// Bind mounts create a few empty folders. A tree with more entries counts as data.
const MAX_ENTRIES: usize = 100;
/// A checkout has these files in a folder whose data is elsewhere.
const PLACEHOLDERS: [&str; 6] = [".gitkeep", ".gitignore", ".keep", ".empty", ".placeholder", ".DS_Store"];
/// The magic numbers of statfs(2) for file systems that several hosts can mount.
const NETWORK_FILE_SYSTEMS: [i128; 14] = [
    0x6969,      // NFS
    0x517b,      // SMB
    0xff53_4d42, // CIFS
    0xfe53_4d42, // SMB 2
    0x6573_5546, // FUSE: GlusterFS, SSHFS, virtiofs and others
    0x00c3_6400, // Ceph
    0x0102_1997, // 9P
    0x5346_414f, // OpenAFS
    0x6b41_4653, // kAFS
    0x7461_636f, // OCFS2
    0x0116_1970, // GFS2
    0x0bd0_0bd0, // Lustre
    0x4750_4653, // GPFS
    0x1983_0326, // BeeGFS
];

fn begin_inspection() -> Result<SemaphorePermit<'static>, ErrorDetail> {
    let busy = |_| ErrorDetail::new(ErrorCode::Unavailable, "a file system of the node does not answer");
    INSPECTIONS.try_acquire().map_err(busy)
}

pub(super) async fn replaced_binds(
    State(shared): State<Arc<Shared>>,
    extract::Path(stack): extract::Path<String>,
) -> Answer<BTreeMap<String, Vec<String>>> {
    let permit = begin_inspection()?;
    blocking(move || {
        let _permit = permit;
        let mut replaced = BTreeMap::new();
        for container in shared.engine.list() {
            let labels = &container.config.labels;
            let Some(task) = labels.get(label::TASK).filter(|_| labels.get(label::STACK) == Some(&stack)) else {
                continue;
            };

            let sources = shared.engine.replaced_bind_sources(&container);
            if !sources.is_empty() {
                replaced.insert(task.clone(), sources.iter().map(|source| source.display().to_string()).collect());
            }
        }
        Ok(Json(replaced))
    })
    .await
}

pub(super) async fn digests(State(shared): State<Arc<Shared>>, Json(query): Json<DigestQuery>) -> Answer<DigestsView> {
    let permit = begin_inspection()?;
    blocking(move || {
        let _permit = permit;
        let paths: Vec<PathBuf> = query.paths.into_iter().map(PathBuf::from).collect();
        let writable: Vec<PathBuf> = query.writable.into_iter().map(PathBuf::from).collect();

        let FileDigests { unwritten, written } = shared.engine.file_digests(&paths, &writable);
        Ok(Json(DigestsView { unwritten, written }))
    })
    .await
}

pub(super) async fn inspect(
    State(shared): State<Arc<Shared>>,
    Json(paths): Json<Vec<String>>,
) -> Answer<Vec<PathView>> {
    let permit = begin_inspection()?;
    blocking(move || {
        let _permit = permit;
        let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok();
        let paths: Vec<PathBuf> = paths.into_iter().map(PathBuf::from).collect();
        let writes = shared.engine.path_writes(&paths);

        let mut views = Vec::new();
        for (path, writes) in paths.iter().zip(writes) {
            views.push(if path.is_absolute() {
                view(path, writes, boot.as_deref())
            } else {
                view_in_volume(&shared, path)
            });
        }
        Ok(Json(views))
    })
    .await
}

/// For `VOLUME` or `VOLUME/PATH`. It tells only whether containers have written there.
fn view_in_volume(shared: &Shared, path: &Path) -> PathView {
    let mut below = path.components();
    let name = below.next().and_then(|name| name.as_os_str().to_str()).unwrap_or_default();
    let is_written = shared.engine.is_volume_written(name, below.as_path());
    PathView {
        kind: if is_written { PathKind::Data } else { PathKind::EmptyFolder },
        is_network: false,
        identity: None,
        folder_id: None,
        is_unwritten: !is_written,
        has_lost_writes: false,
    }
}

/// `boot`: the ID of the running kernel.
fn view(path: &Path, writes: PathWrites, boot: Option<&str>) -> PathView {
    let mut view = PathView {
        kind: kind(path),
        is_network: false,
        identity: None,
        folder_id: None,
        is_unwritten: !writes.is_written,
        has_lost_writes: writes.is_lost,
    };
    // A missing folder will be created in the nearest one that exists.
    let Some((above, metadata)) = path.ancestors().find_map(|folder| Some((folder, folder.metadata().ok()?))) else {
        return view;
    };

    if let Ok(found) = nix::sys::statfs::statfs(above) {
        view.is_network = NETWORK_FILE_SYSTEMS.contains(&(i128::from(found.filesystem_type().0) & 0xffff_ffff));
    }
    if above == path && view.kind != PathKind::Special && !view.is_network {
        view.folder_id = lasting_id(&metadata);
    }

    if let Some(boot) = boot {
        let mut hasher = DefaultHasher::new();
        (boot, metadata.dev(), metadata.ino(), above).hash(&mut hasher);
        view.identity = Some(hasher.finish());
    }
    view
}

fn kind(path: &Path) -> PathKind {
    match path.metadata() {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => PathKind::Missing,
        Ok(found) if found.is_dir() && is_empty(path, &mut { MAX_ENTRIES }) => PathKind::EmptyFolder,
        Ok(found) if found.is_file() && found.len() == 0 => PathKind::EmptyFile,
        Ok(found) if !found.is_dir() && !found.is_file() => PathKind::Special,
        // What the agent cannot read may be data.
        Ok(_) | Err(_) => PathKind::Data,
    }
}

/// Whether a folder has only placeholders and such folders.
fn is_empty(folder: &Path, budget: &mut usize) -> bool {
    let Ok(entries) = std::fs::read_dir(folder) else { return false };
    for entry in entries {
        let Ok(entry) = entry else { return false };
        if *budget == 0 {
            return false;
        }
        *budget -= 1;

        let is_placeholder = PLACEHOLDERS.iter().any(|name| entry.file_name() == *name);
        let is_folder = entry.file_type().is_ok_and(|kind| kind.is_dir());
        if !(is_placeholder || is_folder && is_empty(&entry.path(), budget)) {
            return false;
        }
    }
    true
}
