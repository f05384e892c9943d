//! Releases are judged by their answers: what the proxies get to know of a release, and what their reports mean for it.

use orch_assignment::{Comparison, RouteAnswers, RouteRelease};
use orch_spec::request::Fault;
use sha2::{Digest, Sha256};

use super::former;
use crate::state::{DEFAULT_MONITOR_MS, NodeState, Release, Releases, Revision, State, Task};

/// How long `up --rollback` waits for more requests once some have failed, milliseconds.
const DOUBTFUL_TRIAL_MS: u64 = 30_000;

/// Stands for the containers of one specification and image. A rollback keeps containers, and so must keep this.
pub(crate) fn version_mark(revision: &Revision, image_id: &str) -> u64 {
    let digest = Sha256::new().chain_update(&revision.hash).chain_update(image_id).finalize();
    // JSON has exact numbers up to 53 bits.
    digest.iter().take(6).fold(0, |mark, byte| mark << 8 | u64::from(*byte))
}

impl State {
    fn present_release(&self, stack: &str) -> Option<&Release> {
        self.releases.get(stack).and_then(Releases::present)
    }

    /// The release for which the answers of a service count.
    pub(crate) fn route_release(&self, stack: &str, service: &str) -> Option<RouteRelease> {
        if former::ignores_answers(self) {
            return None;
        }
        let release = self.present_release(stack)?;
        let record = self.stacks.get(stack)?.services.get(service)?;
        let replicas = self.service_tasks(stack, service).filter(|task| task.is_replica());
        // A container stays if a new specification means no change for it.
        let newest = replicas.filter(|task| task.generation >= record.generation).max_by_key(|task| task.sequence);
        let (revision, image_id) = newest.map_or((record.revision, &record.image_id), |it| (it.revision, &it.image_id));
        let mut others = release.unproved.iter().filter(|name| *name != service).peekable();
        Some(RouteRelease {
            index: release.index,
            version: version_mark(self.revision(revision), image_id),
            changes_others: others.peek().is_some(),
            is_incomplete: release.is_deploying() && others.any(|name| self.awaits_first_replica(stack, name)),
        })
    }

    /// Whether a service is to get replicas of its present version, and none of them is ready.
    fn awaits_first_replica(&self, stack: &str, name: &str) -> bool {
        let Some(service) = self.stacks.get(stack).and_then(|it| it.services.get(name)) else { return false };
        let wanted = || self.service_tasks(stack, name).filter(|task| task.is_replica() && task.is_wanted());
        let is_new_and_ready = |task: &Task| task.generation >= service.generation && task.is_ready();
        wanted().next().is_some() && !wanted().any(is_new_and_ready)
    }

    /// What the proxies report of the release with this log index.
    pub(crate) fn answers<'s>(&'s self, stack: &'s str, release: u64) -> impl Iterator<Item = &'s RouteAnswers> {
        let reports =
            self.nodes.values().filter(|node| node.state != NodeState::Down).filter_map(|it| it.ingress.as_ref());
        reports.flat_map(|report| &report.answers).filter(move |it| it.stack == stack && it.release == release)
    }

    /// The same for the present release.
    pub(crate) fn present_answers<'s>(&'s self, stack: &'s str) -> impl Iterator<Item = &'s RouteAnswers> {
        self.present_release(stack).into_iter().flat_map(move |release| self.answers(stack, release.index))
    }

    /// The fault of a release whose answers are worse than those of the former one.
    pub(crate) fn answers_fault(&self, stack: &str, release: u64) -> Option<Fault> {
        let worse = self.answers(stack, release).find(|it| it.comparison == Comparison::Worse)?;
        Some(Fault::of_service(&worse.service, format!("service {} {}", worse.service, describe_worse(worse))))
    }

    /// The same for the present release, unless that is a way back: there is no better one.
    pub(crate) fn present_answers_fault(&self, stack: &str) -> Option<Fault> {
        let release = self.present_release(stack).filter(|release| !release.origin.is_way_back())?;
        self.answers_fault(stack, release.index)
    }

    /// How long a release must be ready until its answers count as good, milliseconds.
    pub(crate) fn trial_ms(&self, stack: &str, release: u64) -> u64 {
        match self.answers(stack, release).map(|it| it.comparison).max().unwrap_or_default() {
            Comparison::Unknown => 0,
            Comparison::Equal => DEFAULT_MONITOR_MS,
            Comparison::Doubtful | Comparison::Worse => DOUBTFUL_TRIAL_MS,
        }
    }
}

/// What a service does whose release is worse.
pub(crate) fn describe_worse(answers: &RouteAnswers) -> String {
    format!("answers requests for {} with server errors (5xx) that the former release did not have", answers.host)
}
