//! The snapshot that `down -v` and `rm -v` leave of a stack whose file asks for snapshots.
//!
//! The nodes move the removed volumes into it in place of their trash, so it has what the servers save at their stop.
//! Its cause is that of all snapshots for `undo`, which former versions can read. Its name sets it apart.

use std::collections::BTreeSet;
use std::sync::Arc;

use orch_spec::request::{Action, Effect};
use orch_spec::snapshot::Cause;
use orch_spec::task::DesiredTask;

use super::legacy;
use crate::answer::Answer;
use crate::log::command::{Command, Naming};
use crate::operation::Verb;
use crate::state::{NodeState, Release, ReleaseOrigin, Releases, SkipReason, SnapshotPart, StackSnapshot, State};

impl StackSnapshot {
    pub(super) const DOWN_PREFIX: &str = "down-";

    /// Whether `down -v` or `rm -v` has taken it.
    pub fn is_of_down(&self) -> bool {
        self.cause == Cause::Up && self.name.starts_with(Self::DOWN_PREFIX)
    }
}

impl State {
    /// A free name for the snapshot of a removal.
    pub(crate) fn name_for_removal(&self, stack: &str, now_ms: u64) -> String {
        self.free_name(stack, &Cause::Up.default_name(now_ms).replacen("up-", StackSnapshot::DOWN_PREFIX, 1))
    }

    /// Whether a stack has `before_up` or a schedule. The data of copies and of stacks with a time to live is disposable.
    fn is_protected(&self, name: &str) -> bool {
        if legacy::has_no_snapshots_of_down(self) {
            return false;
        }
        let Some(settings) = self.settings_of(name) else { return false };

        let is_disposable = settings.copy.is_some() || settings.expires_at.is_some();
        !is_disposable && settings.policy.is_some_and(|policy| policy.before_up || policy.schedule.is_some())
    }

    /// The stack of a command that removes containers with their anonymous volumes, and keeps their services.
    fn stack_of_rm<'s>(&'s self, command: &'s Command) -> Option<&'s String> {
        match command {
            Command::Act(act) if act.action == Action::Remove && act.remove_volumes => Some(&act.stack),
            Command::Change { stack, change } => {
                matches!(&change.effect, Effect::Act(Action::Remove, options) if options.remove_volumes)
                    .then_some(stack)
            }
            Command::SetTaskDesired(set) if set.desired == DesiredTask::Removed && set.remove_volumes => {
                self.tasks.get(&set.task).map(|task| &task.stack)
            }
            _ => None,
        }
    }

    /// The stack of a `down -v` or `rm -v`, if it has `before_up` or a schedule.
    pub fn protected_stack(&self, command: &Command) -> Option<String> {
        let name = match command {
            Command::RemoveStack(down) if down.volumes => &down.stack,
            Command::Change { stack, change } if matches!(&change.effect, Effect::Down(options) if options.volumes) => {
                stack
            }
            _ => self.stack_of_rm(command)?,
        };
        self.is_protected(name).then(|| name.clone())
    }

    /// Takes the volumes that are lost out of a snapshot of `down -v`. A stack that has lost some must still be removable, and the
    /// others must be saved. Returns whether it is such a snapshot.
    pub(crate) fn skip_lost_parts(&self, snapshot: &mut StackSnapshot, naming: Option<&Naming>) -> bool {
        if legacy::has_no_snapshots_of_down(self) {
            return false;
        }
        let Some(Naming { cause: Cause::Up, name: Some(name), .. }) = naming else { return false };
        if !name.starts_with(StackSnapshot::DOWN_PREFIX) {
            return false;
        }

        for part in snapshot.parts.extract_if(.., |part| self.is_part_lost(part)) {
            Arc::make_mut(&mut snapshot.content).skipped.insert(part.place(), SkipReason::Unreachable);
        }
        true
    }

    fn is_part_lost(&self, part: &SnapshotPart) -> bool {
        let Some(node) = self.nodes.get(&part.node) else { return true };
        // The node may return with its data, which the removal would then delete.
        if node.state == NodeState::Down {
            return false;
        }

        self.volumes.get(&part.name).is_some_and(|volume| volume.removing || self.volume_problem(volume).is_some())
    }

