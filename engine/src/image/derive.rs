//! `container commit`: an image with one more layer than another one.

use std::io::Read;

use orch_oci::{Digest, History, ImageConfig};

use super::commit::{Draft, NewImage};
use super::error::ImageError;
use super::find::name_of;
use super::import::{Below, layer_descriptor};
use super::{Image, ImageStore};

/// Options of a new image.
#[derive(Debug, Clone, Default)]
pub struct DeriveOptions {
    /// Its name; without one the image can be found by id only.
    pub reference: Option<String>,
    /// Its execution defaults, which replace those of the base image.
    pub config: ImageConfig,
    /// The author, as free text.
    pub author: Option<String>,
    /// A comment for its history.
    pub message: Option<String>,
}

impl ImageStore {
    /// Adds a layer, a tar with whiteouts, to an image. The other image stays as it is.
    pub fn derive(&self, base: &str, layer: impl Read, options: &DeriveOptions) -> Result<Image, ImageError> {
        let name = options.reference.as_deref().map(name_of).transpose()?;
        let base = self.resolve(base)?;
        let documents = self.documents(&mut self.state(), base.id)?;
        let mut document = documents.config.clone();
        document.config = options.config.clone();
        let chain = document.rootfs.diff_ids.iter().fold(None, |below, diff_id| Some(Digest::chain(below, *diff_id)));
        let below = Below { chain, layers: base.layers.iter().rev().cloned().collect() };
        let (blob, layer, diff_id, compression) = self.receive(layer, &below)?;
        let created = jiff::Timestamp::now().to_string();
        document.created = Some(created.clone());
        document.build_cache = None;
        document.author = options.author.clone().or(document.author);
        document.rootfs.diff_ids.push(diff_id);
        document.history.push(History {
            created: Some(created),
            created_by: Some("orch container commit".into()),
            comment: options.message.clone(),
            ..History::default()
        });
        let mut draft = Draft {
            layers: vec![(Digest::chain(chain, diff_id), layer)],
            origin: super::Origin::Person,
            ..Draft::default()
        };
        let mut layers = documents.manifest.layers.clone();
        layers.push(layer_descriptor(&blob, compression));
        let (id, manifest) = self.describe(&mut draft, &document, layers)?;
        draft.blobs.push(blob);
        draft.images.push(NewImage { id, manifest, names: name.into_iter().collect() });
        self.commit(draft)?;
        self.resolve(&id.to_string())
    }
}
