//! A raft node of the control plane, without input and output.
//!
//! [`RaftNode`] combines raft, the entries in memory, and everything around them that must survive a crash: the order of writes, which
//! messages must wait for the disk, pending proposals, and the members. It uses no disk, socket, clock or thread. Its driver passes events
//! to it and carries out the returned [`Work`]: the real driver with threads, the tests' simulator with a virtual clock. Applying entries
//! to the state is also part of the work ([`machine`]), so that a slow change delays no heartbeat.
//!
//! The order in [`RaftNode::take_ready`] follows the library: a leader's messages leave at once, but promises (votes, acknowledged entries)
//! only once the write that they depend on is reported as done. Deliberately absent: forwarding of proposals (a forwarded one could be
//! applied twice), joint configurations (members change one at a time), leases (they would rely on clocks).

mod admission;
mod audit;
mod compaction;
mod elections;
mod entries;
mod handover;
mod job;
mod leadership;
mod legacy;
pub mod machine;
mod members;
mod peers;
mod proposals;
mod reads;
mod record;
pub mod recovery;
mod rules;
mod transfer;
mod votes;
pub mod wire;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use orch_core::{Member, MemberChange, Members, State};
use orch_spec::id::NodeId;
use raft::eraftpb::{ConfState, Entry, HardState, Message, MessageType};
use raft::{Config, RawNode, Ready, SnapshotStatus, StateRole};

use crate::storage::log::Recovered;
pub use audit::Contradiction;
pub use job::{Job, Records, Space, Write};
pub use leadership::{Leadership, Standing};
pub use orch_core::encoding::{Unreadable, decode_snapshot, encode_snapshot};
pub use record::{FIRST_ID, Identity, encode_command, identity_of, identity_record};
pub use transfer::PIECE_BYTES;
pub use votes::VOTER_TIMEOUT_TICKS;

use audit::Audit;
use entries::Entries;
use machine::{Applied, Committed, Content};
use proposals::{Proposal, Proposals};
use reads::Reads;
use transfer::{Assembly, Download, Progress};
use wire::{Envelope, Frame};

/// Length of a tick (cluster.md §d.4).
pub const TICK_MS: u64 = 50;
/// Interval of heartbeats.
const HEARTBEAT_TICKS: usize = 2;
/// Shortest silence of a leader before an election: five heartbeats.
pub const ELECTION_TICKS: usize = 10;
/// A leader whose disk has not answered for this long hands the leadership over.
const STALLED_DISK_TICKS: u64 = 15;
/// The same while all proposals wait for space in its log. No other voter can then show that it writes faster, so it waits longer.
const STALLED_RESERVATION_TICKS: u64 = 3 * STALLED_DISK_TICKS;
/// Pause between two attempts to hand the leadership over.
const HANDOVER_RETRY_TICKS: u64 = 2 * ELECTION_TICKS as u64;
/// How long pending proposals of a former leader may still be committed by the next one.
const ORPHANED_PROPOSAL_TICKS: u64 = 2 * ELECTION_TICKS as u64;
/// A raft snapshot transfer fails when no piece was requested for this long.
const UPLOAD_TIMEOUT_TICKS: u64 = 120;
/// A raft snapshot that no follower fetches is dropped from memory after this long.
const SNAPSHOT_OFFER_TICKS: u64 = 1200;
/// Space that is kept free for entries and hard states that raft writes by itself, bytes.
const RESERVED_LOG_BYTES: u64 = 4096;
/// Further space that only proposals which free space may use, bytes: enough for the removal of some hundred containers.
const REMOVAL_RESERVE_BYTES: u64 = 256 << 10;
/// What a proposal adds to its data in the log at most, bytes: header, numbers, a hard state.
const PROPOSAL_OVERHEAD_BYTES: u64 = 96;
/// A larger frame is sent in parts of this size, bytes.
const MAX_FRAME_BYTES: usize = 2 << 20;
/// Entries are batched into one frame up to this size, bytes.
const ENTRY_BATCH_BYTES: usize = 1 << 20;

