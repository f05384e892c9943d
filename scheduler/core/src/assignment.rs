//! What each node must run, derived from the state.

mod names;
mod networks;
mod task;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use orch_assignment::{Assignment, Parts, TaskAssignment, Topic, VolumeAssignment, VolumeReports};
use orch_spec::id::NodeId;
use orch_spec::task::DesiredTask;

use self::names::StackNames;
use self::networks::Networks;
use self::task::{ServiceInputs, StackInputs, TaskInputs};
use crate::network::tables::{Rows, Tables};
use crate::network::{endpoint, ingress};
use crate::operation::Changes;
use crate::settle::is_leaving;
use crate::state::{Network, State, TaskIndex, Volume};
use crate::task::restart;

/// The assignments of all nodes. A change in one stack costs nothing in the others, and only tasks whose inputs differ are derived again.
#[derive(Debug, Clone, Default)]
pub struct Assignments {
    stacks: BTreeMap<String, DerivedStack>,
    /// By node and creation number.
    tasks: BTreeMap<NodeId, BTreeMap<u64, Arc<TaskAssignment>>>,
    networks: Networks,
    /// The rows of nodes and the ingress.
    cluster_rows: Rows,
    tables: Tables,
}

/// What a stack has added to the assignments.
#[derive(Debug, Clone, Default)]
struct DerivedStack {
    inputs: Option<Arc<StackInputs>>,
    /// Those with tasks.
    services: BTreeMap<String, DerivedService>,
    names: StackNames,
    /// Those of its services, with their ports and routes.
    service_rows: Rows,
    routes: ingress::Part,
}

#[derive(Debug, Clone, Default)]
struct DerivedService {
    inputs: Option<ServiceInputs>,
    /// As in [`TaskIndex::with_ranks`].
    tasks: Vec<((u32, u64), TaskInputs)>,
}

impl Assignments {
    /// Derives all assignments.
    pub fn new(state: &State) -> Self {
        let mut made = Self::default();
        let changes = Changes { stacks: state.stacks.keys().cloned().collect(), objects: true };
        made.refresh(state, &changes);
        made
    }

    /// Updates the changed parts.
    pub fn refresh(&mut self, state: &State, changes: &Changes) {
        // A copy hides the names of all services of its original.
        let copies = state
            .stacks
            .values()
            .filter(|it| it.data.copy.as_ref().is_some_and(|it| changes.stacks.contains(&it.original)));
        for name in BTreeSet::from_iter(changes.stacks.iter().chain(copies.map(|it| &it.name))) {
            self.refresh_stack(state, name);
        }
        self.networks.refresh(state, &mut self.tables);
        let mut rows = Rows::default();
        endpoint::add_nodes(state, &mut rows);
        rows.of(Topic::Nodes).extend(state.encryption_rows());
        rows.of(Topic::Ingress).extend(ingress::cluster_rows(state, self.stacks.values().map(|stack| &stack.routes)));
        self.tables.replace(&self.cluster_rows, &rows);
        self.cluster_rows = rows;
    }

    fn refresh_stack(&mut self, state: &State, name: &str) {
        let DerivedStack { inputs, services: mut former, mut names, service_rows: former_rows, .. } =
            self.stacks.remove(name).unwrap_or_default();
        let (mut services, mut service_rows) = (BTreeMap::new(), Rows::default());
        let record = state.stacks.get(name);
        let inputs = record.map(|record| StackInputs::new(state, record, inputs));
        let mut gone = Vec::new();
        if let Some((record, of_stack)) = record.zip(inputs.as_ref()) {
            let awaited = restart::awaited(state, name);
            for (service, ids) in &record.tasks {
                let inputs =
                    ServiceInputs::new(state, (record, of_stack.clone()), service, awaited.contains(service.as_str()));
                let derived = services.entry(service.clone()).or_insert(former.remove(service).unwrap_or_default());
                gone.extend(self.refresh_service(state, (inputs, ids), derived, &mut names));
            }
        }
        for (_, task) in former.into_values().flat_map(|it| it.tasks).chain(gone) {
            self.replace_task(&mut names, Some(&task), None);
        }
        endpoint::add_services(state, name, &mut service_rows);
        let revisions = services.values().flat_map(|it| &it.tasks).map(|(_, it)| &*it.revision);
        let routes = record.map(|_| ingress::add_stack(state, name, revisions, service_rows.of(Topic::Ingress)));
        self.tables.replace(&former_rows, &service_rows);
        if let Some(routes) = routes {
            self.stacks.insert(name.to_owned(), DerivedStack { inputs, services, names, service_rows, routes });
        }
    }

