//! Reads texts that the replicated state keeps without a typed reason. A field beside them would change log entries and checksums, so
//! their wording is part of the format.

use orch_spec::assignment::TaskStatus;

use crate::control::{UpdateView, VolumeMoveView};
use crate::error::Reason;

/// Whether the message of an update names this container as the reason for its failure.
pub fn blames(update: &UpdateView, container: &str) -> bool {
    update.message.split(' ').any(|word| word == container)
}

/// Whether a task waits for a volume, and its note says why.
pub fn waits_for_volume(status: &TaskStatus) -> bool {
    status.note.starts_with("volume")
}

/// Why a task has failed to start, as far as clients distinguish it.
pub fn failure_reason(status: &TaskStatus) -> Option<Reason> {
    (status.error.contains("is in use") || status.error.contains("already in use")).then_some(Reason::PortInUse)
}

/// Whether a move has failed because the target node has a copy with files.
pub fn target_has_files(volume_move: &VolumeMoveView) -> bool {
    volume_move.error.contains("has files already")
}

/// Whether a warning of a plan is about orphaned containers.
pub fn is_about_orphans(warning: &str) -> bool {
    warning.contains("--remove-orphans")
}
