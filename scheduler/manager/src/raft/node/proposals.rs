//! Pending proposals, and those that wait for space in the log.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::raft::node::Failure;

/// Proposals that may wait for space; more are refused.
const MAX_PARKED_PROPOSALS: usize = 4096;

/// A command that is being proposed.
#[derive(Debug)]
pub(crate) struct Proposal {
    /// The proposer's number for it.
    pub(crate) number: u64,
    /// The command.
    pub(crate) data: Vec<u8>,
    /// Whether it must be on disk before it is committed even when this is the only raft node.
    pub(crate) durable: bool,
    /// Whether it may use the space that the log keeps for a full disk.
    pub(crate) may_use_reserve: bool,
    /// The change of the members in it, if any.
    pub(crate) change: Option<orch_core::MemberChange>,
}

/// Pending proposals.
///
/// An entry is identified by index and term. Its position in a queue would not do: another leader's entry may replace it, and the first
/// caller in the queue would then get the answer to another command.
#[derive(Debug, Default)]
pub(crate) struct Proposals {
    /// Index → term, number, and the tick at which the proposal expires.
    waiting: BTreeMap<u64, (u64, u64, Option<u64>)>,
    /// Indexes of entries that need no fsync.
    lazy: BTreeSet<u64>,
    /// Proposals that wait for space, in order.
    pub(crate) parked: VecDeque<Proposal>,
}

impl Proposals {
    pub(crate) fn park(&mut self, proposal: Proposal) -> Result<(), u64> {
        if self.parked.len() >= MAX_PARKED_PROPOSALS {
            return Err(proposal.number);
        }
        self.parked.push_back(proposal);
        Ok(())
    }

    /// Records the index of a proposal.
    pub(crate) fn placed(&mut self, index: u64, term: u64, number: u64, durable: bool) {
        self.waiting.insert(index, (term, number, None));
        if !durable {
            self.lazy.insert(index);
        }
    }

    /// Whether this entry needs no fsync. Can be asked only once.
    pub(crate) fn take_lazy(&mut self, index: u64) -> bool {
        self.lazy.remove(&index)
    }

    /// The number of the proposal that this committed entry belongs to. A proposal whose entry was replaced is reported as lost: it will
    /// never be applied.
    pub(crate) fn committed(&mut self, index: u64, term: u64, lost: &mut Vec<(u64, Failure)>) -> Option<u64> {
        let (proposed, number, _) = self.waiting.remove(&index)?;
        if proposed == term {
            return Some(number);
        }
        lost.push((number, Failure::Lost));
        None
    }

    /// An installed raft snapshot covers all entries up to this index, so the results of their proposals are unknown.
    pub(crate) fn covered(&mut self, index: u64, lost: &mut Vec<(u64, Failure)>) {
        let later = self.waiting.split_off(&(index + 1));
        lost.extend(std::mem::replace(&mut self.waiting, later).into_values().map(|(_, n, _)| (n, Failure::Unknown)));
    }

    /// This raft node no longer leads: the next leader may still commit the pending proposals until `deadline`.
    pub(crate) fn deposed(&mut self, deadline: u64) {
        for (_, _, end) in self.waiting.values_mut() {
            end.get_or_insert(deadline);
        }
        self.lazy.clear();
    }

    /// Fails expired proposals.
    pub(crate) fn expire(&mut self, tick: u64, lost: &mut Vec<(u64, Failure)>) {
        self.waiting.retain(|_, (_, number, end)| {
            let over = end.is_some_and(|end| end <= tick);
            if over {
                lost.push((*number, Failure::Unknown));
            }
            !over
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaced_proposal_is_reported_as_lost() {
        let mut proposals = Proposals::default();
        proposals.placed(5, 1, 100, true);
        proposals.placed(6, 1, 101, true);
        let mut lost = Vec::new();
        assert_eq!(proposals.committed(5, 2, &mut lost), None);
        assert_eq!(proposals.committed(6, 1, &mut lost), Some(101));
        assert_eq!(lost, [(100, Failure::Lost)]);
    }

    #[test]
    fn pending_proposal_of_a_former_leader_expires_as_unknown() {
        let mut proposals = Proposals::default();
        proposals.placed(5, 1, 100, true);
        proposals.deposed(10);
        let mut lost = Vec::new();
        proposals.expire(9, &mut lost);
        assert_eq!(lost, []);
        proposals.expire(10, &mut lost);
        assert_eq!(lost, [(100, Failure::Unknown)]);
    }
}