/// The settings of a raft node.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The node it runs on.
    pub node: NodeId,
    /// The address at which other managers reach it; empty when it is unknown.
    pub address: String,
    /// The range of the election timeout, ticks; the upper bound is excluded.
    pub election: (usize, usize),
    /// A random number that identifies this run of the raft node.
    pub nonce: u64,
    /// The log is replaced by a raft snapshot when it exceeds this size, bytes.
    pub compact_at: u64,
    /// Entries that stay in memory after a raft snapshot, so that a follower that is slightly behind needs none.
    pub trailing: u64,
    /// A voter that has been silent for this long may lose its vote to another manager, ticks: [`VOTER_TIMEOUT_TICKS`], or less in tests.
    pub voter_timeout: u64,
    /// The newest rule that this version knows: [`orch_core::rules::NEWEST`], or less in tests of an older version.
    pub rules: u32,
}

/// A raft node cannot start from its log.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Written by a later version.
    #[error(transparent)]
    Unreadable(#[from] Unreadable),
    /// An error of the raft library.
    #[error("start raft: {0}")]
    Raft(#[from] raft::Error),
}

/// Why a proposal or a read failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Failure {
    /// Another change of the managers is in progress, and they are made one at a time; nothing was changed.
    ChangePending,
    /// Another manager leads, or none does; nothing was changed.
    NotLeader(Option<NodeId>),
    /// The proposal cannot be accepted now; nothing was changed.
    Busy(String),
    /// The disk of the log has no room for it; nothing was changed.
    Full(String),
    /// Another leader's entry has replaced it; it will never be applied.
    Lost,
    /// It is unknown whether it was or will be applied.
    Unknown,
}

/// Tasks of the state machine, in order.
#[derive(Debug)]
pub enum Task {
    /// Apply these entries and report with [`RaftNode::applied`].
    Apply(Vec<Committed>),
    /// Build a raft snapshot of the state as it is then, in the background, and report with [`RaftNode::built`].
    Build,
    /// Decode this raft snapshot, keep its state for [`Task::Restore`], and report with [`RaftNode::checked`].
    Check(Bytes),
    /// Replace the state by the decoded one; report with [`RaftNode::applied`].
    Restore(u64),
}

/// The work that results from an event.
#[derive(Debug, Default)]
pub struct Work {
    /// Messages to send, in order; they may be lost.
    pub messages: Vec<(NodeId, Bytes)>,
    /// Writes to the log, in order; each is reported with [`RaftNode::written`].
    pub writes: Vec<Write>,
    /// Tasks of the state machine, in order.
    pub tasks: Vec<Task>,
    /// Failed proposals.
    pub failed: Vec<(u64, Failure)>,
    /// Finished reads: the index that the state must have reached, or the reason for the failure.
    pub reads: Vec<(u64, Result<u64, Failure>)>,
    /// The leadership, when it has changed.
    pub leadership: Option<Leadership>,
}

/// A write that has not been reported as done.
#[derive(Debug, Default)]
struct Unwritten {
    number: u64,
    /// Number of the `Ready` that it belongs to; 0 for none.
    ready: u64,
    /// Messages to send once it is done.
    messages: Vec<Message>,
    cost: u64,
    since: u64,
    /// The term that becomes durable with it; 0 when it has none.
    term: u64,
    /// The index of the raft snapshot that it installs.
    installs: Option<u64>,
    /// It only reserves space.
    reserves: bool,
    /// The commit index that becomes durable with it; 0 when it has none.
    commit: u64,
    /// Entries to apply once it is done.
    applies: Vec<Committed>,
}

