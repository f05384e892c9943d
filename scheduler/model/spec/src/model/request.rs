//! Parts of requests that the API sends and the log stores alike. Their encoding is that of log entries.

mod change;
mod effect;
mod goal;
mod selection;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::model::id::TaskId;

pub use self::change::{Change, Precondition};
pub use self::effect::{ActOptions, DownOptions, Effect, Images};
pub use self::goal::{ExitRule, Exits, Fault, Goal, RequestResult};
pub use self::selection::{
    Deployed, DeployedService, FileView, Orphans, Outline, OutlinedService, Selected, Selection, SelectionFault,
    Services,
};

/// The flags of `up` that the plan depends on.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "ApplyOptions"))]
#[serde(default)]
pub struct UpOptions {
    /// Only these services and what they depend on; empty = all.
    pub services: Vec<String>,
    /// With `services`: leave out what they depend on.
    pub no_deps: bool,
    /// New containers for the chosen services even where nothing changed.
    pub force_recreate: bool,
    /// Old containers stay even where something changed.
    pub no_recreate: bool,
    /// `force_recreate` for what the chosen services depend on, too.
    pub always_recreate_deps: bool,
    /// Anonymous volumes start empty instead of being taken over from the slot's former container.
    pub renew_anonymous_volumes: bool,
    /// Remove tasks of services that the file does not have any more.
    pub remove_orphans: bool,
    /// Create the networks and volumes that no selected service uses, too.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub all_resources: bool,
    /// Create, do not start (`create`, `up --no-start`).
    pub no_start: bool,
    /// Numbers of replicas that override the file's.
    pub scale: BTreeMap<String, u32>,
    /// Stop timeout in seconds; negative = no limit; `None` = the service's.
    pub timeout: Option<i64>,
    /// The stack is removed with its volumes after this many milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// A copy may write to the bind mounts of its original.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub share_binds: bool,
    /// Do not warn of orphans.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub ignore_orphans: bool,
    /// Do not warn that the stack keeps its time to live.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub ignore_ttl: bool,
    /// Another command needs these services, so they do not get a version again that was taken back.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub incidental: bool,
    /// Take a snapshot first if anything changes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub snapshot: bool,
    /// Roll the stack back if the release fails.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub rollback: bool,
    /// Refuse the change if it has consequences.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub refuse_consequences: bool,
    /// The release fails unless it is ready within this many milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ready_within_ms: Option<u64>,
    /// The commit of the project's checkout, for the release.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// The git repository and the folder in it that have the stack file, such as `example.com/acme/shop#deploy`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repository: Option<String>,
    /// Whether the file that the stack was last applied from still exists; `None` = the client is on another machine, or has not looked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub has_former_file: Option<bool>,
    /// The project's files name the stack, and no option does.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_named_by_file: bool,
    /// The sources of bind mounts that are no longer what a task has mounted. The leader sets it, whatever a client has sent.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[cfg_attr(test, schemars(skip))]
    pub replaced_binds: BTreeMap<TaskId, Vec<String>>,
    /// With `before_up`: the files of the host that each migration mounts. The leader sets it, whatever a client has sent.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[cfg_attr(test, schemars(skip))]
    pub mounted_files: BTreeMap<String, MountedFiles>,
    /// The keys of the secrets of `x-snapshots` that the client lacks and may not read. The leader sets it, whatever a client has sent.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    #[cfg_attr(test, schemars(skip))]
    pub unread_secrets: BTreeSet<String>,
}

/// The folder of a project. Only the first file counts: further ones are overrides. `None` for standard input.
pub fn project_folder(files: &[String]) -> Option<&Path> {
    Path::new(files.first()?).parent().filter(|folder| folder.is_absolute())
}

/// Whether two values of [`UpOptions::repository`] are one. The host does not count: ssh knows it by an alias, and a mirror by another name.
pub fn is_same_repository(one: &str, other: &str) -> bool {
    one.split_once('/').map(|(_, path)| path) == other.split_once('/').map(|(_, path)| path)
}

/// Digests of the files that a service mounts, from each node that has some.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MountedFiles {
    /// Of the names and contents of the files to which no container writes.
    pub unwritten: BTreeSet<u64>,
    /// Of the names of the other files.
    pub written: BTreeSet<u64>,
    /// A node has not answered, or was not asked.
    pub is_partial: bool,
}

/// What `act` does to tasks that exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Start what is created, stopped or has exited, in the order of dependencies.
    Start,
    /// Stop, in reverse order.
    Stop,
    /// Stop and start once each, without applying another configuration; dependents with `restart: true` follow.
    Restart,
    /// Pause.
    Pause,
    /// Unpause.
    Unpause,
    /// Kill at once with `signal` (default KILL), in no order. For a signal that must not end the container
    /// (`kill -s HUP`), call the node itself.
    Kill,
    /// Remove stopped tasks; with `stop`, stop them first.
    Remove,
}
