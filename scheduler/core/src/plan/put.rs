//! Creates or replaces one service. The other services and the settings of its stack stay as they are.

use std::collections::BTreeMap;
use std::sync::Arc;

use orch_spec::model::{StackSpec, UpdateOrder, VolumeSpec};
use orch_spec::swarm;

use super::draft::Draft;
use super::{Moment, Planned, kept_image, objects, revision, up};
use crate::error::{Clash, Missing, Refusal, SpecFault, Unmet};
use crate::log::command::PutService;
use crate::operation::Targets;
use crate::plan::policy::carry_policy;
use crate::state::{ObjectKind, Revision, Rollout, RolloutRules, RolloutState, ServiceSettings, State, Volume};
use crate::task::place;

pub(crate) fn plan(state: &State, request: &PutService, moment: Moment) -> Result<Planned, Refusal> {
    let PutService { stack, service: name, spec, .. } = request;
    if !state.has_versions() {
        return Err(SpecFault::Options("only a cluster takes single services".to_owned()).into());
    }
    state.check_not_restoring(stack)?;
    let previous = check_version(state, request)?;
    let mut file = state.file_of((stack, name), spec, previous);
    renew_contents(state, request, &mut file);
    if let Some(version) = state.service_version(stack, name).filter(|_| previous.is_none()) {
        let present = &state.revision(version.settings.revision).spec;
        file.services.values_mut().for_each(|it| it.keep_routed_ports(present));
    }
    let file = revision::fill_external(state, &Arc::new(file));
    let mut draft = up::start_draft(state, &file, &[], moment)?;
    draft.stack.is_implicit |= !state.stacks.contains_key(stack);
    if spec.image.is_empty() {
        return Err(SpecFault::Options(format!("service {name} has no image")).into());
    }
    place::check_constraints(name, spec)?;

    let present = draft.stack.services.get(name).cloned();
    let mut revision = revision::resolve(state, &file, name, &file.services[name])?;
    let released = state.releases.get(stack).and_then(|it| it.kept.iter().rev().find_map(|it| it.services.get(name)));
    let had_keys = |it: &Revision| !it.routes.is_empty() || it.limits_egress && !revision.limits_egress;
    if present.is_none() && released.is_some_and(|it| had_keys(state.revision(it.revision))) {
        draft.warn(format!(
            "service {name} had `x-ingress` or `x-egress` before its removal; `orch up` sets them again"
        ));
    }
    if previous.is_some() {
        draft.warnings.extend(carry_policy(state, (stack, name), &mut revision, false));
    }
    // `service update` leaves the secrets out of the digest that it makes.
    if let Some(applied) = present.as_ref().map(|it| state.revision(it.revision))
        && revision::with_new_hash(state, Revision::clone(applied)).hash == revision.hash
    {
        revision.hash.clone_from(&applied.hash);
    }
    let replicas = if spec.deploy.mode.is_global() { 1 } else { spec.replicas() };
    ensure_networks(&mut draft, &file, &revision, replicas)?;
    ensure_volumes(&mut draft, request, &file, &revision, replicas)?;

    if present.is_none() {
        check_room(&draft, name, &revision)?;
    } else if revision.spec.is_scheduled() {
        draft.warn(format!(
            "service {name} runs on its schedule, so no run begins now: wait for none (--detach), or use `orch job run`"
        ));
    }

    let image_id = match (previous, draft.stack.services.get_mut(name)) {
        (Some(previous), Some(service)) => {
            service.reject_image_for(&previous.image_id);
            previous.image_id.clone()
        }
        (_, Some(service)) if request.image_id.is_empty() => service.image_id.clone(),
        _ => {
            let mut named =
                kept_image::choose_image(&mut draft, name, &revision, request.image_id.clone(), request.force);
            if !request.force {
                named = kept_image::unless_taken_back(&mut draft, name, &revision, named);
            }
            kept_image::warn_of_repetition(&mut draft, name, &named);
            named
        }
    };
    // In Swarm every update of a job runs it again.
    let force = request.force || spec.deploy.mode.is_job();
    up::replan(&mut draft, name, revision, replicas, &image_id, force)?;
    // As in Swarm, a new service does not get the anonymous volumes that a removed one of its name has left.
    if present.is_none() && !state.slot_homes(stack, name).is_empty() {
        draft.replicas_of(name).iter().for_each(|id| draft.task_mut(id).renew_anonymous_volumes = true);
    }
    if let Some((previous, present)) = previous.zip(present) {
        let mut history = present.history;
        history.pop_if(|last| last.revision == previous.revision);
        draft.stack.services.entry(name.clone()).and_modify(|service| service.history = history);
        turn_back(&mut draft, name);
    }
    Ok(draft.finish_with(Targets::of_versions(stack, [name.clone()])))
}

