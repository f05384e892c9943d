//! Start, stop, restart, pause, unpause, kill and remove existing containers.

use std::collections::{BTreeMap, BTreeSet};

use orch_assignment::NodeFacts;
use orch_spec::id::TaskId;
use orch_spec::task::{DesiredTask, TaskState};

use super::draft::Draft;
use super::order::{order_stops, order_task};
use super::replicas::{self, Cascade};
use super::{Moment, OperationId, Planned, Verb, global, task};
use crate::error::{Missing, Refusal, SpecFault, Unmet};
use crate::log::command::{Act, Action, SetTaskDesired};
use crate::operation::Targets;
use crate::rules;
use crate::state::{State, Task};
use crate::task::dependency::{self, needs};
use crate::task::job;
use crate::task::prospect::Prospect;

pub(crate) fn plan(state: &State, request: &Act, moment: Moment) -> Result<Planned, Refusal> {
    plan_selected(state, request, request.services.is_empty() && request.tasks.is_empty(), moment)
}

/// `is_whole`: all services with tasks are meant. Otherwise empty lists select nothing.
pub(super) fn plan_selected(state: &State, request: &Act, is_whole: bool, moment: Moment) -> Result<Planned, Refusal> {
    let Some(stack) = state.stacks.get(&request.stack) else {
        return Err(Missing::Stack(request.stack.clone()).into());
    };
    if stack.removing.is_some() && !matches!(request.action, Action::Kill | Action::Remove) {
        return Err(Refusal::Busy { stack: request.stack.clone() });
    }
    let mut draft = Draft::new(state, &request.stack, moment);
    draft.timeout = request.timeout;
    let services = if is_whole { stack.tasks.keys().cloned().collect() } else { request.services.clone() };
    draft.take_back_failed_updates(|next, former| {
        let mut dependencies = state.revision(next.revision).spec.depends_on.keys();
        // A start gives the update another try, and so does a restart of what has failed.
        let is_retry = request.action == Action::Start
            || request.action == Action::Restart && (next.released || dependencies.any(|it| services.contains(it)));
        let is_selected = services.contains(&next.service) && !is_retry;
        is_selected || request.tasks.contains(&former.id) || request.tasks.contains(&next.id) && !is_retry
    });
    let is_meant = |task: &Task| services.contains(&task.service) || request.tasks.contains(&task.id);
    if matches!(request.action, Action::Stop | Action::Kill) || request.action == Action::Remove && request.stop {
        draft.end_hand_overs(is_meant);
    }
    let mut tasks = selected(&draft, request, &services)?;
    let leaving = state.stack_tasks(&request.stack).filter_map(|it| draft.task(&it.id));
    let leaving = Vec::from_iter(leaving.filter(|it| it.is_retiring() && is_meant(it) && state.has_releases()));
    cover_leaving_tasks(state, request, &leaving, &mut tasks)?;
    if request.action == Action::Pause && state.follows(rules::NODE_ABILITIES) {
        check_freezers(&draft, request, &tasks)?;
    }
    for task in tasks.iter().filter_map(|id| state.tasks.get(id)).filter(|_| request.action == Action::Restart) {
        check_restartable(state, task)?;
    }
    match request.action {
        Action::Start => start(&mut draft, request, tasks)?,
        Action::Restart => restart(&mut draft, request, tasks)?,
        Action::Stop | Action::Kill | Action::Remove | Action::Pause | Action::Unpause => {
            plan_each(&mut draft, request, &tasks)
        }
    }
    if matches!(request.action, Action::Start | Action::Restart) {
        draft.warn_of_former_versions();
    }
    task::check_ports(&mut draft)?;
    let targets = targets(&draft, request, services, is_whole);
    Ok(draft.finish_with(targets))
}

