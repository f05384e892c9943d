//! The routes of services and single tasks; see [`orch_api::service`] for the table.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, Query, State as Inject};
use orch_api::control::{ApplyResponse, Goal, ServiceView};
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::job::JobRunResponse;
use orch_api::query::ServiceQuery;
use orch_api::service::{NodeVerdict, ServiceDetail, ServiceUpdate, TaskExplanation};
use orch_core::{Command, Down, Explanation, StartRun, State, Task, UpdateService};
use orch_spec::id::TaskId;
use orch_spec::model::{Constraint, Duration, FailureAction, ServiceSpec, UpdateOrder};

use super::legacy::{self, unknown_to_a_manager};
use super::preflight::Plannable;
use super::{Asked, Body, Injected, Refused, Reply, image, not_found, propose, propose_with, response, view};

pub(super) fn find(state: &State, name: &str) -> Result<(String, String), Refused> {
    crate::view::service_name::find(state, name)?.ok_or_else(|| not_found("service", name))
}

pub(super) async fn services(Inject(server): Injected, query: Asked<ServiceQuery>) -> Reply<Vec<ServiceView>> {
    let Query(query) = query?;
    Ok(Json(server.control.read_present(|state: &State| {
        let stacks = state.stacks.keys().filter(|name| query.stack.as_ref().is_none_or(|wanted| wanted == *name));
        stacks.filter_map(|name| view::stack(state, name)).flat_map(|stack| stack.services).collect()
    })))
}

pub(super) async fn service(Inject(server): Injected, Path(name): Path<String>) -> Reply<ServiceDetail> {
    server.control.read_present(|state| {
        let (stack, service) = find(state, &name)?;
        let detail = detail(state, &stack, &service).ok_or_else(|| not_found("service", &name))?;
        let target = state.service_rollback_target(&stack, &service).ok();
        let release = target.and_then(|version| state.release_with(&stack, &service, version));
        Ok(Json(ServiceDetail { rollback: release.map(|release| release.number), ..detail }))
    })
}

pub(super) fn detail(state: &State, stack: &str, name: &str) -> Option<ServiceDetail> {
    let record = state.stacks.get(stack)?.services.get(name)?;
    let service = view::service(state, stack, name, view::awaited(state, stack).any(|awaited| awaited == name))?;
    let mut tasks: Vec<&Task> = state.service_tasks(stack, name).collect();
    tasks.sort_by(|a, b| a.order().cmp(&b.order()));

    let revision = state.revision(record.revision);
    let mut vips: BTreeMap<String, Vec<IpAddr>> = BTreeMap::new();
    for network in revision.networks.values().filter_map(|name| state.networks.get(name)) {
        if let Some(vip) = network.vips.get(&format!("{stack}/{name}")) {
            let addresses = [vip.ipv4.map(IpAddr::V4), vip.ipv6.map(IpAddr::V6)];
            vips.insert(network.name.0.clone(), addresses.into_iter().flatten().collect());
        }
    }

    Some(ServiceDetail {
        service,
        spec: Arc::new(revision.spec.without_log_credentials()),
        history: record.history.len(),
        rollback: None,
        vips,
        tasks: tasks.into_iter().map(|task| view::task(state, task)).collect(),
        definition: None,
    })
}

pub(super) async fn update(
    Inject(server): Injected,
    Path(name): Path<String>,
    body: Body<ServiceUpdate>,
) -> Reply<ApplyResponse> {
    let Json(request) = body?;
    let (stack, service) = server.control.read(|state| find(state, &name))?;
    let plannable = Plannable::wait(&server, &stack).await;

    let applied = server.control.read(|state| {
        let record = state.stacks.get(&stack)?.services.get(&service)?;
        Some(Arc::clone(&state.revision(record.revision).spec))
    });
    let applied = applied.ok_or_else(|| not_found("service", &name))?;

    let spec = Arc::new(changed(&applied, &request)?);
    let images = if spec.image == applied.image {
        BTreeMap::new()
    } else {
        image::ids(&server, [(service.as_str(), &*spec)].into_iter()).await?
    };
    let image_id = images.get(&spec.image).cloned().unwrap_or_default();

    let command = UpdateService { stack, service, spec, image_id, replicas: request.replicas, force: request.force };
    let checked = plannable.check(Command::UpdateService(command)).await?;
    Ok(Json(checked.propose(Some(Goal::Ready)).await?.into_response()))
}

