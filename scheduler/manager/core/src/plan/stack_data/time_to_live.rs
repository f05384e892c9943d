//! The time after which a stack is removed with its volumes.

use orch_notice as notice;
use orch_spec::model::StackSpec;

use crate::log::command::UpOptions;
use crate::plan::draft::Draft;

pub(super) fn record_time_to_live(draft: &mut Draft<'_>, spec: &StackSpec, options: &UpOptions) {
    let has_ttl = draft.stack.data.expires_at.is_some();
    match options.ttl_ms {
        Some(ttl_ms) => {
            if !has_ttl {
                draft.stack.data.expiring_since = draft.state.index;
            }
            draft.stack.data.expires_at = Some(draft.moment.now_ms.saturating_add(ttl_ms));
        }
        None if has_ttl && (options.ignore_ttl || draft.is_way_back()) => {}
        None if has_ttl => {
            draft.warn(notice::stack_still_expires(&spec.name));
        }
        None => {}
    }
}

/// Takes from the stack the volumes that its file has since marked as external. They then outlive its time to live, as they would a `down -v`.
pub(super) fn disown_external_volumes(draft: &mut Draft<'_>, spec: &StackSpec) {
    for name in spec.volumes.values().filter(|volume| volume.external).map(|volume| &volume.name) {
        if draft.volume(name).is_some_and(|volume| volume.stack == spec.name) {
            draft.volume_mut(name).stack.clear();
        }
    }
}
