//! `volume mv` and `volume pin`: which node has the data of a volume.
//!
//! The managers carry out a move: it continues when the command ends.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use orch_api::client::{Client, ClientError};
use orch_api::control::{NodeView, TaskView, VolumeMoveView, VolumeView as ControlVolume};
use orch_api::error::ErrorCode;
use orch_api::placement::VolumePlacement;
use orch_api::query::TaskQuery;
use orch_api::routes;
use orch_console::exit::{Exit, Failure};
use orch_console::printer;
use orch_console::settings::Settings;
use orch_console::units::size;
use orch_notice as notice;
use orch_spec::task::DesiredTask;
use orch_stack::follow::{Follow, follow};

/// How often to ask how far a move is.
const MOVE_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long to wait until the former copy is removed: its agent has to notice first that the volume is no longer assigned to it.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of the rule with which nodes stamp their volumes.
const STAMPS_RULE: u32 = 26;

async fn get(client: &Client, name: &str) -> Result<ControlVolume> {
    Ok(client.call(&routes::VOLUME, [name], &()).await?)
}

async fn node(client: &Client, name: &str) -> Result<NodeView> {
    Ok(client.call(&routes::NODE, [name], &()).await?)
}

async fn place(client: &Client, name: &str, step: &VolumePlacement) -> Result<ControlVolume> {
    Ok(client.call(&routes::PLACE_VOLUME, [name], step).await?)
}

/// The volume and those that move with it.
fn together(volume: &ControlVolume) -> Vec<&str> {
    std::iter::once(&volume.name).chain(&volume.joined).map(String::as_str).collect()
}

/// `volume mv`. The managers move the volume; the command shows what they do.
pub(super) async fn mv(
    settings: &Settings,
    client: &Client,
    name: &str,
    to: &str,
    timeout: Option<Duration>,
) -> Result<Exit> {
    let target = node(client, to).await?;
    let mut volume = get(client, name).await?;
    if volume.moving_to.is_empty() && !volume.moved_from.is_empty() {
        // An earlier move has copied everything and waits for the service.
        finish(settings, client, &volume, timeout).await?;
        volume = get(client, name).await?;
    }
    if volume.node == target.id {
        if !volume.moving_to.is_empty() {
            place(client, name, &VolumePlacement::Release).await?;
        }
        printer::message(&format!("volume {name} is on {}", target.hostname));
        return Ok(Exit::Done);
    }
    let joined = joined_on_its_node(client, &volume).await?;
    volume.joined.clone_from(&joined);
    if volume.moving_to.is_empty() {
        check_standalone_containers(client, &volume).await?;
        warn_of_anonymous_volumes(client, &volume).await?;
    }
    let volume = place(client, name, &VolumePlacement::Move { node: target.id.clone() }).await?;
    let volume = ControlVolume { joined, ..volume };
    let source = node(client, &volume.node).await?;
    let names = together(&volume).join(", ");
    let from = &source.hostname;
    printer::message(&format!("moving {names} from {from} to {}; containers that use it are stopped", target.hostname));
    let moved = tokio::select! {
        moved = wait_for_copy(client, &volume, &target) => moved,
        _ = tokio::signal::ctrl_c() => {
            place(client, name, &VolumePlacement::Release).await?;
            Err(Failure::new(Exit::Code(130), "interrupted").into())
        }
    };
    let volume = match moved {
        Ok(volume) => volume,
        Err(error) if error.downcast_ref::<Failure>().is_some() => {
            printer::message(&format!("the data of {names} stays on {from}; its containers start there again"));
            return Err(error);
        }
        Err(error) => {
            printer::say(notice::move_continues(&name));
            return Err(error);
        }
    };
    finish(settings, client, &volume, timeout).await?;
    printer::line(name);
    Ok(Exit::Done)
}

