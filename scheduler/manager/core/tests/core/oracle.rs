//! Invariants of a cluster, checked after every log entry. The letters are those of the design's list of properties.
//!
//! They speak from outside: of commands, of assignments and reports, and of what users are shown. The planner's own fields are private.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use orch_assignment::NodeReport;
use orch_core::{Availability, Awaited, Command, Explanation, NodeState, Prospect, State, Task, Usage};
use orch_spec::id::{NodeId, TaskId};
use orch_spec::task::{DesiredTask, TaskState};
use serde::Serialize;

use crate::witness::{
    Change, Witness, is_available, is_drained, is_stop_request, node_state, replacement, waits_for_removal,
};

/// Maximum number of former specifications of a service.
const EXPECTED_HISTORY: usize = 10;
/// Maximum size of a serialised record, bytes. The test files are small, so only an unbounded list could exceed it.
const MAX_RECORD_BYTES: usize = 64 << 10;

/// Checks all invariants. `knew` and `knows` are the observer's memories before and after the entry.
pub(crate) fn check(change: Change<'_>, knew: &Witness, knows: &Witness) {
    let Change { before, state, .. } = change;
    tasks_move_forward(before, state, knew);
    node_records_match_tasks(state);
    nodes_are_not_overcommitted(state);
    placements_are_suitable(before, state);
    no_placeable_task_waits(state);
    addresses_have_one_holder(state, knows);
    only_replica_is_kept(change, knew);
    slots_have_one_current_task(state);
    indexes_match_tasks(state);
    old_tasks_are_removed(state);
    records_stay_small(state);
    tasks_are_created_for_a_reason(change, knew, knows);
    enough_replicas_are_available(change, knows);
    jobs_respect_their_limits(before, state);
    turns_come(state);
    scheduled_runs_start_once(before, state);
}

/// From this rule on, a task whose turn never comes is blocked.
const RULE_OF_PROSPECTS: u32 = 27;

/// A task that waits for its turn waits for a task that goes on, or that is being removed.
fn turns_come(state: &State) {
    let is_queued = |task: &Task| state.prospect(task) == Prospect::Waits(Awaited::Turn);
    let goes_on = |task: &Task| task.is_retiring() || !state.prospect(task).has_ended() && !is_queued(task);
    for task in state.tasks.values().filter(|task| state.members.rules >= RULE_OF_PROSPECTS && is_queued(task)) {
        assert!(
            state.service_tasks(&task.stack, &task.service).any(goes_on),
            "the turn of {} never comes",
            task.container_name
        );
    }
}

/// O10: a job never runs twice for one scheduled time, nor for an earlier one.
fn scheduled_runs_start_once(before: &State, state: &State) {
    for (name, stack) in &state.stacks {
        let former = before.stacks.get(name);
        let is_new = |service: &String| former.is_none_or(|former| !former.services.contains_key(service));
        let runs = stack.services.iter().filter(|(service, _)| is_new(service));
        for run in runs.filter_map(|(_, service)| service.run.as_ref()) {
            let Some(time) = run.scheduled_at else { continue };
            let last = former.and_then(|former| former.services.get(&run.job)).map_or(0, |job| job.scheduled_until);
            assert!(time > last, "O10: run {} of {} is for {time}, after {last}", run.number, run.job);
        }
    }
}

/// Whether a task belongs to a job.
fn is_of_job(state: &State, task: &Task) -> bool {
    state.revision(task.revision).spec.deploy.mode.is_job()
}

/// Whether a task of a job has ended, which frees its resources.
fn has_ended(state: &State, task: &Task) -> bool {
    matches!(task.status.state, TaskState::Exited | TaskState::Failed | TaskState::Removed)
        && !task.status.again
        && is_of_job(state, task)
}

/// From this rule on, `max_concurrent` takes effect.
const RULE_OF_JOBS: u32 = 25;

