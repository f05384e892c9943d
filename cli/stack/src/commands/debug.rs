//! `debug`: a shell with the tools of a node, beside a container of a service.

use std::io::IsTerminal;

use anyhow::Result;
use orch_api::client::ClientError;
use orch_api::request::lacks_route;
use orch_api::routes;
use orch_console::args::{DebugShell, ExecOptions, name_and_command};
use orch_console::connect::connect;
use orch_console::exit::{Exit, Failure};
use orch_console::settings::Settings;

use super::one_off::{COMMAND_NOT_FOUND, exec_request};
use super::session::{self, SessionOptions};
use super::stack::act;
use crate::stack_file;

/// Runs the shell or the command, and returns its exit code.
///
/// # Errors
/// When the service has no container, or its node refuses.
pub async fn run(settings: &Settings, args: DebugShell) -> Result<Exit> {
    let DebugShell { env, user, workdir, privileged, index, no_tty, words } = args;
    let (service, command) = name_and_command(&words);
    let stack = stack_file::name(settings)?;
    let client = connect(settings)?;
    let tasks = act::with_container(&client, &stack, service).await?;
    let Some(task) = tasks.into_iter().find(|task| index.is_none_or(|index| task.slot == index)) else {
        let number = index.map(|index| format!(" #{index}")).unwrap_or_default();
        return Err(Failure::new(Exit::Failed, format!("service {service} has no container{number}"))
            .hint(format!("`orch ps -a` lists all containers; `orch create {service}` creates them"))
            .into());
    };
    let tty = !no_tty && std::io::stdin().is_terminal() && std::io::stdout().is_terminal();
    let request = exec_request(&ExecOptions { detach: false, env, user, workdir, privileged }, command, tty, true);
    let connection = client.call(&routes::DEBUG, [&task.status.container], &request).await.map_err(explain)?;
    let options = SessionOptions { stdin: true, tty, signals: true, detach_keys: "", hidden: &[] };
    Ok(session::run(connection, &options).await?.exit())
}

fn explain(error: ClientError) -> anyhow::Error {
    match error {
        error if lacks_route(&error) => {
            Failure::new(Exit::Failed, "the agent of the container's node is too old for `debug`")
                .hint("upgrade orch on that node and on the managers")
                .into()
        }
        ClientError::Refused(refusal) if refusal.exit_code == Some(COMMAND_NOT_FOUND) => {
            let hint = "`orch debug SERVICE ls /bin/` lists the tools; `orch exec` runs the container's own programs";
            ClientError::Refused(refusal.with_hint(hint)).into()
        }
        other => other.into(),
    }
}
