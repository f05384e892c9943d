//! Rebalancing: moves of tasks from full to empty nodes, one after the other.
//!
//! Nodes that join or return get no tasks by themselves: a running task is not stopped only for an even distribution. A user may ask for it.
//! Each move makes the distribution more even by the order that placement uses: branches of spread preferences, tasks of the service, all
//! tasks. None of these gets worse for the sake of a later one, so the moves end. The new task is ready before the old one stops.

mod legacy;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use orch_notice::{self as notice, Notice};
use orch_spec::id::{NodeId, TaskId};
use orch_spec::task::DesiredTask;

use crate::admission::admit::Admitted;
use crate::answer::Changes;
use crate::error::{Missing, Refusal, SpecFault};
use crate::log::command::MoveTask;
use crate::moment::Moment;
use crate::plan::{self, Planned, Relocation};
use crate::settle::Settling;
use crate::state::{Departure, Node, Presence, State, Task};
use crate::task::gate::{self, Cache};
use crate::task::place::{NodeCheck, domains, local_volumes};

/// Smallest difference between two nodes, or branches, that a move reduces.
const LEAST_DIFFERENCE: usize = 2;

/// A move of a task to another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskMove {
    pub task: TaskId,
    pub container: String,
    pub from: NodeId,
    /// The node that gets the replacement.
    pub to: NodeId,
}

/// How much a move evens out: at the first place where the two nodes differ. The later in the order, the less it counts.
type Gain = (Reverse<usize>, usize, usize);

/// The node at one end of a move.
struct End<'s> {
    id: &'s NodeId,
    /// Number of all tasks on it.
    tasks: usize,
    /// Its value of each spread preference.
    domains: Vec<String>,
}

impl<'s> End<'s> {
    fn new(keys: &[String], id: &'s NodeId, node: &Node) -> Self {
        Self { id, tasks: node.tasks.len(), domains: domains(keys, id, node) }
    }
}

/// The moves that make the distribution of tasks even, at most `most`.
pub fn plan(state: &State, most: usize) -> Vec<TaskMove> {
    let mut state = state.clone();
    let mut moves = Vec::new();
    while moves.len() < most {
        let Some(next) = best_move(&state) else { break };
        let Some(task) = state.tasks.get(&next.task).cloned() else { break };
        state.leave_node(&task);
        if let Some(task) = state.tasks.get_mut(&next.task) {
            task.node = Some(next.to.clone());
        }
        state.enter_node(&next.task);
        moves.push(next);
    }
    moves
}

/// Names the services that one failure would take down, although another node could have one of their replicas.
pub fn warnings(state: &State, stack: &crate::state::Stack) -> Vec<Notice> {
    let mut warnings = Vec::new();
    if !state.has_several_nodes() {
        return warnings;
    }

    let mut cache = Cache::default();
    for service in stack.services.keys() {
        let replicas = state.service_tasks(&stack.name, service).filter(|task| task.is_replica() && task.is_wanted());
        let [task, others @ ..] = &replicas.collect::<Vec<_>>()[..] else { continue };
        let Some(node) = &task.node else { continue };

        let is_crowded = !others.is_empty() && others.iter().all(|other| other.node == task.node);
        if is_crowded && why_fixed(state, task, &mut cache).is_none() && best_target(state, task, node).is_some() {
            warnings.push(notice::replicas_on_one_node(service, &stack.name, &state.hostname(node)));
        }
    }
    warnings
}

fn best_move(state: &State) -> Option<TaskMove> {
    if !state.places_tasks() {
        return None;
    }

    let mut best: Option<(Gain, TaskMove)> = None;
    let mut cache = Cache::default();
    for (stack, record) in &state.stacks {
        for service in record.services.keys() {
            // The youngest of each node: its connections are the fewest.
            let mut youngest: BTreeMap<&NodeId, &Task> = BTreeMap::new();
            for task in state.service_tasks(stack, service).filter(|task| why_fixed(state, task, &mut cache).is_none())
            {
                let Some(node) = &task.node else { continue };
                let known = youngest.entry(node).or_insert(task);
                if known.sequence < task.sequence {
                    *known = task;
                }
            }

            for (from, task) in youngest {
                let Some((gain, to)) = best_target(state, task, from) else { continue };
                if best.as_ref().is_none_or(|(known, _)| gain > *known) {
                    let container = task.container_name.clone();
                    best = Some((gain, TaskMove { task: task.id.clone(), container, from: from.clone(), to }));
                }
            }
        }
    }
    best.map(|(_, next)| next)
}

/// The best other node for a task; `None` if no move makes the distribution more even.
fn best_target(state: &State, task: &Task, from: &NodeId) -> Option<(Gain, NodeId)> {
    let check = NodeCheck::new(state, task);
    let keys = &state.revision(task.revision).spec.deploy.placement.spread;
    let source = End::new(keys, from, state.nodes.get(from)?);

    let mut best: Option<(Gain, NodeId)> = None;
    for (id, node) in state.nodes.iter().filter(|(id, _)| *id != from) {
        let Some(gain) = gain(state, &check, keys, &source, &End::new(keys, id, node)) else { continue };
        let suits = check.obstacle(id, node, None).is_none() && !state.is_faulty_for(id, task);
        if suits && best.as_ref().is_none_or(|(known, _)| gain > *known) {
            best = Some((gain, id.clone()));
        }
    }
    best
}

