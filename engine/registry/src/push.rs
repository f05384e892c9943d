//! Pushing an image: its blobs side by side, then its manifest.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use orch_notice::Notice;
use orch_oci::{Descriptor, Digest, Index, Packed, Reference, media};
use reqwest::Method;
use reqwest::header::{CONTENT_TYPE, HeaderValue};

use crate::Registries;
use crate::endpoint::Purpose;
use crate::failure::Failure;
use crate::login::Logins;
use crate::progress::PushProgress;
use crate::session::Session;
use crate::transport::{Payload, Request};
use crate::upload::{Mounts, Upload};

/// Uploads at once. More share the same line, and make a break cost more.
const MAX_PARALLEL_UPLOADS: usize = 3;

/// Why an image could not be pushed.
#[derive(Debug, Clone, thiserror::Error)]
#[error("cannot push {image}")]
pub struct PushError {
    pub image: String,
    #[source]
    pub failure: Failure,
}

impl PushError {
    /// Whether the same push may succeed a moment later.
    pub fn is_transient(&self) -> bool {
        self.failure.is_transient()
    }
}

/// An image that a registry has accepted.
#[derive(Debug, Clone)]
pub struct Pushed {
    /// The digest of its manifest.
    pub digest: Digest,
    /// Warnings.
    pub warnings: Vec<Notice>,
}

impl Registries {
    /// Pushes an image under a name. `progress` can be read meanwhile.
    pub async fn push(
        &self,
        target: &Reference,
        image: Arc<Packed>,
        logins: &Logins,
        progress: &PushProgress,
    ) -> Result<Pushed, PushError> {
        self.push_variants(target, &[image], logins, progress).await
    }

    /// Pushes the images of one build for several platforms under one name, with an index. A single one goes without.
    pub async fn push_variants(
        &self,
        target: &Reference,
        images: &[Arc<Packed>],
        logins: &Logins,
        progress: &PushProgress,
    ) -> Result<Pushed, PushError> {
        let pushed = progress.waits().record(Box::pin(self.push_all(target, images, logins, progress))).await;
        pushed.map_err(|failure| PushError { image: target.to_string(), failure })
    }

    async fn push_all(
        &self,
        target: &Reference,
        images: &[Arc<Packed>],
        logins: &Logins,
        progress: &PushProgress,
    ) -> Result<Pushed, Failure> {
        let blobs = images.iter().flat_map(|image| &image.blobs);
        let blobs: BTreeMap<Digest, u64> = blobs.map(|blob| (blob.descriptor.digest, blob.descriptor.size)).collect();
        progress.begin(blobs.values().sum());
        let endpoints = self.endpoints(target.registry(), target.path(), Purpose::Push).await?;
        let Some(endpoint) = endpoints.first() else {
            return Err(Failure::Configuration(format!("no server of {} accepts pushes", target.registry())));
        };
        let session = Arc::new(Session::open(&self.shared, endpoint, logins, "pull,push").await?);
        let mounts = Arc::new(Mounts::new(target.registry(), logins));
        let tag = target.tag().unwrap_or("latest");
        for image in images {
            let uploads = (0..image.blobs.len()).map(|at| {
                let (session, image, mounts, progress) =
                    (Arc::clone(&session), Arc::clone(image), Arc::clone(&mounts), progress.clone());
                async move { Upload::new(&session, &image, at, &progress).run(&mounts).await }
            });
            stream::iter(uploads).buffer_unordered(MAX_PARALLEL_UPLOADS).try_collect::<()>().await?;
            let name = if images.len() == 1 { tag.to_owned() } else { image.digest.to_string() };
            put_manifest(&session, &name, &image.media_type, &image.manifest).await?;
        }
        let digest = match images {
            [image] => image.digest,
            images => {
                let index = index(images).map_err(|error| Failure::Local(error.to_string()))?;
                put_manifest(&session, tag, media::INDEX, &index).await?;
                Digest::of(&index)
            }
        };
        Ok(Pushed { digest, warnings: session.take_warnings() })
    }
}

/// The index of images for several platforms.
fn index(images: &[Arc<Packed>]) -> serde_json::Result<Vec<u8>> {
    let descriptor = |image: &Arc<Packed>| Descriptor {
        media_type: image.media_type.clone(),
        digest: image.digest,
        size: image.manifest.len() as u64,
        platform: Some(image.platform.clone()),
        annotations: BTreeMap::new(),
    };
    let manifests = images.iter().map(descriptor).collect();
    serde_json::to_vec(&Index { schema_version: 2, media_type: media::INDEX.into(), manifests })
}

async fn put_manifest(session: &Session, name: &str, media_type: &str, manifest: &[u8]) -> Result<(), Failure> {
    let limits = &session.shared.transport.limits;
    let mut attempt = 1;
    loop {
        let mut request = Request::new(Method::PUT, session.url(&format!("manifests/{name}")));
        let content_type = HeaderValue::try_from(media_type)
            .map_err(|_| Failure::Local(format!("the manifest has the invalid type {media_type:?}")))?;
        request.headers.insert(CONTENT_TYPE, content_type);
        request.body = Payload::Bytes(Bytes::copy_from_slice(manifest));
        let failure = match session.send(request).await {
            Ok(response) if response.status().is_success() => return Ok(()),
            Ok(response) => session.refusal(response, "this repository").await,
            Err(failure) => failure,
        };
        if !failure.is_transient() || attempt >= limits.document_attempts {
            return Err(failure);
        }
        tokio::time::sleep(limits.delay(attempt)).await;
        attempt += 1;
    }
}
