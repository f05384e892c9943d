//! The part of `up` that concerns data: `--snapshot`, `--from` and `--ttl`.

use std::collections::BTreeSet;
use std::path::Path;

use orch_api::client::{Client, ClientError};
use orch_api::control::{ApplyRequest, ApplyResponse, OperationAction, StackSummary, StackView};
use orch_api::error::ErrorCode;
use orch_api::routes;
use orch_api::snapshot::{SnapshotAction, SnapshotQuery, WorkResult};
use orch_console::args::UpData;
use orch_console::printer;
use orch_console::settings::Settings;
use orch_console::units::size;
use orch_spec::model::MountSource;

use crate::commands::snapshot_work::{self, show};

/// A stack; `None` = there is none.
pub async fn find(client: &Client, stack: &str) -> Result<Option<StackView>, ClientError> {
    match client.call(&routes::STACK, [stack], &()).await {
        Err(ClientError::Refused(refusal)) if refusal.code == ErrorCode::NotFound => Ok(None),
        view => view.map(Some),
    }
}

/// Sends the request of an `up`.
pub(crate) async fn apply(
    settings: &Settings,
    client: &Client,
    request: &ApplyRequest,
    data: &UpData,
) -> Result<ApplyResponse, ClientError> {
    let stack = &request.spec.name;
    if request.spec.copy.is_some() || request.options.ttl_ms.is_some() {
        // An agent of an older version would ignore both.
        client
            .call(&routes::SNAPSHOTS, [], &SnapshotQuery { stack: Some(stack.clone()) })
            .await
            .map_err(snapshot_work::explain_old_agent)?;
    }
    crate::commands::versions::require_agent_for(client, &request.spec).await?;
    // `run`, `create`, `scale` and `watch` apply the changes of the file, too.
    if data.snapshot || request.spec.snapshot_policy().before_up {
        take_snapshot(settings, client, request).await?;
    }
    let Some(from) = &data.from else { return client.apply(request).await };
    let from = match of_main_checkout(client, request).await {
        Some(main) if !from.contains('/') => format!("{main}/{from}"),
        _ => from.clone(),
    };
    let action = SnapshotAction::Up { from: from.clone(), request: Box::new(request.clone()) };
    let result = snapshot_work::run(settings, client, stack, action).await?;
    show_filled(settings, &from, &result);
    Ok(result.applied.unwrap_or_default())
}

/// Says which volumes `--from` has filled, and which not.
fn show_filled(settings: &Settings, from: &str, result: &WorkResult) {
    for source in &result.snapshots {
        for volume in &source.volumes {
            let Some(name) = result.filled.get(&volume.key) else { continue };
            let (name, origin) = match (volume.key.contains(':'), source.name.is_empty()) {
                (true, true) => (&volume.key, &source.stack),
                (true, false) => (&volume.key, &source.name),
                (false, true) => (name, &volume.name),
                (false, false) => (name, &source.name),
            };
            let word = if settings.dry_run {
                format!("Would be filled from {origin}")
            } else {
                format!("Filled from {origin} ({})", size(volume.bytes))
            };
            show(settings, &format!("volume {name}"), &word);
        }
        snapshot_work::warn_of_skipped(source);
        let others: Vec<&str> = source
            .volumes
            .iter()
            .map(|volume| volume.key.as_str())
            .filter(|key| !result.filled.contains_key(*key))
            .collect();
        if !others.is_empty() {
            printer::message(&format!(
                "note: not filled from {from}: {}; only the volumes that this command creates get data. \
                 `orch snapshot restore NAME` replaces the data of existing ones",
                others.join(", ")
            ));
        }
    }
}

/// The stack of the main checkout, for a copy in a git worktree whose folder gives it an original that does not exist.
async fn of_main_checkout(client: &Client, request: &ApplyRequest) -> Option<String> {
    let copy = request.spec.copy.as_ref()?;
    let file = crate::git::in_main_checkout(Path::new(request.files.first()?))?;
    let stacks = client.call(&routes::STACKS, [], &()).await.ok()?;
    if stacks.iter().any(|stack| stack.name == copy.original) {
        return None;
    }
    let is_main =
        |stack: &StackSummary| stack.copy.is_none() && stack.files.first().is_some_and(|own| Path::new(own) == file);
    stacks.into_iter().find(is_main).map(|stack| stack.name)
}

/// Takes the snapshot for `undo`, if the planner wants one. The leader would take it too, but could not show its progress.
pub(super) async fn take_snapshot(
    settings: &Settings,
    client: &Client,
    request: &ApplyRequest,
) -> Result<(), ClientError> {
    let stack = &request.spec.name;
    let ApplyResponse { plan, needs_snapshot, .. } = match client.call(&routes::PLAN_STACK, [stack], request).await {
        // A new stack needs no snapshot. Its request names missing images first, which the takeover of a project must have.
        Err(ClientError::Refused(_)) if find(client, stack).await?.is_none() => return Ok(()),
        planned => planned?,
    };
    // Without its images the request is refused, and sent again after the pull.
    if plan.operations.iter().any(|operation| operation.action == OperationAction::Pull) && !settings.dry_run {
        return Ok(());
    }
    let is_needed = match needs_snapshot {
        Some(is_needed) => is_needed,
        None => !(plan.operations.is_empty() && plan.settings.is_empty()) && is_deployed(client, stack).await?,
    };
    if !is_needed {
        return Ok(());
    }
    let mounts = request.spec.services.values().flat_map(|service| &service.volumes).filter(|mount| !mount.read_only);
    let volumes = mounts.filter_map(|mount| match &mount.source {
        MountSource::Volume { name, .. } => request.spec.volumes.get(name.as_ref()?),
        _ => None,
    });
    let written: Vec<_> = volumes.collect();
    let action = SnapshotAction::Create {
        name: None,
        force: false,
        max_pause_ms: request.spec.snapshot_policy().max_pause_ms,
        before_up: true,
    };
    for snapshot in snapshot_work::run(settings, client, stack, action).await?.snapshots {
        snapshot_work::show_created(settings, &snapshot);
        let mut named: BTreeSet<&String> = snapshot.volumes.iter().map(|volume| &volume.name).collect();
        named.extend(snapshot.skipped.iter().map(|skipped| &skipped.source));
        let external: BTreeSet<&String> =
            written.iter().filter(|volume| volume.external).map(|volume| &volume.name).collect();
        for name in external.difference(&named) {
            printer::message(&format!(
                "warning: not in the snapshot: {name} (external volume that the stack does not mount yet)"
            ));
        }
    }
    if !settings.dry_run {
        printer::message("To return to the former version and its data: orch undo");
    }
    Ok(())
}

/// Whether managers of a version without releases can take a snapshot of a stack. Warns if they cannot, and it has volumes.
async fn is_deployed(client: &Client, stack: &str) -> Result<bool, ClientError> {
    let exists = find(client, stack).await?.is_some();
    if !exists && client.call(&routes::VOLUMES, [], &()).await?.iter().any(|volume| volume.stack == stack) {
        printer::message(&format!(
            "warning: no snapshot of the volumes is taken: stack {stack} is down, so there is no version to return to"
        ));
    }
    Ok(exists)
}
