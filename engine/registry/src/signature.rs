//! Finds the layers in which cosign keeps the signatures of an image.

use orch_oci::{Descriptor, Digest, Reference};
use reqwest::Method;
use reqwest::header::HeaderMap;
use serde::Deserialize;

use crate::Registries;
use crate::endpoint::Purpose;
use crate::failure::{Failure, PullError};
use crate::login::Logins;
use crate::page;
use crate::pull::{Fetched, checked, fetch_manifest};
use crate::retry::Retry;
use crate::session::Session;

/// The referrers of an image, and the layers of one of them, that are read: the latest, and signatures first.
const MAX_ENTRIES: usize = 32;
const PREDICATE_ANNOTATION: &str = "dev.sigstore.bundle.predicateType";
const SIGNATURE_PREDICATE: &str = "https://sigstore.dev/cosign/sign/v1";
/// A bundle with its proofs has about 10 kB. Larger layers are SBOMs.
const MAX_LAYER_BYTES: u64 = 256 << 10;
const MEDIA_TYPES: [&str; 2] = ["application/vnd.dev.cosign.simplesigning", "application/vnd.dev.sigstore.bundle"];

/// An index or a manifest.
#[derive(Default, Deserialize)]
struct Listing {
    #[serde(alias = "manifests")]
    layers: Vec<Descriptor>,
}

/// Nothing for a document that is missing or damaged: another one may be good.
fn present(fetched: Result<Fetched, Failure>) -> Result<Option<Fetched>, Failure> {
    match fetched {
        Err(Failure::Missing { .. } | Failure::Unusable { .. } | Failure::Answer { status: 404, .. }) => Ok(None),
        other => other.map(Some),
    }
}

fn entries(document: Option<Fetched>) -> Vec<Descriptor> {
    let listing: Listing = document.and_then(|it| serde_json::from_slice(&it.body).ok()).unwrap_or_default();
    likeliest(listing.layers)
}

fn likeliest(mut all: Vec<Descriptor>) -> Vec<Descriptor> {
    all.sort_by_key(|it| it.annotations.get(PREDICATE_ANNOTATION).is_some_and(|it| it == SIGNATURE_PREDICATE));
    all.into_iter().rev().take(MAX_ENTRIES).collect()
}

/// What the API of referrers lists.
async fn referrers(session: &Session, image: Digest) -> Result<Vec<Descriptor>, Failure> {
    let (mut found, mut next) = (Vec::new(), Some(session.url(&format!("referrers/{image}"))));
    for _ in 0..page::MAX_PAGES {
        let Some(url) = next.take() else { break };
        match page::read::<Listing>(session, &url, "the list of signatures").await {
            Ok((listing, link)) => {
                found.reverse();
                (found, next) = (likeliest([found, listing.layers].concat()), link);
            }
            Err(failure) if failure.is_transient() => return Err(failure),
            // Registries without that API refuse it in many ways.
            Err(_) => {}
        }
    }
    Ok(found)
}

async fn fetch(session: &Session, path: &str, digest: Option<Digest>) -> Result<Fetched, Failure> {
    let what = "a signature";
    checked(session, session.get(Method::GET, path, HeaderMap::new(), what).await?, what, digest).await
}

async fn search(
    session: &Session,
    image: Digest,
    accepts: &mut impl FnMut(&Descriptor, &[u8]) -> bool,
) -> Result<bool, Failure> {
    let tag = format!("sha256-{}", image.hex());
    let mut referrers = referrers(session, image).await?;
    referrers.extend(entries(present(fetch_manifest(session, &tag).await)?));
    // The type that an index gives a referrer is often wrong.
    let mut names = vec![format!("{tag}.sig")];
    names.extend(referrers.iter().map(|it| it.digest.to_string()));
    for name in names {
        for layer in entries(present(fetch_manifest(session, &name).await)?) {
            if layer.size <= MAX_LAYER_BYTES
                && MEDIA_TYPES.iter().any(|start| layer.media_type.starts_with(start))
                && let Some(blob) =
                    present(fetch(session, &format!("blobs/{}", layer.digest), Some(layer.digest)).await)?
                && accepts(&layer, &blob.body)
            {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

impl Registries {
    /// Whether `accepts` takes one of an image's signatures. A mirror without them is no verdict: the next server is asked.
    pub async fn has_signature(
        &self,
        reference: &Reference,
        image: Digest,
        logins: &Logins,
        mut accepts: impl FnMut(&Descriptor, &[u8]) -> bool,
    ) -> Result<bool, PullError> {
        let failed = |failure| PullError { image: format!("the signatures of {reference}"), failure };
        let mut outcome = Ok(false);
        for endpoint in self.endpoints(reference.registry(), reference.path(), Purpose::Digest).await.map_err(failed)? {
            let mut retry = Retry::new(std::slice::from_ref(&endpoint), &self.shared.transport.limits);
            outcome = loop {
                let Some(endpoint) = retry.next().await else { break Err(retry.into_failure()) };
                let found = async {
                    search(&Session::open(&self.shared, endpoint, logins, "pull").await?, image, &mut accepts).await
                };
                match found.await {
                    Ok(true) => return Ok(true),
                    Ok(false) => break Ok(false),
                    Err(failure) => retry.failed(failure),
                }
            };
        }
        outcome.map_err(failed)
    }
}
