//! Removals of several objects. The request selects, and the owner of the objects decides which of them are unused.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::error::ErrorDetail;

/// Selects containers or networks. The empty filter selects all.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct PruneFilter {
    /// Only those with all of these labels: `KEY` or `KEY=VALUE`.
    pub labels: Vec<String>,
    /// Only those with none of these labels.
    pub without_labels: Vec<String>,
    /// Only those created before this time, in milliseconds since the epoch.
    pub until_ms: Option<u64>,
    /// Not those with these names.
    pub except: BTreeSet<String>,
}

impl PruneFilter {
    /// Whether the filter selects an object. `created_at`: milliseconds since the epoch.
    pub fn matches(&self, name: &str, labels: &BTreeMap<String, String>, created_at: u64) -> bool {
        let has = |wanted: &String| has_label(labels, wanted);
        !self.except.contains(name)
            && self.labels.iter().all(has)
            && !self.without_labels.iter().any(has)
            && self.until_ms.is_none_or(|until| created_at < until)
    }
}

/// Whether labels match `KEY` or `KEY=VALUE`.
pub fn has_label(labels: &BTreeMap<String, String>, wanted: &str) -> bool {
    match wanted.split_once('=') {
        Some((key, value)) => labels.get(key).is_some_and(|found| found == value),
        None => labels.contains_key(wanted),
    }
}

/// What became of one image of several.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ImageRemoval {
    /// The name in the request.
    pub name: String,
    /// Why the image is not removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<ErrorDetail>,
}
