//! Resolves a name to an image: its digest, and the manifest and configuration for one platform.

use std::sync::Arc;

use bytes::Bytes;
use orch_notice::{self as notice, Notice};
use orch_oci::{Descriptor, Digest, Manifest, Platform, Reference};
use reqwest::header::{ACCEPT, CONTENT_ENCODING, CONTENT_TYPE, HeaderMap, HeaderValue};
use reqwest::{Method, Response, StatusCode};
use serde::Deserialize;

use crate::Registries;
use crate::blob::BlobStream;
use crate::body;
use crate::endpoint::{Endpoint, Purpose};
use crate::failure::{Failure, PullError};
use crate::login::Logins;
use crate::manifest::{self, Document};
use crate::platform;
use crate::retry::Retry;
use crate::session::Session;
use crate::source::Source;
use crate::transport::Request;

/// Indexes inside of an index. One occurs, when an index of several images is put together from indexes.
const MAX_INDEX_DEPTH: usize = 2;

/// An image in a registry, for one platform. Its layers come by [`Registries::blob`].
#[derive(Debug, Clone)]
pub struct RemoteImage {
    /// The requested reference.
    pub reference: Reference,
    /// The digest of the index, or of the manifest when there is no index.
    pub digest: Digest,
    /// The digest of the manifest.
    pub manifest_digest: Digest,
    /// The manifest, byte by byte.
    pub manifest: String,
    /// The digest of the configuration, which is the image's id.
    pub id: Digest,
    /// The configuration, byte by byte.
    pub config: String,
    /// The layers, lowest first.
    pub layers: Vec<Descriptor>,
    /// The registry or mirror that answered.
    pub from: String,
    /// Warnings.
    pub warnings: Vec<Notice>,
    source: Arc<Source>,
}

impl RemoteImage {
    /// Stops asking a host for layers of this image, because one had the wrong digest; returns whether another host is left.
    pub fn distrust(&self, host: &str) -> bool {
        self.source.distrust(host)
    }
}

/// A document with the digest of its bytes.
pub(crate) struct Fetched {
    digest: Digest,
    content_type: Option<String>,
    pub(crate) body: Bytes,
}

#[derive(Deserialize)]
struct ConfigView {
    #[serde(flatten)]
    platform: Platform,
}

impl Registries {
    /// Resolves a tag to its current digest. Docker Hub does not count this as a pull.
    pub async fn resolve(&self, reference: &Reference, logins: &Logins) -> Result<Digest, PullError> {
        if let Some(digest) = reference.digest() {
            return Ok(digest);
        }
        let resolved = async {
            let endpoints = self.endpoints(reference.registry(), reference.path(), Purpose::Tag).await?;
            let mut retry = Retry::new(&endpoints, &self.shared.transport.limits);
            while let Some(endpoint) = retry.next().await {
                match self.head(endpoint, reference, logins).await {
                    Ok(digest) => return Ok(digest),
                    Err(failure) => retry.failed(failure),
                }
            }
            Err(self.explained(retry.into_failure(), endpoints.last(), reference, logins).await)
        };
        resolved.await.map_err(|failure| PullError { image: reference.to_string(), failure })
    }

    async fn head(&self, endpoint: &Endpoint, reference: &Reference, logins: &Logins) -> Result<Digest, Failure> {
        let session = Session::open(&self.shared, endpoint, logins, "pull").await?;
        let tag = reference.tag().unwrap_or("latest");
        let mut request = Request::new(Method::HEAD, session.url(&format!("manifests/{tag}")));
        request.headers.insert(ACCEPT, HeaderValue::from_static(manifest::ACCEPT));
        let response = session.send(request).await?;
        match response.status() {
            StatusCode::OK => {
                let digest = response.headers().get("docker-content-digest").and_then(|value| value.to_str().ok());
                if let Some(digest) = digest.and_then(|digest| Digest::parse(digest).ok()) {
                    return Ok(digest);
                }
            }
            // Old servers know no HEAD, some proxies lose the answer, and a refusal says its reason only in a body.
            StatusCode::METHOD_NOT_ALLOWED
            | StatusCode::NOT_FOUND
            | StatusCode::FORBIDDEN
            | StatusCode::UNAUTHORIZED => {}
            _ => return Err(session.refusal(response, &format!("the tag {tag}")).await),
        }
        Ok(fetch_manifest(&session, tag).await?.digest)
    }

