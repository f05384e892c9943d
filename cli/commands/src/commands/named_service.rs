//! Finds the service that a user names, with or without a stack file at hand.

use anyhow::Result;
use orch_api::client::Client;
use orch_api::control::{ServiceView, StackView};
use orch_api::routes;

use crate::exit::{Exit, Failure};
use crate::settings::Settings;
use crate::stack_file;

/// A service with its stack. The selected stack comes first; without one, the name must be unique, or have its stack in it.
///
/// # Errors
/// When there is none, or several.
pub(super) async fn find(settings: &Settings, client: &Client, name: &str) -> Result<(StackView, ServiceView)> {
    let has_stack =
        settings.project_name.is_some() || !settings.files.is_empty() || stack_file::outline::of(settings).is_some();
    if let Some((stack, name)) = name.split_once('/') {
        return of_stack(client, stack, name).await;
    }
    if !has_stack {
        let found = client.call(&routes::SERVICE, [name], &()).await?.service;
        return of_stack(client, &found.stack, &found.name).await;
    }
    let own = of_stack(client, &stack_file::name(settings)?, name).await;
    // A service of the file that is not deployed must not lead to another stack.
    let is_of_file = || stack_file::outline::of(settings).is_some_and(|file| file.services.contains_key(name));
    if own.is_err()
        && settings.project_name.is_none()
        && !is_of_file()
        && let Ok(other) = client.call(&routes::SERVICE, [name], &()).await
        && other.service.id == name
    {
        return of_stack(client, &other.service.stack, &other.service.name).await;
    }
    own
}

async fn of_stack(client: &Client, stack: &str, name: &str) -> Result<(StackView, ServiceView)> {
    let view = client.call(&routes::STACK, [stack], &()).await?;
    let is_named = |it: &&ServiceView| {
        it.name == name
            || it.id == name
            || view.tasks.iter().any(|task| task.container_name == name && task.service == it.name)
    };
    let Some(service) = view.services.iter().find(is_named).cloned() else {
        let known: Vec<&str> = view.services.iter().map(|it| it.name.as_str()).collect();
        return Err(Failure::new(Exit::Failed, format!("stack {stack} has no service {name}"))
            .hint(format!("its services: {}; write STACK/SERVICE for another stack", known.join(", ")))
            .into());
    };
    Ok((view, service))
}
