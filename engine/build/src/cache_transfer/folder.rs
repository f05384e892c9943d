//! A build cache in a folder. Several builds may write to it.
//!
//! ```text
//! <folder>/steps/<key>    the cache entry of a step
//! <folder>/blobs/<hex>    a layer that a step has made, compressed with zstd
//! ```
//!
//! The folder is used with the rights of the user who asked for the build.

use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::path::Path;

use orch_engine::image::{Digest, Hold, ImageStore, decompress};
use orch_engine::rights::Rights;

use super::ExportedEntry;
use crate::error::StepFailure;

/// An entry names one layer, and has the text of one instruction.
const MAX_ENTRY_BYTES: u64 = 1 << 20;

/// Writes cache entries with their layers.
pub(super) fn export(
    images: &ImageStore,
    folder: &Path,
    rights: &Rights,
    steps: &[&ExportedEntry],
) -> Result<(), StepFailure> {
    let write = |path: &Path, content: &dyn Fn(File) -> io::Result<()>| -> io::Result<()> {
        let new = path.with_extension("new");
        let file = {
            let _rights = rights.assume()?;
            File::create(&new)?
        };
        content(file)?;
        let _rights = rights.assume()?;
        std::fs::rename(&new, path)
    };
    let write_all = || -> io::Result<()> {
        for name in ["steps", "blobs"] {
            let _rights = rights.assume()?;
            std::fs::create_dir_all(folder.join(name))?;
        }
        for step in steps {
            if let Some(layer) = &step.layer {
                let path = folder.join("blobs").join(layer.blob.digest.hex());
                if !path.exists() {
                    write(&path, &|file| images.write_blob(layer, file))?;
                }
            }
            let text = serde_json::to_vec(step)?;
            for key in &step.keys {
                write(&folder.join("steps").join(key.hex()), &|mut file| file.write_all(&text))?;
            }
        }
        Ok(())
    };
    write_all().map_err(|error| StepFailure::new(format!("cannot write the cache to {}: {error}", folder.display())))
}

/// Imports the cache entry of a step, if its layer exists. A damaged entry counts as missing.
pub(super) fn import(
    images: &ImageStore,
    folder: &Path,
    rights: &Rights,
    key: Digest,
    hold: &Hold,
) -> Option<ExportedEntry> {
    let open = |path: &Path| -> io::Result<File> {
        let _rights = rights.assume()?;
        File::open(path)
    };
    let mut text = Vec::new();
    open(&folder.join("steps").join(key.hex())).ok()?.take(MAX_ENTRY_BYTES).read_to_end(&mut text).ok()?;
    let step: ExportedEntry = serde_json::from_slice(&text).ok()?;
    if let Some(layer) = step.layer.as_ref().filter(|layer| !images.has_blob(layer)) {
        let file = open(&folder.join("blobs").join(layer.blob.digest.hex())).ok()?;
        let content = decompress(BufReader::new(file)).ok()?;
        if let Err(error) = images.import_blob(layer, content, hold) {
            tracing::warn!(folder = %folder.display(), error = orch_engine::chain(&error), "cannot use a cached layer");
            return None;
        }
    }
    Some(step)
}
