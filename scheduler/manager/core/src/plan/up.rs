//! `up`: apply a stack file.

mod defined_names;
mod legacy;
mod one_service;
mod origin;
mod orphans;
mod renames;

use std::collections::{BTreeMap, BTreeSet};

use orch_notice as notice;
use orch_spec::id::NetworkName;
use orch_spec::model::{NetworkMode, ServiceSpec, StackSpec};
use orch_spec::{schedule, swarm};

pub(super) use self::one_service::replan;
pub(crate) use self::one_service::{plan_files, plan_service};
use self::orphans::may_succeed_orphan;
pub(crate) use self::orphans::orphans;
pub(crate) use self::renames::guard_renames;
use super::desired::{DesiredService, Version};
use super::draft::{Draft, Stated};
use super::effect::have_same_containers;
use super::kept_version::kept_version;
use super::replicas::{self, Cascade};
use super::stack_data::Restored;
use super::{Moment, Planned, Verb, diff, kept_image, left_behind, objects, publish, revision, stack_data, task};
use crate::answer::Targets;
use crate::error::{Clash, Missing, Refusal, SpecFault};
use crate::log::command::{ApplyStack, UpOptions};
use crate::plan::policy::carry_policy;
use crate::state::{Revision, RevisionId, Service, ServiceRef, State};
use crate::task::dependency::{self, namespace_services};
use crate::task::restart;

/// More containers would not fit into the largest network either.
const MAX_STACK_TASKS: u64 = 50_000;

pub(crate) fn plan(state: &State, request: &ApplyStack, moment: Moment) -> Result<Planned, Refusal> {
    check_not_hidden(state, &request.spec)?;
    let mut planned = plan_up_or_restore(state, request, None, moment)?;
    if let Some(stack) = &mut planned.records.stack {
        stack.is_implicit = false;
    }
    Ok(planned)
}

pub(crate) fn plan_up_or_restore(
    state: &State,
    request: &ApplyStack,
    restored: Option<&Restored<'_>>,
    moment: Moment,
) -> Result<Planned, Refusal> {
    let spec = revision::fill_external(state, &request.spec);
    state.check_not_restoring(&spec.name)?;

    // A restore comes from no checkout, so the stack keeps its repository.
    let is_restore = restored.is_some_and(|restored| restored.replaces_data);
    let mut draft = start_draft(state, &spec, (&request.files, (!is_restore).then_some(&request.options)), moment)?;
    if let Some(restored) = restored {
        stack_data::begin_restore(&mut draft, &spec, restored);
    }
    if request.options.refuse_consequences {
        draft.records.audience = super::Audience::Pipeline;
    }
    draft.timeout = request.options.timeout;
    draft.ignores_orphans = request.options.ignore_orphans;
    draft.replaced_binds.clone_from(&request.options.replaced_binds);

    check_options(&spec, &request.options)?;
    if request.options.rollback && request.options.renew_anonymous_volumes {
        draft.warn(notice::rollback_lacks_renewed_volumes());
    }

    let selection = select(&mut draft, &spec, &request.options.services, request.options.no_deps)?;
    for job in &request.options.services {
        if !spec.services[job].has_triggers() || request.options.incidental {
            continue;
        }
        draft.warn(notice::job_not_run_by_up(&job));
    }

    if request.options.remove_orphans && may_succeed_orphan(&draft, &spec) {
        orphans(&mut draft, &spec, true);
    }
    guard_renames(&mut draft, &spec, request.options.remove_orphans)?;
    bring_up(&mut draft, &spec, &request.images, &request.options, &selection)?;
    // The `run` that follows names them.
    draft.ignores_orphans |= request.options.incidental;
    orphans(&mut draft, &spec, request.options.remove_orphans);

    stack_data::complete_jobs(&mut draft);
    stack_data::record_settings(&mut draft, &spec, &request.options)?;
    task::check_ports(&mut draft)?;

    note_stated(&mut draft, request, &selection, restored.is_none());
    let targets = targets(&draft, &spec.name, selection);
    Ok(draft.finish_with(targets))
}

