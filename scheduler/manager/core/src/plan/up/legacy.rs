//! `up` and `service update` under former rules.

use orch_notice::{self as notice, Notice};

use crate::rules::Level;
use crate::state::State;

/// Before 0.2, orphans were removed last, so a renamed service could not take over the name and the addresses of its former container.
pub(super) fn removes_orphans_last(state: &State) -> bool {
    state.predates(Level::V0_2)
}

/// Before 0.3, an orphan kept its published ports until the end of the plan.
pub(super) fn orphans_keep_ports(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.2, containers of `run` that had exited were no orphans.
pub(super) fn ignores_exited_one_offs(state: &State) -> bool {
    state.predates(Level::V0_2)
}

/// Before 0.2, networks and volumes that no service used were never created.
pub(super) fn skips_unused_objects(state: &State) -> bool {
    state.predates(Level::V0_2)
}

/// Before 0.2, `--no-deps` also dropped the order among the selected services.
pub(super) fn no_deps_drops_all_order(state: &State) -> bool {
    state.predates(Level::V0_2)
}

/// Before 0.1, a replica that had exited with code 0 was not started again.
pub(super) fn leaves_exited_replicas(state: &State) -> bool {
    state.predates(Level::V0_1)
}

/// Before 0.3, `run` started the migrations again that its client had just run.
pub(super) fn run_repeats_migrations(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, a plan did not show the changes of a scheduled job.
pub(super) fn hides_changes_of_scheduled_jobs(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.1, `x-schedule` had no effect.
pub(super) fn ignores_schedules(state: &State) -> bool {
    state.predates(Level::V0_1)
}

/// Before 0.3, a route without a port followed each change of the published ports.
pub(super) fn routes_follow_ports(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, another number of replicas gave a paused update a new try.
pub(super) fn scale_resumes_paused_update(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, only `up` recreated the containers that share the namespaces of a recreated service.
pub(super) fn leaves_joined_containers(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.4, `--no-recreate` recorded the version of the file, although no container got it.
pub(super) fn records_version_without_containers(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, a service remembered its former version only when a container was recreated.
pub(super) fn remembers_only_recreated_versions(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, a way back failed by the exit code of a service that it did not start.
pub(super) fn judges_unstarted_services(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.5, a stack knew only the names of its deployed services.
pub(super) fn records_no_defined_names(state: &State) -> bool {
    state.predates(Level::V0_5)
}

/// Before 0.4, `create` asked for the restart of dependents, which then failed for lack of their dependency.
pub(super) fn create_restarts_followers(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.5, a stack had no record of its git repository.
pub(super) fn knows_no_repositories(state: &State) -> bool {
    state.predates(Level::V0_5)
}

/// So each other path of its first file got a warning.
pub(super) fn warning_of_other_file(stack: &crate::state::Stack, files: &[String]) -> Option<Notice> {
    if stack.files.is_empty() || stack.files.first() == files.first() {
        return None;
    }
    Some(notice::removal_from_other_file(&stack.name, &stack.files.join(", ")))
}

/// Before 0.5, a renamed service started on its data while its former container was still stopping.
pub(super) fn starts_beside_renamed(state: &State) -> bool {
    state.predates(Level::V0_5)
}

/// Before 0.5, a plan that only added a scheduled job was empty.
pub(super) fn adds_jobs_silently(state: &State) -> bool {
    state.predates(Level::V0_5)
}
