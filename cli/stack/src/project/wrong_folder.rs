//! Refuses the commands that would hit another stack than their user means, because they run in the wrong folder.

use std::path::Path;

use anyhow::Result;
use orch_api::client::{Client, ClientError};
use orch_api::control::StackSource;
use orch_api::error::{ErrorCode, Reason};
use orch_api::routes;
use orch_api::trash::{RemainsQuery, TrashScope};
use orch_console::connect::connect_existing;
use orch_console::exit::{Exit, Failure};
use orch_console::settings::Settings;
use orch_spec::request::project_folder;

use super::place::{KnownStacks, find, is_of_other_project, name_as_copy, names_stack, original_of, was_applied_from};
use super::stack_file::{self, Identity};

/// Refuses a command that would start containers in the stack of another project, unless `--yes` confirms it. Returns whether the name was
/// last that of another project, whose built images may still be there.
///
/// # Errors
/// That refusal, or why the agent does not answer.
pub async fn check_takeover(settings: &Settings, stacks: &KnownStacks, is_confirmed: bool) -> Result<bool> {
    let Some((stack, sources)) = stack_of_other_project(settings, stacks).await? else { return Ok(false) };
    if is_confirmed || !is_taken(stack) {
        return Ok(true);
    }

    let StackSource { name, files, .. } = stack;
    let text = format!("stack {name} belongs to another project: it comes from {}", files.join(", "));
    let way_on = if stack.exists() {
        "if you mean that stack, go to its folder".to_owned()
    } else {
        let copies_first = if has_copies(sources, name) { "after the erasure of its copies, " } else { "" };
        format!(
            "`orch ls -a` shows what it has left; {copies_first}an admin frees the name \
             with `orch -p {name} down -v --erase` in its folder"
        )
    };
    let hint = format!(
        "{way_on}; `-p NAME` with a free name gives this project a stack of its own; \
         if both are one project, `up --yes` takes the stack over"
    );
    Err(Failure::new(Exit::Failed, text).hint(hint).into())
}

/// Refuses any other command that would change the stack of another project. With `-p`, its user has named the stack.
///
/// # Errors
/// As [`check_takeover`].
pub async fn refuse_change(settings: &Settings, stacks: &KnownStacks, is_erasure: bool) -> Result<()> {
    if settings.project_name.is_some() {
        return Ok(());
    }
    let stack = stack_of_other_project(settings, stacks).await?;
    let Some((stack, _)) = stack.filter(|(stack, _)| is_taken(stack)) else { return Ok(()) };

    let by_name = if is_erasure { String::new() } else { format!(", or repeat the command with `-p {}`", stack.name) };
    Err(stays_with_other_project(stack).hint(format!("if you mean that stack, go to its folder{by_name}")).into())
}

fn stays_with_other_project(StackSource { name, files, .. }: &StackSource) -> Failure {
    let text = format!("stack {name} stays: it belongs to another project, and comes from {}", files.join(", "));
    Failure::new(Exit::Failed, text)
}

/// Refuses to stop or remove an original from a folder that has only started copies of it.
///
/// # Errors
/// As [`check_takeover`].
pub async fn refuse_unmeant_original(settings: &Settings, stacks: &KnownStacks) -> Result<()> {
    if names_stack(settings) {
        return Ok(());
    }
    let Some(client) = connect_existing(settings)? else { return Ok(()) };
    let sources = stacks.get(&client).await?;
    if sources.iter().all(|source| source.copy.is_none()) {
        return Ok(());
    }

    let Some(Identity { name, copy: None, files, .. }) = stack_file::identity(settings) else { return Ok(()) };
    let Some(folder) = project_folder(&files) else { return Ok(()) };
    let is_from_elsewhere = find(sources, &name).is_some_and(|it| it.exists() && !was_applied_from(it, folder));
    let copies = copies_from(sources, &name, folder);
    if !is_from_elsewhere || copies.is_empty() {
        return Ok(());
    }

    let text = format!("stack {name} stays: this folder has started only copies of it ({})", copies.join(", "));
    let hint = format!("for a copy, add `--copy {}`; for {name} itself, add `-p {name}`", copies[0]);
    Err(Failure::new(Exit::Failed, text).hint(hint).into())
}

