//! The manager side of a session with a node.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::Request;
use axum::http::header::{CONNECTION, UPGRADE};
use axum::http::{HeaderValue, Response, StatusCode};
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::query::SessionQuery;
use orch_assignment::NodeReport;
use orch_core::{Report, ReportOrder};
use orch_session::{ManagerMessage, NodeMessage};
use orch_spec::id::NodeId;
use orch_spec::role::Role;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;

use super::Upgraded;
use super::assignments::{AssignmentSender, RowCache, encode};
use super::authority::phase;
use super::forward::{Leader, managers};
use super::guard::Admitted;
pub use super::report_queue::last_report;
use super::report_queue::{Delivery, ReportQueue};
use crate::control::reports::merge;

/// Reports that may wait for the log. A node that reports faster has to wait.
const NODE_REPORT_QUEUE: usize = 256;
/// How long a session waits until this manager's state is as new as what the node has already received.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

/// In a large cluster an acknowledgement waits so long for an assignment, whose packet it shares. No node waits for it.
const ACKNOWLEDGEMENT_DELAY: Duration = Duration::from_secs(2);

/// How long a manager without a leader keeps a session: it may be cut off, or removed without having received the message, and other
/// managers may know a leader. Longer than an election.
pub const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(3);

/// What the sessions of one manager share. Cheap to clone.
#[derive(Clone, Default)]
pub struct Sessions {
    rows: Arc<RowCache>,
    reports: Arc<ReportQueue>,
}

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
pub async fn serve(leader: Leader, admitted: Admitted, sessions: Sessions, query: SessionQuery, connection: Upgraded) {
    let SessionQuery { number, since, .. } = query;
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
    let delivering = tokio::spawn(deliver(leader.clone(), sessions.reports, node.clone(), turn, reports, took));

    let sender = AssignmentSender::new(&query);
    let has_successor = !leader.control.is_only_manager();
    let ended = tokio::select! {
        ended = send_updates(&leader, &admitted, sender, &sessions.rows, writer, taken, reading) => ended,
        () = leader.control.wait_for_disk_fault(true), if has_successor => Ok("this manager cannot store anything"),
    };
    tracing::info!(%node, reason = ended.map_or_else(|e| e.to_string(), str::to_owned), "a node's session ended");
    delivering.abort();
    // The reader holds half of the connection: without this the node would wait on it and try no other manager.
    connection.abort();
}

async fn read(mut reader: impl AsyncRead + Unpin, said: mpsc::Sender<NodeMessage>) {
    while let Ok(Some(message)) = orch_session::read(&mut reader).await {
        if said.send(message).await.is_err() {
            return;
        }
    }
}

