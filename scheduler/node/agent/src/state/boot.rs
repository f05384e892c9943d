//! Detects the first start after a boot. As with Docker, a boot starts containers with `restart: always` again even if they were stopped
//! manually; `unless-stopped` keeps them stopped.

use std::path::Path;

use orch_spec::model::{RestartPolicy, ServiceSpec};
use orch_spec::task::DesiredTask;

use crate::state::State;
use crate::state::record::Records;

/// The file in the agent's data directory that holds the id of the last boot.
pub(crate) const BOOT_ID_FILE: &str = "boot-id";

/// Whether this is the first agent since the host booted; records the boot. `false` for the first agent ever, which knows no earlier boot.
pub(crate) fn is_first_start(dir: &Path) -> bool {
    let Ok(present) = std::fs::read_to_string("/proc/sys/kernel/random/boot_id") else { return false };
    let file = dir.join(BOOT_ID_FILE);
    let former = std::fs::read_to_string(&file).unwrap_or_default();
    if former == present {
        return false;
    }
    if let Err(error) = std::fs::write(&file, present) {
        tracing::warn!(path = %file.display(), %error, "failed to record the host's boot id");
    }
    !former.is_empty()
}

/// Whether a boot starts this service again after a manual stop.
pub fn starts_at_boot(spec: &ServiceSpec) -> bool {
    spec.restart == Some(RestartPolicy::Always) && spec.deploy.restart_policy.is_none()
}

/// Starts the standalone containers that a boot starts again.
pub(crate) fn start_locals(state: &mut State, records: &Records) {
    let stopped = state.locals.values_mut().filter(|local| local.task.desired == DesiredTask::Stopped);
    for local in stopped.filter(|local| starts_at_boot(&local.task.spec)) {
        local.task.desired = DesiredTask::Running;
        if let Err(error) = records.write_local(local) {
            tracing::warn!(error = crate::chain(&error), "failed to record the start of a container");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boot_is_detected_once_and_not_by_the_first_agent() {
        let dir = std::env::temp_dir().join(format!("orch-boot-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("a temporary directory");
        assert!(!is_first_start(&dir), "no earlier boot is known");
        assert!(!is_first_start(&dir), "the same boot");
        std::fs::write(dir.join(BOOT_ID_FILE), "another").expect("it is writable");
        assert!(is_first_start(&dir));
        assert!(!is_first_start(&dir));
        std::fs::remove_dir_all(&dir).expect("it is ours");
    }
}
