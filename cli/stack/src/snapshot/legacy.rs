//! `snapshot create --stop` for a leader before 0.5, which cannot stop and start the writers.

use std::collections::BTreeSet;

use anyhow::Result;
use orch_api::client::ClientError;
use orch_api::control::{ServiceView, StackView};
use orch_api::error::ErrorCode;
use orch_api::routes;
use orch_api::snapshot::{SnapshotAction, SnapshotRequest};
use orch_console::exit::{Exit, Failure};
use orch_console::printer;
use orch_notice as notice;
use orch_spec::request::{ActOptions, Action, Change, Effect, Goal, Services};
use orch_spec::task::TaskState;
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::Selected;
use crate::follow::{Follow, change, follow};

/// The exit code of a process that SIGKILL has ended.
const KILLED: i32 = 137;

/// The signals by which a user or a CI system ends a command.
struct Interruptions([Signal; 3]);

impl Interruptions {
    fn new() -> std::io::Result<Self> {
        Ok(Self([signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?, signal(SignalKind::hangup())?]))
    }

    /// Waits for `work`, unless a signal comes first.
    async fn end(&mut self, work: impl Future<Output = Result<()>>) -> Result<()> {
        let [interrupt, terminate, hang_up] = &mut self.0;
        let code = tokio::select! {
            outcome = work => return outcome,
            _ = interrupt.recv() => 130,
            _ = terminate.recv() => 143,
            _ = hang_up.recv() => 129,
        };
        Err(Failure::new(Exit::Code(code), "interrupted; the stopped services are started again").into())
    }
}

/// Takes the snapshot, unless the leader can do all that. Returns whether it has.
pub(super) async fn create_stopped(selected: &Selected<'_>, action: SnapshotAction) -> Result<bool> {
    // A name that is taken must not cost a restart.
    let dry_run = SnapshotRequest { action: action.clone(), dry_run: true };
    let planned = selected.client.call(&routes::SNAPSHOT_WORK, [&selected.stack], &dry_run).await?;
    let planned = planned.result.unwrap_or_default();
    if planned.can_stop_writers {
        return Ok(false);
    }

    create(selected, action, planned.writers).await?;
    Ok(true)
}

/// Stops the services that write to the data, takes the snapshot, and starts them again, also after a failure or a signal. The others
/// go on: they may keep something in memory.
async fn create(selected: &Selected<'_>, action: SnapshotAction, writers: Option<BTreeSet<String>>) -> Result<()> {
    let Some(before) = view(selected).await? else { return selected.create(action).await };
    let mut stopped = running(&before);
    // An older agent does not name them.
    if let Some(writers) = writers {
        stopped.retain(|name| writers.contains(name));
    }
    let mut interruptions = Interruptions::new()?;
    let snapshot = async {
        wait(selected, request(selected, Action::Stop, Goal::Stopped, stopped.clone()).await?).await?;
        warn_of_killed(selected, &stopped).await?;
        selected.create(action).await
    };
    let mut outcome = interruptions.end(snapshot).await;
    for mut wave in start_order(&before) {
        // A client may have exited when its server has stopped.
        let failed = view(selected).await?.as_ref().map(failed_services).unwrap_or_default();
        wave.retain(|name| stopped.contains(name) || failed.contains(name));
        // After a failure or a signal, the rest is started without a wait.
        match request(selected, Action::Start, Goal::Ready, wave).await {
            Ok(started) if outcome.is_ok() => outcome = interruptions.end(wait(selected, started)).await,
            started => outcome = outcome.and(started.map(drop)),
        }
    }
    outcome
}

/// `None`: only the volumes of the stack are left.
async fn view(selected: &Selected<'_>) -> Result<Option<StackView>> {
    match selected.client.call(&routes::STACK, [&selected.stack], &()).await {
        Ok(view) => Ok(Some(view)),
        Err(ClientError::Refused(refusal)) if refusal.code == ErrorCode::NotFound => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn running(view: &StackView) -> BTreeSet<String> {
    let replicas = view.tasks.iter().filter(|task| !task.one_off && task.status.state == TaskState::Running);
    replicas.map(|task| task.service.clone()).collect()
}

fn failed_services(view: &StackView) -> BTreeSet<String> {
    let ended = view.tasks.iter().filter(|task| !task.one_off && task.status.state == TaskState::Exited);
    ended.filter(|task| task.status.exit_code != Some(0)).map(|task| task.service.clone()).collect()
}

/// Names the containers that have not stopped within their grace period.
async fn warn_of_killed(selected: &Selected<'_>, stopped: &BTreeSet<String>) -> Result<()> {
    for task in view(selected).await?.into_iter().flat_map(|view| view.tasks) {
        if !task.one_off && stopped.contains(&task.service) && task.status.exit_code == Some(KILLED) {
            let name = &task.container_name;
            printer::say(notice::killed_before_snapshot(&name));
        }
    }
    Ok(())
}

/// Acts on these services alone. With their dependencies, a start would run a finished seed again.
async fn request(
    selected: &Selected<'_>,
    action: Action,
    goal: Goal,
    services: BTreeSet<String>,
) -> Result<Option<Follow>> {
    if services.is_empty() {
        return Ok(None);
    }
    let effect = Effect::Act(action, ActOptions { no_deps: true, ..ActOptions::default() });
    let change = Change::new(Services::Named(services).into(), effect);
    Ok(change::make(&selected.client, &selected.stack, change, goal).await?.0)
}

async fn wait(selected: &Selected<'_>, request: Option<Follow>) -> Result<()> {
    if let Some(what) = request {
        follow(&selected.client, selected.settings, &what).await?;
    }
    Ok(())
}

/// The services that run, in groups. Each group depends only on earlier ones, also by way of services that have exited.
fn start_order(view: &StackView) -> Vec<BTreeSet<String>> {
    let running = running(view);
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
        waves.push(free.iter().map(|it| &it.name).filter(|name| running.contains(*name)).cloned().collect());
        waiting = rest;
    }
    waves
}
