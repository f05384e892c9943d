//! Pulls images from registries on request.
//!
//! Requests for the same image share one transfer. It is cancelled when no client waits for it; the image store keeps the partial layers,
//! and the next pull resumes them. If another node has the image, the layers are fetched from there: see [`crate::resources::image::fetch`].

use std::sync::Arc;
use std::time::Instant;

use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::registry::{PullImage, PullWhen, TransferEvent, TransferStage};
use orch_engine::image::{Digest, Offer, Platform, Reference};
use orch_registry::Logins;
use tokio::sync::watch;

use super::download::{Download, failed, offer, refused};
use super::failure::detail;
use super::fetch;
use crate::{Shared, now_ms};

/// Pulls an image, or joins a running transfer of it; the second value tells which. The receiver shows the progress, and a final stage at
/// the end.
pub(crate) fn start(
    shared: &Arc<Shared>,
    image: PullImage,
    logins: &Arc<Logins>,
) -> (watch::Receiver<TransferEvent>, bool) {
    let key = format!("{} {} {:?}", image.name, image.platform, image.when);
    let mut running = shared.images.pulls.lock();
    if let Some(transfer) = running.get(&key) {
        return (transfer.subscribe(), true);
    }

    let (progress, receiver) = watch::channel(TransferEvent { image: image.name.clone(), ..TransferEvent::default() });
    running.insert(key.clone(), progress.clone());
    drop(running);

    let shared = shared.clone();
    let logins = logins.clone();
    tokio::spawn(async move {
        let transfer = Transfer { shared: &shared, image: &image, logins: &logins, progress: &progress };
        let began = Instant::now();
        let mut work = std::pin::pin!(transfer.run());
        let outcome = loop {
            tokio::select! {
                outcome = &mut work => break Some(outcome),
                () = progress.closed() => {
                    let mut running = shared.images.pulls.lock();
                    // Another request may have joined in the meantime.
                    if progress.receiver_count() == 0 {
                        running.remove(&key);
                        break None;
                    }
                }
            }
        };

        let Some(outcome) = outcome else {
            tracing::info!(image = image.name, "pull cancelled: all clients disconnected");
            return;
        };

        shared.images.pulls.lock().remove(&key);
        if outcome.as_ref().is_ok_and(|pulled| pulled.transferred) {
            shared.images.pull_times.observe(began.elapsed());
        }
        finish(&progress, outcome);
        shared.touch();
    });
    (receiver, false)
}

fn finish(progress: &watch::Sender<TransferEvent>, outcome: Result<Pulled, ErrorDetail>) {
    progress.send_modify(|event| {
        event.note.clear();
        match outcome {
            Ok(pulled) => {
                event.stage = if pulled.transferred { TransferStage::Done } else { TransferStage::UpToDate };
                event.id = pulled.id.to_string();
                event.digest = pulled.digest.map(|digest| digest.to_string()).unwrap_or_default();
            }
            Err(error) => {
                event.stage = TransferStage::Failed;
                event.error = Some(error);
            }
        }
    });
}

/// Whether this stage is the last one of a transfer.
pub(crate) fn is_final(stage: TransferStage) -> bool {
    matches!(stage, TransferStage::Done | TransferStage::UpToDate | TransferStage::Failed)
}

struct Pulled {
    id: Digest,
    /// The image's digest in its registry.
    digest: Option<Digest>,
    transferred: bool,
}

struct Transfer<'t> {
    shared: &'t Arc<Shared>,
    image: &'t PullImage,
    logins: &'t Logins,
    progress: &'t watch::Sender<TransferEvent>,
}

