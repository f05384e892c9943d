//! Releases are judged by their answers: what the proxies get to know of a release, and what their reports mean for it.

use std::collections::BTreeSet;

use orch_assignment::{Comparison, RouteAnswers, RouteAssignment, RouteRelease};
use orch_spec::request::Fault;
use orch_spec::task::TaskState;
use sha2::{Digest, Sha256};

use super::legacy;
use crate::state::{DEFAULT_MONITOR_MS, DOUBTFUL_MONITOR_MS, NodeState, Release, Releases, Stack, State, Task};

/// What a release's other services may be to blame for.
#[derive(Default)]
struct Unrest<'s> {
    /// The services without a ready replica.
    missing: Vec<&'s str>,
    /// The last start of each service, seconds since the epoch; the latest first.
    starts: Vec<(u64, &'s str)>,
}

impl State {
    fn present_release(&self, stack: &str) -> Option<&Release> {
        self.releases.get(stack).and_then(Releases::present)
    }

    /// Stands for the containers of a task's specification and image. A rollback keeps containers, and so must keep this.
    pub(crate) fn version_mark(&self, task: &Task) -> u64 {
        let digest = Sha256::new().chain_update(&self.revision(task.revision).hash).chain_update(&task.image_id);
        // JSON has exact numbers up to 53 bits.
        digest.finalize().iter().take(6).fold(0, |mark, byte| mark << 8 | u64::from(*byte))
    }

    /// Gives the routes of a stack the release for which their answers count.
    pub(crate) fn add_release_to_routes(&self, stack: &Stack, routes: &mut [RouteAssignment]) {
        if legacy::ignores_answers(self) {
            return;
        }
        let Some(release) = self.present_release(&stack.name) else { return };

        let follows_bad = self.follows_bad_release(&stack.name);
        let is_judged = release.is_deploying() && release.number > 1 && !routes.is_empty();
        let unrest = if is_judged { self.unrest(stack) } else { Unrest::default() };

        for route in routes {
            let generation = stack.services.get(&route.service).map_or(0, |service| service.generation);
            let replicas = self.service_tasks(&stack.name, &route.service).filter(|task| task.is_replica());
            let newest = replicas.filter(|task| task.generation >= generation).max_by_key(|task| task.sequence);
            route.release = Some(RouteRelease {
                index: release.index,
                version: newest.map_or(0, |task| self.version_mark(task)),
                is_way_back: release.origin.is_way_back(),
                follows_bad,
                is_incomplete: unrest.missing.iter().any(|name| *name != route.service),
                others_started_at: unrest
                    .starts
                    .iter()
                    .find(|(_, name)| *name != route.service)
                    .map_or(0, |start| start.0),
            });
        }
    }

    fn unrest<'s>(&'s self, stack: &'s Stack) -> Unrest<'s> {
        let specs =
            || stack.services.iter().map(|(name, service)| (name, service, &self.revision(service.revision).spec));
        let needed: BTreeSet<_> = specs().flat_map(|(.., spec)| spec.depends_on.keys()).collect();

        let mut unrest = Unrest::default();
        for (name, service, _) in specs().filter(|(.., spec)| !spec.deploy.mode.is_job()) {
            let replicas = || self.service_tasks(&stack.name, name).filter(|task| task.is_replica());
            let is_expected = replicas().any(|task| task.is_wanted() || needed.contains(name));
            let is_up = |task: &Task| task.is_wanted() && task.generation >= service.generation && task.is_ready();
            if is_expected && !replicas().any(is_up) {
                unrest.missing.push(name);
            }

            let running = replicas().filter(|task| task.status.state == TaskState::Running);
            let last_start = running.filter_map(|task| task.status.started_at).max();
            unrest.starts.extend(last_start.map(|ms| (ms / 1000, name.as_str())));
        }

        unrest.starts.sort_by(|one, other| other.cmp(one));
        unrest
    }

    /// What the proxies report of the release with this log index.
    pub(crate) fn answers<'s>(&'s self, stack: &'s str, release: u64) -> impl Iterator<Item = &'s RouteAnswers> {
        let reports =
            self.nodes.values().filter(|node| node.state != NodeState::Down).filter_map(|node| node.ingress.as_ref());
        reports
            .flat_map(|report| &report.answers)
            .filter(move |answers| answers.stack == stack && answers.release == release)
    }

    /// The same for the present release.
    pub(crate) fn present_answers<'s>(&'s self, stack: &'s str) -> impl Iterator<Item = &'s RouteAnswers> {
        self.present_release(stack).into_iter().flat_map(move |release| self.answers(stack, release.index))
    }

    /// The fault of a release whose answers are worse than those of the former one.
    pub(crate) fn answers_fault(&self, stack: &str, release: u64) -> Option<Fault> {
        let worse = self.answers(stack, release).find(|answers| answers.comparison == Comparison::Worse)?;
        Some(Fault::of_service(&worse.service, format!("service {} {}", worse.service, describe_worse(worse))))
    }

    /// The same for the present release, unless that is a way back: there is no better one.
    pub(crate) fn present_answers_fault(&self, stack: &str) -> Option<Fault> {
        let release = self.present_release(stack).filter(|release| !release.origin.is_way_back())?;
        self.answers_fault(stack, release.index)
    }

    /// Whether some requests fail in the present release, and more are needed to judge it.
    pub(crate) fn has_doubtful_answers(&self, stack: &str) -> bool {
        let is_judged = self.present_release(stack).is_some_and(|release| !release.origin.is_way_back());
        is_judged && self.present_answers(stack).any(|answers| answers.comparison == Comparison::Doubtful)
    }

    /// How long a release must be ready until its answers count as good, milliseconds.
    pub(crate) fn trial_ms(&self, stack: &str, release: u64) -> u64 {
        match self.answers(stack, release).map(|answers| answers.comparison).max().unwrap_or_default() {
            Comparison::Unknown => 0,
            Comparison::Equal => DEFAULT_MONITOR_MS,
            Comparison::Doubtful | Comparison::Worse => DOUBTFUL_MONITOR_MS,
        }
    }
}

/// What a service does whose release is worse.
fn describe_worse(answers: &RouteAnswers) -> String {
    format!("answers requests for {} with server errors (5xx) that the former release did not have", answers.host)
}
