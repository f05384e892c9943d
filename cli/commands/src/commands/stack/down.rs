//! `down`.

use std::collections::BTreeSet;

use anyhow::Result;
use orch_api::client::{ClientError, escape};
use orch_api::control::{ApplyResponse, DownRequest, ServiceView, StackView};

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
    let view: Option<StackView> = match client.get(&format!("/v1/stacks/{}", escape(&stack))).await {
        Ok(view) => Some(view),
        // An earlier `down` may have kept its volumes, or a network that other containers used.
        Err(ClientError::Refused(e)) if e.code == "not_found" => None,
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
    let response: ApplyResponse = match client.post(&format!("/v1/stacks/{}/down", escape(&stack)), &request).await {
        Ok(response) => response,
        Err(ClientError::Refused(e)) if e.code == "not_found" && view.is_none() => {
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
                let path = format!("/v1/image?name={}", escape(&image));
                match client.delete::<serde_json::Value>(&path).await {
                    Ok(_) => printer::message(&format!("image {image}  Removed")),
                    Err(e) => printer::message(&format!("warning: image {image} was not removed: {e}")),
                }
            }
        }
        Some(other) => return Err(Failure::usage(format!("--rmi {other}: use `all` or `local`")).into()),
    }
    Ok(Exit::Done)
}
