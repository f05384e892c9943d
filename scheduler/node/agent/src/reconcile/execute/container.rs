//! Creates, starts, stops and removes the containers of tasks.

use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use orch_assignment::{TaskAssignment, TaskNetwork};
use orch_engine::config::{ContainerId, NetworkNs};
use orch_engine::container::merge::parse_signal;
use orch_engine::engine::{EngineError, StartSettings};
use orch_engine::image::ImageError;
use orch_spec::id::TaskId;
use orch_spec::task::{DesiredTask, Health};

use super::configuration::{configuration, name_files, standalone_network};
use super::outcome::{TaskFailure, container_of, finish};
use super::sandbox::{discard_sandbox, owner_namespace, sandbox, start_beside_sandbox};
use super::{image_files, pre_start};
use crate::health::hooks;
use crate::history::declared_service;
use crate::history::logs::KeptLog;
use crate::host::random::random_id;
use crate::monitoring::last_exit;
use crate::reconcile::observe::{observed, refresh};
use crate::reconcile::throttle;
use crate::resources::volume_removal;
use crate::state::lower::label;
use crate::state::plan::{Resource, StartCause, owners, resources};
use crate::state::task::{BegunStart, ContainerState};
use crate::{Shared, chain, now_ms};

/// The exit code after SIGKILL.
const KILLED_EXIT_CODE: i32 = 137;

/// Fails when a resource that the task needs is not available.
fn require_resources(shared: &Arc<Shared>, task: &TaskAssignment) -> Result<(), TaskFailure> {
    let mut state = shared.lock();
    let Some(why) = resources(task).find_map(|resource| state.observed.failures.get(&resource).cloned()) else {
        return Ok(());
    };
    // The next attempt fetches the image again.
    state.observed.failures.remove(&Resource::Image(task.image_id.clone()));
    Err(TaskFailure::from(why))
}

/// Fails when a container whose namespace the task joins has exited.
fn require_owners(shared: &Shared, task: &TaskAssignment) -> Result<(), TaskFailure> {
    let state = shared.lock();
    let mut containers = owners(task).filter_map(|owner| state.observed.tasks.get(owner)?.container.as_ref());
    let Some(owner) = containers.find(|owner| owner.state == ContainerState::Exited) else { return Ok(()) };
    Err(TaskFailure::from(format!("container {}, whose namespace it joins, is not running", owner.name)))
}

pub(super) fn create_container(shared: &Arc<Shared>, task: &TaskAssignment) -> Result<(), TaskFailure> {
    require_resources(shared, task)?;

    let reference = if task.image_id.is_empty() { &task.spec.image } else { &task.image_id };
    let image = match shared.engine.images().resolve(reference) {
        // The loop fetches the image from another node, once for all tasks that need it.
        Err(ImageError::NotFound(_)) if !task.image_id.is_empty() && !task.stack.is_empty() => {
            shared.lock().observed.images.entry(task.image_id.clone()).or_default();
            return Ok(());
        }
        found => found.map_err(|e| TaskFailure::new(&e))?,
    };

    if task.route_ports.contains(&None) {
        let ports = crate::resources::ingress::exposed_ports(&image.config);
        orch_spec::ingress::image_port(&ports).map_err(|e| TaskFailure::new(&e))?;
        shared.lock().observed.tasks.entry(task.id.clone()).and_modify(|seen| seen.image_ports = Some(ports));
    }
    crate::resources::image::fetch::fetch_further(shared, task);

    let id = if task.stack.is_empty() { task.id.to_string() } else { random_id().map_err(|e| TaskFailure::new(&e))? };
    let id = ContainerId(id);
    let config = configuration(shared, task, &id, &image, Vec::new())?;
    super::volume::create_anonymous(shared, task).map_err(TaskFailure::from)?;
    shared.engine.create(config)?;

    crate::resources::image::needs::note_container(shared, image.id, !task.stack.is_empty());
    refresh(shared, &id);
    Ok(())
}

