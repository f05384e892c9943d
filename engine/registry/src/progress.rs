//! The progress of a push.

use std::collections::BTreeMap;
use std::sync::Arc;

use orch_oci::Digest;
use parking_lot::Mutex;

use crate::wait::Waits;

/// Shows a push while it runs. Clones show the same push.
#[derive(Clone, Debug, Default)]
pub struct PushProgress(Arc<Mutex<Standing>>);

#[derive(Debug, Default)]
struct Standing {
    total: u64,
    /// Bytes that the registry has of each blob.
    sent: BTreeMap<Digest, u64>,
    notes: BTreeMap<Digest, String>,
    waits: Waits,
}

impl PushProgress {
    fn with<T>(&self, look: impl FnOnce(&mut Standing) -> T) -> T {
        look(&mut self.0.lock())
    }

    /// Bytes of the whole image; 0 until it is known.
    pub fn total(&self) -> u64 {
        self.with(|standing| standing.total)
    }

    /// Bytes that the registry has, including blobs that it had before.
    pub fn sent(&self) -> u64 {
        self.with(|standing| standing.sent.values().sum())
    }

    /// The server that does not answer, or the failure that is being retried.
    pub fn note(&self) -> Option<String> {
        self.with(|standing| standing.waits.note().or_else(|| standing.notes.values().next().cloned()))
    }

    pub(crate) fn waits(&self) -> Waits {
        self.with(|standing| standing.waits.clone())
    }

    pub(crate) fn begin(&self, total: u64) {
        self.with(|standing| *standing = Standing { total, waits: standing.waits.clone(), ..Standing::default() });
    }

    pub(crate) fn sent_of(&self, blob: Digest) -> u64 {
        self.with(|standing| standing.sent.get(&blob).copied().unwrap_or_default())
    }

    pub(crate) fn set(&self, blob: Digest, sent: u64) {
        self.with(|standing| standing.sent.insert(blob, sent));
    }

    pub(crate) fn set_note(&self, blob: Digest, note: Option<String>) {
        self.with(|standing| match note {
            Some(note) => standing.notes.insert(blob, note),
            None => standing.notes.remove(&blob),
        });
    }
}
