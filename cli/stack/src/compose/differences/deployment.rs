//! The notes of `up`, `create` and `scale`, and of the dependencies that `run` starts. Pure.

use std::collections::{BTreeMap, BTreeSet};

use orch_api::change::ServiceEdits;
use orch_api::control::{OperationAction, TaskView, UpOptions};
use orch_console::proxies;
use orch_notice::{self as notice, Notice};
use orch_spec::model::{DependencyCondition, ServiceSpec};
use orch_spec::task::TaskState;

use super::scene::{Scene, note};

pub(super) fn notes(scene: &Scene<'_>, options: &UpOptions) -> Vec<Notice> {
    let mut notes = vec![no_service(scene), recreated_networks(scene), running_dependents(scene)];
    if !options.no_start {
        notes.extend([scene.paused(), scene.completed_jobs(), scene.waiting()]);
        notes.extend([restarted_dependents(scene), without_replicas(scene, options)]);
    }
    notes.into_iter().flatten().collect()
}

fn no_service(scene: &Scene<'_>) -> Option<Notice> {
    let text = notice::no_active_service();
    scene.selected.is_empty().then_some(text)
}

/// The services that are recreated with other `proxies` of Docker's config.json, which now set the variables of `configured`.
pub(super) fn other_proxies(
    scene: &Scene<'_>,
    edits: &[ServiceEdits],
    configured: &BTreeMap<String, String>,
) -> Option<Notice> {
    let mut names = Vec::new();
    for ServiceEdits { service: name, variables, .. } in edits {
        let Some(service) = scene.service(name) else { continue };
        let is_configured = |variable: &String| {
            let value = service.environment.get(variable).and_then(Option::as_ref);
            proxies::is_variable(variable) && value == configured.get(variable)
        };
        let is_recreated =
            scene.plan.operations.iter().any(|it| it.service == *name && it.action == OperationAction::Recreate);
        // config.json sets each variable in upper and in lower case, so a single one was the file's.
        if is_recreated && variables.len() > 1 && variables.iter().all(is_configured) {
            names.push(name.as_str());
        }
    }
    note(names, |names| notice::proxies_recreate_service(&names))
}

fn recreated_networks(scene: &Scene<'_>) -> Option<Notice> {
    let names = scene.before.networks.iter().map(|network| network.name.as_str());
    let is_recreated = |name: &&str| {
        let is_in_file = scene.file.is_some_and(|file| file.networks.values().any(|network| network.name == *name));
        is_in_file && scene.action_on_object("network", name).is_some()
    };
    note(names.filter(is_recreated), |names| notice::network_recreated(&names))
}

fn restarted_dependents(scene: &Scene<'_>) -> Option<Notice> {
    scene.note(
        |task| !scene.is_selected(task) && scene.action_on(task) == Some(&OperationAction::Restart),
        |names| notice::dependent_restarts(&names),
    )
}

/// The dependents with `restart: true` that rolling updates leave alone.
fn running_dependents(scene: &Scene<'_>) -> Option<Notice> {
    let is_recreated = |name: &String| {
        scene.plan.operations.iter().any(|it| it.service == *name && it.action == OperationAction::Recreate)
    };
    let follows = |task: &TaskView| {
        let Some(service) = scene.service(&task.service) else { return false };
        service.depends_on.iter().any(|(name, dependency)| dependency.restart && is_recreated(name))
    };
    scene.note(
        |task| scene.is_left_alone(task) && task.status.state == TaskState::Running && follows(task),
        |names| notice::dependent_keeps_running(&names),
    )
}

fn has_replicas(scene: &Scene<'_>, options: &UpOptions, name: &str) -> bool {
    let of_file = scene.service(name).map_or(0, ServiceSpec::replicas);
    options.scale.get(name).copied().unwrap_or(of_file) > 0
}

fn without_replicas(scene: &Scene<'_>, options: &UpOptions) -> Option<Notice> {
    let would_wait = |name: &&str| {
        let Some(service) = scene.service(name) else { return false };
        let mut dependencies = service.depends_on.iter().filter(|(name, _)| scene.selected.contains(name.as_str()));
        !has_replicas(scene, options, name)
            && dependencies.any(|(_, dependency)| dependency.condition != DependencyCondition::Started)
    };
    note(scene.selected.iter().copied().filter(would_wait), |names| notice::empty_service_does_not_wait(&names))
}

pub(super) fn kept_anonymous_volumes(scene: &Scene<'_>) -> Option<Notice> {
    scene.note(
        |task| scene.action_on(task) == Some(&OperationAction::Recreate) && !task.status.anonymous_volumes.is_empty(),
        |names| notice::anonymous_volumes_kept(&names),
    )
}

/// The kinds and names of the networks and volumes that Compose creates, although the command gives them no container.
pub(super) fn idle_objects<'a>(scene: &Scene<'a>, options: &UpOptions) -> BTreeSet<(&'static str, &'a str)> {
    let mut idle = BTreeSet::new();
    let mut used = BTreeSet::new();
    for name in scene.with_dependencies(scene.selected.iter().copied()) {
        // A job that runs later is no service to Compose.
        let is_used = scene.selected.contains(name) && has_replicas(scene, options, name)
            || scene.service(name).is_some_and(ServiceSpec::is_scheduled);
        let objects = if is_used { &mut used } else { &mut idle };
        objects.extend(scene.networks_of(name).into_iter().map(|name| ("network", name)));
        objects.extend(scene.volumes_of(name).into_iter().map(|name| ("volume", name)));
    }
    &idle - &used
}
