//! One name for several platforms: the image that has the name refers to its variants, which have none. They are pushed and saved together.

use std::collections::BTreeSet;

use orch_oci::Digest;

use super::refs::Refs;
use super::{ImageError, ImageStore, Packed, PushCompression, find};

impl Refs {
    /// The variants of images with a name: they are kept like these.
    pub(super) fn kept_variants(&self) -> BTreeSet<Digest> {
        let named = self.images.values().filter(|record| !record.names.is_empty());
        named.flat_map(|record| record.variants.iter().copied()).collect()
    }
}

impl ImageStore {
    /// Records the images of the same build for other platforms, instead of earlier ones.
    ///
    /// # Errors
    /// When there is no such image, or the disk is full.
    pub fn set_variants(&self, id: Digest, variants: &BTreeSet<Digest>) -> Result<(), ImageError> {
        let mut state = self.state();
        let record = state.refs.images.get(&id).ok_or_else(|| ImageError::NotFound(id.to_string()))?;
        if record.variants == *variants {
            return Ok(());
        }
        let mut refs = state.refs.clone();
        for variant in variants {
            // Without the image that refers to it, it is of no use.
            if let Some(record) = refs.images.get_mut(variant).filter(|record| record.names.is_empty()) {
                record.is_leftover = true;
            }
        }
        if let Some(record) = refs.images.get_mut(&id) {
            record.variants.clone_from(variants);
        }
        self.write_refs(&mut state, refs)
    }

    /// The image and its variants, as they are sent to a registry: see [`ImageStore::pack`].
    ///
    /// # Errors
    /// When there is no such image, or its blobs cannot be read.
    pub fn pack_all(&self, name: &str, compression: PushCompression) -> Result<Vec<Packed>, ImageError> {
        let variants: Vec<Digest> = {
            let state = self.state();
            let record = &state.refs.images[&find(&state.refs, name)?];
            record.variants.iter().filter(|id| state.refs.images.contains_key(id)).copied().collect()
        };
        let mut packed = vec![self.pack(name, compression)?];
        for variant in variants {
            packed.push(self.pack(&variant.to_string(), compression)?);
        }
        Ok(packed)
    }
}
