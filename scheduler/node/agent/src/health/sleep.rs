//! `x-idle`: watches whether a container is used, and holds its connections while it sleeps and wakes.
//!
//! One async task for each such container sets [`Sleep`] and `must_wake`; the planner stops and starts it. The [`Phase`] follows from the
//! task's record and container, so the next agent continues at any point.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use orch_assignment::TaskAssignment;
use orch_engine::config::ContainerId;
use orch_netd::SandboxId;
use orch_netd::idle::SynFilter;
use orch_spec::id::TaskId;
use orch_spec::ready::Ready;
use orch_spec::task::{DesiredTask, Health};
use parking_lot::Mutex;
use tokio::net::unix::pipe::Receiver;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};

use crate::health::{Run, ready};
use crate::resources::disk_fault;
use crate::state::plan::owners;
use crate::state::task::{ContainerState, KnownHealth, ObservedContainer, ObservedTask, Sleep, sleep_of};
use crate::{Shared, chain};

/// How long connections wait for a container that was started.
const WAKE_LIMIT: Duration = Duration::from_secs(60);
/// Between two looks at the ports of a waking container: a quick server is seen at once, a slow one costs little.
const PORT_POLL_INTERVALS: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(15));
/// A container is looked at ten times in its idle time, and at least this often.
const MAX_LOOK_INTERVAL: Duration = Duration::from_secs(10);
/// After the kernel has refused something.
const RETRY_DELAY: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// It does not run, or has no `x-idle`.
    Off,
    /// With the time after which it sleeps.
    Awake(Duration),
    /// From the decision to stop it until its next process runs.
    Asleep,
    Waking,
}

fn phase(task: &TaskAssignment, seen: &ObservedTask) -> Phase {
    let runs = seen.container.as_ref().is_some_and(|container| container.state == ContainerState::Running)
        && task.desired == DesiredTask::Running;
    match (sleep_of(task, seen), task.idle_ms) {
        _ if !seen.sandbox => Phase::Off,
        (Some(_), _) if seen.is_asleep() => Phase::Asleep,
        (Some(_), _) => Phase::Waking,
        (None, Some(ms)) if runs && seen.record.sleep.is_none() => Phase::Awake(Duration::from_millis(ms)),
        (None, _) => Phase::Off,
    }
}

/// The watchers, by their tasks.
pub(crate) type Watchers = BTreeMap<TaskId, WatcherHandle>;

#[derive(Default)]
pub(crate) struct WatcherHandle {
    /// The phase and the run that the watcher was last notified of.
    known: Option<(Phase, Option<u64>)>,
    changed: Arc<Notify>,
}

/// Starts watchers, and notifies those whose phase has changed.
pub(crate) fn follow(shared: &Arc<Shared>, watchers: &mut Watchers) {
    let state = &mut *shared.lock();
    let mut previous = std::mem::take(watchers);

    for task in &state.assignment.tasks {
        let Some(seen) = state.observed.tasks.get_mut(&task.id) else { continue };
        let now = (phase(task, seen), seen.container.as_ref().and_then(|container| container.started_at));
        if !seen.is_watched && now.0 == Phase::Off && (seen.record.sleep.is_none() || !seen.sandbox) {
            continue;
        }

        let WatcherHandle { known, changed } = previous.remove(&task.id).unwrap_or_default();
        if !seen.is_watched {
            seen.is_watched = true;
            tokio::spawn(Watcher { shared: shared.clone(), id: task.id.clone(), changed: changed.clone() }.run());
        } else if known != Some(now) {
            changed.notify_one();
        }
        watchers.insert(task.id.clone(), WatcherHandle { known: Some(now), changed });
    }

    // The remaining watchers have nothing left to watch. They end once they look again.
    for handle in previous.into_values() {
        handle.changed.notify_one();
    }
}

struct Watcher {
    shared: Arc<Shared>,
    id: TaskId,
    changed: Arc<Notify>,
}

/// A [`SynFilter`] for async code.
struct AsyncFilter {
    filter: Arc<Mutex<SynFilter>>,
    /// Only tells when the filter is readable.
    arrivals: Receiver,
}

impl AsyncFilter {
    async fn call<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut SynFilter) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let filter = self.filter.clone();
        tokio::task::spawn_blocking(move || work(&mut filter.lock())).await?
    }
}

impl Watcher {
    fn with<T>(&self, work: impl FnOnce(&TaskAssignment, &mut ObservedTask) -> T) -> Option<T> {
        let state = &mut *self.shared.lock();
        Some(work(
            state.assignment.tasks.iter().find(|task| task.id == self.id)?,
            state.observed.tasks.get_mut(&self.id)?,
        ))
    }

