//! The stack as it was in a release, and the rollback to it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use orch_notice as notice;
use orch_spec::task::TaskState;

use super::legacy;
use crate::admission::admit::{Admitted, admit};
use crate::admission::origin::Origin;
use crate::answer::{Answer, Changes};
use crate::error::{Refusal, ReleaseFault};
use crate::log::command::Command;
use crate::moment::Moment;
use crate::plan::{self, Difference, Planned, PreviousSecrets, RollbackScope};
use crate::state::{
    PreviousVersion, Release, ReleaseOrigin, ReleaseResult, Releases, Service, ServiceRef, SnapshotContent, Stack,
    State, Task,
};
use crate::verdict::Verdicts;

impl State {
    /// A stack as it was in a release, with its present settings and numbers of replicas.
    fn stack_in(&self, name: &str, release: Option<&Release>) -> Stack {
        let present = self.stacks.get(name);
        let mut services = BTreeMap::new();
        for (name, version) in release.iter().flat_map(|release| &release.services) {
            let replicas = match present.and_then(|stack| stack.services.get(name)) {
                Some(service) if !self.revision(service.revision).spec.deploy.mode.is_global() => service.replicas,
                _ => self.revision(version.revision).spec.replicas(),
            };
            let PreviousVersion { revision, image_id } = version.clone();
            services.insert(name.clone(), Service { revision, image_id, replicas, ..Service::default() });
        }

        let (data, files) = match (present, self.releases.get(name)) {
            (Some(stack), _) => (stack.data.clone(), stack.files.clone()),
            (None, Some(releases)) => (releases.data.clone(), releases.files.clone()),
            (None, None) => Default::default(),
        };
        Stack { name: name.to_owned(), services, data, files, ..Stack::default() }
    }

    /// A stack that is down, as its last release and its last settings have it.
    pub(crate) fn released_stack(&self, name: &str) -> Option<Stack> {
        if self.stacks.contains_key(name) {
            return None;
        }
        let release = self.releases.get(name).filter(|releases| !releases.is_reset)?.present()?;
        Some(self.stack_in(name, Some(release)))
    }

    /// Whether a stack has no record, or one only for the containers of `run`.
    pub(crate) fn is_stack_down(&self, name: &str) -> bool {
        self.stacks.get(name).is_none_or(|stack| stack.data.is_down && stack.removing.is_none())
    }

    /// A stack that is down and has left volumes, as it was. Its snapshot gives `undo` a version to return to.
    pub(crate) fn stack_before_down(&self, name: &str) -> Option<Stack> {
        if !self.is_stack_down(name) || legacy::has_no_releases(self) {
            return None;
        }
        let release = self.releases.get(name).filter(|releases| !releases.is_reset).and_then(Releases::present);
        let stack = self.stack_in(name, release);
        if self.parts_of(&stack).is_empty() { None } else { Some(stack) }
    }

    /// The specification that belongs to a stack's data. Services that a failed release has not replaced have their last ready version, and
    /// so has a migration that has failed.
    pub(crate) fn serving_content(&self, stack: &Stack) -> SnapshotContent {
        let Some(ready) = self.release_before_failure(&stack.name) else { return self.content_of(stack) };

        let mut serving = stack.clone();
        let mut completed = Vec::new();
        for (name, service) in &mut serving.services {
            let Some(version) = ready.services.get(name) else { continue };
            if self.is_update_held_back(&stack.name, name, service) {
                service.revision = version.revision;
                service.image_id.clone_from(&version.image_id);
                completed.extend(ready.completed.get(name).cloned());
            }
        }

        let mut content = self.content_of(&serving);
        content.completed_jobs.extend(completed);
        content
    }

    /// The last ready release of a stack whose present one has failed.
    fn release_before_failure(&self, stack: &str) -> Option<&Release> {
        let releases = self.releases.get(stack)?;
        if !matches!(releases.present()?.result, ReleaseResult::Failed(_)) {
            return None;
        }

        releases.last_ready().map(|(ready, _)| ready)
    }

