//! Tries with real packets the paths that containers and their clients need, and finds what drops them. It knows no other program.
//!
//! Probes start in the sandboxes of running containers and on the host, and have their real addresses and ports, so they meet the same
//! rules as users' packets. A sandbox of their own would need an address that all nodes know, or a subnet that other rules apply to.
//!
//! 1. In each turn, a node sends a few probes for each [`Hop`] (`plan`, `attempt`, `packet`).
//! 2. It repeats a failed probe in every round, with a sign that nodes count.
//! 3. Each node that sees this sign switches nftables' trace on for such packets (`trace`).
//! 4. The node that loses the packet reports it (`judge`, `cause`), once that has recurred (`findings`).
//! 5. A firewall that drops a probe but admits other clients breaks nothing. Its rules show that (`clients`).
//!
//! Nodes exchange nothing else, and kernels answer the probes, so a peer of any version can be probed. Only IPv4 is probed.

mod attempt;
mod cause;
mod clients;
mod findings;
mod hop;
mod judge;
mod packet;
mod plan;
mod trace;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::time::{Duration, Instant};

use self::attempt::Outcome;
use self::clients::Access;
use self::findings::Findings;
pub use self::hop::{BrokenPath, Cause, Chain, Hop, Note};
use self::judge::{Flow, Surroundings};
use self::packet::{Role, Tag};
pub use self::plan::ProbeTargets;
use self::plan::{Node, Plan, Probe};
use self::trace::Event;
use crate::error::NetdError;
use crate::fabric::cluster::DesiredCluster;
use crate::host::Host;
use crate::kernel::netlink::NetlinkSocket;
use crate::kernel::nft::Family;
use crate::kernel::nft::forecast::Firewall;
use crate::kernel::nft::probes::{self, Ports};
use crate::kernel::nft::side_table::SideTable;
use crate::sandboxes::Sandboxes;

/// The time between two rounds that the limits here assume.
pub const ROUND_INTERVAL: Duration = Duration::from_secs(5);
/// How long a node traces after it has seen a repeated probe: the next ones come within two rounds.
const TRACE_DURATION: Duration = Duration::from_secs(12);
/// The failed probes of one hop that are repeated. Further ones wait, so that the cost has a limit.
const MAX_REPEATED_PER_HOP: usize = 3;
/// The attempts in one round for a failed probe of a published port: each may reach another container.
const PORT_ATTEMPTS: usize = 4;
/// The events that are read in one round. A packet causes about thirty.
const MAX_TRACE_EVENTS: usize = 20_000;
/// How long a probe that a firewall drops on purpose is not repeated. Repeats keep the trace on, which costs every packet of the host.
const RESTRICTION_LIFETIME: Duration = Duration::from_secs(300);
/// The ports for which a turn reads the firewall's rules. A rule that breaks published ports applies to all of them.
const MAX_ENTRANCES_PER_HOP: usize = 16;
/// The published ports for which the rules are read on request. A command waits for that.
const MAX_LISTED_PORTS: usize = 256;
/// `NFNLGRP_NFTRACE`.
const TRACE_GROUP: u32 = 9;

/// Which probes a round sends besides the failed ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Round {
    /// None.
    Repeats,
    /// Those of the turn with this number. If all nodes count turns alike, each turn reaches every node.
    Turn(u64),
    /// The same for a person who waits: a loss needs no confirmation.
    Check(u64),
}

/// One probe of a round.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Probed {
    /// Its hop.
    pub hop: Hop,
    /// Its destination.
    pub to: SocketAddrV4,
    /// The other node that it passes.
    pub peer: Option<IpAddr>,
    /// Whether it has passed.
    pub has_passed: bool,
}

/// The result of [`crate::Netd::probe_paths`].
#[derive(Debug, Clone, Default)]
pub struct PathReport {
    /// The probes that this node has sent.
    pub probed: Vec<Probed>,
    /// Where this host loses packets, also those of other nodes' probes.
    pub broken: Vec<BrokenPath>,
    /// What limits a hop without breaking it.
    pub notes: BTreeMap<Hop, Note>,
}

