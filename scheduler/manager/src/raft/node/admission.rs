//! Admits proposals to raft: only as many as the log has space for, and one batch at a time.

use raft::eraftpb::{Entry, Message, MessageType};

use super::{
    Failure, Job, PROPOSAL_OVERHEAD_BYTES, Proposal, REMOVAL_RESERVE_BYTES, RESERVED_LOG_BYTES, RaftNode, Unwritten,
    members,
};

impl RaftNode {
    /// Proposes a command when the log has space. Without space it is parked or refused before raft receives it.
    pub(super) fn admit(&mut self, proposal: Proposal) {
        if self.removed || !self.is_leader() {
            let leader = if self.removed { None } else { self.leader() };
            return self.fail(proposal.number, Failure::NotLeader(leader));
        }
        if self.proposals.parked.is_empty() && self.has_room_for(&proposal) {
            return self.propose_now(proposal);
        }
        let park = self.proposals.park(proposal);
        match park {
            Err(number) => self.fail(number, Failure::Busy("too many changes wait for the disk".to_owned())),
            Ok(()) => self.reserve(),
        }
    }

    fn has_room_for(&self, proposal: &Proposal) -> bool {
        let kept = RESERVED_LOG_BYTES + if proposal.may_use_reserve { 0 } else { REMOVAL_RESERVE_BYTES };
        let taken = self.unwritten.iter().map(|write| write.cost).sum::<u64>() + self.admitted;
        self.space.room >= taken + proposal.data.len() as u64 + PROPOSAL_OVERHEAD_BYTES + kept
    }

    /// The log cannot grow. Another manager takes over if it can, and otherwise only removals go on.
    pub(super) fn refuse_parked(&mut self, why: &str) {
        let successor = self.hand_over_for_space();
        for proposal in std::mem::take(&mut self.proposals.parked) {
            if successor.is_some() {
                self.fail(proposal.number, Failure::NotLeader(successor.clone()));
            } else if self.is_leader() && self.has_room_for(&proposal) {
                self.propose_now(proposal);
            } else {
                self.fail(proposal.number, Failure::Full(why.to_owned()));
            }
        }
    }

    fn reserve(&mut self) {
        if self.reserving || self.proposals.parked.is_empty() {
            return;
        }
        self.reserving = true;
        let parked: u64 =
            self.proposals.parked.iter().map(|waiting| waiting.data.len() as u64 + PROPOSAL_OVERHEAD_BYTES).sum();
        // Pending writes are done before the space is checked.
        let bytes = usize::try_from(parked + 2 * RESERVED_LOG_BYTES + REMOVAL_RESERVE_BYTES).unwrap_or(usize::MAX);
        self.push_write(Job::Reserve(bytes), Unwritten { reserves: true, ..Unwritten::default() });
    }

    fn propose_now(&mut self, proposal: Proposal) {
        self.admitted += proposal.data.len() as u64 + PROPOSAL_OVERHEAD_BYTES;
        let change = proposal.change.as_ref().and_then(members::configuration_change);
        match change {
            None => self.gathered.push(proposal),
            Some(change) => {
                self.propose_gathered();
                let Proposal { number, data, durable, .. } = proposal;
                match self.raw.propose_conf_change(data, change) {
                    Ok(()) => self.placed(&[(number, durable)]),
                    Err(error) => {
                        let failure = self.dropped(&error);
                        self.fail(number, failure);
                    }
                }
            }
        }
    }

    /// Proposes a whole batch at once, which takes one message to each follower and one answer.
    pub(super) fn propose_gathered(&mut self) {
        let gathered = std::mem::take(&mut self.gathered);
        if gathered.is_empty() {
            return;
        }
        if !self.is_leader() {
            // The library would forward them to the new leader, and a repeated request would then be applied twice.
            let leader = self.leader();
            for proposal in &gathered {
                self.fail(proposal.number, Failure::NotLeader(leader.clone()));
            }
            return;
        }
        let places: Vec<_> = gathered.iter().map(|proposal| (proposal.number, proposal.durable)).collect();
        let entries: Vec<Entry> =
            gathered.into_iter().map(|proposal| Entry { data: proposal.data.into(), ..Entry::default() }).collect();
        let mut message = Message { from: self.identity.id, ..Message::default() };
        message.set_msg_type(MessageType::MsgPropose);
        message.set_entries(entries.into());
        match self.raw.raft.step(message) {
            Ok(()) => self.placed(&places),
            Err(error) => {
                let failure = self.dropped(&error);
                for (number, _) in places {
                    self.fail(number, failure.clone());
                }
            }
        }
    }

    /// Why raft refused a proposal.
    fn dropped(&self, error: &raft::Error) -> Failure {
        match error {
            raft::Error::ProposalDropped => match self.raw.raft.lead_transferee {
                Some(successor) => Failure::NotLeader(self.node_of(successor)),
                None => Failure::Busy("too many changes are in progress".to_owned()),
            },
            other => Failure::Busy(other.to_string()),
        }
    }

    /// Records the index of each of these proposals, which are the last entries of the log.
    fn placed(&mut self, proposals: &[(u64, bool)]) {
        let (last, term) = (self.raw.raft.raft_log.last_index(), self.raw.raft.term);
        let first = last + 1 - proposals.len() as u64;
        for (index, (number, durable)) in (first..).zip(proposals) {
            self.proposals.placed(index, term, *number, *durable);
        }
    }

    pub(super) fn release_parked(&mut self) {
        for proposal in std::mem::take(&mut self.proposals.parked) {
            self.admit(proposal);
        }
    }
}
