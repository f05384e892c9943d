//! The node side of a session with the control plane: in the same process on a manager, with any reachable manager elsewhere.
//!
//! Without a manager the node keeps its last assignment. It keeps the last status of each task and repeats them on every new connection: a
//! report describes the present state, so repeating it is harmless.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use orch_api::clock::now_ms;
use orch_api::cluster::{AuthorityPhase, PeerView};
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::query::SessionQuery;
use orch_api::routes;
use orch_api::tls::{MANAGER_NAME, node_name};
use orch_assignment::{Assignment, NodeFacts, NodeReport};
use orch_core::{Report, ReportOrder};
use orch_identity::{ManagerAddress, Membership};
use orch_session::{ManagerMessage, NodeLink, NodeMessage, SESSION};
use orch_spec::id::TaskId;
use orch_spec::task::{TaskState, TaskStatus};
use orch_stamp::LocalCopy;
use parking_lot::RwLock;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Notify, mpsc, watch};

use super::assignments::{AssignmentReceiver, decode};
use super::forward::Leader;
use super::report_queue::{self, Delivery};
use super::{Lane, Peers, Upgraded};
use crate::control::Reader;
use crate::control::reports::merge;
use crate::raft::random::random;
use crate::view::version;

/// Reports of the agent that may wait.
const AGENT_REPORT_QUEUE: usize = 256;
/// Longest pause between two attempts to reach a manager: it delays a node's return after a network failure.
const MAX_RECONNECT_DELAY: Duration = Duration::from_millis(400);
/// First pause between two attempts to reach a manager.
const MIN_RECONNECT_DELAY: Duration = Duration::from_millis(50);
/// How long a node whose agent has restarted waits for a state that a leader has confirmed: an older one would start tasks that run elsewhere
/// by now, and remove new ones. Longer than several elections; without a majority the last known state must do, because the names of other
/// nodes' containers come from it, too.
const CONFIRMED_STATE_TIMEOUT: Duration = Duration::from_secs(10);
/// A manager that has not answered for this long is tried beside the next one: several round trips of a slow network.
const NEXT_MANAGER_DELAY: Duration = Duration::from_millis(500);

/// What a worker has learned about the cluster from its session.
#[derive(Debug, Clone, Default)]
pub struct ClusterInfo {
    /// Whether a session is established.
    pub connected: watch::Sender<bool>,
    /// The leader's node id; empty when it is unknown.
    pub leader: Arc<RwLock<String>>,
    /// Names whose certificates are revoked.
    pub revoked: Arc<RwLock<BTreeSet<String>>>,
    /// Wakes the renewal: a change of role needs a new certificate.
    pub role_changed: Arc<Notify>,
    /// The phase of the CA's replacement that the managers want this node's certificates to have.
    pub authority: watch::Sender<Option<AuthorityPhase>>,
}

/// Adds to this node's facts its cluster address, which only the membership knows, and the newest rule of its control plane.
pub fn placed(peers: &Peers, report: NodeReport) -> NodeReport {
    let NodeReport::Facts(facts) = report else { return report };
    let version = version::with_rules(&facts.version);
    NodeReport::Facts(NodeFacts { address: advertised(peers).or(facts.address), version, ..facts })
}

/// The address at which other nodes reach this one; `None` for a standalone host.
pub fn advertised(peers: &Peers) -> Option<IpAddr> {
    let membership = peers.membership();
    let known = membership.borrow();
    known.as_ref()?.advertise.parse::<std::net::SocketAddr>().ok().map(|address| address.ip())
}

/// The assignments of a manager's own node. `detoured`: the reports that its stopped control plane cannot take.
fn own_assignments(leader: &Leader, detoured: mpsc::Receiver<NodeReport>) -> watch::Receiver<Arc<Assignment>> {
    let Leader { control, peers } = leader.clone();
    // A standalone host knows everything.
    let is_in_cluster = peers.membership().borrow().is_some();

    let (sender, assignments) = watch::channel(Arc::default());
    tokio::spawn(async move {
        if is_in_cluster && !control.catch_up(CONFIRMED_STATE_TIMEOUT).await {
            tracing::warn!("no leader has confirmed this manager's state: its containers follow the last known one");
        }
        let own = pass_on_newer(control.assignments(peers.node().clone()), &sender);
        tokio::join!(own, follow_others_in_fault(&control, &peers, &sender, detoured));
    });
    assignments
}

