//! The snapshot that `down -v` leaves of a stack whose file asks for snapshots.
//!
//! Its cause is that of all snapshots for `undo`, which former versions can read. Its name sets it apart.

use std::sync::Arc;

use orch_spec::request::Effect;
use orch_spec::snapshot::Cause;

use super::former;
use crate::log::command::{Command, Naming};
use crate::operation::Answer;
use crate::state::{Releases, SkipReason, SnapshotPart, StackSnapshot, State};

const NAME_PREFIX: &str = "down-";

impl StackSnapshot {
    /// Whether `down -v` has taken it.
    pub fn is_of_down(&self) -> bool {
        self.cause == Cause::Up && self.name.starts_with(NAME_PREFIX)
    }
}

impl State {
    /// Takes the volumes that cannot be read out of a snapshot of `down -v`. A stack that has lost some must still be removable, and the
    /// others must be saved. Returns whether it is such a snapshot.
    pub(crate) fn skip_lost_parts(&self, snapshot: &mut StackSnapshot, naming: Option<&Naming>) -> bool {
        let is_of_down =
            |it: &Naming| it.cause == Cause::Up && it.name.as_ref().is_some_and(|it| it.starts_with(NAME_PREFIX));
        if !naming.is_some_and(is_of_down) || former::has_no_snapshots_of_down(self) {
            return false;
        }
        let is_lost = |part: &mut SnapshotPart| {
            let volume = self.volumes.get(&part.name);
            self.check_reachable(part).is_err()
                || volume.is_some_and(|it| it.removing || self.volume_problem(it).is_some())
        };
        for part in snapshot.parts.extract_if(.., is_lost) {
            let place = format!("{}@{}", part.name, part.hostname);
            Arc::make_mut(&mut snapshot.content).skipped.insert(place, SkipReason::Unreachable);
        }
        true
    }

    /// The stack of a `down -v`, if it has `before_up` or a schedule. The data of copies and of stacks with a time to live is disposable.
    pub fn protected_stack<'c>(&self, command: &'c Command) -> Option<&'c str> {
        let name = match command {
            Command::RemoveStack(down) if down.volumes => &down.stack,
            Command::Change { stack, change } if matches!(&change.effect, Effect::Down(it) if it.volumes) => stack,
            _ => return None,
        };
        let settings = self.settings_of(name).filter(|it| it.copy.is_none() && it.expires_at.is_none())?;
        let wants_snapshots = settings.policy.as_ref().is_some_and(|it| it.before_up || it.schedule.is_some());
        (wants_snapshots && !former::has_no_snapshots_of_down(self)).then_some(name)
    }

    /// The name of the snapshot before a `down -v` with this plan; `None` = it removes no data that a snapshot can have.
    pub fn naming_before_down(&self, name: &str, plan: &Answer, now_ms: u64) -> Option<Naming> {
        let targets = plan.targets.as_ref()?;
        let down = self.stack_before_down(name);
        let stack = self.stacks.get(name).or(down.as_ref())?;
        // An earlier `down -v` has taken the snapshot.
        if stack.removing.is_some_and(|removing| removing.volumes) {
            return None;
        }
        let loses_data = self.parts_of(stack).iter().any(|part| {
            targets.volumes.contains(&part.name)
                || part.anonymous().is_some_and(|(service, ..)| targets.services.contains(service))
        });
        let plain = Cause::Up.default_name(now_ms).replacen("up-", NAME_PREFIX, 1);
        loses_data.then(|| Naming { name: Some(self.free_name(name, &plain)), cause: Cause::Up, force: false })
    }

    /// The newest snapshot for `undo`, if `down -v` has taken it, and the number of releases since. The first of them has begun on
    /// empty volumes, so `undo` takes it back together with the removal.
    pub(super) fn step_before_down(&self, stack: &str, releases: Option<&Releases>) -> Option<(&StackSnapshot, usize)> {
        let snapshot = self.undo_snapshots(stack).pop().filter(|it| it.is_of_down())?;
        if former::has_no_snapshots_of_down(self) {
            return None;
        }
        let Some(releases) = releases else { return Some((snapshot, 0)) };
        let later = releases.kept.iter().filter(|release| release.index > snapshot.named).count();
        // An interrupted command may have taken the snapshot, and removed nothing.
        let is_removed = releases.is_reset || !releases.removed.is_empty() || !self.stacks.contains_key(stack);
        (later == 1 || later == 0 && is_removed).then_some((snapshot, later))
    }
}
