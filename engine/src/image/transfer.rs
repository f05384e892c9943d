//! Transfers images into the store, blob by blob, from other nodes and from registries.
//!
//! An [`Offer`] describes an image. [`ImageStore::missing_blobs`] returns the missing blobs, each is received by a [`BlobTransfer`], and
//! [`ImageStore::adopt`] makes the image visible once it is complete. The caller keeps no state between these steps: complete blobs wait
//! here for the rest of their image, and parts of others are on disk, where the next transfer resumes them, also after a restart. Layers
//! are unpacked during the transfer (see [`super::pipeline`]).
//!
//! **Trust.** The requested id is the digest of the configuration, which contains the digests of the unpacked layers. So every
//! manipulation by a source is detected: in documents before a blob is transferred, in a blob at its end, and in its uncompressed content
//! by `adopt`. Nothing becomes visible before all checks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Instant;

use orch_oci::{Digest, chains};
use parking_lot::MutexGuard;

use super::blob_transfer::{BlobTransfer, Claim};
use super::blobs::FreshBlob;
use super::commit::{Draft, NewImage};
use super::error::{ImageError, TransferError, store};
use super::load::check_diff_id;
use super::offer::{Checked, MissingContent, Offer, check};
use super::pipeline::{EarlyLayer, Place, Ticket};
use super::transit::{Arrived, Expected, TRANSFER_TIMEOUT, Transit};
use super::unpack::settle;
use super::{Image, ImageStore, MAX_BLOBS};

/// A layer of an image that is being adopted.
struct Incoming {
    chain: Digest,
    diff_id: Digest,
    /// The digest of its blob.
    digest: Digest,
}

