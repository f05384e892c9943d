//! Restores a snapshot: copies its volumes beside the running stack, commits, and waits until they are exchanged.
//!
//! A reset copies nothing ahead: after its commit, the nodes rewrite the volumes from the snapshot itself.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::try_join_all;
use orch_api::clock::now_ms;
use orch_api::control::{ApplyResponse, Goal};
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::snapshot::step::{ResetVolume, Step};
use orch_api::snapshot::{SnapshotView, WorkResult};
use orch_core::stack_data::Due;
use orch_core::{
    Command, DataCommand, Exchange, RestoreStack, RestoreSummary, RestoreTarget, SnapshotPhase, StackSnapshot, State,
};
use orch_notice::{self as notice, Notice};
use orch_spec::id::NodeId;
use orch_spec::snapshot::Cause;

use super::job::{Job, interrupted};
use super::take::CopiedParts;
use super::verify::bare_server;
use super::{Data, refused};
use crate::control::request;
use crate::view;

/// How often a restore that waits says why.
const OBSTACLE_INTERVAL: Duration = Duration::from_millis(500);
/// How long a restore waits for the former data on other nodes. That snapshot is listed later otherwise.
const COLLECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// Where the data comes from.
#[derive(Debug)]
pub(crate) enum Source {
    /// The snapshot of this original stack with this name.
    Named(String, String),
    /// The snapshot of the target's last ready release.
    Undo(Undone),
    /// This running stack.
    Running(String),
    /// The removed volumes that this record names. They are moved, and not copied.
    Removed(Box<StackSnapshot>),
}

/// How a restore is carried out.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Manner<'m> {
    /// Images that may stand in for lost ones.
    pub(crate) rebuilt: &'m [String],
    /// No volume is spared.
    pub(crate) is_all: bool,
    pub(crate) dry_run: bool,
}

impl Manner<'_> {
    /// Without options.
    pub(crate) fn plain(dry_run: bool) -> Self {
        Self { rebuilt: &[], is_all: false, dry_run }
    }
}

/// The last `undo` of a stack that had ended when a request arrived.
#[derive(Debug)]
pub(crate) struct Undone {
    id: Option<String>,
    is_another_in_progress: bool,
}

impl Undone {
    pub(crate) fn of(state: &State, stack: &str) -> Self {
        let id = state.releases.get(stack).and_then(|releases| releases.last_undo.clone());
        Self { id, is_another_in_progress: state.is_undoing(stack) }
    }

    /// Whether another `undo` has overlapped with the request. That one is what its user wants, and a second one would redo.
    fn is_repeated(&self, state: &State, stack: &str) -> bool {
        self.is_another_in_progress || Self::of(state, stack).id != self.id
    }
}

impl Source {
    fn find(&self, state: &State, target: &str) -> Result<StackSnapshot, ErrorDetail> {
        match self {
            Self::Named(stack, name) => state.snapshot_named(stack, name).cloned().map_err(refused),
            Self::Running(stack) => state.plan_snapshot(stack, None, now_ms()).map_err(refused),
            Self::Removed(source) => Ok(StackSnapshot::clone(source)),
            Self::Undo(_) => state.undo(target).map(|undo| undo.snapshot.clone()).map_err(refused),
        }
    }
}

fn by_node(exchanges: &[Exchange]) -> BTreeMap<&NodeId, Vec<&Exchange>> {
    let mut nodes: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for exchange in exchanges {
        nodes.entry(&exchange.node).or_default().push(exchange);
    }
    nodes
}

/// The files and bytes that a snapshot brings to a volume, as the steps of nodes have them.
fn size_in(source: &StackSnapshot, exchange: &Exchange) -> Option<(u64, u64)> {
    let size = source.parts.iter().find(|part| part.key == exchange.key)?.size?;
    Some((size.files, size.bytes))
}

/// The names of the snapshots that the restores of a stack have taken.
fn replaced_data(state: &State, stack: &str) -> BTreeSet<String> {
    let of_restores = state.undo_snapshots(stack).into_iter().filter(|snapshot| state.has_replaced_data(snapshot));
    of_restores.map(|snapshot| snapshot.name.clone()).collect()
}

/// Fails a restore that has left a lost volume or folder of the stack without data.
fn check_has_data(state: &State, stack: &str, filled: &BTreeMap<String, String>) -> Result<(), ErrorDetail> {
    let Some(why) = lost_data(state, stack, filled) else { return Ok(()) };
    let text = format!("the snapshot is restored, but lacks a volume that is lost; {why}");
    Err(ErrorDetail::new(ErrorCode::Failed, text))
}

