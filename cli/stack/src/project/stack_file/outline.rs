//! What the stack file says to a command that changes a deployed stack. Such a command works without most of the file's values.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::Result;
use orch_console::exit::{Exit, Failure};
use orch_console::printer;
use orch_console::settings::Settings;
use orch_notice as notice;
use orch_spec::code;
use orch_spec::diagnostic::Diagnostic;
use orch_spec::load::{LoadRequest, Skip, load as load_spec};
use orch_spec::model::{MountSource, MountSpec};
use orch_spec::request::{FileView, Outline, OutlinedService, Selection, SelectionFault, Services};

use super::{Disk, News, name_to_change, print_problems, read_model, request};
use crate::project::git;

/// What could be read of a stack file, with all profiles.
struct Read {
    outline: Outline,
    /// The name of the file's stack, if the file is valid and nothing overrides it.
    stack: Option<String>,
    /// An error that may hide a service, a profile or a volume.
    malformed: Option<String>,
    /// The file's errors and unset variables.
    problems: Vec<String>,
    /// The file is valid, and no service has a profile.
    is_without_profiles: bool,
}

/// The stack that a command changes, and what its user has selected of it. `removes_volumes`: lesser problems of the file are worth a warning.
///
/// # Errors
/// When the file does not tell the name of the stack, or has profiles and errors. Under Compose's name, for any error of the file
/// if the command removes volumes.
pub fn select(settings: &Settings, services: Services, removes_volumes: bool) -> Result<(String, Selection)> {
    let read = read(settings);
    let stack = match read.as_ref().and_then(|read| read.stack.clone()) {
        Some(stack) => stack,
        None => name_to_change(settings)?,
    };
    if removes_volumes && let Some(read) = &read {
        check_as_compose(settings, read, &stack)?;
    }
    let may_have_profiles = !read.as_ref().is_some_and(|read| read.is_without_profiles);
    let needs_profiles = services == Services::All && may_have_profiles;
    let mut file = match read {
        None => FileView::None,
        Some(Read { malformed: Some(error), .. }) => FileView::Invalid(error),
        Some(Read { outline, problems, .. }) => {
            for problem in problems.iter().filter(|_| removes_volumes) {
                printer::say(notice::file_read_in_part(problem));
            }
            FileView::Valid(outline)
        }
    };
    if needs_profiles && let Some(inactive) = inactive(settings)? {
        // With `-p`, only `--profile` brings the file in.
        if file == FileView::None {
            file = read_all(settings).map_or(FileView::None, |read| FileView::Valid(read.outline));
        }
        if let FileView::Valid(outline) = &mut file {
            for (name, service) in &mut outline.services {
                service.is_inactive = inactive.services.contains(name);
            }
            outline.inactive_volumes = inactive.volumes;
            outline.error = None;
        }
    }
    if may_have_profiles
        && !needs_profiles
        && let FileView::Valid(outline) = &mut file
    {
        mark_inactive(outline, settings);
    }
    Ok((stack, Selection { file, ..services.into() }))
}

/// Compose does nothing with an invalid file, so data that it would keep must not go.
fn check_as_compose(settings: &Settings, read: &Read, stack: &str) -> Result<(), Failure> {
    if !settings.dialect.is_compose() || compose_ignores_errors() {
        return Ok(());
    }
    // The outline has the errors of all profiles, and the model those between services.
    let Some(error) = read.outline.error.clone().or_else(|| read_model(settings, &[])?.err()) else { return Ok(()) };
    Err(Failure::new(Exit::Failed, format!("nothing is removed, because the stack file has an error: {error}"))
        .hint(format!("correct it, or use `docker compose -p {stack} …` without -f, which needs no file")))
}

/// With `COMPOSE_PROJECT_NAME`, Compose goes by the containers when the file or a name in it is wrong.
pub(crate) fn compose_ignores_errors() -> bool {
    std::env::var_os("COMPOSE_PROJECT_NAME").is_some_and(|name| !name.is_empty())
}

