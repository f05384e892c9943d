//! `watch`, and `up --watch`: carries out the rules of `develop.watch`.
//!
//! Files are copied as soon as they have changed. Builds, restarts and commands wait until no more changes come, so that a switch of
//! branches causes one of each.
//!
//! `rules`, `backlog`, `snapshot` and `updates` are pure. `folders` reads the kernel's events, `mounts` and `sync` act on containers.

mod backlog;
mod change;
mod folders;
mod mounts;
mod rules;
mod snapshot;
mod sync;
mod updates;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use futures_util::future::{LocalBoxFuture, OptionFuture, join_all};
use orch_api::change::ChangeRequest;
use orch_api::client::{Client, ClientError};
use orch_api::control::TaskView;
use orch_api::error::ErrorCode;
use orch_api::node::ExecRequest;
use orch_api::routes;
use orch_api::stream::{Kind, read_frame};
use orch_console::args::Watch;
use orch_console::exit::{Exit, Failure};
use orch_console::printer;
use orch_console::settings::{Progress, Settings};
use orch_notice as notice;
use orch_spec::model::{HookSpec, WatchAction};
use orch_spec::request::{ActOptions, Action, Change, Effect, Services};
use orch_spec::task::{DesiredTask, TaskState};
use tokio::sync::mpsc;

use self::backlog::{Backlog, Mount, Pending};
use self::rules::{Changed, Rule, Work};
use self::updates::Files;
use crate::client::reconnect::Watch as StackWatch;
use crate::deploy::apply;
use crate::image::build;
use crate::progress::{ObservedStack, ProgressWriter};
use crate::project::stack_file::Loaded;

/// Builds, restarts and commands begin after this time without a change. Switching branches leaves shorter gaps.
const BURST_GAP: Duration = Duration::from_millis(100);

/// Names shown in a message about copied files.
const NAMES_SHOWN_MAX: usize = 3;

/// `watch`.
pub async fn run(settings: &Settings, args: Watch) -> Result<Exit> {
    let (loaded, client) = crate::deploy::local_files::load(settings, &args.services).await?;
    let watcher = Watcher::new(settings, &client, &loaded, &args.services, args.prune)?;
    if !args.no_up {
        apply::start(settings, &client, &loaded, &args.services).await?;
    }
    tokio::select! {
        never = watcher.run(true) => match never? {},
        interrupted = tokio::signal::ctrl_c() => interrupted?,
    }
    Ok(Exit::Done)
}

/// Watches the files of some services.
pub struct Watcher<'a> {
    settings: &'a Settings,
    client: &'a Client,
    loaded: &'a Loaded,
    prune: bool,
    rules: Arc<Vec<Rule>>,
    changes: mpsc::UnboundedReceiver<Vec<Changed>>,
    /// By service.
    backlogs: BTreeMap<String, Backlog>,
    /// By container.
    mounts: BTreeMap<String, Vec<Mount>>,
    volumes: mounts::KnownVolumes,
    observed: ObservedStack,
}

impl<'a> Watcher<'a> {
    /// Begins to watch.
    ///
    /// # Errors
    /// When none of the services has a rule, or a rule cannot be carried out.
    pub fn new(
        settings: &'a Settings,
        client: &'a Client,
        loaded: &'a Loaded,
        services: &[String],
        prune: bool,
    ) -> Result<Self> {
        let rules = Arc::new(rules_of(loaded, services)?);
        let (present, changes) = folders::watch(rules.clone())?;
        let mut backlogs: BTreeMap<String, Backlog> = BTreeMap::new();
        if rules.iter().any(|rule| rule.watch.initial_sync) {
            let initial: Vec<Changed> =
                present.into_iter().filter(|file| is_copied_initially(&rules, &file.path)).collect();
            for (service, work) in rules::work(&rules, &initial) {
                // Another service may watch the same files without asking for this.
                if rules.iter().any(|rule| rule.watch.initial_sync && rule.service == service) {
                    backlogs.entry(service).or_default().add(&Pending { files: work.files, restart: work.restart });
                }
            }
        }
        Ok(Self {
            settings,
            client,
            loaded,
            prune,
            rules,
            changes,
            backlogs,
            mounts: BTreeMap::new(),
            volumes: BTreeMap::new(),
            observed: ObservedStack::default(),
        })
    }

