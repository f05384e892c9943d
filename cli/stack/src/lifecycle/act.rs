//! Commands that act on existing containers: start, stop, restart, kill, pause, unpause, rm, wait.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::Result;
use orch_api::client::Client;
use orch_api::control::{PlanView, TaskView};
use orch_api::node::WaitQuery;
use orch_api::routes;
use orch_console::args::{self, Kill, Restart, Rm, Start, Stop, Wait};
use orch_console::connect::connect;
use orch_console::exit::{Exit, Failure};
use orch_console::printer;
use orch_console::settings::{Progress, Settings};
use orch_console::terminal::confirmed;
use orch_notice as notice;
use orch_spec::request::{ActOptions, Action, Change, Effect, Goal, Selection, Services};
use orch_spec::task::TaskState;

use super::edits;
use crate::compose::differences::Comparison;
use crate::compose::start_order::StartOrder;
use crate::compose::{as_compose, compose_project};
use crate::follow::{Follow, change, follow};
use crate::project::names::{self, Takes};
use crate::project::stack_file;
use crate::project::stack_file::outline;

/// How long a pause may take, seconds. A node may be unable to freeze a process.
const PAUSE_TIMEOUT_S: u64 = 30;
/// How often a `start` that goes by the file looks at the dependencies. Compose looks every 500 ms.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// An action on what a user has selected of the current stack.
struct Act<'a> {
    settings: &'a Settings,
    client: Client,
    stack: String,
    action: Action,
    change: Change,
}

impl<'a> Act<'a> {
    async fn new(settings: &'a Settings, services: Services, action: Action, options: ActOptions) -> Result<Self> {
        let (stack, selection) = outline::select(settings, services, options.remove_volumes)?;
        let client = connect(settings)?;
        compose_project::refuse_while_served(&client, &stack).await?;
        Ok(Self { settings, client, stack, action, change: Change::new(selection, Effect::Act(action, options)) })
    }

    /// Carries out the action, or prints its plan. `timeout` is in seconds.
    async fn run(self, goal: Goal, timeout: Option<u64>) -> Result<Exit> {
        let Self { settings, client, stack, action, change } = self;
        let comparison = Comparison::of_change(settings, &client, &stack, &change).await;
        if settings.dry_run {
            let plan = change::send(&client, &stack, change, None).await?.applied.plan;
            comparison.note_action(action, &plan);
            print_plan(settings, &stack, action, &plan);
            return Ok(Exit::Done);
        }
        if let (Some(what), _) = change::make(&client, &stack, change, goal).await? {
            comparison.note_action(action, &what.expected.applied.plan);
            let what = Follow { shows_plan: action == Action::Restart, ..what.within(timeout) };
            follow(&client, settings, &what).await?;
            if what.expected.goal == Goal::Ready && settings.dialect.is_compose() {
                let started = what.expected.applied.plan.operations.iter().map(|it| it.service.clone());
                as_compose::check_exits(&client, &stack, &started.collect()).await?;
            }
        }
        Ok(Exit::Done)
    }
}

/// `--dry-run`.
fn print_plan(settings: &Settings, stack: &str, action: Action, plan: &PlanView) {
    crate::progress::report_planned(settings, plan);
    for operation in &plan.operations {
        printer::message(&format!("would {operation}"));
    }
    if plan.operations.is_empty() {
        printer::message(&format!("would {action:?} no container of stack {stack}").to_lowercase());
    }
}

/// The goal of a start, with or without `--wait`.
pub(crate) fn start_goal(wait: bool) -> Goal {
    if wait { Goal::Ready } else { Goal::Started }
}