/// What the client of an `up` waits for.
fn targets(draft: &Draft<'_>, stack: &str, selection: Selection) -> Targets {
    let mut targets = Targets::of_versions(stack, selection.all);
    if legacy::judges_unstarted_services(draft.state) {
        return targets;
    }

    targets.services.retain(|name| !stack_data::keeps_its_result(draft, name));
    targets
}

fn note_stated(draft: &mut Draft<'_>, request: &ApplyStack, selection: &Selection, is_file: bool) {
    if is_file {
        draft.records.note_sent_secrets_except(&request.spec, &request.options.unread_secrets);
    }
    if !request.options.incidental {
        let is_whole = request.options.services.is_empty();
        draft.records.stated = Some(Stated { services: selection.all.clone(), is_whole, is_file });
    }
}

/// Refuses a stack file that would take a service without a stack for its orphan, only because of its name.
fn check_not_hidden(state: &State, file: &StackSpec) -> Result<(), Clash> {
    let Some(stack) = state.stacks.get(&file.name).filter(|stack| stack.is_implicit) else { return Ok(()) };

    for (name, service) in &stack.services {
        let is_alone = swarm::is_alone(&file.name, name, &state.revision(service.revision).spec.labels);
        if is_alone && !file.services.contains_key(name) {
            return Err(Clash::Exists { kind: "service", name: name.clone() });
        }
    }
    Ok(())
}

/// Starts a draft for the stack of a file.
pub(crate) fn start_draft<'s>(
    state: &'s State,
    spec: &StackSpec,
    (files, options): (&[String], Option<&UpOptions>),
    moment: Moment,
) -> Result<Draft<'s>, Refusal> {
    if !is_stack_name(&spec.name) {
        return Err(SpecFault::Name { kind: "stack", name: spec.name.clone() }.into());
    }
    if let Some(name) = spec.services.keys().find(|name| !objects::is_name(name)) {
        return Err(SpecFault::Name { kind: "service", name: name.clone() }.into());
    }

    let mut draft = Draft::new(state, &spec.name, moment);
    if draft.stack.removing.is_some() {
        return Err(Refusal::Busy { stack: spec.name.clone() });
    }
    stack_data::record_copy(&mut draft, spec)?;
    for name in spec.services.keys() {
        if draft.stack.services.get(name).is_some_and(|service| service.job(name).is_some()) {
            return Err(Clash::Exists { kind: "run of a job", name: name.clone() }.into());
        }
    }

    if !files.is_empty() {
        origin::record(&mut draft, spec, files, options);
        draft.stack.defined_names = defined_names::of(draft.state, spec);
    }
    Ok(draft)
}

/// Lower-case letters, digits, `-`, `_`; begins with a letter or digit (Compose specification, "name").
fn is_stack_name(name: &str) -> bool {
    let inner = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit() || matches!(letter, '-' | '_');
    objects::is_name(name) && name.chars().all(inner)
}

fn check_options(spec: &StackSpec, options: &UpOptions) -> Result<(), Refusal> {
    if options.no_recreate && (options.force_recreate || options.always_recreate_deps) {
        let text = "no_recreate cannot be combined with force_recreate or always_recreate_deps";
        return Err(SpecFault::Options(text.to_owned()).into());
    }
    for service in options.scale.keys() {
        check_service(spec, service)?;
    }

    let total: u64 = spec.services.iter().map(|(name, spec)| u64::from(replica_count(options, name, spec))).sum();
    if total > MAX_STACK_TASKS {
        let text = format!("stack {} has {total} containers; the limit is {MAX_STACK_TASKS}", spec.name);
        return Err(SpecFault::Options(text).into());
    }
    Ok(())
}

fn check_service(spec: &StackSpec, service: &str) -> Result<(), Refusal> {
    if spec.services.contains_key(service) {
        return Ok(());
    }
    let has = spec.services.keys().cloned().collect();
    Err(Missing::Service { stack: spec.name.clone(), service: service.to_owned(), has }.into())
}

