//! Requests that wait for a round, which serves several at once.

use std::collections::VecDeque;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};

/// See the module. The caller starts a task for each request, which takes a round when it has a permit. So none is left waiting, and a round
/// goes on for the others when one request ends.
#[derive(Debug)]
pub(super) struct RoundQueue<Request, Answer, const MAX_UNDER_WAY: u32> {
    /// With their sizes in bytes.
    waiting: Mutex<VecDeque<(usize, Request, oneshot::Sender<Answer>)>>,
    pub(super) under_way: Semaphore,
}

impl<Request, Answer, const MAX_UNDER_WAY: u32> Default for RoundQueue<Request, Answer, MAX_UNDER_WAY> {
    fn default() -> Self {
        Self { waiting: Mutex::default(), under_way: Semaphore::new(MAX_UNDER_WAY as usize) }
    }
}

impl<Request, Answer, const MAX_UNDER_WAY: u32> RoundQueue<Request, Answer, MAX_UNDER_WAY> {
    pub(super) fn push(&self, request: Request, bytes: usize) -> oneshot::Receiver<Answer> {
        let (reply, answer) = oneshot::channel();
        self.waiting.lock().push_back((bytes, request, reply));
        answer
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.lock().is_empty()
    }

    /// The oldest requests whose callers still wait. Only a single one may be larger than `max_bytes`.
    pub(super) fn take_round(&self, max_bytes: usize) -> (Vec<Request>, Vec<oneshot::Sender<Answer>>) {
        let (mut waiting, mut round, mut sum) = (self.waiting.lock(), Vec::new(), 0);
        while let Some((bytes, request, reply)) =
            waiting.pop_front_if(|next| round.is_empty() || sum + next.0 <= max_bytes)
        {
            if !reply.is_closed() {
                sum += bytes;
                round.push((request, reply));
            }
        }
        round.into_iter().unzip()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_is_limited_in_bytes_and_has_no_request_that_has_ended() {
        let (queue, mut callers) = (RoundQueue::<_, (), 1>::default(), Vec::new());
        for (name, bytes) in [("a", 5), ("ended", 1), ("b", 5), ("c", 1), ("huge", 20), ("d", 1)] {
            let caller = queue.push(name, bytes);
            if name != "ended" {
                callers.push(caller);
            }
        }
        assert_eq!([(); 5].map(|()| queue.take_round(10).0.join(" ")), ["a b", "c", "huge", "d", ""]);
    }
}
