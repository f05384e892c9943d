//! Disk usage, and removal of unused objects.

use std::collections::BTreeSet;
use std::path::Path;

use super::{ContainerInfo, Engine, EngineError, Inner};
use crate::config::{ContainerConfig, ContainerId, MountKind};
use crate::holds::{Hold, Holder, Holds, Object};
use crate::image::{self, Digest};
use crate::volume::{Removal, Trashed, VolumeError, VolumeInfo};

/// Bytes of one container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerUsage {
    /// The container's id.
    pub id: ContainerId,
    /// Its name.
    pub name: String,
    /// Whether it is running.
    pub running: bool,
    /// Bytes written to its own layer.
    pub layer: u64,
    /// Its log.
    pub log: u64,
}

/// Disk usage of the data directory.
#[derive(Debug, Clone)]
pub struct DiskUsage {
    /// Images.
    pub images: image::DiskUsage,
    /// Containers.
    pub containers: Vec<ContainerUsage>,
    /// Volumes, with bytes and users.
    pub volumes: Vec<(VolumeInfo, u64, Vec<ContainerId>)>,
    /// Bytes of the snapshots. Blocks that they share with volumes by reflinks count, too.
    pub snapshots: u64,
    /// The volumes in the trash, with their bytes.
    pub trash: Vec<(Trashed, u64)>,
}

impl Engine {
    /// Removes a volume. The trash keeps its content for a while. `others` are the holders that only the caller knows.
    ///
    /// # Errors
    /// `NotFound`; `Held`; `HasFiles` when the reason does not hold.
    pub fn remove_volume(
        &self,
        name: &str,
        why: &Removal,
        others: impl FnOnce() -> Vec<Holder>,
    ) -> Result<(), VolumeError> {
        self.inner.remove_volume(name, why, others)
    }

    /// Makes the volume with this ID in the trash a volume again. One that has its name by now goes to the trash instead.
    ///
    /// # Errors
    /// `NotInTrash`; a running container has the present volume.
    pub fn bring_back_volume(&self, id: &str) -> Result<(), VolumeError> {
        self.inner.volumes.bring_back(id, |name| self.inner.active_user(name))
    }

    /// The containers that mount a volume.
    pub fn volume_users(&self, name: &str) -> Vec<ContainerInfo> {
        self.inner.volume_users(name)
    }

    /// Bytes of each container's writable layer; reads all their directories.
    pub fn layer_sizes(&self) -> Vec<(ContainerId, u64)> {
        self.inner.all().iter().map(|container| (container.id.clone(), layer_bytes(&container.directory))).collect()
    }

    /// Bytes of the volumes in the trash; reads all their directories.
    pub fn trash_bytes(&self) -> u64 {
        self.measure_trash().iter().map(|(_, bytes)| bytes).sum()
    }

    /// Lets the trash make room for so many bytes, unless they would not fit even without it.
    pub fn make_room_in_trash(&self, wanted: u64) {
        let trash = self.volumes().trash();
        let free = trash.free_bytes();
        let can_fit = wanted <= free || wanted <= free.saturating_add(self.trash_bytes());
        trash.make_room(if can_fit { wanted } else { 0 });
    }

    fn measure_trash(&self) -> Vec<(Trashed, u64)> {
        let trash = self.volumes().trash();
        let mut measured = Vec::new();
        for volume in trash.list() {
            let bytes = tree_bytes(&trash.data(&volume));
            measured.push((volume, bytes));
        }
        measured
    }

    /// Measures everything; reads every directory.
    ///
    /// # Errors
    /// When images or volumes cannot be listed.
    pub fn disk_usage(&self, needs: &image::Needs) -> Result<DiskUsage, EngineError> {
        let images = self.images().disk_usage(needs)?;
        let containers = self.inner.all().into_iter().map(|container| ContainerUsage {
            id: container.id.clone(),
            name: container.name(),
            running: container.state().phase.is_alive(),
            layer: layer_bytes(&container.directory),
            log: log_bytes(&container.directory),
        });
        let containers = containers.collect();
        let volumes = self.volumes().list()?.into_iter().map(|volume| {
            let users = self.inner.volume_users(&volume.name).iter().map(|info| info.config.id.clone()).collect();
            let bytes = volume.bytes();
            (volume, bytes, users)
        });
        let volumes = volumes.collect();
        Ok(DiskUsage {
            images,
            containers,
            volumes,
            snapshots: self.snapshots().roots().all().into_iter().map(tree_bytes).sum(),
            trash: self.measure_trash(),
        })
    }
}

impl Inner {
    pub(super) fn remove_volume(
        &self,
        name: &str,
        why: &Removal,
        others: impl FnOnce() -> Vec<Holder>,
    ) -> Result<(), VolumeError> {
        self.volumes.remove(name, why, others).map(|removed| self.free_removed(removed))
    }
}

/// Holds a container's image, and the images and volumes that it mounts.
pub(super) fn hold(holds: &Holds, config: &ContainerConfig) -> Hold {
    let image = |id: &str| Digest::parse(id).ok().map(Object::Image);
    let mounted = config.mounts.iter().filter_map(|mount| match &mount.kind {
        MountKind::Image { image_id, .. } => image(image_id),
        MountKind::Volume { name, .. } => Some(Object::Volume(name.clone())),
        _ => None,
    });
    holds.hold(config.holder(), mounted.chain(image(&config.image_id)).collect())
}

fn layer_bytes(directory: &Path) -> u64 {
    tree_bytes(&directory.join("upper"))
}

fn log_bytes(directory: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(directory) else { return 0 };
    let logs =
        entries.flatten().filter(|entry| entry.file_name().to_string_lossy().starts_with(crate::logs::FILE_NAME));
    logs.filter_map(|entry| entry.metadata().ok()).map(|meta| meta.len()).sum()
}

impl VolumeInfo {
    /// Bytes that it takes on this host's disk: none when it has its own file system. Reads every directory.
    pub fn bytes(&self) -> u64 {
        if self.file_system.is_some() { 0 } else { tree_bytes(&self.data) }
    }
}

/// Bytes that a tree takes on disk; hard links count once, files that vanish meanwhile do not count.
pub(super) fn tree_bytes(root: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let mut seen = BTreeSet::new();
    let mut bytes = 0;
    let mut waiting = vec![root.to_owned()];
    while let Some(directory) = waiting.pop() {
        let Ok(entries) = std::fs::read_dir(&directory) else { continue };
        for entry in entries.flatten() {
            let Ok(meta) = entry.metadata() else { continue };
            if meta.nlink() <= 1 || meta.is_dir() || seen.insert((meta.dev(), meta.ino())) {
                bytes += meta.blocks() * 512;
            }
            if meta.is_dir() {
                waiting.push(entry.path());
            }
        }
    }
    bytes
}
