//! Releases: the versions of a stack, each with its result.
//!
//! No command records a release. After each entry, the stacks that it has changed are compared with their present releases, so a new command
//! or origin cannot be without one. A release is judged as a request that waits until its services are ready.
//!
//! `target` says where each way back goes, and `plan::rollback` plans them all.

pub(crate) mod answers;
mod before_down;
mod before_run;
mod changes;
mod legacy;
mod mounted_files;
mod occasion;
mod series;
mod snapshots;
mod surplus;
mod target;
pub(crate) mod verdict;
pub(crate) mod version;
mod way_back;

use std::collections::{BTreeMap, BTreeSet};

use orch_spec::model::NetworkSpec;
use orch_spec::request::{Goal, RequestResult};

use self::changes::Differences;
use self::occasion::Occasion;
pub use self::target::Undo;
use crate::answer::{Answer, Changes, Targets};
use crate::log::command::{Command, Entry};
use crate::moment::Moment;
use crate::plan::{Difference, PreviousSecrets};
use crate::request::initiator::requester;
use crate::state::{PreviousVersion, Release, ReleaseOrigin, ReleaseResult, Releases, ServiceRef, State, Task, Timer};

/// Releases that a stack keeps, beside those that `rollback` and `undo` need.
const KEPT_RELEASES: usize = 20;
/// Stacks that are down and keep their releases. Jobs of CI may use a new name each time.
const KEPT_DOWN_STACKS: usize = 100;
/// Automatic updates of different services within this time are one release, milliseconds: their pulls end at different times.
const AUTO_UPDATE_SPAN_MS: u64 = 300_000;
/// A commit has at most 64 digits, and a mark for changes.
const MAX_SOURCE_CHARACTERS: usize = 65;

/// A stack after an entry, as a release records it.
struct Deployed {
    services: BTreeMap<String, PreviousVersion>,
    networks: BTreeMap<String, NetworkSpec>,
    folders: BTreeMap<String, String>,
    /// What differs from the present release.
    differences: Differences,
    /// The present release has services.
    has_predecessor: bool,
}

impl Deployed {
    fn store_in(self, release: &mut Release) {
        release.services = self.services;
        release.networks = self.networks;
        release.folders = self.folders;
    }
}

impl Releases {
    fn push(&mut self, mut release: Release) {
        if std::mem::take(&mut self.keeps_last) {
            self.drop_useless();
        }

        if let Some(previous) = self.kept.last_mut()
            && !previous.is_ready()
        {
            release.unproved.clone_from(&previous.unproved);
            if previous.is_deploying() {
                previous.result = ReleaseResult::Superseded;
            }
        }

        self.count += 1;
        self.later_snapshot = None;
        self.is_reset = false;
        self.removed.clear();
        self.kept.push(Release { number: self.count, ..release });
    }

    /// Drops the oldest releases, but none that a way back needs, now or after the next release. `needed`: the numbers of further ones.
    fn make_room(&mut self, mut needed: Vec<u64>) {
        let steps = self.last_ready().into_iter().chain(self.first_attempt());
        needed.extend(steps.flat_map(|(ready, next)| [ready.number, next.number]));
        let first = self.kept.iter().rev().nth(KEPT_RELEASES - 1).map_or(0, |release| release.number);
        self.kept.retain(|release| release.number >= first || needed.contains(&release.number));
    }

    /// Whether `undo` leads out of a release that is not ready. Further attempts must not change its target.
    fn has_open_way_back(&self) -> bool {
        let Some(present) = self.present() else { return true };
        let has_target = present.snapshot.is_some() || self.later_snapshot.is_some() || self.last_ready().is_some();
        !present.is_ready() && has_target
    }

    /// Whether a change is a part of the present release.
    fn continues(&self, occasion: &Occasion<'_>, changed: &BTreeSet<String>, now_ms: u64) -> bool {
        let Some(present) = self.present() else { return false };
        if present.origin != occasion.origin {
            return false;
        }

        match occasion.origin {
            ReleaseOrigin::FailureAction => true,
            ReleaseOrigin::AutoUpdate => {
                now_ms < present.created_at.saturating_add(AUTO_UPDATE_SPAN_MS) && present.unproved.is_disjoint(changed)
            }
            _ => occasion.write.is_some_and(|write| self.takes(write, now_ms)),
        }
    }
}

