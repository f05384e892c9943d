//! Filling a folder from a tree. This thread creates the entries; workers fetch, check and write the content.
//!
//! Each entry is created by a plain name in an open folder, and never replaces anything, so no tree leads outside.

use std::collections::HashMap;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{self, AtFlags, FileType, Mode, OFlags};

use crate::attributes::{ACLS, Subject, apply};
use crate::backup::Progress;
use crate::blob::BlobReader;
use crate::block::{self, PAGE_BYTES, is_hole};
use crate::descent::{Descent, FOLDER};
use crate::error::Error;
use crate::id::Id;
use crate::index::{BlobKind, Place};
use crate::survey::{Extent, Survey};
use crate::threads::{Queue, pipeline};
use crate::tree::{Node, NodeKind, TreeReader, exact};

/// A batch is about one request. Seven exist at a time, so fewer than 500 files are open: half of the usual limit.
const BATCH_BLOBS: usize = 64;
const BATCH_BYTES: u64 = 4 << 20;

/// The most entries of a volume. It bounds the time for trees that unfold to hard links, which need no inodes.
const MAX_ENTRIES: u64 = 200_000_000;

/// A restore stops before the last hundredth of the disk, or these bytes, because running services write there too.
const MAX_RESERVE_BYTES: u64 = 256 << 20;

/// A file that waits for its content. The holder of the last reference sets its attributes.
struct Unfinished {
    file: File,
    node: Node,
    path: PathBuf,
}

/// Blobs, each with its file and its offset there.
type Batch = Vec<(Place, Id, (Arc<Unfinished>, u64))>;

struct Restore<'a> {
    at: Descent<'a>,
    top: &'a OwnedFd,
    blobs: BlobReader<'a>,
    queue: &'a Queue<'a, Batch>,
    batch: Batch,
    batch_bytes: u64,
    /// The first name of each file that has several: a position in `names`.
    links: HashMap<(u64, u64), usize>,
    /// Those names, and the folders: each with the position of its folder, which the top lacks.
    names: Vec<(Option<usize>, OsString)>,
    progress: Progress<'a>,
}

/// Fills the empty `folder` from `tree`, and gives it the attributes of `node`.
pub(crate) fn fill(
    blobs: BlobReader<'_>,
    (node, tree): (Node, Id),
    folder: &Path,
    progress: Progress<'_>,
) -> Result<(), Error> {
    let (vault, index) = (blobs.vault, blobs.index);
    let at = Descent::new(folder)?;
    let failed = |error: io::Error| Error::volume("restore into", folder, error);
    if !at.names()?.is_empty() {
        return Err(failed(ErrorKind::DirectoryNotEmpty.into()));
    }
    let top = at.folder.try_clone().map_err(failed)?;
    let mut survey = Survey::new(blobs);
    check_room(&top, survey.walk(tree, |_, _, _| {})?).map_err(failed)?;
    // The folder has inherited these from its parent, and would pass them on to all entries.
    for acl in ACLS {
        let _ = fs::fremovexattr(&top, acl);
    }
    let write = |(): &mut (), mut batch: Batch| {
        let mut needed = Extent::default();
        needed.bytes = batch.iter().map(|(place, ..)| place.plain_length()).sum();
        check_room(&top, needed).map_err(failed)?;
        BlobReader::new(vault, index).read_all(&mut batch, |uses, _, content| {
            uses.iter().try_for_each(|(.., (target, offset))| {
                progress(content.len() as u64);
                block::write(&target.file, *offset, content)
                    .map_err(|error| Error::volume("write", &target.path, error))
            })
        })?;
        batch.into_iter().try_for_each(|(.., (target, _))| release(target))
    };
    pipeline(write, |queue| {
        let (batch, links, names) = Default::default();
        let blobs = survey.blobs;
        Restore { at, top: &top, blobs, queue, batch, batch_bytes: 0, links, names, progress }.walk(node, tree)
    })
}

fn check_room(folder: &OwnedFd, needed: Extent) -> io::Result<()> {
    let disk = fs::fstatvfs(folder)?;
    let reserve = (disk.f_blocks.saturating_mul(disk.f_frsize) / 100).min(MAX_RESERVE_BYTES);
    let free = disk.f_bavail.saturating_mul(disk.f_frsize).saturating_sub(reserve);
    // File systems without such limits report a total of 0.
    let reason = if needed.entries > MAX_ENTRIES || disk.f_files > 0 && needed.inodes > disk.f_favail {
        format!("the disk has no room for the {} entries of the volume", needed.entries)
    } else if disk.f_blocks > 0 && needed.bytes > free {
        format!("the volume needs at least {} more bytes, and the disk has {free} to spare", needed.bytes)
    } else {
        return Ok(());
    };
    Err(io::Error::new(ErrorKind::StorageFull, reason))
}

fn release(target: Arc<Unfinished>) -> Result<(), Error> {
    let Some(Unfinished { file, node, path }) = Arc::into_inner(target) else { return Ok(()) };
    apply(Subject::Open(file.as_fd()), &node).map_err(|error| Error::volume("set the attributes of", &path, error))
}

