//! `down`.

use std::collections::BTreeSet;

use anyhow::Result;
use orch_api::client::ClientError;
use orch_api::control::{DownRequest, ServiceView};
use orch_api::error::ErrorCode;
use orch_api::query::ImageRemovalQuery;
use orch_api::routes;

use super::follow::{Follow, follow};
use crate::args::Down;
use crate::exit::{Exit, Failure};
use crate::progress::DesiredState;
use crate::settings::Settings;
use crate::{connect, printer, stack_file};

/// Removes a stack and waits until it is gone.
pub(crate) async fn run(settings: &Settings, args: Down) -> Result<Exit> {
    let stack = stack_file::name(settings)?;
    let nothing = || printer::message(&format!("warning: nothing to remove for stack {stack}"));
    let Some(client) = connect::connect_existing(settings)? else {
        nothing();
        return Ok(Exit::Done);
    };
    let view = match client.call(&routes::STACK, [&stack], &()).await {
        Ok(view) => Some(view),
        // An earlier `down` may have kept its volumes, or a network that other containers used.
        Err(ClientError::Refused(e)) if e.code == ErrorCode::NotFound => None,
        Err(e) => return Err(e.into()),
    };
    // `local`: images that have their name from the service, because the file gives them none.
    let is_local = |service: &ServiceView| service.image == format!("{stack}-{}", service.name);
    let is_removed = |service: &&ServiceView| args.rmi.as_deref() != Some("local") || is_local(service);
    let services = view.iter().flat_map(|view| &view.services);
    let images: BTreeSet<String> = services.filter(is_removed).map(|service| service.image.clone()).collect();
    let request = DownRequest {
        volumes: args.volumes,
        services: args.services.clone(),
        timeout: args.timeout,
        // `down` of the whole stack always removes orphans.
        remove_orphans: args.remove_orphans || settings.remove_orphans || args.services.is_empty(),
    };
    if settings.dry_run {
        let containers = view.map_or(0, |view| view.tasks.len());
        printer::message(&format!("would remove {containers} containers of stack {stack}"));
        return Ok(Exit::Done);
    }
    let response = match client.call(&routes::REMOVE_STACK, [&stack], &request).await {
        Ok(response) => response,
        Err(ClientError::Refused(e)) if e.code == ErrorCode::NotFound && view.is_none() => {
            nothing();
            return Ok(Exit::Done);
        }
        Err(e) => return Err(e.into()),
    };
    response.warnings.iter().for_each(|w| printer::message(&format!("warning: {w}")));
    let (services, desired) = if args.services.is_empty() {
        (None, DesiredState::StackRemoved)
    } else {
        (Some(args.services.into_iter().collect()), DesiredState::Removed)
    };
    follow(
        &client,
        settings,
        &Follow { stack: &stack, services, desired, timeout: None, show_logs: false, plan: None, since: None },
    )
    .await?;
    match args.rmi.as_deref() {
        None => {}
        Some("all" | "local") => {
            for image in images {
                let query = ImageRemovalQuery { name: image.clone(), force: false };
                match client.call(&routes::REMOVE_IMAGE, [], &query).await {
                    Ok(_) => printer::message(&format!("image {image}  Removed")),
                    Err(e) => printer::message(&format!("warning: image {image} was not removed: {e}")),
                }
            }
        }
        Some(other) => return Err(Failure::usage(format!("--rmi {other}: use `all` or `local`")).into()),
    }
    Ok(Exit::Done)
}
