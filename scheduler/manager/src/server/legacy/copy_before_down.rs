//! Copies all data of a protected stack before its `down -v` or `rm -v`, while a manager or a node with that data cannot move it, as in 0.4.

use std::collections::BTreeSet;

use orch_api::clock::now_ms;
use orch_api::error::{ErrorDetail, Reason};
use orch_api::snapshot::SnapshotView;
use orch_core::{Command, Naming, SkipReason, State};
use orch_notice::{self as notice, Notice};
use orch_spec::request::Effect;

use crate::stack_data::{Capture, Data, LastSave, Stopped, failure_of_removal};

/// The containers of a stack that goes may pause for long. A busy database must not make the snapshot fail.
const MAX_PAUSE_MS: u64 = 10 * 60_000;

fn snapshots_of_downs(state: &State, stack: &str) -> BTreeSet<String> {
    state
        .undo_snapshots(stack)
        .into_iter()
        .filter(|snapshot| snapshot.is_of_down())
        .map(|snapshot| snapshot.name.clone())
        .collect()
}

/// Stops the containers that go, and then takes the snapshot. Returns it, and warnings.
///
/// # Errors
/// When the nodes could not copy data that they have.
pub(in crate::server) async fn take_snapshot(
    data: &Data,
    stack: &str,
    command: &Command,
    stopped: &mut Stopped,
) -> Result<(Vec<SnapshotView>, Vec<Notice>), ErrorDetail> {
    let control = data.control();
    data.await_earlier_down(stack).await;

    // The entry says why a request is refused.
    let Some(plan) = control.try_out(command).filter(|plan| plan.repeated.is_none()) else {
        return Ok(Default::default());
    };
    let Some(naming) = control.read(|state| state.naming_before_down(stack, &plan, now_ms())) else {
        return Ok(Default::default());
    };

    let mut warnings = Vec::new();
    // Otherwise the snapshot fails, and says why.
    if let Ok(planned) = control.read(|state| state.plan_snapshot(stack, Some(&naming), now_ms())) {
        let lost = planned.content.skipped.iter().filter(|(_, why)| **why == SkipReason::Unreachable);
        warnings.extend(lost.map(|(name, _)| notice::volume_unreadable(&name)));
        if planned.parts.is_empty() {
            return Ok((Vec::new(), warnings));
        }
    }

    let earlier = control.read(|state| snapshots_of_downs(state, stack));
    let stop = control.read(|state| state.stop_before_removal(command, &plan));
    let is_whole = plan.targets.is_some_and(|targets| targets.removes_stack);

    let capture = Capture {
        stack,
        naming,
        max_pause_ms: is_whole.then_some(MAX_PAUSE_MS),
        last_save: stop.map(|stop| LastSave { stop, is_needed: true }),
        ..Capture::default()
    };
    let snapshots = match data.capture_before_change(&capture, None, stopped).await {
        Ok(taken) => taken.snapshots,
        Err(error) => {
            let warning = control.read(|state| go_without_snapshot(state, stack, &capture.naming, command, &error));
            warnings.push(warning.filter(|_| stopped.is_empty()).ok_or_else(|| failure_of_removal(error))?);
            return Ok((Vec::new(), warnings));
        }
    };

    let warning = |name| notice::removed_data_removed(&name);
    let left = control.read(|state| snapshots_of_downs(state, stack));
    warnings.extend(earlier.difference(&left).map(warning));
    Ok((snapshots, warnings))
}

/// The warning with which a command goes on after its snapshot has failed; `None` = it must not. `down -v` is how a user frees a full
/// disk, so it works there if an earlier state of the data stays.
fn go_without_snapshot(
    state: &State,
    stack: &str,
    naming: &Naming,
    command: &Command,
    error: &ErrorDetail,
) -> Option<Notice> {
    let is_down = match command {
        Command::RemoveStack(_) => true,
        Command::Change { change, .. } => matches!(change.effect, Effect::Down(_)),
        _ => false,
    };
    if !is_down || error.reason != Some(Reason::DiskFull) {
        return None;
    }

    let planned = state.plan_snapshot(stack, Some(naming), now_ms()).ok()?;
    let earlier = state.earlier_copy_of(&planned, now_ms())?;
    Some(notice::no_room_for_snapshot(&earlier))
}
