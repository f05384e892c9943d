//! Images on their way: pull and push with Docker's progress messages, archives, registries.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Json;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::IntoResponse;
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE, URL_SAFE_NO_PAD};
use bytes::Bytes;
use orch_api::client::Lines;
use orch_api::error::Reason;
use orch_api::query::{ImageImportQuery, ImagesQuery};
use orch_api::registry::{
    FoundRepository, LoginRequest, LookupRequest, PullImage, PullRequest, PullWhen, PushRequest, RegistryLogin,
    SearchRequest, TransferEvent, TransferStage,
};
use orch_api::routes;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::{mpsc, watch};

use super::{familiar, missing, new_name, tagged};
use crate::Docker;
use crate::body::{self, Query};
use crate::container::archive::tar;
use crate::filter::Filters;
use crate::refusal::{Answer, Refusal};
use crate::{platform, stream};

/// Clients expect twelve hex digits.
const PROGRESS_ID: &str = "000000000000";
/// Docker Hub's name in Docker's settings.
const HUB: &str = "https://index.docker.io/v1/";

/// A login as clients send it: in the header `X-Registry-Auth`, or as the body of `POST /auth`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Auth {
    username: String,
    password: String,
    #[serde(alias = "identityToken")]
    identitytoken: String,
    #[serde(alias = "registryToken")]
    registrytoken: String,
    #[serde(alias = "serverAddress")]
    serveraddress: String,
}

impl Auth {
    fn login(self, server: &str) -> Option<RegistryLogin> {
        let identity_token = !self.identitytoken.is_empty();
        let registry_token = !identity_token && !self.registrytoken.is_empty();
        let secret = [self.identitytoken, self.registrytoken, self.password].into_iter().find(|it| !it.is_empty())?;
        let server = if self.serveraddress.is_empty() { server.to_owned() } else { server_name(&self.serveraddress) };
        Some(RegistryLogin { server, username: self.username, secret, identity_token, registry_token })
    }
}

/// The registry's host in an address of Docker's settings.
fn server_name(address: &str) -> String {
    if address == HUB || address.is_empty() {
        return "docker.io".to_owned();
    }
    let host = address.split("://").last().unwrap_or(address);
    host.split('/').next().unwrap_or(host).to_owned()
}

/// The registry of an image: `docker.io` unless its first part is a host.
pub(crate) fn registry_of(name: &str) -> &str {
    match name.split_once('/') {
        Some((host, _)) if host.contains(['.', ':']) || host == "localhost" => host,
        _ => "docker.io",
    }
}

fn logins(headers: &HeaderMap, image: &str) -> Answer<Vec<RegistryLogin>> {
    let Some(header) = headers.get("x-registry-auth") else { return Ok(Vec::new()) };
    let decoded = decoded(header).ok_or_else(|| Refusal::invalid("invalid X-Registry-Auth header: no base64"))?;
    if decoded.is_empty() {
        return Ok(Vec::new());
    }
    let auth: Option<Auth> = serde_json::from_slice(&decoded)
        .map_err(|e| Refusal::invalid(format!("invalid X-Registry-Auth header: {e}")))?;
    Ok(auth.and_then(|auth| auth.login(registry_of(image))).into_iter().collect())
}

fn decoded(header: &HeaderValue) -> Option<Vec<u8>> {
    let engines = [&URL_SAFE, &URL_SAFE_NO_PAD, &STANDARD];
    engines.into_iter().find_map(|engine| engine.decode(header.as_bytes()).ok())
}

/// The logins of a build, by registry: the header `X-Registry-Config`.
pub(crate) fn logins_for_build(headers: &HeaderMap) -> Answer<Vec<RegistryLogin>> {
    let Some(header) = headers.get("x-registry-config") else { return Ok(Vec::new()) };
    let decoded = decoded(header).ok_or_else(|| Refusal::invalid("invalid X-Registry-Config header: no base64"))?;
    if decoded.is_empty() {
        return Ok(Vec::new());
    }
    let logins: Option<BTreeMap<String, Auth>> = serde_json::from_slice(&decoded)
        .map_err(|e| Refusal::invalid(format!("invalid X-Registry-Config header: {e}")))?;
    // A login by browser stores its tokens beside the login for Docker Hub.
    let logins = logins
        .into_iter()
        .flatten()
        .filter(|(server, _)| !server.ends_with("/access-token") && !server.ends_with("/refresh-token"));
    Ok(logins.filter_map(|(server, auth)| auth.login(&server_name(&server))).collect())
}

