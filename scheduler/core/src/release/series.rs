//! `docker stack deploy` writes one service after the other, on one connection. Its writes are one release, with one snapshot before them.

use crate::command::PutService;
use crate::state::{Releases, Series};

/// From one write to the next request of a series, milliseconds. In between, the client asks a registry for the digest of an image.
/// A program such as Portainer may keep its connection for much longer.
const MAX_PAUSE_MS: u64 = 30_000;

impl Releases {
    fn series_of(&self, write: &PutService, now_ms: u64) -> Option<&Series> {
        let requested_at = now_ms.saturating_sub(write.pull_ms);
        let continues = |it: &&Series| {
            it.connection == write.connection
                && requested_at < it.written_at.saturating_add(MAX_PAUSE_MS)
                && !it.services.contains(&write.service)
        };
        self.series.as_ref().filter(continues).filter(|_| !write.is_rollback)
    }

    /// Whether a write is a part of the present release.
    pub(super) fn takes(&self, write: &PutService, now_ms: u64) -> bool {
        self.series_of(write, now_ms).is_some_and(|it| it.release == Some(self.count))
    }

    /// `index`: that of its entry.
    pub(super) fn note_write(&mut self, write: &PutService, now_ms: u64, index: u64) {
        let mut series = self.series_of(write, now_ms).cloned().unwrap_or_default();
        series.services.insert(write.service.clone());
        (series.connection, series.written_at) = (write.connection, now_ms);
        series.release = self.present().filter(|it| it.index == index).map(|it| it.number).or(series.release);
        self.series = (!write.is_rollback).then_some(series);
    }
}