/// Removes the contents of secrets and configs that are to come from their objects. As with the image, only new containers get a newer one.
fn renew_contents(state: &State, request: &PutService, file: &mut StackSpec) {
    let replaces = request.force || !request.image_id.is_empty();
    let version = state.service_version(&request.stack, &request.service);
    for (kind, objects) in [(ObjectKind::Secret, &mut file.secrets), (ObjectKind::Config, &mut file.configs)] {
        for object in objects.values_mut().filter(|it| it.external) {
            // A restored service keeps one without an object. A rollback brings back none that a user has removed, also if a newer one has
            // its name.
            let stored = state.objects(kind).get(&object.name);
            let is_removed = stored.is_none_or(|it| version.is_some_and(|version| it.created_at > version.updated_at));
            object.content.take_if(|_| if request.is_rollback { is_removed } else { replaces && stored.is_some() });
        }
    }
}

/// Refuses a request whose client has not seen the present settings. Returns the previous ones for a rollback.
fn check_version<'s>(state: &'s State, request: &PutService) -> Result<Option<&'s ServiceSettings>, Refusal> {
    let PutService { stack, service, .. } = request;
    let name = swarm::service_name(stack, service, &request.spec.labels);
    let Some(index) = request.version else { return check_free(state, request, name).map(|()| None) };
    let Some(version) = state.service_version(stack, service) else {
        return Err(Missing::Object { kind: "service", name }.into());
    };
    if version.index != index {
        return Err(Unmet::OtherVersion(format!("service {name}")).into());
    }
    let missing = || Missing::Version { stack: stack.clone(), service: service.clone() }.into();
    request.is_rollback.then(|| version.previous.as_ref().ok_or_else(missing)).transpose()
}

/// Refuses a new service whose name another one has, regardless of capitals, or that would share a stack with a service that is alone.
fn check_free(state: &State, request: &PutService, name: String) -> Result<(), Refusal> {
    let is_alone = swarm::is_alone(&request.stack, &request.service, &request.spec.labels);
    let id = format!("{}_{}", request.stack, request.service);
    if is_alone && is_name_of_stack(state, &request.stack) {
        return Err(Clash::Exists { kind: "stack", name: request.stack.clone() }.into());
    }
    for stack in state.stacks.values().filter(|it| it.removing.is_none() && !it.services.is_empty()) {
        let mut has_one_alone = false;
        for (service, record) in &stack.services {
            let labels = &state.revision(record.revision).spec.labels;
            let theirs = [swarm::service_name(&stack.name, service, labels), format!("{}_{service}", stack.name)];
            if theirs.iter().any(|it| it.eq_ignore_ascii_case(&name) || it.eq_ignore_ascii_case(&id)) {
                return Err(Clash::Exists { kind: "service", name }.into());
            }
            has_one_alone |= swarm::is_alone(&stack.name, service, labels);
        }
        if stack.name == request.stack && (is_alone || has_one_alone) {
            return Err(
                Clash::Exists { kind: if is_alone { "stack" } else { "service" }, name: stack.name.clone() }.into()
            );
        }
    }
    Ok(())
}

/// Whether a stack that may not be deployed has this name: clients are bound to it, or it has kept data and releases.
fn is_name_of_stack(state: &State, stack: &str) -> bool {
    let releases = state.releases.get(stack).filter(|it| !it.is_reset);
    let mut released = releases.and_then(|it| it.present()).into_iter().flat_map(|it| &it.services);
    let has_volumes = state.volumes.values().any(|it| it.stack == stack);
    state.security.clients.values().any(|it| it.stacks.contains(stack))
        || has_volumes
            && released.any(|(name, it)| !swarm::is_alone(stack, name, &state.revision(it.revision).spec.labels))
}

fn ensure_networks(draft: &mut Draft<'_>, file: &StackSpec, revision: &Revision, replicas: u32) -> Result<(), Refusal> {
    for (key, name) in &revision.networks {
        // The planner of `up` would take this file for the whole stack, and release the fixed addresses of the other services.
        if file.networks.get(key).is_some_and(|it| it.external) {
            objects::require_network(draft, key, name)?;
        } else {
            let endpoints = [(name.clone(), replicas as usize)].into();
            objects::ensure_networks(draft, file, &[(key.clone(), name.clone())].into(), &endpoints)?;
        }
    }
    Ok(())
}