/// The service with the requested changes.
fn changed(applied: &ServiceSpec, request: &ServiceUpdate) -> Result<ServiceSpec, ErrorDetail> {
    let mut spec = applied.clone();
    let invalid = |what: &str, text: &str| ErrorDetail::new(ErrorCode::Invalid, format!("`{text}` is not {what}"));

    if let Some(image) = &request.image {
        spec.image.clone_from(image);
    }
    for name in &request.remove_env {
        spec.environment.remove(name);
    }
    for (name, value) in &request.env {
        spec.environment.insert(name.clone(), Some(value.clone()));
    }

    let parse = |text: &String| text.parse::<Constraint>().map_err(|()| invalid("a constraint", text));
    for text in &request.remove_constraints {
        let constraint = parse(text)?;
        spec.deploy.placement.constraints.retain(|known| *known != constraint);
    }
    for text in &request.constraints {
        spec.deploy.placement.constraints.push(parse(text)?);
    }

    let mut rules = spec.deploy.update_config.unwrap_or_default();
    rules.parallelism = request.update_parallelism.or(rules.parallelism);
    if let Some(text) = &request.update_delay {
        rules.delay = Some(text.parse::<Duration>().map_err(|_| invalid("a duration such as 10s", text))?);
    }
    rules.order = match request.update_order.as_deref() {
        None => rules.order,
        Some("stop-first") => Some(UpdateOrder::StopFirst),
        Some("start-first") => Some(UpdateOrder::StartFirst),
        Some(text) => return Err(invalid("an order (stop-first, start-first)", text)),
    };
    rules.failure_action = match request.update_failure_action.as_deref() {
        None => rules.failure_action,
        Some("pause") => Some(FailureAction::Pause),
        Some("continue") => Some(FailureAction::Continue),
        Some("rollback") => Some(FailureAction::Rollback),
        Some(text) => return Err(invalid("a failure action (pause, continue, rollback)", text)),
    };
    if rules != spec.deploy.update_config.unwrap_or_default() {
        spec.deploy.update_config = Some(rules);
    }
    Ok(spec)
}

pub(super) async fn rollback(Inject(server): Injected, Path(name): Path<String>) -> Reply<ApplyResponse> {
    let (stack, service) = server.control.read(|state| find(state, &name))?;
    let (index, answer) = propose_with(&server, Command::RollbackService { stack, service }, Some(Goal::Ready)).await?;
    Ok(Json(response(index, answer)))
}

pub(super) async fn start_run(Inject(server): Injected, Path(name): Path<String>) -> Reply<JobRunResponse> {
    let (stack, job) = server.control.read(|state| {
        if legacy::jobs_have_no_runs(state) {
            return Err(unknown_to_a_manager("runs of jobs"));
        }
        find(state, &name)
    })?;

    let command = StartRun { stack: stack.clone(), job, scheduled_at: None };
    let (index, answer) = propose(&server, Command::StartRun(command)).await?;
    let Some(run) = answer.run else { return Err(ErrorDetail::new(ErrorCode::Failed, "no run was started").into()) };
    Ok(Json(JobRunResponse { index, id: format!("{stack}_{run}"), warnings: answer.warnings }))
}

pub(super) async fn remove(Inject(server): Injected, Path(name): Path<String>) -> Reply<ApplyResponse> {
    let (stack, service) = server.control.read(|state| find(state, &name))?;
    let command = Down { stack, services: vec![service], ..Down::default() };
    let (index, answer) = propose(&server, Command::RemoveStack(command)).await?;
    Ok(Json(response(index, answer)))
}

