//! Where Compose refuses or passes what orch would not. Scripts go by the exit code, so orch does the same under Compose's name.

use std::collections::BTreeSet;

use anyhow::Result;
use orch_api::client::Client;
use orch_api::routes;
use orch_spec::assignment::TaskState;
use orch_spec::model::StackSpec;

use crate::commands::transfer::pull::chosen;
use crate::exit::{Exit, Failure};
use crate::printer;

/// Drops unknown names from `services`, and says whether `pause` or `unpause` has anything left to act on.
///
/// # Errors
/// When a container that is to be paused is paused already.
pub(super) async fn has_work_to_pause(
    client: &Client,
    stack: &str,
    services: &mut Vec<String>,
    pause: bool,
) -> Result<bool> {
    let view = client.call(&routes::STACK, [stack], &()).await?;
    let tasks = || view.tasks.iter().filter(|task| !task.one_off);
    let is_for_all = services.is_empty();
    for name in services.extract_if(.., |name| !tasks().any(|task| task.service == *name)) {
        printer::message(&format!("warning: service {name} has no container"));
    }
    let mut named = tasks().filter(|task| is_for_all || services.contains(&task.service));
    if pause && let Some(task) = named.find(|task| task.status.state == TaskState::Paused) {
        return Err(Failure::new(Exit::Failed, format!("container {} is already paused", task.container_name)).into());
    }
    Ok(is_for_all || !services.is_empty())
}

/// Checks the services that `up` starts; `None` = all.
///
/// # Errors
/// For a `start_interval` that would have no effect, and for `volumes_from` of a service that is left out and has no container.
pub(super) async fn check_up(client: &Client, spec: &StackSpec, services: Option<&BTreeSet<String>>) -> Result<()> {
    let refuse = |text: String| Err(Failure::new(Exit::Failed, text).into());
    for (name, service) in chosen(spec, services) {
        if service.healthcheck.as_ref().is_some_and(|it| it.start_interval.is_some() && it.start_period.is_none()) {
            return refuse(format!(
                "service {name}: healthcheck.start_interval requires healthcheck.start_period to be set"
            ));
        }
        let sources = service.volumes_from.iter().filter(|from| !from.container).map(|from| &from.source);
        for source in sources.filter(|source| services.is_some_and(|services| !services.contains(*source))) {
            let view = client.call(&routes::STACK, [&spec.name], &()).await.unwrap_or_default();
            let has_container = |task: &orch_api::control::TaskView| !task.one_off && !task.status.container.is_empty();
            if !view.tasks.iter().any(|task| task.service == *source && has_container(task)) {
                return refuse(format!("cannot share volume with service {source}: container missing"));
            }
        }
    }
    Ok(())
}
