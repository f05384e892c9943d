//! `snapshot create --stop`: a snapshot of servers that have shut down cleanly.

use std::collections::BTreeSet;

use anyhow::Result;
use orch_api::client::ClientError;
use orch_api::control::{ServiceView, StackView};
use orch_api::error::ErrorCode;
use orch_api::routes;
use orch_api::snapshot::{SnapshotAction, SnapshotRequest};
use orch_console::exit::{Exit, Failure};
use orch_spec::request::{ActOptions, Action, Change, Effect, Goal, Services};
use orch_spec::task::TaskState;

use super::Selected;
use crate::commands::stack::change;
use crate::commands::stack::follow::follow;

/// Stops the services that run, takes the snapshot, and starts them again, also after a failure or Ctrl-C.
pub(super) async fn create(selected: &Selected<'_>, action: SnapshotAction) -> Result<()> {
    let Selected { client, stack, .. } = selected;
    // A name that is taken must not cost a restart.
    let dry_run = SnapshotRequest { action: action.clone(), dry_run: true };
    client.call(&routes::SNAPSHOT_WORK, [stack], &dry_run).await?;
    let waves = match client.call(&routes::STACK, [stack], &()).await {
        Ok(view) => start_order(&view),
        // Only its volumes are left.
        Err(ClientError::Refused(refusal)) if refusal.code == ErrorCode::NotFound => Vec::new(),
        Err(error) => return Err(error.into()),
    };
    let snapshot = async {
        act(selected, Action::Stop, Goal::Stopped, waves.iter().flatten().cloned().collect()).await?;
        selected.create(action).await
    };
    let mut outcome = tokio::select! {
        outcome = snapshot => outcome,
        Ok(()) = tokio::signal::ctrl_c() => Err(Failure::new(Exit::Code(130), "interrupted").into()),
    };
    for wave in waves {
        let started = act(selected, Action::Start, Goal::Ready, wave).await;
        outcome = outcome.and(started);
    }
    outcome
}

/// Acts on these services alone. With their dependencies, a start would run a finished seed again.
async fn act(selected: &Selected<'_>, action: Action, goal: Goal, services: BTreeSet<String>) -> Result<()> {
    if services.is_empty() {
        return Ok(());
    }
    let effect = Effect::Act(action, ActOptions { no_deps: true, ..ActOptions::default() });
    let change = Change::new(Services::Named(services).into(), effect);
    if let (Some(what), _) = change::make(&selected.client, &selected.stack, change, goal).await? {
        follow(&selected.client, selected.settings, &what).await?;
    }
    Ok(())
}

/// The services that run, in groups. Each group depends only on earlier ones, also by way of services that have exited.
fn start_order(view: &StackView) -> Vec<BTreeSet<String>> {
    let replicas = view.tasks.iter().filter(|task| !task.one_off && task.status.state == TaskState::Running);
    let running = BTreeSet::from_iter(replicas.map(|task| &task.service));
    let mut waiting = Vec::from_iter(&view.services);
    let mut waves = Vec::new();
    while !waiting.is_empty() {
        let names = BTreeSet::from_iter(waiting.iter().map(|it| &it.name));
        let (mut free, mut rest): (Vec<&ServiceView>, Vec<&ServiceView>) =
            waiting.iter().partition(|it| it.depends_on.iter().all(|needed| !names.contains(needed)));
        // Services of different versions of the file may form a circle.
        if free.is_empty() {
            free.append(&mut rest);
        }
        waves.push(free.iter().map(|it| &it.name).filter(|name| running.contains(name)).cloned().collect());
        waiting = rest;
    }
    waves
}
