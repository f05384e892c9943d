//! The folders of the host in `x-snapshots`.

use std::collections::BTreeMap;
use std::path::Path;

use super::{KEY, Policy, VOLUME_KEY, boolean, is_folder, texts};
use crate::model::{Data, MountSource, ServiceSpec, StackSpec, VolumeSpec};
use crate::node::{Node, Value};
use crate::problem::{Problem, Report};
use crate::{bind, code, paths};

/// The bind mounts of all services, each with its source.
fn binds(tree: &Node) -> impl Iterator<Item = (&str, &Node)> {
    let services = tree.get("services").into_iter().flat_map(Node::entries);
    let mounts = services.filter_map(|(_, service)| service.node.get("volumes")).flat_map(Node::items);
    let binds = mounts.filter(|mount| mount.get("type").and_then(Node::as_text) == Some("bind"));
    binds.filter_map(|mount| Some((mount.get("source")?.as_text()?, mount)))
}

fn is_excluded(mount: &Node) -> bool {
    mount.get(VOLUME_KEY).is_some_and(|value| boolean(&bind::data(value)) == Some(false))
}

/// Adds the bind mounts with `x-snapshot: false` to `exclude`.
pub(super) fn list_excluded(report: &mut Report, tree: &mut Node, folder: &str) {
    let listed = tree.get(KEY).and_then(|policy| policy.get("exclude")).map_or(&[][..], Node::items);
    let mut sources: Vec<String> = listed.iter().filter_map(Node::as_text).map(|it| paths::join(folder, it)).collect();
    for (source, mount) in binds(tree) {
        if is_excluded(mount) {
            sources.push(source.to_owned());
        } else if let Some(value) = mount.get(VOLUME_KEY) {
            let text = format!("`{VOLUME_KEY}` of a bind mount can only be `false`");
            report.add(Problem::warning(code::NOT_CARRIED_OUT, text).at(value.span, ""));
        }
    }
    sources.sort();
    sources.dedup();
    if let Some(policy) = tree.get_mut(KEY).filter(|policy| policy.as_map().is_some() && !sources.is_empty()) {
        let items = sources.into_iter().map(|source| Node::text(source, policy.span)).collect();
        policy.put("exclude", Node::new(Value::List(items), policy.span));
    }
}

/// Whether the `o` of a volume's options makes it a folder of the host.
pub(super) fn is_bind(options: &str) -> bool {
    options.split(',').any(|word| matches!(word.trim(), "bind" | "rbind"))
}

/// The folder of a volume with `o: bind`.
fn bound_device(volume: &Node) -> Option<&str> {
    let option = |key: &str| volume.get("driver_opts")?.get(key)?.as_text();
    option("device").filter(|_| option("o").is_some_and(is_bind))
}

/// The key of a folder in snapshots. It comes from the path within the project, so a copy in another checkout has the same.
fn key_of(path: &str, project: &str) -> String {
    let inner = Path::new(path).strip_prefix(project).unwrap_or(Path::new(path)).to_string_lossy().into_owned();
    let words = inner.split(|letter: char| !letter.is_ascii_alphanumeric() && !"._".contains(letter));
    ["folder"].into_iter().chain(words.filter(|word| !word.is_empty())).collect::<Vec<_>>().join("-")
}

/// The value of `include`: the loader's mapping, or a list of absolute paths.
pub(super) fn folders(value: &Data) -> Option<BTreeMap<String, String>> {
    let Data::Map(map) = value else {
        return Some(texts(value)?.into_iter().map(|path| (key_of(&path, ""), path)).collect());
    };
    let is_plain = |key: &str| !key.contains([':', '@', '/']);
    let entry = |(key, path): (&String, &Data)| match path {
        Data::Text(path) if is_plain(key) => Some((key.clone(), path.clone())),
        _ => None,
    };
    map.iter().map(entry).collect()
}

