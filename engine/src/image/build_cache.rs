//! The build cache: the layers that a step has made, by a digest of all its inputs.
//!
//! ```text
//! <root>/steps/<hex>    one entry; its modification time is that of its last use
//! ```
//!
//! Each entry is complete: it names all layers up to the step, which therefore stay in the store. If it is damaged or lost, the step runs
//! again. So files are replaced atomically, but not synced.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use orch_oci::Digest;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use super::assembly::BuiltLayer;
use super::disk::Disk;
use super::error::store;
use super::{ImageError, ImageStore};

/// An entry of the build cache: the result of one step.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CacheEntry {
    /// All layers up to and with the step's own, lowest first.
    pub layers: Vec<BuiltLayer>,
    /// The step's end, RFC 3339.
    pub created: String,
    /// Bytes of the files in its own layer.
    #[serde(default)]
    pub bytes: u64,
    /// The step's duration, in ms.
    #[serde(default)]
    pub millis: u64,
    /// The instruction, for people.
    #[serde(default)]
    pub text: String,
    /// The keys by which it is known.
    #[serde(default)]
    pub keys: Vec<Digest>,
}

/// A recorded result and its last use.
#[derive(Debug, Clone, PartialEq)]
pub struct RecordedEntry {
    /// Its key.
    pub key: Digest,
    /// The result.
    pub result: CacheEntry,
    /// When it was last used.
    pub used: SystemTime,
}

#[derive(Default)]
pub(super) struct BuildCache {
    known: Mutex<BTreeMap<Digest, (CacheEntry, SystemTime)>>,
    directory: PathBuf,
}

impl BuildCache {
    /// Reads all results; damaged ones are removed.
    pub(super) fn open(root: &Path, disk: &Disk) -> io::Result<Self> {
        let directory = root.join("steps");
        if !directory.exists() {
            disk.make_dir(&directory)?;
        }
        let mut known = BTreeMap::new();
        for entry in std::fs::read_dir(&directory)? {
            let entry = entry?;
            let key = entry.file_name().to_str().and_then(Digest::from_hex);
            let result = std::fs::read(entry.path()).ok().and_then(|text| serde_json::from_slice(&text).ok());
            match (key, result) {
                (Some(key), Some(result)) => drop(known.insert(key, (result, entry.metadata()?.modified()?))),
                _ => disk.remove_file(&entry.path())?,
            }
        }
        Ok(Self { known: Mutex::new(known), directory })
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<Digest, (CacheEntry, SystemTime)>> {
        self.known.lock()
    }

    /// Layers of all results.
    pub(super) fn layers(&self) -> Vec<Vec<BuiltLayer>> {
        self.known().values().map(|(result, _)| result.layers.clone()).collect()
    }

    fn path(&self, key: Digest) -> PathBuf {
        self.directory.join(key.hex())
    }
}

/// The entries to remove so that the rest use at most this many bytes. A layer of several entries counts once.
fn surplus(mut steps: Vec<RecordedEntry>, most: u64) -> Vec<Digest> {
    steps.sort_by_key(|step| std::cmp::Reverse((step.used, step.key)));
    let mut seen = BTreeSet::new();
    let mut total = 0_u64;
    let mut is_surplus = |step: &RecordedEntry| {
        let own = step.result.layers.last().map(|layer| layer.diff_id);
        if own.is_some_and(|layer| seen.insert(layer)) {
            total = total.saturating_add(step.result.bytes);
        }
        total > most
    };
    steps.iter().filter(|step| is_surplus(step)).map(|step| step.key).collect()
}

impl ImageStore {
    /// The cache entry of a step, if all its layers still exist. Marks it as used.
    pub fn cache_entry(&self, key: Digest) -> Option<CacheEntry> {
        let mut known = self.build_cache.known();
        let (result, used) = known.get_mut(&key)?;
        let result = result.clone();
        *used = SystemTime::now();
        drop(known);
        if result.layers.iter().any(|layer| !self.blobs.has(layer.blob.digest)) {
            self.forget_cache_entries(&[key]).ok();
            return None;
        }
        // Only the order of use is lost if this fails.
        let touched = std::fs::File::options().append(true).open(self.build_cache.path(key));
        touched.and_then(|file| file.set_modified(SystemTime::now())).ok();
        Some(result)
    }

