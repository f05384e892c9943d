//! Copies a tree of files, several folders at a time.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::sync::atomic::{AtomicUsize, Ordering};

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, AtFlags, OFlag, openat};
use nix::sys::resource::{Resource, getrlimit};
use nix::sys::stat::{
    FchmodatFlags, FileStat, Mode as Bits, SFlag, UtimensatFlags, fchmodat, mkdirat, mknodat, utimensat,
};
use nix::sys::time::TimeSpec;
use nix::unistd::{Gid, Uid, linkat, symlinkat};
use orch_dockerfile::ignore::Ignore;
use orch_engine::{depth, owner};
use parking_lot::Mutex;

use super::{FOLDER, Target, create_with, failed, set_attributes, shown, split};
use crate::mode;
use crate::tree::{Child, Tree, check_depth, is_folder, join, kind};

/// More would only wait for the file system's locks.
const MAX_THREADS: usize = 8;
/// A thread in the deepest folder has half as many descriptors open.
const DESCRIPTORS_PER_THREAD: u64 = 1024;
/// Smaller files are read and written: copying in the kernel takes several calls to set up.
const SMALL_FILE_BYTES: usize = 32 << 10;

/// A folder to copy into.
pub(super) struct To {
    pub(super) folder: OwnedFd,
    /// This copy has created it, so nothing in it must be replaced.
    pub(super) is_new: bool,
}

/// A file to copy.
pub(super) struct From<'f> {
    pub(super) folder: &'f OwnedFd,
    pub(super) name: &'f OsStr,
    pub(super) stat: &'f FileStat,
    /// Relative to the tree's root.
    pub(super) path: &'f [u8],
}

pub(super) struct Copier<'c> {
    target: &'c Target<'c>,
    tree: &'c Tree,
    exclude: &'c Ignore,
    /// Files with several names: (device, inode) → the path of the first copy. Not a descriptor: pnpm links every file it installs.
    links: Mutex<HashMap<(u64, u64), Vec<u8>>>,
    /// Further threads that may be started.
    free_threads: AtomicUsize,
}

