//! Refuses to start a container on the folder of its running twin in another stack: the same program, folder and path. That is one
//! database under two names, as after `-p staging up`. Different services may share a folder, and so may twins one with code or configuration.

use std::collections::BTreeSet;

use orch_spec::model::{MountSpec, ServiceSpec};
use orch_spec::task::DesiredTask;

use crate::admission::effects::Effects;
use crate::error::DataFault;
use crate::situation::repository;
use crate::state::{Folder, RevisionId, Stack, State, Task, data_binds};
use crate::task::place;

/// A container that a plan starts, with one of its writable folders.
struct Start<'s> {
    stack: &'s str,
    task: &'s Task,
    spec: &'s ServiceSpec,
    folder: &'s str,
    target: &'s str,
}

/// Whatever starts the container: `up`, `run`, `start` or a way back.
pub(super) fn check(effects: Effects<'_>) -> Result<(), DataFault> {
    let state = effects.state;
    let Some(stack) = &effects.records.stack else { return Ok(()) };
    // A copy has a stricter check.
    if stack.data.shares_binds || stack.data.copy.is_some() {
        return Ok(());
    }
    for task in effects.records.tasks.values().filter(|task| task.desired() == DesiredTask::Running) {
        let spec = &effects.revision(task.revision).spec;
        for (folder, mount) in written_folders(stack, spec, |id| &effects.revision(id).spec) {
            let start = Start { stack: &stack.name, task, spec, folder, target: &mount.target };
            if let Some(twin) = start.running_twin(state)
                && !start.runs_already(state)
            {
                let (service, folder) = (task.service.clone(), folder.clone());
                let (stack, twin) = (twin.stack.clone(), twin.container_name.clone());
                return Err(DataFault::SecondInstance { service, folder, stack, twin });
            }
        }
    }
    Ok(())
}

/// The folders that a service mounts for writing, also by `volumes_from`.
fn written_folders<'s>(
    stack: &Stack,
    spec: &'s ServiceSpec,
    spec_of: impl Fn(RevisionId) -> &'s ServiceSpec,
) -> Vec<(&'s String, &'s MountSpec)> {
    let mut folders = Vec::new();
    let mut seen = BTreeSet::new();
    let mut unseen = vec![spec];
    while let Some(spec) = unseen.pop() {
        folders.extend(data_binds(spec).filter(|(_, mount)| !mount.read_only));
        let sources = spec.volumes_from.iter().filter(|from| !from.read_only && seen.insert(&from.source));
        unseen.extend(sources.filter_map(|from| stack.services.get(&from.source)).map(|it| spec_of(it.revision)));
    }
    folders
}

fn folders_of_task<'s>(state: &'s State, task: &Task) -> Vec<(&'s String, &'s MountSpec)> {
    let Some(stack) = state.stacks.get(&task.stack) else { return Vec::new() };
    written_folders(stack, &state.revision(task.revision).spec, |id| &state.revision(id).spec)
}

impl Start<'_> {
    /// Twins that an earlier version has started must still take their updates.
    fn runs_already(&self, state: &State) -> bool {
        let mut running = state.service_tasks(self.stack, &self.task.service).filter(|task| task.has_process());
        running.any(|task| folders_of_task(state, task).into_iter().any(|(path, _)| path == self.folder))
    }

    fn running_twin<'s>(&self, state: &'s State) -> Option<&'s Task> {
        let others = state.folders.keys().filter(|name| *name != self.stack).filter_map(|name| state.stacks.get(name));
        for other in others.filter(|other| !other.data.shares_binds) {
            let paths = self.paths_in(state, other);
            if paths.is_empty() {
                continue;
            }

            for task in state.stack_tasks(&other.name).filter(|task| task.has_process()) {
                let spec = &state.revision(task.revision).spec;
                let has_mount = folders_of_task(state, task)
                    .into_iter()
                    .any(|(path, mount)| paths.contains(&path) && mount.target == self.target);
                if has_mount && self.is_same_program(task, spec) && self.may_meet(state, task) {
                    return Some(task);
                }
            }
        }
        None
    }

    /// The paths by which another stack has this folder, unless it has only code. A link may lead there.
    fn paths_in<'s>(&self, state: &'s State, other: &Stack) -> Vec<&'s String> {
        let own = state.folder(self.stack, self.folder);
        let mut paths = Vec::new();
        for (path, folder) in state.folders.get(&other.name).into_iter().flatten() {
            let is_same = path == self.folder || own.is_some_and(|own| own.is_same_as(folder));
            // The findings of this stack are the newer ones.
            let is_written = own.is_some_and(Folder::is_written) && !state.is_never_data(&other.name, path);
            if is_same && (is_written || !state.is_code_folder(&other.name, path)) {
                paths.push(path);
            }
        }
        paths
    }

    /// Each stack builds its images under names of its own.
    fn is_same_program(&self, other: &Task, spec: &ServiceSpec) -> bool {
        let is_same_build = self.spec.build.is_some() && spec.build.is_some() && other.service == self.task.service;
        let has_same_id = !other.image_id.is_empty() && other.image_id == self.task.image_id;
        is_same_build || has_same_id || repository(&spec.image) == repository(&self.spec.image)
    }

    /// On another node, the same path is another folder.
    fn may_meet(&self, state: &State, other: &Task) -> bool {
        let Some((id, node)) = other.node.as_ref().and_then(|id| Some((id, state.nodes.get(id)?))) else {
            return false;
        };
        match &self.task.node {
            Some(own) => own == id,
            None => !state.places_tasks() || place::meets(state, self.spec, id, node),
        }
    }
}
