//! Plans the replicas of one service: which are kept, recreated, added or removed.

mod legacy;

use std::collections::{BTreeMap, BTreeSet};

use orch_notice as notice;
use orch_spec::id::TaskId;
use orch_spec::model::{FailureAction, RestartCondition, ServiceSpec, UpdateOrder};
use orch_spec::task::{DesiredTask, TaskState};

use super::desired::{DesiredService, RecreateReason, Replica};
use super::draft::Draft;
use super::order::order_task;
use super::task::{self, Blueprint};
use super::{Verb, diff, global, misplaced, replacement};
use crate::error::{Refusal, SpecFault};
use crate::state::{
    Departure, Phase, PreviousVersion, Revision, RevisionId, Rollout, RolloutRules, RolloutState, Service, Start,
    State, Task,
};
use crate::task::dependency::namespace_services;
use crate::task::job;

/// A higher number is most likely a typing error.
const MAX_REPLICAS: u64 = 10_000;

/// Services whose containers this plan recreates or restarts, for those that follow them.
#[derive(Default)]
pub(crate) struct Cascade {
    pub(crate) recreated: BTreeSet<String>,
    pub(crate) restarted: BTreeSet<String>,
    /// The recreated containers do not start, so their followers cannot restart. As in Compose, the selected ones stop.
    pub(crate) starts_nothing: bool,
}

/// Plans one service. Its dependencies must be planned already.
pub(crate) fn plan(draft: &mut Draft<'_>, desired: &DesiredService<'_>, cascade: &mut Cascade) -> Result<(), Refusal> {
    check(draft, desired)?;

    if desired.start {
        draft.started.insert(desired.service.to_owned());
    }
    if runs_only_as_scheduled(draft, desired) {
        remove_own_tasks(draft, desired);
        return Ok(());
    }

    let revision = draft.revision(desired.revision).clone();
    let is_global = draft.state.places_tasks() && revision.spec.deploy.mode.is_global();
    keep_serving_tasks(draft, desired, &revision);
    let mut present = compare_replicas(draft, desired, &revision, cascade);
    if is_global {
        global::remove_surplus(draft, &revision.spec, &mut present);
    } else {
        scale_down(draft, desired, &mut present);
        unbind(draft, &present);
    }

    retry_failed_tasks(draft, desired, &mut present);
    for replica in present.iter().filter(|replica| replica.reason.is_some()) {
        super::left_behind::by_replacement(draft, &replica.id, &revision);
    }
    replace_or_keep(draft, desired, &revision.spec, &mut present, cascade)?;
    let kept = present.iter().filter(|replica| replica.reason.is_none());
    let kept: Vec<TaskId> = kept.map(|replica| replica.id.clone()).collect();
    misplaced::report_relocations(draft, desired, &kept);

    if is_global {
        global::add_missing(draft, desired)?;
    } else {
        scale_up(draft, desired, present.len())?;
    }
    super::left_behind::by_return(draft, desired.service);
    Ok(())
}

/// The present replicas, each with the reason to recreate it, if there is one.
fn compare_replicas(
    draft: &Draft<'_>,
    desired: &DesiredService<'_>,
    revision: &Revision,
    cascade: &Cascade,
) -> Vec<Replica> {
    let mut changes = Changes::new();
    let mut present = Vec::new();
    for id in draft.replicas_of(desired.service) {
        let reason = recreate_reason(draft, &id, desired, revision, cascade, &mut changes);
        present.push(Replica { id, reason });
    }
    present
}

/// Frees the tasks of a service that is no longer global from their nodes.
fn unbind(draft: &mut Draft<'_>, present: &[Replica]) {
    if legacy::keeps_bound_node(draft.state) {
        return;
    }

    for Replica { id, .. } in present {
        if draft.task(id).is_some_and(|task| task.bound.is_some()) {
            draft.task_mut(id).bound = None;
        }
    }
}

