//! What the leader asks of a node for snapshots, and what a node asks of its process for repositories.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::RepositoryAccess;
use crate::wire::error::ErrorDetail;

/// Files and bytes of volumes, by key.
pub type Sizes = BTreeMap<String, (u64, u64)>;

/// One step on a node. It ends when the caller disconnects. `id` names the folder of a snapshot.
/// An absolute path in place of the name of a volume means that folder of the host.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    /// Copy volumes. It reports `Waiting` before it freezes their containers and again when they are frozen, and goes on after `Continue`.
    /// The answer is a [`Taken`].
    Take { id: String, volumes: Vec<TakenVolume>, former: Option<String>, is_standing: bool, max_pause_ms: u64 },
    /// Let a `Take` go on.
    Continue { id: String },
    /// Check that volumes can get other data once the containers of `stack` have stopped. The answer names those that have files.
    /// `incoming` has the sizes of that data by their names, as far as they are known.
    Check {
        id: Option<String>,
        stack: Option<String>,
        volumes: Vec<String>,
        #[serde(default)]
        incoming: Sizes,
    },
    /// Fill a snapshot with copies of the volumes of another one.
    Copy { from: String, to: String, keys: Vec<String> },
    /// Exchange a volume with its folder in a snapshot. The answer is the size of the former data, if any.
    Exchange {
        id: String,
        key: String,
        volume: String,
        labels: BTreeMap<String, String>,
        is_anonymous: bool,
        keeps_files: bool,
        /// The node's assignment will hold the volume. That of a 0.2.0 manager does not.
        #[serde(default)]
        is_held: bool,
        /// Where the files are, if the snapshot has no copy of them.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        from: Option<orch_spec::RemovedVolume>,
    },
    /// Keep the volumes with these IDs in the trash until an exchange takes them.
    ReserveInTrash { ids: Vec<String> },
    /// The same for a folder of the host. The answer is an [`ExchangedFolder`].
    ExchangeFolder { id: String, key: String, path: String, keeps_files: bool },
    /// Check that the snapshot `from` has these volumes, and that they fit in place of the present data.
    CheckReset { from: String, volumes: Vec<ResetVolume> },
    /// Make a volume equal to its folder in the snapshot `from`, in place. The answer is an [`ExchangedFolder`].
    Reset {
        id: String,
        from: String,
        key: String,
        volume: String,
        labels: BTreeMap<String, String>,
        is_anonymous: bool,
    },
    /// Move a volume into a snapshot, if it has the data with this id. The answer is its size, if any.
    Collect { id: String, key: String, volume: String, data: Option<String> },
    /// Finish a part that the removal of its volume has moved into a snapshot. The answer is its size, if any.
    Measure { id: String, key: String },
    /// The answer has a [`HostPath`](orch_spec::copy::HostPath) for each of these paths.
    Look { paths: Vec<String> },
    /// Write labels into the folders of these ids. The answer has all folders with their labels.
    Survey { labels: BTreeMap<String, String> },
    /// Move the files of a removed volume from a replica into the trash. The volume had existed for `age_ms`.
    TrashReplica { id: String, volume: String, stack: String, age_ms: u64 },
    /// Remove a snapshot.
    Remove { id: String },
    /// The answer is the id of the state that a volume replica has, if any.
    ReplicaState { id: String },
    /// Fetch those of these images, by ID, that the node lacks. The answer is whether it has all of them.
    FetchImages { ids: Vec<String> },
    /// Work on a repository with these volumes of a snapshot. The answer is a [`RepositoryAnswer`].
    Repository { job: Box<RepositoryJob>, id: String, sizes: Sizes },
    /// Store or fetch these images of sent files. The answer is a [`RepositoryAnswer`]. Only the leader's own node gets this step.
    SentFiles { job: Box<RepositoryJob>, images: Vec<SentImage> },
    /// Store or fetch these images. The answer is a [`RepositoryAnswer`]. Only the leader's own node gets this step.
    Images { job: Box<RepositoryJob>, images: Vec<BackupImage> },
    /// Fail unless a registry gives this image to a client without a login. Only the leader's own node gets this step.
    FindInRegistry { reference: String },
}

