//! The image store: blobs by digest, layers unpacked once, names.
//!
//! ```text
//! <root>/refs.json                   the images and their names: the root of all references
//! <root>/refs.copy.json              a copy, in case that file is damaged, and the space for a removal on a full disk
//! <root>/blobs/sha256/<hex>[.zst]    configurations, manifests, layers as received
//! <root>/layers/<id>/fs              an unpacked layer: a lower directory for overlayfs
//! <root>/layers/<id>/layer.json      its chain id, diff id and size
//! <root>/steps/<hex>                 the entries of the build cache
//! <root>/boot-id                     the boot in which the store was last opened
//! <root>/ingest/<n>                  blobs being written
//! <root>/ingest/<hex>.part           the received part of a blob
//! ```
//!
//! **Power loss.** Blobs are written in `ingest` and synced, layers unpacked in `layers/tmp-<n>`; then they are renamed into place, both
//! directories are synced, and `refs.json` is replaced. Until that last step nothing is visible, after it no blob can be missing. Layers
//! become durable later: see [`layers`]. Opening the store removes everything that `refs.json` does not reference, except parts of
//! transfers, which can be resumed.
//!
//! **Repair.** An unpacked layer can always be unpacked again from its blob; [`ImageStore::resolve`] does so when one is missing. A lost
//! `refs.json` is rebuilt, and nothing is removed until a user prunes: see [`recover`].
//!
//! **Decision: how layers are kept.** `save` and repair need the exact tar, whose digest cannot be reproduced from the unpacked files. A
//! layer that was received compressed is kept unchanged. A plain tar is kept under its own digest but compressed at rest with zstd level
//! 1, in a separate thread while it is unpacked: a minimal Debian (124 MB of tar) takes 48 MB, and an import takes about as long as the
//! disk needs for both. The alternative, keeping only headers and reading contents back from the unpacked layer (Docker's tar-split),
//! would save those 48 MB but make the unpacked files the only copy: a flipped bit there could not be repaired.
//!
//! **Concurrency.** All methods take `&self`. Imports and transfers run in parallel; phases that rely on existing layers (unpacking a
//! loaded archive, adopting, repairing, removing) are serialized. The caller's lock on the data directory must exclude other processes.

#![forbid(unsafe_code)]

mod assembly;
mod blob_transfer;
mod blobs;
mod build_cache;
mod commit;
mod derive;
mod disk;
mod disk_space;
mod error;
mod eviction;
mod filter;
mod find;
mod folder;
#[cfg(test)]
mod full_disk;
mod growing;
mod gzip;
mod import;
mod layer_tar;
mod layers;
mod load;
mod offer;
mod pack;
mod pipeline;
#[cfg(test)]
mod power_loss;
mod recover;
mod refs;
#[cfg(test)]
mod remote;
mod removal;
mod save;
mod source;
mod stack_images;
mod stream;
mod transfer;
mod transit;
mod unpack;
mod variants;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

pub use orch_oci::{
    Descriptor, Digest, DigestError, Empty, Healthcheck, History, ImageConfig, Index, Manifest, Packed, PackedBlob,
    Platform, Reference, ReferenceError, media,
};
use orch_oci::{ImageDocument, chains};
use parking_lot::{Mutex, MutexGuard};

pub use crate::files::tar_reader::ArchiveError;
pub use assembly::{Assembly, BuiltLayer, Hold, NewLayer, chain_of};
pub use blob_transfer::BlobTransfer;
pub use build_cache::{CacheEntry, RecordedEntry};
pub use derive::DeriveOptions;
pub use disk_space::DiskSpace;
pub use error::{ImageError, LoadError, TransferError, is_disk_full};
pub use eviction::FreedSpace;
pub use filter::{FilterError, PruneFilter};
pub use import::ImportOptions;
pub use load::Loaded;
pub use offer::{MissingContent, Naming, Offer};
pub use orch_oci::{decompress, verify_checksum};
pub use pack::PushCompression;
pub use refs::Origin;
pub use removal::{DiskUsage, Needs, Pruned, Removed};
pub use source::BlobReader;
pub use unpack::{UnpackError, UnpackLimits};

use crate::holds::Holds;
use blobs::Blobs;
use disk::Disk;
use error::store;
use find::{find, name_of};
use layers::Layers;
use refs::{Record, Refs};

/// Largest manifest, index or configuration: registries have the same limit.
const MAX_DOCUMENT_BYTES: u64 = 4 << 20;

/// Overlayfs supports 500 lower layers (OVL_MAX_STACK), and one of them is between the image and the container.
const MAX_LAYERS: usize = 499;

/// Blobs that may be expected or waiting at once: eight images with the maximum number of layers.
const MAX_BLOBS: usize = 4096;

