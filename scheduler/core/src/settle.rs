//! Settling: after a change, the gate evaluates every task that may be affected, and finished objects are removed.
//!
//! Level-triggered: a mark says only what to check, and the state decides. A superfluous mark costs time, never correctness.

pub(crate) mod job_run;
pub(crate) mod pre_update;
pub(crate) mod relocate;
pub(crate) mod rollout;

use std::collections::BTreeSet;

use orch_spec::id::{NetworkName, NodeId, TaskId};
use orch_spec::task::DesiredTask;

use crate::network::endpoint::{Confirmations, DRAIN_GRACE_MS, drain_limit};
use crate::operation::{Changes, Moment};
use crate::state::{Draining, Network, NetworkPhase, NodeState, Service, State, Timer, holder_of, leave_network};
use crate::task::gate::{self, Cache, Gate};
use crate::task::{job, place};

/// One pass.
pub(crate) struct Settling<'s> {
    state: &'s mut State,
    moment: Moment,
    changes: &'s mut Changes,
    tasks: BTreeSet<TaskId>,
    services: BTreeSet<(String, String)>,
    networks: BTreeSet<NetworkName>,
    volumes: BTreeSet<String>,
    stacks: BTreeSet<String>,
    rollouts: BTreeSet<(String, String)>,
    relocations: BTreeSet<String>,
    jobs: BTreeSet<(String, String)>,
    placing: bool,
    cache: Cache,
    confirmations: Confirmations,
}