/// O8: a job has no more completed tasks than the file asks for, and starts no task while as many run as may run at the same time.
fn jobs_respect_their_limits(before: &State, state: &State) {
    let services = state.stacks.values().flat_map(|stack| stack.services.keys().map(move |name| (stack, name)));
    for (stack, name) in services {
        let record = &stack.services[name];
        let spec = &state.revision(record.revision).spec;
        let tasks = || state.service_tasks(&stack.name, name).filter(|task| !task.one_off && is_of_job(state, task));
        let completed = tasks().filter(|task| task.is_replica() && task.status.exit_code == Some(0)).count();
        let total = if spec.deploy.mode.is_global() { state.nodes.len() } else { record.replicas as usize };
        assert!(
            !spec.deploy.mode.is_job() || completed <= total,
            "O8: {completed} of {total} tasks of {name} completed"
        );
        let is_up = |task: &Task| {
            let node = task.node.as_ref().and_then(|node| state.nodes.get(node));
            node.is_some_and(|node| node.state != NodeState::Down)
        };
        let running: Vec<&Task> =
            tasks().filter(|task| task.is_assigned_to_run() && !has_ended(state, task) && is_up(task)).collect();
        let starts = |task: &&&Task| {
            state.members.rules >= RULE_OF_JOBS
                && before.tasks.get(&task.id).is_none_or(|former| !former.is_assigned_to_run())
        };
        for task in running.iter().filter(starts) {
            // Tasks of former specifications have their own limit. One with a higher limit may start later in the same entry.
            let limit =
                |task: &Task| state.revision(task.revision).spec.job_settings().max_concurrent.unwrap_or(u32::MAX);
            let count = running.iter().filter(|other| !starts(other) || limit(other) <= limit(task)).count();
            assert!(
                count <= limit(task) as usize,
                "O8: {} started: {count} run, {} may",
                task.container_name,
                limit(task)
            );
        }
    }
}

/// How long an unavailable replica counts, milliseconds.
pub(crate) const EXPECTED_LIMIT_MS: u64 = 600_000;

/// Whether a task is the old one of a `stop-first` update: its replacement has a container, and starts when this one is gone.
fn makes_way(state: &State, task: &Task) -> bool {
    replacement(state, task).is_some_and(|next| next.assigned().is_some() && waits_for_removal(next, task))
}

/// O2: a restart or a stop-first update takes an available task away only if no more replicas are unavailable than allowed; a replica that
/// has been unavailable for ten minutes does not count.
fn enough_replicas_are_available(change: Change<'_>, knows: &Witness) {
    let Change { before, state, command } = change;
    let miscounted = state.miscounted_replicas();
    assert!(miscounted.is_empty(), "the availability of these tasks is outdated: {miscounted:?}");
    for task in state.tasks.values().filter(|task| !task.one_off && is_drained(task)) {
        let Some(former) = before.tasks.get(&task.id).filter(|former| is_available(before, former)) else { continue };
        let Some(service) = state.stacks.get(&task.stack).and_then(|stack| stack.services.get(&task.service)) else {
            continue;
        };
        // A paused task has served nothing, and one that went down or exited in this very entry was not taken away.
        let has_served = former.assigned() == Some(DesiredTask::Running);
        let is_taken_away = has_served && task.is_ready() && node_state(state, task) == NodeState::Ready;
        let restarts = former.desired() == DesiredTask::Running && task.desired() == DesiredTask::Running;
        let is_updated = former.is_retiring() && makes_way(state, task) && !is_stop_request(command);
        let own = state.revision(task.revision).spec.deploy.update_config.and_then(|update| update.parallelism);
        let width = match &service.rollout {
            Some(rollout) if is_updated => rollout.rules.parallelism,
            _ => own.unwrap_or(1),
        } as usize;
        if !is_taken_away || !(restarts || is_updated) || width == 0 || is_slot_served(state, task) {
            continue;
        }
        let mut missing = missing_slots(change, knows, task);
        // An update goes on despite the failures that its file tolerates.
        if is_updated && let Some(rollout) = &service.rollout {
            for failed in rollout.failed.iter().filter_map(|id| state.tasks.get(id)) {
                missing.remove(&failed.slot);
            }
        }
        let whole = |state: &State| format!("{:?}", Vec::from_iter(state.service_tasks(&task.stack, &task.service)));
        assert!(
            missing.len() < width,
            "O2: {} is stopped while the slots {missing:?} are unavailable\n{service:?}\nbefore: {}\nafter: {}",
            task.container_name,
            whole(before),
            whole(state)
        );
    }
}

