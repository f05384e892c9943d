//! Releases: the versions of a stack, each with its result.
//!
//! No command records a release. After each entry, the stacks that it has changed are compared with their present releases, so a new command
//! or origin cannot be without one. A release is judged as a request that waits until its services are ready.

mod changes;
mod snapshots;
mod way_back;

use std::collections::{BTreeMap, BTreeSet};

use orch_spec::assignment::DesiredTask;
use orch_spec::request::{Action, Effect, Goal, RequestResult};

pub use self::way_back::Undo;
use crate::command::{Command, DataCommand, Entry, RestoreStack, RestoreTarget, UpOptions};
use crate::operation::{Answer, Changes, Moment, Targets, Verb};
use crate::prospect::Prospect;
use crate::rules;
use crate::state::{Former, Release, ReleaseOrigin, ReleaseResult, Releases, Stack, State, Task, Timer};

/// Releases that a stack keeps, beside those that `rollback` and `undo` need.
const KEPT_RELEASES: usize = 20;
/// Stacks that are down and keep their releases. Jobs of CI may use a new name each time.
const KEPT_DOWN_STACKS: usize = 100;
/// Automatic updates of different services within this time are one release, milliseconds: their pulls end at different times.
const AUTO_UPDATE_SPAN_MS: u64 = 300_000;
/// A commit has at most 64 digits, and a mark for changes.
const MAX_SOURCE_CHARACTERS: usize = 65;

/// What an entry says about the release that it may make.
#[derive(Default)]
struct Occasion<'e> {
    origin: ReleaseOrigin,
    /// A user starts the stack again, which gives a failed release another try.
    is_attempt: bool,
    options: Option<&'e UpOptions>,
    restore: Option<&'e RestoreStack>,
    /// The services that it names, and those whose containers it removes.
    requested: BTreeSet<String>,
    removed: BTreeSet<String>,
}

impl<'e> Occasion<'e> {
    fn new(command: &'e Command, answer: &Answer) -> Self {
        let by = |origin| Self { origin, is_attempt: true, ..Self::default() };
        let starts = |action: &Action| matches!(action, Action::Start | Action::Restart);
        let mut occasion = match command {
            Command::ApplyStack(request) => Self { options: Some(&request.options), ..by(ReleaseOrigin::Up) },
            Command::Data(DataCommand::Restore(restore)) => match &restore.target {
                RestoreTarget::Up(request) => Self { options: Some(&request.options), ..by(ReleaseOrigin::Up) },
                RestoreTarget::Stack { .. } => Self { restore: Some(restore), ..by(ReleaseOrigin::Restore) },
            },
            Command::UpdateService(_) => by(ReleaseOrigin::ServiceUpdate),
            Command::RollbackService { .. } | Command::RollbackStack { .. } => by(ReleaseOrigin::Rollback),
            Command::Act(act) if starts(&act.action) => return by(ReleaseOrigin::Up),
            Command::Change { change, .. } if matches!(&change.effect, Effect::Act(it, _) if starts(it)) => {
                return by(ReleaseOrigin::Up);
            }
            Command::ChangeObject(_) => return Self { is_attempt: false, ..by(ReleaseOrigin::SecretUpdate) },
            Command::AutoUpdate(_) => return Self { is_attempt: false, ..by(ReleaseOrigin::AutoUpdate) },
            Command::RunOneOff(_) | Command::Scale(_) => return Self::default(),
            _ => return Self { is_attempt: false, ..by(ReleaseOrigin::FailureAction) },
        };
        occasion.requested.extend(answer.targets.iter().flat_map(|targets| targets.services.clone()));
        let removals = answer.plan.unordered().filter(|operation| operation.verb == Verb::Remove);
        occasion.removed.extend(removals.map(|operation| operation.service.clone()));
        occasion
    }
}

/// The versions of a stack's services. The runs of jobs have none.
fn versions(stack: &Stack) -> BTreeMap<String, Former> {
    let own = stack.services.iter().filter(|(name, service)| service.job(name).is_none());
    own.map(|(name, service)| (name.clone(), service.version())).collect()
}

impl Releases {
    /// Drops the oldest ones, but none that a way back needs, now or after the next release.
    fn make_room(&mut self) {
        let needed = self.last_ready().map(|(ready, next)| [ready.number, next.number]).unwrap_or_default();
        let first = self.kept.iter().rev().nth(KEPT_RELEASES - 1).map_or(0, |release| release.number);
        self.kept.retain(|release| release.number >= first || needed.contains(&release.number));
    }

