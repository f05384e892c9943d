//! Files of the repository that were changed or lost.

use std::fs;

use anyhow::Result;
use orch_volume_backup::{Error, FileVersion, Repository};

use crate::site::{MIB, Site, commit, push};

#[test]
fn damage_names_the_file() -> Result<()> {
    let site = Site::new()?;
    let backup = push(&mut site.open()?, "first", &site.volume(&[(1, MIB)])?)?;
    let mut files = vec![site.repository.join("config")];
    for folder in ["keys", "snapshots", "data"] {
        files.extend(site.files(folder)?.pop());
    }
    for file in files {
        let content = fs::read(&file)?;
        let mut flipped = content.clone();
        flipped[content.len() / 2] ^= 1;
        for damaged in [&flipped, &content[..content.len() / 2]] {
            fs::write(&file, damaged)?;
            let target = site.volume(&[])?;
            let restore = || Repository::open(&site.access)?.restore_volume(&backup, "data", &target, &|_| {});
            let error = restore().unwrap_err();
            assert!(matches!(&error, Error::Damaged { file: named, .. } if file == *named), "{file:?}: {error}");
        }
        fs::write(&file, content)?;
    }
    Ok(())
}

#[test]
fn damaged_index_file_costs_no_backup_and_the_next_removal_replaces_it() -> Result<()> {
    let site = Site::new()?;
    let (first, second) = (site.volume(&[(1, MIB), (2, 1000)])?, site.volume(&[(1, MIB), (3, 1000)])?);
    let old = push(&mut site.open()?, "first", &first)?;
    for file in site.files("index")? {
        let content = fs::read(&file)?;
        fs::write(&file, &content[..content.len() / 2])?;
    }
    let mut repository = site.open()?;
    site.expect(&mut repository, &old, &first)?;
    let new = push(&mut repository, "second", &second)?;
    repository.remove(&[old])?;
    site.expect(&mut repository, &new, &second)?;
    site.check()?;
    Ok(())
}

#[test]
fn lost_pack_is_sent_again_although_the_file_is_unchanged() -> Result<()> {
    let site = Site::new()?;
    let (folder, mut repository) = (site.volume(&[(1, MIB)])?, site.open()?);
    let mut push = |name| {
        let version = Some(FileVersion { inode: 1, changed_ns: 1 });
        let volume = repository.store_volume("shop", "data", &folder, &|_| version, &|_| {})?;
        commit(&mut repository, name, &[volume], &[])
    };
    let first = push("first")?;
    fs::remove_file(site.files("data")?.pop().unwrap())?;
    push("second")?;
    site.expect(&mut repository, &first, &folder)?;
    repository.remove(&[first])?;
    site.check()?;
    Ok(())
}

#[test]
fn removal_frees_nothing_while_a_backup_cannot_be_read() -> Result<()> {
    let site = Site::new()?;
    let mut repository = site.open()?;
    push(&mut repository, "first", &site.volume(&[(1, 1000)])?)?;
    let index = site.files("index")?;
    let second = push(&mut repository, "second", &site.volume(&[(2, 1000)])?)?;
    index.iter().try_for_each(fs::remove_file)?;
    let packs = site.files("data")?;
    assert!(matches!(repository.remove(&[second]), Err(Error::NotFreed { .. })));
    assert_eq!(site.files("data")?, packs);
    Ok(())
}
