//! Opens a path beneath a directory: the only caller of openat2(2). No allocation and no lock, so it may run between clone and exec.
//!
//! The kernel refuses `..` in such a path with EAGAIN if anything on the host was renamed or mounted since the lookup began. On a busy
//! host no number of retries is enough. So [`open`] then rewrites the path without links and `..`, and opens that. The kernel still
//! confines each lookup: a path that changes meanwhile can lead to another file, but not out of the directory.

use std::ffi::{CStr, c_int};
use std::os::fd::RawFd;

use nix::errno::Errno;

use super::raw::{self, BENEATH, NO_SYMLINKS, Sys};

/// The kernel's limit for a path and for the target of a link, with the NUL.
const PATH_BYTES: usize = libc::PATH_MAX as usize;

/// Links that one path may lead through: as in Linux.
const MAX_LINKS: u32 = 40;

/// A rewritten path fails again only if one of its own names has just become a link. A container that does this in a loop must not block
/// the caller indefinitely.
const MAX_ATTEMPTS: u32 = 128;

/// Opens `path` as openat2(2) does, whatever is renamed or mounted elsewhere on the host. `flags` gains O_CLOEXEC; `mode` must be 0
/// without O_CREAT.
pub(crate) fn open(dir: RawFd, path: &CStr, flags: c_int, mode: u32, resolve: u64) -> Sys<RawFd> {
    let mut opened = openat2(dir, path, flags, mode, resolve);
    for _ in 1..MAX_ATTEMPTS {
        opened = match opened {
            Err(Errno::EINTR) => openat2(dir, path, flags, mode, resolve),
            Err(Errno::EAGAIN) => open_rewritten(dir, path, flags, mode, resolve),
            _ => break,
        };
    }
    opened
}

fn openat2(dir: RawFd, path: &CStr, flags: c_int, mode: u32, resolve: u64) -> Sys<RawFd> {
    // `struct open_how`: flags, mode, resolve.
    let how = [(flags | libc::O_CLOEXEC) as u64, u64::from(mode), resolve];
    // SAFETY: path and `how` are live for the call, `how` has the size given; the kernel only reads them.
    let fd = unsafe { libc::syscall(libc::SYS_openat2, dir, path.as_ptr(), how.as_ptr(), size_of_val(&how)) };
    Errno::result(fd).map(|fd| fd as RawFd)
}

/// Follows links and `..` name by name, and opens the resulting path.
#[cold]
#[inline(never)]
fn open_rewritten(dir: RawFd, path: &CStr, flags: c_int, mode: u32, resolve: u64) -> Sys<RawFd> {
    let exclusive = libc::O_CREAT | libc::O_EXCL;
    let follows_last = flags & libc::O_NOFOLLOW == 0 && flags & exclusive != exclusive;
    openat2(dir, rewrite(dir, path, follows_last, false, resolve)?.as_cstr()?, flags, mode, resolve)
}

/// The same path without links and `..`, although parts of it may be missing.
#[cold]
#[inline(never)]
pub(crate) fn without_links(dir: RawFd, path: &CStr, resolve: u64) -> Sys<Resolved> {
    rewrite(dir, path, true, true, resolve)
}

fn rewrite(dir: RawFd, path: &CStr, follows_last: bool, may_miss: bool, resolve: u64) -> Sys<Resolved> {
    let (mut resolved, mut pending) = (Resolved::root(), Pending::empty());
    let leave_root = || if resolve & BENEATH == 0 { Ok(Resolved::root()) } else { Err(Errno::EXDEV) };
    pending.prepend(path.to_bytes())?;
    if path.to_bytes().starts_with(b"/") {
        resolved = leave_root()?;
    }
    let (mut target, mut links) = ([0; PATH_BYTES], 0);
    while let Some((name, is_last)) = pending.next_name() {
        if matches!(name, b"" | b"." | b"..") {
            // These names need a directory that the caller may search.
            resolved.push(b".")?;
            match openat2(dir, resolved.as_cstr()?, libc::O_PATH, 0, resolve) {
                Err(Errno::ENOENT) if may_miss && name != b".." => {}
                opened => raw::close(opened?),
            }
            resolved.pop();
            if name == b".." && !resolved.pop() {
                resolved = leave_root()?;
            }
            continue;
        }
        resolved.push(name)?;
        if is_last && !follows_last {
            break;
        }
        let target = match read_link(dir, resolved.as_cstr()?, resolve, &mut target) {
            Ok(Some(target)) => target,
            Ok(None) => continue,
            // O_CREAT may create the last one.
            Err(Errno::ENOENT) if is_last || may_miss => continue,
            Err(errno) => return Err(errno),
        };
        links += 1;
        if links > MAX_LINKS {
            return Err(Errno::ELOOP);
        }
        resolved.pop();
        if target.starts_with(b"/") {
            resolved = leave_root()?;
        }
        pending.prepend(target)?;
    }
    Ok(resolved)
}

