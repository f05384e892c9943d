//! `image build`: builds an image from a Dockerfile, with the options of `docker build`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{ErrorKind, Read, Seek};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use orch_api::build::{ArchiveAnswer, BuildContext, BuildRequest, SecretBytes};
use orch_api::client::Client;
use orch_api::routes;
use orch_console::args::ImageBuild;
use orch_console::exit::{Exit, Failure};
use orch_console::input_file::{self, MAX_DOCKERFILE_BYTES};
use orch_console::settings::Settings;
use orch_console::{credentials, notation, printer};
use orch_dockerfile::evaluate::remote_source;
use orch_dockerfile::plan::CopySource;
use orch_spec::model::ByteSize;
use orch_stack::client::chunks::chunks;
use orch_stack::image::build;
use orch_stack::image::transfer::push;

use super::build_shell::{self, Shell};
use super::{archive, output};

/// What the agent reads while it builds.
#[derive(Default)]
struct Opened {
    folders: Vec<File>,
    /// An archive from standard input, which is sent to the agent.
    archive: Option<File>,
}

/// Runs the command.
pub(super) async fn run(settings: &Settings, client: &Client, mut args: ImageBuild) -> Result<Exit> {
    let outputs = output::parse(&args.output)?;
    let pushed = names_to_push(&args, &outputs)?;
    args.tags.extend(outputs.names);
    args.network = orch_docker_command::docker::network_name(client, &args.network).await;
    let mut opened = Opened::default();
    let mut request = request(&args, &mut opened)?;
    if let Some(mut archive) = opened.archive.take() {
        archive.rewind()?;
        let content = chunks(tokio::fs::File::from_std(archive));
        let sent: ArchiveAnswer = client.upload(routes::SEND_BUILD_ARCHIVE.with([], &()), content).await?;
        request.context = BuildContext::Archive(sent.id);
    }
    request.logins = credentials::for_images(build::named_images(&request).iter().map(String::as_str)).await;
    let name = request.tags.first().cloned().unwrap_or_else(|| "image".to_owned());
    let builds = BTreeMap::from([(name.clone(), request)]);
    let built = build::run_builds(settings, client, &builds, &BTreeMap::new()).await;
    let built = match build_shell::of(settings, client, args.shell_at.as_deref(), built).await? {
        Shell::Ended(exit) => return Ok(exit),
        Shell::NotWanted(built) => built,
    };
    let Some(id) = built.get(&name).filter(|id| !id.is_empty()) else { return Ok(Exit::Done) };
    for output in &outputs.files {
        output::write(client, id, &args.tags, output).await?;
    }
    if let Some(path) = &args.iidfile {
        orch_console::output_file::overwrite(path, id.as_bytes())
            .with_context(|| format!("write {}", path.display()))?;
    }
    let mut digest = id.clone();
    if let Some(first) = pushed.first() {
        push::names(settings, client, pushed.clone()).await?;
        // Registries know the image by the digest of its manifest.
        if args.metadata_file.is_some() {
            let lookup = orch_api::registry::LookupRequest {
                name: first.clone(),
                logins: credentials::for_images([first.as_str()]).await,
            };
            digest = client.call(&routes::REGISTRY_MANIFEST, [], &lookup).await?.digest;
        }
    }
    if let Some(path) = &args.metadata_file {
        let metadata = serde_json::json!({
            "containerimage.config.digest": id,
            "containerimage.digest": digest,
            "image.name": args.tags.join(","),
        });
        orch_console::output_file::overwrite(path, format!("{metadata:#}\n").as_bytes())
            .with_context(|| format!("write {}", path.display()))?;
    }
    if settings.quiet {
        printer::line(id);
    }
    Ok(Exit::Done)
}

fn names_to_push(args: &ImageBuild, outputs: &output::Outputs) -> Result<Vec<String>, Failure> {
    if !outputs.push && !args.push {
        return Ok(Vec::new());
    }
    // As in buildx, the names of an output are those that are pushed.
    if !args.push && !outputs.names.is_empty() {
        return Ok(outputs.names.clone());
    }
    let names = [&args.tags[..], &outputs.names].concat();
    if names.is_empty() {
        return Err(Failure::usage("an image needs a name to be pushed").hint("give it one with -t"));
    }
    Ok(names)
}

