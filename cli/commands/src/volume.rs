//! `volume …`: volumes of this host, or of all nodes of a cluster.

pub(crate) mod anonymous;
mod archive;
pub(crate) mod copies;
mod folder;
pub(crate) mod prune;
mod relocation;
mod replicas;

use std::time::{Duration, Instant};

use anyhow::Result;
use orch_api::client::{Client, ClientError};
use orch_api::control::VolumeCreate;
use orch_api::error::ErrorCode;
use orch_api::node::{PruneRequest, VolumeView};
use orch_api::placement::VolumeRemoval;
use orch_api::routes;
use orch_console::args::VolumeCommand;
use orch_console::connect::connect;
use orch_console::exit::{Exit, Failure};
use orch_console::notation::labels;
use orch_console::printer::{self, Format};
use orch_console::settings::Settings;
use orch_console::terminal::confirmed;
use orch_notice as notice;
use orch_stack::client::each;
use orch_stack::trash::{Trash, note_volumes};

use self::copies::Copies;
use self::replicas::Row;

/// Runs a `volume` command.
pub(crate) async fn run(settings: &Settings, command: VolumeCommand) -> Result<Exit> {
    let client = connect(settings)?;
    match command {
        VolumeCommand::Ls { list, node } => ls(settings, &client, &list.format, node.as_deref()).await,
        VolumeCommand::Create { label, driver: _, opt, name_option, name } => {
            let name = name.or(name_option).unwrap_or_default();
            create(
                &client,
                VolumeCreate { name, labels: labels(&label), driver_opts: labels(&opt), ..VolumeCreate::default() },
            )
            .await
        }
        VolumeCommand::Inspect { format, node, volumes } => {
            inspect(settings, &client, format.format.as_deref(), node.as_deref(), &volumes).await
        }
        VolumeCommand::Rm { force, erase, node, volumes } => {
            rm(settings, &client, node.as_deref(), &volumes, RmOptions { force, erase }).await
        }
        VolumeCommand::Export { node, output, volume } => {
            archive::export(&client, &volume, node.as_deref(), output.as_deref()).await
        }
        VolumeCommand::Import { force, node, volume, file } => {
            let began = Instant::now();
            let exit = archive::import(&client, &volume, node.as_deref(), force, &file).await?;
            if force {
                note_volumes(&client, began).await;
            }
            Ok(exit)
        }
        VolumeCommand::Mv { wait_timeout, volume, node } => {
            let timeout = wait_timeout.map(Duration::from_secs);
            match folder::path_of(&volume)? {
                Some(path) => folder::mv(&client, &path, &node, timeout).await,
                None => relocation::mv(settings, &client, &volume, &node, timeout).await,
            }
        }
        VolumeCommand::Pin { empty, wait_timeout, volume, node } => {
            let timeout = wait_timeout.map(Duration::from_secs);
            relocation::pin(settings, &client, &volume, &node, empty, timeout).await
        }
        VolumeCommand::Prune { all, erase, force } => prune(settings, &client, all, RmOptions { force, erase }).await,
    }
}

/// The options that `rm` and `prune` share.
#[derive(Clone, Copy)]
struct RmOptions {
    force: bool,
    erase: bool,
}

async fn prune(settings: &Settings, client: &Client, all: bool, options: RmOptions) -> Result<Exit> {
    if !options.force {
        let volumes = if all { "all unused volumes" } else { "unused anonymous volumes" };
        let question =
            if options.erase { format!("Erase {volumes}, and the trash?") } else { format!("Remove {volumes}?") };
        if all {
            prune::print_named(client, false).await?;
        }
        if !confirmed(settings.dialect, &question) {
            return Err(Failure::new(Exit::Failed, "nothing removed").hint("answer y, or use -f").into());
        }
    }

    let began = Instant::now();
    prune::here(client, &PruneRequest { volumes: true, all_volumes: all, ..PruneRequest::default() }).await?;
    if options.erase {
        let erased = Trash::here(client).await?.erase(client, |_| true).await?;
        printer::message(&format!("volumes erased from the trash: {}", erased.len()));
    } else {
        note_volumes(client, began).await;
    }
    Ok(Exit::Done)
}

async fn ls(settings: &Settings, client: &Client, format: &str, node: Option<&str>) -> Result<Exit> {
    let copies = Copies::find(client, node).await?;
    copies.warn();
    // Workers have no records.
    let records = client.call(&routes::VOLUMES, [], &()).await.unwrap_or_default();
    for record in records.iter().filter(|record| !record.problem.is_empty()) {
        printer::say(notice::volume_unusable(&record.problem));
    }
    let mut volumes: Vec<VolumeView> = copies.found.into_iter().map(|copy| copy.volume).collect();
    if settings.quiet {
        // Names are passed on to commands that find every copy.
        volumes.dedup_by(|a, b| a.name == b.name);
    }
    let rows: Vec<Row> = volumes.into_iter().map(|volume| Row::new(volume, &records)).collect();
    let has_replicas = rows.iter().any(|row| row.replica.is_some());
    let cells = |row: &Row| {
        let mut cells = vec![row.volume.driver.clone(), row.volume.name.clone()];
        if copies.clustered {
            cells.push(row.volume.node.clone());
        }
        if has_replicas {
            cells.push(row.replica_cell());
        }
        cells.push(users_cell(&row.volume));
        cells
    };
    let columns =
        [("DRIVER", true), ("NAME", true), ("NODE", copies.clustered), ("REPLICA", has_replicas), ("USED BY", true)];
    let titles: Vec<&str> = columns.into_iter().filter(|(_, is_shown)| *is_shown).map(|(title, _)| title).collect();
    let format = Format::parse(format)?;
    printer::listing(&format, settings.quiet, &rows, &titles, cells, |row| row.volume.name.clone())?;
    if !settings.quiet {
        for record in &records {
            replicas::warn_of_failover(record);
        }
    }
    Ok(Exit::Done)
}

