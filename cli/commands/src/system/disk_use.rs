//! `system df`: what takes the disk of each node, and which commands free some.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Result;
use futures_util::future::join_all;
use orch_api::client::Client;
use orch_api::host_paths::FolderView;
use orch_api::node::{DiskUse, SpaceUse};
use orch_api::routes;
use orch_console::cells::{short, span};
use orch_console::connect::connect;
use orch_console::exit::Exit;
use orch_console::printer;
use orch_console::settings::Settings;
use orch_console::units::size;
use orch_notice as notice;
use serde::Serialize;

/// By host name. A node that does not answer has the reason.
type Nodes = BTreeMap<String, Result<DiskUse, String>>;

#[derive(Serialize)]
struct Report<'r> {
    #[serde(flatten)]
    own: &'r DiskUse,
    /// In a cluster; null for a node that does not answer.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    nodes: BTreeMap<&'r str, Option<&'r DiskUse>>,
    folders: &'r [Folder],
}

/// A folder of a host with the data of a stack.
#[derive(Serialize)]
struct Folder {
    #[serde(flatten)]
    view: FolderView,
    /// Null if its node does not answer.
    bytes: Option<u64>,
}

pub(super) async fn show(settings: &Settings, each_volume: bool, as_json: bool) -> Result<Exit> {
    let client = connect(settings)?;
    let own = client.call(&routes::DISK_USE, [], &()).await?;
    let (nodes, folders) = tokio::join!(of_nodes(&client), folders(&client));
    if as_json {
        let nodes = nodes.iter().map(|(name, usage)| (name.as_str(), usage.as_ref().ok())).collect();
        printer::json(&Report { own: &own, nodes, folders: &folders })?;
        return Ok(Exit::Done);
    }

    printer::out(&type_table(&own, &nodes, &folders));
    if !nodes.is_empty() {
        printer::out(&format!("\n{}", node_table(&nodes, &folders)));
    } else if let Some(disk) = own.disk {
        printer::line(&format!(
            "\n{} of {} are free on the disk{}",
            size(disk.free),
            size(disk.total),
            few_inodes(&own)
        ));
    }
    for (name, why) in nodes.iter().filter_map(|(name, usage)| Some((name, usage.as_ref().err()?))) {
        printer::say(notice::node_does_not_answer(&name, &why));
    }
    let all = Vec::from_iter(nodes.values().flatten());
    let advice = if nodes.is_empty() { advice(&[&own], "") } else { advice(&all, " --all-nodes") };
    if !advice.is_empty() {
        printer::out(&format!("\n{}", printer::table(&["TO FREE SPACE", "FREES UP TO"], &advice)));
    }
    if each_volume {
        let tables = [Some(volume_table(&own, &nodes)), folder_table(&folders), trash_table(&own, &nodes)];
        for table in tables.into_iter().flatten() {
            printer::out(&format!("\n{table}"));
        }
    }
    Ok(Exit::Done)
}

/// Empty on a single host, and on a worker, which cannot list the nodes.
async fn of_nodes(client: &Client) -> Nodes {
    let nodes = client.call(&routes::NODES, [], &()).await.unwrap_or_default();
    if nodes.len() < 2 {
        return Nodes::new();
    }
    let answers =
        join_all(nodes.iter().map(|node| client.send(routes::DISK_USE.with([], &()).on_node(&node.id)))).await;
    nodes.into_iter().zip(answers).map(|(node, it)| (node.hostname, it.map_err(|why| why.to_string()))).collect()
}

/// Empty if the client may not see them.
async fn folders(client: &Client) -> Vec<Folder> {
    let mut views = client.call(&routes::FOLDERS, [], &()).await.unwrap_or_default();
    for remains in
        client.call(&routes::STACK_REMAINS, [], &orch_api::trash::RemainsQuery::default()).await.unwrap_or_default()
    {
        let left: Vec<_> = remains.folders.into_iter().filter(|left| !views.contains(left)).collect();
        views.extend(left);
    }

    let mut by_node: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for FolderView { path, node, .. } in &views {
        by_node.entry(node.clone()).or_default().push(path.clone());
    }

    let calls = by_node.iter().map(|(node, paths)| client.send(routes::FOLDER_SIZES.with([], paths).on_node(node)));
    let answers = join_all(calls).await.into_iter().map(Result::unwrap_or_default);
    let sizes: BTreeMap<_, _> = by_node.keys().zip(answers).collect();
    views.into_iter().map(|view| Folder { bytes: sizes[&view.node].get(&view.path).copied(), view }).collect()
}

