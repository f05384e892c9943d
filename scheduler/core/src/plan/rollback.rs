//! Plans the return of a service to a former specification. Its rolling update then replaces the tasks.

use super::draft::Draft;
use super::{Moment, Planned, publish, revision};
use crate::plan::policy::carry_policy;
use crate::rules;
use crate::state::{Former, Revision, State};

/// The service exists.
pub(crate) fn plan_rollback(state: &State, stack: &str, name: &str, former: &Former, moment: Moment) -> Planned {
    let mut draft = Draft::new(state, stack, moment);
    let mut wanted = Revision::clone(state.revision(former.revision));
    draft.warnings = carry_policy(state, (stack, name), &mut wanted, false);
    let wanted = revision::with_needed_lease(&draft, revision::with_present_folders(state, stack, wanted));
    let id = draft.records.revise(state, former.revision, wanted);
    if let Some(service) = draft.stack.services.get_mut(name) {
        service.reject_image_for(&former.image_id);
        (service.revision, service.image_id) = (id, former.image_id.clone());
        service.generation += 1;
        service.history.pop_if(|last| last == former);
    }
    let revision = draft.revision(id).clone();
    if revision.spec.deploy.mode.is_job() && !revision.spec.is_scheduled() {
        draft.warn(format!("job {name} runs again, in its former version"));
    }
    // A rollback must not get stuck.
    if state.follows(rules::ROLLED_BACK_PORTS)
        && let Err(refusal) = publish::ensure(&mut draft, name, &revision)
    {
        draft.warn(format!("service {name} keeps its present ports: {refusal}"));
    }
    draft.finish_unattended()
}
