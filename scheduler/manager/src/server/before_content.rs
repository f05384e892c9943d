//! The snapshots before a secret or a config gets a new content.

use orch_api::error::ErrorDetail;
use orch_api::snapshot::SnapshotView;
use orch_core::{Command, Naming, ObjectKind};
use orch_notice::{self as notice, Notice};
use orch_spec::snapshot::Cause;

use crate::stack_data::{Capture, Data, Stopped};

/// Takes the snapshots of the stacks that get a new content. A password may have leaked, so no failed snapshot holds a secret back.
pub(super) async fn take_snapshots(
    data: &Data,
    command: &Command,
    kind: ObjectKind,
) -> Result<(Vec<SnapshotView>, Vec<Notice>), ErrorDetail> {
    let mut snapshots = Vec::new();
    let mut warnings = Vec::new();
    for (stack, _) in data.control().snapshots_before(command).into_iter().filter(|(_, is_fresh)| !is_fresh) {
        let capture =
            Capture { stack: &stack, naming: Naming { cause: Cause::Up, ..Naming::default() }, ..Capture::default() };
        match data.capture_before_change(&capture, None, &mut Stopped::default()).await {
            Ok(taken) => snapshots.extend(taken.snapshots),
            Err(error) if kind == ObjectKind::Secret => {
                warnings.push(notice::secret_without_snapshot(&stack, &error.message));
            }
            Err(error) => {
                let message = format!("stack {stack} cannot take its `before_up` snapshot: {}", error.message);
                let hint = "repair that first, or give the other stacks a config of another name";
                return Err(ErrorDetail { message, ..error.with_hint(hint) });
            }
        }
    }
    Ok((snapshots, warnings))
}
