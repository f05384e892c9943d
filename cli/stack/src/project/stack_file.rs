//! Loads the stack file with the file system and environment of this process, and prints its problems.

mod disk;
mod export;
mod locked;
pub mod outline;

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use orch_console::args::Global;
use orch_console::exit::{Exit, Failure};
use orch_console::printer;
use orch_console::settings::Settings;
use orch_notice as notice;
use orch_spec::copy::CopyOf;
use orch_spec::diagnostic::Diagnostic;
use orch_spec::load::{LoadRequest, ReadError, Skip, Source, is_true, load as load_spec};
use orch_spec::model::{DevicePlace, MountSpec, NoDevice, PortSpec, ServiceSpec, StackSpec, UnknownRuntime};
use orch_spec::node::{Node, Value};
use orch_spec::{Variable, code};

use self::disk::Disk;
use super::{diagnostics, shown_warnings};

/// A stack file without errors.
pub struct Loaded {
    pub spec: Arc<StackSpec>,
    /// Absolute paths of the stack's files.
    pub files: Vec<String>,
    /// Networks and volumes that no service uses are wanted too.
    pub all_resources: bool,
    inner: orch_spec::load::Loaded,
}

impl Loaded {
    /// Whether a variable of the file is not set, and stands for the empty text.
    pub(crate) fn has_unset_variable(&self) -> bool {
        self.inner.problems.iter().any(|problem| problem.code == code::UNSET_VARIABLE)
    }

    /// The merged model as YAML.
    pub(crate) fn canonical_yaml(&self) -> String {
        self.inner.tree.as_ref().map(orch_spec::output::to_yaml).unwrap_or_default()
    }

    /// The merged model as JSON.
    pub(crate) fn canonical_json(&self, escaped: bool) -> String {
        let value = self.inner.tree.as_ref().map(|tree| orch_spec::output::to_json(tree, escaped));
        // Plain data: it always serialises.
        value.and_then(|value| serde_json::to_string_pretty(&value).ok()).map(|text| text + "\n").unwrap_or_default()
    }

    /// Replaces image names in the printed model; `only` drops everything else.
    pub(crate) fn name_images(&mut self, names: &BTreeMap<String, String>, only: bool) {
        let Some(Value::Map(root)) = self.inner.tree.as_mut().map(|tree| &mut tree.value) else { return };
        if only {
            root.retain(|key, _| &**key == "services");
        }
        let Some(Value::Map(services)) = root.get_mut("services").map(|entry| &mut entry.node.value) else { return };
        for service in services.values_mut() {
            let Value::Map(service) = &mut service.node.value else { continue };
            if only {
                service.retain(|key, _| &**key == "image");
            }
            if let Some(Value::Text(image)) = service.get_mut("image").map(|entry| &mut entry.node.value)
                && let Some(name) = names.get(&**image)
            {
                *image = name.as_str().into();
            }
        }
    }

    /// Prints problems that depend on the host.
    pub(crate) fn print_problems(&self, settings: &Settings, problems: &[Diagnostic]) {
        diagnostics::print(&problems.iter().collect::<Vec<_>>(), &self.inner.files, settings);
    }

    /// The errors of the secrets that [`load_to_deploy`] has not found.
    pub(crate) fn missing_secrets(&self) -> &[Diagnostic] {
        &self.inner.missing_secrets
    }

    /// Problem: the host does not have a device of a service.
    pub(crate) fn missing_device(&self, service: &str, device: &NoDevice) -> Diagnostic {
        let problem = Diagnostic::error(code::NO_DEVICE, format!("service `{service}`: {}", device.message));
        at_node(problem, self.device_request(service, device.place)).hint(&device.hint)
    }

    /// Problem: orch does not provide the runtime of a service.
    pub(crate) fn unknown_runtime(&self, service: &str, runtime: &UnknownRuntime) -> Diagnostic {
        let problem = Diagnostic::error(code::NOT_A_CHOICE, format!("service `{service}`: {runtime}"));
        let node = self.inner.tree.as_ref().and_then(|tree| tree.get("services")?.get(service)?.get("runtime"));
        at_node(problem, node).hint(UnknownRuntime::HINT)
    }

