//! Where Compose refuses or passes what orch would not. Scripts go by the exit code, so orch does the same under Compose's name.

use std::collections::BTreeSet;

use anyhow::Result;
use orch_api::client::Client;
use orch_api::routes;
use orch_console::exit::{Exit, Failure};
use orch_spec::model::StackSpec;

use crate::commands::transfer::pull::chosen;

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