/// Two stacks may write to one folder, and one folder may be in another.
fn folder_bytes<'f>(folders: impl Iterator<Item = &'f Folder>) -> u64 {
    let sizes: BTreeMap<_, _> =
        folders.map(|folder| ((&folder.view.node, Path::new(&folder.view.path)), folder.bytes)).collect();
    let is_inner = |node, path: &Path| path.ancestors().skip(1).any(|outer| sizes.contains_key(&(node, outer)));
    sizes.iter().filter(|((node, path), _)| !is_inner(*node, path)).filter_map(|(_, bytes)| *bytes).sum()
}

/// The volumes of all nodes, the largest first.
fn volume_table(own: &DiskUse, nodes: &Nodes) -> String {
    let mut volumes = Vec::new();
    if nodes.is_empty() {
        volumes.extend(own.volume_sizes.iter().map(|volume| (None, volume)));
    }
    for (node, usage) in nodes {
        volumes.extend(usage.iter().flat_map(|usage| &usage.volume_sizes).map(|volume| (Some(node), volume)));
    }
    volumes.sort_by_key(|(_, (_, bytes))| std::cmp::Reverse(**bytes));

    let mut rows = Vec::new();
    for (node, (name, bytes)) in volumes {
        rows.push(Vec::from_iter([name.clone(), size(*bytes)].into_iter().chain(node.cloned())));
    }
    printer::table(if nodes.is_empty() { &["VOLUME", "SIZE"] } else { &["VOLUME", "SIZE", "NODE"] }, &rows)
}

/// `None` if there are no folders.
fn folder_table(folders: &[Folder]) -> Option<String> {
    let mut rows = Vec::new();
    for Folder { view: FolderView { path, stack, node }, bytes } in folders {
        let mut row = vec![path.clone(), stack.clone(), bytes.map_or("-".to_owned(), size)];
        row.extend(Some(node.clone()).filter(|node| !node.is_empty()));
        rows.push(row);
    }

    let titles = ["FOLDER", "STACK", "SIZE", "NODE"];
    Some(printer::table(&titles[..rows.first()?.len()], &rows))
}

