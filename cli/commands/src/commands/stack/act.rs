//! Commands that act on existing containers: start, stop, restart, kill, pause, unpause, rm, wait.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use orch_api::client::Client;
use orch_api::control::{ActRequest, Action, StackView};
use orch_api::node::WaitQuery;
use orch_api::routes;
use orch_spec::assignment::TaskState;

use super::follow::{Follow, follow};
use super::{as_compose, scope};
use crate::args::{Kill, Restart, Rm, Services, Start, Stop, Wait};
use crate::commands::compose_project;
use crate::connect::connect;
use crate::exit::{Exit, Failure};
use crate::progress::DesiredState;
use crate::settings::Settings;
use crate::terminal::confirmed;
use crate::{printer, stack_file};

fn request(action: Action, services: &[String]) -> ActRequest {
    ActRequest {
        services: services.to_vec(),
        tasks: Vec::new(),
        action,
        timeout: None,
        signal: None,
        no_deps: false,
        remove_volumes: false,
        stop: false,
        implicit: false,
    }
}

fn followed(services: &[String]) -> Option<BTreeSet<String>> {
    (!services.is_empty()).then(|| services.iter().cloned().collect())
}

async fn act(
    client: &Client,
    settings: &Settings,
    stack: &str,
    request: &ActRequest,
) -> Result<Option<orch_api::control::PlanView>> {
    compose_project::refuse_while_served(client, stack).await?;
    if settings.dry_run {
        printer::message(&format!("would {:?} the services of stack {stack}", request.action).to_lowercase());
        return Ok(None);
    }
    let response = client.call(&routes::ACT_ON_STACK, [stack], request).await?;
    response.warnings.iter().for_each(|w| printer::message(&format!("warning: {w}")));
    Ok(Some(response.plan))
}

async fn act_and_follow(
    settings: &Settings,
    request: ActRequest,
    desired: DesiredState,
    timeout: Option<u64>,
) -> Result<Exit> {
    let stack = stack_file::name_to_change(settings)?;
    let client = connect(settings)?;
    if let Some(plan) = act(&client, settings, &stack, &request).await? {
        let mut services = followed(&request.services);
        // Dependencies that are started, and dependents that are restarted.
        if let Some(services) = services.as_mut().filter(|_| matches!(request.action, Action::Start | Action::Restart))
        {
            services.extend(
                plan.operations.iter().map(|operation| operation.service.clone()).filter(|name| !name.is_empty()),
            );
        }
        let timeout = timeout.map(Duration::from_secs);
        let plan = Some(&plan).filter(|_| request.action == Action::Restart);
        follow(
            &client,
            settings,
            &Follow { stack: &stack, services, desired, timeout, show_logs: true, plan, since: None },
        )
        .await?;
    }
    Ok(Exit::Done)
}

/// `start`.
pub(crate) async fn start(settings: &Settings, mut args: Start) -> Result<Exit> {
    let implicit = args.services.is_empty();
    let Some(services) = scope::names(settings, args.services).await? else { return Ok(Exit::Done) };
    args.services = services;
    let desired = if args.wait { DesiredState::Ready } else { DesiredState::Started };
    let request = ActRequest { implicit, ..request(Action::Start, &args.services) };
    act_and_follow(settings, request, desired, args.wait_timeout).await
}

/// `stop`.
pub(crate) async fn stop(settings: &Settings, mut args: Stop) -> Result<Exit> {
    let Some(services) = scope::names(settings, args.services).await? else { return Ok(Exit::Done) };
    args.services = services;
    let request = ActRequest { timeout: args.timeout, ..request(Action::Stop, &args.services) };
    act_and_follow(settings, request, DesiredState::Stopped, None).await
}

/// `restart`.
pub(crate) async fn restart(settings: &Settings, mut args: Restart) -> Result<Exit> {
    let Some(services) = scope::names(settings, args.services).await? else { return Ok(Exit::Done) };
    args.services = services;
    let request =
        ActRequest { timeout: args.timeout, no_deps: args.no_deps, ..request(Action::Restart, &args.services) };
    let desired = if args.wait { DesiredState::Ready } else { DesiredState::Started };
    act_and_follow(settings, request, desired, args.wait_timeout).await
}

