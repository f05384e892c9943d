//! Where each way back goes. Commands, guards and the holders of images ask here, and read none of the three records themselves.
//!
//! | way back | record | when it is repeated |
//! |---|---|---|
//! | `rollback` | [`Releases`] | stays |
//! | `undo` | [`Releases`] and their snapshots | goes forward again |
//! | `service rollback` | [`Service::history`] | goes further back |
//! | Swarm's rollback | [`ServiceVersion::previous`] | goes forward again, as in Swarm |
//!
//! All four choose by effect, and pass over an entry that is no other version. A way back keeps the present passwords, so a former
//! one is a target only if the update to the new one has failed or is not complete.

use orch_spec::snapshot::Cause;

use super::legacy;
use crate::error::{Missing, Refusal, ReleaseFault};
use crate::moment::Moment;
use crate::plan::{self, Difference, PreviousSecrets};
use crate::state::{
    PreviousVersion, Release, ReleaseOrigin, ReleaseResult, Releases, Revision, Service, ServiceRef, ServiceSettings,
    ServiceVersion, StackSnapshot, State,
};

/// What `undo` returns to.
#[derive(Debug, Clone, Copy)]
pub struct Undo<'s> {
    /// The specification and the data.
    pub snapshot: &'s StackSnapshot,
    /// The release that the stack had then, if it is known.
    pub release: Option<u64>,
}

/// Chooses among former entries, the newest first. `is_proved`: the present entry has become ready.
fn choose<T>(entries: impl Iterator<Item = (T, Difference)>, is_proved: bool) -> Option<T> {
    let mut old_password = None;
    for (entry, difference) in entries {
        match difference {
            Difference::Nothing => {}
            Difference::Passwords if is_proved => old_password = old_password.or(Some(entry)),
            Difference::Passwords | Difference::Version => return Some(entry),
        }
    }
    old_password
}

/// Whether the present release has gone back. A redo has gone forward.
fn has_gone_back(releases: &Releases) -> bool {
    let [.., before, present] = &releases.kept[..] else { return false };
    let is_redo = before.returns_to.is_some() && before.returns_to < present.returns_to;
    present.origin.is_way_back() && !is_redo
}

/// `rollback`.
impl State {
    /// The release of this number, or else the last ready one whose return changes the stack. Right after a way back, that is the release
    /// which it has returned to: a repeated `rollback` goes no further.
    ///
    /// # Errors
    /// When there is none.
    pub fn rollback_target(&self, stack: &str, number: Option<u64>) -> Result<&Release, Refusal> {
        let releases = self.releases_of(stack)?;
        if let Some(number) = number {
            let found = releases.kept.iter().find(|release| release.number == number);
            return found.ok_or_else(|| ReleaseFault::Unknown { stack: stack.to_owned(), number }.into());
        }

        let last = self.last_ready_release(stack)?;
        let Some(present) = releases.present() else { return Ok(last) };
        if legacy::stops_at_every_entry(self) || has_gone_back(releases) {
            return Ok(last);
        }

        let entries = releases.ready_steps().map(|(ready, _)| (ready, self.effect_of_rollback(stack, present, ready)));
        Ok(choose(entries, present.is_ready()).unwrap_or(last))
    }

    /// Where `up --rollback` goes: it takes back the release that has failed, and no other.
    pub(super) fn last_ready_release(&self, stack: &str) -> Result<&Release, Refusal> {
        match self.releases_of(stack)?.last_ready() {
            Some((ready, _)) => Ok(ready),
            None => Err(ReleaseFault::NoneReady { stack: stack.to_owned() }.into()),
        }
    }

    /// How to go further back from a release: the last ready one before it that has another version.
    pub fn release_before(&self, stack: &str, release: &Release) -> Option<&Release> {
        let ready = self.releases.get(stack)?.ready_steps().map(|(ready, _)| ready);
        ready.filter(|ready| ready.number < release.number).find(|ready| {
            !self.differ_only_in_passwords(ready, release)
                && !self.differences(&ready.services, &release.services).is_empty()
        })
    }

    fn releases_of(&self, stack: &str) -> Result<&Releases, Missing> {
        self.releases.get(stack).ok_or_else(|| Missing::Stack(stack.to_owned()))
    }