    /// Whether no task of a service's new version is ready, and one is still old, is blocked, or is a migration that has failed.
    fn is_update_held_back(&self, stack: &str, name: &str, service: &Service) -> bool {
        let tasks: Vec<&Task> = self.service_tasks(stack, name).filter(|task| !task.one_off).collect();
        if tasks.iter().any(|task| task.generation >= service.generation && task.is_ready()) {
            return false;
        }

        tasks
            .iter()
            .any(|task| task.generation < service.generation || task.is_blocked() || self.is_failed_migration(task))
    }

    /// The last ready release, and the one that is replacing it. `None` also if the stack was down: then no former version serves.
    pub(crate) fn release_in_progress(&self, stack: &Stack) -> Option<(&Release, &Release)> {
        let releases = self.releases.get(&stack.name)?;
        let deploying = releases.present().filter(|release| release.is_deploying())?;
        let (ready, next) = releases.last_ready()?;
        (next.created_at > stack.created_at).then_some((ready, deploying))
    }

    /// What a snapshot that may become a backup records. During a release, a service has its new version only once its update is over,
    /// and no longer on trial: `up --rollback` takes all services back together.
    pub(crate) fn proved_content(&self, stack: &Stack) -> SnapshotContent {
        if legacy::records_unproved_versions(self) {
            return self.serving_content(stack);
        }
        let Some((ready, deploying)) = self.release_in_progress(stack) else { return self.serving_content(stack) };
        // A way back returns to a version that has served.
        if deploying.origin.is_way_back() {
            return self.serving_content(stack);
        }

        let is_on_trial = matches!(&deploying.result, ReleaseResult::Deploying(open) if open.targets.trial.is_some());
        let mut proved = stack.clone();
        let mut completed = Vec::new();
        for (name, service) in stack.services.iter().filter(|(name, _)| deploying.unproved.contains(*name)) {
            let tasks: Vec<_> = self.service_tasks(&stack.name, name).filter(|task| !task.one_off).collect();
            let is_updated = !is_on_trial
                && tasks.iter().all(|task| task.generation >= service.generation && self.has_proved_itself(task))
                && !service.rollout.as_ref().is_some_and(|rollout| rollout.state.is_active());
            match ready.services.get(name) {
                Some(version) if !is_updated || tasks.is_empty() => {
                    let PreviousVersion { revision, image_id } = version.clone();
                    proved.services.insert(name.clone(), Service { revision, image_id, ..service.clone() });
                    completed.extend(ready.completed.get(name).cloned());
                }
                None if !is_updated => {
                    proved.services.remove(name);
                }
                _ => {}
            }
        }

        let mut content = self.content_of(&proved);
        content.completed_jobs.extend(completed);
        content
    }

    /// A migration or a job counts as ready while it runs, and may still fail.
    fn has_proved_itself(&self, task: &Task) -> bool {
        let must_complete = self.is_awaited(task) || self.revision(task.revision).spec.deploy.mode.is_job();
        task.is_ready() && (!must_complete || task.status.state == TaskState::Exited)
    }

    /// While the migration of a release has failed: a job's version in the last ready release, and the services that it need not wait for.
    /// The site serves that release, so its jobs go on.
    pub(crate) fn job_before_failed_migration(&self, stack: &str, job: &str) -> Option<(PreviousVersion, Vec<String>)> {
        let releases = self.releases.get(stack)?;
        if releases.present()?.is_ready() {
            return None;
        }

        let (ready, _) = releases.last_ready()?;
        let version = ready.services.get(job)?;
        let has_failed = self.stack_tasks(stack).any(|task| task.is_replica() && self.is_failed_migration(task));
        if !has_failed || !self.revision(version.revision).spec.is_scheduled() {
            return None;
        }

        let serving = self.stack_tasks(stack).filter(|task| task.still_serves()).map(|task| &task.service);
        Some((version.clone(), ready.completed.iter().chain(serving).cloned().collect()))
    }

