//! Requests of clients that are bound to stacks.
//!
//! The state machine checks their changes ([`orch_core::Forbidden`]). Here is the rest: what they see, and what they do in containers. A
//! route that is not listed is refused.

use std::collections::BTreeSet;

use axum::Json;
use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::StatusCode;
use axum::http::header::{CONTENT_LENGTH, TRANSFER_ENCODING};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use orch_api::error::ErrorDetail;
use orch_api::node::ExecRequest;
use orch_core::State;
use serde_json::Value;

use crate::control::Control;
use crate::refused::{MAX_JSON_BYTES, Refused};

/// How a request is confined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    /// It concerns no stack, and changes nothing that other stacks use.
    Free,
    /// Its path names the stack.
    Stack,
    /// The state machine checks the command, or the handler what it returns.
    Checked,
    /// The answer consists of objects that name their stack at this place (a JSON pointer); those of others are left out.
    Listed(&'static str),
    /// It reads from a container.
    Look,
    /// It acts within a container.
    Enter,
    /// It runs a command in a container.
    Exec,
}

fn way(method: &str, path: &str) -> Option<Way> {
    use Way::{Checked, Enter, Exec, Free, Listed, Look, Stack};
    let container = path.strip_prefix("/v1/containers/{id}");
    Some(match (method, path) {
        ("GET" | "HEAD", "/v1/cluster" | "/v1/openapi.json") => Free,
        // Renews the caller's own certificate.
        ("POST", "/v1/cluster/certificate") => Free,
        // Images belong to no stack. To change or send one could change what others run.
        ("GET" | "HEAD", "/v1/images" | "/v1/image" | "/v1/image/history" | "/v1/images/resolve") => Free,
        ("POST", "/v1/images/pull" | "/v1/images/outdated" | "/v1/registry/login" | "/v1/registry/search") => Free,
        ("POST", "/v1/registry/tags" | "/v1/registry/manifest") => Free,
        (_, path) if path.starts_with("/v1/stacks/{name}") => Stack,
        ("GET", "/v1/events") => Checked,
        ("GET", "/v1/stacks") => Listed("/name"),
        ("GET", "/v1/tasks/{id}/why") => Listed("/task/stack"),
        ("GET", "/v1/services/{id}") => Listed("/service/stack"),
        ("GET", "/v1/containers" | "/v1/networks" | "/v1/services" | "/v1/tasks" | "/v1/volumes") => Listed("/stack"),
        ("GET", "/v1/networks/{name}" | "/v1/tasks/{id}" | "/v1/volumes/{name}") => Listed("/stack"),
        ("POST" | "DELETE", path)
            if ["/v1/networks/{name}", "/v1/services/{id}", "/v1/tasks/{id}", "/v1/volumes/{name}"]
                .iter()
                .any(|object| path.starts_with(object)) =>
        {
            Checked
        }
        ("GET", _) if matches!(container, Some("" | "/changes" | "/inspect" | "/logs" | "/stats" | "/top")) => Look,
        ("POST", _) if container == Some("/wait") => Look,
        ("GET" | "PUT", _) if matches!(container, Some("/archive" | "/archive/directory" | "/archive/stat")) => Enter,
        ("GET", _) if container == Some("/export") => Enter,
        ("POST", _) if matches!(container, Some("/attach" | "/kill")) => Enter,
        ("POST", _) if container == Some("/exec") => Exec,
        _ => return None,
    })
}

/// A client that is bound to stacks.
pub(super) struct Client<'a> {
    /// The name in its certificate.
    pub(super) name: &'a str,
    /// Its stacks.
    pub(super) stacks: &'a BTreeSet<String>,
}

/// Runs a request of a client that is bound to stacks, as far as it may.
pub(super) async fn run(control: &Control, client: &Client<'_>, route: &str, request: Request, next: Next) -> Response {
    let refuse = |text: String| Refused::from(ErrorDetail::new("forbidden", text)).into_response();
    let stacks = client.stacks.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
    let elsewhere = || refuse(format!("client {} may only see and change the stacks {stacks}", client.name));
    let Some(way) = way(request.method().as_str(), route) else { return elsewhere() };
    // The third part of `/v1/stacks/NAME` and `/v1/containers/ID`. Names of stacks and ids need no escapes.
    let named = request.uri().path().split('/').nth(3).unwrap_or_default().to_owned();
    match way {
        Way::Free | Way::Checked => next.run(request).await,
        Way::Stack if client.stacks.contains(&named) => next.run(request).await,
        Way::Stack => elsewhere(),
        Way::Listed(place) => keep(next.run(request).await, place, client.stacks).await,
        Way::Look | Way::Enter | Way::Exec => {
            let found = control.read(|state| {
                let stack = stack_of(state, &named)?;
                Some((client.stacks.contains(&stack), state.check_entry(client.name, &stack)))
            });
            match found {
                Some((true, _)) if way == Way::Look => next.run(request).await,
                Some((true, Err(refusal))) => Refused::from(refusal).into_response(),
                Some((true, Ok(()))) if way == Way::Enter => next.run(request).await,
                Some((true, Ok(()))) => match unprivileged(request).await {
                    Ok(request) => next.run(request).await,
                    Err(detail) => Refused::from(detail).into_response(),
                },
                _ => refuse(format!(
                    "container {named} is not known by this id in the stacks {stacks}, to which client {} is bound",
                    client.name
                )),
            }
        }
    }
}

/// The stack of a container by its whole id. A name or the beginning of an id could mean another container on the node.
fn stack_of(state: &State, id: &str) -> Option<String> {
    let task = state.tasks.values().find(|task| !id.is_empty() && task.status.container == id)?;
    Some(task.stack.clone())
}