/// Marks the services whose profiles are off, if the file tells. Named services need no profiles, so an error is none here. But without
/// the marks, a tool that has never run would make the file look like that of another project.
fn mark_inactive(outline: &mut Outline, settings: &Settings) {
    let Some(request) = lenient(settings) else { return };
    let Some(active) = load_spec(&request, &Disk).spec else { return };
    for (name, service) in &mut outline.services {
        service.is_inactive = active.inactive_services.contains(name);
    }
}

/// What the stack file names, as far as it can be read; `None` = the stack is given by its name alone.
pub fn of(settings: &Settings) -> Option<Outline> {
    read(settings).map(|read| read.outline)
}

/// Whether there is a stack file, even if the stack is given by its name.
pub fn exists(settings: &Settings) -> bool {
    read_all(settings).is_some()
}

fn read(settings: &Settings) -> Option<Read> {
    if settings.project_name.is_none() || !settings.files.is_empty() { read_all(settings) } else { None }
}

fn lenient(settings: &Settings) -> Option<LoadRequest> {
    let skip = Skip { consistency: true, env_files: true, ..Skip::default() };
    Some(LoadRequest { read_contents: false, all_resources: true, skip, ..request(settings).ok()? })
}

fn with_all_profiles(request: LoadRequest) -> LoadRequest {
    LoadRequest { profiles: vec!["*".to_owned()], ..request }
}

fn read_all(settings: &Settings) -> Option<Read> {
    let loaded = load_spec(&with_all_profiles(lenient(settings)?), &Disk);
    // Only the environment names the stack.
    if loaded.tree.is_none() && loaded.problems.iter().any(|problem| problem.code == code::NO_STACK_FILE) {
        return None;
    }
    let entries = |key| loaded.tree.iter().filter_map(move |tree| tree.get(key)?.as_map()).flatten();
    let text = |node: &orch_spec::node::Node, key| Some(node.get(key)?.as_text()?.to_owned());
    let volumes = match &loaded.spec {
        Some(spec) => {
            spec.volumes.values().filter(|volume| !volume.external).map(|volume| volume.name.clone()).collect()
        }
        None => {
            let own = entries("volumes").filter(|(_, volume)| volume.node.get("external").is_none());
            own.filter_map(|(_, volume)| text(&volume.node, "name")).collect()
        }
    };
    let mounts = entries("services").filter_map(|(_, service)| service.node.get("volumes")?.as_list()).flatten();
    let mounted: BTreeSet<&str> = mounts.filter_map(|mount| mount.get("source")?.as_text()).collect();
    let unused = entries("volumes").filter(|(key, _)| !settings.all_resources && !mounted.contains(&***key));
    let services = entries("services").map(|(name, service)| {
        let is_built = service.node.get("build").is_some();
        let image = text(&service.node, "image");
        (name.to_string(), OutlinedService { is_inactive: false, is_built, image })
    });
    let mounts = entries("services").map(|(name, service)| (name.to_string(), volume_keys(&service.node)));
    let jobs = entries("services").filter(|(_, service)| service.node.get("triggers").is_some());
    let is_overridden = settings.project_name.is_some() || std::env::var_os("COMPOSE_PROJECT_NAME").is_some();
    let is_named = loaded.spec.is_some() && loaded.is_name_certain && loaded.unset_in_name.is_empty() && !is_overridden;
    let is_shown =
        |problem: &&Diagnostic| problem.is_error() || [code::UNSET_VARIABLE, code::SELECTION].contains(&problem.code);
    let problems = loaded.problems.iter().filter(is_shown);
    Some(Read {
        outline: Outline {
            services: services.collect(),
            volumes,
            unused_volumes: unused.filter_map(|(_, volume)| text(&volume.node, "name")).collect(),
            inactive_volumes: BTreeSet::new(),
            mounts: mounts.filter(|(_, keys)| !keys.is_empty()).collect(),
            jobs: jobs.map(|(name, _)| name.to_string()).collect(),
            files: loaded.stack_files.clone(),
            repository: loaded.stack_files.first().and_then(|file| git::repository(Path::new(file).parent()?)),
            error: loaded.problems.iter().find(|problem| problem.is_error()).map(|problem| problem.message.clone()),
        },
        stack: if is_named { Some(loaded.name.clone()) } else { None },
        malformed: malformed(&loaded.problems),
        problems: problems.map(|problem| problem.message.clone()).collect(),
        is_without_profiles: loaded.spec.is_some() && loaded.profiles.is_empty(),
    })
}

