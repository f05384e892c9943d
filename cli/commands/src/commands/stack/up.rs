//! `up`, `create`, `plan` and `scale`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use orch_api::client::{Client, ClientError};
use orch_api::control::{
    ActRequest, Action, ApplyRequest, ApplyResponse, PlanView, ScaleRequest, StackChange, TaskView, UpOptions,
};
use orch_api::error::ErrorCode;
use orch_api::node::{FollowEnd, LogQuery};
use orch_api::routes;
use orch_spec::assignment::{DesiredTask, Health, TaskState};
use orch_spec::model::DependencyCondition;
use tokio::signal::unix::{SignalKind, signal};

use super::apply::{apply, apply_request, apply_with_data, images, options, scales};
use super::collector::{Collector, Style};
use super::follow::{Follow, Watch, follow};
use super::watch::Watcher;
use super::{as_compose, data, host_check};
use crate::args::{Create, Plan, Scale, Up, UpCommon};
use crate::cells::timestamp;
use crate::commands::missing_paths::MissingPaths;
use crate::commands::transfer::provision::Images;
use crate::commands::transfer::pull::chosen;
use crate::connect::connect;
use crate::exit::{Exit, Failure};
use crate::printer;
use crate::progress::interruption::started_services;
use crate::progress::{DesiredState, ObservedStack, Step, has_finished};
use crate::settings::Settings;
use crate::stack_file::{self, Loaded};

/// Gets the plan without changing anything.
pub(super) async fn planned(client: &Client, request: &ApplyRequest, images: &Images<'_>) -> Result<ApplyResponse> {
    super::existing_volumes::check(client, &request.spec).await?;
    let mut response = match client.call(&routes::PLAN_STACK, [&request.spec.name], request).await {
        Ok(response) => response,
        Err(error) => {
            let error = error.into();
            let takeover = crate::commands::compose_project::plan(client, request, &error).await?.ok_or(error)?;
            printer::message(
                "note: `up` takes the project over from Docker Compose: it replaces its containers and networks",
            );
            takeover.planned
        }
    };
    MissingPaths::of(client, &request.spec).await.check_plan(&response.plan).map_err(ClientError::Refused)?;
    images.check_plan(&response.plan).map_err(ClientError::Refused)?;
    images.name_builds(&mut response.plan);
    printer::warnings(&response.warnings);
    Ok(response)
}

/// `plan`.
pub(crate) async fn plan(settings: &Settings, args: Plan) -> Result<Exit> {
    let loaded = stack_file::load(settings, &args.services)?;
    let client = connect(settings)?;
    let request = apply_request(&loaded, options(&loaded, &args.common, &args.services)?)?;
    let images = images(&loaded, &args.common, &args.services)?;
    host_check::check(settings, &client, &loaded, loaded.chosen(&args.services, !args.common.no_deps)?.as_ref())
        .await?;
    let response = planned(&client, &request, &images).await?;
    print_plan(&response, args.format == "json")?;
    Ok(if is_empty(&response.plan) { Exit::Done } else { Exit::Changes })
}

/// Whether `up` would change nothing.
fn is_empty(plan: &PlanView) -> bool {
    plan.operations.is_empty() && plan.settings.is_empty()
}

pub(super) fn print_plan(response: &ApplyResponse, as_json: bool) -> Result<()> {
    if as_json {
        return printer::json(&response.plan);
    }
    if is_empty(&response.plan) {
        printer::line("nothing to do");
    }
    response.plan.settings.iter().for_each(|change| printer::line(change));
    response.plan.operations.iter().for_each(|op| printer::line(&op.to_string()));
    Ok(())
}

/// `create`.
pub(crate) async fn create(settings: &Settings, args: Create) -> Result<Exit> {
    let loaded = stack_file::load(settings, &args.services)?;
    let client = connect(settings)?;
    let options = UpOptions { no_start: true, ..options(&loaded, &args.common, &args.services)? };
    let request = apply_request(&loaded, options)?;
    let images = images(&loaded, &args.common, &args.services)?;
    host_check::check(settings, &client, &loaded, loaded.chosen(&args.services, !args.common.no_deps)?.as_ref())
        .await?;
    if settings.dry_run {
        print_plan(&planned(&client, &request, &images).await?, false)?;
        return Ok(Exit::Done);
    }
    apply(settings, &client, &request, &images).await?;
    let services = loaded.chosen(&args.services, !args.common.no_deps)?;
    let stack = &loaded.spec.name;
    let what = Follow {
        stack,
        services,
        desired: DesiredState::Created,
        timeout: None,
        show_logs: false,
        plan: None,
        since: None,
    };
    follow(&client, settings, &what).await?;
    Ok(Exit::Done)
}

