//! For tests: an image in a registry, pulled as the agent does it.

use super::{Digest, ImageStore, Naming, Offer, TransferError};

#[path = "../../tests/engine/image/tar.rs"]
pub(super) mod tar;

pub(super) struct Remote {
    pub(super) offer: Offer,
    blobs: Vec<Vec<u8>>,
}

impl Remote {
    /// An image with uncompressed layers.
    pub(super) fn new(name: &str, layers: &[Vec<u8>]) -> Self {
        let diff_ids: Vec<Digest> = layers.iter().map(|layer| Digest::of(layer)).collect();
        let rootfs = serde_json::json!({"type": "layers", "diff_ids": diff_ids});
        let architecture = orch_oci::Platform::host().architecture;
        let config = serde_json::json!({"architecture": architecture, "os": "linux", "rootfs": rootfs}).to_string();
        let id = Digest::of(config.as_bytes());
        let described =
            layers.iter().map(|layer| serde_json::json!({"digest": Digest::of(layer), "size": layer.len()}));
        let manifest = serde_json::json!({
            "schemaVersion": 2,
            "config": {"digest": id, "size": config.len()},
            "layers": described.collect::<Vec<_>>(),
        })
        .to_string();
        let names = vec![Naming { name: name.to_owned(), since: 0, digest: Some(Digest::of(b"index")), checked: 1 }];
        Self { offer: Offer { id, manifest, config, names, any_platform: false }, blobs: layers.to_vec() }
    }

    /// Pulls the image, with this many transfers per blob.
    pub(super) fn pull(&self, store: &ImageStore, transfers: usize) -> Result<(), TransferError> {
        for missing in store.missing_blobs(&self.offer)? {
            let blob = self.blobs.iter().find(|blob| Digest::of(blob) == missing.digest);
            let blob = blob.expect("only what the offer names is missing");
            for transfer in 1..=transfers {
                let mut incoming = store.begin_transfer(missing.digest, false)?;
                let end = blob.len() * transfer / transfers;
                let from = usize::try_from(incoming.received()).map_or(end, |received| received.min(end));
                incoming.read(&blob[from..end], false).map_err(|source| super::store("take a blob", source))?;
                if transfer == transfers {
                    store.finish_transfer(incoming)?;
                }
            }
        }
        store.adopt(&self.offer).map(drop)
    }
}