    /// Records a cache entry.
    ///
    /// # Errors
    /// A full disk.
    pub fn record_cache_entry(&self, key: Digest, result: CacheEntry) -> Result<(), ImageError> {
        let failed = |source| store("record a build step", source);
        let text = serde_json::to_vec(&result).map_err(|error| failed(error.into()))?;
        let path = self.build_cache.path(key);
        let new = path.with_extension("new");
        self.disk.write(&new, &text).and_then(|()| self.disk.rename(&new, &path)).map_err(failed)?;
        self.build_cache.known().insert(key, (result, SystemTime::now()));
        Ok(())
    }

    /// All cache entries.
    pub fn cache_entries(&self) -> Vec<RecordedEntry> {
        let known = self.build_cache.known();
        known
            .iter()
            .map(|(key, (result, used))| RecordedEntry { key: *key, result: result.clone(), used: *used })
            .collect()
    }

    /// Forgets results, and removes the layers that nothing else needs. Returns the bytes freed.
    ///
    /// # Errors
    /// When files cannot be removed.
    pub fn remove_cache_entries(&self, keys: &[Digest]) -> Result<u64, ImageError> {
        let _turn = self.lock_layers();
        self.forget_cache_entries(keys).map_err(|source| store("remove entries of the build cache", source))?;
        self.sweep(&mut self.state())
    }

    /// Forgets results that were not used for so long (0: all), and removes the layers that nothing else needs.
    ///
    /// # Errors
    /// When files cannot be removed.
    pub fn prune_build_cache(&self, unused: Duration) -> Result<u64, ImageError> {
        let is_old = |step: &RecordedEntry| step.used.elapsed().is_ok_and(|age| age >= unused);
        let keys: Vec<Digest> = self.cache_entries().iter().filter(|step| is_old(step)).map(|step| step.key).collect();
        if keys.is_empty() { Ok(0) } else { self.remove_cache_entries(&keys) }
    }

    /// Removes the least recently used entries until the rest use at most this many bytes. Returns the bytes freed.
    ///
    /// # Errors
    /// When files cannot be removed.
    pub fn trim_build_cache(&self, most: u64) -> Result<u64, ImageError> {
        let keys = surplus(self.cache_entries(), most);
        if keys.is_empty() { Ok(0) } else { self.remove_cache_entries(&keys) }
    }

    /// Removes results by their keys.
    ///
    /// # Errors
    /// When a file cannot be removed.
    pub fn forget_cache_entries(&self, keys: &[Digest]) -> io::Result<()> {
        for key in keys {
            match self.disk.remove_file(&self.build_cache.path(*key)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => drop(self.build_cache.known().remove(key)),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::image::{Descriptor, media};

    fn step(name: &str, bytes: u64, used: u64) -> RecordedEntry {
        let digest = Digest::of(name.as_bytes());
        let blob = Descriptor {
            media_type: media::LAYER.into(),
            digest,
            size: bytes,
            platform: None,
            annotations: BTreeMap::new(),
        };
        let layers = vec![BuiltLayer { diff_id: digest, blob }];
        let result =
            CacheEntry { layers, created: String::new(), bytes, millis: 0, text: name.into(), keys: Vec::new() };
        RecordedEntry { key: digest, result, used: SystemTime::UNIX_EPOCH + Duration::from_secs(used) }
    }

    #[test]
    fn results_that_were_not_used_for_longest_are_removed_first() {
        let steps = vec![step("old", 40, 1), step("new", 40, 3), step("older", 10, 0), step("middle", 40, 2)];
        let expected = ["old", "older"].map(|name| Digest::of(name.as_bytes()));
        assert_eq!(surplus(steps.clone(), 85), expected);
        assert_eq!(surplus(steps, 1000), []);
    }
}
