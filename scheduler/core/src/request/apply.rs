//! Applying log entries: plan, admit, execute, settle.

use std::collections::{BTreeMap, BTreeSet};

use orch_spec::id::{NetworkName, TaskId};
use orch_spec::request::Effect;

use crate::error::{Missing, Refusal};
use crate::guards::admit::{Admitted, Origin, admit};
use crate::log::command::{Command, Entry, Outcome};
use crate::network::endpoint;
use crate::operation::{Answer, Changes, Moment, Targets};
use crate::plan;
use crate::rules;
use crate::settle::Settling;
use crate::settle::rollout;
use crate::state::{Event, MeshPort, NetworkPhase, RevisionId, ServiceVersion, Stack, State, Task, Timer, vip_holder};
use crate::task::dependency;

impl State {
    /// Applies the next log entry. A refused command and a repeated request change only the index.
    pub fn apply(&mut self, index: u64, entry: &Entry) -> Outcome {
        self.index = index;
        self.time = self.time.max(entry.time_ms.unwrap_or(entry.now_ms));
        let mut changes = Changes::default();
        let moment = entry.moment();
        if let Some(answer) = entry.request.and_then(|request| self.requests.answer(request)) {
            return Outcome { result: Ok(answer), changes };
        }
        let mut result = self.dispatch(moment, entry, &mut changes);
        if let Ok(answer) = &mut result {
            self.advance_encryption(moment, &mut changes);
            self.record_releases(entry, answer, &changes);
            let tracked = entry.goal.as_ref().zip(answer.targets.as_ref()).filter(|_| self.tracks_requests());
            answer.tracked = tracked.map(|(goal, targets)| self.track(goal, targets));
            loop {
                let refused = self.judge_requests(entry, &mut changes);
                // Releases first: they would take a cancelled start for the stop of another command.
                let has_rolled_back = self.judge_releases(entry, &mut changes);
                if !self.withdraw(refused, entry, &mut changes) && !has_rolled_back {
                    break;
                }
            }
            self.record_versions(entry, &changes);
        }
        self.name_initiator(entry);
        if let (Some(request), Ok(answer)) = (entry.request, &result) {
            self.requests.note(request, self.time, answer, self.warnings_to_keep(answer));
        }
        Outcome { result, changes }
    }

    /// Skips an entry without a command.
    pub fn skip(&mut self, index: u64) {
        self.index = index;
    }

