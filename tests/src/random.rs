//! Repeatable randomness: faults are injected at random points, drawn from a seed that is printed.

use std::time::Duration;

/// A small generator (xorshift64*); it only has to spread well.
#[derive(Debug, Clone)]
pub struct SeededRandom {
    state: u64,
}

impl SeededRandom {
    /// Seeded by `$ORCH_TESTS_SEED`, else by the clock; prints the seed, so that a failure can be repeated.
    ///
    /// # Panics
    /// When the variable is no number.
    #[must_use]
    pub fn new(what: &str) -> Self {
        let seed = match std::env::var("ORCH_TESTS_SEED") {
            Ok(text) => text.parse().expect("ORCH_TESTS_SEED is a number"),
            Err(_) => {
                let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
                u64::from(now.subsec_nanos()) ^ now.as_secs() << 20
            }
        };
        println!("{what}: ORCH_TESTS_SEED={seed}");
        Self::from(seed)
    }

    fn next(&mut self) -> u64 {
        self.state ^= self.state >> 12;
        self.state ^= self.state << 25;
        self.state ^= self.state >> 27;
        self.state.wrapping_mul(0x2545_f491_4f6c_dd1d)
    }

    /// A number below `end`.
    pub fn below(&mut self, end: u64) -> u64 {
        self.next() % end.max(1)
    }

    /// Sleeps for a random time below `most`, to hit a concurrent operation at any of its points.
    pub fn delay(&mut self, most: Duration) -> Duration {
        let delay = Duration::from_micros(self.below(u64::try_from(most.as_micros()).unwrap_or(u64::MAX)));
        std::thread::sleep(delay);
        delay
    }
}

impl From<u64> for SeededRandom {
    fn from(seed: u64) -> Self {
        // The state must not be 0.
        Self { state: seed ^ 0x9e37_79b9_7f4a_7c15 | 1 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_seed_gives_the_same_numbers() {
        let draw = |seed: u64| {
            let mut chance = SeededRandom::from(seed);
            (0..8).map(|_| chance.below(1000)).collect::<Vec<_>>()
        };
        assert_eq!(draw(7), draw(7));
        assert_ne!(draw(7), draw(8));
        assert!(draw(7).iter().any(|n| *n > 500) && draw(7).iter().any(|n| *n < 500));
    }
}
