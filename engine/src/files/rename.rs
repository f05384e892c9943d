//! Renames with flags, also on file systems that have none, such as NFS and many of FUSE.

use std::io;
use std::os::fd::AsFd;

use nix::NixPath;
use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, AtFlags, RenameFlags, renameat, renameat2};
use nix::sys::stat::fstatat;

/// Renames unless the new name exists.
pub(crate) fn to_new_name<P: NixPath + ?Sized>(
    (from, old): (impl AsFd, &P),
    (to, new): (impl AsFd, &P),
) -> nix::Result<()> {
    match renameat2(&from, old, &to, new, RenameFlags::RENAME_NOREPLACE) {
        Err(Errno::EINVAL) if fstatat(&to, new, AtFlags::AT_SYMLINK_NOFOLLOW).is_ok() => Err(Errno::EEXIST),
        Err(Errno::EINVAL) => renameat(from, old, to, new),
        other => other,
    }
}

/// Whether a rename can move a file between two folders. Linux compares the mounts before it looks for the file.
pub(crate) fn can_move(from: &std::path::Path, to: &std::path::Path) -> bool {
    const NO_FILE: &str = ".no-such-file";
    renameat(AT_FDCWD, &from.join(NO_FILE), AT_FDCWD, &to.join(NO_FILE)) != Err(Errno::EXDEV)
}

/// Exchanges two paths in one step. There is no fallback: between several renames a crash would leave one of them without its content.
pub(crate) fn exchange(one: &std::path::Path, other: &std::path::Path) -> io::Result<()> {
    renameat2(AT_FDCWD, one, AT_FDCWD, other, RenameFlags::RENAME_EXCHANGE).map_err(|errno| match errno {
        Errno::EINVAL => io::Error::other("this file system cannot exchange two folders: remove the volume first"),
        errno => errno.into(),
    })
}
