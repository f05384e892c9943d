//! The removal of this node's volumes on request, with the holders that the engine cannot know.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::node::Pruned;
use orch_assignment::{Assignment, VolumeReports};
use orch_engine::config::{ContainerId, MountKind};
use orch_engine::engine::ContainerInfo;
use orch_engine::holds::Holder;
use orch_engine::volume::{Removal, VolumeError, VolumeInfo};

use crate::host::refusal::volume_detail;
use crate::resources::copies;
use crate::{Shared, chain};

/// How long a removal waits for the control plane. Without a manager, it goes on without it.
const ASSIGNMENT_TIMEOUT: Duration = Duration::from_secs(2);

/// The holders of a volume that come with the assignment.
fn assigned_holders(assignment: &Assignment, name: &str) -> Vec<Holder> {
    let assigned = assignment.volumes.iter().find(|volume| volume.name == name);
    let of_record = [
        (Holder::Record, assigned.is_some() || assignment.kept_volumes.contains(name)),
        (Holder::Assignment, assigned.is_some_and(|volume| volume.problem.is_empty())),
        (Holder::Data, assigned.is_some_and(|volume| volume.data.is_some())),
    ];
    let of_record = of_record.into_iter().filter_map(|(holder, holds)| holds.then_some(holder));
    assignment.held_volumes.get(name).cloned().into_iter().chain(of_record).collect()
}

/// What needs a volume on this node. Its record is left out: that goes when a user asks.
pub(crate) fn holders(shared: &Shared, name: &str) -> Vec<Holder> {
    let work = shared.lock().assignment.held_volumes.get(name).cloned();
    shared.engine.volumes().holders(name, work.into_iter().collect())
}

/// Whether the assignment has all holders. Those of named volumes follow this node's report of its copies.
fn knows_holders(shared: &Shared, is_anonymous: bool) -> bool {
    let state = shared.lock();
    state.assigned && (is_anonymous || state.assignment.volume_reports != VolumeReports::All)
}

/// Removes this node's copy.
fn remove_copy(shared: &Shared, name: &str, why: &Removal) -> Result<(), VolumeError> {
    let is_anonymous = shared.engine.volumes().inspect(name).is_ok_and(|volume| volume.anonymous);
    shared.engine.remove_volume(name, why, || {
        let unknown = (!knows_holders(shared, is_anonymous)).then_some(Holder::Unknown);
        let assignment = shared.lock().assignment.clone();
        assigned_holders(&assignment, name).into_iter().chain(unknown).collect()
    })?;
    shared.lock().observed.volumes.remove(name);
    copies::refresh(shared, name);
    Ok(())
}

/// Removes a volume that the assignment has given up. The log has judged the holders of the state.
pub(crate) fn remove_ordered(shared: &Shared, name: &str) -> Result<(), VolumeError> {
    let holder = shared.lock().assignment.held_volumes.get(name).cloned();
    match holder {
        Some(Holder::Removal { snapshot, key }) => shared.engine.remove_volume_into(name, &snapshot, &key),
        _ => shared.engine.remove_volume(name, &Removal::Requested, Vec::new),
    }
}

/// Runs the removal of a container with its anonymous volumes. Those that a snapshot waits for go there, and not to the trash.
pub(crate) fn saving_volumes_of<T>(shared: &Shared, container: &ContainerId, remove: impl FnOnce() -> T) -> T {
    let assignment = shared.lock().assignment.clone();
    let mut saved = Vec::new();
    if let Ok(ContainerInfo { config, .. }) = shared.engine.inspect(container) {
        for mount in &config.mounts {
            if let MountKind::Volume { name, .. } = &mount.kind
                && let Some(holder @ Holder::Removal { .. }) = assignment.held_volumes.get(name)
                && shared.engine.volumes().inspect(name).is_ok_and(|volume| volume.anonymous)
            {
                saved.push((name.clone(), shared.engine.volumes().hold([name.as_str()], holder.clone())));
            }
        }
    }

    let removed = remove();
    for (name, hold) in saved {
        drop(hold);
        match remove_ordered(shared, &name) {
            Ok(()) | Err(VolumeError::NotFound { .. } | VolumeError::Held { .. }) => {}
            Err(error) => tracing::warn!(volume = name, error = chain(&error), "failed to remove an anonymous volume"),
        }
    }
    removed
}

/// Removes a volume. An unused one that only its record holds goes with that record. The inner error is the store's.
async fn try_remove(shared: &Arc<Shared>, name: &str, why: Removal) -> Result<Result<(), VolumeError>, ErrorDetail> {
    let is_pruned = why == Removal::Pruned;
    let volume = name.to_owned();
    let removed = shared.blocking(move |shared| remove_copy(shared, &volume, &why)).await?;
    let only_recorded =
        matches!(&removed, Err(VolumeError::Held { holders, .. }) if holders.iter().all(Holder::is_record));
    if !(is_pruned && only_recorded) {
        return Ok(removed);
    }

    let mut holders = shared.control.prune_volume(name.to_owned()).await?;
    // The removal of the record leaves a copy with other data.
    if holders.is_empty() && shared.engine.volumes().inspect(name).is_ok() {
        holders.push(Holder::Record);
    }
    Ok(if holders.is_empty() { Ok(()) } else { Err(VolumeError::Held { name: name.to_owned(), holders }) })
}

/// Removes one volume.
pub(crate) async fn remove(shared: &Arc<Shared>, name: &str, why: Removal) -> Result<(), ErrorDetail> {
    wait_until(shared, || why != Removal::Pruned || knows_holders(shared, false)).await;
    try_remove(shared, name, why).await?.map_err(|error| volume_detail(&error))?;
    records_are_gone(shared, &[name.to_owned()]).await
}

