//! The temporary folder of one execution.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use tempfile::TempDir;

/// A tmpfs: the code under test syncs what it writes.
const PARENT: &str = "/dev/shm";

/// A folder for the code under test, with `outside/file` beside it for links to aim at.
pub(crate) struct Scratch {
    top: TempDir,
    untouched: String,
}

impl Scratch {
    pub(crate) fn new() -> Self {
        // Archives bring devices and set-user-id programs, which no other user may reach.
        let private = fs::Permissions::from_mode(0o700);
        let top = tempfile::Builder::new().prefix("orch-fuzz-").permissions(private).tempdir_in(PARENT);
        let top = top.expect("/dev/shm is writable");
        for name in ["inside", "outside"] {
            fs::create_dir(top.path().join(name)).expect("the folder is new");
        }
        fs::write(top.path().join("outside/file"), "untouched").expect("the folder is new");
        Self { untouched: surroundings(top.path()), top }
    }

    /// The folder that the code under test may change.
    pub(crate) fn inside(&self) -> PathBuf {
        self.top.path().join("inside")
    }

    pub(crate) fn assert_nothing_escaped(&self) {
        assert_eq!(surroundings(self.top.path()), self.untouched, "nothing outside the destination changes");
    }
}

/// The names in a folder, sorted.
pub(crate) fn names(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).expect("the folder exists");
    let mut names: Vec<_> = entries.map(|entry| entry.expect("the folder is readable").file_name().into()).collect();
    names.sort();
    names
}

fn surroundings(top: &Path) -> String {
    let attributes = ["", "outside", "outside/file"].map(|name| {
        let found = fs::symlink_metadata(top.join(name)).ok()?;
        Some((found.ino(), found.mode(), found.uid(), found.gid(), found.nlink(), found.len(), found.modified().ok()))
    });
    format!("{attributes:?} {:?} {:?}", names(top), names(&top.join("outside")))
}
