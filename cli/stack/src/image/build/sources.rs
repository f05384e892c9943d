//! Reads what a build takes from this host: Dockerfile, ignore file, folders, secrets, sockets of SSH agents.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::ErrorKind;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use orch_api::build::{BuildContext, BuildRequest, SecretBytes};
use orch_console::exit::{Exit, Failure};
use orch_console::input_file::{self, MAX_DOCKERFILE_BYTES};
use orch_dockerfile::cache_location::CacheLocation;
use orch_dockerfile::evaluate::{Evaluation, NamedContext, Request, evaluate};
use orch_dockerfile::parse::parse;
use orch_spec::model::BuildSpec;

use super::request::{BuildOptions, Sources};
use crate::project::stack_file::Loaded;

/// Open folders that the agent reads while the build runs.
pub(super) type Folders = Vec<File>;

/// Whether a context is an address instead of a path of this host.
fn is_remote(context: &str) -> bool {
    !context.starts_with('/')
}

/// The ignore file of a build on this host: the folder of the context, and the file's name and text.
fn find_ignore_file(spec: &BuildSpec) -> Option<(PathBuf, String, String)> {
    if is_remote(&spec.context) {
        return None;
    }
    let folder = PathBuf::from(&spec.context);
    let mut candidates = Vec::new();
    // The file beside the Dockerfile replaces the one of the context.
    if spec.dockerfile_inline.is_none() {
        candidates.push(format!("{}.dockerignore", folder.join(&spec.dockerfile).display()));
    }
    candidates.push(folder.join(".dockerignore").to_string_lossy().into_owned());
    for path in candidates {
        if let Ok(text) = std::fs::read_to_string(&path) {
            return Some((folder, path, text));
        }
    }
    None
}

/// The folder of the build context and the text of its ignore file.
pub fn ignore_file(spec: &BuildSpec) -> Option<(PathBuf, String)> {
    let (folder, _, text) = find_ignore_file(spec)?;
    Some((folder.canonicalize().unwrap_or(folder), text))
}

/// The text of the Dockerfile and its name in messages; both are empty when it is in a remote context.
pub(super) fn dockerfile(service: &str, spec: &BuildSpec) -> Result<(String, String)> {
    if let Some(text) = &spec.dockerfile_inline {
        return Ok((text.clone(), format!("Dockerfile of service {service}")));
    }
    if is_remote(&spec.context) {
        return Ok((String::new(), spec.dockerfile.clone()));
    }
    let path = Path::new(&spec.context).join(&spec.dockerfile);
    if Path::new(&spec.context).try_exists().is_ok_and(|exists| !exists) {
        let message = format!("service {service}: the folder {} of its `build` does not exist", spec.context);
        return Err(Failure::new(Exit::Failed, message).into());
    }
    let bytes = std::fs::File::open(&path).and_then(|file| input_file::read(file, MAX_DOCKERFILE_BYTES));
    let text = bytes.and_then(|bytes| std::io::read_to_string(&bytes[..])).map_err(|error| {
        let failure = Failure::new(Exit::Failed, format!("service {service}: cannot read {}: {error}", path.display()));
        match error.kind() {
            ErrorKind::NotFound => failure.hint("`build.dockerfile` names another file, relative to `build.context`"),
            _ => failure,
        }
    })?;
    Ok((text, shown(&path)))
}

/// A path as messages show it: relative to the current folder if it is below.
fn shown(path: &Path) -> String {
    let current = std::env::current_dir().unwrap_or_default();
    path.strip_prefix(current).unwrap_or(path).display().to_string()
}

/// Everything that one build takes from this host.
pub(super) fn sources(loaded: &Loaded, service: &str, spec: &BuildSpec) -> Result<(Sources, Folders)> {
    let (dockerfile, dockerfile_name) = dockerfile(service, spec)?;
    let (ignore_name, ignore) =
        find_ignore_file(spec).map(|(_, path, text)| (shown(Path::new(&path)), text)).unwrap_or_default();
    let mut folders = Folders::new();
    let context = context(loaded, service, &spec.context, &mut folders)?;
    let mut contexts = BTreeMap::new();
    for (name, text) in &spec.additional_contexts {
        contexts.insert(name.clone(), self::context(loaded, service, text, &mut folders)?);
    }
    let mut secrets = BTreeMap::new();
    for (id, source) in &spec.secrets {
        secrets.insert(id.clone(), SecretBytes(loaded.build_secret(source)?));
    }
    let ssh = spec.ssh.iter().map(|(id, path)| Ok((id.clone(), ssh_socket(id, path.as_deref())?)));
    let epoch = loaded.environment().get("SOURCE_DATE_EPOCH").and_then(|text| text.parse().ok());
    let sources = Sources {
        dockerfile,
        dockerfile_name,
        ignore,
        ignore_name,
        context,
        contexts,
        secrets,
        ssh: ssh.collect::<Result<_, Failure>>()?,
        source_date_epoch: epoch,
    };
    Ok((sources, folders))
}