pub(super) fn start_container(
    shared: &Arc<Shared>,
    task: &TaskAssignment,
    cause: StartCause,
) -> Result<(), TaskFailure> {
    let Some(container) = container_of(shared, &task.id) else { return Ok(()) };
    // If the lease runs out before the start, the task may run elsewhere by then.
    let Some(epoch) = crate::resources::lease::start_epoch(shared, task) else { return Ok(()) };

    // A wait for a disk uses up no attempt of the restart policy.
    let has_sources = require_bind_sources(shared, task, &container);
    if has_sources.is_ok() || cause != StartCause::Policy {
        count_start(shared, task, cause);
    }
    has_sources?;

    crate::resources::log_driver::start(shared, &container).map_err(|e| TaskFailure::new(&e))?;
    require_resources(shared, task)?;
    require_owners(shared, task)?;
    image_files::follow(shared, task, &container)?;

    let start = Start { shared, task, container: &container, epoch, begun: Instant::now() };
    // In a burst no CPU is free, and `pre_start` needs the whole network.
    let may_overlap = task.spec.pre_start.is_empty() && !throttle::is_on(shared);
    match standalone_network(shared, task)?.as_ref().unwrap_or(&task.network) {
        TaskNetwork::None => start.run(NetworkNs::None, None),
        TaskNetwork::Host => start.run(NetworkNs::Host, None),
        TaskNetwork::Task(owner) => {
            let path = owner_namespace(shared, owner).ok_or_else(|| {
                TaskFailure::from(format!(
                    "the network namespace of task {owner}, which this one joins, does not exist"
                ))
            })?;
            start.run(NetworkNs::Path(path), None)
        }
        TaskNetwork::Endpoints { endpoints, ports } if may_overlap => start_beside_sandbox(
            |bound| sandbox(shared, task, endpoints, ports, bound),
            |path, network_ready| start.run(NetworkNs::Path(path), Some(network_ready)),
        ),
        TaskNetwork::Endpoints { endpoints, ports } => {
            start.run(NetworkNs::Path(sandbox(shared, task, endpoints, ports, &|_| {})?), None)
        }
    }?;

    if let Err(message) = hooks::post_start(shared, task, &container) {
        let stopped = shared.engine.stop(&container, None, None);
        refresh(shared, &container);
        stopped?;
        return Err(message.into());
    }
    Ok(())
}

/// Fails while a folder is gone that containers have written to, as on a disk that is mounted late. The container would fill the mount
/// point. `up` replaces it, and a new container recreates the folder. So does a standalone one, as in Docker.
/// A job or a `run` does not while a server waits for the folder.
fn require_bind_sources(shared: &Shared, task: &TaskAssignment, container: &ContainerId) -> Result<(), TaskFailure> {
    if task.stack.is_empty() {
        return Ok(());
    }

    let info = shared.engine.inspect(container)?;
    let mut lost = shared.engine.lost_bind_sources(&info);
    if is_single_run(task) && info.config.writable_binds().next().is_some() {
        let shares = |awaited: &PathBuf| {
            info.config.writable_binds().any(|own| own.starts_with(awaited) || awaited.starts_with(own))
        };
        lost.extend(awaited_bind_sources(shared).into_iter().filter(shares));
    }

    let Some(source) = lost.first() else { return Ok(()) };
    let ways = "it starts when that is back; `orch up` would start it empty";
    Err(format!("its data in {} is gone, or its disk is not mounted yet; {ways}", source.display()).into())
}

/// Whether a task has a new container for each start, as that of a job or of `run` does.
fn is_single_run(task: &TaskAssignment) -> bool {
    task.one_off || task.spec.deploy.mode.is_job()
}

/// The written folders that the servers of this node wait for.
fn awaited_bind_sources(shared: &Shared) -> Vec<PathBuf> {
    let state = shared.lock();
    let mut waiting = Vec::new();
    for (id, seen) in state.observed.tasks.iter().filter(|(_, seen)| !seen.is_alive()) {
        if state.task(id).is_some_and(|task| task.desired == DesiredTask::Running && !is_single_run(task)) {
            waiting.extend(seen.container.as_ref().map(|container| container.id.clone()));
        }
    }
    drop(state);

    let containers = waiting.iter().filter_map(|id| shared.engine.inspect(id).ok());
    containers.flat_map(|container| shared.engine.lost_bind_sources(&container)).collect()
}

/// A start whose checks have passed, and that needs only its network.
struct Start<'a> {
    shared: &'a Arc<Shared>,
    task: &'a TaskAssignment,
    container: &'a ContainerId,
    /// The epoch of the leases in which the start was decided.
    epoch: u64,
    /// When the setup of the network began.
    begun: Instant,
}