/// An image that no registry has, in a backup.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct BackupImage {
    pub id: String,
    /// The name that a fetch gives it.
    pub name: Option<String>,
    /// A node has it, so a fetch only checks the backup.
    pub is_present: bool,
    /// The stack asks for a platform, which need not be that of the node.
    pub any_platform: bool,
}

/// An image with files that a client has sent for a stack.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SentImage {
    pub name: String,
    /// Its ID, if a node has it.
    pub present_id: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct TakenVolume {
    pub key: String,
    pub volume: String,
    /// If it does not exist, it is left out.
    pub is_optional: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ResetVolume {
    pub key: String,
    pub volume: String,
    /// Its files and bytes in the snapshot.
    pub size: (u64, u64),
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Taken {
    pub sizes: Sizes,
    pub paused_ms: u64,
    /// The data IDs of the folders of the host among them, by key.
    #[serde(default)]
    pub folder_ids: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ExchangedFolder {
    /// The size of the former data, if the snapshot has it.
    pub kept: Option<(u64, u64)>,
    pub data_id: Option<String>,
    /// Why it has not got the files of the snapshot, and what it has instead.
    pub failure: Option<String>,
}

/// One line of the answer to a [`Step`]. There is one at least each second.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StepReport {
    /// Bytes that are done, and all bytes.
    Progress(u64, u64),
    Waiting,
    Done(Value),
    Failed(ErrorDetail),
}

/// The state of a volume replica that changes start from.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ChangesQuery {
    pub base: Option<String>,
}

/// Work on a repository.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RepositoryJob {
    pub access: RepositoryAccess,
    /// The id that it must have.
    pub expected: Option<String>,
    pub action: RepositoryAction,
    /// By key, the folder and the index of each volume. The node fills this in.
    #[serde(default)]
    pub folders: BTreeMap<String, (PathBuf, PathBuf)>,
    /// The node has made the folders itself, and their links stand for files. The node fills this in.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub follows_links: bool,
}

impl RepositoryJob {
    /// A job as the leader sends it.
    #[must_use]
    pub fn new(access: RepositoryAccess, expected: Option<String>, action: RepositoryAction) -> Self {
        Self { access, expected, action, folders: BTreeMap::new(), follows_links: false }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RepositoryAction {
    /// List the backups of a stack, or all; with `name` only those of this name.
    List { stack: Option<String>, name: Option<String>, with_documents: bool, may_create: bool },
    /// Name the backup with this id as damaged if it lacks a pack.
    Verify { backup: String },
    /// Store the files of the volumes. Without any, it only shows that the node can write to the repository.
    Store { stack: String },
    /// Make a backup of stored volumes, in place of those with the ids `replaces`.
    Commit { backup: StoredBackup, volumes: Vec<Value>, replaces: Vec<String> },
    /// Fill the folders from the backup with this id.
    Fetch { backup: String },
    /// Let the passphrase of `new` open the repository, too.
    AddPassphrase { new: RepositoryAccess },
    /// Remove the passphrase of `former`, and all others that orch has added, except that of the job.
    RemoveOtherPassphrases { former: RepositoryAccess },
    /// Read all blocks, and remove the damaged ones.
    Repair,
    /// Remove backups by id. The space of expired ones is freed only if no other process uses the repository.
    Remove {
        backups: Vec<String>,
        #[serde(default)]
        are_expired: bool,
    },
}

impl RepositoryAction {
    /// Whether it goes on when its work is aborted. Its lock would keep other hosts out for half an hour.
    #[must_use]
    pub fn runs_to_its_end(&self) -> bool {
        matches!(self, Self::Remove { .. } | Self::Repair)
    }
}

/// A snapshot in a repository.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct StoredBackup {
    pub id: String,
    pub stack: String,
    pub name: String,
    pub cause: String,
    /// The id of the cluster or single host that has sent it.
    pub cluster: String,
    /// Milliseconds since the epoch.
    pub time: u64,
    /// `/snapshot.json`.
    pub document: String,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct RepositoryAnswer {
    /// The id of the repository.
    pub id: String,
    /// The job has created it.
    #[serde(default)]
    pub is_new: bool,
    pub backups: Vec<StoredBackup>,
    /// Why further backups cannot be listed.
    pub damage: Vec<String>,
    /// What `Store` has stored, for `Commit`.
    pub volumes: Vec<Value>,
    /// What `Fetch` has fetched.
    pub sizes: Sizes,
}
