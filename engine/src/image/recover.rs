//! Opens the list of images, and rebuilds it when it is lost.
//!
//! Without `refs.json` it is unknown which blobs belong together, and a store that treated it as empty would remove every image. So a
//! missing or damaged list is rebuilt: from its copy, which has the names, and from the manifests among the blobs, which reference
//! everything else. The damaged file is kept as `refs.damaged.json`, and nothing is removed until a user prunes.

use std::io;
use std::path::Path;

use orch_oci::{Digest, ImageDocument, Manifest};

use super::MAX_DOCUMENT_BYTES;
use super::blobs::Blobs;
use super::disk::Disk;
use super::layers::Layers;
use super::refs::{Record, Refs, Stored};

/// The list of images of a store.
///
/// # Errors
/// When the disk fails, and for a list that a later version has written.
pub(super) fn open(root: &Path, blobs: &Blobs, layers: &Layers, disk: &Disk) -> io::Result<Refs> {
    let path = Refs::path(root);
    // A crash may have left a list that was half written.
    disk.remove_file(&path.with_extension("new")).ok();
    disk.remove_file(&Refs::copy_path(root).with_extension("new")).ok();
    let reason = match Refs::read(&path)? {
        Stored::Whole(refs) => return Ok(refs),
        Stored::Missing if blobs.list()?.is_empty() && layers.list()?.is_empty() => {
            // From now on a missing list means a lost one.
            let refs = Refs::default();
            refs.save(root, disk)?;
            return Ok(refs);
        }
        Stored::Missing => "it is missing".to_owned(),
        Stored::Damaged(reason) => {
            disk.rename(&path, &root.join("refs.damaged.json"))?;
            reason
        }
    };
    let refs = rebuild(root, blobs)?;
    refs.save(root, disk)?;
    let nameless: Vec<String> =
        refs.images.iter().filter(|(_, record)| record.names.is_empty()).map(|(id, _)| id.to_string()).collect();
    tracing::error!(
        file = %path.display(),
        reason,
        images = refs.images.len(),
        without_a_name = nameless.join(", "),
        "the list of images was lost and has been rebuilt; no image was removed. Name images again with `orch image tag`, load or pull \
         what is missing, then run `orch image prune` to remove what is left over"
    );
    Ok(refs)
}

fn rebuild(root: &Path, blobs: &Blobs) -> io::Result<Refs> {
    let mut refs = match Refs::read(&Refs::copy_path(root)) {
        Ok(Stored::Whole(refs)) => refs,
        _ => Refs::default(),
    };
    refs.is_rebuilt = true;
    // The copy may be older than the last removal.
    refs.images.retain(|id, record| blobs.has(*id) && blobs.has(record.manifest));
    for (path, digest, bytes) in blobs.list()? {
        let Some(digest) = digest.filter(|_| bytes <= MAX_DOCUMENT_BYTES) else { continue };
        let Some(id) = image_of(blobs, digest) else { continue };
        let written = std::fs::metadata(&path).and_then(|meta| meta.modified());
        let written =
            written.ok().and_then(|time| jiff::Timestamp::try_from(time).ok()).unwrap_or(jiff::Timestamp::UNIX_EPOCH);
        refs.images.entry(id).or_insert_with(|| Record::new(digest, written.to_string()));
    }
    Ok(refs)
}

/// The image whose manifest this blob is, if all its other blobs exist.
fn image_of(blobs: &Blobs, digest: Digest) -> Option<Digest> {
    let manifest: Manifest = serde_json::from_slice(&blobs.read(digest, MAX_DOCUMENT_BYTES).ok()?).ok()?;
    let id = manifest.config.digest;
    let config: ImageDocument = serde_json::from_slice(&blobs.read(id, MAX_DOCUMENT_BYTES).ok()?).ok()?;
    let is_whole = config.rootfs.diff_ids.len() == manifest.layers.len()
        && manifest.layers.iter().all(|layer| blobs.has(layer.digest));
    is_whole.then_some(id)
}
