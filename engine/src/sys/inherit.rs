//! A folder or mount point that a start creates belongs to the owner of the folder that it is in. So a user can write to it and remove it,
//! if it is in that user's project.

use std::os::fd::RawFd;

use super::raw;

/// What the kernel shows for an owner that the user namespace lacks.
const OVERFLOW_ID: u32 = 65534;

/// Gives a new entry to the owner of its parent, unless that is root. A file system that refuses keeps its own choice. Allocates nothing.
///
/// A folder gets root's group, which may write to it: a container whose root lacks `DAC_OVERRIDE` may mount it at any later time.
pub(crate) fn parents_owner(parent: RawFd, made: RawFd) {
    let (Ok(above), Ok(new)) = (raw::fstat(parent), raw::fstat(made)) else { return };
    // The parent's owner may have put another entry under the name meanwhile. It must not be one that was closed to that user.
    let is_open = new.st_mode & libc::S_IROTH != 0;
    if !is_open || [0, OVERFLOW_ID, new.st_uid].contains(&above.st_uid) {
        return;
    }
    let is_folder = new.st_mode & libc::S_IFMT == libc::S_IFDIR;
    // Root has made the entry, and root's group has root's number in every mapping of ids.
    let group = if is_folder { new.st_uid } else { above.st_gid };
    // The mode of a tmpfs's placeholder is its mark.
    let is_placeholder = new.st_mode & libc::S_ISVTX != 0;
    if raw::fchownat(made, c"", above.st_uid, group).is_ok() && is_folder && !is_placeholder {
        let _ = raw::fchmodat(made, c".", (new.st_mode & 0o777) | libc::S_IRWXG);
    }
}
