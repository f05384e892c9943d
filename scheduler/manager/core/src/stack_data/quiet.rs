//! Stops servers for a snapshot, because many save only when they stop.
//!
//! The state records such a stop under the ID of its work. When no leader does that work any more, the start of its containers is due. A
//! request that changes one of them takes it out of the record: a `down -v` removes it, an `up` replaces it.

use std::collections::{BTreeMap, BTreeSet};

use orch_spec::id::TaskId;
use orch_spec::request::{Action, Effect, Services};
use orch_spec::task::{DesiredTask, TaskState};

use crate::answer::Answer;
use crate::log::command::{Act, Command};
use crate::operation::Verb;
use crate::plan::Records;
use crate::state::{Quieted, State, Task};
use crate::task::dependency::needs;

impl Act {
    /// An action on these tasks alone. With their dependencies, a start would run a finished seed again.
    pub fn on_tasks(stack: &str, tasks: Vec<TaskId>, action: Action) -> Self {
        Self {
            stack: stack.to_owned(),
            services: Vec::new(),
            tasks,
            action,
            timeout: None,
            signal: None,
            no_deps: true,
            remove_volumes: false,
            stop: false,
            implicit: false,
            for_snapshot: None,
        }
    }
}

/// Such a stop changes nothing in a task that is stopped already, but it is meant to last.
fn is_stopped_by_person(command: &Command, task: &Task) -> bool {
    let Command::Change { stack, change } = command else { return false };
    let is_selected = match &change.selection.services {
        Services::All => true,
        Services::Named(names) | Services::Present(names) => names.contains(&task.service),
        Services::Tasks(ids) => ids.contains(task.id.as_str()),
        Services::Orphans => false,
    };
    *stack == task.stack && is_selected && matches!(change.effect, Effect::Act(Action::Stop | Action::Kill, _))
}

impl State {
    /// Follows a plan with the records of stops for snapshots. The plan is not in the state yet.
    pub(crate) fn note_quieted(&mut self, command: &Command, records: &Records) {
        let tasks = &self.tasks;
        for quieted in self.quieted.values_mut() {
            let is_untouched = |id: &TaskId| match (tasks.get(id), records.tasks.get(id)) {
                (Some(task), _) if is_stopped_by_person(command, task) => false,
                (Some(_), Some(planned)) => planned.desired() == DesiredTask::Stopped,
                (present, _) => present.is_some(),
            };
            quieted.tasks.retain(is_untouched);
        }

        if let Command::Act(Act { for_snapshot: Some(work), action: Action::Stop, stack, tasks, .. }) = command {
            let quieted = Quieted { stack: stack.clone(), tasks: tasks.iter().cloned().collect() };
            self.quieted.insert(work.clone(), quieted);
        }
        self.quieted.retain(|_, quieted| !quieted.tasks.is_empty());
    }

    /// The replicas of these services that a snapshot may stop. A job would begin again, and do its work twice.
    pub fn servers_of(&self, stack: &str, services: &BTreeSet<String>) -> Vec<&Task> {
        let mut servers = Vec::new();
        for task in self.stack_tasks(stack).filter(|task| services.contains(&task.service)) {
            // One that is stopping has yet to save, and then starts again.
            let runs = task.desired() == DesiredTask::Running
                && matches!(task.status.state, TaskState::Running | TaskState::Stopping);
            if runs && task.is_replica() && !self.is_meant_to_complete(task) && !self.is_on_down_node(task) {
                servers.push(task);
            }
        }
        servers
    }

    /// The services among these that still run a job.
    pub fn running_jobs(&self, stack: &str, services: &BTreeSet<String>) -> BTreeSet<String> {
        let running = self.stack_tasks(stack).filter(|task| task.has_process() && !task.one_off);
        let jobs = running.filter(|task| services.contains(&task.service) && self.is_meant_to_complete(task));
        jobs.map(|task| task.service.clone()).collect()
    }

    /// The servers among `writers` that an `up` with this plan replaces or removes. A service with a profile would count as stopped in its last release,
    /// and no rollback would start it.
    pub fn replaced_servers(&self, stack: &str, plan: &Answer, writers: &BTreeSet<String>) -> Vec<TaskId> {
        let recreations = plan.plan.unordered().filter(|operation| operation.verb == Verb::Recreate);
        let replaced = recreations.map(|operation| operation.service.clone()).filter(|name| writers.contains(name));

        let replaced: BTreeSet<String> = replaced.collect();
        let removals = plan.plan.unordered().filter(|operation| operation.verb == Verb::Remove);
        let removed: BTreeSet<&TaskId> = removals.filter_map(|operation| operation.task.as_ref()).collect();

        let mut servers = self.servers_of(stack, writers);
        servers.retain(|task| replaced.contains(&task.service) || removed.contains(&task.id));
        let lasting = servers.into_iter().filter(|task| !self.revision(task.revision).has_profile());
        lasting.map(|task| task.id.clone()).collect()
    }

    /// Whether containers of a stack wait for their [start](Self::next_resumption). The record of a stop outlives those that were replaced.
    pub fn awaits_resumption(&self, stack: &str) -> bool {
        self.quieted.iter().any(|(work, quieted)| quieted.stack == stack && self.next_resumption(work).is_some())
    }

    /// The next start of the containers that this work has stopped: those that depend on no other of them. `None` = all are started.
    pub fn next_resumption(&self, work: &str) -> Option<Act> {
        let Quieted { stack, tasks } = self.quieted.get(work)?;
        let mut waiting: BTreeMap<&str, Vec<TaskId>> = BTreeMap::new();
        for task in tasks.iter().filter_map(|id| self.tasks.get(id)) {
            // The command of a `run` must not run twice.
            if task.is_replica() && task.is_kept_stopped() {
                waiting.entry(&task.service).or_default().push(task.id.clone());
            }
        }

        let is_free = |service: &str| {
            self.all_needs(stack, service).iter().all(|needed| *needed == service || !waiting.contains_key(needed))
        };
        // Services of different versions of the file may form a circle.
        let has_free = waiting.keys().any(|service| is_free(service));
        let next = waiting.iter().filter(|(service, _)| !has_free || is_free(service));

        let tasks: Vec<TaskId> = next.flat_map(|(_, tasks)| tasks.clone()).collect();
        if tasks.is_empty() { None } else { Some(Act::on_tasks(stack, tasks, Action::Start)) }
    }

    /// The services that a service needs, also by way of others.
    fn all_needs<'s>(&'s self, stack: &str, service: &'s str) -> BTreeSet<&'s str> {
        let mut found = BTreeSet::new();
        let mut unseen = vec![service];
        while let Some(name) = unseen.pop() {
            let Some(record) = self.stacks.get(stack).and_then(|stack| stack.services.get(name)) else { continue };
            unseen.extend(needs(&self.revision(record.revision).spec).filter(|needed| found.insert(*needed)));
        }
        found
    }
}
