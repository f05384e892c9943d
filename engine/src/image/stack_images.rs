//! Removes the images that stacks have left, while the disk still has room for the next one.
//!
//! With a tag for each commit, or a name for each job of CI, every image keeps its name. So an image goes, the least recently used first,
//! if nothing holds it and a stack has pulled or built it. What a person has asked for by name stays.

use std::collections::BTreeSet;

use orch_oci::{Digest, Reference, chains};

use super::disk_space::DiskSpace;
use super::eviction::{FreedSpace, IDLE_MS, MAX_RESERVE_BYTES};
use super::{ImageError, ImageStore, Needs, Origin, Record, Refs, store};
use crate::holds::Holder;

/// Whether too little would be free after `wanted` more bytes: less than a quarter of the disk, or than [`MAX_RESERVE_BYTES`] if that is
/// smaller. Also true with less than a tenth of the inodes free. The margin is wide because a build does not know how much it will write.
fn lacks_room(disk: &DiskSpace, wanted: u64) -> bool {
    let room = (disk.bytes / 4).min(MAX_RESERVE_BYTES);
    disk.free_bytes < wanted.saturating_add(room) || disk.free_files < disk.files / 10
}

/// Whether an image that nothing holds may go, after this time without use.
fn is_left_by_stack(refs: &Refs, record: &Record, idle_ms: u64) -> bool {
    match record.origin {
        Origin::Person => false,
        // Its stack may still pull or build other images before it starts.
        Origin::Stack => record.was_deployed || idle_ms >= IDLE_MS,
        // No stack can build it again. So it goes only if a registry has it, or a newer one has taken its place.
        Origin::Unknown => {
            record.was_deployed && (!record.digests.is_empty() || record.is_leftover || has_newer_tag(refs, record))
        }
    }
}

fn has_newer_tag(refs: &Refs, record: &Record) -> bool {
    let repositories = |record: &Record| -> BTreeSet<String> {
        record.names.keys().filter_map(|name| Some(Reference::parse(name).ok()?.repository())).collect()
    };
    let added = |record: &Record| record.added.parse::<jiff::Timestamp>().ok();

    let (own_repositories, own_time) = (repositories(record), added(record));
    let mut newer = refs.images.values().filter(|other| other.was_deployed && added(other) > own_time);
    newer.any(|other| !repositories(other).is_disjoint(&own_repositories))
}

/// The images that may go, the least recently used first. Times are milliseconds since the epoch.
fn left_by_stacks(refs: &Refs, needs: &Needs, last_use: impl Fn(Digest) -> u64, now: u64) -> Vec<Digest> {
    let variants = refs.kept_variants();

    let mut found = Vec::new();
    for (id, record) in refs.images.iter().filter(|(id, _)| !needs.contains_key(id) && !variants.contains(id)) {
        let used_at = last_use(*id);
        if is_left_by_stack(refs, record, now.saturating_sub(used_at)) {
            found.push((used_at, &record.added, *id));
        }
    }

    found.sort();
    found.into_iter().map(|(.., id)| id).collect()
}

impl ImageStore {
    /// Records who has asked for an image. A person's wish stays, also when a stack asks later.
    pub fn note_origin(&self, id: Digest, origin: Origin) -> Result<(), ImageError> {
        self.change_records([id], |record| record.origin < origin, |record| record.origin = origin)
    }

    /// Records that a stack has these images now.
    pub fn note_deployed(&self, ids: impl IntoIterator<Item = Digest>) -> Result<(), ImageError> {
        let is_news = |record: &Record| !record.was_deployed && record.origin != Origin::Person;
        self.change_records(ids, is_news, |record| record.was_deployed = true)
    }

    /// The same for the images of all services: some have no container on this node.
    pub(super) fn note_images_of_services(&self, needs: &Needs) -> Result<(), ImageError> {
        let is_service = |holder: &Holder| matches!(holder, Holder::Service(_) | Holder::Rollback(_) | Holder::Stacks);
        self.note_deployed(needs.iter().filter(|(_, holders)| holders.iter().any(is_service)).map(|(id, _)| *id))
    }