    /// Whether an `up -V` with this plan empties an anonymous volume of a stack that has `before_up` or a schedule.
    pub(super) fn renews_protected_data(&self, name: &str, plan: &Answer) -> bool {
        let down = self.stack_before_down(name);
        let Some(stack) = down.as_ref().or(self.stacks.get(name)) else { return false };
        if !self.is_protected(name) {
            return false;
        }

        let parts = self.parts_of(stack);
        let with_anonymous_data: BTreeSet<&str> =
            parts.iter().filter_map(SnapshotPart::anonymous).map(|(service, ..)| service).collect();
        let mut renewals =
            plan.plan.unordered().filter(|operation| matches!(operation.verb, Verb::Create | Verb::Recreate));
        renewals.any(|operation| with_anonymous_data.contains(operation.service.as_str()))
    }

    /// Makes the snapshot before an `rm -v` the next step of `undo`. The command makes no release that could have it.
    pub(super) fn note_rm(&mut self, command: &Command) {
        if legacy::has_no_snapshots_of_down(self) {
            return;
        }
        let Some(name) = self.stack_of_rm(command).cloned() else { return };
        let Some(id) = self.fresh_snapshot_of_down(&name) else { return };

        if let Some(releases) = self.releases.get_mut(&name)
            && !releases.is_reset
        {
            releases.fresh_snapshot = None;
            releases.later_snapshot = Some(id);
        }
    }

    /// The ID of the snapshot that a `down -v` or `rm -v` of a stack has taken a moment ago.
    pub(crate) fn fresh_snapshot_of_down(&self, stack: &str) -> Option<String> {
        let (id, end) = self.releases.get(stack)?.fresh_snapshot.as_ref()?;
        (self.is_fresh(*end) && self.snapshots.get(id)?.is_of_down()).then(|| id.clone())
    }

    /// Whether an `up` has taken a snapshot of nothing but the included folders of a stack without services. `down -v` leaves those, and
    /// its own snapshot has them, too. So this one is no step for `undo`.
    fn has_only_left_folders(&self, snapshot: &StackSnapshot) -> bool {
        if legacy::stops_at_left_folders(self) {
            return false;
        }

        snapshot.cause == Cause::Up
            && !snapshot.is_of_down()
            && snapshot.content.spec.services.is_empty()
            && snapshot.parts.iter().all(SnapshotPart::is_folder)
    }

    /// The newest step for `undo`, if `down -v` has taken its snapshot, and the releases since.
    fn last_down<'r>(&self, stack: &str, releases: Option<&'r Releases>) -> Option<(&StackSnapshot, Vec<&'r Release>)> {
        if legacy::has_no_snapshots_of_down(self) {
            return None;
        }

        let newest = self.undo_snapshots(stack).into_iter().rfind(|snapshot| !self.has_only_left_folders(snapshot));
        let snapshot = newest.filter(|snapshot| snapshot.is_of_down())?;
        let later =
            releases.into_iter().flat_map(|releases| &releases.kept).filter(|release| release.index > snapshot.named);
        Some((snapshot, later.collect()))
    }

    /// The snapshot of a `down -v` that `undo` takes back, and the number of releases since. A release that has this snapshot has begun on
    /// empty volumes, so `undo` takes it back together with the removal.
    pub(super) fn step_before_down(&self, stack: &str, releases: Option<&Releases>) -> Option<(&StackSnapshot, usize)> {
        let (snapshot, later) = self.last_down(stack, releases)?;
        let is_step = match later[..] {
            // An interrupted command may have taken the snapshot, and removed nothing.
            [] => releases.is_none_or(|releases| {
                releases.is_reset || !releases.removed.is_empty() || !self.stacks.contains_key(stack)
            }),
            [first] => {
                let taken = first.snapshot.as_ref().and_then(|id| self.snapshots.get(id));
                taken.is_some_and(|taken| taken.id == snapshot.id || self.has_only_left_folders(taken))
            }
            _ => false,
        };
        is_step.then_some((snapshot, later.len()))
    }

    /// The snapshot of a `down -v`, if the only step since is a restore. That has replaced no data, so it has left nothing for a redo.
    pub(super) fn down_before_restore(&self, stack: &str, releases: Option<&Releases>) -> Option<&StackSnapshot> {
        let (snapshot, later) = self.last_down(stack, releases)?;
        matches!(later[..], [only] if only.origin == ReleaseOrigin::Restore).then_some(snapshot)
    }
}
