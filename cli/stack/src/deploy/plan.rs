//! `plan`, and the dry runs of the commands that apply a stack file.

use anyhow::Result;
use orch_api::client::{Client, ClientError};
use orch_api::control::{ApplyRequest, ApplyResponse, Goal, PlanView};
use orch_api::routes;
use orch_console::args::{Plan, UpData};
use orch_console::exit::Exit;
use orch_console::printer;
use orch_console::settings::Settings;
use orch_notice as notice;

use super::apply::{apply_request, images, options};
use super::{data, host_check, local_files};
use crate::compose::differences::{Anonymous, Comparison};
use crate::image::transfer::provision::Images;

/// Gets the plan without changing anything, and prints the warnings and notes that the command would.
pub(crate) async fn planned(
    settings: &Settings,
    client: &Client,
    request: &ApplyRequest,
    images: &Images<'_>,
) -> Result<ApplyResponse> {
    client.check_volumes_for_released_agent(&request.spec, &request.options).await?;
    let mut response = match client.call(&routes::PLAN_STACK, [&request.spec.name], request).await {
        Ok(response) => response,
        Err(error) => {
            let error = error.into();
            let takeover = crate::compose::compose_project::plan(client, request, &error).await?.ok_or(error)?;
            printer::say(notice::takeover_planned());
            takeover.planned
        }
    };
    images.check_plan(&response.plan).map_err(ClientError::Refused)?;
    images.name_builds(&mut response.plan);
    printer::warnings(&response.warnings);
    let comparison = Comparison::of_request(settings, client, request).await;
    comparison.note_deployment(client, request, &response, Anonymous::Kept).await;
    Ok(response)
}

/// The dry run of a command with `--from`.
pub(crate) async fn print_with_data(
    settings: &Settings,
    client: &Client,
    request: &ApplyRequest,
    images: &Images<'_>,
    options: &UpData,
) -> Result<Exit> {
    let lacks_secrets = request.spec.secrets.values().any(|secret| !secret.external && secret.content.is_none());
    let filled = match data::fetch(settings, client, request, options).await? {
        Some(options) => Some(data::apply(settings, client, request, &options).await?),
        None => None,
    };
    let response = match (planned(settings, client, request, images).await, filled) {
        // Only the request that names the snapshot gets its secrets.
        (Err(_), Some(filled)) if lacks_secrets => filled,
        (response, _) => response?,
    };
    print_plan(&response, false)?;
    Ok(Exit::Done)
}

/// `plan`.
pub async fn run(settings: &Settings, args: Plan) -> Result<Exit> {
    let settings = &Settings { dry_run: true, ..settings.clone() };
    let (loaded, client) = local_files::load(settings, &args.services).await?;
    let request = apply_request(&loaded, options(&loaded, &args.common, &args.services)?, Goal::Started)?;
    let images = images(&loaded, &args.common, &args.services)?;
    let services = loaded.chosen(&args.services, !args.common.no_deps)?;
    host_check::check(settings, &client, &loaded, services.as_ref()).await?;
    let response = planned(settings, &client, &request, &images).await?;
    print_plan(&response, args.format == "json")?;
    Ok(if is_empty(&response.plan) { Exit::Done } else { Exit::Changes })
}

/// Whether `up` would change nothing.
fn is_empty(plan: &PlanView) -> bool {
    plan.operations.is_empty() && plan.settings.is_empty()
}

pub(crate) fn print_plan(response: &ApplyResponse, as_json: bool) -> Result<()> {
    if as_json {
        return printer::json(&response.plan);
    }
    if is_empty(&response.plan) {
        printer::line("nothing to do");
    }
    for change in &response.plan.settings {
        printer::line(change);
    }
    for operation in &response.plan.operations {
        printer::line(&operation.to_string());
    }
    Ok(())
}
