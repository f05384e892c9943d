//! A build cache in a registry: an image whose configuration lists the entries, and whose layers are theirs. With `type=inline` it is the
//! built image itself.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufReader, Seek};
use std::path::Path;

use orch_engine::image::{BuiltLayer, Digest, Hold, ImageStore, Platform, PushCompression, decompress};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::ExportedEntry;
use crate::copy::Downloads;
use crate::error::StepFailure;
use crate::host::{Host, RemoteImage};

/// The cache entries in an image's configuration.
#[derive(Serialize, Deserialize)]
struct CacheEntries {
    steps: Vec<ExportedEntry>,
}

/// The part of a configuration that matters here.
#[derive(Serialize, Deserialize)]
struct Configuration {
    architecture: String,
    os: String,
    rootfs: Layers,
    #[serde(rename = "orch.build.cache", default)]
    cache: Option<CacheEntries>,
}

#[derive(Serialize, Deserialize)]
struct Layers {
    #[serde(rename = "type")]
    kind: String,
    diff_ids: Vec<Digest>,
}

/// The inline cache for an image's configuration. The same steps always give the same list, cached or not, so the image keeps its id.
pub(crate) fn inline(steps: Vec<ExportedEntry>) -> Result<Value, StepFailure> {
    let stable = |step: ExportedEntry| ExportedEntry { keys: step.keys.last().copied().into_iter().collect(), ..step };
    Ok(serde_json::to_value(CacheEntries { steps: steps.into_iter().map(stable).collect() })?)
}

/// Pushes an image with these cache entries.
pub(super) fn export(
    images: &ImageStore,
    host: &dyn Host,
    name: &str,
    steps: &[&ExportedEntry],
) -> Result<(), StepFailure> {
    let layers: BTreeMap<Digest, &BuiltLayer> =
        steps.iter().filter_map(|step| step.layer.as_ref()).map(|layer| (layer.diff_id, layer)).collect();
    let configuration = Configuration {
        architecture: String::new(),
        os: String::new(),
        rootfs: Layers { kind: "layers".into(), diff_ids: layers.keys().copied().collect() },
        cache: Some(CacheEntries { steps: steps.iter().map(|step| (*step).clone()).collect() }),
    };
    let layers: Vec<BuiltLayer> = layers.into_values().cloned().collect();
    let packed = images.pack_layers(serde_json::to_vec(&configuration)?, &layers, PushCompression::Zstd)?;
    host.push(name, packed).map_err(|failure| {
        StepFailure::new(format!("cannot push the cache to {name}: {}", failure.message)).hint(failure.hint)
    })
}

/// An image with cache entries.
pub(super) struct CacheImage {
    image: Box<dyn RemoteImage>,
    diff_ids: Vec<Digest>,
    steps: BTreeMap<Digest, ExportedEntry>,
}

impl CacheImage {
    pub(super) fn open(host: &dyn Host, name: &str, platform: &Platform) -> Result<Self, StepFailure> {
        let image = host.remote_image(name, platform)?;
        let configuration: Configuration = serde_json::from_str(image.config())?;
        let Some(entries) = configuration.cache else {
            return Err(StepFailure::new("it has no build cache that orch can read"));
        };
        let by_key = |step: ExportedEntry| step.keys.clone().into_iter().map(move |key| (key, step.clone()));
        let steps: BTreeMap<_, _> = entries.steps.into_iter().flat_map(by_key).collect();
        Ok(Self { image, diff_ids: configuration.rootfs.diff_ids, steps })
    }

    /// The entry under one of these keys.
    pub(super) fn find(&self, keys: &[Digest]) -> Option<&ExportedEntry> {
        keys.iter().find_map(|key| self.steps.get(key))
    }

    /// Imports an entry, and downloads its layer if the store lacks it.
    pub(super) fn import(
        &self,
        step: &ExportedEntry,
        images: &ImageStore,
        temporary: &Path,
        hold: &Hold,
    ) -> Result<ExportedEntry, StepFailure> {
        if let Some(layer) = step.layer.as_ref().filter(|layer| !images.has_blob(layer)) {
            let index = self.diff_ids.iter().position(|diff_id| *diff_id == layer.diff_id);
            let index = index.ok_or_else(|| StepFailure::new(format!("the image has no layer {}", layer.diff_id)))?;
            let folder = Downloads::new(temporary)?;
            let mut file = File::options().read(true).write(true).create_new(true).open(folder.path().join("layer"))?;
            self.image.layer(index, &mut file)?;
            file.rewind()?;
            images.import_blob(layer, decompress(BufReader::new(file))?, hold)?;
        }
        Ok(step.clone())
    }
}