/// `POST /images/create`: pulls an image, or imports an archive of files.
pub(crate) async fn create(State(docker): State<Arc<Docker>>, query: Query, headers: HeaderMap, body: Body) -> Answer {
    if let Some(source) = query.get("fromSrc") {
        return import(&docker, source, &query, body).await;
    }
    let name = query.get("fromImage").ok_or_else(|| Refusal::invalid("missing query parameter 'fromImage'"))?;
    let logins = logins(&headers, name)?;
    let names = match query.get("tag") {
        Some(digest) if digest.contains(':') => vec![format!("{name}@{digest}")],
        Some(tag) => vec![format!("{name}:{tag}")],
        None if tagged(name) == name => vec![name.to_owned()],
        // Without a tag, all of them.
        None => {
            let request = LookupRequest { name: name.to_owned(), logins: logins.clone() };
            let tags = docker.orch.call(&routes::REGISTRY_TAGS, [], &request).await;
            tags.map_err(|error| not_transferred(error.into(), name))?
                .iter()
                .map(|tag| format!("{name}:{tag}"))
                .collect()
        }
    };
    let platform = platform::parameter(query.get("platform"))?;
    let mut images =
        names.into_iter().map(move |name| PullImage { name, platform: platform.clone(), when: PullWhen::Always });
    let first = images.next().ok_or_else(|| Refusal::not_found(format!("repository {name} has no tags")))?;
    // Errors before any progress have a status of their own.
    let mut pull = Pull::begin(&docker, first, &logins).await?;
    let (sender, out) = stream::body();
    tokio::spawn(async move {
        while pull.finish(&docker, &sender).await
            && let Some(image) = images.next()
        {
            pull = match Pull::begin(&docker, image, &logins).await {
                Ok(pull) => pull,
                Err(refusal) => return drop(sender.send(stream::line(&refusal.in_stream())).await),
            };
        }
    });
    Ok(stream::response("application/json", out))
}

/// The pull of an image that its registry has.
struct Pull {
    next: Option<TransferEvent>,
    events: Lines<TransferEvent>,
    progress: Progress,
}

impl Pull {
    async fn begin(docker: &Docker, image: PullImage, logins: &[RegistryLogin]) -> Answer<Self> {
        let progress = Progress { known: docker.layers().await?, ..Progress::of_pull(&image.name) };
        let request = PullRequest { logins: logins.to_vec(), images: vec![image], is_for_stack: false };
        let mut events = docker.orch.call(&routes::PULL_IMAGES, [], &request).await?;
        loop {
            match events.next().await? {
                Some(event) if matches!(event.stage, TransferStage::Waiting | TransferStage::Resolving) => {}
                Some(TransferEvent { error: Some(error), .. }) => {
                    return Err(not_transferred(error.into(), &progress.name));
                }
                next => return Ok(Self { next, events, progress }),
            }
        }
    }

    /// Sends the progress. Returns whether the client is there and the image was pulled.
    async fn finish(mut self, docker: &Docker, sender: &mpsc::Sender<Bytes>) -> bool {
        while let Some(event) = self.next {
            if event.stage == TransferStage::Done {
                self.progress.layers = docker.layers_of(&event.id).await;
            }
            for message in self.progress.messages(&event) {
                if sender.send(stream::line(&message)).await.is_err() {
                    return false;
                }
            }
            if matches!(event.stage, TransferStage::Done | TransferStage::UpToDate) {
                docker.image_event("pull", &self.progress.name);
                return true;
            }
            self.next = stream::next(&mut self.events, sender).await;
        }
        false
    }
}

/// How long a service waits for a registry's first answer if the node has its image. A registry that works answers within a second or two.
const REGISTRY_ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long services do without a silent registry: long enough for the other services of one `docker stack deploy`.
const SILENT_REGISTRY_PERIOD: Duration = Duration::from_secs(30);

/// The registries for which a pull has waited in vain, with the end of that wait.
#[derive(Debug, Default)]
pub(crate) struct SilentRegistries(Mutex<BTreeMap<String, Instant>>);

impl SilentRegistries {
    fn has(&self, registry: &str) -> bool {
        let mut known = self.0.lock();
        known.retain(|_, end| end.elapsed() < SILENT_REGISTRY_PERIOD);
        known.contains_key(registry)
    }
}

