//! What is left of the stacks that are not deployed, for `ls --all` and after `down -v --erase`.

use std::collections::BTreeSet;

use anyhow::Result;
use orch_api::client::{Client, ClientError};
use orch_api::host_paths::FolderView;
use orch_api::query::ImageListQuery;
use orch_api::routes;
use orch_api::trash::{RemainsQuery, StackRemains};
use orch_console::printer;
use orch_notice as notice;

/// None for a bound client, and from an agent of an older version.
async fn all(client: &Client) -> Result<Vec<StackRemains>, ClientError> {
    match client.call(&routes::STACK_REMAINS, [], &RemainsQuery::default()).await {
        Err(ClientError::Refused(_)) => Ok(Vec::new()),
        answer => answer,
    }
}

/// The same for one stack, which may be deployed.
async fn of_stack(client: &Client, stack: &str) -> Option<StackRemains> {
    let query = RemainsQuery { stack: Some(stack.to_owned()) };
    client.call(&routes::STACK_REMAINS, [], &query).await.ok()?.pop()
}

/// Prints a row for each kind of thing that a stack has left. `deployed`: the names of the other stacks.
pub(super) async fn print(client: &Client, deployed: &[String], is_wanted: impl Fn(&str) -> bool) -> Result<()> {
    let all = all(client).await?;
    if all.iter().all(|remains| !is_wanted(&remains.name)) {
        return Ok(());
    }

    let images = client.call(&routes::IMAGES, [], &ImageListQuery::default()).await?;
    let images: BTreeSet<String> = images.into_iter().flat_map(|image| image.references).collect();
    let stacks: Vec<&String> = deployed.iter().chain(all.iter().map(|remains| &remains.name)).collect();

    let mut rows = Vec::new();
    for remains in all.iter().filter(|remains| is_wanted(&remains.name)) {
        let StackRemains { name, volumes, snapshots, repositories, folders, copies, clients, notifications, .. } =
            remains;
        let built = images.iter().filter(|image| builder_of(image, &stacks) == Some(name)).cloned().collect();
        let kinds = [
            ("volumes", volumes),
            ("folders", &folders.iter().map(place).collect()),
            ("snapshots", snapshots),
            ("backups", repositories),
            ("copies", copies),
            ("images", &built),
            ("clients", clients),
            ("notifications", notifications),
        ];
        for (kind, names) in kinds.into_iter().filter(|(_, names)| !names.is_empty()) {
            rows.push(vec![name.clone(), kind.to_owned(), names.join(", ")]);
        }
    }
    printer::out(&format!("\n{}", printer::table(&["NOT DEPLOYED", "LEFT", "NAMES"], &rows)));
    Ok(())
}

/// The stack after which an image is named. `shop-eu-web` is of the stack `shop-eu`, not of `shop`.
fn builder_of<'s>(image: &str, stacks: &[&'s String]) -> Option<&'s String> {
    let image = image.strip_prefix("docker.io/library/").unwrap_or(image);
    let fits = |stack: &&String| image.strip_prefix(stack.as_str()).is_some_and(|rest| rest.starts_with('-'));
    stacks.iter().copied().filter(fits).max_by_key(|stack| stack.len())
}

fn place(folder: &FolderView) -> String {
    if folder.node.is_empty() { folder.path.clone() } else { format!("{} on {}", folder.path, folder.node) }
}

/// Names the folders and backups of an erased stack.
pub(crate) async fn note_other_data(client: &Client, stack: &str) {
    let Some(remains) = of_stack(client, stack).await else { return };

    let mut places: Vec<String> = remains.folders.iter().map(place).collect();
    places.extend(remains.repositories.iter().map(|repo| format!("the repository {repo}")));
    if !places.is_empty() {
        printer::say(notice::stack_has_other_data(&stack, &places.join(", ")));
    }
}

/// Says what an erasure would take besides the stack's data.
pub(crate) async fn print_planned_erasure(client: &Client, stack: &str) {
    let Some(remains) = of_stack(client, stack).await else { return };

    let clients = remains.clients.iter().map(|name| format!("end the access of client {name}"));
    let notifications = remains.notifications.iter().map(|name| format!("end notification {name} for this stack"));
    let images = remains.own_images.iter().map(|name| format!("remove image {name} from all nodes"));
    for step in clients.chain(notifications).chain(images) {
        printer::message(&format!("would {step}, if no container, volume or copy stays"));
    }
}
