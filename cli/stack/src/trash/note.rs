//! What a command says after it has removed volumes.
//!
//! That they can come back is for a person, so it needs a terminal. That they cannot is a warning, also in a script.

use std::io::IsTerminal;
use std::time::Instant;

use orch_api::client::Client;
use orch_api::trash::{TrashScope, TrashState, TrashedVolume};
use orch_console::cells::span;
use orch_console::printer;
use orch_notice as notice;

use super::{Trash, of_stack};

/// A note names no more volumes. `system df -v` has them all.
const MAX_NAMED: usize = 3;

/// After a command that has begun at this time, and may have removed volumes of a stack.
pub(crate) async fn note_stack(client: &Client, stack: &str, began: Instant) {
    let Ok(trash) = of_stack(client, stack, TrashScope::LastRemoval).await else { return };
    let volumes = trash.volumes.into_iter().map(|found| found.volume);
    say(&removed_since(volumes, began), |_| "`orch undo` brings it back".to_owned());
}

/// The same for any volumes.
pub async fn note_volumes(client: &Client, began: Instant) {
    let trash = if is_for_person() { Trash::everywhere(client).await } else { Trash::here(client).await };
    let volumes = trash.unwrap_or_default().volumes.into_iter().map(|found| found.volume);

    say(&removed_since(volumes, began), |kept| {
        if kept.len() > MAX_NAMED {
            return "`orch system df -v` lists it, `orch undo NAME` brings it back".to_owned();
        }
        let words: Vec<&str> = kept.iter().map(|volume| short_name(volume)).collect();
        format!("`orch undo {}` brings it back", words.join(" "))
    });
}

/// The name of an anonymous volume has 64 digits.
pub(super) fn short_name(volume: &TrashedVolume) -> &str {
    if volume.anonymous { &volume.id } else { &volume.name }
}

fn is_for_person() -> bool {
    std::io::stderr().is_terminal()
}

fn removed_since(volumes: impl Iterator<Item = TrashedVolume>, began: Instant) -> Vec<TrashedVolume> {
    // Both times are cut to milliseconds.
    let elapsed = began.elapsed().as_millis() + 1;
    volumes.filter(|volume| u128::from(volume.removed_ms_ago) <= elapsed).collect()
}

fn say(volumes: &[TrashedVolume], way_back: impl Fn(&[&TrashedVolume]) -> String) {
    let erased = volumes.iter().filter(|volume| volume.state == TrashState::Erased);
    let erased: Vec<&str> = erased.map(|volume| volume.name.as_str()).collect();
    if !erased.is_empty() {
        let names = erased.join(", ");
        printer::say(notice::trash_has_no_room(&names));
    }

    let kept: Vec<&TrashedVolume> = volumes.iter().filter(|volume| volume.state == TrashState::Kept).collect();
    let shortest = kept.iter().map(|volume| volume.expires_at.saturating_sub(volume.removed_at)).min();
    if let Some(stay_ms) = shortest
        && is_for_person()
    {
        printer::say(notice::data_in_trash(&span(stay_ms / 1000), &way_back(&kept)));
    }
}
