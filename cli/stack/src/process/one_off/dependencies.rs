//! What `run` starts before its container.

use std::collections::BTreeSet;

use anyhow::Result;
use orch_api::client::Client;
use orch_api::control::{ApplyRequest, UpOptions};
use orch_api::routes;
use orch_console::printer;
use orch_console::settings::Settings;
use orch_notice::Notice;
use orch_spec::model::{DependencyCondition, ServiceSpec, StackSpec};
use orch_spec::request::Goal;

use crate::compose::differences::{Anonymous, Comparison};
use crate::deploy::data;
use crate::follow::{Follow, follow};
use crate::image::transfer::provision::Images;
use crate::project::stack_file::Loaded;

/// Starts the services that a one-off container depends on, and waits until they are ready. Returns the warnings that were printed.
pub(super) async fn start(
    settings: &Settings,
    client: &Client,
    loaded: &Loaded,
    service: &ServiceSpec,
    images: &Images<'_>,
    remove_orphans: bool,
) -> Result<Vec<Notice>> {
    let dependencies: Vec<String> = service.depends_on.keys().cloned().collect();
    if dependencies.is_empty() {
        return Ok(Vec::new());
    }
    let ignore_orphans = loaded.is_set("COMPOSE_IGNORE_ORPHANS");
    let options = UpOptions {
        services: dependencies.clone(),
        remove_orphans,
        ignore_orphans,
        incidental: true,
        ..UpOptions::default()
    };
    let request = ApplyRequest {
        spec: loaded.spec.clone(),
        files: loaded.files.clone(),
        options,
        goal: None,
        new_snapshot: false,
        change_passphrase: false,
    };
    let apply = async || data::apply(settings, client, &request, &Default::default()).await;
    let comparison = Comparison::of_request(settings, client, &request).await;
    let applied = images.provide(settings, client, apply).await?;
    printer::warnings(&applied.warnings);
    comparison.note_deployment(client, &request, &applied, Anonymous::Renewed).await;
    let printed = applied.warnings.clone();
    let stack = &loaded.spec.name;
    let mut needed = Needed::default();
    needed.add_below(&loaded.spec, service, &mut BTreeSet::new());
    // The container itself waits for an optional dependency, and starts if that fails.
    let required = dependencies.into_iter().filter(|name| service.depends_on[name].required);
    let mut awaited: BTreeSet<String> = required.collect();
    if settings.dialect.is_compose() {
        // Compose does not look at the health of a dependency that only has to start.
        let only_starts = |name: &String| service.depends_on[name].condition == DependencyCondition::Started;
        let started: BTreeSet<String> = awaited.iter().filter(|name| only_starts(name)).cloned().collect();
        awaited.retain(|name| !started.contains(name));
        if !started.is_empty() {
            follow(client, settings, &Follow::new(stack, Some(started), Goal::Started, applied.clone())).await?;
        }
    }
    awaited.extend(needed.migrations);
    follow(client, settings, &Follow::new(stack, Some(awaited), Goal::Ready, applied)).await?;
    for job in needed.jobs {
        let run = client.call(&routes::RUN_JOB, [&format!("{stack}_{job}")], &()).await?;
        printer::warnings(&run.warnings);
        let name = run.id.strip_prefix(&format!("{stack}_")).unwrap_or(&run.id).to_owned();
        follow(client, settings, &Follow::since(stack, [name].into(), run.index)).await?;
    }
    Ok(printed)
}

/// What must succeed before the container starts, at any depth of `depends_on`.
#[derive(Default)]
struct Needed {
    /// The services that must complete. They start again although the services behind them run.
    migrations: BTreeSet<String>,
    /// The top-level jobs, each after those that it depends on.
    jobs: Vec<String>,
}

impl Needed {
    fn add_below(&mut self, stack: &StackSpec, service: &ServiceSpec, seen: &mut BTreeSet<String>) {
        for (name, dependency) in &service.depends_on {
            let Some(next) = stack.services.get(name).filter(|next| next.replicas() > 0) else { continue };
            if !dependency.required && !next.has_triggers() {
                continue;
            }
            if dependency.condition == DependencyCondition::CompletedSuccessfully {
                self.migrations.insert(name.clone());
            }
            if seen.insert(name.clone()) {
                self.add_below(stack, next, seen);
                self.jobs.extend(next.has_triggers().then(|| name.clone()));
            }
        }
    }
}