/// `start`.
pub async fn start(settings: &Settings, args: Start) -> Result<Exit> {
    let act = Act::new(settings, Services::of(&args.services), Action::Start, ActOptions::default()).await?;
    check_startable(&act, &args.services).await?;
    edits::warn(settings, &act.client, &act.stack, &args.services).await;
    // The planner refuses a stack that does not exist.
    if let Some(order) = StartOrder::of(settings, &args.services)
        && let Ok(view) = act.client.call(&routes::STACK, [&act.stack], &()).await
    {
        order.check_containers(&view)?;
        if !order.is_deployed(&act.client, &view).await {
            return start_in_steps(&act, &order, order.to_start(&view), &args).await;
        }
    }
    act.run(start_goal(args.wait), args.wait_timeout).await
}

/// Starts each service when the conditions of the file hold.
async fn start_in_steps(act: &Act<'_>, order: &StartOrder, services: BTreeSet<String>, args: &Start) -> Result<Exit> {
    let Act { settings, client, stack, .. } = act;
    let start_of = |services| {
        let selection = Selection { services: Services::Named(services), ..act.change.selection.clone() };
        Change::new(selection, Effect::Act(Action::Start, ActOptions { no_deps: true, ..ActOptions::default() }))
    };
    let comparison = Comparison::of_change(settings, client, stack, &act.change).await;
    let plan = client.plan_change(stack, &start_of(services.clone())).await?.applied.plan;
    comparison.note_action(Action::Start, &plan);
    if settings.dry_run {
        print_plan(settings, stack, Action::Start, &plan);
        return Ok(Exit::Done);
    }
    cancel_waiting_starts(act, &services).await?;
    let begin = Instant::now();
    let seconds_left = || args.wait_timeout.map(|limit| limit.saturating_sub(begin.elapsed().as_secs()));
    let mut waiting = services;
    while !waiting.is_empty() {
        let ready = order.ready(&client.call(&routes::STACK, [stack], &()).await?, &waiting)?;
        if ready.is_empty() {
            if seconds_left() == Some(0) {
                let names = Vec::from_iter(waiting).join(", ");
                return Err(
                    Failure::new(Exit::Deadline, format!("timeout waiting for the dependencies of {names}")).into()
                );
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        }
        waiting.retain(|name| !ready.contains(name));
        if let (Some(what), _) = change::make(client, stack, start_of(ready), Goal::Started).await? {
            follow(client, settings, &what.within(seconds_left())).await?;
        }
    }
    if args.wait {
        let view = client.call(&routes::STACK, [stack], &()).await?;
        let mut serving = &order.to_start(&view) - &order.awaited();
        serving.retain(|name| view.tasks.iter().any(|task| task.service == *name));
        follow(client, settings, &Follow::since(stack, serving.clone(), 0).within(seconds_left())).await?;
        as_compose::check_exits(client, stack, &serving).await?;
    }
    Ok(Exit::Done)
}

/// An earlier command may have left containers that wait for their deployed dependencies. Only a new start frees them of those.
async fn cancel_waiting_starts(act: &Act<'_>, services: &BTreeSet<String>) -> Result<()> {
    let mut tasks = act.client.call(&routes::STACK, [&act.stack], &()).await?.tasks;
    tasks.retain(|task| !task.one_off && services.contains(&task.service) && names::waits_to_start(task));
    if tasks.is_empty() {
        return Ok(());
    }
    let tasks = Services::Tasks(tasks.into_iter().map(|task| task.id).collect());
    let stop = Change::new(tasks.into(), Effect::Act(Action::Stop, ActOptions::default()));
    if let (Some(what), _) = change::make(&act.client, &act.stack, stop, Goal::Stopped).await? {
        follow(&act.client, &act.settings.without_progress(), &what).await?;
    }
    Ok(())
}

/// Names the services that `start` cannot start. As Compose does, its link fails only if the whole stack has no container.
async fn check_startable(act: &Act<'_>, named: &[String]) -> Result<(), Failure> {
    // The planner refuses a stack or a name that does not exist.
    let Ok(view) = act.client.call(&routes::STACK, [&act.stack], &()).await else { return Ok(()) };
    if names::resolve(&view, named, Takes::ServicesOfFile(act.settings)).is_err() {
        return Ok(());
    }
    let replicas = || view.tasks.iter().filter(|task| !task.one_off);
    let is_empty = replicas().next().is_none();
    let mut lacking = named.to_vec();
    lacking.retain(|name| names::container(&view, name).is_none());
    if named.is_empty() && is_empty {
        lacking = view.services.iter().map(|service| service.name.clone()).collect();
    }
    let needs_none =
        |name: &String| view.services.iter().any(|it| it.name == *name && (it.desired == 0 || it.job.is_some()));
    lacking.retain(|name| !needs_none(name) && replicas().all(|task| task.service != *name));
    for name in lacking {
        if is_empty && act.settings.dialect.is_compose() {
            let text = format!("service \"{name}\" has no container to start");
            return Err(Failure::new(Exit::Failed, text).hint(format!("`orch up -d {name}` creates one")));
        }
        printer::say(notice::no_container_to_start(&name));
    }
    Ok(())
}

/// `stop`.
pub async fn stop(settings: &Settings, args: Stop) -> Result<Exit> {
    let options = ActOptions { timeout: args.timeout, ..ActOptions::default() };
    Act::new(settings, Services::of(&args.services), Action::Stop, options).await?.run(Goal::Stopped, None).await
}

/// `restart`.
pub async fn restart(settings: &Settings, args: Restart) -> Result<Exit> {
    let options = ActOptions { timeout: args.timeout, no_deps: args.no_deps, ..ActOptions::default() };
    let act = Act::new(settings, Services::of(&args.services), Action::Restart, options).await?;
    edits::warn(settings, &act.client, &act.stack, &args.services).await;
    act.run(start_goal(args.wait), args.wait_timeout).await
}

/// `kill`. SIGKILL stops the service; any other signal is only delivered.
pub async fn kill(settings: &Settings, args: Kill) -> Result<Exit> {
    let options = ActOptions { signal: Some(args.signal.clone()), ..ActOptions::default() };
    let act = Act::new(settings, Services::of(&args.services), Action::Kill, options).await?;
    if orch_spec::signal::is_kill(&args.signal) {
        act.run(Goal::Stopped, None).await?;
    } else {
        if orch_spec::signal::may_reload(&args.signal) {
            edits::warn(settings, &act.client, &act.stack, &args.services).await;
        }
        deliver(act, &args.signal).await?;
    }
    if !args.remove_orphans {
        return Ok(Exit::Done);
    }
    let options = ActOptions { stop: true, ..ActOptions::default() };
    Act::new(settings, Services::Orphans, Action::Remove, options).await?.run(Goal::Removed, None).await
}

/// Sends a signal to the running containers of the services that a kill would act on.
async fn deliver(Act { settings, client, stack, change, .. }: Act<'_>, signal: &str) -> Result<()> {
    let services = change::send(&client, &stack, change, None).await?.services.unwrap_or_default();
    for task in
        names::running(settings, &client, &stack, &[]).await?.iter().filter(|task| services.contains(&task.service))
    {
        if settings.dry_run {
            printer::message(&format!("would send {signal} to container {}", task.container_name));
            continue;
        }
        let body = orch_api::node::StopRequest { timeout: None, signal: Some(signal.to_owned()) };
        client.call(&routes::KILL_CONTAINER, [&task.status.container], &body).await?;
        if settings.progress != Progress::Quiet {
            printer::message(&format!("container {}  Sent {signal}", task.container_name));
        }
    }
    Ok(())
}

/// `pause` and `unpause`.
pub async fn pause(settings: &Settings, args: args::Services, pause: bool) -> Result<Exit> {
    let (action, word) = if pause { (Action::Pause, "Paused") } else { (Action::Unpause, "Unpaused") };
    // Scripts go by the exit code: Compose passes a service without containers, and refuses a container that is already paused.
    let is_compose = settings.dialect.is_compose();
    let services = match Services::of(&args.services) {
        Services::Named(names) if is_compose => {
            as_compose::check_names(settings, &args.services)?;
            Services::Present(names)
        }
        services => services,
    };
    let mut act = Act::new(settings, services, action, ActOptions::default()).await?;
    act.change.precondition.is_not_paused = pause && is_compose;
    if settings.dry_run {
        return act.run(action.goal(), None).await;
    }
    let comparison = Comparison::of_change(settings, &act.client, &act.stack, &act.change).await;
    let (Some(what), _) = change::make(&act.client, &act.stack, act.change, action.goal()).await? else {
        return Ok(Exit::Done);
    };
    comparison.note_action(action, &what.expected.applied.plan);
    let observed =
        follow(&act.client, &settings.without_progress(), &what.clone().within(Some(PAUSE_TIMEOUT_S))).await?;
    if is_compose && !pause && what.expected.applied.plan.operations.is_empty() {
        printer::message("no container is paused: nothing to do");
    }
    if settings.progress == Progress::Quiet {
        return Ok(Exit::Done);
    }
    // A container that had crashed is neither paused nor running.
    let state = if pause { TaskState::Paused } else { TaskState::Running };
    let is_done = |task: &String| observed.tasks.get(task).is_some_and(|task| task.status.state == state);
    for operation in what.expected.applied.plan.operations.iter().filter(|operation| is_done(&operation.task)) {
        printer::message(&settings.dialect.progress_line(&operation.resource, word));
    }
    Ok(Exit::Done)
}

/// `rm`.
pub async fn remove(settings: &Settings, args: Rm) -> Result<Exit> {
    let options = ActOptions { stop: args.stop, remove_volumes: args.volumes, ..ActOptions::default() };
    let mut act = Act::new(settings, Services::of(&args.services), Action::Remove, options).await?;
    let shown = act.client.plan_change(&act.stack, &act.change).await?.applied.plan.operations;
    if shown.is_empty() {
        printer::message("no stopped containers");
        return Ok(Exit::Done);
    }
    if !args.force && !settings.dry_run {
        let names: Vec<&str> =
            shown.iter().map(|operation| operation.resource.trim_start_matches("container ")).collect();
        if !confirmed(settings.dialect, &format!("Remove {}?", names.join(", "))) {
            return printer::declined(settings.dialect, "answer y, or use `rm -f`");
        }
        act.change.precondition.removals = Some(shown.into_iter().map(|operation| operation.task).collect());
    }

    let (client, stack, began) = (act.client.clone(), act.stack.clone(), std::time::Instant::now());
    let exit = act.run(Goal::Removed, None).await?;
    if args.volumes {
        crate::trash::note_stack(&client, &stack, began).await;
    }
    Ok(exit)
}

/// `wait`.
pub async fn wait(settings: &Settings, args: Wait) -> Result<Exit> {
    let stack = stack_file::name_to_change(settings)?;
    let client = connect(settings)?;
    let view = client.call(&routes::STACK, [&stack], &()).await?;
    let mut code = 0;
    let tasks = names::resolve(&view, &args.services, Takes::Services)?;
    let has_ended = |task: &&TaskView| !names::has_process(task) && task.status.state != TaskState::Restarting;
    if settings.dialect.is_compose() && tasks.iter().all(has_ended) {
        printer::say(notice::nothing_to_wait_for());
    }
    for task in tasks {
        if task.status.container.is_empty() {
            continue;
        }
        code = client.call(&routes::WAIT_FOR_CONTAINER, [&task.status.container], &WaitQuery::default()).await?;
        printer::line(&format!("container {} exited with status code {code}", task.container_name));
    }
    if args.down_project {
        let is_compose = settings.dialect.is_compose();
        let down = orch_console::args::Down {
            yes: false,
            volumes: false,
            erase: false,
            rmi: None,
            remove_orphans: is_compose.then_some(true),
            timeout: None,
            services: Vec::new(),
        };
        // Compose removes the containers of all profiles here.
        let profiles = if is_compose { vec!["*".to_owned()] } else { settings.profiles.clone() };
        super::down::run(&Settings { profiles, ..settings.clone() }, down).await?;
    }
    Ok(Exit::Code(code))
}
