//! Which containers stop before the snapshot of a command, because that command stops them anyway.

use orch_spec::model::{ServiceSpec, UpdateOrder};
use orch_spec::request::{Action, Effect};

use crate::answer::Answer;
use crate::log::command::{Act, Command};
use crate::operation::Verb;
use crate::state::{RolloutState, State, Task};

impl State {
    /// The stop that must precede the snapshot of a command which removes data: many servers save only when they stop. `None` = the
    /// command stops no container, or gives none the time to save.
    pub fn stop_before_removal(&self, command: &Command, plan: &Answer) -> Option<Act> {
        let (stack, timeout) = match command {
            Command::ApplyStack(up) if up.options.renew_anonymous_volumes => (&up.spec.name, up.options.timeout),
            Command::RemoveStack(down) => (&down.stack, down.timeout),
            Command::Change { stack, change } if let Effect::Down(options) = &change.effect => (stack, options.timeout),
            Command::Change { stack, change } if let Effect::Act(_, options) = &change.effect => {
                (stack, options.timeout)
            }
            Command::Act(act) => (&act.stack, act.timeout),
            Command::SetTaskDesired(set) if set.signal.is_none() => (&self.tasks.get(&set.task)?.stack, set.timeout),
            _ => return None,
        };

        let mut tasks = Vec::new();
        for task in self.stack_tasks(stack).filter(|task| task.has_process() && !task.is_retiring()) {
            let mut operations = plan.plan.unordered();
            let goes = match command {
                Command::ApplyStack(up) => {
                    operations.any(|operation| operation.verb == Verb::Recreate && operation.service == task.service)
                        && task.is_replica()
                        && !task.status.anonymous_volumes.is_empty()
                        && up.spec.services.get(&task.service).is_some_and(|spec| !self.serves_during_update(spec))
                }
                _ => operations
                    .any(|operation| operation.verb == Verb::Remove && operation.task.as_ref() == Some(&task.id)),
            };
            if goes && !self.is_on_down_node(task) {
                tasks.push(task.id.clone());
            }
        }
        if tasks.is_empty() || timeout == Some(0) {
            return None;
        }

        Some(Act { timeout, ..Act::on_tasks(stack, tasks, Action::Stop) })
    }

    /// Whether an update to this version leaves the service a running replica at all times.
    fn serves_during_update(&self, spec: &ServiceSpec) -> bool {
        let config = spec.deploy.update_config;
        let starts_first = config.is_some_and(|config| config.order == Some(UpdateOrder::StartFirst));
        let has_several = spec.replicas() > 1 || spec.deploy.mode.is_global();
        starts_first || has_several && (config.is_some() || self.has_swarm_defaults())
    }

    /// The part of such a stop whose containers the state `next` keeps running for now: their update waits for a migration or for their
    /// successors, and may fail.
    pub fn kept_by_updates(&self, stop: &Act, next: &Self) -> Act {
        let is_kept = |task: &Task| {
            let service = next.stacks.get(&task.stack).and_then(|stack| stack.services.get(&task.service));
            let rollout = service.and_then(|service| service.rollout.as_ref());
            rollout.is_some_and(|rollout| rollout.state == RolloutState::Updating)
        };
        let tasks = stop.tasks.iter().filter(|id| self.tasks.get(id).is_some_and(is_kept));
        Act { tasks: tasks.cloned().collect(), ..stop.clone() }
    }

    /// Whether a stop has yet to end one of its containers.
    pub fn is_stopping(&self, stop: &Act) -> bool {
        let mut tasks = stop.tasks.iter().filter_map(|id| self.tasks.get(id));
        tasks.any(|task| task.is_kept_stopped() && !self.prospect(task).has_ended() && !self.is_on_down_node(task))
    }

    /// The start that takes such a stop back; `None` = nothing is left to start. The command of a `run` must not run twice.
    pub fn start_after(&self, stop: &Act) -> Option<Act> {
        let stopped = stop.tasks.iter().filter_map(|id| self.tasks.get(id));
        let replicas = stopped.filter(|task| task.is_replica() && task.is_kept_stopped());
        let tasks: Vec<_> = replicas.map(|task| task.id.clone()).collect();
        (!tasks.is_empty()).then(|| Act::on_tasks(&stop.stack, tasks, Action::Start))
    }
}
