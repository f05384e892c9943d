//! Plans: what a command will do, as a value.
//!
//! Planning reads the state and decides everything: containers, addresses and their order. The result has two parts: the [`Plan`], a graph
//! of operations for users, and the records that executing copies into the state. Both come from the same run of the same function, so they
//! always agree.

mod act;
mod allocate;
mod attach;
mod auto_update;
mod blocked_update;
mod change;
mod credentials;
pub(crate) mod definition;
mod desired;
mod diff;
mod down;
mod draft;
mod edit;
mod effect;
mod global;
mod job_run;
mod kept_image;
mod kept_version;
mod left_behind;
mod misplaced;
mod object_user;
mod objects;
mod order;
pub(crate) mod policy;
mod publish;
mod put;
mod replacement;
mod replicas;
mod revision;
mod rollback;
mod run;
mod scale;
mod stack_data;
mod steps;
mod task;
mod up;

use std::collections::BTreeSet;

use orch_spec::model::StackSpec;

pub(crate) use allocate::host_routes;
pub(crate) use auto_update::plan_auto_update;
pub(crate) use blocked_update::{plan_after_pause, plan_before_relocation};
pub(crate) use diff::changed_keys;
pub use diff::explain_changes;
pub(crate) use draft::{Audience, PreviousSecrets, Records, RestoreScope};
pub use edit::Edits;
pub(crate) use effect::{Difference, are_other_images, differ_only_in_files, difference};
pub(crate) use left_behind::has_anonymous_volumes;
pub use object_user::{ObjectUser, StackPart};
pub(crate) use publish::service_keys;
pub(crate) use replacement::{
    Relocation, can_overlap, plan_end_of_evictions, plan_relocations, plan_slots, replaces_beside,
};
pub(crate) use replicas::completes;
pub(crate) use rollback::{
    RollbackScope, adapt_to_present, plan as plan_way_back, plan_rollback, rollback_rules, skip_shared_steps, up_of,
};
pub(crate) use steps::follow_restored_data;

use crate::answer::Answer;
use crate::error::Refusal;
use crate::log::command::{ApplyStack, PutService};
pub use crate::moment::Moment;
pub use crate::operation::{Operation, OperationId, Plan, ResourceKind, Verb};
use crate::state::State;

/// A finished draft: the answer for the user, and the records for the state.
pub(crate) struct Planned {
    pub(crate) answer: Answer,
    pub(crate) records: Records,
}

/// The services that `up` of these services (none = all) includes: themselves and, unless `no_deps`, their dependencies.
///
/// # Errors
/// An unknown service.
pub fn selected_services(
    state: &State,
    spec: &StackSpec,
    services: &[String],
    no_deps: bool,
) -> Result<BTreeSet<String>, Refusal> {
    let mut draft = draft::Draft::new(state, &spec.name, Moment::default());
    up::select(&mut draft, spec, services, no_deps).map(|selection| selection.all)
}

/// The plan of `up`.
///
/// # Errors
/// Why it is refused.
pub fn up(state: &State, request: &ApplyStack, moment: Moment) -> Result<Answer, Refusal> {
    up::plan(state, request, moment).map(|planned| planned.answer)
}

/// The plan of a write by a client of Swarm.
pub(crate) fn plan_put(state: &State, request: &PutService, moment: Moment) -> Result<Planned, Refusal> {
    put::check(state, request)?;
    let mut planned = if request.is_rollback && request.version.is_some() {
        plan_way_back(state, RollbackScope::Settings(request), moment)?
    } else {
        put::plan(state, request, moment)?
    };
    planned.records.audience = Audience::NoOne;
    Ok(planned)
}

pub(crate) use act::plan as plan_act;
pub(crate) use act::plan_desired;
pub(crate) use attach::{plan_attach, plan_detach};
pub(crate) use change::plan as plan_change;
pub(crate) use down::plan as plan_down;
pub(crate) use job_run::{next_run, plan as plan_run_of_job, plan_step};
pub(crate) use objects::{is_name, plan_network, plan_reservation, plan_volume};
pub(crate) use revision::drop_labels_from_digests;
pub(crate) use run::plan as plan_run;
pub(crate) use scale::plan as plan_scale;
pub(crate) use up::plan as plan_up;
pub(crate) use up::{plan_files, plan_service, plan_up_or_restore};
