//! `down`.

use std::collections::BTreeSet;

use anyhow::Result;
use orch_api::client::{Client, ClientError};
use orch_api::control::{DownRequest, ServiceView, StackView, VolumeView};
use orch_api::error::ErrorCode;
use orch_api::query::ImageRemovalQuery;
use orch_api::routes;

use super::follow::{Follow, follow};
use super::scope::{self, Scope};
use crate::args::Down;
use crate::exit::{Exit, Failure};
use crate::progress::DesiredState;
use crate::settings::Settings;
use crate::stack_file::{Declared, Profiles};
use crate::{connect, printer, stack_file};

/// What `down` removes.
#[derive(Debug, Default)]
struct Removal {
    requests: Vec<DownRequest>,
    /// The services whose containers go.
    services: BTreeSet<String>,
    /// Named volumes that go.
    volumes: Vec<String>,
    /// Why the other volumes stay. If any does, the requests take none.
    kept: Vec<String>,
    images: BTreeSet<String>,
}

/// What the stack file says; nothing for a stack that is given by its name alone.
#[derive(Debug, Default)]
struct File {
    declared: Option<Declared>,
    profiles: Option<Profiles>,
}

/// Removes a stack and waits until it is gone.
pub(crate) async fn run(settings: &Settings, mut args: Down) -> Result<Exit> {
    if let Some(other) = args.rmi.as_deref().filter(|which| !matches!(*which, "all" | "local")) {
        return Err(Failure::usage(format!("--rmi {other}: use `all` or `local`")).into());
    }
    args.remove_orphans = args.remove_orphans.or(settings.remove_orphans.then_some(true));
    let declared = stack_file::declared(settings);
    let stack =
        declared.as_ref().and_then(|it| it.stack.clone()).map_or_else(|| stack_file::name_to_change(settings), Ok)?;
    if args.volumes
        && let Some(declared) = &declared
    {
        declared.check_volumes(settings)?;
    }
    let needs_profiles = args.services.is_empty() && !declared.as_ref().is_some_and(|it| it.is_without_profiles);
    let file = File { declared, profiles: if needs_profiles { stack_file::profiles(settings)? } else { None } };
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
    if args.services.is_empty()
        && file.profiles.is_none()
        && let Some(declared) = &file.declared
    {
        declared.check_selection(&view)?;
    }
    if view.name.is_empty() {
        crate::commands::compose_project::refuse(&client, &stack).await?;
    } else {
        crate::commands::compose_project::refuse_while_served(&client, &stack).await?;
    }
    let mut volumes = Vec::new();
    if args.volumes && args.services.is_empty() {
        volumes = client.call(&routes::VOLUMES, [], &()).await?;
        volumes.retain(|volume| volume.stack == stack);
    }
    let removal = plan(&args, &stack, &view, &volumes, &file);
    removal.kept.iter().for_each(|why| printer::message(&format!("note: {why}")));
    if settings.dry_run {
        let containers = view.tasks.iter().filter(|task| removal.services.contains(&task.service)).count();
        let with = if args.volumes { ", with their anonymous volumes" } else { "" };
        printer::message(&format!("would remove {containers} containers of stack {stack}{with}"));
        removal.volumes.iter().for_each(|name| printer::message(&format!("would remove volume {name}")));
        removal.images.iter().for_each(|name| printer::message(&format!("would remove image {name}")));
        return Ok(Exit::Done);
    }
    let takes_volumes = removal.requests.iter().any(|request| request.volumes && request.services.is_empty());
    let mut is_removed = !volumes.is_empty();
    for request in removal.requests {
        is_removed |= remove(settings, &client, &stack, request, !view.name.is_empty()).await?;
    }
    if !takes_volumes && !removal.volumes.is_empty() {
        remove_volumes(&client, &removal.volumes).await?;
    }
    remove_unused_volumes(&client, &removal.volumes).await?;
    if !is_removed {
        nothing();
    }
    remove_images(&client, &removal.images).await;
    Ok(Exit::Done)
}