/// See the module.
pub struct RaftNode {
    identity: Identity,
    cluster: u32,
    settings: Settings,
    raw: RawNode<Entries>,
    members: Members,
    /// Nodes by raft id, from received messages: for a raft node that has just joined and does not know the members yet.
    senders: BTreeMap<u64, NodeId>,
    removed: bool,
    departure: members::Departure,
    agreement: rules::Agreement,
    audit: Audit,
    /// Why this raft node has stopped, when it was not removed.
    contradiction: Option<Contradiction>,
    ticks: u64,
    /// Index and term of the last applied entry.
    applied: (u64, u64),
    /// The installed raft snapshot contains the configuration changes up to this index.
    configured: u64,
    hard_state: HardState,
    /// Term, vote and commit as last written.
    hard_written: HardState,
    durable_term: u64,
    durable_commit: u64,
    next_write: u64,
    unwritten: VecDeque<Unwritten>,
    space: Space,
    full: Option<String>,
    admitted: u64,
    reserving: bool,
    compact_at: u64,
    /// What `compact_at` becomes when the compaction that is under way succeeds.
    compact_next_at: u64,
    building: bool,
    proposals: Proposals,
    /// Proposals of this batch.
    gathered: Vec<Proposal>,
    reads: Reads,
    download: Option<Download>,
    /// A complete snapshot that is being decoded, or that raft is about to install.
    received: Option<(Message, Bytes)>,
    /// Raft id → tick of its last request for pieces.
    uploads: BTreeMap<u64, u64>,
    assemblies: BTreeMap<NodeId, Option<Assembly>>,
    next_frame: u64,
    offered: u64,
    handover: Option<u64>,
    /// The first manager has proposed its own record.
    founding: bool,
    out: Work,
    published: Leadership,
    /// Whether it led at the last check.
    led: bool,
}

impl std::fmt::Debug for RaftNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let raft = &self.raw.raft;
        f.debug_struct("RaftNode")
            .field("id", &self.identity.id)
            .field("role", &raft.state)
            .field("term", &raft.term)
            .field("applied", &self.applied)
            .finish_non_exhaustive()
    }
}

impl RaftNode {
    /// Opens a raft node from its log and returns the initial state. `space` is that of the log.
    ///
    /// # Errors
    /// See [`OpenError`].
    ///
    /// # Panics
    /// The library panics when the log is inconsistent.
    pub fn open(
        identity: Identity,
        recovered: &Recovered,
        space: Space,
        settings: Settings,
    ) -> Result<(Self, State), OpenError> {
        let found = record::read(recovered, identity, settings.rules)?;
        let agreement = rules::Agreement::new(found.predates(settings.rules));
        let record::Found { identity, before, state, entries, hard_state, is_stale } = found;

        let conf = record::conf_state(identity.id, &state.members);
        let config = library_config(identity.id, &settings, before.0);
        let entries = Entries::new(before, entries, hard_state.clone(), conf);
        let raw = RawNode::new(&config, entries, &crate::raft::slog_bridge::logger())?;

        let mut raft_node = Self {
            cluster: crc32c::crc32c(identity.cluster.as_bytes()),
            members: state.members.clone(),
            applied: before,
            configured: before.0,
            hard_written: hard_state.clone(),
            durable_term: hard_state.term,
            durable_commit: hard_state.commit,
            hard_state,
            compact_at: settings.compact_at,
            compact_next_at: settings.compact_at,
            identity,
            settings,
            raw,
            space,
            senders: BTreeMap::new(),
            removed: false,
            departure: members::Departure::default(),
            agreement,
            audit: Audit::default(),
            contradiction: None,
            ticks: 0,
            next_write: 0,
            unwritten: VecDeque::new(),
            full: None,
            admitted: 0,
            reserving: false,
            building: false,
            proposals: Proposals::default(),
            gathered: Vec::new(),
            reads: Reads::default(),
            download: None,
            received: None,
            uploads: BTreeMap::new(),
            assemblies: BTreeMap::new(),
            next_frame: 0,
            offered: 0,
            handover: None,
            founding: false,
            out: Work::default(),
            published: Leadership::default(),
            led: false,
        };

        if is_stale && let Some(snapshot) = &recovered.snapshot {
            // Repeat the interrupted replacement before anything else is written.
            let keep = vec![identity_record(&raft_node.identity), record::hard_state_record(&raft_node.hard_state)];
            let job = Job::Replace { snapshot: Bytes::copy_from_slice(snapshot), keep, own: false };
            raft_node.push_write(job, Unwritten::default());
        }
        raft_node.campaign_alone();
        Ok((raft_node, state))
    }

    /// Becomes the leader at once when there is no other voter. The library refuses while committed configuration changes are not applied,
    /// so this is repeated after them.
    fn campaign_alone(&mut self) {
        let raft = &self.raw.raft;
        let only = raft.prs().conf().voters().ids().iter().eq([self.identity.id]);
        if only
            && raft.state == StateRole::Follower
            && self.is_written()
            && !self.is_installing()
            && let Err(error) = self.raw.campaign()
        {
            tracing::debug!(%error, "no election yet");
        }
    }

