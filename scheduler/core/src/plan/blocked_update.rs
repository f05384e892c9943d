//! Takes back the replacement of a serving task when a failed dependency blocks it, and the task has to stop or move. It then is an ordinary
//! replica of the former version, which `start` and a relocation bring back.

use std::collections::BTreeMap;

use orch_spec::assignment::{DesiredTask, TaskId};

use super::draft::Draft;
use super::{Moment, Planned};
use crate::gate;
use crate::state::{State, Task};

/// The blocked tasks of a stack that `is_meant`, each with the task that serves in its place and the failure.
fn blocked(state: &State, stack: &str, is_meant: impl Fn(&Task, &Task) -> bool) -> BTreeMap<TaskId, (TaskId, String)> {
    let pair = |former: &Task| {
        let (next, why) = gate::blocked_successor(state, former).filter(|(next, _)| is_meant(next, former))?;
        Some((next.id.clone(), (former.id.clone(), why)))
    };
    state.stack_tasks(stack).filter_map(pair).collect()
}

/// Plans this for the serving tasks that must leave their nodes.
pub(crate) fn plan_before_relocation(state: &State, stack: &str, moment: Moment) -> Option<Planned> {
    let pairs = blocked(state, stack, |_, former| state.is_on_down_node(former) || state.is_on_drained_node(former));
    let mut draft = (!pairs.is_empty()).then(|| Draft::new(state, stack, moment))?;
    pairs.iter().for_each(|(next, (former, why))| draft.take_back(next, former, why));
    Some(draft.finish_unattended())
}

impl Draft<'_> {
    /// Lets the stop of a blocked task stop the one that serves in its place.
    pub(super) fn keep_stopped_versions(&mut self) {
        let is_stopped = |task: &Task| self.records.tasks.get(&task.id).is_some_and(Task::is_kept_stopped);
        if !self.records.tasks.values().any(|task| task.spares_former && task.is_kept_stopped()) {
            return;
        }
        let stays = |task: &Task| self.records.tasks.get(&task.id).is_none();
        for (next, (former, why)) in
            blocked(self.state, &self.stack.name, |next, former| is_stopped(next) && stays(former))
        {
            let stop = self.task_mut(&next).clone();
            self.take_back(&next, &former, &why);
            let task = self.task_mut(&former);
            task.desired = DesiredTask::Stopped;
            (task.stop_timeout, task.stop_signal, task.unordered) =
                (stop.stop_timeout, stop.stop_signal, stop.unordered);
        }
    }

    fn take_back(&mut self, next: &TaskId, former: &TaskId, why: &str) {
        self.retire(next);
        let task = self.task_mut(former);
        (task.desired, task.hand_over) = (DesiredTask::Running, None);
        let service = task.service.clone();
        // It would replace the task again.
        let update = self.stack.services.get_mut(&service).and_then(|it| it.rollout.as_mut());
        update.filter(|it| it.state.is_active()).into_iter().for_each(|it| it.pause(self.moment.now_ms, why));
    }
}
