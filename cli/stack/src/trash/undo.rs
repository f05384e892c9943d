//! The part of `undo` that brings back removed volumes.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use orch_api::client::{Client, ClientError};
use orch_api::error::ErrorCode;
use orch_api::routes;
use orch_api::snapshot::SnapshotView;
use orch_api::trash::{StackTrashed, TrashScope, TrashState, TrashedVolume};
use orch_console::args::RestoreWait;
use orch_console::cells::{ago, span};
use orch_console::connect::connect;
use orch_console::exit::{Exit, Failure};
use orch_console::printer;
use orch_console::settings::Settings;
use orch_notice as notice;

use super::{OnNode, Trash, of_stack};
use crate::project::stack_file;
use crate::snapshot_work::selected::Selected;
use crate::snapshot_work::show;

/// One `down -v` removes all its volumes within this time, milliseconds: the usual grace period, and some more.
const ONE_REMOVAL_MS: u64 = 60_000;

/// Takes back the last removal of a stack's volumes. `None` = that is not its last step, or nothing is left of it.
pub(crate) async fn last_removal(selected: &Selected<'_>, wait: &RestoreWait) -> Result<Option<Exit>> {
    let trash = of_stack(&selected.client, &selected.stack, TrashScope::LastRemoval).await?;
    if trash.is_incomplete {
        let text =
            format!("the removed volumes of stack {} are on {}: no answer", selected.stack, trash.silent.join(", "));
        return Err(Failure::new(Exit::Failed, text).hint("`orch node ls` shows the state of the nodes").into());
    }

    let (kept, erased): (Vec<_>, Vec<_>) = trash.volumes.iter().partition(|found| found.volume.exists());
    if kept.is_empty() {
        return erased.first().map_or(Ok(None), |found| Err(was_erased(&found.volume).into()));
    }
    for found in erased {
        printer::say(notice::volume_erased(&found.volume.name));
    }
    note_older_data(selected, &kept).await;
    if !trash.has_no_services {
        return bring_into_stack(selected, &kept, true, wait).await.map(Some);
    }

    for found in kept {
        let found = OnNode { node: found.node.clone(), volume: found.volume.clone() };
        bring_back_alone(selected.settings, &selected.client, &found).await?;
    }
    Ok(Some(Exit::Done))
}

/// After a second `down -v`, the last removal has only the data of a new database. The real data must not expire unnoticed.
async fn note_older_data(selected: &Selected<'_>, newest: &[&StackTrashed]) {
    let Ok(trash) = of_stack(&selected.client, &selected.stack, TrashScope::All).await else { return };

    let mut oldest: BTreeMap<&str, &TrashedVolume> = BTreeMap::new();
    for StackTrashed { volume, .. } in trash.volumes.iter().filter(|found| found.volume.state == TrashState::Kept) {
        let is_older =
            |new: &&StackTrashed| new.volume.name == volume.name && volume.removed_at < new.volume.removed_at;
        if newest.iter().any(is_older) && newest.iter().all(|new| new.volume.id != volume.id) {
            oldest.entry(&volume.name).or_insert(volume);
        }
    }
    let Some(first) = oldest.values().min_by_key(|volume| volume.expires_at) else { return };

    let left = span(first.ms_left() / 1000);
    let ids: Vec<&str> = oldest.values().map(|volume| volume.id.as_str()).collect();
    let command = format!("`orch undo {}`", ids.join(" "));
    printer::say(notice::older_data_in_trash(&left, &command));
}

/// After the restore of the snapshot of a `down -v`: names the volumes that this has left out, and that the trash has.
pub(crate) async fn note_excluded(selected: &Selected<'_>, snapshot: &SnapshotView) {
    if snapshot.skipped.is_empty() {
        return;
    }
    let Ok(trash) = of_stack(&selected.client, &selected.stack, TrashScope::All).await else { return };

    let is_kept = |name: &&str| trash.volumes.iter().any(|found| found.volume.exists() && found.volume.name == *name);
    let names: Vec<&str> = snapshot.skipped.iter().map(|mount| mount.source.as_str()).filter(is_kept).collect();
    if !names.is_empty() {
        printer::say(notice::rest_in_trash(&names.join(" ")));
    }
}

/// For an `undo` that has found no step: what the trash has of the stack. If the stack is gone and has no record any more, its last volumes
/// come back alone. Otherwise the user must choose, and `refusal` stands.
pub(crate) async fn after_refusal(selected: &Selected<'_>, refusal: anyhow::Error) -> Result<Exit> {
    let Selected { settings, client, stack, .. } = selected;
    let Ok(trash) = of_stack(client, stack, TrashScope::All).await else { return Err(refusal) };

    let mut newest = BTreeMap::new();
    for found in trash.volumes.iter().filter(|found| found.volume.exists()) {
        newest.insert((&found.volume.name, &found.node), found);
    }
    let Some(last) = newest.values().map(|found| found.volume.removed_at).max() else { return Err(refusal) };
    newest.retain(|_, found| found.volume.removed_at + ONE_REMOVAL_MS >= last);

    let is_gone = matches!(client.call(&routes::STACK, [stack], &()).await, Err(ClientError::Refused(error)) if error.code == ErrorCode::NotFound);
    if !is_gone || newest.values().any(|found| found.replaces.is_some()) {
        let words: Vec<&str> = newest.values().map(|found| super::note::short_name(&found.volume)).collect();
        let when = ago(Some(last));
        printer::say(notice::earlier_removal_in_trash(&words.join(" "), &when));
        return Err(refusal);
    }

    for found in newest.into_values() {
        bring_back_alone(settings, client, &OnNode { node: found.node.clone(), volume: found.volume.clone() }).await?;
    }
    if !settings.dry_run {
        printer::say(notice::data_awaits_up(&stack));
    }
    Ok(Exit::Done)
}

