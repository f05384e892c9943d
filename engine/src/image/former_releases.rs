//! Removes the images of former releases while the disk still has room for the next one.
//!
//! With a tag for each commit, every image keeps its name. So the store notes which images a service has needed. Such an image is a
//! leftover once nothing holds it, and a later one of the same repository has been deployed.

use std::collections::BTreeSet;

use orch_oci::{Digest, Reference, chains};

use super::disk_space::DiskSpace;
use super::eviction::FreedSpace;
use super::{ImageError, ImageStore, Needs, Record, Refs, store};
use crate::holds::Holder;

/// The most free space that these images give way to, bytes.
const MAX_ROOM_BYTES: u64 = 25 << 30;

/// Whether less than a quarter of the disk would be free. A build does not know how much it will write.
fn lacks_room(disk: &DiskSpace, wanted: u64) -> bool {
    disk.free_bytes < wanted.saturating_add((disk.bytes / 4).min(MAX_ROOM_BYTES)) || disk.free_files < disk.files / 10
}

/// The repository of each name, with the time at which the image got that name.
fn repositories(record: &Record) -> impl Iterator<Item = (String, u64)> {
    record.names.keys().filter_map(|name| Some((Reference::parse(name).ok()?.repository(), record.since(name))))
}

/// The deployed images that have a successor, the oldest first. A second name is a user's wish to keep one.
fn superseded(refs: &Refs) -> Vec<Digest> {
    let deployed = || refs.images.iter().filter(|(_, record)| record.was_deployed);
    let names = Vec::from_iter(deployed().flat_map(|(_, record)| repositories(record)));
    let has_successor = |record: &Record| match &Vec::from_iter(repositories(record))[..] {
        [] => record.is_leftover || !record.digests.is_empty(),
        [(repository, since)] => names.iter().any(|(other, later)| other == repository && later > since),
        _ => false,
    };
    let variants = refs.kept_variants();
    let mut found = Vec::from_iter(deployed().filter(|(id, record)| has_successor(record) && !variants.contains(id)));
    found.sort_by_key(|(_, record)| &record.added);
    found.into_iter().map(|(id, _)| *id).collect()
}

impl ImageStore {
    /// Notes the images that services need now.
    pub(super) fn note_deployed(&self, needs: &Needs) -> Result<(), ImageError> {
        let is_of_service = |it: &Holder| matches!(it, Holder::Service(_) | Holder::Rollback(_) | Holder::Stacks);
        let deployed = needs.iter().filter(|(_, holders)| holders.iter().any(is_of_service)).map(|(id, _)| id);
        let mut state = self.state();
        let new = Vec::from_iter(deployed.filter(|id| state.refs.images.get(id).is_some_and(|it| !it.was_deployed)));
        if new.is_empty() {
            return Ok(());
        }
        let mut refs = state.refs.clone();
        for id in new {
            refs.images.entry(*id).and_modify(|record| record.was_deployed = true);
        }
        self.write_refs(&mut state, refs)
    }

    /// Removes images of former releases until there is room, each with the entries of the build cache that only it has used.
    pub(super) fn remove_former_releases(
        &self,
        needs: &Needs,
        wanted: u64,
        freed: &mut FreedSpace,
    ) -> Result<(), ImageError> {
        if !lacks_room(&freed.disk_space, wanted) {
            return Ok(());
        }
        let images = superseded(&self.state().refs);
        for id in images.into_iter().filter(|id| self.holders(*id, needs).is_empty()) {
            let keys = self.own_cache_entries(id);
            self.forget_cache_entries(&keys).map_err(|source| store("remove entries of the build cache", source))?;
            self.evict(id, needs, freed)?;
            if !lacks_room(&freed.disk_space, wanted) {
                break;
            }
        }
        Ok(())
    }

    /// The entries of the build cache whose layers are those of this image, and of no other.
    fn own_cache_entries(&self, id: Digest) -> Vec<Digest> {
        let mut state = self.state();
        let mut own =
            self.documents(&mut state, id).map(|it| BTreeSet::from_iter(it.chains.clone())).unwrap_or_default();
        for other in Vec::from_iter(state.refs.images.keys().copied().filter(|other| *other != id)) {
            if let Ok(documents) = self.documents(&mut state, other) {
                own.retain(|chain| !documents.chains.contains(chain));
            }
        }
        drop(state);
        let mut entries = self.cache_entries();
        entries.retain(|entry| {
            let diff_ids = Vec::from_iter(entry.result.layers.iter().map(|layer| layer.diff_id));
            chains(&diff_ids).last().is_some_and(|chain| own.contains(chain))
        });
        entries.into_iter().map(|entry| entry.key).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_deployed_images_with_a_deployed_successor_are_leftovers() {
        let images: [(&[&str], bool, bool); 7] = [
            (&["shop:1"], true, true),
            (&["shop:2", "shop:keep"], true, false),
            (&["shop:never-deployed"], false, false),
            (&["db:15"], true, false),
            (&["shop:3"], true, false),
            (&["shop:just-built"], false, false),
            (&[], true, false),
        ];
        let (mut refs, mut expected) = (Refs::default(), Vec::new());
        for (since, (names, was_deployed, is_leftover)) in (0_u64..).zip(images) {
            let id = Digest::of(&since.to_be_bytes());
            let mut record = Record { was_deployed, ..Record::new(id, since.to_string()) };
            for name in names {
                let canonical = Reference::parse(name).unwrap().canonical();
                record.since.insert(canonical.clone(), since);
                record.names.insert(canonical, (*name).to_owned());
            }
            refs.images.insert(id, record);
            expected.extend(is_leftover.then_some(id));
        }
        assert_eq!(superseded(&refs), expected);
    }
}
