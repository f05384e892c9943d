//! Reading blobs. Each is checked against its tag and its ID.

use std::collections::VecDeque;

use zstd::bulk::Decompressor;

use crate::error::Error;
use crate::id::Id;
use crate::index::{BlobKind, Index, Place};
use crate::storage::{Kind, Name};
use crate::vault::Vault;

/// Unwanted bytes between two blobs that are cheaper to read than another request is.
const MAX_REMOTE_GAP_BYTES: u64 = 256 << 10;
const MAX_LOCAL_GAP_BYTES: u64 = 4 << 10;

/// The most that one request for several blobs holds in memory.
const MAX_RANGE_BYTES: u64 = 8 << 20;

/// A server is asked for this much around a tree: the trees of one backup lie together, and are read one by one.
const WINDOW_BYTES: u64 = 512 << 10;

/// A backup's trees are spread over the packs of the earlier backups in which they last changed.
const MAX_WINDOWS: usize = 24;

pub(crate) struct BlobReader<'a> {
    pub(crate) vault: &'a Vault,
    pub(crate) index: &'a Index,
    decompressor: Decompressor<'static>,
    /// Pack, offset and bytes; the last used one first.
    windows: VecDeque<(u32, u64, Vec<u8>)>,
}

impl<'a> BlobReader<'a> {
    pub(crate) fn new(vault: &'a Vault, index: &'a Index) -> Self {
        Self { vault, index, decompressor: Decompressor::default(), windows: VecDeque::new() }
    }

    pub(crate) fn find(&self, kind: BlobKind, id: Id) -> Result<Place, Error> {
        self.index.find(self.vault, kind, id)
    }

    /// The path of the pack, with the repository's location.
    pub(crate) fn file_of(&self, place: Place) -> String {
        self.vault.storage.path(Name::File(Kind::Pack, self.index.pack_of(place)))
    }

    pub(crate) fn read(&mut self, id: Id, place: Place) -> Result<Vec<u8>, Error> {
        let (pack, size) = self.index.packs[place.pack as usize];
        let (offset, length) = (u64::from(place.offset), place.length as usize);
        if !self.vault.storage.is_remote || length as u64 > WINDOW_BYTES {
            let sealed = self.vault.storage.read_pack(pack, offset, length)?;
            return self.open(id, place, &sealed);
        }
        let covers = |(pack, start, bytes): &(u32, u64, Vec<u8>)| {
            *pack == place.pack && *start <= offset && place.end() <= start + bytes.len() as u64
        };
        let window = match self.windows.iter().position(covers).and_then(|at| self.windows.remove(at)) {
            Some(window) => window,
            None => {
                let start = offset - offset % WINDOW_BYTES;
                let end = (start + WINDOW_BYTES).min(size).max(place.end());
                (place.pack, start, self.vault.storage.read_pack(pack, start, (end - start) as usize)?)
            }
        };
        let content = self.open(id, place, &window.2[(offset - window.1) as usize..][..length]);
        self.windows.truncate(MAX_WINDOWS - 1);
        self.windows.push_front(window);
        content
    }

    /// Reads many blobs with few requests. `take` gets the items of one blob, its encrypted bytes, and its content.
    pub(crate) fn read_all<T>(
        &mut self,
        wanted: &mut [(Place, Id, T)],
        mut take: impl FnMut(&[(Place, Id, T)], &[u8], &[u8]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        wanted.sort_by_key(|(place, id, _)| (*place, *id));
        let gap = if self.vault.storage.is_remote { MAX_REMOTE_GAP_BYTES } else { MAX_LOCAL_GAP_BYTES };
        let mut rest = &*wanted;
        while let Some(&(first, ..)) = rest.first() {
            let (start, mut end, mut count) = (u64::from(first.offset), first.end(), 1);
            while let Some((next, ..)) = rest.get(count)
                && next.pack == first.pack
                && u64::from(next.offset) <= end + gap
                && next.end() <= end.max(start + MAX_RANGE_BYTES)
            {
                (end, count) = (end.max(next.end()), count + 1);
            }
            let bytes = self.vault.storage.read_pack(self.index.pack_of(first), start, (end - start) as usize)?;
            for same in rest[..count].chunk_by(|a, b| (a.0, a.1) == (b.0, b.1)) {
                let (place, id, _) = same[0];
                let sealed = &bytes[(place.offset - first.offset) as usize..][..place.length as usize];
                take(same, sealed, &self.open(id, place, sealed)?)?;
            }
            rest = &rest[count..];
        }
        Ok(())
    }

    fn open(&mut self, id: Id, place: Place, sealed: &[u8]) -> Result<Vec<u8>, Error> {
        let mut content = self.vault.cipher.open(sealed).ok_or("does not decrypt");
        if place.uncompressed_length > 0 {
            content = content.and_then(|compressed| {
                let mut plain = Vec::with_capacity(place.uncompressed_length as usize);
                self.decompressor.decompress_to_buffer(&compressed, &mut plain).or(Err("does not decompress"))?;
                Ok(plain)
            });
        }
        let is_right = |content: &[u8]| content.len() as u64 == place.plain_length() && Id::of(content) == id;
        content
            .and_then(|content| if is_right(&content) { Ok(content) } else { Err("has another content") })
            .map_err(|reason| Error::Damaged { file: self.file_of(place), reason: format!("the blob {id} {reason}") })
    }
}
