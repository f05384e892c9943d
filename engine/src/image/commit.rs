//! Publishes new blobs, layers and images.

use std::io;
use std::path::PathBuf;

use orch_oci::{Digest, Reference};

use super::blobs::FreshBlob;
use super::error::{ImageError, store};
use super::layers::LayerDraft;
use super::offer::Naming;
use super::refs::{Origin, Record};
use super::stream::{inflate_layer, read_ahead};
use super::{ImageStore, unpack};

/// The blobs, layers and images that become visible together.
#[derive(Default)]
pub(super) struct Draft {
    pub(super) blobs: Vec<FreshBlob>,
    pub(super) layers: Vec<(Digest, LayerDraft)>,
    pub(super) images: Vec<NewImage>,
    /// Names from other stores: another image may have received the name later.
    pub(super) namings: Vec<(Digest, Vec<Naming>)>,
    /// See [`Record::is_from_archive`].
    pub(super) is_from_archive: bool,
    /// Who has asked for its images.
    pub(super) origin: Origin,
}

pub(super) struct NewImage {
    pub(super) id: Digest,
    pub(super) manifest: Digest,
    pub(super) names: Vec<Reference>,
}

impl ImageStore {
    /// Syncs the blobs of a draft, then makes everything visible; layers are synced afterwards. On failure nothing becomes visible.
    pub(super) fn commit(&self, mut draft: Draft) -> Result<(), ImageError> {
        let failed = |source| store(format!("write to the image store {}", self.root.display()), source);
        draft.blobs.iter_mut().try_for_each(FreshBlob::sync).map_err(failed)?;
        let mut state = self.state();
        let publish = || -> io::Result<()> {
            draft.blobs.iter().try_for_each(|blob| self.blobs.publish(blob))?;
            draft.layers.iter().try_for_each(|(chain, layer)| self.layers.publish(layer, *chain))?;
            self.disk.sync_dir(self.blobs.directory())?;
            self.disk.sync_dir(self.layers.directory())
        };
        let mut refs = state.refs.clone();
        let added = jiff::Timestamp::now().to_string();
        for image in &draft.images {
            let new =
                || Record { is_from_archive: draft.is_from_archive, ..Record::new(image.manifest, added.clone()) };
            let record = refs.images.entry(image.id).or_insert_with(new);
            record.origin = record.origin.max(draft.origin);
            image.names.iter().for_each(|name| refs.name(image.id, &name.canonical(), &name.display()));
        }
        draft.namings.iter().for_each(|(id, names)| refs.assign_names(*id, names));
        // An existing image keeps its manifest, and the layer blobs of that manifest.
        let another_form = draft.images.iter().any(|image| refs.images[&image.id].manifest != image.manifest);
        let result = publish().map_err(failed).and_then(|()| self.write_refs(&mut state, refs));
        if result.is_err() || another_form {
            // Files that were renamed into place but are not needed would stay until the store is opened again.
            self.sweep(&mut state).ok();
        }
        self.layers.sync_later();
        result
    }

    /// Unpacks missing layers of an image from its blobs.
    pub(super) fn repair(&self, id: Digest) -> Result<(), ImageError> {
        let _turn = self.lock_layers();
        let documents = self.documents(&mut self.state(), id)?;
        let layers = documents.manifest.layers.iter().zip(&documents.config.rootfs.diff_ids).zip(&documents.chains);
        self.unpack_missing(layers.map(|((blob, diff_id), chain)| (blob.digest, *diff_id, *chain)))
    }

    /// Unpacks the missing ones of these layers, lowest first: blob, diff id, chain id. The caller has the turn.
    pub(super) fn unpack_missing(
        &self,
        layers: impl Iterator<Item = (Digest, Digest, Digest)>,
    ) -> Result<(), ImageError> {
        let mut lowers: Vec<PathBuf> = Vec::new();
        let mut draft = Draft::default();
        for (blob, diff_id, chain) in layers {
            if self.layers.record(chain).is_none() {
                let blob = self.blobs.open(blob).map_err(|source| store(format!("read layer {blob}"), source))?;
                let layer = self.unpack(blob, chain, diff_id, &lowers)?;
                lowers.insert(0, layer.root());
                draft.layers.push((chain, layer));
            } else {
                lowers.insert(0, self.layers.path(chain));
            }
        }
        self.commit(draft)
    }

    /// Unpacks a layer blob and checks its diff id. `lowers`: nearest first.
    pub(super) fn unpack(
        &self,
        blob: impl io::BufRead + Send,
        chain: Digest,
        diff_id: Digest,
        lowers: &[PathBuf],
    ) -> Result<LayerDraft, ImageError> {
        let layer = || format!("layer {diff_id}");
        let draft = self.layers.begin().map_err(|source| store(format!("begin {}", layer()), source))?;
        let (meter, _) =
            inflate_layer(blob, &self.limits).map_err(|source| store(format!("read {}", layer()), source))?;
        let (unpacked, meter) =
            read_ahead(meter, |tar| unpack::unpack(tar, &draft.root(), lowers, &self.limits, &self.disk));
        let unpacked = unpacked.map_err(|source| ImageError::Unpack { layer: layer(), source })?;
        let actual = meter.finish().unwrap_or(diff_id);
        if actual != diff_id {
            return Err(ImageError::Digest { what: "a layer".into(), expected: diff_id, actual });
        }
        draft.describe(chain, diff_id, unpacked).map_err(|source| store(format!("describe {}", layer()), source))?;
        Ok(draft)
    }
}