impl State {
    /// Gives each stack of an older version its present state as its first release.
    pub(crate) fn begin_releases(&mut self, moment: Moment) {
        let names: Vec<String> = self.stacks.keys().cloned().collect();
        for name in names {
            let services = self.stacks[&name].services.iter();
            let essential = services.filter(|(_, service)| !self.revision(service.revision).has_profile());
            let occasion =
                Occasion { requested: essential.map(|(name, _)| name.clone()).collect(), ..Occasion::default() };
            // An entry that changes the rules has no time.
            self.record_release(Moment { now_ms: self.changed_at(), ..moment }, &name, &occasion, "");

            let newest = self.undo_snapshots(&name).pop().map(|snapshot| snapshot.id.clone());
            let Some(releases) = self.releases.get_mut(&name) else { continue };
            releases.later_snapshot = newest;
            for first in &mut releases.kept {
                first.changes.clear();
                first.unproved.clear();
            }
        }
    }

    /// Records the releases that an entry has made.
    pub(crate) fn record_releases(&mut self, entry: &Entry, answer: &mut Answer, changes: &Changes) {
        if legacy::has_no_releases(self) {
            return;
        }

        let occasion = Occasion { consequences: &changes.consequences, ..Occasion::new(&entry.command, answer) };
        for name in &changes.stacks {
            let is_named = occasion.is_attempt && answer.targets.as_ref().is_some_and(|targets| targets.stack == *name);
            if is_named || self.stacks.get(name).is_some_and(|stack| stack.changed == self.index) {
                self.record_release(entry.moment(), name, &occasion, &requester(entry).unwrap_or_default());
            }
        }

        if let Some(write) = occasion.write
            && let Some(releases) = self.releases.get_mut(&write.stack)
        {
            releases.note_write(write, entry.now_ms, self.index);
        }
        self.note_removed_parts(&entry.command, answer);
        self.note_rm(&entry.command);
        self.note_run(&entry.command, answer);

        let Some(targets) = &mut answer.targets else { return };
        if occasion.is_removal {
            self.note_removal(targets);
        }

        // A command must not succeed, and its release be rolled back later.
        if occasion.options.is_some_and(|options| options.rollback)
            && let Some(present) = self.releases.get(&targets.stack).and_then(Releases::present)
            && let ReleaseResult::Deploying(open) = &present.result
        {
            targets.services.extend(open.targets.services.iter().cloned());
            targets.trial = open.targets.trial;
            targets.has_ready_limit = open.targets.has_ready_limit;
        }
    }

    /// Notes the services of the present release that a user has removed. Those with a profile are no part of every `up`.
    fn note_removal(&mut self, targets: &Targets) {
        if legacy::undo_ignores_removals(self) {
            return;
        }
        let Some(present) = self.releases.get(&targets.stack).and_then(Releases::present) else { return };

        let mut removed = Vec::new();
        for name in &targets.services {
            if present.services.get(name).is_some_and(|version| !self.revision(version.revision).has_profile()) {
                removed.push(name.clone());
            }
        }

        if let Some(releases) = self.releases.get_mut(&targets.stack) {
            releases.removed.extend(removed);
        }
    }

