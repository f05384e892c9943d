//! Removal of unused containers and images of the connected node.

use anyhow::Result;
use orch_api::client::Client;
use orch_api::node::{PruneRequest, Pruned};
use orch_api::routes;
use orch_console::printer;
use orch_console::units::size;
use orch_notice as notice;
use orch_spec::Holder;

/// Removes unused objects and prints them.
pub(crate) async fn here(client: &Client, request: &PruneRequest) -> Result<()> {
    report(&client.call(&routes::PRUNE, [], request).await?);
    Ok(())
}

/// Prints the removed objects and their size.
pub(crate) fn report(pruned: &Pruned) {
    for name in &pruned.removed {
        printer::line(name);
    }
    for (name, holders) in pruned.kept.iter().flatten() {
        // Other holders get no note: a user expects them to keep an object.
        if let [holder @ (Holder::Node(_) | Holder::SilentNode(_) | Holder::Pull | Holder::Export), ..] =
            holders.as_slice()
        {
            printer::say(notice::kept_by_prune(&name, &holder));
        }
    }
    if let Some(bytes) = pruned.former_logs {
        printer::message(&format!("removed the logs of former containers, {}", size(bytes)));
    }
    printer::message(&format!("reclaimed {}", size(pruned.reclaimed)));
}
