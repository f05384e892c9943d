//! chown(2) in a step of a build, where only one id exists. The file keeps its owner, and gets the new one as
//! [the attribute](crate::files::owner) that its layer takes the owner from. stat(2) still shows root, so a program that
//! copies an owner copies root.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::sys::stat::{Mode, SFlag};

use super::UNCHANGED;
use crate::files::owner;
use crate::files::root::Root;
use crate::sys::intercept::{Answer, Notification};

/// A read from another process must not cross into a page that it lacks.
const PAGE_BYTES: u64 = 4096;

/// One of the four calls, as fchownat(2).
#[derive(Debug)]
pub(super) struct Chown {
    thread: i32,
    directory: i32,
    /// The address of the path in the caller's memory.
    path: Option<u64>,
    uid: u32,
    gid: u32,
    flags: i32,
}

impl Chown {
    /// `None` for another call.
    pub(super) fn of(call: &Notification) -> Option<Self> {
        let [first, second, third, fourth, fifth, _] = call.arguments;
        let (directory, path, uid, gid, flags) = match call.number {
            libc::SYS_fchownat => (first as i32, Some(second), third, fourth, fifth as i32),
            libc::SYS_fchown => (first as i32, None, second, third, libc::AT_EMPTY_PATH),
            #[cfg(target_arch = "x86_64")]
            libc::SYS_chown => (libc::AT_FDCWD, Some(first), second, third, 0),
            #[cfg(target_arch = "x86_64")]
            libc::SYS_lchown => (libc::AT_FDCWD, Some(first), second, third, libc::AT_SYMLINK_NOFOLLOW),
            _ => return None,
        };
        Some(Self { thread: call.thread, directory, path, uid: uid as u32, gid: gid as u32, flags })
    }

    /// Carries the call out.
    pub(super) fn answer(&self) -> Answer {
        // The kernel can give a file to root, and then also drops its bits for setuid.
        let is_possible = [self.uid, self.gid].iter().all(|id| matches!(*id, 0 | UNCHANGED));
        match self.record() {
            _ if is_possible => Answer::Continue,
            Ok(()) => Answer::Succeed,
            Err(error) => Answer::Fail(error.raw_os_error().map_or(Errno::EINVAL, Errno::from_raw)),
        }
    }

    fn record(&self) -> io::Result<()> {
        let found = self.open()?;
        let present = owner::stat(&found)?;

        // Links and nodes have no attributes.
        let kind = SFlag::from_bits_truncate(present.st_mode) & SFlag::S_IFMT;
        if kind != SFlag::S_IFREG && kind != SFlag::S_IFDIR {
            return Ok(());
        }

        let uid = if self.uid == UNCHANGED { present.st_uid } else { self.uid };
        let gid = if self.gid == UNCHANGED { present.st_gid } else { self.gid };
        if (uid, gid) == (present.st_uid, present.st_gid) {
            return Ok(());
        }

        // A handle takes no attributes.
        let file = File::open(format!("/proc/self/fd/{}", found.as_raw_fd()))?;
        owner::set(&file, uid.into(), gid.into())?;
        // As each change of the owner, this one drops the bits for setuid.
        Ok(nix::unistd::fchown(&file, None, None)?)
    }

    /// A handle of the file. No path or link leads out of the caller's root.
    fn open(&self) -> io::Result<OwnedFd> {
        let process = PathBuf::from(format!("/proc/{}", self.thread));
        let start = match self.directory {
            libc::AT_FDCWD => process.join("cwd"),
            descriptor => process.join(format!("fd/{descriptor}")),
        };
        let mut path = self.path.map(|address| read_path(&process, address)).transpose()?.unwrap_or_default();

        if path.as_os_str().is_empty() {
            if self.flags & libc::AT_EMPTY_PATH == 0 {
                return Err(Errno::ENOENT.into());
            }
            return Ok(nix::fcntl::open(&start, OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty())?);
        }

        if path.is_relative() {
            // Both links show their paths from the same place.
            let (root, start) = (std::fs::read_link(process.join("root"))?, std::fs::read_link(start)?);
            path = start.strip_prefix(root).map_err(|_| Errno::ENOENT)?.join(path);
        }
        let follows = self.flags & libc::AT_SYMLINK_NOFOLLOW == 0;
        let flags = if follows { OFlag::O_PATH } else { OFlag::O_PATH | OFlag::O_NOFOLLOW };
        Root::of_directory(&process.join("root"))?.open(path, flags)
    }
}

fn read_path(process: &Path, mut address: u64) -> io::Result<PathBuf> {
    let memory = File::open(process.join("mem"))?;
    let mut path = Vec::new();
    while path.len() < libc::PATH_MAX as usize {
        let mut piece = vec![0; (PAGE_BYTES - address % PAGE_BYTES) as usize];
        memory.read_exact_at(&mut piece, address).map_err(|_| Errno::EFAULT)?;
        if let Some(end) = piece.iter().position(|byte| *byte == 0) {
            path.extend(&piece[..end]);
            return Ok(OsString::from_vec(path).into());
        }

        address += piece.len() as u64;
        path.extend(piece);
    }
    Err(Errno::ENAMETOOLONG.into())
}
