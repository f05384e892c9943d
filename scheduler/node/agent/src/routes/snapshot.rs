//! The steps of the work on snapshots that the leader asks of this node.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use axum::Json;
use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::{Path, Query, State};
use axum::http::Response;
use orch_api::error::{ErrorCode, ErrorDetail, Reason};
use orch_api::router::Serve;
use orch_api::routes;
use orch_api::snapshot::step::{
    ChangesQuery, ExchangedFolder, ResetVolume, Sizes, Step, StepReport, Taken, TakenVolume,
};
use orch_engine::snapshot::{Part, Progress, Size, SnapshotError, folder};
use orch_engine::volume::{Restore, VolumeError};
use orch_spec::RemovedVolume;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::mpsc::{Sender, channel};

use super::{Answer, blocking};
use crate::Shared;
use crate::host::body::{body_reader, written_body};
use crate::host::host_path;
use crate::host::refusal::snapshot_detail;
use crate::resources::{copies, volume_removal};
use crate::stack_data::{backup_images, repository, sent_files};
use crate::state::lower::label;

/// A disk with less free space is full. File systems refuse writes a little before their last block.
const FULL_DISK_BYTES: u64 = 16 << 20;
/// How often a step reports its progress. The leader takes a longer silence for a lost node.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);
/// How soon a step that waits notices that its caller is gone. Its containers may be frozen.
const CANCEL_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The state of the handlers.
struct Steps {
    shared: Arc<Shared>,
    /// The snapshots that are being taken, each with what lets it go on.
    waiting: Mutex<BTreeMap<String, mpsc::Sender<()>>>,
}

pub(super) fn routes<S>(shared: Arc<Shared>) -> Router<S> {
    Router::new()
        .serve(&routes::PEER_SNAPSHOT_STEP, step)
        .serve(&routes::PEER_REPLICA_CHANGES, changes)
        .serve(&routes::PEER_UPDATE_REPLICA, update)
        .with_state(Arc::new(Steps { shared, waiting: Mutex::default() }))
}

/// Ends a step when its response is dropped.
struct CancelOnDrop(Arc<Progress>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.is_cancelled.store(true, Ordering::Relaxed);
    }
}

async fn step(State(steps): State<Arc<Steps>>, Json(step): Json<Step>) -> Response<Body> {
    // A step sends two reports of waiting and its result.
    let (reports, received) = channel(3);
    let progress = Arc::new(Progress::default());
    let cancel = CancelOnDrop(progress.clone());

    tokio::task::spawn_blocking(move || {
        let result = steps.run(step, &progress, &reports);
        let _ = reports.try_send(result.map_or_else(StepReport::Failed, StepReport::Done));
    });

    let lines = futures_util::stream::unfold((received, cancel), |(mut received, cancel)| async move {
        let Progress { done, total, .. } = &*cancel.0;
        let report = match tokio::time::timeout(REPORT_INTERVAL, received.recv()).await {
            Ok(report) => report?,
            Err(_) => StepReport::Progress(done.load(Ordering::Relaxed), total.load(Ordering::Relaxed)),
        };
        Some((serde_json::to_string(&report).map(|line| Bytes::from(line + "\n")), (received, cancel)))
    });
    Response::new(Body::from_stream(lines))
}

fn exchanged_folder(path: &str, folder::Exchanged { kept, is_given_up }: folder::Exchanged) -> ExchangedFolder {
    let failure = is_given_up.then(|| {
        let is_emptied = kept.is_some_and(|size| size.files > 0) && !folder::has_files(path);
        let has = if is_emptied { "is empty, and a new snapshot has its former files" } else { "has its former files" };
        format!("the folder {path} is not restored, because a disk is full; it {has}")
    });
    ExchangedFolder { kept: kept.map(|size| (size.files, size.bytes)), data_id: folder::data_id(path), failure }
}

/// A failure of the disk ends a reset: its stack could not even be removed while the leader repeats the step.
fn reset_answer(volume: &str, done: Result<(), SnapshotError>) -> Result<Value, SnapshotError> {
    let failure = match done {
        Ok(()) => None,
        Err(error @ (SnapshotError::Io(_) | SnapshotError::Volume(VolumeError::Io(_)))) => {
            Some(format!("the reset of {volume} has failed half way: {}", crate::chain(&error)))
        }
        Err(error) => return Err(error),
    };

    let data_id = if folder::is_path(volume) { folder::data_id(volume) } else { None };
    Ok(json!(ExchangedFolder { kept: None, data_id, failure }))
}

