//! Removes images: untag, remove, prune, and garbage collection.
//!
//! `refs.json` is replaced before files are removed: a crash in between leaves garbage, which is removed when the store is opened, and
//! never an image without its files.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use orch_oci::{Digest, chains};
use serde::{Deserialize, Serialize};

use super::assembly::BuiltLayer;
use super::filter::PruneFilter;
use super::layers::Layers;
use super::{ImageError, ImageStore, Record, Reference, Refs, State, find, store};
use crate::holds::{Hold, Holder, Object, Reason, Unheld};

/// Older parts of blobs have probably been abandoned.
const PART_LIFETIME: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// The result of [`ImageStore::remove`].
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Removed {
    /// The removed names, as the user wrote them.
    pub untagged: Vec<String>,
    /// The image, if it was removed with its last name.
    pub deleted: Option<Digest>,
    /// Bytes of disk freed.
    pub bytes: u64,
}

/// The result of [`ImageStore::prune`].
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Pruned {
    /// The removed images.
    pub deleted: Vec<Digest>,
    /// Their names.
    pub untagged: Vec<String>,
    /// The selected images that stay.
    pub kept: Needs,
    /// Bytes of disk freed.
    pub bytes: u64,
}

/// Disk usage of the store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskUsage {
    /// Images.
    pub images: usize,
    /// Bytes of blobs on disk.
    pub blobs: u64,
    /// Bytes of unpacked files.
    pub layers: u64,
    /// Unpacked layers; one shared by several images counts once.
    pub layer_count: usize,
    /// Bytes of both that are only needed by images that are not held.
    pub reclaimable: u64,
    /// Bytes of both that no image needs, only later builds.
    #[serde(default)]
    pub build_cache: u64,
    /// Entries of the build cache.
    #[serde(default)]
    pub build_steps: usize,
}

/// Blobs and layers that some images reference.
#[derive(Default)]
struct Needed {
    blobs: BTreeSet<Digest>,
    chains: BTreeSet<Digest>,
}

/// The holders of images that only the caller knows.
pub type Needs = BTreeMap<Digest, Vec<Holder>>;

impl Refs {
    /// The only way in which an image is deleted.
    pub(super) fn delete(&mut self, id: Digest, unheld: &Unheld) -> Option<Record> {
        unheld.assert_of(&Object::Image(id));
        self.images.remove(&id)
    }

    /// Takes the names that a removal of this reference takes. Returns them, and whether the image is to go too.
    fn untag(
        &mut self,
        id: Digest,
        reference: &str,
        holders: Vec<Holder>,
        force: bool,
    ) -> Result<(Vec<String>, bool), ImageError> {
        let Some(record) = self.images.get_mut(&id) else { return Err(ImageError::NotFound(reference.to_owned())) };
        let named =
            Reference::parse(reference).ok().filter(|name| name.digest().is_none()).map(|name| name.canonical());
        let named = named.filter(|canonical| record.names.contains_key(canonical));
        let pinned = Reference::parse(reference)
            .ok()
            .filter(|name| name.digest().is_some() && Digest::parse(reference).is_err());
        let is_other = |known: &String| {
            let known = Reference::parse(known).ok().map(|known| (known.repository(), known.digest()));
            known != pinned.as_ref().map(|pinned| (pinned.repository(), pinned.digest()))
        };
        match named {
            // `NAME@DIGEST` is one reference among the others.
            None if pinned.is_some() && (!record.names.is_empty() || record.digests.iter().any(is_other)) => {
                record.digests.retain(is_other);
                Ok((vec![reference.to_owned()], false))
            }
            Some(canonical) if record.names.len() > 1 => Ok((Vec::from_iter(record.remove_name(&canonical)), false)),
            _ if !holders.is_empty() && !force => Err(ImageError::InUse(reference.to_owned(), holders)),
            None if record.names.len() > 1 && !force => {
                Err(ImageError::SeveralNames { id, names: record.names.values().cloned().collect() })
            }
            _ => {
                let names: Vec<String> = record.names.keys().cloned().collect();
                Ok((names.iter().filter_map(|name| record.remove_name(name)).collect(), true))
            }
        }
    }
}

impl ImageStore {
    /// Keeps an image that exists.
    pub fn hold(&self, reference: &str, holder: Holder) -> Result<Hold, ImageError> {
        let state = self.state();
        Ok(self.holds.hold(holder, vec![Object::Image(find(&state.refs, reference)?)]))
    }

    /// What needs an image.
    pub fn holders(&self, id: Digest, needs: &Needs) -> Vec<Holder> {
        self.holds.holders(&Object::Image(id), || needs.get(&id).cloned().unwrap_or_default())
    }

    pub(super) fn claim(&self, id: Digest, reason: Reason, needs: &Needs) -> Result<Unheld, Vec<Holder>> {
        self.holds.claim(Object::Image(id), reason, || needs.get(&id).cloned().unwrap_or_default())
    }

