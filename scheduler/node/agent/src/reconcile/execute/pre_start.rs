//! Init containers: each `pre_start` step runs in a container of its own before a task's container starts for the first time, with that
//! one's network, volumes and secrets, and the step's own.
//!
//! The steps run in order. One that fails keeps the container from starting, and the next try begins with the first step. What they print goes
//! to the container's log. An agent that is killed meanwhile leaves a container of no known task, which the next agent removes.

use std::sync::Arc;
use std::time::Duration;

use orch_api::excerpt::Excerpt;
use orch_assignment::{PreStart, TaskAssignment, TaskNetwork};
use orch_engine::config::{ContainerId, NetworkNs};
use orch_engine::container::Phase;
use orch_engine::engine::EngineError;
use orch_engine::logs::reader::LogQuery;
use orch_spec::id::TaskId;
use orch_spec::model::step::seen_by;
use orch_spec::model::{HookSpec, ServiceSpec};
use orch_spec::task::DesiredTask;

use super::configuration::configuration;
use super::outcome::TaskFailure;
use crate::host::random::random_id;
use crate::reconcile::observe::refresh;
use crate::state::lower::{files, inherited_mounts};
use crate::state::task::{Activity, ContainerState};
use crate::{Shared, chain};

/// How often a running step is checked for a stop or a removal of its task.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Lines of a failed step that its error quotes.
const QUOTED_LINES: u64 = 5;

/// Runs the steps that a task's container needs before its first start.
pub(super) fn run(
    shared: &Arc<Shared>,
    task: &TaskAssignment,
    container: &ContainerId,
    network: &NetworkNs,
    epoch: u64,
) -> Result<(), TaskFailure> {
    let steps: Vec<_> = task.spec.pre_start.iter().enumerate().filter(|(_, step)| is_due(task, step)).collect();
    let is_first_start = shared.lock().observed.tasks.get(&task.id).is_some_and(|seen| {
        !seen.record.pre_started && seen.container.as_ref().is_some_and(|c| c.state == ContainerState::Created)
    });
    if steps.is_empty() || !is_first_start {
        return Ok(());
    }

    // The volumes begin with what the service's image has there, whatever image a step uses.
    shared.engine.fill_volumes(container)?;
    for (index, step) in steps {
        run_step(shared, task, container, network, epoch, index, step)?;
    }

    if let Some(seen) = shared.lock().observed.tasks.get_mut(&task.id) {
        seen.record.pre_started = true;
    }
    shared.save_task(&task.id);
    Ok(())
}

fn is_due(task: &TaskAssignment, step: &HookSpec) -> bool {
    match task.pre_start {
        PreStart::None => false,
        PreStart::PerReplica => step.per_replica,
        PreStart::All => true,
    }
}

