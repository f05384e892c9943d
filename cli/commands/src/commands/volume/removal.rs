//! Removal of volumes, wherever they are.

use std::time::Duration;

use orch_api::client::{Client, ClientError};
use orch_api::control::NodeView;
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::routes;

use crate::commands::volume_copies::{Copies, Copy};
use crate::printer;

/// How long to wait until the nodes have removed a volume: a large one takes as long as a rename, so only a busy node needs it.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);
/// How often to check that.
const REMOVAL_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Removes a volume on all nodes, or only the copy of one node.
pub(crate) async fn remove(
    client: &Client,
    copies: &Copies,
    name: &str,
    node: Option<&NodeView>,
) -> Result<(), ClientError> {
    let all: Vec<&Copy> = copies.of(name).collect();
    let chosen: Vec<&Copy> =
        all.iter().copied().filter(|copy| node.is_none_or(|node| node.id == copy.node || !copies.clustered)).collect();
    // The nodes know the current users; the control plane would notice them only later.
    if let Some((copy, user)) = chosen.iter().find_map(|copy| Some((copy, copy.volume.used_by.first()?))) {
        let message = format!("volume {name} is in use by container {user}{}", copy.place());
        return Err(ErrorDetail::new(ErrorCode::InUse, message).with_hint("remove the container first").into());
    }
    if let Some(node) = node {
        let [copy] = chosen.as_slice() else {
            let detail = ErrorDetail::new(ErrorCode::NotFound, format!("node {} has no volume {name}", node.hostname));
            return Err(ClientError::Refused(detail.with_hint("`orch volume ls` shows where volumes are")));
        };
        let is_outdated = copy.volume.stamp.is_some() && copy.volume.live().is_none();
        if all.len() > 1 || !copies.silent.is_empty() || is_outdated {
            return client.send(copy.removal()).await;
        }
    }
    match client.call(&routes::REMOVE_VOLUME, [name], &()).await {
        Ok(_) => wait_until_removed(client, copies, name).await,
        // A volume of standalone containers.
        Err(ClientError::Refused(e)) if e.code == ErrorCode::NotFound => match all.as_slice() {
            [] => Err(copies.missing(name)),
            [copy] => client.send(copy.removal()).await,
            several => {
                let nodes: Vec<&str> = several.iter().map(|copy| copy.volume.node.as_str()).collect();
                let text = format!("several nodes have a volume {name}: {}", nodes.join(", "));
                Err(ClientError::Refused(
                    ErrorDetail::new(ErrorCode::Conflict, text).with_hint("choose one with --node"),
                ))
            }
        },
        Err(e) => Err(e),
    }
}

/// Whether no node that answers has the volume any more.
async fn is_gone(client: &Client, copies: &Copies, name: &str) -> bool {
    for copy in copies.of(name) {
        let answer = client.send(copy.call(&routes::NODE_VOLUME)).await;
        if !matches!(answer, Err(ClientError::Refused(detail)) if detail.code == ErrorCode::NotFound) {
            return false;
        }
    }
    true
}

/// Waits until all nodes that answer have removed a volume.
async fn wait_until_removed(client: &Client, copies: &Copies, name: &str) -> Result<(), ClientError> {
    let deadline = tokio::time::Instant::now() + REMOVAL_TIMEOUT;
    while tokio::time::Instant::now() < deadline {
        match client.call(&routes::VOLUME, [name], &()).await {
            Err(ClientError::Refused(e)) if e.code == ErrorCode::NotFound => return Ok(()),
            Ok(_) if !copies.silent.is_empty() && is_gone(client, copies, name).await => {
                let nodes = copies.silent_hosts();
                printer::message(&format!("note: {nodes} may have volume {name} and will remove it on return"));
                return Ok(());
            }
            Ok(_) | Err(ClientError::Refused(_)) => {}
            Err(e) => return Err(e),
        }
        tokio::time::sleep(REMOVAL_POLL_INTERVAL).await;
    }
    let message =
        format!("timed out after {} s waiting for the nodes to remove volume {name}", REMOVAL_TIMEOUT.as_secs());
    Err(ClientError::Refused(ErrorDetail::new(ErrorCode::Timeout, message)))
}
