//! Releases: the versions of a stack, and the ways back.

use std::collections::{BTreeMap, BTreeSet};

use orch_spec::model::ServiceSpec;
use serde::{Deserialize, Serialize};

use crate::wire::word::words;

/// The releases of a stack.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ReleaseList {
    /// The present one first.
    pub releases: Vec<ReleaseView>,
    /// The release that `rollback` returns to.
    pub rollback: Option<u64>,
    /// What `undo` returns to.
    pub undo: Option<UndoView>,
    /// The IDs of the images that a rollback has taken back.
    pub taken_back_images: BTreeSet<String>,
    /// The services whose code is mounted from the project: a rollback does not bring their former code back.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub working_copies: BTreeSet<String>,
    /// The paths of the stack files of its last `up`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<String>,
    /// The repository of backups that those files name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repo: Option<String>,
}

/// One accepted change of a stack's specification or images.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ReleaseView {
    /// From 1, for each stack.
    pub number: u64,
    /// The log index at which it was made.
    pub index: u64,
    /// How it has ended.
    pub result: ReleaseState,
    /// Why it has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The kind of request that has made it.
    pub origin: ReleaseOriginView,
    /// RFC 3339.
    pub created_at: String,
    /// Who asked for it, as in events.
    pub initiator: String,
    /// The commit of the project's git checkout, with `+` if that had changes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// The snapshot of the data from before it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<String>,
    /// The former release whose version it has brought back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub returns_to: Option<u64>,
    /// The last ready release before it that has another version: where to go further back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub earlier: Option<u64>,
    /// The keys that it has changed, with their services and without their values.
    pub changes: Vec<String>,
    /// What it has made worse.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub consequences: Vec<crate::stack::control::ConsequenceView>,
}

impl ReleaseView {
    /// The keys of a service that it has changed; see [`ReleaseView::changes`], whose phrases are like `migrate, web: image`.
    pub fn changes_of(&self, service: &str) -> Vec<&str> {
        let phrases = self.changes.iter().filter_map(|phrase| phrase.split_once(": "));
        phrases.filter(|(names, _)| names.split(", ").any(|name| name == service)).map(|(_, key)| key).collect()
    }
}

words! {
    /// The kind of request that has made a release.
    ReleaseOriginView {
        Up = "up",
        ServiceUpdate = "service-update",
        /// A new content of a secret or config.
        SecretUpdate = "secret-update",
        AutoUpdate = "auto-update",
        /// A user's rollback, or the `failure_action` of an update.
        Rollback = "rollback",
        /// `snapshot restore` or `undo`.
        Restore = "restore",
    }
}

/// The result of a release.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum ReleaseState {
    /// It has none yet.
    #[default]
    Deploying,
    /// Every service was ready.
    Ready,
    /// A service did not become ready.
    Failed,
    /// Another command came first.
    Superseded,
}

impl ReleaseState {
    /// Its name in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Deploying => "deploying",
            Self::Ready => "ready",
            Self::Failed => "failed",
            Self::Superseded => "superseded",
        }
    }
}

/// A release with its services.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ReleaseDetail {
    /// As in the list.
    #[serde(flatten)]
    pub release: ReleaseView,
    /// Image IDs, by service.
    pub images: BTreeMap<String, String>,
    /// Specifications, by service.
    #[cfg_attr(test, schemars(with = "crate::wire::schema::Model"))]
    pub services: BTreeMap<String, ServiceSpec>,
}

/// What `undo` returns to.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct UndoView {
    /// The name of the snapshot.
    pub snapshot: String,
    /// When that was taken; RFC 3339.
    pub created_at: String,
    /// The release that the stack had then, if it is known.
    pub release: Option<u64>,
    /// It takes back a restore or another `undo`.
    pub is_redo: bool,
    /// Other snapshots that its user may mean, by the number of the release before which each was taken.
    pub others: BTreeMap<u64, String>,
    /// The name of the stack's newest snapshot, if that has newer data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub newer: Option<String>,
    /// If it takes back a removal: the name of the snapshot of the first removal in the week before.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub older: Option<String>,
}

/// Returns all services of a stack to a former release. Data stays.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct RollbackRequest {
    /// Its number; default: the last ready one that has another version.
    pub release: Option<u64>,
    /// Only plan it.
    pub dry_run: bool,
}