impl<'s> Settling<'s> {
    pub(crate) fn new(state: &'s mut State, moment: Moment, changes: &'s mut Changes) -> Self {
        let (tasks, services, networks) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        let (volumes, stacks, cache) = (BTreeSet::new(), BTreeSet::new(), Cache::default());
        let (rollouts, relocations, jobs, placing) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new(), false);
        Self {
            state,
            moment,
            changes,
            tasks,
            services,
            networks,
            volumes,
            stacks,
            rollouts,
            relocations,
            jobs,
            placing,
            cache,
            confirmations: Confirmations::default(),
        }
    }

    /// Marks everything in a stack that is not settled.
    pub(crate) fn mark_stack(&mut self, stack: &str) {
        self.changes.stacks.insert(stack.to_owned());
        self.stacks.insert(stack.to_owned());
        if let Some(record) = self.state.stacks.get(stack) {
            self.services.extend(record.unsettled_tasks.keys().map(|service| (stack.to_owned(), service.clone())));
            let rolling = record.services.iter().filter(|(_, service)| service.is_rolling());
            self.rollouts.extend(rolling.map(|(service, _)| (stack.to_owned(), service.clone())));
        }
        let own = self.state.networks.values().filter(|network| !network.is_active());
        self.networks.extend(own.map(|network| network.name.clone()));
    }

    /// Marks a stack as changed, without an evaluation of its tasks.
    pub(crate) fn mark_changed(&mut self, stack: &str) {
        self.changes.stacks.insert(stack.to_owned());
    }

    /// Marks networks and volumes that are being removed, and the stacks that wait for them.
    pub(crate) fn mark_removals(&mut self) {
        let networks = self.state.networks.values().filter(|network| !network.is_active());
        self.networks.extend(networks.map(|network| network.name.clone()));
        let volumes = self.state.volumes.values().filter(|volume| volume.removing);
        self.volumes.extend(volumes.map(|volume| volume.name.clone()));
        let stacks = self.state.stacks.values().filter(|stack| stack.removing.is_some());
        self.stacks.extend(stacks.map(|stack| stack.name.clone()));
    }

    /// Marks tasks that wait for nodes to drain them.
    pub(crate) fn mark_draining(&mut self) {
        let waiting = self.state.draining_tasks.iter().filter_map(|id| self.state.tasks.get(id));
        self.services.extend(waiting.map(|task| (task.stack.clone(), task.service.clone())));
    }

    /// The same after confirmations of nodes. In a cluster they only bring timers forward, so no task is evaluated.
    pub(crate) fn confirm_drains(&mut self) {
        if self.state.is_cluster() && self.state.has_batches() {
            self.state.draining_tasks.clone().iter().for_each(|id| self.shorten_drain(id));
        } else {
            self.mark_draining();
        }
    }

    /// Marks a change of the free resources of nodes.
    pub(crate) fn mark_placement(&mut self) {
        self.placing = true;
    }

    /// Marks a stack whose tasks may be on unsuitable nodes.
    pub(crate) fn mark_relocation(&mut self, stack: &str) {
        self.relocations.insert(stack.to_owned());
    }

    /// Marks the rolling update of a service.
    pub(crate) fn mark_rollout(&mut self, stack: &str, service: &str) {
        self.rollouts.insert((stack.to_owned(), service.to_owned()));
    }

    /// Marks the run of a job.
    pub(crate) fn mark_job(&mut self, stack: &str, service: &str) {
        self.jobs.insert((stack.to_owned(), service.to_owned()));
    }

    /// Marks what a timer is for.
    pub(crate) fn mark_timer(&mut self, timer: &Timer) {
        match timer {
            // Every entry advances the first two, and a node is checked before the pass.
            Timer::Encryption | Timer::Request | Timer::Node(_) => {}
            Timer::Task(id) => {
                self.services.extend(self.state.tasks.get(id).map(|it| (it.stack.clone(), it.service.clone())))
            }
            Timer::Job { stack, service } => self.mark_job(stack, service),
            Timer::Rollout { stack, service } => self.mark_rollout(stack, service),
        }
    }

    /// Marks a single task.
    pub(crate) fn mark_one(&mut self, id: &TaskId) {
        self.tasks.insert(id.clone());
    }

    /// Marks the unsettled tasks of a service.
    pub(crate) fn mark_service(&mut self, stack: &str, service: &str) {
        self.services.insert((stack.to_owned(), service.to_owned()));
    }

    pub(crate) fn mark_network(&mut self, name: &NetworkName) {
        self.networks.insert(name.clone());
    }

    pub(crate) fn mark_volume(&mut self, name: &str) {
        self.volumes.insert(name.to_owned());
    }

    /// Marks a changed task, and the unsettled tasks of its own service, of its dependents and of its dependencies.
    pub(crate) fn mark_task(&mut self, id: &TaskId) {
        self.tasks.insert(id.clone());
        self.mark_others(id);
    }

    /// Marks the tasks that a change of this task may affect.
    fn mark_others(&mut self, id: &TaskId) {
        self.state.tasks.get(id).into_iter().for_each(|task| self.cache.forget_turns(task));
        self.mark_related(id);
    }

    /// The same for a change that takes or frees no turn of a job. A count for each waiting task would take quadratic time.
    fn mark_related(&mut self, id: &TaskId) {
        let Some(task) = self.state.tasks.get(id) else { return };
        self.cache.forget(&task.stack, &task.service);
        let Some(record) = self.state.stacks.get(&task.stack) else { return };
        for marked in [&mut self.changes.stacks, &mut self.stacks] {
            if !marked.contains(&task.stack) {
                marked.insert(task.stack.clone());
            }
        }
        let mut affected: BTreeSet<&String> = record.dependents.get(&task.service).into_iter().flatten().collect();
        affected.insert(&task.service);
        // The stop order passes through exited tasks, which any service may have.
        let mut needed: Vec<&String> = record.needs.get(&task.service).into_iter().flatten().collect();
        let mut passed = BTreeSet::new();
        while let Some(service) = needed.pop() {
            if passed.insert(service) {
                needed.extend(record.needs.get(service).into_iter().flatten());
            }
        }
        affected.extend(passed);
        for service in affected.into_iter().filter(|service| record.unsettled_tasks.contains_key(*service)) {
            self.services.insert((task.stack.clone(), service.clone()));
        }
    }

    /// Places tasks that have no node. Doing this first saves an evaluation of tasks that would only wait for a node.
    pub(crate) fn place(&mut self) {
        for group in place::place(self.state, self.moment.nonce) {
            // All tasks of a group affect the same others.
            group.first().into_iter().for_each(|id| self.mark_others(id));
            self.tasks.extend(group);
        }
    }

    /// Handles all marks until none is left.
    pub(crate) fn run(&mut self) {
        // Stacks in which an update has taken a step. Their other services are settled once, after the steps of all updates.
        let mut updated = BTreeSet::new();
        loop {
            if let Some(id) = self.tasks.pop_first() {
                self.settle_task(&id);
            } else if let Some((stack, service)) = self.services.pop_first() {
                self.settle_service(&stack, &service);
            } else if let Some(network) = self.networks.pop_first() {
                self.settle_network(&network);
            } else if let Some(volume) = self.volumes.pop_first() {
                self.settle_volume(&volume);
            } else if let Some(stack) = self.stacks.pop_first() {
                self.settle_stack(&stack);
            } else if let Some((stack, service)) = self.rollouts.pop_first() {
                if rollout::step(self.state, self.moment, &stack, &service, self.changes) {
                    self.cache = Cache::default();
                    if self.state.has_batches() {
                        self.mark_service(&stack, &service);
                        updated.insert(stack.clone());
                    } else {
                        self.mark_stack(&stack);
                    }
                    self.placing = true;
                }
                // Moves that had to wait for the end of the update: joined containers whose network owner was replaced.
                let record = self.state.stacks.get(&stack).and_then(|stack| stack.services.get(&service));
                if record.is_some_and(|service| !service.is_rolling()) {
                    self.mark_relocation(&stack);
                }
            } else if let Some(stack) = updated.pop_first() {
                self.mark_stack(&stack);
            } else if let Some(stack) = self.relocations.pop_first() {
                if relocate::step(self.state, self.moment, &stack, self.changes) {
                    self.cache = Cache::default();
                    self.mark_stack(&stack);
                    self.placing = true;
                }
            } else if std::mem::take(&mut self.placing) {
                self.place();
            } else if let Some((stack, service)) = self.jobs.pop_first() {
                let record = self.state.stacks.get(&stack).and_then(|stack| stack.services.get(&service));
                let job = record.and_then(|record| record.job(&service)).map(str::to_owned);
                if job_run::step(self.state, self.moment, &stack, &service, self.changes) {
                    self.cache = Cache::default();
                    self.mark_stack(&stack);
                    self.placing = true;
                }
                // An update may wait for this run.
                job.iter().for_each(|job| self.mark_if_rolling(&stack, job));
            } else {
                return;
            }
        }
    }

    fn settle_service(&mut self, stack: &str, service: &str) {
        let unsettled_tasks = self.state.stacks.get(stack).and_then(|record| record.unsettled_tasks.get(service));
        let unsettled_tasks = unsettled_tasks.cloned().unwrap_or_default();
        unsettled_tasks.iter().for_each(|id| self.settle_task(id));
        self.mark_if_rolling(stack, service);
    }

    fn settle_task(&mut self, id: &TaskId) {
        let Some(task) = self.state.tasks.get(id) else { return };
        let record = self.state.stacks.get(&task.stack).and_then(|stack| stack.services.get(&task.service));
        if record.is_some_and(Service::is_rolling) {
            self.rollouts.insert((task.stack.clone(), task.service.clone()));
        }
        if job::is_task(self.state, task) {
            self.jobs.insert((task.stack.clone(), task.service.clone()));
        }
        let gate = gate::evaluate(self.state, task, &mut self.cache);
        if gate.gone {
            self.remove_task(id);
            return;
        }
        self.apply_gate(id, gate);
        self.state.refresh_availability(id);
        self.state.tasks.get(id).into_iter().for_each(|task| self.cache.note_settled(self.state, task));
        if self.state.refresh_serving(id)
            && let Some(task) = self.state.tasks.get(id)
        {
            self.changes.stacks.insert(task.stack.clone());
            self.changes.objects = true;
        }
    }

    fn mark_if_rolling(&mut self, stack: &str, service: &str) {
        let record = self.state.stacks.get(stack).and_then(|stack| stack.services.get(service));
        if record.is_some_and(Service::is_rolling) {
            self.mark_rollout(stack, service);
        }
    }

    fn apply_gate(&mut self, id: &TaskId, gate: Gate) {
        let index = self.state.index;
        let Some(task) = self.state.tasks.get(id) else { return };
        let Gate {
            assigned,
            assigned_generation,
            released,
            unconfirmed_stop,
            waiting,
            blocked,
            gone: _,
            drain,
            check_at,
        } = gate;
        let (former, was_draining) = (task.assigned, task.draining.is_some());
        let has_advanced = (former, task.assigned_generation, task.released, &task.blocked)
            != (assigned, assigned_generation, released, &blocked);
        // An unchanged task is not written: that would copy it.
        if (has_advanced || task.unconfirmed_stop != unconfirmed_stop || task.waiting != waiting)
            && let Some(task) = self.state.tasks.get_mut(id)
        {
            (task.assigned, task.assigned_generation, task.released) = (assigned, assigned_generation, released);
            (task.unconfirmed_stop, task.waiting, task.blocked, task.changed) =
                (unconfirmed_stop, waiting, blocked, index);
        }
        let task = &self.state.tasks[id];
        if let Some(stack) = self.state.stacks.get_mut(&task.stack) {
            stack.note_settled(task, gate::is_settled(task));
        }
        if drain || was_draining {
            self.drain(id, drain);
        }
        if let Some(at) = check_at {
            self.state.set_timer(at, Timer::Task(id.clone()));
        }
        if former.is_none() && assigned.is_some() {
            self.assign(id);
        }
        if former != assigned && matches!(assigned, Some(DesiredTask::Stopped | DesiredTask::Removed)) {
            self.state.note_removed_task(id);
        }
        if has_advanced || drain && !was_draining {
            if assigned.is_some() { self.mark_others(id) } else { self.mark_related(id) }
        }
    }

    /// Starts to drain a task, or returns it to load balancing if it is to run after all.
    fn drain(&mut self, id: &TaskId, wanted: bool) {
        let (index, time) = (self.state.index, self.state.time);
        let Some(task) = self.state.tasks.get(id) else { return };
        if wanted {
            if task.draining.is_none() {
                let deadline = time.saturating_add(drain_limit(self.state, task));
                self.services.insert((task.stack.clone(), task.service.clone()));
                self.state
                    .tasks
                    .get_mut(id)
                    .into_iter()
                    .for_each(|task| task.draining = Some(Draining { index, deadline }));
                self.state.set_timer(deadline, Timer::Task(id.clone()));
            }
            self.shorten_drain(id);
            // Also a task that was already drained before it had to wait for something else.
            self.state.draining_tasks.insert(id.clone());
        } else if task.draining.is_some() {
            // A task that is being restarted returns only after its restart.
            let restarts = task.assigned_generation > task.status.restart_generation;
            // Its replacement was ready only for a moment.
            let stays = self.state.has_releases() && task.waiting.iter().any(|wait| wait.is_for_successor());
            let is_wanted = matches!(task.desired, DesiredTask::Running | DesiredTask::Paused | DesiredTask::Created);
            if (is_wanted || stays) && !restarts {
                self.state.tasks.get_mut(id).into_iter().for_each(|task| task.draining = None);
            }
            self.state.draining_tasks.remove(id);
        }
    }

    /// Brings the stop of a drained task forward, once all nodes have confirmed.
    fn shorten_drain(&mut self, id: &TaskId) {
        // On a single host only the proxy drains, and it knows when its last request has ended.
        let deadline = self.state.time.saturating_add(if self.state.is_cluster() { DRAIN_GRACE_MS } else { 0 });
        let Some(task) = self.state.tasks.get(id) else { return };
        if task.draining.is_none_or(|draining| draining.deadline <= deadline)
            || !self.confirmations.has_drained(self.state, task)
        {
            return;
        }
        if let Some(draining) = self.state.tasks.get_mut(id).and_then(|task| task.draining.as_mut()) {
            draining.deadline = deadline;
            self.state.set_timer(deadline, Timer::Task(id.clone()));
        }
    }

    /// Assigns a task to its node, with its networks and volumes.
    fn assign(&mut self, id: &TaskId) {
        let Some(task) = self.state.tasks.get(id) else { return };
        let Some(node) = task.node.clone() else { return };
        let networks: Vec<NetworkName> = task.networks().cloned().collect();
        let volumes: Vec<String> = self.state.revision(task.revision).volumes.values().cloned().collect();
        self.state.touch_endpoints(id);
        for network in networks {
            if let Some(network) = self.state.networks.get_mut(&network) {
                self.changes.objects |= network.nodes.insert(node.clone());
            }
        }
        for volume in volumes {
            // The tasks of a single host have their node from the start, without a placement.
            if !self.state.is_cluster() && self.state.follows_stamps() {
                self.state.pin_first(&volume, &node, self.moment.nonce);
                self.changes.objects = true;
            }
            if let Some(volume) = self.state.volumes.get_mut(&volume) {
                self.changes.objects |= volume.nodes.insert(node.clone());
            }
        }
    }

    /// Removes a task from the state and from all indexes.
    pub(crate) fn remove_task(&mut self, id: &TaskId) {
        self.mark_others(id);
        let index = self.state.index;
        self.state.touch_endpoints(id);
        if let Some(task) = self.state.tasks.get(id).filter(|task| job::is_task(self.state, task)) {
            self.jobs.insert((task.stack.clone(), task.service.clone()));
        }
        self.state.note_removed_task(id);
        self.changes.objects |= self.state.record_unreported_volumes(id);
        let Some(task) = self.state.tasks.remove(id) else { return };
        self.state.draining_tasks.remove(id);
        self.state.leave_node(&task);
        self.placing |= !self.state.unplaced.is_empty();
        self.return_addresses(&task);
        for name in task.networks() {
            if let Some(network) = self.state.networks.get_mut(name) {
                leave_network(network, id, &task);
                network.changed = index;
                self.networks.insert(name.clone());
            }
        }
        if let Some(revision) = self.state.revisions.get(&task.revision) {
            for name in revision.volumes.values() {
                if let Some(volume) = self.state.volumes.get_mut(name) {
                    volume.users.remove(id);
                    volume.changed = index;
                    self.volumes.insert(name.clone());
                }
            }
        }
        if let Some(named) = self.state.names.get_mut(&task.container_name) {
            named.remove(&(task.sequence, id.clone()));
            if named.is_empty() {
                self.state.names.remove(&task.container_name);
            }
        }
        if let Some(record) = self.state.stacks.get_mut(&task.stack) {
            record.note_settled(&task, true);
        }
        if let Some(record) = self.state.stacks.get_mut(&task.stack)
            && let Some(ids) = record.tasks.get_mut(&task.service)
        {
            ids.remove(&task);
            if ids.is_empty() {
                record.tasks.remove(&task.service);
            }
        }
        self.pass_on_predecessor(&task);
        for successor in self.state.successors.remove(id).unwrap_or_default() {
            if let Some(waiting) = self.state.tasks.get_mut(&successor) {
                waiting.after.remove(id);
                self.services.insert((waiting.stack.clone(), waiting.service.clone()));
                self.changes.stacks.insert(waiting.stack.clone());
            }
        }
        for former in &task.after {
            if let Some(successors) = self.state.successors.get_mut(former) {
                successors.remove(id);
                if successors.is_empty() {
                    self.state.successors.remove(former);
                }
            }
        }
        self.changes.objects = true;
        self.drop_revision(&task);
    }

    /// A replacement holds the addresses of its slot from its creation on. If it goes first, they return to the task that has them.
    fn return_addresses(&mut self, gone: &crate::state::Task) {
        let state = &*self.state;
        if !state.has_releases() {
            return;
        }
        let slot = state.slot_tasks(&gone.stack, &gone.service, gone.slot).filter(|_| !gone.one_off);
        // A fixed address may come from any task that is being removed.
        let mut attachments = state.revisions.get(&gone.revision).into_iter().flat_map(|it| it.spec.networks.values());
        let is_fixed = attachments.any(|it| it.ipv4_address.is_some() || it.ipv6_address.is_some());
        let networks = gone.endpoints().iter().filter(|_| is_fixed).filter_map(|it| state.networks.get(&it.network));
        let users = networks.flat_map(|it| &it.users).filter_map(|id| state.tasks.get(id));
        let heirs = slot.rev().chain(users.filter(|it| it.is_retiring() && !it.lost));
        let others = Vec::from_iter(heirs.map(|task| (holder_of(&task.id), task.endpoints().to_vec())));
        for (heir, endpoint) in others.iter().flat_map(|(heir, all)| all.iter().map(move |it| (heir, it))) {
            let Some(network) = self.state.networks.get_mut(&endpoint.network) else { continue };
            let addresses = [endpoint.ipv4.map(Into::into), endpoint.ipv6.map(Into::into)];
            for pool in [&mut network.pool4, &mut network.pool6].into_iter().flatten() {
                addresses.into_iter().flatten().for_each(|address| pool.pass(address, &holder_of(&gone.id), heir));
            }
        }
    }

    /// The replacement of a removed task takes over the address and the resources of that task's own predecessor, if it still exists.
    fn pass_on_predecessor(&mut self, gone: &crate::state::Task) {
        let Some(former) = gone.takes_over.clone().filter(|former| self.state.tasks.contains_key(former)) else {
            return;
        };
        let replacements = self.state.successors.get(&gone.id).cloned().unwrap_or_default();
        for replacement in replacements {
            let Some(task) =
                self.state.tasks.get_mut(&replacement).filter(|task| task.takes_over.as_ref() == Some(&gone.id))
            else {
                continue;
            };
            task.takes_over = Some(former.clone());
            task.after.insert(former.clone());
            let node = task.node.clone();
            self.state.successors.entry(former.clone()).or_default().insert(replacement);
            if let Some(node) = node {
                self.state.recount_usage(&node);
            }
        }
    }

    /// Drops the task's specification if it was the last user.
    fn drop_revision(&mut self, task: &crate::state::Task) {
        let stack = self.state.stacks.get(&task.stack);
        let of_service =
            stack.and_then(|stack| stack.services.get(&task.service)).is_some_and(|s| s.revision == task.revision);
        let of_history = stack
            .and_then(|stack| stack.services.get(&task.service))
            .is_some_and(|service| service.remembers(task.revision));
        // Checked last, since it may scan all tasks of the service.
        let of_task =
            || self.state.service_tasks(&task.stack, &task.service).any(|other| other.revision == task.revision);
        let of_release =
            || self.state.releases.get(&task.stack).is_some_and(|it| it.remembers(&task.service, task.revision));
        let version = self.state.service_version(&task.stack, &task.service);
        let of_version = version.is_some_and(|it| it.revisions().any(|id| id == task.revision));
        if !of_service && !of_history && !of_version && !of_release() && !of_task() {
            self.state.revisions.remove(&task.revision);
        }
    }

    fn settle_network(&mut self, name: &NetworkName) {
        let Some(network) = self.state.networks.get(name) else { return };
        // A node that is down removes what is no longer assigned to it when it returns.
        let answers = |node: &NodeId| self.state.node_state(node) != NodeState::Down;
        if network.is_active()
            || !network.users.is_empty()
            || !network.reservations.is_empty()
            || network.nodes.iter().any(answers)
        {
            return;
        }
        let (stack, index) = (network.stack.clone(), self.state.index);
        self.changes.objects = true;
        self.stacks.insert(stack.clone());
        let phase = network.phase.clone();
        self.state.note_stale_subnets(name);
        if let NetworkPhase::Replacing(successor) = phase {
            let mut successor = *successor;
            successor.changed = index;
            let waiting: Vec<_> = successor.users.iter().filter_map(|id| self.state.tasks.get(id)).collect();
            self.services.extend(waiting.into_iter().map(|task| (task.stack.clone(), task.service.clone())));
            self.state.networks.insert(name.clone(), successor);
            self.state.event(self.moment, "network", "recreate", &name.0, &name.0, &stack, &[]);
        } else {
            self.state.networks.remove(name);
            self.state.event(self.moment, "network", "destroy", &name.0, &name.0, &stack, &[]);
        }
        self.changes.stacks.insert(stack);
    }

    fn settle_volume(&mut self, name: &str) {
        let Some(volume) = self.state.volumes.get(name) else { return };
        if !volume.removing || !volume.users.is_empty() || !volume.nodes.is_empty() {
            return;
        }
        let stack = volume.stack.clone();
        self.state.volumes.remove(name);
        self.state.event(self.moment, "volume", "destroy", name, name, &stack, &[]);
        self.changes.objects = true;
        self.changes.stacks.insert(stack.clone());
        self.stacks.insert(stack);
    }

    /// Removes the networks of a stack after its last task, then its volumes, then the stack itself.
    fn settle_stack(&mut self, name: &str) {
        // An `up` can change `x-snapshots.include` without a new task.
        self.state.pin_folders(name);
        let Some(stack) = self.state.stacks.get(name) else { return };
        let Some(removing) = stack.removing else { return };
        let is_orphan = |service: &String| stack.services.get(service).is_some_and(|service| service.orphan);
        // Orphans that are kept do not delay this; all other tasks must be gone.
        if self.state.stack_tasks(name).any(|task| task.is_retiring() || !is_orphan(&task.service)) {
            return;
        }
        let index = self.state.index;
        let nodes = self.state.nodes.iter().filter(|(_, node)| node.state != NodeState::Down);
        let answers: BTreeSet<NodeId> = nodes.map(|(id, _)| id.clone()).collect();
        let mut left = false;
        let own = self.state.networks.values().filter(|it| it.stack == name);
        let free = own.filter(|it| it.all_users().is_empty() && self.state.network_holders(it, name).is_empty());
        let free = BTreeSet::from_iter(free.map(|it| it.name.clone()));
        for network in self.state.networks.values_mut().filter(|network| free.contains(&network.name)) {
            left = true;
            if network.phase != NetworkPhase::Removing {
                network.phase = NetworkPhase::Removing;
                network.changed = index;
                self.changes.objects = true;
                self.networks.insert(network.name.clone());
            }
        }
        let mut unwanted = Vec::new();
        for volume in self.state.volumes.values().filter(|volume| removing.volumes && volume.stack == name) {
            // A volume that a node could not remove is kept with its error; the removal of the stack continues.
            if !volume.users.is_empty() || !volume.error.is_empty() {
                continue;
            }
            if !volume.removing && !self.state.foreign_holders(volume).is_empty() {
                continue;
            }
            // Data on a node that is down is removed when the node returns; the stack does not wait for it.
            left |= volume.nodes.is_empty() || volume.nodes.iter().any(|node| answers.contains(node));
            if !volume.removing {
                unwanted.push(volume.name.clone());
            }
        }
        for volume in unwanted {
            self.state.begin_volume_removal(&volume);
            self.changes.objects = true;
            self.volumes.insert(volume);
        }
        if !left {
            let has_failed = self.state.volumes.values().any(|it| it.stack == name && !it.error.is_empty());
            let keeps_data = !removing.volumes || has_failed && self.state.has_releases();
            if !keeps_data {
                self.state.remove_undo_snapshots(self.moment, name);
            }
            self.state.leave_releases(name, keeps_data);
            self.state.keep_binds(name, keeps_data);
            self.finish_stack(name);
        }
    }

    fn finish_stack(&mut self, name: &str) {
        let index = self.state.index;
        let Some(stack) = self.state.stacks.get_mut(name) else { return };
        let had_ports = stack.services.values().any(|service| !service.mesh_ports.is_empty());
        stack.services.retain(|_, service| service.orphan);
        let service_keys = crate::plan::service_keys(stack);
        if had_ports && self.state.follows(crate::rules::ROUTES_AND_SLEEP) {
            // The nodes then confirm that the ports are free.
            self.state.mesh_changed = index;
        }
        self.state.release_vips(name, &service_keys);
        let Some(stack) = self.state.stacks.get_mut(name) else { return };
        if stack.tasks.is_empty() {
            self.state.pause_schedule(name);
            self.state.stacks.remove(name);
            self.state.event(self.moment, "stack", "remove", name, name, name, &[]);
        } else {
            stack.removing = None;
            stack.changed = index;
        }
        self.changes.stacks.insert(name.to_owned());
        self.state.drop_revisions();
    }
}

/// Whether a network that is being removed has no users left, so that nodes may remove it.
pub(crate) fn is_leaving(network: &Network) -> bool {
    !network.is_active() && network.users.is_empty() && network.reservations.is_empty()
}
