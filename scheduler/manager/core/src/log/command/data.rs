//! The commands on the data of stacks. The leader proposes most of them between its calls to nodes.

use std::collections::{BTreeMap, BTreeSet};

use orch_spec::id::NodeId;
use orch_spec::snapshot::Cause;
use serde::{Deserialize, Serialize};

use super::ApplyStack;
use crate::state::{CopiedFiles, KnownBackup, SnapshotPart, StackSnapshot, VolumeReplica};

/// See [`Command::Data`](super::Command::Data). `id` is that of a [`StackSnapshot`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DataCommand {
    /// Record a stack as it is, before its nodes copy its volumes. Without a name, the copies are for `up --from now`.
    Begin { id: String, stack: String, naming: Option<Naming> },
    /// The same before an `up`, with the data that the stack is about to take over. The stack need not exist.
    BeginWithAdopted { id: String, stack: String, adopted: Vec<SnapshotPart> },
    /// Record a folder that these nodes are about to fill for a stack.
    Reserve { id: String, stack: String, nodes: BTreeSet<NodeId> },
    /// The nodes have the volumes with these keys on disk. With `force`, it replaces a snapshot of its name.
    /// `folder_ids` has the data IDs of the included folders, which only their nodes know. `images` becomes
    /// [`further_images`](crate::SnapshotContent::further_images).
    Complete {
        id: String,
        paused_ms: u64,
        sizes: BTreeMap<String, CopiedFiles>,
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        folder_ids: BTreeMap<String, String>,
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        images: BTreeMap<String, String>,
        force: bool,
    },
    /// A reserved folder has the files of this snapshot from a repository. One without a name is not listed: it fills a stack copy.
    Import(Box<StackSnapshot>),
    /// A node lacks the folders of these records, and has these labels without one.
    Surveyed { node: NodeId, missing: BTreeSet<String>, found: Vec<StackSnapshot> },
    /// Remove listed snapshots, and records of removals.
    Remove { ids: BTreeSet<String> },
    /// Remove a folder that no job fills or uses any more.
    Abandon { id: String },
    /// A node has removed its folder.
    Forget { id: String, node: NodeId },
    /// Replace the containers of a stack, and hold the new ones until their volumes are exchanged.
    Restore(Box<RestoreStack>),
    /// The nodes have exchanged all volumes of a restore; `kept` has the sizes of the former data, by key.
    /// `folder_ids` as in `Complete`, for those that are filled. `is_incomplete`: a full disk has kept one from that.
    Exchanged {
        id: String,
        kept: BTreeMap<String, CopiedFiles>,
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        folder_ids: BTreeMap<String, String>,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_incomplete: bool,
    },
    /// A node has moved a volume into a snapshot; `None` = it did not have it.
    Collected { id: String, key: String, size: Option<CopiedFiles> },
    /// A replica has the data that these volumes, with these ids of their data, had on the node `from`.
    Replicated { replica: VolumeReplica, from: NodeId, volumes: BTreeMap<String, String> },
    /// The replica becomes the volume, if that is due.
    FailOver { volume: String },
    /// The schedule of a stack has run for the time `at`, with the repository of this id, or has failed.
    Scheduled { stack: String, at: u64, repository: Option<String>, error: Option<String> },
    /// The newest backup of a stack in a repository is this one, or there is none.
    BackedUp { stack: String, repo: String, newest: Option<KnownBackup> },
    /// These nodes have seen a repository have the snapshots of a stack with these times of creation. Without any, it no longer has them.
    InRepository { stack: String, repo: String, times: BTreeSet<u64>, seen_by: BTreeSet<NodeId> },
    /// A backup of a stack in a repository has damaged blocks, or those were taken out of it.
    Damaged { stack: String, repo: String, is_repaired: bool },
    /// A verification of a backup in the stack's repository has ended. `chosen` is the backup of a manual one; `latest` = that which was the newest at its start.
    Verified { stack: String, chosen: Option<String>, error: Option<String> },
    /// Set the time to live of a stack that has one, unless it was created after the entry `since`.
    Renew { stack: String, ttl_ms: u64, since: Option<u64> },
    /// Remove a stack with its volumes, if its time to live still ends `at` this time.
    Expire { stack: String, at: u64 },
    /// End all that was given to a stack which is gone, so that the next stack of its name starts without it.
    EndGrants { stack: String },
}

/// The options of a snapshot that will be listed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Naming {
    /// `None` = by cause and time.
    pub name: Option<String>,
    /// Why it is taken.
    pub cause: Cause,
    /// The new snapshot may replace a snapshot of this name.
    pub force: bool,
    /// For the snapshot of a removal: the keys of the stores that stay in place. Only those are copied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unremoved: Option<BTreeSet<String>>,
}

/// See [`DataCommand::Restore`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RestoreStack {
    /// The snapshot that is restored.
    pub source: String,
    /// The folder with copies of its volumes; for `up --from now` the same.
    pub id: String,
    /// The keys of those copies.
    pub copied: BTreeSet<String>,
    /// What gets the data.
    pub target: RestoreTarget,
}

/// What gets the data of a snapshot.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestoreTarget {
    /// A stack, whose data is replaced.
    Stack {
        name: String,
        /// The stack keeps its specification.
        data_only: bool,
        /// By the id of an image that no node has, that of an equal one.
        equal_images: BTreeMap<String, String>,
        /// The included folders of the user's stack file, by key.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        folders: BTreeMap<String, String>,
        /// The parts of the snapshot that are not restored, by key.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        spared: BTreeMap<String, Spared>,
        /// The present data is discarded.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        reset: Option<Reset>,
    },
    /// The volumes that this `up` creates.
    Up(Box<ApplyStack>),
}

/// The options of a restore that rewrites the volumes in place, and keeps nothing of their present data.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reset {
    /// The grace period of the containers that also write to data which stays, seconds.
    pub timeout: Option<i64>,
}

/// Why a restore leaves a volume its present data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Spared {
    /// Other data of the stack is lost, and this is not.
    Healthy,
    /// It has the data of this other stack.
    OfStack(String),
    /// The snapshot is that of a removal, which has left this data in place.
    Unremoved,
}

impl RestoreTarget {
    /// Whether the stack returns to the specification of a snapshot, too.
    pub fn takes_specification(&self, source: &StackSnapshot) -> bool {
        matches!(self, Self::Stack { name, data_only: false, .. } if source.taker() == *name)
            && !source.content.spec.services.is_empty()
    }

    /// The parts of the snapshot that are not restored, by key.
    pub(crate) fn spared(&self) -> &BTreeMap<String, Spared> {
        static NONE: BTreeMap<String, Spared> = BTreeMap::new();
        match self {
            Self::Stack { spared, .. } => spared,
            Self::Up(_) => &NONE,
        }
    }

    /// The options of a reset; `None` for any other restore.
    pub fn reset(&self) -> Option<Reset> {
        match self {
            Self::Stack { reset, .. } => *reset,
            Self::Up(_) => None,
        }
    }

    /// Whether only lost data is restored.
    pub(crate) fn is_after_loss(&self) -> bool {
        self.spared().values().any(|why| *why == Spared::Healthy)
    }

    /// The name of the stack.
    pub fn stack(&self) -> &str {
        match self {
            Self::Stack { name, .. } => name,
            Self::Up(request) => &request.spec.name,
        }
    }
}
