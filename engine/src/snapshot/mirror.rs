//! Makes a folder equal to another one, in rounds: each copies only what has changed since the one before.
//!
//! Containers may write to the source during a round, and swap any name for a link, so it is walked by descriptors. A file counts as
//! unchanged only if inode, size and ctime are as noted, and its note is [settled](Entry::is_settled).

mod reset;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{CStr, CString, OsStr};
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Instant;

use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, openat, readlinkat};
use nix::sys::stat::{FileStat, Mode, SFlag, fstat, fstatat, mknodat};
use nix::sys::statfs::{BTRFS_SUPER_MAGIC, EXT4_SUPER_MAGIC, XFS_SUPER_MAGIC, fstatfs};
use nix::unistd::{linkat, symlinkat};
use serde::{Deserialize, Serialize};

pub(super) use self::reset::{Baseline, reset};
use super::attributes::Attributes;
use super::{Progress, Size, SnapshotError, blocks, open_folder, space};
use crate::copy::tree::{self, kind, names};
use crate::files::depth::MAX_DEPTH;
use crate::files::io_error::IoError;
use crate::host::clock::now;
use crate::sys::file;

/// A ctime advances in ticks, and a running `write` sets it before its data arrives; after this many nanoseconds both are over.
const SETTLING_NS: i64 = 1_000_000_000;
/// Bytes between two looks at the free space: others write to the disk, too.
const SPACE_CHECK_BYTES: u64 = 32 << 20;
/// Files that the error of a pause names.
const NAMED_FILES: usize = 3;

impl Size {
    /// A further name of a file takes no further bytes.
    fn count(&mut self, stat: &FileStat, is_first_name: bool) {
        self.files += 1;
        if kind(stat) == SFlag::S_IFREG && is_first_name {
            self.bytes += stat.st_size.min(stat.st_blocks.saturating_mul(512)).unsigned_abs();
        }
    }
}

/// The state of the source that a copy has.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Index(Entry);

#[derive(Debug, Default, Serialize, Deserialize)]
struct Entry {
    version: Version,
    /// Each later write changes the version.
    is_settled: bool,
    /// `Some` for a directory.
    children: Option<BTreeMap<CString, Entry>>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Version {
    inode: u64,
    size: i64,
    changed_ns: i64,
}

impl Version {
    fn new(stat: &FileStat) -> Self {
        let changed_ns = stat.st_ctime.saturating_mul(1_000_000_000).saturating_add(stat.st_ctime_nsec);
        Self { inode: stat.st_ino, size: stat.st_size, changed_ns }
    }
}

impl Entry {
    fn child(&self, name: &CStr) -> Option<&Self> {
        self.children.as_ref()?.get(name)
    }

    fn is_unchanged(&self, stat: &FileStat) -> bool {
        self.is_settled && self.version == Version::new(stat) && self.children.is_some() == is_directory(stat)
    }
}

impl Index {
    /// Reads an index. It only saves work, so one that cannot be read is empty.
    pub fn read(path: &Path) -> Self {
        std::fs::read(path).ok().and_then(|bytes| postcard::from_bytes(&bytes).ok()).unwrap_or_default()
    }

    pub(super) fn write(&self, path: &Path) -> Result<(), IoError> {
        let bytes = postcard::to_vec(self).map_err(io::Error::other);
        bytes.and_then(|bytes| std::fs::write(path, bytes)).map_err(IoError::on("write", path))
    }

    /// Inode and ctime that a file had in its volume, if no other content can have had the same.
    pub fn version(&self, path: &Path) -> Option<(u64, i64)> {
        let entry = path.iter().try_fold(&self.0, |entry, name| entry.child(&CString::new(name.as_bytes()).ok()?))?;
        entry.is_settled.then_some((entry.version.inode, entry.version.changed_ns))
    }
}

/// Who writes to the source of a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    /// Containers do.
    Running,
    /// They are frozen until this time.
    Paused(Instant),
    /// No process ever does.
    AtRest,
    /// No process does, and the target is a volume whose containers wait for the round. It may use the disk's reserve.
    Reset,
}

