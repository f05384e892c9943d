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
    let Some(updates) = service.auto_updates.as_ref().filter(|_| named != service.image_id && is_same()) else {
        return named;
    };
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

/// The deployed specification and image of a service, if a rollback has taken back the planned ones.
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
    let number = taken_back.rfind(|it| it.services.get(name).is_some_and(is_planned) && !is_planned(&deployed))?.number;
    draft.warn(format!(
        "service {name} keeps its version: the stack file has that of release {number}, which was taken back"
    ));
    Some((Revision::clone(state.revision(deployed.revision)), deployed.image_id))
}

/// Warns if an `up` deploys an image that a rollback has taken back.
pub(super) fn warn_of_repetition(draft: &mut Draft<'_>, name: &str, image_id: &str) {
    let releases = draft.state.releases.get(&draft.stack.name).filter(|_| draft.restored_images.is_none());
    let mut taken_back = releases.into_iter().flat_map(Releases::taken_back_images);
    if let Some((.., release)) = taken_back.find(|(service, image, _)| *service == name && *image == image_id) {
        let number = release.number;
        draft.warn(format!("service {name} repeats release {number}, which was taken back: it gets that image again"));
    }
}
