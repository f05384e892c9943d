//! A container on a host without control groups: its processes are those of its PID namespace, and end with its first one.

use std::collections::BTreeSet;
use std::os::fd::AsFd;

use crate::identity::Identity;

/// The processes in the PID namespace of `first`.
pub(super) fn processes(first: Identity) -> BTreeSet<i32> {
    let namespace = |pid: i32| std::fs::read_link(format!("/proc/{pid}/ns/pid"));
    // Checked after reading: the pid may have been reused.
    let own = match (namespace(first.pid), first.exists()) {
        (Ok(own), true) => own,
        // It runs in the user namespace of a former agent.
        (Err(error), true) if error.kind() == std::io::ErrorKind::PermissionDenied => return [first.pid].into(),
        _ => return BTreeSet::new(),
    };
    let all = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = all.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter(|pid| namespace(*pid).is_ok_and(|other| other == own)).collect()
}

/// Kills all of them.
pub(super) fn kill(first: Identity) {
    if let Some(process) = first.open() {
        // It has just exited.
        let _ = crate::sys_descriptor::pidfd_signal(process.as_fd(), libc::SIGKILL);
    }
}