/// What lasts from round to round.
#[derive(Debug, Default)]
pub(crate) struct Prober {
    failing: Vec<Probe>,
    /// Those of them that have passed in the last round. They are repeated once more: another node may have seen their last loss in
    /// the same round as their success.
    recovering: Vec<Probe>,
    /// The probes that this host's firewall drops on purpose, each with the time of that finding.
    restricted: Vec<(Probe, Instant)>,
    findings: Findings,
    firewall: Firewall,
    /// The number of the last attempt.
    number: u8,
    /// The repeated probes that the table had counted at the last look.
    repeats_seen: u64,
    traces_until: Option<Instant>,
    /// Receives the trace, while its table exists.
    trace: Option<NetlinkSocket>,
}

fn ports_of(cluster: &DesiredCluster) -> Ports {
    Ports {
        tunnel: cluster.underlay.map(|underlay| underlay.port),
        wireguard: cluster.encryption.as_ref().map(|encryption| encryption.port),
    }
}

impl Prober {
    pub(crate) fn new() -> Prober {
        // Nodes that start together must not use the same numbers.
        Prober { number: crate::dns::random::unpredictable() as u8, ..Prober::default() }
    }

    /// Runs one round. The calling thread is in the host's namespace.
    pub(crate) fn run(
        &mut self,
        all: &Sandboxes,
        targets: &ProbeTargets,
        round: Round,
    ) -> Result<PathReport, NetdError> {
        let host = &all.host;
        let start = Instant::now();
        let cluster = all.fabric.desired();
        if !ensure_table(all, ports_of(&cluster))? {
            self.stop_trace(host);
            *self = Prober::new();
            return Ok(PathReport::default());
        }
        let mut report = PathReport::default();
        let mut flows = Vec::new();
        let mut results = Vec::new();
        if round != Round::Repeats || !self.failing.is_empty() {
            let plan = plan(all, &cluster, targets)?;
            self.failing.retain(|probe| plan.has(probe));
            self.restricted
                .retain(|(_, since)| since.elapsed() < RESTRICTION_LIFETIME && !matches!(round, Round::Check(_)));
            if let Round::Turn(turn) | Round::Check(turn) = round {
                results = self.send_due(host, &plan, turn);
                flows = self.check_entrances(all, &plan, &mut report.notes);
            }
        }
        if cluster.underlay.is_some() && self.has_seen_repeats(host) {
            self.traces_until = Some(start + TRACE_DURATION);
        }
        let is_asked = self.traces_until.is_some_and(|until| start < until);
        if is_asked || !self.failing.is_empty() {
            self.start_trace(host, ports_of(&cluster))?;
        }
        let repeated = self.repeat(host);
        flows.extend(self.read_trace(all, &cluster, targets, &repeated, &mut report.notes));
        self.findings.record(&flows, Instant::now());
        if !is_asked {
            self.stop_trace(host);
        }
        results.extend(repeated.into_iter().map(|(probe, _, outcome)| (probe, outcome)));
        for (Probe { hop, to, peer, .. }, outcome) in results {
            if let Outcome::Noted(note) = outcome {
                report.notes.insert(hop, note);
            } else if outcome != Outcome::Skipped {
                report.probed.push(Probed { hop, to, peer, has_passed: outcome == Outcome::Passed });
            }
        }
        report.broken = self.findings.broken(matches!(round, Round::Check(_)).then_some(start));
        Ok(report)
    }

    fn next_tag(&mut self, hop: Hop) -> Tag {
        self.number = self.number.wrapping_add(1);
        Tag { hop, number: self.number }
    }

    /// Sends the probes of a turn. Returns those that are not to be repeated.
    fn send_due(&mut self, host: &Host, plan: &Plan, turn: u64) -> Vec<(Probe, Outcome)> {
        let mut results = Vec::new();
        for probe in plan.due(turn) {
            if self.failing.contains(&probe) || self.restricted.iter().any(|(other, _)| *other == probe) {
                continue;
            }
            let outcome = attempt::run(host, &probe, self.next_tag(probe.hop), false);
            // Probes of the way out share their counters.
            let limit = if probe.hop == Hop::WayOut { 1 } else { MAX_REPEATED_PER_HOP };
            let has_room = self.failing.iter().filter(|other| other.hop == probe.hop).count() < limit;
            if matches!(outcome, Outcome::Failed(_)) && has_room {
                self.failing.push(probe);
            } else {
                results.push((probe, outcome));
            }
        }
        results
    }