    /// The raft id and the cluster of this raft node.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The library's state, for tests and status.
    pub fn raft(&self) -> &raft::Raft<impl raft::Storage> {
        &self.raw.raft
    }

    /// Raft's present configuration: voters and learners, sorted.
    pub fn configuration(&self) -> (Vec<u64>, Vec<u64>) {
        let ConfState { mut voters, mut learners, .. } = self.raw.raft.prs().conf().to_conf_state();
        voters.sort_unstable();
        learners.sort_unstable();
        (voters, learners)
    }

    /// The members in the applied state.
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// Whether this is the only raft node: then it needs no ticks, and no other raft node relies on what is only on this disk.
    pub fn is_alone(&self) -> bool {
        let id = self.identity.id;
        let raft = &self.raw.raft;
        let only = raft.prs().get(id).is_some() && raft.prs().iter().count() == 1;
        // A configuration change that is not applied yet may add others.
        only && raft.state == StateRole::Leader && raft.pending_conf_index <= raft.raft_log.applied
    }

    fn is_written(&self) -> bool {
        self.raw.raft.raft_log.persisted == self.raw.raft.raft_log.last_index()
    }

    /// Whether there are other voters.
    pub fn has_others(&self) -> bool {
        !self.raw.raft.prs().conf().voters().ids().iter().eq([self.identity.id])
    }

    fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    fn leader(&self) -> Option<NodeId> {
        self.node_of(self.raw.raft.leader_id)
    }

    fn node_of(&self, id: u64) -> Option<NodeId> {
        if id == self.identity.id {
            return Some(self.settings.node.clone());
        }
        self.members.managers.get(&id).map(|member| &member.node).or_else(|| self.senders.get(&id)).cloned()
    }

    /// Advances the time by one tick of [`TICK_MS`].
    pub fn tick(&mut self) {
        if self.removed {
            return;
        }

        self.ticks += 1;
        let raft = &self.raw.raft;
        let would_campaign = raft.promotable() && raft.election_elapsed + 1 >= raft.randomized_election_timeout();
        // A single voter wins its election at once, and the library requires all entries to be on disk by then.
        if (self.has_others() || self.is_leader() || self.is_written()) && !(would_campaign && self.is_installing()) {
            self.raw.tick();
            self.drop_silent_leader();
        }

        self.proposals.expire(self.ticks, &mut self.out.failed);
        for number in self.reads.tick(self.ticks) {
            let leader = self.leader();
            self.out.reads.push((number, Err(Failure::NotLeader(leader))));
        }
        self.tick_transfers();

        // First, or a manager that is leaving could get its vote back.
        self.depart();
        if self.is_leader() {
            self.assign_votes();
            self.hand_over_when_stalled();
        }
        self.report_address();
        self.report_rules();
    }

    /// Proposes a command. It must be on disk before it is committed, unless `durable` is false and this is the only raft node. The result
    /// is in [`Work::failed`] or among the state machine's answers, by its number.
    pub fn propose(&mut self, number: u64, data: Vec<u8>, durable: bool) {
        self.propose_command(Proposal { number, data, durable, may_use_reserve: false, change: None });
    }

    /// The same for a command that frees space. It is accepted on a full disk, too.
    pub fn propose_removal(&mut self, number: u64, data: Vec<u8>, durable: bool) {
        self.propose_command(Proposal { number, data, durable, may_use_reserve: true, change: None });
    }

    fn propose_command(&mut self, proposal: Proposal) {
        // The first change after an upgrade already follows the new rules.
        self.agree_on_rules();
        self.admit(proposal);
    }

    fn fail(&mut self, number: u64, failure: Failure) {
        self.out.failed.push((number, failure));
    }

    /// Begins a read that sees everything that was acknowledged anywhere before it; the answer is in [`Work::reads`].
    pub fn read(&mut self, number: u64) {
        if self.removed {
            return self.out.reads.push((number, Err(Failure::NotLeader(None))));
        }
        self.reads.begin(number, self.ticks);
    }