impl Restore<'_> {
    fn walk(mut self, node: Node, tree: Id) -> Result<(), Error> {
        let mut stack = vec![(node, TreeReader::open(&mut self.blobs, tree)?, None)];
        while let Some((folder, tree, position)) = stack.last_mut() {
            let Some(node) = tree.next()? else {
                // Last, because new entries change a folder's time and inherit its default ACL.
                let left = self.at.leave()?;
                let name = if position.is_some() { folder.name.as_os_str() } else { "".as_ref() };
                apply(Subject::Open(left.as_fd()), folder)
                    .map_err(|error| self.at.failed("set the attributes of", name, error))?;
                // Without hard links beneath it, no path needs the folder's name any more.
                if *position == self.names.len().checked_sub(1) {
                    self.names.pop();
                }
                stack.pop();
                continue;
            };
            match (node.kind, node.subtree) {
                (NodeKind::Dir, Some(subtree)) => {
                    fs::mkdirat(&self.at.folder, &node.name, Mode::RWXU)
                        .map_err(|error| self.at.failed("create", &node.name, error))?;
                    self.at.enter(&node.name)?;
                    self.names.push((*position, node.name.clone()));
                    stack.push((node, TreeReader::open(&mut self.blobs, subtree)?, Some(self.names.len() - 1)));
                }
                (NodeKind::Socket, _) => {}
                _ => self.entry(node, tree, *position)?,
            }
        }
        self.flush()
    }

    /// Creates anything but a folder.
    fn entry(&mut self, node: Node, tree: &TreeReader, folder: Option<usize>) -> Result<(), Error> {
        if node.links > 1 {
            if let Some(&first) = self.links.get(&(node.device_id, node.inode)) {
                return self.link(first, &node).map_err(|error| self.at.failed("link", &node.name, error));
            }
            self.links.insert((node.device_id, node.inode), self.names.len());
            self.names.push((folder, node.name.clone()));
        }
        if node.kind == NodeKind::File {
            return self.file(node, tree);
        }
        self.special(&node).map_err(|error| self.at.failed("create", &node.name, error))
    }

    fn link(&self, first: usize, node: &Node) -> io::Result<()> {
        let (parent, name) = &self.names[first];
        let path: Vec<usize> = std::iter::successors(*parent, |position| self.names[*position].0).collect();
        let mut folder = self.top.try_clone()?;
        for &position in path.iter().rev() {
            folder = fs::openat(&folder, &self.names[position].1, FOLDER | OFlags::PATH, Mode::empty())?;
        }
        Ok(fs::linkat(&folder, name, &self.at.folder, &node.name, AtFlags::empty())?)
    }

    fn special(&self, node: &Node) -> io::Result<()> {
        let make = |kind| fs::mknodat(&self.at.folder, &node.name, kind, Mode::empty(), node.device);
        match node.kind {
            NodeKind::Dev => make(FileType::BlockDevice),
            NodeKind::CharDev => make(FileType::CharacterDevice),
            NodeKind::Fifo => make(FileType::Fifo),
            _ => fs::symlinkat(exact(&node.linktarget, node.linktarget_raw.as_ref()), &self.at.folder, &node.name),
        }?;
        apply(Subject::Entry(self.at.folder.as_fd(), &node.name), node)
    }

    fn file(&mut self, mut node: Node, tree: &TreeReader) -> Result<(), Error> {
        let content = std::mem::take(&mut node.content);
        let lengths = content.iter().map(|id| self.blobs.find(BlobKind::Data, *id).map(Place::plain_length));
        if lengths.sum::<Result<u64, Error>>()? != node.size {
            return Err(tree.damaged(format_args!("gives {:?} another size than its content has", node.name)));
        }
        let create = || {
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
            let file = File::from(fs::openat(&self.at.folder, &node.name, flags, Mode::RUSR | Mode::WUSR)?);
            // A smaller file has no hole, so the write gives it its size.
            if node.size >= PAGE_BYTES as u64 {
                file.set_len(node.size)?;
            }
            io::Result::Ok(file)
        };
        let file = create().map_err(|error| self.at.failed("create", &node.name, error))?;
        let path = self.at.top.join(&self.at.path).join(&node.name);
        let target = Arc::new(Unfinished { file, node, path });
        let mut offset = 0;
        for id in content {
            let place = self.blobs.find(BlobKind::Data, id)?;
            if is_hole(id, place.plain_length()) {
                (self.progress)(place.plain_length());
            } else {
                self.batch.push((place, id, (Arc::clone(&target), offset)));
                self.batch_bytes += place.plain_length();
                if self.batch.len() >= BATCH_BLOBS || self.batch_bytes >= BATCH_BYTES {
                    self.flush()?;
                }
            }
            offset += place.plain_length();
        }
        release(target)
    }

    fn flush(&mut self) -> Result<(), Error> {
        self.batch_bytes = 0;
        if self.batch.is_empty() { Ok(()) } else { self.queue.send(std::mem::take(&mut self.batch)) }
    }
}
