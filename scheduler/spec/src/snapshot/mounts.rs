//! The folders of the host in `x-snapshots`.

use super::{KEY, VOLUME_KEY, boolean};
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

/// Adds the bind mounts with `x-snapshot: false` to `exclude`.
pub(super) fn list_excluded(report: &mut Report, tree: &mut Node, folder: &str) {
    let listed = tree.get(KEY).and_then(|policy| policy.get("exclude")).map_or(&[][..], Node::items);
    let mut sources: Vec<String> = listed.iter().filter_map(Node::as_text).map(|it| paths::join(folder, it)).collect();
    for (source, value) in binds(tree).filter_map(|(source, mount)| Some((source, mount.get(VOLUME_KEY)?))) {
        if boolean(&bind::data(value)) == Some(false) {
            sources.push(source.to_owned());
        } else {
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