/// `scale`.
pub(crate) async fn scale(settings: &Settings, args: Scale) -> Result<Exit> {
    let stack = stack_file::name_to_change(settings)?;
    let client = connect(settings)?;
    let request = ScaleRequest { services: scales(&args.scale)?, no_deps: args.no_deps, timeout: None };
    let services: BTreeSet<String> = request.services.keys().cloned().collect();
    if needs_file(settings, &client, &stack, &services).await {
        let names: Vec<String> = services.into_iter().collect();
        let common = UpCommon {
            no_deps: args.no_deps,
            no_recreate: !settings.dialect.is_compose(),
            scale: args.scale,
            ..UpCommon::default()
        };
        let loaded = stack_file::load(settings, &names)?;
        super::apply::start_with(settings, &client, &loaded, &names, &common).await?;
        if args.wait {
            let (services, desired) = (Some(names.into_iter().collect()), DesiredState::Ready);
            let what =
                Follow { stack: &stack, services, desired, timeout: None, show_logs: true, plan: None, since: None };
            follow(&client, settings, &what).await?;
        }
        return Ok(Exit::Done);
    }
    let response = client.call(&routes::SCALE_STACK, [&stack], &request).await?;
    response.warnings.iter().for_each(|w| printer::message(&format!("warning: {w}")));
    let desired = if args.wait { DesiredState::Ready } else { DesiredState::Started };
    let what = Follow {
        stack: &stack,
        services: Some(services),
        desired,
        timeout: None,
        show_logs: true,
        plan: None,
        since: Some(response.index),
    };
    follow(&client, settings, &what).await?;
    Ok(Exit::Done)
}

/// Whether `scale` goes by the stack file: for a service that is not deployed yet, and as Compose, which resets dependencies to it.
async fn needs_file(settings: &Settings, client: &Client, stack: &str, services: &BTreeSet<String>) -> bool {
    let view = client.call(&routes::STACK, [stack], &()).await.unwrap_or_default();
    let is_deployed = services.iter().all(|name| view.services.iter().any(|service| service.name == *name));
    (!is_deployed || settings.dialect.is_compose())
        && stack_file::declared(settings).is_some_and(|declared| declared.services.is_superset(services))
}

/// `up`.
pub(crate) async fn up(settings: &Settings, mut args: Up) -> Result<Exit> {
    check(&args)?;
    let settings = &settings.reporting_to_github();
    let loaded = stack_file::load(settings, &args.services)?;
    let client = connect(settings)?;
    args.data.snapshot |= loaded.spec.snapshot_policy().before_up;
    let options =
        UpOptions { no_start: args.no_start, ttl_ms: args.data.ttl, ..options(&loaded, &args.common, &args.services)? };
    let request = apply_request(&loaded, options)?;
    let images = images(&loaded, &args.common, &args.services)?;
    host_check::check(settings, &client, &loaded, loaded.chosen(&args.services, !args.common.no_deps)?.as_ref())
        .await?;
    if settings.dry_run {
        let planned = planned(&client, &request, &images).await?;
        if args.data.from.is_some() {
            data::apply(settings, &client, &request, &args.data).await?;
        } else if args.data.snapshot {
            data::take_snapshot(settings, &client, &request).await?;
        }
        print_plan(&planned, false)?;
        return Ok(Exit::Done);
    }
    let services = loaded.chosen(&args.services, !args.common.no_deps)?;
    let scales = scales(&args.common.scale)?;
    if let Some(from) = &args.exit_code_from
        && !chosen(&loaded.spec, services.as_ref())
            .any(|(name, spec)| name == from && *scales.get(name).unwrap_or(&spec.replicas()) > 0)
    {
        let why = if loaded.spec.services.contains_key(from) { ": it is not among the services to start" } else { "" };
        return Err(Failure::new(Exit::Failed, format!("--exit-code-from: no such service: {from}{why}")).into());
    }
    if settings.dialect.is_compose() {
        as_compose::check_up(&client, &loaded.spec, services.as_ref()).await?;
    }
    // Before anything changes: the stack file may have no rules.
    let watcher = args.watch.then(|| Watcher::new(settings, &client, &loaded, &args.services, true)).transpose()?;
    let attached_only = !args.detach && !args.wait && !args.no_start;
    let before = if attached_only { started_before(&client, &loaded.spec.name).await? } else { BTreeMap::new() };
    let response = apply_with_data(settings, &client, &request, &images, &args.data).await?;
    images.report_stale(settings, &client).await;
    if response.plan.operations.is_empty() && !response.plan.settings.is_empty() {
        response.plan.settings.iter().for_each(|setting| printer::message(&format!("applied: {setting}")));
    } else if response.plan.operations.is_empty() {
        printer::message(&format!("stack {} is up to date: nothing to do", loaded.spec.name));
    } else {
        host_check::print_host_warnings(&client).await;
    }
    let desired = match () {
        () if args.no_start => DesiredState::Created,
        () if args.wait => DesiredState::Ready,
        () => DesiredState::Started,
    };
    let timeout = args.wait_timeout.map(Duration::from_secs);
    let stack = loaded.spec.name.clone();
    let (plan, since) = (Some(&response.plan), Some(response.index));
    // Containers of profiles that are off must not make the command fail.
    let of_file =
        || (!loaded.spec.inactive_services.is_empty()).then(|| loaded.spec.services.keys().cloned().collect());
    let what = Follow {
        stack: &stack,
        services: services.clone().or_else(of_file),
        desired,
        timeout,
        show_logs: true,
        plan,
        since,
    };
    if !attached_only {
        let observed = follow_and_report(&client, settings, &loaded, &what).await?;
        if !args.no_start && !args.common.no_deps {
            warn_of_optional_dependencies(&loaded, services.as_ref(), &observed);
        }
        return Ok(Exit::Done);
    }
    let Some(watcher) = watcher else {
        return attached(settings, &client, &args, &loaded, services, (&before, &response.plan)).await;
    };
    tokio::select! {
        exit = attached(settings, &client, &args, &loaded, services, (&before, &response.plan)) => exit,
        never = watcher.run(false) => match never? {},
    }
}

