//! The routes of problems and notifications.

use std::sync::Arc;

use axum::extract::{Path, State as Inject};
use axum::{Json, Router};
use orch_api::control::IndexResponse;
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::router::Serve;
use orch_api::routes;
use orch_api::status::{ConfirmRequest, NotificationRequest, NotificationView, ProblemView};
use orch_core::rules::Level;
use orch_core::{Command, NotificationCommand, NotificationSettings, ProblemKind};
use orch_spec::model::ContentBytes;

use super::{Body, Injected, Refused, Reply, Server, legacy, not_found, propose};
use crate::leader::notifier::body::{self, Event, Sender};
use crate::leader::notifier::call;
use crate::view::problems;
use crate::view::snapshot::time;

/// Each has a queue in the state, and a task on the leader.
const MAX_NOTIFICATIONS: usize = 32;
/// URL, headers and template together.
const MAX_SETTINGS_BYTES: usize = 64 << 10;
/// A day: the services that alarm on silence offer no longer period that would be of use.
const MAX_HEARTBEAT_SECONDS: u64 = 86_400;

pub(super) fn routes() -> Router<Arc<Server>> {
    Router::new()
        .serve(&routes::PROBLEMS, problems)
        .serve(&routes::CONFIRM, confirm)
        .serve(&routes::NOTIFICATIONS, list)
        .serve(&routes::ADD_NOTIFICATION, add)
        .serve(&routes::REMOVE_NOTIFICATION, remove)
        .serve(&routes::TEST_NOTIFICATION, test)
}

async fn problems(Inject(server): Injected) -> Json<Vec<ProblemView>> {
    let now = server.control.now();
    let has_leader = server.control.leadership().borrow().leader.is_some();

    let faults = server.control.storage_faults();
    let (mut all, is_cluster) =
        server.control.read_present(|state| (problems::all(state, now, &faults), state.is_cluster()));
    // A manager that cannot store may know of no leader, though the others may have one.
    if is_cluster && !has_leader && server.control.disk_fault().is_none() {
        all.retain(|problem| problem.kind != ProblemKind::QuorumAtRisk);
        let refusal = server.nodes.as_ref().and_then(|nodes| nodes.leader.peers.refused_handshake());
        all.insert(0, problems::no_leader(refusal));
    }
    Json(all.iter().map(problems::view).collect())
}

async fn confirm(
    Inject(server): Injected,
    Path(stack): Path<String>,
    body: Body<ConfirmRequest>,
) -> Reply<IndexResponse> {
    let Json(ConfirmRequest { objects }) = body?;
    legacy::require(&server.control, Level::V0_4, "no consequences").await?;
    if !server.control.read(|state| state.stacks.contains_key(&stack)) {
        return Err(not_found("stack", &stack));
    }
    Ok(Json(IndexResponse { index: propose(&server, Command::Confirm { stack, objects }).await?.0 }))
}

async fn list(Inject(server): Injected) -> Json<Vec<NotificationView>> {
    Json(
        server
            .control
            .read(|state| state.notifications.iter().map(|(name, notification)| view(name, notification)).collect()),
    )
}

fn view(name: &str, notification: &orch_core::Notification) -> NotificationView {
    NotificationView {
        name: name.to_owned(),
        stacks: notification.settings.stacks.clone(),
        heartbeat: notification.settings.heartbeat_ms.map(|ms| ms / 1000),
        waiting: notification.queue.len(),
        dropped: notification.dropped,
        delivered_at: notification.delivered_at.map(time),
        failing_since: notification.failure.as_ref().map(|(since, _)| time(*since)),
        error: notification.failure.as_ref().map(|(_, why)| why.clone()),
        held: notification.is_held,
    }
}

