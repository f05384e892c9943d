//! Downloads the layers of an image from its registry into the image store.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::registry::{TransferEvent, TransferStage};
use orch_engine::image::{Descriptor, ImageError, MissingContent, Naming, Offer, Platform, Reference, TransferError};
use orch_registry::{BlobStatus, Logins, PullError, RemoteImage};
use tokio::sync::{mpsc, watch};

use super::disk_space;
use super::failure::detail;
use crate::host::body::{MAX_QUEUED_LAYER_CHUNKS, reader};
use crate::{Shared, chain, now_ms};

/// Concurrent layer downloads of one image: as many connections as Docker opens to a registry.
const MAX_LAYERS_PER_IMAGE: usize = 3;
/// A transfer that receives nothing for this time shows what it waits for.
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The download of one image.
pub(crate) struct Download<'d> {
    pub(crate) shared: &'d Arc<Shared>,
    /// The image's name.
    pub(crate) image: &'d str,
    pub(crate) progress: &'d watch::Sender<TransferEvent>,
}

impl Download<'_> {
    pub(crate) fn stage(&self, stage: TransferStage) {
        self.progress.send_modify(|event| event.stage = stage);
    }

    /// Downloads the missing layers and adds the image to the store.
    pub(crate) async fn run(&self, offer: Offer, remote: &RemoteImage) -> Result<(), ErrorDetail> {
        let images = self.shared.engine.images();
        let wanted = images.missing_blobs(&offer).map_err(|error| refused(&error))?;
        disk_space::free_space(self.shared, images.estimate(&wanted)).await;
        images.check_fits(&wanted).map_err(|error| refused(&error))?;

        self.progress.send_modify(|event| {
            event.stage = TransferStage::Pulling;
            event.total = wanted.iter().map(|missing| missing.size).sum();
        });

        let layers: Vec<BoxFuture<'_, _>> = wanted.iter().map(|missing| self.layer(remote, missing).boxed()).collect();
        stream::iter(layers).buffer_unordered(MAX_LAYERS_PER_IMAGE).try_collect::<()>().await?;
        self.stage(TransferStage::Unpacking);
        self.adopt(offer).await
    }

    pub(crate) async fn adopt(&self, offer: Offer) -> Result<(), ErrorDetail> {
        let shared = self.shared.clone();
        let adopted = tokio::task::spawn_blocking(move || shared.engine.images().adopt(&offer).map(drop)).await;
        match adopted.map_err(|error| failed(&error))? {
            // A prune may remove the image as soon as it is complete.
            Ok(()) | Err(TransferError::Store(ImageError::NotFound(_))) => Ok(()),
            Err(error) => Err(refused(&error)),
        }
    }

    /// Downloads one layer. If its digest is wrong, it is requested again, from another server if there is one.
    async fn layer(&self, remote: &RemoteImage, missing: &MissingContent) -> Result<(), ErrorDetail> {
        let Ok(_turn) = self.shared.images.downloads.acquire().await else { return Ok(()) };
        let Some(layer) = remote.layers.iter().find(|layer| layer.digest == missing.digest) else { return Ok(()) };
        let mut was_damaged = false;
        loop {
            match self.attempt(remote, layer).await? {
                Ok(()) => return Ok(()),
                // The partial layer of an earlier pull was damaged on the local disk; the store has deleted it.
                Err((TransferError::Digest { was_resumed: true, .. }, _)) => {}
                Err((TransferError::Digest { .. }, host)) if !was_damaged => {
                    tracing::warn!(image = self.image, layer = %layer.digest, host, "received a damaged layer");
                    remote.distrust(&host);
                    was_damaged = true;
                }
                Err((error @ TransferError::Digest { .. }, host)) => {
                    let text = format!("{host} sent a damaged layer of {}: {}", self.image, chain(&error));
                    return Err(ErrorDetail::new(ErrorCode::Failed, text));
                }
                Err((error, _)) => return Err(refused(&error)),
            }
        }
    }

    /// Streams a layer into the store. The inner error is the store's, with the name of the server that sent the layer.
    async fn attempt(
        &self,
        remote: &RemoteImage,
        layer: &Descriptor,
    ) -> Result<Result<(), (TransferError, String)>, ErrorDetail> {
        let incoming = match self.shared.engine.images().begin_transfer(layer.digest, false) {
            Ok(incoming) => incoming,
            Err(TransferError::Present(_)) => {
                self.progress.send_modify(|event| event.current += layer.size);
                return Ok(Ok(()));
            }
            Err(error) => return Ok(Err((error, remote.from.clone()))),
        };

        let offset = incoming.received();
        let mut bytes = self.shared.images.registries.blob(remote, layer, offset);
        let status = bytes.status();
        self.progress.send_modify(|event| event.current += offset);

        let (sender, receiver) = mpsc::channel::<std::io::Result<Bytes>>(MAX_QUEUED_LAYER_CHUNKS);
        let shared = self.shared.clone();
        let writing = tokio::task::spawn_blocking(move || {
            let mut incoming = incoming;
            let read = incoming.read(reader(receiver), false);
            read.map(|()| shared.engine.images().finish_transfer(incoming))
        });

        let mut received = offset;
        let broken = loop {
            match self.next(&mut bytes, &status).await {
                Ok(Some(piece)) => {
                    let count = piece.len() as u64;
                    if sender.send(Ok(piece)).await.is_err() {
                        // The writer has failed and returns the error.
                        break None;
                    }
                    received += count;
                    self.progress.send_modify(|event| event.current += count);
                }
                Ok(None) => break None,
                Err(error) => break Some(error),
            }
        };

        if let Some(error) = &broken {
            // The received part is kept for the next pull.
            let _ =
                sender.send(Err(std::io::Error::new(std::io::ErrorKind::ConnectionAborted, error.to_string()))).await;
        }
        drop(sender);
        let written = writing.await.map_err(|error| failed(&error))?;

        if let Some(error) = broken {
            return Err(detail(&error));
        }
        match written {
            Err(error) => Err(disk(&error)),
            Ok(Err(error)) => {
                self.progress.send_modify(|event| event.current = event.current.saturating_sub(received));
                Ok(Err((error, status.host())))
            }
            Ok(Ok(())) => Ok(Ok(())),
        }
    }

    /// Receives the next bytes of a layer. While the transfer stalls, the progress shows what it waits for.
    #[expect(clippy::result_large_err, reason = "the error is that of the registry")]
    async fn next(
        &self,
        bytes: &mut orch_registry::BlobStream,
        status: &BlobStatus,
    ) -> Result<Option<Bytes>, PullError> {
        let mut next = std::pin::pin!(bytes.next());
        let mut noted = false;
        loop {
            let Ok(piece) = tokio::time::timeout(STALL_CHECK_INTERVAL, &mut next).await else {
                if let Some(note) = status.note() {
                    noted = true;
                    self.progress.send_modify(|event| event.note = note);
                }
                continue;
            };
            if noted {
                self.progress.send_modify(|event| event.note.clear());
            }
            return piece;
        }
    }
}