/// Fits the selected `tasks` to the tasks of the same services that are on their way out. No action selects those, but they may still run.
fn cover_leaving_tasks(state: &State, request: &Act, leaving: &[&Task], tasks: &mut Vec<TaskId>) -> Result<(), Unmet> {
    let running =
        || leaving.iter().filter(|it| state.tasks[&it.id].is_retiring() && state.prospect(it) == Prospect::Runs);
    match request.action {
        Action::Pause if let Some(task) = running().find(|it| it.still_serves()) => {
            return Err(Unmet::Replaced(task.container_name.clone()));
        }
        // A replica that runs would go with its waiting replacement.
        Action::Remove if !request.stop => {
            let waiting = BTreeSet::from_iter(running().filter_map(|it| state.slot_replica(it)).map(|it| &it.id));
            tasks.retain(|id| !waiting.contains(id) || state.tasks[id].is_kept_stopped());
        }
        Action::Remove if request.remove_volumes => {
            tasks.extend(
                leaving.iter().filter(|it| !it.one_off && !request.tasks.contains(&it.id)).map(|it| it.id.clone()),
            );
        }
        _ => {}
    }
    Ok(())
}

/// What the client of a planned action waits for.
fn targets(draft: &Draft<'_>, request: &Act, mut services: Vec<String>, is_whole: bool) -> Targets {
    let changed = || draft.task_operations.keys().filter_map(|id| draft.task(id));
    let starts = matches!(request.action, Action::Start | Action::Restart);
    let mut tasks: Vec<&Task> = request.tasks.iter().filter_map(|id| draft.task(id)).collect();
    match request.action {
        Action::Pause | Action::Unpause => (services, tasks) = (Vec::new(), changed().collect()),
        Action::Remove if !request.stop => (services, tasks) = (Vec::new(), changed().collect()),
        // A job that runs again gets a new task.
        _ if starts && !tasks.is_empty() => {
            tasks = tasks.into_iter().chain(changed()).filter(|it| !it.is_retiring()).collect()
        }
        // Dependencies that are started, and dependents that are restarted.
        _ if starts && !is_whole && !request.implicit => services.extend(changed().map(|task| task.service.clone())),
        _ if starts => services.retain(|name| draft.stack.is_of_file(name)),
        _ => {}
    }
    let tasks = tasks.into_iter().map(|task| (task.id.clone(), task.container_name.clone())).collect();
    Targets { tasks, ..Targets::of_services(&request.stack, services) }
}

/// Refuses to pause a task on a node that cannot do it.
fn check_freezers(draft: &Draft<'_>, request: &Act, tasks: &[TaskId]) -> Result<(), Refusal> {
    let paused =
        tasks.iter().filter_map(|id| draft.task(id)).filter(|task| operation_for(draft.state, task, request).is_some());
    for task in paused {
        let node = task.node.as_ref().and_then(|node| draft.state.nodes.get(node));
        if let Some(node) = node.filter(|node| node.facts.lists(NodeFacts::MISSING_CONTROLLERS, "freezer")) {
            let (service, host) = (&task.service, &node.facts.hostname);
            let why =
                format!("cannot pause service {service}: pausing needs control groups, and orch has none on {host}");
            return Err(SpecFault::Options(why).into());
        }
    }
    Ok(())
}

/// The selected tasks, by service and number.
fn selected(draft: &Draft<'_>, request: &Act, services: &[String]) -> Result<Vec<TaskId>, Refusal> {
    let mut found = Vec::new();
    for id in &request.tasks {
        match draft.task(id).filter(|task| task.stack == request.stack) {
            Some(task) => found.push(task.id.clone()),
            None => return Err(Missing::Task(id.to_string()).into()),
        }
    }
    draft.check_services(services)?;
    for service in services {
        // One-offs belong to the user who runs them: only `kill` affects them too.
        let with_one_offs = match request.action {
            Action::Kill => true,
            Action::Remove | Action::Stop => !draft.state.follows(rules::LEAVE_ONE_OFFS),
            Action::Start | Action::Restart | Action::Pause | Action::Unpause => false,
        };
        let kills_removed = request.action == Action::Kill && draft.state.follows(rules::CONFIRMED_STOPS);
        let is_present = |task: &Task| !task.is_retiring() || kills_removed && task.hand_over.is_none();
        let tasks =
            draft.tasks_of(service).into_iter().filter(|task| is_present(task) && (with_one_offs || !task.one_off));
        found.extend(tasks.map(|task| task.id.clone()));
    }
    let mut seen = BTreeSet::new();
    found.retain(|id| seen.insert(id.clone()));
    Ok(found)
}