impl Start<'_> {
    /// Supplies secrets and configs, runs the `pre_start` steps, and starts the container.
    fn run(&self, network: NetworkNs, network_ready: Option<&OwnedFd>) -> Result<(), TaskFailure> {
        let Self { shared, task, container, epoch, begun } = *self;
        if let Some(seen) = shared.lock().observed.tasks.get_mut(&task.id) {
            seen.network_time = u64::try_from(begun.elapsed().as_nanos()).unwrap_or(u64::MAX);
        }

        if !task.files.is_empty() {
            shared.engine.supply_files(container, &crate::state::lower::files(task))?;
        }
        pre_start::run(shared, task, container, &network, epoch)?;

        let started = crate::resources::lease::start_in_epoch(shared, task, epoch, |epoch| {
            let settings =
                StartSettings { network: Some(network.clone()), epoch, network_ready, ..name_files(shared, task) };
            shared.engine.start_with(container, settings)
        });
        refresh(shared, container);
        started.map(drop).map_err(TaskFailure::from)
    }
}

fn count_start(shared: &Arc<Shared>, task: &TaskAssignment, cause: StartCause) {
    let mut exit = None;
    if cause == StartCause::Policy && !task.stack.is_empty() {
        exit = last_exit::describe(shared, &task.id);
        shared.history.meter.lock().count_restart((task.stack.clone(), declared_service(task).to_owned()));
    }

    let mut state = shared.lock();
    let Some(seen) = state.observed.tasks.get_mut(&task.id) else { return };
    let record = &mut seen.record;
    if cause != StartCause::Wake {
        record.last_exit = exit;
    }
    let exited = seen.container.as_ref().filter(|container| container.state == ContainerState::Exited);
    record.begun_start = exited.map(|container| BegunStart {
        former_run: container.started_at,
        restart_generation: record.restart_generation,
        stopped_by_request: record.stopped_by_request,
    });

    record.stopped_by_request = false;
    record.got_stop_signal = false;
    record.error = None;
    match cause {
        StartCause::Policy => record.note_attempt(now_ms()),
        StartCause::Requested | StartCause::Desired | StartCause::Wake => record.note_request(),
    }
    if cause != StartCause::Wake {
        record.sleep = None;
    }
    record.restart_generation = task.restart_generation;

    if cause != StartCause::Policy {
        seen.hidden_files.clear();
    }
    seen.health = Health::None;
    seen.health_log.clear();
    seen.health_failures = 0;
    seen.check_error.clear();
    drop(state);

    shared.save_task(&task.id);
}

pub(super) fn stop_container(shared: &Arc<Shared>, id: &TaskId, by_request: bool) -> bool {
    let task = shared.lock().task(id).cloned();
    let Some(container) = container_of(shared, id) else {
        finish(shared, id);
        return true;
    };

    if by_request {
        if let Some(seen) = shared.lock().observed.tasks.get_mut(id) {
            seen.record.stopped_by_request = true;
        }
        // A task that is being removed needs no record.
        if task.as_ref().is_some_and(|task| task.desired != DesiredTask::Removed) {
            shared.save_task(id);
        }
    } else {
        // The next agent must know if this is a sleep.
        shared.save_task(id);
    }

    hooks::pre_stop(shared, id, &container);

    // Signal and timeout may have changed while the hooks ran, for example to a kill.
    let mut state = shared.lock();
    let task = state.task(id).cloned().or(task);
    let signal = task.as_ref().and_then(|task| task.stop_signal.as_deref()).and_then(parse_signal);
    let timeout = task.as_ref().and_then(|task| task.stop_timeout);
    state.observed.tasks.entry(id.clone()).and_modify(|seen| seen.is_in_grace_period = timeout != Some(0));
    drop(state);

    if task.is_some_and(|task| task.desired == DesiredTask::Removed) {
        shared.engine.expect_removal(&container);
    }

    let began = Instant::now();
    let mut succeeded = true;
    match shared.engine.stop(&container, signal, timeout) {
        // A user who gives a timeout expects the kill.
        Ok(ended) if ended.exit_code == Some(KILLED_EXIT_CODE) && timeout.is_none() => {
            note_stop_timeout(shared, id, began.elapsed());
        }
        Ok(_) | Err(EngineError::NotFound { .. }) => {}
        Err(e) => {
            tracing::warn!(task = %id, error = chain(&e), "failed to stop a container");
            succeeded = false;
        }
    }

    refresh(shared, &container);
    finish(shared, id);
    succeeded
}

