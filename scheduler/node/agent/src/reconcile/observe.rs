//! Reads the state of containers, sandboxes, networks and volumes from the engine and netd into the agent's state.

use std::collections::BTreeMap;
use std::sync::Arc;

use orch_engine::config::{ContainerId, MountKind};
use orch_engine::container::Phase;
use orch_engine::engine::{ContainerInfo, Engine};
use orch_netd::Netd;
use orch_spec::id::{NetworkName, TaskId};
use orch_spec::ready::Ready;
use orch_spec::task::{DesiredTask, Health};
use serde::Deserialize;

use crate::health::Probe;
use crate::reconcile::unrecorded;
use crate::state::State;
use crate::state::lower::{CallerData, is_anonymous_volume, label};
use crate::state::record::Records;
use crate::state::task::{ContainerState, ObservedContainer};
use crate::{Shared, now_ms};

/// Builds the state of a new agent from its records, the engine and netd.
pub(crate) fn adopt(engine: &Engine, netd: &Netd, records: &Records) -> State {
    let mut state = State::default();
    let (task_records, locals, bad) = records.read();
    for path in bad {
        tracing::warn!(path = %path.display(), "cannot read a record");
    }

    state.locals = locals;
    let sandboxes = netd.sandboxes();
    unrecorded::adopt(&engine.list(), &sandboxes, records, &mut state.locals);

    // Includes tasks without a container, so that the first plan also removes records of containers that were removed just before the
    // previous agent exited.
    for id in task_records.keys() {
        state.observed.tasks.entry(id.clone()).or_default();
    }

    for info in engine.list() {
        let Some(id) = info.config.labels.get(label::TASK).cloned().map(TaskId::from) else { continue };
        let seen = state.observed.tasks.entry(id.clone()).or_default();
        seen.record = task_records.get(&id).cloned().unwrap_or_default();
        seen.saved = seen.record.clone();
        seen.container = observed(&info);
        seen.cluster = info.config.labels.get(label::CLUSTER).cloned().unwrap_or_default();

        let started_at = seen.container.as_ref().and_then(|container| container.started_at);
        seen.record.settle_begun_start(started_at);
        if checks(&info).is_some() {
            let known = seen.record.health.filter(|known| known.started_at == started_at);
            seen.health = known.map_or(Health::Starting, |known| known.health);
        }
    }

    // A container that was run with `--rm` runs once: without a container, only its record is left.
    for (id, local) in &mut state.locals {
        let seen = state.observed.tasks.entry(id.clone()).or_default();
        if local.auto_remove && seen.container.is_none() {
            local.task.desired = DesiredTask::Removed;
        }
    }

    for sandbox in sandboxes {
        let seen = state.observed.tasks.entry(TaskId::from(sandbox.config.id.0.clone())).or_default();
        seen.sandbox = true;
        seen.attached = sandbox.endpoints.into_iter().map(|endpoint| NetworkName(endpoint.network.0)).collect();
    }

    for network in &netd.networks() {
        state.observed.add_network(network);
    }
    state.observed.volumes = engine.volumes().list().unwrap_or_default().into_iter().map(|v| v.name).collect();
    state
}

/// An engine container as observed; `None` for one that is being removed.
pub(crate) fn observed(info: &ContainerInfo) -> Option<ObservedContainer> {
    let state = match info.state.phase {
        Phase::Created => ContainerState::Created,
        Phase::Running => ContainerState::Running,
        Phase::Paused => ContainerState::Paused,
        Phase::Exited => ContainerState::Exited,
        Phase::Removing => return None,
    };

    let created = CallerData::deserialize(&info.config.caller).unwrap_or_default().created_at;
    let millis = |nanos: Option<i64>| nanos.and_then(|n| u64::try_from(n / 1_000_000).ok());
    let mounts = info.config.mounts.iter();
    let anonymous =
        mounts.filter(|mount| matches!(&mount.kind, MountKind::Volume { name, .. } if is_anonymous_volume(name)));

    Some(ObservedContainer {
        id: info.config.id.clone(),
        name: info.config.name.clone(),
        state,
        pid: (info.state.pid > 0).then_some(info.state.pid),
        exit_code: info.state.exit_code,
        oom_killed: info.state.oom_killed,
        lost: info.state.lost,
        created_at: millis(Some(created)).unwrap_or(0),
        started_at: millis(info.state.started_at),
        finished_at: millis(info.state.finished_at),
        image_id: info.config.image_id.clone(),
        anonymous_volumes: anonymous.map(|mount| mount.target.clone()).collect(),
    })
}

