//! A change as its user means it: resolves the selection, checks the precondition, and plans the rest as `down` or an action.

mod legacy;

use std::collections::BTreeSet;

use orch_notice as notice;
use orch_spec::id::TaskId;
use orch_spec::model::ServiceSpec;
use orch_spec::request::{
    ActOptions, Change, Deployed, DeployedService, Effect, FileView, Precondition, Selected, Services,
};
use orch_spec::task::DesiredTask;

use super::draft::Draft;
use super::{Moment, Planned, Verb, act, down};
use crate::answer::Targets;
use crate::error::{Missing, Refusal, SpecFault, Unmet};
use crate::log::command::{Act, Action};
use crate::state::State;

pub(crate) fn plan(state: &State, stack: &str, change: &Change, moment: Moment) -> Result<Planned, Refusal> {
    if legacy::knows_no_selections(state) {
        return Err(SpecFault::Options("a manager of an older version does not know this request".to_owned()).into());
    }
    let Change { selection, effect, precondition } = change;
    if precondition.expiring_since.is_some_and(|since| is_other_stack(state, stack, since)) {
        return Err(Unmet::OtherStack(stack.to_owned()).into());
    }

    let effect = &legacy::without_named_volumes(state, effect);
    let mut selected = match selection.resolve(effect, &deployed(state, stack)) {
        Ok(selected) => selected,
        Err(fault) => legacy::warning_of_other_project(state, &fault).ok_or(fault)?,
    };
    let starts = matches!(effect, Effect::Act(Action::Start | Action::Restart, _));
    let knows_profiles = matches!(selection.file, FileView::Valid(_));
    if starts && selection.services == Services::All && !knows_profiles {
        leave_out_tools(state, stack, &mut selected);
    }

    let mut planned = match effect {
        Effect::Down(_) if matches!(selection.services, Services::Tasks(_)) => {
            return Err(SpecFault::Options("`down` takes services, not tasks".to_owned()).into());
        }
        Effect::Down(options) => down::plan_selected(state, stack, &selected, selection.outline(), options, moment)?,
        Effect::Act(action, options) => {
            let request = action_on(stack, &selection.services, &selected, *action, options);
            check_tasks(state, &request, precondition)?;
            act::plan_selected(state, &request, selected.is_whole, moment)?
        }
        Effect::Wait { since } => {
            let draft = Draft::new(state, stack, moment);
            let targets = awaited(&draft, &selection.services, &selected)?;
            draft.finish_with(Targets { since: *since, ..targets })
        }
    };
    check_removals(&planned, precondition)?;

    let answer = &mut planned.answer;
    answer.warnings.extend(selected.warnings);
    answer.notes.splice(0..0, selected.notes);
    answer.images = selected.images;
    answer.is_whole = selected.is_whole;
    Ok(planned)
}

/// Whether the stack is no longer the one whose time to live had begun at the index `since`.
fn is_other_stack(state: &State, stack: &str, since: u64) -> bool {
    let Some(stack) = state.stacks.get(stack) else { return true };
    stack.removing.is_some() || stack.data.expires_at.is_none() || stack.data.expiring_since > since
}

/// Without a stack file all services are selected, but no user has switched on the profile of a tool that has run.
fn leave_out_tools(state: &State, stack: &str, selected: &mut Selected) {
    if legacy::starts_tools_without_file(state) {
        return;
    }
    let Some(stack) = state.stacks.get(stack) else { return };

    for name in stack.services.keys().filter(|name| state.is_spent_tool(stack, name)) {
        if selected.services.remove(name) {
            selected.is_whole = false;
            selected.notes.push(notice::ended_tool_not_started(&name));
        }
    }
}

