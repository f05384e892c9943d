//! Free space on the disk of the images.

use std::io;
use std::path::Path;

use nix::sys::statvfs::statvfs;

use super::ImageStore;
use super::error::{ImageError, TransferError, store};
use super::offer::MissingContent;

/// Unpacked layers take at least as much space as compressed ones.
const MIN_UNPACKED_RATIO: u64 = 1;

/// Usually they take three times as much.
const USUAL_UNPACKED_RATIO: u64 = 3;

/// Capacity and free space of the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    /// Its size in bytes.
    pub bytes: u64,
    /// Bytes that are free.
    pub free_bytes: u64,
    /// Maximum number of files; 0 if the file system has no such limit.
    pub files: u64,
    /// Number of files that can still be created.
    pub free_files: u64,
}

impl DiskSpace {
    pub(super) fn measure(path: &Path) -> io::Result<Self> {
        let found = statvfs(path)?;
        let block = found.fragment_size();
        Ok(Self {
            bytes: found.blocks() * block,
            free_bytes: found.blocks_available() * block,
            files: found.files(),
            free_files: found.files_available(),
        })
    }
}

impl ImageStore {
    /// Capacity and free space of the images' disk.
    pub fn disk_space(&self) -> Result<DiskSpace, ImageError> {
        DiskSpace::measure(&self.root)
            .map_err(|source| store(format!("measure the disk of {}", self.root.display()), source))
    }

    /// The estimated space for missing blobs, including the unpacked layers: to be passed to [`ImageStore::free_disk_space`] before a transfer.
    pub fn estimate(&self, wanted: &[MissingContent]) -> u64 {
        self.bytes_for(wanted, USUAL_UNPACKED_RATIO)
    }

    /// Checks before a transfer that it can fit, including the unpacked layers.
    ///
    /// # Errors
    /// [`TransferError::NoSpace`] says how much is missing, and on which disk.
    pub fn check_fits(&self, wanted: &[MissingContent]) -> Result<(), TransferError> {
        self.check_disk_space(self.bytes_for(wanted, MIN_UNPACKED_RATIO))
    }

    fn bytes_for(&self, wanted: &[MissingContent], unpacked_ratio: u64) -> u64 {
        let parts = self.blobs.parts().unwrap_or_default();
        let received = |missing: &MissingContent| {
            parts.iter().find(|part| part.digest == missing.digest).map_or(0, |part| part.bytes)
        };
        let bytes = |missing: &MissingContent| {
            (missing.size.saturating_sub(received(missing))).saturating_add(missing.size.saturating_mul(unpacked_ratio))
        };
        wanted.iter().map(bytes).fold(0, u64::saturating_add)
    }

    /// Refuses a transfer that cannot fit.
    pub(super) fn check_disk_space(&self, needed: u64) -> Result<(), TransferError> {
        let free = self.disk_space()?.free_bytes;
        if needed <= free {
            return Ok(());
        }
        Err(TransferError::NoSpace { needed, free, disk: self.root.display().to_string() })
    }
}
