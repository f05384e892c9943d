//! Spaces plans and reports while many operations are queued. Each of them checks every task, here and in the control plane, so one for
//! each change would cost the square of the number of tasks.

use std::time::{Duration, Instant};

use crate::Shared;

/// About the time of a start, so a round follows when half of the queue is done.
const PAUSE_PER_OPERATION: Duration = Duration::from_millis(4);
/// A few operations cause no pause.
const FREE_OPERATIONS: usize = 4;
/// Progress still looks live.
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// After this time without a change, the queued operations only wait, as stops do for their grace periods.
const QUIET_TIME: Duration = Duration::from_millis(100);

/// Whether many operations are queued.
pub(crate) fn is_on(shared: &Shared) -> bool {
    shared.lock().backoff.in_progress() > FREE_OPERATIONS
}

/// Waits until the round after one at `last` is due. The pause shrinks with the queue, so the last change never waits.
pub(crate) async fn pause(shared: &Shared, last: Instant) {
    let mut version = shared.version.subscribe();
    loop {
        let queued = shared.lock().backoff.in_progress().saturating_sub(FREE_OPERATIONS);
        let due = last + PAUSE_PER_OPERATION.saturating_mul(queued.try_into().unwrap_or(u32::MAX)).min(MAX_PAUSE);
        let due = due.min(Instant::now() + QUIET_TIME);
        if due <= Instant::now() || tokio::time::timeout_at(due.into(), version.changed()).await.is_err() {
            return;
        }
    }
}
