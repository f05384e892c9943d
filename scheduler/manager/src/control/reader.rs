//! The half of [`Control`](super::Control) that changes nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use orch_api::clock::now_ms;
use orch_core::{Answer, Command, Entry, Naming, NodeState, Now, Refusal, State};
use orch_spec::id::NodeId;
use tokio::sync::watch;

use crate::control::request;
use crate::control::threads::Shared;
use crate::raft::node::Leadership;

/// A write that hangs becomes a fault by the passing of time, which nothing announces.
const FAULT_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Reads the state of a control plane, and cannot propose. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Reader {
    pub(super) shared: Arc<Shared>,
}

/// What a command would do.
struct Trial {
    before: Arc<State>,
    after: State,
    answer: Answer,
}

impl Reader {
    /// Reads the state. This blocks changes, so it must be quick.
    pub fn read<T>(&self, view: impl FnOnce(&State) -> T) -> T {
        view(&self.shared.state.read())
    }

    /// Reads the state for a person. While the only manager cannot store, that has what its node sees now, and the messages that were
    /// sent about it. A suspect node that says that it cannot store is down in it already. No change may be planned from it.
    pub(crate) fn read_present<T>(&self, view: impl FnOnce(&State) -> T) -> T {
        let is_stuck = self.is_only_manager() && self.own_fault().is_some();
        let unstored = self.read(|state| self.shared.faults.unstored(state, is_stuck, self.now()));
        let mut stepped_back = self.shared.faults.of_others();
        self.read(|state| {
            stepped_back.retain(|id| state.nodes.get(id).is_some_and(|node| node.state == NodeState::Suspect));
        });
        if unstored.is_empty() && stepped_back.is_empty() {
            return self.read(view);
        }

        let mut present = self.read(State::clone);
        let index = present.index;
        for entry in &unstored {
            let _ = present.review_and_apply(entry);
        }
        for id in &stepped_back {
            if let Some(node) = present.nodes.get_mut(id) {
                node.state = NodeState::Down;
            }
        }
        present.index = index;
        view(&present)
    }

    /// The present time by both clocks.
    pub(crate) fn now(&self) -> Now {
        Now { log: self.log_time(), wall: now_ms() }
    }

    pub(crate) fn is_only_manager(&self) -> bool {
        self.read(|state| state.members.managers.len() <= 1)
    }

    /// Why this manager stores and applies no entries, or its node can start no containers. It does not wait for the state.
    pub fn disk_fault(&self) -> Option<String> {
        let stopped = self.shared.gone.lock().clone();
        self.shared.faults.of_disk().or(stopped)
    }

    /// Waits until this manager has such a fault, or has none.
    pub(crate) async fn wait_for_disk_fault(&self, is_present: bool) {
        while self.disk_fault().is_some() != is_present {
            tokio::time::sleep(FAULT_CHECK_INTERVAL).await;
        }
    }

    /// [`Self::disk_fault`], or why it refuses reports. With other managers, one of those takes them.
    pub(crate) fn own_fault(&self) -> Option<String> {
        self.disk_fault().or_else(|| self.shared.faults.refused_report().filter(|_| self.is_only_manager()))
    }

    /// The nodes that cannot store anything, each with the reason.
    pub(crate) fn storage_faults(&self) -> BTreeMap<NodeId, String> {
        self.shared.faults.all(self.own_fault())
    }

    /// Whether a node says that it cannot store. It counts as down, but still answers, and can remove files.
    pub(crate) fn has_stepped_back(&self, node: &NodeId) -> bool {
        self.shared.faults.all(self.disk_fault()).contains_key(node)
    }

    /// Whether a request to a node would get no answer.
    pub(crate) fn is_unreachable(&self, state: &State, node: &NodeId) -> bool {
        state.nodes.get(node).is_none_or(|known| known.state == NodeState::Down) && !self.has_stepped_back(node)
    }

