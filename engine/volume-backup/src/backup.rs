//! The values that callers exchange with a repository.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::id::Id;
use crate::json::{Binary, Time};
use crate::tree::{ExtendedAttribute, Node, NodeKind};

/// Is called with the bytes of files that were handled since the last call, from several threads. Holes and unchanged
/// files count, and a file with several names counts once.
pub type Progress<'a> = &'a (dyn Fn(u64) + Sync);

/// A snapshot of restic that has orch's tags.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backup {
    /// The name of its file in `snapshots`.
    pub id: String,
    /// restic's host.
    pub stack: String,
    /// The tag `name=NAME`.
    pub name: String,
    /// The tag `cause=CAUSE`.
    pub cause: String,
    /// The tag `cluster=ID`; empty without it.
    pub cluster: String,
    /// The instant of its data.
    pub time: Timestamp,
}

/// The parts of a backup, for [`Repository::commit`](crate::Repository::commit).
#[derive(Debug, Clone, Copy)]
pub struct NewBackup<'a> {
    /// See [`Backup::stack`].
    pub stack: &'a str,
    /// See [`Backup::name`]. The repository does not keep names distinct.
    pub name: &'a str,
    /// See [`Backup::cause`].
    pub cause: &'a str,
    /// See [`Backup::cluster`].
    pub cluster: &'a str,
    /// See [`Backup::time`].
    pub time: Timestamp,
    /// The content of `/snapshot.json`: at most 64 MiB.
    pub document: &'a [u8],
    /// With distinct keys, in any order.
    pub volumes: &'a [StoredVolume],
    /// Backups to remove once this one is complete.
    pub replaces: &'a [Backup],
}

/// The identity that a file had in the live volume. Each change of the file or of its attributes must give another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileVersion {
    /// `st_ino`.
    pub inode: u64,
    /// `st_ctime`, in nanoseconds.
    pub changed_ns: i64,
}

/// A folder whose files are in the repository, but in no backup yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredVolume {
    /// The volume's key.
    pub key: String,
    pub(crate) tree: Id,
    uid: u32,
    gid: u32,
    /// As the kernel has it.
    mode: u32,
    mtime: Time,
    /// Name, its exact bytes if it is not UTF-8, and value. No field is left out, so that any format of serde works.
    attributes: Vec<(String, Option<Binary>, Binary)>,
}

impl StoredVolume {
    pub(crate) fn new(key: &str, tree: Id, folder: Node) -> Self {
        let mode = folder.permissions();
        let attributes =
            folder.extended_attributes.into_iter().map(|one| (one.name, one.name_raw, one.value)).collect();
        Self { key: key.to_owned(), tree, uid: folder.uid, gid: folder.gid, mode, mtime: folder.mtime, attributes }
    }

    /// Its entry in `/volumes`.
    pub(crate) fn node(&self, name: &str) -> Node {
        let attributes = self.attributes.iter().cloned();
        Node {
            name: name.into(),
            kind: NodeKind::Dir,
            mode: NodeKind::Dir.mode(self.mode),
            mtime: self.mtime,
            uid: self.uid,
            gid: self.gid,
            extended_attributes: attributes
                .map(|(name, name_raw, value)| ExtendedAttribute { name, name_raw, value })
                .collect(),
            subtree: Some(self.tree),
            ..Node::default()
        }
    }
}
