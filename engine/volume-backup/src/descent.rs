//! A position in a tree of folders, held by one descriptor, so that neither `PATH_MAX` nor the limit of open files
//! bounds the depth.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{self, Dir, Mode, OFlags};

use crate::error::Error;

/// Opens a folder, never through a link.
pub(crate) const FOLDER: OFlags =
    OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// The deepest folder of a volume. A path of `PATH_MAX` bytes has an eighth of these levels at most.
pub(crate) const MAX_DEPTH: usize = 16_384;

/// The names in a folder, sorted by their bytes, as in a tree.
pub(crate) fn names(folder: impl AsFd) -> io::Result<Vec<OsString>> {
    let mut names = Vec::new();
    for entry in Dir::read_from(folder)? {
        let entry = entry?;
        let name = entry.file_name().to_bytes();
        if name != b"." && name != b".." {
            names.push(OsStr::from_bytes(name).to_owned());
        }
    }
    names.sort_unstable();
    Ok(names)
}

pub(crate) struct Descent<'a> {
    pub(crate) top: &'a Path,
    /// The current folder.
    pub(crate) folder: OwnedFd,
    /// Its path from the top.
    pub(crate) path: PathBuf,
    /// Device and inode of each folder above it.
    above: Vec<(u64, u64)>,
}

impl<'a> Descent<'a> {
    pub(crate) fn new(top: &'a Path) -> Result<Self, Error> {
        let folder = fs::open(top, FOLDER - OFlags::NOFOLLOW, Mode::empty());
        let folder = folder.map_err(|error| Error::volume("open", top, error))?;
        Ok(Self { top, folder, path: PathBuf::new(), above: Vec::new() })
    }

    /// The error for an entry of the current folder, or with an empty name for the folder.
    pub(crate) fn failed(&self, action: &'static str, name: impl AsRef<OsStr>, error: impl Into<io::Error>) -> Error {
        Error::volume(action, &self.top.join(&self.path).join(name.as_ref()), error)
    }

    pub(crate) fn names(&self) -> Result<Vec<OsString>, Error> {
        names(&self.folder).map_err(|error| self.failed("list", "", error))
    }

    pub(crate) fn enter(&mut self, name: &OsStr) -> Result<(), Error> {
        if self.above.len() == MAX_DEPTH {
            let reason = format!("its folders are nested more than {MAX_DEPTH} deep");
            return Err(Error::volume("walk", self.top, io::Error::other(reason)));
        }
        let here = identity(&self.folder).map_err(|error| self.failed("open", "", error))?;
        let below = fs::openat(&self.folder, name, FOLDER, Mode::empty());
        self.folder = below.map_err(|error| self.failed("open", name, error))?;
        self.above.push(here);
        self.path.push(name);
        Ok(())
    }

    /// Goes up, and returns the folder that it left. At the top it stays, and returns that.
    pub(crate) fn leave(&mut self) -> Result<OwnedFd, Error> {
        let Some(expected) = self.above.pop() else {
            return self.folder.try_clone().map_err(|error| self.failed("open", "", error));
        };
        let parent = || {
            let parent = fs::openat(&self.folder, "..", FOLDER, Mode::empty())?;
            if identity(&parent)? == expected { Ok(parent) } else { Err(io::Error::other("the folder was moved")) }
        };
        let parent = parent().map_err(|error| self.failed("leave", "", error))?;
        self.path.pop();
        Ok(std::mem::replace(&mut self.folder, parent))
    }
}

fn identity(folder: &OwnedFd) -> io::Result<(u64, u64)> {
    let stat = fs::fstat(folder)?;
    Ok((stat.st_dev, stat.st_ino))
}
