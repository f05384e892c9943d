//! Creates the directories that lead to a mount point, without allocating.

use std::ffi::CStr;
use std::os::fd::RawFd;

use nix::errno::Errno;

use crate::sys::raw::{self, BENEATH, NO_SYMLINKS, Sys};
use crate::sys::{beneath, inherit};

/// mkdir -p inside a root, mode 0755; returns a handle of the last directory. Each directory is created in and opened from the handle of
/// its parent without following links, so that swapping a component for a link makes it fail and never escape.
pub(super) fn make_directories(root: RawFd, path: &[u8], resolve: u64) -> Sys<RawFd> {
    make_directories_with(root, path, resolve, 0o755)
}

/// The mode of a [`Place::Placeholder`](super::Place::Placeholder). The sticky bit is its mark: it has no effect where only the owner can write. The mode of the
/// tmpfs itself would open a folder in a volume or on the host to all users.
pub(crate) const PLACEHOLDER_MODE: u32 = 0o1755;

/// A parent's set-group-ID bit or default ACL may have changed the other bits.
pub(super) fn is_placeholder(mode: u32) -> bool {
    mode & (libc::S_ISVTX | libc::S_IWGRP | libc::S_IWOTH) == libc::S_ISVTX
}

/// [`make_directories`] with this mode for the last directory.
pub(super) fn make_directories_with(root: RawFd, path: &[u8], resolve: u64, last_mode: u32) -> Sys<RawFd> {
    let flags = libc::O_PATH | libc::O_DIRECTORY;
    // The parent usually exists.
    let cut = path.iter().rposition(|byte| *byte == b'/').unwrap_or(0);
    let (mut here, mut end) = match beneath::open(root, Name::new(&path[..cut])?.as_cstr()?, flags, 0, resolve) {
        Ok(parent) => (parent, cut),
        Err(_) => (beneath::open(root, c".", flags, 0, resolve)?, 0),
    };
    while end < path.len() {
        let start = end + path[end..].iter().take_while(|byte| **byte == b'/').count();
        end = start + path[start..].iter().take_while(|byte| **byte != b'/').count();
        if start == end {
            break;
        }
        let prefix = Name::new(&path[..end])?;
        let next = match beneath::open(root, prefix.as_cstr()?, flags, 0, resolve) {
            Err(Errno::ENOENT) => {
                let name = Name::new(&path[start..end])?;
                let mode = if end == path.len() { last_mode } else { 0o755 };
                let is_new = match raw::mkdirat(here, name.as_cstr()?, mode) {
                    Ok(()) => true,
                    Err(Errno::EEXIST) => false,
                    Err(errno) => return Err(errno),
                };
                let made = beneath::open(here, name.as_cstr()?, flags | libc::O_NOFOLLOW, 0, BENEATH | NO_SYMLINKS)?;
                if is_new {
                    inherit::parents_owner(here, made);
                }
                made
            }
            other => other?,
        };
        raw::close(here);
        here = next;
    }
    Ok(here)
}

/// Part of a path as a C string, on the stack.
pub(super) struct Name([u8; libc::PATH_MAX as usize]);

impl Name {
    pub(super) fn new(bytes: &[u8]) -> Sys<Self> {
        let mut buffer = [0; libc::PATH_MAX as usize];
        // One byte stays zero.
        if bytes.len() >= buffer.len() {
            return Err(Errno::ENAMETOOLONG);
        }
        buffer[..bytes.len()].copy_from_slice(bytes);
        Ok(Self(buffer))
    }

    pub(super) fn as_cstr(&self) -> Sys<&CStr> {
        CStr::from_bytes_until_nul(&self.0).map_err(|_| Errno::EINVAL)
    }
}