fn is_slot_served(state: &State, task: &Task) -> bool {
    state.slot_tasks(&task.stack, &task.service, task.slot).any(|other| is_available(state, other))
}

/// The other slots of a task's service that were known to be unavailable when the entry took the task away.
fn missing_slots(change: Change<'_>, knows: &Witness, task: &Task) -> BTreeSet<u32> {
    let Change { before, state, .. } = change;
    let mut missing = BTreeSet::new();
    for other in state.service_tasks(&task.stack, &task.service) {
        let counts = knows.of(other).unavailable_since.is_some_and(|since| since + EXPECTED_LIMIT_MS > state.time);
        if other.one_off || !other.is_wanted() || other.slot == task.slot || !counts || is_slot_served(state, other) {
            continue;
        }
        // Also by a task whose node has come back in this entry.
        let mut former = before.slot_tasks(&task.stack, &task.service, other.slot);
        let was_served = former.any(|it| is_available(before, it) || is_available(state, it));
        // Tasks that go in the same entry for another reason, such as a drain, were available when this was decided.
        let mut present = state.slot_tasks(&task.stack, &task.service, other.slot);
        let goes_too =
            present.any(|it| is_drained(it) && (it.desired() == DesiredTask::Running || makes_way(state, it)));
        if !was_served || goes_too {
            missing.insert(other.slot);
        }
    }
    missing
}

/// T9: besides its current task, a slot has only tasks whose removal a node has yet to confirm, and the history of a service is bounded.
fn old_tasks_are_removed(state: &State) {
    for task in state.tasks.values().filter(|task| task.is_retiring()) {
        let has_container = task.assigned().is_some() && task.status.state != TaskState::Removed;
        let on_a_node = task.node.as_ref().is_some_and(|node| state.nodes.contains_key(node));
        assert!(has_container && on_a_node, "T9: {} is gone but still in the state: {task:?}", task.container_name);
    }
    for version in state.releases.values().flat_map(|it| &it.kept).flat_map(|it| it.services.values()) {
        assert!(state.revisions.contains_key(&version.revision), "T7: a revision of a release is missing");
    }
    for (name, service) in state.stacks.values().flat_map(|stack| &stack.services) {
        assert!(
            service.history.len() <= EXPECTED_HISTORY,
            "T9: {name} remembers {} specifications",
            service.history.len()
        );
    }
}

/// T10: no record grows with the number of events. Growth is permanent, so an occasional check is enough.
fn records_stay_small(state: &State) {
    if !state.index.is_multiple_of(64) {
        return;
    }
    fn is_small(name: &str, record: &impl Serialize) {
        let length = serde_json::to_vec(record).expect("a record serialises").len();
        assert!(length <= MAX_RECORD_BYTES, "T10: {name} takes {length} bytes");
    }
    state.tasks.values().for_each(|task| is_small(&task.container_name, task));
    state.nodes.iter().for_each(|(id, node)| is_small(id.as_str(), node));
    for (name, service) in state.stacks.values().flat_map(|stack| &stack.services) {
        is_small(name, service);
    }
    let others = (&state.timers, &state.successors, &state.draining_tasks, &state.removed_nodes);
    is_small("what waits", &others);
}

