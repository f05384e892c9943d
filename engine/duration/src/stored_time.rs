//! The one rule for wall-clock times that were stored earlier.
//!
//! A host may boot with a wrong clock, and get the right one later. What it has stored meanwhile then lies in the future. To wait for such
//! a time would stop a schedule, and to call it "now" would make old data look new. So it counts as not known.

/// A time that some host's clock has shown, in milliseconds since the epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredTime {
    milliseconds: u64,
    /// How far it may lie in the future and still count.
    tolerance_ms: u64,
}

impl StoredTime {
    /// How far the clocks of two hosts may differ, milliseconds.
    pub const TOLERANCE_MS: u64 = 90 * 60_000;

    /// For what must not happen twice because the clocks of two hosts differ: a run of a job, an order of a certificate.
    pub fn of(milliseconds: u64) -> Self {
        Self { milliseconds, tolerance_ms: Self::TOLERANCE_MS }
    }

    /// For what had better happen once too often than an hour late: a backup, a restart.
    pub fn exact(milliseconds: u64) -> Self {
        Self { milliseconds, tolerance_ms: 60_000 }
    }

    /// The time, unless it lies in the future: then its clock was wrong, or the present one is.
    pub fn read(self, now_ms: u64) -> Option<u64> {
        (self.milliseconds <= now_ms.saturating_add(self.tolerance_ms)).then_some(self.milliseconds)
    }

    /// The time, or the epoch in place of a wrong one. Whatever has waited for it is then due.
    pub fn or_epoch(self, now_ms: u64) -> u64 {
        self.read(now_ms).unwrap_or(0)
    }

    /// The milliseconds since then; `None` for a wrong time.
    pub fn age_ms(self, now_ms: u64) -> Option<u64> {
        Some(now_ms.saturating_sub(self.read(now_ms)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_beyond_the_difference_of_clocks_has_no_age() {
        const HOUR: u64 = 3_600_000;
        let now = 100 * HOUR;
        let ages = [99, 100, 101, 102].map(|hour| StoredTime::of(hour * HOUR).age_ms(now));
        assert_eq!(ages, [Some(HOUR), Some(0), Some(0), None]);
        assert_eq!([101, 102].map(|hour| StoredTime::of(hour * HOUR).or_epoch(now)), [101 * HOUR, 0]);
        assert_eq!([100, 101].map(|hour| StoredTime::exact(hour * HOUR).age_ms(now)), [Some(0), None]);
    }
}
