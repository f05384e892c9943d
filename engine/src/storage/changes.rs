//! Finds what was changed in a copy of an image, by a list of its files from the time of the copy.
//!
//! The list has the change time, which no program can set, and the inode, which reveals a renamed directory. If the data directory is
//! moved to another disk, every file counts as changed: layers become larger, but never incomplete.

use std::collections::BTreeMap;
use std::ffi::{CString, OsStr};
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime};

use nix::errno::Errno;
use nix::sys::stat::{FileStat, SFlag, fstat};
use serde::{Deserialize, Serialize};

use crate::copy::tree::{
    Content, Copier, copy_attributes, kind, make_directory, names, open_unfollowed, remove, reopen,
};
use crate::files::depth::MAX_DEPTH;
use crate::files::storage_kind::StorageKind;
use crate::files::whiteout;

/// The coarsest file systems count in steps of two seconds.
const LONGEST_CLOCK_TICK: Duration = Duration::from_secs(2);

/// Tells one state of a file from all others.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Stamp {
    inode: u64,
    changed: (i64, i64),
    size: i64,
    mode: u32,
    owner: (u32, u32),
}

impl From<&FileStat> for Stamp {
    fn from(stat: &FileStat) -> Self {
        let (changed, owner) = ((stat.st_ctime, stat.st_ctime_nsec), (stat.st_uid, stat.st_gid));
        Self { inode: stat.st_ino, changed, size: stat.st_size, mode: stat.st_mode, owner }
    }
}

/// A file, with all below it.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Listed {
    stamp: Stamp,
    children: BTreeMap<CString, Listed>,
}

impl Listed {
    fn read(directory: &OwnedFd, depth: usize) -> io::Result<Self> {
        if depth > MAX_DEPTH {
            return Err(Errno::ENAMETOOLONG.into());
        }
        let mut listed = Self { stamp: Stamp::from(&fstat(directory)?), children: BTreeMap::new() };
        for name in names(directory)? {
            let (found, stat) = match open_unfollowed(directory, &name) {
                // The container has just removed it.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                other => other?,
            };
            let child = match kind(&stat) {
                SFlag::S_IFDIR => Self::read(&reopen(&found)?, depth + 1)?,
                // No layer has sockets.
                SFlag::S_IFSOCK => continue,
                _ => Self { stamp: Stamp::from(&stat), children: BTreeMap::new() },
            };
            listed.children.insert(name, child);
        }
        Ok(listed)
    }

    fn latest_change(&self) -> (i64, i64) {
        self.children.values().map(Self::latest_change).fold(self.stamp.changed, Ord::max)
    }

    /// Drops all that is as in `before`; returns whether anything is left. Removed names get an empty stamp.
    fn keep_changes(&mut self, before: &Self) -> bool {
        let is_directory = self.stamp.mode & libc::S_IFMT == libc::S_IFDIR;
        let removed = before.children.keys().filter(|name| is_directory && !self.children.contains_key(*name));
        let removed: Vec<_> = removed.map(|name| (name.clone(), Self::default())).collect();
        self.children.retain(|name, child| before.children.get(name).is_none_or(|before| child.keep_changes(before)));
        self.children.extend(removed);
        self.stamp != before.stamp || !self.children.is_empty()
    }
}

fn list_path(root: &Path) -> PathBuf {
    root.with_extension("files")
}

/// Writes the list of a new copy.
pub(super) fn record(root: &Path) -> io::Result<()> {
    let listed = Listed::read(&File::open(root)?.into(), 0)?;
    let path = list_path(root);
    std::fs::write(&path, postcard::to_vec(&listed).map_err(io::Error::other)?)?;
    // A write within the same tick of the file system's clock would leave the change time as it is.
    let (file, latest, began) = (File::open(&path)?, listed.latest_change(), Instant::now());
    while file.metadata().map(|now| (now.ctime(), now.ctime_nsec()))? <= latest && began.elapsed() < LONGEST_CLOCK_TICK
    {
        std::thread::sleep(Duration::from_millis(1));
        file.set_modified(SystemTime::now())?;
    }
    Ok(())
}

/// Adds the changes of a copy to `layer`. Files are hard links where the file system has them.
pub(crate) fn write_changes(root: &Path, layer: &Path) -> io::Result<()> {
    let before: Listed = postcard::from_bytes(&std::fs::read(list_path(root))?).map_err(io::Error::other)?;
    let root = OwnedFd::from(File::open(root)?);
    let mut changes = Listed::read(&root, 0)?;
    changes.keep_changes(&before);
    write_level(&changes, &root, Rc::new(File::open(layer)?.into()), &mut Copier::new(Content::Linked))
}

fn write_level(changes: &Listed, from: &OwnedFd, to: Rc<OwnedFd>, copier: &mut Copier) -> io::Result<()> {
    for (name, change) in &changes.children {
        let plain = OsStr::from_bytes(name.to_bytes());
        let present = open_unfollowed(&to, name).ok();
        match (open_unfollowed(from, name), present) {
            (Ok((found, stat)), Some((held, was))) if kind(&stat) == SFlag::S_IFDIR && kind(&was) == SFlag::S_IFDIR => {
                write_level(change, &reopen(&found)?, Rc::new(reopen(&held)?), copier)?;
            }
            (now, present) => {
                if present.is_some() {
                    remove(&to, plain)?;
                }
                match now {
                    Ok((found, stat)) if kind(&stat) == SFlag::S_IFDIR => {
                        let made = make_directory(&to, name)?;
                        // The entry that it replaces has hidden the layers below.
                        if present.is_some() {
                            whiteout::set_opaque(StorageKind::Copy, &made)?;
                        }
                        write_level(change, &reopen(&found)?, Rc::new(made), copier)?;
                    }
                    Ok((found, stat)) if kind(&stat) != SFlag::S_IFSOCK => {
                        copier.file((from, &found, &stat), &to, name)?
                    }
                    Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                    _ => whiteout::create(StorageKind::Copy, &*to, plain)?,
                }
            }
        }
    }
    copy_attributes(from, &to)
}
