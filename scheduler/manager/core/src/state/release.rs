//! The releases of stacks.

use std::collections::{BTreeMap, BTreeSet};

use orch_spec::model::NetworkSpec;
use orch_spec::request::MountedFiles;
use serde::{Deserialize, Serialize};

use super::revision::RevisionId;
use super::rollout::PreviousVersion;
use super::stack_data::StackData;
use super::tracked::OpenRequest;
use crate::consequence::Consequence;

/// The releases of one stack. They outlive its `down`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Releases {
    /// Those that are kept, the present one last.
    pub kept: Vec<Release>,
    /// How many it has had.
    pub count: u64,
    /// The ID of a snapshot that was taken for the next change, and the log's time of its end.
    pub fresh_snapshot: Option<(String, u64)>,
    /// The ID of the snapshot from before a later change that made no release: a restore of data alone, or `up --snapshot` of the same file.
    pub later_snapshot: Option<String>,
    /// The service whose new version a `run` has migrated the data to, and the ID of the snapshot from before.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub before_run: Option<(String, String)>,
    /// By service, the mounted files with which a migration has last run.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub migrated_files: BTreeMap<String, MigratedFiles>,
    /// The IDs of the snapshots from before a migration had other files, each with the log's time until which it stays.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub before_migrations: BTreeMap<String, u64>,
    /// The last of them that has become a step of `undo` by an edit of those files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub before_edit: Option<String>,
    /// The ID of the last restore that was an `undo`.
    pub last_undo: Option<String>,
    /// What the stack had beside its services at its last `down`.
    pub data: StackData,
    /// The paths of its stack files at that time.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<String>,
    /// `down -v` has removed its data, and no release has followed.
    pub is_reset: bool,
    /// The last release stays although `is_reset`: a restore must not lift its restrictions.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keeps_last: bool,
    /// The services of the present release that a user has removed since the last step that `undo` can take back.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub removed: BTreeSet<String>,
    /// The last writes of Swarm's clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub series: Option<Series>,
}

/// The files of the host that a migration has run with.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MigratedFiles {
    /// Their digests.
    pub files: MountedFiles,
    /// The log's time of the first `up` with them.
    pub since: u64,
}

/// Writes of different services that have followed one another closely, as those of `docker stack deploy` do.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Series {
    /// See [`PutService::connection`](crate::PutService::connection).
    pub connection: u32,
    /// The services, changed or not.
    pub services: BTreeSet<String>,
    /// The time of the last write, milliseconds since the epoch.
    pub written_at: u64,
    /// The number of the release that they have made.
    pub release: Option<u64>,
}

/// One accepted change of a stack's specification or images.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Release {
    /// From 1, for each stack.
    pub number: u64,
    /// The log index of its entry.
    pub index: u64,
    /// Milliseconds since the epoch.
    pub created_at: u64,
    /// See [`Event::initiator`](super::Event::initiator).
    pub initiator: String,
    /// What has made it.
    pub origin: ReleaseOrigin,
    /// The commit of the project's checkout.
    pub source: Option<String>,
    /// The ID of the snapshot of the data from before it.
    pub snapshot: Option<String>,
    /// The keys that it has changed, without their values.
    pub changes: Vec<String>,
    /// What it has made worse.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub consequences: Vec<Consequence>,
    /// How it has ended.
    pub result: ReleaseResult,
    /// It was ready, and has failed at this time of the log for its server errors.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revised_at: Option<u64>,
    /// It has failed only after the default limit. A slow start may yet succeed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_overdue: bool,
    /// The version of each service.
    pub services: BTreeMap<String, PreviousVersion>,
    /// Their networks, by key.
    pub networks: BTreeMap<String, NetworkSpec>,
    /// The paths of its included folders, by key.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub folders: BTreeMap<String, String>,
    /// The services that it has changed, and those that its predecessors have changed without becoming ready.
    pub unproved: BTreeSet<String>,
    /// The services that have run to completion in it.
    pub completed: BTreeSet<String>,
    /// The services with a profile that still ran when it was left, each with whether it is known to be a server.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub running_profiles: BTreeMap<String, bool>,
    /// The former release whose version it has brought back.
    pub returns_to: Option<u64>,
    /// For a rollback: the release from which its version has come back by rollbacks alone.
    pub first_of_version: Option<u64>,
    /// A rollback or a restore has gone back over it.
    pub is_taken_back: bool,
    /// The stack is rolled back if it fails.
    pub rolls_back: bool,
    /// The release fails unless it is ready by this time of the log.
    pub deadline: Option<u64>,
}