/// Keeps each present replica, recreates it at once, or leaves it to a rolling update.
fn replace_or_keep(
    draft: &mut Draft<'_>,
    desired: &DesiredService<'_>,
    spec: &ServiceSpec,
    present: &mut [Replica],
    cascade: &mut Cascade,
) -> Result<(), Refusal> {
    let follows = restart_cause(spec, cascade);
    let are_all_stopped = skip_rollout_of_stopped(draft, desired, present);
    let updates_gently = !are_all_stopped && updates_gently(draft, desired, spec);
    let uses_rollout = updates_gently && can_roll(draft, desired);
    let is_rolling_already = is_rolling_already(draft, desired);

    if !uses_rollout && present.iter().any(|replica| replica.reason.is_some()) {
        record_previous_version(draft, desired);
    }
    if !is_rolling_already {
        ask_for_shared_steps(draft, desired, present);
    }

    let mut rolled = Vec::new();
    for Replica { id, reason } in present.iter() {
        let awaits_its_turn = is_rolling_already && is_out_of_date(draft, id, desired);
        match reason {
            Some(reason) if !reason.at_once && awaits_its_turn => {}
            Some(reason) if !reason.at_once && uses_rollout => rolled.push((id.clone(), reason.text.clone())),
            Some(reason) => {
                let new = recreate(draft, desired, id, &reason.text)?;
                if updates_gently && !reason.at_once {
                    replacement::spare_replaced_task(draft, &new);
                }
                cascade.recreated.insert(desired.service.to_owned());
            }
            None if awaits_its_turn => {}
            None => keep(draft, desired, id, follows.as_deref(), cascade),
        }
    }

    if !rolled.is_empty() {
        begin_rollout(draft, desired, present, &rolled);
    }
    Ok(())
}

/// Tasks whose namespaces other containers join are replaced at once, unless an automatic update needs its rollback.
fn can_roll(draft: &Draft<'_>, desired: &DesiredService<'_>) -> bool {
    let is_alone = !replacement::has_joined_containers(draft, desired.service);
    if legacy::update_leaves_joined_tasks(draft.state) {
        return is_alone;
    }

    is_alone || tries_image(draft, desired)
}

/// Makes the shared `pre_start` steps due if the service gets new containers. A rollback takes that back: `rollback::skip_shared_steps`.
fn ask_for_shared_steps(draft: &mut Draft<'_>, desired: &DesiredService<'_>, present: &[Replica]) {
    if legacy::keeps_steps_of_earlier_update(draft.state) {
        return;
    }
    let Some(earlier) = before(draft, desired.service).map(Service::version) else { return };
    let is_way_back = draft.is_way_back();
    // The steps have run on data that is gone.
    let is_new = |volume: &String| !draft.state.volumes.contains_key(volume);
    let gets_empty_volume = !is_way_back && draft.revision(desired.revision).volumes.values().any(is_new);
    let Some(service) = draft.stack.services.get_mut(desired.service) else { return };

    let has_other_version = service.version() != earlier;
    let is_recreated = present.iter().any(|replica| replica.reason.is_some());
    let is_updated =
        has_other_version && is_recreated || present.is_empty() && (has_other_version || gets_empty_volume);
    // `undo` after a rollback keeps the version, and may leave the database alone.
    if is_updated || is_recreated && !is_way_back {
        service.skips_shared_steps = false;
    }
    if is_updated && !is_way_back {
        service.prepared_generation = 0;
    }
}

/// Whether a task has paused the last update of its service. Such a task may look ready between two crashes.
fn has_paused_update(draft: &Draft<'_>, service: &str, id: &TaskId) -> bool {
    if legacy::paused_update_has_no_culprit(draft.state) {
        return false;
    }

    let rollout = before(draft, service).and_then(|service| service.rollout.as_ref());
    rollout.is_some_and(|rollout| rollout.state == RolloutState::Paused && rollout.failed.contains(id))
}

/// A paused update goes on with the tasks that have paused it, so that the same failure costs no further replica.
fn retry_failed_tasks(draft: &Draft<'_>, desired: &DesiredService<'_>, present: &mut [Replica]) {
    let goes_on = present.iter().filter_map(|replica| replica.reason.as_ref()).any(|reason| !reason.at_once);
    if !goes_on {
        return;
    }

    for replica in present {
        if replica.reason.is_none() && has_paused_update(draft, desired.service, &replica.id) {
            replica.reason = Some(RecreateReason { text: "it failed in the last update".to_owned(), at_once: false });
        }
    }
}

/// Calls off the replacement of tasks that still serve and have the wanted version, as after a migration that has failed.
fn keep_serving_tasks(draft: &mut Draft<'_>, desired: &DesiredService<'_>, wanted: &Revision) {
    let state = draft.state;
    if legacy::takes_no_update_back(state) || desired.force || desired.keep || !desired.start {
        return;
    }

    let stack = draft.stack.name.clone();
    for next in state.service_tasks(&stack, desired.service) {
        if !next.is_replica() || next.is_ready() || has_version(state, next, wanted, desired.image_id) {
            continue;
        }
        let mut serving = state.slot_tasks(&next.stack, &next.service, next.slot).filter(|old| serves_until(old, next));
        let Some(old) = serving.rfind(|old| has_version(state, old, wanted, desired.image_id)) else { continue };

        draft.retire(&next.id);
        draft.task_operation(
            Verb::Remove,
            &next.id,
            format!("{} has the wanted version, and still runs", old.container_name),
        );

        let Some(service) = draft.stack.services.get_mut(desired.service) else { return };
        let generation = service.generation;
        service.rollout = None;
        let old = draft.task_mut(&old.id);
        old.stay(DesiredTask::Running);
        old.generation = generation;
    }
}

