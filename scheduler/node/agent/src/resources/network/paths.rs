//! Has netd probe the paths of containers and their clients, periodically and for `system doctor`, and keeps what it finds for the node's facts.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use orch_api::node::Finding;
use orch_assignment::{Assignment, TaskAssignment, TaskNetwork};
use orch_netd::SandboxId;
use orch_netd::paths::{Hop, PathReport, ProbeTargets, Probed, ROUND_INTERVAL, Round};

use crate::state::State;
use crate::state::plan::may_change_network;
use crate::state::task::ContainerState;
use crate::{Shared, chain, now_ms};

/// Every second round has new probes. With a round each to be seen, traced and confirmed, a loss is reported within half a minute.
const ROUNDS_PER_TURN: u32 = 2;

/// The tasks whose sandboxes behave like any other: they run, never sleep, and have no firewall or routes of their own.
fn plain_tasks(state: &State) -> Vec<&TaskAssignment> {
    let mut tasks = state.desired();
    let mut changed = BTreeSet::new();
    for task in tasks.iter().filter(|task| may_change_network(task)) {
        changed.insert(match &task.network {
            TaskNetwork::Task(owner) => owner.clone(),
            _ => task.id.clone(),
        });
    }

    tasks.retain(|task| {
        let container = state.observed.tasks.get(&task.id).and_then(|seen| seen.container.as_ref());
        let runs = container.is_some_and(|container| container.state == ContainerState::Running);
        runs && task.idle_ms.is_none() && !changed.contains(&task.id)
    });
    tasks
}

fn targets(state: &State) -> ProbeTargets {
    let tasks = plain_tasks(state);
    let sandboxes = tasks.iter().map(|task| SandboxId(task.id.to_string())).collect();
    let may_sleep = state.desired().into_iter().filter(|task| task.idle_ms.is_some());
    let passive = may_sleep.map(|task| SandboxId(task.id.to_string())).collect();
    let mut targets = ProbeTargets { sandboxes, passive, ..ProbeTargets::default() };

    // A node knows the settings only of those services that have a replica on it.
    let replicas = tasks.iter().filter(|task| task.slot > 0);
    let known: BTreeSet<_> = replicas.map(|task| (&task.stack, &task.service)).collect();
    let Assignment { services, mesh_ports, ingress, .. } = &*state.assignment;
    let of_services = services.iter().map(|assigned| (&assigned.stack, &assigned.service, &assigned.backends));
    let of_ports = mesh_ports.iter().map(|port| (&port.stack, &port.service, &port.backends));
    for (stack, service, backends) in of_services.chain(of_ports) {
        for backend in backends {
            if let IpAddr::V4(address) = backend.address
                && known.contains(&(stack, service))
            {
                targets.awake.insert(address);
            }
        }
    }
    targets.internal_ports = mesh_ports.iter().filter(|port| port.is_internal).map(|port| port.published).collect();

    if let Some(ingress) = ingress {
        add_ingress_targets(ingress, &mut targets);
    }
    targets
}

fn add_ingress_targets(ingress: &orch_assignment::IngressAssignment, targets: &mut ProbeTargets) {
    for route in &ingress.routes {
        let has_tls = route.route.tls != orch_spec::ingress::Tls::None;
        let (port, usual) = if has_tls { (ingress.https_port, 443) } else { (ingress.http_port, 80) };
        targets.ingress_ports.insert(port);
        // The clients of a local name, or another proxy in front of this one, may be on the host itself.
        if port == usual && ingress.trusted_proxies.is_empty() && !orch_spec::ingress::host::is_local(&route.route.host)
        {
            targets.public_ingress_ports.insert(port);
        }

        for backend in route.backends.iter().filter(|backend| !backend.is_on_host) {
            let SocketAddr::V4(address) = backend.address else { continue };
            targets.route_backends.insert(address);
            if !backend.sleeps {
                targets.awake.insert(*address.ip());
            }
        }
    }
}

/// The number of the present turn, on which nodes agree as far as their clocks do.
fn turn() -> u64 {
    now_ms() / 1000 / (ROUND_INTERVAL * ROUNDS_PER_TURN).as_secs()
}

/// Runs a round, and blocks meanwhile.
fn probe(shared: &Shared, round: Round) -> Result<PathReport, String> {
    let targets = targets(&shared.lock());
    shared.netd.probe_paths(&targets, round).map_err(|error| chain(&error))
}

