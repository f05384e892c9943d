//! Names, answers of registries, and a lost list of images.

use std::path::Path;

use orch_engine::image::{Digest, ImageStore};
use serde_json::Value;

use super::pulled::Remote;
use super::tar::{Tar, file};

fn remote(name: &str, content: &str) -> Remote {
    Remote::new(name, &[Tar::new().add(file("base", b"base")), Tar::new().add(file("content", content))])
}

#[test]
fn registry_digest_finds_the_image_after_its_tag_has_moved() {
    let home = tempfile::tempdir().unwrap();
    let store = ImageStore::open(home.path()).unwrap();
    let (mut old, new) = (remote("example.com/app:1", "old"), remote("example.com/app:1", "new"));
    // The digest of an index, which is not stored here.
    let digest = Digest::of(b"index");
    old.offer.names[0].digest = Some(digest);
    let image = old.pull(&store).unwrap();
    assert_eq!(image.digests, [format!("example.com/app@{digest}")]);
    assert_eq!(store.confirmed("example.com/app:1"), Some((digest, 1000)));
    for name in ["example.com/app", "example.com/app:1", "example.com/app:other"] {
        assert_eq!(store.find(&format!("{name}@{digest}")).unwrap().id, old.offer.id, "{name}");
    }
    assert!(store.find(&format!("example.com/foreign@{digest}")).is_err());
    store.confirm("example.com/app:1", digest, 2000).unwrap();
    assert_eq!(store.confirmed("example.com/app:1"), Some((digest, 2000)));
    assert_eq!(store.offer("example.com/app:1").unwrap().names[0].checked, 2000);

    new.pull(&store).unwrap();
    assert_eq!(store.find("example.com/app:1").unwrap().id, new.offer.id);
    assert_eq!(store.confirmed("example.com/app:1"), new.offer.names[0].digest.map(|digest| (digest, 1000)));
    assert_eq!(store.find(&format!("example.com/app@{digest}")).unwrap().id, old.offer.id);
    // All of that is persistent.
    drop(store);
    let store = ImageStore::open(home.path()).unwrap();
    assert_eq!(store.find(&format!("example.com/app@{digest}")).unwrap().id, old.offer.id);
}

#[test]
fn image_pulled_by_digest_has_no_tag() {
    let home = tempfile::tempdir().unwrap();
    let store = ImageStore::open(home.path()).unwrap();
    let digest = Digest::of(b"index");
    let mut remote = remote("x", "content");
    remote.offer.names[0].name = format!("example.com/app@{digest}");
    remote.offer.names[0].digest = Some(digest);
    let image = remote.pull(&store).unwrap();
    assert_eq!((image.references, image.digests), (vec![], vec![format!("example.com/app@{digest}")]));
    assert!(store.find(&format!("example.com/app@{digest}")).is_ok());
}

#[test]
fn removing_the_last_name_of_a_repository_drops_its_digests() {
    let home = tempfile::tempdir().unwrap();
    let store = ImageStore::open(home.path()).unwrap();
    remote("example.com/app:1", "content").pull(&store).unwrap();
    store.tag("example.com/app:1", "mine").unwrap();
    store.remove("example.com/app:1", &Default::default(), false).unwrap();
    let image = store.find("mine").unwrap();
    assert_eq!(image.digests, [format!("mine@{}", image.manifest)]);
}

fn change(path: &Path, change: impl Fn(&mut Value)) {
    let mut refs: Value = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
    change(&mut refs);
    std::fs::write(path, refs.to_string()).unwrap();
}

#[test]
fn image_list_of_the_first_release_opens() {
    let home = tempfile::tempdir().unwrap();
    let store = ImageStore::open(home.path()).unwrap();
    let id = remote("app:1", "content").pull(&store).unwrap().id;
    drop(store);
    change(&home.path().join("refs.json"), |refs| {
        refs.as_object_mut().unwrap().remove("sum");
        for record in refs["images"].as_object_mut().unwrap().values_mut() {
            record.as_object_mut().unwrap().retain(|key, _| ["manifest", "added", "names"].contains(&key.as_str()));
        }
    });
    std::fs::remove_file(home.path().join("refs.copy.json")).unwrap();
    let store = ImageStore::open(home.path()).unwrap();
    let image = store.resolve("app:1").unwrap();
    assert_eq!((image.id, image.digests), (id, vec![format!("app@{}", image.manifest)]));
}

#[test]
fn lost_image_list_is_rebuilt_without_removing_images() {
    type Damage = fn(&Path);
    let damages: [(&str, Damage); 6] = [
        ("emptied", |path| std::fs::write(path, b"").unwrap()),
        ("removed", |path| std::fs::remove_file(path).unwrap()),
        ("cut short", |path| std::fs::write(path, &std::fs::read(path).unwrap()[..200]).unwrap()),
        ("a bit in a name", |path| flip(path, b"first")),
        ("a bit in a digest", |path| flip(path, b"manifest\":\"sha256:")),
        ("a bit in the version", |path| flip(path, b"\"version\":")),
    ];
    for (what, damage) in damages {
        for with_copy in [true, false] {
            let what = format!("{what}, copy: {with_copy}");
            let home = tempfile::tempdir().unwrap();
            let store = ImageStore::open(home.path()).unwrap();
            let ids = ["first", "second"].map(|name| remote(name, name).pull(&store).unwrap().id);
            drop(store);
            damage(&home.path().join("refs.json"));
            if !with_copy {
                std::fs::remove_file(home.path().join("refs.copy.json")).unwrap();
            }
            for _ in 0..2 {
                let store = ImageStore::open(home.path()).unwrap_or_else(|error| panic!("{what}: {error}"));
                for (id, name) in ids.iter().zip(["first", "second"]) {
                    let image = store.resolve(&id.to_string()).unwrap_or_else(|error| panic!("{what}: {error}"));
                    let content = std::fs::read_to_string(image.layers[1].join("content")).unwrap();
                    assert_eq!(content, name, "{what}");
                    assert_eq!(store.find(name).is_ok(), with_copy || what.contains("version"), "{what}");
                }
            }
        }
    }
}

/// Flips one bit after the position of the text.
fn flip(path: &Path, text: &[u8]) {
    let mut bytes = std::fs::read(path).unwrap();
    let at = bytes.windows(text.len()).position(|found| found == text).unwrap() + text.len();
    let at = if text == b"first" { at - 1 } else { at };
    bytes[at] ^= 1 << 1;
    std::fs::write(path, bytes).unwrap();
}

#[test]
fn unreferenced_blobs_of_a_rebuilt_list_stay_until_a_prune() {
    let home = tempfile::tempdir().unwrap();
    let store = ImageStore::open(home.path()).unwrap();
    remote("first", "first").pull(&store).unwrap();
    drop(store);
    std::fs::remove_file(home.path().join("refs.json")).unwrap();
    std::fs::remove_file(home.path().join("refs.copy.json")).unwrap();
    let foreign = home.path().join("blobs/sha256").join(Digest::of(b"foreign").hex());
    std::fs::write(&foreign, b"foreign").unwrap();
    for _ in 0..2 {
        let store = ImageStore::open(home.path()).unwrap();
        remote("second", "second").pull(&store).unwrap();
        store.remove("second", &Default::default(), false).unwrap();
        assert!(foreign.exists());
    }
    let store = ImageStore::open(home.path()).unwrap();
    store.prune(&Default::default(), false).unwrap();
    assert!(!foreign.exists());
}
