//! A node with a disk. Like the engine, it creates a folder that a container lacks.

use std::collections::BTreeMap;
use std::sync::Arc;

use orch_assignment::{Assignment, NodeReport, TaskAssignment};
use orch_spec::id::TaskId;
use orch_spec::model::MountSource;
use orch_spec::task::{DesiredTask, Health, TaskState, TaskStatus, anonymous_volume};
use orch_stamp::{LocalCopy, Stamp};

use super::file::{BROKEN_IMAGE, TOOL};

/// The files of a volume or folder.
#[derive(Clone, Debug, Default)]
pub(super) struct Content {
    /// The first container that writes to an empty one leaves a new marker.
    pub(super) marker: usize,
    pub(super) writes: usize,
    /// The stack whose restore has put it there, and the step.
    pub(super) restored: Option<(String, usize)>,
}

/// What all hosts note for the test.
#[derive(Default)]
pub(super) struct Journal {
    /// The number of the present step, from 1.
    pub(super) step: usize,
    markers: usize,
    /// The tasks that have started in it.
    pub(super) starts: Vec<Arc<TaskAssignment>>,
}

impl Journal {
    pub(super) fn new_content(&mut self) -> Content {
        self.markers += 1;
        Content { marker: self.markers, ..Content::default() }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Mount {
    /// The name of a volume, or the path of a folder.
    pub(super) source: String,
    pub(super) is_anonymous: bool,
    pub(super) is_writable: bool,
    /// The service that it is inherited from.
    pub(super) source_service: Option<String>,
}

pub(super) struct Container {
    pub(super) task: Arc<TaskAssignment>,
    pub(super) status: TaskStatus,
    /// By target.
    pub(super) mounts: BTreeMap<String, Mount>,
}

impl Container {
    pub(super) fn runs(&self) -> bool {
        self.status.state == TaskState::Running
    }
}

#[derive(Default)]
pub(super) struct Host {
    pub(super) is_off: bool,
    pub(super) assignment: Assignment,
    pub(super) containers: BTreeMap<TaskId, Container>,
    /// The volumes and folders that are not empty, by [`Mount::source`].
    pub(super) contents: BTreeMap<String, Content>,
    /// The named volumes.
    pub(super) stamps: BTreeMap<String, Option<Stamp>>,
    reported_copies: Option<BTreeMap<String, LocalCopy>>,
    applied_version: u64,
}

fn anonymous_name(task: &TaskAssignment, target: &str) -> String {
    let owner = if task.renew_anonymous_volumes { Some(&task.id) } else { task.anonymous_volumes_of.as_ref() };
    anonymous_volume(owner, &task.stack, &task.service, task.slot, target)
}

impl Host {
    pub(super) fn power_off(&mut self) {
        self.is_off = true;
        self.reported_copies = None;
        for container in self.containers.values_mut().filter(|it| it.runs()) {
            container.status.state = TaskState::Restarting;
        }
    }

    /// Each running container writes to its mounts.
    pub(super) fn write(&mut self) {
        let mounts = self.containers.values().filter(|it| it.runs()).flat_map(|it| it.mounts.values());
        for mount in mounts.filter(|it| it.is_writable) {
            if let Some(content) = self.contents.get_mut(&mount.source) {
                content.writes += 1;
            }
        }
    }

    pub(super) fn copy(&self, name: &str) -> LocalCopy {
        let Some(stamp) = self.stamps.get(name) else { return LocalCopy::Missing };
        stamp.clone().map_or(LocalCopy::Blank, LocalCopy::Stamped)
    }

    /// One pass of the agent.
    pub(super) fn act(&mut self, assignment: Assignment, now_ms: u64, journal: &mut Journal) -> Vec<NodeReport> {
        self.assignment = assignment;
        let tasks = self.assignment.tasks.clone();
        self.containers.retain(|id, _| tasks.iter().any(|task| task.id == *id));
        self.stamp_volumes();
        let statuses: Vec<TaskStatus> = tasks.iter().filter_map(|task| self.advance(task, now_ms, journal)).collect();
        let removed = self.remove_volumes();
        let mut reports = Vec::new();
        let copies: BTreeMap<_, _> = self.stamps.keys().map(|name| (name.clone(), self.copy(name))).collect();
        if self.reported_copies.as_ref() != Some(&copies) {
            self.reported_copies = Some(copies.clone());
            reports.push(NodeReport::Volumes { all: true, copies });
        }
        if !statuses.is_empty() {
            reports.push(NodeReport::Tasks(statuses));
        }
        if !removed.is_empty() {
            reports.push(NodeReport::VolumesRemoved(removed.into_iter().map(|name| (name, None)).collect()));
        }
        if !self.assignment.removed_networks.is_empty() {
            reports.push(NodeReport::NetworksRemoved(self.assignment.removed_networks.clone()));
        }
        if self.assignment.endpoints_version > self.applied_version {
            self.applied_version = self.assignment.endpoints_version;
            reports.push(NodeReport::Applied { version: self.applied_version });
        }
        reports
    }

    fn stamp_volumes(&mut self) {
        for (name, phase) in &self.assignment.retired_volumes {
            if let Some(stamp) = phase.retire(&self.copy(name)) {
                self.stamps.insert(name.clone(), Some(stamp));
            }
        }
        for volume in &self.assignment.volumes {
            let Some(data) = &volume.data else {
                self.stamps.entry(volume.name.clone()).or_default();
                continue;
            };
            if let Some(stamp) = data.take(&self.copy(&volume.name)) {
                self.stamps.insert(volume.name.clone(), Some(stamp));
            }
        }
    }

    /// Returns the volumes that are gone.
    fn remove_volumes(&mut self) -> Vec<String> {
        let is_mounted =
            |name: &&String| self.containers.values().flat_map(|it| it.mounts.values()).any(|it| it.source == **name);
        let mut removed: Vec<String> =
            self.assignment.removed_volumes.iter().filter(|name| !is_mounted(name)).cloned().collect();
        let anonymous = self.assignment.anonymous_volumes.iter();
        removed.extend(anonymous.filter(|name| !is_mounted(name) && !self.contents.contains_key(*name)).cloned());
        for name in &removed {
            self.stamps.remove(name);
            self.contents.remove(name);
        }
        removed
    }

    fn has_volumes(&self, task: &TaskAssignment) -> bool {
        task.volumes.values().all(|name| {
            let Some(volume) = self.assignment.volumes.iter().find(|it| it.name == *name) else { return false };
            volume.held_for.is_empty() && volume.data.as_ref().is_none_or(|data| data.allows_start(&self.copy(name)))
        })
    }

    /// As an agent does, a host waits for the containers whose mounts a task inherits.
    fn has_sources(&self, task: &TaskAssignment) -> bool {
        let staying =
            self.assignment.tasks.iter().filter(|it| it.stack == task.stack && it.desired != DesiredTask::Removed);
        let mut sources = staying.filter(|it| task.spec.volumes_from.iter().any(|from| from.source == it.service));
        sources.all(|source| self.containers.contains_key(&source.id))
    }

    fn mounts(&self, task: &TaskAssignment) -> BTreeMap<String, Mount> {
        let mut mounts = BTreeMap::new();
        for from in &task.spec.volumes_from {
            let is_source = |it: &&Container| it.task.stack == task.stack && it.task.service == from.source;
            let sources = self.containers.values().filter(is_source);
            let Some(source) = sources.min_by_key(|it| (it.task.desired == DesiredTask::Removed, it.task.slot)) else {
                continue;
            };
            for (target, mount) in &source.mounts {
                let is_writable = mount.is_writable && !from.read_only;
                mounts.insert(
                    target.clone(),
                    Mount { is_writable, source_service: Some(from.source.clone()), ..mount.clone() },
                );
            }
        }
        for mount in &task.spec.volumes {
            let (source, is_anonymous) = match &mount.source {
                MountSource::Volume { name: Some(key), .. } => (task.volumes[key].clone(), false),
                MountSource::Volume { name: None, .. } => (anonymous_name(task, &mount.target), true),
                MountSource::Bind { path, .. } => (path.clone(), false),
                _ => {
                    mounts.remove(&mount.target);
                    continue;
                }
            };
            mounts.insert(
                mount.target.clone(),
                Mount { source, is_anonymous, is_writable: !mount.read_only, source_service: None },
            );
        }
        mounts
    }

    fn create(&mut self, task: &Arc<TaskAssignment>, now_ms: u64) -> TaskStatus {
        let is_anonymous =
            |it: &&orch_spec::model::MountSpec| matches!(it.source, MountSource::Volume { name: None, .. });
        let status = TaskStatus {
            task: task.id.clone(),
            state: TaskState::Created,
            container: format!("c{}", task.id),
            image_id: task.image_id.clone(),
            created_at: Some(now_ms),
            anonymous_volumes: task.spec.volumes.iter().filter(is_anonymous).map(|it| it.target.clone()).collect(),
            ..TaskStatus::default()
        };
        let container = Container { task: Arc::clone(task), status: status.clone(), mounts: self.mounts(task) };
        self.containers.insert(task.id.clone(), container);
        status
    }

    fn remove(&mut self, task: &TaskAssignment) -> TaskStatus {
        let mut status = TaskStatus { task: task.id.clone(), ..TaskStatus::default() };
        if let Some(container) = self.containers.remove(&task.id) {
            status = container.status;
        }
        for target in &status.anonymous_volumes {
            if !task.remove_volumes && !task.bequeaths_volumes {
                continue;
            }
            let content = self.contents.remove(&anonymous_name(task, target));
            if !task.remove_volumes {
                let of_slot = anonymous_volume(None, &task.stack, &task.service, task.slot, target);
                self.contents.extend(content.map(|content| (of_slot, content)));
            }
        }
        TaskStatus { state: TaskState::Removed, container: String::new(), anonymous_volumes: Vec::new(), ..status }
    }

    /// Takes a task one step further. Returns its status if that has changed.
    fn advance(&mut self, task: &Arc<TaskAssignment>, now_ms: u64, journal: &mut Journal) -> Option<TaskStatus> {
        if task.desired == DesiredTask::Removed {
            return Some(self.remove(task));
        }
        let has_volumes = self.has_volumes(task);
        let has_sources = self.has_sources(task);
        let Some(container) = self.containers.get_mut(&task.id) else {
            let may_create = has_volumes && has_sources && task.desired != DesiredTask::Stopped;
            return if may_create { Some(self.create(task, now_ms)) } else { None };
        };
        container.task = Arc::clone(task);
        let status = &mut container.status;
        let is_behind = status.restart_generation < task.restart_generation;
        let exit_code = match (task.desired, status.state) {
            (DesiredTask::Stopped, TaskState::Running | TaskState::Restarting) => 143,
            (DesiredTask::Running, state)
                if is_behind || matches!(state, TaskState::Created | TaskState::Restarting) =>
            {
                if !has_volumes {
                    return None;
                }
                for mount in container.mounts.values().filter(|it| it.is_writable) {
                    self.contents.entry(mount.source.clone()).or_insert_with(|| journal.new_content());
                }
                journal.starts.push(Arc::clone(task));
                status.state = TaskState::Running;
                status.health = if task.spec.image == BROKEN_IMAGE { Health::Starting } else { Health::Healthy };
                status.restart_generation = task.restart_generation;
                status.started_at = Some(now_ms);
                status.exit_code = None;
                return Some(status.clone());
            }
            (DesiredTask::Running, TaskState::Running) if task.spec.image == BROKEN_IMAGE => 1,
            (DesiredTask::Running, TaskState::Running) if task.service == TOOL || task.spec.deploy.mode.is_job() => 0,
            _ => return None,
        };
        status.state = TaskState::Exited;
        status.health = Health::None;
        status.exit_code = Some(exit_code);
        status.finished_at = Some(now_ms);
        Some(status.clone())
    }
}
