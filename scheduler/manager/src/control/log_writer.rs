//! The thread that owns the log: writes in order, and combines waiting appends into one fsync.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{Receiver, Sender};
use std::time::{Duration, Instant};

use orch_api::error::chain;

use crate::control::threads::{Message, Shared, panic_text};
use crate::raft::error::StartError;
use crate::raft::node::Write;
use crate::storage::log::{Log, LogError};

/// Appends that may share one fsync.
const MAX_APPENDS_PER_FSYNC: usize = 256;
/// Pause before a write to a full disk is retried.
const FULL_DISK_RETRY_DELAY: Duration = Duration::from_millis(250);

/// Runs until all senders of jobs are dropped, and closes the log.
pub(crate) fn run(mut log: Log, jobs: &Receiver<Write>, events: &Sender<Message>, shared: &Shared) {
    // The raft thread would hand the leadership over while this one waits for a CPU.
    crate::raft::thread_priority::raise_priority();
    let done = catch_unwind(AssertUnwindSafe(|| write(&mut log, jobs, events, shared)));
    let failed = match done {
        Ok(Ok(())) => {
            if let Err(error) = log.append(std::iter::empty(), true) {
                tracing::warn!(
                    error = chain(&error),
                    "a power failure may lose the end of the control log; nodes will repeat their reports"
                );
            }
            return;
        }
        Ok(Err(error)) => error.into(),
        Err(panic) => StartError::Raft(panic_text(&*panic)),
    };
    let _ = events.send(Message::Failed(failed));
}

fn write(log: &mut Log, jobs: &Receiver<Write>, events: &Sender<Message>, shared: &Shared) -> Result<(), LogError> {
    let mut next = None;
    loop {
        let Some(mut write) = next.take().or_else(|| jobs.recv().ok()) else { return Ok(()) };

        // Appends that arrived during the last write share one fsync.
        for _ in 1..MAX_APPENDS_PER_FSYNC {
            let Ok(other) = jobs.try_recv() else { break };
            if let Err(other) = write.merge(other) {
                next = Some(other);
                break;
            }
        }

        let space = loop {
            let began = Instant::now();
            match shared.faults.watch_write(|| write.job.run(log)) {
                Ok(space) => {
                    if write.is_synced_append() {
                        shared.counters.fsyncs.observe(began.elapsed());
                    }
                    break Some(space);
                }
                Err(error @ LogError::Full { .. }) if !log.is_poisoned() => {
                    let reported = events.send(Message::Full { number: write.number, why: error.to_string() });
                    if reported.is_err() || write.is_reservation() {
                        break None;
                    }
                    std::thread::sleep(FULL_DISK_RETRY_DELAY);
                }
                Err(error) => return Err(error),
            }
        };

        if let Some(space) = space {
            let _ = events.send(Message::Written { number: write.number, space });
        }
    }
}
