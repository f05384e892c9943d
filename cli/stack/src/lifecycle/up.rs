//! `up`: applies a stack file, and waits for its containers or stays attached to them.

mod attached;
mod rollback;

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::Result;
use orch_api::client::Client;
use orch_api::control::{ApplyRequest, ApplyResponse, Goal, UpOptions};
use orch_api::routes;
use orch_console::args::Up;
use orch_console::exit::{Exit, Failure};
use orch_console::printer;
use orch_console::settings::{Progress, Settings};
use orch_notice as notice;
use orch_spec::model::DependencyCondition;
use orch_spec::task::{Health, TaskState};

use self::attached::Before;
use super::act::start_goal;
use crate::compose::as_compose;
use crate::compose::differences::{self, Anonymous, Comparison};
use crate::deploy::{apply, data, host_check, local_files, outcome, plan};
use crate::follow::Follow;
use crate::image::transfer::provision::Images;
use crate::progress::ObservedStack;
use crate::project::stack_file::Loaded;
use crate::watch::Watcher;

/// Brings a stack to what its file says.
pub async fn run(settings: &Settings, mut args: Up) -> Result<Exit> {
    args.wait |= args.rollback;
    check_flags(&args)?;
    let settings = &settings.reporting_to_github();
    let (loaded, client) = local_files::load_with_data(settings, &args.services, args.data.from.is_some()).await?;
    let mut up = Deployment::new(settings, &client, &loaded, &args)?;
    up.request.options.has_former_file = up.has_former_file().await;

    up.check_agent().await?;
    up.check_host().await?;
    if settings.dry_run {
        return up.print_plan().await;
    }
    up.check_services().await?;
    let attachment = up.prepare_attachment().await?;
    let comparison = Comparison::of_request(settings, &client, &up.request).await;

    // The only step that changes the stack.
    let response = up.apply().await?;

    comparison.note_deployment(&client, &up.request, &response, Anonymous::Kept).await;
    differences::note_abort(settings, &loaded.spec, &up.started_services(), &args);
    up.report_changes(&response).await;
    match attachment {
        Some(attachment) => up.stay_attached(response, attachment).await,
        None => up.await_result(response).await,
    }
}

fn check_flags(args: &Up) -> Result<(), Failure> {
    if args.watch && args.wait {
        return Err(Failure::usage("--watch cannot be combined with --wait")
            .hint("use `orch up --wait`, then `orch watch --no-up`"));
    }
    let attached = args.abort_on_container_exit
        || args.abort_on_container_failure
        || args.exit_code_from.is_some()
        || args.attach_dependencies;
    if args.wait && attached {
        return Err(Failure::usage("--wait cannot be combined with options that need attached containers"));
    }
    Ok(())
}

/// Whether the command prints logs until its containers exit.
fn is_attached(args: &Up) -> bool {
    !args.detach && !args.wait && !args.no_start
}

/// What the command waits for.
fn goal(settings: &Settings, args: &Up) -> Goal {
    if args.no_start {
        Goal::Created
    } else if is_attached(args) {
        attached::goal(settings, args)
    } else {
        start_goal(args.wait)
    }
}

/// One `up`, with what its steps share.
struct Deployment<'a> {
    settings: &'a Settings,
    client: &'a Client,
    loaded: &'a Loaded,
    args: &'a Up,
    /// The named services with their dependencies; `None` = all.
    services: Option<BTreeSet<String>>,
    request: ApplyRequest,
    images: Images<'a>,
}

/// What an attached `up` needs from before its change.
struct Attachment<'a> {
    before: Before,
    watcher: Option<Watcher<'a>>,
}

impl<'a> Deployment<'a> {
    /// Makes the request from the stack file and the flags.
    fn new(settings: &'a Settings, client: &'a Client, loaded: &'a Loaded, args: &'a Up) -> Result<Self> {
        let mut options = UpOptions {
            no_start: args.no_start,
            ttl_ms: args.data.ttl,
            snapshot: args.data.snapshot,
            rollback: args.rollback,
            refuse_consequences: args.refuse_consequences,
            is_named_by_file: settings.project_name.is_none() && loaded.spec.copy.is_none(),
            ..apply::options(loaded, &args.common, &args.services)?
        };
        if args.rollback {
            options.ready_within_ms = args.wait_timeout.map(|seconds| seconds.saturating_mul(1000));
        }
        let mut request = apply::apply_request(loaded, options, goal(settings, args))?;
        request.change_passphrase = args.change_passphrase;
        let images = apply::images(loaded, &args.common, &args.services)?;
        let services = loaded.chosen(&args.services, !args.common.no_deps)?;
        Ok(Self { settings, client, loaded, args, services, request, images })
    }