fn replica_count(options: &UpOptions, name: &str, spec: &ServiceSpec) -> u32 {
    match options.scale.get(name) {
        Some(replicas) => *replicas,
        // One task per node: on a single host, one.
        None if spec.deploy.mode.is_global() => 1,
        None => spec.replicas(),
    }
}

/// The services of a plan.
pub(crate) struct Selection {
    /// The requested services.
    pub(crate) chosen: BTreeSet<String>,
    /// The requested services and their dependencies.
    pub(crate) all: BTreeSet<String>,
    /// The stack also gets the settings of the file; `run` leaves them.
    pub(crate) is_of_up: bool,
}

/// Selects the requested services (none = all) and their dependencies.
pub(crate) fn select(
    draft: &mut Draft<'_>,
    spec: &StackSpec,
    services: &[String],
    no_deps: bool,
) -> Result<Selection, Refusal> {
    for service in services {
        check_service(spec, service)?;
    }

    let chosen: BTreeSet<String> =
        if services.is_empty() { spec.services.keys().cloned().collect() } else { services.iter().cloned().collect() };
    let mut all = chosen.clone();
    let mut unseen: Vec<String> = chosen.iter().cloned().collect();
    while let Some(service) = unseen.pop() {
        let found = &spec.services[&service];
        for (needed, required) in needs(found) {
            let key = needed.to_owned();
            match spec.services.get(needed) {
                Some(_) if no_deps => {}
                Some(_) => {
                    if all.insert(key.clone()) {
                        unseen.push(key);
                    }
                }
                None if !required => {
                    draft.warn(notice::optional_dependency_undefined(&service, &needed));
                }
                None => return Err(SpecFault::Undefined { service, kind: "service", key }.into()),
            }
        }
    }

    Ok(Selection { chosen, all, is_of_up: true })
}

/// The services that a service needs, and whether they are required.
fn needs(spec: &ServiceSpec) -> impl Iterator<Item = (&str, bool)> {
    let depends = spec.depends_on.iter().map(|(service, dependency)| (service.as_str(), dependency.required));
    depends.chain(namespace_services(spec).map(|service| (service, true)))
}

/// Plans the networks, volumes and containers of the selected services, in dependency order.
pub(crate) fn bring_up(
    draft: &mut Draft<'_>,
    spec: &StackSpec,
    images: &BTreeMap<String, String>,
    options: &UpOptions,
    selection: &Selection,
) -> Result<(), Refusal> {
    let order = dependency_order(draft, spec, &selection.all)?;
    draft.recreates = !options.no_recreate;
    draft.parents = spec.services.values().flat_map(namespace_services).map(str::to_owned).collect();
    let up = Up { spec, images, options, selection, awaited: dependency::awaited(spec.services.values()) };

    // Networks and volumes first: a recreated network affects all of its services, regardless of their order.
    let mut resolved = up.plan_objects(draft, &order)?;
    // Before the services, whose leases follow from it.
    if selection.is_of_up {
        stack_data::record_replication(draft, spec);
    }

    let mut kept = up.kept_versions(draft, &resolved);
    // An incidental plan may keep the deployed version of a service, with its ports.
    if !up.is_incidental() {
        for (name, revision) in resolved.iter().filter(|(name, _)| !kept.contains_key(*name)) {
            publish::release(draft, name, &revision.spec);
        }
    }

    let mut cascade = Cascade { starts_nothing: up.stops_followers(draft.state), ..Cascade::default() };
    for name in &order {
        let Some(revision) = resolved.remove(name.as_str()) else {
            plan_unselected(draft, name, &mut cascade)?;
            continue;
        };
        let version = up.choose_version(draft, name, revision, kept.remove(name.as_str()));
        up.plan_selected(draft, name, version, &mut cascade)?;
    }

    take_back_unselected_updates(draft, selection);
    Ok(())
}

