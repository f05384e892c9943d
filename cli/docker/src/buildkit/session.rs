//! `POST /session`: a client offers services for its builds. Here the client is the server: it has the files, secrets and logins.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::header::{CONTENT_TYPE, TE};
use axum::http::{HeaderMap, HeaderValue, Method};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::TokioExecutor;
use orch_api::client::escape;
use prost::Message;
use tokio::sync::Notify;

use super::grpc::{Code, Messages, Status, framed};
use super::hijack;
use crate::Docker;
use crate::refusal::{Answer, Refusal};

/// Longest wait of a build for its session, which the client opens at the same time.
const SESSION_TIMEOUT: Duration = Duration::from_secs(5);

/// The open sessions by id.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    open: Mutex<BTreeMap<String, Arc<Session>>>,
    changed: Notify,
}

/// A client that offers services.
#[derive(Debug)]
pub(crate) struct Session {
    connection: SendRequest<Body>,
    methods: Vec<String>,
    /// The same for all builds of a project; empty if the client gives none.
    pub(crate) shared_key: String,
}

/// `POST /session`.
pub(crate) async fn open(State(docker): State<Arc<Docker>>, mut request: Request) -> Answer {
    let text = |value: &HeaderValue| value.to_str().unwrap_or_default().to_owned();
    let headers = request.headers();
    let id = headers.get("x-docker-expose-session-uuid").map(text).filter(|id| !id.is_empty());
    let id = id.ok_or_else(|| Refusal::invalid("the header X-Docker-Expose-Session-Uuid is missing"))?;
    let methods = headers.get_all("x-docker-expose-session-grpc-method").iter().map(text).collect();
    let shared_key = headers.get("x-docker-expose-session-sharedkey").map(text).unwrap_or_default();
    let (upgrade, response) = hijack(&mut request)?;
    tokio::spawn(async move {
        let Ok(client) = upgrade.await else { return };
        let Ok((connection, running)) = handshake(TokioExecutor::new(), client).await else { return };
        let sessions = &docker.buildkit.sessions;
        sessions.lock().insert(id.clone(), Arc::new(Session { connection, methods, shared_key }));
        sessions.changed.notify_waiters();
        if let Err(error) = running.await {
            tracing::debug!(session = id, %error, "a build client's session ended with an error");
        }
        sessions.lock().remove(&id);
    });
    Ok(response)
}

impl Sessions {
    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeMap<String, Arc<Session>>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The session with this id, which may still be opening.
    pub(crate) async fn find(&self, id: &str) -> Result<Arc<Session>, Status> {
        let found = async {
            loop {
                let changed = self.changed.notified();
                tokio::pin!(changed);
                changed.as_mut().enable();
                if let Some(session) = self.lock().get(id).cloned() {
                    return session;
                }
                changed.await;
            }
        };
        let missing = |_| Status::new(Code::NotFound, format!("the client has not opened its session {id}"));
        tokio::time::timeout(SESSION_TIMEOUT, found).await.map_err(missing)
    }
}

impl Session {
    /// Whether the client has this service.
    pub(crate) fn offers(&self, method: &str) -> bool {
        self.methods.iter().any(|offered| offered == method)
    }

    /// Begins a call with any number of messages in both directions.
    pub(crate) async fn call(
        &self,
        method: &str,
        metadata: HeaderMap,
        messages: Body,
    ) -> Result<Messages<Incoming>, Status> {
        if !self.offers(method) {
            return Err(Status::new(Code::Unimplemented, format!("the client does not offer {method}")));
        }
        let mut request = Request::new(messages);
        *request.method_mut() = Method::POST;
        *request.uri_mut() = format!("http://localhost{method}")
            .parse()
            .map_err(|error| Status::new(Code::Internal, format!("{method}: {error}")))?;
        *request.headers_mut() = metadata;
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        request.headers_mut().insert(TE, HeaderValue::from_static("trailers"));
        let gone = |error| Status::new(Code::Unavailable, format!("the client's session has ended: {error}"));
        let response = self.connection.clone().send_request(request).await.map_err(gone)?;
        Status::check(response.headers())?;
        Ok(Messages::new(response.into_body()))
    }

    /// A call with one message in each direction.
    pub(crate) async fn ask<M: Message + Default>(&self, method: &str, question: &impl Message) -> Result<M, Status> {
        self.call(method, HeaderMap::new(), Body::from(framed(question))).await?.one().await
    }
}

/// Adds values to the metadata of a call. As in BuildKit, those that are not plain ASCII are escaped, and a further entry says so.
pub(crate) fn add_metadata(metadata: &mut HeaderMap, name: &'static str, values: &[String]) {
    let is_plain = |value: &String| value.bytes().all(|byte| matches!(byte, b' '..=b'~'));
    let are_plain = values.iter().all(is_plain);
    for value in values {
        let text = if are_plain { value.clone() } else { escape(value) };
        if let Ok(text) = HeaderValue::from_str(&text) {
            metadata.append(name, text);
        }
    }
    if !are_plain && let Ok(name) = format!("{name}-encoded").parse::<axum::http::HeaderName>() {
        metadata.insert(name, HeaderValue::from_static("1"));
    }
}

/// A body from a channel, whose end is that of the call's input.
pub(crate) fn input() -> (tokio::sync::mpsc::Sender<bytes::Bytes>, Body) {
    let (sender, body) = crate::stream::body();
    (sender, Body::new(body.map_err(axum::Error::new)))
}
