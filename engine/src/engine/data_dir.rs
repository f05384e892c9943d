//! The data directory: one engine at a time, one format.

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::path::{Path, PathBuf};

use nix::fcntl::{Flock, FlockArg};

use crate::container::directory::{make, remove_tree};
use crate::files::io_error::IoError;
use crate::host::privilege::Privilege;
use crate::runtime::{create_init_layer, has_init_layer};
use crate::storage::{StorageKind, overlay_obstacle};

/// The contents of the format file, each with its storage and with whether overlayfs runs in a user namespace, where it marks opaque
/// directories by another attribute. An engine refuses any other content.
const FORMATS: [(&str, StorageKind, bool); 3] = [
    ("orch 1", StorageKind::Overlay, false),
    ("orch 2", StorageKind::Copy, false),
    ("orch 3", StorageKind::Overlay, true),
];
/// The folder in which overlayfs is tried.
const PROBE_FOLDER: &str = "probe";
const FORMAT_FILE: &str = "format";
const LOCK_FILE: &str = "lock";

/// The data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// Another engine uses it.
    #[error("{path} is in use by another orch (pid {holder})")]
    InUse {
        path: PathBuf,
        /// The pid in the lock file.
        holder: String,
    },
    /// Not a data directory of orch, or one of a later version.
    #[error("{path} is not a data directory that this version of orch can use: {why}")]
    Foreign { path: PathBuf, why: String },
    /// It has, or can only have, another storage than was asked for.
    #[error("{path} cannot be used with {wanted} storage: {why}")]
    Storage { path: PathBuf, wanted: &'static str, why: String },
    /// A file operation.
    #[error(transparent)]
    Io(#[from] IoError),
}

/// A locked data directory.
#[derive(Debug)]
pub(crate) struct DataDir {
    pub(crate) containers: PathBuf,
    pub(crate) volumes: PathBuf,
    /// What is removed for good, until a thread has deleted it.
    pub(crate) discarded: PathBuf,
    /// The layer between each image and the containers' own layers.
    pub(crate) init_layer: PathBuf,
    pub(crate) storage: StorageKind,
    /// Why overlayfs does not work here; `None` if it does, or was not tried.
    pub(crate) overlay_obstacle: Option<String>,
    /// Held until the engine is dropped.
    _lock: Flock<File>,
}

impl DataDir {
    /// `wanted`: the storage that the directory must have; `None` accepts any, and chooses one for a new directory.
    pub(crate) fn open(path: &Path, wanted: Option<StorageKind>) -> Result<Self, DataDirError> {
        std::fs::create_dir_all(path).map_err(IoError::on("create", path))?;
        let lock = take_lock(path)?;
        let (storage, overlay_obstacle) = match read_format(path)? {
            Some(storage) => (storage, check_storage(path, storage, wanted)?),
            None => initialize(path, wanted)?,
        };
        // 0710 and not 0711: only root may access the files below (CVE-2021-41091).
        make(path, 0o710).map_err(IoError::on("protect", path))?;
        let child = |name: &str| path.join(name);
        let directory = Self {
            containers: child("containers"),
            volumes: child("volumes"),
            discarded: child("trash"),
            init_layer: child("init-layer"),
            storage,
            overlay_obstacle,
            _lock: lock,
        };
        // No running container uses a broken one: only a power cut breaks it, and that ended them all.
        if !has_init_layer(&directory.init_layer) {
            remove_tree(&directory.init_layer).map_err(IoError::on("remove", &directory.init_layer))?;
            create_init_layer(&directory.init_layer).map_err(IoError::on("create", &directory.init_layer))?;
        }
        for child in [&directory.containers, &directory.volumes, &directory.discarded] {
            make(child, 0o710).map_err(IoError::on("create", child))?;
        }
        Ok(directory)
    }
}

fn take_lock(path: &Path) -> Result<Flock<File>, DataDirError> {
    let lock_path = path.join(LOCK_FILE);
    let io = |doing| IoError::on(doing, &lock_path);
    let file =
        File::options().read(true).write(true).create(true).truncate(false).open(&lock_path).map_err(io("open"))?;
    let mut lock = match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
        Ok(lock) => lock,
        Err((mut file, nix::errno::Errno::EWOULDBLOCK)) => {
            let mut holder = String::new();
            // The holder may be writing its pid right now: then it is unknown.
            let _ = file.read_to_string(&mut holder);
            let holder = if holder.trim().is_empty() { "unknown".to_owned() } else { holder.trim().to_owned() };
            return Err(DataDirError::InUse { path: path.to_owned(), holder });
        }
        Err((_, errno)) => return Err(io("lock")(errno.into()).into()),
    };
    lock.set_len(0).and_then(|()| lock.rewind()).map_err(io("write"))?;
    writeln!(lock, "{}", std::process::id()).map_err(io("write"))?;
    Ok(lock)
}

