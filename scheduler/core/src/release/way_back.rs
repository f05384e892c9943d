//! `rollback` and `undo`: where each goes, and the plan of a rollback.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use orch_spec::snapshot::Cause;

use crate::error::{Missing, Refusal, ReleaseFault};
use crate::guards::admit::{Admitted, Origin, admit};
use crate::guards::rights::Bound;
use crate::log::command::{ApplyStack, Command, UpOptions};
use crate::operation::{Answer, Changes, Moment};
use crate::plan::{self, Restored};
use crate::state::{
    Former, Initiator, Release, ReleaseResult, Releases, Service, SnapshotContent, Stack, StackSnapshot, State, Task,
};

/// What `undo` returns to.
#[derive(Debug, Clone, Copy)]
pub struct Undo<'s> {
    /// The specification and the data.
    pub snapshot: &'s StackSnapshot,
    /// The release that the stack had then, if it is known.
    pub release: Option<u64>,
}

impl State {
    /// The release of this number, or the last ready one before the present one.
    ///
    /// # Errors
    /// When there is none.
    pub fn rollback_target(&self, stack: &str, number: Option<u64>) -> Result<&Release, Refusal> {
        let releases = self.releases.get(stack).ok_or_else(|| Missing::Stack(stack.to_owned()))?;
        let stack = stack.to_owned();
        Ok(match number {
            Some(number) => {
                releases.kept.iter().find(|it| it.number == number).ok_or(ReleaseFault::Unknown { stack, number })?
            }
            None => releases.last_ready().ok_or(ReleaseFault::NoneReady { stack })?.0,
        })
    }

