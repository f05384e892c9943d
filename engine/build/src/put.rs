//! Writes files into a stage, as BuildKit's copier does.
//!
//! The destination is the merged view of the stage's layers with the new layer above them. Links in it are followed within its root. Folders
//! that exist keep their attributes when a copy only leads through them; those below a copied folder take the source's.

mod copier;

use std::ffi::{CStr, OsStr};
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, openat, readlinkat};
use nix::sys::stat::{FileStat, Mode as Bits, SFlag, fchmod, fstat, fstatat, futimens, mkdirat};
use nix::sys::time::TimeSpec;
use nix::unistd::{Gid, Uid, UnlinkatFlags, unlinkat};
use orch_dockerfile::ignore::Ignore;
use orch_dockerfile::plan::Mode;
use orch_engine::root::Root;
use orch_engine::{owner, xattr};

use crate::cancel::Cancel;
use crate::mode;
use crate::tree::{Found, Tree, is_folder, join, kind};
use copier::{Copier, From, To};

/// As in Linux.
const MAX_LINKS: usize = 40;

const FOLDER: OFlag = OFlag::O_RDONLY.union(OFlag::O_DIRECTORY).union(OFlag::O_NOFOLLOW).union(OFlag::O_CLOEXEC);

/// The destination and the attributes of copied files.
pub(crate) struct Target<'t> {
    /// The stage's files.
    pub(crate) root: &'t Root,
    /// `--chown`.
    pub(crate) owner: Option<(u32, u32)>,
    /// `--chmod`.
    pub(crate) mode: Option<&'t Mode>,
    pub(crate) cancel: &'t Cancel,
}

/// Whether an attribute belongs to an image; others depend on the host or control overlayfs.
pub(crate) fn is_copied(name: &CStr) -> bool {
    if name == owner::ATTRIBUTE {
        return false;
    }
    let name = name.to_bytes();
    matches!(name, b"security.capability" | b"system.posix_acl_access" | b"system.posix_acl_default")
        || (name.starts_with(b"user.") && !name.starts_with(b"user.overlay."))
}

fn failed(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, what)
}

fn shown(path: &[u8]) -> String {
    format!("/{}", String::from_utf8_lossy(path))
}

/// The folder of a path, and its last name.
fn split(path: &[u8]) -> (&[u8], &[u8]) {
    path.iter().rposition(|byte| *byte == b'/').map_or((b"", path), |at| (&path[..at], &path[at + 1..]))
}

