//! The model as the table of the manual.

use super::model::{Client, Target, WayOut, allows};

/// The page that shows the table.
pub const PAGE: &str = "docs/concepts/networks.md";

const COLUMNS: [(&str, Client); 5] = [
    ("a container", Client::Container(WayOut::Open)),
    ("with only `internal` networks", Client::Container(WayOut::Internal)),
    ("with `x-egress`", Client::Container(WayOut::Unlisted)),
    ("a host", Client::Host),
    ("another machine", Client::Outside),
];

const ROWS: [(&str, Target); 12] = [
    ("a container, on a network that both are on", Target::Neighbour),
    ("the virtual address of a service on such a network", Target::Service),
    ("another container of the same host", Target::LocalContainer),
    ("a container of another host, on the port behind its route or published port", Target::RemoteWayIn),
    ("any other port of that container", Target::RemoteContainer),
    ("a route", Target::Route),
    ("a published port", Target::Published),
    (
        "a published port, by [an IP version that does not lead to its container](../networking.md#ipv6)",
        Target::OtherVersion,
    ),
    (
        "in a cluster, the published port of a service with only `internal` networks, on a host with a replica",
        Target::InternalPort,
    ),
    ("a port or route on the host's loopback addresses, such as those of a copy", Target::Loopback),
    ("a server on the host, at the network's gateway address", Target::Gateway),
    ("any other server on a host or another machine", Target::Machine),
];

/// Whether the pair can occur: only containers are on networks, and a machine outside has no host.
fn exists(client: Client, target: Target) -> bool {
    match target {
        Target::Neighbour | Target::Service | Target::Gateway => matches!(client, Client::Container(_)),
        Target::LocalContainer => client != Client::Outside,
        _ => true,
    }
}

/// The pairs that have a cell.
pub fn cells() -> impl Iterator<Item = (Client, Target)> {
    let pairs = ROWS.into_iter().flat_map(|(_, target)| COLUMNS.map(|(_, client)| (client, target)));
    pairs.filter(|(client, target)| exists(*client, *target))
}

fn cell(client: Client, target: Target) -> &'static str {
    if !exists(client, target) {
        return "";
    }

    let can_be_listed =
        client == Client::Container(WayOut::Unlisted) && allows(Client::Container(WayOut::Open), target);
    match allows(client, target) {
        true => "yes",
        false if can_be_listed => "if listed",
        false => "no",
    }
}

/// The table in Markdown.
#[must_use]
pub fn text() -> String {
    let mut text = format!("| to | from {} |\n", COLUMNS.map(|(title, _)| title).join(" | "));
    text += &format!("|---|{}\n", "---|".repeat(COLUMNS.len()));
    for (title, target) in ROWS {
        text += &format!("| {title} | {} |\n", COLUMNS.map(|(_, client)| cell(client, target)).join(" | "));
    }
    text
}
