//! Volumes: `volumes/<name>/data` with `volume.json` beside it. Created by one rename, and removed by one, usually into the [`Trash`].
//! A separate file system may be mounted on `data` ([`FileSystem`]).

pub(crate) mod archive;
mod copy_up;
mod file_system;
mod owner;
mod removal;
mod restore;
mod stamp;
mod trash;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::mount::{MntFlags, umount2};
use orch_stamp::Stamp;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

pub use archive::{Content, Import};
pub use file_system::FileSystem;
pub use removal::Removal;
pub(crate) use removal::{Removed, discard_on_any_disk};
pub use restore::Restore;
pub use trash::{Trash, Trashed};

use crate::config::name::is_valid_name;
use crate::container::directory::{make, remove_tree};
use crate::copy::CopyError;
use crate::files::io_error::IoError;
use crate::files::mount_table::mount_points;
use crate::holds::{Hold, Holder, Holds, Object, Reason, Unheld, describe};
use crate::host::clock::now;
use crate::runtime::record::read_json;

const VOLUME_FILE: &str = "volume.json";
const DATA_DIRECTORY: &str = "data";
/// The mode of a new volume's top folder, as in Docker.
const DATA_MODE: u32 = 0o755;
const INCOMPLETE_VOLUME_PREFIX: &str = ".new-";

