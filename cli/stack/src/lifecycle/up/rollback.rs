//! `up --rollback`. The leader begins the rollback of a failed release, and the command only follows it.

use std::time::{Duration, Instant};

use anyhow::Result;
use orch_api::client::{Client, ClientError};
use orch_api::control::{ApplyResponse, EventAction, Goal};
use orch_api::error::ErrorCode;
use orch_api::release::{ReleaseOriginView, ReleaseState, ReleaseView};
use orch_api::routes;
use orch_console::exit::{Exit, Failure};
use orch_console::printer;
use orch_console::settings::Settings;
use orch_notice::{self as notice, Notice};

use crate::client::events;
use crate::follow::{self, Follow, way_back};

/// How long after its client's timeout a release may get its own, and how often that is checked.
const DEADLINE_LAG: Duration = Duration::from_secs(5);
const DEADLINE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Refuses an agent that has no releases.
pub(super) async fn require_releases(client: &Client, stack: &str) -> Result<(), ClientError> {
    match client.call(&routes::RELEASES, [stack], &()).await.map_err(way_back::explain_old_agent) {
        Ok(_) => Ok(()),
        // The stack is new.
        Err(ClientError::Refused(refusal)) if refusal.code == ErrorCode::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Reports the failure of an `up`, and follows the rollback.
pub(super) async fn follow(
    client: &Client,
    settings: &Settings,
    failed: &Follow,
    mut error: anyhow::Error,
) -> Result<Exit> {
    let stack = &failed.expected.stack;
    let index = failed.expected.applied.index;
    let releases = await_verdict(client, stack, index).await;
    let (back, own) = match &releases[..] {
        [back, own, ..] if back.index >= index && back.origin == ReleaseOriginView::Rollback => (back, own),
        _ => {
            printer::say(notice::nothing_rolled_back());
            return Err(error);
        }
    };
    if let Some(failure) = error.downcast_mut::<Failure>() {
        failure.hint.clear();
        // The rollback may have superseded the request, so the release knows the cause better.
        if failure.exit != Exit::Deadline
            && let Some(why) = &own.error
        {
            failure.message.clone_from(why);
        }
    }
    let exit = settings.report(&error);

    let target = back.returns_to.map_or("the last ready release".to_owned(), |number| format!("release {number}"));
    printer::message(&format!("release {} has failed: rolling back to {target}", own.number));
    printer::warnings(&warnings_of(client, stack, back.index).await?);
    let applied = ApplyResponse { index: back.index, ..ApplyResponse::default() };
    let what = Follow { timeout: failed.timeout, ..Follow::new(stack, None, Goal::Ready, applied) };
    follow::follow(client, settings, &what).await?;
    let undo = if own.snapshot.is_some() { "; `orch undo` returns to the data from before this attempt" } else { "" };
    printer::message(&format!("stack {stack} is back at {target}{undo}"));
    Ok(exit)
}

/// Waits until the release of this log index has a result. Returns the releases, the newest first.
async fn await_verdict(client: &Client, stack: &str, index: u64) -> Vec<ReleaseView> {
    let deadline = Instant::now() + DEADLINE_LAG;
    loop {
        let releases = way_back::releases(client, stack).await.releases;
        let is_open = releases.first().is_some_and(|it| it.index <= index && it.result == ReleaseState::Deploying);
        if !is_open || Instant::now() >= deadline {
            return releases;
        }
        tokio::time::sleep(DEADLINE_POLL_INTERVAL).await;
    }
}

/// The warnings of a change that the leader has made by itself. They are events of its log entry.
async fn warnings_of(client: &Client, stack: &str, index: u64) -> Result<Vec<Notice>> {
    let mut warnings = Vec::new();
    for mut event in events::since(client, stack, index - 1).await? {
        if event.action == EventAction::Warning && event.index == index {
            warnings.extend(event.attributes.remove("message").map(Notice::relayed));
        }
    }
    Ok(warnings)
}