    /// What the plan of a rollback changes. The present policy, tools and login services stay, so the records do not show that.
    fn effect_of_rollback(&self, stack: &str, present: &Release, target: &Release) -> Difference {
        // The refusal must reach the user, and not lead to an older release.
        let Ok(planned) = self.plan_return(Moment::default(), stack, target) else { return Difference::Version };
        let Some(after) = &planned.records.stack else { return Difference::Version };

        for (name, version) in &present.services {
            let is_deployed = self.stacks.get(stack).is_some_and(|record| record.services.contains_key(name));
            if !after.is_of_file(name) && (is_deployed || !self.revision(version.revision).has_profile()) {
                return Difference::Version;
            }
        }

        let mut effect = Difference::Nothing;
        for (name, service) in after.services.iter().filter(|(name, _)| after.is_of_file(name)) {
            let Some(now) = present.services.get(name) else { return Difference::Version };
            if target.services.get(name) == Some(now) {
                continue;
            }

            let id = service.revision;
            let revision = planned.records.revisions.get(&id).unwrap_or_else(|| self.revision(id));
            let now = (&**self.revision(now.revision), now.image_id.as_str());
            effect = effect.max(plan::difference(self, now, (revision, &service.image_id)));
        }
        effect
    }
}

/// `service rollback`, and Swarm's rollback.
impl State {
    /// The last version in the history of a service whose return changes the service.
    ///
    /// # Errors
    /// When the service is unknown, or has no history.
    pub fn service_rollback_target(&self, stack: &str, name: &str) -> Result<&PreviousVersion, Refusal> {
        let service = self.service_record(stack, name)?;
        let last = service.history.last().ok_or_else(|| no_previous_version(stack, name))?;
        if legacy::stops_at_every_entry(self) {
            return Ok(last);
        }

        let release = self.releases.get(stack).and_then(Releases::present);
        let is_proved = release.is_none_or(|release| release.is_ready() || !release.unproved.contains(name));
        let present = service.version();
        let entries = service
            .history
            .iter()
            .rev()
            .map(|version| (version, self.effect_of_return(ServiceRef { stack, name }, &present, version)));
        Ok(choose(entries, is_proved).unwrap_or(last))
    }

    /// The last release in which a service had this version.
    pub fn release_with(&self, stack: &str, name: &str, version: &PreviousVersion) -> Option<&Release> {
        self.releases.get(stack)?.kept.iter().rfind(|release| release.services.get(name) == Some(version))
    }

    /// What Swarm's rollback of a service returns to.
    ///
    /// # Errors
    /// When the service has no previous settings.
    pub fn previous_settings(&self, stack: &str, name: &str) -> Result<&ServiceSettings, Refusal> {
        let previous = self.service_version(stack, name).and_then(|version| version.previous.as_ref());
        previous.ok_or_else(|| no_previous_version(stack, name).into())
    }

    /// The previous settings of a service that goes from `last` to the settings `new`. As in Swarm, another number of replicas counts.
    pub(super) fn choose_previous(
        &self,
        service: ServiceRef<'_>,
        last: ServiceVersion,
        new: &ServiceSettings,
    ) -> ServiceSettings {
        if legacy::stops_at_every_entry(self) || last.previous.is_none() {
            return last.settings;
        }

        let entries = [&last.settings].into_iter().chain(&last.previous).map(|settings| {
            if settings.replicas != new.replicas {
                return (settings, Difference::Version);
            }
            (settings, self.effect_of_return(service, &new.version(), &settings.version()))
        });
        choose(entries, true).unwrap_or(&last.settings).clone()
    }

    /// What it changes for a service to return from its `present` version to a `target`, which gets the present policy.
    pub(super) fn effect_of_return(
        &self,
        service: ServiceRef<'_>,
        present: &PreviousVersion,
        target: &PreviousVersion,
    ) -> Difference {
        let secrets = PreviousSecrets::of_service(self, service, (self.revision(target.revision), &target.image_id));
        self.effect_with_secrets(service, present, target, secrets)
    }

    /// The same for a way back in which these secrets go back.
    pub(super) fn effect_with_secrets(
        &self,
        service: ServiceRef<'_>,
        present: &PreviousVersion,
        target: &PreviousVersion,
        secrets: PreviousSecrets,
    ) -> Difference {
        if present == target {
            return Difference::Nothing;
        }
        if plan::are_other_images(&present.image_id, &target.image_id) {
            return Difference::Version;
        }

        let mut wanted = Revision::clone(self.revision(target.revision));
        plan::adapt_to_present(self, service, &mut wanted, secrets);
        plan::difference(self, (self.revision(present.revision), &present.image_id), (&wanted, &target.image_id))
    }

    pub(crate) fn service_record(&self, stack: &str, name: &str) -> Result<&Service, Missing> {
        let record = self.stacks.get(stack).ok_or_else(|| Missing::Stack(stack.to_owned()))?;
        record.services.get(name).ok_or_else(|| Missing::Service {
            stack: stack.to_owned(),
            service: name.to_owned(),
            has: record.services.keys().cloned().collect(),
        })
    }
}

