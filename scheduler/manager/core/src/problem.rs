//! The problems of a host or cluster: what needs a person now.
//!
//! This is the only judge of health. `status`, `why`, the listings, the web UI, the metrics and the notifications show its result. The judge reads
//! the state and two clocks, and changes nothing.

mod consequence;
mod legacy;
mod node;
pub(crate) mod notification;
mod object;
mod release;
mod route;
mod service;
mod subject;

use crate::state::{Problem, ProblemKind, Stack, State, why};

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
            let of_services = service::problems(self, stack, now);
            let of_releases = release::problems(self, stack, &of_services, now);
            let of_services = of_services.into_iter().map(|problem| (problem, None)).collect();

            problems.extend(release::name_recent(self, stack, of_services));
            problems.extend(route::problems(self, stack));
            problems.extend(of_releases);
            problems.extend(object::problems(self, stack));
            problems.extend(self.backup_problem(stack, now));
            problems.extend(self.hold_problem(stack));
        }

        problems.extend(self.problems_of_held_notifications());
        problems.extend(consequence::problems(self));
        problems.extend(self.problems_of_volume_replicas(now));
        problems.extend(self.problem_of_state_backup());
        problems
    }

    fn problems_of_held_notifications(&self) -> Vec<Problem> {
        if legacy::ignores_holds(self) {
            return Vec::new();
        }

        let mut problems = Vec::new();
        for (name, notification) in &self.notifications {
            let Some(message) = notification.describe_hold(name) else { continue };
            problems.push(Problem::new(ProblemKind::Held, "", name, message, format!("orch notify test {name}")));
        }
        problems
    }

    fn problems_of_volume_replicas(&self, now: Now) -> Vec<Problem> {
        let mut problems = Vec::new();
        for volume in self.volumes.values().filter(|volume| !volume.users.is_empty()) {
            let Some(message) = self.replica_problem(volume, now.wall) else { continue };
            let hint = format!("orch volume inspect {}", volume.name);
            let problem = Problem::new(ProblemKind::Replica, &volume.stack, &volume.name, message, hint);
            let lost_node = volume.replica.as_ref().and_then(|replica| node::lost(self, &replica.node));
            problems.push(Problem { lost_node, ..problem });
        }
        problems
    }

    fn problem_of_state_backup(&self) -> Option<Problem> {
        let (node, why) = self.backups.as_ref()?.unresolved().pop()?;
        let message = format!("{} cannot write the backup of the cluster's state: {why}", self.hostname(node));
        Some(Problem::new(ProblemKind::Backup, "", "cluster", message, "orch cluster backup".to_owned()))
    }

    /// The hold of a restored stack. With a schedule of snapshots it is a problem of the stack's backups.
    pub fn hold_problem(&self, stack: &Stack) -> Option<Problem> {
        if legacy::ignores_holds(self) || stack.data.hold.is_none() || stack.data.scheduled().is_some() {
            return None;
        }
        let name = &stack.name;
        Some(Problem::new(ProblemKind::Held, name, name, self.describe_hold(stack)?, format!("orch -p {name} up -d")))
    }

    fn backup_problem(&self, stack: &Stack, now: Now) -> Option<Problem> {
        let status = self.backup_status(stack, now.wall).filter(|status| !status.problems.is_empty())?;
        let name = &stack.name;
        let hint = match (&status.repo, &status.newest) {
            _ if self.former_repo_client(stack).is_some() => format!("orch -p {name} up"),
            _ if self.describe_hold(stack).is_some() => format!("orch -p {name} up -d"),
            (Some(_), None) => format!("orch -p {name} snapshot push $(orch -p {name} snapshot create)"),
            _ if self.stack_backups.get(name).is_some_and(|record| record.verify_error.is_some()) => {
                format!("orch -p {name} snapshot verify")
            }
            _ => format!("orch -p {name} snapshot ls"),
        };
        Some(Problem::new(ProblemKind::Backup, name, name, status.problems.join("; "), hint))
    }

    /// The releases that have failed a moment ago and were rolled back at once. They are no problem now, but deserve a message.
    pub fn passed_problems(&self, now: Now) -> Vec<Problem> {
        self.stacks.values().filter_map(|stack| release::just_rolled_back(self, stack, now)).collect()
    }
}
