//! Owner, mode, time and extended attributes, between a file and its entry in a tree.

use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use rustix::fs::{self, AtFlags, FileType, Gid, Mode, Stat, Timespec, Timestamps, Uid, XattrFlags};
use rustix::io::Errno;

use crate::json::{Binary, Time};
use crate::tree::{ExtendedAttribute, Node, NodeKind, exact, text_and_raw};

/// The kernel's limit for a value, and for the list of names.
const MAX_ATTRIBUTE_BYTES: usize = 64 << 10;

pub(crate) const ACLS: [&str; 2] = ["system.posix_acl_access", "system.posix_acl_default"];

/// A file whose attributes are read or set.
#[derive(Clone, Copy)]
pub(crate) enum Subject<'a> {
    Open(BorrowedFd<'a>),
    /// A link, device or fifo, which cannot be opened without effects: its folder and name.
    Entry(BorrowedFd<'a>, &'a OsStr),
}

/// A short path for an entry at any depth. Before Linux 6.13, no call for extended attributes takes a folder.
fn path(folder: BorrowedFd<'_>, name: &OsStr) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", folder.as_raw_fd())).join(name)
}

/// The entry for a file, without its content and extended attributes.
pub(crate) fn describe(name: &OsStr, stat: &Stat) -> Node {
    let kind = match FileType::from_raw_mode(stat.st_mode) {
        FileType::RegularFile => NodeKind::File,
        FileType::Directory => NodeKind::Dir,
        FileType::Symlink => NodeKind::Symlink,
        FileType::BlockDevice => NodeKind::Dev,
        FileType::CharacterDevice => NodeKind::CharDev,
        FileType::Fifo => NodeKind::Fifo,
        FileType::Socket | FileType::Unknown => NodeKind::Socket,
    };
    Node {
        name: name.to_owned(),
        kind,
        mode: kind.mode(stat.st_mode),
        mtime: Time::from_nanoseconds(i128::from(stat.st_mtime) * 1_000_000_000 + i128::from(stat.st_mtime_nsec)),
        uid: stat.st_uid,
        gid: stat.st_gid,
        size: if kind == NodeKind::File { stat.st_size.cast_unsigned() } else { 0 },
        device: if matches!(kind, NodeKind::Dev | NodeKind::CharDev) { stat.st_rdev } else { 0 },
        ..Node::default()
    }
}

/// The extended attributes, sorted by name.
pub(crate) fn extended(subject: Subject<'_>) -> io::Result<Vec<ExtendedAttribute>> {
    let list = |buffer: &mut [u8]| match subject {
        Subject::Open(file) => fs::flistxattr(file, buffer),
        Subject::Entry(folder, name) => fs::llistxattr(path(folder, name), buffer),
    };
    // Most files have none, and need no large buffer. rustix reports a length of 0 for an empty one.
    if matches!(list(&mut [0]), Ok(0) | Err(Errno::NOTSUP)) {
        return Ok(Vec::new());
    }
    let mut buffer = vec![0; MAX_ATTRIBUTE_BYTES];
    let length = list(&mut buffer)?;
    let mut keys: Vec<_> = buffer[..length].split(|byte| *byte == 0).map(<[u8]>::to_vec).collect();
    keys.sort_unstable();
    let mut attributes = Vec::new();
    for key in keys.iter().filter(|key| !key.is_empty()).map(|key| OsStr::from_bytes(key)) {
        let length = match subject {
            Subject::Open(file) => fs::fgetxattr(file, key, &mut buffer[..]),
            Subject::Entry(folder, name) => fs::lgetxattr(path(folder, name), key, &mut buffer[..]),
        }?;
        let (name, name_raw) = text_and_raw(key.as_bytes());
        attributes.push(ExtendedAttribute { name, name_raw, value: Binary(buffer[..length].to_vec()) });
    }
    Ok(attributes)
}

/// Sets all attributes. The content must be complete: a write clears setuid and capabilities, and sets the time.
pub(crate) fn apply(subject: Subject<'_>, node: &Node) -> io::Result<()> {
    let explained = |what: String, error: Errno| io::Error::new(error.kind(), format!("{what}: {error}"));
    // The owner comes first, because changing it clears those two as well.
    let (uid, gid) = (Some(Uid::from_raw(node.uid)), Some(Gid::from_raw(node.gid)));
    match subject {
        Subject::Open(file) => fs::fchown(file, uid, gid),
        Subject::Entry(folder, name) => fs::chownat(folder, name, uid, gid, AtFlags::SYMLINK_NOFOLLOW),
    }
    .map_err(|error| explained(format!("the owner {}:{}", node.uid, node.gid), error))?;
    // `user.` sorts last, and needs the write permission that an ACL may take.
    for attribute in node.extended_attributes.iter().rev() {
        let (key, value) = (exact(&attribute.name, attribute.name_raw.as_ref()), &attribute.value.0);
        let result = match subject {
            Subject::Open(file) => fs::fsetxattr(file, key, value, XattrFlags::empty()),
            Subject::Entry(folder, name) => fs::lsetxattr(path(folder, name), key, value, XattrFlags::empty()),
        };
        // A label belongs to the policy of the host that it came from.
        if attribute.name != "security.selinux" {
            result.map_err(|error| explained(format!("the extended attribute {key:?}"), error))?;
        }
    }
    let mode = Mode::from_raw_mode(node.permissions());
    let nanoseconds = node.mtime.0.as_nanosecond();
    let time = Timespec {
        tv_sec: nanoseconds.div_euclid(1_000_000_000) as i64,
        tv_nsec: nanoseconds.rem_euclid(1_000_000_000) as i64,
    };
    let times = Timestamps { last_access: time, last_modification: time };
    match subject {
        Subject::Open(file) => fs::fchmod(file, mode).and_then(|()| fs::futimens(file, &times))?,
        Subject::Entry(folder, name) => {
            // A link has no mode, and the call would follow it.
            if node.kind != NodeKind::Symlink {
                fs::chmodat(folder, name, mode, AtFlags::empty())?;
            }
            fs::utimensat(folder, name, &times, AtFlags::SYMLINK_NOFOLLOW)?;
        }
    }
    Ok(())
}