/// Background task: a round of probes at each interval.
pub(crate) async fn watch(shared: Arc<Shared>) {
    if !shared.config.probes_paths {
        return;
    }

    let mut has_warned = false;
    let mut silent = BTreeSet::new();
    for number in (1..=ROUNDS_PER_TURN).cycle() {
        tokio::time::sleep(ROUND_INTERVAL).await;
        let round = if number == ROUNDS_PER_TURN { Round::Turn(turn()) } else { Round::Repeats };
        let inner = shared.clone();
        let Ok(probed) = tokio::task::spawn_blocking(move || probe(&inner, round)).await else { continue };
        let report = probed.unwrap_or_else(|error| {
            if !std::mem::replace(&mut has_warned, true) {
                tracing::info!(error, "this host's network paths are not probed");
            }
            PathReport::default()
        });

        // The network between the nodes may have lost the probe, and only the probe of the tunnel can tell.
        let lost = report.probed.iter().filter(|probe| !probe.has_passed && is_tunnelled(probe));
        let was_silent = std::mem::replace(&mut silent, lost.filter_map(|probe| probe.peer).collect());
        for peer in silent.difference(&was_silent) {
            shared.network.underlays.lock().suspect(*peer, Instant::now());
            shared.touch();
        }

        let previous = std::mem::replace(&mut *shared.network.broken_paths.lock(), report.broken.clone());
        for path in report.broken.iter().filter(|path| !previous.contains(path)) {
            tracing::warn!(remedy = path.cause.remedy(), "this host loses {path}");
        }
        for path in previous.iter().filter(|path| report.broken.iter().all(|other| other.hop != path.hop)) {
            tracing::info!("this host no longer loses packets {}", path.hop);
        }
        if previous != report.broken {
            shared.network.paths_changed.notify_one();
        }
    }
}

fn is_tunnelled(probe: &Probed) -> bool {
    probe.peer.is_some() && matches!(probe.hop, Hop::Overlay | Hop::Mesh | Hop::Route)
}

/// The checks of `system doctor`: a round of probes now. Blocks.
pub(crate) fn check(shared: &Shared) -> Vec<Finding> {
    let unprobed = |why: &str| vec![finding("probes", true, format!("none; {why}"), String::new())];
    if !shared.config.probes_paths {
        return unprobed("ORCH_PATH_PROBES is false");
    }
    match probe(shared, Round::Check(turn())) {
        Ok(report) => findings(&report),
        Err(error) => unprobed(&error),
    }
}

fn finding(subject: &str, ok: bool, found: String, remedy: String) -> Finding {
    Finding { check: format!("{}{subject}", Finding::PATH_PREFIX), ok, found, remedy }
}

/// One finding for each hop that was probed or is broken.
fn findings(report: &PathReport) -> Vec<Finding> {
    let mut findings = Vec::new();
    for hop in Hop::ALL {
        let subject = hop.to_string();
        if let Some(path) = report.broken.iter().find(|path| path.hop == hop) {
            findings.push(finding(&subject, false, format!("this host loses {path}"), path.cause.remedy()));
            continue;
        }
        if let Some(note) = report.notes.get(&hop) {
            findings.push(finding(&subject, true, note.to_string(), String::new()));
            continue;
        }

        let probes: Vec<_> = report.probed.iter().filter(|probe| probe.hop == hop).collect();
        let Some(lost) = probes.iter().find(|probe| !probe.has_passed) else {
            let found = match hop {
                Hop::WayOut => "works as far as this host's uplink; no packet was sent beyond it",
                Hop::Port if probes.iter().all(|probe| probe.peer.is_none()) => {
                    "works from this host; not tried from outside"
                }
                _ => "works",
            };
            if !probes.is_empty() {
                findings.push(finding(&subject, true, found.to_owned(), String::new()));
            }
            continue;
        };

        let node = lost.peer.map(|peer| format!(" on node {peer}")).unwrap_or_default();
        let found = format!("no answer from {}{node}", lost.to);
        let is_up = report.probed.iter().any(|probe| probe.has_passed && probe.peer == lost.peer);
        findings.push(if is_tunnelled(lost) && is_up {
            let remedy = "`orch status` names a node that loses these packets; else check that container, and this host's output rules";
            finding(&subject, false, found, remedy.to_owned())
        } else {
            // The node may be down, or a provider's firewall may close the port to other nodes on purpose.
            finding(&subject, true, format!("unknown; {found}; `orch status` names a node that loses these packets"), String::new())
        });
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silent_container_fails_a_check_only_if_its_node_answers_another_probe() {
        let probe = |hop, has_passed| Probed {
            hop,
            to: "10.1.0.3:80".parse().unwrap(),
            peer: Some([192, 0, 2, 2].into()),
            has_passed,
        };
        let passed = |probed| {
            let findings = findings(&PathReport { probed, ..PathReport::default() });
            Vec::from_iter(findings.iter().map(|finding| finding.ok))
        };
        assert_eq!(passed(vec![probe(Hop::Overlay, false), probe(Hop::Mesh, false)]), [true, true]);
        assert_eq!(passed(vec![probe(Hop::Overlay, true), probe(Hop::Mesh, false)]), [true, false]);
        assert_eq!(passed(vec![probe(Hop::Overlay, true), probe(Hop::Port, false)]), [true, true]);
    }
}
