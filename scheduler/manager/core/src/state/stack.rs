//! Stacks and their services.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use orch_spec::model::{PortSpec, PublishMode};
use serde::{Deserialize, Serialize};

use super::job_run::JobRun;
use super::revision::RevisionId;
use super::rollout::{MAX_FORMER_REVISIONS, PreviousVersion, Rollout};
use super::stack_data::StackData;
use super::task::Task;
use super::task_index::TaskIndex;

/// A service, by its stack and its name in the stack file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ServiceRef<'a> {
    pub stack: &'a str,
    pub name: &'a str,
}

/// A stack.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Stack {
    /// The project name, which `-p` takes.
    pub name: String,
    /// Paths of the files it was applied from.
    pub files: Vec<String>,
    /// [`UpOptions::repository`](crate::UpOptions::repository) of its last `up`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repository: Option<String>,
    /// The services, by name.
    pub services: BTreeMap<String, Service>,
    /// The services and aliases of its last file, whether they are deployed or not. They hide the same names of other stacks.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub defined_names: BTreeSet<String>,
    /// Its tasks by service, including one-offs of services that are not in `services`.
    pub tasks: BTreeMap<String, TaskIndex>,
    /// Tasks by service that have not reached their desired state: only these react to changes of other tasks.
    #[serde(rename = "restless", default)]
    pub unsettled_tasks: BTreeMap<String, TaskIndex>,
    /// Service → services that depend on it, by current and former specifications. May contain outdated entries.
    pub dependents: BTreeMap<String, BTreeSet<String>>,
    /// The reverse of `dependents`: service → services that it needs.
    #[serde(default)]
    pub needs: BTreeMap<String, BTreeSet<String>>,
    /// Set while the stack is being removed.
    pub removing: Option<Removing>,
    /// Its settings beyond its services.
    #[serde(default, skip_serializing_if = "StackData::is_default")]
    pub data: StackData,
    /// The stores whose data a restore has copied from a snapshot, by their key there. It goes with the stack: any data may come after a `down`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub copied_data: BTreeMap<String, CopiedData>,
    /// No stack file has made the stack, so it goes with its last service.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_implicit: bool,
    /// Milliseconds since the epoch.
    pub created_at: u64,
    /// Index of the last entry that changed its services or files.
    pub changed: u64,
}

/// Data that a restore has copied from a snapshot. Only what containers have written since then exists nowhere else.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiedData {
    /// The ID of that snapshot.
    pub source: String,
    /// The ID that the restore has given the data; an anonymous volume has none.
    pub id: Option<String>,
    /// Milliseconds since the epoch.
    pub at: u64,
}

/// How a stack is removed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removing {
    /// The stack's volumes are removed too.
    pub volumes: bool,
}

/// A service of a stack.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Service {
    /// Its specification.
    pub revision: RevisionId,
    /// Desired number of replicas.
    pub replicas: u32,
    /// Image id at its last plan; empty = unknown.
    pub image_id: String,
    /// The service is no longer in the stack file.
    pub orphan: bool,
    /// Grows with every change that needs new containers. A task of an earlier generation is outdated.
    #[serde(default)]
    pub generation: u64,
    /// The current or last rolling update.
    #[serde(default)]
    pub rollout: Option<Rollout>,
    /// Former specifications, the latest last.
    #[serde(default)]
    pub history: Vec<PreviousVersion>,
    /// Ports that every node publishes for it. Empty on a single host.
    #[serde(default)]
    pub mesh_ports: Vec<MeshPort>,
    /// The latest run of its tasks, if it is a job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<JobRun>,
    /// Number of runs of this job so far.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub runs: u64,
    /// The generation for which the shared `pre_start` steps have completed before the update to it.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub prepared_generation: u64,
    /// A rollback has given the service its version. The data may have a newer schema, so the shared `pre_start` steps do not run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skips_shared_steps: bool,
    /// The generation whose update gives its tasks new anonymous volumes (`up -V`).
    #[serde(default, skip_serializing_if = "is_zero")]
    pub renewing_generation: u64,
    /// The service is global, and a user has removed all of its tasks. No node gets one before the next `up`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_emptied: bool,
    /// Scheduled times up to this one have had their run, or are not due. Milliseconds since the epoch.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub scheduled_until: u64,
    /// What `x-auto-update` has found.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub auto_updates: Option<super::AutoUpdates>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// A port that every node publishes for a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MeshPort {
    /// Address of the host; `None` = all.
    pub host_ip: Option<IpAddr>,
    /// Port of the host.
    pub published: u16,
    /// Port of the container.
    pub target: u16,
    /// `tcp`, `udp` or `sctp`.
    pub protocol: String,
}