/// Ends when a pull has been asking its registry for too long.
async fn silence(mut is_asking: watch::Receiver<bool>) {
    while is_asking.wait_for(|is_asking| *is_asking).await.is_ok() {
        if tokio::time::timeout(REGISTRY_ANSWER_TIMEOUT, is_asking.wait_for(|is_asking| !is_asking)).await.is_err() {
            return;
        }
    }
    std::future::pending::<()>().await;
}

impl Docker {
    /// Pulls the image of a service. Returns why that has failed: a node may have the image. The pull goes on if its client gives up, so
    /// that a second attempt is short.
    pub(crate) async fn pull_for_service(self: &Arc<Self>, name: &str, headers: &HeaderMap) -> Answer<Option<Refusal>> {
        let when = if name.contains('@') || name.starts_with("sha256:") { PullWhen::Missing } else { PullWhen::Always };
        let registry = registry_of(name);
        let silent =
            |when: &str| Refusal::new(StatusCode::SERVICE_UNAVAILABLE, format!("{registry} did not answer {when}"));
        let has_image = matches!(when, PullWhen::Always) && self.image(name).await.is_ok();
        if has_image && self.silent_registries.has(registry) {
            return Ok(Some(silent("a moment ago")));
        }
        let (asks, is_asking) = watch::channel(false);
        let image = PullImage { name: name.to_owned(), platform: String::new(), when };
        let (docker, request) = (
            Arc::clone(self),
            PullRequest { logins: logins(headers, name)?, images: vec![image], is_for_stack: false },
        );
        let pull = tokio::spawn(async move {
            let mut events = docker.orch.call(&routes::PULL_IMAGES, [], &request).await?;
            while let Some(event) = events.next().await? {
                asks.send_replace(event.stage == TransferStage::Resolving);
                event.error.map_or(Ok(()), |error| Err(Refusal::from(error)))?;
            }
            Ok(())
        });
        tokio::select! {
            pulled = pull => Ok(pulled.unwrap_or(Ok(())).err()),
            () = silence(is_asking), if has_image => {
                self.silent_registries.0.lock().insert(registry.to_owned(), Instant::now());
                Ok(Some(silent("in time")))
            }
        }
    }

    /// The layers of an image by the digests of their content.
    pub(crate) async fn layers_of(&self, image: &str) -> Vec<String> {
        let details = self.image(image).await.unwrap_or_default();
        serde_json::from_value(details["RootFS"]["Layers"].clone()).unwrap_or_default()
    }

    /// The layers of all images.
    pub(super) async fn layers(&self) -> Answer<BTreeSet<String>> {
        let images = self.images(&Filters::default()).await?;
        let layers = images.iter().filter_map(|(_, details)| details["RootFS"]["Layers"].as_array()).flatten();
        Ok(layers.filter_map(|layer| layer.as_str().map(str::to_owned)).collect())
    }
}

/// The refusal of a pull or push with Docker's words.
fn not_transferred(refusal: Refusal, name: &str) -> Refusal {
    if refusal.is_not_found() {
        let tag = tagged(name);
        return Refusal::not_found(format!("manifest for {tag} not found: manifest unknown: {}", refusal.message));
    }
    // Docker Hub also answers so for a repository that does not exist.
    if registry_of(name) == "docker.io" && refusal.reason == Some(Reason::LoginRequired) {
        let why = "repository does not exist or may require 'docker login'";
        return Refusal::not_found(format!("pull access denied for {}, {why}: {}", familiar(name), refusal.message));
    }
    let message = refusal.message.replace("Connection refused", "connection refused");
    Refusal { status: StatusCode::INTERNAL_SERVER_ERROR, message, ..refusal }
}

/// Turns the progress of orch, which is that of the whole image, into Docker's messages.
struct Progress {
    name: String,
    /// The id of the line that shows the progress of all layers: that of a layer in Docker.
    id: String,
    is_push: bool,
    has_begun: bool,
    /// At the end of a pull: the layers of the image, and those that were here before.
    layers: Vec<String>,
    known: BTreeSet<String>,
}