    fn stack(&self) -> &str {
        &self.loaded.spec.name
    }

    /// Refuses the options that an agent of an older version would ignore.
    async fn check_agent(&self) -> Result<()> {
        if self.args.rollback {
            rollback::require_releases(self.client, self.stack()).await?;
        }
        if self.args.refuse_consequences {
            let planned = self.client.call(&routes::PLAN_STACK, [self.stack()], &self.request).await;
            // Any other refusal comes again, where `up` can act on it.
            if planned.is_ok_and(|it| it.has_consequences.is_none()) {
                let failure = Failure::new(Exit::Failed, "the agent runs an older orch without --refuse-consequences");
                return Err(failure.hint("upgrade it first: `orch cluster upgrade` for servers").into());
            }
        }
        Ok(())
    }

    /// Refuses runtimes, devices and interfaces that the host lacks, and ports that are taken on a Mac.
    async fn check_host(&self) -> Result<()> {
        if !self.args.no_start {
            host_check::check_ports(self.settings, self.loaded, self.services.as_ref(), &self.request.options.scale)?;
        }
        host_check::check(self.settings, self.client, self.loaded, self.services.as_ref()).await
    }

    /// `--dry-run`.
    async fn print_plan(&self) -> Result<Exit> {
        if self.args.data.from.is_some() {
            return plan::print_with_data(self.settings, self.client, &self.request, &self.images, &self.args.data)
                .await;
        }
        let planned = plan::planned(self.settings, self.client, &self.request, &self.images).await?;
        differences::note_abort(self.settings, &self.loaded.spec, &self.started_services(), self.args);
        if self.args.data.snapshot || self.loaded.spec.snapshot_policy().before_up {
            data::take_snapshot(self.settings, self.client, &self.request).await?;
        }
        crate::progress::report_planned(self.settings, &planned.plan);
        plan::print_plan(&planned, false)?;
        Ok(Exit::Done)
    }

    /// Refuses `--exit-code-from` of a service that does not start, and under Compose's name what Compose refuses.
    async fn check_services(&self) -> Result<()> {
        let spec = &self.loaded.spec;
        if let Some(from) = &self.args.exit_code_from
            && !self.starts(from)
        {
            let why = if spec.services.contains_key(from) { ": it is not among the services to start" } else { "" };
            return Err(Failure::new(Exit::Failed, format!("--exit-code-from: no such service: {from}{why}")).into());
        }
        if self.settings.dialect.is_compose() {
            as_compose::check_up(self.client, spec, self.services.as_ref()).await?;
        }
        Ok(())
    }

    /// Whether the command starts a container of this service.
    fn starts(&self, service: &str) -> bool {
        let mut selected = self.loaded.spec.selected(self.services.as_ref());
        let Some((_, spec)) = selected.find(|(name, _)| *name == service) else { return false };
        self.request.options.scale.get(service).copied().unwrap_or(spec.replicas()) > 0
    }

    /// See [`UpOptions::has_former_file`].
    async fn has_former_file(&self) -> Option<bool> {
        if self.settings.remote.is_some() {
            return None;
        }

        let stacks = self.client.call(&routes::STACKS, [], &()).await.ok()?;
        let former = stacks.iter().find(|stack| stack.name == self.stack())?.files.first()?;
        Path::new(former).try_exists().ok()
    }

