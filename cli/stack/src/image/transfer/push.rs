//! `push` and `image push`: pushes images to registries.

use std::collections::BTreeSet;

use anyhow::Result;
use orch_api::client::Client;
use orch_api::registry::PushRequest;
use orch_api::routes;
use orch_console::args::{ImagePush, StackPush};
use orch_console::connect::connect;
use orch_console::exit::{Exit, Failure};
use orch_console::settings::Settings;
use orch_console::{credentials, printer};
use orch_notice as notice;
use orch_oci::Reference;

use super::pull::is_published;
use super::{Outcome, checked_name, local_image_names, transfer};
use crate::progress::transfer::Direction;
use crate::project::stack_file;

async fn push(settings: &Settings, client: &Client, images: Vec<String>, compression: &str) -> Result<Outcome> {
    let logins = credentials::for_images(images.iter().map(String::as_str)).await;
    let request = PushRequest { images: images.clone(), logins, compression: compression.to_owned() };
    transfer(settings, client, Direction::Push, routes::PUSH_IMAGES.with([], &request), &images, false).await
}

/// Pushes images by name.
///
/// # Errors
/// When one of them cannot be pushed.
pub async fn names(settings: &Settings, client: &Client, images: Vec<String>) -> Result<()> {
    push(settings, client, images, "").await?.check(settings).map(drop)
}

/// `push`: pushes the images of services with a `build` section, as Compose does; others came from a registry.
pub async fn stack(settings: &Settings, args: StackPush) -> Result<Exit> {
    let loaded = stack_file::load_images(settings, &args.services)?;
    let services = loaded.chosen(&args.services, args.include_deps)?;
    let mut images = BTreeSet::new();
    for (name, service) in
        loaded.spec.services.iter().filter(|(name, _)| services.as_ref().is_none_or(|chosen| chosen.contains(*name)))
    {
        let why = if service.build.is_none() {
            "it has no `build` section"
        } else if !is_published(service) {
            "its `image` names no registry; use for example `registry.example/team/app`"
        } else {
            images.insert(service.image.clone());
            continue;
        };
        if !settings.quiet {
            printer::message(&format!("service {name} is skipped: {why}"));
        }
    }
    if images.is_empty() {
        return Ok(Exit::Done);
    }
    let mut outcome = push(settings, &connect(settings)?, images.into_iter().collect(), "").await?;
    if args.ignore_push_failures {
        for failed in outcome.failed.drain(..) {
            printer::say(notice::push_failed(&failed.failure.message));
        }
    }
    outcome.check(settings)?;
    Ok(Exit::Done)
}

/// `image push`: prints each image with its digest in the registry.
pub async fn images(settings: &Settings, client: &Client, args: ImagePush) -> Result<Exit> {
    let mut images = Vec::new();
    for image in args.images {
        let reference = checked_name(&image, args.all_tags)?;
        if !args.all_tags {
            images.push(image);
            continue;
        }
        let same_repository =
            |name: &String| Reference::parse(name).is_ok_and(|found| found.repository() == reference.repository());
        let tags: Vec<String> = local_image_names(client).await.into_iter().filter(same_repository).collect();
        if tags.is_empty() {
            return Err(Failure::new(Exit::Failed, format!("image not found: {image}")).into());
        }
        images.extend(tags);
    }
    let outcome = push(settings, client, images, &args.compression).await?;
    for event in &outcome.done {
        printer::line(&if event.digest.is_empty() {
            event.image.clone()
        } else {
            format!("{}@{}", event.image, event.digest)
        });
    }
    outcome.check(settings)?;
    Ok(Exit::Done)
}
