//! Records the exits of a task that no user has asked for. A status has only the last one, and only until the next start.

use orch_spec::id::TaskId;
use orch_spec::task::{DesiredTask, TaskState, TaskStatus};

use crate::rules;
use crate::state::{Crash, State, Task};

/// How long a crash counts, milliseconds: a container that runs for some minutes between its crashes still has a problem.
pub(crate) const CRASH_WINDOW_MS: u64 = 600_000;
/// Crashes within that time that are a loop. One or two are usual while a dependency starts.
pub(crate) const CRASHES_OF_A_LOOP: usize = 3;
/// An exit with code 0 after a shorter run counts as a crash if a restart follows, milliseconds. Workers that exit after some work run longer.
const SHORTEST_RUN_MS: u64 = 10_000;

impl Task {
    /// Its latest crashes since a user last started it, the oldest first.
    pub fn crashes_of_this_start(&self) -> impl DoubleEndedIterator<Item = &Crash> {
        self.crashes.iter().filter(|crash| crash.generation == self.desired_generation)
    }

    /// Whether its new status reports an exit that counts.
    fn has_crashed(&self, old: &TaskStatus) -> bool {
        let new = &self.status;
        let has_exited = new.finished_at.is_some() && new.finished_at != old.finished_at && new.sleeps == old.sleeps;
        let is_unasked = self.desired == DesiredTask::Running && old.restart_generation >= self.desired_generation;
        // The node may have restarted it before this report.
        let started_at = new.started_at.filter(|_| new.started_at <= new.finished_at).or(old.started_at);
        let is_short =
            new.finished_at.zip(started_at).is_some_and(|(end, start)| end.saturating_sub(start) < SHORTEST_RUN_MS);
        // A quick one-shot may exit while its node still reports its start.
        let is_restarted = self.has_process() && (new.state != TaskState::Starting || new.restarts > old.restarts);
        let is_failure = new.oom_killed || new.exit_code.is_some_and(|code| code != 0) || is_short && is_restarted;
        // The first report of a run may already be that of its exit.
        let is_first_report = new.restart_generation >= self.desired_generation && !self.has_run_since(old);
        has_exited && is_failure && (is_unasked || is_first_report && self.desired == DesiredTask::Running)
    }

    /// Whether its last start came after its last exit, or that exit is of a run which the former status shows.
    fn has_run_since(&self, old: &TaskStatus) -> bool {
        self.status.started_at > self.status.finished_at || self.status.started_at == old.started_at
    }
}

impl State {
    /// Records a crash if the new status of a task reports one.
    pub(crate) fn note_crash(&mut self, id: &TaskId, old: &TaskStatus) {
        let (time, follows) = (self.time, self.follows(rules::PROBLEMS));
        let Some(task) = self.tasks.get_mut(id).filter(|_| follows) else { return };
        let has_lost_process = task.status.memory_kill_at > old.memory_kill_at;
        if !has_lost_process && !task.has_crashed(old) {
            return;
        }
        let generation = task.desired_generation;
        task.crashes.retain(|it| it.generation == generation && it.time.saturating_add(CRASH_WINDOW_MS) > time);
        let first_time = task.crashes.first().map_or(time, |it| it.first_time);
        let (exit_code, is_out_of_memory) = (task.status.exit_code, task.status.oom_killed || has_lost_process);
        task.crashes.push(Crash { time, first_time, generation, exit_code, is_out_of_memory });
        // The last kill for memory stays, too.
        let kill = task.crashes.iter().rposition(|it| it.is_out_of_memory);
        let (surplus, mut places) = (task.crashes.len().saturating_sub(CRASHES_OF_A_LOOP), 0..);
        task.crashes.retain(|_| places.next().is_some_and(|place| place >= surplus || Some(place) == kill));
    }
}
