//! What former rules allowed or refused to a client that is bound to stacks.

use crate::rules;
use crate::state::State;

/// Before [`rules::RIGHTS`], no client had limits.
pub(super) fn binds_no_clients(state: &State) -> bool {
    !state.follows(rules::RIGHTS)
}

/// Before [`rules::OWN_NAMES`], the names of new networks and containers did not have to begin with their stack's.
pub(super) fn allows_any_name(state: &State) -> bool {
    !state.follows(rules::OWN_NAMES)
}

/// Before [`rules::LOG_DRIVERS`], log drivers had no effect, so any client could set them.
pub(super) fn allows_log_drivers(state: &State) -> bool {
    !state.follows(rules::LOG_DRIVERS)
}

/// Before [`rules::STACK_DATA`], stack copies and `x-snapshots` had no effect, and were not checked.
pub(super) fn ignores_copies_and_policy(state: &State) -> bool {
    !state.follows(rules::STACK_DATA)
}

/// Before [`rules::BACKUP_RECORDS`], `x-snapshots.include` had no effect, so any client could set it.
pub(super) fn allows_included_folders(state: &State) -> bool {
    !state.follows(rules::BACKUP_RECORDS)
}

/// Before [`rules::ADMISSION`], the stored specifications that a rollback brings back were not checked.
pub(super) fn checks_only_new_revisions(state: &State) -> bool {
    !state.follows(rules::ADMISSION)
}

/// Before [`rules::OWN_VOLUMES`], a client could restore or create any volume that no service mounts.
pub(super) fn checks_only_mounted_volumes(state: &State) -> bool {
    !state.follows(rules::OWN_VOLUMES)
}

/// Before [`rules::BOUND_REPOSITORIES`], a stack did not record whether a bound client had chosen its repository.
pub(super) fn forgets_who_chose_repo(state: &State) -> bool {
    !state.follows(rules::BOUND_REPOSITORIES)
}

/// Before [`rules::GRANTED_SETTINGS`], one setting of an admin closed the whole stack to the client. So the stack was
/// checked before the plan, and the services of the plan were not.
pub(super) fn refuses_stacks_with_granted_settings(state: &State) -> bool {
    !state.follows(rules::GRANTED_SETTINGS)
}

/// Before [`rules::GRANTED_SETTINGS`], a service could mount the files that another stack had sent.
pub(super) fn allows_foreign_files(state: &State) -> bool {
    !state.follows(rules::GRANTED_SETTINGS)
}
