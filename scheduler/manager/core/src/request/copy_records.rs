//! Copies the records of an admitted plan into the state, and keeps the indexes that follow from them.

use std::collections::{BTreeMap, BTreeSet};

use orch_spec::id::{NetworkName, TaskId};

use super::legacy;
use crate::admission::admit::Admitted;
use crate::answer::Changes;
use crate::moment::Moment;
use crate::network::endpoint;
use crate::plan;
use crate::state::{
    MeshPort, Network, NetworkPhase, RevisionId, ServiceVersion, Stack, State, Task, Tasks, Volume, vip_holder,
};
use crate::task::dependency;

impl State {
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
            self.note_successor(stack);
            self.note_completed(&stack.name);
            self.note_running_profiles(&stack.name, moment.now_ms);
        }

        let last_known = self.task_sequence;
        // Only new specifications can change dependencies; records of existing tasks cannot.
        let may_change_needs = action.is_some() || !records.revisions.is_empty();
        self.task_sequence = records.task_sequence;
        self.revision_sequence = records.revision_sequence;
        self.revisions.extend(records.revisions);

        changes.objects |= !records.networks.is_empty() || !records.volumes.is_empty();
        let networks: Vec<NetworkName> = records.networks.keys().cloned().collect();
        for (name, network) in records.networks {
            self.store_network(moment, name, network);
        }
        for (name, volume) in records.volumes {
            self.store_volume(moment, name, volume);
        }

        // The index of a new stack can be updated here. That of an existing one is shared with the state, and a change would copy it.
        let new_stack = records.stack.as_mut().filter(|stack| !self.stacks.contains_key(&stack.name));
        let StoredTasks { unsettled, revisions } = self.store_tasks(records.tasks, last_known, new_stack);
        self.assign_vnis(&networks);

        let stack = records.stack?;
        let name = stack.name.clone();
        let has_new_services = may_change_needs || !records.consequences.is_empty();
        if records.stated.is_some_and(|stated| stated.is_file) {
            self.note_project(&stack);
        }
        if let Some(grants) = records.grants {
            self.store_grants(&name, grants);
        }
        self.store_stack(moment, action, stack, if may_change_needs { Some(revisions) } else { None });
        if may_change_needs {
            self.note_login_services(&name, changes);
        }

        if legacy::has_no_verdicts(self) && has_new_services {
            legacy::drop_ended_consequences(self);
        }
        for consequence in records.unconfirmed {
            self.await_confirmation(&name, consequence, moment.now_ms);
        }
        self.record_waived(&name, records.waived);
        changes.consequences.extend(records.consequences.into_iter().map(|consequence| (name.clone(), consequence)));

        for id in &unsettled {
            self.mark_unsettled(id);
        }
        Some(name)
    }

    fn store_network(&mut self, moment: Moment, name: NetworkName, mut network: Network) {
        let present = self.networks.get(&name);
        if present != Some(&network) {
            network.changed = self.index;
        }
        if present.is_some_and(|present| present.reservations != network.reservations || present.nodes != network.nodes)
        {
            network.endpoints_changed = self.index;
        }
        if present.is_none() {
            self.event(moment, "network", "create", &name.0, &name.0, &network.stack, &[]);
        }
        self.networks.insert(name, network);
    }

    fn store_volume(&mut self, moment: Moment, name: String, mut volume: Volume) {
        let present = self.volumes.get(&name);
        if present != Some(&volume) {
            volume.changed = self.index;
        }
        if present.is_none() {
            self.event(moment, "volume", "create", &name, &name, &volume.stack, &[]);
        }
        self.volumes.insert(name, volume);
    }

    /// Stores the tasks of a plan. Those with a creation number above `last_known` are new.
    fn store_tasks(&mut self, tasks: Tasks, last_known: u64, mut new_stack: Option<&mut Stack>) -> StoredTasks {
        let index = self.index;
        let mut unsettled_tasks = Vec::new();
        let mut of_tasks = Revisions::new();

        for (id, mut task) in tasks.into_entries() {
            for replaced in task.predecessors() {
                self.successors.entry(replaced.clone()).or_default().insert(id.clone());
            }
            match new_stack.as_mut().filter(|stack| stack.name == task.stack) {
                Some(stack) => stack.note_settled(&task, false),
                None => unsettled_tasks.push(id.clone()),
            }
            note_revision(&mut of_tasks, &task);

            if task.sequence <= last_known {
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
        StoredTasks { unsettled: unsettled_tasks, revisions: of_tasks }
    }

    /// Stores a stack's record. `of_tasks`: the specifications of the new tasks, if dependencies may have changed.
    fn store_stack(
        &mut self,
        moment: Moment,
        action: Option<&'static str>,
        mut stack: Stack,
        of_tasks: Option<Revisions>,
    ) {
        let name = stack.name.clone();
        let old = self.stacks.get(&name);
        let is_new = old.is_none();
        let is_changed = old.is_none_or(|old| {
            old.services != stack.services || old.files != stack.files || old.removing != stack.removing
        });
        let has_fewer_services =
            old.is_some_and(|old| old.services.keys().any(|name| !stack.services.contains_key(name)));
        let has_other_ports = !published(&stack).eq(old.into_iter().flat_map(published));

        if is_changed {
            stack.changed = self.index;
            if let Some(action) = action {
                self.event(moment, "stack", action, &name, &name, &name, &[]);
            }
        }

        stack.tasks.retain(|_, ids| !ids.is_empty());
        let service_keys = plan::service_keys(&stack);
        let had_routes = is_changed && self.stack_routes(&name).next().is_some();
        self.stacks.insert(name.clone(), stack);

        if has_other_ports || is_changed && (had_routes || self.stack_routes(&name).next().is_some()) {
            self.mesh_changed = self.index;
        }
        if has_fewer_services {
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
            release_vips_on(network, &prefix, service_keys);
        }
    }

    /// Rebuilds the dependencies from the current specifications of services and those of all existing tasks.
    pub(crate) fn rebuild_needs(&mut self, stack: &str) {
        let mut of_tasks = Revisions::new();
        for task in self.stack_tasks(stack) {
            note_revision(&mut of_tasks, task);
        }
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
            record.needs = needs;
            record.dependents = dependents;
        }
    }

    /// Drops unused specifications.
    pub(crate) fn drop_revisions(&mut self) {
        let mut remembered = BTreeSet::new();
        for service in self.stacks.values().flat_map(|stack| stack.services.values()) {
            let before_update = service.rollout.as_ref().and_then(|rollout| rollout.previous.as_ref());
            remembered.extend(service.history.iter().chain(before_update).map(|previous| previous.revision));
            remembered.insert(service.revision);
        }
        for release in self.releases.values().flat_map(|releases| &releases.kept) {
            remembered.extend(release.services.values().map(|version| version.revision));
        }
        remembered.extend(self.versions.values().flat_map(BTreeMap::values).flat_map(ServiceVersion::revisions));

        // Usually services refer to all of them, which avoids a scan of all tasks.
        if self.revisions.keys().all(|id| remembered.contains(id)) {
            return;
        }

        let of_tasks: BTreeSet<RevisionId> = self.tasks.values().map(|task| task.revision).collect();
        self.revisions.retain(|id, _| remembered.contains(id) || of_tasks.contains(id));
    }
}

