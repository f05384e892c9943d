//! `down`: remove a stack, or some of its services.

mod legacy;

use std::collections::BTreeSet;

use orch_notice::{self as notice, Notice};
use orch_spec::id::TaskId;
use orch_spec::request::{DownOptions, Outline, Selected};

use super::draft::Draft;
use super::order::order_stops;
use super::{Moment, OperationId, Planned, ResourceKind, Verb};
use crate::answer::{Answer, Targets};
use crate::error::{Missing, Refusal};
use crate::log::command::Down;
use crate::state::{Removing, State, Volume};

/// Without names, all services go, but orphans only on request.
pub(crate) fn plan(state: &State, request: &Down, moment: Moment) -> Result<Planned, Refusal> {
    check_exists(state, &request.stack, request.volumes)?;
    if !state.stacks.contains_key(&request.stack) {
        Draft::new(state, &request.stack, moment).check_services(&request.services)?;
    }

    let kept = kept_orphans(state, request);
    let selected = select(state, request, &kept);
    let options = DownOptions { volumes: request.volumes, timeout: request.timeout, ..DownOptions::default() };
    let mut planned = plan_selected(state, &request.stack, &selected, None, &options, moment)?;

    // Docker's clients remove services by this command.
    planned.records.audience = super::Audience::NoOne;
    if !kept.is_empty() {
        let list = kept.join(", ");
        let text = notice::orphans_kept(&list);
        planned.answer.warnings.insert(0, text);
    }
    Ok(planned)
}

/// The orphans that a `down` of the whole stack leaves.
fn kept_orphans(state: &State, request: &Down) -> Vec<String> {
    if !request.services.is_empty() || request.remove_orphans {
        return Vec::new();
    }
    let Some(stack) = state.stacks.get(&request.stack) else { return Vec::new() };

    stack.services.iter().filter(|(_, service)| service.orphan).map(|(name, _)| name.clone()).collect()
}

/// The services and volumes that go.
fn select(state: &State, request: &Down, kept: &[String]) -> Selected {
    let is_whole = request.services.is_empty();
    let mut selected =
        Selected { services: request.services.iter().cloned().collect(), is_whole, ..Selected::default() };
    if is_whole && let Some(stack) = state.stacks.get(&request.stack) {
        let names = stack.services.keys().chain(stack.tasks.keys());
        selected.services = names.filter(|name| !kept.contains(name)).cloned().collect();
    }
    if !request.volumes {
        return selected;
    }

    if is_whole {
        selected.volumes = own_volumes(state, &request.stack).map(|volume| volume.name.clone()).collect();
    }
    for (.., volume) in state.anonymous_volumes(&request.stack) {
        let service = &volume.service;
        let is_meant = if is_whole { !kept.contains(service) } else { selected.services.contains(service) };
        if is_meant {
            selected.left_volumes.insert(service.clone());
        }
    }
    selected
}

fn own_volumes<'s>(state: &'s State, stack: &'s str) -> impl Iterator<Item = &'s Volume> {
    state.volumes.values().filter(move |volume| volume.stack == stack)
}

/// An earlier `down` may have kept volumes, releases with their secrets, and networks with other users.
fn check_exists(state: &State, stack: &str, with_volumes: bool) -> Result<(), Missing> {
    let exists = state.stacks.contains_key(stack)
        || with_volumes && has_kept_data(state, stack)
        || state.networks.values().any(|network| network.stack == stack);
    if exists { Ok(()) } else { Err(Missing::Stack(stack.to_owned())) }
}

/// Whether a stack has volumes or releases that only `down -v` removes.
fn has_kept_data(state: &State, stack: &str) -> bool {
    if own_volumes(state, stack).next().is_some() || state.anonymous_volumes(stack).any(|(.., volume)| !volume.removing)
    {
        return true;
    }
    let Some(releases) = state.releases.get(stack) else { return false };

    !releases.is_reset && releases.kept.iter().any(|release| release.snapshot.is_none())
}

