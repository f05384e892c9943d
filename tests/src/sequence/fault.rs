//! The faults of a host that is left alone, and what it must say meanwhile.

use std::fmt;
use std::str::FromStr;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use serde_json::Value;

use super::observation::{get, text};
use super::status::GRACE;
use crate::disk::Disk;
use crate::host::Host;

const YEAR_SECONDS: i64 = 365 * 86_400;
/// Longer than the timers of raft, and short enough for many steps.
const PAUSE: Duration = Duration::from_secs(3);
/// About the time that a command needs to reach the agent.
const PAUSE_DELAY: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// See the module.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    FullDisk,
    NoInodes,
    /// Only a boot ends it.
    ReadOnly,
    ClockAhead,
    ClockBehind,
    Pause,
}

const NAMES: [(Fault, &str); 6] = [
    (Fault::FullDisk, "full-disk"),
    (Fault::NoInodes, "no-inodes"),
    (Fault::ReadOnly, "read-only"),
    (Fault::ClockAhead, "clock-ahead"),
    (Fault::ClockBehind, "clock-behind"),
    (Fault::Pause, "pause"),
];

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(NAMES.iter().find(|(fault, _)| fault == self).map_or("", |(_, name)| name))
    }
}

impl FromStr for Fault {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        NAMES.iter().find(|(_, name)| *name == text).map(|(fault, _)| *fault).ok_or(())
    }
}

impl Fault {
    pub(super) fn is_of_disk(self) -> bool {
        matches!(self, Self::FullDisk | Self::NoInodes | Self::ReadOnly)
    }

    /// Calls `act` while the host has this fault, and then repairs the host.
    pub(super) fn during<T: Send>(self, host: &Host, act: impl FnOnce() -> T + Send) -> T {
        let disk = Disk::of(host);
        match self {
            Self::FullDisk => disk.fill(),
            Self::NoInodes => disk.use_up_inodes(),
            Self::ReadOnly => disk.fail(),
            Self::ClockAhead => set_clock(host, YEAR_SECONDS),
            Self::ClockBehind => set_clock(host, -YEAR_SECONDS),
            Self::Pause => return pause_during(host, act),
        }

        let result = act();

        match self {
            Self::FullDisk | Self::NoInodes => disk.free(),
            Self::ReadOnly => disk.reboot(),
            Self::ClockAhead | Self::ClockBehind | Self::Pause => set_clock(host, 0),
        }
        result
    }
}

fn set_clock(host: &Host, offset_seconds: i64) {
    host.stop_agent();
    host.clock_offset_seconds.store(offset_seconds, Ordering::Relaxed);
    host.start_agent();
}

fn pause_during<T: Send>(host: &Host, act: impl FnOnce() -> T + Send) -> T {
    let agent = host.agent().expect("an agent runs");
    std::thread::scope(|scope| {
        let result = scope.spawn(act);
        std::thread::sleep(PAUSE_DELAY);
        host.signal(agent, Signal::SIGSTOP);
        std::thread::sleep(PAUSE);
        host.signal(agent, Signal::SIGCONT);
        result.join().expect("a step does not panic")
    })
}

/// Kills the first process of each container that runs.
pub(super) fn crash_containers(host: &Host) {
    for container in get(host, "/v1/containers").unwrap_or_default() {
        if container["state"] == "running" {
            host.kill(host.process(&container), Signal::SIGKILL);
        }
    }
}

/// Waits until the servers run that the stacks ask for, or `status` has a problem and no task is listed as running that is not.
pub(super) fn await_truth(host: &Host) -> Result<(), String> {
    let begun = Instant::now();
    loop {
        match compare(host) {
            Err(_) if begun.elapsed() < GRACE + GRACE / 2 => std::thread::sleep(POLL_INTERVAL),
            result => return result,
        }
    }
}

fn compare(host: &Host) -> Result<(), String> {
    let containers = get(host, "/v1/containers")?;
    let runs = |task: &Value| {
        let container = containers.iter().find(|it| it["id"] == task["status"]["container"]);
        container.is_some_and(|it| matches!(text(it, "state"), "running" | "paused"))
    };
    let is_asked_for = |task: &Value| {
        // One that waits for other containers has ten minutes.
        let waits = task["waiting_on"].as_array().is_some_and(|all| !all.is_empty());
        task["desired"] == "running"
            && task["one_off"] != true
            && matches!(text(task, "service"), "web" | "db")
            && !waits
    };

    let has_problem = !get(host, "/v1/problems")?.is_empty();
    for task in get(host, "/v1/tasks")?.iter().filter(|task| !runs(task)) {
        if task["status"]["state"] == "running" {
            return Err(format!("{} does not run, and is listed as running", task["container_name"]));
        }
        if is_asked_for(task) && !has_problem {
            return Err(format!(
                "{} does not run, and there is no problem: {}",
                task["container_name"], task["status"]
            ));
        }
    }
    Ok(())
}
