//! Descriptors and facts of the host that every launch uses.

use std::fs::File;
use std::os::fd::OwnedFd;
use std::sync::OnceLock;

use super::error::LaunchError;

/// Opened once per launcher.
#[derive(Debug)]
pub(super) struct Host {
    pub(super) null: OwnedFd,
    /// This executable: the reaper that is PID 1 of a container with `init`.
    pub(super) executable: OwnedFd,
    pub(super) last_capability: u32,
    /// Use only features of Linux 6.1.
    pub(super) is_old_kernel: bool,
    /// See [`super::empty_mounts`]; `None` if it cannot be created.
    pub(super) empty_mounts: OnceLock<Option<OwnedFd>>,
}

impl Host {
    pub(super) fn open() -> Result<Self, LaunchError> {
        let null = File::options().read(true).write(true).open("/dev/null");
        let last =
            std::fs::read_to_string("/proc/sys/kernel/cap_last_cap").ok().and_then(|text| text.trim().parse().ok());
        Ok(Self {
            null: null.map_err(|source| LaunchError::Host { what: "/dev/null", source })?.into(),
            executable: open("/proc/self/exe")?,
            // 40 is CAP_CHECKPOINT_RESTORE, the last since 5.9.
            last_capability: last.unwrap_or(40).min(63),
            is_old_kernel: false,
            empty_mounts: OnceLock::new(),
        })
    }
}

pub(super) fn open(what: &'static str) -> Result<OwnedFd, LaunchError> {
    File::open(what).map(OwnedFd::from).map_err(|source| LaunchError::Host { what, source })
}
