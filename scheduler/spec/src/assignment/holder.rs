//! What needs an object, so that it must not be removed.

use serde::{Deserialize, Serialize};

/// A holder that only the control plane knows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Holder {
    /// The container of this name, which is about to be created.
    Container(String),
    /// A snapshot of this stack that is being taken.
    Snapshot(String),
    /// A restore or a failover of this stack, until the former data is in its snapshot.
    Restore(String),
    /// A holder of a later version.
    #[serde(untagged)]
    Other(serde_json::Value),
}

impl std::fmt::Display for Holder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Container(name) => write!(f, "container {name}, which is being created"),
            Self::Snapshot(stack) => write!(f, "a snapshot of stack {stack} that is being taken"),
            Self::Restore(stack) => write!(f, "a restore of stack {stack}"),
            Self::Other(value) => write!(f, "{value}"),
        }
    }
}