/// One folder and its copy.
#[derive(Debug)]
pub(super) struct Mirror {
    pub(super) source: PathBuf,
    pub(super) target: PathBuf,
    index: Index,
    /// An earlier snapshot of the source. Unchanged files are hard links into it.
    former: Option<(OwnedFd, Index)>,
    has_reflinks: bool,
    /// The size of the source at the last round.
    pub(super) size: Size,
    /// The largest files that the last round has copied, in the source.
    pub(super) changing: Vec<(PathBuf, u64)>,
}

fn is_directory(stat: &FileStat) -> bool {
    kind(stat) == SFlag::S_IFDIR
}

/// Whether a write to a clean page of a mapping changes the ctime on the file system of a folder.
fn has_reliable_ctimes(folder: &OwnedFd) -> bool {
    let known = [EXT4_SUPER_MAGIC, XFS_SUPER_MAGIC, BTRFS_SUPER_MAGIC];
    fstatfs(folder).is_ok_and(|it| known.contains(&it.filesystem_type()))
}

/// `None` for a name that has vanished, or is something else by now: the next round sees that.
fn unless_gone<T>(result: Result<T, impl Into<io::Error>>) -> io::Result<Option<T>> {
    match result.map_err(Into::into) {
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENOTDIR | libc::ELOOP)) => Ok(None),
        result => result.map(Some),
    }
}

pub(super) fn open_directory(parent: &OwnedFd, name: &CStr) -> nix::Result<OwnedFd> {
    openat(parent, name, OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC, Mode::empty())
}

/// Removes a name of a private tree, if it exists.
pub(super) fn remove(parent: &OwnedFd, name: &CStr) -> io::Result<()> {
    unless_gone(tree::remove(parent, OsStr::from_bytes(name.to_bytes()))).map(drop)
}

/// The size of a folder, and that of the files that are not unchanged by an index.
pub(super) fn measure(folder: &OwnedFd, index: Option<&Index>) -> io::Result<(Size, Size)> {
    type Sizes = (Size, Size, BTreeSet<(u64, u64)>);
    fn walk(folder: &OwnedFd, known: Option<&Entry>, sizes: &mut Sizes, depth: usize) -> io::Result<()> {
        for name in unless_gone(names(folder))?.unwrap_or_default() {
            let Some(stat) = unless_gone(fstatat(folder, &*name, AtFlags::AT_SYMLINK_NOFOLLOW))? else { continue };
            let known = known.and_then(|known| known.child(&name));
            let is_first_name = stat.st_nlink == 1 || is_directory(&stat) || sizes.2.insert((stat.st_dev, stat.st_ino));
            sizes.0.count(&stat, is_first_name);
            if !known.is_some_and(|known| known.is_unchanged(&stat)) {
                sizes.1.count(&stat, is_first_name);
            }
            if is_directory(&stat)
                && depth < MAX_DEPTH
                && let Some(child) = unless_gone(open_directory(folder, &name))?
            {
                walk(&child, known, sizes, depth + 1)?;
            }
        }
        Ok(())
    }
    let mut sizes = Sizes::default();
    walk(folder, index.map(|index| &index.0), &mut sizes, 0).map(|()| (sizes.0, sizes.1))
}

/// Refuses copies that do not fit, and sets the total of the progress.
pub(super) fn check_space(folder: &Path, mirrors: &[Mirror], progress: &Progress) -> Result<(), SnapshotError> {
    let mut needed = 0;
    for mirror in mirrors.iter().filter(|mirror| mirror.index.0.children.is_none()) {
        let former = mirror.former.as_ref().map(|(_, index)| index);
        let (_, changed) =
            measure(&open_folder(&mirror.source)?, former).map_err(IoError::on("read", &mirror.source))?;
        needed += space::needed(changed, mirror.has_reflinks);
        progress.total.fetch_add(changed.bytes, Ordering::Relaxed);
    }
    space::check(folder, needed)
}

