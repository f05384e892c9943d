//! `--no-recreate`: a service whose containers all stay keeps their version.
//!
//! Releases, snapshots and later replacements read the service's record. With the version of the file there, a backup would pair the data
//! with a version that has never opened it.

use orch_notice as notice;

use super::desired::Version;
use super::diff::explain_changes;
use super::draft::Draft;
use super::effect::are_other_images;
use super::revision::with_needed_lease;
use crate::state::{PreviousVersion, Revision, Task};

/// The specification and the image ID that a service keeps, if the plan gives no container the planned ones.
pub(super) fn kept_version(
    draft: &mut Draft<'_>,
    name: &str,
    planned: &Revision,
    image_id: &str,
    replicas: u32,
) -> Option<Version> {
    let planned = with_needed_lease(draft, planned.clone());
    let running = running_version(draft, name, &planned, image_id, replicas)?;

    let mut kept = Revision::clone(draft.revision(running.revision));
    if explain_changes(&kept, &planned).is_empty() {
        return Some(Version { revision: planned, image_id: running.image_id });
    }

    if planned.has_other_egress(&kept) {
        draft.warn_once(notice::egress_awaits_up(&name));
    }
    // A new restriction needs no new container, and must not wait for one.
    kept.take_routes_with_own_ports(&planned);
    Some(Version { revision: kept, image_id: running.image_id })
}

fn running_version(
    draft: &Draft<'_>,
    name: &str,
    planned: &Revision,
    image_id: &str,
    replicas: u32,
) -> Option<PreviousVersion> {
    let state = draft.state;
    // An update in progress goes on to the planned version.
    let service = draft.stack.services.get(name).filter(|service| !service.is_rolling())?;
    let tasks: Vec<&Task> = draft.replicas_of(name).iter().filter_map(|id| draft.task(id)).collect();
    if planned.spec.is_scheduled() || tasks.len() < replicas as usize {
        return None;
    }

    let is_job = planned.spec.deploy.mode.is_job();
    let gets_new_container = tasks.iter().any(|task| task.is_cleared() || is_job && !state.has_completed(task));
    if gets_new_container || any_has_version(draft, &tasks, planned, image_id) {
        return None;
    }

    if any_has_version(draft, &tasks, draft.revision(service.revision), &service.image_id) {
        return Some(service.version());
    }
    let newest = tasks.iter().max_by_key(|task| task.sequence)?;
    Some(PreviousVersion { revision: newest.revision, image_id: newest.image_id.clone() })
}

fn any_has_version(draft: &Draft<'_>, tasks: &[&Task], revision: &Revision, image_id: &str) -> bool {
    let mut of_image = tasks.iter().filter(|task| !are_other_images(&task.image_id, image_id));
    of_image.any(|task| explain_changes(draft.revision(task.revision), revision).is_empty())
}
