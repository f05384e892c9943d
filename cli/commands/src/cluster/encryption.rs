//! `cluster encryption`.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::Result;
use orch_api::client::Client;
use orch_api::cluster::ClusterView;
use orch_api::encryption::{EncryptionChange, EncryptionView, NodeEncryption};
use orch_api::routes;
use orch_console::args::ListFormat;
use orch_console::connect::connect;
use orch_console::exit::{Exit, Failure};
use orch_console::printer::{self, Format};
use orch_console::settings::Settings;
use orch_notice as notice;
use orch_spec::network_option::ENCRYPTION_PORT;

/// Time without progress after which the command stops waiting: the managers give a test up long before, and notice a lost node.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for the last handshakes after a change. WireGuard repeats a lost one after five seconds.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(7);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn run(settings: &Settings, change: Option<&str>, list: &ListFormat) -> Result<()> {
    let format = Format::parse(&list.format)?;
    let client = connect(settings)?;
    let view = match change {
        None => client.call(&routes::ENCRYPTION, [], &()).await?,
        Some("on") => carry_out(&client, EncryptionChange::On).await?,
        Some("off") => carry_out(&client, EncryptionChange::Off).await?,
        Some(_) => carry_out(&client, EncryptionChange::Rotate).await?,
    };
    let titles = ["NODE", "STATE", "IMPLEMENTATION", "PEERS", "MTU", ""];
    printer::listing(&format, settings.quiet, &view.nodes, &titles, cells, |node| node.node.clone())
}

fn cells(node: &NodeEncryption) -> Vec<String> {
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    vec![
        node.node.clone(),
        node.state.to_string(),
        or_dash(node.implementation.as_ref().map(ToString::to_string)),
        or_dash(node.public_key.as_ref().map(|_| format!("{}/{}", node.peers_reached, node.peers))),
        or_dash(node.mtu.map(|mtu| mtu.to_string())),
        node.problem.clone().unwrap_or_default(),
    ]
}

/// The first problem of a node that is not down.
fn problem(view: &EncryptionView) -> Option<String> {
    view.nodes
        .iter()
        .filter(|node| !node.down)
        .find_map(|node| Some(format!("{}: {}", node.node, node.problem.as_ref()?)))
}

async fn carry_out(client: &Client, change: EncryptionChange) -> Result<EncryptionView> {
    let mut view = client.call(&routes::CHANGE_ENCRYPTION, [], &change).await?;
    let mut progress = Instant::now();
    while !view.settled || problem(&view).is_some() && progress.elapsed() < HANDSHAKE_TIMEOUT {
        if progress.elapsed() > PROGRESS_TIMEOUT {
            let hint = "the change continues by itself: `orch cluster encryption` shows its state";
            return Err(Failure::new(Exit::Failed, "not all nodes have followed yet").hint(hint).into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        // The leader may change meanwhile.
        let Ok(next) = client.call(&routes::ENCRYPTION, [], &()).await else { continue };
        if next.nodes != view.nodes {
            progress = Instant::now();
        }
        view = next;
    }
    let word = if view.wanted { "on" } else { "off" };
    if view.wanted == (change == EncryptionChange::Off) {
        let why = view.error.as_deref().unwrap_or("another command has switched it back");
        return Err(Failure::new(Exit::Failed, format!("encryption stays {word}: {why}")).into());
    }
    if let Some(problem) = problem(&view) {
        let failure = Failure::new(Exit::Failed, format!("encryption is {word}, with a problem on {problem}"));
        return Err(failure.hint("`orch cluster encryption` shows all nodes").into());
    }
    for node in view.nodes.iter().filter(|node| node.down) {
        printer::say(notice::encryption_awaits_node(&node.node));
    }
    Ok(view)
}

/// Says whether a new cluster encrypts. `is_default`: its user has not chosen.
pub(super) fn describe_new(view: &ClusterView, is_default: bool) {
    if view.encrypted == Some(true) {
        printer::message(&format!("containers' traffic between nodes is encrypted, on UDP port {ENCRYPTION_PORT}"));
    } else if is_default && view.address.parse::<SocketAddr>().is_ok_and(|address| is_public(address.ip())) {
        printer::say(notice::public_traffic_unencrypted());
    }
}

fn is_public(address: IpAddr) -> bool {
    let is_private = match address {
        // 100.64.0.0/10 is shared by providers and VPNs (RFC 6598).
        IpAddr::V4(four) => four.is_private() || four.is_link_local() || matches!(four.octets(), [100, 64..128, ..]),
        IpAddr::V6(six) => six.is_unique_local() || six.is_unicast_link_local(),
    };
    !is_private && !address.is_loopback()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn private_addresses_get_no_warning() {
        let all = ["10.0.0.1", "100.64.0.1", "127.0.0.1", "fd00::1", "203.0.113.9", "2001:db8::1"];
        assert_eq!(all.map(|text| is_public(text.parse().unwrap())), [false, false, false, false, true, true]);
    }
}