/// O7: an exit creates no new task, except after five failures; the node restarts the container with increasing delays. New tasks result
/// only from user commands, steps of an update, or unsuitable nodes; and never two in one slot at once.
fn tasks_are_created_for_a_reason(change: Change<'_>, knew: &Witness, knows: &Witness) {
    let Change { before, state, command } = change;
    let fresh: Vec<&Task> = state.tasks.values().filter(|task| !before.tasks.contains_key(&task.id)).collect();
    let slots: BTreeSet<_> = fresh.iter().map(|task| (&task.stack, &task.service, task.slot)).collect();
    let one_offs = fresh.iter().any(|task| task.one_off);
    // The automatic rollback of a stack is a second plan in the entry that has failed its release.
    let mut releases = state.releases.values().filter_map(|it| it.present());
    let is_rolled_back = !matches!(command, Command::RollbackStack { .. } | Command::RollbackService { .. })
        && releases.any(|it| it.index == state.index && it.origin == orch_core::ReleaseOrigin::Rollback);
    assert!(one_offs || is_rolled_back || slots.len() == fresh.len(), "O7: one entry creates two tasks in one slot");
    let is_about_tasks = |report: &NodeReport| matches!(report, NodeReport::Tasks(_) | NodeReport::Applied { .. });
    if command.reports().next().is_none() || !command.reports().all(is_about_tasks) {
        return;
    }
    for task in fresh {
        let rolls = |state: &State| {
            let services = state.stacks.get(&task.stack).map(|stack| &stack.services);
            let service = services.and_then(|services| services.get(&task.service));
            // A step of the update is a run of its service.
            let job = service.and_then(|service| service.job(&task.service)).unwrap_or(&task.service);
            services.and_then(|services| services.get(job)).is_some_and(orch_core::Service::is_rolling)
        };
        let stays = |other: &&Task| other.node.as_ref().is_some_and(|node| may_stay(before, node));
        // A task whose update is taken back is the replica again.
        let is_former = |other: &&Task| other.is_replica() || knew.of(other).has_promise && other.has_process();
        let mut former = before.slot_tasks(&task.stack, &task.service, task.slot).filter(is_former);
        let fails = |other: &Task| knows.of(other).failures >= 5;
        let fails = before.slot_tasks(&task.stack, &task.service, task.slot).any(fails);
        let is_guest = task.namespace_parents().next().is_some();
        let releases = |state: &State| state.releases.get(&task.stack).map(|it| it.count);
        let cause = releases(before) != releases(state)
            || rolls(before)
            || rolls(state)
            || fails
            || is_guest
            || former.any(|other| !stays(&other));
        assert!(cause, "O7: {} is recreated because a container exited", task.container_name);
    }
}

/// Whether tasks may stay on a node.
fn may_stay(state: &State, node: &NodeId) -> bool {
    let node = state.nodes.get(node);
    node.is_some_and(|node| node.state != NodeState::Down && node.availability != Availability::Drain)
}

/// T1, T3, T4: a task never changes its node, and is always removed once that is decided, unless its node returned or its replacement
/// failed.
fn tasks_move_forward(before: &State, state: &State, knew: &Witness) {
    for task in state.tasks.values() {
        let Some(former) = before.tasks.get(&task.id) else { continue };
        assert!(former.node.is_none() || former.node == task.node, "{} changed its node", task.container_name);
        let is_back = former.is_retiring() && !task.is_retiring();
        // A task's stop may also have waited for dependents, while its replacement had no container yet.
        let has_served_on = former.assigned() == Some(DesiredTask::Running)
            && !is_drained(former)
            && replacement(before, former).is_some_and(|next| next.assigned().is_none());
        assert!(
            !is_back || knew.of(former).has_waited || has_served_on,
            "{} returned after its removal was decided",
            task.container_name
        );
        assert!(
            former.assigned().is_none() || task.assigned().is_some(),
            "{} is no longer assigned",
            task.container_name
        );
        assert!(task.assigned().is_none() || task.node.is_some(), "{} is assigned to no node", task.container_name);
    }
    for revision in state.tasks.values().map(|task| task.revision) {
        assert!(state.revisions.contains_key(&revision), "T7: a used revision is missing");
    }
    for service in state.stacks.values().flat_map(|stack| stack.services.values()) {
        for former in &service.history {
            assert!(state.revisions.contains_key(&former.revision), "T7: a revision of the history is missing");
        }
    }
}

