//! Images in a registry, pulled as the agent does it.

use std::io::Write;

use orch_engine::image::{Digest, Image, ImageStore, Naming, Offer, TransferError};

use super::archives::ARCHITECTURE;
use super::tar::Tar;

/// An image in a registry.
pub(crate) struct Remote {
    pub(crate) offer: Offer,
    pub(crate) blobs: Vec<(Digest, Vec<u8>)>,
}

pub(crate) fn gzip(plain: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(plain).unwrap();
    encoder.finish().unwrap()
}

impl Remote {
    /// An image of gzip layers with Docker's media types.
    pub(crate) fn new(name: &str, layers: &[Tar]) -> Self {
        let tars: Vec<Vec<u8>> = layers.iter().map(Tar::build).collect();
        let diff_ids: Vec<Digest> = tars.iter().map(|tar| Digest::of(tar)).collect();
        let blobs: Vec<(Digest, Vec<u8>)> =
            tars.iter().map(|tar| gzip(tar)).map(|blob| (Digest::of(&blob), blob)).collect();
        let config = serde_json::json!({
            "architecture": ARCHITECTURE, "os": "linux", "rootfs": {"type": "layers", "diff_ids": diff_ids},
        })
        .to_string();
        let id = Digest::of(config.as_bytes());
        let layers: Vec<serde_json::Value> = blobs
            .iter()
            .map(|(digest, blob)| {
                serde_json::json!({
                    "mediaType": "application/vnd.docker.image.rootfs.diff.tar.gzip",
                    "digest": digest,
                    "size": blob.len(),
                })
            })
            .collect();
        let manifest = serde_json::json!({
            "schemaVersion": 2,
            "mediaType": "application/vnd.docker.distribution.manifest.v2+json",
            "config": {
                "mediaType": "application/vnd.docker.container.image.v1+json",
                "digest": id,
                "size": config.len(),
            },
            "layers": layers,
        })
        .to_string();
        let naming =
            Naming { name: name.to_owned(), since: 0, digest: Some(Digest::of(manifest.as_bytes())), checked: 1000 };
        Self { offer: Offer { id, manifest, config, names: vec![naming], any_platform: false }, blobs }
    }

    pub(crate) fn blob(&self, digest: Digest) -> &[u8] {
        &self.blobs.iter().find(|(found, _)| *found == digest).unwrap().1
    }

    /// Pulls the missing blobs in sequence.
    pub(crate) fn pull(&self, store: &ImageStore) -> Result<Image, TransferError> {
        for missing in store.missing_blobs(&self.offer)? {
            let mut incoming = store.begin_transfer(missing.digest, false)?;
            let rest = &self.blob(missing.digest)[incoming.received() as usize..];
            incoming.read(rest, false).unwrap();
            store.finish_transfer(incoming)?;
        }
        store.adopt(&self.offer)
    }
}