    /// Returns the tasks that are gone.
    fn refresh_service(
        &mut self,
        state: &State,
        (inputs, ids): (ServiceInputs, &TaskIndex),
        derived: &mut DerivedService,
        names: &mut StackNames,
    ) -> Vec<((u32, u64), TaskInputs)> {
        let (is_unchanged, mut gone) = (derived.inputs.as_ref() == Some(&inputs), Vec::new());
        let mut former = std::mem::replace(&mut derived.tasks, Vec::with_capacity(ids.len())).into_iter().peekable();
        for (rank, task) in ids.with_ranks().filter_map(|(rank, id)| Some((rank, state.tasks.get_shared(id)?))) {
            gone.extend(std::iter::from_fn(|| former.next_if(|(other, _)| *other < rank)));
            let present = match former.next_if(|(other, _)| *other == rank).map(|(_, it)| it) {
                Some(former) if is_unchanged && former.are_current(task) => {
                    debug_assert_eq!(
                        former,
                        TaskInputs::new(state, &inputs, task),
                        "an input is missing in `is_self_contained`"
                    );
                    former
                }
                former => {
                    let present = TaskInputs::new(state, &inputs, task);
                    self.replace_task(names, former.as_ref(), Some(&present));
                    present
                }
            };
            derived.tasks.push((rank, present));
        }
        derived.inputs = Some(inputs);
        gone.extend(former);
        gone
    }

    fn replace_task(&mut self, names: &mut StackNames, former: Option<&TaskInputs>, present: Option<&TaskInputs>) {
        if former == present {
            return;
        }
        let [former_rows, rows] = [former, present].map(|it| it.map(TaskInputs::rows).unwrap_or_default());
        self.tables.replace(&former_rows, &rows);
        names.replace(former, present, &mut self.tables);
        let mut replaced = None;
        if let Some(TaskInputs { task, .. }) = former
            && let Some(node) = &task.node
            && let Some(tasks) = self.tasks.get_mut(node)
        {
            replaced = tasks.remove(&task.sequence);
            if tasks.is_empty() {
                self.tasks.remove(node);
            }
        }
        if let Some(present) = present
            && let Some((node, assignment)) = present.task.node.clone().zip(present.assignment())
        {
            let assignment = replaced.filter(|it| **it == assignment).unwrap_or_else(|| Arc::new(assignment));
            self.tasks.entry(node).or_default().insert(present.task.sequence, assignment);
        }
    }

    /// The assignment of one node.
    pub fn of(&self, state: &State, node: &NodeId) -> Assignment {
        self.parts_of(state, node).whole()
    }

    /// The same in parts. That copies nothing of the node's tables.
    pub fn parts_of(&self, state: &State, node: &NodeId) -> Parts {
        self.parts_with(state, node, &Vec::from_iter(state.volumes.values()))
    }