    /// Problem: the host does not have the parent interface of a network.
    pub(crate) fn missing_parent(&self, network: &str, parent: &str, interfaces: &[String]) -> Diagnostic {
        let text = format!("network `{network}`: this host has no interface `{parent}`");
        let path = ["networks", network, "driver_opts", "parent"];
        let node = self.inner.tree.as_ref().and_then(|tree| path.iter().try_fold(tree, |node, key| node.get(key)));
        let problem = at_node(Diagnostic::error(code::NO_PARENT, text), node);
        match interfaces {
            [] => problem.hint("the host has only `lo`"),
            interfaces => {
                let names: Vec<String> = interfaces.iter().map(|name| format!("`{name}`")).collect();
                problem.hint(format!("interfaces of the host: {}", names.join(", ")))
            }
        }
    }

    fn device_request(&self, service: &str, place: DevicePlace) -> Option<&Node> {
        let service = self.inner.tree.as_ref()?.get("services")?.get(service)?;
        match place {
            DevicePlace::Devices(index) => service.get("devices")?.as_list()?.get(index),
            DevicePlace::Gpus(index) => {
                service.get("gpus").and_then(|gpus| gpus.as_list()?.get(index)).or(service.get("runtime"))
            }
            DevicePlace::Reservations(index) => {
                service.get("deploy")?.get("resources")?.get("reservations")?.get("devices")?.as_list()?.get(index)
            }
        }
    }

    /// The place of a service's key in its file: path, line and column.
    pub(crate) fn place_of(&self, service: &str) -> Option<(&str, orch_spec::span::Position)> {
        let key = self.inner.tree.as_ref()?.get("services")?.as_map()?.get(service)?.key;
        Some((&self.inner.files.get(key.file).path, self.inner.files.position(key)))
    }

    /// The content of a secret that only builds use; the others are in the spec.
    ///
    /// # Errors
    /// When it cannot be read.
    pub(crate) fn build_secret(&self, name: &str) -> Result<Vec<u8>, Failure> {
        self.read_secret("build secret", name)
    }

    /// The content of a secret that this command uses itself. `what` names it in errors.
    ///
    /// # Errors
    /// When it cannot be read.
    pub(crate) fn read_secret(&self, what: &str, name: &str) -> Result<Vec<u8>, Failure> {
        let failed = |why: String| Failure::new(Exit::Failed, format!("{what} {name}: {why}"));
        let secret = self.inner.tree.as_ref().and_then(|tree| tree.get("secrets")?.get(name));
        let text = |key: &str| secret.and_then(|secret| secret.get(key)?.as_text().map(str::to_owned));
        if let Some(file) = text("file") {
            return std::fs::read(&file).map_err(|error| failed(format!("{file}: {error}")));
        }
        let Some(variable) = text("environment") else {
            return Err(failed("it has neither `file` nor `environment`".to_owned())
                .hint("this command reads secrets of this machine only"));
        };
        let value = self.environment().get(&variable);
        value
            .map(|value| value.clone().into_bytes())
            .ok_or_else(|| failed(format!("the variable {variable} is not set")))
    }

    /// The services whose images can be built: the stack's, and those of other profiles that these are built on.
    pub(crate) fn buildable(&self) -> BTreeMap<&String, &ServiceSpec> {
        self.spec.services.iter().chain(&self.inner.bases).collect()
    }

    /// Whether the file gives a service's image a name. Otherwise that follows from the stack's, and no registry has it.
    pub fn names_image(&self, service: &str) -> bool {
        self.spec.services.get(service).is_some_and(|spec| spec.image != format!("{}-{service}", self.spec.name))
    }

    /// The base folder of relative paths.
    pub(crate) fn project_directory(&self) -> &Path {
        Path::new(&self.inner.project_directory)
    }

    /// Whether the source of a service's bind mount is a part of the project: within its folder, or written relative to it.
    pub(crate) fn is_of_project(&self, service: &str, path: &str) -> bool {
        let mounts =
            self.inner.tree.as_ref().and_then(|tree| tree.get("services")?.get(service)?.get("volumes")?.as_list());
        let sources = mounts.into_iter().flatten().filter_map(|mount| mount.get("source"));
        let is_relative =
            |node: &Node| self.inner.files.text(node.span).trim_start_matches(['"', '\'']).starts_with('.');
        Path::new(path).starts_with(self.project_directory())
            || sources.filter(|node| node.as_text() == Some(path)).any(is_relative)
    }