/// Each type with its size, and with the part that nothing needs.
fn types(usage: &DiskUse) -> [(&'static str, SpaceUse); 7] {
    let trash = trash_bytes(usage);
    [
        ("images", usage.images),
        ("containers", usage.containers),
        ("volumes", usage.volumes),
        ("build cache", usage.build_cache),
        ("snapshots", SpaceUse { total: usage.snapshots, reclaimable: 0 }),
        ("history", usage.history),
        ("trash", SpaceUse { total: trash, reclaimable: trash }),
    ]
}

fn trash_bytes(usage: &DiskUse) -> u64 {
    usage.trash.iter().filter_map(|volume| volume.bytes).sum()
}

/// The removed volumes of all nodes, the newest first; `None` if there are none.
fn trash_table(own: &DiskUse, nodes: &Nodes) -> Option<String> {
    let mut volumes = Vec::new();
    if nodes.is_empty() {
        volumes.extend(own.trash.iter().map(|volume| (None, volume)));
    }
    for (node, usage) in nodes {
        volumes.extend(usage.iter().flat_map(|usage| &usage.trash).map(|volume| (Some(node), volume)));
    }
    volumes.sort_by_key(|(_, volume)| std::cmp::Reverse(volume.removed_at));

    let mut rows = Vec::new();
    for (node, volume) in volumes {
        let mut row = vec![
            volume.id.clone(),
            if volume.anonymous { short(&volume.name, false) } else { volume.name.clone() },
            volume.stack.clone(),
            size(volume.bytes.unwrap_or(0)),
            format!("{} ago", span(volume.removed_ms_ago / 1000)),
            format!("in {}", span(volume.ms_left() / 1000)),
        ];
        row.extend(node.cloned());
        rows.push(row);
    }

    let titles = ["TRASH ID", "VOLUME", "STACK", "SIZE", "REMOVED", "ERASED", "NODE"];
    Some(printer::table(&titles[..rows.first()?.len()], &rows))
}

/// The sums of all nodes that have answered.
fn type_table(own: &DiskUse, nodes: &Nodes, folders: &[Folder]) -> String {
    let all = if nodes.is_empty() { vec![own] } else { Vec::from_iter(nodes.values().flatten()) };
    let mut sums = types(&DiskUse::default());
    for usage in all {
        for ((_, sum), (_, space)) in sums.iter_mut().zip(types(usage)) {
            sum.total += space.total;
            sum.reclaimable += space.reclaimable;
        }
    }

    let of_folders = ("folders", SpaceUse { total: folder_bytes(folders.iter()), reclaimable: 0 });
    let mut rows = Vec::new();
    for (name, space) in sums.into_iter().chain((!folders.is_empty()).then_some(of_folders)) {
        rows.push(vec![name.to_owned(), size(space.total), size(space.reclaimable)]);
    }
    printer::table(&["TYPE", "SIZE", "RECLAIMABLE"], &rows)
}

/// The words after the free bytes, if inodes will run out before them.
fn few_inodes(usage: &DiskUse) -> String {
    /// Few files of images and volumes are larger.
    const FILE_BYTES: u64 = 1 << 20;

    match usage.disk.zip(usage.free_inodes) {
        Some((disk, inodes)) if inodes < disk.free / FILE_BYTES => format!(", but only {inodes} inodes"),
        _ => String::new(),
    }
}

fn node_table(nodes: &Nodes, folders: &[Folder]) -> String {
    let names = types(&DiskUse::default()).map(|(name, _)| name.to_uppercase());
    let header =
        Vec::from_iter(["NODE"].into_iter().chain(names.iter().map(String::as_str)).chain(["FOLDERS", "DISK", "FREE"]));
    let row = |(name, usage): (&String, &Result<DiskUse, String>)| {
        let mut row = vec![name.clone()];
        if let Ok(usage) = usage {
            row.extend(types(usage).map(|(_, space)| size(space.total)));
            row.push(size(folder_bytes(folders.iter().filter(|folder| folder.view.node == *name))));
            row.extend(
                usage.disk.into_iter().flat_map(|disk| [size(disk.total), size(disk.free) + &few_inodes(usage)]),
            );
        }
        row.resize(header.len(), "-".to_owned());
        row
    };
    printer::table(&header, &Vec::from_iter(nodes.iter().map(row)))
}

/// The commands that would free something. Those for data only list it: a user must choose.
fn advice(nodes: &[&DiskUse], option: &str) -> Vec<Vec<String>> {
    let sum = |part: fn(&DiskUse) -> u64| nodes.iter().map(|usage| part(usage)).sum::<u64>();
    let all = [
        (
            format!("orch system prune --all{option}"),
            sum(|usage| usage.images.reclaimable + usage.build_cache.reclaimable + usage.history.reclaimable),
        ),
        (
            "orch volume prune for anonymous volumes, orch volume rm NAME for others".to_owned(),
            sum(|usage| usage.volumes.reclaimable),
        ),
        ("orch system df -v, then orch volume rm --erase ID".to_owned(), sum(trash_bytes)),
        ("orch snapshot ls, then orch snapshot rm NAME".to_owned(), sum(|usage| usage.snapshots)),
        (
            "orch snapshot rm NAME, then orch image prune --all, for their images".to_owned(),
            sum(|usage| usage.snapshot_images),
        ),
    ];
    all.into_iter().filter(|(_, bytes)| *bytes > 0).map(|(command, bytes)| vec![command, size(bytes)]).collect()
}
