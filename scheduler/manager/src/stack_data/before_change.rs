//! The snapshots for `undo` that a command needs before it is proposed.

use std::time::Duration;

use orch_api::clock::now_ms;
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::snapshot::WorkResult;
use orch_core::{Act, Action, Command, Naming, SnapshotPart, State};
use orch_notice::{self as notice, Notice};
use orch_spec::snapshot::Cause;

use super::capture::LastSave;
use super::job::Job;
use super::{Capture, Data, Stopped, refused};
use crate::control::request;

/// How long to wait for an earlier `down`: the usual grace period of containers, and some time for slow ones.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);

/// The command for which snapshots are taken.
#[derive(Clone, Copy)]
pub(crate) struct Change<'c> {
    pub(crate) command: &'c Command,
    /// A snapshot that was taken a moment ago does not serve.
    pub(crate) must_be_new: bool,
    /// The restore that the command is a part of. It may still fail, so nothing stops for its snapshot.
    pub(crate) parent: Option<&'c Job>,
}

/// The refusal of a `down -v` or `rm -v` whose snapshot cannot have the data.
pub(crate) fn failure_of_removal(error: ErrorDetail) -> ErrorDetail {
    let message = format!("nothing is removed, because the snapshot of the data has failed: {}", error.message);
    ErrorDetail {
        message,
        ..error.with_hint("`orch down` and then `orch volume rm` remove the data without a snapshot")
    }
}

impl Data {
    /// `stopped` gets the containers that were stopped for the snapshots, and that the command is to replace.
    pub(crate) async fn snapshots_before(
        &self,
        Change { command, must_be_new, parent }: Change<'_>,
        stopped: &mut Stopped,
    ) -> Result<WorkResult, ErrorDetail> {
        let up = if let Command::ApplyStack(up) = command { Some(up) } else { None };
        let must_be_new = must_be_new || up.is_some_and(|up| up.options.renew_anonymous_volumes);

        let due = self.control().snapshots_before(command);
        let adopted = self.adopted_by(command, &due).await;
        let mut stacks: Vec<_> = adopted.clone().into_iter().collect();
        for (stack, has_fresh_one) in &due {
            if (must_be_new || !has_fresh_one) && adopted.as_ref().is_none_or(|(adopter, _)| *adopter != stack) {
                stacks.push((stack, Vec::new()));
            }
        }

        let mut all = WorkResult::default();
        for (stack, adopted) in stacks {
            let is_own = parent.is_none() && up.is_some_and(|up| up.spec.name == *stack);
            let capture = Capture {
                stack,
                naming: Naming { cause: Cause::Up, ..Naming::default() },
                adopted,
                max_pause_ms: up.and_then(|up| up.spec.snapshot_policy().max_pause_ms),
                last_save: if is_own { self.last_save_before(command) } else { None },
            };
            // The stop must not change how services are updated. Those of a rolling update serve on if its migration fails.
            let kept = capture.last_save.as_ref().map(|save| self.control().kept_by_updates(&save.stop, command));

            let taken = self.capture_before_change(&capture, parent, stopped).await?;
            all.snapshots.extend(taken.snapshots);
            all.warnings.extend(taken.warnings);
            if let Some(kept) = kept {
                // The `up` replaces a container that does not start.
                self.start_again(&kept).await;
            }
        }
        Ok(all)
    }

