//! `secret …` and `config ls|create|inspect|update|rm`: external secrets and configs, which stacks refer to by name.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{Context, Result};
use orch_api::client::Client;
use orch_api::object::{ObjectCreate, ObjectUpdate, ObjectView};
use orch_api::routes;
use orch_console::args::{ObjectCommand, ServiceWait};
use orch_console::cells::ago;
use orch_console::connect::connect;
use orch_console::exit::Exit;
use orch_console::input_file;
use orch_console::notation::labels;
use orch_console::printer::{self, Format};
use orch_console::settings::Settings;
use orch_console::units::size;
use orch_notice as notice;
use orch_spec::model::ContentBytes;
use orch_stack::client::each;

use crate::service;

/// More than the server accepts, so longer files need not be read to their end.
const CONTENT_READ_MAX_BYTES: u64 = 2 << 20;

/// Content of a file, or of standard input for `-`.
fn content(file: &str) -> Result<Arc<ContentBytes>> {
    let bytes = if file == "-" {
        input_file::read(std::io::stdin().lock(), CONTENT_READ_MAX_BYTES).context("read standard input")?
    } else {
        let opened = std::fs::File::open(file).with_context(|| format!("open {file}"))?;
        input_file::read(opened, CONTENT_READ_MAX_BYTES).with_context(|| format!("read {file}"))?
    };
    Ok(Arc::new(ContentBytes(bytes)))
}

/// The users of an object, for a listing.
fn users(object: &ObjectView) -> Vec<String> {
    let mark = |name: &String| if object.outdated.contains(name) { " (outdated)" } else { "" };
    let mut users = Vec::from_iter(object.used_by.iter().map(|id| format!("{id}{}", mark(id))));
    users.extend(object.backups_of.iter().map(|stack| format!("backups of {stack}{}", mark(stack))));
    users.extend(object.down_stacks.iter().map(|stack| format!("{stack} (down)")));
    users
}

/// Waits until the services that use the object are updated, one stack after the other.
async fn wait_for_services(settings: &Settings, client: &Client, wait: ServiceWait, made: &ObjectView) -> Result<()> {
    let mut stacks: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for id in &made.used_by {
        let found = service::get(client, id).await?.service;
        stacks.entry(found.stack).or_default().insert(found.name);
    }
    for (stack, services) in stacks {
        let done = orch_api::control::ApplyResponse { index: made.changed, ..Default::default() };
        service::wait_for_update(settings, client, wait, &stack, services, done).await?;
    }
    Ok(())
}

/// Runs a `secret` or `config` command; `kind` is `secret` or `config`.
pub(crate) async fn run(settings: &Settings, kind: &str, command: ObjectCommand) -> Result<Exit> {
    let client = connect(settings)?;
    let is_secret = kind == "secret";
    let all = if is_secret { routes::SECRETS } else { routes::CONFIGS };
    let create = if is_secret { routes::CREATE_SECRET } else { routes::CREATE_CONFIG };
    let show = if is_secret { routes::SECRET } else { routes::CONFIG };
    let update = if is_secret { routes::UPDATE_SECRET } else { routes::UPDATE_CONFIG };
    let remove = if is_secret { routes::REMOVE_SECRET } else { routes::REMOVE_CONFIG };
    match command {
        ObjectCommand::Ls(list) => {
            let found = client.call(&all, [], &()).await?;
            let cells = |object: &ObjectView| {
                let version = object.version.to_string();
                let used = users(object).join(", ");
                vec![object.name.clone(), version, size(object.size), ago(Some(object.updated_at)), used]
            };
            let titles = ["NAME", "VERSION", "SIZE", "UPDATED", "USED BY"];
            let format = Format::parse(&list.format)?;
            printer::listing(&format, settings.quiet, &found, &titles, cells, |object| object.name.clone())?;
        }
        ObjectCommand::Create { label, name, file } => {
            let request = ObjectCreate { name, content: content(&file)?, labels: labels(&label) };
            let made = client.call(&create, [], &request).await?;
            printer::line(&made.name);
        }
        ObjectCommand::Inspect { format, names } => {
            return each::inspect(settings, &format, &names, async |name| Ok(client.call(&show, [name], &()).await?))
                .await;
        }
        ObjectCommand::Update { wait, name, file } => {
            let made = client.call(&update, [&name], &ObjectUpdate { content: content(&file)? }).await?;
            printer::warnings(&made.warnings);
            printer::message(&format!("{kind} {name} is at version {}", made.version));
            if !made.backups_of.is_empty() && made.changed > 0 {
                printer::message(&format!("updating the backups of: {}", made.backups_of.join(", ")));
            }
            if !made.used_by.is_empty() && made.changed > 0 {
                printer::message(&format!("updating its services: {}", made.used_by.join(", ")));
                wait_for_services(settings, &client, wait, &made).await?;
            }
            printer::line(&made.name);
        }
        ObjectCommand::Rm { names } => {
            return each::each(settings, &names, async |name| {
                let down_stacks = client.call(&show, [name], &()).await.unwrap_or_default().down_stacks;
                client.call(&remove, [name], &()).await?;
                for stack in down_stacks {
                    printer::say(notice::object_needed_by_down_stack(&stack, &kind, &name));
                }
                printer::line(name);
                Ok(())
            })
            .await;
        }
    }
    Ok(Exit::Done)
}