    /// A path as the stack file may have it.
    pub(crate) fn relative_path(&self, path: &str) -> String {
        Path::new(path)
            .strip_prefix(self.project_directory())
            .map_or(path.to_owned(), |rest| format!("./{}", rest.display()))
    }

    /// Profiles of all services.
    pub(crate) fn profiles(&self) -> &[String] {
        &self.inner.profiles
    }

    /// Variables used for interpolation.
    pub fn environment(&self) -> &BTreeMap<String, String> {
        &self.inner.environment
    }

    /// Whether a boolean variable of Compose is true, in the environment or in `.env`.
    pub fn is_set(&self, variable: &str) -> bool {
        self.inner.environment.get(variable).is_some_and(|text| is_true(text))
    }

    /// Variables that the files refer to; only for a stack loaded without interpolation.
    pub fn variables(&self) -> Vec<Variable> {
        self.inner.tree.as_ref().map(orch_spec::variables).unwrap_or_default()
    }

    /// The merged model of a stack that was loaded without interpolation, as YAML.
    pub(crate) fn yaml_with_variables(&self) -> String {
        self.inner.tree.as_ref().map(orch_spec::output::to_yaml_with_variables).unwrap_or_default()
    }

    /// The services with these names, optionally with their dependencies; `None` = all services.
    ///
    /// # Errors
    /// For a service that is not in the file.
    pub fn chosen(&self, names: &[String], with_dependencies: bool) -> Result<Option<BTreeSet<String>>, Failure> {
        let services = &self.spec.services;
        if let Some(unknown) = names.iter().find(|name| !services.contains_key(name.as_str())) {
            let known: Vec<&str> = services.keys().map(String::as_str).collect();
            return Err(Failure::new(Exit::Failed, format!("no such service: {unknown}"))
                .hint(format!("services of the file: {}", known.join(", "))));
        }
        if names.is_empty() {
            return Ok(None);
        }
        if !with_dependencies {
            return Ok(Some(names.iter().cloned().collect()));
        }

        let chosen = self.spec.with_dependencies(names.iter().map(String::as_str));
        Ok(Some(chosen.into_iter().map(str::to_owned).collect()))
    }
}

/// Points a problem at a node of the file, if there is one.
fn at_node(problem: Diagnostic, node: Option<&Node>) -> Diagnostic {
    match node {
        Some(node) => problem.at(node.span, ""),
        None => problem,
    }
}

/// The variables of this process that are UTF-8. A stack file cannot contain others.
fn text_variables() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
}

fn request(settings: &Settings) -> Result<LoadRequest> {
    let working_dir = current_folder()?;
    let environment: BTreeMap<String, String> = text_variables().collect();
    Ok(LoadRequest {
        files: settings.files.clone(),
        working_dir,
        project_directory: settings.project_directory.as_ref().map(|folder| folder.to_string_lossy().into_owned()),
        project_name: settings.project_name.clone(),
        copy: settings.copy.clone(),
        known_hosts: settings.known_hosts.clone(),
        hostname: nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned(),
        profiles: settings.profiles.clone(),
        env_files: settings.env_files.clone(),
        all_resources: settings.all_resources,
        environment,
        ..LoadRequest::default()
    })
}

/// Loads the whole stack; `services` enables services that a profile disables.
///
/// # Errors
/// [`Exit::Usage`] after all problems are printed.
pub fn load(settings: &Settings, services: &[String]) -> Result<Loaded> {
    load_request(settings, LoadRequest { enabled: services.to_vec(), ..request(settings)? }, News::Only)?
        .locked(settings)
}

/// As [`load`], but a secret may lack its file or variable: the leader may have its content. Compose refuses that.
///
/// # Errors
/// As [`load`].
pub(crate) fn load_to_deploy(settings: &Settings, services: &[String]) -> Result<Loaded> {
    let allows_missing_secrets = !settings.dialect.is_compose();
    let request = LoadRequest { enabled: services.to_vec(), allows_missing_secrets, ..request(settings)? };
    load_request(settings, request, News::Only)?.locked(settings)
}