/// Starts tasks and their dependencies, in dependency order.
fn start(draft: &mut Draft<'_>, request: &Act, mut tasks: Vec<TaskId>) -> Result<(), Refusal> {
    let is_implicit = request.implicit && draft.state.follows(rules::IMPLICIT_START);
    let are_named = !(is_implicit || request.services.is_empty() && request.tasks.is_empty());
    let named: BTreeSet<TaskId> = tasks.iter().filter(|_| are_named).cloned().collect();
    if !request.no_deps {
        add_dependencies(draft, &mut tasks);
    }
    for id in in_order(draft, tasks)? {
        let Some(task) = draft.task(&id) else { continue };
        let service = draft.stack.services.get(&task.service);
        if !named.contains(&id) && service.is_some_and(|service| service.is_former_run(&task.service)) {
            continue;
        }
        if task.status.sleeping && task.desired == DesiredTask::Running {
            *draft.task_mut(&id).wakes.get_or_insert(0) += 1;
            draft.task_operation(Verb::Start, &id, "it sleeps");
            continue;
        }
        let spec = &draft.revision(task.revision).spec;
        // A completed job runs again only when it is named.
        let is_asked = named.contains(&id) || draft.state.follows(rules::START_EXITED) && !spec.deploy.mode.is_job();
        let repeat = || (is_asked && replicas::stays_exited(task)).then(|| "it had exited (0)".to_owned());
        if let Some(cause) = replicas::start_cause(task, replicas::completes(spec)).or_else(repeat) {
            if job::needs_successor(draft.state, task) {
                replicas::rerun(draft, &id, request.no_deps, &cause)?;
                continue;
            }
            replicas::start(draft, &id, request.no_deps);
            let operation = draft.task_operation(Verb::Start, &id, cause);
            order_task(draft, &id, operation);
        }
    }
    Ok(())
}

/// Adds the existing replicas of all services that the tasks' services need.
fn add_dependencies(draft: &Draft<'_>, tasks: &mut Vec<TaskId>) {
    let mut seen: BTreeSet<String> = BTreeSet::new();
    let mut unseen: Vec<String> =
        tasks.iter().filter_map(|id| draft.task(id)).map(|task| task.service.clone()).collect();
    let named: BTreeSet<TaskId> = tasks.iter().cloned().collect();
    let chosen: BTreeSet<String> = unseen.iter().cloned().collect();
    while let Some(service) = unseen.pop() {
        if !seen.insert(service.clone()) {
            continue;
        }
        for task in draft.tasks_of(&service).into_iter().filter(|task| task.is_replica()) {
            let spec = &draft.revision(task.revision).spec;
            unseen.extend(needs(spec).map(str::to_owned));
            if !chosen.contains(&service) && !named.contains(&task.id) {
                tasks.push(task.id.clone());
            }
        }
    }
}