    fn phase(&self) -> Phase {
        self.with(|task, seen| phase(task, seen)).unwrap_or(Phase::Off)
    }

    async fn save(&self) {
        let shared = self.shared.clone();
        let id = self.id.clone();
        // A failed write is logged.
        let _ = tokio::task::spawn_blocking(move || shared.save_task(&id)).await;
        self.shared.touch();
    }

    async fn run(self) {
        while let Some(error) = self.watch().await.err()
            && self.phase() != Phase::Off
        {
            let problem = format!(
                "`x-idle` cannot hold its connections; the kernel needs nft_log and nfnetlink_log: {}",
                chain(&error)
            );
            self.with(|task, seen| {
                if seen.sleep_problem != problem {
                    tracing::warn!(container = task.container_name, error = problem, "a container stays awake");
                }
                seen.sleep_problem = problem;
                seen.must_wake = true;
                if !seen.is_asleep() {
                    seen.record.sleep = None;
                }
            });

            self.shared.touch();
            let _ = timeout(RETRY_DELAY, self.changed.notified()).await;
        }

        if let Some(seen) = self.shared.lock().observed.tasks.get_mut(&self.id) {
            // Its restart policy must not take the end of the sleep for a failure.
            seen.record.stopped_by_request |=
                seen.is_asleep() && seen.record.error.is_none() && seen.activity.is_none();
            seen.is_watched = false;
            seen.record.sleep = None;
        }
        self.save().await;
    }

    async fn watch(&self) -> io::Result<()> {
        let netd = self.shared.netd.clone();
        let id = SandboxId(self.id.to_string());
        let ports = self.with(|task, _| task.spec.tcp_ports()).unwrap_or_default();
        let open = move || SynFilter::new(&netd.sandbox(&id).ok_or(io::ErrorKind::NotFound)?.netns, ports);
        let filter = tokio::task::spawn_blocking(open).await??;
        let filter = AsyncFilter {
            arrivals: Receiver::from_owned_fd_unchecked(filter.as_fd().try_clone_to_owned()?)?,
            filter: Arc::new(Mutex::new(filter)),
        };

        self.with(|_, seen| seen.sleep_problem.clear());
        loop {
            match self.phase() {
                Phase::Off => return filter.call(SynFilter::open).await,
                Phase::Awake(idle) => self.stay_awake(&filter, idle).await?,
                Phase::Asleep => self.sleep(&filter).await?,
                Phase::Waking => self.wake(&filter).await?,
            }
        }
    }

    async fn stay_awake(&self, filter: &AsyncFilter, idle: Duration) -> io::Result<()> {
        filter.call(SynFilter::open).await?;

        let mut used_at = Instant::now();
        let mut was_used = false;
        while self.phase() == Phase::Awake(idle) {
            let is_used = filter.call(SynFilter::is_used).await? | self.is_needed();
            // The use has ended at some time since the last look.
            if was_used || is_used {
                used_at = Instant::now();
            } else if used_at.elapsed() >= idle && disk_fault::allows_start(&self.shared) {
                return self.fall_asleep(filter).await;
            }
            was_used = is_used;

            if timeout((idle / 10).min(MAX_LOOK_INTERVAL), self.changed.notified()).await.is_ok() {
                used_at = Instant::now();
            }
        }
        Ok(())
    }

    /// Whether something other than a connection keeps it awake.
    fn is_needed(&self) -> bool {
        let is_joined = {
            let state = self.shared.lock();
            let mut joined =
                state.locals.iter().filter(|(_, local)| owners(&local.task).any(|owner| *owner == self.id));
            joined.any(|(id, _)| {
                let container = state.observed.tasks.get(id).and_then(|seen| seen.container.as_ref());
                container.is_some_and(|container| state.runs(&container.id))
            })
        };
        self.with(|_, seen| std::mem::take(&mut seen.must_wake) || !seen.may_sleep()).unwrap_or(true) || is_joined
    }

    async fn fall_asleep(&self, filter: &AsyncFilter) -> io::Result<()> {
        // A client may have come just before the filter closed.
        let (ports, is_used) =
            filter.call(|filter| filter.close().and_then(|()| Ok((filter.listening()?, filter.is_used()?)))).await?;

        self.with(|task, seen| {
            if !is_used && !seen.must_wake && seen.may_sleep() && matches!(phase(task, seen), Phase::Awake(_)) {
                let run = seen.container.as_ref().and_then(|container| container.started_at);
                seen.record.sleep = Some(Sleep { run, health: seen.health, ports, wakes: task.wakes });
                seen.record.sleeps += 1;
            }
        });
        // The stop writes the record first.
        self.shared.touch();
        Ok(())
    }

