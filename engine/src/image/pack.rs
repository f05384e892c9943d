//! Prepares an image for a push: a manifest, and readers for every blob in it.
//!
//! Layers that were received compressed are sent unchanged, and if all were, so is the manifest: digests are preserved. A layer that is
//! kept as a plain tar is compressed first. The digest of the result is remembered, so that a second push can ask the registry for it and
//! need not compress again unless the registry lacks the blob.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

use orch_oci::{BlobSource, Compression, Descriptor, Digest, Hasher, Manifest, Packed, PackedBlob, media};
use parking_lot::Mutex;
use serde_json::Value;

use super::assembly::BuiltLayer;
use super::blobs::{AT_REST_LEVEL, decoded};
use super::refs::{GzipForm, Refs};
use super::{ImageError, ImageStore, MAX_DOCUMENT_BYTES, find, gzip, store};

/// Compression of plain layers for a registry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum PushCompression {
    /// Supported by every client.
    #[default]
    Gzip,
    /// Smaller and faster; not supported by clients older than Docker 23.
    Zstd,
}

#[derive(Debug)]
enum Content {
    /// A file with the exact blob.
    File(Arc<File>),
    /// A plain layer whose compressed form is known by its digest only.
    Gzip { layer: Layer, expected: Digest, compressed: Mutex<Option<Arc<File>>>, outdated: Outdated },
}

/// Plain layers whose gzip output no longer matches the remembered digest.
pub(super) type Outdated = Arc<Mutex<BTreeSet<Digest>>>;

/// The stored plain tar of a layer.
#[derive(Debug)]
struct Layer {
    digest: Digest,
    file: Arc<File>,
    /// Compressed at rest with zstd.
    is_compressed: bool,
    /// A directory for temporary files.
    ingest: PathBuf,
}

impl ImageStore {
    /// An image as it is sent to a registry. Compresses layers that were never pushed, which takes a while.
    ///
    /// # Errors
    /// When there is no such image, or its blobs cannot be read.
    pub fn pack(&self, name: &str, compression: PushCompression) -> Result<Packed, ImageError> {
        let failed = |source| store(format!("prepare image {name} for a push"), source);
        let mut state = self.state();
        let id = find(&state.refs, name)?;
        let documents = self.documents(&mut state, id)?;
        let refs = state.refs.clone();
        let record = refs.images.get(&id).ok_or_else(|| ImageError::NotFound(name.to_owned()))?;
        let manifest = self.blobs.read(record.manifest, MAX_DOCUMENT_BYTES).map_err(failed)?;
        let config = self.blobs.read(id, MAX_DOCUMENT_BYTES).map_err(failed)?;
        let mut seen = BTreeSet::new();
        let mut layers = Vec::new();
        // Opened while the state is locked, so that a concurrent removal of the image has no effect.
        for layer in documents.manifest.layers.iter().filter(|layer| seen.insert(layer.digest)) {
            layers.push((layer.clone(), self.open_layer(layer.digest).map_err(failed)?));
        }
        let sources: Vec<Vec<String>> =
            layers.iter().map(|(layer, _)| self.sources(&mut state, layer.digest)).collect();
        drop(state);
        let layers = layers.into_iter().zip(sources).collect();
        let (packed, fresh) = self.pack_blobs(manifest, config, layers, &refs, compression).map_err(failed)?;
        self.remember_gzip(id, fresh)?;
        Ok(packed)
    }

    /// An image for a registry that is not in the store: a configuration, and layers that are here.
    ///
    /// # Errors
    /// When a layer cannot be read.
    pub fn pack_layers(
        &self,
        config: Vec<u8>,
        layers: &[BuiltLayer],
        compression: PushCompression,
    ) -> Result<Packed, ImageError> {
        let failed = |source| store("prepare layers for a push", source);
        let manifest = Manifest {
            schema_version: 2,
            media_type: media::MANIFEST.into(),
            config: Descriptor {
                media_type: media::CONFIG.into(),
                digest: Digest::of(&config),
                size: config.len() as u64,
                platform: None,
                annotations: BTreeMap::new(),
            },
            layers: layers.iter().map(|layer| layer.blob.clone()).collect(),
        };
        let manifest = serde_json::to_vec(&manifest).map_err(|error| failed(error.into()))?;
        let opened = layers.iter().map(|layer| {
            let opened = self.open_layer(layer.blob.digest)?;
            Ok(((layer.blob.clone(), opened), Vec::new()))
        });
        let opened = opened.collect::<io::Result<_>>().map_err(failed)?;
        let packed = self.pack_blobs(manifest, config, opened, &Refs::default(), compression).map_err(failed)?;
        Ok(packed.0)
    }

