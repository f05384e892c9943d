//! Pruning by filters, and freeing space on a disk that fills up.

use std::fs;

use orch_engine::image::{Digest, ImageConfig, ImageStore, ImportOptions, PruneFilter};

use super::pulled::Remote;
use super::tar::{Tar, file};
use super::tree::SmallDisk;

const DAY: u64 = 24 * 60 * 60 * 1000;

fn now() -> u64 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_millis() as u64
}

fn import(store: &ImageStore, name: Option<&str>, created: &str, label: &str) -> Digest {
    let options = ImportOptions {
        reference: name.map(str::to_owned),
        config: ImageConfig {
            labels: label.split_once('=').map(|(key, value)| (key.into(), value.into())).into_iter().collect(),
            ..ImageConfig::default()
        },
        created: Some(created.to_owned()),
        ..ImportOptions::default()
    };
    store.import(&Tar::new().add(file("f", label)).build()[..], &options).unwrap().id
}

#[test]
fn images_are_pruned_by_age_and_label() {
    let home = tempfile::tempdir().unwrap();
    let store = ImageStore::open(home.path()).unwrap();
    let old = import(&store, Some("old"), "2020-01-01T00:00:00Z", "stage=test");
    let new = import(&store, Some("new"), "2024-01-01T00:00:00Z", "stage=test");
    let kept = import(&store, Some("kept"), "2020-01-01T00:00:00Z", "keep=yes");
    let prune = |filters: &[&str]| {
        let filter = PruneFilter::parse(true, filters, now() as i64).unwrap();
        store.prune_matching(&Default::default(), &filter).unwrap().deleted
    };
    assert_eq!(prune(&["until=2021-01-01", "label!=keep"]), [old]);
    assert_eq!(prune(&["label=stage=live"]), []);
    assert_eq!(prune(&["label=stage"]), [new]);
    assert_eq!(prune(&["until=24h"]), [kept]);
}

#[test]
fn full_disk_evicts_parts_then_untagged_images() {
    let disk = SmallDisk::new(8 << 20);
    let store = ImageStore::open(disk.path()).unwrap();
    let local = import(&store, Some("local"), "2020-01-01T00:00:00Z", "a=b");
    let remote = |name: &str| {
        let content: Vec<u8> = (0..1_000_000_u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
        Remote::new(&format!("example.com/{name}:1"), &[Tar::new().add(file(name, content))])
    };
    let [used, idle, tagged] = ["used", "idle", "tagged"].map(|name| remote(name).pull(&store).unwrap().id);
    // The tag has moved to another image.
    let newer = Remote::new("example.com/idle:1", &[Tar::new().add(file("newer", "newer"))]).pull(&store).unwrap().id;
    let containers = orch_engine::image::Needs::from([(used, vec![orch_engine::holds::Holder::Stacks])]);
    let part = disk.path().join("ingest").join(format!("{}.part", "b".repeat(64)));
    fs::write(&part, vec![1; 100]).unwrap();

    let cleared = store.free_disk_space(&containers, 0, now() + 8 * DAY).unwrap();
    assert!(cleared.images.is_empty() && part.exists(), "there is room: {cleared:?}");
    let wanted = store.disk_space().unwrap().free_bytes;
    let cleared = store.free_disk_space(&containers, wanted, now()).unwrap();
    assert!(cleared.images.is_empty() && cleared.parts == 1 && cleared.is_short, "{cleared:?}");
    let cleared = store.free_disk_space(&containers, wanted, now() + 8 * DAY).unwrap();
    assert_eq!((&cleared.images[..], cleared.is_short), (&[idle][..], false), "{cleared:?}");
    assert!(cleared.bytes > 1_000_000);
    let mut left: Vec<Digest> = store.list().unwrap().iter().map(|image| image.id).collect();
    left.sort();
    let mut expected = vec![local, used, tagged, newer];
    expected.sort();
    assert_eq!(left, expected);
}

#[test]
fn layers_needed_by_a_running_pull_are_kept() {
    let disk = SmallDisk::new(8 << 20);
    let store = ImageStore::open(disk.path()).unwrap();
    let base = || Tar::new().add(file("base", "base"));
    let old = Remote::new("example.com/base:1", &[base()]).pull(&store).unwrap().id;
    let coming = Remote::new("example.com/app:1", &[base(), Tar::new().add(file("app", "app"))]);
    assert_eq!(store.missing_blobs(&coming.offer).unwrap().len(), 1);
    let cleared = store.free_disk_space(&Default::default(), 100 << 20, now() + 8 * DAY).unwrap();
    assert!(cleared.images.is_empty(), "{cleared:?}");
    coming.pull(&store).unwrap();
    let cleared = store.free_disk_space(&Default::default(), 100 << 20, now() + 8 * DAY).unwrap();
    assert!(cleared.images.is_empty() || cleared.images.contains(&old));
}