impl Mirror {
    /// `index` describes what `target` has.
    pub(super) fn new(
        source: &Path,
        target: &Path,
        index: Index,
        former: Option<(&Path, Index)>,
    ) -> Result<Self, IoError> {
        let former = former.and_then(|(folder, index)| Some((open_folder(folder).ok()?, index)));
        // Beside the target, whose time must not change.
        let has_reflinks = target.parent().is_some_and(space::has_reflinks);
        let (source, target) = (source.to_owned(), target.to_owned());
        Ok(Self { source, target, index, former, has_reflinks, size: Size::default(), changing: Vec::new() })
    }

    /// Lets the notes count without the wait of a second.
    #[cfg(test)]
    pub(super) fn settle(&mut self) {
        fn settle(entry: &mut Entry) {
            entry.is_settled = true;
            entry.children.iter_mut().flat_map(BTreeMap::values_mut).for_each(settle);
        }
        settle(&mut self.index.0);
    }

    pub(super) fn into_index(self) -> Index {
        self.index
    }

    /// Copies what has changed. Returns the number of files and bytes that it has looked into. After an error the copy is of no use.
    pub(super) fn round(&mut self, source: Source, progress: &Progress) -> Result<Size, SnapshotError> {
        let (from, to) = (open_folder(&self.source)?, open_folder(&self.target)?);
        let top = fstat(&from).map_err(|errno| IoError::on("read", &self.source)(errno.into()))?;
        let mut round = Round {
            source,
            progress,
            device: has_reliable_ctimes(&from).then_some(top.st_dev),
            has_reflinks: self.has_reflinks,
            target: (&to, &self.target),
            former: self.former.as_ref().map(|(folder, _)| folder),
            path: PathBuf::new(),
            links: BTreeMap::new(),
            size: Size::default(),
            copied: Size::default(),
            changing: Vec::new(),
            unchecked_bytes: 0,
            stop: None,
        };
        let former = self.former.as_ref().map(|(_, index)| &index.0);
        let result = round.directory((&from, &top), &to, &mut self.index.0, former, 0);
        let Round { size, copied, changing, stop, path, .. } = round;
        match (result, stop) {
            (Ok(()), _) => (self.size, self.changing) = (size, changing),
            (Err(_), Some(SnapshotError::Overdue { .. })) => return Err(SnapshotError::Overdue { changing }),
            (Err(_), Some(stop)) => return Err(stop),
            (Err(error), None) => return Err(IoError::on("copy", &self.source.join(path))(error).into()),
        }
        // An import exchanges the folder of a volume, and its former files are deleted.
        match nix::sys::stat::stat(&self.source) {
            Ok(now) if now.st_ino == top.st_ino => Ok(copied),
            _ => Err(IoError::on("copy", &self.source)(io::Error::other("it was replaced meanwhile")).into()),
        }
    }
}

struct Round<'r> {
    source: Source,
    progress: &'r Progress,
    /// The file system whose ctimes show every write.
    device: Option<u64>,
    has_reflinks: bool,
    target: (&'r OwnedFd, &'r Path),
    former: Option<&'r OwnedFd>,
    /// The file at hand, below the top.
    path: PathBuf,
    /// Files with several names, by device and inode: the first name.
    links: BTreeMap<(u64, u64), PathBuf>,
    size: Size,
    copied: Size,
    changing: Vec<(PathBuf, u64)>,
    unchecked_bytes: u64,
    /// Why the round ends early.
    stop: Option<SnapshotError>,
}

