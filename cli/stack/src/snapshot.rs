//! `snapshot`, `undo` and `reset`.

mod legacy;
pub mod reset;
mod verify;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use orch_api::client::ClientError;
use orch_api::control::Goal;
use orch_api::error::ErrorCode;
use orch_api::registry::{PullImage, PullWhen};
use orch_api::snapshot::{SnapshotAction, SnapshotView, WorkResult};
use orch_console::args::{Building, RepositoryOptions, RestoreWait, SnapshotCommand, Undo};
use orch_console::cells::ago;
use orch_console::connect::connect;
use orch_console::exit::{Exit, Failure};
use orch_console::printer::{self, Format};
use orch_console::settings::Settings;
use orch_console::units::size;
use orch_notice as notice;

use crate::follow::{Follow, follow, way_back};
use crate::image::build::StackBuilds;
use crate::image::transfer::pull::pull;
use crate::image::upload::send_missing;
use crate::project::stack_file;
use crate::snapshot_work::selected::{Selected, Wanted, all_backups, local};
use crate::snapshot_work::{self, repository, show};
use crate::trash;

impl Selected<'_> {
    async fn create(&self, action: SnapshotAction) -> Result<()> {
        for snapshot in self.run(action).await?.snapshots {
            snapshot_work::show_created(self.settings, &snapshot);
            printer::line(&snapshot.name);
        }
        Ok(())
    }

    /// `snapshot create --stop`. `plain` is the same action without the stop.
    async fn create_stopped(&self, plain: SnapshotAction, action: SnapshotAction) -> Result<Exit> {
        if legacy::create_stopped(self, plain).await? {
            return Ok(Exit::Done);
        }

        self.until_interrupted("snapshot", async { self.create(action).await.map(|()| Exit::Done) }).await
    }

    /// Runs work, and once more after it has provided the images that the work lacks. With `may_build` those of the stack file are built
    /// again, and the work gets their names.
    async fn with_images(
        &self,
        may_build: bool,
        run: impl AsyncFn(Vec<String>) -> Result<Result<WorkResult, ClientError>>,
    ) -> Result<WorkResult> {
        let settings = self.settings;
        let client = &self.client;
        let result = run(Vec::new()).await?;
        let Some(missing) = lacking_images(settings, &result) else { return Ok(result?) };
        // A tag that exists here stays as it is.
        let when = |name: &str| if name.contains('@') { PullWhen::Always } else { PullWhen::Missing };
        let image = |name: String| PullImage { when: when(&name), name, platform: String::new() };
        let images = send_missing(settings, client, &missing).await?.into_iter().map(image).collect();
        let pulled = pull(settings, client, images, false).await.and_then(|outcome| outcome.check(settings));
        let result = run(Vec::new()).await?;
        let Some(missing) = lacking_images(settings, &result) else { return Ok(result?) };
        let rebuilt = if may_build { self.build_again(&missing).await? } else { Vec::new() };
        if rebuilt.is_empty() {
            // The refusal names what is still missing.
            if let Err(error) = pulled {
                settings.report(&error);
            }
            return Ok(result?);
        }
        printer::say(notice::image_of_backup_rebuilt(&rebuilt.join(", ")));
        Ok(run(rebuilt).await??)
    }

    /// Builds the images of the stack file that these references are versions of. Returns their names.
    async fn build_again(&self, references: &[String]) -> Result<Vec<String>> {
        let is_lacking = |name: &str| references.iter().any(|reference| is_version_of(reference, name));
        if !stack_file::outline::exists(self.settings) {
            return Ok(Vec::new());
        }
        let Ok(file) = stack_file::load_images(self.settings, &[]) else { return Ok(Vec::new()) };
        let built = file.buildable().into_iter().filter(|(_, service)| is_lacking(&service.image));
        let (services, images): (BTreeSet<_>, Vec<_>) =
            built.map(|(name, service)| (name.clone(), service.image.clone())).unzip();
        if !services.is_empty() {
            StackBuilds::new(&file, None, &Building::default()).build(self.settings, &self.client, &services).await?;
        }
        Ok(images)
    }
}

