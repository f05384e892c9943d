//! Disk usage, and removal of unused objects.

use std::collections::BTreeSet;
use std::path::Path;

use parking_lot::RwLockReadGuard;

use super::{ContainerInfo, Engine, EngineError, Inner};
use crate::config::{ContainerConfig, ContainerId, MountKind};
use crate::image::{self, Digest};
use crate::volume::{self, Removal, VolumeInfo};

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
}

/// What was removed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pruned {
    /// Volumes.
    pub volumes: Vec<String>,
    /// Bytes freed.
    pub bytes: u64,
}

impl Engine {
    /// The images that containers use: they are not removed.
    pub fn used_images(&self) -> BTreeSet<Digest> {
        let mut used = BTreeSet::new();
        for container in self.inner.all() {
            used.extend(images_of(&container.config()));
        }
        used
    }

    /// Removes an image, or one of its names, unless a container uses it.
    ///
    /// # Errors
    /// Those of [`crate::image::ImageStore::remove`].
    pub fn remove_image(
        &self,
        reference: &str,
        needed: &BTreeSet<Digest>,
        force: bool,
    ) -> Result<image::Removed, EngineError> {
        Ok(self.images().remove(reference, &(&self.used_images() | needed), force)?)
    }

    /// Removes images that no container uses, that are not `needed`, and that the filter matches.
    ///
    /// # Errors
    /// Those of [`crate::image::ImageStore::prune`].
    pub fn prune_images(
        &self,
        filter: &image::PruneFilter,
        needed: &BTreeSet<Digest>,
    ) -> Result<image::Pruned, EngineError> {
        Ok(self.images().prune_matching(&(&self.used_images() | needed), filter)?)
    }

    /// Removes a volume and its content.
    ///
    /// # Errors
    /// `Conflict` while a container, running or not, mounts it; `HasFiles` when the reason does not hold.
    pub fn remove_volume(&self, name: &str, why: &Removal) -> Result<(), EngineError> {
        let users = self.inner.discard_unused_volume(name, why)?;
        if let Some(user) = users.first() {
            let others = if users.len() > 1 { format!(" and {} more", users.len() - 1) } else { String::new() };
            let user = &user.config.name;
            return Err(EngineError::Conflict(format!(
                "volume {name:?} is in use by container {user}{others}: `orch container rm -f {user}` removes it"
            )));
        }
        Ok(())
    }

    /// Gives an anonymous volume another name; one that has this name gets the former. Does nothing while a container mounts either.
    ///
    /// # Errors
    /// When they cannot be renamed.
    pub fn exchange_anonymous_volumes(&self, one: &str, other: &str) -> Result<(), EngineError> {
        let _no_new_users = self.inner.volume_use.write();
        let is_unused = [one, other].iter().all(|name| self.inner.volume_users(name).is_empty());
        if is_unused && self.volumes().is_anonymous(one) {
            self.volumes().exchange(one, other)?;
        }
        Ok(())
    }

    /// The containers that mount a volume.
    pub fn volume_users(&self, name: &str) -> Vec<ContainerInfo> {
        self.inner.volume_users(name)
    }

    /// Removes volumes that no container mounts, and that are free of the caller's holders: anonymous ones, or `all`.
    ///
    /// # Errors
    /// When the volumes cannot be read.
    pub fn prune_volumes(&self, all: bool, is_free: impl Fn(&str) -> bool) -> Result<Pruned, EngineError> {
        let mut pruned = Pruned::default();
        for volume in self.volumes().list()? {
            if (all || volume.anonymous) && self.inner.volume_users(&volume.name).is_empty() {
                let bytes = volume_bytes(&volume);
                if is_free(&volume.name)
                    && self.inner.discard_unused_volume(&volume.name, &Removal::Requested)?.is_empty()
                {
                    pruned.bytes += bytes;
                    pruned.volumes.push(volume.name);
                }
            }
        }
        Ok(pruned)
    }

    /// Bytes of each container's writable layer; reads all their directories.
    pub fn layer_sizes(&self) -> Vec<(ContainerId, u64)> {
        self.inner.all().iter().map(|container| (container.id.clone(), layer_bytes(&container.directory))).collect()
    }

    /// Measures everything; reads every directory.
    ///
    /// # Errors
    /// When images or volumes cannot be listed.
    pub fn disk_usage(&self) -> Result<DiskUsage, EngineError> {
        let images = self.images().disk_usage(&self.used_images())?;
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
            let bytes = volume_bytes(&volume);
            (volume, bytes, users)
        });
        let volumes = volumes.collect();
        Ok(DiskUsage { images, containers, volumes })
    }
}

impl Inner {
    /// Keeps the volumes of a new container from being removed until it counts as their user.
    pub(super) fn protect_volumes(&self, config: &ContainerConfig) -> Option<RwLockReadGuard<'_, ()>> {
        let has_volumes = config.mounts.iter().any(|mount| matches!(mount.kind, MountKind::Volume { .. }));
        has_volumes.then(|| self.volume_use.read())
    }

    /// Removes a volume, or returns the containers that mount it.
    pub(super) fn discard_unused_volume(&self, name: &str, why: &Removal) -> Result<Vec<ContainerInfo>, EngineError> {
        let no_new_users = self.volume_use.write();
        let users = self.volume_users(name);
        if !users.is_empty() {
            return Ok(users);
        }
        let discarded = self.volumes.remove(name, why).map_err(|error| match error {
            volume::VolumeError::NotFound { name } => EngineError::NotFound { kind: "volume", name },
            other => other.into(),
        })?;
        drop(no_new_users);
        self.delete_discarded(discarded);
        Ok(users)
    }
}

/// A container's image, and those that it mounts.
pub(super) fn images_of(config: &ContainerConfig) -> impl Iterator<Item = Digest> {
    let mounted = config.mounts.iter().filter_map(|mount| match &mount.kind {
        MountKind::Image { image_id, .. } => Some(image_id),
        _ => None,
    });
    mounted.chain([&config.image_id]).filter_map(|id| Digest::parse(id).ok())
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

/// Bytes that a volume takes on this host's disk: none when it has its own file system.
fn volume_bytes(volume: &volume::VolumeInfo) -> u64 {
    if volume.file_system.is_some() { 0 } else { tree_bytes(&volume.data) }
}

/// Bytes that a tree takes on disk; hard links count once, files that vanish meanwhile do not count.
fn tree_bytes(root: &Path) -> u64 {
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
