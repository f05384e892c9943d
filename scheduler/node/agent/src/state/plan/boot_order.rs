//! After a boot, containers start in the order of their `depends_on`, as they do for `up`.
//!
//! The control plane has released them long ago, and may be out of reach. So the node decides, and only for a while: a dependency that
//! stays ill must not keep a site down that would work without it.

use orch_assignment::TaskAssignment;
use orch_spec::model::{Dependency, DependencyCondition};
use orch_spec::task::{DesiredTask, Health};

use super::{StartCause, TaskPlanner, stays_down};

/// How long containers wait at most, milliseconds. A database may first replay its journal.
const MAX_WAIT_MS: u64 = 120_000;
/// For so long, a dependency on another node may count as ready only because that node has not reported its own boot, milliseconds.
/// The managers take less to find a node down.
const STALE_READINESS_MS: u64 = 10_000;

impl TaskPlanner<'_> {
    /// How much longer a start waits for the dependencies, unless they get ready before; milliseconds.
    pub(super) fn wait_after_boot(&self, cause: StartCause) -> Option<u64> {
        let Self { task, seen, observed, .. } = *self;
        let container = seen.container.as_ref()?;
        if !observed.has_booted && !container.lost {
            return None;
        }

        // A command has chosen its own order. The run of a job that the host has missed is released by the health from before the boot.
        let is_new = container.started_at.is_none();
        let is_of_command = cause == StartCause::Requested || is_new && !task.spec.deploy.mode.is_job();
        if is_of_command || task.one_off {
            return None;
        }

        let waited_ms = observed.boot_time.saturating_sub(observed.first_plan_at?);
        if waited_ms >= MAX_WAIT_MS {
            return None;
        }
        let limits = task.spec.depends_on.iter().map(|(service, needed)| self.limit_of_wait(service, needed));
        limits.max()?.checked_sub(waited_ms)
    }

    /// Until when the task waits for a service, in milliseconds since the first plan.
    fn limit_of_wait(&self, service: &str, needed: &Dependency) -> u64 {
        let stack = &self.task.stack;
        let is_replica = |other: &&&TaskAssignment| other.stack == *stack && other.service == service && !other.one_off;
        let here: Vec<_> = self.by_id.values().filter(is_replica).collect();
        if !here.is_empty() {
            return if here.iter().any(|other| self.is_on_its_way(other, needed)) { MAX_WAIT_MS } else { 0 };
        }

        let elsewhere = self.assignment.services.iter().find(|other| other.stack == *stack && other.service == service);
        match elsewhere.filter(|_| needed.condition != DependencyCondition::CompletedSuccessfully) {
            None => 0,
            Some(other) if other.backends.iter().any(|backend| backend.ready) => STALE_READINESS_MS,
            Some(_) => MAX_WAIT_MS,
        }
    }

    /// Whether a task of this node does not meet a condition yet, and may still do so.
    fn is_on_its_way(&self, other: &TaskAssignment, needed: &Dependency) -> bool {
        if other.desired != DesiredTask::Running || stays_down(other, self.observed, self.now) {
            return false;
        }

        let seen = self.observed.tasks.get(&other.id);
        let running = seen.filter(|seen| seen.is_alive() && seen.activity.is_none());
        match needed.condition {
            DependencyCondition::Started => running.is_none(),
            DependencyCondition::Healthy if running.is_some_and(|seen| seen.health == Health::Unhealthy) => {
                needed.required
            }
            DependencyCondition::Healthy => running.is_none_or(|seen| seen.health != Health::Healthy),
            DependencyCondition::CompletedSuccessfully => true,
        }
    }
}
