//! Spaces plans and reports while many operations are queued. Each of them checks every task, here and in the control plane, so one for
//! each change would cost the square of the number of tasks.

use std::time::{Duration, Instant};

use crate::Shared;

/// Longer than a start on a slow host.
const PAUSE_PER_OPERATION: Duration = Duration::from_millis(25);
/// A few operations cause no pause.
const FREE_OPERATIONS: usize = 4;
/// Progress still looks live.
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// After this time without a change, the queued operations only wait, as stops do for their grace periods.
const QUIET_TIME_PER_OPERATION: Duration = Duration::from_millis(8);
const MAX_QUIET_TIME: Duration = Duration::from_millis(100);

/// A report costs as much as a start: the control plane stores it and derives all assignments again.
const MIN_REPORT_INTERVAL: Duration = Duration::from_millis(200);

/// Whether many operations are queued.
pub(crate) fn is_on(shared: &Shared) -> bool {
    shared.lock().backoff.in_progress() > FREE_OPERATIONS
}

/// What checks every task.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Round {
    Plan,
    Report,
}

/// Waits until the round after one at `last` is due.
pub(crate) async fn pause(shared: &Shared, round: Round, last: Instant) {
    let (mut version, mut peak) = (shared.version.subscribe(), 0);
    loop {
        let queued = shared.lock().backoff.in_progress();
        peak = queued.max(peak);
        let timeout = timeout(round, queued, peak, last.elapsed());
        if timeout.is_zero() || tokio::time::timeout(timeout, version.changed()).await.is_err() {
            return;
        }
    }
}

/// How long to wait for a further change. A round is due when half of the queue is done, so a slow host has no more rounds than a fast one,
/// and the last change never waits. A short burst gets one report, at its end.
fn timeout(round: Round, queued: usize, peak: usize, since_round: Duration) -> Duration {
    let count = u32::try_from(queued.saturating_sub(FREE_OPERATIONS)).unwrap_or(u32::MAX);
    let mut pause = if queued <= peak / 2 { Duration::ZERO } else { (PAUSE_PER_OPERATION * count).min(MAX_PAUSE) };
    if round == Round::Report && peak > FREE_OPERATIONS && queued > 0 {
        pause = pause.max(MIN_REPORT_INTERVAL);
    }
    pause.saturating_sub(since_round).min(QUIET_TIME_PER_OPERATION * count.max(1)).min(MAX_QUIET_TIME)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_waits_only_for_a_long_queue_that_moves() {
        for (case, queued, peak, since_round, expected) in [
            ("few operations", 4, 4, 0, 0),
            ("a short queue", 5, 5, 0, 8),
            ("a long queue", 1000, 1000, 0, 100),
            ("less than half is done", 51, 100, 500, 100),
            ("half is done", 50, 100, 500, 0),
            ("the longest pause", 1000, 1000, 990, 10),
            ("the last round was long ago", 1000, 1000, 5000, 0),
        ] {
            assert_eq!(
                timeout(Round::Plan, queued, peak, Duration::from_millis(since_round)).as_millis(),
                expected,
                "{case}"
            );
        }
    }

    #[test]
    fn a_short_burst_gets_one_report() {
        for (case, queued, peak, since_round, expected) in [
            ("few operations", 4, 4, 0, 0),
            ("half is done", 25, 50, 150, 50),
            ("half is done after the interval", 25, 50, 200, 0),
            ("the last operation may hang", 1, 50, 100, 8),
            ("all is done", 0, 50, 100, 0),
        ] {
            assert_eq!(
                timeout(Round::Report, queued, peak, Duration::from_millis(since_round)).as_millis(),
                expected,
                "{case}"
            );
        }
    }
}
