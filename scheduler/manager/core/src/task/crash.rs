//! Records the exits of a task that no user has asked for. A status has only the last one, and only until the next start.

use orch_spec::id::TaskId;
use orch_spec::task::{DesiredTask, TaskState, TaskStatus};

use crate::state::{State, Task};
use crate::task::legacy;

/// How long a crash counts, milliseconds: a container that runs for some minutes between its crashes still has a problem.
pub(crate) const CRASH_WINDOW_MS: u64 = 600_000;
/// Crashes within that time that are a loop. One or two are usual while a dependency starts.
pub(crate) const CRASHES_OF_A_LOOP: usize = 3;
/// An exit with code 0 after a shorter run counts as a crash if a restart follows, milliseconds. Workers that exit after some work run longer.
pub(crate) const SHORTEST_RUN_MS: u64 = 10_000;

impl Task {
    /// Whether the new status reports an exit that counts.
    pub(crate) fn has_crashed(&self, old: &TaskStatus) -> bool {
        let new = &self.status;
        let has_exited = new.finished_at.is_some() && new.finished_at != old.finished_at && new.sleeps == old.sleeps;
        let is_unasked = self.desired() == DesiredTask::Running && old.restart_generation >= self.desired_generation();

        // The node may have restarted the container before this report.
        let started_at =
            if new.started_at <= new.finished_at { new.started_at.or(old.started_at) } else { old.started_at };
        let is_short =
            new.finished_at.zip(started_at).is_some_and(|(end, start)| end.saturating_sub(start) < SHORTEST_RUN_MS);
        // A quick one-shot may exit while its node still reports its start.
        let is_restarted = self.has_process() && (new.state != TaskState::Starting || new.restarts > old.restarts);
        let is_failure = new.oom_killed || new.exit_code.is_some_and(|code| code != 0) || is_short && is_restarted;

        // The first report of a run may already be that of its exit.
        let is_first_report = new.restart_generation >= self.desired_generation() && !self.has_run_since(old);
        has_exited && is_failure && (is_unasked || is_first_report && self.desired() == DesiredTask::Running)
    }

    /// Whether the last start came after the last exit, or that exit is of a run which the former status shows.
    fn has_run_since(&self, old: &TaskStatus) -> bool {
        self.status.started_at > self.status.finished_at || self.status.started_at == old.started_at
    }
}

impl State {
    /// Records a crash if the new status of a task reports one.
    pub(crate) fn note_crash(&mut self, id: &TaskId, old: &TaskStatus) {
        if legacy::records_no_problems(self) {
            return;
        }

        let Some(task) = self.tasks.get_mut(id) else { return };
        let has_lost_process = task.status.memory_kill_at > old.memory_kill_at;
        if has_lost_process || task.has_crashed(old) {
            let is_out_of_memory = task.status.oom_killed || has_lost_process;
            task.record_crash(self.time, is_out_of_memory, CRASH_WINDOW_MS, CRASHES_OF_A_LOOP);
        }
    }
}
