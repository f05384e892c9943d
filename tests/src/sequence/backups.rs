//! The data that scheduled backups have had, and that the repository must keep.
//!
//! The oldest marker of a volume stands for its data: a restore brings it back, and a new volume lacks it.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde_json::Value;

use super::observation::{Observation, text};

/// A scheduled backup that was taken while the operator did nothing.
#[derive(Debug, Default)]
pub(super) struct Awaited {
    /// The status of the stack's backups after it.
    pub(super) status: Value,
    /// All backups of the stack in the repository.
    pub(super) listed: Vec<Value>,
}

/// When the newest backup of some data was taken.
#[derive(Debug)]
struct Span {
    earliest: Timestamp,
    /// `None` while the stack has the data.
    latest: Option<Timestamp>,
}

/// By the marker that stands for the data.
#[derive(Debug, Default)]
pub(super) struct Saved(BTreeMap<String, Span>);

pub(super) fn time_of(snapshot: &Value) -> Timestamp {
    text(snapshot, "created_at").parse().unwrap_or_default()
}

impl Saved {
    /// Notes which data has gone in a step. Data that a command has replaced in its volume counts as continued.
    pub(super) fn follow(&mut self, after: &Observation, replaces_data: bool) {
        self.0.retain(|marker, span| after.in_volumes.contains_key(marker) || span.latest.is_some() || !replaces_data);
        for (marker, span) in &mut self.0 {
            span.latest = (!after.in_volumes.contains_key(marker)).then(|| span.latest.unwrap_or_else(Timestamp::now));
        }
    }

    /// Checks the repository after a backup that has the data of these markers.
    pub(super) fn check(&mut self, backup: &Awaited, markers: impl Iterator<Item = String>) -> Result<(), String> {
        let newest = backup.listed.iter().filter(|it| it["cause"] == "schedule").map(time_of).max();
        let earliest = newest.ok_or("the status names a backup, and the repository has none")?;
        self.0.extend(markers.map(|marker| (marker, Span { earliest, latest: None })));
        for (marker, span) in &self.0 {
            let is_within = |time| span.earliest <= time && span.latest.is_none_or(|latest| time <= latest);
            if !backup.listed.iter().map(time_of).any(is_within) {
                return Err(format!("no backup is left of the data with {marker}, which had one at {}", span.earliest));
            }
        }
        Ok(())
    }
}
