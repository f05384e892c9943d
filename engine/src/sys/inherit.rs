//! A folder or mount point that a start creates belongs to the owner of the folder that it is in. So a user can write to it and remove it,
//! if it is in that user's project.

use std::os::fd::RawFd;

use super::raw;

/// What the kernel shows for an owner that the user namespace lacks.
const OVERFLOW_ID: u32 = 65534;

/// Gives a new entry to the owner of its parent, unless that is root; returns whether it did. A file system that refuses keeps its
/// own choice. Allocates nothing.
pub(crate) fn parents_owner(parent: RawFd, made: RawFd) -> bool {
    let (Ok(above), Ok(new)) = (raw::fstat(parent), raw::fstat(made)) else { return false };
    // The parent's owner may have put another entry under the name meanwhile. It must not be one that was closed to that user.
    let is_open = new.st_mode & libc::S_IROTH != 0;
    is_open
        && ![0, OVERFLOW_ID, new.st_uid].contains(&above.st_uid)
        && raw::fchownat(made, c"", above.st_uid, above.st_gid).is_ok()
}
