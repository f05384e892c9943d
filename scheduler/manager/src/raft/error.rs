//! Errors of the control plane.

use orch_core::Refusal;
use orch_spec::id::NodeId;

use crate::raft::node::{Contradiction, Failure, OpenError};
use crate::storage::log::LogError;

/// The control plane cannot be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The log could not be opened.
    #[error("open the control log")]
    Log(#[from] LogError),
    /// The log has content that this version cannot read.
    #[error("the control log has an entry that this version of orch cannot read: {0}")]
    Entry(String),
    /// The copy from before an upgrade could not be made.
    #[error(
        "cannot copy the state to {path} before the upgrade. Nothing is converted yet, so the former version of orch still works. \
         If the disk is full, free as much space as the folder `control` beside it takes"
    )]
    Unsaved {
        /// The copy.
        path: std::path::PathBuf,
        /// The system's error.
        source: std::io::Error,
    },
    /// An error of the raft library.
    #[error("start raft: {0}")]
    Raft(String),
    /// This raft node's state differs from the others.
    #[error(transparent)]
    Contradiction(#[from] Contradiction),
    /// The thread could not be started.
    #[error("start the control plane's thread")]
    Thread(#[source] std::io::Error),
}

/// A command was not applied.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ProposeError {
    /// The state machine refused it; nothing has changed.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// Another manager leads and must be asked; nothing has changed here.
    #[error("{}", not_leader(leader.as_ref()))]
    NotLeader {
        /// The leader; `None` while there is none.
        leader: Option<NodeId>,
    },
    /// The leadership was lost during the request; it is unknown whether the command was applied.
    #[error("the leader has changed during the request; the change may have been made or not")]
    Unknown,
    /// Another change of the managers is in progress, and they are made one at a time; nothing has changed.
    #[error("another change of the managers is in progress")]
    ChangePending,
    /// The command does not fit into the log; nothing has changed.
    #[error("the change is larger than {limit_mib} MiB")]
    TooLarge {
        /// The limit.
        limit_mib: usize,
    },
    /// The command could not be made durable; nothing has changed.
    #[error("the control plane cannot accept changes now: {0}")]
    Unavailable(String),
    /// The log has no room for it; nothing has changed.
    #[error("the control plane cannot accept changes now: {0}")]
    Full(String),
    /// The command waits for a write that hangs, and is applied if that ends.
    #[error("the change is not made yet, and may be made later: {0}")]
    Hanging(String),
    /// The control plane has stopped; it is unknown whether the command was applied. With the fault, unless it was shut down.
    #[error("the control plane has stopped: {}", .0.as_deref().unwrap_or("it was shut down"))]
    Gone(Option<String>),
}

impl ProposeError {
    /// Whether the same command may succeed later.
    pub fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::Unavailable(_)
                | Self::Full(_)
                | Self::ChangePending
                | Self::NotLeader { .. }
                | Self::Refused(Refusal::Busy { .. } | Refusal::Unreviewed)
        )
    }
}

fn not_leader(leader: Option<&NodeId>) -> String {
    match leader {
        Some(leader) => format!("manager {leader} leads the cluster, not this one"),
        None => "the cluster has no leader: too few managers reach each other".to_owned(),
    }
}

impl StartError {
    /// Whether this raft node's promises are lost permanently: a manager of a larger cluster then rejoins under a new raft id.
    pub fn is_loss(&self) -> bool {
        matches!(self, Self::Log(error) if error.is_loss())
    }
}

impl From<OpenError> for StartError {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::Unreadable(unreadable) => Self::Entry(unreadable.to_string()),
            OpenError::Raft(raft) => Self::Raft(raft.to_string()),
        }
    }
}

impl From<Failure> for ProposeError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::NotLeader(leader) => Self::NotLeader { leader },
            Failure::ChangePending => Self::ChangePending,
            Failure::Busy(why) => Self::Unavailable(why),
            Failure::Full(why) => Self::Full(why),
            // Nothing was applied, so the new leader can be asked.
            Failure::Lost => Self::NotLeader { leader: None },
            Failure::Unknown => Self::Unknown,
        }
    }
}