/// By id, a unique prefix of it, or the container's name.
pub(super) async fn why(Inject(server): Injected, Path(name): Path<String>) -> Reply<TaskExplanation> {
    server.control.read(|state| {
        let exact = state.tasks.get(&TaskId::from(name.as_str()));
        let named = || state.tasks.values().filter(|task| task.container_name == name).max_by_key(|task| task.sequence);
        let task = exact.or_else(named).or_else(|| by_prefix(state, &name)).ok_or_else(|| not_found("task", &name))?;
        Ok(Json(explain(state, task)))
    })
}

/// The only task whose ID begins with `prefix`.
fn by_prefix<'s>(state: &'s State, prefix: &str) -> Option<&'s Task> {
    let mut found = state.tasks.values().filter(|task| task.id.as_str().starts_with(prefix));
    let first = found.next()?;
    if prefix.is_empty() || found.next().is_some() { None } else { Some(first) }
}

fn explain(state: &State, task: &Task) -> TaskExplanation {
    let explanation = Explanation::of(state, &task.id).unwrap_or_default();
    let nodes = explanation.nodes.iter().map(|(id, obstacle)| NodeVerdict {
        node: id.0.clone(),
        hostname: state.nodes.get(id).map(|node| node.facts.hostname.clone()).unwrap_or_default(),
        fits: obstacle.is_none(),
        reason: obstacle.as_ref().map(|one| one.word().to_owned()).unwrap_or_default(),
        text: match obstacle {
            Some(obstacle) => obstacle.on_one(),
            None if state.is_faulty_for(id, task) => {
                "would take it if no other did: tasks keep failing there".to_owned()
            }
            None => "would take it".to_owned(),
        },
    });

    let events = state.events.since(0).filter(|event| event.id == task.id.as_str()).map(super::tail::event);
    TaskExplanation {
        task: view::task(state, task),
        summary: summary(state, task, &explanation),
        nodes: nodes.collect(),
        events: events.collect(),
    }
}

/// The explanation in one sentence.
fn summary(state: &State, task: &Task, explanation: &Explanation) -> String {
    let name = &task.container_name;
    if task.is_blocked() {
        return format!("{name} cannot start: {}", task.blocked());
    }

    let note = &task.status.note;
    if !note.is_empty()
        && let Some(node) = &task.node
    {
        let host = state.nodes.get(node).map_or(node.as_str(), |node| node.facts.hostname.as_str());
        return format!("{name} is {} on {host}: {note}", view::state_word(task.status.state));
    }

    if let Some(host) = view::down_node(state, task) {
        let pinning_volumes = state.pinning_volumes(task);
        let only = if pinning_volumes.is_empty() {
            state.folder_trouble(task).map(|why| format!("; {why}")).unwrap_or_default()
        } else {
            format!("; volume {} is nowhere else (`orch volume ls` names the ways out)", pinning_volumes.join(", "))
        };
        let was = view::state_word(task.status.state);
        return format!("{name} was {was} on {host}, which is down{only}");
    }

    if !task.waits().is_empty() {
        let waits: Vec<&str> = task.waits().iter().map(|wait| wait.text.as_str()).collect();
        return format!("{name} waits for {}", waits.join(" and "));
    }

    let Some(node) = &task.node else { return format!("{name} has no node: {explanation}") };
    let host = state.nodes.get(node).map_or(node.as_str(), |node| node.facts.hostname.as_str());
    let status = &task.status;
    let state_word = view::state_word(status.state);
    let stays = state.why_ended(task).map_or_else(String::new, |why| format!(", and is not restarted: {why}"));
    match (status.error.is_empty(), status.exit_code) {
        (false, _) => format!("{name} is {state_word} on {host}: {}{stays}", status.error),
        (true, Some(code)) => format!("{name} is {state_word} on {host} (exit code {code}){stays}"),
        (true, None) => format!("{name} is {state_word} on {host}{stays}"),
    }
}