impl Progress {
    fn of_pull(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            id: PROGRESS_ID.to_owned(),
            is_push: false,
            has_begun: false,
            layers: Vec::new(),
            known: BTreeSet::new(),
        }
    }

    fn of_push(name: &str) -> Self {
        Self { is_push: true, ..Self::of_pull(name) }
    }

    /// The name without registry and tag, and the tag or digest.
    fn parts(&self) -> (String, String) {
        let path = self.name.strip_prefix(registry_of(&self.name)).unwrap_or(&self.name).trim_start_matches('/');
        let (path, tag) = match path.split_once('@') {
            Some((path, digest)) => (path, digest),
            None => path.rsplit_once(':').unwrap_or((path, "latest")),
        };
        let is_official = registry_of(&self.name) == "docker.io" && !path.contains('/');
        (if is_official { format!("library/{path}") } else { path.to_owned() }, tag.to_owned())
    }

    fn messages(&mut self, event: &TransferEvent) -> Vec<Value> {
        let mut messages = Vec::new();
        let (path, tag) = self.parts();
        if matches!(event.stage, TransferStage::Waiting | TransferStage::Resolving) {
            return messages;
        }
        if !self.has_begun && event.stage != TransferStage::Failed {
            self.has_begun = true;
            messages.push(match self.is_push {
                true => json!({ "status": format!("The push refers to repository [{}]", self.repository()) }),
                false => json!({ "status": format!("Pulling from {path}"), "id": tag }),
            });
        }
        let layer = |status: &str| json!({ "status": status, "progressDetail": {}, "id": self.id });
        match event.stage {
            TransferStage::Pulling | TransferStage::Pushing => {
                let status = if self.is_push { "Pushing" } else { "Downloading" };
                let detail = json!({ "current": event.current, "total": event.total });
                messages.push(json!({ "status": status, "progressDetail": detail, "id": self.id }));
            }
            TransferStage::Unpacking => messages.push(layer("Extracting")),
            TransferStage::Done | TransferStage::UpToDate if self.is_push => {
                messages.push(layer(if event.stage == TransferStage::Done {
                    "Pushed"
                } else {
                    "Layer already exists"
                }));
                messages.push(json!({ "status": format!("{tag}: digest: {} size: {}", event.digest, event.total) }));
                let aux = json!({ "Tag": tag, "Digest": event.digest, "Size": event.total });
                messages.push(json!({ "progressDetail": {}, "aux": aux }));
            }
            TransferStage::Done | TransferStage::UpToDate => {
                let is_new = event.stage == TransferStage::Done;
                for layer in &self.layers {
                    let status = if self.known.contains(layer) { "Already exists" } else { "Pull complete" };
                    let id = layer.trim_start_matches("sha256:").get(..12).unwrap_or_default();
                    messages.push(json!({ "status": status, "progressDetail": {}, "id": id }));
                }
                messages.push(json!({ "status": format!("Digest: {}", event.digest) }));
                let what = if is_new { "Downloaded newer image" } else { "Image is up to date" };
                messages.push(json!({ "status": format!("Status: {what} for {}", self.name) }));
            }
            TransferStage::Failed => {
                let refusal = not_transferred(event.error.clone().unwrap_or_default().into(), &self.name);
                messages.push(refusal.in_stream());
            }
            TransferStage::Waiting | TransferStage::Resolving => {}
        }
        messages
    }

    fn repository(&self) -> String {
        let (path, _) = self.parts();
        format!("{}/{path}", registry_of(&self.name))
    }
}

/// `POST /images/{name}/push`.
pub(super) async fn push(docker: &Arc<Docker>, name: &str, query: &Query, headers: &HeaderMap) -> Answer {
    // Without a tag, all of them.
    let names = match query.get("tag") {
        Some(tag) => vec![format!("{name}:{tag}")],
        None => docker.tags_of(name).await?,
    };
    let mut is_here = !names.is_empty();
    for name in &names {
        is_here &= docker.image(name).await.is_ok();
    }
    if !is_here {
        // Clients look for this error in the stream.
        let message = format!("An image does not exist locally with the tag: {}", familiar(name));
        let error = json!({ "errorDetail": { "message": message }, "error": message });
        let repository =
            json!({ "status": format!("The push refers to repository [{}]", Progress::of_push(name).repository()) });
        let lines = [stream::line(&repository), stream::line(&error)].concat();
        return Ok(stream::response("application/json", Body::from(lines)));
    }
    for name in &names {
        docker.check_platform(name, query).await?;
    }
    let logins = logins(headers, name)?;
    let (sender, out) = stream::body();
    let docker = docker.clone();
    tokio::spawn(async move {
        for name in names {
            let request =
                PushRequest { images: vec![name.clone()], logins: logins.clone(), compression: String::new() };
            if !docker.push(&name, &request, &sender).await {
                return;
            }
        }
    });
    Ok(stream::response("application/json", out))
}

