//! `report`: the states, events and logs of a stack as files, for the artifacts of a CI job.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;

use anyhow::{Context, Result};
use orch_api::client::Client;
use orch_api::control::TaskView;
use orch_api::node::LogQuery;
use orch_api::query::ClusterEventQuery;
use orch_api::routes;

use crate::connect::connect;
use crate::exit::Exit;
use crate::settings::Settings;
use crate::{printer, stack_file};

/// `report`.
pub(crate) async fn run(settings: &Settings, folder: &Path) -> Result<Exit> {
    write(&connect(settings)?, &stack_file::name(settings)?, folder).await.map(|()| Exit::Done)
}

/// Writes the report of a stack.
pub(super) async fn write(client: &Client, stack: &str, folder: &Path) -> Result<()> {
    let view = client.call(&routes::STACK, [stack], &()).await?;
    let logs = folder.join("logs");
    std::fs::create_dir_all(&logs).with_context(|| format!("create {}", logs.display()))?;
    let save = |name: &str, text: String| {
        std::fs::write(folder.join(name), text).with_context(|| format!("write {name} in {}", folder.display()))
    };
    save("ps.json", super::list::json_lines(client, &view).await?)?;
    let query = ClusterEventQuery { since_index: Some(0), follow: false, stack: Some(stack.to_owned()) };
    let (mut events, mut text) = (client.call(&routes::EVENTS, [], &query).await?, String::new());
    while let Some(event) = events.next().await? {
        text += &(serde_json::to_string(&event)? + "\n");
    }
    save("events.json", text)?;
    for task in view.tasks.iter().filter(|task| !task.status.container.is_empty()) {
        // The other logs may still tell what has happened.
        if let Err(error) =
            write_log(client, task, &logs.join(format!("{}.log", task.container_name.replace('/', "_")))).await
        {
            printer::message(&format!(
                "warning: the log of {} is missing in the report: {error:#}",
                task.container_name
            ));
        }
    }
    printer::message(&format!("report written to {}", folder.display()));
    Ok(())
}

async fn write_log(client: &Client, task: &TaskView, path: &Path) -> Result<()> {
    let call = routes::CONTAINER_LOGS.with([&task.status.container], &LogQuery { hooks: true, ..LogQuery::default() });
    let (mut log, mut file) = (client.send(call.on_node(&task.node)).await?, BufWriter::new(File::create(path)?));
    while let Some(line) = log.next().await? {
        writeln!(file, "{} {}", line.time, line.log.trim_end_matches('\n'))?;
    }
    Ok(file.flush()?)
}
