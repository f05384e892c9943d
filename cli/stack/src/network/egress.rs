//! `egress ls`.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use orch_api::client::ClientError;
use orch_api::egress::EgressView;
use orch_api::error::ErrorCode;
use orch_api::routes;
use orch_console::args::EgressCommand;
use orch_console::cells::{ago, timestamp};
use orch_console::connect::connect;
use orch_console::exit::Exit;
use orch_console::printer::{self, Format};
use orch_console::settings::Settings;
use orch_notice as notice;
use serde::Serialize;

use crate::project::{names, stack_file};

/// One destination of all containers of a service. Its fields are part of the interface.
#[derive(Debug, Serialize)]
struct Row {
    service: String,
    destination: String,
    allowed: bool,
    count: u64,
    last: String,
    #[serde(skip)]
    last_ms: u64,
}

pub async fn run(settings: &Settings, EgressCommand::Ls { list, services }: EgressCommand) -> Result<Exit> {
    let format = Format::parse(&list.format)?;
    let stack = stack_file::name(settings)?;
    let client = connect(settings)?;
    let mut sums: BTreeMap<(String, String, bool), (u64, u64)> = BTreeMap::new();
    let mut exit = Exit::Done;
    for task in names::running(settings, &client, &stack, &services).await? {
        let asked = match client.call(&routes::CONTAINER_EGRESS, [&task.status.container], &()).await {
            Ok(asked) => asked,
            Err(error) => {
                // A node of an older version does not know the question.
                let service = client.call(&routes::SERVICE, [&format!("{stack}_{}", task.service)], &()).await;
                if service.ok().is_none_or(|detail| detail.spec.limits_egress()) {
                    let is_old =
                        matches!(&error, ClientError::Refused(refusal) if refusal.code == ErrorCode::Forbidden);
                    let error = if is_old {
                        "its node runs an older orch without `x-egress`".to_owned()
                    } else {
                        error.to_string()
                    };
                    printer::say(notice::egress_list_incomplete(&task.container_name, &error));
                    exit = Exit::Failed;
                }
                continue;
            }
        };
        for EgressView { destination, allowed, count, last } in asked {
            let sum = sums.entry((task.service.clone(), destination, allowed)).or_default();
            *sum = (sum.0 + count, sum.1.max(last));
        }
    }
    let row = |((service, destination, allowed), (count, last_ms))| Row {
        service,
        destination,
        allowed,
        count,
        last: timestamp(Some(last_ms)),
        last_ms,
    };
    let mut rows: Vec<Row> = sums.into_iter().map(row).collect();
    if settings.quiet {
        let mut seen = BTreeSet::new();
        rows.retain(|row| {
            row.destination.parse::<orch_spec::egress::Destination>().is_ok() && seen.insert(row.destination.clone())
        });
    }
    let cells = |row: &Row| {
        let allowed = if row.allowed { "yes" } else { "no" }.to_owned();
        vec![row.service.clone(), row.destination.clone(), allowed, row.count.to_string(), ago(Some(row.last_ms))]
    };
    let titles = ["SERVICE", "DESTINATION", "ALLOWED", "COUNT", "LAST"];
    printer::listing(&format, settings.quiet, &rows, &titles, cells, |row| row.destination.clone())?;
    Ok(exit)
}
