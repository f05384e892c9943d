//! A registry in this process that does what a test says, and remembers what it was asked.
#![expect(clippy::result_large_err, reason = "the errors are those of the crate")]

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use orch_oci::{Descriptor, Digest, Packed, Platform, Reference, media};
use orch_registry::{Limits, Logins, Options, PullError, PushError, PushProgress, Pushed, Registries, RemoteImage};
use tokio::net::TcpListener;

/// A request that came.
#[derive(Debug, Clone)]
pub(crate) struct Asked {
    pub(crate) method: String,
    /// With the query.
    pub(crate) path: String,
    pub(crate) headers: BTreeMap<String, String>,
    pub(crate) body: Bytes,
}

impl Asked {
    pub(crate) fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }

    /// `GET /v2/…`, the form in which tests compare requests.
    pub(crate) fn line(&self) -> String {
        format!("{} {}", self.method, self.path)
    }
}

/// One part of a body.
#[derive(Debug, Clone)]
pub(crate) enum Part {
    Data(Bytes),
    /// Nothing comes for a moment.
    Pause,
    /// Nothing comes any more, and the connection stays open.
    Stall,
    /// The connection is cut.
    Cut,
}

/// An answer.
#[derive(Debug, Clone)]
pub(crate) struct Reply {
    status: u16,
    headers: Vec<(String, String)>,
    parts: Vec<Part>,
    delay: Duration,
}

impl Reply {
    pub(crate) fn new(status: u16, body: impl Into<Bytes>) -> Self {
        Self { status, headers: Vec::new(), parts: vec![Part::Data(body.into())], delay: Duration::ZERO }.with_length()
    }

    fn with_length(self) -> Self {
        let length: usize =
            self.parts.iter().map(|part| if let Part::Data(data) = part { data.len() } else { 0 }).sum();
        self.header("content-length", &length.to_string())
    }

    /// Sets a header; an empty value removes it.
    pub(crate) fn header(mut self, name: &str, value: &str) -> Self {
        self.headers.retain(|(known, _)| known != name);
        if !value.is_empty() {
            self.headers.push((name.to_owned(), value.to_owned()));
        }
        self
    }

    /// The same answer in pieces, with a pause after each.
    pub(crate) fn slowly(mut self, bytes: usize) -> Self {
        if let [Part::Data(data)] = &self.parts[..] {
            let pieces = data.chunks(bytes).map(Bytes::copy_from_slice);
            self.parts = pieces.flat_map(|piece| [Part::Data(piece), Part::Pause]).collect();
        }
        self
    }

    /// The same answer after a while.
    pub(crate) fn after(self, delay: Duration) -> Self {
        Self { delay, ..self }
    }

    /// Sets the status.
    pub(crate) fn status(mut self, status: u16) -> Self {
        self.status = status;
        self
    }

    /// The same answer with only the first bytes of its body, and then this.
    pub(crate) fn until(mut self, bytes: usize, end: Part) -> Self {
        if let [Part::Data(data)] = &self.parts[..] {
            self.parts = vec![Part::Data(data.slice(..bytes.min(data.len()))), end];
        }
        self
    }

    fn into_response(self) -> Response<BoxBody<Bytes, std::io::Error>> {
        let parts = stream::iter(self.parts).then(|part| async {
            match part {
                Part::Data(data) => Ok(Frame::data(data)),
                Part::Pause => {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                    Ok(Frame::data(Bytes::new()))
                }
                Part::Stall => std::future::pending().await,
                Part::Cut => {
                    // What was written before must have left, or it would be dropped together with the connection.
                    tokio::time::sleep(Duration::from_millis(20)).await;
                    Err(std::io::Error::other("the script cuts the connection"))
                }
            }
        });
        let mut response = Response::builder().status(self.status);
        for (name, value) in &self.headers {
            response = response.header(name, value);
        }
        response.body(BodyExt::boxed(StreamBody::new(SyncStream::new(parts)))).unwrap()
    }
}

use futures_util::stream::Stream;

/// A stream that only one task polls, which is what hyper does.
struct SyncStream<S>(Mutex<std::pin::Pin<Box<S>>>);

impl<S: Stream> SyncStream<S> {
    fn new(stream: S) -> Self {
        Self(Mutex::new(Box::pin(stream)))
    }
}

impl<S: Stream> Stream for SyncStream<S> {
    type Item = S::Item;

    fn poll_next(
        self: std::pin::Pin<&mut Self>,
        context: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<S::Item>> {
        self.0.lock().unwrap().as_mut().poll_next(context)
    }
}

type Script = Arc<dyn Fn(&Asked) -> Reply + Send + Sync>;

/// A server on a port of its own.
pub(crate) struct Server {
    /// `127.0.0.1:port`.
    pub(crate) host: String,
    log: Arc<Log>,
}

#[derive(Default)]
struct Log {
    asked: Mutex<Vec<Asked>>,
    /// After how many bytes the next longer body is cut off, together with its connection.
    cut: Mutex<Option<usize>>,
}

impl Server {
    /// Starts a server that answers by a function.
    pub(crate) async fn start(script: impl Fn(&Asked) -> Reply + Send + Sync + 'static) -> Self {
        Self::start_with(move |_| Arc::new(script)).await
    }