/// What an `up` asks for.
struct Up<'r> {
    spec: &'r StackSpec,
    /// Image IDs, by name.
    images: &'r BTreeMap<String, String>,
    options: &'r UpOptions,
    selection: &'r Selection,
    /// The services whose completion another one waits for.
    awaited: BTreeSet<&'r str>,
}

impl Up<'_> {
    /// Whether the user has asked for something else, such as `run`.
    fn is_incidental(&self) -> bool {
        self.options.incidental || !self.selection.is_of_up
    }

    /// Whether the services that would restart with a recreated dependency stop instead, since that dependency does not start.
    fn stops_followers(&self, state: &State) -> bool {
        if legacy::create_restarts_followers(state) {
            return false;
        }

        self.options.no_start
    }

    fn replicas(&self, name: &str) -> u32 {
        replica_count(self.options, name, &self.spec.services[name])
    }

    /// The image that the request names for a service; empty = unknown.
    fn image_id(&self, draft: &Draft<'_>, name: &str) -> String {
        let restored = draft.restored_images.get(name);
        restored.or(self.images.get(&self.spec.services[name].image)).cloned().unwrap_or_default()
    }

    /// Plans the networks and volumes of the selected services. Returns the specifications of these services.
    fn plan_objects<'o>(
        &self,
        draft: &mut Draft<'_>,
        order: &'o [String],
    ) -> Result<BTreeMap<&'o str, Revision>, Refusal> {
        let spec = self.spec;
        let endpoints = count_endpoints(spec, self.options);
        let mut resolved = BTreeMap::new();
        for name in order.iter().filter(|name| self.selection.all.contains(*name)) {
            let Some(service) = spec.services.get(name) else { continue };
            if service.provider.is_some() {
                draft.warn(notice::provider_skipped(&name));
                continue;
            }

            let revision = self.resolve(draft, name, service)?;
            objects::ensure_networks(draft, spec, &revision.networks, &endpoints)?;
            objects::ensure_volumes(draft, spec, &revision.volumes)?;
            resolved.insert(name.as_str(), revision);
        }

        if self.options.all_resources {
            self.plan_unused_objects(draft, &endpoints)?;
        }
        Ok(resolved)
    }

    /// Plans the networks and volumes of the file that no selected service has brought.
    fn plan_unused_objects(
        &self,
        draft: &mut Draft<'_>,
        endpoints: &BTreeMap<NetworkName, usize>,
    ) -> Result<(), Refusal> {
        if legacy::skips_unused_objects(draft.state) {
            return Ok(());
        }

        let spec = self.spec;
        let networks = spec.networks.iter().map(|(key, network)| (key.clone(), NetworkName(network.name.clone())));
        objects::ensure_networks(draft, spec, &networks.collect(), endpoints)?;

        let volumes = spec.volumes.iter().map(|(key, volume)| (key.clone(), volume.name.clone()));
        objects::ensure_volumes(draft, spec, &volumes.collect())
    }

    fn resolve(&self, draft: &mut Draft<'_>, name: &str, service: &ServiceSpec) -> Result<Revision, Refusal> {
        if service.image.is_empty() {
            return Err(SpecFault::Options(format!("service {name} has neither image nor build")).into());
        }
        check_placement(draft, name, service)?;

        let mut revision = revision::resolve(draft.state, self.spec, name, service)?;
        if service.sends_logs() && !revision.sends_logs {
            draft.warn(notice::log_driver_awaits_upgrade(&name));
        }
        self.warn_of_missing_restart_policy(draft, name, service);

        if draft.is_way_back() {
            let secrets = draft.former_secrets;
            let service = ServiceRef { stack: &self.spec.name, name };
            draft.warnings.extend(carry_policy(draft.state, service, &mut revision, true, secrets));
        }
        Ok(revision)
    }

    /// Warns once: when the service is new, or when `up` takes it over from a client of Swarm.
    fn warn_of_missing_restart_policy(&self, draft: &mut Draft<'_>, name: &str, spec: &ServiceSpec) {
        let is_awaited = self.awaited.contains(name);
        let may_surprise = match draft.stack.services.get(name) {
            None => restart::differs_from_swarm(draft.state, spec, is_awaited),
            Some(present) => {
                let was_of_swarm = draft.revision(present.revision).spec.labels.contains_key(swarm::LABEL);
                was_of_swarm && restart::applies(draft.state, spec, is_awaited)
            }
        };

        if may_surprise {
            draft.warn(notice::no_restart_policy(&name));
        }
    }

    /// The services that keep their versions because of `--no-recreate`.
    fn kept_versions<'o>(
        &self,
        draft: &mut Draft<'_>,
        resolved: &BTreeMap<&'o str, Revision>,
    ) -> BTreeMap<&'o str, Version> {
        let mut kept = BTreeMap::new();
        if !self.options.no_recreate || legacy::records_version_without_containers(draft.state) {
            return kept;
        }

        for (name, revision) in resolved {
            let image_id = self.image_id(draft, name);
            if let Some(version) = kept_version(draft, name, revision, &image_id, self.replicas(name)) {
                kept.insert(*name, version);
            }
        }
        kept
    }

    fn choose_version(&self, draft: &mut Draft<'_>, name: &str, revision: Revision, kept: Option<Version>) -> Version {
        let is_forced = self.options.force_recreate && self.selection.chosen.contains(name);
        let named = self.image_id(draft, name);
        let image_id = kept_image::choose_image(draft, name, &revision, named, is_forced);

        let deployed = if self.is_incidental() {
            kept_image::deployed_instead(draft, name, &revision, &image_id, self.awaited.contains(name))
        } else {
            None
        };
        let version = deployed.or(kept).unwrap_or(Version { revision, image_id });

        kept_image::warn_of_repetition(draft, name, &version.revision, &version.image_id);
        version
    }

    /// Plans the record, the ports and the containers of a selected service.
    fn plan_selected(
        &self,
        draft: &mut Draft<'_>,
        name: &str,
        version: Version,
        cascade: &mut Cascade,
    ) -> Result<(), Refusal> {
        let options = self.options;
        let Version { revision, image_id } = version;
        let replicas = self.replicas(name);
        let revision = enter(draft, name, revision, replicas, &image_id);
        let entered = draft.revision(revision).clone();
        publish::ensure(draft, name, &entered)?;

        let is_forced =
            if self.selection.chosen.contains(name) { options.force_recreate } else { options.always_recreate_deps };
        let desired = DesiredService {
            service: name,
            revision,
            image_id: &image_id,
            replicas,
            force: is_forced && !draft.scope.kept_services.contains(name),
            keep: options.no_recreate,
            start: !options.no_start && !draft.unstarted.contains(name),
            ungated: self.skips_dependencies(draft.state, name),
            renew_anonymous_volumes: options.renew_anonymous_volumes,
            awaited: self.awaited.contains(name),
            again: self.starts_exited(draft.state, name),
        };
        replicas::plan(draft, &desired, cascade)
    }

    /// Dependencies that the command starts as well keep their order, even with `--no-deps`.
    fn skips_dependencies(&self, state: &State, name: &str) -> bool {
        if legacy::no_deps_drops_all_order(state) {
            return self.options.no_deps;
        }

        let starts_all = self.spec.services[name].depends_on.keys().all(|needed| self.selection.all.contains(needed));
        self.options.no_deps && !starts_all
    }

    /// Whether replicas that have exited with code 0 start again. The client of `run` has just run the migrations that its command needs.
    fn starts_exited(&self, state: &State, name: &str) -> bool {
        if legacy::leaves_exited_replicas(state) {
            return false;
        }
        if legacy::run_repeats_migrations(state) {
            return true;
        }

        self.selection.is_of_up || !self.awaited.contains(name)
    }
}

