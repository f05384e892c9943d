//! The routes for a stack that has left: what remains of it, and its erasure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::Json;
use axum::extract::{Query, State as Inject};
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::fan_out::fan_out;
use orch_api::host_paths::FolderView;
use orch_api::query::ImageRemovalQuery;
use orch_api::routes;
use orch_api::trash::{Erased, RemainsQuery, StackRemains};
use orch_api::volume::{Cluster, Node};
use orch_core::stack_data::Remains;
use orch_core::{DataCommand, State};
use orch_notice::{self as notice, Notice};
use orch_spec::id::NodeId;
use orch_spec::sent_files;

use super::{Asked, Injected, Reply, Server, binds, history, legacy};
use crate::control::request;
use crate::stack_data::{Data, refused};
use crate::view::node_name::hostname;

/// For the removal of one image with its layers.
const NODE_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn list(Inject(server): Injected, query: Asked<RemainsQuery>) -> Reply<Vec<StackRemains>> {
    let Query(RemainsQuery { stack }) = query?;
    let mut all = server.control.read(|state| {
        let mut all = match &stack {
            Some(stack) => BTreeMap::from([(stack.clone(), state.remains_with_copies(stack))]),
            None => state.remains().into_iter().filter(|(name, _)| !state.stacks.contains_key(name)).collect(),
        };
        for remains in all.values_mut() {
            remains.folders.retain(|(_, node)| state.nodes.contains_key(node));
        }
        all
    });

    let deleted = deleted_folders(&server, &all).await;
    for remains in all.values_mut() {
        remains.folders.retain(|(path, node)| deleted.get(node).is_none_or(|paths| !paths.contains(path)));
    }

    all.retain(|_, remains| stack.is_some() || *remains != Remains::default());
    Ok(Json(server.control.read(|state| all.into_iter().map(|(name, remains)| view(state, name, remains)).collect())))
}

/// By node, the folders that are missing or empty. A node that does not answer still has its folders.
async fn deleted_folders(server: &Server, all: &BTreeMap<String, Remains>) -> BTreeMap<NodeId, BTreeSet<String>> {
    let mut questions: BTreeMap<NodeId, Vec<String>> = BTreeMap::new();
    for (path, node) in all.values().flat_map(|remains| &remains.folders) {
        questions.entry(node.clone()).or_default().push(path.clone());
    }

    let nodes = server.nodes.as_ref();
    let answers = fan_out(questions, |(node, paths)| async move {
        let lacking = binds::lacking(nodes?, &node, &paths).await?;
        Some((node, lacking))
    });
    answers.await.into_iter().flatten().collect()
}

fn view(state: &State, name: String, remains: Remains) -> StackRemains {
    let Remains { volumes, snapshots, repositories, folders, copies, clients, notifications } = remains;
    let folder = |(path, node): (String, NodeId)| {
        let node = if state.has_several_nodes() { hostname(state, &node) } else { String::new() };
        FolderView { path, stack: name.clone(), node }
    };

    StackRemains {
        volumes: Vec::from_iter(volumes),
        snapshots: Vec::from_iter(snapshots),
        repositories: Vec::from_iter(repositories),
        folders: folders.into_iter().map(folder).collect(),
        copies: Vec::from_iter(copies),
        clients: Vec::from_iter(clients),
        notifications: Vec::from_iter(notifications),
        own_images: without_sent_files(&name, state.own_images(&name)),
        name,
    }
}

/// The images that a user knows by name.
fn without_sent_files(stack: &str, images: BTreeSet<String>) -> Vec<String> {
    images.into_iter().filter(|image| !image.starts_with(&sent_files::image(stack, ""))).collect()
}

/// Erases the removed data of a stack. If the stack is gone, its requests go too, and an admin ends its grants. A bound client could
/// otherwise lift the protections of an admin, and lock her colleagues out.
pub(super) async fn erase(server: &Server, data: &Data, stack: &str) -> Result<Erased, ErrorDetail> {
    let mut erased = data.erase_trash_of(stack).await?;
    if server.control.read(|state| state.has_containers_or_volumes(stack)) {
        erased.warnings.push(notice::erasure_incomplete(&stack));
        return Ok(erased);
    }

    // A proxy runs only while some stack has a route.
    if server.control.read(|state| state.routes().next().is_some()) {
        erased.warnings.extend(history::erase_requests(server, stack).await);
    }
    if server.control.read(|state| state.is_bound(request::initiator().as_ref())).map_err(refused)? {
        return Ok(erased);
    }

    let mut copies = Vec::from_iter(server.control.read(|state| state.with_copies(stack)));
    copies.retain(|name| server.control.read(|state| state.has_containers_or_volumes(name)));
    if let Some(first) = copies.first() {
        erased.warnings.push(notice::erasure_waits_for_copies(&stack, &copies.join(", "), first));
        return Ok(erased);
    }

    legacy::require_end_of_grants(&server.control).await?;
    let remains = server.control.read(|state| state.remains_with_copies(stack));
    // The next stack of this name would take them for its own builds.
    let images = server.control.read(|state| state.own_images(stack));
    let (removed, warnings) = remove_images(server, &images).await;
    erased.images = without_sent_files(stack, removed);
    erased.warnings.extend(warnings);

    data.propose(DataCommand::EndGrants { stack: stack.to_owned() }).await?;
    erased.clients = Vec::from_iter(remains.clients);
    erased.notifications = Vec::from_iter(remains.notifications);
    Ok(erased)
}

/// Takes these names from the images of all nodes. Returns those that a node had, and a warning for each node that keeps one.
async fn remove_images(server: &Server, images: &BTreeSet<String>) -> (BTreeSet<String>, Vec<Notice>) {
    let Some(nodes) = &server.nodes else { return Default::default() };
    let remove = |node: Node| async move {
        let (mut removed, mut warnings) = (Vec::new(), Vec::new());
        for name in images {
            let call = routes::REMOVE_IMAGE.with([], &ImageRemovalQuery { name: name.clone(), force: true }).into_raw();
            let why = match tokio::time::timeout(NODE_TIMEOUT, nodes.ask(&node.id, call)).await {
                Ok(Ok(_)) => {
                    removed.push(name.clone());
                    continue;
                }
                Ok(Err(error)) if matches!(error.code, ErrorCode::NotFound | ErrorCode::ImageMissing) => continue,
                Ok(Err(error)) => format!("{}: {}", node.hostname, error.message),
                Err(_) => format!("{} does not answer", node.hostname),
            };
            warnings.push(notice::image_not_removed(name, &"was not", &why));
        }
        (removed, warnings)
    };

    let (removed, warnings): (Vec<_>, Vec<_>) = fan_out(Cluster::nodes(server), remove).await.into_iter().unzip();
    (removed.into_iter().flatten().collect(), warnings.concat())
}
