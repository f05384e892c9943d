//! Checks that the hosts of a cluster reach each other: by TCP for the control plane, and through the tunnels of their containers.

use std::time::Duration;

use orch_api::client::{Client, ClientError};
use orch_api::cluster::{ClusterView, PORT};
use orch_api::control::NodeView;
use orch_api::error::Reason;
use orch_api::routes;
use orch_console::exit::{Exit, Failure};
use orch_notice::{self as notice, Notice};
use tokio::time::{Instant, sleep};

pub(super) const FIREWALL_HINT: &str =
    "open that port, and UDP 14789 and 14790, between all hosts, and run this command again; orch changes no firewall";
/// A node that has just joined may not be listed, or not listen, for this long.
const LISTEN_TIME: Duration = Duration::from_secs(4);
/// A node that has just joined may need this long to create its side of a tunnel.
const TUNNEL_SETUP_TIME: Duration = Duration::from_secs(8);
/// A node that has no tunnel after this time will get none.
const TUNNEL_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// `7373 of 192.0.2.1`.
pub(super) fn port_of(address: &str) -> String {
    address.rsplit_once(':').map_or(format!("{PORT} of {address}"), |(host, port)| format!("{port} of {host}"))
}

/// Whether a manager can open a connection to a node. Only its answer decides, since ssh to a busy server may take longer than any limit.
pub(super) async fn reaches(manager: &Client, node: &str) -> bool {
    let begun = Instant::now();
    loop {
        let is_last = begun.elapsed() >= LISTEN_TIME;
        let is_reached = manager.send(routes::NODE_VOLUMES.with([], &()).on_node(node)).await.is_ok();
        if is_reached || is_last {
            return is_reached;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// # Errors
/// When the manager cannot open a connection to a node that has joined.
pub(super) async fn check_reach(manager: &Client, node: &ClusterView) -> Result<(), Failure> {
    if reaches(manager, &node.node).await {
        return Ok(());
    }
    let text =
        format!("it has joined as a {}, but the managers cannot reach TCP port {}", node.role, port_of(&node.address));
    Err(Failure::new(Exit::Failed, text).hint(FIREWALL_HINT))
}

/// Has each of these nodes probe its tunnels to the others, until they work or have had their time. Returns a sentence for each that fails.
pub(super) async fn broken_tunnels(manager: &Client, nodes: &[&NodeView]) -> Vec<Notice> {
    let pairs = nodes.iter().flat_map(|from| nodes.iter().filter(|to| to.id != from.id).map(move |to| (*from, *to)));
    let mut open = Vec::from_iter(pairs);
    let mut broken = Vec::new();
    let begun = Instant::now();
    while !open.is_empty() {
        let waited = begun.elapsed();
        for (from, to) in std::mem::take(&mut open) {
            let why = match manager.send(routes::PROBE_TUNNEL.with([&to.id], &()).on_node(&from.id)).await {
                Ok(None) => continue,
                Err(ClientError::Refused(refusal)) if refusal.reason == Some(Reason::UnknownRoute) => continue,
                Ok(Some(why)) if waited >= TUNNEL_SETUP_TIME => why,
                Err(error) if waited >= TUNNEL_TIMEOUT => error.to_string(),
                _ => {
                    open.push((from, to));
                    continue;
                }
            };
            broken.push(notice::tunnel_closed(&from.hostname, &to.hostname, &why));
        }
        if !open.is_empty() {
            sleep(POLL_INTERVAL).await;
        }
    }
    broken
}