/// Refuses `exec --privileged`. The body is written again, so that the node reads what was checked here.
async fn unprivileged(request: Request) -> Result<Request, ErrorDetail> {
    let invalid = |text: String| ErrorDetail::new("invalid", format!("invalid request: {text}"));
    let (mut parts, body) = request.into_parts();
    let body = to_bytes(body, MAX_JSON_BYTES).await.map_err(|error| invalid(error.to_string()))?;
    let exec: ExecRequest = serde_json::from_slice(&body).map_err(|error| invalid(error.to_string()))?;
    if exec.privileged {
        return Err(ErrorDetail::new(
            "forbidden",
            "`--privileged` is not allowed for a client that is bound to stacks",
        ));
    }
    let body = serde_json::to_vec(&exec).map_err(|error| invalid(error.to_string()))?;
    parts.headers.remove(TRANSFER_ENCODING);
    parts.headers.insert(CONTENT_LENGTH, body.len().into());
    Ok(Request::from_parts(parts, Body::from(body)))
}

/// Leaves out of an answer what belongs to other stacks.
async fn keep(response: Response, place: &str, stacks: &BTreeSet<String>) -> Response {
    if response.status() != StatusCode::OK {
        return response;
    }
    let is_own =
        |object: &Value| object.pointer(place).and_then(Value::as_str).is_some_and(|stack| stacks.contains(stack));
    let (mut parts, body) = response.into_parts();
    let read = to_bytes(body, usize::MAX).await.ok().and_then(|body| serde_json::from_slice(&body).ok());
    parts.headers.remove(CONTENT_LENGTH);
    match read {
        Some(Value::Array(mut all)) => {
            all.retain(is_own);
            (parts.headers, Json(all)).into_response()
        }
        Some(one) if is_own(&one) => (parts.headers, Json(one)).into_response(),
        _ => Refused::from(ErrorDetail::new("not_found", "there is no such object in the stacks of this client"))
            .into_response(),
    }
}

#[cfg(test)]
mod tests {
    use orch_api::access::{Access, RULES};

    use super::*;

    /// Everything else is refused. A new route must be judged, and then listed in [`way`] or here.
    #[test]
    fn routes_beyond_stacks_are_closed() {
        let open_to_clients = RULES.iter().filter(|rule| matches!(rule.access, Access::Read | Access::Deploy));
        let closed = open_to_clients.filter(|rule| way(rule.method, rule.path).is_none());
        let closed: Vec<String> = closed.map(|rule| format!("{} {}", rule.method, rule.path)).collect();
        let expected = [
            "POST /v1/networks",
            "POST /v1/volumes",
            "GET /v1/secrets",
            "POST /v1/secrets",
            "GET /v1/secrets/{name}",
            "POST /v1/secrets/{name}",
            "DELETE /v1/secrets/{name}",
            "GET /v1/configs",
            "POST /v1/configs",
            "GET /v1/configs/{name}",
            "POST /v1/configs/{name}",
            "DELETE /v1/configs/{name}",
            "GET /v1/nodes",
            "GET /v1/nodes/{id}",
            "GET /v1/nodes/{id}/drain",
            "GET /v1/cluster/rebalance",
            "GET /metrics",
            "GET /v1/info",
            "GET /v1/df",
            "POST /v1/containers",
            "POST /v1/containers/run",
            "DELETE /v1/containers/{id}",
            "POST /v1/containers/{id}/networks",
            "DELETE /v1/containers/{id}/networks/{name}",
            "POST /v1/containers/{id}/start",
            "POST /v1/containers/{id}/stop",
            "POST /v1/containers/{id}/restart",
            "POST /v1/containers/{id}/pause",
            "POST /v1/containers/{id}/unpause",
            "POST /v1/containers/{id}/commit",
            "POST /v1/containers/{id}/update",
            "DELETE /v1/image",
            "GET /v1/image/files",
            "POST /v1/image/tag",
            "GET /v1/images/offer",
            "POST /v1/images/offer",
            "GET /v1/images/blobs/{digest}",
            "PUT /v1/images/blobs/{digest}",
            "POST /v1/images/push",
            "POST /v1/build",
            "POST /v1/build/archives",
            "POST /v1/build/contexts",
            "PUT /v1/build/contexts/{id}",
            "POST /v1/images/import",
            "POST /v1/images/load",
            "GET /v1/images/save",
            "GET /v1/node/events",
            "GET /v1/node/volumes",
            "POST /v1/node/volumes",
            "GET /v1/node/volumes/{name}",
            "DELETE /v1/node/volumes/{name}",
            "GET /v1/node/volumes/{name}/archive",
            "PUT /v1/node/volumes/{name}/archive",
            "GET /v1/node/volumes/{name}/summary",
        ];
        assert_eq!(closed, expected);
    }

    #[tokio::test]
    async fn answers_contain_only_own_stacks() {
        let stacks = BTreeSet::from(["shop".to_owned()]);
        let kept = async |value: Value| {
            let response = keep(Json(value).into_response(), "/stack", &stacks).await;
            let status = response.status().as_u16();
            (status, String::from_utf8(to_bytes(response.into_body(), 1000).await.unwrap().to_vec()).unwrap())
        };
        let (shop, blog) = (serde_json::json!({"stack": "shop"}), serde_json::json!({"stack": "blog"}));
        let none = serde_json::json!({"name": "x"});
        assert_eq!(kept(serde_json::json!([shop, blog, none])).await, (200, r#"[{"stack":"shop"}]"#.to_owned()));
        assert_eq!(kept(shop).await, (200, r#"{"stack":"shop"}"#.to_owned()));
        assert_eq!(kept(blog).await.0, 404);
        assert_eq!(kept(none).await.0, 404);
    }
}