    /// Removes a name, and with the last name, or by id, the image. That is refused while it is held. `force` removes all names of an image
    /// given by id, and all names of a held one: its files stay until [`ImageStore::prune`] finds them unused.
    pub fn remove(&self, reference: &str, needs: &Needs, force: bool) -> Result<Removed, ImageError> {
        let _turn = self.lock_layers();
        let mut state = self.state();
        let id = find(&state.refs, reference)?;
        let mut refs = state.refs.clone();
        let claim = self.claim(id, Reason::Named, needs);
        let holders = claim.as_ref().err().cloned().unwrap_or_default();
        let (untagged, is_last) = refs.untag(id, reference, holders, force)?;
        let mut removed = Removed { untagged, ..Removed::default() };
        if let Some(unheld) = claim.as_ref().ok().filter(|_| is_last) {
            refs.delete(id, unheld);
            removed.deleted = Some(id);
        }
        self.write_refs(&mut state, refs)?;
        if removed.deleted.is_some() {
            removed.bytes = self.sweep(&mut state)?;
        }
        Ok(removed)
    }

    /// Whether [`ImageStore::remove`] would succeed without force, once the `ending` holders are gone.
    pub fn check_removal(&self, reference: &str, needs: &Needs, ending: &[Holder]) -> Result<(), ImageError> {
        let mut refs = self.state().refs.clone();
        let id = find(&refs, reference)?;
        let mut holders = self.holders(id, needs);
        holders.retain(|holder| !holder.yields_to(Reason::Named) && !ending.contains(holder));
        refs.untag(id, reference, holders, false).map(drop)
    }

    /// The id of the image with this name.
    pub fn id_of(&self, reference: &str) -> Option<Digest> {
        find(&self.state().refs, reference).ok()
    }

    /// Removes images that nothing holds: those without a name, or all.
    pub fn prune(&self, needs: &Needs, all: bool) -> Result<Pruned, ImageError> {
        self.prune_matching(needs, &PruneFilter { all, ..PruneFilter::default() })
    }

    /// Removes images that nothing holds and that the filter matches.
    pub fn prune_matching(&self, needs: &Needs, filter: &PruneFilter) -> Result<Pruned, ImageError> {
        let _turn = self.lock_layers();
        let mut state = self.state();
        let mut refs = state.refs.clone();
        let mut pruned = Pruned::default();
        let variants = refs.kept_variants();
        for (id, record) in &state.refs.images.clone() {
            if !(filter.all || record.names.is_empty() && !variants.contains(id))
                || !self.matches(&mut state, *id, filter)
            {
                continue;
            }
            match self.claim(*id, Reason::Unused, needs) {
                Ok(unheld) => {
                    refs.delete(*id, &unheld);
                    pruned.deleted.push(*id);
                    pruned.untagged.extend(record.names.values().cloned());
                }
                Err(holders) => drop(pruned.kept.insert(*id, holders)),
            }
        }
        if std::mem::take(&mut refs.is_rebuilt) || !pruned.deleted.is_empty() {
            self.write_refs(&mut state, refs)?;
        }
        pruned.bytes = self.sweep(&mut state)?;
        Ok(pruned)
    }

    fn matches(&self, state: &mut State, id: Digest, filter: &PruneFilter) -> bool {
        if *filter == (PruneFilter { all: filter.all, ..PruneFilter::default() }) {
            return true;
        }
        // A damaged image has no properties to match.
        let Ok(documents) = self.documents(state, id) else { return false };
        let created = documents.config.created.as_ref().or(state.refs.images.get(&id).map(|record| &record.added));
        let created = created.and_then(|time| time.parse::<jiff::Timestamp>().ok()).map(|time| time.as_millisecond());
        filter.matches(created, &documents.config.config.labels)
    }

    /// Disk usage of the store, and how much of it nothing holds.
    pub fn disk_usage(&self, needs: &Needs) -> Result<DiskUsage, ImageError> {
        let mut state = self.state();
        let failed = |source| store("measure the image store", source);
        let mut usage = DiskUsage { images: state.refs.images.len(), ..DiskUsage::default() };
        usage.build_steps = self.cache_entries().len();
        let steps = self.needed_by_builds();
        let ids = state.refs.images.keys().copied().collect();
        let images = self.needed(&mut state, ids)?;
        let kept: Vec<Digest> =
            state.refs.images.keys().filter(|id| !self.holders(**id, needs).is_empty()).copied().collect();
        let needed = self.needed(&mut state, kept)?;
        for (_, digest, bytes) in self.blobs.list().map_err(failed)? {
            if digest.is_some_and(|digest| steps.blobs.contains(&digest) && !images.blobs.contains(&digest)) {
                usage.build_cache += bytes;
                continue;
            }
            usage.blobs += bytes;
            if digest.is_none_or(|digest| !needed.blobs.contains(&digest)) {
                usage.reclaimable += bytes;
            }
        }
        for (_, record) in self.layers.list().map_err(failed)? {
            let Some(record) = record else { continue };
            if steps.chains.contains(&record.chain_id) && !images.chains.contains(&record.chain_id) {
                usage.build_cache += record.bytes;
                continue;
            }
            usage.layers += record.bytes;
            usage.layer_count += 1;
            if !needed.chains.contains(&record.chain_id) {
                usage.reclaimable += record.bytes;
            }
        }
        Ok(usage)
    }