    /// The flows of clients outside, on a host that no other node probes.
    fn check_entrances(
        &mut self,
        all: &Sandboxes,
        plan: &Plan,
        notes: &mut BTreeMap<Hop, Note>,
    ) -> Vec<(Flow, Option<Cause>)> {
        let mut flows = Vec::new();
        let Some(uplink) = clients::uplink(&all.host) else { return flows };
        let bridges = containers(all);
        for hop in [Hop::Port, Hop::Ingress] {
            for entrance in plan.unprobed_entrances().iter().filter(|it| it.hop == hop).take(MAX_ENTRANCES_PER_HOP) {
                let bridge = entrance.container.and_then(|container| bridges.get(container.ip()).copied());
                if bridge.is_none() && entrance.container.is_some() {
                    continue;
                }
                let ends = (Ipv4Addr::UNSPECIFIED, Ipv4Addr::UNSPECIFIED);
                let flow = Flow { hop, ends, port: Some(entrance.port), peer: None };
                match clients::access(&all.host, &mut self.firewall, entrance, (&uplink, bridge)) {
                    Ok(Access::Open) => flows.push((flow, None)),
                    Ok(Access::Limited(note)) => {
                        flows.push((flow, None));
                        notes.insert(hop, note);
                    }
                    Ok(Access::Broken(cause)) => flows.push((flow, Some(cause))),
                    // Mostly a firewall that reloads.
                    Err(error) => tracing::debug!(%error, "failed to read the rules of a firewall"),
                }
            }
        }
        flows
    }

    /// See [`crate::Netd::ports_past_firewall`]. The calling thread is in the host's namespace.
    pub(crate) fn ports_past_firewall(&mut self, all: &Sandboxes) -> Result<BTreeSet<u16>, NetdError> {
        let mut open = BTreeSet::new();
        if crate::host::foreign::closed_input_chains()?.is_empty() {
            return Ok(open);
        }
        let Some(uplink) = clients::uplink(&all.host) else { return Ok(open) };

        let passive = all.state().sandboxes.keys().cloned().collect();
        let plan = plan(all, &all.fabric.desired(), &ProbeTargets { passive, ..ProbeTargets::default() })?;
        let bridges = containers(all);
        for entrance in plan.entrances().iter().take(MAX_LISTED_PORTS) {
            let bridge = entrance.container.and_then(|container| bridges.get(container.ip()).copied());
            let bypasses = clients::bypasses_firewall(&all.host, &mut self.firewall, entrance, (&uplink, bridge));
            if bypasses.map_err(NetdError::link("read the rules of a firewall"))? {
                open.insert(entrance.port);
            }
        }
        Ok(open)
    }

    /// Repeats the failed probes, side by side because each may wait for its timeout. Returns the last attempt of each.
    fn repeat(&mut self, host: &Host) -> Vec<(Probe, Tag, Outcome)> {
        let mut repeated = Vec::new();
        std::thread::scope(|scope| {
            let mut threads = Vec::new();
            for probe in std::mem::take(&mut self.failing) {
                let tags = [(); PORT_ATTEMPTS].map(|()| self.next_tag(probe.hop));
                let attempts = move || repeat_one(host, probe, tags);
                threads.extend(std::thread::Builder::new().name("netd-probe".into()).spawn_scoped(scope, attempts));
            }
            repeated.extend(threads.into_iter().filter_map(|thread| thread.join().ok()));
        });
        let recovered = std::mem::take(&mut self.recovering);
        for (probe, _, outcome) in &repeated {
            let is_recovering = *outcome == Outcome::Passed && probe.peer.is_some() && !recovered.contains(probe);
            if is_recovering {
                self.recovering.push(probe.clone());
            }
            if is_recovering || matches!(outcome, Outcome::Failed(_)) {
                self.failing.push(probe.clone());
            }
        }
        repeated
    }

