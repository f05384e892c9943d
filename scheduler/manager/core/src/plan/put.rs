//! Creates or replaces one service. The other services and the settings of its stack stay as they are.

mod legacy;

use std::collections::BTreeMap;
use std::sync::Arc;

use orch_notice as notice;
use orch_spec::model::{StackSpec, VolumeSpec};
use orch_spec::swarm;

use super::draft::Draft;
use super::{Moment, Planned, kept_image, objects, revision, up};
use crate::answer::Targets;
use crate::error::{Clash, Missing, Refusal, SpecFault, Unmet};
use crate::log::command::PutService;
use crate::state::{ObjectKind, Revision, ServiceRef, ServiceSettings, State, Volume};
use crate::task::place;

/// Refuses a request whose client has not seen the present settings.
pub(super) fn check(state: &State, request: &PutService) -> Result<(), Refusal> {
    let PutService { stack, service, .. } = request;
    if legacy::takes_no_single_services(state) || !state.is_cluster() {
        return Err(SpecFault::Options("only a cluster takes single services".to_owned()).into());
    }
    state.check_not_restoring(stack)?;

    let name = swarm::service_name(stack, service, &request.spec.labels);
    let Some(index) = request.version else { return check_free(state, request, name) };
    let Some(version) = state.service_version(stack, service) else {
        return Err(Missing::Object { kind: "service", name }.into());
    };
    if version.index != index {
        return Err(Unmet::OtherVersion(format!("service {name}")).into());
    }
    Ok(())
}

pub(super) fn plan(state: &State, request: &PutService, moment: Moment) -> Result<Planned, Refusal> {
    let mut write = Write::new(state, request, None, moment)?;
    write.prepare()?;
    let image_id = write.choose_image();
    write.replan(&image_id)?;
    Ok(write.finish())
}

/// The plan of a write, step by step.
pub(super) struct Write<'s> {
    request: &'s PutService,
    /// A stack file that has only this service.
    file: Arc<StackSpec>,
    is_new: bool,
    pub(super) draft: Draft<'s>,
    /// The specification that the service gets.
    pub(super) revision: Revision,
}

impl<'s> Write<'s> {
    /// Resolves the written service. `previous`: the settings that a rollback returns to.
    pub(super) fn new(
        state: &'s State,
        request: &'s PutService,
        previous: Option<&ServiceSettings>,
        moment: Moment,
    ) -> Result<Self, Refusal> {
        let PutService { stack, service: name, spec, .. } = request;
        let mut file = state.file_of(ServiceRef { stack, name }, spec, previous);
        renew_contents(state, request, &mut file);
        if previous.is_none()
            && let Some(version) = state.service_version(stack, name)
        {
            for service in file.services.values_mut() {
                service.keep_routed_ports(&state.revision(version.settings.revision).spec);
            }
        }
        let file = revision::fill_external(state, &Arc::new(file));

        let mut draft = up::start_draft(state, &file, (&[], None), moment)?;
        draft.stack.is_implicit |= !state.stacks.contains_key(stack);
        if spec.image.is_empty() {
            return Err(SpecFault::Options(format!("service {name} has no image")).into());
        }
        place::check_constraints(name, spec)?;

        let revision = revision::resolve(state, &file, name, &file.services[name])?;
        let is_new = !draft.stack.services.contains_key(name);
        if is_new {
            warn_of_lost_routes(&mut draft, name, &revision);
        }
        Ok(Self { request, file, is_new, draft, revision })
    }

    fn replicas(&self) -> u32 {
        if self.request.spec.deploy.mode.is_global() { 1 } else { self.request.spec.replicas() }
    }

    /// Plans the networks and volumes of the service.
    pub(super) fn prepare(&mut self) -> Result<(), Refusal> {
        let state = self.draft.state;
        let name = &self.request.service;
        // `service update` leaves the secrets out of the digest that it makes.
        if let Some(applied) = self.draft.stack.services.get(name).map(|service| state.revision(service.revision))
            && revision::with_new_hash(state, Revision::clone(applied)).hash == self.revision.hash
        {
            self.revision.hash.clone_from(&applied.hash);
        }

        let replicas = self.replicas();
        ensure_networks(&mut self.draft, &self.file, &self.revision, replicas)?;
        ensure_volumes(&mut self.draft, self.request, &self.file, &self.revision, replicas)?;

        if self.is_new {
            check_room(&self.draft, name, &self.revision)?;
        } else if self.revision.spec.is_scheduled() {
            self.draft.warn(notice::scheduled_job_not_run(&name));
        }
        Ok(())
    }

    fn choose_image(&mut self) -> String {
        let PutService { service: name, image_id, force, .. } = self.request;
        let draft = &mut self.draft;
        if image_id.is_empty()
            && let Some(service) = draft.stack.services.get(name)
        {
            return service.image_id.clone();
        }

        let mut named = kept_image::choose_image(draft, name, &self.revision, image_id.clone(), *force);
        if !force {
            named = kept_image::unless_taken_back(draft, name, &self.revision, named);
        }
        kept_image::warn_of_repetition(draft, name, &self.revision, &named);
        named
    }

    /// Plans the tasks of the service.
    pub(super) fn replan(&mut self, image_id: &str) -> Result<(), Refusal> {
        let PutService { stack, service: name, spec, force, .. } = self.request;
        // In Swarm every update of a job runs it again.
        let force = *force || spec.deploy.mode.is_job();
        let replicas = self.replicas();
        up::replan(&mut self.draft, name, self.revision.clone(), replicas, image_id, force)?;

        // As in Swarm, a new service does not get the anonymous volumes that a removed one of its name has left.
        if self.is_new && !self.draft.state.slot_homes(stack, name).is_empty() {
            for id in self.draft.replicas_of(name) {
                self.draft.task_mut(&id).renew_volumes();
            }
        }
        Ok(())
    }

