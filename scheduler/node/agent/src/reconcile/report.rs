//! Reports to the control plane: statuses of tasks, copies of volumes, removed networks and volumes, the node's facts.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use orch_assignment::NodeReport;
use tokio::sync::mpsc;

use crate::reconcile::throttle;
use crate::resources::network::underlay;
use crate::{Shared, now_ms};

/// Pause after a report, as a multiple of the time that it took to check every task.
const REPORT_PAUSE_FACTOR: u32 = 8;
/// The last reports of a command stay below this.
const MIN_REPORT_PAUSE: Duration = Duration::from_millis(5);
/// The check may have been slow only because the host was busy.
const MAX_REPORT_PAUSE: Duration = Duration::from_millis(20);
/// Between two reads of the free space, and of the files that describe devices. Drivers write those at boot and when they are updated.
const FACTS_POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Reports every change since the last report.
pub(crate) async fn report_changes(shared: Arc<Shared>, reports: mpsc::Sender<NodeReport>) {
    let mut version = shared.version.subscribe();
    let facts = crate::resources::facts::facts(&shared);
    if reports.send(NodeReport::Facts(facts)).await.is_err() {
        return;
    }

    let mut pauses = throttle::Pauses::of_at_least(MIN_REPORT_PAUSE);
    loop {
        let began;
        let (copies, changed, networks, volumes, applied) = {
            let state = &mut *shared.lock();
            began = Instant::now();
            let copies = state.copies_reported.next(&state.assignment, &state.observed.copies);
            let changed = state.changed_statuses(now_ms());
            let applied = (state.endpoints_applied != state.endpoints_reported).then_some(state.endpoints_applied);
            state.endpoints_reported = state.endpoints_applied;
            let networks = std::mem::take(&mut state.networks_removed);
            (copies, changed, networks, std::mem::take(&mut state.volumes_removed), applied)
        };
        pauses.add(began, (began.elapsed() * REPORT_PAUSE_FACTOR).min(MAX_REPORT_PAUSE));

        // Before the statuses: a task with a container has its volumes.
        let mut batch: Vec<NodeReport> = copies.into_iter().collect();
        if !changed.is_empty() {
            batch.push(NodeReport::Tasks(changed));
        }
        if !networks.is_empty() {
            batch.push(NodeReport::NetworksRemoved(networks));
        }
        if !volumes.is_empty() {
            batch.push(NodeReport::VolumesRemoved(volumes));
        }
        // Before the confirmation, on which `up` returns and names ports that are not published.
        batch.extend(underlay::changed_report(&shared).map(NodeReport::Underlay));
        if let Some(version) = applied {
            batch.push(NodeReport::Applied { version });
        }

        for report in batch {
            if reports.send(report).await.is_err() {
                return;
            }
        }

        let reported = Instant::now();
        if version.changed().await.is_err() {
            return;
        }
        pauses.wait().await;
        throttle::pause(&shared, throttle::Round::Report, reported).await;
    }
}

/// The facts that can change while the agent runs.
#[derive(PartialEq)]
struct ChangingFacts {
    devices: Vec<String>,
    low_disk: Option<String>,
    mtu: Option<u32>,
}

impl ChangingFacts {
    fn read(shared: &Shared) -> Self {
        Self {
            devices: shared.engine.cdi_devices().names(),
            low_disk: crate::resources::facts::low_disk(shared),
            mtu: crate::resources::facts::mtu(shared),
        }
    }
}

/// Reports the node's facts again when its devices or its MTU change, its disk fills up, or a path breaks.
pub(crate) async fn report_facts(shared: Arc<Shared>, reports: mpsc::Sender<NodeReport>) {
    let mut known = ChangingFacts::read(&shared);
    let mut changes = shared.version.subscribe();
    let mut was_in_cluster = false;
    let mut is_unreported = false;

    loop {
        // The first manager has an MTU from then on.
        let enters_cluster = async {
            while !shared.netd.is_clustered() {
                changes.changed().await.ok()?;
            }
            Some(())
        };
        let mut has_other_paths = false;
        tokio::select! {
            () = shared.network.paths_changed.notified() => has_other_paths = true,
            () = tokio::time::sleep(orch_api::clock::shortened(FACTS_POLL_INTERVAL)) => {}
            Some(()) = enters_cluster, if !was_in_cluster => was_in_cluster = true,
        }

        let mut now = ChangingFacts::read(&shared);
        // A link that is away for a moment keeps its MTU.
        now.mtu = now.mtu.or(known.mtu);
        let has_no_unused = now.low_disk.is_some() && !crate::resources::image::disk_space::has_unused(&shared).await;
        let has_other_advice = shared.images.has_no_unused.swap(has_no_unused, Relaxed) != has_no_unused;

        if now != known || has_other_advice || has_other_paths {
            tracing::info!(
                devices = now.devices.join(", "),
                low_disk = now.low_disk,
                mtu = now.mtu,
                "facts of this node changed"
            );
            known = now;
            is_unreported = true;
        }
        if is_unreported && let Ok(turn) = reports.try_reserve() {
            turn.send(NodeReport::Facts(crate::resources::facts::facts(&shared)));
            is_unreported = false;
        }
    }
}
