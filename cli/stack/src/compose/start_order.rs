//! `start` under Compose's name follows the `depends_on` of the file. The leader knows only the deployed one.
//!
//! Where the two agree, the leader orders the start. Otherwise the command starts each service without its dependencies, once
//! [`StartOrder::ready`] names it.

use std::collections::{BTreeMap, BTreeSet};

use orch_api::client::Client;
use orch_api::control::{StackView, TaskView};
use orch_api::routes;
use orch_console::exit::{Exit, Failure};
use orch_console::printer;
use orch_console::settings::Settings;
use orch_notice as notice;
use orch_spec::model::{DependencyCondition, ServiceSpec};
use orch_spec::task::{ConditionState, TaskState};

use crate::project::stack_file;

/// The services that Compose's `start` covers, by the file.
pub(crate) struct StartOrder {
    /// The named services with their dependencies; without names, all active ones.
    services: BTreeMap<String, ServiceSpec>,
    named: Vec<String>,
}

impl StartOrder {
    /// `None` under orch's own name, without a valid file, and for a name that is no service of the file.
    pub(crate) fn of(settings: &Settings, named: &[String]) -> Option<Self> {
        if !settings.dialect.is_compose() {
            return None;
        }
        let mut spec = stack_file::read_model(settings, named)?.ok()?;
        if !named.iter().all(|name| spec.services.contains_key(name)) {
            return None;
        }

        if !named.is_empty() {
            let covered = spec.with_dependencies(named.iter().map(String::as_str));
            let covered: BTreeSet<String> = covered.into_iter().map(str::to_owned).collect();
            spec.services.retain(|name, _| covered.contains(name));
        }
        Some(Self { services: spec.services, named: named.to_vec() })
    }

    /// The services to start. A job that has completed runs again only if the user names it.
    pub(crate) fn to_start(&self, view: &StackView) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        for (name, service) in &self.services {
            let has_completed = |task: &TaskView| service.deploy.mode.is_job() && has_succeeded(task);
            if self.named.contains(name) || !replicas(view, name).all(has_completed) {
                names.insert(name.clone());
            }
        }
        names
    }

    /// The services whose exit another one waits for.
    pub(crate) fn awaited(&self) -> BTreeSet<String> {
        let dependencies = self.services.values().flat_map(|service| &service.depends_on);
        let awaited = dependencies.filter(|(_, it)| it.condition == DependencyCondition::CompletedSuccessfully);
        awaited.map(|(name, _)| name.clone()).collect()
    }

    /// Warns of an optional dependency without a container.
    ///
    /// # Errors
    /// For a required one that a service would wait for.
    pub(crate) fn check_containers(&self, view: &StackView) -> Result<(), Failure> {
        for (name, service) in self.services.iter().filter(|(_, service)| has_replicas(service)) {
            for (needed, dependency) in &service.depends_on {
                let is_awaited = dependency.condition != DependencyCondition::Started
                    && self.services.get(needed).is_some_and(has_replicas);
                if !is_awaited || replicas(view, needed).next().is_some() {
                    continue;
                }
                let text = notice::dependency_missing(&name, &needed);
                if dependency.required {
                    return Err(Failure::new(Exit::Failed, text).hint(format!("`orch up -d {name}` creates it")));
                }
                printer::say(text);
            }
        }
        Ok(())
    }

    /// Whether the leader has the file's `depends_on` for all these services.
    pub(crate) async fn is_deployed(&self, client: &Client, view: &StackView) -> bool {
        for (name, service) in &self.services {
            let deployed = view.services.iter().find(|deployed| deployed.name == *name);
            let Some(deployed) = deployed.filter(|_| replicas(view, name).next().is_some()) else {
                // The leader finds dependencies only through containers.
                if service.depends_on.is_empty() || service.is_scheduled() {
                    continue;
                }
                return false;
            };
            if service.depends_on.is_empty() && deployed.depends_on.is_empty() {
                continue;
            }
            let detail = client.call(&routes::SERVICE, [&deployed.id], &()).await;
            // A container that `--no-recreate` has kept may have other dependencies than its service.
            let are_current = replicas(view, name).all(|task| task.up_to_date);
            if !are_current || !detail.is_ok_and(|detail| detail.spec.depends_on == service.depends_on) {
                return false;
            }
        }
        true
    }

    /// Those of the `waiting` services whose conditions hold.
    ///
    /// # Errors
    /// For a required dependency that has failed.
    pub(crate) fn ready(&self, view: &StackView, waiting: &BTreeSet<String>) -> Result<BTreeSet<String>, Failure> {
        let mut ready = waiting.clone();
        for (name, service) in self.services.iter().filter(|(name, _)| waiting.contains(*name)) {
            for (needed, dependency) in &service.depends_on {
                if waiting.contains(needed) {
                    ready.remove(name);
                    continue;
                }
                for task in replicas(view, needed) {
                    match condition_state(dependency.condition, task) {
                        ConditionState::Met => {}
                        ConditionState::Open => {
                            ready.remove(name);
                        }
                        ConditionState::Failed(_) if !dependency.required => {}
                        ConditionState::Failed(why) => {
                            let text = format!("dependency failed to start: container {} {why}", task.container_name);
                            return Err(Failure::new(Exit::Failed, text));
                        }
                    }
                }
            }
        }
        Ok(ready)
    }
}

fn has_replicas(service: &ServiceSpec) -> bool {
    service.replicas() > 0 && !service.is_scheduled()
}

fn replicas<'v>(view: &'v StackView, service: &'v str) -> impl Iterator<Item = &'v TaskView> {
    view.tasks.iter().filter(move |task| !task.one_off && task.service == service)
}

fn has_succeeded(task: &TaskView) -> bool {
    task.status.state == TaskState::Exited && task.status.exit_code == Some(0)
}

/// The state of a condition for a container that this command has started. Unlike the leader, it does not wait for a paused one.
fn condition_state(condition: DependencyCondition, task: &TaskView) -> ConditionState {
    use DependencyCondition::{CompletedSuccessfully, Healthy, Started};
    let status = &task.status;
    match (condition, status.state) {
        (Started, _) => ConditionState::Met,
        _ if task.again => ConditionState::Open,
        (_, TaskState::Failed) => ConditionState::Failed(format!("failed to start: {}", status.error)),
        (_, TaskState::Paused) => ConditionState::Failed("is paused".to_owned()),
        (Healthy, _) => status.healthy_condition(),
        (CompletedSuccessfully, _) if has_succeeded(task) => ConditionState::Met,
        (CompletedSuccessfully, TaskState::Exited) => ConditionState::Failed(status.exit_text()),
        (CompletedSuccessfully, _) => ConditionState::Open,
    }
}
