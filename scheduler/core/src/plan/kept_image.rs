//! Keeps `up` from taking an automatic update back, or repeating one that has failed.

use super::draft::Draft;
use crate::state::Revision;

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
