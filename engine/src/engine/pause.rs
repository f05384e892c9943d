//! Holds everything that writes to some volumes: it freezes their containers, and delays starts, `exec`, `cp` and imports.
//!
//! The phase of the containers does not change, or the agent would unpause them. A process of its own, the guard, thaws them when the
//! engine dies or stalls. If both die, the next engine finds them paused, and its agent unpauses them.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use super::{Container, Engine};
use crate::cgroup::{Cgroup, stop};
use crate::config::{ContainerConfig, MountKind};
use crate::container::Phase;
use crate::shim::pause_guard::GUARD_ARGUMENT;
use crate::snapshot::SnapshotError;

/// How long after the end of a pause the guard thaws. The engine does it first, unless it is stalled.
const GUARD_DELAY: Duration = Duration::from_secs(1);
/// How long a start, a removal or a `cp` that has begun may delay a pause.
const BUSY_TIMEOUT: Duration = Duration::from_secs(10);
const BUSY_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The volumes that are held, each with the number of pauses that hold it.
#[derive(Debug, Default)]
pub(crate) struct HeldVolumes {
    counts: Mutex<BTreeMap<String, usize>>,
    released: Condvar,
}

impl HeldVolumes {
    /// Waits until a volume is not held.
    pub(crate) fn wait_for(&self, is_needed: impl Fn(&str) -> bool) {
        self.released.wait_while(&mut self.counts.lock(), |held| held.keys().any(|name| is_needed(name)));
    }
}

/// Whether a container can write to a volume, or to a folder of the host.
pub(crate) fn writes_to(config: &ContainerConfig, volume: &str) -> bool {
    let is_it = |kind: &MountKind| match kind {
        MountKind::Bind { source, .. } => source.starts_with(volume) || Path::new(volume).starts_with(source),
        _ => matches!(kind, MountKind::Volume { name, .. } if name == volume),
    };
    config.mounts.iter().any(|mount| !mount.read_only && is_it(&mount.kind))
}

/// See the module.
pub(super) struct Pause<'p> {
    held: &'p HeldVolumes,
    volumes: Vec<String>,
}

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        let mut counts = self.held.counts.lock();
        for volume in &self.volumes {
            counts.entry(volume.clone()).and_modify(|count| *count -= 1);
        }
        counts.retain(|_, count| *count > 0);
        self.held.released.notify_all();
    }
}

/// Frozen containers with their guard.
struct Frozen<'c> {
    groups: Vec<(&'c Container, Cgroup)>,
    /// The processes of those that have no freezer.
    stopped: Vec<i32>,
    guard: Child,
}

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        stop::continue_all(&self.stopped);
        for (container, group) in &self.groups {
            if let Some(error) = group.thaw().err().filter(|_| group.exists() && group.freezer_file().is_some()) {
                tracing::error!(container = container.name(), %error, "failed to thaw a container");
            }
            container.pauses.fetch_add(1, Ordering::Relaxed);
        }
        // Before the locks go: it must not thaw a container that a person pauses next.
        let _ = self.guard.kill();
        let _ = self.guard.wait();
    }
}

fn refused(container: &Container, why: &dyn std::fmt::Display) -> SnapshotError {
    SnapshotError::Pause { container: container.name(), why: why.to_string() }
}

/// Takes a lock of a container, or gives up. It polls, because a queued writer would block all readers.
fn acquire<G>(container: &Container, until: Instant, try_lock: impl Fn() -> Option<G>) -> Result<G, SnapshotError> {
    loop {
        match try_lock() {
            Some(guard) => return Ok(guard),
            None if Instant::now() < until => std::thread::sleep(BUSY_POLL_INTERVAL),
            None => return Err(refused(container, &"it is being started, removed or copied into")),
        }
    }
}

impl<'p> Pause<'p> {
    /// Delays the starts of containers that write to the volumes, and `cp` and imports. It freezes nothing.
    pub(super) fn hold(engine: &'p Engine, volumes: &[&str]) -> Self {
        let held = &engine.inner.held_volumes;
        let volumes = Vec::from_iter(volumes.iter().map(|volume| (*volume).to_owned()));
        let mut counts = held.counts.lock();
        for volume in &volumes {
            *counts.entry(volume.clone()).or_default() += 1;
        }
        Self { held, volumes }
    }

    /// Runs `work`, which gets the end of the pause, while nothing writes to the volumes. Returns how long containers were frozen.
    pub(super) fn run(
        engine: &Engine,
        volumes: &[&str],
        longest: Duration,
        work: impl FnOnce(Instant) -> Result<(), SnapshotError>,
    ) -> Result<Duration, SnapshotError> {
        let inner = &engine.inner;
        // First, so that a container that is created after the following list does not start.
        let _held = Pause::hold(engine, volumes);
        let mut writers = inner.all();
        writers.retain(|container| volumes.iter().any(|volume| writes_to(&container.config(), volume)));
        let (until, mut locks, mut groups) = (Instant::now() + BUSY_TIMEOUT, Vec::new(), Vec::new());
        for container in &writers {
            let operation = acquire(container, until, || container.operation.try_lock())?;
            let copying = acquire(container, until, || container.copying.try_write())?;
            locks.push((operation, copying, acquire(container, until, || container.freezing.try_write())?));
            if container.state().phase == Phase::Running {
                groups.push((&**container, inner.cgroup(container).map_err(|error| refused(container, &error))?));
            }
        }
        let Some(&(first, _)) = groups.first() else {
            // No container waits for a copy of files at rest.
            return work(Instant::now() + longest.max(Duration::from_secs(86_400))).map(|()| Duration::ZERO);
        };
        let guard =
            start_guard(&inner.config.shim_command, &groups, longest).map_err(|error| refused(first, &error))?;
        let began = Instant::now();
        groups.iter().for_each(|(container, _)| _ = container.pauses.fetch_add(1, Ordering::Relaxed));
        let mut frozen = Frozen { groups, stopped: Vec::new(), guard };
        for (container, group) in &frozen.groups {
            if group.freezer_file().is_none() {
                let guard = frozen.guard.stdin.as_mut().expect("the guard was started with a pipe");
                stop::stop_all(group, began + longest, &mut frozen.stopped, guard).map_err(|error| {
                    match error.kind() {
                        std::io::ErrorKind::TimedOut => SnapshotError::Overdue { changing: Vec::new() },
                        _ => refused(container, &error),
                    }
                })?;
                continue;
            }
            // One that has just exited writes nothing.
            if let Some(error) =
                group.freeze().err().filter(|_| container.state().phase == Phase::Running && group.exists())
            {
                return Err(refused(container, &error));
            }
        }
        work(began + longest)?;
        let took = began.elapsed();
        // The guard may have thawed them.
        if took > longest { Err(SnapshotError::Overdue { changing: Vec::new() }) } else { Ok(took) }
    }
}

fn start_guard(shim: &[OsString], groups: &[(&Container, Cgroup)], longest: Duration) -> std::io::Result<Child> {
    let (program, arguments) = shim.split_first().ok_or(std::io::ErrorKind::NotFound)?;
    let mut command = Command::new(program);
    command.arg0("orch").args(arguments).arg(GUARD_ARGUMENT).arg((longest + GUARD_DELAY).as_millis().to_string());
    command.args(groups.iter().filter_map(|(_, group)| group.freezer_file()));
    // In a process group of its own, a signal to the engine's does not reach it.
    command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()
}