fn run_step(
    shared: &Arc<Shared>,
    task: &TaskAssignment,
    container: &ContainerId,
    network: &NetworkNs,
    epoch: u64,
    index: usize,
    step: &HookSpec,
) -> Result<(), TaskFailure> {
    let named = |what: String| TaskFailure::from(format!("pre_start[{index}] {what}"));
    let id = ContainerId(random_id().map_err(|e| TaskFailure::new(&e))?);
    let assignment = assignment(task, &id, index, step);
    remove_leftover(shared, &assignment);

    let images = shared.engine.images();
    let reference = if assignment.image_id.is_empty() { &assignment.spec.image } else { &assignment.image_id };
    let image = images.resolve(reference).map_err(|e| {
        let image = &assignment.spec.image;
        named(format!("needs an image: {}; `orch image pull {image}` fetches it", chain(&e)))
    })?;

    let mounts = inherited_mounts(&shared.engine.inspect(container)?.config.mounts, false).collect();
    let mut config = configuration(shared, &assignment, &id, &image, mounts)?;
    config.ephemeral = true;
    // Its lines are appended to the log of the task, and sent from there.
    config.caller[crate::resources::log_driver::CALLER_FIELD].take();

    // Marked as busy: a container whose task is not assigned would be removed.
    shared.lock().observed.tasks.entry(assignment.id.clone()).or_default().activity = Some(Activity::Starting);
    let outcome = shared.engine.create(config).map_err(TaskFailure::from).and_then(|()| {
        shared.engine.supply_files(&id, &files(&assignment))?;
        crate::resources::lease::start_in_epoch(shared, task, epoch, |epoch| {
            let settings =
                orch_engine::engine::StartSettings { network: Some(network.clone()), epoch, ..Default::default() };
            shared.engine.start_with(&id, settings)
        })?;
        let code = wait(shared, &task.id, &id)?;
        shared.engine.append_log(&id, container)?;
        Ok(match code {
            Some(0) => None,
            Some(code) => Some(format!("exited with code {code}: {}", last_lines(shared, &id))),
            None => Some("was interrupted".to_owned()),
        })
    });

    if let Err(e) = shared.engine.remove(&id, true, true)
        && !matches!(e, EngineError::NotFound { .. })
    {
        tracing::warn!(container = assignment.container_name, error = chain(&e), "cannot remove an init container");
    }
    refresh(shared, &id);
    if let Some(seen) = shared.lock().observed.tasks.get_mut(&assignment.id) {
        seen.activity = None;
    }

    let problem = outcome.unwrap_or_else(|failure| Some(format!("failed: {}", failure.message)));
    problem.map_or(Ok(()), |what| Err(named(what)))
}

/// The exit code of a step; `None` when its task is not to run any more.
fn wait(shared: &Arc<Shared>, task: &TaskId, id: &ContainerId) -> Result<Option<i32>, EngineError> {
    loop {
        let state = shared.engine.wait(id, Some(STOP_CHECK_INTERVAL))?;
        if state.phase == Phase::Exited {
            return Ok(Some(state.exit_code.unwrap_or(125)));
        }
        if !shared.lock().task(task).is_some_and(|task| task.desired == DesiredTask::Running) {
            return Ok(None);
        }
    }
}

fn last_lines(shared: &Arc<Shared>, id: &ContainerId) -> String {
    let query = LogQuery { tail: Some(QUOTED_LINES), ..LogQuery::default() };
    let lines = shared.engine.logs(id, query).into_iter().flatten().flatten();
    lines.map(|line| line.text).collect::<Excerpt>().lines().join("\n").trim_end().to_owned()
}

/// Removes the container of a step that a former agent did not see to its end.
fn remove_leftover(shared: &Arc<Shared>, step: &TaskAssignment) {
    let has_name =
        |id: &ContainerId| shared.engine.inspect(id).is_ok_and(|info| info.config.name == step.container_name);
    if let Some(id) = shared.engine.find(&step.container_name).ok().filter(has_name) {
        let _ = shared.engine.remove(&id, true, true);
    }
}

/// A step as a task of its own in the network of the task that it prepares.
fn assignment(task: &TaskAssignment, id: &ContainerId, index: usize, step: &HookSpec) -> TaskAssignment {
    let is_own_image = step.image.as_ref().is_none_or(|image| *image == task.spec.image);
    let mut spec = ServiceSpec { volumes_from: Vec::new(), ..task.spec.of_step(step) };
    // Only its own mounts stay. It inherits the others from the container that it prepares, also the anonymous volumes.
    spec.volumes.retain(|mount| !task.spec.volumes.contains(mount));
    TaskAssignment {
        id: TaskId::from(id.0.clone()),
        container_name: format!("{}-pre_start-{index}", task.container_name),
        spec: Arc::new(spec),
        image_id: if is_own_image { task.image_id.clone() } else { String::new() },
        network: TaskNetwork::Task(task.id.clone()),
        files: seen_by(Some(step), &task.files, |file| &mut file.target),
        one_off: true,
        pre_start: PreStart::None,
        ..task.clone()
    }
}
