//! Snapshots of volumes, as plain folders: `snapshots/<id>/volumes/<key>/data`.
//!
//! The control plane decides which snapshots exist: it records an id before its folder is made, and lists it only when the folder is
//! complete and on disk. [`mirror`] copies files, the engine holds their writers, and [`delta`] carries changes to a volume replica.
//!
//! A restore fills the folder of a new snapshot and exchanges it with the volumes, so that folder ends with the data that was replaced.
//! A [`reset`] rewrites the volumes in place.

mod attributes;
mod blocks;
mod delta;
pub mod folder;
mod manifest;
mod mirror;
mod replica;
mod reserve;
mod reset;
mod roots;
mod space;
mod take;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::SyncSender;

pub use mirror::Index;
use parking_lot::{Condvar, Mutex};
pub(crate) use roots::Roots;
use sha2::{Digest, Sha256};
pub use space::Size;
pub use take::{Part, Take};

use crate::config::name::is_valid_name;
use crate::container::directory::make;
use crate::files::io_error::IoError;
use crate::volume::{VolumeError, discard_on_any_disk};

const VOLUMES_DIRECTORY: &str = "volumes";
const DATA_DIRECTORY: &str = "data";
/// Marks a snapshot whose folders are being exchanged with volumes: a replica takes no further changes.
const CLOSED_FILE: &str = "closed";
/// Describes a complete snapshot to a control plane that has no record of it.
const LABEL_FILE: &str = "label.json";
/// Bytes of a key that the name of its folder shows; a digest follows.
const SHOWN_KEY_BYTES: usize = 64;

/// An operation on a snapshot failed.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The folder of a snapshot is not there.
    #[error("the files of volume {key} in the snapshot are missing on this node")]
    Missing { key: String },
    /// The files do not fit.
    #[error("not enough space: {} MB are needed, and {} MB can be used without filling the disk", needed.div_ceil(1_000_000), available / 1_000_000)]
    Space { needed: u64, available: u64 },
    /// The copy has not ended within the pause. `changing` has paths and sizes, the largest first.
    #[error("the files could not be copied within the pause{}", largest(changing))]
    Overdue { changing: Vec<(PathBuf, u64)> },
    /// A container cannot be paused.
    #[error("cannot pause container {container}: {why}")]
    Pause { container: String, why: String },
    /// A folder of the host cannot be copied or replaced.
    #[error("the included folder {} cannot be used: {why}", path.display())]
    Folder { path: PathBuf, why: String },
    /// The caller has given up.
    #[error("cancelled")]
    Cancelled,
    /// The changes are not for this volume replica.
    #[error("the replica has changed meanwhile")]
    Outdated,
    /// A volume.
    #[error(transparent)]
    Volume(#[from] VolumeError),
    /// A file operation.
    #[error(transparent)]
    Io(#[from] IoError),
}

impl SnapshotError {
    /// Whether the disk has had no room, by the estimate or at a write.
    pub fn is_lack_of_space(&self) -> bool {
        match self {
            Self::Space { .. } => true,
            Self::Io(error) => {
                matches!(error.source.kind(), std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded)
            }
            _ => false,
        }
    }
}

fn largest(files: &[(PathBuf, u64)]) -> String {
    let files: Vec<String> = files.iter().map(|(path, bytes)| format!("{path:?} ({} MB)", bytes / 1_000_000)).collect();
    if files.is_empty() { String::new() } else { format!("; the largest changing files: {}", files.join(", ")) }
}

/// How far an operation is, and the means to end it.
#[derive(Debug, Default)]
pub struct Progress {
    /// Bytes of the files that are done.
    pub done: AtomicU64,
    /// Bytes of all files.
    pub total: AtomicU64,
    /// Set by the caller: the operation ends soon.
    pub is_cancelled: AtomicBool,
}

impl Progress {
    fn check(&self) -> Result<(), SnapshotError> {
        if self.is_cancelled.load(Ordering::Relaxed) { Err(SnapshotError::Cancelled) } else { Ok(()) }
    }
}

/// The snapshots of a data directory.
#[derive(Debug)]
pub struct SnapshotStore {
    roots: Roots,
    reserve: reserve::Reserve,
    discarded: (PathBuf, SyncSender<PathBuf>),
    /// The snapshots whose folders are being changed.
    busy: Mutex<BTreeSet<String>>,
    freed: Condvar,
    /// The folders of replicated volumes that are updated in place, by the id of their replica.
    standing: Mutex<BTreeMap<String, Vec<(Part, Index)>>>,
}

/// The right to change the folder of one snapshot.
#[derive(Debug)]
pub(crate) struct Turn<'s> {
    store: &'s SnapshotStore,
    id: String,
    pub(crate) folder: PathBuf,
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.store.busy.lock().remove(&self.id);
        self.store.freed.notify_all();
    }
}