/// `kill`.
pub(crate) async fn kill(settings: &Settings, mut args: Kill) -> Result<Exit> {
    let remove_orphans = args.remove_orphans;
    let exit = match scope::names(settings, std::mem::take(&mut args.services)).await? {
        Some(services) => send(settings, Kill { services, ..args }).await?,
        None => Exit::Done,
    };
    if remove_orphans {
        let stack = stack_file::name_to_change(settings)?;
        let client = connect(settings)?;
        let view = client.call(&routes::STACK, [&stack], &()).await?;
        let declared = stack_file::declared(settings).filter(|declared| !declared.services.is_empty());
        let orphans: Vec<String> = view
            .services
            .into_iter()
            .filter(|s| s.orphan || scope::is_orphan(s, declared.as_ref()))
            .map(|s| s.name)
            .collect();
        if !orphans.is_empty() {
            let request = ActRequest { stop: true, ..request(Action::Remove, &orphans) };
            return act_and_follow(settings, request, DesiredState::Removed, None).await;
        }
    }
    Ok(exit)
}

/// SIGKILL stops the service; any other signal is only delivered.
async fn send(settings: &Settings, args: Kill) -> Result<Exit> {
    if orch_spec::signal::is_kill(&args.signal) {
        let request = ActRequest { signal: Some(args.signal), ..request(Action::Kill, &args.services) };
        return act_and_follow(settings, request, DesiredState::Stopped, None).await;
    }
    let stack = stack_file::name_to_change(settings)?;
    let client = connect(settings)?;
    for task in running(&client, &stack, &args.services).await? {
        if settings.dry_run {
            printer::message(&format!("would send {} to container {}", args.signal, task.container_name));
            continue;
        }
        let body = orch_api::node::StopRequest { timeout: None, signal: Some(args.signal.clone()) };
        client.call(&routes::KILL_CONTAINER, [&task.status.container], &body).await?;
        printer::message(&format!("container {}  Sent {}", task.container_name, args.signal));
    }
    Ok(Exit::Done)
}

/// Running tasks of these services.
pub(crate) async fn running(
    client: &Client,
    stack: &str,
    services: &[String],
) -> Result<Vec<orch_api::control::TaskView>> {
    let view = client.call(&routes::STACK, [stack], &()).await?;
    check_services(&view, services)?;
    Ok(view
        .tasks
        .into_iter()
        .filter(|t| services.is_empty() || services.contains(&t.service))
        .filter(|t| matches!(t.status.state, TaskState::Running | TaskState::Paused))
        .collect())
}

/// Tasks of a service that have a container, running ones first, without those of `run`.
pub(crate) async fn with_container(
    client: &Client,
    stack: &str,
    service: &str,
) -> Result<Vec<orch_api::control::TaskView>> {
    let view = client.call(&routes::STACK, [stack], &()).await?;
    check_services(&view, &[service.to_owned()])?;
    let has = |t: &orch_api::control::TaskView| t.service == service && !t.one_off && !t.status.container.is_empty();
    let mut tasks: Vec<_> = view.tasks.into_iter().filter(has).collect();
    tasks.sort_by_key(|t| (!matches!(t.status.state, TaskState::Running | TaskState::Paused), t.slot));
    Ok(tasks)
}

/// Rejects services that the stack does not have.
pub(crate) fn check_services(view: &StackView, services: &[String]) -> Result<(), Failure> {
    for service in services {
        // A service that only `run` has used has tasks, but no record.
        if !view.services.iter().any(|s| s.name == *service) && !view.tasks.iter().any(|t| t.service == *service) {
            let names: Vec<&str> = view.services.iter().map(|s| s.name.as_str()).collect();
            return Err(Failure::new(Exit::Failed, format!("no such service: {service}")).hint(format!(
                "services of stack {}: {}",
                view.name,
                names.join(", ")
            )));
        }
    }
    Ok(())
}