    fn record_release(&mut self, moment: Moment, name: &str, occasion: &Occasion<'_>, initiator: &str) {
        if occasion.write.is_some() {
            self.add_pruned_services(name);
        }
        let Some(deployed) = self.compare_with_release(name, occasion) else { return };

        let mut releases = self.releases.remove(name).unwrap_or_default();
        if let Some(restore) = occasion.restore
            && self.last_step(name, Some(&releases)).is_ok_and(|undo| undo.snapshot.id == restore.source)
        {
            releases.last_undo = Some(restore.id.clone());
        }
        releases.removed.retain(|service| !self.stacks[name].services.contains_key(service));

        let changed: BTreeSet<String> = deployed.differences.keys().cloned().collect();
        let is_release = !changed.is_empty() && !self.fail_by_action(&mut releases, name, occasion);
        let snapshot = self.claim_snapshot(&mut releases, occasion, is_release);
        let snapshot = releases.claim_before_run(occasion, &changed).or(snapshot);

        if is_release {
            if !releases.continues(occasion, &changed, moment.now_ms) {
                let release = Release { snapshot, ..self.new_release(moment, occasion, initiator) };
                self.add_release(&mut releases, release);
            }
            self.record_change(name, &mut releases, deployed, occasion);
            self.note_migrated_files(name, &mut releases, occasion, None);
        } else {
            if let Some(id) = &snapshot
                && self.is_step_for_undo(name, &releases, occasion, id)
            {
                if self.runs_edit(name, &releases, occasion, id) {
                    releases.before_edit = Some(id.clone());
                }
                releases.later_snapshot = Some(id.clone());
                releases.removed.clear();
            }
            self.note_migrated_files(name, &mut releases, occasion, snapshot.as_ref());
            if changed.is_empty()
                && let Some(present) = releases.kept.last_mut()
            {
                deployed.store_in(present);
                // Only better answers take a revised verdict back.
                let is_judged_again =
                    present.revised_at.is_none() || occasion.options.is_some_and(|options| options.rollback);
                if occasion.is_attempt && !present.is_ready() && is_judged_again {
                    self.open_release(name, present, occasion);
                }
            }
        }

        if !releases.kept.is_empty() {
            self.releases.insert(name.to_owned(), releases);
        }
        if is_release {
            self.drop_revisions();
        }
    }

    /// `None` if the stack goes, or has nothing that could be its first release.
    fn compare_with_release(&self, name: &str, occasion: &Occasion<'_>) -> Option<Deployed> {
        let stack = self.stacks.get(name).filter(|stack| stack.removing.is_none())?;
        let present = self.releases.get(name).filter(|releases| !releases.is_reset).and_then(Releases::present);
        let released = present.map(|release| release.services.clone()).unwrap_or_default();
        let services = occasion.versions(self, stack, &released);
        if present.is_none() && (services.is_empty() || occasion.origin == ReleaseOrigin::FailureAction) {
            return None;
        }

        let mut networks = present.map(|release| release.networks.clone()).unwrap_or_default();
        networks.extend(self.networks_of(stack));
        networks.retain(|key, _| {
            services.values().any(|version| self.revision(version.revision).networks.contains_key(key))
        });

        let differences = self.differences(&released, &services);
        Some(Deployed {
            services,
            networks,
            folders: self.included(stack),
            differences,
            has_predecessor: !released.is_empty(),
        })
    }

    fn new_release(&self, moment: Moment, occasion: &Occasion<'_>, initiator: &str) -> Release {
        let source = occasion.options.and_then(|options| options.source.as_ref());
        Release {
            index: self.index,
            created_at: moment.now_ms,
            initiator: initiator.to_owned(),
            origin: occasion.origin,
            source: source.map(|source| source.chars().take(MAX_SOURCE_CHARACTERS).collect()),
            ..Release::default()
        }
    }

    fn add_release(&self, releases: &mut Releases, release: Release) {
        // The new release may be one more password.
        let step = self.step_before_passwords(releases).map(|(ready, next)| vec![ready.number, next.number]);
        let needed = if release.origin == ReleaseOrigin::SecretUpdate { step.unwrap_or_default() } else { Vec::new() };
        releases.push(release);
        releases.make_room(needed);
    }