    async fn sleep(&self, filter: &AsyncFilter) -> io::Result<()> {
        if filter.call(|filter| filter.close().map(|()| filter.has_waiting())).await? {
            self.with(|_, seen| seen.must_wake = true);
            self.shared.touch();
            self.changed.notified().await;
            return Ok(());
        }

        tokio::select! {
            () = self.changed.notified() => {}
            ready = filter.arrivals.readable() => ready?,
        }
        // Forgets the readiness: the next call reads all that has arrived.
        let _ = filter.arrivals.try_io(|| Err::<(), _>(io::ErrorKind::WouldBlock.into()));
        Ok(())
    }

    /// Lets each connection pass when its port listens. The container is awake when all of its former ports do.
    async fn wake(&self, filter: &AsyncFilter) -> io::Result<()> {
        let known =
            self.with(|task, seen| Some((task.spec.ready(), seen.container.clone()?, seen.record.sleep.clone()?)));
        let Some((condition, container, sleep)): Option<(Option<Ready>, _, _)> = known.flatten() else { return Ok(()) };
        let began = Instant::now();

        if let Some(condition) = condition {
            let run = Run {
                task: self.id.clone(),
                container: container.id.clone(),
                started_at: container.started_at,
                age: Duration::ZERO,
                known: Health::Starting,
            };
            let is_ready = timeout_at(began + WAKE_LIMIT, ready::wait(&self.shared, &run, condition)).await == Ok(true);
            filter.call(SynFilter::open).await?;
            self.finish_waking(&container, &sleep, is_ready).await;
            return Ok(());
        }

        while began.elapsed() < WAKE_LIMIT && self.phase() != Phase::Off {
            let (open, has_waiting) = filter.call(pass_to_listeners).await?;
            // Not the same ones: a program may choose some at random.
            if open.len() >= sleep.ports.len() {
                if self.phase() == Phase::Waking {
                    self.finish_waking(&container, &sleep, true).await;
                }
                if !has_waiting {
                    return Ok(());
                }
            }
            tokio::time::sleep((began.elapsed() / 10).clamp(PORT_POLL_INTERVALS.0, PORT_POLL_INTERVALS.1)).await;
        }

        self.finish_waking(&container, &sleep, false).await;
        Ok(())
    }

    /// Ends the sleep. A container that has become ready gets back the health with which it fell asleep.
    async fn finish_waking(&self, woken: &ObservedContainer, sleep: &Sleep, is_ready: bool) {
        self.with(|_, seen| {
            let is_same = seen.container.as_ref().is_some_and(|container| container.pid == woken.pid);
            if seen.record.sleep.take().is_some() && is_ready && is_same && sleep.health != Health::None {
                seen.health = sleep.health;
                seen.record.health = Some(KnownHealth { health: sleep.health, started_at: woken.started_at });
            }
        });
        self.save().await;
    }
}

/// Lets the connections to listening ports pass. Returns those ports, and whether connections to others still wait.
fn pass_to_listeners(filter: &mut SynFilter) -> io::Result<(BTreeSet<u16>, bool)> {
    let open = filter.listening()?;
    filter.pass(|port| open.contains(&port)).map(|()| (open, filter.has_waiting()))
}

/// An `exec` or `attach`, which keeps its container awake.
pub(crate) struct Session(Arc<Shared>, TaskId);

impl Session {
    /// Wakes the container if it sleeps, and waits for that. `None` for a container of no stack.
    pub(crate) async fn begin(shared: &Arc<Shared>, container: &ContainerId) -> Option<Self> {
        let mut changes = shared.version.subscribe();
        let (session, sleeps) = {
            let state = &mut *shared.lock();
            let id = state.task_of(container).filter(|id| !state.locals.contains_key(*id))?.clone();
            let seen = state.observed.tasks.get_mut(&id)?;
            seen.sessions += 1;
            seen.must_wake = true;
            (Self(shared.clone(), id), seen.record.sleep.is_some() && seen.sandbox)
        };

        if sleeps {
            shared.touch();
            let sleeps =
                || shared.lock().observed.tasks.get(&session.1).is_some_and(|seen| seen.record.sleep.is_some());
            // After that, the engine says what state the container is in.
            let _ = timeout(WAKE_LIMIT, async { while sleeps() && changes.changed().await.is_ok() {} }).await;
        }
        Some(session)
    }

    /// Whether its container has `x-idle`.
    pub(crate) fn is_watched(&self) -> bool {
        self.0.lock().task(&self.1).is_some_and(|task| task.idle_ms.is_some())
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if let Some(seen) = self.0.lock().observed.tasks.get_mut(&self.1) {
            seen.sessions = seen.sessions.saturating_sub(1);
        }
    }
}
