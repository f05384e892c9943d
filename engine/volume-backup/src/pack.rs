//! Writing blobs: threads compress and encrypt them into packs, and index files follow the packs that they list.

use std::collections::HashSet;

use parking_lot::Mutex;
use zstd::bulk::Compressor;

use crate::cipher::OVERHEAD_BYTES;
use crate::error::Error;
use crate::id::Id;
use crate::index::{BlobKind, FILE_BLOBS, Index, IndexFile, IndexedBlob, IndexedPack};
use crate::storage::Kind;
use crate::threads::{Queue, pipeline};
use crate::vault::{COMPRESSION_LEVEL, Vault};

/// The size at which a pack is closed. Up to six are in memory at once.
const PACK_BYTES: usize = 8 << 20;

/// Untouched pages cost nothing. glibc returns a buffer of this size to the kernel; it would keep smaller ones in the
/// arena of each worker, which doubles the peak.
const PACK_BUFFER_BYTES: usize = 33 << 20;

/// An index file is written after this many packs at the latest, so a killed push sends at most 0.5 GB again.
const INDEX_FILE_PACKS: usize = 64;

/// Small blobs go to a worker together, because waking it costs more than encrypting one.
const BATCH_BYTES: usize = 256 << 10;
const BATCH_BLOBS: usize = 512;

/// A pack that is being filled.
#[derive(Default)]
struct Draft {
    content: Vec<u8>,
    blobs: Vec<IndexedBlob>,
}

/// Collects encrypted blobs from several threads, and stores the packs.
pub(crate) struct Packer<'a> {
    vault: &'a Vault,
    /// For data, and for trees: the format does not mix them.
    drafts: [Mutex<Draft>; 2],
    /// Stored packs that no index file lists yet.
    unlisted: Mutex<IndexFile>,
    /// All stored packs, with their sizes.
    stored: Mutex<Vec<(IndexedPack, u64)>>,
}

impl<'a> Packer<'a> {
    pub(crate) fn new(vault: &'a Vault) -> Self {
        Self { vault, drafts: Default::default(), unlisted: Mutex::default(), stored: Mutex::default() }
    }

    pub(crate) fn add(&self, kind: BlobKind, id: Id, sealed: &[u8], plain_length: Option<u32>) -> Result<(), Error> {
        let mut draft = self.drafts[kind as usize].lock();
        if draft.content.is_empty() {
            draft.content.reserve(PACK_BUFFER_BYTES);
        }
        // A pack is closed at 8 MiB, and a blob has at most 512 MiB.
        let (offset, length) = (draft.content.len() as u32, sealed.len() as u32);
        draft.blobs.push(IndexedBlob { id, kind, offset, length, uncompressed_length: plain_length });
        draft.content.extend_from_slice(sealed);
        if draft.content.len() < PACK_BYTES && draft.blobs.len() < FILE_BLOBS {
            return Ok(());
        }
        let full = std::mem::take(&mut *draft);
        drop(draft);
        self.store(full)
    }

    fn store(&self, Draft { mut content, blobs }: Draft) -> Result<(), Error> {
        let mut header = Vec::new();
        for blob in &blobs {
            header.push(blob.kind as u8 | u8::from(blob.uncompressed_length.is_some()) << 1);
            header.extend(blob.length.to_le_bytes());
            header.extend(blob.uncompressed_length.iter().flat_map(|length| length.to_le_bytes()));
            header.extend(blob.id.0);
        }
        self.vault.cipher.seal_into(&header, &mut content);
        content.extend(((header.len() + OVERHEAD_BYTES) as u32).to_le_bytes());
        let size = content.len() as u64;
        let pack = IndexedPack { id: self.vault.storage.add(Kind::Pack, content)?, blobs };
        self.stored.lock().push((pack.clone(), size));
        let mut unlisted = self.unlisted.lock();
        unlisted.packs.push(pack);
        if unlisted.packs.len() < INDEX_FILE_PACKS && unlisted.blobs() < FILE_BLOBS {
            return Ok(());
        }
        let full = std::mem::take(&mut *unlisted);
        drop(unlisted);
        self.vault.add(Kind::Index, &full).map(drop)
    }