impl ImageStore {
    pub(super) fn transit(&self) -> MutexGuard<'_, Transit> {
        self.transit.lock()
    }

    /// Validates an offer and returns the blobs that are neither stored nor waiting. From now on they are expected.
    pub fn missing_blobs(&self, offer: &Offer) -> Result<Vec<MissingContent>, TransferError> {
        let checked = check(offer)?;
        let wanted = self.missing(offer, &checked);
        let places = self.places(&checked);
        let mut transit = self.transit();
        transit.remove_expired();
        if transit.expected.len() + transit.arrived.len() + wanted.len() > MAX_BLOBS {
            return Err(TransferError::TooMuch);
        }
        let until = Instant::now() + TRANSFER_TIMEOUT;
        for missing in &wanted {
            let place = places.get(&missing.digest).copied().unwrap_or(Place::Known);
            transit.expected.insert(missing.digest, Expected { size: missing.size, place, until });
        }
        if !wanted.is_empty() {
            let layers = checked.manifest.layers.iter().map(|layer| layer.digest).collect();
            transit.wanted.insert(offer.id, (layers, until));
        }
        Ok(wanted)
    }

    /// The positions of layers that are not unpacked yet, by their blobs.
    fn places(&self, checked: &Checked) -> BTreeMap<Digest, Place> {
        let mut places = BTreeMap::new();
        for (at, (chain, layer)) in
            chains(&checked.config.rootfs.diff_ids).into_iter().zip(&checked.manifest.layers).enumerate()
        {
            if self.layers.record(chain).is_none() {
                places.entry(layer.digest).or_insert(if at == 0 { Place::Lowest } else { Place::Above });
            }
        }
        places
    }

    fn missing(&self, offer: &Offer, checked: &Checked) -> Vec<MissingContent> {
        if self.state().refs.images.contains_key(&offer.id) {
            return Vec::new();
        }
        let transit = self.transit();
        let mut seen = BTreeSet::new();
        let layers = checked.manifest.layers.iter().filter(|layer| seen.insert(layer.digest));
        let absent = layers
            .filter(|layer| !transit.arrived.contains_key(&layer.digest) && !self.blobs.has(layer.digest))
            .map(|layer| MissingContent { digest: layer.digest, size: layer.size });
        absent.collect()
    }

    /// Starts or resumes the transfer of an expected blob: [`BlobTransfer::received`] is the offset of the first missing byte.
    /// `compressed`: the source sends it compressed with zstd, and it is kept that way; such a transfer starts with the first byte.
    pub fn begin_transfer(&self, digest: Digest, compressed: bool) -> Result<BlobTransfer, TransferError> {
        let (expected, is_alone) = {
            let mut transit = self.transit();
            let Some(expected) = transit.expected.get(&digest).copied() else {
                // An image stays wanted until its blobs are stored.
                let is_here = transit.wanted().contains(&digest) || self.blobs.has(digest);
                return Err(if is_here { TransferError::Present(digest) } else { TransferError::Unexpected(digest) });
            };
            // No part is written for a blob that is complete already.
            let is_free = !compressed && !transit.arrived.contains_key(&digest) && !self.blobs.has(digest);
            (expected, is_free && transit.claimed.insert(digest))
        };
        let missing = MissingContent { digest, size: expected.size };
        let claim = is_alone.then(|| Claim::new(&self.transit, digest));
        let incoming = BlobTransfer::new(self, missing, compressed, expected.place, claim)
            .map_err(|source| store(format!("begin blob {digest}"), source))?;
        self.check_disk_space(missing.size.saturating_sub(incoming.received()))?;
        Ok(incoming)
    }

    /// Verifies a complete blob, which then waits for the rest of its image.
    pub fn finish_transfer(&self, incoming: BlobTransfer) -> Result<(), TransferError> {
        let (missing, received) = (incoming.missing(), incoming.received());
        if received != missing.size {
            return Err(TransferError::Size { digest: missing.digest, promised: missing.size, received });
        }
        let was_resumed = incoming.was_resumed();
        let (mut blob, layer, _claim) =
            incoming.finish().map_err(|source| store(format!("keep blob {}", missing.digest), source))?;
        if blob.digest != missing.digest {
            let actual = blob.digest;
            blob.discard();
            return Err(TransferError::Digest { expected: missing.digest, actual, was_resumed });
        }
        // Synced now, while other layers are still being transferred.
        blob.sync().map_err(|source| store(format!("keep blob {}", missing.digest), source))?;
        let mut transit = self.transit();
        transit.extend_deadline(missing.digest);
        transit.expected.remove(&missing.digest);
        if let Some(arrived) = transit.arrived.get_mut(&missing.digest) {
            // Another image's transfer has completed it meanwhile.
            arrived.until = Instant::now() + TRANSFER_TIMEOUT;
            drop(transit);
            blob.discard();
            return Ok(());
        }
        transit.arrived.insert(missing.digest, Arrived { blob, layer, until: Instant::now() + TRANSFER_TIMEOUT });
        Ok(())
    }

    /// Makes an image visible once all its blobs are here. An existing image only gets the names.
    pub fn adopt(&self, offer: &Offer) -> Result<Image, TransferError> {
        let checked = check(offer)?;
        {
            let _turn = self.lock_layers();
            let missing = self.missing(offer, &checked).len();
            if missing > 0 {
                return Err(TransferError::Incomplete { id: offer.id, missing });
            }
            if self.state().refs.images.contains_key(&offer.id) {
                self.assign_names(offer)?;
            } else {
                let (mut draft, _claims) = self.assemble(offer, &checked)?;
                draft.namings.push((offer.id, offer.names.clone()));
                self.commit(draft)?;
            }
        }
        self.transit().wanted.remove(&offer.id);
        Ok(self.resolve(&offer.id.to_string())?)
    }

    /// Collects all parts of the image, and unpacks layers that were not unpacked during the transfer. The claims protect the blobs'
    /// files until they are in place.
    fn assemble(&self, offer: &Offer, checked: &Checked) -> Result<(Draft, Vec<Claim>), ImageError> {
        let mut claims = Vec::new();
        let mut fresh: BTreeMap<Digest, FreshBlob> = BTreeMap::new();
        let mut early: BTreeMap<Digest, Ticket> = BTreeMap::new();
        {
            let mut transit = self.transit();
            for layer in &checked.manifest.layers {
                if let Some(arrived) = transit.arrived.remove(&layer.digest) {
                    fresh.insert(layer.digest, arrived.blob);
                    if transit.claimed.insert(layer.digest) {
                        claims.push(Claim::new(&self.transit, layer.digest));
                    }
                    early.extend(arrived.layer.map(|early| (layer.digest, early)));
                }
            }
        }
        let mut draft = Draft::default();
        let mut lowers: Vec<PathBuf> = Vec::new();
        let diff_ids = &checked.config.rootfs.diff_ids;
        for ((chain, diff_id), layer) in chains(diff_ids).into_iter().zip(diff_ids).zip(&checked.manifest.layers) {
            let incoming = Incoming { chain, diff_id: *diff_id, digest: layer.digest };
            let early = early.remove(&layer.digest).and_then(Ticket::wait);
            if self.layers.record(chain).is_some() {
                // The layer was unpacked for another image: a blob that may repair it must have the same content.
                if let Some(blob) = fresh.get(&layer.digest).filter(|blob| blob.digest != *diff_id) {
                    match early {
                        Some(early) => incoming.check(early.diff_id)?,
                        None => check_diff_id(self, blob, *diff_id)?,
                    }
                }
                lowers.insert(0, self.layers.path(chain));
                continue;
            }
            let settled = early.map(|early| incoming.settle(early, &lowers)).transpose()?.flatten();
            let unpacked = match settled {
                Some(unpacked) => unpacked,
                None => {
                    let opened = match fresh.get(&layer.digest) {
                        Some(blob) => blob.open(),
                        None => self.blobs.open(layer.digest),
                    };
                    let blob = opened.map_err(|source| store(format!("read layer {}", layer.digest), source))?;
                    self.unpack(blob, chain, *diff_id, &lowers)?
                }
            };
            lowers.insert(0, unpacked.root());
            draft.layers.push((chain, unpacked));
        }
        let write = |text: &str| {
            self.blobs.write(text.as_bytes()).map_err(|source| store("write an image's documents", source))
        };
        let (config, manifest) = (write(&offer.config)?, write(&offer.manifest)?);
        draft.images.push(NewImage { id: offer.id, manifest: manifest.digest, names: Vec::new() });
        draft.blobs.extend([config, manifest]);
        draft.blobs.extend(fresh.into_values());
        Ok((draft, claims))
    }

    /// Assigns names to an existing image.
    fn assign_names(&self, offer: &Offer) -> Result<(), ImageError> {
        let mut state = self.state();
        let mut refs = state.refs.clone();
        refs.assign_names(offer.id, &offer.names);
        if refs == state.refs { Ok(()) } else { self.write_refs(&mut state, refs) }
    }
}

impl Incoming {
    fn check(&self, actual: Digest) -> Result<(), ImageError> {
        if actual == self.diff_id {
            return Ok(());
        }
        Err(ImageError::Digest { what: format!("layer {}", self.digest), expected: self.diff_id, actual })
    }

    /// Adapts a layer that was unpacked ahead of time to the layers below it; `None` when it must be unpacked again.
    fn settle(&self, early: EarlyLayer, lowers: &[PathBuf]) -> Result<Option<super::layers::LayerDraft>, ImageError> {
        self.check(early.diff_id)?;
        let Some((draft, unpacked, assumed)) = early.files else { return Ok(None) };
        let is_settled = match early.place {
            Place::Lowest => lowers.is_empty(),
            Place::Above if !lowers.is_empty() => settle(&draft.root(), lowers, &assumed)
                .map_err(|source| ImageError::Unpack { layer: format!("layer {}", self.diff_id), source })?,
            Place::Above | Place::Known => false,
        };
        if !is_settled {
            return Ok(None);
        }
        draft
            .describe(self.chain, self.diff_id, unpacked)
            .map_err(|source| store(format!("describe layer {}", self.diff_id), source))?;
        Ok(Some(draft))
    }
}
