//! Interrupted transfers, and how later ones resume them.

use std::fs::{self, File};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use orch_engine::image::{ImageStore, MissingContent, TransferError};

use super::pulled::Remote;
use super::tar::{Tar, file};
use super::tree::SmallDisk;

/// Incompressible bytes.
fn noise(seed: u32, bytes: usize) -> Vec<u8> {
    let mut state = seed;
    let next = || {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        (state >> 24) as u8
    };
    std::iter::repeat_with(next).take(bytes).collect()
}

fn remote() -> Remote {
    let layer = |seed| Tar::new().add(file(format!("f{seed}"), noise(seed, 300_000)));
    Remote::new("example.com/app:1", &[layer(1), layer(2)])
}

/// Receives the first bytes of a blob, then the connection breaks.
fn begin(store: &ImageStore, remote: &Remote, bytes: usize) -> MissingContent {
    let missing = store.missing_blobs(&remote.offer).unwrap()[0];
    let mut incoming = store.begin_transfer(missing.digest, false).unwrap();
    incoming.read(&remote.blob(missing.digest)[..bytes], false).unwrap();
    missing
}

fn part(store: &ImageStore, missing: &MissingContent) -> PathBuf {
    store.root().join("ingest").join(format!("{}.part", missing.digest.hex()))
}

/// Closes a store as the end of its process would: with all of its threads.
fn close(store: ImageStore) {
    let name = |task: fs::DirEntry| fs::read_to_string(task.path().join("comm")).unwrap_or_default();
    while fs::read_dir("/proc/self/task").unwrap().flatten().any(|task| name(task) == "unpack\n") {
        std::thread::sleep(Duration::from_millis(1));
    }
    drop(store);
}

#[test]
fn transfer_resumes_after_a_restart() {
    let home = tempfile::tempdir().unwrap();
    let remote = remote();
    let mut store = ImageStore::open(home.path()).unwrap();
    for restarts in [false, true] {
        let missing = begin(&store, &remote, 0);
        let before = store.begin_transfer(missing.digest, false).unwrap().received();
        let mut incoming = store.begin_transfer(missing.digest, false).unwrap();
        let next = before as usize + 100_000;
        incoming.read(&remote.blob(missing.digest)[before as usize..next], false).unwrap();
        drop(incoming);
        if restarts {
            close(store);
            store = ImageStore::open(home.path()).unwrap();
            store.missing_blobs(&remote.offer).unwrap();
        }
        assert_eq!(store.begin_transfer(missing.digest, false).unwrap().received(), next as u64);
    }
    let image = remote.pull(&store).unwrap();
    assert_eq!(fs::read(image.layers[0].join("f1")).unwrap(), noise(1, 300_000));
    assert_eq!(fs::read_dir(home.path().join("ingest")).unwrap().count(), 0);
}

#[test]
fn complete_blob_needs_no_source_after_a_restart() {
    let home = tempfile::tempdir().unwrap();
    let remote = remote();
    let store = ImageStore::open(home.path()).unwrap();
    let missing = store.missing_blobs(&remote.offer).unwrap()[0];
    let mut incoming = store.begin_transfer(missing.digest, false).unwrap();
    incoming.read(remote.blob(missing.digest), false).unwrap();
    store.finish_transfer(incoming).unwrap();
    close(store);
    let store = ImageStore::open(home.path()).unwrap();
    assert_eq!(store.missing_blobs(&remote.offer).unwrap().len(), 2);
    let incoming = store.begin_transfer(missing.digest, false).unwrap();
    assert_eq!(incoming.received(), missing.size);
    store.finish_transfer(incoming).unwrap();
    assert_eq!(store.missing_blobs(&remote.offer).unwrap().len(), 1);
    remote.pull(&store).unwrap();
}

#[test]
fn received_bytes_of_a_non_resumable_source_are_skipped() {
    let home = tempfile::tempdir().unwrap();
    let remote = remote();
    let store = ImageStore::open(home.path()).unwrap();
    let missing = begin(&store, &remote, 100_000);
    let mut incoming = store.begin_transfer(missing.digest, false).unwrap().from_start();
    incoming.read(remote.blob(missing.digest), false).unwrap();
    store.finish_transfer(incoming).unwrap();
    remote.pull(&store).unwrap();
}

#[test]
fn corrupt_part_is_discarded_and_the_blob_transferred_again() {
    let home = tempfile::tempdir().unwrap();
    let remote = remote();
    let store = ImageStore::open(home.path()).unwrap();
    let missing = begin(&store, &remote, 100_000);
    let mut bytes = fs::read(part(&store, &missing)).unwrap();
    bytes[70_000] ^= 4;
    fs::write(part(&store, &missing), bytes).unwrap();
    let mut incoming = store.begin_transfer(missing.digest, false).unwrap();
    incoming.read(&remote.blob(missing.digest)[100_000..], false).unwrap();
    assert!(matches!(store.finish_transfer(incoming), Err(TransferError::Digest { was_resumed: true, .. })));
    assert!(!part(&store, &missing).exists());
    assert_eq!(store.begin_transfer(missing.digest, false).unwrap().received(), 0);
    remote.pull(&store).unwrap();
}

