//! Releases: the versions of a stack, each with its result.
//!
//! No command records a release. After each entry, the stacks that it has changed are compared with their present releases, so a new command
//! or origin cannot be without one. A release is judged as a request that waits until its services are ready.

mod changes;
mod series;
mod snapshots;
pub(crate) mod version;
mod way_back;

use std::collections::{BTreeMap, BTreeSet};

use orch_spec::request::{Action, Effect, Goal, RequestResult};

pub use self::way_back::Undo;
use crate::log::command::{
    ApplyStack, Command, DataCommand, Entry, PutService, RestoreStack, RestoreTarget, UpOptions,
};
use crate::operation::{Answer, Changes, Moment, Targets};
use crate::rules;
use crate::state::{Former, Release, ReleaseOrigin, ReleaseResult, Releases, Service, Stack, State, Task, Timer};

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
    write: Option<&'e PutService>,
    /// The services that it names.
    requested: BTreeSet<String>,
    /// The services that the stack is to have beside those that are deployed, if it states them all.
    file: Option<BTreeSet<&'e String>>,
    /// It gives the whole stack a former version.
    is_whole: bool,
    /// The release that a rollback names.
    target: Option<u64>,
}

impl<'e> Occasion<'e> {
    fn new(command: &'e Command, answer: &Answer) -> Self {
        let by = |origin| Self { origin, is_attempt: true, ..Self::default() };
        let up = |request: &'e ApplyStack| {
            let file = request.spec.services.keys().chain(&request.spec.inactive_services).collect();
            Self { options: Some(&request.options), file: Some(file), ..by(ReleaseOrigin::Up) }
        };
        let starts = |action: &Action| matches!(action, Action::Start | Action::Restart);
        let mut occasion = match command {
            Command::ApplyStack(request) => up(request),
            Command::Data(DataCommand::Restore(restore)) => match &restore.target {
                RestoreTarget::Up(request) => up(request),
                RestoreTarget::Stack { .. } => {
                    Self { restore: Some(restore), is_whole: true, ..by(ReleaseOrigin::Restore) }
                }
            },
            Command::PutService(write) => {
                let origin = if write.is_rollback { ReleaseOrigin::Rollback } else { ReleaseOrigin::ServiceUpdate };
                // Its client removes services one by one, and may never apply a file that drops them.
                Self { write: Some(write), file: Some(BTreeSet::new()), ..by(origin) }
            }
            Command::UpdateService(_) => by(ReleaseOrigin::ServiceUpdate),
            Command::RollbackService { .. } => by(ReleaseOrigin::Rollback),
            Command::RollbackStack { release, .. } => {
                Self { is_whole: true, target: *release, ..by(ReleaseOrigin::Rollback) }
            }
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
        occasion
    }

    /// The versions of the stack's services after it. Those that a `down` has removed stay until a file or a way back drops them.
    fn versions(&self, stack: &Stack, former: &BTreeMap<String, Former>) -> BTreeMap<String, Former> {
        let stays = |name: &&String| !self.is_whole && self.file.as_ref().is_none_or(|file| file.contains(name));
        let down = former.iter().filter(|(name, _)| stays(name)).map(|(name, it)| (name.clone(), it.clone()));
        let deployed = stack.services.iter().filter(|(name, _)| stack.is_of_file(name));
        down.chain(deployed.map(|(name, service)| (name.clone(), service.version()))).collect()
    }
}

impl Releases {
    fn push(&mut self, mut release: Release) {
        if let Some(former) = self.kept.last_mut().filter(|former| !former.is_ready()) {
            release.unproved.clone_from(&former.unproved);
            if former.is_deploying() {
                former.result = ReleaseResult::Superseded;
            }
        }
        (self.count, self.later_snapshot, self.is_reset) = (self.count + 1, None, false);
        self.kept.push(Release { number: self.count, ..release });
        self.make_room();
    }

    /// Drops the oldest ones, but none that a way back needs, now or after the next release.
    fn make_room(&mut self) {
        let steps = self.last_ready().into_iter().chain(self.first_attempt());
        let needed = Vec::from_iter(steps.flat_map(|(ready, next)| [ready.number, next.number]));
        let first = self.kept.iter().rev().nth(KEPT_RELEASES - 1).map_or(0, |release| release.number);
        self.kept.retain(|release| release.number >= first || needed.contains(&release.number));
    }

    /// Whether `undo` leads out of a release that is not ready. Further attempts must not change its target.
    fn has_open_way_back(&self) -> bool {
        let has_target =
            |it: &Release| it.snapshot.is_some() || self.later_snapshot.is_some() || self.last_ready().is_some();
        self.present().is_none_or(|present| !present.is_ready() && has_target(present))
    }