    /// A write and all earlier ones are done.
    pub fn written(&mut self, number: u64, space: Space) {
        if space.size < self.space.size {
            self.compact_at = self.compact_next_at;
        }
        self.space = space;
        self.full = None;

        while self.unwritten.front().is_some_and(|write| write.number <= number) {
            let Some(write) = self.unwritten.pop_front() else { break };
            if self.removed {
                continue;
            }
            self.finish_write(write);
        }

        if !self.removed {
            self.campaign_alone();
        }
        if self.space.size > self.compact_at {
            self.build();
        }
    }

    /// Does what has waited for this write.
    fn finish_write(&mut self, write: Unwritten) {
        self.durable_term = self.durable_term.max(write.term);
        if write.ready > 0 {
            self.raw.on_persist_ready(write.ready);
        }
        self.send(write.messages);

        self.durable_commit = self.durable_commit.max(write.commit);
        if let Some(index) = write.installs {
            self.out.tasks.push(Task::Restore(index));
        }
        if !write.applies.is_empty() {
            self.out.tasks.push(Task::Apply(write.applies));
        }

        if write.reserves {
            self.reserving = false;
            self.release_parked();
        }
    }

    /// A write waits for disk space, and the log's thread will retry it. A mere reservation fails instead.
    pub fn full(&mut self, number: u64, why: String) {
        if self.unwritten.front().is_some_and(|write| write.number == number && write.reserves) {
            self.unwritten.pop_front();
            self.reserving = false;
            return self.refuse_parked(&why);
        }
        self.full = Some(why);
    }

    /// Why a write waits for disk space, if one does. No later entry is stored or applied meanwhile.
    pub fn waits_for_space(&self) -> Option<&str> {
        self.full.as_deref()
    }

    /// The state machine has applied entries up to here.
    ///
    /// # Panics
    /// When raft's configuration differs from the state's: the raft nodes would disagree on the quorum.
    pub fn applied(&mut self, applied: Applied) {
        if self.removed {
            return;
        }

        self.applied = (applied.index, applied.term);
        for (index, change) in &applied.changes {
            // A raft snapshot that was installed meanwhile contains its configuration.
            if *index <= self.configured {
                continue;
            }
            if let Some(change) = members::configuration_change(change) {
                self.raw.apply_conf_change(&change).expect("the state has accepted the change, so it is valid");
            }
        }
        if let Some(members) = applied.members
            && applied.index >= self.configured
        {
            self.take_members(members);
        }
        self.summed(&applied.sums);
        if self.removed {
            return;
        }

        self.raw.advance_apply_to(applied.index);
        self.campaign_alone();

        if self.raw.store().first() == 1 {
            // A new member must start with a raft snapshot: the entries do not contain the first manager's configuration.
            self.raw.mut_store().compact(1);
        }
        // No follower needs them. A raft snapshot that is being built needs those after it, and `position` the last one.
        if self.is_alone() && !self.building {
            self.raw.mut_store().compact(applied.index.saturating_sub(1));
        }

        self.record_founder();
        self.agree_on_rules();
    }

    /// The term of the last applied entry.
    pub fn applied_term(&self) -> u64 {
        self.applied.1
    }

    /// Whether all work is done.
    pub fn is_idle(&self) -> bool {
        self.removed || self.unwritten.is_empty() && self.applied.0 == self.raw.raft.raft_log.committed
    }

    /// Returns the work that is due.
    pub fn work(&mut self) -> Work {
        self.propose_gathered();
        while !self.removed && self.raw.has_ready() {
            self.take_ready();
        }
        self.admitted = 0;

        if !self.removed {
            if self.raw.raft.leader_id != 0
                && let Some(question) = self.reads.question(self.settings.nonce, self.identity.id, self.ticks)
            {
                self.raw.read_index(question);
                while self.raw.has_ready() {
                    self.take_ready();
                }
            }
            if self.raw.store().take_wanted() {
                self.build();
            }
            self.note_role();
        }

        let leadership = self.leadership();
        if leadership != self.published {
            self.published = leadership.clone();
            self.out.leadership = Some(leadership);
        }
        std::mem::take(&mut self.out)
    }

    fn note_role(&mut self) {
        let leads = self.is_leader();
        if self.led && !leads {
            self.proposals.deposed(self.ticks + ORPHANED_PROPOSAL_TICKS);
            let leader = self.leader();
            for proposal in std::mem::take(&mut self.proposals.parked) {
                self.out.failed.push((proposal.number, Failure::NotLeader(leader.clone())));
            }
            self.uploads.clear();
        }
        if leads && !self.led {
            self.expect_answers();
        }
        self.led = leads;
    }

