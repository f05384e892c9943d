//! `system import-docker`: copies images and volumes from a Docker on this host. Docker is only read.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result};
use axum::body::{Body, Bytes, to_bytes};
use futures_util::{Stream, StreamExt, stream};
use orch_api::client::{Client, escape};
use orch_api::node::VolumeView;
use orch_api::query::{ImageListQuery, VolumeImportQuery, VolumeRemovalQuery};
use orch_api::routes;
use orch_console::dialect::Dialect;
use orch_console::exit::{Exit, Failure};
use orch_console::printer;
use orch_console::units::size;
use orch_notice as notice;
use serde::Deserialize;
use serde::de::DeserializeOwned;

const PROJECT: &str = "com.docker.compose.project";
const ANONYMOUS: &str = "com.docker.volume.anonymous";
/// A listing of thousands of containers takes a few MiB.
const MAX_LISTING_BYTES: usize = 256 << 20;
/// The volume by which the agent reads one of Docker's.
const SOURCE_PREFIX: &str = "orch-import-";

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Image {
    id: String,
    repo_tags: Option<Vec<String>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Volumes {
    volumes: Option<Vec<Volume>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Volume {
    name: String,
    driver: String,
    mountpoint: String,
    labels: Option<BTreeMap<String, String>>,
    options: Option<BTreeMap<String, String>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Container {
    names: Vec<String>,
    state: String,
    labels: Option<BTreeMap<String, String>>,
    mounts: Option<Vec<Mount>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Mount {
    name: Option<String>,
    destination: String,
}

fn project(labels: Option<&BTreeMap<String, String>>) -> Option<&String> {
    labels?.get(PROJECT)
}

/// The body of Docker's answer to a GET.
async fn get(socket: &Path, path: &str) -> Result<Body> {
    let connected = tokio::net::UnixStream::connect(socket).await.map_err(|error| {
        Failure::new(Exit::Failed, format!("cannot reach Docker at {}: {error}", socket.display()))
            .hint("start it, or name its socket with --socket")
    })?;
    let mut sender = orch_api::client::handshake(Box::new(connected)).await?;
    let response = sender.send_request(hyper::Request::get(path).header("host", "docker").body(Body::empty())?).await?;
    if response.headers().get("server").is_some_and(|server| server == "orch") {
        return Err(Failure::new(Exit::Failed, format!("{} is orch's own socket", socket.display()))
            .hint("name Docker's with --socket")
            .into());
    }
    let status = response.status();
    let body = Body::new(response.into_body());
    if !status.is_success() {
        let text = to_bytes(body, MAX_LISTING_BYTES).await?;
        anyhow::bail!("Docker answers {path} with {status}: {}", String::from_utf8_lossy(&text).trim());
    }
    Ok(body)
}

async fn listing<T: DeserializeOwned>(socket: &Path, path: &str) -> Result<T> {
    let text = to_bytes(get(socket, path).await?, MAX_LISTING_BYTES).await?;
    serde_json::from_slice(&text).with_context(|| format!("read Docker's answer to {path}"))
}

/// A stream that can be sent to the agent, which asks for one that threads may share.
fn shareable<E: Into<Box<dyn std::error::Error + Send + Sync>>>(
    pieces: impl Stream<Item = Result<Bytes, E>> + Send + 'static,
) -> impl Stream<Item = std::io::Result<Bytes>> + Send + Sync + 'static {
    let mut pieces = parking_lot::Mutex::new(pieces.map(|piece| piece.map_err(std::io::Error::other)).boxed());
    stream::poll_fn(move |context| pieces.get_mut().poll_next_unpin(context))
}

/// Prints what became of each object, and keeps the exit code of the last failure.
struct Report {
    dialect: Dialect,
    exit: Exit,
}

impl Report {
    fn add(&mut self, what: String, outcome: Result<String>) {
        match outcome {
            Ok(word) => printer::line(&format!("{what}  {word}")),
            Err(error) => self.exit = printer::failure(&error.context(what), false, self.dialect),
        }
    }
}

/// Copies what orch does not have yet. One failure does not stop the others. `of_file`: the volumes of a project's stack file.
pub(crate) async fn import(
    dialect: Dialect,
    client: &Client,
    socket: &Path,
    with_images: bool,
    projects: &[String],
    named: &[String],
    of_file: &[String],
) -> Result<Exit> {
    let containers: Vec<Container> = listing(socket, "/containers/json?all=1").await?;
    let mut volumes = listing::<Volumes>(socket, "/volumes").await?.volumes.unwrap_or_default();
    let is_chosen =
        |labels: Option<&BTreeMap<String, String>>| project(labels).is_some_and(|name| projects.contains(name));
    check_names(projects, named, &volumes, &containers)?;
    // External volumes have no label of the project; its containers tell.
    let own_containers = containers.iter().filter(|container| is_chosen(container.labels.as_ref()));
    let mut mounts: Vec<(&Container, &Mount)> = Vec::new();
    for container in own_containers {
        mounts.extend(container.mounts.iter().flatten().map(|mount| (container, mount)));
    }
    let mounted = |name: &String| mounts.iter().find(|(_, mount)| mount.name.as_ref() == Some(name));
    volumes.retain(|volume| {
        // A volume that a restore has made before Compose has no labels, and after `down` no container.
        let is_named_so = project(volume.labels.as_ref()).is_none()
            && projects.iter().any(|name| volume.name.starts_with(&format!("{name}_")));
        let is_used = of_file.contains(&volume.name) || mounted(&volume.name).is_some();
        named.contains(&volume.name) || is_chosen(volume.labels.as_ref()) || is_named_so || is_used
    });
    let mut report = Report { dialect, exit: Exit::Done };
    if with_images {
        import_images(client, socket, &mut report).await?;
    }
    for volume in &volumes {
        let is_anonymous = volume.labels.as_ref().is_some_and(|labels| labels.contains_key(ANONYMOUS));
        if is_anonymous && let Some((container, mount)) = mounted(&volume.name) {
            printer::say(notice::anonymous_volume_imported(
                &mount.destination,
                &container.names.concat().trim_start_matches('/'),
                &volume.name,
            ));
        }
        report.add(format!("volume {}", volume.name), copy(client, volume, &containers).await);
    }
    Ok(report.exit)
}

async fn import_images(client: &Client, socket: &Path, report: &mut Report) -> Result<()> {
    let own = client.call(&routes::IMAGES, [], &ImageListQuery::default()).await?;
    let known = |name: &str| orch_oci::Reference::parse(name).ok().map(|name| name.canonical());
    let own: Vec<_> = own.iter().flat_map(|image| &image.references).filter_map(|name| known(name)).collect();
    for Image { id, repo_tags } in listing::<Vec<Image>>(socket, "/images/json").await? {
        let tags = repo_tags.into_iter().flatten().filter(|tag| !tag.contains('<'));
        // A name that orch has may stand for a newer image.
        let (kept, tags): (Vec<String>, Vec<String>) =
            tags.partition(|tag| known(tag).is_some_and(|tag| own.contains(&tag)));
        for tag in kept {
            report.add(format!("image {tag}"), Ok("Exists".to_owned()));
        }
        if !tags.is_empty() {
            let copied = image(client, socket, &tags).await.with_context(|| format!("copy {id:.19}"));
            report.add(format!("image {}", tags.join(", ")), copied);
        }
    }
    Ok(())
}

/// Refuses a name that Docker does not have, before anything is copied.
fn check_names(
    projects: &[String],
    named: &[String],
    volumes: &[Volume],
    containers: &[Container],
) -> Result<(), Failure> {
    let labels =
        volumes.iter().map(|volume| &volume.labels).chain(containers.iter().map(|container| &container.labels));
    let known: std::collections::BTreeSet<&str> =
        labels.filter_map(|labels| project(labels.as_ref())).map(String::as_str).collect();
    if let Some(name) = projects.iter().find(|name| !known.contains(name.as_str())) {
        let known = known.into_iter().collect::<Vec<_>>().join(", ");
        return Err(
            Failure::new(Exit::Failed, format!("Docker has no project {name}")).hint(format!("its projects: {known}"))
        );
    }
    match named.iter().find(|name| !volumes.iter().any(|volume| volume.name == **name)) {
        Some(name) => Err(Failure::new(Exit::Failed, format!("Docker has no volume {name}"))),
        None => Ok(()),
    }
}

async fn image(client: &Client, socket: &Path, tags: &[String]) -> Result<String> {
    let names: Vec<String> = tags.iter().map(|tag| format!("names={}", escape(tag))).collect();
    let archive = get(socket, &format!("/images/get?{}", names.join("&"))).await?;
    client.upload(routes::LOAD_IMAGES.with([], &()), shareable(archive.into_data_stream())).await?;
    Ok("Copied".to_owned())
}

/// Copies the files of a volume. The agent reads them, with owners, links and extended attributes, through a read-only bind.
async fn copy(client: &Client, volume: &Volume, containers: &[Container]) -> Result<String> {
    if volume.driver != "local" {
        return Ok(format!("Skipped: orch has no volume driver {}", volume.driver));
    }
    // The data of such a volume is outside of Docker. With its definition, `up` refuses a stack file that would not find the data.
    if let Some(options) = volume.options.clone().filter(|options| !options.is_empty()) {
        let labels = volume.labels.clone().unwrap_or_default();
        let wanted = VolumeView { name: volume.name.clone(), labels, options, ..VolumeView::default() };
        let created = client.call(&routes::CREATE_NODE_VOLUME, [], &wanted).await?;
        let is_same = created.options.iter().eq(wanted.options.iter().filter(|(_, value)| !value.is_empty()));
        anyhow::ensure!(is_same, "orch has a volume {} with other `driver_opts`", volume.name);
        return Ok("Defined: its data stays where its `driver_opts` say".to_owned());
    }
    let mounts = |container: &&Container| {
        container.mounts.iter().flatten().any(|mount| mount.name.as_ref() == Some(&volume.name))
    };
    let runs = |container: &&Container| matches!(container.state.as_str(), "running" | "paused" | "restarting");
    if let Some(user) = containers.iter().filter(mounts).find(runs) {
        let text = format!(
            "Docker's container {} uses volume {}, so a copy might be inconsistent",
            user.names.concat().trim_start_matches('/'),
            volume.name
        );
        return Err(Failure::new(Exit::Failed, text)
            .hint("stop the project there first: `docker compose stop`")
            .into());
    }
    let options = [("type", "none"), ("o", "bind,ro"), ("device", &volume.mountpoint)]
        .map(|(key, value)| (key.to_owned(), value.to_owned()));
    let source = VolumeView {
        name: format!("{SOURCE_PREFIX}{}", volume.name),
        options: options.into(),
        ..VolumeView::default()
    };
    // An interrupted import may have left this volume; anything else of that name is not this command's to read or remove.
    let created = client.call(&routes::CREATE_NODE_VOLUME, [], &source).await?;
    anyhow::ensure!(created.options == source.options, "orch has another volume called {}", source.name);
    let copied = transfer(client, &source.name, volume).await;
    client.call(&routes::REMOVE_NODE_VOLUME, [&source.name], &VolumeRemovalQuery::default()).await?;
    copied
}

async fn transfer(client: &Client, source: &str, volume: &Volume) -> Result<String> {
    let name = volume.name.as_str();
    let wanted = client.call(&routes::VOLUME_SUMMARY, [source], &()).await?;
    if client.call(&routes::VOLUME_SUMMARY, [name], &()).await.is_ok_and(|own| own == wanted) {
        return Ok("Exists".to_owned());
    }
    // Even an empty volume stays: its files may have been deleted on purpose.
    if client.call(&routes::NODE_VOLUME, [name], &()).await.is_ok() {
        let hint = format!("to replace it by Docker's, run `orch volume rm {name}` and import it again");
        return Err(Failure::new(Exit::Failed, format!("orch has a volume {name} with other files")).hint(hint).into());
    }
    // With the label of an anonymous volume, a prune would take the copy before any container has it.
    let labels = volume.labels.iter().flatten().filter(|(key, _)| *key != ANONYMOUS);
    let labels = Some(serde_json::to_string(&labels.collect::<BTreeMap<_, _>>())?);
    let archive = client.call(&routes::EXPORT_VOLUME, [source], &()).await?;
    let pieces =
        stream::unfold(archive, |mut archive| async move { Some((archive.next().await.transpose()?, archive)) });
    // The volume appears only when it is complete.
    let import = routes::IMPORT_VOLUME.with([name], &VolumeImportQuery { labels, ..Default::default() });
    client.upload(import, shareable(pieces)).await?;
    let copied = client.call(&routes::VOLUME_SUMMARY, [name], &()).await?;
    if copied != wanted {
        client.call(&routes::REMOVE_NODE_VOLUME, [name], &VolumeRemovalQuery::default()).await?;
        anyhow::bail!(
            "its files have changed meanwhile, so the copy is removed: stop what writes to it, and import it again"
        );
    }
    Ok(format!("Copied  {} files, {}", copied.files, size(copied.bytes)))
}
