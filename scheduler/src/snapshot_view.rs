//! Snapshots and volume replicas as the API shows them.

use orch_api::control::{FailoverView, ReplicaView};
use orch_api::snapshot::{SkippedMount, SnapshotView, SnapshotVolume};
use orch_core::{Failover, Replica, SkipReason, SnapshotPart, StackSnapshot, State};

/// Milliseconds since the epoch in RFC 3339.
pub(crate) fn time(ms: u64) -> String {
    i64::try_from(ms)
        .ok()
        .and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok())
        .unwrap_or(jiff::Timestamp::MAX)
        .to_string()
}

pub(crate) fn snapshot(snapshot: &StackSnapshot) -> SnapshotView {
    let volume = |part: &SnapshotPart| {
        let size = part.size.unwrap_or_default();
        SnapshotVolume {
            key: part.key.clone(),
            name: part.name.clone(),
            node: part.hostname.clone(),
            files: size.files,
            bytes: size.bytes,
        }
    };
    let skipped = |(source, reason): (&String, &SkipReason)| {
        let reason = match reason {
            SkipReason::Bind => "bind",
            SkipReason::FileSystem => "file_system",
            SkipReason::Excluded => "excluded",
            SkipReason::Unreachable => "unreachable",
        };
        SkippedMount { source: source.clone(), reason: reason.to_owned() }
    };
    let volumes: Vec<SnapshotVolume> = snapshot.parts.iter().map(volume).collect();
    SnapshotView {
        name: snapshot.name.clone(),
        stack: snapshot.stack.clone(),
        copy: snapshot.copy.clone(),
        cause: snapshot.cause.as_str().to_owned(),
        created_at: time(snapshot.created_at),
        bytes: volumes.iter().fold(0, |sum, volume| volume.bytes.saturating_add(sum)),
        paused_ms: snapshot.paused_ms,
        volumes,
        images: snapshot.content.images.clone(),
        skipped: snapshot.content.skipped.iter().map(skipped).collect(),
    }
}

pub(crate) fn replica(state: &State, replica: &Replica) -> ReplicaView {
    let node = state.nodes.get(&replica.node).map(|node| node.facts.hostname.clone()).unwrap_or_default();
    ReplicaView { node, taken_at: time(replica.taken_at) }
}

pub(crate) fn failover(Failover { from, to, at, lost_seconds }: Failover) -> FailoverView {
    FailoverView { from, to, at: time(at), lost_seconds }
}