    fn leadership(&self) -> Leadership {
        if self.removed {
            let standing = if self.contradiction.is_some() { Standing::Quarantined } else { Standing::Removed };
            return Leadership { term: self.raw.raft.term, standing, ..Leadership::default() };
        }
        let raft = &self.raw.raft;
        let votes = raft.prs().conf().voters().contains(self.identity.id);
        Leadership {
            leader: self.leader(),
            term: raft.term,
            // Only once it has applied all entries of former leaders.
            is_leader: self.is_leader() && self.applied.1 == raft.term,
            standing: if votes { Standing::Voter } else { Standing::Learner },
        }
    }

    fn push_write(&mut self, job: Job, unwritten: Unwritten) {
        self.next_write += 1;
        let number = self.next_write;
        self.unwritten.push_back(Unwritten { number, since: self.ticks, cost: job.cost(), ..unwritten });
        self.out.writes.push(Write { number, job });
    }

    /// Turns one `Ready` of the library into work. No message that promises durability leaves before the write that it depends on is done.
    fn take_ready(&mut self) {
        let mut ready = self.raw.ready();
        let mut leading = ready.take_messages();
        let committed = ready.take_committed_entries();
        let entries = ready.take_entries();
        let mut held = ready.take_persisted_messages();
        let read_states = ready.take_read_states();
        if let Some(hard_state) = ready.hs() {
            self.hard_state = hard_state.clone();
        }

        let number = ready.number();
        let written = self.write_ready(&ready, &entries, number);
        self.raw.advance_append_async(ready);

        // A raft node that others elect has its term on disk by then. A single voter becomes the leader at once, and after a crash it could
        // lead again in the same term with other entries, while a learner has the earlier ones.
        if self.durable_term < self.raw.raft.term {
            leading.append(&mut held);
            held = std::mem::take(&mut leading);
        }
        self.commit(committed);
        self.send(leading);
        self.hold(held, number, written);

        for state in read_states {
            for read in self.reads.answered(&state.request_ctx) {
                self.out.reads.push((read, Ok(state.index)));
            }
        }
    }

    /// Writes the log records of a `Ready`; returns whether there were any.
    fn write_ready(&mut self, ready: &Ready, entries: &[Entry], number: u64) -> bool {
        let snapshot = (!ready.snapshot().is_empty()).then(|| ready.snapshot().get_metadata().clone());
        let voted = self.hard_state.term != self.hard_written.term || self.hard_state.vote != self.hard_written.vote;
        if snapshot.is_none() && entries.is_empty() && !voted {
            // A commit index alone needs no write: the next leader determines it again.
            return false;
        }

        let mut records: Records = entries.iter().map(record::entry_record).collect();
        if voted || self.hard_state.commit != self.hard_written.commit {
            records.push(record::hard_state_record(&self.hard_state));
            self.hard_written = self.hard_state.clone();
        }

        let alone = self.is_alone();
        // Check all entries, not only up to the first match: each mark is removed when it is checked.
        let needing = entries.iter().filter(|entry| !self.proposals.take_lazy(entry.index)).count();
        let sync = voted || !alone || needing > 0;

        let mut unwritten = Unwritten { ready: number, term: self.hard_state.term, ..Unwritten::default() };
        let job = match snapshot {
            None => {
                self.raw.mut_store().append(entries);
                Job::Append { records, sync }
            }
            Some(meta) => {
                let (_, bytes) = self.received.take().expect("raft installs only what it was given");
                self.raw.mut_store().restart(meta.index, meta.term);
                self.raw.mut_store().append(entries);
                self.configured = meta.index;
                self.audit = Audit::default();
                self.proposals.covered(meta.index, &mut self.out.failed);
                unwritten.installs = Some(meta.index);
                let mut keep = vec![identity_record(&self.identity), record::hard_state_record(&self.hard_state)];
                keep.extend(entries.iter().map(record::entry_record));
                Job::Replace { snapshot: bytes, keep, own: false }
            }
        };
        self.push_write(job, unwritten);
        true
    }

