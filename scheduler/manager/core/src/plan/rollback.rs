//! The plan of every way back: a stack or one service returns to a former version, with or without its data.
//!
//! `release::target` chooses that version. Whatever the scope, the present policy stays, and the history of each service ends before the
//! version that it returns to.

mod legacy;

use std::collections::{BTreeMap, BTreeSet};

use orch_notice::{self as notice, Notice};
use orch_spec::model::{ServiceSpec, UpdateOrder};

use super::draft::RestoreScope;
use super::draft::{Draft, PreviousSecrets, Records};
use super::effect::{have_same_containers, have_same_containers_but_secrets};
use super::policy::carry_policy;
use super::stack_data::Restored;
use super::{Moment, Planned, publish, put, revision, up};
use crate::error::Refusal;
use crate::log::command::{ApplyStack, PutService, UpOptions};
use crate::state::{
    PreviousVersion, Revision, Rollout, RolloutRules, RolloutState, Service, ServiceRef, SnapshotContent, State,
};

/// What goes back, and to which version.
pub(crate) enum RollbackScope<'a> {
    /// All services of a stack: `rollback`, and with data `undo` and `snapshot restore`.
    Stack {
        content: &'a SnapshotContent,
        /// The services whose containers are only created.
        unstarted: &'a BTreeSet<String>,
        /// The services that do not run again.
        completed: BTreeSet<String>,
        /// The keys of the volumes that get their former data; `None` = all data stays.
        data: Option<BTreeSet<&'a str>>,
        /// The secrets that go back.
        secrets: PreviousSecrets,
        /// What a restore leaves running.
        scope: RestoreScope,
    },
    /// One service, with its present number of replicas: `service rollback`.
    Service { stack: &'a str, name: &'a str, version: &'a PreviousVersion },
    /// One service with its number of replicas, as a client of Swarm states its previous settings.
    Settings(&'a PutService),
}

pub(crate) fn plan(state: &State, way_back: RollbackScope<'_>, moment: Moment) -> Result<Planned, Refusal> {
    let mut planned = match way_back {
        RollbackScope::Stack { content, unstarted, completed, data, secrets, scope } => {
            let replaces_data = data.is_some();
            let keys = data.unwrap_or_default();
            let restored =
                Restored { images: &content.images, unstarted, completed, keys, replaces_data, secrets, scope };
            up::plan_up_or_restore(state, &up_of(content, replaces_data), Some(&restored), moment)?
        }
        RollbackScope::Service { stack, name, version } => {
            return Ok(plan_rollback(state, stack, name, version, moment));
        }
        RollbackScope::Settings(request) => plan_settings(state, request, moment)?,
    };
    rewind_histories(state, &mut planned.records);
    Ok(planned)
}

/// The `up` that gives a stack a former version. Other data needs new containers.
pub(crate) fn up_of(content: &SnapshotContent, replaces_data: bool) -> ApplyStack {
    let options = UpOptions {
        force_recreate: replaces_data,
        remove_orphans: true,
        scale: content.replicas.clone(),
        ..UpOptions::default()
    };
    ApplyStack { spec: content.spec.clone(), files: content.files.clone(), options, images: BTreeMap::new() }
}

/// Gives an existing service a former version. Its rolling update then replaces the tasks.
///
/// A failed update turns back by this plan, so nothing may refuse it.
pub(crate) fn plan_rollback(
    state: &State,
    stack: &str,
    name: &str,
    version: &PreviousVersion,
    moment: Moment,
) -> Planned {
    let mut draft = Draft::new(state, stack, moment);
    let mut wanted = Revision::clone(state.revision(version.revision));
    let secrets = PreviousSecrets::of_service(state, ServiceRef { stack, name }, (&wanted, &version.image_id));
    draft.warnings = adapt_to_present(state, ServiceRef { stack, name }, &mut wanted, secrets);
    let wanted = revision::with_needed_lease(&draft, wanted);

    let skips_steps = skips_shared_steps(state, &wanted.spec);
    let id = draft.records.revise(state, version.revision, wanted);
    if let Some(service) = draft.stack.services.get_mut(name) {
        service.reject_image_for(&version.image_id);
        service.revision = id;
        service.image_id.clone_from(&version.image_id);
        service.generation += 1;
        service.skips_shared_steps = skips_steps;
        end_history_before(state, service, version);
    }

    let revision = draft.revision(id).clone();
    if revision.spec.deploy.mode.is_job() && !revision.spec.is_scheduled() {
        draft.warn(notice::job_runs_in_former_version(&name));
    }
    restore_ports(&mut draft, name, &revision);
    draft.finish_unattended()
}

fn skips_shared_steps(state: &State, spec: &ServiceSpec) -> bool {
    if legacy::runs_shared_steps(state) {
        return false;
    }

    spec.has_shared_steps()
}

fn end_history_before(state: &State, service: &mut Service, version: &PreviousVersion) {
    if legacy::drops_only_last_of_history(state) {
        service.history.pop_if(|last| last == version);
        return;
    }

    if let Some(place) = service.history.iter().rposition(|entry| entry == version) {
        service.history.truncate(place);
    }
}

/// Brings back the ports that every node has published for this version, unless another service has taken them since.
fn restore_ports(draft: &mut Draft<'_>, name: &str, revision: &Revision) {
    if legacy::keeps_mesh_ports(draft.state) {
        return;
    }

    if let Err(refusal) = publish::ensure(draft, name, revision) {
        draft.warn(notice::ports_not_rolled_back(&name, &refusal));
    }
}

/// Gives the former specification of a service the present policy, and the present paths of included folders. Returns warnings.
pub(crate) fn adapt_to_present(
    state: &State,
    service: ServiceRef<'_>,
    wanted: &mut Revision,
    secrets: PreviousSecrets,
) -> Vec<Notice> {
    let warnings = carry_policy(state, service, wanted, false, secrets);
    *wanted = revision::with_present_folders(state, service.stack, std::mem::take(wanted));
    warnings
}

fn plan_settings(state: &State, request: &PutService, moment: Moment) -> Result<Planned, Refusal> {
    let PutService { stack, service: name, .. } = request;
    let previous = state.previous_settings(stack, name)?;
    let mut write = put::Write::new(state, request, Some(previous), moment)?;

    let secrets = PreviousSecrets::of_service(state, ServiceRef { stack, name }, (&write.revision, &previous.image_id));
    let warnings = if legacy::settings_keep_former_folders(state) {
        carry_policy(state, ServiceRef { stack, name }, &mut write.revision, false, secrets)
    } else {
        adapt_to_present(state, ServiceRef { stack, name }, &mut write.revision, secrets)
    };
    write.draft.warnings.extend(warnings);

    write.prepare()?;
    if let Some(service) = write.draft.stack.services.get_mut(name) {
        service.reject_image_for(&previous.image_id);
    }
    write.replan(&previous.image_id)?;
    if legacy::drops_only_last_of_history(state) {
        legacy::drop_previous_from_history(&mut write.draft, name, previous);
    }

    turn_back(&mut write.draft, name);
    let mut planned = write.finish();
    skip_shared_steps(state, &mut planned.records);
    Ok(planned)
}

/// Keeps the services that a rollback changes from running their shared `pre_start` steps. A migration may refuse a newer schema.
pub(crate) fn skip_shared_steps(state: &State, records: &mut Records) {
    if legacy::runs_shared_steps(state) {
        return;
    }
    let Some(stack) = &mut records.stack else { return };
    let present = state.stacks.get(&stack.name);

    for (name, service) in &mut stack.services {
        let revision = records.revisions.get(&service.revision).unwrap_or_else(|| state.revision(service.revision));
        let before = present.and_then(|present| present.services.get(name));
        let keeps_version = before.is_some_and(|before| before.version() == service.version());
        let gets_task = records.tasks.values().any(|task| task.service == *name && !state.tasks.contains_key(&task.id));
        if revision.spec.has_shared_steps() && (!keeps_version || gets_task) {
            service.skips_shared_steps = true;
        }
    }
}

/// How the tasks of a service return to the specification `spec`.
pub(crate) fn rollback_rules(
    state: &State,
    ServiceRef { stack, name }: ServiceRef<'_>,
    spec: &ServiceSpec,
) -> RolloutRules {
    let mut rules = RolloutRules::new(spec.deploy.rollback_config.as_ref());
    if super::has_anonymous_volumes(state, stack, name, spec) {
        rules.order = UpdateOrder::StopFirst;
    }
    rules
}

/// Makes the planned update a rollback. Without one, the rollback is complete.
fn turn_back(draft: &mut Draft<'_>, name: &str) {
    let state = draft.state;
    let now_ms = draft.moment.now_ms;
    let service = &draft.stack.services[name];
    let rules =
        rollback_rules(state, ServiceRef { stack: &draft.stack.name, name }, &draft.revision(service.revision).spec);
    let has_outdated =
        draft.tasks_of(name).iter().any(|task| task.is_replica() && task.generation < service.generation);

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

/// Ends the history of each service before the version that it returns to, so that `service rollback` goes on from there.
///
/// A version that the history lacks lies ahead, as in a redo. The service then remembers the one that it leaves, as in any update.
fn rewind_histories(state: &State, records: &mut Records) {
    if legacy::drops_only_last_of_history(state) {
        return;
    }
    let Some(stack) = &mut records.stack else { return };
    let Some(present) = state.stacks.get(&stack.name) else { return };

    for (name, service) in &mut stack.services {
        let Some(before) = present.services.get(name) else { continue };
        if before.version() == service.version() {
            continue;
        }

        let planned = records.revisions.get(&service.revision).unwrap_or_else(|| state.revision(service.revision));
        if let Some(place) = place_in_history(state, before, planned, &service.image_id) {
            service.history = before.history[..place].to_vec();
        }
    }
}

/// Where the history of a service has the planned version. Failing that, one that differs only in secrets, which a way back keeps.
fn place_in_history(state: &State, service: &Service, planned: &Revision, image_id: &str) -> Option<usize> {
    let planned = (planned, image_id);
    if have_same_containers(state, (state.revision(service.revision), &service.image_id), planned) {
        return None;
    }

    let history = &service.history;
    let exact = history
        .iter()
        .rposition(|entry| have_same_containers(state, (state.revision(entry.revision), &entry.image_id), planned));
    if exact.is_some() {
        return exact;
    }

    history.iter().rposition(|entry| {
        have_same_containers_but_secrets(state, (state.revision(entry.revision), &entry.image_id), planned)
    })
}
