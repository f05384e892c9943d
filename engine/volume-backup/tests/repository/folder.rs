//! A repository in a folder of another user, in a cache, and on a full or read-only disk.

use std::fs;
use std::os::unix::fs::{MetadataExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use orch_volume_backup::{Error, Repository};

use crate::site::{MIB, Site, message, paths, push};

/// A small file system that only this thread and its children see.
struct Disk(PathBuf);

impl Disk {
    fn new(path: &Path, options: &str) -> Result<Self> {
        orch_test_needs::root();
        unshare(CloneFlags::CLONE_NEWNS)?;
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)?;
        fs::create_dir_all(path)?;
        mount(Some("tmpfs"), path, Some("tmpfs"), MsFlags::empty(), Some(options))?;
        Ok(Self(path.to_owned()))
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = umount2(&self.0, MntFlags::MNT_DETACH);
    }
}

#[test]
fn files_belong_to_the_owner_of_the_folder_and_need_no_empty_folders() -> Result<()> {
    orch_test_needs::root();
    let site = Site::new()?;
    chown(site.path(""), Some(1234), Some(5678))?;
    let folder = site.volume(&[(1, 1000)])?;
    let first = push(&mut site.open()?, "first", &folder)?;
    ensure!(Command::new("find").arg(&site.repository).args(["-type", "d", "-empty", "-delete"]).status()?.success());
    let mut repository = Repository::open(&site.access)?;
    let second = push(&mut repository, "second", &folder)?;
    repository.remove(&[first])?;
    site.expect(&mut repository, &second, &folder)?;
    for path in paths(&site.path("bucket"))? {
        assert_eq!((path.metadata()?.uid(), path.metadata()?.gid()), (1234, 5678), "{path:?}");
    }
    Ok(())
}

#[test]
fn links_in_a_repository_are_not_followed() -> Result<()> {
    let site = Site::new()?;
    let (folder, outside, mut repository) = (site.volume(&[(1, 1000)])?, site.volume(&[])?, site.open()?);
    for name in ["tmp", "locks", "data", "index", "snapshots"] {
        let link = site.repository.join(name);
        let _ = fs::remove_dir_all(&link);
        symlink(&outside, &link)?;
        let error = message(push(&mut repository, "first", &folder).unwrap_err());
        assert!(error.contains(&format!("{name} is a link")), "{error}");
        assert_eq!(fs::read_dir(&outside)?.count(), 0);
        fs::remove_file(link)?;
    }
    Ok(())
}

#[test]
fn full_disk_fails_the_push_and_a_removal_makes_room() -> Result<()> {
    let site = Site::new()?;
    let _disk = Disk::new(&site.repository, "size=12m")?;
    let (folder, mut repository) = (site.volume(&[(1, MIB)])?, site.open()?);
    let first = push(&mut repository, "first", &folder)?;
    let error = push(&mut repository, "large", &site.volume(&[(2, 15 * MIB)])?).unwrap_err();
    assert!(error.hint().unwrap().contains("free space"));
    assert!(message(error).contains("No space left"));
    repository.remove(&[])?;
    assert!(site.data_bytes()? < 2 * MIB);

    assert!(fs::write(site.repository.join("filler"), vec![1; 12 * MIB]).is_err());
    site.expect(&mut repository, &first, &folder)?;
    Ok(())
}

#[test]
fn read_only_repository_is_listed_and_restored() -> Result<()> {
    let site = Site::new()?;
    let disk = Disk::new(&site.repository, "size=12m")?;
    let folder = site.volume(&[(1, 1000)])?;
    push(&mut site.open()?, "first", &folder)?;
    mount(None::<&str>, &disk.0, None::<&str>, MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY, None::<&str>)?;
    let mut repository = site.open()?;
    let backup = repository.backups()?.remove(0);
    assert_eq!(repository.document(&backup)?, b"first");
    site.expect(&mut repository, &backup, &folder)?;
    assert!(message(repository.remove(&[backup]).unwrap_err()).contains("Read-only"));
    Ok(())
}

#[test]
fn restore_does_not_fill_the_disk() -> Result<()> {
    let site = Site::new()?;
    let (folder, mut repository) = (site.volume(&[])?, site.open()?);
    fs::write(folder.join("ones"), vec![1; 20 * MIB])?;
    let backup = push(&mut repository, "first", &folder)?;
    let disk = Disk::new(&site.path("small"), "size=3m")?;
    let error = repository.restore_volume(&backup, "data", &disk.0, &|_| {}).unwrap_err();
    assert!(matches!(error, Error::Volume { .. }) && message(error).contains("to spare"));
    Ok(())
}