    /// Whether a change is a part of the present release.
    fn continues(&self, origin: ReleaseOrigin, changed: &BTreeSet<String>, now_ms: u64) -> bool {
        self.present().filter(|present| present.origin == origin).is_some_and(|present| match origin {
            ReleaseOrigin::FailureAction => true,
            ReleaseOrigin::AutoUpdate => {
                now_ms < present.created_at.saturating_add(AUTO_UPDATE_SPAN_MS) && present.unproved.is_disjoint(changed)
            }
            _ => false,
        })
    }
}

impl State {
    /// Whether stacks have releases, and [`Command::RollbackStack`] is known to every manager.
    pub fn has_releases(&self) -> bool {
        self.follows(rules::RELEASES)
    }

    /// Gives each stack of an older version its present state as its first release.
    pub(crate) fn begin_releases(&mut self, moment: Moment) {
        for name in Vec::from_iter(self.stacks.keys().cloned()) {
            self.record_release(moment, &name, &Occasion::default(), "");
            let newest = self.undo_snapshots(&name).pop().map(|snapshot| snapshot.id.clone());
            let Some(releases) = self.releases.get_mut(&name) else { continue };
            releases.later_snapshot = newest;
            for first in &mut releases.kept {
                (first.changes, first.unproved) = Default::default();
            }
        }
    }

    /// Records the releases that an entry has made.
    pub(crate) fn record_releases(&mut self, entry: &Entry, answer: &Answer, changes: &Changes) {
        let (occasion, moment) = (Occasion::new(&entry.command, answer), entry.moment());
        for name in &changes.stacks {
            let is_named = occasion.is_attempt && answer.targets.as_ref().is_some_and(|it| it.stack == *name);
            if self.has_releases() && (is_named || self.stacks.get(name).is_some_and(|it| it.changed == self.index)) {
                self.record_release(moment, name, &occasion, &crate::initiator::requester(entry).unwrap_or_default());
            }
        }
    }

    fn record_release(&mut self, moment: Moment, name: &str, occasion: &Occasion<'_>, initiator: &str) {
        let Some(stack) = self.stacks.get(name).filter(|stack| stack.removing.is_none()) else { return };
        let (services, networks) = (versions(stack), self.networks_of(stack));
        let has_release = self.releases.get(name).is_some_and(|it| it.present().is_some() && !it.is_reset);
        if !has_release && (services.is_empty() || occasion.origin == ReleaseOrigin::FailureAction) {
            return;
        }
        let undo = occasion.restore.filter(|it| self.undo(name).is_ok_and(|undo| undo.snapshot.id == it.source));
        let mut releases = self.releases.remove(name).unwrap_or_default();
        releases.last_undo = undo.map(|restore| restore.id.clone()).or(releases.last_undo);
        let former =
            releases.present().filter(|_| !releases.is_reset).map(|it| it.services.clone()).unwrap_or_default();
        let differences = self.differences(&former, &services, &occasion.removed);
        let changed: BTreeSet<String> = differences.keys().cloned().collect();
        let is_release = !changed.is_empty() && !self.fail_by_action(&mut releases, name, occasion);
        let takes_snapshot = is_release || occasion.options.is_some() || occasion.origin == ReleaseOrigin::Restore;
        let fresh = releases.fresh_snapshot.take_if(|_| takes_snapshot).filter(|(_, at)| self.is_fresh(*at));
        let snapshot = occasion.restore.map(|restore| restore.id.clone()).or(fresh.map(|(id, _)| id));
        if is_release && !releases.continues(occasion.origin, &changed, moment.now_ms) {
            let source = occasion.options.and_then(|options| options.source.as_ref());
            let release = Release {
                index: self.index,
                created_at: moment.now_ms,
                initiator: initiator.to_owned(),
                origin: occasion.origin,
                source: source.map(|source| source.chars().take(MAX_SOURCE_CHARACTERS).collect()),
                snapshot,
                ..Release::default()
            };
            self.push_release(&mut releases, release, &services);
        } else if snapshot.is_some()
            && !is_release
            && (occasion.restore.is_some() || releases.present().is_some_and(Release::is_ready))
        {
            releases.later_snapshot = snapshot;
        }
        if let Some(present) = releases.kept.last_mut().filter(|_| is_release || changed.is_empty()) {
            present.networks.extend(networks);
            // Services that a `down` has removed stay a part of it.
            present.services.retain(|name, _| !is_release || services.contains_key(name));
            present.services.extend(services);
            present.changes.extend(changes::describe(&differences));
            present.unproved.extend(changed);
            if is_release || occasion.is_attempt && !present.is_ready() {
                self.open_release(name, present, occasion);
            }
        }
        self.releases.extend((!releases.kept.is_empty()).then(|| (name.to_owned(), releases)));
        if is_release {
            self.drop_revisions();
        }
    }

