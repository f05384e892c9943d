//! `report`: the states, events and logs of a stack as files, for the artifacts of a CI job.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;

use anyhow::{Context, Result};
use orch_api::client::Client;
use orch_api::control::TaskView;
use orch_api::node::LogQuery;
use orch_api::routes;
use orch_console::connect::connect;
use orch_console::exit::Exit;
use orch_console::printer;
use orch_console::settings::Settings;
use orch_notice as notice;
use serde_json::Value;

use crate::client::events;
use crate::project::stack_file;

/// `report`.
pub async fn run(settings: &Settings, folder: &Path) -> Result<Exit> {
    write(&connect(settings)?, &stack_file::name(settings)?, folder).await.map(|()| Exit::Done)
}

/// Writes the report of a stack.
pub(crate) async fn write(client: &Client, stack: &str, folder: &Path) -> Result<()> {
    let view = client.call(&routes::STACK, [stack], &()).await?;
    let logs = folder.join("logs");
    orch_console::output_file::create_folder(&logs).with_context(|| format!("create {}", logs.display()))?;
    let save = |name: &str, text: String| {
        let text: String = text.lines().map(without_hook_arguments).collect();
        std::fs::write(folder.join(name), text).with_context(|| format!("write {name} in {}", folder.display()))
    };
    save("ps.json", super::list::json_lines(client, &view).await?)?;
    let mut text = String::new();
    for event in events::since(client, stack, 0).await? {
        text += &(serde_json::to_string(&event)? + "\n");
    }
    save("events.json", text)?;
    for task in view.tasks.iter().filter(|task| !task.status.container.is_empty()) {
        // The other logs may still tell what has happened.
        if let Err(error) =
            write_log(client, task, &logs.join(format!("{}.log", task.container_name.replace('/', "_")))).await
        {
            printer::say(notice::log_missing_in_report(&task.container_name, &error));
        }
    }
    printer::message(&format!("report written to {}", folder.display()));
    Ok(())
}

async fn write_log(client: &Client, task: &TaskView, path: &Path) -> Result<()> {
    let call = routes::CONTAINER_LOGS.with([&task.status.container], &LogQuery { hooks: true, ..LogQuery::default() });
    let mut log = client.send(call.on_node(&task.node)).await?;
    let mut file = BufWriter::new(File::create(path)?);
    while let Some(line) = log.next().await? {
        writeln!(file, "{} {}", line.time, line.log.trim_end_matches('\n'))?;
    }
    Ok(file.flush()?)
}

/// Takes a line of JSON. The error of a hook quotes its command, which may have passwords.
fn without_hook_arguments(line: &str) -> String {
    fn strip(value: &mut Value) {
        match value {
            Value::Object(fields) => {
                for field in fields.values_mut() {
                    strip(field);
                }
            }
            Value::String(text) => {
                let hook = ["pre_start", "post_start", "pre_stop"].iter().filter_map(|hook| text.find(hook)).min();
                let start = hook.and_then(|hook| Some(hook + text[hook..].find('`')? + 1));
                if let Some((start, end)) = start.zip(text.rfind('`')) {
                    text.replace_range(start..if end < start { text.len() } else { end }, "…");
                }
            }
            _ => {}
        }
    }
    let mut value = serde_json::from_str(line).unwrap_or_default();
    strip(&mut value);
    format!("{value}\n")
}

#[cfg(test)]
mod tests {
    #[test]
    fn command_of_a_hook_is_left_out() {
        let line = r#"{"a":{"error":"post_start `sh -c `x` hunter2` failed"},"b":"run `orch ps`"}"#;
        assert_eq!(
            super::without_hook_arguments(line).trim(),
            r#"{"a":{"error":"post_start `…` failed"},"b":"run `orch ps`"}"#
        );
    }
}