/// Decides what goes. `volumes` are those of the stack, if the command asks for them.
fn plan(args: &Down, stack: &str, view: &StackView, volumes: &[VolumeView], file: &File) -> Removal {
    let is_orphan = |service: &ServiceView| scope::is_orphan(service, file.declared.as_ref());
    let orphans: Vec<&String> = view.services.iter().filter(|it| is_orphan(it)).map(|it| &it.name).collect();
    let deployed = || view.services.iter().map(|service| service.name.clone());
    let scope = match (Scope::new(&args.services, view, file.profiles.as_ref()), args.remove_orphans) {
        (Scope::Only(names), asked) if asked.unwrap_or(args.services.is_empty()) => {
            let mut names = scope::deployed(names, view, file.declared.as_ref());
            names.extend(orphans.iter().copied().filter(|name| !args.services.contains(name)).cloned());
            Scope::Only(names)
        }
        (Scope::Whole, Some(false)) if !orphans.is_empty() => {
            Scope::Only(deployed().filter(|name| !orphans.contains(&name)).collect())
        }
        (Scope::Only(names), _) => Scope::Only(scope::deployed(names, view, file.declared.as_ref())),
        (scope, _) => scope,
    };
    let services: BTreeSet<String> = match &scope {
        Scope::Whole => deployed().chain(view.tasks.iter().map(|task| task.service.clone())).collect(),
        Scope::Only(names) => names.iter().cloned().collect(),
    };
    // Unless they were asked for, orphans lose their containers and nothing else.
    let is_asked =
        |name: &String| args.remove_orphans == Some(true) || args.services.contains(name) || !orphans.contains(&name);
    let asked: Vec<String> = services.iter().filter(|name| is_asked(name)).cloned().collect();

    let mut removal = Removal::default();
    for volume in volumes {
        let name = &volume.name;
        if file.profiles.as_ref().is_some_and(|profiles| profiles.volumes_of_off.contains(&volume.key)) {
            removal.kept.push(format!("volume {name} is kept for another service; `--profile '*'` includes all"));
        } else if file.declared.as_ref().is_some_and(|declared| !declared.volumes.contains(name)) {
            let why = "the file does not name it, or as external";
            removal.kept.push(format!("volume {name} is kept: {why}; `orch volume rm {name}` removes it"));
        } else if file.declared.as_ref().is_some_and(|declared| declared.unused_volumes.contains(name)) {
            removal.kept.push(format!("volume {name} is kept: no service mounts it; `--all-resources` includes it"));
        } else {
            removal.volumes.push(name.clone());
        }
    }
    let request = |services: Vec<String>, volumes| {
        let remove_orphans = args.remove_orphans == Some(true) || services.is_empty();
        DownRequest { volumes, services, timeout: args.timeout, remove_orphans }
    };
    let some = |names: Vec<String>| (!names.is_empty()).then(|| request(names, args.volumes));
    removal.requests = match scope {
        Scope::Only(names) => {
            let (names, others): (Vec<_>, Vec<_>) = names.into_iter().partition(is_asked);
            some(names).into_iter().chain((!others.is_empty()).then(|| request(others, false))).collect()
        }
        // A request for the whole stack with volumes takes all of them.
        Scope::Whole if !args.volumes || removal.kept.is_empty() && asked.len() == services.len() => {
            vec![request(Vec::new(), args.volumes)]
        }
        Scope::Whole => some(asked.clone()).into_iter().chain([request(Vec::new(), false)]).collect(),
    };
    if let Some(which) = &args.rmi {
        // `local`: images that have their name from the service, because the file gives them none.
        let is_built = |name: &String| file.declared.as_ref().is_none_or(|declared| declared.built.contains(name));
        let is_wanted =
            |it: &&ServiceView| which == "all" || it.image == format!("{stack}-{}", it.name) && is_built(&it.name);
        let services = view.services.iter().filter(|service| asked.contains(&service.name)).filter(is_wanted);
        removal.images = services.map(|service| service.image.clone()).collect();
        // Images of services without containers, for example after only `build`.
        let is_on = |name: &&String| match &args.services[..] {
            [] => file.profiles.as_ref().is_none_or(|profiles| profiles.on.contains(*name)),
            named => named.contains(name),
        };
        if let Some(declared) = &file.declared {
            for name in declared.services.iter().filter(is_on).filter(|name| !deployed().any(|it| it == **name)) {
                removal.images.extend(match declared.images.get(name) {
                    Some(image) => (which == "all").then(|| image.clone()),
                    None => declared.built.contains(name).then(|| format!("{stack}-{name}")),
                });
            }
        }
    }
    Removal { services, ..removal }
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

/// Removes those of these volumes that no remaining service needs.
async fn remove_volumes(client: &Client, names: &[String]) -> Result<()> {
    for volume in client.call(&routes::VOLUMES, [], &()).await?.iter().filter(|volume| names.contains(&volume.name)) {
        let name = &volume.name;
        if volume.declared || !volume.users.is_empty() {
            printer::message(&format!("note: volume {name} is kept for another service"));
        } else {
            client.call(&routes::REMOVE_VOLUME, [name], &()).await?;
            printer::message(&format!("volume {name}  Removed"));
        }
    }
    Ok(())
}

/// Removes the volumes of `--all-resources` on a single host. No container has used them, so they did not go with their records.
async fn remove_unused_volumes(client: &Client, names: &[String]) -> Result<()> {
    for name in names {
        if client
            .call(&routes::NODE_VOLUME, [name], &())
            .await
            .is_ok_and(|it| it.stamp.is_none() && it.used_by.is_empty())
            && client
                .call(&routes::VOLUME, [name], &())
                .await
                .is_err_and(|error| matches!(error, ClientError::Refused(e) if e.code == ErrorCode::NotFound))
            && !client.call(&routes::CLUSTER, [], &()).await?.open
        {
            client.call(&routes::REMOVE_NODE_VOLUME, [name], &orch_api::query::VolumeRemovalQuery::default()).await?;
        }
    }
    Ok(())
}

async fn remove_images(client: &Client, images: &BTreeSet<String>) {
    for image in images {
        let query = ImageRemovalQuery { name: image.clone(), force: false };
        match client.call(&routes::REMOVE_IMAGE, [], &query).await {
            Ok(_) => printer::message(&format!("image {image}  Removed")),
            Err(ClientError::Refused(e)) if matches!(e.code, ErrorCode::NotFound | ErrorCode::ImageMissing) => {}
            Err(e) => printer::message(&format!("warning: image {image} was not removed: {e}")),
        }
    }
}
