//! Builds images on request: what `orch-build` needs of this node.
//!
//! A build runs on threads of its own. It is cancelled when its client disconnects.

mod context;
mod host;
mod network;

use std::collections::BTreeMap;
use std::fs::File;
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::sync::Arc;

use bytes::Bytes;
use orch_api::build::{BuildContext, BuildEvent, BuildProblem, BuildRequest};
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_build::{
    BuildError, Builder, Built, Cancel, ContextAccess, Event, FetchedContext, Host, Settings, ShellAt, Tree,
};
use orch_dockerfile::cache_location::{CacheLocation, CacheLocationError, CacheTarget};
use orch_dockerfile::diagnostic::Diagnostic;
use orch_dockerfile::evaluate::{NamedContext, Request};
use orch_dockerfile::ignore::Ignore;
use orch_engine::image::Platform;
use orch_engine::rights::Rights;
use tokio::sync::mpsc;

use crate::resources::image::disk_space;
use crate::resources::image::needs;
use crate::{DEFAULT_NETWORK, LOCAL_GROUP, Shared, chain};
use context::ReceivedContexts;
use host::BuildHost;

/// Build contexts that clients send take at most a tenth of the disk: the build cache takes a fifth, and images need the rest.
const CONTEXT_DISK_SHARE: u64 = 10;

/// The process at the other end of a connection to the unix socket.
#[derive(Debug, Clone, Copy)]
pub struct LocalProcess(pub i32);

/// Carries out a build and sends its events. Blocks.
pub(crate) fn run(
    shared: &Arc<Shared>,
    request: BuildRequest,
    caller: Option<LocalProcess>,
    events: &mpsc::Sender<Bytes>,
    cancel: &Cancel,
) {
    let dockerfile = request.dockerfile_name.clone();
    let last = match build(shared, request, caller, events, cancel) {
        Ok(built) => BuildEvent::Done {
            id: built.id.map(|id| id.to_string()).unwrap_or_default(),
            size: built.size,
            cached: built.cached,
        },
        Err(error) => failed(error, &dockerfile),
    };
    // The client may have gone.
    let _ = events.blocking_send(line(&last));
}

/// Removes what the builds of a killed agent have left.
pub(crate) fn clean(shared: &Arc<Shared>) {
    if shared.config.data_dir.join("build").exists() {
        let shared = shared.clone();
        tokio::task::spawn_blocking(move || {
            if let Err(error) = shared.builder() {
                tracing::warn!(%error, "cannot remove the leftovers of builds");
            }
        });
    }
}

/// One event as a line of the answer.
pub(crate) fn line(event: &BuildEvent) -> Bytes {
    let mut line = serde_json::to_vec(event).unwrap_or_default();
    line.push(b'\n');
    line.into()
}

pub(crate) fn problem(problem: &Diagnostic) -> BuildProblem {
    BuildProblem {
        rule: problem.rule.to_owned(),
        message: problem.message.clone(),
        hint: problem.hint.clone(),
        lines: (problem.lines.first, problem.lines.last),
    }
}

fn failed(error: BuildError, dockerfile: &str) -> BuildEvent {
    let first = error.problems.first();
    let message = first.map(|problem| match problem.lines.first {
        0 => problem.message.clone(),
        line => format!("{dockerfile}:{line}: {}", problem.message),
    });

    let code = if error.is_cancelled { ErrorCode::Cancelled } else { ErrorCode::Failed };
    let hint = first.map(|problem| problem.hint.clone()).unwrap_or_default();
    let mut detail = ErrorDetail::new(code, message.unwrap_or_default()).with_hint(hint);
    detail.exit_code = error.exit_code;
    let image = error.image.map(|image| image.to_string()).unwrap_or_default();
    BuildEvent::Failed { error: detail, problems: error.problems.iter().map(problem).collect(), image }
}

fn general(message: impl Into<String>) -> Diagnostic {
    Diagnostic { rule: "", lines: Default::default(), message: message.into(), hint: String::new() }
}

fn wrong(message: impl Into<String>) -> BuildError {
    general(message).into()
}

