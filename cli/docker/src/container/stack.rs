//! Containers of stacks: the control plane changes them, since it would undo a direct change.

use orch_api::error::Reason;
use orch_api::node::ContainerView;
use orch_spec::assignment::StatusReason;
use orch_spec::request::{ActOptions, Action, RequestResult};

use super::missing;
use crate::Docker;
use crate::refusal::{Answer, Refusal};

impl Docker {
    /// Changes a container of a stack and waits until that is done.
    pub(super) async fn act_on_task(&self, view: &ContainerView, action: Action, options: ActOptions) -> Answer<()> {
        let result = self.orch.act_on_task((&view.stack, &view.task), action, options).await;
        match result.map_err(|error| missing(error, &view.name))? {
            RequestResult::Reached { .. } => Ok(()),
            RequestResult::Superseded { fault, .. } => Err(Refusal::conflict(fault.text)),
            RequestResult::Failed(faults) => {
                let fault = faults.into_iter().next().unwrap_or_default();
                let reason = (fault.reason == Some(StatusReason::PortInUse)).then_some(Reason::PortInUse);
                Err(Refusal {
                    reason,
                    ..Refusal::invalid(if fault.cause.is_empty() { fault.text } else { fault.cause })
                })
            }
        }
    }
}
