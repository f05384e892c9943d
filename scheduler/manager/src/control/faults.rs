//! The nodes that cannot store anything, and what happens meanwhile. All of it is in memory: no entry of the log could record it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use orch_assignment::NodeReport;
use orch_core::{Command, Entry, Now, ReportOrder, State};
use orch_spec::id::NodeId;
use orch_spec::task::TaskStatus;
use parking_lot::Mutex;

use crate::raft::error::ProposeError;

/// A node repeats its fault with each heartbeat. After this time without that, it is well again, or silent.
const HEARD_FOR: Duration = Duration::from_secs(3);
/// A write of the log that takes this long hangs. A busy disk takes seconds.
const LONGEST_WRITE: Duration = Duration::from_secs(30);
/// Changes of notifications that wait for the disk: two for each message.
const MAX_KEPT_ENTRIES: usize = 1000;

/// The node in the process of a manager.
pub trait OwnNode: Send + Sync {
    /// The present statuses of its tasks.
    fn statuses(&self) -> Vec<TaskStatus>;

    /// Why its data directory takes no writes, if it does not.
    fn disk_fault(&self) -> Option<String>;
}

/// See the module.
pub(crate) struct Faults {
    node: NodeId,
    own: OnceLock<Box<dyn OwnNode>>,
    known: Mutex<Known>,
}

#[derive(Debug, Default)]
struct Known {
    /// Why a write to the log waits.
    waiting_write: Option<String>,
    /// When the write began that is under way.
    writing_since: Option<Instant>,
    /// Why the log has refused the last report.
    refused_report: Option<String>,
    /// When the present fault of this node was first asked for.
    since: Option<Now>,
    /// The faults of other nodes, each with the time of its last heartbeat.
    heard: BTreeMap<NodeId, (String, Instant)>,
    /// Entries that wait for the disk, the oldest first.
    kept: VecDeque<Entry>,
}

impl std::fmt::Debug for Faults {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Faults").field("node", &self.node).finish_non_exhaustive()
    }
}

impl Faults {
    pub(super) fn of(node: NodeId) -> Self {
        Self { node, own: OnceLock::new(), known: Mutex::default() }
    }

    pub(super) fn attach(&self, node: Box<dyn OwnNode>) {
        let _ = self.own.set(node);
    }

    pub(super) fn set_waiting_write(&self, why: Option<&str>) {
        self.known.lock().waiting_write = why.map(str::to_owned);
    }

    /// Runs a write of the log, which is a fault while it takes too long.
    pub(super) fn watch_write<T>(&self, write: impl FnOnce() -> T) -> T {
        self.known.lock().writing_since = Some(Instant::now());
        let result = write();
        self.known.lock().writing_since = None;
        result
    }

    pub(super) fn hanging_write(&self) -> Option<String> {
        let since = self.known.lock().writing_since?;
        (since.elapsed() > LONGEST_WRITE).then(|| "the disk of the control log does not answer".to_owned())
    }

    /// Records what has become of a node's report.
    pub(super) fn note_report(&self, error: Option<&ProposeError>) {
        self.known.lock().refused_report = match error {
            Some(ProposeError::Full(why)) => Some(why.clone()),
            _ => None,
        };
    }

    /// Why this node's log stands still, or its disk takes no writes.
    pub(super) fn of_disk(&self) -> Option<String> {
        let waiting_write = self.known.lock().waiting_write.clone();
        waiting_write.or_else(|| self.hanging_write()).or_else(|| self.own.get()?.disk_fault())
    }

    pub(super) fn refused_report(&self) -> Option<String> {
        self.known.lock().refused_report.clone()
    }

    /// Records the fault that a heartbeat has named.
    pub(super) fn hear(&self, node: &NodeId, why: String) {
        self.known.lock().heard.insert(node.clone(), (why, Instant::now()));
    }

    /// The faults of all nodes; `own` is that of this one.
    pub(super) fn all(&self, own: Option<String>) -> BTreeMap<NodeId, String> {
        let mut known = self.known.lock();
        known.heard.retain(|_, (_, at)| at.elapsed() < HEARD_FOR);

        let heard = known.heard.iter().map(|(node, (why, _))| (node.clone(), why.clone()));
        heard.chain(own.map(|why| (self.node.clone(), why))).collect()
    }

    /// The other nodes that have a fault.
    pub(super) fn of_others(&self) -> Vec<NodeId> {
        self.all(None).into_keys().filter(|node| *node != self.node).collect()
    }

    pub(super) fn keep(&self, entry: Entry) -> Result<(), ProposeError> {
        let kept = &mut self.known.lock().kept;
        if kept.len() >= MAX_KEPT_ENTRIES {
            return Err(ProposeError::Unavailable("too many changes wait for the disk".to_owned()));
        }
        kept.push_back(entry);
        Ok(())
    }

    pub(super) fn first_kept(&self) -> Option<Entry> {
        self.known.lock().kept.front().cloned()
    }

    pub(super) fn drop_first_kept(&self) {
        self.known.lock().kept.pop_front();
    }

    /// The entries that the log would have if it could store them. `is_stuck`: it takes no reports.
    pub(super) fn unstored(&self, state: &State, is_stuck: bool, now: Now) -> Vec<Entry> {
        let mut known = self.known.lock();
        known.since = is_stuck.then(|| known.since.unwrap_or(now));
        let (since, kept) = (known.since, known.kept.clone());
        drop(known);

        let report = since.zip(self.own.get()).map(|(since, own)| {
            let last = state.nodes.get(&self.node).map(|node| node.last_report).unwrap_or_default();
            let turn = ReportOrder { number: last.number + 1, ..last };
            let command = Command::Report { node: self.node.clone(), turn, report: NodeReport::Tasks(own.statuses()) };
            // With the present time, a service that is down would never have been so for long enough to be a problem.
            Entry { time_ms: Some(since.log), ..Entry::new(since.wall, command) }
        });
        report.into_iter().chain(kept).collect()
    }
}
