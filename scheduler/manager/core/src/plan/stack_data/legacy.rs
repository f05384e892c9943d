//! What an `up` recorded of a stack's data under former rules.

use crate::rules::Level;
use crate::state::State;

/// Before 0.2, stacks had no copies, times to live, snapshots or replicated volumes.
pub(super) fn records_nothing(state: &State) -> bool {
    state.predates(Level::V0_2)
}

/// Before 0.3, a restore also brought back which volumes the snapshots leave out.
pub(super) fn restores_exclusions(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, a stack did not record when its schedule or repository had changed.
pub(super) fn forgets_schedule_changes(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.4, the planner itself warned of the end of a schedule, and of no other protection.
pub(super) fn warns_only_of_schedule(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, a hold concerned only backups, and a stack copy did not say what it left undone.
pub(super) fn holds_only_backups(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, a way back gave the backups of a stack that was down their former keys.
pub(super) fn restores_backup_keys(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, a stack did not record where the secrets of its services came from.
pub(super) fn forgets_secret_origins(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, a `run` gave a stack that was down a record without its settings.
pub(super) fn run_forgets_settings(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.5, the loader added no `x-snapshots` to list the excluded folders.
pub(super) fn only_users_write_snapshot_key(state: &State) -> bool {
    state.predates(Level::V0_5)
}

/// Before 0.5, a stack did not know the passphrases that it had given up.
pub(super) fn forgets_passphrases(state: &State) -> bool {
    state.predates(Level::V0_5)
}