    /// The same for many nodes. It reads each volume once, and not for each node.
    pub fn parts_of_many<'s>(&'s self, state: &'s State) -> impl Fn(&NodeId) -> Parts {
        let mut all: BTreeMap<&NodeId, Vec<&Volume>> = BTreeMap::new();
        for volume in state.volumes.values() {
            let nodes = BTreeSet::from_iter(volume.nodes.iter().chain(&volume.pinned).chain(volume.retired.keys()));
            nodes.into_iter().for_each(|node| all.entry(node).or_default().push(volume));
        }
        move |node| self.parts_with(state, node, all.get(node).map_or(&[], Vec::as_slice))
    }

    /// `volumes`: at least those that name the node, in the order of their names.
    fn parts_with(&self, state: &State, node: &NodeId, volumes: &[&Volume]) -> Parts {
        let (here, volumes) = (self.networks.of(state, node), || volumes.iter().copied());
        let (leaving, staying): (Vec<&Network>, Vec<&Network>) = here.partition(|network| is_leaving(network));
        let assigned = volumes().filter(|volume| volume.nodes.contains(node));
        let (removed, kept): (Vec<&Volume>, Vec<&Volume>) =
            assigned.partition(|volume| volume.removing && volume.users.is_empty());
        let copies = state.nodes.get(node).and_then(|node| node.volumes.as_ref());
        let is_kept = |volume: &&Volume| {
            !volume.nodes.contains(node) && (!volume.users.is_empty() || state.stacks.contains_key(&volume.stack))
        };
        let unassigned = copies.into_iter().flatten().filter_map(|(name, _)| state.volumes.get(name).filter(is_kept));
        let retired = |volume: &Volume| Some((volume.name.clone(), volume.retired.get(node)?.clone()));
        let has_data = |volume: &&Volume| {
            let is_confirmed = volume.data.as_ref().is_some_and(|data| data.claim == orch_stamp::Claim::Confirmed);
            is_confirmed && !volume.removing && volume.pinned.as_ref() == Some(node)
        };
        let has_tunnels = !state.nodes.get(node).is_some_and(|node| state.is_cut_off(node));
        let networks = staying.iter().map(|network| Topic::Network(network.name.clone()));
        let topics = [Topic::Nodes, Topic::Ports, Topic::Ingress].into_iter().chain(networks);
        let tables = topics.filter_map(|topic| self.tables.get(&topic).map(|table| (topic, table.clone()))).collect();
        let endpoints_version = endpoint::version(state, &staying);
        let tasks = self.tasks.get(node).into_iter().flat_map(|it| it.values());
        let removed_tasks = Vec::from_iter(tasks.filter(|it| it.desired == DesiredTask::Removed).map(|it| &it.id));
        let own = Assignment {
            kept_volumes: unassigned.map(|volume| volume.name.clone()).collect(),
            held_volumes: state.held_volumes(node, &removed_tasks),
            anonymous_volumes: state
                .nodes
                .get(node)
                .into_iter()
                .flat_map(|it| it.anonymous_volumes.keys().cloned())
                .collect(),
            volumes_with_data: volumes().filter(has_data).map(|volume| volume.name.clone()).collect(),
            encryption: state.encryption_of(node),
            retired_volumes: volumes().filter_map(retired).collect(),
            volume_reports: match copies {
                _ if !state.follows_stamps() => VolumeReports::None,
                None => VolumeReports::All,
                Some(_) => VolumeReports::Changes,
            },
            cluster: state.cluster.clone(),
            mesh: endpoint::mesh(state, node).filter(|_| has_tunnels),
            trust: state.trust.clone(),
            removed_networks: leaving.into_iter().map(|network| network.name.clone()).collect(),
            volumes: kept.into_iter().map(|one| volume(state, one, node)).collect(),
            removed_volumes: removed
                .into_iter()
                .map(|volume| &volume.name)
                .chain(state.unwanted_anonymous_volumes(node))
                .cloned()
                .collect(),
            lease_removed_at: state.nodes.get(node).map_or(0, |node| node.lease_removed_at),
            ..Assignment::default()
        };
        let address = state.nodes.get(node).and_then(|node| node.facts.address);
        let tasks = self.tasks.get(node).into_iter().flat_map(BTreeMap::values).cloned().collect();
        Parts { version: state.index, endpoints_version, address, own, tasks, tables }
    }
}

fn volume(state: &State, volume: &Volume, node: &NodeId) -> VolumeAssignment {
    let is_home = volume.pinned.as_ref() == Some(node);
    VolumeAssignment {
        data: volume.data.clone().filter(|_| is_home),
        problem: is_home.then(|| state.volume_problem(volume)).flatten().unwrap_or_default(),
        held_for: volume.moving.as_ref().filter(|_| is_home).map(|it| state.move_id(it.since)).unwrap_or_default(),
        name: volume.name.clone(),
        stack: volume.stack.clone(),
        external: false,
        driver: volume.driver.clone(),
        driver_opts: volume.driver_opts.clone(),
        labels: volume.labels.clone(),
    }
}
