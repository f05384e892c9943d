//! Start, stop and everything between creation and removal.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::IntoResponse;
use jiff::Timestamp;
use orch_api::client::ClientError;
use orch_api::control::EventAction;
use orch_api::error::Reason;
use orch_api::node::{AttachRequest, ContainerUpdate, ContainerView, StopRequest, WaitQuery, WaitUntil};
use orch_api::operation::Operation;
use orch_api::query::ContainerRemovalQuery;
use orch_api::route::{Call, Lines};
use orch_api::{routes, unenforced};
use orch_spec::request::{ActOptions, Action};
use serde_json::{Value, json};

use super::create::{check_name, name_taken};
use super::list::{is_alive, state};
use super::missing;
use super::request::HostConfig;
use crate::Docker;
use crate::body::{self, Query};
use crate::filter::Filters;
use crate::refusal::{Answer, Refusal};
use crate::version::Version;
use crate::{any_case, stream};

/// `304 Not Modified`: it is in this state already.
const UNCHANGED: StatusCode = StatusCode::NOT_MODIFIED;
const DONE: StatusCode = StatusCode::NO_CONTENT;

impl Docker {
    async fn control(&self, view: &ContainerView, operation: Operation, request: &StopRequest) -> Answer<()> {
        match operation.action(request).filter(|_| !view.stack.is_empty()) {
            // Users of Swarm end a container to get a fresh one.
            Some(action @ (Action::Stop | Action::Kill)) if self.is_kept_running(view).await? => {
                let timeout = if action == Action::Kill { Some(0) } else { request.timeout };
                self.act_on_task(view, Action::Restart, ActOptions { timeout, ..request.into() }).await
            }
            Some(action) => self.act_on_task(view, action, request.into()).await,
            None => self.act(view, operation.call(&view.id, request)).await,
        }
    }

    /// Records the signal that a container is about to get; `None` = its own stop signal.
    async fn kill_event(&self, view: &ContainerView, signal: Option<&str>) {
        let number = match signal {
            _ if !is_alive(view) => None,
            Some(text) => orch_spec::signal::number(text).map(i32::from),
            None => self.details(&view.id).await.ok().map(|details| details.engine.stop_signal),
        };
        let Some(number) = number else { return };
        let mut attributes = attributes(view);
        attributes.insert("signal".to_owned(), number.to_string());
        self.events.record("container", "kill", &view.id, attributes);
    }

    async fn act(&self, view: &ContainerView, call: Call<()>) -> Answer<()> {
        self.orch.send(call).await.map_err(|e| owned_by_stack(e, view))
    }
}

/// A container of a stack is changed through its stack: names the command.
fn owned_by_stack(error: ClientError, view: &ContainerView) -> Refusal {
    let refusal = missing(error, &view.name);
    if refusal.status != StatusCode::CONFLICT || view.stack.is_empty() {
        return refusal;
    }
    Refusal::conflict(format!(
        "container {} belongs to the stack {stack}: change the service {} in its stack file and run `orch up`",
        view.name,
        view.service,
        stack = view.stack
    ))
}

