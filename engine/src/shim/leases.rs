//! Kills the containers whose lease has run out.
//!
//! A thread of its own does this, so that neither a slow disk nor a busy event loop delays it. It exists only in shims with such containers,
//! and sleeps until the first lease would run out.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use parking_lot::Mutex;

use super::launch::NotStarted;
use crate::cgroup::Cgroup;
use crate::lease::{HostLease, LeasePlan, boot_time_ms};

/// Pause before a container is killed again that is still there.
const KILL_RETRY_MS: u64 = 100;
/// The thread reads a small file and writes to control groups.
const STACK_BYTES: usize = 128 << 10;

/// A container with a lease.
#[derive(Debug)]
struct Watched {
    group: Cgroup,
    plan: LeasePlan,
    is_over: bool,
}

/// See the module.
#[derive(Debug)]
pub(super) struct Leases(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    timer: TimerFd,
    containers: Mutex<BTreeMap<String, Watched>>,
}

/// Refuses to start a container whose lease has run out, or that was to start before it had.
pub(super) fn check(plan: &LeasePlan) -> Result<(), NotStarted> {
    let host = HostLease::read(&plan.file);
    if host.epoch == plan.lease.epoch && host.ends_at(plan.lease.length_ms, boot_time_ms()).is_some() {
        return Ok(());
    }
    let message = "this node has no contact to the leader of its cluster, and the container must not run twice";
    Err(NotStarted { code: 125, message: message.to_owned() })
}

impl Leases {
    /// Starts the thread.
    pub(super) fn start() -> io::Result<Self> {
        // It fires at once when a suspended machine continues after that time.
        let timer = TimerFd::new(ClockId::CLOCK_BOOTTIME, TimerFlags::TFD_CLOEXEC)?;
        let inner = Arc::new(Inner { timer, containers: Mutex::default() });
        let watching = Arc::clone(&inner);
        std::thread::Builder::new().name("leases".to_owned()).stack_size(STACK_BYTES).spawn(move || {
            loop {
                // Interrupted or not: what counts is the time.
                let _ = watching.timer.wait();
                watching.enforce();
            }
        })?;
        Ok(Self(inner))
    }

    /// Watches a container from now on.
    pub(super) fn add(&self, id: &str, group: Cgroup, plan: LeasePlan) {
        self.0.containers.lock().insert(id.to_owned(), Watched { group, plan, is_over: false });
        self.0.enforce();
    }

    /// Forgets a container; returns whether its lease had run out.
    pub(super) fn remove(&self, id: &str) -> bool {
        self.0.containers.lock().remove(id).is_some_and(|container| container.is_over)
    }
}

impl Inner {
    /// Kills containers, and sets the timer to the next end of a lease.
    fn enforce(&self) {
        let mut containers = self.containers.lock();
        let mut next: Option<u64> = None;
        for container in containers.values_mut() {
            let (host, now) = (HostLease::read(&container.plan.file), boot_time_ms());
            let end = host.ends_at(container.plan.lease.length_ms, now).filter(|_| !container.is_over);
            if end.is_none() {
                container.is_over = true;
                // Tried again until the container is gone.
                let _ = container.group.kill();
            }
            let at = end.unwrap_or(now + KILL_RETRY_MS);
            next = Some(next.map_or(at, |next| next.min(at)));
        }
        // A time that is not reached needs no timer.
        let longest = boot_time_ms().saturating_add(u64::from(u32::MAX));
        let at = Duration::from_millis(next.unwrap_or(longest).min(longest));
        let _ = self.timer.set(Expiration::OneShot(at.into()), TimerSetTimeFlags::TFD_TIMER_ABSTIME);
    }
}
