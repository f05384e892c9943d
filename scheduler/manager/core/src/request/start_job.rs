//! Starts runs of jobs.

use std::sync::Arc;

use orch_spec::StoredTime;
use orch_spec::id::TaskId;
use orch_spec::schedule::Overlap;

use super::legacy;
use crate::admission::admit::admit;
use crate::admission::bound::Bound;
use crate::admission::origin::Origin;
use crate::answer::{Answer, Changes};
use crate::error::{Missing, Refusal, SpecFault};
use crate::log::command::{Command, StartRun};
use crate::moment::Moment;
use crate::plan;
use crate::settle::Settling;
use crate::settle::job_run;
use crate::state::{JobRun, RevisionId, Service, State};
use crate::task::job;

/// Runs of a job at the same time. With `overlap: allow`, a job that never ends would fill the cluster.
const MAX_ACTIVE_RUNS: usize = 100;

impl State {
    /// Whether any job has a schedule.
    #[must_use]
    pub fn has_scheduled_jobs(&self) -> bool {
        let mut services = self.stacks.values().flat_map(|stack| stack.services.values());
        services.any(|service| !service.orphan && self.revision(service.revision).spec.is_scheduled())
    }

    /// For a restored state: the times up to now may have had runs that it does not know, so none of them is due.
    pub fn skip_schedules(&mut self, now_ms: u64) {
        let services = self.stacks.values_mut().flat_map(|stack| stack.services.values_mut());
        for service in services.filter(|service| service.scheduled_until > 0) {
            service.scheduled_until = service.scheduled_until.max(now_ms);
        }
    }

    /// Starts a run of a job. A scheduled time that had its run, or was skipped, changes nothing.
    pub(crate) fn start_run(
        &mut self,
        moment: Moment,
        command: &Command,
        request: &StartRun,
        bound: Option<&Bound>,
        changes: &mut Changes,
    ) -> Result<Answer, Refusal> {
        let StartRun { stack, job, scheduled_at } = request;
        let Some(overlap) = self.check_run(request, moment.now_ms)? else { return Ok(Answer::default()) };

        let index = self.index;
        if let Some(at) = scheduled_at
            && let Some(record) = self.stacks.get_mut(stack)
        {
            record.changed = index;
            if let Some(service) = record.services.get_mut(job) {
                service.scheduled_until = *at;
            }
            changes.stacks.insert(stack.clone());
        }

        let record = self.stacks.get(stack);
        let active = record.into_iter().flat_map(|record| record.runs(job)).filter(|(_, run)| run.is_active());
        let active: Vec<(String, u64)> = active.map(|(name, run)| (name.clone(), run.number)).collect();
        let overlap = if active.len() < MAX_ACTIVE_RUNS { overlap } else { Overlap::Skip };
        let mut replaced = Vec::new();
        match (overlap, active.first()) {
            (Overlap::Skip, Some((_, number))) if scheduled_at.is_some() => {
                let why = format!("run {number} is still in progress");
                self.event(moment, "job", "skip", &format!("{stack}_{job}"), job, stack, &[("reason", why)]);
                return Ok(Answer::default());
            }
            (Overlap::Skip, Some((_, number))) => {
                return Err(SpecFault::Options(format!("run {number} of job {job} is still in progress")).into());
            }
            (Overlap::Replace, _) => {
                for (name, _) in &active {
                    replaced.extend(self.replace_run(moment, stack, name));
                }
            }
            (Overlap::Allow, _) | (_, None) => {}
        }

        let origin = if scheduled_at.is_some() { Origin::Unattended } else { Origin::Request };
        let bound = if legacy::starts_runs_without_limits(self) { None } else { bound };
        let planned = plan::plan_run_of_job(self, request, &replaced, moment);
        match planned.and_then(|planned| admit(self, origin, bound, &mut changes.verdicts, planned)) {
            Ok((admitted, answer)) => {
                let name = answer.run.clone().unwrap_or_default();
                self.execute(moment, command, admitted, changes);
                let run = self.stacks.get(stack).map_or(0, |record| record.services.get(job).map_or(0, |job| job.runs));
                let attributes = [("run", run.to_string()), ("service", name)];
                self.event(moment, "job", "start", &format!("{stack}_{job}"), job, stack, &attributes);
                Ok(answer)
            }
            // No client reads the refusal of a scheduled run: it becomes the result.
            Err(refusal) if scheduled_at.is_some() => {
                self.record_refused_run(moment, request, &refusal);
                job_run::drop_surplus(self, moment, stack, job, changes);
                let mut settling = Settling::new(self, moment, changes);
                settling.mark_stack(stack);
                settling.run();
                Ok(Answer::default())
            }
            Err(refusal) => Err(refusal),
        }
    }

