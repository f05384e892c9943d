//! The records of a stack's data: snapshots, restores, volume replicas, and the settings of a stack that concern them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use orch_notice::Notice;
use orch_spec::RemovedVolume;
use orch_spec::copy::CopyOf;
use orch_spec::id::NodeId;
use orch_spec::model::{FileObjectOrigin, FileObjectSpec, StackSpec};
use orch_spec::snapshot::{Cause, StoredPolicy};
use serde::{Deserialize, Serialize};

use super::network::CopiedFiles;

/// The settings of a stack beyond its services.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct StackData {
    /// What it is a copy of.
    pub copy: Option<CopyOf>,
    /// A person has allowed it to write to the bind mounts of its original.
    pub shares_binds: bool,
    /// When it is removed with its volumes, milliseconds since the epoch.
    pub expires_at: Option<u64>,
    /// Index of the entry that has created it with a time to live.
    pub expiring_since: u64,
    /// Full names of the volumes that snapshots leave out.
    pub excluded: BTreeSet<String>,
    /// The stack's `x-snapshots`.
    pub policy: Option<StoredPolicy>,
    /// The secrets that this names, by key.
    pub secrets: BTreeMap<String, FileObjectSpec>,
    /// Where the contents of the services' secrets came from, by key. Paths are relative, so that they fit every checkout.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secret_origins: BTreeMap<String, FileObjectOrigin>,
    /// The schedule has run, or is not due, up to this time; milliseconds since the epoch.
    pub scheduled_until: u64,
    /// The id of the repository that the schedule has used. The schedule begins no other one.
    pub repository: Option<String>,
    /// A client that is bound to stacks has chosen the `repo` of `policy`, and so can read the scheduled backups.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_bound_repo: bool,
    /// The digests of the last passphrases that the schedule has given up, the oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub former_passphrases: Vec<String>,
    /// Why the last run of the schedule has failed.
    pub snapshot_error: Option<String>,
    /// When an `up` has last changed the schedule or its repository, milliseconds since the epoch; 0 = not known.
    #[serde(skip_serializing_if = "is_zero")]
    pub scheduled_since: u64,
    /// A restore has brought the schedule back, and no `up` has confirmed it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hold: Option<ScheduleHold>,
    /// The stack is down, and has a record only for the containers of `run`. Its version is its last release, and its schedule rests.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_down: bool,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// What a schedule that a restore has brought back does not do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScheduleHold {
    /// The schedule's `keep` may be an older and smaller one.
    Removals,
    /// The stack comes from another cluster, which may still run it: see [`Hold::Restored`](super::Hold::Restored).
    Everything,
}

/// What the cluster knows of the backups of a stack. This record outlives the stack, as they do.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupRecord {
    /// The newest backup, by repository.
    pub newest: BTreeMap<String, KnownBackup>,
    /// How many runs of the schedule have failed in a row.
    pub failures: u32,
    /// When the last of them has ended, milliseconds since the epoch.
    pub failed_at: u64,
    /// When a backup in the stack's repository has last passed a verification, milliseconds since the epoch.
    pub verified_at: Option<u64>,
    /// When the last verification by schedule has ended, milliseconds since the epoch.
    pub verified_until: u64,
    /// Why the last verification of its newest backup has failed, until one succeeds.
    pub verify_error: Option<String>,
    /// When an admin has last erased the stack, milliseconds since the epoch. Earlier backups may be another owner's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub erased_at: Option<u64>,
    /// The repositories that the next push repairs first.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub damaged: BTreeSet<String>,
    /// The stack's included folders as the last snapshot or restore has found them, by path and node.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub folders: BTreeMap<String, BTreeMap<NodeId, KnownFolder>>,
    /// The nodes to which its included folders tie their services, by path.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub homes: BTreeMap<String, BTreeSet<NodeId>>,
}