/// The key and the path of an entry of `include`, or what is wrong with it. `key`: the one that a mapping gives it.
fn resolve(tree: &Node, text: &str, key: Option<&str>, project: &str) -> Result<(String, String), String> {
    let name = key.unwrap_or(text);
    if let Some(volume) = tree.get("volumes").and_then(|all| all.get(name)) {
        let device = bound_device(volume);
        let wrong =
            || format!("volume `{name}` has no `o: bind`; volumes without `driver_opts` are in snapshots anyway");
        return Ok((name.to_owned(), paths::join(project, device.ok_or_else(wrong)?)));
    }
    let writable =
        binds(tree).filter(|(_, mount)| mount.get("read_only").and_then(|it| boolean(&bind::data(it))) != Some(true));
    let mut sources = writable.map(|(source, _)| paths::join(project, source));
    let is_it = |source: &String| match text.strip_prefix("~/") {
        Some(rest) => Path::new(source).ends_with(rest),
        None => *source == paths::join(project, text),
    };
    let path =
        sources.find(is_it).ok_or(format!("`{text}` is neither the source of a writable bind mount nor a volume"))?;
    let key = key.map_or_else(|| key_of(&path, project), str::to_owned);
    if tree.get("volumes").and_then(|all| all.get(&key)).is_some() {
        return Err(format!("`{text}` would be called `{key}` in snapshots, like a volume"));
    }
    Ok((key, path))
}

/// Checks `include`, and makes it a mapping from keys to absolute paths.
pub(super) fn resolve_included(report: &mut Report, tree: &mut Node, project: &str) {
    let Some((policy, include)) = tree.get(KEY).and_then(|policy| Some((policy, policy.some("include")?))) else {
        return;
    };
    if folders(&bind::data(include)).is_none() {
        return;
    }
    let repo = policy.get("repo").and_then(Node::as_text).filter(|repo| !repo.is_empty() && is_folder(repo));
    let (mut resolved, repo) = (Node::map(include.span), repo.map(|repo| paths::join(project, repo)));
    let listed = include.items().iter().map(|item| (None, item));
    for (key, item) in listed.chain(include.entries().map(|(key, entry)| (Some(&**key), &entry.node))) {
        let text = item.as_text().unwrap_or_default();
        let found = resolve(tree, text, key, project).and_then(|(key, path)| {
            let overlaps = |other: &str| Path::new(other).starts_with(&path) || Path::new(&path).starts_with(other);
            let mut others = resolved.entries().filter_map(|(its, entry)| Some((its, entry.node.as_text()?)));
            match others.find(|(its, other)| ***its == *key || overlaps(other)) {
                Some((_, other)) if overlaps(other) => {
                    Err(format!("`{text}` overlaps {other}; list only the outer folder"))
                }
                Some((_, other)) => Err(format!("`{text}` and {other} would both be called `{key}` in snapshots")),
                None if repo.as_deref().is_some_and(overlaps) => Err(format!("`{text}` overlaps the repository")),
                None if Path::new(project).starts_with(&path) => Err(format!(
                    "`{text}` has the stack file, which a restore would replace; list the folders with data"
                )),
                None if let Some((source, _)) = binds(tree).find(|(source, mount)| {
                    is_excluded(mount) && Path::new(&paths::join(project, source)).starts_with(&path)
                }) =>
                {
                    Err(format!("`{text}` has {source}, whose mount says `{VOLUME_KEY}: false`"))
                }
                None => Ok((key, path)),
            }
        });
        match found {
            Ok((key, path)) => resolved.put(&key, Node::text(path, item.span)),
            Err(why) => {
                report.add(Problem::error(code::BAD_VALUE, format!("`{KEY}.include`: {why}")).at(item.span, ""))
            }
        }
    }
    tree.get_mut(KEY).into_iter().for_each(|policy| policy.put("include", resolved.clone()));
}

