//! Settings below `/proc/sys/net`, in the calling thread's namespace.

use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::{fs, io};

use nix::mount::{MsFlags, mount};

/// A setting could not be written.
#[derive(Debug, thiserror::Error)]
#[error("cannot set {name} to `{value}`: {source}")]
pub struct SysctlError {
    /// Its name, with dots.
    pub name: String,
    /// The desired value.
    pub value: String,
    /// The kernel's answer.
    pub source: io::Error,
}

/// `net.ipv4.conf.eth0/1.rp_filter` → `/proc/sys/net/ipv4/conf/eth0.1/rp_filter`: as in sysctl(8), a slash in a name stands for a dot.
fn path(name: &str) -> PathBuf {
    let relative: String = name
        .chars()
        .map(|c| match c {
            '.' => '/',
            '/' => '.',
            other => other,
        })
        .collect();
    PathBuf::from("/proc/sys").join(relative)
}

/// An interface's name as part of a setting's name.
pub(crate) fn interface(name: &str) -> String {
    name.replace('.', "/")
}

/// Reads a setting; `None` when this kernel does not have it.
pub(crate) fn read(name: &str) -> Option<String> {
    fs::read_to_string(path(name)).ok().map(|text| text.trim_end().to_owned())
}

/// Writes a setting.
pub(crate) fn write(name: &str, value: &str) -> Result<(), SysctlError> {
    let written = match fs::write(path(name), value) {
        Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => match private_procfs() {
            Some(procfs) => {
                let below = path(name).strip_prefix("/proc").map(PathBuf::from).unwrap_or_default();
                fs::write(PathBuf::from(format!("/proc/self/fd/{}", procfs.as_raw_fd())).join(below), value)
            }
            None => Err(error),
        },
        written => written,
    };
    written.map_err(|source| SysctlError { name: name.into(), value: value.into(), source })
}

/// A procfs that is mounted in a temporary thread's mount namespace: containers without privileges have `/proc/sys` read-only.
fn private_procfs() -> Option<&'static fs::File> {
    static PROCFS: OnceLock<Option<fs::File>> = OnceLock::new();
    let open = || {
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).ok()?;
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_SLAVE | MsFlags::MS_REC, None::<&str>).ok()?;
        mount(Some("proc"), "/proc", Some("proc"), MsFlags::empty(), None::<&str>).ok()?;
        fs::File::open("/proc").ok()
    };
    PROCFS.get_or_init(|| std::thread::spawn(open).join().ok().flatten()).as_ref()
}

/// Writes a setting, if this kernel has it (IPv6 may be disabled).
pub(crate) fn write_if_there(name: &str, value: &str) -> Result<(), SysctlError> {
    match write(name, value) {
        Err(error) if error.source.kind() == io::ErrorKind::NotFound => Ok(()),
        outcome => outcome,
    }
}

/// Whether a name is a setting of the network namespace, and stays below `/proc/sys/net`.
pub(crate) fn is_network(name: &str) -> bool {
    name.starts_with("net.")
        && !name.split('.').any(|part| part.is_empty() || part.contains(".."))
        && !name.contains("//")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_network_namespace_settings_are_accepted() {
        assert!(is_network("net.ipv4.ip_unprivileged_port_start"));
        for name in ["kernel.core_pattern", "net..core", "net./../kernel.x", "net.a//..b", "net.ipv4.//.//.kernel"] {
            assert!(!is_network(name), "{name}");
        }
    }
}