    /// The overlap policy of a job; `None` = the scheduled time is not due.
    fn check_run(&self, request: &StartRun, now_ms: u64) -> Result<Option<Overlap>, Refusal> {
        let StartRun { stack, job, scheduled_at } = request;
        let Some(record) = self.stacks.get(stack) else { return Err(Missing::Stack(stack.clone()).into()) };
        if record.removing.is_some() {
            return Err(Refusal::Busy { stack: stack.clone() });
        }
        let Some(service) = record.services.get(job) else {
            let stack = stack.clone();
            let has = record.services.keys().cloned().collect();
            return Err(Missing::Service { stack, service: job.clone(), has }.into());
        };
        let spec = &self.revision(service.revision).spec;
        if !job::is_job(self, spec) || service.job(job).is_some() || legacy::has_no_runs(self) {
            return Err(SpecFault::Options(format!("service {job} is not a job")).into());
        }

        let until = self.schedule_clock(service.scheduled_until, |until| self.job_time(until), now_ms);
        let is_due = scheduled_at.is_none_or(|at| spec.is_scheduled() && !service.orphan && at > until);
        Ok(is_due.then(|| spec.overlap()))
    }

    /// A stored time of a job's schedule. The next leader of a cluster may have another clock, and must not repeat a run.
    pub fn job_time(&self, milliseconds: u64) -> StoredTime {
        if self.is_cluster() { StoredTime::of(milliseconds) } else { StoredTime::exact(milliseconds) }
    }

    /// Removes the tasks of a run that another one replaces; its result stays.
    fn replace_run(&mut self, moment: Moment, stack: &str, name: &str) -> Vec<TaskId> {
        let tasks: Vec<TaskId> = self.service_tasks(stack, name).map(|task| task.id.clone()).collect();
        for id in &tasks {
            self.change_task(id, |task| {
                task.retire();
                task.remove_volumes(true);
            });
        }

        let run = self.stacks.get(stack).and_then(|stack| stack.services.get(name)).and_then(|s| s.run.clone());
        if let Some(run) = run {
            let error = "was replaced by the next run".to_owned();
            self.record_run(moment, stack, name, JobRun { finished_at: Some(moment.now_ms), error, ..run });
        }
        tasks
    }

    fn record_refused_run(&mut self, moment: Moment, request: &StartRun, refusal: &Refusal) {
        let StartRun { stack, job, scheduled_at } = request;
        let Some(record) = self.stacks.get_mut(stack) else { return };
        let Some(mut service) = record.services.get(job).cloned() else { return };
        let (name, number) = plan::next_run(record, job);
        if let Some(job) = record.services.get_mut(job) {
            job.runs = number;
        }

        // Each service has specifications of its own, which are dropped with its last task.
        let revision = Arc::clone(self.revision(service.revision));
        self.revision_sequence += 1;
        service.revision = RevisionId(self.revision_sequence);
        self.revisions.insert(service.revision, revision);

        let run = JobRun {
            job: job.clone(),
            number,
            scheduled_at: *scheduled_at,
            started_at: moment.now_ms,
            finished_at: Some(moment.now_ms),
            error: refusal.to_string(),
            ..JobRun::default()
        };
        let service = Service { revision: service.revision, image_id: service.image_id, ..Service::default() };
        if let Some(record) = self.stacks.get_mut(stack) {
            record.services.insert(name.clone(), service);
        }
        self.record_run(moment, stack, &name, run);
    }
}