    /// On opening, before any other access: removes incomplete files, then unreferenced ones. Containers may use layers whose record is
    /// damaged, except when the store is opened for the first time after a boot.
    pub(super) fn clean(&self, is_first_of_boot: bool) -> io::Result<()> {
        self.blobs.clean()?;
        self.remove_old_parts()?;
        let mut state = self.state();
        for (path, record) in self.layers.list()? {
            if Layers::is_temporary(&path) {
                self.disk.remove_tree(&path)?;
            } else if record.is_none() && is_first_of_boot && !state.refs.is_rebuilt {
                self.layers.remove(&path)?;
            }
        }
        // If an image cannot be read, its blobs are unknown: then nothing is removed.
        if !state.refs.is_rebuilt
            && let Ok(needed) = self.needed_by_all(&mut state)
        {
            self.blobs.restore_parts(&needed.blobs)?;
        }
        match self.sweep(&mut state) {
            Ok(bytes) if bytes > 0 => tracing::info!(bytes, "removed the leftovers of an interrupted import"),
            Ok(_) => {}
            // If an image cannot be read, its blobs are unknown: then nothing is removed.
            Err(error) => tracing::warn!(error = &error as &dyn std::error::Error, "skipped cleaning the image store"),
        }
        Ok(())
    }

    /// Removes parts of abandoned transfers.
    pub(super) fn remove_old_parts(&self) -> io::Result<()> {
        let in_use = self.transit().wanted();
        for part in self.blobs.parts()? {
            let is_old = part.written.elapsed().is_ok_and(|age| age > PART_LIFETIME);
            if is_old && !in_use.contains(&part.digest) {
                self.disk.remove_file(&part.path)?;
            }
        }
        Ok(())
    }

    /// Removes blobs and layers that no image references; returns the bytes freed.
    pub(super) fn sweep(&self, state: &mut State) -> Result<u64, ImageError> {
        if state.refs.is_rebuilt {
            return Ok(0);
        }
        let mut needed = self.needed_by_all(state)?;
        // A transfer does not fetch the blobs that were here when it began.
        needed.blobs.extend(self.transit().wanted());
        let failed = |source| store("remove unreferenced files", source);
        let mut freed = 0;
        for (path, digest, bytes) in self.blobs.list().map_err(failed)? {
            if digest.is_none_or(|digest| !needed.blobs.contains(&digest)) {
                self.disk.remove_file(&path).map_err(failed)?;
                freed += bytes;
            }
        }
        let homes: BTreeSet<PathBuf> = needed.chains.iter().map(|chain| self.layers.home(*chain)).collect();
        for (path, record) in self.layers.list().map_err(failed)? {
            match record {
                Some(record) if needed.chains.contains(&record.chain_id) => {}
                // Belongs to another thread's draft, or may be used by containers.
                None if Layers::is_temporary(&path) || Layers::is_replaced(&path) || homes.contains(&path) => {}
                record => {
                    self.layers.remove(&path).map_err(failed)?;
                    freed += record.map_or(0, |record| record.bytes);
                }
            }
        }
        Ok(freed)
    }

    fn needed_by_all(&self, state: &mut State) -> Result<Needed, ImageError> {
        let ids = state.refs.images.keys().copied().collect();
        let mut needed = self.needed(state, ids)?;
        let Needed { blobs, chains } = self.needed_by_builds();
        needed.blobs.extend(blobs);
        needed.chains.extend(chains);
        Ok(needed)
    }

    /// The layers and blobs that running builds and the build cache need.
    fn needed_by_builds(&self) -> Needed {
        let mut needed = Needed::default();
        let held: Vec<Vec<BuiltLayer>> = self.held.lock().values().flatten().cloned().collect();
        for layers in held.iter().chain(&self.build_cache.layers()) {
            let diff_ids: Vec<Digest> = layers.iter().map(|layer| layer.diff_id).collect();
            needed.chains.extend(chains(&diff_ids));
            needed.blobs.extend(layers.iter().map(|layer| layer.blob.digest));
        }
        needed
    }

    fn needed(&self, state: &mut State, ids: Vec<Digest>) -> Result<Needed, ImageError> {
        let mut needed = Needed::default();
        for id in ids {
            let documents = self.documents(state, id)?;
            needed.blobs.insert(id);
            needed.blobs.extend(state.refs.images.get(&id).map(|record| record.manifest));
            needed.blobs.extend(documents.manifest.layers.iter().map(|layer| layer.digest));
            needed.chains.extend(&documents.chains);
        }
        Ok(needed)
    }
}
