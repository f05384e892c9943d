//! Which stack belongs to the project of a command. A stack has only its name, so two projects can meet in one, and a folder that has
//! started a copy would otherwise still mean the original.

use std::path::Path;

use anyhow::Result;
use orch_api::client::{Client, ClientError};
use orch_api::control::StackSource;
use orch_api::error::Reason;
use orch_api::routes;
use orch_console::connect::{connect, connect_existing};
use orch_console::settings::Settings;
use orch_oci::Reference;
use orch_spec::request::{is_same_repository, project_folder};
use tokio::sync::OnceCell;

use super::git;
use super::stack_file::{self, Identity};

/// The agent's stacks with their projects. All checks of one command share one answer.
#[derive(Debug, Default)]
pub struct KnownStacks(OnceCell<Vec<StackSource>>);

impl KnownStacks {
    pub(super) async fn ask(&self, client: &Client) -> Result<&[StackSource], ClientError> {
        self.0.get_or_try_init(|| client.call(&routes::STACK_SOURCES, [], &())).await.map(Vec::as_slice)
    }

    /// None if the agent is of an older version, or refuses: the command then meets that refusal itself.
    pub(crate) async fn get(&self, client: &Client) -> Result<&[StackSource], ClientError> {
        match self.ask(client).await {
            Err(ClientError::Refused(_)) => Ok(&[]),
            answer => answer,
        }
    }
}

/// The settings of the copy that a command without `-p` and `--copy` means, if it means one. Only on this machine: a server's original may
/// come from CI, while a laptop's folder has started its copy.
pub async fn select_own_copy(settings: &Settings, stacks: &KnownStacks) -> Option<Settings> {
    if names_stack(settings) || settings.remote.is_some() {
        return None;
    }

    // The command itself reports an agent that does not answer.
    let sources = stacks.get(&connect_existing(settings).ok()??).await.ok()?;
    if sources.iter().all(|source| source.copy.is_none()) {
        return None;
    }

    let project = stack_file::identity(settings).filter(|project| project.copy.is_none())?;
    let auto = Settings { copy: Some("auto".to_owned()), ..settings.clone() };
    let auto = stack_file::copy_of(&auto, &project.name).ok()??;
    let copy = own_copy(sources, &project, &auto.name)?;
    Some(Settings { copy: Some(copy.to_owned()), ..settings.clone() })
}

/// Whether an option or a variable chooses the stack, and not the folder.
pub(super) fn names_stack(settings: &Settings) -> bool {
    let has_variable =
        ["COMPOSE_PROJECT_NAME", orch_spec::copy::VARIABLE].iter().any(|name| std::env::var_os(name).is_some());
    settings.project_name.is_some() || settings.copy.is_some() || has_variable
}

/// The one copy that belongs to a project's folder, if no other stack does. `auto`: the name that `--copy auto` has there.
fn own_copy<'s>(sources: &'s [StackSource], project: &Identity, auto: &str) -> Option<&'s str> {
    let folder = project_folder(&project.files)?;
    let is_here = |source: &StackSource| was_applied_from(source, folder);

    // A folder that has deployed the original keeps meaning it, also after CI's next release, and after `down -v`.
    let original = find(sources, &project.name);
    if original.is_some_and(is_here) {
        return None;
    }

    // That of `orch ci` expires, and is not the one that a person works on.
    let here: Vec<&StackSource> = sources.iter().filter(|source| is_here(source) && !source.expires).collect();
    let existing: Vec<&StackSource> = here.iter().copied().filter(|source| source.exists()).collect();
    let only = match existing[..] {
        [only] => only,
        // After the copy's `down -v`, the next command must not turn on the original.
        [] => here.into_iter().max_by_key(|source| source.applied)?,
        _ => return None,
    };

    let copy = name_as_copy(only, &project.name)?;
    (original.is_some() || copy == auto).then_some(copy)
}

/// `None` if the stack is no copy of this original.
pub(super) fn name_as_copy<'s>(source: &'s StackSource, original: &str) -> Option<&'s str> {
    source.copy.as_deref().filter(|copy| source.name == format!("{original}-{copy}"))
}

pub(super) fn was_applied_from(source: &StackSource, folder: &Path) -> bool {
    // `files` may be those of a `run`. Only a stack without the record goes by them.
    if source.projects.is_empty() {
        return project_folder(&source.files) == Some(folder);
    }
    source.projects.iter().any(|known| Path::new(known) == folder)
}

