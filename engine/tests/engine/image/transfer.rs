//! Transfers between stores: exactly the missing blobs, and only valid ones.

use std::io::Read;

use orch_engine::image::{Digest, ImageStore, MissingContent, Naming, Offer, TransferError};

use super::archives::{ARCHITECTURE, docker_archive};
use super::tar::{Tar, file};

struct Store {
    store: ImageStore,
    _home: tempfile::TempDir,
}

impl std::ops::Deref for Store {
    type Target = ImageStore;

    fn deref(&self) -> &ImageStore {
        &self.store
    }
}

fn empty() -> Store {
    let home = tempfile::tempdir().unwrap();
    Store { store: ImageStore::open(home.path()).unwrap(), _home: home }
}

/// A layer of incompressible bytes.
fn layer(seed: u32) -> Vec<u8> {
    let mut state = seed;
    let noise = std::iter::repeat_with(|| {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        (state >> 24) as u8
    });
    let content: Vec<u8> = noise.take(600_000).collect();
    Tar::new().add(file(format!("f{seed}"), &content)).build()
}

fn holding(name: &str, layers: &[u32]) -> Store {
    let store = empty();
    let tars: Vec<Vec<u8>> = layers.iter().map(|seed| layer(*seed)).collect();
    store.load(&docker_archive(name, &tars)[..]).unwrap();
    store
}

fn carry(from: &ImageStore, to: &ImageStore, offer: &Offer, missing: &MissingContent) -> Result<(), TransferError> {
    let outgoing = from.read_blob(&offer.id.to_string(), missing.digest, 0).unwrap();
    let mut incoming = to.begin_transfer(missing.digest, outgoing.compressed)?;
    incoming.read(outgoing.reader, outgoing.compressed).unwrap();
    to.finish_transfer(incoming)
}

