//! Reads the counters of containers and proxy once a minute, and keeps the [`history`](crate::history) within its limits.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use orch_api::clock::shortened;
use orch_ingress::Proxy;

use crate::history::declared_service;
use crate::history::meter::{Reading, RunReading, Sample, Series};
use crate::{Shared, now_ms};

/// Coarse enough that a week of hundreds of services fits into tens of megabytes.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(60);
/// Samples between two removals of what is too old: the files have an hour each.
const SAMPLES_PER_EXPIRY: u64 = 30;

/// Background task.
pub(crate) async fn run(shared: Arc<Shared>) {
    // Only the assignment names the services.
    let mut changes = shared.version.subscribe();
    while !shared.lock().assigned && changes.changed().await.is_ok() {}
    let interval = u64::try_from(shortened(SAMPLE_INTERVAL).as_millis()).unwrap_or(u64::MAX);
    for round in 0..=u64::MAX {
        let _ = shared.blocking(move |shared| record(shared, round % SAMPLES_PER_EXPIRY == 1)).await;
        // All nodes take their samples at the full minute, so that these can be added up.
        tokio::time::sleep(Duration::from_millis(interval - now_ms() % interval)).await;
    }
}

fn record(shared: &Shared, expires: bool) {
    let history = &shared.history;
    if expires {
        history.expire(now_ms());
    }

    let reading = read(shared);
    let Some(sample) = history.meter.lock().take(reading) else { return };
    if let Err(error) = history.samples.append(&sample)
        && expires
    {
        tracing::warn!(%error, "failed to store the samples of services");
    }
}

/// What was used since the last stored sample. Blocks.
pub(crate) fn latest(shared: &Shared) -> Option<Sample> {
    let reading = read(shared);
    shared.history.meter.lock().peek(&reading)
}

fn read(shared: &Shared) -> Reading {
    let time = now_ms();
    let state = shared.lock();
    let assignment = state.assignment.clone();
    let mut containers = Vec::new();
    for task in &assignment.tasks {
        if let Some(container) = state.observed.tasks.get(&task.id).and_then(|seen| seen.container.as_ref()) {
            containers.push((task, container.id.clone(), container.started_at));
        }
    }
    drop(state);

    let mut runs = BTreeMap::new();
    for (task, container, started_at) in containers {
        // It fails for one that does not run.
        if let Ok(stats) = shared.engine.stats(&container) {
            let series = (task.stack.clone(), declared_service(task).to_owned());
            runs.insert((container.0, started_at), RunReading { series, cpu_ns: stats.cpu_ns, memory: stats.memory });
        }
    }

    let routes = assignment.ingress.iter().flat_map(|ingress| &ingress.routes);
    let services = routes.map(|assigned| {
        (
            (assigned.route.host.clone(), format!("{}_{}", assigned.stack, assigned.service)),
            (assigned.stack.clone(), assigned.service.clone()),
        )
    });
    Reading { time, runs, requests: read_requests(shared, &services.collect()) }
}

/// `services`: by the host and the name that the proxy has for each.
fn read_requests(
    shared: &Shared,
    services: &BTreeMap<(String, String), Series>,
) -> Option<BTreeMap<(Series, String, u16), u64>> {
    let mut counters = BTreeMap::new();
    let Ok(proxy) = Proxy::connect(&shared.config.ingress_dir()) else { return Some(counters) };
    for (host, service, status, count) in proxy.statistics().ok()?.requests {
        if let Some(series) = services.get(&(host.clone(), service)) {
            counters.insert((series.clone(), host, status), count);
        }
    }
    Some(counters)
}
