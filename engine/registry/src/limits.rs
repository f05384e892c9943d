//! Timeouts, retries and size limits.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

/// Bounds of all operations. Only tests change the defaults.
#[derive(Debug, Clone)]
pub struct Limits {
    /// For TCP and TLS together; `resolv.conf` limits the lookup before them. A host on another continent needs less than one second.
    pub connect_timeout: Duration,
    /// From a request to the head of its answer. Pull-through caches ask their upstream before they answer.
    pub response_timeout: Duration,
    /// Without a single byte of a layer. Shorter pauses are normal on mobile and satellite lines.
    pub stall_timeout: Duration,
    /// From the last byte of an upload to its answer. Registries that copy uploads to object storage need minutes for gigabytes.
    pub commit_timeout: Duration,
    /// For a whole manifest, configuration or token: at most four megabytes.
    pub document_timeout: Duration,
    /// Largest manifest, index, configuration or token answer. Registries have the same limit.
    pub document_bytes: usize,
    /// Size of chunks, when an upload cannot go in one request. GitHub's registry takes no larger ones.
    pub chunk_bytes: u64,
    /// Rounds over all mirrors and the registry for one document. More would only delay the error that a person waits for.
    pub document_attempts: u32,
    /// Tries in a row without progress of a layer, up or down. With the delays below they last about two minutes, the length of a
    /// router's restart.
    pub blob_attempts: u32,
    /// Delay before the first retry; each further one doubles it.
    pub retry_delay: Duration,
    /// Longest delay between two tries.
    pub retry_delay_max: Duration,
    /// Longest `Retry-After` that is waited for. A longer one is reported at once.
    pub retry_after_max: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(10),
            response_timeout: Duration::from_secs(30),
            stall_timeout: Duration::from_secs(30),
            commit_timeout: Duration::from_secs(300),
            document_timeout: Duration::from_secs(60),
            document_bytes: 4 << 20,
            chunk_bytes: 4 << 20,
            document_attempts: 3,
            blob_attempts: 8,
            retry_delay: Duration::from_millis(500),
            retry_delay_max: Duration::from_secs(30),
            retry_after_max: Duration::from_secs(60),
        }
    }
}

impl Limits {
    /// The delay before try number `attempt` (from 1), half of it random, so that clients that failed together do not return
    /// together.
    pub(crate) fn delay(&self, attempt: u32) -> Duration {
        let full = self.retry_delay.saturating_mul(1 << attempt.saturating_sub(1).min(16)).min(self.retry_delay_max);
        let random = RandomState::new().hash_one(attempt) % 1000;
        full / 2 + (full / 2).mul_f64(random as f64 / 1000.0)
    }
}
