//! A change by the routes of orch 0.2.0, whose requests name their services. The client has to resolve the selection itself.

use orch_notice::{self as notice, Notice};
use orch_spec::request::{
    Action, Change, Deployed, DeployedService, DownOptions, Effect, Goal, Precondition, Selected, Services,
};
use orch_spec::task::TaskState;

use super::Watch;
use crate::client::request::Expectation;
use crate::client::{Client, ClientError};
use crate::routes;
use crate::routes::query::VolumeRemovalQuery;
use crate::stack::change::{ChangeResponse, RequestLine};
use crate::stack::control::{
    ActRequest, ApplyResponse, DownRequest, OperationAction, OperationView, StackView, TaskView, VolumeView,
};
use crate::stack::snapshot::RenewRequest;
use crate::wire::error::{ErrorCode, ErrorDetail, Reason};

/// The time to live that a check of it leaves, milliseconds: that of `orch ci`.
const TTL_MS: u64 = 15_000;

fn is_not_found(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused(detail) if detail.code == ErrorCode::NotFound)
}

pub(in crate::client::request) async fn change(
    client: &Client,
    stack: &str,
    change: &Change,
    dry_run: bool,
) -> Result<ChangeResponse, ClientError> {
    let view = match client.call(&routes::STACK, [stack], &()).await {
        Err(error) if is_not_found(&error) && matches!(change.effect, Effect::Down(_)) => StackView::default(),
        view => view?,
    };
    let mut volumes = client.call(&routes::VOLUMES, [], &()).await?;
    volumes.retain(|volume| volume.stack == stack);
    let selected = change.selection.resolve(&change.effect, &deployed(stack, &view, &volumes)).map_err(|fault| {
        let detail = |code| ErrorDetail::new(code, fault.to_string()).with_hint(fault.hint());
        if fault.is_of_file() {
            detail(ErrorCode::Invalid).with_reason(Reason::InvalidFile)
        } else {
            detail(ErrorCode::Conflict)
        }
    })?;
    let is_unknown = |name: &&String| {
        !view.services.iter().any(|it| it.name == **name) && !view.tasks.iter().any(|it| it.service == **name)
    };
    if let Some(name) = selected.services.iter().find(is_unknown).filter(|_| !view.name.is_empty()) {
        return Err(ErrorDetail::new(ErrorCode::NotFound, format!("no such service: {name}")).into());
    }
    let ids = match &change.selection.services {
        Services::Tasks(ids) => ids.iter().cloned().collect(),
        _ => Vec::new(),
    };
    let is_selected = |task: &&TaskView| ids.contains(&task.id) || selected.services.contains(&task.service);
    let tasks: Vec<&TaskView> = view.tasks.iter().filter(is_selected).collect();
    check(client, stack, &change.precondition, &tasks).await?;

    let mut notes = selected.notes.clone();
    let applied = match &change.effect {
        Effect::Down(_) if dry_run => {
            let volumes = selected.volumes.iter().map(|name| removal(format!("volume {name}"), ""));
            Some(planned(tasks.iter().map(|task| container_removal(task)).chain(volumes)))
        }
        Effect::Down(options) => down(client, stack, &view, (&selected, &volumes), options, &mut notes).await?,
        Effect::Act(action, options) => {
            let runs = |task: &&TaskView| matches!(task.status.state, TaskState::Running | TaskState::Paused);
            if let (Some(task), false) = (tasks.first(), ids.is_empty()) {
                check_task(task, *action, runs(task), options.stop)?;
            }
            let applies = |task: &&&TaskView| match action {
                Action::Start => !runs(task),
                Action::Restart => true,
                Action::Stop | Action::Kill | Action::Pause => runs(task),
                Action::Unpause => task.status.state == TaskState::Paused,
                Action::Remove => options.stop || !runs(task),
            };
            let changed = tasks.iter().filter(|task| !task.one_off).filter(applies);
            let request = ActRequest {
                services: selected.services.iter().filter(|_| !selected.is_whole).cloned().collect(),
                tasks: ids.clone(),
                action: *action,
                timeout: options.timeout,
                signal: options.signal.clone(),
                no_deps: options.no_deps,
                remove_volumes: options.remove_volumes,
                stop: options.stop,
                implicit: change.selection.services == Services::All,
            };
            Some(if dry_run {
                planned(changed.map(|task| OperationView { action: (*action).into(), ..container_removal(task) }))
            } else if selected.services.is_empty() && ids.is_empty() {
                ApplyResponse::default()
            } else {
                client.call(&routes::ACT_ON_STACK, [stack], &request).await?
            })
        }
        Effect::Wait { .. } => Some(ApplyResponse::default()),
    };
    let services = applied.as_ref().map(|_| selected.services.into_iter().collect());
    let mut applied = applied.unwrap_or_default();
    applied.warnings.extend(selected.warnings);
    Ok(ChangeResponse {
        applied,
        services,
        is_whole: selected.is_whole,
        notes,
        images: selected.images.into_iter().collect(),
        ending: Vec::new(),
    })
}

