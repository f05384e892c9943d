//! A mount namespace with nothing but an empty, read-only root, from which containers copy their own.
//!
//! The host's namespace has a mount for each sandbox. Copying it and then unmounting the copy would make each start slower than the last.

use std::ffi::CStr;
use std::os::fd::OwnedFd;

use crate::sys::own;
use crate::sys::raw::{self, Sys};

/// Its only directory.
pub(super) const SCRATCH: &CStr = c"/scratch";

/// Creates the namespace, on a thread that ends there. `mountpoint` is any directory of the host.
pub(super) fn create(mountpoint: &CStr) -> Option<OwnedFd> {
    let create = || -> Sys<OwnedFd> {
        raw::unshare(libc::CLONE_FS | libc::CLONE_NEWNS)?;
        let namespace = own(raw::openat(libc::AT_FDCWD, c"/proc/thread-self/ns/mnt", libc::O_RDONLY)?);
        raw::mount(c"none", c"/", None, libc::MS_PRIVATE | libc::MS_REC, None)?;
        raw::mount(c"tmpfs", mountpoint, Some(c"tmpfs"), 0, Some(c"mode=700"))?;
        nix::unistd::chdir(mountpoint)?;
        // With the same directory for both, the old root is stacked on the new one and removed by detaching it.
        raw::pivot_root(c".", c".")?;
        raw::umount2(c".", libc::MNT_DETACH)?;
        raw::mkdirat(libc::AT_FDCWD, SCRATCH, 0o700)?;
        raw::mount(c"none", c"/", None, libc::MS_REMOUNT | libc::MS_RDONLY, None)?;
        Ok(namespace)
    };
    std::thread::scope(|scope| std::thread::Builder::new().spawn_scoped(scope, create).ok()?.join().ok()?.ok())
}
