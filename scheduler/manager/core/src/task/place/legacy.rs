//! Placement under former rules.

use crate::rules::Level;
use crate::state::State;

/// Before 0.2, a task with `volumes_from` was placed without regard to the services that it names.
pub(super) fn ignores_sources_of_mounts(state: &State) -> bool {
    state.predates(Level::V0_2)
}

/// Before 0.2, a node ran only the platform of its CPU.
pub(super) fn ignores_emulators(state: &State) -> bool {
    state.predates(Level::V0_2)
}

/// Before 0.2, a task was also placed on a node that cannot enforce its limits.
pub(super) fn ignores_controllers(state: &State) -> bool {
    state.predates(Level::V0_2)
}

/// Before 0.3, a new volume was placed without regard to the anonymous volumes of its other users.
pub(super) fn ignores_anonymous_volumes_of_others(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, `volume mv` could not move one volume of a service whose volumes are on several nodes.
pub(super) fn moves_volumes_only_together(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, the tasks of a service of Swarm also stayed on a node that no longer suited them.
pub(super) fn keeps_tasks_on_unsuitable_nodes(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.4, only the folders of `x-snapshots.include` decided where a service runs.
pub(super) fn knows_only_included_folders(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, a new volume was placed without regard to the other services that mount it.
pub(super) fn places_each_service_alone(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.4, a joined container left its anonymous volumes on another node without a problem.
pub(super) fn joins_without_volumes_silently(state: &State) -> bool {
    state.predates(Level::V0_4)
}

/// Before 0.5, a service was placed without regard to the other services of its image.
pub(super) fn ignores_other_members(state: &State) -> bool {
    state.predates(Level::V0_5)
}

/// Before 0.5, every writable folder held its service, and only the writers of its own stack drew a reader.
pub(super) fn every_folder_is_data(state: &State) -> bool {
    state.predates(Level::V0_5)
}

/// Before 0.5, a port with `mode: host` kept the same port of a copy off its node.
pub(super) fn copies_share_ports(state: &State) -> bool {
    state.predates(Level::V0_5)
}
