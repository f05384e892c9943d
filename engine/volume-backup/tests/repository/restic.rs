//! restic reads what this crate writes, and the reverse.

use std::fs;

use anyhow::Result;
use orch_volume_backup::{Repository, StoredVolume};

use crate::site::{MIB, Site, commit, describe, push, store, varied_volume};

#[test]
fn restic_checks_and_restores_a_backup() -> Result<()> {
    let site = Site::new()?;
    let (folder, mut repository) = (varied_volume(&site)?, site.open()?);
    let volumes = [store(&mut repository, "db.1:/var/100%", &folder)?, store(&mut repository, "data", &folder)?];
    let volumes: Vec<StoredVolume> = serde_json::from_str(&serde_json::to_string(&volumes)?)?;
    let backup = commit(&mut repository, "first", &volumes, &[])?;
    assert_eq!(repository.backups()?, std::slice::from_ref(&backup));
    assert_eq!(repository.document(&backup)?, b"first");
    site.expect(&mut repository, &backup, &folder)?;

    site.restic(&["check", "--read-data", "--check-unused"])?;
    site.restic(&["restore", "latest", "--host", "shop", "--tag", "name=first,cause=manual", "--target", "out"])?;
    assert_eq!(fs::read(site.path("out/snapshot.json"))?, b"first");
    for name in ["data", "db.1:%2Fvar%2F100%25"] {
        assert_eq!(describe(&site.path("out/volumes").join(name))?, describe(&folder)?);
    }
    assert!(site.restic(&["cat", "config", "--no-lock"])?.contains(repository.id()));
    Ok(())
}

#[test]
fn backups_survive_a_prune_by_restic_and_its_snapshots_a_removal() -> Result<()> {
    let site = Site::new()?;
    let mut repository = site.open()?;
    let first = push(&mut repository, "first", &site.volume(&[(1, MIB), (2, 3 * MIB)])?)?;
    let folder = site.volume(&[(1, MIB), (3, 100)])?;
    let second = push(&mut repository, "second", &folder)?;
    assert_eq!(repository.document(&second)?, b"second");
    // Large enough for restic to need the polynomial of `config`.
    let foreign = site.volume(&[(3, 100), (4, 2 * MIB)])?;
    site.restic(&["backup", "--host", "shop", &foreign.to_string_lossy()])?;
    site.restic(&["forget", &first.id, "--prune", "--max-unused", "0"])?;

    assert_eq!(repository.backups()?, std::slice::from_ref(&second));
    assert_eq!(repository.document(&second)?, b"second");
    site.expect(&mut repository, &second, &folder)?;
    let mut stranger = second.clone();
    for file in site.files("snapshots")? {
        stranger.id = file.file_name().unwrap().to_string_lossy().into_owned();
        repository.remove(std::slice::from_ref(&stranger))?;
    }
    assert_eq!(site.files("snapshots")?.len(), 1);
    site.check()?;
    Ok(())
}

#[test]
fn repositories_of_both_versions_that_restic_created_work() -> Result<()> {
    for version in ["1", "2"] {
        let site = Site::new()?;
        site.restic(&["init", "--repository-version", version])?;
        let folder = varied_volume(&site)?;
        let mut repository = Repository::open(&site.access)?;
        let backup = push(&mut repository, "first", &folder)?;
        site.check()?;
        site.expect(&mut repository, &backup, &folder)?;
    }
    Ok(())
}

#[test]
fn trees_that_restic_wrote_are_restored() -> Result<()> {
    let site = Site::new()?;
    let mut repository = site.open()?;
    fs::create_dir(site.path("volumes"))?;
    fs::rename(varied_volume(&site)?, site.path("volumes/data"))?;
    site.restic(&["backup", "--tag", "name=theirs", "--tag", "cause=manual", "volumes"])?;
    let backup = repository.backups()?.remove(0);
    site.expect(&mut repository, &backup, &site.path("volumes/data"))?;
    Ok(())
}
