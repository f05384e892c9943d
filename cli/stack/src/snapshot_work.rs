//! Runs work on snapshots at the leader, and shows its progress.

pub(crate) mod repository;
pub(crate) mod selected;

use std::time::{Duration, Instant};

use orch_api::client::{Client, ClientError};
use orch_api::error::{ErrorCode, ErrorDetail, Reason};
use orch_api::routes;
use orch_api::snapshot::{SnapshotAction, SnapshotRequest, SnapshotView, WorkResult, WorkView};
use orch_console::printer;
use orch_console::settings::{Progress, Settings};
use orch_console::units::size;
use orch_notice as notice;

use crate::progress::{ProgressWriter, Step};

/// Work that ends sooner shows no progress.
const SILENT_TIME: Duration = Duration::from_millis(900);
/// Without a terminal, each report is a line.
const LINE_INTERVAL: Duration = Duration::from_secs(5);
/// How often the progress of a snapshot is read while a change waits for it.
const PROGRESS_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Shows the progress of work that takes long.
struct WorkProgress {
    writer: ProgressWriter,
    is_terminal: bool,
    resource: String,
    began: Instant,
    /// The last step that was shown, and when.
    shown: Option<(String, Instant)>,
}

impl WorkProgress {
    fn new(settings: &Settings, stack: &str) -> Self {
        Self {
            writer: ProgressWriter::of(settings),
            is_terminal: settings.progress == Progress::Tty,
            resource: format!("data of {stack}"),
            began: Instant::now(),
            shown: None,
        }
    }

    fn show(&mut self, work: &WorkView) {
        let is_news = self.shown.as_ref().is_none_or(|(step, at)| *step != work.step || at.elapsed() > LINE_INTERVAL);
        if self.began.elapsed() <= SILENT_TIME || !(is_news || self.is_terminal) {
            return;
        }
        let mut word = work.step.clone();
        if work.total > 0 {
            word += &format!(": {} of {}", size(work.done), size(work.total));
        }
        self.writer.show(&Step { resource: self.resource.clone(), word, ..Step::default() });
        self.shown = Some((work.step.clone(), Instant::now()));
    }

    fn finish(mut self, failed: bool) {
        if self.shown.is_some() && self.is_terminal {
            let word = if failed { "Failed" } else { "Done" }.to_owned();
            self.writer.show(&Step { resource: self.resource, word, settled: true, failed, ..Step::default() });
        }
        self.writer.finish();
    }
}

/// Waits for the answer to a change, and shows the progress of the snapshot that the leader takes for it.
pub(crate) async fn show_snapshot_during<T>(
    settings: &Settings,
    client: &Client,
    stack: &str,
    change: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, ClientError> {
    let mut progress = WorkProgress::new(settings, stack);
    let mut change = Box::pin(change);
    let answer = loop {
        let poll = async {
            tokio::time::sleep(PROGRESS_POLL_INTERVAL).await;
            client.call(&routes::SNAPSHOT_PROGRESS, [stack], &()).await
        };
        tokio::select! {
            biased;
            answer = &mut change => break answer,
            work = poll => {
                // The answer to the change reports any failure.
                if let Ok(Some(work)) = work {
                    progress.show(&work);
                }
            }
        }
    };
    progress.finish(answer.is_err());
    answer
}

/// Carries out an action for a stack.
pub(crate) async fn run(
    settings: &Settings,
    client: &Client,
    stack: &str,
    action: SnapshotAction,
) -> Result<WorkResult, ClientError> {
    let request = SnapshotRequest { action, dry_run: settings.dry_run };
    let mut progress = WorkProgress::new(settings, stack);
    let mut work = client.call(&routes::SNAPSHOT_WORK, [stack], &request).await.map_err(explain_old_agent)?;
    let result = loop {
        if let Some(result) = work.result {
            break Ok(result);
        }
        progress.show(&work);
        work = match client.call(&routes::AWAIT_WORK, [stack, &work.id], &()).await {
            Ok(work) => work,
            Err(error) => break Err(error),
        };
    };
    progress.finish(result.is_err());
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

/// The mounts that a snapshot lacks although they may have data, and although the stack file has not asked for that.
pub(crate) fn lacking(snapshot: &SnapshotView) -> impl Iterator<Item = &orch_api::snapshot::SkippedMount> {
    snapshot.skipped.iter().filter(|skipped| !skipped.is_unwritten && !skipped.is_excluded())
}

/// Names them.
pub(crate) fn warn_of_skipped(snapshot: &SnapshotView) {
    for skipped in lacking(snapshot) {
        let why = match skipped.reason.as_str() {
            "bind" => "bind mount",
            "file_system" => "volume with driver_opts",
            "lost_source" => "it shares the network, namespaces or volumes of a removed service",
            other => other,
        };
        printer::say(notice::not_in_snapshot(&skipped.source, &why));
    }
}