impl Docker {
    /// Pushes one image and sends its progress. Returns whether the client is there and the image was pushed.
    async fn push(&self, name: &str, request: &PushRequest, sender: &mpsc::Sender<Bytes>) -> bool {
        let mut events = match self.orch.call(&routes::PUSH_IMAGES, [], request).await {
            Ok(events) => events,
            Err(error) => {
                let _ = sender.send(stream::line(&Refusal::from(error).in_stream())).await;
                return false;
            }
        };
        let mut progress = Progress::of_push(name);
        let mut is_pushed = false;
        while let Some(event) = stream::next(&mut events, sender).await {
            for message in progress.messages(&event) {
                if sender.send(stream::line(&message)).await.is_err() {
                    return false;
                }
            }
            if matches!(event.stage, TransferStage::Done | TransferStage::UpToDate) {
                self.image_event("push", name);
                is_pushed = true;
            }
        }
        is_pushed
    }
}

async fn import(docker: &Docker, source: &str, query: &Query, body: Body) -> Answer {
    let changes = query.all("changes").flat_map(str::lines).filter(|line| !line.trim().is_empty());
    let wanted = ImageImportQuery {
        reference: query.get("repo").map(|repository| new_name(repository, query.get("tag"))).transpose()?,
        message: query.get("message").map(str::to_owned),
        platform: query.get("platform").map(import_platform).transpose()?,
        change: changes.map(str::to_owned).collect(),
        url: (source != "-").then(|| source.to_owned()),
    };
    let image = docker.upload(routes::IMPORT_IMAGE.with([], &wanted), body).await?;
    docker.image_event("import", &image.id);
    Ok(stream::response("application/json", Body::from(stream::line(&json!({ "status": image.id })))))
}

/// The platform of an import.
fn import_platform(text: &str) -> Answer<String> {
    let platform = platform::parse(text)?;
    if platform.os != "linux" {
        return Err(Refusal::invalid(format!("invalid platform \"{text}\": operating system is not supported")));
    }
    Ok(platform.to_string())
}

/// `POST /images/load`.
pub(crate) async fn load(State(docker): State<Arc<Docker>>, body: Body) -> Answer {
    let loaded = docker.upload(routes::LOAD_IMAGES.with([], &()), body).await.map_err(Refusal::from);
    let images = match loaded {
        Ok(images) => images,
        // Clients look for this error in the stream.
        Err(refusal) if refusal.status == StatusCode::BAD_REQUEST => {
            return Ok(stream::response("application/json", Body::from(stream::line(&refusal.in_stream()))));
        }
        Err(refusal) => return Err(refusal),
    };
    let mut lines = String::new();
    for image in images {
        docker.image_event("load", &image.id);
        let loaded = |text: String| stream::line(&json!({ "stream": text }));
        let names = image.references.iter().map(|name| format!("Loaded image: {}\n", tagged(familiar(name))));
        let text: Vec<String> = match image.references.is_empty() {
            true => vec![format!("Loaded image ID: {}\n", image.id)],
            false => names.collect(),
        };
        text.into_iter().for_each(|text| lines.push_str(&String::from_utf8_lossy(&loaded(text))));
    }
    Ok(stream::response("application/json", Body::from(lines)))
}

/// `GET /images/get?names=…`.
pub(crate) async fn save(State(docker): State<Arc<Docker>>, query: Query) -> Answer {
    let names: Vec<&str> = query.all("names").flat_map(|names| names.split(',')).collect();
    for name in &names {
        docker.check_platform(name, &query).await?;
    }
    saved(&docker, &names).await
}

/// An archive of images.
pub(super) async fn saved(docker: &Docker, names: &[&str]) -> Answer {
    let mut wanted = Vec::new();
    for name in names {
        // A repository without a tag stands for all of its tags.
        let tags = docker.tags_of(name).await?;
        if tags.is_empty() {
            docker.image(name).await.map_err(|refusal| match refusal.is_not_found() {
                true => Refusal::not_found(format!("No such image: {name}")),
                false => refusal,
            })?;
            wanted.push((*name).to_owned());
        }
        wanted.extend(tags);
    }
    let mut seen = BTreeSet::new();
    wanted.retain(|name| seen.insert(name.clone()));
    let bytes = docker.orch.call(&routes::SAVE_IMAGES, [], &ImagesQuery { name: wanted }).await;
    Ok(tar(bytes.map_err(|e| missing(e, names.first().copied().unwrap_or_default()))?))
}

