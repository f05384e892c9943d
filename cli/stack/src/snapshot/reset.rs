//! `reset`.

use std::time::Duration;

use anyhow::Result;
use orch_api::snapshot::{ResetRequest, SnapshotAction};
use orch_console::args::Reset;
use orch_console::exit::Exit;
use orch_console::printer;
use orch_console::settings::Settings;
use orch_notice as notice;

use super::Selected;
use crate::snapshot_work::{amount, show};

/// Discards the data of the stack for that of a snapshot, and waits until the stack is ready.
pub async fn run(settings: &Settings, args: Reset) -> Result<Exit> {
    let selected = Selected::new(settings, Some(&args.name))?;
    selected.until_interrupted("reset", reset(&selected, &args)).await
}

async fn reset(selected: &Selected<'_>, args: &Reset) -> Result<Exit> {
    let settings = selected.settings;
    let deadline = args.wait.wait_timeout.map(|seconds| tokio::time::Instant::now() + Duration::from_secs(seconds));
    let action =
        SnapshotAction::Reset(ResetRequest { snapshot: selected.reference(&args.name), timeout: args.timeout });
    let result =
        selected.with_images(false, async |_| selected.run_until(deadline, "reset", action.clone()).await).await?;
    for snapshot in &result.snapshots {
        let done = if settings.dry_run { "Would be reset" } else { "Reset" };
        let word = format!("{done} to snapshot {} ({})", snapshot.name, amount(snapshot));
        show(settings, &format!("data of {}", selected.stack), &word);
        let kept = Vec::from_iter(crate::snapshot_work::lacking(snapshot).map(|skipped| skipped.source.as_str()));
        if !kept.is_empty() {
            printer::say(notice::not_reset(&kept.join(", ")));
        }
    }
    selected.follow_restore(result, "reset", &args.wait).await
}
