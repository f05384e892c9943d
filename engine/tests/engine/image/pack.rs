//! Images prepared for a registry.

use std::io::Read;

use orch_engine::image::{Digest, ImageStore, Packed, PushCompression};

use super::archives::docker_archive;
use super::pulled::Remote;
use super::tar::{Tar, file};

fn layer(name: &str) -> Tar {
    Tar::new().add(file(name, name.repeat(100_000)))
}

/// Reads every blob and checks it against the manifest.
fn check(packed: &Packed) {
    assert_eq!(packed.digest, Digest::of(&packed.manifest));
    let manifest: serde_json::Value = serde_json::from_slice(&packed.manifest).unwrap();
    assert_eq!(manifest["mediaType"], packed.media_type);
    let named = manifest["layers"].as_array().unwrap().iter().chain([&manifest["config"]]);
    assert!(
        named
            .map(|found| found["digest"].as_str().unwrap().to_owned())
            .eq(packed.blobs.iter().map(|blob| blob.descriptor.digest.to_string()))
    );
    for blob in &packed.blobs {
        let mut bytes = Vec::new();
        blob.content.open(0).unwrap().read_to_end(&mut bytes).unwrap();
        assert_eq!((Digest::of(&bytes), bytes.len() as u64), (blob.descriptor.digest, blob.descriptor.size));
        let mut rest = Vec::new();
        blob.content.open(5).unwrap().read_to_end(&mut rest).unwrap();
        assert!(rest == bytes[5..], "from an offset on");
    }
}

#[test]
fn compressed_layers_are_pushed_unchanged() {
    let home = tempfile::tempdir().unwrap();
    let store = ImageStore::open(home.path()).unwrap();
    let remote = Remote::new("example.com/team/app:1", &[layer("a"), layer("b")]);
    remote.pull(&store).unwrap();
    store.tag("example.com/team/app:1", "example.com/mine/app").unwrap();
    for compression in [PushCompression::Gzip, PushCompression::Zstd] {
        let packed = store.pack("example.com/mine/app", compression).unwrap();
        check(&packed);
        assert_eq!(packed.manifest, remote.offer.manifest.as_bytes());
        assert_eq!(packed.media_type, "application/vnd.docker.distribution.manifest.v2+json");
        assert_eq!(packed.blobs[0].sources, ["example.com/team/app"], "it can be mounted from where it came from");
    }
}

#[test]
fn plain_layers_are_compressed_once_with_a_stable_digest() {
    let home = tempfile::tempdir().unwrap();
    let store = ImageStore::open(home.path()).unwrap();
    let tars = [layer("a").build(), layer("b").build()];
    store.load(&docker_archive("app", &tars)[..]).unwrap();
    let first = store.pack("app", PushCompression::Gzip).unwrap();
    check(&first);
    let mut back = Vec::new();
    flate2::read::MultiGzDecoder::new(first.blobs[1].content.open(0).unwrap()).read_to_end(&mut back).unwrap();
    assert!(back == tars[1]);
    let refs = std::fs::read(home.path().join("refs.json")).unwrap();
    let second = store.pack("app", PushCompression::Gzip).unwrap();
    assert_eq!(second.manifest, first.manifest);
    assert_eq!(std::fs::read(home.path().join("refs.json")).unwrap(), refs, "nothing new was learnt");
    check(&second);
    // Another store, filled from another archive, gives the same result.
    let other = tempfile::tempdir().unwrap();
    let other = ImageStore::open(other.path()).unwrap();
    other.load(&docker_archive("again", &tars)[..]).unwrap();
    assert_eq!(other.pack("again", PushCompression::Gzip).unwrap().digest, first.digest);
}

#[test]
fn zstd_push_uses_an_oci_manifest() {
    let home = tempfile::tempdir().unwrap();
    let store = ImageStore::open(home.path()).unwrap();
    store.load(&docker_archive("app", &[layer("a").build()])[..]).unwrap();
    let packed = store.pack("app", PushCompression::Zstd).unwrap();
    check(&packed);
    assert_eq!(packed.media_type, "application/vnd.oci.image.manifest.v1+json");
    assert_eq!(packed.blobs[0].descriptor.media_type, "application/vnd.oci.image.layer.v1.tar+zstd");
}

#[test]
fn outdated_gzip_digest_is_replaced_at_the_next_push() {
    let home = tempfile::tempdir().unwrap();
    let store = ImageStore::open(home.path()).unwrap();
    store.load(&docker_archive("app", &[layer("a").build()])[..]).unwrap();
    let good = store.pack("app", PushCompression::Gzip).unwrap();
    drop(store);
    // As after an update that changes the compression.
    let refs = std::fs::read_to_string(home.path().join("refs.json")).unwrap();
    let mut refs: serde_json::Value = serde_json::from_str(&refs).unwrap();
    refs.as_object_mut().unwrap().remove("sum");
    let other = Digest::of(b"other").to_string();
    let refs = refs.to_string().replace(&good.blobs[0].descriptor.digest.to_string(), &other);
    std::fs::write(home.path().join("refs.json"), refs).unwrap();
    let store = ImageStore::open(home.path()).unwrap();
    let outdated = store.pack("app", PushCompression::Gzip).unwrap();
    assert_eq!(outdated.blobs[0].descriptor.digest.to_string(), other);
    let error = outdated.blobs[0].content.open(0).err().unwrap().to_string();
    assert!(error.contains("push the image again"), "{error}");
    assert_eq!(store.pack("app", PushCompression::Gzip).unwrap().digest, good.digest);
}

#[test]
fn damaged_layer_is_not_pushed() {
    let home = tempfile::tempdir().unwrap();
    let store = ImageStore::open(home.path()).unwrap();
    let (tar, other) = (layer("a").build(), layer("b").build());
    store.load(&docker_archive("app", std::slice::from_ref(&tar))[..]).unwrap();
    let blob = home.path().join("blobs/sha256").join(format!("{}.zst", Digest::of(&tar).hex()));
    std::fs::write(blob, zstd::encode_all(&other[..], 1).unwrap()).unwrap();
    for compression in [PushCompression::Gzip, PushCompression::Zstd] {
        let error = store.pack("app", compression).unwrap_err();
        let source = std::error::Error::source(&error).unwrap().to_string();
        assert!(source.contains("is damaged on disk"), "{source}");
    }
}