/// As [`load`], for commands that create no containers: files of secrets and configs need not exist.
///
/// # Errors
/// As [`load`].
pub fn load_images(settings: &Settings, services: &[String]) -> Result<Loaded> {
    load_request(
        settings,
        LoadRequest { enabled: services.to_vec(), read_contents: false, ..request(settings)? },
        News::Only,
    )?
    .locked(settings)
}

/// As [`load`], for a command that works without the file: it prints nothing. If a secret or config cannot be read, none has a content.
pub(crate) fn load_silently(settings: &Settings, services: &[String]) -> Option<Loaded> {
    outline::of(settings)?;
    let load = |read_contents| {
        let request = LoadRequest { enabled: services.to_vec(), read_contents, ..request(settings).ok()? };
        complete(settings, load_spec(&request, &Disk)).ok()
    };
    load(true).or_else(|| load(false))
}

/// The file with the active profiles and these services, as Compose reads it for a command on existing containers: without env files and
/// secrets. Prints nothing. `None`: the stack is given by its name alone. The error is the first one of the file.
pub(crate) fn read_model(settings: &Settings, services: &[String]) -> Option<Result<StackSpec, String>> {
    outline::of(settings)?;
    let skip = Skip { env_files: true, ..Skip::default() };
    let request = LoadRequest { enabled: services.to_vec(), read_contents: false, skip, ..request(settings).ok()? };
    let loaded = load_spec(&request, &Disk);
    match loaded.problems.into_iter().find(Diagnostic::is_error) {
        Some(problem) => Some(Err(problem.message)),
        None => loaded.spec.map(Ok),
    }
}

/// For `lock`: the services of all profiles, with their images as they are written.
///
/// # Errors
/// As [`load`].
pub(crate) fn load_unlocked(settings: &Settings) -> Result<Loaded> {
    let skip = Skip { consistency: true, env_files: true, ..Skip::default() };
    let profiles = vec!["*".to_owned()];
    load_request(settings, LoadRequest { read_contents: false, skip, profiles, ..request(settings)? }, News::Only)
}

/// For `config`: loads only these services and skips some stages. Files of secrets and configs need to exist only if `read_contents` is
/// set.
///
/// # Errors
/// As [`load`].
pub(crate) fn load_with(settings: &Settings, services: &[String], skip: Skip, read_contents: bool) -> Result<Loaded> {
    let request = LoadRequest { services: services.to_vec(), skip, read_contents, ..request(settings)? };
    load_request(settings, request, News::All)?.locked(settings)
}

/// The stack file, if there is one that has `x-snapshots`.
///
/// # Errors
/// As [`load`].
pub(crate) fn with_snapshots(settings: &Settings) -> Result<Option<Loaded>> {
    let Ok(request) = request(settings) else { return Ok(None) };
    let skip = Skip { consistency: true, env_files: true, ..Skip::default() };
    let request = LoadRequest { read_contents: false, skip, ..request };
    let has_key = load_spec(&request, &Disk).tree.is_some_and(|tree| tree.get(orch_spec::snapshot::KEY).is_some());
    if has_key { load_request(settings, request, News::Only).map(Some) } else { Ok(None) }
}

/// The repository that the stack file names. It prints no problems: the file may be that of another stack.
pub(crate) fn repo(settings: &Settings) -> Option<String> {
    let skip = Skip { consistency: true, env_files: true, ..Skip::default() };
    let request = LoadRequest { read_contents: false, skip, ..request(settings).ok()? };
    load_spec(&request, &Disk).spec?.snapshot_policy().repo
}

/// The name that the stack file has without `-p` and without that variable of the environment, and the paths of its files.
pub(crate) fn own_identity(settings: &Settings) -> Option<(String, Vec<String>)> {
    let mut request = LoadRequest { project_name: None, read_contents: false, ..request(settings).ok()? };
    request.environment.remove("COMPOSE_PROJECT_NAME");

    let loaded = load_spec(&request, &Disk);
    let original = loaded.spec.and_then(|spec| spec.copy).map(|copy| copy.original);
    Some((original.unwrap_or(loaded.name), loaded.stack_files))
}