/// The containers that use a copy. An unused copy that is not the live one shows its phase instead.
fn users_cell(volume: &VolumeView) -> String {
    match &volume.stamp {
        Some(stamp) if volume.live().is_none() && volume.used_by.is_empty() => {
            format!("({})", stamp.phase.replace('_', " "))
        }
        _ => volume.used_by.join(", "),
    }
}

async fn create(client: &Client, request: VolumeCreate) -> Result<Exit> {
    let name = &request.name;
    // Registered in the control plane, so that stacks can use it as an external volume.
    let is_new = match client.call(&routes::CREATE_VOLUME, [], &request).await {
        Ok(_) => true,
        // As with Docker, an existing volume is not an error.
        Err(ClientError::Refused(e)) if e.code == ErrorCode::Conflict => false,
        Err(e) => return Err(e.into()),
    };
    // The node would create it on first use; creating it now reports errors.
    let volume = VolumeView {
        name: name.clone(),
        labels: request.labels,
        options: request.driver_opts,
        ..VolumeView::default()
    };
    if let Err(error) = client.call(&routes::CREATE_NODE_VOLUME, [], &volume).await {
        if is_new {
            let _ = client.call(&routes::REMOVE_VOLUME, [name], &()).await;
        }
        return Err(error.into());
    }
    printer::line(name);
    Ok(Exit::Done)
}

async fn inspect(
    settings: &Settings,
    client: &Client,
    format: Option<&str>,
    node: Option<&str>,
    volumes: &[String],
) -> Result<Exit> {
    let copies = Copies::find(client, node).await?;
    copies.warn();
    let mut found = Vec::new();
    let records = client.call(&routes::VOLUMES, [], &()).await.unwrap_or_default();
    let exit = each::each(settings, volumes, async |name| {
        let known = found.len();
        found.extend(copies.of(name).map(|copy| Row::new(copy.volume.clone(), &records)));
        if found.len() > known { Ok(()) } else { Err(copies.missing(name).into()) }
    })
    .await;
    if !found.is_empty() {
        printer::details(format, &found)?;
    }
    exit
}

async fn rm(
    settings: &Settings,
    client: &Client,
    node: Option<&str>,
    volumes: &[String],
    options: RmOptions,
) -> Result<Exit> {
    let what = match node {
        Some(name) => VolumeRemoval::OnNode(client.call(&routes::NODE, [name], &()).await?.id),
        None => VolumeRemoval::All,
    };
    // A client that may not erase must learn that before the volume goes.
    if options.erase {
        Trash::here(client).await?;
    }

    let began = Instant::now();
    let exit = each::each(settings, volumes, async |name| {
        let missing = match remove(client, name, &what).await {
            Ok(_) => None,
            Err(ClientError::Refused(refusal)) if refusal.code == ErrorCode::NotFound => Some(refusal),
            Err(error) => return Err(error.into()),
        };
        let has_erased = options.erase && erase(client, name, &what).await?;

        match missing {
            Some(_) if options.force && !has_erased => {}
            Some(refusal) if !has_erased => return Err(ClientError::Refused(refusal).into()),
            _ => printer::line(name),
        }
        Ok(())
    });
    let exit = exit.await;

    if !options.erase {
        note_volumes(client, began).await;
    }
    exit
}

/// Erases what the trash has under a name or ID. Returns whether it had anything.
async fn erase(client: &Client, word: &str, what: &VolumeRemoval) -> Result<bool> {
    let is_on_node = |node: &String| !matches!(what, VolumeRemoval::OnNode(id) if !node.is_empty() && id != node);
    let trash = Trash::everywhere(client).await?;
    let erased = trash.erase(client, |found| found.is_called(word) && is_on_node(&found.node)).await?;
    Ok(!erased.is_empty())
}

/// Returns the IDs of the nodes that had a copy.
async fn remove(client: &Client, name: &str, what: &VolumeRemoval) -> Result<Vec<String>, ClientError> {
    let removed = client.remove_volume(name, what).await?;
    if !removed.pending.is_empty() {
        let hosts = removed.pending.join(", ");
        printer::say(notice::removal_awaits_nodes(&hosts, &name));
    }
    Ok(removed.nodes)
}