/// The trouble of the first volume that is not `filled`, or else of the first folder.
fn lost_data(state: &State, stack: &str, filled: &BTreeMap<String, String>) -> Option<String> {
    let replicas: Vec<_> = state.stack_tasks(stack).filter(|task| task.is_replica() && !task.is_retiring()).collect();

    for name in replicas.iter().flat_map(|task| state.revision(task.revision).volumes.values()) {
        if filled.values().any(|volume| volume == name) {
            continue;
        }
        if let Some(volume) = state.volumes.get(name)
            && let Some(why) = state.volume_trouble(volume, Some(now_ms()))
        {
            return Some(why);
        }
    }

    replicas.iter().filter(|task| task.node.is_none()).find_map(|task| state.folder_trouble(task))
}

/// A snapshot with the parts that a restore has `filled`, and the mounts that it has left as they were.
fn restored_part(mut source: StackSnapshot, filled: Option<&BTreeMap<String, String>>) -> StackSnapshot {
    std::sync::Arc::make_mut(&mut source.content).skipped.retain(|name, _| {
        let is_part = source.parts.iter().any(|part| part.name == *name);
        let is_left_folder =
            source.left_folders.iter().any(|folder| format!("{}@{}", folder.name, folder.hostname) == *name);
        !is_part && !is_left_folder
    });
    source.parts.retain(|part| filled.is_none_or(|filled| filled.contains_key(&part.key)));
    source
}

/// Leaves out of the view of a snapshot the mounts that have `x-snapshot: false`. A reset would name them after every test.
fn forget_excluded(source: &mut StackSnapshot) {
    let content = std::sync::Arc::make_mut(&mut source.content);
    let paths = &content.spec.snapshot_policy().exclude;
    content.skipped.retain(|name, why| *why != orch_core::SkipReason::Excluded && !paths.contains(name));
}

/// Whether a node has yet to hand in the data that a restore has replaced.
fn is_collecting(state: &State, restore: &str) -> bool {
    state.due_data_steps().iter().any(|due| matches!(due, Due::Collect { id, .. } if id == restore))
}

/// Fails a restore whose volumes are no longer on the nodes that have got the data.
fn check_nodes_stayed(state: &State, exchanges: &[Exchange]) -> Result<(), ErrorDetail> {
    if let Some(lost) = exchanges.iter().find(|exchange| !state.nodes.contains_key(&exchange.node)) {
        let text = format!("volume {} is not restored: its node was removed meanwhile", lost.volume);
        return Err(
            ErrorDetail::new(ErrorCode::Failed, text).with_hint("`orch volume ls` names the ways to give it data")
        );
    }

    for exchange in exchanges.iter().filter(|exchange| exchange.is_pinned()) {
        let home = state.volumes.get(&exchange.volume).and_then(|volume| volume.pinned.as_ref());
        if home.is_some_and(|home| *home != exchange.node) {
            let text = format!("volume {} is not restored: it was pinned to its replica meanwhile", exchange.volume);
            return Err(ErrorDetail::new(ErrorCode::Failed, text));
        }
    }
    Ok(())
}