    /// The snapshot that was taken when the last ready release was left. A restore that came later is taken back first.
    ///
    /// # Errors
    /// When that step has no snapshot.
    pub fn undo(&self, stack: &str) -> Result<Undo<'_>, Refusal> {
        let newest = self.undo_snapshots(stack).pop();
        let nothing = || ReleaseFault::NothingToUndo { stack: stack.to_owned() };
        let Some((releases, present)) = self.releases.get(stack).and_then(|it| Some((it, it.present()?))) else {
            return Ok(Undo { snapshot: newest.ok_or_else(nothing)?, release: None });
        };
        let recorded = |id: &Option<String>| self.snapshots.get(id.as_ref()?);
        // After `down -v` a redo would bring back the data that its user has left twice.
        let last = recorded(&releases.later_snapshot).or(recorded(&present.snapshot));
        if releases.is_reset && last.is_some_and(|it| it.cause == Cause::Restore) {
            return Err(ReleaseFault::Reset { stack: stack.to_owned() }.into());
        }
        if let Some(snapshot) = recorded(&releases.later_snapshot) {
            // One of an older version was taken before the first release.
            let release = Some(present.number).filter(|_| snapshot.named > present.index);
            return listed(snapshot, release);
        }
        let is_restore = recorded(&present.snapshot).is_some_and(|it| it.cause == Cause::Restore);
        if let ([.., undone, _], Some(snapshot)) = (&releases.kept[..], recorded(&present.snapshot))
            && releases.last_undo == present.snapshot
            && matches!(undone.result, ReleaseResult::Failed(_))
        {
            return Err(ReleaseFault::FailedRedo { number: undone.number, snapshot: snapshot.name.clone() }.into());
        }
        let step = releases.last_ready().filter(|_| !is_restore).map_or(present, |(_, next)| next);
        if let Some(snapshot) = recorded(&step.snapshot) {
            return listed(snapshot, Some(step.number - 1).filter(|number| *number > 0));
        }
        let (number, older) = (step.number, newest.map(|it| it.name.clone()));
        Err(if number == 1 { nothing() } else { ReleaseFault::NoSnapshot { number, older } }.into())
    }

    /// Whether the last `undo` of a stack has yet to end.
    pub fn is_undoing(&self, stack: &str) -> bool {
        let Some(Releases { last_undo: Some(id), kept, .. }) = self.releases.get(stack) else { return false };
        self.restores.contains_key(id)
            || kept.last().is_some_and(|it| it.snapshot.as_ref() == Some(id) && it.is_deploying())
    }

    /// A stack as it was in a release, with its present settings and numbers of replicas.
    fn stack_in(&self, name: &str, release: Option<&Release>) -> Stack {
        let present = self.stacks.get(name);
        let services = release.iter().flat_map(|it| &it.services).map(|(name, version)| {
            let spec = &self.revision(version.revision).spec;
            let is_comparable = |it: &&Service| !self.revision(it.revision).spec.deploy.mode.is_global();
            let replicas = present
                .and_then(|it| it.services.get(name))
                .filter(is_comparable)
                .map_or(spec.replicas(), |it| it.replicas);
            let (revision, image_id) = (version.revision, version.image_id.clone());
            (name.clone(), Service { revision, image_id, replicas, ..Service::default() })
        });
        let data =
            present.map(|it| &it.data).or(self.releases.get(name).map(|it| &it.data)).cloned().unwrap_or_default();
        let files =
            present.map(|it| &it.files).or(self.releases.get(name).map(|it| &it.files)).cloned().unwrap_or_default();
        Stack { name: name.to_owned(), services: services.collect(), data, files, ..Stack::default() }
    }

    /// A stack that is down, as its last release and its last settings have it.
    pub(crate) fn released_stack(&self, name: &str) -> Option<Stack> {
        let release = self.releases.get(name).filter(|it| !it.is_reset)?.present()?;
        (!self.stacks.contains_key(name)).then(|| self.stack_in(name, Some(release)))
    }

    /// A stack that is down and has left volumes, as it was. Its snapshot gives `undo` a version to return to.
    pub(crate) fn stack_before_down(&self, name: &str) -> Option<Stack> {
        let release = self.releases.get(name).filter(|it| !it.is_reset).and_then(Releases::present);
        let stack = (self.has_releases() && !self.stacks.contains_key(name)).then(|| self.stack_in(name, release))?;
        (!self.parts_of(&stack).is_empty()).then_some(stack)
    }

    /// The specification that belongs to a stack's data. Services that a failed release has not replaced have their last ready version, and
    /// so has a migration that has failed.
    pub(crate) fn serving_content(&self, stack: &Stack) -> SnapshotContent {
        let has_failed = |it: &&Releases| it.present().is_some_and(|it| matches!(it.result, ReleaseResult::Failed(_)));
        let Some((ready, _)) = self.releases.get(&stack.name).filter(has_failed).and_then(Releases::last_ready) else {
            return self.content_of(stack);
        };
        let (mut serving, mut completed) = (stack.clone(), Vec::new());
        for (name, service) in &mut serving.services {
            let tasks = || self.service_tasks(&stack.name, name).filter(|task| !task.one_off);
            let is_held_back = |task: &Task| {
                task.generation < service.generation || !task.blocked.is_empty() || self.is_failed_migration(task)
            };
            let is_updated = tasks().any(|task| task.generation >= service.generation && task.is_ready());
            if let Some(version) = ready.services.get(name).filter(|_| tasks().any(is_held_back) && !is_updated) {
                (service.revision, service.image_id) = (version.revision, version.image_id.clone());
                completed.extend(ready.completed.get(name).cloned());
            }
        }
        let mut content = self.content_of(&serving);
        content.completed_jobs.extend(completed);
        content
    }

    /// While the migration of a release has failed: a job's version in the last ready release, and the services that it need not wait for.
    /// The site serves that release, so its jobs go on.
    pub(crate) fn job_before_failed_migration(&self, stack: &str, job: &str) -> Option<(Former, Vec<String>)> {
        let is_unproved = |it: &&Releases| it.present().is_some_and(|it| !it.is_ready());
        let (ready, _) = self.releases.get(stack).filter(is_unproved)?.last_ready()?;
        let has_failed = self.stack_tasks(stack).any(|task| task.is_replica() && self.is_failed_migration(task));
        let is_scheduled = |it: &&Former| has_failed && self.revision(it.revision).spec.is_scheduled();
        let version = ready.services.get(job).filter(is_scheduled)?;
        let serving = self.stack_tasks(stack).filter(|task| task.still_serves()).map(|task| &task.service);
        Some((version.clone(), ready.completed.iter().chain(serving).cloned().collect()))
    }

    /// The former and the present path of each included folder that has moved since a release.
    pub fn folder_moves(&self, stack: &str) -> Vec<(String, String)> {
        let present = self.present_folders(stack, &BTreeMap::new());
        let former = self.releases.get(stack).into_iter().flat_map(|it| &it.kept).flat_map(|it| &it.folders);
        let moved = former.filter(|(_, path)| !present.values().any(|it| it == *path));
        moved.filter_map(|(key, path)| Some((path.clone(), present.get(key)?.clone()))).collect()
    }

    /// The specification of a release, with the contents of its secrets, and with its included folders where the stack has them now.
    pub fn content_of_release(&self, name: &str, release: &Release) -> SnapshotContent {
        let mut content = self.content_in(&self.stack_in(name, Some(release)), Some(release));
        let spec = Arc::make_mut(&mut content.spec);
        spec.move_mounts(&self.folder_moves(name));
        let used = release.services.values().flat_map(|it| self.revision(it.revision).networks.keys());
        spec.networks.extend(used.filter_map(|key| Some((key.clone(), release.networks.get(key)?.clone()))));
        content
    }

    /// The plan of a rollback by this initiator.
    ///
    /// # Errors
    /// Why it is refused.
    pub fn plan_rollback(
        &self,
        initiator: Option<&Initiator>,
        stack: &str,
        number: Option<u64>,
    ) -> Result<Answer, Refusal> {
        let bound = self.bound(initiator)?;
        bound.iter().try_for_each(|bound| bound.check_release(self, stack))?;
        Ok(self.admit_rollback(Moment::default(), (stack, number), Origin::Rollback, bound.as_ref())?.1)
    }

    /// A rollback is an `up` of the release's specification, with the present policy.
    pub(crate) fn admit_rollback(
        &self,
        moment: Moment,
        (name, number): (&str, Option<u64>),
        origin: Origin,
        bound: Option<&Bound>,
    ) -> Result<(Admitted, Answer), Refusal> {
        let release = self.rollback_target(name, number)?;
        for version in release.services.values() {
            let revision = self.revision(version.revision);
            // The `up` would create an empty one.
            let is_gone = |volume: &&String| self.volumes.get(*volume).is_none_or(|it| it.removing);
            if let Some(volume) = revision.volumes.values().find(is_gone).filter(|_| !revision.has_profile()) {
                return Err(ReleaseFault::VolumeGone { number: release.number, volume: volume.clone() }.into());
            }
        }
        let mut content = self.content_of_release(name, release);
        // Services of profiles are not a part of every `up`, so those that the release lacks or that have ended stay as they are.
        // So do orphans.
        let deployed = self.stacks.get(name).into_iter().flat_map(|it| &it.services);
        let tools = deployed.filter(|(_, it)| it.orphan || self.revision(it.revision).has_profile());
        let tools =
            tools.map(|(name, _)| name.clone()).filter(|name| !content.spec.services.contains_key(name)).collect();
        Arc::make_mut(&mut content.spec).inactive_services = tools;
        let stopped = release.services.keys().filter(|service| self.stays_stopped(name, service, release));
        let unstarted = stopped.cloned().chain(content.failed_tools).collect();
        let options = UpOptions { remove_orphans: true, scale: content.replicas, ..UpOptions::default() };
        let request = ApplyStack { spec: content.spec, files: content.files, options, images: BTreeMap::new() };
        let restored = Restored {
            images: &content.images,
            unstarted: &unstarted,
            completed: release.completed.clone(),
            keys: BTreeSet::new(),
            replaces_data: false,
        };
        admit(self, origin, bound, plan::plan_up_or_restore(self, &request, Some(&restored), moment)?)
    }

    /// Whether a user has stopped a service, and a rollback has no reason to start it: it is a tool, or it stays as it is beside others that run.
    fn stays_stopped(&self, stack: &str, service: &String, release: &Release) -> bool {
        let (Some(record), Some(version)) = (self.stacks.get(stack), release.services.get(service)) else {
            return false;
        };
        let mut own = self.service_tasks(stack, service).filter(|task| task.is_replica()).peekable();
        let is_stopped = own.peek().is_some() && own.all(Task::is_kept_stopped);
        let is_same = || {
            let one = |version: Former| [(service.clone(), version)].into();
            record
                .services
                .get(service)
                .is_some_and(|it| self.differences(&one(it.version()), &one(version.clone())).is_empty())
        };
        let is_needed =
            release.services.values().any(|it| self.revision(it.revision).spec.depends_on.contains_key(service));
        let is_tool = self.revision(version.revision).has_profile();
        // `stop` leaves these as they are.
        let is_over = |task: &Task| {
            self.has_completed(task) || self.revision(task.revision).may_be_tool() && self.prospect(task).has_ended()
        };
        let is_stack_stopped = || self.stack_tasks(stack).all(|it| it.is_kept_stopped() || it.one_off || is_over(it));
        is_stopped && !is_needed && (is_tool || is_same() && !is_stack_stopped())
    }

    /// Rolls a stack back for `up --rollback`. A refusal becomes an event.
    pub(super) fn roll_back_unattended(&mut self, moment: Moment, name: &str, changes: &mut Changes) -> Option<Answer> {
        let planned = self.admit_rollback(moment, (name, None), Origin::AutomaticRollback, None);
        let refusal = planned.as_ref().err().map(|refusal| format!("no rollback: {refusal}"));
        for text in planned.iter().flat_map(|(_, answer)| answer.warnings.clone()).chain(refusal) {
            self.event(moment, "stack", "warning", name, name, name, &[("message", text)]);
        }
        let (admitted, answer) = planned.ok()?;
        self.execute(moment, &Command::RollbackStack { stack: name.to_owned(), release: None }, admitted, changes);
        Some(answer)
    }
}

/// A restore lists its snapshot only when all nodes have collected the former data.
fn listed(snapshot: &StackSnapshot, release: Option<u64>) -> Result<Undo<'_>, Refusal> {
    let incomplete = || ReleaseFault::Incomplete { name: snapshot.name.clone() }.into();
    snapshot.is_listed().then_some(Undo { snapshot, release }).ok_or_else(incomplete)
}
