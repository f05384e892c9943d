//! What needs an image or a volume, and which reason for a removal overrides it.
//!
//! The engine knows some holders, the control plane the others. The absence of holders permits a removal, and never causes one.
#![forbid(unsafe_code)]

pub mod sent_files;

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A person needs this long to notice a mistake. The volume of a test stays no longer.
const MIN_STAY: Duration = Duration::from_secs(5 * 60);
const MAX_STAY: Duration = Duration::from_secs(7 * 24 * 3600);

/// How long removed data of this age stays.
pub fn stay_of_removed(age: Duration) -> Duration {
    age.clamp(MIN_STAY, MAX_STAY)
}

/// Where a node still has the files of a volume that a command has taken from its stack.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RemovedVolume {
    /// In its trash, under this ID.
    InTrash(String),
    /// In the anonymous volume of this name, which no container has any more.
    LeftBehind(String),
}

/// Something that needs an image or a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Holder {
    /// The container of this name, running or not.
    Container(String),
    /// The container of this name, which is about to be created.
    NewContainer(String),
    /// The container of this name, in which `debug` stands in for another one.
    DebugShell(String),
    /// A container that is expected soon: the image was pulled for it.
    Pull,
    /// An export or a push that reads it.
    Export,
    /// A snapshot or a volume replica that copies its files now.
    Copying,
    /// A snapshot of this stack that is being taken.
    Snapshot(String),
    /// A restore or a failover of this stack, until the former data is in its snapshot.
    Restore(String),
    /// The volume is being removed, and its files become the part `key` of the snapshot with this ID.
    Removal { snapshot: String, key: String },
    /// A move to another node.
    Move,
    /// This deployed service, with or without containers.
    Service(String),
    /// The former revision of this service.
    Rollback(String),
    /// The snapshots of this stack, whose restore needs the image.
    Snapshots(String),
    /// One of the three before: a worker does not learn which.
    Stacks,
    /// The volume has a record, which may give this copy to a service later.
    Record,
    /// The record says that the volume must exist on this node.
    Assignment,
    /// The record says that this copy is the volume's data.
    Data,
    /// This other host has data of the volume, which would go with the record.
    Node(String),
    /// This other host may have data of the volume that it has not reported.
    SilentNode(String),
    /// The node has not heard from a manager what its stacks need.
    Unknown,
    /// A holder of a later version.
    #[serde(untagged)]
    Other(serde_json::Value),
}

/// Why an image or a volume is to go. `--all` only selects more, and `--force` only takes the names of an image that stays.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// It seems unused: a prune, or a disk that is filling up.
    Unused,
    /// A user has named it, or its container, or its stack.
    Named,
    /// Another node has an equal or newer copy.
    Covered,
    /// An archive takes the place of its files.
    Replaced,
    /// It gets another name, and keeps its files.
    Renamed,
}

impl Holder {
    /// What a user does about a [`Self::DebugShell`].
    pub const DEBUG_SHELL_HINT: &str = "end the debug shell first";

    /// Whether a removal for this reason goes ahead in spite of this holder.
    pub fn yields_to(&self, reason: Reason) -> bool {
        match self {
            // A stopped one finds the new files at its next start. The import looks for running ones itself.
            Self::Container(_) => reason == Reason::Replaced,
            Self::Pull => reason == Reason::Named,
            // It has opened the folder already.
            Self::Export => reason == Reason::Renamed,
            // It reads everything again during its pause.
            Self::Copying => matches!(reason, Reason::Replaced | Reason::Renamed),
            Self::Record | Self::Unknown => reason != Reason::Unused,
            // Volumes of `volume create` are assigned to all nodes.
            Self::Assignment => reason == Reason::Covered,
            // Its user may choose another copy instead.
            Self::Data => reason == Reason::Named,
            _ => false,
        }
    }

    /// Whether it ends with the volume's record.
    pub fn is_record(&self) -> bool {
        matches!(self, Self::Record | Self::Assignment | Self::Data)
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Container(name) => write!(f, "container {name}"),
            Self::NewContainer(name) => write!(f, "container {name}, which is being created"),
            Self::DebugShell(name) => write!(f, "the debug shell {name}"),
            Self::Pull => write!(f, "the container for which it was just pulled"),
            Self::Export => write!(f, "an export or a push"),
            Self::Copying => write!(f, "a copy of its files that is being made"),
            Self::Snapshot(stack) => write!(f, "a snapshot of stack {stack} that is being taken"),
            Self::Restore(stack) => write!(f, "a restore of stack {stack}"),
            Self::Removal { .. } => write!(f, "the snapshot of its removal"),
            Self::Move => write!(f, "a move to another node"),
            Self::Service(name) => write!(f, "service {name}"),
            Self::Rollback(name) => write!(f, "the rollback of service {name}"),
            Self::Snapshots(stack) => write!(f, "a snapshot of stack {stack}"),
            Self::Stacks => write!(f, "a deployed service, its rollback, or a snapshot"),
            Self::Record | Self::Assignment | Self::Data => write!(f, "a stack or the cluster"),
            Self::Node(host) => write!(f, "its data on {host}"),
            Self::SilentNode(host) => write!(f, "{host}, which may have data of it and does not answer"),
            Self::Unknown => write!(f, "stacks that this node does not know yet"),
            Self::Other(value) => write!(f, "{value}"),
        }
    }
}

/// The first few holders, for a message.
pub fn describe(holders: &[Holder]) -> String {
    const MAX_NAMED: usize = 3;
    let mut texts: Vec<String> = holders.iter().map(Holder::to_string).collect();
    texts.dedup();
    let more = texts.split_off(texts.len().min(MAX_NAMED)).len();
    texts.extend((more > 0).then(|| format!("{more} more")));
    texts.join(" and ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holder_of_a_later_version_yields_to_nothing() {
        let later: Holder = serde_json::from_str(r#"{"lease":"n1"}"#).unwrap();
        assert!(matches!(later, Holder::Other(_)) && !later.yields_to(Reason::Named));
    }

    #[test]
    fn volume_stays_as_long_as_it_has_existed_from_five_minutes_to_a_week() {
        let minutes = |age: u64| stay_of_removed(Duration::from_secs(age * 60)).as_secs() / 60;
        assert_eq!([0, 5, 90, 10_080, 525_600].map(minutes), [5, 5, 90, 10_080, 10_080]);
    }

    #[test]
    fn message_names_the_first_holders() {
        let holders = ["a", "b", "c", "d", "e"].map(|name| Holder::Container(name.to_owned()));
        assert_eq!(describe(&holders[..1]), "container a");
        assert_eq!(describe(&holders), "container a and container b and container c and 2 more");
    }
}
