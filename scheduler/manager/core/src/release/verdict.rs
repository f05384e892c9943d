//! Revises the verdict of a release that was ready, when its answers turn out worse than those of the last good one.
//!
//! The verdict in the record is the only one: `rollback`, `undo`, the listings and the proxies' next comparison all follow it.

use orch_assignment::Comparison;

use super::legacy;
use crate::answer::Changes;
use crate::state::{NodeState, ReleaseResult, Releases, State};

/// Trouble that begins within this time after a release may come from it, milliseconds.
pub(crate) const RECENT_RELEASE_MS: u64 = 1_800_000;
/// A node's loss is noticed within this time after the errors that it causes, milliseconds.
const DETECTION_MS: u64 = 60_000;

impl State {
    /// Fails the present release of a stack for its server errors, unless these have another cause.
    pub(crate) fn revise_by_answers(&mut self, stack: &str, now_ms: u64, changes: &mut Changes) {
        if legacy::keeps_first_verdict(self) {
            return;
        }
        let Some(releases) = self.releases.get(stack) else { return };
        let Some(release) = releases.present().filter(|release| release.is_ready()) else { return };

        let is_recent = now_ms < release.created_at.saturating_add(RECENT_RELEASE_MS);
        if !is_recent || releases.last_ready().is_none() || self.lacks_replica(stack) {
            return;
        }
        let Some(fault) = self.present_answers_fault(stack) else { return };

        let time = self.time;
        if let Some(release) = self.releases.get_mut(stack).and_then(|releases| releases.kept.last_mut()) {
            release.result = ReleaseResult::Failed(fault.text);
            release.revised_at = Some(time);
            changes.stacks.insert(stack.to_owned());
        }
    }

    /// Whether the release before the present one of a stack was not good.
    pub(super) fn follows_bad_release(&self, stack: &str) -> bool {
        if legacy::keeps_first_verdict(self) {
            return false;
        }

        let previous = self.releases.get(stack).and_then(|releases| releases.kept.iter().rev().nth(1));
        previous.is_some_and(|previous| !previous.is_ready())
    }

    /// Takes back the revisions that have proved wrong: the same release answers well again, or a lost node explains the errors.
    pub(super) fn restore_verdicts(&mut self, changes: &mut Changes) {
        let cleared = self.releases.iter().filter(|(stack, releases)| self.is_cleared(stack, releases));
        for stack in Vec::from_iter(cleared.map(|(stack, _)| stack.clone())) {
            if let Some(release) = self.releases.get_mut(&stack).and_then(|releases| releases.kept.last_mut()) {
                release.result = ReleaseResult::Ready;
                release.revised_at = None;
            }
            changes.stacks.insert(stack);
        }
    }

    fn is_cleared(&self, stack: &str, releases: &Releases) -> bool {
        let Some(revised_at) = releases.present().and_then(|release| release.revised_at) else { return false };

        let worst = self.present_answers(stack).map(|answers| answers.comparison).max();
        let is_fresh = self.time < revised_at.saturating_add(DETECTION_MS);
        worst == Some(Comparison::Equal) || is_fresh && self.has_silent_node(stack)
    }

    /// Whether a service of a stack has no replica that works.
    fn lacks_replica(&self, stack: &str) -> bool {
        let Some(record) = self.stacks.get(stack) else { return true };

        for (name, service) in &record.services {
            let spec = &self.revision(service.revision).spec;
            let mut replicas = self.service_tasks(stack, name).filter(|task| task.is_replica()).peekable();
            let is_expected = !spec.deploy.mode.is_job() && spec.profiles.is_empty() && replicas.peek().is_some();
            if is_expected && !replicas.any(|task| task.is_ready() || self.has_completed(task)) {
                return true;
            }
        }
        self.has_silent_node(stack)
    }

    fn has_silent_node(&self, stack: &str) -> bool {
        let mut nodes = self.stack_tasks(stack).filter_map(|task| self.nodes.get(task.node.as_ref()?));
        nodes.any(|node| node.observed != NodeState::Ready)
    }
}