fn has_version(state: &State, task: &Task, revision: &Revision, image_id: &str) -> bool {
    task.image_id == image_id && diff::explain_changes(state.revision(task.revision), revision).is_empty()
}

/// Whether `old` goes on serving until its replacement `next` can take over.
fn serves_until(old: &Task, next: &Task) -> bool {
    old.still_serves() && old.departure() != Departure::Lost && (old.hand_over().is_some() || next.spares_former())
}

/// Whether the service is a job that has tasks only in its runs.
fn runs_only_as_scheduled(draft: &Draft<'_>, desired: &DesiredService<'_>) -> bool {
    if legacy::jobs_have_no_runs(draft.state) {
        return false;
    }

    let is_run =
        draft.stack.services.get(desired.service).is_some_and(|service| service.job(desired.service).is_some());
    !is_run && draft.revision(desired.revision).spec.is_scheduled()
}

/// Removes the tasks of a service that had no schedule before.
fn remove_own_tasks(draft: &mut Draft<'_>, desired: &DesiredService<'_>) {
    for id in draft.replicas_of(desired.service) {
        draft.retire(&id);
        draft.task_operation(Verb::Remove, &id, "the job now has a schedule");
    }
}

/// Whether changes are rolled out: always in a cluster, and elsewhere if the file has an `update_config`, or steps or dependencies of a
/// site that must succeed before the old tasks stop. Otherwise all tasks are replaced at once, as in Compose.
fn updates_gently(draft: &Draft<'_>, desired: &DesiredService<'_>, spec: &ServiceSpec) -> bool {
    let state = draft.state;
    if !desired.start || draft.replaces_data || draft.completed.contains(desired.service) || spec.deploy.mode.is_job() {
        return false;
    }

    state.has_swarm_defaults()
        || tries_image(draft, desired)
        || spec.deploy.update_config.is_some()
        || site_waits_for_dependencies(state, spec)
        || waits_for_shared_steps(state, spec)
}

fn site_waits_for_dependencies(state: &State, spec: &ServiceSpec) -> bool {
    if legacy::routed_service_is_replaced_at_once(state) {
        return false;
    }

    !spec.depends_on.is_empty() && spec.extensions.contains_key(orch_spec::ingress::KEY)
}

fn waits_for_shared_steps(state: &State, spec: &ServiceSpec) -> bool {
    if legacy::shared_steps_need_update_config(state) {
        return false;
    }

    spec.has_shared_steps()
}

/// Marks stopped replicas to be recreated at once: a rolling update would leave them stopped. Returns whether all replicas are stopped.
fn skip_rollout_of_stopped(draft: &Draft<'_>, desired: &DesiredService<'_>, present: &mut [Replica]) -> bool {
    if !desired.start || legacy::update_rolls_stopped_tasks(draft.state) || tries_image(draft, desired) {
        return false;
    }

    let is_stopped = |id: &TaskId| draft.task(id).is_some_and(Task::is_kept_stopped);
    let are_all_stopped = present.iter().all(|replica| is_stopped(&replica.id));
    // The update of the others runs these steps before any new replica.
    let has_steps = draft.revision(desired.revision).spec.has_shared_steps();
    if has_steps && !are_all_stopped {
        return false;
    }

    for Replica { id, reason } in present {
        if let Some(reason) = reason {
            reason.at_once |= is_stopped(id);
        }
    }
    are_all_stopped
}

/// Whether this is an automatic update, or interrupts one and so inherits its unproved image.
fn tries_image(draft: &Draft<'_>, desired: &DesiredService<'_>) -> bool {
    if draft.is_automatic {
        return true;
    }
    let Some(service) = before(draft, desired.service) else { return false };

    service.auto_updates.as_ref().is_some_and(|updates| updates.replaced.is_some())
        && service.image_id == desired.image_id
        && service.rollout.as_ref().is_some_and(|rollout| rollout.state == RolloutState::Updating)
}

/// The service before this plan.
fn before<'d>(draft: &'d Draft<'_>, service: &str) -> Option<&'d Service> {
    draft.state.stacks.get(&draft.stack.name).and_then(|stack| stack.services.get(service))
}

