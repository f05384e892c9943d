//! The root of a process that gets tools: a tmpfs in a mount namespace of its own, so the container sees none of it.
//!
//! That namespace is a copy of the container's. Whatever is above or below the new root belongs to the container, too.

use std::ffi::CStr;
use std::os::fd::RawFd;

use nix::errno::Errno;

use super::{Child, Place, Tools, clone_tree, fresh};
use crate::sys::beneath;
use crate::sys::raw::{self, IN_ROOT, NO_SYMLINKS, Sys};

impl Child<'_> {
    pub(super) fn enter_tools(&mut self, tools: &Tools) -> Sys<()> {
        raw::unshare(libc::CLONE_NEWNS)?;
        raw::mount(c"none", c"/", None, libc::MS_SLAVE | libc::MS_REC, None)?;
        let container = raw::openat(libc::AT_FDCWD, c"/", libc::O_PATH | libc::O_DIRECTORY)?;
        // Before the new root covers it, or the clone would have that on top.
        let whole = clone_tree(container, true)?;
        self.root = fresh(c"tmpfs", &tools.options, Some(0o755), raw::MOUNT_ATTR_NOSUID | raw::MOUNT_ATTR_NODEV)?;
        raw::move_mount(self.root, container)?;
        // The container's paths come last: no mount point may be created in its folders.
        for (tree, path) in &tools.files {
            self.put(*tree, path, Place::File)?;
        }
        raw::symlinkat(c"usr/bin", self.root, c"bin")?;
        self.put(whole, &tools.container, Place::Directory)?;
        for path in &tools.kept {
            self.keep(container, path)?;
        }
        match raw::mkdirat(self.root, c"tmp", 0o1777) {
            Ok(()) | Err(Errno::EEXIST) => {}
            Err(errno) => return Err(errno),
        }
        raw::fchdir(self.root)?;
        raw::chroot(c".")
    }

    fn put(&self, tree: RawFd, path: &CStr, place: Place) -> Sys<()> {
        let target = self.target(path, place)?;
        raw::move_mount(tree, target)?;
        raw::close(target);
        raw::close(tree);
        Ok(())
    }

    /// Shows an entry of the container at the same path.
    fn keep(&self, container: RawFd, path: &CStr) -> Sys<()> {
        let entry = match beneath::open(container, path, libc::O_PATH | libc::O_NOFOLLOW, 0, IN_ROOT | NO_SYMLINKS) {
            // The container has changed it since it was listed.
            Err(Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP) => return Ok(()),
            entry => entry?,
        };
        match raw::fstat(entry)?.st_mode & libc::S_IFMT {
            libc::S_IFLNK => {
                let mut target = [0; libc::PATH_MAX as usize + 1];
                raw::read_link(entry, &mut target[..libc::PATH_MAX as usize])?;
                let target = CStr::from_bytes_until_nul(&target).map_err(|_| Errno::EINVAL)?;
                let (parent, name) = self.parent(path)?;
                raw::symlinkat(target, parent, name.as_cstr()?)?;
                raw::close(parent);
            }
            libc::S_IFDIR => self.put(clone_tree(entry, true)?, path, Place::Directory)?,
            _ => self.put(clone_tree(entry, true)?, path, Place::File)?,
        }
        raw::close(entry);
        Ok(())
    }
}
