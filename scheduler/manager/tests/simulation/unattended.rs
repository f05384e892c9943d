//! The faults of servers that are left alone: disks that take no writes, hosts that stand still, and wrong clocks.

use orch_core::{Command, Entry, Now, ProblemKind};
use orch_spec::task::TaskState;

use super::super::{Event, MS, SECOND, World};

const HOUR_MS: i64 = 3_600_000;
const YEAR_MS: i64 = 365 * 24 * HOUR_MS;
/// The wall clock at the beginning of a run, so that a clock can be behind it.
const BEGINNING_MS: u64 = 2 * YEAR_MS.unsigned_abs();
/// How long the cluster may be silent about a service: a minute from when it has found the node down.
const GRACE: u64 = 75 * SECOND;

impl World {
    /// An entry with the clocks of this manager.
    pub(super) fn entry_at(&self, place: usize, command: Command) -> Entry {
        if !self.kind.unattended {
            return Entry::new(self.now / MS, command);
        }

        let now = self.now_at(place);
        Entry { time_ms: Some(now.log), ..Entry::new(now.wall, command) }
    }

    fn now_at(&self, place: usize) -> Now {
        let log = self.now / MS;
        let offset = self.fleet.clock_offsets.get(&place).copied().unwrap_or(0);
        Now { log, wall: (BEGINNING_MS + log).saturating_add_signed(offset) }
    }

    /// Causes one of the faults. A wrong clock stays until the next one of its manager, also after the other faults have ended.
    pub(super) fn cause_unattended_fault(&mut self, place: usize) {
        match self.random.below(3) {
            0 => {
                self.fleet.agents[place].has_failed_disk = true;
                self.summary.failed_disks += 1;
            }
            1 => {
                self.fleet.agents[place].is_paused = true;
                self.summary.pauses += 1;
            }
            _ => {
                let manager = self.leader().unwrap_or(0);
                let offset = [-YEAR_MS, -8 * HOUR_MS, 0, 8 * HOUR_MS, YEAR_MS][self.random.below(5)];
                self.fleet.clock_offsets.insert(manager, offset);
                self.summary.wrong_clocks += 1;
                return;
            }
        }

        let back = (100 + self.random.below(20_000)) as u64;
        self.at(back * MS, Event::RecoverAgent(place));
    }

    /// The disks of some nodes fail for good, and their containers crash. After a while, those nodes are problems, and so is each
    /// service that has not got its containers elsewhere.
    pub(crate) fn require_problems(&mut self) {
        let failing = 1 + self.random.below(self.fleet.agents.len());
        for agent in &mut self.fleet.agents[..failing] {
            agent.has_failed_disk = true;
            for container in agent.containers.values_mut().filter(|it| it.status.state == TaskState::Running) {
                crate::agent::end(&mut container.status, self.now / MS);
            }
        }
        // The clients' changes would take most of the time of the run.
        self.queue.retain(|due| !matches!(due.0, (_, _, Event::Client(_))));
        self.run_until(self.now + GRACE);

        let leader = self.leader().expect("R14: there is a leader without faults");
        let state = self.leading().expect("a leader has a state");
        let problems = state.problems(self.now_at(leader));
        for agent in &self.fleet.agents[..failing] {
            let is_named = problems.iter().any(|it| it.kind == ProblemKind::NodeDown && it.object == agent.name.0);
            assert!(is_named, "{} cannot store anything, and the problems are {problems:?}", agent.name);
        }

        let mut lacking = 0;
        for (name, service) in state.stacks["web"].services.iter().filter(|(_, service)| !service.orphan) {
            let containers = state
                .service_tasks("web", name)
                .filter_map(|task| self.fleet.agents.iter().find_map(|agent| agent.containers.get(&task.id)));
            if containers.filter(|it| it.status.state == TaskState::Running).count() < service.replicas as usize {
                let is_named = problems.iter().any(|it| it.services.iter().any(|named| named.ends_with(name.as_str())));
                assert!(is_named, "{name} lacks containers, and the problems are {problems:?}");
                lacking += 1;
            }
        }

        self.summary.named_lacks += lacking;
        self.calm_fleet();
        self.require_convergence();
    }
}
