//! The one rule for wall-clock times that were stored earlier.
//!
//! A host may boot with a wrong clock, and get the right one later. What it has stored meanwhile then lies in the future. To wait for such
//! a time would stop a schedule, and to call it "now" would make old data look new. So it counts as not known.

/// A time that some host's clock has shown, in milliseconds since the epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredTime(u64);

impl StoredTime {
    /// How far the clocks of two hosts may differ, milliseconds.
    pub const TOLERANCE_MS: u64 = 90 * 60_000;

    pub fn of(milliseconds: u64) -> Self {
        Self(milliseconds)
    }

    /// The time, unless it lies in the future: then its clock was wrong, or the present one is.
    pub fn read(self, now_ms: u64) -> Option<u64> {
        (self.0 <= now_ms.saturating_add(Self::TOLERANCE_MS)).then_some(self.0)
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
    }
}