fn demand(state: &State, task: &Task) -> Usage {
    let resources = state.revision(task.revision).spec.resources();
    let unsigned = |amount: i64| u64::try_from(amount).unwrap_or(0);
    Usage {
        cpus: resources.reserved_cpus.map_or(0, |cpus| cpus.0),
        memory: resources.reserved_memory.map_or(0, |memory| unsigned(memory.0)),
        pids: resources.pids.map_or(0, unsigned),
        generic: BTreeMap::new(),
    }
}

/// The records of nodes and of unplaced tasks match the tasks.
fn node_records_match_tasks(state: &State) {
    for (id, node) in state.nodes.iter() {
        let own: BTreeSet<&TaskId> =
            state.tasks.values().filter(|task| task.node.as_ref() == Some(id)).map(|task| &task.id).collect();
        assert_eq!(own, node.tasks.iter().collect(), "the tasks of {id}");
        let mut least = Usage::default();
        let mut most = Usage::default();
        for task in own.iter().map(|id| &state.tasks[*id]).filter(|task| !has_ended(state, task)) {
            let own = demand(state, task);
            most.cpus += own.cpus;
            most.memory += own.memory;
            if !waits_in_slot(state, task) {
                least.cpus += own.cpus;
                least.memory += own.memory;
            }
        }
        assert!((least.cpus..=most.cpus).contains(&node.usage.cpus), "the reserved CPUs of {id}");
        assert!((least.memory..=most.memory).contains(&node.usage.memory), "the reserved memory of {id}");
    }
    let unplaced: BTreeSet<&TaskId> =
        state.tasks.values().filter(|task| task.node.is_none()).map(|task| &task.id).collect();
    assert_eq!(unplaced, state.unplaced.iter().collect(), "the unplaced tasks");
    let numbers: BTreeSet<u16> = state.nodes.values().map(|node| node.number).collect();
    assert_eq!(numbers.len(), state.nodes.len(), "two nodes have the same number");
}

/// Whether a task has not started, and an older one of its slot is still there. It may then have that one's addresses, ports and resources.
fn waits_in_slot(state: &State, task: &Task) -> bool {
    let mut slot = state.slot_tasks(&task.stack, &task.service, task.slot);
    !task.is_assigned_to_run() && !task.has_process() && slot.any(|old| old.sequence < task.sequence)
}

/// S1: no node is overcommitted.
fn nodes_are_not_overcommitted(state: &State) {
    for (id, node) in state.nodes.iter() {
        let has = node.capacity();
        assert!(has.cpus == 0 || node.usage.cpus <= has.cpus, "{id} has more CPUs reserved than it has");
        assert!(has.memory == 0 || node.usage.memory <= has.memory, "{id} has more memory reserved than it has");
        let mut ports: BTreeMap<_, &str> = BTreeMap::new();
        for task in node.tasks.iter().filter_map(|id| state.tasks.get(id)) {
            if waits_in_slot(state, task) || has_ended(state, task) {
                continue;
            }
            // On a single host a task has its node while it waits for the removal of its predecessor.
            for port in task.ports().iter().filter(|_| state.is_cluster() || task.assigned().is_some()) {
                let (first, last) = port.host_ports;
                if first == last && first > 0 {
                    let copy = port.host_ip.filter(|address| orch_spec::copy::is_copy_address(*address));
                    let other = ports.insert((copy, first, &port.protocol), &task.container_name);
                    assert!(other.is_none(), "{id}: {} and {other:?} publish one port", task.container_name);
                }
            }
        }
    }
}