    /// Records other versions in the present release, and begins to judge it.
    fn record_change(&mut self, name: &str, releases: &mut Releases, deployed: Deployed, occasion: &Occasion<'_>) {
        let returns_to = self.note_return(name, releases, &deployed.services, occasion.target);
        let Some((present, earlier)) = releases.kept.split_last_mut() else { return };

        match earlier.last() {
            // A later write of a series may bring back a service that the first one has found removed.
            Some(before) if occasion.write.is_some() && deployed.has_predecessor => {
                present.changes = changes::describe(&self.differences(&before.services, &deployed.services));
            }
            _ => present.changes.extend(changes::describe(&deployed.differences)),
        }

        let announced = occasion.consequences.iter().filter(|(stack, _)| stack == name);
        present.consequences.extend(announced.map(|(_, consequence)| consequence.clone()));
        present.unproved.extend(deployed.differences.keys().cloned());
        present.returns_to = returns_to.or(present.returns_to);
        if present.origin.is_way_back() {
            self.forget_faulty_nodes(name, deployed.differences.keys());
        }
        deployed.store_in(present);

        if occasion.origin == ReleaseOrigin::FailureAction && returns_to.is_none() {
            // No user has chosen this mixture of versions, so no way back leads to it.
            present.result = ReleaseResult::Failed("only some services were rolled back".to_owned());
        } else {
            self.open_release(name, present, occasion);
        }
    }

    /// Fails the present release when an update of it turns back. Returns whether the whole stack is rolled back for that.
    fn fail_by_action(&self, releases: &mut Releases, name: &str, occasion: &Occasion<'_>) -> bool {
        let Some(present) = releases.kept.last_mut() else { return false };
        if occasion.origin != ReleaseOrigin::FailureAction
            || present.origin == occasion.origin
            || !present.is_deploying()
        {
            return false;
        }

        let why = self.stacks[name].services.iter().find_map(|(name, service)| {
            let rollout = service.rollout.as_ref()?;
            (rollout.begun == self.index).then(|| format!("service {name}: {}", rollout.message))
        });
        present.result = ReleaseResult::Failed(why.unwrap_or_default());
        present.rolls_back
    }

    /// The former release whose version the present one brings back, if it is a way back. Marks those in between.
    fn note_return(
        &self,
        stack: &str,
        releases: &mut Releases,
        services: &BTreeMap<String, PreviousVersion>,
        target: Option<u64>,
    ) -> Option<u64> {
        let (present, earlier) = releases.kept.split_last_mut()?;
        if !present.origin.is_way_back() {
            return None;
        }

        let place = self.find_returned(stack, earlier, services, target);
        let first = place.map_or(earlier.len().saturating_sub(1), |place| place + 1);
        for release in &mut earlier[first..] {
            release.is_taken_back = true;
        }

        let returned = &mut earlier[place?];
        returned.is_taken_back = false;
        present.first_of_version = match present.origin {
            ReleaseOrigin::Restore => None,
            _ => returned.first_of_version.or(Some(returned.number)),
        };
        Some(returned.number)
    }

    /// The place of the release that has these versions, or had them before they got the present policy. A ready one is preferred.
    fn find_returned(
        &self,
        stack: &str,
        earlier: &[Release],
        services: &BTreeMap<String, PreviousVersion>,
        target: Option<u64>,
    ) -> Option<usize> {
        let is_same = |release: &Release| self.differences(&release.services, services).is_empty();
        let place = earlier
            .iter()
            .rposition(|release| release.is_ready() && is_same(release))
            .or_else(|| earlier.iter().rposition(is_same))
            .or_else(|| earlier.iter().position(|release| Some(release.number) == target));
        if legacy::stops_at_every_entry(self) || place.is_some() {
            return place;
        }

        earlier.iter().rposition(|release| release.is_ready() && self.return_changes_nothing(stack, release, services))
    }

    /// Whether a stack with these versions would stay as it is, if it returned to a release.
    fn return_changes_nothing(
        &self,
        stack: &str,
        release: &Release,
        services: &BTreeMap<String, PreviousVersion>,
    ) -> bool {
        if !release.services.keys().eq(services.keys()) {
            return false;
        }

        release.services.iter().zip(services.values()).all(|((name, then), now)| {
            self.effect_with_secrets(ServiceRef { stack, name }, now, then, PreviousSecrets::Failed)
                == Difference::Nothing
        })
    }