    /// Whether a change is a part of the present release.
    fn continues(&self, occasion: &Occasion<'_>, changed: &BTreeSet<String>, now_ms: u64) -> bool {
        let origin = occasion.origin;
        self.present().filter(|present| present.origin == origin).is_some_and(|present| match origin {
            ReleaseOrigin::FailureAction => true,
            ReleaseOrigin::AutoUpdate => {
                now_ms < present.created_at.saturating_add(AUTO_UPDATE_SPAN_MS) && present.unproved.is_disjoint(changed)
            }
            _ => occasion.write.is_some_and(|write| self.takes(write, now_ms)),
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
            let own = self.stacks[&name].services.iter().filter(|(_, it)| !self.revision(it.revision).has_profile());
            let occasion = Occasion { requested: own.map(|(name, _)| name.clone()).collect(), ..Occasion::default() };
            // An entry that changes the rules has no time.
            self.record_release(Moment { now_ms: self.changed_at(), ..moment }, &name, &occasion, "");
            let newest = self.undo_snapshots(&name).pop().map(|snapshot| snapshot.id.clone());
            let Some(releases) = self.releases.get_mut(&name) else { continue };
            releases.later_snapshot = newest;
            for first in &mut releases.kept {
                (first.changes, first.unproved) = Default::default();
            }
        }
    }

    /// Records the releases that an entry has made.
    pub(crate) fn record_releases(&mut self, entry: &Entry, answer: &mut Answer, changes: &Changes) {
        let (occasion, moment) = (Occasion::new(&entry.command, answer), entry.moment());
        for name in &changes.stacks {
            let is_named = occasion.is_attempt && answer.targets.as_ref().is_some_and(|it| it.stack == *name);
            if self.has_releases() && (is_named || self.stacks.get(name).is_some_and(|it| it.changed == self.index)) {
                self.record_release(
                    moment,
                    name,
                    &occasion,
                    &crate::request::initiator::requester(entry).unwrap_or_default(),
                );
            }
        }
        if let Some(write) = occasion.write
            && let Some(releases) = self.releases.get_mut(&write.stack)
        {
            releases.note_write(write, moment.now_ms, self.index);
        }
        // A command must not succeed, and its release be rolled back later.
        if let Some(targets) = answer.targets.as_mut().filter(|_| occasion.options.is_some_and(|it| it.rollback))
            && let Some(ReleaseResult::Deploying(open)) =
                self.releases.get(&targets.stack).and_then(|it| Some(&it.present()?.result))
        {
            targets.services.extend(open.targets.services.iter().cloned());
        }
    }

    fn record_release(&mut self, moment: Moment, name: &str, occasion: &Occasion<'_>, initiator: &str) {
        if occasion.write.is_some() {
            self.add_pruned_services(name);
        }
        let Some(stack) = self.stacks.get(name).filter(|stack| stack.removing.is_none()) else { return };
        let present = self.releases.get(name).filter(|it| !it.is_reset).and_then(Releases::present);
        let (former, mut networks) = present.map(|it| (it.services.clone(), it.networks.clone())).unwrap_or_default();
        let services = occasion.versions(stack, &former);
        if present.is_none() && (services.is_empty() || occasion.origin == ReleaseOrigin::FailureAction) {
            return;
        }
        networks.extend(self.networks_of(stack));
        networks.retain(|key, _| services.values().any(|it| self.revision(it.revision).networks.contains_key(key)));
        let folders = self.included(stack);
        let undo = occasion.restore.filter(|it| self.undo(name).is_ok_and(|undo| undo.snapshot.id == it.source));
        let mut releases = self.releases.remove(name).unwrap_or_default();
        releases.last_undo = undo.map(|restore| restore.id.clone()).or(releases.last_undo);
        let differences = self.differences(&former, &services);
        let changed: BTreeSet<String> = differences.keys().cloned().collect();
        let is_release = !changed.is_empty() && !self.fail_by_action(&mut releases, name, occasion);
        let takes_snapshot = is_release || occasion.options.is_some() || occasion.origin == ReleaseOrigin::Restore;
        let fresh = releases.fresh_snapshot.take_if(|_| takes_snapshot).filter(|(_, at)| self.is_fresh(*at));
        let snapshot = occasion.restore.map(|restore| restore.id.clone()).or(fresh.map(|(id, _)| id));
        if is_release && !releases.continues(occasion, &changed, moment.now_ms) {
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
            releases.push(release);
        } else if snapshot.is_some() && !is_release && (occasion.restore.is_some() || !releases.has_open_way_back()) {
            releases.later_snapshot = snapshot;
        }
        let returns_to = is_release.then(|| self.note_return(&mut releases, &services, occasion.target)).flatten();
        // A later write of a series may bring back a service that the first one has found removed.
        let is_series = is_release && occasion.write.is_some() && !former.is_empty();
        let before = releases.kept.iter().rev().nth(1).filter(|_| is_series);
        let of_series = before.map(|it| self.differences(&it.services, &services));
        if let Some(present) = releases.kept.last_mut().filter(|_| is_release || changed.is_empty()) {
            (present.services, present.networks, present.folders) = (services, networks, folders);
            present.returns_to = returns_to.or(present.returns_to);
            match of_series {
                Some(all) => present.changes = changes::describe(&all),
                None => present.changes.extend(changes::describe(&differences)),
            }
            present.unproved.extend(changed);
            if is_release && occasion.origin == ReleaseOrigin::FailureAction && returns_to.is_none() {
                // No user has chosen this mixture of versions, so no way back leads to it.
                present.result = ReleaseResult::Failed("only some services were rolled back".to_owned());
            } else if is_release || occasion.is_attempt && !present.is_ready() {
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

    /// The former release whose version the present one brings back, if it is a way back. Marks those in between.
    fn note_return(
        &self,
        releases: &mut Releases,
        services: &BTreeMap<String, Former>,
        target: Option<u64>,
    ) -> Option<u64> {
        let (present, former) = releases.kept.split_last_mut()?;
        if !matches!(present.origin, ReleaseOrigin::Rollback | ReleaseOrigin::FailureAction | ReleaseOrigin::Restore) {
            return None;
        }
        let is_same = |it: &Release| self.differences(&it.services, services).is_empty();
        let same =
            former.iter().rposition(|it| it.is_ready() && is_same(it)).or_else(|| former.iter().rposition(is_same));
        // The present policy may have changed its version.
        let same = same.or_else(|| former.iter().position(|it| Some(it.number) == target));
        let first = same.map_or(former.len().saturating_sub(1), |place| place + 1);
        former[first..].iter_mut().for_each(|it| it.is_taken_back = true);
        same.map(|place| &mut former[place]).map(|same| {
            same.is_taken_back = false;
            present.first_of_version =
                same.first_of_version.or(Some(same.number)).filter(|_| present.origin != ReleaseOrigin::Restore);
            same.number
        })
    }

    /// Begins to judge a release by the services that its request names, and by those that have yet to prove themselves. A service that is
    /// broken for other reasons does not make every release a bad one.
    fn open_release(&mut self, name: &str, release: &mut Release, occasion: &Occasion<'_>) {
        let stack = &self.stacks[name];
        let counts = |(name, version): &(&String, &Former)| {
            let is_tool =
                self.revision(version.revision).has_profile() && (release.index < self.index || release.number == 1);
            stack.is_of_file(name)
                && (occasion.requested.contains(*name) || release.unproved.contains(*name) && !is_tool)
        };
        let services = release.services.iter().filter(counts).map(|(name, _)| name.clone());
        let targets = Targets { since: Some(release.index), ..Targets::of_versions(name, services) };
        release.result = ReleaseResult::Deploying(Box::new(self.open_request(&Goal::Ready, &targets)));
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
                release.result = result;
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

    /// Before a change of a stack: notes the one-shots of its present release that have completed.
    pub(crate) fn note_completed(&mut self, name: &str) {
        let is_completed = |(service, record): &(&String, &Service)| {
            let mut tasks = self.service_tasks(name, service).filter(|task| task.is_replica()).peekable();
            tasks.peek().is_some() && tasks.all(|task| task.revision == record.revision && self.has_completed(task))
        };
        let services = self.stacks.get(name).into_iter().flat_map(|stack| &stack.services);
        let completed = Vec::from_iter(services.filter(is_completed).map(|(service, _)| service.clone()));
        if let Some(present) = self.releases.get_mut(name).and_then(|it| it.kept.last_mut()) {
            present.completed.extend(completed.into_iter().filter(|service| present.services.contains_key(service)));
        }
    }

    /// Whether an update has yet to replace a task, and a one-shot had completed for its version. A later migration does not concern it.
    pub(crate) fn is_past_migration(&self, task: &Task, one_shot: &str) -> bool {
        let service = self.stacks.get(&task.stack).and_then(|stack| stack.services.get(&task.service));
        let has_task = |it: &Release| it.services.get(&task.service).is_some_and(|it| it.revision == task.revision);
        let mut kept = self.releases.get(&task.stack).into_iter().flat_map(|it| &it.kept);
        task.is_replica()
            && service.is_some_and(|it| task.generation < it.generation)
            && kept.any(|it| has_task(it) && it.completed.contains(one_shot))
    }

    /// Keeps what a way back needs of a stack that goes. Without its volumes, only releases with a snapshot are of use.
    pub(crate) fn leave_releases(&mut self, name: &str, has_volumes: bool) {
        let (Some(stack), Some(releases)) = (self.stacks.get(name), self.releases.get_mut(name)) else { return };
        if !stack.services.is_empty() {
            (releases.data, releases.files) = (stack.data.clone(), stack.files.clone());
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
