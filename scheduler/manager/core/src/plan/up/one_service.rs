//! Changes of one applied service without a stack file: `service update`, and a new content of a secret or config.

use std::collections::BTreeSet;
use std::sync::Arc;

use orch_notice as notice;
use orch_spec::model::{ServiceSpec, StackSpec};

use super::{check_placement, dependency_order, enter, legacy, plan_unselected};
use crate::answer::Targets;
use crate::error::{Refusal, SpecFault};
use crate::log::command::UpdateService;
use crate::plan::desired::DesiredService;
use crate::plan::draft::Draft;
use crate::plan::object_user::ObjectName;
use crate::plan::replicas::{self, Cascade};
use crate::plan::{Moment, Planned, diff, publish, replacement, revision, stack_data, task};
use crate::state::{Revision, RolloutState, Service, ServiceRef, State};

/// The record of a service whose stack takes changes.
fn applied_service<'s>(state: &'s State, stack: &str, name: &str) -> Result<&'s Service, Refusal> {
    if state.stacks.get(stack).is_some_and(|stack| stack.removing.is_some()) {
        return Err(Refusal::Busy { stack: stack.to_owned() });
    }
    Ok(state.service_record(stack, name)?)
}

/// Plans a change of one service of an applied stack.
pub(crate) fn plan_service(state: &State, request: &UpdateService, moment: Moment) -> Result<Planned, Refusal> {
    let name = request.service.as_str();
    let present = applied_service(state, &request.stack, name)?;
    let mut draft = Draft::new(state, &request.stack, moment);
    let applied = state.revision(present.revision);
    let replicas = request.replicas.unwrap_or(present.replicas);

    let spec = with_routed_ports(state, &request.spec, &applied.spec);
    let revision = revision::with_service(state, applied, &spec);
    let revision =
        revision::with_live_keys(state, name, revision, |key| {
            applied.unmounted_secrets.get(key).cloned().ok_or_else(|| {
                SpecFault::Undefined { service: name.to_owned(), kind: "secret", key: key.clone() }.into()
            })
        })?;
    check_placement(&draft, name, &revision.spec)?;

    let image_id = if request.image_id.is_empty() && request.spec.image == applied.spec.image {
        present.image_id.clone()
    } else {
        request.image_id.clone()
    };
    replan(&mut draft, name, revision, replicas, &image_id, request.force)?;
    Ok(draft.finish_with(Targets::of_versions(&request.stack, [name.to_owned()])))
}

/// Lets each route without a port of its own keep the one that it leads to now.
fn with_routed_ports(state: &State, wanted: &Arc<ServiceSpec>, applied: &ServiceSpec) -> Arc<ServiceSpec> {
    let mut spec = Arc::clone(wanted);
    if legacy::routes_follow_ports(state) {
        return spec;
    }

    Arc::make_mut(&mut spec).keep_routed_ports(applied);
    spec
}

/// Plans the present content of a secret or config for an applied service.
pub(crate) fn plan_files(
    state: &State,
    ServiceRef { stack, name }: ServiceRef<'_>,
    object: ObjectName<'_>,
    moment: Moment,
) -> Result<Planned, Refusal> {
    let present = applied_service(state, stack, name)?;
    let mut draft = Draft::new(state, stack, moment);
    let revision = revision::refresh_files(state, state.revision(present.revision), object);

    if draft.keep_ended(name) {
        draft.warn(notice::content_awaits_start(&name, &stack));
    }
    replan(&mut draft, name, revision, present.replicas, &present.image_id, false)?;
    stack_data::complete_jobs(&mut draft);
    Ok(draft.finish())
}

/// Plans the tasks of a service with a new specification.
pub(in crate::plan) fn replan(
    draft: &mut Draft<'_>,
    name: &str,
    revision: Revision,
    replicas: u32,
    image_id: &str,
    force: bool,
) -> Result<(), Refusal> {
    let keep = !force && only_scales_paused_update(draft, name, &revision, replicas, image_id);
    let revision = enter(draft, name, revision, replicas, image_id);
    let resolved = draft.revision(revision).clone();
    publish::ensure(draft, name, &resolved)?;

    let desired = DesiredService {
        service: name,
        revision,
        image_id,
        replicas,
        force,
        keep,
        start: !draft.unstarted.contains(name),
        ungated: false,
        renew_anonymous_volumes: false,
        awaited: false,
        again: false,
    };
    let mut cascade = Cascade::default();
    replicas::plan(draft, &desired, &mut cascade)?;
    plan_joined_services(draft, name, &mut cascade)?;

    task::check_ports(draft)
}

/// Whether only the number of replicas changes, while the update of the service is paused. That gives the update no new try.
fn only_scales_paused_update(
    draft: &Draft<'_>,
    name: &str,
    revision: &Revision,
    replicas: u32,
    image_id: &str,
) -> bool {
    if legacy::scale_resumes_paused_update(draft.state) {
        return false;
    }
    let Some(present) = draft.stack.services.get(name) else { return false };

    let is_paused = present.rollout.as_ref().is_some_and(|rollout| rollout.state == RolloutState::Paused);
    is_paused
        && present.replicas != replicas
        && present.image_id == image_id
        && diff::explain_changes(draft.revision(present.revision), revision).is_empty()
}

/// Lets the other services follow, if the plan recreates containers of `name` whose namespaces they join.
fn plan_joined_services(draft: &mut Draft<'_>, name: &str, cascade: &mut Cascade) -> Result<(), Refusal> {
    if legacy::leaves_joined_containers(draft.state) {
        return Ok(());
    }
    if !cascade.recreated.contains(name) || !replacement::has_joined_containers(draft, name) {
        return Ok(());
    }

    for other in dependency_order(draft, &StackSpec::default(), &BTreeSet::new())? {
        if other != name {
            plan_unselected(draft, &other, cascade)?;
        }
    }
    Ok(())
}
