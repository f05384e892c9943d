//! Keeps `up` from taking an automatic update back, and from repeating a failed change without a word.

mod legacy;

use orch_notice as notice;
use orch_spec::model::MountSource;

use super::desired::Version;
use super::diff::explain_changes;
use super::draft::Draft;
use super::effect::{are_other_images, have_same_containers};
use super::revision::with_needed_lease;
use crate::state::{PreviousVersion, Release, Releases, Revision, State, Task};

/// The image that an `up` or a restore deploys, where it has found the one with the id `named`.
pub(super) fn choose_image(
    draft: &mut Draft<'_>,
    name: &str,
    planned: &Revision,
    named: String,
    is_forced: bool,
) -> String {
    let is_way_back = draft.is_way_back();
    let Some(service) = draft.stack.services.get_mut(name) else { return named };
    if is_way_back {
        service.reject_image_for(&named);
        return named;
    }

    let Some(updates) = &service.auto_updates else { return named };
    if named == service.image_id || draft.state.revision(service.revision).spec.image != planned.spec.image {
        return named;
    }

    let present = service.image_id.clone();
    if updates.is_rejected(&named) && planned.updates_itself && !is_forced {
        let image = &planned.spec.image;
        draft.warn(notice::rolled_back_image_not_deployed(&name, &image));
        return present;
    }
    if updates.replaced.as_ref() == Some(&named) { present } else { named }
}

/// The deployed specification and image of a service that a request needs and has not named, if the service must not get the planned ones:
/// a rollback has taken them back, they lack a protection, or they would replace a server. `is_awaited`: another service waits for its end.
pub(super) fn deployed_instead(
    draft: &mut Draft<'_>,
    name: &str,
    planned: &Revision,
    image_id: &str,
    is_awaited: bool,
) -> Option<Version> {
    let state = draft.state;
    let is_server = is_kept_server(state, planned, is_awaited);
    if is_server {
        warn_of_upgrade_while_down(draft, name, image_id);
    }

    let deployed = state.stacks.get(&draft.stack.name)?.services.get(name)?.version();
    let releases = state.releases.get(&draft.stack.name)?;
    let taken_back = releases.kept.iter().rfind(|release| is_taken_back_with(state, release, name, planned, image_id));
    let why = match taken_back {
        Some(release) if !is_version(state, &deployed, planned, image_id) => {
            format!("has that of release {}, which was taken back", release.number)
        }
        _ if planned.lacks_protection_of(state.revision(deployed.revision)) => {
            "has a wider `x-egress` or other restrictions of a route, which only `up` applies".to_owned()
        }
        _ if is_server && would_replace_server(draft, name, &deployed, planned, image_id) => {
            format!("has another one, which `orch up {name}` applies")
        }
        _ => return None,
    };

    draft.warn(notice::version_kept(&name, &why));
    Some(Version { revision: Revision::clone(state.revision(deployed.revision)), image_id: deployed.image_id })
}

/// Whether a service is meant to run on, so that a request which only needs it leaves its version alone.
fn is_kept_server(state: &State, planned: &Revision, is_awaited: bool) -> bool {
    if legacy::run_replaces_dependencies(state) {
        return false;
    }

    !is_awaited && !planned.spec.deploy.mode.is_job()
}

/// Whether a release had this version of the service, and was taken back.
fn is_taken_back_with(state: &State, release: &Release, name: &str, planned: &Revision, image_id: &str) -> bool {
    release.is_taken_back
        && release.services.get(name).is_some_and(|version| is_version(state, version, planned, image_id))
}

fn is_version(state: &State, version: &PreviousVersion, planned: &Revision, image_id: &str) -> bool {
    version.image_id == image_id && explain_changes(state.revision(version.revision), planned).is_empty()
}

