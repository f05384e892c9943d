//! Heartbeats: sent by every node, recorded by every manager.
//!
//! A high-priority thread with next to nothing else to do sends and answers them ([`thread_priority`](crate::raft::thread_priority)), so that neither a full
//! queue nor a slow disk nor a busy agent looks like a host that is down. They go to every manager, which records their times by its own
//! monotonic clock: a new leader knows at once which nodes are alive, and since when the former leader has been silent.
//!
//! During a planned restart of the agent, another process of its host sends them ([`Sender::Restart`]). The node is then suspect, but not
//! down. Nothing about the restart is stored, so it makes no difference which manager leads meanwhile, or whether that has restarted too.
//!
//! A node that cannot store anything says so in its heartbeats. They then do not count, and the cluster goes on without it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use orch_api::routes;
use orch_api::tls::{MANAGER_NAME, node_name};
use orch_core::State;
use orch_identity::ManagerAddress;
use orch_session::{Beat, HEARTBEAT};
use orch_spec::id::NodeId;
use parking_lot::Mutex;

use super::forward::{Leader, Place, place_in};
use super::{Lane, Peers, Upgraded};
use crate::control::lease::{Confirmation, boot_time_ms};

/// How often a node sends a heartbeat, unless the cluster is large.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(300);
/// Heartbeats a second that a manager asks for, within the limits of their interval.
const HEARTBEATS_PER_SECOND: u64 = 1000;
/// Longest interval towards the leader: three heartbeats in a row are missing before a node is suspect.
const MAX_LEADER_INTERVAL: Duration = Duration::from_millis(500);
/// Longest interval towards another manager: no node is suspect when that takes over, and the kernel does not probe the connection.
const MAX_FOLLOWER_INTERVAL: Duration = Duration::from_millis(900);
/// Timeout of a connection, and of an answer.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(1500);
/// Pause after a failed connection.
const HEARTBEAT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// A node that has been silent for this long is suspect: five heartbeats in a row are missing. It leaves time to drain a host that is down
/// within two seconds.
pub const SUSPECT_AFTER: Duration = Duration::from_millis(1600);
/// After this long the node is down: longer than stalls of three seconds, which loaded machines have, and early enough for its tasks to run
/// elsewhere within five. It is shorter for an unreachable host, and longer for a reachable one ([`super::reach`]).
pub const DOWN_AFTER: Duration = Duration::from_millis(3800);

/// A node's state by its heartbeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Liveness {
    /// Its last heartbeat is recent.
    Ready,
    /// It has been silent for a moment.
    Suspect,
    /// It has been silent for long.
    Down,
}

/// The process of a node that sends its heartbeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sender {
    /// The agent.
    Agent,
    /// The process that bridges a planned restart of the agent. Its heartbeats renew no lease.
    Restart,
}

/// Tells why this node cannot store anything, if it cannot. It must not block.
pub type FaultCheck = Arc<dyn Fn() -> Option<String> + Send + Sync>;

/// The time of each node's last heartbeat, by this process's monotonic clock.
#[derive(Debug, Clone)]
pub struct LastHeartbeats {
    times: Arc<Mutex<BTreeMap<NodeId, Instant>>>,
    /// The same for [`Sender::Restart`].
    restarts: Arc<Mutex<BTreeMap<NodeId, Instant>>>,
    started: Instant,
    /// With it, answers to heartbeats renew leases.
    pub(super) confirmation: Confirmation,
}

impl Default for LastHeartbeats {
    fn default() -> Self {
        Self {
            times: Arc::default(),
            restarts: Arc::default(),
            started: Instant::now(),
            confirmation: Confirmation::default(),
        }
    }
}

impl LastHeartbeats {
    /// Records a node's heartbeat.
    pub fn record(&self, node: &NodeId, at: Instant) {
        self.times.lock().insert(node.clone(), at);
    }

    /// Records a heartbeat of [`Sender::Restart`].
    pub(super) fn record_restart(&self, node: &NodeId, at: Instant) {
        self.restarts.lock().insert(node.clone(), at);
    }

    /// How long ago a node last said that its agent restarts; `None` if it never has.
    pub(super) fn restart_silence(&self, node: &NodeId, now: Instant) -> Option<Duration> {
        let heard = self.restarts.lock().get(node).copied()?;
        Some(now.saturating_duration_since(heard))
    }