    /// Writes the list only if a record `needs_change`.
    fn change_records(
        &self,
        ids: impl IntoIterator<Item = Digest>,
        needs_change: impl Fn(&Record) -> bool,
        change: impl Fn(&mut Record),
    ) -> Result<(), ImageError> {
        let mut state = self.state();
        let ids: BTreeSet<Digest> =
            ids.into_iter().filter(|id| state.refs.images.get(id).is_some_and(&needs_change)).collect();
        if ids.is_empty() {
            return Ok(());
        }

        let mut refs = state.refs.clone();
        refs.images.iter_mut().filter(|(id, _)| ids.contains(id)).for_each(|(_, record)| change(record));
        self.write_refs(&mut state, refs)
    }

    /// Removes images that stacks have left until there is room, each with the entries of the build cache that only it has used.
    pub(super) fn remove_stack_images(
        &self,
        needs: &Needs,
        wanted: u64,
        now: u64,
        freed: &mut FreedSpace,
    ) -> Result<(), ImageError> {
        if !lacks_room(&freed.disk_space, wanted) {
            return Ok(());
        }

        let images = left_by_stacks(&self.state().refs, needs, |id| self.blobs.last_use(id, now), now);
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

    const NOW_MS: u64 = 1_000 * IDLE_MS;

    #[test]
    fn images_of_stacks_go_the_least_recently_used_first_and_those_of_people_stay() {
        use Origin::{Person, Stack, Unknown};
        // In the order of their arrival: name, origin, whether it was deployed, minutes without use.
        let images = [
            ("of-a-finished-job", Stack, true, 1),
            ("of-a-stack-that-is-down", Stack, true, 500),
            ("built-long-ago", Stack, false, 61),
            ("about-to-start", Stack, false, 59),
            ("held", Stack, true, 900),
            ("pulled-by-a-person", Person, true, 900),
            ("shop:1", Unknown, true, 30),
            ("shop:2", Unknown, true, 20),
            ("shop:never-deployed", Unknown, false, 900),
        ];
        let id = |name: &str| Digest::of(name.as_bytes());
        let mut refs = Refs::default();
        for (place, (name, origin, was_deployed, _)) in images.into_iter().enumerate() {
            let mut record = Record::new(id(name), format!("2026-01-01T00:00:0{place}Z"));
            record.names.insert(format!("docker.io/library/{name}"), name.to_owned());
            (record.origin, record.was_deployed) = (origin, was_deployed);
            refs.images.insert(id(name), record);
        }
        let last_use = |of| NOW_MS - images.iter().find(|image| id(image.0) == of).unwrap().3 * 60_000;
        let needs = [(id("held"), vec![Holder::Stacks])].into();

        let expected = ["of-a-stack-that-is-down", "built-long-ago", "shop:1", "of-a-finished-job"];
        assert_eq!(left_by_stacks(&refs, &needs, last_use, NOW_MS), expected.map(id));
    }

    #[test]
    fn list_of_0_4_keeps_second_names_and_loses_its_users() {
        let [one, two] = [b"1", b"2"].map(|bytes| Digest::of(bytes));
        let record = |id, names| {
            format!(r#""{id}": {{"manifest": "{id}", "added": "", "names": {{{names}}}, "users": ["a_b"]}}"#)
        };
        let records = [record(one, r#""a": "a""#), record(two, r#""b": "b", "c": "c""#)].join(",");
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, format!(r#"{{"version": 1, "images": {{{records}}}}}"#)).unwrap();

        let super::super::refs::Stored::Whole(refs) = Refs::read(file.path()).unwrap() else { panic!("it is whole") };

        let read = [one, two].map(|id| (refs.images[&id].origin, refs.images[&id].was_deployed));
        assert_eq!(read, [(Origin::Unknown, true), (Origin::Person, true)]);
        assert!(!serde_json::to_string(&refs.images).unwrap().contains("users"));
    }
}