    /// Records the fault that a node's heartbeat has named.
    pub(crate) fn hear_fault(&self, node: &NodeId, why: String) {
        self.shared.faults.hear(node, why);
    }

    /// Reads the state unless it is being changed: for threads that must not wait.
    pub fn try_read<T>(&self, view: impl FnOnce(&State) -> T) -> Option<T> {
        self.shared.state.try_read().map(|state| view(&state))
    }

    /// The whole state as it is now, and a term that is not lower than that of its last entry.
    pub fn snapshot(&self) -> (u64, Arc<State>) {
        let state = self.shared.state.read().clone();
        (self.shared.leadership.borrow().term, state)
    }

    /// The index of the last applied entry, which changes with the state.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.shared.applied.subscribe()
    }

    /// Waits until the state meets a condition; returns whether it did in time.
    pub async fn wait_until(&self, time: Duration, mut condition: impl FnMut(&State) -> bool) -> bool {
        let mut applied = self.watch();
        let wait = async {
            loop {
                applied.mark_unchanged();
                if self.read(&mut condition) {
                    return true;
                }
                if applied.changed().await.is_err() {
                    return false;
                }
            }
        };
        tokio::time::timeout(time, wait).await.unwrap_or(false)
    }

    /// The current leadership, and every change of it.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.shared.leadership.subscribe()
    }

    /// The log's time now, by which timers are measured, milliseconds.
    pub fn log_time(&self) -> u64 {
        self.shared.time.read(now_ms())
    }

    /// The stacks that need a snapshot before this command of the present request, each with whether it has a fresh one.
    pub(crate) fn snapshots_before(&self, command: &Command) -> Vec<(String, bool)> {
        let entry = self.trial_entry(command);
        self.read(|state| state.snapshots_before(&entry))
    }

    /// Whether this command of the present request would supersede a release that lacks only the uptime of its containers.
    pub(crate) fn interrupts_steadying(&self, stack: &str, command: &Command) -> bool {
        if !self.read(|state| state.is_release_steadying(stack)) {
            return false;
        }
        let entry = self.trial_entry(command);
        self.read(|state| state.makes_release(stack, &entry))
    }

    /// Applies a command of the present request to a copy of the state. `None` = the command would be refused.
    pub(crate) fn try_out(&self, command: &Command) -> Option<Answer> {
        self.result_of(command).ok()
    }

    /// The same with the refusal.
    pub(crate) fn result_of(&self, command: &Command) -> Result<Answer, Refusal> {
        self.trial(command).map(|trial| trial.answer)
    }

    /// See [`State::kept_by_updates`].
    pub(crate) fn kept_by_updates(&self, stop: &orch_core::Act, command: &Command) -> orch_core::Act {
        match self.trial(command) {
            Ok(Trial { before, after, .. }) => before.kept_by_updates(stop, &after),
            Err(_) => orch_core::Act { tasks: Vec::new(), ..stop.clone() },
        }
    }

    /// See [`State::copy_before_removal`]. The entry says why a command is refused.
    pub(crate) fn copy_before_removal(&self, command: &Command) -> Result<Option<Naming>, Refusal> {
        let Ok(Trial { before, after, .. }) = self.trial(command) else { return Ok(None) };
        before.copy_before_removal(&after, now_ms())
    }

    /// Applies a command to a copy of the state.
    fn trial(&self, command: &Command) -> Result<Trial, Refusal> {
        let entry = self.trial_entry(command);
        let (_, before) = self.snapshot();

        let mut after = State::clone(&before);
        let answer = after.review_and_apply(&entry).result?;
        Ok(Trial { before, after, answer })
    }

    fn trial_entry(&self, command: &Command) -> Entry {
        Entry {
            now_ms: now_ms(),
            time_ms: Some(self.log_time()),
            nonce: 0,
            // With its number, a repeated request changes nothing in the trial either.
            request: self.read(|state| request::preview_number(state, command)),
            initiator: request::initiator(),
            goal: None,
            review: None,
            command: command.clone(),
        }
    }
}