fn deployed<'a>(name: &'a str, view: &'a StackView, volumes: &'a [VolumeView]) -> Deployed<'a> {
    let services = view.services.iter().map(|service| {
        let of_file = service.job.as_ref().and_then(|job| job.run.as_ref()).map_or(&service.name, |run| &run.job);
        let (has_profiles, is_orphan) = (!service.profiles.is_empty(), service.orphan);
        (
            service.name.as_str(),
            DeployedService { of_file, image: &service.image, has_profiles, is_orphan, is_vacant: false },
        )
    });
    Deployed {
        name,
        services: services.collect(),
        with_tasks: view.tasks.iter().map(|task| task.service.as_str()).collect(),
        volumes: volumes.iter().map(|volume| (volume.name.as_str(), volume.key.as_str())).collect(),
        ..Deployed::default()
    }
}

fn conflict(task: &TaskView, what: &str) -> ErrorDetail {
    ErrorDetail::new(ErrorCode::Conflict, format!("container {} is {what}", task.container_name))
}

async fn check(client: &Client, stack: &str, wanted: &Precondition, tasks: &[&TaskView]) -> Result<(), ClientError> {
    if wanted.expiring_since.is_some() {
        let request = RenewRequest { ttl_ms: TTL_MS, since: wanted.expiring_since };
        client.call(&routes::RENEW_STACK, [stack], &request).await?;
    }
    let paused = tasks.iter().find(|task| wanted.is_not_paused && task.status.state == TaskState::Paused);
    paused.map_or(Ok(()), |task| Err(conflict(task, "already paused").into()))
}

fn check_task(task: &TaskView, action: Action, runs: bool, is_forced: bool) -> Result<(), ErrorDetail> {
    match action {
        Action::Remove if runs && !is_forced => {
            Err(conflict(task, "running").with_hint("stop it first, or use `rm -f`"))
        }
        Action::Pause | Action::Kill if !runs && task.status.state != TaskState::Stopping => {
            Err(conflict(task, "not running"))
        }
        _ => Ok(()),
    }
}

fn removal(resource: String, task: &str) -> OperationView {
    OperationView { action: OperationAction::Remove, resource, task: task.to_owned(), ..OperationView::default() }
}

fn container_removal(task: &TaskView) -> OperationView {
    removal(format!("container {}", task.container_name), &task.id)
}

fn planned(operations: impl Iterator<Item = OperationView>) -> ApplyResponse {
    let mut response = ApplyResponse::default();
    response.plan.operations = operations.collect();
    response
}

/// A request takes either all volumes of the stack or none, so a `down` may need several. `None` = nothing of the stack exists.
async fn down(
    client: &Client,
    stack: &str,
    view: &StackView,
    (selected, volumes): (&Selected, &[VolumeView]),
    options: &DownOptions,
    notes: &mut Vec<Notice>,
) -> Result<Option<ApplyResponse>, ClientError> {
    let request = |services, volumes| DownRequest { volumes, services, timeout: options.timeout, remove_orphans: true };
    let takes_all = selected.keep_volumes.is_empty() && selected.volumes.len() == volumes.len();
    let asked: Vec<String> = selected.services.difference(&selected.keep_volumes).cloned().collect();
    let mut requests = Vec::new();
    if selected.is_whole && (takes_all || !options.volumes) {
        requests.push(request(Vec::new(), options.volumes));
    } else {
        requests.extend((!asked.is_empty()).then(|| request(asked, options.volumes)));
        let others: Vec<String> = selected.keep_volumes.iter().filter(|_| !selected.is_whole).cloned().collect();
        requests.extend((selected.is_whole || !others.is_empty()).then(|| request(others, false)));
    }
    let mut applied = (!view.name.is_empty() || !selected.volumes.is_empty()).then(ApplyResponse::default);
    for request in requests {
        let response = match client.call(&routes::REMOVE_STACK, [stack], &request).await {
            Err(error) if is_not_found(&error) && view.name.is_empty() => continue,
            response => response?,
        };
        applied.get_or_insert_default().warnings.extend(response.warnings);
        if !selected.volumes.is_empty() {
            let services = Services::of(&request.services);
            let applied = ApplyResponse::default();
            let expected = Expectation { stack: stack.to_owned(), services, goal: Goal::Removed, applied };
            let mut watch = Watch::default();
            while let RequestLine::Progress(_) = watch.next(client, &expected).await? {}
        }
    }
    for name in &selected.volumes {
        remove_volume(client, name, notes).await?;
    }
    Ok(applied)
}

/// Removes a volume that has not gone with its stack.
async fn remove_volume(client: &Client, name: &str, notes: &mut Vec<Notice>) -> Result<(), ClientError> {
    match client.call(&routes::VOLUME, [name], &()).await {
        Ok(volume) if volume.declared || !volume.users.is_empty() => {
            notes.push(notice::volume_kept(&name, &" for another service"));
            return Ok(());
        }
        Ok(volume) if volume.removing => return Ok(()),
        Ok(_) => drop(client.call(&routes::REMOVE_VOLUME, [name], &()).await?),
        Err(error) if is_not_found(&error) => {}
        Err(error) => return Err(error),
    }
    // One of `--all-resources` on a single host does not go with its record.
    let copy = client.call(&routes::NODE_VOLUME, [name], &()).await;
    if copy.is_ok_and(|it| it.stamp.is_none() && it.used_by.is_empty())
        && !client.call(&routes::CLUSTER, [], &()).await?.open
    {
        client.call(&routes::REMOVE_NODE_VOLUME, [name], &VolumeRemovalQuery::default()).await?;
    }
    Ok(())
}
