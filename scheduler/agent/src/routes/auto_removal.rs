//! The end of `run --rm`. Its client gets the exit code before the removal is complete, if only this node's API could show the difference.
//! Requests to that API then wait for the removal.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use orch_engine::config::{ContainerId, MountKind};
use orch_spec::assignment::TaskId;

use crate::record::LocalTask;
use crate::{Shared, burst, local};

/// Longer than any successful removal.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Waits until the client of an exited container may go on: its next command must find the name, ports, addresses and volumes free.
pub(super) async fn before_answer(shared: &Arc<Shared>, container: &ContainerId) {
    let task = TaskId::from(container.0.as_str());
    // One that was restarted may be starting again.
    let is_leaving = |it: &LocalTask| it.auto_remove && it.task.restart_generation == 0;
    let is_anonymous =
        shared.lock().locals.get(&task).is_some_and(|it| is_leaving(it) && local::is_anonymous(&it.task));
    let has_volumes = |info: orch_engine::engine::ContainerInfo| {
        info.config.mounts.iter().any(|mount| matches!(mount.kind, MountKind::Volume { .. }))
    };
    // In a burst the removal is slow, and would delay the requests of other clients.
    if !is_anonymous || shared.engine.inspect(container).is_ok_and(has_volumes) || burst::is_on(shared) {
        return removed(shared, &task).await;
    }
    shared.lock().answered_removals.insert(task.clone());
    let shared = shared.clone();
    tokio::spawn(async move {
        removed(&shared, &task).await;
        shared.lock().answered_removals.remove(&task);
    });
}

/// Waits for the removals that clients take for complete.
pub(crate) async fn finish(shared: &Shared) {
    let tasks = shared.lock().answered_removals.clone();
    for task in &tasks {
        removed(shared, task).await;
    }
}

pub(super) async fn before_request(State(shared): State<Arc<Shared>>, request: Request) -> Request {
    finish(&shared).await;
    request
}

async fn removed(shared: &Shared, task: &TaskId) {
    let mut version = shared.version.subscribe();
    let exists = || shared.lock().locals.get(task).is_some_and(|local| local.auto_remove);
    let removed = async { while exists() && version.changed().await.is_ok() {} };
    let _ = tokio::time::timeout(REMOVAL_TIMEOUT, removed).await;
}