/// Passes on each assignment, unless another source has given a newer one.
async fn pass_on_newer(mut source: watch::Receiver<Arc<Assignment>>, assignments: &watch::Sender<Arc<Assignment>>) {
    while source.changed().await.is_ok() {
        let assignment = source.borrow_and_update().clone();
        if assignment.version >= assignments.borrow().version {
            assignments.send_replace(assignment);
        }
    }
}

/// While this manager cannot store, its state stands still. Its node then takes its assignments from another manager, as a worker does:
/// one of them may be the removal that frees its disk.
async fn follow_others_in_fault(
    control: &Reader,
    peers: &Peers,
    assignments: &watch::Sender<Arc<Assignment>>,
    mut reports: mpsc::Receiver<NodeReport>,
) {
    let has_others = |membership: &Option<Membership>| membership.as_ref().is_some_and(|it| it.managers.len() > 1);
    while peers.membership().wait_for(has_others).await.is_ok() {
        control.wait_for_disk_fault(true).await;

        let (sender, received) = watch::channel(assignments.borrow().clone());
        tokio::select! {
            () = run_sessions(peers.clone(), ClusterInfo::default(), sender, &mut reports) => return,
            () = pass_on_newer(received, assignments) => return,
            () = control.wait_for_disk_fault(false) => {}
        }
    }
}

/// Connects the agent in a manager's own process.
pub fn local(leader: Leader) -> NodeLink {
    let node = leader.peers.node().clone();
    let (detour, detoured) = mpsc::channel(AGENT_REPORT_QUEUE);
    let assignments = own_assignments(&leader, detoured);
    let leases = leader.peers.leases();

    let (reports, mut receiver) = mpsc::channel(AGENT_REPORT_QUEUE);
    tokio::spawn(async move {
        let mut membership = leader.peers.membership();
        let mut facts: Option<NodeReport> = None;
        let mut waiting: Vec<NodeReport> = Vec::new();
        let mut turn = ReportOrder { session: now_ms(), number: 0 };
        loop {
            tokio::select! {
                count = receiver.recv_many(&mut waiting, AGENT_REPORT_QUEUE) => if count == 0 { return },
                // The node's address has changed: report the facts again with the new one.
                changed = membership.changed() => match (changed, &facts) {
                    (Ok(()), Some(facts)) => waiting.push(facts.clone()),
                    (Ok(()), None) => {}
                    (Err(_), _) => return,
                },
            }

            for report in merge(std::mem::take(&mut waiting)) {
                if matches!(report, NodeReport::Facts(_)) {
                    facts = Some(report.clone());
                }
                let report = placed(&leader.peers, report);
                turn.number += 1;
                loop {
                    let numbered = Report { node: node.clone(), turn, report: report.clone() };
                    match report_queue::propose(&leader, numbered).await {
                        Delivery::Taken => break,
                        // The clock was ahead in an earlier run of this process.
                        Delivery::Superseded(session) => turn.session = session.max(turn.session) + 1,
                        // Another manager takes it, so that a container which has died here is not listed as running.
                        Delivery::Stopped if leader.control.is_gone() && !leader.control.is_only_manager() => {
                            let _ = detour.send(report).await;
                            break;
                        }
                        Delivery::Stopped => return,
                    }
                }
            }
        }
    });
    NodeLink { assignments, reports, leases }
}

/// Reports that may have to be repeated. No input or output.
#[derive(Debug, Default)]
pub struct Outbox {
    facts: Option<NodeReport>,
    statuses: BTreeMap<TaskId, TaskStatus>,
    /// The node's copies of volumes, once it has reported them.
    copies: Option<BTreeMap<String, LocalCopy>>,
    /// The last report of its proxy. A restored state has an older one.
    ingress: Option<NodeReport>,
    /// Sent on this connection and not acknowledged yet.
    waiting: VecDeque<NodeMessage>,
    number: u64,
}