/// Records the kill of a container, if its stop has taken the whole grace period.
fn note_stop_timeout(shared: &Shared, id: &TaskId, waited: Duration) {
    let mut state = shared.lock();
    let Some(grace_period) = state.task(id).map(|task| task.spec.stop_timeout().to_std()) else { return };

    // The engine waits for whole seconds.
    let seconds = grace_period.as_secs();
    if seconds > 0
        && waited.as_secs() >= seconds
        && let Some(seen) = state.observed.tasks.get_mut(id)
    {
        seen.stop_timeout_at = Some(now_ms());
    }
}

/// Makes the anonymous volumes of a slot's last task those of the slot, so that the next `up` does not return to discarded ones.
fn bequeath_volumes(shared: &Shared, task: &TaskAssignment, targets: &[String]) {
    let first = TaskAssignment { renew_anonymous_volumes: false, anonymous_volumes_of: None, ..task.clone() };
    for target in targets {
        let of_task = crate::state::lower::anonymous_volume(task, target);
        let of_slot = crate::state::lower::anonymous_volume(&first, target);
        if let Err(error) = shared.engine.volumes().exchange_anonymous(&of_task, &of_slot) {
            tracing::warn!(task = %task.id, error = chain(&error), "failed to keep an anonymous volume for the next container");
        }
    }
}

/// Adds the log of a stack's container to the history. The labels describe it, since its task may have left the assignment.
fn keep_log(shared: &Shared, id: &TaskId, container: &ContainerId) -> std::io::Result<()> {
    let Ok(info) = shared.engine.inspect(container) else { return Ok(()) };
    let label = |key: &str| info.config.labels.get(key).cloned().unwrap_or_default();
    let Ok(directory) = shared.engine.log_directory(container) else { return Ok(()) };
    if label(label::STACK).is_empty() {
        return Ok(());
    }

    let declared = shared.lock().task(id).map(|task| declared_service(task).to_owned());
    let log = KeptLog {
        container: container.0.clone(),
        cluster: label(label::CLUSTER),
        stack: label(label::STACK),
        service: label(label::SERVICE),
        declared_service: declared.unwrap_or_else(|| label(label::SERVICE)),
        slot: label(label::SLOT).parse().unwrap_or(0),
        removed_at: now_ms(),
        bytes: 0,
    };
    shared.history.logs.keep(log, &directory)
}

pub(super) fn remove_container(shared: &Arc<Shared>, id: &TaskId) -> bool {
    let (container, removes_volumes, last) = {
        let state = shared.lock();
        let removes_volumes = state.task(id).is_some_and(|t| t.remove_volumes);
        let last = state.task(id).filter(|task| task.bequeaths_volumes && !removes_volumes).cloned();
        let container = state.observed.tasks.get(id).and_then(|t| t.container.as_ref());
        (container.map(|c| (c.id.clone(), c.anonymous_volumes.clone())), removes_volumes, last)
    };

    let mut succeeded = discard_sandbox(shared, id);
    if let Some((container, targets)) = container {
        shared.removed_logs.keep(&shared.engine, &container, id);
        // With `down -v` and `run --rm`, the user wants nothing to stay.
        let keeps_log = !removes_volumes || shared.lock().task(id).is_some_and(|task| task.keeps_log);
        if keeps_log && let Err(error) = keep_log(shared, id, &container) {
            tracing::warn!(task = %id, %error, "failed to keep the log of a removed container");
        }

        shared.log_drivers.open_files(&container.0);
        let remove = || shared.engine.remove(&container, true, removes_volumes);
        let removed =
            if removes_volumes { volume_removal::saving_volumes_of(shared, &container, remove) } else { remove() };
        match removed {
            Ok(()) | Err(EngineError::NotFound { .. }) => {
                shared.log_drivers.note_removal(&container.0);
                if let Some(task) = &last {
                    bequeath_volumes(shared, task, &targets);
                }
                shared.lock().set_container(id, None, now_ms());
            }
            Err(e) => {
                succeeded = false;
                tracing::warn!(task = %id, error = chain(&e), "failed to remove a container");
                let info = shared.engine.inspect(&container).ok();
                shared.lock().set_container(id, info.as_ref().and_then(observed), now_ms());
            }
        }
    }

    finish(shared, id);
    succeeded
}
