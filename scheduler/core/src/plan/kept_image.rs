//! Keeps `up` from taking an automatic update back, and from repeating a failed change without a word.

use super::diff::explain_changes;
use super::draft::Draft;
use crate::state::{Former, Releases, Revision};

/// The image that an `up` or a restore deploys, where it has found the one with the id `named`.
pub(super) fn choose_image(
    draft: &mut Draft<'_>,
    name: &str,
    planned: &Revision,
    named: String,
    is_forced: bool,
) -> String {
    let Some(service) = draft.stack.services.get_mut(name) else { return named };
    if draft.restored_images.is_some() {
        service.reject_image_for(&named);
        return named;
    }
    let is_same = || draft.state.revision(service.revision).spec.image == planned.spec.image;
    let Some(updates) = &service.auto_updates else { return named };
    if named == service.image_id || !is_same() {
        return named;
    }
    let present = service.image_id.clone();
    if updates.is_rejected(&named) && planned.updates_itself && !is_forced {
        let image = &planned.spec.image;
        draft.warn(format!(
            "service {name} keeps its image: {image} means one that was rolled back; --force-recreate deploys it"
        ));
        return present;
    }
    if updates.replaced.as_ref() == Some(&named) { present } else { named }
}

/// The deployed specification and image of a service, if a rollback has taken back the planned ones, or they lack a protection.
pub(super) fn deployed_instead(
    draft: &mut Draft<'_>,
    name: &str,
    planned: &Revision,
    image_id: &str,
) -> Option<(Revision, String)> {
    let state = draft.state;
    let is_planned =
        |it: &Former| it.image_id == image_id && explain_changes(state.revision(it.revision), planned).is_empty();
    let deployed = state.stacks.get(&draft.stack.name)?.services.get(name)?.version();
    let mut taken_back = state.releases.get(&draft.stack.name)?.kept.iter().filter(|it| it.is_taken_back);
    let why = match taken_back.rfind(|it| it.services.get(name).is_some_and(is_planned) && !is_planned(&deployed)) {
        Some(release) => format!("has that of release {}, which was taken back", release.number),
        None if planned.lacks_protection_of(state.revision(deployed.revision)) => {
            "has a wider `x-egress` or other restrictions of a route, which only `up` applies".to_owned()
        }
        None => return None,
    };
    draft.warn(format!("service {name} keeps its version: the stack file {why}"));
    Some((Revision::clone(state.revision(deployed.revision)), deployed.image_id))
}

/// The image for a write that names the same one as before: the deployed one, if the name now means one that a rollback has taken back.
pub(super) fn unless_taken_back(draft: &mut Draft<'_>, name: &str, planned: &Revision, named: String) -> String {
    let state = draft.state;
    let image = &planned.spec.image;
    let present = draft.stack.services.get(name).filter(|it| state.revision(it.revision).spec.image == *image);
    let Some((present, number)) = present.map(|it| it.image_id.clone()).zip(taken_back(draft, name, &named)) else {
        return named;
    };
    draft.warn(format!(
        "service {name} keeps its image: {image} means that of release {number}, which was taken back; --force deploys it"
    ));
    present
}

/// The release in which a service had this image, if a rollback has taken it back.
fn taken_back(draft: &Draft<'_>, name: &str, image_id: &str) -> Option<u64> {
    let mut images = draft.state.releases.get(&draft.stack.name).into_iter().flat_map(Releases::taken_back_images);
    images.find(|(service, image, _)| *service == name && *image == image_id).map(|(.., release)| release.number)
}

/// Warns if an `up` deploys an image that a rollback has taken back.
pub(super) fn warn_of_repetition(draft: &mut Draft<'_>, name: &str, image_id: &str) {
    if draft.restored_images.is_none()
        && let Some(number) = taken_back(draft, name, image_id)
    {
        draft.warn(format!("service {name} repeats release {number}, which was taken back: it gets that image again"));
    }
}
