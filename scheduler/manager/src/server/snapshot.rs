//! Snapshots, backups and the time to live of stacks.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::Router;
use axum::extract::{DefaultBodyLimit, Extension, Path, Query, State as Inject};
use orch_api::control::{ApplyRequest, Goal, ImageResolver, IndexResponse};
use orch_api::error::{ErrorCode, ErrorDetail, Reason};
use orch_api::router::Serve;
use orch_api::routes;
use orch_api::snapshot::{
    RenewRequest, RepositoryAccess, ResetRequest, SnapshotAction, SnapshotQuery, SnapshotRequest, SnapshotView,
    WorkResult, WorkView,
};
use orch_api::trash::{Erased, StackTrash, TrashScope};
use orch_core::rules::Level;
use orch_core::{DataCommand, Naming, Reset, RestoreTarget};
use orch_spec::snapshot::{Cause, MAX_PAUSE_MS, NOW, is_folder};

use super::preflight::Plannable;
use super::up::Up;
use super::{Asked, Body, Server, image, legacy, stack_data};
use crate::control::request;
use crate::http::refused::{MAX_JSON_BYTES, Reply};
use crate::peer::guard::Admitted;
use crate::peer::volumes::Nodes;
use crate::stack_data::job::{Job, interrupted};
use crate::stack_data::{Capture, Data, Manner, Repository, Source, Stopped, Undone, Verification, refused};
use crate::view;

/// How long a request waits for the state of a new leader, which tells what an earlier one has done for it.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

struct Snapshots {
    server: Server,
    data: Data,
}

type Injected = Inject<Arc<Snapshots>>;

/// All routes.
pub fn routes(data: Data, nodes: Nodes, images: Arc<dyn ImageResolver>) -> Router {
    let server = Server::new(data.control().clone(), images, Some((data.clone(), nodes)));
    Router::new()
        .serve(&routes::SNAPSHOTS, list)
        .serve(&routes::SNAPSHOT_WORK, begin)
        .serve(&routes::RESET_STACK, reset)
        .serve(&routes::AWAIT_WORK, wait)
        .serve(&routes::SNAPSHOT_PROGRESS, progress)
        .serve(&routes::RENEW_STACK, renew)
        .serve(&routes::STACK_TRASH, trash)
        .serve(&routes::ERASE_STACK_TRASH, erase_trash)
        .layer(DefaultBodyLimit::max(MAX_JSON_BYTES))
        .with_state(Arc::new(Snapshots { server, data }))
}

async fn list(
    Inject(snapshots): Injected,
    caller: Option<Extension<Admitted>>,
    query: Asked<SnapshotQuery>,
) -> Reply<Vec<SnapshotView>> {
    let Query(SnapshotQuery { stack }) = query?;
    let is_bound = caller.is_some_and(|caller| caller.is_bound());
    Ok(Json(snapshots.server.control.read(|state| {
        state
            .listed_snapshots(stack.as_deref().map(|stack| state.original_of(stack)))
            .into_iter()
            .filter(|snapshot| !(is_bound && snapshot.is_of_erased_stack))
            .map(|snapshot| view::snapshot::listed(state, snapshot))
            .collect()
    })))
}

async fn renew(
    Inject(snapshots): Injected,
    Path(stack): Path<String>,
    body: Body<RenewRequest>,
) -> Reply<IndexResponse> {
    let Json(RenewRequest { ttl_ms, since }) = body?;
    stack_data::require_support(&snapshots.server.control).await?;
    Ok(Json(IndexResponse { index: snapshots.data.propose(DataCommand::Renew { stack, ttl_ms, since }).await?.0 }))
}

async fn trash(Inject(snapshots): Injected, Path(stack): Path<String>, body: Body<TrashScope>) -> Reply<StackTrash> {
    let Json(scope) = body?;
    Ok(Json(snapshots.data.trash_of(&stack, scope).await?))
}

async fn erase_trash(Inject(snapshots): Injected, Path(stack): Path<String>) -> Reply<Erased> {
    Ok(Json(super::remains::erase(&snapshots.server, &snapshots.data, &stack).await?))
}