/// What is left to do for the tasks of a plan once their stack is stored.
struct StoredTasks {
    /// Those that have yet to be marked as unsettled.
    unsettled: Vec<TaskId>,
    /// The specifications of all.
    revisions: Revisions,
}

/// Service → the specifications of its tasks.
type Revisions = BTreeMap<String, BTreeSet<RevisionId>>;

fn note_revision(revisions: &mut Revisions, task: &Task) {
    // The name is copied only for the first task of a service.
    if let Some(known) = revisions.get_mut(&task.service) {
        known.insert(task.revision);
    } else {
        revisions.insert(task.service.clone(), [task.revision].into());
    }
}

/// The ports that every node publishes for a stack.
fn published(stack: &Stack) -> impl Iterator<Item = (&String, &MeshPort)> {
    stack.services.iter().flat_map(|(name, service)| service.mesh_ports.iter().map(move |port| (name, port)))
}

/// Releases the virtual addresses whose keys begin with `prefix` and are not kept, also on the network that will replace this one.
fn release_vips_on(network: &mut Network, prefix: &str, kept: &BTreeSet<String>) {
    let gone: Vec<String> =
        network.vips.keys().filter(|key| key.starts_with(prefix) && !kept.contains(*key)).cloned().collect();
    for key in gone {
        let holder = vip_holder(&key);
        network.vips.remove(&key);
        for pool in [&mut network.pool4, &mut network.pool6].into_iter().flatten() {
            pool.held.retain(|_, present| present.as_str() != holder);
        }
    }

    if let NetworkPhase::Replacing(successor) = &mut network.phase {
        release_vips_on(successor, prefix, kept);
    }
}
