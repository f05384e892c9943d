//! Names the anonymous volumes that stay behind when containers move to another node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use orch_api::client::Client;
use orch_api::placement::TaskMoveView;
use orch_api::routes;
use orch_console::printer;
use orch_notice as notice;
use orch_spec::Holder;

/// A node that takes longer is about to be seen as down.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Warns of the anonymous volumes that these moves leave behind.
pub(crate) async fn warn_of_moves(client: &Client, moves: &[TaskMoveView]) {
    let mut moving: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for next in moves {
        moving.entry(&next.from).or_default().insert(next.container_name.clone());
    }
    for (node, containers) in &moving {
        warn(client, node, containers).await;
    }
}

/// Warns of the anonymous volumes of these containers. Only their node knows those that an image declares.
pub(crate) async fn warn(client: &Client, node: &str, containers: &BTreeSet<String>) {
    if node.is_empty() || containers.is_empty() {
        return;
    }
    let listing = tokio::time::timeout(ANSWER_TIMEOUT, client.send(routes::NODE_VOLUMES.with([], &()).on_node(node)));
    let Ok(Ok(volumes)) = listing.await else {
        return printer::say(notice::anonymous_volumes_unknown());
    };
    for volume in volumes.iter().filter(|volume| volume.anonymous) {
        let coming = volume.held_by.iter().filter_map(|holder| match holder {
            Holder::NewContainer(name) => Some(name),
            _ => None,
        });
        if let Some(user) = volume.used_by.iter().chain(coming).find(|user| containers.contains(*user)) {
            let name = &volume.name;
            printer::say(notice::anonymous_volume_does_not_move(&name, &user));
        }
    }
}