fn request(args: &ImageBuild, opened: &mut Opened) -> Result<BuildRequest> {
    let mut request = BuildRequest {
        tags: args.tags.clone(),
        target: args.target.clone(),
        platform: args.platform.clone(),
        network: args.network.clone(),
        entitlements: args.allow.clone(),
        no_cache: args.no_cache,
        no_cache_filter: args.no_cache_filter.clone(),
        pull: args.pull,
        cache_from: args.cache_from.iter().map(|text| build::absolute_cache(text)).collect(),
        cache_to: args.cache_to.iter().map(|text| build::absolute_cache(text)).collect(),
        check: args.check,
        shell_at: build_shell::place(args.shell_at.as_deref()),
        source_date_epoch: std::env::var("SOURCE_DATE_EPOCH").ok().and_then(|text| text.parse().ok()),
        ..BuildRequest::default()
    };
    context(args, &mut request, opened)?;
    for text in &args.build_context {
        let (name, context) = pair("--build-context", text)?;
        request.contexts.insert(name.to_lowercase(), named_context(context, opened)?);
    }
    request.args = notation::build_arguments(&args.build_arg, |name| std::env::var(name).ok());
    orch_console::proxies::add_to(&mut request.args);
    request.labels = notation::labels(&args.label);
    for text in &args.secret {
        let (id, secret) = secret(text)?;
        request.secrets.insert(id, SecretBytes(secret));
    }
    request.ssh = build::ssh_sockets(&args.ssh)?;
    if args.ssh.is_empty() && is_reached_by_ssh(&args.source) {
        // As with Docker. Without an agent the server decides.
        request.ssh = build::ssh_sockets(&["default".to_owned()]).unwrap_or_default();
    }
    for text in &args.add_host {
        // IPv6 addresses have colons.
        let found = text.split_once('=').or_else(|| text.split_once(':'));
        let (name, address) = found.ok_or_else(|| Failure::usage(format!("--add-host {text}: use HOST:IP")))?;
        request.extra_hosts.insert(name.to_owned(), address.trim_matches(['[', ']']).to_owned());
    }
    let ulimits = notation::ulimits(&args.ulimit)?.into_iter();
    request.ulimits = ulimits.map(|(name, limit)| (name, (limit.soft, limit.hard))).collect();
    if let Some(text) = &args.shm_size {
        let wrong = || Failure::usage(format!("--shm-size {text}: use a number of bytes, or one with k, m or g"));
        request.shm_size = bytes(text).ok_or_else(wrong)?;
    }
    Ok(request)
}

fn pair<'t>(option: &str, text: &'t str) -> Result<(&'t str, &'t str), Failure> {
    text.split_once('=').ok_or_else(|| Failure::usage(format!("{option} {text}: use NAME=VALUE")))
}

/// A size such as `64m` or `+64m`, but not "unlimited".
fn bytes(text: &str) -> Option<u64> {
    text.trim().trim_start_matches('+').parse::<ByteSize>().ok()?.limit()
}

/// Reads Dockerfile and ignore file, and opens the context.
fn context(args: &ImageBuild, request: &mut BuildRequest, opened: &mut Opened) -> Result<()> {
    let source = args.source.as_str();
    if args.dockerfile.as_deref() == Some("-") {
        request.dockerfile = text_of(&mut std::io::stdin())?;
        request.dockerfile_name = "Dockerfile".into();
    }
    if source == "-" {
        if !request.dockerfile.is_empty() {
            return Err(Failure::usage("standard input cannot be both the Dockerfile and the context").into());
        }
        let mut content = tempfile::tempfile().context("create a temporary file")?;
        std::io::copy(&mut std::io::stdin(), &mut content).context("read standard input")?;
        let dockerfile = args.dockerfile.as_deref().unwrap_or("Dockerfile");
        match archive::texts(&content, dockerfile)? {
            None => {
                content.rewind()?;
                request.dockerfile = text_of(&mut content)?;
                request.dockerfile_name = "Dockerfile".into();
            }
            Some(found) => {
                let missing = || Failure::new(Exit::Failed, format!("the archive has no file {dockerfile}"));
                request.dockerfile = found.dockerfile.ok_or_else(missing)?;
                request.dockerfile_name = dockerfile.to_owned();
                (request.ignore_name, request.ignore) = found.ignore.unwrap_or_default();
                opened.archive = Some(content);
            }
        }
        return Ok(());
    }
    if is_remote(source) {
        request.context = BuildContext::Url(source.to_owned());
        if request.dockerfile_name.is_empty() {
            request.dockerfile_name = args.dockerfile.clone().unwrap_or_else(|| "Dockerfile".to_owned());
        }
        return Ok(());
    }
    local(args, Path::new(source), request, opened)
}