/// A replacement that waits for a failed migration must not start because another version of that migration succeeds.
fn take_back_unselected_updates(draft: &mut Draft<'_>, selection: &Selection) {
    let state = draft.state;
    let mut updated = BTreeSet::new();
    for (name, service) in &draft.stack.services {
        let deployed = state.stacks.get(&draft.stack.name).and_then(|stack| stack.services.get(name));
        if deployed.map(Service::version) != Some(service.version()) {
            updated.insert(name.clone());
        }
    }

    draft.take_back_failed_updates(|next, _| {
        let mut dependencies = state.revision(next.revision).spec.depends_on.keys();
        !selection.all.contains(&next.service) && dependencies.any(|name| updated.contains(name))
    });
}

/// A scheduled job has no task yet, so no operation shows it.
fn announce_job(draft: &mut Draft<'_>, name: &str) {
    if legacy::adds_jobs_silently(draft.state) {
        return;
    }
    draft.plan.settings.push(format!("add the scheduled job {name}"));
}

/// Updates the service's record. Returns its new specification.
fn enter(draft: &mut Draft<'_>, name: &str, resolved: Revision, replicas: u32, image_id: &str) -> RevisionId {
    let resolved = revision::with_needed_lease(draft, resolved);
    left_behind::by_placement(draft, name, &resolved);

    let present = draft.stack.services.get(name);
    let present_image = present.map(|service| service.image_id.clone()).unwrap_or_default();
    let old = present.filter(|service| !service.orphan).map(|service| draft.revision(service.revision));
    let settings = old.map(|old| changed_settings(draft.state, old, &resolved)).unwrap_or_default();
    let follows_same_tag = resolved.updates_itself && old.is_some_and(|old| old.spec.image == resolved.spec.image);

    let is_new_job = present.is_none() && resolved.spec.is_scheduled();

    let revision = draft.intern(resolved, present.map(|service| service.revision));
    if is_new_job {
        announce_job(draft, name);
    }
    if !settings.is_empty() {
        draft.plan.settings.push(format!("change settings of service {name}: {}", settings.join(", ")));
    }

    let image_id = if image_id.is_empty() { present_image } else { image_id.to_owned() };
    let new_schedule = has_new_schedule(draft, name, revision);
    let now = draft.moment.now_ms;
    remember_version(draft, name, revision, &image_id);

    let record = draft.stack.services.entry(name.to_owned()).or_default();
    if new_schedule {
        // Times before the change are not made up for.
        record.scheduled_until = record.scheduled_until.max(now);
    }
    if !follows_same_tag {
        record.auto_updates = None;
    }
    record.revision = revision;
    record.replicas = replicas;
    record.image_id = image_id;
    record.orphan = false;
    revision
}

