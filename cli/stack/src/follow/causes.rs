//! The faults of a request as lines for people: each cause first and once, then the containers that wait for it.

use std::collections::{BTreeMap, BTreeSet};

use orch_api::client::Client;
use orch_api::control::{CauseView, TaskView};
use orch_api::routes;
use orch_console::dialect::Dialect;
use orch_spec::request::Fault;

use crate::progress::{failed_dependency, short_list};

/// What the managers know about the troubles of a stack; nothing from an agent of an older version.
pub(crate) async fn of_stack(client: &Client, stack: &str) -> Vec<CauseView> {
    client.call(&routes::STACK, [stack], &()).await.map(|view| view.causes).unwrap_or_default()
}

/// `tasks`: those of the stack by ID, as far as they are known.
pub(crate) fn lines(faults: &[Fault], tasks: &BTreeMap<String, TaskView>, dialect: Dialect) -> Vec<String> {
    // A failure passes on unchanged to the dependents of dependents, and to the tasks of a job that wait for their turn.
    let known: BTreeSet<&str> = tasks.values().filter_map(failed_dependency).collect();
    let mut lines = Vec::new();
    let mut failed = BTreeSet::new();
    let mut causes: Vec<&str> = Vec::new();
    for fault in faults {
        let task = fault.task.as_ref().and_then(|id| tasks.get(id));
        match task.and_then(|task| known.get(task.blocked.as_str())) {
            Some(cause) if causes.contains(cause) => {}
            Some(cause) => causes.push(cause),
            None => {
                lines.push(fault.text.clone());
                failed.extend(&fault.service);
            }
        }
    }
    let mut waiting = BTreeSet::new();
    for cause in causes {
        let dependents = Vec::from_iter(tasks.values().filter(|task| task.blocked == cause));
        let is_said = dependents.iter().flat_map(|task| &task.waiting_on).any(|wait| failed.contains(&wait.on));
        // Scripts look for Compose's words.
        if !is_said || dialect.is_compose() {
            lines.push(cause.to_owned());
        }
        waiting.extend(dependents.iter().map(|task| task.container_name.as_str()));
    }
    if !waiting.is_empty() {
        lines.push(format!("cannot start for this reason: {}", short_list(waiting)));
    }
    lines
}

#[cfg(test)]
mod tests {
    use orch_api::control::WaitView;

    use super::*;

    const CAUSE: &str = "dependency failed to start: container db-1 is unhealthy";

    fn fault(service: &str, text: &str) -> Fault {
        Fault { task: Some(service.to_owned()), ..Fault::of_service(service, text.to_owned()) }
    }

    fn dependent(service: &str, on: &str) -> (String, TaskView) {
        let wait = WaitView { kind: "dependency".to_owned(), on: on.to_owned(), text: String::new() };
        let container_name = format!("{service}-1");
        let task =
            TaskView { container_name, blocked: CAUSE.to_owned(), waiting_on: vec![wait], ..TaskView::default() };
        (service.to_owned(), task)
    }

    #[test]
    fn cause_stands_first_and_once() {
        let tasks = BTreeMap::from([dependent("api", "db"), dependent("admin", "api")]);
        let mut faults = vec![fault("admin", "admin-1 cannot start"), fault("api", "api-1 cannot start")];
        let waiting = "cannot start for this reason: admin-1, api-1";
        assert_eq!(lines(&faults, &tasks, Dialect::Orch), [CAUSE, waiting]);
        faults.push(fault("db", "container db-1 is unhealthy"));
        assert_eq!(lines(&faults, &tasks, Dialect::Orch), ["container db-1 is unhealthy", waiting]);
        assert_eq!(lines(&faults, &BTreeMap::new(), Dialect::Orch).len(), 3, "without the tasks, no fault is lost");
    }
}