/// The volumes that a move of this one takes along.
async fn joined_on_its_node(client: &Client, volume: &ControlVolume) -> Result<Vec<String>> {
    let mut joined = Vec::new();
    for name in &volume.joined {
        if get(client, name).await?.node == volume.node {
            joined.push(name.clone());
        }
    }
    Ok(joined)
}

/// Waits until the managers have copied the volumes of a move. A [`Failure`] says why they have given it up.
async fn wait_for_copy(client: &Client, begun: &ControlVolume, target: &NodeView) -> Result<ControlVolume> {
    let volume = loop {
        let volume = get(client, &begun.name).await?;
        if volume.move_id != begun.move_id {
            break volume;
        }
        tokio::time::sleep(MOVE_POLL_INTERVAL).await;
    };
    if volume.node != target.id {
        let last = volume.last_move.filter(|last| last.id == begun.move_id && !last.error.is_empty());
        let why = last.map_or_else(|| "another command has ended the move".to_owned(), |last| last.error);
        return Err(Failure::new(Exit::Failed, why).into());
    }
    for name in together(begun) {
        let VolumeMoveView { files, bytes, .. } = get(client, name).await?.last_move.unwrap_or_default();
        printer::message(&format!("{name}: {files} files, {}: both copies are equal", size(bytes)));
    }
    Ok(ControlVolume { joined: begun.joined.clone(), ..volume })
}

async fn warn_of_anonymous_volumes(client: &Client, volume: &ControlVolume) -> Result<()> {
    let mut users = BTreeSet::new();
    for name in together(volume) {
        users.extend(get(client, name).await?.users);
    }
    super::anonymous::warn(client, &volume.node, &users).await;
    Ok(())
}

/// Refuses to move a volume that containers outside of stacks use: they would not be started again.
async fn check_standalone_containers(client: &Client, volume: &ControlVolume) -> Result<()> {
    if volume.node.is_empty() {
        return Ok(());
    }
    let tasks =
        client.call(&routes::TASKS, [], &TaskQuery { node: Some(volume.node.clone()), ..TaskQuery::default() }).await?;
    for name in together(volume) {
        let copy = match client.send(routes::NODE_VOLUME.with([name], &()).on_node(&volume.node)).await {
            // The managers say why it cannot be moved.
            Err(ClientError::Refused(detail)) if detail.code == ErrorCode::NotFound => continue,
            copy => copy?,
        };
        copy.check_no_debug_shell().map_err(ClientError::Refused)?;
        let is_task = |user: &&String| tasks.iter().any(|task| task.container_name == **user);
        if let Some(user) = copy.used_by.iter().find(|user| !is_task(user)) {
            let message = format!("volume {name} is in use by container {user}, which belongs to no stack");
            return Err(Failure::new(Exit::Failed, message).hint("stop and remove the container first").into());
        }
    }
    Ok(())
}

/// Waits until the containers run on the new node and the managers have removed the former copy.
async fn finish(settings: &Settings, client: &Client, volume: &ControlVolume, timeout: Option<Duration>) -> Result<()> {
    let name = &volume.name;
    let from = &volume.moved_from;
    let from = if from.is_empty() {
        String::new()
    } else {
        node(client, from).await.map_or(from.clone(), |node| node.hostname)
    };
    if let Err(error) = wait_for_services(settings, client, volume, timeout).await {
        printer::say(notice::copy_kept_until_start(&from, &name));
        return Err(error);
    }
    let begun = tokio::time::Instant::now();
    for name in together(volume) {
        while !get(client, name).await?.moved_from.is_empty() {
            if begun.elapsed() > REMOVAL_TIMEOUT {
                printer::say(notice::copy_removed_later(&from, &name));
                return Ok(());
            }
            tokio::time::sleep(MOVE_POLL_INTERVAL).await;
        }
        let former = routes::NODE_VOLUME.with([name], &()).on_node(&from);
        if !from.is_empty() && client.send(former).await.is_ok_and(|copy| copy.stamp.is_some()) {
            printer::say(notice::former_copy_stays(&from, &name));
        }
    }
    Ok(())
}