/// The changes of a service that no operation on a container shows.
fn changed_settings(state: &State, old: &Revision, new: &Revision) -> Vec<String> {
    let mut settings: Vec<String> = diff::changed_settings(old, new).into_iter().map(str::to_owned).collect();
    if legacy::hides_changes_of_scheduled_jobs(state) {
        return settings;
    }

    // A scheduled job has no container whose recreation would show the change.
    if old.spec.is_scheduled() {
        settings.extend(diff::explain_changes(old, new));
    }
    settings
}

/// Adds the present version of a service to its history if it gets another one, whether or not a container is recreated for that.
fn remember_version(draft: &mut Draft<'_>, name: &str, planned: RevisionId, image_id: &str) {
    let state = draft.state;
    if legacy::remembers_only_recreated_versions(state) {
        return;
    }
    let Ok(service) = state.service_record(&draft.stack.name, name) else { return };
    let keeps_version = service.revision == planned && service.image_id == image_id;
    if keeps_version || !replicas::is_settled(service) {
        return;
    }

    // A replacement that still waits for its migration has never run.
    let replicas: Vec<_> = state.service_tasks(&draft.stack.name, name).filter(|task| task.is_replica()).collect();
    let has_run =
        replicas.is_empty() || replicas.iter().any(|task| task.revision == service.revision && task.was_started());
    let present = (&**draft.revision(service.revision), service.image_id.as_str());
    if has_run
        && !have_same_containers(state, present, (draft.revision(planned), image_id))
        && let Some(service) = draft.stack.services.get_mut(name)
    {
        service.remember(service.version());
    }
}