impl Steps {
    fn run(&self, step: Step, progress: &Progress, reports: &Sender<StepReport>) -> Result<Value, ErrorDetail> {
        let engine = &self.shared.engine;
        let store = engine.snapshots();
        let sized = |size: Option<Size>| json!(size.map(|size| (size.files, size.bytes)));
        // A step that the leader has given up may begin after the removal of its folder.
        let tidy = |id: &str, error| {
            let _ = store.remove(id);
            error
        };
        // Afterwards, the step's own files may be what fills the disk.
        let was_full = matches!(step, Step::Take { .. }) && self.is_disk_full();

        let result = match step {
            Step::Take { id, volumes, former, is_standing, max_pause_ms } => {
                let (sender, go_on) = mpsc::channel();
                self.waiting.lock().insert(id.clone(), sender);
                let wait = |until| wait(&go_on, until, progress, reports);
                let taken = self.take(&id, volumes, (former.as_deref(), is_standing), max_pause_ms, progress, wait);
                self.waiting.lock().remove(&id);
                taken.map(|taken| json!(taken)).map_err(|error| if is_standing { error } else { tidy(&id, error) })
            }
            Step::Continue { id } => {
                // One that has failed reports that itself.
                let _ = self.waiting.lock().get(&id).map(|sender| sender.send(()));
                Ok(Value::Null)
            }
            Step::Check { id, stack, volumes, incoming } => {
                self.check(id.as_deref(), stack.as_deref(), volumes, &incoming).map(|filled| json!(filled))
            }
            Step::Copy { from, to, keys } => {
                let copied = self.with_room(|| store.copy(&from, &to, &keys, progress));
                copied.map(|()| Value::Null).map_err(|error| tidy(&to, error))
            }
            Step::ExchangeFolder { id, key, path, keeps_files } => engine
                .restore_folder(&id, &key, &path, keeps_files)
                .map(|exchanged| json!(exchanged_folder(&path, exchanged))),
            Step::Exchange { id, key, volume, labels, is_anonymous, keeps_files, is_held, from } => {
                if is_held {
                    tokio::runtime::Handle::current()
                        .block_on(volume_removal::wait_until_held(&self.shared, &volume))?;
                }
                let restore = Restore { volume, labels, is_anonymous, keeps_files };
                self.exchange(&id, &key, from.as_ref(), &restore).map(sized)
            }
            Step::ReserveInTrash { ids } => {
                let missing = ids.into_iter().find(|id| engine.volumes().trash().reserve(id).is_none());
                missing.map_or(Ok(Value::Null), |id| Err(VolumeError::NotInTrash { id }.into()))
            }
            Step::CheckReset { from, volumes } => {
                volumes.iter().try_for_each(|volume| self.check_reset(&from, volume)).map(|()| Value::Null)
            }
            Step::Reset { id, from, key, volume, .. } if folder::is_path(&volume) => {
                let done = engine.reset_folder(&id, (&from, &key), &volume, progress);
                reset_answer(&volume, done)
            }
            Step::Reset { id, from, key, volume, labels, is_anonymous } => {
                tokio::runtime::Handle::current().block_on(volume_removal::wait_until_held(&self.shared, &volume))?;
                let restore = Restore { volume, labels, is_anonymous, keeps_files: false };
                let done = engine.reset_volume(&id, (&from, &key), &restore, progress);
                self.observe(&restore.volume);
                reset_answer(&restore.volume, done)
            }
            Step::Collect { id, key, volume, data } => {
                engine.collect_volume(&id, &key, &volume, data.as_deref()).map(sized).inspect(|_| self.observe(&volume))
            }
            Step::Measure { id, key } => store.measure(&id, &key).map(sized),
            Step::Look { paths } => {
                Ok(json!(paths.iter().map(|path| (path, host_path::look(path))).collect::<BTreeMap<_, _>>()))
            }
            Step::Survey { labels } => store.survey(&labels).map(|found| json!(found)),
            Step::TrashReplica { id, volume, stack, age_ms } => {
                engine.trash_replica(&id, &volume, &stack, Duration::from_millis(age_ms)).map(|()| Value::Null)
            }
            Step::Remove { id } => store.remove(&id).map(|()| Value::Null),
            Step::ReplicaState { id } => store.replica_state(&id).map(|state| json!(state)),
            Step::FetchImages { ids } => {
                // Each image is fetched, also after one has failed.
                let mut has_all = true;
                for id in &ids {
                    has_all &= self.find_or_fetch(id);
                }
                Ok(json!(has_all))
            }
            Step::SentFiles { job, images } => {
                return sent_files::run(&self.shared, *job, &images, progress).map(|answer| json!(answer));
            }
            Step::Images { job, images } => {
                return backup_images::run(&self.shared, *job, &images, progress).map(|answer| json!(answer));
            }
            Step::FindInRegistry { reference } => {
                return backup_images::find_in_registry(&self.shared, &reference).map(|()| Value::Null);
            }
            Step::Repository { job, id, sizes } => {
                return repository::run(&self.shared, *job, &id, &sizes, progress).map(|answer| json!(answer));
            }
        };

        result.map_err(|error| {
            let detail = snapshot_detail(&error);
            if was_full && error.is_lack_of_space() { detail.with_reason(Reason::DiskFull) } else { detail }
        })
    }