/// `pause` and `unpause`.
pub(crate) async fn pause(settings: &Settings, mut args: Services, pause: bool) -> Result<Exit> {
    let Some(services) = scope::names(settings, args.services).await? else { return Ok(Exit::Done) };
    args.services = services;
    let stack = stack_file::name_to_change(settings)?;
    let client = connect(settings)?;
    if settings.dialect.is_compose()
        && !as_compose::has_work_to_pause(&client, &stack, &mut args.services, pause).await?
    {
        return Ok(Exit::Done);
    }
    let action = if pause { Action::Pause } else { Action::Unpause };
    let request = request(action, &args.services);
    if act(&client, settings, &stack, &request).await?.is_some() {
        // Both states count as started, so wait for the state itself.
        let target = if pause { TaskState::Paused } else { TaskState::Running };
        let other = if pause { TaskState::Running } else { TaskState::Paused };
        let deadline = tokio::time::Instant::now() + Duration::from_secs(30);
        loop {
            let view = client.call(&routes::STACK, [&stack], &()).await?;
            let tasks: Vec<_> = view
                .tasks
                .iter()
                .filter(|t| !t.one_off && (args.services.is_empty() || args.services.contains(&t.service)))
                .collect();
            if !tasks.iter().any(|t| t.status.state == other) {
                for task in tasks.iter().filter(|t| t.status.state == target) {
                    let word = if pause { "Paused" } else { "Unpaused" };
                    printer::message(
                        &settings.dialect.progress_line(&format!("container {}", task.container_name), word),
                    );
                }
                break;
            }
            if tokio::time::Instant::now() > deadline {
                let verb = if pause { "pause" } else { "unpause" };
                let message = format!("timed out after 30 s waiting for containers to {verb}");
                return Err(Failure::new(Exit::Deadline, message).into());
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
    Ok(Exit::Done)
}

/// `rm`.
pub(crate) async fn remove(settings: &Settings, mut args: Rm) -> Result<Exit> {
    if args.volumes
        && let Some(declared) = stack_file::declared(settings)
    {
        declared.check_volumes(settings)?;
    }
    let Some(services) = scope::names(settings, args.services).await? else { return Ok(Exit::Done) };
    args.services = services;
    let stack = stack_file::name_to_change(settings)?;
    let client = connect(settings)?;
    let view = client.call(&routes::STACK, [&stack], &()).await?;
    check_services(&view, &args.services)?;
    let chosen: Vec<_> = view
        .tasks
        .iter()
        .filter(|t| !t.one_off && (args.services.is_empty() || args.services.contains(&t.service)))
        .filter(|t| args.stop || !matches!(t.status.state, TaskState::Running | TaskState::Paused))
        .collect();
    if chosen.is_empty() {
        printer::message("no stopped containers");
        return Ok(Exit::Done);
    }
    let names: Vec<&str> = chosen.iter().map(|t| t.container_name.as_str()).collect();
    if !args.force && !settings.dry_run && !confirmed(settings.dialect, &format!("Remove {}?", names.join(", "))) {
        return printer::declined(settings.dialect, "answer y, or use `rm -f`");
    }
    let request =
        ActRequest { stop: args.stop, remove_volumes: args.volumes, ..request(Action::Remove, &args.services) };
    if act(&client, settings, &stack, &request).await?.is_some() {
        let services = followed(&args.services);
        let desired = DesiredState::Removed;
        follow(
            &client,
            settings,
            &Follow { stack: &stack, services, desired, timeout: None, show_logs: false, plan: None, since: None },
        )
        .await?;
    }
    Ok(Exit::Done)
}

/// `wait`.
pub(crate) async fn wait(settings: &Settings, args: Wait) -> Result<Exit> {
    let stack = stack_file::name_to_change(settings)?;
    let client = connect(settings)?;
    let view = client.call(&routes::STACK, [&stack], &()).await?;
    check_services(&view, &args.services)?;
    let mut code = 0;
    for task in view.tasks.iter().filter(|t| args.services.contains(&t.service) && !t.status.container.is_empty()) {
        code = client.call(&routes::WAIT_FOR_CONTAINER, [&task.status.container], &WaitQuery::default()).await?;
        printer::line(&format!("container {} exited with status code {code}", task.container_name));
    }
    if args.down_project {
        let down =
            crate::args::Down { volumes: false, rmi: None, remove_orphans: None, timeout: None, services: Vec::new() };
        super::down::run(settings, down).await?;
    }
    Ok(Exit::Code(code))
}
