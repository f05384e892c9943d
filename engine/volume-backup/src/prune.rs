//! Freeing the space that no snapshot uses, and removing damaged blobs, under the exclusive lock.
//!
//! A pack goes only after all index files that list it, and those only after their replacements are stored. So at each
//! moment the index lists every used blob, and only packs that exist.

use std::collections::{HashMap, HashSet};

use parking_lot::Mutex;

use crate::blob::BlobReader;
use crate::error::Error;
use crate::id::Id;
use crate::index::{BlobKind, FILE_BLOBS, Index, IndexFile, Place};
use crate::lock::Lock;
use crate::pack::Packer;
use crate::snapshot::Snapshots;
use crate::storage::{Kind, Name};
use crate::survey::Survey;
use crate::threads::for_each;
use crate::vault::Vault;

/// The files that are removed between two checks of the lock.
const REMOVALS_PER_CHECK: usize = 256;

/// The bytes of a blob's entry in the header of its pack.
const HEADER_ENTRY_BYTES: u64 = 41;

pub(crate) fn free(vault: &Vault, snapshots: &Snapshots, lock: &Lock) -> Result<(), Error> {
    vault.storage.remove_leftovers()?;
    let index = load_repaired(vault, lock)?;
    // Any damage ends it here: a blob that seems unused may belong to a tree that cannot be read.
    let used = used_blobs(vault, snapshots, &index)?;
    let mut used_bytes = vec![0; index.packs.len()];
    for place in used.values() {
        used_bytes[place.pack as usize] += u64::from(place.length) + HEADER_ENTRY_BYTES;
    }
    let packs = || index.packs.iter().zip(&used_bytes);
    let unused: HashSet<Id> = packs().filter(|(_, used)| **used == 0).map(|((id, _), _)| *id).collect();
    let wasteful: HashSet<Id> =
        packs().filter(|((_, size), used)| **used > 0 && **used * 2 < *size).map(|((id, _), _)| *id).collect();

    // The steps that need the least room come first, because the disk may be full.
    let mut unlisted = vault.storage.list(Kind::Pack)?;
    unlisted.retain(|id| index.number_of(*id).is_none());
    remove(vault, lock, Kind::Pack, &unlisted)?;
    retire(vault, lock, &index.files, &unused)?;
    if wasteful.is_empty() {
        return Ok(());
    }
    let mut moving: HashMap<u32, Vec<(Place, Id, BlobKind)>> = HashMap::new();
    for ((kind, id), place) in used.into_iter().filter(|(_, place)| wasteful.contains(&index.pack_of(*place))) {
        moving.entry(place.pack).or_default().push((place, id, kind));
    }
    let packer = Packer::new(vault);
    for_each(&moving.into_values().collect::<Vec<_>>(), |blobs| {
        BlobReader::new(vault, &index).read_all(&mut blobs.clone(), |same, sealed, _| {
            same.iter().try_for_each(|&(place, id, kind)| {
                packer.add(kind, id, sealed, Some(place.uncompressed_length).filter(|length| *length > 0))
            })
        })
    })?;
    packer.finish()?;
    retire(vault, lock, &vault.storage.list(Kind::Index)?, &wasteful)
}

/// The index, after its damaged files are replaced.
fn load_repaired(vault: &Vault, lock: &Lock) -> Result<Index, Error> {
    let index = Index::load(vault)?;
    if index.damaged.is_empty() {
        return Ok(index);
    }
    let mut file = IndexFile::default();
    for (number, pack) in (1..).zip(&index.recovered) {
        file.packs.push(pack.clone());
        if file.blobs() >= FILE_BLOBS || number == index.recovered.len() {
            vault.add(Kind::Index, &std::mem::take(&mut file))?;
        }
    }
    remove(vault, lock, Kind::Index, &index.damaged)?;
    Index::load(vault)
}

