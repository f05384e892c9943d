//! Calls on the blocks of files that nix does not wrap.

use std::io;
use std::os::fd::{AsFd, AsRawFd};

/// `ioctl_ficlone(2)`: the target shares all blocks of the source.
pub(crate) fn clone(from: impl AsFd, to: impl AsFd) -> io::Result<()> {
    // SAFETY: the argument of FICLONE is a descriptor and no pointer; both descriptors are open for as long as they are borrowed.
    let result = unsafe { libc::ioctl(to.as_fd().as_raw_fd(), libc::FICLONE, from.as_fd().as_raw_fd()) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// `sync_file_range(2)` of the whole file: writes its dirty pages and waits for them, without a commit of the journal.
pub(crate) fn write_back(file: impl AsFd) -> io::Result<()> {
    let flags = libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: the call takes no pointer; the descriptor is open for as long as it is borrowed.
    let result = unsafe { libc::sync_file_range(file.as_fd().as_raw_fd(), 0, 0, flags) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// `sync_file_range(2)` of the whole file: begins to write its dirty pages. A later sync reports the errors.
pub(crate) fn begin_write_back(file: impl AsFd) {
    // SAFETY: the call takes no pointer; the descriptor is open for as long as it is borrowed.
    unsafe { libc::sync_file_range(file.as_fd().as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
}
