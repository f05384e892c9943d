//! `down`.

use std::collections::BTreeSet;

use anyhow::Result;
use orch_api::client::{Client, ClientError};
use orch_api::control::{DownRequest, ServiceView, StackView};
use orch_api::error::ErrorCode;
use orch_api::query::ImageRemovalQuery;
use orch_api::routes;

use super::follow::{Follow, follow};
use super::scope::Scope;
use crate::args::Down;
use crate::exit::{Exit, Failure};
use crate::progress::DesiredState;
use crate::settings::Settings;
use crate::stack_file::Profiles;
use crate::{connect, printer, stack_file};

/// Removes a stack and waits until it is gone.
pub(crate) async fn run(settings: &Settings, args: Down) -> Result<Exit> {
    if let Some(other) = args.rmi.as_deref().filter(|which| !matches!(*which, "all" | "local")) {
        return Err(Failure::usage(format!("--rmi {other}: use `all` or `local`")).into());
    }
    let stack = stack_file::name(settings)?;
    let profiles = if args.services.is_empty() { stack_file::profiles(settings)? } else { None };
    let nothing = || printer::message(&format!("warning: nothing to remove for stack {stack}"));
    let Some(client) = connect::connect_existing(settings)? else {
        nothing();
        return Ok(Exit::Done);
    };
    let view = match client.call(&routes::STACK, [&stack], &()).await {
        Ok(view) => view,
        // An earlier `down` may have kept its volumes, or a network that other containers used.
        Err(ClientError::Refused(e)) if e.code == ErrorCode::NotFound => StackView::default(),
        Err(e) => return Err(e.into()),
    };
    let remove_orphans = args.remove_orphans || settings.remove_orphans;
    let mut scope = Scope::new(&args.services, &view, profiles.as_ref());
    if let (Scope::Only(names), Some(profiles)) = (&mut scope, profiles.as_ref().filter(|_| remove_orphans)) {
        let is_orphan = |it: &&ServiceView| !profiles.on.contains(&it.name) && !profiles.off.contains(&it.name);
        let orphans = view.services.iter().filter(is_orphan).filter(|it| it.orphan || it.job.is_none());
        names.extend(orphans.map(|service| service.name.clone()));
    }
    let is_chosen = |name: &String| !matches!(&scope, Scope::Only(names) if !names.contains(name));
    if settings.dry_run {
        let containers = view.tasks.iter().filter(|task| is_chosen(&task.service)).count();
        printer::message(&format!("would remove {containers} containers of stack {stack}"));
        return Ok(Exit::Done);
    }
    let request = |services: Vec<String>, volumes| {
        // `down` of the whole stack always removes orphans.
        let remove_orphans = remove_orphans || services.is_empty();
        DownRequest { volumes, services, timeout: args.timeout, remove_orphans }
    };
    // A request for the whole stack would also take the volumes of services whose profile is off.
    let profiles = profiles.filter(|_| args.volumes);
    let deployed: Vec<String> = view.services.iter().map(|service| service.name.clone()).collect();
    let requests = match &scope {
        Scope::Only(names) if names.is_empty() => Vec::new(),
        Scope::Only(names) => vec![request(names.clone(), args.volumes)],
        Scope::Whole if profiles.is_none() || deployed.is_empty() => {
            vec![request(Vec::new(), args.volumes && profiles.is_none())]
        }
        Scope::Whole => vec![request(deployed, true), request(Vec::new(), false)],
    };
    let mut is_removed = false;
    for request in requests {
        is_removed |= remove(settings, &client, &stack, request, !view.name.is_empty()).await?;
    }
    if let Some(profiles) = &profiles {
        is_removed |= remove_volumes(&client, &stack, profiles).await?;
    }
    if !is_removed {
        nothing();
    }
    if let Some(which) = &args.rmi {
        // `local`: images that have their name from the service, because the file gives them none.
        let is_wanted = |it: &&ServiceView| which == "all" || it.image == format!("{stack}-{}", it.name);
        let services = view.services.iter().filter(|service| is_chosen(&service.name)).filter(is_wanted);
        remove_images(&client, services.map(|service| &service.image).collect()).await;
    }
    Ok(Exit::Done)
}

/// Sends a request and waits for its end. Returns whether there was anything to remove.
async fn remove(settings: &Settings, client: &Client, stack: &str, request: DownRequest, exists: bool) -> Result<bool> {
    let response = match client.call(&routes::REMOVE_STACK, [stack], &request).await {
        Ok(response) => response,
        Err(ClientError::Refused(e)) if e.code == ErrorCode::NotFound && !exists => return Ok(false),
        Err(e) => return Err(e.into()),
    };
    response.warnings.iter().for_each(|w| printer::message(&format!("warning: {w}")));
    let (services, desired) = if request.services.is_empty() {
        (None, DesiredState::StackRemoved)
    } else {
        (Some(request.services.into_iter().collect()), DesiredState::Removed)
    };
    follow(
        client,
        settings,
        &Follow { stack, services, desired, timeout: None, show_logs: false, plan: None, since: None },
    )
    .await?;
    Ok(true)
}

/// Removes the volumes that only services of active profiles have used, and names the others. Returns whether there were any.
async fn remove_volumes(client: &Client, stack: &str, profiles: &Profiles) -> Result<bool> {
    let volumes = client.call(&routes::VOLUMES, [], &()).await?;
    let own: Vec<_> = volumes.iter().filter(|volume| volume.stack == stack).collect();
    for volume in &own {
        let name = &volume.name;
        if volume.declared || !volume.users.is_empty() || profiles.volumes_of_off.contains(&volume.key) {
            printer::message(&format!("note: volume {name} is kept for another service; `--profile '*'` includes all"));
        } else {
            client.call(&routes::REMOVE_VOLUME, [name], &()).await?;
            printer::message(&format!("volume {name}  Removed"));
        }
    }
    Ok(!own.is_empty())
}

async fn remove_images(client: &Client, images: BTreeSet<&String>) {
    for image in images {
        let query = ImageRemovalQuery { name: image.clone(), force: false };
        match client.call(&routes::REMOVE_IMAGE, [], &query).await {
            Ok(_) => printer::message(&format!("image {image}  Removed")),
            Err(e) => printer::message(&format!("warning: image {image} was not removed: {e}")),
        }
    }
}
