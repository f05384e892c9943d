//! The future state: the current one, overlaid with what the plan has decided so far.

mod legacy;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use orch_notice::Notice;
use orch_spec::id::{NetworkName, NodeId, TaskId};
use orch_spec::model::StackSpec;
use orch_spec::task::DesiredTask;

use super::{Moment, Operation, OperationId, Plan, Planned, ResourceKind, Verb};
use crate::answer::{Answer, Targets};
use crate::consequence::{Consequence, Store};
use crate::error::Missing;
use crate::state::identity;
use crate::state::{Grants, Network, Phase, Revision, RevisionId, Stack, State, Task, TaskIndex, Tasks, Volume};
use crate::task::gate;
use crate::task::one_shot::Intent;

/// New and changed records; executing a plan copies them into the state.
#[derive(Debug, Clone, Default)]
pub(crate) struct Records {
    pub(crate) task_sequence: u64,
    pub(crate) revision_sequence: u64,
    pub(crate) stack: Option<Stack>,
    pub(crate) revisions: BTreeMap<RevisionId, Arc<Revision>>,
    pub(crate) tasks: Tasks,
    pub(crate) networks: BTreeMap<NetworkName, Network>,
    pub(crate) volumes: BTreeMap<String, Volume>,
    /// The named volumes that a restore has data for.
    pub(crate) restored_volumes: BTreeSet<String>,
    /// The named volumes and the folders whose present data a restore replaces.
    pub(crate) rewritten: Vec<Store>,
    /// For a reset, which discards that data: the name of its snapshot.
    pub(crate) reset_to: Option<String>,
    /// The volumes that go after their last task, while others of their stack stay.
    pub(crate) removed_volumes: BTreeSet<String>,
    /// The anonymous volumes of former containers that go, with their nodes.
    pub(crate) removed_anonymous_volumes: BTreeSet<(NodeId, String)>,
    /// The whole stack returns to a former version.
    pub(crate) is_way_back: bool,
    pub(crate) audience: Audience,
    /// The data that services will not find on the nodes that the plan leaves them. The review weighs it with all other consequences.
    pub(crate) left_behind: Vec<Consequence>,
    /// What the verdict announces.
    pub(crate) consequences: Vec<Consequence>,
    /// Those of them that wait for a person.
    pub(crate) unconfirmed: Vec<Consequence>,
    /// What would be announced if containers had written to the files.
    pub(crate) waived: Vec<Consequence>,
    /// Set for an `up`, and for a way back of a whole stack.
    pub(crate) stated: Option<Stated>,
    /// The digests of the secrets whose contents the request has brought.
    pub(crate) sent_secrets: BTreeSet<String>,
    /// The grants of the stack, if they change. `admit` sets them.
    pub(crate) grants: Option<Grants>,
}

/// What a request says in full, whether or not it differs from what is deployed.
#[derive(Debug, Clone)]
pub(crate) struct Stated {
    pub(crate) services: BTreeSet<String>,
    /// The request has named no single services.
    pub(crate) is_whole: bool,
    /// The request has a stack file, and is no way back.
    pub(crate) is_file: bool,
}

/// Who gets the answer to a request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Audience {
    #[default]
    Person,
    /// The work is unattended, or its client may drop warnings, as Docker's does.
    NoOne,
    /// A pipeline that wants no change with a consequence.
    Pipeline,
}

impl Records {
    /// The volumes that have belonged to no stack, and that the plan gives to one.
    pub(crate) fn taken_volumes<'r>(&'r self, state: &'r State) -> impl Iterator<Item = &'r Volume> {
        let of_stacks = self.volumes.values().filter(|volume| !volume.stack.is_empty());
        of_stacks.filter(move |volume| state.volumes.get(&volume.name).is_some_and(|present| present.stack.is_empty()))
    }

    /// Notes that the request has brought the secrets of this file.
    pub(crate) fn note_sent_secrets(&mut self, spec: &StackSpec) {
        self.note_sent_secrets_except(spec, &BTreeSet::new());
    }

    /// `unread`: the keys of those that the leader has filled in, and that the client must not get a right to.
    pub(crate) fn note_sent_secrets_except(&mut self, spec: &StackSpec, unread: &BTreeSet<String>) {
        let sent = spec.secrets.iter().filter(|(key, secret)| !secret.external && !unread.contains(*key));
        let contents = sent.filter_map(|(_, secret)| secret.content.as_ref());
        self.sent_secrets.extend(contents.map(|content| identity::sha256_hex(&content.0)));
    }

