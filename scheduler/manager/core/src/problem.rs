//! The problems of a host or cluster: what needs a person now.
//!
//! This is the only judge of health. `status`, `why`, the listings, the web UI, the metrics and the notifications show its result. The judge reads
//! the state and two clocks, and changes nothing.

mod cause;
mod consequence;
mod legacy;
mod node;
pub(crate) mod notification;
mod object;
mod release;
mod route;
mod service;
mod subject;

use orch_notice as notice;

use crate::state::{Availability, Problem, ProblemKind, Stack, State};

/// How long a drained node explains trouble without a message, milliseconds: enough for an upgrade and a reboot.
const PLANNED_WORK_MS: u64 = 3_600_000;

/// The present time by both clocks, in milliseconds.
#[derive(Debug, Clone, Copy)]
pub struct Now {
    /// The log's time, by which durations are measured.
    pub log: u64,
    /// Since the epoch.
    pub wall: u64,
}

impl Now {
    /// The time since the epoch of a time of the log.
    fn wall_of(self, time: u64) -> u64 {
        self.wall.saturating_sub(self.log.saturating_sub(time))
    }
}

impl State {
    /// All problems but those of routes, whose certificates this crate cannot read.
    pub fn problems(&self, now: Now) -> Vec<Problem> {
        let mut problems = node::problems(self, now);

        for stack in self.stacks.values().filter(|stack| stack.removing.is_none()) {
            problems.extend(release::problems_with_services(self, stack, now));
            problems.extend(route::problems(self, stack, now));
            problems.extend(object::problems(self, stack));
            problems.extend(self.backup_problem(stack, now));
            problems.extend(self.hold_problem(stack));
        }

        problems.extend(self.problems_of_held_notifications());
        problems.extend(consequence::problems(self));
        problems.extend(self.problems_of_volume_replicas(now));
        problems.extend(self.problem_of_state_backup());

        for problem in &mut problems {
            problem.is_planned = self.is_planned(problem, now);
        }
        problems
    }

    /// Whether a problem follows from a drained node, and is still young enough for planned work.
    fn is_planned(&self, problem: &Problem, now: Now) -> bool {
        let is_drained = |name: &String| {
            self.nodes.values().any(|node| node.facts.hostname == *name && node.availability == Availability::Drain)
        };
        let is_recent = problem.since.is_some_and(|since| now.wall < since.saturating_add(PLANNED_WORK_MS));
        is_recent && (problem.is_planned || problem.lost_node.as_ref().is_some_and(is_drained))
    }

    fn problems_of_held_notifications(&self) -> Vec<Problem> {
        if legacy::ignores_holds(self) {
            return Vec::new();
        }

        let mut problems = Vec::new();
        for (name, notification) in &self.notifications {
            let Some(message) = notification.describe_hold(name) else { continue };
            problems.push(Problem::new(ProblemKind::Held, "", name, notice::notification_held(&message, &name)));
        }
        problems
    }

    fn problems_of_volume_replicas(&self, now: Now) -> Vec<Problem> {
        let mut problems = Vec::new();
        for volume in self.volumes.values().filter(|volume| !volume.users.is_empty()) {
            let Some(message) = self.replica_problem(volume, now.wall) else { continue };
            let notice = notice::replica_unusable(&message, &volume.name);
            let mut problem = Problem::new(ProblemKind::Replica, &volume.stack, &volume.name, notice);
            if let Some(replica) = &volume.replica {
                problem.lost_node = node::lost(self, &replica.node);
                problem.since = self.nodes.get(&replica.node).and_then(|node| node::down_since(node, now));
            }
            problems.push(problem);
        }
        problems
    }

    fn problem_of_state_backup(&self) -> Option<Problem> {
        let (node, why) = self.backups.as_ref()?.unresolved().pop()?;
        Some(Problem::new(
            ProblemKind::Backup,
            "",
            "cluster",
            notice::cluster_backup_failed(&self.hostname(node), &why),
        ))
    }

    /// The hold of a restored stack. With a schedule of snapshots it is a problem of the stack's backups.
    pub fn hold_problem(&self, stack: &Stack) -> Option<Problem> {
        if legacy::ignores_holds(self) || stack.data.hold.is_none() || stack.data.scheduled().is_some() {
            return None;
        }
        let name = &stack.name;
        Some(Problem::new(
            ProblemKind::Held,
            name,
            name,
            notice::stack_held(&self.describe_hold(stack)?, &name, &files_of(stack)),
        ))
    }

    fn backup_problem(&self, stack: &Stack, now: Now) -> Option<Problem> {
        let status = self.backup_status(stack, now.wall).filter(|status| !status.problems.is_empty())?;
        let name = &stack.name;
        let why = status.problems.join("; ");
        let notice = match (&status.repo, &status.newest) {
            _ if self.former_repo_client(stack).is_some() => notice::backups_lack_client(&why, &name, &files_of(stack)),
            _ if self.describe_hold(stack).is_some() => notice::stack_held(&why, &name, &files_of(stack)),
            (Some(_), None) => notice::no_backup_yet(&why, &name),
            _ if self.stack_backups.get(name).is_some_and(|record| record.verify_error.is_some()) => {
                notice::backup_not_verified(&why, &name)
            }
            _ => notice::backup_late(&why, &name),
        };
        Some(Problem::new(ProblemKind::Backup, name, name, notice))
    }

    /// The releases that have failed a moment ago and were rolled back at once. They are no problem now, but deserve a message.
    pub fn passed_problems(&self, now: Now) -> Vec<Problem> {
        self.stacks.values().filter_map(|stack| release::just_rolled_back(self, stack, now)).collect()
    }
}

/// The files of a stack for a next step with `up`, after its first `-f`. Without them, `up` would apply the file of the current folder.
fn files_of(stack: &Stack) -> String {
    if stack.files.is_empty() {
        return "FILE".to_owned();
    }

    Vec::from_iter(stack.files.iter().map(|file| notice::shell_word(file))).join(" -f ")
}