fn context(loaded: &Loaded, service: &str, text: &str, folders: &mut Folders) -> Result<BuildContext> {
    if let Some(other) = text.strip_prefix("service:") {
        let image = loaded.buildable().get(&other.to_owned()).map(|other| other.image.clone());
        let missing =
            || Failure::new(Exit::Usage, format!("service {service}: there is no service {other} to build from"));
        return Ok(BuildContext::Image(image.ok_or_else(missing)?));
    }
    if let Some(image) = text.strip_prefix("docker-image:") {
        return Ok(BuildContext::Image(image.trim_start_matches('/').to_owned()));
    }
    if text.starts_with("oci-layout:") {
        let text = format!("service {service}: orch cannot build from {text}");
        return Err(Failure::new(Exit::Failed, text)
            .hint("load the image with `orch image load` and use its name")
            .into());
    }
    if is_remote(text) {
        return Ok(BuildContext::Url(text.to_owned()));
    }
    let folder =
        File::open(text).with_context(|| format!("service {service}: cannot open the build context {text}"))?;
    if !folder.metadata()?.is_dir() {
        return Err(
            Failure::new(Exit::Failed, format!("service {service}: the build context {text} is no folder")).into()
        );
    }
    let descriptor = folder.as_raw_fd();
    folders.push(folder);
    Ok(BuildContext::Descriptor(descriptor))
}

/// A request with the paths of its open folders.
pub(super) fn with_folder_paths(request: &orch_api::build::BuildRequest) -> orch_api::build::BuildRequest {
    let path = |context: &BuildContext| {
        let BuildContext::Descriptor(number) = context else { return None };
        let path = std::fs::read_link(format!("/proc/self/fd/{number}")).ok()?;
        Some((*number, path.into_os_string().into_string().ok()?))
    };
    let folder_paths = request.contexts.values().chain([&request.context]).filter_map(path).collect();
    orch_api::build::BuildRequest { folder_paths, ..request.clone() }
}

/// The sockets of `--ssh ID[=PATH]`.
pub fn ssh_sockets(options: &[String]) -> Result<BTreeMap<String, String>, Failure> {
    let socket = |text: &String| {
        let (id, path) = text.split_once('=').map_or((text.as_str(), None), |(id, path)| (id, Some(path)));
        Ok((id.to_owned(), ssh_socket(id, path)?))
    };
    options.iter().map(socket).collect()
}

/// The socket of an SSH agent: the user's, the one at a path, or a new one with the keys in these files.
fn ssh_socket(id: &str, path: Option<&str>) -> Result<String, Failure> {
    use std::os::unix::fs::FileTypeExt;
    let own = || std::env::var("SSH_AUTH_SOCK").ok().filter(|path| !path.is_empty());
    let Some(path) = path.map(str::to_owned).filter(|path| !path.is_empty()).or_else(own) else {
        return Err(Failure::new(Exit::Failed, format!("--ssh {id}: no SSH agent is running"))
            .hint("start one with `eval $(ssh-agent)` and add a key with `ssh-add`"));
    };
    match std::fs::metadata(&path) {
        Ok(found) if found.file_type().is_socket() => Ok(path),
        _ => super::ssh_keys::agent(&path).map_err(|error| {
            Failure::new(Exit::Failed, format!("--ssh {id}: {error:#}"))
                .hint(format!("load a key that has a passphrase into an agent with `ssh-add`, then use `--ssh {id}`"))
        }),
    }
}

/// Images that a Dockerfile uses. None for one with mistakes, which the agent reports.
pub(super) fn images(text: &str, spec: &BuildSpec, options: &BuildOptions) -> BTreeSet<String> {
    let mut args = spec.args.clone();
    args.extend(options.args.clone());
    let context = |text: &String| match text.strip_prefix("docker-image:") {
        Some(image) => NamedContext::Image(image.trim_start_matches('/').to_owned()),
        None => NamedContext::Files,
    };
    let contexts: BTreeMap<_, _> =
        spec.additional_contexts.iter().map(|(name, text)| (name.clone(), context(text))).collect();
    let request = Request { target: spec.target.clone().unwrap_or_default(), args, contexts, ..Request::default() };
    needed_images(text, &request)
}

/// Images that a build uses, for the logins of their registries.
pub fn named_images(build: &BuildRequest) -> BTreeSet<String> {
    let context = |context: &BuildContext| match context {
        BuildContext::Image(image) => NamedContext::Image(image.clone()),
        _ => NamedContext::Files,
    };
    let contexts: BTreeMap<_, _> = build.contexts.iter().map(|(name, from)| (name.clone(), context(from))).collect();
    let images = needed_images(
        &build.dockerfile,
        &Request { target: build.target.clone(), args: build.args.clone(), contexts, ..Request::default() },
    );
    images.into_iter().chain(cache_images(build.cache_from.iter().chain(&build.cache_to))).collect()
}

/// A place of `cache_from` or `cache_to` with an absolute path, which the agent needs.
pub fn absolute_cache(text: &str) -> String {
    let part = |part: &str| match part.split_once('=') {
        Some((key @ ("src" | "dest"), path)) => {
            let path = std::path::absolute(path).unwrap_or_else(|_| path.into());
            format!("{key}={}", path.display())
        }
        _ => part.to_owned(),
    };
    text.split(',').map(part).collect::<Vec<_>>().join(",")
}

/// The images in `cache_from` and `cache_to`.
pub(super) fn cache_images<'c>(caches: impl Iterator<Item = &'c String>) -> impl Iterator<Item = String> {
    caches.filter_map(|text| match CacheLocation::parse(text) {
        Ok(CacheLocation::Registry(name)) => Some(name),
        _ => None,
    })
}

fn needed_images(text: &str, request: &Request) -> BTreeSet<String> {
    let needed = parse(text.as_bytes()).and_then(|dockerfile| evaluate(&dockerfile, request, &BTreeMap::new()));
    match needed {
        Ok(Evaluation::NeedsImages(images)) => images.into_iter().map(|image| image.reference).collect(),
        _ => BTreeSet::new(),
    }
}
