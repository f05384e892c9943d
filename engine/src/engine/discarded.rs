//! Deletes the directories of removed containers and volumes, after the command that has removed them has its answer.

use std::path::{Path, PathBuf};
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use super::{Engine, Inner};
use crate::container::directory;
use crate::volume::Removed;

/// Removals are over after this time without one. Until then a deletion would take the CPU and the disk from them.
const QUIET_TIME: Duration = Duration::from_millis(50);
/// Space becomes free even if removals never pause.
const MAX_DELAY: Duration = Duration::from_secs(1);
/// What takes longer is left to the next engine.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);

/// With less free space, the next command may need what this one has removed.
const LOW_SPACE_BYTES: u64 = 256 << 20;

impl Inner {
    /// Frees the space of a removed volume, unless the trash can keep it.
    pub(super) fn free_removed(&self, removed: Removed) {
        match removed {
            Removed::Kept => self.volumes.trash().make_room(0),
            Removed::Discarded(path) => self.delete_discarded(path),
        }
    }

    /// Deletes a discarded directory: soon, or now if the disk is nearly full.
    pub(super) fn delete_discarded(&self, path: PathBuf) {
        let is_low = self.images.0.disk_space().is_ok_and(|space| space.free_bytes < LOW_SPACE_BYTES);
        if !is_low || directory::remove_tree(&path).is_err() {
            // Deleted at the next start if the thread has ended.
            let _ = self.to_delete.send(path);
        }
    }
}

impl Engine {
    /// Gives pending deletions a moment before the process exits.
    pub fn wait_for_deletions(&self) {
        let began = Instant::now();
        while began.elapsed() < EXIT_TIMEOUT
            && self.inner.data.discarded.read_dir().is_ok_and(|mut left| left.next().is_some())
        {
            std::thread::sleep(QUIET_TIME / 5);
        }
    }
}

/// Starts the thread. It begins with the leftovers of earlier engines.
pub(super) fn start(discarded: &Path, to_delete: Receiver<PathBuf>) -> std::io::Result<()> {
    let left: Vec<PathBuf> = std::fs::read_dir(discarded)?.flatten().map(|entry| entry.path()).collect();
    std::thread::Builder::new().name("engine-delete".to_owned()).stack_size(256 << 10).spawn(move || {
        for path in left.into_iter().chain(std::iter::from_fn(|| next_batch(&to_delete)).flatten()) {
            if let Err(e) = directory::remove_tree(&path) {
                // Retried at the next start.
                tracing::warn!(path = %path.display(), error = %e, "failed to delete a discarded directory");
            }
        }
    })?;
    Ok(())
}

fn next_batch(to_delete: &Receiver<PathBuf>) -> Option<Vec<PathBuf>> {
    let mut batch = vec![to_delete.recv().ok()?];
    let began = Instant::now();
    while began.elapsed() < MAX_DELAY
        && let Ok(path) = to_delete.recv_timeout(QUIET_TIME)
    {
        batch.push(path);
    }
    Some(batch)
}