    fn has_seen_repeats(&mut self, host: &Host) -> bool {
        let table = SideTable { family: Family::Inet, name: &host.names.probe_table() };
        let seen = table.counted(host.table().socket(), probes::REPEATS).unwrap_or(self.repeats_seen);
        std::mem::replace(&mut self.repeats_seen, seen) < seen
    }

    fn start_trace(&mut self, host: &Host, ports: Ports) -> Result<(), NetdError> {
        if self.trace.is_some() {
            return Ok(());
        }
        let open = || {
            let socket = NetlinkSocket::open(libc::NETLINK_NETFILTER)?;
            socket.membership(TRACE_GROUP).join().map(|()| socket)
        };
        let socket = open().map_err(NetdError::system("receive the trace of nftables"))?;
        let written = probes::write_trace(host.table().socket(), &host.names.trace_table(), ports);
        written.map_err(NetdError::link("trace probes"))?;
        self.trace = Some(socket);
        Ok(())
    }

    fn stop_trace(&mut self, host: &Host) {
        if self.trace.take().is_some() {
            probes::delete(host.table().socket(), &host.names.trace_table());
        }
    }

    /// The flows that have passed this host since the last round, and those that it has lost.
    fn read_trace(
        &mut self,
        all: &Sandboxes,
        cluster: &DesiredCluster,
        targets: &ProbeTargets,
        repeated: &[(Probe, Tag, Outcome)],
        notes: &mut BTreeMap<Hop, Note>,
    ) -> Vec<(Flow, Option<Cause>)> {
        let mut flows = Vec::new();
        let Some(socket) = &mut self.trace else { return flows };
        let mut events = Vec::new();
        let mut read = 0;
        socket.drain(MAX_TRACE_EVENTS, |message| {
            read += 1;
            events.extend(Event::parse(message.body));
        });
        if read >= MAX_TRACE_EVENTS {
            // Courses that are cut off would look like losses.
            self.stop_trace(&all.host);
            return flows;
        }
        let names = &all.host.names;
        let courses = trace::follow(&events, [&names.trace_table(), &names.probe_table()]);
        let mut known = surroundings(all, cluster, targets);
        known.sent = repeated.iter().map(|(probe, tag, _)| (*tag, probe.clone())).collect();
        let mut explained = BTreeSet::new();
        for course in &courses {
            let Some(flow) = judge::flow(course, &courses, &known) else { continue };
            let loss = judge::loss(course, &known);
            let tag = match course.first.role {
                Role::Request(tag) | Role::Answer(tag) => Some(tag),
                Role::Datagram => None,
            };
            if loss.is_some() || course.drop.is_some() {
                explained.extend(tag);
            }
            let Some(loss) = loss else {
                flows.push((flow, None));
                continue;
            };
            let cause = cause::explain(&all.host, loss, flow.hop, course, &known);
            match clients::admits_others(&all.host, &mut self.firewall, (flow.hop, course), &cause) {
                Ok(false) => flows.push((flow, Some(cause))),
                Ok(true) => {
                    flows.push((flow, None));
                    notes.insert(flow.hop, Note::Restricted(cause));
                    if let Some(probe) = tag.and_then(|tag| known.sent.get(&tag)).filter(|probe| probe.peer.is_none()) {
                        self.failing.retain(|other| other != probe);
                        self.restricted.push((probe.clone(), Instant::now()));
                    }
                }
                Err(error) => tracing::debug!(%error, "failed to read the rules of a firewall"),
            }
        }
        for (probe, tag, outcome) in repeated.iter().filter(|(_, tag, _)| !explained.contains(tag)) {
            let flow =
                Flow { hop: tag.hop, ends: (Ipv4Addr::UNSPECIFIED, *probe.to.ip()), port: None, peer: probe.peer };
            match outcome {
                Outcome::Failed(None) => {}
                Outcome::Failed(Some(Cause::Unknown)) if probe.hop == Hop::WayOut => {
                    let course = courses.iter().find(|course| course.first.role == Role::Request(*tag));
                    flows.push((flow, Some(cause::explain_silence(course))));
                }
                Outcome::Failed(cause) => flows.push((flow, cause.clone())),
                Outcome::Passed | Outcome::Noted(_) | Outcome::Skipped => flows.push((flow, None)),
            }
        }
        flows
    }
}