    /// As [`Server::start`], for scripts that must know their own address.
    pub(crate) async fn start_with(script: impl FnOnce(&str) -> Script) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let host = listener.local_addr().unwrap().to_string();
        let log = Arc::new(Log::default());
        let this = Self { host: host.clone(), log: Arc::clone(&log) };
        let script = script(&host);
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let (script, log) = (Arc::clone(&script), Arc::clone(&log));
                tokio::spawn(async move {
                    let service = service_fn(|request| answer(request, &script, &log));
                    // Connections end as scripts and clients want; both are checked elsewhere.
                    let _ = hyper::server::conn::http1::Builder::new()
                        .serve_connection(TokioIo::new(socket), service)
                        .await;
                });
            }
        });
        this
    }

    /// All requests so far.
    pub(crate) fn asked(&self) -> Vec<Asked> {
        self.log.asked.lock().unwrap().clone()
    }

    /// Cuts the connection of the next body that is longer than this, after so many bytes, which the script sees.
    pub(crate) fn cut_next_body(&self, bytes: usize) {
        *self.log.cut.lock().unwrap() = Some(bytes);
    }

    /// All requests so far, as `GET /path`, without those that find out whether there is TLS.
    pub(crate) fn lines(&self) -> Vec<String> {
        self.asked().iter().map(Asked::line).filter(|line| line != "GET /v2/").collect()
    }
}

async fn answer(
    request: Request<Incoming>,
    script: &Script,
    log: &Log,
) -> Result<Response<BoxBody<Bytes, std::io::Error>>, std::io::Error> {
    let (head, mut body) = request.into_parts();
    let text = |value: &hyper::header::HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
    let length = head.headers.get("content-length").and_then(|value| text(value).parse::<usize>().ok()).unwrap_or(0);
    let cut = log.cut.lock().unwrap().take_if(|cut| *cut < length);
    let mut whole = Vec::new();
    while let Some(Ok(frame)) = body.frame().await {
        whole.extend(frame.into_data().unwrap_or_default());
        if cut.is_some_and(|cut| whole.len() >= cut) {
            break;
        }
    }
    let asked = Asked {
        method: head.method.to_string(),
        path: head.uri.path_and_query().map(ToString::to_string).unwrap_or_default(),
        headers: head.headers.iter().map(|(name, value)| (name.to_string(), text(value))).collect(),
        body: whole.into(),
    };
    log.asked.lock().unwrap().push(asked.clone());
    let reply = script(&asked);
    if !reply.delay.is_zero() {
        tokio::time::sleep(reply.delay).await;
    }
    if cut.is_some() { Err(std::io::Error::other("the script cuts the body")) } else { Ok(reply.into_response()) }
}

/// The contents of a well-behaved registry: one image `app:1`, and the additions of a test.
#[derive(Clone)]
pub(crate) struct Contents {
    manifests: BTreeMap<String, (String, Bytes)>,
    blobs: BTreeMap<Digest, Bytes>,
    pub(crate) layer: Descriptor,
    pub(crate) layer_bytes: Bytes,
    pub(crate) manifest: Digest,
}

pub(crate) fn descriptor(media_type: &str, bytes: &[u8]) -> Descriptor {
    let (digest, size) = (Digest::of(bytes), bytes.len() as u64);
    Descriptor { media_type: media_type.into(), digest, size, platform: None, annotations: BTreeMap::new() }
}

impl Contents {
    /// An image for this machine with one layer of 300 000 bytes, which no two positions make look the same.
    pub(crate) fn new() -> Self {
        Self::for_platform(&Platform::host())
    }

    /// The same image with another platform in its configuration.
    pub(crate) fn for_platform(platform: &Platform) -> Self {
        let layer_bytes: Bytes = (0u32..75_000).flat_map(u32::to_le_bytes).collect::<Vec<u8>>().into();
        let layer = descriptor(media::LAYER_GZIP, &layer_bytes);
        let config = serde_json::json!({
            "os": platform.os, "architecture": platform.architecture, "variant": platform.variant,
            "rootfs": { "type": "layers", "diff_ids": [] },
        });
        let config = Bytes::from(config.to_string());
        let manifest = serde_json::json!({
            "schemaVersion": 2, "mediaType": media::MANIFEST,
            "config": descriptor(media::CONFIG, &config), "layers": [&layer],
        });
        let mut this = Self {
            manifests: BTreeMap::new(),
            blobs: BTreeMap::from([(layer.digest, layer_bytes.clone()), (Digest::of(&config), config)]),
            manifest: Digest::of(manifest.to_string().as_bytes()),
            layer,
            layer_bytes,
        };
        this.add("1", media::MANIFEST, manifest.to_string());
        this
    }

