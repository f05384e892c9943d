//! How tasks were planned under former rules.

use orch_spec::model::{MountSource, NamespaceMode, ServiceSpec};

use super::{unsupported, unsupported_mount};
use crate::error::Refusal;
use crate::rules::Level;
use crate::state::State;

/// Before 0.5, the endpoints of a task had the order of its interfaces.
pub(super) fn has_no_main_address(state: &State) -> bool {
    state.predates(Level::V0_5)
}

/// Before 0.2, a service could not join the namespaces of a standalone container.
pub(super) fn joins_only_tasks(state: &State) -> bool {
    state.predates(Level::V0_2)
}

/// Before 0.2, a new task could get a volume that was being removed.
pub(super) fn takes_removed_volumes(state: &State) -> bool {
    state.predates(Level::V0_2)
}

/// Before 0.2, new anonymous volumes were neither passed on to a replacement, nor created by a rolling update.
pub(crate) fn anonymous_volumes_belong_to_slot(state: &State) -> bool {
    state.predates(Level::V0_2)
}

/// Before 0.3, each old task on a lost node waited for a replacement that was created at once, also if no failover had replaced it.
pub(super) fn any_lost_leftover_waits(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, an old task of a `stop-first` update stopped as soon as a later replacement beside it was created.
pub(super) fn leftovers_keep_hand_over(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, a plan refused settings that a manager of an older version would not know.
pub(super) fn refuses_newer_settings(state: &State) -> bool {
    state.predates(Level::V0_3)
}

/// Before 0.3, `userns_mode: keep-id` was refused; before 0.1, so were mounts of the type `image` and CDI devices.
pub(super) fn check_supported(state: &State, service: &str, spec: &ServiceSpec) -> Result<(), Refusal> {
    for mount in &spec.volumes {
        let kind = match &mount.source {
            MountSource::Image { .. } if state.predates(Level::V0_1) => "image",
            MountSource::Other { kind, .. } => kind,
            MountSource::Image { .. }
            | MountSource::Volume { .. }
            | MountSource::Bind { .. }
            | MountSource::Tmpfs { .. } => continue,
        };
        return Err(unsupported_mount(service, kind, &mount.target));
    }

    if spec.userns_mode == NamespaceMode::KeepId {
        return Err(unsupported(service, "`userns_mode: keep-id`".to_owned(), "upgrade all managers"));
    }
    if state.predates(Level::V0_1)
        && let Some(device) = spec.devices.iter().find(|device| device.is_cdi())
    {
        let what = format!("CDI device `{}`", device.source);
        return Err(unsupported(service, what, "use the path of a device below /dev"));
    }
    Ok(())
}

/// Before 0.5, a renamed service started on its data while its former container was still stopping.
pub(super) fn starts_beside_renamed(state: &State) -> bool {
    state.predates(Level::V0_5)
}
