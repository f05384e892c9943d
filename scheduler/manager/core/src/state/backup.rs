//! Backups at an interval: the schedule, where the latest files are, and which managers could not write one.
//!
//! The leader writes them. When it cannot, the next manager does, as if it were its turn.

use std::collections::BTreeMap;

use orch_spec::StoredTime;
use orch_spec::id::NodeId;
use serde::{Deserialize, Serialize};

use super::{NodeState, State};
use crate::moment::Moment;

/// How long a manager that could not write a backup is passed over, milliseconds: long enough not to fill the log.
const RETRY_DELAY_MS: u64 = 60_000;

/// When and how backups are written.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSchedule {
    /// The interval, seconds.
    pub every: u64,
    /// How many are kept, on all managers together.
    pub keep: u32,
    /// A folder on each manager.
    pub folder: String,
    /// The key that encrypts them (`age1…`).
    pub public_key: String,
}

/// A backup that a manager has written.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MadeBackup {
    /// Seconds since the epoch, as in the file's name.
    pub at: u64,
    /// The manager.
    pub node: NodeId,
    /// The file there.
    pub path: String,
}

/// Why a manager could not write a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupFailure {
    /// Milliseconds since the epoch.
    pub at: u64,
    pub why: String,
}

/// The schedule of the state's backups, and its results.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backups {
    pub schedule: BackupSchedule,
    /// The latest backups, the oldest first; no more than are kept.
    pub made: Vec<MadeBackup>,
    /// The managers whose last attempt has failed.
    pub failures: BTreeMap<NodeId, BackupFailure>,
}

/// A change of the scheduled backups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupCommand {
    /// Start or change the schedule.
    Schedule(BackupSchedule),
    /// Take over the schedule that a manager of an older version has in a file, with its backups. Without effect if there is one.
    TakeOver(BackupSchedule, Vec<MadeBackup>),
    /// End the schedule. The files stay.
    End,
    /// A backup was written.
    Made(MadeBackup),
    /// A manager could not write it.
    Failed {
        /// The manager.
        node: NodeId,
        why: String,
    },
}

impl Backups {
    /// When the last backup was written, seconds since the epoch.
    pub fn last_at(&self) -> Option<u64> {
        self.made.last().map(|last| last.at)
    }

    /// When the next one is due, seconds since the epoch.
    pub fn due_at(&self, now: u64) -> u64 {
        let is_known =
            |last: &u64| StoredTime::exact(last.saturating_mul(1000)).read(now.saturating_mul(1000)).is_some();
        self.last_at().filter(is_known).map_or(now, |last| last + self.schedule.every)
    }

    /// The managers that could not write the backup that is due now; empty when the last attempt has succeeded.
    pub fn unresolved(&self) -> Vec<(&NodeId, &str)> {
        let last = self.last_at().unwrap_or_default().saturating_mul(1000);
        let failures = self.failures.iter().filter(|(_, failure)| failure.at >= last.saturating_add(1000));
        failures.map(|(node, failure)| (node, failure.why.as_str())).collect()
    }

    fn record(&mut self, made: MadeBackup) {
        self.failures.remove(&made.node);
        self.made.push(made);
        self.drop_surplus();
    }

    fn drop_surplus(&mut self) {
        let surplus = self.made.len().saturating_sub(self.schedule.keep as usize);
        self.made.drain(..surplus);
    }
}

impl State {
    /// The manager that has to write a backup now, seconds since the epoch; `None` when none is due or all have just failed.
    pub fn backup_writer(&self, leader: &NodeId, now: u64) -> Option<NodeId> {
        let backups = self.backups.as_ref().filter(|backups| backups.due_at(now) <= now)?;
        let now_ms = now.saturating_mul(1000).saturating_add(999);
        let may_try = |node: &&NodeId| {
            let failed = backups.failures.get(*node);
            failed.is_none_or(|failure| failure.at > now_ms || now_ms - failure.at >= RETRY_DELAY_MS)
        };
        let is_ready = |node: &&NodeId| self.nodes.get(*node).is_some_and(|known| known.state == NodeState::Ready);
        let others = self.members.managers.values().map(|member| &member.node).filter(is_ready);
        std::iter::once(leader).chain(others).find(may_try).cloned()
    }