    /// Whether a node has sent a heartbeat since `from`.
    pub fn received_since(&self, node: &NodeId, from: Instant) -> bool {
        let heard = self.times.lock().get(node).copied();
        heard.is_some_and(|heard| heard >= from)
    }

    /// Whether a node has ever sent a heartbeat, and how long it has been silent at `now`, counted from `from` at the earliest.
    pub fn silence(&self, node: &NodeId, from: Instant, now: Instant) -> (bool, Duration) {
        let heard = self.times.lock().get(node).copied();
        (heard.is_some(), now.saturating_duration_since(heard.map_or(from, |heard| heard.max(from))))
    }

    /// Whether a node has sent no heartbeat for a while, as far as this manager has received any.
    pub fn is_silent(&self, node: &NodeId) -> bool {
        self.silence(node, self.started, Instant::now()).1 >= SUSPECT_AFTER
    }

    /// A node's state at `now`. Its silence counts from `from` at the earliest: when this manager became the leader, or recovered from a
    /// stall, during which it received nothing.
    pub fn liveness(&self, node: &NodeId, from: Instant, now: Instant) -> Liveness {
        let (_, silent) = self.silence(node, from, now);
        if silent >= DOWN_AFTER {
            Liveness::Down
        } else if silent >= SUSPECT_AFTER {
            Liveness::Suspect
        } else {
            Liveness::Ready
        }
    }
}

/// How often a manager of so many nodes wants their heartbeats.
fn interval(nodes: usize, leads: bool) -> Duration {
    let longest = if leads { MAX_LEADER_INTERVAL } else { MAX_FOLLOWER_INTERVAL };
    Duration::from_millis(nodes as u64 * 1000 / HEARTBEATS_PER_SECOND).clamp(HEARTBEAT_INTERVAL, longest)
}

/// Serves one heartbeat connection until the peer disconnects.
pub async fn answer(leader: Leader, pulse: LastHeartbeats, node: NodeId, mut connection: Upgraded) {
    // The guard has just admitted the node, so it is a member.
    let (mut is_member, mut place, mut nodes) = (true, Place::Nowhere, 0);
    while let Ok(Some(beat)) = orch_session::read::<Beat>(&mut connection).await {
        let leadership = leader.control.leadership().borrow().clone();
        // While the state is locked, the result of the last heartbeat is used: the thread that changes it may be waiting for a CPU.
        let check = |state: &State| {
            (state.security.members.contains_key(&node), place_in(state, &leadership), state.nodes.len())
        };
        if let Some(now) = leader.control.try_read(check) {
            (is_member, place, nodes) = now;
        }
        let (counted, other) = match &place {
            Place::Here => (true, None),
            Place::There(other) => (false, Some(other.clone())),
            Place::Nowhere => (false, None),
        };
        // Heartbeats of a removed node do not count. A manager that does not lead cannot know and keeps the connection.
        let is_well = beat.fault.is_none();
        if is_member && let Some(why) = beat.fault {
            leader.control.hear_fault(&node, why);
        } else if is_member && beat.is_restarting {
            pulse.record_restart(&node, Instant::now());
        } else if is_member {
            pulse.record(&node, Instant::now());
        } else if counted {
            return;
        }
        // Read after the heartbeat was recorded: a node whose leases are renewed has not been silent since.
        let renew = |state: &State| pulse.confirmation.renew(state, &node, boot_time_ms());
        let is_renewed = counted && is_well && !beat.is_restarting;
        let lease = if is_renewed { leader.control.try_read(renew).flatten() } else { None };
        let interval_ms = u64::try_from(interval(nodes, counted).as_millis()).unwrap_or_default();
        let answer = Beat { number: beat.number, counted, leader: other, lease, interval_ms, ..Beat::default() };
        if orch_session::write(&mut connection, &answer).await.is_err() {
            return;
        }
    }
}