/// The packs whose content does not match their names.
pub(crate) fn damaged_packs(vault: &Vault) -> Result<HashSet<Id>, Error> {
    let damaged = Mutex::new(HashSet::new());
    for_each(&Index::load(vault)?.packs, |&(id, size)| {
        match vault.storage.read(Name::File(Kind::Pack, id), size as usize) {
            Err(Error::Damaged { .. }) => _ = damaged.lock().insert(id),
            read => _ = read?,
        }
        Ok(())
    })?;
    Ok(damaged.into_inner())
}

/// Moves the intact blobs of these packs into new ones, and removes them. So only a blob that fails its own check is lost.
pub(crate) fn salvage(vault: &Vault, lock: &Lock, packs: &HashSet<Id>) -> Result<(), Error> {
    let index = load_repaired(vault, lock)?;
    let (packer, mut reader) = (Packer::new(vault), BlobReader::new(vault, &index));
    for &file in &index.files {
        for pack in IndexFile::read(vault, file)?.packs.iter().filter(|pack| packs.contains(&pack.id)) {
            let number = index.number_of(pack.id).expect("the index was read from this file");
            for blob in &pack.blobs {
                let keep =
                    |_: &[_], sealed: &[u8], _: &[u8]| packer.add(blob.kind, blob.id, sealed, blob.uncompressed_length);
                match reader.read_all(&mut [(blob.place(number), blob.id, ())], keep) {
                    Err(Error::Damaged { .. }) => {}
                    kept => kept?,
                }
            }
        }
    }
    packer.finish()?;
    retire(vault, lock, &vault.storage.list(Kind::Index)?, packs)
}

/// The blobs of all snapshots, also of those that are not orch's.
fn used_blobs(vault: &Vault, snapshots: &Snapshots, index: &Index) -> Result<HashMap<(BlobKind, Id), Place>, Error> {
    let snapshots = snapshots.list(vault)?;
    let read: HashSet<Id> = snapshots.iter().map(|snapshot| snapshot.id).collect();
    if let Some(id) = vault.storage.list(Kind::Snapshot)?.into_iter().find(|id| !read.contains(id)) {
        return Err(vault.storage.damaged(Name::File(Kind::Snapshot, id), "it is listed, but cannot be read"));
    }
    let (mut survey, mut used) = (Survey::new(BlobReader::new(vault, index)), HashMap::new());
    for snapshot in snapshots {
        survey.walk(snapshot.tree, |kind, id, place| {
            used.insert((kind, id), place);
        })?;
    }
    Ok(used)
}

/// Takes the packs out of the index and removes them. Small index files are merged on the way.
fn retire(vault: &Vault, lock: &Lock, files: &[Id], packs: &HashSet<Id>) -> Result<(), Error> {
    let (mut listed, mut merged, mut replaced) = (HashSet::new(), IndexFile::default(), Vec::new());
    let mut has_changed = false;
    for &id in files {
        let mut file = IndexFile::read(vault, id)?;
        let count = file.packs.len();
        // A killed removal leaves a pack in two files.
        file.packs.retain(|pack| !packs.contains(&pack.id) && listed.insert(pack.id));
        if file.packs.len() == count && file.blobs() >= FILE_BLOBS / 2 {
            continue;
        }
        has_changed |= file.packs.len() < count || !replaced.is_empty();
        replaced.push(id);
        for pack in file.packs {
            merged.packs.push(pack);
            if merged.blobs() >= FILE_BLOBS {
                vault.add(Kind::Index, &std::mem::take(&mut merged))?;
                has_changed = true;
            }
        }
    }
    if has_changed {
        if !merged.packs.is_empty() {
            vault.add(Kind::Index, &merged)?;
        }
        remove(vault, lock, Kind::Index, &replaced)?;
    }
    remove(vault, lock, Kind::Pack, &packs.iter().copied().collect::<Vec<_>>())
}

fn remove(vault: &Vault, lock: &Lock, kind: Kind, files: &[Id]) -> Result<(), Error> {
    files.chunks(REMOVALS_PER_CHECK).try_for_each(|files| {
        lock.check()?;
        for_each(files, |id| vault.storage.remove(kind, *id))
    })
}
