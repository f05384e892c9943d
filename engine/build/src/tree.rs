//! Files to copy from: the folder of a context, or the merged layers of a stage or an image.
//!
//! Links are followed by name and only within the root: no path leads out of it, even while another process swaps files. A context is read
//! with the rights of the user who asked for the build, and what its ignore file excludes does not exist.

use std::collections::VecDeque;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::PathBuf;
use std::sync::Arc;

use nix::dir::Dir;
use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, openat, readlinkat};
use nix::sys::stat::{FileStat, Mode, SFlag, fstat, fstatat};
use orch_dockerfile::ignore::Ignore;
use orch_engine::depth::MAX_DEPTH;
use orch_engine::image::Digest;
use orch_engine::rights::Rights;

/// Links that a path may lead through: as in Linux.
const MAX_LINKS: usize = 40;

/// Files to copy from.
#[derive(Debug)]
pub struct Tree {
    /// The root.
    pub root: OwnedFd,
    /// The rights with which it is read.
    pub rights: Rights,
    /// Excluded paths, which count as missing.
    pub ignore: Ignore,
    /// All files belong to root in the image, as those of a context do.
    pub owned_by_root: bool,
    /// Identifies all its files, if they cannot change.
    pub identity: Option<Digest>,
}

/// The ignore file of a named context.
const IGNORE_FILE: &str = ".dockerignore";

/// A tree with the directories of its layers, if it has some.
pub(crate) type SharedTree = (Arc<Tree>, Option<Vec<PathBuf>>);

/// A file or folder in a tree.
#[derive(Debug)]
pub(crate) struct Found {
    /// Its folder, and its name there; `.` for the root.
    pub(crate) folder: OwnedFd,
    pub(crate) name: OsString,
    /// Relative to the root; empty for the root.
    pub(crate) path: Vec<u8>,
    pub(crate) stat: FileStat,
}

/// An entry of a folder.
pub(crate) struct Child {
    pub(crate) name: OsString,
    pub(crate) stat: FileStat,
}

pub(crate) fn kind(stat: &FileStat) -> SFlag {
    SFlag::from_bits_truncate(stat.st_mode) & SFlag::S_IFMT
}

pub(crate) fn is_folder(stat: &FileStat) -> bool {
    kind(stat) == SFlag::S_IFDIR
}

/// A path in a folder; the root's path is empty.
pub(crate) fn join(folder: &[u8], name: &[u8]) -> Vec<u8> {
    if folder.is_empty() { name.to_vec() } else { [folder, b"/", name].concat() }
}

/// Refuses the folder at `path` if it is too deep. `below` is its path from where the walk began.
pub(crate) fn check_depth(path: &[u8], below: &[u8]) -> io::Result<()> {
    if below.split(|byte| *byte == b'/').count() <= MAX_DEPTH {
        return Ok(());
    }
    let text = format!("/{} is deeper than the limit of {MAX_DEPTH} folders", String::from_utf8_lossy(path));
    Err(io::Error::new(io::ErrorKind::InvalidInput, text))
}

impl Tree {
    /// The same tree with a descriptor of its own.
    pub(crate) fn share(&self) -> io::Result<Self> {
        Ok(Self {
            root: self.root.try_clone()?,
            rights: self.rights.clone(),
            ignore: self.ignore.clone(),
            owned_by_root: self.owned_by_root,
            identity: self.identity,
        })
    }

    /// The files of a layer or a merged view of several, which cannot change.
    pub(crate) fn from_layers(root: OwnedFd, identity: Option<Digest>) -> Self {
        let (rights, ignore) = (Rights::default(), Ignore::default());
        Self { root, rights, ignore, owned_by_root: false, identity }
    }

