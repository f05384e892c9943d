//! Removes the images of former releases while the disk still has room for the next one.
//!
//! With a tag for each commit, every image keeps its name. So the store notes which services have had an image. It is a leftover once
//! nothing holds it, and each of those services has another one. A stack that is down has no services, and so keeps its images.
//! An image from an archive stays unless a registry has it: this copy may be the last one.

use std::collections::BTreeSet;

use orch_oci::{Digest, chains};

use super::disk_space::DiskSpace;
use super::eviction::FreedSpace;
use super::{ImageError, ImageStore, Needs, Record, Refs, store};
use crate::holds::Holder;

/// The most free space that these images give way to, bytes.
const MAX_ROOM_BYTES: u64 = 25 << 30;

/// Whether too little would be free after `wanted` more bytes: less than a quarter of the disk, or than [`MAX_ROOM_BYTES`] if that is
/// smaller. Also true with less than a tenth of the inodes free. The margin is wide because a build does not know how much it will write.
fn lacks_room(disk: &DiskSpace, wanted: u64) -> bool {
    disk.free_bytes < wanted.saturating_add((disk.bytes / 4).min(MAX_ROOM_BYTES)) || disk.free_files < disk.files / 10
}

/// The services among the holders of an image. A worker knows only that a stack needs it, and its own containers.
fn users(holders: &[Holder]) -> impl Iterator<Item = &String> {
    holders.iter().filter_map(|holder| match holder {
        Holder::Service(name) | Holder::Rollback(name) => Some(name),
        Holder::Container(name) if holders.contains(&Holder::Stacks) => Some(name),
        _ => None,
    })
}

/// The images whose services have all gone on to others, the oldest first. A second name is a user's wish to keep one.
fn superseded(refs: &Refs, needs: &Needs) -> Vec<Digest> {
    let present_users: BTreeSet<&String> = needs.values().flat_map(|holders| users(holders)).collect();
    let variants = refs.kept_variants();

    let mut found = Vec::new();
    for (id, record) in &refs.images {
        if needs.contains_key(id) || variants.contains(id) {
            continue;
        }
        if all_users_are_present(record, &present_users) && !must_stay(record) {
            found.push((*id, record));
        }
    }

    found.sort_by_key(|&(_, record)| &record.added);
    found.into_iter().map(|(id, _)| id).collect()
}

/// Whether the image has had users, and each of them holds some image now. Those of a stack that is down hold none.
fn all_users_are_present(record: &Record, present_users: &BTreeSet<&String>) -> bool {
    !record.users.is_empty() && record.users.iter().all(|user| present_users.contains(user))
}

/// Whether the image has a second name, or is from an archive and in no known registry.
fn must_stay(record: &Record) -> bool {
    record.names.len() > 1 || (record.is_from_archive && record.digests.is_empty())
}

impl ImageStore {
    /// Notes the services that have each image now.
    pub(super) fn note_users(&self, needs: &Needs) -> Result<(), ImageError> {
        let mut state = self.state();
        let mut new_users = Vec::new();
        for (id, holders) in needs {
            let Some(record) = state.refs.images.get(id) else { continue };
            for user in users(holders) {
                if !record.users.contains(user) {
                    new_users.push((id, user));
                }
            }
        }
        if new_users.is_empty() {
            return Ok(());
        }

        let mut refs = state.refs.clone();
        for (id, user) in new_users {
            if let Some(record) = refs.images.get_mut(id) {
                record.users.insert(user.clone());
            }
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
        let images = superseded(&self.state().refs, needs);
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
        let mut own_chains: BTreeSet<_> = match self.documents(&mut state, id) {
            Ok(documents) => documents.chains.iter().copied().collect(),
            Err(_) => BTreeSet::new(),
        };
        let others: Vec<Digest> = state.refs.images.keys().copied().filter(|other| *other != id).collect();
        for other in others {
            if let Ok(documents) = self.documents(&mut state, other) {
                own_chains.retain(|chain| !documents.chains.contains(chain));
            }
        }
        drop(state);

        let mut entries = self.cache_entries();
        entries.retain(|entry| {
            let diff_ids: Vec<_> = entry.result.layers.iter().map(|layer| layer.diff_id).collect();
            chains(&diff_ids).last().is_some_and(|chain| own_chains.contains(chain))
        });
        entries.into_iter().map(|entry| entry.key).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_is_a_leftover_once_all_its_services_have_another_one() {
        let images: [(&[&str], &[&str], bool); 7] = [
            (&["shop:1"], &["shop_web"], true),
            (&[], &["shop_web"], true),
            (&["shop:2", "shop:keep"], &["shop_web"], false),
            (&["shop:never-deployed"], &[], false),
            (&["shop:of-a-stack-that-is-down"], &["down_web"], false),
            (&["shop:of-both"], &["down_web", "shop_web"], false),
            (&["shop:present"], &["shop_web"], false),
        ];
        let id = |place: usize| Digest::of(&place.to_be_bytes());
        let (mut refs, mut expected) = (Refs::default(), Vec::new());
        for (place, (names, users, is_leftover)) in images.into_iter().enumerate() {
            let mut record = Record::new(id(place), place.to_string());
            record.names.extend(names.iter().map(|name| ((*name).to_owned(), String::new())));
            record.users.extend(users.iter().map(|name| (*name).to_owned()));
            refs.images.insert(id(place), record);
            expected.extend(is_leftover.then_some(id(place)));
        }
        let needs = [(id(6), vec![Holder::Service("shop_web".to_owned())])].into();
        assert_eq!(superseded(&refs, &needs), expected);
    }
}
