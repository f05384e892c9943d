//! `notify …`.

use std::io::Read;
use std::path::Path;

use anyhow::{Context, Result};
use orch_api::client::Client;
use orch_api::routes;
use orch_api::status::{NotificationRequest, NotificationView};
use orch_console::args::{NotifyAdd, NotifyCommand};
use orch_console::cells::{ago, milliseconds};
use orch_console::connect::connect;
use orch_console::exit::{Exit, Failure};
use orch_console::printer::{self, Format};
use orch_console::settings::Settings;
use orch_notice as notice;
use orch_stack::client::each;
use orch_stack::client::legacy::needs_newer_agent;

use crate::cluster::parse_duration;

/// More than the managers accept, so that their message names the limit.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// Runs a `notify` command.
pub(crate) async fn run(settings: &Settings, command: NotifyCommand) -> Result<Exit> {
    let client = connect(settings)?;
    match command {
        NotifyCommand::Add(args) => add(settings, &client, args).await?,
        NotifyCommand::Ls(list) => {
            let all = client.call(&routes::NOTIFICATIONS, [], &()).await.map_err(needs_newer_agent)?;
            let titles = ["NAME", "SENDS", "WAITING", "STATUS"];
            printer::listing(&Format::parse(&list.format)?, settings.quiet, &all, &titles, cells, |view| {
                view.name.clone()
            })?;
        }
        NotifyCommand::Test { name } => {
            client.call(&routes::TEST_NOTIFICATION, [&name], &()).await.map_err(needs_newer_agent)?;
            printer::message(&format!("the receiver of {name} has accepted a test message"));
        }
        NotifyCommand::Rm { names } => {
            return each::each(settings, &names, async |name| {
                client.call(&routes::REMOVE_NOTIFICATION, [name], &()).await.map_err(needs_newer_agent)?;
                printer::line(name);
                Ok(())
            })
            .await;
        }
    }
    Ok(Exit::Done)
}

async fn add(settings: &Settings, client: &Client, args: NotifyAdd) -> Result<()> {
    if settings.project_name.is_some() {
        return Err(Failure::usage("-p does not limit a notification").hint("use --stack NAME").into());
    }
    let mut headers = Vec::new();
    for header in args.header {
        match header.strip_prefix('@') {
            Some(file) => {
                headers.extend(read(Path::new(file))?.lines().filter(|line| !line.trim().is_empty()).map(str::to_owned))
            }
            None => headers.push(header),
        }
    }
    let request = NotificationRequest {
        url: args.url_file.as_deref().map(read).transpose()?.or(args.url).unwrap_or_default(),
        headers,
        template: args.template.as_deref().map(read).transpose()?,
        stacks: args.stacks.into_iter().collect(),
        heartbeat: args.heartbeat.as_deref().map(parse_duration).transpose()?,
        replace: args.replace,
        name: args.name,
    };
    client.call(&routes::ADD_NOTIFICATION, [], &request).await.map_err(needs_newer_agent)?;
    printer::line(&request.name);
    let stacks = client.call(&routes::STACKS, [], &()).await?;
    for unknown in request.stacks.iter().filter(|name| stacks.iter().all(|stack| stack.name != **name)) {
        printer::say(notice::notification_for_unknown_stack(&unknown));
    }
    if !settings.quiet {
        printer::message(&format!("`orch notify test {}` sends a test message", request.name));
    }
    Ok(())
}

/// The text of a file or of standard input, without a byte order mark.
fn read(path: &Path) -> Result<String> {
    let mut text = String::new();
    let read = match path.to_str() {
        Some("-") => std::io::stdin().lock().take(MAX_FILE_BYTES).read_to_string(&mut text),
        _ => std::fs::File::open(path).and_then(|file| file.take(MAX_FILE_BYTES).read_to_string(&mut text)),
    };
    // A user may have typed the URL in place of its file.
    let name = if path.to_string_lossy().contains("://") {
        "the file: use --url for a URL".into()
    } else {
        path.to_string_lossy()
    };
    read.with_context(|| format!("read {name}"))?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

fn cells(view: &NotificationView) -> Vec<String> {
    let sends = match view.heartbeat {
        Some(seconds) => format!("a heartbeat every {}", orch_spec::model::Duration::from_secs(seconds.cast_signed())),
        None if view.stacks.is_empty() => "all problems".to_owned(),
        None => format!("problems of {}", Vec::from_iter(view.stacks.iter().map(String::as_str)).join(", ")),
    };
    let age = |time: &Option<String>| ago(time.as_deref().and_then(milliseconds));
    let status = match (&view.error, &view.delivered_at) {
        (Some(error), _) => format!("failing, first {}: {error}", age(&view.failing_since)),
        (None, _) if view.held => "held until a test".to_owned(),
        (None, Some(_)) if view.heartbeat.is_some() => "accepted".to_owned(),
        (None, Some(_)) => format!("last message {}", age(&view.delivered_at)),
        (None, None) => "no message yet".to_owned(),
    };
    let dropped = if view.dropped == 0 { String::new() } else { format!("; {} dropped", view.dropped) };
    vec![view.name.clone(), sends, view.waiting.to_string(), status + &dropped]
}
