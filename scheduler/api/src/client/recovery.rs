//! Repeats requests of a command while the agent of its host restarts.

use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long to repeat a request.
const AGENT_RESTART_TIMEOUT: Duration = Duration::from_secs(15);
/// How long to wait for an agent that restarts by itself or by its supervisor, before the command starts one: that one would only be in the
/// way.
const SELF_RESTART_TIME: Duration = Duration::from_secs(5);
const REPEAT_INTERVAL: Duration = Duration::from_millis(50);

/// How a client gets an agent back that has exited.
#[derive(Clone)]
pub(super) struct Recovery(pub(super) Arc<dyn Fn() + Send + Sync>);

impl fmt::Debug for Recovery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Recovery")
    }
}

/// One request with its repetitions.
pub(super) struct Attempts {
    /// The same for all attempts, so that a change is made once.
    pub(super) name: String,
    lost_at: Option<Instant>,
}

impl Attempts {
    pub(super) fn new() -> Self {
        Self { name: format!("{:016x}", RandomState::new().hash_one(std::process::id())), lost_at: None }
    }

    /// Waits before the next attempt; `false` when the time is over.
    pub(super) async fn repeat(&mut self, recovery: &Recovery) -> bool {
        let lost_at = *self.lost_at.get_or_insert_with(Instant::now);
        if lost_at.elapsed() > AGENT_RESTART_TIMEOUT {
            return false;
        }
        tokio::time::sleep(REPEAT_INTERVAL).await;
        if lost_at.elapsed() > SELF_RESTART_TIME {
            (recovery.0)();
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_have_different_names() {
        assert_ne!(Attempts::new().name, Attempts::new().name);
    }
}