    /// Stores a changed form of a specification. A stored one is never rewritten: tasks and the history refer to it.
    pub(crate) fn revise(&mut self, state: &State, id: RevisionId, revision: Revision) -> RevisionId {
        let stored = state.revisions.get(&id);
        if stored.is_some_and(|stored| **stored == revision) {
            return id;
        }
        if legacy::rewrites_revisions(state) || stored.is_none() {
            self.revisions.insert(id, Arc::new(revision));
            return id;
        }

        self.revision_sequence += 1;
        let id = RevisionId(self.revision_sequence);
        self.revisions.insert(id, Arc::new(revision));
        id
    }
}

/// What a restore leaves running.
#[derive(Clone, Default)]
pub(crate) struct RestoreScope {
    /// A reset leaves the containers of `run`.
    pub(crate) is_reset: bool,
    /// The services that keep their containers: those that may have asked for a reset, or that a removal has not touched.
    pub(crate) kept_services: BTreeSet<String>,
}

/// The secrets that get their former contents in a way back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PreviousSecrets {
    /// Only those whose new contents have made a release fail.
    Failed,
    /// Also those of the stack file. They go back with the data, and in a rollback that changes nothing else.
    OfStackFile,
    /// All: the update of a service has changed nothing else, and has not completed.
    All,
}

/// A plan in progress.
pub(crate) struct Draft<'s> {
    pub(crate) state: &'s State,
    pub(crate) moment: Moment,
    pub(crate) plan: Plan,
    pub(crate) warnings: Vec<Notice>,
    /// Overlay over the state's records.
    pub(crate) records: Records,
    /// The planned stack.
    pub(crate) stack: Stack,
    /// Operations that start containers of a service, for the order between services.
    pub(crate) service_operations: BTreeMap<String, Vec<OperationId>>,
    /// Networks and volumes that are already planned.
    pub(crate) seen: BTreeSet<(ResourceKind, String)>,
    /// Operations that create a network or volume.
    pub(crate) object_operations: BTreeMap<(ResourceKind, String), OperationId>,
    /// The operation on each task.
    pub(crate) task_operations: BTreeMap<TaskId, OperationId>,
    /// Container name → the new task with this name.
    pub(crate) names: BTreeMap<String, TaskId>,
    /// Active node → number of its tasks; filled on first use.
    pub(crate) node_counts: BTreeMap<NodeId, usize>,
    /// Services whose namespaces other services of the file join.
    pub(crate) parents: BTreeSet<String>,
    /// Grace period of all stops in this plan, seconds.
    pub(crate) timeout: Option<i64>,
    /// Whether containers may be recreated because of a rule that is new, although their file is unchanged.
    pub(crate) recreates: bool,
    /// The sources of bind mounts that are no longer what a task has mounted.
    pub(crate) replaced_binds: BTreeMap<TaskId, Vec<String>>,
    /// The image ids that a way back returns to, by service. Empty in any other plan.
    pub(crate) restored_images: BTreeMap<String, String>,
    /// The plan is a restore, and so replaces all containers at once.
    pub(crate) replaces_data: bool,
    /// What the plan leaves running, if it is a restore.
    pub(crate) scope: RestoreScope,
    /// For a restore or a rollback: the secrets that go back.
    pub(crate) former_secrets: PreviousSecrets,
    /// The services whose new tasks count as completed.
    pub(crate) completed: BTreeSet<String>,
    /// The services whose containers are only created.
    pub(crate) unstarted: BTreeSet<String>,
    /// No user watches this update, so it is monitored on a single host, too.
    pub(crate) is_automatic: bool,
    /// The user wants no warning of orphans.
    pub(crate) ignores_orphans: bool,
    /// Services that the plan is asked to start.
    pub(crate) started: BTreeSet<String>,
}

impl<'s> Draft<'s> {
    pub(crate) fn new(state: &'s State, stack: &str, moment: Moment) -> Self {
        let stack = state.stacks.get(stack).cloned().unwrap_or_else(|| Stack {
            name: stack.to_owned(),
            created_at: moment.now_ms,
            changed: state.index + 1,
            ..Stack::default()
        });
        let records = Records {
            task_sequence: state.task_sequence,
            revision_sequence: state.revision_sequence,
            ..Records::default()
        };

        Self {
            state,
            moment,
            plan: Plan::default(),
            warnings: Vec::new(),
            records,
            stack,
            service_operations: BTreeMap::new(),
            seen: BTreeSet::new(),
            object_operations: BTreeMap::new(),
            task_operations: BTreeMap::new(),
            names: BTreeMap::new(),
            node_counts: BTreeMap::new(),
            parents: BTreeSet::new(),
            timeout: None,
            recreates: false,
            replaced_binds: BTreeMap::new(),
            restored_images: BTreeMap::new(),
            replaces_data: false,
            scope: RestoreScope::default(),
            former_secrets: PreviousSecrets::Failed,
            completed: BTreeSet::new(),
            unstarted: BTreeSet::new(),
            is_automatic: false,
            ignores_orphans: false,
            started: BTreeSet::new(),
        }
    }