/// Whether a rolling update to the same specification is already in progress.
fn is_rolling_already(draft: &Draft<'_>, desired: &DesiredService<'_>) -> bool {
    before(draft, desired.service).is_some_and(|service| {
        let same_image = desired.image_id.is_empty() || service.image_id == desired.image_id;
        service.is_rolling() && service.revision == desired.revision && same_image && !desired.force
    })
}

fn is_out_of_date(draft: &Draft<'_>, id: &TaskId, desired: &DesiredService<'_>) -> bool {
    let generation = draft.stack.services.get(desired.service).map_or(0, |service| service.generation);
    draft.task(id).is_some_and(|task| task.generation < generation)
}

/// Adds the old specification to the history. Returns the one for a rollback: after an incomplete update, that is the one before it.
fn record_previous_version(draft: &mut Draft<'_>, desired: &DesiredService<'_>) -> Option<PreviousVersion> {
    let was = before(draft, desired.service)?;
    let previous = PreviousVersion { revision: was.revision, image_id: was.image_id.clone() };
    let was_settled = is_settled(was);

    let record = draft.stack.services.get_mut(desired.service)?;
    let differs = previous.revision != record.revision || previous.image_id != record.image_id;
    if !was_settled || !differs {
        return record.history.last().cloned();
    }

    record.remember(previous.clone());
    Some(previous)
}

/// Whether the last update of a service, if it had one, has completed or was rolled back.
pub(super) fn is_settled(service: &Service) -> bool {
    let rollout = service.rollout.as_ref();
    rollout.is_none_or(|rollout| matches!(rollout.state, RolloutState::Completed | RolloutState::RolledBack))
}

/// Starts a rolling update of the tasks that have changed.
fn begin_rollout(
    draft: &mut Draft<'_>,
    desired: &DesiredService<'_>,
    present: &[Replica],
    rolled: &[(TaskId, String)],
) {
    let last = before(draft, desired.service).and_then(|service| service.rollout.as_ref());
    if let Some(last) = last.filter(|last| last.state == RolloutState::RolledBack) {
        let name = desired.service;
        let why = &last.message;
        draft.warn(notice::update_tried_again(&name, &why));
    }

    let previous = record_previous_version(draft, desired);
    let rules = rollout_rules(draft, desired);
    let started_at = draft.moment.now_ms;
    let begun = draft.state.index;
    let renews = rollout_renews_volumes(draft.state, desired);
    let recreated = recreated_at_once(draft, desired.service);

    let Some(record) = draft.stack.services.get_mut(desired.service) else { return };
    record.generation += 1;
    let generation = record.generation;
    record.renewing_generation = if renews { generation } else { 0 };
    let done = u32::try_from(recreated.len()).unwrap_or(u32::MAX);
    let total = u32::try_from(recreated.len() + rolled.len()).unwrap_or(u32::MAX);
    let rollout = Rollout { started_at, begun, rules, total, done, previous, ..Rollout::default() };
    record.rollout = Some(Rollout { recreated: recreated.clone(), ..rollout });

    // The update leaves the tasks of its own generation alone.
    let in_turn: BTreeSet<&TaskId> = rolled.iter().map(|(id, _)| id).collect();
    for id in present.iter().map(|replica| &replica.id).chain(&recreated).filter(|id| !in_turn.contains(id)) {
        if draft.task(id).is_some_and(Task::is_replica) {
            draft.task_mut(id).generation = generation;
        }
    }

    for (id, reason) in rolled {
        let operation = draft.task_operation(Verb::Recreate, id, reason);
        order_task(draft, id, operation);
    }
}

/// The rules of the update that begins. Warns if they cost the service its anonymous volumes.
fn rollout_rules(draft: &mut Draft<'_>, desired: &DesiredService<'_>) -> RolloutRules {
    let spec = draft.revision(desired.revision).spec.clone();
    let tries_image = tries_image(draft, desired);

    let mut rules = match &spec.deploy.update_config {
        None if !draft.state.has_swarm_defaults() && !tries_image => RolloutRules::at_once(),
        config => RolloutRules::new(config.as_ref()),
    };
    if tries_image {
        rules.failure_action = FailureAction::Rollback;
        rules.max_failures = 0;
    }

    if rules.order == UpdateOrder::StartFirst {
        let is_unwatched = draft.is_automatic || draft.is_way_back();
        if is_unwatched && super::has_anonymous_volumes(draft.state, &draft.stack.name, desired.service, &spec) {
            rules.order = UpdateOrder::StopFirst;
        } else {
            super::left_behind::by_start_first(draft, desired.service, &spec);
        }
    }
    rules
}

fn rollout_renews_volumes(state: &State, desired: &DesiredService<'_>) -> bool {
    if legacy::anonymous_volumes_belong_to_slot(state) {
        return false;
    }

    desired.renew_anonymous_volumes
}

