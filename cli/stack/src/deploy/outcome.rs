//! Says how an `up` or a `ci` has ended: where a copy answers, and on GitHub which services have failed.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use orch_api::client::Client;
use orch_api::control::{StackView, TaskView};
use orch_api::routes;
use orch_console::exit::Failure;
use orch_console::printer;
use orch_console::settings::Settings;
use orch_notice as notice;
use orch_spec::model::StackSpec;
use orch_spec::task::{DesiredTask, Health, TaskState};

use super::{copy, data};
use crate::follow::{Follow, follow};
use crate::progress::ObservedStack;
use crate::project::github;
use crate::project::stack_file::Loaded;

/// An `up` ends at its first failure. Services that fail within this time get their annotations, too.
const FURTHER_FAILURES_DELAY: Duration = Duration::from_secs(1);

/// Follows a request to its result, and reports that.
pub(crate) async fn follow_and_report(
    client: &Client,
    settings: &Settings,
    loaded: &Loaded,
    what: &Follow,
) -> Result<ObservedStack> {
    let result = follow(client, settings, what).await;
    warn_of_replicas(client, &loaded.spec).await;
    if loaded.spec.copy.is_none() && !settings.reports_to_github {
        return result;
    }
    if result.is_err() && settings.reports_to_github {
        tokio::time::sleep(FURTHER_FAILURES_DELAY).await;
    }
    let view = data::find(client, &loaded.spec.name).await.ok().flatten().unwrap_or_default();
    if result.is_ok() {
        copy::print_addresses(settings, &loaded.spec, &view);
    }
    if settings.reports_to_github {
        let failure = result.as_ref().err().and_then(|error| error.downcast_ref::<Failure>());
        report_to_github(loaded, &view, failure);
    }
    result
}

/// Names the replicated volumes that lack a replica.
async fn warn_of_replicas(client: &Client, spec: &StackSpec) {
    if spec.volumes.values().all(|volume| volume.replication().is_none()) {
        return;
    }
    let volumes = client.call(&routes::VOLUMES, [], &()).await.unwrap_or_default();
    for volume in volumes.iter().filter(|it| it.stack == spec.name) {
        printer::warnings(&volume.replica_problem.as_ref().map(|why| notice::replica_in_trouble(why)));
    }
}

fn report_to_github(loaded: &Loaded, view: &StackView, failure: Option<&Failure>) {
    let failed = match failure {
        Some(failure) => Vec::from_iter(failed_services(view, failure)),
        None => Vec::new(),
    };
    for (service, why) in &failed {
        let title = format!("service {service} failed");
        github::annotate(loaded.place_of(service), &title, &format!("service {service}: {why}"));
    }
    github::summarise(view, &failed);
}

/// The services that have failed, each with its first reason.
fn failed_services(view: &StackView, failure: &Failure) -> BTreeMap<String, String> {
    let mut failed = BTreeMap::new();
    for (service, why) in failure.services.iter() {
        failed.entry(service.clone()).or_insert_with(|| why.clone());
    }
    if failed.is_empty() {
        for service in &view.services {
            let is_late = service.ready < service.desired && !service.one_shot;
            if is_late || failure.service.as_ref() == Some(&service.name) {
                failed.insert(service.name.clone(), failure.message.clone());
            }
        }
    }
    for task in view.tasks.iter().filter(|task| !task.one_off && task.desired == DesiredTask::Running) {
        if let Some(why) = fault_of(task) {
            failed.entry(task.service.clone()).or_insert_with(|| format!("container {} {why}", task.container_name));
        }
    }
    failed
}

fn fault_of(task: &TaskView) -> Option<String> {
    match (task.status.state, task.status.exit_code) {
        (TaskState::Failed, _) => Some(format!("failed: {}", task.status.error)),
        (TaskState::Exited | TaskState::Restarting, Some(code @ 1..)) => Some(format!("exited ({code})")),
        _ if task.status.health == Health::Unhealthy => Some("is unhealthy".to_owned()),
        _ => None,
    }
}
