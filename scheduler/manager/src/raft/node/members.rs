//! Membership changes, one at a time.

use std::collections::BTreeMap;

use orch_core::Command;
use raft::StateRole;
use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, Message, MessageType};

use super::{
    ELECTION_TICKS, Failure, Frame, Member, MemberChange, Members, NodeId, Proposal, RaftNode, legacy, record,
};

/// Interval at which a manager reports its address, ticks.
const ADDRESS_REPORT_TICKS: u64 = 4 * ELECTION_TICKS as u64;
/// How long the remaining managers may take to show that they are reachable before one is removed, ticks: ten heartbeats.
const REACHABLE_TIMEOUT_TICKS: u64 = 2 * ELECTION_TICKS as u64;
/// The number of internal proposals, whose result no caller waits for.
pub(super) const NO_CALLER: u64 = 0;
/// A raft id that no manager has.
const UNKNOWN_RAFT_ID: u64 = u64::MAX;
/// The time and the nonce in the entry of a change of the members, which has neither.
const NO_TIME_MS: u64 = 0;
const NO_NONCE: u64 = 0;
/// A deadline that has passed at any tick.
const FIRST_TICK: u64 = 0;
/// A tick at which every deadline has passed.
const LAST_TICK: u64 = u64::MAX;

/// A requested removal of a manager.
#[derive(Debug, Clone, Copy)]
struct Removal {
    /// The number of the request.
    number: u64,
    /// The manager's raft id.
    id: u64,
    /// The tick of the request.
    since: u64,
}

/// What the leader knows about the other managers, for removals and changed addresses.
#[derive(Debug, Default)]
pub(super) struct Departure {
    removal: Option<Removal>,
    /// The tick of the last answer of each other manager.
    last_answer: BTreeMap<u64, u64>,
    /// The last address that a manager has reported because the state had another one.
    reported_addresses: BTreeMap<u64, String>,
    /// The tick at which this raft node became the leader.
    led_since: u64,
}

/// The configuration change in raft that a change of the members needs, if any.
pub(super) fn configuration_change(change: &MemberChange) -> Option<ConfChangeV2> {
    let (id, kind) = match change {
        MemberChange::Found { .. } | MemberChange::Address { .. } | MemberChange::Rules { .. } => return None,
        // Raft has one change for both: a voter that is added as a learner loses its vote.
        MemberChange::Add { id, .. } | MemberChange::Demote { id } => (*id, ConfChangeType::AddLearnerNode),
        MemberChange::Promote { id } => (*id, ConfChangeType::AddNode),
        MemberChange::Remove { id } => (*id, ConfChangeType::RemoveNode),
    };
    let mut single = ConfChangeSingle { node_id: id, ..ConfChangeSingle::default() };
    single.set_change_type(kind);
    let mut change = ConfChangeV2::default();
    change.set_changes(vec![single].into());
    Some(change)
}

impl RaftNode {
    /// Adds a manager, which starts as a learner. Returns its raft id.
    pub fn add_member(&mut self, number: u64, node: NodeId, address: String) -> u64 {
        let id = self.members.next_id();
        self.change_members(number, MemberChange::Add { id, node, address });
        id
    }

    /// Removes a manager. A leader does not remove itself: it hands the leadership over, and the request fails with
    /// [`Failure::NotLeader`] and the successor, which must be asked instead.
    pub fn remove_member(&mut self, number: u64, node: &NodeId) {
        if !self.is_leader() {
            let leader = self.leader();
            return self.fail(number, Failure::NotLeader(leader));
        }
        let Some(id) = self.members.id_of(node) else {
            // The state reports the unknown node.
            return self.change_members(number, MemberChange::Remove { id: UNKNOWN_RAFT_ID });
        };
        let has_other_voters = self.members.voters().len() > 1;
        if id == self.identity.id && has_other_voters {
            let Some(successor) = self.hand_over() else {
                let why = "no other manager is up to date enough to take over the leadership";
                return self.fail(number, Failure::Busy(why.to_owned()));
            };
            return self.fail(number, Failure::NotLeader(Some(successor)));
        }
        if self.departure.removal.is_some() {
            return self.fail(number, Failure::ChangePending);
        }
        self.departure.removal = Some(Removal { number, id, since: self.ticks });
        self.depart();
    }