fn build(
    shared: &Arc<Shared>,
    mut request: BuildRequest,
    caller: Option<LocalProcess>,
    events: &mpsc::Sender<Bytes>,
    cancel: &Cancel,
) -> Result<Built, BuildError> {
    let builder = shared.builder()?;
    let (platform, variants) = platforms(&request.platform)?;
    if caller.is_none() && !request.ssh.is_empty() {
        // With the agent's own rights any socket of this host could be reached.
        return Err(wrong("SSH agents can only be used by builds on the same host"));
    }

    if request.compare.is_empty() {
        tokio::runtime::Handle::current().block_on(disk_space::free_space(shared, 0));
    }
    host_gateway(shared, &mut request)?;
    let logins = std::mem::take(&mut request.logins);
    let host = BuildHost::new(shared, events.clone(), &request, logins, cancel.clone());
    let host = if request.compare.is_empty() { host } else { host.silent() };

    let rights = caller.map(|caller| Rights::of_process(caller.0)).transpose();
    let rights = rights.map_err(|error| wrong(format!("cannot read the rights of the calling process: {error}")))?;
    let rights = rights.unwrap_or_default();

    let secrets: BTreeMap<String, Vec<u8>> =
        std::mem::take(&mut request.secrets).into_iter().map(|(name, secret)| (name, secret.0)).collect();
    let access = ContextAccess {
        ssh: request.ssh.get("default"),
        secrets: &secrets,
        rights: &rights,
        // BuildKit's name for it.
        keep_git_dir: request.args.get("BUILDKIT_CONTEXT_KEEP_GIT_DIR").is_some_and(|value| value == "1"),
    };
    let fetched = fetch_contexts(shared, &request, |url| builder.fetch_context(&host, url, &access, cancel))?;
    if let BuildContext::Url(name) | BuildContext::Archive(name) = &request.context
        && request.dockerfile.is_empty()
        && let Some(context) = fetched.get(name)
    {
        read_files(&mut request, context)?;
    }

    let ignore = Ignore::parse(&request.ignore).map_err(|problem| {
        let line = problem.lines.first;
        wrong(format!("{}:{line}: {}", request.ignore_name, problem.message))
    })?;

    // An agent without root serves only its own user, so a path gives access to nothing more than a descriptor.
    let paths = if shared.config.relay.is_some() { std::mem::take(&mut request.folder_paths) } else { Vec::new() };
    let sources = Sources { shared, caller, paths, rights: &rights, fetched: &fetched };
    let contexts = sources.open_named(&request.contexts)?;
    let named = request.contexts.into_iter().map(|(name, context)| match context {
        BuildContext::Image(image) => (name, NamedContext::Image(image)),
        _ => (name, NamedContext::Files),
    });

    let mut args = request.args;
    // BuildKit's older way to ask for it.
    if args.get("BUILDKIT_INLINE_CACHE").is_some_and(|value| value == "1") {
        request.cache_to.push("type=inline".into());
    }
    if let Some(epoch) = request.source_date_epoch {
        args.entry("SOURCE_DATE_EPOCH".into()).or_insert_with(|| epoch.to_string());
    }

    let build = orch_build::BuildRequest {
        context: sources.open(&request.context, &ignore)?,
        contexts,
        dockerfile: request.dockerfile.into_bytes(),
        evaluation: Request {
            target: request.target,
            args,
            platform,
            build_platform: Platform::host(),
            labels: request.labels,
            contexts: named.collect(),
            entitlements: request.entitlements.into_iter().collect(),
        },
        settings: Settings {
            group: LOCAL_GROUP.into(),
            cache_scope: request.bound_stacks.join(", "),
            rights,
            network: if request.network == "default" { String::new() } else { request.network },
            extra_hosts: request.extra_hosts,
            ulimits: request.ulimits,
            shm_size: request.shm_size,
            max_processes: shared.default_pids_limit(),
            secrets,
            ssh: request.ssh,
            cache_from: caches(&request.cache_from, CacheLocation::parse, |place| place, caller, &host)?,
            cache_to: caches(&request.cache_to, CacheTarget::parse, |target| &target.location, caller, &host)?,
            no_cache: request.no_cache,
            no_cache_stages: request.no_cache_filter.into_iter().collect(),
        },
        variants,
        tags: request.tags,
        check: request.check,
        shell_at: request.shell_at.map(|place| match place {
            orch_api::build::ShellAt::Failure => ShellAt::Failure,
            orch_api::build::ShellAt::Step(index) => ShellAt::Step(index),
            orch_api::build::ShellAt::Stage(name) => ShellAt::Stage(name),
        }),
    };

    if !request.compare.is_empty() {
        if let Some(has_changed) = builder.has_changed_sources(&build, &host, cancel, &request.compare)? {
            let _ = events.blocking_send(line(if has_changed { &BuildEvent::Changed } else { &BuildEvent::Unchanged }));
        }
        return Ok(Built { id: None, size: 0, cached: 0 });
    }

    let built = builder.build(&build, &host, cancel);
    host.close();
    if let Ok(Built { id: Some(id), .. }) = &built
        && build.evaluation.labels.contains_key(needs::PROJECT_LABEL)
    {
        needs::note_origin(shared, *id, orch_engine::image::Origin::Stack);
    }
    shared.touch();
    built
}