/// The settings that a request asks for.
fn settings(request: NotificationRequest) -> Result<NotificationSettings, String> {
    let NotificationRequest { name, url, headers, template, stacks, heartbeat, replace: _ } = request;
    if let Some(name) = stacks.iter().chain([&name]).find(|name| !orch_spec::name::is_plain(name) || name.len() > 255) {
        return Err(format!("invalid name {name:?}: use letters, digits, `.`, `-` and `_`"));
    }
    if headers.iter().chain(&template).chain(&stacks).chain([&url]).map(String::len).sum::<usize>() > MAX_SETTINGS_BYTES
    {
        return Err(format!("URL, headers and template together have at most {} KiB", MAX_SETTINGS_BYTES >> 10));
    }
    if heartbeat.is_some_and(|seconds| !(1..=MAX_HEARTBEAT_SECONDS).contains(&seconds)) {
        return Err("the interval of a heartbeat is from 1s to 24h".to_owned());
    }
    if heartbeat.is_some() && !stacks.is_empty() {
        return Err("a heartbeat is of the whole cluster, and has no stacks".to_owned());
    }

    let settings = NotificationSettings {
        url: secret(&url),
        headers: headers.iter().map(|line| header(line)).collect(),
        template: template.map(|text| ContentBytes(text.into())),
        stacks,
        heartbeat_ms: heartbeat.map(|seconds| seconds * 1000),
    };

    call::address(&settings)?;
    body::render(&settings, &Event::Test, "", &Sender::default()).map_err(|why| format!("the template: {why}"))?;
    Ok(settings)
}

fn secret(text: &str) -> ContentBytes {
    ContentBytes(text.trim().into())
}

/// Splits `Name: value`. A line without a colon gets an empty name, which [`call::address`] refuses.
fn header(line: &str) -> (String, ContentBytes) {
    let (name, value) = line.split_once(':').unwrap_or_default();
    (name.to_owned(), secret(value))
}

async fn change(server: &Server, name: String, command: NotificationCommand) -> Reply<IndexResponse> {
    Ok(Json(IndexResponse { index: propose(server, Command::Notification { name, command }).await?.0 }))
}

async fn add(Inject(server): Injected, body: Body<NotificationRequest>) -> Reply<IndexResponse> {
    let Json(request) = body?;
    let name = request.name.clone();
    let replaces = request.replace;
    let settings = settings(request).map_err(|text| ErrorDetail::new(ErrorCode::Invalid, text))?;
    legacy::require(&server.control, Level::V0_3, "no notifications").await?;

    server.control.read(|state| match state.notifications.get(&name) {
        Some(present) if present.settings != settings && !replaces => {
            Err(ErrorDetail::new(ErrorCode::Conflict, format!("notification {name} exists with other settings"))
                .with_hint("`--replace` changes it, and keeps its waiting messages"))
        }
        None if state.notifications.len() >= MAX_NOTIFICATIONS => Err(ErrorDetail::new(
            ErrorCode::Invalid,
            format!("a cluster has at most {MAX_NOTIFICATIONS} notifications"),
        )),
        _ => Ok(()),
    })?;

    change(&server, name, NotificationCommand::Set(settings)).await
}

fn find(server: &Server, name: &str) -> Result<NotificationSettings, Refused> {
    let found =
        server.control.read(|state| state.notifications.get(name).map(|notification| notification.settings.clone()));
    found.ok_or_else(|| not_found("notification", name))
}

async fn remove(Inject(server): Injected, Path(name): Path<String>) -> Reply<IndexResponse> {
    find(&server, &name)?;
    change(&server, name, NotificationCommand::Remove).await
}

async fn test(Inject(server): Injected, Path(name): Path<String>) -> Reply<()> {
    let sent = call::send(&server.control, &find(&server, &name)?, &Event::Test, &Event::Test.id()).await;
    let result = match &sent {
        Ok(()) => NotificationCommand::Delivered(Event::Test.id()),
        Err(error) => NotificationCommand::Failed(error.text.clone()),
    };
    server.log.record_notification(name.clone(), result).await?;

    let Err(error) = sent else { return Ok(Json(())) };
    let text = if error.answer.is_empty() { error.text } else { format!("{}: {}", error.text, error.answer) };
    let hint = if error.is_temporary {
        "try again later".to_owned()
    } else {
        format!("`orch notify add --replace {name} …` corrects its URL or template")
    };
    Err(ErrorDetail::new(ErrorCode::Failed, text).with_hint(hint).into())
}
