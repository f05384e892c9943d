//! The build cache: finds entries by key. A step runs once, even if several builds need it at the same time.

use std::collections::BTreeSet;

use orch_engine::image::{CacheEntry, Digest, ImageStore};
use parking_lot::{Condvar, Mutex};

use crate::cancel::Cancel;

/// The steps that run now.
#[derive(Default)]
pub(crate) struct Running {
    keys: Mutex<BTreeSet<Digest>>,
    changed: Condvar,
}

/// The exclusive right to run a step.
pub(crate) struct StepLock<'r> {
    running: &'r Running,
    key: Digest,
}

impl Drop for StepLock<'_> {
    fn drop(&mut self) {
        self.running.keys.lock().remove(&self.key);
        self.running.changed.notify_all();
    }
}

impl Running {
    /// Locks a step; waits while another build runs it.
    pub(crate) fn lock_step(&self, key: Digest, cancel: &Cancel) -> std::io::Result<StepLock<'_>> {
        let mut keys = self.keys.lock();
        while !keys.insert(key) {
            cancel.check()?;
            self.changed.wait_for(&mut keys, crate::CANCEL_CHECK_INTERVAL);
        }
        Ok(StepLock { running: self, key })
    }
}

/// Finds a step's cache entry by any of its keys, and records it under all of them.
///
/// A step has two keys. The key from the identity of its sources costs nothing. The key from their contents still matches when other files
/// of a source have changed.
pub(crate) fn find(images: &ImageStore, keys: &[Digest]) -> Option<CacheEntry> {
    let at = keys.iter().position(|key| images.cache_entry(*key).is_some())?;
    let result = images.cache_entry(keys[at])?;
    record(images, &keys[..at], &result);
    Some(result)
}

/// Records a cache entry. A failure is no error: the step runs again in the next build.
pub(crate) fn record(images: &ImageStore, keys: &[Digest], result: &CacheEntry) {
    for key in keys {
        if let Err(error) = images.record_cache_entry(*key, result.clone()) {
            tracing::warn!(error = orch_engine::chain(&error), "cannot record the result of a build step");
        }
    }
}
