//! Pulling from registries and pushing to them: see [`orch_api::registry`] for the requests.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::Router;
use axum::body::Body;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderValue, Response};
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::registry::{
    FoundRepository, LoginRequest, LoginResponse, LookupRequest, OutdatedRequest, PullImage, PullRequest, PullWhen,
    PushRequest, RemoteManifest, SearchRequest, TagState, TransferEvent, TransferStage,
};
use orch_api::router::Serve;
use orch_api::routes;
use orch_api::trust::VerifiedImage;
use orch_engine::image::{Digest, Origin, Reference};
use orch_registry::{Found, Logins};
use tokio::sync::{mpsc, watch};

use super::{Answer, Refusal};
use crate::resources::image::logins::{logins, registry_login};
use crate::resources::image::pull::{self, is_final};
use crate::resources::image::{failure, needs, push, trust};
use crate::{Shared, chain};

/// Between two progress events of one image: readable for people.
const PROGRESS_EVENT_INTERVAL: Duration = Duration::from_millis(200);
/// A request names a few hundred images at the most; each name has up to 255 characters.
const MAX_REQUEST_BYTES: usize = 1 << 20;
/// Default number of search results: Docker's.
const DEFAULT_SEARCH_LIMIT: usize = 25;
/// Concurrent digest requests when checking for outdated tags.
const MAX_CONCURRENT_TAG_CHECKS: usize = 8;
/// Events queued for a slow client.
const MAX_QUEUED_EVENTS: usize = 64;

/// The routes; their requests are small.
pub(super) fn routes() -> Router<Arc<Shared>> {
    Router::new()
        .serve(&routes::PULL_IMAGES, pull)
        .serve(&routes::PUSH_IMAGES, push)
        .serve(&routes::OUTDATED_IMAGES, outdated)
        .serve(&routes::REGISTRY_LOGIN, login)
        .serve(&routes::REGISTRY_SEARCH, search)
        .serve(&routes::REGISTRY_TAGS, tags)
        .serve(&routes::REGISTRY_MANIFEST, manifest)
        .serve(&routes::VERIFY_IMAGE, verify)
        .layer(DefaultBodyLimit::max(MAX_REQUEST_BYTES))
}

async fn pull(State(shared): State<Arc<Shared>>, Json(request): Json<PullRequest>) -> Response<Body> {
    let logins = Arc::new(logins(request.logins));
    let (sender, receiver) = mpsc::channel(MAX_QUEUED_EVENTS);
    for image in request.images {
        let shared = shared.clone();
        let logins = logins.clone();
        let sender = sender.clone();
        tokio::spawn(async move { follow_pull(&shared, image, request.is_for_stack, &logins, &sender).await });
    }
    events(receiver)
}

/// Sends the progress of a pull until it ends. A joined transfer that fails is started again, since this request may have logins that the
/// other one lacked.
async fn follow_pull(
    shared: &Arc<Shared>,
    image: PullImage,
    is_for_stack: bool,
    logins: &Arc<Logins>,
    sender: &mpsc::Sender<Bytes>,
) {
    needs::expect_container(shared, &image);
    let origin = match image.when {
        _ if is_for_stack => Origin::Stack,
        PullWhen::Always => Origin::Person,
        _ => Origin::Unknown,
    };

    let (mut transfer, joined) = pull::start(shared, image.clone(), logins);
    let last = follow(&mut transfer, sender).await;
    let Some(mut last) = last else { return };
    if joined && last.stage == TransferStage::Failed {
        (transfer, _) = pull::start(shared, image, logins);
        let Some(again) = follow(&mut transfer, sender).await else { return };
        last = again;
    }

    if let Ok(id) = Digest::parse(&last.id) {
        let _ = shared.blocking(move |shared| needs::note_origin(shared, id, origin)).await;
    }
    let _ = sender.send(line(&last)).await;
}

/// Sends every stage at once and progress a few times a second; returns the final event without sending it. `None` when the client has
/// gone.
async fn follow(transfer: &mut watch::Receiver<TransferEvent>, sender: &mpsc::Sender<Bytes>) -> Option<TransferEvent> {
    let mut sent = TransferEvent::default();
    loop {
        let event = transfer.borrow_and_update().clone();
        if is_final(event.stage) {
            return Some(event);
        }
        if event != sent {
            sender.send(line(&event)).await.ok()?;
            sent = event;
        }
        tokio::select! {
            next = transfer.wait_for(|event| event.stage != sent.stage) => if next.is_err() {
                let error = ErrorDetail::new(ErrorCode::Failed, format!("the transfer of {} panicked", sent.image));
                return Some(TransferEvent { stage: TransferStage::Failed, error: Some(error), ..sent });
            },
            () = tokio::time::sleep(PROGRESS_EVENT_INTERVAL) => {}
            () = sender.closed() => return None,
        }
    }
}

