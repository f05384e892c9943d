//! How settling, updates and moves worked under former rules.

use crate::rules::Level;
use crate::state::State;

/// Before 0.3, each step of an update had the whole stack settled, before the step of the next update.
pub(super) fn settles_stack_after_each_step(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, each confirmation of a node had all draining tasks evaluated.
pub(super) fn confirmation_evaluates_tasks(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, a drained task stayed out of load balancing when its replacement was no longer ready.
pub(super) fn drained_task_never_returns(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.2, a single host did not record that a volume has its data there.
pub(super) fn host_pins_no_volume(state: &State) -> bool {
    state.predates(Level::V0_2)
}

/// Before 0.3, a replacement that was removed freed the addresses which the old task of its slot still used.
pub(super) fn addresses_go_with_replacement(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.2, nodes did not confirm that the ports of a removed stack are free.
pub(super) fn freed_ports_are_not_confirmed(state: &State) -> bool {
    state.predates(Level::V0_2)
}

/// Before 0.3, `down -v` dropped the history of a stack also if a volume could not be removed.
pub(super) fn failed_removal_keeps_no_history(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.4, the deadline of a drain stopped a task also after its node was active again.
pub(super) fn deadline_outlives_eviction(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.2, a task that had run to its end was replaced when its volume moved, and so ran again.
pub(super) fn finished_task_follows_volume(state: &State) -> bool {
    state.predates(Level::V0_2)
}

/// Before 0.1, jobs had no numbered runs, deadlines or schedules.
pub(super) fn jobs_have_no_runs(state: &State) -> bool {
    state.predates(Level::V0_1)
}

/// Before 0.3, a scheduled run whose dependency had failed stayed active.
pub(super) fn blocked_run_stays_active(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.1, shared `pre_start` steps ran in the first new replica, and not before the update.
pub(super) fn steps_run_in_first_replica(state: &State) -> bool {
    state.predates(Level::V0_1)
}

/// Before 0.2, an update waited for a new task that a user had stopped, and then failed.
pub(super) fn update_waits_for_stopped_task(state: &State) -> bool {
    state.predates(Level::V0_2)
}

/// Before 0.3, the exit of a new task failed its update, also if a user had stopped it and started it again.
pub(super) fn stop_and_start_fail_update(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, an update chose its next slots only by the availability of their outdated tasks.
pub(super) fn slots_go_by_own_task(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, a wide update started each slot as soon as a place was free.
pub(super) fn slots_start_singly(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, an update without a free place did not replace the failed replicas that its replacements waited for.
pub(super) fn full_update_repairs_no_slot(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, an update did not record which container had failed it.
pub(super) fn update_names_no_container(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.1, the rollback of a job replaced its tasks one by one.
pub(super) fn job_rolls_back_by_slots(state: &State) -> bool {
    state.predates(Level::V0_1)
}

/// Before 0.3, a step of an update only stored its record: the gate did not learn of tolerated failures, a paused update went on with
/// the replacements that it had not started, and an automatic rollback dropped no unused specifications.
pub(super) fn update_ends_with_its_record(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, a requested rollback of a service dropped no unused specifications.
pub(super) fn rollback_keeps_revisions(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, a bound client's rollback was judged by its command alone, and not by its plan.
pub(super) fn rollback_is_judged_by_command(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, the warnings of an automatic rollback were no events.
pub(super) fn rollback_drops_warnings(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.4, a replica that a drain or a lost node had taken from its anonymous volumes was no problem.
pub(super) fn leaves_anonymous_volumes_silently(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.5, the failure of an update had only the exit code.
pub(super) fn hides_memory_in_updates(state: &State) -> bool {
    state.predates(Level::V0_5)
}