    /// Fails the present release when an update of it turns back. Returns whether the whole stack is rolled back for that.
    fn fail_by_action(&self, releases: &mut Releases, name: &str, occasion: &Occasion<'_>) -> bool {
        let is_failing =
            |it: &&mut Release| occasion.origin == ReleaseOrigin::FailureAction && it.origin != occasion.origin;
        let Some(present) = releases.kept.last_mut().filter(is_failing).filter(|it| it.is_deploying()) else {
            return false;
        };
        let mut rollouts =
            self.stacks[name].services.iter().filter_map(|(name, it)| Some((name, it.rollout.as_ref()?)));
        let why =
            rollouts.find(|(_, it)| it.begun == self.index).map(|(name, it)| format!("service {name}: {}", it.message));
        present.result = ReleaseResult::Failed(why.unwrap_or_default());
        present.rolls_back
    }

    fn push_release(&self, releases: &mut Releases, mut release: Release, services: &BTreeMap<String, Former>) {
        if let Some(former) = releases.kept.last_mut().filter(|former| !former.is_ready()) {
            release.unproved.clone_from(&former.unproved);
            if former.is_deploying() {
                former.result = ReleaseResult::Superseded;
            }
        }
        if matches!(release.origin, ReleaseOrigin::Rollback | ReleaseOrigin::FailureAction | ReleaseOrigin::Restore) {
            let is_same = |it: &Release| self.differences(&it.services, services, &BTreeSet::new()).is_empty();
            let same = releases.kept.iter().rposition(is_same);
            let first = same.map_or(releases.kept.len().saturating_sub(1), |place| place + 1);
            releases.kept[first..].iter_mut().for_each(|it| it.is_taken_back = true);
            release.returns_to = same.map(|place| releases.kept[place].number);
        }
        (releases.count, releases.later_snapshot, releases.is_reset) = (releases.count + 1, None, false);
        releases.kept.push(Release { number: releases.count, ..release });
        releases.make_room();
    }

    /// Begins to judge a release. A service of a profile counts only for a request that names it.
    fn open_release(&mut self, name: &str, release: &mut Release, occasion: &Occasion<'_>) {
        let stack = &self.stacks[name];
        let counts = |(name, version): &(&String, &Former)| {
            let is_asked =
                occasion.requested.contains(*name) || release.unproved.contains(*name) && release.index == self.index;
            stack.is_of_file(name) && (is_asked || self.revision(version.revision).spec.profiles.is_empty())
        };
        let services = release.services.iter().filter(counts).map(|(name, _)| name.clone());
        let targets = Targets { since: Some(release.index), ..Targets::of_versions(name, services) };
        let mut open = self.open_request(&Goal::Ready, &targets);
        open.accepts_rollbacks = matches!(release.origin, ReleaseOrigin::Rollback | ReleaseOrigin::FailureAction);
        release.result = ReleaseResult::Deploying(Box::new(open));
        if let Some(options) = occasion.options {
            release.rolls_back = options.rollback;
            release.deadline = options.ready_within_ms.map(|ms| self.time.saturating_add(ms));
            release.deadline.into_iter().for_each(|deadline| self.set_timer(deadline, Timer::Request));
        }
    }

