//! Snapshots and volume replicas as the API shows them.

use orch_api::control::{BackupView, FailoverView, ReplicaView};
use orch_api::snapshot::{SkippedMount, SnapshotView, SnapshotVolume};
use orch_core::{Failover, SkipReason, SnapshotPart, Stack, StackSnapshot, State, VolumeReplica};
use orch_notice::{self as notice, Notice};

/// Milliseconds since the epoch in RFC 3339.
pub(crate) fn time(ms: u64) -> String {
    i64::try_from(ms)
        .ok()
        .and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok())
        .unwrap_or(jiff::Timestamp::MAX)
        .to_string()
}

pub(crate) fn snapshot(snapshot: &StackSnapshot) -> SnapshotView {
    let mut skipped = Vec::new();
    for (source, reason) in &snapshot.content.skipped {
        skipped.push(skipped_mount(source.clone(), skip_reason(reason)));
    }
    for part in &snapshot.awaited {
        let source = format!("{}@{}", part.name, part.hostname);
        skipped.push(skipped_mount(source, "unreachable"));
    }
    for service in &snapshot.content.left_out {
        skipped.push(skipped_mount(format!("service {service}"), "lost_source"));
    }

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
        skipped,
        other_data: false,
        out_of_reach: false,
        repo: None,
    }
}

fn volume(part: &SnapshotPart) -> SnapshotVolume {
    let size = part.size.unwrap_or_default();
    SnapshotVolume {
        key: part.key.clone(),
        name: part.name.clone(),
        node: part.hostname.clone(),
        files: size.files,
        bytes: size.bytes,
    }
}

fn skipped_mount(source: String, reason: &str) -> SkippedMount {
    SkippedMount { source, reason: reason.to_owned(), is_unwritten: false }
}

pub(crate) fn skip_reason(reason: &SkipReason) -> &'static str {
    match reason {
        SkipReason::Bind => "bind",
        SkipReason::FileSystem => "file_system",
        SkipReason::Excluded => "excluded",
        SkipReason::Unreachable => "unreachable",
    }
}

/// A snapshot or a backup in a listing.
pub(crate) fn listed(state: &State, listed: &StackSnapshot) -> SnapshotView {
    let out_of_reach = listed.is_listed() && listed.parts.iter().any(|part| state.check_reachable(part).is_err());
    let repo = listed.content.spec.snapshot_policy().repo;
    SnapshotView { other_data: state.has_data_of(listed) == Some(false), out_of_reach, repo, ..snapshot(listed) }
}

pub(crate) fn backup(state: &State, stack: &Stack) -> Option<BackupView> {
    let now = orch_api::clock::now_ms();
    let status = state.backup_status(stack, now)?;
    Some(BackupView {
        repo: status.repo,
        age_seconds: status
            .newest
            .as_ref()
            .and_then(|newest| Some(orch_spec::StoredTime::exact(newest.created_at).age_ms(now)? / 1000)),
        name: status.newest.map(|newest| newest.name),
        missing: status.missing,
        verified_at: status.verified_at.map(time),
        error: status.error,
        problems: status.problems,
    })
}

/// What is wrong with the backups of a stack, for the answer to a change of it.
pub(crate) fn backup_problems(state: &State, stack: &str) -> Vec<Notice> {
    let backup = state.stacks.get(stack).and_then(|stack| backup(state, stack));
    backup.iter().flat_map(|backup| &backup.problems).map(|why| notice::backups_in_trouble(why)).collect()
}

pub(crate) fn replica(state: &State, replica: &VolumeReplica) -> ReplicaView {
    let node = state.nodes.get(&replica.node).map(|node| node.facts.hostname.clone()).unwrap_or_default();
    ReplicaView { node, taken_at: time(replica.taken_at) }
}

pub(crate) fn failover(Failover { from, to, at, lost_seconds }: Failover) -> FailoverView {
    FailoverView { from, to, at: time(at), lost_seconds }
}