    /// Stores the rest, and returns all new packs.
    pub(crate) fn finish(self) -> Result<Vec<(IndexedPack, u64)>, Error> {
        for draft in &self.drafts {
            let draft = std::mem::take(&mut *draft.lock());
            if !draft.blobs.is_empty() {
                self.store(draft)?;
            }
        }
        let unlisted = self.unlisted.lock();
        if !unlisted.packs.is_empty() {
            self.vault.add(Kind::Index, &*unlisted)?;
        }
        Ok(std::mem::take(&mut *self.stored.lock()))
    }
}

type Batch = Vec<(BlobKind, Id, Vec<u8>)>;

/// Takes blobs, and stores those that the repository lacks.
pub(crate) struct BlobWriter<'a> {
    index: &'a Index,
    queue: &'a Queue<'a, Batch>,
    added: HashSet<(BlobKind, Id)>,
    batch: Batch,
    batch_bytes: usize,
}

impl BlobWriter<'_> {
    pub(crate) fn has(&self, kind: BlobKind, id: Id) -> bool {
        self.index.has(kind, id) || self.added.contains(&(kind, id))
    }

    pub(crate) fn add(&mut self, kind: BlobKind, content: Vec<u8>) -> Result<Id, Error> {
        let id = Id::of(&content);
        if !self.index.has(kind, id) && self.added.insert((kind, id)) {
            self.batch_bytes += content.len();
            self.batch.push((kind, id, content));
            if self.batch_bytes >= BATCH_BYTES || self.batch.len() >= BATCH_BLOBS {
                self.flush()?;
            }
        }
        Ok(id)
    }

    fn flush(&mut self) -> Result<(), Error> {
        self.batch_bytes = 0;
        self.queue.send(std::mem::take(&mut self.batch))
    }
}

/// What a worker keeps between blobs.
#[derive(Default)]
struct Sealer {
    compressor: Option<Compressor<'static>>,
    compressed: Vec<u8>,
    sealed: Vec<u8>,
}

impl Sealer {
    /// Whether `self.compressed` now holds a shorter form of the content.
    fn compress(&mut self, content: &[u8]) -> bool {
        if self.compressor.is_none() {
            self.compressor = Compressor::new(COMPRESSION_LEVEL).ok();
        }
        self.compressed.clear();
        self.compressed.reserve(zstd::zstd_safe::compress_bound(content.len()));
        let length = self.compressor.as_mut().map(|zstd| zstd.compress_to_buffer(content, &mut self.compressed));
        matches!(length, Some(Ok(length)) if length < content.len())
    }
}

/// Runs `produce` with a writer. On success, all its blobs are stored, and the returned packs are in index files.
pub(crate) fn write_blobs<T>(
    vault: &Vault,
    index: &Index,
    produce: impl FnOnce(&mut BlobWriter<'_>) -> Result<T, Error>,
) -> Result<(T, Vec<(IndexedPack, u64)>), Error> {
    let packer = Packer::new(vault);
    let seal = |sealer: &mut Sealer, batch: Batch| {
        for (kind, id, content) in batch {
            let plain_length = (vault.compresses && sealer.compress(&content)).then_some(content.len() as u32);
            let text = if plain_length.is_some() { &sealer.compressed } else { &content };
            sealer.sealed.clear();
            vault.cipher.seal_into(text, &mut sealer.sealed);
            drop(content);
            packer.add(kind, id, &sealer.sealed, plain_length)?;
        }
        Ok(())
    };
    let produced = pipeline(seal, |queue| {
        let mut writer = BlobWriter { index, queue, added: HashSet::new(), batch: Vec::new(), batch_bytes: 0 };
        let produced = produce(&mut writer)?;
        writer.flush().map(|()| produced)
    })?;
    Ok((produced, packer.finish()?))
}
