//! The part of `up` that concerns data: `--snapshot`, `--from` and `--ttl`.

use std::collections::BTreeSet;
use std::path::Path;

use orch_api::client::{Client, ClientError};
use orch_api::control::{ApplyRequest, ApplyResponse, StackSummary, StackView};
use orch_api::error::ErrorCode;
use orch_api::request::SnapshotNeed;
use orch_api::routes;
use orch_api::snapshot::{SnapshotAction, SnapshotQuery, SnapshotView, WorkResult};
use orch_console::args::UpData;
use orch_console::printer;
use orch_console::settings::Settings;
use orch_console::units::size;
use orch_notice as notice;
use orch_spec::model::{MountSource, StackSpec};
use orch_spec::snapshot::NOW;

use crate::snapshot_work::{self, selected, show};

/// A stack; `None` = there is none.
pub async fn find(client: &Client, stack: &str) -> Result<Option<StackView>, ClientError> {
    match client.call(&routes::STACK, [stack], &()).await {
        Err(ClientError::Refused(refusal)) if refusal.code == ErrorCode::NotFound => Ok(None),
        view => view.map(Some),
    }
}

/// Finds the snapshot of `--from`, and fetches it if it is a backup. `None` = a dry run cannot go on without that pull.
pub(crate) async fn fetch(
    settings: &Settings,
    client: &Client,
    request: &ApplyRequest,
    data: &UpData,
) -> anyhow::Result<Option<UpData>> {
    let with = |from| UpData { from, ..*data };
    let Some(mut from) = data.from.clone() else { return Ok(Some(with(None))) };
    if !from.contains('/')
        && let Some(main) = of_main_checkout(client, request).await
    {
        from = format!("{main}/{from}");
    }
    if from.rsplit('/').next() == Some(NOW) {
        return Ok(Some(with(Some(from))));
    }
    let fetched = selected::fetch_source(settings, client, &request.spec, from).await?;
    Ok(fetched.map(|name| with(Some(name))))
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
    crate::client::legacy::require_agent_for(client, &request.spec).await?;
    let mut request = request.clone();
    // The time to live is that of the `ci` around this command.
    request.options.ignore_ttl = std::env::var_os(crate::image::build::CI_VARIABLE).is_some();
    // `run`, `create`, `scale` and `watch` apply the changes of the file, too.
    if data.snapshot || request.spec.snapshot_policy().before_up {
        request.new_snapshot = !settings.dry_run && client.leader_shows_snapshots(stack).await?;
        if !request.new_snapshot {
            take_snapshot(settings, client, &request).await?;
        }
    }
    if let Some(from) = &data.from {
        return apply_from(settings, client, &request, from).await;
    }
    let response = if request.new_snapshot {
        snapshot_work::show_snapshot_during(settings, client, stack, client.apply(&request)).await?
    } else {
        client.apply(&request).await?
    };
    show_snapshots(settings, &request, &response.snapshots);
    Ok(response)
}

/// `up --from`.
async fn apply_from(
    settings: &Settings,
    client: &Client,
    request: &ApplyRequest,
    from: &str,
) -> Result<ApplyResponse, ClientError> {
    let action = SnapshotAction::Up { from: from.to_owned(), request: Box::new(request.clone()) };
    let mut result = snapshot_work::run(settings, client, &request.spec.name, action).await?;
    let response = result.applied.take().unwrap_or_default();
    show_snapshots(settings, request, &response.snapshots);
    show_filled(settings, from, &result);
    Ok(response)
}

/// Names the volumes that `up --from` has filled, and those that it has not.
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
            printer::say(notice::volumes_not_filled(&from, &others.join(", ")));
        }
    }
}

/// The stack of the main checkout, for a copy in a git worktree whose folder gives it an original that does not exist.
async fn of_main_checkout(client: &Client, request: &ApplyRequest) -> Option<String> {
    let copy = request.spec.copy.as_ref()?;
    let file = crate::project::git::in_main_checkout(Path::new(request.files.first()?))?;
    let stacks = client.call(&routes::STACKS, [], &()).await.ok()?;
    if stacks.iter().any(|stack| stack.name == copy.original) {
        return None;
    }
    let is_main =
        |stack: &StackSummary| stack.copy.is_none() && stack.files.first().is_some_and(|own| Path::new(own) == file);
    stacks.into_iter().find(is_main).map(|stack| stack.name)
}

/// Asks for the snapshot for `undo` by a request of its own, if the planner wants one: in a dry run, and of a released agent.
pub(crate) async fn take_snapshot(
    settings: &Settings,
    client: &Client,
    request: &ApplyRequest,
) -> Result<(), ClientError> {
    let stack = &request.spec.name;
    match client.plan_snapshot(request, settings.dry_run).await? {
        SnapshotNeed::NotNeeded => {}
        SnapshotNeed::StackIsDown => printer::say(notice::no_snapshot_of_down_stack(&stack)),
        SnapshotNeed::Needed => {
            let max_pause_ms = request.spec.snapshot_policy().max_pause_ms;
            let action =
                SnapshotAction::Create { name: None, force: false, max_pause_ms, before_up: true, stop: false };
            let result = snapshot_work::run(settings, client, stack, action).await?;
            show_snapshots(settings, request, &result.snapshots);
        }
    }
    Ok(())
}

/// Prints the snapshots that were taken before an `up`, and what they lack.
fn show_snapshots(settings: &Settings, request: &ApplyRequest, snapshots: &[SnapshotView]) {
    for snapshot in snapshots {
        snapshot_work::show_created(settings, snapshot);
        for name in written_external_volumes(&request.spec) {
            let is_named = snapshot.volumes.iter().any(|it| it.name == *name)
                || snapshot.skipped.iter().any(|it| it.source == *name);
            if !is_named {
                printer::say(notice::external_volume_not_in_snapshot(&name));
            }
        }
    }
    match snapshots {
        _ if settings.dry_run => {}
        [] => {}
        [first] if first.images.is_empty() => {
            printer::message(&format!(
                "To give the deployed version this data again: orch snapshot restore {}",
                first.name
            ));
        }
        _ => printer::message("To return to the former version and its data: orch undo"),
    }
}

fn written_external_volumes(spec: &StackSpec) -> BTreeSet<&String> {
    let mut names = BTreeSet::new();
    for mount in spec.services.values().flat_map(|service| &service.volumes) {
        if !mount.read_only
            && let MountSource::Volume { name: Some(key), .. } = &mount.source
            && let Some(volume) = spec.volumes.get(key)
            && volume.external
        {
            names.insert(&volume.name);
        }
    }
    names
}
