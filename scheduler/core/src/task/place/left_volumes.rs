//! Reports the anonymous volumes that a move leaves behind. A plan warns of its own moves; those of a drain or a lost node have none.

use orch_spec::id::{NodeId, TaskId};

use super::former;
use crate::consequence::Consequence;
use crate::state::{Departure, State, Task};

impl State {
    /// For a task that gets the node `home`.
    pub(super) fn report_left_volumes(&mut self, id: &TaskId, home: &NodeId) {
        let Some(task) = self.tasks.get(id) else { return };
        if task.one_off || former::leaves_anonymous_volumes_silently(self) {
            return;
        }
        let has_left = |old: &&Task| {
            matches!(old.departure(), Departure::Lost | Departure::Evicted { .. })
                && old.node.as_ref() != Some(home)
                && !old.status.anonymous_volumes.is_empty()
        };
        let Some(old) = self.slot_tasks(&task.stack, &task.service, task.slot).rfind(has_left) else { return };
        let Some(node) = old.node.clone() else { return };
        let left = Consequence::LeftVolume {
            service: task.service.clone(),
            slot: task.slot,
            paths: old.status.anonymous_volumes.clone(),
            hostname: self.hostname(&node).to_owned(),
            node,
        };
        let stack = task.stack.clone();
        let now = self.changed_at();
        self.await_confirmation(&stack, left, now);
    }
}
