//! A folder of the host in place of a volume: its export and its move.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use orch_api::client::Client;
use orch_api::host_paths::{FolderMove, FolderQuery};
use orch_api::routes;
use orch_console::exit::{Exit, Failure};
use orch_console::printer;
use orch_console::units::size;
use orch_notice as notice;
use orch_stack::client::legacy::needs_newer_agent;

use crate::download::write_archive;

/// The absolute path that an argument stands for; `None` = it names a volume. As in a stack file, a path has a slash.
pub(super) fn path_of(argument: &str) -> Result<Option<String>> {
    if !argument.contains('/') {
        return Ok(None);
    }

    let mut path = PathBuf::new();
    for part in std::path::absolute(argument).context("find the current folder")?.components() {
        if part == Component::ParentDir {
            path.pop();
        } else {
            path.push(part);
        }
    }
    Ok(Some(path.display().to_string()))
}

/// `volume export`.
pub(super) async fn export(client: &Client, path: &str, node: Option<&str>, output: Option<&Path>) -> Result<Exit> {
    let node = match node {
        Some(node) => node.to_owned(),
        None => home(client, path).await?,
    };

    let export = routes::EXPORT_FOLDER.with([], &FolderQuery { path: path.to_owned() }).on_node(&node);
    write_archive(client.send(export).await.map_err(needs_newer_agent)?, output).await?;
    Ok(Exit::Done)
}

/// The node that has a folder; empty = this host.
async fn home(client: &Client, path: &str) -> Result<String> {
    let folders = client.call(&routes::FOLDERS, [], &()).await.map_err(needs_newer_agent)?;
    let nodes: BTreeSet<String> = folders.into_iter().filter(|it| it.path == path).map(|it| it.node).collect();
    if nodes.len() > 1 {
        let message = format!("several nodes have {path}: {}", Vec::from_iter(nodes).join(", "));
        return Err(Failure::new(Exit::Failed, message).hint("choose one with --node").into());
    }

    match nodes.into_iter().next() {
        Some(node) => Ok(node),
        None if client.call(&routes::NODES, [], &()).await?.len() < 2 => Ok(String::new()),
        None => {
            let message = format!("no service has written to {path}");
            Err(Failure::new(Exit::Failed, message).hint("--node exports what a node has there").into())
        }
    }
}

/// `volume mv`. The leader goes on when the command ends.
pub(super) async fn mv(client: &Client, path: &str, node: &str, timeout: Option<Duration>) -> Result<Exit> {
    let request = FolderMove { path: path.to_owned(), node: node.to_owned() };
    let moving = client.call(&routes::MOVE_FOLDER, [], &request);
    let Ok(moved) = tokio::time::timeout(timeout.unwrap_or(Duration::MAX), moving).await else {
        return Err(Failure::new(Exit::Code(124), format!("timed out; the move of {path} goes on")).into());
    };
    let moved = moved.map_err(needs_newer_agent)?;

    if moved.from.is_empty() {
        printer::message(&format!("{path} is on {node}"));
        return Ok(Exit::Done);
    }
    printer::message(&format!("{path}: {} files, {}: both copies are equal", moved.files, size(moved.bytes)));
    printer::warnings(&moved.warnings);
    if !moved.former.is_empty() {
        printer::say(notice::former_folder_kept(&moved.from, &moved.former));
    }
    printer::line(path);
    Ok(Exit::Done)
}