    /// Carries out the rules until an error. `shows_stack`: prints what happens to the containers.
    ///
    /// # Errors
    /// When the agent is lost.
    pub async fn run(mut self, shows_stack: bool) -> Result<Infallible> {
        let mode = if shows_stack { self.settings.progress } else { Progress::Quiet };
        let mut progress = ProgressWriter::new(mode, self.settings.color_stderr, self.settings.dialect).beside_logs();
        let mut stack = StackWatch::open(self.settings, self.client, &self.loaded.spec.name).await?;
        let mut later: BTreeMap<String, Work> = BTreeMap::new();
        let mut acting: OptionFuture<LocalBoxFuture<'a, ()>> = None.into();
        let mut is_acting = false;
        let mut is_first = true;
        let mut last_change = Instant::now();
        loop {
            let gap = tokio::time::Instant::from_std(last_change + BURST_GAP);
            tokio::select! {
                change = stack.next() => {
                    let steps = self.observed.fold(change?);
                    // The first message is the present state.
                    if is_first {
                        is_first = false;
                        printer::message(&self.summary());
                    } else {
                        for step in &steps {
                            progress.show(step);
                        }
                    }
                    self.catch_up().await;
                }
                changed = self.changes.recv() => {
                    let Some(mut changed) = changed else { return Err(anyhow!("watching the files ended unexpectedly")) };
                    while let Ok(more) = self.changes.try_recv() {
                        changed.extend(more);
                    }
                    last_change = Instant::now();
                    for (service, mut work) in rules::work(&self.rules, &changed) {
                        self.copy(&service, std::mem::take(&mut work.files), work.restart).await;
                        later.entry(service).or_default().add(work);
                    }
                    later.retain(|_, work| *work != Work::default());
                }
                () = tokio::time::sleep_until(gap), if !later.is_empty() && !is_acting => {
                    let task = Acts {
                        settings: self.settings,
                        client: self.client,
                        loaded: self.loaded,
                        prune: self.prune,
                        rules: self.rules.clone(),
                        containers: later.keys().map(|service| (service.clone(), self.containers_of(service))).collect(),
                    };
                    let work = std::mem::take(&mut later);
                    if self.settings.verbose {
                        let services: Vec<&str> = work.keys().map(String::as_str).collect();
                        printer::message(&format!("batch complete: files of {} have changed", services.join(", ")));
                    }
                    let future: LocalBoxFuture<'a, ()> = Box::pin(async move { task.carry_out(work).await });
                    acting = Some(future).into();
                    is_acting = true;
                }
                _ = &mut acting, if is_acting => is_acting = false,
            }
        }
    }

    /// What is watched, in a line.
    fn summary(&self) -> String {
        let services: BTreeSet<&str> = self.rules.iter().map(|rule| rule.service.as_str()).collect();
        self.settings.dialect.watching(&Vec::from_iter(services).join(", "))
    }

    /// Containers of a service that exist and stay.
    fn containers_of(&self, service: &str) -> Vec<TaskView> {
        let exists = |task: &&TaskView| {
            task.service == service
                && !task.one_off
                && !task.status.container.is_empty()
                && task.desired != DesiredTask::Removed
                && (TaskState::Created..=TaskState::Exited).contains(&task.status.state)
        };
        self.observed.tasks.values().filter(exists).cloned().collect()
    }

    /// Copies files into all containers of a service.
    async fn copy(&mut self, service: &str, files: Files, restart: bool) {
        if files.is_empty() {
            return;
        }
        let begun = Instant::now();
        let new = Pending { files, restart };
        self.backlogs.entry(service.to_owned()).or_default().add(&new);
        let count = self.deliver(service, restart).await;
        if count > 0 && self.settings.progress != Progress::Quiet {
            printer::message(&copied_text(service, &new.files, count, begun.elapsed()));
        }
    }

    /// Copies what containers lack after a change of the stack.
    async fn catch_up(&mut self) {
        self.mounts.retain(|container, _| self.observed.tasks.values().any(|task| task.status.container == *container));
        for service in self.backlogs.keys().cloned().collect::<Vec<_>>() {
            self.deliver(&service, false).await;
        }
    }

    /// Copies the backlog of a service. Returns how many of its containers are up to date.
    async fn deliver(&mut self, service: &str, restart_follows: bool) -> usize {
        let mut containers = Vec::new();
        for task in self.containers_of(service) {
            let container = &task.status.container;
            if !self.mounts.contains_key(container) {
                match mounts::read(self.client, &task, &mut self.volumes).await {
                    Ok(mounts) => {
                        self.mounts.insert(container.clone(), mounts);
                    }
                    Err(error) if may_succeed_later(&error) => {}
                    Err(error) => printer::say(notice::file_not_synced(&task.container_name, &error)),
                }
            }
            if let Some(mounts) = self.mounts.get(container) {
                containers.push((mounts::of_run(mounts.clone(), &task), task));
            }
        }
        let Some(backlog) = self.backlogs.get_mut(service) else { return 0 };
        // A container whose start has failed is not among them, and keeps its layer.
        backlog.retain(|mount| {
            containers.iter().map(|(mounts, _)| mounts).chain(self.mounts.values()).any(|mounts| mounts.contains(mount))
        });
        let taken: Vec<Pending> = containers.iter().map(|(mounts, _)| backlog.take(mounts)).collect();
        let copies = containers.iter().zip(&taken);
        let results = join_all(
            copies
                .clone()
                .map(|((_, task), taken)| sync::copy(self.client, &task.status.container, taken.files.clone())),
        );
        let mut count = 0;
        for (((mounts, task), taken), result) in copies.zip(results.await) {
            match result {
                Ok(()) => count += 1,
                Err(error) if may_succeed_later(&error) => {
                    backlog.put_back(mounts, taken);
                    continue;
                }
                // The other files have arrived.
                Err(error) => printer::say(notice::file_not_synced(&task.container_name, &error)),
            }
            if taken.restart && !restart_follows && task.status.state == TaskState::Running {
                restart(self.client, &self.loaded.spec.name, Services::Tasks([task.id.clone()].into())).await;
            }
        }
        count
    }
}

