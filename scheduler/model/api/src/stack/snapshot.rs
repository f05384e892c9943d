//! Snapshots of stacks, their backups, and the work on them.

pub mod step;

use std::collections::{BTreeMap, BTreeSet};

use orch_notice::Notice;
use serde::{Deserialize, Serialize};

use crate::stack::control::{ApplyRequest, ApplyResponse};
pub use crate::stack::snapshot_view::{SkippedMount, SnapshotView, SnapshotVolume};

/// The time to live of the stack copy of a verification: several renewals may fail while managers elect a leader.
pub const VERIFY_TTL_MS: u64 = 15_000;

/// Selects snapshots.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct SnapshotQuery {
    /// Those of this stack and its copies; none = all.
    pub stack: Option<String>,
}

/// A repository of backups, and the keys to it.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RepositoryAccess {
    /// An absolute path on the nodes, or `s3:https://HOST/BUCKET/PREFIX`; empty = that of the stack's `x-snapshots`, with its keys.
    pub repo: String,
    /// Its passphrase.
    pub passphrase: String,
    /// `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY`, `AWS_SESSION_TOKEN`, `AWS_DEFAULT_REGION` or `AWS_REGION`, and `CERTIFICATES`
    /// with the PEM of a private CA.
    #[serde(default)]
    pub credentials: BTreeMap<String, String>,
}

impl std::fmt::Debug for RepositoryAccess {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RepositoryAccess").field("repo", &self.repo).finish_non_exhaustive()
    }
}

impl RepositoryAccess {
    /// The key of the trusted certificates in `credentials`.
    pub const CERTIFICATES: &str = "CERTIFICATES";

    /// The passphrase in a file or a secret: as for restic, without the white space around it and a byte order mark.
    pub fn passphrase_in(content: &[u8]) -> String {
        String::from_utf8_lossy(content).trim_start_matches('\u{feff}').trim().to_owned()
    }

    /// The credentials in a secret: lines of `NAME=value`, and after them any trusted certificates in PEM.
    pub fn credentials_in(content: &[u8]) -> BTreeMap<String, String> {
        let text = Self::passphrase_in(content);
        let (text, pem) = text.split_at(text.find("-----BEGIN").unwrap_or(text.len()));
        let certificates = (!pem.is_empty()).then(|| (Self::CERTIFICATES.to_owned(), pem.to_owned()));
        let lines = text.lines().filter_map(|line| line.trim().trim_start_matches("export ").split_once('='));
        lines
            .map(|(name, value)| (name.trim().to_owned(), value.trim().trim_matches(['"', '\'']).to_owned()))
            .chain(certificates)
            .collect()
    }
}

/// Work on snapshots.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct SnapshotRequest {
    /// What to do.
    pub action: SnapshotAction,
    /// Check and plan, but change nothing.
    #[serde(default)]
    pub dry_run: bool,
}

/// What to do with snapshots. `STACK/NAME` names a snapshot of another stack.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum SnapshotAction {
    /// Take one. `before_up`: it is for `undo`.
    Create {
        name: Option<String>,
        #[serde(default)]
        force: bool,
        max_pause_ms: Option<u64>,
        #[serde(default)]
        before_up: bool,
        /// Stop the services that write to the data, and start them again afterwards. See [`WorkResult::can_stop_writers`].
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        stop: bool,
    },
    /// Remove snapshots, here or in a repository.
    Remove { names: Vec<String>, repository: Option<RepositoryAccess> },
    /// Return to one; without a name to the newest that `up` or a restore has taken. `rebuilt` names images that may stand in for
    /// lost ones, although they differ. `folders` has the paths of `x-snapshots.include` by key, for a stack that is down.
    Restore {
        name: Option<String>,
        #[serde(default)]
        data_only: bool,
        /// Also restore the volumes of other stacks, and after a loss the healthy ones.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        all: bool,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        rebuilt: Vec<String>,
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        folders: BTreeMap<String, String>,
    },
    /// Give the stack back the removed volumes with these IDs. With `whole`, it also returns to its version before its last removal.
    BringBack { ids: BTreeSet<String>, whole: bool },
    /// Discard the present data for that of a snapshot. The stack keeps its settings and images.
    Reset(ResetRequest),
    /// Apply a stack file, and fill the volumes that it creates; `now` = from the running original.
    Up { from: String, request: Box<ApplyRequest> },
    /// Send one to a repository.
    Push {
        name: String,
        repository: RepositoryAccess,
        #[serde(default)]
        force: bool,
    },
    /// Fetch one from a repository; `latest` = the newest of the stack's data. `strict`: fail if the repository lacks it, also if it is here.
    Pull {
        name: String,
        repository: RepositoryAccess,
        #[serde(default)]
        strict: bool,
    },
    /// Start a sealed stack copy on a backup, wait until it is ready, and remove it. With `keep` it stays for [`VERIFY_TTL_MS`], and the
    /// client renews that until it sends `EndVerify`.
    Verify {
        name: String,
        repository: RepositoryAccess,
        timeout_ms: Option<u64>,
        #[serde(default)]
        keep: bool,
    },
    /// Remove the copy that `Verify` has kept. `passed`: the client's own check has succeeded on the backup `name` from this `repo`.
    EndVerify { copy: String, repo: String, name: String, passed: bool },
    /// List those of a stack in a repository; without a stack, all.
    List { stack: Option<String>, repository: RepositoryAccess },
}

/// Puts the data of a stack back to a snapshot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ResetRequest {
    /// `NAME` or `STACK/NAME`.
    pub snapshot: String,
    /// The grace period of the containers that also write to data which stays, seconds. All others are killed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout: Option<i64>,
}

/// How far work is. A failure is the error of the request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct WorkView {
    /// Its id, by which it is awaited.
    pub id: String,
    /// What it does now, for people.
    pub step: String,
    /// Bytes of this step that are done.
    pub done: u64,
    /// Bytes of this step.
    pub total: u64,
    /// Set once it is over.
    pub result: Option<WorkResult>,
}

/// What work has done.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct WorkResult {
    /// The snapshots that it has taken, removed, restored, sent, fetched or listed.
    pub snapshots: Vec<SnapshotView>,
    /// Damage that it has passed over.
    #[cfg_attr(test, schemars(with = "Vec<String>"))]
    pub warnings: Vec<Notice>,
    /// There was nothing to do.
    pub is_unchanged: bool,
    /// The snapshot with the data that a restore has replaced.
    pub replaced: Option<SnapshotView>,
    /// The volumes that have got data, by key.
    pub filled: BTreeMap<String, String>,
    /// The changes of the stack.
    pub applied: Option<ApplyResponse>,
    /// For the dry run of a new snapshot: the services that write to its data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub writers: Option<BTreeSet<String>>,
    /// For the same: the leader carries out `stop`. One before 0.5.0 ignores it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub can_stop_writers: bool,
    /// The stack copy that a verification has kept.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copy: Option<String>,
    /// The repository that a push has created.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created_repository: Option<String>,
}

/// Renews a time to live.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RenewRequest {
    /// From now on, milliseconds.
    pub ttl_ms: u64,
    /// The index of the caller's `up`. A stack that was created later is another one, and is not found.
    pub since: Option<u64>,
}