/// S2, S3: tasks placed in this entry are on suitable nodes.
fn placements_are_suitable(before: &State, state: &State) {
    for task in state.tasks.values() {
        let fresh = before.tasks.get(&task.id).is_none_or(|former| former.node.is_none());
        let Some(node) = task.node.as_ref().filter(|_| fresh).and_then(|node| state.nodes.get(node)) else { continue };
        assert!(node.takes_tasks(), "{} was placed on a node that accepts no tasks", task.container_name);
        let spec = &state.revision(task.revision).spec;
        let on_node = |other: &Task| other.node == task.node;
        let most = spec.deploy.placement.max_replicas_per_node;
        let same = node
            .tasks
            .iter()
            .filter_map(|id| state.tasks.get(id))
            .filter(|other| other.service == task.service && other.stack == task.stack && other.is_replica())
            .filter(|other| !has_ended(state, other))
            // Tasks of another specification may have been placed after it, in the same entry.
            .filter(|other| other.revision == task.revision || before.tasks.get(&other.id).is_some_and(on_node));
        assert!(most == 0 || same.count() <= most as usize, "{} exceeds max_replicas_per_node", task.container_name);
        for constraint in &spec.deploy.placement.constraints {
            let same = constraint.operator == orch_spec::model::ConstraintOperator::Equal;
            if let Some(label) = constraint.key.strip_prefix("node.labels.").filter(|_| same) {
                let value = node.labels.get(label).cloned().unwrap_or_default();
                assert!(constraint.to_string().ends_with(&format!("== {value}")), "{constraint} is not met");
            }
        }
    }
}

/// S4, S7: no task waits that fits on a node.
fn no_placeable_task_waits(state: &State) {
    for task in state.unplaced.iter().filter_map(|id| state.tasks.get(id)).filter(|task| !task.is_retiring()) {
        if task.namespace_parents().next().is_some() || task.waits().iter().any(|wait| wait.kind == "turn") {
            continue;
        }
        let explanation = Explanation::of(state, &task.id).expect("the task is there");
        assert_eq!(explanation.fitting(), 0, "{} waits although it fits on a node", task.container_name);
        let sum: usize = explanation.counts().values().sum();
        assert_eq!(sum, state.nodes.len(), "S7");
        assert!(
            state.nodes.is_empty() || !task.unplaced().is_empty(),
            "{} does not say why it waits",
            task.container_name
        );
    }
}

/// I1: no address has two holders.
fn addresses_have_one_holder(state: &State, knows: &Witness) {
    let mut seen: BTreeMap<(String, IpAddr), String> = BTreeMap::new();
    for task in state.tasks.values().filter(|task| task.assigned().is_some()) {
        if knows.of(task).has_failed_over || waits_in_slot(state, task) {
            continue;
        }
        for endpoint in task.endpoints() {
            let addresses = [endpoint.ipv4.map(IpAddr::V4), endpoint.ipv6.map(IpAddr::V6)];
            for address in addresses.into_iter().flatten() {
                let other = seen.insert((endpoint.network.0.clone(), address), task.container_name.clone());
                assert!(other.is_none(), "{address} is held by {other:?} and {}", task.container_name);
            }
        }
    }
    let serves = |task: &&Task| {
        task.serving() == orch_core::Serving::Ready
            && !knows.of(task).has_failed_over
            && !state.predates(orch_core::rules::Level::V0_3)
    };
    for task in state.tasks.values().filter(serves) {
        for (endpoint, address) in task.endpoints().iter().filter_map(|it| Some((it, IpAddr::V4(it.ipv4?)))) {
            let is_held = state.networks[&endpoint.network].pools().any(|pool| pool.held.contains_key(&address));
            assert!(is_held, "{} serves at {address}, which is free", task.container_name);
        }
    }
    let mut numbers = BTreeSet::new();
    for network in state.networks.values() {
        assert!(network.vni.is_none_or(|vni| numbers.insert(vni)), "two networks have the same VNI");
        for pool in network.pools() {
            for (address, holder) in &pool.held {
                let holder = holder.as_str();
                let there = match holder.split_once(':') {
                    Some(("task", id)) => state.tasks.contains_key(&id.into()),
                    Some(("container", id)) => network.reservations.get(id).is_some_and(|container| {
                        container.node.as_ref().is_none_or(|node| state.nodes.contains_key(node))
                    }),
                    Some(("vip", key)) => {
                        network.vips.contains_key(key) && {
                            let (stack, service) = key.split_once('/').expect("stack and service");
                            state.stacks.get(stack).is_some_and(|stack| stack.services.contains_key(service))
                        }
                    }
                    _ => false,
                };
                assert!(there, "{address} is held by {holder}, which is gone");
            }
        }
    }
}

