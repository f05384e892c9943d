//! What commands say about releases: where `rollback` and `undo` would go.

use orch_api::client::{Client, ClientError};
use orch_api::error::{ErrorCode, ErrorDetail, Reason};
use orch_api::release::{ReleaseList, ReleaseOriginView, ReleaseState, ReleaseView, UndoView};
use orch_api::routes;
use orch_console::cells::{ago, milliseconds};
use orch_console::exit::Failure;
use orch_console::printer;
use orch_notice::{self as notice, Notice};

/// The releases of a stack; none if its agent is of an older version.
pub(crate) async fn releases(client: &Client, stack: &str) -> ReleaseList {
    client.call(&routes::RELEASES, [stack], &()).await.unwrap_or_default()
}

/// Says why an agent does not know a route of releases.
pub(crate) fn explain_old_agent(error: ClientError) -> ClientError {
    match error {
        ClientError::Refused(refusal) if refusal.reason == Some(Reason::UnknownRoute) => {
            let detail =
                ErrorDetail::new(ErrorCode::Conflict, "the agent is of an older version, which has no releases");
            detail.with_hint("upgrade it; `orch service rollback` and `orch undo` work with it").into()
        }
        other => other,
    }
}

/// The way back from the release of the request with this log index, unless that is ready; 0 = the present one.
pub(crate) async fn hint(client: &Client, stack: &str, index: u64, failure: &Failure) -> Option<String> {
    let ReleaseList { releases, rollback, undo, working_copies, .. } = releases(client, stack).await;
    let mut failed = failure.services.iter().map(|(service, _)| service).chain(&failure.service);
    let is_working_copy = failed.any(|service| working_copies.contains(service));

    let own =
        releases.iter().find(|it| it.index <= index || index == 0).filter(|it| it.result != ReleaseState::Ready)?;
    let is_rollback =
        own.returns_to.is_some() && own.returns_to == rollback && own.origin == ReleaseOriginView::Rollback;
    let has_failed = own.result == ReleaseState::Failed;
    if let Some(undo) = undo.as_ref().filter(|it| is_rollback && has_failed && it.release == rollback) {
        return Some(format!(
            "the data may not fit this version any more: `orch undo` returns to that of {}",
            age(undo)
        ));
    }
    let word = if has_failed { "has failed" } else { "is not ready" };
    let is_present = releases.first().is_some_and(|present| present.number == own.number);
    let skipped = if is_working_copy { None } else { describe_skipped(&releases, rollback) };
    if rollback.is_none() && is_present {
        return skipped.map(|skipped| format!("release {} {word}; {skipped}", own.number));
    }
    // A release that has returned to the target is the way back itself.
    let ready = rollback.filter(|ready| own.returns_to != Some(*ready) && *ready < own.number)?;
    let with_data = undo.filter(|undo| undo.release == Some(ready));
    // As after `failure_action`: only the data can still go back.
    if releases.first().is_some_and(|present| present.returns_to == Some(ready)) {
        return with_data.map(|undo| format!("`orch undo` returns to the data of {}, too", age(&undo)));
    }
    // A rollback would take back the release of another command.
    if !is_present {
        return None;
    }
    // No release has the mounted code, but its migration may have spoiled the data.
    if is_working_copy {
        return with_data.map(|undo| format!("`orch undo` returns to the data of {}", age(&undo)));
    }
    let with_data =
        with_data.map(|undo| format!("`orch undo` returns to release {ready} with its data of {}; ", age(&undo)));
    Some(format!(
        "release {} {word}: {}`orch rollback` returns to release {ready} and keeps the present data{}",
        own.number,
        with_data.unwrap_or_default(),
        skipped.map(|skipped| format!("; {skipped}")).unwrap_or_default()
    ))
}

/// Names the newest release that `rollback` skips on its way to `target` only because it has no result. Its `up -d` may have succeeded.
/// `releases`: the present one first.
pub(crate) fn describe_skipped(releases: &[ReleaseView], target: Option<u64>) -> Option<Notice> {
    // A way back has left the releases before it on purpose.
    let since_target = releases.iter().take_while(|it| Some(it.number) > target && it.returns_to.is_none());
    let number = since_target.skip(1).find(|it| it.result == ReleaseState::Superseded)?.number;
    Some(notice::superseded_release_skipped(&number))
}

fn age(undo: &UndoView) -> String {
    ago(milliseconds(&undo.created_at)).to_lowercase()
}

/// Says what an `undo` is about to do, and which other data there is.
pub(crate) fn announce(undo: &UndoView) {
    let version = undo.release.map_or("the version".to_owned(), |number| format!("release {number}"));
    let redo = if undo.is_redo { "this is a redo: it takes back the last `undo` or restore, and " } else { "`undo` " };
    let said = format!(
        "{redo}returns to {version} with the data of snapshot {}, taken {}; the present data is kept in a new snapshot restore-…",
        undo.snapshot,
        age(undo)
    );
    printer::message(&said);

    for (number, name) in &undo.others {
        printer::say(notice::snapshot_of_earlier_release(&number, &name));
    }
    if let Some(name) = &undo.newer {
        printer::say(notice::newer_snapshot(&name));
    }
    if let Some(name) = &undo.older {
        printer::say(notice::snapshot_of_earlier_removal(&name));
    }
}
