//! The images that are being transferred, and their blobs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use orch_oci::Digest;

use super::blobs::FreshBlob;
use super::pipeline::{Place, Ticket};

/// Longest wait of a blob for the rest of its image: longer than the largest layer takes on a slow connection after an interruption.
pub(super) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// The state of all transfers.
#[derive(Default)]
pub(super) struct Transit {
    /// Missing blobs of offered images.
    pub(super) expected: BTreeMap<Digest, Expected>,
    /// Blobs whose part is being written.
    pub(super) claimed: BTreeSet<Digest>,
    /// Complete blobs that wait for their image.
    pub(super) arrived: BTreeMap<Digest, Arrived>,
    /// Images that are being transferred: all of their layers, including existing ones, and the deadline.
    pub(super) wanted: BTreeMap<Digest, (Vec<Digest>, Instant)>,
}

#[derive(Clone, Copy)]
pub(super) struct Expected {
    pub(super) size: u64,
    pub(super) place: Place,
    pub(super) until: Instant,
}

pub(super) struct Arrived {
    pub(super) blob: FreshBlob,
    pub(super) layer: Option<Ticket>,
    pub(super) until: Instant,
}

impl Transit {
    pub(super) fn remove_expired(&mut self) {
        let now = Instant::now();
        self.expected.retain(|_, expected| expected.until > now);
        self.arrived.retain(|_, arrived| arrived.until > now);
        self.wanted.retain(|_, (_, until)| *until > now);
    }

    /// Extends the deadline of all images with this layer: a running transfer never times out.
    pub(super) fn extend_deadline(&mut self, digest: Digest) {
        let until = Instant::now() + TRANSFER_TIMEOUT;
        for (layers, wanted_until) in self.wanted.values_mut().filter(|(layers, _)| layers.contains(&digest)) {
            *wanted_until = until;
            for layer in layers {
                if let Some(expected) = self.expected.get_mut(layer) {
                    expected.until = until;
                }
                if let Some(arrived) = self.arrived.get_mut(layer) {
                    arrived.until = until;
                }
            }
        }
    }

    /// Layers that must be kept although no stored image may need them.
    pub(super) fn wanted(&mut self) -> BTreeSet<Digest> {
        self.remove_expired();
        let layers = self.wanted.values().flat_map(|(layers, _)| layers);
        layers.chain(self.arrived.keys()).chain(&self.claimed).copied().collect()
    }
}
