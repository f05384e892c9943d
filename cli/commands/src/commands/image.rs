//! `image …`.

mod archive;
mod build;
mod output;
mod trust;

use std::path::PathBuf;

use anyhow::{Context, Result};
use orch_api::client::Client;
use orch_api::node::{ImageView, PruneRequest};
use orch_api::query::{ImageImportQuery, ImageListQuery, ImageQuery, ImageRemovalQuery, ImagesQuery, TagQuery};
use orch_api::route::Call;
use orch_api::routes;
use orch_console::args::ImageCommand;
use orch_console::cells::short;
use orch_console::connect::connect;
use orch_console::exit::{Exit, Failure};
use orch_console::printer::{self, Format};
use orch_console::settings::Settings;
use orch_console::terminal::confirmed;
use orch_console::units::size;
use orch_stack::commands::chunks::chunks;
use orch_stack::commands::each;
use orch_stack::commands::transfer::{outdated, pull, push};

use super::download::write_archive;

async fn send<T: serde::de::DeserializeOwned>(client: &Client, call: Call<T>, file: Option<&PathBuf>) -> Result<T> {
    Ok(match file {
        Some(file) => {
            let opened = tokio::fs::File::open(file).await.with_context(|| format!("open {}", file.display()))?;
            client.upload(call, chunks(opened)).await?
        }
        None => client.upload(call, chunks(tokio::io::stdin())).await?,
    })
}

/// Runs an `image` command.
pub(super) async fn run(settings: &Settings, command: ImageCommand) -> Result<Exit> {
    let client = connect(settings)?;
    match command {
        ImageCommand::Ls(list) => {
            let format = Format::parse(&list.format)?;
            let images = images_to_list(&client, settings.quiet, &format).await?;
            let on_nodes = images.iter().any(|image| !image.nodes.is_empty());
            let cells = |i: &ImageView| {
                let names = if i.references.is_empty() { "<none>".to_owned() } else { i.references.join(", ") };
                let used =
                    if i.needed && i.containers == 0 { "a service".to_owned() } else { i.containers.to_string() };
                let mut cells = vec![names, short(&i.id, list.no_trunc), i.created.clone(), size(i.size), used];
                cells.extend(on_nodes.then(|| i.nodes.join(", ")));
                cells
            };
            let titles = ["IMAGE", "ID", "CREATED", "SIZE", "USED BY", "NODES"];
            let titles = if on_nodes { &titles[..] } else { &titles[..5] };
            printer::listing(&format, settings.quiet, &images, titles, cells, |i| i.id.clone())?;
        }
        ImageCommand::Build(args) => return build::run(settings, &client, *args).await,
        ImageCommand::Pull(args) => return pull::images(settings, &client, args).await,
        ImageCommand::Push(args) => return push::images(settings, &client, args).await,
        ImageCommand::Trust(command) => return trust::run(settings, &client, command).await,
        ImageCommand::Verify { image } => return trust::verify(&client, image).await,
        ImageCommand::Search(args) => return outdated::search(settings, &client, args).await,
        ImageCommand::Import { change, message, platform, file, reference } => {
            let is_url = file.starts_with("http://") || file.starts_with("https://");
            let query = ImageImportQuery {
                reference: Some(reference),
                message,
                platform,
                change,
                url: is_url.then(|| file.clone()),
            };
            let import = routes::IMPORT_IMAGE.with([], &query);
            let image = if is_url {
                client.send(import).await?
            } else {
                send(&client, import, (file != "-").then(|| PathBuf::from(file)).as_ref()).await?
            };
            printer::line(&image.id);
        }
        ImageCommand::Load { input } => {
            let images = send(&client, routes::LOAD_IMAGES.with([], &()), input.as_ref()).await?;
            for image in images {
                let name = image.references.first().cloned().unwrap_or_else(|| image.id.clone());
                printer::line(&settings.dialect.loaded(&name));
            }
        }
        ImageCommand::Save { output, images } => save(&client, output, &images).await?,
        ImageCommand::Rm { force, images } => {
            return each::each(settings, &images, async |image| {
                let query = ImageRemovalQuery { name: image.to_owned(), force };
                let removed = client.call(&routes::REMOVE_IMAGE, [], &query).await?;
                removed.iter().for_each(|line| printer::line(line));
                Ok(())
            })
            .await;
        }
        ImageCommand::Inspect { format, images } => {
            return each::inspect(settings, &format, &images, async |image| {
                let query = ImageQuery::new(image);
                let mut details = client.call(&routes::INSPECT_IMAGE, [], &query).await?;
                // Neither an older agent nor a client that is bound to stacks gets an answer.
                if let Ok(held) = client.call(&routes::IMAGE_HELD_BY, [], &query).await {
                    details["HeldBy"] = serde_json::to_value(held.held_by)?;
                }
                Ok(details)
            })
            .await;
        }
        ImageCommand::Tag { source, target } => {
            client.call(&routes::TAG_IMAGE, [], &TagQuery { name: source, target }).await?;
        }
        ImageCommand::History { list, image } => {
            let layers: Vec<serde_json::Value> =
                client.call(&routes::IMAGE_HISTORY, [], &ImageQuery::new(&image)).await?;
            let text = |v: &serde_json::Value, key: &str| v[key].as_str().unwrap_or_default().to_owned();
            let cells = |v: &serde_json::Value| {
                vec![
                    text(v, "created"),
                    text(v, "created_by"),
                    size(v["size"].as_u64().unwrap_or(0)),
                    text(v, "comment"),
                ]
            };
            let titles = ["CREATED", "CREATED BY", "SIZE", "COMMENT"];
            printer::listing(&Format::parse(&list.format)?, settings.quiet, &layers, &titles, cells, |v| {
                text(v, "created_by")
            })?;
        }
        ImageCommand::Prune { all, filter, force } => {
            let images = if all { "all unused images" } else { "unused images without a name" };
            if !force && !confirmed(settings.dialect, &format!("Remove {images}?")) {
                return Err(Failure::new(Exit::Failed, "nothing removed").hint("answer y, or use -f").into());
            }
            let request =
                PruneRequest { images: true, all_images: all, image_filters: filter, ..PruneRequest::default() };
            super::prune::here(&client, &request).await?;
        }
    }
    Ok(Exit::Done)
}

