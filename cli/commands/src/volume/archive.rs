//! `volume export` and `volume import`: the files of a volume as a tar archive.

use std::path::Path;

use anyhow::{Context, Result};
use orch_api::client::{Client, ClientError};
use orch_api::control::VolumeView as ControlVolume;
use orch_api::error::ErrorCode;
use orch_api::placement::VolumePlacement;
use orch_api::query::VolumeImportQuery;
use orch_api::routes;
use orch_console::exit::{Exit, Failure};
use orch_console::printer;
use orch_notice as notice;
use orch_stack::client::chunks::chunks;

use super::copies::{Copies, Copy};
use crate::download::write_archive;

/// The record of the control plane, if there is one and this host may read it.
async fn record(client: &Client, name: &str) -> Result<Option<ControlVolume>, ClientError> {
    match client.call(&routes::VOLUME, [name], &()).await {
        Ok(volume) => Ok(Some(volume)),
        Err(ClientError::Refused(e)) if matches!(e.code, ErrorCode::NotFound | ErrorCode::Forbidden) => Ok(None),
        Err(e) => Err(e),
    }
}

/// Refuses a volume that binds a folder of the host: it has no files of its own, and an import would fill another volume.
fn check_own_files(record: Option<&ControlVolume>) -> Result<(), Failure> {
    let Some(ControlVolume { name, driver_opts, .. }) = record else { return Ok(()) };
    let is_bind = driver_opts.get("o").is_some_and(|o| o.split(',').any(|word| matches!(word, "bind" | "rbind")));
    if !is_bind {
        return Ok(());
    }
    let Some(folder) = driver_opts.get("device") else { return Ok(()) };
    let message = format!("volume {name} is the folder {folder} of its host");
    Err(Failure::new(Exit::Failed, message).hint("use `tar` there, or `orch cp` with a container that mounts it"))
}

/// The copy that containers use, or the only one.
fn current<'c>(copies: &'c Copies, name: &str, record: Option<&ControlVolume>) -> Result<Option<&'c Copy>> {
    let all: Vec<&Copy> = copies.of(name).collect();
    let pinned = all.iter().find(|copy| record.is_some_and(|record| !copy.node.is_empty() && record.node == copy.node));
    match (pinned, all.as_slice()) {
        (Some(copy), _) | (None, [copy]) => Ok(Some(copy)),
        (None, []) => Ok(None),
        (None, several) => {
            let nodes: Vec<&str> = several.iter().map(|copy| copy.volume.node.as_str()).collect();
            let message = format!("several nodes have a volume {name}: {}", nodes.join(", "));
            Err(Failure::new(Exit::Failed, message).hint("choose one with --node").into())
        }
    }
}

/// `volume export`.
pub(super) async fn export(client: &Client, name: &str, node: Option<&str>, output: Option<&Path>) -> Result<Exit> {
    use std::io::IsTerminal;
    let output = output.filter(|path| *path != Path::new("-"));
    if output.is_none() && std::io::stdout().is_terminal() {
        return Err(Failure::usage("refusing to write an archive to a terminal").hint("use -o FILE, or a pipe").into());
    }
    if let Some(path) = super::folder::path_of(name)? {
        return super::folder::export(client, &path, node, output).await;
    }

    let copies = Copies::find(client, node).await?;
    let record = record(client, name).await?;
    check_own_files(record.as_ref())?;
    let Some(copy) = current(&copies, name, record.as_ref())? else { return Err(copies.missing(name).into()) };
    if node.is_none() && copy.volume.stamp.is_some() && copy.volume.live().is_none() {
        let message = format!("the copy of volume {name}{} is outdated", copy.place());
        return Err(Failure::new(Exit::Failed, message).hint("--node exports it all the same").into());
    }
    // On a failing disk, this may be the last chance for the data.
    let is_rescue =
        record.as_ref().is_some_and(|record| record.node == copy.node && copies.failing.contains(&copy.node));
    if let Some(record) = record.filter(|record| node.is_none() && !record.problem.is_empty() && !is_rescue) {
        return Err(Failure::new(Exit::Failed, record.problem).into());
    }
    if let Some(user) = copy.volume.used_by.first() {
        printer::say(notice::export_of_used_volume(&user, &name));
    }
    let export = routes::EXPORT_VOLUME.with([name], &()).on_node(&copy.node);
    write_archive(client.send(export).await?, output).await?;
    Ok(Exit::Done)
}

/// `volume import`.
pub(super) async fn import(client: &Client, name: &str, node: Option<&str>, force: bool, file: &str) -> Result<Exit> {
    let copies = Copies::find(client, node).await?;
    let record = record(client, name).await?;
    check_own_files(record.as_ref())?;
    let place = match (node, record.as_ref().filter(|record| !record.node.is_empty())) {
        (Some(node), _) => node.to_owned(),
        (None, Some(record)) => record.node.clone(),
        (None, None) => current(&copies, name, None)?.map(|copy| copy.node.clone()).unwrap_or_default(),
    };
    let import = routes::IMPORT_VOLUME
        .with([name], &VolumeImportQuery { replace: force, ..VolumeImportQuery::default() })
        .on_node(&place);
    let volume = if file == "-" {
        client.upload(import, chunks(tokio::io::stdin())).await?
    } else {
        let opened = tokio::fs::File::open(file).await.with_context(|| format!("open {file}"))?;
        client.upload(import, chunks(opened)).await?
    };
    if copies.clustered && record.is_some_and(|record| record.node.is_empty()) {
        // The next container that uses the volume must run where its files are.
        let node = if place.is_empty() { client.call(&routes::CLUSTER, [], &()).await?.node } else { place };
        let pin = VolumePlacement::Pin { node };
        client.call(&routes::PLACE_VOLUME, [name], &pin).await?;
    }
    printer::line(&volume.name);
    Ok(Exit::Done)
}
