//! The parts of snapshots and restores that concern containers.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use orch_holder::RemovedVolume;

use super::pause::{Pause, writes_to};
use super::{Container, Engine, Inner};
use crate::config::{ContainerId, MountKind};
use crate::holds::Holder;
use crate::snapshot::{Progress, Size, SnapshotError, SnapshotStore, Take, folder};
use crate::volume::{Removal, Restore, VolumeError, VolumeInfo};

impl Engine {
    /// The snapshots of this host.
    pub fn snapshots(&self) -> &SnapshotStore {
        &self.inner.snapshots
    }

    /// Freezes the writers, calls `frozen` with the end of the pause, copies the rest and thaws. Returns the length of the pause.
    ///
    /// # Errors
    /// `Pause`, `Overdue`, that of `frozen`; see [`SnapshotStore::begin`]. The containers go on in any case.
    pub fn pause_for(
        &self,
        take: &mut Take<'_>,
        longest: Duration,
        frozen: impl FnOnce(Instant) -> Result<(), SnapshotError>,
    ) -> Result<Duration, SnapshotError> {
        take.copy_rest(|volumes, round| {
            let bound = self.volumes_within(volumes)?;
            let volumes: Vec<&str> = volumes.iter().copied().chain(bound.iter().map(String::as_str)).collect();
            Pause::run(self, &volumes, longest, |until| frozen(until).and_then(|()| round(until)))
        })
    }

    /// The volumes with `o: bind` that lie in the folders among these names.
    fn volumes_within(&self, names: &[&str]) -> Result<Vec<String>, VolumeError> {
        let folders: Vec<_> = names.iter().filter(|name| folder::is_path(name)).collect();
        let all = if folders.is_empty() { Vec::new() } else { self.volumes().list()? };
        let is_within = |volume: &VolumeInfo| {
            volume
                .file_system
                .as_ref()
                .is_some_and(|own| folders.iter().any(|it| Path::new(&own.device).starts_with(it)))
        };
        Ok(all.into_iter().filter(is_within).map(|volume| volume.name).collect())
    }

    /// Checks that the content of a folder of the host can be exchanged, once the containers with labels that `is_own` accepts have stopped.
    ///
    /// # Errors
    /// Another container runs with it; it is no folder, has a mount in it, does not fit into a snapshot, or has no room for `incoming`.
    pub fn check_folder(
        &self,
        path: &str,
        incoming: Size,
        is_own: impl Fn(&BTreeMap<String, String>) -> bool,
    ) -> Result<(), SnapshotError> {
        self.check_folder_is_idle(path, is_own)?;
        self.snapshots().check_folder(path.as_ref())?;
        self.snapshots().check_room_for(path.as_ref(), incoming)
    }

    /// Checks that a folder of the host has the files that containers write to the paths below it.
    ///
    /// # Errors
    /// One of those paths leaves it by a link.
    pub fn check_folder_covers(&self, path: &str) -> Result<(), SnapshotError> {
        let Ok(real) = Path::new(path).canonicalize() else { return Ok(()) };
        for container in self.inner.all() {
            for mount in container.config().mounts.iter().filter(|mount| !mount.read_only) {
                if let MountKind::Bind { source, .. } = &mount.kind
                    && source.starts_with(path)
                    && let Some(outside) = source.canonicalize().ok().filter(|it| !it.starts_with(&real))
                {
                    let (source, outside) = (source.display(), outside.display());
                    let why = format!("the mount of {source} leads to {outside}; mount and include that path instead");
                    return Err(SnapshotError::Folder { path: path.into(), why });
                }
            }
        }
        Ok(())
    }

    /// A container that mounts a folder above it, such as a file manager, does not count.
    fn check_folder_is_idle(
        &self,
        path: &str,
        is_own: impl Fn(&BTreeMap<String, String>) -> bool,
    ) -> Result<(), SnapshotError> {
        let volumes = self.volumes_within(&[path])?;
        let is_it = |kind: &MountKind| match kind {
            MountKind::Bind { source, .. } => source.starts_with(path),
            _ => matches!(kind, MountKind::Volume { name, .. } if volumes.contains(name)),
        };
        let writer = self.inner.all().into_iter().find(|container| {
            let config = container.config();
            let writes = config.mounts.iter().any(|mount| !mount.read_only && is_it(&mount.kind));
            writes && !is_own(&config.labels) && container.state().phase.is_alive()
        });
        let why = match writer.map(|writer| writer.config().holder()) {
            None => return Ok(()),
            Some(shell @ Holder::DebugShell(_)) => format!("{shell} writes to it; {}", Holder::DEBUG_SHELL_HINT),
            Some(container) => format!("{container} writes to it"),
        };
        Err(SnapshotError::Folder { path: path.into(), why })
    }

    /// [`Self::restore_volume`] for a folder of the host. With `keeps_files`, one that has files stays as it is.
    ///
    /// # Errors
    /// `Missing`, `Folder`, a failing disk.
    pub fn restore_folder(
        &self,
        id: &str,
        key: &str,
        path: &str,
        keeps_files: bool,
    ) -> Result<folder::Exchanged, SnapshotError> {
        self.check_folder_is_idle(path, |_| false)?;
        self.snapshots().exchange_folder(id, key, path.as_ref(), keeps_files)
    }

    /// A number that is odd while a snapshot has frozen a container, and grows with each pause.
    pub fn pauses(&self, id: &ContainerId) -> u64 {
        self.inner.container(id).map_or(0, |container| container.pauses.load(Ordering::Relaxed))
    }