/// What a move between two nodes evens out; `None` if it does not.
fn gain(state: &State, check: &NodeCheck<'_>, keys: &[String], from: &End<'_>, to: &End<'_>) -> Option<Gain> {
    let all = from.tasks.saturating_sub(to.tasks);
    if let Some(level) = (0..keys.len()).find(|level| from.domains[*level] != to.domains[*level]) {
        let in_source = tasks_in_branch(state, check, keys, &from.domains[..=level]);
        let in_target = tasks_in_branch(state, check, keys, &to.domains[..=level]);
        let difference = in_source.saturating_sub(in_target);
        return (difference >= LEAST_DIFFERENCE).then_some((Reverse(level), difference, all));
    }

    let difference = check.present_on(from.id).saturating_sub(check.present_on(to.id));
    match difference {
        0 => None,
        1 => (all >= LEAST_DIFFERENCE).then_some((Reverse(keys.len() + 1), all, 0)),
        _ => Some((Reverse(keys.len()), difference, all)),
    }
}

/// Number of tasks of the checked service on the nodes whose spread preferences begin with these values.
fn tasks_in_branch(state: &State, check: &NodeCheck<'_>, keys: &[String], branch: &[String]) -> usize {
    let inside = state.nodes.iter().filter(|(id, node)| domains(keys, id, node).starts_with(branch));
    inside.map(|(id, _)| check.present_on(id)).sum()
}

/// Whether a task joins a namespace of another one, or another one joins one of its own.
fn shares_namespace(state: &State, task: &Task) -> bool {
    task.namespace_parents().next().is_some()
        || state.stack_tasks(&task.stack).any(|other| other.namespace_parents().any(|id| *id == task.id))
}

/// Why a task cannot be moved without an interruption; `None` = it can.
fn why_fixed(state: &State, task: &Task, cache: &mut Cache) -> Option<&'static str> {
    let revision = state.revision(task.revision);
    let stack = state.stacks.get(&task.stack)?;

    if !task.is_replica() || task.desired() != DesiredTask::Running || task.presence() != Presence::Available {
        Some("it does not run or is not ready")
    } else if would_run_again(state, task) {
        Some("it is meant to run once")
    } else if stack.removing.is_some() || stack.services.get(&task.service).is_none_or(|service| service.is_rolling()) {
        Some("its service is being updated")
    } else if state.slot_tasks(&task.stack, &task.service, task.slot).count() > 1 {
        Some("it is being replaced")
    } else if revision.spec.deploy.mode.is_global() {
        Some("its service runs on every node")
    } else if local_volumes(state, revision).next().is_some() {
        Some("its volume is on its node")
    } else if state.is_held_by_folder(task) {
        Some("its folder is on its node")
    } else if shares_namespace(state, task) {
        Some("it shares a namespace with another container")
    } else if !plan::can_overlap(state, &revision.spec) {
        Some("two containers cannot have its name, address or port")
    } else if would_wait_for_dependency(state, task, cache) {
        Some("a new container would wait for a service that it depends on")
    } else {
        None
    }
}

/// A migration that has completed uses nothing on its node, and one that runs must not begin again.
fn would_run_again(state: &State, task: &Task) -> bool {
    if legacy::moves_one_shots(state) {
        return false;
    }

    task.stays_down() || state.is_meant_to_complete(task)
}

fn would_wait_for_dependency(state: &State, task: &Task, cache: &mut Cache) -> bool {
    if legacy::moves_without_dependencies(state) {
        return false;
    }

    !task.ignores_dependencies() && gate::lacks_dependency(state, task, cache)
}

impl State {
    /// Plans to replace a task on another node; it stops when its replacement is ready.
    pub(crate) fn plan_move(&self, request: &MoveTask, moment: Moment) -> Result<Planned, Refusal> {
        let MoveTask { task: id, to } = request;
        let Some(task) = self.tasks.get(id) else { return Err(Missing::Task(id.to_string()).into()) };
        let Some(node) = self.nodes.get(to) else { return Err(Missing::Node(to.0.clone()).into()) };

        let why = match why_fixed(self, task, &mut Cache::default()) {
            Some(why) => Some(why.to_owned()),
            None if task.node.as_ref() == Some(to) => Some("it is there already".to_owned()),
            None => NodeCheck::new(self, task)
                .obstacle(to, node, None)
                .map(|obstacle| format!("the node {}", obstacle.on_one())),
        };
        if let Some(why) = why {
            let name = &task.container_name;
            let host = &node.facts.hostname;
            return Err(SpecFault::Options(format!("{name} cannot move to {host}: {why}")).into());
        }

        let relocation = Relocation { task: id.clone(), departure: Departure::Planned, beside: true };
        plan::plan_relocations(self, &task.stack, &[relocation], &BTreeMap::new(), &[], moment)
    }

    /// Executes that plan, and puts the replacement on its node.
    pub(crate) fn move_task(&mut self, moment: Moment, request: &MoveTask, admitted: Admitted, changes: &mut Changes) {
        let MoveTask { task: id, to } = request;
        let task = self.tasks.get(id).cloned().expect("the plan has found the task");
        self.copy_records(moment, admitted, None, changes);

        let new = self.slot_replica(&task);
        if let Some(new) = new.map(|new| new.id.clone()) {
            self.assign(&BTreeMap::from([(new, to.clone())]), moment.nonce);
        }

        let mut settling = Settling::new(self, moment, changes);
        settling.mark_stack(&task.stack);
        settling.run();
    }
}