/// A volume operation failed.
#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    /// No such volume.
    #[error("no such volume: {name}")]
    NotFound { name: String },
    /// The volume has expired, was erased, or has come back already.
    #[error("the trash has no volume with the ID {id}")]
    NotInTrash { id: String },
    /// The volume of an existing container is gone.
    #[error("volume {name} is missing: bring its data back, or run `orch volume create {name}` for an empty one")]
    Lost { name: String },
    /// A reset has failed in the middle of the volume.
    #[error("volume {name} is half reset: run `orch reset` again, restore a snapshot, or remove the volume")]
    HalfReset { name: String },
    /// The volume already exists.
    #[error("volume {name:?} exists already")]
    Exists { name: String },
    /// An invalid name.
    #[error("{name:?} is not a valid volume name: letters, digits, `_`, `.` and `-`, the first a letter or digit")]
    Name { name: String },
    /// The volume's own file system could not be mounted.
    #[error("mount {device} as volume {name}")]
    Mount {
        /// The volume's name.
        name: String,
        device: String,
        #[source]
        source: io::Error,
    },
    /// The image has a file at the volume's target.
    #[error("cannot mount a volume over the existing file {path} of the image")]
    OverFile {
        /// The path in the image.
        path: String,
    },
    /// Something uses the volume.
    #[error("volume {name} is in use by {by}")]
    Busy {
        /// The volume's name.
        name: String,
        /// What uses it.
        by: String,
    },
    /// Something needs the volume.
    #[error("volume {name} is in use by {}", describe(holders))]
    Held { name: String, holders: Vec<Holder> },
    /// The volume has files, which an archive would replace.
    #[error("volume {name} has files already")]
    HasFiles { name: String },
    /// Something is mounted on or in the volume's folder, and would be emptied with it.
    #[error("{} is a mount point in volume {name}: unmount it first", path.display())]
    HasMount { name: String, path: PathBuf },
    /// The files of the volume are on a file system of its own, which cannot be replaced.
    #[error("volume {name} has a file system of its own; `orch cp` copies files into a container that mounts it")]
    Foreign { name: String },
    /// Packing or unpacking failed.
    #[error("copy the files of a volume")]
    Copy(#[from] CopyError),
    /// A file operation.
    #[error(transparent)]
    Io(#[from] IoError),
}

impl VolumeError {
    /// The refusal for a volume that a container or a debug shell has mounted.
    pub fn mounted_by(name: String, user: Holder) -> Self {
        match user {
            Holder::DebugShell(_) => Self::Held { name, holders: vec![user] },
            _ => Self::Busy { name, by: user.to_string() },
        }
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Stored {
    created: i64,
    #[serde(default)]
    anonymous: bool,
    #[serde(default)]
    labels: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    file_system: Option<FileSystem>,
    /// The move that copied it to this host, until it is used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    copy_of: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    stamp: Option<Stamp>,
    /// The restore that has put this folder in place.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    restored: Option<String>,
    /// A reset has begun to rewrite its files, and has not ended.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_half_reset: bool,
    /// The group of containers that it was created for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    group: Option<String>,
    /// The same, until one of their users has asked for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    new_for: Option<String>,
    /// When a restore or an import has last replaced its files, ns since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    replaced: Option<i64>,
}

impl Stored {
    /// The record of a volume that begins without files.
    fn empty(group: Option<&str>) -> Self {
        let group = group.map(str::to_owned);
        Self { created: now(), new_for: group.clone(), group, ..Self::default() }
    }

    /// The record for files from elsewhere. They come with their owners.
    fn with_other_files(self) -> Self {
        Self { new_for: None, replaced: Some(now()), ..self }
    }
}

/// A volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeInfo {
    /// Its name.
    pub name: String,
    /// The directory that is mounted.
    pub data: PathBuf,
    /// When it was created, ns since 1970.
    pub created: i64,
    /// Created for one container, without a user-defined name.
    pub anonymous: bool,
    /// Labels.
    pub labels: BTreeMap<String, String>,
    /// The file system that is mounted as its content while a container uses it.
    pub file_system: Option<FileSystem>,
    /// The move that copied it to this host, until it is used.
    pub copy_of: Option<String>,
    /// Which data it has; `None` = it has had none, or takes no stamp.
    pub stamp: Option<Stamp>,
}

/// The volumes of a data directory.
#[derive(Debug)]
pub struct VolumeStore {
    root: PathBuf,
    discarded: PathBuf,
    trash: Arc<Trash>,
    /// A volume is claimed before the locks below are taken.
    holds: Holds,
    /// Serializes changes, including copying up, so that two containers never fill a volume at once.
    changing: Mutex<()>,
    /// Volumes whose own file system is mounted.
    mounted: Mutex<BTreeSet<String>>,
    /// Held while a file system is mounted or unmounted, which may take as long as its file server.
    mounting: Mutex<()>,
}

/// Whether a name has the form of those of anonymous volumes.
pub fn is_generated_name(name: &str) -> bool {
    name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

impl VolumeStore {
    pub(crate) fn open(root: &Path, discarded: &Path, has_trash: bool, holds: Holds) -> Result<Self, VolumeError> {
        for entry in std::fs::read_dir(root).map_err(IoError::on("read", root))? {
            let entry = entry.map_err(IoError::on("read", root))?;
            let name = entry.file_name();
            let is_incomplete = |prefix: &&str| name.to_string_lossy().starts_with(*prefix);
            if [INCOMPLETE_VOLUME_PREFIX, archive::UNPACKED_VOLUME_PREFIX].iter().any(is_incomplete) {
                remove_tree(&entry.path()).map_err(IoError::on("remove", &entry.path()))?;
            }
        }
        let mounted = Mutex::new(mounted_below(root).map_err(IoError::on("read the mounts below", root))?);
        let trash = Trash::open(root, discarded, has_trash)?;
        let (root, discarded) = (root.to_owned(), discarded.to_owned());
        Ok(Self { root, discarded, trash, holds, changing: Mutex::new(()), mounted, mounting: Mutex::new(()) })
    }

    /// The volumes that were removed, and can come back.
    pub fn trash(&self) -> &Trash {
        &self.trash
    }

    /// The folder of the volumes and the record of one, if they have a disk of their own.
    pub fn file_on_own_disk(&self) -> Option<(&Path, PathBuf)> {
        let device = |path: &Path| path.metadata().ok().map(|found| found.dev());
        if device(&self.root) == device(&self.discarded) {
            return None;
        }

        let mut names = std::fs::read_dir(&self.root).ok()?.flatten().map(|entry| entry.file_name());
        let name = names.find(|name| name.to_str().is_some_and(is_valid_name))?;
        Some((&self.root, self.root.join(name).join(VOLUME_FILE)))
    }

    /// Keeps volumes, also those that do not exist yet.
    pub fn hold<'n>(&self, names: impl IntoIterator<Item = &'n str>, holder: Holder) -> Hold {
        self.holds.hold(holder, names.into_iter().map(|name| Object::Volume(name.to_owned())).collect())
    }

    /// What needs a volume, with the `others` that only the caller knows.
    pub fn holders(&self, name: &str, others: Vec<Holder>) -> Vec<Holder> {
        self.holds.holders(&Object::Volume(name.to_owned()), || others)
    }

    fn claim(&self, name: &str, reason: Reason, others: impl FnOnce() -> Vec<Holder>) -> Result<Unheld, VolumeError> {
        let claim = self.holds.claim(Object::Volume(name.to_owned()), reason, others);
        claim.map_err(|holders| VolumeError::Held { name: name.to_owned(), holders })
    }

    /// Creates a volume.
    ///
    /// # Errors
    /// `Name`, `Exists`, a full disk.
    pub fn create(&self, name: &str, labels: BTreeMap<String, String>) -> Result<VolumeInfo, VolumeError> {
        self.create_with(name, labels, None)
    }

    /// Like [`Self::create`], with a file system of its own.
    ///
    /// # Errors
    /// See there. Whether the file system can be mounted shows when a container needs it.
    pub fn create_with(
        &self,
        name: &str,
        labels: BTreeMap<String, String>,
        file_system: Option<FileSystem>,
    ) -> Result<VolumeInfo, VolumeError> {
        self.create_for(None, name, labels, file_system)
    }

    /// Like [`Self::create_with`]. The volume may go to the user of a container of this group.
    ///
    /// # Errors
    /// See there.
    pub fn create_for(
        &self,
        group: Option<&str>,
        name: &str,
        labels: BTreeMap<String, String>,
        file_system: Option<FileSystem>,
    ) -> Result<VolumeInfo, VolumeError> {
        check(name)?;
        let _changing = self.changing.lock();
        if self.inspect(name).is_ok() {
            return Err(VolumeError::Exists { name: name.to_owned() });
        }
        self.make(name, Stored { labels, file_system, ..Stored::empty(group) })?;
        self.inspect(name)
    }

    /// Creates an anonymous volume with labels or a file system of its own, unless it exists.
    ///
    /// # Errors
    /// See [`Self::create`].
    pub fn ensure_anonymous(
        &self,
        group: &str,
        name: &str,
        labels: BTreeMap<String, String>,
        file_system: Option<FileSystem>,
    ) -> Result<(), VolumeError> {
        check(name)?;
        let _changing = self.changing.lock();
        if self.inspect(name).is_err() {
            self.make(name, Stored { anonymous: true, labels, file_system, ..Stored::empty(Some(group)) })?;
        }
        Ok(())
    }

    /// Creates a volume for a group of containers, unless it exists.
    pub(crate) fn ensure(&self, group: &str, name: &str, anonymous: bool) -> Result<(), VolumeError> {
        check(name)?;
        let _changing = self.changing.lock();
        let data = self.root.join(name).join(DATA_DIRECTORY);
        if !self.is_mounted(name) && !data.is_dir() {
            return self.make(name, Stored { anonymous, ..Stored::empty(Some(group)) });
        }

        // A restore or an earlier version has created it, and its name does not tell whose it is. A full disk must not stop the container.
        if anonymous && let Ok(stored @ Stored { anonymous: true, group: None, .. }) = self.stored(name) {
            let _ = self.write_record(name, &Stored { group: Some(group.to_owned()), ..stored });
        }
        Ok(())
    }

    fn make(&self, name: &str, stored: Stored) -> Result<(), VolumeError> {
        let new = self.root.join(format!("{INCOMPLETE_VOLUME_PREFIX}{name}"));
        let made = || -> io::Result<()> {
            remove_tree(&new)?;
            make(&new, 0o710)?;
            make(&new.join(DATA_DIRECTORY), DATA_MODE)?;
            let mut file = File::create(new.join(VOLUME_FILE))?;
            io::Write::write_all(&mut file, &serde_json::to_vec(&stored)?)?;
            file.sync_all()?;
            if self.remove_records(name) {
                tracing::warn!(volume = name, "created a volume again whose files were missing");
            }
            orch_durable::rename(&new, &self.root.join(name))
        };
        made().map_err(|source| {
            let _ = remove_tree(&new);
            VolumeError::Io(IoError { doing: "make volume", path: self.root.join(name), source })
        })
    }

    /// Removes what is left of a volume whose `data` is gone, so that a new folder can take its place. Returns whether it had a record.
    fn remove_records(&self, name: &str) -> bool {
        let folder = self.root.join(name);
        let _ = crate::image_files::record::forget(&folder);
        std::fs::remove_file(folder.join(VOLUME_FILE)).is_ok()
    }

    /// All volumes, by name.
    ///
    /// # Errors
    /// When the directory cannot be read.
    pub fn list(&self) -> Result<Vec<VolumeInfo>, VolumeError> {
        let mut volumes = Vec::new();
        for entry in std::fs::read_dir(&self.root).map_err(IoError::on("read", &self.root))? {
            let name = entry.map_err(IoError::on("read", &self.root))?.file_name();
            match name.to_str().map(|name| self.inspect(name)) {
                Some(Ok(volume)) => volumes.push(volume),
                // Being created or removed, or not a volume.
                Some(Err(VolumeError::NotFound { .. } | VolumeError::Name { .. })) | None => {}
                Some(Err(e)) => return Err(e),
            }
        }
        volumes.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(volumes)
    }

    /// One volume.
    ///
    /// # Errors
    /// `NotFound`.
    pub fn inspect(&self, name: &str) -> Result<VolumeInfo, VolumeError> {
        check(name)?;
        let directory = self.root.join(name);
        let data = directory.join(DATA_DIRECTORY);
        // No access below `data` while it is mounted: its file server may not respond.
        if !self.is_mounted(name) && !data.is_dir() {
            return Err(VolumeError::NotFound { name: name.to_owned() });
        }
        let stored = self.stored(name)?;
        Ok(VolumeInfo {
            name: name.to_owned(),
            data,
            created: stored.created,
            anonymous: stored.anonymous,
            labels: stored.labels,
            file_system: stored.file_system,
            copy_of: stored.copy_of,
            stamp: stored.stamp,
        })
    }

    /// The data directory of a volume that a container was created with.
    pub(crate) fn data(&self, name: &str) -> Result<PathBuf, VolumeError> {
        match self.inspect(name) {
            Err(VolumeError::NotFound { name }) => Err(VolumeError::Lost { name }),
            volume => Ok(volume?.data),
        }
    }

    fn stored(&self, name: &str) -> Result<Stored, VolumeError> {
        let directory = self.root.join(name);
        let stored = read_json(&directory.join(VOLUME_FILE)).map_err(IoError::on("read", &directory))?;
        Ok(stored.unwrap_or_default())
    }

    fn is_mounted(&self, name: &str) -> bool {
        self.mounted.lock().contains(name)
    }

    /// Mounts the file system of a volume that has its own, unless it is mounted already.
    pub(crate) fn mount(&self, name: &str) -> Result<(), VolumeError> {
        let VolumeInfo { data, file_system: Some(file_system), .. } = self.inspect(name)? else { return Ok(()) };
        let _mounting = self.mounting.lock();
        if self.is_mounted(name) {
            return Ok(());
        }
        file_system.mount(&data).map_err(|source| VolumeError::Mount {
            name: name.to_owned(),
            device: file_system.device.clone(),
            source: file_system.explain(source),
        })?;
        self.mounted.lock().insert(name.to_owned());
        Ok(())
    }

    /// Unmounts the file systems of volumes that are not in use. Their content stays, unless it was in memory.
    pub(crate) fn unmount_unused(&self, needed: impl Fn(&str) -> bool) {
        if self.mounted.lock().is_empty() {
            return;
        }
        // Checked under the lock: a later user mounts it again.
        let _mounting = self.mounting.lock();
        let mounted = self.mounted.lock().clone();
        for name in mounted.iter().filter(|name| !needed(name)) {
            if let Err(error) = self.unmount(name) {
                tracing::warn!(volume = name, error = &error as &dyn std::error::Error, "failed to unmount a volume");
            }
        }
    }

    fn unmount(&self, name: &str) -> Result<(), VolumeError> {
        if !self.is_mounted(name) {
            return Ok(());
        }
        let data = self.root.join(name).join(DATA_DIRECTORY);
        // Lazily: an unresponsive file server does not block this call, and open files stay usable.
        match umount2(&data, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW) {
            // EINVAL: it is already unmounted.
            Ok(()) | Err(nix::errno::Errno::EINVAL) => {
                self.mounted.lock().remove(name);
                Ok(())
            }
            Err(errno) => Err(IoError::on("unmount", &data)(errno.into()).into()),
        }
    }

    pub(crate) fn is_anonymous(&self, name: &str) -> bool {
        self.inspect(name).is_ok_and(|volume| volume.anonymous)
    }

    /// Gives an anonymous volume another name; one that has this name gets the former. Does nothing while a container mounts either.
    ///
    /// # Errors
    /// When they cannot be renamed.
    pub fn exchange_anonymous(&self, one: &str, other: &str) -> Result<(), VolumeError> {
        check(other)?;
        let claims = BTreeSet::from([one, other]).into_iter().map(|name| self.claim(name, Reason::Renamed, Vec::new));
        let Some(_unheld) = claims.collect::<Result<Vec<_>, _>>().ok().filter(|_| self.is_anonymous(one)) else {
            return Ok(());
        };
        let _changing = self.changing.lock();
        let (from, to) = (self.root.join(one), self.root.join(other));
        let renamed =
            if to.exists() { crate::files::rename::exchange(&from, &to) } else { std::fs::rename(&from, &to) };
        Ok(renamed.map_err(IoError::on("rename", &from))?)
    }

    /// Whether a container that has last started at this time has run with the present files of a volume. Files in memory do not last.
    pub(crate) fn has_run_with(&self, name: &str, started_at: Option<i64>) -> Result<bool, VolumeError> {
        let stored = self.stored(name)?;
        let is_in_memory = stored.file_system.is_some_and(|it| matches!(it.kind.as_str(), "tmpfs" | "ramfs"));
        Ok(!is_in_memory && started_at.is_some_and(|at| at > stored.replaced.unwrap_or(stored.created)))
    }
}

/// The name becomes that of a directory, so it must not lead outside the folder of volumes.
fn check(name: &str) -> Result<(), VolumeError> {
    if is_valid_name(name) { Ok(()) } else { Err(VolumeError::Name { name: name.to_owned() }) }
}

/// The volumes that an earlier agent has left mounted.
fn mounted_below(root: &Path) -> io::Result<BTreeSet<String>> {
    let volume = |below: PathBuf| {
        let name = below.parent().filter(|name| name.components().count() == 1 && below.ends_with(DATA_DIRECTORY))?;
        Some(name.to_str()?.to_owned())
    };
    Ok(mount_points(root)?.into_iter().filter_map(volume).collect())
}
