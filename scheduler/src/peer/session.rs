//! The manager side of a session with a node.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::Request;
use axum::http::header::{CONNECTION, UPGRADE};
use axum::http::{HeaderValue, Response, StatusCode};
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::session::{self, AssignmentChange, ManagerMessage, NodeMessage};
use orch_core::{Command, ReportOrder, State};
use orch_spec::assignment::{Assignment, NodeId, NodeReport};
use orch_spec::role::Role;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;

use super::Upgraded;
use super::authority::phase;
use super::forward::{Leader, Place, managers};
use super::guard::Admitted;
use crate::reports::merge;

/// Reports that may wait for the log. A node that reports faster has to wait.
const NODE_REPORT_QUEUE: usize = 256;
/// How long a session waits until this manager's state is as new as what the node has already received.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a manager without a leader keeps a session: it may be cut off, or removed without having received the message, and other
/// managers may know a leader. Longer than an election.
pub const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(3);

/// The pending upgrade of a request's connection.
///
/// # Errors
/// When the request does not ask for an upgrade to this protocol.
pub fn upgrade(request: &mut Request, protocol: &'static str) -> Result<hyper::upgrade::OnUpgrade, ErrorDetail> {
    let asked = request.headers().get(UPGRADE).is_some_and(|value| value == protocol);
    if !asked {
        return Err(ErrorDetail::new(ErrorCode::Invalid, format!("this route needs `Upgrade: {protocol}`")));
    }
    Ok(hyper::upgrade::on(request))
}

/// `101 Switching Protocols`.
pub fn switching(protocol: &'static str) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    response.headers_mut().insert(UPGRADE, HeaderValue::from_static(protocol));
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    response
}

/// Serves a session until either side closes it or the node is removed. `since` is the version of the last assignment that the node has
/// received: it gets no older one. 0 means that its agent has just started and does not know: then a leader must confirm the state first.
/// `number` identifies the session: its reports count until the node opens a later one.
pub async fn serve(leader: Leader, admitted: Admitted, number: u64, since: u64, connection: Upgraded) {
    let (reader, writer) = tokio::io::split(connection);
    let node = NodeId(admitted.name.clone());
    if !leader.control.wait_until(CATCH_UP_TIMEOUT, |state| state.index >= since).await {
        tracing::info!(%node, since, "closed a node's session: this manager's state is behind the node's");
        return;
    }
    if since == 0 && !leader.control.catch_up(LEADERLESS_TIMEOUT).await {
        tracing::info!(%node, "closed a node's session: no leader has confirmed this manager's state");
        return;
    }
    let (said, reports) = mpsc::channel(NODE_REPORT_QUEUE);
    let (took, taken) = mpsc::channel(NODE_REPORT_QUEUE);
    let reading = tokio::spawn(read(reader, said));
    let connection = reading.abort_handle();
    let turn = ReportOrder { session: number, number: 0 };
    let delivering = tokio::spawn(deliver(leader.clone(), node.clone(), turn, reports, took));
    let ended = send_updates(&leader, &admitted, writer, taken, reading).await;
    tracing::info!(%node, reason = ended.map_or_else(|e| e.to_string(), str::to_owned), "a node's session ended");
    delivering.abort();
    // The reader holds half of the connection: without this the node would wait on it and try no other manager.
    connection.abort();
}

async fn read(mut reader: impl AsyncRead + Unpin, said: mpsc::Sender<NodeMessage>) {
    while let Ok(Some(message)) = session::read(&mut reader).await {
        if said.send(message).await.is_err() {
            return;
        }
    }
}

/// Writes the node's reports to the log and acknowledges them.
async fn deliver(
    leader: Leader,
    node: NodeId,
    mut turn: ReportOrder,
    mut reports: mpsc::Receiver<NodeMessage>,
    took: mpsc::Sender<u64>,
) {
    let mut waiting = Vec::new();
    while reports.recv_many(&mut waiting, NODE_REPORT_QUEUE).await > 0 {
        let number = waiting.last().map_or(0, |said: &NodeMessage| said.number);
        let merged = merge(waiting.drain(..).map(|said| said.report).collect());
        for report in merged {
            turn.number += 1;
            match propose(&leader, &node, turn, report).await {
                Delivery::Taken => {}
                // This ends the session: the node has opened another one.
                Delivery::Superseded(_) | Delivery::Stopped => return,
            }
        }
        if took.send(number).await.is_err() {
            return;
        }
    }
}

