//! The paths of the host that containers need. Running containers must not be replaced by ones that cannot start.

use std::collections::BTreeSet;

use orch_notice::Notice;
use orch_spec::model::{MountSource, ServiceSpec, StackSpec};

use serde::{Deserialize, Serialize};

use crate::wire::error::{ErrorCode, ErrorDetail};

/// The file name of Docker's socket. A bind never creates a folder of that name.
const DOCKER_SOCKET: &str = "/docker.sock";

/// A bind mount of a path in the client's project.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct LocalBind {
    /// Its service.
    pub service: String,
    /// Its source, an absolute path.
    pub path: String,
    /// Its path in the container.
    pub target: String,
    /// The service has placement constraints, so some nodes never run it.
    pub is_constrained: bool,
    /// A container of the stack can write to the path, or above or below it.
    #[serde(default)]
    pub is_written: bool,
    /// The client runs on another machine.
    #[serde(default)]
    pub is_remote: bool,
    /// In an answer: the deployed service has files that were sent for it.
    #[serde(default)]
    pub was_sent: bool,
}

/// Paths of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PathsQuery {
    /// Absolute paths.
    pub path: Vec<String>,
    /// Count a folder as empty exactly if all its entries are hidden, such as `.gitkeep`.
    #[serde(default)]
    pub skips_hidden: bool,
}

/// What is at a path of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum PathKind {
    /// Nothing.
    Missing,
    /// A folder without files, apart from placeholders such as `.gitkeep`.
    EmptyFolder,
    /// A file of length 0.
    EmptyFile,
    /// A folder with files, or a file with content.
    Data,
    /// A socket, a device or a pipe.
    Special,
}

/// A path of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PathView {
    /// What is there.
    pub kind: PathKind,
    /// The path is on a network file system.
    pub is_network: bool,
    /// Equal for nodes that share a kernel and see the same folder.
    pub identity: Option<u64>,
    /// Tells a local folder or file from a later one at its path. Links, renames and reboots do not change it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub folder_id: Option<u64>,
    /// The node has seen no container write to it. An older agent never says so.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unwritten: bool,
    /// A container has written to a file or folder that was at this path, and is no longer.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_lost_writes: bool,
}

/// The files of a node that a service mounts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct DigestQuery {
    /// The absolute paths of files and folders.
    pub paths: Vec<String>,
    /// The paths that containers may write to.
    pub writable: Vec<String>,
}

/// Digests of files. Each is null if there is no such file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct DigestsView {
    /// Of the names and contents of the files to which no container writes.
    pub unwritten: Option<u64>,
    /// Of the names of the other files.
    pub written: Option<u64>,
}

/// A folder with the data of a stack, on one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct FolderView {
    /// Its absolute path.
    pub path: String,
    /// The stack that writes to it.
    pub stack: String,
    /// The host name of the node; empty if there is only one.
    pub node: String,
}

/// A folder of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct FolderQuery {
    /// Its absolute path.
    pub path: String,
}

/// Moves a folder with its services.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct FolderMove {
    /// Its absolute path, which is the same on both nodes.
    pub path: String,
    /// The ID or host name of the new node.
    pub node: String,
}

/// The result of a move.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct FolderMoved {
    /// The host name of the former node; empty if the folder was on the new one already.
    pub from: String,
    /// The path that the former node's copy has now; empty if an earlier attempt has renamed it.
    pub former: String,
    /// Files and folders.
    pub files: u64,
    /// Bytes of all files.
    pub bytes: u64,
    /// What the services have left on the former node.
    #[cfg_attr(test, schemars(with = "Vec<String>"))]
    pub warnings: Vec<Notice>,
}

/// What a node has in a folder.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ReceivedFolder {
    /// Its content.
    pub summary: crate::node::VolumeSummary,
    /// The ID by which snapshots know it.
    pub data_id: Option<String>,
}

/// A folder that another node has a copy of.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct MovedFolder {
    /// Its absolute path.
    pub path: String,
    /// The digest of that copy.
    pub digest: String,
}

/// Paths that no node has.
#[derive(Debug, Default)]
pub struct MissingPaths {
    /// Absolute paths.
    pub paths: Vec<String>,
    /// More than one node was asked.
    pub has_several_nodes: bool,
}

impl MissingPaths {
    /// The paths that the only host lacks.
    #[must_use]
    pub fn on_this_host(paths: Vec<String>) -> Self {
        Self { paths, has_several_nodes: false }
    }
}

/// The paths that the services of a stack need.
pub fn required(spec: &StackSpec) -> Vec<String> {
    Vec::from_iter(spec.services.values().flat_map(of_service).collect::<BTreeSet<_>>())
}

/// Refuses to replace the containers of these services if one of them needs a `missing` path.
///
/// # Errors
/// For the first that does.
pub fn check<'a>(
    spec: &StackSpec,
    missing: &MissingPaths,
    replaced: impl IntoIterator<Item = &'a String>,
) -> Result<(), ErrorDetail> {
    let lacking = |name: &'a String| {
        Some((name, of_service(spec.services.get(name)?).find(|path| missing.paths.contains(path))?))
    };
    let Some((service, path)) = replaced.into_iter().find_map(lacking) else { return Ok(()) };
    let place = if missing.has_several_nodes { "any node" } else { "this host" };
    let text = format!("service {service}: {path} does not exist on {place}, so its containers stay as they are");
    Err(ErrorDetail::new(ErrorCode::Failed, text).with_hint(match path.ends_with(DOCKER_SOCKET) {
        true => "run `orch system docker-socket on`",
        false => "create it, or correct the path in the stack file",
    }))
}

/// The paths of the host without which a container of the service does not start.
fn of_service(service: &ServiceSpec) -> impl Iterator<Item = String> {
    let binds = service.volumes.iter().filter_map(|mount| match &mount.source {
        MountSource::Bind { path, create_host_path, .. } if !create_host_path || path.ends_with(DOCKER_SOCKET) => {
            Some(path.clone())
        }
        _ => None,
    });
    let devices = service.devices.iter().filter(|device| !device.is_cdi()).map(|device| device.source.clone());
    binds.chain(devices).chain(service.use_api_socket.then(|| format!("/var/run{DOCKER_SOCKET}")))
}