    fn dispatch(&mut self, moment: Moment, entry: &Entry, changes: &mut Changes) -> Result<Answer, Refusal> {
        let bound = self.check_rights(entry)?;
        let command = &entry.command;
        let (origin, mut planned) = match command {
            Command::ApplyStack(request) => (Origin::StackFile, plan::plan_up(self, request, moment)?),
            Command::RemoveStack(request) => (Origin::Request, plan::plan_down(self, request, moment)?),
            Command::Change { stack, change } => (Origin::Request, plan::plan_change(self, stack, change, moment)?),
            Command::Act(request) => (Origin::Request, plan::plan_act(self, request, moment)?),
            Command::Scale(request) => (Origin::Request, plan::plan_scale(self, request, moment)?),
            Command::RunOneOff(request) => (Origin::Specification, plan::plan_run(self, request, moment)?),
            Command::SetTaskDesired(request) => (Origin::Request, plan::plan_desired(self, request, moment)?),
            Command::CreateNetwork(request) => (Origin::Specification, plan::plan_network(self, request, moment)?),
            Command::CreateVolume(request) => (Origin::Request, plan::plan_volume(self, request, moment)?),
            Command::ReserveAddress(request) => (Origin::Request, plan::plan_reservation(self, request, moment)?),
            Command::AttachTask(request) => {
                let (records, answer) =
                    admit(self, Origin::Connection, bound.as_ref(), plan::plan_attach(self, request, moment)?)?;
                self.execute(moment, command, records, changes);
                self.touch_endpoints(&request.task);
                return Ok(answer);
            }
            Command::DetachTask(request) => {
                let (records, answer) =
                    admit(self, Origin::Request, bound.as_ref(), plan::plan_detach(self, request, moment)?)?;
                // Before the task leaves the network, whose endpoints change too.
                self.touch_endpoints(&request.task);
                self.execute(moment, command, records, changes);
                return Ok(answer);
            }
            Command::ReleaseAddress { network, holder } => {
                self.release_address(network, holder, changes)?;
                return Ok(Answer::default());
            }
            Command::RemoveNetwork { name } => {
                self.remove_network(moment, name, changes)?;
                return Ok(Answer::default());
            }
            Command::RemoveVolume { name } => {
                self.remove_volume(moment, name, changes)?;
                return Ok(Answer::default());
            }
            Command::PlaceVolume(request) => {
                self.place_volume(moment, request, changes)?;
                return Ok(Answer::default());
            }
            Command::Report { node, turn, report } => {
                self.report(moment, &[(node, *turn, report)], changes)?;
                return Ok(Answer::default());
            }
            Command::Reports(reports) => {
                self.report(
                    moment,
                    &Vec::from_iter(reports.iter().map(|it| (&it.node, it.turn, &it.report))),
                    changes,
                )?;
                return Ok(Answer::default());
            }
            Command::Member(change) => {
                let (knew, had_releases) = (self.follows(rules::RESTART_FAILED), self.has_releases());
                let (former_rules, had_service_labels) = (self.members.rules, self.follows(rules::SERVICE_LABELS));
                self.members.change(change)?;
                if !had_service_labels && self.follows(rules::SERVICE_LABELS) {
                    plan::drop_labels_from_digests(self);
                }
                if !had_releases && self.has_releases() {
                    self.begin_releases(moment);
                }
                changes.objects = true;
                if !knew && self.follows(rules::RESTART_FAILED) && self.has_swarm_defaults() {
                    self.keep_ended_tasks();
                    changes.stacks.extend(self.stacks.keys().cloned());
                }
                // New rules change what tasks wait for. The logs of versions without releases must replay without this step.
                if self.members.rules != former_rules && self.has_releases() {
                    let stacks: Vec<String> = self.stacks.keys().cloned().collect();
                    let mut settling = Settling::new(self, moment, changes);
                    stacks.iter().for_each(|stack| settling.mark_stack(stack));
                    settling.mark_placement();
                    settling.run();
                }
                return Ok(Answer::default());
            }
            Command::Security(request) => {
                if self.follows(rules::NODE_LIMIT) {
                    self.security.check_room(request)?;
                }
                self.change_security(moment, request, changes)?;
                self.apply_membership(moment, request, changes);
                return Ok(Answer::default());
            }
            Command::Encryption(command) => {
                self.change_encryption(*command, changes)?;
                return Ok(Answer::default());
            }
            Command::FormCluster(settings) => {
                self.form_cluster(moment, settings, changes);
                return Ok(Answer::default());
            }
            Command::Ingress(command) => {
                self.change_ingress(moment, command)?;
                changes.objects = true;
                return Ok(Answer::default());
            }
            Command::AutoUpdate(request) => {
                return self.auto_update(moment, request, changes).map(|()| Answer::default());
            }
            Command::Trust(command) => {
                self.change_trust(moment, command);
                changes.objects = true;
                return Ok(Answer::default());
            }
            Command::Notification { name, command } => {
                self.change_notification(moment, name, command);
                return Ok(Answer::default());
            }
            Command::Backups(command) => {
                self.change_backups(moment, command);
                return Ok(Answer::default());
            }
            Command::Data(command) => return self.change_data(moment, command, bound.as_ref(), changes),
            Command::ObserveNode { node, state } => {
                self.observe_node(moment, node, *state, changes)?;
                return Ok(Answer::default());
            }
            Command::ObserveNodes(observed) => {
                self.observe_nodes(moment, observed, changes);
                return Ok(Answer::default());
            }
            Command::ObserveSilence { node, down_since, silent_ms } => {
                self.observe_silence(moment, node, *down_since, *silent_ms, changes)?;
                return Ok(Answer::default());
            }
            Command::RecordPlatforms(platforms) => {
                self.record_platforms(platforms);
                return Ok(Answer::default());
            }
            Command::UpdateNode(request) => {
                self.update_node(moment, request, changes)?;
                return Ok(Answer::default());
            }
            Command::RemoveNode { node, force } => {
                self.remove_node(moment, node, *force, changes)?;
                return Ok(Answer::default());
            }
            Command::StartRun(request) => return self.start_run(moment, command, request, bound.as_ref(), changes),
            Command::MoveTask(request) => {
                self.move_task(moment, request, changes)?;
                return Ok(Answer::default());
            }
            Command::UpdateService(request) => (Origin::Specification, plan::plan_service(self, request, moment)?),
            Command::PutService(request) => {
                let origin = if request.is_rollback { Origin::Rollback } else { Origin::Specification };
                (origin, plan::plan_put(self, request, moment)?)
            }
            Command::LabelObject(request) => {
                self.label_object(moment, request)?;
                return Ok(Answer::default());
            }
            Command::CreateObject(request) => {
                self.create_object(moment, request)?;
                return Ok(Answer::default());
            }
            Command::ChangeObject(request) => {
                let warnings = self.change_object(moment, command, request, changes)?;
                return Ok(Answer { warnings, ..Answer::default() });
            }
            Command::RemoveObject { kind, name } => {
                self.remove_object(moment, *kind, name)?;
                return Ok(Answer::default());
            }
            Command::RollbackService { stack, service } => {
                let warnings = rollout::request_rollback(self, moment, (stack, service), bound.as_ref(), changes)?;
                let mut settling = Settling::new(self, moment, changes);
                settling.mark_stack(stack);
                settling.run();
                let targets = Some(Targets::of_versions(stack, [service.clone()]));
                return Ok(Answer { warnings, targets, ..Answer::default() });
            }
            Command::RollbackStack { stack, release } => {
                let (admitted, answer) =
                    self.admit_rollback(moment, (stack, *release), Origin::Rollback, bound.as_ref())?;
                self.execute(moment, command, admitted, changes);
                return Ok(answer);
            }
            Command::Tick => {
                self.tick(moment, changes);
                return Ok(Answer::default());
            }
        };
        self.record_who_chose_repo(&mut planned.records, bound.is_some());
        let (records, answer) = admit(self, origin, bound.as_ref(), planned)?;
        self.execute(moment, command, records, changes);
        Ok(answer)
    }