impl MeshPort {
    /// Whether a port of a file names this port of the host, or lets orch choose one for the same port of the container.
    pub(crate) fn fits(&self, port: &PortSpec) -> bool {
        port.mode == PublishMode::Ingress
            && port.host_ip.filter(|address| !address.is_unspecified()) == self.host_ip
            && port
                .published
                .map_or(port.target == self.target, |range| (range.start..=range.end).contains(&self.published))
            && port.protocol.to_string() == self.protocol
    }
}

impl Stack {
    /// The runs of a job with the names of their services.
    pub fn runs<'s>(&'s self, job: &'s str) -> impl Iterator<Item = (&'s String, &'s JobRun)> {
        let runs = self.services.iter().filter_map(|(name, service)| Some((name, service.run.as_ref()?)));
        runs.filter(move |(_, run)| run.job == job)
    }

    /// Whether the last `up` had this service: it is no orphan, no further run of a job, and not only used by `run`.
    pub(crate) fn is_of_file(&self, name: &str) -> bool {
        self.services.get(name).is_some_and(|service| !service.orphan && service.job(name).is_none())
    }

    /// Records whether a task has reached its desired state, or is gone.
    pub(crate) fn note_settled(&mut self, task: &Task, is_settled: bool) {
        let Some(task_index) = self.unsettled_tasks.get_mut(&task.service) else {
            if !is_settled {
                self.unsettled_tasks.entry(task.service.clone()).or_default().insert(task);
            }
            return;
        };
        if !is_settled {
            task_index.insert(task);
        } else if task_index.remove(task) && task_index.is_empty() {
            self.unsettled_tasks.remove(&task.service);
        }
    }
}

impl Service {
    /// What stays the same from one step of a rolling update to the next.
    #[must_use]
    pub fn without_progress(&self) -> Self {
        let outline = |rollout: &Rollout| Rollout { state: rollout.state, begun: rollout.begun, ..Rollout::default() };
        Self { rollout: self.rollout.as_ref().map(outline), ..self.clone() }
    }

    /// The job that this service is a run of; `None` for the services of the stack file.
    pub fn job(&self, name: &str) -> Option<&str> {
        self.run.as_ref().map(|run| run.job.as_str()).filter(|job| *job != name)
    }

    /// Whether the service is a former run of a job.
    pub fn is_former_run(&self, name: &str) -> bool {
        self.job(name).is_some() && self.run.as_ref().is_some_and(|run| !run.is_active())
    }

    /// Adds a version to the history, which drops its oldest ones.
    pub(crate) fn remember(&mut self, version: PreviousVersion) {
        if self.history.last() != Some(&version) {
            self.history.push(version);
            self.history.drain(..self.history.len().saturating_sub(MAX_FORMER_REVISIONS));
        }
    }

    /// Whether a rollback can restore this specification.
    pub fn remembers(&self, revision: RevisionId) -> bool {
        let going_back = self.rollout.as_ref().and_then(|rollout| rollout.previous.as_ref());
        self.history.iter().chain(going_back).any(|former| former.revision == revision)
    }

    /// Whether a rolling update is in progress.
    pub fn is_rolling(&self) -> bool {
        self.rollout.as_ref().is_some_and(|rollout| rollout.state.is_active())
    }
}