async fn begin(Inject(snapshots): Injected, Path(stack): Path<String>, body: Body<SnapshotRequest>) -> Reply<WorkView> {
    let Json(request) = body?;
    Ok(Json(start(snapshots, &stack, request).await?.view().await?))
}

/// A reset in one request, for a client that is no more than a test's fixture.
async fn reset(Inject(snapshots): Injected, Path(stack): Path<String>, body: Body<ResetRequest>) -> Reply<WorkResult> {
    let Json(request) = body?;
    let request = SnapshotRequest { action: SnapshotAction::Reset(request), dry_run: false };
    let job = start(snapshots.clone(), &stack, request).await?;
    let result = loop {
        if let Some(result) = job.view().await?.result {
            break result;
        }
    };

    // Another leader has committed it, and the work of this one knows no request.
    let id = result.applied.as_ref().and_then(|applied| applied.request).ok_or_else(interrupted)?;
    super::change::await_goal(&snapshots.server, &stack, id).await?;
    Ok(Json(result))
}

async fn start(snapshots: Arc<Snapshots>, stack: &str, request: SnapshotRequest) -> Result<Arc<Job>, ErrorDetail> {
    // A repeated request has the same number, and so finds its job or what that has committed.
    let id = format!("{:016x}", request::number_job().unwrap_or_else(crate::raft::random::random));
    stack_data::require_support(&snapshots.server.control).await?;
    let name = stack.to_owned();
    Ok(snapshots.data.clone().spawn(id, stack, |data, job| async move {
        data.control().catch_up(CATCH_UP_TIMEOUT).await;
        if data.control().read(|state| state.snapshots.contains_key(&job.id)) {
            return data.resume(&job).await;
        }

        snapshots.run(&job, &name, request).await
    }))
}

async fn wait(Inject(snapshots): Injected, Path((stack, id)): Path<(String, String)>) -> Reply<WorkView> {
    let is_of_other_stack = match snapshots.data.stack_of_job(&id) {
        Some(of_job) => of_job != stack,
        None => snapshots.server.control.read(|state| {
            state
                .snapshots
                .get(&id)
                .is_some_and(|snapshot| snapshot.taker() != stack && snapshot.stack != state.original_of(&stack))
        }),
    };
    if is_of_other_stack {
        return Err(ErrorDetail::new(ErrorCode::NotFound, format!("stack {stack} has no such work")).into());
    }

    let job = snapshots.data.spawn(id, &stack, |data, job| async move {
        data.control().catch_up(CATCH_UP_TIMEOUT).await;
        data.resume(&job).await
    });
    Ok(Json(job.view().await?))
}

async fn progress(Inject(snapshots): Injected, Path(stack): Path<String>) -> Reply<Option<WorkView>> {
    legacy::require_route(&snapshots.server.control, Level::V0_3)?;
    Ok(Json(snapshots.data.progress_before_change(&stack)))
}

impl Snapshots {
    /// The original stack and the name that `NAME` or `STACK/NAME` stands for, if the client may use its data.
    fn resolve(
        &self,
        stack: &str,
        reference: &str,
        repository: Option<&RepositoryAccess>,
    ) -> Result<(String, String), ErrorDetail> {
        self.server.control.read(|state| {
            let (stack, name) = reference.split_once('/').unwrap_or((stack, reference));
            let original = state.original_of(stack);
            let reaches_host = repository.is_some_and(|access| !access.repo.is_empty() && is_folder(&access.repo));
            state.check_data_access(request::initiator().as_ref(), original, reaches_host).map_err(refused)?;
            Ok((original.to_owned(), name.to_owned()))
        })
    }

