//! Sends what a user means to do to a deployed stack. The planner decides what that is.

use std::collections::BTreeSet;

use anyhow::Result;
use orch_api::change::{ChangeRequest, ChangeResponse};
use orch_api::client::{Client, ClientError};
use orch_api::request::Expectation;
use orch_console::printer;
use orch_console::settings::Settings;
use orch_spec::request::{Change, DownOptions, Effect, Goal, Services};

use super::{Follow, follow};

/// Sends a change, and prints what the planner says about it. Without `goal` it is a dry run.
pub async fn send(
    client: &Client,
    stack: &str,
    change: Change,
    goal: Option<Goal>,
) -> Result<ChangeResponse, ClientError> {
    let response = match goal {
        None => client.plan_change(stack, &change).await?,
        goal => client.change(stack, &ChangeRequest { change, goal }).await?,
    };
    printer::notes(&response.notes);
    printer::warnings(&response.applied.warnings);
    Ok(response)
}

/// Makes a change, and returns the wait for its goal; `None` = nothing of the stack exists. The list has the images that `down` has named.
pub async fn make(
    client: &Client,
    stack: &str,
    change: Change,
    goal: Goal,
) -> Result<(Option<Follow>, Vec<String>), ClientError> {
    let is_down = matches!(change.effect, Effect::Down(_));
    let response = send(client, stack, change, Some(goal.clone())).await?;
    Ok(what_follows(stack, response, goal, is_down))
}

/// [`make`] for the `down` of an erasure. Its notes say where data stays, which the erasure changes.
pub async fn remove_before_erasure(
    client: &Client,
    stack: &str,
    change: Change,
) -> Result<(Option<Follow>, Vec<String>), ClientError> {
    let response = client.change(stack, &ChangeRequest { change, goal: Some(Goal::Removed) }).await?;
    printer::warnings(&response.applied.warnings);
    Ok(what_follows(stack, response, Goal::Removed, true))
}

fn what_follows(stack: &str, response: ChangeResponse, goal: Goal, is_down: bool) -> (Option<Follow>, Vec<String>) {
    let ChangeResponse { applied, services, is_whole, images, .. } = response;
    let follow = services.map(|names| {
        let services = if is_whole && (is_down || goal != Goal::Removed) {
            Services::All
        } else {
            Services::Named(names.into_iter().collect())
        };
        Follow {
            expected: Expectation { stack: stack.to_owned(), services, goal, applied },
            timeout: None,
            shows_plan: false,
        }
    });
    (follow, images)
}

/// Removes services, and waits silently until they are gone. `volumes`: with their anonymous volumes.
pub async fn remove_services(
    settings: &Settings,
    client: &Client,
    stack: &str,
    services: BTreeSet<String>,
    volumes: bool,
) -> Result<()> {
    let change =
        Change::new(Services::Named(services).into(), Effect::Down(DownOptions { volumes, ..DownOptions::default() }));
    if let (Some(what), _) = make(client, stack, change, Goal::Removed).await? {
        follow(client, &settings.without_progress(), &what).await?;
    }
    Ok(())
}