/// Whether a failed copy is worth repeating: the agent may return, and the next container gets the volumes of a removed one.
fn may_succeed_later(error: &ClientError) -> bool {
    error.is_unavailable()
        || matches!(error, ClientError::Refused(e) if matches!(e.code, ErrorCode::NotFound | ErrorCode::Conflict))
}

/// `web  copied src/app.py  12 ms`.
fn copied_text(service: &str, files: &Files, containers: usize, time: Duration) -> String {
    let name = |path: &str| path.rsplit('/').next().unwrap_or_default().to_owned();
    let mut names: Vec<String> = files
        .iter()
        .take(NAMES_SHOWN_MAX)
        .map(|(path, file)| if file.source.is_some() { name(path) } else { format!("{} (removed)", name(path)) })
        .collect();
    if files.len() > NAMES_SHOWN_MAX {
        names.push(format!("{} more", files.len() - NAMES_SHOWN_MAX));
    }
    let to = if containers == 1 { String::new() } else { format!(" to {containers} containers") };
    format!("{service}  copied {}{to}  {} ms", names.join(", "), time.as_millis())
}

/// What is done after a burst of changes.
struct Acts<'a> {
    settings: &'a Settings,
    client: &'a Client,
    loaded: &'a Loaded,
    prune: bool,
    rules: Arc<Vec<Rule>>,
    containers: BTreeMap<String, Vec<TaskView>>,
}

impl Acts<'_> {
    /// A failure is reported, and watching continues: the next change may repair it.
    async fn carry_out(self, work: BTreeMap<String, Work>) {
        let rebuilt: Vec<String> =
            work.iter().filter(|(_, work)| work.rebuild).map(|(service, _)| service.clone()).collect();
        if !rebuilt.is_empty()
            && let Err(error) = self.rebuild(&rebuilt).await
        {
            self.settings.report(&error);
            printer::message("still watching");
        }
        // Before the restarts: they need a running container.
        for (service, work) in &work {
            for hook in work.commands.iter().filter_map(|index| self.rules.get(*index)?.watch.exec.as_ref()) {
                let containers = self.containers.get(service).map(Vec::as_slice).unwrap_or_default();
                let running = containers.iter().filter(|task| task.status.state == TaskState::Running);
                join_all(running.map(|task| self.exec(task, hook))).await;
            }
        }
        let restarted: Vec<String> =
            work.iter().filter(|(_, work)| work.restart && !work.rebuild).map(|(service, _)| service.clone()).collect();
        // A restart would keep the files that were sent.
        let (replaced, restarted): (Vec<_>, Vec<_>) =
            restarted.into_iter().partition(|service| self.has_sent_files(service));
        if !replaced.is_empty()
            && let Err(error) = self.recreate(&replaced).await
        {
            printer::say(notice::watch_recreation_failed(&error));
        }
        if !restarted.is_empty() {
            restart(self.client, &self.loaded.spec.name, Services::of(&restarted)).await;
            if self.settings.dialect.is_compose() {
                let names: Vec<String> = restarted.iter().map(|name| format!("{name:?}")).collect();
                printer::line(&format!("service(s) [{}] restarted", names.join(" ")));
            }
        }
    }

    fn has_sent_files(&self, service: &str) -> bool {
        let spec = self.loaded.spec.services.get(service);
        spec.is_some_and(|spec| spec.further_images().any(|image| orch_spec::sent_files::is_image(image)))
    }

    /// Replaces containers, with the present files of the project.
    async fn recreate(&self, services: &[String]) -> Result<()> {
        // The stack's progress is shown already.
        let quiet = Settings { progress: Progress::Quiet, ..self.settings.clone() };
        if !services.iter().any(|service| self.has_sent_files(service)) {
            return apply::recreate(&quiet, self.client, self.loaded, services).await;
        }
        let (loaded, _) = crate::deploy::local_files::load(&quiet, services).await?;
        apply::recreate(&quiet, self.client, &loaded, services).await
    }

    async fn rebuild(&self, services: &[String]) -> Result<()> {
        printer::message(&format!("{}  building: files have changed", services.join(", ")));
        let replaced = build::rebuild(self.settings, self.client, self.loaded, services).await?;
        self.recreate(services).await?;
        if self.prune {
            build::remove_replaced(self.client, &replaced).await;
        }
        Ok(())
    }

    /// Runs a command in a container and prints its output.
    async fn exec(&self, task: &TaskView, hook: &HookSpec) {
        let name = &task.container_name;
        let command = hook.command.clone().unwrap_or_default();
        let result = async {
            let env = hook.environment.iter().filter_map(|(key, value)| Some(format!("{key}={}", value.as_ref()?)));
            let request = ExecRequest {
                command: command.clone(),
                env: env.collect(),
                user: hook.user.clone().unwrap_or_default(),
                workdir: hook.working_dir.clone().unwrap_or_default(),
                privileged: hook.privileged,
                ..ExecRequest::default()
            };
            let mut connection = self.client.call(&routes::EXEC, [&task.status.container], &request).await?;
            let mut output = Vec::new();
            while let Some(frame) = read_frame(&mut connection).await? {
                match frame.kind {
                    Kind::Stdout | Kind::Stderr => output.extend_from_slice(&frame.payload),
                    Kind::Exit => return Ok((frame.number().unwrap_or(1), output)),
                    Kind::Error => return Err(anyhow!("{}", String::from_utf8_lossy(&frame.payload))),
                    _ => {}
                }
            }
            Err(anyhow!("the agent closed the connection"))
        };
        let command = command.join(" ");
        match result.await {
            Ok((code, output)) => {
                let print = if self.settings.dialect.keeps_streams() { printer::line } else { printer::message };
                for line in String::from_utf8_lossy(&output).lines() {
                    print(&format!("{name}  {line}"));
                }
                let ended = if code == 0 { "done".to_owned() } else { format!("exited with {code}") };
                printer::message(&format!("{name}  `{command}` {ended}"));
            }
            Err(error) => printer::say(notice::watch_command_failed(&name, &command, &error)),
        }
    }
}