    /// Whether the whole stack returns to a former version. The rollback of one service does not count.
    pub(crate) fn is_way_back(&self) -> bool {
        self.records.is_way_back
    }

    pub(crate) fn is_reset(&self) -> bool {
        self.scope.is_reset
    }

    pub(crate) fn finish(mut self) -> Planned {
        self.hold_dependents();
        self.finish_unattended()
    }

    /// Finishes the plan of a request that a client may wait for. Whatever else the plan removes becomes a target too.
    pub(crate) fn finish_with(self, targets: Targets) -> Planned {
        let mut planned = self.finish();
        let is_target = |task: &Task| !task.one_off && targets.services.contains(&task.service);
        let removed = planned.records.tasks.values().filter(|task| task.is_retiring() && !is_target(task));
        let removals = removed.map(|task| task.id.clone()).collect();
        planned.answer.targets = Some(Targets { removals, ..targets });
        planned
    }

    /// Refuses names that have neither a record nor tasks.
    pub(crate) fn check_services<'n>(&self, names: impl IntoIterator<Item = &'n String>) -> Result<(), Missing> {
        let stack = &self.stack;
        let is_unknown = |name: &&String| !stack.services.contains_key(*name) && !stack.tasks.contains_key(*name);
        let Some(service) = names.into_iter().find(is_unknown) else { return Ok(()) };

        if let Some(task) = self.state.stack_tasks(&stack.name).find(|task| task.container_name == *service) {
            return Err(Missing::ServiceOfContainer { container: service.clone(), service: task.service.clone() });
        }
        let has: BTreeSet<String> = stack.services.keys().chain(stack.tasks.keys()).cloned().collect();
        Err(Missing::Service { stack: stack.name.clone(), service: service.clone(), has: has.into_iter().collect() })
    }

    /// The anonymous volumes of an update's `pre_start` step go with its container. No later container would mount them.
    fn remove_volumes_of_steps(&mut self) {
        let state = self.state;
        let Some(stack) = state.stacks.get(&self.stack.name) else { return };
        if legacy::steps_leave_volumes(state) {
            return;
        }

        let removed = self.records.tasks.values().filter(|task| task.is_retiring() && is_step(state, stack, task));
        let ids: Vec<TaskId> = removed.map(|task| task.id.clone()).collect();
        for id in ids {
            self.task_mut(&id).remove_volumes(true);
        }
    }

    /// Keeps tasks from starting only because the plan removes the dependency that they wait for.
    fn hold_dependents(&mut self) {
        let state = self.state;
        if legacy::removal_starts_dependents(state) {
            return;
        }
        let removed = self.emptied_services();
        if removed.is_empty() {
            return;
        }

        let mut cache = gate::Cache::default();
        let mut held = Vec::new();
        for task in state.stack_tasks(&self.stack.name).filter_map(|task| self.task(&task.id)) {
            if !self.waits_for_one_of(task, &removed) {
                continue;
            }
            if legacy::holds_all_waiting_dependents(state)
                || gate::lacks_dependency(state, &state.tasks[&task.id], &mut cache)
            {
                held.push(task.id.clone());
            }
        }

        for id in &held {
            self.task_mut(id).cancel_start();
        }
        self.take_back_held_updates(&held);
    }

    /// The services whose last replica the plan removes.
    fn emptied_services(&self) -> BTreeSet<&String> {
        let mut services = BTreeSet::new();
        for task in self.records.tasks.values() {
            if !task.is_replica() && self.state.tasks.get(&task.id).is_some_and(Task::is_replica) {
                services.insert(&task.service);
            }
        }
        services.retain(|service| self.replicas_of(service).is_empty());
        services
    }

    /// Whether a task that an earlier request has asked to start still waits, and requires one of these services.
    fn waits_for_one_of(&self, task: &Task, services: &BTreeSet<&String>) -> bool {
        let waits = task.desired() == DesiredTask::Running && !task.is_released() && !task.ignores_dependencies();
        if !waits || self.started.contains(&task.service) {
            return false;
        }

        let dependencies = &self.revision(task.revision).spec.depends_on;
        dependencies.iter().any(|(name, dependency)| dependency.required && services.contains(name))
    }

    /// Holds no dependents, because no user would start them again.
    pub(crate) fn finish_unattended(mut self) -> Planned {
        self.remove_volumes_of_steps();
        if self.stack.data.is_down && !self.stack.services.is_empty() {
            self.stack.data.is_down = false;
            // No backup was due while the stack was down.
            if self.stack.data.scheduled().is_some() {
                self.stack.data.scheduled_since = self.moment.now_ms;
            }
        }

        let state = self.state;
        let retiring = self.records.tasks.values().filter(|task| task.is_retiring());
        let removed: Vec<&Task> =
            retiring.filter_map(|task| state.tasks.get(&task.id)).filter(|task| task.is_replica()).collect();
        for task in removed {
            if state.serving_predecessor(task).is_some() {
                self.task_mut(&task.id).pass_over();
            }
            self.end_hand_overs_of_empty_slot(task);
        }

        self.records.stack = Some(self.stack);
        self.plan.break_circles();
        let answer = Answer { plan: self.plan, warnings: self.warnings, ..Answer::default() };
        Planned { answer, records: self.records }
    }

    /// If `removed` leaves its slot without a replica, the old tasks there must not wait for the task that a later plan gives that slot.
    fn end_hand_overs_of_empty_slot(&mut self, removed: &Task) {
        if legacy::hand_over_outlives_slot(self.state) {
            return;
        }
        if self.slot_tasks(&removed.service, removed.slot).any(Task::is_replica) {
            return;
        }

        for old in self.state.slot_tasks(&removed.stack, &removed.service, removed.slot) {
            if old.hand_over().is_some() {
                self.task_mut(&old.id).end_hand_over();
            }
        }
    }

    pub(crate) fn task(&self, id: &TaskId) -> Option<&Task> {
        self.records.tasks.get(id).or_else(|| self.state.tasks.get(id))
    }

    pub(crate) fn task_mut(&mut self, id: &TaskId) -> &mut Task {
        let state = self.state;
        let copy = || state.tasks.get(id).cloned().expect("only tasks that exist are changed");
        self.records.tasks.get_or_insert_with(id, copy)
    }

    pub(crate) fn network(&self, name: &NetworkName) -> Option<&Network> {
        self.records.networks.get(name).or_else(|| self.state.networks.get(name))
    }

    pub(crate) fn network_mut(&mut self, name: &NetworkName) -> &mut Network {
        let state = self.state;
        self.records
            .networks
            .entry(name.clone())
            .or_insert_with(|| state.networks.get(name).cloned().expect("only networks that exist are changed"))
    }

    pub(crate) fn volume(&self, name: &str) -> Option<&Volume> {
        self.records.volumes.get(name).or_else(|| self.state.volumes.get(name))
    }

    pub(crate) fn volume_mut(&mut self, name: &str) -> &mut Volume {
        let state = self.state;
        self.records
            .volumes
            .entry(name.to_owned())
            .or_insert_with(|| state.volumes.get(name).cloned().expect("only volumes that exist are changed"))
    }

    pub(crate) fn revision(&self, id: RevisionId) -> &Arc<Revision> {
        self.records.revisions.get(&id).unwrap_or_else(|| self.state.revision(id))
    }

    /// The planned tasks of a service, by number and age.
    pub(crate) fn tasks_of(&self, service: &str) -> Vec<&Task> {
        let task_index = self.stack.tasks.get(service);
        task_index.into_iter().flat_map(TaskIndex::in_order).filter_map(|id| self.task(id)).collect()
    }

    /// The tasks in one slot of a service of this stack, the oldest first.
    pub(crate) fn slot_tasks<'d>(&'d self, service: &str, slot: u32) -> impl DoubleEndedIterator<Item = &'d Task> {
        let task_index = self.stack.tasks.get(service);
        task_index.into_iter().flat_map(move |task_index| task_index.of_slot(slot)).filter_map(|id| self.task(id))
    }

    /// Ids of the service's planned replicas, by number.
    pub(crate) fn replicas_of(&self, service: &str) -> Vec<TaskId> {
        self.tasks_of(service).into_iter().filter(|task| task.is_replica()).map(|task| task.id.clone()).collect()
    }

    /// The youngest task with this planned container name.
    pub(crate) fn task_named(&self, name: &str) -> Option<&Task> {
        let new = self.names.get(name).and_then(|id| self.task(id));
        new.or_else(|| self.state.task_named(name).and_then(|task| self.task(&task.id)))
    }

    pub(crate) fn warn(&mut self, warning: Notice) {
        self.warnings.push(warning);
    }

    pub(crate) fn warn_once(&mut self, warning: Notice) {
        if !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
    }

    /// A new task id, with its creation number.
    pub(crate) fn next_task(&mut self) -> (TaskId, u64) {
        self.records.task_sequence += 1;
        let sequence = self.records.task_sequence;
        (identity::task_id(&self.state.cluster, self.moment.nonce, sequence), sequence)
    }

    /// Stores a specification; an unchanged one keeps its id.
    pub(crate) fn intern(&mut self, revision: Revision, present: Option<RevisionId>) -> RevisionId {
        if let Some(present) = present
            && **self.revision(present) == revision
        {
            return present;
        }
        self.records.revision_sequence += 1;
        let id = RevisionId(self.records.revision_sequence);
        self.records.revisions.insert(id, Arc::new(revision));
        id
    }

    /// Adds an operation on a network or volume.
    pub(crate) fn object_operation(
        &mut self,
        verb: Verb,
        kind: ResourceKind,
        name: &str,
        cause: String,
    ) -> OperationId {
        let id =
            self.plan.add(Operation { verb, kind, name: name.to_owned(), cause, service: String::new(), task: None });
        self.object_operations.insert((kind, name.to_owned()), id);
        id
    }

    /// Adds an operation on a container.
    pub(crate) fn task_operation(&mut self, verb: Verb, task: &TaskId, cause: impl Into<String>) -> OperationId {
        let name = self.task(task).map(|task| task.container_name.clone()).unwrap_or_default();
        let service = self.task(task).map(|task| task.service.clone()).unwrap_or_default();
        let operation = Operation {
            verb,
            kind: ResourceKind::Container,
            name,
            cause: cause.into(),
            service: service.clone(),
            task: Some(task.clone()),
        };

        let id = self.plan.add(operation);
        if !matches!(verb, Verb::Remove | Verb::Stop | Verb::Kill | Verb::Pause) {
            self.service_operations.entry(service).or_default().push(id);
        }
        self.task_operations.insert(task.clone(), id);
        id
    }

    /// Removes a task: its dependents stop first.
    pub(crate) fn retire(&mut self, id: &TaskId) {
        let timeout = self.timeout;
        let task = self.task_mut(id);
        task.retire();
        if timeout.is_some() {
            task.set_stop_timeout(timeout);
        }
    }

    /// Whether a task has completed, and a replacement that no request has asked to start can do without a container.
    pub(crate) fn may_stay_completed(&self, id: &TaskId) -> bool {
        let Some(task) = self.state.tasks.get(id) else { return false };
        if self.state.intent(task) != Intent::Completed {
            return false;
        }

        // A service with `volumes_from` needs a container of its source.
        let mut inherited =
            self.stack.services.values().flat_map(|service| &self.revision(service.revision).spec.volumes_from);
        !inherited.any(|from| from.source == task.service)
    }

    /// Lets a one-shot that has ended stay so, unless another service needs it: the plan replaces its tasks, and runs nothing again.
    /// Returns whether the service is one.
    pub(crate) fn keep_ended(&mut self, service: &str) -> bool {
        let state = self.state;
        let Some(record) = self.stack.services.get(service) else { return false };
        if legacy::reruns_ended_services(state) || state.is_needed_by_others(&self.stack.name, service) {
            return false;
        }

        let replicas = self.tasks_of(service).into_iter().filter(|task| task.is_replica()).collect::<Vec<_>>();
        let revision = state.revision(record.revision);
        let has_completed = |task: &&Task| state.intent(task) == Intent::Completed || state.has_completed(task);
        if !replicas.is_empty() && replicas.iter().all(has_completed) {
            self.completed.insert(service.to_owned());
        } else if revision.may_be_tool() && state.is_failed_tool(&self.stack, service, revision) {
            self.unstarted.insert(service.to_owned());
        } else {
            return false;
        }
        true
    }

    /// Lets a timeout of 0 end the grace period of a task that is stopping already.
    pub(crate) fn end_grace_period(&mut self, id: &TaskId) {
        if legacy::grace_period_is_final(self.state) || self.timeout != Some(0) {
            return;
        }

        if self.task(id).is_some_and(|task| matches!(task.phase(), Phase::Stop(_)) && task.has_process()) {
            self.task_mut(id).set_stop_timeout(Some(0));
        }
    }
}

/// Whether the task runs the shared `pre_start` steps of a service. Those are kept like the runs of a job.
fn is_step(state: &State, stack: &Stack, task: &Task) -> bool {
    let job = stack.services.get(&task.service).and_then(|run| run.job(&task.service));
    let Some(owner) = job.and_then(|name| stack.services.get(name)) else { return false };

    let spec = &state.revision(owner.revision).spec;
    !spec.deploy.mode.is_job() && !spec.pre_start.is_empty()
}
