//! The private network namespace. It is bound to a file in the user's mount namespace, and ends with that.

use std::io;
use std::path::{Path, PathBuf};

use nix::sched::{CloneFlags, unshare};
use nix::sys::statfs::{NSFS_MAGIC, statfs};

use crate::error::NetdError;
use crate::link::{LOOPBACK_INDEX, LinkBatch, LinkSocket};
use crate::namespace::Namespace;
use crate::nft::relayed::RELAY_MARK;
use crate::sysctl;

/// Its only route makes every address local. Any free number works.
const LOCAL_TABLE: u32 = 100;

pub(super) fn file(folder: &Path) -> PathBuf {
    folder.join("network")
}

/// Whether the private namespace is bound in this folder.
#[must_use]
pub fn exists(folder: &Path) -> bool {
    statfs(&file(folder)).is_ok_and(|found| found.filesystem_type() == NSFS_MAGIC)
}

/// Opens the namespace, and creates it when it is missing.
pub(crate) fn open(folder: &Path) -> Result<Namespace, NetdError> {
    let failed = || NetdError::system("create the private network namespace");
    if exists(folder) {
        return Namespace::open(&file(folder)).map_err(NetdError::system("open the private network namespace"));
    }
    let create = || {
        unshare(CloneFlags::CLONE_NEWNET).map_err(io::Error::from).map_err(failed())?;
        let mut links = LinkSocket::open().map_err(failed())?;
        let mut batch = LinkBatch::new();
        batch.set_up(LOOPBACK_INDEX, None);
        batch.deliver_marked(false, RELAY_MARK, LOCAL_TABLE, LOOPBACK_INDEX);
        links.send(batch).map_err(NetdError::first_link("route packets to the relay"))?;
        let mut batch = LinkBatch::new();
        batch.deliver_marked(true, RELAY_MARK, LOCAL_TABLE, LOOPBACK_INDEX);
        // The kernel may have no IPv6.
        let _ = links.send(batch);
        for name in ["net.bridge.bridge-nf-call-iptables", "net.bridge.bridge-nf-call-ip6tables"] {
            // With br_netfilter the relay's rules would see frames in the bridge, which then loses their socket.
            sysctl::write_if_there(name, "0")?;
        }
        // Last, so that a bound namespace is complete.
        Namespace::bind_current(&file(folder)).map_err(failed())
    };
    std::thread::scope(|scope| scope.spawn(create).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
