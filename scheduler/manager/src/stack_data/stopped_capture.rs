//! A snapshot for which a person has the writers stopped, and started again.

use std::collections::BTreeSet;

use orch_api::clock::now_ms;
use orch_api::control::Goal;
use orch_api::error::ErrorDetail;
use orch_api::snapshot::WorkResult;
use orch_core::{Act, Action, State};
use orch_notice as notice;
use orch_spec::id::TaskId;
use orch_spec::task::{DesiredTask, TaskState};

use super::job::Job;
use super::{Capture, Data, LastSave, Stopped};

impl Data {
    /// `snapshot create --stop`. Only the services that write to the data stop: the others may keep something in memory.
    pub(crate) async fn capture_stopped(&self, job: &Job, capture: Capture<'_>) -> Result<WorkResult, ErrorDetail> {
        let stack = capture.stack;
        // A named snapshot may record an earlier release. The writers are those that run now; a stack that is down has none.
        let present = self.read(|state| state.plan_snapshot(stack, None, now_ms()));
        let writers = present.map(|snapshot| snapshot.writers()).unwrap_or_default();
        let (servers, running) = self.read(|state| {
            let services = state.stacks.get(stack).map(|record| record.services.keys().cloned().collect());
            (ids_of_servers(state, stack, &writers), ids_of_servers(state, stack, &services.unwrap_or_default()))
        });

        let mut warnings = Vec::new();
        for name in self.read(|state| state.running_jobs(stack, &writers)) {
            warnings.push(notice::job_not_stopped(&name));
        }

        let stop = Act::on_tasks(stack, servers, Action::Stop);
        let last_save = if stop.tasks.is_empty() { None } else { Some(LastSave { stop, is_needed: true }) };
        let mut stopped = Stopped::default();
        let captured = self.capture(job, &Capture { last_save, ..capture }, &mut stopped).await;

        let mut started = Ok(());
        if let Some(work) = stopped.work() {
            job.begin("starting containers");
            started = self.start_quieted(work).await.and(self.start_failed_clients(stack, running).await);
        }
        let result = captured?;
        started.map_err(|error| ErrorDetail {
            message: format!("the snapshot is taken, but {}", error.message),
            ..error
        })?;
        Ok(WorkResult { warnings: [result.warnings, warnings].concat(), ..result })
    }

    /// A client may have exited when its server has stopped.
    async fn start_failed_clients(&self, stack: &str, mut tasks: Vec<TaskId>) -> Result<(), ErrorDetail> {
        self.read(|state| {
            tasks.retain(|id| {
                state.tasks.get(id).is_some_and(|task| {
                    let has_failed = task.status.state == TaskState::Exited && task.status.exit_code != Some(0);
                    has_failed && task.desired() == DesiredTask::Running
                })
            });
        });
        if tasks.is_empty() {
            return Ok(());
        }

        let request = self.propose_act(Act::on_tasks(stack, tasks, Action::Start), Some(Goal::Ready)).await?;
        self.await_started(request).await
    }
}

fn ids_of_servers(state: &State, stack: &str, services: &BTreeSet<String>) -> Vec<TaskId> {
    state.servers_of(stack, services).into_iter().map(|task| task.id.clone()).collect()
}
