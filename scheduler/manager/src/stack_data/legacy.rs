//! The work on data beside managers of earlier versions.

use orch_core::State;
use orch_core::rules::Level;

/// Before 0.2, stacks had no snapshots.
pub(super) fn has_no_snapshots(state: &State) -> bool {
    state.predates(Level::V0_2)
}

/// Before 0.3, the cluster recorded neither the backups of a stack, nor their damage, their verification or their origin.
pub(super) fn backups_have_no_records(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// The flag `is_held` of a step. Before 0.3, the assignment of a node did not hold the volumes that a restore exchanges.
pub(super) fn is_exchange_held(state: &State) -> bool {
    !state.predates(Level::V0_3)
}

/// Before 0.4, the cluster did not record what the nodes have at the sources of bind mounts.
pub(super) fn folders_have_no_records(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.5, the state did not tell a stop for a snapshot from that of a user.
pub(super) fn records_no_stops(state: &State) -> bool {
    state.predates(Level::V0_5)
}

/// Before 0.5, the client of `snapshot create --stop` had to stop and start the writers.
pub(super) fn can_stop_writers(state: &State) -> bool {
    !state.predates(Level::V0_5)
}

/// Before 0.5, every mount without `:ro` counted as written.
pub(super) fn sees_no_writes(state: &State) -> bool {
    state.predates(Level::V0_5)
}

/// Before 0.5, an `up` that only ran a migration again got no snapshot.
pub(super) fn ignores_mounted_migrations(state: &State) -> bool {
    state.predates(Level::V0_5)
}

/// Before 0.5, the record of a snapshot did not say which repositories have it.
pub(super) fn snapshots_know_no_repositories(state: &State) -> bool {
    state.predates(Level::V0_5)
}