fn no_previous_version(stack: &str, name: &str) -> Missing {
    Missing::Version { stack: stack.to_owned(), service: name.to_owned() }
}

/// `undo`.
impl State {
    /// The snapshot that was taken when the stack left its former version. A later restore, or a later change of the replicas or their
    /// anonymous volumes, is taken back first.
    ///
    /// # Errors
    /// When that step has no snapshot, or the last change was a removal or a new password.
    pub fn undo(&self, stack: &str) -> Result<Undo<'_>, Refusal> {
        let releases = self.releases.get(stack);
        self.check_not_removed(stack)?;

        let step = self.last_step(stack, releases)?;
        self.check_not_new_password(releases, step)?;
        Ok(step)
    }

    /// Refuses an `undo` right after a new password. The user may mean the password, or the release before it, whose data can be much older.
    fn check_not_new_password(&self, releases: Option<&Releases>, step: Undo<'_>) -> Result<(), ReleaseFault> {
        if legacy::stops_at_every_entry(self) {
            return Ok(());
        }
        let Some(present) = releases.and_then(Releases::present) else { return Ok(()) };

        let is_new_password = present.origin == ReleaseOrigin::SecretUpdate && present.is_ready();
        let passes_over_it = step.release.is_some_and(|number| number + 1 < present.number);
        if !is_new_password || !passes_over_it {
            return Ok(());
        }

        let snapshot = present.snapshot.as_ref().and_then(|id| self.snapshots.get(id));
        Err(ReleaseFault::Password {
            own: snapshot.map(|snapshot| snapshot.name.clone()),
            earlier: step.snapshot.name.clone(),
        })
    }

    /// The newest snapshot of a stack, without those of restores: a user has discarded their data.
    pub fn newest_data(&self, stack: &str) -> Option<&StackSnapshot> {
        let mut listed = self.listed_snapshots(None);
        listed.retain(|snapshot| {
            snapshot.taker() == stack && !matches!(snapshot.cause, Cause::Restore | Cause::Failover)
        });

        // The log has the order of those that were taken here, whatever the clock said.
        let (imported, own): (Vec<_>, Vec<_>) = listed.into_iter().partition(|snapshot| snapshot.is_imported);
        let newest_own = own.into_iter().max_by_key(|snapshot| snapshot.named);
        imported.into_iter().chain(newest_own).max_by_key(|snapshot| (snapshot.created_at, snapshot.named))
    }

    /// `undo` cannot take back a removal without a snapshot. The step before it has older data than its user expects.
    fn check_not_removed(&self, stack: &str) -> Result<(), ReleaseFault> {
        if legacy::undo_ignores_removals(self) {
            return Ok(());
        }

        let releases = self.releases.get(stack);
        let is_removal_saved = matches!(self.step_before_down(stack, releases), Some((_, 0)));
        if is_removal_saved {
            return Ok(());
        }

        let deployed = self.stacks.get(stack).filter(|record| record.removing.is_none());
        let present = releases.and_then(Releases::present);
        let has_lost_all = deployed.is_none()
            && present.is_none()
            && self.newest_snapshot(stack).is_some()
            && self.volumes.values().all(|volume| volume.stack != stack);
        if has_lost_all || releases.is_some_and(|releases| releases.is_reset) {
            let newest = self.newest_data(stack).map(|snapshot| snapshot.name.clone());
            return Err(ReleaseFault::Reset { stack: stack.to_owned(), newest });
        }

        // A user may take a release down because it has failed, and undo it then.
        if present.is_some_and(|release| matches!(release.result, ReleaseResult::Failed(_))) {
            return Ok(());
        }
        // A `run` has migrated the data since the removal.
        if deployed.is_some()
            && releases.is_some_and(|releases| releases.before_run.is_some() && releases.removed.is_empty())
        {
            return Ok(());
        }

        let has = |name: &String| deployed.is_some_and(|record| record.services.contains_key(name));
        let is_gone = deployed.is_none()
            || present.is_some_and(|release| !release.services.is_empty() && !release.services.keys().any(has));
        let before = self.last_step(stack, releases).ok().filter(|step| step.snapshot.cause == Cause::Up);
        let what = match releases.and_then(|releases| releases.removed.iter().find(|name| !has(name))) {
            _ if is_gone && (present.is_some() || self.newest_snapshot(stack).is_some()) => format!("stack {stack}"),
            Some(service) => format!("service {service}"),
            None => return Ok(()),
        };
        let before = before.map(|step| step.snapshot.name.clone());
        Err(ReleaseFault::Removed { what, release: present.map(|release| release.number), before })
    }

    /// The last step of a stack that `undo` can take back. Reads no deployed service, so a restore can ask after its own plan.
    pub(super) fn last_step(&self, stack: &str, releases: Option<&Releases>) -> Result<Undo<'_>, ReleaseFault> {
        if let Some((snapshot, _)) = self.step_before_down(stack, releases) {
            return Ok(Undo { snapshot, release: None });
        }
        if let Some(snapshot) = self.down_before_restore(stack, releases) {
            return Err(ReleaseFault::NoRedo { stack: stack.to_owned(), snapshot: snapshot.name.clone() });
        }

        let newest = self.undo_snapshots(stack).pop();
        let nothing = || ReleaseFault::NothingToUndo { stack: stack.to_owned() };
        let Some((releases, present)) = releases.and_then(|releases| Some((releases, releases.present()?))) else {
            return Ok(Undo { snapshot: newest.ok_or_else(nothing)?, release: None });
        };

        let later = self.recorded_snapshot(&releases.later_snapshot);
        let of_present = self.recorded_snapshot(&present.snapshot);
        // After `down -v` a redo would bring back the data that its user has left twice.
        if releases.is_reset && later.or(of_present).is_some_and(|snapshot| snapshot.cause == Cause::Restore) {
            return Err(ReleaseFault::Reset { stack: stack.to_owned(), newest: None });
        }
        if let Some(snapshot) = later {
            // The snapshot of an older version was taken before the first release.
            return listed(snapshot, (snapshot.named > present.index).then_some(present.number));
        }

        if let ([.., undone, _], Some(snapshot)) = (&releases.kept[..], of_present)
            && releases.last_undo == present.snapshot
            && matches!(undone.result, ReleaseResult::Failed(_))
        {
            return Err(ReleaseFault::FailedRedo { number: undone.number, snapshot: snapshot.name.clone() });
        }

        let is_restore = of_present.is_some_and(|snapshot| snapshot.cause == Cause::Restore);
        let step = if is_restore { present } else { self.release_to_undo(releases).unwrap_or(present) };
        match self.recorded_snapshot(&step.snapshot) {
            Some(snapshot) => listed(snapshot, (step.number > 1).then_some(step.number - 1)),
            None if step.number == 1 => Err(nothing()),
            None => Err(ReleaseFault::NoSnapshot {
                number: step.number,
                older: newest.map(|snapshot| snapshot.name.clone()),
            }),
        }
    }

    fn recorded_snapshot(&self, id: &Option<String>) -> Option<&StackSnapshot> {
        self.snapshots.get(id.as_ref()?)
    }

    /// The release that has left the last ready version.
    fn release_to_undo<'r>(&self, releases: &'r Releases) -> Option<&'r Release> {
        let (_, last) = releases.last_ready()?;
        match self.step_before_passwords(releases) {
            Some((_, next)) if next.snapshot.is_some() && releases.present()?.is_ready() => Some(next),
            _ => Some(last),
        }
    }

    /// The last ready release that differs from the present one in more than passwords, and the release that followed it.
    ///
    /// `undo` passes over nothing else: any other change may have touched the data, even one that no rollback takes back.
    pub(super) fn step_before_passwords<'r>(&self, releases: &'r Releases) -> Option<(&'r Release, &'r Release)> {
        if legacy::stops_at_every_entry(self) {
            return None;
        }

        let present = releases.present()?;
        for (ready, next) in releases.ready_steps() {
            if !self.differ_only_in_passwords(ready, present) {
                return Some((ready, next));
            }
            // Another version has run on the data since this release, or the step before it is taken back already.
            if !self.differ_only_in_passwords(ready, next) || next.origin.is_way_back() || ready.origin.is_way_back() {
                return None;
            }
        }
        None
    }

    /// Whether the last `undo` of a stack has yet to end.
    pub fn is_undoing(&self, stack: &str) -> bool {
        let Some(Releases { last_undo: Some(id), kept, .. }) = self.releases.get(stack) else { return false };
        self.restores.contains_key(id)
            || kept.last().is_some_and(|release| release.snapshot.as_ref() == Some(id) && release.is_deploying())
    }
}

/// A restore lists its snapshot only when all nodes have collected the former data.
fn listed(snapshot: &StackSnapshot, release: Option<u64>) -> Result<Undo<'_>, ReleaseFault> {
    if !snapshot.is_listed() {
        return Err(ReleaseFault::Incomplete { name: snapshot.name.clone() });
    }
    Ok(Undo { snapshot, release })
}