    /// Removes the manager once the remaining ones have answered since the request. Raft itself still counts one that has just
    /// crashed as active, and without it the quorum could be lost for every further change, even for adding the manager again.
    pub(super) fn depart(&mut self) {
        let Some(Removal { number, id, since }) = self.departure.removal else { return };
        if !self.is_leader() {
            self.departure.removal = None;
            let leader = self.leader();
            return self.fail(number, Failure::NotLeader(leader));
        }
        let is_late = self.ticks > since + REACHABLE_TIMEOUT_TICKS;
        if self.must_lose_vote_first(id) {
            self.change_members(NO_CALLER, MemberChange::Demote { id });
            if is_late {
                self.departure.removal = None;
                self.fail(number, Failure::ChangePending);
            }
        } else if self.survives_without(id, since) {
            self.departure.removal = None;
            self.change_members(number, MemberChange::Remove { id });
        } else if is_late {
            self.departure.removal = None;
            let node = self.node_of(id).map_or_else(|| id.to_string(), |node| node.0);
            let why = format!("without {node} too few voting managers would be reachable for a quorum");
            self.fail(number, Failure::Busy(why));
        }
    }

    /// One of two voters could be elected during its removal, commit it and exit. If the other one missed that commit, it would wait for
    /// a vote indefinitely. A learner stays, and its answer to a candidate has the commit.
    fn must_lose_vote_first(&self, id: u64) -> bool {
        if legacy::knows_no_demotion(&self.members) {
            return false;
        }

        let voters = self.members.voters();
        voters.len() == 2 && voters.contains(&id)
    }

    /// Records that another raft node has answered the leader. Other messages do not count: a raft node that receives nothing sends them,
    /// too.
    pub(super) fn note_answer(&mut self, message: &Message) {
        let is_answer =
            matches!(message.get_msg_type(), MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse);
        if is_answer && self.is_leader() {
            self.departure.last_answer.insert(message.from, self.ticks);
        }
    }

    /// This raft node has become the leader: from now on other managers must answer.
    pub(super) fn expect_answers(&mut self) {
        self.departure.led_since = self.ticks;
    }

    /// How long another manager has not answered this leader, ticks.
    pub(super) fn silence(&self, id: u64) -> u64 {
        let last = self.departure.last_answer.get(&id).copied().unwrap_or_default();
        self.ticks.saturating_sub(last.max(self.departure.led_since))
    }

    pub(super) fn change_members(&mut self, number: u64, change: MemberChange) {
        let configures = configuration_change(&change).is_some();
        // Raft silently replaces a second change by an empty entry.
        if configures && self.raw.raft.pending_conf_index > self.raw.raft.raft_log.applied {
            return self.fail(number, Failure::ChangePending);
        }
        let command = Command::Member(change.clone());
        match record::encode_command(NO_TIME_MS, NO_NONCE, None, command) {
            Ok(data) => {
                self.admit(Proposal { number, data, durable: true, may_use_reserve: true, change: Some(change) })
            }
            Err(error) => self.fail(number, Failure::Busy(error.to_string())),
        }
    }

    /// Whether the voters that have answered after `since` would be a quorum without this one.
    pub(super) fn survives_without(&self, id: u64, since: u64) -> bool {
        let voters = self.members.voters();
        if !voters.contains(&id) {
            return true;
        }
        let left: Vec<u64> = voters.into_iter().filter(|voter| *voter != id).collect();
        let answers = |voter: &u64| self.departure.last_answer.get(voter).is_some_and(|tick| *tick > since);
        let reachable = left.iter().filter(|voter| **voter == self.identity.id || answers(voter));
        // The state refuses to remove the only voter.
        left.is_empty() || reachable.count() > left.len() / 2
    }

