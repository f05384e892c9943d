//! Checks that the network between the nodes carries container traffic: probes the path to each node when it joins and periodically, to
//! find blocked ports, a small MTU or wrong checksums.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use orch_api::node::Finding;
use orch_assignment::{MeshAssignment, UNPUBLISHED_SEPARATOR};
use orch_netd::UnderlayVerdict;
use orch_spec::id::NodeId;

use crate::shared::{Path, describe_software_checksums};
use crate::{Shared, chain};

/// Shortest time between two checks for due probes.
const MIN_SCHEDULE_INTERVAL: Duration = Duration::from_secs(1);

/// The paths from this node to the others.
fn paths(mesh: Option<&MeshAssignment>) -> BTreeMap<NodeId, Path> {
    let Some(mesh) = mesh else { return BTreeMap::new() };
    let Some(own) = &mesh.own else { return BTreeMap::new() };
    mesh.peers.iter().map(|peer| (peer.node.clone(), (own.underlay, peer.underlay))).collect()
}

/// This host's address if the kernel must compute the checksums inside tunnels.
pub(crate) fn software_checksums(shared: &Shared) -> Option<IpAddr> {
    shared.network.underlays.lock().software_checksums
}

/// What `system doctor` says of a network card with wrong checksums. It is no problem, since the packets arrive.
pub(crate) fn check(shared: &Shared) -> Option<Finding> {
    let found = describe_software_checksums(software_checksums(shared)?);
    Some(Finding { check: "network card".to_owned(), ok: true, found, remedy: String::new() })
}

/// The network failures to report to the control plane, and the ports that this node does not publish, if they have changed.
pub(crate) fn changed_report(shared: &Shared) -> Option<BTreeMap<NodeId, String>> {
    let unpublished = shared.network.applying.refused.lock().join(UNPUBLISHED_SEPARATOR);
    let unpublished = (!unpublished.is_empty()).then_some(unpublished);
    shared.network.underlays.lock().changed_report(&shared.config.node, unpublished)
}

/// Background task: probes the paths to other nodes when they are due.
pub(crate) async fn watch(shared: Arc<Shared>) {
    let mut version = shared.version.subscribe();
    let mut known = None;
    loop {
        // A probe has this node's announced address, which packets of a translated host do not have before they leave.
        let is_translated = shared.config.translated.load(Relaxed);
        let mesh = if is_translated { None } else { shared.lock().assignment.mesh.clone() };
        let has_changed = mesh != known;
        known = mesh;
        if has_changed {
            shared.network.underlays.lock().set_paths(&paths(known.as_ref()), Instant::now());
        }

        let next = shared.network.underlays.lock().next(Instant::now());
        match next {
            Ok((node, path)) => probe(&shared, &node, path).await,
            Err(due) => {
                let due = due.map(tokio::time::Instant::from_std);
                let sleep = async {
                    match due {
                        Some(due) => tokio::time::sleep_until(due).await,
                        None => std::future::pending().await,
                    }
                };
                tokio::select! {
                    () = sleep => {}
                    changed = version.changed() => if changed.is_err() { return },
                }
                tokio::time::sleep(MIN_SCHEDULE_INTERVAL).await;
            }
        }
    }
}

/// Probes the path to a node now, and returns what its operator must change. A node that answers no probe may only drop ICMP, and the agent
/// itself corrects wrong checksums.
///
/// # Errors
/// When there is no tunnel to that node yet.
pub(crate) async fn fault(shared: &Arc<Shared>, node: &NodeId) -> Result<Option<String>, String> {
    let path = paths(shared.lock().assignment.mesh.as_ref()).remove(node);
    let (_, peer) = path.ok_or_else(|| format!("this node has no tunnel to node {node} yet"))?;
    if shared.config.translated.load(Relaxed) || !peer.is_ipv4() {
        return Ok(None);
    }
    Ok(match verdict(shared, peer).await? {
        UnderlayVerdict::Carries { .. } | UnderlayVerdict::Unreachable | UnderlayVerdict::Checksums => None,
        fault => Some(fault.to_string()),
    })
}

async fn verdict(shared: &Arc<Shared>, peer: IpAddr) -> Result<UnderlayVerdict, String> {
    let netd = shared.netd.clone();
    let probed = tokio::task::spawn_blocking(move || netd.probe_underlay(peer, orch_api::cluster::PORT)).await;
    probed.map_err(|panic| panic.to_string())?.map_err(|error| chain(&error))
}

async fn probe(shared: &Arc<Shared>, node: &NodeId, path: Path) {
    let log = |error: &String| tracing::debug!(node = %node.0, error, "failed to probe the network path to a node");
    let verdict = verdict(shared, path.1).await.inspect_err(log).ok();
    if shared.network.underlays.lock().store(node, path, verdict, Instant::now()) {
        tracing::warn!("{}", describe_software_checksums(path.0));
        shared.network.applying.notify();
    }
    shared.touch();
}
