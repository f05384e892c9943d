//! Removing backups frees their space.

use anyhow::Result;
use orch_volume_backup::Error;

use crate::site::{MIB, Site, commit, push, store};

#[test]
fn only_packs_that_are_less_than_half_used_are_rewritten() -> Result<()> {
    let site = Site::new()?;
    let mut repository = site.open()?;
    let all = push(&mut repository, "all", &site.volume(&[(1, MIB), (2, 2 * MIB), (3, MIB)])?)?;
    let most = push(&mut repository, "most", &site.volume(&[(1, MIB), (2, 2 * MIB)])?)?;
    let pack = site.files("data")?.pop().unwrap();
    repository.remove(&[all.clone(), all.clone()])?;
    assert!(pack.exists());
    assert!(matches!(repository.document(&all), Err(Error::Unknown { .. })));

    let folder = site.volume(&[(1, MIB)])?;
    let volume = store(&mut repository, "data", &folder)?;
    let little = commit(&mut repository, "little", &[volume], &[most])?;
    assert_eq!(site.data_bytes()? / (MIB / 4), 4);
    site.expect(&mut repository, &little, &folder)?;
    site.restic(&["check", "--read-data", "--check-unused"])?;

    repository.remove(&[little])?;
    assert_eq!((site.files("data")?, site.files("index")?), (vec![], vec![]));
    site.check()?;
    Ok(())
}
