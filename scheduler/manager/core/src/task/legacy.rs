//! How the gate and the other decisions about a task worked under former rules.

use crate::rules::Level;
use crate::state::State;

/// Before 0.3, a start that overtook a stop waited neither for other replicas nor for load balancers.
pub(super) fn overtaking_start_is_no_restart(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, while a start waited, a former process did not follow `pause`, and a failed creation was not tried again.
pub(super) fn held_task_is_only_created(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, a task of a job that was only created got a node without its turn.
pub(super) fn created_task_needs_no_turn(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, a task without a container waited without a failure for a namespace whose service was gone.
pub(super) fn pending_task_is_never_blocked(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, dependents waited without a failure for a task that was stopped, was blocked, or had no open node.
pub(super) fn stopped_task_blocks_nothing(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, a task of a job waited without a failure for a turn that never came.
pub(super) fn turn_has_no_obstacle(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.2, a task waited without a failure for the namespace of a container that stayed down.
pub(super) fn exited_owner_blocks_nothing(state: &State) -> bool {
    state.predates(Level::V0_2)
}

/// Before 0.1, a single host restarted all replicas at once, whatever their `update_config`.
pub(super) fn host_restarts_at_once(state: &State) -> bool {
    state.predates(Level::V0_1)
}

/// Before 0.2, a task counted as stopped at once if its node had not reported its start.
pub(super) fn stops_are_not_confirmed(state: &State) -> bool {
    state.predates(Level::V0_2)
}

/// Before 0.3, a task without a container did not keep the stop order.
pub(super) fn cleared_task_goes_at_once(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, a start of a task without a container created no new task; relocation did that later.
pub(super) fn cleared_task_starts_itself(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, `unpause` did not reach a paused task that waited for its replacement.
pub(super) fn moving_task_stays_paused(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, a lost task whose node had returned waited also for a replacement that a user had stopped.
pub(super) fn returned_task_waits_in_any_case(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, the failures of an update that had ended still did not count as unavailable replicas.
pub(super) fn ended_update_tolerates_failures(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, the stop of a paused task waited for other replicas.
pub(super) fn paused_task_counts_as_replica(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, after a rollback, `service_healthy` failed for a dependency that had lost its health check.
pub(super) fn rollback_needs_removed_check(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, the exit code of a one-shot's former version started its dependents during its update.
pub(super) fn outdated_result_counts(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.1, `x-ready` had no effect.
pub(super) fn ignores_ready_key(state: &State) -> bool {
    state.predates(Level::V0_1)
}

/// Before 0.1, `pre_start` had no effect.
pub(super) fn ignores_pre_start(state: &State) -> bool {
    state.predates(Level::V0_1)
}

/// Before 0.1, jobs were services whose containers exit.
pub(super) fn jobs_are_services(state: &State) -> bool {
    state.predates(Level::V0_1)
}

/// Before 0.1, `x-stop-after-disconnect` had no effect.
pub(super) fn ignores_leases(state: &State) -> bool {
    state.predates(Level::V0_1)
}

/// Before 0.1, a cluster did not restart containers without a restart policy.
pub(super) fn has_no_default_restart(state: &State) -> bool {
    state.predates(Level::V0_1)
}

/// Before 0.1, a node counted as faulty for its full time, also with healthy tasks.
pub(super) fn faulty_node_never_recovers(state: &State) -> bool {
    state.predates(Level::V0_1)
}

/// Before 0.3, tasks recorded neither their crashes nor since when they are missed.
pub(super) fn records_no_problems(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, a restore started the services with a profile that had failed.
pub(super) fn restore_starts_failed_tools(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.4, a container with `restart: always` could count as a one-shot, and one with `healthcheck: {disable: true}` counted as a server.
pub(super) fn any_check_and_no_policy_shows_server(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, a tool that had completed counted as one that is to run.
pub(super) fn completed_task_wants_to_run(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, the failure of a dependency without a node read "container NAME has REASON".
pub(super) fn joins_reason_without_colon(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, no `pre_start` step ran before a container of `run`.
pub(super) fn one_off_skips_pre_start(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, a task started beside a dependency that ran, even while the migration of that dependency ran again.
pub(super) fn ignores_indirect_migrations(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, a container of `run` neither waited for the shared `pre_start` steps of others, nor did they wait for its own.
pub(super) fn one_off_takes_no_turn(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.5, each container had its own short ID as its default host name.
pub(super) fn keeps_no_host_names(state: &State) -> bool {
    state.predates(Level::V0_5)
}

/// Before 0.5, a migration started beside the healthy container of a dependency that a rolling update was about to replace.
pub(super) fn migration_overtakes_update(state: &State) -> bool {
    state.predates(Level::V0_5)
}

/// Before 0.5, a migration that no service waited for could start against a database that an update was about to stop.
pub(super) fn only_awaited_service_migrates(state: &State) -> bool {
    state.predates(Level::V0_5)
}

/// Before 0.5, a node stayed faulty for a service after a rollback had taken its failing version back.
pub(super) fn keeps_nodes_faulty(state: &State) -> bool {
    state.predates(Level::V0_5)
}

/// Before 0.5, the failures of a task counted against its node after its service had got another version.
pub(super) fn blames_nodes_for_former_versions(state: &State) -> bool {
    state.predates(Level::V0_5)
}
