//! The notes of `down`. Pure.

use std::collections::BTreeSet;

use orch_api::control::{OperationAction, TaskView, VolumeView};
use orch_notice::{self as notice, Notice};

use super::scene::{Scene, note};
use crate::project::names::has_process;

pub(super) fn notes(scene: &Scene<'_>, removes_orphans: bool, removes_volumes: bool) -> Vec<Notice> {
    let mut notes = vec![former_networks(scene)];
    if !removes_orphans {
        notes.push(orphans(scene));
    } else if removes_volumes {
        notes.push(volumes_of_orphans(scene));
    }
    if !scene.named.is_empty() {
        notes.push(between(scene));
    }
    if !scene.named.is_empty() || keeps_service(scene) {
        notes.push(kept_networks(scene));
    }
    if !scene.named.is_empty() && removes_orphans {
        notes.push(kept_one_offs(scene));
    }
    notes.push(left_volumes(scene));
    notes.into_iter().flatten().collect()
}

fn is_orphan(scene: &Scene<'_>, task: &TaskView) -> bool {
    scene.file.is_some_and(|file| {
        !file.services.contains_key(&task.service) && !file.inactive_services.contains(&task.service)
    })
}

fn orphans(scene: &Scene<'_>) -> Option<Notice> {
    scene.note(
        |task| scene.removes(task) && (task.one_off || is_orphan(scene, task)),
        |names| notice::orphans_removed(&names),
    )
}

fn volumes_of_orphans(scene: &Scene<'_>) -> Option<Notice> {
    scene.note(
        |task| scene.removes(task) && is_orphan(scene, task) && !task.status.anonymous_volumes.is_empty(),
        |names| notice::orphan_volumes_removed(&names),
    )
}

/// Only the removal of such a volume has a cause, which says where it was mounted.
fn left_volumes(scene: &Scene<'_>) -> Option<Notice> {
    let removed =
        scene.plan.operations.iter().filter(|it| it.action == OperationAction::Remove && !it.cause.is_empty());
    note(removed.filter_map(|operation| operation.resource.strip_prefix("volume ")), |names| {
        notice::earlier_volume_removed(&names)
    })
}

/// Whether the stack stays for a container or a schedule, such as one of a profile that is off.
fn keeps_service(scene: &Scene<'_>) -> bool {
    let is_off = |name: &String| scene.file.is_some_and(|file| file.inactive_services.contains(name));
    let has_job = scene.before.services.iter().any(|service| service.job.is_some() && is_off(&service.name));
    !scene.before.removing && (has_job || scene.before.tasks.iter().any(|task| !scene.removes(task)))
}

fn former_networks(scene: &Scene<'_>) -> Option<Notice> {
    let in_use: BTreeSet<&str> = scene.file?.services.keys().flat_map(|name| scene.networks_of(name)).collect();
    let removed = scene.plan.operations.iter().filter(|operation| operation.action == OperationAction::Remove);
    let removed = removed.filter_map(|operation| operation.resource.strip_prefix("network "));
    note(removed.filter(|name| !in_use.contains(name)), |names| notice::former_network_removed(&names))
}

/// Whether a service depends on a named one, and another named one depends on it.
fn is_between(scene: &Scene<'_>, task: &TaskView) -> bool {
    let Some(name) = scene.selected.get(task.service.as_str()) else { return false };
    let needed = scene.with_dependencies([*name]);
    !scene.named.contains(&task.service) && scene.named.iter().any(|named| needed.contains(named.as_str()))
}

fn between(scene: &Scene<'_>) -> Option<Notice> {
    scene.note(|task| !task.one_off && is_between(scene, task), |names| notice::dependent_kept(&names))
}

fn kept_one_offs(scene: &Scene<'_>) -> Option<Notice> {
    scene.note(|task| task.one_off && !scene.removes(task), |names| notice::one_off_kept(&names))
}

fn kept_networks(scene: &Scene<'_>) -> Option<Notice> {
    let mut networks: BTreeSet<&str> = scene.selected.iter().flat_map(|name| scene.networks_of(name)).collect();
    networks.retain(|name| scene.before.networks.iter().any(|network| network.name == *name));
    networks.retain(|name| scene.action_on_object("network", name).is_none());
    for task in scene.before.tasks.iter().filter(|task| has_process(task) && !scene.removes(task)) {
        for endpoint in task.networks.values() {
            networks.remove(endpoint.network.as_str());
        }
    }
    note(networks, |names| notice::network_kept(&names))
}

/// The volumes of dependencies that `down -v SERVICE` keeps, although no container uses them. The planner names those of the service itself.
pub(super) fn kept_volumes(scene: &Scene<'_>, volumes: &[VolumeView]) -> Option<Notice> {
    let mut names: BTreeSet<&str> = scene.selected.iter().flat_map(|name| scene.volumes_of(name)).collect();
    for own in scene.named.iter().flat_map(|name| scene.volumes_of(name)) {
        names.remove(own);
    }
    let is_leaving = |user: &String| scene.replicas().any(|task| task.container_name == *user && scene.removes(task));
    names.retain(|name| volumes.iter().any(|volume| volume.name == *name && volume.users.iter().all(is_leaving)));
    note(names, |names| notice::dependency_volume_kept(&names))
}