impl Outbox {
    /// Stores a report and returns the message that carries it on this connection.
    pub fn put(&mut self, report: NodeReport) -> NodeMessage {
        match &report {
            NodeReport::Facts(_) => self.facts = Some(report.clone()),
            NodeReport::Ingress(_) => self.ingress = Some(report.clone()),
            NodeReport::Tasks(statuses) => {
                self.statuses.extend(statuses.iter().map(|status| (status.task.clone(), status.clone())));
            }
            NodeReport::Volumes { all, copies } => {
                let known = self.copies.get_or_insert_default();
                if *all {
                    known.clear();
                }
                known.extend(copies.clone());
                known.retain(|_, copy| *copy != LocalCopy::Missing);
            }
            _ => {}
        }

        self.number += 1;
        let said = NodeMessage { number: self.number, report };
        self.waiting.push_back(said.clone());
        said
    }

    /// The manager has stored all reports up to this number.
    pub fn taken(&mut self, number: u64) {
        while self.waiting.front().is_some_and(|said| said.number <= number) {
            if let Some(NodeMessage { report: NodeReport::Tasks(statuses), .. }) = self.waiting.pop_front() {
                for status in statuses.iter().filter(|status| status.state == TaskState::Removed) {
                    // The final status of the task, unless a newer one has followed.
                    if self.statuses.get(&status.task) == Some(status) {
                        self.statuses.remove(&status.task);
                    }
                }
            }
        }
    }

    /// The reports with which a new connection begins.
    pub fn again(&mut self) -> Vec<NodeMessage> {
        let unsaid: Vec<NodeReport> = self.waiting.drain(..).map(|said| said.report).collect();
        self.number = 0;

        let mut reports: Vec<NodeReport> = self.facts.clone().into_iter().collect();
        reports.extend(self.copies.clone().map(|copies| NodeReport::Volumes { all: true, copies }));
        if !self.statuses.is_empty() {
            reports.push(NodeReport::Tasks(self.statuses.values().cloned().collect()));
        }
        for report in unsaid {
            match report {
                // The latest of these kinds are stored, and sent whether they were acknowledged or not.
                NodeReport::Facts(_) | NodeReport::Tasks(_) | NodeReport::Volumes { .. } | NodeReport::Ingress(_) => {}
                other => reports.push(other),
            }
        }
        reports.extend(self.ingress.clone());

        reports.into_iter().map(|report| self.put(report)).collect()
    }
}

/// Connects the agent of a worker.
pub fn remote(peers: Peers, knowledge: ClusterInfo) -> NodeLink {
    let (reports, mut receiver) = mpsc::channel(AGENT_REPORT_QUEUE);
    let (sender, assignments) = watch::channel(Arc::default());
    let leases = peers.leases();
    tokio::spawn(async move { run_sessions(peers, knowledge, sender, &mut receiver).await });
    NodeLink { assignments, reports, leases }
}

async fn run_sessions(
    peers: Peers,
    knowledge: ClusterInfo,
    assignments: watch::Sender<Arc<Assignment>>,
    reports: &mut mpsc::Receiver<NodeReport>,
) {
    let mut outbox = Outbox::default();
    let mut receiver = AssignmentReceiver::default();
    // Any manager first, so that the nodes spread over all.
    let mut turn = usize::from(random().to_le_bytes()[0]);
    let mut pause = MIN_RECONNECT_DELAY;
    let mut session = 0;
    let began = Instant::now();

    loop {
        let mut managers = peers.membership().borrow().as_ref().map(|m| m.managers.clone()).unwrap_or_default();
        managers.retain(|manager| manager.node != *peers.node());
        let mut since = assignments.borrow().version;
        if since == 0 && began.elapsed() > CONFIRMED_STATE_TIMEOUT {
            // Any state will do.
            since = 1;
        }
        session = now_ms().max(session + 1);
        let query = receiver.connect(session, since);

        let attempt = |place: usize| connect(&peers, &managers[place], &query);
        let (connected, failed) = first_success(managers.len(), turn, attempt).await;
        for (place, error) in failed {
            if let super::CallError::Refused(detail) = &error
                && let Some(last) = last_session(detail)
            {
                session = session.max(last);
            }
            // The removal has been logged already.
            if !peers.is_removed() {
                let manager = &managers[place].address;
                let error = orch_api::error::chain(&error);
                tracing::info!(%manager, error, "cannot open a session with the manager");
            }
        }

        if let Some((place, connection)) = connected {
            turn = place;
            let manager = &managers[place].address;
            tracing::info!(%manager, "connected to a manager");
            pause = MIN_RECONNECT_DELAY;
            knowledge.connected.send_replace(true);
            let conversation = Conversation {
                peers: &peers,
                knowledge: &knowledge,
                assignments: &assignments,
                receiver: &mut receiver,
                outbox: &mut outbox,
                reports: &mut *reports,
            };
            let ended = conversation.hold(connection).await;
            knowledge.connected.send_replace(false);
            match ended {
                Ok(End::Agent) => return,
                Ok(End::Manager) => tracing::info!(%manager, "the manager closed the session"),
                Err(e) => tracing::info!(%manager, error = %e, "the session with the manager failed"),
            }
        }

        turn += 1;
        // Reports are stored meanwhile, so that the agent never waits for a manager.
        let over = peers.pause(pause);
        tokio::pin!(over);
        loop {
            tokio::select! {
                () = &mut over => break,
                report = reports.recv() => match report {
                    Some(report) => { outbox.put(placed(&peers, report)); }
                    None => return,
                },
            }
        }
        pause = (pause * 2).min(MAX_RECONNECT_DELAY);
    }
}

