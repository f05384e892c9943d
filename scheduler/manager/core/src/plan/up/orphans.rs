//! What a stack has and its file lacks: services, and the exited containers of `run`.

use std::collections::BTreeSet;

use orch_notice as notice;
use orch_spec::id::TaskId;
use orch_spec::model::{ServiceSpec, StackSpec};
use orch_spec::task::TaskState;

use super::{legacy, needs};
use crate::plan::draft::Draft;
use crate::plan::{Verb, order};

/// Services that are no longer in the file: reported, and removed on request.
pub(crate) fn orphans(draft: &mut Draft<'_>, spec: &StackSpec, remove: bool) {
    let mut left = Vec::new();
    let mut downs = Vec::new();
    for name in orphan_names(draft, spec) {
        let replicas = draft.replicas_of(&name);
        for id in &replicas {
            if remove {
                draft.retire(id);
                let operation = draft.task_operation(Verb::Remove, id, "its service is no longer in the file");
                downs.push((id.clone(), operation));
            } else if let Some(task) = draft.task(id) {
                left.push(task.container_name.clone());
            }
        }

        if replicas.is_empty() || remove {
            draft.stack.services.remove(&name);
        } else if let Some(service) = draft.stack.services.get_mut(&name) {
            service.orphan = true;
        }
    }
    order::order_stops(draft, &downs);

    if !left.is_empty() && !draft.ignores_orphans {
        let list = left.join(", ");
        draft.warn(notice::orphans(&list));
    }
    exited_one_offs(draft, remove);

    for (name, service) in &mut draft.stack.services {
        let of_file = service.job(name).unwrap_or(name);
        if spec.services.contains_key(of_file) {
            service.orphan = false;
        }
    }
}

/// The services of the stack that its file no longer has.
pub(super) fn orphan_names(draft: &Draft<'_>, spec: &StackSpec) -> Vec<String> {
    let logins = if draft.is_way_back() { login_services(draft, spec) } else { BTreeSet::new() };

    let mut names = Vec::new();
    for (name, service) in &draft.stack.services {
        // Runs stay as long as their job.
        let of_file = service.job(name).unwrap_or(name).to_owned();
        let stays = spec.services.contains_key(&of_file)
            || spec.inactive_services.contains(&of_file)
            || logins.contains(&of_file);
        if !stays {
            names.push(name.clone());
        }
    }
    names
}

/// The services that `forward_auth` of the file's services asks, and what they need. A way back keeps that key, so it must keep them.
fn login_services(draft: &Draft<'_>, spec: &StackSpec) -> BTreeSet<String> {
    let services = &draft.stack.services;
    // Before the services are planned, it is open which of the present routes they will keep.
    let is_planned = spec.services.keys().all(|name| services.contains_key(name));

    let mut unseen: Vec<&str> = Vec::new();
    for (name, service) in services {
        if is_planned && !spec.services.contains_key(name) {
            continue;
        }
        for auth in draft.revision(service.revision).routes.iter().filter_map(|route| route.forward_auth.as_ref()) {
            let (stack, login) = auth.target(&spec.name);
            if stack == spec.name {
                unseen.push(login);
            }
        }
    }

    let mut found = BTreeSet::new();
    while let Some(name) = unseen.pop() {
        if found.insert(name.to_owned())
            && let Some(service) = services.get(name)
        {
            unseen.extend(needs(&draft.revision(service.revision).spec).map(|(needed, _)| needed));
        }
    }
    found
}

/// Containers of `run` that have exited: reported, and removed on request.
fn exited_one_offs(draft: &mut Draft<'_>, remove: bool) {
    if legacy::ignores_exited_one_offs(draft.state) {
        return;
    }
    // A reset keeps the containers of `run`.
    if draft.is_reset() {
        return;
    }

    let mut ids: Vec<TaskId> = Vec::new();
    let mut names = Vec::new();
    for task in draft.state.stack_tasks(&draft.stack.name).filter_map(|task| draft.task(&task.id)) {
        if task.one_off && !task.remove_ended && !task.is_retiring() && task.status.state == TaskState::Exited {
            ids.push(task.id.clone());
            names.push(task.container_name.clone());
        }
    }

    if remove {
        for id in &ids {
            draft.retire(id);
            draft.task_operation(Verb::Remove, id, "its command has exited");
        }
    } else if !ids.is_empty() && !draft.ignores_orphans {
        draft.warn(notice::exited_one_offs(&names.join(", ")));
    }
}

/// Whether the orphans must go first: a renamed service takes over the name, the addresses and the ports of its former container.
pub(super) fn may_succeed_orphan(draft: &Draft<'_>, spec: &StackSpec) -> bool {
    if legacy::removes_orphans_last(draft.state) {
        return false;
    }

    orphan_frees_ports(draft, spec) || spec.services.values().any(has_fixed_identity)
}

fn orphan_frees_ports(draft: &Draft<'_>, spec: &StackSpec) -> bool {
    if legacy::orphans_keep_ports(draft.state) {
        return false;
    }

    draft
        .stack
        .services
        .iter()
        .any(|(name, service)| !service.mesh_ports.is_empty() && !spec.services.contains_key(name))
}

fn has_fixed_identity(spec: &ServiceSpec) -> bool {
    let mut attachments = spec.networks.values();
    spec.container_name.is_some()
        || attachments.any(|attachment| attachment.ipv4_address.or(attachment.ipv6_address).is_some())
}