/// Whether the service gets a schedule that it did not have before.
fn has_new_schedule(draft: &Draft<'_>, name: &str, revision: RevisionId) -> bool {
    if legacy::ignores_schedules(draft.state) {
        return false;
    }
    let new = &draft.revision(revision).spec;
    if !new.is_scheduled() {
        return false;
    }
    let Some(present) = draft.stack.services.get(name).filter(|service| !service.orphan) else { return true };

    let old = &draft.revision(present.revision).spec;
    !old.is_scheduled() || old.extensions.get(schedule::KEY) != new.extensions.get(schedule::KEY)
}

/// In a cluster, placement settings must use known node properties.
fn check_placement(draft: &Draft<'_>, service: &str, spec: &ServiceSpec) -> Result<(), Refusal> {
    if draft.state.places_tasks() { crate::task::place::check_constraints(service, spec) } else { Ok(()) }
}

/// Plans a service that was not selected but may have to follow one that is: joined containers, `restart: true`.
fn plan_unselected(draft: &mut Draft<'_>, name: &str, cascade: &mut Cascade) -> Result<(), Refusal> {
    let Some(service) = draft.stack.services.get(name).cloned() else { return Ok(()) };
    let spec = draft.revision(service.revision).spec.clone();
    let is_joined = namespace_services(&spec).any(|parent| cascade.recreated.contains(parent));
    let is_on_replaced_network = draft.replicas_of(name).iter().filter_map(|id| draft.task(id)).any(|task| {
        task.networks().filter_map(|network| draft.network(network)).any(|network| network.displaces(&task.id))
    });
    if !is_joined && !is_on_replaced_network && replicas::restart_cause(&spec, cascade).is_none() {
        return Ok(());
    }

    if service.is_former_run(name) && (is_joined || is_on_replaced_network) {
        // A new container would run the job again.
        for id in draft.replicas_of(name) {
            draft.retire(&id);
            draft.task_operation(Verb::Remove, &id, "it cannot outlive its network");
        }
        draft.stack.services.remove(name);
        return Ok(());
    }

    let replicas = u32::try_from(draft.replicas_of(name).len()).unwrap_or(u32::MAX);
    let desired = DesiredService {
        service: name,
        revision: service.revision,
        image_id: &service.image_id,
        replicas,
        force: false,
        keep: true,
        start: false,
        ungated: false,
        renew_anonymous_volumes: false,
        awaited: false,
        again: false,
    };
    replicas::plan_followers(draft, &desired, cascade)
}

/// The planned number of containers on each network.
fn count_endpoints(spec: &StackSpec, options: &UpOptions) -> BTreeMap<NetworkName, usize> {
    let mut counts: BTreeMap<NetworkName, usize> = BTreeMap::new();
    for (name, service) in &spec.services {
        if service.network_mode != NetworkMode::Stack {
            continue;
        }

        for network in revision::network_keys(service).into_iter().filter_map(|key| revision::network_spec(spec, key)) {
            *counts.entry(NetworkName(network.name)).or_default() += replica_count(options, name, service) as usize;
        }
    }
    counts
}

/// All services in dependency order: selected ones as in the file, others as applied.
fn dependency_order(draft: &Draft<'_>, spec: &StackSpec, selected: &BTreeSet<String>) -> Result<Vec<String>, Refusal> {
    let mut graph: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (name, service) in &draft.stack.services {
        let present = &draft.revision(service.revision).spec;
        graph.insert(name, needs(present).map(|(needed, _)| needed).collect());
    }
    for name in selected {
        graph.insert(name, needs(&spec.services[name]).map(|(needed, _)| needed).collect());
    }

    dependency::sort(&graph).map_err(|services| SpecFault::Cycle { services }.into())
}
