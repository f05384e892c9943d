//! Sends images of this host to another orch host that lacks them.
//!
//! Only missing blobs are transferred, as stored here, and each is verified on arrival. Complete blobs are kept there for a while, so a
//! broken connection costs only the blob in transfer.

use anyhow::Result;
use bytes::Bytes;
use futures_util::Stream;
use orch_api::client::{Client, ClientError};
use orch_api::image::{self, BlobStream, ImageName, ImageOffer, MissingBlob, Offered, ZSTD};
use orch_api::query::{BlobQuery, ImageQuery};
use orch_api::routes;

use crate::settings::Settings;
use crate::units::size;
use crate::{connect, printer};

/// Reconnects for one image without a completed blob.
const RECONNECTS_MAX: u32 = 3;

/// Sends the images that this host has, and returns the names of the others.
///
/// # Errors
/// When a transfer fails.
pub(crate) async fn send_missing(settings: &Settings, client: &Client, missing: &[String]) -> Result<Vec<String>> {
    let Some(local) = settings.remote.as_ref().and_then(|_| connect::connect_local(settings)) else {
        return Ok(missing.to_vec());
    };
    let mut others = Vec::new();
    for reference in missing {
        match offer(&local, reference).await {
            Some(offer) => push(&local, client, offer).await?,
            None => others.push(reference.clone()),
        }
    }
    Ok(others)
}

/// The image of this host with this name.
async fn offer(local: &Client, reference: &str) -> Option<ImageOffer> {
    let offer = local.call(&routes::IMAGE_OFFER, [], &ImageQuery::new(reference)).await.ok()?;
    // Send only the requested name: others may refer to other images there. An image requested by ID gets no name.
    let named = offer.names.iter().any(|_| !reference.contains('@') && !offer.id.contains(reference));
    let names = named.then(|| ImageName { name: reference.to_owned(), since: 0 });
    Some(ImageOffer { names: names.into_iter().collect(), ..offer })
}

async fn push(local: &Client, remote: &Client, offer: ImageOffer) -> Result<()> {
    let name = offer.names.first().map_or_else(|| offer.id.clone(), |name| name.name.clone());
    let mut tries = 0;
    let mut reported = false;
    loop {
        let Offered { missing } = remote.call(&routes::OFFER_IMAGE, [], &offer).await?;
        if !std::mem::replace(&mut reported, true) {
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
                    printer::message(&format!("warning: {error}: retrying"));
                    break;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
}

async fn send(local: &Client, remote: &Client, id: &str, blob: &MissingBlob) -> Result<(), ClientError> {
    let query = BlobQuery { image: id.to_owned(), offset: 0 };
    let BlobStream { compressed, bytes } = image::blob(local, routes::IMAGE_BLOB.with([&blob.digest], &query)).await?;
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