    /// Applies the tree's own ignore file.
    ///
    /// # Errors
    /// When the file cannot be read, or has a mistake.
    pub fn with_own_ignore_file(self) -> io::Result<Self> {
        let Some(found) = self.find(IGNORE_FILE.as_bytes(), true)? else { return Ok(self) };
        let mut text = Vec::new();
        self.open_file(&found.folder, &found.name)?.read_to_end(&mut text)?;
        let ignore = Ignore::parse(&String::from_utf8_lossy(&text)).map_err(|problem| {
            let text = format!("{IGNORE_FILE}:{}: {}", problem.lines.first, problem.message);
            io::Error::new(io::ErrorKind::InvalidData, text)
        })?;
        Ok(Self { ignore, ..self })
    }

    /// Finds a path. `None` if it does not exist or is excluded.
    pub(crate) fn find(&self, path: &[u8], follow: bool) -> io::Result<Option<Found>> {
        let _rights = self.rights.assume()?;
        let root = || self.root.try_clone();
        let split = |path: &[u8]| path.split(|byte| *byte == b'/').map(<[u8]>::to_vec).collect::<Vec<_>>();
        let mut ahead: VecDeque<Vec<u8>> = split(path).into();
        // The folders on the way, and the names that lead to them.
        let mut way: Vec<(OwnedFd, Vec<u8>)> = Vec::new();
        let mut links = 0;
        while let Some(name) = ahead.pop_front() {
            match name.as_slice() {
                b"" | b"." => continue,
                b".." => {
                    way.pop();
                    continue;
                }
                _ => {}
            }
            let folder = way.last().map_or_else(root, |(folder, _)| folder.try_clone())?;
            let here = way.iter().fold(Vec::new(), |path, (_, name)| join(&path, name));
            let path = join(&here, &name);
            let name = OsString::from_vec(name);
            let stat = match fstatat(&folder, name.as_os_str(), AtFlags::AT_SYMLINK_NOFOLLOW) {
                Ok(stat) => stat,
                Err(Errno::ENOENT | Errno::ENOTDIR) => return Ok(None),
                Err(errno) => return Err(errno.into()),
            };
            let is_last = ahead.iter().all(|name| matches!(name.as_slice(), b"" | b"."));
            if kind(&stat) == SFlag::S_IFLNK && (follow || !is_last) {
                links += 1;
                if links > MAX_LINKS {
                    return Err(Errno::ELOOP.into());
                }
                if self.ignore.excludes(&path) {
                    return Ok(None);
                }
                let target = readlinkat(&folder, name.as_os_str())?.into_vec();
                if target.starts_with(b"/") {
                    way.clear();
                }
                split(&target).into_iter().rev().for_each(|name| ahead.push_front(name));
                continue;
            }
            if is_last {
                let found = Found { folder, name, path, stat };
                return Ok(self.is_visible(&found)?.then_some(found));
            }
            let flags = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
            match openat(&folder, name.as_os_str(), flags, Mode::empty()) {
                Ok(next) => way.push((next, name.into_vec())),
                Err(Errno::ENOENT | Errno::ENOTDIR) => return Ok(None),
                Err(errno) => return Err(errno.into()),
            }
        }
        // The path has ended at a folder on the way.
        let path = way.iter().fold(Vec::new(), |path, (_, name)| join(&path, name));
        let folder = way.pop().map_or_else(root, |(folder, _)| Ok(folder))?;
        let stat = fstat(&folder)?;
        let found = Found { folder, name: ".".into(), path, stat };
        Ok(self.is_visible(&found)?.then_some(found))
    }

    fn is_visible(&self, found: &Found) -> io::Result<bool> {
        if found.path.is_empty() || !self.ignore.excludes(&found.path) {
            return Ok(true);
        }
        Ok(is_folder(&found.stat) && self.shows_below(&found.folder, &found.name, &found.path)?)
    }

    /// The same as [`Self::has_visible`] for an entry of `folder`. It stays closed without an exception: its owner may be a database.
    fn shows_below(&self, folder: &OwnedFd, name: &OsStr, path: &[u8]) -> io::Result<bool> {
        Ok(self.ignore.may_include_below(path) && self.has_visible(&self.open_folder(folder, name)?, path)?)
    }

