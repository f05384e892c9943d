//! The store as a source of images for other nodes.

use std::io::{self, Read, Seek, SeekFrom};

use orch_oci::Digest;

use super::blobs::AT_REST_LEVEL;
use super::offer::{Naming, Offer};
use super::{ImageError, ImageStore, MAX_DOCUMENT_BYTES, Reference, find, store};

/// A blob that is sent to another node.
pub struct BlobReader {
    /// The bytes from the requested offset.
    pub reader: Box<dyn Read + Send>,
    /// Whether they are compressed with zstd for the transfer, in addition to the blob's own format.
    pub compressed: bool,
}

impl ImageStore {
    /// The offer of an image for another store.
    pub fn offer(&self, reference: &str) -> Result<Offer, ImageError> {
        let mut state = self.state();
        let id = find(&state.refs, reference)?;
        self.documents(&mut state, id)?;
        let Some(record) = state.refs.images.get(&id) else { return Err(ImageError::NotFound(reference.to_owned())) };
        let text = |digest: Digest| {
            let bytes = self.blobs.read(digest, MAX_DOCUMENT_BYTES)?;
            String::from_utf8(bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
        };
        let read = |digest| text(digest).map_err(|source| store(format!("read image {id}"), source));
        let naming = |(canonical, name): (&String, &String)| {
            let confirmed = record.confirmed.get(canonical);
            Naming {
                name: name.clone(),
                since: record.since(canonical),
                digest: confirmed.map(|confirmed| confirmed.digest),
                checked: confirmed.map_or(0, |confirmed| confirmed.at),
            }
        };
        Ok(Offer {
            id,
            manifest: read(record.manifest)?,
            config: read(id)?,
            names: record.names.iter().map(naming).collect(),
            any_platform: false,
        })
    }

    /// Reads a layer blob of an image from this offset. Blobs of other images are refused: access to one image must not give access to
    /// all.
    pub fn read_blob(&self, image: &str, digest: Digest, offset: u64) -> Result<BlobReader, ImageError> {
        let mut state = self.state();
        let id = find(&state.refs, image)?;
        let documents = self.documents(&mut state, id)?;
        if !documents.manifest.layers.iter().any(|layer| layer.digest == digest) {
            return Err(ImageError::NotFound(format!("blob {digest} of image {id}")));
        }
        let failed = |source| store(format!("read layer {digest}"), source);
        // Opened while the state is locked, so that a concurrent removal of the image has no effect.
        let (mut file, compressed) = self.blobs.open_at_rest(digest).map_err(failed)?;
        let reader: Box<dyn Read + Send> = match (compressed, offset) {
            (_, 0) => Box::new(file),
            (false, offset) => {
                file.seek(SeekFrom::Start(offset)).map_err(failed)?;
                Box::new(file)
            }
            (true, offset) => {
                let mut plain = zstd::stream::read::Decoder::new(file).map_err(failed)?;
                drop(state);
                io::copy(&mut plain.by_ref().take(offset), &mut io::sink()).map_err(failed)?;
                Box::new(zstd::stream::read::Encoder::new(plain, AT_REST_LEVEL).map_err(failed)?)
            }
        };
        Ok(BlobReader { reader, compressed })
    }

    /// The image that a reference names here, and since when; for a reference by id or digest that time is 0.
    pub fn named(&self, reference: &str) -> Option<(Digest, u64)> {
        let state = self.state();
        let id = find(&state.refs, reference).ok()?;
        let record = state.refs.images.get(&id)?;
        let canonical = Reference::parse(reference).ok().map(|reference| reference.canonical());
        let canonical = canonical.filter(|canonical| record.names.contains_key(canonical));
        Some((id, canonical.map_or(0, |canonical| record.since(&canonical))))
    }

    /// The platform of an image as `os/architecture`; `None` when it is not specified.
    pub fn platform(&self, id: Digest) -> Option<String> {
        let documents = self.documents(&mut self.state(), id).ok()?;
        let platform = &documents.config.platform;
        (!platform.architecture.is_empty()).then(|| platform.to_string())
    }
}