fn deployed<'s>(state: &'s State, name: &'s str) -> Deployed<'s> {
    let stack = state.stacks.get(name);
    let records = stack.into_iter().flat_map(|stack| &stack.services);
    // The runs of a job count as its tasks.
    let occupied: BTreeSet<&str> = records
        .clone()
        .filter(|(service, _)| state.service_tasks(name, service).next().is_some())
        .map(|(name, service)| service.job(name).unwrap_or(name))
        .collect();

    let mut services = Vec::new();
    let mut mounts = Vec::new();
    for (name, service) in records {
        let revision = state.revision(service.revision);
        let spec = &revision.spec;
        let of_file = service.job(name).unwrap_or(name);
        let deployed = DeployedService {
            of_file,
            image: &spec.image,
            has_profiles: !spec.profiles.is_empty(),
            is_orphan: service.orphan,
            is_vacant: is_vacant(state, spec, occupied.contains(of_file)),
        };
        services.push((name.as_str(), deployed));
        mounts.extend(revision.volumes.values().map(|volume| (name.as_str(), volume.as_str())));
    }

    let volumes = state.volumes.values().filter(|volume| volume.stack == name);
    Deployed {
        name,
        services: services.into_iter().collect(),
        with_tasks: stack.into_iter().flat_map(|stack| stack.tasks.keys()).map(String::as_str).collect(),
        volumes: volumes.map(|volume| (volume.name.as_str(), volume.key.as_str())).collect(),
        files: stack.map_or(&[], |stack| &stack.files),
        repository: stack.and_then(|stack| stack.repository.as_deref()),
        is_copy: stack.is_some_and(|stack| stack.data.copy.is_some()),
        mounts: mounts.into_iter().collect(),
        with_left_volumes: state.anonymous_volumes(name).map(|(.., volume)| volume.service.as_str()).collect(),
    }
}

/// Whether a service has no container, and no schedule that would give it one.
fn is_vacant(state: &State, spec: &ServiceSpec, has_tasks: bool) -> bool {
    if legacy::profiles_spare_vacant_services(state) {
        return false;
    }

    !has_tasks && !spec.is_scheduled()
}

fn named_tasks(services: &Services) -> Vec<TaskId> {
    match services {
        Services::Tasks(ids) => ids.iter().map(|id| TaskId::from(id.as_str())).collect(),
        Services::All | Services::Named(_) | Services::Present(_) | Services::Orphans => Vec::new(),
    }
}

fn action_on(stack: &str, services: &Services, selected: &Selected, action: Action, options: &ActOptions) -> Act {
    let ActOptions { timeout, signal, no_deps, remove_volumes, stop } = options.clone();
    let stack = stack.to_owned();
    let tasks = named_tasks(services);
    let implicit = *services == Services::All;
    let services = selected.services.iter().cloned().collect();
    Act { stack, services, tasks, action, timeout, signal, no_deps, remove_volumes, stop, implicit, for_snapshot: None }
}

/// Refuses an action that does not apply to a container that the user has named. Those of services are skipped instead.
fn check_tasks(state: &State, request: &Act, precondition: &Precondition) -> Result<(), Unmet> {
    let named = request.tasks.iter().filter_map(|id| state.tasks.get(id));
    for task in named.clone() {
        let name = task.container_name.clone();
        match request.action {
            Action::Remove if !act::applies_to(state, task, request) => return Err(Unmet::Running(name)),
            Action::Pause | Action::Kill if !task.has_process() => return Err(Unmet::NotRunning(name)),
            _ => {}
        }
    }

    if precondition.is_not_paused {
        let of_services = request.services.iter().flat_map(|name| state.service_tasks(&request.stack, name));
        let mut all = of_services.filter(|task| !task.one_off).chain(named);
        if let Some(task) = all.find(|task| task.desired() == DesiredTask::Paused) {
            return Err(Unmet::Paused(task.container_name.clone()));
        }
    }
    Ok(())
}

fn check_removals(planned: &Planned, precondition: &Precondition) -> Result<(), Unmet> {
    let Some(shown) = &precondition.removals else { return Ok(()) };
    for (_, operation, _) in planned.answer.plan.operations() {
        if operation.verb == Verb::Remove
            && let Some(task) = &operation.task
            && !shown.contains(task.as_str())
        {
            return Err(Unmet::NotShown(operation.name.clone()));
        }
    }
    Ok(())
}

/// The targets of a request that changes nothing.
fn awaited(draft: &Draft<'_>, services: &Services, selected: &Selected) -> Result<Targets, Refusal> {
    let state = draft.state;
    let name = draft.stack.name.as_str();
    let stack = state.stacks.get(name).ok_or_else(|| Missing::Stack(name.to_owned()))?;
    draft.check_services(&selected.services)?;

    let is_own = |name: &&String| *services != Services::All || stack.is_of_file(name);
    let own: BTreeSet<String> = selected.services.iter().filter(is_own).cloned().collect();
    let mut targets = Targets::of_services(name, own);
    for id in named_tasks(services) {
        let task =
            state.tasks.get(&id).filter(|task| task.stack == name).ok_or_else(|| Missing::Task(id.to_string()))?;
        targets.tasks.insert(id, task.container_name.clone());
    }
    Ok(targets)
}
