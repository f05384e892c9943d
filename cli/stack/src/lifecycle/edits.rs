//! Warns of edited files before `start`, `restart`, a forced update and a signal to reload. Those keep the deployed files, and with a bind
//! mount the containers would see the edit.

use std::collections::BTreeMap;

use orch_api::change::ServiceEdits;
use orch_api::client::Client;
use orch_api::control::{ApplyRequest, UpOptions};
use orch_api::routes;
use orch_console::printer;
use orch_console::settings::Settings;
use orch_notice as notice;

use crate::client::lookup::container_view;
use crate::deploy::local_files;
use crate::project::stack_file::{self, Loaded};

/// The variables that a warning names; the others are counted.
const MAX_VARIABLES: usize = 3;

/// [`warn`] for those of these containers that belong to the project of the current folder.
pub async fn warn_of_containers(settings: &Settings, client: &Client, containers: &[String]) {
    let mut stacks: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for container in containers {
        if let Ok(view) = container_view(client, container).await
            && !view.stack.is_empty()
        {
            stacks.entry(view.stack).or_default().push(view.service);
        }
    }
    for (stack, services) in &stacks {
        warn(settings, client, stack, services).await;
    }
}

/// Compares the project's files with these services of a stack; empty = all. No error here keeps the command from its work.
pub async fn warn(settings: &Settings, client: &Client, stack: &str, services: &[String]) {
    let Some(loaded) = stack_file::load_silently(settings, services).filter(|it| it.spec.name == stack) else { return };
    local_files::warn_of_edits(client, &loaded, services).await;
    let request = ApplyRequest {
        spec: loaded.spec.clone(),
        files: loaded.files.clone(),
        options: UpOptions { services: services.to_vec(), ..UpOptions::default() },
        goal: None,
        new_snapshot: false,
        change_passphrase: false,
    };
    for edits in client.call(&routes::PLAN_EDITS, [stack], &request).await.unwrap_or_default() {
        let parts = describe(&edits, &loaded);
        if !parts.is_empty() {
            let service = &edits.service;
            let parts = parts.join(", ");
            printer::say(notice::edit_not_applied(&service, &parts));
        }
    }
}

fn describe(edits: &ServiceEdits, loaded: &Loaded) -> Vec<String> {
    let mut parts = Vec::from_iter(edits.secrets.iter().map(|key| format!("secret {key}")));
    parts.extend(edits.configs.iter().map(|key| format!("config {key}")));
    // This shell lacks a value that the last `up` may have had.
    if !loaded.has_unset_variable() {
        parts.extend(edits.variables.iter().take(MAX_VARIABLES).map(|name| format!("variable {name}")));
        if edits.variables.len() > MAX_VARIABLES {
            parts.push(format!("and {} more", edits.variables.len() - MAX_VARIABLES));
        }
    }
    parts
}