/// Tries `count` managers, beginning with number `first`, until one attempt succeeds. An attempt that takes long continues beside the next
/// ones, so that managers that are down delay a node only briefly. Returns the failed attempts, too.
async fn first_success<T, E, F>(
    count: usize,
    first: usize,
    attempt: impl Fn(usize) -> F,
) -> (Option<(usize, T)>, Vec<(usize, E)>)
where
    F: Future<Output = Result<T, E>>,
{
    let mut attempts = FuturesUnordered::new();
    let mut failed = Vec::new();
    let mut next = first..first + count;
    loop {
        match next.next().map(|number| number % count) {
            Some(place) => {
                let attempt = attempt(place);
                attempts.push(async move { (place, attempt.await) });
            }
            None if attempts.is_empty() => return (None, failed),
            None => {}
        }

        tokio::select! {
            Some((place, outcome)) = attempts.next() => match outcome {
                Ok(success) => return (Some((place, success)), failed),
                Err(error) => failed.push((place, error)),
            },
            () = tokio::time::sleep(NEXT_MANAGER_DELAY), if !next.is_empty() => {}
        }
    }
}

/// The number of this node's last session, from the refusal of an older one: this host's clock was set back.
fn last_session(detail: &ErrorDetail) -> Option<u64> {
    if detail.code != ErrorCode::Superseded {
        return None;
    }
    detail.subjects.first()?.parse().ok()
}

async fn connect(peers: &Peers, manager: &ManagerAddress, query: &SessionQuery) -> Result<Upgraded, super::CallError> {
    let name = if manager.node.0.is_empty() { MANAGER_NAME.to_owned() } else { node_name(&manager.node.0) };
    let call = routes::PEER_SESSION.with([], query);
    let upgrading = peers.upgrade(Lane::Ordinary, &manager.address, &name, call, SESSION);
    let elapsed = |_| std::io::Error::from(std::io::ErrorKind::TimedOut);
    tokio::time::timeout(Duration::from_secs(5), upgrading).await.map_err(elapsed)?
}

/// Which side ended the session.
enum End {
    Agent,
    Manager,
}

struct Conversation<'a> {
    peers: &'a Peers,
    knowledge: &'a ClusterInfo,
    assignments: &'a watch::Sender<Arc<Assignment>>,
    receiver: &'a mut AssignmentReceiver,
    outbox: &'a mut Outbox,
    reports: &'a mut mpsc::Receiver<NodeReport>,
}

impl Conversation<'_> {
    async fn hold(self, connection: Upgraded) -> std::io::Result<End> {
        let (reader, mut writer) = tokio::io::split(connection);
        let (received, mut messages) = mpsc::channel(16);
        // A separate task reads the frames: a read that is cancelled halfway would lose the position in the stream.
        let reading = AbortOnDrop(tokio::spawn(read(reader, received)));
        orch_session::write_all(&mut writer, &self.outbox.again()).await?;
        let end = self.talk(&mut writer, &mut messages).await;
        drop(reading);
        end
    }

    async fn talk(
        self,
        writer: &mut (impl AsyncWrite + Unpin),
        messages: &mut mpsc::Receiver<ManagerMessage>,
    ) -> std::io::Result<End> {
        loop {
            tokio::select! {
                report = self.reports.recv() => {
                    let Some(report) = report else { return Ok(End::Agent) };
                    let waiting = std::iter::from_fn(|| self.reports.try_recv().ok()).take(AGENT_REPORT_QUEUE);
                    let mut said = Vec::new();
                    for report in [report].into_iter().chain(waiting) {
                        said.push(self.outbox.put(placed(self.peers, report)));
                    }
                    orch_session::write_all(writer, &said).await?;
                }
                message = messages.recv() => match message {
                    None => return Ok(End::Manager),
                    Some(ManagerMessage::Taken(number)) => self.outbox.taken(number),
                    Some(ManagerMessage::Role(_)) => self.knowledge.role_changed.notify_one(),
                    Some(ManagerMessage::Managers { managers, leader, revoked, authority }) => {
                        update_managers(self.peers, self.knowledge, managers, leader, revoked);
                        self.knowledge.authority.send_replace(authority);
                    }
                    Some(message) => {
                        if let Some(assignment) = self.receiver.receive(message).map_err(std::io::Error::other)? {
                            self.assignments.send_replace(assignment);
                        }
                    }
                },
            }
        }
    }
}

