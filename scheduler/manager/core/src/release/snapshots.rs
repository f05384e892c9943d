//! The snapshots of releases: which command needs one first, and which of them are kept.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use orch_spec::snapshot::Cause;
use orch_spec::stay_of_removed;

use super::legacy;
use super::occasion::Occasion;
use super::surplus::{KEPT_FOR_UNDO, surplus_ids};
use crate::answer::Answer;
use crate::log::command::{ApplyStack, Command, Entry};
use crate::operation::{Operation, Verb};
use crate::state::{
    CopiedData, Exchange, ReleaseOrigin, Releases, SnapshotPart, Stack, StackData, StackSnapshot, State,
};

/// How long after its end a snapshot counts as that of the next change, milliseconds.
const FRESH_SNAPSHOT_MS: u64 = 30_000;

impl Releases {
    pub(super) fn drop_useless(&mut self) {
        if !self.is_reset {
            return;
        }

        self.kept.retain(|release| release.snapshot.is_some() || self.keeps_last && release.number == self.count);
    }
}

fn has_before_up(data: &StackData) -> bool {
    data.policy.as_ref().is_some_and(|policy| policy.before_up)
}

fn is_run_with_before_up(command: &Command) -> bool {
    matches!(command, Command::RunOneOff(run) if run.spec.as_ref().is_some_and(|spec| spec.snapshot_policy().before_up))
}

/// Whether an `up` has left a stack as the snapshot `before` has it: with the same settings, replicas and anonymous volumes.
fn only_recreates(occasion: &Occasion<'_>, before: &StackSnapshot, stack: &Stack) -> bool {
    let renews_volumes = occasion.options.is_some_and(|options| options.renew_anonymous_volumes)
        && before.parts.iter().any(|part| part.anonymous().is_some());
    let mut replicas = before.content.replicas.iter();
    let has_same_replicas =
        replicas.all(|(name, count)| stack.services.get(name).is_some_and(|service| service.replicas == *count));
    !occasion.changes_settings && !renews_volumes && has_same_replicas
}

/// Those of these snapshots with removed or replaced data that the trash would still keep. So neither a script that repeats `up` and
/// `down -v` nor a search through old snapshots pushes out the real data.
fn unexpired<'s>(spared: &[&'s StackSnapshot], exists: impl Fn(&str) -> bool) -> Vec<&'s StackSnapshot> {
    let now = spared.iter().max_by_key(|snapshot| snapshot.named).map_or(0, |snapshot| snapshot.created_at);
    let end_of = |snapshot: &StackSnapshot| {
        // Without its sources, the snapshot has the only copy of all the older data, too.
        let restore = snapshot.restored.as_ref().filter(|it| it.replaced_sources.iter().all(|id| exists(id)));
        let age_ms = restore.and_then(|restore| restore.replaced_age_ms);
        let age = age_ms.map_or(Duration::MAX, Duration::from_millis);
        let stay = u64::try_from(stay_of_removed(age).as_millis()).unwrap_or(u64::MAX);
        snapshot.kept_until.unwrap_or(snapshot.created_at.saturating_add(stay))
    };
    spared.iter().copied().filter(|snapshot| now < end_of(snapshot)).collect()
}

/// The data that a restore replaces, if earlier restores have copied all of it from snapshots.
#[derive(Default)]
pub(crate) struct Replaced {
    /// For how long containers may have written to it.
    pub(crate) age_ms: u64,
    /// The IDs of those snapshots.
    pub(crate) sources: BTreeSet<String>,
}

/// `None` = some of the data has another origin.
fn origin_of_replaced(
    snapshot: &StackSnapshot,
    copied: &BTreeMap<String, CopiedData>,
    id_of: impl Fn(&SnapshotPart) -> Option<String>,
) -> Option<Replaced> {
    let mut replaced = Replaced::default();
    for part in snapshot.parts.iter().chain(&snapshot.awaited).chain(&snapshot.left_folders) {
        let copy = copied.get(&part.key).filter(|copy| copy.id == id_of(part))?;
        // A clock that was set back says nothing about the age.
        replaced.age_ms = replaced.age_ms.max(snapshot.created_at.checked_sub(copy.at)?);
        replaced.sources.insert(copy.source.clone());
    }
    Some(replaced)
}