    /// Copies a plan's records into the state and settles whatever is affected.
    pub(crate) fn execute(&mut self, moment: Moment, command: &Command, admitted: Admitted, changes: &mut Changes) {
        let action = match command {
            Command::ApplyStack(_) => Some("apply"),
            Command::RemoveStack(_) => Some("down"),
            Command::Change { change, .. } if matches!(change.effect, Effect::Down(_)) => Some("down"),
            Command::Scale(_) => Some("scale"),
            Command::RollbackStack { .. } => Some("rollback"),
            Command::UpdateService(_) | Command::PutService(_) | Command::ChangeObject(_) => Some("update"),
            _ => None,
        };
        let is_new = admitted.records().stack.as_ref().is_some_and(|stack| !self.stacks.contains_key(&stack.name));
        let removed = admitted.records().removed_volumes.clone();
        let left = admitted.records().removed_anonymous_volumes.clone();
        let Some(name) = self.copy_records(moment, admitted, action, changes) else { return };
        changes.objects |= self.mark_anonymous_volumes(&name, &left);
        self.drop_revisions();
        removed.iter().for_each(|volume| self.begin_volume_removal(volume));
        changes.objects |= !removed.is_empty();
        let mut settling = Settling::new(self, moment, changes);
        removed.iter().for_each(|volume| settling.mark_volume(volume));
        settling.mark_stack(&name);
        if !is_new {
            // New tasks are already on a suitable node.
            settling.mark_relocation(&name);
        }
        settling.mark_placement();
        settling.place();
        settling.run();
    }

    /// Handles the timers that are due.
    fn tick(&mut self, moment: Moment, changes: &mut Changes) {
        let (due, has_batches) = (self.due_timers(), self.has_batches());
        // An update has a timer for each task that it drains, and each pass looks at all of them.
        let is_joint =
            |one: &Timer, next: &Timer| has_batches && ![one, next].iter().any(|it| matches!(it, Timer::Node(_)));
        for timers in due.chunk_by(is_joint) {
            if let [Timer::Node(node)] = timers {
                self.recheck_node(moment, node, changes);
            }
            let mut settling = Settling::new(self, moment, changes);
            timers.iter().for_each(|timer| settling.mark_timer(timer));
            settling.run();
        }
    }

