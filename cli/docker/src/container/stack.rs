//! Containers of stacks: the control plane changes them, since it would undo a direct change.

use std::time::Duration;

use orch_api::control::{ActRequest, Action, DesiredRequest, TaskView};
use orch_api::node::{ContainerView, StopRequest};
use orch_api::operation::Operation;
use orch_api::routes;
use orch_spec::assignment::{DesiredTask, TaskState};

use super::missing;
use crate::Docker;
use crate::refusal::{Answer, Refusal};

/// A container usually reaches the requested state within milliseconds.
const TASK_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Longer than any grace period that is not unlimited in effect.
const TASK_TIMEOUT: Duration = Duration::from_secs(300);

impl Docker {
    /// Changes a container of a stack and waits until that is done. `false`: the node must do it.
    pub(super) async fn act_on_stack(
        &self,
        view: &ContainerView,
        operation: Operation,
        request: &StopRequest,
    ) -> Answer<bool> {
        let Some(action) = operation.action(request) else { return Ok(false) };
        let task = self.orch.call(&routes::TASK, [&view.task], &()).await.map_err(|e| missing(e, &view.name))?;
        let before = task.status.started_at;
        let wanted = ActRequest {
            services: Vec::new(),
            tasks: vec![view.task.clone()],
            action,
            timeout: request.timeout,
            signal: request.signal.clone(),
            no_deps: true,
            remove_volumes: false,
            stop: false,
            implicit: false,
        };
        self.orch.call(&routes::ACT_ON_STACK, [&view.stack], &wanted).await?;
        let reached = |task: &TaskView| match action {
            Action::Stop | Action::Kill => !matches!(task.status.state, TaskState::Running | TaskState::Stopping),
            Action::Pause => task.status.state == TaskState::Paused,
            Action::Restart => task.status.started_at != before,
            _ => matches!(task.status.state, TaskState::Running | TaskState::Exited | TaskState::Failed),
        };
        let waiting = async {
            loop {
                let task = match self.orch.call(&routes::TASK, [&view.task], &()).await.map_err(Refusal::from) {
                    // The container of `run --rm` is removed as soon as it has ended.
                    Err(refusal) if refusal.is_not_found() => return Ok(true),
                    task => task?,
                };
                if !task.again
                    && task.status.state == TaskState::Failed
                    && matches!(action, Action::Start | Action::Restart)
                {
                    let reason = (task.status.reason == Some(orch_spec::assignment::StatusReason::PortInUse))
                        .then_some(orch_api::error::Reason::PortInUse);
                    return Err(Refusal { reason, ..Refusal::invalid(task.status.error) });
                }
                if !task.again && reached(&task) {
                    return Ok(true);
                }
                tokio::time::sleep(TASK_POLL_INTERVAL).await;
            }
        };
        let verb = format!("{operation:?}").to_lowercase();
        let late = || Refusal::conflict(format!("container {} did not {verb} in time", view.name));
        tokio::time::timeout(TASK_TIMEOUT, waiting).await.map_err(|_| late())?
    }

    /// Removes a container of a stack.
    pub(super) async fn remove_from_stack(&self, view: &ContainerView, volumes: bool) -> Answer<()> {
        let wanted =
            DesiredRequest { desired: DesiredTask::Removed, timeout: Some(0), signal: None, remove_volumes: volumes };
        self.orch.call(&routes::SET_TASK_DESIRED, [&view.task], &wanted).await.map_err(|e| missing(e, &view.name))?;
        let gone = async {
            while self.container(&view.id).await.is_ok() {
                tokio::time::sleep(TASK_POLL_INTERVAL).await;
            }
        };
        let late = || Refusal::conflict(format!("container {} was not removed in time", view.name));
        tokio::time::timeout(TASK_TIMEOUT, gone).await.map_err(|_| late())
    }
}
