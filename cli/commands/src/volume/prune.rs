//! Removal of unused objects together with the volumes that stacks left behind, on this host or on all nodes of a cluster.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use futures_util::future::join_all;
use orch_api::client::{Client, ClientError};
use orch_api::error::ErrorCode;
use orch_api::node::{PruneRequest, Pruned};
use orch_api::placement::VolumeRemoval;
use orch_api::routes;
use orch_console::exit::{Exit, Failure};
use orch_console::printer;
use orch_console::units::size;
use orch_notice as notice;
use orch_spec::Holder;

use super::remove;
use crate::prune::report;

/// Lists the named volumes that a prune of all volumes may take, before the question.
pub(crate) async fn print_named(client: &Client, all_nodes: bool) -> Result<()> {
    let nodes = if all_nodes {
        client.call(&routes::NODES, [], &()).await?.into_iter().map(|node| node.id).collect()
    } else {
        vec![client.call(&routes::INFO, [], &()).await?.node]
    };
    let mut names = BTreeSet::new();
    for answer in join_all(nodes.iter().map(|node| unneeded_names(client, node))).await {
        match answer {
            Ok(found) => names.extend(found),
            Err(error) => printer::say(notice::volumes_not_listed(&error)),
        }
    }
    if !names.is_empty() {
        printer::message(&format!(
            "Named volumes that no deployed service needs: {}",
            Vec::from_iter(names).join(", ")
        ));
    }
    Ok(())
}

/// The named volumes of a node that no deployed service needs.
async fn unneeded_names(client: &Client, node: &str) -> Result<Vec<String>, ClientError> {
    let keeps = |holder: &Holder| matches!(holder, Holder::Service(_));
    let mut volumes = client.send(routes::NODE_VOLUMES.with([], &()).on_node(node)).await?;
    volumes.retain(|volume| !volume.anonymous && !volume.held_by.iter().any(keeps));
    Ok(volumes.into_iter().map(|volume| volume.name).collect())
}

/// Removes unused objects of the connected node and prints them.
pub(crate) async fn here(client: &Client, request: &PruneRequest) -> Result<()> {
    let mut pruned = client.call(&routes::PRUNE, [], request).await?;
    // An agent of 0.2.0 leaves the volumes that have a record.
    if request.all_volumes && pruned.kept.is_none() {
        let own = client.call(&routes::INFO, [], &()).await?.node;
        prune_records(client, &mut BTreeMap::from([(own.as_str(), &mut pruned)])).await?;
    }
    report(&pruned);
    warn_of_older_agent(request, &pruned, "this host");
    Ok(())
}

fn warn_of_older_agent(request: &PruneRequest, pruned: &Pruned, host: &str) {
    if request.all_that_matches && !pruned.is_limited {
        printer::say(notice::filter_ignored_by_old_agent(&host));
    }
}

/// Removes unused objects of all nodes. Prints a line for each node, and the sum.
pub(crate) async fn everywhere(client: &Client, request: &PruneRequest) -> Result<Exit> {
    let nodes = client.call(&routes::NODES, [], &()).await?;
    let mut answers =
        join_all(nodes.iter().map(|node| client.send(routes::PRUNE.with([], request).on_node(&node.id)))).await;
    if request.all_volumes {
        let answered =
            nodes.iter().zip(&mut answers).filter_map(|(node, answer)| Some((node.id.as_str(), answer.as_mut().ok()?)));
        prune_records(client, &mut answered.collect()).await?;
    }
    for (node, answer) in nodes.iter().zip(&answers) {
        printer::line(&match answer {
            Ok(pruned) => {
                warn_of_older_agent(request, pruned, &node.hostname);
                format!("{}: {} removed, {} reclaimed", node.hostname, pruned.removed.len(), size(pruned.reclaimed))
            }
            Err(why) => format!("{}: not cleaned: {why}", node.hostname),
        });
    }
    let sum = answers.iter().flatten().map(|pruned| pruned.reclaimed).sum();
    let failed = answers.iter().filter(|answer| answer.is_err()).count();
    printer::message(&format!("reclaimed {} on {} nodes", size(sum), nodes.len() - failed));
    if failed == 0 {
        return Ok(Exit::Done);
    }
    Err(Failure::new(Exit::Failed, format!("{failed} of {} nodes were not cleaned", nodes.len())).into())
}

/// Removes the unused volumes of these nodes that a node does not remove alone: those of workers, and those with data on several nodes.
async fn prune_records(client: &Client, nodes: &mut BTreeMap<&str, &mut Pruned>) -> Result<()> {
    let records = client.call(&routes::VOLUMES, [], &()).await?;
    let usage = join_all(nodes.keys().map(|node| client.send(routes::DISK_USE.with([], &()).on_node(node)))).await;
    let what = VolumeRemoval::Unused(nodes.keys().map(|id| (*id).to_owned()).collect());
    for name in records.iter().filter(|record| !record.declared).map(|record| &record.name) {
        let had = match remove(client, name, &what).await {
            Err(ClientError::Refused(e))
                if matches!(e.code, ErrorCode::InUse | ErrorCode::NotFound | ErrorCode::Conflict) =>
            {
                continue;
            }
            had => had?,
        };
        for ((id, pruned), usage) in nodes.iter_mut().zip(&usage) {
            if !had.iter().any(|node| node == id) {
                continue;
            }
            pruned.removed.push(name.clone());
            pruned.reclaimed += usage.as_ref().ok().and_then(|usage| usage.volume_sizes.get(name)).unwrap_or(&0);
        }
    }
    Ok(())
}