    /// Copies a plan's records into the state. Decides nothing. Returns the name of the stack.
    pub(crate) fn copy_records(
        &mut self,
        moment: Moment,
        admitted: Admitted,
        action: Option<&'static str>,
        changes: &mut Changes,
    ) -> Option<String> {
        let mut records = admitted.into_records();
        if let Some(stack) = &records.stack {
            self.note_completed(&stack.name);
            self.note_running_profiles(&stack.name, moment.now_ms);
        }
        let (index, known) = (self.index, self.task_sequence);
        // Only new specifications can change dependencies; records of existing tasks cannot.
        let may_change_needs = action.is_some() || !records.revisions.is_empty();
        self.task_sequence = records.task_sequence;
        self.revision_sequence = records.revision_sequence;
        self.revisions.extend(records.revisions);
        changes.objects |= !records.networks.is_empty() || !records.volumes.is_empty();
        let networks: Vec<NetworkName> = records.networks.keys().cloned().collect();
        for (name, mut network) in records.networks {
            let former = self.networks.get(&name);
            let new = former.is_none();
            if former != Some(&network) {
                network.changed = index;
            }
            if former.is_some_and(|former| former.reservations != network.reservations || former.nodes != network.nodes)
            {
                network.endpoints_changed = index;
            }
            if new {
                self.event(moment, "network", "create", &name.0, &name.0, &network.stack, &[]);
            }
            self.networks.insert(name, network);
        }
        for (name, mut volume) in records.volumes {
            let former = self.volumes.get(&name);
            let new = former.is_none();
            if self.volumes.get(&name) != Some(&volume) {
                volume.changed = index;
            }
            if new {
                self.event(moment, "volume", "create", &name, &name, &volume.stack, &[]);
            }
            self.volumes.insert(name, volume);
        }
        let mut unsettled_tasks: Vec<TaskId> = Vec::new();
        let mut of_tasks = Revisions::new();
        // The index of a new stack can be updated here. That of an existing one is shared with the state, and a change would copy it.
        let mut new_stack = records.stack.as_mut().filter(|stack| !self.stacks.contains_key(&stack.name));
        for (id, mut task) in records.tasks.into_entries() {
            for former in task.predecessors() {
                self.successors.entry(former.clone()).or_default().insert(id.clone());
            }
            match new_stack.as_mut().filter(|stack| stack.name == task.stack) {
                Some(stack) => stack.note_settled(&task, false),
                None => unsettled_tasks.push(id.clone()),
            }
            note_revision(&mut of_tasks, &task);
            if task.sequence <= known {
                if self.tasks.get(&id) != Some(&task) {
                    task.changed = index;
                }
                self.tasks.insert(id, task);
                continue;
            }
            // A new task.
            task.changed = index;
            self.names.entry(task.container_name.clone()).or_default().insert((task.sequence, id.clone()));
            let has_node = task.node.is_some();
            self.tasks.insert(id.clone(), task);
            if has_node {
                self.enter_node(&id);
            } else {
                self.unplaced.insert(id);
            }
        }
        self.assign_vnis(&networks);
        let stack = records.stack?;
        let name = stack.name.clone();
        self.store_stack(moment, action, stack, may_change_needs.then_some(of_tasks));
        if may_change_needs {
            self.note_login_services(&name, changes);
        }
        unsettled_tasks.iter().for_each(|id| self.mark_unsettled(id));
        Some(name)
    }