    /// Checks that the folder of a volume can be exchanged once its containers have stopped.
    ///
    /// # Errors
    /// When it has a file system of its own, or a mount in it.
    pub fn check_restorable(&self, volume: &VolumeInfo) -> Result<(), VolumeError> {
        self.inner.volumes.check_idle(volume, &|| None)
    }

    /// Exchanges a volume with the folder `key` of the snapshot `id`; a second call changes nothing. Returns the size of what the snapshot
    /// has afterwards, if the volume existed.
    ///
    /// # Errors
    /// `Missing`; a container runs with the volume; a failing disk.
    pub fn restore_volume(&self, id: &str, key: &str, restore: &Restore) -> Result<Option<Size>, SnapshotError> {
        let user = || self.inner.active_user(&restore.volume);
        self.snapshots().exchange(id, key, |place| self.inner.volumes.restore(id, place, restore, user))
    }

    /// [`Self::restore_volume`] with the files of a volume that a command has taken from its stack. They are moved, and not copied.
    ///
    /// # Errors
    /// See there; also when those files are gone.
    pub fn restore_removed_volume(
        &self,
        id: &str,
        key: &str,
        source: &RemovedVolume,
        restore: &Restore,
    ) -> Result<Option<Size>, SnapshotError> {
        let volumes = &self.inner.volumes;
        let restore_by = |place: &Path| {
            // An attempt that was interrupted may have done the move, or the exchange too.
            if !place.exists() && !volumes.is_restored_by(&restore.volume, id) {
                match source {
                    RemovedVolume::InTrash(trashed) => volumes.move_from_trash(trashed, place)?,
                    RemovedVolume::LeftBehind(name) => {
                        volumes.inspect(name)?;
                        volumes.move_out(name, None, place, || self.inner.active_user(name))?;
                    }
                }
            }
            volumes.restore(id, place, restore, || self.inner.active_user(&restore.volume))
        };
        self.snapshots().exchange(id, key, restore_by)
    }

    /// Makes a volume equal to the folder `key` of the snapshot `from`, in place. `id` names the reset: a second call finishes the first.
    ///
    /// # Errors
    /// `Missing`; a container runs with the volume; a full or failing disk.
    pub fn reset_volume(
        &self,
        id: &str,
        (from, key): (&str, &str),
        restore: &Restore,
        progress: &Progress,
    ) -> Result<(), SnapshotError> {
        // An attempt that the leader has given up may still run.
        let _turn = self.snapshots().turn(id);
        self.snapshots().data(from, key)?;
        let _held = Pause::hold(self, &[&restore.volume]);
        let _needed = self.volumes().hold([restore.volume.as_str()], Holder::Copying);
        let user = || self.inner.active_user(&restore.volume);
        self.inner.volumes.reset(id, restore, user, |data| self.snapshots().reset_volume(from, key, data, progress))
    }

    /// [`Self::reset_volume`] for a folder of the host.
    ///
    /// # Errors
    /// `Missing`, `Folder`, a full or failing disk.
    pub fn reset_folder(
        &self,
        id: &str,
        (from, key): (&str, &str),
        path: &str,
        progress: &Progress,
    ) -> Result<(), SnapshotError> {
        let _turn = self.snapshots().turn(id);
        let _held = Pause::hold(self, &[path]);
        self.check_folder_is_idle(path, |_| false)?;
        self.snapshots().reset_folder(from, key, path.as_ref(), progress)
    }

    /// Removes a volume, and makes its files the folder `key` of the snapshot `id`. If that has a volume, they go to the trash.
    ///
    /// # Errors
    /// See [`Self::remove_volume`]. The volume stays after any failure.
    pub fn remove_volume_into(&self, name: &str, id: &str, key: &str) -> Result<(), VolumeError> {
        self.snapshots().with_place(id, key, |place| self.remove_volume(name, &Removal::Saved(place), Vec::new))
    }

    /// Moves the files of a removed volume from the replica `id` into the trash; a second call changes nothing.
    ///
    /// # Errors
    /// A failing disk. The replica then keeps its files.
    pub fn trash_replica(&self, id: &str, name: &str, group: &str, age: Duration) -> Result<(), SnapshotError> {
        self.snapshots().take_from_replica(id, name, |place| self.inner.volumes.trash_copy(place, name, group, age))
    }

    /// Makes a volume the folder `key` of the snapshot `id`, if it has the data with this id. Returns the size of that folder.
    ///
    /// # Errors
    /// A container has the volume; a failing disk.
    pub fn collect_volume(
        &self,
        id: &str,
        key: &str,
        name: &str,
        data: Option<&str>,
    ) -> Result<Option<Size>, SnapshotError> {
        let user = || self.inner.active_user(name);
        self.snapshots().collect(id, key, |place| self.inner.volumes.move_out(name, data, place, user))
    }
}

impl Inner {
    /// Waits until no pause holds a volume that a container writes to.
    pub(super) fn wait_for_snapshots(&self, container: &Container) {
        let config = container.config();
        self.held_volumes.wait_for(|volume| writes_to(&config, volume));
    }

    /// Refuses a container with a volume that a reset has left half done.
    pub(super) fn check_volumes_are_whole(&self, container: &Container) -> Result<(), VolumeError> {
        for mount in &container.config().mounts {
            if let MountKind::Volume { name, .. } = &mount.kind {
                self.volumes.check_whole(name)?;
            }
        }
        Ok(())
    }
}