/// The readiness condition and the health probe of a container; `None` if it has neither.
pub(crate) fn checks(info: &ContainerInfo) -> Option<(Option<Ready>, Option<Probe>)> {
    let data = CallerData::deserialize(&info.config.caller).unwrap_or_default();
    let probe = data.healthcheck.as_ref().and_then(Probe::new);
    (data.ready.is_some() || probe.is_some()).then_some((data.ready, probe))
}

/// Updates the state from one container in the engine.
pub(crate) fn refresh(shared: &Arc<Shared>, container: &ContainerId) {
    let turn = shared.observing.lock();
    let info = shared.engine.inspect(container).ok();
    let mut state = shared.lock();
    let task = match &info {
        Some(info) => info.config.labels.get(label::TASK).cloned().map(TaskId::from),
        None => state.task_of(container).cloned(),
    };
    if let Some(task) = task {
        update(&mut state, &task, container, info.as_ref());
    }
    drop(state);
    drop(turn);

    // A standalone container may have filled a blank volume.
    for mount in info.iter().filter(|info| info.state.phase == Phase::Exited).flat_map(|info| &info.config.mounts) {
        if let MountKind::Volume { name, .. } = &mount.kind
            && shared.lock().observed.copies.get(name).is_none_or(|copy| copy.stamp().is_none())
        {
            crate::resources::copies::refresh(shared, name);
        }
    }
    shared.touch();
}

/// Updates the state from all containers in the engine.
pub(crate) fn refresh_all(shared: &Arc<Shared>) {
    let turn = shared.observing.lock();
    let infos: BTreeMap<ContainerId, ContainerInfo> =
        shared.engine.list().into_iter().map(|i| (i.config.id.clone(), i)).collect();

    let mut state = shared.lock();
    let known: Vec<(TaskId, ContainerId)> = state
        .observed
        .tasks
        .iter()
        .filter_map(|(id, t)| Some((id.clone(), t.container.as_ref()?.id.clone())))
        .collect();
    for (task, container) in known {
        update(&mut state, &task, &container, infos.get(&container));
    }

    for info in infos.values() {
        if let Some(task) = info.config.labels.get(label::TASK).cloned().map(TaskId::from) {
            update(&mut state, &task, &info.config.id, Some(info));
        }
    }

    drop(state);
    drop(turn);
    shared.touch();
}

/// Stores one observation of a container; `info` is `None` if it no longer exists. An exit counts for the restart back-off, and its code is
/// kept for waiting requests.
fn update(state: &mut State, task: &TaskId, container: &ContainerId, info: Option<&ContainerInfo>) {
    let new = info.and_then(observed);
    let Some(info) = info else {
        if let Some(seen) = state.observed.tasks.get_mut(task)
            && seen.container.as_ref().is_some_and(|c| c.id == *container)
        {
            seen.health = Health::None;
            state.set_container(task, None, now_ms());
        }
        return;
    };

    state.observed.tasks.entry(task.clone()).or_default().cluster =
        info.config.labels.get(label::CLUSTER).cloned().unwrap_or_default();
    let old = state.set_container(task, new.clone(), now_ms());
    let Some(seen) = state.observed.tasks.get_mut(task) else { return };

    let has_exited = new.as_ref().is_some_and(|new| {
        new.state == ContainerState::Exited
            && old.as_ref().is_none_or(|old| old.state != ContainerState::Exited || old.finished_at != new.finished_at)
    });
    if has_exited && let Some(new) = &new {
        // A start that has failed keeps the start time of the run before it, and must not count as that long run.
        let has_run = old.is_none_or(|old| old.state != ContainerState::Exited || old.started_at != new.started_at);
        let started_at = if has_run { new.started_at } else { new.finished_at };
        seen.record.note_exit(started_at.unwrap_or(0), new.finished_at.unwrap_or(0));
        seen.health = Health::None;
        state.keep_exit(&new.id, new.exit_code.unwrap_or(0));
        return;
    }

    // Set at once: requests that wait for a healthy container would take `None` as "has no health check".
    let runs = new.as_ref().is_some_and(|c| c.state == ContainerState::Running);
    if runs && seen.health == Health::None && checks(info).is_some() {
        seen.health = Health::Starting;
    }
}
