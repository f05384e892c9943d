//! `release` and `rollback`.

use anyhow::Result;
use orch_api::control::Goal;
use orch_api::release::{ReleaseView, RollbackRequest};
use orch_api::routes;
use orch_console::args::{ReleaseCommand, Rollback};
use orch_console::cells::{ago, milliseconds};
use orch_console::connect::connect;
use orch_console::exit::Exit;
use orch_console::printer::{self, Format};
use orch_console::settings::Settings;
use orch_notice as notice;

use crate::follow::way_back::{describe_skipped, explain_old_agent};
use crate::follow::{Follow, follow};
use crate::project::stack_file;

/// `release`.
pub async fn run(settings: &Settings, command: ReleaseCommand) -> Result<Exit> {
    let stack = stack_file::name_to_change(settings)?;
    let client = connect(settings)?;
    match command {
        ReleaseCommand::Ls { list } => {
            let format = Format::parse(&list.format)?;
            let releases = client.call(&routes::RELEASES, [&stack], &()).await.map_err(explain_old_agent)?.releases;
            let titles = ["RELEASE", "WHEN", "BY", "RESULT", "SOURCE", "DATA", "CHANGES"];
            printer::listing(&format, settings.quiet, &releases, &titles, cells, |it| it.number.to_string())?;
        }
        ReleaseCommand::Inspect { format, numbers } => {
            let mut found = Vec::new();
            for number in numbers.iter().map(u64::to_string) {
                found.push(client.call(&routes::RELEASE, [&stack, &number], &()).await.map_err(explain_old_agent)?);
            }
            printer::details(format.format.as_deref(), &found)?;
        }
    }
    Ok(Exit::Done)
}

fn cells(release: &ReleaseView) -> Vec<String> {
    let returns = release.returns_to.map(|number| format!("{} to {number}", release.origin));
    let consequences = release.consequences.iter().map(|it| it.message.clone());
    vec![
        release.number.to_string(),
        ago(milliseconds(&release.created_at)),
        release.initiator.clone(),
        release.result.as_str().to_owned(),
        release.source.clone().unwrap_or_default(),
        if release.snapshot.is_some() { "snapshot" } else { "" }.to_owned(),
        Vec::from_iter(returns.into_iter().chain(release.changes.clone()).chain(consequences)).join("; "),
    ]
}

/// `rollback`.
pub async fn rollback(settings: &Settings, args: Rollback) -> Result<Exit> {
    let stack = stack_file::name_to_change(settings)?;
    let client = connect(settings)?;
    let list = client.call(&routes::RELEASES, [&stack], &()).await.map_err(explain_old_agent)?;
    let request = RollbackRequest { release: args.release.or(list.rollback), dry_run: settings.dry_run };
    let applied = client.call(&routes::ROLL_BACK_STACK, [&stack], &request).await.map_err(explain_old_agent)?;
    let number = request.release.unwrap_or_default();
    if applied.plan.operations.is_empty() && applied.plan.settings.is_empty() {
        let earlier = list.releases.iter().find(|release| release.number == number).and_then(|release| release.earlier);
        printer::message(&format!("stack {stack} runs the version of release {number} already"));
        if let Some(earlier) = earlier {
            printer::say(notice::rollback_goes_further(&earlier));
        }
    } else if settings.dry_run {
        printer::message(&format!("would roll stack {stack} back to release {number}"));
    } else {
        printer::message(&format!("rolling stack {stack} back to release {number}; its data stays as it is"));
    }
    if args.release.is_none()
        && let Some(skipped) = describe_skipped(&list.releases, list.rollback)
    {
        printer::say(skipped);
    }
    printer::warnings(&applied.warnings);
    if settings.dry_run {
        for change in &applied.plan.settings {
            printer::line(change);
        }
        for operation in &applied.plan.operations {
            printer::line(&operation.to_string());
        }
        return Ok(Exit::Done);
    }
    let what = Follow::new(&stack, None, Goal::Ready, applied).within(args.wait_timeout).showing_plan();
    follow(&client, settings, &what).await.map(|_| Exit::Done)
}