/// The replicas that this plan has made already. They count as part of the update, and can fail it.
fn recreated_at_once(draft: &Draft<'_>, service: &str) -> BTreeSet<TaskId> {
    if legacy::update_ignores_recreated_tasks(draft.state) {
        return BTreeSet::new();
    }

    draft.replicas_of(service).into_iter().filter(|id| !draft.state.tasks.contains_key(id)).collect()
}

fn check(draft: &Draft<'_>, desired: &DesiredService<'_>) -> Result<(), Refusal> {
    let service = desired.service.to_owned();
    let spec = &draft.revision(desired.revision).spec;
    if u64::from(desired.replicas) > MAX_REPLICAS {
        return Err(SpecFault::TooMany { service, wanted: desired.replicas.into(), limit: MAX_REPLICAS }.into());
    }

    if desired.replicas > 1 {
        let replicas = desired.replicas;
        if let Some(name) = spec.container_name.clone() {
            return Err(SpecFault::NamedReplicas { service, name, replicas }.into());
        }
        for (key, attachment) in &spec.networks {
            if let Some(address) = attachment.ipv4_address.or(attachment.ipv6_address) {
                let network = draft.revision(desired.revision).networks.get(key).cloned().unwrap_or_default();
                return Err(SpecFault::AddressedReplicas { service, network, address, replicas }.into());
            }
        }
    }
    Ok(())
}

/// Changes since the specification of each task: many tasks share one.
type Changes = BTreeMap<RevisionId, Vec<String>>;

/// Why the task's container must be recreated, if it must.
fn recreate_reason(
    draft: &Draft<'_>,
    id: &TaskId,
    desired: &DesiredService<'_>,
    new: &Revision,
    cascade: &Cascade,
    changes: &mut Changes,
) -> Option<RecreateReason> {
    let task = draft.task(id)?;

    // These hold whatever the options.
    if let Some(cause) = lost_surroundings(draft, task, new, cascade) {
        let mut reasons = vec![cause];
        reasons.extend(differences(draft, task, desired, new, changes));
        return RecreateReason::at_once(diff::join(&reasons));
    }
    let is_completed = draft.completed.contains(desired.service);
    if is_completed && !(stays_exited(task) && task.status.exit_code == Some(0)) {
        return RecreateReason::at_once("it had completed in that release".to_owned());
    }

    if desired.start {
        // A task of a job runs once: another attempt is a new task.
        if job::is_job(draft.state, &new.spec) {
            if let Some(cause) = rerun_cause(task) {
                return RecreateReason::at_once(cause);
            }
        } else if !is_completed && lacks_container(draft.state, task) {
            let is_done = !desired.again && (desired.awaited || completes(&new.spec));
            if let Some(cause) = start_cause(task, is_done) {
                return RecreateReason::at_once(cause);
            }
        }
    }

    if desired.keep {
        return None;
    }
    if desired.force {
        return Some(RecreateReason { text: "recreation was requested".to_owned(), at_once: false });
    }

    let mut reasons = differences(draft, task, desired, new, changes);
    reasons.extend(replaced_binds(draft, task, desired, &new.spec));
    reasons.extend(super::steps::unprepared_data(draft, task, &new.spec));
    // The volumes of another container are resolved when a container is created.
    for from in &new.spec.volumes_from {
        if !from.container && cascade.recreated.contains(&from.source) {
            reasons.push(format!("it mounts the volumes of service {}, which is recreated", from.source));
        }
    }
    let cluster = draft.state.has_overlay();
    if reasons.is_empty()
        && cluster
        && task::publishes(draft, new)
        && task.ports() != task::own_ports(cluster, &new.spec)
        && !task.endpoints().is_empty()
    {
        reasons.push("its ports are now published on every node".to_owned());
    }

    if reasons.is_empty() { None } else { Some(RecreateReason { text: diff::join(&reasons), at_once: false }) }
}

/// The bind mounts of a container whose sources the host has replaced. A migration or a job that still runs is left to finish.
fn replaced_binds(draft: &Draft<'_>, task: &Task, desired: &DesiredService<'_>, spec: &ServiceSpec) -> Vec<String> {
    if legacy::keeps_replaced_binds(draft.state) {
        return Vec::new();
    }
    if task.has_process() && (desired.awaited || spec.deploy.mode.is_job()) {
        return Vec::new();
    }

    let sources = draft.replaced_binds.get(&task.id).into_iter().flatten();
    sources.map(|source| format!("{source} is no longer what it has mounted")).collect()
}