    pub(super) fn finish(self) -> Planned {
        self.draft.finish_with(Targets::of_versions(&self.request.stack, [self.request.service.clone()]))
    }
}

/// Warns if a new service lacks the routes of a removed one of its name.
fn warn_of_lost_routes(draft: &mut Draft<'_>, name: &str, revision: &Revision) {
    let state = draft.state;
    let Some(releases) = state.releases.get(&draft.stack.name) else { return };
    let Some(released) = releases.kept.iter().rev().find_map(|release| release.services.get(name)) else { return };

    let removed = state.revision(released.revision);
    if legacy::planner_warns(state) {
        draft.warnings.extend(legacy::lost_keys(name, removed, revision));
        return;
    }

    if !removed.routes.is_empty() {
        draft.warn(notice::routes_not_written(&name));
    }
}

/// Removes the contents of secrets and configs that are to come from their objects. As with the image, only new containers get a newer one.
fn renew_contents(state: &State, request: &PutService, file: &mut StackSpec) {
    let replaces = request.force || !request.image_id.is_empty();
    let version = state.service_version(&request.stack, &request.service);
    for (kind, objects) in [(ObjectKind::Secret, &mut file.secrets), (ObjectKind::Config, &mut file.configs)] {
        for object in objects.values_mut().filter(|object| object.external) {
            // A restored service keeps one without an object. A rollback brings back none that a user has removed, also if a newer one has
            // its name.
            let stored = state.objects(kind).get(&object.name);
            let is_removed =
                stored.is_none_or(|stored| version.is_some_and(|version| stored.created_at > version.updated_at));
            let is_renewed = if request.is_rollback { is_removed } else { replaces && stored.is_some() };
            if is_renewed {
                object.content = None;
            }
        }
    }
}

/// Refuses a new service whose name another one has, regardless of capitals, or that would share a stack with a service that is alone.
fn check_free(state: &State, request: &PutService, name: String) -> Result<(), Refusal> {
    let is_alone = swarm::is_alone(&request.stack, &request.service, &request.spec.labels);
    let id = format!("{}_{}", request.stack, request.service);
    if is_alone && is_name_of_stack(state, &request.stack) {
        return Err(Clash::Exists { kind: "stack", name: request.stack.clone() }.into());
    }

    for stack in state.stacks.values().filter(|stack| stack.removing.is_none() && !stack.services.is_empty()) {
        let mut has_one_alone = false;
        for (service, record) in &stack.services {
            let labels = &state.revision(record.revision).spec.labels;
            let theirs = [swarm::service_name(&stack.name, service, labels), format!("{}_{service}", stack.name)];
            if theirs.iter().any(|other| other.eq_ignore_ascii_case(&name) || other.eq_ignore_ascii_case(&id)) {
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
    if state.security.clients.values().any(|client| client.stacks.contains(stack)) {
        return true;
    }
    if !state.volumes.values().any(|volume| volume.stack == stack) {
        return false;
    }

    let releases = state.releases.get(stack).filter(|releases| !releases.is_reset);
    let Some(release) = releases.and_then(|releases| releases.present()) else { return false };
    release
        .services
        .iter()
        .any(|(name, version)| !swarm::is_alone(stack, name, &state.revision(version.revision).spec.labels))
}

fn ensure_networks(draft: &mut Draft<'_>, file: &StackSpec, revision: &Revision, replicas: u32) -> Result<(), Refusal> {
    for (key, name) in &revision.networks {
        // The planner of `up` would take this file for the whole stack, and release the fixed addresses of the other services.
        if file.networks.get(key).is_some_and(|network| network.external) {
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
            if wanted.is_some_and(|wanted| !wanted.driver_opts.is_empty() && wanted.driver_opts != volume.driver_opts) {
                draft.warn(notice::volume_options_kept(&name));
            }
        }

        let new = wanted.filter(|wanted| must_be_created(state, name, wanted));
        let volume = match new {
            Some(new) => VolumeSpec { external: false, ..new.clone() },
            None => file.volumes[key].clone(),
        };
        let one =
            StackSpec { name: file.name.clone(), volumes: [(key.clone(), volume)].into(), ..StackSpec::default() };
        objects::ensure_volumes(draft, &one, &BTreeMap::from([(key.clone(), name.clone())]))?;

        if new.is_some_and(|new| new.external) {
            let volume = draft.volume_mut(name);
            volume.stack.clear();
            volume.key.clone_from(name);
        }
        legacy::warn_of_shared_volume(draft, name, replicas);
    }
    Ok(())
}

/// Whether a volume that the request describes has no record, and is not on a node already.
fn must_be_created(state: &State, name: &str, wanted: &VolumeSpec) -> bool {
    let is_on_node = wanted.external && wanted.driver_opts.is_empty() && state.stamps(name).next().is_some();
    !state.volumes.contains_key(name) && !is_on_node
}

/// Refuses a new service that needs a volume of its own on each node, as Swarm has them. Its tasks would wait indefinitely, and
/// `docker stack deploy` shows no warning of a creation.
fn check_room(draft: &Draft<'_>, service: &str, revision: &Revision) -> Result<(), SpecFault> {
    let state = draft.state;
    let spec = &revision.spec;
    let suitable = state.nodes.iter().filter(|(id, node)| place::meets(state, spec, id, node));
    let suitable: Vec<_> = suitable.map(|(id, _)| id).collect();

    let volumes = revision.volumes.values().filter_map(|name| draft.volume(name));
    for Volume { name, pinned, .. } in
        volumes.filter(|volume| volume.driver_opts.is_empty() && !spec.deploy.mode.is_global())
    {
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
