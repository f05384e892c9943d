//! What a restore or a rollback of a whole stack adds to an `up`.

use std::collections::{BTreeMap, BTreeSet};

use orch_notice as notice;
use orch_spec::model::StackSpec;

use crate::plan::draft::{Draft, PreviousSecrets, RestoreScope};
use crate::plan::{Verb, objects};
use crate::state::Task;

/// What a restore or a rollback adds to an `up`.
pub(crate) struct Restored<'r> {
    /// Image ids by service: two services may have had different images of one name.
    pub(crate) images: &'r BTreeMap<String, String>,
    /// The services whose containers are only created.
    pub(crate) unstarted: &'r BTreeSet<String>,
    /// The jobs whose new tasks count as completed.
    pub(crate) completed: BTreeSet<String>,
    /// The keys of the volumes that get data.
    pub(crate) keys: BTreeSet<&'r str>,
    /// The plan is a restore, and so replaces all containers at once.
    pub(crate) replaces_data: bool,
    /// The secrets that go back.
    pub(crate) secrets: PreviousSecrets,
    /// What a restore leaves running.
    pub(crate) scope: RestoreScope,
}

/// Removes what a restore does not recreate, and records the volumes that it brings back, also external ones and those that no service mounts.
pub(in crate::plan) fn begin_restore(draft: &mut Draft<'_>, spec: &StackSpec, restored: &Restored<'_>) {
    let state = draft.state;
    draft.records.is_way_back = true;
    draft.restored_images.clone_from(restored.images);
    draft.former_secrets = restored.secrets;
    draft.unstarted = restored.unstarted.clone();

    for name in restored.unstarted {
        if state.service_tasks(&spec.name, name).any(Task::is_kept_stopped) {
            continue;
        }
        draft.warn(notice::failed_tool_not_started(&name));
    }

    // A job whose mounts others inherit needs a container. That job runs again, as with each `up`.
    let inherited = spec.services.values().flat_map(|service| &service.volumes_from);
    let sources: BTreeSet<&String> = inherited.map(|from| &from.source).collect();
    draft.completed = restored.completed.iter().filter(|name| !sources.contains(name)).cloned().collect();

    draft.replaces_data = restored.replaces_data;
    draft.scope.clone_from(&restored.scope);
    if restored.replaces_data {
        remove_unrestored_tasks(draft, spec);
        record_restored_volumes(draft, spec, restored);
    }
}

/// Removes one-offs, the runs of jobs and the services of inactive profiles, and ends all updates.
fn remove_unrestored_tasks(draft: &mut Draft<'_>, spec: &StackSpec) {
    let state = draft.state;
    let keeps_one_offs = draft.is_reset();
    let runs = draft.stack.services.iter().filter(|(name, service)| service.job(name).is_some());
    let runs: Vec<String> = runs.map(|(name, _)| name.clone()).collect();

    for task in state.stack_tasks(&spec.name) {
        let is_recreated = !runs.contains(&task.service) && !spec.inactive_services.contains(&task.service);
        let stays = if task.one_off { keeps_one_offs } else { is_recreated };
        if stays || task.is_retiring() {
            continue;
        }

        draft.retire(&task.id);
        draft.task_operation(Verb::Remove, &task.id, "the data of its stack is replaced");
    }

    draft.stack.services.retain(|name, _| !runs.contains(name));
    for service in draft.stack.services.values_mut() {
        service.rollout = None;
    }
}

/// Gives a record to each volume that gets data and has none.
fn record_restored_volumes(draft: &mut Draft<'_>, spec: &StackSpec, restored: &Restored<'_>) {
    for (key, volume) in spec.volumes.iter().filter(|(key, _)| restored.keys.contains(key.as_str())) {
        if draft.volume(&volume.name).is_some() {
            continue;
        }

        if !volume.external && volume.driver_opts.is_empty() && objects::is_name(&volume.name) {
            objects::add_volume(draft, key, &volume.name, volume);
        } else if volume.external {
            objects::add_external_volume(draft, &volume.name);
        }
    }
}
