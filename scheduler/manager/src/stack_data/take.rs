//! Takes a snapshot on all nodes of a stack at one instant: no node goes on before all have frozen their containers.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use orch_api::clock::now_ms;
use orch_api::error::ErrorDetail;
use orch_api::snapshot::step::{Step, Taken, TakenVolume};
use orch_core::stack_data::Sizes;
use orch_core::{CopiedFiles, DataCommand, DataFault, Refusal, SnapshotPart, StackSnapshot};
use orch_spec::id::NodeId;
use orch_spec::snapshot::{Cause, DEFAULT_MAX_PAUSE_MS};

use super::job::{Job, interrupted};
use super::{Data, refused};

/// What the nodes have copied into the folder of a job.
pub(super) struct CopiedParts {
    pub(super) snapshot: StackSnapshot,
    pub(super) sizes: Sizes,
    /// The longest pause of a node.
    pub(super) paused_ms: u64,
}

/// The snapshot whose unchanged files a new one shares.
#[derive(Clone, Copy)]
pub(super) enum Sharing<'i> {
    /// Containers are to write to the files.
    None,
    WithPrevious,
    With(&'i str),
}

/// The answers of the nodes to their `Take`.
pub(super) struct TakenAtOnce {
    /// The time before the first freeze, milliseconds since the epoch.
    pub(super) at: u64,
    /// The same by the clock of the log.
    pub(super) log_time: u64,
    pub(super) answers: Vec<Taken>,
}

impl Data {
    pub(super) fn record(&self, id: &str) -> Result<StackSnapshot, ErrorDetail> {
        self.read(|state| state.snapshots.get(id).cloned()).ok_or_else(interrupted)
    }

    /// Copies the stores of a running stack into the folder of the job, for `up --from now`.
    pub(super) async fn take_for_copy(&self, job: &Job, stack: &str) -> Result<CopiedParts, ErrorDetail> {
        self.propose(DataCommand::Begin { id: job.id.clone(), stack: stack.to_owned(), naming: None }).await?;
        self.copy_parts(job, stack, &[], Sharing::None, None).await
    }

    /// Copies the parts that the record of the job names.
    pub(super) async fn copy_parts(
        &self,
        job: &Job,
        stack: &str,
        adopted: &[SnapshotPart],
        sharing: Sharing<'_>,
        max_pause_ms: Option<u64>,
    ) -> Result<CopiedParts, ErrorDetail> {
        let mut snapshot = self.record(&job.id)?;
        let max_pause_ms =
            max_pause_ms.or(snapshot.content.spec.snapshot_policy().max_pause_ms).unwrap_or(DEFAULT_MAX_PAUSE_MS);

        let mut volumes: BTreeMap<NodeId, Vec<TakenVolume>> = BTreeMap::new();
        for part in &snapshot.parts {
            let volume =
                TakenVolume { key: part.key.clone(), volume: part.name.clone(), is_optional: part.data.is_none() };
            volumes.entry(part.node.clone()).or_default().push(volume);
        }

        let mut steps = Vec::new();
        for (node, volumes) in volumes {
            let former = match sharing {
                Sharing::None => None,
                Sharing::WithPrevious => self.previous_snapshot(&snapshot, &node),
                Sharing::With(id) => Some(id.to_owned()),
            };
            steps.push((node, Step::Take { id: job.id.clone(), volumes, former, is_standing: false, max_pause_ms }));
        }

        job.begin("copying volumes");
        let taken =
            self.take_on(job, &job.id, steps, || self.check_unchanged(stack, &snapshot, adopted)).await?.answers;

        let mut sizes = Sizes::new();
        for (key, &(files, bytes)) in taken.iter().flat_map(|answer| &answer.sizes) {
            sizes.insert(key.clone(), CopiedFiles { files, bytes });
        }
        let paused_ms = taken.iter().map(|answer| answer.paused_ms).max().unwrap_or(0);
        for part in snapshot.parts.iter_mut().filter(|part| part.is_folder()) {
            part.data = taken.iter().find_map(|answer| answer.folder_ids.get(&part.key)).cloned();
        }
        Ok(CopiedParts { snapshot, sizes, paused_ms })
    }

    fn check_unchanged(
        &self,
        stack: &str,
        snapshot: &StackSnapshot,
        adopted: &[SnapshotPart],
    ) -> Result<(), ErrorDetail> {
        if self.read(|state| state.is_as_recorded(snapshot, adopted)) {
            return Ok(());
        }
        Err(refused(Refusal::from(DataFault::Changed { what: format!("stack {stack}") })))
    }

    /// The newest snapshot that a node has copied from the same volumes.
    fn previous_snapshot(&self, snapshot: &StackSnapshot, node: &NodeId) -> Option<String> {
        self.read(|state| {
            let listed = state.listed_snapshots(Some(&snapshot.stack)).into_iter();
            let mut copied = listed.filter(|earlier| !matches!(earlier.cause, Cause::Restore | Cause::Failover));
            let previous = copied.rfind(|earlier| earlier.copy == snapshot.copy && earlier.nodes.contains(node))?;
            Some(previous.id.clone())
        })
    }

    /// Runs a `Take` on each node. `check` runs while all are frozen.
    pub(super) async fn take_on(
        &self,
        job: &Job,
        id: &str,
        steps: Vec<(NodeId, Step)>,
        check: impl FnOnce() -> Result<(), ErrorDetail>,
    ) -> Result<TakenAtOnce, ErrorDetail> {
        let mut running = try_join_all(steps.iter().map(|(node, step)| self.start_step(node, step))).await?;
        let go_on = &Step::Continue { id: id.to_owned() };
        let resume = || try_join_all(steps.iter().map(|(node, _)| self.step::<()>(job, node, go_on)));

        try_join_all(running.iter_mut().map(|step| step.next(job))).await?;
        let at = now_ms();
        let log_time = self.control().log_time();
        resume().await?;

        try_join_all(running.iter_mut().map(|step| step.next(job))).await?;
        check()?;
        resume().await?;

        job.begin("writing to the disk");
        let answers = try_join_all(running.iter_mut().map(|step| step.finish(job))).await?;
        Ok(TakenAtOnce { at, log_time, answers })
    }
}
