//! One command as the notes see it, and the notes that several commands share. Pure.

use std::collections::BTreeSet;

use orch_api::control::{OperationAction, PlanView, ServiceView, StackView, TaskView};
use orch_notice::{self as notice, Notice};
use orch_spec::model::{MountSource, ServiceSpec, StackSpec};
use orch_spec::task::TaskState;

use crate::project::names::waits_to_start;

pub(super) struct Scene<'a> {
    /// The stack file with the active profiles; `None` without a valid one.
    pub(super) file: Option<&'a StackSpec>,
    /// The services of the command line.
    pub(super) named: &'a [String],
    /// The services that Compose's command covers.
    pub(super) selected: BTreeSet<&'a str>,
    pub(super) before: &'a StackView,
    pub(super) plan: &'a PlanView,
}

impl<'a> Scene<'a> {
    pub(super) fn new(
        file: Option<&'a StackSpec>,
        named: &'a [String],
        with_dependencies: bool,
        before: &'a StackView,
        plan: &'a PlanView,
    ) -> Self {
        let mut scene = Self { file, named, selected: BTreeSet::new(), before, plan };
        scene.selected = match file {
            Some(file) if named.is_empty() => file.services.keys().map(String::as_str).collect(),
            None if named.is_empty() => before.services.iter().map(|service| service.name.as_str()).collect(),
            _ if with_dependencies => scene.with_dependencies(named.iter().map(String::as_str)),
            _ => named.iter().map(String::as_str).collect(),
        };
        scene
    }

    /// A service as the file has it.
    pub(super) fn service(&self, name: &str) -> Option<&'a ServiceSpec> {
        self.file?.services.get(name)
    }

    /// A service as it was deployed.
    pub(super) fn deployed(&self, name: &str) -> Option<&'a ServiceView> {
        self.before.services.iter().find(|service| service.name == name)
    }

    /// These services, and all that they depend on by the file.
    pub(super) fn with_dependencies(&self, names: impl IntoIterator<Item = &'a str>) -> BTreeSet<&'a str> {
        match self.file {
            Some(file) => file.with_dependencies(names),
            None => names.into_iter().collect(),
        }
    }

    /// The containers from before the command, without those of `run`.
    pub(super) fn replicas(&self) -> impl Iterator<Item = &'a TaskView> {
        self.before.tasks.iter().filter(|task| !task.one_off)
    }

    pub(super) fn is_selected(&self, task: &TaskView) -> bool {
        self.selected.contains(task.service.as_str())
    }

    /// What the plan does to a container. A recreation has the ID of the new task, so the name decides.
    pub(super) fn action_on(&self, task: &TaskView) -> Option<&'a OperationAction> {
        self.action_on_object("container", &task.container_name)
    }

    /// `kind` is `container`, `network` or `volume`.
    pub(super) fn action_on_object(&self, kind: &str, name: &str) -> Option<&'a OperationAction> {
        let found = self.plan.operations.iter().find(|it| it.resource.split_once(' ') == Some((kind, name)));
        found.map(|operation| &operation.action)
    }

    pub(super) fn removes(&self, task: &TaskView) -> bool {
        self.action_on(task) == Some(&OperationAction::Remove)
    }

    /// The full names of a service's networks, without external ones.
    pub(super) fn networks_of(&self, service: &str) -> Vec<&'a str> {
        let (Some(file), Some(service)) = (self.file, self.service(service)) else { return Vec::new() };
        let networks = service.networks.keys().filter_map(|key| file.networks.get(key));
        networks.filter(|network| !network.external).map(|network| network.name.as_str()).collect()
    }

    /// The full names of a service's named volumes, without external ones.
    pub(super) fn volumes_of(&self, service: &str) -> Vec<&'a str> {
        let (Some(file), Some(service)) = (self.file, self.service(service)) else { return Vec::new() };
        let mut names = Vec::new();
        for mount in &service.volumes {
            if let MountSource::Volume { name: Some(key), .. } = &mount.source
                && let Some(volume) = file.volumes.get(key)
                && !volume.external
            {
                names.push(volume.name.as_str());
            }
        }
        names
    }

    /// A note on the containers for which `applies` holds, if there are any. `text` gets their names.
    pub(super) fn note(
        &self,
        applies: impl Fn(&TaskView) -> bool,
        text: impl FnOnce(&str) -> Notice,
    ) -> Option<Notice> {
        let tasks = self.before.tasks.iter().filter(|task| applies(task));
        note(tasks.map(|task| task.container_name.as_str()), text)
    }

    /// For a command that starts containers.
    pub(super) fn paused(&self) -> Option<Notice> {
        self.note(
            |task| self.is_left_alone(task) && task.status.state == TaskState::Paused,
            |names| notice::stays_paused(&names),
        )
    }

    /// For a command that starts containers.
    pub(super) fn completed_jobs(&self) -> Option<Notice> {
        let is_job = |task: &TaskView| self.deployed(&task.service).is_some_and(|service| service.job.is_some());
        self.note(
            |task| self.is_left_alone(task) && is_job(task) && task.status.state == TaskState::Exited,
            |names| notice::job_not_repeated(&names),
        )
    }

    /// For a command that starts containers.
    pub(super) fn waiting(&self) -> Option<Notice> {
        let is_repaired = |name: &String| self.plan.operations.iter().any(|operation| operation.service == *name);
        self.note(
            |task| {
                !self.is_selected(task)
                    && waits_to_start(task)
                    && !self.removes(task)
                    && self.deployed(&task.service).is_some_and(|service| service.depends_on.iter().any(is_repaired))
            },
            |names| notice::start_still_waits(&names),
        )
    }

    /// Whether the command covers a replica, and does nothing to it.
    pub(super) fn is_left_alone(&self, task: &TaskView) -> bool {
        !task.one_off && self.is_selected(task) && self.action_on(task).is_none()
    }
}

/// One line for all of these names; `None` without any.
pub(super) fn note<'n>(names: impl IntoIterator<Item = &'n str>, text: impl FnOnce(&str) -> Notice) -> Option<Notice> {
    let names = Vec::from_iter(BTreeSet::from_iter(names));
    if names.is_empty() { None } else { Some(text(&names.join(", "))) }
}
