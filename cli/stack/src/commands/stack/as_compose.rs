//! Where Compose refuses or passes what orch would not. Scripts go by the exit code, so orch does the same under Compose's name.

use std::collections::BTreeSet;

use anyhow::Result;
use orch_api::client::Client;
use orch_api::routes;
use orch_console::exit::{Exit, Failure};
use orch_console::printer;
use orch_spec::model::StackSpec;
use orch_spec::task::TaskState;

use crate::commands::transfer::pull::chosen;
use crate::progress::ObservedStack;

/// Checks the services that `up` starts; `None` = all.
///
/// # Errors
/// For a `start_interval` that would have no effect, and for `volumes_from` of a service that is left out and has no container.
pub(super) async fn check_up(client: &Client, spec: &StackSpec, services: Option<&BTreeSet<String>>) -> Result<()> {
    let refuse = |text: String| Err(Failure::new(Exit::Failed, text).into());
    for (name, service) in chosen(spec, services) {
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
            let has_container = |task: &orch_api::control::TaskView| !task.one_off && !task.status.container.is_empty();
            if !view.tasks.iter().any(|task| task.service == *source && has_container(task)) {
                return refuse(format!("cannot share volume with service {source}: container missing"));
            }
        }
    }
    Ok(())
}

/// After `--wait`, names the containers of these services that have exited although no service waits for that. Compose fails for them.
pub(super) fn warn_of_exits(observed: &ObservedStack, services: &BTreeSet<String>) {
    let may_complete = |name: &String| observed.services.get(name).is_some_and(|it| it.one_shot || it.job.is_some());
    for task in observed.tasks.values().filter(|task| !task.one_off && services.contains(&task.service)) {
        if task.status.state == TaskState::Exited && task.status.exit_code == Some(0) && !may_complete(&task.service) {
            let name = &task.container_name;
            printer::message(&format!(
                "warning: container {name} exited (0); orch's --wait accepts that, Compose's fails"
            ));
        }
    }
}