/// Which namespace or network of the task's container the plan recreates. The container cannot outlive it.
fn lost_surroundings(draft: &Draft<'_>, task: &Task, new: &Revision, cascade: &Cascade) -> Option<String> {
    if let Some(parent) = task.namespace_parents().find(|parent| draft.task(parent).is_none_or(Task::is_retiring)) {
        let name = draft.task(parent).map_or("a container", |parent| parent.container_name.as_str());
        return Some(format!("it joins a namespace of {name}, which is recreated"));
    }
    if let Some(parent) = namespace_services(&new.spec).find(|parent| cascade.recreated.contains(*parent)) {
        return Some(format!("it joins a namespace of service {parent}, which is recreated"));
    }

    let network = task.networks().find(|name| draft.network(name).is_none_or(|network| network.displaces(&task.id)))?;
    Some(format!("network {network} is recreated"))
}

/// How the wanted specification and image differ from those of the task.
fn differences(
    draft: &Draft<'_>,
    task: &Task,
    desired: &DesiredService<'_>,
    new: &Revision,
    changes: &mut Changes,
) -> Vec<String> {
    let cached = changes.entry(task.revision);
    let mut reasons = cached.or_insert_with(|| diff::explain_changes(draft.revision(task.revision), new)).clone();

    if !task.image_id.is_empty() && !desired.image_id.is_empty() && task.image_id != desired.image_id {
        let from = short(&task.image_id);
        let to = short(desired.image_id);
        reasons.push(format!("image {} changed ({from} → {to})", new.spec.image));
    }
    reasons
}

/// Whether the task has no container to start or restart, so that only a new task can run in its place.
fn lacks_container(state: &State, task: &Task) -> bool {
    if legacy::cleared_task_is_ordinary(state) {
        return false;
    }

    task.is_cleared()
}

/// Twelve digits distinguish two images.
fn short(image_id: &str) -> &str {
    let digits = image_id.strip_prefix("sha256:").unwrap_or(image_id);
    digits.get(..12).unwrap_or(digits)
}

/// Why the service must restart with a dependency (`restart: true`), if it must.
pub(crate) fn restart_cause(spec: &ServiceSpec, cascade: &Cascade) -> Option<String> {
    spec.depends_on.iter().filter(|(_, dependency)| dependency.restart).find_map(|(service, _)| {
        if cascade.recreated.contains(service) {
            return Some(format!("service {service} is recreated"));
        }
        cascade.restarted.contains(service).then(|| format!("service {service} is restarted"))
    })
}

/// Removes surplus replicas from `present`: outdated ones first, then the highest numbers. In the middle of an update, those that are not
/// ready go before all: the outdated ones may be the last that serve.
fn scale_down(draft: &mut Draft<'_>, desired: &DesiredService<'_>, present: &mut Vec<Replica>) {
    let surplus = present.len().saturating_sub(desired.replicas as usize);
    if surplus == 0 {
        return;
    }

    let is_updating = is_in_middle_of_update(draft, present);
    let mut ranked = Vec::new();
    for Replica { id, reason } in present.iter() {
        let task = draft.task(id);
        let is_failing =
            is_updating && (!task.is_some_and(Task::is_ready) || has_paused_update(draft, desired.service, id));
        let is_outdated = reason.is_some() || task.is_some_and(|task| is_kept_outdated(draft.state, task, desired));
        let slot = task.map_or(0, |task| task.slot);
        ranked.push((is_failing, is_outdated, slot, id.clone()));
    }
    ranked.sort();

    let surplus_tasks: Vec<TaskId> = ranked.into_iter().rev().take(surplus).map(|(.., id)| id).collect();
    for id in &surplus_tasks {
        draft.retire(id);
        draft.task_operation(Verb::Remove, id, format!("scaled down to {}", desired.replicas));
    }
    let surplus_tasks: BTreeSet<TaskId> = surplus_tasks.into_iter().collect();
    present.retain(|replica| !surplus_tasks.contains(&replica.id));
}

fn is_in_middle_of_update(draft: &Draft<'_>, present: &[Replica]) -> bool {
    if legacy::paused_update_has_no_culprit(draft.state) {
        return false;
    }

    let tasks = present.iter().filter_map(|replica| draft.task(&replica.id));
    let versions: BTreeSet<_> = tasks.map(|task| (task.revision, &task.image_id)).collect();
    versions.len() > 1
}

/// Whether a task has another version than the wanted one, under `scale` or `--no-recreate`. Those give no reason to recreate it.
fn is_kept_outdated(state: &State, task: &Task, desired: &DesiredService<'_>) -> bool {
    if legacy::scales_down_by_number(state) {
        return false;
    }

    let has_other_image = !desired.image_id.is_empty() && task.image_id != desired.image_id;
    desired.keep && (has_other_image || task.revision != desired.revision)
}

