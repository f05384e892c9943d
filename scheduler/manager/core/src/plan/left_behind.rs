//! Finds the consequences that follow from placement: a change gives a service's containers other volumes than those with its data.
//!
//! The situation does not know where tasks will run, so the plan carries them to the review.
//! This module knows what a plan does to the service. [`left_behind`] knows which anonymous volumes are at stake.

mod legacy;

use std::collections::BTreeSet;

use orch_notice as notice;
use orch_spec::id::{NodeId, TaskId};
use orch_spec::model::{MountSource, ServiceSpec};

use super::draft::Draft;
use crate::consequence::{Consequence, Store};
use crate::state::{Revision, ServiceRef, State, Task};
use crate::task::dependency::namespace_services;
use crate::task::place::{NodeCheck, Obstacle};
use crate::volume::home::Home;
use crate::volume::left_behind;

fn anonymous(draft: &Draft<'_>, name: &str, spec: &ServiceSpec) -> Option<String> {
    let service = ServiceRef { stack: &draft.stack.name, name };
    listed(left_behind::by_service(draft.state, service, spec))
}

/// Paths as a warning names them; `None` = there are none.
fn listed(paths: BTreeSet<&str>) -> Option<String> {
    let paths: Vec<&str> = paths.into_iter().collect();
    if paths.is_empty() { None } else { Some(paths.join(", ")) }
}

/// Whether `start-first` would cost a service data. An update that warns no user of that must stop each container first.
pub(crate) fn has_anonymous_volumes(state: &State, stack: &str, name: &str, spec: &ServiceSpec) -> bool {
    if legacy::starts_first_without_volumes(state) {
        return false;
    }

    !left_behind::by_service(state, ServiceRef { stack, name }, spec).is_empty()
}

/// For a new specification, which may place the service's tasks on other nodes.
pub(super) fn by_placement(draft: &mut Draft<'_>, name: &str, new: &Revision) {
    let state = draft.state;
    if !state.places_tasks() {
        return;
    }

    let old = draft.stack.services.get(name).map(|service| draft.revision(service.revision).spec.clone());
    by_inheritance(draft, name, old.as_deref(), &new.spec);

    let is_global = new.spec.deploy.mode.is_global();
    let was_global = old.as_ref().is_some_and(|old| old.deploy.mode.is_global());
    if let Some(old) = &old
        && (old.deploy.placement != new.spec.deploy.placement || was_global != is_global)
        && let Some(paths) = anonymous(draft, name, old)
    {
        note_move(draft, name, &paths);
    }

    if is_global && !was_global {
        by_becoming_global(draft, name, new);
    }
}

/// A global service runs on every node, and its data is only on one.
fn by_becoming_global(draft: &mut Draft<'_>, name: &str, new: &Revision) {
    let state = draft.state;
    for volume in new.volumes.values().filter_map(|name| state.volumes.get(name)) {
        let Some(node) = volume.pinned.as_ref().map(|node| state.hostname(node)) else { continue };
        let store = Store::Volume { name: volume.name.clone(), subpath: None };
        note(draft, Consequence::BecomesGlobal { service: name.to_owned(), store, hostname: node.to_owned() });
    }

    for mount in new.spec.volumes.iter().filter(|mount| !mount.read_only) {
        let MountSource::Bind { path, .. } = &mount.source else { continue };
        let Some(writer) = state.folder(&draft.stack.name, path).and_then(|folder| folder.writers.get(name)) else {
            continue;
        };
        if writer.nodes.len() != 1 || !state.has_several_nodes() || state.is_code_folder(&draft.stack.name, path) {
            continue;
        }

        let node = writer.nodes.first().map_or("", |node| state.hostname(node));
        let store = Store::Path(path.clone());
        note(draft, Consequence::BecomesGlobal { service: name.to_owned(), store, hostname: node.to_owned() });
    }
}

/// For an update that starts each new container beside the old one, which still uses its volumes. Each release of such a service does
/// that, so it is no consequence: a pipeline that refuses those could never deploy.
pub(super) fn by_start_first(draft: &mut Draft<'_>, name: &str, spec: &ServiceSpec) {
    if let Some(paths) = anonymous(draft, name, spec) {
        draft.warn(notice::start_first_empties_volume(&name, &paths));
    }
}

/// For a task that is replaced: its node may not take the new one.
pub(super) fn by_replacement(draft: &mut Draft<'_>, id: &TaskId, new: &Revision) {
    let state = draft.state;
    let Some(task) = state.tasks.get(id) else { return };
    if !state.places_tasks() || task.status.anonymous_volumes.is_empty() {
        return;
    }
    let Some((home, node)) = task.node.as_ref().and_then(|home| state.nodes.get_key_value(home)) else { return };

    let leaves = NodeCheck::with(state, task, new).obstacle(home, node, Some(task)).as_ref().is_some_and(is_lasting)
        || has_data_elsewhere(draft, new, home)
        || joins_service_elsewhere(draft, new, home);
    if leaves && let Some(paths) = anonymous(draft, &task.service, &state.revision(task.revision).spec) {
        note_move(draft, &task.service, &paths);
    }
}

