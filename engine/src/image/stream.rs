//! Decompresses by magic number, with limits: a few kilobytes must fill neither the disk nor the memory.

use std::io::{self, BufRead, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel, sync_channel};

use orch_oci::{Compression, Decoder, Digest, Hasher, Peeked, peek};

use super::unpack::UnpackLimits;

/// Smaller outputs are always accepted, regardless of the input's size.
const MIN_CHECKED_BYTES: u64 = 64 << 20;

/// A stream cannot be decompressed; wrapped in `io::Error`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StreamError {
    #[error("it decompresses to more than the limit of {0} bytes")]
    TooLarge(u64),
    #[error("it is a decompression bomb: more than {ratio} times its size ({consumed} bytes became over {produced})")]
    Bomb { ratio: u64, consumed: u64, produced: u64 },
}

/// Counts the bytes read from a compressed stream, for the ratio.
pub(crate) struct Counted<R> {
    source: R,
    count: Arc<AtomicU64>,
}

impl<R> Counted<R> {
    pub(crate) fn new(source: R) -> (Self, Arc<AtomicU64>) {
        let count = Arc::new(AtomicU64::new(0));
        (Self { source, count: Arc::clone(&count) }, count)
    }
}

impl<R: BufRead> Read for Counted<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(buffer)?;
        self.count.fetch_add(count as u64, Ordering::Relaxed);
        Ok(count)
    }
}

impl<R: BufRead> BufRead for Counted<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.source.fill_buf()
    }

    fn consume(&mut self, amount: usize) {
        self.source.consume(amount);
        self.count.fetch_add(amount as u64, Ordering::Relaxed);
    }
}

/// Size of a chunk that is passed between two threads.
const STREAM_CHUNK_BYTES: usize = 256 << 10;

/// Chunks queued between two threads: 1 MiB, enough for a burst of small files.
const MAX_CHUNKS_AHEAD: usize = 4;

/// Calls `consume` with a reader that a separate thread fills from `source`, slightly ahead. Returns the source, read to its end if
/// `consume` did so.
pub(crate) fn read_ahead<S: Read + Send, T>(mut source: S, consume: impl FnOnce(&mut Pieces) -> T) -> (T, S) {
    let (sender, pieces) = sync_channel::<io::Result<Vec<u8>>>(MAX_CHUNKS_AHEAD);
    let (empty, empties) = channel::<Vec<u8>>();
    std::thread::scope(|scope| {
        let reader = scope.spawn(move || {
            loop {
                let mut piece = empties.try_recv().unwrap_or_else(|_| Vec::with_capacity(STREAM_CHUNK_BYTES));
                piece.clear();
                let piece = source.by_ref().take(STREAM_CHUNK_BYTES as u64).read_to_end(&mut piece).map(|_| piece);
                let is_last = piece.as_ref().map_or(true, Vec::is_empty);
                // The receiver is gone when the layer has been refused.
                if sender.send(piece).is_err() || is_last {
                    return source;
                }
            }
        });
        let mut pieces = Pieces { pieces, empty, piece: Vec::new(), at: 0 };
        let result = consume(&mut pieces);
        drop(pieces);
        match reader.join() {
            Ok(source) => (result, source),
            Err(panic) => std::panic::resume_unwind(panic),
        }
    })
}

/// The chunks read by another thread.
pub(crate) struct Pieces {
    pieces: Receiver<io::Result<Vec<u8>>>,
    /// Used chunks are returned to be filled again.
    empty: Sender<Vec<u8>>,
    piece: Vec<u8>,
    at: usize,
}

impl Read for Pieces {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.at == self.piece.len() {
            // The thread ends after an empty chunk or an error.
            let Ok(piece) = self.pieces.recv() else { return Ok(0) };
            self.empty.send(std::mem::replace(&mut self.piece, piece?)).ok();
            self.at = 0;
        }
        let count = buffer.len().min(self.piece.len() - self.at);
        buffer[..count].copy_from_slice(&self.piece[self.at..self.at + count]);
        self.at += count;
        Ok(count)
    }
}

/// Enforces the limits on a decompressed stream, and hashes it on request.
pub(crate) struct Meter<R> {
    source: R,
    hasher: Option<Hasher>,
    produced: u64,
    consumed: Arc<AtomicU64>,
    bytes: u64,
    ratio: u64,
}

impl<R: Read> Meter<R> {
    /// `consumed` counts the compressed bytes read by `source`.
    pub(crate) fn new(source: R, consumed: Arc<AtomicU64>, hash: bool, limits: &UnpackLimits) -> Self {
        // The archive's headers and padding are added to the size of the files.
        let bytes = limits.bytes.saturating_add(limits.bytes / 4).saturating_add(MIN_CHECKED_BYTES);
        Self { source, hasher: hash.then(Hasher::default), produced: 0, consumed, bytes, ratio: limits.ratio }
    }

    /// The digest of all bytes read, if hashing was requested.
    pub(crate) fn finish(self) -> Option<Digest> {
        self.hasher.map(|hasher| hasher.finish().0)
    }
}

impl<R: Read> Read for Meter<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(buffer)?;
        if let Some(hasher) = &mut self.hasher {
            hasher.update(&buffer[..count]);
        }
        self.produced += count as u64;
        if self.produced > self.bytes {
            return Err(io::Error::other(StreamError::TooLarge(self.bytes)));
        }
        let consumed = self.consumed.load(Ordering::Relaxed);
        if self.produced > MIN_CHECKED_BYTES && self.produced / self.ratio > consumed {
            let (ratio, produced) = (self.ratio, self.produced);
            return Err(io::Error::other(StreamError::Bomb { ratio, consumed, produced }));
        }
        Ok(count)
    }
}

/// The decompressed content of a source.
pub(crate) type Inflated<R> = Meter<Decoder<Counted<Peeked<R>>>>;

/// Decompresses a source within the limits; also returns its format.
pub(crate) fn inflate<R: BufRead>(
    source: R,
    hash: bool,
    limits: &UnpackLimits,
) -> io::Result<(Inflated<R>, Compression)> {
    let (head, source) = peek(source, 6)?;
    let compression = Compression::detect(&head);
    let (source, consumed) = Counted::new(source);
    Ok((Meter::new(Decoder::new(source, compression)?, consumed, hash, limits), compression))
}

/// The content of a source, decompressed if it is compressed, within the limits of layers.
///
/// # Errors
/// When the source cannot be read.
pub fn decompress(source: impl BufRead) -> io::Result<impl Read> {
    inflate(source, false, &UnpackLimits::default()).map(|(content, _)| content)
}

/// Like [`inflate`] for a layer blob, with hashing.
pub(crate) fn inflate_layer<R: BufRead>(blob: R, limits: &UnpackLimits) -> io::Result<(Inflated<R>, Compression)> {
    let (meter, compression) = inflate(blob, true, limits)?;
    Ok((meter, compression.for_layer()?))
}