impl Data {
    /// `snapshot restore`, `undo`, `reset` and `up --from`.
    pub(crate) async fn restore(
        &self,
        job: &Job,
        from: Source,
        mut target: RestoreTarget,
        goal: Option<Goal>,
        Manner { rebuilt, is_all, dry_run }: Manner<'_>,
    ) -> Result<WorkResult, ErrorDetail> {
        let stack = target.stack().to_owned();
        let id = job.id.clone();
        let is_reset = target.reset().is_some();

        let _turn = self.turn(job, &stack).await;
        if matches!(&from, Source::Undo(undone) if self.read(|state| undone.is_repeated(state, &stack))) {
            let warnings = vec![notice::undo_goes_on(&stack)];
            return Ok(WorkResult { warnings, applied: Some(ApplyResponse::default()), ..WorkResult::default() });
        }

        let (mut source, mut plan) = self.read(|state| {
            let source = from.find(state, &stack)?;
            if !is_all {
                state.narrow_restore(&source, &mut target, matches!(from, Source::Named(..)) && !is_reset);
            }
            let plan = state.plan_restore(request::initiator().as_ref(), &source, &target).map_err(refused)?;
            Ok::<_, ErrorDetail>((source, plan))
        })?;
        let set_aside = self.read(|state| replaced_data(state, &stack));

        let mut lost_folders = Vec::new();
        if target.takes_specification(&source) {
            crate::stack_data::shared_binds::check_binds(self.control(), &source.content.spec)?;
            lost_folders = self.lost_folders(&source).await;
        }
        if let RestoreTarget::Stack { equal_images, .. } = &mut target {
            *equal_images = self.equal_images(&source.content, &plan.images, rebuilt).await?;
        }

        let replaced = matches!(target, RestoreTarget::Stack { .. }).then_some(&stack);
        self.check_volumes(job, None, replaced, &source, &mut plan.exchanges).await?;
        if is_reset {
            self.check_reset(job, &source, &plan.exchanges).await?;
        }

        let filled: BTreeMap<_, _> =
            plan.exchanges.iter().map(|exchange| (exchange.key.clone(), exchange.volume.clone())).collect();
        let mut result = WorkResult { filled, ..WorkResult::default() };
        let (index, mut answer) = if dry_run {
            (self.read(|state| state.index), plan.answer)
        } else {
            if target.takes_specification(&source) {
                let binds = source.content.spec.services.values().flat_map(orch_core::data_binds);
                self.survey_folders(&stack, binds.map(|(path, _)| path.clone()).collect(), false).await;
            }

            let mut copied: BTreeSet<String> = plan.exchanges.iter().map(|exchange| exchange.key.clone()).collect();
            if let Source::Running(original) = &from
                && !copied.is_empty()
            {
                let CopiedParts { snapshot, sizes, .. } = self.take_for_copy(job, original).await?;
                source = snapshot;
                for part in &mut source.parts {
                    part.size = sizes.get(&part.key).copied();
                }
                copied.retain(|key| sizes.contains_key(key));
            } else if let Source::Removed(_) = from {
                self.reserve_removed(job, &source).await?;
            } else if !is_reset {
                self.copy(job, &source, &plan.exchanges).await?;
            }
            if !is_reset {
                self.check_volumes(job, Some(&id), replaced, &source, &mut plan.exchanges).await?;
            }

            let source =
                if matches!(from, Source::Running(_) | Source::Removed(_)) { id.clone() } else { source.id.clone() };
            let command = DataCommand::Restore(Box::new(RestoreStack { source, id, copied, target }));
            self.control().propose_with(Command::Data(command), goal).await.map_err(refused)?
        };

        answer.warnings.extend(lost_folders);
        result.applied = Some(crate::view::plan::response(index, answer));
        if is_reset {
            forget_excluded(&mut source);
        }
        if !source.is_of_removed_volumes() {
            result.snapshots =
                vec![self.view_with_writes(&restored_part(source, replaced.map(|_| &result.filled))).await];
        }
        if dry_run {
            return Ok(result);
        }

        let mut result = self.finish_restore(job, &stack, replaced.is_some(), result).await?;
        for name in set_aside.difference(&self.read(|state| replaced_data(state, &stack))) {
            let warning = notice::replaced_data_removed(&name);
            result.applied.get_or_insert_default().warnings.push(warning);
        }
        Ok(result)
    }

    /// Warns of the bind mounts that neither a snapshot nor a node has. On a new host that is no reason to refuse.
    async fn lost_folders(&self, source: &StackSnapshot) -> Vec<Notice> {
        let binds = source.content.skipped.iter().filter(|(_, why)| **why == orch_core::SkipReason::Bind);
        let paths = binds.map(|(path, _)| path).chain(bare_server::host_paths(source)).cloned().collect();
        let missing = self.missing_paths(paths).await.paths;
        missing.iter().map(|path| notice::folder_starts_empty(&path)).collect()
    }

    /// Waits for a committed restore, and completes its result. `replaces`: it does not only fill new volumes.
    async fn finish_restore(
        &self,
        job: &Job,
        stack: &str,
        replaces: bool,
        mut result: WorkResult,
    ) -> Result<WorkResult, ErrorDetail> {
        result.replaced = self.await_exchange(job).await?;
        if replaces {
            self.read(|state| check_has_data(state, stack, &result.filled))?;
        }

        let mut problems = self.read(|state| view::snapshot::backup_problems(state, stack));
        problems.extend(
            self.read(|state| Some(notice::backups_in_trouble(&state.hold_problem(state.stacks.get(stack)?)?.message))),
        );
        result.applied.get_or_insert_default().warnings.extend(problems);
        Ok(result)
    }

    /// Asks the nodes whether the volumes can be exchanged. Unless the data of a stack is `replaced`, those that have files are left out.
    async fn check_volumes(
        &self,
        job: &Job,
        id: Option<&String>,
        replaced: Option<&String>,
        source: &StackSnapshot,
        exchanges: &mut Vec<Exchange>,
    ) -> Result<(), ErrorDetail> {
        let mut checks = Vec::new();
        for (node, of_node) in by_node(exchanges) {
            let volumes = of_node.iter().map(|exchange| exchange.volume.clone()).collect();
            let incoming = of_node
                .iter()
                .filter_map(|exchange| Some((exchange.volume.clone(), size_in(source, exchange)?)))
                .collect();
            let check = Step::Check { id: id.cloned(), stack: replaced.cloned(), volumes, incoming };
            checks.push(async move { self.step::<Vec<String>>(job, node, &check).await });
        }
        let filled = try_join_all(checks).await?.concat();

        exchanges.retain(|exchange| replaced.is_some() || !filled.contains(&exchange.volume));
        Ok(())
    }

