//! Sends images of this host to another orch host that lacks them.
//!
//! Only missing blobs are transferred, as stored here, and each is verified on arrival. Complete blobs are kept there for a while, so a
//! broken connection costs only the blob in transfer.

use anyhow::Result;
use bytes::Bytes;
use futures_util::Stream;
use orch_api::client::blob::{self, BlobStream};
use orch_api::client::{Client, ClientError};
use orch_api::error::ErrorCode;
use orch_api::image::{ImageName, ImageOffer, MissingBlob, Offered, ZSTD};
use orch_api::query::{BlobQuery, ImageQuery, ImagesQuery};
use orch_api::routes;
use orch_console::settings::Settings;
use orch_console::units::size;
use orch_console::{connect, printer};
use orch_notice as notice;

/// Reconnects for one image without a completed blob.
const RECONNECTS_MAX: u32 = 3;

/// Sends the images that this host has, and returns the names of the others.
///
/// # Errors
/// When a transfer fails.
pub(crate) async fn send_missing(settings: &Settings, client: &Client, missing: &[String]) -> Result<Vec<String>> {
    if settings.remote.is_none() {
        return Ok(missing.to_vec());
    }
    let Some(local) = connect::connect_local(settings) else {
        return Ok(missing.to_vec());
    };
    let mut others = Vec::new();
    for reference in missing {
        match offer(&local, reference).await {
            Some(offer) => match push(&local, client, offer).await {
                // A client that is bound to stacks may still have it pulled.
                Err(ClientError::Refused(refusal)) if refusal.code == ErrorCode::Forbidden => {
                    printer::say(notice::image_not_sent(&refusal.message));
                    others.push(reference.clone());
                }
                pushed => pushed?,
            },
            None => others.push(reference.clone()),
        }
    }
    Ok(others)
}

/// Sends the images that a build on another host starts from, if only this one has them or has rebuilt them.
///
/// # Errors
/// When a transfer fails.
pub(crate) async fn send_base_images(settings: &Settings, client: &Client, names: Vec<String>) -> Result<()> {
    send_newer(settings, client, names, true).await
}

/// Sends the images that were built or loaded on this host after the other one got theirs of the same name.
///
/// # Errors
/// When a transfer fails.
pub(crate) async fn send_rebuilt(settings: &Settings, client: &Client, names: Vec<String>) -> Result<()> {
    send_newer(settings, client, names, false).await
}

/// An image for another platform stays here: that host can pull the right one. A pull on this host changes nothing there.
async fn send_newer(settings: &Settings, client: &Client, names: Vec<String>, sends_missing: bool) -> Result<()> {
    if settings.remote.is_none() || names.is_empty() {
        return Ok(());
    }
    let Some(local) = connect::connect_local(settings) else { return Ok(()) };
    // The request that follows says what is wrong with a name.
    let query = ImagesQuery { name: names };
    let there = client.call(&routes::RESOLVE_IMAGES, [], &query).await.unwrap_or_default();
    let mut here = local.call(&routes::RESOLVE_IMAGES, [], &query).await.unwrap_or_default();
    here.retain(|name, own| match (own, there.get(name)) {
        (Some(_), Some(None)) => sends_missing,
        (Some(own), Some(Some(other))) => own.id != other.id && own.since > other.since && !own.is_pulled,
        _ => false,
    });
    if here.is_empty() {
        return Ok(());
    }
    let platform = client.call(&routes::INFO, [], &()).await.map(|info| info.platform).unwrap_or_default();
    here.retain(|_, own| {
        own.as_ref().is_some_and(|own| own.platform.is_empty() || own.platform.starts_with(&platform))
    });
    send_missing(settings, client, &Vec::from_iter(here.into_keys())).await.map(drop)
}

/// The image of this host with this name.
async fn offer(local: &Client, reference: &str) -> Option<ImageOffer> {
    let offer = local.call(&routes::IMAGE_OFFER, [], &ImageQuery::new(reference)).await.ok()?;
    // Send only the requested name: others may refer to other images there. An image requested by ID gets no name.
    let is_named = !offer.names.is_empty() && !reference.contains('@') && !offer.id.contains(reference);
    let names = if is_named { vec![ImageName { name: reference.to_owned(), since: 0 }] } else { Vec::new() };
    Some(ImageOffer { names, ..offer })
}

async fn push(local: &Client, remote: &Client, offer: ImageOffer) -> Result<(), ClientError> {
    let name = offer.names.first().map_or_else(|| offer.id.clone(), |name| name.name.clone());
    let mut tries = 0;
    let mut reported = false;
    loop {
        let Offered { missing } = remote.call(&routes::OFFER_IMAGE, [], &offer).await?;
        if !reported {
            reported = true;
            let bytes = missing.iter().map(|blob| blob.size).sum();
            let layers = if missing.len() == 1 { "layer" } else { "layers" };
            printer::message(&format!("pushing image {name}: {} {layers}, {}", missing.len(), size(bytes)));
        }
        // After the last blob, the next offer reports none missing.
        if missing.is_empty() {
            printer::message(&format!("pushed image {name}"));
            return Ok(());
        }
        for (place, blob) in missing.iter().enumerate() {
            match send(local, remote, &offer.id, blob).await {
                Ok(()) => {
                    tries = 0;
                    let digest: String = blob.digest.chars().take("sha256:".len() + 12).collect();
                    let count = missing.len();
                    printer::message(&format!("pushed layer {} of {count}, {digest}: {}", place + 1, size(blob.size)));
                }
                Err(error @ (ClientError::Broken { .. } | ClientError::Connect { .. })) if tries < RECONNECTS_MAX => {
                    tries += 1;
                    printer::say(notice::upload_retried(&error));
                    break;
                }
                Err(error) => return Err(error),
            }
        }
    }
}

async fn send(local: &Client, remote: &Client, id: &str, blob: &MissingBlob) -> Result<(), ClientError> {
    let query = BlobQuery { image: id.to_owned(), offset: 0 };
    let BlobStream { compressed, bytes } =
        blob::download(local, routes::IMAGE_BLOB.with([&blob.digest], &query)).await?;
    let encoding = compressed.then_some(ZSTD);
    remote.upload_encoded(routes::SEND_BLOB.with([&blob.digest], &()), encoding, pieces(bytes)).await
}

/// Converts a response body to a request body.
fn pieces(bytes: orch_api::client::ByteStream) -> impl Stream<Item = std::io::Result<Bytes>> + Send + Sync + 'static {
    futures_util::stream::try_unfold(bytes, |mut bytes| async move {
        let piece = bytes.next().await.map_err(std::io::Error::other)?;
        Ok(piece.map(|piece| (piece, bytes)))
    })
}