/// Whose data a folder of the host has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownFolder {
    /// Tells it from a later folder at its path.
    pub id: String,
    /// [`SnapshotPart::origin`] of the data that a restore has put there.
    pub restored: Option<String>,
}

/// A backup in a repository.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownBackup {
    /// [`StackSnapshot::name`].
    pub name: String,
    /// [`StackSnapshot::created_at`].
    pub created_at: u64,
    /// [`SnapshotPart::origin`], by [`SnapshotPart::name`].
    pub data: BTreeMap<String, Option<String>>,
}

impl StackData {
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// Where the schedule of a stack stood at its `down`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PausedSchedule {
    /// [`StackData::policy`].
    pub policy: StoredPolicy,
    /// [`StackData::scheduled_until`].
    pub until: u64,
    /// [`StackData::snapshot_error`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// [`StackData::hold`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold: Option<ScheduleHold>,
}

/// A folder on some nodes with the files of volumes. The folder is recorded before it is made, and until it is gone.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct StackSnapshot {
    /// The name of the folder.
    pub id: String,
    /// The name for people, unique among the listed ones of `stack`; empty for a folder that is never listed.
    pub name: String,
    /// The original stack, whose copies share its snapshots.
    pub stack: String,
    /// The copy that has taken it.
    pub copy: Option<String>,
    /// Why it was taken.
    pub cause: Cause,
    /// Milliseconds since the epoch.
    pub created_at: u64,
    /// Index of the entry that has named it. Clocks may step back.
    pub named: u64,
    /// How long its containers were frozen, milliseconds.
    pub paused_ms: u64,
    pub phase: SnapshotPhase,
    /// The stack at that time.
    pub content: Arc<SnapshotContent>,
    /// The volumes and included folders.
    pub parts: Vec<SnapshotPart>,
    /// The volumes that a node has yet to move into the listed snapshot: those of a removal, or the former data of a restore on a node
    /// that is down. They then join `parts`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub awaited: Vec<SnapshotPart>,
    /// For the snapshot of a restore: the included folders whose former files have stayed on another node, and are still there.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub left_folders: Vec<SnapshotPart>,
    /// For the snapshot of a restore: what its client is to learn. Another leader may be the one that answers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restored: Option<RestoreSummary>,
    /// For the snapshot of a `down -v` or `rm -v`: the keys of the stores that this command has left in place.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unremoved: Option<BTreeSet<String>>,
    /// For such a snapshot since 0.5: no newer one pushes it out before this time, milliseconds since the epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kept_until: Option<u64>,
    /// For a replica: the removed volumes, by name, whose own node has lost their data. They go to the trash when the replica goes.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub last_copies: BTreeMap<String, LastCopy>,
    /// The nodes that may have its folder.
    pub nodes: BTreeSet<NodeId>,
    /// The snapshot comes from a repository, or from a label on a worker's disk. Only a person restores or removes it.
    pub is_imported: bool,
    /// Another cluster has sent it to the repository that it comes from.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_foreign: bool,
    /// The repositories in which it was last seen.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub repos: BTreeMap<String, Sighting>,
    /// Its stack was erased since. A bound client of a later stack with that name must not get it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_of_erased_stack: bool,
    /// The record comes from a backup of the cluster.
    pub may_be_gone: bool,
    /// [`StackData::repository`], for the next `up` after a `down`.
    pub repository: Option<String>,
    /// [`StackData::has_bound_repo`], for the `x-snapshots` in `content`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_bound_repo: bool,
}

/// See [`StackSnapshot::last_copies`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LastCopy {
    /// The node of the replica.
    pub node: NodeId,
    /// How long the volume had existed, milliseconds.
    pub age_ms: u64,
}

/// What a restore has begun.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoreSummary {
    /// The ID of the snapshot that has the data.
    pub source: String,
    /// The volumes that get data, by key.
    pub filled: BTreeMap<String, String>,
    /// The warnings of its plan.
    pub warnings: Vec<Notice>,
    /// For how long containers may have written to the data that it has replaced, milliseconds; `None` = unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replaced_age_ms: Option<u64>,
    /// The IDs of the snapshots that have what is older than that.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub replaced_sources: BTreeSet<String>,
}