fn local(args: &ImageBuild, folder: &Path, request: &mut BuildRequest, opened: &mut Opened) -> Result<()> {
    let mut own_ignore = None;
    if request.dockerfile_name.is_empty() {
        let path = match &args.dockerfile {
            Some(path) => PathBuf::from(path),
            // Docker looks for both.
            None => ["Dockerfile", "dockerfile"]
                .iter()
                .map(|name| folder.join(name))
                .find(|path| path.exists())
                .unwrap_or_else(|| folder.join("Dockerfile")),
        };
        let mut file = File::open(&path).map_err(|error| {
            let failure = Failure::new(Exit::Failed, format!("cannot read {}: {error}", path.display()));
            match error.kind() {
                ErrorKind::NotFound => failure.hint("-f names another Dockerfile"),
                _ => failure,
            }
        })?;
        request.dockerfile = text_of(&mut file)?;
        request.dockerfile_name = shown(&path);
        own_ignore = Some(PathBuf::from(format!("{}.dockerignore", path.display())));
    }
    // The file beside the Dockerfile replaces the one of the context.
    for path in own_ignore.into_iter().chain([folder.join(".dockerignore")]) {
        if let Ok(text) = std::fs::read(&path) {
            request.ignore = String::from_utf8_lossy(&text).into_owned();
            request.ignore_name = shown(&path);
            break;
        }
    }
    request.context = open(folder, opened)?;
    Ok(())
}

/// A path as messages show it: relative to the current folder if it is below.
fn shown(path: &Path) -> String {
    let current = std::env::current_dir().unwrap_or_default();
    path.strip_prefix(current).unwrap_or(path).display().to_string()
}

fn open(folder: &Path, opened: &mut Opened) -> Result<BuildContext> {
    let file = File::open(folder).with_context(|| format!("open the build context {}", folder.display()))?;
    if !file.metadata()?.is_dir() {
        let text = format!("the build context {} is no folder", folder.display());
        return Err(Failure::usage(text).hint("-f names the Dockerfile").into());
    }
    let descriptor = file.as_raw_fd();
    opened.folders.push(file);
    Ok(BuildContext::Descriptor(descriptor))
}

fn named_context(text: &str, opened: &mut Opened) -> Result<BuildContext> {
    if let Some(image) = text.strip_prefix("docker-image://") {
        return Ok(BuildContext::Image(image.to_owned()));
    }
    if text.starts_with("oci-layout:") {
        let failure = Failure::new(Exit::Failed, format!("cannot build from {text}"));
        return Err(failure.hint("load the image with `orch image load` and use its name").into());
    }
    if is_remote(text) { Ok(BuildContext::Url(text.to_owned())) } else { open(Path::new(text), opened) }
}

/// Addresses as `docker build` takes them. Wrong ones are reported by the agent.
fn is_remote(text: &str) -> bool {
    text.starts_with("github.com/") || !matches!(remote_source(text), Ok(None))
}

fn is_reached_by_ssh(text: &str) -> bool {
    matches!(remote_source(text), Ok(Some(CopySource::Git { url, .. })) if url.starts_with("ssh://") || !url.contains("://"))
}

fn text_of(source: &mut impl Read) -> Result<String> {
    let text = input_file::read(source, MAX_DOCKERFILE_BYTES).context("read the Dockerfile")?;
    String::from_utf8(text).map_err(|_| Failure::new(Exit::Failed, "the Dockerfile is not UTF-8").into())
}

/// `id=ID,src=FILE`, `id=ID,env=VARIABLE`, or `id=ID`: the variable of this name, else the file.
fn secret(text: &str) -> Result<(String, Vec<u8>)> {
    let mut id = None;
    let mut file = None;
    let mut variable = None;
    let mut kind = None;
    for part in text.split(',') {
        match part.split_once('=') {
            Some(("id", value)) => id = Some(value.to_owned()),
            Some(("src" | "source", value)) => file = Some(value.to_owned()),
            Some(("env", value)) => variable = Some(value.to_owned()),
            Some(("type", value @ ("file" | "env"))) => kind = Some(value),
            _ => return Err(Failure::usage(format!("--secret: {part:?} is none of id=, src=, env=, type=")).into()),
        }
    }
    let id = id.ok_or_else(|| Failure::usage(format!("--secret {text}: `id=` is missing")))?;
    if kind == Some("env") && variable.is_none() {
        variable = file.take().or_else(|| Some(id.clone()));
    }
    if file.is_none() && variable.is_none() {
        match std::env::var_os(&id) {
            Some(_) => variable = Some(id.clone()),
            None => file = Some(id.clone()),
        }
    }
    if let Some(variable) = variable {
        use std::os::unix::ffi::OsStringExt;
        let missing = || Failure::new(Exit::Failed, format!("secret {id}: the variable {variable} is not set"));
        return Ok((id.clone(), std::env::var_os(&variable).ok_or_else(missing)?.into_vec()));
    }
    let file = file.unwrap_or_default();
    let content = std::fs::read(&file).with_context(|| format!("secret {id}: read {file}"))?;
    Ok((id, content))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_units() {
        assert_eq!(
            ["64", "64k", "64MB", "1g", "+2k", "-1", "x", ""].map(bytes),
            [Some(64), Some(65536), Some(64 << 20), Some(1 << 30), Some(2048), None, None, None]
        );
    }
}
