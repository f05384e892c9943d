//! A little room that only the snapshot of a removal may use. Its volumes are moved into it, but its folders need blocks and inodes, and
//! on a full disk `down -v --erase` is the command that helps.

use std::io;
use std::path::PathBuf;

use crate::container::directory::{make, remove_tree};

/// With their folder, as many inodes as the folders of two snapshots need.
const FILES: usize = 5;
/// A block of most file systems, and room for a folder to grow.
const FILE_BYTES: usize = 8 << 10;

/// See the module.
#[derive(Debug)]
pub(super) struct Reserve(pub(super) PathBuf);

impl Reserve {
    /// Takes the room, if the disk has it.
    pub(super) fn fill(&self) {
        let write = || -> io::Result<()> {
            make(&self.0, 0o700)?;
            (0..FILES).try_for_each(|number| std::fs::write(self.0.join(number.to_string()), [1; FILE_BYTES]))
        };
        if !self.0.exists() && write().is_err() {
            self.release();
        }
    }

    pub(super) fn release(&self) {
        let _ = remove_tree(&self.0);
        // ext4 reuses blocks only after its journal has their release.
        let _ = self.0.parent().map(|folder| std::fs::File::open(folder).and_then(|folder| folder.sync_all()));
    }
}