async fn wait_for_services(
    settings: &Settings,
    client: &Client,
    volume: &ControlVolume,
    timeout: Option<Duration>,
) -> Result<()> {
    let mut users: BTreeSet<String> = BTreeSet::new();
    for name in together(volume) {
        users.extend(get(client, name).await?.users);
    }
    let tasks = client.call(&routes::TASKS, [], &TaskQuery::default()).await?;
    let mut stacks: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let runs = |task: &TaskView| matches!(task.desired, DesiredTask::Running | DesiredTask::Paused);
    for task in tasks.into_iter().filter(|task| users.contains(&task.container_name) && runs(task)) {
        stacks.entry(task.stack).or_default().insert(task.service);
    }
    for (stack, services) in stacks {
        follow(client, settings, &Follow { timeout, ..Follow::since(&stack, services, 0) }).await?;
    }
    Ok(())
}

/// Whether a node runs a version that stamps copies with data.
fn stamps(node: &NodeView) -> bool {
    node.rules >= STAMPS_RULE
}

/// `volume pin`: the copy of this node becomes the data of the volume; with `empty`, a new one does.
pub(super) async fn pin(
    settings: &Settings,
    client: &Client,
    name: &str,
    to: &str,
    empty: bool,
    timeout: Option<Duration>,
) -> Result<Exit> {
    let target = node(client, to).await?;
    let volume = get(client, name).await?;
    if volume.node == target.id && volume.problem.is_empty() && volume.moving_to.is_empty() && !empty {
        printer::message(&format!("volume {name} is on {} already", target.hostname));
        return Ok(Exit::Done);
    }
    check_copies(client, &volume, &target, to, empty).await?;
    if volume.node != target.id {
        warn_of_anonymous_volumes(client, &volume).await?;
    }
    let chosen = target.id.clone();
    let step = if empty { VolumePlacement::Empty { node: chosen } } else { VolumePlacement::Pin { node: chosen } };
    let placed = place(client, name, &step).await?;
    if placed.last_failover != volume.last_failover {
        super::replicas::warn_of_failover(&placed);
    }
    wait_for_services(settings, client, &placed, timeout).await?;
    if !volume.node.is_empty() && volume.node != target.id && volume.problem.is_empty() {
        let other = node(client, &volume.node).await.map_or(volume.node, |node| node.hostname);
        printer::say(notice::former_copy_stays(&other, &name));
    }
    printer::line(name);
    Ok(Exit::Done)
}

/// Refuses a pin to a node that lacks the data; with `empty`, only warns. `to` is the node as the user has named it.
async fn check_copies(client: &Client, volume: &ControlVolume, target: &NodeView, to: &str, empty: bool) -> Result<()> {
    for name in together(volume) {
        let copy = client.send(routes::NODE_VOLUME.with([name], &()).on_node(&target.id)).await;
        let copy = match copy {
            Err(ClientError::Refused(detail)) if detail.code == ErrorCode::NotFound => None,
            copy => Some(copy?),
        };
        let record = get(client, name).await?;
        let host = &target.hostname;
        let is_lost = !record.problem.is_empty() && !empty;
        let has_replica = is_lost && record.replica.as_ref().is_some_and(|replica| replica.node == *host);
        if has_replica || !record.driver_opts.is_empty() || copy.as_ref().is_some_and(|copy| copy.stamp.is_some()) {
            continue;
        }
        if empty {
            printer::say(notice::volume_pinned_empty(&name, &host));
        } else if copy.is_none() || !record.node.is_empty() && stamps(target) {
            let message =
                format!("node {host} has no {} {name}", if copy.is_none() { "volume" } else { "data of volume" });
            let hint = format!(
                "`orch volume ls` shows where volumes are; `orch volume mv {name} {to}` moves it there, and --empty starts without its data"
            );
            return Err(Failure::new(Exit::Failed, message).hint(hint).into());
        }
    }
    Ok(())
}