/// The images for whose lack work was refused. A dry run provides none.
fn lacking_images(settings: &Settings, result: &Result<WorkResult, ClientError>) -> Option<Vec<String>> {
    let Err(ClientError::Refused(refusal)) = result else { return None };
    if refusal.code != ErrorCode::ImageMissing || settings.dry_run || refusal.subjects.is_empty() {
        return None;
    }
    Some(refusal.subjects.to_vec())
}

/// Whether a reference is this name, or has a digest in place of the name's tag.
fn is_version_of(reference: &str, name: &str) -> bool {
    let untagged = match name.rsplit_once(':') {
        Some((repository, tag)) if !tag.contains('/') => repository,
        _ => name,
    };
    reference == name || reference.split_once('@').is_some_and(|(repository, _)| repository == untagged)
}

/// `snapshot`.
pub async fn run(settings: &Settings, command: SnapshotCommand) -> Result<Exit> {
    match command {
        SnapshotCommand::Create { force, max_pause, stop, name } => {
            let action = |stop| SnapshotAction::Create {
                name: name.clone(),
                force,
                max_pause_ms: max_pause,
                before_up: false,
                stop,
            };
            let selected = Selected::new(settings, None)?;
            if stop && !settings.dry_run {
                return selected.create_stopped(action(false), action(true)).await;
            }
            selected.create(action(false)).await?;
        }
        SnapshotCommand::Ls { all, repository, list } => ls(settings, &repository, &list.format, all).await?,
        SnapshotCommand::Inspect { format, names } => {
            let selected = Selected::new(settings, names.first().map(String::as_str))?;
            let mut found = Vec::new();
            for name in &names {
                found.push(selected.find(name).await?);
            }
            printer::details(format.format.as_deref(), &found)?;
        }
        SnapshotCommand::Rm { repository, names } => {
            let selected = Selected::new(settings, names.first().map(String::as_str))?;
            let owner = selected.owner_of(names.first().map_or("", String::as_str));
            let repository = selected.named_repository(owner, &repository).await?;
            let names = names.iter().map(|name| selected.reference(name)).collect();
            selected.report(&selected.run(SnapshotAction::Remove { names, repository }).await?, "Removed", false);
        }
        SnapshotCommand::Restore { data_only, all, wait, repository, name } => {
            let selected = Selected::of_backup(settings, &name, &repository).await?;
            let began = tokio::time::Instant::now();
            let limit = wait.wait_timeout.map_or(Duration::MAX, Duration::from_secs);
            let fetched = tokio::time::timeout(limit, selected.fetch(name, &repository)).await.map_err(|_| {
                Failure::new(Exit::Deadline, "--wait-timeout has passed; the pull goes on, and nothing is restored")
            });
            let Some(name) = fetched?? else { return Ok(Exit::Done) };
            let wait_timeout = wait.wait_timeout.map(|seconds| seconds.saturating_sub(began.elapsed().as_secs()));
            let selected = Selected::new(settings, Some(&name.name))?;
            let (wanted, wait) = (Some(Wanted { is_all: all, ..name }), RestoreWait { wait_timeout });
            return selected.until_interrupted("restore", restore_selected(&selected, wanted, data_only, &wait)).await;
        }
        SnapshotCommand::Verify(args) => return verify::run(settings, args).await,
        SnapshotCommand::Push { force, repository, name } => {
            let selected = Selected::new(settings, Some(&name))?;
            let push = |repository| SnapshotAction::Push { name: selected.reference(&name), repository, force };
            selected.report(&selected.run_in(&name, &repository, true, push).await??, "Pushed", true);
        }
        SnapshotCommand::Pull { repository, name } => pull_backup(settings, &repository, &name).await?,
    }
    Ok(Exit::Done)
}