/// Images for `ls`. Tables show those of all nodes; `-q`, JSON and templates show those of the connected node, because scripts pass them on
/// to commands that run there.
async fn images_to_list(client: &Client, quiet: bool, format: &Format) -> Result<Vec<ImageView>> {
    if quiet {
        return Ok(client.call(&routes::IMAGES, [], &ImageListQuery::default()).await?);
    }
    let everywhere = client.call(&routes::IMAGES, [], &ImageListQuery { all_nodes: true, for_removal: false }).await?;
    if matches!(format, Format::Table | Format::Columns(_)) {
        return Ok(everywhere);
    }
    let mut here = client.call(&routes::IMAGES, [], &ImageListQuery::default()).await?;
    for image in &mut here {
        let known = everywhere.iter().find(|other| other.id == image.id);
        image.nodes = known.map(|known| known.nodes.clone()).unwrap_or_default();
    }
    Ok(here)
}

async fn save(client: &Client, output: Option<PathBuf>, images: &[String]) -> Result<()> {
    use std::io::IsTerminal;
    if output.is_none() && std::io::stdout().is_terminal() {
        return Err(Failure::usage("refusing to write an archive to a terminal").hint("use -o FILE, or a pipe").into());
    }
    let archive = client.call(&routes::SAVE_IMAGES, [], &ImagesQuery { name: images.to_vec() }).await?;
    write_archive(archive, output.as_deref()).await
}
