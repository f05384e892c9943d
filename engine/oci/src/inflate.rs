//! Decompresses by magic number, with limits: a few kilobytes must fill neither the disk nor the memory.

use std::io::{self, BufRead, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::compression::{Compression, Decoder, Peeked, TrailingBytes, peek};
use crate::digest::{Digest, Hasher};

/// Limits of a decompressed stream.
#[derive(Debug, Clone, Copy)]
pub struct InflateLimits {
    /// Bytes of the files in it.
    pub bytes: u64,
    /// Decompressed bytes for each compressed one.
    pub ratio: u64,
}

impl InflateLimits {
    /// The limits of a layer.
    pub const LAYER: Self = Self { bytes: 20 << 30, ratio: 1000 };
}

/// Smaller outputs are always accepted, regardless of the input's size.
const MIN_CHECKED_BYTES: u64 = 64 << 20;

/// A stream cannot be decompressed; wrapped in `io::Error`.
#[derive(Debug, thiserror::Error)]
enum StreamError {
    #[error("it decompresses to more than the limit of {0} bytes")]
    TooLarge(u64),
    #[error("it is a decompression bomb: more than {ratio} times its size ({consumed} bytes became over {produced})")]
    Bomb { ratio: u64, consumed: u64, produced: u64 },
}

/// Counts the bytes read from a compressed stream, for the ratio.
pub struct Counted<R> {
    source: R,
    count: Arc<AtomicU64>,
}

impl<R> Counted<R> {
    fn new(source: R) -> (Self, Arc<AtomicU64>) {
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

/// Enforces the limits on a decompressed stream, and hashes it on request.
pub struct Meter<R> {
    source: R,
    hasher: Option<Hasher>,
    produced: u64,
    consumed: Arc<AtomicU64>,
    bytes: u64,
    ratio: u64,
}

impl<R: Read> Meter<R> {
    /// `consumed` counts the compressed bytes read by `source`.
    fn new(source: R, consumed: Arc<AtomicU64>, hash: bool, limits: InflateLimits) -> Self {
        // The archive's headers and padding are added to the size of the files.
        let bytes = limits.bytes.saturating_add(limits.bytes / 4).saturating_add(MIN_CHECKED_BYTES);
        Self { source, hasher: hash.then(Hasher::default), produced: 0, consumed, bytes, ratio: limits.ratio }
    }

    /// The digest of all bytes read, if hashing was requested.
    pub fn finish(self) -> Option<Digest> {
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
pub type Inflated<R> = Meter<Decoder<Counted<Peeked<R>>>>;

/// One type for all sources that stay on their thread. Each further type would copy the code of all decoders.
pub type AnySource<'s> = Box<dyn BufRead + 's>;

/// Decompresses a source within the limits; also returns its format.
pub fn inflate<R: BufRead>(source: R, hash: bool, limits: InflateLimits) -> io::Result<(Inflated<R>, Compression)> {
    let (head, source) = peek(source, 6)?;
    let compression = Compression::detect(&head);
    let (source, consumed) = Counted::new(source);
    Ok((Meter::new(Decoder::new(source, compression)?, consumed, hash, limits), compression))
}

/// The content of a source, decompressed if it is compressed, within the limits of layers.
///
/// # Errors
/// When the source cannot be read.
pub fn decompress<'s>(source: impl BufRead + 's) -> io::Result<Inflated<AnySource<'s>>> {
    inflate::<AnySource<'s>>(Box::new(source), false, InflateLimits::LAYER).map(|(content, _)| content)
}

/// Reads the rest of a decompressed stream, so that its decoder reaches the checksum.
///
/// # Errors
/// When the checksum is wrong or missing. Padding behind the compressed stream is no error, as with tar(1).
pub fn verify_checksum(rest: &mut dyn Read) -> io::Result<()> {
    let is_damage = |error: &io::Error| !error.get_ref().is_some_and(|inner| inner.is::<TrailingBytes>());
    io::copy(rest, &mut io::sink()).err().filter(is_damage).map_or(Ok(()), Err)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decompression_bomb_is_refused() {
        let bomb = zstd::encode_all(io::repeat(0).take(2 * MIN_CHECKED_BYTES), 1).unwrap();
        let error = io::copy(&mut decompress(bomb.as_slice()).unwrap(), &mut io::sink()).unwrap_err();
        assert!(error.to_string().contains("decompression bomb"), "{error}");
    }
}
