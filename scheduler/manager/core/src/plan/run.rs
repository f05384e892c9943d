//! `run`: create a one-off task and start its dependencies.

mod legacy;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use orch_notice as notice;
use orch_spec::id::TaskId;
use orch_spec::model::{PublishMode, ServiceSpec, StackSpec};
use orch_spec::task::DesiredTask;

use super::draft::Draft;
use super::order::order_task;
use super::task::{self, Blueprint, Succession};
use super::up::{self, Selection};
use super::{Moment, Planned, Verb, objects, revision, stack_data};
use crate::answer::Targets;
use crate::error::{Clash, Missing, Refusal, SpecFault};
use crate::log::command::{RunOneOff, UpOptions};
use crate::state::{Revision, State, identity};

/// Digits in a generated container name, so that two runs of one service do not collide.
const ONE_OFF_NAME_DIGITS: usize = 12;

pub(crate) fn plan(state: &State, request: &RunOneOff, moment: Moment) -> Result<Planned, Refusal> {
    let spec = match &request.spec {
        Some(spec) => revision::fill_external(state, spec),
        None => Arc::new(applied(state, request)?),
    };
    if spec.name != request.stack {
        let text = format!("the file defines stack {}, not {}", spec.name, request.stack);
        return Err(SpecFault::Options(text).into());
    }
    super::job_run::check_manual_run(&request.service, &request.one_off)?;

    let mut draft = up::start_draft(state, &spec, (&request.files, None), moment)?;
    stack_data::keep_settings(&mut draft);
    draft.ignores_orphans = request.ignore_orphans;

    let selection = up::select(&mut draft, &spec, std::slice::from_ref(&request.service), request.no_deps)?;
    let needed: BTreeSet<String> = selection.all.into_iter().filter(|name| *name != request.service).collect();
    if request.spec.is_some() {
        draft.records.note_sent_secrets_except(&spec, &request.unread_secrets);
        let selection = Selection { chosen: needed.clone(), all: needed, is_of_up: false };
        // Running services are not changed: a one-off is no reason to replace a database.
        let options = UpOptions { no_recreate: true, ..UpOptions::default() };
        up::guard_renames(&mut draft, &spec, request.remove_orphans)?;
        up::bring_up(&mut draft, &spec, &request.images, &options, &selection)?;
        up::orphans(&mut draft, &spec, request.remove_orphans);
    }

    let request = &RunOneOff { one_off: with_own_ports(&mut draft, request), ..request.clone() };
    let id = add(&mut draft, &spec, request)?;
    task::check_ports(&mut draft)?;

    let tasks = draft.task(&id).map(|task| (id.clone(), task.container_name.clone())).into_iter().collect();
    let mut planned = draft.finish_with(Targets { tasks, ..Targets::of_services(&request.stack, []) });
    planned.answer.task = Some(id);
    Ok(planned)
}

/// Only a service has ports on every node. A one-off publishes its ports on its own node, unless its service has them there.
fn with_own_ports(draft: &mut Draft<'_>, request: &RunOneOff) -> Arc<ServiceSpec> {
    let mut spec = request.one_off.clone();
    if spec.ports.is_empty() || !draft.state.has_overlay() || legacy::one_off_publishes_no_ports(draft.state) {
        return spec;
    }

    let taken =
        draft.stack.services.get(&request.service).map(|service| service.mesh_ports.clone()).unwrap_or_default();
    for port in Arc::make_mut(&mut spec).ports.iter_mut().filter(|port| port.mode == PublishMode::Ingress) {
        let number = port.published.map(|range| range.start);
        let protocol = port.protocol.to_string();
        match taken.iter().find(|mesh| Some(mesh.published) == number && mesh.protocol == protocol) {
            Some(mesh) => draft.warn(notice::port_leads_to_service(&mesh.published, &request.service)),
            None => port.mode = PublishMode::Host,
        }
    }
    spec
}