    /// Stores a stack's record. `of_tasks`: the specifications of the new tasks, if dependencies may have changed.
    fn store_stack(
        &mut self,
        moment: Moment,
        action: Option<&'static str>,
        mut stack: Stack,
        of_tasks: Option<Revisions>,
    ) {
        let former = self.stacks.get(&stack.name);
        let is_new = former.is_none();
        let same = former.is_some_and(|former| {
            former.services == stack.services && former.files == stack.files && former.removing == stack.removing
        });
        let fewer = former.is_some_and(|former| former.services.keys().any(|name| !stack.services.contains_key(name)));
        let other_ports = !published(&stack).eq(former.into_iter().flat_map(published));
        if let Some(action) = action.filter(|_| !same) {
            let name = stack.name.clone();
            self.event(moment, "stack", action, &name, &name, &name, &[]);
        }
        if !same {
            stack.changed = self.index;
        }
        stack.tasks.retain(|_, ids| !ids.is_empty());
        let name = stack.name.clone();
        let service_keys = plan::service_keys(&stack);
        let had_routes = !same && self.stack_routes(&name).next().is_some();
        self.stacks.insert(name.clone(), stack);
        if other_ports || !same && (had_routes || self.stack_routes(&name).next().is_some()) {
            self.mesh_changed = self.index;
        }
        if fewer {
            self.release_vips(&name, &service_keys);
        }
        match of_tasks {
            // All of its tasks are new.
            Some(of_tasks) if is_new => self.note_needs(&name, of_tasks),
            Some(_) => self.rebuild_needs(&name),
            None => {}
        }
    }

    /// Releases the virtual addresses of services that the stack no longer has.
    pub(crate) fn release_vips(&mut self, stack: &str, service_keys: &BTreeSet<String>) {
        let prefix = endpoint::service_key(stack, "");
        for network in self.networks.values_mut() {
            let mut both = vec![network];
            while let Some(network) = both.pop() {
                let gone = |key: &String| key.starts_with(&prefix) && !service_keys.contains(key);
                let keys: Vec<String> = network.vips.keys().filter(|key| gone(key)).cloned().collect();
                for key in keys {
                    let holder = vip_holder(&key);
                    network.vips.remove(&key);
                    for pool in [&mut network.pool4, &mut network.pool6].into_iter().flatten() {
                        pool.held.retain(|_, present| present.as_str() != holder);
                    }
                }
                if let NetworkPhase::Replacing(successor) = &mut network.phase {
                    both.push(successor);
                }
            }
        }
    }

    /// Rebuilds the dependencies from the current specifications of services and those of all existing tasks.
    pub(crate) fn rebuild_needs(&mut self, stack: &str) {
        let mut of_tasks = Revisions::new();
        self.stack_tasks(stack).for_each(|task| note_revision(&mut of_tasks, task));
        self.note_needs(stack, of_tasks);
    }

    fn note_needs(&mut self, stack: &str, mut revisions: Revisions) {
        let Some(record) = self.stacks.get(stack) else { return };
        for (name, service) in &record.services {
            revisions.entry(name.clone()).or_default().insert(service.revision);
        }
        let mut needs: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        let mut dependents: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for (service, revisions) in revisions {
            for needed in revisions.iter().flat_map(|revision| dependency::needs(&self.revision(*revision).spec)) {
                needs.entry(service.clone()).or_default().insert(needed.to_owned());
                dependents.entry(needed.to_owned()).or_default().insert(service.clone());
            }
        }
        if let Some(record) = self.stacks.get_mut(stack) {
            (record.needs, record.dependents) = (needs, dependents);
        }
    }

    /// Drops unused specifications.
    pub(crate) fn drop_revisions(&mut self) {
        let services = self.stacks.values().flat_map(|stack| stack.services.values());
        let remembered = services.flat_map(|service| {
            let former = service.rollout.as_ref().and_then(|rollout| rollout.former.as_ref());
            let former = service.history.iter().chain(former).map(|former| former.revision);
            former.chain([service.revision])
        });
        let released = self.releases.values().flat_map(|it| &it.kept).flat_map(|it| it.services.values());
        let versioned = self.versions.values().flat_map(BTreeMap::values).flat_map(ServiceVersion::revisions);
        let remembered: BTreeSet<RevisionId> =
            remembered.chain(released.map(|it| it.revision)).chain(versioned).collect();
        // Usually services refer to all of them, which avoids a scan of all tasks.
        if self.revisions.keys().all(|id| remembered.contains(id)) {
            return;
        }
        let of_tasks: BTreeSet<RevisionId> = self.tasks.values().map(|task| task.revision).collect();
        self.revisions.retain(|id, _| remembered.contains(id) || of_tasks.contains(id));
    }

