//! The checks of an `up` that the state machine cannot make: the versions of the managers, and the folders of this host.

use std::time::Duration;

use orch_api::error::{ErrorCode, ErrorDetail};
use orch_core::State;
use orch_spec::model::StackSpec;

use crate::control::Control;
use crate::shared_binds::check_binds;

/// How long a new agent may take to put its rules in force.
const RULES_TIMEOUT: Duration = Duration::from_secs(2);

/// Refuses what a manager of an older version would drop.
pub(super) async fn require_support(control: &Control) -> Result<(), ErrorDetail> {
    if control.wait_until(RULES_TIMEOUT, State::keeps_stack_data).await {
        return Ok(());
    }
    let text = "a manager of an older version knows neither snapshots, copies, replicas nor a time to live";
    Err(ErrorDetail::new(ErrorCode::Conflict, text)
        .with_hint("upgrade all managers first; `orch node ls` shows their versions"))
}

/// Checks a specification that is about to be applied.
pub(super) async fn check(
    control: &Control,
    spec: &StackSpec,
    has_ttl: bool,
    share_binds: bool,
) -> Result<(), ErrorDetail> {
    let is_replicated = spec.volumes.values().any(|volume| volume.replication().is_some());
    if has_ttl || is_replicated || spec.copy.is_some() || spec.snapshot_policy().schedule.is_some() {
        require_support(control).await?;
    }
    if share_binds { Ok(()) } else { check_binds(control, spec) }
}