/// The target of `path` if it is a link. ELOOP for a link that `resolve` forbids.
fn read_link<'a>(dir: RawFd, path: &CStr, resolve: u64, target: &'a mut [u8]) -> Sys<Option<&'a [u8]>> {
    let link = openat2(dir, path, libc::O_PATH | libc::O_NOFOLLOW, 0, resolve)?;
    let length = raw::read_link(link, target);
    raw::close(link);
    let length = match length {
        // With an empty path, readlinkat(2) reports other kinds of files so.
        Err(Errno::ENOENT) => return Ok(None),
        Ok(_) if resolve & NO_SYMLINKS != 0 => return Err(Errno::ELOOP),
        length => length?,
    };
    // Only the kernel can tell a magic link from an ordinary one.
    match openat2(dir, path, libc::O_PATH, 0, resolve) {
        Ok(fd) => raw::close(fd),
        Err(Errno::ELOOP) => return Err(Errno::ELOOP),
        Err(_) => {}
    }
    Ok(target.get(..length))
}

/// The part of a path that is resolved: `.`, then names that are no links. A NUL follows it.
pub(crate) struct Resolved {
    bytes: [u8; PATH_BYTES],
    length: usize,
}

impl Resolved {
    fn root() -> Self {
        let mut bytes = [0; PATH_BYTES];
        bytes[0] = b'.';
        Self { bytes, length: 1 }
    }

    fn push(&mut self, name: &[u8]) -> Sys<()> {
        let end = self.length + 1 + name.len();
        *self.bytes.get_mut(end).ok_or(Errno::ENAMETOOLONG)? = 0;
        self.bytes[self.length] = b'/';
        self.bytes[self.length + 1..end].copy_from_slice(name);
        self.length = end;
        Ok(())
    }

    /// Removes the last name; false at the root.
    fn pop(&mut self) -> bool {
        let Some(slash) = self.bytes[..self.length].iter().rposition(|byte| *byte == b'/') else { return false };
        self.bytes[slash] = 0;
        self.length = slash;
        true
    }

    pub(crate) fn as_cstr(&self) -> Sys<&CStr> {
        CStr::from_bytes_until_nul(&self.bytes).map_err(|_| Errno::ENAMETOOLONG)
    }
}

/// The names that are still to be resolved, each after a slash. They fill the end of the buffer, which has room for a path and a link.
struct Pending {
    bytes: [u8; 2 * PATH_BYTES],
    start: usize,
}

impl Pending {
    fn empty() -> Self {
        Self { bytes: [0; 2 * PATH_BYTES], start: 2 * PATH_BYTES }
    }

    fn prepend(&mut self, path: &[u8]) -> Sys<()> {
        let start = self.start.checked_sub(path.len() + 1).ok_or(Errno::ENAMETOOLONG)?;
        self.bytes[start] = b'/';
        self.bytes[start + 1..self.start].copy_from_slice(path);
        self.start = start;
        Ok(())
    }

    /// The next name, and whether it is the last one.
    fn next_name(&mut self) -> Option<(&[u8], bool)> {
        let name = self.bytes.get(self.start + 1..)?.split(|byte| *byte == b'/').next()?;
        self.start += 1 + name.len();
        Some((name, self.start == self.bytes.len()))
    }
}

#[cfg(test)]
mod tests;