async fn push(State(shared): State<Arc<Shared>>, Json(request): Json<PushRequest>) -> Result<Response<Body>, Refusal> {
    let compression = push::compression(&request.compression)?;
    let logins = Arc::new(logins(request.logins));
    let (sender, receiver) = mpsc::channel(MAX_QUEUED_EVENTS);

    for image in request.images {
        let shared = shared.clone();
        let logins = logins.clone();
        let sender = sender.clone();
        let (events, mut transfer) = watch::channel(TransferEvent { image: image.clone(), ..TransferEvent::default() });

        tokio::spawn(async move {
            // The first one to end stops the other: a push is cancelled when its client disconnects.
            let following = async {
                let last = follow(&mut transfer, &sender).await;
                if let Some(last) = last {
                    let _ = sender.send(line(&last)).await;
                }
            };
            let pushing = async {
                push::push(&shared, image, compression, &logins, &events).await;
                std::future::pending::<()>().await;
            };
            tokio::select! {
                () = following => {}
                () = pushing => {}
            }
        });
    }
    Ok(events(receiver))
}

async fn login(State(shared): State<Arc<Shared>>, Json(request): Json<LoginRequest>) -> Answer<LoginResponse> {
    let accepted = shared.images.registries.login(&registry_login(request.login)).await;
    let accepted = accepted.map_err(|error| ErrorDetail::new(failure::code(&error.failure), chain(&error)))?;
    Ok(Json(LoginResponse { identity_token: accepted.identity_token.unwrap_or_default() }))
}

async fn search(State(shared): State<Arc<Shared>>, Json(request): Json<SearchRequest>) -> Answer<Vec<FoundRepository>> {
    let limit = if request.limit == 0 { DEFAULT_SEARCH_LIMIT } else { request.limit as usize };
    let found = shared.images.registries.search(&request.term, limit, &logins(request.logins)).await;
    let found = found.map_err(|error| ErrorDetail::new(failure::code(&error.failure), chain(&error)))?;
    let repository = |found: Found| FoundRepository {
        name: found.name,
        description: found.description,
        stars: found.stars,
        official: found.official,
    };
    Ok(Json(found.into_iter().map(repository).collect()))
}

fn lookup(request: LookupRequest) -> Result<(Reference, Logins), Refusal> {
    let reference =
        Reference::parse(&request.name).map_err(|error| ErrorDetail::new(ErrorCode::Invalid, error.to_string()))?;
    Ok((reference, logins(request.logins)))
}

async fn tags(State(shared): State<Arc<Shared>>, Json(request): Json<LookupRequest>) -> Answer<Vec<String>> {
    let (reference, logins) = lookup(request)?;
    Ok(Json(shared.images.registries.tags(&reference, &logins).await.map_err(|error| failure::detail(&error))?))
}

async fn manifest(State(shared): State<Arc<Shared>>, Json(request): Json<LookupRequest>) -> Answer<RemoteManifest> {
    let (reference, logins) = lookup(request)?;
    let described = shared.images.registries.describe(&reference, &logins).await;
    let (descriptor, platforms) = described.map_err(|error| failure::detail(&error))?;
    Ok(Json(RemoteManifest {
        media_type: descriptor.media_type,
        digest: descriptor.digest.to_string(),
        size: descriptor.size,
        platforms: platforms.iter().map(ToString::to_string).collect(),
    }))
}

async fn verify(State(shared): State<Arc<Shared>>, Json(request): Json<LookupRequest>) -> Answer<VerifiedImage> {
    let (reference, logins) = lookup(request)?;
    let digest =
        shared.images.registries.resolve(&reference, &logins).await.map_err(|error| failure::detail(&error))?;
    let pattern = trust::verify(&shared, &reference, digest, &logins).await?.ok_or_else(|| {
        ErrorDetail::new(ErrorCode::Failed, format!("no rule says whose signature {reference} needs"))
            .with_hint("add one with `orch image trust add`")
    })?;
    Ok(Json(VerifiedImage { digest: digest.to_string(), pattern }))
}

async fn outdated(State(shared): State<Arc<Shared>>, Json(request): Json<OutdatedRequest>) -> Answer<Vec<TagState>> {
    let logins = logins(request.logins);
    let states = request.images.into_iter().map(|image| tag_state(&shared, image, &logins).boxed()).collect::<Vec<_>>();
    Ok(Json(stream::iter(states).buffered(MAX_CONCURRENT_TAG_CHECKS).collect().await))
}

async fn tag_state(shared: &Shared, image: String, logins: &Logins) -> TagState {
    let mut state = TagState { image, ..TagState::default() };
    let reference = match Reference::parse(&state.image) {
        Ok(reference) => reference,
        Err(error) => return TagState { error: error.to_string(), ..state },
    };

    let here = reference.digest().or_else(|| Some(shared.engine.images().confirmed(&state.image)?.0));
    state.here = here.map(|digest| digest.to_string()).unwrap_or_default();
    match shared.images.registries.resolve(&reference, logins).await {
        Ok(digest) => {
            state.registry = digest.to_string();
            state.outdated = here.is_some_and(|here| here != digest);
        }
        Err(error) => state.error = chain(&error),
    }
    state
}

fn line(event: &TransferEvent) -> Bytes {
    let mut line = serde_json::to_vec(event).unwrap_or_default();
    line.push(b'\n');
    line.into()
}

/// A stream of JSON lines.
pub(super) fn events(receiver: mpsc::Receiver<Bytes>) -> Response<Body> {
    let lines = stream::unfold(receiver, |mut receiver| async move {
        let line = receiver.recv().await?;
        Some((Ok::<_, std::convert::Infallible>(line), receiver))
    });
    let mut response = Response::new(Body::from_stream(lines));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/x-ndjson"));
    response
}
