//! The reconcile loop: receives assignments and engine events, plans, and starts operations and health probes.
//!
//! Its steps are [`observe`], [`execute`] and [`report`]. [`standalone`] containers get an assignment of their own, and so take the same path.

pub(crate) mod execute;
pub(crate) mod observe;
pub(crate) mod report;
pub(crate) mod standalone;
pub(crate) mod throttle;
pub(crate) mod unrecorded;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use orch_assignment::Assignment;
use orch_engine::config::ContainerId;
use orch_engine::engine::EventKind;
use orch_engine::lease::boot_time_ms;
use orch_session::NodeLink;
use orch_spec::id::TaskId;
use orch_spec::ready::Ready;
use orch_spec::task::Health;
use tokio::sync::{Notify, Semaphore, watch};

use self::observe::{checks, refresh, refresh_all};
use crate::health::{self, Course, Probe, ready, sleep};
use crate::history::journal::now_ns;
use crate::resources::image::fetch;
use crate::resources::network::{cluster, names, paths, underlay};
use crate::resources::{ingress, lease};
use crate::state::plan::Operation;
use crate::state::task::{ContainerState, ObservedTask, ProbeResult};
use crate::{Shared, now_ms};

/// A burst of changes is over after this time without a change; free memory is then returned to the kernel.
const MEMORY_RELEASE_DELAY: Duration = Duration::from_secs(2);
/// Between two releases of free memory: each takes the allocator's locks.
const MEMORY_RELEASE_INTERVAL: Duration = Duration::from_secs(5);
/// By then the command that has caused a start has its answer.
const PREPARATION_DELAY: Duration = Duration::from_millis(10);
/// After a burst, its containers and those that depend on them need the CPUs first.
const BURST_PREPARATION_DELAY: Duration = Duration::from_millis(300);
/// Concurrent operations. Most of them wait: for the kernel's network lock, for a file system, for a grace period to end.
const MAX_CONCURRENT_OPERATIONS: usize = 16;
/// Concurrent stops and removals. Each only waits: for a process to exit, or for network namespaces that are removed in one batch.
const MAX_CONCURRENT_STOPS: usize = 64;
/// Pause after a planning round, as a multiple of its duration. Each round checks every task, and two hundred tasks that start together
/// cause a thousand changes.
const PLAN_PAUSE_FACTOR: u32 = 4;
/// The resolution of timers.
const MIN_PLAN_PAUSE: Duration = Duration::from_millis(1);
/// Between two sweeps, which check everything to find what an event missed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
/// The same on a node that is never quiet for that long, as in a large cluster.
const BUSY_SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// Waits until one run of a container is ready, then runs its health probes.
async fn watch_run(
    shared: Arc<Shared>,
    probes: Arc<Semaphore>,
    mut run: health::Run,
    ready: Option<Ready>,
    probe: Option<Probe>,
) {
    if let Some(ready) = ready
        && run.known == Health::Starting
    {
        let course = Course { health: Health::Healthy, failures: 0 };
        let start = now_ns();
        if !ready::wait(&shared, &run, ready).await {
            return;
        }

        let result = ProbeResult { start, end: now_ns(), exit_code: Some(0), output: String::new() };
        if !health::report(&shared, &run, course, result).await {
            return;
        }
        run.known = Health::Healthy;
    }

    if let Some(probe) = probe {
        health::watch(shared, probes, run, probe).await;
    }
}