impl Turn<'_> {
    /// The folder that has the snapshot's folder.
    fn root(&self) -> &Path {
        self.folder.parent().unwrap_or(&self.folder)
    }

    /// Creates the folder of the snapshot.
    fn create(&self) -> Result<(), IoError> {
        let volumes = self.folder.join(VOLUMES_DIRECTORY);
        let folders = [self.root(), &self.folder, &volumes];
        folders.into_iter().try_for_each(|folder| make(folder, 0o700).map_err(IoError::on("create", folder)))
    }

    /// The folder that has a volume's `data`.
    pub(crate) fn place(&self, key: &str) -> PathBuf {
        self.folder.join(VOLUMES_DIRECTORY).join(folder_name(key))
    }

    /// Creates the folder for the files of a volume.
    fn create_data(&self, key: &str) -> Result<PathBuf, IoError> {
        self.store.fill_reserve();
        self.create()?;
        let place = self.place(key);
        make(&place, 0o710).map_err(IoError::on("create", &place))?;
        let data = place.join(DATA_DIRECTORY);
        match std::fs::create_dir(&data) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(IoError::on("create", &data)(error)),
            _ => Ok(data),
        }
    }

    /// Writes everything in the folder to the disk.
    fn sync(&self) -> Result<(), IoError> {
        let synced = File::open(&self.folder).and_then(|folder| Ok(nix::unistd::syncfs(folder)?));
        synced.map_err(IoError::on("write", &self.folder))
    }

    /// Creates an empty file in the folder, durably.
    fn mark(&self, name: &str) -> Result<(), IoError> {
        let path = self.folder.join(name);
        File::create(&path).and_then(|_| File::open(&self.folder)?.sync_all()).map_err(IoError::on("create", &path))
    }
}

/// Keys of anonymous volumes have paths of any length.
fn folder_name(key: &str) -> String {
    if is_valid_name(key) && key.len() <= SHOWN_KEY_BYTES {
        return key.to_owned();
    }
    let shown = key.chars().map(|letter| if letter.is_ascii_alphanumeric() { letter } else { '_' });
    let digest = hex::encode(&Sha256::digest(key)[..12]);
    format!("{}+{digest}", shown.take(SHOWN_KEY_BYTES).collect::<String>())
}

/// A copy of a volume's `data` knows which of its files came from an image.
fn carry_record(source: &Path, copy: &Path) -> Result<(), IoError> {
    crate::image_files::record::carry(source, copy).map_err(IoError::on("write beside", copy))
}

fn open_folder(path: &Path) -> Result<OwnedFd, IoError> {
    File::open(path).map(OwnedFd::from).map_err(IoError::on("open", path))
}

impl SnapshotStore {
    pub(crate) fn new(roots: Roots, discarded: PathBuf, to_delete: SyncSender<PathBuf>) -> Self {
        Self {
            reserve: reserve::Reserve(roots.reserve()),
            roots,
            discarded: (discarded, to_delete),
            busy: Mutex::default(),
            freed: Condvar::new(),
            standing: Mutex::default(),
        }
    }

    /// Keeps room for the snapshot of a removal, if the disk has it.
    pub(crate) fn fill_reserve(&self) {
        self.reserve.fill();
    }

    pub(crate) fn roots(&self) -> &Roots {
        &self.roots
    }

