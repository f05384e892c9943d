//! A host with its disk, and sometimes a running replica. Does the work of the driver's threads one step at a time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use orch_core::{Assignments, Entry, State};
use orch_identity::Membership;
use orch_scheduler::raft::node::machine::{self, Applied, Batch};
use orch_scheduler::raft::node::{Job, RaftNode, Settings, Task, Write, decode_snapshot, encode_snapshot};
use orch_scheduler::raft::start;
use orch_scheduler::{Bootstrap, Invitation, StartError};
use orch_spec::id::NodeId;

use crate::oracle::Oracle;
use crate::simulated_disk::SimulatedDisk;
use crate::witness::Change;
use crate::world::{Desk, is_unreadable};

/// States are compared at every multiple of this index.
const COMPARISON_INTERVAL: u64 = 16;

/// See the module.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) name: NodeId,
    /// Its address, and what it knows about the other managers'. It is on the disk, which never loses it.
    pub(crate) membership: Membership,
    pub(crate) disk: SimulatedDisk,
    /// The raft id and cluster of its last invitation.
    pub(crate) invitation: Option<Invitation>,
    /// Grows with every start, so that events of an earlier run are ignored.
    pub(crate) life: u64,
    pub(crate) up: Option<Up>,
    /// Its disk is damaged.
    pub(crate) damaged: bool,
    /// Its clock: the length of a tick, microseconds.
    pub(crate) tick: u64,
    /// Its disk: the longest duration of a write, microseconds.
    pub(crate) slowness: u64,
}

/// A running replica.
#[derive(Debug)]
pub(crate) struct Up {
    pub(crate) replica: RaftNode,
    /// The newest rule that its version knows.
    rules: u32,
    log: orch_scheduler::storage::log::Log,
    pub(crate) state: State,
    pub(crate) assignments: Assignments,
    /// Its state was changed deliberately, so it is not compared with others.
    pub(crate) twisted: bool,
    /// What it knows about nodes.
    pub(crate) desk: Desk,
    term: u64,
    checked: Option<(u64, u64, State)>,
    pub(crate) writes: VecDeque<Write>,
    pub(crate) tasks: VecDeque<Task>,
    pub(crate) writing: bool,
    pub(crate) working: bool,
    pub(crate) next_number: u64,
    /// Commands that wait for their turn.
    pub(crate) waiting: VecDeque<Proposal>,
    /// The numbers of the commands that are proposed and have no result.
    pub(crate) under_way: BTreeSet<u64>,
    has_review_under_way: bool,
    /// Commands by the number of their proposal.
    pub(crate) proposed: BTreeMap<u64, Bytes>,
    /// The last index that was acknowledged before a read began, by the read's number.
    pub(crate) reads: BTreeMap<u64, u64>,
    /// The node to be added, by the number of the proposal.
    pub(crate) adding: BTreeMap<u64, (u64, NodeId)>,
    pub(crate) removing: BTreeMap<u64, NodeId>,
    /// Since when it has known no leader.
    pub(crate) lost_since: Option<u64>,
}

#[derive(Debug)]
pub(crate) struct Proposal {
    pub(crate) number: u64,
    pub(crate) entry: Entry,
    pub(crate) durable: bool,
    /// A client learns its result, and the oracle checks that.
    pub(crate) is_promised: bool,
}

/// The result of a step of the state machine.
pub(crate) enum Done {
    /// These entries were applied, or refused by the state.
    Applied(Box<Batch>),
    /// A raft snapshot was built; it is reported later.
    Built {
        index: u64,
        term: u64,
        bytes: Bytes,
    },
    Checked,
    Restored,
    /// The entry or raft snapshot is of a later version than the host's.
    Outdated,
}

impl Node {
    /// The running replica, unless it has restarted since.
    pub(crate) fn living(&mut self, life: u64) -> Option<&mut Up> {
        self.up.as_mut().filter(|_| self.life == life)
    }

    /// Starts the replica.
    pub(crate) fn start(&mut self, settings: Settings, oracle: &mut Oracle) -> Result<(), StartError> {
        let invitation = self.invitation.clone().expect("only invited hosts are started");
        let rules = settings.rules;
        let opened = start::open(Box::new(self.disk.clone()), &Bootstrap::Join(invitation), settings)?;
        self.life += 1;
        oracle.restarted(&opened.replica);
        self.up = Some(Up {
            replica: opened.replica,
            rules,
            log: opened.log,
            assignments: Assignments::new(&opened.state),
            twisted: false,
            desk: Desk::default(),
            state: opened.state,
            term: opened.term,
            checked: None,
            writes: VecDeque::new(),
            tasks: VecDeque::new(),
            writing: false,
            working: false,
            next_number: 0,
            waiting: VecDeque::new(),
            under_way: BTreeSet::new(),
            has_review_under_way: false,
            proposed: BTreeMap::new(),
            reads: BTreeMap::new(),
            adding: BTreeMap::new(),
            removing: BTreeMap::new(),
            lost_since: None,
        });
        Ok(())
    }
}

