//! Work that a few threads share.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};

use parking_lot::Mutex;

use crate::error::Error;

/// Enough to hide the waits for a disk or a server. Each thread may hold a pack, so this also bounds the memory.
const WORKERS: usize = 4;

/// The first error of several threads.
#[derive(Default)]
struct Outcome {
    has_failed: AtomicBool,
    error: Mutex<Option<Error>>,
}

impl Outcome {
    fn note<T>(&self, result: Result<T, Error>) -> Option<T> {
        let keep_first = |error| {
            self.error.lock().get_or_insert(error);
            self.has_failed.store(true, Ordering::Release);
        };
        result.map_err(keep_first).ok()
    }

    fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Acquire)
    }
}

/// Calls `work` for each item, in any order, until one fails.
pub(crate) fn for_each<T: Sync>(items: &[T], work: impl Fn(&T) -> Result<(), Error> + Sync) -> Result<(), Error> {
    let (next, outcome) = (AtomicUsize::new(0), Outcome::default());
    let run = || {
        while let Some(item) = items.get(next.fetch_add(1, Ordering::Relaxed)).filter(|_| !outcome.has_failed()) {
            outcome.note(work(item));
        }
    };
    std::thread::scope(|scope| {
        for _ in 1..WORKERS.min(items.len()) {
            scope.spawn(run);
        }
        run();
    });
    outcome.error.lock().take().map_or(Ok(()), Err)
}

/// The producer's end of a [`pipeline`].
pub(crate) struct Queue<'a, J> {
    sender: SyncSender<J>,
    outcome: &'a Outcome,
}

impl<J> Queue<'_, J> {
    /// Waits for a free worker. It fails after a worker has failed, whose error the pipeline returns instead.
    pub(crate) fn send(&self, job: J) -> Result<(), Error> {
        if self.outcome.has_failed() || self.sender.send(job).is_err() {
            return Err(Error::Interrupted { reason: "a worker has failed".to_owned() });
        }
        Ok(())
    }
}

/// Runs `produce` on this thread, and `work` for each of its jobs on others, each with a state of its own.
pub(crate) fn pipeline<J: Send, S: Default, T>(
    work: impl Fn(&mut S, J) -> Result<(), Error> + Sync,
    produce: impl FnOnce(&Queue<'_, J>) -> Result<T, Error>,
) -> Result<T, Error> {
    let outcome = Outcome::default();
    // Two waiting jobs keep the workers busy while the producer prepares the next.
    let (sender, receiver) = sync_channel(2);
    let receiver = Mutex::new(receiver);
    let next = || receiver.lock().recv().ok();
    let produced = std::thread::scope(|scope| {
        for _ in 0..WORKERS {
            scope.spawn(|| {
                let mut state = S::default();
                while let Some(job) = next() {
                    if !outcome.has_failed() {
                        outcome.note(work(&mut state, job));
                    }
                }
            });
        }
        outcome.note(produce(&Queue { sender, outcome: &outcome }))
    });
    let error = outcome.error.lock().take();
    error.map_or_else(|| Ok(produced.expect("a producer without a result has left an error")), Err)
}