    /// The former and the present path of each included folder that has moved since a release.
    pub fn folder_moves(&self, stack: &str) -> Vec<(String, String)> {
        let present = self.present_folders(stack, &BTreeMap::new());
        let mut moves = Vec::new();
        for release in self.releases.get(stack).into_iter().flat_map(|releases| &releases.kept) {
            for (key, old) in &release.folders {
                if let Some(new) = present.get(key)
                    && !present.values().any(|path| path == old)
                {
                    moves.push((old.clone(), new.clone()));
                }
            }
        }
        moves
    }

    /// The specification of a release, with the contents of its secrets, and with its included folders where the stack has them now.
    pub fn content_of_release(&self, name: &str, release: &Release) -> SnapshotContent {
        let mut content = self.content_in(&self.stack_in(name, Some(release)), Some(release));
        let spec = Arc::make_mut(&mut content.spec);
        spec.move_mounts(&self.folder_moves(name));
        let used = release.services.values().flat_map(|version| self.revision(version.revision).networks.keys());
        spec.networks.extend(used.filter_map(|key| Some((key.clone(), release.networks.get(key)?.clone()))));
        content
    }

    /// The plan that gives a stack the specification of a release, and keeps its data.
    pub(crate) fn plan_return(&self, moment: Moment, name: &str, release: &Release) -> Result<Planned, Refusal> {
        self.check_has_volumes(release)?;
        let mut content = self.content_of_release(name, release);

        // Services of profiles are not a part of every `up`, so those that the release lacks or that have ended stay as they are.
        // So do orphans.
        let deployed = self.stacks.get(name).into_iter().flat_map(|stack| &stack.services);
        let tools = deployed.filter(|(_, service)| service.orphan || self.revision(service.revision).has_profile());
        let tools =
            tools.map(|(name, _)| name.clone()).filter(|name| !content.spec.services.contains_key(name)).collect();
        Arc::make_mut(&mut content.spec).inactive_services = tools;

        let stopped = release.services.keys().filter(|service| self.stays_stopped(name, service, release));
        let unstarted: BTreeSet<String> = stopped.chain(&content.failed_tools).cloned().collect();
        let completed = release.completed.clone();
        let secrets = self.secrets_of_rollback(name, release);
        let way_back = RollbackScope::Stack {
            content: &content,
            unstarted: &unstarted,
            completed,
            data: None,
            secrets,
            scope: crate::plan::RestoreScope::default(),
        };

        let mut planned = plan::plan_way_back(self, way_back, moment)?;
        if self.has_run_on_present_data(name, release) {
            plan::skip_shared_steps(self, &mut planned.records);
        }
        Ok(planned)
    }

    /// Whether the migrations of a release have completed on the data that the stack has now. `rollback N` can also lead forward, to a
    /// release that has failed or that a restore has taken back.
    fn has_run_on_present_data(&self, name: &str, release: &Release) -> bool {
        let Some(releases) = self.releases.get(name) else { return false };
        let mut later = releases.kept.iter().filter(|other| other.number > release.number);
        let is_undone = release.is_taken_back && later.any(|other| other.origin == ReleaseOrigin::Restore);
        release.is_ready() && !is_undone && !releases.is_reset
    }

    /// The secrets of the stack file go back if only the contents of files differ: the user can mean nothing else. A repeated rollback
    /// finds that difference too, because the first one has kept the secrets.
    fn secrets_of_rollback(&self, stack: &str, target: &Release) -> PreviousSecrets {
        let Some(present) = self.releases.get(stack).and_then(Releases::present) else {
            return PreviousSecrets::Failed;
        };
        if present.returns_to == Some(target.number) || !present.services.keys().eq(target.services.keys()) {
            return PreviousSecrets::Failed;
        }

        for (now, then) in present.services.values().zip(target.services.values()).filter(|(now, then)| now != then) {
            let now = (&**self.revision(now.revision), now.image_id.as_str());
            if !plan::differ_only_in_files(self, now, (self.revision(then.revision), &then.image_id)) {
                return PreviousSecrets::Failed;
            }
        }
        PreviousSecrets::OfStackFile
    }