    /// The repository of a request for an original stack.
    fn repository<'r>(
        &'r self,
        job: &'r Job,
        stack: &str,
        access: RepositoryAccess,
    ) -> Result<Repository<'r>, ErrorDetail> {
        let control = self.data.control();
        let is_bound = control.read(|state| state.is_bound(request::initiator().as_ref())).map_err(refused)?;
        if !access.repo.is_empty() {
            return Ok(self.data.repository(job, access, is_bound));
        }

        // The backups in the repository of others have secrets that a bound client may not read.
        let settings =
            control.read(|state| state.settings_of(stack)).filter(|settings| settings.has_bound_repo || !is_bound);
        settings.and_then(|settings| self.data.own_repository(job, &settings)).ok_or_else(|| {
            ErrorDetail::new(ErrorCode::Invalid, format!("stack {stack} has no repository with a passphrase"))
                .with_hint("name one with --repo")
                .with_reason(Reason::NoRepository)
        })
    }

    fn find(&self, stack: &str, name: &str) -> Result<orch_core::StackSnapshot, ErrorDetail> {
        let found = self.server.control.read(|state| {
            let snapshot = state.snapshot_named(stack, name)?;
            state.check_may_read(request::initiator().as_ref(), snapshot).map(|()| snapshot.clone())
        });
        found.map_err(refused)
    }

    async fn reset(
        &self,
        job: &Job,
        stack: &str,
        request: ResetRequest,
        dry_run: bool,
    ) -> Result<WorkResult, ErrorDetail> {
        legacy::require(&self.server.control, Level::V0_4, "no resets").await?;
        let (original, name) = self.resolve(stack, &request.snapshot, None)?;
        Plannable::wait(&self.server, stack).await;
        self.server.images.resolve(&[]).await;
        let target = RestoreTarget::Stack {
            name: stack.to_owned(),
            data_only: true,
            equal_images: Default::default(),
            folders: Default::default(),
            spared: Default::default(),
            reset: Some(Reset { timeout: request.timeout }),
        };
        self.data.restore(job, Source::Named(original, name), target, Some(Goal::Ready), Manner::plain(dry_run)).await
    }

    async fn run(
        &self,
        job: &Job,
        stack: &str,
        SnapshotRequest { action, dry_run }: SnapshotRequest,
    ) -> Result<WorkResult, ErrorDetail> {
        let data = &self.data;
        match action {
            SnapshotAction::Create { max_pause_ms: Some(ms), .. } if !(1..=MAX_PAUSE_MS).contains(&ms) => {
                Err(ErrorDetail::new(ErrorCode::Invalid, "the longest pause is a time from 1ms to 1h"))
            }
            SnapshotAction::Create { name, force, max_pause_ms, before_up, stop } => {
                let naming =
                    Naming { name, cause: if before_up { Cause::Up } else { Cause::Manual }, force, unremoved: None };
                let capture = Capture { stack, naming, max_pause_ms, ..Capture::default() };
                if dry_run {
                    return data.plan_capture(&capture).await;
                }
                if stop {
                    legacy::require(&self.server.control, Level::V0_5, "no `stop` in a snapshot").await?;
                    return data.capture_stopped(job, capture).await;
                }
                data.capture(job, &capture, &mut Stopped::default()).await
            }
            SnapshotAction::Remove { names, repository } => self.remove(job, stack, &names, repository, dry_run).await,
            SnapshotAction::Restore { name, data_only, all, rebuilt, folders } => {
                let named = name.map(|name| self.resolve(stack, &name, None)).transpose()?;
                let undone = data.control().read(|state| Undone::of(state, stack));
                Plannable::wait(&self.server, stack).await;
                self.server.images.resolve(&[]).await;

                let source = named.map_or(Source::Undo(undone), |(stack, name)| Source::Named(stack, name));
                let target = RestoreTarget::Stack {
                    name: stack.to_owned(),
                    data_only,
                    equal_images: Default::default(),
                    folders,
                    spared: Default::default(),
                    reset: None,
                };
                let how = Manner { rebuilt: &rebuilt, is_all: all, dry_run };
                data.restore(job, source, target, Some(Goal::Ready), how).await
            }
            SnapshotAction::BringBack { ids, whole } => {
                legacy::require(&self.server.control, Level::V0_5, "no trash").await?;
                self.resolve(stack, "", None)?;
                Plannable::wait(&self.server, stack).await;
                self.server.images.resolve(&[]).await;
                data.bring_back(job, stack, &ids, whole, dry_run).await
            }
            SnapshotAction::Reset(request) => self.reset(job, stack, request, dry_run).await,
            SnapshotAction::Up { from, request } => self.up(job, stack, &from, *request, dry_run).await,
            SnapshotAction::Push { name, repository, force } => {
                let (stack, name) = self.resolve(stack, &name, Some(&repository))?;
                let snapshot = self.find(&stack, &name)?;
                self.repository(job, &snapshot.stack, repository)?.push(snapshot, force, dry_run).await
            }
            SnapshotAction::Pull { name, repository, strict } => {
                let (stack, name) = self.resolve(stack, &name, Some(&repository))?;
                self.repository(job, &stack, repository)?.pull(&stack, &name, strict, dry_run).await
            }
            SnapshotAction::Verify { name, repository, timeout_ms, keep } => {
                let (stack, name) = self.resolve(stack, &name, Some(&repository))?;
                let how =
                    Verification { timeout: timeout_ms.map(Duration::from_millis), keep, dry_run, is_manual: true };
                data.verify(job, self.repository(job, &stack, repository)?, &stack, &name, how).await
            }
            SnapshotAction::EndVerify { .. } if dry_run => Ok(WorkResult::default()),
            SnapshotAction::EndVerify { copy, repo, name, passed } => {
                let (stack, _) = self.resolve(&copy, "", None)?;
                data.end_verification(job, &stack, &copy, &repo, &name, passed).await
            }
            SnapshotAction::List { stack: wanted, repository } => {
                // No client is bound to a stack without a name.
                let (original, _) = self.resolve(wanted.as_deref().unwrap_or_default(), "", Some(&repository))?;
                self.repository(job, &original, repository)?.list(wanted.map(|_| original).as_deref()).await
            }
        }
    }

    /// `snapshot rm`.
    async fn remove(
        &self,
        job: &Job,
        stack: &str,
        names: &[String],
        repository: Option<RepositoryAccess>,
        dry_run: bool,
    ) -> Result<WorkResult, ErrorDetail> {
        let names: Vec<_> =
            names.iter().map(|name| self.resolve(stack, name, repository.as_ref())).collect::<Result<_, _>>()?;
        if let Some(access) = repository {
            let of = names.first().map_or("", |(stack, _)| stack);
            return self.repository(job, of, access)?.remove(stack, &names, dry_run).await;
        }

        let found: Vec<_> = names.iter().map(|(stack, name)| self.find(stack, name)).collect::<Result<_, _>>()?;
        for snapshot in &found {
            self.data.control().read(|state| state.check_removable(stack, snapshot)).map_err(refused)?;
        }

        if !dry_run {
            self.data
                .propose(DataCommand::Remove { ids: found.iter().map(|snapshot| snapshot.id.clone()).collect() })
                .await?;
        }
        Ok(WorkResult { snapshots: found.iter().map(view::snapshot::snapshot).collect(), ..WorkResult::default() })
    }

    /// `up --from`.
    async fn up(
        &self,
        job: &Job,
        stack: &str,
        from: &str,
        request: ApplyRequest,
        dry_run: bool,
    ) -> Result<WorkResult, ErrorDetail> {
        let original = request.spec.copy.as_ref().map(|copy| copy.original.clone());
        let source = match self.resolve(original.as_deref().unwrap_or(stack), from, None)? {
            (original, name) if name == NOW && original == stack => {
                let text = format!("--from {NOW} fills a copy from its running original, and stack {stack} is no copy");
                return Err(ErrorDetail::new(ErrorCode::Conflict, text).with_hint("add `--copy NAME`"));
            }
            (original, name) if name == NOW => Source::Running(original),
            (original, name) => {
                self.find(&original, &name)?;
                Source::Named(original, name)
            }
        };

        let goal = request.goal.clone();
        let snapshot = match &source {
            Source::Named(stack, name) => Some(self.find(stack, name)?),
            Source::Running(stack) => self.data.control().read(|state| state.plan_snapshot(stack, None, 0)).ok(),
            Source::Undo(_) | Source::Removed(_) => None,
        };
        let up = Up::check_with_data(&self.server, stack, request, snapshot.as_ref()).await.map_err(refused)?;
        if !dry_run {
            image::refuse_missing(&up.missing).map_err(refused)?;
        }

        up.checked.propose_with_data(job, source, goal, dry_run).await
    }
}
