//! Agrees on the rules in force: managers report the newest rule that they know, and the leader proposes the newest that all know. See
//! [`orch_core::rules`].

use std::collections::BTreeMap;

use orch_core::{Command, MemberChange};

use super::members::NO_CALLER;
use super::{ELECTION_TICKS, Frame, Proposal, RaftNode, record};

/// Interval at which a manager reports its newest rule, ticks: a rule is never urgent.
const RULES_INTERVAL: u64 = 4 * ELECTION_TICKS as u64;
/// How long a report is valid, ticks: an older version may have replaced the manager since.
const RULES_VALID: u64 = 3 * RULES_INTERVAL;

/// What the leader knows about the other managers.
#[derive(Debug, Default)]
pub(super) struct Agreement {
    /// By raft id: the newest rule that the manager knows, and the tick of its report.
    announced: BTreeMap<u64, (u32, u64)>,
    /// The term and the rule of the last proposal.
    proposed: (u64, u32),
    /// The log lacked the newest rule when it was opened.
    was_outdated: bool,
}

impl Agreement {
    pub(super) fn new(was_outdated: bool) -> Self {
        Self { was_outdated, ..Self::default() }
    }
}

impl RaftNode {
    /// Whether a former version could read the log when it was opened.
    pub(crate) fn has_opened_former_log(&self) -> bool {
        self.agreement.was_outdated
    }

    /// Reports the newest rule that this manager knows, until it is in force.
    pub(super) fn report_rules(&mut self) {
        if self.members.rules >= self.settings.rules || !self.ticks.is_multiple_of(RULES_INTERVAL) {
            return;
        }
        let leader = self.raw.raft.leader_id;
        if self.is_leader() {
            // The last proposal may have failed.
            self.agreement.proposed = (0, 0);
            self.agree_on_rules();
        } else if leader != raft::INVALID_ID {
            self.send_frame(leader, &Frame::Rules(self.settings.rules));
        }
    }

    /// Receives another manager's newest rule.
    pub(super) fn take_rules(&mut self, from: u64, newest: u32) {
        if self.is_leader() {
            self.agreement.announced.insert(from, (newest, self.ticks));
            self.agree_on_rules();
        }
    }

    /// Proposes the newest rule that every manager knows. A silent manager may run an older version, which could not read the entry.
    pub(super) fn agree_on_rules(&mut self) {
        // A manager that is being added may run an older version, and is not among the members yet.
        let is_changing = self.raw.raft.pending_conf_index > self.raw.raft.raft_log.applied;
        if !self.is_leader() || self.members.rules >= self.settings.rules || is_changing {
            return;
        }
        let knows = |id: &u64| {
            let report = self.agreement.announced.get(id).filter(|(_, at)| at + RULES_VALID >= self.ticks);
            if *id == self.identity.id { self.settings.rules } else { report.map_or(0, |(newest, _)| *newest) }
        };
        let Some(newest) = self.members.managers.keys().map(knows).min() else { return };
        let proposal = (self.raw.raft.term, newest);
        if newest <= self.members.rules || self.agreement.proposed == proposal {
            return;
        }
        self.agreement.proposed = proposal;
        let command = Command::Member(MemberChange::Rules { newest });
        match record::encode_command(0, 0, None, command) {
            Ok(data) => {
                self.admit(Proposal { number: NO_CALLER, data, durable: false, may_use_reserve: true, change: None })
            }
            Err(error) => tracing::warn!(%error, "cannot propose the rules in force"),
        }
    }
}
