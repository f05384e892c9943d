//! Random changes of a folder: its mirror, a snapshot that shares files with an earlier one, and its volume replica all equal it afterwards.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::sync::mpsc::sync_channel;

use proptest::prelude::*;

use super::delta::{Record, write_record};
use super::manifest::Kind;
use super::mirror::{Mirror, Source};
use super::*;
use crate::container::directory::remove_tree;

/// Few names, so that changes meet.
const NAMES: [&str; 7] = ["a", "b", "c", "a/a", "a/b", "b/a", "a/a/c"];

fn change(top: &Path, (what, name, other, number): (u8, usize, usize, u16)) {
    let (path, other, offset) = (top.join(NAMES[name]), top.join(NAMES[other]), u64::from(number) * 7);
    let is_file = path.symlink_metadata().is_ok_and(|it| it.is_file());
    let open = || File::options().write(true).create(true).truncate(false).open(&path);
    // Most changes are not possible at a given moment.
    let _ = match what {
        0 | 1 => open().and_then(|file| file.write_all_at(&number.to_le_bytes().repeat(3000), offset)),
        2 => open().and_then(|file| file.set_len(offset)),
        3 => std::fs::create_dir(&path),
        4 => std::fs::remove_file(&path).or_else(|_| remove_tree(&path)),
        5 => std::fs::rename(&path, &other),
        6 if is_file => std::fs::hard_link(&path, &other),
        7 => std::os::unix::fs::symlink(format!("/proc/nothing/{number}"), &path),
        8 => std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o700 | u32::from(number) & 0o7077)),
        9 => File::open(&path).and_then(|file| crate::sys::xattr::set(file, c"user.note", &number.to_le_bytes())),
        10 => File::open(&path).and_then(|file| crate::sys::xattr::remove(file, c"user.note")),
        _ if is_file => open().and_then(|file| blocks::clear(&file, offset..offset + 140_000)),
        _ => Ok(()),
    };
}

/// Names, kinds, attributes and content, read without the code under test.
fn describe(top: &Path) -> Vec<String> {
    let (mut inodes, mut lines) = (Vec::new(), Vec::new());
    let mut open = vec![top.to_owned()];
    while let Some(path) = open.pop() {
        let found = path.symlink_metadata().unwrap();
        let note = File::open(&path).ok().and_then(|file| crate::sys::xattr::get(file, c"user.note").unwrap());
        let content = found.is_file().then(|| Sha256::digest(std::fs::read(&path).unwrap()));
        let first = inodes.iter().position(|inode| *inode == found.ino());
        inodes.push(found.ino());
        let (name, time) = (path.strip_prefix(top).unwrap(), (found.mtime(), found.mtime_nsec()));
        lines.push(format!(
            "{name:?} {:o} {time:?} {note:?} {content:?} {:?} {first:?}",
            found.mode(),
            std::fs::read_link(&path).ok()
        ));
        if found.is_dir() {
            open.extend(std::fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()).collect::<BTreeSet<_>>());
        }
    }
    lines
}

fn store(folder: &Path, name: &str) -> SnapshotStore {
    SnapshotStore::new(
        super::Roots::new(folder.join(name), &folder.join(format!("{name}-volumes"))),
        folder.to_owned(),
        sync_channel(100).0,
    )
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 40, rng_seed: proptest::test_runner::RngSeed::Fixed(27), ..ProptestConfig::default() })]

    #[test]
    fn mirror_and_replica_follow_any_changes(
        rounds in prop::collection::vec(prop::collection::vec((0..12_u8, 0..NAMES.len(), 0..NAMES.len(), any::<u16>()), 0..25), 1..6),
    ) {
        let folder = tempfile::tempdir().unwrap();
        let (source, here, there) = (folder.path().join("source"), store(folder.path(), "here"), store(folder.path(), "there"));
        std::fs::create_dir(&source).unwrap();
        let standing = here.turn("id").create_data("key").unwrap();
        let mut mirror = Mirror::new(&source, &standing, Index::default(), None).unwrap();
        here.standing.lock().insert("id".to_owned(), Vec::new());
        for changes in rounds {
            // Both notes and manifests count on a ctime that has advanced.
            std::thread::sleep(std::time::Duration::from_millis(12));
            changes.into_iter().for_each(|one| change(&source, one));
            mirror.round(Source::Running, &Progress::default()).unwrap();
            mirror.settle();
            prop_assert_eq!(describe(&standing), describe(&source));

            let mut changes = Vec::new();
            here.send_changes("id", there.replica_state("id").unwrap().as_deref(), &mut changes).unwrap();
            there.receive_changes("id", &changes[..]).unwrap();
            prop_assert_eq!(describe(&there.data("id", "key").unwrap()), describe(&source));
            // As after a crash before the journal was removed.
            std::fs::write(there.folder("id").join("journal"), &changes).unwrap();
            there.replica_state("id").unwrap();
            prop_assert_eq!(describe(&there.data("id", "key").unwrap()), describe(&source));
        }
        let before = describe(&source);
        let next = here.turn("next").create_data("key").unwrap();
        let mut next_mirror = Mirror::new(&source, &next, Index::default(), Some((&standing, mirror.into_index()))).unwrap();
        next_mirror.round(Source::Running, &Progress::default()).unwrap();
        (0..NAMES.len()).for_each(|name| change(&source, (0, name, 0, 1)));
        next_mirror.round(Source::Running, &Progress::default()).unwrap();
        prop_assert_eq!(describe(&next), describe(&source));
        prop_assert_eq!(describe(&standing), before);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, rng_seed: proptest::test_runner::RngSeed::Fixed(81), ..ProptestConfig::default() })]

    #[test]
    fn reset_takes_back_any_changes(
        rounds in prop::collection::vec(prop::collection::vec((0..12_u8, 0..NAMES.len(), 0..NAMES.len(), any::<u16>()), 0..25), 2..6),
    ) {
        let folder = tempfile::tempdir().unwrap();
        let (volume, store) = (folder.path().join("data"), store(folder.path(), "snapshots"));
        std::fs::create_dir(&volume).unwrap();
        rounds[0].iter().for_each(|one| change(&volume, *one));
        let seeded = describe(&volume);
        let snapshot = store.turn("id").create_data("key").unwrap();
        Mirror::new(&volume, &snapshot, Index::default(), None).unwrap().round(Source::Running, &Progress::default()).unwrap();
        // No pause between the rounds: a change in the tick of a reset must show, too.
        for changes in &rounds[1..] {
            changes.iter().for_each(|one| change(&volume, *one));
            store.reset_volume("id", "key", &volume, &Progress::default()).unwrap();
            prop_assert_eq!(&describe(&volume), &seeded);
        }
        prop_assert_eq!(describe(&snapshot), seeded);
    }
}

