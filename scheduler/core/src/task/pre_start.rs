//! Which replica runs a service's `pre_start` steps.
//!
//! Steps with `per_replica` run before the first start of each replica. The others run once, in the first replica that starts, while the
//! other replicas wait. They run again when all containers are replaced, but not when a replica is added. A rolling update runs them before it
//! replaces the first replica: see `settle::pre_update`.

use orch_assignment::PreStart;

use crate::state::{State, Task};
use crate::task::former;

/// The steps that the task's node runs before its first start.
pub(crate) fn steps(state: &State, task: &Task) -> PreStart {
    let steps = &state.revision(task.revision).spec.pre_start;
    if steps.is_empty() || former::ignores_pre_start(state) {
        PreStart::None
    } else if task.one_off {
        steps_of_one_off(state, task)
    } else if is_prepared(state, task) || others(state, task).any(Task::was_started) {
        PreStart::PerReplica
    } else {
        PreStart::All
    }
}

/// A container of `run` is like a further replica. But a step may need the dependencies, which `--no-deps` leaves out.
fn steps_of_one_off(state: &State, task: &Task) -> PreStart {
    let mut replicas = state.service_tasks(&task.stack, &task.service).filter(|other| other.is_replica());
    if task.ignores_dependencies() || former::one_off_skips_pre_start(state) {
        PreStart::None
    } else if replicas.any(|other| other.was_started() || other.is_released() && other.status.error.is_empty()) {
        PreStart::PerReplica
    } else {
        PreStart::All
    }
}

/// The replica that is running the shared steps while this one waits.
pub(crate) fn runner<'s>(state: &'s State, task: &Task) -> Option<&'s Task> {
    let is_shared = state.revision(task.revision).spec.pre_start.iter().any(|step| !step.per_replica);
    if !is_shared || task.one_off || former::ignores_pre_start(state) || is_prepared(state, task) {
        return None;
    }
    if others(state, task).any(Task::was_started) {
        return None;
    }
    // If two were released at once, the older one runs them.
    others(state, task).find(|other| {
        other.node.is_some()
            && !state.is_lost(other)
            && other.is_released()
            && (!task.is_released() || other.sequence < task.sequence)
    })
}

/// Whether the shared steps have run before the update to the task's version.
fn is_prepared(state: &State, task: &Task) -> bool {
    let service = state.stacks.get(&task.stack).and_then(|stack| stack.services.get(&task.service));
    task.generation > 0 && service.is_some_and(|service| service.prepared_generation == task.generation)
}

/// The other replicas of the same version.
fn others<'s>(state: &'s State, task: &Task) -> impl Iterator<Item = &'s Task> {
    let id = task.id.clone();
    let generation = task.generation;
    let replicas = state.service_tasks(&task.stack, &task.service);
    replicas.filter(move |other| other.is_replica() && other.generation == generation && other.id != id)
}
