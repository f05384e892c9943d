//! Renews the leases of this node's containers. Their shims kill them when the renewals stay away.

use std::collections::BTreeSet;
use std::sync::Arc;

use orch_api::lease::{Lease, LeaseRenewal};
use orch_assignment::{Assignment, TaskAssignment};
use orch_engine::lease::{HostLease, boot_time_ms};
use orch_spec::model::{MountSource, ServiceSpec};
use tokio::sync::watch;

use crate::{Shared, chain};

/// The leases by the engine's record, which outlives the agent.
fn present(shared: &Shared) -> Lease {
    let HostLease { renewed_at, epoch } = shared.engine.lease();
    Lease { renewed_at, epoch }
}

/// The lease of a standalone container: that of the services whose volumes it writes to. Those volumes may fail over when the lease ends.
pub(crate) fn of_shared_volumes(assignment: &Assignment, spec: &ServiceSpec) -> Option<u64> {
    let mut written = BTreeSet::new();
    for mount in spec.volumes.iter().filter(|mount| !mount.read_only) {
        if let MountSource::Volume { name: Some(name), .. } = &mount.source {
            written.insert(name);
        }
    }

    let owners = assignment.tasks.iter().filter(|task| {
        let is_source = spec.volumes_from.iter().any(|from| !from.read_only && from.source == task.container_name);
        task.volumes.values().any(|name| is_source || written.contains(name))
    });
    owners.filter_map(|task| task.lease_ms).min()
}

/// The epoch in which a start of the task is decided now; `None` if it has a lease and is no longer to start.
pub(crate) fn start_epoch(shared: &Shared, task: &TaskAssignment) -> Option<u64> {
    if task.lease_ms.is_none() {
        return Some(0);
    }
    // In this order: an epoch begins only after the assignment that removes the tasks that run elsewhere.
    let epoch = present(shared).epoch;
    shared.lock().task(&task.id).is_some_and(|now| now.desired == task.desired).then_some(epoch)
}

/// Calls `start` with the epoch of its decision. A shim refuses that if a new epoch has begun since, so the start is then decided again.
pub(crate) fn start_in_epoch<T, E>(
    shared: &Shared,
    task: &TaskAssignment,
    epoch: u64,
    start: impl Fn(u64) -> Result<T, E>,
) -> Result<T, E> {
    start(epoch).or_else(|error| start_epoch(shared, task).filter(|now| *now != epoch).map_or(Err(error), &start))
}

/// Stores the leases for shims and for the next plan.
fn store(shared: &Arc<Shared>, lease: Lease) {
    let Lease { renewed_at, epoch } = lease;
    if let Err(e) = shared.engine.renew_lease(HostLease { renewed_at, epoch }) {
        tracing::warn!(error = chain(&e), "cannot renew the leases of containers, which will be stopped");
        return;
    }

    let previous = std::mem::replace(&mut shared.lock().observed.lease, lease);
    if previous.epoch != epoch {
        // Containers that had to stop, or wait for the first renewal, start now.
        shared.touch();
    }
}

/// Receives the renewals.
pub(crate) async fn renew(shared: Arc<Shared>, mut renewals: watch::Receiver<Option<LeaseRenewal>>) {
    let first = *renewals.borrow();
    let mut present = present(&shared);
    if present.renewed_at == LeaseRenewal::ALONE.renewed_at && first != Some(LeaseRenewal::ALONE) {
        // This host was alone until now.
        present.renewed_at = boot_time_ms();
        store(&shared, present);
    }
    shared.lock().observed.lease = present;

    loop {
        let renewal = *renewals.borrow_and_update();
        if let Some(renewal) = renewal {
            let inner = shared.clone();
            let _ = tokio::task::spawn_blocking(move || apply(&inner, renewal)).await;
        }
        if renewals.changed().await.is_err() {
            // The sender lives as long as the node is connected, on a single host not even so long.
            return;
        }
    }
}

fn apply(shared: &Arc<Shared>, renewal: LeaseRenewal) {
    let (removed_at, present) = {
        let state = shared.lock();
        (state.assignment.lease_removed_at, state.observed.lease)
    };
    let now = boot_time_ms();
    let Some(renewed) = present.renewed(renewal, removed_at, now) else {
        tracing::debug!(?renewal, removed_at, "waiting for a newer assignment before leases are renewed");
        return;
    };

    if renewed.epoch != present.epoch {
        // Its shim kills a container as soon as its lease has run out. Should that take longer, a renewal must not bring it back.
        let is_over = |lease_ms: u64| present.is_over(lease_ms, now);
        let running = shared.engine.list().into_iter().filter(|info| info.state.phase.is_alive());
        let late: Vec<_> = running.filter(|i| i.config.lease.is_some_and(|lease| is_over(lease.length_ms))).collect();
        for info in &late {
            // It may have exited by now.
            let _ = shared.engine.kill(&info.config.id, nix::libc::SIGKILL);
        }
        if !late.is_empty() {
            return;
        }
        tracing::info!("the leader has renewed the leases of this node's containers");
    }

    store(shared, renewed);
}