    /// `from`: where the files are, if the snapshot has no copy of them.
    fn exchange(
        &self,
        id: &str,
        key: &str,
        from: Option<&RemovedVolume>,
        restore: &Restore,
    ) -> Result<Option<Size>, SnapshotError> {
        let engine = &self.shared.engine;
        let replaced = match from {
            Some(source) => engine.restore_removed_volume(id, key, source, restore)?,
            None => engine.restore_volume(id, key, restore)?,
        };

        self.observe(&restore.volume);
        if let Some(RemovedVolume::LeftBehind(name)) = from {
            self.observe(name);
            volume_removal::report_missing(&self.shared);
        }
        Ok(replaced)
    }

    /// Runs the part of a step that checks the free space. If only the trash is in its way, that goes.
    fn with_room<T>(&self, attempt: impl Fn() -> Result<T, SnapshotError>) -> Result<T, SnapshotError> {
        let (needed, available) = match attempt() {
            Err(SnapshotError::Space { needed, available }) => (needed, available),
            result => return result,
        };
        if available.saturating_add(self.shared.engine.trash_bytes()) < needed {
            return Err(SnapshotError::Space { needed, available });
        }

        self.shared.engine.volumes().trash().make_room(needed);
        attempt()
    }

    /// Whether this node has an image, after fetching it if need be.
    fn find_or_fetch(&self, id: &str) -> bool {
        self.shared.engine.images().find(id).is_ok()
            || tokio::runtime::Handle::current().block_on(crate::resources::image::fetch::fetch_by_id(&self.shared, id))
    }

    /// Whether the disk has no room for the next writes of a container, let alone for a copy.
    fn is_disk_full(&self) -> bool {
        let space = self.shared.engine.images().disk_space();
        space.is_ok_and(|disk| disk.free_bytes < FULL_DISK_BYTES.min(disk.bytes / 100))
    }

    fn take(
        &self,
        id: &str,
        volumes: Vec<TakenVolume>,
        base: (Option<&str>, bool),
        max_pause_ms: u64,
        progress: &Progress,
        wait: impl Fn(Option<Instant>) -> Result<(), SnapshotError>,
    ) -> Result<Taken, SnapshotError> {
        let engine = &self.shared.engine;
        let parts: Vec<Part> = volumes
            .into_iter()
            .map(|TakenVolume { key, volume, is_optional }| Part { key, volume, is_optional })
            .collect();
        let folders: Vec<&Part> = parts.iter().filter(|part| folder::is_path(&part.volume)).collect();
        for part in &folders {
            engine.check_folder_covers(&part.volume)?;
        }

        let mut take = self.with_room(|| engine.snapshots().begin(engine.volumes(), id, &parts, base, progress))?;
        wait(None)?;
        let paused = engine.pause_for(&mut take, Duration::from_millis(max_pause_ms), |until| wait(Some(until)))?;

        let sizes: BTreeMap<_, _> =
            take.finish()?.into_iter().map(|(key, size)| (key, (size.files, size.bytes))).collect();
        let folder_ids =
            folders.iter().filter_map(|part| Some((part.key.clone(), folder::data_id(&part.volume)?))).collect();
        Ok(Taken { sizes, folder_ids, paused_ms: u64::try_from(paused.as_millis()).unwrap_or(u64::MAX) })
    }

