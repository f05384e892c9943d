//! What a backup keeps of a folder, and which files it reads.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, symlink};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Result;
use orch_volume_backup::{Error, FileVersion};
use rustix::fs::{AtFlags, Mode, OFlags, XattrFlags};

use crate::site::{MIB, Site, commit, noise, push, varied_volume};

#[test]
fn what_restic_cannot_restore_is_kept_too() -> Result<()> {
    let site = Site::new()?;
    let (folder, mut repository) = (varied_volume(&site)?, site.open()?);
    symlink(OsStr::from_bytes(b"to\xff"), folder.join("odd"))?;
    rustix::fs::lsetxattr(folder.join("odd"), OsStr::from_bytes(b"trusted.\xff"), b"1", XattrFlags::empty())?;
    fs::hard_link(folder.join("odd"), folder.join("a/odd"))?;
    fs::hard_link(folder.join("fifo"), folder.join("empty/fifo"))?;
    fs::hard_link(folder.join("4"), site.path("outside"))?;
    UnixListener::bind(site.path("socket"))?;
    let backup = push(&mut repository, "first", &folder)?;
    let restored = site.expect(&mut repository, &backup, &folder)?;
    assert_eq!(restored.join("4").metadata()?.nlink(), 1);

    // `a` has a default ACL, which the new folder inherits.
    fs::rename(site.path("socket"), folder.join("socket"))?;
    let backup = push(&mut repository, "second", &folder)?;
    let target = folder.join("a/target");
    fs::create_dir(&target)?;
    repository.restore_volume(&backup, "data", &target, &|_| {})?;
    assert_eq!(rustix::fs::llistxattr(target.join("2"), &mut [0_u8; 256])?, 0);
    assert!(!target.join("socket").exists());

    let again = repository.restore_volume(&backup, "data", &target, &|_| {});
    assert!(matches!(again, Err(Error::Volume { .. })), "{again:?}");
    let other = repository.restore_volume(&backup, "other", &target, &|_| {});
    assert!(matches!(other, Err(Error::Unknown { .. })), "{other:?}");
    Ok(())
}

#[test]
fn only_a_file_of_the_same_version_size_and_time_is_not_read() -> Result<()> {
    let site = Site::new()?;
    let (folder, mut repository) = (site.volume(&[])?, site.open()?);
    fs::create_dir(folder.join("in"))?;
    let names = ["same", "changed", "moved", "unknown", "known-later", "longer", "newer"];
    let mut restored = folder.clone();
    for round in [0, 1] {
        for name in names {
            let path = folder.join("in").join(name);
            fs::write(&path, round.to_string().repeat(if name == "longer" { 1 + round } else { 1 }))?;
            let age = std::time::Duration::from_nanos(if name == "newer" { round as u64 } else { 0 });
            File::open(path)?.set_modified(std::time::UNIX_EPOCH + age)?;
        }
        let version = |path: &Path| match (path.to_str()?, round) {
            ("in/unknown", _) | ("in/known-later", 0) => None,
            ("in/changed", 1) => Some(FileVersion { inode: 0, changed_ns: 1 }),
            ("in/moved", 1) => Some(FileVersion { inode: 1, changed_ns: 0 }),
            _ => Some(FileVersion { inode: 0, changed_ns: 0 }),
        };
        let volume = repository.store_volume("shop", "data", &folder, &version, &|_| {})?;
        let backup = commit(&mut repository, "any", &[volume], &[])?;
        restored = site.volume(&[])?;
        repository.restore_volume(&backup, "data", &restored, &|_| {})?;
    }
    // The old content shows that a file was not read.
    let unread: Vec<_> =
        names.iter().filter(|name| fs::read(restored.join("in").join(name)).unwrap() == b"0").collect();
    assert_eq!(unread, [&"same"]);
    Ok(())
}

#[test]
fn equal_blocks_are_stored_once() -> Result<()> {
    let site = Site::new()?;
    let (folder, mut repository) = (site.volume(&[(1, 3 * MIB)])?, site.open()?);
    fs::write(folder.join("twice"), noise(1, MIB).repeat(2))?;
    fs::write(folder.join("text"), "compressible ".repeat(MIB / 4))?;
    push(&mut repository, "first", &folder)?;
    assert_eq!(site.data_bytes()? / (MIB / 4), 12);
    File::options().write(true).open(folder.join("1"))?.write_all_at(b"page", 1_500_000)?;
    let backup = push(&mut repository, "second", &folder)?;
    assert_eq!(site.data_bytes()? / (MIB / 4), 16);
    site.expect(&mut repository, &backup, &folder)?;
    Ok(())
}

#[test]
fn file_of_a_tebibyte_keeps_its_holes() -> Result<()> {
    const SIZE: u64 = (1 << 40) + 5;
    let site = Site::new()?;
    let (folder, target, mut repository) = (site.volume(&[])?, site.volume(&[])?, site.open()?);
    let (file, offsets) = (File::create(folder.join("disk"))?, [0, (3 << 20) - 2, 1 << 39]);
    file.set_len(SIZE)?;
    offsets.iter().try_for_each(|offset| file.write_all_at(b"data", *offset))?;
    let handled = AtomicU64::new(0);
    let progress = |bytes| _ = handled.fetch_add(bytes, Ordering::Relaxed);
    let volume = repository.store_volume("shop", "data", &folder, &|_| None, &progress)?;
    let backup = commit(&mut repository, "first", &[volume], &[])?;
    repository.restore_volume(&backup, "data", &target, &progress)?;
    assert_eq!(handled.into_inner(), 2 * SIZE);

    let file = File::open(target.join("disk"))?;
    assert_eq!(file.metadata()?.len(), SIZE);
    assert!(file.metadata()?.blocks() * 512 < MIB as u64 / 4);
    for offset in offsets {
        let mut found = [1; 5];
        file.read_exact_at(&mut found, offset)?;
        assert_eq!(&found, b"data\0");
    }
    site.check()?;
    Ok(())
}

#[test]
fn tree_may_be_deeper_than_any_path_or_limit_of_open_files() -> Result<()> {
    let site = Site::new()?;
    let (folder, target, mut repository) = (site.volume(&[(1, 10)])?, site.volume(&[])?, site.open()?);
    let bottom = |top: &Path| {
        (0..1500).try_fold(rustix::fs::open(top, OFlags::DIRECTORY, Mode::empty())?, |at, _| {
            let _ = rustix::fs::mkdirat(&at, "deeper", Mode::RWXU);
            rustix::fs::openat(&at, "deeper", OFlags::DIRECTORY, Mode::empty())
        })
    };
    fs::rename(folder.join("1"), folder.join("last"))?;
    rustix::fs::linkat(rustix::fs::CWD, folder.join("last"), bottom(&folder)?, "first", AtFlags::empty())?;
    let backup = push(&mut repository, "first", &folder)?;
    repository.restore_volume(&backup, "data", &target, &|_| {})?;
    let first = rustix::fs::statat(bottom(&target)?, "first", AtFlags::empty())?;
    assert_eq!((first.st_ino, first.st_size), (target.join("last").metadata()?.ino(), 10));
    // The standard library holds a descriptor for each level.
    std::process::Command::new("rm").arg("-rf").args([folder, target]).status()?;
    Ok(())
}
