//! An image as the store hands it to the registry client for a push.

use std::fmt::Debug;
use std::io::{self, Cursor, Read};

use crate::digest::Digest;
use crate::document::Descriptor;
use crate::platform::Platform;

/// An image that is ready to be pushed.
#[derive(Debug)]
pub struct Packed {
    /// The digest of the manifest.
    pub digest: Digest,
    /// The media type of the manifest.
    pub media_type: String,
    /// The manifest, byte for byte.
    pub manifest: Vec<u8>,
    /// The platform in the configuration.
    pub platform: Platform,
    /// The blobs in the manifest, each once; the configuration is last.
    pub blobs: Vec<PackedBlob>,
}

/// A blob to be pushed.
#[derive(Debug)]
pub struct PackedBlob {
    /// Its descriptor in the manifest.
    pub descriptor: Descriptor,
    /// Repositories (`registry/path`) that are known to have this blob: it can be mounted from there.
    pub sources: Vec<String>,
    /// Its bytes.
    pub content: Box<dyn BlobSource>,
}

/// The bytes of a blob, wherever they are kept.
pub trait BlobSource: Debug + Send + Sync {
    /// Reads the blob from this offset. Several readers are allowed at once. The call may block.
    fn open(&self, offset: u64) -> io::Result<Box<dyn Read + Send>>;
}

impl BlobSource for Vec<u8> {
    fn open(&self, offset: u64) -> io::Result<Box<dyn Read + Send>> {
        let mut bytes = Cursor::new(self.clone());
        bytes.set_position(offset);
        Ok(Box::new(bytes))
    }
}