    /// Asks the nodes whether they have the files of a snapshot, and room for them.
    async fn check_reset(&self, job: &Job, source: &StackSnapshot, exchanges: &[Exchange]) -> Result<(), ErrorDetail> {
        let mut checks = Vec::new();
        for (node, of_node) in by_node(exchanges) {
            let volumes = of_node.into_iter().map(|exchange| ResetVolume {
                key: exchange.key.clone(),
                volume: exchange.volume.clone(),
                size: size_in(source, exchange).unwrap_or_default(),
            });
            let check = Step::CheckReset { from: source.id.clone(), volumes: volumes.collect() };
            checks.push(async move { self.step::<()>(job, node, &check).await });
        }
        try_join_all(checks).await.map(drop)
    }

    async fn copy(&self, job: &Job, source: &StackSnapshot, exchanges: &[Exchange]) -> Result<(), ErrorDetail> {
        let nodes = exchanges.iter().map(|exchange| exchange.node.clone()).collect();
        self.propose(DataCommand::Reserve { id: job.id.clone(), stack: source.stack.clone(), nodes }).await?;

        job.begin("copying volumes");
        let copies = by_node(exchanges).into_iter().map(|(node, exchanges)| async move {
            let keys = exchanges.iter().map(|exchange| exchange.key.clone()).collect();
            self.step::<()>(job, node, &Step::Copy { from: source.id.clone(), to: job.id.clone(), keys }).await
        });
        try_join_all(copies.collect::<Vec<_>>()).await.map(drop)
    }

    /// Waits for the due steps of a committed restore. Returns the snapshot of the former data.
    ///
    /// # Errors
    /// When a volume has not got its data.
    pub(super) async fn await_exchange(&self, job: &Job) -> Result<Option<SnapshotView>, ErrorDetail> {
        let exchanges = self.read(|state| Some(state.restores.get(&job.id)?.exchanges.clone())).unwrap_or_default();
        let is_fill = self.read(|state| {
            state.restores.get(&job.id).is_none_or(|restore| restore.kind == orch_core::RestoreKind::Fill)
        });
        let is_reset =
            self.read(|state| state.restores.get(&job.id).is_some_and(|restore| restore.reset_from.is_some()));
        job.begin(match (is_fill, is_reset) {
            (true, _) => "filling volumes",
            (false, true) => "stopping containers and rewriting volumes",
            (false, false) => "stopping containers",
        });

        while !self.control().wait_until(OBSTACLE_INTERVAL, |state| !state.restores.contains_key(&job.id)).await {
            if let Some(why) = self.0.obstacles.lock().get(&job.id) {
                job.begin(format!("waiting: {why}"));
            }
        }
        self.control().wait_until(COLLECTION_TIMEOUT, |state| !is_collecting(state, &job.id)).await;

        if let Some(error) = job.unfilled.lock().clone() {
            return Err(error);
        }
        self.read(|state| {
            check_nodes_stayed(state, &exchanges)?;
            Ok(state.snapshots.get(&job.id).filter(|snapshot| snapshot.is_listed()).map(view::snapshot::snapshot))
        })
    }

    /// The result of a job that another leader, or an earlier agent, has begun.
    pub(crate) async fn resume(&self, job: &Job) -> Result<WorkResult, ErrorDetail> {
        let snapshot = self.record(&job.id)?;
        match (snapshot.phase, snapshot.cause) {
            (SnapshotPhase::Exchanging | SnapshotPhase::Collecting, _) | (SnapshotPhase::Ready, Cause::Restore) => {
                let stack = snapshot.taker();
                let replaces = snapshot.restored.is_some() && snapshot.cause == Cause::Restore;
                let RestoreSummary { source, filled, warnings, .. } = snapshot.restored.unwrap_or_default();

                let source = self.record(&source).ok().filter(|source| source.id != job.id || !replaces);
                let restored =
                    source.map(|source| view::snapshot::snapshot(&restored_part(source, replaces.then_some(&filled))));
                let applied = Some(ApplyResponse { warnings, ..ApplyResponse::default() });
                let result =
                    WorkResult { snapshots: restored.into_iter().collect(), filled, applied, ..WorkResult::default() };
                self.finish_restore(job, &stack, replaces, result).await
            }
            (SnapshotPhase::Ready, _) => {
                Ok(WorkResult { snapshots: vec![view::snapshot::snapshot(&snapshot)], ..WorkResult::default() })
            }
            _ => Err(interrupted()),
        }
    }
}
