//! The formats of OCI images: digests, references, manifests, configurations and compressed layers.
//!
//! The image store, the builder, the registry client and the commands share these types.
//!
//! This crate is pure: it reads no disk, environment or clock, and knows no registry.
#![forbid(unsafe_code)]

mod compression;
mod config;
mod digest;
mod document;
mod inflate;
mod packed;
mod platform;
mod reference;

pub use compression::{Compression, Decoder, Peeked, peek};
pub use config::{Empty, Healthcheck, History, ImageConfig};
pub use digest::{Digest, DigestError, Hasher, chains};
pub use document::{ArchivedImage, Descriptor, ImageDocument, Index, Manifest, RootFs, media};
pub use inflate::{AnySource, InflateLimits, Inflated, decompress, inflate, verify_checksum};
pub use packed::{BlobSource, Packed, PackedBlob};
pub use platform::Platform;
pub use reference::{Reference, ReferenceError};

/// In an archive that updates a container, a whiteout with this extended attribute removes no folder.
pub const KEEP_FOLDER_ATTRIBUTE: &str = "orch.keep-folder";