/// Sends heartbeats to all managers indefinitely. Runs on the urgent thread ([`thread_priority`](crate::raft::thread_priority)).
pub async fn beat(peers: Peers, sender: Sender, fault: FaultCheck) {
    let mut membership = peers.membership();
    let mut connections: BTreeMap<(NodeId, String), tokio::task::JoinHandle<()>> = BTreeMap::new();
    loop {
        let managers = membership.borrow_and_update().as_ref().map(|known| known.managers.clone()).unwrap_or_default();
        let others = managers.into_iter().filter(|manager| manager.node != *peers.node());
        let others: BTreeSet<(NodeId, String)> = others.map(|manager| (manager.node, manager.address)).collect();
        connections.retain(|manager, connection| {
            let stays = others.contains(manager);
            if !stays {
                connection.abort();
            }
            stays
        });
        for manager in others {
            let (node, address) = manager.clone();
            let sending = keep_sending(peers.clone(), ManagerAddress { node, address }, sender, fault.clone());
            connections.entry(manager).or_insert_with(|| tokio::spawn(sending));
        }
        if membership.changed().await.is_err() {
            return;
        }
    }
}

async fn keep_sending(peers: Peers, manager: ManagerAddress, sender: Sender, fault: FaultCheck) {
    loop {
        // The session logs why a manager is unreachable.
        let _ = send_heartbeats(&peers, &manager, sender, &fault).await;
        peers.pause(HEARTBEAT_RETRY_DELAY).await;
    }
}

/// Sends heartbeats to one manager until it stops answering.
async fn send_heartbeats(peers: &Peers, manager: &ManagerAddress, sender: Sender, fault: &FaultCheck) -> Option<()> {
    let name = if manager.node.0.is_empty() { MANAGER_NAME.to_owned() } else { node_name(&manager.node.0) };
    let upgrading =
        peers.upgrade(Lane::Urgent, &manager.address, &name, routes::PEER_HEARTBEAT.with([], &()), HEARTBEAT);
    let mut connection = tokio::time::timeout(HEARTBEAT_TIMEOUT, upgrading).await.ok()?.ok()?;
    let mut number = 0;
    loop {
        let began = Instant::now();
        let sent_at = boot_time_ms();
        number += 1;
        let beat = Beat { number, is_restarting: sender == Sender::Restart, fault: fault(), ..Beat::default() };
        let exchange = async {
            orch_session::write(&mut connection, &beat).await?;
            orch_session::read::<Beat>(&mut connection).await
        };
        let answer: Beat = tokio::time::timeout(HEARTBEAT_TIMEOUT, exchange).await.ok()?.ok()??;
        if let Some(grant) = answer.lease {
            peers.renew_leases(grant.of(sent_at));
        }
        let interval = Duration::from_millis(answer.interval_ms).clamp(HEARTBEAT_INTERVAL, MAX_FOLLOWER_INTERVAL);
        tokio::time::sleep(interval.saturating_sub(began.elapsed())).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silent_node_is_suspect_then_down_and_ready_after_a_heartbeat() {
        let pulse = LastHeartbeats::default();
        let node = NodeId::from("n");
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        pulse.record(&node, start);
        assert_eq!(pulse.liveness(&node, start, at(1500)), Liveness::Ready);
        assert_eq!(pulse.liveness(&node, start, at(1700)), Liveness::Suspect);
        assert_eq!(pulse.liveness(&node, start, at(4000)), Liveness::Down);
        pulse.record(&node, at(4000));
        assert_eq!(pulse.liveness(&node, start, at(4100)), Liveness::Ready);
    }

    #[test]
    fn only_a_large_cluster_sends_heartbeats_less_often() {
        let intervals = |nodes| [true, false].map(|leads| interval(nodes, leads).as_millis());
        assert_eq!([3, 300, 700, 2000].map(intervals), [[300, 300], [300, 300], [500, 700], [500, 900]]);
    }

    #[test]
    fn silence_counts_only_from_the_end_of_a_stall() {
        let pulse = LastHeartbeats::default();
        let (known, unknown) = (NodeId::from("k"), NodeId::from("u"));
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        pulse.record(&known, start);
        let woke = at(60_000);
        for node in [&known, &unknown] {
            assert_eq!(pulse.liveness(node, woke, at(61_000)), Liveness::Ready);
            assert_eq!(pulse.liveness(node, woke, at(62_000)), Liveness::Suspect);
        }
    }
}