    /// Judges the releases that have no result, and rolls back those that have asked for it. Returns whether it has rolled one back.
    pub(crate) fn judge_releases(&mut self, entry: &Entry, changes: &mut Changes) -> bool {
        let is_open = |it: &Releases| it.present().is_some_and(|present| present.is_deploying() || present.rolls_back);
        let mut has_rolled_back = false;
        for name in Vec::from_iter(self.releases.iter().filter(|(_, it)| is_open(it)).map(|(name, _)| name.clone())) {
            let Some(mut release) = self.releases.get_mut(&name).and_then(|it| it.kept.pop()) else { continue };
            if let Some(result) = self.judge_release(&name, &mut release, entry, changes) {
                (release.result, release.completed) = (result, self.completed_services(&name));
                changes.stacks.insert(name.clone());
            }
            let goes_back = release.rolls_back && matches!(release.result, ReleaseResult::Failed(_));
            release.rolls_back &= release.is_deploying();
            release.deadline = release.deadline.filter(|_| release.is_deploying());
            let initiator = if goes_back { release.initiator.clone() } else { String::new() };
            self.releases.entry(name.clone()).or_default().kept.push(release);
            if goes_back && let Some(answer) = self.roll_back_unattended(entry.moment(), &name, changes) {
                let command = Command::RollbackStack { stack: name.clone(), release: None };
                self.record_release(entry.moment(), &name, &Occasion::new(&command, &answer), &initiator);
                has_rolled_back = true;
            }
        }
        has_rolled_back
    }

    fn judge_release(
        &mut self,
        name: &str,
        release: &mut Release,
        entry: &Entry,
        changes: &Changes,
    ) -> Option<ReleaseResult> {
        let ReleaseResult::Deploying(open) = &mut release.result else { return None };
        if self.stacks.get(name).is_none_or(|stack| stack.removing.is_some()) {
            return Some(ReleaseResult::Superseded);
        }
        let is_late = release.deadline.is_some_and(|deadline| deadline <= self.time);
        match self.judge_open(release.index, &Goal::Ready, open, entry, changes) {
            Some(RequestResult::Failed(faults)) => {
                Some(ReleaseResult::Failed(faults.into_iter().next().map(|fault| fault.text).unwrap_or_default()))
            }
            Some(RequestResult::Superseded { .. }) => Some(ReleaseResult::Superseded),
            Some(RequestResult::Reached { .. }) if !self.has_untried_service(name, release) => {
                Some(ReleaseResult::Ready)
            }
            _ => is_late.then(|| ReleaseResult::Failed("it was not ready in time".to_owned())),
        }
    }

    /// Whether a service that has yet to prove itself is not started. A request counts that as ready, but no rollback should go there.
    fn has_untried_service(&self, stack: &str, release: &Release) -> bool {
        let versions = release.unproved.iter().filter_map(|name| Some((name, release.services.get(name)?)));
        versions.into_iter().any(|(name, version)| {
            let (spec, service) = (&self.revision(version.revision).spec, self.stacks[stack].services.get(name));
            let has_tasks = spec.profiles.is_empty() && !spec.is_scheduled();
            let mut tasks = self.service_tasks(stack, name).filter(|task| task.is_replica());
            has_tasks && service.is_none_or(|it| it.replicas > 0 && !it.orphan) && tasks.all(Task::is_kept_stopped)
        })
    }

    /// The services whose containers have all ended by themselves, with success.
    fn completed_services(&self, stack: &str) -> BTreeSet<String> {
        let has_completed =
            |task: &Task| task.desired == DesiredTask::Running && self.prospect(task) == Prospect::Finished(Some(0));
        let is_completed = |name: &&String| {
            let mut tasks = self.service_tasks(stack, name).filter(|task| task.is_replica()).peekable();
            tasks.peek().is_some() && tasks.all(has_completed)
        };
        self.stacks.get(stack).into_iter().flat_map(|it| it.services.keys()).filter(is_completed).cloned().collect()
    }

    /// Keeps what a way back needs of a stack that goes. Without its volumes, only releases with a snapshot are of use.
    pub(crate) fn leave_releases(&mut self, name: &str, has_volumes: bool) {
        let (Some(stack), Some(releases)) = (self.stacks.get(name), self.releases.get_mut(name)) else { return };
        if !stack.services.is_empty() {
            releases.data = stack.data.clone();
        }
        releases.is_reset |= !has_volumes;
        releases.drop_useless();
        let down = self.releases.iter().filter(|(name, _)| !self.stacks.contains_key(*name));
        let mut down: Vec<_> = down.map(|(name, it)| (it.present().map(|it| it.index), name.clone())).collect();
        down.sort();
        down.iter().rev().skip(KEPT_DOWN_STACKS).for_each(|(_, name)| drop(self.releases.remove(name)));
        self.releases.retain(|_, releases| !releases.kept.is_empty() || releases.fresh_snapshot.is_some());
    }
}