/// As in Swarm, a volume that exists is used as it is, whichever stack it belongs to.
fn ensure_volumes(
    draft: &mut Draft<'_>,
    request: &PutService,
    file: &StackSpec,
    revision: &Revision,
    replicas: u32,
) -> Result<(), Refusal> {
    let state = draft.state;
    for (key, name) in &revision.volumes {
        let wanted = request.volumes.get(name);
        if let Some(volume) = state.volumes.get(name) {
            if volume.removing {
                return Err(SpecFault::Options(format!("volume {name} is being removed")).into());
            }
            if wanted.is_some_and(|it| !it.driver_opts.is_empty() && it.driver_opts != volume.driver_opts) {
                draft.warn(format!("volume {name} exists, and keeps the options that it was created with"));
            }
        }
        let is_on_node =
            |it: &VolumeSpec| it.external && it.driver_opts.is_empty() && state.stamps(name).next().is_some();
        let new = wanted.filter(|it| !state.volumes.contains_key(name) && !is_on_node(it));
        let volume = new.map_or_else(|| file.volumes[key].clone(), |it| VolumeSpec { external: false, ..it.clone() });
        let one =
            StackSpec { name: file.name.clone(), volumes: [(key.clone(), volume)].into(), ..StackSpec::default() };
        objects::ensure_volumes(draft, &one, &BTreeMap::from([(key.clone(), name.clone())]))?;
        if new.is_some_and(|it| it.external) {
            let volume = draft.volume_mut(name);
            (volume.stack, volume.key) = (String::new(), name.clone());
        }
        if replicas > 1 && draft.volume(name).is_some_and(|it| it.driver_opts.is_empty()) {
            draft.warn_once(format!(
                "all replicas run on the node of volume {name}; in Swarm each node has a volume of its own"
            ));
        }
    }
    Ok(())
}

/// Refuses a new service that needs a volume of its own on each node, as Swarm has them. Its tasks would wait indefinitely, and
/// `docker stack deploy` shows no warning of a creation.
fn check_room(draft: &Draft<'_>, service: &str, revision: &Revision) -> Result<(), SpecFault> {
    let (state, spec) = (draft.state, &revision.spec);
    let suitable = state.nodes.iter().filter(|(id, node)| place::meets(state, spec, id, node));
    let suitable = Vec::from_iter(suitable.map(|(id, _)| id));
    let volumes = revision.volumes.values().filter_map(|name| draft.volume(name));
    for Volume { name, pinned, .. } in volumes.filter(|it| it.driver_opts.is_empty() && !spec.deploy.mode.is_global()) {
        let limit = spec.deploy.placement.max_replicas_per_node;
        let why = match pinned {
            _ if suitable.len() > 1 && (1..spec.replicas()).contains(&limit) => {
                "has one place, so its replicas cannot spread; a global service has a volume on each node".to_owned()
            }
            Some(home) if !suitable.is_empty() && !suitable.contains(&home) => format!(
                "is on {}, which its placement excludes; `orch volume mv {name} {}` moves it, or give the service a volume of its own",
                state.hostname(home),
                state.hostname(suitable[0])
            ),
            _ => continue,
        };
        return Err(SpecFault::Options(format!("service {service}: volume {name} {why}")));
    }
    Ok(())
}

/// Makes the planned update a rollback. Without one, the rollback is complete.
fn turn_back(draft: &mut Draft<'_>, name: &str) {
    let (state, now_ms) = (draft.state, draft.moment.now_ms);
    let spec = &draft.revision(draft.stack.services[name].revision).spec;
    let mut rules = RolloutRules::new(spec.deploy.rollback_config.as_ref());
    if super::has_anonymous_volumes(state, &draft.stack.name, name, spec) {
        rules.order = UpdateOrder::StopFirst;
    }
    let generation = draft.stack.services[name].generation;
    let has_outdated = draft.tasks_of(name).iter().any(|task| task.is_replica() && task.generation < generation);
    let Some(service) = draft.stack.services.get_mut(name) else { return };
    let new = Rollout {
        begun: state.index,
        started_at: now_ms,
        message: "requested".to_owned(),
        asked: true,
        rules,
        ..Rollout::default()
    };
    service.rollout = Some(match service.rollout.take() {
        Some(planned) if planned.begun == state.index => Rollout {
            state: RolloutState::RollingBack,
            total: planned.total,
            done: planned.done,
            recreated: planned.recreated,
            ..new
        },
        // Only labels or the number of replicas go back.
        Some(running) if running.state.is_active() && has_outdated => running,
        _ => Rollout { state: RolloutState::RolledBack, finished_at: Some(now_ms), ..new },
    });
}
