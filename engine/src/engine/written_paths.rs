//! The files and folders of the host that containers have written to. The list outlives those containers.

use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::runtime::record::read_json;

const FILE: &str = "written-paths.json";
/// Each CI job may add a folder. The control plane remembers those of deployed stacks by itself.
const MAX_PATHS: usize = 4096;

/// A file or folder at a path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Place {
    pub(super) path: PathBuf,
    /// `None` if the file system has no lasting IDs. Then only the path counts.
    pub(super) id: Option<u64>,
}

impl Place {
    /// Whether both are one folder, also after a move or by a link.
    pub(super) fn is_same_as(&self, other: &Self) -> bool {
        match (self.id, other.id) {
            (Some(own), Some(other)) => own == other,
            _ => self.path == other.path,
        }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Entry {
    #[serde(flatten)]
    place: Place,
    /// A container has started on something else at its path. The folder may still come back, or be elsewhere.
    #[serde(default)]
    is_replaced: bool,
}

/// The list, oldest first.
#[derive(Debug)]
pub(super) struct WrittenPaths {
    file: PathBuf,
    entries: Vec<Entry>,
}

impl WrittenPaths {
    /// A damaged list must not keep the containers down. The control plane remembers the written folders of stacks by itself.
    pub(super) fn read(data_dir: &Path) -> Self {
        let file = data_dir.join(FILE);
        let entries = read_json(&file).unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to read which folders of the host containers have written to");
            None
        });
        Self { entries: entries.unwrap_or_default(), file }
    }

    pub(super) fn contains(&self, place: &Place) -> bool {
        self.entries.iter().any(|entry| entry.place.is_same_as(place))
    }

    /// Whether a written folder belongs at a path, and is not there. `present`: what is there now.
    pub(super) fn is_lost(&self, path: &Path, present: Option<&Place>) -> bool {
        let is_expected = self.entries.iter().any(|entry| entry.place.path == path && !entry.is_replaced);
        is_expected && present.is_none_or(|present| !self.contains(present))
    }

    pub(super) fn add(&mut self, place: Place) {
        if self.entries.iter().any(|entry| entry.place == place) {
            return;
        }

        self.entries.push(Entry { place, is_replaced: false });
        if self.entries.len() > MAX_PATHS {
            let gone = self.entries.iter().position(|entry| entry.is_replaced || !entry.place.path.exists());
            self.entries.remove(gone.unwrap_or(0));
        }
        self.save();
    }

    /// Notes that a container starts on what is at a path now. Only that is expected there from now on.
    pub(super) fn note_start(&mut self, path: &Path, present: Option<&Place>) {
        let mut has_changed = false;
        for entry in self.entries.iter_mut().filter(|entry| entry.place.path == path) {
            let is_replaced = present.is_none_or(|present| !entry.place.is_same_as(present));
            has_changed |= entry.is_replaced != is_replaced;
            entry.is_replaced = is_replaced;
        }

        if has_changed {
            self.entries.retain(|entry| !entry.is_replaced || entry.place.id.is_some());
            self.save();
        }
    }

    /// A full disk must not keep a container from its removal. The list then stays in memory until the next change.
    fn save(&self) {
        if let Err(error) = self.write() {
            tracing::warn!(%error, "failed to record which folders of the host containers have written to");
        }
    }

    fn write(&self) -> io::Result<()> {
        let new = self.file.with_extension("new");
        std::fs::write(&new, serde_json::to_vec(&self.entries)?)?;
        orch_durable::rename(&new, &self.file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(path: &str, id: u64) -> Place {
        Place { path: path.into(), id: Some(id) }
    }

    #[test]
    fn damaged_list_begins_again() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join(FILE), "[{").unwrap();
        WrittenPaths::read(directory.path()).add(place("/pg", 1));
        assert!(WrittenPaths::read(directory.path()).contains(&place("/pg", 1)));
    }

    #[test]
    fn written_folder_is_lost_until_it_returns_or_a_container_starts_without_it() {
        let directory = tempfile::tempdir().unwrap();
        let (written, other) = (place("/pg", 1), place("/pg", 2));
        WrittenPaths::read(directory.path()).add(written.clone());

        let mut paths = WrittenPaths::read(directory.path());
        assert!(paths.contains(&place("/moved", 1)) && !paths.contains(&other));
        assert!(paths.is_lost(&written.path, None) && paths.is_lost(&written.path, Some(&other)));
        assert!(!paths.is_lost(&written.path, Some(&written)));

        paths.note_start(&written.path, None);
        assert!(!paths.is_lost(&written.path, Some(&other)));
        assert!(paths.contains(&written));

        paths.note_start(&written.path, Some(&written));
        assert!(paths.is_lost(&written.path, None));
    }
}
