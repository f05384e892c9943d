//! Whether files changed since they were read.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Identity, size and times of some files; of a directory also those of everything in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Stamp(Vec<(PathBuf, [i64; 5])>);

/// Directories of certificates have one level of folders, one a registry.
const MAX_FOLDER_DEPTH: usize = 2;

impl Stamp {
    /// The current state of the files, including which are missing.
    pub(crate) fn read(paths: impl IntoIterator<Item = impl AsRef<Path>>) -> Self {
        let mut seen = Vec::new();
        for path in paths {
            add(path.as_ref(), MAX_FOLDER_DEPTH, &mut seen);
        }
        Self(seen)
    }
}

fn add(path: &Path, depth: usize, seen: &mut Vec<(PathBuf, [i64; 5])>) {
    // Follows links: `/etc/resolv.conf` usually is one.
    let Ok(data) = std::fs::metadata(path) else { return };
    seen.push((
        path.to_owned(),
        [data.ino().cast_signed(), data.size().cast_signed(), data.mtime(), data.mtime_nsec(), data.ctime_nsec()],
    ));
    if data.is_dir() && depth > 0 {
        let mut entries: Vec<PathBuf> =
            std::fs::read_dir(path).into_iter().flatten().flatten().map(|e| e.path()).collect();
        entries.sort();
        for entry in entries {
            add(&entry, depth - 1, seen);
        }
    }
}