/// Writes the node's reports to the log and acknowledges them.
async fn deliver(
    leader: Leader,
    queue: Arc<ReportQueue>,
    node: NodeId,
    mut turn: ReportOrder,
    mut reports: mpsc::Receiver<NodeMessage>,
    took: mpsc::Sender<u64>,
) {
    let mut waiting = Vec::new();
    while reports.recv_many(&mut waiting, NODE_REPORT_QUEUE).await > 0 {
        let delay = leader.control.read(crate::control::batching::report_delay);
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
            waiting.extend(std::iter::from_fn(|| reports.try_recv().ok()).take(NODE_REPORT_QUEUE));
        }

        let number = waiting.last().map_or(0, |said: &NodeMessage| said.number);
        let mut merged = merge(waiting.drain(..).map(|said| said.report).collect()).into_iter().peekable();
        while let Some(report) = merged.next() {
            // Only confirmations join the report before them: an entry may apply other kinds of reports in another order.
            let mut group = vec![report];
            while let Some(confirmation) = merged.next_if(is_confirmation) {
                group.push(confirmation);
            }

            // All have one number, so that their entry can be repeated.
            turn.number += 1;
            let reports = group.into_iter().map(|report| Report { node: node.clone(), turn, report });
            match queue.propose(&leader, reports.collect()).await {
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

fn is_confirmation(report: &NodeReport) -> bool {
    matches!(report, NodeReport::Applied { .. } | NodeReport::Ingress(_))
}

async fn send_updates(
    leader: &Leader,
    admitted: &Admitted,
    mut sender: AssignmentSender,
    rows: &RowCache,
    mut writer: impl AsyncWrite + Unpin,
    mut taken: mpsc::Receiver<u64>,
    mut reading: tokio::task::JoinHandle<()>,
) -> std::io::Result<&'static str> {
    let control = &leader.control;
    let node = NodeId(admitted.name.clone());
    let mut assignments = control.assignment_parts(node.clone());
    let (mut security, mut membership) = (control.watch_security(), leader.peers.membership());
    let mut leadership = control.leadership();
    let mut known = None;
    let mut role_sent = admitted.role;
    let mut leaderless_since: Option<Instant> = None;
    // The number of the last report in the log, until the node gets it, and when that is due.
    let mut unsent = None;
    let mut due = tokio::time::Instant::now();

    loop {
        let is_large = !control.read(crate::control::batching::report_delay).is_zero();
        let (role, addresses, revoked, authority) = control.read(|state| {
            let role = state.security.admits(&admitted.name, Role::Manager, &admitted.key);
            let revoked: Vec<String> = state.security.revoked.keys().cloned().collect();
            (role, leader.peers.correct(managers(state)), revoked, phase(state, &node))
        });
        let Some(role) = role else { return Ok("the node was removed from the cluster") };
        if role != role_sent {
            role_sent = role;
            orch_session::write(&mut writer, &ManagerMessage::Role(role.to_string())).await?;
        }

        let leads = leadership.borrow_and_update().leader.clone().map_or_else(String::new, |leader| leader.0);
        leaderless_since = if leads.is_empty() { leaderless_since.or_else(|| Some(Instant::now())) } else { None };
        let present = (addresses, leads, revoked, authority);
        if known.as_ref() != Some(&present) {
            let (managers, leader, revoked, authority) = present.clone();
            let message = ManagerMessage::Managers { managers, leader, revoked, authority: Some(authority) };
            orch_session::write(&mut writer, &message).await?;
            known = Some(present);
        }

        let leader_timeout = leaderless_since.map(|since| (since + LEADERLESS_TIMEOUT).into());
        // Until the managers or this node's membership may have changed. They come first: a removed node gets nothing more.
        loop {
            tokio::select! {
                biased;
                Ok(()) = security.changed() => break,
                Ok(()) = membership.changed() => break,
                Ok(()) = leadership.changed() => break,
                _ = &mut reading => return Ok("the node closed the connection"),
                () = tokio::time::sleep_until(leader_timeout.unwrap_or_else(tokio::time::Instant::now)), if leader_timeout.is_some() => {
                    return Ok("this manager knows no leader");
                }
                number = taken.recv() => match number {
                    Some(number) if is_large => {
                        if unsent.replace(ManagerMessage::Taken(number)).is_none() {
                            due = tokio::time::Instant::now() + ACKNOWLEDGEMENT_DELAY;
                        }
                    }
                    Some(number) => orch_session::write(&mut writer, &ManagerMessage::Taken(number)).await?,
                    None => return Ok("its reports are refused: the node has another session, or the control plane has stopped"),
                },
                () = tokio::time::sleep_until(due), if unsent.is_some() => orch_session::write_all(&mut writer, unsent.take().as_slice()).await?,
                changed = assignments.changed() => {
                    if changed.is_err() {
                        return Ok("the node has opened another session");
                    }
                    let parts = assignments.borrow_and_update().clone();
                    let mut frames = sender.frames(&parts, rows)?;
                    frames.extend(unsent.take().as_ref().map(encode).transpose()?);
                    orch_session::write_frames(&mut writer, &frames).await?;
                }
            }
        }
    }
}
