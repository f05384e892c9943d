//! The changes between two manifests, as a stream of records. Applying them again after a crash gives the same folder.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;

use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, openat};
use nix::sys::stat::{Mode, SFlag, fstatat, mkdirat, mknodat};
use nix::unistd::{linkat, symlinkat};
use serde::{Deserialize, Serialize};

use super::attributes::Attributes;
use super::blocks;
use super::manifest::{BLOCK_BYTES, Blocks, Item, Kind, Manifest, Names, open_parent, read_block};
use super::mirror::{open_directory, remove};
use crate::copy::tree;

/// A record has one block, or one file's extended attributes.
const MAX_RECORD_BYTES: usize = 16 << 20;

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Record<'r> {
    /// The first: the ids of both manifests. Without a base, the folder is emptied.
    Begin {
        base: Option<String>,
        result: String,
    },
    Remove(Names),
    /// Creates or keeps a name. The blocks of a file follow.
    Put(Names, Kind),
    Block(u64, &'r [u8]),
    /// A block of zeros.
    Hole(u64),
    /// After the blocks of a file, and after everything in a directory.
    Attributes(Names, Attributes),
    End,
}

pub(super) fn write_record(to: &mut impl Write, record: &Record<'_>) -> io::Result<()> {
    let bytes = postcard::to_vec(record).map_err(io::Error::other)?;
    to.write_all(&u32::try_from(bytes.len()).map_err(io::Error::other)?.to_le_bytes())?;
    to.write_all(&bytes)
}

pub(super) fn read_record<'b>(from: &mut impl Read, buffer: &'b mut Vec<u8>) -> io::Result<Record<'b>> {
    let mut length = [0; 4];
    from.read_exact(&mut length)?;
    let length = Some(u32::from_le_bytes(length) as usize).filter(|length| *length <= MAX_RECORD_BYTES);
    buffer.resize(length.ok_or(io::ErrorKind::InvalidData)?, 0);
    from.read_exact(buffer)?;
    postcard::from_bytes(buffer).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Whether the file of a name stays, with changes at most.
fn stays(old: &Item, new: &Item) -> bool {
    match (&old.kind, &new.kind) {
        (Kind::File { .. }, Kind::File { .. }) => true,
        (old, new) => old == new,
    }
}

/// Writes the records between the first and the last. `folder` has the files of `new`.
pub(super) fn write_changes(old: &Manifest, new: &Manifest, folder: &OwnedFd, to: &mut impl Write) -> io::Result<()> {
    // A directory gets its time back when a name in it was created or removed.
    let mut directories: BTreeSet<&[std::ffi::CString]> = BTreeSet::new();
    let mut removed: Option<&Names> = None;
    for (path, item) in &old.items {
        if !new.items.get(path).is_some_and(|new| stays(item, new)) && !removed.is_some_and(|top| path.starts_with(top))
        {
            write_record(to, &Record::Remove(path.clone()))?;
            directories.insert(&path[..path.len() - 1]);
            removed = Some(path);
        }
    }
    let mut buffer = Vec::new();
    for (path, item) in &new.items {
        let known = old.items.get(path).filter(|old| stays(old, item));
        if known == Some(item) {
            continue;
        }
        write_record(to, &Record::Put(path.clone(), item.kind.clone()))?;
        directories.insert(&path[..path.len() - 1]);
        if let Kind::File { size } = item.kind {
            let (parent, name) = open_parent(folder, path)?;
            let (file, none) =
                (File::from(openat(&parent, name, OFlag::O_RDONLY | OFlag::O_CLOEXEC, Mode::empty())?), Blocks::new());
            let present = known.map_or(&none, |known| &known.blocks);
            for (number, _) in item.blocks.iter().filter(|(number, digest)| present.get(number) != Some(digest)) {
                read_block(&file, *number, size, &mut buffer)?;
                write_record(to, &Record::Block(*number, &buffer))?;
            }
            for number in
                present.keys().filter(|number| !item.blocks.contains_key(number) && *number * BLOCK_BYTES < size)
            {
                write_record(to, &Record::Hole(*number))?;
            }
        }
        match item.kind {
            Kind::Directory => drop(directories.insert(path)),
            Kind::Link(_) => {}
            _ => write_record(to, &Record::Attributes(path.clone(), item.attributes.clone()))?,
        }
    }
    for (path, item) in directories.into_iter().filter_map(|path| new.items.get_key_value(path)) {
        write_record(to, &Record::Attributes(path.clone(), item.attributes.clone()))?;
    }
    Ok(())
}

/// Applies the records after the first to a private folder.
pub(super) fn apply_changes(from: &mut impl Read, folder: &OwnedFd) -> io::Result<()> {
    let (mut buffer, mut file) = (Vec::new(), None);
    let offset = |number: u64| number.checked_mul(BLOCK_BYTES).ok_or(io::ErrorKind::InvalidData);
    loop {
        match (read_record(from, &mut buffer)?, &file) {
            (Record::Remove(path), _) => open_parent(folder, &path).and_then(|(parent, name)| remove(&parent, name))?,
            (Record::Put(path, kind), _) => file = put(folder, &path, &kind)?,
            (Record::Block(number, bytes), Some(file)) => file.write_all_at(bytes, offset(number)?)?,
            (Record::Hole(number), Some(file)) => {
                blocks::clear(file, offset(number)?..offset(number.saturating_add(1))?)?
            }
            (Record::Attributes(path, attributes), _) => {
                let (parent, name) = open_parent(folder, &path)?;
                let (found, stat) = tree::open_unfollowed(&parent, name)?;
                match tree::kind(&stat) {
                    SFlag::S_IFREG | SFlag::S_IFDIR => attributes.write(tree::reopen(&found)?)?,
                    kind => attributes.write_at(&parent, name, kind == SFlag::S_IFLNK)?,
                }
            }
            (Record::End, _) => return Ok(()),
            (Record::Begin { .. } | Record::Block(..) | Record::Hole(_), _) => {
                return Err(io::ErrorKind::InvalidData.into());
            }
        }
    }
}

/// Returns a regular file, open for its blocks.
fn put(folder: &OwnedFd, path: &Names, kind: &Kind) -> io::Result<Option<File>> {
    let (parent, name) = open_parent(folder, path)?;
    let present = fstatat(&parent, name, AtFlags::AT_SYMLINK_NOFOLLOW).map(|stat| tree::kind(&stat));
    if !matches!((kind, present), (Kind::Directory, Ok(SFlag::S_IFDIR)) | (Kind::File { .. }, Ok(SFlag::S_IFREG))) {
        remove(&parent, name)?;
    }
    match kind {
        Kind::Directory => match mkdirat(&parent, name, Mode::S_IRWXU) {
            Err(Errno::EEXIST) => drop(open_directory(&parent, name)?),
            made => made?,
        },
        Kind::File { size } => {
            let flags = OFlag::O_RDWR | OFlag::O_CREAT | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
            let file = File::from(openat(&parent, name, flags, Mode::S_IRWXU)?);
            return file.set_len(*size).map(|()| Some(file));
        }
        Kind::Link(first) => {
            let (directory, first) = open_parent(folder, first)?;
            linkat(&directory, first, &parent, name, AtFlags::empty())?;
        }
        Kind::Symlink(text) => symlinkat(text.as_c_str(), &parent, name)?,
        Kind::Node(kind, number) => mknodat(&parent, name, SFlag::from_bits_truncate(*kind), Mode::S_IRUSR, *number)?,
    }
    Ok(None)
}