async fn restart(client: &Client, stack: &str, selected: Services) {
    let change = Change::new(selected.into(), Effect::Act(Action::Restart, ActOptions::default()));
    // The next change of a file must not wait for the restart.
    if let Err(error) = client.change(stack, &ChangeRequest { change, goal: None }).await {
        printer::say(notice::watch_restart_failed(&error));
    }
}

fn is_copied_initially(rules: &[Rule], path: &Path) -> bool {
    rules.iter().any(|rule| rule.watch.initial_sync && path.starts_with(rule.root()))
}

/// The rules of these services; all services if none are named.
///
/// # Errors
/// When there is no rule, or one cannot be carried out.
fn rules_of(loaded: &Loaded, services: &[String]) -> Result<Vec<Rule>, Failure> {
    let chosen = loaded.chosen(services, false)?;
    let mut rules = Vec::new();
    for (name, service) in &loaded.spec.services {
        if chosen.as_ref().is_some_and(|chosen| !chosen.contains(name)) {
            continue;
        }
        let ignore = service.build_spec().and_then(|spec| build::ignore_file(&spec));
        for mut rule in service.watch_rules() {
            if let Some(target) = rules::mounted(service, &rule) {
                printer::say(notice::mounted_path_not_synced(&name, &rule.path, &target));
                continue;
            }
            if rule.action == WatchAction::Rebuild && service.build.is_none() {
                let text = format!("service {name}: `action: rebuild` of {} needs a `build` section", rule.path);
                return Err(Failure::new(Exit::Usage, text).hint("use `sync` or `restart`, or add `build`"));
            }
            // Events have the real paths.
            if let Ok(real) = PathBuf::from(&rule.path).canonicalize() {
                rule.path = real.to_string_lossy().into_owned();
            }
            let path = rule.path.clone();
            let invalid =
                |why: String| Failure::new(Exit::Usage, format!("service {name}: patterns for {path}: {why}"));
            rules.push(Rule::new(name, rule, ignore.as_ref()).map_err(invalid)?.beside_mounts(service));
        }
    }
    if rules.is_empty() {
        let text = "none of the selected services is configured for watch, consider setting a 'develop' section";
        return Err(Failure::new(Exit::Failed, text).hint(
            "for example: `develop: {watch: [{path: ./src, action: sync, target: /app/src}]}`; see `docs/stack-file.md`",
        ));
    }
    Ok(rules)
}
