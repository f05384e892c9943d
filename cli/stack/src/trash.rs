//! Removed volumes: says where they are, brings them back, and erases them.

mod note;
pub(crate) mod undo;

use anyhow::Result;
use futures_util::future::join_all;
use orch_api::client::{Client, ClientError};
use orch_api::error::{ErrorCode, Reason};
use orch_api::routes;
use orch_api::trash::{StackTrash, TrashScope, TrashState, TrashedVolume};
use orch_console::exit::{Exit, Failure};
use orch_console::printer;
use orch_console::settings::Settings;
use orch_notice as notice;

pub(crate) use self::note::note_stack;
pub use self::note::note_volumes;
use crate::inspect::remains;
use crate::snapshot_work::show;

/// A volume in the trash of a node.
#[derive(Debug, Clone)]
pub struct OnNode {
    /// The ID of the node.
    pub node: String,
    pub volume: TrashedVolume,
}

impl OnNode {
    /// Whether a user means it by this name or ID.
    pub fn is_called(&self, word: &str) -> bool {
        self.volume.name == word || self.volume.id == word
    }
}

/// The trash of several nodes.
#[derive(Debug, Default)]
pub struct Trash {
    /// In the order of their removal.
    pub volumes: Vec<OnNode>,
    /// The host names of the nodes that have not answered.
    pub silent: Vec<String>,
}

/// An earlier version has no trash.
fn is_of_earlier_version(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused(refusal) if refusal.reason == Some(Reason::UnknownRoute))
}

impl Trash {
    /// That of the connected node.
    ///
    /// # Errors
    /// When it refuses.
    pub async fn here(client: &Client) -> Result<Self, ClientError> {
        let volumes = match client.call(&routes::NODE_TRASH, [], &()).await {
            Err(error) if is_of_earlier_version(&error) => Vec::new(),
            volumes => volumes?,
        };
        let volumes = volumes.into_iter().map(|volume| OnNode { node: String::new(), volume }).collect();
        Ok(Self { volumes, silent: Vec::new() })
    }

    /// That of all nodes. A worker knows only itself.
    ///
    /// # Errors
    /// When a single host refuses, or the client may not see the trash.
    pub async fn everywhere(client: &Client) -> Result<Self, ClientError> {
        let nodes = client.call(&routes::NODES, [], &()).await.unwrap_or_default();
        if nodes.len() < 2 {
            return Self::here(client).await;
        }

        let asking = nodes.iter().map(|node| client.send(routes::NODE_TRASH.with([], &()).on_node(&node.id)));
        let mut trash = Self::default();
        for (node, answer) in nodes.iter().zip(join_all(asking).await) {
            match answer {
                Ok(volumes) => {
                    trash.volumes.extend(volumes.into_iter().map(|volume| OnNode { node: node.id.clone(), volume }));
                }
                Err(error) if is_of_earlier_version(&error) => {}
                Err(ClientError::Refused(refusal)) if refusal.code == ErrorCode::Forbidden => {
                    return Err(refusal.into());
                }
                Err(_) => trash.silent.push(node.hostname.clone()),
            }
        }
        trash.volumes.sort_by_key(|found| found.volume.removed_at);
        Ok(trash)
    }

    /// Erases the volumes that `is_meant` selects. Returns their names.
    ///
    /// # Errors
    /// When a node fails, or has not answered.
    pub async fn erase(&self, client: &Client, is_meant: impl Fn(&OnNode) -> bool) -> Result<Vec<String>> {
        let mut names = Vec::new();
        for found in self.volumes.iter().filter(|found| found.volume.state == TrashState::Kept && is_meant(found)) {
            let call = routes::ERASE_FROM_TRASH.with([], &vec![found.volume.id.clone()]);
            let erased = client.send(if found.node.is_empty() { call } else { call.on_node(&found.node) }).await?;
            names.extend(erased.into_iter().map(|volume| volume.name));
        }

        if !self.silent.is_empty() {
            let text = format!("the trash of {} is not erased: no answer", self.silent.join(", "));
            return Err(Failure::new(Exit::Failed, text).hint("repeat the command when the node is back").into());
        }
        Ok(names)
    }
}

async fn of_stack(client: &Client, stack: &str, scope: TrashScope) -> Result<StackTrash, ClientError> {
    match client.call(&routes::STACK_TRASH, [stack], &scope).await {
        Err(error) if is_of_earlier_version(&error) => Ok(StackTrash::default()),
        trash => trash,
    }
}

/// The second half of `down -v --erase`. Returns whether there was anything to erase.
pub(crate) async fn erase_stack(settings: &Settings, client: &Client, stack: &str) -> Result<bool> {
    let erased = match client.call(&routes::ERASE_STACK_TRASH, [stack], &()).await {
        Err(error) if is_of_earlier_version(&error) => {
            let text = "the volumes are removed, but an agent of an older version cannot erase what stays of them";
            let hint = "remove their snapshots with `orch snapshot rm`, and in a cluster upgrade all managers";
            return Err(Failure::new(Exit::Failed, text).hint(hint).into());
        }
        erased => erased?,
    };

    for name in &erased.volumes {
        show(settings, &format!("volume {name}"), "Erased");
    }
    for name in &erased.snapshots {
        show(settings, &format!("snapshot {name}"), "Removed");
    }
    for name in &erased.images {
        show(settings, &format!("image {name}"), "Removed");
    }
    for name in &erased.clients {
        show(settings, &format!("client {name}"), "Access ended");
    }
    for name in &erased.notifications {
        show(settings, &format!("notification {name}"), "Ended for this stack");
    }

    printer::warnings(&erased.warnings);
    if !erased.kept_snapshots.is_empty() {
        let names = erased.kept_snapshots.join(" ");
        printer::say(notice::snapshots_still_have_data(&stack, &names));
    }
    remains::note_other_data(client, stack).await;
    Ok([&erased.volumes, &erased.snapshots, &erased.images, &erased.clients, &erased.notifications]
        .iter()
        .any(|names| !names.is_empty()))
}
