//! Backs up one folder, or restores it, for `tests/bench/backup`. The passphrase is in `RESTIC_PASSWORD`.
//!
//! ```text
//! backup open REPOSITORY
//! backup push REPOSITORY FOLDER
//! backup pull REPOSITORY EMPTY_FOLDER
//! ```

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, Result, bail};
use orch_repository::{Access, FileVersion, NewBackup, Repository};

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [command, location, rest @ ..] = &arguments[..] else {
        bail!("usage: backup open|push|pull REPOSITORY [FOLDER]")
    };
    let passphrase = std::env::var("RESTIC_PASSWORD").context("RESTIC_PASSWORD is not set")?;
    let mut repository =
        Repository::open_or_create(&Access { location: location.parse()?, passphrase, credentials: None })?;
    match (command.as_str(), rest) {
        ("open", []) => {}
        ("push", [folder]) => push(&mut repository, Path::new(folder))?,
        ("pull", [folder]) => {
            let newest = repository.backups()?.pop().context("the repository has no backup")?;
            repository.restore_volume(&newest, "data", Path::new(folder), &|_| {})?;
        }
        _ => bail!("unknown command, or wrong arguments"),
    }
    Ok(())
}

fn push(repository: &mut Repository, folder: &Path) -> Result<()> {
    // The folder is its own live volume here.
    let version = |path: &Path| {
        let file = folder.join(path).symlink_metadata().ok()?;
        Some(FileVersion { inode: file.ino(), changed_ns: file.ctime() * 1_000_000_000 + file.ctime_nsec() })
    };
    let volumes = &[repository.store_volume("example", "data", folder, &version, &|_| {})?];
    let time = jiff::Timestamp::now();
    let name = &time.as_millisecond().to_string();
    repository.commit(&NewBackup {
        stack: "example",
        name,
        cause: "manual",
        time,
        document: b"{}",
        volumes,
        replaces: &[],
    })?;
    Ok(())
}