impl Round<'_> {
    /// Counts copied bytes, and ends the round if it must.
    fn step(&mut self, bytes: u64) -> io::Result<()> {
        self.progress.done.fetch_add(bytes, Ordering::Relaxed);
        self.unchecked_bytes += bytes;
        let checked = match self.source {
            Source::Paused(until) if Instant::now() > until => Err(SnapshotError::Overdue { changing: Vec::new() }),
            Source::Reset => self.progress.check(),
            _ if self.unchecked_bytes > SPACE_CHECK_BYTES => {
                space::check(self.target.1, std::mem::take(&mut self.unchecked_bytes))
            }
            _ => self.progress.check(),
        };
        checked.map_err(|stop| {
            self.stop = Some(stop);
            io::ErrorKind::Interrupted.into()
        })
    }

    /// The note of a file that is about to be copied.
    fn note(&self, stat: &FileStat) -> Entry {
        let version = Version::new(stat);
        // In a pause, files are not written back: that would take long.
        let is_clean = self.source == Source::Running || kind(stat) != SFlag::S_IFREG;
        let is_old = now().saturating_sub(version.changed_ns) > SETTLING_NS;
        Entry { version, is_settled: is_clean && is_old && self.device == Some(stat.st_dev), children: None }
    }

    fn directory(
        &mut self,
        (from, stat): (&OwnedFd, &FileStat),
        to: &OwnedFd,
        entry: &mut Entry,
        former: Option<&Entry>,
        depth: usize,
    ) -> io::Result<()> {
        if depth > MAX_DEPTH {
            return Err(Errno::ENAMETOOLONG.into());
        }
        let (note, is_unchanged, touched) = (self.note(stat), entry.is_unchanged(stat), self.copied.files);
        let mut known = entry.children.take().unwrap_or_default();
        let mut children = Vec::with_capacity(known.len());
        for name in unless_gone(names(from))?.unwrap_or_default() {
            let found = unless_gone(fstatat(from, &*name, AtFlags::AT_SYMLINK_NOFOLLOW))?;
            // A socket is useless without its process.
            let Some(stat) = found.filter(|stat| kind(stat) != SFlag::S_IFSOCK) else { continue };
            self.path.push(OsStr::from_bytes(name.as_bytes()));
            self.step(0)?;
            self.size.count(&stat, !self.links.contains_key(&(stat.st_dev, stat.st_ino)));
            let (known, former) = (known.remove(&name), former.and_then(|former| former.child(&name)));
            let child = match is_directory(&stat) {
                true => self.subdirectory((from, to, &name), known, former, depth)?,
                false => self.file((from, to, &name), &stat, known, former)?,
            };
            self.path.pop();
            match child {
                Some(child) => children.push((name, child)),
                None => self.remove(to, &name)?,
            }
        }
        known.keys().try_for_each(|name| self.remove(to, name))?;
        if !is_unchanged || touched != self.copied.files {
            Attributes::read(from)?.write(to)?;
        }
        *entry = Entry { children: Some(children.into_iter().collect()), ..note };
        Ok(())
    }

    fn remove(&mut self, to: &OwnedFd, name: &CStr) -> io::Result<()> {
        self.copied.files += 1;
        remove(to, name)
    }

    fn subdirectory(
        &mut self,
        (from, to, name): (&OwnedFd, &OwnedFd, &CStr),
        known: Option<Entry>,
        former: Option<&Entry>,
        depth: usize,
    ) -> io::Result<Option<Entry>> {
        let Some(source) = unless_gone(open_directory(from, name))? else { return Ok(None) };
        let (mut entry, target) = match known {
            Some(known) if known.children.is_some() => (known, open_directory(to, name)?),
            _ => (self.remove(to, name).map(|()| Entry::default())?, tree::make_directory(to, name)?),
        };
        self.directory((&source, &fstat(&source)?), &target, &mut entry, former, depth + 1)?;
        Ok(Some(entry))
    }

    /// Anything but a directory.
    fn file(
        &mut self,
        place @ (_, to, name): (&OwnedFd, &OwnedFd, &CStr),
        stat: &FileStat,
        known: Option<Entry>,
        former: Option<&Entry>,
    ) -> io::Result<Option<Entry>> {
        if let Some(first) = self.links.get(&(stat.st_dev, stat.st_ino)).filter(|_| stat.st_nlink > 1).cloned() {
            let inode = |stat: FileStat| stat.st_ino;
            let wanted = fstatat(self.target.0, &first, AtFlags::AT_SYMLINK_NOFOLLOW).map(inode)?;
            if fstatat(to, name, AtFlags::AT_SYMLINK_NOFOLLOW).map(inode) != Ok(wanted) {
                self.remove(to, name)?;
                linkat(self.target.0, &first, to, name, AtFlags::empty())?;
            }
            // The note of the first name counts. This one may become the first.
            return Ok(Some(Entry { is_settled: false, ..self.note(stat) }));
        }
        let entry = match known {
            Some(known) if known.is_unchanged(stat) => Some(known),
            None if former.is_some_and(|former| former.is_unchanged(stat)) && self.link_to_former(to, name) => {
                self.copied.files += 1;
                Some(Entry { version: Version::new(stat), is_settled: true, children: None })
            }
            known => self.copy(place, known.is_some())?,
        };
        if stat.st_nlink > 1 && entry.is_some() {
            self.links.insert((stat.st_dev, stat.st_ino), self.path.clone());
        }
        Ok(entry)
    }

    /// Fails when that snapshot is gone, or the file has too many names.
    fn link_to_former(&self, to: &OwnedFd, name: &CStr) -> bool {
        self.former.is_some_and(|former| linkat(former, &self.path, to, name, AtFlags::empty()).is_ok())
    }

    fn copy(&mut self, (from, to, name): (&OwnedFd, &OwnedFd, &CStr), exists: bool) -> io::Result<Option<Entry>> {
        let Some((found, stat)) = unless_gone(tree::open_unfollowed(from, name))? else { return Ok(None) };
        let note = self.note(&stat);
        self.copied.count(&stat, true);
        // A file with another name is that of a hard link or of the former snapshot.
        let is_own = |present: FileStat| kind(&present) == SFlag::S_IFREG && present.st_nlink == 1;
        let is_kept = exists
            && kind(&stat) == SFlag::S_IFREG
            && fstatat(to, name, AtFlags::AT_SYMLINK_NOFOLLOW).is_ok_and(is_own);
        if exists && !is_kept {
            remove(to, name)?;
        }
        match kind(&stat) {
            SFlag::S_IFDIR | SFlag::S_IFSOCK => return Ok(None),
            SFlag::S_IFREG => {
                let flags = OFlag::O_RDWR | OFlag::O_CREAT | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
                let (source, target) =
                    (File::from(tree::reopen(&found)?), openat(to, name, flags, Mode::S_IRWXU)?.into());
                self.content(&source, &target, stat.st_size.unsigned_abs(), is_kept)?;
                Attributes::read(&source)?.write(&target)?;
            }
            SFlag::S_IFLNK => {
                symlinkat(readlinkat(&found, c"")?.as_os_str(), to, name)?;
                Attributes::plain(&stat).write_at(to, name, true)?;
            }
            node => {
                mknodat(to, name, node, Mode::S_IRUSR, stat.st_rdev)?;
                Attributes::plain(&stat).write_at(to, name, false)?;
            }
        }
        Ok(Some(note))
    }

    fn content(&mut self, source: &File, target: &File, size: u64, has_content: bool) -> io::Result<()> {
        if self.changing.len() < NAMED_FILES || self.changing.last().is_some_and(|(_, least)| *least < size) {
            self.changing.push((self.path.clone(), size));
            self.changing.sort_by_key(|(_, size)| std::cmp::Reverse(*size));
            self.changing.truncate(NAMED_FILES);
        }
        // Only the first write to a clean page of a mapping changes the ctime.
        if self.source == Source::Running && self.device.is_some() && size > 0 {
            file::write_back(source)?;
        }
        if self.has_reflinks && size > 0 {
            // A clone over the earlier one is much faster than one into an empty file, but does not shorten it.
            if has_content && target.metadata()?.len() > size {
                target.set_len(size)?;
            }
            if file::clone(source, target).is_ok() {
                self.progress.done.fetch_add(size, Ordering::Relaxed);
                return self.step(0);
            }
        }
        let copy = if has_content || self.has_reflinks { blocks::update } else { blocks::copy };
        copy(source, target, size, &mut |bytes| self.step(bytes))
    }
}