/// What has made a [`Release`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReleaseOrigin {
    /// A stack file.
    #[default]
    Up,
    /// `service update`.
    ServiceUpdate,
    /// A new content of a secret or config.
    SecretUpdate,
    /// `x-auto-update`.
    AutoUpdate,
    /// A user's rollback of the stack or a service, or that of `up --rollback`.
    Rollback,
    /// The `failure_action` of an update.
    FailureAction,
    /// `snapshot restore` or `undo`.
    Restore,
}

impl ReleaseOrigin {
    pub(crate) fn is_way_back(self) -> bool {
        matches!(self, Self::Rollback | Self::FailureAction | Self::Restore)
    }
}

/// How a [`Release`] has ended.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReleaseResult {
    /// The release has no result yet.
    Deploying(Box<OpenRequest>),
    /// Every service was ready.
    Ready,
    /// With the first reason.
    Failed(String),
    /// Another command came before its result.
    #[default]
    Superseded,
}

impl Release {
    /// Whether every service was ready.
    pub fn is_ready(&self) -> bool {
        self.result == ReleaseResult::Ready
    }

    /// Whether it has no result yet.
    pub fn is_deploying(&self) -> bool {
        matches!(self.result, ReleaseResult::Deploying(_))
    }
}

impl Releases {
    /// The last one.
    pub fn present(&self) -> Option<&Release> {
        self.kept.last()
    }

    /// Whether a rollback can bring back this specification of a service.
    pub fn remembers(&self, service: &str, revision: RevisionId) -> bool {
        self.kept
            .iter()
            .any(|release| release.services.get(service).is_some_and(|version| version.revision == revision))
    }

    /// The last ready one before the present one that was not taken back, and the one that followed it.
    pub fn last_ready(&self) -> Option<(&Release, &Release)> {
        self.ready_steps().next()
    }

    /// All such pairs, the newest first.
    pub(crate) fn ready_steps(&self) -> impl Iterator<Item = (&Release, &Release)> {
        self.steps().rev().filter(|(left, _)| left.is_ready() && !left.is_taken_back)
    }

    /// The pair of the release that the last ready one has only been rolled back to. An attempt in between may have damaged the data.
    pub fn first_attempt(&self) -> Option<(&Release, &Release)> {
        let number = self.last_ready()?.0.first_of_version?;
        self.steps().find(|(left, _)| left.number == number)
    }

    fn steps(&self) -> impl DoubleEndedIterator<Item = (&Release, &Release)> {
        self.kept.windows(2).map(|pair| (&pair[0], &pair[1]))
    }

    /// The images that were new in a release which was taken back, and that the present one does not have: service, image ID, release.
    pub fn taken_back_images(&self) -> impl Iterator<Item = (&String, &String, &Release)> {
        let taken_back = self.kept.iter().enumerate().rev().filter(|(_, release)| release.is_taken_back);
        taken_back.flat_map(move |(place, release)| {
            let others = move || self.kept[..place].last().into_iter().chain(self.present());
            release.services.iter().filter_map(move |(name, version)| {
                let has_it =
                    |other: &Release| other.services.get(name).is_some_and(|same| same.image_id == version.image_id);
                (!version.image_id.is_empty() && !others().any(has_it)).then_some((name, &version.image_id, release))
            })
        })
    }
}
