//! Keeps a copy of the control plane's folder from before an upgrade, which the former version can open.
//!
//! The upgrade is the log entry that puts the [newest rules](orch_core::rules) in force. Each start before that entry replaces the copy, so
//! it is as recent as possible. No start after it touches the copy.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use orch_api::quorum::LogPosition;

use crate::raft::error::StartError;
use crate::storage::disk::remove_folder;

/// The file in the copy from which people learn its age. A manager that was off before its upgrade has an older copy than the others.
const DESCRIPTION_FILE: &str = "saved.txt";

/// The copy of the folder `control`.
fn folder(control: &Path) -> PathBuf {
    control.with_extension("before-upgrade")
}

/// Copies the folder. Nothing may write to it meanwhile.
pub(crate) fn save(control: &Path, position: LogPosition) -> Result<(), StartError> {
    let (path, part) = (folder(control), control.with_extension("part"));
    let replace = || {
        remove_folder(&part)?;
        copy(control, &part)?;
        let (version, now, index) = (env!("CARGO_PKG_VERSION"), Timestamp::now(), position.index);
        let mut description = File::create(part.join(DESCRIPTION_FILE))?;
        writeln!(description, "before the upgrade to {version}\nsaved at {now:.0}\nindex {index}")?;
        description.sync_all()?;
        // After a crash in between, the log is still not upgraded, and the next start makes the copy.
        remove_folder(&path)?;
        orch_durable::rename(&part, &path)
    };
    if let Err(source) = replace() {
        // On a full disk, the part would take the last free space.
        let _ = remove_folder(&part);
        return Err(StartError::Unsaved { path, source });
    }
    tracing::info!(folder = %path.display(), "saved the state from before the upgrade");
    Ok(())
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    // It has secrets.
    fs::DirBuilder::new().mode(0o700).create(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            let target = to.join(entry.file_name());
            fs::copy(entry.path(), &target)?;
            File::open(target)?.sync_all()?;
        }
    }
    Ok(())
}

/// Removes the copy, when the host enters, leaves or restores a cluster: the former state would not fit its identity, and has secrets.
pub(crate) fn forget(data_dir: &Path) -> io::Result<()> {
    remove_folder(&folder(&data_dir.join("control")))
}

/// Also removes the backup that `cluster upgrade` has made, when the host leaves: its key lies beside it, and it has the cluster's secrets.
pub(crate) fn forget_all(data_dir: &Path) -> io::Result<()> {
    forget(data_dir)?;
    remove_folder(&data_dir.join("before-upgrade"))
}