/// `GET /images/search`.
pub(crate) async fn search(State(docker): State<Arc<Docker>>, query: Query, headers: HeaderMap) -> Answer {
    let term = query.get("term").ok_or_else(|| Refusal::invalid("missing query parameter 'term'"))?;
    let request = SearchRequest {
        term: term.to_owned(),
        limit: query.number("limit")?.unwrap_or(0),
        logins: logins(&headers, term)?,
    };
    let filters = Filters::parse(query.get("filters"), &["is-automated", "is-official", "stars"])?;
    let stars = filters.get("stars").first().map_or(Ok(0), |stars| stars.parse::<u64>());
    let stars = stars.map_err(|_| Refusal::invalid("invalid filter 'stars': not a number"))?;
    let (official, automated) = (filters.flag("is-official")?, filters.flag("is-automated")? == Some(true));
    let is_wanted = |found: &FoundRepository| {
        !automated && found.stars >= stars && official.is_none_or(|official| official == found.official)
    };
    let found = docker.orch.call(&routes::REGISTRY_SEARCH, [], &request).await?;
    let found = found.into_iter().filter(is_wanted).map(|found| {
        json!({
            "name": found.name, "description": found.description, "star_count": found.stars,
            "is_official": found.official, "is_automated": false,
        })
    });
    Ok(Json(found.collect::<Vec<_>>()).into_response())
}

/// `POST /auth`.
pub(crate) async fn login(State(docker): State<Arc<Docker>>, body: body::Json<Auth>) -> Answer {
    let body::Json(auth) = body;
    let server = server_name(&auth.serveraddress);
    let login = auth.login(&server).ok_or_else(|| Refusal::invalid("a login needs a user name and a password"))?;
    let accepted = docker.orch.call(&routes::REGISTRY_LOGIN, [], &LoginRequest { login }).await;
    let accepted = accepted.map_err(|error| {
        let refusal = Refusal::from(error);
        Refusal { message: refusal.message.replace("Connection refused", "connection refused"), ..refusal }
    })?;
    Ok(Json(json!({ "Status": "Login Succeeded", "IdentityToken": accepted.identity_token })).into_response())
}

/// `GET /distribution/{name}/json`.
pub(crate) async fn distribution(
    State(docker): State<Arc<Docker>>,
    Path(path): Path<String>,
    headers: HeaderMap,
) -> Answer {
    let Some(name) = path.strip_suffix("/json") else { return Err(Refusal::not_found("page not found")) };
    let request = LookupRequest { name: tagged(name), logins: logins(&headers, name)? };
    let found = docker.orch.call(&routes::REGISTRY_MANIFEST, [], &request).await;
    let found = found.map_err(|error| not_transferred(error.into(), name))?;
    let platforms =
        found.platforms.iter().map(|text| ["os", "architecture", "variant"].into_iter().zip(text.split('/')).collect());
    let platforms: Vec<BTreeMap<&str, &str>> = platforms.collect();
    let descriptor = json!({ "mediaType": found.media_type, "digest": found.digest, "size": found.size });
    Ok(Json(json!({ "Descriptor": descriptor, "Platforms": platforms })).into_response())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_split_as_docker_shows_them() {
        let parts = |name: &str| Progress::of_pull(name).parts();
        assert_eq!(parts("redis:7"), ("library/redis".to_owned(), "7".to_owned()));
        assert_eq!(parts("127.0.0.1:5000/a/b:1"), ("a/b".to_owned(), "1".to_owned()));
        assert_eq!(server_name(HUB), "docker.io");
        assert_eq!(server_name("https://ghcr.io/v2/"), "ghcr.io");
    }

    #[test]
    fn failed_pull_ends_with_an_error_message() {
        let error = orch_api::error::ErrorDetail::new(orch_api::error::ErrorCode::NotFound, "no such tag");
        let event = TransferEvent { stage: TransferStage::Failed, error: Some(error), ..TransferEvent::default() };
        let messages = Progress::of_pull("a:b").messages(&event);
        assert!(messages[0]["error"].as_str().is_some_and(|text| text.contains("manifest unknown")));
        assert_eq!(messages[0]["errorDetail"]["message"], messages[0]["error"]);
    }
}