/// `POST /containers/{id}/start`.
pub(crate) async fn start(State(docker): State<Arc<Docker>>, Path(reference): Path<String>) -> Answer {
    let view = docker.container(&reference).await?;
    if state(&view) == "paused" {
        return Err(Refusal::conflict("cannot start a paused container, try unpause instead"));
    }
    if is_alive(&view) {
        return Ok(UNCHANGED.into_response());
    }
    let details = docker.details(&view.id).await?;
    for (setting, kind) in [("PidMode", "PID"), ("IpcMode", "IPC")] {
        if let Some(owner) = details.host_setting(setting).and_then(|mode| mode.strip_prefix("container:"))
            && details.spec.is_none()
            && let Ok(owner) = docker.container(owner).await
            && !is_alive(&owner)
        {
            let message = format!("failed to join {kind} namespace: container {} is not running", owner.id);
            return Err(Refusal::new(
                StatusCode::INTERNAL_SERVER_ERROR,
                format!("{message} (start {} first)", owner.name),
            ));
        }
    }
    if let Some(owner) = details.host_setting("IpcMode").and_then(|mode| mode.strip_prefix("container:"))
        && let Ok(owner) = docker.details(owner).await
        && details.spec.is_none()
        && matches!(owner.host_setting("IpcMode"), None | Some("" | "private" | "none"))
    {
        let hint = "hint: use IpcMode:shareable for the donor container";
        return Err(Refusal::invalid(format!("failed to join IPC namespace: non-shareable IPC ({hint})")));
    }
    if view.tty
        && let Ok((rows, columns)) = serde_json::from_value(details.record.host_config["ConsoleSize"].clone())
        && rows > 0
    {
        // The process may ask for the size before the client has sent it again.
        docker.resize(&view, (rows, columns)).await?;
    }
    docker.join_awaited_networks(&view).await?;
    let started = docker.control(&view, Operation::Start, &StopRequest::default()).await;
    started.map_err(|refusal| not_started(refusal, &view))?;
    Ok(DONE.into_response())
}

/// The refusal of a start. The docker command takes its exit code from Docker's words in it.
fn not_started(mut refusal: Refusal, view: &ContainerView) -> Refusal {
    let (status, words) = match refusal.exit_code {
        Some(127) => (StatusCode::BAD_REQUEST, "executable file not found in $PATH"),
        Some(126) => (StatusCode::BAD_REQUEST, "permission denied"),
        _ if refusal.reason == Some(Reason::PortInUse) => {
            (StatusCode::INTERNAL_SERVER_ERROR, "port is already allocated")
        }
        _ => return refusal,
    };
    refusal.status = status;
    if !refusal.message.contains(words) {
        let program = view.command.split(' ').next().unwrap_or_default();
        refusal.message =
            format!("failed to start container {}: {}: \"{program}\": {words}", view.name, refusal.message);
    }
    refusal
}

/// Nanoseconds since the epoch.
fn now() -> i64 {
    i64::try_from(Timestamp::now().as_nanosecond()).unwrap_or(i64::MAX)
}

/// Names the operation in the refusal of an invalid signal.
fn refused(operation: &str, reference: &str, refusal: Refusal) -> Refusal {
    if refusal.status != StatusCode::BAD_REQUEST {
        return refusal;
    }
    Refusal { message: format!("cannot {operation} container: {reference}: {}", refusal.message), ..refusal }
}

fn stop_request(query: &Query) -> Answer<StopRequest> {
    Ok(StopRequest { timeout: query.number("t")?, signal: query.get("signal").map(str::to_owned) })
}

/// `POST /containers/{id}/stop`.
pub(crate) async fn stop(State(docker): State<Arc<Docker>>, Path(reference): Path<String>, query: Query) -> Answer {
    let request = stop_request(&query)?;
    let view = docker.container(&reference).await?;
    if !is_alive(&view) {
        return Ok(UNCHANGED.into_response());
    }
    docker.kill_event(&view, request.signal.as_deref()).await;
    let before = now();
    docker.control(&view, Operation::Stop, &request).await.map_err(|refusal| refused("stop", &reference, refusal))?;
    docker.events.record_after(EventAction::Die, before, "stop", &view).await;
    Ok(DONE.into_response())
}