/// The stack of a file, as the options and variables of a command name it.
pub(crate) struct Identity {
    pub(crate) name: String,
    pub(crate) copy: Option<CopyOf>,
    pub(crate) files: Vec<String>,
    /// The image of each service of all profiles. `None` if the file has errors.
    pub(crate) images: Option<BTreeMap<String, String>>,
}

/// `None` without a file that certainly tells the name. It prints no problems.
pub(crate) fn identity(settings: &Settings) -> Option<Identity> {
    let skip = Skip { consistency: true, env_files: true, ..Skip::default() };
    let profiles = vec!["*".to_owned()];
    let loaded = load_spec(&LoadRequest { read_contents: false, skip, profiles, ..request(settings).ok()? }, &Disk);
    if !loaded.is_name_certain || loaded.name.is_empty() {
        return None;
    }

    let images =
        loaded.spec.map(|spec| spec.services.into_iter().map(|(name, service)| (name, service.image)).collect());
    Some(Identity { name: loaded.name, copy: loaded.copy, files: loaded.stack_files, images })
}

/// The context that the project's `.env` names. The settings depend on it, so this takes the options as they are typed.
///
/// # Errors
/// When that file has a mistake.
pub fn context(global: &Global) -> Result<Option<String>, Failure> {
    let Ok(working_dir) = current_folder() else { return Ok(None) };
    let request = LoadRequest {
        files: global.files.clone(),
        working_dir,
        project_directory: global.project_folder().map(|folder| folder.to_string_lossy().into_owned()),
        env_files: global.env_files.clone(),
        environment: text_variables().collect(),
        ..LoadRequest::default()
    };
    orch_spec::load::selected_context(&request, &Disk).map_err(Failure::usage)
}

/// Which warnings about keys without an effect are printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum News {
    All,
    /// Those that were not shown yet.
    Only,
}

fn load_request(settings: &Settings, request: LoadRequest, news: News) -> Result<Loaded> {
    let loaded = load_spec(&request, &Disk);
    print_problems(&loaded, settings, news);
    complete(settings, loaded)
}

/// Adds what the client's environment says about all services.
fn complete(settings: &Settings, mut loaded: orch_spec::load::Loaded) -> Result<Loaded> {
    match loaded.spec.take() {
        Some(mut spec) if !loaded.has_errors() => {
            let platform = loaded.environment.get("DOCKER_DEFAULT_PLATFORM").filter(|platform| !platform.is_empty());
            for (name, service) in &mut spec.services {
                orch_console::proxies::add_to(&mut service.environment);
                let Some(platform) = platform else { continue };
                if service.platform.is_some() {
                    continue;
                }
                if service
                    .build_spec()
                    .is_some_and(|build| !build.platforms.is_empty() && !build.platforms.contains(platform))
                {
                    let text = format!(
                        "service \"{name}\" build.platforms does not support value set by DOCKER_DEFAULT_PLATFORM: {platform}"
                    );
                    return Err(Failure::usage(text).into());
                }
                service.platform = Some(platform.clone());
            }
            Ok(Loaded {
                spec: Arc::new(spec),
                files: loaded.stack_files.clone(),
                all_resources: settings.all_resources,
                inner: loaded,
            })
        }
        _ => Err(Failure::reported(Exit::Usage).into()),
    }
}

fn print_problems(loaded: &orch_spec::load::Loaded, settings: &Settings, news: News) {
    let quiet = |problem: &&Diagnostic| problem.is_error() || !settings.quiet;
    let mut problems: Vec<&Diagnostic> = loaded.problems.iter().filter(quiet).collect();
    let is_without_effect = |problem: &&&Diagnostic| {
        !problem.is_error() && [code::NOT_CARRIED_OUT, code::COMMENT_AS_VALUE, code::OBSOLETE].contains(&problem.code)
    };
    let messages: Vec<String> =
        problems.iter().filter(is_without_effect).map(|problem| problem.message.clone()).collect();
    if news == News::Only
        && !messages.is_empty()
        && let Some(file) = loaded.stack_files.first()
        && !shown_warnings::are_new(file, messages)
    {
        problems.retain(|problem| !is_without_effect(&problem));
    }
    if !problems.is_empty() {
        diagnostics::print(&problems, &loaded.files, settings);
    }
    if settings.dialect.is_compose()
        && loaded.problems.iter().any(|problem| problem.is_error() && problem.code == code::FIXED_NAME)
    {
        let services = loaded.tree.iter().filter_map(|tree| tree.get("services")?.as_map()).flatten();
        let names = services.filter_map(|(_, service)| service.node.get("container_name")?.as_text());
        let mut seen = BTreeSet::new();
        for name in names.filter(|name| !seen.insert(*name)) {
            printer::message(&format!("container name \"{name}\" is already in use"));
        }
    }
}