/// The phase of a [`StackSnapshot`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SnapshotPhase {
    /// The leader fills the snapshot with copies. The snapshot is removed when that work ends early, or another manager leads.
    #[default]
    Filling,
    /// The snapshot's folders are being exchanged with volumes.
    Exchanging,
    /// Volumes have yet to be moved into the snapshot, which may have the only copy of their data.
    Collecting,
    /// Complete, on disk, and listed.
    Ready,
    /// The replica of volumes.
    Replica,
    /// The nodes remove the snapshot's folders.
    Removing,
}

/// A stack without its files.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SnapshotContent {
    /// The stack's specification, with secrets.
    pub spec: Arc<StackSpec>,
    /// Paths of its files.
    pub files: Vec<String>,
    /// Numbers of replicas, by service.
    pub replicas: BTreeMap<String, u32>,
    /// Services of profiles whose containers had failed.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub failed_tools: BTreeSet<String>,
    /// Jobs that had completed, so that its data has what they did.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub completed_jobs: BTreeSet<String>,
    /// All one-shot services that had completed, whatever they mount. A reset does not run them again.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub completed_services: BTreeSet<String>,
    /// The services whose shared `pre_start` steps had completed on its data. A restore does not run them again.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub prepared_services: BTreeSet<String>,
    /// The host names under which its replicas have written the data, by replica.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub host_names: BTreeMap<String, String>,
    /// Image ids, by service.
    pub images: BTreeMap<String, String>,
    /// IDs of the images that services mount or use in `pre_start` steps, by name. The name may mean another image by now.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub further_images: BTreeMap<String, String>,
    /// References by which a registry has the `images`, by id. Only backups have them.
    pub digests: BTreeMap<String, String>,
    /// Layers, settings and platform of these images, by id. Only backups have them.
    pub essentials: BTreeMap<String, String>,
    /// The mounts that are not in the snapshot.
    pub skipped: BTreeMap<String, SkipReason>,
    /// The services that are not in it, because they share the namespaces or volumes of a removed one.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub left_out: BTreeSet<String>,
}

impl SnapshotContent {
    /// Lets a restore run all jobs and steps again.
    pub fn forget_completed(&mut self) {
        self.completed_jobs.clear();
        self.completed_services.clear();
        self.prepared_services.clear();
    }

    /// Whether both are of one version of a stack, whatever its jobs and tools have done since.
    pub fn is_same_version(&self, other: &Self) -> bool {
        let version = |content: &Self| Self {
            failed_tools: BTreeSet::new(),
            completed_jobs: BTreeSet::new(),
            completed_services: BTreeSet::new(),
            prepared_services: BTreeSet::new(),
            further_images: BTreeMap::new(),
            host_names: BTreeMap::new(),
            ..content.clone()
        };
        version(self) == version(other)
    }
}

/// Why a mount is not in a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SkipReason {
    /// A writable path of the host.
    Bind,
    /// A volume with `driver_opts`.
    FileSystem,
    /// `x-snapshot: false`.
    Excluded,
    /// A volume that no service uses, and that cannot be read.
    Unreachable,
}

/// One volume of a snapshot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotPart {
    /// The volume's key in the file; `KEY@HOST` for one of the volumes of a global service; `SERVICE.SLOT:PATH` for an anonymous one.
    pub key: String,
    /// The name of the volume that it was taken from, or the path of an included folder.
    pub name: String,
    /// The node that has it.
    pub node: NodeId,
    /// That node's host name.
    pub hostname: String,
    /// The id of the volume's data; `None` = it is not known to have any.
    pub data: Option<String>,
    /// The first id of the data that a restore has put into the volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored: Option<String>,
    /// `None` until the files are there.
    pub size: Option<CopiedFiles>,
    /// Where its files are, if they are those of a removed volume. No listed snapshot has such a part.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub removed: Option<RemovedVolume>,
}