impl Target<'_> {
    /// Copies a file, or the content of a folder. `name` is the last part of the source's path as it was written.
    pub(crate) fn copy(
        &self,
        tree: &Tree,
        source: &Found,
        name: &[u8],
        destination: &[u8],
        exclude: &Ignore,
    ) -> io::Result<()> {
        let copier = Copier::new(self, tree, exclude);
        if is_folder(&source.stat) {
            let path = self.resolve(destination)?;
            let is_new = self.stat(&path)?.is_none();
            let to = To { folder: self.folder_for_content(destination)?, is_new };
            let from = tree.open_folder(&source.folder, &source.name)?;
            return copier.content(&from, &source.path, b"", &copier.past_overlay(to, &path)?, &path);
        }
        let (folder, path) = self.place(destination, name)?;
        let name = OsStr::from_bytes(split(&path).1);
        let from = From { folder: &source.folder, name: &source.name, stat: &source.stat, path: &source.path };
        copier.entry(&from, b"", &To { folder, is_new: false }, name, &path)
    }

    /// Writes a file with this content. Returns it for its time to be set.
    pub(crate) fn write(
        &self,
        name: &[u8],
        destination: &[u8],
        from: &mut dyn io::Read,
        bits: u32,
    ) -> io::Result<File> {
        let (folder, path) = self.place(destination, name)?;
        let name = OsStr::from_bytes(split(&path).1);
        self.clear(&folder, name, &path)?;
        let mut file = create(&folder, name)?;
        io::copy(from, &mut file)?;
        let (uid, gid) = self.owner.unwrap_or((0, 0));
        owner::set(&file, Uid::from_raw(uid), Gid::from_raw(gid))?;
        fchmod(&file, Bits::from_bits_truncate(mode::apply(self.mode, bits, false)))?;
        Ok(file)
    }

    /// The folder at a destination whose content is written; created if missing.
    pub(crate) fn folder_for_content(&self, destination: &[u8]) -> io::Result<OwnedFd> {
        let path = self.resolve(destination)?;
        self.make_folders(&path).map_err(|error| match error.raw_os_error() {
            Some(libc::ENOTDIR) => failed(format!("cannot copy to non-directory: {}", shown(&path))),
            _ => error,
        })
    }

    /// The destination of a file: its folder, and its whole path.
    fn place(&self, destination: &[u8], name: &[u8]) -> io::Result<(OwnedFd, Vec<u8>)> {
        let is_named = !destination.ends_with(b"/") && !destination.ends_with(b"/.");
        let parent = if is_named { split(destination).0 } else { destination };
        self.make_folders(&self.resolve(parent)?)?;
        let mut path = self.resolve(destination)?;
        if path.is_empty() || self.stat(&path)?.is_some_and(|stat| is_folder(&stat)) {
            path = join(&path, name);
        }
        Ok((self.make_folders(split(&path).0)?, path))
    }

    fn stat(&self, path: &[u8]) -> io::Result<Option<FileStat>> {
        match self.root.open(OsStr::from_bytes(path), OFlag::O_PATH | OFlag::O_NOFOLLOW) {
            Ok(found) => Ok(Some(fstat(&found)?)),
            Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENOTDIR)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// A path without links, `.` and `..`, relative to the root. Its last parts need not exist.
    pub(crate) fn resolve(&self, path: &[u8]) -> io::Result<Vec<u8>> {
        let names = |path: &[u8]| path.split(|byte| *byte == b'/').rev().map(<[u8]>::to_vec).collect::<Vec<_>>();
        let mut ahead = names(path);
        let mut real: Vec<u8> = Vec::new();
        let mut links = 0;
        while let Some(name) = ahead.pop() {
            match name.as_slice() {
                b"" | b"." => continue,
                b".." => {
                    real = split(&real).0.to_vec();
                    continue;
                }
                _ => {}
            }
            let next = join(&real, &name);
            let found = match self.root.open(OsStr::from_bytes(&next), OFlag::O_PATH | OFlag::O_NOFOLLOW) {
                Ok(found) => Some(found),
                Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENOTDIR)) => None,
                Err(error) => return Err(error),
            };
            let link = match &found {
                Some(found) if kind(&fstat(found)?) == SFlag::S_IFLNK => Some(readlinkat(found, c"")?.into_vec()),
                _ => None,
            };
            let Some(link) = link else {
                real = next;
                continue;
            };
            links += 1;
            if links > MAX_LINKS {
                return Err(Errno::ELOOP.into());
            }
            if link.starts_with(b"/") {
                real.clear();
            }
            ahead.extend(names(&link));
        }
        Ok(real)
    }

    /// Opens a folder without links in its path. Missing ones are created; below a set-group-id folder they get its group and that bit.
    pub(crate) fn make_folders(&self, path: &[u8]) -> io::Result<OwnedFd> {
        match self.root.open(OsStr::from_bytes(path), FOLDER) {
            Err(error) if error.raw_os_error() == Some(libc::ENOENT) => {}
            other => return other,
        }
        let mut folder = self.root.open("", FOLDER)?;
        for name in path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()) {
            let name = OsStr::from_bytes(name);
            let made = match mkdirat(&folder, name, Bits::from_bits_truncate(0o755)) {
                Ok(()) => true,
                Err(Errno::EEXIST) => false,
                Err(errno) => return Err(errno.into()),
            };
            let parent = owner::stat(&folder)?;
            folder = openat(&folder, name, FOLDER, Bits::empty())?;
            if made {
                let setgid = parent.st_mode & libc::S_ISGID;
                let (uid, gid) = self.owner.unwrap_or((0, if setgid == 0 { 0 } else { parent.st_gid }));
                owner::set(&folder, Uid::from_raw(uid), Gid::from_raw(gid))?;
                fchmod(&folder, Bits::from_bits_truncate(mode::parent_folder_mode(self.mode) | setgid))?;
            }
        }
        Ok(folder)
    }

    /// Removes the entry that a new file replaces.
    fn clear(&self, folder: &OwnedFd, name: &OsStr, path: &[u8]) -> io::Result<()> {
        match fstatat(folder, name, AtFlags::AT_SYMLINK_NOFOLLOW) {
            Ok(stat) if is_folder(&stat) => {
                Err(failed(format!("cannot replace the folder {} with a file", shown(path))))
            }
            Ok(_) => Ok(unlinkat(folder, name, UnlinkatFlags::NoRemoveDir)?),
            Err(Errno::ENOENT) => Ok(()),
            Err(errno) => Err(errno.into()),
        }
    }
}

fn create(folder: &OwnedFd, name: &OsStr) -> io::Result<File> {
    create_with(folder, name, 0)
}

/// Creates a file with as many of these permissions as suit an unfinished one.
fn create_with(folder: &OwnedFd, name: &OsStr, bits: u32) -> io::Result<File> {
    let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    Ok(File::from(openat(folder, name, flags, Bits::from_bits_truncate(bits & 0o755 | 0o600))?))
}

/// Sets owner, attributes, mode and time, in this order: changing the owner clears set-id bits and file capabilities.
pub(crate) fn set_attributes(
    from: &OwnedFd,
    to: &OwnedFd,
    (uid, gid): (Uid, Gid),
    bits: u32,
    stat: &FileStat,
) -> io::Result<()> {
    // Each change writes the inode, and most files need none.
    let (present, attributes) = (owner::stat(to)?, xattr::list(from)?);
    let has_owner = (present.st_uid, present.st_gid) == (uid.as_raw(), gid.as_raw());
    if !has_owner {
        owner::set(to, uid, gid)?;
    }
    for name in attributes.iter().filter(|name| is_copied(name)) {
        if let Some(value) = xattr::get(from, name)? {
            match xattr::set(to, name, &value) {
                // The file system of the images does not support it: ignored, as with Docker.
                Err(error) if error.raw_os_error() == Some(libc::ENOTSUP) => {}
                other => other?,
            }
        }
    }
    if !(has_owner && attributes.is_empty() && present.st_mode & 0o7777 == bits & 0o7777) {
        fchmod(to, Bits::from_bits_truncate(bits))?;
    }
    futimens(to, &TimeSpec::UTIME_OMIT, &TimeSpec::new(stat.st_mtime, stat.st_mtime_nsec))?;
    Ok(())
}
