//! Creates, stamps and removes volumes.

use std::path::PathBuf;
use std::sync::Arc;

use orch_assignment::{TaskAssignment, VolumeAssignment};
use orch_engine::holds::Holder;
use orch_engine::volume::{FileSystem, VolumeError};
use orch_spec::id::TaskId;
use orch_spec::model::MountSource;
use orch_stamp::{LocalCopy, Phase};

use crate::resources::copies;
use crate::resources::volume_removal;
use crate::state::plan::{Resource, awaited_by};
use crate::{Shared, chain};

pub(super) fn create_volume(shared: &Arc<Shared>, name: &str) -> bool {
    let volume = shared.lock().assignment.volumes.iter().find(|v| v.name == *name).cloned();
    let created = match volume {
        Some(volume) if volume.external => match shared.engine.volumes().inspect(name) {
            Ok(_) => Ok(()),
            Err(_) => Err(format!(
                "volume {name} is declared external and does not exist; create it with `orch volume create {name}`"
            )),
        },
        Some(volume) if !matches!(volume.driver.as_str(), "" | "local") => {
            Err(format!("volume {name}: volume driver `{}` is not supported, only `local`", volume.driver))
        }
        Some(volume) if bound_path(&volume).is_some() => Ok(()),
        Some(volume) => create_local_volume(shared, &volume),
        None => Ok(()),
    };
    finish(shared, name, created)
}

pub(super) fn stamp_volume(shared: &Arc<Shared>, name: &str) -> bool {
    let assignment = shared.lock().assignment.clone();
    let volume = assignment.volumes.iter().find(|volume| volume.name == name);
    let is_used = !shared.engine.volume_users(name).is_empty();
    let decide = |copy: &LocalCopy| match assignment.retired_volumes.get(name) {
        // Its container may write what the new node does not have.
        Some(_) if is_used => Phase::Aside.retire(copy),
        Some(phase) => phase.retire(copy),
        None => volume?.data.as_ref()?.take(copy),
    };

    let labels = volume.map(|volume| volume.labels.clone()).unwrap_or_default();
    let stamped = shared.engine.volumes().restamp(name, volume.and_then(group_of), &labels, decide);
    finish(shared, name, stamped.map_err(|error| chain(&error)))
}

/// Reads a task's volumes once more: the plan may be older than the loss of a disk.
pub(super) fn has_its_data(shared: &Arc<Shared>, id: &TaskId) -> bool {
    let names: Vec<String> =
        shared.lock().task(id).into_iter().flat_map(|task| task.volumes.values().cloned()).collect();
    for name in &names {
        copies::refresh(shared, name);
    }

    let state = shared.lock();
    names.is_empty()
        || state
            .task(id)
            .is_none_or(|task| awaited_by(task, &state.observed.awaited_volumes(&state.assignment)).is_none())
}

fn finish(shared: &Arc<Shared>, name: &str, created: Result<(), String>) -> bool {
    copies::refresh(shared, name);
    let mut state = shared.lock();
    state.observed.busy_volumes.remove(name);
    match created {
        Ok(()) => {
            state.observed.volumes.insert(name.to_owned());
            state.resource_exists(&Resource::Volume(name.to_owned()));
            true
        }
        Err(why) => {
            state.resource_failed(Resource::Volume(name.to_owned()), why);
            false
        }
    }
}

/// The containers whose user may get the new volume: those of its own stack. To all others it is external.
fn group_of(volume: &VolumeAssignment) -> Option<&str> {
    (!volume.stack.is_empty()).then_some(volume.stack.as_str())
}

fn create_local_volume(shared: &Arc<Shared>, volume: &VolumeAssignment) -> Result<(), String> {
    let name = &volume.name;
    let file_system = FileSystem::of(&volume.driver_opts).map_err(|why| format!("volume {name}: {why}"))?;
    match shared.engine.volumes().inspect(name) {
        Ok(existing) if existing.file_system == file_system => Ok(()),
        Ok(_) => Err(format!(
            "volume {name} already exists with other driver options; `orch volume rm {name}` removes it with its data"
        )),
        // Its containers were created with it, so it may have had data.
        Err(_) if file_system.is_none() && !shared.engine.volume_users(name).is_empty() => {
            Err(VolumeError::Lost { name: name.clone() }.to_string())
        }
        Err(_) => {
            match shared.engine.volumes().create_for(group_of(volume), name, volume.labels.clone(), file_system) {
                // Created by another request in the meantime.
                Ok(_) | Err(VolumeError::Exists { .. }) => Ok(()),
                Err(e) => Err(chain(&e)),
            }
        }
    }
}

/// Creates the anonymous volumes of a task that have labels or options. The engine creates the plain ones.
pub(super) fn create_anonymous(shared: &Shared, task: &TaskAssignment) -> Result<(), String> {
    for mount in &task.spec.volumes {
        let MountSource::Volume { name: None, labels, .. } = &mount.source else { continue };
        let file_system = task.options.volume_options.get(&mount.target).map_or(Ok(None), FileSystem::of)?;
        if file_system.is_some() || !labels.is_empty() {
            let name = crate::state::lower::anonymous_volume(task, &mount.target);
            let group = crate::state::lower::group(task);
            shared
                .engine
                .volumes()
                .ensure_anonymous(group, &name, labels.clone(), file_system)
                .map_err(|e| chain(&e))?;
        }
    }
    Ok(())
}

/// The host path that a volume of the local driver binds, if it has one.
pub(super) fn bound_path(volume: &VolumeAssignment) -> Option<PathBuf> {
    let bind = volume.driver_opts.get("o").is_some_and(|o| o.split(',').any(|o| matches!(o, "bind" | "rbind")));
    volume.driver_opts.get("device").filter(|device| bind && device.starts_with('/')).map(PathBuf::from)
}

/// The volume stays in the assignment until the control plane has the report. Until then the removal does not count as successful, so that
/// it is repeated with a back-off.
pub(super) fn remove_volume(shared: &Arc<Shared>, name: &str) -> bool {
    let ends_soon = |holder: &Holder| matches!(holder, Holder::Export | Holder::Copying);
    let removed = match volume_removal::remove_ordered(shared, name) {
        Ok(()) | Err(VolumeError::NotFound { .. }) => None,
        Err(VolumeError::Held { holders, .. }) if holders.iter().all(ends_soon) => {
            shared.lock().observed.busy_volumes.remove(name);
            return false;
        }
        Err(e) => Some(chain(&e)),
    };

    copies::refresh(shared, name);
    let mut state = shared.lock();
    state.observed.busy_volumes.remove(name);
    state.observed.volumes.remove(name);
    state.volumes_removed.push((name.to_owned(), removed));
    false
}
