//! Where Compose refuses, passes or prepares what orch would not. Scripts rely on that, so orch does the same under Compose's name.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use orch_api::client::Client;
use orch_api::control::{PlanView, TaskView};
use orch_api::query::PathQuery;
use orch_api::routes;
use orch_console::exit::{Exit, Failure};
use orch_console::printer;
use orch_console::settings::Settings;
use orch_notice as notice;
use orch_spec::model::{MountSource, MountSpec, StackSpec};
use orch_spec::task::{DesiredTask, TaskState};

use crate::project::stack_file;

/// The time between the start of the last container and the first check of Compose's `--wait`.
const FIRST_POLL_DELAY: Duration = Duration::from_millis(500);

/// Checks the services that `up` starts; `None` = all.
///
/// # Errors
/// For a `start_interval` that would have no effect, and for `volumes_from` of a service that is left out and has no container.
pub(crate) async fn check_up(client: &Client, spec: &StackSpec, services: Option<&BTreeSet<String>>) -> Result<()> {
    let refuse = |text: String| Err(Failure::new(Exit::Failed, text).into());
    for (name, service) in spec.selected(services) {
        if service
            .healthcheck
            .as_ref()
            .is_some_and(|check| check.start_interval.is_some() && check.start_period.is_none())
        {
            return refuse(format!(
                "service {name}: healthcheck.start_interval requires healthcheck.start_period to be set"
            ));
        }
        let sources = service.volumes_from.iter().filter(|from| !from.container).map(|from| &from.source);
        for source in sources.filter(|source| services.is_some_and(|services| !services.contains(*source))) {
            let view = client.call(&routes::STACK, [&spec.name], &()).await.unwrap_or_default();
            let has_container = |task: &TaskView| !task.one_off && !task.status.container.is_empty();
            if !view.tasks.iter().any(|task| task.service == *source && has_container(task)) {
                return refuse(format!("cannot share volume with service {source}: container missing"));
            }
        }
    }
    Ok(())
}

/// Refuses a service that the stack file lacks. With `COMPOSE_PROJECT_NAME`, Compose goes by the containers instead.
pub(crate) fn check_names(settings: &Settings, named: &[String]) -> Result<(), Failure> {
    if stack_file::outline::compose_ignores_errors() {
        return Ok(());
    }
    let Some(file) = stack_file::outline::of(settings).filter(|file| file.error.is_none()) else { return Ok(()) };
    match named.iter().find(|name| !file.services.contains_key(*name)) {
        Some(name) => Err(Failure::new(Exit::Failed, format!("no such service: {name}"))),
        None => Ok(()),
    }
}

/// Fills the empty volumes of the containers that a plan has created, but not started, from their images. Scripts read them before a start.
///
/// A node does that before the first access to a container's files, so one access is enough.
pub(crate) async fn fill_volumes(client: &Client, file: &StackSpec, plan: &PlanView) {
    let view = client.call(&routes::STACK, [&file.name], &()).await.unwrap_or_default();
    let is_filled = |mount: &MountSpec| matches!(mount.source, MountSource::Volume { nocopy: false, .. });
    for operation in &plan.operations {
        let Some(task) = view.tasks.iter().find(|task| task.id == operation.task) else { continue };
        let has_volume = !task.status.anonymous_volumes.is_empty()
            || file.services.get(&task.service).is_some_and(|service| service.volumes.iter().any(is_filled));
        if !has_volume || task.status.state != TaskState::Created {
            continue;
        }
        let root = PathQuery { path: "/".to_owned(), follow: false };
        if let Err(error) = client.call(&routes::STAT_PATH, [&task.status.container], &root).await {
            let name = &task.container_name;
            printer::say(notice::volumes_filled_at_start(&name, &error));
        }
    }
}

/// After `--wait`, looks at these services again when Compose first does. orch's wait may end before a short command has exited.
///
/// # Errors
/// For a container that has failed by then. One that has exited with 0 gets a warning, unless a service waits for that.
pub(crate) async fn check_exits(client: &Client, stack: &str, services: &BTreeSet<String>) -> Result<()> {
    // A replaced container has exited on request, and the status of one that is about to restart is outdated.
    let is_meant = |task: &&TaskView| {
        !task.one_off && task.desired == DesiredTask::Running && !task.again && services.contains(&task.service)
    };
    let mut view = client.call(&routes::STACK, [stack], &()).await?;
    if let Some(started) = view.tasks.iter().filter(is_meant).filter_map(|task| task.status.started_at).max() {
        let age = Duration::from_millis(orch_api::clock::now_ms().saturating_sub(started));
        tokio::time::sleep(FIRST_POLL_DELAY.saturating_sub(age)).await;
        view = client.call(&routes::STACK, [stack], &()).await?;
    }
    for task in view.tasks.iter().filter(is_meant).filter(|task| task.status.state == TaskState::Exited) {
        let name = &task.container_name;
        let may_complete = view.services.iter().any(|it| it.name == task.service && (it.one_shot || it.job.is_some()));
        match task.status.exit_code {
            _ if may_complete || task.status.sleeping => {}
            Some(0) => printer::say(notice::wait_accepts_exit(&name)),
            Some(code) => return Err(Failure::new(Exit::Failed, format!("container {name} exited ({code})")).into()),
            None => {}
        }
    }
    Ok(())
}
