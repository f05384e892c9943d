//! `up`, `create`, `plan` and `scale`.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use orch_api::client::{Client, ClientError};
use orch_api::control::{ApplyRequest, ApplyResponse, Goal, PlanView, ScaleRequest, UpOptions};
use orch_api::error::ErrorCode;
use orch_api::query::ClusterEventQuery;
use orch_api::release::{ReleaseOriginView, ReleaseState, ReleaseView};
use orch_api::routes;
use orch_console::args::{Create, Plan, Scale, Up, UpCommon};
use orch_console::connect::connect;
use orch_console::exit::{Exit, Failure};
use orch_console::printer;
use orch_console::settings::Settings;
use orch_spec::model::DependencyCondition;
use orch_spec::task::{DesiredTask, Health, TaskState};

use super::act::start_goal;
use super::apply::{apply, apply_request, apply_with_data, images, options, scales};
use super::follow::{Follow, follow};
use super::watch::Watcher;
use super::{as_compose, attached, data, host_check, local_files, way_back};
use crate::commands::transfer::provision::Images;
use crate::commands::transfer::pull::chosen;
use crate::progress::ObservedStack;
use crate::stack_file::{self, Loaded, outline};

/// Gets the plan without changing anything.
pub(super) async fn planned(client: &Client, request: &ApplyRequest, images: &Images<'_>) -> Result<ApplyResponse> {
    client.check_volumes_for_released_agent(&request.spec, &request.options).await?;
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
    images.check_plan(&response.plan).map_err(ClientError::Refused)?;
    images.name_builds(&mut response.plan);
    printer::warnings(&response.warnings);
    Ok(response)
}