/// Name of the stack: `-p`, else that of the stack file. An invalid file does not prevent commands from showing the stack.
///
/// # Errors
/// [`Exit::Usage`] when there is no name.
pub fn name(settings: &Settings) -> Result<String> {
    find_name(settings, false).map(|(name, _)| name)
}

/// As [`name`], for commands that change a stack. Errors in the file do not matter unless they may hide its name.
///
/// # Errors
/// [`Exit::Usage`] when there is no name, or it may be that of another stack.
pub(crate) fn name_to_change(settings: &Settings) -> Result<String> {
    find_name(settings, true).map(|(name, _)| name)
}

/// As [`name_to_change`], and what the stack is a copy of.
///
/// # Errors
/// As [`name_to_change`].
pub(crate) fn name_and_copy(settings: &Settings) -> Result<(String, Option<CopyOf>)> {
    find_name(settings, true)
}

/// The copy that the command line, the environment or `.env` selects of the stack with this name.
///
/// # Errors
/// When its name is not valid.
pub(crate) fn copy_of(settings: &Settings, original: &str) -> Result<Option<CopyOf>, Failure> {
    // A stack that is given by its name needs no current folder.
    let variable = || std::env::var(orch_spec::copy::VARIABLE).ok();
    let request = request(settings)
        .unwrap_or_else(|_| LoadRequest { copy: settings.copy.clone().or_else(variable), ..LoadRequest::default() });
    orch_spec::load::selected_copy(&request, &Disk, original).map_err(Failure::usage)
}

/// Whether the command line, the environment or a stack file selects a stack or a copy.
///
/// # Errors
/// As [`name`].
pub(crate) fn selects_stack(settings: &Settings) -> Result<bool> {
    let is_set = |variable| std::env::var(variable).is_ok_and(|value| !value.is_empty());
    let has_variable = ["COMPOSE_PROJECT_NAME", orch_spec::copy::VARIABLE].into_iter().any(is_set);
    Ok(has_variable || settings.copy.is_some() || name_if_any(settings)?.is_some())
}

fn find_name(settings: &Settings, must_be_certain: bool) -> Result<(String, Option<CopyOf>)> {
    let mut given = settings.project_name.clone();
    if given.is_none() && settings.files.is_empty() {
        given = std::env::var("COMPOSE_PROJECT_NAME").ok().filter(|name| !name.is_empty());
    }
    if let Some(name) = given {
        if name.is_empty() {
            return Err(Failure::usage("the name after -p is empty").hint("`orch ls` lists the stacks").into());
        }
        let copy = copy_of(settings, &name)?;
        return Ok((copy.as_ref().map_or(name, CopyOf::stack), copy));
    }
    let mut loaded = load_spec(&LoadRequest { read_contents: false, ..request(settings)? }, &Disk);
    if loaded.name.is_empty() {
        for problem in loaded.problems.iter_mut().filter(|problem| problem.code == code::NO_STACK_FILE) {
            problem.hint = Some("this command needs no file: name the stack with `-p NAME`".to_owned());
        }
        print_problems(&loaded, settings, News::All);
        return Err(Failure::reported(Exit::Usage).into());
    }
    if must_be_certain && !loaded.is_name_certain {
        print_problems(&loaded, settings, News::All);
        let hint = "`orch -p NAME …` needs no file; `orch ls` lists the stacks";
        return Err(Failure::usage("cannot tell which stack is meant").hint(hint).into());
    }
    if must_be_certain {
        for variable in &loaded.unset_in_name {
            printer::say(notice::stack_name_lacks_variable(&variable, &loaded.name));
        }
    }
    Ok((loaded.name, loaded.copy))
}

