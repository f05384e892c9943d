//! The checks of a container until it is healthy for the first time.
//!
//! An *early check* runs between the regular ones, as soon as it may succeed. Its failure counts for nothing and is logged nowhere. And
//! the success of a regular check does not count while a temporary server answers it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until};

use super::look::{self, Look, Question};
use super::stage::Stage;
use super::{MAX_CONCURRENT_PROBES, Probe, Run, run_probe};
use crate::Shared;
use crate::task::ProbeResult;

/// The pause between two looks is this part of the container's age, so a look adds as little to any start.
const LOOK_PAUSE_DIVISOR: u32 = 50;
/// Redis listens within milliseconds.
const MIN_LOOK_PAUSE: Duration = Duration::from_millis(3);
const MAX_LOOK_PAUSE: Duration = Duration::from_secs(1);
/// The pause is at least this multiple of the last look's duration, which grows when hundreds of containers start at once.
const LOOK_COST_FACTOR: u32 = 10;
/// A container is at rest when it has used no CPU time for this long. The kernel counts that time in ticks of 10 ms.
const REST_TIME: Duration = Duration::from_millis(150);
/// The pause after a failed early check is this part of the time since the first one.
const CHECK_PAUSE_DIVISOR: u32 = 4;
const MIN_CHECK_PAUSE: Duration = Duration::from_millis(10);
/// Failed early checks take this long in all, and beyond that no more than one part in [`CHECK_COST_FACTOR`] of the container's age.
const FREE_CHECK_TIME: Duration = Duration::from_millis(250);
const CHECK_COST_FACTOR: u32 = 20;
/// A script that still only waits for its server after this long is a wrapper. `pg_ctl` asks its server ten times a second.
const WRAPPER_TIME: Duration = Duration::from_millis(500);
/// From this age on, every success counts: the container may never listen for others.
const MAX_TEMPORARY_SERVER_TIME: Duration = Duration::from_secs(300);

/// When early checks run. Pure; all times count from the start of the container.
#[derive(Debug, Default)]
struct Pace {
    ports: BTreeSet<u16>,
    /// The CPU time of the container, and since when it has been that.
    cpu: Option<(u64, Duration)>,
    /// When the first check for the present ports has begun.
    first_check: Option<Duration>,
    next_check: Duration,
    /// The duration of all failed checks.
    spent: Duration,
}

impl Pace {
    /// Notes a look, and returns whether a check is due.
    fn is_due(&mut self, look: Look, now: Duration) -> bool {
        if look.ports != self.ports {
            self.ports = look.ports;
            self.first_check = None;
            self.next_check = now;
        }
        let unchanged = self.cpu.filter(|(cpu_ms, _)| *cpu_ms == look.cpu_ms && look.stage == Stage::Running);
        let (_, resting_since) = *self.cpu.insert(unchanged.unwrap_or((look.cpu_ms, now)));
        let may_succeed = match look.stage {
            Stage::Listening => true,
            Stage::Running => now >= resting_since + REST_TIME,
            Stage::Preparing | Stage::TemporaryServer { .. } => false,
        };
        may_succeed && now >= self.next_check && self.spent <= FREE_CHECK_TIME + now / CHECK_COST_FACTOR
    }

    fn note_failure(&mut self, began: Duration, now: Duration) {
        let first = *self.first_check.get_or_insert(began);
        self.spent += now.saturating_sub(began);
        self.next_check = now + (now.saturating_sub(first) / CHECK_PAUSE_DIVISOR).max(MIN_CHECK_PAUSE);
    }
}

fn look_pause(age: Duration, last_look: Duration) -> Duration {
    (age / LOOK_PAUSE_DIVISOR).max(last_look * LOOK_COST_FACTOR).clamp(MIN_LOOK_PAUSE, MAX_LOOK_PAUSE)
}

/// See the module.
pub(super) struct Startup {
    shared: Arc<Shared>,
    run: Run,
    started: Instant,
    declared: Arc<BTreeSet<u16>>,
    pace: Pace,
}

impl Startup {
    pub(super) async fn new(shared: &Arc<Shared>, run: &Run, started: Instant) -> Self {
        let own = run.clone();
        let declared = shared.blocking(move |shared| look::declared_ports(shared, &own)).await.unwrap_or_default();
        Self { shared: shared.clone(), run: run.clone(), started, declared: Arc::new(declared), pace: Pace::default() }
    }

    async fn look(&self, question: Question) -> Option<Look> {
        let (run, declared) = (self.run.clone(), self.declared.clone());
        self.shared.blocking(move |shared| look::look(shared, &run, &declared, question)).await.ok()
    }

