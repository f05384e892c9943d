//! Unpacks layers while they are being transferred, several in parallel.
//!
//! ```text
//! transfer ─▶ ingest/<hex>.part ─▶ inflate, hash ─▶ untar into layers/tmp-<n>
//!  (caller)       (page cache)        (a thread)           (a worker)
//! ```
//!
//! The file decouples the transfer from the rest: no transfer waits for the disk, and a resumed transfer is unpacked from its first byte.
//! The layers below are not known yet; [`super::unpack::settle`] corrects what depends on them. All of this is optional work ahead of
//! time: if it fails, the layer is unpacked in order when its image is adopted, which also reports the error.

use std::collections::VecDeque;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use orch_oci::Digest;
use parking_lot::{Condvar, Mutex, MutexGuard};

use super::blobs::decoded;
use super::disk::Disk;
use super::growing::GrowingFile;
use super::layers::{LayerDraft, Layers};
use super::stream::{inflate_layer, read_ahead};
use super::unpack::{Assumed, UnpackLimits, Unpacked, unpack, unpack_without_lowers};

/// Layers that are unpacked at once: more would only compete for the disk.
const MAX_WORKERS: usize = 4;

/// The position of a layer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    /// There is no layer below it.
    Lowest,
    /// There are layers below it.
    Above,
    /// It is unpacked already; only the blob's uncompressed digest is checked.
    Known,
}

/// A layer to be unpacked.
pub(super) struct Order {
    pub(super) blob: GrowingFile,
    /// Whether the file is compressed at rest.
    pub(super) is_compressed: bool,
    pub(super) place: Place,
    pub(super) layers: Arc<Layers>,
    pub(super) limits: UnpackLimits,
    pub(super) disk: Disk,
}

/// A layer that was unpacked during its transfer.
pub(super) struct EarlyLayer {
    /// The digest of the uncompressed blob.
    pub(super) diff_id: Digest,
    pub(super) place: Place,
    pub(super) files: Option<(LayerDraft, Unpacked, Assumed)>,
}

enum Stage {
    Waiting(Box<Order>),
    Running,
    Done(Option<EarlyLayer>),
}

struct Work {
    stage: Mutex<Stage>,
    done: Condvar,
}

impl Work {
    fn stage(&self) -> MutexGuard<'_, Stage> {
        self.stage.lock()
    }

    /// Starts the work, unless it was cancelled meanwhile.
    fn begin(&self) -> Option<Box<Order>> {
        let mut stage = self.stage();
        match std::mem::replace(&mut *stage, Stage::Running) {
            Stage::Waiting(order) => Some(order),
            other => {
                *stage = other;
                None
            }
        }
    }
}

/// A submitted layer. Dropping it cancels work that has not started.
pub(super) struct Ticket(Arc<Work>);

#[derive(Default)]
struct Queue {
    waiting: VecDeque<Arc<Work>>,
    workers: usize,
}

/// The workers: as many as there is work, up to the limit.
#[derive(Clone, Default)]
pub(super) struct Pipeline(Arc<Mutex<Queue>>);

impl Pipeline {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.0.lock()
    }

    pub(super) fn submit(&self, order: Order) -> Ticket {
        let work = Arc::new(Work { stage: Mutex::new(Stage::Waiting(Box::new(order))), done: Condvar::new() });
        let mut queue = self.queue();
        queue.waiting.push_back(Arc::clone(&work));
        let most = std::thread::available_parallelism().map_or(1, usize::from).min(MAX_WORKERS);
        if queue.workers < most {
            let pipeline = self.clone();
            let spawned = std::thread::Builder::new().name("unpack".into()).spawn(move || pipeline.work());
            // Without a thread the layer waits for another worker, or is unpacked at the end.
            queue.workers += usize::from(spawned.is_ok());
        }
        Ticket(work)
    }

    /// Waits until all workers have finished.
    #[cfg(test)]
    pub(super) fn wait_until_idle(&self) {
        while self.queue().workers > 0 {
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
    }

    fn work(&self) {
        loop {
            let work = {
                let mut queue = self.queue();
                let Some(work) = queue.waiting.pop_front() else {
                    queue.workers -= 1;
                    return;
                };
                work
            };
            let Some(order) = work.begin() else { continue };
            let result = catch_unwind(AssertUnwindSafe(|| unpack_order(*order)));
            let early = match result {
                Ok(Ok(early)) => Some(early),
                Ok(Err(error)) => {
                    tracing::debug!(%error, "failed to unpack a layer during its transfer, will retry");
                    None
                }
                Err(_) => None,
            };
            *work.stage() = Stage::Done(early);
            work.done.notify_all();
        }
    }
}

impl Ticket {
    /// Waits for the unpacked layer; `None` when that failed or has not started. Its transfer must have ended.
    pub(super) fn wait(self) -> Option<EarlyLayer> {
        let mut stage = self.0.stage();
        loop {
            match std::mem::replace(&mut *stage, Stage::Done(None)) {
                Stage::Waiting(_) => return None,
                Stage::Done(early) => return early,
                Stage::Running => {
                    *stage = Stage::Running;
                    self.0.done.wait(&mut stage);
                }
            }
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut stage = self.0.stage();
        if let Stage::Waiting(_) = *stage {
            *stage = Stage::Done(None);
        }
    }
}

fn unpack_order(order: Order) -> io::Result<EarlyLayer> {
    let Order { blob, is_compressed, place, layers, limits, disk } = order;
    let (mut meter, _) = inflate_layer(decoded(blob, is_compressed)?, &limits)?;
    let mut files = None;
    if place == Place::Known {
        io::copy(&mut meter, &mut io::sink())?;
    } else {
        let draft = layers.begin()?;
        let root = draft.root();
        let unpacked;
        (unpacked, meter) = read_ahead(meter, |tar| match place {
            Place::Lowest => unpack(tar, &root, &[], &limits, &disk).map(|unpacked| (unpacked, Assumed::default())),
            _ => unpack_without_lowers(tar, &root, &limits, &disk),
        });
        let (unpacked, assumed) = unpacked.map_err(io::Error::other)?;
        files = Some((draft, unpacked, assumed));
    }
    let diff_id = meter.finish().ok_or_else(|| io::Error::other("the layer was not hashed"))?;
    Ok(EarlyLayer { diff_id, place, files })
}
