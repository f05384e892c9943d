//! `down`.

use anyhow::Result;
use orch_api::change::{ChangeResponse, ImageRemovalPlan};
use orch_api::client::{Client, ClientError};
use orch_api::error::ErrorCode;
use orch_api::query::ImageRemovalQuery;
use orch_api::routes;
use orch_console::args::Down;
use orch_console::exit::{Exit, Failure};
use orch_console::settings::Settings;
use orch_console::{connect, printer};
use orch_spec::request::{Change, DownOptions, Effect, Goal, Images, Orphans, Selection, Services};

use super::change;
use super::follow::follow;
use crate::commands::compose_project;
use crate::stack_file::outline;

/// Removes a stack and waits until it is gone.
pub async fn run(settings: &Settings, args: Down) -> Result<Exit> {
    let images = match args.rmi.as_deref() {
        None => None,
        Some("all") => Some(Images::All),
        Some("local") => Some(Images::Local),
        Some(other) => return Err(Failure::usage(format!("--rmi {other}: use `all` or `local`")).into()),
    };
    let orphans = match args.remove_orphans.or(settings.remove_orphans.then_some(true)) {
        None => Orphans::RemoveContainers,
        Some(true) => Orphans::Remove,
        Some(false) => Orphans::Keep,
    };
    let (stack, selection) = outline::select(settings, Services::of(&args.services), args.volumes)?;
    let nothing = || printer::message(&format!("warning: nothing to remove for stack {stack}"));
    let Some(client) = connect::connect_existing(settings)? else {
        nothing();
        return Ok(Exit::Done);
    };
    compose_project::refuse_while_served(&client, &stack).await?;
    let effect = Effect::Down(DownOptions { volumes: args.volumes, images, timeout: args.timeout });
    let change = Change::new(Selection { orphans, ..selection }, effect);
    if settings.dry_run {
        print_plan(&client, &stack, &change::send(&client, &stack, change, None).await?, args.volumes).await;
        return Ok(Exit::Done);
    }
    let (what, images) = change::make(&client, &stack, change, Goal::Removed).await?;
    match what {
        Some(what) => drop(follow(&client, settings, &what).await?),
        None => {
            compose_project::refuse(&client, &stack).await?;
            refuse_copy_of_copy(settings, &client, &stack).await?;
            nothing();
        }
    }
    remove_images(&client, &images).await;
    Ok(Exit::Done)
}

/// Refuses `-p` with the full name of a copy, where the environment selects that copy too: the user means the stack that `ls` shows.
async fn refuse_copy_of_copy(settings: &Settings, client: &Client, stack: &str) -> Result<()> {
    let Some(given) = settings.project_name.as_ref().filter(|given| *given != stack) else { return Ok(()) };
    let is_doubled = stack.strip_prefix(given.as_str()).is_some_and(|copy| given.ends_with(copy));
    if is_doubled && super::data::find(client, given).await?.is_some() {
        let text = format!("no stack {stack}: a copy is selected, and its name is added to that after -p");
        return Err(Failure::new(Exit::Failed, text)
            .hint(format!("`orch -p {given} --copy '' down` removes {given}"))
            .into());
    }
    Ok(())
}

async fn print_plan(client: &Client, stack: &str, response: &ChangeResponse, with_volumes: bool) {
    let (containers, others): (Vec<_>, Vec<_>) =
        response.applied.plan.operations.iter().partition(|it| !it.task.is_empty());
    let with = if with_volumes { ", with their anonymous volumes" } else { "" };
    printer::message(&format!("would remove {} containers of stack {stack}{with}", containers.len()));
    others.iter().for_each(|operation| printer::message(&format!("would remove {}", operation.resource)));
    for name in &response.images {
        match client.plan_image_removal(&ImageRemovalPlan { name: name.clone(), ending: response.ending.clone() }).await
        {
            Ok(()) => printer::message(&format!("would remove image {name}")),
            Err(error) => warn_of_image(name, "would not be", &error),
        }
    }
}

pub(super) async fn remove_images(client: &Client, images: &[String]) {
    for name in images {
        match client.call(&routes::REMOVE_IMAGE, [], &ImageRemovalQuery { name: name.clone(), force: false }).await {
            Ok(_) => printer::message(&format!("image {name}  Removed")),
            Err(error) => warn_of_image(name, "was not", &error),
        }
    }
}

/// Says why an image stays, unless the host does not have it.
fn warn_of_image(name: &str, tense: &str, error: &ClientError) {
    if !matches!(error, ClientError::Refused(it) if matches!(it.code, ErrorCode::NotFound | ErrorCode::ImageMissing)) {
        printer::message(&format!("warning: image {name} {tense} removed: {error}"));
    }
}
