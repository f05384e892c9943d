//! What an operation waits for, so that its progress can name a server that does not answer.
//!
//! The waits belong to the task that runs the operation: the code between an operation and its connections does not pass them on.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// A healthy server answers sooner, and a caller that asks once a second still shows the note within three.
const REPORT_DELAY: Duration = Duration::from_millis(1500);

/// Adds little to [`REPORT_DELAY`].
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

tokio::task_local! {
    static WAITS: Waits;
}

/// The waits of one operation, the oldest first. Clones show the same operation.
#[derive(Clone, Debug, Default)]
pub(crate) struct Waits(Arc<Mutex<Vec<Weak<Wait>>>>);

/// One wait, which ends when it is dropped.
#[derive(Debug)]
pub(crate) struct Wait {
    since: Instant,
    note: String,
}

impl Wait {
    /// Begins a wait of the current operation. `note` is shown if it lasts.
    pub(crate) fn begin(note: String) -> Arc<Self> {
        let wait = Arc::new(Self { since: Instant::now(), note });
        // Not every caller shows progress.
        let _ = WAITS.try_with(|waits| {
            let mut waits = waits.0.lock();
            waits.retain(|wait| wait.strong_count() > 0);
            waits.push(Arc::downgrade(&wait));
        });
        wait
    }
}

impl Waits {
    /// Runs an operation and records its waits.
    pub(crate) fn record<F: Future>(&self, operation: F) -> impl Future<Output = F::Output> + use<F> {
        WAITS.scope(self.clone(), operation)
    }

    /// The note of the newest wait that has lasted: an older one may only wait for that one.
    pub(crate) fn note(&self) -> Option<String> {
        let waits = self.0.lock();
        let lasting = waits.iter().rev().filter_map(Weak::upgrade).find(|wait| wait.since.elapsed() >= REPORT_DELAY);
        lasting.map(|wait| wait.note.clone())
    }
}

/// Runs an operation of [`Registries`](crate::Registries) and reports what it waits for: `the name server 10.0.0.1 does not answer`.
///
/// `report` receives each new note, and an empty one when the wait is over. Layers and pushes have these notes in
/// [`BlobStatus`](crate::BlobStatus) and [`PushProgress`](crate::PushProgress).
pub async fn with_notes<T>(operation: impl Future<Output = T>, mut report: impl FnMut(String)) -> T {
    let waits = Waits::default();
    let mut operation = Box::pin(waits.record(operation));
    let mut shown = String::new();
    loop {
        let result = tokio::time::timeout(CHECK_INTERVAL, &mut operation).await;
        let note = waits.note().unwrap_or_default();
        if note != shown {
            shown.clone_from(&note);
            report(note);
        }
        if let Ok(result) = result {
            return result;
        }
    }
}
