//! Plans an automatic update.

use super::draft::Draft;
use super::{Moment, Planned, replacement, up};
use crate::error::{Refusal, SpecFault};
use crate::log::command::UpdateService;
use crate::state::{Revision, State};

/// Only the image changes. The service exists.
pub(crate) fn plan_auto_update(state: &State, request: &UpdateService, moment: Moment) -> Result<Planned, Refusal> {
    let (mut draft, name) = (Draft::new(state, &request.stack, moment), &request.service);
    if !state.follows(crate::rules::JOINED_UPDATES) && replacement::has_joined_containers(&draft, name) {
        return Err(
            SpecFault::Options("there would be no rollback: other containers join its namespaces".to_owned()).into()
        );
    }
    draft.is_automatic = true;
    let present = &draft.stack.services[name];
    let (revision, replicas) = (Revision::clone(state.revision(present.revision)), present.replicas);
    up::replan(&mut draft, name, revision, replicas, &request.image_id, false)?;
    Ok(draft.finish())
}