fn files(store: &ImageStore, name: &str) -> Vec<String> {
    let layers = store.resolve(name).unwrap().layers;
    let mut names: Vec<String> = layers
        .iter()
        .flat_map(|layer| std::fs::read_dir(layer).unwrap())
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

#[test]
fn only_missing_layers_are_transferred() {
    let (from, to) = (holding("app", &[1, 2, 3]), holding("base", &[1, 2]));
    let offer = from.offer("app").unwrap();
    let wanted = to.missing_blobs(&offer).unwrap();
    assert_eq!(wanted.len(), 1, "{wanted:?}");
    assert!(matches!(to.adopt(&offer), Err(TransferError::Incomplete { missing: 1, .. })));
    carry(&from, &to, &offer, &wanted[0]).unwrap();
    assert_eq!(to.missing_blobs(&offer).unwrap(), [], "what has come waits for its image");
    assert!(to.find("app").is_err(), "nothing is visible before all is there");
    let image = to.adopt(&offer).unwrap();
    assert_eq!(image.id, offer.id);
    assert_eq!(files(&to, "app"), ["f1", "f2", "f3"]);
    assert_eq!(to.missing_blobs(&offer).unwrap(), [], "nor is anything missing afterwards");
    // It can be transferred further, byte for byte the same.
    assert_eq!(to.offer("app").unwrap().manifest, offer.manifest);
}

#[test]
fn blob_transfer_resumes_from_another_source() {
    let (first, second, to) = (holding("app", &[7]), holding("app", &[7]), empty());
    let offer = first.offer("app").unwrap();
    let missing = to.missing_blobs(&offer).unwrap()[0];
    let outgoing = first.read_blob("app", missing.digest, 0).unwrap();
    assert!(outgoing.compressed, "a plain tar is kept and sent compressed");
    let mut incoming = to.begin_transfer(missing.digest, true).unwrap();
    // The connection breaks in the middle of a compressed frame.
    assert!(incoming.read(outgoing.reader.take(300_000), true).is_err());
    let received = incoming.received();
    assert!(received > 0 && received < missing.size, "{received}");
    let outgoing = second.read_blob("app", missing.digest, received).unwrap();
    incoming.read(outgoing.reader, outgoing.compressed).unwrap();
    to.finish_transfer(incoming).unwrap();
    to.adopt(&offer).unwrap();
    assert_eq!(files(&to, "app"), ["f7"]);
}

#[test]
fn blob_with_a_wrong_digest_or_size_is_refused() {
    let (from, to) = (holding("app", &[5]), empty());
    let offer = from.offer("app").unwrap();
    let missing = to.missing_blobs(&offer).unwrap()[0];
    let mut bytes = Vec::new();
    let outgoing = from.read_blob("app", missing.digest, 0).unwrap();
    zstd::stream::read::Decoder::new(outgoing.reader).unwrap().read_to_end(&mut bytes).unwrap();
    bytes[5000] ^= 1;
    let mut incoming = to.begin_transfer(missing.digest, false).unwrap();
    incoming.read(&bytes[..], false).unwrap();
    let refused = to.finish_transfer(incoming);
    assert!(matches!(refused, Err(TransferError::Digest { .. })), "{refused:?}");
    let mut incoming = to.begin_transfer(missing.digest, false).unwrap();
    incoming.read(&bytes[..5000], false).unwrap();
    assert!(matches!(to.finish_transfer(incoming), Err(TransferError::Size { .. })));
    let mut incoming = to.begin_transfer(missing.digest, true).unwrap();
    bytes.push(0);
    assert!(incoming.read(&bytes[..], false).is_err(), "more than was promised");
    drop(incoming);
    let left: Vec<_> = std::fs::read_dir(to.root().join("ingest")).unwrap().collect();
    assert_eq!(left.len(), 1, "only what has come of the blob: {left:?}");
    assert!(to.adopt(&offer).is_err());
}

#[test]
fn inconsistent_offer_is_refused_before_any_transfer() {
    let (from, to) = (holding("app", &[5]), empty());
    let offer = from.offer("app").unwrap();
    let other = holding("other", &[6]).offer("other").unwrap();
    let refused = |offer: Offer, why: &str| {
        let error = to.missing_blobs(&offer).unwrap_err().to_string();
        assert!(error.contains(why), "expected `{why}`: {error}");
    };
    refused(Offer { config: other.config.clone(), ..offer.clone() }, "received with the digest");
    refused(Offer { manifest: other.manifest.clone(), ..offer.clone() }, "manifest of another image");
    refused(Offer { manifest: "{".to_owned(), ..offer.clone() }, "is malformed");
    let config = offer.config.replace(&format!("\"{ARCHITECTURE}\""), "\"riscv64\"");
    assert_ne!(config, offer.config, "{config}");
    let id = Digest::of(config.as_bytes());
    let manifest = offer.manifest.replace(&offer.id.to_string(), &id.to_string());
    refused(
        Offer { id, manifest, config, names: Vec::new(), any_platform: false },
        &format!("is for linux/riscv64, but this machine is linux/{ARCHITECTURE}"),
    );
    // Blobs that were not offered are refused, and so are requests for blobs of other images.
    let foreign = Digest::of(b"foreign");
    assert!(matches!(to.begin_transfer(foreign, false), Err(TransferError::Unexpected(_))));
    assert!(from.read_blob("app", foreign, 0).is_err());
}

#[test]
fn layer_with_a_wrong_diff_id_is_refused() {
    let (from, to) = (holding("app", &[5]), empty());
    let other = holding("other", &[6]);
    let (offer, foreign) = (from.offer("app").unwrap(), other.offer("other").unwrap());
    // A manifest with layers of another image: the configuration cannot be changed, since its digest is the id.
    let layers = |text: &str| serde_json::from_str::<serde_json::Value>(text).unwrap()["layers"].clone();
    let mut manifest: serde_json::Value = serde_json::from_str(&offer.manifest).unwrap();
    manifest["layers"] = layers(&foreign.manifest);
    let lie = Offer { manifest: manifest.to_string(), ..offer };
    for missing in to.missing_blobs(&lie).unwrap() {
        carry(&other, &to, &foreign, &missing).unwrap();
    }
    let error = to.adopt(&lie).unwrap_err().to_string();
    assert!(error.contains("instead of"), "{error}");
    assert!(to.list().unwrap().is_empty());
}

#[test]
fn later_image_gets_a_contested_name() {
    let (old, new, to) = (holding("app", &[1]), holding("app", &[2]), empty());
    let (mut old, mut new) = (old.offer("app").unwrap(), new.offer("app").unwrap());
    (old.names[0].since, new.names[0].since) = (1000, 2000);
    for (from, offer) in [(holding("app", &[2]), &new), (holding("app", &[1]), &old)] {
        for missing in to.missing_blobs(offer).unwrap() {
            carry(&from, &to, offer, &missing).unwrap();
        }
        to.adopt(offer).unwrap();
    }
    assert_eq!(to.named("app"), Some((new.id, 2000)), "the older one came later, and is no answer");
    let naming = Naming { name: "app".to_owned(), since: 0, digest: None, checked: 0 };
    let again = Offer { names: vec![naming], ..old.clone() };
    to.adopt(&again).unwrap();
    assert_eq!(to.named("app").map(|(id, _)| id), Some(old.id), "now is later than anything");
}

#[test]
fn prune_keeps_the_blobs_that_a_transfer_relies_on() {
    let (from, to) = (holding("app", &[1, 2, 3]), holding("base", &[1, 2]));
    let (offer, used) = (from.offer("app").unwrap(), Default::default());
    let wanted = to.missing_blobs(&offer).unwrap();
    assert_eq!(to.prune(&used, true).unwrap().deleted.len(), 1);
    carry(&from, &to, &offer, &wanted[0]).unwrap();
    to.adopt(&offer).unwrap();
    assert_eq!(files(&to, "app"), ["f1", "f2", "f3"]);
    to.prune(&used, true).unwrap();
    assert_eq!(to.disk_usage(&Default::default()).unwrap().blobs, 0);
}