impl Up {
    /// Does the next write max_appends with all waiting appends, like the driver's thread.
    pub(crate) fn write(&mut self, max_appends: usize) -> Result<(), orch_scheduler::storage::log::LogError> {
        let Some(mut write) = self.writes.pop_front() else { return Ok(()) };
        for _ in 0..max_appends {
            let Some(next) = self.writes.pop_front() else { break };
            if let Err(next) = write.merge(next) {
                self.writes.push_front(next);
                break;
            }
        }
        match write.job.run(&mut self.log) {
            Ok(space) => self.replica.written(write.number, space),
            Err(error @ orch_scheduler::storage::log::LogError::Full { .. }) if !self.log.is_poisoned() => {
                self.replica.full(write.number, error.to_string());
                if !write.is_reservation() {
                    self.writes.push_front(write);
                }
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Whether its next write replaces the log.
    pub(crate) fn replaces(&self) -> bool {
        self.writes.front().is_some_and(|write| matches!(write.job, Job::Replace { .. }))
    }

    /// The next step of the state machine.
    pub(crate) fn apply(&mut self, oracle: &mut Oracle) -> Option<Done> {
        Some(match self.tasks.pop_front()? {
            Task::Apply(entries) => {
                oracle.committed(&entries);
                let mut all = Batch::default();
                for entry in entries {
                    if is_unreadable(&entry, self.rules) {
                        return Some(Done::Outdated);
                    }
                    let looked = if self.twisted { None } else { oracle.looks_at(&self.state, &entry) };
                    let batch = machine::apply(&mut self.state, vec![entry]).expect("entries are of this version");
                    if let Some((before, command)) = looked {
                        oracle.check_tasks(Change { before: &before, state: &self.state, command: &command });
                        oracle.heard(&before, &self.state, &command);
                    }
                    if !self.twisted {
                        oracle.event_log.applied(&self.state);
                    }
                    // At the same indexes on every host, so that they can be compared.
                    if !self.twisted
                        && (self.state.index.is_multiple_of(COMPARISON_INTERVAL) || batch.applied.members.is_some())
                    {
                        oracle.state(&self.state);
                    }
                    all.answers.extend(batch.answers);
                    all.changes.merge(batch.changes);
                    all.applied.index = batch.applied.index;
                    all.applied.term = batch.applied.term;
                    all.applied.changes.extend(batch.applied.changes);
                    all.applied.members = batch.applied.members.or(all.applied.members);
                    all.applied.sums.extend(batch.applied.sums);
                }
                self.assignments.refresh(&self.state, &all.changes);
                self.term = all.applied.term;
                self.replica.applied(all.applied.clone());
                Done::Applied(Box::new(all))
            }
            Task::Build => Done::Built {
                index: self.state.index,
                term: self.term,
                bytes: encode_snapshot(self.state.index, self.term, &self.state).into(),
            },
            Task::Check(bytes) => {
                let (index, term, state) = decode_snapshot(&bytes).expect("snapshots are of this version");
                if state.members.rules > self.rules {
                    return Some(Done::Outdated);
                }
                let members = state.members.clone();
                self.checked = Some((index, term, state));
                self.replica.checked(index, Some(&members));
                Done::Checked
            }
            Task::Restore(index) => {
                let (found, term, state) = self.checked.take().expect("it was decoded before");
                assert_eq!(found, index, "the installed snapshot is the decoded one");
                self.assignments = Assignments::new(&state);
                self.state = state;
                self.term = term;
                oracle.state(&self.state);
                let members = Some(self.state.members.clone());
                self.replica.applied(Applied { index, term, members, ..Applied::default() });
                Done::Restored
            }
        })
    }

    /// Proposes the commands whose turn has come, as `Control::propose` does: one with a review goes alone.
    pub(crate) fn propose_waiting(&mut self) {
        while let Some(next) = self.waiting.front() {
            let must_wait = self.has_review_under_way || self.state.needs_review(&next.entry);
            if must_wait && !self.under_way.is_empty() {
                return;
            }
            let Some(Proposal { number, mut entry, durable, is_promised }) = self.waiting.pop_front() else { return };

            // What the review refuses goes to the log, too: every manager must refuse it.
            entry.review = self.state.review(&entry).unwrap_or_default();
            self.has_review_under_way = entry.review.is_some();
            self.under_way.insert(number);

            let data = serde_json::to_vec(&entry).expect("an entry serialises");
            if is_promised {
                self.proposed.insert(number, Bytes::from(data.clone()));
            }
            if self.state.frees_space(&entry.command) {
                self.replica.propose_removal(number, data, durable);
            } else {
                self.replica.propose(number, data, durable);
            }
        }
    }

    pub(crate) fn number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number
    }
}
