//! Runs work on snapshots at the leader, and shows its progress.

use std::time::{Duration, Instant};

use orch_api::client::{Client, ClientError};
use orch_api::error::{ErrorCode, ErrorDetail, Reason};
use orch_api::routes;
use orch_api::snapshot::{SnapshotAction, SnapshotRequest, SnapshotView, WorkResult};
use orch_console::printer;
use orch_console::settings::{Progress, Settings};
use orch_console::units::size;

use crate::progress::{ProgressWriter, Step};

/// Work that ends sooner shows no progress.
const SILENT_TIME: Duration = Duration::from_millis(900);
/// Without a terminal, each report is a line.
const LINE_INTERVAL: Duration = Duration::from_secs(5);

/// Carries out an action for a stack.
pub(crate) async fn run(
    settings: &Settings,
    client: &Client,
    stack: &str,
    action: SnapshotAction,
) -> Result<WorkResult, ClientError> {
    let request = SnapshotRequest { action, dry_run: settings.dry_run };
    let began = Instant::now();
    let mut work = client.call(&routes::SNAPSHOT_WORK, [stack], &request).await.map_err(explain_old_agent)?;
    let mut progress = ProgressWriter::of(settings);
    let mut shown: Option<(String, Instant)> = None;
    let resource = format!("data of {stack}");
    let result = loop {
        if let Some(result) = work.result {
            break Ok(result);
        }
        let is_news = shown.as_ref().is_none_or(|(step, at)| *step != work.step || at.elapsed() > LINE_INTERVAL);
        if began.elapsed() > SILENT_TIME && (is_news || settings.progress == Progress::Tty) {
            let amount =
                if work.total > 0 { format!(": {} of {}", size(work.done), size(work.total)) } else { String::new() };
            progress.show(&Step {
                resource: resource.clone(),
                word: format!("{}{amount}", work.step),
                settled: false,
                failed: false,
                ..Step::default()
            });
            shown = Some((work.step, Instant::now()));
        }
        work = match client.call(&routes::AWAIT_WORK, [stack, &work.id], &()).await {
            Ok(work) => work,
            Err(error) => break Err(error),
        };
    };
    if shown.is_some() && settings.progress == Progress::Tty {
        progress.show(&Step {
            resource,
            word: if result.is_ok() { "Done" } else { "Failed" }.to_owned(),
            settled: true,
            failed: result.is_err(),
            ..Step::default()
        });
    }
    progress.finish();
    result.inspect(|result| {
        show_created_repository(settings, result.created_repository.as_deref());
        printer::warnings(&result.warnings);
    })
}

/// Names the repository that a request has created, if any.
pub(crate) fn show_created_repository(settings: &Settings, repo: Option<&str>) {
    if let Some(repo) = repo {
        show(settings, &format!("repository {repo}"), "Created");
    }
}

/// Says why an agent does not know a route of snapshots.
pub(crate) fn explain_old_agent(error: ClientError) -> ClientError {
    match error {
        ClientError::Refused(refusal) if refusal.reason == Some(Reason::UnknownRoute) => {
            let text = "the agent is of an older version, which has no snapshots, copies or time to live";
            ErrorDetail::new(ErrorCode::Conflict, text)
                .with_hint("upgrade it; `orch system info` shows its version")
                .into()
        }
        other => other,
    }
}

/// Prints one finished step.
pub(crate) fn show(settings: &Settings, resource: &str, word: &str) {
    let mut progress = ProgressWriter::of(settings);
    progress.show(&Step {
        resource: resource.to_owned(),
        word: word.to_owned(),
        settled: true,
        failed: false,
        ..Step::default()
    });
    progress.finish();
}

/// The volumes of a snapshot in a few words.
pub(crate) fn amount(snapshot: &SnapshotView) -> String {
    let count = snapshot.volumes.len();
    format!("{count} volume{}, {}", if count == 1 { "" } else { "s" }, size(snapshot.bytes))
}

/// Prints a new snapshot, and what it lacks.
pub(crate) fn show_created(settings: &Settings, snapshot: &SnapshotView) {
    let word = if settings.dry_run {
        "Would be created".to_owned()
    } else {
        format!("Created ({}, paused {} ms)", amount(snapshot), snapshot.paused_ms)
    };
    show(settings, &format!("snapshot {}", snapshot.name), &word);
    warn_of_skipped(snapshot);
}

/// Names the mounts that a snapshot lacks.
pub(crate) fn warn_of_skipped(snapshot: &SnapshotView) {
    for skipped in &snapshot.skipped {
        let why = match skipped.reason.as_str() {
            "bind" => "bind mount",
            "file_system" => "volume with driver_opts",
            "excluded" => "x-snapshot: false",
            other => other,
        };
        printer::message(&format!("warning: not in the snapshot: {} ({why})", skipped.source));
    }
}
