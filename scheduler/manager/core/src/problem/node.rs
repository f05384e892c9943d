//! The problems of nodes and of the managers.

use std::collections::BTreeSet;

use orch_assignment::NodeFacts;
use orch_notice as notice;
use orch_spec::id::NodeId;
use orch_spec::task::DesiredTask;

use super::{Now, Problem, ProblemKind, legacy};
use crate::network::mtu::IPV6_MIN_MTU;
use crate::state::{Availability, MemberRole, Node, NodeState, State, Task};

/// A task that has no node counts as a victim of a node that went down at most this long before, milliseconds.
const LOSS_SPAN_MS: u64 = 60_000;
/// After this time, the others have probed their tunnels to a node that has returned, milliseconds.
const PROBE_SPAN_MS: u64 = 120_000;
/// After this time, a node has forgotten the probes that it lost before it or its peer returned, milliseconds.
const PATH_SPAN_MS: u64 = 30_000;
/// A node that stays suspect for this long is a problem, milliseconds: the DNS queries of its containers wait no longer for the next agent.
const SLOW_RESTART_MS: u64 = 20_000;
/// The services that the problem of a node names.
const NAMED_SERVICES: usize = 5;

pub(super) fn problems(state: &State, now: Now) -> Vec<Problem> {
    let mut problems = Vec::new();
    problems.extend(quorum(state, now));
    problems.extend(broken_tunnel(state, now));
    problems.extend(small_mtu(state));

    for node in state.nodes.values() {
        if let Some(paths) = lost_paths(state, node, now) {
            let name = &node.facts.hostname;
            problems.push(Problem::new(ProblemKind::BrokenPath, "", name, notice::paths_broken(&name, &paths)));
        }
        if node.state == NodeState::Down {
            problems.extend(down(state, node, now));
        } else if let Some(problem) = slow_restart(node, now) {
            problems.push(problem);
        } else if let Some(folder) = node.facts.labels.get(NodeFacts::DISK_LOW) {
            problems.push(low_disk(state, node, folder));
        }
    }
    problems
}

/// The packets that a node loses. A node that is cut off is a problem of its own, and so are the paths to it.
pub(super) fn lost_paths<'n>(state: &State, node: &'n Node, now: Now) -> Option<&'n String> {
    let paths = node.facts.labels.get(NodeFacts::BROKEN_PATHS)?;
    if legacy::ignores_broken_paths(state) || !has_settled_paths(state, node, now) {
        return None;
    }

    if let Some(peers) = node.facts.labels.get(NodeFacts::BROKEN_PATH_PEERS) {
        let peers: Vec<_> = peers.split(',').map(|address| address.parse().ok()).collect();
        if !state.nodes.values().any(|peer| peers.contains(&peer.facts.address) && has_settled_paths(state, peer, now))
        {
            return None;
        }
    }
    Some(paths)
}

/// Whether a node is ready, and has been for long enough to forget the probes that were lost while it was away.
fn has_settled_paths(state: &State, node: &Node, now: Now) -> bool {
    let has_just_returned = state.has_several_nodes() && node.since.abs_diff(now.log) < PATH_SPAN_MS;
    node.state == NodeState::Ready && node.observed == NodeState::Ready && !has_just_returned
}

fn low_disk(state: &State, node: &Node, folder: &str) -> Problem {
    let name = &node.facts.hostname;
    let labels = &node.facts.labels;
    let rest = labels.get(NodeFacts::DISK_REST).map_or("it is nearly full", String::as_str);
    let notice = if labels.contains_key(NodeFacts::DISK_NEEDED) {
        notice::disk_low_and_needed(&folder, &name, &rest)
    } else {
        notice::disk_low(&folder, &name, &rest, &if state.has_several_nodes() { " --all-nodes" } else { "" })
    };
    Problem::new(ProblemKind::DiskLow, "", name, notice)
}

fn down(state: &State, node: &Node, now: Now) -> Option<Problem> {
    let name = &node.facts.hostname;
    let mut waiting = BTreeSet::new();
    for task in node.tasks.iter().chain(&state.unplaced).filter_map(|id| state.tasks.get(id)) {
        let is_wanted = task.is_replica() && task.desired() == DesiredTask::Running;
        if !is_wanted || task.bound.is_some() || state.prospect(task).has_ended() {
            continue;
        }
        if cause(state, task).as_ref() == Some(name) {
            waiting.insert(format!("{}/{}", task.stack, task.service));
        }
    }

    // The operator has drained the node, and may switch it off.
    if waiting.is_empty() && node.availability == Availability::Drain {
        return None;
    }

    let named: Vec<String> = waiting.iter().take(NAMED_SERVICES).map(|service| service.replace('/', "_")).collect();
    let mut named = named.join(", ");
    if waiting.len() > NAMED_SERVICES {
        named += &format!(" and {} more", waiting.len() - NAMED_SERVICES);
    }
    let notice = match waiting.first() {
        Some(first) => notice::node_down_with_replicas(&name, &named, &first),
        None => notice::node_down(&name),
    };

    let problem = Problem::new(ProblemKind::NodeDown, "", name, notice);
    Some(Problem { since: down_since(node, now), is_planned: node.availability == Availability::Drain, ..problem })
}