/// Starts the agent's background tasks.
pub(crate) fn spawn(shared: &Arc<Shared>, link: NodeLink) {
    let NodeLink { assignments, reports, leases } = link;
    tokio::spawn(receive_assignments(shared.clone(), assignments));
    spawn_event_thread(shared);

    tokio::spawn(ingress::supervise(shared.clone(), reports.clone()));
    tokio::spawn(crate::resources::network::encryption::watch(shared.clone(), reports.clone()));
    tokio::spawn(crate::resources::log_driver::report_losses(shared.clone(), reports.clone()));
    tokio::spawn(report::report_facts(shared.clone(), reports.clone()));
    tokio::spawn(report::report_changes(shared.clone(), reports));
    tokio::spawn(lease::renew(shared.clone(), leases));
    tokio::spawn(cluster::apply_changes(shared.clone()));
    tokio::spawn(underlay::watch(shared.clone()));
    tokio::spawn(paths::watch(shared.clone()));

    let removing = shared.clone();
    tokio::spawn(async move { removing.network.removals.delete_lingering_links(&removing.netd).await });
    tokio::spawn(run(shared.clone()));
    tokio::spawn(prepare_sandboxes(shared.clone()));
    tokio::spawn(release_free_memory(shared.clone()));
    shared.touch();
}

async fn receive_assignments(shared: Arc<Shared>, mut assignments: watch::Receiver<Arc<Assignment>>) {
    loop {
        let assignment = assignments.borrow_and_update().clone();
        // Version 0 means that nothing has been assigned yet.
        if assignment.version > 0 {
            take_assignment(&shared, assignment).await;
        }

        if assignments.changed().await.is_err() {
            return;
        }
    }
}

async fn take_assignment(shared: &Arc<Shared>, assignment: Arc<Assignment>) {
    // Before planning: a container may resolve its dependencies as its first act.
    names::apply(shared, &assignment);
    shared.dns.release_queries();
    crate::resources::image::trust::remember(shared, &assignment);

    let current = {
        let mut state = shared.lock();
        if !state.assigned || assignment.version >= state.assignment.version {
            state.assign(assignment);
        }
        state.report_networks_never_created();
        state.assignment.clone()
    };

    // Also before planning: a network takes its MTU from the overlay below it.
    if cluster::is_affected(shared, &current) {
        cluster::update(shared, &current).await;
    }

    shared.touch();
    shared.cut_stops_short();
}

/// Receiving engine events blocks, so it has a thread of its own.
fn spawn_event_thread(shared: &Arc<Shared>) {
    let shared = shared.clone();
    let events = shared.engine.events();
    let thread = std::thread::Builder::new().name("engine-events".to_owned()).stack_size(256 * 1024);
    let spawned = thread.spawn(move || {
        while let Some(event) = events.receive() {
            match event.kind {
                EventKind::Lagged => refresh_all(&shared),
                _ => {
                    let config = shared.engine.inspect(&event.container).ok().map(|info| info.config);
                    shared.journal.announce(&event, config.as_deref(), || refresh(&shared, &event.container));
                }
            }
        }
    });

    if let Err(e) = spawned {
        tracing::error!(error = %e, "failed to start the engine event thread; changes are only found by sweeps");
    }
}

fn is_busy(shared: &Shared) -> bool {
    shared.lock().backoff.in_progress() > 0
}

/// Prepares further sandboxes after starts, while no operation competes with that.
async fn prepare_sandboxes(shared: Arc<Shared>) {
    let mut version = shared.version.subscribe();
    loop {
        let created = tokio::time::timeout(SWEEP_INTERVAL, shared.network.sandbox_created.notified()).await;
        shared.netd.expire_prepared_sandboxes();
        if created.is_err() {
            continue;
        }

        let delay = if throttle::is_on(&shared) { BURST_PREPARATION_DELAY } else { PREPARATION_DELAY };
        let idle = async { while is_busy(&shared) && version.changed().await.is_ok() {} };
        // A stop can take long, and expiry must not wait for it.
        let _ = tokio::time::timeout(SWEEP_INTERVAL, idle).await;
        tokio::time::sleep(delay).await;

        let inner = shared.clone();
        let _ = tokio::task::spawn_blocking(move || prepare_while_idle(&inner)).await;
    }
}

/// Prepares sandboxes until there are enough. If an operation begins first, the next round continues.
fn prepare_while_idle(shared: &Shared) {
    while !is_busy(shared) {
        if !shared.netd.prepare_sandbox() {
            return;
        }
    }
    shared.network.sandbox_created.notify_one();
}