/// `undo VOLUME…`.
pub(crate) async fn by_names(settings: &Settings, words: &[String], wait: &RestoreWait) -> Result<Exit> {
    let client = connect(settings)?;
    let trash = visible_trash(settings, &client).await?;

    let own_stack = stack_file::name_if_any(settings).ok().flatten();

    let mut by_stack: BTreeMap<&str, Vec<&OnNode>> = BTreeMap::new();
    for word in BTreeSet::from_iter(words) {
        // In a project, a volume's key is enough.
        let mut full_names = own_stack.iter().map(|stack| format!("{stack}_{word}"));
        let name = full_names.find(|name| find(&trash, word).is_err() && find(&trash, name).is_ok());
        for found in find(&trash, name.as_ref().unwrap_or(word))? {
            by_stack.entry(&found.volume.stack).or_default().push(found);
        }
    }

    for (stack, volumes) in by_stack {
        let stack = if stack.is_empty() { own_stack.clone() } else { Some(stack.to_owned()) };
        let mut replacing = match &stack {
            Some(stack) => of_stack(&client, stack, TrashScope::All).await.unwrap_or_default().volumes,
            None => Vec::new(),
        };
        let is_meant = |known: &StackTrashed, found: &OnNode| known.volume.id == found.volume.id;
        replacing.retain(|known| known.replaces.is_some() && volumes.iter().any(|found| is_meant(known, found)));

        for found in volumes.iter().filter(|found| !replacing.iter().any(|known| is_meant(known, found))) {
            bring_back_alone(settings, &client, found).await?;
        }
        if let Some(stack) = stack
            && !replacing.is_empty()
        {
            let selected = Selected::of_stack(settings, client.clone(), stack);
            bring_into_stack(&selected, &Vec::from_iter(&replacing), false, wait).await?;
        }
    }
    Ok(Exit::Done)
}

/// A client that is bound to stacks sees only the trash of the stack that she names.
async fn visible_trash(settings: &Settings, client: &Client) -> Result<Trash> {
    match Trash::everywhere(client).await {
        Err(ClientError::Refused(refusal)) if refusal.code == ErrorCode::Forbidden => {}
        trash => return Ok(trash?),
    }

    let trash = of_stack(client, &stack_file::name_to_change(settings)?, TrashScope::All).await?;
    let volumes = trash.volumes.into_iter().map(|found| OnNode { node: found.node, volume: found.volume }).collect();
    Ok(Trash { volumes, silent: trash.silent })
}

/// The newest removed volume with this name or ID. A global service has had one on each node.
fn find<'t>(trash: &'t Trash, word: &str) -> Result<Vec<&'t OnNode>, Failure> {
    let mut called = trash.volumes.iter().rev().filter(|found| found.is_called(word));
    let mut newest: Vec<&OnNode> = Vec::new();
    for found in called.clone().filter(|found| found.volume.exists()) {
        let is_of_same_removal = |first: &&OnNode| first.volume.removed_at < found.volume.removed_at + ONE_REMOVAL_MS;
        if newest.first().is_none_or(is_of_same_removal) && newest.iter().all(|other| other.node != found.node) {
            newest.push(found);
        }
    }
    if !newest.is_empty() {
        return Ok(newest);
    }
    if let Some(erased) = called.next() {
        return Err(was_erased(&erased.volume));
    }

    let mut text = format!("the trash has no volume {word}");
    if !trash.silent.is_empty() {
        text += &format!(" on the nodes that answer; {} may have it", trash.silent.join(", "));
    }
    Err(Failure::new(Exit::Failed, text).hint("`orch system df -v` lists the trash"))
}

fn was_erased(volume: &TrashedVolume) -> Failure {
    Failure::new(Exit::Failed, notice::volume_erased(&volume.name))
}

/// Makes a removed volume a volume again, without its stack.
async fn bring_back_alone(settings: &Settings, client: &Client, found: &OnNode) -> Result<()> {
    let resource = format!("volume {}", found.volume.name);
    let removed = ago(Some(found.volume.removed_at));
    if settings.dry_run {
        printer::line(&format!("bring back {resource}, removed {removed}"));
        return Ok(());
    }

    let call = routes::BRING_BACK_VOLUME.with([&found.volume.id], &());
    client.send(if found.node.is_empty() { call } else { call.on_node(&found.node) }).await?;
    show(settings, &resource, &format!("Restored (removed {removed})"));
    Ok(())
}

/// Restores a stack with removed volumes. With `whole`, it also returns to its version before their removal.
async fn bring_into_stack(
    selected: &Selected<'_>,
    volumes: &[&StackTrashed],
    whole: bool,
    wait: &RestoreWait,
) -> Result<Exit> {
    for StackTrashed { volume, removed_as, replaces, .. } in volumes {
        let key = removed_as.as_ref().or(replaces.as_ref()).filter(|_| volume.anonymous);
        let name = key.map_or(format!("volume {}", volume.name), |key| format!("anonymous volume {key}"));
        printer::message(&format!("bringing back {name}, removed {}", ago(Some(volume.removed_at))));
    }

    let ids = volumes.iter().map(|found| found.volume.id.clone()).collect();
    selected.bring_back(ids, whole, wait).await
}
