//! Streams of layers: decompressed within the store's limits, on a thread of their own.

use std::io::{self, BufRead, Read};
use std::sync::mpsc::{Receiver, Sender, channel, sync_channel};

use orch_oci::{AnySource, Compression, InflateLimits, Inflated};

use super::unpack::UnpackLimits;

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
                let mut piece = empties.try_recv().unwrap_or_default();
                let piece = fill(&mut source, &mut piece).map(|()| piece);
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

/// Reads one chunk. `read_to_end` would clear it first, and read it in small steps.
fn fill(source: &mut impl Read, piece: &mut Vec<u8>) -> io::Result<()> {
    piece.resize(STREAM_CHUNK_BYTES, 0);
    let mut filled = 0;
    while filled < piece.len() {
        match source.read(&mut piece[filled..]) {
            Ok(0) => piece.truncate(filled),
            Ok(count) => filled += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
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

/// Decompresses a source within the limits; also returns its format.
pub(crate) fn inflate<'s>(
    source: impl BufRead + 's,
    hash: bool,
    limits: &UnpackLimits,
) -> io::Result<(Inflated<AnySource<'s>>, Compression)> {
    orch_oci::inflate(Box::new(source), hash, inflate_limits(limits))
}

/// Like [`inflate`] for a layer blob, with hashing.
pub(crate) fn inflate_layer<R: BufRead>(blob: R, limits: &UnpackLimits) -> io::Result<(Inflated<R>, Compression)> {
    let (meter, compression) = orch_oci::inflate(blob, true, inflate_limits(limits))?;
    Ok((meter, compression.for_layer()?))
}

fn inflate_limits(limits: &UnpackLimits) -> InflateLimits {
    InflateLimits { bytes: limits.bytes, ratio: limits.ratio }
}