#[test]
fn reset_reads_only_changed_files_and_finds_a_change_that_keeps_size_and_time() {
    let folder = tempfile::tempdir().unwrap();
    let (volume, store) = (folder.path().join("data"), store(folder.path(), "snapshots"));
    std::fs::create_dir(&volume).unwrap();
    let snapshot = store.turn("id").create_data("key").unwrap();
    std::fs::write(snapshot.join("large"), vec![1; 1 << 20]).unwrap();
    std::fs::write(snapshot.join("small"), "seeded").unwrap();
    let read_bytes = || {
        let progress = Progress::default();
        store.reset_volume("id", "key", &volume, &progress).unwrap();
        assert_eq!(describe(&volume), describe(&snapshot));
        progress.done.into_inner()
    };
    assert_eq!(read_bytes(), (1 << 20) + 6);
    // As a reset leaves it that ends a tick later.
    std::thread::sleep(std::time::Duration::from_millis(20));
    mirror::Baseline::write(&folder.path().join("baseline"), "id/key", &volume).unwrap();
    let small = File::options().write(true).open(volume.join("small")).unwrap();
    let modified = small.metadata().unwrap().modified().unwrap();
    small.write_all_at(b"tested", 0).unwrap();
    small.set_modified(modified).unwrap();
    let has_baseline = folder.path().join("baseline").exists();
    assert_eq!(read_bytes(), if has_baseline { 6 } else { (1 << 20) + 6 });
}

#[test]
fn changes_of_another_node_cannot_lead_out_of_the_replica() {
    let folder = tempfile::tempdir().unwrap();
    let names = |names: &[&str]| names.iter().map(|name| std::ffi::CString::new(*name).unwrap()).collect::<Vec<_>>();
    let outside = std::ffi::CString::new(folder.path().to_str().unwrap()).unwrap();
    for (number, path) in
        [&["..", "..", "..", "out"][..], &["link", "out"], &["../../../out"], &[]].into_iter().enumerate()
    {
        let mut changes = Vec::new();
        for record in [
            Record::Begin { base: None, result: "state".to_owned() },
            Record::Put(names(&["link"]), Kind::Symlink(outside.clone())),
            Record::Put(names(path), Kind::File { size: 1 }),
            Record::End,
        ] {
            write_record(&mut changes, &record).unwrap();
        }
        let replica = store(folder.path(), "replica");
        assert!(replica.receive_changes(&number.to_string(), &changes[..]).is_err(), "{path:?}");
        assert!(replica.receive_changes("cut", &changes[..changes.len() - 1]).is_err());
        assert_eq!(replica.replica_state("cut").unwrap(), None);
    }
    assert!(!folder.path().join("out").exists());
}

#[test]
fn file_with_several_names_counts_its_bytes_once() {
    let folder = tempfile::tempdir().unwrap();
    let (source, target) = (folder.path().join("source"), folder.path().join("target"));
    [&source, &target].into_iter().for_each(|it| std::fs::create_dir(it).unwrap());
    std::fs::write(source.join("a"), [1; 8192]).unwrap();
    std::fs::hard_link(source.join("a"), source.join("b")).unwrap();
    let mut mirror = Mirror::new(&source, &target, Index::default(), None).unwrap();
    mirror.round(Source::AtRest, &Progress::default()).unwrap();
    let (measured, _) = mirror::measure(&open_folder(&source).unwrap(), None).unwrap();
    assert_eq!([mirror.size, measured], [Size { files: 2, bytes: 8192 }; 2]);
}
