//! Opening and creating.

use std::collections::BTreeSet;
use std::fs;

use anyhow::Result;
use orch_volume_backup::{Access, Error, Repository};

use crate::site::{Site, access, paths};

#[test]
fn repository_is_created_only_in_a_missing_or_empty_folder() -> Result<()> {
    let site = Site::new()?;
    assert!(matches!(Repository::open(&site.access), Err(Error::Missing { .. })));
    assert!(!site.path("bucket").exists());
    fs::create_dir_all(site.repository.join("lost+found"))?;
    assert!(matches!(Repository::open(&site.access), Err(Error::Missing { .. })));
    let id = site.open()?.id().to_owned();
    assert_eq!(site.open()?.id(), id);

    for file in ["notes", "data/table", "keys/id_rsa", "tmp/notes"] {
        let folder = site.volume(&[])?;
        fs::create_dir_all(folder.join(file).parent().unwrap())?;
        fs::write(folder.join(file), "mine")?;
        let before = paths(&folder)?;
        let error = Repository::open_or_create(&access(&folder)).unwrap_err();
        assert!(matches!(&error, Error::Occupied { file: found, .. } if found == file), "{error}");
        assert_eq!(paths(&folder)?, before);
    }
    Ok(())
}

#[test]
fn wrong_passphrase_is_named_and_never_shown() -> Result<()> {
    let site = Site::new()?;
    site.open()?;
    let wrong = Access { passphrase: "guess".to_owned(), ..site.access.clone() };
    let error = Repository::open_or_create(&wrong).unwrap_err();
    assert!(matches!(error, Error::Passphrase { .. }) && error.to_string().contains("passphrase"));
    assert!(!format!("{wrong:?}").contains("guess"));
    Ok(())
}

#[test]
fn key_of_a_killed_creation_is_removed() -> Result<()> {
    let site = Site::new()?;
    site.open()?;
    let stray = site.files("keys")?.remove(0);
    let content = fs::read(&stray)?;
    fs::remove_file(site.repository.join("config"))?;
    assert!(matches!(Repository::open(&site.access), Err(Error::Missing { .. })));
    site.open()?;
    assert!(!stray.exists());

    // As after the kill of a creator that lost a race.
    fs::write(&stray, content)?;
    Repository::open(&site.access)?;
    site.open()?;
    assert!(!stray.exists());
    site.check()?;
    Ok(())
}

/// Creates the repository from several threads at once.
pub(crate) fn race(site: &Site) -> Result<()> {
    let ids: Result<BTreeSet<String>, Error> = std::thread::scope(|scope| {
        let creators = [(); 4].map(|()| scope.spawn(|| site.open().map(|repository| repository.id().to_owned())));
        creators.into_iter().map(|creator| creator.join().expect("a creator does not panic")).collect()
    });
    assert_eq!(ids?, BTreeSet::from([site.open()?.id().to_owned()]));
    assert_eq!(site.files("keys")?.len(), 1);
    site.check().map(drop)
}

#[test]
fn racing_creators_get_one_repository() -> Result<()> {
    race(&Site::new()?)
}