    /// The manifest and configuration of an image for one platform.
    pub async fn image(
        &self,
        reference: &Reference,
        platform: &Platform,
        logins: &Logins,
    ) -> Result<RemoteImage, PullError> {
        let found = self.find(reference, platform, logins).await;
        found.map_err(|failure| PullError { image: reference.to_string(), failure })
    }

    async fn find(&self, reference: &Reference, platform: &Platform, logins: &Logins) -> Result<RemoteImage, Failure> {
        let (session, top) = self.first_document(reference, logins).await?;
        self.assemble(reference, platform, logins, session, top).await
    }

    /// The index or manifest that a name means, and the platforms of its images.
    pub async fn describe(
        &self,
        reference: &Reference,
        logins: &Logins,
    ) -> Result<(Descriptor, Vec<Platform>), PullError> {
        let described = async {
            let (session, top) = self.first_document(reference, logins).await?;
            let document = manifest::read(top.content_type.as_deref(), &top.body);
            let platforms =
                match document.map_err(|why| Failure::unusable(&session.endpoint.host, "the manifest", why))? {
                    Document::Index(entries) => entries.into_iter().filter_map(|entry| entry.platform).collect(),
                    Document::Image(manifest) => {
                        let config = Source::new(session, Vec::new(), logins).document(&manifest.config).await?;
                        serde_json::from_slice::<ConfigView>(&config).map(|view| view.platform).into_iter().collect()
                    }
                };
            let descriptor = Descriptor {
                media_type: top.content_type.unwrap_or_default(),
                digest: top.digest,
                size: top.body.len() as u64,
                platform: None,
                annotations: Default::default(),
            };
            Ok((descriptor, platforms))
        };
        described.await.map_err(|failure| PullError { image: reference.to_string(), failure })
    }

    /// The index or manifest that a name means, from the first server that has it.
    async fn first_document(&self, reference: &Reference, logins: &Logins) -> Result<(Session, Fetched), Failure> {
        let (name, purpose) = match reference.digest() {
            Some(digest) => (digest.to_string(), Purpose::Digest),
            None => (reference.tag().unwrap_or("latest").to_owned(), Purpose::Tag),
        };
        let endpoints = self.endpoints(reference.registry(), reference.path(), purpose).await?;
        let mut retry = Retry::new(&endpoints, &self.shared.transport.limits);
        while let Some(endpoint) = retry.next().await {
            let fetched = async {
                let session = Session::open(&self.shared, endpoint, logins, "pull").await?;
                let top = fetch_manifest(&session, &name).await?;
                Ok((session, top))
            };
            match fetched.await {
                Ok(found) => return Ok(found),
                Err(failure) => retry.failed(failure),
            }
        }
        Err(self.explained(retry.into_failure(), endpoints.last(), reference, logins).await)
    }

    /// Everything below the first document comes by its digest, from any server.
    async fn assemble(
        &self,
        reference: &Reference,
        platform: &Platform,
        logins: &Logins,
        session: Session,
        top: Fetched,
    ) -> Result<RemoteImage, Failure> {
        let endpoints = self.endpoints(reference.registry(), reference.path(), Purpose::Digest).await?;
        let (from, digest) = (session.endpoint.host.clone(), top.digest);
        // The server that answered is asked first, and also when it only serves tags.
        let source = Arc::new(Source::new(session, endpoints, logins));
        let (fetched, manifest) = descend(&source, &from, top, platform).await?;
        let config = source.document(&manifest.config).await?;
        let mut warnings = source.session(0).await?.take_warnings();
        warnings.extend(check_platform(&config, platform)?);
        let text = |bytes: Bytes, what: &str| {
            String::from_utf8(bytes.into()).map_err(|_| Failure::unusable(&from, what, "is not in UTF-8"))
        };
        Ok(RemoteImage {
            reference: reference.clone(),
            digest,
            manifest_digest: fetched.digest,
            manifest: text(fetched.body, "the manifest")?,
            id: manifest.config.digest,
            config: text(config, "the configuration")?,
            layers: manifest.layers,
            warnings,
            from,
            source,
        })
    }

    /// A layer's bytes, from `offset` on.
    pub fn blob(&self, image: &RemoteImage, layer: &Descriptor, offset: u64) -> BlobStream {
        BlobStream::new(Arc::clone(&image.source), image.reference.to_string(), layer, offset)
    }
}

