//! Keeps a copy of the control plane's folder from before an upgrade, which the former version can open.
//!
//! The upgrade is the log entry that puts the [newest rules](orch_core::rules) in force. Each start before that entry replaces the copy, so
//! it is as recent as possible. No start after it touches the copy.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use crate::io_error::IoError;

/// The copy of the folder `control`.
pub(crate) fn folder(control: &Path) -> PathBuf {
    control.with_extension("before-upgrade")
}

/// Copies the folder. Nothing may write to it meanwhile.
pub(crate) fn save(control: &Path) -> Result<(), IoError> {
    let (path, part) = (folder(control), control.with_extension("part"));
    let replace = || {
        remove(&part)?;
        copy(control, &part)?;
        // After a crash in between, the log is still not upgraded, and the next start makes the copy.
        remove(&path)?;
        fs::rename(&part, &path)?;
        File::open(path.join(".."))?.sync_all()
    };
    if let Err(source) = replace() {
        // On a full disk, the part would take the last free space.
        let _ = remove(&part);
        return Err(IoError { doing: "save the state from before the upgrade as", path, source });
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
    File::open(to)?.sync_all()
}

fn remove(folder: &Path) -> io::Result<()> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
