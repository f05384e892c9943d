//! Projects that Docker Compose has made on orch's socket: standalone containers and networks with its labels. `up` takes them over.

use anyhow::Result;
use orch_api::client::{Client, ClientError};
use orch_api::control::ApplyRequest;
use orch_api::error::ErrorCode;
use orch_api::node::{ContainerView, StopRequest};
use orch_api::query::{ContainerListQuery, ContainerRemovalQuery};
use orch_api::routes;

use crate::exit::{Exit, Failure};
use crate::printer;

const PROJECT: &str = "com.docker.compose.project";
/// The addresses of a removed container are released shortly after the answer to its removal.
const RELEASE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);
const RELEASE_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(10);

/// The containers of a project, the newest first, which is an order in which they can stop.
async fn containers(client: &Client, project: &str) -> Result<Vec<ContainerView>, ClientError> {
    let mut views = client.call(&routes::CONTAINERS, [], &ContainerListQuery { all: true }).await?;
    views.retain(|view| view.stack.is_empty() && view.labels.get(PROJECT).is_some_and(|name| name == project));
    Ok(views)
}

/// Says so if Compose runs a project of this name.
pub(super) async fn mention(client: &Client, project: &str) {
    if containers(client, project).await.is_ok_and(|views| !views.is_empty()) {
        printer::message(&format!(
            "note: Docker Compose has made the project {project} on orch's socket; it takes it down, or `orch up` takes it over"
        ));
    }
}

/// Removes the containers and networks of Compose's project if they are why `request` was refused; its volumes stay for the stack.
/// Returns whether there were any.
///
/// # Errors
/// When the stack would not replace all of the project, or would not get all of its data.
pub(super) async fn take_over(client: &Client, request: &ApplyRequest, refusal: &anyhow::Error) -> Result<bool> {
    let project = &request.spec.name;
    let Some(ClientError::Refused(refusal)) = refusal.downcast_ref() else { return Ok(false) };
    if refusal.code != ErrorCode::Conflict {
        return Ok(false);
    }
    let mut networks = client.call(&routes::NETWORKS, [], &()).await.unwrap_or_default();
    networks.retain(|network| network.stack.is_empty() && network.labels.get(PROJECT) == Some(project));
    let is_in_the_way = |name: &String| request.spec.networks.values().any(|own| own.name == *name && !own.external);
    if !networks.iter().any(|network| is_in_the_way(&network.name)) {
        return Ok(false);
    }
    let containers = containers(client, project).await?;
    check(client, request, &containers).await?;
    printer::message(&format!(
        "taking over the project {project} from Docker Compose: its containers are recreated, its volumes stay"
    ));
    for view in &containers {
        client
            .call(&routes::STOP_CONTAINER, [&view.id], &StopRequest { timeout: request.options.timeout, signal: None })
            .await?;
        client
            .call(&routes::REMOVE_CONTAINER, [&view.id], &ContainerRemovalQuery { force: false, volumes: false })
            .await
            .or_else(gone)?;
    }
    let deadline = tokio::time::Instant::now() + RELEASE_TIMEOUT;
    for network in networks.iter().filter(|network| is_in_the_way(&network.name)) {
        while let Err(error) = client.call(&routes::REMOVE_NETWORK, [&network.name], &()).await {
            if tokio::time::Instant::now() > deadline {
                return Err(error.into());
            }
            tokio::time::sleep(RELEASE_POLL_INTERVAL).await;
        }
        while client.call(&routes::NETWORK, [&network.name], &()).await.is_ok()
            && tokio::time::Instant::now() < deadline
        {
            tokio::time::sleep(RELEASE_POLL_INTERVAL).await;
        }
    }
    Ok(true)
}

/// A container of `run --rm` is gone after its stop.
fn gone(error: ClientError) -> Result<(), ClientError> {
    if matches!(&error, ClientError::Refused(detail) if detail.code == ErrorCode::NotFound) {
        Ok(())
    } else {
        Err(error)
    }
}

/// Refuses before anything is removed.
async fn check(client: &Client, request: &ApplyRequest, containers: &[ContainerView]) -> Result<()> {
    let (spec, options) = (&request.spec, &request.options);
    let refused = |why: String, hint: &str| {
        Err(Failure::new(Exit::Failed, format!("Docker Compose has made the project {}, and {why}", spec.name))
            .hint(hint)
            .into())
    };
    if !containers.is_empty() && (!options.services.is_empty() || options.no_recreate) {
        return refused(
            "only all of it can be taken over".to_owned(),
            "run `orch up` without names of services and --no-recreate",
        );
    }
    let is_replaced = |view: &&ContainerView| {
        view.labels.get("com.docker.compose.service").is_some_and(|name| spec.services.contains_key(name))
    };
    if let Some(view) = containers.iter().find(|view| !is_replaced(view)).filter(|_| !options.remove_orphans) {
        let hint = "switch its profile on, or remove it with --remove-orphans";
        return refused(format!("the stack has no service for its container {}", view.name), hint);
    }
    let volumes = client.call(&routes::NODE_VOLUMES, [], &()).await?;
    let anonymous =
        |view: &ContainerView| volumes.iter().find(|volume| volume.anonymous && view.volumes.contains(&volume.name));
    if let Some((view, volume)) =
        containers.iter().find_map(|view| Some((view, anonymous(view)?))).filter(|_| !options.renew_anonymous_volumes)
    {
        let hint = "`orch up -V` starts with empty ones and keeps the old; `orch volume export` and `import` copy one into a named volume";
        return refused(format!("a new {} would not get its anonymous volume {}", view.name, volume.name), hint);
    }
    Ok(())
}