/// The storage of a data directory; `None` for a new one. One that has files but no format file belongs to another program.
///
/// # Errors
/// When this process cannot use it.
pub fn read_format(path: &Path) -> Result<Option<StorageKind>, DataDirError> {
    let foreign = |why: String| DataDirError::Foreign { path: path.to_owned(), why };
    let format = path.join(FORMAT_FILE);
    let io = |doing| IoError::on(doing, &format);
    let text = match std::fs::read_to_string(&format) {
        Ok(text) => text,
        Err(e) if e.kind() == io::ErrorKind::NotFound => {
            for entry in std::fs::read_dir(path).map_err(io("read"))? {
                let name = entry.map_err(io("read"))?.file_name();
                // An empty ext4 file system has `lost+found`.
                if !["lost+found", LOCK_FILE, PROBE_FOLDER, "format.new"].iter().any(|known| name == *known) {
                    return Err(foreign(format!("it has {name:?} and no {FORMAT_FILE} file")));
                }
            }
            return Ok(None);
        }
        Err(e) => return Err(io("read")(e).into()),
    };
    let Some((_, storage, is_unprivileged)) = FORMATS.into_iter().find(|(known, ..)| *known == text.trim_end()) else {
        return Err(foreign(match text.strip_prefix("orch ").and_then(|number| number.trim().parse::<u32>().ok()) {
            Some(other) => format!("its format is {other}, this version supports 1 to {}", FORMATS.len()),
            None => format!("its {FORMAT_FILE} file says {:?}", text.chars().take(40).collect::<String>()),
        }));
    };
    if storage == StorageKind::Overlay && is_unprivileged != Privilege::current().is_in_user_namespace {
        let creator = if is_unprivileged { "in a user namespace" } else { "for the host's root" };
        return Err(foreign(format!(
            "it was created {creator}; run orch that way, or set ORCH_DATA_DIR to another folder"
        )));
    }
    Ok(Some(storage))
}

/// Returns why the overlay storage of an existing directory no longer works. It opens all the same, so that volumes can be exported.
fn check_storage(
    path: &Path,
    storage: StorageKind,
    wanted: Option<StorageKind>,
) -> Result<Option<String>, DataDirError> {
    if let Some(wanted) = wanted.filter(|wanted| *wanted != storage) {
        let why = format!(
            "it was created with {} storage; unset ORCH_STORAGE, or set ORCH_DATA_DIR to another folder",
            storage.name()
        );
        return Err(DataDirError::Storage { path: path.to_owned(), wanted: wanted.name(), why });
    }
    // On a full disk nothing can be tried, and the engine must open so that space can be freed.
    Ok((storage == StorageKind::Overlay).then(|| overlay_obstacle(&path.join(PROBE_FOLDER)).ok()?).flatten())
}

/// Chooses the storage of a new directory and records it.
fn initialize(path: &Path, wanted: Option<StorageKind>) -> Result<(StorageKind, Option<String>), DataDirError> {
    let obstacle = match wanted {
        Some(StorageKind::Copy) => None,
        _ => overlay_obstacle(&path.join(PROBE_FOLDER)).map_err(IoError::on("try overlayfs in", path))?,
    };
    let storage = match (wanted, &obstacle) {
        (Some(wanted), Some(why)) => {
            return Err(DataDirError::Storage { path: path.to_owned(), wanted: wanted.name(), why: why.clone() });
        }
        (None, Some(_)) => StorageKind::Copy,
        (_, None) => wanted.unwrap_or_default(),
    };
    let is_unprivileged = storage == StorageKind::Overlay && Privilege::current().is_in_user_namespace;
    let row = FORMATS.into_iter().find(|(_, kind, unprivileged)| (*kind, *unprivileged) == (storage, is_unprivileged));
    let (text, ..) = row.expect("each storage has a format");
    let (new, format) = (path.join("format.new"), path.join(FORMAT_FILE));
    let written = std::fs::write(&new, format!("{text}\n")).and_then(|()| orch_durable::rename(&new, &format));
    written.map_err(IoError::on("write", &format))?;
    Ok((storage, obstacle))
}