/// The settings without the copy that `.env` selects, if `-p` names a stack to which that file does not belong.
pub async fn without_copy_of_folder(settings: &Settings, stacks: &KnownStacks) -> Option<Settings> {
    let name = settings.project_name.as_ref()?;
    if settings.copy.is_some() || std::env::var_os(orch_spec::copy::VARIABLE).is_some() {
        return None;
    }
    let copy = stack_file::copy_of(settings, name).ok()??;

    let sources = stacks.get(&connect_existing(settings).ok()??).await.ok()?;
    let existing = |name: &str| sources.iter().find(|source| source.name == name && source.exists());
    let named = existing(name)?;
    let plain = Settings { copy: Some(String::new()), ..settings.clone() };
    if named.copy.is_some() {
        return existing(&copy.stack()).is_none().then_some(plain);
    }

    let project = stack_file::identity(&plain)?;
    is_of_other_project(&plain, named, &project, sources).then_some(plain)
}

/// The settings with the host names of all stacks, if they select a copy: it keeps the names of its file that no other stack has.
///
/// # Errors
/// When the agent does not answer. The copy would otherwise lose its names.
pub async fn with_known_hosts(settings: &Settings, stacks: &KnownStacks) -> Result<Option<Settings>> {
    if !stack_file::copy_of(settings, "any").is_ok_and(|copy| copy.is_some()) {
        return Ok(None);
    }
    // The command itself reports the errors of its file.
    let Some(Identity { copy: Some(copy), images: Some(_), .. }) = stack_file::identity(settings) else {
        return Ok(None);
    };

    let sources = match stacks.ask(&connect(settings)?).await {
        Err(ClientError::Refused(refusal)) if refusal.reason == Some(Reason::UnknownRoute) => return Ok(None),
        answer => answer?,
    };
    // The original may return from a backup.
    let sources = sources.iter().filter(|source| source.may_return || source.name == copy.original);
    let known_hosts = sources.map(|source| Some((source.name.clone(), source.hosts.clone()?))).collect();
    Ok(Some(Settings { known_hosts, ..settings.clone() }))
}

pub(super) fn find<'s>(sources: &'s [StackSource], name: &str) -> Option<&'s StackSource> {
    sources.iter().find(|source| source.name == name)
}

pub(super) fn original_of(project: &Identity) -> &String {
    project.copy.as_ref().map_or(&project.name, |copy| &copy.original)
}

/// Needs a sign that tells two projects apart. Another path alone is none: an admin and CI deploy one project from two folders.
pub(super) fn is_of_other_project(
    settings: &Settings,
    stack: &StackSource,
    project: &Identity,
    all: &[StackSource],
) -> bool {
    let (Some(former), Some(present)) = (project_folder(&stack.files), project_folder(&project.files)) else {
        return false;
    };
    if former == present {
        return false;
    }

    let has_former_file = Path::new(&stack.files[0]).exists();
    let former_repository = if has_former_file { git::repository(former) } else { stack.repository.clone() };
    if let (Some(former), Some(present)) = (former_repository, git::repository(present)) {
        if is_same_repository(&former, &present) {
            return false;
        }
        // Another folder of one repository has another project, or the file has moved there.
        if !is_same_repository(without_folder(&former), without_folder(&present)) {
            return true;
        }
    }

    let in_main_checkout = |folder: &Path| git::in_main_checkout(folder).or_else(|| folder.canonicalize().ok());
    if has_former_file && in_main_checkout(former) == in_main_checkout(present) {
        return false;
    }
    has_stack_of_own_name(settings, project, all) || has_former_file && replaces_programs(settings, stack, project)
}

fn without_folder(repository: &str) -> &str {
    repository.split_once('#').map_or(repository, |(repository, _)| repository)
}

/// Whether `-p` has turned a file from the stack that it has deployed under its own name, as in the wrong folder.
fn has_stack_of_own_name(settings: &Settings, project: &Identity, all: &[StackSource]) -> bool {
    let Some((own_name, _)) = stack_file::own_identity(settings) else { return false };
    let is_own = |source: &StackSource| source.name == own_name && source.files.first() == project.files.first();
    own_name != *original_of(project) && all.iter().any(|source| source.exists() && is_own(source))
}

/// Whether the former files of a stack have a service that the project lacks, or gives an image of another repository.
fn replaces_programs(settings: &Settings, stack: &StackSource, project: &Identity) -> bool {
    let files = stack.files.clone();
    // Built images are named after the stack.
    let project_name = Some(original_of(project).clone());
    let former = stack_file::identity(&Settings { files, project_name, project_directory: None, ..settings.clone() });
    let (Some(former), Some(present)) = (former.and_then(|former| former.images), &project.images) else {
        return false;
    };

    let repository = |image: &String| Reference::parse(image).ok().map(|image| image.repository());
    former.iter().any(|(service, image)| present.get(service).is_none_or(|own| repository(own) != repository(image)))
}