fn update_managers(
    peers: &Peers,
    knowledge: &ClusterInfo,
    managers: Vec<PeerView>,
    leader: String,
    revoked: Vec<String>,
) {
    *knowledge.leader.write() = leader;
    *knowledge.revoked.write() = revoked.into_iter().collect();

    let managers =
        managers.into_iter().map(|peer| ManagerAddress { node: peer.node.into(), address: peer.address }).collect();
    if let Err(error) = peers.change_membership(|membership| membership.managers = managers) {
        tracing::warn!(error = orch_api::error::chain(&error), "cannot save the list of managers");
    }
}

async fn read(mut reader: impl AsyncRead + Unpin, received: mpsc::Sender<ManagerMessage>) {
    while let Ok(Some(frame)) = orch_session::read_bytes(&mut reader, orch_session::MAX_FRAME).await {
        let Ok(message) = decode(&frame) else { return };
        if received.send(message).await.is_err() {
            return;
        }
    }
}

pub(crate) struct AbortOnDrop(pub(crate) tokio::task::JoinHandle<()>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tasks(task: &str, state: TaskState) -> NodeReport {
        NodeReport::Tasks(vec![TaskStatus { task: task.into(), state, ..TaskStatus::default() }])
    }

    fn reports(said: Vec<NodeMessage>) -> Vec<NodeReport> {
        said.into_iter().map(|said| said.report).collect()
    }

    #[tokio::test]
    async fn managers_that_are_down_do_not_delay_a_node() {
        let attempt = async |place: usize| match place {
            0 | 1 => std::future::pending().await,
            2 => Err("refused"),
            _ => Ok("connected"),
        };
        let (found, failed) = first_success(4, 4, attempt).await;
        assert_eq!((found, failed), (Some((3, "connected")), vec![(2, "refused")]));
        let (found, failed) = first_success(1, 0, async |_| Err::<(), _>("refused")).await;
        assert_eq!((found, failed), (None, vec![(0, "refused")]));
        let (found, failed) = first_success(0, 3, async |_| Ok::<_, ()>(())).await;
        assert_eq!((found, failed), (None, vec![]), "no manager is known");
    }

    #[test]
    fn new_connection_repeats_the_state_and_unacknowledged_reports() {
        let mut outbox = Outbox::default();
        outbox.put(NodeReport::Facts(NodeFacts::default()));
        outbox.put(tasks("a", TaskState::Starting));
        outbox.put(tasks("a", TaskState::Running));
        outbox.put(tasks("b", TaskState::Removed));
        outbox.put(NodeReport::NetworksRemoved(vec!["n".into()]));
        outbox.taken(3);
        let again = reports(outbox.again());
        assert_eq!(again[0], NodeReport::Facts(NodeFacts::default()));
        let NodeReport::Tasks(statuses) = &again[1] else { panic!("statuses come second") };
        let states: Vec<_> = statuses.iter().map(|s| (s.task.as_str(), s.state)).collect();
        assert_eq!(states, [("a", TaskState::Running), ("b", TaskState::Removed)]);
        assert_eq!(again[2..], [NodeReport::NetworksRemoved(vec!["n".into()])]);
        // Everything is acknowledged: the next connection repeats only the present state.
        outbox.taken(3);
        let again = reports(outbox.again());
        assert_eq!(again.len(), 2);
        assert_eq!(again[1], tasks("a", TaskState::Running));
    }
}