    /// Holds messages back until the write that they depend on is done.
    fn hold(&mut self, messages: Vec<Message>, number: u64, written: bool) {
        // Once its term is on disk, a sign of life promises nothing that a crash could break: a slow disk must not look like a raft node
        // that is down.
        let term_is_durable = self.durable_term == self.raw.raft.term;
        let (free, held): (Vec<_>, Vec<_>) =
            messages.into_iter().partition(|message| term_is_durable && is_sign_of_life(message));
        self.send(free);

        let last = self.unwritten.iter_mut().rev().find(|write| write.ready > 0);
        match last {
            Some(write) => {
                write.ready = number;
                write.messages.extend(held);
            }
            None => {
                debug_assert!(!written, "a write was just made");
                self.raw.on_persist_ready(number);
                self.send(held);
            }
        }
    }

    fn commit(&mut self, entries: Vec<Entry>) {
        if entries.is_empty() {
            return;
        }
        let mut committed = Vec::with_capacity(entries.len());
        for entry in entries {
            let number = self.proposals.committed(entry.index, entry.term, &mut self.out.failed);
            committed.push(Committed::of(entry, number));
        }
        self.release(committed);
    }

    /// The write that must be done before the other one of two voters may learn of this commit. A voter exits when it learns of its removal.
    /// A leader that had forgotten the commit in a power cut would then ask for its vote indefinitely.
    fn write_before_announcing(&mut self, commit: u64) -> Option<&mut Unwritten> {
        let mut latest_first = self.unwritten.iter_mut().rev();
        let write = latest_first
            .find(|write| write.applies.iter().any(|entry| entry.index <= commit && changes_members(entry)))?;
        (self.raw.raft.state == StateRole::Leader && self.members.voters().len() == 2).then_some(write)
    }

    /// Passes committed entries to the state machine.
    ///
    /// Before a configuration change is applied, its commit must be durable. A raft node that restarts with an older configuration than it
    /// has acted on would use the former quorum: one that was alone would decide alone. (A raft node that knows of a committed change
    /// applies it before it starts an election.)
    fn release(&mut self, committed: Vec<Committed>) {
        let configures = committed.iter().any(changes_members);
        let last = committed.last().map_or(0, |entry| entry.index);
        if configures && last > self.durable_commit {
            let record = record::hard_state_record(&self.hard_state);
            self.hard_written = self.hard_state.clone();
            let unwritten = Unwritten { applies: committed, commit: self.hard_state.commit, ..Unwritten::default() };
            return self.push_write(Job::Append { records: vec![record], sync: true }, unwritten);
        }

        // Entries are applied in the order in which they were committed.
        match self.unwritten.iter_mut().rev().find(|write| !write.applies.is_empty()) {
            Some(write) => write.applies.extend(committed),
            None => self.out.tasks.push(Task::Apply(committed)),
        }
    }
}

/// The settings of the raft library, for a node whose state has the entries up to `applied`.
fn library_config(id: u64, settings: &Settings, applied: u64) -> Config {
    Config {
        id,
        election_tick: ELECTION_TICKS,
        heartbeat_tick: HEARTBEAT_TICKS,
        min_election_tick: settings.election.0,
        max_election_tick: settings.election.1,
        check_quorum: true,
        pre_vote: true,
        max_size_per_msg: 1 << 20,
        max_inflight_msgs: 256,
        max_uncommitted_size: 64 << 20,
        max_committed_size_per_ready: 4 << 20,
        // Not `batch_append`: the library then appends entries to a waiting message that they do not follow (raft 0.7.0,
        // `is_continuous_ents` of an empty message), and the follower acknowledges entries that it does not have. `propose_gathered`
        // batches proposals instead.
        applied,
        ..Config::default()
    }
}

/// Whether a message only shows that its sender is alive or asks a question: it promises neither an entry nor a vote.
fn is_sign_of_life(message: &Message) -> bool {
    matches!(
        message.get_msg_type(),
        MessageType::MsgHeartbeatResponse
            | MessageType::MsgRequestPreVote
            | MessageType::MsgRequestPreVoteResponse
            | MessageType::MsgReadIndex
    )
}

fn changes_members(entry: &Committed) -> bool {
    matches!(entry.content, Content::Members(_))
}