    /// Whether an excluded folder has something that an exception includes.
    pub(crate) fn has_visible(&self, folder: &OwnedFd, path: &[u8]) -> io::Result<bool> {
        if !self.ignore.may_include_below(path) {
            return Ok(false);
        }
        check_depth(path, path)?;
        for child in self.all_children(folder)? {
            let path = join(path, child.name.as_bytes());
            if !self.ignore.excludes(&path) {
                return Ok(true);
            }
            if is_folder(&child.stat) && self.shows_below(folder, &child.name, &path)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Opens a folder for listing.
    pub(crate) fn open_folder(&self, folder: &OwnedFd, name: &OsStr) -> io::Result<OwnedFd> {
        let _rights = self.rights.assume()?;
        let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        match openat(folder, name, flags, Mode::empty()) {
            Err(Errno::EACCES) => Err(self.closed_folder(folder, name)),
            opened => Ok(opened?),
        }
    }

    /// The error for a folder that the user may not read, such as that of a database.
    fn closed_folder(&self, folder: &OwnedFd, name: &OsStr) -> io::Error {
        let place =
            |folder: &OwnedFd| std::fs::read_link(format!("/proc/self/fd/{}", folder.as_raw_fd())).unwrap_or_default();
        let above = place(folder);
        let path = above.strip_prefix(place(&self.root)).unwrap_or(&above).join(name);

        let text = format!(
            "cannot read the folder {}: permission denied; leave it out by a line in {IGNORE_FILE}",
            path.display()
        );
        io::Error::new(io::ErrorKind::PermissionDenied, text)
    }

    /// Opens a file for reading. One that has become a FIFO does not block.
    pub(crate) fn open_file(&self, folder: &OwnedFd, name: &OsStr) -> io::Result<File> {
        let _rights = self.rights.assume()?;
        let flags = OFlag::O_RDONLY | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC;
        let file = openat(folder, name, flags, Mode::empty())?;
        if kind(&fstat(&file)?) == SFlag::S_IFREG {
            return Ok(File::from(file));
        }
        Err(io::Error::new(io::ErrorKind::InvalidData, "it was replaced while it was read"))
    }

    pub(crate) fn read_link(&self, folder: &OwnedFd, name: &OsStr) -> io::Result<OsString> {
        let _rights = self.rights.assume()?;
        Ok(readlinkat(folder, name)?)
    }

    /// The entries of a folder that are not excluded, sorted by name.
    pub(crate) fn children(&self, folder: &OwnedFd, path: &[u8]) -> io::Result<Vec<Child>> {
        let mut children = self.all_children(folder)?;
        if self.ignore == Ignore::default() {
            return Ok(children);
        }
        let mut visible = Vec::with_capacity(children.len());
        for child in children.drain(..) {
            let path = join(path, child.name.as_bytes());
            let is_excluded = self.ignore.excludes(&path);
            if !is_excluded || (is_folder(&child.stat) && self.shows_below(folder, &child.name, &path)?) {
                visible.push(child);
            }
        }
        Ok(visible)
    }

    fn all_children(&self, folder: &OwnedFd) -> io::Result<Vec<Child>> {
        let _rights = self.rights.assume()?;
        let opened = openat(folder, ".", OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC, Mode::empty())?;
        let mut children = Vec::new();
        for entry in Dir::from_fd(opened)?.iter() {
            let entry = entry?;
            let name = entry.file_name().to_bytes();
            if matches!(name, b"." | b"..") {
                continue;
            }
            match fstatat(folder, entry.file_name(), AtFlags::AT_SYMLINK_NOFOLLOW) {
                Ok(stat) => children.push(Child { name: OsStr::from_bytes(name).to_owned(), stat }),
                // Removed since it was listed.
                Err(Errno::ENOENT) => {}
                Err(errno) => return Err(io::Error::from(errno)),
            }
        }
        children.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(children)
    }

    /// The owner of a file in the image.
    pub(crate) fn owner(&self, stat: &FileStat) -> (u32, u32) {
        if self.owned_by_root { (0, 0) } else { (stat.st_uid, stat.st_gid) }
    }
}
