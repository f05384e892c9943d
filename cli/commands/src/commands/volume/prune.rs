//! Removal of unused objects together with the volumes that stacks left behind, on this host or on all nodes of a cluster.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use futures_util::future::join_all;
use orch_api::client::{Client, ClientError};
use orch_api::error::ErrorCode;
use orch_api::node::{PruneRequest, Pruned};
use orch_api::routes;

use super::removal::{remove, remove_here};
use crate::commands::prune::report;
use crate::commands::volume_copies::{Copies, Copy};
use crate::exit::{Exit, Failure};
use crate::printer;
use crate::units::size;

/// Removes unused objects of the connected node and prints them.
pub(crate) async fn here(client: &Client, request: &PruneRequest) -> Result<()> {
    let mut pruned = client.call(&routes::PRUNE, [], request).await?;
    if request.all_volumes {
        prune_volumes_of_stacks(client, &mut pruned).await?;
    }
    report(&pruned);
    Ok(())
}

/// Removes the volumes that stacks left behind. The control plane knows them, and refuses to remove those in use.
async fn prune_volumes_of_stacks(client: &Client, pruned: &mut Pruned) -> Result<()> {
    let used = async || client.call(&routes::DISK_USE, [], &()).await.map(|usage| usage.volumes.0);
    let before = used().await?;
    let volumes = client.call(&routes::NODE_VOLUMES, [], &()).await?;
    let declared = declared(client).await?;
    for volume in volumes.into_iter().filter(|volume| volume.used_by.is_empty() && !declared.contains(&volume.name)) {
        match remove_here(client, &volume.name).await {
            Ok(()) => pruned.removed.push(volume.name),
            Err(ClientError::Refused(e)) if matches!(e.code, ErrorCode::InUse | ErrorCode::NotFound) => {}
            Err(e) => return Err(e.into()),
        }
    }
    pruned.reclaimed += before.saturating_sub(used().await?);
    Ok(())
}

/// The volumes of deployed stacks. They are kept, also while their services have no containers.
async fn declared(client: &Client) -> Result<BTreeSet<String>> {
    let volumes = client.call(&routes::VOLUMES, [], &()).await?;
    Ok(volumes.into_iter().filter(|volume| volume.declared).map(|volume| volume.name).collect())
}

/// What was removed on one node, or why nothing was.
type Removed = Result<(usize, u64), String>;

/// Removes unused objects of all nodes. Prints a line for each node, and the sum.
pub(crate) async fn everywhere(client: &Client, request: &PruneRequest) -> Result<Exit> {
    let nodes = client.call(&routes::NODES, [], &()).await?;
    let pruned = join_all(nodes.iter().map(async |node| {
        let pruned = client.send(routes::PRUNE.with([], request).on_node(&node.id)).await;
        pruned.map(|pruned| (pruned.removed.len(), pruned.reclaimed)).map_err(|error| error.to_string())
    }));
    let mut removed: BTreeMap<&str, Removed> = nodes.iter().map(|node| node.id.as_str()).zip(pruned.await).collect();
    if request.all_volumes {
        prune_volumes_everywhere(client, &mut removed).await?;
    }
    let (mut sum, mut failed) = (0, 0);
    for node in &nodes {
        match removed.get(node.id.as_str()) {
            Some(Ok((count, bytes))) => {
                sum += bytes;
                printer::line(&format!("{}: {count} removed, {} reclaimed", node.hostname, size(*bytes)));
            }
            Some(Err(why)) => {
                failed += 1;
                printer::line(&format!("{}: not cleaned: {why}", node.hostname));
            }
            None => {}
        }
    }
    printer::message(&format!("reclaimed {} on {} nodes", size(sum), nodes.len() - failed));
    if failed == 0 {
        return Ok(Exit::Done);
    }
    Err(Failure::new(Exit::Failed, format!("{failed} of {} nodes were not cleaned", nodes.len())).into())
}

/// Removes the volumes that stacks left behind, from the nodes that answer.
async fn prune_volumes_everywhere(client: &Client, removed: &mut BTreeMap<&str, Removed>) -> Result<()> {
    let copies = Copies::find(client, None).await?;
    let used: BTreeSet<&str> =
        copies.found.iter().filter(|copy| !copy.volume.used_by.is_empty()).map(Copy::name).collect();
    let unused: BTreeSet<&str> = copies.found.iter().map(Copy::name).filter(|name| !used.contains(name)).collect();
    let (before, declared) = (volume_bytes(client, removed).await, declared(client).await?);
    for name in unused.into_iter().filter(|name| !declared.contains(*name)) {
        match remove(client, &copies, name, None).await {
            Ok(()) => {
                for copy in copies.of(name) {
                    if let Some(Ok((count, _))) = removed.get_mut(copy.node.as_str()) {
                        *count += 1;
                    }
                }
            }
            Err(ClientError::Refused(e))
                if matches!(e.code, ErrorCode::InUse | ErrorCode::NotFound | ErrorCode::Conflict) => {}
            Err(e) => return Err(e.into()),
        }
    }
    let after = volume_bytes(client, removed).await;
    for (node, before) in before {
        if let (Some(Ok((_, bytes))), Some(after)) = (removed.get_mut(node.as_str()), after.get(&node)) {
            *bytes += before.saturating_sub(*after);
        }
    }
    Ok(())
}

/// Bytes of all volumes of the nodes that answer.
async fn volume_bytes(client: &Client, nodes: &BTreeMap<&str, Removed>) -> BTreeMap<String, u64> {
    let answering = nodes.iter().filter(|(_, removed)| removed.is_ok()).map(|(node, _)| *node);
    let usage = join_all(answering.map(async |node| {
        let usage = client.send(routes::DISK_USE.with([], &()).on_node(node)).await.ok()?;
        Some((node.to_owned(), usage.volumes.0))
    }));
    usage.await.into_iter().flatten().collect()
}