/// An image with everything needed to run a container.
#[derive(Debug, Clone, PartialEq)]
pub struct Image {
    /// `sha256:…` of its configuration.
    pub id: Digest,
    /// `sha256:…` of its manifest.
    pub manifest: Digest,
    /// Its names as the user wrote them, with tag.
    pub references: Vec<String>,
    /// `name@sha256:…`: the digests by which registries know it; for a name that no registry has confirmed, the manifest's digest.
    pub digests: Vec<String>,
    /// When it was built, RFC 3339.
    pub created: Option<String>,
    /// When it was added to this store, RFC 3339.
    pub added: String,
    /// Bytes of the files of all its layers.
    pub size: u64,
    /// Execution defaults.
    pub config: ImageConfig,
    /// Its platform.
    pub platform: Platform,
    /// Its build steps, oldest first.
    pub history: Vec<History>,
    /// Digests of its uncompressed layers, lowest first.
    pub diff_ids: Vec<Digest>,
    /// Lower directories for overlayfs, lowest first; without those that a later layer hides completely.
    pub layers: Vec<PathBuf>,
}

/// An image store.
pub struct ImageStore {
    root: PathBuf,
    disk: Disk,
    blobs: Blobs,
    layers: Arc<Layers>,
    limits: UnpackLimits,
    state: Mutex<State>,
    /// Held while relying on layers that `refs.json` may not reference yet, and while removing layers. Taken before `state`.
    lock_layers: Mutex<()>,
    /// Blobs that are being transferred.
    transit: Arc<Mutex<transit::Transit>>,
    pipeline: pipeline::Pipeline,
    outdated_gzip: pack::Outdated,
    /// The build cache.
    build_cache: build_cache::BuildCache,
    /// Layers that running builds need.
    held: assembly::Held,
    /// Images are claimed only while `state` is locked.
    pub(crate) holds: Holds,
}

struct State {
    refs: Refs,
    /// Parsed documents of the images in `refs`.
    documents: BTreeMap<Digest, Arc<Documents>>,
}

/// The parsed documents of one image.
struct Documents {
    manifest: Manifest,
    config: ImageDocument,
    chains: Vec<Digest>,
    /// Known once all layers are unpacked.
    unpacked: OnceLock<Whole>,
}

/// An image whose layers are all unpacked.
#[derive(Clone, Copy)]
struct Whole {
    /// Bytes of all layers.
    size: u64,
    /// The lowest visible layer: one with an opaque root hides those below, which overlayfs does not do by itself.
    lowest: usize,
}

impl ImageStore {
    /// Opens the store in its own directory, creating it when missing, and removes leftovers of a crash.
    pub fn open(root: impl Into<PathBuf>) -> Result<Self, ImageError> {
        Self::open_with(root, UnpackLimits::default())
    }

    /// Like [`ImageStore::open`] with other limits.
    pub fn open_with(root: impl Into<PathBuf>, limits: UnpackLimits) -> Result<Self, ImageError> {
        Self::open_on(root.into(), limits, Disk::default())
    }

    /// Like [`ImageStore::open`], for this kind of storage.
    pub(crate) fn open_for(
        root: PathBuf,
        storage: crate::files::storage_kind::StorageKind,
    ) -> Result<Self, ImageError> {
        let mut disk = Disk::default();
        disk.storage = storage;
        Self::open_on(root, UnpackLimits::default(), disk)
    }

    fn open_on(root: PathBuf, limits: UnpackLimits, disk: Disk) -> Result<Self, ImageError> {
        let failed = |source| store(format!("open the image store {}", root.display()), source);
        std::fs::create_dir_all(&root).map_err(failed)?;
        let mut fresh = false;
        for name in ["blobs", "blobs/sha256", "layers", "ingest"] {
            if !root.join(name).exists() {
                disk.make_dir(&root.join(name)).map_err(failed)?;
                fresh = true;
            }
        }
        if fresh {
            disk.sync_dir(&root.join("blobs")).map_err(failed)?;
            disk.sync_dir(&root).map_err(failed)?;
        }
        let (blobs, layers) = (Blobs::new(&root, disk.clone()), Layers::new(&root, disk.clone()));
        let refs = recover::open(&root, &blobs, &layers, &disk)
            .map_err(|source| store(format!("read {}", root.join("refs.json").display()), source))?;
        let build_cache = build_cache::BuildCache::open(&root, &disk).map_err(failed)?;
        let image_store = Self {
            blobs,
            layers: Arc::new(layers),
            state: Mutex::new(State { refs, documents: BTreeMap::new() }),
            lock_layers: Mutex::new(()),
            transit: Arc::default(),
            pipeline: pipeline::Pipeline::default(),
            outdated_gzip: pack::Outdated::default(),
            build_cache,
            held: assembly::Held::default(),
            holds: Holds::default(),
            root,
            disk,
            limits,
        };
        image_store.begin().map_err(|source| store("remove the leftovers of an interrupted import", source))?;
        Ok(image_store)
    }

