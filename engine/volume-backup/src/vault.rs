//! The encrypted JSON files of an open repository: locks, snapshots and index files.

use std::io::Read;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::cipher::Cipher;
use crate::error::Error;
use crate::id::Id;
use crate::json;
use crate::storage::{Kind, Name, Storage};

/// The first byte of a compressed file. JSON never begins with it.
const COMPRESSED: u8 = 2;

/// zstd's default: about 300 MB/s a core.
pub(crate) const COMPRESSION_LEVEL: i32 = 3;

/// restic's largest index files have about 20 MB.
const MAX_INDEX_BYTES: usize = 64 << 20;

/// Only a snapshot of restic with very many paths comes near it.
const MAX_SNAPSHOT_BYTES: usize = 16 << 20;

/// A lock, a key and `config` each have a few hundred bytes.
pub(crate) const MAX_SMALL_FILE_BYTES: usize = 64 << 10;

pub(crate) struct Vault {
    pub(crate) storage: Storage,
    pub(crate) cipher: Cipher,
    /// Version 1 of the format has no compression.
    pub(crate) compresses: bool,
}

fn max_bytes(kind: Kind) -> usize {
    match kind {
        Kind::Index => MAX_INDEX_BYTES,
        Kind::Snapshot => MAX_SNAPSHOT_BYTES,
        Kind::Key | Kind::Lock | Kind::Pack => MAX_SMALL_FILE_BYTES,
    }
}

impl Vault {
    /// Whether a file exists, and its content does not match its name.
    pub(crate) fn is_corrupt(&self, kind: Kind, id: Id) -> bool {
        self.storage.is_corrupt(kind, id, max_bytes(kind))
    }

    /// `None` if the file is missing.
    pub(crate) fn read<T: DeserializeOwned>(&self, kind: Kind, id: Id) -> Result<Option<T>, Error> {
        let name = Name::File(kind, id);
        let limit = max_bytes(kind);
        let Some(sealed) = self.storage.read(name, limit)? else { return Ok(None) };
        let mut text = self.cipher.open(&sealed).ok_or_else(|| self.storage.damaged(name, "it does not decrypt"))?;
        if let Some((&COMPRESSED, compressed)) = text.split_first() {
            let mut plain = Vec::new();
            zstd::Decoder::with_buffer(compressed)
                .and_then(|decoder| decoder.take(limit as u64 + 1).read_to_end(&mut plain))
                .map_err(|error| self.storage.damaged(name, error))?;
            text = plain;
        }
        if text.len() > limit {
            return Err(self.storage.damaged(name, "it is too large"));
        }
        serde_json::from_slice(&text).map(Some).map_err(|error| self.storage.damaged(name, error))
    }

    pub(crate) fn add(&self, kind: Kind, value: &impl Serialize) -> Result<Id, Error> {
        let mut text = json::encode(value);
        // The format allows plain JSON, too.
        if self.compresses
            && let Ok(compressed) = zstd::bulk::compress(&text, COMPRESSION_LEVEL)
        {
            text = [&[COMPRESSED], &compressed[..]].concat();
        }
        self.storage.add(kind, self.cipher.seal(&text))
    }
}