/// Takes the snapshots that `is_spared` selects out of the surplus, unless there are too many of one cause: each has the only copy of the
/// data that a restore has replaced, or that `down -v` has removed. `all`: the first to go first. `lasting` selects those that
/// stay in any number.
fn spare_only_copies<'s>(
    all: &mut Vec<&'s StackSnapshot>,
    is_spared: impl Fn(&StackSnapshot) -> bool,
    lasting: impl Fn(&[&'s StackSnapshot]) -> Vec<&'s StackSnapshot>,
) {
    let kept = all.split_off(all.len().saturating_sub(KEPT_FOR_UNDO));

    let mut surplus = BTreeSet::new();
    for cause in [Cause::Restore, Cause::Up] {
        let is_counted = |snapshot: &&&StackSnapshot| snapshot.cause == cause && is_spared(snapshot);
        let count = all.iter().chain(&kept).filter(is_counted).count();
        surplus.extend(
            all.iter().filter(is_counted).take(count.saturating_sub(KEPT_FOR_UNDO)).map(|snapshot| snapshot.id.clone()),
        );
    }

    let spared: Vec<_> = all.iter().chain(&kept).copied().filter(|snapshot| is_spared(snapshot)).collect();
    for snapshot in lasting(&spared) {
        surplus.remove(&snapshot.id);
    }

    all.retain(|snapshot| !is_spared(snapshot) || surplus.contains(&snapshot.id));
    all.extend(kept);
}

impl State {
    /// Whether a snapshot or backup can bring back the data of a stack, and its last release has restrictions that the snapshot may lack.
    pub(super) fn needs_last_restrictions(&self, stack: &str) -> bool {
        if legacy::forgets_restrictions_with_volumes(self) {
            return false;
        }

        let has_snapshot = self.snapshots.values().any(|snapshot| snapshot.is_listed() && snapshot.taker() == stack);
        let has_backup = self.stack_backups.get(stack).is_some_and(|record| !record.newest.is_empty());
        let Some(last) = self.releases.get(stack).and_then(Releases::present) else { return false };

        let mut revisions = last.services.values().map(|version| self.revision(version.revision));
        let is_restricted = last.networks.values().any(|network| network.internal)
            || revisions.any(|revision| {
                revision.limits_egress
                    || revision.routes.iter().any(|route| route.is_restricted())
                    || revision.spec.ports.iter().any(|port| port.host_ip.is_some())
            });
        (has_snapshot || has_backup) && is_restricted
    }

    pub(super) fn is_fresh(&self, snapshot_end: u64) -> bool {
        self.time < snapshot_end.saturating_add(FRESH_SNAPSHOT_MS)
    }

    /// Whether a stack's data was copied a moment ago for its next change.
    pub(crate) fn has_fresh_copy(&self, stack: &str) -> bool {
        let fresh = self.releases.get(stack).and_then(|releases| releases.fresh_snapshot.as_ref());
        let is_copy = |id: &String| self.snapshots.get(id).is_some_and(|snapshot| !snapshot.has_moved_volumes());
        fresh.is_some_and(|(id, end)| self.is_fresh(*end) && is_copy(id))
    }

    /// The stacks that need a snapshot before an entry, each with whether one was taken a moment ago. The entry is applied to a copy of the
    /// state, so any command that makes a release is found.
    pub fn snapshots_before(&self, entry: &Entry) -> Vec<(String, bool)> {
        let request = if let Command::ApplyStack(request) = &entry.command { Some(request) } else { None };
        let origin = Occasion::new(&entry.command, &Answer::default()).origin;
        let may_need = self.may_need_snapshot(request) || is_run_with_before_up(&entry.command);
        if origin == ReleaseOrigin::FailureAction || !may_need {
            return Vec::new();
        }

        let mut next = self.clone();
        let outcome = next.review_and_apply(entry);
        let Ok(answer) = outcome.result else { return Vec::new() };

        let mut due = Vec::new();
        for name in &outcome.changes.stacks {
            if self.needs_snapshot(&next, name, &entry.command, &answer) && self.has_something_to_keep(name) {
                due.push((name.clone(), next.has_used_snapshot(self, name)));
            }
        }
        due
    }

    /// Spares most commands the copy of the state.
    fn may_need_snapshot(&self, request: Option<&ApplyStack>) -> bool {
        if let Some(ApplyStack { options, spec, .. }) = request
            && (options.snapshot || options.renew_anonymous_volumes || spec.snapshot_policy().before_up)
        {
            return true;
        }

        let is_meant = |name: &String| request.is_none_or(|request| request.spec.name == *name);
        if self.stacks.iter().any(|(name, stack)| is_meant(name) && has_before_up(&stack.data)) {
            return true;
        }

        self.releases.iter().filter(|(name, _)| is_meant(name)).any(|(_, releases)| {
            has_before_up(&releases.data)
                || releases.kept.iter().any(|release| release.is_taken_back && release.snapshot.is_some())
        })
    }

    /// Whether a stack needs a snapshot before the command that leads to the state `next`.
    fn needs_snapshot(&self, next: &Self, name: &str, command: &Command, answer: &Answer) -> bool {
        let Some(stack) = next.stacks.get(name) else { return false };
        let releases = self.releases.get(name);
        let count = |releases: Option<&Releases>| releases.map_or(0, |releases| releases.count);
        let is_release =
            count(next.releases.get(name)) > count(releases) || legacy::is_update_without_release(self, command);

        let repeats = releases.into_iter().flat_map(Releases::taken_back_images).any(|(service, image, release)| {
            release.snapshot.is_some()
                && stack.services.get(service).is_some_and(|deployed| deployed.image_id == *image)
        });
        if is_release && repeats {
            return true;
        }

        match command {
            Command::ApplyStack(request) if request.spec.name == name => {
                let plan = &answer.plan;
                let changes_anything = is_release || !plan.is_empty() || !plan.settings.is_empty();
                let has_new_migrations = releases
                    .is_some_and(|releases| !next.changed_migrations(name, releases, &request.options).is_empty());
                let touches_data =
                    is_release || has_new_migrations || plan.unordered().any(|operation| self.may_cost_data(operation));
                request.options.snapshot && changes_anything
                    || has_before_up(&stack.data) && touches_data
                    || request.options.renew_anonymous_volumes && self.renews_protected_data(name, answer)
            }
            Command::RunOneOff(request) if next.is_migrating_run(request, answer) => {
                has_before_up(&stack.data) || is_run_with_before_up(command)
            }
            _ => {
                // Only `up` gives a stack that was down its settings again.
                let data = match releases {
                    Some(releases) if !self.stacks.contains_key(name) => &releases.data,
                    _ => &stack.data,
                };
                is_release && has_before_up(data)
            }
        }
    }

    /// Whether an operation recreates something, or removes a replica that has anonymous volumes.
    fn may_cost_data(&self, operation: &Operation) -> bool {
        let task = operation.task.as_ref().and_then(|id| self.tasks.get(id));
        let has_own_data = task.is_some_and(|task| task.is_replica() && !task.status.anonymous_volumes.is_empty());
        operation.verb == Verb::Recreate || operation.verb == Verb::Remove && has_own_data
    }

    /// Whether the last entry has found a snapshot that was taken for it.
    fn has_used_snapshot(&self, before: &Self, name: &str) -> bool {
        let Some(newest) = before.undo_snapshots(name).pop().filter(|snapshot| snapshot.cause == Cause::Up) else {
            return false;
        };
        if legacy::has_no_releases(self) {
            let end = legacy::end_of_unused_snapshot(before, name, newest);
            return end.is_some_and(|end| self.changed_at() < end.saturating_add(FRESH_SNAPSHOT_MS));
        }

        let fresh = before.releases.get(name).and_then(|releases| releases.fresh_snapshot.as_ref());
        fresh.is_some_and(|(_, end)| self.is_fresh(*end)) && !before.lacks_present_store(newest)
    }

    /// The ID of the snapshot from before an entry. A fresh one counts for one entry only.
    pub(super) fn claim_snapshot(
        &self,
        releases: &mut Releases,
        occasion: &Occasion<'_>,
        is_release: bool,
    ) -> Option<String> {
        if !is_release && occasion.options.is_none() && occasion.restore.is_none() {
            return None;
        }

        let fresh = releases.fresh_snapshot.take();
        if let Some(restore) = occasion.restore {
            return Some(restore.id.clone());
        }

        let (id, end) = fresh?;
        (self.is_fresh(end) || self.has_last_data(releases, &id)).then_some(id)
    }

    /// Whether a snapshot is that of the `down -v` which has emptied a stack. Nothing can have written to the data since, so it does not age.
    fn has_last_data(&self, releases: &Releases, id: &str) -> bool {
        if legacy::has_no_snapshots_of_down(self) {
            return false;
        }

        releases.is_reset && self.snapshots.get(id).is_some_and(StackSnapshot::is_of_down)
    }

    /// Whether `undo` returns to the snapshot of a change that has made no release.
    ///
    /// A recreation is often the first try to repair a bad release. Its snapshot has that release, and must not hide the one before.
    pub(super) fn is_step_for_undo(&self, name: &str, releases: &Releases, occasion: &Occasion<'_>, id: &str) -> bool {
        if occasion.restore.is_some() {
            return true;
        }
        if releases.has_open_way_back() {
            return false;
        }
        if legacy::stops_at_every_entry(self) {
            return true;
        }
        if self.runs_edit(name, releases, occasion, id) || releases.later_snapshot.is_some() && !releases.undoes_edit()
        {
            return true;
        }

        let leads_to_release = self.last_step(name, Some(releases)).is_ok_and(|undo| undo.snapshot.cause == Cause::Up);
        let is_repetition = |snapshot: &StackSnapshot| only_recreates(occasion, snapshot, &self.stacks[name]);
        !leads_to_release || !self.snapshots.get(id).is_some_and(is_repetition)
    }

    /// Whether a stack is deployed, or has left data.
    pub fn has_something_to_keep(&self, name: &str) -> bool {
        self.stacks.contains_key(name) || self.stack_before_down(name).is_some()
    }

    /// The services that had run to completion when a release took this snapshot, so that its data has what they did.
    pub(crate) fn completed_at(&self, snapshot: &StackSnapshot) -> Option<&BTreeSet<String>> {
        let kept = &self.releases.get(&snapshot.taker())?.kept;
        let pair = kept.windows(2).find(|pair| pair[1].snapshot.as_ref() == Some(&snapshot.id))?;
        (pair[0].is_ready() && pair[0].number + 1 == pair[1].number).then_some(&pair[0].completed)
    }

    /// Notes a new snapshot, and returns the IDs of the older ones that go for it.
    pub(crate) fn list_for_undo(&mut self, id: &str, stack: &str) -> Vec<String> {
        if legacy::lets_releases_push_out_restores(self) {
            return legacy::list_for_undo(self, id, stack);
        }

        self.note_fresh_snapshot(id, stack);
        let mut all = self.undo_snapshots_by_need(stack);
        all.retain(|snapshot| !self.stays_for_migration(stack, &snapshot.id));
        let is_spared = |snapshot: &StackSnapshot| self.has_replaced_data(snapshot) || snapshot.is_of_down();
        if legacy::guesses_real_data(self) {
            spare_only_copies(&mut all, is_spared, legacy::likely_real_data);
        } else {
            let exists = |id: &str| self.snapshots.get(id).is_some_and(StackSnapshot::is_listed);
            spare_only_copies(&mut all, is_spared, |spared| unexpired(spared, exists));
        }
        surplus_ids(&all)
    }

    /// See [`origin_of_replaced`]. The snapshot of the restore is not listed yet.
    pub(crate) fn origin_of_replaced_data(&self, snapshot: &StackSnapshot) -> Option<Replaced> {
        if legacy::guesses_real_data(self) {
            return None;
        }
        let stack = self.stacks.get(&snapshot.taker())?;
        origin_of_replaced(snapshot, &stack.copied_data, |part| self.id_of_data(&stack.name, &part.name, &part.node))
    }

    /// Notes where the data of a store comes from that a restore has filled. `source`: the ID of the snapshot, if it is certain.
    pub(crate) fn note_restored_data(&mut self, stack: &str, exchange: &Exchange, source: Option<&str>, now_ms: u64) {
        if legacy::guesses_real_data(self) {
            return;
        }
        let id = self.id_of_data(stack, &exchange.volume, &exchange.node);
        let Some(stack) = self.stacks.get_mut(stack) else { return };

        // A removed volume has moved back, so no snapshot has a copy of its data.
        match source.filter(|_| exchange.removed.is_none()) {
            Some(source) => {
                stack.copied_data.insert(exchange.key.clone(), CopiedData { source: source.to_owned(), id, at: now_ms })
            }
            None => stack.copied_data.remove(&exchange.key),
        };
    }

    /// Whether a snapshot has the data that a restore has replaced. One that brings back removed volumes often replaces none.
    pub fn has_replaced_data(&self, snapshot: &StackSnapshot) -> bool {
        if legacy::counts_restores_without_data(self) {
            return snapshot.cause == Cause::Restore;
        }

        let is_empty = snapshot.parts.is_empty() && snapshot.awaited.is_empty() && snapshot.left_folders.is_empty();
        snapshot.cause == Cause::Restore && !is_empty
    }

    /// Offers a new snapshot to the change that follows it, if it was taken for one.
    pub(crate) fn note_fresh_snapshot(&mut self, id: &str, stack: &str) {
        if self.snapshots.get(id).is_some_and(|snapshot| snapshot.cause == Cause::Up && !snapshot.is_imported) {
            self.releases.entry(stack.to_owned()).or_default().fresh_snapshot = Some((id.to_owned(), self.time));
        }
    }

    /// The snapshots for `undo`, the first to go first: those that a way back needs come last.
    pub(super) fn undo_snapshots_by_need(&self, stack: &str) -> Vec<&StackSnapshot> {
        let mut all = self.undo_snapshots(stack);
        let needed = self.needed_snapshots(stack, &all);
        all.sort_by_key(|snapshot| needed.contains(&snapshot.id));
        all
    }

    /// The snapshots of the last ready release and of the last other version. Also that from before a series of restores, as long as one of
    /// the series is kept.
    fn needed_snapshots<'s>(&'s self, stack: &str, all: &[&'s StackSnapshot]) -> BTreeSet<&'s String> {
        let mut needed = BTreeSet::new();
        if let Some(releases) = self.releases.get(stack) {
            let steps = [releases.last_ready(), releases.first_attempt(), self.step_before_passwords(releases)];
            needed.extend(steps.into_iter().flatten().filter_map(|(_, next)| next.snapshot.as_ref()));
            needed.extend(releases.before_run.as_ref().map(|(_, id)| id));
            needed.extend(releases.before_edit.iter().filter(|_| releases.undoes_edit()));
        }

        let oldest_kept = all.get(..=all.len().saturating_sub(KEPT_FOR_UNDO)).unwrap_or_default();
        let series = oldest_kept.iter().rev().take_while(|snapshot| snapshot.cause == Cause::Restore);
        needed.extend(series.last().map(|snapshot| &snapshot.id));
        needed
    }

    /// Takes a snapshot that goes out of the releases.
    pub(crate) fn forget_snapshot(&mut self, id: &str, stack: &str) {
        let keeps_last = self.needs_last_restrictions(stack);
        let Some(releases) = self.releases.get_mut(stack) else { return };
        releases.keeps_last &= keeps_last;

        for release in &mut releases.kept {
            release.snapshot.take_if(|snapshot| snapshot == id);
        }
        releases.later_snapshot.take_if(|snapshot| snapshot == id);
        releases.fresh_snapshot.take_if(|(snapshot, _)| snapshot == id);
        releases.before_run.take_if(|(_, snapshot)| snapshot == id);
        releases.before_edit.take_if(|snapshot| snapshot == id);
        releases.before_migrations.remove(id);

        releases.drop_useless();
        self.releases.retain(|_, releases| !releases.kept.is_empty() || releases.fresh_snapshot.is_some());
        self.drop_revisions();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::RestoreSummary;

    /// The places of the snapshots that stay, after a `down -v` in each of these minutes, each of data that stays so many minutes.
    fn left_after(downs: &[(u64, u64)]) -> Vec<u64> {
        let mut listed = Vec::new();
        for (named, &(minute, stay)) in (0..).zip(downs) {
            listed.push(StackSnapshot {
                id: named.to_string(),
                name: format!("down-{named}"),
                cause: Cause::Up,
                named,
                created_at: minute * 60_000,
                kept_until: Some((minute + stay) * 60_000),
                ..StackSnapshot::default()
            });
            let mut all = Vec::from_iter(&listed);
            spare_only_copies(&mut all, StackSnapshot::is_of_down, |spared| unexpired(spared, |_| true));
            let surplus = surplus_ids(&all);
            listed.retain(|snapshot| !surplus.contains(&snapshot.id));
        }
        listed.iter().map(|snapshot| snapshot.named).collect()
    }

    #[test]
    fn repeated_down_pushes_out_only_what_the_trash_would_have_erased() {
        let rounds: Vec<_> = (1..=7).map(|round| (round * 10, 5)).collect();
        assert_eq!(left_after(&[&[(0, 5), (0, 900), (0, 5)], &rounds[..]].concat()), [1, 5, 6, 7, 8, 9]);
        assert_eq!(left_after(&[&[(0, 900)], &rounds[..], &[(900, 5)]].concat()), [4, 5, 6, 7, 8]);
        assert_eq!(left_after(&[(0, 5); 7]), [0, 1, 2, 3, 4, 5, 6]);
    }

    /// The same after restores of one volume in these minutes. That at `moving` brings it back from the trash.
    fn left_after_restores(minutes: &[u64], moving: Option<u64>) -> Vec<u64> {
        let mut listed = Vec::new();
        let mut copied = BTreeMap::new();
        for (named, minute) in (0..).zip(minutes) {
            let mut snapshot = StackSnapshot {
                id: named.to_string(),
                cause: Cause::Restore,
                named,
                created_at: minute * 60_000,
                parts: vec![SnapshotPart { key: "data".to_owned(), ..SnapshotPart::default() }],
                ..StackSnapshot::default()
            };
            let replaced_age_ms = origin_of_replaced(&snapshot, &copied, |_| None).map(|replaced| replaced.age_ms);
            snapshot.restored = Some(RestoreSummary { replaced_age_ms, ..RestoreSummary::default() });
            copied.clear();
            if moving != Some(named) {
                copied.insert(
                    "data".to_owned(),
                    CopiedData { source: "good".to_owned(), id: None, at: snapshot.created_at },
                );
            }
            listed.push(snapshot);

            let mut all = Vec::from_iter(&listed);
            spare_only_copies(&mut all, |_| true, |spared| unexpired(spared, |_| true));
            let surplus = surplus_ids(&all);
            listed.retain(|snapshot| !surplus.contains(&snapshot.id));
        }
        listed.iter().map(|snapshot| snapshot.named).collect()
    }

    #[test]
    fn replaced_data_stays_for_as_long_as_it_was_in_use() {
        let search = [0, 900, 910, 920, 930, 940, 950, 960, 970];
        assert_eq!(left_after_restores(&search, None), [0, 1, 4, 5, 6, 7, 8]);

        let after_undo = [0, 1, 10, 20, 30, 40, 50, 60];
        assert_eq!(left_after_restores(&after_undo, Some(0)), [0, 1, 3, 4, 5, 6, 7]);

        let hourly: Vec<u64> = (0..500).map(|hour| hour * 60).collect();
        assert_eq!(left_after_restores(&hourly, None), [495, 496, 497, 498, 499]);
    }

    #[test]
    fn age_is_known_only_for_the_very_data_that_a_restore_has_copied() {
        let copied = BTreeMap::from([(
            "data".to_owned(),
            CopiedData { source: "good".to_owned(), id: Some("a-1".to_owned()), at: 1000 },
        )]);
        let part = |key: &str, id: &str| SnapshotPart {
            key: key.to_owned(),
            data: Some(id.to_owned()),
            ..SnapshotPart::default()
        };
        let age = |parts, awaited, created_at| {
            origin_of_replaced(
                &StackSnapshot { parts, awaited, created_at, ..StackSnapshot::default() },
                &copied,
                |part| part.data.clone(),
            )
            .map(|replaced| replaced.age_ms)
        };

        assert_eq!(age(vec![part("data", "a-1")], vec![], 5000), Some(4000));
        assert_eq!(age(vec![], vec![part("data", "a-1")], 5000), Some(4000), "on a node that is down");
        assert_eq!(age(vec![], vec![part("logs", "b")], 5000), None, "never restored");
        assert_eq!(age(vec![part("data", "c")], vec![], 5000), None, "imported, pinned or recreated since");
        assert_eq!(age(vec![part("data", "a-1")], vec![], 500), None, "the clock was set back");
    }
}