/// `POST /containers/{id}/restart`.
pub(crate) async fn restart(State(docker): State<Arc<Docker>>, Path(reference): Path<String>, query: Query) -> Answer {
    let request = stop_request(&query)?;
    let view = docker.container(&reference).await?;
    docker.join_awaited_networks(&view).await?;
    docker.kill_event(&view, request.signal.as_deref()).await;
    let before = now();
    // The restart goes on when its client has left, and so does its event.
    let restarted = tokio::spawn(async move {
        docker.control(&view, Operation::Restart, &request).await.map_err(|refusal| not_started(refusal, &view))?;
        docker.events.record_after(EventAction::Start, before, "restart", &view).await;
        Ok(DONE.into_response())
    });
    restarted.await.map_err(|error| Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?
}

/// `POST /containers/{id}/kill`.
pub(crate) async fn kill(State(docker): State<Arc<Docker>>, Path(reference): Path<String>, query: Query) -> Answer {
    let view = docker.container(&reference).await?;
    if !is_alive(&view) {
        let message = format!("cannot kill container: {reference}: container {} is not running", view.id);
        return Err(Refusal::conflict(message));
    }
    let request = StopRequest { timeout: None, signal: query.get("signal").map(str::to_owned) };
    docker.kill_event(&view, request.signal.as_deref().or(Some("KILL"))).await;
    docker.control(&view, Operation::Kill, &request).await.map_err(|refusal| refused("kill", &reference, refusal))?;
    Ok(DONE.into_response())
}

/// `POST /containers/{id}/pause`.
pub(crate) async fn pause(State(docker): State<Arc<Docker>>, Path(reference): Path<String>) -> Answer {
    let view = docker.container(&reference).await?;
    match state(&view) {
        "running" => {}
        "paused" => return Err(Refusal::conflict(format!("Container {} is already paused", view.id))),
        _ => return Err(Refusal::conflict(format!("container {} is not running", view.id))),
    }
    docker.control(&view, Operation::Pause, &StopRequest::default()).await?;
    Ok(DONE.into_response())
}

/// `POST /containers/{id}/unpause`.
pub(crate) async fn unpause(State(docker): State<Arc<Docker>>, Path(reference): Path<String>) -> Answer {
    let view = docker.container(&reference).await?;
    if state(&view) != "paused" {
        return Err(Refusal::conflict(format!("Container {} is not paused", view.id)));
    }
    docker.control(&view, Operation::Unpause, &StopRequest::default()).await?;
    Ok(DONE.into_response())
}

/// `POST /containers/{id}/wait`. The response begins at once: clients wait first and then start the container.
pub(crate) async fn wait(State(docker): State<Arc<Docker>>, Path(reference): Path<String>, query: Query) -> Answer {
    let view = docker.container(&reference).await?;
    let until = match query.get("condition").unwrap_or("not-running") {
        "not-running" => WaitUntil::Exited,
        "next-exit" => WaitUntil::NextExit,
        "removed" => WaitUntil::Removed,
        other => return Err(Refusal::invalid(format!("invalid condition: \"{other}\""))),
    };
    let (sender, body) = stream::body();
    if until == WaitUntil::Exited && !is_alive(&view) {
        let code = view.exit_code.unwrap_or(0);
        return Ok(Json(json!({ "StatusCode": code })).into_response());
    }
    // Read as a stream, the answer begins as soon as the node waits.
    let wait = routes::WAIT_FOR_CONTAINER.read_as::<Lines<i32>>();
    let mut codes =
        docker.orch.call(&wait, [&view.id], &WaitQuery { until }).await.map_err(|e| missing(e, &reference))?;
    tokio::spawn(async move {
        tokio::select! {
            code = codes.next() => {
                let answer = match code {
                    Ok(code) => json!({ "StatusCode": code.unwrap_or(0) }),
                    Err(error) => json!({ "StatusCode": 125, "Error": { "Message": error.to_string() } }),
                };
                let _ = sender.send(stream::line(&answer)).await;
            }
            () = sender.closed() => {}
        }
    });
    Ok(stream::response("application/json", body))
}

/// `DELETE /containers/{id}`.
pub(crate) async fn remove(State(docker): State<Arc<Docker>>, Path(reference): Path<String>, query: Query) -> Answer {
    let view = docker.container(&reference).await?;
    let force = query.flag("force");
    if query.flag("link") {
        return Err(Refusal::unsupported("links", "containers of a network resolve each other by name"));
    }
    if is_alive(&view) && !force {
        return Err(Refusal::conflict(format!(
            "cannot remove container \"{reference}\": container is {}: stop the container before removing or force remove",
            state(&view)
        )));
    }
    docker.kill_event(&view, Some("KILL")).await;
    docker.remove_container(&view, force, query.flag("v")).await?;
    Ok(DONE.into_response())
}

impl Docker {
    /// Removes a container.
    pub(crate) async fn remove_container(&self, view: &ContainerView, force: bool, volumes: bool) -> Answer<()> {
        if view.stack.is_empty() {
            let query = ContainerRemovalQuery { force, volumes };
            self.orch.call(&routes::REMOVE_CONTAINER, [&view.id], &query).await.map_err(|e| owned_by_stack(e, view))?;
        } else {
            let options =
                ActOptions { timeout: Some(0), remove_volumes: volumes, stop: force, ..ActOptions::default() };
            let is_replaced = self.is_kept_running(view).await?;
            self.act_on_task(view, Action::Remove, options).await?;
            if is_replaced {
                self.replace_task(view).await?;
            }
        }
        self.records.forget(&view.id);
        Ok(())
    }
}

/// `POST /containers/prune`.
pub(crate) async fn prune(State(docker): State<Arc<Docker>>, query: Query) -> Answer {
    let filters = Filters::parse(query.get("filters"), &["label", "label!", "until"])?;
    let filter = filters.for_prune()?;
    let pruned = docker.orch.prune_containers(&filter).await?;
    for id in &pruned.removed {
        docker.records.forget(id);
    }
    let mut answer = json!({ "ContainersDeleted": pruned.removed, "SpaceReclaimed": pruned.reclaimed });
    if let Some(text) = docker.spared_by_prune(&filter).await {
        answer["Warnings"] = json!([text]);
    }
    Ok(Json(answer).into_response())
}

/// `POST /containers/{id}/rename`.
pub(crate) async fn rename(State(docker): State<Arc<Docker>>, Path(reference): Path<String>, query: Query) -> Answer {
    let view = docker.container(&reference).await?;
    let name = query.get("name").unwrap_or_default().trim_start_matches('/').to_owned();
    if name.is_empty() {
        return Err(Refusal::invalid("New name cannot be empty"));
    }
    if name == view.name {
        return Err(Refusal::invalid("Renaming a container with the same name as its current name"));
    }
    let of_new_name = |refusal: Refusal| Refusal {
        message: format!("Error when allocating new name: {}", refusal.message),
        ..refusal
    };
    check_name(&name).map_err(of_new_name)?;
    let update = ContainerUpdate { name: Some(name.clone()), ..ContainerUpdate::default() };
    if let Err(refusal) = docker.act(&view, routes::UPDATE_CONTAINER.with([&view.id], &update)).await {
        let taken = if refusal.status == StatusCode::CONFLICT { name_taken(&docker, &name).await } else { None };
        return Err(taken.map_or(refusal, of_new_name));
    }
    docker.records.forget(&view.id);
    Ok(DONE.into_response())
}

/// The fields of `HostConfig` that an update carries out.
const UPDATED: [&str; 12] = [
    "BlkioWeight",
    "CpuPeriod",
    "CpuQuota",
    "CpuShares",
    "CpusetCpus",
    "CpusetMems",
    "Memory",
    "MemoryReservation",
    "MemorySwap",
    "NanoCpus",
    "PidsLimit",
    "RestartPolicy",
];

/// `POST /containers/{id}/update`.
pub(crate) async fn update(
    State(docker): State<Arc<Docker>>,
    Path(reference): Path<String>,
    version: Version,
    body: body::Json<Value>,
) -> Answer {
    let body::Json(mut raw) = body;
    let request: HostConfig = any_case::read(&mut raw).map_err(|e| Refusal::invalid(format!("invalid update: {e}")))?;
    let is_fixed = |(name, value): &(&String, &Value)| !UPDATED.contains(&name.as_str()) && any_case::is_set(value);
    let fixed = raw.as_object().into_iter().flatten().filter(is_fixed);
    let mut warnings: Vec<String> =
        fixed.map(|(name, _)| format!("{name} has no effect: an update cannot change it")).collect();
    let view = docker.container(&reference).await?;
    let policy = &request.restart_policy;
    let is_removed = docker.details(&view.id).await?.record.host_config["AutoRemove"] == true;
    if is_removed && !matches!(policy.name.as_str(), "" | "no") {
        let message = "Restart policy cannot be updated because AutoRemove is enabled for the container";
        return Err(Refusal::conflict(format!("Cannot update container {}: {message}", view.id)));
    }
    let restart = match (policy.name.as_str(), policy.maximum_retry_count) {
        ("", _) => None,
        (name, 0) => Some(name.to_owned()),
        (name, attempts) => Some(format!("{name}:{attempts}")),
    };
    let positive = |number: i64| u64::try_from(number).ok().filter(|number| *number > 0);
    let update = ContainerUpdate {
        name: None,
        restart,
        nano_cpus: positive(request.nano_cpus),
        cpu_shares: positive(request.cpu_shares),
        cpu_period: positive(request.cpu_period),
        cpu_quota: Some(request.cpu_quota).filter(|quota| *quota != 0),
        cpuset: Some(request.cpuset_cpus.clone()).filter(|cpus| !cpus.is_empty()),
        memory: positive(request.memory),
        memory_swap: Some(request.memory_swap).filter(|swap| *swap != 0),
        memory_reservation: positive(request.memory_reservation),
        cpuset_mems: Some(request.cpuset_mems.clone()).filter(|nodes| !nodes.is_empty()),
        // Before version 1.40 clients always send the field, and Docker ignores it.
        pids: request.pids_limit.filter(|_| version >= Version(40)).map(|limit| limit.max(0)),
        blkio_weight: Some(request.blkio_weight).filter(|weight| *weight != 0),
    };
    docker.act(&view, routes::UPDATE_CONTAINER.with([&view.id], &update)).await?;
    docker.records.forget(&view.id);
    warnings.extend(
        unenforced::warnings(&docker.orch, unenforced::limits_of_update(&update)).await.into_iter().map(String::from),
    );
    Ok(Json(json!({ "Warnings": warnings })).into_response())
}

/// `POST /containers/{id}/resize`. Attaching sets the size, also before the start.
pub(crate) async fn resize(State(docker): State<Arc<Docker>>, Path(reference): Path<String>, query: Query) -> Answer {
    let (rows, columns) = size(&query)?;
    let view = docker.container(&reference).await?;
    if !is_alive(&view) {
        return Err(Refusal::conflict(format!("container {} is not running", view.id)));
    }
    docker.resize(&view, (rows, columns)).await?;
    Ok(StatusCode::OK.into_response())
}

impl Docker {
    /// Sets the size of a container's terminal, rows first.
    async fn resize(&self, view: &ContainerView, size: (u16, u16)) -> Answer<()> {
        let request = AttachRequest { stdin: false, size: Some(size), start: false };
        drop(self.orch.call(&routes::ATTACH, [&view.id], &request).await.map_err(|e| missing(e, &view.name))?);
        Ok(())
    }
}

/// `h` and `w`.
pub(crate) fn size(query: &Query) -> Answer<(u16, u16)> {
    match (query.number("h")?, query.number("w")?) {
        (Some(rows), Some(columns)) => Ok((rows, columns)),
        _ => Err(Refusal::invalid("the size of a terminal needs h and w")),
    }
}

/// The attributes of a container's events.
pub(crate) fn attributes(view: &ContainerView) -> BTreeMap<String, String> {
    let mut attributes = super::record::own_labels(&view.labels);
    attributes.insert("name".to_owned(), view.name.clone());
    attributes.insert("image".to_owned(), view.image.clone());
    attributes
}
