//! The parts of snapshots and restores that concern containers.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::pause::{Pause, writes_to};
use super::{Container, Engine, Inner};
use crate::config::ContainerId;
use crate::snapshot::{Size, SnapshotError, SnapshotStore, Take};
use crate::volume::{Restore, VolumeError, VolumeInfo};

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
            Pause::run(self, volumes, longest, |until| frozen(until).and_then(|()| round(until)))
        })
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
}