/// Follows indexes down to the manifest for a platform.
async fn descend(
    source: &Source,
    host: &str,
    mut fetched: Fetched,
    wanted: &Platform,
) -> Result<(Fetched, Manifest), Failure> {
    for _ in 0..=MAX_INDEX_DEPTH {
        let what = format!("the manifest {}", fetched.digest);
        let read = manifest::read(fetched.content_type.as_deref(), &fetched.body);
        match read.map_err(|reason| Failure::unusable(host, what, reason))? {
            Document::Image(manifest) => return Ok((fetched, manifest)),
            Document::Index(entries) => {
                let chosen = platform::choose(&entries, wanted).map_err(|none| no_image(wanted, none.0))?;
                fetched = source.manifest(chosen).await?;
            }
        }
    }
    Err(Failure::unusable(host, "the index", format!("has more than {MAX_INDEX_DEPTH} indexes in each other")))
}

fn no_image(wanted: &Platform, available: Vec<String>) -> Failure {
    let available = if available.is_empty() { vec!["none at all".to_owned()] } else { available };
    Failure::Platform { wanted: wanted.to_string(), available }
}

/// A warning for an image of another CPU: an emulator may run it, or its configuration may be wrong. Another system is refused.
fn check_platform(config: &[u8], wanted: &Platform) -> Result<Option<Notice>, Failure> {
    let Ok(ConfigView { platform: own }) = serde_json::from_slice(config) else { return Ok(None) };
    if platform::runs_on(&own, wanted) {
        return Ok(None);
    }
    let shown = crate::answer::printable(&own.to_string());
    if !own.os.is_empty() && !own.os.eq_ignore_ascii_case(&wanted.os) {
        return Err(no_image(wanted, vec![shown]));
    }
    Ok(Some(notice::other_platform(&shown, &wanted)))
}

impl Source {
    /// A manifest of an index.
    async fn manifest(&self, entry: &Descriptor) -> Result<Fetched, Failure> {
        let mut retry = Retry::new(&self.endpoints, &self.shared.transport.limits);
        while retry.next().await.is_some() {
            let fetched =
                async { fetch_manifest(&*self.session(retry.current()).await?, &entry.digest.to_string()).await };
            match fetched.await {
                Ok(fetched) => return Ok(fetched),
                Err(failure) => retry.failed(failure),
            }
        }
        Err(retry.into_failure())
    }

    /// A small blob, whole.
    async fn document(&self, blob: &Descriptor) -> Result<Bytes, Failure> {
        let mut retry = Retry::new(&self.endpoints, &self.shared.transport.limits);
        while retry.next().await.is_some() {
            let fetched = async {
                let (session, what) = (self.session(retry.current()).await?, "the configuration");
                let response =
                    session.get(Method::GET, &format!("blobs/{}", blob.digest), HeaderMap::new(), what).await?;
                checked(&session, response, what, Some(blob.digest)).await
            };
            match fetched.await {
                Ok(fetched) => return Ok(fetched.body),
                Err(failure) => retry.failed(failure),
            }
        }
        Err(retry.into_failure())
    }
}

/// A manifest by tag or digest.
pub(crate) async fn fetch_manifest(session: &Session, name: &str) -> Result<Fetched, Failure> {
    let digest = Digest::parse(name).ok();
    let headers = HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static(manifest::ACCEPT))]);
    let what = if digest.is_some() { format!("the manifest {name}") } else { format!("the tag {name}") };
    let response = session.get(Method::GET, &format!("manifests/{name}"), headers, &what).await?;
    checked(session, response, &what, digest).await
}

/// Reads a document and compares its digest, which a mirror cannot forge.
pub(crate) async fn checked(
    session: &Session,
    response: Response,
    what: &str,
    expected: Option<Digest>,
) -> Result<Fetched, Failure> {
    let text =
        |name| response.headers().get(name).and_then(|value: &HeaderValue| value.to_str().ok()).map(str::to_owned);
    let (content_type, encoding) =
        (text(CONTENT_TYPE), text(CONTENT_ENCODING).filter(|encoding| encoding != "identity"));
    let body = body::read(response, what, &session.shared.transport.limits).await?;
    let digest = Digest::of(&body);
    if expected.is_none_or(|expected| expected == digest) && (encoding.is_none() || expected.is_some()) {
        return Ok(Fetched { digest, content_type, body });
    }
    let reason = match encoding {
        Some(encoding) => {
            let encoding = crate::answer::printable(&encoding);
            format!("was compressed on the way ({encoding}), although that was not allowed; a proxy may do so")
        }
        None => format!("has the digest {digest}: it is damaged or not what was asked for"),
    };
    Err(Failure::unusable(&session.endpoint.host, what, reason))
}