impl Transfer<'_> {
    async fn run(&self) -> Result<Pulled, ErrorDetail> {
        let reference = Reference::parse(&self.image.name)
            .map_err(|error| ErrorDetail::new(ErrorCode::Invalid, error.to_string()))?;
        let platform = self.platform()?;
        let local = self.local_image(&reference, &platform);
        if let Some((id, digest)) = local
            && self.is_recent(&reference)
        {
            return Ok(Pulled { id, digest, transferred: false });
        }

        let download = Download { shared: self.shared, image: &self.image.name, progress: self.progress };
        download.stage(TransferStage::Resolving);
        let registries = &self.shared.images.registries;
        let note = |note| self.progress.send_modify(|event| event.note = note);
        if let Some((id, Some(known))) = local {
            let digest = orch_registry::with_notes(registries.resolve(&reference, self.logins), note)
                .await
                .map_err(|error| detail(&error))?;
            if digest == known {
                self.confirm(digest).await?;
                return Ok(Pulled { id, digest: Some(known), transferred: false });
            }
        }

        let remote =
            orch_registry::with_notes(super::trust::image(self.shared, &reference, &platform, self.logins), note)
                .await?;
        self.progress.send_modify(|event| {
            event.from.clone_from(&remote.from);
            event.warnings.clone_from(&remote.warnings);
        });

        let offer = offer(&reference, &remote);
        if self.fetch_from_node(&offer).await? {
            self.progress.send_modify(|event| "another node".clone_into(&mut event.from));
            download.adopt(offer).await?;
        } else {
            download.run(offer, &remote).await?;
        }
        tracing::info!(image = self.image.name, id = %remote.id, from = remote.from, "image pulled");
        Ok(Pulled { id: remote.id, digest: Some(remote.digest), transferred: true })
    }

    fn platform(&self) -> Result<Platform, ErrorDetail> {
        if self.image.platform.is_empty() {
            return Ok(Platform::host());
        }

        Platform::parse(&self.image.platform).ok_or_else(|| {
            let message = format!("invalid platform {:?}: use the form linux/arm64", self.image.platform);
            ErrorDetail::new(ErrorCode::Invalid, message)
        })
    }

    /// The local image with this name, if it fits the platform, and its digest in the registry.
    fn local_image(&self, reference: &Reference, platform: &Platform) -> Option<(Digest, Option<Digest>)> {
        let images = self.shared.engine.images();
        let image = images.find(&self.image.name).ok()?;
        let fits = image.platform.architecture.is_empty() || image.platform.satisfies(platform);
        if !fits {
            return None;
        }

        let digest = reference.digest().or_else(|| Some(images.confirmed(&self.image.name)?.0));
        Some((image.id, digest))
    }

    /// Whether the local image can be used without asking the registry.
    fn is_recent(&self, reference: &Reference) -> bool {
        match self.image.when {
            PullWhen::Missing => true,
            // A digest always names the same image.
            PullWhen::Always | PullWhen::OlderThan(_) if reference.digest().is_some() => true,
            PullWhen::Always => false,
            PullWhen::OlderThan(seconds) => {
                let known = self.shared.engine.images().confirmed(&self.image.name);
                let age_ms = known.and_then(|(_, at)| orch_spec::StoredTime::exact(at).age_ms(now_ms()));
                age_ms.is_some_and(|age_ms| age_ms < seconds.saturating_mul(1000))
            }
        }
    }

    /// Records that the registry has confirmed the tag now.
    async fn confirm(&self, digest: Digest) -> Result<(), ErrorDetail> {
        let shared = self.shared.clone();
        let name = self.image.name.clone();
        let noted = tokio::task::spawn_blocking(move || shared.engine.images().confirm(&name, digest, now_ms())).await;
        noted.map_err(|error| failed(&error))?.map_err(|error| failed(&error))
    }

    /// Fetches the image from another node; `false` if none has it.
    async fn fetch_from_node(&self, offer: &Offer) -> Result<bool, ErrorDetail> {
        let wanted = self.shared.engine.images().missing_blobs(offer).map_err(|error| refused(&error))?;
        Ok(!wanted.is_empty() && fetch::fetch_by_id(self.shared, &offer.id.to_string()).await)
    }
}