/// Name and services of the stack file; `None` if it cannot be read.
pub(crate) fn known_services(settings: &Settings) -> Option<(String, Vec<String>)> {
    let loaded = load_spec(&LoadRequest { read_contents: false, ..request(settings).ok()? }, &Disk);
    let spec = loaded.spec?;
    Some((spec.name, spec.services.into_keys().chain(spec.inactive_services).collect()))
}

/// The names of all volumes of the stack file, also external ones, if it can be read and is that of one of these stacks.
pub fn volumes_of(settings: &Settings, stacks: &[String]) -> Vec<String> {
    let Ok(request) = request(settings) else { return Vec::new() };
    let skip = Skip { consistency: true, env_files: true, ..Skip::default() };
    let profiles = vec!["*".to_owned()];
    let loaded =
        load_spec(&LoadRequest { read_contents: false, all_resources: true, skip, profiles, ..request }, &Disk);
    let spec = loaded.spec.filter(|spec| stacks.contains(&spec.name));
    spec.into_iter().flat_map(|spec| spec.volumes.into_values()).map(|volume| volume.name).collect()
}

/// The paths of `x-snapshots.include` by key, if the stack file can be read and is that of this stack.
pub(crate) fn included_folders(settings: &Settings, stack: &str) -> BTreeMap<String, String> {
    let Ok(mut request) = request(settings) else { return BTreeMap::new() };
    // With `-p` alone, the file of the current folder may be that of another project.
    if settings.files.is_empty() {
        request.project_name = None;
    }
    let skip = Skip { consistency: true, env_files: true, ..Skip::default() };
    let spec = load_spec(&LoadRequest { read_contents: false, skip, ..request }, &Disk).spec;
    spec.filter(|spec| spec.name == stack).map(|spec| spec.snapshot_policy().include).unwrap_or_default()
}

/// Name of the current stack; `None` in a folder without a stack file.
///
/// # Errors
/// As [`name`], if a file is given explicitly.
pub(crate) fn name_if_any(settings: &Settings) -> Result<Option<String>> {
    if settings.project_name.is_some() || !settings.files.is_empty() {
        return name(settings).map(Some);
    }
    let Ok(request) = request(settings) else { return Ok(None) };
    let loaded = load_spec(&LoadRequest { read_contents: false, ..request }, &Disk);
    if loaded.name.is_empty() { Ok(None) } else { Ok(Some(loaded.name)) }
}

/// Builds a service from keys as in a stack file.
///
/// # Errors
/// [`Exit::Usage`] with all problems.
pub fn service(keys: &serde_json::Value) -> Result<ServiceSpec> {
    let mut keys = keys.clone();
    // Outside a stack, named volumes need no declaration: declare those that are used.
    let mut volumes = serde_json::Map::new();
    for mount in keys.get("volumes").and_then(|value| value.as_array()).into_iter().flatten() {
        let short = mount.as_str().and_then(|text| text.split_once(':')).map(|(source, _)| source);
        let short = short.filter(|source| !source.starts_with(['.', '/', '~']));
        let long = if mount["type"] == "volume" { mount["source"].as_str() } else { None };
        if let Some(source) = short.or(long).filter(|source| !source.is_empty()) {
            volumes.insert(source.to_owned(), serde_json::json!({ "name": source }));
        }
    }
    if let Some(map) = keys.as_object_mut() {
        // The shell has already expanded the variables of the command line.
        escape_dollars(map);
    }
    let document = serde_json::json!({"name": "container", "services": {"container": keys}, "volumes": volumes});
    let text = document.to_string();
    let paths = keys
        .get("env_file")
        .and_then(|value| value.as_array())
        .into_iter()
        .flatten()
        .filter_map(|file| file["path"].as_str());
    let env_files = paths.map(|path| Ok(std::path::absolute(path)?.to_string_lossy().into_owned()));
    let folder = current_folder()?;
    let source = Memory { text, env_files: env_files.collect::<Result<_>>()? };
    let request = LoadRequest {
        files: vec!["/command-line".to_owned()],
        project_directory: Some(folder.clone()),
        working_dir: folder,
        // An env_file entry without a value is taken from the environment.
        environment: text_variables().filter(|(name, _)| name == "HOME" || !source.env_files.is_empty()).collect(),
        ..LoadRequest::default()
    };
    let mut loaded = load_spec(&request, &source);
    let plain = |text: &str| {
        [" in service `container`", " of service `container`", "service `container`: "]
            .iter()
            .fold(text.to_owned(), |text, words| text.replace(words, ""))
    };
    for problem in loaded.problems.iter().filter(|problem| !problem.is_error()) {
        printer::say(notice::doubtful_container_option(&plain(&problem.message)));
    }
    let errors: Vec<String> =
        loaded.problems.iter().filter(|problem| problem.is_error()).map(|problem| plain(&problem.message)).collect();
    if let Some(first) = errors.first() {
        return Err(Failure::usage(first.clone()).details(errors[1..].to_vec()).into());
    }
    loaded
        .spec
        .take()
        .and_then(|mut spec| spec.services.remove("container"))
        .ok_or_else(|| Failure::usage("invalid container options").into())
}