    /// Notes which containers run, so that only their new output is printed. `None` = the command does not stay attached.
    async fn prepare_attachment(&self) -> Result<Option<Attachment<'a>>> {
        // Before anything changes: the stack file may have no rules.
        let watcher = if self.args.watch {
            Some(Watcher::new(self.settings, self.client, self.loaded, &self.args.services, true)?)
        } else {
            None
        };
        if !is_attached(self.args) {
            return Ok(None);
        }
        Ok(Some(Attachment { before: Before::of(self.client, self.stack()).await?, watcher }))
    }

    /// Sends the request. If the leader misses images, builds, sends or pulls them, and sends the request again.
    async fn apply(&self) -> Result<ApplyResponse> {
        apply::apply_with_data(self.settings, self.client, &self.request, &self.images, &self.args.data).await
    }

    /// Says what the progress of the containers will not show.
    async fn report_changes(&self, response: &ApplyResponse) {
        self.images.report_stale(self.settings, self.client, None).await;
        if self.args.change_passphrase {
            printer::message("the passphrase of the stack file opens all backups of the repository");
        }
        let plan = &response.plan;
        if !plan.operations.is_empty() || response.lacks_plan {
            host_check::print_host_warnings(self.client).await;
        } else if self.settings.progress != Progress::Quiet {
            if plan.settings.is_empty() {
                printer::message(&format!("stack {} is up to date: nothing to do", self.stack()));
            }
            for setting in &plan.settings {
                printer::message(&format!("applied: {setting}"));
            }
        }
    }

    /// Shows the progress until the request has its result. With `--rollback`, a failure is followed by the way back.
    async fn await_result(&self, response: ApplyResponse) -> Result<Exit> {
        let what = self.what_to_follow(response);
        let observed = match outcome::follow_and_report(self.client, self.settings, self.loaded, &what).await {
            Ok(observed) => observed,
            Err(error) if self.args.rollback => {
                return rollback::follow(self.client, self.settings, &what, error).await;
            }
            Err(error) => return Err(error),
        };
        host_check::warn_of_open_ports(self.client, self.stack(), &what.expected.applied.plan, &observed).await;
        if self.args.wait && self.settings.dialect.is_compose() {
            as_compose::check_exits(self.client, self.stack(), &self.started_services()).await?;
        }
        if self.args.no_start && self.settings.dialect.is_compose() {
            as_compose::fill_volumes(self.client, &self.loaded.spec, &what.expected.applied.plan).await;
        }
        if !self.args.no_start && !self.args.common.no_deps {
            warn_of_optional_dependencies(self.loaded, self.services.as_ref(), &observed);
        }
        Ok(Exit::Done)
    }

    /// Prints logs, and with `--watch` acts on changed files, until the containers exit or the user interrupts.
    async fn stay_attached(&self, response: ApplyResponse, attachment: Attachment<'_>) -> Result<Exit> {
        let Attachment { before, watcher } = attachment;
        let what = self.what_to_follow(response);
        let started = self.started_services();
        let attached = attached::run(self.settings, self.client, self.args, self.loaded, &started, before, what);
        let Some(watcher) = watcher else { return attached.await };
        tokio::select! {
            exit = attached => exit,
            never = watcher.run(false) => match never? {},
        }
    }

    fn started_services(&self) -> BTreeSet<String> {
        self.services.clone().unwrap_or_else(|| self.loaded.spec.services.keys().cloned().collect())
    }

    fn what_to_follow(&self, response: ApplyResponse) -> Follow {
        // Containers of profiles that are off are not this command's.
        let is_whole = self.services.is_none() && self.loaded.spec.inactive_services.is_empty();
        let shown = if is_whole { None } else { Some(self.started_services()) };
        let goal = goal(self.settings, self.args);
        Follow::new(self.stack(), shown, goal, response).within(self.args.wait_timeout).showing_plan()
    }
}

/// Names the dependencies with `required: false` that services have started without.
fn warn_of_optional_dependencies(loaded: &Loaded, services: Option<&BTreeSet<String>>, observed: &ObservedStack) {
    let dependencies = loaded.spec.selected(services).flat_map(|(_, service)| &service.depends_on);
    let mut warnings = BTreeSet::new();
    for (name, dependency) in dependencies.filter(|(_, dependency)| !dependency.required) {
        for task in observed.tasks.values().filter(|task| task.service == *name && !task.one_off) {
            let why = match (dependency.condition, task.status.state, task.status.health, task.status.exit_code) {
                (DependencyCondition::Started, ..) => continue,
                (_, TaskState::Exited, _, Some(code)) if code != 0 => format!("exited ({code})"),
                (DependencyCondition::Healthy, _, Health::Unhealthy, _) => "is unhealthy".to_owned(),
                (DependencyCondition::Healthy, TaskState::Running, Health::None, _) => "has no health check".to_owned(),
                _ => continue,
            };
            let container = &task.container_name;
            warnings.insert(notice::optional_dependency_failed(&name, &container, &why));
        }
    }
    for warning in warnings {
        printer::say(warning);
    }
}
