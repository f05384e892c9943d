//! What a folder has, with a digest for each block: two manifests tell what a volume replica lacks.

use std::collections::BTreeMap;
use std::ffi::{CStr, CString};
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStringExt;

use nix::fcntl::readlinkat;
use nix::sys::stat::{FileStat, SFlag};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::attributes::Attributes;
use super::blocks;
use crate::copy::tree::{self, kind};

/// The unit of changes: a few pages of a database.
pub(super) const BLOCK_BYTES: u64 = 64 << 10;

/// The names from the top to a file. A directory sorts before its content.
pub(super) type Names = Vec<CString>;
/// The digests of the blocks that are not all zeros, by number.
pub(super) type Blocks = BTreeMap<u64, [u8; 32]>;

/// What a name stands for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Kind {
    Directory,
    File {
        size: u64,
    },
    /// A further name of an earlier file.
    Link(Names),
    Symlink(CString),
    /// A pipe or device: its type and number.
    Node(u32, u64),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Item {
    pub(super) kind: Kind,
    pub(super) attributes: Attributes,
    pub(super) blocks: Blocks,
}

/// See the module.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Manifest {
    pub(super) items: BTreeMap<Names, Item>,
    /// Inode and ctime of each file. Only the mirror writes to the folder, and never within a tick of the manifest before.
    versions: BTreeMap<Names, (u64, i64, i64)>,
}

impl Manifest {
    /// Reads a private folder. Files that `known` has as they are now are not read.
    pub(super) fn read(folder: &OwnedFd, known: &Self) -> io::Result<Self> {
        let mut manifest = Self::default();
        manifest.add_all(folder, &mut Vec::new(), known, &mut BTreeMap::new())?;
        Ok(manifest)
    }

    /// Names the content: equal folders have the same.
    pub(super) fn id(&self) -> io::Result<String> {
        let digest = Sha256::digest(postcard::to_vec(&self.items).map_err(io::Error::other)?);
        Ok(hex::encode(&digest[..16]))
    }

    fn add_all(
        &mut self,
        folder: &OwnedFd,
        path: &mut Names,
        known: &Self,
        links: &mut BTreeMap<u64, Names>,
    ) -> io::Result<()> {
        for name in tree::names(folder)? {
            let (found, stat) = tree::open_unfollowed(folder, &name)?;
            path.push(name);
            let plain = |kind| Item { kind, attributes: Attributes::plain(&stat), blocks: Blocks::new() };
            let item = match (kind(&stat), links.get(&stat.st_ino)) {
                (SFlag::S_IFDIR, _) => {
                    let directory = tree::reopen(&found)?;
                    self.add_all(&directory, path, known, links)?;
                    Item { attributes: Attributes::read(&directory)?, ..plain(Kind::Directory) }
                }
                (_, Some(first)) => plain(Kind::Link(first.clone())),
                (SFlag::S_IFREG, None) => self.file(&found, &stat, path, known)?,
                (SFlag::S_IFLNK, None) => plain(Kind::Symlink(CString::new(readlinkat(&found, c"")?.into_vec())?)),
                (node, None) => plain(Kind::Node(node.bits(), stat.st_rdev)),
            };
            if stat.st_nlink > 1 && matches!(item.kind, Kind::File { .. }) {
                links.insert(stat.st_ino, path.clone());
            }
            self.items.insert(path.clone(), item);
            path.pop();
        }
        Ok(())
    }

    fn file(&mut self, found: &OwnedFd, stat: &FileStat, path: &Names, known: &Self) -> io::Result<Item> {
        let version = (stat.st_ino, stat.st_ctime, stat.st_ctime_nsec);
        self.versions.insert(path.clone(), version);
        if let Some(item) = known.items.get(path).filter(|_| known.versions.get(path) == Some(&version)) {
            return Ok(item.clone());
        }
        let (file, size) = (File::from(tree::reopen(found)?), stat.st_size.unsigned_abs());
        let (mut digests, mut buffer, mut offset) = (Blocks::new(), Vec::new(), 0);
        while let Some(data) = blocks::next_data(&file, offset, size)? {
            for number in data.start / BLOCK_BYTES..data.end.div_ceil(BLOCK_BYTES) {
                read_block(&file, number, size, &mut buffer)?;
                if buffer.iter().any(|byte| *byte != 0) {
                    digests.insert(number, Sha256::digest(&buffer).into());
                }
            }
            offset = data.end.next_multiple_of(BLOCK_BYTES);
        }
        Ok(Item { kind: Kind::File { size }, attributes: Attributes::read(&file)?, blocks: digests })
    }
}

/// Reads one block of a file of this size.
pub(super) fn read_block(file: &File, number: u64, size: u64, buffer: &mut Vec<u8>) -> io::Result<()> {
    buffer.resize(size.saturating_sub(number * BLOCK_BYTES).min(BLOCK_BYTES) as usize, 0);
    blocks::read(file, buffer, number * BLOCK_BYTES)
}

/// Opens the directory of a path without following a link, and returns it with the last name. The path may be another node's.
pub(super) fn open_parent<'p>(top: &OwnedFd, path: &'p [CString]) -> io::Result<(OwnedFd, &'p CStr)> {
    let is_plain = |name: &CString| !matches!(name.as_bytes(), b"" | b"." | b"..") && !name.as_bytes().contains(&b'/');
    let (name, parents) = path.split_last().filter(|_| path.iter().all(is_plain)).ok_or(io::ErrorKind::InvalidData)?;
    let parent =
        parents.iter().try_fold(top.try_clone()?, |parent, name| super::mirror::open_directory(&parent, name))?;
    Ok((parent, name))
}
