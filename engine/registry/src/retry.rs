//! Retries a request: the order of servers, the delays, and when to stop.

use crate::endpoint::Endpoint;
use crate::failure::Failure;
use crate::limits::Limits;

/// Tries the mirrors and the registry in turn, and repeats that after a delay while a failure is transient.
///
/// [`Retry::next`] returns the next server, [`Retry::failed`] records its failure, and [`Retry::into_failure`] sums them up.
pub(crate) struct Retry<'a> {
    endpoints: &'a [Endpoint],
    limits: &'a Limits,
    failures: Vec<Option<Failure>>,
    next: usize,
    round: u32,
}

impl<'a> Retry<'a> {
    pub(crate) fn new(endpoints: &'a [Endpoint], limits: &'a Limits) -> Self {
        Self { endpoints, limits, failures: vec![None; endpoints.len()], next: 0, round: 1 }
    }

    /// The next server, after the delay that it needs; `None` when nothing is left to try.
    pub(crate) async fn next(&mut self) -> Option<&'a Endpoint> {
        loop {
            while let Some(endpoint) = self.endpoints.get(self.next) {
                self.next += 1;
                if self.failures[self.next - 1].as_ref().is_none_or(|failure| self.may_pass(failure)) {
                    return Some(endpoint);
                }
            }
            // The registry's own answer is final, regardless of its mirrors.
            let own = self.failures.last()?.as_ref()?;
            if self.round >= self.limits.document_attempts || !self.may_pass(own) {
                return None;
            }
            let asked = self.failures.iter().flatten().filter_map(Failure::retry_after).min().unwrap_or_default();
            tokio::time::sleep(self.limits.delay(self.round).max(asked)).await;
            (self.next, self.round) = (0, self.round + 1);
        }
    }

    /// Index of the last server.
    pub(crate) fn current(&self) -> usize {
        self.next - 1
    }

    /// Records the failure of the last server.
    pub(crate) fn failed(&mut self, failure: Failure) {
        self.failures[self.next - 1] = Some(failure);
    }

    fn may_pass(&self, failure: &Failure) -> bool {
        // A silent server has already used up its timeout.
        let is_silent = matches!(failure, Failure::Silent { .. });
        !is_silent
            && failure.is_transient()
            && failure.retry_after().is_none_or(|wait| wait <= self.limits.retry_after_max)
    }

    /// The registry's failure, with those of its mirrors.
    pub(crate) fn into_failure(self) -> Failure {
        combined(self.failures.into_iter().flatten().collect())
    }
}

/// Combines the failures of several servers: the last one, with the others as details.
pub(crate) fn combined(mut failures: Vec<Failure>) -> Failure {
    let Some(failure) = failures.pop() else {
        return Failure::Configuration("no mirror or registry is configured for the image".to_owned());
    };
    if failures.is_empty() {
        return failure;
    }
    Failure::AfterMirrors { failure: Box::new(failure), mirrors: failures.iter().map(ToString::to_string).collect() }
}