fn recreate(
    draft: &mut Draft<'_>,
    desired: &DesiredService<'_>,
    old: &TaskId,
    reason: &str,
) -> Result<TaskId, Refusal> {
    let spec = &draft.revision(desired.revision).spec;
    let task = draft.task(old);
    let slot = task.map_or(1, |task| task.slot);
    let bound = task.and_then(|task| global::bound(draft.state, spec, task));

    draft.retire(old);
    let blueprint = Blueprint { bound, ..desired.blueprint(draft, slot, Some(old.clone())) };
    let id = task::add(draft, blueprint)?;

    let operation = draft.task_operation(Verb::Recreate, &id, reason);
    order_task(draft, &id, operation);
    Ok(id)
}

/// Whether a start or a restart of the task is asked for, which its dependencies can still hold back.
fn is_gated(task: &Task) -> bool {
    let is_held = match task.phase() {
        Phase::Start(Start::Pending | Start::Held | Start::RestartHeld) => true,
        Phase::Start(Start::Created | Start::Released) | Phase::Stop(_) => false,
    };
    is_held && task.desired() == DesiredTask::Running && !task.ignores_dependencies()
}

/// Keeps a container: updates its specification, and starts it if necessary.
fn keep(
    draft: &mut Draft<'_>,
    desired: &DesiredService<'_>,
    id: &TaskId,
    follows: Option<&str>,
    cascade: &mut Cascade,
) {
    update_specification(draft, desired, id);

    let Some(task) = draft.task(id) else { return };
    let spec = &draft.revision(task.revision).spec;
    let is_completed = draft.completed.contains(desired.service);
    let is_done =
        is_completed || if desired.again { spec.deploy.mode.is_job() } else { desired.awaited || completes(spec) };
    if desired.start
        && let Some(cause) = start_cause(task, is_done)
    {
        draft.task_mut(id).start(desired.ungated);
        let operation = draft.task_operation(Verb::Start, id, cause);
        order_task(draft, id, operation);
        return;
    }

    let ungates = drops_dependencies(draft.state, desired, spec);
    if ungates && is_gated(task) {
        draft.task_mut(id).ignore_dependencies(true);
        let operation = draft.task_operation(Verb::Start, id, "without its dependencies");
        order_task(draft, id, operation);
        return;
    }

    let Some(cause) = follows else { return };
    if is_completed || !can_follow_restart(draft.state, task, spec) {
        return;
    }
    if cascade.starts_nothing {
        draft.task_mut(id).stop();
        draft.task_operation(Verb::Stop, id, cause);
        return;
    }

    if ungates {
        draft.task_mut(id).ignore_dependencies(true);
    }
    let operation = restart(draft, id, cause);
    order_task(draft, id, operation);
    cascade.restarted.insert(desired.service.to_owned());
}

/// Gives a task that keeps its container the wanted specification, unless the request keeps the versions.
fn update_specification(draft: &mut Draft<'_>, desired: &DesiredService<'_>, id: &TaskId) {
    let Some(task) = draft.task(id).filter(|task| task.revision != desired.revision) else { return };
    if !desired.keep {
        draft.task_mut(id).revision = desired.revision;
        return;
    }

    let old = draft.revision(task.revision);
    let new = draft.revision(desired.revision);
    if old.limits_egress != new.limits_egress || old.limits_egress && old.spec.egress() != new.spec.egress() {
        draft.warn_once(notice::egress_for_new_containers(&desired.service));
    }
}

/// Whether `--no-deps` frees a task that was asked to run before from the wait for its dependencies.
fn drops_dependencies(state: &State, desired: &DesiredService<'_>, spec: &ServiceSpec) -> bool {
    if legacy::no_deps_leaves_waiting_tasks(state) {
        return false;
    }

    desired.start && desired.ungated && !spec.depends_on.is_empty()
}

/// Whether the task has a container that can restart with a dependency. A job that has ended does not run again for that.
fn can_follow_restart(state: &State, task: &Task, spec: &ServiceSpec) -> bool {
    let is_ended_job = job::is_job(state, spec) && job::has_stopped(&task.status);
    task.desired() == DesiredTask::Running && task.is_released() && !is_ended_job && !lacks_container(state, task)
}

/// Whether a task's container has exited, with no start requested since then.
pub(crate) fn stays_exited(task: &Task) -> bool {
    let is_on_its_way = task.has_unreported_start() || !task.is_released();
    task.desired() == DesiredTask::Running && !is_on_its_way && task.status.state == TaskState::Exited
}

