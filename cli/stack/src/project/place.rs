//! Which stack belongs to the project of a command. A stack has only its name, so two projects can meet in one, and a folder that has
//! started a copy would otherwise still mean the original.

use std::path::Path;

use anyhow::Result;
use orch_api::client::{Client, ClientError};
use orch_api::control::StackSource;
use orch_api::error::Reason;
use orch_api::routes;
use orch_console::connect::{connect, connect_existing};
use orch_console::exit::{Exit, Failure};
use orch_console::settings::Settings;
use orch_oci::Reference;
use orch_spec::request::is_same_repository;
use tokio::sync::OnceCell;

use super::git;
use super::stack_file::{self, Identity};

/// The agent's stacks with their projects. All checks of one command share one answer.
#[derive(Debug, Default)]
pub struct KnownStacks(OnceCell<Vec<StackSource>>);

impl KnownStacks {
    async fn ask(&self, client: &Client) -> Result<&[StackSource], ClientError> {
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
    let is_named = settings.project_name.is_some() || settings.copy.is_some();
    let has_variable =
        ["COMPOSE_PROJECT_NAME", orch_spec::copy::VARIABLE].iter().any(|name| std::env::var_os(name).is_some());
    if is_named || has_variable || settings.remote.is_some() {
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

/// The one copy that belongs to a project's folder, if no other stack does. `auto`: the name that `--copy auto` has there.
fn own_copy<'s>(sources: &'s [StackSource], project: &Identity, auto: &str) -> Option<&'s str> {
    let folder = folder_of(&project.files)?;
    let is_here = |source: &StackSource| was_applied_from(source, folder);

    // A folder that has deployed the original keeps meaning it, also after CI's next release, and after `down -v`.
    let original = sources.iter().find(|source| source.name == project.name);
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

    let copy = only.copy.as_deref().filter(|copy| only.name == format!("{}-{copy}", project.name))?;
    (original.is_some() || copy == auto).then_some(copy)
}

fn was_applied_from(source: &StackSource, folder: &Path) -> bool {
    folder_of(&source.files) == Some(folder) || source.projects.iter().any(|known| Path::new(known) == folder)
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

/// Refuses a command that would start containers in the stack of another project.
///
/// # Errors
/// That refusal, or why the agent does not answer.
pub async fn refuse_takeover(settings: &Settings, stacks: &KnownStacks) -> Result<()> {
    let Some(StackSource { name, files, .. }) = stack_of_other_project(settings, stacks).await? else { return Ok(()) };

    let text = format!("stack {name} belongs to another project: it comes from {}", files.join(", "));
    let hint = "if you mean that stack, go to its folder; `-p NAME` gives this project a stack of its own; \
                if both are one project, `up --yes` takes the stack over";
    Err(Failure::new(Exit::Failed, text).hint(hint).into())
}

/// Refuses any other command that would change the stack of another project. With `-p`, its user has named the stack.
///
/// # Errors
/// As [`refuse_takeover`].
pub async fn refuse_change(settings: &Settings, stacks: &KnownStacks) -> Result<()> {
    if settings.project_name.is_some() {
        return Ok(());
    }
    let Some(StackSource { name, files, .. }) = stack_of_other_project(settings, stacks).await? else { return Ok(()) };

    let text = format!("stack {name} stays: it belongs to another project, and comes from {}", files.join(", "));
    Err(Failure::new(Exit::Failed, text)
        .hint(format!("if you mean that stack, go to its folder, or repeat the command with `-p {name}`"))
        .into())
}

/// Refuses to erase a stack that the command does not name, unless its folder can mean no other. Nothing brings an erased stack back.
///
/// # Errors
/// As [`refuse_takeover`].
pub(crate) async fn refuse_unnamed_erasure(settings: &Settings, client: &Client, stack: &str) -> Result<()> {
    if settings.project_name.is_some() || settings.copy.is_some() {
        return Ok(());
    }
    let project = stack_file::identity(settings);
    if project.as_ref().is_some_and(|project| project.copy.is_some()) {
        return Ok(());
    }

    let folder = project.as_ref().and_then(|project| folder_of(&project.files));
    let Some(doubt) = doubt_of_erasure(KnownStacks::default().get(client).await?, stack, folder) else { return Ok(()) };
    Err(Failure::new(Exit::Failed, format!("stack {stack} stays: {doubt}"))
        .hint(format!("to erase a copy, add `--copy NAME`; to erase {stack} itself, add `-p {stack}`"))
        .into())
}

/// Why a user in this folder may mean another stack.
fn doubt_of_erasure(sources: &[StackSource], stack: &str, folder: Option<&Path>) -> Option<String> {
    let source = sources.iter().find(|source| source.name == stack)?;

    let recorded = [source.projects.first(), source.projects.last()].into_iter().flatten().map(Path::new);
    let mut homes = folder_of(&source.files).into_iter().chain(recorded);
    let Some(folder) = folder.filter(|folder| homes.any(|home| home == *folder)) else {
        return Some("this folder has not deployed it first or last, and an erasure cannot be undone".to_owned());
    };

    let is_copy =
        |other: &&StackSource| other.copy.as_ref().is_some_and(|copy| other.name == format!("{stack}-{copy}"));
    let copy = sources.iter().filter(is_copy).find(|copy| was_applied_from(copy, folder))?;
    Some(format!("this folder has also started its copy {}, and an erasure cannot be undone", copy.name))
}

/// The stack that has the name of the command's project, if it is that of another one.
async fn stack_of_other_project(settings: &Settings, stacks: &KnownStacks) -> Result<Option<StackSource>> {
    let Some(project) = stack_file::identity(settings) else { return Ok(None) };
    let Some(client) = connect_existing(settings)? else { return Ok(None) };
    let sources = stacks.get(&client).await?;

    let stack = sources.iter().find(|source| source.name == project.name && source.exists());
    Ok(stack.filter(|stack| is_of_other_project(settings, stack, &project, sources)).cloned())
}

/// Needs a sign that tells two projects apart. Another path alone is none: an admin and CI deploy one project from two folders.
fn is_of_other_project(settings: &Settings, stack: &StackSource, project: &Identity, all: &[StackSource]) -> bool {
    let (Some(former), Some(present)) = (folder_of(&stack.files), folder_of(&project.files)) else { return false };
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
    project.copy.is_none() && own_name != project.name && all.iter().any(|source| source.exists() && is_own(source))
}

/// Whether the former files of a stack have a service that the project lacks, or gives an image of another repository.
fn replaces_programs(settings: &Settings, stack: &StackSource, project: &Identity) -> bool {
    let files = stack.files.clone();
    // Built images are named after the stack.
    let project_name = Some(project.copy.as_ref().map_or(&project.name, |copy| &copy.original).clone());
    let former = stack_file::identity(&Settings { files, project_name, project_directory: None, ..settings.clone() });
    let (Some(former), Some(present)) = (former.and_then(|former| former.images), &project.images) else {
        return false;
    };

    let repository = |image: &String| Reference::parse(image).ok().map(|image| image.repository());
    former.iter().any(|(service, image)| present.get(service).is_none_or(|own| repository(own) != repository(image)))
}

/// Only the first file counts: further ones are overrides. `None` for standard input.
fn folder_of(files: &[String]) -> Option<&Path> {
    Path::new(files.first()?).parent().filter(|folder| folder.is_absolute())
}