#[test]
fn concurrent_transfers_of_one_blob_do_not_interfere() {
    let home = tempfile::tempdir().unwrap();
    let remote = remote();
    let store = ImageStore::open(home.path()).unwrap();
    let missing = store.missing_blobs(&remote.offer).unwrap()[0];
    let mut first = store.begin_transfer(missing.digest, false).unwrap();
    let blob = remote.blob(missing.digest);
    first.read(&blob[..1000], false).unwrap();
    let mut second = store.begin_transfer(missing.digest, false).unwrap();
    assert_eq!(second.received(), 0);
    second.read(blob, false).unwrap();
    first.read(&blob[1000..], false).unwrap();
    store.finish_transfer(second).unwrap();
    store.finish_transfer(first).unwrap();
    let late = store.begin_transfer(missing.digest, false);
    assert!(matches!(late, Err(TransferError::Present(_))));
    remote.pull(&store).unwrap();
    assert!(matches!(store.begin_transfer(missing.digest, false), Err(TransferError::Present(_))));
}

#[test]
fn parts_expire_after_a_week_and_other_leftovers_at_once() {
    let home = tempfile::tempdir().unwrap();
    let remote = remote();
    let store = ImageStore::open(home.path()).unwrap();
    let young = begin(&store, &remote, 1000);
    let path = part(&store, &young);
    let old = path.with_file_name(format!("{}.part", "a".repeat(64)));
    fs::write(&old, b"old").unwrap();
    let days = |days: u64| SystemTime::now() - Duration::from_secs(days * 24 * 60 * 60);
    File::options().write(true).open(&old).unwrap().set_modified(days(8)).unwrap();
    File::options().write(true).open(&path).unwrap().set_modified(days(6)).unwrap();
    close(store);
    fs::write(home.path().join("ingest/17"), b"half-made").unwrap();
    fs::create_dir_all(home.path().join("layers/tmp-3/fs")).unwrap();
    let store = ImageStore::open(home.path()).unwrap();
    let left: Vec<_> = fs::read_dir(home.path().join("ingest")).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert_eq!(left, [part(&store, &young)]);
    assert_eq!(fs::read_dir(home.path().join("layers")).unwrap().count(), 0);
}

#[test]
fn oversized_transfer_is_refused_and_a_full_disk_keeps_parts() {
    let disk = SmallDisk::new(700 << 10);
    let remote = remote();
    let store = ImageStore::open(disk.path()).unwrap();
    let ballast = disk.path().join("ballast");
    fs::write(&ballast, vec![0; 500 << 10]).unwrap();
    let missing = store.missing_blobs(&remote.offer).unwrap()[0];
    let refused = store.begin_transfer(missing.digest, false).err().unwrap().to_string();
    assert!(refused.contains("are needed on the disk of") && refused.contains("image prune"), "{refused}");
    let wanted = store.missing_blobs(&remote.offer).unwrap();
    assert!(store.estimate(&wanted) > 1_500_000 && store.check_fits(&wanted).is_err());
    fs::write(&ballast, b"").unwrap();
    let mut incoming = store.begin_transfer(missing.digest, false).unwrap();
    fs::write(&ballast, vec![0; 500 << 10]).unwrap();
    // The disk becomes full in the middle of the blob.
    let blob = remote.blob(missing.digest);
    assert!(incoming.read(blob, false).is_err());
    let received = incoming.received();
    assert!(received > 0 && received < missing.size, "{received}");
    drop(incoming);
    fs::remove_file(&ballast).unwrap();
    let mut incoming = store.begin_transfer(missing.digest, false).unwrap();
    assert_eq!(incoming.received(), received);
    incoming.read(&blob[received as usize..], false).unwrap();
    store.finish_transfer(incoming).unwrap();
}

#[test]
fn artifacts_are_refused_by_type() {
    let home = tempfile::tempdir().unwrap();
    let store = ImageStore::open(home.path()).unwrap();
    let docker = "application/vnd.docker.container.image.v1+json";
    let gzip = "application/vnd.docker.image.rootfs.diff.tar.gzip";
    for (from, to, why) in [
        (gzip, "application/vnd.oci.image.layer.v1.tar+gzip+encrypted", "encrypted"),
        (gzip, "application/vnd.erofs.layer.v1", "EROFS"),
        (gzip, "application/vnd.in-toto+json", "attestation"),
        (docker, "application/vnd.cncf.helm.config.v1+json", "Helm chart"),
        (docker, "application/vnd.docker.ai.model.config.v0.1+json", "AI model"),
        (docker, "application/vnd.example.thing", "artifact of the type \"application/vnd.example.thing\""),
    ] {
        let mut offer = remote().offer;
        offer.manifest = offer.manifest.replace(from, to);
        let error = store.missing_blobs(&offer).unwrap_err().to_string();
        assert!(error.contains(why), "{to}: {error}");
    }
}