/// Whether the plan would give other containers to a service that runs or has data. An upgrade of a database cannot be taken back.
///
/// A service that the project builds, and that has no data, is the code under test. It follows its sources, as in Compose.
fn would_replace_server(
    draft: &Draft<'_>,
    name: &str,
    deployed: &PreviousVersion,
    planned: &Revision,
    image_id: &str,
) -> bool {
    let state = draft.state;
    let present = state.revision(deployed.revision);
    let replicas: Vec<&Task> = state.service_tasks(&draft.stack.name, name).filter(|task| task.is_replica()).collect();
    let has_data = mounts_data(present) && replicas.iter().any(|task| task.was_started())
        || replicas.iter().any(|task| !task.status.anonymous_volumes.is_empty());
    let serves = present.spec.build.is_none() && replicas.iter().any(|task| task.has_process());
    if !has_data && !serves {
        return false;
    }

    let wanted = with_needed_lease(draft, planned.clone());
    !have_same_containers(state, (present, &deployed.image_id), (&wanted, image_id))
}

fn mounts_data(revision: &Revision) -> bool {
    let mut writable = revision.spec.volumes.iter().filter(|mount| !mount.read_only);
    writable.any(|mount| matches!(mount.source, MountSource::Volume { .. } | MountSource::Bind { .. }))
}

/// A service that is down has no version to keep, but its data may have one.
fn warn_of_upgrade_while_down(draft: &mut Draft<'_>, name: &str, image_id: &str) {
    let state = draft.state;
    let releases = state.releases.get(&draft.stack.name).filter(|releases| !releases.is_reset);
    let Some(last) = releases.and_then(Releases::present).and_then(|release| release.services.get(name)) else {
        return;
    };

    let revision = state.revision(last.revision);
    let has_data = revision.spec.build.is_none() && mounts_data(revision);
    if has_data && !draft.stack.services.contains_key(name) && are_other_images(&last.image_id, image_id) {
        draft.warn(notice::other_image_on_data(&name));
    }
}

/// The image for a write that names the same one as before: the deployed one, if the name now means one that a rollback has taken back.
pub(super) fn unless_taken_back(draft: &mut Draft<'_>, name: &str, planned: &Revision, named: String) -> String {
    let state = draft.state;
    let image = &planned.spec.image;
    let Some(service) = draft.stack.services.get(name) else { return named };
    if state.revision(service.revision).spec.image != *image {
        return named;
    }
    let Some(number) = taken_back(draft, name, &named) else { return named };

    let present = service.image_id.clone();
    draft.warn(notice::rolled_back_image_not_written(&name, &image, &number));
    present
}

/// The release in which a service had this image, if a rollback has taken it back.
fn taken_back(draft: &Draft<'_>, name: &str, image_id: &str) -> Option<u64> {
    let mut images = draft.state.releases.get(&draft.stack.name).into_iter().flat_map(Releases::taken_back_images);
    images.find(|(service, image, _)| *service == name && *image == image_id).map(|(.., release)| release.number)
}

/// Warns if an `up` deploys an image that a rollback has taken back. With other volumes it is a new attempt, as for a new major version
/// of a database.
pub(super) fn warn_of_repetition(draft: &mut Draft<'_>, name: &str, planned: &Revision, image_id: &str) {
    let state = draft.state;
    if draft.is_way_back() {
        return;
    }
    let Some(number) = taken_back(draft, name, image_id) else { return };

    let mut kept = state.releases.get(&draft.stack.name).into_iter().flat_map(|releases| &releases.kept);
    let version = kept.find(|release| release.number == number).and_then(|release| release.services.get(name));
    if version.is_some_and(|version| state.revision(version.revision).volumes != planned.volumes) {
        return;
    }

    if let Some(warning) = legacy::repetition_warning(state, name, number) {
        draft.warn(warning);
        return;
    }
    // The image of a working copy does not have its code.
    if state.is_working_copy(&draft.stack.name, name) {
        return;
    }
    // That release has added or renamed the service, and not changed its image.
    if state.stacks.get(&draft.stack.name).is_some_and(|stack| !stack.services.contains_key(name)) {
        return;
    }
    draft.warn(notice::rolled_back_image_deployed(&name, &number));
}