/// An `up` ends at its first failure. Services that fail within this time get their annotations, too.
const FURTHER_FAILURES_DELAY: Duration = Duration::from_secs(1);

/// Follows an `up`, and says how it has ended: where a copy answers, and on GitHub which services have failed.
pub(super) async fn follow_and_report(
    client: &Client,
    settings: &Settings,
    loaded: &Loaded,
    what: &Follow<'_>,
) -> Result<ObservedStack> {
    let result = follow(client, settings, what).await;
    if loaded.spec.volumes.values().any(|volume| volume.replication().is_some()) {
        let volumes = client.call(&routes::VOLUMES, [], &()).await.unwrap_or_default();
        volumes
            .iter()
            .filter(|it| it.stack == what.stack)
            .for_each(|it| printer::warnings(it.replica_problem.as_slice()));
    }
    if loaded.spec.copy.is_none() && !settings.reports_to_github {
        return result;
    }
    if result.is_err() && settings.reports_to_github {
        tokio::time::sleep(FURTHER_FAILURES_DELAY).await;
    }
    let view = data::find(client, what.stack).await.ok().flatten().unwrap_or_default();
    let failure = result.as_ref().err().and_then(|error| error.downcast_ref::<Failure>());
    if result.is_ok() {
        super::copy::print_addresses(settings, &loaded.spec, &view);
    }
    if settings.reports_to_github {
        let mut failed = failure.map(|failure| failure.services.to_vec()).unwrap_or_default();
        if let Some(failure) = failure.filter(|_| failed.is_empty()) {
            let is_late = |it: &&orch_api::control::ServiceView| {
                it.ready < it.desired && !it.one_shot || failure.service.as_ref() == Some(&it.name)
            };
            failed.extend(view.services.iter().filter(is_late).map(|it| (it.name.clone(), failure.message.clone())));
        }
        for task in
            view.tasks.iter().filter(|task| failure.is_some() && !task.one_off && task.desired == DesiredTask::Running)
        {
            let why = match (task.status.state, task.status.exit_code) {
                (TaskState::Failed, _) => format!("failed: {}", task.status.error),
                (TaskState::Exited | TaskState::Restarting, Some(code @ 1..)) => format!("exited ({code})"),
                _ if task.status.health == orch_spec::assignment::Health::Unhealthy => "is unhealthy".to_owned(),
                _ => continue,
            };
            failed.push((task.service.clone(), format!("container {} {why}", task.container_name)));
        }
        failed.sort_by(|one, other| one.0.cmp(&other.0));
        failed.dedup_by(|one, other| one.0 == other.0);
        for (service, why) in &failed {
            crate::github::annotate(
                loaded.place_of(service),
                &format!("service {service} failed"),
                &format!("service {service}: {why}"),
            );
        }
        crate::github::summarise(&view, &failed);
    }
    result
}

