//! The builder of one host: its folder, its limits and its caches.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use orch_engine::engine::Engine;
use parking_lot::{Condvar, Mutex};

use crate::CANCEL_CHECK_INTERVAL;
use crate::cache::Running;
use crate::cache_mount::CacheMounts;
use crate::cancel::Cancel;
use crate::run::BUILD_LABEL;

/// The build cache uses at most a fifth of the disk.
const CACHE_DISK_SHARE: u64 = 5;

/// Builds images on one host.
pub struct Builder {
    pub(crate) engine: Engine,
    pub(crate) folder: PathBuf,
    pub(crate) running: Running,
    pub(crate) folders: CacheMounts,
    pub(crate) slots: Slots,
}

/// Limits how many steps work at the same time, over all builds.
pub(crate) struct Slots {
    free: Mutex<usize>,
    changed: Condvar,
}

pub(crate) struct Slot<'s>(&'s Slots);

impl Slots {
    pub(crate) fn acquire(&self, cancel: &Cancel) -> std::io::Result<Slot<'_>> {
        let mut free = self.free.lock();
        while *free == 0 {
            cancel.check()?;
            self.changed.wait_for(&mut free, CANCEL_CHECK_INTERVAL);
        }
        *free -= 1;
        Ok(Slot(self))
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        *self.0.free.lock() += 1;
        self.0.changed.notify_one();
    }
}

impl Builder {
    /// Opens the builder's folder, and removes the containers and temporary files of a killed agent.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn open(engine: Engine, folder: &Path) -> std::io::Result<Self> {
        use std::os::unix::fs::DirBuilderExt;
        for info in engine.list().iter().filter(|info| info.config.labels.contains_key(BUILD_LABEL)) {
            if let Err(error) = engine.remove(&info.config.id, true, true) {
                tracing::warn!(
                    container = info.config.name,
                    error = orch_engine::chain(&error),
                    "cannot remove a build container"
                );
            }
        }
        let temporary = folder.join("tmp");
        if temporary.exists() {
            orch_engine::depth::remove_all(&temporary)?;
        }
        for name in ["tmp", "mounts", "files", "empty"] {
            std::fs::DirBuilder::new().recursive(true).mode(0o700).create(folder.join(name))?;
        }
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Ok(Self {
            engine,
            folders: CacheMounts::new(folder.join("mounts")),
            folder: folder.to_owned(),
            running: Running::default(),
            slots: Slots { free: Mutex::new(cores), changed: Condvar::new() },
        })
    }

    /// Keeps the build cache below its share of the disk. The entries of this build are the newest, so they stay.
    pub(crate) fn limit_cache(&self) {
        let images = self.engine.images();
        let trimmed =
            images.disk_space().and_then(|disk_space| images.trim_build_cache(disk_space.bytes / CACHE_DISK_SHARE));
        if let Err(error) = trimmed {
            tracing::warn!(error = orch_engine::chain(&error), "cannot limit the build cache");
        }
    }

    /// Bytes of all cache mounts.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn cache_mount_bytes(&self) -> std::io::Result<u64> {
        Ok(self.folders.list()?.iter().map(|(_, bytes, _)| bytes).sum())
    }

    /// As [`Self::prune`], but only the least recently used beyond a size. `kept_bytes` gets the size of the cache and the free space.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn prune_to_size(
        &self,
        unused: Duration,
        kept_bytes: impl FnOnce(u64, u64) -> u64,
    ) -> Result<u64, orch_engine::image::ImageError> {
        let mut uses = self.cache_uses();
        uses.sort_by_key(|(used, _)| Reverse(*used));
        let mut room =
            kept_bytes(uses.iter().map(|(_, bytes)| bytes).sum(), self.engine.images().disk_space()?.free_bytes);
        for (used, bytes) in uses {
            match room.checked_sub(bytes) {
                Some(rest) => room = rest,
                None => return self.prune(unused.max(used.elapsed().unwrap_or_default())),
            }
        }
        Ok(0)
    }

    /// The last use and the bytes of each cached layer and cache mount.
    fn cache_uses(&self) -> Vec<(SystemTime, u64)> {
        let mut entries = self.engine.images().cache_entries();
        entries.sort_by_key(|entry| Reverse(entry.used));
        // Several keys lead to one layer.
        let mut seen = BTreeSet::new();
        entries.retain(|entry| entry.result.layers.last().is_some_and(|layer| seen.insert(layer.diff_id)));
        let mounts = self.folders.list().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot measure cache mounts");
            Vec::new()
        });
        let mounts = mounts.into_iter().map(|(_, bytes, used)| (used, bytes));
        entries.iter().map(|entry| (entry.used, entry.result.bytes)).chain(mounts).collect()
    }

    /// Removes the cache entries and cache mounts that no build has used for this time. Returns the bytes freed.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn prune(&self, unused: Duration) -> Result<u64, orch_engine::image::ImageError> {
        let steps = self.engine.images().prune_build_cache(unused)?;
        let folders = self.folders.prune(unused).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot remove cache mounts");
            0
        });
        Ok(steps + folders)
    }
}