/// Refuses an erasure that may hit another stack than its user means. Nothing brings an erased stack back.
///
/// # Errors
/// As [`check_takeover`]. Also for an agent that cannot tell.
pub(crate) async fn refuse_doubtful_erasure(settings: &Settings, client: &Client, stack: &str) -> Result<()> {
    let stacks = KnownStacks::default();
    let sources = match stacks.ask(client).await {
        Err(ClientError::Refused(refusal)) if refusal.reason == Some(Reason::UnknownRoute) => {
            let failure = Failure::new(Exit::Failed, "nothing removed: the agent runs an older orch without --erase");
            return Err(failure.hint("upgrade it first: `orch cluster upgrade` for servers").into());
        }
        answer => answer?,
    };
    let unrecorded = StackSource { name: stack.to_owned(), ..StackSource::default() };
    let source = match find(sources, stack) {
        Some(source) => source,
        None if has_anything_to_erase(client, stack).await? => &unrecorded,
        None => return Ok(()),
    };
    let project = stack_file::identity(settings);

    // `-p` with the name that the folder has by itself does not tell its two owners apart.
    if let Some(project) = &project
        && stack_file::own_identity(settings).is_some_and(|(own_name, _)| own_name == *original_of(project))
        && is_of_other_project(settings, source, project, sources)
    {
        let hint =
            format!("if you mean that stack, go to its folder, or use `-p {stack}` in a folder without a stack file");
        return Err(stays_with_other_project(source).hint(hint).into());
    }

    // An empty `--copy` may be a variable that is not set.
    let means_copy = stack_file::copy_of(settings, "any")?.is_some();
    let folder = project.as_ref().and_then(|project| project_folder(&project.files));
    let doubt = if means_copy {
        (source.copy.is_none() && !source.files.is_empty()).then(|| "it is not a copy".to_owned())
    } else if settings.project_name.is_none() {
        doubt_of_folder(sources, source, folder)
    } else {
        None
    };

    let Some(doubt) = doubt else { return Ok(()) };
    let hint = if means_copy {
        format!("it comes from {}", source.files.join(", "))
    } else {
        format!("an erasure cannot be undone: name a copy with `--copy NAME`, or {stack} itself with `-p {stack}`")
    };
    Err(Failure::new(Exit::Failed, format!("stack {stack} stays: {doubt}")).hint(hint).into())
}

/// For a name whose project the agent has never known, or has forgotten.
async fn has_anything_to_erase(client: &Client, stack: &str) -> Result<bool, ClientError> {
    let trash = client.call(&routes::STACK_TRASH, [stack], &TrashScope::All).await?;
    if !trash.volumes.is_empty() || !trash.silent.is_empty() {
        return Ok(true);
    }

    let query = RemainsQuery { stack: Some(stack.to_owned()) };
    let remains = match client.call(&routes::STACK_REMAINS, [], &query).await {
        // A bound client ends no grants.
        Err(ClientError::Refused(refusal)) if refusal.code == ErrorCode::Forbidden => return Ok(false),
        remains => remains?,
    };
    Ok(remains.iter().flat_map(|it| [&it.snapshots, &it.clients, &it.notifications]).any(|names| !names.is_empty()))
}

/// Why a user in this folder may mean another stack.
fn doubt_of_folder(sources: &[StackSource], stack: &StackSource, folder: Option<&Path>) -> Option<String> {
    let Some(folder) = folder.filter(|folder| matches!(&stack.projects[..], [only] if Path::new(only) == *folder))
    else {
        return Some("this folder is not known as the only one that has deployed it".to_owned());
    };

    let copies = copies_from(sources, &stack.name, folder);
    Some(format!("this folder has also started its copy {}", copies.first()?))
}

/// The copies of a stack that a folder has started, also the removed ones. That of `orch ci` expires, and is not one that a person works on.
fn copies_from<'s>(sources: &'s [StackSource], original: &str, folder: &Path) -> Vec<&'s str> {
    let mut names = Vec::new();
    for source in sources.iter().filter(|source| !source.expires && was_applied_from(source, folder)) {
        names.extend(name_as_copy(source, original));
    }
    names
}

fn has_copies(sources: &[StackSource], original: &str) -> bool {
    sources.iter().any(|source| source.exists() && name_as_copy(source, original).is_some())
}

/// Whether a project has more under a name than its history.
fn is_taken(stack: &StackSource) -> bool {
    stack.exists() || stack.is_claimed
}

/// The stack that has the name of the command's project, if another project has last applied it. A new copy goes by its original,
/// whose data it can get. All stacks come with it.
async fn stack_of_other_project<'s>(
    settings: &Settings,
    stacks: &'s KnownStacks,
) -> Result<Option<(&'s StackSource, &'s [StackSource])>> {
    let Some(project) = stack_file::identity(settings) else { return Ok(None) };
    let Some(client) = connect_existing(settings)? else { return Ok(None) };
    let sources = stacks.get(&client).await?;

    let own = find(sources, &project.name);
    let stack = if own.is_some_and(StackSource::exists) { own } else { find(sources, original_of(&project)).or(own) };
    Ok(stack.filter(|stack| is_of_other_project(settings, stack, &project, sources)).map(|stack| (stack, sources)))
}