/// Restarts tasks in dependency order, and dependents with `restart: true`.
fn restart(draft: &mut Draft<'_>, request: &Act, mut tasks: Vec<TaskId>) -> Result<(), Refusal> {
    let is_implicit = request.implicit && draft.state.follows(rules::REQUEST_RESULTS);
    let are_named = !(is_implicit || request.services.is_empty() && request.tasks.is_empty());
    let named: BTreeSet<TaskId> = tasks.iter().filter(|_| are_named).cloned().collect();
    let mut cascade = Cascade::default();
    cascade.restarted.extend(tasks.iter().filter_map(|id| draft.task(id)).map(|task| task.service.clone()));
    if !request.no_deps {
        add_followers(draft, &mut tasks, &mut cascade);
    }
    let restarted: BTreeSet<TaskId> = tasks.iter().cloned().collect();
    for id in in_order(draft, tasks)? {
        let Some(task) = draft.task(&id) else { continue };
        let has_ended = draft.stack.services.get(&task.service).is_some_and(|it| it.is_former_run(&task.service));
        if has_ended && !named.contains(&id) && draft.state.tracks_requests() {
            continue;
        }
        let ungated = request.no_deps || needs_stopped_task(draft, task, &restarted);
        if !task.is_retiring() && job::needs_successor(draft.state, task) {
            // As with `start`, it runs again only when it is named.
            if named.contains(&id) || !job::is_task(draft.state, task) {
                replicas::rerun(draft, &id, ungated, "")?;
            }
            continue;
        }
        let operation = match task.desired {
            DesiredTask::Removed => continue,
            DesiredTask::Running if !task.released => continue,
            DesiredTask::Running | DesiredTask::Paused => {
                draft.task_mut(&id).desired = DesiredTask::Running;
                replicas::restart(draft, &id, "")
            }
            DesiredTask::Created | DesiredTask::Stopped => {
                replicas::start(draft, &id, ungated);
                draft.task_operation(Verb::Start, &id, "")
            }
        };
        draft.task_mut(&id).ungated = ungated;
        order_task(draft, &id, operation);
    }
    Ok(())
}

/// Whether a dependency of the task is stopped, and stays so. The restart would wait for it without end.
fn needs_stopped_task(draft: &Draft<'_>, task: &Task, restarted: &BTreeSet<TaskId>) -> bool {
    let stays_stopped = |other: &Task| other.is_replica() && other.is_kept_stopped() && !restarted.contains(&other.id);
    let mut dependencies = draft.revision(task.revision).spec.depends_on.keys();
    draft.state.follows(rules::AS_COMPOSE)
        && dependencies.any(|name| draft.tasks_of(name).into_iter().any(stays_stopped))
}

fn add_followers(draft: &Draft<'_>, tasks: &mut Vec<TaskId>, cascade: &mut Cascade) {
    loop {
        let mut grew = false;
        let services: Vec<String> = draft.stack.tasks.keys().cloned().collect();
        for service in
            services.iter().filter(|service| !cascade.restarted.contains(*service)).cloned().collect::<Vec<_>>()
        {
            let running = draft
                .tasks_of(&service)
                .into_iter()
                .filter(|task| task.is_replica() && task.desired == DesiredTask::Running);
            let followers: Vec<TaskId> = running
                .filter(|task| replicas::restart_cause(&draft.revision(task.revision).spec, cascade).is_some())
                .map(|task| task.id.clone())
                .collect();
            if !followers.is_empty() {
                tasks.extend(followers);
                cascade.restarted.insert(service);
                grew = true;
            }
        }
        if !grew {
            return;
        }
    }
}

/// Sorts tasks so that each comes after its dependencies.
fn in_order(draft: &Draft<'_>, tasks: Vec<TaskId>) -> Result<Vec<TaskId>, Refusal> {
    let mut graph: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for task in tasks.iter().filter_map(|id| draft.task(id)) {
        let spec = &draft.revision(task.revision).spec;
        graph.entry(&task.service).or_default().extend(needs(spec));
    }
    let order = dependency::sort(&graph).map_err(|services| Refusal::from(SpecFault::Cycle { services }))?;
    let rank: BTreeMap<&str, usize> = order.iter().enumerate().map(|(rank, name)| (name.as_str(), rank)).collect();
    let mut sorted: Vec<&Task> = tasks.iter().filter_map(|id| draft.task(id)).collect();
    sorted.sort_by_key(|task| (rank.get(task.service.as_str()).copied(), task.one_off, task.slot, task.sequence));
    Ok(sorted.into_iter().map(|task| task.id.clone()).collect())
}