/// Without anything of the stack, the answer has no targets.
pub(super) fn plan_selected(
    state: &State,
    stack: &str,
    selected: &Selected,
    file: Option<&Outline>,
    options: &DownOptions,
    moment: Moment,
) -> Result<Planned, Refusal> {
    let is_down = !state.stacks.contains_key(stack);
    // A stack that is down is removed again, with some of the volumes that it has left.
    let removes_stack = selected.is_whole || is_down && !selected.volumes.is_empty();
    if check_exists(state, stack, options.volumes).is_err() || is_down && !removes_stack {
        return Ok(Planned { answer: Answer::default(), records: Draft::new(state, stack, moment).records });
    }
    state.check_not_restoring(stack)?;

    let mut draft = Draft::new(state, stack, moment);
    draft.timeout = options.timeout;
    draft.check_services(&selected.services)?;

    let mut services = selected.services.clone();
    if !selected.is_whole {
        // Runs go with their job.
        for (name, service) in &draft.stack.services {
            if service.job(name).is_some_and(|job| selected.services.contains(job)) {
                services.insert(name.clone());
            }
        }
    }
    let downs = remove_tasks(&mut draft, &services, |name| options.volumes && !selected.keep_volumes.contains(name));

    let takes_all_data = options.volumes
        && selected.is_whole
        && selected.keep_volumes.is_empty()
        && own_volumes(state, stack).all(|volume| selected.volumes.contains(&volume.name));
    let was_removing = draft.stack.removing.is_some();
    let was_removing_volumes = draft.stack.removing.is_some_and(|removing| removing.volumes);
    if removes_stack {
        draft.stack.removing = Some(Removing { volumes: takes_all_data || was_removing_volumes });
        if !was_removing {
            remove_networks(&mut draft, &downs);
        }
    } else {
        draft.stack.services.retain(|name, _| !services.contains(name));
        // A stack that was made only for its services goes with the last of them.
        if draft.stack.is_implicit && !was_removing && is_emptied(&draft) {
            draft.stack.removing = Some(Removing { volumes: false });
            remove_networks(&mut draft, &downs);
        }
    }

    let mut volumes = BTreeSet::new();
    let mut notes = Vec::new();
    if takes_all_data {
        volumes = remove_volumes(&mut draft, &selected.volumes, &downs, was_removing_volumes);
    } else if !selected.volumes.is_empty() {
        let mut free = BTreeSet::new();
        for volume in selected.volumes.iter().filter_map(|name| state.volumes.get(name)) {
            if let Some(note) = why_kept(state, volume, selected, file) {
                notes.push(note);
            } else {
                free.insert(volume.name.clone());
            }
        }
        for name in &free {
            state.check_not_exchanged(name)?;
        }
        volumes = remove_volumes(&mut draft, &free, &downs, false);
        draft.records.removed_volumes.clone_from(&volumes);
    }
    volumes.extend(remove_left_volumes(&mut draft, &selected.left_volumes));

    let targets = Targets { volumes, removes_stack, ..Targets::of_services(stack, services) };
    let mut planned = draft.finish_with(targets);
    planned.answer.notes = notes;
    Ok(planned)
}

/// Whether the plan leaves the stack neither a service nor a task.
fn is_emptied(draft: &Draft<'_>) -> bool {
    let mut tasks = draft.stack.tasks.keys().flat_map(|name| draft.tasks_of(name));
    draft.stack.services.is_empty() && tasks.all(|task| task.is_retiring())
}

/// Names the services for which a selected volume stays, and the command that removes it. `None`: no service holds it.
fn why_kept(state: &State, volume: &Volume, selected: &Selected, file: Option<&Outline>) -> Option<Notice> {
    let name = &volume.name;
    let elsewhere = state.mounting_elsewhere(volume);
    if !elsewhere.is_empty() {
        return Some(notice::volume_kept_for_stack(&name, &elsewhere.join(", ")));
    }

    let holders: Vec<_> = state.own_holders(volume, selected, file).into_iter().collect();
    if selected.is_whole || holders.is_empty() {
        return None;
    }

    let command = if selected.named.is_empty() {
        "--profile '*' down -v".to_owned()
    } else if holders.iter().all(|service| can_be_named(state, &volume.stack, file, service)) {
        let all: Vec<&str> = selected.named.iter().chain(&holders).map(String::as_str).collect();
        format!("down -v {}", all.join(" "))
    } else {
        format!("volume rm {name}")
    };
    Some(notice::volume_kept_for_service(&name, &holders.join(", "), &command))
}

/// Whether `down` knows a service by this name: it is deployed, has containers, or is in the stack file.
fn can_be_named(state: &State, stack: &str, file: Option<&Outline>, service: &str) -> bool {
    let stack = state.stacks.get(stack);
    stack.is_some_and(|stack| stack.services.contains_key(service) || stack.tasks.contains_key(service))
        || file.is_some_and(|file| file.services.contains_key(service))
}

