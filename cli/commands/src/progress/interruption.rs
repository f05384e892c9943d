//! Notices that another command has undone what this one waits for.

use std::collections::{BTreeMap, BTreeSet};

use orch_api::control::{PlanView, TaskView};
use orch_spec::assignment::DesiredTask::{self, Created, Running, Stopped};

use super::{DesiredState, ObservedStack};

/// By service and task: the desired state when it was first observed. Without the containers of `run`.
#[derive(Debug, Default)]
pub(super) struct FirstDesired(BTreeMap<String, BTreeMap<String, DesiredTask>>);

/// The services whose containers a plan starts, unless it is that of `create`.
pub(crate) fn started_services(plan: &PlanView) -> impl Iterator<Item = &String> {
    let starts = plan.operations.iter().filter(|op| matches!(&*op.action, "create" | "recreate" | "start" | "restart"));
    starts.filter(|op| !op.task.is_empty()).map(|op| &op.service)
}

impl ObservedStack {
    /// Notes the services that are to run after a plan. Another command may have stopped them before this first observation.
    pub(crate) fn expect_services(&mut self, plan: &PlanView) {
        let is_job = |name: &String| self.services.get(name).is_some_and(|service| service.job.is_some());
        let running = self.tasks.values().filter(|t| !t.one_off && t.desired == Running && !is_job(&t.service));
        // A restore only creates the container of a tool that had failed.
        let is_tool = |name: &String| self.services.get(name).is_some_and(|service| !service.profiles.is_empty());
        let is_left =
            |name: &String| is_tool(name) && self.tasks.values().any(|t| t.service == *name && t.desired == Created);
        for name in started_services(plan).filter(|name| !is_left(name)).chain(running.map(|task| &task.service)) {
            self.first_desired.0.entry(name.clone()).or_default();
            self.expected.insert(name.clone());
        }
    }
}

impl FirstDesired {
    pub(super) fn note(&mut self, task: &TaskView) {
        if !task.one_off {
            self.0.entry(task.service.clone()).or_default().entry(task.id.clone()).or_insert(task.desired);
        }
    }
}

/// The service and what has happened to it, if the wait for these services (`None` = all) would never end, or end as a false success.
pub(super) fn find(
    observed: &ObservedStack,
    services: Option<&BTreeSet<String>>,
    desired: DesiredState,
) -> Option<(String, String)> {
    let mut awaited =
        observed.first_desired.0.iter().filter(|(name, _)| services.is_none_or(|all| all.contains(*name)));
    awaited.find_map(|(name, tasks)| {
        let service = observed.services.get(name);
        let run = service.and_then(|service| service.job.as_ref()?.run.as_ref());
        // The control plane itself stops and removes runs of jobs.
        if run.is_some_and(|run| run.job != *name || !run.error.is_empty())
            || service.is_some_and(|service| service.orphan)
        {
            return None;
        }
        let needs_running =
            desired == DesiredState::Ready || desired == DesiredState::Started && observed.update(name).is_some();
        let event =
            tasks.iter().find_map(|(id, first)| match (first, observed.tasks.get(id).map(|task| task.desired)) {
                (Running, Some(Stopped | Created)) if needs_running => Some("stopped"),
                (Running, None) if needs_running && is_empty(observed, services) => Some("removed"),
                (Stopped | Created, Some(Running)) if desired == DesiredState::Stopped => Some("started"),
                _ => None,
            });
        let is_expected =
            matches!(desired, DesiredState::Ready | DesiredState::Started) && observed.expected.contains(name);
        let event = event.or_else(|| is_expected.then(|| end_of_all(observed, tasks.keys()))?)?;
        Some((name.clone(), format!("service {name} was {event} by another command")))
    })
}

/// What has happened to these tasks, if none of them is to run.
fn end_of_all<'a>(observed: &ObservedStack, ids: impl Iterator<Item = &'a String>) -> Option<&'static str> {
    let mut left = ids.filter_map(|id| observed.tasks.get(id)).peekable();
    if left.peek().is_none() {
        return Some("removed");
    }
    left.all(|task| matches!(task.desired, Stopped | Created)).then_some("stopped")
}

/// Whether none of these services has a task left. A single task also goes when it is replaced.
fn is_empty(observed: &ObservedStack, services: Option<&BTreeSet<String>>) -> bool {
    !observed.tasks.values().any(|task| !task.one_off && services.is_none_or(|all| all.contains(&task.service)))
}
