//! `status`, and the problems below other listings. The managers judge; no command has a verdict of its own.

use std::collections::BTreeSet;

use anyhow::Result;
use orch_api::client::Client;
use orch_api::control::{StackView, TaskView};
use orch_api::routes;
use orch_api::status::{ConfirmRequest, ProblemView};
use orch_console::args::Status;
use orch_console::cells::{ago, milliseconds};
use orch_console::connect::connect_existing;
use orch_console::exit::Exit;
use orch_console::printer::{self, Format};
use orch_console::settings::Settings;
use orch_notice::{self as notice, Notice};

use crate::client::legacy::needs_newer_agent;
use crate::progress::short_list;
use crate::project::stack_file;

/// More problems would push the listing off the screen.
const MAX_WARNINGS: usize = 2;

/// `status`.
pub async fn run(settings: &Settings, args: &Status) -> Result<Exit> {
    let format = Format::parse(&args.list.format)?;
    let is_selected = settings.project_name.is_some() || !settings.files.is_empty() || settings.copy.is_some();
    let stack = if is_selected {
        Some(stack_file::name(settings)?)
    } else if args.confirm {
        // As with every change, a project's folder stands for its stack. The user may not have seen the problems of others.
        stack_file::name_if_any(settings)?
    } else {
        None
    };
    report(settings, &format, stack, args.confirm).await
}

/// Prints the problems of a stack, or of all.
pub(crate) async fn report(
    settings: &Settings,
    format: &Format,
    stack: Option<String>,
    confirms: bool,
) -> Result<Exit> {
    let mut problems = Vec::new();
    let mut warnings = Vec::new();
    if let Some(client) = connect_existing(settings)? {
        problems = client.call(&routes::PROBLEMS, [], &()).await.map_err(needs_newer_agent)?;
        // Not every client may list the notifications.
        let receivers = client.call(&routes::NOTIFICATIONS, [], &()).await.unwrap_or_default();
        for receiver in receivers {
            if let Some(error) = receiver.error {
                warnings.push(notice::notification_fails(&receiver.name, &error));
            }
        }
        if let Some(stack) = &stack {
            // A mistyped name must not look healthy.
            let view = client.call(&routes::STACK, [stack], &()).await?;
            problems.retain(|problem| concerns(problem, &view));
        }
        warnings.extend(warnings_of_stacks(&client, stack.as_deref()).await);
        if confirms {
            problems = confirm(settings, &client, problems).await?;
        }
    }
    if *format != Format::Table || settings.quiet {
        printer::listing(format, settings.quiet, &problems, &[], |_| Vec::new(), |problem| problem.object.clone())?;
    } else if problems.is_empty() {
        printer::line(&stack.map_or("no problems".to_owned(), |stack| format!("stack {stack} has no problems")));
    } else {
        for problem in &problems {
            print(problem);
        }
    }
    printer::warnings(&warnings);
    Ok(if problems.is_empty() { Exit::Done } else { Exit::Failed })
}

/// Whether a problem is one of a stack, or keeps its containers from being reached.
pub(crate) fn concerns(problem: &ProblemView, stack: &StackView) -> bool {
    problem.stack == stack.name
        || problem.kind == "broken-path" && stack.tasks.iter().any(|task| is_on_node(task, &problem.object))
}

/// The tasks of a single host have no host name.
pub(crate) fn is_on_node(task: &TaskView, hostname: &str) -> bool {
    task.hostname == hostname || task.hostname.is_empty() && !task.node.is_empty()
}

/// What is no problem yet, for one stack or for all.
pub(crate) async fn warnings_of_stacks(client: &Client, only: Option<&str>) -> Vec<Notice> {
    let mut stacks = client.call(&routes::STACKS, [], &()).await.unwrap_or_default();
    stacks.retain(|stack| only.is_none_or(|name| stack.name == name));
    stacks.into_iter().flat_map(|stack| stack.warnings).collect()
}

/// Confirms the consequences among the problems, and returns the others.
async fn confirm(settings: &Settings, client: &Client, problems: Vec<ProblemView>) -> Result<Vec<ProblemView>> {
    let (consequences, others): (Vec<_>, Vec<_>) = problems.into_iter().partition(|it| it.kind == "consequence");
    for ProblemView { stack, object, message, .. } in consequences {
        if settings.dry_run {
            printer::message(&format!("would confirm: {}", printer::inert(&message)));
            continue;
        }
        client.call(&routes::CONFIRM, [&stack], &ConfirmRequest { objects: vec![object] }).await?;
        printer::message(&format!("confirmed: {}", printer::inert(&message)));
    }
    Ok(others)
}

/// Prints a problem for people. The text is no row of a table, so no terminal cuts it.
pub fn print(problem: &ProblemView) {
    let since = problem.since.as_deref().map(|since| format!(" (began {})", ago(milliseconds(since))));
    printer::line(&format!("{}: {}{}", problem.kind, printer::inert(&problem.message), since.unwrap_or_default()));
    printer::line(&format!("  next: {}", orch_console::next_step::alone(&problem.hint)));
}

/// The problems; none from an agent of an older version.
pub async fn problems(client: &Client) -> Vec<ProblemView> {
    client.call(&routes::PROBLEMS, [], &()).await.unwrap_or_default()
}

/// Prints the problems below a listing, or one line about many.
pub fn warn<'p>(problems: impl IntoIterator<Item = &'p ProblemView>) {
    let problems = Vec::from_iter(problems);
    if problems.len() <= MAX_WARNINGS {
        for problem in problems {
            printer::say(notice::one_problem(&printer::inert(&problem.message), &problem.hint));
        }
        return;
    }
    let mut subjects = BTreeSet::new();
    for problem in &problems {
        if problem.services.is_empty() {
            subjects.insert(problem.object.as_str());
        }
        subjects.extend(problem.services.iter().map(String::as_str));
    }
    let subjects = printer::inert(&short_list(subjects));
    printer::say(notice::many_problems(&problems.len(), &subjects));
}