    fn release_address(&mut self, name: &NetworkName, holder: &str, changes: &mut Changes) -> Result<(), Refusal> {
        let index = self.index;
        let Some(network) = self.networks.get_mut(name) else { return Err(Missing::Network(name.0.clone()).into()) };
        if network.release(holder) {
            (network.changed, network.endpoints_changed) = (index, index);
            changes.objects = true;
        }
        Ok(())
    }

    fn remove_network(&mut self, moment: Moment, name: &NetworkName, changes: &mut Changes) -> Result<(), Refusal> {
        let Some(network) = self.networks.get(name) else { return Err(Missing::Network(name.0.clone()).into()) };
        let tasks =
            network.all_users().into_iter().filter_map(|id| self.tasks.get(id)).map(|task| task.container_name.clone());
        let users: Vec<String> = tasks.chain(self.network_holders(network, "")).collect();
        if !users.is_empty() {
            return Err(Refusal::InUse { kind: "network", name: name.0.clone(), users });
        }
        let index = self.index;
        if let Some(network) = self.networks.get_mut(name) {
            network.phase = NetworkPhase::Removing;
            network.changed = index;
        }
        changes.objects = true;
        let mut settling = Settling::new(self, moment, changes);
        settling.mark_network(name);
        settling.run();
        Ok(())
    }

    fn remove_volume(&mut self, moment: Moment, name: &str, changes: &mut Changes) -> Result<(), Refusal> {
        let Some(volume) = self.volumes.get(name) else { return Err(Missing::Volume(name.to_owned()).into()) };
        self.check_not_exchanged(name)?;
        let tasks = volume.users.iter().filter_map(|id| self.tasks.get(id)).map(|task| task.container_name.clone());
        let users =
            Vec::from_iter(tasks.chain(self.scheduled_holders("", |it| it.volumes.values().any(|it| it == name))));
        if !users.is_empty() {
            return Err(Refusal::InUse { kind: "volume", name: name.to_owned(), users });
        }
        self.begin_volume_removal(name);
        if let Some(volume) = self.volumes.get_mut(name) {
            volume.error.clear();
        }
        changes.objects = true;
        let mut settling = Settling::new(self, moment, changes);
        settling.mark_volume(name);
        settling.run();
        Ok(())
    }

    #[expect(clippy::too_many_arguments, reason = "the fields of one event")]
    pub(crate) fn event(
        &mut self,
        moment: Moment,
        kind: &'static str,
        action: &'static str,
        id: &str,
        name: &str,
        stack: &str,
        attributes: &[(&'static str, String)],
    ) {
        let attributes = attributes.iter().map(|(key, value)| ((*key).into(), value.clone())).collect();
        self.events.push(Event {
            time: moment.now_ms,
            index: self.index,
            kind: kind.into(),
            action: action.into(),
            id: id.to_owned(),
            name: name.to_owned(),
            stack: stack.to_owned(),
            attributes,
            initiator: String::new(),
        });
    }

    /// Records an event of a task's container.
    pub(crate) fn task_event(
        &mut self,
        moment: Moment,
        id: &TaskId,
        action: &'static str,
        attributes: &[(&'static str, String)],
    ) {
        let Some(task) = self.tasks.get(id) else { return };
        let (name, stack) = (task.container_name.clone(), task.stack.clone());
        let mut all = vec![("service", task.service.clone()), ("slot", task.slot.to_string())];
        all.extend(task.node.iter().map(|node| ("node", node.0.clone())));
        all.extend(attributes.iter().cloned());
        self.event(moment, "container", action, id.as_str(), &name, &stack, &all);
    }
}

/// Service → the specifications of its tasks.
type Revisions = BTreeMap<String, BTreeSet<RevisionId>>;

fn note_revision(revisions: &mut Revisions, task: &Task) {
    match revisions.get_mut(&task.service) {
        Some(known) => drop(known.insert(task.revision)),
        None => drop(revisions.insert(task.service.clone(), [task.revision].into())),
    }
}

/// The ports that every node publishes for a stack.
fn published(stack: &Stack) -> impl Iterator<Item = (&String, &MeshPort)> {
    stack.services.iter().flat_map(|(name, service)| service.mesh_ports.iter().map(move |port| (name, port)))
}