    /// Refuses a release whose volume is gone: its `up` would create an empty one.
    fn check_has_volumes(&self, release: &Release) -> Result<(), ReleaseFault> {
        let revisions = release.services.values().map(|version| self.revision(version.revision));
        let mut volumes =
            revisions.filter(|revision| !revision.has_profile()).flat_map(|revision| revision.volumes.values());
        match volumes.find(|name| self.volumes.get(*name).is_none_or(|volume| volume.removing)) {
            Some(volume) => Err(ReleaseFault::VolumeGone { number: release.number, volume: volume.clone() }),
            None => Ok(()),
        }
    }

    /// Whether a user has stopped a service, and a rollback has no reason to start it: it is a tool, or it stays as it is beside others that run.
    fn stays_stopped(&self, stack: &str, service: &String, release: &Release) -> bool {
        let Some(record) = self.stacks.get(stack) else { return false };
        let Some(version) = release.services.get(service) else { return false };

        let mut replicas = self.service_tasks(stack, service).filter(|task| task.is_replica()).peekable();
        let is_stopped = replicas.peek().is_some() && replicas.all(Task::is_kept_stopped);
        let is_needed =
            release.services.values().any(|other| self.revision(other.revision).spec.depends_on.contains_key(service));
        if !is_stopped || is_needed {
            return false;
        }
        if self.revision(version.revision).has_profile() {
            return true;
        }

        let Some(present) = record.services.get(service).map(Service::version) else { return false };
        self.is_left_as_it_is(ServiceRef { stack, name: service }, &present, version, release)
            && !self.is_stopped_as_a_whole(stack)
    }

    /// Whether the rollback to a release, in which a service has the version `target`, changes nothing of that service.
    fn is_left_as_it_is(
        &self,
        service: ServiceRef<'_>,
        present: &PreviousVersion,
        target: &PreviousVersion,
        release: &Release,
    ) -> bool {
        let now = BTreeMap::from([(service.name.to_owned(), present.clone())]);
        let then = BTreeMap::from([(service.name.to_owned(), target.clone())]);
        let is_same = self.differences(&now, &then).is_empty();
        if legacy::stops_at_every_entry(self) || is_same {
            return is_same;
        }

        let secrets = self.secrets_of_rollback(service.stack, release);
        self.effect_with_secrets(service, present, target, secrets) == Difference::Nothing
    }

    /// Whether a stack is as `stop` leaves it: that does not touch one-offs, completed tasks, or tools that have ended.
    fn is_stopped_as_a_whole(&self, stack: &str) -> bool {
        for task in self.stack_tasks(stack) {
            if task.is_kept_stopped() || task.one_off || self.has_completed(task) {
                continue;
            }

            let is_ended_tool = self.revision(task.revision).may_be_tool() && self.prospect(task).has_ended();
            if !is_ended_tool {
                return false;
            }
        }
        true
    }

    /// Rolls a stack back for `up --rollback`. A refusal becomes an event.
    pub(super) fn roll_back_unattended(&mut self, moment: Moment, name: &str, changes: &mut Changes) -> Option<Answer> {
        let planned = self.admit_automatic_rollback(moment, name, &mut changes.verdicts);
        let refusal = planned.as_ref().err().map(|refusal| notice::rollback_refused(&refusal));
        for text in planned.iter().flat_map(|(_, answer)| answer.warnings.clone()).chain(refusal) {
            self.event(moment, "stack", "warning", name, name, name, &[("message", text.into())]);
        }

        let (admitted, answer) = planned.ok()?;
        self.execute(moment, &Command::RollbackStack { stack: name.to_owned(), release: None }, admitted, changes);
        Some(answer)
    }

    fn admit_automatic_rollback(
        &self,
        moment: Moment,
        name: &str,
        verdicts: &mut Verdicts,
    ) -> Result<(Admitted, Answer), Refusal> {
        let planned = self.plan_return(moment, name, self.last_ready_release(name)?)?;
        admit(self, Origin::AutomaticRollback, None, verdicts, planned)
    }
}