/// Gives the included folders of an `x-snapshots` these paths, by key. Returns the former and the new path of each that has changed.
pub fn move_included(policy: &mut Data, paths: &BTreeMap<String, String>) -> Vec<(String, String)> {
    let (mut include, mut moves) = (Policy::new(policy).include, Vec::new());
    for (key, path) in &mut include {
        if let Some(new) = paths.get(key).filter(|new| new.starts_with('/') && *new != path) {
            moves.push((std::mem::replace(path, new.clone()), new.clone()));
        }
    }
    if let (Data::Map(map), false) = (policy, moves.is_empty()) {
        let include = include.into_iter().map(|(key, path)| (key, Data::Text(path)));
        map.insert("include".to_owned(), Data::Map(include.collect()));
    }
    moves
}

impl StackSpec {
    /// [`move_included`] with the mounts of those folders, and of the paths in them.
    pub fn move_included(&mut self, paths: &BTreeMap<String, String>) {
        let moves = self.extensions.get_mut(KEY).map(|policy| move_included(policy, paths)).unwrap_or_default();
        self.move_mounts(&moves);
    }

    /// Moves the mounts of each first folder, and of the paths in it, to the second.
    pub fn move_mounts(&mut self, moves: &[(String, String)]) {
        self.services.values_mut().for_each(|service| service.move_binds(moves));
        let bound = self.volumes.values_mut().filter(|it| VolumeSpec::bound_folder(&it.driver_opts).is_some());
        bound.filter_map(|it| it.driver_opts.get_mut("device")).for_each(|path| move_path(path, moves));
    }
}

impl ServiceSpec {
    /// [`StackSpec::move_mounts`] for its bind mounts.
    pub fn move_binds(&mut self, moves: &[(String, String)]) {
        for mount in &mut self.volumes {
            if let MountSource::Bind { path, .. } = &mut mount.source {
                move_path(path, moves);
            }
        }
    }
}

fn move_path(path: &mut String, moves: &[(String, String)]) {
    let moved =
        |(from, to): &(String, String)| Some(paths::join(to, Path::new(path).strip_prefix(from).ok()?.to_str()?));
    if let Some(new) = moves.iter().find_map(moved) {
        *path = new;
    }
}

/// Gives a stack copy volumes in place of these included folders, by key.
pub(crate) fn replace_included(tree: &mut Node, included: &Node) {
    for (key, folder) in included.entries().filter_map(|(key, entry)| Some((key, entry.node.as_text()?))) {
        let others = tree.get("volumes").into_iter().flat_map(Node::entries).filter(|(its, _)| *its != key);
        let devices: BTreeMap<String, String> = others
            .filter_map(|(its, volume)| Some((its.to_string(), bound_device(&volume.node)?.to_owned())))
            .collect();
        let services = tree.get_mut("services").and_then(Node::as_map_mut).into_iter().flatten();
        let mounts = services.filter_map(|(_, service)| service.node.get_mut("volumes")?.as_list_mut()).flatten();
        for mount in mounts {
            let source = mount.get("source").and_then(Node::as_text).unwrap_or_default();
            let source = match mount.get("type").and_then(Node::as_text) {
                Some("bind") => source,
                Some("volume") if let Some(device) = devices.get(source) => device,
                _ => continue,
            };
            let Ok(below) = Path::new(source).strip_prefix(folder) else { continue };
            let (span, mut options) = (mount.span, Node::map(mount.span));
            options.put("nocopy", Node::new(Value::Bool(true), span));
            if let Some(below) = below.to_str().filter(|below| !below.is_empty()) {
                options.put("subpath", Node::text(below, span));
            }
            mount.as_map_mut().map(|map| map.shift_remove("bind"));
            mount.put("type", Node::text("volume", span));
            mount.put("source", Node::text(&**key, span));
            mount.put("volume", options);
        }
        let mut volumes = tree.some("volumes").cloned().unwrap_or_else(|| Node::map(included.span));
        if volumes.get(key).is_none() {
            volumes.put(key, Node::map(included.span));
        }
        tree.put("volumes", volumes);
    }
}
