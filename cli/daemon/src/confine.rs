//! Takes all rights and files from a process that reads the bytes of strangers.

use std::io;
use std::path::Path;

use nix::errno::Errno;
use nix::unistd::{Gid, Uid, chroot, setgid, setgroups, setuid};
use rustix::thread::{CapabilitySet, CapabilitySets};

/// The user and group that own no file.
const UNPRIVILEGED_ID: u32 = 65_534;

/// `folder` becomes its root. The process must have one thread.
pub(crate) fn confine(folder: &Path) -> io::Result<()> {
    // In a static executable, this crate opens /dev/urandom at its first use.
    getrandom::u32()?;
    std::env::set_current_dir(folder)?;
    chroot(".")?;
    // A user namespace may forbid the first, and lack the id. Its root is no root of the host then.
    setgroups(&[]).or_else(|errno| if errno == Errno::EPERM { Ok(()) } else { Err(errno) })?;
    let changed = setgid(Gid::from_raw(UNPRIVILEGED_ID)).and_then(|()| setuid(Uid::from_raw(UNPRIVILEGED_ID)));
    changed.or_else(|errno| if errno == Errno::EINVAL { Ok(()) } else { Err(errno) })?;
    let none = CapabilitySet::empty();
    rustix::thread::set_capabilities(None, CapabilitySets { effective: none, permitted: none, inheritable: none })?;
    // Other processes of that user must not read its keys.
    nix::sys::prctl::set_dumpable(false)?;
    Ok(nix::sys::prctl::set_no_new_privs()?)
}