    /// Copies the stores that the `down -v` or `rm -v` of a protected stack leaves in place. Returns warnings. The command goes on without
    /// that copy: it is how a user frees a full disk, and it does not touch those stores.
    pub(crate) async fn copy_unremoved(
        &self,
        stack: &str,
        command: &Command,
        stopped: &mut Stopped,
    ) -> Result<Vec<Notice>, ErrorDetail> {
        let plan_copy = || self.control().copy_before_removal(command).map_err(refused).map_err(failure_of_removal);
        if plan_copy()?.is_none() {
            return Ok(Vec::new());
        }

        self.await_earlier_down(stack).await;
        let (Some(naming), Some(plan)) = (plan_copy()?, self.control().try_out(command)) else { return Ok(Vec::new()) };
        let stop = self.read(|state| state.stop_before_removal(command, &plan));
        let last_save = stop.map(|stop| LastSave { stop, is_needed: true });

        let capture = Capture { stack, naming, last_save, ..Capture::default() };
        let taken = self.capture_before_change(&capture, None, stopped).await;
        if request::is_abandoned() {
            return Err(ErrorDetail::new(ErrorCode::Failed, "the command was interrupted, so nothing was removed"));
        }
        Ok(match taken {
            Ok(taken) => taken.warnings,
            Err(error) => vec![notice::snapshot_has_only_removed(&error.message)],
        })
    }

    /// A stack that is being removed gives no snapshot.
    pub(crate) async fn await_earlier_down(&self, stack: &str) {
        let keeps_volumes = |state: &State| {
            state.stacks.get(stack).and_then(|stack| stack.removing).is_some_and(|removing| !removing.volumes)
        };
        self.control().wait_until(REMOVAL_TIMEOUT, |state| !keeps_volumes(state)).await;
    }

    /// A capture whose progress the client of the command can ask for.
    pub(crate) async fn capture_before_change(
        &self,
        capture: &Capture<'_>,
        parent: Option<&Job>,
        stopped: &mut Stopped,
    ) -> Result<WorkResult, ErrorDetail> {
        let filling = self.fill_before_change(capture.stack, parent);
        self.capture(&filling.job, capture, stopped).await
    }

    /// The stop of the servers whose volumes an `up -V` empties, or else of the writers that an `up` replaces at once.
    fn last_save_before(&self, command: &Command) -> Option<LastSave> {
        let Command::ApplyStack(up) = command else { return None };
        let (stack, timeout) = (&up.spec.name, up.options.timeout);
        let plan = self.control().try_out(command).filter(|_| timeout != Some(0))?;
        if let Some(stop) = self.read(|state| state.stop_before_removal(command, &plan)) {
            return Some(LastSave { stop, is_needed: true });
        }

        let tasks = self.read(|state| {
            let present = state.plan_snapshot(stack, None, now_ms()).ok()?;
            Some(state.replaced_servers(stack, &plan, &present.writers()))
        })?;
        if tasks.is_empty() {
            return None;
        }

        let mut stop = Act { timeout, ..Act::on_tasks(stack, tasks, Action::Stop) };
        let kept = self.control().kept_by_updates(&stop, command);
        stop.tasks.retain(|task| !kept.tasks.contains(task));
        if stop.tasks.is_empty() { None } else { Some(LastSave { stop, is_needed: false }) }
    }

    /// The stack of a command that asks for a snapshot, and the data that the command takes over. `None` = there is no such data.
    async fn adopted_by<'c>(
        &self,
        command: &'c Command,
        due: &[(String, bool)],
    ) -> Option<(&'c String, Vec<SnapshotPart>)> {
        let (spec, is_asked) = match command {
            Command::ApplyStack(up) if up.options.ttl_ms.is_none() => (&up.spec, up.options.snapshot),
            Command::RunOneOff(run) => (run.spec.as_ref()?, false),
            _ => return None,
        };

        let is_due = if self.read(|state| state.has_something_to_keep(&spec.name)) {
            due.iter().any(|(stack, _)| *stack == spec.name)
        } else {
            // A request that lacks the rights must not reach the data.
            let is_admitted = || self.control().try_out(command).is_some_and(|answer| answer.repeated.is_none());
            (is_asked || spec.snapshot_policy().before_up) && is_admitted()
        };
        if !is_due {
            return None;
        }

        let folders = self.read(|state| state.newly_included(spec));
        let found = if folders.is_empty() {
            Default::default()
        } else {
            self.inspect_paths(folders.into_values().collect()).await
        };
        let adopted = self.read(|state| state.adopted_parts(spec, &found));
        (!adopted.is_empty()).then_some((&spec.name, adopted))
    }
}
