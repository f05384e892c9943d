//! Copies of a stack (`--copy`): the same file under another name, on a loopback address of its own.
//!
//! [`rewrite`] changes everything in the merged tree that only one stack can have. It runs before the typed model is made, so `config`
//! shows the result.

mod hosts;
pub(crate) mod proxies;
mod sealed;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

pub use hosts::KnownHosts;
pub use sealed::{HostPath, seal};
use sha2::{Digest, Sha256};

pub use crate::model::CopyOf;
use crate::model::lan::is_lan_driver;
use crate::syntax::code;
use crate::syntax::diagnostic::{Diagnostic, Report};
use crate::syntax::node::{Node, Value};

/// The variable that names the stack copy.
pub const VARIABLE: &str = "ORCH_COPY";
/// The variable that has the address of a stack copy.
pub const ADDRESS_VARIABLE: &str = "ORCH_ADDRESS";
/// The name that stands for one of this host and project folder.
const AUTO: &str = "auto";
/// Names of containers add a service and a number, and must fit into a DNS label of 63 bytes.
const MAX_NAME_BYTES: usize = 40;

impl CopyOf {
    /// The stack copy that `--copy` or [`VARIABLE`] names.
    ///
    /// # Errors
    /// Why the name is not valid.
    pub(crate) fn new(original: &str, given: &str, hostname: &str, folder: &str) -> Result<Self, String> {
        let is_plain = |letter: u8| letter.is_ascii_lowercase() || letter.is_ascii_digit() || b"-_".contains(&letter);
        if given.len() > MAX_NAME_BYTES || !given.bytes().all(is_plain) || given.starts_with(['-', '_']) {
            return Err(format!(
                "invalid name of a copy {given:?}: use up to {MAX_NAME_BYTES} lower-case letters, digits, `-` and `_`, the first a letter or digit"
            ));
        }
        let auto = || hex::encode(&Sha256::digest(format!("{hostname}\0{folder}"))[..4]);
        Ok(Self { original: original.to_owned(), name: if given == AUTO { auto() } else { given.to_owned() } })
    }

    /// The name of its stack.
    pub fn stack(&self) -> String {
        format!("{}-{}", self.original, self.name)
    }

    /// The only address on which it publishes ports: one of 127.128.0.0/9, and neither the first nor the last of its /24.
    pub fn address(&self) -> Ipv4Addr {
        let digest = Sha256::digest(self.stack());
        Ipv4Addr::new(127, digest[0] | 0x80, digest[1], digest[2] % 254 + 1)
    }
}

/// Whether an address is one of those of stack copies. Ports that are published on all addresses are not published on these.
pub fn is_copy_address(address: IpAddr) -> bool {
    matches!(address.to_canonical(), IpAddr::V4(four) if four.octets()[0] == 127 && four.octets()[1] >= 128)
}

/// Makes the normalised tree of a stack file that of a copy. Without `hosts`, it keeps no host name.
pub(crate) fn rewrite(report: &mut Report, tree: &mut Node, copy: &CopyOf, hosts: Option<&KnownHosts>) {
    let stack = copy.stack();
    let (containers, images) = (container_names(tree, copy), image_names(tree, copy));
    if let Some(included) = tree.get_mut(crate::extension::snapshot::KEY).and_then(|policy| remove(policy, "include")) {
        crate::load::snapshot_folders::replace_included(tree, &included);
    }
    let written = written_volumes(tree);
    let keeps_host = |name: &str, has_profile| hosts.is_some_and(|known| copy.keeps_host(name, has_profile, known));
    crate::load::key_check::rewrite_routes_for_copy(tree, copy, keeps_host);
    if let Some(snapshots) = tree.get_mut(crate::extension::snapshot::KEY) {
        remove(snapshots, "schedule");
        remove(snapshots, "verify");
    }
    for (key, volume) in entries(tree, "volumes") {
        remove(volume, crate::extension::replicate::KEY);
        let options = volume.some("driver_opts").filter(|options| options.entries().next().is_some());
        let is_tmpfs = options.and_then(|options| options.get("type")?.as_text()) == Some("tmpfs");
        let is_foreign = is_external(volume) || options.is_some() && !is_tmpfs;
        if is_foreign && !written.contains(&key) && is_external(volume) {
            continue;
        }
        if is_foreign && written.contains(&key) {
            ["external", "driver", "driver_opts"].iter().for_each(|key| drop(remove(volume, key)));
        }
        volume.put("name", Node::text(format!("{stack}_{key}"), volume.span));
    }
    for (key, network) in entries(tree, "networks").filter(|(_, network)| !is_external(network)) {
        if let Some(driver) = network.get("driver").filter(|driver| driver.as_text().is_some_and(is_lan_driver)) {
            let name = driver.as_text().unwrap_or_default();
            report.add(impossible(format!("network `{key}`: a copy cannot use `driver: {name}`"), driver));
        }
        if let Some(pools) = network.get_mut("ipam").and_then(|ipam| remove(ipam, "config")) {
            report.add(dropped(&format!("network `{key}`"), "subnet", &pools));
        }
        if let Some(name) =
            network.get_mut("driver_opts").and_then(|it| remove(it, crate::model::network_option::BRIDGE_NAME))
        {
            report.add(dropped(&format!("network `{key}`"), crate::model::network_option::BRIDGE_NAME, &name));
        }
        network.put("name", Node::text(format!("{stack}_{key}"), network.span));
    }
    for (name, service) in entries(tree, "services") {
        rewrite_network(report, &name, service, copy);
        rewrite_references(service, &containers);
        rewrite_image(service, &format!("{stack}-{name}"), &images);
    }
}