    fn check(
        &self,
        id: Option<&str>,
        stack: Option<&str>,
        volumes: Vec<String>,
        incoming: &Sizes,
    ) -> Result<Vec<String>, SnapshotError> {
        let mut filled = Vec::new();
        for name in volumes {
            let has_files = if folder::is_path(&name) {
                self.check_folder(&name, stack, incoming)?
            } else {
                self.check_volume(&name, stack)?
            };
            if has_files {
                filled.push(name);
            }
        }

        if let Some(id) = id {
            self.shared.engine.snapshots().check_exchange(id)?;
        }
        Ok(filled)
    }

    /// Checks that a folder can be restored, and returns whether it has files.
    fn check_folder(&self, path: &str, stack: Option<&str>, incoming: &Sizes) -> Result<bool, SnapshotError> {
        let has_files = folder::has_files(path);
        if stack.is_some() || !has_files {
            let (files, bytes) = incoming.get(path).copied().unwrap_or_default();
            self.shared
                .engine
                .check_folder(path, Size { files, bytes }, |labels| stack.is_some() && stack_of(labels) == stack)?;
        }
        Ok(has_files)
    }

    /// Checks that a volume can be restored, and returns whether it has files.
    fn check_volume(&self, name: &str, stack: Option<&str>) -> Result<bool, SnapshotError> {
        let engine = &self.shared.engine;
        let volume = match engine.volumes().inspect(name) {
            Err(VolumeError::NotFound { .. }) => return Ok(false),
            volume => volume?,
        };

        let users = engine.volume_users(name);
        if stack.is_some()
            && let Some(other) = users.iter().find(|user| stack_of(&user.config.labels) != stack)
        {
            return Err(VolumeError::mounted_by(name.to_owned(), other.config.holder()).into());
        }

        if stack.is_some() || volume.is_empty() {
            engine.check_restorable(&volume)?;
        }
        Ok(!volume.is_empty())
    }

    fn check_reset(&self, from: &str, ResetVolume { key, volume, size }: &ResetVolume) -> Result<(), SnapshotError> {
        let engine = &self.shared.engine;
        let target = if folder::is_path(volume) {
            Some(volume.into())
        } else {
            engine.volumes().inspect(volume).ok().map(|found| found.data)
        };
        let size = Size { files: size.0, bytes: size.1 };
        self.with_room(|| engine.snapshots().check_reset(from, key, size, target.as_deref()))
    }

    /// Reads a volume whose folder has come or gone.
    fn observe(&self, name: &str) {
        let exists = self.shared.engine.volumes().inspect(name).is_ok();
        let mut state = self.shared.lock();
        if exists {
            state.observed.volumes.insert(name.to_owned());
        } else {
            state.observed.volumes.remove(name);
        }
        drop(state);

        copies::refresh(&self.shared, name);
    }
}

fn stack_of(labels: &BTreeMap<String, String>) -> Option<&str> {
    labels.get(label::STACK).map(String::as_str)
}

/// Tells the leader that this node is ready for the next part of a snapshot, and waits until all nodes are.
fn wait(
    go_on: &mpsc::Receiver<()>,
    until: Option<Instant>,
    progress: &Progress,
    reports: &Sender<StepReport>,
) -> Result<(), SnapshotError> {
    let _ = reports.try_send(StepReport::Waiting);
    while go_on.recv_timeout(CANCEL_CHECK_INTERVAL).is_err() {
        if progress.is_cancelled.load(Ordering::Relaxed) {
            return Err(SnapshotError::Cancelled);
        }
        if until.is_some_and(|until| Instant::now() > until) {
            return Err(SnapshotError::Overdue { changing: Vec::new() });
        }
    }
    Ok(())
}

async fn changes(
    State(steps): State<Arc<Steps>>,
    Path(id): Path<String>,
    Query(query): Query<ChangesQuery>,
) -> Response<Body> {
    Response::new(written_body(move |to| steps.shared.engine.snapshots().send_changes(&id, query.base.as_deref(), to)))
}

async fn update(State(steps): State<Arc<Steps>>, Path(id): Path<String>, body: Body) -> Answer<()> {
    let reader = body_reader(body);
    blocking(move || {
        let received = steps.shared.engine.snapshots().receive_changes(&id, reader);
        received.map(Json).map_err(|error| ErrorDetail { code: ErrorCode::Failed, ..snapshot_detail(&error) }.into())
    })
    .await
}
