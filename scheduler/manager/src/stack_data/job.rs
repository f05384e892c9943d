//! Work that outlives its request: its progress, and its result for the client that asks again.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::snapshot::{WorkResult, WorkView};
use orch_spec::id::NodeId;
use parking_lot::Mutex;
use tokio::sync::{OwnedMutexGuard, watch};

use super::Data;
use crate::control::request::{self, Number};
use crate::raft::node::{Leadership, Standing};
use crate::raft::random::random;

/// How long a request waits for the end of a job, and so how often a command shows progress.
const ANSWER_DELAY: Duration = Duration::from_millis(500);
/// How long the result of a job is kept: its client asks again at once, unless it is suspended.
const RESULT_LIFETIME: Duration = Duration::from_secs(120);

/// By node, the bytes that are done and all bytes.
type Amounts = BTreeMap<NodeId, (u64, u64)>;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Job {
    /// Also the id of the folder that it fills.
    pub(crate) id: String,
    stack: String,
    /// The job takes a snapshot that a change of the stack waits for.
    precedes_change: bool,
    /// Shared with a job that waits for this one.
    step: Arc<Mutex<(String, Amounts)>>,
    /// Why a volume of its restore has got no data.
    pub(super) unfilled: Mutex<Option<ErrorDetail>>,
    result: watch::Sender<Option<Result<WorkResult, ErrorDetail>>>,
}

impl Job {
    /// Names what it does from now on.
    pub(super) fn begin(&self, step: impl Into<String>) {
        *self.step.lock() = (step.into(), BTreeMap::new());
    }

    pub(super) fn advance(&self, node: &NodeId, done: u64, total: u64) {
        self.step.lock().1.insert(node.clone(), (done.min(total), total));
    }

    /// Waits a moment for its end.
    pub(crate) async fn view(&self) -> Result<WorkView, ErrorDetail> {
        let _ = tokio::time::timeout(ANSWER_DELAY, self.result.subscribe().wait_for(Option::is_some)).await;
        let result = self.result.borrow().clone().transpose()?;
        Ok(WorkView { result, ..self.progress() })
    }

    fn progress(&self) -> WorkView {
        let (step, nodes) = &*self.step.lock();
        let mut view = WorkView { id: self.id.clone(), step: step.clone(), ..WorkView::default() };
        for (done, total) in nodes.values() {
            view.done = view.done.saturating_add(*done);
            view.total = view.total.saturating_add(*total);
        }
        view
    }
}

/// Keeps the folder of a job from being removed as abandoned.
pub(super) struct Filling {
    data: Data,
    pub(super) job: Arc<Job>,
}

impl Drop for Filling {
    fn drop(&mut self) {
        self.data.0.jobs.lock().remove(&self.job.id);
        self.data.0.job_ended.notify_one();
    }
}

pub(crate) fn interrupted() -> ErrorDetail {
    ErrorDetail::new(ErrorCode::Failed, "the work was interrupted: the agent has restarted, or another manager leads")
        .with_hint("no volume is left half changed; try again")
}

impl Data {
    /// Starts a job, unless one has this id. It ends early when this manager no longer leads.
    pub(crate) fn spawn<F>(&self, id: String, stack: &str, work: impl FnOnce(Self, Arc<Job>) -> F) -> Arc<Job>
    where
        F: Future<Output = Result<WorkResult, ErrorDetail>> + Send + 'static,
    {
        let mut jobs = self.0.jobs.lock();
        if let Some(job) = jobs.get(&id) {
            return job.clone();
        }

        let job = Arc::new(Job { id: id.clone(), stack: stack.to_owned(), ..Job::default() });
        jobs.insert(id, job.clone());

        let work = request::within(Number::new(), request::initiator(), Box::pin(work(self.clone(), job.clone())));
        let mut leadership = self.control().leadership();
        let filling = Filling { data: self.clone(), job: job.clone() };
        tokio::spawn(async move {
            let is_settled = |now: &Leadership| now.is_leader || now.standing == Standing::Quarantined;
            let term = leadership.wait_for(is_settled).await.map(|now| now.term).unwrap_or_default();
            // A snapshot can still be sent from a disk that has failed. Work that needs the log fails at its first entry.
            let control = filling.data.control();
            let has_no_successor = control.is_gone() && control.is_only_manager();

            let result = tokio::select! {
                result = work => result,
                // The client asks the next leader.
                _ = leadership.wait_for(|now| !now.is_leader || now.term != term), if !has_no_successor => Err(ErrorDetail { code: ErrorCode::LeaderChanged, ..interrupted() }),
            };

            let is_final = !result.as_ref().is_err_and(|error| error.code == ErrorCode::LeaderChanged);
            filling.job.result.send_replace(Some(result));
            filling.data.0.job_ended.notify_one();
            if is_final {
                tokio::time::sleep(RESULT_LIFETIME).await;
            }
        });
        job
    }

    /// A job without a client, which ends when it is dropped.
    pub(super) fn fill(&self) -> Filling {
        self.fill_as(Job::default())
    }

    /// The job of a snapshot before a change. The client of `parent`, if there is one, sees its progress.
    pub(super) fn fill_before_change(&self, stack: &str, parent: Option<&Job>) -> Filling {
        let step = parent.map(|parent| parent.step.clone()).unwrap_or_default();
        self.fill_as(Job { stack: stack.to_owned(), precedes_change: true, step, ..Job::default() })
    }

    /// A further folder for a job, whose client sees the progress of both.
    pub(super) fn fill_for(&self, job: &Job) -> Filling {
        self.fill_as(Job { stack: job.stack.clone(), step: job.step.clone(), ..Job::default() })
    }

    fn fill_as(&self, job: Job) -> Filling {
        let job = Arc::new(Job { id: format!("{:016x}", random()), ..job });
        self.0.jobs.lock().insert(job.id.clone(), job.clone());
        Filling { data: self.clone(), job }
    }

    pub(crate) fn progress_before_change(&self, stack: &str) -> Option<WorkView> {
        let jobs = self.0.jobs.lock();
        jobs.values().find(|job| job.precedes_change && job.stack == stack).map(|job| job.progress())
    }

    pub(crate) fn stack_of_job(&self, id: &str) -> Option<String> {
        self.0.jobs.lock().get(id).map(|job| job.stack.clone())
    }

    pub(super) fn is_filling(&self, id: &str) -> bool {
        self.0.jobs.lock().get(id).is_some_and(|job| job.result.borrow().is_none())
    }

    /// Waits until no other snapshot or restore of a stack runs.
    pub(super) async fn turn(&self, job: &Job, stack: &str) -> OwnedMutexGuard<()> {
        job.begin("waiting for other work on the stack");
        shared_lock(&self.0.turns, stack).lock_owned().await
    }

    /// Notes that a restore could not give a volume its data.
    pub(super) fn note_unfilled(&self, id: &str, why: String, hint: &str) {
        tracing::error!(error = why, "a restore is incomplete");
        let why = ErrorDetail::new(ErrorCode::Failed, why).with_hint(hint);
        if let Some(job) = self.0.jobs.lock().get(id) {
            *job.unfilled.lock() = Some(why);
        }
    }
}

/// The lock with this key. It exists as long as someone has it.
pub(super) fn shared_lock<L: Default>(locks: &Mutex<BTreeMap<String, Weak<L>>>, key: &str) -> Arc<L> {
    let mut locks = locks.lock();
    locks.retain(|_, lock| lock.strong_count() > 0);
    let lock = locks.get(key).and_then(Weak::upgrade).unwrap_or_default();
    locks.insert(key.to_owned(), Arc::downgrade(&lock));
    lock
}