/// The contexts that are URLs or archives of the client, by URL or ID.
fn fetch_contexts(
    shared: &Shared,
    request: &BuildRequest,
    fetch: impl Fn(&str) -> Result<FetchedContext, BuildError>,
) -> Result<BTreeMap<String, FetchedContext>, BuildError> {
    let mut fetched = BTreeMap::new();
    for context in std::iter::once(&request.context).chain(request.contexts.values()) {
        match context {
            BuildContext::Url(url) => {
                fetched.insert(url.clone(), fetch(url)?);
            }
            BuildContext::Archive(id) => {
                let Some(archive) = shared.builds.sent_archives.take(id) else {
                    return Err(wrong("the archive of the build context is gone: each serves one build"));
                };
                fetched.insert(id.clone(), archive);
            }
            _ => {}
        }
    }
    Ok(fetched)
}

/// Where the files of a build's contexts are.
struct Sources<'a> {
    shared: &'a Shared,
    caller: Option<LocalProcess>,
    paths: Vec<(i32, String)>,
    rights: &'a Rights,
    fetched: &'a BTreeMap<String, FetchedContext>,
}

impl Sources<'_> {
    /// The files of a context; `None` if it has none.
    fn open(&self, context: &BuildContext, ignore: &Ignore) -> Result<Option<Tree>, BuildError> {
        match context {
            BuildContext::None | BuildContext::Image(_) => Ok(None),
            BuildContext::Descriptor(number) => {
                let root = descriptor(self.caller, *number, &self.paths)
                    .map_err(|why| wrong(format!("cannot open the build context: {why}")))?;
                let rights = self.rights.clone();
                let ignore = ignore.clone();
                Ok(Some(Tree { root, rights, ignore, owned_by_root: true, identity: None }))
            }
            BuildContext::Url(name) | BuildContext::Archive(name) => {
                let context = self.fetched.get(name).filter(|context| context.has_files());
                let tree = context.map(|context| context.tree(ignore.clone())).transpose();
                tree.map_err(|error| wrong(format!("cannot open the build context {name}: {error}")))
            }
            BuildContext::Received(id) => {
                let root = self.shared.received_contexts().open(id);
                let root = root.map_err(|error| wrong(format!("cannot open the build context: {}", chain(&error))))?;
                let rights = Rights::default();
                let ignore = ignore.clone();
                Ok(Some(Tree { root: root.into(), rights, ignore, owned_by_root: true, identity: None }))
            }
        }
    }

    /// The files of the additional contexts.
    fn open_named(&self, contexts: &BTreeMap<String, BuildContext>) -> Result<BTreeMap<String, Tree>, BuildError> {
        let mut trees = BTreeMap::new();
        for (name, context) in contexts {
            let Some(mut tree) = self.open(context, &Ignore::default())? else { continue };
            // As in BuildKit, that of a repository does not count.
            if !matches!(context, BuildContext::Url(_)) {
                let read = tree.with_own_ignore_file();
                tree = read.map_err(|error| wrong(format!("the build context {name}: {error}")))?;
            }
            trees.insert(name.clone(), tree);
        }
        Ok(trees)
    }
}

/// Replaces `host-gateway` in `--add-host` by this host's address on the default network, or by the Mac's.
fn host_gateway(shared: &Shared, request: &mut BuildRequest) -> Result<(), BuildError> {
    for address in request.extra_hosts.values_mut().filter(|address| *address == "host-gateway") {
        let state = shared.lock();
        let network = state.assignment.networks.iter().find(|network| network.name.0 == DEFAULT_NETWORK);
        let gateway = orch_desktop::mac_address().or(network.and_then(|network| network.gateway4));
        let unknown = || wrong("host-gateway is unknown before the first container has used the default network");
        *address = gateway.ok_or_else(unknown)?.to_string();
    }
    Ok(())
}

