//! Back-off of operations that fail: each is tried again after a pause that doubles, so that a lasting cause costs neither CPU time
//! nor log space. Pure.

use std::collections::{BTreeMap, BTreeSet};

use crate::state::plan::Operation;
use crate::state::retry_delay::retry_delay;

/// First pause after a failure, milliseconds: most causes, such as a busy mount, last only a moment.
pub const FIRST_RETRY_DELAY_MS: u64 = 100;
/// Longest pause, milliseconds: a cause that a person removes is soon noticed.
pub const MAX_RETRY_DELAY_MS: u64 = 10_000;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Attempts {
    /// Failures in a row.
    failed: u32,
    /// Time of the next attempt, milliseconds since the epoch.
    again_at: u64,
    in_progress: bool,
}

/// The operations in progress, and those that have failed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Backoff {
    attempts: BTreeMap<Operation, Attempts>,
    in_progress: usize,
}

impl Backoff {
    /// An operation begins.
    pub fn begin(&mut self, operation: &Operation) {
        let attempts = self.attempts.entry(operation.clone()).or_default();
        self.in_progress += usize::from(!std::mem::replace(&mut attempts.in_progress, true));
    }

    /// An operation has ended.
    pub fn end(&mut self, operation: &Operation, succeeded: bool, now: u64) {
        self.in_progress -= usize::from(self.attempts.get(operation).is_some_and(|attempts| attempts.in_progress));
        if succeeded {
            self.attempts.remove(operation);
            return;
        }
        let attempts = self.attempts.entry(operation.clone()).or_default();
        let pause = retry_delay(FIRST_RETRY_DELAY_MS, attempts.failed, MAX_RETRY_DELAY_MS);
        *attempts = Attempts {
            failed: attempts.failed.saturating_add(1),
            again_at: now.saturating_add(pause),
            in_progress: false,
        };
    }

    /// Removes from a plan what is in progress or waits for its next attempt. Returns when the first of these attempts is due.
    pub fn hold_back(&self, operations: &mut Vec<Operation>, now: u64) -> Option<u64> {
        let mut next = None;
        operations.retain(|operation| match self.attempts.get(operation) {
            None => true,
            // Its end causes the next plan.
            Some(Attempts { in_progress: true, .. }) => false,
            // After the longest pause it is due in any case: the clock may have gone back.
            Some(Attempts { again_at, .. }) if (now + 1..=now + MAX_RETRY_DELAY_MS).contains(again_at) => {
                next = Some(next.map_or(*again_at, |next: u64| next.min(*again_at)));
                false
            }
            Some(_) => true,
        });
        next
    }

    /// Forgets failures of operations that are no longer needed.
    pub fn keep_needed(&mut self, needed: &[Operation]) {
        if self.attempts.is_empty() {
            return;
        }
        let needed: BTreeSet<&Operation> = needed.iter().collect();
        self.attempts.retain(|operation, attempts| attempts.in_progress || needed.contains(operation));
    }

    /// The number of operations that are queued or running.
    pub fn in_progress(&self) -> usize {
        self.in_progress
    }

    /// Whether an operation waits for its next attempt.
    pub fn has_waiting(&self) -> bool {
        self.attempts.len() > self.in_progress
    }

    /// Makes failed operations due at once: their cause may be gone.
    pub fn retry_now(&mut self, is_affected: impl Fn(&Operation) -> bool) {
        self.attempts.retain(|operation, attempts| attempts.in_progress || !is_affected(operation));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_operation_is_retried_after_a_pause_that_doubles() {
        let operation = Operation::RemoveContainer("db".into());
        let (mut backoff, mut now) = (Backoff::default(), 1_000);
        let mut pauses = Vec::new();
        for _ in 0..9 {
            let mut plan = vec![operation.clone()];
            assert_eq!((backoff.hold_back(&mut plan, now), plan.len()), (None, 1));
            backoff.begin(&operation);
            assert_eq!((backoff.hold_back(&mut plan, now), plan.len()), (None, 0), "it is in progress");
            backoff.end(&operation, false, now);
            plan.push(operation.clone());
            let next = backoff.hold_back(&mut plan, now).expect("it is tried again");
            assert_eq!(plan, []);
            pauses.push(next - now);
            now = next;
        }
        assert_eq!(pauses, [100, 200, 400, 800, 1600, 3200, 6400, 10_000, 10_000]);
        backoff.begin(&operation);
        backoff.end(&operation, true, now);
        assert_eq!(backoff, Backoff::default(), "a success resets it");
    }

    #[test]
    fn failure_is_forgotten_when_its_cause_may_be_gone_or_it_is_no_longer_needed() {
        let (volume, container) = (Operation::CreateVolume("data".into()), Operation::RemoveContainer("db".into()));
        let mut backoff = Backoff::default();
        for operation in [&volume, &container] {
            backoff.begin(operation);
            backoff.end(operation, false, 0);
        }
        backoff.retry_now(|operation| *operation == volume);
        let mut plan = vec![volume.clone(), container.clone()];
        assert_eq!((backoff.hold_back(&mut plan, 0), plan), (Some(FIRST_RETRY_DELAY_MS), vec![volume.clone()]));
        backoff.begin(&volume);
        backoff.keep_needed(&[]);
        let mut plan = vec![volume, container.clone()];
        backoff.hold_back(&mut plan, 0);
        assert_eq!(plan, [container], "what is in progress is not forgotten");
    }
}
