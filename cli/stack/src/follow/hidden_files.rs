//! Says when a volume hides newer files of an image from a container that the command has started.

use std::collections::BTreeSet;

use orch_api::control::{OperationAction, OperationView, PlanView, TaskView};
use orch_console::printer;
use orch_notice::{self as notice, Notice};
use orch_spec::task::{DesiredTask, HiddenFiles, HidingCause};

/// The services and paths that a command has warned of. Replicas share one line.
#[derive(Default)]
pub(crate) struct HiddenFilesWarnings(BTreeSet<(String, String)>);

impl HiddenFilesWarnings {
    /// Prints what is new about the containers of a plan.
    pub(crate) fn print<'t>(&mut self, plan: &PlanView, tasks: impl Iterator<Item = &'t TaskView>) {
        for task in tasks.filter(|task| !task.status.hidden_files.is_empty() && task.desired == DesiredTask::Running) {
            if !plan.operations.iter().any(|operation| leads_to(operation, task)) {
                continue;
            }

            for hidden in &task.status.hidden_files {
                if self.0.insert((task.service.clone(), hidden.target.clone())) {
                    printer::say(warning(&task.service, hidden));
                }
            }
        }
    }
}

/// A rolling update makes its tasks after the plan.
fn leads_to(operation: &OperationView, task: &TaskView) -> bool {
    let is_update = operation.action == OperationAction::Recreate && operation.service == task.service;
    if is_update { task.up_to_date } else { operation.task == task.id }
}

fn warning(service: &str, HiddenFiles { target, cause, detail }: &HiddenFiles) -> Notice {
    let (target, detail) = (printer::inert(target), printer::inert(detail));
    match cause {
        HidingCause::Named => notice::named_volume_hides_files(&service, &target, &detail),
        HidingCause::Written => notice::changed_volume_hides_files(&service, &target, &detail),
        HidingCause::Unknown => notice::unknown_volume_hides_files(&service, &target),
        HidingCause::InUse => notice::used_volume_hides_files(&service, &target, &detail),
        HidingCause::Failed => notice::volume_not_refreshed(&service, &target, &detail),
    }
}