/// Returns free memory to the kernel after each burst of changes.
async fn release_free_memory(shared: Arc<Shared>) {
    let mut version = shared.version.subscribe();
    while version.changed().await.is_ok() {
        let quiet =
            async { while let Ok(Ok(())) = tokio::time::timeout(MEMORY_RELEASE_DELAY, version.changed()).await {} };
        // A busy host is never quiet.
        let _ = tokio::time::timeout(MEMORY_RELEASE_INTERVAL, quiet).await;
        let _ = tokio::task::spawn_blocking(orch_engine::memory::release_free_memory).await;
        tokio::time::sleep(MEMORY_RELEASE_INTERVAL).await;
    }
}

async fn run(shared: Arc<Shared>) {
    let operations = Arc::new(Semaphore::new(MAX_CONCURRENT_OPERATIONS));
    let stops = Arc::new(Semaphore::new(MAX_CONCURRENT_STOPS));
    let probes = Arc::new(Semaphore::new(health::MAX_CONCURRENT_PROBES));

    let mut watched: BTreeMap<TaskId, WatchedRun> = BTreeMap::new();
    let mut sleepers = sleep::Watchers::new();
    let mut wake_at: Option<u64> = None;
    let mut swept = Instant::now();
    let mut began = Instant::now();
    let mut pauses = throttle::Pauses::of_at_least(MIN_PLAN_PAUSE);
    let damage = watch_damage(&shared);
    let mut is_damaged = false;

    loop {
        let wait =
            wake_at.map_or(SWEEP_INTERVAL, |at| Duration::from_millis(at.saturating_sub(now_ms()))).min(SWEEP_INTERVAL);
        let is_quiet = tokio::select! {
            () = shared.dirty.notified() => {
                pauses.wait().await;
                false
            }
            () = damage.notified() => {
                is_damaged = true;
                false
            }
            () = tokio::time::sleep(wait) => wake_at.is_none_or(|at| at > now_ms()),
        };

        if is_quiet || swept.elapsed() >= BUSY_SWEEP_INTERVAL {
            sweep(&shared).await;
            swept = Instant::now();
        }
        if is_damaged {
            // In this loop, so that no operation begins meanwhile.
            let inner = shared.clone();
            is_damaged = !tokio::task::spawn_blocking(move || execute::repair_networks(&inner)).await.unwrap_or(true);
        }

        throttle::pause(&shared, throttle::Round::Plan, began).await;
        began = Instant::now();
        let (plan, gone) = {
            let mut state = shared.lock();
            state.observed.boot_time = boot_time_ms();
            let plan = state.plan(now_ms());
            (plan, state.drop_gone_tasks())
        };

        for id in gone {
            shared.records.remove_task(&id);
            crate::reconcile::standalone::remove_record(&shared, &id);
        }
        names::remove_exited(&shared);

        wake_at = plan.wake_at;
        for operation in plan.operations {
            tracing::debug!(%operation, "plan");
            if let Operation::FetchImage(image) = operation {
                tokio::spawn(fetch::fetch(shared.clone(), image));
                continue;
            }
            let waits = matches!(
                operation,
                Operation::StopContainer { .. } | Operation::RemoveContainer(_) | Operation::RemoveSandbox(_)
            );
            let turn = if waits { stops.clone() } else { operations.clone() };
            tokio::spawn(run_operation(shared.clone(), turn, operation));
        }

        sleep::follow(&shared, &mut sleepers);
        watch_health(&shared, &probes, &mut watched);
        shared.plan_times.observe(began.elapsed());
        pauses.add(began, began.elapsed() * PLAN_PAUSE_FACTOR);
    }
}

