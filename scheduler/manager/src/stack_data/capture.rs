//! The one way to a listed snapshot of a stack, whether a person, a change or a schedule asks for it: quiet the writers, and copy the stores.
//!
//! With a stop, a draft is copied while the writers still run. So a snapshot that cannot be taken costs no restart, and the stop lasts only
//! for what has changed since. The state records both the folders and the stop, so any leader cleans up after a crash.

use orch_api::clock::now_ms;
use orch_api::error::{ErrorCode, ErrorDetail, Reason};
use orch_api::snapshot::WorkResult;
use orch_core::{Act, DataCommand, Naming, SnapshotPart, StackSnapshot};
use orch_notice::{self as notice, Notice};

use super::job::Job;
use super::quiet::Stopped;
use super::take::{CopiedParts, Sharing};
use super::{Data, legacy, refused};
use crate::control::request;

/// What a snapshot is to have.
#[derive(Default)]
pub(crate) struct Capture<'c> {
    pub(crate) stack: &'c str,
    pub(crate) naming: Naming,
    /// The stores that the stack is about to take over. It need not have a record yet.
    pub(crate) adopted: Vec<SnapshotPart>,
    pub(crate) max_pause_ms: Option<u64>,
    pub(crate) last_save: Option<LastSave>,
}

/// The stop of servers before a snapshot. Many save only then.
pub(crate) struct LastSave {
    pub(crate) stop: Act,
    /// The draft is no substitute for a snapshot after the stop.
    pub(crate) is_needed: bool,
}

impl Data {
    /// Takes a snapshot into the folder of the job. `stopped` gets the containers that it has stopped, also if it fails.
    pub(crate) async fn capture(
        &self,
        job: &Job,
        capture: &Capture<'_>,
        stopped: &mut Stopped,
    ) -> Result<WorkResult, ErrorDetail> {
        // The entries are not those of the request: a repeated request takes another snapshot, or none.
        let steps = Box::pin(self.capture_in_turn(job, capture, stopped));
        request::within(request::Number::new(), request::initiator(), steps).await
    }

    async fn capture_in_turn(
        &self,
        job: &Job,
        capture: &Capture<'_>,
        stopped: &mut Stopped,
    ) -> Result<WorkResult, ErrorDetail> {
        let _turn = self.turn(job, capture.stack).await;
        let mut warnings = self.warnings_of_replacement(capture);
        warnings.extend(self.check_hidden_folders(capture.stack, capture.naming.cause).await?);

        if let Some(last_save) = &capture.last_save {
            return self.capture_after_stop(job, capture, last_save, stopped, warnings).await;
        }

        let copied = self.copy_stores(job, capture, capture.naming.clone(), None).await?;
        let snapshot = self.complete(job, capture, copied).await?;
        Ok(self.report(&snapshot, warnings).await)
    }

    async fn capture_after_stop(
        &self,
        job: &Job,
        capture: &Capture<'_>,
        last_save: &LastSave,
        stopped: &mut Stopped,
        mut warnings: Vec<Notice>,
    ) -> Result<WorkResult, ErrorDetail> {
        let of_draft = self.fill_for(job);
        let draft = match self.copy_stores(&of_draft.job, capture, capture.naming.clone(), None).await {
            Ok(draft) => Some(draft),
            // Stopped writers need no pause.
            Err(error) if error.reason == Some(Reason::LongPause) => None,
            Err(error) => return Err(error),
        };

        job.begin("stopping containers");
        warnings.extend(self.stop_writers(last_save.stop.clone(), stopped).await?);

        let name = draft.as_ref().map(|draft| draft.snapshot.name.clone()).or(capture.naming.name.clone());
        let former = draft.as_ref().map(|draft| draft.snapshot.id.as_str());
        let snapshot = match self.copy_stores(job, capture, Naming { name, ..capture.naming.clone() }, former).await {
            Ok(copied) => self.complete(job, capture, copied).await?,
            Err(error) => {
                let Some(draft) = draft.filter(|_| !last_save.is_needed) else { return Err(error) };
                let name = &draft.snapshot.name;
                warnings.push(notice::snapshot_lacks_last_save(&name, &error.message));
                self.complete(&of_draft.job, capture, draft).await?
            }
        };
        Ok(self.report(&snapshot, warnings).await)
    }

    /// Returns a warning for each container that had to be killed.
    async fn stop_writers(&self, stop: Act, stopped: &mut Stopped) -> Result<Vec<Notice>, ErrorDetail> {
        let gives_up = || request::is_abandoned() || !self.control().leadership().borrow().is_leader;
        if gives_up() || !self.stop_into(stop, stopped, gives_up).await? {
            return Err(ErrorDetail::new(ErrorCode::Failed, "the command was interrupted, so nothing was changed"));
        }
        Ok(stopped.warnings_of_kills())
    }

    /// Records the folder of a job, and fills it. `former`: the ID of a snapshot whose unchanged files it shares.
    async fn copy_stores(
        &self,
        job: &Job,
        capture: &Capture<'_>,
        naming: Naming,
        former: Option<&str>,
    ) -> Result<CopiedParts, ErrorDetail> {
        let (id, stack) = (job.id.clone(), capture.stack.to_owned());
        let begin = if capture.adopted.is_empty() {
            DataCommand::Begin { id, stack, naming: Some(naming) }
        } else {
            DataCommand::BeginWithAdopted { id, stack, adopted: capture.adopted.clone() }
        };
        self.propose(begin).await?;

        let sharing = former.map_or(Sharing::WithPrevious, Sharing::With);
        self.copy_parts(job, capture.stack, &capture.adopted, sharing, capture.max_pause_ms).await
    }

    /// Lists a snapshot whose parts the nodes have copied.
    async fn complete(
        &self,
        job: &Job,
        capture: &Capture<'_>,
        CopiedParts { snapshot, sizes, paused_ms }: CopiedParts,
    ) -> Result<StackSnapshot, ErrorDetail> {
        let images = self.identify_further_images(capture.stack, &snapshot.content).await;
        let folders = snapshot.parts.into_iter().filter(|part| part.is_folder());
        let folder_ids = folders.filter_map(|part| Some((part.key, part.data?))).collect();

        let force = capture.naming.force;
        self.propose(DataCommand::Complete { id: job.id.clone(), paused_ms, sizes, folder_ids, images, force }).await?;
        self.record(&job.id)
    }

    async fn report(&self, snapshot: &StackSnapshot, warnings: Vec<Notice>) -> WorkResult {
        WorkResult { snapshots: vec![self.view_with_writes(snapshot).await], warnings, ..WorkResult::default() }
    }

    /// What a capture would do, or why it would be refused.
    pub(crate) async fn plan_capture(&self, capture: &Capture<'_>) -> Result<WorkResult, ErrorDetail> {
        let planned = self.read(|state| {
            state.check_data_access(request::initiator().as_ref(), state.original_of(capture.stack), false)?;
            state.plan_snapshot(capture.stack, Some(&capture.naming), now_ms())
        });
        let snapshot = planned.map_err(refused)?;
        Ok(WorkResult {
            writers: Some(snapshot.writers()),
            can_stop_writers: self.read(legacy::can_stop_writers),
            ..self.report(&snapshot, self.warnings_of_replacement(capture)).await
        })
    }

    fn warnings_of_replacement(&self, Capture { stack, naming, .. }: &Capture<'_>) -> Vec<Notice> {
        let warning = self.read(|state| {
            let other = state.snapshot_named(state.original_of(stack), naming.name.as_ref()?).ok()?;
            state.check_replaceable(stack, other).ok()?
        });
        warning.into_iter().collect()
    }
}
