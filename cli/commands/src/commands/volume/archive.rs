//! `volume export` and `volume import`: the files of a volume as a tar archive.

use std::path::Path;

use anyhow::{Context, Result};
use hyper::Method;
use orch_api::client::{Client, ClientError, escape};
use orch_api::cluster::ClusterView;
use orch_api::control::VolumeView as ControlVolume;
use orch_api::node::VolumeView;
use orch_api::placement::VolumePlacement;

use super::copies::{Copies, Copy, on_node};
use crate::commands::chunks::chunks;
use crate::commands::download::write_archive;
use crate::exit::{Exit, Failure};
use crate::printer;

/// The record of the control plane, if there is one and this host may read it.
async fn record(client: &Client, name: &str) -> Result<Option<ControlVolume>, ClientError> {
    match client.get(&format!("/v1/volumes/{}", escape(name))).await {
        Ok(volume) => Ok(Some(volume)),
        Err(ClientError::Refused(e)) if matches!(e.code.as_str(), "not_found" | "forbidden") => Ok(None),
        Err(e) => Err(e),
    }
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
    let copies = Copies::find(client, node).await?;
    let record = record(client, name).await?;
    let Some(copy) = current(&copies, name, record.as_ref())? else { return Err(copies.missing(name).into()) };
    if let Some(user) = copy.volume.used_by.first() {
        printer::message(&format!(
            "note: container {user} uses volume {name}: files that it changes meanwhile may be inconsistent"
        ));
    }
    let path = format!("/v1/node/volumes/{}/archive{}", escape(name), on_node('?', &copy.node));
    write_archive(client.download(&path).await?, output).await?;
    Ok(Exit::Done)
}

/// `volume import`.
pub(super) async fn import(client: &Client, name: &str, node: Option<&str>, force: bool, file: &str) -> Result<Exit> {
    let copies = Copies::find(client, node).await?;
    let record = record(client, name).await?;
    let place = match (current(&copies, name, record.as_ref())?, node) {
        (Some(copy), _) => copy.node.clone(),
        (None, Some(node)) => node.to_owned(),
        (None, None) => record.as_ref().map(|record| record.node.clone()).unwrap_or_default(),
    };
    let path = format!("/v1/node/volumes/{}/archive?replace={force}{}", escape(name), on_node('&', &place));
    let volume: VolumeView = if file == "-" {
        client.upload(Method::PUT, &path, chunks(tokio::io::stdin())).await?
    } else {
        let opened = tokio::fs::File::open(file).await.with_context(|| format!("open {file}"))?;
        client.upload(Method::PUT, &path, chunks(opened)).await?
    };
    if copies.clustered && record.is_some_and(|record| record.node.is_empty()) {
        // The next container that uses the volume must run where its files are.
        let node = if place.is_empty() { client.get::<ClusterView>("/v1/cluster").await?.node } else { place };
        let pin = VolumePlacement::Pin { node };
        client.post::<ControlVolume>(&format!("/v1/volumes/{}/place", escape(name)), &pin).await?;
    }
    printer::line(&volume.name);
    Ok(Exit::Done)
}