/// Actions that need no order, except that dependents stop first.
fn plan_each(draft: &mut Draft<'_>, request: &Act, tasks: &[TaskId]) {
    let mut downs: Vec<(TaskId, OperationId)> = Vec::new();
    for id in tasks {
        let Some(task) = draft.task(id) else { continue };
        let Some(verb) = operation_for(draft.state, task, request) else { continue };
        let stays_removed = task.is_retiring() && draft.state.follows(rules::CONFIRMED_STOPS);
        let task = draft.task_mut(id);
        match request.action {
            Action::Pause => task.desired = DesiredTask::Paused,
            Action::Unpause => task.desired = DesiredTask::Running,
            Action::Remove => {
                task.desired = DesiredTask::Removed;
                task.remove_volumes = request.remove_volumes;
                task.stop_timeout = request.timeout.or(task.stop_timeout);
            }
            Action::Stop | Action::Kill => {
                stop(task, request);
                if stays_removed {
                    (task.desired, task.hand_over) = (DesiredTask::Removed, None);
                }
            }
            Action::Start | Action::Restart => {}
        }
        let takes_data = verb == Verb::Remove && task.remove_volumes && !task.status.anonymous_volumes.is_empty();
        let operation = draft.task_operation(verb, id, if takes_data { "with its anonymous volumes" } else { "" });
        if matches!(request.action, Action::Stop | Action::Remove) {
            downs.push((id.clone(), operation));
        }
    }
    order_stops(draft, &downs);
    if request.action == Action::Remove {
        global::mark_emptied(draft, tasks, &request.tasks);
    }
}

pub(super) fn applies_to(state: &State, task: &Task, request: &Act) -> bool {
    operation_for(state, task, request).is_some()
}

/// The operation for this task; `None` = the action does not apply to it.
fn operation_for(state: &State, task: &Task, request: &Act) -> Option<Verb> {
    let runs =
        task.desired == DesiredTask::Running && !matches!(task.status.state, TaskState::Exited | TaskState::Failed);
    // The status is that of the last run until the next one is reported.
    let will_run = state.follows(rules::CONFIRMED_STOPS)
        && task.desired == DesiredTask::Running
        && (runs || task.status.again || task.desired_generation > task.status.restart_generation);
    let ends_grace_period = state.follows(rules::CONFIRMED_STOPS) && request.timeout == Some(0) && task.has_process();
    let has_overtaken_stop = task.assigned == Some(DesiredTask::Running) && task.has_process() && state.has_releases();
    match request.action {
        Action::Stop if will_run || ends_grace_period && task.desired == DesiredTask::Stopped => Some(Verb::Stop),
        Action::Kill if will_run => Some(Verb::Kill),
        Action::Pause if runs && (task.released || has_overtaken_stop) => Some(Verb::Pause),
        Action::Unpause if task.desired == DesiredTask::Paused => Some(Verb::Unpause),
        Action::Stop if runs || task.desired == DesiredTask::Paused => Some(Verb::Stop),
        Action::Kill if (runs && task.released) || task.desired == DesiredTask::Paused || task.has_process() => {
            Some(Verb::Kill)
        }
        Action::Remove
            if request.stop
                || !(runs && task.released || task.desired == DesiredTask::Paused || task.has_process()) =>
        {
            Some(Verb::Remove)
        }
        _ => None,
    }
}

fn stop(task: &mut Task, request: &Act) {
    // A task that is waiting for its first start has nothing to stop: its start is cancelled.
    task.desired = if task.released || task.was_started() { DesiredTask::Stopped } else { DesiredTask::Created };
    task.stop_timeout = request.timeout;
    task.stop_signal.clone_from(&request.signal);
    if request.action == Action::Kill {
        task.unordered = true;
        let signal = request.signal.clone().unwrap_or_else(|| "SIGKILL".to_owned());
        let is_kill = matches!(signal.to_ascii_uppercase().as_str(), "SIGKILL" | "KILL" | "9");
        // Other signals than SIGKILL have no timeout by default: the user chose them instead of SIGKILL.
        task.stop_timeout = request.timeout.or(Some(if is_kill { 0 } else { -1 }));
        task.stop_signal = Some(signal);
    }
}