/// Pulls an image that no node has from the registry of its name, anonymously, if the name still refers to this image.
pub(crate) async fn pull_by_id(shared: &Arc<Shared>, name: &str, id: &str) -> Result<(), ErrorDetail> {
    let invalid = |error: &dyn std::error::Error| ErrorDetail::new(ErrorCode::Invalid, chain(error));
    let reference = Reference::parse(name).map_err(|error| invalid(&error))?;
    let logins = Logins::default();
    let (progress, _) = watch::channel(TransferEvent::default());
    let download = Download { shared, image: name, progress: &progress };

    let remote = super::trust::image(shared, &reference, &Platform::host(), &logins).await?;
    if remote.id.to_string() != id {
        let text = format!("{name} now refers to another image in its registry");
        return Err(ErrorDetail::new(ErrorCode::Failed, text).with_hint("`orch up` updates the service"));
    }
    download.run(offer(&reference, &remote), &remote).await
}

/// Converts a registry's image to an offer for the image store.
pub(crate) fn offer(reference: &Reference, remote: &RemoteImage) -> Offer {
    let name = if reference.digest().is_some() { reference.to_string() } else { reference.display() };
    let naming = Naming { name, since: 0, digest: Some(remote.digest), checked: now_ms() };
    Offer {
        id: remote.id,
        manifest: remote.manifest.clone(),
        config: remote.config.clone(),
        names: vec![naming],
        // The registry client has chosen by platform.
        any_platform: true,
    }
}

pub(crate) fn refused(error: &TransferError) -> ErrorDetail {
    ErrorDetail::new(ErrorCode::Failed, chain(error))
}

pub(crate) fn failed(error: &dyn std::error::Error) -> ErrorDetail {
    ErrorDetail::new(ErrorCode::Failed, chain(error))
}

fn disk(error: &std::io::Error) -> ErrorDetail {
    let detail = ErrorDetail::new(ErrorCode::Failed, format!("cannot write a layer: {error}"));
    match error.kind() {
        std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded => {
            detail.with_hint("the image disk is full: free space with `orch system prune --all`, see `orch system df`")
        }
        _ => detail,
    }
}