    /// Begins to judge a release by the services that its request names, and by those that have yet to prove themselves. A service that is
    /// broken for other reasons does not make every release a bad one.
    fn open_release(&mut self, name: &str, release: &mut Release, occasion: &Occasion<'_>) {
        let services = self.judged_services(name, release, occasion);
        let rolls_back = occasion.options.map_or(release.rolls_back, |options| options.rollback);
        let has_timeout = occasion.options.map_or(release.deadline, |options| options.ready_within_ms).is_some();
        let mut targets = Targets { since: Some(release.index), ..Targets::of_versions(name, services) };
        targets.trial = self.trial_of(release, rolls_back);
        targets.has_ready_limit = self.has_default_ready_limit(has_timeout);

        release.revised_at = None;
        release.is_overdue = false;
        release.result = ReleaseResult::Deploying(Box::new(self.open_request(&Goal::Ready, &targets)));
        if let Some(options) = occasion.options {
            release.rolls_back = options.rollback;
            release.deadline = options.ready_within_ms.map(|ms| self.time.saturating_add(ms));
            if let Some(deadline) = release.deadline {
                self.set_timer(deadline, Timer::Request);
            }
        }
    }

    fn judged_services(&self, stack: &str, release: &Release, occasion: &Occasion<'_>) -> Vec<String> {
        let stack = &self.stacks[stack];
        let mut judged = Vec::new();
        for (name, version) in &release.services {
            let is_tool =
                self.revision(version.revision).has_profile() && (release.index < self.index || release.number == 1);
            let must_prove_itself = release.unproved.contains(name) && !is_tool;
            if stack.is_of_file(name) && (occasion.requested.contains(name) || must_prove_itself) {
                judged.push(name.clone());
            }
        }
        judged
    }

    /// The log index of a release that is judged by the statuses of its answers, too.
    fn trial_of(&self, release: &Release, rolls_back: bool) -> Option<u64> {
        if legacy::ignores_answers(self) {
            return None;
        }

        rolls_back.then_some(release.index)
    }

    /// Without a limit, a release whose container does not get ready would never have a verdict.
    fn has_default_ready_limit(&self, has_timeout: bool) -> bool {
        if legacy::waits_without_limit(self) {
            return false;
        }

        !has_timeout
    }

    /// Judges the releases that have no result, and rolls back those that have asked for it. Returns whether it has rolled one back.
    pub(crate) fn judge_releases(&mut self, entry: &Entry, changes: &mut Changes) -> bool {
        self.restore_verdicts(changes);

        let mut open = Vec::new();
        for (name, releases) in &self.releases {
            if releases.present().is_some_and(|present| present.is_deploying() || present.rolls_back) {
                open.push(name.clone());
            }
        }

        let mut has_rolled_back = false;
        for name in open {
            let Some(mut release) = self.releases.get_mut(&name).and_then(|releases| releases.kept.pop()) else {
                continue;
            };
            if let Some(result) = self.judge_release(&name, &mut release, entry, changes) {
                release.result = result;
                changes.stacks.insert(name.clone());
            }

            let goes_back = release.rolls_back && matches!(release.result, ReleaseResult::Failed(_));
            if !release.is_deploying() {
                release.rolls_back = false;
                release.deadline = None;
            }
            let initiator = if goes_back { release.initiator.clone() } else { String::new() };
            self.releases.entry(name.clone()).or_default().kept.push(release);

            if goes_back && let Some(answer) = self.roll_back_unattended(entry.moment(), &name, changes) {
                let command = Command::RollbackStack { stack: name.clone(), release: None };
                let consequences = &std::mem::take(&mut changes.consequences);
                let occasion = Occasion { consequences, ..Occasion::new(&command, &answer) };
                self.record_release(entry.moment(), &name, &occasion, &initiator);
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
                release.is_overdue = faults.iter().any(|fault| fault.is_overdue);
                Some(ReleaseResult::Failed(faults.into_iter().next().map(|fault| fault.text).unwrap_or_default()))
            }
            Some(RequestResult::Superseded { .. }) => Some(ReleaseResult::Superseded),
            Some(RequestResult::Reached { .. }) if !self.has_untried_service(name, release) => {
                Some(ReleaseResult::Ready)
            }
            _ if is_late => Some(ReleaseResult::Failed("it was not ready in time".to_owned())),
            _ => None,
        }
    }

