//! The log's time, by which timers are measured: it continues from the last entry by this process's monotonic clock.
//!
//! The clocks of two managers may differ by an hour. If timers were compared with the leader's clock, every update, pause and grace period
//! would wait for that hour when the former leader's clock was ahead, or end at once when the new leader's is. Clocks are only used for
//! people, tokens, certificates, schedules and the age of data.

use std::time::Instant;

use parking_lot::Mutex;

/// See the module. Time does not pass while no manager runs: what waits then continues to wait.
#[derive(Debug, Default)]
pub(crate) struct LogClock(Mutex<Option<(u64, Instant)>>);

fn after(time: u64, since: Instant) -> u64 {
    time.saturating_add(u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX))
}

impl LogClock {
    /// Advances to the state's time. The clock is never set back: a late entry does not slow time down.
    pub(crate) fn advance_to(&self, time: u64) {
        let mut begun = self.0.lock();
        // An empty state has no time yet.
        if time > 0 && begun.is_none_or(|(begun, since)| after(begun, since) < time) {
            *begun = Some((time, Instant::now()));
        }
    }

    /// The log's time now, in milliseconds; before the first entry it is `clock`.
    pub(crate) fn read(&self, clock: u64) -> u64 {
        let begun = *self.0.lock();
        begun.map_or(clock, |(time, since)| after(time, since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;

    #[test]
    fn log_time_ignores_clock_differences() {
        let log_clock = LogClock::default();
        assert_eq!(log_clock.read(10 * HOUR), 10 * HOUR, "the first entry brings the first manager's clock");
        log_clock.advance_to(0);
        assert_eq!(log_clock.read(10 * HOUR), 10 * HOUR);
        log_clock.advance_to(10 * HOUR);
        for clock in [9 * HOUR, 11 * HOUR] {
            let now = log_clock.read(clock);
            assert!((10 * HOUR..10 * HOUR + HOUR / 2).contains(&now), "by a clock that says {clock}: {now}");
        }
    }

    #[test]
    fn late_entry_does_not_set_log_time_back() {
        let log_clock = LogClock::default();
        log_clock.advance_to(10 * HOUR);
        log_clock.advance_to(9 * HOUR);
        assert!(log_clock.read(0) >= 10 * HOUR);
        log_clock.advance_to(12 * HOUR);
        assert!(log_clock.read(0) >= 12 * HOUR);
    }
}