/// A task of which `ps` has said that it waits for its replacement stops only when that has a container.
fn only_replica_is_kept(change: Change<'_>, knew: &Witness) {
    let Change { before, state, .. } = change;
    let is_removed = |task: &Task| task.assigned() == Some(DesiredTask::Removed);
    for task in before.tasks.values().filter(|task| task.may_live() && !is_removed(task)) {
        let memory = knew.of(task);
        let stops = state.tasks.get(&task.id).is_none_or(is_removed);
        if !memory.has_promise || !stops || memory.ends_promise(change, task) {
            continue;
        }
        let has_container = |other: &Task| {
            other.id != task.id
                && (other.is_ready() || (TaskState::Created..TaskState::Exited).contains(&other.status.state))
        };
        // A replacement on the same node goes with it, when that node is down.
        let is_lost_too = |other: &Task| other.node == task.node && node_state(state, task) == NodeState::Down;
        let mut former = before.slot_tasks(&task.stack, &task.service, task.slot);
        let is_replaced = state.slot_tasks(&task.stack, &task.service, task.slot).any(has_container)
            || former.any(|other| other.is_replica() && has_container(other) && is_lost_too(other));
        assert!(is_replaced, "{} was stopped before its replacement was ready", task.container_name);
    }
}

/// A slot never has two current tasks.
fn slots_have_one_current_task(state: &State) {
    let mut seen = BTreeSet::new();
    for task in state.tasks.values().filter(|task| task.is_replica()) {
        let slot = (&task.stack, &task.service, task.slot);
        assert!(seen.insert(slot), "two current tasks in the slot of {}", task.container_name);
    }
}

/// All indexes match the tasks, and no task waits without a reason.
pub(crate) fn indexes_match_tasks(state: &State) {
    let mut seated = 0;
    for (stack, service, task_index) in state
        .stacks
        .values()
        .flat_map(|stack| stack.tasks.iter().map(move |(service, task_index)| (stack, service, task_index)))
    {
        seated += task_index.len();
        assert!(!task_index.is_empty(), "an empty index entry of {service}");
        for id in task_index.iter() {
            let task = &state.tasks[id];
            assert!(task.stack == stack.name && task.service == *service && task_index.contains(task), "{task:?}");
        }
    }
    assert_eq!(seated, state.tasks.len(), "tasks missing in the index, or in it twice");
    let named: usize = state.names.values().map(BTreeSet::len).sum();
    assert_eq!(named, state.tasks.len(), "the names");
    for task in state.tasks.values() {
        assert!(
            state.names[&task.container_name].contains(&(task.sequence, task.id.clone())),
            "the name {}",
            task.container_name
        );
    }
    for stack in state.stacks.values() {
        for id in stack.unsettled_tasks.values().flat_map(orch_core::TaskIndex::iter) {
            assert!(state.tasks.contains_key(id), "{id} is gone but listed as unsettled");
        }
    }
    let miscounted = state.miscounted_nodes();
    assert!(miscounted.is_empty(), "the usage of these nodes is outdated: {miscounted:?}");
    // Whatever waits for a time continues with the tick that is due.
    if state.next_timer().is_some_and(|at| at <= state.time) {
        return;
    }
    let unsettled: Vec<_> = state.unsettled().into_iter().map(|task| (&task.container_name, task.waits())).collect();
    assert!(unsettled.is_empty(), "these could continue: {unsettled:?}");
}
