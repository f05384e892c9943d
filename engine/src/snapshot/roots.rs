//! Where the folders of snapshots are.
//!
//! Restores, failovers and removals move files between a volume and a snapshot by a rename, which cannot leave a mount. So if the volumes
//! have a disk of their own, new snapshots are made there. Earlier ones stay where they are: a restore copies them.

use std::path::{Path, PathBuf};

use crate::files::rename::can_move;

/// No volume has this name.
const AMONG_VOLUMES: &str = ".snapshots";

/// The two folders that may have snapshots. Each is created with its first one.
#[derive(Debug)]
pub(crate) struct Roots {
    usual: PathBuf,
    among_volumes: PathBuf,
}

impl Roots {
    pub(crate) fn new(usual: PathBuf, volumes: &Path) -> Self {
        Self { usual, among_volumes: volumes.join(AMONG_VOLUMES) }
    }

    pub(crate) fn all(&self) -> [&Path; 2] {
        [&self.usual, &self.among_volumes]
    }

    pub(super) fn data_directory(&self) -> &Path {
        parent(&self.usual)
    }

    pub(super) fn volumes(&self) -> &Path {
        parent(&self.among_volumes)
    }

    /// The folder with this name: where it is, or else where it will be made.
    pub(super) fn folder(&self, name: &str) -> PathBuf {
        if let Some(present) = self.all().into_iter().map(|root| root.join(name)).find(|folder| folder.exists()) {
            return present;
        }

        let root = if self.have_volumes_own_disk() { &self.among_volumes } else { &self.usual };
        root.join(name)
    }

    /// The folder of the [reserve](super::reserve), on the disk of new snapshots.
    pub(super) fn reserve(&self) -> PathBuf {
        if self.have_volumes_own_disk() {
            self.volumes().join(".reserve")
        } else {
            self.data_directory().join("reserve")
        }
    }

    fn have_volumes_own_disk(&self) -> bool {
        let usual = if self.usual.exists() { &self.usual } else { self.data_directory() };
        !can_move(self.volumes(), usual)
    }
}

fn parent(folder: &Path) -> &Path {
    folder.parent().unwrap_or(folder)
}
