//! What the threads of the control plane share: their messages, and the published state.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::thread::JoinHandle;

use bytes::Bytes;
use orch_api::histogram::Histogram;
use orch_api::quorum::LogPosition;
use orch_assignment::Parts;
use orch_core::{Answer, Members, State};
use orch_spec::id::NodeId;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{OwnedSemaphorePermit, oneshot, watch};

use crate::control::faults::Faults;
use crate::control::log_clock::LogClock;
use crate::raft::error::{ProposeError, StartError};
use crate::raft::node::machine::Applied;
use crate::raft::node::{Leadership, Space};
use crate::raft::start::Invitation;
use crate::storage::log::LogError;

/// The state that the threads publish.
#[derive(Debug)]
pub(crate) struct Shared {
    /// In an `Arc`, so that a raft snapshot can be built from it in the background.
    pub(crate) state: RwLock<Arc<State>>,
    /// Index of the last applied entry.
    pub(crate) applied: watch::Sender<u64>,
    /// Changes with the `security` of the state, which is seldom.
    pub(crate) security: watch::Sender<()>,
    /// Why the control plane has stopped, if it has.
    pub(crate) gone: Mutex<Option<String>>,
    /// What this node and others cannot store.
    pub(crate) faults: Faults,
    /// The current leader.
    pub(crate) leadership: watch::Sender<Leadership>,
    /// The log's time.
    pub(crate) time: LogClock,
    /// For metrics.
    pub(crate) counters: Counters,
}

/// What the threads count for metrics, since the start of this process.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) commit_index: AtomicU64,
    pub(crate) leader_changes: AtomicU64,
    /// Proposals that raft did not commit. A command that the state machine refuses is committed.
    pub(crate) failed_proposals: AtomicU64,
    /// Appends to the log that waited for the disk.
    pub(crate) fsyncs: Histogram,
    /// From the creation of a task to the report of its first start.
    pub(crate) task_starts: Histogram,
}

pub(crate) type Reply = oneshot::Sender<Result<(u64, Answer), ProposeError>>;

/// Messages to the raft thread.
#[derive(Debug)]
pub(crate) enum Message {
    /// Propose a command.
    Propose {
        /// The command, encoded.
        data: Vec<u8>,
        /// Whether it must be on disk even when this is the only raft node.
        durable: bool,
        /// See [`State::frees_space`].
        frees_space: bool,
        /// The waiting caller.
        reply: Reply,
        /// Its place in the queue.
        _permit: OwnedSemaphorePermit,
    },
    /// Add a manager.
    Add { node: NodeId, address: String, reply: oneshot::Sender<Result<Invitation, ProposeError>> },
    /// Remove a manager.
    Remove { node: NodeId, reply: Reply },
    /// Hand the leadership over.
    StepAside { reply: oneshot::Sender<Option<NodeId>> },
    /// Report how far the log goes.
    Position { reply: oneshot::Sender<LogPosition> },
    /// Report the index that a read has to wait for.
    Read { reply: oneshot::Sender<Result<u64, ProposeError>> },
    /// Send a node its assignments from now on.
    Connect { node: NodeId, assignments: watch::Sender<Arc<Parts>> },
    /// A message of another manager.
    Receive { from: NodeId, bytes: Bytes },
    /// The process of another manager has exited.
    Gone(NodeId),
    /// A write is done.
    Written { number: u64, space: Space },
    /// A write waits for disk space.
    Full { number: u64, why: String },
    /// The state machine has applied entries.
    Applied(Applied),
    /// A raft snapshot was built.
    Built { index: u64, term: u64, members: Members, bytes: Bytes },
    /// A received raft snapshot was decoded.
    Checked { index: u64, members: Option<Members> },
    /// Another thread has failed.
    Failed(StartError),
    /// Stop.
    Shutdown(oneshot::Sender<()>),
}

/// Size of received messages that may wait, bytes: further ones are dropped, and raft repeats them.
pub(crate) const MAX_INBOX_BYTES: usize = 64 << 20;

impl From<LogError> for Message {
    fn from(error: LogError) -> Self {
        Self::Failed(error.into())
    }
}

pub(crate) fn panic_text(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    let text = text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_else(|| "no reason given".to_owned());
    format!("the raft library found an inconsistency: {text}")
}

pub(crate) fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> Result<JoinHandle<()>, StartError> {
    std::thread::Builder::new().name(name.to_owned()).spawn(work).map_err(StartError::Thread)
}

/// The error of a control plane that has stopped.
pub(crate) fn gone(shared: &Shared) -> ProposeError {
    ProposeError::Gone(shared.gone.lock().clone())
}
