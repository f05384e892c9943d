//! A node's machine: what it is, what takes its disk, and what `system doctor` finds.

use std::collections::BTreeMap;

use orch_notice::Notice;
use serde::{Deserialize, Serialize};

/// What the machine is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Info {
    /// The agent has just started, and lacks the names and routes of its containers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_assignment: bool,
    /// The file of the agent's executable has not been replaced since its start.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub runs_installed_executable: bool,
    /// Version of orch.
    pub version: String,
    /// Node id.
    pub node: String,
    /// Host name.
    pub hostname: String,
    /// `uname -r`.
    pub kernel: String,
    /// `linux/amd64`.
    pub platform: String,
    /// `v2`, `v1`, `hybrid`, or `none` if the agent cannot create control groups.
    pub cgroup: String,
    /// `overlay` or `copy`.
    #[serde(default)]
    pub storage: String,
    /// The agent belongs to an ordinary user.
    #[serde(default)]
    pub rootless: bool,
    /// How many users exist in the agent's user namespace; `None` for the host's root.
    #[serde(default)]
    pub user_ids: Option<u64>,
    /// Usable CPUs.
    pub cpus: u32,
    /// Bytes.
    pub memory: u64,
    /// Process id of the agent.
    pub agent_pid: u32,
    /// Where it keeps its state.
    pub data_dir: String,
    /// Containers by state.
    pub containers: BTreeMap<String, u32>,
    /// Images.
    pub images: u32,
    /// Problems of this host that affect containers, with their remedy.
    #[serde(default)]
    #[cfg_attr(test, schemars(with = "Vec<String>"))]
    pub warnings: Vec<Notice>,
    /// Devices that can be handed to containers, by their CDI names; `None` of an agent that hands none out.
    #[serde(default)]
    pub cdi_devices: Option<Vec<String>>,
    /// The host's interfaces that networks may have as `parent`; `None` where that is not known.
    #[serde(default)]
    pub parents: Option<Vec<String>>,
    /// Limits that have no effect on this host, by the names in [`crate::unenforced`], each with the reason.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unenforced: BTreeMap<String, String>,
    /// The log driver of containers that name none; `None` = `json-file`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_driver: Option<String>,
}

/// Disk use in bytes: (total, of which nothing refers to).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct DiskUse {
    /// Images, shared layers once.
    #[cfg_attr(test, schemars(with = "(u64, u64)"))]
    pub images: SpaceUse,
    /// Writable layers and logs.
    #[cfg_attr(test, schemars(with = "(u64, u64)"))]
    pub containers: SpaceUse,
    /// Volumes.
    #[cfg_attr(test, schemars(with = "(u64, u64)"))]
    pub volumes: SpaceUse,
    /// Entries of the build cache that no image needs, and cache mounts.
    #[serde(default)]
    #[cfg_attr(test, schemars(with = "(u64, u64)"))]
    pub build_cache: SpaceUse,
    /// Snapshots of stacks.
    #[serde(default)]
    pub snapshots: u64,
    /// The part of the images that only snapshots need. A worker does not know it.
    #[serde(default)]
    pub snapshot_images: u64,
    /// The removed volumes that can come back, with their sizes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub trash: Vec<super::trash::TrashedVolume>,
    /// Samples, and the logs of removed containers, which a prune removes.
    #[serde(default)]
    #[cfg_attr(test, schemars(with = "(u64, u64)"))]
    pub history: SpaceUse,
    /// The size of the disk of the data directory, and its free space. Agents before 0.4.0 do not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "Option<(u64, u64)>"))]
    pub disk: Option<DiskSize>,
    /// How many more files that disk can have. Absent if its file system has no such limit, and before 0.5.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub free_inodes: Option<u64>,
    /// What each container has written, by id, its log not counted.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub container_sizes: BTreeMap<String, u64>,
    /// Each volume, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub volume_sizes: BTreeMap<String, u64>,
}

/// The bytes that one type of objects takes. It is sent as a pair.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(u64, u64)", into = "(u64, u64)")]
pub struct SpaceUse {
    /// Of all these objects.
    pub total: u64,
    /// The part that nothing needs.
    pub reclaimable: u64,
}

impl From<(u64, u64)> for SpaceUse {
    fn from((total, reclaimable): (u64, u64)) -> Self {
        Self { total, reclaimable }
    }
}

impl From<SpaceUse> for (u64, u64) {
    fn from(bytes: SpaceUse) -> Self {
        (bytes.total, bytes.reclaimable)
    }
}

/// The bytes of a disk. It is sent as a pair.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(u64, u64)", into = "(u64, u64)")]
pub struct DiskSize {
    /// Used and free together.
    pub total: u64,
    /// What can still be written.
    pub free: u64,
}

impl From<(u64, u64)> for DiskSize {
    fn from((total, free): (u64, u64)) -> Self {
        Self { total, free }
    }
}

impl From<DiskSize> for (u64, u64) {
    fn from(bytes: DiskSize) -> Self {
        (bytes.total, bytes.free)
    }
}

/// The results of `system doctor`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct HostChecks {
    /// The name of the host that was checked.
    pub hostname: String,
    /// In the order in which they ran.
    pub findings: Vec<Finding>,
}

/// The result of one check of `system doctor`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Finding {
    /// Name of the check.
    pub check: String,
    /// Whether the host has passed it.
    pub ok: bool,
    /// The state of the host.
    pub found: String,
    /// The step that makes a failed check pass.
    pub remedy: String,
}

impl Finding {
    /// The beginning of the names of the checks that send probes.
    pub const PATH_PREFIX: &str = "path ";
}
