//! Restores under former rules.

pub(super) use crate::admission::legacy::{check_restore, has_no_verdicts};
use crate::rules::Level;
use crate::state::State;

/// Before 0.3, a restore of data alone removed the tools that had ended.
pub(super) fn removes_ended_tools(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, a restore also replaced the volumes of other stacks that its stack only read.
pub(super) fn replaces_any_volume(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.4, a restore replaced a volume that its stack had created, although only another stack mounted it.
pub(super) fn replaces_handed_over_volumes(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.3, a restore succeeded, although no mounted volume got data.
pub(super) fn succeeds_without_data(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, a volume did not record which data a restore had given it.
pub(super) fn records_no_origins(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, only the leader that had begun a restore could report on it.
pub(super) fn records_no_summary(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.5, a restore ran a completed migration again, unless its snapshot belonged to a release.
pub(super) fn repeats_migrations(state: &State) -> bool {
    state.predates(Level::V0_5)
}

/// Before 0.4, a restore did not say which settings and images went back.
pub(super) fn names_only_data(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, the `undo` of a restore was refused while the former node of a folder was down, whatever other data the restore had replaced.
pub(super) fn needs_every_node(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, a restore could spare no volume of its snapshot.
pub(super) fn spares_no_volumes(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.5, `x-snapshots` also forbade the reset of a stack with a time to live.
pub(super) fn protects_expiring_stacks(state: &State) -> bool {
    state.predates(Level::V0_5)
}

/// Before 0.5, only a reset said that its snapshot was that of a copy, and only while that copy existed.
pub(super) fn names_no_gone_copy(state: &State) -> bool {
    state.predates(Level::V0_5)
}