/// Why an existing container must be started, if it must; empty for its first start. `is_done`: exit code 0 means completed.
pub(crate) fn start_cause(task: &Task, is_done: bool) -> Option<String> {
    match task.desired() {
        DesiredTask::Created => return Some(String::new()),
        DesiredTask::Stopped => return Some("it was stopped".to_owned()),
        DesiredTask::Paused | DesiredTask::Removed => return None,
        DesiredTask::Running => {}
    }

    // A start is already requested. That includes one that waits for dependencies, unless its node has already failed to start it: nodes do
    // not retry by themselves.
    if task.has_unreported_start() {
        return None;
    }
    match (task.status.state, task.status.exit_code) {
        (TaskState::Exited, Some(0)) if is_done => None,
        (TaskState::Exited, code) => {
            Some(code.map_or("it had exited".to_owned(), |code| format!("it had exited ({code})")))
        }
        (TaskState::Failed, _) => Some("its last start failed".to_owned()),
        _ => None,
    }
}

/// Why a task of a job that has ended must run again, if it must.
fn rerun_cause(task: &Task) -> Option<String> {
    if job::has_stopped(&task.status) { start_cause(task, true) } else { None }
}

/// Replaces a task of a job that has ended by a new one.
pub(crate) fn rerun(draft: &mut Draft<'_>, id: &TaskId, ungated: bool, cause: &str) -> Result<(), Refusal> {
    let Some(task) = draft.task(id).cloned() else { return Ok(()) };
    let desired = DesiredService {
        service: &task.service,
        revision: task.revision,
        image_id: &task.image_id,
        replicas: 1,
        force: false,
        keep: true,
        start: true,
        ungated,
        renew_anonymous_volumes: false,
        awaited: false,
        again: false,
    };
    recreate(draft, &desired, id, cause).map(drop)
}

/// Whether exit code 0 means completed, because no restart policy applies.
pub(crate) fn completes(spec: &ServiceSpec) -> bool {
    let policy = spec.restart_policy();
    spec.deploy.mode.is_job() || policy.is_none_or(|policy| policy.condition != RestartCondition::Any)
}

/// Requests a restart.
pub(crate) fn restart(draft: &mut Draft<'_>, id: &TaskId, cause: &str) -> super::OperationId {
    let timeout = draft.timeout;
    draft.task_mut(id).restart(timeout);
    draft.task_operation(Verb::Restart, id, cause)
}

/// New replicas get the free numbers from 1.
fn scale_up(draft: &mut Draft<'_>, desired: &DesiredService<'_>, present: usize) -> Result<(), Refusal> {
    let missing = (desired.replicas as usize).saturating_sub(present);
    if missing == 0 {
        return Ok(());
    }

    let used: BTreeSet<u32> =
        draft.replicas_of(desired.service).iter().filter_map(|id| draft.task(id)).map(|task| task.slot).collect();
    let free: Vec<u32> = (1..).filter(|slot| !used.contains(slot)).take(missing).collect();

    let cause = desired.create_cause(draft);
    for slot in free {
        let blueprint = desired.blueprint(draft, slot, None);
        let id = task::add(draft, blueprint)?;
        let operation = draft.task_operation(Verb::Create, &id, cause.as_str());
        order_task(draft, &id, operation);
    }
    Ok(())
}

/// Plans a service that was not selected: its tasks are only recreated or restarted if a service that they need is.
pub(crate) fn plan_followers(
    draft: &mut Draft<'_>,
    desired: &DesiredService<'_>,
    cascade: &mut Cascade,
) -> Result<(), Refusal> {
    let revision = draft.revision(desired.revision).clone();
    let follows = if cascade.starts_nothing { None } else { restart_cause(&revision.spec, cascade) };

    for id in draft.replicas_of(desired.service) {
        let Some(task) = draft.task(&id) else { continue };
        let Some(reason) = recreate_reason(draft, &id, desired, &revision, cascade, &mut Changes::new()) else {
            keep(draft, desired, &id, follows.as_deref(), cascade);
            continue;
        };

        // The follower keeps its own specification, and runs only if it ran before.
        let image_id = task.image_id.clone();
        let unchanged =
            DesiredService { revision: task.revision, image_id: &image_id, start: !task.is_kept_stopped(), ..*desired };
        let stays_completed = draft.may_stay_completed(&id);
        let new = recreate(draft, &unchanged, &id, &reason.text)?;
        if stays_completed {
            let now_ms = draft.moment.now_ms;
            draft.task_mut(&new).inherit_completion(now_ms);
        }
        cascade.recreated.insert(desired.service.to_owned());
    }
    Ok(())
}