/// Names the dependencies with `required: false` that services have started without.
fn warn_of_optional_dependencies(loaded: &Loaded, services: Option<&BTreeSet<String>>, observed: &ObservedStack) {
    let dependencies = chosen(&loaded.spec, services).flat_map(|(_, service)| &service.depends_on);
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
            warnings.insert(format!("optional dependency \"{name}\" failed to start: container {container} {why}"));
        }
    }
    warnings.iter().for_each(|warning| printer::message(&format!("warning: {warning}")));
}

/// Existing containers before `up` makes changes, with the time of their last start and whether they are running.
async fn started_before(client: &Client, stack: &str) -> Result<BTreeMap<String, (Option<u64>, bool)>> {
    let view = match client.call(&routes::STACK, [stack], &()).await {
        Ok(view) => view,
        Err(ClientError::Refused(detail)) if detail.code == ErrorCode::NotFound => return Ok(BTreeMap::new()),
        Err(error) => return Err(error.into()),
    };
    let run = |task: TaskView| {
        let running = matches!(task.status.state, TaskState::Running | TaskState::Paused);
        (task.status.container, (task.status.started_at, running))
    };
    Ok(view.tasks.into_iter().map(run).collect())
}

fn check(args: &Up) -> Result<(), Failure> {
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

/// Follows the log of a container until it exits and is not restarted by its policy.
const FOLLOW_UNTIL_EXIT: LogQuery =
    LogQuery { follow: true, tail: None, since: None, until: None, until_end: FollowEnd::End, hooks: false };

/// The attached `up`: prints logs until all containers have exited or the user interrupts.
async fn attached(
    settings: &Settings,
    client: &Client,
    args: &Up,
    loaded: &Loaded,
    services: Option<BTreeSet<String>>,
    (before, plan): (&BTreeMap<String, (Option<u64>, bool)>, &PlanView),
) -> Result<Exit> {
    let stack = &loaded.spec.name;
    let style = Style {
        prefix: !args.style.no_log_prefix,
        color: settings.color_stdout && !args.style.no_color,
        timestamps: args.style.timestamps,
    };
    let mut collector = Collector::new(client.clone(), style, true);
    collector.keeps_streams = settings.dialect.keeps_streams();
    let shown = |service: &str| {
        let chosen = if !args.attach.is_empty() {
            args.attach.iter().any(|s| s == service)
        } else if args.services.is_empty() || args.attach_dependencies {
            services.as_ref().is_none_or(|s| s.contains(service))
        } else {
            args.services.iter().any(|s| s == service)
        };
        let silent =
            args.attach.is_empty() && loaded.spec.services.get(service).is_some_and(|spec| spec.attach == Some(false));
        chosen && !silent && !args.no_attach.iter().any(|s| s == service)
    };
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    // As in Compose, Ctrl-C leaves the dependencies of named services running.
    let named = if args.services.is_empty() { services.clone() } else { Some(args.services.iter().cloned().collect()) };
    let is_named = |task: &&&TaskView| named.as_ref().is_none_or(|named| named.contains(&task.service));
    // After an abort, scripts of orch 0.1.0 find all of it stopped.
    let mut stopped = if settings.dialect.is_compose() { &named } else { &services };
    let mut interrupts = 0u32;
    let mut stopping: Option<Exit> = None;
    let mut is_stop_due = false;
    let decides = |service: &String| args.exit_code_from.as_ref() == Some(service);
    let is_removed =
        |observed: &ObservedStack| observed.gone || !observed.tasks.values().any(|t| !t.one_off && decides(&t.service));
    let mut awaits_exit_code = started_services(plan).any(decides);
    let mut observed = ObservedStack::default();
    let mut ended: BTreeSet<String> = BTreeSet::new();
    // Compose's lines for the ends of containers. They follow the last output.
    let mut exits: Vec<String> = Vec::new();
    let mut progress = crate::progress::ProgressWriter::of(settings).beside_logs().of_plan(plan);
    progress.show_begun(plan);
    let mut is_announced = !settings.dialect.is_compose();
    let mut watch = Watch::open(settings, client, stack).await?;
    loop {
        tokio::select! {
            change = watch.next() => {
                let change = change?;
                let removed = matches!(change, StackChange::Removed { .. });
                for step in observed.fold(change) {
                    progress.show(&step);
                }
                if removed {
                    break;
                }
                if !std::mem::replace(&mut is_announced, true) {
                    let tasks = observed.tasks.values().filter(|t| !t.one_off && shown(&t.service));
                    let names: BTreeSet<&str> = tasks.map(short_name).collect();
                    printer::line(&format!("Attaching to {}", Vec::from_iter(names).join(", ")));
                }
                for task in observed.tasks.values().filter(|t| !t.one_off && shown(&t.service)) {
                    // Skip containers that have never started: their logs never end.
                    let Some(started) = task.status.started_at else { continue };
                    let container = &task.status.container;
                    // Print only output since this `up`.
                    let query = match before.get(container) {
                        None => FOLLOW_UNTIL_EXIT,
                        Some((last, running)) if *last == Some(started) && *running => LogQuery { tail: Some(0), ..FOLLOW_UNTIL_EXIT },
                        Some((last, _)) if *last == Some(started) => continue,
                        Some(_) => LogQuery { since: Some(timestamp(Some(started))), ..FOLLOW_UNTIL_EXIT },
                    };
                    let hooks = loaded.spec.services.get(&task.service).is_some_and(|spec| !spec.post_start.is_empty() || !spec.pre_stop.is_empty());
                    collector.add_query(&task.service, task.slot, container, &LogQuery { hooks, ..query });
                }
                let tasks = observed.tasks.values().filter(|t| !t.one_off);
                let tasks = tasks.filter(|t| services.as_ref().is_none_or(|s| s.contains(&t.service)));
                let tasks: Vec<_> = tasks.collect();
                awaits_exit_code |= tasks.iter().any(|t| decides(&t.service));
                if awaits_exit_code && stopping.is_none() && is_removed(&observed) && !watch.has_next() {
                    break;
                }
                if tasks.is_empty() {
                    printer::message(&format!("stack {stack} has no containers to run"));
                    break;
                }
                let counts = |task: &TaskView| is_own_run(task, &observed, plan, before.contains_key(&task.status.container));
                for task in tasks.iter().filter(|t| has_finished(t) && ended.insert(t.id.clone())) {
                    if settings.dialect.is_compose() && shown(&task.service) && let Some(code) = task.status.exit_code {
                        exits.push(format!("{} exited with code {code}", short_name(task)));
                    }
                    let is_awaited = observed.services.get(&task.service).is_some_and(|service| service.one_shot);
                    if stopping.is_none() && counts(task) && let Some(exit) = exit_of_all(settings, args, task, is_awaited) {
                        (stopping, is_stop_due) = (Some(exit), true);
                    }
                }
                if is_stop_due {
                    // Their nodes may be starting them already, so that they would still run when this command has ended.
                    if interrupts == 0 && tasks.iter().any(|task| is_about_to_start(task)) {
                        continue;
                    }
                    is_stop_due = false;
                    // Compose also names those that have exited by themselves.
                    for task in tasks.iter().filter(|t| settings.dialect.is_compose() && t.status.state == TaskState::Exited) {
                        let resource = format!("container {}", task.container_name);
                        progress.show(&Step { resource, word: "Stopped".to_owned(), settled: true, failed: false, ..Step::default() });
                    }
                    stop_all(client, stack, stopped, args.common.timeout).await?;
                    // The states from before the stop do not tell when it is complete.
                    watch = Watch::open(settings, client, stack).await?;
                    continue;
                }
                let awaited = if stopping.is_some() { stopped } else { &named };
                let mut awaited = tasks.iter().filter(|t| awaited.as_ref().is_none_or(|names| names.contains(&t.service)));
                // A watched container is started again when its files change.
                if awaited.all(|t| has_finished(t) || stopping.is_some() && t.status.state == TaskState::Created) && (!args.watch || stopping.is_some()) {
                    // The service that decides was stopped, or has never run. It does not count as a success then.
                    let deciding = tasks.iter().filter(is_named).filter(|t| decides(&t.service) && counts(t));
                    if interrupts == 0 && let Some(code) = deciding.filter_map(|t| t.status.exit_code).find(|code| *code != 0) {
                        stopping = Some(Exit::Code(code));
                    }
                    let failed = tasks.iter().find(|t| t.status.state == TaskState::Failed || !t.blocked.is_empty());
                    if stopping.is_none() && let Some(task) = failed {
                        collector.finish().await;
                        let why = if task.blocked.is_empty() { &task.status.error } else { &task.blocked };
                        let exit = task.status.error_code.map_or(Exit::Failed, Exit::Code);
                        return Err(Failure::new(exit, format!("container {}: {why}", task.container_name)).into());
                    }
                    break;
                }
            }
            () = collector.print_next() => {}
            _ = interrupt.recv() => {
                interrupts += 1;
                stopped = &named;
                interrupted(client, stack, stopped, interrupts, args.common.timeout).await?;
                stopping = Some(Exit::Code(130));
            }
            _ = terminate.recv() => {
                interrupts += 1;
                stopped = &named;
                interrupted(client, stack, stopped, interrupts, args.common.timeout).await?;
                stopping = Some(Exit::Code(143));
            }
        }
    }
    // Dependencies that go on running have logs without an end.
    match observed.tasks.values().all(|task| task.one_off || has_finished(task)) {
        true => collector.drain().await,
        false => collector.finish().await,
    }
    exits.iter().for_each(|line| printer::line(line));
    progress.finish();
    match (stopping, &args.exit_code_from) {
        (None, Some(service)) if awaits_exit_code && is_removed(&observed) => {
            Err(Failure::new(Exit::Failed, format!("service {service} was removed before its exit code was known"))
                .into())
        }
        _ => Ok(stopping.unwrap_or(Exit::Done)),
    }
}

/// Whether the exit of a task is a result of this `up`. Containers that it replaces, orphans and other runs of jobs give none.
fn is_own_run(task: &TaskView, observed: &ObservedStack, plan: &PlanView, existed: bool) -> bool {
    let service = observed.services.get(&task.service);
    let run = service.and_then(|service| service.job.as_ref()?.run.as_ref());
    let is_other = run.is_some_and(|run| run.job != task.service) || service.is_some_and(|service| service.orphan);
    let is_replaced = existed
        && task.desired != DesiredTask::Running
        && plan.operations.iter().any(|op| op.service == task.service && matches!(&*op.action, "recreate" | "remove"));
    !is_other && !is_replaced
}

/// Whether a task waits for nothing but its own node.
fn is_about_to_start(task: &TaskView) -> bool {
    task.desired == DesiredTask::Running
        && (TaskState::Assigned..TaskState::Starting).contains(&task.status.state)
        && task.waiting_on.is_empty()
        && task.blocked.is_empty()
        && task.status.note.is_empty()
}

/// The name of a container without that of its stack.
fn short_name(task: &TaskView) -> &str {
    let name = &task.container_name;
    name.strip_prefix(task.stack.as_str()).and_then(|rest| rest.strip_prefix('-')).unwrap_or(name)
}

/// The exit code of `up` if the exit of this task stops all others. `is_awaited`: another service waits for it to complete.
fn exit_of_all(settings: &Settings, args: &Up, task: &TaskView, is_awaited: bool) -> Option<Exit> {
    let code = task.status.exit_code.or(task.status.error_code).unwrap_or(1);
    let stops_all = match &args.exit_code_from {
        Some(from) if task.service == *from => true,
        // It has not crashed: an update replaces it.
        Some(_) if task.desired == DesiredTask::Removed => false,
        Some(_) => code != 0 || settings.dialect.is_compose() && !is_awaited,
        None => args.abort_on_container_exit || (args.abort_on_container_failure && code != 0),
    };
    stops_all.then_some(Exit::Code(code))
}

async fn interrupted(
    client: &Client,
    stack: &str,
    services: &Option<BTreeSet<String>>,
    times: u32,
    timeout: Option<i64>,
) -> Result<()> {
    if times == 1 {
        printer::message("stopping; press Ctrl-C again to kill");
        return stop_all(client, stack, services, timeout).await;
    }
    act_all(client, stack, services, Action::Kill, None).await
}

async fn stop_all(
    client: &Client,
    stack: &str,
    services: &Option<BTreeSet<String>>,
    timeout: Option<i64>,
) -> Result<()> {
    act_all(client, stack, services, Action::Stop, timeout).await
}

async fn act_all(
    client: &Client,
    stack: &str,
    services: &Option<BTreeSet<String>>,
    action: Action,
    timeout: Option<i64>,
) -> Result<()> {
    let request = ActRequest {
        services: services.iter().flatten().cloned().collect(),
        tasks: Vec::new(),
        action,
        timeout,
        signal: None,
        no_deps: false,
        remove_volumes: false,
        stop: false,
        implicit: false,
    };
    client.call(&routes::ACT_ON_STACK, [stack], &request).await?;
    Ok(())
}
