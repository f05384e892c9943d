//! The removal of this node's volumes on request: what keeps a volume, for each reason to remove it.
//!
//! The engine refuses while a container mounts a volume. All other holders come with the assignment.

use std::time::Duration;

use orch_api::error::{ErrorCode, ErrorDetail};
use orch_engine::engine::{EngineError, Pruned};
use orch_engine::volume::{Removal, VolumeError};
use orch_spec::assignment::{Assignment, VolumeReports};

use crate::{Shared, copies};

/// How long a removal waits for the control plane to drop its record. Without a manager, that happens later.
const RECORD_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a volume is to go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reason {
    /// It seems unused.
    Prune,
    /// A user has named it.
    Named,
    /// Another node has an equal or newer copy.
    Covered,
}

/// Refuses the removal of a volume that something needs.
fn check(assignment: &Assignment, name: &str, reason: Reason) -> Result<(), ErrorDetail> {
    if let Some(holder) = assignment.held_volumes.get(name) {
        return Err(ErrorDetail::new(ErrorCode::InUse, format!("volume {name} is in use by {holder}")));
    }
    let assigned = assignment.volumes.iter().find(|volume| volume.name == name);
    let is_needed = match reason {
        Reason::Prune => assigned.is_some() || assignment.kept_volumes.contains(name),
        // Its user may choose another copy instead.
        Reason::Named => assigned.is_some_and(|volume| volume.problem.is_empty()),
        // Volumes of `volume create` are assigned to all nodes.
        Reason::Covered => assigned.is_some_and(|volume| volume.data.is_some()),
    };
    if !is_needed {
        return Ok(());
    }
    let detail = ErrorDetail::new(ErrorCode::InUse, format!("volume {name} belongs to a running stack"));
    Err(detail.with_hint("`orch down -v` removes a stack with its volumes"))
}

/// Removes one volume.
pub(crate) fn remove<E>(shared: &Shared, name: &str, reason: Reason, removal: &Removal) -> Result<(), E>
where
    E: From<ErrorDetail> + From<EngineError>,
{
    let assignment = shared.lock().assignment.clone();
    check(&assignment, name, reason)?;
    shared.engine.remove_volume(name, removal)?;
    shared.lock().observed.volumes.remove(name);
    copies::refresh(shared, name);
    report_missing(shared);
    Ok(())
}

/// Removes the volumes that nothing needs: anonymous ones, or `all`.
pub(crate) fn prune<E>(shared: &Shared, all: bool) -> Result<Pruned, E>
where
    E: From<ErrorDetail> + From<EngineError>,
{
    let is_known = {
        let state = shared.lock();
        state.assigned && !(all && state.assignment.volume_reports == VolumeReports::All)
    };
    if !is_known {
        let text = "this node does not know yet which volumes its stacks need";
        return Err(ErrorDetail::new(ErrorCode::Unavailable, text).with_hint("it needs contact to a manager").into());
    }
    // Asked for each volume just before it goes: measuring a large one takes long.
    let is_free = |name: &str| check(&shared.lock().assignment, name, Reason::Prune).is_ok();
    let pruned = shared.engine.prune_volumes(all, is_free)?;
    shared.lock().observed.volumes.retain(|name| !pruned.volumes.contains(name));
    copies::refresh_all(shared);
    report_missing(shared);
    Ok(pruned)
}

/// Reports the anonymous volumes that have a record, and are gone.
pub(crate) fn report_missing(shared: &Shared) {
    let assignment = shared.lock().assignment.clone();
    let missing = assignment
        .anonymous_volumes
        .iter()
        .filter(|name| matches!(shared.engine.volumes().inspect(name), Err(VolumeError::NotFound { .. })));
    let missing: Vec<_> = missing.map(|name| (name.clone(), None)).collect();
    if !missing.is_empty() {
        shared.lock().volumes_removed.extend(missing);
        shared.touch();
    }
}

/// Waits until the control plane knows that these volumes are gone, so that it does not refuse the user's next command for them.
pub(crate) async fn records_are_gone(shared: &Shared, names: &[String]) {
    let mut version = shared.version.subscribe();
    let has_record = || names.iter().any(|name| shared.lock().assignment.anonymous_volumes.contains(name));
    let _ =
        tokio::time::timeout(RECORD_TIMEOUT, async { while has_record() && version.changed().await.is_ok() {} }).await;
}

#[cfg(test)]
mod tests {
    use orch_spec::assignment::{Holder, VolumeAssignment};

    use super::*;

    #[test]
    fn each_reason_overrides_only_its_holders() {
        let volume = |name: &str, problem: &str| VolumeAssignment {
            name: name.into(),
            problem: problem.into(),
            ..Default::default()
        };
        let assignment = Assignment {
            volumes: vec![volume("assigned", ""), volume("outdated", "its data is missing")],
            kept_volumes: ["kept".into()].into(),
            held_volumes: [("held".into(), Holder::Restore("shop".into()))].into(),
            ..Assignment::default()
        };
        let removable = |reason| {
            let names = ["free", "kept", "outdated", "assigned", "held"];
            Vec::from_iter(names.into_iter().filter(|name| check(&assignment, name, reason).is_ok()))
        };
        assert_eq!(removable(Reason::Prune), ["free"]);
        assert_eq!(removable(Reason::Named), ["free", "kept", "outdated"]);
        assert_eq!(removable(Reason::Covered), ["free", "kept", "outdated", "assigned"]);
        assert_eq!(
            check(&assignment, "held", Reason::Named).unwrap_err().message,
            "volume held is in use by a restore of stack shop"
        );
    }
}