/// `plan`.
pub async fn plan(settings: &Settings, args: Plan) -> Result<Exit> {
    let settings = &Settings { dry_run: true, ..settings.clone() };
    let (loaded, client) = local_files::load(settings, &args.services).await?;
    let request = apply_request(&loaded, options(&loaded, &args.common, &args.services)?, Goal::Started)?;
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
pub async fn create(settings: &Settings, args: Create) -> Result<Exit> {
    let (loaded, client) = local_files::load(settings, &args.services).await?;
    let options = UpOptions { no_start: true, ..options(&loaded, &args.common, &args.services)? };
    let request = apply_request(&loaded, options, Goal::Created)?;
    let images = images(&loaded, &args.common, &args.services)?;
    let services = loaded.chosen(&args.services, !args.common.no_deps)?;
    host_check::check(settings, &client, &loaded, services.as_ref()).await?;
    if settings.dry_run {
        print_plan(&planned(&client, &request, &images).await?, false)?;
        return Ok(Exit::Done);
    }
    let applied = apply(settings, &client, &request, &images).await?;
    follow(&client, settings, &Follow::new(&loaded.spec.name, services, Goal::Created, applied)).await?;
    Ok(Exit::Done)
}

/// `scale`.
pub async fn scale(settings: &Settings, args: Scale) -> Result<Exit> {
    let stack = stack_file::name_to_change(settings)?;
    let client = connect(settings)?;
    let goal = start_goal(args.wait);
    let request =
        ScaleRequest { services: scales(&args.scale)?, no_deps: args.no_deps, timeout: None, goal: Some(goal.clone()) };
    let services: BTreeSet<String> = request.services.keys().cloned().collect();
    if needs_file(settings, &client, &stack, &services).await {
        let names: Vec<String> = services.into_iter().collect();
        let common = UpCommon {
            no_deps: args.no_deps,
            no_recreate: !settings.dialect.is_compose(),
            scale: args.scale,
            ..UpCommon::default()
        };
        let (loaded, _) = local_files::load(settings, &names).await?;
        super::apply::start_with(settings, &client, &loaded, &names, &common).await?;
        if args.wait {
            follow(&client, settings, &Follow::since(&stack, names.into_iter().collect(), 0)).await?;
        }
        return Ok(Exit::Done);
    }
    let response = client.call(&routes::SCALE_STACK, [&stack], &request).await?;
    printer::warnings(&response.warnings);
    follow(&client, settings, &Follow::new(&stack, Some(services), goal, response)).await?;
    Ok(Exit::Done)
}

/// Whether `scale` goes by the stack file: for a service that is not deployed yet, and as Compose, which resets dependencies to it.
async fn needs_file(settings: &Settings, client: &Client, stack: &str, services: &BTreeSet<String>) -> bool {
    let view = client.call(&routes::STACK, [stack], &()).await.unwrap_or_default();
    let is_deployed = services.iter().all(|name| view.services.iter().any(|service| service.name == *name));
    (!is_deployed || settings.dialect.is_compose())
        && outline::of(settings).is_some_and(|file| services.iter().all(|name| file.services.contains_key(name)))
}

/// `up`.
pub async fn up(settings: &Settings, mut args: Up) -> Result<Exit> {
    args.wait |= args.rollback;
    check(&args)?;
    let settings = &settings.reporting_to_github();
    let (loaded, client) = local_files::load(settings, &args.services).await?;
    if args.rollback {
        // An agent of an older version would ignore the option.
        let answer =
            client.call(&routes::RELEASES, [&loaded.spec.name], &()).await.map_err(way_back::explain_old_agent);
        answer
            .err()
            .filter(|it| !matches!(it, ClientError::Refused(it) if it.code == ErrorCode::NotFound))
            .map_or(Ok(()), Err)?;
    }
    let options = UpOptions {
        no_start: args.no_start,
        ttl_ms: args.data.ttl,
        snapshot: args.data.snapshot,
        rollback: args.rollback,
        ready_within_ms: args.wait_timeout.filter(|_| args.rollback).map(|seconds| seconds.saturating_mul(1000)),
        ..options(&loaded, &args.common, &args.services)?
    };
    args.data.snapshot |= loaded.spec.snapshot_policy().before_up;
    let is_attached = !args.detach && !args.wait && !args.no_start;
    let goal = match () {
        () if args.no_start => Goal::Created,
        () if is_attached => attached::goal(settings, &args),
        () => start_goal(args.wait),
    };
    let request = apply_request(&loaded, options, goal.clone())?;
    let images = images(&loaded, &args.common, &args.services)?;
    host_check::check(settings, &client, &loaded, loaded.chosen(&args.services, !args.common.no_deps)?.as_ref())
        .await?;
    if settings.dry_run {
        let planned = planned(&client, &request, &images).await?;
        if args.data.from.is_some() {
            drop(data::apply(settings, &client, &request, &args.data).await?);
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
    let before = if is_attached { Some(attached::Before::of(&client, &loaded.spec.name).await?) } else { None };
    let response = apply_with_data(settings, &client, &request, &images, &args.data).await?;
    images.report_stale(settings, &client).await;
    if response.plan.operations.is_empty() && !response.plan.settings.is_empty() {
        response.plan.settings.iter().for_each(|setting| printer::message(&format!("applied: {setting}")));
    } else if response.plan.operations.is_empty() && !response.lacks_plan {
        printer::message(&format!("stack {} is up to date: nothing to do", loaded.spec.name));
    } else {
        host_check::print_host_warnings(&client).await;
    }
    // Containers of profiles that are off are not this command's.
    let started = services.clone().unwrap_or_else(|| loaded.spec.services.keys().cloned().collect());
    let shown = Some(started.clone()).filter(|_| services.is_some() || !loaded.spec.inactive_services.is_empty());
    let what = Follow::new(&loaded.spec.name, shown, goal, response).within(args.wait_timeout).showing_plan();
    let Some(before) = before else {
        let observed = match follow_and_report(&client, settings, &loaded, &what).await {
            Err(error) if args.rollback => return await_rollback(&client, settings, &what, error).await,
            observed => observed?,
        };
        if !args.no_start && !args.common.no_deps {
            warn_of_optional_dependencies(&loaded, services.as_ref(), &observed);
        }
        return Ok(Exit::Done);
    };
    let attached = attached::run(settings, &client, (&args, &loaded), &started, (before, what));
    let Some(watcher) = watcher else { return attached.await };
    tokio::select! {
        exit = attached => exit,
        never = watcher.run(false) => match never? {},
    }
}

/// How long after its client's timeout a release may get its own, and how often that is checked.
const DEADLINE_LAG: Duration = Duration::from_secs(5);
const DEADLINE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Reports the failure of `up --rollback`, and follows the rollback that the leader begins.
async fn await_rollback(
    client: &Client,
    settings: &Settings,
    failed: &Follow,
    mut error: anyhow::Error,
) -> Result<Exit> {
    let (stack, index, begun) = (&failed.expected.stack, failed.expected.applied.index, std::time::Instant::now());
    let is_open = |it: &ReleaseView| it.index <= index && it.result == ReleaseState::Deploying;
    let mut releases = way_back::releases(client, stack).await.releases;
    while releases.first().is_some_and(is_open) && begun.elapsed() < DEADLINE_LAG {
        tokio::time::sleep(DEADLINE_POLL_INTERVAL).await;
        releases = way_back::releases(client, stack).await.releases;
    }
    let (Some(back), Some(own)) =
        (releases.first().filter(|it| it.index >= index && it.origin == ReleaseOriginView::Rollback), releases.get(1))
    else {
        printer::message(
            "warning: nothing is rolled back; `orch release ls` shows the releases, `orch events` the reason",
        );
        return Err(error);
    };
    if let Some(failure) = error.downcast_mut::<Failure>() {
        failure.hint.clear();
        // Its request may have been superseded by the rollback.
        if let Some(why) = own.error.as_ref().filter(|_| failure.exit != Exit::Deadline) {
            failure.message.clone_from(why);
        }
    }
    let exit = settings.report(&error);
    let target = back.returns_to.map_or("the last ready release".to_owned(), |number| format!("release {number}"));
    printer::message(&format!("release {} has failed: rolling back to {target}", own.number));
    printer::warnings(&warnings_of(client, stack, back.index).await?);
    let applied = ApplyResponse { index: back.index, ..ApplyResponse::default() };
    follow(client, settings, &Follow { timeout: failed.timeout, ..Follow::new(stack, None, Goal::Ready, applied) })
        .await?;
    let undo =
        own.snapshot.as_ref().map(|_| "; `orch undo` returns to the data from before this attempt").unwrap_or_default();
    printer::message(&format!("stack {stack} is back at {target}{undo}"));
    Ok(exit)
}

/// The warnings of a change that the leader has made by itself. They are events of its log entry.
async fn warnings_of(client: &Client, stack: &str, index: u64) -> Result<Vec<String>> {
    let query = ClusterEventQuery { since_index: Some(index - 1), follow: false, stack: Some(stack.to_owned()) };
    let (mut events, mut warnings) = (client.call(&routes::EVENTS, [], &query).await?, Vec::new());
    while let Some(mut event) = events.next().await? {
        warnings
            .extend(event.attributes.remove("message").filter(|_| event.action == "warning" && event.index == index));
    }
    Ok(warnings)
}

/// An `up` ends at its first failure. Services that fail within this time get their annotations, too.
const FURTHER_FAILURES_DELAY: Duration = Duration::from_secs(1);

/// Follows an `up`, and says how it has ended: where a copy answers, and on GitHub which services have failed.
pub(super) async fn follow_and_report(
    client: &Client,
    settings: &Settings,
    loaded: &Loaded,
    what: &Follow,
) -> Result<ObservedStack> {
    let result = follow(client, settings, what).await;
    if loaded.spec.volumes.values().any(|volume| volume.replication().is_some()) {
        let volumes = client.call(&routes::VOLUMES, [], &()).await.unwrap_or_default();
        volumes
            .iter()
            .filter(|it| it.stack == loaded.spec.name)
            .for_each(|it| printer::warnings(it.replica_problem.as_slice()));
    }
    if loaded.spec.copy.is_none() && !settings.reports_to_github {
        return result;
    }
    if result.is_err() && settings.reports_to_github {
        tokio::time::sleep(FURTHER_FAILURES_DELAY).await;
    }
    let view = data::find(client, &loaded.spec.name).await.ok().flatten().unwrap_or_default();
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
                _ if task.status.health == orch_spec::task::Health::Unhealthy => "is unhealthy".to_owned(),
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