/// The platform whose image gets the names: this host's if it is among them, else the first; and the others.
fn platforms(text: &str) -> Result<(Platform, Vec<Platform>), BuildError> {
    let host = Platform::host();
    let mut platforms = Vec::new();
    for text in text.split(',').filter(|text| !text.is_empty()) {
        let Some(platform) = Platform::parse(text.trim()) else {
            return Err(wrong(format!("invalid platform {text:?}: use the form linux/arm64")));
        };
        if !platforms.contains(&platform) {
            platforms.push(platform);
        }
    }

    if platforms.is_empty() {
        return Ok((host, Vec::new()));
    }
    let named = platforms.iter().position(|platform| host.satisfies(platform)).unwrap_or(0);
    Ok((platforms.remove(named), platforms))
}

/// The places of `--cache-from` or `--cache-to`. Those that cannot be used are reported, as a build also succeeds without them.
fn caches<T>(
    texts: &[String],
    parse: impl Fn(&str) -> Result<T, CacheLocationError>,
    place: impl Fn(&T) -> &CacheLocation,
    caller: Option<LocalProcess>,
    host: &BuildHost,
) -> Result<Vec<T>, BuildError> {
    let warn = |message: String| host.report(Event::Warning(general(message)));
    let mut caches = Vec::new();
    for text in texts {
        match parse(text) {
            // With the agent's own rights any folder of this host could be reached.
            Ok(cache) if caller.is_none() && matches!(place(&cache), CacheLocation::Folder(_)) => {
                warn(format!("the cache {text:?} is not used: folders serve only builds on the same host"));
            }
            Ok(cache) => caches.push(cache),
            Err(error @ CacheLocationError::Unsupported(_)) => warn(error.to_string()),
            Err(error) => return Err(wrong(error.to_string())),
        }
    }
    Ok(caches)
}

/// Takes Dockerfile and ignore file from a context that the client could not read.
fn read_files(request: &mut BuildRequest, context: &FetchedContext) -> Result<(), BuildError> {
    let name = if request.dockerfile_name.is_empty() { "Dockerfile" } else { &request.dockerfile_name }.to_owned();
    let read = |path: &str| context.read(path).map_err(|error| wrong(format!("cannot read {path}: {error}")));
    request.dockerfile = read(&name)?.ok_or_else(|| wrong(format!("the build context has no {name}")))?;

    for path in [format!("{name}.dockerignore"), ".dockerignore".to_owned()] {
        if let Some(text) = read(&path)? {
            request.ignore = text;
            request.ignore_name = path;
            break;
        }
    }
    request.dockerfile_name = name;
    Ok(())
}

/// An open folder of the calling process, by its path if that is among `paths`.
fn descriptor(caller: Option<LocalProcess>, number: i32, paths: &[(i32, String)]) -> Result<OwnedFd, String> {
    let Some(LocalProcess(pid)) = caller else { return Err("the request comes from another host".into()) };
    let path = paths.iter().find(|(descriptor, _)| *descriptor == number).map(|(_, path)| path.clone());
    let path = path.unwrap_or_else(|| format!("/proc/{pid}/fd/{number}"));
    let opened = File::options().read(true).custom_flags(nix::libc::O_DIRECTORY).open(&path);
    opened.map(OwnedFd::from).map_err(|error| format!("{path}: {error}"))
}

impl Shared {
    /// The build contexts of clients on other hosts.
    pub(crate) fn received_contexts(&self) -> ReceivedContexts {
        ReceivedContexts::at(self.config.data_dir.join("build/contexts"), self.build_context_limit())
    }

    /// Bytes of a build context that a client may send.
    pub(crate) fn build_context_limit(&self) -> u64 {
        let of_disk =
            || self.engine.images().disk_space().map_or(u64::MAX, |disk_space| disk_space.bytes / CONTEXT_DISK_SHARE);
        self.config.build_context_limit.unwrap_or_else(of_disk)
    }

    /// The builder, opened for the first build.
    pub(crate) fn builder(&self) -> Result<&Builder, BuildError> {
        if let Some(builder) = self.builds.builder.get() {
            return Ok(builder);
        }
        let folder = self.config.data_dir.join("build");
        let opened = Builder::open(self.engine.clone(), &folder);
        let opened = opened.map_err(|error| wrong(format!("cannot open {}: {}", folder.display(), chain(&error))))?;
        Ok(self.builds.builder.get_or_init(|| opened))
    }
}