    fn folder(&self, id: &str) -> PathBuf {
        self.roots.folder(&folder_name(id))
    }

    pub(crate) fn turn(&self, id: &str) -> Turn<'_> {
        let mut busy = self.busy.lock();
        self.freed.wait_while(&mut busy, |busy| busy.contains(id));
        busy.insert(id.to_owned());
        Turn { store: self, id: id.to_owned(), folder: self.folder(id) }
    }

    /// The files of a volume in a snapshot.
    ///
    /// # Errors
    /// `Missing`.
    pub fn data(&self, id: &str, key: &str) -> Result<PathBuf, SnapshotError> {
        let data = self.folder(id).join(VOLUMES_DIRECTORY).join(folder_name(key)).join(DATA_DIRECTORY);
        if data.is_dir() { Ok(data) } else { Err(SnapshotError::Missing { key: key.to_owned() }) }
    }

    /// The file with the [`Index`] of a volume in a snapshot. It may be missing.
    pub fn index_file(&self, id: &str, key: &str) -> PathBuf {
        self.folder(id).join(format!("{}.index", folder_name(key)))
    }

    /// Creates the empty folder for the files of a volume that come from elsewhere; [`Self::finish`] follows.
    ///
    /// # Errors
    /// `Space`, when files of this size do not fit.
    pub fn create(&self, id: &str, key: &str, size: Size) -> Result<PathBuf, SnapshotError> {
        let data = self.turn(id).create_data(key)?;
        space::check(&data, space::needed(size, false))?;
        Ok(data)
    }

    /// Writes a snapshot to the disk, and measures one of its volumes.
    ///
    /// # Errors
    /// `Missing`, a failing disk.
    pub fn finish(&self, id: &str, key: &str) -> Result<Size, SnapshotError> {
        let data = self.data(id, key)?;
        self.turn(id).sync()?;
        Ok(mirror::measure(&open_folder(&data)?, None).map_err(IoError::on("read", &data))?.0)
    }

    /// Fills a new snapshot with copies of volumes of another one. It shares no file with that one, so containers can write to it.
    ///
    /// # Errors
    /// `Missing`, `Space`, `Cancelled`, a failing disk.
    pub fn copy(&self, from: &str, to: &str, keys: &[String], progress: &Progress) -> Result<(), SnapshotError> {
        let turn = self.turn(to);
        turn.create()?;
        let sources = keys.iter().map(|key| self.data(from, key)).collect::<Result<Vec<_>, _>>()?;
        let mut mirrors = Vec::new();
        for (key, source) in keys.iter().zip(&sources) {
            mirrors.push(mirror::Mirror::new(source, &turn.create_data(key)?, Index::default(), None)?);
        }
        mirror::check_space(&turn.folder, &mirrors, progress)?;
        for (key, mirror) in keys.iter().zip(&mut mirrors) {
            mirror.round(mirror::Source::AtRest, progress)?;
            carry_record(&self.data(from, key)?, &turn.place(key).join(DATA_DIRECTORY))?;
            // A removal renames the folder before it deletes the first file.
            self.data(from, key)?;
        }
        Ok(turn.sync()?)
    }

    /// Checks that the file system can exchange two folders, before a restore stops anything.
    ///
    /// # Errors
    /// When it cannot.
    pub fn check_exchange(&self, id: &str) -> Result<(), SnapshotError> {
        let turn = self.turn(id);
        turn.create()?;
        let [one, other] = ["one", "other"].map(|name| turn.folder.join(name));
        let tried =
            make(&one, 0o700).and(make(&other, 0o700)).and_then(|()| crate::files::rename::exchange(&one, &other));
        let _ = (std::fs::remove_dir(&one), std::fs::remove_dir(&other));
        Ok(tried.map_err(IoError::on("restore volumes in", turn.root()))?)
    }

    /// Writes these labels. Returns the former labels of all folders by id; empty = it had none.
    ///
    /// # Errors
    /// A failing disk.
    pub fn survey(&self, labels: &BTreeMap<String, String>) -> Result<BTreeMap<String, String>, SnapshotError> {
        let mut folders = Vec::new();
        for root in self.roots.all() {
            match std::fs::read_dir(root).and_then(Iterator::collect::<io::Result<Vec<_>>>) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                listed => folders.extend(listed.map_err(IoError::on("read", root))?),
            }
        }

        let mut found = BTreeMap::new();
        for folder in folders {
            let (id, file) = (folder.file_name().to_string_lossy().into_owned(), folder.path().join(LABEL_FILE));
            let present = std::fs::read_to_string(&file).unwrap_or_default();
            // Not synced: the survey after a crash writes it again.
            if let Some(label) = labels.get(&id).filter(|label| **label != present) {
                std::fs::write(&file, label).map_err(IoError::on("write", &file))?;
            }
            found.insert(id, present);
        }
        Ok(found)
    }

    /// Removes a snapshot, if it exists. A thread deletes the files.
    ///
    /// # Errors
    /// A failing disk.
    pub fn remove(&self, id: &str) -> Result<(), SnapshotError> {
        let turn = self.turn(id);
        self.standing.lock().remove(id);
        self.discard(&turn.folder)
    }

    fn discard(&self, folder: &Path) -> Result<(), SnapshotError> {
        match discard_on_any_disk(folder, &self.discarded.0, self.roots.volumes()) {
            // Deleted at the next start if the thread has ended.
            Ok(path) => drop(self.discarded.1.send(path)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(IoError::on("remove", folder)(error).into()),
        }
        Ok(())
    }

    /// Exchanges a volume with its folder in a snapshot, once. Returns the size of the data that the snapshot has then, if any.
    pub(crate) fn exchange(
        &self,
        id: &str,
        key: &str,
        exchange: impl FnOnce(&Path) -> Result<(), VolumeError>,
    ) -> Result<Option<Size>, SnapshotError> {
        let turn = self.turn(id);
        let done = format!("{}.exchanged", folder_name(key));
        if !turn.folder.exists() {
            return Err(SnapshotError::Missing { key: key.to_owned() });
        }
        if !turn.folder.join(&done).exists() {
            replica::apply_journal(&turn)?;
            turn.mark(CLOSED_FILE)?;
            let _ = std::fs::remove_file(self.index_file(id, key));
            exchange(&turn.place(key))?;
            // The volume has a mark of its own, which a later restore replaces.
            turn.mark(&done)?;
        }
        self.kept(turn, key)
    }

    /// Moves a volume into a snapshot, once. Returns the size of the data that the snapshot has then, if any.
    pub(crate) fn collect(
        &self,
        id: &str,
        key: &str,
        move_to: impl FnOnce(&Path) -> Result<(), VolumeError>,
    ) -> Result<Option<Size>, SnapshotError> {
        self.with_place(id, key, |place| if place.exists() { Ok(()) } else { move_to(&place) })?;
        self.measure(id, key)
    }

    /// Runs `act` with the place for the folder of a volume.
    pub(crate) fn with_place<T>(
        &self,
        id: &str,
        key: &str,
        act: impl FnOnce(PathBuf) -> Result<T, VolumeError>,
    ) -> Result<T, VolumeError> {
        let turn = self.turn(id);
        match turn.create() {
            Err(error) if error.source.kind() == io::ErrorKind::StorageFull => {
                self.reserve.release();
                turn.create()?;
            }
            created => created?,
        }

        // It would describe a copy that has been there.
        let _ = std::fs::remove_file(self.index_file(id, key));
        act(turn.place(key))
    }

    /// Writes a part that was moved into a snapshot to the disk. Returns its size, if the snapshot has it.
    ///
    /// # Errors
    /// A failing disk.
    pub fn measure(&self, id: &str, key: &str) -> Result<Option<Size>, SnapshotError> {
        self.kept(self.turn(id), key)
    }

    fn kept(&self, turn: Turn<'_>, key: &str) -> Result<Option<Size>, SnapshotError> {
        let id = turn.id.clone();
        drop(turn);
        self.data(&id, key).ok().map(|_| self.finish(&id, key)).transpose()
    }
}
