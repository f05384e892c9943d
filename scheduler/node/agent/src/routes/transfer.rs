//! Image transfers between nodes: see [`orch_api::image`] for the table.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use axum::Json;
use axum::body::Body;
use axum::extract::{Path, Query, RawQuery, State};
use axum::http::header::CONTENT_ENCODING;
use axum::http::{HeaderMap, HeaderValue, Response};
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::image::{ImageOffer, NamedImage, Offered, ZSTD};
use orch_api::query::{BlobQuery, ImageQuery, TicketQuery};
use orch_engine::image::{Digest, TransferError};

use super::image::repeated;
use super::{Answer, Refusal, blocking, image_detail};
use crate::host::body::{body_reader, written_body};
use crate::resources::image::fetch::{from_api, missing_blobs, to_api};
use crate::{Shared, chain};

/// Largest offer: a manifest and a configuration of 4 MiB each, and as much again because JSON escapes their quotes.
pub(super) const MAX_OFFER_BYTES: usize = 16 << 20;

impl From<TransferError> for Refusal {
    fn from(error: TransferError) -> Self {
        Self(match &error {
            TransferError::Store(image) => image_detail(image),
            TransferError::TooMuch => ErrorDetail::new(ErrorCode::Unavailable, chain(&error)),
            TransferError::Incomplete { .. } => ErrorDetail::new(ErrorCode::Conflict, chain(&error)),
            _ => ErrorDetail::new(ErrorCode::Invalid, chain(&error)),
        })
    }
}

fn digest(text: &str) -> Result<Digest, Refusal> {
    Digest::parse(text).map_err(|error| ErrorDetail::new(ErrorCode::Invalid, format!("{text}: {error}")).into())
}

pub(super) async fn resolve(
    State(shared): State<Arc<Shared>>,
    RawQuery(query): RawQuery,
) -> Answer<BTreeMap<String, Option<NamedImage>>> {
    let names = repeated(query.as_deref(), "name");
    blocking(move || {
        crate::resources::image::needs::expect_change(&shared, &names);
        Ok(Json(crate::resources::image::fetch::named(&shared, &names)))
    })
    .await
}

pub(super) async fn offer(State(shared): State<Arc<Shared>>, Query(query): Query<ImageQuery>) -> Answer<ImageOffer> {
    blocking(move || Ok(Json(to_api(shared.engine.images().offer(&query.name)?)))).await
}

pub(super) async fn blob(
    State(shared): State<Arc<Shared>>,
    Path(name): Path<String>,
    Query(query): Query<BlobQuery>,
) -> Result<Response<Body>, Refusal> {
    let digest = digest(&name)?;
    let turn = shared.images.uploads.clone().acquire_owned().await;
    let turn = turn.map_err(|error| ErrorDetail::new(ErrorCode::Unavailable, error.to_string()))?;
    let outgoing = blocking(move || Ok(shared.engine.images().read_blob(&query.image, digest, query.offset)?)).await?;
    let mut reader = outgoing.reader;
    let compressed = outgoing.compressed;

    let mut response = Response::new(written_body(move |writer| {
        let _turn = turn;
        std::io::copy(&mut reader, writer).map(drop)
    }));
    if compressed {
        response.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static(ZSTD));
    }
    Ok(response)
}

pub(super) async fn issue_ticket(State(shared): State<Arc<Shared>>, Path(image): Path<String>) -> Answer<String> {
    let secret =
        crate::host::random::random_id().map_err(|error| ErrorDetail::new(ErrorCode::Failed, chain(&error)))?;
    shared.images.tickets.lock().add(&secret, digest(&image)?.to_string(), Instant::now());
    Ok(Json(secret))
}

pub(super) async fn ticket_blob(
    shared: State<Arc<Shared>>,
    name: Path<String>,
    Query(query): Query<TicketQuery>,
) -> Result<Response<Body>, Refusal> {
    let image = shared.images.tickets.lock().image(&query.ticket, Instant::now());
    let image = image.ok_or_else(|| ErrorDetail::new(ErrorCode::Forbidden, "the ticket is unknown or has expired"))?;
    blob(shared, name, Query(BlobQuery { image, offset: query.offset })).await
}

pub(super) async fn take_offer(State(shared): State<Arc<Shared>>, Json(offer): Json<ImageOffer>) -> Answer<Offered> {
    let offer = from_api(offer).map_err(|text| Refusal(ErrorDetail::new(ErrorCode::Invalid, text)))?;
    blocking(move || {
        let images = shared.engine.images();
        let wanted = images.missing_blobs(&offer)?;
        if wanted.is_empty() {
            let image = images.adopt(&offer)?;
            tracing::info!(image = %image.id, names = image.references.join(", "), "received an image");
        }
        Ok(Json(Offered { missing: missing_blobs(&wanted) }))
    })
    .await
}

pub(super) async fn import_blob(
    State(shared): State<Arc<Shared>>,
    Path(name): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> Answer<()> {
    let digest = digest(&name)?;
    let compressed = headers.get(CONTENT_ENCODING).is_some_and(|value| value == ZSTD);
    let mut reader = body_reader(body);
    blocking(move || {
        let images = shared.engine.images();
        let broken =
            |error: std::io::Error| ErrorDetail::new(ErrorCode::Invalid, format!("incomplete layer {digest}: {error}"));

        let mut incoming = match images.begin_transfer(digest, compressed) {
            Err(TransferError::Present(_)) => {
                // The client takes a closed connection for a failure.
                std::io::copy(&mut reader, &mut std::io::sink()).map_err(broken)?;
                return Ok(Json(()));
            }
            begun => begun?.from_start(),
        };
        incoming.read(reader, compressed).map_err(broken)?;
        images.finish_transfer(incoming)?;
        Ok(Json(()))
    })
    .await
}