    fn begin(&self) -> io::Result<()> {
        let path = self.root.join("boot-id");
        let is_first_of_boot = std::fs::read(&path).ok().as_deref() != Some(self.disk.boot().as_bytes());
        self.clean(is_first_of_boot)?;
        if is_first_of_boot {
            self.disk.write(&path, self.disk.boot().as_bytes())?;
        }
        self.layers.find_unsynced()?;
        self.layers.sync_later();
        Ok(())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // The state is replaced as a whole after the disk write, so a panic elsewhere cannot have left it inconsistent.
        self.state.lock()
    }

    fn lock_layers(&self) -> MutexGuard<'_, ()> {
        self.lock_layers.lock()
    }

    /// All images, newest first.
    pub fn list(&self) -> Result<Vec<Image>, ImageError> {
        let mut state = self.state();
        let ids: Vec<Digest> = state.refs.images.keys().copied().collect();
        let mut images = Vec::new();
        for id in ids {
            match self.image(&mut state, id) {
                Ok(image) => images.push(image),
                // One damaged image must not hide the others.
                Err(error) => {
                    tracing::warn!(image = %id, error = &error as &dyn std::error::Error, "damaged image")
                }
            }
        }
        images.sort_by(|a, b| b.added.cmp(&a.added).then(a.id.cmp(&b.id)));
        Ok(images)
    }

    /// Finds an image by name (`name[:tag][@digest]`), by id or by a unique id prefix, and makes sure that its layers are unpacked.
    pub fn resolve(&self, reference: &str) -> Result<Image, ImageError> {
        let (image, is_unpacked) = {
            let mut state = self.state();
            let id = find(&state.refs, reference)?;
            let image = self.image(&mut state, id)?;
            (image, self.documents(&mut state, id)?.unpacked.get().is_some())
        };
        self.blobs.mark_used(image.id);
        if is_unpacked && image.layers.iter().all(|layer| layer.is_dir()) {
            return Ok(image);
        }
        self.repair(image.id)?;
        let mut state = self.state();
        self.image(&mut state, image.id)
    }

    /// Finds an image without touching its layers.
    pub fn find(&self, reference: &str) -> Result<Image, ImageError> {
        let mut state = self.state();
        let id = find(&state.refs, reference)?;
        self.image(&mut state, id)
    }

    /// The build steps of an image, oldest first.
    pub fn history(&self, reference: &str) -> Result<Vec<History>, ImageError> {
        Ok(self.find(reference)?.history)
    }

    /// The bytes of each layer of an image, the lowest first; 0 for one that is not unpacked.
    pub fn layer_bytes(&self, reference: &str) -> Result<Vec<u64>, ImageError> {
        let mut state = self.state();
        let id = find(&state.refs, reference)?;
        let documents = self.documents(&mut state, id)?;
        Ok(documents.chains.iter().map(|chain| self.layers.record(*chain).map_or(0, |record| record.bytes)).collect())
    }

    /// Gives an image another name, and removes that name from any other image.
    pub fn tag(&self, source: &str, target: &str) -> Result<(), ImageError> {
        let target = name_of(target)?;
        let mut state = self.state();
        let id = find(&state.refs, source)?;
        let mut refs = state.refs.clone();
        refs.name(id, &target.canonical(), &target.display());
        self.write_refs(&mut state, refs)
    }

    /// Records a registry's answer: this tag refers to the image that has the name here, and the registry knows the image by this digest.
    /// `at` is the time of the answer, milliseconds since the epoch.
    pub fn confirm(&self, name: &str, digest: Digest, at: u64) -> Result<(), ImageError> {
        let reference = Reference::parse(name)?;
        let mut state = self.state();
        let id = find(&state.refs, name)?;
        let mut refs = state.refs.clone();
        refs.confirm(id, &reference, digest, at);
        self.write_refs(&mut state, refs)
    }

    /// A registry's last answer for a tag: its digest there, and when, milliseconds since the epoch.
    pub fn confirmed(&self, name: &str) -> Option<(Digest, u64)> {
        let canonical = Reference::parse(name).ok()?.canonical();
        let state = self.state();
        let confirmed = state.refs.images.values().find_map(|record| record.confirmed.get(&canonical))?;
        Some((confirmed.digest, confirmed.at))
    }

    /// All details of an image as JSON, with Docker's field names.
    pub fn inspect(&self, reference: &str) -> Result<serde_json::Value, ImageError> {
        let (image, documents) = {
            let mut state = self.state();
            let id = find(&state.refs, reference)?;
            (self.image(&mut state, id)?, self.documents(&mut state, id)?)
        };
        let lower: Vec<String> = image.layers.iter().rev().map(|layer| layer.display().to_string()).collect();
        Ok(serde_json::json!({
            "Id": image.id,
            "RepoTags": image.references,
            "RepoDigests": image.digests,
            "Comment": image.history.last().and_then(|step| step.comment.clone()).unwrap_or_default(),
            "Created": image.created,
            "Author": documents.config.author.clone().unwrap_or_default(),
            "Config": image.config,
            "Architecture": image.platform.architecture,
            "Variant": image.platform.variant,
            "Os": image.platform.os,
            "Size": image.size,
            "RootFS": { "Type": "layers", "Layers": image.diff_ids },
            "Metadata": { "LastTagTime": image.added },
            "Descriptor": {
                "mediaType": documents.manifest.media_type,
                "digest": image.manifest,
            },
            "GraphDriver": { "Name": self.disk.storage.name(), "Data": { "LowerDirs": lower } },
        }))
    }

    fn write_refs(&self, state: &mut State, refs: Refs) -> Result<(), ImageError> {
        refs.save(&self.root, &self.disk).map_err(|source| store("write the list of images", source))?;
        state.documents.retain(|id, _| refs.images.contains_key(id));
        state.refs = refs;
        Ok(())
    }

    fn documents(&self, state: &mut State, id: Digest) -> Result<Arc<Documents>, ImageError> {
        if let Some(documents) = state.documents.get(&id) {
            return Ok(Arc::clone(documents));
        }
        let record = state.refs.images.get(&id).ok_or_else(|| ImageError::NotFound(id.to_string()))?;
        let documents = self.read_documents(id, record)?;
        state.documents.insert(id, Arc::clone(&documents));
        Ok(documents)
    }

    fn read_documents(&self, id: Digest, record: &Record) -> Result<Arc<Documents>, ImageError> {
        let damaged = |source| store(format!("read image {id}; load it again"), source);
        let manifest: Manifest = self
            .blobs
            .read(record.manifest, MAX_DOCUMENT_BYTES)
            .and_then(|bytes| Ok(serde_json::from_slice(&bytes)?))
            .map_err(damaged)?;
        let config: ImageDocument = self
            .blobs
            .read(id, MAX_DOCUMENT_BYTES)
            .and_then(|bytes| Ok(serde_json::from_slice(&bytes)?))
            .map_err(damaged)?;
        let chains = chains(&config.rootfs.diff_ids);
        Ok(Arc::new(Documents { manifest, config, chains, unpacked: OnceLock::new() }))
    }

    fn image(&self, state: &mut State, id: Digest) -> Result<Image, ImageError> {
        let documents = self.documents(state, id)?;
        let record = state.refs.images.get(&id).ok_or_else(|| ImageError::NotFound(id.to_string()))?;
        let references: Vec<String> = record.names.values().cloned().collect();
        let digests = record.repository_digests();
        let layers: Vec<PathBuf> = documents.chains.iter().map(|chain| self.layers.path(*chain)).collect();
        let Whole { size, lowest } = match documents.unpacked.get() {
            Some(known) => *known,
            None => {
                let records: Vec<_> = documents.chains.iter().filter_map(|chain| self.layers.record(*chain)).collect();
                let size = records.iter().map(|record| record.bytes).sum();
                if records.len() == documents.chains.len() {
                    let lowest = layers.iter().rposition(|layer| unpack::hides_all_below(layer)).unwrap_or(0);
                    documents.unpacked.set(Whole { size, lowest }).ok();
                    Whole { size, lowest }
                } else {
                    Whole { size, lowest: 0 }
                }
            }
        };
        Ok(Image {
            id,
            manifest: record.manifest,
            references,
            digests,
            created: documents.config.created.clone(),
            added: record.added.clone(),
            size,
            config: documents.config.config.clone(),
            platform: documents.config.platform.clone(),
            history: documents.config.history.clone(),
            diff_ids: documents.config.rootfs.diff_ids.clone(),
            layers: layers[lowest..].to_vec(),
        })
    }
}

/// After the store is closed, nothing writes below its root.
impl Drop for ImageStore {
    fn drop(&mut self) {
        self.layers.wait_until_synced();
    }
}

impl std::fmt::Debug for ImageStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ImageStore").field("root", &self.root).finish_non_exhaustive()
    }
}

impl ImageStore {
    /// The directory of the store.
    pub fn root(&self) -> &Path {
        &self.root
    }
}