fn escape_dollars(map: &mut serde_json::Map<String, serde_json::Value>) {
    for value in map.values_mut() {
        match value {
            serde_json::Value::String(text) => *text = text.replace('$', "$$"),
            serde_json::Value::Array(list) => {
                for item in list {
                    match item {
                        serde_json::Value::String(text) => *text = text.replace('$', "$$"),
                        serde_json::Value::Object(inner) => escape_dollars(inner),
                        _ => {}
                    }
                }
            }
            serde_json::Value::Object(inner) => escape_dollars(inner),
            _ => {}
        }
    }
}

/// One document in memory; other files (seccomp profiles, env files) are read from disk.
struct Memory {
    text: String,
    env_files: Vec<String>,
}

impl Source for Memory {
    fn read(&self, path: &str, limit: usize) -> Result<Vec<u8>, ReadError> {
        if path == "/command-line" { Ok(self.text.clone().into_bytes()) } else { Disk.read(path, limit) }
    }

    fn is_file(&self, path: &str) -> bool {
        path == "/command-line"
            || (self.env_files.iter().any(|file| file == path) && std::path::Path::new(path).exists())
    }
}

/// The current folder, which relative paths start from.
fn current_folder() -> Result<String, Failure> {
    let folder = std::env::current_dir().map_err(|e| {
        Failure::new(Exit::Failed, format!("cannot determine the current folder: {e}"))
            .hint("it may have been removed, or you may lack permission; change to another folder")
    })?;
    let named = std::env::var("PWD").ok().filter(|named| is_same_folder(named, &folder));
    Ok(named.unwrap_or_else(|| folder.to_string_lossy().into_owned()))
}

/// Whether `named` is this folder: behind a symbolic link the shell's name of the folder names the stack, as with Compose.
fn is_same_folder(named: &str, folder: &Path) -> bool {
    let plain = named.starts_with('/') && !named.split('/').any(|part| matches!(part, "." | ".."));
    let place = |path: &Path| std::fs::metadata(path).map(|found| (found.dev(), found.ino())).ok();
    plain && place(Path::new(named)).is_some_and(|found| Some(found) == place(folder))
}

/// Parses `-p` options.
///
/// # Errors
/// As [`service`].
pub fn ports(texts: &[String]) -> Result<Vec<PortSpec>> {
    if texts.is_empty() {
        return Ok(Vec::new());
    }
    Ok(service(&serde_json::json!({"image": "x", "ports": texts}))?.ports)
}

/// Parses `-v` options.
///
/// # Errors
/// As [`service`].
pub fn mounts(texts: &[String]) -> Result<Vec<MountSpec>> {
    if texts.is_empty() {
        return Ok(Vec::new());
    }
    Ok(service(&serde_json::json!({"image": "x", "volumes": texts}))?.volumes)
}

/// A stack from a file as JSON, for tests.
#[cfg(test)]
pub(crate) fn test_stack(file: &serde_json::Value) -> StackSpec {
    let source = Memory { text: file.to_string(), env_files: Vec::new() };
    let files = vec!["/command-line".to_owned()];
    let request = LoadRequest { files, working_dir: "/".to_owned(), ..LoadRequest::default() };
    let loaded = load_spec(&request, &source);
    assert!(!loaded.has_errors(), "{:?}", loaded.problems);
    loaded.spec.unwrap()
}
