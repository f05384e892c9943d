//! The notes of `start`, `restart`, `unpause` and `kill`. Pure.

use orch_notice::{self as notice, Notice};
use orch_spec::request::Action;
use orch_spec::task::TaskState;

use super::scene::Scene;

pub(super) fn notes(scene: &Scene<'_>, action: Action) -> Vec<Notice> {
    let notes = match action {
        Action::Start => vec![scene.paused(), scene.completed_jobs(), scene.waiting()],
        Action::Restart => vec![scene.completed_jobs(), scene.waiting()],
        Action::Unpause => vec![not_paused(scene)],
        Action::Stop | Action::Kill | Action::Pause | Action::Remove => Vec::new(),
    };
    notes.into_iter().flatten().collect()
}

/// Without any paused container, the command itself says that it has nothing to do.
fn not_paused(scene: &Scene<'_>) -> Option<Notice> {
    if scene.plan.operations.is_empty() {
        return None;
    }
    scene.note(
        |task| scene.is_left_alone(task) && task.status.state == TaskState::Running,
        |names| notice::not_paused(&names),
    )
}

/// For `kill --remove-orphans`.
pub(super) fn removed_orphans(scene: &Scene<'_>) -> Option<Notice> {
    scene.note(|task| scene.removes(task), |names| notice::orphan_removed_by_kill(&names))
}
