//! The checks of an `up` that the state machine cannot make: the versions of the managers, and the folders of this host.

use std::path::Path;
use std::time::Duration;

use orch_api::error::{ErrorCode, ErrorDetail};
use orch_core::State;
use orch_spec::model::{MountSource, ServiceSpec, StackSpec};

use crate::control::Control;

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
    let shared = if share_binds { Vec::new() } else { control.read(|state| shared_binds(state, spec)) };
    // A path that is missing becomes a folder. Sockets and single files are no data of a stack.
    match shared.into_iter().find(|(path, _)| std::fs::metadata(path).map_or(true, |found| found.is_dir())) {
        None => Ok(()),
        Some((path, other)) => Err(ErrorDetail::new(
            ErrorCode::Conflict,
            format!("stack {} would write to the folder {path}, as {other} does", spec.name),
        )
        .with_hint("mount it read-only, make it a volume, or allow it with `up --share-binds`")),
    }
}

fn writable_binds(service: &ServiceSpec) -> impl Iterator<Item = &String> {
    service.volumes.iter().filter(|mount| !mount.read_only).filter_map(|mount| match &mount.source {
        MountSource::Bind { path, .. } => Some(path),
        _ => None,
    })
}

/// The writable bind mounts of a copy that its original or another copy has too, each with that stack.
fn shared_binds(state: &State, spec: &StackSpec) -> Vec<(String, String)> {
    let is_allowed = state.stacks.get(&spec.name).is_some_and(|stack| stack.data.shares_binds);
    let Some(copy) = spec.copy.as_ref().filter(|_| !is_allowed) else { return Vec::new() };
    let mut shared = Vec::new();
    for other in state.stacks.values().filter(|it| it.name != spec.name && state.original_of(&it.name) == copy.original)
    {
        let theirs: Vec<&String> =
            other.services.values().flat_map(|it| writable_binds(&state.revision(it.revision).spec)).collect();
        let overlaps = |own: &&String| {
            theirs.iter().any(|path| Path::new(own).starts_with(path) || Path::new(path).starts_with(own))
        };
        shared.extend(
            spec.services
                .values()
                .flat_map(writable_binds)
                .filter(overlaps)
                .map(|path| (path.clone(), other.name.clone())),
        );
    }
    shared
}