    /// Adds a manifest under a tag and its digest.
    pub(crate) fn add(&mut self, tag: &str, media_type: &str, body: impl Into<Bytes>) -> Descriptor {
        let body = body.into();
        let entry = descriptor(media_type, &body);
        self.manifests.insert(entry.digest.to_string(), (media_type.to_owned(), body.clone()));
        self.manifests.insert(tag.to_owned(), (media_type.to_owned(), body));
        entry
    }

    /// What a registry should answer.
    pub(crate) fn serve(&self, asked: &Asked) -> Reply {
        let path = asked.path.split('?').next().unwrap_or_default();
        let missing = || Reply::new(404, r#"{"errors":[{"code":"MANIFEST_UNKNOWN","message":"unknown"}]}"#);
        if let Some((_, name)) = path.split_once("/manifests/") {
            return match self.manifests.get(name) {
                Some((media_type, body)) => Reply::new(200, body.clone())
                    .header("content-type", media_type)
                    .header("docker-content-digest", &Digest::of(body).to_string()),
                None => missing(),
            };
        }
        if path == "/v2/" {
            return Reply::new(200, "{}");
        }
        if path.ends_with("/tags/list") {
            let tags: Vec<&String> = self.manifests.keys().filter(|name| !name.contains(':')).collect();
            return Reply::new(200, serde_json::json!({ "name": "app", "tags": tags }).to_string());
        }
        let blob = path.split_once("/blobs/").and_then(|(_, digest)| Digest::parse(digest).ok());
        let Some(body) = blob.and_then(|digest| self.blobs.get(&digest)) else { return missing() };
        match asked.header("range").strip_prefix("bytes=").and_then(|range| range.strip_suffix('-')) {
            Some(start) => {
                let (start, size) = (start.parse::<usize>().unwrap(), body.len());
                Reply::new(206, body.slice(start..))
                    .header("content-range", &format!("bytes {start}-{}/{size}", size - 1))
            }
            None => Reply::new(200, body.clone()),
        }
    }
}

/// Registries for one test, with a folder for its configuration. A test that uses a name outside its `hosts` starts a name server.
pub(crate) struct Client {
    pub(crate) registries: Registries,
    pub(crate) root: tempfile::TempDir,
}

/// Size of chunks in tests: computing digests takes its time in a program that is not optimized.
pub(crate) const CHUNK: usize = 64 << 10;

/// Limits for tests: delays of no length. Those that a test wants to be reached are made short by it.
pub(crate) fn limits() -> Limits {
    let moment = Duration::from_millis(1);
    Limits { retry_delay: moment, retry_delay_max: moment, chunk_bytes: CHUNK as u64, ..Limits::default() }
}

impl Client {
    pub(crate) fn new() -> Self {
        Self::with(limits(), &[])
    }

    /// With other limits, and these files below the root.
    pub(crate) fn with(limits: Limits, files: &[(&str, &str)]) -> Self {
        Self::behind(limits, files, BTreeMap::new())
    }

    /// With variables that name proxies, too.
    pub(crate) fn behind(limits: Limits, files: &[(&str, &str)], variables: BTreeMap<String, String>) -> Self {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in [("etc/hosts", "127.0.0.1 elsewhere.test\n")].iter().chain(files) {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        let options = Options { root: root.path().into(), file: None, environment: Some(variables), limits };
        Self { registries: Registries::open(options), root }
    }

    /// Pulls the manifest of `host/name`.
    pub(crate) async fn image(&self, name: &str, logins: &Logins) -> Result<RemoteImage, PullError> {
        self.registries.image(&Reference::parse(name).unwrap(), &Platform::host(), logins).await
    }

    /// Pushes an image as `app:1`.
    pub(crate) async fn push(&self, host: &str, image: &Arc<Packed>, logins: &Logins) -> Result<Pushed, PushError> {
        let target = Reference::parse(&format!("{host}/app:1")).unwrap();
        self.registries.push(&target, Arc::clone(image), logins, &PushProgress::default()).await
    }

    /// Reads a layer from an offset on.
    pub(crate) async fn layer(&self, image: &RemoteImage, offset: u64) -> Result<Vec<u8>, PullError> {
        let mut stream = self.registries.blob(image, &image.layers[0], offset);
        let mut all = Vec::new();
        while let Some(piece) = stream.next().await? {
            all.extend_from_slice(&piece);
        }
        Ok(all)
    }
}

/// An error with its causes, as people see it.
pub(crate) fn words(error: &dyn std::error::Error) -> String {
    let chain = std::iter::successors(Some(error), |error| error.source());
    chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

/// Fails unless the text has all parts.
#[track_caller]
pub(crate) fn assert_says(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in {text:?}");
    }
}