fn repeat_one(host: &Host, probe: Probe, tags: [Tag; PORT_ATTEMPTS]) -> (Probe, Tag, Outcome) {
    let [first, further @ ..] = tags;
    let mut last = (first, attempt::run(host, &probe, first, true));
    for tag in further {
        if probe.hop == Hop::Port && probe.peer.is_some() && last.1 == Outcome::Passed {
            last = (tag, attempt::run(host, &probe, tag, true));
        }
    }
    (probe, last.0, last.1)
}

/// Writes the table of the probes if it is due. Returns whether the host has anything to probe.
fn ensure_table(all: &Sandboxes, ports: Ports) -> Result<bool, NetdError> {
    // The removal of the last network deletes the table under the same lock.
    let _serialised = all.lock_networks();
    if all.state().networks.is_empty() && all.fabric.is_standalone() {
        return Ok(false);
    }
    let mut written = all.host.probe_table.lock();
    if *written != Some(ports) {
        let name = all.host.names.probe_table();
        let stamp = all.host.names.probe_stamp();
        let outcome = probes::write(all.host.table().socket(), &name, ports, packet::hop_byte(Hop::WayOut), stamp);
        outcome.map_err(NetdError::link("write the nftables table for probes"))?;
        *written = Some(ports);
    }
    Ok(true)
}

/// The addresses of the sandboxes on bridges, each with the index of its bridge.
fn containers(all: &Sandboxes) -> BTreeMap<Ipv4Addr, u32> {
    let state = all.state();
    let mut containers = BTreeMap::new();
    for endpoint in state.sandboxes.values().flat_map(|sandbox| &sandbox.record.endpoints) {
        let network = state.networks.get(&endpoint.network).filter(|network| network.record.config.lan.is_none());
        containers.extend(endpoint.ipv4.zip(network.map(|network| network.index)));
    }
    containers
}

fn plan(all: &Sandboxes, cluster: &DesiredCluster, targets: &ProbeTargets) -> Result<Plan, NetdError> {
    let addresses = all.host.links().addresses().map_err(NetdError::link("list addresses"))?;
    let addresses = addresses.into_iter().map(|(_, prefix)| prefix.address).collect();
    let containers = containers(all).into_keys().collect();
    let networks = all.networks().into_iter().map(|(id, network)| (id, network.record.config)).collect();
    let [sandboxes, passive] = [&targets.sandboxes, &targets.passive].map(|ids| {
        let state = all.state();
        Vec::from_iter(ids.iter().filter_map(|id| Some(state.sandboxes.get(id)?.record.clone())))
    });
    let node = Node {
        networks: &networks,
        sandboxes: &sandboxes,
        passive: &passive,
        containers: &containers,
        addresses: &addresses,
        cluster,
    };
    Ok(Plan::new(&node, targets))
}

fn surroundings(all: &Sandboxes, cluster: &DesiredCluster, targets: &ProbeTargets) -> Surroundings {
    let names = &all.host.names;
    let mut peers = BTreeMap::new();
    for peer in &cluster.peers {
        peers.insert(*peer, *peer);
        peers.extend(cluster.encryption.as_ref().map(|encryption| (encryption.inner_of(*peer), *peer)));
    }
    let networks = all.networks().into_values().map(|network| network.record.config);
    let ports = ports_of(cluster);
    Surroundings {
        sent: BTreeMap::new(),
        peers,
        containers: containers(all),
        open_subnets: networks.filter(|network| network.icc).filter_map(|network| network.subnet4).collect(),
        mesh: nix::net::if_::if_nametoindex(&*names.mesh()).ok(),
        published: cluster.mesh.iter().flat_map(|mesh| &mesh.ports).map(|port| port.port).collect(),
        ingress_ports: targets.ingress_ports.clone(),
        tunnel_ports: ports.tunnel.into_iter().chain(ports.wireguard).collect(),
    }
}
