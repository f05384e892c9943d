//! What the leader does before an `up` or a rollback replaces containers, whichever client has sent it.

use orch_api::error::ErrorDetail;
use orch_api::snapshot::SnapshotView;
use orch_core::{ApplyStack, Command, PutService, SkipReason};
use orch_notice::{self as notice, Notice};

use super::legacy::copy_before_down;
use super::{Server, before_content};
use crate::control::request;
use crate::stack_data::job::Job;
use crate::stack_data::{Change, Creation, Stopped};
use crate::view::snapshot::skip_reason;

/// Refuses to give a schedule a repository that it could not use.
pub(super) async fn try_repository(server: &Server, command: &ApplyStack) -> Result<Creation, ErrorDetail> {
    let Some(data) = &server.data else { return Ok(Creation::default()) };
    let Some((settings, nodes)) = server.control.read(|state| state.new_repository(command)) else {
        return Ok(Creation::default());
    };

    // The entry says why a request is refused. One that lacks the rights must not reach the repository.
    if server.control.read(|state| state.plan_up(request::initiator().as_ref(), command)).is_err() {
        return Ok(Creation::default());
    }
    data.try_repository(&command.spec.name, &settings, &nodes).await
}

/// Takes the snapshots that a command needs. Returns them, and warnings. `stopped` gets the containers that were stopped for them.
pub(super) async fn take_snapshots(
    server: &Server,
    command: &Command,
    must_be_new: bool,
    parent: Option<&Job>,
    stopped: &mut Stopped,
) -> Result<(Vec<SnapshotView>, Vec<Notice>), ErrorDetail> {
    let Some(data) = &server.data else { return Ok((Vec::new(), Vec::new())) };
    if let Command::ChangeObject(change) = command {
        return before_content::take_snapshots(data, command, change.kind).await;
    }
    if let Some(stack) = server.control.read(|state| state.protected_stack(command)) {
        if server.control.read(|state| state.copies_before_down(&stack)) {
            return copy_before_down::take_snapshot(data, &stack, command, stopped).await;
        }
        // The entry of the removal completes its snapshot.
        return Ok((Vec::new(), data.copy_unremoved(&stack, command, stopped).await?));
    }

    let is_rollback = matches!(
        command,
        Command::RollbackStack { .. }
            | Command::RollbackService { .. }
            | Command::PutService(PutService { is_rollback: true, .. })
    );
    match data.snapshots_before(Change { command, must_be_new, parent }, stopped).await {
        Ok(taken) => Ok((taken.snapshots, taken.warnings)),
        // A rollback leaves the data alone, and is needed most when something is broken.
        Err(error) if is_rollback => Ok((Vec::new(), vec![notice::rollback_without_snapshot(&error.message)])),
        Err(error) => Err(error),
    }
}

/// The user of a `run` may not expect that it changes the data.
pub(super) fn warning_of_run(SnapshotView { name, .. }: &SnapshotView) -> Notice {
    notice::snapshot_before_run(&name)
}

/// Says where the data of a removal is, and which volumes only the trash has.
pub(super) fn note_of_removal(SnapshotView { name, skipped, .. }: &SnapshotView) -> Notice {
    let excluded = skipped.iter().filter(|mount| mount.reason == skip_reason(&SkipReason::Excluded));
    let excluded: Vec<&str> = excluded.map(|mount| mount.source.as_str()).collect();
    let without = if excluded.is_empty() { String::new() } else { format!(" without {}", excluded.join(", ")) };
    notice::data_in_snapshot(&name, &without)
}
