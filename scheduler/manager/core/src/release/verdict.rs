//! Revises the verdict of a release that was ready, when its answers turn out worse than those of the last good one.
//!
//! The verdict in the record is the only one: `rollback`, `undo`, the listings and the proxies' next comparison all follow it.

use std::collections::BTreeSet;

use orch_assignment::{Comparison, RouteAnswers};

use super::legacy;
use crate::answer::Changes;
use crate::state::{NodeState, Release, ReleaseResult, Releases, State, Task};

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
        if !is_recent || releases.last_ready().is_none() {
            return;
        }
        let is_to_blame =
            |answers: &RouteAnswers| answers.comparison == Comparison::Worse && !self.have_other_cause(answers);
        if !self.present_answers(stack).any(is_to_blame) {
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

    /// Whether something else than a release may have brought server errors: a service that is down or has come back since, or a node.
    pub(crate) fn have_other_cause(&self, errors: &RouteAnswers) -> bool {
        let others = self.stack_tasks(&errors.stack).filter(|task| task.service != errors.service && task.is_replica());
        let mut servers =
            others.filter(|task| task.is_ready() && !self.revision(task.revision).spec.deploy.mode.is_job());
        let has_come_back = errors.since.is_some() && servers.any(|task| task.status.started_at > errors.since);
        has_come_back || self.lacks_dependency(errors) || self.has_silent_node(&errors.stack)
    }

    /// Whether the release before the present one of a stack was not good.
    pub(super) fn follows_bad_release(&self, stack: &str) -> bool {
        if legacy::keeps_first_verdict(self) {
            return false;
        }

        let previous = self.releases.get(stack).and_then(|releases| releases.kept.iter().rev().nth(1));
        previous.is_some_and(|previous| !previous.is_ready())
    }

    /// Takes back the failures that have proved wrong: the same release answers well again, a lost node explains the errors, or a slow
    /// start has succeeded.
    pub(super) fn restore_verdicts(&mut self, changes: &mut Changes) {
        let cleared = self.releases.iter().filter(|(stack, releases)| self.is_cleared(stack, releases));
        for stack in Vec::from_iter(cleared.map(|(stack, _)| stack.clone())) {
            if let Some(release) = self.releases.get_mut(&stack).and_then(|releases| releases.kept.last_mut()) {
                release.result = ReleaseResult::Ready;
                release.revised_at = None;
                release.is_overdue = false;
            }
            changes.stacks.insert(stack);
        }
    }

    fn is_cleared(&self, stack: &str, releases: &Releases) -> bool {
        let Some(release) = releases.present() else { return false };
        let Some(revised_at) = release.revised_at else {
            return release.is_overdue && self.has_started_well(stack, release);
        };

        let worst = self.present_answers(stack).map(|answers| answers.comparison).max();
        let is_fresh = self.time < revised_at.saturating_add(DETECTION_MS);
        worst == Some(Comparison::Equal) || is_fresh && self.has_silent_node(stack)
    }

    /// Whether all that a release has changed works in its new version, and has never crashed.
    fn has_started_well(&self, stack: &str, release: &Release) -> bool {
        let Some(record) = self.stacks.get(stack) else { return false };

        for (name, service) in record.services.iter().filter(|(name, _)| release.unproved.contains(*name)) {
            let is_well = |task: &Task| {
                let works = task.is_ready() || self.has_completed(task);
                works && task.generation >= service.generation && task.crashes_of_this_start().next().is_none()
            };
            if !self.service_tasks(stack, name).filter(|task| task.is_replica()).all(is_well) {
                return false;
            }
        }
        let is_tried = !self.has_untried_service(stack, release);
        is_tried && record.removing.is_none() && self.present_answers_fault(stack).is_none()
    }

    /// Whether a service has no replica that works, and the service with the errors may need it.
    fn lacks_dependency(&self, errors: &RouteAnswers) -> bool {
        let Some(stack) = self.stacks.get(&errors.stack) else { return true };
        let spec_of = |name: &str| stack.services.get(name).map(|service| &self.revision(service.revision).spec);
        let Some(own) = spec_of(&errors.service) else { return true };
        let replicas = |name| self.service_tasks(&stack.name, name).filter(|task| task.is_replica());
        let works = |name| replicas(name).any(|task| task.is_ready() || self.has_completed(task));

        let mut required = own.depends_on.iter().filter(|(_, dependency)| dependency.required);
        if required.any(|(name, _)| !works(name)) {
            return true;
        }

        // Many files leave `depends_on` out.
        for (name, service) in &stack.services {
            let spec = &self.revision(service.revision).spec;
            let is_unrelated = !own.depends_on.is_empty() && stack.dependents.get(name).is_none_or(BTreeSet::is_empty);
            let is_expected = replicas(name).any(|task| task.is_wanted() || !is_unrelated);
            if is_expected && !spec.deploy.mode.is_job() && spec.profiles.is_empty() && !works(name) {
                return true;
            }
        }
        false
    }

    fn has_silent_node(&self, stack: &str) -> bool {
        let mut nodes = self.stack_tasks(stack).filter_map(|task| self.nodes.get(task.node.as_ref()?));
        nodes.any(|node| node.observed != NodeState::Ready)
    }
}
