//! Removal of unused containers and images of the connected node.

use anyhow::Result;
use orch_api::client::Client;
use orch_api::node::{PruneRequest, Pruned};
use orch_api::routes;

use crate::printer;
use crate::units::size;

/// Removes unused objects and prints them.
pub(super) async fn here(client: &Client, request: &PruneRequest) -> Result<()> {
    report(&client.call(&routes::PRUNE, [], request).await?);
    Ok(())
}

/// Prints the removed objects and their size.
pub(super) fn report(pruned: &Pruned) {
    pruned.removed.iter().for_each(|name| printer::line(name));
    printer::message(&format!("reclaimed {}", size(pruned.reclaimed)));
}