/// Volumes that are being exchanged with the folders of a snapshot. No container is created with them until that is over.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restoring {
    /// The stack that waits.
    pub stack: String,
    /// Why.
    pub kind: RestoreKind,
    /// The volumes.
    pub exchanges: Vec<Exchange>,
    /// For a reset: the ID of the snapshot from which the nodes rewrite the volumes. Its folders stay until that is over.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reset_from: Option<String>,
}

/// The purpose of a [`Restoring`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestoreKind {
    /// The containers are replaced. The snapshot keeps the former data, unless this is a reset.
    Restore,
    /// `up --from`: only new volumes get files.
    Fill,
    /// A replica becomes the volume.
    Failover,
}

/// One volume that gets the files of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exchange {
    /// [`SnapshotPart::key`].
    pub key: String,
    /// The name of the volume.
    pub volume: String,
    /// The node with the files.
    pub node: NodeId,
    /// [`SnapshotPart::origin`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<String>,
    /// [`SnapshotPart::removed`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub removed: Option<RemovedVolume>,
}

/// When a repository had a snapshot, and which nodes saw it there.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Sighting {
    /// Milliseconds since the epoch.
    pub at: u64,
    /// The nodes that have opened the repository.
    pub nodes: BTreeSet<NodeId>,
}

impl StackSnapshot {
    /// The stack that has taken it.
    pub fn taker(&self) -> String {
        self.copy.as_ref().map_or_else(|| self.stack.clone(), |copy| format!("{}-{copy}", self.stack))
    }

    /// The volumes that nodes have yet to move into it.
    pub fn uncollected(&self) -> impl Iterator<Item = &SnapshotPart> {
        self.parts.iter().filter(|part| part.size.is_none() && !self.is_listed()).chain(&self.awaited)
    }

    /// Whether commands see it.
    pub fn is_listed(&self) -> bool {
        self.phase == SnapshotPhase::Ready
    }
}

impl SnapshotPart {
    /// Its name with its host, as [`SnapshotContent::skipped`] has one that cannot be read.
    pub(crate) fn place(&self) -> String {
        format!("{}@{}", self.name, self.hostname)
    }

    /// Whether it is a folder of the host.
    pub fn is_folder(&self) -> bool {
        self.name.starts_with('/')
    }

    /// Service, slot and path of an anonymous volume.
    pub fn anonymous(&self) -> Option<(&str, u32, &str)> {
        parse_anonymous(&self.key)
    }
}

fn parse_anonymous(key: &str) -> Option<(&str, u32, &str)> {
    let (task, path) = key.split_once(':')?;
    let (service, slot) = task.rsplit_once('.')?;
    Some((service, slot.parse().ok()?, path))
}

impl Exchange {
    /// See [`SnapshotPart::anonymous`].
    pub(crate) fn anonymous(&self) -> Option<(&str, u32, &str)> {
        parse_anonymous(&self.key)
    }

    /// Whether a folder of the host gets the files.
    pub fn is_folder(&self) -> bool {
        self.volume.starts_with('/')
    }

    /// Whether the volume is an anonymous one.
    pub fn is_anonymous(&self) -> bool {
        self.anonymous().is_some()
    }

    /// Whether the record of the volume names one node for its data.
    pub fn is_pinned(&self) -> bool {
        !self.key.contains([':', '@']) && !self.is_folder()
    }
}

impl SnapshotContent {
    /// The images with files of the project that its services mount. No registry has them.
    pub fn sent_files(&self) -> impl Iterator<Item = &String> {
        let used = self.spec.services.iter().filter(|(name, _)| self.replicas.get(*name) != Some(&0));
        used.flat_map(|(_, service)| service.further_images()).filter(|image| orch_spec::sent_files::is_image(image))
    }
}