/// When a node went down, milliseconds since the epoch. A restored state has times of another log.
pub(super) fn down_since(node: &Node, now: Now) -> Option<u64> {
    (node.state == NodeState::Down && node.since <= now.log).then(|| now.wall_of(node.since))
}

/// Only a planned restart of its agent keeps a silent node from counting as down for this long.
fn slow_restart(node: &Node, now: Now) -> Option<Problem> {
    let is_recent = node.recent_failures.last().is_some_and(|at| at.saturating_add(SLOW_RESTART_MS) > now.log);
    if node.observed != NodeState::Suspect || is_recent {
        return None;
    }
    let name = &node.facts.hostname;
    Some(Problem::new(ProblemKind::NodeDown, "", name, notice::agent_not_back(&name)))
}

/// Two nodes answer, but the traffic of their containers does not get through. One problem stands for all such pairs.
fn broken_tunnel(state: &State, now: Now) -> Option<Problem> {
    let is_settled =
        |node: &&Node| node.state != NodeState::Down && node.since.saturating_add(PROBE_SPAN_MS) <= now.log;
    let (from, to, why) = state.nodes.values().filter(is_settled).find_map(|from| {
        from.underlay.iter().find_map(|(to, why)| Some((from, state.nodes.get(to).filter(is_settled)?, why)))
    })?;
    let notice = notice::tunnel_broken(&from.facts.hostname, &to.facts.hostname, &why);
    Some(Problem::new(ProblemKind::NodeDown, "", "network", notice))
}

/// A network cannot follow the MTU of one of its nodes, so large packets get lost. One problem stands for all such networks.
fn small_mtu(state: &State) -> Option<Problem> {
    let is_encrypted = state.encryption.is_on();
    let (network, node, mtu) =
        state.networks.values().filter(|network| network.is_ipv6_overlay()).find_map(|network| {
            let mut nodes =
                network.nodes.iter().filter_map(|id| state.nodes.get(id)).filter(|node| node.state != NodeState::Down);
            nodes.find_map(|node| Some((&network.name, &node.facts.hostname, node.mtu_without_ipv6(is_encrypted)?)))
        })?;
    Some(Problem::new(ProblemKind::NodeDown, "", "mtu", notice::mtu_too_small(&network, &IPV6_MIN_MTU, &node, &mtu)))
}

/// The voters that are up are only just enough. A single manager is its operator's choice.
fn quorum(state: &State, now: Now) -> Option<Problem> {
    let voters = state.members.managers.values().filter(|member| member.role == MemberRole::Voter);
    let voters: Vec<&Node> = voters.filter_map(|member| state.nodes.get(&member.node)).collect();
    let down: Vec<&&Node> = voters.iter().filter(|node| node.state == NodeState::Down).collect();
    let all = voters.len();
    let up = voters.len() - down.len();
    let since = down.iter().map(|node| now.wall_of(node.since)).max();

    let is_worker = |id: &NodeId| state.members.managers.values().all(|member| member.node != *id);
    let worker = state.nodes.iter().find(|(id, node)| is_worker(id) && node.state == NodeState::Ready);

    let notice = match since {
        Some(_) if up <= all / 2 + 1 => notice::few_managers_up(&up, &all),
        // With a third manager, the vote is only on its way.
        None if all == 2 && state.members.managers.len() == 2 => match worker {
            Some((_, worker)) => notice::two_managers_and_worker(&worker.facts.hostname),
            None => notice::two_managers(),
        },
        _ => return None,
    };

    let is_planned = down.iter().all(|node| node.availability == Availability::Drain);
    Some(Problem { since, is_planned, ..Problem::new(ProblemKind::QuorumAtRisk, "", "cluster", notice) })
}

/// The host name of a node if it is down.
pub(super) fn lost(state: &State, node: &NodeId) -> Option<String> {
    state.nodes.get(node).filter(|node| node.state == NodeState::Down).map(|node| node.facts.hostname.clone())
}

/// The host name of the node whose loss keeps a task from running: its own, or one that went down when the task lost its place.
pub(super) fn cause(state: &State, task: &Task) -> Option<String> {
    if let Some(node) = &task.node {
        return lost(state, node);
    }
    let since = task.missed_since()?;
    let is_cause = |node: &&Node| node.state == NodeState::Down && since.abs_diff(node.since) <= LOSS_SPAN_MS;
    state.nodes.values().find(is_cause).map(|node| node.facts.hostname.clone())
}