/// Removes the volumes that nothing needs: anonymous ones, or `all`.
pub(crate) async fn prune(shared: &Arc<Shared>, all: bool, pruned: &mut Pruned) -> Result<(), ErrorDetail> {
    wait_until(shared, || knows_holders(shared, !all)).await;
    prune_selected(shared, |volume| all || volume.anonymous, pruned).await?;

    for name in if all { shared.control.uncreated_volumes() } else { Vec::new() } {
        if shared.engine.volumes().inspect(&name).is_err()
            && shared.control.prune_volume(name.clone()).await?.is_empty()
        {
            pruned.removed.push(name);
        }
    }

    records_are_gone(shared, &pruned.removed).await
}

/// Removes those of these volumes that nothing needs.
pub(crate) async fn prune_named(shared: &Arc<Shared>, names: &BTreeSet<String>) -> Result<Pruned, ErrorDetail> {
    wait_until(shared, || knows_holders(shared, false)).await;
    let mut pruned = Pruned::default();
    prune_selected(shared, |volume| names.contains(&volume.name), &mut pruned).await?;
    records_are_gone(shared, &pruned.removed).await?;
    Ok(pruned)
}

async fn prune_selected(
    shared: &Arc<Shared>,
    is_selected: impl Fn(&VolumeInfo) -> bool,
    pruned: &mut Pruned,
) -> Result<(), ErrorDetail> {
    let mut volumes = shared.blocking(|shared| shared.engine.volumes().list()).await?.map_err(|e| volume_detail(&e))?;
    volumes.retain(is_selected);

    for volume in volumes {
        let name = volume.name.clone();
        // Measuring a large one takes long.
        let is_held = !holders(shared, &name).is_empty();
        let bytes = if is_held { 0 } else { shared.blocking(move |_| volume.bytes()).await? };

        match try_remove(shared, &name, Removal::Pruned).await? {
            Ok(()) => {
                pruned.reclaimed += bytes;
                pruned.removed.push(name);
            }
            Err(VolumeError::Held { holders, .. }) if !holders.contains(&Holder::Unknown) => {
                pruned.kept.get_or_insert_default().insert(name, holders);
            }
            Err(VolumeError::NotFound { .. }) => {}
            Err(error) => return Err(volume_detail(&error)),
        }
    }
    Ok(())
}

/// Reports the anonymous volumes that have a record, and are gone.
pub(crate) fn report_missing(shared: &Shared) {
    let assignment = shared.lock().assignment.clone();
    let missing = assignment
        .anonymous_volumes
        .iter()
        .filter(|name| matches!(shared.engine.volumes().inspect(name), Err(VolumeError::NotFound { .. })));
    let missing: Vec<_> = missing.map(|name| (name.clone(), None)).collect();
    if !missing.is_empty() {
        shared.lock().volumes_removed.extend(missing);
        shared.touch();
    }
}

/// Waits until the control plane knows that these volumes are gone, so that it does not refuse the user's next command for them.
async fn records_are_gone(shared: &Arc<Shared>, names: &[String]) -> Result<(), ErrorDetail> {
    shared.blocking(report_missing).await?;
    wait_until(shared, || !names.iter().any(|name| shared.lock().assignment.anonymous_volumes.contains(name))).await;
    Ok(())
}

/// Waits until the assignment holds a volume for the leader's work. The leader's call may arrive before that assignment.
///
/// # Errors
///
/// When that assignment is late. The leader then calls again.
pub(crate) async fn wait_until_held(shared: &Shared, name: &str) -> Result<(), ErrorDetail> {
    let is_held = || shared.lock().assignment.held_volumes.contains_key(name);
    wait_until(shared, is_held).await;
    let late = || format!("the node of volume {name} has not received its assignment yet");
    if is_held() { Ok(()) } else { Err(ErrorDetail::new(ErrorCode::Unavailable, late())) }
}

async fn wait_until(shared: &Shared, is_reached: impl Fn() -> bool) {
    let mut version = shared.version.subscribe();
    let waiting = async { while !is_reached() && version.changed().await.is_ok() {} };
    let _ = tokio::time::timeout(ASSIGNMENT_TIMEOUT, waiting).await;
}

#[cfg(test)]
mod tests {
    use orch_assignment::VolumeAssignment;
    use orch_engine::holds::Reason;

    use super::*;

    #[test]
    fn each_reason_overrides_only_its_holders() {
        let volume = |name: &str, problem: &str| VolumeAssignment {
            name: name.into(),
            problem: problem.into(),
            ..Default::default()
        };
        let assignment = Assignment {
            volumes: vec![volume("assigned", ""), volume("outdated", "its data is missing")],
            kept_volumes: ["kept".into()].into(),
            held_volumes: [("held".into(), Holder::Restore("shop".into()))].into(),
            ..Assignment::default()
        };
        let removable = |reason| {
            let is_free = |name: &&str| assigned_holders(&assignment, name).iter().all(|it| it.yields_to(reason));
            Vec::from_iter(["free", "kept", "outdated", "assigned", "held"].into_iter().filter(is_free))
        };
        assert_eq!(removable(Reason::Unused), ["free"]);
        assert_eq!(removable(Reason::Named), ["free", "kept", "outdated"]);
        assert_eq!(removable(Reason::Covered), ["free", "kept", "outdated", "assigned"]);
    }
}
