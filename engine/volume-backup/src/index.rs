//! The index: in which pack each blob is.

use std::collections::HashMap;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::cipher::OVERHEAD_BYTES;
use crate::error::Error;
use crate::id::Id;
use crate::json;
use crate::storage::{Kind, Name};
use crate::threads::for_each;
use crate::vault::Vault;

/// About 1.5 GB of memory, for 25 TB in large files or for as many small files.
const MAX_BLOBS: usize = 25_000_000;

/// The blobs at which an index file is closed. Its JSON then has about 2.5 MB.
pub(crate) const FILE_BLOBS: usize = 20_000;

/// The largest tree: a folder with about 1.5 million entries, or with 7 TB in its own files.
pub(crate) const MAX_TREE_BYTES: usize = 512 << 20;

/// restic's largest blob of data has 8 MiB. The rest is room for other writers, and for data that compression inflates.
const MAX_DATA_BYTES: usize = 32 << 20;

/// restic's limit for the header of a pack.
const MAX_HEADER_BYTES: u64 = 16 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum BlobKind {
    Data,
    Tree,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct IndexFile {
    #[serde(deserialize_with = "json::nullable")]
    pub(crate) packs: Vec<IndexedPack>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct IndexedPack {
    pub(crate) id: Id,
    #[serde(deserialize_with = "json::nullable")]
    pub(crate) blobs: Vec<IndexedBlob>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct IndexedBlob {
    pub(crate) id: Id,
    #[serde(rename = "type")]
    pub(crate) kind: BlobKind,
    pub(crate) offset: u32,
    /// With encryption.
    pub(crate) length: u32,
    /// Only for a compressed blob.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) uncompressed_length: Option<u32>,
}

impl IndexedBlob {
    /// Whether its lengths are within the limits.
    pub(crate) fn is_valid(&self) -> bool {
        let limit = if self.kind == BlobKind::Tree { MAX_TREE_BYTES } else { MAX_DATA_BYTES };
        (OVERHEAD_BYTES..=limit + OVERHEAD_BYTES).contains(&(self.length as usize))
            && self.uncompressed_length.is_none_or(|length| length as usize <= limit)
    }

    /// Its place, if its pack has this position in [`Index::packs`].
    pub(crate) fn place(&self, pack: u32) -> Place {
        Place {
            pack,
            offset: self.offset,
            length: self.length,
            uncompressed_length: self.uncompressed_length.unwrap_or(0),
        }
    }
}

impl IndexFile {
    pub(crate) fn blobs(&self) -> usize {
        self.packs.iter().map(|pack| pack.blobs.len()).sum()
    }

    /// Reads a file whose lengths are all within the limits.
    pub(crate) fn read(vault: &Vault, id: Id) -> Result<Self, Error> {
        let damaged = |reason| vault.storage.damaged(Name::File(Kind::Index, id), reason);
        let file: Self = vault.read(Kind::Index, id)?.ok_or_else(|| damaged("it is missing"))?;
        if !file.packs.iter().flat_map(|pack| &pack.blobs).all(IndexedBlob::is_valid) {
            return Err(damaged("it lists a blob that is too large or too small"));
        }
        Ok(file)
    }
}

/// The blobs of a pack of this size by its own header, which its last four bytes measure; `None` = that is damaged.
fn read_header(vault: &Vault, id: Id, size: u64) -> Result<Option<IndexedPack>, Error> {
    let Some(end) = size.checked_sub(4) else { return Ok(None) };
    let length = take_number(&mut &*vault.storage.read_pack(id, end, 4)?).map_or(0, u64::from);
    if !(OVERHEAD_BYTES as u64..=end.min(MAX_HEADER_BYTES)).contains(&length) {
        return Ok(None);
    }
    let header = vault.cipher.open(&vault.storage.read_pack(id, end - length, length as usize)?);
    Ok(header.and_then(|header| parse_header(&header)).map(|blobs| IndexedPack { id, blobs }))
}

fn take_number(bytes: &mut &[u8]) -> Option<u32> {
    bytes.split_off(..4)?.try_into().ok().map(u32::from_le_bytes)
}

fn parse_header(mut header: &[u8]) -> Option<Vec<IndexedBlob>> {
    let (mut blobs, mut offset) = (Vec::new(), 0);
    while let Some(&flags) = header.split_off_first() {
        let kind = *[BlobKind::Data, BlobKind::Tree].get(usize::from(flags & !2))?;
        let length = take_number(&mut header)?;
        let uncompressed_length = if flags & 2 == 0 { None } else { Some(take_number(&mut header)?) };
        let id = Id(header.split_off(..32)?.try_into().ok()?);
        blobs.push(Some(IndexedBlob { id, kind, offset, length, uncompressed_length }).filter(IndexedBlob::is_valid)?);
        offset = offset.checked_add(length)?;
    }
    Some(blobs)
}

/// Where a blob is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    /// A position in [`Index::packs`].
    pub(crate) pack: u32,
    pub(crate) offset: u32,
    pub(crate) length: u32,
    /// 0 without compression.
    pub(crate) uncompressed_length: u32,
}

impl Place {
    pub(crate) fn end(self) -> u64 {
        u64::from(self.offset) + u64::from(self.length)
    }

    pub(crate) fn plain_length(self) -> u64 {
        match self.uncompressed_length {
            0 => u64::from(self.length) - OVERHEAD_BYTES as u64,
            length => length.into(),
        }
    }
}

#[derive(Default)]
pub(crate) struct Index {
    /// The index files that it was read from.
    pub(crate) files: Vec<Id>,
    /// The index files whose content does not match their names.
    pub(crate) damaged: Vec<Id>,
    /// The packs that only those may list, from their own headers.
    pub(crate) recovered: Vec<IndexedPack>,
    /// The packs that the files name, and their sizes in the storage: 0 for a missing one.
    pub(crate) packs: Vec<(Id, u64)>,
    numbers: HashMap<Id, u32>,
    /// For data, and for trees.
    places: [HashMap<Id, Place>; 2],
}

impl Index {
    /// One damaged file must not make all backups useless, so the headers of the packs stand in for it.
    pub(crate) fn load(vault: &Vault) -> Result<Self, Error> {
        // A pack is written before its index file, so this order finds the packs of all listed files.
        let mut files = vault.storage.list(Kind::Index)?;
        let sizes = vault.storage.sizes(Kind::Pack)?;
        let index = Mutex::new(Self::default());
        let add = |packs: &[IndexedPack]| {
            let mut index = index.lock();
            for pack in packs {
                index.add(pack, sizes.binary_search_by_key(&pack.id, |(id, _)| *id).map_or(0, |at| sizes[at].1));
            }
            if index.packs.len() + index.places.iter().map(HashMap::len).sum::<usize>() > MAX_BLOBS {
                return Err(vault.storage.damaged(Kind::Index.folder(), format!("it has more than {MAX_BLOBS} blobs")));
            }
            Ok(())
        };
        for_each(&files, |&id| match IndexFile::read(vault, id) {
            Err(Error::Damaged { .. }) if vault.is_corrupt(Kind::Index, id) => {
                index.lock().damaged.push(id);
                Ok(())
            }
            file => add(&file?.packs),
        })?;
        let unlisted = {
            let index = index.lock();
            files.retain(|id| !index.damaged.contains(id));
            Vec::from_iter(sizes.iter().filter(|(id, _)| !index.damaged.is_empty() && index.number_of(*id).is_none()))
        };
        for_each(&unlisted, |&&(id, size)| {
            let Some(pack) = read_header(vault, id, size)? else { return Ok(()) };
            add(std::slice::from_ref(&pack)).map(|()| index.lock().recovered.push(pack))
        })?;
        Ok(Self { files, ..std::mem::take(&mut *index.lock()) })
    }

    pub(crate) fn add(&mut self, pack: &IndexedPack, size: u64) {
        let number = *self.numbers.entry(pack.id).or_insert_with(|| {
            self.packs.push((pack.id, size));
            (self.packs.len() - 1) as u32
        });
        for blob in &pack.blobs {
            let place = blob.place(number);
            // Of two copies, one that exists wins. Then the larger pack does, so that the choice is always the same.
            let rank = |place: &Place| {
                let (pack, size) = self.packs[place.pack as usize];
                (place.end() <= size, size, pack)
            };
            let known = self.places[blob.kind as usize].entry(blob.id).or_insert(place);
            if *known != place && rank(&place) > rank(known) {
                *known = place;
            }
        }
    }

    pub(crate) fn number_of(&self, pack: Id) -> Option<u32> {
        self.numbers.get(&pack).copied()
    }

    pub(crate) fn pack_of(&self, place: Place) -> Id {
        self.packs[place.pack as usize].0
    }

    /// Whether the blob is listed, and its pack exists.
    pub(crate) fn has(&self, kind: BlobKind, id: Id) -> bool {
        self.places[kind as usize].get(&id).is_some_and(|place| place.end() <= self.packs[place.pack as usize].1)
    }

    /// The place of a blob that must exist.
    pub(crate) fn find(&self, vault: &Vault, kind: BlobKind, id: Id) -> Result<Place, Error> {
        let Some(&place) = self.places[kind as usize].get(&id) else {
            return Err(vault.storage.damaged(Kind::Index.folder(), format!("no file in it lists the blob {id}")));
        };
        match self.packs[place.pack as usize] {
            (_, size) if place.end() <= size => Ok(place),
            (pack, 0) => Err(vault.storage.damaged(Name::File(Kind::Pack, pack), "it is missing or empty")),
            (pack, _) => Err(vault.storage.damaged(Name::File(Kind::Pack, pack), "it is too short")),
        }
    }
}