fn entries<'t>(tree: &'t mut Node, section: &str) -> impl Iterator<Item = (String, &'t mut Node)> + use<'t> {
    let map = tree.get_mut(section).and_then(Node::as_map_mut).into_iter().flatten();
    map.map(|(key, entry)| (key.to_string(), &mut entry.node)).filter(|(_, node)| node.as_map().is_some())
}

fn services(tree: &Node) -> impl Iterator<Item = (&str, &Node)> {
    tree.get("services").into_iter().flat_map(Node::entries).map(|(name, entry)| (&**name, &entry.node))
}

fn remove(node: &mut Node, key: &str) -> Option<Node> {
    let removed = node.as_map_mut()?.shift_remove(key)?.node;
    (!removed.is_null() && removed.as_list().is_none_or(|items| !items.is_empty())).then_some(removed)
}

fn is_true(node: Option<&Node>) -> bool {
    matches!(node.map(|node| &node.value), Some(Value::Bool(true)))
}

fn is_external(node: &Node) -> bool {
    is_true(node.get("external"))
}

fn impossible(text: String, at: &Node) -> Diagnostic {
    Diagnostic::error(code::NOT_IN_A_COPY, text).at(at.span, "").hint("the copy and the original would share addresses")
}

fn dropped(of: &str, key: &str, at: &Node) -> Diagnostic {
    let text = format!("{of}: `{key}` has no effect in a copy, which gets its own");
    Diagnostic::warning(code::DROPPED_IN_A_COPY, text).at(at.span, "")
}

/// The keys of the volumes that some service mounts writable.
fn written_volumes(tree: &Node) -> Vec<String> {
    let mounts = services(tree).filter_map(|(_, service)| service.get("volumes")).flat_map(Node::items);
    let written = mounts.filter(|mount| !is_true(mount.get("read_only")));
    written.filter_map(|mount| Some(mount.get("source")?.as_text()?.to_owned())).collect()
}

/// The names of the original's containers, and those of the stack copy's.
fn container_names(tree: &Node, copy: &CopyOf) -> BTreeMap<String, String> {
    let names = services(tree).map(|(name, service)| match service.get("container_name").and_then(Node::as_text) {
        Some(fixed) => (fixed.to_owned(), format!("{fixed}-{}", copy.name)),
        None => (format!("{}-{name}-1", copy.original), format!("{}-{name}-1", copy.stack())),
    });
    names.collect()
}

/// The names of the images that the original builds, and those of the stack copy's.
fn image_names(tree: &Node, copy: &CopyOf) -> BTreeMap<String, String> {
    let built = services(tree).filter(|(_, service)| service.some("build").is_some());
    let names = built.map(|(name, service)| {
        let image = service.get("image").and_then(Node::as_text).map(|image| untagged(image).to_owned());
        (image.unwrap_or_else(|| format!("{}-{name}", copy.original)), format!("{}-{name}", copy.stack()))
    });
    names.collect()
}

fn untagged(image: &str) -> &str {
    image.trim_start_matches("docker.io/").trim_start_matches("library/").trim_end_matches(":latest")
}

fn rewrite_image(service: &mut Node, own: &str, images: &BTreeMap<String, String>) {
    let renamed = |node: &Node| images.get(untagged(node.get("image")?.as_text()?));
    for step in service.get_mut("pre_start").and_then(Node::as_list_mut).into_iter().flatten() {
        if let Some(image) = renamed(step) {
            step.put("image", Node::text(image.as_str(), step.span));
        }
    }
    if let Some(build) = service.get_mut("build").filter(|build| !build.is_null()) {
        remove(build, "tags");
        if service.get("image").is_some() {
            service.put("image", Node::text(own, service.key_span("image")));
        }
    } else if let Some(image) = renamed(service) {
        service.put("image", Node::text(image.as_str(), service.key_span("image")));
    }
}

/// Makes `container:NAME` mean the stack copy's container.
fn rewrite_references(service: &mut Node, containers: &BTreeMap<String, String>) {
    let follow = |node: &mut Node| {
        let Some(rest) = node.as_text().and_then(|text| text.strip_prefix("container:")) else { return };
        let (name, mode) = rest.split_at(rest.find(':').unwrap_or(rest.len()));
        if let Some(own) = containers.get(name) {
            *node = Node::text(format!("container:{own}{mode}"), node.span);
        }
    };
    for key in ["network_mode", "pid", "ipc"] {
        service.get_mut(key).into_iter().for_each(follow);
    }
    service.get_mut("volumes_from").and_then(Node::as_list_mut).into_iter().flatten().for_each(follow);
    for from in service.get_mut("volumes_from").and_then(Node::as_list_mut).into_iter().flatten() {
        // A container of another stack: its volumes are that stack's data.
        let foreign = from.as_text().and_then(|text| text.strip_prefix("container:")?.split(':').next());
        if let Some(name) = foreign.filter(|name| !containers.values().any(|own| own == name)) {
            *from = Node::text(format!("container:{name}:ro"), from.span);
        }
    }
}

fn rewrite_network(report: &mut Report, name: &str, service: &mut Node, copy: &CopyOf) {
    let of = format!("service `{name}`");
    if let Some(mode) = service.get("network_mode").filter(|mode| mode.as_text() == Some("host")) {
        report.add(impossible(format!("{of}: a copy cannot use `network_mode: host`"), mode));
    }
    if let Some(address) = remove(service, "mac_address") {
        report.add(dropped(&of, "mac_address", &address));
    }
    let fixed = service.some("container_name").cloned();
    for (_, entry) in service.get_mut("networks").and_then(Node::as_map_mut).into_iter().flatten() {
        let attachment = &mut entry.node;
        for key in ["ipv4_address", "ipv6_address", "mac_address", "link_local_ips"] {
            if let Some(address) = remove(attachment, key) {
                report.add(dropped(&of, key, &address));
            }
        }
        if let Some(fixed) = &fixed {
            let aliases = attachment.get("aliases").map_or(&[][..], Node::items).iter().chain([fixed]).cloned();
            let aliases = Node::new(Value::List(aliases.collect()), fixed.span);
            if attachment.is_null() {
                *attachment = Node::map(fixed.span);
            }
            attachment.put("aliases", aliases);
        }
    }
    if let Some((fixed, span)) = fixed.as_ref().and_then(|fixed| Some((fixed.as_text()?, fixed.span))) {
        service.put("container_name", Node::text(format!("{fixed}-{}", copy.name), span));
    }
    if let Some(ports) = service.get_mut("ports").and_then(Node::as_list_mut) {
        let mut seen = std::collections::BTreeSet::new();
        // Ports that differed only in their address are one now.
        ports.retain_mut(|port| {
            port.put("host_ip", Node::text(copy.address().to_string(), port.span));
            seen.insert(["published", "target", "protocol"].map(|key| port.get(key).and_then(Node::scalar_text)))
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_depends_on_the_name_of_the_stack_alone() {
        let copy = |original: &str, name: &str| CopyOf::new(original, name, "host", "/folder").unwrap();
        assert_eq!(copy("shop", "a-b").address(), copy("shop-a", "b").address());
        assert_ne!(copy("shop", "a").address(), copy("shop", "b").address());
        for number in 0..2000 {
            assert!(is_copy_address(copy("shop", &number.to_string()).address().into()));
        }
        assert!(!is_copy_address(Ipv4Addr::new(127, 127, 255, 1).into()));
    }

    #[test]
    fn auto_differs_by_host_and_folder() {
        let auto = |host, folder| CopyOf::new("shop", AUTO, host, folder).unwrap().name;
        assert_eq!(auto("a", "/x").len(), 8);
        assert_ne!(auto("a", "/x"), auto("a", "/y"));
        assert_ne!(auto("a", "/x"), auto("b", "/x"));
        assert!(["A", "a b", "-a", "a/b", "a.b"].iter().all(|name| CopyOf::new("shop", name, "", "").is_err()));
    }
}