/// The keys of the named volumes that a service mounts.
fn volume_keys(service: &orch_spec::node::Node) -> BTreeSet<String> {
    let mounts = service.get("volumes").and_then(|mounts| mounts.as_list()).unwrap_or_default().iter();
    let volumes = mounts.filter(|mount| mount.get("type").and_then(|kind| kind.as_text()) == Some("volume"));
    volumes.filter_map(|mount| Some(mount.get("source")?.as_text()?.to_owned())).collect()
}

/// The first error other than a missing variable, which `down` does not need, or a wrong value.
fn malformed(problems: &[Diagnostic]) -> Option<String> {
    let lacks_variable =
        problems.iter().any(|problem| [code::UNSET_VARIABLE, code::REQUIRED_VARIABLE].contains(&problem.code));
    let harmless =
        [code::REQUIRED_VARIABLE, code::BAD_VALUE, code::BAD_PORT, code::BAD_MOUNT, code::NOT_A_CHOICE, code::NO_IMAGE];
    let mut errors = problems.iter().filter(|problem| problem.is_error() && !harmless.contains(&problem.code));
    errors.find(|problem| !(problem.code == code::WRONG_TYPE && lacks_variable)).map(|problem| problem.message.clone())
}

/// The services whose profiles are off, and the keys of the volumes that only they may mount.
struct Inactive {
    services: BTreeSet<String>,
    volumes: BTreeSet<String>,
}

/// `None` = no service is off, or the stack is given by its name alone.
fn inactive(settings: &Settings) -> Result<Option<Inactive>> {
    let is_by_name = settings.project_name.is_some() && settings.files.is_empty() && settings.profiles.is_empty();
    if is_by_name {
        return Ok(None);
    }
    let Some(request) = lenient(settings) else { return Ok(None) };
    let mut loaded = load_spec(&request, &Disk);
    let Some(active) = loaded.spec.take() else {
        // Compose acts on the whole project of `-p` when it finds no file.
        let has_no_file = loaded.problems.iter().any(|problem| problem.code == code::NO_STACK_FILE);
        let mut services = loaded.tree.iter().filter_map(|tree| tree.get("services")?.as_map()).flatten();
        let has_profiles =
            !loaded.profiles.is_empty() || services.any(|(_, service)| service.node.get("profiles").is_some());
        if !has_profiles && (settings.profiles.is_empty() || has_no_file && settings.dialect.is_compose()) {
            return Ok(None);
        }
        print_problems(&loaded, settings, News::All);
        let text = "cannot tell which services the profiles select";
        return Err(Failure::usage(text).hint(SelectionFault::WITHOUT_FILE).into());
    };
    let services: BTreeSet<String> = active.inactive_services.into_iter().collect();
    if services.is_empty() {
        return Ok(None);
    }
    let key = |mount: &MountSpec| match &mount.source {
        MountSource::Volume { name, .. } => name.clone(),
        _ => None,
    };
    let mut volumes: BTreeSet<String> = match load_spec(&with_all_profiles(request), &Disk).spec {
        Some(all) => {
            let off = all.services.iter().filter(|(name, _)| services.contains(*name));
            off.flat_map(|(_, service)| &service.volumes).filter_map(key).collect()
        }
        // Those services have errors of their own, so any volume may be theirs.
        None => {
            let declared = loaded.tree.iter().filter_map(|tree| tree.get("volumes")?.as_map()).flatten();
            declared.map(|(key, _)| key.to_string()).collect()
        }
    };
    // The planner keeps such a volume if a service that stays deployed mounts it.
    for shared in active.services.values().flat_map(|service| &service.volumes).filter_map(key) {
        volumes.remove(&shared);
    }
    Ok(Some(Inactive { services, volumes }))
}