    fn open_layer(&self, digest: Digest) -> io::Result<Layer> {
        let (file, is_compressed) = self.blobs.open_at_rest(digest)?;
        Ok(Layer { digest, file: Arc::new(file), is_compressed, ingest: self.root.join("ingest") })
    }

    /// Prepares each layer, given with its repositories, and adapts the manifest. Also returns new gzip forms.
    fn pack_blobs(
        &self,
        manifest: Vec<u8>,
        config: Vec<u8>,
        layers: Vec<((Descriptor, Layer), Vec<String>)>,
        refs: &Refs,
        compression: PushCompression,
    ) -> io::Result<(Packed, Vec<(Digest, GzipForm)>)> {
        let mut document: Value = serde_json::from_slice(&manifest)?;
        let mut blobs = Vec::new();
        let mut fresh = Vec::new();
        let mut is_changed = false;
        for ((stored, layer), sources) in layers {
            let is_plain = layer.is_plain()?;
            let (descriptor, content) = match (is_plain, compression) {
                (false, _) => (stored.clone(), Content::File(layer.file)),
                (true, PushCompression::Zstd) => layer.zstd(&stored)?,
                (true, PushCompression::Gzip) => {
                    let known = refs.images.values().find_map(|record| record.gzip.get(&stored.digest));
                    let is_outdated = self.outdated_gzip.lock().contains(&stored.digest);
                    match known.filter(|known| known.form == gzip::GZIP_FORM && !is_outdated) {
                        Some(known) => {
                            let descriptor = described(&stored, media::LAYER_GZIP, known.digest, known.size);
                            let outdated = Arc::clone(&self.outdated_gzip);
                            (
                                descriptor,
                                Content::Gzip { layer, expected: known.digest, compressed: Mutex::default(), outdated },
                            )
                        }
                        None => {
                            let (file, digest, size) = layer.gzip()?;
                            fresh.push((stored.digest, GzipForm { form: gzip::GZIP_FORM, digest, size }));
                            (described(&stored, media::LAYER_GZIP, digest, size), Content::File(Arc::new(file)))
                        }
                    }
                }
            };
            if is_plain {
                rename(&mut document, stored.digest, &descriptor);
            }
            is_changed |= descriptor.digest != stored.digest;
            // No registry has the newly compressed layer under the digest of the plain tar.
            let sources = if is_plain { Vec::new() } else { sources };
            blobs.push(PackedBlob { descriptor, sources, content: Box::new(content) });
        }
        let manifest = if is_changed { as_oci(document)? } else { manifest };
        let packed: Manifest = serde_json::from_slice(&manifest)?;
        let platform = serde_json::from_slice(&config)?;
        blobs.push(PackedBlob { descriptor: packed.config, sources: Vec::new(), content: Box::new(config) });
        let media_type = if packed.media_type.is_empty() { media::MANIFEST.to_owned() } else { packed.media_type };
        Ok((Packed { digest: Digest::of(&manifest), media_type, manifest, platform, blobs }, fresh))
    }

    fn remember_gzip(&self, id: Digest, fresh: Vec<(Digest, GzipForm)>) -> Result<(), ImageError> {
        let mut state = self.state();
        let mut refs = state.refs.clone();
        if fresh.is_empty() {
            return Ok(());
        }
        let renewed: Vec<Digest> = fresh.iter().map(|(digest, _)| *digest).collect();
        // Other images with this layer remember it, too.
        refs.images.values_mut().for_each(|record| record.gzip.retain(|digest, _| !renewed.contains(digest)));
        if let Some(record) = refs.images.get_mut(&id) {
            record.gzip.extend(fresh);
        }
        self.write_refs(&mut state, refs)?;
        self.outdated_gzip.lock().retain(|digest| !renewed.contains(digest));
        Ok(())
    }

    /// Repositories that have a layer: those of images that contain it, by their registry's digest.
    fn sources(&self, state: &mut super::State, layer: Digest) -> Vec<String> {
        let ids: Vec<Digest> = state.refs.images.keys().copied().collect();
        let mut sources = BTreeSet::new();
        for id in ids {
            // A damaged image is ignored.
            let Ok(documents) = self.documents(state, id) else { continue };
            if documents.manifest.layers.iter().any(|held| held.digest == layer) {
                sources.extend(state.refs.images[&id].repositories());
            }
        }
        sources.into_iter().collect()
    }
}

impl Layer {
    fn plain(&self) -> io::Result<Box<dyn BufRead + Send>> {
        decoded(Positioned { file: Arc::clone(&self.file), at: 0 }, self.is_compressed)
    }

    /// The plain tar; reading fails at its end if it is damaged, because damage could not be detected once it is compressed again.
    fn checked(&self) -> io::Result<Checked> {
        Ok(Checked { source: self.plain()?, hasher: Hasher::default(), digest: self.digest })
    }

