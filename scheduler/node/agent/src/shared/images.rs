//! The state of image transfers, with registries and with other nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use orch_api::histogram::Histogram;
use orch_api::registry::TransferEvent;
use orch_registry::Registries;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};

use super::tickets::Tickets;

/// Concurrent layer downloads of all pulls. More would share the same bandwidth and CPUs without finishing sooner.
const MAX_CONCURRENT_LAYERS: usize = 6;
/// Concurrent fetches: a few saturate the network, and each needs a thread that writes.
const MAX_CONCURRENT_FETCHES: usize = 3;
/// Layers that are sent to other nodes concurrently.
const MAX_CONCURRENT_UPLOADS: usize = 16;

/// The registry client, running pulls, and the limits of transfers.
pub(crate) struct Images {
    pub(crate) registries: Registries,
    /// The progress of each running pull.
    pub(crate) pulls: Mutex<BTreeMap<String, watch::Sender<TransferEvent>>>,
    /// The names of images that were pulled for a container that does not exist yet, and when.
    pub(crate) pulled: Mutex<BTreeMap<String, std::time::Instant>>,
    /// The images that a manager has found here for a change of a stack, and when; until a container has them.
    pub(crate) found: Mutex<BTreeMap<orch_engine::image::Digest, std::time::Instant>>,
    /// The disk is low, and a prune of images would not help.
    pub(crate) has_no_unused: AtomicBool,
    /// Durations of the pulls that have transferred an image.
    pub(crate) pull_times: Histogram,
    /// A permit is held while a layer is downloaded from a registry.
    pub(crate) downloads: Semaphore,
    /// A permit is held while an image is fetched from other nodes.
    pub(crate) fetches: Semaphore,
    /// A permit is held while a layer is sent to another node.
    pub(crate) uploads: Arc<Semaphore>,
    pub(crate) tickets: Mutex<Tickets>,
}

impl Images {
    pub(crate) fn new(registries: Registries) -> Self {
        Self {
            registries,
            pulls: Mutex::default(),
            pulled: Mutex::default(),
            found: Mutex::default(),
            has_no_unused: AtomicBool::default(),
            pull_times: Histogram::default(),
            downloads: Semaphore::new(MAX_CONCURRENT_LAYERS),
            fetches: Semaphore::new(MAX_CONCURRENT_FETCHES),
            uploads: Arc::new(Semaphore::new(MAX_CONCURRENT_UPLOADS)),
            tickets: Mutex::default(),
        }
    }
}
