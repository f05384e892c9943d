//! Removes unused images before the disk of the image store is full.
//!
//! The images of `stack_images` go first. Nothing else is removed while more than a tenth of the disk, or 10 GiB, and 5 % of its files are free. Otherwise, until that holds again:
//!
//! 1. parts of abandoned transfers, the oldest first;
//! 2. entries of the build cache, the least recently used first;
//! 3. images without a name that can be pulled again, or whose name a newer image has taken, an hour after their last use,
//!    the least recently used first.
//!
//! Never removed: other images with a name, images that are held, blobs of running transfers, and images that never had a name and
//! exist only here.

use std::collections::BTreeSet;

use orch_oci::Digest;

use super::disk_space::DiskSpace;
use super::{ImageError, ImageStore, Needs, store};
use crate::holds::Reason;

const HOUR_MS: u64 = 60 * 60 * 1000;

/// A build or an update may be about to use an image that is new, or has just lost its name.
pub(super) const IDLE_MS: u64 = HOUR_MS;

/// The maximum reserve on large disks.
pub(super) const MAX_RESERVE_BYTES: u64 = 10 << 30;

/// The result of [`ImageStore::free_disk_space`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FreedSpace {
    /// The removed images.
    pub images: Vec<Digest>,
    /// Their names.
    pub untagged: Vec<String>,
    /// Removed parts of aborted transfers.
    pub parts: usize,
    /// Bytes freed.
    pub bytes: u64,
    /// Disk usage afterwards.
    pub disk_space: DiskSpace,
    /// The requested space is not available, or the reserve is not free: a user must free space.
    pub is_short: bool,
}

/// An image with the properties that decide about its removal.
#[derive(Debug, Clone, Copy)]
struct Candidate {
    id: Digest,
    /// Held, or used by a transfer.
    is_used: bool,
    has_name: bool,
    /// Available in a registry.
    is_in_registry: bool,
    /// It has lost its last name.
    is_leftover: bool,
    /// Milliseconds since the epoch.
    last_use: u64,
}

/// Whether less than the reserve would be free.
fn is_short(disk_space: &DiskSpace, wanted: u64) -> bool {
    let reserve = (disk_space.bytes / 10).min(MAX_RESERVE_BYTES);
    disk_space.free_bytes < wanted.saturating_add(reserve) || disk_space.free_files < disk_space.files / 20
}

/// The images that may be removed, in the order of removal.
fn removable(images: &[Candidate], now: u64) -> Vec<Digest> {
    let idle = |image: &Candidate| now.saturating_sub(image.last_use);
    let may_go = |image: &&Candidate| {
        let is_needed = image.is_used || image.has_name;
        !is_needed && (image.is_in_registry || image.is_leftover) && idle(image) >= IDLE_MS
    };
    let mut found: Vec<&Candidate> = images.iter().filter(may_go).collect();
    found.sort_by_key(|image| (image.last_use, image.id));
    found.into_iter().map(|image| image.id).collect()
}

impl ImageStore {
    /// Frees space for `wanted` more bytes if the disk is filling up: see the rules above. `now` is in milliseconds since the
    /// epoch. To be called periodically and before a transfer.
    pub fn free_disk_space(&self, needs: &Needs, wanted: u64, now: u64) -> Result<FreedSpace, ImageError> {
        let failed = |source| store("free space on the disk of the images", source);
        let mut used: BTreeSet<Digest> = self.state().refs.images.keys().copied().collect();
        used.retain(|id| !self.holders(*id, needs).is_empty());
        used.iter().for_each(|id| self.blobs.mark_used(*id));
        self.remove_old_parts().map_err(failed)?;
        let disk_space = self.disk_space()?;
        let mut cleared =
            FreedSpace { images: Vec::new(), untagged: Vec::new(), parts: 0, bytes: 0, disk_space, is_short: false };
        // On a full disk, the removals below make room for the note.
        if let Err(error) = self.note_images_of_services(needs) {
            tracing::warn!(error = &error as &dyn std::error::Error, "failed to note the images of services");
        }
        self.remove_stack_images(needs, wanted, now, &mut cleared)?;
        if !is_short(&cleared.disk_space, wanted) {
            return Ok(cleared);
        }
        let in_use = self.transit().wanted();
        let mut parts = self.blobs.parts().map_err(failed)?;
        parts.retain(|part| !in_use.contains(&part.digest));
        parts.sort_by_key(|part| part.written);
        for part in parts {
            self.disk.remove_file(&part.path).map_err(failed)?;
            cleared.parts += 1;
            cleared.bytes += part.bytes;
            cleared.disk_space = self.disk_space()?;
            if !is_short(&cleared.disk_space, wanted) {
                return Ok(cleared);
            }
        }
        // Half of the build cache at a time: each removal looks at all files.
        loop {
            let bytes: u64 = self.cache_entries().iter().map(|step| step.result.bytes).sum();
            let count = self.cache_entries().len();
            cleared.bytes += self.trim_build_cache(bytes / 2)?;
            cleared.disk_space = self.disk_space()?;
            if !is_short(&cleared.disk_space, wanted) {
                return Ok(cleared);
            }
            if self.cache_entries().len() == count {
                break;
            }
        }
        for id in removable(&self.holdings(&used, &in_use, now)?, now) {
            self.evict(id, needs, &mut cleared)?;
            if !is_short(&cleared.disk_space, wanted) {
                return Ok(cleared);
            }
        }
        cleared.is_short = true;
        Ok(cleared)
    }