async fn ls(settings: &Settings, options: &RepositoryOptions, format: &str, all: bool) -> Result<()> {
    let format = Format::parse(format)?;
    // Without a stack file, as on a bare server, all stacks of a repository are meant.
    if all || options.repo.is_some() && !stack_file::selects_stack(settings)? {
        let (repository, client) =
            (repository::named(settings, options, repository::StackFile::Counts)?, connect(settings)?);
        let snapshots = match repository {
            None => local(&client, None).await?,
            Some(repository) => all_backups(settings, &client, repository).await?,
        };
        return print_list(settings, &format, &snapshots, true);
    }
    let selected = Selected::new(settings, None)?;
    let stack = &selected.original;
    let snapshots = match selected.named_repository(stack, options).await? {
        None => local(&selected.client, Some(stack.clone())).await?,
        Some(repository) => {
            let list = SnapshotAction::List { stack: Some(stack.clone()), repository };
            snapshot_work::run(settings, &selected.client, stack, list).await?.snapshots
        }
    };
    print_list(settings, &format, &snapshots, false)
}

async fn pull_backup(settings: &Settings, options: &RepositoryOptions, name: &str) -> Result<()> {
    let selected = Selected::of_backup(settings, name, options).await?;
    let pull = |repository| SnapshotAction::Pull { name: selected.reference(name), repository, strict: false };
    let result = match selected.run_in(name, options, false, pull).await {
        Ok(result) => result?,
        // A snapshot that is here needs no repository and no passphrase.
        Err(error) => {
            let warning = notice::snapshot_not_compared(&error);
            let snapshot = selected.find(name).await.ok().filter(|found| !found.out_of_reach).ok_or(error)?;
            printer::say(warning);
            WorkResult { snapshots: vec![snapshot], is_unchanged: true, ..WorkResult::default() }
        }
    };
    selected.report(&result, "Pulled", true);
    Ok(())
}

fn print_list(settings: &Settings, format: &Format, snapshots: &[SnapshotView], all: bool) -> Result<()> {
    let name = |snapshot: &SnapshotView| {
        if all { format!("{}/{}", snapshot.stack, snapshot.name) } else { snapshot.name.clone() }
    };
    let cells = |snapshot: &SnapshotView| {
        let created = ago(orch_console::cells::milliseconds(&snapshot.created_at));
        let mut notes = Vec::new();
        if snapshot.other_data {
            notes.push("other data");
        }
        if snapshot.out_of_reach {
            notes.push("out of reach");
        }
        vec![
            name(snapshot),
            snapshot.copy.clone().unwrap_or_default(),
            snapshot.cause.clone(),
            created,
            snapshot.volumes.len().to_string(),
            size(snapshot.bytes),
            notes.join(", "),
        ]
    };
    let titles = ["NAME", "COPY", "CAUSE", "CREATED", "VOLUMES", "SIZE", "NOTE"];
    printer::listing(format, settings.quiet, snapshots, &titles, cells, name)
}

/// `undo`.
pub async fn undo(settings: &Settings, args: &Undo) -> Result<Exit> {
    if !args.volumes.is_empty() {
        return trash::undo::by_names(settings, &args.volumes, &args.wait).await;
    }
    let selected = Selected::new(settings, None)?;
    if let Some(exit) = trash::undo::last_removal(&selected, &args.wait).await? {
        return Ok(exit);
    }

    let step = way_back::releases(&selected.client, &selected.stack).await.undo;
    if let Some(step) = &step {
        way_back::announce(step);
    }
    match selected.until_interrupted("restore", restore_selected(&selected, None, false, &args.wait)).await {
        Err(refusal) if step.is_none() && refusal.is::<ClientError>() => {
            trash::undo::after_refusal(&selected, refusal).await
        }
        result => result,
    }
}