/// The applied stack, as far as it is stored.
fn applied(state: &State, request: &RunOneOff) -> Result<StackSpec, Refusal> {
    let Some(stack) = state.stacks.get(&request.stack) else {
        return Err(Missing::Stack(request.stack.clone()).into());
    };
    let services =
        stack.services.iter().map(|(name, service)| (name.clone(), (*state.revision(service.revision).spec).clone()));
    Ok(StackSpec {
        name: request.stack.clone(),
        services: services.collect(),
        copy: stack.data.copy.clone(),
        ..StackSpec::default()
    })
}

/// The specification of the one-off. With a stack file, this also plans its networks and volumes.
fn resolve(draft: &mut Draft<'_>, spec: &StackSpec, request: &RunOneOff) -> Result<Revision, Refusal> {
    if request.spec.is_none()
        && let Some(service) = draft.stack.services.get(&request.service)
    {
        // The service's names and files are already resolved.
        let applied = draft.revision(service.revision);
        return Ok(Revision { spec: Arc::clone(&request.one_off), ..Revision::clone(applied) });
    }

    let one_off = without_live_keys(draft.state, &request.one_off);
    let resolved = revision::resolve(draft.state, spec, &request.service, &one_off)?;
    objects::ensure_networks(draft, spec, &resolved.networks, &BTreeMap::new())?;
    objects::ensure_volumes(draft, spec, &resolved.volumes)?;
    Ok(resolved)
}

/// A one-off gets neither requests nor updates, and may have other ports than its service.
fn without_live_keys(state: &State, spec: &ServiceSpec) -> ServiceSpec {
    let mut spec = spec.clone();
    if legacy::one_off_keeps_live_keys(state) {
        return spec;
    }

    spec.extensions.retain(|key, _| ![orch_spec::ingress::KEY, orch_spec::auto_update::KEY].contains(&key.as_str()));
    spec
}

/// The image that the request names, unless an automatic update of the service has replaced or rejected that.
fn image_id(draft: &Draft<'_>, request: &RunOneOff) -> String {
    let named = request.images.get(&request.one_off.image).cloned().unwrap_or_default();
    let Some(service) = draft.stack.services.get(&request.service) else { return named };
    let Some(updates) = &service.auto_updates else { return named };

    let is_stale = updates.is_rejected(&named) || updates.replaced.as_ref() == Some(&named);
    if is_stale { service.image_id.clone() } else { named }
}

fn container_name(draft: &Draft<'_>, stack: &str, request: &RunOneOff) -> Result<String, Clash> {
    if let Some(name) = &request.container_name {
        if draft.task_named(name).is_some() {
            return Err(Clash::Exists { kind: "container", name: name.clone() });
        }
        return Ok(name.clone());
    }

    let id = identity::task_id(&draft.state.cluster, draft.moment.nonce, u64::MAX);
    let digits = id.as_str().get(..ONE_OFF_NAME_DIGITS).unwrap_or_default();
    Ok(format!("{stack}-{}-run-{digits}", request.service))
}

/// Whether the managers remove the container when it has exited, even if its client is gone.
fn removes_ended(state: &State, request: &RunOneOff) -> bool {
    if legacy::client_removes_one_off(state) {
        return false;
    }

    request.remove_ended
}

fn add(draft: &mut Draft<'_>, spec: &StackSpec, request: &RunOneOff) -> Result<TaskId, Refusal> {
    let resolved = resolve(draft, spec, request)?;
    let container_name = Some(container_name(draft, &spec.name, request)?);
    let image_id = image_id(draft, request);

    let revision = draft.intern(resolved, None);
    let blueprint = Blueprint {
        service: &request.service,
        slot: 0,
        one_off: true,
        revision,
        image_id: &image_id,
        generation: 0,
        replaces: None,
        succession: Succession::After,
        bound: None,
        container_name,
        desired: if request.start { DesiredTask::Running } else { DesiredTask::Created },
        ungated: request.no_deps,
        renew_anonymous_volumes: false,
    };
    let id = task::add(draft, blueprint)?;

    let remove_ended = removes_ended(draft.state, request);
    let task = draft.task_mut(&id);
    task.use_aliases = request.use_aliases;
    task.remove_ended = remove_ended;

    let operation = draft.task_operation(Verb::Create, &id, "one-off");
    order_task(draft, &id, operation);
    Ok(id)
}
