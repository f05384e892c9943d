//! `down`.

use std::time::Instant;

use anyhow::Result;
use orch_api::change::{ChangeResponse, ImageRemovalPlan};
use orch_api::client::{Client, ClientError};
use orch_api::error::ErrorCode;
use orch_api::prune::ImageRemoval;
use orch_console::args::Down;
use orch_console::exit::{Exit, Failure};
use orch_console::settings::Settings;
use orch_console::{connect, printer};
use orch_notice as notice;
use orch_spec::request::{Change, DownOptions, Effect, Goal, Images, Orphans, Selection, Services};

use crate::client::legacy;
use crate::compose::compose_project;
use crate::compose::differences::Comparison;
use crate::follow::{change, follow};
use crate::project::stack_file::outline;
use crate::project::wrong_folder;
use crate::{snapshot_work, trash};

/// Removes a stack and waits until it is gone.
pub async fn run(settings: &Settings, args: Down) -> Result<Exit> {
    let began = Instant::now();
    let (stack, mut change) = change_of(settings, &args)?;
    let Some(client) = connect::connect_existing(settings)? else {
        warn_of_nothing(&stack);
        return Ok(Exit::Done);
    };
    compose_project::refuse_while_served(&client, &stack).await?;
    if args.erase {
        wrong_folder::refuse_doubtful_erasure(settings, &client, &stack).await?;
    }
    if let Effect::Down(options) = &mut change.effect
        && options.named_volumes
        && legacy::has_node_of_0_3(&client).await?
    {
        options.named_volumes = false;
        printer::say(notice::volumes_kept_for_old_agent());
    }
    let comparison = Comparison::of_change(settings, &client, &stack, &change).await;
    if settings.dry_run {
        let response = change::send(&client, &stack, change, None).await?;
        comparison.note_down(&client, Some(&response.applied.plan)).await;
        print_plan(&client, &stack, &response, args.volumes).await;
        if args.erase {
            printer::message("would erase the volumes at once, with all that the trash has of their project");
            crate::inspect::remains::print_planned_erasure(&client, &stack).await;
        }
        crate::progress::report_planned(settings, &response.applied.plan);
        return Ok(Exit::Done);
    }
    let removal = async {
        if args.erase {
            change::remove_before_erasure(&client, &stack, change).await
        } else {
            change::make(&client, &stack, change, Goal::Removed).await
        }
    };
    let (what, images) = snapshot_work::show_snapshot_during(settings, &client, &stack, removal).await?;
    comparison.note_down(&client, what.as_ref().map(|what| &what.expected.applied.plan)).await;
    if let Some(what) = &what {
        follow(&client, settings, what).await?;
    } else {
        compose_project::refuse(&client, &stack).await?;
        refuse_copy_of_copy(settings, &client, &stack).await?;
    }

    let has_erased = args.erase && trash::erase_stack(settings, &client, &stack).await?;
    if what.is_none() && !has_erased {
        warn_of_nothing(&stack);
    } else if args.volumes && !args.erase {
        trash::note_stack(&client, &stack, began).await;
    }
    remove_images(settings, &client, &images).await;
    Ok(Exit::Done)
}

/// The stack, and what the user means to remove of it.
fn change_of(settings: &Settings, args: &Down) -> Result<(String, Change)> {
    let images = match args.rmi.as_deref() {
        None => None,
        Some("all") => Some(Images::All),
        Some("local") => Some(Images::Local),
        Some(other) => return Err(Failure::usage(format!("--rmi {other}: use `all` or `local`")).into()),
    };
    let orphans = match args.remove_orphans {
        Some(true) => Orphans::Remove,
        Some(false) => Orphans::Keep,
        None if settings.remove_orphans => Orphans::Remove,
        None => Orphans::RemoveContainers,
    };
    let (stack, selection) = outline::select(settings, Services::of(&args.services), args.volumes)?;
    let named_volumes = args.volumes && !args.services.is_empty();
    let effect = Effect::Down(DownOptions { volumes: args.volumes, named_volumes, images, timeout: args.timeout });
    Ok((stack, Change::new(Selection { orphans, ..selection }, effect)))
}

fn warn_of_nothing(stack: &str) {
    printer::say(notice::nothing_to_remove(&stack));
}

/// Refuses `-p` with the full name of a copy, where the environment selects that copy too: the user means the stack that `ls` shows.
async fn refuse_copy_of_copy(settings: &Settings, client: &Client, stack: &str) -> Result<()> {
    let Some(given) = settings.project_name.as_ref().filter(|given| *given != stack) else { return Ok(()) };
    let is_doubled = stack.strip_prefix(given.as_str()).is_some_and(|copy| given.ends_with(copy));
    if is_doubled && crate::deploy::data::find(client, given).await?.is_some() {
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
    for operation in others {
        printer::message(&format!("would remove {}", operation.resource));
    }
    for name in &response.images {
        let plan = ImageRemovalPlan { name: name.clone(), ending: response.ending.clone() };
        match client.plan_image_removal(&plan).await {
            Ok(()) => printer::message(&format!("would remove image {name}")),
            Err(error) => warn_of_image(name, "would not be", &error),
        }
    }
}

/// Asks the connected node to remove the images of a stack that is gone. An image that stays is no failure of the command.
pub(crate) async fn remove_images(settings: &Settings, client: &Client, images: &[String]) {
    if images.is_empty() {
        return;
    }
    let removals = match client.remove_images(images.to_vec()).await {
        Ok(removals) => removals,
        Err(error) => {
            for name in images {
                warn_of_image(name, "was not", &error);
            }
            return;
        }
    };
    for ImageRemoval { name, refusal } in removals {
        match refusal {
            None if settings.quiet => {}
            None => printer::message(&format!("image {name}  Removed")),
            Some(refusal) => warn_of_image(&name, "was not", &refusal.into()),
        }
    }
}

/// Says why an image stays, unless the host does not have it.
fn warn_of_image(name: &str, tense: &str, error: &ClientError) {
    if !matches!(error, ClientError::Refused(it) if matches!(it.code, ErrorCode::NotFound | ErrorCode::ImageMissing)) {
        printer::say(notice::image_not_removed(&name, &tense, &error));
    }
}
