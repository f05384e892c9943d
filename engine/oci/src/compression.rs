//! Compression formats of layers and archives, detected by magic number. The memory of a decoder is limited, its output is not.

use std::io::{self, BufRead, Cursor, Read};

use bzip2::bufread::MultiBzDecoder;
use flate2::bufread::MultiGzDecoder;
use lzma_rust2::XzReader;

/// Largest zstd window, as a power of two: 128 MiB. The format allows 2 GiB, which a decoder must hold in memory.
const ZSTD_WINDOW_LOG: u32 = 27;

/// Memory for one xz decoder, KiB: the dictionary of `xz -9` has 64 MiB. The format allows 4 GiB.
const XZ_MEMORY_KIB: u32 = 128 << 10;

/// A compression format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Compression {
    /// Plain bytes.
    None,
    /// The usual format of layers.
    Gzip,
    /// The other format of layers.
    Zstd,
    /// For archives only.
    Xz,
    /// For archives only.
    Bzip2,
}

impl Compression {
    /// Detects the format from the first bytes.
    pub fn detect(head: &[u8]) -> Self {
        match head {
            [0x1f, 0x8b, ..] => Self::Gzip,
            // A zstd frame, or a skippable frame in front of one.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Self::Zstd,
            [b'B', b'Z', b'h', ..] => Self::Bzip2,
            [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Self::Xz,
            _ => Self::None,
        }
    }

    /// Refuses formats that other tools do not support for layers.
    pub fn for_layer(self) -> io::Result<Self> {
        let format = match self {
            Self::Xz => "xz",
            Self::Bzip2 => "bzip2",
            other => return Ok(other),
        };
        Err(io::Error::other(format!(
            "a layer compressed with {format} is not supported: compress it with gzip or zstd"
        )))
    }
}

/// A stream whose first bytes were read ahead.
pub type Peeked<R> = io::Chain<Cursor<Vec<u8>>, R>;

/// Reads the first bytes of a stream without consuming them.
pub fn peek<R: BufRead>(mut source: R, wanted: usize) -> io::Result<(Vec<u8>, Peeked<R>)> {
    let mut head = Vec::with_capacity(wanted);
    source.by_ref().take(wanted as u64).read_to_end(&mut head)?;
    Ok((head.clone(), Cursor::new(head).chain(source)))
}

/// A decompressed stream. All formats may consist of several concatenated streams; all are read.
pub enum Decoder<R: BufRead> {
    Plain(R),
    Gzip(Box<MultiGzDecoder<R>>),
    Zstd(zstd::stream::read::Decoder<'static, R>),
    Xz(Box<XzReader<R>>),
    Bzip2(Box<MultiBzDecoder<R>>),
}

impl<R: BufRead> Decoder<R> {
    /// Decodes a stream of this format.
    pub fn new(source: R, compression: Compression) -> io::Result<Self> {
        Ok(match compression {
            Compression::None => Self::Plain(source),
            Compression::Gzip => Self::Gzip(Box::new(MultiGzDecoder::new(source))),
            Compression::Zstd => {
                let mut decoder = zstd::stream::read::Decoder::with_buffer(source)?;
                decoder.window_log_max(ZSTD_WINDOW_LOG)?;
                Self::Zstd(decoder)
            }
            Compression::Xz => Self::Xz(Box::new(XzReader::new_mem_limit(source, true, XZ_MEMORY_KIB))),
            Compression::Bzip2 => Self::Bzip2(Box::new(MultiBzDecoder::new(source))),
        })
    }

    /// Whether this error of a read arose where a stream would begin.
    fn is_between_streams(&self, error: &io::Error) -> bool {
        // These decoders have no kinds for their errors.
        let says = |texts: &[&str]| texts.iter().any(|text| error.to_string().contains(text));
        match self {
            Self::Plain(_) => false,
            Self::Gzip(decoder) => {
                decoder.header().is_none()
                    && matches!(error.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::UnexpectedEof)
            }
            Self::Zstd(_) => says(&["Unknown frame descriptor"]),
            Self::Xz(_) => says(&["after stream", "stream padding", "incomplete XZ magic"]),
            Self::Bzip2(_) => error.get_ref().and_then(|inner| inner.downcast_ref()) == Some(&bzip2::Error::DataMagic),
        }
    }
}

/// The bytes after a complete stream begin no further one.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(crate) struct TrailingBytes(io::Error);

impl<R: BufRead> Read for Decoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = match self {
            Self::Plain(source) => source.read(buffer),
            Self::Gzip(source) => source.read(buffer),
            Self::Zstd(source) => source.read(buffer),
            Self::Xz(source) => source.read(buffer),
            Self::Bzip2(source) => source.read(buffer),
        };
        read.map_err(|error| {
            if self.is_between_streams(&error) { io::Error::new(error.kind(), TrailingBytes(error)) } else { error }
        })
    }
}
