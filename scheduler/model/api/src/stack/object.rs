//! Secrets and configs outside of stacks: requests and views.

use std::collections::BTreeMap;
use std::sync::Arc;

use orch_notice::Notice;
use orch_spec::model::ContentBytes;
use serde::{Deserialize, Serialize};

/// Asks for a new one.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ObjectCreate {
    /// Its name.
    pub name: String,
    /// The bytes, as base64.
    #[cfg_attr(test, schemars(with = "String"))]
    pub content: Arc<ContentBytes>,
    /// Labels.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
}

/// Asks for other content.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ObjectUpdate {
    /// The bytes, as base64.
    #[cfg_attr(test, schemars(with = "String"))]
    pub content: Arc<ContentBytes>,
}

/// Asks for other labels.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ObjectLabels {
    /// All its labels.
    pub labels: BTreeMap<String, String>,
    /// The version that it must have.
    pub version: u64,
    /// The bytes that it must have, as base64.
    #[serde(default)]
    #[cfg_attr(test, schemars(with = "Option<String>"))]
    pub content: Option<Arc<ContentBytes>>,
}

/// One of them. A secret's content is in no answer, nor is its digest: a short secret could be guessed from that.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ObjectView {
    /// Its name.
    pub name: String,
    /// Grows by one with every change, from 1.
    pub version: u64,
    /// Bytes.
    pub size: u64,
    /// Labels.
    pub labels: BTreeMap<String, String>,
    /// Services that use it: `stack_service`.
    pub used_by: Vec<String>,
    /// The stacks whose `x-snapshots` uses it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub backups_of: Vec<String>,
    /// The stacks that need it when they come back after `down`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub down_stacks: Vec<String>,
    /// Those of `used_by` and `backups_of` that lack its present content.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub outdated: Vec<String>,
    /// Milliseconds since the epoch.
    pub created_at: u64,
    /// See `created_at`; of the last change.
    pub updated_at: u64,
    /// Index of the log entry that changed it or updates its users; 0 when it was only read, or nothing changed.
    #[serde(default)]
    pub changed: u64,
    /// Warnings of a change, such as of services that keep the former content.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(test, schemars(with = "Vec<String>"))]
    pub warnings: Vec<Notice>,
    /// A config's content, as base64, when one was asked for by its name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "Option<String>"))]
    pub content: Option<Arc<ContentBytes>>,
}