    /// Records the first manager of a cluster.
    pub(super) fn record_founder(&mut self) {
        if self.is_leader() && self.members.managers.is_empty() && !self.founding {
            self.founding = true;
            let (node, address) = (self.settings.node.clone(), self.settings.address.clone());
            self.change_members(NO_CALLER, MemberChange::Found { node, address });
        }
    }

    /// Takes over changed members.
    pub(super) fn take_members(&mut self, members: Members) {
        for id in self.members.voters().into_iter().filter(|id| members.learners().contains(id)) {
            let manager = self.node_of(id).map_or_else(|| id.to_string(), |node| node.0);
            tracing::warn!(manager, "a manager has lost its vote: it was silent for long, or is being removed");
        }
        self.members = members;
        if self.members.removed.contains_key(&self.identity.id) {
            return self.retire();
        }
        // It was elected before the loss of its vote was committed. With one voter left, the library would take this leader for that
        // voter, and answer reads without a quorum.
        if self.is_leader() && !self.raw.raft.promotable() {
            let term = self.raw.raft.term;
            self.raw.raft.become_follower(term, raft::INVALID_ID);
        }
        self.departure.last_answer.retain(|id, _| self.members.managers.contains_key(id));
        self.senders.retain(|id, _| !self.members.managers.contains_key(id));
        let mut expected = (self.members.voters(), self.members.learners());
        expected.0.sort_unstable();
        expected.1.sort_unstable();
        assert_eq!(self.configuration(), expected, "raft's configuration is the state's");
    }

    /// Stops this raft node: it was removed.
    pub(super) fn retire(&mut self) {
        self.removed = true;
        let mut lost = Vec::new();
        self.proposals.deposed(FIRST_TICK);
        self.proposals.expire(LAST_TICK, &mut lost);
        self.out.failed.extend(lost);
        if let Some(removal) = self.departure.removal.take() {
            self.fail(removal.number, Failure::NotLeader(None));
        }
        let parked = std::mem::take(&mut self.proposals.parked);
        self.out.failed.extend(parked.into_iter().map(|proposal| (proposal.number, Failure::NotLeader(None))));
    }

    /// Reports this raft node's address when the members have another one.
    pub(super) fn report_address(&mut self) {
        if self.settings.address.is_empty() || !self.ticks.is_multiple_of(ADDRESS_REPORT_TICKS) {
            return;
        }
        let Some(Member { address, .. }) = self.members.managers.get(&self.identity.id) else { return };
        if *address == self.settings.address {
            return;
        }
        let address = self.settings.address.clone();
        match self.raw.raft.state {
            StateRole::Leader => self.take_address(self.identity.id, address),
            // A leader that still uses the former address cannot be received here, so the new one goes to all managers.
            _ => {
                let others = self.members.managers.keys().copied().filter(|id| *id != self.identity.id);
                for other in others.collect::<Vec<_>>() {
                    self.send_frame(other, &Frame::Address(address.clone()));
                }
            }
        }
    }

    /// Records the address that a manager reports, on the leader.
    ///
    /// Another manager may still be recorded there: hosts can exchange their addresses, and none of them could then be recorded at its new
    /// one. The former record is cleared when that manager is elsewhere by now, or has been silent for long.
    pub(super) fn take_address(&mut self, from: u64, address: String) {
        let Some(member) = self.members.managers.get(&from) else { return };
        if !self.is_leader() || member.address == address {
            return;
        }
        let node = member.node.clone();
        let holder = self.members.managers.iter().find(|(id, member)| **id != from && member.address == address);
        if let Some((id, holder)) = holder
            && !address.is_empty()
        {
            let reported = self.departure.reported_addresses.get(id);
            let present = if *id == self.identity.id { Some(&self.settings.address) } else { reported };
            let has_left = present.is_some_and(|present| *present != address)
                || *id != self.identity.id && self.silence(*id) >= self.settings.voter_timeout;
            if has_left {
                let cleared = MemberChange::Address { node: holder.node.clone(), address: String::new() };
                self.change_members(NO_CALLER, cleared);
            }
        }
        self.departure.reported_addresses.insert(from, address.clone());
        self.change_members(NO_CALLER, MemberChange::Address { node, address });
    }
}