    /// Removes an image, unless something holds it.
    pub(super) fn evict(&self, id: Digest, needs: &Needs, freed: &mut FreedSpace) -> Result<(), ImageError> {
        let _turn = self.lock_layers();
        let mut state = self.state();
        let mut refs = state.refs.clone();
        let unheld = self.claim(id, Reason::Unused, needs).ok();
        let Some(record) = unheld.and_then(|unheld| refs.delete(id, &unheld)) else { return Ok(()) };
        self.write_refs(&mut state, refs)?;
        freed.bytes += self.sweep(&mut state)?;
        drop(state);
        tracing::info!(image = %id, names = ?record.names.values(), "removed an unused image: the disk is filling up");
        freed.images.push(id);
        freed.untagged.extend(record.names.into_values());
        freed.disk_space = self.disk_space()?;
        Ok(())
    }

    fn holdings(
        &self,
        used: &BTreeSet<Digest>,
        in_use: &BTreeSet<Digest>,
        now: u64,
    ) -> Result<Vec<Candidate>, ImageError> {
        let mut state = self.state();
        let ids: Vec<Digest> = state.refs.images.keys().copied().collect();
        let variants = state.refs.kept_variants();
        let mut holdings = Vec::new();
        for id in ids {
            // An unreadable image is kept.
            let Ok(documents) = self.documents(&mut state, id) else { continue };
            let record = &state.refs.images[&id];
            let is_needed = documents.manifest.layers.iter().any(|layer| in_use.contains(&layer.digest));
            holdings.push(Candidate {
                id,
                is_used: used.contains(&id) || is_needed,
                has_name: !record.names.is_empty() || variants.contains(&id),
                is_in_registry: !record.digests.is_empty(),
                is_leftover: record.is_leftover,
                last_use: self.blobs.last_use(id, now),
            });
        }
        Ok(holdings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_000 * HOUR_MS;

    fn image(name: &str, idle_hours: u64) -> Candidate {
        Candidate {
            id: Digest::of(name.as_bytes()),
            is_used: false,
            has_name: true,
            is_in_registry: true,
            is_leftover: false,
            last_use: NOW_MS - idle_hours * HOUR_MS,
        }
    }

    #[test]
    fn only_untagged_images_that_can_be_pulled_again_are_evicted() {
        let images = [
            image("pulled", 900),
            Candidate { is_used: true, ..image("used", 900) },
            Candidate { is_in_registry: false, ..image("local", 900) },
            Candidate { is_in_registry: false, has_name: false, ..image("imported without a name", 900) },
            Candidate { is_in_registry: false, has_name: false, is_leftover: true, ..image("replaced", 2) },
            Candidate { is_in_registry: false, has_name: false, is_leftover: true, ..image("just replaced", 0) },
            Candidate { has_name: false, ..image("pulled by digest", 3) },
        ];
        let expected = ["pulled by digest", "replaced"];
        assert_eq!(removable(&images, NOW_MS), expected.map(|name| Digest::of(name.as_bytes())));
        assert_eq!(removable(&images, 0), [], "a clock that was set back removes nothing");
    }

    #[test]
    fn reserve_is_a_tenth_of_the_disk_or_ten_gibibytes() {
        let disk_space =
            |bytes: u64, free_bytes| DiskSpace { bytes: bytes << 30, free_bytes, files: 100, free_files: 50 };
        assert!(!is_short(&disk_space(50, 5 << 30), 0) && is_short(&disk_space(50, 5 << 30), 1));
        assert!(!is_short(&disk_space(5000, 10 << 30), 0) && is_short(&disk_space(5000, 12 << 30), 3 << 30));
        assert!(is_short(&DiskSpace { free_files: 4, ..disk_space(50, 40 << 30) }, 0));
        assert!(!is_short(&DiskSpace { files: 0, free_files: 0, ..disk_space(50, 40 << 30) }, 0), "no limit on files");
    }
}
