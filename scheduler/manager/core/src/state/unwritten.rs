//! The mounts that a change may take from their services without a word, because no container has written there.

use std::collections::BTreeSet;

use orch_spec::id::NodeId;
use serde::{Deserialize, Serialize};

use super::State;
use crate::consequence::{Consequence, Store};

/// The files that a service sees at and below a path in its containers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MountedFiles {
    pub service: String,
    pub path: String,
    pub store: Store,
    /// The path lies below the mount of the store.
    pub is_part: bool,
    /// The nodes that have the files, each with their path on the host, or with `VOLUME[/PATH]`.
    pub places: BTreeSet<(NodeId, String)>,
    /// The number of the stack's last release when the nodes were asked.
    pub release: u64,
    /// When that was, milliseconds since the epoch.
    pub asked_at: u64,
    /// What a change has not announced, because the files were unwritten.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waived: Option<Consequence>,
}

impl MountedFiles {
    /// Whether a consequence is their loss.
    pub(crate) fn are_lost_by(&self, consequence: &Consequence) -> bool {
        match consequence {
            Consequence::OtherData { service, path, before: store, .. }
            | Consequence::LostMount { service, path, store, .. }
            | Consequence::CoveredByMemory { service, path, store } => self.is_at(service, path, store),
            Consequence::RenamedVolume { former, path, .. } => self.is_at(former, path, &Store::Anonymous),
            _ => false,
        }
    }

    fn is_at(&self, service: &str, path: &str, store: &Store) -> bool {
        self.service == service && self.path == path && self.store == *store
    }
}

impl State {
    pub(crate) fn record_waived(&mut self, stack: &str, waived: Vec<Consequence>) {
        let Some(known) = self.unwritten.get_mut(stack) else { return };
        for consequence in waived {
            if let Some(files) = known.iter_mut().find(|files| files.are_lost_by(&consequence)) {
                files.waived = Some(consequence);
            }
        }
    }

    /// Follows the answers of the nodes. `settled`: the mounts that are written, or no longer of interest.
    pub(crate) fn record_unwritten(&mut self, stack: &str, unwritten: &[MountedFiles], settled: &[MountedFiles]) {
        let known = self.unwritten.entry(stack.to_owned()).or_default();
        for files in unwritten.iter().chain(settled) {
            known.retain(|other| !other.is_at(&files.service, &files.path, &files.store));
        }

        known.extend_from_slice(unwritten);
        self.unwritten.retain(|_, known| !known.is_empty());
    }
}
