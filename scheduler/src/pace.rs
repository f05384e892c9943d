//! How long a manager of a large cluster collects changes, so that it handles many at once.

use std::time::{Duration, Instant};

use orch_core::State;

/// Up to so many nodes, every change is handled at once.
const MAX_UNPACED_NODES: usize = 50;
/// Long enough for the answers to a round to be in the log, so that the next round has all that follows from them.
const ROUND_INTERVAL_PER_NODE: Duration = Duration::from_micros(500);
/// A third of the time for which a task waits until the nodes have drained it.
const MAX_ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// A round that concerns few nodes still compares the assignments of all.
const MIN_ROUND_SHARE: f64 = 0.5;
/// Rounds that may follow each other at once after a quiet time: those of one new task.
const BURST_ROUNDS: u32 = 3;
/// Half the time in which the answers to a round arrive.
const REPORT_DELAY_PER_NODE: Duration = Duration::from_micros(50);

fn paced_nodes(state: &State) -> u32 {
    u32::try_from(state.nodes.len().saturating_sub(MAX_UNPACED_NODES)).unwrap_or(u32::MAX)
}

/// Between two rounds of assignments to all nodes, and between two looks of a background task at the whole state.
pub(crate) fn round_interval(state: &State) -> Duration {
    MAX_ROUND_INTERVAL.min(ROUND_INTERVAL_PER_NODE * paced_nodes(state))
}

/// The pause after an entry of reports or timers that took this long. Without it, entries would follow each other at once, and their fixed
/// costs would take all CPU time.
pub(crate) fn entry_pause(state: &State, took: Duration) -> Duration {
    took.min(round_interval(state) / 4)
}

/// The earliest time of the next round of assignments, after one that was allowed from `allowed` on. `share`: the part of this manager's nodes that
/// it has sent something to, from 0 to 1.
pub(crate) fn next_round(state: &State, share: f64, allowed: Instant, now: Instant) -> Instant {
    let interval = round_interval(state);
    allowed.max(now.checked_sub(interval * (BURST_ROUNDS - 1)).unwrap_or(now))
        + interval.mul_f64(share.max(MIN_ROUND_SHARE))
}

/// How long a report waits for others that can share its entry: first for those of its own node, then for those of other nodes.
pub(crate) fn report_delay(state: &State) -> Duration {
    REPORT_DELAY_PER_NODE * paced_nodes(state)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_cluster_pauses_and_only_after_a_burst() {
        let waits_ms = |nodes: u32| {
            let (mut state, mut allowed) = (State::default(), Instant::now());
            (0..nodes).for_each(|number| state.nodes.insert(number.to_string().into(), Default::default()));
            let now = allowed + Duration::from_secs(60);
            [(); 3].map(|()| {
                allowed = next_round(&state, 1.0, allowed, now);
                allowed.saturating_duration_since(now).as_millis()
            })
        };
        assert_eq!([3, 50, 1050].map(waits_ms), [[0, 0, 0], [0, 0, 0], [0, 0, 500]]);
    }
}