impl<'c> Copier<'c> {
    pub(super) fn new(target: &'c Target<'c>, tree: &'c Tree, exclude: &'c Ignore) -> Self {
        static THREADS: std::sync::LazyLock<usize> =
            std::sync::LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from).min(MAX_THREADS));
        let open_files = getrlimit(Resource::RLIMIT_NOFILE).map_or(0, |(soft, _)| soft);
        let threads = usize::try_from(open_files / DESCRIPTORS_PER_THREAD).unwrap_or(usize::MAX).clamp(1, *THREADS);
        Self { target, tree, exclude, links: Mutex::default(), free_threads: AtomicUsize::new(threads - 1) }
    }

    /// Opens a new folder again in the overlay's upper directory.
    pub(super) fn past_overlay(&self, to: To, path: &[u8]) -> io::Result<To> {
        match self.target.root.upper().filter(|_| to.is_new) {
            Some(upper) => Ok(To { folder: upper.open(OsStr::from_bytes(path), FOLDER)?, ..to }),
            None => Ok(to),
        }
    }

    /// Runs `copy` for all children, with further threads while folders are left and CPUs are free.
    fn for_all(&self, children: &[Child], copy: impl Fn(&Child) -> io::Result<()> + Sync) -> io::Result<()> {
        let next = AtomicUsize::new(0);
        let work = |before: &mut dyn FnMut(&Child)| {
            while let Some(child) = children.get(next.fetch_add(1, Ordering::Relaxed)) {
                before(child);
                copy(child).inspect_err(|_| next.store(children.len(), Ordering::Relaxed))?;
            }
            Ok(())
        };
        let take_thread =
            || self.free_threads.try_update(Ordering::Relaxed, Ordering::Relaxed, |free| free.checked_sub(1));
        let help = || {
            let done = work(&mut |_| {});
            self.free_threads.fetch_add(1, Ordering::Relaxed);
            done
        };
        std::thread::scope(|scope| {
            let mut helpers = Vec::new();
            let own = work(&mut |child| {
                if is_folder(&child.stat) && next.load(Ordering::Relaxed) < children.len() && take_thread().is_ok() {
                    helpers
                        .extend(std::thread::Builder::new().stack_size(depth::STACK_BYTES).spawn_scoped(scope, help));
                }
            });
            let joined = helpers
                .into_iter()
                .map(|helper| helper.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
            joined.fold(own, io::Result::and)
        })
    }

    /// Copies the entries of a folder. `below` is its path in the copied folder, which exclusions refer to.
    pub(super) fn content(&self, from: &OwnedFd, path: &[u8], below: &[u8], to: &To, to_path: &[u8]) -> io::Result<()> {
        check_depth(path, below)?;
        self.for_all(&self.tree.children(from, path)?, |child| {
            let name = child.name.as_bytes();
            let below = join(below, name);
            let is_excluded = self.exclude.excludes(&below);
            if is_excluded && !(is_folder(&child.stat) && self.exclude.may_include_below(&below)) {
                return Ok(());
            }
            let path = join(path, name);
            let source = From { folder: from, name: &child.name, stat: &child.stat, path: &path };
            self.entry(&source, &below, to, &child.name, &join(to_path, name))
        })
    }

    pub(super) fn entry(&self, from: &From<'_>, below: &[u8], to: &To, name: &OsStr, to_path: &[u8]) -> io::Result<()> {
        self.target.cancel.check()?;
        if is_folder(from.stat) {
            return self.folder(from, below, to, name, to_path);
        }
        if !to.is_new {
            self.target.clear(&to.folder, name, to_path)?;
        }
        if from.stat.st_nlink < 2 {
            return self.file(from, &to.folder, name);
        }
        // Locked until the first copy exists.
        let mut links = self.links.lock();
        let inode = (from.stat.st_dev, from.stat.st_ino);
        if let Some((folder, first)) = links.get(&inode).map(|path| split(path)) {
            // Both through the root: a link cannot cross from the upper directory to the overlay.
            let open = |folder| self.target.root.open(OsStr::from_bytes(folder), FOLDER);
            return Ok(linkat(
                open(folder)?,
                OsStr::from_bytes(first),
                open(split(to_path).0)?,
                name,
                AtFlags::empty(),
            )?);
        }
        links.insert(inode, to_path.to_vec());
        self.file(from, &to.folder, name)
    }

    /// Copies anything but a folder.
    fn file(&self, from: &From<'_>, to: &OwnedFd, name: &OsStr) -> io::Result<()> {
        let times = (TimeSpec::UTIME_OMIT, TimeSpec::new(from.stat.st_mtime, from.stat.st_mtime_nsec));
        let (uid, gid) = self.owner(from.stat);
        match kind(from.stat) {
            SFlag::S_IFREG => {
                let mut source = self.tree.open_file(from.folder, from.name).map_err(|error| {
                    io::Error::new(error.kind(), format!("cannot read {}: {error}", shown(from.path)))
                })?;
                let mut file = create_with(to, name, mode::apply(self.target.mode, from.stat.st_mode, false))?;
                copy_content(&mut source, &mut file, from.stat)?;
                self.finish(&OwnedFd::from(source), &file.into(), from.stat)
            }
            SFlag::S_IFLNK => {
                let target = self.tree.read_link(from.folder, from.name)?;
                symlinkat(target.as_os_str(), to, name)?;
                owner::set_at(to, name, uid, gid)?;
                Ok(utimensat(to, name, &times.0, &times.1, UtimensatFlags::NoFollowSymlink)?)
            }
            // A socket is useless without its process.
            SFlag::S_IFSOCK => Ok(()),
            // In the upper directory this device would be a whiteout.
            SFlag::S_IFCHR if from.stat.st_rdev == 0 && self.target.root.upper().is_some() => Err(Errno::EPERM.into()),
            node => {
                let bits = Bits::from_bits_truncate(mode::apply(self.target.mode, from.stat.st_mode, false));
                mknodat(to, name, node, bits, from.stat.st_rdev)?;
                owner::set_at(to, name, uid, gid)?;
                let made = openat(to, name, OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC, Bits::empty())?;
                let made = format!("/proc/self/fd/{}", made.as_raw_fd());
                fchmodat(AT_FDCWD, made.as_str(), bits, FchmodatFlags::FollowSymlink)?;
                Ok(utimensat(to, name, &times.0, &times.1, UtimensatFlags::NoFollowSymlink)?)
            }
        }
    }

    fn folder(&self, from: &From<'_>, below: &[u8], to: &To, name: &OsStr, to_path: &[u8]) -> io::Result<()> {
        let is_new = match mkdirat(&to.folder, name, Bits::from_bits_truncate(0o700)) {
            Ok(()) => true,
            Err(Errno::EEXIST) => false,
            Err(errno) => return Err(errno.into()),
        };
        let made = openat(&to.folder, name, FOLDER, Bits::empty()).map_err(|errno| match errno {
            Errno::ENOTDIR | Errno::ELOOP => failed(format!("cannot copy to non-directory: {}", shown(to_path))),
            errno => errno.into(),
        })?;
        let source = self
            .tree
            .open_folder(from.folder, from.name)
            .map_err(|error| io::Error::new(error.kind(), format!("cannot read {}: {error}", shown(from.path))))?;
        let made = To { folder: made, is_new };
        let made = if to.is_new { made } else { self.past_overlay(made, to_path)? };
        self.content(&source, from.path, below, &made, to_path)?;
        if is_new && !to.is_new {
            // Through the overlay, which knows this folder.
            return self.finish(&source, &openat(&to.folder, name, FOLDER, Bits::empty())?, from.stat);
        }
        self.finish(&source, &made.folder, from.stat)
    }

    fn owner(&self, stat: &FileStat) -> (Uid, Gid) {
        let (uid, gid) = self.target.owner.unwrap_or_else(|| self.tree.owner(stat));
        (Uid::from_raw(uid), Gid::from_raw(gid))
    }

    fn finish(&self, from: &OwnedFd, to: &OwnedFd, stat: &FileStat) -> io::Result<()> {
        let owner = self.owner(&owner::stat(from)?);
        set_attributes(from, to, owner, mode::apply(self.target.mode, stat.st_mode, is_folder(stat)), stat)
    }
}

fn copy_content(from: &mut File, to: &mut File, stat: &FileStat) -> io::Result<()> {
    if usize::try_from(stat.st_size).is_ok_and(|size| size < SMALL_FILE_BYTES) {
        let mut content = Vec::with_capacity(SMALL_FILE_BYTES);
        from.take(SMALL_FILE_BYTES as u64).read_to_end(&mut content)?;
        to.write_all(&content)?;
        // Otherwise it has grown since it was listed.
        if content.len() < SMALL_FILE_BYTES {
            return Ok(());
        }
    }
    io::copy(from, to).map(drop)
}