/// Sets the desired state of one task.
pub(crate) fn plan_desired(state: &State, request: &SetTaskDesired, moment: Moment) -> Result<Planned, Refusal> {
    let (id, missing) = (&request.task, || Missing::Task(request.task.to_string()));
    let named = state.tasks.get(id).ok_or_else(missing)?;
    let mut draft = Draft::new(state, &named.stack, moment);
    draft.timeout = request.timeout;
    draft.take_back_failed_updates(|next, former| {
        former.id == *id || next.id == *id && request.desired != DesiredTask::Running
    });
    if matches!(request.desired, DesiredTask::Stopped | DesiredTask::Removed) {
        draft.end_hand_overs(|task| task.id == *id);
    }
    let task = &draft.task(id).ok_or_else(missing)?.clone();
    if task.is_retiring() && request.desired != DesiredTask::Removed {
        return if named.is_retiring() { Err(missing().into()) } else { Ok(draft.finish()) };
    }
    match request.desired {
        DesiredTask::Running if task.desired == DesiredTask::Paused => {
            draft.task_mut(id).desired = DesiredTask::Running;
            draft.task_operation(Verb::Unpause, id, "");
        }
        DesiredTask::Running => {
            let is_done = replicas::completes(&draft.revision(task.revision).spec);
            if let Some(cause) = replicas::start_cause(task, is_done) {
                let ungated = task.ungated;
                if job::needs_successor(state, task) {
                    replicas::rerun(&mut draft, id, ungated, &cause)?;
                    return Ok(draft.finish());
                }
                replicas::start(&mut draft, id, ungated);
                draft.task_operation(Verb::Start, id, cause);
            }
        }
        DesiredTask::Created if task.was_started() || task.released => {
            let text = format!("container {} has already been started; stop or remove it instead", task.container_name);
            return Err(SpecFault::Options(text).into());
        }
        desired if desired == task.desired => draft.end_grace_period(id),
        DesiredTask::Created => draft.task_mut(id).desired = DesiredTask::Created,
        DesiredTask::Paused => {
            draft.task_mut(id).desired = DesiredTask::Paused;
            draft.task_operation(Verb::Pause, id, "");
        }
        DesiredTask::Stopped => {
            let task = draft.task_mut(id);
            task.desired =
                if task.released || task.was_started() { DesiredTask::Stopped } else { DesiredTask::Created };
            task.stop_timeout = request.timeout;
            task.stop_signal.clone_from(&request.signal);
            draft.task_operation(Verb::Stop, id, "");
        }
        DesiredTask::Removed => {
            let task = draft.task_mut(id);
            task.desired = DesiredTask::Removed;
            task.remove_volumes = request.remove_volumes;
            task.stop_timeout = request.timeout;
            task.stop_signal.clone_from(&request.signal);
            draft.task_operation(Verb::Remove, id, "");
            let named = std::slice::from_ref(id);
            global::mark_emptied(&mut draft, named, named);
        }
    }
    task::check_ports(&mut draft)?;
    Ok(draft.finish())
}

/// Refuses to restart a container that its node would not start again: an older version has created it without its `x-egress`.
fn check_restartable(state: &State, task: &Task) -> Result<(), crate::error::ProtectionFault> {
    let revision = state.revision(task.revision);
    if state.follows(rules::EGRESS) && revision.spec.limits_egress() && !revision.limits_egress {
        let why = "an older orch has created its containers without their `x-egress`; run `orch up`".to_owned();
        return Err(crate::error::ProtectionFault::Egress { service: task.service.clone(), why });
    }
    Ok(())
}