    /// Whether a service that has yet to prove itself is not started. A request counts that as ready, but no rollback should go there.
    fn has_untried_service(&self, stack: &str, release: &Release) -> bool {
        for name in &release.unproved {
            let Some(version) = release.services.get(name) else { continue };
            let spec = &self.revision(version.revision).spec;
            let service = self.stacks[stack].services.get(name);
            let has_tasks = spec.profiles.is_empty() && !spec.is_scheduled();
            if !has_tasks || service.is_some_and(|service| service.replicas == 0 || service.orphan) {
                continue;
            }

            if self.service_tasks(stack, name).filter(|task| task.is_replica()).all(Task::is_kept_stopped) {
                return true;
            }
        }
        false
    }

    /// Whether the present release of a stack lacks only the uptime of its containers. It then has its result within seconds.
    pub fn is_release_steadying(&self, stack: &str) -> bool {
        let Some(release) = self.releases.get(stack).and_then(Releases::present) else { return false };
        let ReleaseResult::Deploying(open) = &release.result else { return false };
        open.steady_since.is_some()
            && open.targets.trial.is_none()
            && self.stacks.contains_key(stack)
            && !self.has_untried_service(stack, release)
    }

    /// Whether an entry would begin another release of a stack. The entry is applied to a copy of the state.
    pub fn makes_release(&self, stack: &str, entry: &Entry) -> bool {
        let count = |state: &Self| state.releases.get(stack).map_or(0, |releases| releases.count);
        let mut next = self.clone();
        next.review_and_apply(entry).result.is_ok() && count(&next) > count(self)
    }

    /// Before a change of a stack: notes the one-shots of its present release that have completed.
    pub(crate) fn note_completed(&mut self, name: &str) {
        let completed = self.completed_services(name);
        if let Some(present) = self.releases.get_mut(name).and_then(|releases| releases.kept.last_mut()) {
            present.completed.extend(completed.into_iter().filter(|service| present.services.contains_key(service)));
        }
    }

    /// Whether an update has yet to replace a task, and a one-shot had completed for its version. A later migration does not concern it.
    pub(crate) fn is_past_migration(&self, task: &Task, one_shot: &str) -> bool {
        let service = self.stacks.get(&task.stack).and_then(|stack| stack.services.get(&task.service));
        if !task.is_replica() || service.is_none_or(|service| task.generation >= service.generation) {
            return false;
        }
        let Some(releases) = self.releases.get(&task.stack) else { return false };

        let mut completed = releases.kept.iter().filter(|release| release.completed.contains(one_shot));
        completed
            .any(|release| release.services.get(&task.service).is_some_and(|version| version.revision == task.revision))
    }

    /// Keeps what a way back needs of a stack that goes. Without its volumes, only releases with a snapshot are of use.
    pub(crate) fn leave_releases(&mut self, name: &str, has_volumes: bool) {
        let keeps_last = !has_volumes && self.needs_last_restrictions(name);
        let Some(stack) = self.stacks.get(name) else { return };
        let Some(releases) = self.releases.get_mut(name) else { return };

        releases.keeps_last = keeps_last;
        if !stack.services.is_empty() {
            releases.data = stack.data.clone();
            releases.files.clone_from(&stack.files);
        }
        releases.is_reset |= !has_volumes;
        if !has_volumes {
            releases.before_run = None;
        }
        releases.drop_useless();

        let down = self.releases.iter().filter(|(name, _)| !self.stacks.contains_key(*name));
        let mut down: Vec<_> =
            down.map(|(name, releases)| (releases.present().map(|release| release.index), name.clone())).collect();
        down.sort();
        for (_, name) in down.iter().rev().skip(KEPT_DOWN_STACKS) {
            self.releases.remove(name);
        }
        self.releases.retain(|_, releases| !releases.kept.is_empty() || releases.fresh_snapshot.is_some());
    }
}
