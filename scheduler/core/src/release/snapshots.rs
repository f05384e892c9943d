//! The snapshots of releases: which command needs one first, and which of them are kept.

use std::collections::BTreeSet;

use orch_spec::snapshot::Cause;

use super::Occasion;
use crate::log::command::{ApplyStack, Command, Entry};
use crate::operation::{Answer, Verb};
use crate::state::{ReleaseOrigin, Releases, StackData, StackSnapshot, State};

/// How long after its end a snapshot counts as that of the next change, milliseconds.
const FRESH_SNAPSHOT_MS: u64 = 30_000;
/// Snapshots that releases and restores have taken of one stack: those that a way back needs, and then the newest.
const KEPT_FOR_UNDO: usize = 5;

impl Releases {
    pub(super) fn drop_useless(&mut self) {
        self.kept.retain(|release| !self.is_reset || release.snapshot.is_some());
    }
}

fn has_before_up(data: &StackData) -> bool {
    data.policy.as_ref().is_some_and(|policy| policy.before_up)
}

impl State {
    pub(super) fn is_fresh(&self, snapshot_end: u64) -> bool {
        self.time < snapshot_end.saturating_add(FRESH_SNAPSHOT_MS)
    }

    /// The stacks that need a snapshot before an entry, each with whether one was taken a moment ago. The entry is applied to a copy of the
    /// state, so any command that makes a release is found.
    pub fn snapshots_before(&self, entry: &Entry) -> Vec<(String, bool)> {
        let request: Option<&ApplyStack> = if let Command::ApplyStack(it) = &entry.command { Some(it) } else { None };
        if Occasion::new(&entry.command, &Answer::default()).origin == ReleaseOrigin::FailureAction {
            return Vec::new();
        }
        let is_asked = request.is_some_and(|it| it.options.snapshot);
        let is_meant = |name: &String| request.is_none_or(|it| it.spec.name == *name);
        let may_repeat = |it: &Releases| it.kept.iter().any(|it| it.is_taken_back && it.snapshot.is_some());
        let may_be_due = is_asked
            || request.is_some_and(|it| it.spec.snapshot_policy().before_up)
            || self.stacks.iter().any(|(name, it)| is_meant(name) && has_before_up(&it.data))
            || self.releases.iter().any(|(name, it)| is_meant(name) && (has_before_up(&it.data) || may_repeat(it)));
        let Some(mut next) = may_be_due.then(|| self.clone()) else { return Vec::new() };
        let outcome = next.apply(self.index + 1, entry);
        let Ok(answer) = outcome.result else { return Vec::new() };
        let is_due = |name: &&String| {
            let (Some(stack), former) = (next.stacks.get(*name), self.releases.get(*name)) else { return false };
            let count = |releases: Option<&Releases>| releases.map_or(0, |it| it.count);
            let is_release = count(next.releases.get(*name)) > count(former)
                || !self.has_releases() && matches!(entry.command, Command::AutoUpdate(_));
            let is_applied = request.is_some_and(|it| it.spec.name == **name);
            let recreates = is_applied && answer.plan.unordered().any(|it| it.verb == Verb::Recreate);
            let repeats = former.into_iter().flat_map(Releases::taken_back_images).any(|(service, image, release)| {
                release.snapshot.is_some() && stack.services.get(service).is_some_and(|it| it.image_id == *image)
            });
            // Only `up` gives a stack that was down its settings again.
            let kept = former.filter(|_| !is_applied && !self.stacks.contains_key(*name)).map(|it| &it.data);
            let is_wanted = (is_release || recreates) && has_before_up(kept.unwrap_or(&stack.data))
                || is_release && repeats
                || is_asked
                    && is_applied
                    && (is_release || !answer.plan.is_empty() || !answer.plan.settings.is_empty());
            is_wanted && self.has_something_to_keep(name)
        };
        outcome
            .changes
            .stacks
            .iter()
            .filter(is_due)
            .map(|name| (name.clone(), next.has_used_snapshot(self, name)))
            .collect()
    }

    /// Whether the last entry has found a snapshot that was taken for it.
    fn has_used_snapshot(&self, before: &Self, name: &str) -> bool {
        let Some(newest) = before.undo_snapshots(name).pop().filter(|it| it.cause == Cause::Up) else { return false };
        if self.has_releases() {
            let fresh = before.releases.get(name).and_then(|it| it.fresh_snapshot.as_ref());
            return fresh.is_some_and(|(_, end)| self.is_fresh(*end));
        }
        let listed = before.events.since(newest.named).find(|event| event.id == newest.id);
        before.stacks.get(name).is_some_and(|stack| newest.named > stack.changed)
            && listed.is_some_and(|event| self.changed_at() < event.time.saturating_add(FRESH_SNAPSHOT_MS))
    }

    fn has_something_to_keep(&self, name: &str) -> bool {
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
        if self.has_releases() && self.snapshots.get(id).is_some_and(|it| it.cause == Cause::Up && !it.is_imported) {
            self.releases.entry(stack.to_owned()).or_default().fresh_snapshot = Some((id.to_owned(), self.time));
        }
        let mut all = self.undo_snapshots(stack);
        let needed = if self.has_releases() { self.needed_snapshots(stack, &all) } else { BTreeSet::new() };
        // Without releases: retries of a failed upgrade must not push out the version before it.
        if let [oldest, next, later @ ..] = &all[..]
            && !self.has_releases()
            && !oldest.content.is_same_version(&next.content)
            && later.iter().chain([next]).all(|it| it.cause == Cause::Up && it.content.is_same_version(&next.content))
        {
            all.swap(0, 1);
        }
        all.sort_by_key(|it| needed.contains(&it.id));
        all.into_iter().rev().skip(KEPT_FOR_UNDO).map(|it| it.id.clone()).collect()
    }

    /// The snapshots of the last ready release, and that from before a series of restores, as long as one of the series is kept.
    fn needed_snapshots<'s>(&'s self, stack: &str, all: &[&'s StackSnapshot]) -> BTreeSet<&'s String> {
        let steps =
            self.releases.get(stack).into_iter().flat_map(|it| it.last_ready().into_iter().chain(it.first_attempt()));
        let left = steps.filter_map(|(_, next)| next.snapshot.as_ref());
        let oldest_kept = all.get(..=all.len().saturating_sub(KEPT_FOR_UNDO)).unwrap_or_default();
        let series = oldest_kept.iter().rev().take_while(|it| it.cause == Cause::Restore);
        left.chain(series.last().map(|it| &it.id)).collect()
    }

    /// Takes a snapshot that goes out of the releases.
    pub(crate) fn forget_snapshot(&mut self, id: &str, stack: &str) {
        let Some(releases) = self.releases.get_mut(stack) else { return };
        let of_releases = releases.kept.iter_mut().map(|release| &mut release.snapshot);
        of_releases.chain([&mut releases.later_snapshot]).for_each(|own| drop(own.take_if(|own| own == id)));
        releases.fresh_snapshot.take_if(|(own, _)| own == id);
        releases.drop_useless();
        self.releases.retain(|_, releases| !releases.kept.is_empty() || releases.fresh_snapshot.is_some());
        self.drop_revisions();
    }
}