    /// Runs early checks until one succeeds, or until the next regular one is `due`.
    pub(super) async fn check_early(&mut self, probes: &Semaphore, probe: &Probe, due: Instant) -> Option<ProbeResult> {
        while Instant::now() < due {
            let began = Instant::now();
            let look = self.look(Question::MayBeReady).await;
            let pause = look_pause(self.started.elapsed(), began.elapsed());
            let is_due = look.is_some_and(|look| self.pace.is_due(look, self.started.elapsed()));
            // Early checks that hang must not hold up the regular checks of other containers.
            if is_due
                && probes.available_permits() > MAX_CONCURRENT_PROBES / 2
                && let Ok(_turn) = probes.try_acquire()
            {
                let timeout = probe.timeout.min(due.saturating_duration_since(Instant::now()));
                let began = self.started.elapsed();
                let result = run_probe(&self.shared, &self.run.container, probe, timeout).await;
                if let Ok(result) = result
                    && result.success()
                {
                    return Some(result);
                }
                self.pace.note_failure(began, self.started.elapsed());
            }
            sleep_until(due.min(Instant::now() + pause)).await;
        }
        None
    }

    /// The stage in which a regular check begins or ends.
    pub(super) async fn stage(&self) -> Stage {
        if self.declared.is_empty() || self.started.elapsed() > MAX_TEMPORARY_SERVER_TIME {
            return Stage::Preparing;
        }
        self.look(Question::HasTemporaryServer).await.map_or(Stage::Preparing, |look| look.stage)
    }

    /// Whether a temporary server may have answered the check that has just ended. It has begun in the stage `before`.
    pub(super) async fn has_met_temporary_server(&self, before: Stage) -> bool {
        let waits = Stage::TemporaryServer { is_busy: false };
        let is_temporary = |stage| matches!(stage, Stage::TemporaryServer { .. });
        let after = self.stage().await;
        if before == waits && after == waits {
            sleep(WRAPPER_TIME).await;
            return self.stage().await != waits;
        }
        is_temporary(before) || is_temporary(after)
    }

    /// Why a check that succeeds does not count.
    pub(super) fn explanation(&self) -> String {
        let port = self.declared.first().copied().unwrap_or_default();
        let minutes = MAX_TEMPORARY_SERVER_TIME.as_secs() / 60;
        format!(
            "its health check passes, but nothing listens on port {port} for other containers yet; the check counts once that is so, the entry point has ended with `exec`, or {minutes} minutes have passed"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The times of the failed checks in a minute, in ms. `look` has the container at a time in ms.
    fn checks(duration_ms: u64, look: impl Fn(u64) -> Look) -> Vec<u64> {
        let milliseconds = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let (mut pace, mut now, mut times) = (Pace::default(), Duration::ZERO, Vec::new());
        while now < Duration::from_secs(60) {
            if pace.is_due(look(milliseconds(now)), now) {
                times.push(milliseconds(now));
                let began = now;
                now += Duration::from_millis(duration_ms);
                pace.note_failure(began, now);
            }
            now += look_pause(now, Duration::ZERO);
        }
        times
    }

    fn listening(port: u16) -> Look {
        Look { stage: Stage::Listening, ports: [port].into(), cpu_ms: 0 }
    }

    #[test]
    fn check_follows_the_first_port_closely() {
        let preparing = Look { stage: Stage::Preparing, ports: BTreeSet::new(), cpu_ms: 0 };
        let times = checks(5, |now| if now < 20_000 { preparing.clone() } else { listening(80) });
        assert!((20_000..20_400).contains(&times[0]), "{times:?}");
    }

    #[test]
    fn slow_starter_gets_few_checks() {
        assert!(checks(5, |_| listening(80)).len() < 40);
        // A twentieth of the minute, and the check that exceeds it.
        assert_eq!(checks(1000, |_| listening(80)).len(), 4);
    }

    #[test]
    fn further_port_ends_the_back_off() {
        let times = checks(5, |now| listening(if now < 30_000 { 9000 } else { 80 }));
        assert!(times.iter().any(|time| (30_000..30_700).contains(time)), "{times:?}");
    }

    #[test]
    fn program_that_lacks_a_port_is_checked_once_it_rests() {
        let times = checks(5, |now| Look { stage: Stage::Running, ports: [25672].into(), cpu_ms: now.min(4000) });
        assert!((4150..4400).contains(&times[0]), "{times:?}");
    }
}
