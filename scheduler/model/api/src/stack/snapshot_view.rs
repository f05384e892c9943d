//! A snapshot as the API shows it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A snapshot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct SnapshotView {
    /// Its name.
    pub name: String,
    /// The original stack. Its copies share its snapshots.
    pub stack: String,
    /// The copy that has taken it.
    pub copy: Option<String>,
    /// `manual`, `up`, `restore`, `schedule` or `failover`.
    pub cause: String,
    /// RFC 3339.
    pub created_at: String,
    /// Bytes of its files, without holes. Reflinks and other snapshots may share them.
    pub bytes: u64,
    /// How long containers were frozen for it.
    pub paused_ms: u64,
    /// Its volumes.
    pub volumes: Vec<SnapshotVolume>,
    /// Image ids by service.
    pub images: BTreeMap<String, String>,
    /// The mounts that it lacks.
    pub skipped: Vec<SkippedMount>,
    /// The present volumes do not descend from it, so `keep` does not remove it. Only listings say so.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub other_data: bool,
    /// A node with its files is down or removed. Only listings say so.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub out_of_reach: bool,
    /// The repository of backups that its stack file names. Only listings say so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repo: Option<String>,
}

/// A volume in a snapshot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct SnapshotVolume {
    /// Its key in the file; `KEY@HOST` for one of a global service; `SERVICE.SLOT:PATH` for an anonymous one.
    pub key: String,
    /// The name of the volume, or the path of an included folder.
    pub name: String,
    /// Host name of the node that has it.
    pub node: String,
    /// Files and directories.
    pub files: u64,
    /// Their bytes.
    pub bytes: u64,
}

/// A mount that a snapshot lacks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct SkippedMount {
    /// The path of the host, the name of the volume, or `service NAME`.
    pub source: String,
    /// `bind`, `file_system`, `excluded` or `unreachable`; for a service `lost_source`.
    pub reason: String,
    /// It is a folder that no container has written to. Only the answer to a command that takes or restores the snapshot says so.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unwritten: bool,
}

impl SkippedMount {
    /// Whether the stack file leaves it out, by `x-snapshot: false`.
    pub fn is_excluded(&self) -> bool {
        matches!(self.reason.as_str(), "excluded")
    }
}