    pub(crate) fn change_backups(&mut self, moment: Moment, command: &BackupCommand) {
        match (command, &mut self.backups) {
            (BackupCommand::End, backups) => *backups = None,
            (BackupCommand::Schedule(schedule), Some(backups)) => {
                backups.schedule = schedule.clone();
                backups.failures.clear();
                backups.drop_surplus();
            }
            (BackupCommand::Schedule(schedule), backups @ None) => {
                *backups = Some(Backups { schedule: schedule.clone(), ..Backups::default() });
            }
            (BackupCommand::TakeOver(schedule, made), backups @ None) => {
                let mut taken = Backups { schedule: schedule.clone(), made: made.clone(), ..Backups::default() };
                taken.drop_surplus();
                *backups = Some(taken);
            }
            (BackupCommand::Made(made), Some(backups)) => backups.record(made.clone()),
            (BackupCommand::Failed { node, why }, Some(backups)) => {
                backups.failures.insert(node.clone(), BackupFailure { at: moment.now_ms, why: why.clone() });
            }
            // The schedule has ended meanwhile, or there is one already.
            (BackupCommand::TakeOver(..), Some(_)) | (BackupCommand::Made(_) | BackupCommand::Failed { .. }, None) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{Member, MemberRole, Node};

    fn state(ready: &[&str]) -> State {
        let mut state = State::new("c");
        for (id, name) in (1..).zip(ready) {
            state.nodes.insert((*name).into(), Node { state: NodeState::Ready, ..Node::default() });
            let member = Member { node: (*name).into(), address: String::new(), role: MemberRole::Voter };
            state.members.managers.insert(id, member);
        }
        let schedule = BackupSchedule { every: 3600, keep: 2, ..BackupSchedule::default() };
        state.change_backups(Moment { now_ms: 0, ..Moment::default() }, &BackupCommand::Schedule(schedule));
        state
    }

    fn made(node: &str, at: u64) -> BackupCommand {
        BackupCommand::Made(MadeBackup { at, node: node.into(), path: format!("/b/{at}") })
    }

    #[test]
    fn next_manager_writes_the_backup_that_the_leader_cannot_write() {
        let mut state = state(&["a", "b"]);
        let (leader, now) = (NodeId::from("a"), 1_000_000);
        assert_eq!(state.backup_writer(&leader, now), Some("a".into()));
        let at = Moment { now_ms: now * 1000, ..Moment::default() };
        state.change_backups(at, &BackupCommand::Failed { node: "a".into(), why: "full".to_owned() });
        assert_eq!(state.backup_writer(&leader, now), Some("b".into()));
        assert_eq!(state.backups.as_ref().map(|backups| backups.unresolved().len()), Some(1));
        state.change_backups(at, &BackupCommand::Failed { node: "b".into(), why: "full".to_owned() });
        assert_eq!(state.backup_writer(&leader, now), None, "both have just failed");
        assert_eq!(state.backup_writer(&leader, now + 60), Some("a".into()));
        state.change_backups(at, &made("b", now + 60));
        assert_eq!(state.backup_writer(&leader, now + 61), None, "none is due");
        assert_eq!(state.backups.as_ref().map(|backups| backups.unresolved().len()), Some(0));
        assert_eq!(state.backup_writer(&leader, now + 60 + 3600), Some("a".into()));
    }

    #[test]
    fn latest_backups_of_all_managers_are_listed_and_a_second_schedule_is_not_taken_over() {
        let mut state = state(&["a", "b"]);
        let moment = Moment::default();
        for (node, at) in [("a", 1), ("b", 2), ("a", 3)] {
            state.change_backups(moment, &made(node, at));
        }
        let known = state.backups.clone();
        let times: Vec<u64> = known.iter().flat_map(|backups| &backups.made).map(|made| made.at).collect();
        assert_eq!(times, [2, 3]);
        state.change_backups(moment, &BackupCommand::TakeOver(BackupSchedule::default(), Vec::new()));
        assert_eq!(state.backups, known);
        state.change_backups(moment, &BackupCommand::End);
        assert_eq!(state.backups, None);
    }
}
