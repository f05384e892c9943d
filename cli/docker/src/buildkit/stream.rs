//! `POST /build` with a session: Docker's command up to version 22 uses it for BuildKit without `buildx`. The response has the progress.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::http::Response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use orch_api::build::{ArchiveAnswer, BuildRequest};
use orch_api::routes;
use prost::Message;
use serde_json::json;

use super::grpc::{Code, Status};
use super::message::SolveRequest;
use super::request::{Origin, Wanted};
use super::solve::run;
use crate::Docker;
use crate::body::Query;
use crate::refusal::{Answer, Refusal};
use crate::stream;

/// Says that the context is in the session.
const SESSION: &str = "client-session";
/// Says that the context is an archive, which a request with this and the id of the build brings.
const UPLOAD: &str = "upload-request";

/// `POST /build/cancel`.
pub(crate) async fn cancel(State(docker): State<Arc<Docker>>, query: Query) -> Answer {
    let job = docker.buildkit.jobs.open(query.get("id").unwrap_or_default());
    let job = job.map_err(|status| Refusal::invalid(status.message))?;
    job.end(Err(Status::new(Code::Canceled, "the build was canceled")));
    Ok(Response::new(Body::empty()))
}

/// Answers a request whose parameters have been read.
pub(crate) async fn build(
    docker: Arc<Docker>,
    query: &Query,
    request: BuildRequest,
    body: Body,
) -> Answer<Response<Body>> {
    let refused = |status: Status| Refusal::invalid(status.message);
    // Older clients give no id of the build.
    let id = query.get("buildid").or_else(|| query.get("session")).unwrap_or_default();
    if let Some(id) = id.strip_prefix(UPLOAD).and_then(|id| id.strip_prefix(':')) {
        let sent: ArchiveAnswer = docker.upload(routes::SEND_BUILD_ARCHIVE.with([], &()), body).await?;
        docker.buildkit.jobs.open(id).map_err(refused)?.received(sent.id);
        return Ok(Response::new(Body::empty()));
    }
    let text = |name: &str| query.get(name).unwrap_or_default().to_owned();
    if query.get("outputs").is_some_and(|outputs| !matches!(outputs, "null" | "[]")) {
        return Err(Refusal::unsupported("--output", "use `docker buildx build` or `orch image build --output`"));
    }
    let context = match query.get("remote") {
        Some(SESSION) | None => Origin::Folder("context".into()),
        Some(UPLOAD) => {
            let archive = docker.buildkit.jobs.open(id).map_err(refused)?.archive().await;
            Origin::Archive(archive.ok_or_else(|| Refusal::invalid("the archive of the build context is missing"))?)
        }
        Some(url) => Origin::Url(url.to_owned()),
    };
    let is_local = matches!(context, Origin::Folder(_));
    let wanted = Wanted {
        request,
        dockerfile: is_local.then(|| "dockerfile".into()),
        context,
        contexts: Default::default(),
        sessions: Default::default(),
    };
    let job = docker.buildkit.jobs.open(id).map_err(refused)?;
    let running = job.begin(Arc::new(SolveRequest::default())).map_err(refused)?;
    let mut messages = job.follow().map_err(refused)?;
    let (sender, out) = stream::body();
    let session = text("session");
    tokio::spawn(async move {
        let work = async {
            let built = run(&docker, &job, &session, &wanted).await;
            drop(running);
            built
        };
        let report = async {
            while let Some(message) = messages.recv().await {
                let trace = STANDARD.encode(message.encode_to_vec());
                let line = json!({ "id": "moby.buildkit.trace", "aux": trace });
                if sender.send(stream::line(&line)).await.is_err() {
                    return;
                }
            }
        };
        let (built, ()) = tokio::select! {
            both = async { tokio::join!(work, report) } => both,
            // Without a result of its own, the build ends early only when the client cancels it.
            canceled = job.ended() => (canceled, ()),
            () = sender.closed() => return docker.buildkit.jobs.close(&job.id),
        };
        let last = match built {
            Ok(id) => json!({ "id": "moby.image.id", "aux": { "ID": id } }),
            Err(error) => json!({ "errorDetail": { "message": error.message }, "error": error.message }),
        };
        // The client may have gone.
        let _ = sender.send(stream::line(&last)).await;
        docker.buildkit.jobs.close(&job.id);
    });
    Ok(stream::response("application/json", out))
}