    fn is_plain(&self) -> io::Result<bool> {
        if self.is_compressed {
            return Ok(true);
        }
        let mut head = Vec::new();
        self.plain()?.take(6).read_to_end(&mut head)?;
        Ok(Compression::detect(&head) == Compression::None)
    }

    /// Compresses the layer into an unnamed file, which is deleted with its last descriptor.
    fn gzip(&self) -> io::Result<(File, Digest, u64)> {
        let file = tempfile::tempfile_in(&self.ingest)?;
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        let target = gzip::compress(self.checked()?, Hashed { file, hasher: Hasher::default() }, threads)?;
        let (digest, size) = target.hasher.finish();
        Ok((target.file, digest, size))
    }

    fn zstd(self, stored: &Descriptor) -> io::Result<(Descriptor, Content)> {
        let file = if self.is_compressed {
            io::copy(&mut self.checked()?, &mut io::sink())?;
            self.file
        } else {
            let target = BufWriter::with_capacity(256 << 10, tempfile::tempfile_in(&self.ingest)?);
            let mut encoder = zstd::stream::write::Encoder::new(target, AT_REST_LEVEL)?;
            io::copy(&mut self.checked()?, &mut encoder)?;
            Arc::new(encoder.finish()?.into_inner()?)
        };
        let mut hasher = Hasher::default();
        io::copy(&mut BufReader::with_capacity(256 << 10, Positioned { file: Arc::clone(&file), at: 0 }), &mut hasher)?;
        let (digest, size) = hasher.finish();
        Ok((described(stored, media::LAYER_ZSTD, digest, size), Content::File(file)))
    }
}

impl BlobSource for Content {
    fn open(&self, offset: u64) -> io::Result<Box<dyn Read + Send>> {
        let file = match self {
            Content::File(file) => Arc::clone(file),
            Content::Gzip { layer, expected, compressed, outdated } => {
                let mut compressed = compressed.lock();
                match &*compressed {
                    Some(file) => Arc::clone(file),
                    None => {
                        let (file, digest, _) = layer.gzip()?;
                        if digest != *expected {
                            outdated.lock().insert(layer.digest);
                            let text = "the layer's compressed form has changed: push the image again";
                            return Err(io::Error::other(text));
                        }
                        Arc::clone(compressed.insert(Arc::new(file)))
                    }
                }
            }
        };
        Ok(Box::new(Positioned { file, at: offset }))
    }
}

/// Verifies the digest at the end.
struct Checked {
    source: Box<dyn BufRead + Send>,
    hasher: Hasher,
    digest: Digest,
}

impl Read for Checked {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(buffer)?;
        self.hasher.update(&buffer[..count]);
        if count == 0 && !buffer.is_empty() && self.hasher.clone().finish().0 != self.digest {
            let text = format!("layer {} is damaged on disk: load or pull its image again", self.digest);
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        Ok(count)
    }
}

/// Reads a file at its own position: several readers share one descriptor.
struct Positioned {
    file: Arc<File>,
    at: u64,
}

impl Read for Positioned {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(buffer, self.at)?;
        self.at += count as u64;
        Ok(count)
    }
}

/// Hashes the bytes written to a file.
struct Hashed {
    file: File,
    hasher: Hasher,
}

impl Write for Hashed {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.file.write(bytes)?;
        self.hasher.update(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn described(stored: &Descriptor, media_type: &str, digest: Digest, size: u64) -> Descriptor {
    Descriptor { media_type: media_type.to_owned(), digest, size, ..stored.clone() }
}

/// Replaces a layer's descriptor in a manifest by that of another form; other fields of the layer stay.
fn rename(manifest: &mut Value, stored: Digest, descriptor: &Descriptor) {
    let stored = Value::from(stored.to_string());
    for layer in manifest["layers"].as_array_mut().into_iter().flatten().filter(|layer| layer["digest"] == stored) {
        layer["mediaType"] = descriptor.media_type.as_str().into();
        layer["digest"] = descriptor.digest.to_string().into();
        layer["size"] = descriptor.size.into();
    }
}

/// The manifest with OCI media types throughout: Docker has none for zstd, and some registries refuse a mixture.
fn as_oci(mut manifest: Value) -> io::Result<Vec<u8>> {
    manifest["mediaType"] = media::MANIFEST.into();
    manifest["config"]["mediaType"] = media::CONFIG.into();
    for layer in manifest["layers"].as_array_mut().into_iter().flatten() {
        let media_type = match layer["mediaType"].as_str() {
            Some("application/vnd.docker.image.rootfs.diff.tar.gzip") => media::LAYER_GZIP,
            Some("application/vnd.docker.image.rootfs.diff.tar.zstd") => media::LAYER_ZSTD,
            _ => continue,
        };
        layer["mediaType"] = media_type.into();
    }
    Ok(serde_json::to_vec(&manifest)?)
}
