//! Records of networks, sandboxes and the cluster, for the next agent: a file each in the run directory, which a reboot empties together
//! with the kernel. A record is written before the kernel is changed and removed afterwards, so that everything a killed agent left
//! incomplete has one.
//!
//! Nothing is fsynced: a crash that loses a file loses the kernel's objects too.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::NetdError;
use crate::model::config::{Endpoint, NetworkConfig, PublishedPort, SandboxConfig};

/// A network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NetworkRecord {
    pub(crate) config: NetworkConfig,
    /// Name of its bridge.
    pub(crate) bridge: String,
    /// MTU in bytes, chosen when the network was created.
    pub(crate) mtu: u32,
    /// The MTU of the host's default route in bytes, if it is smaller. It limits only packets that leave the network.
    #[serde(default)]
    pub(crate) outward_mtu: Option<u32>,
    /// The parent of a LAN is a VLAN that netd created. It is deleted with the last network that uses it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) made_parent: bool,
}

/// The numbers by which this node identifies its peers in marks and routing tables. A peer keeps its number; on other nodes it has another
/// one.
pub(crate) type NodeNumbers = BTreeMap<IpAddr, u16>;

/// A sandbox.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SandboxRecord {
    pub(crate) config: SandboxConfig,
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) ports: Vec<PublishedPort>,
    /// False while it is being created. If its agent is killed meanwhile, the sandbox is removed: the caller never got it.
    pub(crate) complete: bool,
}

impl SandboxRecord {
    /// Its addresses.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.endpoints.iter().flat_map(Endpoint::addresses)
    }
}

/// The run directory.
#[derive(Debug)]
pub(crate) struct RunDir {
    root: PathBuf,
}

impl RunDir {
    pub(crate) fn new(root: &Path) -> RunDir {
        RunDir { root: root.to_owned() }
    }

    /// The directory of namespace files.
    pub(crate) fn namespaces(&self) -> PathBuf {
        self.root.join("netns")
    }

    pub(crate) fn namespace(&self, sandbox: &str) -> PathBuf {
        self.namespaces().join(sandbox)
    }

    pub(crate) fn networks(&self) -> PathBuf {
        self.root.join("networks")
    }

    /// By bridge, as network ids may contain characters that file names cannot.
    pub(crate) fn network(&self, bridge: &str) -> PathBuf {
        self.networks().join(format!("{bridge}.json"))
    }

    /// The desired state of the cluster.
    pub(crate) fn cluster(&self) -> PathBuf {
        self.root.join("cluster.json")
    }

    /// Its changes since that was written.
    pub(crate) fn cluster_changes(&self) -> PathBuf {
        self.root.join("cluster-changes.jsonl")
    }

    /// The socket of WireGuard in user space.
    pub(crate) fn tunnel_socket(&self) -> PathBuf {
        self.root.join("tunnel.sock")
    }

    /// The changes of the host's forwarding.
    pub(crate) fn forwarding(&self) -> PathBuf {
        self.root.join("forwarding.json")
    }

    /// The ports of the ingress.
    pub(crate) fn proxy_ports(&self) -> PathBuf {
        self.root.join("proxy-ports.json")
    }

    pub(crate) fn sandboxes(&self) -> PathBuf {
        self.root.join("sandboxes")
    }

    pub(crate) fn sandbox(&self, sandbox: &str) -> PathBuf {
        self.sandboxes().join(format!("{sandbox}.json"))
    }

    /// Creates the directories.
    pub(crate) fn create(&self) -> Result<(), NetdError> {
        for path in [self.namespaces(), self.networks(), self.sandboxes()].into_iter().filter(|path| !path.is_dir()) {
            std::fs::create_dir_all(&path).map_err(NetdError::system(format!("create {}", path.display())))?;
        }
        Ok(())
    }

    /// Removes the directories that are empty.
    pub(crate) fn remove(&self) {
        for path in [self.namespaces(), self.networks(), self.sandboxes(), self.root.clone()] {
            let _ = std::fs::remove_dir(path);
        }
    }
}

/// Replaces a record atomically.
pub(crate) fn write<T: Serialize>(path: &Path, record: &T) -> Result<(), NetdError> {
    write_bytes(path, &encode(path, record)?)
}

pub(crate) fn encode<T: Serialize>(path: &Path, record: &T) -> Result<Vec<u8>, NetdError> {
    serde_json::to_vec(record).map_err(|error| write_error(path, error.into()))
}

pub(crate) fn write_bytes(path: &Path, bytes: &[u8]) -> Result<(), NetdError> {
    let temporary = path.with_extension("new");
    std::fs::write(&temporary, bytes)
        .and_then(|()| std::fs::rename(&temporary, path))
        .map_err(|it| write_error(path, it))
}

fn write_error(path: &Path, error: io::Error) -> NetdError {
    NetdError::system(format!("write the record {}", path.display()))(error)
}

/// Removes a record. A missing one is ignored.
pub(crate) fn remove(path: &Path) -> Result<(), NetdError> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(NetdError::system(format!("remove the record {}", path.display()))(error))
        }
        _ => Ok(()),
    }
}

/// One record; `None` if it is missing or unreadable.
pub(crate) fn read<T: DeserializeOwned>(path: &Path) -> Option<T> {
    decode(path, Ok(std::fs::read(path).ok()?))
}

/// All readable records of a directory.
pub(crate) fn read_all<T: DeserializeOwned>(directory: &Path) -> Vec<T> {
    let Ok(entries) = std::fs::read_dir(directory) else { return Vec::new() };
    let mut paths: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    paths.sort();
    let is_record = |path: &&PathBuf| path.extension().is_some_and(|extension| extension == "json");
    paths.iter().filter(is_record).filter_map(|path| decode(path, std::fs::read(path))).collect()
}

/// An unreadable record (damaged, or a file of another program) is logged and removed; its objects are then leftovers.
pub(crate) fn decode<T: DeserializeOwned>(path: &Path, bytes: io::Result<Vec<u8>>) -> Option<T> {
    match bytes.and_then(|bytes| serde_json::from_slice(&bytes).map_err(io::Error::from)) {
        Ok(record) => Some(record),
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "removed an unreadable record: its network objects are treated as leftovers");
            let _ = std::fs::remove_file(path);
            None
        }
    }
}