fn remove_tasks(
    draft: &mut Draft<'_>,
    services: &BTreeSet<String>,
    takes_volumes: impl Fn(&String) -> bool,
) -> Vec<(TaskId, OperationId)> {
    let mut downs = Vec::new();
    for service in services {
        let tasks: Vec<TaskId> = draft.tasks_of(service).into_iter().map(|task| task.id.clone()).collect();
        for id in tasks {
            if draft.task(&id).is_some_and(|task| task.is_retiring()) {
                draft.end_grace_period(&id);
                if legacy::down_keeps_volumes_of_leaving_tasks(draft.state) {
                    continue;
                }
                // The task of a service that was removed before is no part of this request.
                let is_meant = draft.stack.services.contains_key(service);
                if is_meant && takes_volumes(service) {
                    draft.task_mut(&id).remove_volumes(true);
                }
                continue;
            }

            draft.retire(&id);
            if takes_volumes(service) {
                draft.task_mut(&id).remove_volumes(true);
            }
            downs.push((id.clone(), draft.task_operation(Verb::Remove, &id, "")));
        }
    }

    order_stops(draft, &downs);
    downs
}

/// Removes the anonymous volumes that former containers of these services have left. Returns their names.
fn remove_left_volumes(draft: &mut Draft<'_>, services: &BTreeSet<String>) -> BTreeSet<String> {
    let state = draft.state;
    let stack = draft.stack.name.clone();
    // A stack with a time to live takes only its own data with it.
    let since = draft.stack.data.expires_at.map_or(0, |_| draft.stack.data.expiring_since);
    for (node, name, volume) in state.anonymous_volumes(&stack) {
        if !services.contains(&volume.service) || volume.left_at < since {
            continue;
        }

        draft.records.removed_anonymous_volumes.insert((node.clone(), name.clone()));
        let mut tasks = state.slot_tasks(&stack, &volume.service, volume.slot);
        if !tasks.any(|task| task.node.as_ref() == Some(node) && task.anonymous_volume(&volume.path) == *name) {
            let cause = format!("left at {} by {}", volume.path, volume.service);
            draft.object_operation(Verb::Remove, ResourceKind::Volume, name, cause);
        }
    }
    draft.records.removed_anonymous_volumes.iter().map(|(_, name)| name.clone()).collect()
}

fn remove_networks(draft: &mut Draft<'_>, downs: &[(TaskId, OperationId)]) {
    let own = draft.state.networks.values().filter(|network| network.stack == draft.stack.name);
    let own: Vec<_> = own.map(|network| network.name.clone()).collect();
    for name in own {
        let Some(network) = draft.network(&name) else { continue };
        let staying =
            network.all_users().into_iter().filter_map(|id| draft.task(id)).filter(|task| !task.is_retiring());
        let mut users: Vec<String> = staying.map(|task| task.container_name.clone()).collect();
        users.extend(draft.state.network_holders(network, &draft.stack.name));
        if !users.is_empty() {
            draft.warn(notice::network_in_use(&name, &users.join(", ")));
            continue;
        }

        let users: BTreeSet<TaskId> = network.all_users().into_iter().cloned().collect();
        let operation = draft.object_operation(Verb::Remove, ResourceKind::Network, name.as_str(), String::new());
        for (_, down) in downs.iter().filter(|(id, _)| users.contains(id)) {
            draft.plan.order(*down, operation);
        }
    }
}

/// Returns those of these volumes that go. `is_repeated`: an earlier request has planned that already.
fn remove_volumes(
    draft: &mut Draft<'_>,
    names: &BTreeSet<String>,
    downs: &[(TaskId, OperationId)],
    is_repeated: bool,
) -> BTreeSet<String> {
    let state = draft.state;
    let mut removed = BTreeSet::new();
    for volume @ Volume { name, users, error, .. } in names.iter().filter_map(|name| state.volumes.get(name)) {
        let staying = users.iter().filter_map(|id| draft.task(id)).filter(|task| !task.is_retiring());
        let staying: Vec<String> = staying.map(|task| task.container_name.clone()).collect();
        let staying = if staying.is_empty() { state.foreign_holders(volume) } else { staying };
        if !staying.is_empty() {
            draft.warn(notice::volume_in_use(&name, &staying.join(", ")));
            continue;
        }

        removed.insert(name.clone());
        if is_repeated {
            continue;
        }

        for warning in state.volume_leftovers(name) {
            draft.warn(warning);
        }
        // Retry a removal that failed earlier.
        if !error.is_empty() {
            draft.volume_mut(name).error.clear();
        }
        let operation = draft.object_operation(Verb::Remove, ResourceKind::Volume, name, String::new());
        for (_, down) in downs.iter().filter(|(id, _)| users.contains(id)) {
            draft.plan.order(*down, operation);
        }
    }
    removed
}
