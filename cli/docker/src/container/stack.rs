//! Containers of stacks: the control plane changes them, since it would undo a direct change.

use std::time::Duration;

use orch_api::control::{ActRequest, Action, ApplyResponse, DesiredRequest, IndexResponse, TaskView};
use orch_api::node::{ContainerView, StopRequest};
use orch_spec::assignment::{DesiredTask, TaskState};

use crate::Docker;
use crate::refusal::{Answer, Refusal};

/// A container usually reaches the requested state within milliseconds.
const TASK_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Longer than any grace period that is not unlimited in effect.
const TASK_TIMEOUT: Duration = Duration::from_secs(300);

/// What the control plane does for an operation on one container; `None`: nothing, the node does it.
fn action(operation: &str, request: &StopRequest) -> Option<Action> {
    Some(match operation {
        "start" => Action::Start,
        "stop" => Action::Stop,
        "restart" => Action::Restart,
        "pause" => Action::Pause,
        "unpause" => Action::Unpause,
        // Other signals are only delivered.
        "kill" => match request.signal.as_deref().map(str::to_ascii_uppercase).as_deref() {
            None | Some("KILL" | "SIGKILL" | "9") => Action::Kill,
            Some(_) => return None,
        },
        _ => return None,
    })
}

impl Docker {
    /// Changes a container of a stack and waits until that is done. `false`: the node must do it.
    pub(super) async fn act_on_stack(
        &self,
        view: &ContainerView,
        operation: &str,
        request: &StopRequest,
    ) -> Answer<bool> {
        let Some(action) = action(operation, request) else { return Ok(false) };
        let task_path = format!("/v1/tasks/{}", view.task);
        let before = self.orch.get::<TaskView>(&task_path).await?.status.started_at;
        let wanted = ActRequest {
            services: Vec::new(),
            tasks: vec![view.task.clone()],
            action,
            timeout: request.timeout,
            signal: request.signal.clone(),
            no_deps: true,
            remove_volumes: false,
            stop: false,
        };
        let _: ApplyResponse = self.orch.post(&format!("/v1/stacks/{}/act", view.stack), &wanted).await?;
        let reached = |task: &TaskView| match action {
            Action::Stop | Action::Kill => !matches!(task.status.state, TaskState::Running | TaskState::Stopping),
            Action::Pause => task.status.state == TaskState::Paused,
            Action::Restart => task.status.started_at != before,
            _ => matches!(task.status.state, TaskState::Running | TaskState::Exited | TaskState::Failed),
        };
        let waiting = async {
            loop {
                let task: TaskView = self.orch.get(&task_path).await?;
                if !task.again && reached(&task) {
                    return Ok(true);
                }
                tokio::time::sleep(TASK_POLL_INTERVAL).await;
            }
        };
        let late = || Refusal::conflict(format!("container {} did not {operation} in time", view.name));
        tokio::time::timeout(TASK_TIMEOUT, waiting).await.map_err(|_| late())?
    }

    /// Removes a container of a stack.
    pub(super) async fn remove_from_stack(&self, view: &ContainerView, volumes: bool) -> Answer<()> {
        let wanted =
            DesiredRequest { desired: DesiredTask::Removed, timeout: Some(0), signal: None, remove_volumes: volumes };
        let _: IndexResponse = self.orch.post(&format!("/v1/tasks/{}/desired", view.task), &wanted).await?;
        let gone = async {
            while self.container(&view.id).await.is_ok() {
                tokio::time::sleep(TASK_POLL_INTERVAL).await;
            }
        };
        let late = || Refusal::conflict(format!("container {} was not removed in time", view.name));
        tokio::time::timeout(TASK_TIMEOUT, gone).await.map_err(|_| late())
    }
}