/// For the new tasks of slots without containers: the node that has kept their anonymous volumes may not take them.
pub(super) fn by_return(draft: &mut Draft<'_>, service: &str) {
    if !draft.state.places_tasks() || draft.replaces_data {
        return;
    }
    let state = draft.state;
    let stack = draft.stack.name.clone();
    let homes = state.slot_homes(&stack, service);
    if homes.is_empty() {
        return;
    }

    let new: Vec<&Task> = draft.tasks_of(service).into_iter().filter(|task| returns_to_volumes(state, task)).collect();
    let Some(first) = new.first() else { return };
    let revision = draft.revision(first.revision);
    if revision.spec.deploy.mode.is_global() {
        let paths = new.iter().filter_map(|task| left_behind::in_other_slot(state, task)).collect();
        if let Some(paths) = listed(paths) {
            note(draft, Consequence::EmptyVolume { service: service.to_owned(), paths });
            return;
        }
    }

    let check = NodeCheck::with(state, first, revision);
    let mut closed = BTreeSet::new();
    for home in new.iter().filter_map(|task| homes.get(&task.slot).copied()) {
        let Some(node) = state.nodes.get(home) else { continue };
        if check.obstacle(home, node, None).as_ref().is_some_and(is_lasting)
            || has_data_elsewhere(draft, revision, home)
        {
            closed.insert(home);
        }
    }

    let left = left_behind::on_nodes(state, ServiceRef { stack: &stack, name: service }, &closed);
    if let Some(paths) = listed(left) {
        note_move(draft, service, &paths);
    }
}

/// Whether a planned task is to continue the anonymous volumes of a slot that has no container.
fn returns_to_volumes(state: &State, task: &Task) -> bool {
    let is_new = task.is_replica() && !state.tasks.contains_key(&task.id);
    let mut slot = state.slot_tasks(&task.stack, &task.service, task.slot);
    is_new && !task.has_new_volumes() && slot.all(|other| other.status.container.is_empty())
}

/// Whether a service joins a namespace of one that has no replica on a node, or that the plan takes from there.
fn joins_service_elsewhere(draft: &Draft<'_>, revision: &Revision, id: &NodeId) -> bool {
    let state = draft.state;
    let Some(node) = state.nodes.get(id) else { return false };

    for name in namespace_services(&revision.spec) {
        let Some(service) = draft.stack.services.get(name) else { continue };
        let mut replicas = state.service_tasks(&draft.stack.name, name).filter(|task| task.is_replica());
        let Some(owner) = replicas.find(|task| task.node.as_ref() == Some(id)) else { return true };

        let planned = draft.revision(service.revision);
        let obstacle = NodeCheck::with(state, owner, planned).obstacle(id, node, Some(owner));
        if obstacle.as_ref().is_some_and(is_lasting) || has_data_elsewhere(draft, planned, id) {
            return true;
        }
    }
    false
}

/// Warns of a service that begins to inherit the volumes of a global one. Nothing holds it on the node of its data.
fn by_inheritance(draft: &mut Draft<'_>, name: &str, old: Option<&ServiceSpec>, new: &ServiceSpec) {
    if new.deploy.mode.is_global() || !draft.state.has_several_nodes() {
        return;
    }

    for from in new.volumes_from.iter().filter(|from| !from.container) {
        if old.is_some_and(|old| !old.deploy.mode.is_global() && old.volumes_from.contains(from)) {
            continue;
        }

        let source = draft.stack.services.get(&from.source).map(|service| &draft.revision(service.revision).spec);
        if source.is_some_and(|spec| spec.deploy.mode.is_global() && !spec.volumes.is_empty()) {
            note(draft, Consequence::InheritsFromGlobal { service: name.to_owned(), source: from.source.clone() });
        }
    }
}

/// Whether the plan gives a record to a volume that another node has. [`NodeCheck`] sees only the records from before the plan.
fn has_data_elsewhere(draft: &Draft<'_>, revision: &Revision, node: &NodeId) -> bool {
    let mut planned = revision.volumes.values().filter_map(|name| draft.records.volumes.get(name));
    !revision.spec.deploy.mode.is_global()
        && !draft.replaces_data
        && planned.any(|volume| matches!(draft.state.home(volume), Home::Node(home) if home != node))
}

/// Whether an obstacle stays when the old tasks of a service are gone.
fn is_lasting(obstacle: &Obstacle) -> bool {
    !matches!(obstacle, Obstacle::MaxReplicas(_) | Obstacle::Port(_))
}

fn note_move(draft: &mut Draft<'_>, name: &str, paths: &str) {
    note(draft, Consequence::StayingVolume { service: name.to_owned(), paths: paths.to_owned() });
}

fn note(draft: &mut Draft<'_>, consequence: Consequence) {
    if legacy::only_warns(draft.state) {
        return draft.warn_once(notice::consequence(&consequence));
    }

    if !draft.records.left_behind.contains(&consequence) {
        draft.records.left_behind.push(consequence);
    }
}
