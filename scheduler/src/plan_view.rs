//! A plan as the API shows it.

use orch_api::control::{ApplyResponse, OperationView, PlanView};
use orch_core::{Answer, Plan};

pub(crate) fn response(index: u64, answer: Answer) -> ApplyResponse {
    ApplyResponse {
        index,
        plan: plan(&answer.plan),
        warnings: answer.warnings,
        request: answer.tracked,
        needs_snapshot: None,
        created_repository: None,
    }
}

pub(crate) fn plan(plan: &Plan) -> PlanView {
    let operations: Vec<OperationView> = plan
        .operations()
        .into_iter()
        .map(|(id, op, depends_on)| OperationView {
            id,
            action: op.verb.as_str().to_owned(),
            resource: format!("{} {}", op.kind.as_str(), op.name),
            cause: op.cause.clone(),
            service: op.service.clone(),
            task: op.task.as_ref().map(|t| t.to_string()).unwrap_or_default(),
            depends_on,
        })
        .collect();
    PlanView { changes: operations.len(), operations, settings: plan.settings.clone() }
}
