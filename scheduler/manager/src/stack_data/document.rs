//! `/snapshot.json` of a backup: all of a snapshot but its files. A stored format: later versions must read it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::snapshot::SnapshotVolume;
use orch_api::snapshot::step::StoredBackup;
use orch_core::{CopiedFiles, SnapshotContent, SnapshotPart, StackSnapshot};
use orch_spec::model::StackSpec;
use orch_spec::snapshot::{Cause, check_name};
use serde::{Deserialize, Serialize};

use crate::view;

/// Grows when an earlier version would misread a document.
const FORMAT: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Document {
    format: u32,
    copy: Option<String>,
    cause: Cause,
    paused_ms: u64,
    /// Where the log of its cluster stood when it was taken, which orders backups whatever the clock said. Backups of 0.4.0 have 0.
    #[serde(default)]
    index: u64,
    volumes: Vec<SnapshotVolume>,
    /// The first IDs of the volumes' data, by key. Backups of 0.2.0 have none.
    #[serde(default)]
    data_ids: BTreeMap<String, String>,
    #[serde(flatten)]
    extras: Extras,
    #[serde(flatten)]
    content: SnapshotContent,
}

/// What a backup has beside the volumes of its snapshot.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Extras {
    /// The images of sent files.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) sent_files: Vec<String>,
    /// The other images. `None` in backups of 0.3.0, whose `digests` need not be those of a registry.
    #[serde(default)]
    pub(super) stored_images: Option<Vec<StoredImage>>,
}

/// An image in a backup.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct StoredImage {
    pub(super) id: String,
    /// As the stack names it.
    pub(super) name: String,
}

#[derive(Deserialize)]
struct Format {
    format: u32,
}

pub(super) fn extras(backup: &StoredBackup) -> Extras {
    serde_json::from_str(&backup.document).unwrap_or_default()
}

/// The backup of a snapshot.
pub(super) fn encode(snapshot: &StackSnapshot, cluster: String, extras: Extras) -> StoredBackup {
    let StackSnapshot { name, stack, copy, cause, created_at, paused_ms, content, .. } = snapshot.clone();
    let volumes = view::snapshot::snapshot(snapshot).volumes;
    let data_ids =
        snapshot.parts.iter().filter_map(|part| Some((part.key.clone(), part.origin()?.to_owned()))).collect();
    let document = Document {
        format: FORMAT,
        copy,
        cause,
        paused_ms,
        index: if snapshot.is_imported { 0 } else { snapshot.named },
        volumes,
        data_ids,
        extras,
        content: Arc::unwrap_or_clone(content),
    };
    let document = serde_json::to_string_pretty(&document).expect("types with text keys and finite numbers serialise");

    StoredBackup {
        id: String::new(),
        stack,
        name,
        cause: cause.as_str().to_owned(),
        cluster,
        time: created_at,
        document,
    }
}

/// The snapshot of a backup, without id and nodes, and `named` by the log of the cluster that has sent it. The backup is foreign input.
pub(super) fn decode(backup: &StoredBackup) -> Result<StackSnapshot, ErrorDetail> {
    let wrong = |why: &dyn std::fmt::Display| {
        ErrorDetail::new(ErrorCode::Failed, format!("/snapshot.json of backup {:?} cannot be used: {why}", backup.name))
    };

    match serde_json::from_slice(backup.document.as_bytes()).map_err(|error| wrong(&error))? {
        Format { format: FORMAT } => {}
        Format { format } => {
            return Err(wrong(&format!("it has format {format}")).with_hint("install a newer version of orch"));
        }
    }

    // Its message could show a part of a secret.
    let unreadable = |error: serde_json::Error| wrong(&format!("line {} is not valid", error.line()));
    let Document { copy, cause, paused_ms, index, volumes, data_ids, content, .. } =
        serde_json::from_slice(backup.document.as_bytes()).map_err(unreadable)?;
    check_name(&backup.name).map_err(|why| wrong(&why))?;
    if volumes.iter().map(|volume| &volume.key).collect::<BTreeSet<_>>().len() != volumes.len() {
        return Err(wrong(&"it names a volume twice"));
    }

    let part = |SnapshotVolume { key, name, node, files, bytes }| SnapshotPart {
        data: data_ids.get(&key).cloned(),
        key,
        name,
        hostname: node,
        size: Some(CopiedFiles { files, bytes }),
        ..SnapshotPart::default()
    };
    let snapshot = StackSnapshot {
        name: backup.name.clone(),
        stack: backup.stack.clone(),
        created_at: backup.time,
        parts: volumes.into_iter().map(part).collect(),
        content: Arc::new(content),
        copy,
        cause,
        paused_ms,
        named: index,
        ..StackSnapshot::default()
    };

    // A restore applies the specification. A snapshot from before the first `up` of its stack has none.
    let spec = &snapshot.content.spec;
    if spec.name != snapshot.taker() && **spec != StackSpec::default() {
        return Err(wrong(&"it has the specification of another stack"));
    }
    Ok(snapshot)
}