/// Executes an operation on a thread once it has its turn, and stores how it has ended.
async fn run_operation(shared: Arc<Shared>, turn: Arc<Semaphore>, operation: Operation) {
    let Ok(_turn) = turn.acquire_owned().await else { return };

    let inner = shared.clone();
    let executed = operation.clone();
    let done = tokio::task::spawn_blocking(move || execute::execute(&inner, &executed)).await;
    if let Err(e) = &done {
        tracing::error!(error = %e, "an operation panicked");
    }

    shared.lock().backoff.end(&operation, done.unwrap_or(false), now_ms());
    shared.touch();
}

/// Has netd repair what other programs undo. The result is notified of damaged bridges and endpoints, which this loop must repair.
fn watch_damage(shared: &Shared) -> Arc<Notify> {
    let damage = Arc::new(Notify::new());
    let notified = damage.clone();
    if let Err(error) = shared.netd.repair_on_events(move || notified.notify_one()) {
        tracing::warn!(error = crate::chain(&error), "changes of the host's network are only found by sweeps");
    }
    damage
}

/// Checks all containers, and repairs networks that other programs have changed.
async fn sweep(shared: &Arc<Shared>) {
    let inner = shared.clone();
    let swept = tokio::task::spawn_blocking(move || {
        refresh_all(&inner);
        crate::resources::copies::refresh_all(&inner);
        crate::resources::volume_removal::report_missing(&inner);
        cluster::apply(&inner);
        execute::repair_networks(&inner);
        // The shim of standalone containers is kept for the next one, but not indefinitely.
        if inner.lock().locals.is_empty() {
            inner.engine.retire();
        }
    })
    .await;
    if let Err(e) = swept {
        tracing::error!(error = %e, "the periodic sweep panicked");
    }
}

/// One run of a container, and the task that runs its health checks.
struct WatchedRun {
    container: ContainerId,
    started_at: Option<u64>,
    checks: tokio::task::JoinHandle<()>,
}

impl WatchedRun {
    /// Whether this run goes on, and is not being put to sleep.
    fn goes_on(&self, seen: &ObservedTask) -> bool {
        let Some(container) = &seen.container else { return false };
        let is_same_run = container.id == self.container && container.started_at == self.started_at;
        is_same_run && container.state != ContainerState::Exited && seen.record.sleep.is_none()
    }
}

/// Starts health checks for newly running containers, and aborts those of containers that no longer run.
fn watch_health(shared: &Arc<Shared>, probes: &Arc<Semaphore>, watched: &mut BTreeMap<TaskId, WatchedRun>) {
    let mut fresh = Vec::new();
    {
        let state = shared.lock();
        watched.retain(|id, run| {
            let keep = state.observed.tasks.get(id).is_some_and(|seen| run.goes_on(seen));
            if !keep {
                run.checks.abort();
            }
            keep
        });

        for (id, seen) in &state.observed.tasks {
            if let Some(container) = &seen.container
                && container.state == ContainerState::Running
                && !watched.contains_key(id)
                && seen.record.sleep.is_none()
            {
                fresh.push((id.clone(), container.id.clone(), container.started_at));
            }
        }
    }

    for (id, container, started) in fresh {
        let checks = shared.engine.inspect(&container).ok().as_ref().and_then(checks);
        let age = Duration::from_millis(now_ms().saturating_sub(started.unwrap_or_else(now_ms)));
        let run = health::Run {
            task: id.clone(),
            container: container.clone(),
            started_at: started,
            age,
            known: Health::Starting,
        };
        let sockets = health::sockets::watch(shared.clone(), run.clone());

        let handle = match checks {
            Some((ready, probe)) => {
                let mut known = Health::Starting;
                if let Some(seen) = shared.lock().observed.tasks.get_mut(&id) {
                    if seen.health == Health::None {
                        seen.health = Health::Starting;
                    }
                    known = seen.health;
                }

                let health = watch_run(shared.clone(), probes.clone(), health::Run { known, ..run }, ready, probe);
                tokio::spawn(async {
                    tokio::join!(health, sockets);
                })
            }
            None => tokio::spawn(sockets),
        };
        watched.insert(id, WatchedRun { container, started_at: started, checks: handle });
    }
}
