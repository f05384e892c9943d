//! Several processes at one repository.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

use anyhow::Result;
use orch_volume_backup::{Error, Repository};

use crate::site::{NO_WAIT, Site, commit, push, store};

#[test]
fn stored_volume_is_protected_until_its_commit() -> Result<()> {
    let site = Site::new()?;
    let (folder, mut pusher) = (site.volume(&[(1, 1000)])?, site.open()?);
    let mut remover = Repository::open_with(&site.access, NO_WAIT)?;
    let volume = store(&mut pusher, "data", &folder)?;
    assert!(matches!(remover.remove(&[]), Err(Error::Locked { .. })));
    assert!(site.restic(&["prune"]).unwrap_err().to_string().contains("already locked"));
    // A replacement does not wait for the lock, and leaves the data alone.
    let old = push(&mut remover, "old", &site.volume(&[])?)?;
    let new = commit(&mut remover, "new", &[], &[old])?;
    let backup = commit(&mut pusher, "first", &[volume], &[])?;
    remover.remove(&[new])?;
    assert_eq!(remover.backups()?, std::slice::from_ref(&backup));
    site.expect(&mut remover, &backup, &folder)?;
    assert_eq!(site.files("locks")?.len(), 0);
    Ok(())
}

#[test]
fn commit_refuses_a_volume_that_a_removal_has_freed() -> Result<()> {
    let site = Site::new()?;
    let mut repository = site.open()?;
    let old = push(&mut repository, "old", &site.volume(&[])?)?;
    let volume = store(&mut site.open()?, "data", &site.volume(&[(1, 1000)])?)?;
    repository.remove(&[])?;
    let result = commit(&mut repository, "new", &[volume], std::slice::from_ref(&old));
    assert!(matches!(result, Err(Error::Interrupted { .. })), "{result:?}");
    assert_eq!(repository.backups()?, [old]);
    Ok(())
}

#[test]
fn push_fails_when_its_lock_is_removed() -> Result<()> {
    let site = Site::new()?;
    let (folder, mut repository) = (site.volume(&[(1, 1000)])?, site.open()?);
    let unlock = |_| fs::remove_dir_all(site.repository.join("locks")).unwrap();
    let result = repository.store_volume("shop", "data", &folder, &|_| None, &unlock);
    assert!(matches!(result, Err(Error::Interrupted { .. })), "{result:?}");
    Ok(())
}

#[test]
fn lock_of_restic_counts_even_without_its_process() -> Result<()> {
    let site = Site::new()?;
    let mut repository = Repository::open_or_create_with(&site.access, NO_WAIT)?;
    let mut command = site.restic_command();
    let mut restic = command.args(["backup", "--stdin", "-v"]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let mut lines = BufReader::new(restic.stdout.take().unwrap()).lines();
    lines.find(|line| line.as_ref().is_ok_and(|line| line.contains("load index files")));
    let blocked = repository.remove(&[]);
    restic.kill()?;
    restic.wait()?;
    assert!(blocked.unwrap_err().to_string().contains(&format!("process {}", restic.id())));
    assert!(matches!(repository.remove(&[]), Err(Error::Locked { .. })));
    let volume = store(&mut repository, "data", &site.volume(&[(1, 10)])?)?;
    let backup = commit(&mut repository, "old", &[volume], &[])?;
    repository.expire(&[backup])?;
    assert!(repository.backups()?.is_empty(), "a lock must not hold up `keep`");
    site.restic(&["unlock"])?;
    Ok(repository.remove(&[])?)
}

#[test]
fn hosts_store_the_volumes_of_one_backup_at_once() -> Result<()> {
    let site = Site::new()?;
    let (folder, mut repository) = (site.volume(&[(1, 100_000), (2, 10)])?, site.open()?);
    let volumes: Result<Vec<_>, Error> = std::thread::scope(|scope| {
        let (site, folder) = (&site, &folder);
        let hosts = ["data", "b", "c"].map(|key| scope.spawn(move || store(&mut site.open()?, key, folder)));
        hosts.into_iter().map(|host| host.join().unwrap()).collect()
    });
    let backup = commit(&mut repository, "first", &volumes?, &[])?;
    repository.remove(&[])?;
    site.expect(&mut repository, &backup, &folder)?;
    site.check()?;
    Ok(())
}

#[test]
fn backups_are_listed_and_read_while_they_are_replaced() -> Result<()> {
    let site = Site::new()?;
    let (mut writer, reader) = (site.open()?, site.open()?);
    let mut last = push(&mut writer, "same", &site.volume(&[])?)?;
    std::thread::scope(|scope| {
        let writing = scope.spawn(|| {
            for round in 0..10 {
                let volume = store(&mut writer, "data", &site.volume(&[(round, 1000)])?)?;
                last = commit(&mut writer, "same", &[volume], std::slice::from_ref(&last))?;
            }
            Ok(())
        });
        while !writing.is_finished() {
            match reader.document(reader.backups()?.last().unwrap()) {
                Err(Error::Unknown { .. }) => {}
                document => assert_eq!(document?, b"same"),
            }
        }
        writing.join().unwrap()
    })
}
