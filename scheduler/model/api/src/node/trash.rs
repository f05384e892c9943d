//! Removed volumes that can still come back.

use serde::{Deserialize, Serialize};

/// A volume that a command has removed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct TrashedVolume {
    /// Tells it from other removed volumes of its name.
    pub id: String,
    /// The name that it had.
    pub name: String,
    /// It was an anonymous one.
    pub anonymous: bool,
    /// The stack that it was created for; empty if there was none, or that is not known.
    pub stack: String,
    /// The ID of its data, as in its stamp.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data: Option<String>,
    /// What has become of its files.
    pub state: TrashState,
    /// When it was removed, milliseconds since the epoch.
    pub removed_at: u64,
    /// How long ago that was by the clock of its node, milliseconds.
    pub removed_ms_ago: u64,
    /// When the trash erases it unless the disk gets short first, milliseconds since the epoch.
    pub expires_at: u64,
    /// Its size. Only the report of the disk use has that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
}

/// Where the files of a [`TrashedVolume`] are.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum TrashState {
    /// In the trash.
    #[default]
    Kept,
    /// In an anonymous volume that `up -V` has left behind. It stays until a prune.
    LeftBehind,
    /// Nowhere: less than a tenth of the disk was free.
    Erased,
}

impl TrashedVolume {
    /// How long the trash keeps it from now on, milliseconds.
    pub fn ms_left(&self) -> u64 {
        self.expires_at.saturating_sub(self.removed_at + self.removed_ms_ago)
    }

    /// Whether its files can come back.
    pub fn exists(&self) -> bool {
        self.state != TrashState::Erased
    }
}

/// Which of a stack's removed volumes are wanted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum TrashScope {
    /// Those that `undo` brings back. Only their nodes are asked.
    LastRemoval,
    /// All.
    All,
}

/// The removed volumes of a stack.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct StackTrash {
    /// In the order of their removal.
    pub volumes: Vec<StackTrashed>,
    /// The host names of the nodes that have not answered, and may have further ones.
    pub silent: Vec<String>,
    /// One of those nodes has a volume of the last removal.
    pub is_incomplete: bool,
    /// Only `run` has used the stack, so there is no version to return to.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_no_services: bool,
}

/// One of them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct StackTrashed {
    /// The volume.
    pub volume: TrashedVolume,
    /// The ID of its node.
    pub node: String,
    /// Its key in the last removal, if that is the next step of `undo`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub removed_as: Option<String>,
    /// The key of the stack's present volume whose place it would take.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replaces: Option<String>,
}

/// What is left of a stack after its removed data was erased.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Erased {
    /// The names of the volumes that were erased.
    pub volumes: Vec<String>,
    /// The names of the snapshots of `down -v` that were removed.
    pub snapshots: Vec<String>,
    /// The names of the stack's other snapshots, which stay.
    pub kept_snapshots: Vec<String>,
    /// The clients that were bound to the stack. One that had no other stack is revoked.
    pub clients: Vec<String>,
    /// The notifications that named the stack. One that named no other stack is removed.
    pub notifications: Vec<String>,
    /// The images with the default names of the stack's builds, which were removed.
    pub images: Vec<String>,
    /// What could not be erased.
    #[cfg_attr(test, schemars(with = "Vec<String>"))]
    pub warnings: Vec<orch_notice::Notice>,
}

/// What is left of a stack that is not deployed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct StackRemains {
    /// The name of the stack.
    pub name: String,
    /// Its named volumes.
    pub volumes: Vec<String>,
    /// The names of its snapshots.
    pub snapshots: Vec<String>,
    /// The repositories with its backups.
    pub repositories: Vec<String>,
    /// The folders that it has written to.
    pub folders: Vec<crate::node::host_paths::FolderView>,
    /// Its copies that have containers or volumes.
    pub copies: Vec<String>,
    /// The clients that are bound to it.
    pub clients: Vec<String>,
    /// The notifications that name it.
    pub notifications: Vec<String>,
    /// The names of the images that its erasure removes.
    pub own_images: Vec<String>,
}

/// Whose remains to list.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct RemainsQuery {
    /// Only this stack, also if it is deployed. The clients and notifications then include those of its copies.
    pub stack: Option<String>,
}