/// The outcome of a report.
pub(super) enum Delivery {
    /// It is in the log, or was refused permanently.
    Taken,
    /// The node has reported something newer in the session of this number.
    Superseded(u64),
    /// The control plane has stopped.
    Stopped,
}

/// Proposes a report until it is accepted or refused, or the control plane has stopped.
pub(super) async fn propose(leader: &Leader, node: &NodeId, turn: ReportOrder, report: NodeReport) -> Delivery {
    loop {
        match leader.propose(Command::Report { node: node.clone(), turn, report: report.clone() }).await {
            Ok(()) => return Delivery::Taken,
            Err(error) if error.code == ErrorCode::Unavailable => {}
            Err(error) if error.code == ErrorCode::Superseded => {
                return Delivery::Superseded(leader.control.read(|state| last_report(state, node).session));
            }
            Err(error) => {
                // Repeating a refused report would block all later ones.
                tracing::warn!(%node, %error, "refused a report of this node");
                return Delivery::Taken;
            }
        }
        if leader.place() == Place::Here && leader.control.is_gone() {
            return Delivery::Stopped;
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// The number of the node's last report in this manager's state.
pub fn last_report(state: &State, node: &NodeId) -> ReportOrder {
    state.nodes.get(node).map(|node| node.last_report).unwrap_or_default()
}

async fn send_updates(
    leader: &Leader,
    admitted: &Admitted,
    mut writer: impl AsyncWrite + Unpin,
    mut taken: mpsc::Receiver<u64>,
    mut reading: tokio::task::JoinHandle<()>,
) -> std::io::Result<&'static str> {
    let control = &leader.control;
    let node = NodeId(admitted.name.clone());
    let mut assignments = control.assignments(node.clone());
    let mut applied = control.watch();
    let mut leadership = control.leadership();
    let mut sent: Option<Arc<Assignment>> = None;
    let mut number = 0;
    let mut known = None;
    let mut role_sent = admitted.role;
    let mut leaderless_since: Option<Instant> = None;
    loop {
        // The managers and this node's membership follow from the state and change seldom.
        let (role, present) = control.read(|state| {
            let role = state.security.admits(&admitted.name, Role::Manager, &admitted.key);
            let revoked: Vec<String> = state.security.revoked.keys().cloned().collect();
            (role, (leader.peers.correct(managers(state)), revoked, phase(state, &node)))
        });
        let Some(role) = role else { return Ok("the node was removed from the cluster") };
        if role != role_sent {
            role_sent = role;
            session::write(&mut writer, &ManagerMessage::Role(role.to_string())).await?;
        }
        let leads = leadership.borrow_and_update().leader.clone().map_or_else(String::new, |leader| leader.0);
        leaderless_since = if leads.is_empty() { leaderless_since.or_else(|| Some(Instant::now())) } else { None };
        let leader_timeout = leaderless_since.map(|since| LEADERLESS_TIMEOUT.saturating_sub(since.elapsed()));
        let present = (present.0, leads, present.1, present.2);
        if known.as_ref() != Some(&present) {
            let (managers, leader, revoked, authority) = present.clone();
            let message = ManagerMessage::Managers { managers, leader, revoked, authority: Some(authority) };
            session::write(&mut writer, &message).await?;
            known = Some(present);
        }
        let assignment = assignments.borrow_and_update().clone();
        if assignment.version > 0 && sent.as_ref().is_none_or(|sent| !Arc::ptr_eq(sent, &assignment)) {
            let message = match &sent {
                None => ManagerMessage::Complete(Box::new((*assignment).clone())),
                Some(old) => {
                    number += 1;
                    ManagerMessage::Change { number, change: Box::new(AssignmentChange::between(old, &assignment)) }
                }
            };
            session::write(&mut writer, &message).await?;
            sent = Some(assignment);
        }
        tokio::select! {
            changed = assignments.changed() => if changed.is_err() { return Ok("the node has opened another session") },
            changed = applied.changed() => if changed.is_err() { return Ok("the control plane has stopped") },
            changed = leadership.changed() => if changed.is_err() { return Ok("the control plane has stopped") },
            number = taken.recv() => match number {
                Some(number) => session::write(&mut writer, &ManagerMessage::Taken(number)).await?,
                None => return Ok("its reports are refused: the node has another session, or the control plane has stopped"),
            },
            _ = &mut reading => return Ok("the node closed the connection"),
            () = tokio::time::sleep(leader_timeout.unwrap_or_default()), if leader_timeout.is_some() => {
                return Ok("this manager knows no leader");
            }
        }
    }
}