impl Selected<'_> {
    /// Waits for a command whose work goes on after Ctrl-C. `work` names that.
    async fn until_interrupted(&self, work: &str, command: impl Future<Output = Result<Exit>>) -> Result<Exit> {
        tokio::select! {
            exit = command => exit,
            Ok(()) = tokio::signal::ctrl_c() => {
                let text = format!("interrupted; the {work} of stack {} goes on", self.stack);
                Err(Failure::new(Exit::Code(130), text).hint("`orch ps -a` and `orch release ls` show how far it is").into())
            }
        }
    }

    /// Runs an action that goes on after the deadline. `work` names it.
    async fn run_until(
        &self,
        deadline: Option<tokio::time::Instant>,
        work: &str,
        action: SnapshotAction,
    ) -> Result<Result<WorkResult, ClientError>> {
        let Some(deadline) = deadline else { return Ok(self.run(action).await) };
        tokio::time::timeout_at(deadline, self.run(action)).await.map_err(|_| {
            let text = format!("--wait-timeout has passed; the {work} of stack {} goes on", self.stack);
            Failure::new(Exit::Deadline, text).hint("`orch ps -a` shows what it waits for").into()
        })
    }

    /// Restores the stack with the removed volumes that have these IDs. With `whole`, it also returns to its version before their removal.
    pub(crate) async fn bring_back(&self, ids: BTreeSet<String>, whole: bool, wait: &RestoreWait) -> Result<Exit> {
        let deadline = deadline_of(wait);
        let action = SnapshotAction::BringBack { ids, whole };
        let restore = async {
            let result = self.with_images(false, async |_| self.run_until(deadline, "restore", action.clone()).await);
            let mut result = result.await?;
            // Most removed volumes replace nothing.
            result.replaced.take_if(|snapshot| snapshot.volumes.is_empty());
            self.report_restore(result, wait).await
        };
        self.until_interrupted("restore", restore).await
    }

    async fn report_restore(&self, result: WorkResult, wait: &RestoreWait) -> Result<Exit> {
        if let Some(replaced) = &result.replaced {
            show(self.settings, &format!("snapshot {}", replaced.name), "Created (the data that is replaced)");
        }
        self.report(&result, "Restored", true);
        for snapshot in &result.snapshots {
            snapshot_work::warn_of_skipped(snapshot);
            trash::undo::note_excluded(self, snapshot).await;
        }
        self.follow_restore(result, "restore", wait).await
    }

    /// Prints the plan of a dry run, or else waits until the stack is ready. `verb`: what happens to its volumes.
    async fn follow_restore(&self, result: WorkResult, verb: &str, wait: &RestoreWait) -> Result<Exit> {
        let applied = result.applied.unwrap_or_default();
        printer::warnings(&applied.warnings);
        if self.settings.dry_run {
            for volume in result.filled.values() {
                printer::line(&format!("{verb} volume {volume}"));
            }
            for operation in &applied.plan.operations {
                printer::line(&operation.to_string());
            }
            return Ok(Exit::Done);
        }
        let what = Follow::new(&self.stack, None, Goal::Ready, applied).within(wait.wait_timeout).showing_plan();
        follow(&self.client, self.settings, &what).await.map(|_| Exit::Done)
    }
}

async fn restore_selected(
    selected: &Selected<'_>,
    name: Option<Wanted>,
    data_only: bool,
    wait: &RestoreWait,
) -> Result<Exit> {
    let settings = selected.settings;
    let deadline = deadline_of(wait);
    let stack = &selected.stack;
    // Otherwise the present sources may be the very version that the user wants to leave.
    let is_backup = name.as_ref().is_some_and(|name| name.is_backup);
    let all = name.as_ref().is_some_and(|name| name.is_all);
    let name = name.map(|wanted| selected.reference(&wanted.name));
    let folders = stack_file::included_folders(settings, stack);
    let run = async |rebuilt| {
        let action = SnapshotAction::Restore { name: name.clone(), data_only, all, rebuilt, folders: folders.clone() };
        selected.run_until(deadline, "restore", action).await
    };
    let result = selected.with_images(is_backup, run).await?;
    selected.report_restore(result, wait).await
}

fn deadline_of(wait: &RestoreWait) -> Option<tokio::time::Instant> {
    wait.wait_timeout.map(|seconds| tokio::time::Instant::now() + Duration::from_secs(seconds))
}
