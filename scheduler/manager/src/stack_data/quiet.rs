//! Stops servers for a snapshot, and starts them again. [`due`](super::due) starts them if this work ends early.

use std::time::Duration;

use orch_api::control::Goal;
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_core::{Act, Command, State};
use orch_notice::{self as notice, Notice};
use orch_spec::request::RequestResult;
use orch_spec::task::TaskState;

use super::job::Filling;
use super::{Data, legacy, refused};
use crate::control::request;

/// A grace period may have no limit. This often the wait for it looks whether to give up.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The exit code of a process that SIGKILL has ended.
const KILLED: i32 = 137;
/// How long a failed command waits until it can say that its containers run again. A start takes less, even on a busy host.
const START_TIMEOUT: Duration = Duration::from_secs(15);

/// Containers that are stopped for a snapshot. They are started again after this is dropped, unless a request has changed them.
pub(super) struct Quiet {
    work: Filling,
    stop: Act,
}

/// The containers that the leader has stopped for a command.
#[derive(Default)]
#[must_use = "the containers must be started again if the command is not applied"]
pub(crate) struct Stopped(Option<(Data, Quiet)>);

impl Stopped {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Starts the containers again after the command has failed with `error`, and adds to that what has become of them.
    pub(crate) async fn take_back(&self, mut error: ErrorDetail) -> ErrorDetail {
        let Some((data, Quiet { stop, .. })) = &self.0 else { return error };
        if data.start_again(stop).await {
            error.message += "; the containers were stopped for the snapshot, and run again";
        } else {
            error.message += &format!("; containers are stopped, and `orch -p {} start` starts them", stop.stack);
        }
        error
    }

    /// The ID under which the state has recorded the stop.
    pub(super) fn work(&self) -> Option<&str> {
        self.0.as_ref().map(|(_, quiet)| quiet.work.job.id.as_str())
    }

    /// Names the containers that have not stopped within their grace period.
    pub(super) fn warnings_of_kills(&self) -> Vec<Notice> {
        let Some((data, Quiet { stop, .. })) = &self.0 else { return Vec::new() };
        data.read(|state| {
            let tasks = stop.tasks.iter().filter_map(|id| state.tasks.get(id));
            let killed = tasks.filter(|task| task.status.exit_code == Some(KILLED)).map(|task| &task.container_name);
            let warning = |name| notice::killed_before_snapshot(&name);
            killed.map(warning).collect()
        })
    }
}

impl Data {
    /// Orders a stop for a snapshot. The entry is not one of the request: a repeated request finds the containers stopped, or stops them again.
    pub(super) async fn quiet(&self, stop: Act) -> Result<Quiet, ErrorDetail> {
        let work = self.fill();
        let for_snapshot = if self.read(legacy::records_no_stops) { None } else { Some(work.job.id.clone()) };
        let stop = Act { for_snapshot, ..stop };
        self.propose_act(stop.clone(), None).await?;
        Ok(Quiet { work, stop })
    }

    /// Waits for the end of the containers. Returns `false` as soon as `gives_up` says so.
    pub(super) async fn await_quiet(&self, quiet: &Quiet, gives_up: impl Fn() -> bool) -> bool {
        while !self.control().wait_until(CHECK_INTERVAL, |state| !state.is_stopping(&quiet.stop)).await {
            if gives_up() {
                return false;
            }
        }
        true
    }

    /// Orders a stop, notes it in `stopped`, and waits for its end. Returns `false` as soon as `gives_up` says so.
    pub(crate) async fn stop_into(
        &self,
        stop: Act,
        stopped: &mut Stopped,
        gives_up: impl Fn() -> bool,
    ) -> Result<bool, ErrorDetail> {
        let (_, quiet) = stopped.0.insert((self.clone(), self.quiet(stop).await?));
        Ok(self.await_quiet(quiet, gives_up).await)
    }

    /// Takes a stop back. Returns whether the containers run.
    pub(crate) async fn start_again(&self, stop: &Act) -> bool {
        let Some(start) = self.read(|state| state.start_after(stop)) else { return false };
        let runs = |state: &State| {
            let mut tasks = start.tasks.iter().filter_map(|id| state.tasks.get(id));
            tasks.all(|task| task.status.state == TaskState::Running)
        };
        self.propose_act(start.clone(), None).await.is_ok() && self.control().wait_until(START_TIMEOUT, runs).await
    }

    /// Returns the ID of the entry's request, if it has a goal.
    pub(crate) async fn propose_act(&self, act: Act, goal: Option<Goal>) -> Result<Option<u64>, ErrorDetail> {
        let proposal = self.control().propose_with(Command::Act(act), goal);
        let (_, answer) =
            request::within(request::Number::new(), request::initiator(), proposal).await.map_err(refused)?;
        Ok(answer.tracked)
    }

    /// Starts the containers that this work has stopped, each after those that it needs are ready.
    ///
    /// # Errors
    /// When one does not get ready. The others are started all the same.
    pub(super) async fn start_quieted(&self, work: &str) -> Result<(), ErrorDetail> {
        let mut outcome = Ok(());
        while let Some(start) = self.read(|state| state.next_resumption(work)) {
            let request = self.propose_act(start, Some(Goal::Ready)).await?;
            if outcome.is_ok() {
                outcome = self.await_started(request).await;
            }
        }
        outcome
    }

    pub(super) async fn await_started(&self, request: Option<u64>) -> Result<(), ErrorDetail> {
        let Some(id) = request else { return Ok(()) };
        let has_ended = |state: &State| state.tracked.get(&id).is_none_or(|request| request.result().is_some());
        while !self.control().wait_until(CHECK_INTERVAL, has_ended).await {}

        let Some(RequestResult::Failed(faults)) = self.read(|state| state.tracked.get(&id)?.result().cloned()) else {
            return Ok(());
        };
        let texts: Vec<String> = faults.into_iter().map(|fault| fault.text).collect();
        Err(ErrorDetail::new(ErrorCode::Failed, texts.join("; ")))
    }
}
